(** The two guarantees of the gossip architecture (Coulouris et al., section 18.4), as consequences of [Claim]. They
    hold while replicas crash or cannot reach each other, and while members come and go.

    A [world] has the replicas and all messages so far. [result h] is the value after applying the records [h] in order,
    each update once. In a causal order, each record comes after all that its client had seen. *)
From Coq Require Import List.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node Claim ClaimHolds Convergence.

Section Guarantees.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).

(** The value [v] is the result of the records [h] in causal order. Each of them is an update that a client has sent, or
    one that the service has asked for, for example to end a timeout. *)
Definition is_result_of (w : world) (h : list record) (v : Val) : Prop := v = result h /\ in_causal_order w h /\
  forall r, In r h -> recorded w r /\ ((exists u, In u (issued w) /\ stems_from w r u) \/ is_made_by_leader w r).

Lemma explains_result (w : world) h v t : safe w -> explains w h v t -> is_result_of w h v.
Proof.
  intros Safe (Value & Order & Exactly). repeat (split; [assumption|]). intros r [Recorded _]%Exactly.
  split; [exact Recorded|now apply Safe].
Qed.

(** Each client gets a consistent service over time, whichever replicas it uses. Let a query carry the timestamp [prev].
    Then its answer is the result of updates in causal order. They include each update whose reply the client has merged
    into [prev], and the updates behind each earlier answer that it has merged. *)
Theorem consistent_service (w : world) c prev v t : reachable w -> takes_place w (Reads c prev v t) ->
  exists h, is_result_of w h v /\
    (forall c' t', was_sent w (Reply c' t') -> within t' prev -> In c' (map r_id h)) /\
    (forall c' v' t', was_sent w (Answer c' v' t') -> within t' prev -> exists h', explains w h' v' t' /\ incl h' h).
Proof.
  intros Safe%(safety claim_holds) [Answered Only].
  destruct (safe_answer w Safe c v t Answered) as ((p & ->%Only & Covers) & h & Explains).
  assert (Seen : forall r t', recorded w r -> within (r_ts r) t' -> within t' prev -> In r h).
  { intros r t' Recorded First Second. apply Explains. split; [exact Recorded|].
    exact (vle_trans _ _ _ _ First (vle_trans _ _ _ _ Second Covers)). }
  exists h. split; [now apply (explains_result w h v t)|split].
  - intros c' t' (r & Recorded & <- & Covered)%(safe_reply w Safe) Merged. eauto using in_map.
  - intros c' v' t' (_ & h' & Earlier)%(safe_answer w Safe) Merged. exists h'. split; [exact Earlier|].
    intros r []%Earlier. eauto.
Qed.

(** Relaxed consistency between replicas. Let updates stop at time [t0], and let gossip be fair. If no client has made
    up a timestamp, each member eventually applies every update that got a reply, in causal order. If concurrent updates
    commute, all members then have the same value. *)
Theorem relaxed_consistency (run : nat -> world) t0 : is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t i j, t1 <= t -> let w := run t in member w i -> member w j -> honest w ->
    exists h, is_result_of w h (value (nodes w i)) /\ (forall c ts, was_sent w (Reply c ts) -> In c (map r_id h)) /\
      (lawful w -> value (nodes w i) = value (nodes w j)).
Proof.
  intros Run Fair Quiet. destruct (convergence claim_holds run t0 Run Fair Quiet) as (t1 & Converged).
  exists t1. intros t i j Late w Mi Mj Honest. pose proof (safety claim_holds w (run_reachable run Run t)) as Safe.
  exists (history (nodes w i)). split; [exact (explains_result w _ _ _ Safe (safe_value w Safe i))|split].
  - intros c ts (r & Recorded & <- & _)%(safe_reply w Safe). apply in_map, (Converged t Late i Mi); auto.
  - intros Law. apply (safe_agreement w Safe Law); now apply (Converged t Late).
Qed.
End Guarantees.
