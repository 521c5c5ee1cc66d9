(** Shows that [Claim] is strong enough to reject broken handlers, such as ones that do nothing. Each negative control
    seeds one bug and proves that the claim is then false. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Claim CausalControls.

Notation mgr3 := (@mgr nat (list nat)).
Notation work3 := (@work nat (list nat)).
Notation handlers3 := (@handlers nat (list nat)).
Definition claim_of (h : handlers3) : Prop := @claim nat (list nat) P3 h.

(** The protocol with a different handler for updates, queries or gossip. *)
Definition with_update (f : cfg -> mgr3 -> req3 -> work3) : handlers3 :=
  fun C m x => match x with Update q => f C m q | _ => protocol C m x end.
Definition with_query (f : cfg -> mgr3 -> cid -> vec -> work3) : handlers3 :=
  fun C m x => match x with Query c prev => f C m c prev | _ => protocol C m x end.
Definition with_gossip (f : cfg -> mgr3 -> gsp3 -> work3) : handlers3 :=
  fun C m x => match x with Gossip g => f C m g | _ => protocol C m x end.

(** There is room for one update and one query. *)
Definition C1 : cfg := mkcfg [] 0 false false 1 1 0 [] None.
Definition q1 : req3 := mkreq (0, 1) 0 [] 1.

Lemma is_there i : i < 3 -> i < @nM nat (list nat) P3.
Proof. intros H. exact H. Qed.

(** In these worlds, clients send only [q1] and one query. *)
Section Worlds.
Context {h : handlers3}.
Definition issued1 : world := mkworld (fun i => mkmgr (rm0 i) [] [] 0) (fun _ => []) [q1] [] [].
Definition updated1 : world := after C1 issued1 0 (Update q1).
Lemma issued1_possible : possible issued1.
Proof. apply (goes_on_so empty); [constructor|]. exact (issues empty q1 (fun q' (H : In q' []) => match H with end)). Qed.
Lemma updated1_possible : possible updated1.
Proof.
  apply (goes_on_so issued1); [exact issued1_possible|]. apply handles; [now apply is_there, Nat.ltb_lt| |now left].
  split; [intros j []|reflexivity].
Qed.
(** Replica 1 is asked for an update that only replica 0 could have. *)
Definition asked1 : world := mkworld (fun i => mkmgr (rm0 i) [] [] 0) (fun _ => []) [] [((0, 2), [1])] [].
Definition waits1 : world := after C1 asked1 1 (Query (0, 2) [1]).
Lemma waits1_possible : possible waits1.
Proof.
  apply (goes_on_so asked1); [apply (goes_on_so empty); [constructor|exact (asks empty (0, 2) [1])]|].
  apply handles; [now apply is_there, Nat.ltb_lt| |now left]. split; [intros j []|reflexivity].
Qed.
End Worlds.

(** ** They do nothing: no answer is wrong, because there is none. *)
Definition silent : handlers3 := fun _ m _ => start m.
Theorem silence_refuted : ~ claim_of silent.
Proof.
  intros [R _]. destruct (right_update _ (R _ begins_so) 0 C1 q1) as [[t []]|[why []]]; [now apply is_there, Nat.ltb_lt|].
  intros q' [].
Qed.

(** ** They refuse each new update as if too many waited. *)
Definition refuse_all (C : cfg) (m : mgr3) (q : req3) : work3 :=
  if known (core m) (q_cid q) then on_update C m q else emit (ORefuse (q_cid q) Overloaded) (start m).
Theorem refusal_refuted : ~ claim_of (with_update refuse_all).
Proof.
  intros [R _]. destruct (right_refusal _ (R _ begins_so) 0 C1 (Update q1) (0, 1) Overloaded) as (_ & _ & N & _).
  - now apply is_there, Nat.ltb_lt.
  - now left.
  - apply N. intros k _. apply Nat.le_refl.
Qed.

(** ** They refuse each query that would have to wait. *)
Definition never_wait (C : cfg) (m : mgr3) (c : cid) (prev : vec) : work3 :=
  match answer c prev (start m) with Some w => w | None => emit (ORefuse c Overloaded) (start m) end.
Theorem query_refusal_refuted : ~ claim_of (with_query never_wait).
Proof.
  intros [R _]. destruct (right_refusal _ (R _ begins_so) 1 C1 (Query (0, 2) [1]) (0, 2) Overloaded) as (_ & _ & _ & N).
  - now apply is_there, Nat.ltb_lt.
  - now left.
  - cbn in N. lia.
Qed.

(** ** They reply to an update only once: a client whose reply was lost waits forever. *)
Definition reply_once (C : cfg) (m : mgr3) (q : req3) : work3 :=
  if known (core m) (q_cid q) then start m else on_update C m q.
Theorem lost_reply_refuted : ~ claim_of (with_update reply_once).
Proof.
  intros [R _]. destruct (right_update _ (R _ updated1_possible) 0 C1 q1) as [[t H]|[why H]];
    try (vm_compute in H; exact H).
  - now apply is_there, Nat.ltb_lt.
  - intros q' [<-|[]] _. apply Nat.le_0_l.
Qed.

(** ** They record each update as if it acknowledged 1,000 later ones, which are then ignored. *)
Definition acknowledge_more (C : cfg) (m : mgr3) (q : req3) : work3 :=
  on_update C m (mkreq (q_cid q) (q_ack q + 1000) (q_prev q) (q_op q)).
Theorem acknowledgement_refuted : ~ claim_of (with_update acknowledge_more).
Proof.
  intros [R _].
  destruct (right_update _ (R _ updated1_possible) 0 C1 (mkreq (0, 2) 0 [] 2)) as [[t H]|[why H]];
    try (vm_compute in H; exact H).
  - now apply is_there, Nat.ltb_lt.
  - intros q' [<-|[]] _. apply Nat.le_0_l.
Qed.

(** ** They forget the queries that wait when gossip comes. *)
Definition forget_queries (C : cfg) (m : mgr3) (g : gsp3) : work3 :=
  on_gossip C (mkmgr (core m) [] (owed m) (unsent m)) g.
Theorem forgetting_refuted : ~ claim_of (with_gossip forget_queries).
Proof.
  intros [R _]. destruct (right_waiting _ (R _ waits1_possible) 1 (0, 2) [1]) as [_ H].
  - now apply is_there, Nat.ltb_lt.
  - now left.
  - destruct (H C1 (Gossip (mkgsp 0 1 [] [] true false []))) as [E|[[p E]|[E|(v & t & E)]]];
      try discriminate; vm_compute in E; exact E.
Qed.
