//! The messages that replicas sent, to check received messages.
//!
//! After a step, the driver removes records from gossip that are already in flight, and splits it into
//! fragments (`src/host/peers/replication.rs`). So a received message contains some of the records. The
//! driver also requests missing updates when it notices a gap, which is not a step.
//!
//! A member's reply to a reader and its copy are no steps either. They must fit a state that the member had.
//!
//! A message names only the entry of its sender and receiver. So it can come from any member that had this
//! entry, unless it is gossip, which contains the generation of its sender.

use super::Instrumented;
use chinwag::{
    ReplicaId, Service, Timestamp,
    protocol::{
        Gossip, ManagerState, Message, ReaderProgress, ReaderReply, RecentRecords, Replica,
        ReplicaManager, Sequencing,
    },
    telemetry::Digest,
};
use std::collections::{HashMap, HashSet};

type Messages<S> = Vec<Gossip<Instrumented<S>>>;

/// All that was sent so far between replicas.
pub struct SentMessages<S: Service> {
    /// Complete messages, by sender, receiver and timestamp.
    gossip: HashMap<(ReplicaId, ReplicaId), HashMap<Timestamp, Messages<S>>>,
    /// Steps of the vote on ordered updates, by sender and receiver.
    votes: HashMap<(ReplicaId, ReplicaId), Vec<Sequencing<Instrumented<S>>>>,
    /// The timestamps of each replica after its steps. Requests for missing updates contain one of them.
    held: HashSet<(ReplicaId, Timestamp)>,
    /// The replies that a reader can have got, without their records, by sender and timestamp.
    replies: HashMap<(ReplicaId, Timestamp), Messages<S>>,
    /// The states of which the trace has copies, as soon as a member has had them.
    originals: HashMap<(ReplicaId, Digest), Option<Replica<Instrumented<S>>>>,
}

impl<S: Service> SentMessages<S> {
    /// Begins a run in which these members send copies with these digests. Without any, it has no readers.
    pub fn new(copies: impl Iterator<Item = (ReplicaId, Digest)>) -> Self {
        Self {
            gossip: HashMap::new(),
            votes: HashMap::new(),
            held: HashSet::new(),
            replies: HashMap::new(),
            originals: copies.map(|copy| (copy, None)).collect(),
        }
    }

    /// A step sends a message.
    pub fn add(&mut self, from: ReplicaId, to: ReplicaId, message: &Message<Instrumented<S>>) {
        match message {
            Message::Gossip(gossip) => {
                let claims = self.gossip.entry((from, to)).or_default();
                claims.entry(gossip.ts.clone()).or_default().push(gossip.clone());
            }
            Message::Sequencing(vote) => {
                self.votes.entry((from, to)).or_default().push(vote.clone());
            }
            _ => {}
        }
    }

    /// Records the replica timestamp after a step.
    pub fn holds(&mut self, from: ReplicaId, replica_ts: &Timestamp) {
        self.held.insert((from, replica_ts.clone()));
    }

    /// Notes a new durable state of a member, which it can send as a copy and describe in replies to readers.
    pub fn offers(
        &mut self,
        node: &ReplicaManager,
        state: &ManagerState<Instrumented<S>>,
        digest: Digest,
    ) {
        if self.originals.is_empty() {
            return;
        }
        if let Some(original) = self.originals.get_mut(&(node.id, digest)) {
            original.get_or_insert_with(|| state.replica.clone());
        }
        let reader = ReaderProgress { epoch: 0, ..ReaderProgress::of(&state.replica) };
        if let ReaderReply::Records(reply) =
            node.reply_to_reader(state, &RecentRecords::default(), &reader)
        {
            self.replies.entry((node.id, reply.ts.clone())).or_default().push(reply);
        }
    }

    /// Returns the state with this digest, if this member has had it.
    pub fn original(&self, from: ReplicaId, digest: Digest) -> Option<&Replica<Instrumented<S>>> {
        self.originals.get(&(from, digest))?.as_ref()
    }

    /// Returns whether a member can have sent this reply to a reader, apart from its records.
    pub fn explains_reply(&self, from: ReplicaId, reply: &Gossip<Instrumented<S>>) -> bool {
        let mut bare = Gossip { log: Vec::new(), ..reply.clone() };
        let mut offered = self.replies.get(&(from, reply.ts.clone())).into_iter().flatten();
        offered.any(|offered| {
            // A reader does not get a group record that it has.
            bare.group.record = reply.group.record.clone().or(offered.group.record.clone());
            bare == *offered
        })
    }

    /// Returns whether this message can come from the sent ones.
    pub fn explains(
        &self,
        from: ReplicaId,
        to: ReplicaId,
        message: &Message<Instrumented<S>>,
    ) -> bool {
        match message {
            Message::Gossip(part) => {
                let Some(claims) = self.gossip.get(&(from, to)) else { return false };
                let mut from_any = |all: &Messages<S>| all.iter().any(|g| is_part_of(part, g));
                if part.complete {
                    claims.get(&part.ts).is_some_and(from_any)
                } else {
                    claims.values().any(&mut from_any)
                }
            }
            Message::Sequencing(vote) => {
                self.votes.get(&(from, to)).is_some_and(|sent| sent.contains(vote))
            }
            Message::Pull { replica_ts } => self.held.contains(&(from, replica_ts.clone())),
            _ => false,
        }
    }
}

/// Returns whether this message is the other one or a part of it.
pub fn is_part<S: Service>(part: &Message<S>, whole: &Message<S>) -> bool {
    match (part, whole) {
        (Message::Gossip(part), Message::Gossip(whole)) => is_part_of(part, whole),
        _ => part == whole,
    }
}

/// The last fragment has the timestamp of the complete message. Every other one has the timestamps of its
/// records.
fn is_part_of<S: Service>(part: &Gossip<S>, whole: &Gossip<S>) -> bool {
    let mut rest = whole.log.iter();
    let claims = if part.complete {
        whole.complete && part.ts == whole.ts && part.table == whole.table
    } else {
        let mut reached = Timestamp::zero(whole.ts.len());
        for r in &part.log {
            reached.set(r.origin, r.key().seq);
        }
        part.ts == reached && part.table.is_empty() && !part.log.is_empty()
    };
    claims
        && part.asks == whole.asks
        && part.group == whole.group
        && part.log.iter().all(|record| rest.any(|other| other == record))
}
