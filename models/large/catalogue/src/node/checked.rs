//! Models how the runtime exchanges checked updates. The protocol makes all decisions, and
//! `properties/checked.rs` verifies the results.
//!
//! A write replaces only the values that its client has seen. In a *checked update*, the client asks the
//! replica to refuse the write if the key has any other value there. The refusal carries the replica's value
//! timestamp, and the client *renews* the update: it sends it again with that timestamp as a dependency.
//!
//! The runtime sends the request for a check, and the value timestamp, in a [`Header`] beside the message. A
//! [`Message`] has no field for it, so the model wraps both in a [`Message::Tell`].
//!
//! Fields marked "Ghost:" exist only for the properties.

use super::{
    ModelClient, ModelClientState, ModelReplica, ModelReplicaState, Outgoing, client::tag,
};
use crate::{
    application::{Application, Tag},
    properties::checked::EarlierPuts,
    store::StoreBug,
};
use chinwag_models::seeded_bugs::DriverBug::Store;
use chinwag_proto::{
    Destination, Message, Refusal, Sender, Timer,
    causal::Timestamp,
    node::{CheckState, Input},
};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

const HEADER_PREFIX: &[u8] = b"header ";

/// The data that the runtime sends beside a message.
#[derive(Debug, Serialize, Deserialize)]
pub enum Header {
    /// The header of an update.
    Request {
        /// Whether this attempt asks the replica for a check.
        is_checked: bool,
    },
    /// The header of a reply to an update, or of [`Refusal::Outdated`].
    Response {
        /// The value timestamp of the replica.
        value_ts: Timestamp,
        /// Ghost: the puts that the replica had when the update arrived.
        earlier: EarlierPuts,
    },
}

/// The state of a client for one checked update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CheckedCall {
    check: CheckState,
    /// Ghost: the only outstanding attempt was refused, so the next timer ends a backoff and is not a
    /// timeout.
    is_refused: bool,
    /// Ghost: an attempt timed out before the client knew the result of a check.
    pub has_timed_out: bool,
    /// Ghost: the update was sent again with new dependencies.
    pub is_renewed: bool,
    /// Ghost: the puts in the first response that has renewed or completed the update.
    pub earlier: Option<EarlierPuts>,
}

impl Header {
    /// Separates a message of a model into its header, if it has one, and the message of the protocol.
    pub fn split(message: &Message<Application>) -> (Option<Self>, Cow<'_, Message<Application>>) {
        if let Message::Tell { body, .. } = message
            && let Some(bytes) = body.strip_prefix(HEADER_PREFIX)
        {
            let (header, inner) = postcard::from_bytes(bytes).expect("`attach_to` has written it");
            return (Some(header), Cow::Owned(inner));
        }
        (None, Cow::Borrowed(message))
    }

    fn attach_to(&self, message: &mut Message<Application>) {
        let bytes = postcard::to_vec(&(self, &*message)).expect("a message can be encoded");
        *message = Message::Tell { ts: Timestamp::zero(1), body: [HEADER_PREFIX, &bytes].concat() };
    }

    fn take_from(input: &mut Input<Application>) -> Option<Self> {
        let Input::Message(_, message) = input else { return None };
        let (header, Cow::Owned(inner)) = Self::split(message) else { return None };
        *message = inner;
        header
    }
}

