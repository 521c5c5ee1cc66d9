(** When a member is lost for good, other records may wait forever for updates that only it held. The cluster therefore
    closes its timestamp entry: it agrees on the number of the last surviving record, and skips a gap of numbers after
    it. This file makes two claims about an abstract model of closing, not about the handlers. [ClosingHolds] has the
    proofs, and [ClosingControls] runs and the negative controls.

    The first claim says that no member holds a record beyond the entry's last number. So these records are lost for all
    members. The second claim assumes this, and says that a replica may then raise its timestamps over the gap. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica ReplicaInvariant.

(** ** The last number *)

Definition is_quorum (voters l : list nat) : bool :=
  length voters <? 2 * length (filter (fun k => existsb (Nat.eqb k) l) voters).

(** The rules that the controls remove one by one. The protocol has all of them. *)
Record rules := mkrules {
  ignores_removed : bool;     (* a replica takes records only from members *)
  waits_for_all : bool;       (* all members must confirm, not only a quorum *)
  needs_this_epoch : bool;    (* only gossip of the current epoch confirms *)
  joins_without_lost : bool }.  (* a read replica that holds a lost record does not become a member *)
Definition protocol : rules := mkrules true true true true.

Section Confirming.
Variable R : rules.
(** The members of each epoch. By [Claim.safe_configuration], all replicas agree on them. *)
Variable members : nat -> list nat.
(** The removed replica, and the epoch in which consensus chooses the configuration that closes its entry. *)
Variables lost closing : nat.

(** A removed replica never returns under its name. *)
Definition removed_for_good : Prop :=
  (forall e, closing <= e -> ~ In lost (members e)) /\
  forall k a b c, a <= b <= c -> In k (members a) -> In k (members c) -> In k (members b).

(** [holds] counts the records of [lost] that a replica holds. A gossip message has its sender, the sender's epoch and
    this count. Messages are kept, so they can arrive at any time, repeatedly, or never. *)
Record state := mkstate { epoch : nat -> nat; holds : nat -> nat; gossip : list (nat * nat * nat); last : option nat }.
Definition initial : state := mkstate (fun _ => 0) (fun _ => 0) [] None.

Definition at_i (i x : nat) (f : nat -> nat) : nat -> nat := fun k => if k =? i then x else f k.
Definition is_member (s : state) (k : nat) : Prop := In k (members (epoch s k)).
Definition holding (s : state) (k n : nat) : state := mkstate (epoch s) (at_i k n (holds s)) (gossip s) (last s).

(** Leader [i] has gossip of [k] from the current epoch, and holds all records that this gossip counts. *)
Definition confirmed (s : state) (i k : nat) : Prop :=
  exists e n, In (k, e, n) (gossip s) /\ (needs_this_epoch R = true -> e = closing) /\ n <= holds s i.

Inductive step (s : state) : state -> Prop :=
(* The removed replica may run on forever. *)
| records : step s (holding s lost (S (holds s lost)))
(* A replica outside of its configuration is a read replica. It may get any records, also from [lost], or drop its
   state. *)
| reads k n : ~ is_member s k -> step s (holding s k n)
| sends k : is_member s k -> step s (mkstate (epoch s) (holds s) ((k, epoch s k, holds s k) :: gossip s) (last s))
(* The sender must be in the receiver's configuration, or in its own configuration if that is newer. Any part of a
   message may arrive. *)
| receives k j e n m : In (j, e, n) (gossip s) -> holds s k <= m <= n ->
    (ignores_removed R = true -> In j (members (Nat.max e (epoch s k)))) -> step s (holding s k m)
(* Leader [i] makes the proposal that will be chosen. Its cut has the last number. *)
| closes i l : last s = None -> In i (members closing) -> epoch s i = closing -> Forall (confirmed s i) l ->
    (if waits_for_all R then incl (members closing) l else is_quorum (members closing) l = true) ->
    step s (mkstate (epoch s) (holds s) (gossip s) (Some (holds s i)))
(* A replica may skip epochs. The epochs after [closing] exist only after the closing. *)
| enters k e : epoch s k < e ->
    (closing < e -> exists n, last s = Some n /\
       (joins_without_lost R = true -> ~ is_member s k -> In k (members e) -> holds s k <= n)) ->
    step s (mkstate (at_i k e (epoch s)) (holds s) (gossip s) (last s)).

Inductive reachable : state -> Prop :=
| at_first : reachable initial
| at_next s s' : reachable s -> step s s' -> reachable s'.

(** No member of the closing epoch or of a later one ever holds a record of [lost] beyond the last number. *)
Definition last_claim : Prop := removed_for_good -> forall s n, reachable s -> last s = Some n ->
  forall k e, closing <= e -> In k (members e) -> is_member s k -> holds s k <= n.
End Confirming.

(** ** The gap *)
Section Raising.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** The records of the cluster, without lost ones, are well formed, and no two of them have the same number. *)
Definition well_made (all : list record) : Prop := (forall r, In r all -> well_formed r) /\
  forall r r', In r all -> In r' all -> r_origin r = r_origin r' -> r_seq r = r_seq r' -> r = r'.

