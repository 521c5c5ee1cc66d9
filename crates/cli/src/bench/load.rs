//! Generates load. Many clients share one connection to each replica, and each has one request in flight.
//!
//! This file decides when to send, and measures the latency. `sessions.rs` builds the requests.

use super::sessions::Sessions;
use chinwag_node::transport::{Clock, Transport};
use chinwag_runtime::net::SystemClock;
use hdrhistogram::Histogram;
use std::{collections::VecDeque, io, net::SocketAddr, time::Duration};

/// How long a client waits for a reply before it retries the request. Like a real session, it waits longer
/// for a replica that is only busy.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// How long the load runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(300);

/// The longest latency that the histogram distinguishes, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The load of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Requests that can be in flight at a time.
    pub clients: usize,
    /// Requests per second in an open loop, where requests fall due whether or not earlier ones were
    /// answered. `None` selects a closed loop, where each client sends again as soon as it gets a reply.
    pub rate: Option<f64>,
    /// The duration of the measurement.
    pub time: Duration,
}

/// The results of a measurement.
#[derive(Debug)]
pub struct Measurement {
    /// Microseconds from the due time of a request to its reply. Unanswered requests count with the time
    /// until the end.
    pub latency: Histogram<u64>,
    /// Requests answered.
    pub answered: u64,
    /// The number of retries.
    pub retried: u64,
    /// Requests that were due and had no reply at the end.
    pub open: u64,
    /// The duration of the measurement.
    pub time: Duration,
}

impl Measurement {
    /// Returns the throughput in answered requests per second.
    pub fn per_second(&self) -> f64 {
        self.answered as f64 / self.time.as_secs_f64()
    }
}

/// A request in flight.
struct InFlight {
    /// When the request should have been sent. Latency counts from here, because a slow server also delays
    /// the sending, and that delay would otherwise go unmeasured (coordinated omission).
    due: Duration,
    sent: Duration,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// Sends the requests of the sessions, and measures throughput and latency after a warm-up.
pub fn drive(
    transport: &mut impl Transport,
    sessions: &mut Sessions,
    load: Load,
) -> io::Result<Measurement> {
    let mut run = Run::new(load);
    while run.now < run.end {
        run.send_due(transport, sessions)?;
        transport.flush()?;

        let mut wait = run.next_deadline().saturating_sub(run.clock.now());
        for _ in 0..load.clients {
            let Some((_, bytes)) = transport.receive(wait)? else { break };
            run.now = run.clock.now();
            if let Some(client) = sessions.on_reply(&bytes) {
                run.on_reply(client);
                run.send_due(transport, sessions)?;
            }
            if let Some((client, bytes)) = sessions.take_replacement()
                && let Some(request) = &mut run.in_flight[client]
            {
                request.bytes.clone_from(&bytes);
                transport.send(request.to.into(), bytes)?;
            }
            wait = Duration::ZERO;
        }

        run.now = run.clock.now();
        run.retry_overdue(transport)?;
    }
    Ok(run.finish())
}

/// The state of one measurement. All times count from the start of the warm-up.
struct Run {
    load: Load,
    clock: SystemClock,
    now: Duration,
    end: Duration,
    retry_at: Duration,
    /// The outstanding request of each client.
    in_flight: Vec<Option<InFlight>>,
    /// The clients without an outstanding request.
    idle: VecDeque<usize>,
    /// The number of requests issued so far. In an open loop, it determines when the next one is due.
    issued: u64,
    measured: Measurement,
}

impl Run {
    fn new(load: Load) -> Self {
        let latency = Histogram::new_with_max(LATENCY_US_MAX, 3).expect("these bounds are sound");
        Self {
            clock: SystemClock::default(),
            now: Duration::ZERO,
            end: WARM_UP + load.time,
            retry_at: RETRY_AFTER,
            in_flight: (0..load.clients).map(|_| None).collect(),
            idle: (0..load.clients).collect(),
            issued: 0,
            measured: Measurement { latency, answered: 0, retried: 0, open: 0, time: load.time },
            load,
        }
    }

    /// When the next request of an open loop is due.
    fn due_at(&self) -> Option<Duration> {
        self.load.rate.map(|rate| Duration::from_secs_f64(self.issued as f64 / rate))
    }

    /// Returns the time of the next send, the next check for retries, or the end, whichever comes first.
    fn next_deadline(&self) -> Duration {
        let due = if self.idle.is_empty() { None } else { self.due_at() };
        due.unwrap_or(self.end).min(self.end).min(self.retry_at)
    }

    fn send_due(
        &mut self,
        transport: &mut impl Transport,
        sessions: &mut Sessions,
    ) -> io::Result<()> {
        while let Some(client) = self.idle.front().copied() {
            let due = self.due_at().unwrap_or(self.now);
            if due > self.now {
                break;
            }

            self.idle.pop_front();
            self.issued += 1;
            let (to, bytes) = sessions.request(client);
            transport.send(to.into(), bytes.clone())?;
            self.in_flight[client] = Some(InFlight { due, sent: self.now, to, bytes });
        }
        Ok(())
    }

    fn on_reply(&mut self, client: usize) {
        let Some(request) = self.in_flight[client].take() else { return };
        self.idle.push_back(client);
        if self.now > WARM_UP && self.now <= self.end {
            self.measured.answered += 1;
            self.record(request.due);
        }
    }

    fn record(&mut self, due: Duration) {
        let micros = self.now.saturating_sub(due).as_micros() as u64;
        self.measured.latency.saturating_record(micros);
    }

    fn retry_overdue(&mut self, transport: &mut impl Transport) -> io::Result<()> {
        if self.now < self.retry_at {
            return Ok(());
        }

        self.retry_at = self.now + RETRY_AFTER / 4;
        for request in self.in_flight.iter_mut().flatten() {
            let waited = self.now.saturating_sub(request.sent);
            if waited >= RETRY_AFTER
                && !transport.link(request.to).is_some_and(|link| link.may_be_queued(waited))
            {
                request.sent = self.now;
                self.measured.retried += 1;
                transport.send(request.to.into(), request.bytes.clone())?;
            }
        }
        Ok(())
    }

    /// Ends the measurement. Each request that is due but unanswered counts with its latency so far.
    fn finish(mut self) -> Measurement {
        let mut due: Vec<_> = self.in_flight.iter().flatten().map(|request| request.due).collect();
        while let Some(at) = self.due_at().filter(|at| *at < self.end) {
            due.push(at);
            self.issued += 1;
        }

        self.measured.open = due.len() as u64;
        for due in due {
            self.record(due);
        }
        self.measured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If latency counted from the actual send time, it would omit the requests that were never sent.
    #[test]
    fn latencies_include_requests_delayed_by_a_stall() {
        let time = Duration::from_millis(200);
        let load = Load { clients: 1, rate: Some(1_000.0), time };
        let mut run = Run::new(load);

        run.now = run.end;
        let measured = run.finish();

        assert_eq!((measured.answered, measured.open), (0, 500));
        assert_eq!(measured.latency.len(), 500);
        let half = measured.latency.value_at_quantile(0.5);
        assert!(half >= 249_000, "half of them were due 250 ms or more before the end: {half} us");
    }
}