impl ModelReplica {
    /// Runs [`Self::step`], and handles the header of an update as the runtime's `Host` does.
    pub(super) fn step_with_headers(
        &self,
        local: &ModelReplicaState,
        mut input: Input<Application>,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        let (Some(Header::Request { mut is_checked }), Input::Message(_, Message::Update(update))) =
            (Header::take_from(&mut input), &mut input)
        else {
            return self.step(local, input);
        };

        let replica = &local.state.durable;
        match self.driver {
            Store(StoreBug::SkipsCheck) => is_checked = false,
            Store(StoreBug::RaisesDependencies | StoreBug::ReplacesWithEachRecord) => {
                update.prev.merge(replica.value_ts());
            }
            _ => {}
        }

        let earlier = EarlierPuts::at(local, &update.op);
        if is_checked && self.node.is_outdated(replica, update) {
            let mut refusal = Message::Refused { id: update.id, reason: Refusal::Outdated };
            let value_ts = replica.value_ts().clone();
            Header::Response { value_ts, earlier }.attach_to(&mut refusal);
            return (local.clone(), vec![(Destination::FrontEnd(update.id.client), refusal)]);
        }

        let (next, mut sends) = self.step(local, input);
        let header = Header::Response { value_ts: next.state.durable.value_ts().clone(), earlier };
        for (_, message) in &mut sends {
            if matches!(message, Message::UpdateReply { .. })
                && self.node.replies_with_value_ts(replica)
            {
                header.attach_to(message);
            }
        }
        (next, sends)
    }
}

impl ModelClient {
    /// Runs [`Self::step`], and handles headers as the runtime's `Session` does.
    pub(super) fn step_with_headers(
        &self,
        local: &ModelClientState,
        mut input: Input<Application>,
    ) -> (ModelClientState, Vec<Outgoing>) {
        if !self.checks_updates {
            return self.step(local, input);
        }

        let mut local = local.clone();
        let header = Header::take_from(&mut input);
        let renewed = self.advance_call(&mut local, &input, header);

        let (mut next, mut sends) = self.step(&local, input);
        sends.extend(renewed);
        self.attach_headers(&mut next, &mut sends);
        (next, sends)
    }

    /// Gives each update its header, if the model has checked updates.
    pub(super) fn attach_headers(&self, local: &mut ModelClientState, sends: &mut [Outgoing]) {
        for (_, message) in sends {
            if self.checks_updates
                && let Message::Update(update) = message
            {
                let new = CheckedCall { check: CheckState::Wanted, ..CheckedCall::default() };
                let call = local.checked_calls.entry(update.op.tag).or_insert(new);
                call.is_refused = false;
                Header::Request { is_checked: call.check.on_send() }.attach_to(message);
            }
        }
    }

    /// Records a response or a timeout for an update in flight. Returns the update to send again, if a
    /// refusal has given it new dependencies.
    fn advance_call(
        &self,
        local: &mut ModelClientState,
        input: &Input<Application>,
        header: Option<Header>,
    ) -> Option<Outgoing> {
        let (number, tag) = update_in_flight(local, input)?;
        let call = local.checked_calls.get_mut(&tag)?;
        let Input::Message(Sender::Replica(from), message) = input else {
            call.has_timed_out |= !call.is_refused && call.earlier.is_none();
            return None;
        };

        match (message, header) {
            (Message::Refused { .. }, Some(Header::Response { value_ts, earlier })) => {
                if self.driver == Store(StoreBug::RenewsAfterLateRefusal) {
                    call.check = CheckState::Pending;
                }
                let renewed =
                    self.node.on_outdated(&mut local.state, number, &mut call.check, &value_ts)?;
                call.is_renewed = true;
                call.earlier = Some(earlier);
                return Some((Destination::Replica(*from), renewed));
            }
            (Message::Refused { .. }, _) => {
                if self.driver != Store(StoreBug::ChecksOnlyFirstCopy) {
                    call.check.on_refusal();
                }
                call.is_refused = !call.has_timed_out;
            }
            (_, Some(Header::Response { value_ts, earlier })) => {
                if self.driver != Store(StoreBug::IgnoresValueTimestamp) {
                    local.state.ts.merge(&value_ts);
                }
                call.earlier.get_or_insert(earlier);
            }
            _ => {}
        }
        None
    }
}

/// Returns the number and the tag of the update in flight that an input concerns.
fn update_in_flight(local: &ModelClientState, input: &Input<Application>) -> Option<(u64, Tag)> {
    let number = match input {
        Input::Message(_, Message::UpdateReply { id, .. } | Message::Refused { id, .. }) => {
            id.serial.number
        }
        Input::Timer(Timer::Retry { number }) => *number,
        _ => return None,
    };
    Some((number, tag(&local.state.in_flight.get(&number)?.request)?))
}
