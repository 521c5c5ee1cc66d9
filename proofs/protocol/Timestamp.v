(** Vector timestamps, for an arbitrary number [R] of replicas.
    A vector is a list of naturals read through [get], which yields 0 past the end,
    so no length invariant is ever needed. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.

Definition vec := list nat.
Definition get (v : vec) (i : nat) : nat := nth i v 0.

Section Timestamp.
Variable R : nat.

Definition tab (f : nat -> nat) : vec := map f (seq 0 R).
Definition vle (u v : vec) : Prop := forall i, i < R -> get u i <= get v i.
Definition vleb (u v : vec) : bool := forallb (fun i => get u i <=? get v i) (seq 0 R).
Definition vmax (u v : vec) : vec := tab (fun i => Nat.max (get u i) (get v i)).
Definition vmin (u v : vec) : vec := tab (fun i => Nat.min (get u i) (get v i)).
Definition vset (v : vec) (i k : nat) : vec := tab (fun j => if j =? i then k else get v j).
Definition vsum (v : vec) : nat := fold_right (fun i n => get v i + n) 0 (seq 0 R).

Lemma get_nil i : get [] i = 0.
Proof. destruct i; reflexivity. Qed.

Lemma get_tab f i : i < R -> get (tab f) i = f i.
Proof.
  intros H. unfold get, tab.
  rewrite nth_indep with (d' := f 0) by (rewrite map_length, seq_length; exact H).
  rewrite map_nth, seq_nth by exact H. reflexivity.
Qed.

Lemma get_vmax u v i : i < R -> get (vmax u v) i = Nat.max (get u i) (get v i).
Proof. intros; unfold vmax; now rewrite get_tab. Qed.

Lemma get_vmin u v i : i < R -> get (vmin u v) i = Nat.min (get u i) (get v i).
Proof. intros; unfold vmin; now rewrite get_tab. Qed.

Lemma get_vset v i k j : j < R -> get (vset v i k) j = if j =? i then k else get v j.
Proof. intros; unfold vset; now rewrite get_tab. Qed.

Lemma get_vset_eq v i k : i < R -> get (vset v i k) i = k.
Proof. intros; rewrite get_vset by assumption; now rewrite Nat.eqb_refl. Qed.

Lemma get_vset_neq v i k j : j < R -> j <> i -> get (vset v i k) j = get v j.
Proof. intros; rewrite get_vset by assumption. apply Nat.eqb_neq in H0; now rewrite H0. Qed.

Lemma vleb_spec u v : vleb u v = true <-> vle u v.
Proof.
  unfold vleb, vle; rewrite forallb_forall; split.
  - intros H i Hi. apply Nat.leb_le, H, in_seq; lia.
  - intros H i Hi. apply Nat.leb_le, H; apply in_seq in Hi; lia.
Qed.

Lemma vleb_false u v : vleb u v = false <-> ~ vle u v.
Proof. rewrite <- vleb_spec. destruct (vleb u v); split; congruence. Qed.

Lemma vle_refl u : vle u u.
Proof. intros i _; lia. Qed.
Lemma vle_trans u v w : vle u v -> vle v w -> vle u w.
Proof. intros H1 H2 i Hi; specialize (H1 i Hi); specialize (H2 i Hi); lia. Qed.
Lemma vle_nil u : vle [] u.
Proof. intros i _; rewrite get_nil; lia. Qed.
Lemma vle_vmax_l u v : vle u (vmax u v).
Proof. intros i Hi; rewrite get_vmax by assumption; lia. Qed.
Lemma vle_vmax_r u v : vle v (vmax u v).
Proof. intros i Hi; rewrite get_vmax by assumption; lia. Qed.
Lemma vmax_lub u v w : vle u w -> vle v w -> vle (vmax u v) w.
Proof.
  intros H1 H2 i Hi. rewrite get_vmax by assumption. specialize (H1 i Hi); specialize (H2 i Hi); lia.
Qed.
Lemma vle_vmin_l u v : vle (vmin u v) u.
Proof. intros i Hi; rewrite get_vmin by assumption; lia. Qed.
Lemma vle_vmin_r u v : vle (vmin u v) v.
Proof. intros i Hi; rewrite get_vmin by assumption; lia. Qed.

Lemma vsum_mono_aux u v l : (forall i, In i l -> get u i <= get v i) ->
  fold_right (fun i n => get u i + n) 0 l <= fold_right (fun i n => get v i + n) 0 l.
Proof.
  induction l as [|a l IH]; simpl; intros H; [lia|].
  assert (get u a <= get v a) by (apply H; now left).
  assert (fold_right (fun i n => get u i + n) 0 l <= fold_right (fun i n => get v i + n) 0 l)
    by (apply IH; intros; apply H; now right). lia.
Qed.

Lemma vsum_lt_aux u v l k : (forall i, In i l -> get u i <= get v i) -> In k l -> get u k < get v k ->
  fold_right (fun i n => get u i + n) 0 l < fold_right (fun i n => get v i + n) 0 l.
Proof.
  induction l as [|a l IH]; simpl; intros H Hk Hlt; [easy|].
  assert (get u a <= get v a) by (apply H; now left).
  assert (fold_right (fun i n => get u i + n) 0 l <= fold_right (fun i n => get v i + n) 0 l)
    by (apply vsum_mono_aux; intros; apply H; now right).
  destruct Hk as [->|Hk]; [lia|].
  assert (fold_right (fun i n => get u i + n) 0 l < fold_right (fun i n => get v i + n) 0 l)
    by (apply IH; auto). lia.
Qed.

Lemma vsum_mono u v : vle u v -> vsum u <= vsum v.
Proof. intros H; apply vsum_mono_aux; intros i Hi; apply H; apply in_seq in Hi; lia. Qed.

Lemma vsum_lt u v k : vle u v -> k < R -> get u k < get v k -> vsum u < vsum v.
Proof.
  intros H Hk Hlt; apply vsum_lt_aux with (k := k); auto.
  - intros i Hi; apply H; apply in_seq in Hi; lia.
  - apply in_seq; lia.
Qed.
End Timestamp.
