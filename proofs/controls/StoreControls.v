(** Shows that [store_claim] is not vacuous, that a fold can undo a deletion, and why duplicates must be merged. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Claim StoreClaim StoreHolds.

Local Instance two : Params op (list entry) := store 2 9.
Local Instance leader : Forcing op (list entry) :=
  {| is_forced := is_fold; decide := fun _ _ o => o; tick := fun _ _ => None; fence := None |}.
Notation world := (@world op (list entry)).

Definition put (text : nat) : op := Batch 0 None [Write (mkaddress [0] Text []) [text] None].
Definition add (amount : nat) : op := Batch 0 None [Write (mkaddress [1] Addition [amount]) [amount] None].
Definition reset : op := Batch 0 None [Delete [1]].

Definition give (i : nat) := fun x (w : world) => after (mksettings [0; 1] 0 true true 4 2 2 (fun _ t => t)) w (i, 0) x.
(** The client [c] sends an update to replica [i]. *)
Definition send (c i : nat) (prev : vec) (o : op) (w : world) : world := let u := mkupdate (mkid c 0 1) 0 prev o in
  give i (Update u) (mkworld (nodes w) (u :: issued w) (asked w) (outputs w)).
(** Each message between the replicas so far arrives once more. *)
Definition flood (w : world) : world := fold_right (fun '(i, o) w =>
  match o with
  | SendGossip j g => give j (Gossip g) w
  | SendConsensus j m => give j (Consensus (fst i) m) w
  | _ => w
  end) w (outputs w).

Lemma send_reachable c i prev o w : reachable w -> ~ In (mkid (S c) 0 1) (map u_id (issued w)) ->
  reachable (send (S c) i prev o w).
Proof. intros Before New. eapply later; [|apply handles; now left]. now apply (later w), issues. Qed.

Lemma flood_reachable w : reachable w -> reachable (flood w).
Proof.
  intros Before. apply (@proj1 _ (incl (outputs w) (outputs (flood w)))). unfold flood.
  generalize (incl_refl (outputs w)). generalize (outputs w) at 1 3 5.
  induction l as [|[i o] l IH]; [split; auto using incl_refl|]. intros [Sent [Reached Kept]%IH]%incl_cons_inv.
  apply Kept in Sent. cbn [fold_right]. destruct o as [| | |j g| | | | |]; auto;
    (split; [apply (later _ _ Reached), handles|apply incl_appr, Kept]); cbn [arrives]; eauto.
  exists g. unfold is_fragment, was_sent. split; [auto 8 using incl_refl|eauto].
Qed.

(** rm0 adds 10 and then 1. A client of rm1 deletes the counter after it has seen only the 10. Each replica also writes
    a text. Then the leader folds both additions, as if it had not heard of the deletion. *)
Definition deleted : world := flood (give 0 (GossipTimer 1) (give 1 (GossipTimer 0)
  (send 5 1 [1] reset (send 4 1 [] (put 8) (send 3 0 [] (put 7) (send 2 0 [1] (add 1) (send 1 0 [] (add 10)
  (new_cluster 2)))))))).
Definition folded : world := flood (flood (flood (flood (flood (give 0 ConsensusTimer
  (send 6 0 [2] (Fold (mkfold [1] [0] [99] [2] [mkid 2 0 1] [11])) deleted)))))).
Definition read (w : world) (i k : nat) : list store_value := lookup [k] (shown (value (nodes w (i, 0)))).

(** The two replicas have applied the updates in different orders, and meet the premises of [store_agrees]. *)
Example store_premises_hold : let a := nodes folded (0, 0) in let b := nodes folded (1, 0) in
  store_claim 2 9 /\ reachable folded /\ value_ts a = value_ts b /\ value a <> value b /\
  read folded 0 0 = [Single [7]; Single [8]] /\ read folded 1 0 = read folded 0 0.
Proof.
  split; [now apply store_holds|]. split; [|now vm_compute]. unfold folded, deleted.
  repeat lazymatch goal with
  | |- reachable (flood _) => apply flood_reachable
  | |- reachable (send _ _ _ _ _) => apply send_reachable; [|vm_compute; intuition discriminate]
  | |- reachable (give _ _ ?w) => apply (later w); [|apply handles; exact I]
  end. constructor.
Qed.

Example a_fold_undoes_a_partial_deletion : read deleted 1 1 = [SumOf [[1]]] /\ read folded 1 1 = [SumOf [[11]]].
Proof. now vm_compute. Qed.

(** Two replicas record one addition, and a deletion has seen only the record of rm0. A replica that applied the other
    record first, and ignored this one, would keep the addition. *)
Example duplicates_must_be_merged : let added i t := mkrecord i t (mkid 1 0 1) 0 [] (add 1) in
  let deletion := mkrecord 0 [2] (mkid 2 0 1) 0 [1] reset in
  result [added 0 [1]; deletion] = [] /\ result [added 1 [0; 1]; added 0 [1]; deletion] = [] /\
  result [added 1 [0; 1]; deletion] <> [].
Proof. now vm_compute. Qed.
