//! The client's side of a subscription to the answer of a query. `wire/poll.rs` defines the messages, and
//! `replica/subscriptions/polls.rs` is the replica's side.
//!
//! The session long-polls. A *poll* contains the query and a *cursor*, which says how far the subscriber has
//! read. The replica replies with a *notification* and the next cursor when there is news, or after
//! [`POLL_HELD_FOR`]. Each poll is self-contained, so any replica can answer it.
//!
//! # Phases
//!
//! 1. **Idle.** Nothing is sent until the caller submits an operation that waits for a notification, so a
//!    slow consumer causes no backlog.
//! 2. **Polling.** The poll goes to the fastest replica that the session's [`Route`] allows. If no
//!    notification arrives in time, that replica is *penalised*, so that others count as faster, and the next
//!    attempt goes to the first one whose status shows that it can take over. Once the attempts exceed the
//!    session's timeout, the waiting operations fail, but the cursor stays.
//! 3. **Delivery.** A notification advances the cursor and ends all waiting operations. The subscription is
//!    idle until the caller has taken the notification and waits again. A *progress notification* has no news
//!    but the cursor, so most of these are skipped, and polling continues.
//!
//! # Partitions
//!
//! The session depends on each cursor. If its requests use one side of a partition and its polls the other,
//! it is *split*: no replica has all of its dependencies. So the subscription *follows* the session, which
//! means that it discards a reply that could split it, and polls the replica of the requests instead. And it
//! leaves an isolated replica only together with the session. Delegated updates count as its requests.
//!
//! # Terms
//!
//! - The *dependencies* of a session are the updates that it has seen. A *token* is their signed timestamp,
//!   and each cursor contains one. A token from elsewhere is *unverified* until a reply confirms it.
//! - A subscription is *resumed* if the caller has passed in a cursor from an earlier one.
//! - A session is *lost* if no reachable replica can get its dependencies. It then starts over without any.
//! - A *timeline* is one history of the cluster. Each restore from a backup begins a later one.
//! - A *status* is a replica's report about itself. A replica is *isolated* if it has no contact with a
//!   majority of the members, so that it may miss updates.

use crate::{
    client::{
        ClientError, Completion, Contact, OperationId, Output, Replicas, Requests, Route,
        SessionParts, delegation::Delegation,
    },
    wire::{
        Claim, Codec, CursorProof, Explanation, Header, Notification, NotificationKind,
        POLL_HELD_FOR, PROGRESS_INTERVAL_MIN, Poll, PollError, PollResult, ResumePoint,
    },
};
use chinwag_proto::{
    Refusal,
    causal::{RequestId, Timestamp},
    membership::Timeline,
};
use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    net::SocketAddr,
    time::Duration,
};
use tracing::debug;

/// The minimum time to wait for a reply beyond [`POLL_HELD_FOR`]. Replicas release polls in batches, so a
/// reply can be slightly late.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// How many replies in a row the subscription discards to follow the session. A session that changes its
/// replica with each request, such as between a read replica and a member, would otherwise starve it.
const FOLLOWS_MAX: u32 = 2;

/// A session's subscription, and the operations that wait for it.
#[derive(Default)]
pub(super) struct Subscription {
    /// `None` while the session has no subscription.
    state: Option<PollState>,
    /// The notifications of the last reply that the caller has not taken yet, at most two. They belong to no
    /// operation, so a cancellation cannot lose them.
    notifications: VecDeque<Notification>,
    /// The operations that wait for a notification.
    waiting: BTreeSet<OperationId>,
    completions: VecDeque<Completion>,
    /// The serial number of the last poll. Numbering continues across the subscriptions of a session, so that
    /// a late reply to an earlier one is ignored.
    last_poll_number: u64,
    /// Whether the session was lost and started over, and no operation has reported this yet.
    is_session_lost: bool,
    /// `None` until the session has delegated an update. It outlives a subscription, as the updates do.
    delegation: Option<Delegation>,
}

