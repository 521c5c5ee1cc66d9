//! Authorization: decides which packets the holder of a key may send. The transport has already authenticated
//! the key, and has checked that the packet is of a kind that replicas receive.
//!
//! `Sender::FrontEnd` is a client. All read replicas send under the one id `ReplicaId::READ_REPLICA`.

use crate::{
    protocol::Message,
    transport::{KeyRole, SenderKey},
    wire::{ConfigurationRequest, Packet},
};
use chinwag_proto::{Sender, causal::ReplicaId, membership::ConfigurationAction};

/// Returns whether the holder of `key` may send `packet` as `sender`. The caller checks for revoked keys.
pub(super) fn permits(key: SenderKey, sender: Sender, packet: &Packet) -> bool {
    match (key.role, sender) {
        (KeyRole::Operator, _) | (KeyRole::Member | KeyRole::Client, Sender::FrontEnd(_)) => true,
        (KeyRole::Member, Sender::Replica(_)) => match packet {
            // The only reconfiguration that a member's key may request is its own join, which the operator
            // has allowed by issuing the key.
            Packet::ConfigurationRequest(ConfigurationRequest::Submit(_, command)) => {
                matches!(command.action, ConfigurationAction::Join { key: own, .. } if own == Some(key.id))
            }
            _ => true,
        },
        (KeyRole::ReadReplica, Sender::FrontEnd(_)) => matches!(
            packet,
            Packet::Message(Message::Query { .. })
                | Packet::Poll(_)
                | Packet::ExportRequest(_)
                | Packet::StatusRequest { .. }
                | Packet::LossesRequest
        ),
        (KeyRole::ReadReplica, Sender::Replica(ReplicaId::READ_REPLICA)) => {
            matches!(packet, Packet::ReadReplicaPoll(_) | Packet::SnapshotRequest(_))
        }
        (KeyRole::ReadReplica | KeyRole::Client, Sender::Replica(_)) => false,
    }
}

/// Returns how many of a replica's `places`, such as those for subscribers, the holders of `key` may take.
///
/// A read replica's key must leave a quarter for others. The other keys are not limited, because their
/// holders could also delete all data, and because all processes share one key in a cluster without keys.
pub(super) fn share_max(key: SenderKey, places: usize) -> usize {
    match key.role {
        KeyRole::ReadReplica => places * 3 / 4,
        KeyRole::Client | KeyRole::Member | KeyRole::Operator => places,
    }
}
