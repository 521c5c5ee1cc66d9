//! Lends a host to the HTTP API in its process, which tries to get the answer to a query at once.
//!
//! A step is atomic here, so a request never meets a host before its commit, as it can in a real server. Each
//! step therefore repeats the machine's last first try at that moment.

use super::*;
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedQuery},
    replica::Host,
    wire::SessionToken,
};
use chinwag_proto::causal::Timestamp;

/// A query, with the tokens of its session.
#[derive(Clone, Debug)]
pub(crate) struct FirstTry {
    pub tokens: Vec<SessionToken>,
    pub query: ErasedQuery,
}

/// An answer, with its timestamp and the token for that.
pub(crate) struct Answered {
    pub answer: ErasedAnswer,
    pub ts: Timestamp,
    pub token: SessionToken,
}

impl FirstTry {
    /// Returns `None` if the query needs an ordinary call.
    pub(super) fn run(&self, host: &mut Host, now: Duration) -> Option<Answered> {
        // A real API would migrate the query after an upgrade.
        if self.query.service().version != host.service().version {
            return None;
        }

        let mut first_try = host.first_try(now, &self.tokens)?;
        let (answer, _) = first_try.answer(&self.query)?;
        let (ts, token) = first_try.finish();
        Some(Answered { answer, ts, token })
    }
}

impl<C: Checker> Cluster<C> {
    /// Lets the host on this machine answer a query, unless it is paused or waits for its disk.
    pub(crate) fn first_try(&mut self, id: ReplicaId, first_try: FirstTry) -> Option<Answered> {
        let now = self.now;
        let node = &mut self.nodes[id.index()];
        let (time, time_ms) = (node.time(now), node.time_of_day_ms(now));
        let host = node.host.as_mut().filter(|_| now >= node.idle_until)?;

        host.set_time_of_day(time, time_ms);
        let answered = damage::as_host(|| first_try.run(host, time));
        node.last_first_try = Some(first_try);
        if host.needs_commit() {
            self.schedule_step(id, now);
        }

        self.counts.add(if answered.is_some() { Feature::FirstTry } else { Feature::MissedTry });
        answered
    }
}
