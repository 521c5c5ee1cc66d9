(** Describes how gossip changes the timestamps of a replica and the acknowledgements that it owes its peers.
    [ForcedConvergence] needs this to show that gossip makes progress. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts Replies.

Section HandlerEffects.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation rm := (@rm Op Val).
Notation mgr := (@mgr Op Val).
Notation work := (@work Op Val).
Notation gsp := (@gsp Op).

Lemma owed_set j b l k : k < nM -> nth k (set_owed j b l) false = if k =? j then b else nth k l false.
Proof. intros Hk. unfold set_owed. now rewrite nth_map_seq. Qed.
Lemma drain_keeps n : forall (s : rm), rts (fst (drain n s)) = rts s /\ tbl (fst (drain n s)) = tbl s.
Proof.
  induction n as [|n IH]; simpl; intros s; auto. destruct (pick _ _ _) as [[r p]|]; auto.
  specialize (IH (exec1 s r p)). destruct (drain n (exec1 s r p)). exact IH.
Qed.

Lemma commit_log (s : rm) v l : rts (fst (commit s (CLog v l))) = v /\ tbl (fst (commit s (CLog v l))) = tbl s.
Proof. simpl. unfold settle. now destruct (drain_keeps (length (pend (add_all s v l))) (add_all s v l)) as
  [-> ->]. Qed.

Lemma commit_keeps c (w : work) : core_of (do_commit c w) = fst (commit (core_of w) c) /\
  owed (now (do_commit c w)) = owed (now w).
Proof. unfold do_commit. destruct (commit (core_of w) c) eqn:E. split; auto. Qed.

Variable C : cfg.

Lemma collect_keeps (w : work) : rts (core_of (do_collect C w)) = rts (core_of w) /\
  tbl (core_of (do_collect C w)) = tbl (core_of w) /\ me (core_of (do_collect C w)) = me (core_of w).
Proof. unfold do_collect. destruct (collects _ (core_of w)); auto. Qed.

Lemma take_nil claimed (l : list (@urec Op)) : forall v v', take claimed v l = (v', []) -> v' = v.
Proof.
  induction l as [|r l IH]; simpl; intros v v' H; [now inversion H|].
  destruct (_ && _); [|auto]. destruct (take _ _ l); discriminate.
Qed.

(** The check for lost state. The handler makes it, although the system never loses state. *)
Definition lost (m : mgr) (g : gsp) : bool :=
  updatable (me (core m)) && (get (rts (core m)) (me (core m)) <? get (g_ts g) (me (core m))).
Definition overtaken (m : mgr) (g : gsp) : bool :=
  vleb nR (g_ts g) (tget (core m) (g_src g)) && negb (vleb nR (tget (core m) (g_src g)) (g_ts g)).

Lemma gossip_does m g : lost m g = false -> let w := on_gossip C m g in
  rts (core (now w)) = fst (take (g_ts g) (rts (core m)) (g_log g)) /\
  (exists a, tbl a = tbl (core m) /\ rts a = rts (core (now w)) /\ tbl (core (now w)) = tbl (learn a g)) /\
  forall i, i < nM -> is_owed (now w) i =
    (if i =? g_src g then is_owed m (g_src g) || (g_asks g && negb (overtaken m g)) else is_owed m i)
    && ((i =? me (core (now w))) || negb (own_reason C (core (now w)) i)).
Proof.
  intros L w. unfold w, on_gossip. fold (lost m g). rewrite L. fold (overtaken m g).
  set (owes := is_owed m (g_src g) || _). destruct (take (g_ts g) (rts (core m)) (g_log g)) as [v l] eqn:E.
  set (w1 := with_ctl _ _ _ (start m)). set (w2 := match l with [] => w1 | _ => _ end).
  assert (X : rts (core_of w2) = v /\ tbl (core_of w2) = tbl (core m) /\ owed (now w2) = set_owed (g_src g)
    owes (owed m)).
  { unfold w2. destruct l as [|r l].
    - apply take_nil in E. subst v. splits; reflexivity.
    - destruct (commit_keeps (CLog v (r :: l)) w1) as [Ec Eo]. rewrite Ec, Eo.
      change (core_of w1) with (core m). destruct (commit_log (core m) v (r :: l)) as [-> ->]. splits;
        reflexivity. }
  destruct X as (X1 & X2 & X3). set (w3 := with_core (learn (core_of w2) g) w2).
  destruct (collect_keeps w3) as (Y1 & Y2 & Y3). destruct (collect_ok C w3) as (_ & _ & Y4 & _).
  destruct (answer_waiting_ok (do_collect C w3)) as (Z1 & Z2 & _).
  set (w4 := answer_waiting (do_collect C w3)) in *.
  change (core (now (drop_needless_receipts C w4))) with (core_of w4). rewrite Z1.
  assert (R : rts (core_of (do_collect C w3)) = v) by (rewrite Y1; exact X1).
  splits.
  - rewrite R. reflexivity.
  - exists (core_of w2). rewrite R. splits; auto.
  - intros i Hi. unfold is_owed at 1, drop_needless_receipts. cbn [owed now with_ctl]. rewrite nth_map_seq by
      assumption.
    rewrite Z1, Z2, Y4. change (owed (now w3)) with (owed (now w2)). rewrite X3, owed_set by assumption.
    unfold is_owed. reflexivity.
Qed.
End HandlerEffects.
