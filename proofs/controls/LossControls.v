(** Shows that the rules for lost members are needed. Each negative control removes one rule from the handlers, and
    gives a script in which they then violate the claim. [SessionControls] has a loss with the correct handlers. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim Scripts.

(** There are four entries, so that a quorum of the survivors need not be all of them. A gap has three numbers. *)
Local Instance small : Params operation tally := sized 4 2.

Definition both : list name := [rm0; rm1].
(** rm0 removes the member with entry [k]. The survivors [l] confirm that epoch, so rm0 proposes the closing. *)
Definition removal (k : nat) (l : list name) : list step := [Submits rm0 (RemoveLost k); Talk l] ++ exchange l.
Definition closing (k : nat) (l : list name) : list step := removal k l ++ [Talk l].
(** rm2 is lost, and rm2.1 gets its entry. *)
Definition successor_listed : list step := closing 2 both ++ [Submits rm0 Join; Talk both].
Definition replacement : list step := successor_listed ++ [Copies rm2_1 rm0; Polls rm2_1 rm0].

(** The protocol, with a change [f] before it handles gossip. *)
Definition before_gossip (f : @gossip operation -> work -> work) : handlers := fun C n x =>
  match x with Gossip g => protocol C (f g (begin n)) x | _ => protocol C n x end.

(** ** Which member is lost *)

(** The members remove rm1, whichever member the command names. *)
Definition removes_rm1 : handlers := misreading (fun _ x =>
  match x with Submit (mkcommand seen (RemoveLost _)) => Submit (mkcommand seen (RemoveLost 1)) | _ => x end).
Theorem wrong_member_refuted : ~ claim_of removes_rm1.
Proof.
  intros C. set (Spares := submits_only (H := removes_rm1) (fun c => requested c <> RemoveLost 1) 3).
  assert (Kept : forall w i x, Spares w -> is_among names i = true -> arrives w i x ->
    Spares (after (H := removes_rm1) usual w i x)).
  { intros w i x Run _ Arrives. destruct x as [| | | | | |[seen [| | | |k|]]| | | | | | | | |];
      try (apply with_input; [exact Run|exact Arrives|now intros ? [= <-]]).
    apply (with_input (H := removes_rm1) _ _ w usual i (Submit (mkcommand seen (RemoveLost 0))) Run I).
    now intros ? [= <-]. }
  assert (Run : satisfies Spares (play removes_rm1 3 [Submits rm0 (RemoveLost 2); Talk both])).
  { unfold play. cbn [fold_left]. do 2 (apply (act_keeps _ _ Kept); [reflexivity|]). now split; [constructor|]. }
  generalize (proj1 (no_loss C _ _ _ (proj1 Run) rm0)). clear. now vm_compute.
Qed.

(** ** Finding the last record *)

(** A member takes records from a removed one. rm1 does so after it has confirmed the epoch. *)
Theorem hearing_removed_refuted : ~ claim_of (before_gossip merge_gossip).
Proof. refute 3 (Sends rm2 one :: removal 2 both ++ [Gossips rm2 rm1; Talk both]) (Revived rm1). Qed.

(** The leader closes as soon as a quorum has confirmed. Only rm2 has a record of the lost rm3. *)
Definition closes_with_quorum : handlers := followed_by (fun _ _ k =>
  let voters := members (config k) in
  if (0 <? length (unclosed (config k))) && is_quorum voters (filter (has_confirmed k) voters)
  then propose_next usual (choose_if_accepted usual) (set_confirmed (tabulate (fun _ => epoch (config k))) k) else k).
Theorem closing_quorum_refuted : ~ claim_of closes_with_quorum.
Proof.
  refute 4 [Sends rm3 one; Gossips rm3 rm2; Submits rm0 (RemoveLost 3); Talk [rm0; rm1; rm2]; Gossips rm1 rm0;
    Talk both] (Revived rm2).
Qed.

(** Gossip of an older epoch confirms the removal, although its sender still takes records from the lost member. *)
Definition any_epoch_confirms : handlers := misreading (fun n x =>
  match x with
  | Gossip (mkgossip j e g trimmed log t complete asking rows) =>
      Gossip (mkgossip j (Nat.max e (epoch (config n))) g trimmed log t complete asking rows)
  | _ => x
  end).
Theorem old_report_refuted : ~ claim_of any_epoch_confirms.
Proof.
  refute 3 [Sends rm0 ann; Talk both; Does rm1 (GossipTimer 0); Sends rm2 one; Gossips rm2 rm1;
    Submits rm0 (RemoveLost 2); Talk both; Receives rm0 rm1 ItsGossip; Talk both] (Revived rm1).
Qed.

(** Garbage collection does not wait for a lost member. rm0 forgets the update [one], and then rm1, which has not yet
    heard of the removal, passes on a second record of it. *)
Definition collects_early : handlers := followed_by (fun _ _ k =>
  commit (Discarded (fold_left (fun v j => vmin width v (row k j)) (peers k) (replica_ts k))) k).
Theorem early_collection_refuted : ~ claim_of collects_early.
Proof.
  refute 3 ([Sends rm2 one; Sends rm0 one; Sends rm0 two; Submits rm0 (RemoveLost 2); Gossips rm0 rm1] ++
    vote rm0 rm1 ++ [Gossips rm1 rm0; Gossips rm2 rm1; Gossips rm1 rm0]) (AppliedTwice rm0).
Qed.

(** ** The numbers of the successor *)

(** The entry becomes free without a gap, as if the member had left. *)
Definition leaves_no_gap : handlers := followed_by (fun _ x k =>
  match x with
  | Submit (mkcommand seen (RemoveLost j)) => set_command (Some (mkcommand seen (Leave j []))) k
  | _ => k
  end).
Theorem no_gap_refuted : ~ claim_of leaves_no_gap.
Proof. refute 3 (Sends rm2 one :: replacement ++ [Sends rm2_1 two]) (NumberReused rm2 rm2_1). Qed.

(** A member records an update that it would refuse, if [is_tolerated] holds for its state. *)
Definition recording (is_tolerated : node -> bool) : handlers := fun C n x =>
  match x with Update u => if is_tolerated n then accept C u (begin n) else protocol C n x | _ => protocol C n x end.

(** The log has no limit, so the lost member runs past its gap. *)
Theorem unlimited_log_refuted : ~ claim_of (recording (fun n => log_max <=? length (sendable n))).
Proof.
  refute 3 (replacement ++ Sends rm2_1 one :: map (fun c => Sends rm2 (mkupdate (mkid c 0 1) 0 [] Count)) [4; 5; 6; 7])
    (NumberReused rm2 rm2_1).
Qed.

(** A member records although it has passed its own gap. rm2 gets a fragment that was meant for its successor. It passes
    the gap, but lacks the cut, and so stays in the epoch in which it is a member. *)
Theorem closed_member_refuted : ~ claim_of (recording (fun n => is_closed n)).
Proof.
  refute 3 (Sends rm0 ann :: Talk both :: replacement ++
    [Does rm0 (GossipTimer 2); Receives rm2 rm0 ItsHeader; Sends rm2 one; Sends rm2_1 two]) (NumberReused rm2 rm2_1).
Qed.

(** ** Passing a gap *)

(** A replica also passes the gaps of a message for which [is_tolerated] holds, given its own number and the gap. *)
Definition passing (is_tolerated : nat -> gap -> bool) : handlers := before_gossip (fun g k =>
  let pass (k : work) a := if is_tolerated (get (replica_ts k) (gap_origin a)) a then commit (GapPassed a) k else k in
  match g_config g with Some h => fold_left pass (last_gaps h) k | None => k end).

(** A replica passes a gap before it has the last record. *)
Theorem early_pass_refuted : ~ claim_of (passing (fun n a => n <? gap_last a)).
Proof.
  refute 3 ([Sends rm2 one; Gossips rm2 rm0; Gossips rm2 rm1] ++ successor_listed ++ [Gossips rm0 rm2_1])
    (Overlooked rm2_1 rm0).
Qed.

(** A read replica passes a gap although it has a lost record. So it enters the new epoch, and joins. *)
Theorem lost_record_joins_refuted : ~ claim_of (passing (fun n a => (gap_last a <? n) && (n <? gap_end a))).
Proof.
  refute 3 ([Sends rm2 one; Copies rm2_1 rm2] ++ successor_listed ++ [Gossips rm0 rm2_1; Polls rm2_1 rm0])
    (Revived rm2_1).
Qed.

(** A replica that passes a gap applies nothing, and gets the value timestamp [f old new]. *)
Definition idling (f : vec -> vec -> vec) : handlers := followed_by (fun n _ k =>
  if length (gaps n) =? length (gaps k) then k else
  set_disk (with_data k (mkreplica (replica_ts k) (f (value_ts n) (value_ts k)) (value n) (blocked n) (applied n)
    (executed n) (watermarks n) (everywhere n) (discarded n) (table k) (gaps k) (history n))) k).
(** An update at rm0 depends on one that only rm1 has. Then rm1 is lost. *)
Definition orphan : update := mkupdate (u_id two) 2 [0; 1; 0; 0; 0] Count.
Definition orphaned : list step :=
  [Sends rm1 one; Sends rm0 orphan; Gossips rm0 rm1; Submits rm0 (RemoveLost 1); Talk both].

(** The record stays blocked, although the value timestamp covers it. *)
Theorem idle_pass_refuted : ~ claim_of (idling (fun _ new => new)).
Proof. refute 2 orphaned (Overlooked rm0 rm0). Qed.

(** The value timestamp does not pass the gap, so the record waits forever. Because rm0 is the only member, even the run
    in which nothing more happens is fair. *)
Theorem blocked_orphan_refuted : ~ claim_of (idling (fun old _ => old)).
Proof.
  set (h := idling _). set (w := play h 2 orphaned). intros C.
  assert (Old : Forall (fun g => epoch g <= epoch (config (nodes w rm0))) (configurations w))
    by (vm_compute; repeat constructor).
  assert (Alone : forall i, member w i -> i = rm0).
  { intros i [_ Listed]. rewrite Forall_forall in Old.
    generalize (Listed rm0 (Old _ (configurations_complete h 2 orphaned i))). clear.
    destruct i as [[|[|[|[|k]]]] [|n]]; now vm_compute. }
  assert (Honest : honest w).
  { assert (Issued : issued w = [orphan; one]) by now vm_compute. intros u. rewrite Issued.
    intros [<-|[<-|[]]]; (split; [intros k _|right; exists rm0; apply Nat.le_0_l]); [right|left; apply get_nil].
    exists (u_id one), (u_prev orphan). split; [left; exists rm1; vm_compute; auto 20|split; [apply vle_refl|easy]]. }
  destruct (convergence C (fun _ => w) 0) as (t & Converged).
  - split; [apply play_reachable|right; reflexivity].
  - intros i j t Differ Stay. destruct (Stay t (le_n t)) as (->%Alone & ->%Alone & _). now elim Differ.
  - intros t _. split; [intros r Hr; exact Hr|]. split; [intros i; apply iff_refl|].
    intros k Open%is_closing_spec. revert Open. clear. now vm_compute.
  - destruct (Converged t (le_n t) rm0) as [_ Applied]; [apply is_member_spec; clear; now vm_compute|].
    destruct (Applied (stamp empty_replica 0 0 orphan)) as [_ Ran].
    + apply (recorded_at h 2 orphaned rm0); clear; vm_compute; auto.
    + generalize (Ran (or_intror Honest)). clear. now vm_compute.
Qed.

(** ** Queries *)

(** A replica answers a query that depends on a lost update. *)
Definition answers_lost : handlers := misreading (fun n x =>
  match x with Query c prev => if lies_in (gaps n) prev then Query c [] else x | _ => x end).
Theorem lost_query_refuted : ~ claim_of answers_lost.
Proof.
  intros C. generalize (safe_lost_query _ (play_safe _ 2 orphaned C) usual rm0 (mkid 3 0 3) (u_prev orphan)).
  clear. vm_compute. now intros [[=] _].
Qed.
