(** Describes what happens when one replica applies its stable records. [apply_stable] repeats [execute] for the stable
    record with the lowest rank. Each such step keeps the invariant [Executes], because the dependencies of a record
    have a lower rank than the record. The lemmas take the list [all] of all records as fixed. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica ReplicaInvariant ReplicaFacts.

Lemma pick_spec {A} (f : A -> bool) (lt : A -> A -> bool) (weight : A -> nat) :
  (forall x y, if lt x y then weight x <= weight y else weight y <= weight x) ->
  forall l, match pick f lt l with
  | None => forall y, In y l -> f y = false
  | Some (x, rest) => Permutation l (x :: rest) /\ f x = true /\ forall y, In y l -> f y = true -> weight x <= weight y
  end.
Proof.
  intros Order. induction l as [|a l IH]; simpl; [easy|]. destruct (pick f lt l) as [[x rest]|].
  - destruct IH as (Pm & Fx & Least). specialize (Order a x).
    destruct (f a) eqn:Fa; [destruct (lt a x)|]; simpl; splits; auto; try (rewrite Pm; apply perm_swap);
      intros y [<-|H] Fy; try specialize (Least y H Fy); congruence || lia.
  - destruct (f a) eqn:Fa; [splits; auto|]; intros y [<-|H%IH]; auto. congruence.
Qed.

Lemma snoc_split {A} (h l1 l2 : list A) r x :
  h ++ [r] = l1 ++ x :: l2 -> h = l1 /\ r = x \/ exists l, h = l1 ++ x :: l.
Proof.
  destruct l2 as [|y l _] using rev_ind; [auto using app_inj_tail|].
  rewrite app_comm_cons, app_assoc. intros [-> _]%app_inj_tail. eauto.
Qed.

Lemma has_id_ext c l l' : (In c l <-> In c l') -> has_id c l = has_id c l'.
Proof. rewrite <- !has_id_spec. apply eq_true_iff_eq. Qed.

Section Execution.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** Record [r] is stable, and no stable record has a lower rank. The other blocked records are [rest]. *)
Definition is_next (s : replica) (r : record) (rest : list record) : Prop :=
  Permutation (blocked s) (r :: rest) /\ vle (awaited r) (value_ts s) /\
  forall x, In x (blocked s) -> vle (awaited x) (value_ts s) -> vsum width (r_prev r) <= vsum width (r_prev x).

(** ** The fields that execution keeps or extends *)

Lemma pick_stable (s : replica) :
  match pick (is_stable (value_ts s)) before_in_rank (blocked s) with
  | None => is_settled s
  | Some (r, rest) => is_next s r rest
  end.
Proof.
  pose proof (pick_spec (is_stable (value_ts s)) before_in_rank (fun r => vsum width (r_prev r))) as H.
  lapply H; [clear H; intros H; specialize (H (blocked s))|].
  - destruct (pick _ _ _) as [[r rest]|]; [|intros r Hr%H; now apply vleb_false].
    destruct H as (Pm & St%vleb_spec & Least). repeat split; auto. intros x Hx Sx%vleb_spec. auto.
  - intros a b. unfold before_in_rank. cbv zeta. generalize (vsum width (r_prev a)), (vsum width (r_prev b)).
    intros x y. destruct (Nat.ltb_spec x y), (Nat.eqb_spec x y), (_ || _ && (_ <? _)); simpl; lia.
Qed.

(** What each single execution keeps, [apply_stable] keeps. *)
Lemma stable_ind (Q : replica -> Prop) : (forall s r rest, Q s -> is_next s r rest -> Q (execute s r rest)) ->
  forall s, Q s -> Q (apply_stable s).
Proof.
  intros Step s. unfold apply_stable. generalize (length (blocked s)). intros n. revert s.
  induction n as [|n IH]; intros s H; [exact H|]. cbn [apply_times]. pose proof (pick_stable s).
  destruct (pick _ _ _) as [[r rest]|]; auto.
