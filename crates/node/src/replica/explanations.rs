//! Finds the cause of a refused or declined request. `durability/commit.rs` sends it directly before the
//! reply, and `wire/cause.rs` lists the causes.

use super::{Host, clients::Clients};
use crate::{
    protocol::{ErasedOp, ErasedService, Message, ReplicaState, Update, validate},
    storage::catch_read_failure,
    wire::{Cause, Explanation},
};
use chinwag_proto::{
    Refusal,
    causal::RequestId,
    service::{Order, Service, ServicePanic},
};
use std::collections::BTreeMap;

/// What a host remembers about requests until it releases their replies.
#[derive(Debug, Default)]
pub(super) struct Explanations {
    /// The causes of the refusals in this batch.
    found: BTreeMap<RequestId, Explanation>,
    /// The operations of the ordered updates in progress, because the leader's decision replaces them.
    asked: BTreeMap<RequestId, ErasedOp>,
}

impl Explanations {
    /// Notes the cause of a refusal that has just been queued.
    pub fn insert(&mut self, id: RequestId, explanation: Explanation) {
        self.found.insert(id, explanation);
    }

    /// Notes an update that the admission has accepted.
    pub fn on_update(&mut self, update: &Update) {
        if ErasedService::order(&update.op) != Order::Causal {
            self.asked.insert(update.id, update.op.clone());
        }
    }

    /// Notes why the protocol has found this operation invalid. Its client may have an earlier program, with
    /// a more lenient rule.
    pub fn on_invalid(&mut self, id: RequestId, op: &ErasedOp) {
        if let Err(reason) = validate(op) {
            self.insert(id, Explanation::from_service(reason));
        }
    }

    /// Forgets the requests that need no further reply, at the end of a batch.
    pub fn on_commit(&mut self, state: &ReplicaState, clients: &Clients) {
        self.found.clear();

        // A search in each batch would slow down a busy leader.
        let in_progress = &state.consensus.requests;
        let held = clients.held_replies();
        if self.asked.len() > 2 * (in_progress.len() + held.count()) {
            self.asked.retain(|id, _| in_progress.contains_key(id) || held.contains(*id));
        }
    }
}

impl Host {
    /// Returns the explanation that must precede a reply, if there is one.
    pub(super) fn explain(&self, reply: &Message) -> Option<(RequestId, Explanation)> {
        match reply {
            Message::Refused { id, reason: Refusal::ReadOnly } => {
                Some((*id, self.cause_of_read_only()?.into()))
            }
            // Two copies of a request can get different refusals in one batch.
            Message::Refused { id, reason } => {
                let found = self.explanations.found.get(id)?;
                found.cause().explains(*reason).then(|| (*id, found.clone()))
            }
            Message::UpdateReply { id, decided: Some(decided), .. } => {
                let asked = self.explanations.asked.get(id)?;
                Some((*id, Explanation::from_service(self.cause_of_decline(asked, decided)?)))
            }
            _ => None,
        }
    }

    fn cause_of_read_only(&self) -> Option<Cause> {
        let replica = self.cx.machine.durable();
        if !self.role.is_member() {
            Some(Cause::ReadReplica)
        } else if replica.leave_request().is_some() || self.cx.machine.node().is_removed(replica) {
            Some(Cause::Leaving)
        } else if self.handover.is_some() {
            Some(Cause::Stopping)
        } else {
            None
        }
    }

    /// Asks the service. After a panic or a failed read, the client gets the general reason of the decision.
    fn cause_of_decline(&self, asked: &ErasedOp, decided: &ErasedOp) -> Option<String> {
        let value = self.cx.machine.durable().value();
        let hook = || (ErasedService::STORE_HOOKS.cause_of_decline)(value, asked, decided);
        catch_read_failure(|| ServicePanic::catch("cause_of_decline", asked, hook)).ok()?.ok()?
    }
}
