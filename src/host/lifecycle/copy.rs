//! How a replacement replica receives the snapshot of a peer. `host/snapshots.rs` sends it.

use crate::{
    protocol::{Replica, ReplicaId, Service, Votes},
    storage::{migration::recover_snapshot, snapshot},
    wire::{Chunk, IncomingSnapshot, Packet, StateError},
};
use std::{collections::BTreeMap, time::Duration};

/// How long to wait after an invalid snapshot before the next member is asked.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

/// The state of the transfer.
#[derive(Debug)]
pub(super) struct Copying<S: Service> {
    /// The promises of each member in the vote on ordered updates.
    votes: BTreeMap<ReplicaId, Votes<S>>,
    /// Selects the member to ask.
    turn: usize,
    /// The earliest time to ask the next member after an invalid snapshot.
    from: Duration,
    chunks: IncomingSnapshot,
}

impl<S: Service> Copying<S> {
    pub fn new(now: Duration) -> Self {
        Self { votes: BTreeMap::new(), turn: 0, from: now, chunks: IncomingSnapshot::default() }
    }

    pub fn on_votes(&mut self, member: ReplicaId, votes: Votes<S>) {
        self.votes.insert(member, votes);
    }

    pub fn has_votes_of(&self, member: ReplicaId) -> bool {
        self.votes.contains_key(&member)
    }

    pub fn votes(&self) -> impl Iterator<Item = &Votes<S>> {
        self.votes.values()
    }

    pub fn deadline(&self) -> Duration {
        self.chunks.ask_at().max(self.from)
    }

    /// Returns the next request, until none is due.
    pub fn ask(&mut self, now: Duration, members: &[ReplicaId]) -> Option<(ReplicaId, Packet<S>)> {
        if now < self.from || members.is_empty() {
            return None;
        }
        if self.chunks.has_timed_out(now) {
            self.turn += 1;
            self.chunks = IncomingSnapshot::default();
        }
        let request = self.chunks.ask(now)?;
        Some((members[self.turn % members.len()], Packet::SnapshotRequest(request)))
    }