/// A poll for the session to send.
pub(super) struct OutgoingPoll {
    pub to: SocketAddr,
    pub poll: Poll,
}

/// The cursor of an active subscription, and the state of its current poll.
struct PollState {
    /// The request for the next notification. It gets a new identifier whenever the cursor advances, so
    /// duplicate replies are ignored.
    poll: Poll,
    /// The signed timestamp of the cursor that the caller has passed in, until the first notification
    /// arrives. The session does not merge it earlier, because an invalid cursor should end only the
    /// subscription, not the session.
    resumed: Option<Claim>,
    /// The latest attempt to get a reply to `poll`. `None` if the next one is due immediately.
    attempt: Option<Attempt>,
    /// The reply to `poll`, until an operation waits for it.
    reply: Option<Reply>,
    /// The number of attempts that have timed out since the last notification or the last reported timeout.
    failures: u32,
    /// The latest refusal of these attempts, which becomes the error if no replica serves the poll.
    refusal: Option<ClientError>,
    /// How many updates the last cursor given to the caller covers. This limits the rate of progress
    /// notifications. It is `None` after a timeout, so that the caller learns immediately when a replica
    /// answers again.
    reported_updates: Option<u128>,
    /// Whether the last notification came from an isolated replica.
    is_isolated: bool,
    /// The isolated replica of the last notification, while the session looks for a chance to leave it.
    leaving: Option<Contact>,
    /// The number of replies that were discarded since the last notification, to follow the session.
    follows: u32,
    /// The replicas that have not served the current poll in time, apart from those that were down.
    unhelpful: BTreeSet<Contact>,
}

/// One attempt to get a reply to a poll. It has a deadline even if the poll could not be sent, so that a
/// subscription without any replica times out too.
struct Attempt {
    receiver: Receiver,
    began_at: Duration,
    deadline: Duration,
    /// Set only by [`Subscription::on_timeout`], because the links are not measured at any other time.
    has_timed_out: bool,
}

/// The replica that an [`Attempt`] has selected, or the reason why there is none.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Receiver {
    Replica(Contact),
    /// The poll waits for the first status, whose sender counts as the nearest replica.
    AwaitsNearest,
    /// After a timeout, the poll waits briefly for the status of a replica that can take over.
    AwaitsSuccessor,
    /// The session knows no replica that could get the poll.
    Unknown,
}

/// A reply to a poll that has not been decoded yet.
struct Reply {
    sender: Contact,
    /// The timeline of the sender.
    timeline: Timeline,
    /// The sender's version of the service.
    version: u32,
    /// A [`PollResult`], followed by the notification if there is one.
    bytes: Vec<u8>,
    /// The cause, if the result is a refusal and the sender has named one.
    explanation: Option<Explanation>,
}

/// A decoded reply that contains a notification.
struct Served {
    sender: Contact,
    /// Whether the sender is isolated.
    is_isolated: bool,
    notification: Notification,
    /// The content of the notification's cursor, at which the next poll continues.
    resume_point: ResumePoint,
    /// The evidence that the cluster has issued this cursor.
    proof: CursorProof,
}

/// How the waiting operations continue.
enum Step {
    /// They succeed, because the caller has a notification to take, or because there is no subscription.
    EndWaits,
    /// They wait for the reply to the current attempt.
    KeepWaiting,
    /// They wait for the reply to this poll.
    Send(Box<OutgoingPoll>),
}

impl Subscription {
    /// Replaces the subscription by one that begins with this poll. The poll gets a new number.
    ///
    /// If the poll continues at a cursor from the caller, `resumed` is the signed timestamp of that cursor.
    pub fn start(&mut self, mut poll: Poll, resumed: Option<Claim>) {
        self.last_poll_number += 1;
        poll.id.serial.number = self.last_poll_number;
        let reported_updates = Some(poll.ts.weight());

        self.notifications.clear();
        self.is_session_lost = false;
        self.state = Some(PollState {
            poll,
            resumed,
            attempt: None,
            reply: None,
            failures: 0,
            refusal: None,
            reported_updates,
            is_isolated: false,
            leaving: None,
            follows: 0,
            unhelpful: BTreeSet::new(),
        });
    }

