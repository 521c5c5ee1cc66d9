(** Proves two guarantees from the clients' point of view, for the runs of [Claim]:
    - Client histories are causally consistent. For a service that ignores timestamps, the definition is meant to match
      "CC" of Bouajjani et al. (POPL 2017).
    - In a fair run in which updates stop, eventually no query waits for an update that some replica has applied. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution System Invariant Reachable Safety Refinement Claim
  RequestInvariants ClaimHolds.

Section ClientHistories.
Context {Op Val : Type} {P : Params Op Val}.
Notation world := (@world Op Val).
Notation urec := (@urec Op).
Notation gsp := (@gsp Op).

(** ** Causal consistency *)
(** Update [r] happened before update [u] if the client that issued [u] had received the reply to [r] or had read its
    effect, or if a chain of such steps leads from [r] to [u]. *)
Inductive precedes (w : world) : urec -> urec -> Prop :=
| was_known r d q u : takes_place w d -> shows w d r -> In q (issued w) -> claims (Writes q) d ->
    somewhere w u -> r_cid u = q_cid q -> precedes w r u
| by_way_of r u x : precedes w r u -> precedes w u x -> precedes w r x.

(** "Happened before" has no cycles. Each answer is the result of a sequence of distinct updates that respects "happened
    before" and contains every update that the client had seen when it sent the query. *)
Definition causally_consistent (w : world) : Prop :=
  (forall r, ~ precedes w r r) /\
  forall c prev v t, takes_place w (Reads c prev v t) -> exists h, v = result [] v0 h /\ NoDup h /\
    (forall r, In r h <-> shows w (Reads c prev v t) r) /\
    (forall d r, takes_place w d -> claims (Reads c prev v t) d -> shows w d r -> In r h) /\
    forall l1 u l2 r, h = l1 ++ u :: l2 -> precedes w r u -> In r l1.

Lemma shown_within (w : world) d r : shows w d r ->
  within (r_ts r) (match d with Writes _ => [] | Hears _ t | Reads _ _ _ t => t end).
Proof. destruct d; intros [_ H]; [easy|apply H|exact H]. Qed.

Lemma precedes_within w r u : possible w -> precedes w r u -> somewhere w r /\ somewhere w u /\ within (r_ts r) (r_prev u).
Proof.
  intros Hw. destruct (possible_is w Hw) as [s K]. pose proof (reach_inv s (S_reach _ _ K)) as I.
  induction 1 as [r d q u Hd Hs Hq Hc Hu E|r u x _ (A & B & D) _ (A' & B' & D')].
  - split; [apply Hs|split; [exact Hu|]]. apply (made_somewhere w s u K) in Hu. pose proof (I_sub _ I u Hu) as Su.
    destruct (I_net _ I _ (S_issued _ _ K q Hq)) as (_ & _ & Sq & _). rewrite E, Sq in Su.
    replace (r_prev u) with (q_prev q) by congruence.
    exact (vle_trans _ _ _ _ (shown_within w d r Hs) Hc).
  - split; [exact A|split; [exact B'|]]. apply (made_somewhere w s u K) in B.
    eapply vle_trans; [exact D|]. eapply vle_trans; [|exact D']. apply WF_prev_ts. now apply (I_wf _ I).
Qed.

Theorem is_causally_consistent w : possible w -> causally_consistent w.
Proof.
  intros Hw. destruct (possible_is w Hw) as [s K]. pose proof (reach_inv s (S_reach _ _ K)) as I. split.
  - intros r H. apply (precedes_within w r r Hw) in H as (A & _ & D). apply (made_somewhere w s r K) in A.
    destruct (I_wf _ I r A) as [(Ho & _ & Hs) _]. specialize (D (r_org r) Ho). unfold r_seq, get in Hs. lia.
  - intros c prev v t [Ho Hp]. destruct (right_answer w (all_is_right w Hw) c v t Ho) as ((p & Hq & Hpt) & h & V & N & Ca & M).
    exists h. split; [exact V|split; [exact N|split; [|split]]].
    + intros r. rewrite M. reflexivity.
    + intros d r Hd Hc Hs. apply M. split; [apply Hs|]. rewrite (Hp p Hq) in Hpt.
      exact (vle_trans _ _ _ _ (shown_within w d r Hs) (vle_trans _ _ _ _ Hc Hpt)).
    + intros l1 u l2 r E H. apply (precedes_within w r u Hw) in H as (A & _ & D). exact (Ca l1 u l2 r E A D).
Qed.
(** ** Liveness *)
Theorem nobody_waits_in_the_end (run : nat -> world) t0 : goes_on run -> fair run ->
  (forall t r, t0 <= t -> somewhere (run t) r -> somewhere (run t0) r) ->
  exists t1, forall t i j c prev, t1 <= t -> i < nM -> j < nM ->
    In (c, prev) (waiting (at_ (run t) i)) -> ~ within prev (vts (core (at_ (run t) j))).
Proof.
  intros G F Q. destruct (all_converge run G F t0 Q) as [t1 H]. exists t1. intros t i j c prev Ht Hi Hj Hw Hp.
  pose proof (nobody_waits_for_what_is_there (run t) (run_possible run G t) i c prev Hw) as N.
  unfold on_query in N. replace (vleb nR prev (vts (core (at_ (run t) i)))) with true in N; [discriminate|].
  symmetry. apply vleb_spec. eapply vle_trans; [exact Hp|]. exact (proj1 (H t j Ht Hj) i Hi).
Qed.
End ClientHistories.
