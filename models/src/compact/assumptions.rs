//! Checks what the reductions in `mod.rs` assume about the actors.
//!
//! A search has only a few thousand different steps, so it is cheap to look at all of them afterwards. Each
//! error completes the sentence "The compact search does not apply, because ...".

use super::tables::{HistoryId, Input, LocalId, PacketId, Step, Tables};
use ahash::AHashMap;
use stateright::Model;

/// How many local states the trials may add. A faulty client can reach ever new ones.
const TRIAL_STATES_MAX: usize = 20_000;

type Verdict = Result<(), &'static str>;

/// The parts of a step that must be the same for all local states of one class.
#[derive(PartialEq)]
struct Behaviour {
    class: u64,
    history: HistoryId,
    sent: Vec<PacketId>,
    new_answers: Vec<Vec<u8>>,
}

pub(super) fn check(tables: &mut Tables) -> Verdict {
    equal_states_behave_alike(tables)?;
    if tables.has_collision {
        return Err("a `Hash` ignores a part of a state or of a message");
    }
    if tables.has_irregular_choice {
        return Err("the choice of a replica does not just send it one request");
    }

    let start = tables.pack(&tables.model.init_states()[0]);
    if start.packets.iter().any(|&packet| tables[packet].is_urgent) {
        return Err("a client gets a message before any replica has had a request");
    }
    for (input, step) in &tables.steps {
        let Some(step) = step else { continue };
        urgent_deliveries_commute(tables, step)?;
        finished_client_does_nothing(tables, *input, step)?;
    }
    Ok(())
}

/// The search has expanded only one of the states that count as equal. So try each move that it has made in a
/// local state in all others of that class, including those that only these trials reach (a bisimulation).
fn equal_states_behave_alike(tables: &mut Tables) -> Verdict {
    let mut inputs_by_class = AHashMap::<u64, Vec<Input>>::new();
    for input in tables.steps.keys() {
        inputs_by_class.entry(tables[input.local].class).or_default().push(*input);
    }

    let states_max = tables.locals.len() + TRIAL_STATES_MAX;
    let mut local = LocalId(0);
    while (local.0 as usize) < tables.locals.len() {
        if tables.locals.len() > states_max {
            return Err("a client has too many states that would count as equal");
        }
        for &input in inputs_by_class.get(&tables[local].class).into_iter().flatten() {
            if behaviour(tables, input)? != behaviour(tables, Input { local, ..input })? {
                return Err("a client acts on an old answer, or after the end of its script");
            }
        }
        local.0 += 1;
    }
    Ok(())
}

fn behaviour(tables: &mut Tables, input: Input) -> Result<Option<Behaviour>, &'static str> {
    let Some(Step { local, history, sent }) = tables.step(input) else { return Ok(None) };
    let [before, after] = [input.local, local].map(|local| tables[local].state.answers());
    let new_answers = after.strip_prefix(before).ok_or("a client changes an old answer")?.to_vec();

    Ok(Some(Behaviour { class: tables[local].class, history, sent: sent.to_vec(), new_answers }))
}

/// The search tries only one order of the urgent deliveries, so each must have a client to itself.
fn urgent_deliveries_commute(tables: &Tables, step: &Step) -> Verdict {
    let mut receivers = Vec::new();
    for packet in step.sent.iter().map(|&id| &tables[id]).filter(|packet| packet.is_urgent) {
        if !tables.model.is_replica(packet.envelope.src) {
            return Err("a client sends a message to one that does not listen");
        }
        if receivers.contains(&packet.envelope.dst) {
            return Err("a client gets two responses at once");
        }
        receivers.push(packet.envelope.dst);
    }
    Ok(())
}

/// The search delivers a late response at once, and never loses it, so it must make no difference.
fn finished_client_does_nothing(tables: &Tables, input: Input, step: &Step) -> Verdict {
    let before = &tables[input.local];
    if before.is_done && !(step.sent.is_empty() && tables[step.local].class == before.class) {
        return Err("a client acts after the end of its script");
    }
    Ok(())
}