    /// Ends the subscription, and discards the notifications that the caller has not taken.
    pub fn stop(&mut self) {
        self.state = None;
        self.notifications.clear();
        self.is_session_lost = false;
    }

    /// Makes sure that one wait fails with [`ClientError::SessionLost`]. Restarts the subscription at the
    /// empty timestamp `zero`, unless it is resumed and has had no notification yet.
    pub fn on_session_lost(&mut self, zero: &Timestamp) {
        // A cursor from the caller is not part of the session yet, so it survives the loss.
        if let Some(state) = &self.state
            && state.resumed.is_none()
        {
            let from_scratch = Poll {
                ts: zero.clone(),
                answer: None,
                proof: Default::default(),
                last_key: None,
                ..state.poll.clone()
            };
            self.start(from_scratch, None);
        }

        // Report the loss only once. If the refusal of a poll has revealed it, that wait has already failed.
        let is_reported = self
            .completions
            .iter()
            .any(|completion| matches!(completion.result, Err(ClientError::SessionLost { .. })));
        self.is_session_lost = self.is_active() && !is_reported;
    }

    /// Returns the results that the caller has not taken yet. Returns nothing while the subscription is at a
    /// cursor passed in by the caller, because errors then concern that cursor and not the session.
    pub fn session_completions(&mut self) -> impl Iterator<Item = &mut Completion> {
        let count = match &self.state {
            Some(state) if state.resumed.is_none() => self.completions.len(),
            _ => 0,
        };
        self.completions.range_mut(..count)
    }

    /// Returns whether the session has a subscription.
    pub fn is_active(&self) -> bool {
        self.state.is_some()
    }

    /// Returns the codec for the poll, whose header tells the replica to which cluster and timeline the
    /// cursor belongs, so that it can refuse a foreign or lost one.
    pub fn poll_codec(&self, session_codec: Codec) -> Codec {
        let Some(PollState { resumed: Some(claim), .. }) = &self.state else {
            return session_codec;
        };

        // The session has not merged this cursor yet, so its codec does not describe it. But a session that
        // already belongs to a cluster names that one, because it must not read from any other.
        Codec {
            identity: session_codec.identity.or(Some(claim.identity())),
            timeline: claim.timeline(),
            ..session_codec
        }
    }

    /// Returns the number of operations that wait for a notification.
    pub fn waiter_count(&self) -> usize {
        self.waiting.len()
    }

    /// Adds an operation that waits for a notification. Call [`Subscription::advance`] afterwards.
    pub fn add_waiter(&mut self, id: OperationId) {
        let is_new = self.waiting.insert(id);
        assert!(is_new, "each operation has its own identifier");
    }

    /// Ends an operation without an error, if it waits for a notification.
    pub fn cancel(&mut self, id: OperationId) {
        if self.waiting.remove(&id) {
            self.completions.push_back(Completion::new(id, Ok(Output::Done)));
        }
    }

    /// Returns the result of the next operation whose wait has ended.
    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Returns the oldest notification that the caller has not taken yet.
    pub fn take_notification(&mut self) -> Option<Notification> {
        self.notifications.pop_front()
    }

    /// Returns when to call [`Subscription::on_timeout`]. `None` while no operation waits.
    pub fn deadline(&self) -> Option<Duration> {
        if self.waiting.is_empty() {
            return None;
        }

        match &self.state.as_ref()?.attempt {
            Some(attempt) => Some(attempt.deadline),
            // The subscription was replaced while an operation was waiting, so its first poll is due.
            None => Some(Duration::ZERO),
        }
    }

