//! Reads all data of the store under a prefix from one state, for `chinwag export`.
//!
//! The session asks for the first page as for any other query. If there are further pages, all are read from
//! a *capture*, which is a clone of the value that one replica keeps meanwhile. These requests bypass the
//! session, because it would retry them at other replicas. `crates/node/src/wire/export.rs` defines them.

use super::Connection;
use chinwag_node::{
    client::ClientError,
    protocol::{ErasedAnswer, ErasedQuery, Message},
    replica::CAPTURE_IDLE_TIMEOUT,
    transport::{Clock, Link, Transport},
    wire::{CaptureState, ExportRequest, ExportStep, Packet},
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, RequestId, Serial, Timestamp},
};
use chinwag_service::store::{Part, PartCursor, PartPage, Parts, Store, StoreAnswer, StoreQuery};
use std::{io, time::Duration};

/// How many times an export begins, if it keeps losing its capture.
const ATTEMPTS_MAX: usize = 3;

/// How often an export asks the replica to keep its capture, while it waits for a page.
const KEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A shorter wait for other exports is not worth an [`ExportEvent::Waiting`].
const WAIT_REPORTED_AFTER: Duration = Duration::from_secs(1);

/// After a replica has ignored this many requests for a capture, but has answered the status request behind
/// each of them, we conclude that it does not know such requests. A single one may just have been lost.
const IGNORED_REQUESTS_MAX: u32 = 3;

/// The round of those status requests. No session gets this far, so it takes no late reply for its own.
const STATUS_ROUND: u32 = u32::MAX;

/// The progress of [`Connection::export`].
#[derive(Debug)]
pub enum ExportEvent {
    /// The next parts of the data.
    Page(Vec<Part>),
    /// The export begins again with another state, so the pages so far must be discarded.
    Restart,
    /// The export waits until other exports have ended.
    Waiting,
}

/// The reason why an export has failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The session's catch-up or query has failed.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// No replica has captured its value, for these reasons.
    #[error("no replica can keep one state of the store for it. {}", list_obstacles(.0))]
    NoCapture(Vec<(ReplicaId, ExportObstacle)>),
    /// The last attempt has ended before its last page.
    #[error("it was interrupted {ATTEMPTS_MAX} times, at last at {0:?}: {1}")]
    Interrupted(ReplicaId, ExportObstacle),
    /// The caller has failed to handle an event.
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// The reason why one replica does not serve an export.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExportObstacle {
    /// The replica does not answer.
    #[error("it does not answer in time. Run `chinwag doctor`")]
    Silent,
    /// The replica answers other requests, but drops those of an export.
    #[error(
        "it ignores the request, because its release is too old. Upgrade it, or use the program of its \
         release, whose export is not one state"
    )]
    TooOld,
    /// See [`CaptureState::NotReady`].
    #[error("it is starting, or lacks updates that the export must show. Try again later")]
    NotReady,
    /// See [`CaptureState::Busy`].
    #[error("it is busy with other exports. Try again later")]
    Busy,
    /// See [`CaptureState::Gone`].
    #[error(
        "it has dropped the state, after a restart, a repair, or {CAPTURE_IDLE_TIMEOUT:?} without a request. \
         Try again"
    )]
    Gone,
    /// The replica refuses the query, or cannot send its answer.
    #[error(transparent)]
    Failed(ClientError),
}

/// A replica that is asked for a capture.
struct Candidate {
    replica: ReplicaId,
    /// The last reply to a request for the capture.
    obstacle: Option<ExportObstacle>,
    is_asked: bool,
    /// Whether a status has arrived since the last request.
    has_sent_status: bool,
    /// The number of requests after which a status has arrived.
    statuses: u32,
}

/// A reply that concerns an export.
enum Reply {
    State(CaptureState),
    Answer(RequestId, Timestamp, ErasedAnswer),
    Failed(RequestId, ClientError),
    Status,
}

