(** A run with a long absence, and negative controls: [PeriodClaim] is false without any one of its rules. *)
From Coq Require Import List Arith Lia.
Import ListNotations.
From Chinwag Require Import PeriodClaim.

(** Replicas 0 and 1 found the cluster, and replica 0 always leads. Update [u] has period [u]. *)
Notation reaches R := (reachable R 2 (fun u => u)).

(** Some run from [s] reaches a state that satisfies [goal]. *)
Definition can (R : rule -> Prop) (goal : state -> Prop) (s : state) : Prop :=
  reaches R s -> exists s', reaches R s' /\ goal s'.
Lemma can_step R goal s i s' : step_of R (fun u => u) s i (replicas s i) s' -> can R goal s' -> can R goal s.
Proof. intros S C H. eapply C, at_next; eauto. Qed.
Lemma from_start R goal : can R goal (initial 2) -> exists s, reaches R s /\ goal s.
Proof. intros C. apply C, at_first. Qed.

Ltac fact := cbv; intros; repeat match goal with H : _ \/ _ |- _ => destruct H | H : _ /\ _ |- _ => destruct H
  | H : _ = ?r |- _ => is_var r; subst r end;
  solve [reflexivity|contradiction|discriminate|auto 8|lia|tauto|congruence].
Ltac facts := repeat split; fact.
Ltac premise := lazymatch goal with
  | |- forall k, changes _ _ _ _ _ => intros [|[|[|[|k]]]]; constructor; (intros _; facts) || fact
  | |- ~ is_live _ _ _ => intros [H|[H|([|[|[|[|k]]]] & H)]]; revert H; fact
  | |- Forall _ _ => constructor
  | |- _ => facts end.
(** Each state gets a name, because the proofs are much smaller then. *)
Tactic Notation "at_replica" constr(i) tactic(t) :=
  eapply (can_step _ _ _ i); [t; premise|];
  match goal with |- can ?R ?goal ?s =>
    let s' := eval vm_compute in s in let name := fresh "s" in pose (name := s'); change (can R goal name) end.
Ltac finish := intros H; eexists; split; [exact H|cbv; auto].

(** Replica [i] records update [w] with period [n]. *)
Ltac record_as i w n := match goal with |- can _ _ ?s =>
  lazymatch eval vm_compute in (entry_of (within (replicas s i)) i) with
  | Member ?x ?y => at_replica i (apply records with (u := w) (q := n) (p := x) (o := y)) end end.
Ltac record i w := record_as i w w.
(** Replica [i] receives the newest record of [j]. *)
Ltac receive i j := match goal with |- can _ _ ?s =>
  lazymatch eval vm_compute in (find (fun r => origin r =? j) (made s)) with
  | Some ?x => at_replica i (apply receives with (r := x)) end end.
(** Replica [i] applies or skips the record that it got last. *)
Ltac run i := match goal with |- can _ _ ?s =>
  lazymatch eval vm_compute in (holds (replicas s i)) with
  | ?x :: _ => (at_replica i (apply skips with (r := x))) || at_replica i (apply applies with (r := x)) end end.
Ltac drop i n := at_replica i (apply drops with (q := n) (u := n)).
(** Replica [i] enters the newest configuration. *)
Ltac enter i := match goal with |- can _ _ ?s =>
  lazymatch eval vm_compute in (formed s) with ?x :: _ => at_replica i (apply enters with (g := x)) end end.
Ltac renew m x := (at_replica 0 (apply proposes with (n := m) (l := x))); enter 0.
(** Replica 0 moves to period 3, and the entry of replica 1 is [x] meanwhile. *)
Ltac to_three x := renew 1 [Member 1 0; x]; renew 2 [Member 2 1; x]; renew 3 [Member 3 2; x].

(** Replica 1 is absent while replica 2 joins. Replica 0 drops table 2, but keeps table 0 and so recognizes the late
    record of update 0. Replica 1 then skips five epochs. After it has moved twice, table 0 is dropped too. *)
Example periods_exist : exists s, reaches protocol s /\ let a := replicas s 0 in
  effects a = [2; 0] /\ length (applied a) = 3 /\ tables a = [] /\ entries (within a) = repeat (Member 4 4) 3.
Proof.
  apply from_start. record 0 0. run 0. to_three (Member 0 0). record 0 2. run 0.
  renew 4 [Member 4 3; Member 0 0]. renew 4 [Member 4 4; Member 0 0; Member 4 4]. drop 0 2.
  record 1 0. receive 0 1. run 0. receive 1 0. at_replica 1 (apply receives with (r := mkrecord 0 0 0 0)). enter 1.
  renew 4 [Member 4 4; Member 4 0; Member 4 4]. enter 1. renew 4 (repeat (Member 4 4) 3). drop 0 0. finish.
