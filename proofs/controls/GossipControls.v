(** Shows that the rules for ending gossip, for fragments and for read replicas are needed. Each negative control
    removes one rule from the handlers and computes a run of two members that goes wrong. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Fragments.

(** All updates are causal, and the value is the list of the operations that were applied. *)
Local Instance two : Params nat (list nat) :=
  { members_max := 2; log_max := 9; initial_value := [];
    apply := fun _ o _ _ v => v ++ [o]; merge_duplicate := fun _ _ _ _ v => v }.
Local Instance causal : Forcing nat (list nat) :=
  { is_forced := fun _ => false; decide := fun _ _ o => o; tick := fun _ _ => None; fence := None }.
Notation node := (@node nat (list nat)).
Notation gossip := (@gossip nat).
Definition C : settings := mksettings [0; 1] 0 false false 9 9 9 (fun _ wanted => wanted).

Definition first (i : nat) : node := new_node 2 (i, 0).
Definition numbered (n : nat) : @update nat := mkupdate (mkid 1 0 n) 0 [] n.
(** The gossip timer of [n] fires. Returns its next state and its messages. *)
Definition says (n : node) : node * list gossip :=
  let k := handle C n (GossipTimer (1 - me n)) in
  (state k, flat_map (fun o => match o with SendGossip _ g => [g] | _ => [] end) (sent k)).
(** Replica [n] receives the messages [l], modified by [change]. *)
Definition hears (change : gossip -> gossip) (n : node) (l : list gossip) : node :=
  fold_left (fun n g => state (handle C n (Gossip (change g)))) l n.
(** In a round, replica 0 gossips to replica 1, and then replica 1 to replica 0. *)
Definition round (change : gossip -> gossip) (x : node * node) : node * node :=
  let (a, l) := says (fst x) in let (b, r) := says (hears change (snd x) l) in (hears change a r, b).

(** ** The end of gossip *)

(** Replica 0 accepts an update and gossips it, and replica 1 acknowledges it. Then gossip stops. *)
Definition took : node := handle C (first 0) (Update (numbered 7)).
Definition exchange_with (change : gossip -> gossip) : node * node := round change (took, first 1).
Definition speaks (x : node * node) : list nat := map (fun n => length (snd (says n))) [fst x; snd x].
Definition logs (x : node * node) : list nat := map (fun n : node => length (blocked n ++ applied n)) [fst x; snd x].
Example falls_silent : speaks (exchange_with (fun g => g)) = [0; 0] /\ logs (exchange_with (fun g => g)) = [0; 0].
Proof. now vm_compute. Qed.

(** If a round changes nothing, all later rounds are the same. *)
Lemma for_ever {A} (f : A -> A) x n : f x = x -> Nat.iter n f x = x.
Proof. intros E. induction n as [|n IH]; [reflexivity|]. simpl. now rewrite IH. Qed.
Definition asking (asks : bool) (g : gossip) : gossip :=
  mkgossip (g_sender g) (g_epoch g) (g_config g) (g_trimmed g) (g_log g) (g_ts g) (g_complete g) asks (g_table g).

(** If acknowledgements requested acknowledgements, gossip would never stop. *)
Theorem echoes n : speaks (Nat.iter n (round (asking true)) (exchange_with (asking true))) = [1; 0].
Proof. rewrite for_ever; vm_compute; reflexivity. Qed.
(** If gossip requested no acknowledgement, replica 0 would retransmit it forever and keep its log. *)
Theorem never_told n : let x := Nat.iter n (round (asking false)) (exchange_with (asking false)) in
  speaks x = [1; 0] /\ logs x = [1; 0].
Proof. cbv zeta. rewrite for_ever; [split|]; vm_compute; reflexivity. Qed.

(** After gossip, a replica must look for discardable records and for unblocked queries. Otherwise, the log stays and
    the query waits, however often the message arrives. *)
Definition asked1 : node := handle C (first 1) (Query (mkid 2 0 1) [1]).
Example collected_answered : let n := hears (fun g => g) asked1 (snd (says took)) in waiting n = [] /\ applied n = [].
Proof. now vm_compute. Qed.
Definition hears_only (n : node) : node :=
  fold_left (fun n g => state (update_timestamp_table g (merge_gossip g (begin n)))) (snd (says took)) n.
Theorem kept_and_waiting n : let m := Nat.iter n hears_only (hears_only asked1) in
  length (waiting m) = 1 /\ length (applied m) = 1.
Proof. cbv zeta. rewrite for_ever; [split|]; vm_compute; reflexivity. Qed.

(** ** Fragments *)
Definition pieces : list gossip := flat_map (fragments [1]) (snd (says (handle C took (Update (numbered 8))))).
Definition brought (l : list gossip) : list nat * nat :=
  let n := hears (fun g => g) (first 1) l in (value n, get (row n 0) 0).
Example all_pieces : map (fun g => length (g_log g)) pieces = [1; 1] /\ brought pieces = ([7; 8], 2).
Proof. now vm_compute. Qed.
(** Reordered fragments deliver fewer records and do not update the table. *)
Example out_of_order : brought (rev pieces) = ([7], 0).
Proof. now vm_compute. Qed.
(** Records beyond a fragment's timestamp are ignored. *)
Definition claiming_nothing (g : gossip) : gossip :=
  if g_complete g then g
  else mkgossip (g_sender g) (g_epoch g) (g_config g) (g_trimmed g) (g_log g) [] false (g_asks g) [].
Example unclaimed : brought (map claiming_nothing pieces) = ([], 0).
Proof. now vm_compute. Qed.

(** ** A read replica refuses updates: it has no entry to count them, so no member would accept them. *)
Definition read_replica : node := new_node 2 (1, 1).
Example refused_by_read_replica : sent (handle C read_replica (Update (numbered 7))) = [Refusal (mkid 1 0 7) ReadOnly].
Proof. now vm_compute. Qed.
(** The value of [n] if it does not refuse, and the value of replica 0 after gossip from [n]. *)
Definition taken_by (n : node) : list nat * list nat :=
  let k := record_update C (numbered 7) (begin n) in
  (value k, value (handle C (first 0) (Gossip (make_gossip k 0 (sendable k) true [])))).
Example taken_by_other : taken_by (first 1) = ([7], [7]).
Proof. now vm_compute. Qed.
Example taken_by_read_replica : taken_by read_replica = ([7], []).
Proof. now vm_compute. Qed.
