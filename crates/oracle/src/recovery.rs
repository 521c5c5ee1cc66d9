//! Comparisons besides the handlers: recovery from a journal, and the fragments of gossip.

use crate::{
    error::Mismatch,
    oracle::{Oracle, same, same_replica},
    reference::{self, Gossip},
    translate::{Names, replay},
    value::CoqValue,
};
use chinwag_proto::{
    Change, Hashable, Input, Membership, Message, Replica, ReplicaId, ReplicaManager, Sender,
};

impl Oracle {
    /// Recovers a replica from a checkpoint and the journal after it, and compares the result.
    ///
    /// # Errors
    ///
    /// If the two replicas differ, or the proved function cannot be evaluated.
    pub fn recover<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        checkpoint: Replica<S>,
        journal: &[Change<S>],
    ) -> Result<Replica<S>, Mismatch> {
        let names = Names::of_journal(&checkpoint, journal);
        let changes: Vec<_> = journal.iter().map(|change| names.change(change)).collect();
        let me = manager.id.0.into();
        let before = names.replica(me, &checkpoint, &[]).encode();
        let arguments = vec![self.params(manager.membership), before, changes.encode()];
        let proved = self.program.call(self.replay_journal, arguments, self.depth_max)?;
        let mut proved = reference::Replica::decode(&proved)?;

        let mut recovered = checkpoint;
        let value = recovered.value().clone();
        for change in journal.iter() {
            self.driver.get().commit(&mut recovered, manager.rules(), change);
        }

        let history = std::mem::take(&mut proved.value);
        let value = replay(&names, manager.membership, value, &history)?;
        same_replica(&names.replica(me, &recovered, &[]).sorted(), &proved.sorted())?;
        same("value", recovered.value(), &value)?;
        Ok(recovered)
    }

    /// Checks that a gossip message was cut into these fragments as the proved function cuts it at the same
    /// places.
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
        let nothing = Replica::empty(membership.replicas.into());
        let names = Names::of(&nothing, std::iter::empty(), [&input]);
        let sizes = pieces.iter().map(|piece| piece.log.len() as u64);
        let sizes: Vec<_> = sizes.take(pieces.len().saturating_sub(1)).collect();
        let whole_one = names.gossip(from, to, whole).encode();
        let arguments = vec![self.params(membership), sizes.encode(), whole_one];
        let proved = self.program.call(self.fragments, arguments, self.depth_max)?;
        let rust: Vec<_> = pieces.iter().map(|piece| names.gossip(from, to, piece)).collect();
        same("fragments", &rust, &Vec::<Gossip>::decode(&proved)?)
    }
}
