//! Answers requests for the digest of the replica's value, and limits their cost.
//!
//! A first request *captures* the value: the replica keeps a clone of it and the records that follow. A
//! second request names a timestamp, and gets the digest of the value at that timestamp. `comparison.rs`
//! makes the requests.

use crate::{
    protocol::{Capture, ProcessedRecord},
    replica::{HostError, state_machine::StateMachine},
    storage::{Background, StorageError, background::Task, checkpoint::has_tables},
    wire::{DATA_PROBLEM_BYTES_MAX, NoDigest, Schema, ValueReport},
};
use chinwag_proto::{
    Rules, causal::Timestamp, node::TargetStatus, service::ServicePanic, storage::encoding,
};
use chinwag_service::dynamic::ValueDigest;
use std::time::Duration;

/// After a capture or a digest, a replica backs off for this multiple of the time that it took. So however
/// large the value is, clients can use at most a tenth of the replica's time, and members another tenth.
pub const VALUE_DIGEST_BACKOFF_FACTOR: u32 = 9;

/// The memory for the records that follow a captured value, in bytes. Beyond it, the capture is dropped.
pub const CAPTURE_BYTES_MAX: usize = 64 << 20;

/// A captured value is dropped after this time without a request.
pub const CAPTURE_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A captured value is dropped after this time in any case, because it keeps old files of tables on disk.
const CAPTURE_AGE_MAX: Duration = Duration::from_secs(60);

type Digest = Result<ValueDigest, NoDigest>;

/// One captured value or running digest, and the last result.
#[derive(Debug)]
pub(super) struct ValueDigests {
    background: Background,
    /// The last seen value of [`StateMachine::replacements`]. When it changes, captures and digests are
    /// stale.
    replacements: u64,
    captured: Option<Captured>,
    /// The digest being computed, with its target timestamp. The timestamp is `None` if the replica's state
    /// has been replaced meanwhile, which makes the result useless.
    running: Option<(Option<Timestamp>, Task<Digest>)>,
    last: Option<(Timestamp, Digest)>,
    /// When the last capture or digest began. The host reads no clock, so the duration is known only at the
    /// first commit after the work has ended.
    began_at: Option<Duration>,
    /// The end of the backoff, before which no new capture is made.
    allowed_from: Duration,
}

#[derive(Debug)]
struct Captured {
    capture: Capture,
    made_at: Duration,
    asked_at: Duration,
}

impl Captured {
    fn expires_at(&self) -> Duration {
        (self.asked_at + CAPTURE_IDLE_TIMEOUT).min(self.made_at + CAPTURE_AGE_MAX)
    }
}

impl ValueDigests {
    pub fn new(background: Background) -> Self {
        Self {
            background,
            replacements: 0,
            captured: None,
            running: None,
            last: None,
            began_at: None,
            allowed_from: Duration::ZERO,
        }
    }

    pub fn on_processed(&mut self, step: &[ProcessedRecord]) {
        if let Some(captured) = &mut self.captured {
            captured.capture.append(step);
        }
        self.captured.take_if(|captured| captured.capture.bytes() > CAPTURE_BYTES_MAX);
    }

    /// Asks for a commit directly after a capture or a digest, so that no idle time counts as its duration.
    pub fn deadline(&self) -> Option<Duration> {
        let ended = if self.is_busy() { None } else { self.began_at };
        ended.or(self.captured.as_ref().map(Captured::expires_at))
    }

    /// Returns whether a digest is being computed in the background.
    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the last digest, unless the replica's state has been replaced since, for example by a
    /// snapshot.
    pub fn last(&self) -> Option<ValueDigest> {
        self.last.as_ref().and_then(|(_, digest)| digest.clone().ok())
    }

    /// Collects a finished digest, drops stale results, and starts the backoff. Each commit must call this
    /// once, before [`ValueDigests::answer`].
    pub fn advance(&mut self, now: Duration, machine: &StateMachine) -> Result<(), HostError> {
        self.poll_digest()?;

        if self.replacements != machine.replacements() {
            self.replacements = machine.replacements();
            self.captured = None;
            self.last = None;
            self.running = self.running.take().map(|(_, task)| (None, task));
        }

        self.captured.take_if(|captured| now >= captured.expires_at());
        if self.running.is_none()
            && let Some(began_at) = self.began_at.take()
        {
            let took = now.saturating_sub(began_at);
            self.allowed_from = self.allowed_from.max(now) + took * VALUE_DIGEST_BACKOFF_FACTOR;
        }
        Ok(())
    }

