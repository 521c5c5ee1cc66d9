//! Tests of encoded sizes, and of transfers over a network that loses and repeats pieces.

use super::{
    chunks::{IncomingTransfer, OutgoingTransfer},
    fields::{Writer, record_bytes, update_bytes},
    transfers::{Progress, Transfers},
    *,
};
use crate::{
    protocol::{ClientId, LogRecord, ReplicaId, RequestId, Sender, Serial, Timestamp, Update},
    services::{Store, StoreOp},
};
use std::{collections::VecDeque, time::Duration};

const START: Duration = Duration::ZERO;
const TRIP: Duration = Duration::from_millis(20);
const PEER: Sender = Sender::Replica(ReplicaId(1));

fn image(length: usize) -> Vec<u8> {
    (0..length).map(|i| (i / 7).to_le_bytes()[0]).collect()
}

/// Transfers an image. The `n`-th piece that is sent arrives `arrivals(n)` times. Returns the duration and
/// the number of sent pieces.
fn fetch(length: usize, arrivals: fn(usize) -> usize) -> (Duration, usize) {
    let mut given = OutgoingTransfer::new(image(length), START);
    let mut pieces = IncomingTransfer::default();
    let mut flying = VecDeque::new();
    let mut now = START;
    let mut sent = 0;
    loop {
        assert!(sent < 100_000 && !pieces.has_timed_out(), "the transfer makes no progress");
        while let Some(wanted) = pieces.ask(now) {
            for part in given.answer(now, wanted) {
                flying.extend(vec![(now + TRIP, part); arrivals(sent)]);
                sent += 1;
            }
        }
        now = flying.front().map_or(Duration::MAX, |(at, _)| *at).min(pieces.ask_at());
        while let Some((_, part)) = flying.pop_front_if(|(at, _)| *at <= now) {
            if let Some(image) = pieces.take(now, &part) {
                assert!(given.holds(&image));
                return (now, sent);
            }
        }
    }
}

#[test]
fn image_arrives_although_pieces_are_lost_and_repeated() {
    for length in [1, CHUNK_BYTES, 64 * CHUNK_BYTES, 300_001] {
        fetch(length, |n| n % 3);
    }
}

#[test]
fn window_grows_without_loss() {
    assert_eq!(fetch(1_000 * CHUNK_BYTES, |_| 1), (TRIP * 7, 1_000));
}

#[test]
fn only_lost_pieces_are_sent_again() {
    let (_, sent) = fetch(200 * CHUNK_BYTES, |n| usize::from(![3, 5, 150].contains(&n)));

    assert_eq!(sent, 203);
}

#[test]
fn loss_narrows_the_window() {
    let mut pieces = IncomingTransfer::of([1; TRANSFER_ID_BYTES], 1 << 20);

    let requests = [0, 1, 2].map(|n| pieces.ask(CHUNK_RETRY_INTERVAL_MAX * n).unwrap());

    assert_eq!(requests.map(|wanted| wanted.mask.count_ones()), [40, 20, 16]);
}

#[test]
fn repeated_message_continues_its_transfer() {
    let mut sender = Transfers::default();
    let mut receiver = Transfers::default();
    let carry = |from: &mut Transfers, to: &mut Transfers| -> Vec<_> {
        from.poll(START).into_iter().map(|(_, sent)| to.take(START, PEER, sent)).collect()
    };

    let mut arrived = Vec::new();
    for _ in 0..2 {
        sender.send(START, PEER, Topic::Vote, image(1_500));
        arrived.extend(carry(&mut sender, &mut receiver));
    }
    for _ in 0..2 {
        carry(&mut receiver, &mut sender);
        arrived.extend(carry(&mut sender, &mut receiver));
    }

    let advanced = || Progress::Advanced(Topic::Vote);
    assert_eq!(arrived, [advanced(), Progress::None, advanced(), Progress::Complete(image(1_500))]);
    assert!(sender.is_idle() && receiver.is_idle());
}

#[test]
fn greedy_client_leaves_room_for_other_transfers() {
    // The greedy client has many ports on another machine, or one port on the same machine.
    for (ip, ports) in [(2, 200), (1, 1)] {
        let mut transfers = Transfers::default();
        let mut is_taken = |number: u8, ip, port: u8| {
            let address = std::net::SocketAddr::from(([10, 0, 0, ip], port.into()));
            let digest = [number; TRANSFER_ID_BYTES];
            let offer =
                TransferOffer { digest, total: 1 << 20, topic: Topic::Other, is_eager: false };
            let from = (Sender::FrontEnd(ClientId(number.into())), address);
            transfers.take(START, from, Transfer::Offer(offer)) != Progress::NoRoom
        };

        let greedy = (0..100).filter(|number| is_taken(*number, ip, number % ports)).count();

        assert_eq!((greedy, is_taken(200, 1, 255)), (64, true));
    }
}

#[test]
fn abandoned_offers_hold_limited_room_for_limited_time() {
    let mut transfers = Transfers::default();
    let mut is_taken = |(n, now)| {
        let digest = [n; TRANSFER_ID_BYTES];
        let total = TRANSFERS_BYTES_MAX / 2;
        let offer = TransferOffer { digest, total, topic: Topic::Gossip, is_eager: false };
        transfers.take(now, PEER, Transfer::Offer(offer)) != Progress::NoRoom
    };

    let taken =
        [(1, START), (2, START), (3, START), (3, TRANSFER_IDLE_TIMEOUT / 2)].map(&mut is_taken);
    transfers.poll(TRANSFER_IDLE_TIMEOUT * 2);

    assert_eq!(taken, [true, true, false, true]);
    assert!(transfers.is_idle());
}

#[test]
fn computed_sizes_equal_the_encoded_sizes() {
    for (n, key) in
        [(0, ""), (127, "a"), (128, "b"), (1 << 20, "a longer one"), (COUNT_MAX, "last")]
    {
        let serial = Serial { incarnation: u128::from(n).pow(2), number: n };
        let id = RequestId { front_end: ClientId(n), serial };
        let op = StoreOp::Put { key: key.into(), value: key.repeat(20) };
        let prev: Timestamp = [n, 3, n / 2].into_iter().collect();
        let update: Update<Store> = Update { id, acknowledged: serial, prev, op };
        let mut out = Writer::default();
        out.update(&update);
        assert_eq!(update_bytes(&update), out.finish().map(|bytes| bytes.len()));
        let ts = update.prev.with(ReplicaId(1), 4);
        let record = LogRecord::new(ReplicaId(1), ts, update);
        let mut out = Writer::default();
        out.record(&record);
        assert_eq!(record_bytes(&record, false), out.finish().map(|bytes| bytes.len()));
    }
}
