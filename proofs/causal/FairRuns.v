(** Proves that a fair run starts from every reachable state (machine closure). Without this, the convergence in [Claim]
    could hold merely because no run is fair. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Claim.

Section FairRuns.
Context {Op Val : Type} {P : Params Op Val}.
Notation world := (@world Op Val).

(** From every reachable state there is a fair run. So the fairness assumption excludes no reachable state
    (machine closure, Abadi and Lamport). *)
Definition all : cfg := mkcfg (seq 0 nM) 0 true false 0 0 0 [] None.
Lemma all_proper : proper all.
Proof. split; [|reflexivity]. intros j H. apply in_seq in H. lia. Qed.

Lemma timer_says (C : cfg) (m : @mgr Op Val) j : sent (on_gossip_timer C m j) = [] \/
  exists g, sent (on_gossip_timer C m j) = [OGossip g] /\ g_dst g = j.
Proof.
  unfold on_gossip_timer. destruct (has_reason C m j); [right|now left]. cbn. eexists. split; reflexivity.
Qed.

Section From.
Variable w : world.
Hypothesis begins : possible w.
Hypothesis somebody : 0 < nM.

(** In round [n], the gossip timer of replica [who n] for peer [whom n] fires, and the message arrives at
    once. *)
Definition who (n : nat) : nat := n mod nM.
Definition whom (n : nat) : nat := (n / nM) mod nM.
Definition rings (u : world) (n : nat) : world := after all u (who n) (Timer (whom n)).
Fixpoint round (n : nat) : world := match n with
  | 0 => w
  | S n => match sent (on_gossip_timer all (at_ (round n) (who n)) (whom n)) with
           | OGossip g :: _ => after all (rings (round n) n) (whom n) (Gossip g)
           | _ => rings (round n) n
           end
  end.
Definition run (t : nat) : world :=
  if Nat.even t then round (Nat.div2 t) else rings (round (Nat.div2 t)) (Nat.div2 t).

Lemma run_even n : run (2 * n) = round n.
Proof. unfold run. now rewrite Nat.div2_double, Nat.even_mul. Qed.
Lemma run_odd n : run (S (2 * n)) = rings (round n) n.
Proof.
  unfold run. rewrite Nat.div2_succ_double. now rewrite Nat.even_succ, <- Nat.negb_even, Nat.even_mul.
Qed.

Lemma rings_so (u : world) n : happens u (rings u n).
Proof. apply handles; [|apply all_proper|]; apply Nat.mod_upper_bound; lia. Qed.
Lemma arrives_so n : happens (rings (round n) n) (round (S n)) \/ round (S n) = rings (round n) n.
Proof.
  cbn [round]. destruct (timer_says all (at_ (round n) (who n)) (whom n)) as [E|(g & E & D)]; rewrite E;
    [now right|left].
  apply handles; [apply Nat.mod_upper_bound; lia|apply all_proper|]. split; [exact D|]. exists g. split.
  - cbn [told rings after handle protocol]. apply in_or_app. left. rewrite E. now left.
  - repeat split; auto using incl_refl.
Qed.

Lemma it_goes_on : goes_on run.
Proof.
  split; [exact begins|]. intros t. destruct (Nat.Even_or_Odd t) as [[n ->]|[n ->]].
  - left. rewrite run_even, run_odd. apply rings_so.
  - replace (S (2 * n + 1)) with (2 * S n) by lia. replace (2 * n + 1) with (S (2 * n)) by lia.
    rewrite run_even, run_odd. apply arrives_so.
Qed.

Lemma it_is_fair : fair run.
Proof.
  intros i j t Hi Hj _. assert (HiM : i < nM) by (unfold nM in *; lia). set (n := i + (j + t * nM) * nM).
  assert (Ei : who n = i) by (unfold who, n; rewrite Nat.mod_add by lia; now apply Nat.mod_small).
  assert (Ej : whom n = j).
  { unfold whom, n. rewrite Nat.div_add, (Nat.div_small i), Nat.add_0_l, Nat.mod_add by lia.
    now apply Nat.mod_small. }
  assert (A : t * 1 <= t * nM) by (apply Nat.mul_le_mono_l; lia).
  assert (B : (j + t * nM) * 1 <= (j + t * nM) * nM) by (apply Nat.mul_le_mono_l; lia).
  exists (2 * n), all. split; [unfold n; lia|]. split; [apply all_proper|]. split; [apply in_seq; lia|].
  rewrite run_odd, run_even. split; [unfold rings; now rewrite Ei, Ej|]. cbn zeta. cbn [handle protocol].
  destruct (timer_says all (at_ (round n) i) j) as [E|(g & E & D)]; [now left|right].
  exists g, g, (S (2 * n)), all. split; [rewrite E; now left|]. split; [lia|]. split; [|now left].
  replace (S (S (2 * n))) with (2 * S n) by lia. rewrite run_even, run_odd. cbn [round].
  now rewrite Ei, Ej, E.
Qed.
End From.

Theorem fairness_can_be_had (w : world) : possible w -> exists run, run 0 = w /\ goes_on run /\ fair run.
Proof.
  intros H. destruct (Nat.eq_dec nM 0) as [E|E].
  - exists (fun _ => w). split; [reflexivity|split].
    + split; [exact H|]. now right.
    + intros i j t Hi. exfalso. unfold nM in E. lia.
  - exists (run w). split; [reflexivity|split]; [apply it_goes_on; [exact H|lia]|apply it_is_fair; lia].
Qed.
End FairRuns.