Qed.

(** In each control, update [u] takes effect twice at replica [i]. *)
Lemma twice R i u : can R (fun s => effects (replicas s i) = [u; u]) (initial 2) -> ~ claim R 2 (fun u => u).
Proof.
  intros K C. apply from_start in K as (s & H & E). destruct (C s i H) as [N _]. rewrite E in N.
  apply NoDup_cons_iff in N as [N _]. apply N. now left.
Qed.
Notation fails_without x := (~ claim (without x) 2 (fun u => u)).

Example changed_period_refuted : fails_without KeepsPeriod.
Proof. apply (twice _ 0 0). record 0 0. run 0. record_as 0 0 1. run 0. finish. Qed.

Example old_period_refuted : fails_without RefusesOld.
Proof. apply (twice _ 0 0). record 0 0. run 0. to_three Free. drop 0 0. record 0 0. run 0. finish. Qed.

(** The absent replica 1 records a request for whose period no table is kept. *)
Example new_period_refuted : fails_without RefusesNew.
Proof.
  apply (twice _ 0 2). record 0 2. run 0. to_three (Member 0 0). renew 4 [Member 4 3; Member 0 0].
  renew 4 [Member 4 4; Member 0 0]. drop 0 2. record 1 2. receive 0 1. run 0. finish.
Qed.

(** Replica 0 drops table 0, and the absent replica 1 then records update 0 again. *)
Ltac late_record := drop 0 0; record 1 0; receive 0 1; run 0; finish.

Example unconfirmed_move_refuted : fails_without MovesConfirmed.
Proof.
  apply (twice _ 0 0). record 0 0. run 0. renew 1 [Member 1 0; Member 0 0]. renew 2 [Member 2 1; Member 2 0].
  renew 2 [Member 2 2; Member 2 2]. late_record.
Qed.

(** Replica 1 records in period 1, while its previous period is still 0. *)
Example dropped_own_refuted : fails_without KeepsOwn.
Proof.
  apply (twice _ 0 2). renew 1 [Member 1 0; Member 1 0]. enter 1. record 0 2. run 0. renew 2 [Member 2 1; Member 1 0].
  renew 3 [Member 3 2; Member 1 0]. renew 4 [Member 4 3; Member 1 0]. renew 4 [Member 4 4; Member 1 0].
  drop 0 2. record 1 2. receive 0 1. run 0. finish.
Qed.

(** Replica 1 confirms an epoch, but misses the configuration that moves it. *)
Example dropped_previous_refuted : fails_without KeepsPrevious.
Proof.
  apply (twice _ 0 0). renew 1 [Member 1 0; Member 0 0]. enter 1. record 0 0. run 0. renew 2 [Member 2 1; Member 2 0].
  late_record.
Qed.

(** Replica 1 gets records of a later epoch before it enters that epoch. *)
Example dropped_future_refuted : fails_without KeepsFuture.
Proof.
  apply (twice _ 1 2). renew 1 [Member 1 0; Member 0 0; Member 1 1]. enter 2. record 0 2. record 2 2.
  receive 1 0. run 1. drop 1 2. receive 1 2. run 1. finish.
Qed.

Example dropped_lost_refuted : fails_without KeepsLost.
Proof. apply (twice _ 0 0). record 0 0. run 0. to_three (Lost 0 0). late_record. Qed.

(** The second record of update 0 is in the cut, but is still blocked. *)
Example dropped_blocked_refuted : fails_without KeepsBlocked.
Proof. apply (twice _ 0 0). record 0 0. run 0. record 1 0. receive 0 1. to_three Free. drop 0 0. run 0. finish. Qed.

(** Read replica 2 enters a configuration before it has the second record of update 0. *)
Example entry_without_cut_refuted : fails_without EntersWithCut.
Proof.
  apply (twice _ 2 0). record 0 0. record 1 0. receive 0 1. receive 2 1. run 2. to_three Free. enter 2.
  drop 2 0. receive 2 0. run 2. finish.
Qed.

(** Replica 1 has been moved twice. It then installs the snapshot of read replica 2, and so returns to the founding
    configuration. *)
Example older_configuration_refuted : fails_without KeepsEpoch.
Proof.
  apply (twice _ 0 0). record 0 0. run 0. receive 1 0. renew 1 [Member 1 0; Member 0 0].
  enter 1. renew 2 [Member 2 1; Member 2 0]. enter 1. renew 2 [Member 2 2; Member 2 2].
  at_replica 1 (apply installs with (j := 2) (l := [])). late_record.
Qed.
