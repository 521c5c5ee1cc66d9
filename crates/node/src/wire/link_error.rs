//! The reasons why a replica has no contact with a peer. `replica/peers/liveness.rs` detects them.

use crate::wire::DecodeError;
use chinwag_proto::{causal::ReplicaId, membership::MemberName, service::ServiceTypes};
use serde::{Deserialize, Serialize};
use std::{fmt, net::SocketAddr};

/// How many peers without contact a replica's status can list.
pub const LOST_PEERS_MAX: u16 = 8;

/// The advice in every message about a slow disk.
pub const SLOW_DISK_REMEDY: &str =
    "Check the load, the I/O limits and the health of the volume, or move the data to a faster one";

/// Why a replica has no contact with a peer, as far as the replica can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkError {
    /// Nothing arrives from the peer.
    Silent,
    /// The peer's host name does not resolve to an address.
    NoAddress,
    /// The system cannot send to the address of the peer.
    Unreachable,
    /// The messages of the peer come from this address, and the configured address does not answer.
    OtherAddress(SocketAddr),
    /// The messages of the peer arrive, but it does not answer.
    OneWay,
    /// The peer uses a key that this replica does not have.
    UnknownKey,
    /// The peer has no keys, but this replica has.
    WithoutKeys,
    /// The peer has keys, but this replica has none.
    WithKeys,
    /// The peer answers heartbeats, but gossip does not reach it.
    Stalled,
    /// This replica and the peer do not accept each other's data directory, or have not checked it yet.
    Refused,
    /// The peer belongs to another cluster: its name or service differs.
    OtherCluster,
    /// The peer speaks another version of the protocol.
    OtherVersion {
        /// The wire version of the peer.
        theirs: u8,
        /// The wire version of this replica.
        ours: u8,
    },
    /// The peer has data of a newer version of the service.
    NewerService,
    /// The peer has the same version of the service, but other types.
    OtherTypes {
        /// The types of the peer.
        theirs: ServiceTypes,
        /// The types of this replica.
        ours: ServiceTypes,
    },
    /// The peer is waiting for its disk.
    SlowDisk,
    /// This replica is so busy, or its disk so slow, that it handles the answers of the peer late.
    OwnLoad,
    /// The peer has said that it needs long for each message.
    Busy,
}

impl LinkError {
    /// Returns the link error that a decoding error reveals, or `None` if it does not indicate a mismatch
    /// between the two replicas.
    pub(crate) fn from_decode_error(error: DecodeError) -> Option<Self> {
        match error {
            DecodeError::Cluster => Some(Self::OtherCluster),
            DecodeError::ServiceVersion => Some(Self::NewerService),
            DecodeError::Types { theirs, ours } => Some(Self::OtherTypes { theirs, ours }),
            _ => None,
        }
    }
}

impl std::error::Error for LinkError {}

/// The reason and the remedy.
impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silent => {
                "nothing arrives from it. Check that it runs and is not overloaded, that `replicas` has its \
                 address, and that no firewall or tunnel in between drops UDP packets of up to 1,280 bytes"
            }
            Self::NoAddress => "its name has no address here. Correct `replicas` or the name server",
            Self::Unreachable => {
                "the system cannot send to its address. Check the network, the route and the firewall"
            }
            Self::OtherAddress(address) => {
                return write!(
                    f,
                    "its messages come from {address}, but it does not answer at its address in the cluster \
                     configuration. Start it with --advertise and the right address"
                );
            }
            Self::OtherTypes { theirs, ours } => {
                return write!(
                    f,
                    "it has {theirs} of the service, and this replica has {ours}. One of the programs \
                     changed a type. Increase `Service::VERSION` there, and write a migration"
                );
            }
            Self::SlowDisk => {
                return write!(f, "it is running, but its disk is slow or hangs. {SLOW_DISK_REMEDY}");
            }
            Self::OwnLoad => {
                "its messages arrive, but this replica is too busy to handle them in time. Check the load \
                 here, and the limits on this replica's processor time and disk"
            }
            Self::OneWay => {
                "its messages arrive, but it does not answer. Check its load, its log, its key ring and its \
                 `replicas`, and that no firewall drops UDP towards it"
            }
            Self::Busy => {
                "it is running, but too busy to answer in time. Check its load, and the limits on its \
                 processor time and its disk"
            }
            Self::UnknownKey => {
                "it uses a key that is not in the key ring here, from another cluster or another step of a \
                 rotation. Issue the keys of both from one key ring, and send SIGHUP to both"
            }
            Self::WithoutKeys => {
                "it has no keys, but this replica has. Give each a key from one key ring, and set `key_file`"
            }
            Self::WithKeys => {
                "it has keys, but this replica has none. Give each a key from one key ring, and set \
                 `key_file`"
            }
            Self::Stalled => {
                "it answers, but gossip makes no progress. Check that the path to it carries UDP packets of \
                 1,280 bytes, and that it is not overloaded"
            }
            Self::Refused => {
                "one of the two does not accept the data directory of the other. The log and `chinwag \
                 doctor` name the conflict"
            }
            Self::OtherCluster => {
                "it belongs to another cluster. `cluster` and `service` must be equal"
            }
            Self::OtherVersion { theirs, ours } => {
                return write!(
                    f,
                    "it speaks wire format {theirs}, and this program {ours}. Upgrade the older program"
                );
            }
            Self::NewerService => {
                "it runs a version of the service whose data this replica cannot read. Upgrade this replica"
            }
        })
    }
}

/// A peer with which this replica has lost contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LostPeer {
    /// The peer.
    pub peer: ReplicaId,
    /// How many earlier members had the same replica id. It is part of the peer's displayed name.
    pub generation: u32,
    /// Seconds since its last answer, or since the start of this replica if it has never answered.
    pub seconds: u32,
    /// The reason.
    pub link_error: LinkError,
}

/// `no contact with rm2 for 12 s: ..`.
impl fmt::Display for LostPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, generation, seconds, link_error } = *self;
        let peer = MemberName { id: peer, generation };
        write!(f, "no contact with {peer:?} for {seconds} s: {link_error}")
    }
}
