//! The messages of an export. `replica/exports/` and `crates/runtime/src/client/export.rs` exchange them.
//!
//! An export reads all its pages from one *capture*, which is a clone of a replica's value. A page or a
//! refusal comes back as the reply to an ordinary query, and everything else as a [`CaptureState`].

use crate::protocol::ErasedQuery;
use chinwag_proto::causal::{RequestId, Timestamp};
use serde::{Deserialize, Serialize};

/// A request about the capture of an export.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExportRequest {
    /// The identifier that the reply repeats. Its random client and its incarnation name the capture.
    pub id: RequestId,
    /// What the replica should do.
    pub step: ExportStep,
    /// The query of [`ExportStep::Capture`] and [`ExportStep::Read`]. `outline.rs` encodes it separately,
    /// because it is data of the service.
    #[serde(skip)]
    pub query: Option<ErasedQuery>,
}

/// The work that an [`ExportRequest`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportStep {
    /// Captures the value, if the replica would answer the query now. The reply is short, so that it keeps
    /// its place among other short messages.
    Capture {
        /// The dependencies, which the capture must reflect.
        prev: Timestamp,
    },
    /// Answers the query from the capture.
    Read,
    /// Keeps the capture while a large answer is on its way.
    Keep,
    /// Drops the capture. There is no reply.
    Release,
}

impl ExportStep {
    /// Returns whether a request with this step has a query.
    pub fn has_query(&self) -> bool {
        matches!(self, Self::Capture { .. } | Self::Read)
    }
}

/// Whether a replica has the capture that an [`ExportRequest`] names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CaptureState {
    /// The replica has the capture.
    Captured,
    /// The replica has made none, because it is starting or still lacks dependencies.
    NotReady,
    /// The replica has made none, because of other exports.
    Busy,
    /// The replica no longer has the capture.
    Gone,
}
