(** Shows that the rules for joins, leaves, epochs, trims, snapshots and periods are needed. Each negative control
    removes one rule from the handlers, and gives a script in which they then violate the claim. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim Scripts.

Definition all : list name := [rm0; rm1; rm2].
Definition both : list name := [rm0; rm1].
(** The protocol, with a further change [f] whenever a replica enters an epoch. *)
Definition on_entering (f : node -> work -> work) : handlers :=
  followed_by (fun n _ k => if epoch (config n) <? epoch (config k) then f n k else k).
(** Member [i] records update [u] again, and tells rm0. *)
Definition late_copy (i : name) (u : update) : list step := [Sends i u; Gossips i rm0].

(** ** Joins *)

(** While a join with an empty cut is proposed, rm0 and rm1 apply, discard and forget the update [one]. *)
Definition forget_during_join : list step :=
  [Sends rm0 one; Sends rm0 two; Gossips rm0 rm1; Gossips rm1 rm0; Talk both].

(** A joiner starts as soon as its configuration lists it, although it has only the cut. *)
Definition starts_early : handlers := on_entering (fun _ k =>
  if negb (started k) && is_listed (config k) (own_name k) then begin (start (promote k)) else k).
Theorem early_start_refuted : ~ claim_of starts_early.
Proof.
  refute 2 ([Submits rm0 Join; Says rm0 rm1; Says rm1 rm0] ++ forget_during_join ++ [Gossips rm0 rm2] ++
    late_copy rm2 one) (AppliedTwice rm0).
Qed.

(** A former member replies to polls. rm2 learns that it has left only from gossip for its successor. It is then in the
    epoch of the join with nothing but the cut, so its reply lets the successor start too early. *)
Definition former_member_replies : handlers := fun C n x =>
  match x with
  | Poll t known _ =>
      let reply := make_gossip n known (between t (replica_ts n) (sendable n)) false [] in
      if is_removed n then emit (SendPollReply reply) (begin n) else protocol C n x
  | _ => protocol C n x
  end.
Theorem former_member_refuted : ~ claim_of former_member_replies.
Proof.
  refute 3 ([Submits rm0 Configure; Talk all; Submits rm2 (Leave 2 []); Says rm2 rm0; Talk both; Submits rm0 Join] ++
    forget_during_join ++ [Gossips rm0 rm2; Polls rm2_1 rm2] ++ late_copy rm2_1 one) (AppliedTwice rm0).
Qed.

(** ** Leaves *)

(** A member goes on recording updates after it has asked to leave. *)
Definition records_while_leaving : handlers := fun C n x =>
  match x with Update u => if is_leaving n then accept C u (begin n) else protocol C n x | _ => protocol C n x end.
Theorem leaving_member_refuted : ~ claim_of records_while_leaving.
Proof. refute 2 [Submits rm1 (Leave 1 []); Says rm1 rm0; Says rm0 rm1; Sends rm1 one; Talk both] (Dropped rm1). Qed.

(** The leader proposes a leave before it has the records of the member. *)
Definition ignores_held_records : handlers := misreading (fun _ x =>
  match x with
  | Consensus j (Command (mkcommand seen (Leave i _))) => Consensus j (Command (mkcommand seen (Leave i [])))
  | _ => x
  end).
Theorem early_leave_refuted : ~ claim_of ignores_held_records.
Proof. refute 2 [Sends rm0 ann; Talk both; Sends rm1 one; Submits rm1 (Leave 1 []); Talk both] (Dropped rm1). Qed.

(** ** Consensus across epochs *)

(** A replica enters an epoch without its cut. rm2 lacks Ann's update, and gives her position to Bob. *)
Definition enters_without_cut : handlers := followed_by (fun _ x k =>
  match x with
  | Gossip (mkgossip _ e (Some g) _ _ _ _ _ _) => if epoch (config k) <? e then switch_epoch g k else k
  | _ => k
  end).
Theorem missing_cut_refuted : ~ claim_of enters_without_cut.
Proof.
  refute 3 [Sends rm0 ann; Talk both; Submits rm0 Configure; Talk both; Does rm0 (Trim [0; 0; 0; 1]); Gossips rm0 rm2;
    Sends rm2 bob; Talk [rm1; rm2]] (NumberReused rm0 rm2).
Qed.

(** Votes of another epoch count. rm0 takes the delayed votes of rm2 for a configuration as votes for Ann's update. *)
Definition counts_foreign_votes : handlers := misreading (fun n x =>
  match x with Consensus j (Paxos _ m) => Consensus j (Paxos (epoch (config n)) m) | _ => x end).
Theorem foreign_vote_refuted : ~ claim_of counts_foreign_votes.
Proof.
  refute 3 (Submits rm0 Configure :: vote rm0 rm1 ++ [Says rm0 rm1; Says rm0 rm2; Says rm0 rm2; Says rm0 rm2;
    Sends rm0 ann; Says rm2 rm0; Says rm2 rm0; Sends rm1 bob; Talk [rm1; rm2]]) (NumberReused rm0 rm1).
Qed.

(** The accepted proposal survives the epoch. At rm0, its high ballot hides that Bob's update was chosen in epoch 1. *)
Definition keeps_proposal : handlers := on_entering (fun n k => set_disk (with_votes k (joined k) (accepted n)) k).
Theorem kept_proposal_refuted : ~ claim_of keeps_proposal.
Proof.
  refute 3 ([Sends rm2 ann; Talk [rm0; rm2]; Submits rm2 Configure; Says rm2 rm0; Says rm0 rm2; Says rm2 rm0; Loses;
    Gossips rm2 rm1; Sends rm2 bob; Does rm2 ConsensusTimer] ++ vote rm2 rm1 ++
    [Loses; Sends rm0 (mkupdate (mkid 4 0 1) 0 [] (Acquire 4)); Talk both; Does rm0 ConsensusTimer; Talk both])
    (NumberReused rm0 rm2).
Qed.

(** A new leader ignores an accepted configuration, and proposes another one. *)
Definition ignores_configuration : handlers := misreading (fun _ x =>
  match x with
  | Consensus j (Paxos e (Joined v (Some (_, NextConfiguration _)))) => Consensus j (Paxos e (Joined v None))
  | _ => x
  end).
Theorem ignored_configuration_refuted : ~ claim_of ignores_configuration.
Proof. refute 3 (Submits rm0 Configure :: vote rm0 rm1 ++ Renews rm2 :: vote rm2 rm1) (TwoConfigurations rm0 rm2). Qed.

(** ** The timestamp table *)

(** rm0 learns that the leaving rm2 has the update [one], and sends rm1 gossip that is delayed. The successor of rm2
    catches up with rm1, and so lacks that update. *)
Definition reuse_entry : list step :=
  [Sends rm1 ann; Talk all; Submits rm2 (Leave 2 []); Sends rm0 one; Gossips rm0 rm2; Gossips rm2 rm0;
   Does rm0 (GossipTimer 1); Talk all; Submits rm1 Join; Talk both; Copies rm2_1 rm1; Polls rm2_1 rm1].

(** A reused entry keeps its row. *)
Definition keeps_rows : handlers := on_entering (fun n => set_table (table n)).
Theorem kept_row_refuted : ~ claim_of keeps_rows.
Proof. refute 3 (reuse_entry ++ exchange both) (DiscardedEarly rm0 rm2_1). Qed.

(** A relayed table of another epoch counts. *)
Definition merges_any_table : handlers := followed_by (fun _ x k =>
  match x with
  | Gossip g =>
      let rows := table (merge_table k (fst (g_sender g)) (g_ts g) (g_table g)) in
      if has_all_of k g then collect usual (set_table rows k) else k
  | _ => k
  end).
Theorem foreign_table_refuted : ~ claim_of merges_any_table.
Proof. refute 3 (reuse_entry ++ [Receives rm1 rm0 ItsGossip]) (DiscardedEarly rm1 rm2_1). Qed.

(** ** Trims *)

(** A member trims beyond its cut, here a record that a quorum has. *)
Definition trims_beyond_cut : handlers := followed_by (fun _ x k =>
  match x with Trim wanted => commit (Trimmed (vmin width (replica_ts k) wanted)) k | _ => k end).
Theorem wide_trim_refuted : ~ claim_of trims_beyond_cut.
Proof. refute 3 (Sends rm0 one :: exchange both ++ [Does rm0 (Trim [1])]) (DiscardedEarly rm0 rm2). Qed.

(** rm0 trims two updates that the absent rm2 lacks. *)
Definition trim_during_absence : list step :=
  [Sends rm0 one; Sends rm0 two; Gossips rm0 rm1; Submits rm0 Configure; Talk both; Does rm0 (Trim [2])].

(** A trim forgets identifiers, as if all members had the trimmed acknowledgements. *)
Definition trim_forgets : handlers := fun C n x =>
  match x with
  | Trim wanted => commit (Discarded (vmin width (cut (config n)) wanted)) (begin n)
  | _ => protocol C n x
  end.
Theorem forgetful_trim_refuted : ~ claim_of trim_forgets.
Proof. refute 3 (trim_during_absence ++ late_copy rm2 one) (AppliedTwice rm0). Qed.

(** ** Snapshots *)

(** The protocol, in which a member continues with the state [f own snapshot] when it gets a snapshot. *)
Definition installing (f : durable -> durable -> durable) : handlers := fun C n x =>
  match x with Install d => if started n then begin (start (f n d)) else protocol C n x | _ => protocol C n x end.

(** A member never installs a snapshot. *)
Theorem no_snapshot_refuted : ~ claim_of (installing (fun own _ => own)).
Proof. refute 3 trim_during_absence (LeftBehind rm2 rm0). Qed.

(** A member installs a snapshot that lacks records which it has discarded. *)
Definition installs_gaps : handlers :=
  installing (fun own d => if epoch (config own) <=? epoch (config d) then install_snapshot own d else own).
Theorem any_snapshot_refuted : ~ claim_of installs_gaps.
Proof.
  refute 2 ([Does rm0 TakeSnapshot; Sends rm0 one] ++ exchange both ++ [Receives rm1 rm0 ItsSnapshot])
    (DiscardedEarly rm0 rm1).
Qed.

(** A member does not replay its own log on top of the snapshot, and so uses a number again. *)
Definition skips_replay : handlers :=
  installing (fun own d => if may_install own d then install_snapshot (with_data own empty_replica) d else own).
Theorem no_replay_refuted : ~ claim_of skips_replay.
Proof.
  refute 2 [Does rm0 TakeSnapshot; Sends rm1 one; Gossips rm1 rm0; Receives rm1 rm0 ItsSnapshot; Sends rm1 two]
    (NumberReused rm0 rm1).
Qed.

(** A member installs a snapshot of an older epoch. Two members return to epoch 0, and end it in another way. *)
Definition installs_older : handlers :=
  installing (fun own d => if covers (replica_ts d) (discarded own) then install_snapshot own d else own).
Theorem older_configuration_refuted : ~ claim_of installs_older.
Proof.
  refute 3 [Does rm0 TakeSnapshot; Submits rm0 Configure; Talk all; Receives rm1 rm0 ItsSnapshot;
    Receives rm2 rm0 ItsSnapshot; Renews rm1; Does rm1 ConsensusTimer; Talk [rm1; rm2]] (TwoConfigurations rm0 rm1).
Qed.

(** ** Periods *)

Definition in_period (q : nat) : update := mkupdate (mkid 3 q 1) 0 [] Count.

(** A member records an update outside its window if [is_tolerated] holds for its own period and that of the update. *)
Definition tolerating (is_tolerated : nat -> nat -> bool) : handlers := fun C n x =>
  match x, sent (protocol C n x) with
  | Update u, [Refusal c (OutsideWindow own)] =>
      if is_tolerated own (period c) then accept C u (begin n) else protocol C n x
  | _, _ => protocol C n x
  end.
Theorem old_period_refuted : ~ claim_of (tolerating (fun own q => q <? own)).
Proof. refute 1 (Sends rm0 one :: renewals 3 rm0 [rm0] ++ [Sends rm0 one]) (AppliedTwice rm0). Qed.

(** The absent rm2 records an update of period [q], which the others have left behind. *)
Definition outlive_period (q : nat) : list step :=
  Sends rm0 (in_period q) :: renewals 4 rm0 both ++ late_copy rm2 (in_period q).
Theorem new_period_refuted : ~ claim_of (tolerating (fun own q => own <? q)).
Proof. refute 3 (renewals 2 rm0 both ++ outlive_period 3) (AppliedTwice rm0). Qed.

(** A renewal moves a member that has not confirmed the epoch. *)
Definition moves_everyone : handlers := fun C n x =>
  match x with
  | Submit _ | Consensus _ _ => protocol C (set_confirmed (tabulate (fun _ => epoch (config n))) (begin n)) x
  | _ => protocol C n x
  end.
Theorem unconfirmed_move_refuted : ~ claim_of moves_everyone.
Proof. refute 3 (Sends rm0 one :: renewals 3 rm0 both ++ late_copy rm2 one) (AppliedTwice rm0). Qed.

(** A replica keeps only the identifiers of [recent] periods, and of the [windows] of the members. *)
Definition keeping (recent : nat -> nat -> bool) (windows : entry -> nat -> bool) : handlers := on_entering (fun _ k =>
  let g := config k in
  let is_kept q := recent (newest_period g) q || existsb (fun j => windows (entry_of g j) q) (members g) in
  set_disk (with_data k (expire is_kept k)) k).
Definition is_recent (newest q : nat) : bool := newest <=? S q.

(** The window of a member's own period is not live. rm2 is absent from period 1 on. *)
Theorem dropped_own_refuted : ~ claim_of (keeping is_recent (fun e => is_near (previous_period e))).
Proof. refute 3 (renewals 1 rm0 all ++ outlive_period 2) (AppliedTwice rm0). Qed.

(** The previous window is not live. rm2 confirms an epoch, but misses the renewal that moves it. *)
Theorem dropped_previous_refuted : ~ claim_of (keeping is_recent (fun e => is_near (own_period e))).
Proof.
  refute 3 (renewals 1 rm0 all ++ exchange all ++ [Sends rm0 one; Gossips rm0 rm1; Renews rm0; Talk both] ++
    late_copy rm2 one) (AppliedTwice rm0).
Qed.

(** The periods above the newest window are not live. rm2 gets a record of period 2 in a message without a
    configuration, and then enters an epoch of period 0 by delayed gossip. *)
Theorem dropped_future_refuted : ~ claim_of (keeping is_near may_have_recorded).
Proof.
  refute 3 ([Submits rm0 Configure; Talk both; Does rm0 (GossipTimer 2)] ++ renewals 1 rm0 both ++
    [Sends rm0 (in_period 2); Sends rm1 (in_period 2); Does rm0 (Poll [] 2 []); Receives rm2 rm0 ItsPollReply;
     Receives rm2 rm0 ItsGossip; Gossips rm1 rm2]) (AppliedTwice rm2).
Qed.

(** The identifier of a blocked record ends with its period. A made-up dependency opens the barrier of rm1, and its
    record of [one] waits there. Each view begins with a renewal, so the fence comes only after the period has ended. *)
Definition forgets_blocked : handlers := on_entering (fun _ k =>
  let rows := filter (fun p => is_live (config k) (period (fst p))) (executed k) in
  set_disk (with_data k (mkreplica (replica_ts k) (value_ts k) (value k) (blocked k) (applied k) rows (watermarks k)
    (everywhere k) (discarded k) (table k) (gaps k) (history k))) k).
Definition renewal_first (meanwhile : list step) : list step :=
  exchange both ++ [Renews rm0; Says rm0 rm1; Says rm1 rm0] ++ meanwhile ++ [Says rm0 rm1; Says rm1 rm0; Says rm0 rm1].
Theorem dropped_blocked_refuted : ~ claim_of forgets_blocked.
Proof.
  refute 2 (Sends rm1 (mkupdate (mkid 4 0 1) 0 [0; 0; 0; 1] Count) :: renewal_first [Sends rm0 one] ++
    Sends rm1 one :: renewal_first [] ++ renewal_first [] ++ [Talk both]) (AppliedTwice rm0).
Qed.

(** The leader orders a forwarded update whose period has ended, because it takes all periods for live. *)
Definition orders_expired : handlers := fun C n x =>
  let g := config n in
  match x with
  | Consensus _ (Forward _) =>
      let ageless := mkconfiguration (epoch g) (changes g) (cut g) (entries g) 0 (last_gaps g) in
      set_config g (protocol C (set_config ageless (begin n)) x)
  | _ => protocol C n x
  end.
Theorem expired_update_refuted : ~ claim_of orders_expired.
Proof.
  refute 2 ([Submits rm0 Configure; Talk both; Sends rm1 ann; Talk both] ++ renewals 3 rm0 both ++
    [Receives rm0 rm1 ItsForward; Talk both]) (AppliedTwice rm0).
Qed.
