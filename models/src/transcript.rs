//! A service that remembers the order of execution, for checkers. It is not meant for applications.

use crate::{Checked, clusters::Cluster, invariants::Invariant, own_properties, script};
use chinwag_proto::{
    causal::{ClientId, RequestId, Update},
    service::{AppliedUpdate, Encoding, Request, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The first number under which a transcript lists a repeated operation. It is far from the usual ones.
const FIRST_ALIAS: u8 = 101;

/// The executed operations in the order of execution.
///
/// A query returns the whole list, so a property can see exactly which updates a replica has applied, and in
/// which order. This deliberately breaks the requirement of [`Service`] that concurrent updates commute:
/// replicas that apply them in different orders have different transcripts.
#[derive(Clone, Default, Serialize, Deserialize)]
#[derive_where(PartialEq, Eq, PartialOrd, Ord, Hash)]
#[serde(transparent)]
pub struct Transcript(
    pub Vec<u8>,
    /// A constant of the cluster, and no part of the value.
    #[serde(skip)]
    #[derive_where(skip)]
    pub(crate) Repeats,
);

/// The updates of a cluster that have the same operation as an earlier one, each with an unused number.
///
/// The protocol sees equal operations, so a duplicate check by content mistakes them for each other. But a
/// transcript lists the unused number, so that the properties can still tell all updates apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Repeats(pub(crate) &'static [Repeat]);

/// The request `id` writes `op` again, and a transcript lists it as `alias`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Repeat {
    pub id: RequestId,
    pub op: u8,
    pub alias: u8,
}

impl Repeats {
    /// Finds the repeated operations in the scripts of all clients. Panics if these have over 256 updates.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let scripts = cluster.scripts::<Transcript>();
        let written: Vec<_> =
            scripts.iter().flatten().filter_map(script::written).copied().collect();
        let numbers = (FIRST_ALIAS..=u8::MAX).chain(0..FIRST_ALIAS);
        let mut unused = numbers.filter(|number| !written.contains(number));

        let mut earlier = Vec::new();
        let mut repeats = Vec::new();
        for (client, lines) in (0..).map(ClientId).zip(&scripts) {
            for (index, line) in lines.iter().enumerate() {
                let Some(&op) = script::written(line) else { continue };
                if earlier.contains(&op) {
                    let alias = unused.next().expect("there is a number for each update");
                    repeats.push(Repeat {
                        id: script::request_id(cluster.first_request(client), lines, index),
                        op,
                        alias,
                    });
                }
                earlier.push(op);
            }
        }

        // Each state of each replica has this list, and must be cheap to clone.
        Self(repeats.leak())
    }

    /// Returns the number under which a transcript lists an update.
    pub(crate) fn listed(self, id: RequestId, op: u8) -> u8 {
        let repeat = self.0.iter().find(|repeat| repeat.id == id && repeat.op == op);
        repeat.map_or(op, |repeat| repeat.alias)
    }
}

/// Explains each repeated operation, in an indented line after a line break.
impl fmt::Display for Repeats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Repeat { id, op, alias } in self.0 {
            write!(
                f,
                "\n  The request {id:?} writes {op} again. Values and answers list it as {alias}."
            )?;
        }
        Ok(())
    }
}

impl Transcript {
    /// Returns the number under which this transcript lists an update.
    pub(crate) fn listed(&self, update: &Update<Self>) -> u8 {
        self.1.listed(update.id, update.op)
    }
}

impl Service for Transcript {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = u8;
    type Query = ();
    type Answer = Vec<u8>;

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        self.0.push(self.1.listed(update.id, *update.op));
    }

    fn answer(&self, (): &()) -> Vec<u8> {
        self.0.clone()
    }
}

impl Checked for Transcript {
    const REQUESTS: &str = "`write:N` and `independent:N`, with N from 0 to 255, and `read`";

    /// A bulletin board. One client posts a message, one reads and replies, and one only reads.
    const CLIENTS: &[&str] = &["write:1@rm0", "read write:2", "read read"];

    fn request(word: &str) -> Option<Request<Self>> {
        match word.split_once(':') {
            Some(("write", number)) => Some(Request::Update(number.parse().ok()?)),
            Some(("independent", number)) => Some(Request::Independent(number.parse().ok()?)),
            None if word == "read" => Some(Request::Query(())),
            _ => None,
        }
    }

    fn invariants() -> Vec<Invariant> {
        own_properties::invariants()
    }

    fn properties() -> Vec<own_properties::Property> {
        own_properties::all()
    }
}

impl fmt::Debug for Transcript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}