impl<T: Transport, C: Clock> Connection<T, C> {
    /// Reads all data of the store under `prefix`. The pages since the last [`ExportEvent::Restart`] are one
    /// state, which has all updates that the reachable replicas had before this call.
    ///
    /// `on_event` must not block, because a replica drops its capture after [`CAPTURE_IDLE_TIMEOUT`].
    pub fn export(
        &mut self,
        prefix: &str,
        mut on_event: impl FnMut(ExportEvent) -> io::Result<()>,
    ) -> Result<(), ExportError> {
        let mut failed = Vec::new();
        for _ in 1..ATTEMPTS_MAX {
            match self.try_export(prefix, &failed, &mut on_event) {
                Err(ExportError::Interrupted(replica, _)) => failed.push(replica),
                // The failed replica has taken updates with it that this session has seen. Its caller
                // discards them with the pages, so a new session is as good.
                Err(ExportError::Request(ClientError::SessionLost { .. })) => {}
                result => return result,
            }
            on_event(ExportEvent::Restart)?;
        }
        self.try_export(prefix, &failed, &mut on_event)
    }

    /// Makes one attempt. It turns to the `failed` replicas last.
    fn try_export(
        &mut self,
        prefix: &str,
        failed: &[ReplicaId],
        on_event: &mut dyn FnMut(ExportEvent) -> io::Result<()>,
    ) -> Result<(), ExportError> {
        self.catch_up()?;

        // A single page is one state by itself, so a small prefix costs the replica no capture.
        let first = into_parts(self.query(page_query(prefix, None))?);
        if first.next.is_none() {
            return Ok(on_event(ExportEvent::Page(first.parts))?);
        }

        // The incarnation is beyond those of the session, so that neither takes the other's replies.
        self.report_rounds = self.report_rounds.wrapping_add(1);
        let incarnation = 1 << u32::BITS | u128::from(self.report_rounds);
        let client = self.session.setup().client;
        let name = RequestId { client, serial: Serial { incarnation, number: 0 } };

        let mut replicas = self.session.replicas_for_query();
        replicas.sort_by_key(|replica| failed.contains(replica));
        let replica = self.capture(name, replicas, &page_query(prefix, None), on_event)?;
        let result = self.read_pages(name, replica, prefix, on_event);
        self.send_step(replica, name, ExportStep::Release, None);
        result
    }

    /// Asks the replicas in turn, and returns the first one that captures its value.
    fn capture(
        &mut self,
        name: RequestId,
        replicas: Vec<ReplicaId>,
        query: &ErasedQuery,
        on_event: &mut dyn FnMut(ExportEvent) -> io::Result<()>,
    ) -> Result<ReplicaId, ExportError> {
        let mut candidates: Vec<_> = replicas.into_iter().map(Candidate::new).collect();
        let mut turns = (0..candidates.len()).cycle();
        let began_at = self.clock.now();
        let mut ask_at = began_at;
        let mut deadline = began_at.saturating_add(self.session.timeout());

        let captured = loop {
            let now = self.clock.now();
            if now >= deadline || candidates.iter().all(Candidate::is_hopeless) {
                break None;
            }
            if now >= ask_at {
                let turn = turns.find(|turn| !candidates[*turn].is_hopeless());
                let candidate = &mut candidates[turn.expect("a candidate is left")];
                ask_at = now + self.ask_for_capture(name, candidate, query);
            }

            let Some((from, reply)) = self.receive_reply(name, ask_at.min(deadline)) else {
                continue;
            };
            if let Reply::State(CaptureState::Captured) = reply {
                break Some(from);
            }
            if let Reply::State(CaptureState::Busy) = reply {
                // Other exports can take much longer than a request, but each of them ends or becomes idle.
                deadline = self.clock.now().saturating_add(self.session.timeout());
                if now >= began_at + WAIT_REPORTED_AFTER {
                    on_event(ExportEvent::Waiting)?;
                }
            }
            if let Some(candidate) = candidates.iter_mut().find(|other| other.replica == from) {
                candidate.on_reply(reply);
            }
        };

        // A slower replica may have made a capture too.
        for candidate in &candidates {
            if candidate.is_asked && Some(candidate.replica) != captured {
                self.send_step(candidate.replica, name, ExportStep::Release, None);
            }
        }
        captured.ok_or_else(|| {
            ExportError::NoCapture(candidates.into_iter().map(Candidate::into_obstacle).collect())
        })
    }

    /// Sends a request for a capture, and returns how long to wait before the next one.
    fn ask_for_capture(
        &mut self,
        name: RequestId,
        candidate: &mut Candidate,
        query: &ErasedQuery,
    ) -> Duration {
        let replica = candidate.replica;
        candidate.on_turn();

        let step = ExportStep::Capture { prev: self.seen().clone() };
        self.send_step(replica, name, step, Some(query.clone()));
        // An old release drops that request in silence. Its status tells it from a replica that is down.
        self.send_to(
            replica,
            &Packet::StatusRequest { round: STATUS_ROUND, hurries_gossip: false },
        );

        let round_trip = self.link_to(replica).map_or(Duration::ZERO, |link| link.round_trip);
        self.session.setup().retry_after + round_trip * 2
    }

