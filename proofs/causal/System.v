(** The distributed system: any number of replicas, any number of clients, and a network that may lose, duplicate and
    reorder every message. The network is the set of all messages ever sent, so a message may be delivered any number
    of times, at any time, or never.

    Each handler of [Handlers] is a sequence of these steps, but the steps allow more: records are applied in any
    legal order, gossip goes to any replica at any time and is split arbitrarily, any part of the discardable records
    is discarded, and any replica may answer a query. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution.

Section System.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).

(** Ghost parts: [d] are the records that a session had seen, and [h] those that an answer reflects. *)
Inductive msg :=
| MReq  (q : @req Op)                               (* an update; any replica may get it *)
| MRep  (c : cid) (t : vec) (d : list urec)         (* its timestamp there *)
| MGsp  (g : @gsp Op)
| MQry  (c : cid) (prev : vec) (d : list urec)
| MQrep (c : cid) (v : Val) (t : vec) (d h : list urec)
| MTell (t : vec) (d : list urec).                  (* a client talks to another one *)

Record fe := mkfe { fts : vec; fcnt : nat; fdep : list urec (* ghost: the records that the client has seen *) }.

Record st := mkst {
  rms  : nat -> rm;
  hist : nat -> list urec;        (* ghost: records executed, in order *)
  acc  : list urec;               (* ghost: records made anywhere, newest first *)
  net  : list msg;
  fes  : nat -> fe;
  gdep : cid -> list urec;        (* ghost: the records seen before each update *)
  gsub : cid -> option (Op * vec);  (* ghost: the update of each identifier *)
  lied : bool;                    (* ghost: has a client ever lied? *)
  heir : nat -> nat }.            (* ghost: a member itself, or any member for an unused place; it never changes *)

Definition upd {A} (f : nat -> A) (i : nat) (x : A) : nat -> A := fun j => if j =? i then x else f j.
Definition updc {A} (f : cid -> A) (c : cid) (x : A) : cid -> A := fun d => if ceqb d c then x else f d.

(** A place is a member if it is its own [heir]. The other places are unused. *)
Definition member (s : st) (i : nat) : Prop := heir s i = i.
Definition places (h : nat -> nat) : Prop :=
  forall k, k < nM -> h k < nM /\ h (h k) = h k /\ (h k = k \/ h k < nR).

Definition begin (h : nat -> nat) : st :=
  mkst rm0 (fun _ => []) [] [] (fun _ => mkfe [] 0 []) (fun _ => []) (fun _ => None) false h.
(** All places are members. *)
Definition init : st := begin (fun k => k).

(** Replica [i] becomes [a] and executes [l]. *)
Definition put (s : st) (i : nat) (a : rm) (l : list urec) : st :=
  mkst (upd (rms s) i a) (upd (hist s) i (hist s i ++ l)) (acc s) (net s) (fes s) (gdep s) (gsub s)
    (lied s) (heir s).
Definition made (s : st) (r : urec) : st :=
  mkst (rms s) (hist s) (r :: acc s) (net s) (fes s) (gdep s) (gsub s) (lied s) (heir s).
Definition send (s : st) (m : msg) : st :=
  mkst (rms s) (hist s) (acc s) (m :: net s) (fes s) (gdep s) (gsub s) (lied s) (heir s).
(** Client [f] has now seen the records that [t] covers. *)
Definition sees (s : st) (f : nat) (t : vec) (d : list urec) : st :=
  mkst (rms s) (hist s) (acc s) (net s)
    (upd (fes s) f (mkfe (vmax nR (fts (fes s f)) t) (fcnt (fes s f)) (d ++ fdep (fes s f))))
    (gdep s) (gsub s) (lied s) (heir s).
(** Client [f] sends an update as its [n]th request. *)
Definition submit (s : st) (f n : nat) (op : Op) (ack : nat) (prev : vec) (d : list urec) (lie : bool) : st :=
  mkst (rms s) (hist s) (acc s) (MReq (mkreq (f, n) ack prev op) :: net s)
    (upd (fes s) f (mkfe (fts (fes s f)) (S n) (fdep (fes s f))))
    (updc (gdep s) (f, n) d) (updc (gsub s) (f, n) (Some (op, prev))) (lied s || lie) (heir s).

(** The number of records that replica [c] has created. *)
Definition top (s : st) (c : nat) : nat := get (rts (rms s c)) c.

(** The records of an update that replica [i] holds. *)
Definition held (s : st) (i : nat) (c : cid) : list urec :=
  filter (fun r => ceqb c (r_cid r)) (hist s i ++ pend (rms s i)).

