//! The congestion controllers of `quinn-proto`, with three corrections.
//!
//! - Packets that were sent before the other end could be reached do not count as congestion. Otherwise a
//!   connection that begins during an outage would skip its slow start, and need many seconds to fill a link.
//! - The library's BBR overestimates the bandwidth, and then loses more than half of its packets. Its window
//!   is limited to twice the measured bandwidth-delay product, as the design of BBR intends.
//! - A window grows only while the sender fills it, so on a lightly loaded link each loss would shrink it for
//!   good. Such a connection starts over with a new controller. This is fair to TCP, because it then sends no
//!   faster than any new connection, and because a sender that has a backlog never starts over.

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

/// Cubic's first window, from RFC 9002. The book promises that an update of about this size leaves at once.
const FIRST_WINDOW_BYTES: u64 = 12_000;

/// A smaller window is restored after this many round trips without a loss or a backlog. One round trip is
/// the least in which either can show, and the others allow for delayed acknowledgements.
const CALM_ROUND_TRIPS: u32 = 3;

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
        Box::new(CorrectedController::new(self.0, now, mtu))
    }
}

/// Wraps a controller of the library, and applies the corrections described above.
struct CorrectedController {
    inner: Box<dyn Controller>,
    algorithm: CongestionControl,
    mtu: u16,
    /// The smoothed round-trip time, as of the last acknowledgement.
    round_trip: Duration,
    /// Since when the sender has lost nothing and has not filled its window. `None` while it has a backlog.
    calm_since: Option<Instant>,
    /// When the first acknowledged packet was sent.
    reached_at: Option<Instant>,
    /// When a round trip was last below [`LONGER_PATH_ROUND_TRIP`].
    last_short_at: Instant,
    /// The measurement that limits BBR's window. `None` for Cubic.
    delivery: Option<DeliveryRate>,
}

impl CorrectedController {
    fn new(algorithm: CongestionControl, now: Instant, mtu: u16) -> Self {
        let delivery = match algorithm {
            CongestionControl::Cubic => None,
            CongestionControl::Bbr => Some(DeliveryRate::new(now)),
        };
        Self {
            inner: library_controller(algorithm, now, mtu),
            algorithm,
            mtu,
            round_trip: Duration::ZERO,
            calm_since: None,
            reached_at: None,
            last_short_at: now,
            delivery,
        }
    }

    /// Notes what an acknowledgement says about the path and its load. With `is_app_limited`, the sender had
    /// nothing left to send when it arrived.
    fn note_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        is_app_limited: bool,
        round_trip: Duration,
    ) {
        self.reached_at.get_or_insert(sent);
        if now < sent + LONGER_PATH_ROUND_TRIP {
            self.last_short_at = now;
        }

        self.round_trip = round_trip;
        if is_app_limited {
            self.calm_since.get_or_insert(now);
        } else {
            self.calm_since = None;
        }
    }

    /// Starts over if the connection is calm, and has a smaller window than a new one.
    fn restore_window(&mut self, now: Instant) {
        let Some(calm_since) = self.calm_since else { return };
        let calm_at = calm_since + self.round_trip.max(ROUND_TRIP_MIN) * CALM_ROUND_TRIPS;

        // The library has no way to set a window.
        if now >= calm_at && self.inner.window() < FIRST_WINDOW_BYTES {
            self.inner = library_controller(self.algorithm, now, self.mtu);
        }
    }
}

