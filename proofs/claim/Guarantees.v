(** The two guarantees of the gossip architecture (Coulouris et al., section 18.4), as consequences of [Claim]. They
    hold while replicas crash or cannot reach each other, and while members come and go.

    A [world] has the replicas and all messages so far. [result h] is the value after applying the records [h] in order,
    each update once. In a causal order, each record comes after all that its client had seen.

    There is one exception. If a member is lost for good, the updates that it has not passed on are lost with it.
    Nothing is promised for them, or for an answer whose timestamp counts one: it [has_seen_lost]. *)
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

Lemma explains_result (w : world) h v t : safe w -> ~ has_seen_lost w t -> explains w h v t -> is_result_of w h v.
Proof.
  intros Safe Stands (Value & Order & _ & Only). repeat (split; [assumption|]).
  intros r [_ [Recorded|(_ & []%Stands & _)]]%Only. split; [exact Recorded|].
  destruct Recorded as [[i Has] _]. exact (safe_record w Safe i r Has).
Qed.

(** The update [c] has a record under [t] that is not lost. It may depend on a lost update. *)
Definition survived (w : world) (c : request_id) (t : vec) : Prop :=
  exists r, recorded w r /\ r_id r = c /\ within (r_ts r) t.

(** Each update that got a reply has survived, unless the timestamp of the reply counts a lost update. *)
Theorem updates_survive (w : world) c t :
  reachable w -> was_sent w (Reply c t) -> ~ has_seen_lost w t -> survived w c t.
Proof. now intros Safe%(safety claim_holds) [i [|[]]%(safe_reply w Safe)]. Qed.

(** Each client gets a consistent service over time, whichever replicas it uses. Let a query carry the timestamp [prev].
    Then its answer is the result of updates in causal order. They include each surviving update whose reply the client
    has merged into [prev], and the updates behind each earlier answer that it has merged. *)
Theorem consistent_service (w : world) c prev v t : reachable w -> takes_place w (Reads c prev v t) ->
  ~ has_seen_lost w t -> exists h, is_result_of w h v /\ forall t', within t' prev ->
    (forall c', survived w c' t' -> In c' (map r_id h)) /\
    (forall c' v', was_sent w (Answer c' v' t') -> ~ has_seen_lost w t' -> exists h', explains w h' v' t' /\ incl h' h).
Proof.
  intros Safe%(safety claim_holds) [Answered Only] Stands.
  destruct (safe_answer w Safe c v t Answered) as ((p & ->%Only & Covers & _) & h & Explains).
  assert (Seen : forall r t', recorded w r -> within (r_ts r) t' -> within t' prev -> In r h).
  { intros r t' Recorded First Second. apply Explains; [exact Recorded|].
    exact (vle_trans _ _ _ _ First (vle_trans _ _ _ _ Second Covers)). }
  exists h. split; [now apply (explains_result w h v t)|]. intros t' Merged. split.
  - intros c' (r & Recorded & <- & Covered). eauto using in_map.
  - intros c' v' (_ & h' & Earlier)%(safe_answer w Safe) Stands'. exists h'. split; [exact Earlier|].
    destruct Earlier as (_ & _ & _ & Under). intros r [Covered [Recorded|(_ & []%Stands' & _)]]%Under. eauto.
Qed.

(** Relaxed consistency between replicas. Let updates stop at time [t0], and let gossip be fair. If no client has made
    up a timestamp, each member eventually applies every surviving update, in causal order. If concurrent updates
    commute, all members then have the same value. The proved front end never makes up a timestamp: see
    [SessionClaim.session_honest] and [SessionClaim.session_convergence]. *)
Theorem relaxed_consistency (run : nat -> world) t0 : is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t i j, t1 <= t -> let w := run t in member w i -> member w j -> honest w ->
    exists h, is_result_of w h (value (nodes w i)) /\ (forall r, recorded w r -> In r h) /\
      (lawful w -> value (nodes w i) = value (nodes w j)).
Proof.
  intros Run Fair Quiet. destruct (convergence claim_holds run t0 Run Fair Quiet) as (t1 & Converged).
  exists t1. intros t i j Late w Mi Mj Honest. pose proof (safety claim_holds w (run_reachable run Run t)) as Safe.
  destruct (safe_lost w Safe i Mi) as [_ Stands].
  exists (history (nodes w i)). split; [exact (explains_result w _ _ _ Safe Stands (safe_value w Safe i))|split].
  - intros r Recorded. apply (Converged t Late i Mi); auto.
  - intros Law. apply (safe_agreement w Safe Law _ _ Stands); now apply (Converged t Late).
Qed.
End Guarantees.
