//! Works out which updates each client has seen, from the scripts and the answers alone. `properties.rs` and
//! `availability.rs` judge the replicas by it.

use crate::{
    clients::{Client, clients},
    model::{ClusterModel, State},
};
use chinwag_proto::{actor::Line, causal::ClientId, service::Request};
use std::collections::BTreeMap;

/// The happened-before relation of a run. A client has *seen* an update if it has written or read it, or has
/// had a message from a client that had seen it.
#[derive(Default)]
pub(crate) struct Causality<'a> {
    pub causes: Causes,
    /// The queries of the scripts.
    pub reads: Vec<Read<'a>>,
}

/// For each update of the scripts, the updates that its client had seen before.
pub(crate) type Causes = BTreeMap<u8, Updates>;

/// A query, with the updates that its client had seen before, and its answer if that has arrived.
pub(crate) struct Read<'a> {
    pub client: ClientId,
    /// The updates that the answer must contain.
    pub seen: Updates,
    /// The updates for which the query may wait. There can be more of these, because a front end learns of
    /// another client's message when it arrives, even if the script has not reached its `listen` yet.
    pub known: Updates,
    pub answer: Option<&'a Vec<u8>>,
}

/// What a client passes on with a `tell`. [`Read`] explains the two sets.
#[derive(Clone, Copy, Default)]
struct Told {
    seen: Updates,
    known: Updates,
}

impl<'a> Causality<'a> {
    pub fn new(model: &'a ClusterModel, state: &'a State) -> Self {
        let mut causality = Self::default();
        let mut told = BTreeMap::<ClientId, Told>::new();

        // A listener comes after its teller, whichever has the lower number.
        let mut open = Vec::from_iter(clients(model, state));
        while let Some(index) = open
            .iter()
            .position(|client| client.listen().is_none() || told.contains_key(&client.id))
        {
            causality.add(&open.remove(index), &mut told);
        }
        assert!(open.is_empty(), "another client tells each listener, and not in a circle");
        causality
    }

    /// Adds the updates and queries of one script, and puts its messages for other clients into `told`.
    fn add(&mut self, client: &Client<'a>, told: &mut BTreeMap<ClientId, Told>) {
        let message = told.get(&client.id).copied().unwrap_or_default();
        let early = if client.has_been_told() { message.known } else { Updates::default() };
        let mut answers = client.state.answers.iter();
        let mut seen = Updates::default();

        // An independent update does not wait for its client's earlier requests, so it depends only on what
        // other clients have told this one, and on all that precedes a restart.
        let mut awaited = Updates::default();

        for (index, line) in client.script.iter().enumerate() {
            match line {
                Line::Send { request: Request::Update(_) | Request::Independent(_), .. } => {
                    let is_independent =
                        matches!(line, Line::Send { request: Request::Independent(_), .. });
                    let update = client.listed(index).expect("the line is an update");
                    self.causes.insert(update, if is_independent { awaited } else { seen });
                    seen.insert(update);
                }
                Line::Send { request: Request::Query(()), .. } => {
                    let answer = answers.next();
                    let known = seen.union(early);
                    self.reads.push(Read { client: client.id, seen, known, answer });
                    seen = seen.union(Updates::of(answer.map_or(&[], Vec::as_slice)));
                }
                Line::Send { request: Request::Tell { to, .. }, .. } => {
                    told.insert(*to, Told { seen, known: seen.union(early) });
                }
                Line::Listen => {
                    awaited = awaited.union(message.seen);
                    seen = seen.union(awaited);
                }
                Line::Restart => awaited = seen,
            }
        }
    }
}

/// A set of updates, with one bit for each number that a script can write. The search makes millions of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Updates([u64; 4]);

impl Updates {
    pub(crate) fn of(list: &[u8]) -> Self {
        let mut updates = Self::default();
        list.iter().for_each(|update| updates.insert(*update));
        updates
    }

    pub(crate) fn contains(&self, update: u8) -> bool {
        self.0[usize::from(update / 64)] & (1 << (update % 64)) != 0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u8> {
        ones(&self.0).map(|update| update as u8)
    }

    fn insert(&mut self, update: u8) {
        self.0[usize::from(update / 64)] |= 1 << (update % 64);
    }

    fn union(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}

/// Returns the positions of the bits that are set, in ascending order.
pub(crate) fn ones(words: &[u64]) -> impl Iterator<Item = usize> {
    words.iter().enumerate().flat_map(|(index, &word)| {
        let mut rest = word;
        std::iter::from_fn(move || {
            let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(64 * index + bit)
        })
    })
}
