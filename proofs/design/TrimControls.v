(** A run with an absent member, and negative controls: [TrimClaim] is false without any one of its three rules.
    [SnapshotControls] has the controls for the installation of a snapshot. *)
From Coq Require Import List Arith Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica SnapshotClaim TrimClaim.

(** Three members. The value is the list of the applied operations. *)
Local Instance lists : Params nat (list nat) :=
  {| nR := 3; nX := 0; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Notation state := (@state nat (list nat)).

(** Some run from [s] reaches a state that satisfies [goal]. *)
Definition can (R : rules) (goal : state -> Prop) (s : state) : Prop :=
  reachable R s -> exists s', reachable R s' /\ goal s'.
Lemma can_step R goal s i s' : i < 3 -> step_of R s i (members s i) s' -> can R goal s' -> can R goal s.
Proof. intros L S C H. eapply C, at_next; eauto. Qed.
Lemma from_start R goal : can R goal initial -> exists s, reachable R s /\ goal s.
Proof. intros C. apply C, at_first. Qed.

Ltac each_case H := vm_compute in H; repeat (destruct H as [<-|H]); try contradiction.
Ltac premise := lazymatch goal with
  | |- ~ acknowledges _ _ _ => intros (r & H & K); each_case H; vm_compute in K; lia
  | |- forall g, In g _ -> _ => intros g H; each_case H; vm_compute; lia
  | |- incl _ _ => apply incl_refl
  | |- _ => solve [intros; now apply vleb_spec|discriminate|vm_compute; auto 6] end.
Tactic Notation "at_member" constr(i) tactic(t) :=
  eapply (can_step _ _ _ i); [repeat constructor|t; premise|];
  match goal with |- can ?R ?goal ?s =>
    let s' := eval vm_compute in s in let name := fresh "s" in pose (name := s'); change (can R goal name) end.
Ltac now_in t := match goal with |- can _ _ ?s => t s end.
Ltac finish := intros H; eexists; split; [exact H|vm_compute; auto].

(** Member [i] records the request [u] of client 0, which acknowledges the requests below [n]. Its operation is [u]. *)
Ltac record i u n := at_member i (apply records with (c := (0, u)) (ack := n) (prev := []) (op := u)).
Ltac receive i v := now_in ltac:(fun s => at_member i (apply receives with (claimed := v) (l := made s))).
Ltac enter i e v := at_member i (apply enters with (g := mkconfiguration e v)).
Ltac trim i v := at_member i (apply trims with (upto := v)).
(** Member [i] makes the configuration of epoch [e] with the cut [v], and trims its log. *)
Ltac cut_and_trim i e v := (at_member i (apply proposes)); enter i e v; trim i v.
Ltac install i k := now_in ltac:(fun s =>
  lazymatch eval vm_compute in (install (core (members s i)) (core (members s k))) with
  | Some (?x, ?l) => at_member i (apply installs with (j := k) (c := x) (ran := l)) end).
(** Member [i] forgets request [u], whose acknowledgement is record number [n] of the run. *)
Ltac forget i u n := now_in ltac:(fun s => lazymatch eval vm_compute in (nth_error (made s) n) with
  | Some ?r => at_member i (apply forgets with (c := (0, u)); [exists r; vm_compute; auto 8|..]) end).
Definition value_at (s : state) (i : nat) : list nat := val (core (members s i)).

(** The absent member 2 records requests 1 and 3. Member 0 records requests 1 and 2, and trims its log. Member 2 returns
    by a snapshot, and request 1 takes effect once. When all members hold its acknowledgement, member 0 forgets it. *)
Example trimming_exists : exists s : state, reachable protocol s /\
  map (value_at s) [0; 1; 2] = [[1; 2; 3]; [1; 2; 3]; [1; 2; 3]] /\ gone (core (members s 2)) = [2; 0; 0] /\
  map fst (exec (core (members s 0))) = [(0, 3); (0, 2)].
Proof.
  apply from_start. record 2 1 0. record 2 3 0. record 0 1 0. record 0 2 2. receive 1 [2; 0; 0].
  cut_and_trim 0 1 [2; 0; 0]. install 2 0. receive 0 [2; 0; 2]. receive 1 [2; 0; 2].
  at_member 0 (apply sends). at_member 1 (apply sends). at_member 2 (apply sends).
  at_member 0 (apply learns with (v := [2; 0; 2]); intros [|[|[|k]]] K; [..|cbv in K; lia]; exists [2; 0; 2];
    (split; [vm_compute; auto|split])).
  forget 0 1 3. finish.
Qed.

(** Neither of the members [i] and [j] can install the snapshot of the other. *)
Definition is_stuck (s : state) (i j : nat) : Prop :=
  install (core (members s i)) (core (members s j)) = None /\ install (core (members s j)) (core (members s i)) = None.
Lemma deadlock R : (exists s, reachable R s /\ is_stuck s 0 1) -> ~ claim R.
Proof. intros (s & H & A & B) C. destruct (no_deadlock _ _ (C s H) 0 1) as [[K _]|[K _]]; auto; cbv; auto. Qed.

(** Each record is discarded only when a quorum holds it. Afterwards no member can install any other one's snapshot. *)
Example quorum_trim_is_stuck : exists s : state, reachable (mkrules false true true) s /\
  is_stuck s 0 1 /\ is_stuck s 1 2 /\ is_stuck s 2 0.
Proof.
  apply from_start. record 0 1 0. record 1 2 0. record 2 3 0. receive 0 [0; 1; 0]. receive 1 [0; 0; 1]. receive 2 [1; 0; 0].
  trim 0 [1; 1; 0]. trim 1 [0; 1; 1]. trim 2 [1; 0; 1]. finish.
Qed.
Example quorum_trim_refuted : ~ claim (mkrules false true true).
Proof. apply deadlock. destruct quorum_trim_is_stuck as (s & H & K & _). eauto. Qed.

(** Member 1 enters epoch 1 without its cut, so its own cut does not cover that one. *)
Example shrinking_cut_refuted : ~ claim (mkrules true false true).
Proof.
  apply deadlock, from_start. record 0 1 0. record 1 2 0. cut_and_trim 0 1 [1; 0; 0]. enter 1 1 [1; 0; 0].
  cut_and_trim 1 2 [0; 1; 0]. finish.
Qed.

(** Member 0 forgets request 1 when it has trimmed the acknowledgement. The absent member has another record of it. *)
Example forgetting_trimmed_refuted : ~ claim (mkrules true true false).
Proof.
  assert (K : exists s : state, reachable (mkrules true true false) s /\
    value_at s 0 = [1; 2; 1] /\ replay [] v0 (applied (members s 0)) = [1; 2]).
  { apply from_start. record 2 1 0. record 0 1 0. record 0 2 2. cut_and_trim 0 1 [2; 0; 0]. forget 0 1 2.
    receive 0 [0; 0; 1]. finish. }
  destruct K as (s & H & V & E). intros C. unfold value_at in V.
  rewrite (value_is_replay _ _ _ _ (all_sound _ _ (C s H) 0 (Nat.lt_0_succ 2))), E in V. discriminate.
Qed.
