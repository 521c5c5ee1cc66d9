(** While a member is absent, the logs of the others would grow without limit. So they trim their logs up to an agreed
    timestamp, the cut, and the member later catches up from a snapshot. This file claims that this is safe. It is about
    runs of the functions of [Replica], not about the handlers. [TrimHolds] has the proof, and [TrimControls] a run and
    the negative controls.

    The members are fixed, so a configuration has only its cut. Any member may be absent for any time. The functions
    [trim], [receive] and [install], and the invariant [sound], are those of [SnapshotClaim]. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica SnapshotClaim.

(** The rules that the controls remove one by one. The protocol has all of them. *)
Record rules := mkrules {
  trims_within_cut : bool;     (* a member discards a record that another one may lack only within its cut *)
  enters_with_cut : bool;      (* a member enters a configuration only if it holds the cut *)
  forgets_everywhere : bool }. (* a member forgets an update only if all members hold its acknowledgement *)
Definition protocol : rules := mkrules true true true.

Record configuration := mkconfiguration { epoch : nat; cut : vec }.

Section Trimming.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).
Variable R : rules.

(** [applied] has the applied records in their order. [everywhere] counts records that all members hold. *)
Record member := mkmember { core : rm; applied : list urec; within : configuration; everywhere : vec }.

(** [made] has all records, oldest first, [formed] all configurations, and [reports] the sender and replica timestamp of
    each gossip message. They can reach any member at any time, repeatedly, or never. *)
Record state :=
  mkstate { members : nat -> member; made : list urec; formed : list configuration; reports : list (nat * vec) }.
Definition initial : state :=
  mkstate (fun i => mkmember (rm0 i) [] (mkconfiguration 0 []) []) [] [mkconfiguration 0 []] [].

Definition held (a : member) : vec := rts (core a).
Definition counts (v : vec) (r : urec) : Prop := r_seq r <= get v (r_org r).
(** Timestamp [v] counts a record in which the client has acknowledged request [c]. *)
Definition acknowledges (s : state) (v : vec) (c : cid) : Prop :=
  exists r, In r (made s) /\ counts v r /\ fst (r_cid r) = fst c /\ snd c < r_ack r.

(** Member [a] takes the records of [l] that leave no gap and lie within [claimed], and applies the stable ones. *)
Definition hearing (a : member) (claimed : vec) (l : list urec) : member :=
  let (v, taken) := take claimed (held a) l in let (c, ran) := commit (core a) (CLog v taken) in
  mkmember c (applied a ++ ran) (within a) (everywhere a).
Definition forget (s : rm) (c : cid) : rm :=
  mkrm (me s) (rts s) (vts s) (pend s) (done s) (filter (fun p => negb (ceqb c (fst p))) (exec s)) (val s) (fin s)
    (gone s) (tbl s).
Definition with_core (a : member) (c : rm) : member := mkmember c (applied a) (within a) (everywhere a).

(** The state after member [i] has changed to [a] and created the records [l]. *)
Definition becomes (s : state) (i : nat) (a : member) (l : list urec) : state :=
  mkstate (fun k => if k =? i then a else members s k) (made s ++ l) (formed s) (reports s).

(** The steps of member [i], whose state is [a]. *)
Inductive step_of (s : state) (i : nat) (a : member) : state -> Prop :=
(* A request may arrive at any member, at any time, and repeatedly. *)
| records c ack prev op : ~ acknowledges s (held a) c -> get prev i <= get (held a) i ->
    let r := mkrec i (vset nR prev i (S (get (held a) i))) c ack prev op in
    step_of s i a (becomes s i (hearing a (r_ts r) [r]) [r])
| receives claimed l : incl l (made s) -> step_of s i a (becomes s i (hearing a claimed l) [])
| sends : step_of s i a (mkstate (members s) (made s) (formed s) ((i, held a) :: reports s))
(* A report counts only if its receiver holds all records that it counts. *)
| learns v : (forall k, k < nR -> exists t, In (k, t) (reports s) /\ vle v t /\ vle t (held a)) ->
    step_of s i a (becomes s i (mkmember (core a) (applied a) (within a) (vmax nR (everywhere a) v)) [])
| forgets c : acknowledges s (if forgets_everywhere R then everywhere a else gone (core a)) c ->
    ~ In c (map r_cid (pend (core a))) -> step_of s i a (becomes s i (with_core a (forget (core a) c)) [])
(* The leader of the newest epoch makes the proposal that will be chosen. By [EpochClaim], there is only one. *)
| proposes : (forall g, In g (formed s) -> epoch g <= epoch (within a)) ->
    step_of s i a (mkstate (members s) (made s) (mkconfiguration (S (epoch (within a))) (held a) :: formed s)
      (reports s))
(* A member may skip epochs. *)
| enters g : In g (formed s) -> epoch (within a) < epoch g -> (enters_with_cut R = true -> vle (cut g) (held a)) ->
    step_of s i a (becomes s i (mkmember (core a) (applied a) g (everywhere a)) [])
| trims upto : vle upto (if trims_within_cut R then vmax nR (cut (within a)) (everywhere a) else held a) ->
    step_of s i a (becomes s i (with_core a (trim (core a) upto)) [])
| installs j c ran : j < nR -> let b := members s j in epoch (within a) <= epoch (within b) ->
    install (core a) (core b) = Some (c, ran) ->
    step_of s i a (becomes s i (mkmember c (applied b ++ ran) (within b) (everywhere b)) []).

Inductive reachable : state -> Prop :=
| at_first : reachable initial
| at_next s i s' : reachable s -> i < nR -> step_of s i (members s i) s' -> reachable s'.

Definition is_union (c : rm) (a b : member) : Prop := veq nR (rts c) (vmax nR (held a) (held b)).
(** Member [a] can install the snapshot of [b], and the log of [a] has all records that [b] lacks. *)
Definition can_follow (a b : member) : Prop :=
  install (core a) (core b) <> None /\ epoch (within a) <= epoch (within b) /\
  is_union (fst (receive (core b) (core a))) a b.

Record trims_safely (s : state) : Prop := {
  (** Each member has applied each update once and in causal order, and its timestamps count exactly its records. *)
  all_sound : forall i, i < nR -> sound (made s) [] (core (members s i)) (applied (members s i));
  (** Each cut covers the earlier ones. *)
  cuts_grow : forall g h, In g (formed s) -> In h (formed s) -> epoch g <= epoch h -> vle (cut g) (cut h);
  (** No step makes a member lose a record, or undo an applied one. *)
  nothing_lost : forall i s' k, i < nR -> step_of s i (members s i) s' -> k < nR ->
    vle (held (members s k)) (held (members s' k)) /\ incl (applied (members s k)) (applied (members s' k));
  (** After installing a snapshot, a member holds its own records and the source's, as if the source had gossiped a log
      that was never trimmed. *)
  snapshot_is_gossip : forall i j c ran, i < nR -> j < nR -> let a := members s i in let b := members s j in
    install (core a) (core b) = Some (c, ran) -> let told := hearing a (held b) (made s) in
    is_union c a b /\ alike (made s) c (applied b ++ ran) (core told) (applied told);
  (** Any two members can get each other's records, in one step each and without a third member. *)
  no_deadlock : forall i j, i < nR -> j < nR ->
    can_follow (members s i) (members s j) \/ can_follow (members s j) (members s i) }.

Definition claim : Prop := forall s, reachable s -> trims_safely s.
End Trimming.
