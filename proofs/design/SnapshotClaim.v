(** A replica that needs records which its peers have discarded catches up from a snapshot. This file claims that
    installing the snapshot has the same result as receiving the records by gossip. It is about the functions of
    [Replica], not about the handlers. [SnapshotHolds] has the proof, and [SnapshotControls] an example and the negative
    controls. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica.

Section Snapshots.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).

(** The records of the cluster, without lost ones. *)
Variable all : list urec.

(** The timestamp of a record is its dependencies with its own number, and no two records have the same number. *)
Definition well_made : Prop :=
  (forall r, In r all -> r_org r < nR /\
     (forall j, j < nR -> j <> r_org r -> get (r_ts r) j = get (r_prev r) j) /\ get (r_prev r) (r_org r) < r_seq r) /\
  (forall r r', In r all -> In r' all -> r_org r = r_org r' -> r_seq r = r_seq r' -> r = r').

(** The invariant of replica [s], which has applied the records [h] in this order. For each closed entry, [floor] has
    the end of its newest gap. *)
Record sound (floor : vec) (s : rm) (h : list urec) : Prop := {
  (** The replica timestamp counts exactly the received records. *)
  counts_received : forall r, In r (h ++ pend s) <-> In r all /\ r_seq r <= get (rts s) (r_org r);
  (** The value timestamp covers exactly the applied records, and is the least such timestamp above [floor]. *)
  covers_applied : forall r, In r h <-> In r all /\ vle (r_ts r) (vts s);
  in_bounds : vle floor (vts s) /\ vle (vts s) (rts s);
  is_least : forall v, vle floor v -> (forall r, In r h -> vle (r_prev r) v -> vle (r_ts r) v) -> vle (vts s) v;
  (** Each record is applied at most once, after its dependencies, and as soon as they are covered. *)
  no_duplicates : NoDup (h ++ pend s);
  in_causal_order : forall l1 r l2, h = l1 ++ r :: l2 -> forall d, In d all -> vle (r_ts d) (r_prev r) -> In d l1;
  none_stable : forall r, In r (pend s) -> ~ vle (r_prev r) (vts s);
  (** Each update takes effect once: [replay] runs [apply] for its first record, and [also] for the others. *)
  value_is_replay : val s = replay [] v0 h;
  (** The executed operation table has an applied update until all its records are applied. *)
  remembers : forall r, In r all -> ~ In r h -> (In (r_cid r) (map fst (exec s)) <-> In (r_cid r) (map r_cid h));
  (** The log has the applied records that are not discarded. *)
  keeps_log : incl (done s) h /\ forall r, In r h -> In r (done s) \/ r_seq r <= get (gone s) (r_org r) }.

(** A replica discards records that a member may lack. It keeps its executed operation table. *)
Definition trim (s : rm) (upto : vec) : rm :=
  let g := vmax nR (gone s) upto in
  mkrm (me s) (rts s) (vts s) (pend s) (filter (fun r => get g (r_org r) <? r_seq r) (done s)) (exec s) (val s) (fin s)
    g (tbl s).

(** Replica [s] receives the log of [from] as gossip. The result is its state, and the records that it applied. *)
Definition receive (s from : rm) : rm * list urec :=
  let (v, l) := take (rts from) (rts s) (beyond from (rts s)) in commit s (CLog v l).

(** Replica [own] installs a snapshot that holds all records that [own] has discarded, and replays its log on top. *)
Definition as_own (own snapshot : rm) : rm :=
  mkrm (me own) (rts snapshot) (vts snapshot) (pend snapshot) (done snapshot) (exec snapshot) (val snapshot)
    (fin snapshot) (gone snapshot) (tbl own).
Definition install (own snapshot : rm) : option (rm * list urec) :=
  if vleb nR (gone own) (rts snapshot) then Some (receive (as_own own snapshot) own) else None.

(** Each number above [u] and up to [v] has a record. So no gap of a closed entry lies between them. *)
Definition no_gap (u v : vec) : Prop :=
  forall o n, o < nR -> get u o < n <= get v o -> exists r, In r all /\ r_org r = o /\ r_seq r = n.

(** Concurrent updates of the service commute. *)
Definition commutes : Prop := forall h h', NoDup h -> NoDup h' -> incl h all -> (forall r, In r h <-> In r h') ->
  (forall k, k = h \/ k = h' -> forall l1 r l2, k = l1 ++ r :: l2 ->
     forall d, In d all -> vle (r_ts d) (r_prev r) -> In d l1) ->
  replay [] v0 h = replay [] v0 h'.

(** Two replicas have applied the same records, and have equal timestamps and values. *)
Definition alike (s : rm) (h : list urec) (s' : rm) (h' : list urec) : Prop :=
  (forall r, In r h <-> In r h') /\ veq nR (rts s) (rts s') /\ veq nR (vts s) (vts s') /\ (commutes -> val s = val s').

(** The claim takes the function [installs] as a parameter, so that the controls can refute it for broken ones. *)
Definition claim_for (installs : rm -> rm -> option (rm * list urec)) : Prop :=
  well_made -> forall floor own h snapshot k, sound floor own h -> sound floor snapshot k ->
    no_gap (rts snapshot) (rts own) ->
  match installs own snapshot with
  | None => ~ vle (gone own) (rts snapshot)
  | Some (s, ran) =>
      (* The result is sound, holds the records of both, and has applied all records that either had applied. *)
      sound floor s (k ++ ran) /\ veq nR (rts s) (vmax nR (rts own) (rts snapshot)) /\ incl h (k ++ ran) /\
      (* The result agrees with every sound replica that has received the same records, by gossip or in any other
         way. *)
      forall s' h', sound floor s' h' -> veq nR (rts s') (rts s) -> alike s (k ++ ran) s' h'
  end.
End Snapshots.
