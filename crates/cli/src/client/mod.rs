//! The commands that read and write data: `update`, `query`, `watch`, `lock`, `export` and `import`.

pub(crate) mod call;
pub(crate) mod lock;
pub(crate) mod store;
pub(crate) mod syntax;