(** The invariant of replica [s]. Unlike [Executes], it allows timestamps to count numbers that have no record. For each
    closed entry, [floor] has the end of its newest gap. *)
Record sound (all : list record) (floor : vec) (s : replica) : Prop := {
  (** The replica timestamp counts exactly the received records. *)
  counts_received : forall r, In r (history s ++ blocked s) <-> In r all /\ counts (replica_ts s) r;
  (** The value timestamp covers exactly the applied records, and is the least such timestamp above [floor]. *)
  covers_applied : forall r, In r (history s) <-> In r all /\ vle (r_ts r) (value_ts s);
  in_bounds : vle floor (value_ts s) /\ vle (value_ts s) (replica_ts s);
  is_least : forall v, vle floor v -> (forall r, In r (history s) -> vle (awaited r) v -> vle (r_ts r) v) ->
    vle (value_ts s) v;
  (** Each record is applied at most once, after its dependencies, and as soon as it is stable. *)
  no_duplicates : NoDup (history s ++ blocked s);
  in_causal_order : causally_ordered all (history s);
  none_stable : is_settled s;
  (** Each update takes effect once: [replay] calls [apply] only for its first record. *)
  value_is_replay : value s = replay [] initial_value (history s);
  (** The executed operation table has an applied update until all its records are applied. *)
  remembers : forall r, In r all -> ~ In r (history s) ->
    (In (r_id r) (keys s) <-> In (r_id r) (map r_id (history s)));
  (** The log has the applied records that are not discarded. *)
  keeps_log : incl (applied s) (history s) /\
    forall r, In r (history s) -> In r (applied s) \/ counts (discarded s) r }.

(** A replica that holds exactly the records of entry [o] up to [n] raises both timestamps to [top], and applies the
    records that become stable. In the program, [top] is [n + 2^32]. *)
Definition raised (s : replica) (o top : nat) : replica :=
  mkreplica (vset width (replica_ts s) o top) (vset width (value_ts s) o top) (value s) (blocked s) (applied s)
    (executed s) (watermarks s) (everywhere s) (discarded s) (table s) (history s).
Definition close (s : replica) (o n top : nat) : replica :=
  if get (replica_ts s) o =? n then apply_stable (raised s o top) else s.

(** If no record has a number in the gap, the replica stays [sound]: its value timestamp covers exactly the applied
    records, and each update takes effect once. Both timestamps pass the gap, so no record waits for a lost one. *)
Definition gap_claim (closes : replica -> nat -> nat -> nat -> replica) : Prop :=
  forall all floor s o n top, well_made all -> sound all floor s -> o < width -> n <= top ->
  (forall r, In r all -> r_origin r = o -> ~ n < r_seq r <= top) ->
  let s' := closes s o n top in exists floor' ran, sound all floor' s' /\ history s' = history s ++ ran /\
    (get (replica_ts s) o = n ->
     floor' = vset width floor o top /\ replica_ts s' = vset width (replica_ts s) o top /\ get (value_ts s') o = top).
End Raising.
