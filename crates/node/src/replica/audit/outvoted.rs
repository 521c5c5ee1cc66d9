//! Ends the work in progress that would use the value of an outvoted member. `replica/admission/mod.rs` keeps
//! new requests away, and `replica/subscriptions/mod.rs` ends the subscriptions.
//!
//! The member keeps its data, because the majority can be wrong too. It also gossips and votes, because that
//! needs only its records, and the others may need it for a quorum.

use crate::replica::{Host, admission::Denial};

impl Host {
    /// Gives up the waiting requests, the timeouts and the lead, if this member is outvoted. Each commit
    /// calls this.
    pub(crate) fn withdraw_if_outvoted(&mut self) {
        if !self.audits.is_outvoted() {
            return;
        }

        let state = self.cx.machine.state();
        let queries: Vec<_> = state.causal.waiting.keys().copied().collect();
        let updates = state.consensus.requests.keys().copied();
        let waiting: Vec<_> = queries.iter().copied().chain(updates).collect();
        if !waiting.is_empty() {
            self.cx.machine.give_up(&waiting, &mut self.cx.observer);
        }

        // An ordered update gets no refusal, because a peer may have a copy that can still be chosen.
        for id in queries {
            self.refuse(id, Denial::outvoted(), None);
        }
        self.cx.machine.resign();
    }
}
