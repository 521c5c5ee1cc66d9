//! Load over one connection to each replica: many clients, each with one request in flight.

use super::sessions::Sessions;
use chinwag_node::transport::{Clock, Transport};
use chinwag_runtime::net::SystemClock;
use hdrhistogram::Histogram;
use std::{collections::VecDeque, io, net::SocketAddr, time::Duration};

/// A request without a reply is sent once more after this.
const REPEAT_AFTER: Duration = Duration::from_millis(200);

/// How long the load runs before it is measured.
const WARM_UP: Duration = Duration::from_millis(300);

/// The longest latency that the histogram distinguishes, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

/// The load of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Requests that can be in flight at a time.
    pub clients: usize,
    /// Requests a second, whether or not earlier ones were answered: an open loop. None: each client asks as
    /// soon as it is answered, a closed loop.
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
    /// Messages sent once more, since no reply came in time.
    pub repeated: u64,
    /// Requests that were due and had no reply at the end.
    pub open: u64,
    /// The duration of the measurement.
    pub time: Duration,
}

impl Measurement {
    /// Requests answered a second.
    pub fn per_second(&self) -> f64 {
        self.answered as f64 / self.time.as_secs_f64()
    }
}

/// A request in flight.
struct InFlight {
    /// When it was due: latency counts from here, so that a slow server cannot hide behind a client that
    /// waits for it (coordinated omission).
    due: Duration,
    sent: Duration,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// Sends the requests of the sessions, and measures from the end of a warm-up on.
pub fn drive(
    transport: &mut impl Transport,
    sessions: &mut Sessions,
    load: Load,
) -> io::Result<Measurement> {
    let mut run = Run::new(load);
    while run.now < run.end {
        run.send_due(transport, sessions)?;
        transport.flush()?;
        let mut wait = run.next_at().saturating_sub(run.clock.now());
        for _ in 0..load.clients {
            let Some((_, bytes)) = transport.receive(wait)? else { break };
            run.now = run.clock.now();
            if let Some(client) = sessions.reply(&bytes) {
                run.answered(client);
                run.send_due(transport, sessions)?;
            }
            if let Some((client, bytes)) = sessions.take_replacement()
                && let Some(open) = &mut run.open[client]
            {
                open.bytes.clone_from(&bytes);
                transport.send(open.to.into(), bytes)?;
            }
            wait = Duration::ZERO;
        }
        run.now = run.clock.now();
        run.repeat(transport)?;
    }
    Ok(run.finish())
}

struct Run {
    load: Load,
    clock: SystemClock,
    now: Duration,
    end: Duration,
    repeat_at: Duration,
    open: Vec<Option<InFlight>>,
    idle: VecDeque<usize>,
    /// Requests that were due so far, in an open loop.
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
            repeat_at: REPEAT_AFTER,
            open: (0..load.clients).map(|_| None).collect(),
            idle: (0..load.clients).collect(),
            issued: 0,
            measured: Measurement { latency, answered: 0, repeated: 0, open: 0, time: load.time },
            load,
        }
    }

    /// When the next request of an open loop is due.
    fn due_at(&self) -> Option<Duration> {
        self.load.rate.map(|rate| Duration::from_secs_f64(self.issued as f64 / rate))
    }

    fn next_at(&self) -> Duration {
        let due = if self.idle.is_empty() { None } else { self.due_at() };
        due.unwrap_or(self.end).min(self.end).min(self.repeat_at)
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
            self.open[client] = Some(InFlight { due, sent: self.now, to, bytes });
        }
        Ok(())
    }

    fn answered(&mut self, client: usize) {
        let Some(open) = self.open[client].take() else { return };
        self.idle.push_back(client);
        if self.now > WARM_UP && self.now <= self.end {
            self.measured.answered += 1;
            self.record(open.due);
        }
    }

    fn record(&mut self, due: Duration) {
        let micros = self.now.saturating_sub(due).as_micros() as u64;
        self.measured.latency.saturating_record(micros);
    }

    fn repeat(&mut self, transport: &mut impl Transport) -> io::Result<()> {
        if self.now < self.repeat_at {
            return Ok(());
        }
        self.repeat_at = self.now + REPEAT_AFTER / 4;
        for open in self.open.iter_mut().flatten() {
            if open.sent + REPEAT_AFTER <= self.now {
                open.sent = self.now;
                self.measured.repeated += 1;
                transport.send(open.to.into(), open.bytes.clone())?;
            }
        }
        Ok(())
    }

    /// Unanswered requests count with the time until now.
    fn finish(mut self) -> Measurement {
        let mut due: Vec<_> = self.open.iter().flatten().map(|open| open.due).collect();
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