    /// Judges whether the current attempt has timed out. Call [`Subscription::advance`] afterwards.
    pub fn on_timeout(&mut self, cx: &SessionParts<'_>) {
        if !self.waiting.is_empty()
            && let Some(PollState { attempt: Some(attempt), .. }) = &mut self.state
        {
            attempt.has_timed_out = attempt.check_timeout(cx);
        }
    }

    /// Stores the reply to the current poll, and ignores replies to earlier ones.
    pub fn on_reply(
        &mut self,
        sender: Contact,
        header: &Header,
        id: RequestId,
        bytes: Vec<u8>,
        explanation: Option<Explanation>,
    ) {
        if let Some(state) = &mut self.state
            && state.poll.id == id
        {
            let Header { timeline, types, .. } = *header;
            state.reply =
                Some(Reply { sender, timeline, version: types.version, bytes, explanation });
        }
    }

    /// Returns the handle for an update that another session sends for this one, which may tie both to their
    /// replica.
    pub fn delegation(&mut self) -> Delegation {
        self.delegation.get_or_insert_default().clone()
    }

    /// Ignores the updates that were delegated so far, because they belong to an earlier session.
    pub fn forget_delegation(&mut self) {
        self.delegation = None;
    }

    /// Makes the poll due if its replica has left, or if it had none.
    pub fn on_members_changed(&mut self, replicas: &Replicas) {
        let Some(state) = &mut self.state else { return };
        let Some(attempt) = &state.attempt else { return };

        let can_expect_reply = match attempt.receiver {
            Receiver::Replica(replica) => {
                replicas.is_on_route(replica) && replicas.address(replica).is_some()
            }
            Receiver::AwaitsNearest | Receiver::AwaitsSuccessor | Receiver::Unknown => false,
        };
        if !can_expect_reply {
            state.attempt = None;
        }
    }

    /// Ends the waiting operations if there is a notification or an error. Otherwise returns the poll to
    /// send, if one is due.
    pub fn advance(
        &mut self,
        cx: &mut SessionParts<'_>,
        requests: &mut Requests,
    ) -> Option<OutgoingPoll> {
        if self.waiting.is_empty() {
            return None;
        }

        let result = match self.next_step(cx, requests) {
            Ok(Step::KeepWaiting) => return None,
            Ok(Step::Send(poll)) => return Some(*poll),
            Ok(Step::EndWaits) => Ok(()),
            Err(error) => Err(error),
        };
        for id in mem::take(&mut self.waiting) {
            self.completions.push_back(Completion::new(id, result.clone().map(|()| Output::Done)));
        }
        None
    }

    /// Decides how the waiting operations continue. An error ends all of them.
    fn next_step(
        &mut self,
        cx: &mut SessionParts<'_>,
        requests: &mut Requests,
    ) -> Result<Step, ClientError> {
        if self.is_session_lost {
            self.is_session_lost = false;
            return Err(ClientError::SessionLost { may_take_effect: false });
        }
        let Some(state) = &mut self.state else { return Ok(Step::EndWaits) };
        let delegation = self.delegation.as_ref();

        // Continue only when the caller has taken all notifications, so that they cannot pile up.
        if !self.notifications.is_empty() {
            return Ok(Step::EndWaits);
        }

        // The first answer must reflect the session's tokens. The poll has only their merged timestamp, in
        // which the replica cannot see a lost update.
        let awaits_verification = state.poll.answer.is_none() && !cx.verifier.is_verified();
        if !awaits_verification
            && let Some(reply) = state.reply.take()
            && let Some(served) = state.read_reply(cx, reply)?
        {
            if let Some(replica) =
                state.replica_to_follow(cx.replicas, requests, delegation, &served)
            {
                let peer = cx.replicas.address(replica);
                debug!(id = %state.poll.id, ?peer, "a poll follows its session");
                state.follows += 1;
                return Ok(state.begin_attempt(cx, Receiver::Replica(replica)));
            }

            // Later requests of the session must not read older data than the subscriber has seen.
            let token = served.notification.cursor.session();
            if requests.merge_token(cx.setup, cx.verifier, token).is_err() {
                // The session cannot combine this token with those that it has, so it cannot continue.
                return Err(ClientError::Refused(Refusal::UnknownSession));
            }

            // The replica that the requests have used so far may lack these updates.
            if cx.replicas.last_used() != Some(served.sender) {
                cx.replicas.set_first_choice(None);
                requests.forget_replica();
            }

            self.last_poll_number += 1;
            state.poll.id.serial.number = self.last_poll_number;
            state.on_served(cx.replicas, served, &mut self.notifications);
            if !self.notifications.is_empty() {
                return Ok(Step::EndWaits);
            }
        }

        state.try_to_leave(cx.replicas, requests, delegation);
        state.keep_polling(cx)
    }
}

