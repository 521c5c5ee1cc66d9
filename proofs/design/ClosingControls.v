(** Shows that [ClosingClaim] is neither vacuous nor too weak. Examples close the timestamp entry of a lost member, and
    each negative control removes a rule and shows what goes wrong. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution Consensus SnapshotClaim SnapshotHolds SnapshotControls
  ClosingClaim.

(** ** The last number
    Epoch 1 removes replica 3 as lost. Epoch 2 closes its entry, and adds replica 4. *)
Definition configurations (e : nat) : list nat :=
  match e with 0 => [0; 1; 2; 3] | 1 => [0; 1; 2] | _ => [0; 1; 2; 4] end.
Lemma three_is_removed : removed_for_good configurations 3 1.
Proof. split; [intros [|[|e]]|intros k [|[|a]] [|[|b]] [|[|c]]]; simpl; lia. Qed.

(** Some run from [s] reaches a state that satisfies [goal]. *)
Definition can (R : rules) (goal : state -> Prop) (s : state) : Prop :=
  reachable R configurations 3 1 s -> exists s', reachable R configurations 3 1 s' /\ goal s'.
Lemma can_step R goal s s' : step R configurations 3 1 s s' -> can R goal s' -> can R goal s.
Proof. intros S C H. eapply C, at_next; eauto. Qed.
Lemma from_start R goal : can R goal initial -> exists s, reachable R configurations 3 1 s /\ goal s.
Proof. intros C. apply C, at_first. Qed.

Ltac any_message := (left; reflexivity) + (right; any_message).
Ltac premise := repeat (apply Forall_cons || apply Forall_nil); cbv;
  solve [reflexivity|discriminate|lia|auto 20|intros _; eexists; split; [reflexivity|discriminate || lia]
        |do 2 eexists; split; [any_message|split; [easy|lia]]].
Tactic Notation "next" tactic(t) :=
  eapply can_step; [t; premise|];
  match goal with |- can ?R ?goal ?s => let s' := eval vm_compute in s in change (can R goal s') end.
Ltac finish := intros H; eexists; split; [exact H|cbv; auto 20].

(** Replica 3 records an update, and sends it. *)
Ltac three_records := (next (apply records)); next (apply sends with (k := 3)).
Ltac hear i from epoch count := next (apply receives with (k := i) (j := from) (e := epoch) (n := count) (m := count)).
Ltac enter i epoch := next (apply enters with (k := i) (e := epoch)).
Ltac send i := next (apply sends with (k := i)).
Ltac confirm i := enter i 1; send i.
Ltac close_with who := next (apply closes with (i := 0) (l := who)).

(** Replica 2 gets the first record of replica 3 after the others have confirmed. The second record is lost. *)
Example closing_exists : removed_for_good configurations 3 1 /\ exists s, reachable protocol configurations 3 1 s /\
  last s = Some 1 /\ map (holds s) [0; 1; 2; 3; 4] = [1; 1; 1; 2; 1] /\ epoch s 4 = 2.
Proof.
  split; [exact three_is_removed|]. apply from_start. confirm 0. confirm 1. three_records. hear 2 3 0 1. confirm 2.
  three_records. hear 0 2 1 1. close_with [0; 1; 2]. hear 1 2 1 1. next (apply reads with (k := 4) (n := 1)). enter 4 2.
  finish.
Qed.

(** In each control the last number is 0, and member [k] holds record 1. *)
Lemma beyond_last R k : can R (fun s => last s = Some 0 /\ holds s k = 1 /\ In k (configurations 2) /\ is_member configurations s k) initial ->
  ~ last_claim R configurations 3 1.
Proof.
  intros K C. apply from_start in K as (s & H & L & N & M & J).
  assert (holds s k <= 0) by (apply (C three_is_removed s 0 H L k 2); auto). lia.
Qed.

Example hearing_removed_refuted : ~ last_claim (mkrules false true true true) configurations 3 1.
Proof. apply (beyond_last _ 2). confirm 0. confirm 1. confirm 2. close_with [0; 1; 2]. three_records. hear 2 3 0 1. finish. Qed.

