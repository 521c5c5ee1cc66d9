//! The commands that read and write data: `update`, `query`, `watch`, `lock`, `export` and `import`.
//!
//! `call.rs` has `update`, `query` and `watch`, whose requests `syntax/` parses. `lock/` has `lock`, and
//! `store/` has `export` and `import`.

pub(crate) mod call;
pub(crate) mod lock;
pub(crate) mod store;
pub(crate) mod syntax;
