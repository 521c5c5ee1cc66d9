//! Sends and receives the long messages of a session. `wire/transfers.rs` has the mechanism.

use crate::{
    protocol::{Sender, Service},
    session::Session,
    wire::{Direction, Packet, Progress, Topic, Transfer},
};
use std::time::Duration;

impl<S: Service> Session<S> {
    pub(crate) fn on_transfer(&mut self, now: Duration, sender: Sender, transfer: Transfer) {
        match self.transfers.take(now, sender, transfer) {
            Progress::Advanced(Topic::Request(number)) => self.wait_for_transfer(now, number),
            Progress::Advanced(Topic::Poll(_)) => {
                if let Some(subscriber) = &mut self.subscriber {
                    subscriber.on_piece(now);
                }
            }
            Progress::Complete(bytes) => {
                let decoded = self.setup.codec.decode_long(&bytes).ok();
                if let Some((_, packet)) = decoded.filter(|(author, _)| *author == sender) {
                    self.on_packet(now, sender, packet, &bytes);
                } else {
                    self.on_unreadable(&bytes);
                }
            }
            Progress::Advanced(_) | Progress::NoRoom | Progress::None => {}
        }
        self.continue_transfers(now);
    }

    /// Sends the datagrams that are due, and abandons the transfers of requests that have ended.
    pub(crate) fn continue_transfers(&mut self, now: Duration) {
        if self.transfers.is_idle() {
            return;
        }
        self.drop_ended_transfers();
        for (to, transfer) in self.transfers.poll(now) {
            let Sender::Replica(replica) = to else { continue };
            let packet = Packet::<S>::Transfer(Direction::ToReplica, transfer);
            let bytes = self.setup.codec.encode(self.me(), &packet).ok();
            self.outgoing.extend(self.setup.replicas[replica.index()].zip(bytes));
        }
    }

    pub(crate) fn drop_ended_transfers(&mut self) {
        self.transfers.retain(&|topic| match topic {
            Topic::Request(number) => self.attempts.contains_key(&number),
            Topic::Gossip | Topic::Vote => false,
            Topic::Poll(number) => self.subscriber.is_some() && number == self.polls,
            Topic::Other => true,
        });
    }

    /// Postpones the repetition of a request, because a second transfer would slow down the first one.
    fn wait_for_transfer(&mut self, now: Duration, number: u64) {
        let Some(attempts) = self.attempts.get_mut(&number) else { return };
        attempts.hedge_at = None;
        attempts.is_long = true;
        let until = now + self.setup.retry_after * 2;
        self.timers.entry(number).and_modify(|at| *at = until.max(*at));
    }
}