    /// Reads all pages from the capture of a replica.
    fn read_pages(
        &mut self,
        name: RequestId,
        replica: ReplicaId,
        prefix: &str,
        on_event: &mut dyn FnMut(ExportEvent) -> io::Result<()>,
    ) -> Result<(), ExportError> {
        let codec = self.session.setup().codec;
        let mut id = name;
        let mut first_ts = None;
        let mut after = None;

        loop {
            let query = page_query(prefix, after);
            codec.admit(&query).map_err(ClientError::TooLarge)?;
            id.serial.number += 1;
            let (ts, answer) = match self.read_page(id, replica, &query) {
                Ok(page) => page,
                // A further attempt would meet the same key.
                Err(ExportObstacle::Failed(error @ ClientError::AnswerTooLarge { .. })) => {
                    return Err(error.into());
                }
                Err(obstacle) => return Err(ExportError::Interrupted(replica, obstacle)),
            };

            // The replica has dropped the capture, and a late copy of our first request has made another.
            if *first_ts.get_or_insert_with(|| ts.clone()) != ts {
                return Err(ExportError::Interrupted(replica, ExportObstacle::Gone));
            }

            let Parts { parts, next } = into_parts(answer);
            on_event(ExportEvent::Page(parts))?;
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    /// Returns the answer to one query from the capture of a replica, with the capture's timestamp.
    fn read_page(
        &mut self,
        id: RequestId,
        replica: ReplicaId,
        query: &ErasedQuery,
    ) -> Result<(Timestamp, ErasedAnswer), ExportObstacle> {
        let began_at = self.clock.now();
        let deadline = began_at.saturating_add(self.session.timeout());
        let mut retry_at = began_at + KEEP_INTERVAL;
        let mut keep_at = retry_at;
        self.send_step(replica, id, ExportStep::Read, Some(query.clone()));

        loop {
            let now = self.clock.now();
            if now >= deadline {
                return Err(ExportObstacle::Silent);
            }

            if now >= keep_at {
                // A second copy of a large answer would only delay the first one.
                let is_arriving = self.link_to(replica).is_some_and(|link| link.is_transferring());
                if now >= retry_at && !is_arriving {
                    self.send_step(replica, id, ExportStep::Read, Some(query.clone()));
                    // The pauses double, because the earlier requests may only be waiting at a busy replica.
                    retry_at = now + (now - began_at);
                } else {
                    self.send_step(replica, id, ExportStep::Keep, None);
                }
                keep_at = now + KEEP_INTERVAL;
            }

            let Some((from, reply)) = self.receive_reply(id, keep_at.min(deadline)) else {
                continue;
            };
            match reply {
                _ if from != replica => {}
                Reply::Answer(answered, ts, answer) if answered == id => return Ok((ts, answer)),
                Reply::Failed(failed, error) if failed == id => {
                    return Err(ExportObstacle::Failed(error));
                }
                Reply::State(CaptureState::Gone) => return Err(ExportObstacle::Gone),
                // These confirm the capture, or are late replies to earlier requests.
                Reply::Answer(..) | Reply::Failed(..) | Reply::State(_) | Reply::Status => {}
            }
        }
    }

    /// Waits for one message, and returns it if it concerns the capture that `name` names.
    fn receive_reply(&mut self, name: RequestId, until: Duration) -> Option<(ReplicaId, Reply)> {
        let is_ours = |id: RequestId| {
            id.client == name.client && id.serial.incarnation == name.serial.incarnation
        };

        let mut explained = None;
        let (at, bytes, from, packet) = loop {
            let wait = until.saturating_sub(self.clock.now());
            let (at, bytes) = self.transport.receive(wait).ok()??;
            match self.session.decode(at, &bytes)? {
                // Its refusal follows directly.
                (from, Packet::Explanation(id, explanation))
                    if is_ours(id) && explained.is_none() =>
                {
                    explained = Some((from, explanation));
                }
                (from, packet) => break (at, bytes, from, packet),
            }
        };

        let reply = match packet {
            Packet::ExportReply { id, state } if is_ours(id) => Reply::State(state),
            Packet::Message(Message::QueryReply { id, ts, answer }) if is_ours(id) => {
                Reply::Answer(id, ts, answer)
            }
            Packet::Message(Message::Refused { id, reason }) if is_ours(id) => {
                let explanation =
                    explained.filter(|(sender, _)| *sender == from).map(|(_, one)| one);
                Reply::Failed(id, ClientError::from_refusal(reason, explanation.as_ref()))
            }
            Packet::AnswerTooLarge { id, bytes } if is_ours(id) => {
                Reply::Failed(id, ClientError::AnswerTooLarge { bytes })
            }
            Packet::Status(STATUS_ROUND, _) => Reply::Status,
            _ => {
                self.session.handle_message(self.clock.now(), Some(at), &bytes);
                return None;
            }
        };
        Some((from, reply))
    }

    fn send_step(
        &mut self,
        replica: ReplicaId,
        id: RequestId,
        step: ExportStep,
        query: Option<ErasedQuery>,
    ) {
        self.send_to(replica, &Packet::ExportRequest(ExportRequest { id, step, query }));
    }

    fn send_to(&mut self, replica: ReplicaId, packet: &Packet) {
        self.session.send_to(replica, packet);
        self.process_output();
    }

    fn link_to(&self, replica: ReplicaId) -> Option<Link> {
        self.transport.link(self.session.address_of(replica)?)
    }
}

impl Candidate {
    fn new(replica: ReplicaId) -> Self {
        Self { replica, obstacle: None, is_asked: false, has_sent_status: false, statuses: 0 }
    }

    /// Notes that the replica is asked now.
    ///
    /// A status counts only here, and once for each turn. A replica that has stalled answers all waiting
    /// status requests together, and the requests for a capture just afterwards.
    fn on_turn(&mut self) {
        self.statuses += u32::from(self.has_sent_status);
        self.has_sent_status = false;
        self.is_asked = true;

        if self.obstacle.is_none() && self.statuses >= IGNORED_REQUESTS_MAX {
            self.obstacle = Some(ExportObstacle::TooOld);
        }
    }

    fn on_reply(&mut self, reply: Reply) {
        match reply {
            Reply::Status => self.has_sent_status = true,
            Reply::State(CaptureState::NotReady) => self.obstacle = Some(ExportObstacle::NotReady),
            Reply::State(CaptureState::Busy) => self.obstacle = Some(ExportObstacle::Busy),
            Reply::Failed(_, error) => self.obstacle = Some(ExportObstacle::Failed(error)),
            Reply::State(CaptureState::Captured | CaptureState::Gone) | Reply::Answer(..) => {}
        }
    }

    /// Returns whether asking again soon would get the same reply.
    fn is_hopeless(&self) -> bool {
        match &self.obstacle {
            Some(ExportObstacle::TooOld) => true,
            Some(ExportObstacle::Failed(error)) => error.refusal() != Some(Refusal::Overloaded),
            Some(
                ExportObstacle::Silent
                | ExportObstacle::NotReady
                | ExportObstacle::Busy
                | ExportObstacle::Gone,
            )
            | None => false,
        }
    }

    fn into_obstacle(self) -> (ReplicaId, ExportObstacle) {
        (self.replica, self.obstacle.unwrap_or(ExportObstacle::Silent))
    }
}

fn page_query(prefix: &str, after: Option<PartCursor>) -> ErasedQuery {
    ErasedQuery::new::<Store>(StoreQuery::Parts(PartPage { prefix: prefix.into(), after }))
}

fn into_parts(answer: ErasedAnswer) -> Parts {
    let StoreAnswer::Parts(parts) = answer.into_typed::<Store>() else {
        unreachable!("a query has one kind of answer")
    };
    parts
}

/// Lists each reason once, behind the replicas that have it.
fn list_obstacles(obstacles: &[(ReplicaId, ExportObstacle)]) -> String {
    let mut reasons: Vec<_> =
        obstacles.iter().map(|(replica, obstacle)| (obstacle.to_string(), *replica)).collect();
    reasons.sort();

    let mut sentences = Vec::new();
    for group in reasons.chunk_by(|a, b| a.0 == b.0) {
        let names: Vec<_> = group.iter().map(|(_, replica)| format!("{replica:?}")).collect();
        sentences.push(format!("{}: {}", names.join(", "), group[0].0));
    }
    sentences.join(". ")
}
