//! Handles the requests of exports. `mod.rs` keeps their captures.
//!
//! All replies are queued, so they leave only when the updates in a capture are durable. No request waits
//! here: its client learns the reason, and asks again or elsewhere.

use crate::{
    protocol::{ErasedQuery, Event, Message},
    replica::{DropReason, Envelope, Handled, Host, HostError, Observer},
    storage::catch_read_failure,
    wire::{CaptureState, ExportRequest, ExportStep, Packet},
};
use chinwag_proto::{
    Destination, Refusal,
    causal::RequestId,
    service::{Service, ServicePanic},
};
use chinwag_service::store::Store;
use std::any::TypeId;

impl Host {
    /// Handles a client's request about the capture of an export.
    pub(in crate::replica) fn on_export_request(
        &mut self,
        envelope: Envelope<'_>,
        request: ExportRequest,
    ) -> Handled {
        // Only the store is known to be cheap to clone. Another service may have all its data in memory.
        if self.service().type_id != TypeId::of::<Store>() {
            return Ok(Some(DropReason::Unexpected));
        }
        self.drop_invalid_captures();

        let ExportRequest { id, step, query } = request;
        match (step, query) {
            (ExportStep::Capture { prev }, Some(query)) => {
                let dropped =
                    self.admit(envelope, Message::Query { id, prev, query }, Self::capture)?;
                // A client takes silence for the sign of a release that does not know this request.
                if dropped.is_some() {
                    self.reply_with_state(envelope, id, CaptureState::NotReady);
                }
                return Ok(dropped);
            }
            (ExportStep::Read, Some(query)) => self.read_capture(envelope, id, &query),
            (ExportStep::Keep, _) => {
                let state = match self.exports.get(envelope.now, id) {
                    Some(_) => CaptureState::Captured,
                    None => CaptureState::Gone,
                };
                self.reply_with_state(envelope, id, state);
            }
            (ExportStep::Release, _) => self.exports.release(id),
            (ExportStep::Capture { .. } | ExportStep::Read, None) => {
                unreachable!("the decoder has read the query of these steps")
            }
        }
        Ok(None)
    }

    /// Drops the captures that must not be read any more, or that nobody reads. Each commit calls this.
    pub(in crate::replica) fn advance_exports(&mut self) {
        self.drop_invalid_captures();
        self.exports.advance(self.cx.now);
    }

    fn drop_invalid_captures(&mut self) {
        let is_suspect = self.damage.is_some() || self.audits.is_outvoted();
        self.exports.drop_invalid(&self.cx.machine, is_suspect);
    }

    /// Captures the value instead of answering an admitted query.
    fn capture(&mut self, envelope: Envelope<'_>, query: Message) -> Result<(), HostError> {
        let Message::Query { id, prev, .. } = query else { unreachable!("a query was admitted") };

        // An ordinary query fails only if it meets a damaged row. A capture would keep the damaged files.
        if self.damage.is_some() {
            self.refuse(id, Refusal::Damaged.into(), None);
            return Ok(());
        }

        let replica = self.cx.machine.durable();
        let state = if replica.value_ts().covers(&prev) {
            self.exports.capture(envelope.now, id, envelope.from.key, &self.cx.machine)
        } else {
            self.peers.on_dependencies(&prev, replica.replica_ts());
            CaptureState::NotReady
        };
        self.reply_with_state(envelope, id, state);
        Ok(())
    }

    /// Answers a query from the capture that its identifier names.
    fn read_capture(&mut self, envelope: Envelope<'_>, id: RequestId, query: &ErasedQuery) {
        self.clients.on_message(envelope);
        let Some(capture) = self.exports.get(envelope.now, id) else {
            return self.reply_with_state(envelope, id, CaptureState::Gone);
        };

        let answer = || ServicePanic::catch("answer", query, || capture.value.answer(query));
        match catch_read_failure(answer) {
            Ok(Ok(answer)) => {
                let reply = Message::QueryReply { id, ts: capture.value_ts.clone(), answer };
                self.cx.outbox.messages_mut().push((Destination::FrontEnd(id.client), reply));
            }
            Ok(Err(panic)) => {
                self.cx.observer.event(&Event::Panicked(panic));
                self.refuse(id, Refusal::ServiceFailed.into(), None);
            }
            Err(_) => self.refuse(id, Refusal::Damaged.into(), None),
        }
    }

    fn reply_with_state(&mut self, envelope: Envelope<'_>, id: RequestId, state: CaptureState) {
        self.cx.outbox.queue_addressed(envelope.from, &Packet::ExportReply { id, state });
    }
}
