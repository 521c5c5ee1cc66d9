(** Two consequences of [Claim] from the clients' point of view:
    - Client histories are causally consistent. For a service that ignores timestamps, the definition is meant to match
      "CC" of Bouajjani et al. (POPL 2017).
    - In a fair run in which updates stop, eventually no query waits for an update that some replica has applied. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Claim ForcedInvariant ForcedSafety ForcedConvergence.

Section ClientHistories.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).
Notation urec := (@urec Op).
Notation event := (@event Op Val).
Hypothesis place : SEQ < nR.

(** ** Causal consistency *)
(** The client learns of record [r] in event [e]: from the reply to that update, or from an answer that includes it. *)
Definition shows (w : world) (e : event) (r : urec) : Prop := recorded w r /\ match e with
  | Writes _ => False
  | IsAcknowledged c t => r_cid r = c /\ within (r_ts r) t
  | Reads _ _ _ t => within (r_ts r) t
  end.

(** Update [r] happened before update [u] if the client that issued [u] had learnt of [r], or if a chain of such steps
    leads from [r] to [u]. *)
Inductive happened_before (w : world) : urec -> urec -> Prop :=
| was_known r e q u : takes_place w e -> shows w e r -> In q (issued w) -> within (received_ts e) (q_prev q) ->
    recorded w u -> r_cid u = q_cid q -> happened_before w r u
| by_way_of r u x : happened_before w r u -> happened_before w u x -> happened_before w r x.

(** "Happened before" has no cycles. Each answer is the result of a sequence of distinct updates that respects "happened
    before" and contains every update that the client had seen when it sent the query. *)
Definition causally_consistent (w : world) : Prop :=
  (forall r, ~ happened_before w r r) /\
  forall c prev v t, takes_place w (Reads c prev v t) -> exists h, v = result [] v0 h /\ NoDup h /\
    (forall r, In r h <-> shows w (Reads c prev v t) r) /\
    (forall e r, takes_place w e -> within (received_ts e) prev -> shows w e r -> In r h) /\
    forall l1 u l2 r, h = l1 ++ u :: l2 -> happened_before w r u -> In r l1.

Lemma shown_within (w : world) e r : shows w e r -> within (r_ts r) (received_ts e).
Proof. destruct e; intros [_ H]; [easy|apply H|exact H]. Qed.

Section Reachable.
Variable w : world.
Hypothesis Hw : reachable w.

Lemma recorded_is_well_formed r : recorded w r -> WF r.
Proof. destruct (records_are_regular place w Hw) as (all & All & Wf & _). intros Hr. now apply Wf, All. Qed.

(** A record depends on everything that its request depended on. *)
Lemma keeps_dependencies q u : In q (issued w) -> recorded w u -> r_cid u = q_cid q -> within (q_prev q) (r_prev u).
Proof.
  intros Hq Hu E. destruct (safe_record w (forced_safety place w Hw) u Hu) as (p & Hp & Ep & Origin).
  destruct (reachable_is place w Hw) as (_ & s & _ & K).
  rewrite (G_names s K p q) in Origin by (rewrite ?(S_reqs w s K); congruence).
  destruct (is_forced (q_op q)); [|destruct Origin as (_ & -> & _); apply vle_refl].
  destruct Origin as (_ & h & v & t & l & _ & _ & A & B & _). exact (vle_trans nR _ _ _ A B).
Qed.

(** Timestamps respect "happened before". *)
Lemma before_within r u : happened_before w r u -> recorded w r /\ recorded w u /\ within (r_ts r) (r_prev u).
Proof.
  induction 1 as [r e q u _ Shown Hq Sent Hu E|r u x _ (Hr & Hu & First) _ (_ & Hx & Second)]; splits; auto.
  - apply Shown.
  - exact (vle_trans _ _ _ _ (shown_within w e r Shown) (vle_trans _ _ _ _ Sent (keeps_dependencies q u Hq Hu E))).
  - exact (vle_trans _ _ _ _ First (vle_trans _ _ _ _ (WF_prev_ts u (recorded_is_well_formed u Hu)) Second)).
Qed.

Theorem is_causally_consistent : causally_consistent w.
Proof.
  split.
  - (* On a cycle, a record would depend on its own number. *)
    intros r (Hr & _ & Own)%before_within. destruct (recorded_is_well_formed r Hr) as (Origin & _ & Number).
    specialize (Own (r_org r) Origin). unfold r_seq, get in Number. lia.
  - intros c prev v t [Answered Only]. pose proof (forced_safety place w Hw) as Safe.
    destruct (safe_answer w Safe c v t Answered) as ((p & <-%Only & Covers) & h & Value & [Once Ordered] & Exactly).
    exists h. splits; auto.
    + intros e r _ Sent Shown. apply Exactly. split; [apply Shown|].
      exact (vle_trans _ _ _ _ (shown_within w e r Shown) (vle_trans _ _ _ _ Sent Covers)).
    + intros l1 u l2 r E (Hr & _ & Before)%before_within. exact (Ordered l1 u l2 r E Hr Before).
Qed.
End Reachable.

(** ** Liveness *)
Theorem nobody_waits_in_the_end (run : nat -> world) t0 : is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t i j c prev, t1 <= t -> replica i -> replica j ->
    waits (run t) i c prev -> ~ within prev (vts (data (run t) j)).
Proof.
  intros Run Fair Quiet. destruct (forced_convergence place run t0 Run Fair Quiet) as [t1 Converged].
  exists t1. intros t i j c prev Ht Hi Hj Waits Applied.
  apply (safe_waiting _ (forced_safety place _ (run_reachable run Run t)) i c prev Hi Waits).
  exact (vle_trans nR _ _ _ Applied (proj1 (Converged t Ht j Hj) i Hi)).
Qed.
End ClientHistories.
