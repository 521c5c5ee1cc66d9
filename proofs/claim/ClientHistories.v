(** Two consequences of [Claim] from the clients' point of view:
    - Client histories are causally consistent. For a service that ignores timestamps, the definition is meant to match
      "CC" of Bouajjani et al. (POPL 2017).
    - In a fair run in which updates stop, eventually no query waits at a member for an update that another has
      applied. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node Claim ReplicaInvariant Refinement Safety Convergence.

Section ClientHistories.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).
Notation record := (@record Op).
Notation event := (@event Op Val).

(** ** Causal consistency *)
(** The client learns of record [r] in event [e]: from the reply to that update, or from an answer that includes it. *)
Definition shows (w : world) (e : event) (r : record) : Prop := recorded w r /\ match e with
  | Writes _ => False
  | IsAcknowledged c t => r_id r = c /\ within (r_ts r) t
  | Reads _ _ _ t => within (r_ts r) t
  end.

(** Update [r] happened before update [u] if the client that issued [u] had learnt of [r], or if a chain of such steps
    leads from [r] to [u]. *)
Inductive happened_before (w : world) : record -> record -> Prop :=
| was_known r e q u : takes_place w e -> shows w e r -> In q (issued w) -> within (received_ts e) (u_prev q) ->
    recorded w u -> r_id u = u_id q -> happened_before w r u
| by_way_of r u x : happened_before w r u -> happened_before w u x -> happened_before w r x.

(** "Happened before" has no cycles. Each answer is the result of a sequence of distinct updates that respects "happened
    before" and contains every update that the client had seen when it sent the query. Lost updates count as never
    made, so the answers that include one are left out. *)
Definition causally_consistent (w : world) : Prop :=
  (forall r, ~ happened_before w r r) /\
  forall c prev v t, takes_place w (Reads c prev v t) -> ~ has_seen_lost w t -> exists h, v = result h /\ NoDup h /\
    (forall r, In r h <-> shows w (Reads c prev v t) r) /\
    (forall e r, takes_place w e -> within (received_ts e) prev -> shows w e r -> In r h) /\
    forall l1 u l2 r, h = l1 ++ u :: l2 -> happened_before w r u -> In r l1.

Lemma shown_within (w : world) e r : shows w e r -> within (r_ts r) (received_ts e).
Proof. destruct e; intros [_ H]; [easy|apply H|exact H]. Qed.

Section Reachable.
Variable w : world.
Hypothesis Hw : reachable w.

Lemma recorded_is_well_formed r : recorded w r -> well_formed r.
Proof. destruct (records_are_regular w Hw) as (all & All & Wf & _). intros [[i Hr] _]. eauto. Qed.

(** Timestamps respect "happened before". *)
Lemma before_within r u : happened_before w r u -> recorded w r /\ recorded w u /\ within (r_ts r) (r_prev u).
Proof.
  induction 1 as [r e q u _ Shown Hq Sent Hu E|r u x _ (Hr & Hu & First) _ (_ & Hx & Second)]; splits; auto.
  - apply Shown.
  - destruct (reachable_holds w Hw) as (G & holds). apply (recorded_iff G w u holds) in Hu as [Hu _].
    pose proof (keeps_dependencies w G holds q u Hq Hu E) as Keeps.
    exact (vle_trans _ _ _ _ (shown_within w e r Shown) (vle_trans _ _ _ _ Sent Keeps)).
  - exact (vle_trans _ _ _ _ First (vle_trans _ _ _ _ (proj1 (proj2 (recorded_is_well_formed u Hu))) Second)).
Qed.

Theorem is_causally_consistent : causally_consistent w.
Proof.
  split.
  - (* On a cycle, a record would depend on its own number. *)
    intros r (Hr & _ & Own)%before_within. destruct (recorded_is_well_formed r Hr) as (Origin & _ & Number).
    specialize (Own (r_origin r) Origin). unfold r_seq in Number. lia.
  - intros c prev v t [Answered Only] Stands. pose proof (all_safe w Hw) as Safe.
    destruct (safe_answer w Safe c v t Answered) as ((p & <-%Only & Covers & _) & h & Value & [Once Ordered] & Has &
      Under).
    exists h. splits; auto.
    + intros r. split; [now intros [? [|(_ & ? & _)]]%Under|intros []; auto].
    + intros e r _ Sent Shown. apply Has; [apply Shown|].
      exact (vle_trans _ _ _ _ (shown_within w e r Shown) (vle_trans _ _ _ _ Sent Covers)).
    + intros l1 u l2 r E (Hr & _ & Before)%before_within. exact (Ordered l1 u l2 r E Hr Before).
Qed.
End Reachable.

(** ** Liveness *)
Theorem nobody_waits_in_the_end (run : nat -> world) t0 : is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t i j c prev, t1 <= t -> member (run t) i -> member (run t) j ->
    query_waits (run t) i c prev -> ~ within prev (value_ts (nodes (run t) j)).
Proof.
  intros Run Fair Quiet. destruct (members_converge run t0 Run Fair Quiet) as [t1 Converged].
  exists t1. intros t i j c prev Ht Hi Hj Waits Applied.
  apply (safe_waiting _ (all_safe _ (run_reachable run Run t)) i c prev Waits).
  exact (vle_trans width _ _ _ Applied (proj1 (Converged t Ht j Hj) i Hi)).
Qed.
End ClientHistories.
