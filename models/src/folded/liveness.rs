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
//! A step in a cloud has two causes, so a round can be played there only if each timer concerns just its
//! replica and one peer. After an edit that breaks this, all states count as survivors, which is only slower.
//!
//! It would not be enough to show that *some* order of gossip converges from each state. A timer that clears
//! the acknowledgement for another peer passes that test, and yet makes the rounds endless.
//!
//! A client whose request is lost retries only in the continuation from a survivor. The other forms let it
//! retry in the first round already, so they also see what an early retry beyond the bound can do.

use super::{
    Doubt, Handlers,
    cloud::{Cause, Cloud, CloudStep, Part, Results},
};
use crate::Checked;

/// Plays rounds on a cloud until it no longer changes, and returns the survivors.
pub(super) fn settle<S: Checked>(
    handlers: &mut Handlers<S>,
    cloud: &Cloud,
) -> Result<Cloud, Doubt> {
    // A quiet state has no messages.
    let mut survivors = cloud.merge_states(|local| local);

    loop {
        let before = survivors.fingerprint();
        for sender in 0..handlers.replicas {
            for receiver in (0..handlers.replicas).filter(|receiver| *receiver != sender) {
                match after_timer(handlers, &survivors, sender, receiver)? {
                    Some(next) => survivors = next,
                    None => return Ok(cloud.merge_states(|local| local)),
                }
            }
        }

        if survivors.fingerprint() == before {
            return Ok(survivors);
        }
    }
}

/// Fires one timer in each state of a cloud, and delivers its messages. Returns `None` if that involves a
/// further replica, or if the timers are unusual.
fn after_timer<S: Checked>(
    handlers: &mut Handlers<S>,
    cloud: &Cloud,
    sender: usize,
    receiver: usize,
) -> Result<Option<Cloud>, Doubt> {
    let receiver_states = cloud.states_of(receiver);
    let mut steps = Vec::new();

    for (state, local) in cloud.states_of(sender) {
        let Some(timer) = handlers.gossip_timer(sender, local, receiver) else { return Ok(None) };
        let step = handlers.gossip_step(local, timer)?;
        if !step.to_clients.is_empty() {
            continue;
        }

        // The sender and the receiver change in one step, so that they stay linked only with each other.
        for &(other, local) in &receiver_states {
            if !cloud.is_linked(state, other) {
                continue;
            }

            let pair = [step.results[0], Part::State { replica: receiver, local }];
            match exchange(handlers, pair, &step.results[1..])? {
                Exchange::Ends(pair) => {
                    steps.push(CloudStep { cause: Cause { state, other }, results: pair.into() });
                }
                Exchange::AnswersQuery => {}
                Exchange::Spreads => return Ok(None),
            }
        }
    }
    Ok(Some(cloud.after(&steps)))
}

/// What comes of the messages of one timer.
enum Exchange {
    /// The two replicas are in these states, and no message is left.
    Ends([Part; 2]),
    /// A replica answers a query, so the run leaves the cloud.
    AnswersQuery,
    /// A message goes to a third replica.
    Spreads,
}

/// Delivers messages between two replicas, and all that they send in response, such as the gossip for a pull.
fn exchange<S: Checked>(
    handlers: &mut Handlers<S>,
    mut pair: [Part; 2],
    sent: &[Part],
) -> Result<Exchange, Doubt> {
    let mut in_flight = Results::from(sent);

    while let Some((receiver, packet)) = handlers.take_first_delivery(&mut in_flight) {
        let (index, local) = match pair {
            [Part::State { replica, local }, _] if replica == receiver => (0, local),
            [_, Part::State { replica, local }] if replica == receiver => (1, local),
            _ => return Ok(Exchange::Spreads),
        };

        let step = handlers.gossip_step(local, handlers.delivery(packet))?;
        if !step.to_clients.is_empty() {
            return Ok(Exchange::AnswersQuery);
        }
        pair[index] = step.results[0];
        in_flight.extend(&step.results[1..]);
    }
    Ok(Exchange::Ends(pair))
}