impl PollState {
    /// Decodes a reply. Fails if it contains an error that a retry cannot cure.
    ///
    /// Returns `None` if the reply is damaged, or is a refusal that another replica may not repeat. The
    /// attempt then runs into its deadline, as if no reply had come.
    fn read_reply(
        &mut self,
        cx: &SessionParts<'_>,
        reply: Reply,
    ) -> Result<Option<Served>, ClientError> {
        let Ok((result, rest)) = postcard::take_from_bytes::<PollResult>(&reply.bytes) else {
            return Ok(None);
        };

        let is_isolated = match result {
            PollResult::Served => false,
            PollResult::ServedInIsolation => true,
            PollResult::Failed(PollError::AnswerTooLarge { bytes }) => {
                return Err(ClientError::AnswerTooLarge { bytes });
            }
            PollResult::Failed(PollError::Refused(reason)) => {
                let peer = cx.replicas.address(reply.sender);
                debug!(id = %self.poll.id, ?peer, ?reason, "a replica refused a poll");

                let error = ClientError::from_refusal(reason, reply.explanation.as_ref());
                if self.is_final_refusal(reason, reply.timeline) {
                    return Err(error);
                }
                self.refusal = Some(error);
                return Ok(None);
            }
        };

        // An unreadable answer means that the service has other types, so every replica would send the same.
        // A cursor does not depend on the service, so only this reply is bad.
        let notification = Notification::decode(cx.setup.codec.service, reply.version, rest)
            .map_err(ClientError::UnreadableAnswer)?;
        let Ok((resume_point, proof)) = notification.cursor.open(cx.setup.codec) else {
            return Ok(None);
        };
        Ok(Some(Served { sender: reply.sender, is_isolated, notification, resume_point, proof }))
    }

    /// Returns whether it is useless to try other replicas after this refusal by one in `timeline`.
    fn is_final_refusal(&self, reason: Refusal, timeline: Timeline) -> bool {
        // The other replicas run the same service.
        if matches!(reason, Refusal::Encoding | Refusal::Invalid | Refusal::ServiceFailed) {
            return true;
        }

        // This replica may be from before a restore, while another one is in the cursor's timeline.
        if let Some(claim) = &self.resumed
            && timeline < claim.timeline()
        {
            return false;
        }
        reason.ends_session()
    }

