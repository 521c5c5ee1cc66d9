//! The client's side of a subscription. `wire/poll.rs` defines the messages.
//!
//! The session long-polls: it sends its query with a *cursor*, which says how far it has read, and the
//! replica replies when there is news or after [`POLL_HELD_FOR`]. Each poll is self-contained, so the session
//! can switch to another replica when a reply is missing.
//!
//! A *progress notification* only advances the cursor. The [parent module](super) defines *token*,
//! *timeline*, *status* and a *lost* session. The replica's side is in `replica/subscriptions/polls.rs`.

use crate::{
    client::{
        ClientError, Completion, Contact, OperationId, Output, Replicas, Route, SessionParts,
    },
    wire::{
        Claim, Codec, Notification, NotificationKind, POLL_HELD_FOR, PROGRESS_INTERVAL_MIN, Poll,
        PollError, PollResult, SessionError, SessionToken,
    },
};
use chinwag_proto::{
    Refusal,
    causal::{RequestId, Timestamp},
    membership::Timeline,
};
use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    time::Duration,
};
use tracing::debug;

/// The minimum time to wait for a reply beyond [`POLL_HELD_FOR`]. Replicas release polls in batches, so a
/// reply can be slightly late.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// A session's subscription, and the operations that wait for it. Polls are sent only while an operation
/// waits, so a slow consumer causes no backlog.
#[derive(Default)]
pub(super) struct Subscription {
    state: Option<PollState>,
    /// The notifications of the last reply that the caller has not taken yet, at most two. They belong to no
    /// operation, so a cancellation cannot lose them.
    notifications: VecDeque<Notification>,
    /// The operations that wait for a notification.
    waiting: BTreeSet<OperationId>,
    completions: VecDeque<Completion>,
    /// The serial number of the last poll. Numbering continues across the subscriptions of a session.
    polls: u64,
    /// Whether the session was lost and started over, and no operation has reported this yet.
    is_session_lost: bool,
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
    /// The receiver of the latest poll, or `None` if there was no suitable one, and the deadline for the
    /// reply.
    sent: Option<(Option<Contact>, Duration)>,
    /// When the latest poll was sent.
    sent_at: Duration,
    /// Whether the poll waits for the first status, which shows the nearest replica.
    is_held: bool,
    /// The encoded reply, until an operation waits for it.
    reply: Option<(Contact, Timeline, Vec<u8>)>,
    /// The number of polls without a notification since the last notification or error.
    failures: u32,
    refusal: Option<Refusal>,
    /// How many updates the last cursor given to the caller covers. This limits the rate of progress
    /// notifications. It is `None` after a timeout, so that the caller learns immediately when a replica
    /// answers again.
    reported: Option<u128>,
    /// Whether the last reply came from a replica without contact to a quorum.
    is_isolated: bool,
}

impl Subscription {
    /// Replaces the subscription by one that begins with this poll. The poll gets a new number.
    pub fn start(&mut self, mut poll: Poll, resumed: Option<Claim>) {
        self.polls += 1;
        poll.id.serial.number = self.polls;
        let reported = Some(poll.ts.weight());

        self.notifications.clear();
        self.is_session_lost = false;
        self.state = Some(PollState {
            poll,
            resumed,
            sent: None,
            sent_at: Duration::ZERO,
            is_held: false,
            reply: None,
            failures: 0,
            refusal: None,
            reported,
            is_isolated: false,
        });
    }

    pub fn stop(&mut self) {
        self.state = None;
        self.notifications.clear();
    }

    /// Makes the next wait fail with [`ClientError::SessionLost`], and restarts the subscription from
    /// scratch. A subscription that is still at a cursor passed in by the caller keeps that cursor.
    pub fn on_session_lost(&mut self, zero: &Timestamp) {
        if let Some(PollState { poll, .. }) = self.state.take_if(|state| state.resumed.is_none()) {
            self.start(
                Poll {
                    ts: zero.clone(),
                    answer: None,
                    proof: Default::default(),
                    last_key: None,
                    ..poll
                },
                None,
            );
        }

        let is_reported = self
            .completions
            .iter()
            .any(|completion| matches!(completion.result, Err(ClientError::SessionLost { .. })));
        self.is_session_lost = self.is_active() && !is_reported;
    }

    /// Returns the results that the caller has not taken yet. Returns nothing while the subscription is at a
    /// cursor passed in by the caller, because errors then concern that cursor and not the session.
    pub fn own_completions(&mut self) -> impl Iterator<Item = &mut Completion> {
        let is_own = self.state.as_ref().is_some_and(|state| state.resumed.is_none());
        self.completions.iter_mut().filter(move |_| is_own)
    }

    pub fn is_active(&self) -> bool {
        self.state.is_some()
    }

