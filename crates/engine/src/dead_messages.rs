//! A check of `is_dead` against every local step that a search took.

use super::{
    system::{System, Transition},
    tables::Tables,
};

/// How much was checked.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Checked {
    /// Pairs of a node state and a message that is dead there.
    pub dead: u64,
    /// Pairs of a local step and a message that is dead before it.
    pub kept: u64,
}

/// A message that was called dead and is not.
#[derive(Debug)]
pub struct DeadMessageError<S: System> {
    /// The node.
    pub node: usize,
    /// The node state in which the message is called dead.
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
    /// A step of the node leads to this state, in which it is not called dead.
    Revives(S::NodeState),
}

/// Checks `is_dead` over all local steps and all messages that a search met.
///
/// Checks every step of every node state with every message that the node can take. If the message is dead,
/// its delivery has no effect, and it is still dead after the step. By induction it stays dead forever,
/// within the searched states. Run the search without `drop_dead` first, if possible, because it reaches
/// more states.
pub fn check_dead<S: System>(tables: &Tables<S>) -> Result<Checked, Box<DeadMessageError<S>>> {
    let mut checked = Checked::default();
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
    checked: &mut Checked,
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
                has_no_effect(tables, state_id, *message_id)?;
            }
        }
    }
    for &(before, after) in edges {
        if tables.states.get(before).node != node {
            continue;
        }
        checked.kept += dead.size(before);
        if let Some(bit) = dead.first_not_kept(before, after) {
            let local = tables.states.get(after).local.clone();
            return Err(error(tables, before, messages[bit], DeadReason::Revives(local)));
        }
    }
    Ok(())
}

fn is_dead<S: System>(tables: &Tables<S>, state_id: u32, message_id: u32) -> bool {
    let state_id = tables.states.get(state_id);
    let envelope = &tables.messages.get(message_id).envelope;
    tables.system.is_dead(state_id.node, &state_id.local, envelope.src, &envelope.message)
}

fn has_no_effect<S: System>(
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
    let state_id = tables.states.get(state_id);
    let envelope = &tables.messages.get(message_id).envelope;
    Box::new(DeadMessageError {
        node: state_id.node,
        local: state_id.local.clone(),
        src: envelope.src,
        message: envelope.message.clone(),
        reason,
    })
}

/// A bit set of messages for each node state of one node.
struct DeadSets {
    /// Where a node state's words begin, if it has any.
    starts: Vec<Option<usize>>,
    words: Vec<u64>,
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

    fn of(&self, state_id: u32) -> &[u64] {
        self.starts[state_id as usize].map_or(&[], |start| &self.words[start..start + self.width])
    }

    fn size(&self, state_id: u32) -> u64 {
        self.of(state_id).iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// The first message that is dead before and not after.
    fn first_not_kept(&self, before: u32, after: u32) -> Option<usize> {
        let after = self.of(after);
        self.of(before).iter().enumerate().find_map(|(index, word)| {
            let lost = word & !after.get(index).copied().unwrap_or(0);
            (lost != 0).then(|| index * 64 + lost.trailing_zeros() as usize)
        })
    }
}
