(** Shows that the theorems [in_the_end] and [liveness] of [SystemTheorems] are not vacuous, with a run that meets their
    assumptions and includes a read-only replica. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution System Invariant Preservation Reachable Safety Convergence
  SystemQuiescence.

Section Moves.
Context {P : Params nat (list nat)}.
Notation st := (@st nat (list nat)).
Notation gsp := (@gsp nat).

(** Client [f] sends its [n]th request; [i] accepts it; [i] gossips to [j]; [i] discards all discardable records. *)
Definition sends (s : st) (f n op : nat) : st := submit s f n op 0 (fts (fes s f)) (fdep (fes s f)) false.
Definition request (f n op : nat) : @req nat := mkreq (f, n) 0 [] op.
Definition takes (s : st) (i : nat) (q : @req nat) : st :=
  let x := rms s i in let r := stamp x q in let ran := settle (add_all x (count x r) [r]) in
  put (made (send s (MRep (q_cid q) (r_ts r) [r])) r) i (fst ran) (snd ran).
Definition news (s : st) (i j : nat) : gsp := make_gossip (rms s i) j (tget (rms s i) j) false false.
Definition hears (s : st) (g : gsp) : st :=
  let got := take (g_ts g) (rts (rms s (g_dst g))) (g_log g) in
  let ran := settle (add_all (rms s (g_dst g)) (fst got) (snd got)) in put s (g_dst g) (learn (fst ran) g) (snd ran).
Definition tells (s : st) (i j : nat) : st := hears (send s (MGsp (news s i j))) (news s i j).

Lemma sends_calm s f n op : fcnt (fes s f) <= n -> calm s (sends s f n op).
Proof. intros H. eapply calm_step; [exact (S_submit s f n op 0 H)|reflexivity|apply calm_refl]. Qed.
Lemma takes_calm s i q : reach s -> i < nR -> member s i -> In (MReq q) (net s) -> known (rms s i) (q_cid q) = false
->
  plausible (rms s i) q = true -> calm s (takes s i q).
Proof.
  intros R Hi Hm Hq K Pl. pose proof (reach_inv s R) as I.
  set (ran := settle (add_all (rms s i) (count (rms s i) (stamp (rms s i) q)) [stamp (rms s i) q])).
  eapply calm_step; [apply (S_accept s i q (fst ran) (snd ran) Hi Hm Hq K Pl)|reflexivity|apply calm_refl].
  apply settle_settles; [|apply surjective_pairing]. cbn [pend add_all]. intros r Hr.
  apply in_app_or in Hr as [Hr|[<-|[]]].
  - apply (I_wf _ I), (L_corr _ _ _ _ (I_loc _ I i (nR_nM _ Hi))), in_or_app. now right.
  - assert (Me : me (rms s i) = i) by apply (L_me _ _ _ _ (I_loc _ I i (nR_nM _ Hi))).
    unfold plausible in Pl. apply Nat.leb_le in Pl. rewrite Me in Pl. unfold WF, r_seq, stamp.
    cbn [r_org r_ts r_prev]. rewrite Me. split; auto. split.
    + intros j Hj Hn. now rewrite get_vset_neq.
    + rewrite get_vset_eq by assumption. lia.
Qed.
Lemma tells_calm s i j : reach s -> i < nM -> j < nM -> calm s (tells s i j).
Proof.
  intros R Hi Hj. unfold tells. set (g := news s i j). set (s' := send s (MGsp g)).
  assert (St : step s s') by now apply S_send. assert (R' : reach s') by (eapply R_step; eauto).
  eapply calm_step; [exact St|reflexivity|]. apply (calm_step s' (hears s' g)); [|reflexivity|apply calm_refl].
  pose proof (reach_inv s' R') as I. assert (Hg : In (MGsp g) (net s')) by now left.
  apply (S_recv s' g (fst (take (g_ts g) (rts (rms s' (g_dst g))) (g_log g))) (snd (take (g_ts g) (rts (rms s'
  (g_dst g))) (g_log g))));
    [exact Hg|apply surjective_pairing|].
  apply settle_settles; [|apply surjective_pairing]. cbn [pend add_all]. intros r Hr.
  destruct (I_net _ I _ Hg) as (_ & _ & Inc & _). apply in_app_or in Hr as [Hr|Hr].
  - apply (I_wf _ I), (L_corr _ _ _ _ (I_loc _ I j Hj)), in_or_app. now right.
  - apply (I_wf _ I), Inc.
    destruct (take (g_ts g) (rts (rms s' (g_dst g))) (g_log g)) as [v l] eqn:T.
    apply take_grows in T as [_ T]; [now apply T|]. intros x Hx. now apply (I_wf _ I), Inc.
Qed.
Lemma calm_on s s' : calm s s' -> reach s -> reach s'.
Proof. intros C R. now apply (calm_reach s s' C R). Qed.
End Moves.

Ltac computed := vm_compute; reflexivity.
(** The comparisons are proved by computation. *)
Ltac covered := apply vleb_spec; computed.

(** ** One writable and one read-only replica *)
Section ReadReplica.
Local Instance P11 : Params nat (list nat) :=
  {| nR := 1; nX := 1; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Definition r1 : @st nat (list nat) := sends init 0 0 7.
Definition r2 := takes r1 0 (request 0 0 7).
Definition r3 := tells r2 0 1.
Definition r4 := tells r3 1 0.
Definition read_replica_run (t : nat) : @st nat (list nat) :=
  match t with 0 => init | 1 => r1 | 2 => r2 | 3 => r3 | _ =>
r4 end.

Lemma read_replica_goes : calm init r1 /\ calm r1 r2 /\ calm r2 r3 /\ calm r3 r4.
Proof.
  pose proof (@reach_init nat (list nat) P11) as R0.
  assert (C1 : calm init r1) by (apply sends_calm; cbn; lia). pose proof (calm_on _ _ C1 R0) as R1.
  assert (C2 : calm r1 r2).
  { apply takes_calm; [assumption|cbn; lia|reflexivity|now left|computed|computed].
    } pose proof (calm_on _ _ C2 R1) as R2.
  assert (C3 : calm r2 r3) by (apply tells_calm; [assumption|unfold nM; cbn; lia..]).
  pose proof (calm_on _ _ C3 R2) as R3.
  assert (C4 : calm r3 r4) by (apply tells_calm; [assumption|unfold nM; cbn; lia..]). auto.
Qed.

Theorem read_replica_run_exists :
  reach (read_replica_run 0) /\ (forall t, calm (read_replica_run t) (read_replica_run (S t))) /\
    fair read_replica_run /\
  (forall t, 4 <= t -> acc (read_replica_run t) = acc (read_replica_run 4)) /\ SystemQuiescence.told read_replica_run /\
    remember read_replica_run 4 /\
  (forall k, k < nM -> member (read_replica_run 0) k) /\ (forall t, lied (read_replica_run t) = false) /\
  val (rms (read_replica_run 4) 1) = [7].
Proof.
  destruct read_replica_goes as (C1 & C2 & C3 & C4).
  assert (Last : forall t, 4 <= t -> read_replica_run t = r4) by (intros t Ht; do 4 (destruct t as [|t]; [lia|]);
  reflexivity).
  assert (K01 : vle nR (rts (rms r4 0)) (tget (rms r4 0) 1)) by covered.
  assert (K10 : vle nR (rts (rms r4 1)) (tget (rms r4 0) 1)) by covered.
  assert (L01 : vle nR (rts (rms r4 0)) (tget (rms r4 1) 0)) by covered.
  split; [apply reach_init|]. split; [|split; [|split; [|split; [|split; [|split; [|split]]]]]].
  - intros [|[|[|[|t]]]]; cbn [read_replica_run]; [exact C1|exact C2|exact C3|exact C4|apply calm_refl].
  - intros i j t Hi Hj Hn _ _. exists (4 + t). split; [lia|left]. rewrite Last by lia. unfold nM in Hj. cbn in Hi, Hj.
    replace i with 0 by lia. replace j with 1 by lia. exact K01.
  - intros t Ht. now rewrite !Last by lia.
  - intros i j t Hi Hj Hn _ _ _. exists (4 + t). split; [lia|left]. rewrite Last by lia. unfold nM in Hi, Hj.
    cbn in Hi, Hj.
    assert (E : i = 0 /\ j = 1 \/ i = 1 /\ j = 0) by lia. destruct E as [[-> ->]|[-> ->]]; [exact K10|exact L01].
  - intros t i j Ht Hi Hj. rewrite !Last by lia. apply vle_refl.
  - reflexivity.
  - intros [|[|[|[|t]]]]; computed.
  - computed.
Qed.
End ReadReplica.