Qed.

Lemma stable_replica_ts (s : replica) : replica_ts (apply_stable s) = replica_ts s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_table (s : replica) : table (apply_stable s) = table s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_everywhere (s : replica) : everywhere (apply_stable s) = everywhere s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_discarded (s : replica) : discarded (apply_stable s) = discarded s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_watermarks (s : replica) : watermarks (apply_stable s) = watermarks s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_gaps (s : replica) : gaps (apply_stable s) = gaps s.
Proof. pattern (apply_stable s). now apply stable_ind. Qed.

Lemma stable_value_ts (s : replica) : vle (value_ts s) (value_ts (apply_stable s)).
Proof.
  pattern (apply_stable s). apply stable_ind; [|apply vle_refl]. intros a r rest H _.
  eapply vle_trans; [exact H|apply vle_vmax_l].
Qed.

Lemma keys_execute (s : replica) r rest c : In c (keys (execute s r rest)) <-> In c (keys s) \/ r_id r = c.
Proof.
  unfold keys. cbn [execute executed]. unfold note_executed. destruct (has_id _ _) eqn:E; [|simpl; tauto].
  apply has_id_spec in E. rewrite map_map, (map_ext _ fst); [intuition congruence|].
  intros p. now destruct (same_id _ _).
Qed.

Lemma stable_history (s : replica) : exists l, history (apply_stable s) = history s ++ l /\
  applied (apply_stable s) = rev l ++ applied s /\ Permutation (blocked s) (l ++ blocked (apply_stable s)) /\
  forall c, In c (keys (apply_stable s)) <-> In c (keys s) \/ In c (map r_id l).
Proof.
  pattern (apply_stable s). apply stable_ind; [|exists []; rewrite app_nil_r; simpl; intuition].
  intros a r rest (l & H & A & B & K) [Pm _]. exists (l ++ [r]). cbn [execute history applied blocked]. splits.
  - now rewrite H, app_assoc.
  - now rewrite A, rev_unit.
  - now rewrite B, Pm, <- app_assoc.
  - intros c. rewrite keys_execute, K, map_app, in_app_iff. simpl. tauto.
Qed.

Lemma stable_settled (s : replica) : is_settled (apply_stable s).
Proof.
  unfold apply_stable. remember (length (blocked s)) as n eqn:E. revert s E. induction n as [|n IH]; intros s E.
  - intros r. simpl. now destruct (blocked s).
  - cbn [apply_times]. pose proof (pick_stable s) as H. destruct (pick _ _ _) as [[r rest]|]; [|exact H].
    destruct H as [H%Permutation_length _]. apply IH. simpl in *. lia.
Qed.

(** ** Execution keeps the invariant *)

Lemma history_all all (s : replica) r : Executes all s -> In r (history s) -> In r all.
Proof. intros X H. apply X, in_or_app. now left. Qed.

Lemma blocked_all all (s : replica) r : Executes all s -> In r (blocked s) -> In r all.
Proof. intros X H. apply X, in_or_app. now right. Qed.

Lemma history_once all (s : replica) : Executes all s -> NoDup (history s).
Proof. now intros [N _]%X_once%nodup_app. Qed.

Lemma keys_history all (s : replica) c : Executes all s -> In c (keys s) -> In c (map r_id (history s)).
Proof. intros X ([d t] & <- & H)%in_map_iff. now apply (X_rows _ _ X) in H. Qed.

Lemma replay_snoc h (r : record) : forall seen (v : Val), replay seen v (h ++ [r]) =
  (if has_id (r_id r) (map r_id h ++ seen) then merge_duplicate else apply)
    (r_id r) (r_op r) (r_prev r) (r_ts r) (replay seen v h).
Proof.
  induction h as [|a h IH]; intros seen v; simpl; [now destruct (has_id _ _)|].
  destruct (has_id (r_id a) seen) eqn:E; rewrite IH; erewrite has_id_ext; try reflexivity; simpl; rewrite !in_app_iff.
  - apply has_id_spec in E. intuition congruence.
  - simpl. tauto.