(** Gossip [g'] is a fragment of [g]: any part of it. Only a fragment that is marked complete reports the sender's
    timestamp, and it claims no more than [g]. *)
Definition cut (g g' : @gsp Op) : Prop :=
  g_src g' = g_src g /\ g_dst g' = g_dst g /\ incl (g_log g') (g_log g) /\
  (g_comp g' = true -> g_comp g = true /\ g_ts g' = g_ts g /\ g_tbl g' = g_tbl g).

Inductive step : st -> st -> Prop :=
| S_submit s f n op ack :     (* serials may be skipped, as by a new incarnation; any acknowledgement *)
    fcnt (fes s f) <= n ->
    step s (submit s f n op ack (fts (fes s f)) (fdep (fes s f)) false)
| S_lie s f n op ack prev :   (* a client that claims to have seen anything *)
    fcnt (fes s f) <= n ->
    step s (submit s f n op ack prev [] true)
| S_forget s f :              (* a client loses its state, except for the serials *)
    step s (mkst (rms s) (hist s) (acc s) (net s) (upd (fes s) f (mkfe [] (fcnt (fes s f)) []))
              (gdep s) (gsub s) (lied s) (heir s))
| S_accept s i q a l :
    i < nR -> member s i -> In (MReq q) (net s) ->
    known (rms s i) (q_cid q) = false -> plausible (rms s i) q = true ->
    settles (add_all (rms s i) (count (rms s i) (stamp (rms s i) q)) [stamp (rms s i) q]) l a ->
    step s (put (made (send s (MRep (q_cid q) (r_ts (stamp (rms s i) q)) [stamp (rms s i) q]))
                  (stamp (rms s i) q)) i a l)
| S_retry s i c t :          (* the same update again: the same answer, or a later one *)
    i < nM -> timestamp_of (rms s i) c = Some t ->
    step s (send s (MRep c t (held s i c)))
| S_reply s c t d :
    In (MRep c t d) (net s) -> step s (sees s (fst c) t d)
| S_send s i j v asks relays :
    i < nM -> j < nM -> step s (send s (MGsp (make_gossip (rms s i) j v asks relays)))
| S_cut s g g' :
    In (MGsp g) (net s) -> cut g g' -> step s (send s (MGsp g'))
| S_recv s g v l' l a :
    In (MGsp g) (net s) -> take (g_ts g) (rts (rms s (g_dst g))) (g_log g) = (v, l') ->
    settles (add_all (rms s (g_dst g)) v l') l a ->
    step s (put s (g_dst g) (learn a g) l)
| S_discard s i upto :
    i < nM -> vle upto (rts (rms s i)) ->
    (forall k, In k (needed (rms s i)) -> member s k -> vle upto (tget (rms s i) k)) ->
    step s (put s i (discard (rms s i) upto) [])
| S_crash s i t :             (* knowledge of the peers may decrease *)
    i < nM -> (forall k, k < nM -> vle (nth k t []) (tget (restart (rms s i)) k)) ->
    step s (put s i (with_tbl (rms s i) t) [])
| S_query s f n :
    step s (send s (MQry (f, n) (fts (fes s f)) (fdep (fes s f))))
| S_ask s f n prev :          (* a query that claims to have seen anything *)
    step s (send s (MQry (f, n) prev []))
| S_answer s i c prev d v t :
    i < nM -> In (MQry c prev d) (net s) -> on_query (rms s i) prev = Some (v, t) ->
    step s (send s (MQrep c v t d (hist s i)))
| S_result s c v t d h :
    In (MQrep c v t d h) (net s) -> step s (sees s (fst c) t h)
| S_tell s f :
    step s (send s (MTell (fts (fes s f)) (fdep (fes s f))))
| S_hear s f t d :
    In (MTell t d) (net s) -> step s (sees s f t d).

Inductive reach : st -> Prop :=
| R_init h : places h -> reach (begin h)
| R_step s s' : reach s -> step s s' -> reach s'.

Lemma reach_init : reach init.
Proof. apply R_init. intros k Hk. auto. Qed.

Inductive steps : st -> st -> Prop :=
| St_refl s : steps s s
| St_step s1 s2 s3 : step s1 s2 -> steps s2 s3 -> steps s1 s3.

Definition received (s : st) (i : nat) (r : urec) : Prop := In r (hist s i) \/ In r (pend (rms s i)).
(** The peers for which [i] keeps records in its log. *)
Definition minds (i j : nat) : Prop := i < nR \/ j < nR.
End System.
