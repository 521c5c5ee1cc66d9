//! Compares two operations outside the message handlers with their proved versions: recovery from a journal,
//! and splitting gossip into fragments.

use crate::{
    coq_types::{self, Gossip},
    error::Mismatch,
    oracle::{Oracle, compare_durable_state, ensure_equal},
    translate::{Translator, replay},
    value::CoqValue,
};
use chinwag_proto::{
    Message, Sender,
    causal::ReplicaId,
    membership::Membership,
    node::{Change, DurableState, Input, ReplicaNode},
    service::Hashable,
};

impl Oracle {
    /// Recovers a replica from a checkpoint and the journal after it, and compares the result.
    ///
    /// # Errors
    ///
    /// If the two replicas differ, or the proved function cannot be evaluated.
    pub fn recover<S: Hashable>(
        &self,
        node: &ReplicaNode,
        checkpoint: DurableState<S>,
        journal: &[Change<S>],
    ) -> Result<DurableState<S>, Mismatch> {
        let translator = Translator::from_journal(&checkpoint, journal);
        let changes: Vec<_> = journal.iter().map(|change| translator.change(change)).collect();
        let me = node.id.0.into();
        let before = translator.replica(me, &checkpoint, &[]).encode();
        let arguments = vec![self.params(node.membership), before, changes.encode()];
        let proved = self.program.call(self.replay_journal, arguments, self.depth_max)?;
        let mut proved = coq_types::Replica::decode(&proved)?;

        let mut recovered = checkpoint;
        let value = recovered.value().clone();
        for change in journal.iter() {
            self.driver.get().commit(&mut recovered, node.rules(), change);
        }

        let history = std::mem::take(&mut proved.value);
        let value = replay(&translator, node.membership, value, &history)?;
        compare_durable_state(&translator.replica(me, &recovered, &[]).sorted(), &proved.sorted())?;
        ensure_equal("value", recovered.value(), &value)?;
        Ok(recovered)
    }

    /// Checks that `pieces` are the fragments that the proved function makes of `whole`, given the same
    /// fragment sizes.
    ///
    /// # Errors
    ///
    /// If the fragments differ, or the proved function cannot be evaluated.
    pub fn check_fragments<S: Hashable>(
        &self,
        membership: Membership,
        whole: &chinwag_proto::Gossip<S>,
        pieces: &[chinwag_proto::Gossip<S>],
    ) -> Result<(), Mismatch> {
        // The fragments do not depend on the sender and the receiver.
        let from = 0;
        let to = 1;
        let message = Message::Gossip(whole.clone());
        let input = Input::Message(Sender::Replica(ReplicaId(from as u16)), message);
        let empty_state = DurableState::empty(membership.replicas.into());
        let translator = Translator::from_inputs(&empty_state, std::iter::empty(), [&input]);

        // The proved function takes the sizes of all fragments but the last, which gets the remaining
        // records.
        let sizes = pieces.iter().map(|piece| piece.log.len() as u64);
        let sizes: Vec<_> = sizes.take(pieces.len().saturating_sub(1)).collect();
        let encoded_whole = translator.gossip(from, to, whole).encode();
        let arguments = vec![self.params(membership), sizes.encode(), encoded_whole];
        let proved = self.program.call(self.fragments, arguments, self.depth_max)?;

        let rust: Vec<_> = pieces.iter().map(|piece| translator.gossip(from, to, piece)).collect();
        ensure_equal("fragments", &rust, &Vec::<Gossip>::decode(&proved)?)
    }
}