    /// Handles a chunk. Decodes the snapshot when it is complete and its digest is correct.
    pub fn on_chunk(
        &mut self,
        now: Duration,
        from: ReplicaId,
        members: &[ReplicaId],
        chunk: &Chunk,
        entries: u16,
    ) -> Option<Result<Replica<S>, StateError>> {
        if members.is_empty() || from != members[self.turn % members.len()] {
            return None;
        }
        let mut snapshot = self.chunks.take(now, chunk)?;
        self.from = now + PAUSE_AFTER_FAILURE;
        let copy = snapshot::pop_types(&mut snapshot)
            .and_then(|types| recover_snapshot(&types.into(), &snapshot, entries));
        // Another member may have a version that this program can read.
        self.turn += usize::from(copy.is_err());
        Some(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{
            ClientId, Input, Membership, Message, ReplicaManager, RequestId, Sender, Serial, Update,
        },
        services::Counter,
        wire::{ChunkRequest, OutgoingSnapshot},
    };

    const MEMBERS: [ReplicaId; 2] = [ReplicaId(1), ReplicaId(2)];
    const GROUP: Membership = Membership::of(3);

    /// A replica with this number of updates, whose log needs several chunks.
    fn replica(updates: u64) -> Replica<Counter> {
        let node = ReplicaManager::new(MEMBERS[0], GROUP);
        let mut state = node.start(Replica::empty(GROUP.writable.into()), &mut Default::default());
        for number in 1..=updates {
            let front_end = ClientId(number);
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { front_end, serial };
            let update = Update { id, acknowledged: serial, prev: GROUP.zero(), op: 1 };
            let input = Input::Message(Sender::FrontEnd(front_end), Message::Update(update));
            node.handle(&mut state, input, &mut Default::default());
        }
        state.replica
    }

    #[test]
    fn only_the_requested_member_may_send_the_copy() {
        let whole = replica(1_000);
        let mut transfer =
            OutgoingSnapshot::new(snapshot::encode_with_types(&whole).unwrap(), Duration::ZERO);
        let mut copying = Copying::<Counter>::new(Duration::ZERO);
        let mut now = Duration::ZERO;
        let copy = loop {
            now += PAUSE_AFTER_FAILURE;
            let asked = copying.ask(now, &MEMBERS);
            let Some((to, Packet::SnapshotRequest(request))) = asked else { continue };
            assert_eq!(to, MEMBERS[0], "it has answered");
            let mut chunks = transfer.answer(now, request).into_iter();
            let done = chunks.find_map(|chunk| {
                assert!(copying.on_chunk(now, MEMBERS[1], &MEMBERS, &chunk, 3).is_none());
                copying.on_chunk(now, to, &MEMBERS, &chunk, 3)
            });
            if let Some(done) = done {
                break done.unwrap();
            }
        };
        assert!(copy == whole);
    }

    #[test]
    fn copy_with_other_types_is_refused() {
        let now = Duration::ZERO;
        let mut bytes = snapshot::encode_with_types(&replica(1)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        let mut copying = Copying::<Counter>::new(now);
        let chunks =
            OutgoingSnapshot::new(bytes, now).answer(now, copying.chunks.ask(now).unwrap());

        let copy = copying.on_chunk(now, MEMBERS[0], &MEMBERS, &chunks.unwrap(), 3);

        assert!(matches!(copy, Some(Err(StateError::ChangedTypes { .. }))));
    }

    /// An attacker that forges the digest too has the keys of peers; it still cannot make a new replica
    /// panic.
    #[test]
    fn altered_image_is_rejected_or_well_formed() {
        let snapshot = snapshot::encode(&replica(3)).unwrap();
        let mut read = 0;
        let mut sound = 0;
        let mut strangers = 0;
        for (place, byte) in
            (0..snapshot.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte)))
        {
            let mut altered = snapshot.clone();
            altered[place] = byte;
            let Ok(replica) = snapshot::decode::<Counter>(&altered) else { continue };
            let foreign = replica.log().any(|record| record.origin.0 >= GROUP.writable);
            assert!(!(foreign && replica.is_sound(3)), "byte {place} as {byte}");
            read += 1;
            sound += usize::from(replica.is_sound(3));
            strangers += usize::from(foreign);
        }
        assert!(read > sound && sound > 0 && strangers > 0, "{read} {sound} {strangers}");
    }

    #[test]
    fn mixed_or_altered_images_are_rejected() {
        let now = Duration::ZERO;
        let chunks = |updates| {
            let mut transfer =
                OutgoingSnapshot::new(snapshot::encode_with_types(&replica(updates)).unwrap(), now);
            let first = ChunkRequest { digest: [0; 16], offset: 0, length: 1_000 };
            let digest = transfer.answer(now, first).unwrap().digest;
            let requests = (0..).map(|n| ChunkRequest { digest, offset: n * 1_000, ..first });
            requests.map_while(|request| transfer.answer(now, request)).collect::<Vec<_>>()
        };
        let old = chunks(300);
        let new = chunks(301);
        assert!(old.len() > 3);
        let mut copying = Copying::<Counter>::new(now);
        let take = |copying: &mut Copying<Counter>, chunk: &Chunk| {
            copying.chunks.ask(now);
            copying.on_chunk(now, MEMBERS[0], &MEMBERS, chunk, 3)
        };
        assert!(take(&mut copying, &old[0]).is_none() && take(&mut copying, &old[1]).is_none());
        // The second chunk of the new snapshot is ignored. Its first chunk restarts the transfer.
        assert!(take(&mut copying, &new[1]).is_none() && take(&mut copying, &new[0]).is_none());
        let done = new.iter().filter_map(|chunk| take(&mut copying, chunk)).count();
        assert_eq!(done, 1, "the new image, whole");

        let mut altered = new;
        // The value comes first, so this is a valid replica with another value. Only the digest shows the
        // change.
        altered[0].bytes[0] ^= 2;
        assert_eq!(altered.iter().filter_map(|chunk| take(&mut copying, chunk)).count(), 0);
    }
}
