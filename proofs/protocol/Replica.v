(** The data of one replica (value, update log, timestamps and tables), and the pure functions that change it. They
    mirror src/causal/replica.rs and its neighbours. [Handlers] decides when to call them. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp.

(** Identifies a request. The serial number counts the requests of the client. A period is a numbered span of time:
    replicas forget the identifiers of a whole period together. *)
Record request_id := mkid { client : nat; period : nat; serial : nat }.
Definition same_id (a b : request_id) : bool :=
  (client a =? client b) && (period a =? period b) && (serial a =? serial b).
Definition has_id (c : request_id) (l : list request_id) : bool := existsb (same_id c) l.
Global Arguments has_id : simpl never.

(** The size of timestamps, and the service. At most [members_max] replicas are members at one time. [apply] applies an
    update, given its identifier, operation, dependencies and timestamp. [merge_duplicate] is called instead for each
    further record of the same update. A member accepts no causal update while its log has [log_max] records. *)
Class Params (Op Val : Type) := {
  members_max : nat;
  log_max : nat;
  apply : request_id -> Op -> vec -> vec -> Val -> Val;
  merge_duplicate : request_id -> Op -> vec -> vec -> Val -> Val;
  initial_value : Val }.

(** The numbers of an entry that all replicas skip, because a lost member may have used them: those after [gap_last],
    up to [gap_end]. *)
Record gap := mkgap { gap_origin : nat; gap_last : nat; gap_end : nat }.
Definition same_gap (a b : gap) : bool :=
  (gap_origin a =? gap_origin b) && (gap_last a =? gap_last b) && (gap_end a =? gap_end b).
(** The timestamp [t] counts a lost update, because it lies inside one of these gaps. *)
Definition lies_in (l : list gap) (t : vec) : bool :=
  existsb (fun a => (gap_last a <? get t (gap_origin a)) && (get t (gap_origin a) <? gap_end a)) l.

Section Replica.
Context {Op Val : Type} {P : Params Op Val}.

(** A timestamp has an entry for each member, and a last one, the sequencer, which counts the forced updates. *)
Definition sequencer : nat := members_max.
Definition width : nat := S members_max.
Global Arguments width : simpl never.

(** An update as a client sends it. [u_prev] are its dependencies. The client has finished all its requests with a
    serial number below [u_ack]. *)
Record update := mkupdate { u_id : request_id; u_ack : nat; u_prev : vec; u_op : Op }.

(** A log record: an update with its timestamp. [r_origin] is the entry that counts it, and [r_seq] its number there. *)
Record record := mkrecord { r_origin : nat; r_ts : vec; r_id : request_id; r_ack : nat; r_prev : vec; r_op : Op }.
Definition r_seq (r : record) : nat := get (r_ts r) (r_origin r).

Record replica := mkreplica {
  replica_ts : vec;                    (* counts the received records *)
  value_ts : vec;                      (* counts the applied records *)
  value : Val;
  blocked : list record;               (* the records in the log that wait for their dependencies *)
  applied : list record;               (* the other records in the log *)
  executed : list (request_id * vec);  (* the executed operation table, with the merged timestamps of each update *)
  watermarks : list request_id;        (* for each client and period, the first request that is not finished *)
  everywhere : vec;                    (* counts records that all members are known to have *)
  discarded : vec;                     (* counts records that have left the log, unless they are blocked *)
  table : list vec;                    (* the timestamp table, which a crash loses *)
  gaps : list gap;                     (* the gaps that the timestamps have passed, oldest first *)
  history : list record }.             (* all applied records, in order. Only the theorems read it *)

Definition empty_replica : replica := mkreplica [] [] initial_value [] [] [] [] [] [] [] [] [].
Definition with_table (s : replica) (rows : list vec) : replica :=
  mkreplica (replica_ts s) (value_ts s) (value s) (blocked s) (applied s) (executed s) (watermarks s) (everywhere s)
    (discarded s) rows (gaps s) (history s).

Definition is_counted (v : vec) (r : record) : bool := r_seq r <=? get v (r_origin r).
Definition uncounted (v : vec) (l : list record) : list record := filter (fun r => negb (is_counted v r)) l.

(** ** Execution *)

(** A record waits for its dependencies, and for the forced update at its origin's barrier, which only its timestamp
    counts. It is stable when all of these are applied. *)
Definition awaited (r : record) : vec := vset width (r_ts r) (r_origin r) (get (r_prev r) (r_origin r)).
Definition is_stable (v : vec) (r : record) : bool := vleb width (awaited r) v.

(** Orders records by the sum of their dependencies' entries, then by origin and number. *)
Definition before_in_rank (a b : record) : bool :=
  let wa := vsum width (r_prev a) in let wb := vsum width (r_prev b) in
  (wa <? wb) || ((wa =? wb) && ((r_origin a <? r_origin b) || ((r_origin a =? r_origin b) && (r_seq a <? r_seq b)))).

(** Takes the least element that satisfies [f] out of [l], and returns it with the remaining list. *)
Fixpoint pick {A} (f : A -> bool) (lt : A -> A -> bool) (l : list A) : option (A * list A) :=
  match l with
  | [] => None
  | x :: t =>
      match pick f lt t with
      | None => if f x then Some (x, t) else None
      | Some (y, t') => if f x && lt x y then Some (x, t) else Some (y, x :: t')
      end
  end.

(** Merges timestamp [t] into the row of request [c] in the executed operation table. *)
Definition note_executed (c : request_id) (t : vec) (rows : list (request_id * vec)) : list (request_id * vec) :=
  if has_id c (map fst rows) then map (fun p => if same_id c (fst p) then (fst p, vmax width (snd p) t) else p) rows
  else (c, t) :: rows.

(** Applies [r]. The records in [rest] stay blocked. *)
Definition execute (s : replica) (r : record) (rest : list record) : replica :=
  let run := if has_id (r_id r) (map fst (executed s)) then merge_duplicate else apply in
  mkreplica (replica_ts s) (vmax width (value_ts s) (r_ts r)) (run (r_id r) (r_op r) (r_prev r) (r_ts r) (value s))
    rest (r :: applied s) (note_executed (r_id r) (r_ts r) (executed s)) (watermarks s) (everywhere s) (discarded s)
    (table s) (gaps s) (history s ++ [r]).

(** Applies stable records until none is left. *)
Fixpoint apply_times (n : nat) (s : replica) : replica :=
  match n with
  | 0 => s
  | S n => match pick (is_stable (value_ts s)) before_in_rank (blocked s) with
           | None => s
           | Some (r, rest) => apply_times n (execute s r rest)
           end
  end.
Definition apply_stable (s : replica) : replica := apply_times (length (blocked s)) s.

(** ** Receiving records *)

(** The first request that the client of [r] had not finished. *)
Definition watermark (r : record) : request_id := mkid (client (r_id r)) (period (r_id r)) (r_ack r).
Definition is_as_high (m n : request_id) : bool :=
  (client m =? client n) && (period m =? period n) && (serial n <=? serial m).
Definition note_acknowledgement (marks : list request_id) (r : record) : list request_id :=
  if existsb (fun m => is_as_high m (watermark r)) marks then marks
  else watermark r :: filter (fun m => negb (is_as_high (watermark r) m)) marks.

(** Adds records to the log, without applying them. [v] is the new replica timestamp. *)
Definition add_records (s : replica) (v : vec) (l : list record) : replica :=
  mkreplica v (value_ts s) (value s) (blocked s ++ l) (applied s) (executed s)
    (fold_left note_acknowledgement l (watermarks s)) (everywhere s) (discarded s) (table s) (gaps s) (history s).

(** Selects the records that continue the replica timestamp [v] without a gap. Returns them, after the timestamp that
    counts them too. *)
Fixpoint next_records (v : vec) (l : list record) : vec * list record :=
  match l with
  | [] => (v, [])
  | r :: t =>
      if r_seq r =? S (get v (r_origin r)) then
        let (v', t') := next_records (vset width v (r_origin r) (r_seq r)) t in (v', r :: t')
      else next_records v t
  end.

(** ** Gaps *)

(** Raises both timestamps over a gap. The records that wait for a lost one may then be stable. *)
Definition skip (s : replica) (a : gap) : replica :=
  let raise v := vset width v (gap_origin a) (gap_end a) in
  mkreplica (raise (replica_ts s)) (raise (value_ts s)) (value s) (blocked s) (applied s) (executed s) (watermarks s)
    (everywhere s) (discarded s) (table s) (gaps s ++ [a]) (history s).

(** The least timestamp that has passed these gaps. *)
Definition ends (l : list gap) : vec :=
  tab width (fun o => fold_right (fun a m => if gap_origin a =? o then Nat.max (gap_end a) m else m) 0 l).
(** The number that the next record of origin [o] follows, if the one before has the number [n]. *)
Definition after_gaps (l : list gap) (o n : nat) : nat :=
  fold_left (fun n a => if (gap_origin a =? o) && (gap_last a <=? n) && (n <? gap_end a) then gap_end a else n) l n.

(** ** Requests *)

Definition is_finished (s : replica) (c : request_id) : bool :=
  existsb (fun m => (client m =? client c) && (serial c <? serial m)) (watermarks s).
Definition is_known (s : replica) (c : request_id) : bool :=
  is_finished s c || has_id c (map fst (executed s)) || has_id c (map r_id (blocked s)).

(** Merges the timestamps of all records of update [c] that this replica remembers. *)
Definition timestamp_of (s : replica) (c : request_id) : option vec :=
  match map r_ts (filter (fun r => same_id c (r_id r)) (blocked s))
        ++ map snd (filter (fun p => same_id c (fst p)) (executed s)) with
  | [] => None
  | t :: l => Some (fold_left (vmax width) l t)
  end.

(** Creates the record of a new causal update at the member with entry [i]. Its timestamp equals its dependencies,
    except that entry [i] has the next number, and that it counts the forced updates up to [barrier]. *)
Definition stamp (s : replica) (i barrier : nat) (u : update) : record :=
  let after_barrier := vset width (u_prev u) sequencer (Nat.max barrier (get (u_prev u) sequencer)) in
  mkrecord i (vset width after_barrier i (S (get (replica_ts s) i))) (u_id u) (u_ack u) (u_prev u) (u_op u).

(** Creates the records of forced updates for the positions after [n]. They depend on all updates that [t] counts. *)
Fixpoint sequence (t : vec) (n : nat) (l : list update) : list record :=
  match l with
  | [] => []
  | u :: l =>
      mkrecord sequencer (vset width t sequencer (S n)) (u_id u) (u_ack u) (vset width t sequencer n) (u_op u)
        :: sequence t (S n) l
  end.

(** ** Gossip *)

Definition row (s : replica) (j : nat) : vec := nth j (table s) [].
Definition tabulate {A} (f : nat -> A) : list A := map f (seq 0 members_max).

(** The part of the log that a replica can send. *)
Definition sendable (s : replica) : list record := uncounted (discarded s) (blocked s ++ applied s).

Definition find_record (origin number : nat) (l : list record) : option record :=
  find (fun r => (r_origin r =? origin) && (r_seq r =? number)) l.

(** Inserts [r] into a list that is sorted by number. It replaces a record with the same number. *)
Fixpoint put_record (r : record) (l : list record) : list record :=
  match l with
  | [] => [r]
  | x :: t => if r_seq r <? r_seq x then r :: l else if r_seq r =? r_seq x then r :: t else x :: put_record r t
  end.

(** The records in [l] that [last] counts and [known] does not, sorted by origin and number. *)
Definition between (known last : vec) (l : list record) : list record :=
  let wanted := filter (is_counted last) (uncounted known l) in
  flat_map (fun o => fold_right put_record [] (filter (fun r => r_origin r =? o) wanted)) (seq 0 width).

(** Merges the timestamp [t] of the member with entry [j], and the table that it relays, into the timestamp table. *)
Definition merge_table (s : replica) (j : nat) (t : vec) (relayed : list vec) : replica :=
  with_table s (tabulate (fun k => vmax width (if k =? j then vmax width (row s k) t else row s k) (nth k relayed []))).

(** ** Garbage collection *)

(** Request [c] may leave the executed operation table if one of the [released] records, which all members have,
    acknowledges it, and none of its own records is still blocked. *)
Definition may_forget (s : replica) (released : list record) (c : request_id) : bool :=
  existsb (fun r => (client (r_id r) =? client c) && (period (r_id r) =? period c) && (serial c <? r_ack r)) released
  && negb (has_id c (map r_id (blocked s))).

(** Removes the applied records up to [upto]. A blocked record stays until the first call after it is applied. *)
Definition remove_records (s : replica) (upto : vec) : replica :=
  let last := vmax width (discarded s) upto in
  let released := filter (fun r => is_counted last r && is_counted (everywhere s) r) (applied s) in
  mkreplica (replica_ts s) (value_ts s) (value s) (blocked s) (uncounted last (applied s))
    (filter (fun p => negb (may_forget s released (fst p))) (executed s)) (watermarks s) (everywhere s) last (table s)
    (gaps s) (history s).

Definition note_everywhere (s : replica) (upto : vec) : replica :=
  mkreplica (replica_ts s) (value_ts s) (value s) (blocked s) (applied s) (executed s) (watermarks s)
    (vmax width (everywhere s) upto) (vmax width (discarded s) upto) (table s) (gaps s) (history s).

(** Removes the records up to [upto], which all members have. *)
Definition discard (s : replica) (upto : vec) : replica := remove_records (note_everywhere s upto) upto.

(** Forgets the identifiers of the periods that have ended, except those of blocked records. *)
Definition expire (is_live : nat -> bool) (s : replica) : replica :=
  mkreplica (replica_ts s) (value_ts s) (value s) (blocked s) (applied s)
    (filter (fun p => is_live (period (fst p)) || has_id (fst p) (map r_id (blocked s))) (executed s))
    (filter (fun m => is_live (period m)) (watermarks s)) (everywhere s) (discarded s) (table s) (gaps s) (history s).

(** ** Snapshots *)

(** Adds the records that only [own] has to the data of a snapshot, without applying them. *)
Definition continue_as (snapshot own : replica) : replica :=
  add_records (with_table snapshot []) (vmax width (replica_ts snapshot) (replica_ts own))
    (uncounted (replica_ts snapshot) (applied own ++ blocked own)).

(** ** Functions that only the theorems use *)

(** The number of record [r] is in one of these gaps. *)
Definition is_skipped (l : list gap) (r : record) : bool :=
  existsb (fun a => (gap_origin a =? r_origin r) && (gap_last a <? r_seq r) && (r_seq r <=? gap_end a)) l.

(** Applies each update once, with the first of its records. [seen] has the updates that are applied already. *)
Fixpoint replay (seen : list request_id) (v : Val) (h : list record) : Val :=
  match h with
  | [] => v
  | r :: t =>
      if has_id (r_id r) seen then replay seen (merge_duplicate (r_id r) (r_op r) (r_prev r) (r_ts r) v) t
      else replay (r_id r :: seen) (apply (r_id r) (r_op r) (r_prev r) (r_ts r) v) t
  end.
End Replica.