    /// Returns the replica to poll instead of accepting a notification, if that could split the session.
    fn replica_to_follow(
        &self,
        replicas: &Replicas,
        requests: &Requests,
        delegation: Option<&Delegation>,
        served: &Served,
    ) -> Option<Contact> {
        let Served { sender, is_isolated, ref resume_point, .. } = *served;
        let is_idle = requests.count() == 0 && !delegation.is_some_and(Delegation::is_pending);
        let seen = &all_seen(requests, delegation);
        let has_session = resume_point.ts.covers(seen);
        let others = || {
            let all = replicas.directory().in_use();
            all.filter(|replica| *replica != sender && replicas.is_on_route(*replica))
        };

        // The split is certain. A replica that still answers status requests then keeps the session, even if
        // it does not serve the poll, so that only the subscription fails.
        if !has_session && replicas.status(sender).is_some_and(|status| status.cannot_get(seen)) {
            let holders = others().filter(|replica| {
                replicas.status(*replica).is_some_and(|status| status.value_ts.covers(seen))
            });
            if let Some(holder) = replicas.fastest(holders) {
                return Some(holder);
            }
        }

        let tied = delegation.map_or_default(|it| it.tied_replicas(replicas, &resume_point.ts));
        let is_awaited =
            |replica| requests.dispatcher().awaits_reply_from(replica) || tied.contains(&replica);
        if self.follows >= FOLLOWS_MAX || is_awaited(sender) {
            return None;
        }

        // A penalised replica may be dead or hung, and is left in any case.
        let responsive = || others().filter(|replica| !replicas.is_penalised(*replica));
        if let Some(awaited) = responsive().find(|replica| is_awaited(*replica)) {
            return Some(awaited);
        }

        // The session can move to a sender that has all its updates, unless a call is just selecting its
        // replica. An isolated sender would cut it off from the quorum.
        if has_session && is_idle && !is_isolated {
            return None;
        }
        responsive().find(|replica| replicas.last_used() == Some(*replica))
    }

    /// Moves the session and its poll away from an isolated replica, if another member can serve both. Such a
    /// replica keeps answering, so no timeout would ever do that.
    fn try_to_leave(
        &mut self,
        replicas: &mut Replicas,
        requests: &Requests,
        delegation: Option<&Delegation>,
    ) {
        // The reply to a call in progress may have updates that only the isolated replica has.
        let is_idle = requests.count() == 0
            && requests.dispatcher().is_empty()
            && !delegation.is_some_and(Delegation::is_pending);
        if let Some(isolated) = self.leaving
            && is_idle
            && replicas.route() == Route::Fastest
            && replicas.leave_isolated(isolated, &all_seen(requests, delegation))
        {
            self.leaving = None;
            self.attempt = None;
        }
    }

    /// Moves the cursor past a notification, and queues what the caller should see of it.
    fn on_served(
        &mut self,
        replicas: &mut Replicas,
        served: Served,
        notifications: &mut VecDeque<Notification>,
    ) {
        assert!(
            notifications.is_empty(),
            "a reply is read only after the caller has taken the last"
        );
        let Served { sender, is_isolated, notification, resume_point, proof } = served;

        // The reply gives no response time, because the replica may have held the poll.
        replicas.on_answer(sender, None);

        self.poll.ts = resume_point.ts;
        self.poll.answer = Some(resume_point.answer);
        self.poll.last_key = resume_point.last_key;
        self.poll.proof = proof;
        self.resumed = None;
        self.attempt = None;
        self.failures = 0;
        self.refusal = None;
        self.follows = 0;
        self.unhelpful.clear();

        self.leaving = None;
        if is_isolated && replicas.route() == Route::Fastest {
            self.leaving = Some(sender);
            replicas.request_all_statuses();
        }

        // The caller must learn of isolation, because it would take the lack of news for a lack of changes.
        let mut contact_change = None;
        if is_isolated != self.is_isolated {
            self.is_isolated = is_isolated;
            contact_change =
                Some(Notification::contact_changed(is_isolated, notification.cursor.clone()));
        }

        // A replica ends each quiet poll with a progress notification. That is worth waking the caller only
        // if the cursor has moved far.
        let updates = self.poll.ts.weight();
        let has_moved_far = match self.reported_updates {
            Some(reported) => updates >= reported + u128::from(PROGRESS_INTERVAL_MIN),
            None => true,
        };
        if notification.kind != NotificationKind::Progress || has_moved_far {
            self.reported_updates = Some(updates);
            notifications.push_back(notification);
        }
        notifications.extend(contact_change);
    }