Example closing_quorum_refuted : ~ last_claim (mkrules true false true true) configurations 3 1.
Proof. apply (beyond_last _ 2). three_records. hear 2 3 0 1. confirm 0. confirm 1. close_with [0; 1]. finish. Qed.

Example old_report_refuted : ~ last_claim (mkrules true true false true) configurations 3 1.
Proof. apply (beyond_last _ 2). send 2. three_records. hear 2 3 0 1. confirm 0. confirm 1. close_with [0; 1; 2]. finish. Qed.

Example lost_record_joins_refuted : ~ last_claim (mkrules true true true false) configurations 3 1.
Proof.
  apply (beyond_last _ 4). three_records. next (apply reads with (k := 4) (n := 1)).
  confirm 0. confirm 1. confirm 2. close_with [0; 1; 2]. enter 4 2. finish.
Qed.

(** ** The gap
    Entry 0 has the last number 1, and its gap ends at 10. Update 5 of replica 1 waits for the lost number 2. *)
Local Existing Instance lists.
Definition orphan : urec := mkrec 1 [2; 1; 0] (1, 0) 0 [2; 0; 0] 5.
Definition two : list urec := [seven_at_0; orphan].
Definition waiting : rm := fst (having 1 two).
Definition behind : rm := rm0 2.

Lemma two_are_well_made : well_made two.
Proof. check_records. Qed.
Lemma waiting_is_sound : sound two [] waiting [seven_at_0].
Proof. exact (having_is_sound two 1 two two_are_well_made (incl_refl _)). Qed.
Lemma gap_is_empty r : In r two -> r_org r = 0 -> ~ 1 < r_seq r <= 10.
Proof. intros H. each_record H. cbv. lia. Qed.

Example gap_exists : well_made two /\ sound two [] waiting [seven_at_0] /\
  (forall r, In r two -> r_org r = 0 -> ~ 1 < r_seq r <= 10) /\
  val waiting = [7] /\ let s := fst (close waiting 0 1 10) in val s = [7; 5] /\ vts s = [10; 1; 0].
Proof. splits; auto using two_are_well_made, waiting_is_sound, gap_is_empty. Qed.

Lemma applied_to closes (s : rm) h : gap_claim closes -> sound two [] s h ->
  let (s', ran) := closes s 0 1 10 in exists floor, sound two floor s' (h ++ ran) /\
    (get (rts s) 0 = 1 -> floor = vset 3 [] 0 10 /\ rts s' = vset 3 (rts s) 0 10 /\ get (vts s') 0 = 10).
Proof. intros C S. apply (C two [] s h 0 1 10 two_are_well_made S); [cbv; lia|lia|exact gap_is_empty]. Qed.

(** A replica that lacks record 1 raises its timestamps. They then cover a record that it never applies. *)
Example early_raise_refuted : ~ gap_claim (fun (s : rm) o _ top => settle (raised s o top)).
Proof.
  intros C. destruct (applied_to _ behind [] C (empty_is_sound _ two_are_well_made 2)) as (floor & S & _).
  apply (covers_applied _ _ _ _ S seven_at_0). split; [now left|now apply vleb_spec].
Qed.

(** A replica raises its timestamps, but does not apply the records that become stable. *)
Example idle_raise_refuted : ~ gap_claim (fun (s : rm) o n top => (if get (rts s) o =? n then raised s o top else s, [])).
Proof.
  intros C. destruct (applied_to _ _ _ C waiting_is_sound) as (floor & S & _).
  apply (none_stable _ _ _ _ S orphan); [now left|now apply vleb_spec].
Qed.

(** A replica raises only its replica timestamp. Update 5 then waits forever. *)
Example blocked_orphan_refuted : ~ gap_claim (fun (s : rm) o n top =>
  if get (rts s) o =? n then commit s (CLog (vset 3 (rts s) o top) []) else (s, [])).
Proof. intros C. destruct (applied_to _ _ _ C waiting_is_sound) as (floor & _ & E). now destruct E as (_ & _ & E). Qed.
