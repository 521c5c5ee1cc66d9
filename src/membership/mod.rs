//! Which replicas belong to the cluster, and how they join, leave and return.
//!
//! The members agree on each new *configuration* by the consensus of [`ordered`](crate::ordered). The time
//! for which one configuration holds is an *epoch*.
//!
//! | File | Subject |
//! |---|---|
//! | `configuration.rs` | the configuration, and the commands that change it. Start here |
//! | `reconfiguration.rs` | the handlers that propose a configuration and enter its epoch |
//! | `members.rs`, `settings.rs` | which timestamp entries have a member; the settings that all share |
//! | `state.rs` | the part of a replica's durable state that concerns its membership |
//! | `trimming.rs`, `snapshot.rs` | how a member catches up after the others have trimmed their logs |
//! | `read_replicas.rs` | replicas that only answer queries |
//! | `restore.rs`, `timeline.rs` | how a cluster continues from a backup |
//! | `handshake.rs`, `digests.rs`, `history.rs` | how a starting replica notices that it has lost data |
//! | `rules.rs` | the decisions that seeded bugs can replace |

mod configuration;
mod digests;
mod handshake;
mod history;
mod members;
mod read_replicas;
mod reconfiguration;
mod restore;
mod rules;
mod settings;
mod snapshot;
mod state;
mod timeline;
mod trimming;

pub(crate) use configuration::configurations_cmp;
pub use configuration::{
    ADDRESS_BYTES_MAX, ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand,
    ConfigurationReport, GAP_NUMBERS, Gap, Leaving, Member, MemberEpoch, MemberName, MemberState,
    ParseMemberNameError, Period,
};
pub use digests::{Digests, digest_keys};
pub use handshake::{Handshake, LossFinding, PeerEvidence, Promises, StateLoss};
pub(crate) use history::ClusterHistory;
pub use history::ClusterSecret;
pub use members::{MEMBERS_MAX, Membership};
pub use read_replicas::{ReadReplicaProgress, ReadReplicaReply, RecentRecords};
pub use reconfiguration::Relation;
pub use rules::MembershipRules;
pub use settings::{KeyId, REVOKED_KEYS_MAX, Setting, Settings};
pub use snapshot::SnapshotRefusal;
pub(crate) use state::MembershipState;
pub use timeline::{EARLIER_TIMELINES_MAX, Timeline, Timelines};
