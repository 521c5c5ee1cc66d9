(** Proves that a single replica applies ordered updates in the order of their positions, whatever else is in its log.
    [ConsensusSafety] adds that all replicas agree on the update at each position. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution Consensus.

Section Positions.
Context {Op Val : Type} {P : Params Op Val}.
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).
Variable SEQ : nat.
Hypothesis place : SEQ < nR.

Notation held := (held SEQ).
Definition is_ordered (r : urec) : bool := r_org r =? SEQ.
Definition turns (l : list urec) : list nat := map r_seq (filter is_ordered l).

(** An ordered record depends on the one before it. The others count no more ordered updates than they depend on. *)
Definition shaped (r : urec) : Prop :=
  if is_ordered r then r_seq r = S (get (r_prev r) SEQ) else get (r_ts r) SEQ = get (r_prev r) SEQ.

Record fits (s : rm) (h : list urec) : Prop := {
  F_turns : turns h = seq 1 (get (vts s) SEQ);
  F_held : get (vts s) SEQ <= held s;
  F_once : NoDup (turns (pend s));
  F_pend : forall n, In n (turns (pend s)) -> get (vts s) SEQ < n <= held s;
  F_shape : forall r, In r (pend s) -> shaped r;
  F_ack : forall r, In r (pend s) \/ In r (done s) -> r_ack r <= lowof (fin s) (fst (r_cid r)) }.

(** Identifiers that a replica knows stay known. *)
Lemma known_spec (s : rm) c : known s c = true <->
  snd c < lowof (fin s) (fst c) \/ In c (map fst (exec s)) \/ exists r, In r (pend s) /\ r_cid r = c.
Proof.
  unfold known, finished. rewrite !orb_true_iff, Nat.ltb_lt, memc_spec, existsb_exists.
  split.
  - intros [[H|H]|(r & Hr & E)]; auto. apply ceqb_spec in E. eauto.
  - intros [H|[H|(r & Hr & E)]]; auto. right. exists r. split; auto. now apply ceqb_spec.
Qed.

Lemma pick_parts {A} (f : A -> bool) lt l : forall x l', pick f lt l = Some (x,
  l') -> Permutation l (x :: l') /\ f x = true.
Proof.
  induction l as [|a l IH]; simpl; intros x l' H; [easy|]. destruct (pick f lt l) as [[y t]|].
  - destruct (IH _ _ eq_refl) as [Hp Hf]. destruct (f a && lt a y) eqn:C; injection H as <- <-.
    + apply andb_true_iff in C as [C _]. auto.
    + split; auto. rewrite Hp. apply perm_swap.
  - destruct (f a) eqn:F; [|easy]. injection H as <- <-. auto.
Qed.