    /// Begins the next attempt, unless the current one still has time.
    ///
    /// Fails if the session's tokens were rejected, or if no replica has served the subscription within the
    /// session's timeout.
    fn keep_polling(&mut self, cx: &mut SessionParts<'_>) -> Result<Step, ClientError> {
        // A verified session keeps polling, because a stray replica of another cluster refutes it too.
        if let Some(reason) = cx.verifier.refutation()
            && !cx.verifier.is_verified()
        {
            self.reply = None;
            return Err(ClientError::Refused(reason));
        }

        let Some(Attempt { receiver, has_timed_out, .. }) = self.attempt else {
            return Ok(self.begin_attempt(cx, select_receiver(cx.replicas)));
        };

        let next = match receiver {
            // The poll can be sent at last. Nothing has failed.
            Receiver::AwaitsNearest if !cx.replicas.is_searching_nearest() => {
                select_receiver(cx.replicas)
            }
            Receiver::AwaitsSuccessor if let Some(successor) = self.successor(cx.replicas) => {
                Receiver::Replica(successor)
            }
            _ if !has_timed_out => return Ok(Step::KeepWaiting),
            Receiver::AwaitsSuccessor => select_receiver(cx.replicas),
            Receiver::Replica(replica) if cx.replicas.has_choice() => {
                self.on_timeout(cx, receiver)?;
                self.begin_search(cx.replicas, replica);
                Receiver::AwaitsSuccessor
            }
            Receiver::Replica(_) | Receiver::AwaitsNearest | Receiver::Unknown => {
                self.on_timeout(cx, receiver)?;
                select_receiver(cx.replicas)
            }
        };
        Ok(self.begin_attempt(cx, next))
    }

    /// Prepares the search for a successor of a replica that has not served the poll.
    ///
    /// The penalties are no guide, because only requests and their probes lift them. A subscriber would avoid
    /// a replica that has restarted long ago as much as a dead one.
    fn begin_search(&mut self, replicas: &mut Replicas, failed: Contact) {
        // A replica that was down during the last search deserves another poll when it returns.
        self.unhelpful.retain(|replica| replicas.status(*replica).is_some());
        self.unhelpful.insert(failed);
        replicas.forget_statuses();
    }

    /// Returns the fastest replica whose status shows that it can serve the poll.
    fn successor(&self, replicas: &Replicas) -> Option<Contact> {
        let mut candidates = Vec::new();
        for (replica, status) in replicas.statuses() {
            let is_wanted = replicas.is_on_route(replica)
                && !replicas.is_avoided(replica)
                && !self.unhelpful.contains(&replica);
            if is_wanted && status.replica_ts.covers(&self.poll.ts) {
                candidates.push(replica);
            }
        }
        replicas.fastest(candidates.into_iter())
    }

    /// Handles an attempt that has timed out. Fails if the attempts have used up the session's timeout.
    fn on_timeout(
        &mut self,
        cx: &mut SessionParts<'_>,
        receiver: Receiver,
    ) -> Result<(), ClientError> {
        if let Receiver::Replica(replica) = receiver {
            debug!(id = %self.poll.id, peer = ?cx.replicas.address(replica), "a poll timed out");
            cx.replicas.penalise(replica);
        }
        // The replica may have moved to another address, or left the cluster.
        cx.replicas.request_lookup();

        // The first timeout does not count, because the caller may have been away during that attempt.
        let time_spent = poll_timeout(cx) * self.failures;
        if time_spent > cx.setup.give_up_after {
            return Err(self.give_up(cx.replicas));
        }

        // The replica may hold the poll because it lacks updates that the cursor covers. Only new statuses
        // can show that, so the first failure discards the old ones.
        if self.poll.ts.weight() > 0 {
            if self.failures == 0 {
                cx.replicas.forget_statuses();
            }
            cx.replicas.request_dependency_check();
        }
        self.failures += 1;
        Ok(())
    }