Qed.

Lemma in_note_executed c t rows d u : In (d, u) (note_executed c t rows) ->
  d <> c /\ In (d, u) rows \/
  d = c /\ ((exists old, In (c, old) rows /\ u = vmax width old t) \/ ~ In c (map fst rows) /\ u = t).
Proof.
  unfold note_executed. destruct (has_id c (map fst rows)) eqn:M.
  - intros ([e old] & E & H)%in_map_iff. simpl in E. destruct (same_id c e) eqn:Q; injection E as <- <-.
    + apply same_id_spec in Q as <-. eauto 6.
    + left. split; [intros ->; now rewrite same_id_refl in Q|exact H].
  - apply has_id_false in M. intros [[= <- <-]|H]; [auto|]. left. split; [|exact H].
    intros ->. now apply (in_map fst) in H.
Qed.

(** No dependency of the next record is blocked, because it would be stable too, and have a lower rank. *)
Lemma next_is_first (s : replica) r rest d : is_next s r rest -> well_formed r -> well_formed d ->
  vle (r_ts d) (r_prev r) -> vle (r_ts d) (value_ts s) /\ ~ In d (blocked s).
Proof.
  intros (_ & Stable & Least) Wr W Before.
  pose proof (vle_trans _ _ _ _ Before (vle_trans _ _ _ _ (prev_awaited r Wr) Stable)) as Covered.
  split; [exact Covered|]. intros B. specialize (Least d B (vle_trans _ _ _ _ (awaited_ts d W) Covered)).
  apply vsum_mono in Before. destruct W as (O & Le & Lt). pose proof (vsum_lt _ _ _ _ Le O Lt). lia.
Qed.

Lemma next_in_order all (s : replica) r rest d : Shared all -> Executes all s -> is_next s r rest -> In d all ->
  is_skipped (gaps s) d = false -> vle (r_ts d) (r_prev r) -> In d (history s).
Proof.
  intros G X Next Hd Kept Before. destruct (next_is_first s r rest d) as [Covered Unblocked]; auto using (G_wf _ G).
  { apply G, (blocked_all _ _ _ X). rewrite (proj1 Next). now left. }
  destruct (in_app_or (history s) (blocked s) d); [|assumption|contradiction].
  apply X. splits; auto. apply covers_counts; [now apply G|]. apply (vle_trans _ _ _ _ Covered), X.
Qed.

Lemma executes_next all (s : replica) r rest :
  Shared all -> Executes all s -> is_next s r rest -> Executes all (execute s r rest).
