(** Each state of [Model] is [sound], and each step only [grows] it. Both follow from the invariant [Good], with the
    configurations that consensus has chosen as its plan. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant ReplicaFacts Execution Logs.
From Chinwag Require Import ConfigurationFacts Model Members Everywhere ModelInvariant.

Section ModelHolds.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation model := (@model Op Val).

(** ** Growth *)

Lemma grows_refl i (y : model) : grows i y y.
Proof. constructor; auto using incl_refl, vle_refl. Qed.
Lemma grows_trans i (a b c : model) : grows i a b -> grows i b c -> grows i a c.
Proof.
  intros [All Fresh ? ? ? Chosen Others Started] [? Fresh' ? ? ? Chosen' Others' Started'].
  constructor; eauto using incl_tran, Nat.le_trans.
  - intros r [|[Wf Above]]%Fresh'; auto. right. split; auto.
  - intros x X. rewrite Chosen', Chosen by lia. reflexivity.
  - intros p N. now rewrite Others', Others.
  - intros p ((? & ? & ?)%Started' & ? & ?)%Started. eauto using vle_trans, Nat.le_trans.
Qed.

(** Replica [i] changes its state to [d], and adds the fresh records [new]. *)
Lemma grows_replace (y : model) i d new makers : (forall r, In r new -> fresh (all y) r) ->
  (has_started y i -> started d = true /\ vle (held y i) (replica_ts d) /\ epoch_of y i <= epoch (config d)) ->
  grows i y (mkmodel (replace y i d) (new ++ all y) makers (posts y) (latest y) (chosen y) (offers y)).
Proof.
  intros Fresh Grown. constructor; cbn [now all]; auto using incl_refl, incl_appr, replace_other.
  - intros r [|]%in_app_or; auto.
  - intros p. pattern p, (replace y i d p). apply replace_cases; auto using vle_refl.
Qed.

Lemma good_grows plan (y : model) i y' : Good plan y -> model_step y i y' -> grows i y y'.
Proof.
  intros Inv. pose proof (fun d => grows_replace y i d [] (made y) (fun r H => match H with end)) as Becomes.
  destruct 1 as [u Voter Stays _ Prev _ _ r| | | | | | | | |p m _ _ May| | | | | |r _ _ Origin Fresh Next|];
    try (apply Becomes; intros B; splits; auto; try congruence; try apply vle_refl).
  - pose proof (stamp_fresh plan y i Inv u Voter Stays Prev) as Fresh.
    apply (grows_replace y i _ [r]); [now intros x [<-|[]]|]. intros B. splits; auto.
    apply receive_grows, stamp_seq, Fresh.
  - now apply receive_grows.
  - cbn [with_data data]. rewrite stable_replica_ts. apply vle_refl.
  - constructor; cbn [posts]; auto using incl_refl, incl_tl, vle_refl.
  - apply vle_vmax_r.
  - now apply andb_true_iff in May as [[X%Nat.leb_le _]%andb_true_iff _].
  - constructor; cbn [offers]; auto using incl_refl, incl_tl, vle_refl.
  - apply (grows_replace y i _ [r]); [now intros x [<-|[]]|]. intros B. splits; auto.
    apply receive_grows. now rewrite Origin.
  - constructor; cbn [latest chosen]; auto using incl_refl, vle_refl.
    intros x X. destruct (Nat.eqb_spec x (S (latest y))); [lia|reflexivity].
Qed.

(** ** The invariant holds in each state *)

Lemma step_chosen (y : model) i y' : model_step y i y' ->
  forall x, x <= latest y -> x <= latest y' /\ chosen y' x = chosen y x.
Proof.
  destruct 1; auto. intros x X. cbn [latest chosen]. destruct (Nat.eqb_spec x (S (latest y))); [lia|auto].
Qed.

Lemma good_always (y : model) : runs_to y -> Good (chosen y) y.
Proof.
  intros Run. enough (forall plan, (forall x, x <= latest y -> plan x = chosen y x) -> Good plan y) by auto.
  induction Run as [founders|y i y' _ IH Step]; intros plan Plan; [apply good_first, Plan, le_n|].
  apply (good_step plan y i); auto. apply IH. intros x [X <-]%(step_chosen _ _ _ Step). auto.
Qed.

Theorem step_grows (y : model) i y' : runs_to y -> model_step y i y' -> grows i y y'.
Proof. intros Inv%good_always. exact (good_grows _ y i y' Inv). Qed.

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
  apply (plan_continues _ y (good_members _ _ (good_always y Run)) 0 x); [lia|]. rewrite First. apply named_founding.
Qed.

Theorem model_sound (y : model) : runs_to y -> sound y.
Proof.
  intros Run. destruct (good_always y Run) as [Sh Mem _ Now Posts]. pose proof (G_wf _ Sh) as Wf.
  assert (Installed : forall g s, Valid (chosen y) y g s -> is_installed y g) by (intros g s []; now split).
  constructor; try apply Mem; try apply Now; auto.
  - intros p. eapply Installed, Now.
  - apply (listed_between _ y Mem).
  - intros p r Current. destruct (Now p) as [_ [_ Config O _ _]].
    apply (entry_held _ y Mem Wf p r Current). rewrite <- Config. apply O.
  - intros i p. destruct (Now i) as [_ [X _ _ V _]]. apply (everywhere_held _ y Mem _ _ _ _ X V).
  - intros i p [B _] R%(V_rows _ _ _ _ (proj2 (Now i))). unfold Row in R. rewrite B in R. exact (proj1 R).
  - intros p [B L]%andb_true_iff Stays. destruct (Now p) as [Name [_ Config _ _ _]]. rewrite Name, Config in L.
    split; [now apply (recorder_current _ y Mem)|]. intros q x W. rewrite Config in W.
    now apply (window_live _ y Mem p).
  - intros p m Post. destruct (Posts p m Post) as (Name & B & V & Held & _), (M_posts _ _ Mem p m Post) as [? L ? _ _].
    splits; eauto; [|apply V]. unfold is_voter. now rewrite B, Name, (V_config _ _ _ _ V).
  - intros i p m. eapply (everywhere_posted _ y Mem), Now.
  - destruct (keeps_first y Run) as (founders & -> & First). intros [k j] [A%in_members J]%listed_founding.
    cbn [fst snd] in A, J. subst j. exists (new_node founders (k, 0)). split; auto. apply First, in_map_iff. eauto.
Qed.
End ModelHolds.
