(** Shows that the rules of the causal protocol are needed. Each negative control removes one rule and computes a run
    that goes wrong, for example by losing an update. With the rule, the same run is correct. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers.

(** Three members. All updates are causal, and the value is the list of the operations that were applied. *)
Local Instance three : Params nat (list nat) :=
  { members_max := 3; log_max := 9; initial_value := [];
    apply := fun _ o _ _ v => v ++ [o]; merge_duplicate := fun _ _ _ _ v => v }.
Local Instance causal : Forcing nat (list nat) :=
  { is_forced := fun _ => false; decide := fun _ _ o => o; tick := fun _ _ => None; fence := None }.
Notation replica := (@replica nat (list nat)).
Notation work := (@work nat (list nat)).
Notation update := (@update nat).
Notation record := (@record nat).
Notation gossip := (@gossip nat).
Definition C : settings := mksettings [] 0 false false 9 9 9 (fun _ wanted => wanted).

(** ** The parts of the handlers that these examples need *)
Definition rm (i : nat) : work := begin (new_node 3 (i, 0)).
Definition id (n : nat) : request_id := mkid 1 0 n.
Definition request (s : work) (u : update) : work := on_update C u s.
(** The update [n] has the operation [n]. *)
Definition ask (s : work) (n ack : nat) (prev : vec) : work := request s (mkupdate (id n) ack prev n).
Definition tell_beyond (known : vec) (s : work) : gossip :=
  make_gossip s 0 (between known (replica_ts s) (sendable s)) false [].
Definition tell (s : work) (j : nat) : gossip := tell_beyond (row s j) s.
Definition merge (s : work) (g : gossip) : work := update_timestamp_table g (merge_gossip g s).
Definition hear (s : work) (g : gossip) : work := collect C (merge s g).
Definition query (s : work) (prev : vec) : option (list nat * vec) :=
  match sent (on_query C (id 0) prev (begin s)) with [Answer _ v t] => Some (v, t) | _ => None end.

Definition set_data (d : replica) (s : work) : work := set_disk (with_data s d) s.
Definition with_log (g : gossip) (l : list record) : gossip :=
  mkgossip (g_sender g) 0 None [] l (g_ts g) true false [].
Definition with_identifiers (rows : list (request_id * vec)) (marks : list request_id) (s : replica) : replica :=
  mkreplica (replica_ts s) (value_ts s) (value s) (blocked s) (applied s) rows marks (everywhere s) (discarded s)
    (table s) (gaps s) (history s).
Definition new_record (s : work) (u : update) : record := stamp s (me s) 0 u.
Definition counting (s : work) (r : record) : vec := vset width (replica_ts s) (me s) (r_seq r).
Definition log (s : work) (r : record) : work := commit (Logged (counting s r) [r]) s.

(** ** Execution with its readiness test, its order and its effect as parameters. The protocol is one instance. *)
Section By.
Variables (may : replica -> record -> bool) (is_before : record -> record -> bool).
Variable run : replica -> record -> list record -> replica.
Fixpoint drain_by (n : nat) (s : replica) : replica :=
  match n with
  | 0 => s
  | S n => match pick (may s) is_before (blocked s) with None => s | Some (r, rest) => drain_by n (run s r rest) end
  end.
Definition takes (s : work) (v : vec) (l : list record) : work :=
  let d := add_records s v l in set_data (drain_by (length (blocked d)) d) s.
Definition records (s : work) (u : update) : work := let r := new_record s u in takes s (counting s r) [r].
Definition hears (s : work) (g : gossip) : work := let (v, l) := next_records (replica_ts s) (g_log g) in takes s v l.
End By.
Definition if_stable (s : replica) : record -> bool := is_stable (value_ts s).
Example drain_by_the_protocol : drain_by if_stable before_in_rank execute = apply_times.
Proof. reflexivity. Qed.

(** ** Stability is not enough: a stable record must wait for the stable records that precede it. Update 101 depends on
    100, and 103 depends on 101. *)
Definition ordered_by (is_before : record -> record -> bool) : list nat :=
  let at1 := ask (rm 1) 100 0 [] in
  let at0 := ask (ask (rm 0) 101 0 [0; 1]) 102 0 [] in
  let hear := hears if_stable is_before execute in
  value (hear (hear (ask (rm 2) 103 0 [1; 1]) (tell at0 2)) (tell at1 2)).
Example order_kept : ordered_by before_in_rank = [102; 100; 101; 103].
Proof. now vm_compute. Qed.
Example order_broken : ordered_by (fun _ _ => true) = [102; 100; 103; 101].
Proof. now vm_compute. Qed.

(** ** An update is applied once, though two replicas recorded it. *)
Definition execute_again (s : replica) : record -> list record -> replica := execute (with_identifiers [] [] s).
Definition twice (run : replica -> record -> list record -> replica) : work :=
  hears if_stable before_in_rank run (ask (rm 0) 7 0 []) (tell (ask (rm 1) 7 0 []) 0).
Example ran_once : value (twice execute) = [7].
Proof. now vm_compute. Qed.
Example ran_twice : value (twice execute_again) = [7; 7].
Proof. now vm_compute. Qed.

(** ** The second record must still be counted. Otherwise, a client with its timestamp waits forever. *)
Definition execute_first (s : replica) (r : record) (rest : list record) : replica :=
  let ts := if has_id (r_id r) (map fst (executed s)) then [] else r_ts r in
  execute s (mkrecord (r_origin r) ts (r_id r) (r_ack r) (r_prev r) (r_op r)) rest.
Example second_counted : query (twice execute) [0; 1; 0] = Some ([7], [1; 1; 0; 0]).
Proof. now vm_compute. Qed.
Example second_uncounted : let s := twice execute_first in
  blocked s = [] /\ replica_ts s = [1; 1; 0; 0] /\ query s [0; 1; 0] = None.
Proof. now vm_compute. Qed.

(** ** An update waits for its dependencies. Replica 0 records an update whose dependency only replica 1 has. *)
Definition whenever (_ : replica) (_ : record) : bool := true.
Definition past_comes (may : replica -> record -> bool) : work :=
  let s := records may before_in_rank execute (rm 0) (mkupdate (id 2) 0 [0; 1] 2) in
  hears may before_in_rank execute s (tell (ask (rm 1) 1 0 []) 0).
Example waited_for_its_past : value (past_comes if_stable) = [1; 2].
Proof. now vm_compute. Qed.
Example ran_before_its_past : value (past_comes whenever) = [2; 1].
Proof. now vm_compute. Qed.

(** ** A replica counts the records that arrived, not those that a message claims. Otherwise, a fragment is lost. *)
Definition two := ask (ask (rm 0) 1 0 []) 2 0 [].
Definition second_half : gossip := let g := tell two 1 in with_log g (tl (g_log g)).
Definition believe (s : work) (g : gossip) : work :=
  commit (Logged (vmax width (replica_ts s) (g_ts g)) (uncounted (replica_ts s) (g_log g))) s.
Example gap_filled : value (hear (hear (rm 1) second_half) (tell two 1)) = [1; 2].
Proof. now vm_compute. Qed.
Example gap_stays : value (believe (believe (rm 1) second_half) (tell two 1)) = [2].
Proof. now vm_compute. Qed.

(** ** A record is discarded only when all replicas have it. Otherwise, the omitted replica never gets it. *)
Definition told1 := hear (rm 1) (tell (ask (rm 0) 1 0 []) 1).
Definition back0 := merge (ask (rm 0) 1 0 []) (tell told1 0).
Definition eager_collect (s : work) : work := commit (Discarded (vmin width (replica_ts s) (row s 1))) s.
Example kept_for_2 : value (hear (rm 2) (tell (collect C back0) 2)) = [1].
Proof. now vm_compute. Qed.
Example lost_to_2 : value (hear (rm 2) (tell (eager_collect back0) 2)) = [].
Proof. now vm_compute. Qed.

(** ** A record is discarded only after it is applied. Here, all replicas have a record that is blocked at replica
    0. *)
Definition waiting0 := ask (rm 0) 2 0 [0; 1; 0].
Definition all_have_it := merge (merge waiting0 (tell (merge (rm 1) (tell waiting0 1)) 0))
  (tell (merge (rm 2) (tell waiting0 2)) 0).
Definition discard_unrun (before : work) : work :=
  let s := collect C before in
  set_data (mkreplica (replica_ts s) (value_ts s) (value s) (uncounted (discarded s) (blocked s)) (applied s)
    (executed s) (watermarks s) (everywhere s) (discarded s) (table s) (gaps s) (history s)) s.
Definition past_at_last (s : work) : work := merge s (tell (ask (rm 1) 1 0 []) 0).
Example unrun_kept : value (past_at_last (collect C all_have_it)) = [1; 2].
Proof. now vm_compute. Qed.
Example unrun_discarded : value (past_at_last (discard_unrun all_have_it)) = [1].
Proof. now vm_compute. Qed.

(** ** After a restart, a replica assumes only that its peers have the records that it has discarded. If it assumed
    that they have its whole log, it would discard records that they lack. *)
Definition restart_with (known : replica -> vec) (s : work) : work :=
  set_table (tabulate (fun _ => known s)) (begin (start s)).
Definition again0 (known : replica -> vec) : work := collect C (restart_with known (ask (rm 0) 1 0 [])).
Example restarted : again0 everywhere = begin (start (ask (rm 0) 1 0 [])) /\
  value (hear (rm 2) (tell (again0 everywhere) 2)) = [1].
Proof. now vm_compute. Qed.
Example restarted_knowing_too_much : value (hear (rm 2) (tell_beyond [] (again0 replica_ts))) = [].
Proof. now vm_compute. Qed.

(** ** An identifier may be forgotten when everyone refuses it: not when its own record is discarded. *)
Definition all_heard (ack : nat) : work * work * work :=
  let a := ask (ask (rm 0) 1 0 []) 2 ack [1] in
  let b := merge (rm 1) (tell a 1) in let c := merge (rm 2) (tell a 2) in
  (merge (merge a (tell b 0)) (tell c 0), b, c).
Definition forget_discarded (s : work) : work := set_data (with_identifiers [] (watermarks s) (collect C s)) s.
Definition late (s : work) : work := ask s 1 0 [].     (* a late copy of update 1 *)
Example remembered : value (late (collect C (fst (fst (all_heard 0))))) = [1; 2].
Proof. now vm_compute. Qed.
Example forgotten_too_early : value (late (forget_discarded (fst (fst (all_heard 0))))) = [1; 2; 1].
Proof. now vm_compute. Qed.
(** With the acknowledgement, the table shrinks and the copy is still refused, provided that replicas remember the
    finished requests. *)
Example forgotten : let s := collect C (fst (fst (all_heard 2))) in
  map fst (executed s) = [id 2] /\ value (late s) = [1; 2].
Proof. now vm_compute. Qed.
Definition forget_finished (s : work) : work := set_data (with_identifiers (executed s) [] s) s.
Example not_refused : value (late (forget_finished (collect C (fst (fst (all_heard 2)))))) = [1; 2; 1].
Proof. now vm_compute. Qed.

(** An acknowledgement is not enough until all replicas have received it: replica 1 has not, and records a late
    copy. *)
Definition says_finished := ask (ask (rm 0) 1 0 []) 2 2 [1].
Definition forget_acknowledged (s : work) : work :=
  set_data (with_identifiers (filter (fun p => negb (is_finished s (fst p))) (executed s)) (watermarks s) s) s.
Definition copy_comes (s : work) : work := merge s (tell (ask (rm 1) 1 0 []) 0).
Example not_yet_forgotten : value (copy_comes (collect C says_finished)) = [1; 2].
Proof. now vm_compute. Qed.
Example forgotten_when_acknowledged : value (copy_comes (forget_acknowledged says_finished)) = [1; 2; 1].
Proof. now vm_compute. Qed.

(** ** Only a complete message without a gap updates the timestamp table. Replica 2 recorded a copy of update 1 before
    the acknowledgement arrived, and gossips to replica 0 in two fragments. Without the rule, replica 0 learns from
    the second that replica 2 has everything, forgets update 1, and applies the copy from the first fragment. *)
Definition copy2 := merge (ask (rm 2) 1 0 []) (tell_beyond [] (fst (fst (all_heard 2)))).
Definition late_half : gossip :=
  let g := tell_beyond [] copy2 in with_log g (filter (fun r => r_origin r =? 0) (g_log g)).
Definition knows1 : work := merge says_finished (tell (merge (rm 1) (tell says_finished 1)) 0).
Definition merge_anyway (s : work) (g : gossip) : work :=
  set_table (table (merge_table s (fst (g_sender g)) (g_ts g) [])) (merge_gossip g s).
Example learns_late : value (merge (collect C (merge knows1 late_half)) (tell_beyond [] copy2)) = [1; 2].
Proof. now vm_compute. Qed.
Example learns_early : value (merge (collect C (merge_anyway knows1 late_half)) (tell_beyond [] copy2)) = [1; 2; 1].
Proof. now vm_compute. Qed.

(** ** Impossible dependencies are refused. Otherwise, the record would precede its own dependencies and stay blocked
    while the next one is applied. A query that depends on it would be answered without it. *)
Definition lie : update := mkupdate (id 1) 0 [5] 1.
Definition believing (s : work) (u : update) : work := record_update C u s.
Definition lied_to (rq : work -> update -> work) : work := rq (rq (rm 0) lie) (mkupdate (id 2) 0 [] 2).
Example refused : let s := lied_to request in
  timestamp_of s (id 1) = None /\ timestamp_of s (id 2) = Some [1; 0; 0; 0] /\
  query s [1] = Some ([2], [1; 0; 0; 0]).
Proof. now vm_compute. Qed.
Example before_its_past : let s := lied_to believing in
  timestamp_of s (id 1) = Some [1; 0; 0; 0] /\ query s [1; 0; 0] = Some ([2], [2; 0; 0; 0]).
Proof. now vm_compute. Qed.

(** ** The timestamp of a record covers its dependencies. Otherwise, the record does not wait for them, and a client
    with its timestamp gets an answer without them. *)
Definition unstamped (s : work) (u : update) : record :=
  mkrecord (me s) (vset width [] (me s) (S (get (replica_ts s) (me s)))) (u_id u) (u_ack u) (u_prev u) (u_op u).
Definition after1 : update := mkupdate (id 1) 0 [0; 1; 0] 1.
Definition told_of_it (st : work -> update -> record) : option vec * option (list nat * vec) :=
  let s := log (rm 0) (st (rm 0) after1) in let s' := log s (st s (mkupdate (id 2) 0 [] 2)) in
  (timestamp_of s' (id 1), match timestamp_of s (id 1) with Some t => query s' t | None => None end).
Example past_in_it : told_of_it new_record = (Some [1; 1; 0; 0], None).
Proof. now vm_compute. Qed.
Example past_left_out : told_of_it unstamped = (Some [1; 0; 0; 0], Some ([1; 2], [2; 0; 0; 0])).
Proof. now vm_compute. Qed.

(** ** A query waits for the updates that its client has seen. Otherwise, a client that writes at replica 0 and reads
    at replica 1 misses its own update. *)
Definition wrote : work := ask (rm 0) 1 0 [].
Definition reads (answer : work -> vec -> option (list nat * vec)) (s : work) : option (list nat * vec) :=
  match timestamp_of wrote (id 1) with Some t => answer s t | None => None end.
Definition answer_anyway (s : work) (_ : vec) := Some (value s, value_ts s).
Example waits : reads query (rm 1) = None.
Proof. now vm_compute. Qed.
Example answered : reads query (hear (rm 1) (tell wrote 1)) = Some ([1], [1; 0; 0; 0]).
Proof. now vm_compute. Qed.
Example reads_too_early : value wrote = [1] /\ reads answer_anyway (rm 1) = Some ([], []).
Proof. now vm_compute. Qed.

(** ** Each update is counted. Otherwise, the next one gets the same timestamp, and no peer accepts it. *)
Definition not_counting (s : work) (u : update) : work := commit (Logged (replica_ts s) [new_record s u]) s.
Definition two_with (rq : work -> update -> work) : work :=
  rq (rq (rm 0) (mkupdate (id 1) 0 [] 1)) (mkupdate (id 2) 0 [] 2).
Definition all_of (s : work) : gossip := mkgossip (0, 0) 0 None [] (rev (applied s)) [9] true false [].
Example counted_taken : value (hear (rm 1) (all_of (two_with request))) = [1; 2].
Proof. now vm_compute. Qed.
Example uncounted_lost : value (two_with not_counting) = [1; 2] /\
  value (hear (rm 1) (all_of (two_with not_counting))) = [1].
Proof. now vm_compute. Qed.
