(** Each state of [Model] is [sound], and each step only [grows] it. Both follow from the invariant [Good], with the
    configurations that consensus has chosen as its plan. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant ReplicaFacts Execution Logs.
From Chinwag Require Import ConfigurationFacts Model Members Gaps Everywhere ModelInvariant.

Section ModelHolds.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation model := (@model Op Val).

(** ** Growth *)

Lemma grows_refl i (y : model) : grows i y y.
Proof. constructor; auto using incl_refl, vle_refl. Qed.
Lemma grows_trans i (a b c : model) : grows i a b -> grows i b c -> grows i a c.
Proof.
  intros [All Fresh ? ? ? Chosen Passed ? Others Started] [? Fresh' ? ? ? Chosen' Passed' ? Others' Started'].
  constructor; eauto using incl_tran, Nat.le_trans.
  - intros r [|[Wf Above]]%Fresh'; auto. right. split; auto.
  - intros x X. rewrite Chosen', Chosen by lia. reflexivity.
  - intros s Counts Old. apply Passed'; auto. revert Counts. now apply counted_incl.
  - intros p N. now rewrite Others', Others.
  - intros p ((? & ? & ?)%Started' & ? & ?)%Started. eauto using vle_trans, Nat.le_trans.
Qed.

(** Replica [i] changes its state to [d], and adds the fresh records [new]. *)
Lemma grows_replace (y : model) i d new makers : Shared (all y) -> (forall r, In r new -> fresh (all y) r) ->
  (has_started y i -> started d = true /\ vle (held y i) (replica_ts d) /\ epoch_of y i <= epoch (config d)) ->
  grows i y (mkmodel (replace y i d) (new ++ all y) makers (posts y) (latest y) (chosen y) (offers y)).
Proof.
  intros Sh Fresh Grown. assert (Each : forall p, has_started y p -> let d' := replace y i d p in
    started d' = true /\ vle (held y p) (replica_ts d') /\ epoch_of y p <= epoch (config d')).
  { intros p. cbv zeta. pattern p, (replace y i d p). apply replace_cases; auto using vle_refl. }
  constructor; cbn [now all]; auto using incl_refl, incl_appr, replace_other.
  - intros r [|]%in_app_or; auto.
  - intros p e r R%Sh ((B & Held & _)%Each & Counts & Rest). split; auto. split; auto.
    exact (counts_le _ _ _ R Held Counts).
Qed.

(** A closing leaves out only records that no member has shown. *)
Lemma shown_later plan (y y' : model) p e r : Good plan y -> Good plan y' -> now y' = now y -> posts y' = posts y ->
  latest y' = S (latest y) -> has_shown y p e r -> has_shown y' p e r.
Proof.
  intros Inv Inv' Now Posts Latest (B & Counts & E & Old). pose proof (good_members _ _ Inv) as Mem.
  pose proof (good_members _ _ Inv') as Mem'. unfold has_shown. rewrite Now. splits; auto; [lia|]. intros x X Skipped.
  rewrite (M_plan _ _ Mem') in Skipped by exact X.
  assert (Gone : e < x /\ forall z, pred x <= z <= latest y -> is_listed (plan z) p = false).
  { assert (Earlier : forall z, z <= latest y -> z <= x -> is_skipped (last_gaps (plan z)) r = true ->
      e < x /\ forall z, pred x <= z <= latest y -> is_listed (plan z) p = false).
    { intros z Z Before. rewrite <- (M_plan _ _ Mem z Z). intros [? Gone]%(Old z Z). split; [lia|]. intros z' Z'.
      rewrite <- (M_plan _ _ Mem) by lia. apply Gone. lia. }
    rewrite Latest in X. apply Nat.le_succ_r in X as [| ->]; [now apply (Earlier x)|].
    destruct (M_ends _ _ Mem' (latest y)) as (_ & _ & [[Same _]|[New Confirms]]); [lia| |].
    - apply (Earlier (latest y)); auto. congruence.
    - split; [lia|]. intros z Z. replace z with (latest y) by (cbn in Z; lia). apply not_true_is_false. intros L.
      rewrite New in Skipped. apply is_skipped_spec in Skipped as (a & (o & <- & Lost%in_unclosed)%in_map_iff & Origin &
        ?).
      unfold Confirmed in Confirms. rewrite Posts in Confirms.
      pose proof (confirmed_below plan y Mem o _ p (good_fenced _ _ Inv) Lost Confirms L).
      unfold counts in Counts. cbn [gap_after gap_origin gap_last] in *. subst o. lia. }
  split; [apply Gone|]. intros z Z. rewrite (M_plan _ _ Mem') by lia.
  destruct (le_lt_dec z (latest y)); [apply Gone; lia|]. apply not_true_is_false. intros L.
  destruct (later_member plan y' Mem' (latest y) z p) as [Listed|Later]; rewrite ?Now in *; auto; [lia| |].
  - now rewrite (proj2 Gone) in Listed by lia.
  - pose proof (M_epoch _ _ Mem p). lia.
Qed.

Lemma good_grows plan (y : model) i y' : Good plan y -> Good plan y' -> model_step y i y' -> grows i y y'.
Proof.
  intros Inv Inv' Step. pose proof (good_shared _ _ Inv) as Sh.
  pose proof (fun d => grows_replace y i d [] (made y) Sh (fun r H => match H with end)) as Becomes.
  destruct Step as [u Voter Stays Open Room Unknown Prev Window _ r| | | | | | | | | |p m _ _ May| | | | | |r _ _ Origin
    Fresh Next|];
    try (apply Becomes; intros B; splits; auto; try congruence; try apply vle_refl).
  - assert (Fresh : fresh (all y) r) by now apply (stamp_fresh plan).
    apply (grows_replace y i _ [r]); [auto|now intros x [<-|[]]|]. intros B. splits; auto.
    apply receive_grows, stamp_seq, Fresh.
  - now apply receive_grows.
  - now apply (skip_grows plan).
  - cbn [with_data data]. rewrite stable_replica_ts. apply vle_refl.
  - constructor; cbn [posts]; auto using incl_refl, incl_tl, vle_refl.
  - apply vle_vmax_r.
  - now apply andb_prop in May as [[[X%Nat.leb_le _]%andb_prop _]%andb_prop _].
  - constructor; cbn [offers]; auto using incl_refl, incl_tl, vle_refl.
  - apply (grows_replace y i _ [r]); [auto|now intros x [<-|[]]|]. intros B. splits; auto.
    apply receive_grows. now rewrite Origin.
  - constructor; cbn [latest chosen]; auto using incl_refl, vle_refl.
    + intros x X. destruct (Nat.eqb_spec x (S (latest y))); [lia|reflexivity].
    + intros s Counts Old. pose proof (good_members _ _ Inv') as Mem'.
      apply (passed_exactly plan _ Mem'); auto; [now intros p m []%(post_bounds plan _ Inv')|apply Inv'|].
      intros a [(x & ? & ?)%(in_all_gaps plan y (good_members _ _ Inv)) ?]%Old. split; auto.
      apply (in_all_gaps plan _ Mem'). exists x. cbn [latest]. auto.
    + intros p e r _. now apply (shown_later plan).
Qed.

(** ** The invariant holds in each state *)

Lemma step_chosen (y : model) i y' : model_step y i y' ->
  forall x, x <= latest y -> x <= latest y' /\ chosen y' x = chosen y x.
Proof.
  destruct 1; auto. intros x X. cbn [latest chosen]. destruct (Nat.eqb_spec x (S (latest y))); [lia|auto].
Qed.

Lemma good_always (y : model) :
  runs_to y -> forall plan, (forall x, x <= latest y -> plan x = chosen y x) -> Good plan y.
Proof.
  induction 1 as [founders|y i y' _ IH Step]; intros plan Plan; [apply good_first, Plan, le_n|].
  apply (good_step plan y i); auto. apply IH. intros x [X <-]%(step_chosen _ _ _ Step). auto.
Qed.

Theorem step_grows (y : model) i y' : runs_to y -> model_step y i y' -> grows i y y'.
Proof.
  intros Run Step. apply (good_grows (chosen y')); auto; apply good_always; eauto using at_next.
  now intros x []%(step_chosen _ _ _ Step).
Qed.
Lemma good_chosen (y : model) : runs_to y -> Good (chosen y) y.
Proof. intros Run. now apply good_always. Qed.

Lemma keeps_first (y : model) : runs_to y ->
  exists founders, chosen y 0 = founding founders /\ incl (posts (first_model founders)) (posts y).
Proof.
  induction 1 as [founders|y i y' Run (founders & First & Posts) Step]; exists founders; auto using incl_refl.
  apply (step_grows _ _ _ Run) in Step. rewrite (W_chosen _ _ _ Step) by lia. split; auto.
  apply (incl_tran Posts), Step.
Qed.

Lemma chosen_named (y : model) x : runs_to y -> x <= latest y -> is_named (chosen y x).
Proof.
  intros Run X. destruct (keeps_first y Run) as (founders & First & _).
  apply (plan_continues _ y (good_members _ _ (good_chosen y Run)) 0 x); [lia|]. rewrite First. apply named_founding.
Qed.

(** ** Lost members *)
Section Lost.
Variable y : model.
Hypothesis Inv : Good (chosen y) y.
Let Mem := good_members _ _ Inv.
Let Cuts := held_cut _ y Inv.
Let Post_cuts p m Post := proj1 (post_bounds _ y Inv p m Post).

Lemma has_holder r : In r (all y) -> (exists p, current y p /\ counts (held y p) r) \/
  is_unclosed (chosen y (latest y)) (r_origin r) = true \/ is_skipped (all_gaps y) r = true.
Proof.
  intros R. pose proof (G_wf _ (good_shared _ _ Inv) r R) as W. pose proof (M_holder _ _ Mem r W) as Holder.
  destruct (Nat.eq_dec (r_origin r) sequencer) as [|Causal]; auto. destruct (M_maker _ _ Mem r R Causal) as (p & Made).
  destruct (M_made _ _ Mem p r Made) as (_ & B & Origin & Held).
  destruct (A_records _ _ _ (M_latest _ _ Mem) p r Made) as [Full|[[|]%owns_cases _]];
    [|left; now exists p|rewrite Origin; auto]. apply counts_max in Full as [|End]; auto.
  destruct (le_lt_dec (r_seq r) (get (cut (chosen y (latest y))) (r_origin r))) as [|Beyond]; auto.
  destruct (is_skipped (all_gaps y) r) eqn:Skipped; auto. exfalso. apply not_true_iff_false in Skipped.
  enough (get (ends (last_gaps (chosen y (latest y)))) (r_origin r) <= pred (r_seq r)) by (unfold counts in End; lia).
  apply ends_le; [apply W|]. intros a A Entry. apply Nat.nlt_ge. intros Inside. apply Skipped, is_skipped_spec.
  exists a.
  pose proof (last_within_cut _ y Mem _ a (le_n _) A). rewrite Entry in *. splits; auto; try lia.
  apply (in_all_gaps _ y Mem). eauto.
Qed.

Lemma survivor_outside x z p : pred x <= z -> x <= latest y -> z <= latest y -> has_started y p ->
  lists (chosen y z) p -> lies_in (last_gaps (chosen y x)) (held y p) = false.
Proof.
  intros Before X Z B L. apply not_true_is_false.
  intros (a & (c & C & K)%(listed_closing _ y Mem) & ?)%lies_in_spec; auto.
  destruct (member_outside _ y Mem Cuts c a z p (good_survivors _ _ Inv) K); auto; lia.
Qed.

Lemma own_entry_open p : current y p -> is_closed (now y p) = false.
Proof.
  intros Current. destruct (good_now _ _ Inv p) as [Name [_ Config _ _ Gaps _ _]]. unfold is_closed, me. rewrite Name.
  apply Nat.ltb_ge, ends_le; [apply le_S, (listed_lt _ _ (proj2 Current))|].
  intros a [c K]%Gaps%(has_closing _ y Mem) Origin. rewrite <- Origin, Config. apply (closing_bounds _ y Mem c a K).
  split; [apply Nat.nle_gt|apply Mem]. intros Before. destruct K as [C Lost _ _ _]. rewrite Origin in Lost.
  apply (unclosed_unlisted _ _ Lost), (current_listed _ y Mem); auto. lia.
Qed.

Lemma held_shown p r : has_started y p -> In r (history (now y p) ++ blocked (now y p)) ->
  has_shown y p (epoch_of y p) r.
Proof.
  intros B Has. destruct (good_now _ _ Inv p) as [_ V].
  pose proof (proj1 (X_received _ _ (V_own _ _ _ _ V) r) Has) as (_ & Counts & _).
  unfold has_shown. splits; auto; [apply Mem|]. intros x X (a & A & Origin & Inside)%is_skipped_spec.
  assert (Unpassed : get (held y p) (gap_origin a) < gap_end a).
  { eapply (held_unpassed _ y Mem Post_cuts (good_numbers _ _ Inv)); eauto. apply (in_all_gaps _ y Mem). eauto. }
  split.
  - destruct (listed_closing _ y Mem a x X A) as (c & C & K). pose proof (has_passed_later _ y Mem Cuts c a p K). lia.
  - intros z Z. apply not_true_is_false. intros Outside%(survivor_outside x z p)%not_true_iff_false; auto; try lia.
    apply Outside, lies_in_spec. exists a. unfold counts in Counts. rewrite Origin in *. split; auto. lia.
Qed.

Lemma recorder_current p : has_started y p -> leave_request (now y p) = None -> current y p \/
  is_unclosed (chosen y (latest y)) (fst p) = true \/ exists a, In a (all_gaps y) /\ gap_origin a = fst p /\
    forall x, x <= latest y -> lists (chosen y x) p -> get (full_cut (chosen y x)) (fst p) <= gap_last a.
Proof.
  intros B Stays. destruct (owns_dec (chosen y (latest y)) p) as [[|]%owns_cases|Gone]; [now left|auto|right].
  destruct (M_started _ _ Mem p B) as (x & X & L). pose proof (M_epoch _ _ Mem p).
  destruct (has_left _ y Mem p x (latest y)) as [_ [(_ & c & ? & _)|(m & ([k Post] & Joined & Lost) & _)]]; auto;
    [lia|congruence|].
  destruct (unclosed_later _ y Mem _ _ _ (post_epoch _ y Mem _ _ Post) (le_n _) Lost) as [|(a & ? & ? & Last)]; auto.
  right. exists a. splits; auto. intros z Z Listed. rewrite <- Last. destruct (le_ge_dec z (epoch (config m))).
  - apply N_full_cut; [apply (plan_continues _ y Mem); eauto using post_epoch|exact (unclosed_lt _ _ Lost)].
  - elim (unclosed_unlisted _ _ Lost). revert Listed. now apply (plan_continues _ y Mem).
Qed.
End Lost.

Theorem model_sound (y : model) : runs_to y -> sound y.
Proof.
  intros Run. pose proof (good_chosen y Run) as Inv. pose proof Inv as [Sh Mem _ _ _ Numbers Now Posts].
  pose proof (G_wf _ Sh) as Wf.
  assert (Installed : forall g s, Valid (chosen y) y g s -> is_installed y g) by (intros g s []; now split).
  constructor; auto using has_holder, own_entry_open, held_shown, recorder_current; try apply Now.
  - intros p. eapply Installed, Now.
  - apply Mem.
  - intros x z X. now apply (plan_continues _ y Mem).
  - intros x X. apply (M_ends _ _ Mem x X).
  - apply (listed_between _ y Mem).
  - apply Mem.
  - intros r R _. destruct (Nat.eq_dec (r_origin r) sequencer) as [|Causal].
    + destruct (M_holder _ _ Mem r) as (p & _ & ?); eauto.
    + destruct (M_maker _ _ Mem r R Causal) as (p & (_ & _ & _ & ?)%(M_made _ _ Mem)). eauto.
  - intros p r Current. apply (entry_held _ y Mem Wf p r Current), (held_cut _ y Inv).
  - intros p. eapply (good_passed _ y Inv), Now.
  - intros p m V%(post_valid _ y Inv). exact (good_passed _ y Inv _ _ V).
  - intros a A. destruct (has_closing _ y Mem a A) as (c & (? & _ & ? & _)%(closing_bounds _ y Mem)).
    splits; [auto|lia|intros r|intros b; now apply (gaps_apart _ y Mem)].
    apply (end_unused _ y Mem); auto. now intros p m []%(post_bounds _ y Inv).
  - apply (last_within_cut _ y Mem).
  - now apply survivor_outside.
  - intros p a Current [c K]%(has_closing _ y Mem) e. pose proof (K_chosen _ _ _ _ K). destruct (le_lt_dec e c).
    + right. split; [lia|]. intros x X. pose proof (proj2 Current) as Listed.
      destruct (closing_entered _ y Mem c a p K); [apply (current_listed _ y Mem); auto; lia|].
      apply (gap_stays_listed _ y Mem c a p); auto; lia.
    + left. apply (closing_bounds _ y Mem c a K). split; [auto|apply Mem].
  - intros p r. eapply (good_survives _ y Inv), Now.
  - intros i p. destruct (Now i) as [_ [X _ _ V]]. apply (everywhere_held _ y Mem _ _ _ _ X V).
  - intros i p [B _] R%(V_rows _ _ _ _ (proj2 (Now i))). unfold Row in R. rewrite B in R. exact (proj1 R).
  - intros p Current q x W X. rewrite (V_config _ _ _ _ (proj2 (Now p))) in W. pose proof (M_epoch _ _ Mem p).
    apply (window_live _ y Mem p); auto using (current_listed _ y Mem).
    destruct (le_ge_dec x (epoch_of y p)); auto using listed_owns, (current_listed _ y Mem).
  - intros p m Post. destruct (Posts p m Post) as (Name & B & V & Held & _), (M_posts _ _ Mem p m Post) as [? L ? _ _].
    splits; eauto; [|apply V]. unfold is_voter. now rewrite B, Name, (V_config _ _ _ _ V).
  - intros i p m. eapply (everywhere_posted _ y Mem), Now.
  - destruct (keeps_first y Run) as (founders & -> & First). intros [k j] [A%in_members J]%listed_founding.
    cbn [fst snd] in A, J. subst j. exists (new_node founders (k, 0)). split; auto. apply First, in_map_iff. eauto.
Qed.
End ModelHolds.
