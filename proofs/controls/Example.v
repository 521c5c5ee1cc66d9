(** Shows that [Claim] is not vacuous. One run takes every kind of step: a cluster grows from one founder to three
    members, ends periods, lets an absent member return, and replaces its founder. The last section shows that the
    premises of two clauses can hold after its joins, and that its clients are honest until then. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim Scripts.

Definition count (c q : nat) (prev : vec) : update := mkupdate (mkid c q 1) 0 prev Count.
Definition reading (n : nat) : request_id := mkid 9 0 n.

(** ** The run *)

(** The founder applies two causal updates, Ann's request for the lock, and a tick. *)
Definition founder_alone : list step := [Sends rm0 one; Sends rm0 two; Sends rm0 ann; Does rm0 (Clock (Some 1))].

(** rm1 is a read replica. It refuses an update, gets a snapshot, and answers a query. *)
Definition read_replica : list step := [Sends rm1 bob; Copies rm1 rm0; Asks rm1 (reading 1) [2; 0; 0; 1]].

(** rm1 and rm2 join. rm2 gets a record by a poll. Bob retries there, and is declined. *)
Definition joins : list step :=
  [Submits rm0 Join; Polls rm1 rm0; Copies rm2 rm0; Sends rm0 (count 4 0 [2; 0; 0; 1]); Submits rm0 Join;
   Does rm0 ConsensusTimer; Talk [rm0; rm1]; Gossips rm0 rm1; Talk [rm0; rm1]; Polls rm2 rm0;
   Sends rm2 bob; Talk [rm0; rm1; rm2]].

(** Two queries wait at rm1. One is given up, and a crash loses the other. Its retry is answered after a pull. *)
Definition crash : list step :=
  [Sends rm0 (count 5 0 []); Asks rm1 (reading 2) [4]; Asks rm1 (reading 3) [4]; Does rm1 (GiveUp (reading 2));
   Does rm1 Restart; Asks rm1 (reading 3) [4]; Does rm0 (Pull 1 [3; 0; 0; 3]); Receives rm1 rm0 ItsGossip].

(** A client makes up the next position as a dependency. In the next epoch, rm1 therefore has an open barrier, and a
    record without any dependencies waits behind it. *)
Definition barrier_opens : list step :=
  Sends rm0 (count 6 0 [0; 0; 0; 4]) :: exchange [rm0; rm1; rm2] ++
  [Submits rm1 Configure; Loses; Does rm1 ConsensusTimer] ++ vote rm1 rm2 ++ [Sends rm1 (count 7 0 [])].

(** The leader fills that position with a fence. *)
Definition barrier_closes : list step := Talk [rm0; rm1; rm2] :: exchange [rm0; rm1; rm2].

(** rm2 records two updates, and is then absent. rm0 also records the first of them. The others end six periods, in
    which they order another update and forget its identifier. Then rm0 trims its log. *)
Definition late : update := mkupdate (mkid 10 3 1) 0 [] (Acquire 10).
Definition absence : list step :=
  [Sends rm2 (count 8 0 []); Sends rm2 (count 11 0 []); Sends rm0 (count 8 0 []); Loses] ++
  exchange [rm0; rm1] ++ [Renews rm0; Does rm0 ConsensusTimer; Talk [rm0; rm1]] ++ renewals 1 rm0 [rm0; rm1] ++
  [Sends rm1 late; Talk [rm0; rm1]] ++ renewals 4 rm0 [rm0; rm1] ++ [Does rm0 (Trim [9; 9; 9; 9])].

(** rm2 returns by a snapshot, which is stale when it arrives. Renewals then move it to the newest period. *)
Definition return_by_snapshot : list step :=
  [Does rm0 TakeSnapshot; Sends rm0 (count 12 6 [])] ++ exchange [rm0; rm1] ++
  [Submits rm0 Configure; Talk [rm0; rm1]; Loses; Receives rm2 rm0 ItsSnapshot] ++ exchange [rm0; rm1; rm2] ++
  Talk [rm0; rm1; rm2] :: exchange [rm0; rm1; rm2] ++ renewals 1 rm0 [rm0; rm1; rm2].

(** The founder leaves. rm0.1 takes over its entry, and continues its numbers. *)
Definition succession : list step :=
  [Submits rm0 (Leave 0 []); Talk [rm0; rm1; rm2]; Submits rm1 Join; Talk [rm1; rm2]; Copies rm0_1 rm1; Polls rm0_1 rm1;
   Sends rm0_1 (count 13 7 [])] ++ exchange [rm0_1; rm1; rm2] ++ exchange [rm0_1; rm1; rm2].

Definition chapters : list (list step) :=
  [founder_alone; read_replica; joins; crash; barrier_opens; barrier_closes; absence; return_by_snapshot; succession].
(** The run up to the end of chapter [n]. *)
Definition until (n : nat) : stage := play protocol 1 (concat (firstn n chapters)).

(** ** What happens in it *)

Definition kind (x : input) : nat :=
  match x with
  | Update _ => 0 | Query _ _ => 1 | GiveUp _ => 2 | Gossip _ => 3 | Pull _ _ => 4 | Consensus _ _ => 5 | Submit _ => 6
  | GossipTimer _ => 7 | ConsensusTimer => 8 | Clock _ => 9 | Trim _ => 10 | Poll _ _ _ => 11 | TakeSnapshot => 12
  | Install _ => 13 | Promote _ => 14 | Restart => 15
  end.
(** The input makes the replica send something, write its journal, start, drop a query or get records. *)
Definition has_effect (n : node) (x : input) : bool :=
  let k := protocol usual n x in
  (0 <? length (sent k) + length (journal k)) || xorb (started n) (started k)
  || (length (waiting k) <? length (waiting n)) || negb (covers (replica_ts n) (replica_ts k)).
Definition uses_every_input (s : stage) : bool :=
  let kinds := map (fun p => kind (snd p)) (filter (fun p => has_effect (fst p) (snd p)) (trace s)) in
  forallb (fun k => has_entry k kinds) (seq 0 16).

Definition members_of (w : world) : list name := filter (is_member w) names.
Definition answers (w : world) : list (name * request_id * nat) :=
  flat_map (fun x => match snd x with Answer c v _ => [(fst x, c, counter v)] | _ => [] end) (outputs w).
Definition remembers (w : world) (i : name) (u : update) : bool := has_id (u_id u) (map fst (executed (nodes w i))).

(** Each row has the timestamp, the counter and the length of the log of a replica. *)
Definition summary (w : world) (l : list name) : list (vec * nat * nat) :=
  map (fun i => let n := nodes w i in (value_ts n, counter (value n), length (blocked n ++ applied n))) l.

Theorem a_life : (forall n, reachable (until n)) /\ uses_every_input (until 9) = true /\
  (* The founder forgets an acknowledged update. rm1 answers as a read replica, and again after its crash. *)
  remembers (until 1) rm0 one = false /\
  members_of (until 2) = [rm0] /\ answers (until 2) = [(rm1, reading 1, 4)] /\
  members_of (until 3) = [rm0; rm1; rm2] /\ answers (until 4) = [(rm1, reading 3, 7); (rm1, reading 1, 4)] /\
  (* The record of client 7 waits for position 4, although it has no dependencies. *)
  map (fun r => (client (r_id r), r_prev r, r_ts r)) (blocked (nodes (until 5) rm1)) =
    [(6, [0; 0; 0; 4], [5; 0; 0; 4]); (7, [], [0; 1; 0; 4])] /\
  (* During the absence, period 3 ends, but the window of rm2 stays live. The log of rm0 is empty after the trim. *)
  map (remembers (until 7) rm0) [late; count 8 0 []] = [false; true] /\
  summary (until 7) [rm0; rm2] = [([6; 1; 0; 5], 12, 0); ([5; 1; 2; 4], 12, 3)] /\
  (* After the return, all agree. The update of client 8 counts once, and its period has ended. *)
  summary (until 8) [rm0; rm1; rm2] = repeat ([7; 1; 2; 5], 14, 0) 3 /\
  remembers (until 8) rm0 (count 8 0 []) = false /\
  (* In the end, entry 0 counts a record of its second owner. *)
  members_of (until 9) = [rm1; rm2; rm0_1] /\ summary (until 9) [rm1; rm2; rm0_1] = repeat ([8; 1; 2; 5], 15, 0) 3 /\
  let n := nodes (until 9) rm0_1 in
  epoch (config n) = 14 /\ holders (value n) = [1] /\ length (history n) = 16 /\
  map r_op (forced (history n)) = [Acquire 1; Tick; Declined; Fence; Declined].
Proof. split; [intros n; apply play_reachable|]. vm_compute. repeat split. Qed.

(** ** The premises of the claim *)

(** After the crash, two new clients depend on the reply to Ann. One of them has just asked rm2 for the lock. *)
Definition new_causal : update := count 14 0 [2; 0; 0; 1].
Definition new_forced : update := mkupdate (mkid 15 0 1) 0 [2; 0; 0; 1] (Acquire 15).
Definition unanswered : stage := play protocol 1 (concat (firstn 4 chapters) ++ [Sends rm2 new_forced]).

(** This world of epoch 2 meets all premises of [safe_update] for the causal update, and all premises of [no_dead_end]
    for the forced one, which has had no reply. *)
Example premises_hold : let w := unanswered in let g := config (nodes w rm2) in
  (reachable w /\ epoch g = 2) /\
  (let u := new_causal in accepts_updates w rm2 /\ in_window w rm2 (u_id u) /\ is_forced (u_op u) = false /\
    is_outstanding w (u_id u) /\ within (u_prev u) (value_ts (nodes w rm2)) /\ ~ has_seen_lost w (u_prev u) /\
    length (sendable (nodes w rm2)) < log_max) /\
  (let u := new_forced in member w rm2 /\ rests_in w g /\ In u (issued w) /\ is_forced (u_op u) = true /\
    is_outstanding w (u_id u) /\ period (u_id u) = newest_period g /\ within (u_prev u) (value_ts (nodes w rm2)) /\
    ~ has_seen_lost w (u_prev u) /\ forall t, ~ was_sent w (Reply (u_id u) t)).
Proof.
  assert (Member : member unanswered rm2) by (apply is_member_spec; now vm_compute).
  assert (Applied : within [2; 0; 0; 1] (value_ts (nodes unanswered rm2))) by (apply vleb_spec; now vm_compute).
  assert (Kept : ~ has_seen_lost unanswered [2; 0; 0; 1]) by (apply sees_no_loss; now vm_compute).
  assert (Acks : Forall (fun u => client (u_id u) < 14 \/ u_ack u = 0) (issued unanswered)).
  { vm_compute. repeat (apply Forall_cons; [lia|]). constructor. }
  assert (Waits : forall c, 14 <= client c -> is_outstanding unanswered c).
  { intros c New. split; [unfold leader_client; lia|]. intros u Old%(proj1 (Forall_forall _ _) Acks). lia. }
  assert (Silent : forallb (fun x => match snd x with Reply c _ => client c <? 15 | _ => true end)
    (outputs unanswered) = true) by now vm_compute.
  cbv zeta. split; [split; [apply play_reachable|now vm_compute]|split].
  - split; [split; [exact Member|now vm_compute]|]. do 2 (split; [now vm_compute|]).
    split; [apply Waits, le_n|]. split; [exact Applied|]. split; [exact Kept|]. apply Nat.ltb_lt. now vm_compute.
  - split; [exact Member|]. split; [clear; split; [|intros [[|[|[|k]]] [|n]]]; vm_compute; now intros|].
    do 2 (split; [vm_compute; auto|]). split; [apply Waits, le_S, le_n|]. split; [now vm_compute|].
    split; [exact Applied|]. split; [exact Kept|].
    intros t (i & Sent%(proj1 (forallb_forall _ _) Silent)). discriminate Sent.
Qed.

(** The clients up to the crash are honest. The only update with dependencies has taken them from the reply to Ann. *)
Example clients_are_honest : In (count 4 0 [2; 0; 0; 1]) (issued (until 4)) /\ honest (until 4).
Proof.
  assert (Replied : was_sent (until 4) (Reply (u_id ann) [2; 0; 0; 1])).
  { exists rm0. vm_compute. repeat first [left; reflexivity|right]. }
  assert (Dependencies : Forall (fun u => u_prev u = [] \/ u_prev u = [2; 0; 0; 1]) (issued (until 4))).
  { vm_compute. repeat (apply Forall_cons; [auto|]). constructor. }
  split; [vm_compute; auto|]. intros u Hu. rewrite Forall_forall in Dependencies.
  destruct (Dependencies u Hu) as [-> | ->]; (split; [intros k _|right; exists rm0; vm_compute; repeat constructor]).
  - left. apply get_nil.
  - right. exists (u_id ann), [2; 0; 0; 1]. split; [left; exact Replied|]. split; [apply vle_refl|reflexivity].
Qed.
