//! Verifies a system's [`System::is_dead`] after a search. A message is *dead* at a node if it can never have
//! an effect there again. The search drops such messages, so a wrong `is_dead` could hide bugs.

use crate::{
    system::{System, Transition},
    tables::Tables,
};

/// The number of cases that [`check_dead`] has verified.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DeadMessageCounts {
    /// Pairs of a node state and a message that is dead there.
    pub dead: u64,
    /// Pairs of a node's step and a message that is dead both before and after that step.
    pub kept: u64,
}

/// A message for which `is_dead` wrongly returned true.
#[derive(Debug)]
pub struct DeadMessageError<S: System> {
    /// The node.
    pub node: usize,
    /// The node state in which `is_dead` returned true.
    pub local: S::NodeState,
    /// The sender of the message.
    pub src: usize,
    /// The message.
    pub message: S::Message,
    /// Why the message is not dead.
    pub reason: DeadReason<S>,
}

/// Why a message is not dead.
#[derive(Debug)]
pub enum DeadReason<S: System> {
    /// Delivering the message has this effect.
    HasEffect(Transition<S>),
    /// A step of the node leads to this state, in which `is_dead` returns false again.
    Revives(S::NodeState),
}

/// Checks `is_dead` over all local steps and all messages that a search met.
///
/// For each node state and each message that is dead in it, two things must hold: delivering the message has
/// no effect, and the message is still dead after every step of the node. By induction the message stays dead
/// forever, within the searched states. If possible, run the search without `ModelOptions::drop_dead`,
/// because such a search reaches more states.
pub fn check_dead<S: System>(
    tables: &Tables<S>,
) -> Result<DeadMessageCounts, Box<DeadMessageError<S>>> {
    let mut checked = DeadMessageCounts::default();
    let edges = tables.edges();
    for node in 0..tables.system.nodes() {
        check_node(tables, node, &edges, &mut checked)?;
    }
    Ok(checked)
}

fn check_node<S: System>(
    tables: &Tables<S>,
    node: usize,
    edges: &[(u32, u32)],
    checked: &mut DeadMessageCounts,
) -> Result<(), Box<DeadMessageError<S>>> {
    let messages: Vec<u32> = tables
        .messages
        .ids()
        .filter(|message_id| tables.messages.get(*message_id).receivers >> node & 1 == 1)
        .collect();

    // For each node state, the messages that are dead there: one bit for each of `messages`.
    let mut dead = DeadSets::new(tables.states.ids().len(), messages.len());
    for state_id in tables.states.ids().filter(|state_id| tables.states.get(*state_id).node == node)
    {
        for (bit, message_id) in messages.iter().enumerate() {
            if is_dead(tables, state_id, *message_id) {
                dead.add(state_id, bit);
                checked.dead += 1;
                check_no_effect(tables, state_id, *message_id)?;
            }
        }
    }

    for &(before, after) in edges {
        if tables.states.get(before).node != node {
            continue;
        }
        checked.kept += dead.size(before);
        if let Some(bit) = dead.first_revived(before, after) {
            let local = tables.states.get(after).local.clone();
            return Err(error(tables, before, messages[bit], DeadReason::Revives(local)));
        }
    }
    Ok(())
}

fn is_dead<S: System>(tables: &Tables<S>, state_id: u32, message_id: u32) -> bool {
    let entry = tables.states.get(state_id);
    let envelope = &tables.messages.get(message_id).envelope;
    tables.system.is_dead(entry.node, &entry.local, envelope.src, &envelope.message)
}

fn check_no_effect<S: System>(
    tables: &Tables<S>,
    state_id: u32,
    message_id: u32,
) -> Result<(), Box<DeadMessageError<S>>> {
    let entry = tables.states.get(state_id);
    let envelope = &tables.messages.get(message_id).envelope;
    let outcome = tables.system.deliver(entry.node, &entry.local, envelope.src, &envelope.message);

    match outcome {
        Some(outcome) if outcome.local != entry.local || !outcome.sends.is_empty() => {
            Err(error(tables, state_id, message_id, DeadReason::HasEffect(outcome)))
        }
        _ => Ok(()),
    }
}

fn error<S: System>(
    tables: &Tables<S>,
    state_id: u32,
    message_id: u32,
    reason: DeadReason<S>,
) -> Box<DeadMessageError<S>> {
    let entry = tables.states.get(state_id);
    let envelope = &tables.messages.get(message_id).envelope;
    Box::new(DeadMessageError {
        node: entry.node,
        local: entry.local.clone(),
        src: envelope.src,
        message: envelope.message.clone(),
        reason,
    })
}

/// A bit set of messages for each node state of one node.
struct DeadSets {
    /// For each node state, the index in `words` at which its bit set begins. `None` if the set is empty.
    starts: Vec<Option<usize>>,
    words: Vec<u64>,
    /// The number of words in each bit set.
    width: usize,
}

impl DeadSets {
    fn new(states: usize, messages: usize) -> Self {
        DeadSets { starts: vec![None; states], words: Vec::new(), width: messages.div_ceil(64) }
    }

    fn add(&mut self, state_id: u32, bit: usize) {
        let start = *self.starts[state_id as usize].get_or_insert_with(|| {
            self.words.resize(self.words.len() + self.width, 0);
            self.words.len() - self.width
        });
        self.words[start + bit / 64] |= 1 << (bit % 64);
    }

    fn bit_set(&self, state_id: u32) -> &[u64] {
        self.starts[state_id as usize].map_or(&[], |start| &self.words[start..start + self.width])
    }

    fn size(&self, state_id: u32) -> u64 {
        self.bit_set(state_id).iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// Returns the first message that is dead in the state `before`, but not in `after`.
    fn first_revived(&self, before: u32, after: u32) -> Option<usize> {
        let after = self.bit_set(after);
        self.bit_set(before).iter().enumerate().find_map(|(index, word)| {
            let lost = word & !after.get(index).copied().unwrap_or(0);
            (lost != 0).then(|| index * 64 + lost.trailing_zeros() as usize)
        })
    }
}
