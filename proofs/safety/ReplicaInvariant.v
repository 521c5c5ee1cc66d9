(** The invariant of the data of one replica, or of a snapshot. It mentions no other replica, but only the list [all] of
    all records that were ever made, including lost ones. A replica that has passed a gap ignores the records in it.
    [Execution] and [Logs] prove that the functions of [Replica] keep it.

    - [Shared]: the records are well formed and have unique numbers.
    - [Executes]: the timestamps count the received and the applied records, and the value is the result of a history
      in causal order.
    - [Own]: the replica has forgotten only identifiers that it will not need again, and has discarded only records
      that are everywhere or within its cut. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration.

Ltac splits := repeat match goal with |- _ /\ _ => split end.

Section ReplicaInvariant.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

Definition counts (v : vec) (r : record) : Prop := r_seq r <= get v (r_origin r).
Definition acknowledges (r : record) (c : request_id) : Prop :=
  client (r_id r) = client c /\ period (r_id r) = period c /\ serial c < r_ack r.
Definition keys (s : replica) : list request_id := map fst (executed s).

Definition well_formed (r : record) : Prop :=
  r_origin r < width /\ vle (r_prev r) (r_ts r) /\ get (r_prev r) (r_origin r) < r_seq r.

Record Shared (all : list record) : Prop := {
  G_wf : forall r, In r all -> well_formed r;
  G_next : forall r, In r all -> r_origin r = sequencer -> r_seq r = S (get (r_prev r) sequencer);
  G_number : forall x r, In x all -> In r all -> r_origin x = r_origin r -> r_seq x = r_seq r -> x = r;
  G_outcome : forall x r, In x all -> In r all -> r_origin x = sequencer -> r_id x = r_id r -> x = r }.

(** Each number up to [v] has a record or is in a gap. So if [v] counts a [fresh] record, then that is skipped. *)
Definition Counted (all : list record) (passed : list gap) (v : vec) : Prop :=
  forall o n, o < width -> 0 < n <= get v o -> (exists r, In r all /\ r_origin r = o /\ r_seq r = n) \/
    exists a, In a passed /\ gap_origin a = o /\ gap_last a < n <= gap_end a.
Definition fresh (all : list record) (r : record) : Prop :=
  well_formed r /\ forall x, In x all -> r_origin x = r_origin r -> r_seq x <> r_seq r.

(** Each entry of [v] comes from the timestamp of one of these records, which [v] covers, or is the end of a gap. *)
Definition generated (l : list record) (passed : list gap) (v : vec) : Prop :=
  forall k, k < width -> get v k = 0 \/ (exists r, In r l /\ vle (r_ts r) v /\ get (r_ts r) k = get v k) \/
    exists a, In a passed /\ gap_origin a = k /\ gap_end a = get v k.

Definition causally_ordered (all : list record) (passed : list gap) (h : list record) : Prop :=
  forall l1 r l2, h = l1 ++ r :: l2 ->
  forall d, In d all -> is_skipped passed d = false -> vle (r_ts d) (r_prev r) -> In d l1.

Record Executes (all : list record) (s : replica) : Prop := {
  X_counted : Counted all (gaps s) (replica_ts s);
  X_gaps : forall a, In a (gaps s) -> gap_origin a < members_max /\ gap_end a <= get (value_ts s) (gap_origin a);
  X_received : forall r, In r (history s ++ blocked s) <->
    In r all /\ counts (replica_ts s) r /\ is_skipped (gaps s) r = false;
  X_once : NoDup (history s ++ blocked s);
  X_behind : vle (value_ts s) (replica_ts s);
  X_covered : forall r, In r (history s) -> vle (r_ts r) (value_ts s);
  X_generated : generated (history s) (gaps s) (value_ts s);
  X_ordered : causally_ordered all (gaps s) (history s);
  X_stable : forall l1 r l2, history s = l1 ++ r :: l2 -> exists v, generated l1 (gaps s) v /\ vle (awaited r) v;
  X_value : value s = replay [] initial_value (history s);
  X_rows : forall c t, In (c, t) (executed s) -> In c (map r_id (history s)) /\
    (forall r, In r (history s) -> r_id r = c -> vle (r_ts r) t) /\ vle t (value_ts s) /\
    generated (history s) (gaps s) t;
  X_remembers : forall r, In r (blocked s) -> In (r_id r) (map r_id (history s)) -> In (r_id r) (keys s) }.

(** No blocked record is stable. This holds between the steps of a replica. *)
Definition is_settled (s : replica) : Prop := forall r, In r (blocked s) -> ~ vle (awaited r) (value_ts s).

(** The period of request [c] has ended, or all members have a record that acknowledges it. *)
Definition released (g : configuration) (s : replica) (c : request_id) : Prop :=
  is_live g (period c) = false \/ exists r, In r (history s) /\ counts (everywhere s) r /\ acknowledges r c.

Record Own (all : list record) (g : configuration) (s : replica) : Prop := {
  O_executes :> Executes all s;
  O_forgot : forall r, In r (history s) -> ~ In (r_id r) (keys s) ->
    released g s (r_id r) /\ forall x, In x all -> r_id x = r_id r -> is_skipped (gaps s) x = false -> In x (history s);
  O_marked : forall r, In r (history s ++ blocked s) -> is_live g (period (r_id r)) = true ->
    exists m, In m (watermarks s) /\ is_as_high m (watermark r) = true;
  O_marks : forall m, In m (watermarks s) -> exists r, In r all /\ m = watermark r;
  O_applied : incl (applied s) (history s) /\ NoDup (applied s);
  O_kept : forall r, In r (history s) -> In r (applied s) \/ counts (discarded s) r;
  O_everywhere : vle (everywhere s) (discarded s) /\ vle (discarded s) (replica_ts s);
  O_discarded : vle (discarded s) (vmax width (everywhere s) (cut g));
  O_cut : vle (full_cut g) (replica_ts s) }.

(** The numbers of the forced updates in a list. *)
Definition positions (l : list record) : list nat := map r_seq (filter (fun r => r_origin r =? sequencer) l).
End ReplicaInvariant.
