(** Proves the safety part of [Claim]. [holds_safe] lists the lemma for each clause, and [all_safe] is the result.

    [Refinement] gives each reachable world [w] a ghost state [G] for which the invariant [Holds]. It remains to
    translate that invariant into the terms of the claim, in five steps.
    - Gaps: a replica that counts a lost record has skipped it, unless its timestamp lies in the gap. That of a member
      never does.
    - Values: each replica has applied all its stable records, so its history explains its value. Forced records are
      numbered without gaps, and each number has one record, so all replicas apply them in one order.
    - Records: each is a stamped update or a part of a chosen proposal, and keeps the dependencies of its update. The
      session guarantees follow from this and the causal order.
    - Logs and tables: a replica discards only what all members have or its cut counts, and forgets only identifiers
      that no member would record again.
    - Requests: [Responses] says what one call does. The invariant adds that a request whose client still waits does
      not count as finished.
    [Progress] has the two clauses that compare a world with the next one. Two further theorems end the file.

    [i] and [j] are replicas, [r] is a record, [u] an update, [c] a request identifier, [s] the data of a replica, and
    [k] the work of a handler. [Sound], [shared] and [own i] are the invariants of the model, of all records, and of the
    data of replica [i]. [A] and [B] are ghost states in the middle of a handler, and [Z] is the invariant there. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model ModelHolds Paxos Batches Actions Responses Invariant Stability DataActions Order
  Refinement Progress.

(** Two lists that are numbered alike, and agree on each number, have a common prefix. *)
Lemma numbered_prefix {A} (f : A -> nat) l : forall m n, (forall x y, In x l -> In y m -> f x = f y -> x = y) ->
  map f l = seq n (length l) -> map f m = seq n (length m) -> exists k, l = m ++ k \/ m = l ++ k.
Proof.
  induction l as [|x l IH]; intros [|y m] n Agree El Em; simpl in *; eauto.
  injection El as Ex El. injection Em as Ey Em. assert (x = y) as -> by (apply Agree; auto; congruence).
  destruct (IH m (S n)) as (k & [->| ->]); auto; exists k; auto.
Qed.

(** They also agree before a common element. *)
Lemma same_before {A} (f : A -> nat) r b d a : forall c n k m,
  map f (a ++ r :: b) = seq n k -> map f (c ++ r :: d) = seq n m ->
  (forall x y, In x a -> In y c -> f x = f y -> x = y) -> a = c.
Proof.
  assert (Lt : forall a b n k, map f (a ++ r :: b) = seq (S n) k -> n < f r).
  { intros u v n k E. apply (in_seq k (S n)). rewrite <- E. apply in_map, in_elt. }
  induction a as [|x a IH]; intros [|y c] n [|k] [|m]; try easy; simpl; intros [= X Ea] [= Y Ec] Agree.
  - apply Lt in Ec. lia.
  - apply Lt in Ea. lia.
  - f_equal; [apply Agree; auto; congruence|apply (IH _ _ _ _ Ea Ec); auto].
Qed.

Lemma distinct_keys {A B} (f : A -> B) l x y : NoDup (map f l) -> In x l -> In y l -> f x = f y -> x = y.
Proof.
  induction l as [|z l IH]; [easy|]. intros [New Rest]%NoDup_cons_iff [<-|Hx] [<-|Hy] E; auto;
    elim New; [rewrite E|rewrite <- E]; now apply in_map.
Qed.

Section Safety.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation world := (@world Op Val).
Notation work := (@work Op Val).

Lemma sequence_split t l : forall n earlier (r : record) rest, sequence t n l = earlier ++ r :: rest ->
  map r_seq (earlier ++ [r]) = seq (S n) (S (length earlier)) /\ r_origin r = sequencer /\
  r_prev r = vset width t sequencer (n + length earlier).
Proof.
  assert (Number : forall n c a p o, r_seq (@mkrecord Op sequencer (vset width t sequencer n) c a p o) = n).
  { intros. apply get_vset_eq, sequencer_lt. }
  induction l as [|u l IH]; intros n [|e earlier] r rest; try easy; cbn [sequence app map length].
  - intros [= <- _]. now rewrite Number, Nat.add_0_r.
  - intros [= <- (-> & -> & ->)%IH]. now rewrite Number, Nat.add_succ_r.
Qed.

Lemma reachable_patient (w : world) i : reachable w -> patient (nodes w i).
Proof.
  induction 1 as [|w w' _ IH [| |C j x _]]; auto; [now intros q []|]. cbn [after nodes].
  destruct (Nat.eqb_spec (fst i) (fst j)), (Nat.eqb_spec (snd i) (snd j)); auto. apply handle_patient.
  now replace j with i by now apply injective_projections.
Qed.

Section World.
Variables (w : world) (G : @ghost Op Val).
Hypothesis holds : Holds (issued w) (asked w) G w.
Let Sound := holds_sound G w holds.
Let shared := S_shared _ Sound.
Let own i := holds_own G w i holds.
Let recorded_all r := recorded_iff G w r holds.
Let disk_of i : now G i = disk (nodes w i) := L_disk _ _ _ _ _ (H_local _ _ _ _ holds i).

Lemma me_is i : me (nodes w i) = fst i.
Proof. unfold me. now rewrite <- disk_of, (S_name _ Sound). Qed.
Lemma installed i : is_installed G (config (nodes w i)).
Proof. rewrite <- disk_of. apply Sound. Qed.
Lemma sent_means o : was_sent w o -> exists i, Meaning (issued w) (asked w) G i o.
Proof. intros (i & Sent). exists i. now apply holds. Qed.
Lemma same_update u u' : In u (issued w) -> In u' (issued w) -> u_id u = u_id u' -> u = u'.
Proof. apply distinct_keys, holds. Qed.
Lemma member_current i : member w i -> current G i.
Proof. apply (member_iff G w i holds). Qed.
Lemma node_settled i : Settled G (nodes w i).
Proof. split; [apply own|]. split; [apply (H_local _ _ _ _ holds i)|]. rewrite <- disk_of. apply Sound. Qed.

(** ** Gaps *)
Lemma not_skipped s (r : record) : Settled G s -> is_skipped (all_gaps G) r = false -> is_skipped (gaps s) r = false.
Proof. intros (_ & _ & Passed). apply unskipped_incl. now intros a []%Passed. Qed.

(** If a replica holds a lost record, then it has not passed the gap. So a timestamp that counts the record, and is not
    ahead of the replica, lies in that gap. *)
Lemma holds_lost s t r : Settled G s -> In r (history s ++ blocked s) -> counts t r ->
  get t (r_origin r) <= get (replica_ts s) (r_origin r) -> is_skipped (all_gaps G) r = true ->
  lies_in (all_gaps G) t = true.
Proof.
  intros (X & _ & Passed) (_ & _ & Kept)%(X_received _ _ X) Counted Behind (a & Gap & O & Inside)%is_skipped_spec.
  apply lies_in_spec. exists a. rewrite O. unfold counts in Counted. splits; [exact Gap|lia|]. apply Nat.nle_gt.
  intros Beyond. apply not_true_iff_false in Kept. apply Kept, is_skipped_spec. exists a. split; [|easy].
  apply Passed. rewrite O. split; [exact Gap|lia].
Qed.

(** The replica timestamp of a member lies in no gap, so the member has no lost record. *)
Lemma member_outside i : member w i -> lies_in (all_gaps G) (replica_ts (nodes w i)) = false.
Proof.
  intros [Started Listed]%member_current. apply not_true_is_false.
  intros (a & (x & [_ Early]%in_seq & Gap)%in_flat_map & Inside)%lies_in_spec. rewrite <- disk_of in Inside.
  apply (eq_true_false_abs (lies_in (last_gaps (chosen G x)) (replica_ts (now G i)))); [apply lies_in_spec; eauto|].
  apply (S_survivor _ Sound x (latest G)); auto; lia.
Qed.

Lemma member_keeps i r : member w i -> has w i r -> is_skipped (all_gaps G) r = false.
Proof.
  intros Outside%member_outside Has. apply not_true_is_false. intros Lost.
  rewrite (holds_lost (nodes w i) _ r) in Outside; auto using node_settled, in_or_app; [easy|].
  now apply (has_iff G w i r holds).
Qed.

Lemma member_sees_no_loss i : member w i -> ~ has_seen_lost w (value_ts (nodes w i)).
Proof.
  intros Outside%member_outside%not_true_iff_false (a & Gap & Inside)%(seen_lost_iff G w _ holds)%lies_in_spec.
  destruct (node_settled i) as (X & _ & Passed), (S_gaps _ Sound a Gap) as [Entry _].
  pose proof (X_behind _ _ X (gap_origin a) ltac:(unfold width; lia)). apply Outside, lies_in_spec. exists a.
  splits; [exact Gap|lia|]. apply Nat.nle_gt. intros Beyond.
  destruct (X_gaps _ _ X a (proj2 (Passed a) (conj Gap Beyond))). lia.
Qed.

Lemma has_counted i r : In r (all G) -> is_skipped (all_gaps G) r = false -> counts (replica_ts (nodes w i)) r ->
  has w i r.
Proof. intros. apply (has_iff G w i r holds). auto using not_skipped, node_settled. Qed.

(** ** Values *)
Lemma lost_is_causal r : In r (all G) -> is_skipped (all_gaps G) r = true -> is_causal_update w r.
Proof.
  intros [(u & s & i & n & Issued & Causal & _ & _ & ->)|[Origin _]%(forced_source G r holds)]%(I_records _ _ holds).
  - now exists u.
  - intros (a & [Entry _]%(S_gaps _ Sound) & Same & _)%is_skipped_spec. unfold sequencer in Origin. lia.
Qed.

Lemma settled_explains s : Settled G s -> explains w (history s) (value s) (value_ts s).
Proof.
  intros Se. pose proof Se as (X & Rests & _). pose proof (history_covered _ _ shared X Rests) as Covered.
  split; [apply X|]. splits; [split; [now apply (history_once (all G))|]|..].
  - intros l1 r l2 d E [Hd Kept]%recorded_all. apply (X_ordered _ _ X l1 r l2); auto using not_skipped.
  - intros r []%recorded_all Within. apply Covered. auto using not_skipped.
  - intros r Applied. destruct (proj1 (Covered r) Applied) as (Hr & Within & _). split; [exact Within|].
    rewrite recorded_all, (lost_iff G w r holds), (seen_lost_iff G w _ holds). pose proof (G_wf _ shared r Hr) as Wf.
    destruct (is_skipped (all_gaps G) r) eqn:Lost; [right|now left]. splits; [easy| |now apply lost_is_causal].
    apply (holds_lost s _ r); auto using in_or_app, covers_counts. apply (X_behind _ _ X), Wf.
Qed.

(** A value timestamp tells which gaps a replica has passed, and so which records it has applied. *)
Lemma same_history i j : within (value_ts (nodes w i)) (value_ts (nodes w j)) ->
  within (value_ts (nodes w j)) (value_ts (nodes w i)) -> incl (history (nodes w i)) (history (nodes w j)).
Proof.
  intros Below Above r. destruct (node_settled i) as (X & Rests & Passed), (node_settled j) as (X' & Rests' & Passed').
  rewrite (history_covered _ _ shared X Rests), (history_covered _ _ shared X' Rests'). intros (Hr & Within & Kept).
  splits; [exact Hr|exact (vle_trans width _ _ _ Within Below)|]. revert Kept. apply unskipped_incl. intros a Gap.
  destruct (X_gaps _ _ X' a Gap) as [Entry%Nat.lt_lt_succ_r Beyond]. apply Passed. split; [now apply Passed'|].
  rewrite Beyond, (Above _ Entry). now apply X.
Qed.

Lemma in_forced (h : list record) r : In r (forced h) <-> In r h /\ r_origin r = sequencer.
Proof. unfold forced. now rewrite filter_In, Nat.eqb_eq. Qed.
Lemma forced_numbers s : Settled G s -> map r_seq (forced (history s)) = seq 1 (get (value_ts s) sequencer).
Proof. intros [X _]. now apply (history_positions (all G)). Qed.
Lemma forced_was_chosen s r : Settled G s -> In r (forced (history s)) -> is_forced_record G r.
Proof.
  intros [X _] [Applied%(history_all _ _ _ X) Origin]%in_forced.
  destruct (I_records _ _ holds r Applied) as [(u & s' & i & n & _ & _ & Entry & _ & ->)|]; auto.
  unfold sequencer in Origin. simpl in Origin. lia.
Qed.

Lemma one_order i j : let of i := forced (history (nodes w i)) in exists l, of i = of j ++ l \/ of j = of i ++ l.
Proof.
  intros of. assert (Numbers : forall i, map r_seq (of i) = seq 1 (length (of i))).
  { intros p. unfold of. now rewrite <- (map_length r_seq), (forced_numbers _ (node_settled p)), seq_length. }
  apply (numbered_prefix r_seq _ _ 1); auto. intros x y Hx Hy.
  apply (one_record G _ _ holds); eapply forced_was_chosen; eauto using node_settled.
Qed.

Lemma values_agree : lawful w -> forall i j, ~ has_seen_lost w (value_ts (nodes w i)) ->
  within (value_ts (nodes w i)) (value_ts (nodes w j)) -> within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
  value (nodes w i) = value (nodes w j).
Proof.
  intros Law i j Whole Below Above. destruct (settled_explains _ (node_settled i)) as (-> & Oi & _ & Only).
  destruct (settled_explains _ (node_settled j)) as (-> & Oj & _). apply Law; auto.
  - now intros r [_ [|(_ & ? & _)]]%Only.
  - split; now apply same_history.
  - assert (Length : length (forced (history (nodes w i))) = length (forced (history (nodes w j)))).
    { rewrite <- !(map_length r_seq), !forced_numbers, !seq_length by apply node_settled.
      apply Nat.le_antisymm; [apply Below|apply Above]; apply sequencer_lt. }
    destruct (one_order i j) as ([|r l] & [E|E]); rewrite ?app_nil_r in E; auto;
      rewrite E, app_length in Length; simpl in Length; lia.
Qed.

(** ** Records *)

(** A forced record is part of a chosen proposal, so the records before it there have their positions too. *)
Lemma forced_origin r : is_forced_record G r ->
  (exists u, In u (issued w) /\ stems_from w r u) \/ is_made_by_leader w r.
Proof.
  intros (x & b & l & Chosen & (earlier & rest & Split)%in_split).
  destruct (chosen_may_be_proposed G x _ holds Chosen) as (s & decided & (Se & Applied & _ & _ & _ & _ & Kind) & Batch).
  rewrite Split in Batch. symmetry in Batch. destruct (sequence_split _ _ _ _ _ _ Batch) as (Numbers & Origin & Prev).
  assert (Decided : decided_on w r (value s) (value_ts s) earlier).
  { exists (history s). splits; [now apply settled_explains| |].
    - rewrite Prev. intros k Hk. rewrite get_vset by assumption. destruct (Nat.eqb_spec k sequencer) as [->|]; lia.
    - intros i l1 l2 E. eapply (same_before r_seq r l2 []).
      + rewrite <- E. apply forced_numbers, node_settled.
      + rewrite <- app_assoc, map_app, Numbers, (forced_numbers s Se), Applied. symmetry. apply seq_app.
      + intros p q Hp Hq. apply (one_record G _ _ holds).
        * apply (forced_was_chosen _ _ (node_settled i)). rewrite E. auto using in_or_app.
        * apply in_app_or in Hq as [Hq|Hq]; [now apply (forced_was_chosen s)|].
          exists x, b, l. split; auto. rewrite Split. auto using in_or_app. }
  destruct Kind as [(requests & -> & Requests)|(q & op & -> & Own)].
  - left. apply batch_record in Batch as (u & [[Issued Forced] Covered]%Requests & Shape).
    pose proof (f_equal r_id Shape) as Id. pose proof (f_equal r_op Shape) as Operation.
    exists u. unfold stems_from. rewrite Forced. splits; eauto 7.
  - right. destruct earlier as [|e [|]]; try discriminate Batch. injection Batch as <- _.
    unfold is_made_by_leader. eauto 7.
Qed.

Lemma record_origin r : In r (all G) -> (exists u, In u (issued w) /\ stems_from w r u) \/ is_made_by_leader w r.
Proof.
  intros [(u & s & i & n & Issued & Causal & Entry & _ & ->)|]%(I_records _ _ holds); [|now apply forced_origin].
  left. exists u. unfold stems_from. rewrite Causal. splits; auto. unfold sequencer. simpl. lia.
Qed.

Lemma record_of u r : In u (issued w) -> In r (all G) -> r_id r = u_id u -> stems_from w r u.
Proof.
  intros Issued [(u' & Issued' & Stems)|[Leader _]]%record_origin Id.
  - rewrite (same_update u u'); auto. rewrite <- Id. apply Stems.
  - rewrite Id in Leader. now apply (I_updates _ _ holds) in Issued.
Qed.

(** A record depends on everything that its update depended on. *)
Lemma keeps_dependencies u r : In u (issued w) -> In r (all G) -> r_id r = u_id u -> within (u_prev u) (r_prev r).
Proof.
  intros Issued Recorded Id. destruct (record_of u r Issued Recorded Id) as [_ Stems].
  destruct (is_forced (u_op u)); [|destruct Stems as (_ & -> & _); exact (vle_refl width _)].
  destruct Stems as (_ & v & t & earlier & (h & _ & Second & _) & First & _).
  exact (vle_trans width _ _ _ First Second).
Qed.

Lemma answer_explained c v t : was_sent w (Answer c v t) ->
  (exists prev, In (c, prev) (asked w) /\ within prev t /\ (has_seen_lost w prev -> has_seen_lost w t)) /\
  exists h, explains w h v t.
Proof.
  intros (i & prev & s & (Asked & Covers & Kept) & Se & <- & <-)%sent_means. split; [|eauto using settled_explains].
  exists prev. splits; auto. rewrite !(seen_lost_iff G w _ holds), !lies_in_spec. intros (a & A & Inside).
  assert (O : gap_origin a < width) by now apply le_S, (S_gaps _ (holds_sound G w holds)).
  destruct Se as (X & _ & Passed). specialize (Covers _ O). pose proof (X_behind _ _ X _ O).
  exists a. splits; [exact A|lia|]. apply Nat.nle_gt. intros Beyond. apply not_true_iff_false in Kept.
  apply Kept, lies_in_spec. exists a. split; [apply Passed; split; [exact A|lia]|exact Inside].
Qed.

Lemma reply_recorded i c t : In (i, Reply c t) (outputs w) ->
  (exists r, recorded w r /\ r_id r = c /\ within (r_ts r) t) \/ has_seen_lost w t /\ ~ member w i.
Proof.
  intros (_ & r & s & Id & Within & (_ & _ & _ & Shown) & Se & Held & Behind)%(H_outputs _ _ _ _ holds).
  destruct (proj1 (X_received _ _ (proj1 Se) r) Held) as [Hr _].
  destruct (is_skipped (all_gaps G) r) eqn:Lost; [right; split|left; exists r; now rewrite recorded_all].
  - apply (seen_lost_iff G w t holds), (holds_lost s t r); auto. apply covers_counts; [now apply shared|easy].
  - intros [_ Listed]%member_current.
    apply is_skipped_spec in Lost as (a & (x & [_ Early]%in_seq & Gap)%in_flat_map & Inside).
    destruct (Shown x) as [_ Gone]; [lia|apply is_skipped_spec; eauto|]. rewrite Gone in Listed; [easy|lia].
Qed.

Lemma record_kept r : recorded w r -> (exists i, member w i /\ has w i r) \/ awaits_closing w (r_origin r).
Proof.
  intros [Hr Kept]%recorded_all. rewrite (awaits_iff G w _ holds).
  destruct (S_holder _ Sound r Hr) as [(i & Member & Held)|[|]]; [left|now right|congruence].
  exists i. rewrite disk_of in Held. rewrite (member_iff G w i holds). auto using has_counted.
Qed.

Lemma session e e' r : takes_place w e' -> within (received_ts e) (sent_ts e') -> recorded w r ->
  within (r_ts r) (received_ts (Op := Op) (Val := Val) e) -> reflects w e' r.
Proof.
  intros Happens Carried Recorded Seen. pose proof (vle_trans width _ _ _ Seen Carried) as Sent.
  destruct e' as [u| |c prev v t]; cbn [reflects takes_place sent_ts] in *; auto.
  - intros i l1 x l2 E Id. destruct (settled_explains _ (node_settled i)) as (_ & [_ Order] & _).
    apply (Order l1 x l2 r E Recorded), (vle_trans width _ _ _ Sent), keeps_dependencies; auto.
    apply (history_all _ _ _ (own i)). rewrite E. apply in_elt.
  - destruct Happens as [((p & Asked & Covers) & _)%answer_explained Only]. rewrite (Only p Asked) in Covers.
    exact (vle_trans width _ _ _ Sent (proj1 Covers)).
Qed.

(** ** Logs and tables *)
Lemma has_everywhere i j : member w j -> vle (everywhere (nodes w i)) (replica_ts (nodes w j)).
Proof. intros Member%member_current. rewrite <- !disk_of. now apply Sound. Qed.
Lemma later_configuration i j : epoch (config (nodes w i)) <= epoch (config (nodes w j)) ->
  succeeds (config (nodes w i)) (config (nodes w j)).
Proof.
  intros Earlier. destruct (installed i) as [_ <-], (installed j) as [Latest <-]. now apply (S_chain _ Sound).
Qed.

Lemma discarded_cases i j r : member w j -> In r (all G) -> counts (discarded (nodes w i)) r ->
  counts (everywhere (nodes w i)) r /\ counts (replica_ts (nodes w j)) r \/ counts (cut (config (nodes w i))) r.
Proof.
  intros Member Hr Discarded. pose proof (G_wf _ shared r Hr) as Wf.
  apply (counts_le _ _ _ Wf (O_discarded _ _ _ (own i))), counts_max in Discarded as [|]; auto.
  left. eauto using counts_le, has_everywhere.
Qed.

Lemma everywhere_kept i r : In r (history (nodes w i)) -> counts (everywhere (nodes w i)) r ->
  is_skipped (all_gaps G) r = false.
Proof. rewrite <- disk_of. apply Sound. Qed.

Lemma has_earlier_cut i j : epoch (config (nodes w i)) <= epoch (config (nodes w j)) ->
  vle (cut (config (nodes w i))) (replica_ts (nodes w j)).
Proof.
  intros Earlier%later_configuration. apply (vle_trans _ _ _ _ (N_cut _ _ Earlier)).
  exact (vle_trans _ _ _ _ (cut_full_cut _) (O_cut _ _ _ (own j))).
Qed.

(** A member passes no gap beyond the next closing, so a replica in a later epoch has passed all of its gaps. *)
Lemma has_earlier_gaps i j : member w i -> epoch (config (nodes w i)) < epoch (config (nodes w j)) ->
  vle (ends (gaps (nodes w i))) (replica_ts (nodes w j)).
Proof.
  intros Member%member_current Earlier. apply ends_covered. intros a [Gap _]%(node_settled i) Entry.
  etransitivity; [|now apply (O_cut _ _ _ (own j))]. pose proof (S_recent _ Sound i a Member Gap) as Recent.
  cbv zeta in Recent. rewrite disk_of, (proj2 (installed i)) in Recent. destruct Recent as [->|[_ Listed]].
  - apply N_full_cut; auto. apply later_configuration. lia.
  - apply end_full_cut; auto. destruct (installed j) as [Latest <-]. now apply Listed.
Qed.

(** A member that lacks a discarded record is in an earlier epoch, so the snapshot has all that it has discarded. *)
Lemma catches_up C i j r : member w i -> member w j -> has w j r -> ~ has w i r ->
  In r (sendable (nodes w j)) \/ has (after C w i (Install (nodes w j))) i r.
Proof.
  intros Mi Mj Has Lacks. pose proof (proj1 (has_iff G w j r holds) Has) as (Hr & Held & Unskipped).
  destruct (counts_dec (discarded (nodes w j)) r) as [Discarded|];
    [right|left; now apply (in_sendable _ _ _ _ (own j))].
  pose proof (has_counted i r Hr (member_keeps j r Mj Has)) as Counted.
  destruct (discarded_cases j i r Mi Hr Discarded) as [|Cut]; [tauto|].
  destruct (le_lt_dec (epoch (config (nodes w j))) (epoch (config (nodes w i)))) as [Later|Earlier].
  { elim Lacks. apply Counted. revert Cut. apply counts_le; [now apply shared|now apply has_earlier_cut]. }
  assert (May : may_install (nodes w i) (nodes w j) = true).
  { unfold may_install, covers. rewrite !andb_true_iff, Nat.leb_le, !vleb_spec. pose proof (Nat.lt_le_incl _ _ Earlier).
    splits; auto using has_earlier_gaps.
    - apply (vle_trans _ _ _ _ (O_discarded _ _ _ (own i))), vmax_lub; auto using has_everywhere, has_earlier_cut.
    - rewrite <- (disk_of i), (S_name _ Sound). now apply Mi. }
  unfold has. rewrite nodes_after. cbn [handle]. unfold on_snapshot. cbn [begin state]. rewrite (proj1 Mi), May.
  set (merged := continue_as (nodes w j) (nodes w i)).
  enough (In r (history (apply_stable merged)) \/ In r (blocked (apply_stable merged)))
    by (unfold install_snapshot; now destruct (_ <? _)).
  destruct (stable_history merged) as (l & -> & _ & Moved & _).
  rewrite in_app_iff, or_assoc, <- (in_app_iff l), <- Moved.
  destruct Has; [now left|right; apply in_or_app; auto].
Qed.

Lemma window_is_live i j c : member w j -> is_in_window (config (nodes w j)) (me (nodes w j)) (period c) = true ->
  is_live (config (nodes w i)) (period c) = true.
Proof.
  intros Member%member_current Window. destruct (installed i) as [Latest <-]. rewrite me_is in Window.
  apply (S_window _ Sound j); rewrite ?disk_of; auto.
Qed.

(** A member that would accept a forgotten update has the record that acknowledges it, and so knows it. *)
Lemma forgotten_is_ignored C i j r u : In r (history (nodes w i)) -> ~ In (r_id r) (keys (nodes w i)) -> member w j ->
  u_id u = r_id r -> state (handle C (nodes w j) (Update u)) = nodes w j.
Proof.
  intros Applied Forgotten Member Id.
  destruct (update_outcome C (nodes w j) u) as [| |? ? _ _ Unknown Window]; auto.
  { unfold reply_if_known. destruct (is_finished _ _); [|destruct (timestamp_of _ _)]; auto. }
  rewrite Id in *. pose proof (fun i => window_is_live i j _ Member Window) as Live.
  destruct (O_forgot _ _ _ (own i) r Applied Forgotten) as [[Ended|(a & Ha & All & Acks)] _].
  - now rewrite Live in Ended.
  - pose proof (everywhere_kept i a Ha All). apply (history_all _ _ _ (own i)) in Ha.
    elim (unknown_unacknowledged _ _ _ _ (own j) Unknown (Live j) a); auto using not_skipped, node_settled.
    revert All. apply counts_le; [now apply shared|now apply has_everywhere].
Qed.

(** Garbage collection of the executed operation table is safe: a forgotten update has no further record to apply here,
    and no member records it again. *)
Lemma egc_safe i r : In r (history (nodes w i)) -> ~ In (r_id r) (keys (nodes w i)) ->
  (forall r', recorded w r' -> r_id r' = r_id r -> In r' (history (nodes w i))) /\
  forall C j u, member w j -> u_id u = r_id r -> state (handle C (nodes w j) (Update u)) = nodes w j.
Proof.
  intros Applied Forgotten. split; [|intros C j u; now apply (forgotten_is_ignored C i)].
  intros r' []%recorded_all Id. apply (O_forgot _ _ _ (own i) r); auto using not_skipped, node_settled.
Qed.

(** ** Requests *)
Lemma unfinished G' i (k : work) c : Sim (issued w) (asked w) G' i k -> is_outstanding w c -> is_finished k c = false.
Proof. intros Z [Client Open]. now apply (not_finished G' i k c Z). Qed.

Lemma duplicate_gets_reply i c : is_outstanding w c -> is_known (nodes w i) c = true -> let k := begin (nodes w i) in
  exists t, In (Reply c t) (sent (if is_finished (nodes w i) c then k else reply_if_known c k)).
Proof.
  intros Open%(unfinished G i _ c (holds_begin G w i holds)) Known. unfold reply_if_known. cbn [begin state] in *.
  destruct (known_timestamp _ _ Known Open) as (t & ->). rewrite Open. exists t. now left.
Qed.

Lemma update_response C i u : is_forced (u_op u) = false -> is_outstanding w (u_id u) ->
  (exists t, responds C w i (Update u) (Reply (u_id u) t)) \/
    exists why, responds C w i (Update u) (Refusal (u_id u) why) /\
      (why = LostDependency -> lies_in (gaps (nodes w i)) (u_prev u) = true).
Proof.
  intros Causal Open. unfold responds, react, protocol.
  destruct (update_outcome C (nodes w i) u) as [Known|why k _ Refused _ Reason|first k _ _ _ _ _ Rest _ Replied].
  - left. now apply duplicate_gets_reply.
  - right. exists why. split; [now apply Refused|now intros ->].
  - rewrite Causal in Replied. destruct Replied as (t & Replied). left. exists t.
    now apply (rest_serves C _ _ (Rest _)).
Qed.

Lemma refusal_permitted C i x c why : why <> LostDependency -> responds C w i x (Refusal c why) ->
  may_refuse C w i x c why.
Proof.
  intros Other Refused.
  destruct (others_refuse_nothing _ _ _ _ _ Other Refused) as [(u & ->)|(d & prev & ->)]; cbn [may_refuse].
  2:{ apply (query_refuses _ _ _ _ _ _ Other) in Refused as (-> & -> & Uncovered%vleb_false & New & Full). splits; auto.
      now intros p Waits%(in_map fst). }
  revert Refused. unfold responds, react, protocol.
  destruct (update_outcome C (nodes w i) u) as [|reason k _ Only Unknown Reason|first k _ _ _ _ _ Rest None _].
  - unfold reply_if_known. destruct (is_finished _ _); [easy|]. destruct (timestamp_of _ _); [now intros [[=]|[]]|easy].
  - intros [-> ->]%Only. splits; auto.
    + intros [Started _]. rewrite Started in Unknown. unfold has_expired.
      destruct (is_live _ _) eqn:Live; auto. right. intros r (? & ? & ?)%(has_iff G w i r holds).
      now apply (unknown_unreceived _ _ _ _ (own i)).
    + unfold in_window. rewrite me_is in Reason. destruct reason; auto; [|now rewrite Reason|].
      * intros [Member Stays]. pose proof (S_open _ Sound i (member_current i Member)) as Open. rewrite disk_of in Open.
        unfold is_leaving in Reason. rewrite (member_votes G w i holds Member), Stays, Open in Reason. now intuition.
      * destruct (is_forced _); auto. destruct Reason as [[?%vleb_false ?]|]; auto.
  - now intros []%(rest_refuses_nothing C _ _ _ _ (Rest _) Other)%None.
Qed.

Lemma update_reply C i u : accepts_updates w i -> in_window w i (u_id u) -> is_forced (u_op u) = false ->
  is_outstanding w (u_id u) -> within (u_prev u) (value_ts (nodes w i)) -> ~ has_seen_lost w (u_prev u) ->
  length (sendable (nodes w i)) < log_max -> exists t, responds C w i (Update u) (Reply (u_id u) t).
Proof.
  intros Accepts Window Causal Open Covered Whole Room%Nat.lt_nge.
  destruct (update_response C i u Causal Open) as [|(why & Refused & Lost)]; auto.
  assert (Other : why <> LostDependency) by (intros ?%Lost; apply Whole; now exists i).
  apply (refusal_permitted _ _ _ _ _ Other) in Refused as (_ & _ & Reason).
  rewrite Causal in Reason. destruct why; try tauto. exfalso. revert Reason.
  apply Nat.le_ngt, (vle_trans width _ _ _ Covered (X_behind _ _ (own i))).
  pose proof (listed_lt _ _ (proj2 (proj1 Accepts) i (le_n _))). unfold width. lia.
Qed.

(** A replica owes no reply once the period has ended, or it has left. Both are final. *)
Definition is_excused (k : work) (c : request_id) : Prop :=
  started k = true /\ (is_live (config k) (period c) = false \/ is_voter k = false).

Lemma stays_excused A B i (k k' : work) c : Sim (issued w) (asked w) A i k -> Sim (issued w) (asked w) B i k' ->
  Extends i A B -> is_excused k c -> is_excused k' c.
Proof.
  intros Z Z' E. unfold is_excused, is_voter. rewrite <- (L_disk _ _ _ _ _ Z), <- (L_disk _ _ _ _ _ Z').
  pose proof (model_sound _ (I_runs _ _ Z)) as SA. pose proof (model_sound _ (I_runs _ _ Z')) as SB.
  intros [Started Excuse]. destruct (W_started _ _ _ E i Started) as (Started' & _ & Later).
  destruct (S_installed _ SA i) as [LatestA Old], (S_installed _ SB i) as [LatestB New].
  rewrite <- (W_chosen _ _ _ E _ LatestA) in Old. rewrite Started', (S_name _ SB), <- New.
  rewrite Started, (S_name _ SA), <- Old in Excuse. rewrite <- !not_true_iff_false in *. split; auto.
  destruct Excuse as [Ended|Left]; [left; contradict Ended|right; contradict Left].
  - revert Ended. now apply (S_chain _ SB).
  - destruct (S_started _ SA i Started) as (x & Before & Listed). rewrite <- (W_chosen _ _ _ E) in Listed by lia.
    now apply (S_once _ SB x _ _ i (conj Before Later)).
Qed.

Lemma requester_started A i (k : work) c : Sim (issued w) (asked w) A i k -> owes_reply k c -> started k = true.
Proof.
  intros Z (u & Waits & _). destruct (is_voter k) eqn:Voter; [now apply andb_true_iff in Voter|].
  now destruct (L_idle _ _ _ _ _ Z Voter) as (_ & Empty & _); rewrite Empty in Waits.
Qed.

Definition has_responded (k : work) (c : request_id) : Prop :=
  (exists t, In (Reply c t) (sent k)) \/ In (Refusal c LostDependency) (sent k).

Lemma keeps_request C i x c A (k k' : work) : is_plain x -> is_outstanding w c -> Sim (issued w) (asked w) A i k ->
  Arrived (issued w) (asked w) A i x -> owes_reply k c -> actions C x k k' ->
  owes_reply k' c \/ has_responded k' c \/ is_excused k' c.
Proof.
  intros Plain Open Z Input Owes.
  assert (Step : forall k1 k2 : work, actions C x k k1 -> data_action C x k1 k2 \/ consensus_action C x k1 k2 ->
    owes_reply k1 c \/ has_responded k1 c \/ is_excused k1 c ->
    owes_reply k2 c \/ has_responded k2 c \/ is_excused k2 c); [|induction 1; eauto].
  intros k1 k2 Before Action. assert (One : actions C x k1 k2) by (destruct Action; eauto using no_action, then_data,
    then_consensus).
  destruct (actions_do C x A i k k1 Z Input Before) as (A1 & E1 & Z1).
  apply (arrived_later i A A1 (I_runs _ _ Z) (I_runs _ _ Z1) E1) in Input.
  destruct (actions_do C x A1 i k1 k2 Z1 Input One) as (A2 & E2 & Z2).
  pose proof (stays_excused A1 A2 i k1 k2 c Z1 Z2 E2) as Final.
  intros [Waits|[Responded|]]; auto.
  2:{ right; left. destruct Responded as [[t ?]|]; [left; exists t|right];
      now apply (actions_serve C x Plain _ _ One). }
  pose proof (requester_started A1 i k1 c Z1 Waits) as Started.
  destruct (is_live (config k1) (period c)) eqn:Live; [|right; right; apply Final; split; auto].
  destruct (action_keeps_request C x Plain k1 k2 c Action Waits (unfinished A1 i k1 c Z1 Open) Live) as [|[|[|]]];
    unfold has_responded; auto.
  right; right. split; auto. rewrite <- (L_disk _ _ _ _ _ Z2). apply (W_started _ _ _ E2).
  now rewrite (L_disk _ _ _ _ _ Z1).
Qed.

Lemma forced_response C i x u : arrives w i x -> is_outstanding w (u_id u) ->
  x = Update u \/ update_waits w i (u_id u) /\ ~ drops x (u_id u) ->
  let c := u_id u in let w' := after C w i x in
  (exists t, responds C w i x (Reply c t)) \/ (exists why, responds C w i x (Refusal c why)) \/ update_waits w' i c \/
  has_expired w' i c \/ ~ member w' i.
Proof.
  intros Arrives Open Case c w'. pose proof (holds_begin G w i holds) as Z.
  pose proof (holds_arrived G w i x holds Arrives) as Input. set (k := handle C (nodes w i) x).
  enough ((exists why, In (Refusal c why) (sent k)) \/ owes_reply k c \/ has_responded k c \/ is_excused k c)
    as [|[|[[|]|[_ [|Left]]]]]; unfold update_waits, has_expired, w'; rewrite ?nodes_after; eauto.
  { do 4 right. destruct (holds_after C G w i x holds Arrives) as (G' & _ & H').
    intros Voter%(member_votes G' _ i H'). rewrite nodes_after in Voter. fold k in Voter. congruence. }
  destruct Case as [->|[Waits Stays]].
  - unfold k. destruct (update_outcome C (nodes w i) u) as [Known|why k' _ Refused|first k' _ _ _ _ Start Rest _ Taken].
    + right; right; left; left. now apply duplicate_gets_reply.
    + left. exists why. now apply Refused.
    + right. destruct (is_forced (u_op u)).
      * destruct (actions_do C _ G i _ _ Z Input Start) as (A & _ & Z1).
        now apply (keeps_request C i ConsensusTimer c A first).
      * destruct Taken as (t & Replied). right; left; left. exists t. now apply (rest_serves C _ _ (Rest _)).
  - right. rewrite effective_started in Input by exact (requester_started G i _ c Z Waits).
    pose proof (fun Plain => keeps_request C i x c G _ k Plain Open Z Input Waits (handle_acts C x _)) as Plain.
    destruct x; try exact (Plain I); try (now elim Stays); left; unfold k; cbn [handle].
    + unfold on_query. destruct (lies_in _ _); auto. destruct (covers _ _); auto.
      destruct (_ && _); auto. unfold owes_reply.
      cbn [set_waiting state requests]. now rewrite state_pull_missing.
    + destruct Waits as (v & Waits & Id). exists v. split; auto. apply in_remove_id. split; auto.
      now rewrite <- Id in Stays.
Qed.

Lemma holds_safe : reachable w -> safe w.
Proof.
  intros Reachable. constructor.
  - intros e e' r _. apply session.
  - exact answer_explained.
  - exact reply_recorded.
  - exact record_kept.
  - intros i Member. split; [|now apply member_sees_no_loss]. intros r Has.
    now rewrite (lost_iff G w r holds), (member_keeps i r).
  - intros C i c prev Lost. split; [unfold react, protocol; cbn [handle]; unfold on_query; cbn [begin state]|].
    + now rewrite Lost.
    + intros [_ Outside]%(L_waiting _ _ _ _ _ (H_local _ _ _ _ holds i)). cbn [snd] in Outside. congruence.
  - intros C i u Lost. unfold react, protocol. cbn [handle]. unfold on_update, reply_if_known. cbn [begin state].
    rewrite Lost. now repeat match goal with |- context [match ?x with _ => _ end] => destruct x end.
  - exact update_reply.
  - intros C i u Causal Open. destruct (update_response C i u Causal Open) as [|(why & ? & _)]; eauto.
  - exact forced_response.
  - intros C i c prev Covered%(vleb_spec width) Whole. unfold responds, react, protocol. cbn [handle].
    unfold on_query, covers. cbn [begin state]. destruct (lies_in _ _) eqn:Lost; [elim Whole; now exists i|].
    rewrite Covered. eexists _, _. now left.
  - intros C i c prev. unfold query_waits. rewrite nodes_after. apply query_response.
  - intros i c prev Waits. split; [apply (vleb_false width), (reachable_patient w i Reachable _ Waits)|].
    intros C x. unfold query_waits. rewrite nodes_after. now apply handle_keeps_query.
  - intros C i x c why Refused. destruct why; auto; right; now apply refusal_permitted.
  - intros c (i & prev & Lost & Source)%sent_means. exists prev. now rewrite (seen_lost_iff G w prev holds).
  - intros i. apply settled_explains, node_settled.
  - intros C i x. exact (step_progresses C G w i x holds).
  - intros i r [Hr _]%(has_iff G w i r holds). now apply record_origin.
  - exact one_order.
  - intros r r' [Hr _]%recorded_all [Hr' _]%recorded_all. now apply shared.
  - intros i j r r' [Hr _]%(has_iff G w i r holds) [Hr' _]%(has_iff G w j r' holds). now apply shared.
  - exact values_agree.
  - intros C i j x. exact (step_keeps_member C G w i j x holds).
  - intros i j Same. now rewrite <- (proj2 (installed i)), Same, (proj2 (installed j)).
  - intros i j r Member Applied Gone. pose proof (history_all _ _ _ (own i) Applied) as Hr.
    destruct (O_kept _ _ _ (own i) r Applied) as [|[[]|]%(discarded_cases i j r Member Hr)]; [easy| |now right].
    left. eauto using has_counted, everywhere_kept.
  - exact catches_up.
  - exact egc_safe.
Qed.
End World.

Theorem all_safe (w : world) : reachable w -> safe w.
Proof. intros Reachable. destruct (reachable_holds w Reachable) as (G & holds). now apply (holds_safe w G). Qed.

(** The records of a reachable world are well formed, and those of one update differ only in their timestamps. Proofs
    about particular services need both facts. *)
Theorem records_are_regular (w : world) : reachable w -> exists all, (forall i r, has w i r -> In r all) /\
  (forall r, In r all -> well_formed r) /\
  forall r r', In r all -> In r' all -> r_id r = r_id r' -> r_op r = r_op r' /\ r_prev r = r_prev r'.
Proof.
  intros (G & holds)%reachable_holds. pose proof (S_shared _ (holds_sound G w holds)) as shared. exists (all G).
  splits; [intros i r; apply (has_iff G w i r holds)|apply shared|]. intros r r' Hr Hr' Id.
  destruct (Nat.eq_dec (r_origin r) sequencer); [now rewrite (G_outcome _ shared r r')|].
  destruct (record_origin w G holds r Hr) as [(u & Issued & Same & Stems)|(_ & ? & _)]; [|contradiction].
  destruct (record_of w G holds u r' Issued Hr') as [_ Stems']; [congruence|].
  destruct (is_forced (u_op u)); intuition congruence.
Qed.

(** The paper compares dependencies with the replica timestamp, and the textbook with the value timestamp. In their
    setting, with fixed members and only causal updates of honest clients, both tests agree between a replica's steps.
    *)
Theorem replica_test_is_value_test (w : world) i u : reachable w -> honest w ->
  (forall j, epoch (config (nodes w j)) = 0) -> (forall r, recorded w r -> r_origin r <> sequencer) ->
    In u (issued w) ->
  within (u_prev u) (replica_ts (nodes w i)) -> within (u_prev u) (value_ts (nodes w i)).
Proof.
  intros (G & holds)%reachable_holds Honest Fixed Causal. destruct (node_settled w G holds i) as (X & Rests & _).
  assert (First : latest G = 0).
  { destruct (latest_entered G w holds) as (j & Latest).
    now rewrite <- (S_numbered _ (holds_sound G w holds) _ (le_n _)), <- Latest. }
  assert (Gapless : all_gaps G = []).
  { unfold all_gaps, gaps_until. rewrite First. cbn. rewrite app_nil_r. clear First X.
    induction (I_runs _ _ holds) as [|y j y' R IH Step]; auto.
    now rewrite (W_chosen _ _ _ (step_grows _ _ _ R Step)) by lia. }
  induction u as [u IH] using (induction_ltof1 _ (fun u : update => vsum width (u_prev u))).
  intros Issued Received k Hk.
  (* An honest client has this entry from a record [d] that lies within its dependencies. *)
  destruct (proj1 (Honest u Issued) k Hk) as [->|(c & t & Sent & Merged & <-)]; [lia|].
  assert (Generated : generated (all G) (all_gaps G) t).
  { destruct Sent as [(j & Generated & _)%(sent_means w G holds)|(v & Answered%(sent_means w G holds))]; auto.
    destruct Answered as (j & _ & s & _ & (Y & _ & Known) & _ & <-). generalize (X_generated _ _ Y).
    apply generated_incl; [intros r; now apply history_all|now intros a []%Known]. }
  rewrite Gapless in Generated. destruct (Generated k Hk) as [->|[(d & Hd & Within & <-)|(a & [] & _)]]; [lia|].
  pose proof (vle_trans _ _ _ _ Within Merged) as Before.
  pose proof (G_wf _ (S_shared _ (holds_sound G w holds)) d Hd) as Wf.
  apply (X_covered _ _ X); auto. pose proof (vle_trans _ _ _ _ Before Received) as Counted.
  assert (Kept : is_skipped (all_gaps G) d = false) by now rewrite Gapless.
  destruct (has_counted w G holds i d Hd Kept (covers_counts _ _ Wf Counted)) as [|Blocked]; auto.
  (* The replica has [d]. It cannot be blocked, because its smaller dependencies are applied by induction. *)
  elim (Rests d Blocked). destruct (I_records _ _ holds d Hd) as [(p & s & j & n & Hp & _ & Entry & Barrier &
    Stamp)|Forced].
  2:{ destruct Forced as (x & b & l & (s & decided & _ & Batch)%(chosen_may_be_proposed G x _ holds) & (l1 & l2 &
        Split)%in_split).
      cbn [snd] in Batch. rewrite Batch in Split. apply sequence_split in Split.
      now elim (Causal d); [apply (recorded_iff G w d holds)|]. }
  destruct Barrier as [->|[Reconfigured _]]; [|lia].
  assert (Prev : u_prev p = r_prev d) by now rewrite Stamp.
  apply (vle_trans _ _ (u_prev p)).
  - rewrite Stamp. intros o Ho. unfold awaited, stamp. cbn [r_ts r_origin r_prev]. rewrite !get_vset by assumption.
    destruct (Nat.eqb_spec o j) as [->|]; auto. destruct (Nat.eqb_spec o sequencer) as [->|]; auto.
  - destruct Wf as (Origin & Below & Less).
    apply IH; auto; unfold ltof; rewrite Prev; [|exact (vle_trans _ _ _ _ Below Counted)].
    eapply Nat.lt_le_trans; [now apply (vsum_lt _ _ _ _ Below Origin)|now apply vsum_mono].
Qed.
End Safety.
