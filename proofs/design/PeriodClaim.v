(** A replica cannot remember every request forever. So each request belongs to a period, and replicas drop the executed
    operation tables of old periods. This file claims that still no update takes effect twice. It is about an abstract
    model, not about the handlers. [PeriodHolds] has the proof, and [PeriodControls] a run and the negative controls.

    The model has any number of replicas, and any of them may be absent for any time. It leaves out timestamps and
    acknowledgements: a replica receives records in any order, and applies a received record at any later time. *)
From Coq Require Import List Arith Bool.
Import ListNotations.

(** The rules that the controls remove one by one. The protocol has all of them. *)
Inductive rule :=
| KeepsPeriod      (* a client never changes the period of a request *)
| RefusesOld       (* a member records no request below the window of its own period *)
| RefusesNew       (* a member records no request above this window *)
| MovesConfirmed   (* a configuration moves only members that have confirmed *)
| KeepsOwn         (* the window of each member's period is live *)
| KeepsPrevious    (* the window of each member's previous period is live *)
| KeepsFuture      (* the periods above the window of the newest one are live *)
| KeepsLost        (* a lost member counts until its entry is closed *)
| KeepsBlocked     (* the identifier of a blocked record outlasts its period *)
| EntersWithCut    (* a replica enters a configuration only if it holds the cut *)
| KeepsEpoch.      (* a replica installs no snapshot of an older epoch *)
Definition protocol (x : rule) : Prop := True.
Definition without (missing x : rule) : Prop := x <> missing.

(** Replica [origin] has recorded [update] in epoch [made_in]. Only the definition of [confirmed] reads this epoch. *)
Record record := mkrecord { origin : nat; made_in : nat; update : nat; period : nat }.

(** The entry of a replica in a configuration. A name is never used again, so a new member has an entry that was
    [Unused]. *)
Inductive entry := Unused | Member (own previous : nat) | Lost (own previous : nat) | Free.
Record configuration := mkconfiguration { epoch : nat; newest : nat; entries : list entry; cut : list record }.
Definition entry_of (g : configuration) (k : nat) : entry := nth k (entries g) Unused.

(** [tables] has a period and an update for each identifier. [effects] lists the updates that took effect. *)
Record replica := mkreplica {
  within : configuration; holds : list record; applied : list record; tables : list (nat * nat); effects : list nat }.
Definition is_blocked (a : replica) (r : record) : Prop := In r (holds a) /\ ~ In r (applied a).
Definition remembers (a : replica) (r : record) : Prop := In (period r, update r) (tables a).

(** [made] has all records, and [formed] all configurations. Gossip can bring them to any replica at any time. *)
Record state := mkstate { replicas : nat -> replica; made : list record; formed : list configuration }.

(** Period [q] is in the window of period [p]. *)
Definition near (p q : nat) : Prop := p <= S q /\ q <= S p.

Section Periods.
Variable R : rule -> Prop.
(** The number of founding members, and the period that the client of each update has chosen. *)
Variables (size : nat) (period_of : nat -> nat).

Definition founders : configuration := mkconfiguration 0 0 (repeat (Member 0 0) size) [].
Definition initial : state := mkstate (fun _ => mkreplica founders [] [] [] []) [] [founders].

Definition needs (x : entry) (q : nat) : Prop :=
  match x with
  | Member p o => R KeepsOwn /\ near p q \/ R KeepsPrevious /\ near o q
  | Lost p o => R KeepsLost /\ (near p q \/ near o q)
  | Unused | Free => False
  end.
Definition is_live (g : configuration) (q : nat) : Prop :=
  near (newest g) q \/ R KeepsFuture /\ newest g < q \/ exists k, needs (entry_of g k) q.

(** Replica [k] has entered the epoch of leader [a], which holds each record that [k] has made in an earlier epoch. *)
Definition confirmed (s : state) (a : replica) (k : nat) : Prop :=
  epoch (within a) <= epoch (within (replicas s k)) /\
  forall r, In r (made s) -> origin r = k -> made_in r < epoch (within a) -> In r (holds a).

(** The changes of one entry in a configuration whose newest period is [n]. *)
Inductive changes (has_confirmed : Prop) (n : nat) : entry -> entry -> Prop :=
| stays x : changes has_confirmed n x x
| moves p o : (R MovesConfirmed -> has_confirmed) -> changes has_confirmed n (Member p o) (Member n p)
| joins : changes has_confirmed n Unused (Member n n)
| is_lost p o : changes has_confirmed n (Member p o) (Lost p o)
| is_freed x : changes has_confirmed n x Free.

(** A replica takes a new record, unless its entry is free. Such a record is lost, because it is not in the cut. *)
Definition takes (s : state) (a : replica) (r : record) : Prop :=
  In r (made s) /\ ~ In r (holds a) /\ entry_of (within a) (origin r) <> Free.

Definition adding (a : replica) (l : list record) : replica :=
  mkreplica (within a) (l ++ holds a) (applied a) (tables a) (effects a).
Definition entering (a : replica) (g : configuration) : replica :=
  mkreplica g (holds a) (applied a) (tables a) (effects a).
(** The state after replica [i] has changed to [a] and created the records [l]. *)
Definition becomes (s : state) (i : nat) (a : replica) (l : list record) : state :=
  mkstate (fun k => if k =? i then a else replicas s k) (l ++ made s) (formed s).

(** The steps of replica [i], whose state is [a]. *)
Inductive step_of (s : state) (i : nat) (a : replica) : state -> Prop :=
(* A request may arrive at any member, at any time, and repeatedly. *)
| records u q p o : entry_of (within a) i = Member p o -> (R KeepsPeriod -> q = period_of u) ->
    (R RefusesOld -> p <= S q) -> (R RefusesNew -> q <= S p) ->
    let r := mkrecord i (epoch (within a)) u q in step_of s i a (becomes s i (adding a [r]) [r])
| receives r : takes s a r -> step_of s i a (becomes s i (adding a [r]) [])
| applies r : is_blocked a r -> ~ remembers a r -> step_of s i a (becomes s i
    (mkreplica (within a) (holds a) (r :: applied a) ((period r, update r) :: tables a) (update r :: effects a)) [])
| skips r : is_blocked a r -> remembers a r ->
    step_of s i a (becomes s i (mkreplica (within a) (holds a) (r :: applied a) (tables a) (effects a)) [])
(* A table is dropped identifier by identifier. *)
| drops q u : ~ is_live (within a) q -> (R KeepsBlocked -> forall r, is_blocked a r -> (period r, update r) <> (q, u)) ->
    let rest := filter (fun x => negb ((fst x =? q) && (snd x =? u))) (tables a) in
    step_of s i a (becomes s i (mkreplica (within a) (holds a) (applied a) rest (effects a)) [])
(* The leader of the newest epoch makes the proposal that will be chosen. By [EpochClaim], there is only one. *)
| proposes n l : (forall g, In g (formed s) -> epoch g <= epoch (within a)) ->
    newest (within a) <= n <= S (newest (within a)) ->
    let g := mkconfiguration (S (epoch (within a))) n l (holds a) in
    (forall k, changes (confirmed s a k) n (entry_of (within a) k) (entry_of g k)) ->
    step_of s i a (mkstate (replicas s) (made s) (g :: formed s))
(* A replica may skip epochs. *)
| enters g : In g (formed s) -> epoch (within a) < epoch g -> (R EntersWithCut -> incl (cut g) (holds a)) ->
    step_of s i a (becomes s i (entering a g) [])
(* A replica installs a snapshot of [j], and replays any records [l] on top. *)
| installs j l : Forall (takes s (replicas s j)) l -> (R KeepsEpoch -> epoch (within a) <= epoch (within (replicas s j))) ->
    step_of s i a (becomes s i (adding (replicas s j) l) []).

Inductive reachable : state -> Prop :=
| at_first : reachable initial
| at_next s i s' : reachable s -> step_of s i (replicas s i) s' -> reachable s'.

(** At each replica, the update of each applied record has taken effect exactly once, and no other update has. *)
Definition claim : Prop := forall s i, reachable s -> let a := replicas s i in
  NoDup (effects a) /\ forall u, In u (effects a) <-> In u (map update (applied a)).
End Periods.