Proof.
  intros G X Next. pose proof Next as (Pm & Stable & _).
  assert (Blocked : In r (blocked s)) by (rewrite Pm; now left).
  assert (Same : Permutation (history s ++ blocked s) ((history s ++ [r]) ++ rest)) by now rewrite Pm, <- app_assoc.
  assert (Old : forall v, generated (history s) (gaps s) v -> generated (history s ++ [r]) (gaps s) v).
  { intros v. apply generated_incl; auto using incl_appl, incl_refl. }
  assert (New : generated (history s ++ [r]) (gaps s) (r_ts r)) by apply generated_ts, in_elt.
  assert (Left : forall t u v, vle t u -> vle t (vmax width u v)) by eauto using vle_trans, vle_vmax_l.
  pose proof (vle_vmax_r width) as Right.
  constructor; cbn [execute history blocked replica_ts value_ts value gaps].
  - apply X.
  - intros a [Origin End]%(X_gaps _ _ X). rewrite get_vmax by (unfold width; lia). lia.
  - intros x. rewrite <- Same. apply X.
  - rewrite <- Same. apply X.
  - apply vmax_lub; [apply X|]. apply ts_covered; [apply (vle_trans _ _ _ _ Stable), X|]. apply X, in_or_app. now right.
  - intros x [H|[<-|[]]]%in_app_or; [now apply Left, X|apply Right].
  - apply generated_vmax; [apply Old, X|exact New].
  - intros l1 x l2 [[<- <-]|[l E]]%snoc_split; [eauto using next_in_order|exact (X_ordered _ _ X _ _ _ E)].
  - intros l1 x l2 [[<- <-]|[l E]]%snoc_split; [eauto using X_generated|exact (X_stable _ _ X _ _ _ E)].
  - rewrite replay_snoc, <- (X_value _ _ X), app_nil_r. erewrite has_id_ext; [reflexivity|].
    split; [apply (keys_history _ _ _ X)|now apply X].
  - intros c t H. rewrite map_app, in_app_iff.
    apply in_note_executed in H as [[N H]|[-> [(old & H & ->)|[N ->]]]];
      try apply (X_rows _ _ X) in H as (A & B & C & D); splits; simpl; auto using generated_vmax, vmax_lub.
    + intros x [H|[<-|[]]]%in_app_or E; [auto|congruence].
    + intros x [H|[<-|[]]]%in_app_or E; auto.
    + intros x [H|[<-|[]]]%in_app_or E; [|apply vle_refl]. destruct N. apply X; [exact Blocked|].
      rewrite <- E. now apply in_map.
  - intros x H. rewrite keys_execute, map_app, in_app_iff. intros [E|[E|[]]]; [left|now right].
    apply X; [rewrite Pm; now right|exact E].
Qed.

Lemma executes_stable all (s : replica) : Shared all -> Executes all s -> Executes all (apply_stable s).
Proof. intros G. apply stable_ind. intros. now apply executes_next. Qed.

(** ** Consequences of the invariant *)

Lemma gap_passed all (s : replica) a : Executes all s -> In a (gaps s) ->
  gap_end a <= get (replica_ts s) (gap_origin a).
Proof. intros X [Origin End]%(X_gaps _ _ X). rewrite End. apply X. unfold width. lia. Qed.

Lemma skipped_counts all (s : replica) (r : record) : Executes all s -> is_skipped (gaps s) r = true ->
  counts (replica_ts s) r.
Proof. intros X (a & H%(gap_passed _ _ _ X) & E & N)%is_skipped_spec. unfold counts. rewrite <- E. lia. Qed.

(** Between the steps of a replica, its history has exactly the records that its value timestamp covers, except
    the skipped ones. *)
Lemma history_covered all (s : replica) : Shared all -> Executes all s -> is_settled s ->
  forall r, In r (history s) <-> In r all /\ vle (r_ts r) (value_ts s) /\ is_skipped (gaps s) r = false.
Proof.
  intros G X Settled r. split; [intros H; splits; [| |apply X]; eauto using history_all, X_covered, in_or_app|].
  intros (H & V & Kept). pose proof (G_wf _ G r H) as W.
  destruct (in_app_or (history s) (blocked s) r) as [|B]; [|assumption|].
  - apply X. eauto 7 using covers_counts, vle_trans, X_behind.
  - destruct (Settled r B). eauto using vle_trans, awaited_ts.
Qed.

Lemma in_positions (l : list record) n :
  In n (positions l) <-> exists r, In r l /\ r_origin r = sequencer /\ r_seq r = n.
Proof.
  unfold positions. rewrite in_map_iff. split; intros (r & H); exists r; rewrite filter_In, Nat.eqb_eq in *; tauto.
Qed.

(** A history has the forced updates in the order of their positions, without a gap. *)
Lemma history_positions all (s : replica) : Shared all -> Executes all s ->
  positions (history s) = seq 1 (get (value_ts s) sequencer).
