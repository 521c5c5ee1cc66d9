//! Tests the limits on the captures of exports. `tools/simulator/tests/exports.rs` tests whole exports.

use chinwag_harness::hosts::{self, MS};
use chinwag_node::{
    protocol::ErasedQuery,
    replica::{CAPTURE_IDLE_TIMEOUT, Host, Input},
    storage::MemoryStorage,
    transport::{Address, KeyRole, SenderKey},
    wire::{
        CaptureState::{self, Busy, Captured},
        ExportRequest, ExportStep, Packet,
    },
};
use chinwag_proto::{Sender, membership::Membership};
use chinwag_service::store::{PartPage, Store, StoreQuery};
use std::time::Duration;

const MEMBERSHIP: Membership = Membership::new(1);

fn open() -> Host {
    hosts::open(hosts::config_for::<Store>(0, MEMBERSHIP), MemoryStorage::default(), Duration::ZERO)
}

/// Asks for the captures of these clients in one batch, which takes this long. Returns the replies.
fn capture(
    host: &mut Host,
    (now, took): (Duration, Duration),
    clients: &[(u64, KeyRole)],
) -> Vec<CaptureState> {
    let codec = hosts::codec_for::<Store>(MEMBERSHIP);
    for &(client, role) in clients {
        let request = ExportRequest {
            id: hosts::request(client),
            step: ExportStep::Capture { prev: MEMBERSHIP.zero() },
            query: Some(ErasedQuery::new::<Store>(StoreQuery::Parts(PartPage::default()))),
        };
        let sender = Sender::FrontEnd(request.id.client);
        let bytes = codec.encode(sender, &Packet::ExportRequest(request)).unwrap();
        let from = Address { key: SenderKey { id: 1, role }, ..hosts::address(9).into() };
        host.handle_input(now, Input::Message { from, bytes: &bytes }).unwrap();
    }

    let replies = host.commit(now + took).unwrap().messages.into_iter();
    replies
        .map(|(_, bytes)| match codec.decode(&bytes).unwrap().1 {
            Packet::ExportReply { state, .. } => state,
            other => panic!("{other:?}"),
        })
        .collect()
}

#[test]
fn key_of_a_read_replica_leaves_a_place() {
    use KeyRole::{Client, ReadReplica};
    let mut host = open();

    let states = [(1, ReadReplica), (2, ReadReplica), (3, Client), (4, Client)]
        .map(|client| capture(&mut host, (MS, Duration::ZERO), &[client]));

    assert_eq!(states.concat(), [Captured, Busy, Captured, Busy]);
}

#[test]
fn slow_capture_delays_the_next_one() {
    let [first, second] = [1, 2].map(|client| (client, KeyRole::Client));
    for (took, backoff) in [(10 * MS, 90 * MS), (60_000 * MS, CAPTURE_IDLE_TIMEOUT)] {
        let mut host = open();

        let in_one_batch = capture(&mut host, (Duration::ZERO, took), &[first, second]);
        let later = [took + backoff - MS, took + backoff]
            .map(|now| capture(&mut host, (now, Duration::ZERO), &[second]));

        assert_eq!([in_one_batch, later.concat()], [[Captured, Busy], [Busy, Captured]]);
    }
}
