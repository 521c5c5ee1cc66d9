(** Proves that two causal orders of the same updates give the same value, provided that concurrent updates commute.
    This is the usual argument for strong eventual consistency. *)
From Coq Require Import List Arith Lia Permutation.
Import ListNotations.

Section Commutativity.
Context {A V : Type}.
Variables (bef : A -> A -> Prop) (f : A -> V -> V).
Definition fold (l : list A) (v : V) : V := fold_left (fun v a => f a v) l v.
Definition respects (l : list A) : Prop :=
  forall p y q, l = p ++ y :: q -> forall x, In x l -> bef x y -> In x p.

Lemma fold_front p a q v :
  (forall x w, In x p -> f x (f a w) = f a (f x w)) -> fold (p ++ a :: q) v = fold (a :: p ++ q) v.
Proof.
  unfold fold. revert v; induction p as [|x p IH]; intros v H; simpl; auto.
  rewrite IH by (intros; apply H; now right). simpl. rewrite H by now left. reflexivity.
Qed.

Lemma nodup_app_disj {B} (l1 l2 : list B) x : NoDup (l1 ++ l2) -> In x l1 -> In x l2 -> False.
Proof.
  induction l1 as [|y l1 IH]; simpl; intros N H1 H2; [easy|]. inversion N; subst.
  destruct H1 as [->|H1]; auto. apply H3, in_or_app; now right.
Qed.

Theorem causal_fold_unique : forall l1 l2 v,
  NoDup l1 -> NoDup l2 -> (forall x, In x l1 <-> In x l2) -> respects l1 -> respects l2 ->
  (forall x y w, In x l1 -> In y l1 -> x <> y -> ~ bef x y -> ~ bef y x -> f x (f y w) = f y (f x w)) ->
  fold l1 v = fold l2 v.
Proof.
  induction l1 as [|a t IH]; intros l2 v N1 N2 S R1 R2 C.
  - destruct l2 as [|b l2]; auto. destruct (proj2 (S b)); now left.
  - assert (Ha : In a l2) by (apply S; now left).
    apply in_split in Ha as (p & q & ->).
    inversion N1; subst.
    assert (Npq : NoDup (p ++ q)) by now apply NoDup_remove_1 in N2.
    assert (Na : ~ In a (p ++ q)) by now apply NoDup_remove_2 in N2.
    assert (Hp : forall x, In x p -> x <> a /\ In x (a :: t) /\ ~ bef x a /\ ~ bef a x).
    { intros x Hx.
      assert (Hxa : x <> a) by (intros ->; apply Na, in_or_app; now left).
      assert (Hxl : In x (a :: t)) by (apply S, in_or_app; now left).
      repeat split; auto.
      - intros Hb. apply (R1 [] a t eq_refl x Hxl Hb).
      - intros Hb. apply in_split in Hx as (p1 & p2 & ->).
        assert (In a p1).
        { apply (R2 p1 x (p2 ++ a :: q)); auto. now rewrite <- app_assoc.
          apply in_or_app; right; now left. }
        apply Na. rewrite <- app_assoc. apply in_or_app; now left. }
    rewrite fold_front.
    + change (fold t (f a v) = fold (p ++ q) (f a v)). apply IH; auto.
      * intros x. split; intros Hx.
        -- assert (In x (p ++ a :: q)) by (apply S; now right).
           apply in_app_or in H as [?|[->|?]]; apply in_or_app; auto. contradiction.
        -- assert (In x (a :: t)).
           { apply S. apply in_app_or in Hx as [?|?]; apply in_or_app; auto. right; now right. }
           destruct H as [->|?]; auto. contradiction.
      * intros p' y q' -> x Hx Hb.
        destruct (R1 (a :: p') y q' eq_refl x (or_intror Hx) Hb) as [->|?]; auto. contradiction.
      * intros p' y q' E x Hx Hb.
        assert (Hx2 : In x (p ++ a :: q)).
        { apply in_app_or in Hx as [?|?]; apply in_or_app; auto. right; now right. }
        assert (Hxa : x <> a) by (intros ->; contradiction).
        (* locate y in p or in q *)
        assert (Hloc : (exists m, p = p' ++ y :: m /\ q' = m ++ q) \/ (exists m, p' = p ++ m /\ q = m ++ y
          :: q')).
        { clear -E. revert p' E. induction p as [|z p IHp]; simpl; intros p' E.
          - right. exists p'. auto.
          - destruct p' as [|z' p']; simpl in E; inversion E; subst.
            + left. exists p. auto.
            + destruct (IHp p' H1) as [[m [-> ->]]|[m [-> ->]]]; [left|right]; exists m; auto. }
        destruct Hloc as [[m [Ep Eq]]|[m [Ep Eq]]]; subst.
        -- apply (R2 p' y (m ++ a :: q)); auto. now rewrite <- app_assoc.
        -- assert (In x (p ++ a :: m)).
           { apply (R2 (p ++ a :: m) y q'); auto. now rewrite <- app_assoc. }
           apply in_app_or in H as [?|[?|?]]; apply in_or_app; auto. congruence.
      * intros x y w Hx Hy. apply C; now right.
    + intros x w Hx. destruct (Hp x Hx) as (B1 & B2 & B3 & B4). apply C; auto. now left.
Qed.
End Commutativity.
