//! The congestion controllers of `quinn-proto`, with two corrections.
//!
//! - Packets that were sent before the other end could be reached do not count as congestion. Otherwise a
//!   connection that begins during an outage would skip its slow start, and need many seconds to fill a link.
//! - The library's BBR overestimates the bandwidth, and then loses more than half of its packets. Its window
//!   is limited to twice the measured bandwidth-delay product, as the design of BBR intends.

use chinwag_node::transport::{CongestionControl, SITE_ROUND_TRIP_MAX};
use quinn_proto::{
    Connection, RttEstimator,
    congestion::{BbrConfig, Controller, ControllerFactory, CubicConfig},
};
use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

/// The bandwidth estimate is the maximum over this many recent round trips.
const SAMPLES: usize = 8;

/// The shortest sampling period. Below it, CPU scheduling rather than the network decides when packets
/// arrive.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(10);

/// The bytes that BBR's window may have on top of the measured limit, so that a new connection can start.
const WINDOW_BYTES_MIN: u64 = 32 << 10;

/// A short path is reclassified as long if all round trips exceed this value for [`SHORT_PATH_KEPT_FOR`].
const LONGER_PATH_ROUND_TRIP: Duration = SITE_ROUND_TRIP_MAX.saturating_mul(2);

/// How long one fast round trip marks a path as short. It covers the heartbeat interval of an idle cluster.
const SHORT_PATH_KEPT_FOR: Duration = Duration::from_millis(2_500);

/// Returns whether the other end of a connection is at another site, which means further away than
/// [`SITE_ROUND_TRIP_MAX`].
///
/// The smoothed round-trip time rises under load, and the minimum never reflects that a path has become
/// longer. If the two disagree, the recent samples decide, which only the congestion controller sees.
pub(super) fn is_distant(quic: &Connection) -> bool {
    if quic.min_rtt() > SITE_ROUND_TRIP_MAX {
        return true;
    }
    if quic.rtt() <= LONGER_PATH_ROUND_TRIP {
        return false;
    }

    let controller =
        quic.congestion_state().clone_box().into_any().downcast::<CorrectedController>();
    controller.is_ok_and(|controller| controller.last_short_at.elapsed() > SHORT_PATH_KEPT_FOR)
}

pub(super) struct Factory(pub CongestionControl);

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let (inner, delivery) = match self.0 {
            CongestionControl::Cubic => (Arc::new(CubicConfig::default()).build(now, mtu), None),
            CongestionControl::Bbr => {
                (Arc::new(BbrConfig::default()).build(now, mtu), Some(DeliveryRate::new(now)))
            }
        };
        Box::new(CorrectedController { inner, reached_at: None, last_short_at: now, delivery })
    }
}

/// Wraps a controller of the library, and applies the two corrections described above.
struct CorrectedController {
    inner: Box<dyn Controller>,
    /// When the first acknowledged packet was sent.
    reached_at: Option<Instant>,
    /// When a round trip was last below [`LONGER_PATH_ROUND_TRIP`].
    last_short_at: Instant,
    /// The measurement that limits BBR's window. `None` for Cubic.
    delivery: Option<DeliveryRate>,
}

/// Measures how many bytes the path delivers in its shortest round trip.
#[derive(Clone, Copy)]
struct DeliveryRate {
    /// The finished samples, newest first.
    samples: [u64; SAMPLES],
    since: Instant,
    bytes: u64,
}

impl DeliveryRate {
    fn new(now: Instant) -> Self {
        Self { samples: [0; SAMPLES], since: now, bytes: 0 }
    }

    /// Counts acknowledged bytes. With `is_app_limited`, the sender had too little data to fill the path, so
    /// the sample may only raise the estimate.
    fn on_ack(&mut self, now: Instant, bytes: u64, round_trip: Duration, is_app_limited: bool) {
        let elapsed = now.saturating_duration_since(self.since);
        let period = round_trip.max(ROUND_TRIP_MIN);
        if elapsed >= period {
            let sample = u128::from(self.bytes) * period.as_micros() / elapsed.as_micros();
            let sample = u64::try_from(sample).unwrap_or(self.bytes);
            if !is_app_limited || self.samples.iter().all(|earlier| sample > *earlier) {
                self.samples.rotate_right(1);
                self.samples[0] = sample;
            }
            self.since = now;
            self.bytes = 0;
        }

        self.bytes += bytes;
    }

    fn bytes_per_round_trip(&self) -> u64 {
        self.samples.into_iter().fold(self.bytes, u64::max)
    }
}

impl Controller for CorrectedController {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.reached_at.get_or_insert(sent);
        if now < sent + LONGER_PATH_ROUND_TRIP {
            self.last_short_at = now;
        }
        if let Some(delivery) = &mut self.delivery {
            delivery.on_ack(now, bytes, rtt.min(), is_app_limited);
        }

        self.inner.on_ack(now, sent, bytes, is_app_limited, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        bytes: u64,
    ) {
        if self.reached_at.is_some_and(|reached_at| sent >= reached_at) {
            self.inner.on_congestion_event(now, sent, is_persistent, bytes);
        }
    }

    fn window(&self) -> u64 {
        let window = self.inner.window();
        let Some(delivery) = &self.delivery else { return window };
        window.min(WINDOW_BYTES_MIN + 2 * delivery.bytes_per_round_trip())
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.inner.on_sent(now, bytes, last_packet);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        is_app_limited: bool,
        largest: Option<u64>,
    ) {
        self.inner.on_end_acks(now, in_flight, is_app_limited, largest);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.inner.on_mtu_update(mtu);
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    #[test]
    fn only_losses_after_the_first_contact_slow_a_connection() {
        let start = Instant::now();
        let [early, reached, late] = [1, 2, 3].map(|count| start + ROUND_TRIP * count);
        let inner = Arc::new(CubicConfig::default()).build(start, 1_200);
        let mut controller = CorrectedController {
            inner,
            reached_at: Some(reached),
            last_short_at: start,
            delivery: None,
        };
        controller.on_congestion_event(late, early, false, 1_200);
        assert_eq!(controller.window(), controller.initial_window());
        controller.on_congestion_event(late, late, false, 1_200);
        assert!(controller.window() < controller.initial_window());
    }

    #[test]
    fn bandwidth_follows_a_busy_link_and_survives_an_idle_one() {
        let mut now = Instant::now();
        let mut delivery = DeliveryRate::new(now);
        let mut after = |bytes: u64, is_app_limited| {
            for _ in 0..10 * (SAMPLES + 2) {
                now += ROUND_TRIP / 10;
                delivery.on_ack(now, bytes / 10, ROUND_TRIP, is_app_limited);
            }
            delivery.bytes_per_round_trip()
        };
        assert_eq!(after(500_000, true), 500_000);
        assert_eq!(after(1_000, true), 500_000);
        assert_eq!(after(20_000, false), 20_000);
    }
}
