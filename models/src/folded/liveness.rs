//! Finds the few states of a cloud in which liveness must be judged. `fair_run.rs` judges them.
//!
//! A continuation plays *rounds*: each gossip timer fires in turn, and its messages arrive. Take any quiet
//! state, and play such rounds. Then one of two things happens:
//!
//! 1. A replica answers a waiting query. The client goes on, and the run becomes quiet again in another state
//!    of the folded form, to which this argument applies too. That cannot repeat forever, because each such
//!    step leaves fewer queries waiting, and the scripts are finite.
//! 2. Otherwise the run stays in the cloud. The cloud is finite, so the rounds end in a cycle. In the correct
//!    protocol, this is a single state in which nothing happens any more.
//!
//! So it is enough to judge the states on such cycles. Each of them is the result of a round from another
//! one, so it survives if we play any number of rounds on the whole cloud. We do that, and judge all
//! survivors.
//!
//! It would not be enough to show that *some* order of gossip converges from each state. A timer that clears
//! the acknowledgement for another peer passes that test, and yet makes the rounds endless.
//!
//! A client whose request is lost retries only in the continuation from a survivor. The other forms let it
//! retry in the first round already, so they also see what an early retry beyond the bound can do.

use super::{
    Doubt, Handlers,
    cloud::{Cause, Cloud, CloudStep, Part},
};
use crate::compact::{LocalId, PacketId};

/// Plays rounds on a cloud until it no longer changes, and returns the survivors.
pub(super) fn settle(handlers: &mut Handlers, cloud: &Cloud) -> Result<Cloud, Doubt> {
    // A quiet state has no messages.
    let mut survivors = cloud.merge_states(|local| local);

    loop {
        let before = survivors.fingerprint();
        for sender in 0..handlers.replicas {
            for receiver in (0..handlers.replicas).filter(|receiver| *receiver != sender) {
                survivors = after_timer(handlers, &survivors, sender, receiver)?;
            }
        }

        if survivors.fingerprint() == before {
            return Ok(survivors);
        }
    }
}

/// Fires one timer in each state of a cloud, and delivers its messages.
fn after_timer(
    handlers: &mut Handlers,
    cloud: &Cloud,
    sender: usize,
    receiver: usize,
) -> Result<Cloud, Doubt> {
    let receiver_states = cloud.states_of(receiver);
    let turn = if receiver < sender { receiver } else { receiver - 1 };
    let mut steps = Vec::new();

    for (state, local) in cloud.states_of(sender) {
        let timer = handlers.gossip_timers(sender, local)?[turn];
        let step = handlers.gossip_step(local, timer)?;
        if !step.to_clients.is_empty() {
            continue;
        }

        let mut packets = Vec::new();
        for part in &step.results[1..] {
            match *part {
                Part::Message { receiver: to, packet } if to == receiver => packets.push(packet),
                _ => return Err(Doubt::Unsupported("a timer for one peer sends to another")),
            }
        }
        handlers.sort_for_delivery(&mut packets);

        // The sender and the receiver change in one step, so that they stay linked only with each other.
        for &(other, local) in &receiver_states {
            if cloud.is_linked(state, other)
                && let Some(local) = receive(handlers, local, &packets)?
            {
                let results = [step.results[0], Part::State { replica: receiver, local }].into();
                steps.push(CloudStep { cause: Cause { state, other }, results });
            }
        }
    }
    Ok(cloud.after(&steps))
}

/// Delivers messages to a replica, and returns its new state. Returns `None` if it answers a query.
fn receive(
    handlers: &mut Handlers,
    mut local: LocalId,
    packets: &[PacketId],
) -> Result<Option<LocalId>, Doubt> {
    for &packet in packets {
        let step = handlers.gossip_step(local, handlers.delivery(packet))?;
        if !step.to_clients.is_empty() {
            return Ok(None);
        }

        let [Part::State { local: next, .. }] = step.results[..] else {
            return Err(Doubt::Unsupported("a replica responds to the message of a timer at once"));
        };
        local = next;
    }
    Ok(Some(local))
}