Lemma filter_perm {A} (f : A -> bool) l l' : Permutation l l' -> Permutation (filter f l) (filter f l').
Proof.
  induction 1 as [|x l l' _ IH|x y l|l1 l2 l3 _ IH1 _ IH2]; simpl; auto.
  - destruct (f x); auto.
  - destruct (f x), (f y); auto. apply perm_swap.
  - now rewrite IH1.
Qed.

Lemma apart_once {A} (l m : list A) : NoDup l -> NoDup m -> (forall x, In x l -> ~ In x m) -> NoDup (l ++ m).
Proof.
  induction 1 as [|x l Hx _ IH]; simpl; intros M D; auto. constructor; auto.
  intros H. apply in_app_or in H as [H|H]; auto. now apply (D x (or_introl eq_refl)).
Qed.

Lemma turns_app (l m : list urec) : turns (l ++ m) = turns l ++ turns m.
Proof. unfold turns. now rewrite filter_app, map_app. Qed.
Lemma turns_in (l : list urec) n : In n (turns l) <-> exists r, In r l /\ is_ordered r = true /\ r_seq r = n.
Proof.
  unfold turns. rewrite in_map_iff. split.
  - intros (r & E & H). apply filter_In in H as []. eauto.
  - intros (r & H & O & E). exists r. split; auto. now apply filter_In.
Qed.

Lemma exec1_fits s h r p' : fits s h -> Permutation (pend s) (r :: p') -> stable (vts s) r = true ->
  fits (exec1 s r p') (h ++ [r]).
Proof.
  intros F Hp Hs. apply vleb_spec in Hs. specialize (Hs SEQ place).
  assert (Hr : In r (pend s)) by (rewrite Hp; now left).
  assert (Hi : forall x, In x p' -> In x (pend s)) by (intros x Hx; rewrite Hp; now right).
  pose proof (F_shape _ _ F r Hr) as Sr. pose proof (F_once _ _ F) as N.
  assert (Ht : Permutation (turns (pend s)) (turns (r :: p'))) by (unfold turns;
    now apply Permutation_map, filter_perm).
  rewrite Ht in N. unfold shaped in Sr.
  assert (B : forall n, In n (turns (r :: p')) -> get (vts s) SEQ < n <= held s).
  { intros n Hn. apply (F_pend _ _ F). now rewrite Ht. }
  assert (E : get (vmax nR (vts s) (r_ts r)) SEQ = if is_ordered r then r_seq r else get (vts s) SEQ).
  { rewrite get_vmax by assumption. destruct (is_ordered r) eqn:O; [|lia].
    assert (G : get (vts s) SEQ < r_seq r <= held s) by (apply B, turns_in; exists r; split; auto; now left).
    unfold is_ordered in O. apply Nat.eqb_eq in O. unfold r_seq in *. rewrite O in Sr, G |- *. lia. }
  assert (T : turns [r] = if is_ordered r then [r_seq r] else []) by (unfold turns; simpl; now destruct (is_ordered r)).
  change (r :: p') with ([r] ++ p') in *. rewrite turns_app, T in *.
  constructor; cbn [exec1 vts rts pend done fin Consensus.held]; rewrite ?E.
  - rewrite turns_app, T, (F_turns _ _ F). destruct (is_ordered r); [|apply app_nil_r].
    assert (r_seq r = S (get (vts s) SEQ)) as -> by (specialize (B (r_seq r) (or_introl eq_refl)); lia).
    now rewrite seq_S.
  - destruct (is_ordered r); [apply B; now left|apply F].
  - destruct (is_ordered r); auto. now inversion N.
  - intros n Hn. destruct (is_ordered r); auto. specialize (B n (or_intror Hn)) as B'.
      specialize (B _ (or_introl eq_refl)).
    assert (n <> r_seq r) by (intros ->; now inversion N). unfold Consensus.held in *. simpl. lia.
  - intros x Hx. now apply (F_shape _ _ F), Hi.
  - intros x [Hx|[<-|Hx]]; apply (F_ack _ _ F); auto.
Qed.

Lemma exec1_known s r p' c : Permutation (pend s) (r :: p') -> known s c = true -> known (exec1 s r p') c = true.
Proof.
  intros Hp. rewrite !known_spec. cbn [exec1 fin exec pend]. intros [H|[H|(x & Hx & E)]]; auto.
  - right; left. apply (exec1_keys s r p'). now left.
  - rewrite Hp in Hx. destruct Hx as [->|Hx]; eauto. right; left. apply (exec1_keys s x p'). now right.
Qed.

Lemma drain_fits n : forall s h s' l, fits s h -> drain n s = (s', l) ->
  fits s' (h ++ l) /\ rts s' = rts s /\ me s' = me s /\ incl (pend s') (pend s) /\ incl l (pend s) /\
  forall c, known s c = true -> known s' c = true.
Proof.
  assert (Z : forall (s : rm) h, fits s h -> fits s (h ++ []) /\ rts s = rts s /\ me s = me s /\ incl (pend s) (pend
    s) /\
    incl [] (pend s) /\ forall c, known s c = true -> known s c = true).
  { intros s h F. rewrite app_nil_r. splits; auto; [apply incl_refl|apply incl_nil_l]. }
  induction n as [|n IH]; simpl; intros s h s' l F H; [injection H as <- <-; auto|].
  destruct (pick _ _ _) as [[r p']|] eqn:E; [|injection H as <- <-; auto].
  destruct (drain n (exec1 s r p')) as [s2 l2] eqn:D. injection H as <- <-. apply pick_parts in E as [Hp Hs].
  destruct (IH _ _ _ _ (exec1_fits s h r p' F Hp Hs) D) as (A & B & C & G & I & K).
  assert (Hi : incl p' (pend s)) by (intros x Hx; rewrite Hp; now right).
  rewrite <- app_assoc in A. splits; auto.
  - eapply incl_tran; eauto.
  - intros x [<-|Hx]; [rewrite Hp; now left|now apply Hi, I].
  - intros c Hc. now apply K, exec1_known.
Qed.

(** Ordered records may enter the log only at the next positions, without a gap. *)
Definition next (s : rm) (v : vec) (l : list urec) : Prop :=
  turns l = seq (S (held s)) (get v SEQ - held s) /\ held s <= get v SEQ /\ forall r, In r l -> shaped r.

Lemma fin_added (s : rm) v l r : In r l -> r_ack r <= lowof (fin (add_all s v l)) (fst (r_cid r)).
Proof.
  cbn [fin add_all]. generalize (fin s) as w. induction l as [|a l IH]; intros w; [easy|]. cbn [fold_left].
    intros [->|H]; auto.
  pose proof (fin_add_all (with_tbl (mkrm 0 [] [] [] [] [] (val s) (addlow (fst (r_cid r)) (r_ack r) w) [] []) []) v l
    (fst (r_cid r))) as X.
  cbn [fin add_all with_tbl] in X. rewrite lowof_addlow, Nat.eqb_refl in X. lia.
Qed.

Lemma log_fits s h v l s' ran : fits s h -> next s v l -> commit s (CLog v l) = (s', ran) ->
  fits s' (h ++ ran) /\ held s' = get v SEQ /\ me s' = me s /\ incl (pend s') (pend s ++ l) /\ incl ran (pend s ++ l) /\
  (forall c, known s c = true -> known s' c = true) /\ forall r, In r l -> known s' (r_cid r) = true.
Proof.
  intros F (T & H & G) E. simpl in E. unfold settle in E.
  assert (F' : fits (add_all s v l) h).
  { constructor; cbn [add_all vts rts pend done Consensus.held].
    - apply F.
    - pose proof (F_held _ _ F). unfold Consensus.held in *. simpl. lia.
    - rewrite turns_app, T. apply apart_once; [apply F|apply seq_NoDup|].
      intros n Hn Hm. apply (F_pend _ _ F) in Hn. apply in_seq in Hm. lia.
    - intros n Hn. rewrite turns_app, T in Hn. unfold Consensus.held in *. simpl. pose proof (F_held _ _ F) as V.
      unfold Consensus.held in V. apply in_app_or in Hn as [Hn|Hn]; [apply (F_pend _ _ F) in Hn;
        unfold Consensus.held in Hn; lia|].
      apply in_seq in Hn. lia.
    - intros r Hr. apply in_app_or in Hr as [Hr|Hr]; [now apply F|auto].
    - intros r Hr. assert (In r (pend s) \/ In r (done s) \/ In r l) as [K|[K|K]].
      { destruct Hr as [Hr|Hr]; auto. apply in_app_or in Hr as []; auto. }
      + eapply Nat.le_trans; [apply (F_ack _ _ F); auto|apply fin_add_all].
      + eapply Nat.le_trans; [apply (F_ack _ _ F); auto|apply fin_add_all].
      + now apply fin_added. }
  destruct (drain_fits _ _ _ _ _ F' E) as (A & B & C & D & I & K). splits; auto.
  - unfold Consensus.held. now rewrite B.
  - intros c Hc. apply K. rewrite known_spec in *. destruct Hc as [Hc|[Hc|(r & Hr & Er)]].
    + left. eapply Nat.lt_le_trans; [exact Hc|apply fin_add_all].
    + right; left. exact Hc.
    + right; right. exists r. split; auto. simpl. apply in_or_app. auto.
  - intros r Hr. apply K. apply known_spec. right; right. exists r. split; auto. simpl. apply in_or_app. auto.
Qed.

Lemma discard_fits s h upto : fits s h -> fits (discard s upto) h /\ forall c,
  known s c = true -> known (discard s upto) c = true.
Proof.
  intros F. split.
  - constructor; cbn [discard vts rts pend done fin]; try apply F. intros r [Hr|Hr]; apply (F_ack _ _ F); auto.
    apply filter_In in Hr as []. auto.
  - intros c. rewrite !known_spec. cbn [discard fin exec pend]. intros [H|[H|H]]; auto.
    apply in_map_iff in H as ([d t] & E & H). simpl in E. subst d.
    destruct (forgotten s (filter (fun r => r_seq r <=? get (vmax nR (gone s) upto) (r_org r)) (done s)) c) eqn:X.
    + left. apply andb_true_iff in X as [X _]. apply existsb_exists in X as (r & Hr & X).
        apply filter_In in Hr as [Hr _].
      apply andb_true_iff in X as [E L]. apply Nat.eqb_eq in E. apply Nat.ltb_lt in L.
      pose proof (F_ack _ _ F r (or_intror Hr)) as A. rewrite E in A. lia.
    + right; left. apply in_map_iff. exists (c, t). split; auto. apply filter_In. simpl. now rewrite X.
Qed.

(** Gossip brings records without a gap. *)
Lemma take_next claimed l : forall v v' l', (forall r, In r l -> r_org r < nR) -> take claimed v l = (v', l') ->
  turns l' = seq (S (get v SEQ)) (get v' SEQ - get v SEQ) /\ get v SEQ <= get v' SEQ /\ incl l' l.
Proof.
  induction l as [|r l IH]; simpl; intros v v' l' W H.
  - injection H as <- <-. rewrite Nat.sub_diag. splits; auto. apply incl_refl.
  - destruct (_ && _) eqn:C.
    + destruct (take claimed (vset nR v (r_org r) (r_seq r)) l) as [v1 l1] eqn:E. injection H as <- <-.
      apply andb_true_iff in C as [C _]. apply Nat.eqb_eq in C.
      destruct (IH _ _ _ (fun x Hx => W x (or_intror Hx)) E) as (A & B & D). rewrite get_vset in A, B by assumption.
      change (r :: l1) with ([r] ++ l1). rewrite turns_app. unfold turns at 1, is_ordered. simpl.
        rewrite (Nat.eqb_sym (r_org r)).
      destruct (Nat.eqb_spec SEQ (r_org r)) as [O|O].
      * rewrite <- O in *. simpl. rewrite A. rewrite C in *. splits; [|lia|intros x [<-|Hx]; [now left|right; auto]].
        replace (get v1 SEQ - get v SEQ) with (S (get v1 SEQ - S (get v SEQ))) by lia. reflexivity.
      * simpl. splits; auto. intros x [<-|Hx]; [now left|right; auto].
    + destruct (IH _ _ _ (fun x Hx => W x (or_intror Hx)) H) as (A & B & D). splits; auto. intros x Hx. right. auto.
Qed.
End Positions.