    /// Returns the codec for the poll, whose header names the cluster and the timeline of its cursor.
    pub fn poll_codec(&self, session_codec: Codec) -> Codec {
        match self.state.as_ref().and_then(|state| state.resumed.as_ref()) {
            Some(claim) => Codec {
                identity: session_codec.identity.or(Some(claim.identity())),
                timeline: claim.timeline(),
                ..session_codec
            },
            None => session_codec,
        }
    }

    pub fn waiter_count(&self) -> usize {
        self.waiting.len()
    }

    pub fn add_waiter(&mut self, id: OperationId) {
        self.waiting.insert(id);
    }

    pub fn cancel(&mut self, id: OperationId) {
        if self.waiting.remove(&id) {
            self.completions.push_back(Completion::new(id, Ok(Output::Done)));
        }
    }

    pub fn poll_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    pub fn take_notification(&mut self) -> Option<Notification> {
        self.notifications.pop_front()
    }

    pub fn deadline(&self) -> Option<Duration> {
        if self.waiting.is_empty() {
            return None;
        }
        let state = self.state.as_ref()?;
        // If the subscription was replaced while an operation was waiting, its first poll is due immediately.
        Some(state.sent.map_or(Duration::ZERO, |(_, deadline)| deadline))
    }

    /// Stores the reply to the current poll, and ignores replies to earlier ones.
    pub fn on_reply(
        &mut self,
        replica: Contact,
        timeline: Timeline,
        id: RequestId,
        reply: Vec<u8>,
    ) {
        if let Some(state) = self.state.as_mut().filter(|state| state.poll.id == id) {
            state.reply = Some((replica, timeline, reply));
        }
    }

    /// Makes the poll due if its replica has left, or if it had none.
    pub fn on_members_changed(&mut self, replicas: &Replicas) {
        let is_useful = |to| replicas.is_on_route(to) && replicas.address(to).is_some();
        if let Some(state) = &mut self.state {
            state.sent.take_if(|(replica, _)| !replica.is_some_and(is_useful));
        }
    }

