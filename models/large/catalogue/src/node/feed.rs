//! Models a replica's *feed*, the list of recently applied updates that subscribers poll. It also remembers
//! each *cursor* of the feed: a timestamp that a subscriber may have reached here, and from which it can
//! resume.
//!
//! Subscribers are not modelled as nodes, because a poll changes nothing at a replica. Instead, a property
//! polls every feed from every cursor: see `properties/subscriptions.rs`.
//!
//! *Ghost state* is information that only the properties read.

use crate::application::{Application, Tags};
use chinwag_proto::{
    Rules,
    causal::{ProcessedRecord, Timestamp},
    node::{DurableState, Feed},
};
use std::hash::{Hash, Hasher};

/// The feed of a replica, and ghost state about its subscribers.
#[derive(Clone, Debug)]
pub struct FeedState {
    /// The protocol's feed.
    pub feed: Feed<Application>,
    /// Ghost: each cursor that the feed has reached, with the updates that were applied by then.
    pub cursors: Vec<(Timestamp, Tags)>,
    /// Ghost: the value timestamp at the last start. The feed has no earlier updates.
    pub started_at: Timestamp,
    /// The rules of the replica, which are equal in all states of a search.
    pub rules: &'static Rules,
}

impl FeedState {
    /// Starts the feed of a new replica.
    pub(super) fn new(rules: &'static Rules, zero: Timestamp) -> Self {
        let feed = Feed::starting_at(rules, &zero);
        Self { feed, cursors: vec![(zero.clone(), Tags::default())], started_at: zero, rules }
    }

    /// Restarts with an empty feed, as a replica does when it recovers from a checkpoint.
    pub(super) fn restart(&mut self, replica: &DurableState<Application>) {
        self.feed = Feed::starting_at(self.rules, replica.value_ts());
        self.started_at = replica.value_ts().clone();
        self.note(&[], replica);
    }

    /// Appends the records that a step has processed. `replica` is the state after that step.
    pub(super) fn note(
        &mut self,
        processed: &[ProcessedRecord<Application>],
        replica: &DurableState<Application>,
    ) {
        self.feed.append(processed);
        if !replica.gaps().is_empty() {
            self.feed.pass_gaps(replica.value_ts(), replica.gaps().to_vec());
        }

        let cursor = (self.feed.reached().clone(), Tags::from_slice(&replica.value().order));
        if !self.cursors.contains(&cursor) {
            self.cursors.push(cursor);
        }
    }

    /// Returns the fields that identify a state. The rules are left out, because they never change.
    fn variables(&self) -> impl Eq + Hash {
        (&self.feed, &self.cursors, &self.started_at)
    }
}

impl PartialEq for FeedState {
    fn eq(&self, other: &Self) -> bool {
        self.variables() == other.variables()
    }
}

impl Eq for FeedState {}

impl Hash for FeedState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.variables().hash(state);
    }
}
