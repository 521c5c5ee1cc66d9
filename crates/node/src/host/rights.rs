//! Decides which packets the holder of a key may send. The transport has proved the key, and has checked the
//! direction of the packet.

use crate::{
    protocol::Message,
    transport::{KeyRole, SenderKey},
    wire::{GroupRequest, Packet},
};
use chinwag_proto::{GroupAction, ReplicaId, Sender};

/// Returns whether a key that is not revoked permits a packet which names this sender.
pub(super) fn permits(key: SenderKey, sender: Sender, packet: &Packet) -> bool {
    match (key.role, sender) {
        (KeyRole::Operator, _) | (KeyRole::Member | KeyRole::Client, Sender::FrontEnd(_)) => true,
        (KeyRole::Member, Sender::Replica(_)) => match packet {
            // The operator has allowed this join by issuing the key.
            Packet::GroupRequest(GroupRequest::Submit(_, command)) => {
                matches!(command.action, GroupAction::Join { key: own, .. } if own == Some(key.id))
            }
            _ => true,
        },
        (KeyRole::Reader, Sender::FrontEnd(_)) => matches!(
            packet,
            Packet::Message(Message::Query { .. })
                | Packet::Poll(_)
                | Packet::StatusRequest { .. }
                | Packet::LossesRequest
        ),
        (KeyRole::Reader, Sender::Replica(ReplicaId::READER)) => {
            matches!(packet, Packet::ReaderPoll(_) | Packet::SnapshotRequest(_))
        }
        (KeyRole::Reader | KeyRole::Client, Sender::Replica(_)) => false,
    }
}
