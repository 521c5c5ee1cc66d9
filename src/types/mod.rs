//! The types that every layer uses: the trait [`Service`], timestamps, identifiers and tables. The protocol's
//! logic is in other modules.

mod keys;
mod migration;
mod panics;
mod request_id;
mod samples;
mod service;
mod table;
mod timestamp;

pub use keys::Keys;
pub use migration::MigrateFrom;
pub use panics::panic_message;
pub use panics::validate;
pub use panics::{Interruption, PANIC_TEXT_MAX, ServicePanic, Unanswered};
pub use request_id::{ClientId, RecordKey, RequestId, Serial};
pub use samples::{Completed, Model, ModelStep, Property, Samples, SearchSettings, model};
pub use service::reason_to_decline;
pub use service::{
    AppliedUpdate, Datum, Encoding, Hashable, Migrations, Order, Refresh, Request, Service,
    ServiceTypes, StaleCopy, Timeout,
};
pub use table::{
    AnyTable, DetachedTable, EmptyRanges, EncodedChanges, FrozenLayer, Jump, Merge, Stored,
    keys_with_prefix,
};
pub use table::{
    EncodedKeys, EncodedRows, KEY_BYTES_MAX, Key, ReadFailure, Rows, Table, Tables, TupleKey,
};
pub use timestamp::{ReplicaId, Timestamp};
