(** A run with three epochs, and negative controls: [EpochClaim] is false without any one of its four rules. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Consensus EpochClaim.

(** Replicas 0, 1 and 2 found the cluster. An update is a number. *)
Definition three : @configuration unit := mkconfiguration 0 0 [0; 1; 2] tt.
Notation state := (@state nat unit).

(** Some run from [s] reaches a state that satisfies [goal]. *)
Definition can (R : rules) (goal : state -> Prop) (s : state) : Prop :=
  reachable R three s -> exists s', reachable R three s' /\ goal s'.
Lemma can_step R goal s i s' : step_of R s i (replicas s i) s' -> can R goal s' -> can R goal s.
Proof. intros S C H. eapply C, at_next; eauto. Qed.
Lemma from_start R goal : can R goal (initial three) -> exists s, reachable R three s /\ goal s.
Proof. intros C. apply C, at_first. Qed.

Ltac premise := cbv; repeat (apply Forall_cons || apply Forall_nil); cbv; solve [auto 40|discriminate].
Tactic Notation "at_replica" constr(i) tactic(t) :=
  eapply (can_step _ _ _ i); [t; try reflexivity; premise|];
  match goal with |- can ?R ?goal ?s => let s' := eval vm_compute in s in change (can R goal s') end.
Ltac each l t := lazymatch l with [] => idtac | ?k :: ?l' => t k; each l' t end.
Ltac finish := intros H; eexists; split; [exact H|cbv; auto 20].

(** The [voters] join the view of leader [i], which then leads. *)
Ltac elect round i voters :=
  each voters ltac:(fun k => (at_replica k (eapply joins with (v := (round, i)))); at_replica k (eapply answers));
  match goal with |- can _ _ ?s =>
    let reports := eval vm_compute in (map (fun k => (k, vote (replicas s k))) voters) in
    at_replica i (eapply wins with (l := reports)) end.
Ltac propose i y := at_replica i (eapply proposes with (x := y)).
(** The replicas [l] vote for ballot [c] of epoch [n]. *)
Ltac accept l n c y := each l ltac:(fun k => at_replica k (eapply votes with (e := n) (b := c) (x := y))).
Ltac count i m c y := at_replica i (eapply counts with (l := m) (b := c) (x := y)).
(** Leader [i] proposes [y], and the replicas [l] choose it. *)
Ltac decide_on i l y := match goal with |- can _ _ ?s =>
  let a := eval vm_compute in (replicas s i) in
  let n := eval vm_compute in (epoch (within a)) in
  let c := eval vm_compute in (promised a, match acts a with Leads m _ => m | _ => 0 end) in
  propose i y; accept l n c y; count i l c y end.
Ltac receive i n w := at_replica i (eapply receives with (e := n) (u := w)).
Ltac enter i n p l := at_replica i (eapply enters with (g := mkconfiguration n p l tt)).
Notation update p u := (@Updates nat unit p [u]).
Notation change p l := (@Change nat unit p l tt).

(** Leader 0 gets one vote for a new configuration, and leader 1 completes this proposal. The configuration of replicas
    3 and 4 has no old member. Replica 5 skips epoch 1. Each epoch orders an update. *)
Example epochs_exist : exists s : state, reachable protocol three s /\
  ordered s = [(2, 3, 9); (1, 2, 8); (0, 1, 7)] /\ map members (formed s) = [[5]; [3; 4]; [0; 1; 2]] /\
  log (replicas s 5) = [7; 8; 9].
Proof.
  apply from_start. elect 1 0 [0; 1]. decide_on 0 [0; 1] (update 0 7). receive 0 0 7.
  propose 0 (change 1 [3; 4]). accept [2] 0 (1, 0, 1) (change 1 [3; 4]).
  elect 2 1 [1; 2]. decide_on 1 [1; 2] (change 1 [3; 4]).
  receive 3 0 7. enter 3 1 1 [3; 4]. receive 4 0 7. enter 4 1 1 [3; 4].
  elect 1 3 [3; 4]. decide_on 3 [3; 4] (update 1 8). receive 3 1 8. decide_on 3 [3; 4] (change 2 [5]).
  receive 5 0 7. receive 5 1 8. enter 5 2 2 [5]. elect 1 5 [5]. decide_on 5 [5] (update 2 9). receive 5 2 9. finish.
Qed.

(** Each control gives position 1 to update 7 and to update 8. *)
Lemma clash R e e' : can R (fun s => In (e, 1, 7) (ordered s) /\ In (e', 1, 8) (ordered s)) (initial three) ->
  ~ @claim nat unit R three.
Proof.
  intros K C. apply from_start in K as (s & H & A & B). now destruct (one_record s (C eq_refl eq_refl s H) _ _ _ _ _ A B).
Qed.

(** The old leader goes on after the configuration. *)
Example continued_epoch_refuted : ~ @claim nat unit (mkrules false true true true) three.
Proof.
  apply (clash _ 0 1). elect 1 0 [0; 1]. decide_on 0 [0; 1] (change 0 [3]). decide_on 0 [0; 1] (update 0 7).
  enter 3 1 0 [3]. elect 1 3 [3]. decide_on 3 [3] (update 0 8). finish.
Qed.

(** Without the same rule, a new leader passes over a chosen configuration, and epoch 1 gets two. *)
Example two_configurations_exist : exists s : state, reachable (mkrules false true true true) three s /\
  formed s = [mkconfiguration 1 0 [4] tt; mkconfiguration 1 0 [3] tt; three].
Proof.
  apply from_start. elect 1 0 [0; 1]. decide_on 0 [0; 1] (change 0 [3]).
  elect 2 2 [1; 2]. decide_on 2 [1; 2] (change 0 [4]). finish.
Qed.

(** Replica 1 has dropped its promise on entering epoch 1, and then votes for an old proposal of epoch 0. *)
Example foreign_vote_refuted : ~ @claim nat unit (mkrules true false true true) three.
Proof.
  apply (clash _ 0 1). elect 1 0 [0; 1]. propose 0 (update 0 7). elect 2 1 [1; 2]. decide_on 1 [1; 2] (change 0 [3]).
  enter 1 1 0 [3]. accept [0; 1] 0 (1, 0, 0) (update 0 7). count 0 [0; 1] (1, 0, 0) (update 0 7).
  enter 3 1 0 [3]. elect 1 3 [3]. decide_on 3 [3] (update 0 8). finish.
Qed.

(** Replica 3 enters its configuration with an empty log, and so gives position 1 away again. *)
Example missing_cut_refuted : ~ @claim nat unit (mkrules true true false true) three.
Proof.
  apply (clash _ 0 1). elect 1 0 [0; 1]. decide_on 0 [0; 1] (update 0 7). receive 0 0 7.
  decide_on 0 [0; 1] (change 1 [3]). enter 3 1 1 [3]. elect 1 3 [3]. decide_on 3 [3] (update 0 8). finish.
Qed.

(** Replica 0 takes a proposal that was never chosen into epoch 1, and completes it there. *)
Example kept_proposal_refuted : ~ @claim nat unit (mkrules true true true false) three.
Proof.
  apply (clash _ 1 0). elect 1 0 [0; 1]. propose 0 (update 0 7). accept [0] 0 (1, 0, 0) (update 0 7).
  elect 2 1 [1; 2]. decide_on 1 [1; 2] (update 0 8). receive 1 0 8. decide_on 1 [1; 2] (change 1 [0]).
  receive 0 0 8. enter 0 1 1 [0]. elect 2 0 [0]. decide_on 0 [0] (update 0 7). finish.
Qed.