fn library_controller(algorithm: CongestionControl, now: Instant, mtu: u16) -> Box<dyn Controller> {
    match algorithm {
        CongestionControl::Cubic => Arc::new(CubicConfig::default()).build(now, mtu),
        CongestionControl::Bbr => Arc::new(BbrConfig::default()).build(now, mtu),
    }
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
        self.note_ack(now, sent, is_app_limited, rtt.get());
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
        if let Some(calm_since) = &mut self.calm_since {
            *calm_since = now;
        }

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
        // An idle connection gets no acknowledgements, so the first packets of an update restore the window
        // for the rest of it.
        self.restore_window(now);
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
        self.mtu = mtu;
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

    /// A connection with Cubic, in virtual time.
    struct Sender {
        controller: CorrectedController,
        now: Instant,
    }

    impl Sender {
        /// Returns a connection that has been idle, and has then lost enough packets for the least window.
        fn after_losses() -> Self {
            let now = Instant::now();
            let controller = CorrectedController::new(CongestionControl::Cubic, now, 1_200);
            let mut sender = Self { controller, now };

            sender.deliver(/* is_app_limited */ true);
            for _ in 0..10 {
                sender.lose();
            }
            assert_eq!(sender.controller.window(), 2_400);
            sender
        }

        /// Sends a packet, and returns the window for the following ones.
        fn send(&mut self) -> u64 {
            self.controller.on_sent(self.now, 100, 0);
            self.controller.window()
        }

        /// Sends a packet that is acknowledged a round trip later. Only the library can make the argument of
        /// its controller's `on_ack`, so that one does not raise the window here.
        fn deliver(&mut self, is_app_limited: bool) -> u64 {
            let (sent, window) = (self.now, self.send());
            self.now += ROUND_TRIP;
            self.controller.note_ack(self.now, sent, is_app_limited, ROUND_TRIP);
            window
        }

        /// Sends a packet whose loss shows a round trip later.
        fn lose(&mut self) {
            self.send();
            let sent = self.now + Duration::from_millis(1);
            self.now += ROUND_TRIP;
            self.controller.on_congestion_event(self.now, sent, false, 100);
        }
    }

    #[test]
    fn window_recovers_on_a_lightly_loaded_link() {
        let mut sender = Sender::after_losses();

        let windows = [(); 5].map(|()| sender.deliver(/* is_app_limited */ true));

        assert_eq!(windows, [2_400, 2_400, 2_400, 12_000, 12_000]);
    }

    #[test]
    fn window_of_an_idle_link_recovers_without_acknowledgements() {
        let mut sender = Sender::after_losses();

        sender.now += 10 * ROUND_TRIP;

        assert_eq!(sender.send(), 12_000);
    }

    #[test]
    fn sender_with_a_backlog_keeps_its_small_window() {
        let mut sender = Sender::after_losses();

        // Now and then it has nothing to send, and in the end it gets no acknowledgement for a long time.
        for is_app_limited in [false, true, true, false].repeat(10) {
            assert_eq!(sender.deliver(is_app_limited), 2_400);
        }
        sender.lose();
        sender.now += 10 * ROUND_TRIP;

        assert_eq!(sender.send(), 2_400);
    }

    #[test]
    fn calm_connection_keeps_a_large_window() {
        let mut sender = Sender::after_losses();
        // Only this can raise the window here, which is at least two datagrams.
        sender.controller.on_mtu_update(9_000);

        sender.now += 10 * ROUND_TRIP;

        assert_eq!(sender.send(), 18_000);
    }

    #[test]
    fn restored_controller_knows_the_size_of_datagrams() {
        let mut sender = Sender::after_losses();
        sender.controller.on_mtu_update(1_400);
        sender.now += 10 * ROUND_TRIP;

        for _ in 0..10 {
            sender.lose();
        }

        assert_eq!(sender.send(), 2_800);
    }

    #[test]
    fn short_path_is_not_calm_between_two_bursts() {
        let mut sender = Sender::after_losses();
        sender.controller.note_ack(sender.now, sender.now, true, Duration::from_micros(100));

        sender.now += ROUND_TRIP_MIN;

        assert_eq!(sender.send(), 2_400);
    }

    #[test]
    fn restored_window_shrinks_at_the_next_loss() {
        let mut sender = Sender::after_losses();
        sender.now += 10 * ROUND_TRIP;

        sender.lose();

        assert_eq!(sender.send(), 8_400);
    }

    #[test]
    fn only_losses_after_the_first_contact_slow_a_connection() {
        let start = Instant::now();
        let [early, reached, late] = [1, 2, 3].map(|count| start + ROUND_TRIP * count);
        let mut controller = CorrectedController::new(CongestionControl::Cubic, start, 1_200);
        controller.note_ack(late, reached, true, ROUND_TRIP);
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
