(** Small facts about the functions of [Replica], which hold in any state. [Execution] has those that need the
    invariant of a replica. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution.

Section ReplicaFacts.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).

(** ** Lists and timestamps *)
Lemma nodup_app_l {A} (l1 l2 : list A) : NoDup (l1 ++ l2) -> NoDup l1.
Proof.
  induction l1 as [|x l1 IH]; simpl; intros H; [constructor|]. inversion H; subst. constructor; auto.
  intros Hx. apply H2, in_or_app; now left.
Qed.

Lemma nth_map_seq {A} (f : nat -> A) n j d : j < n -> nth j (map f (seq 0 n)) d = f j.
Proof.
  intros H. rewrite nth_indep with (d' := f 0) by (rewrite map_length, seq_length; exact H).
  rewrite map_nth, seq_nth by exact H. reflexivity.
Qed.

Lemma fold_vmax_ge (l : list vec) : forall t x, In x (t :: l) -> vle x (fold_left (vmax nR) l t).
Proof.
  induction l as [|y l IH]; simpl; intros t x H.
  - destruct H as [->|[]]. apply vle_refl.
  - destruct H as [->|[->|H]].
    + eapply vle_trans; [apply vle_vmax_l|apply IH; now left].
    + eapply vle_trans; [apply vle_vmax_r|apply IH; now left].
    + apply IH. now right.
Qed.

Lemma fold_vmax_closed (Q : vec -> Prop) (l : list vec) : (forall u v, Q u -> Q v -> Q (vmax nR u v)) ->
  forall t, (forall x, In x (t :: l) -> Q x) -> Q (fold_left (vmax nR) l t).
Proof.
  intros C. induction l as [|y l IH]; simpl; intros t H; [apply H; now left|].
  apply IH. intros x [<-|Hx]; [apply C; apply H; auto|apply H; auto].
Qed.

Lemma floor_le (rows : nat -> vec) l : forall v, vle (fold_left (fun f k => vmin nR f (rows k)) l v) v /\
  forall k, In k l -> vle (fold_left (fun f k => vmin nR f (rows k)) l v) (rows k).
Proof.
  induction l as [|x l IH]; simpl; intros v; [split; [apply vle_refl|intros k []]|].
  destruct (IH (vmin nR v (rows x))) as [A B]. split.
  - eapply vle_trans; [exact A|apply vle_vmin_l].
  - intros k [<-|Hk]; auto. eapply vle_trans; [exact A|apply vle_vmin_r].
Qed.

(** ** The timestamp table *)
Lemma LI_tbl acc i (s : rm) h t : LI acc i s h -> LI acc i (with_tbl s t) h.
Proof. intros L. constructor; apply L. Qed.

Lemma restart_row (s : rm) j : j < nM -> tget (restart s) j = if keeps s j then gone s else [].
Proof. intros Hj. unfold tget, restart. simpl tbl. now rewrite nth_map_seq. Qed.

(** ** Sending and receiving records *)
Lemma in_beyond (s : rm) v r : In r (beyond s v) -> In r (pend s ++ done s).
Proof.
  unfold beyond. intros H. apply in_flat_map in H as (o & _ & H). apply in_flat_map in H as (k & _ & H).
  destruct (find _ _) as [x|] eqn:F; [|easy]. destruct H as [<-|[]]. apply find_some in F as [F _].
  now apply filter_In in F.
Qed.

Lemma take_below (f : nat -> nat) claimed (l : list urec) : forall v v' l',
  (forall r, In r l -> r_seq r <= f (r_org r)) -> (forall c, c < nR -> get v c <= f c) ->
  take claimed v l = (v', l') -> forall c, c < nR -> get v' c <= f c.
Proof.
  induction l as [|r l IH]; simpl; intros v v' l' Hl Hv H; [inversion H; subst; auto|].
  destruct (_ && _).
  - destruct (take claimed (vset nR v (r_org r) (r_seq r)) l) as [v1 l1] eqn:E. inversion H; subst.
    refine (IH _ _ _ _ _ E); auto. intros c Hc. rewrite get_vset by assumption.
    destruct (Nat.eqb_spec c (r_org r)) as [->|]; auto.
  - refine (IH _ _ _ _ _ H); auto.
Qed.

Lemma take_ge claimed (l : list urec) v : (forall r, In r l -> WF r) -> vle v (fst (take claimed v l)).
Proof. intros W. destruct (take claimed v l) as [v' l'] eqn:E. now apply take_grows in E. Qed.

(** The replica accepts the next record that it lacks, regardless of the rest of the message. *)
Lemma take_next claimed (l : list urec) r : forall v, (forall x, In x l -> WF x) -> In r l ->
  r_seq r <= S (get v (r_org r)) -> r_seq r <= get claimed (r_org r) ->
    r_seq r <= get (fst (take claimed v l)) (r_org r).
Proof.
  induction l as [|a l IH]; intros v W Hr Hv Hc; [easy|].
  assert (Wl : forall x, In x l -> WF x) by (intros; apply W; now right).
  assert (Wa : r_org a < nR) by apply (W a (or_introl eq_refl)).
  assert (Wr : r_org r < nR) by apply (W r Hr). cbn [take].
  destruct ((r_seq a =? S (get v (r_org a))) && (r_seq a <=? get claimed (r_org a))) eqn:E.
  - apply andb_true_iff in E as [E _]. apply Nat.eqb_eq in E. set (v1 := vset nR v (r_org a) (r_seq a)).
    assert (G : fst (let (v', t') := take claimed v1 l in (v', a ::
      t')) = fst (take claimed v1 l)) by now destruct (take _ _ l).
    rewrite G. destruct Hr as [->|Hr].
    + eapply Nat.le_trans; [|apply (take_ge claimed l v1 Wl _ Wr)]. unfold v1.
    rewrite get_vset, Nat.eqb_refl by assumption. lia.
    + apply IH; auto. unfold v1. rewrite get_vset by assumption.
    destruct (Nat.eqb_spec (r_org r) (r_org a)) as [Eo|]; auto.
      rewrite Eo in Hv. lia.
  - destruct Hr as [->|Hr]; [|now apply IH]. eapply Nat.le_trans; [|apply (take_ge claimed l v Wl _ Wr)].
    apply andb_false_iff in E as [E|E]; [apply Nat.eqb_neq in E; lia|apply Nat.leb_gt in E; lia].
Qed.
End ReplicaFacts.
