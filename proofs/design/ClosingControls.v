(** Shows that [ClosingClaim] is neither vacuous nor too weak. Examples close the timestamp entry of a lost member, and
    each negative control removes a rule and shows what goes wrong. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica ReplicaInvariant ClosingClaim ClosingHolds.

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
Lemma beyond_last R k :
  can R (fun s => last s = Some 0 /\ holds s k = 1 /\ In k (configurations 2) /\ is_member configurations s k)
    initial -> ~ last_claim R configurations 3 1.
Proof.
  intros K C. apply from_start in K as (s & H & L & N & M & J).
  assert (holds s k <= 0) by (apply (C three_is_removed s 0 H L k 2); auto). lia.
Qed.

Example hearing_removed_refuted : ~ last_claim (mkrules false true true true) configurations 3 1.
Proof.
  apply (beyond_last _ 2). confirm 0. confirm 1. confirm 2. close_with [0; 1; 2]. three_records. hear 2 3 0 1. finish.
Qed.

Example closing_quorum_refuted : ~ last_claim (mkrules true false true true) configurations 3 1.
Proof. apply (beyond_last _ 2). three_records. hear 2 3 0 1. confirm 0. confirm 1. close_with [0; 1]. finish. Qed.

Example old_report_refuted : ~ last_claim (mkrules true true false true) configurations 3 1.
Proof.
  apply (beyond_last _ 2). send 2. three_records. hear 2 3 0 1. confirm 0. confirm 1. close_with [0; 1; 2]. finish.
Qed.

Example lost_record_joins_refuted : ~ last_claim (mkrules true true true false) configurations 3 1.
Proof.
  apply (beyond_last _ 4). three_records. next (apply reads with (k := 4) (n := 1)).
  confirm 0. confirm 1. confirm 2. close_with [0; 1; 2]. enter 4 2. finish.
Qed.

(** ** The gap
    Entry 0 has the last number 1, and its gap ends at 10. Update 5 of replica 1 waits for the lost number 2. The value
    is the list of the applied operations. *)
Local Instance lists : Params nat (list nat) :=
  {| members_max := 2; apply := fun _ o _ _ v => v ++ [o]; merge_duplicate := fun _ _ _ _ v => v;
     initial_value := [] |}.
Notation record := (@record nat).
Notation replica := (@replica nat (list nat)).

Definition seven : record := mkrecord 0 [1; 0; 0] (mkid 1 0 0) 0 [] 7.
Definition orphan : record := mkrecord 1 [2; 1; 0] (mkid 2 0 0) 0 [2; 0; 0] 5.
Definition two : list record := [seven; orphan].
(** A new replica after it has received the records [l], which [v] counts. *)
Definition having (v : vec) (l : list record) : replica := apply_stable (add_records empty_replica v l).
Definition waiting : replica := having [1; 1; 0] two.
Definition behind : replica := having [] [].

Lemma two_are_well_made : well_made two.
Proof.
  split; [|now intros r r' [<-|[<-|[]]] [<-|[<-|[]]]].
  intros r [<-|[<-|[]]]; (split; [cbv; lia|split; [now apply vleb_spec|cbv; lia]]).
Qed.
Lemma having_is_sound v l : NoDup l -> (forall r, In r l <-> In r two /\ counts v r) -> sound two [] (having v l).
Proof.
  intros Once Exactly. apply (stable_is_sound _ _ _ two_are_well_made).
  constructor; cbn -[two]; auto using vle_nil, incl_refl; try easy. now intros [|].
Qed.
Lemma waiting_is_sound : sound two [] waiting.
Proof.
  apply having_is_sound; [repeat constructor; [now intros [|[]]|easy]|]. intros r. split; [|tauto].
  intros H. split; [exact H|]. destruct H as [<-|[<-|[]]]; cbv; lia.
Qed.
Lemma behind_is_sound : sound two [] behind.
Proof. apply having_is_sound; [constructor|]. intros r. split; [easy|]. intros [[<-|[<-|[]]] H]; cbv in H; lia. Qed.
Lemma gap_is_empty r : In r two -> r_origin r = 0 -> ~ 1 < r_seq r <= 10.
Proof. intros [<-|[<-|[]]]; cbv; lia. Qed.

Example gap_exists : well_made two /\ sound two [] waiting /\
  (forall r, In r two -> r_origin r = 0 -> ~ 1 < r_seq r <= 10) /\
  value waiting = [7] /\ let s := close waiting 0 1 10 in value s = [7; 5] /\ value_ts s = [10; 1; 0].
Proof. splits; auto using two_are_well_made, waiting_is_sound, gap_is_empty. Qed.

Lemma applied_to closes (s : replica) : gap_claim closes -> sound two [] s ->
  exists floor, sound two floor (closes s 0 1 10) /\
    (get (replica_ts s) 0 = 1 -> get (value_ts (closes s 0 1 10)) 0 = 10).
Proof.
  intros C S. destruct (C two [] s 0 1 10 two_are_well_made S) as (floor & ran & S' & _ & E);
    [cbv; lia|lia|exact gap_is_empty|]. exists floor. tauto.
Qed.

(** A replica that lacks record 1 raises its timestamps. They then cover a record that it never applies. *)
Example early_raise_refuted : ~ gap_claim (fun (s : replica) o _ top => apply_stable (raised s o top)).
Proof.
  intros C. destruct (applied_to _ _ C behind_is_sound) as (floor & S & _).
  apply (covers_applied _ _ _ S seven). split; [now left|now apply vleb_spec].
Qed.

(** A replica raises its timestamps, but does not apply the records that become stable. *)
Example idle_raise_refuted :
  ~ gap_claim (fun (s : replica) o n top => if get (replica_ts s) o =? n then raised s o top else s).
Proof.
  intros C. destruct (applied_to _ _ C waiting_is_sound) as (floor & S & _).
  apply (none_stable _ _ _ S orphan); [now left|now apply vleb_spec].
Qed.

(** A replica raises only its replica timestamp. Update 5 then waits forever. *)
Example blocked_orphan_refuted : ~ gap_claim (fun (s : replica) o n top =>
  if get (replica_ts s) o =? n then apply_stable (add_records s (vset 3 (replica_ts s) o top) []) else s).
Proof. intros C. destruct (applied_to _ _ C waiting_is_sound) as (floor & _ & E). now specialize (E eq_refl). Qed.