    /// Returns the most specific explanation of why no replica has served the poll. Keeps the cursor, so that
    /// the caller can wait again and miss nothing.
    fn give_up(&mut self, replicas: &Replicas) -> ClientError {
        self.attempt = None;
        self.failures = 0;
        self.reported_updates = None;

        if let Some(error) = self.refusal.take() {
            return error;
        }
        if let Some(error) = replicas.address_error() {
            return error;
        }
        match replicas.missing_dependencies(&self.poll.ts) {
            Some(missing) => ClientError::DependencyUnavailable(missing),
            None => ClientError::TimedOut { tried: Vec::new() },
        }
    }

    /// Sends the poll to its receiver, if there is one, and starts the timer for the reply.
    fn begin_attempt(&mut self, cx: &mut SessionParts<'_>, receiver: Receiver) -> Step {
        let mut deadline = cx.now + poll_timeout(cx);
        if receiver == Receiver::AwaitsSuccessor {
            // No replica holds a status request.
            deadline -= POLL_HELD_FOR;
        }
        self.attempt = Some(Attempt { receiver, began_at: cx.now, deadline, has_timed_out: false });

        let needs_statuses = match receiver {
            Receiver::Replica(_) => false,
            Receiver::AwaitsNearest | Receiver::AwaitsSuccessor => true,
            // The id on the route may belong to a new member, and any status reveals a newer configuration.
            Receiver::Unknown => cx.replicas.route() != Route::Fastest,
        };
        // A status also verifies the session's tokens. The poll need not wait for that, because it has no
        // effect.
        if needs_statuses || !cx.verifier.is_verified() {
            cx.replicas.request_all_statuses();
        }

        if let Receiver::Replica(replica) = receiver
            && let Some(to) = cx.replicas.address(replica)
        {
            return Step::Send(Box::new(OutgoingPoll { to, poll: self.poll.clone() }));
        }
        Step::KeepWaiting
    }
}

impl Attempt {
    /// Returns whether the attempt has timed out. Postpones its deadline instead if the transport shows that
    /// the reply is only delayed.
    fn check_timeout(&mut self, cx: &SessionParts<'_>) -> bool {
        let Receiver::Replica(replica) = self.receiver else { return cx.now >= self.deadline };

        if cx.replicas.link(replica).is_transferring() {
            // A large reply may be in transit.
            self.deadline = cx.now + poll_timeout(cx);
        }
        if cx.now < self.deadline {
            return false;
        }

        // If the poll only waits for its turn at a busy replica, a retry would add to the overload.
        let overdue_by = cx.now.saturating_sub(self.began_at + POLL_HELD_FOR);
        if cx.replicas.is_queued_at(replica, overdue_by) && overdue_by < cx.setup.give_up_after {
            self.deadline = cx.now + cx.setup.retry_after;
            return false;
        }
        true
    }
}

/// Returns the updates that the session has seen itself, or through the sender of its delegated updates.
fn all_seen(requests: &Requests, delegation: Option<&Delegation>) -> Timestamp {
    let mut seen = requests.seen().clone();
    if let Some(delegation) = delegation {
        delegation.add_seen_to(&mut seen);
    }
    seen
}

/// Selects the replica for the next attempt.
fn select_receiver(replicas: &Replicas) -> Receiver {
    let selected = match replicas.route() {
        Route::Only(_) => replicas.pinned_replica(),
        Route::Fastest if replicas.is_searching_nearest() => return Receiver::AwaitsNearest,
        Route::Fastest => {
            let all = replicas.directory().in_use();
            replicas.fastest(all.filter(|replica| replicas.address(*replica).is_some()))
        }
    };

    match selected {
        Some(replica) => Receiver::Replica(replica),
        None => Receiver::Unknown,
    }
}

/// Returns how long an attempt waits for a reply, including the time for which a replica may hold the poll.
fn poll_timeout(cx: &SessionParts<'_>) -> Duration {
    POLL_HELD_FOR + cx.setup.retry_after.max(REPLY_TIMEOUT_MIN) + cx.replicas.longest_round_trip()
}