    /// Returns the reply to a request. The journal must be synced before the reply leaves, because a power
    /// failure could otherwise give its timestamp to other updates.
    pub fn answer(
        &mut self,
        now: Duration,
        at: Option<&Timestamp>,
        machine: &mut StateMachine,
        awaits_data: bool,
    ) -> Result<ValueReport, HostError> {
        if let Some(captured) = &mut self.captured {
            captured.asked_at = now;
        }

        let digest = match at {
            _ if awaits_data => Err(NoDigest::Starting),
            None => Err(self.capture(now, machine)),
            Some(at) => self.digest(now, at, machine)?,
        };
        let value_ts = machine.durable().value_ts().clone();
        Ok(ValueReport { types: Schema::from_vtable(machine.service()).types(), value_ts, digest })
    }

    /// Captures the value, and returns why the reply has no digest: [`NoDigest::Captured`] means success. An
    /// existing capture is reused, because it can be advanced to any later timestamp.
    fn capture(&mut self, now: Duration, machine: &mut StateMachine) -> NoDigest {
        if self.captured.is_some() {
            return NoDigest::Captured;
        }
        if now < self.allowed_from || self.began_at.is_some() {
            return NoDigest::RateLimited;
        }

        self.began_at = Some(now);
        let has_tables = has_tables(machine.durable_mut());
        let replica = machine.durable();
        let captured = ServicePanic::catch("clone", replica.value_ts(), || {
            // Cloning a deeply nested value would overflow the stack and end the process, so let `size` check
            // the depth first. Values with tables skip the check, because it would read all of their rows.
            if !has_tables {
                replica.value().size()?;
            }
            Ok::<_, encoding::DataError>(Capture::new(replica))
        });

        match captured {
            Ok(Ok(capture)) => {
                self.captured = Some(Captured { capture, made_at: now, asked_at: now });
                NoDigest::Captured
            }
            Ok(Err(error)) => failed(&error),
            Err(_) => failed(&PANICKED),
        }
    }

    /// Returns the digest at the timestamp `at`, or why it is not available. Starts to compute it if the
    /// capture can be advanced to `at`.
    fn digest(
        &mut self,
        now: Duration,
        at: &Timestamp,
        machine: &StateMachine,
    ) -> Result<Digest, HostError> {
        let rules = *machine.node().rules();
        let reach =
            |captured: &Captured| captured.capture.target_status(&rules, machine.durable(), at);
        if let Some(captured) =
            self.captured.take_if(|captured| reach(captured) == TargetStatus::Reached)
        {
            assert!(self.running.is_none(), "a value was captured while a digest was running");
            self.began_at.get_or_insert(now);
            let target = at.clone();
            let work = move || Ok(digest_at(captured.capture, &rules, &target));
            self.running = Some((Some(at.clone()), self.background.start("digest", work)));
            self.poll_digest()?;
        }

        Ok(match (&self.running, &self.last, &self.captured) {
            (Some((Some(ts), _)), _, _) if ts == at => Err(NoDigest::Running),
            (_, Some((ts, digest)), _) if ts == at => digest.clone(),
            (_, _, Some(captured)) if reach(captured) == TargetStatus::NotYet => {
                Err(NoDigest::Behind)
            }
            _ => Err(NoDigest::NoCapture),
        })
    }

    fn poll_digest(&mut self) -> Result<(), HostError> {
        if let Some(digest) = self.running.as_mut().and_then(|(_, task)| task.poll()) {
            let digest = match digest {
                Err(StorageError::Unreadable(damage)) => Err(failed(&damage)),
                result => result?,
            };
            self.last = self.running.take().and_then(|(at, _)| at).zip(Some(digest));
        }
        Ok(())
    }
}

const PANICKED: &str = "the service panicked; see the log of the replica";

fn digest_at(capture: Capture, rules: &Rules, target: &Timestamp) -> Digest {
    // The service can panic here although it has not in the replica, because some updates are left out.
    let value = ServicePanic::catch("apply", target, || capture.value_at(rules, target))
        .map_err(|_| failed(&PANICKED))?;
    value.digest(target).map_err(|error| failed(&error))?.ok_or(NoDigest::OptedOut)
}

fn failed(error: &impl ToString) -> NoDigest {
    let mut text = error.to_string();
    text.truncate(text.floor_char_boundary(DATA_PROBLEM_BYTES_MAX));
    NoDigest::Failed(text)
}
