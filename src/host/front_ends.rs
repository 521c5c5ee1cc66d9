//! Where to send replies: clients have no configured address.

use crate::protocol::ClientId;
use std::{collections::BTreeMap, mem, net::SocketAddr};

/// Maximum number of client addresses to remember. The most recently active half is never evicted. A
/// forgotten client gets its answer after it repeats the request.
pub const FRONT_ENDS_MAX: usize = 65_536;

/// The latest address of a client, and the version of the service that it uses.
type Place = (SocketAddr, u32);

/// The latest address of each client.
#[derive(Debug, Default)]
pub(crate) struct FrontEnds {
    /// The clients that were active since `before` was last replaced: at most half of all.
    recent: BTreeMap<ClientId, Place>,
    /// The previous generation of `recent`.
    before: BTreeMap<ClientId, Place>,
}

impl FrontEnds {
    pub fn heard(&mut self, front_end: ClientId, from: Place) {
        if let Some(address) = self.recent.get_mut(&front_end) {
            *address = from;
            return;
        }
        if self.recent.len() == FRONT_ENDS_MAX / 2 {
            self.before = mem::take(&mut self.recent);
        }
        self.recent.insert(front_end, from);
    }

    pub fn place(&self, front_end: ClientId) -> Option<Place> {
        self.recent.get(&front_end).or_else(|| self.before.get(&front_end)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u64) -> Place {
        (([127, 0, 0, 1], u16::try_from(port % 65_536).unwrap()).into(), 1)
    }

    #[test]
    fn table_is_bounded_and_keeps_the_recent_half() {
        let mut front_ends = FrontEnds::default();
        let half = (FRONT_ENDS_MAX / 2) as u64;
        for n in 0..3 * half {
            front_ends.heard(ClientId(n), at(n));
            // An active client is never evicted, and its latest address counts.
            front_ends.heard(ClientId(u64::MAX), at(n));
            assert_eq!(front_ends.place(ClientId(u64::MAX)), Some(at(n)));
        }
        let remembered = |n: &u64| front_ends.place(ClientId(*n)).is_some();
        let count = (0..3 * half).filter(remembered).count();
        assert!((2 * half + 1..3 * half).all(|n| remembered(&n)), "of the last half, all");
        assert!(count < FRONT_ENDS_MAX, "{count}");
    }
}