Proof.
  intros G X. pose proof sequencer_lt as Entry.
  assert (NoGap : forall n a, In a (gaps s) -> gap_origin a = sequencer -> gap_end a <= n).
  { intros n a [Origin _]%(X_gaps _ _ X). unfold sequencer. lia. }
  (* In each prefix, no timestamp counts more forced updates than the prefix has. *)
  assert (Prefix : forall k l, history s = k ++ l ->
    exists n, positions k = seq 1 n /\ forall r, In r k -> get (r_ts r) sequencer <= n).
  { induction k as [|r k IH] using rev_ind; intros l E; [now exists 0|]. rewrite <- app_assoc in E.
    destruct (IH _ E) as (n & T & B), (X_stable _ _ X k r l E) as (v & V & Le).
    pose proof (generated_bound _ _ _ _ _ Entry V B (NoGap _)) as Bound. specialize (Le _ Entry).
    unfold awaited in Le. rewrite get_vset, Nat.eqb_sym in Le by assumption.
    pose proof (fun x => history_all _ _ x X) as A. pose proof (history_once _ _ X) as N. rewrite E in A, N.
    assert (Hr : In r all) by apply A, in_elt. unfold positions. rewrite filter_app, map_app. fold (positions k).
    rewrite T. cbn [filter]. destruct (Nat.eqb_spec (r_origin r) sequencer) as [Q|Q].
    2:{ exists n. split; [apply app_nil_r|]. intros x [H|[<-|[]]]%in_app_or; [auto|lia]. }
    assert (Free : ~ In (r_seq r) (positions k)).
    { intros (x & Hx & Ox & Sx)%in_positions. apply (NoDup_remove_2 _ _ _ N).
      rewrite <- (G_number _ G x r); auto using in_or_app. congruence. }
    assert (Sq : r_seq r = S n) by (pose proof (G_next _ G r Hr Q); rewrite T, in_seq in Free; rewrite Q in Le; lia).
    exists (S n). rewrite seq_S. cbn [map]. rewrite Sq. split; [reflexivity|].
    intros x [H|[<-|[]]]%in_app_or; [auto|now rewrite <- Sq, <- Q]. }
  destruct (Prefix _ [] (app_nil_end _)) as (n & T & B). rewrite T. f_equal.
  apply Nat.le_antisymm; [|exact (generated_bound _ _ _ _ _ Entry (X_generated _ _ X) B (NoGap _))].
  destruct n as [|n]; [lia|]. assert (H : In (S n) (positions (history s))) by (rewrite T, in_seq; lia).
  apply in_positions in H as (r & Hr & Q & <-). unfold r_seq. rewrite Q. now apply (X_covered _ _ X).
Qed.

(** The timestamp in a reply covers a record of the update, and comes from received records and passed gaps. *)
Lemma timestamp_of_spec all (s : replica) c t : Executes all s -> timestamp_of s c = Some t ->
  generated (history s ++ blocked s) (gaps s) t /\
  exists r, In r (history s ++ blocked s) /\ r_id r = c /\ vle (r_ts r) t.
Proof.
  intros X. unfold timestamp_of. fold (stamps s c).
  assert (H : forall u, In u (stamps s c) -> generated (history s ++ blocked s) (gaps s) u /\
    exists r, In r (history s ++ blocked s) /\ r_id r = c /\ vle (r_ts r) u).
  { intros u [(r & H & E & <-)|((r & E & H)%in_map_iff & B & _ & D)%(X_rows _ _ X)]%in_stamps.
    - split; [apply generated_ts|exists r]; auto using in_or_app, vle_refl.
    - split; [revert D; apply generated_incl|exists r]; auto using in_or_app, incl_appl, incl_refl. }
  destruct (stamps s c) as [|u l]; [easy|]. intros [= <-]. revert u H.
  induction l as [|v l IH]; intros u H; [apply H, in_eq|]. apply IH. intros x [<-|Hx]; [|apply H; simpl; auto].
  destruct (H u) as (Gu & r & ? & ? & ?), (H v) as [Gv _]; simpl; auto.
  split; [now apply generated_vmax|]. exists r. eauto using vle_trans, vle_vmax_l.
Qed.
End Execution.