    /// Ends the waiting operations if a notification has arrived, or returns the poll that is due and its
    /// receiver. `merge_token` adds the updates of a notification to the session's dependencies.
    pub fn advance(
        &mut self,
        cx: &mut SessionParts<'_>,
        merge_token: impl FnOnce(&mut SessionParts<'_>, &SessionToken) -> Result<(), SessionError>,
    ) -> Option<(SocketAddr, Poll)> {
        if self.waiting.is_empty() {
            return None;
        }

        let mut result = Ok(());
        if std::mem::take(&mut self.is_session_lost) {
            result = Err(ClientError::SessionLost { may_take_effect: false });
        } else if self.is_active() && self.notifications.is_empty() {
            result = match self.read_reply(cx, merge_token) {
                Ok(()) if self.notifications.is_empty() => match self.next_poll(cx) {
                    Ok(poll) => return poll,
                    Err(error) => Err(error),
                },
                read => read,
            };
        }

        for id in std::mem::take(&mut self.waiting) {
            self.completions.push_back(Completion::new(id, result.clone().map(|()| Output::Done)));
        }
        None
    }

    /// Queues the notifications of the reply, if there is one.
    fn read_reply(
        &mut self,
        cx: &mut SessionParts<'_>,
        merge_token: impl FnOnce(&mut SessionParts<'_>, &SessionToken) -> Result<(), SessionError>,
    ) -> Result<(), ClientError> {
        let Some(state) = &mut self.state else { return Ok(()) };
        let Some((replica, timeline, bytes)) = state.reply.take() else { return Ok(()) };
        let Ok((result, rest)) = postcard::take_from_bytes::<PollResult>(&bytes) else {
            return Ok(());
        };

        let notification: Notification = match result {
            PollResult::Served | PollResult::ServedInIsolation => {
                Notification::decode(cx.setup.codec.service, rest)
                    .map_err(ClientError::UnreadableAnswer)?
            }
            PollResult::Failed(PollError::AnswerTooLarge { bytes }) => {
                return Err(ClientError::AnswerTooLarge { bytes });
            }
            PollResult::Failed(PollError::Refused(reason)) => {
                let peer = cx.replicas.address(replica);
                debug!(id = %state.poll.id, ?peer, ?reason, "a replica refused a poll");

                // This replica may be from before a restore, while another one is in the cursor's timeline.
                let is_outdated =
                    state.resumed.as_ref().is_some_and(|claim| timeline < claim.timeline());
                if reason.ends_session() && !is_outdated
                    || matches!(reason, Refusal::Encoding | Refusal::ServiceFailed)
                {
                    return Err(ClientError::Refused(reason));
                }
                state.refusal = Some(reason);
                return Ok(());
            }
        };

        let Ok((resume_point, proof)) = notification.cursor.open(cx.setup.codec) else {
            return Ok(());
        };
        merge_token(cx, notification.cursor.session())
            .map_err(|_| ClientError::Refused(Refusal::UnknownSession))?;
        cx.replicas.on_answer(replica, None);

        self.polls += 1;
        state.poll.id.serial.number = self.polls;
        state.poll.ts = resume_point.ts;
        state.poll.answer = Some(resume_point.answer);
        state.poll.last_key = resume_point.last_key;
        state.poll.proof = proof;
        state.resumed = None;
        state.sent = None;
        state.failures = 0;
        state.refusal = None;

        // Skip a progress notification if the cursor has hardly moved since the last one.
        let updates = state.poll.ts.weight();
        let has_hardly_moved =
            state.reported.is_some_and(|last| updates < last + u128::from(PROGRESS_INTERVAL_MIN));

        let is_isolated = matches!(result, PollResult::ServedInIsolation);
        if is_isolated && cx.replicas.route() == Route::Fastest {
            cx.replicas.leave_isolated(replica, &state.poll.ts);
        }
        let was_isolated = std::mem::replace(&mut state.is_isolated, is_isolated);
        let contact_change = (was_isolated != is_isolated)
            .then(|| Notification::contact_changed(is_isolated, notification.cursor.clone()));

        if notification.kind != NotificationKind::Progress || !has_hardly_moved {
            state.reported = Some(updates);
            self.notifications.push_back(notification);
        }
        self.notifications.extend(contact_change);
        Ok(())
    }

    /// Returns the poll to send now and its receiver, unless a replica still has time to reply.
    ///
    /// Fails if the session's tokens were rejected, or if no replica has served the subscription within the
    /// session's timeout.
    fn next_poll(
        &mut self,
        cx: &mut SessionParts<'_>,
    ) -> Result<Option<(SocketAddr, Poll)>, ClientError> {
        let Some(state) = &mut self.state else { return Ok(None) };
        if let Some(reason) = cx.verifier.refutation()
            && !cx.verifier.is_verified()
        {
            return Err(ClientError::Refused(reason));
        }

        let timeout = poll_timeout(cx);
        if state.is_held && !cx.replicas.is_searching_nearest() {
            state.sent = None;
        }

        if let Some((replica, deadline)) = &mut state.sent {
            let replica = *replica;
            if replica.is_some_and(|replica| cx.replicas.link(replica).is_transferring()) {
                // A large reply may be in transit, so keep waiting.
                *deadline = cx.now + timeout;
            }
            if cx.now < *deadline {
                return Ok(None);
            }

            let overdue_by = cx.now.saturating_sub(state.sent_at + POLL_HELD_FOR);
            let is_queued = replica.is_some_and(|at| cx.replicas.is_queued_at(at, overdue_by));
            if is_queued && overdue_by < cx.setup.give_up_after {
                *deadline = cx.now + cx.setup.retry_after;
                return Ok(None);
            }

            if let Some(replica) = replica {
                debug!(id = %state.poll.id, peer = ?cx.replicas.address(replica), "a poll timed out");
                cx.replicas.penalise(replica);
            }
            cx.replicas.request_lookup();

            // The first failure does not count, because the caller may not have waited for the reply.
            if timeout * state.failures > cx.setup.give_up_after {
                state.sent = None;
                state.failures = 0;
                state.reported = None;

                let refusal = state.refusal.take().map(ClientError::Refused);
                let fallback = match cx.replicas.missing_dependencies(&state.poll.ts) {
                    Some(missing) => ClientError::DependencyUnavailable(missing),
                    None => ClientError::TimedOut { tried: Vec::new() },
                };
                return Err(refusal.or(cx.replicas.address_error()).unwrap_or(fallback));
            }

            // The replica may be waiting for dependencies. Only new statuses can show that.
            if state.poll.ts.weight() > 0 {
                if state.failures == 0 {
                    cx.replicas.forget_statuses();
                }
                cx.replicas.request_dependency_check();
            }
            state.failures += 1;
        }

        // A poll has no effect, so it need not wait for the verification of its dependencies.
        state.is_held = cx.replicas.is_searching_nearest();
        let is_target_unknown =
            cx.replicas.route() != Route::Fastest && cx.replicas.pinned_replica().is_none();
        if !cx.verifier.is_verified() || state.is_held || is_target_unknown {
            cx.replicas.request_all_statuses();
        }

        let address = |replica: Contact| cx.replicas.address(replica);
        let replica = match cx.replicas.route() {
            Route::Only(_) => cx.replicas.pinned_replica(),
            Route::Fastest if state.is_held => None,
            Route::Fastest => {
                let candidates = cx.replicas.directory().in_use();
                cx.replicas.fastest(candidates.filter(|replica| address(*replica).is_some()))
            }
        };

        state.sent = Some((replica, cx.now + timeout));
        state.sent_at = cx.now;
        Ok(replica.and_then(address).map(|address| (address, state.poll.clone())))
    }
}

fn poll_timeout(cx: &SessionParts<'_>) -> Duration {
    POLL_HELD_FOR + cx.setup.retry_after.max(REPLY_TIMEOUT_MIN) + cx.replicas.longest_round_trip()
}
