(** The main claim, readable alone: the handlers are safe for every order of events, and
    they converge. [ClaimHolds.claim_holds] is its proof. [SystemTheorems] says more, and needs more definitions.

    Nothing here looks into the handlers ([on_update] and so on, in Handlers.v): the claim is about them, so they need
    no trust. This file uses only data types of the other files (check.sh verifies this):
    - [Params]: [nR] of the [nM] replicas are writable; both numbers are arbitrary. The service: the initial value
      [v0]; [apply] applies an update (name, operation, dependencies, timestamp) to a value; [also] is told of a
      further record of one that was executed before. Any functions.
    - [cid], a name: a client, and the serial of one of its requests. [vec], a timestamp: a list of numbers, of which
      those that are missing are 0.
    - [req], an update as its client sends it: [q_cid] its name, [q_ack] its acknowledgement, [q_prev] the updates the
      client had seen, [q_op] the operation. [urec], a record of it at one replica: [r_cid], [r_prev], [r_op] are those
      of the request; [r_ts] is its timestamp.
    - [gsp], gossip: [g_src], [g_dst], records [g_log], a timestamp [g_ts], if it is the last part [g_comp], a table.
    - [mgr], a replica's state: [core m] is its data, with the value [val], its timestamp [vts], the records of the
      log that wait [pend] and that were applied [done], and the deduplication table [exec].
      [rm0 i] is the initial data of replica [i].
    - [work], the result of a handler: [now] is the state afterwards, [sent] the messages, [ran] the records executed, in
      order; [start m] is the work that does nothing. Messages are [OReply] (to an update: its timestamp), [OAnswer] (to
      a query: the value that is asked, and its timestamp), [ORefuse] (with a reason), [OGossip], and others that the
      claim says nothing of.
    - [cfg], a configuration: [partners], the targets of its gossip; the places of replicas that are [absent]; and how many
      records ([pend_max]) and queries ([wait_max]) may wait. [waiting]: the queries that wait at a replica. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers.

Section Claim.
Context {Op Val : Type} {P : Params Op Val}.
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation gsp := (@gsp Op).
Notation mgr := (@mgr Op Val).
Notation work := (@work Op Val).

(** ** Possible runs *)
(** The replicas, their histories, and all updates, queries and messages that were ever sent. *)
Record world := mkworld {
  at_ : nat -> mgr;
  history : nat -> list urec;
  issued : list req;
  asked : list (cid * vec);
  told : list (@out Op Val) }.

(** Initially, all replicas are empty. *)
Definition empty : world := mkworld (fun i => mkmgr (rm0 i) [] [] 0) (fun _ => []) [] [] [].

(** The inputs of a replica. *)
Inductive input :=
| Update (q : req) | Query (c : cid) (prev : vec) | Gossip (g : gsp) | Pull (from : nat) (t : vec) | Timer (to : nat)
| Restart.    (* for the first time, or after a crash: of its state, only [core] without its table is left *)

(** The reaction of a replica to an input. The claim takes it as a parameter: it is true for [protocol], the last
    definition of this file, and false for the broken handlers in ClaimControls.v. *)
Class handlers := handle : cfg -> mgr -> input -> work.
Context {H : handlers}.

(** A fragment has any records of a message, in any order. If marked complete, it makes the claims of the message. *)
Definition part (whole g : gsp) : Prop :=
  g_src g = g_src whole /\ g_dst g = g_dst whole /\ incl (g_log g) (g_log whole) /\
  (g_comp g = true -> g_comp whole = true /\ g_ts g = g_ts whole /\ g_tbl g = g_tbl whole).

(** The possible inputs of replica [i]. A sent message can arrive at any time, any number of times, or never. Timers
    fire, and replicas crash, at any time. *)
Definition arrives (w : world) (i : nat) (x : input) : Prop :=
  match x with
  | Update q => In q (issued w)
  | Query c prev => In (c, prev) (asked w)
  | Gossip g => g_dst g = i /\ exists whole, In (OGossip whole) (told w) /\ part whole g
  | Pull j _ | Timer j => j < nM
  | Restart => True
  end.

(** Any configuration, at each call, in which everyone is a member. *)
Definition proper (C : cfg) : Prop := (forall j, In j (partners C) -> j < nM) /\ absent C = [].

(** Replica [i], configured by [C], is given [x]. *)
Definition after (C : cfg) (w : world) (i : nat) (x : input) : world := let did := handle C (at_ w i) x in
  mkworld (fun k => if k =? i then now did else at_ w k)
    (fun k => if k =? i then history w i ++ ran did else history w k) (issued w) (asked w) (sent did ++ told w).

(** Clients send any queries, and updates with any dependencies and acknowledgements, but ascending serials. *)
Inductive happens : world -> world -> Prop :=
| issues w q : (forall q', In q' (issued w) -> fst (q_cid q') = fst (q_cid q) -> snd (q_cid q') < snd (q_cid q)) ->
    happens w (mkworld (at_ w) (history w) (q :: issued w) (asked w) (told w))
| asks w c prev : happens w (mkworld (at_ w) (history w) (issued w) ((c, prev) :: asked w) (told w))
| handles w i C x : i < nM -> proper C -> arrives w i x -> happens w (after C w i x).

Inductive possible : world -> Prop :=
| begins_so : possible empty
| goes_on_so w w' : possible w -> happens w w' -> possible w'.

(** ** Safety *)
Definition within (u v : vec) : Prop := forall k, k < nR -> nth k u 0 <= nth k v 0.

(** Replica [i] has received a record if it is applied or blocked there. A record exists if some replica has it. *)
Definition has (w : world) (i : nat) (r : urec) : Prop := In r (history w i) \/ In r (pend (core (at_ w i))).
Definition somewhere (w : world) (r : urec) : Prop := exists i, i < nM /\ has w i r.

(** A history is in causal order if each record comes after all records that its dependencies cover. *)
Definition causal (w : world) (h : list urec) : Prop :=
  forall l1 u l2 d, h = l1 ++ u :: l2 -> somewhere w d -> within (r_ts d) (r_prev u) -> In d l1.

(** The result of a history: each update is applied once, with the first of its records. *)
Fixpoint result (applied : list cid) (v : Val) (h : list urec) : Val :=
  match h with
  | [] => v
  | r :: t =>
      if existsb (fun c => (fst (r_cid r) =? fst c) && (snd (r_cid r) =? snd c))%bool applied
      then result applied (also (r_cid r) (r_op r) (r_prev r) (r_ts r) v) t
      else result (r_cid r :: applied) (apply (r_cid r) (r_op r) (r_prev r) (r_ts r) v) t
  end.

(** A lawful service: histories of the same records, in any causal order, have the same result. *)
Definition lawful (w : world) : Prop := forall h1 h2, NoDup h1 -> NoDup h2 ->
  (forall r, In r h1 -> somewhere w r) -> (forall r, In r h1 <-> In r h2) ->
  causal w h1 -> causal w h2 -> result [] v0 h1 = result [] v0 h2.

(** The events of a client. Its request [d] can carry the timestamp that it received in an earlier event [d'], as the
    client library does. No other client sends a query with the same name. *)
Inductive deed := Writes (q : req) | Hears (c : cid) (t : vec) | Reads (c : cid) (prev : vec) (v : Val) (t : vec).
Definition takes_place (w : world) (d : deed) : Prop := match d with
  | Writes q => In q (issued w)
  | Hears c t => In (OReply c t) (told w)
  | Reads c prev v t => In (OAnswer c v t) (told w) /\ forall p, In (c, p) (asked w) -> p = prev
  end.
Definition claims (d d' : deed) : Prop :=
  let t := match d' with Writes _ => [] | Hears _ t | Reads _ _ _ t => t end in
  match d with Writes q => within t (q_prev q) | Hears _ _ => False | Reads _ prev _ _ => within t prev end.
(** The records that an event shows to the client, and those that it depends on or reflects. *)
Definition shows (w : world) (d : deed) (r : urec) : Prop := somewhere w r /\ match d with
  | Writes _ => False
  | Hears c t => r_cid r = c /\ within (r_ts r) t
  | Reads _ _ _ t => within (r_ts r) t
  end.
Definition reflects (w : world) (d : deed) (r : urec) : Prop := match d with
  | Writes q => forall i l1 u l2, i < nM -> history w i = l1 ++ u :: l2 -> r_cid u = q_cid q -> In r l1
  | Hears _ _ => True
  | Reads _ _ _ t => within (r_ts r) t
  end.

(** The only reasons for which replica [i] may refuse request [c] in message [x]. An update that it has already recorded
    is never refused, and neither is a request whose dependencies are applied, however many others wait. *)
Definition may_refuse (w : world) (i : nat) (C : cfg) (x : input) (c : cid) (why : refusal) : Prop :=
  let m := at_ w i in let unrecorded := forall r, has w i r -> r_cid r <> c in match x, why with
  | Update q, ReadOnly => c = q_cid q /\ nR <= i
  (* The update depends on updates of this replica that it never made. *)
  | Update q, UnknownPast => c = q_cid q /\ unrecorded /\ nth i (rts (core m)) 0 < nth i (q_prev q) 0
  | Update q, Overloaded => c = q_cid q /\ unrecorded /\ ~ within (q_prev q) (vts (core m)) /\
      pend_max C <= length (pend (core m))
  | Query d prev, Overloaded => c = d /\ ~ within prev (vts (core m)) /\ (forall p, ~ In (c, p) (waiting m)) /\
      wait_max C <= length (waiting m)
  | _, _ => False
  end.

Record right (w : world) : Prop := {
  (** Each update at most once, in causal order: the value is the result of such a history. *)
  right_value : forall i, i < nM -> val (core (at_ w i)) = result [] v0 (history w i) /\
    NoDup (history w i) /\ causal w (history w i);
  (** Each record belongs to an update that a client issued. *)
  right_records : forall r, somewhere w r ->
    exists q, In q (issued w) /\ q_cid q = r_cid r /\ q_prev q = r_prev r /\ q_op q = r_op r;
  (** The value timestamp covers exactly the applied records. *)
  right_timestamp : forall i r, i < nM ->
    (In r (history w i) <-> somewhere w r /\ within (r_ts r) (vts (core (at_ w i))));
  (** A reply means that the update is recorded, under a timestamp that the reply covers. *)
  right_reply : forall c t, In (OReply c t) (told w) -> exists r, somewhere w r /\ r_cid r = c /\ within (r_ts r) t;
  (** An answer is the result of a causally ordered history of exactly the records that its timestamp covers. This
      timestamp covers the dependencies of the query. *)
  right_answer : forall c v t, In (OAnswer c v t) (told w) ->
    (exists prev, In (c, prev) (asked w) /\ within prev t) /\
    exists h, v = result [] v0 h /\ NoDup h /\ causal w h /\ forall r, In r h <-> somewhere w r /\ within (r_ts r) t;
  (** Read your writes, monotonic reads, monotonic writes, writes follow reads. *)
  right_session : forall d' d r, takes_place w d' -> takes_place w d -> claims d d' -> shows w d' r -> reflects w d r;
  (** Each update gets a reply or a refusal, also if it is repeated, unless the client has acknowledged the reply. *)
  right_update : forall i C q, i < nM -> let did := handle C (at_ w i) (Update q) in
    (forall q', In q' (issued w) -> fst (q_cid q') = fst (q_cid q) -> q_ack q' <= snd (q_cid q)) ->
    (exists t, In (OReply (q_cid q) t) (sent did)) \/ exists why, In (ORefuse (q_cid q) why) (sent did);
  (** Each query is answered, refused, or waits. *)
  right_query : forall i C c prev, i < nM -> let did := handle C (at_ w i) (Query c prev) in
    (exists v t, In (OAnswer c v t) (sent did)) \/ (exists why, In (ORefuse c why) (sent did)) \/
    In (c, prev) (waiting (now did));
  (** A query waits only until its dependencies are applied, and then it is answered. Only a crash, or the same client's
      repeated query, ends the wait earlier. *)
  right_waiting : forall i c prev, i < nM -> In (c, prev) (waiting (at_ w i)) ->
    ~ within prev (vts (core (at_ w i))) /\ forall C x, let did := handle C (at_ w i) x in
    x = Restart \/ (exists p, x = Query c p) \/ In (c, prev) (waiting (now did)) \/
    exists v t, In (OAnswer c v t) (sent did);
  (** Each refusal has one of the four permitted reasons. *)
  right_refusal : forall i C x c why, i < nM -> In (ORefuse c why) (sent (handle C (at_ w i) x)) ->
    may_refuse w i C x c why;
  (** Equal timestamps, equal values. *)
  right_values : lawful w -> forall i j, i < nM -> j < nM -> within (vts (core (at_ w i))) (vts (core (at_ w j))) ->
    within (vts (core (at_ w j))) (vts (core (at_ w i))) ->
    val (core (at_ w i)) = val (core (at_ w j));
  (** A discarded record has reached all replicas; if a read-only replica discarded it, all writable ones. *)
  right_log : forall i j r, i < nM -> j < nM -> i < nR \/ j < nR ->
    In r (history w i) -> ~ In r (done (core (at_ w i))) -> has w j r;
  (** If an update has left the deduplication table, all its records are applied here, and writable replicas ignore
      it. *)
  right_table : forall i r, i < nM -> In r (history w i) -> ~ In (r_cid r) (map fst (exec (core (at_ w i)))) ->
    (forall r', somewhere w r' -> r_cid r' = r_cid r -> In r' (history w i)) /\
    forall k C q, k < nR -> q_cid q = r_cid r -> now (handle C (at_ w k) (Update q)) = at_ w k }.

(** ** Convergence in infinite runs *)
Definition goes_on (run : nat -> world) : Prop :=
  possible (run 0) /\ forall t, happens (run t) (run (S t)) \/ run (S t) = run t.

(** Part [g] of the message [whole] brings replica [j] the next record that it lacks of some origin. [rts] counts the
    records that a replica has received of each origin. *)
Definition brings_next (w : world) (j : nat) (g whole : gsp) : Prop :=
  part whole g /\ within (g_ts g) (g_ts whole) /\ exists r, In r (g_log g) /\
    nth (r_org r) (r_ts r) 0 <= nth (r_org r) (g_ts g) 0 /\
    nth (r_org r) (r_ts r) 0 = S (nth (r_org r) (rts (core (at_ w j))) 0).

(** The gossip timer of each writable replica fires infinitely often for each peer. Then the replica sends nothing, or
    its message eventually arrives: whole, or as a fragment with the next record that the receiver lacks. *)
Definition fair (run : nat -> world) : Prop := forall i j t, i < nR -> j < nM -> i <> j -> exists t1 C,
  t <= t1 /\ proper C /\ In j (partners C) /\ run (S t1) = after C (run t1) i (Timer j) /\
  let said := sent (handle C (at_ (run t1) i) (Timer j)) in
  said = [] \/ exists whole g t2 D, In (OGossip whole) said /\ t1 < t2 /\ run (S t2) = after D (run t2) j (Gossip g) /\
    (g = whole \/ brings_next (run t2) j g whole).

(** Honest clients send only merges of timestamps that replicas have sent. *)
Definition honest (w : world) : Prop := forall q k, In q (issued w) -> k < nR -> nth k (q_prev q) 0 = 0 \/
  exists t c, (In (OReply c t) (told w) \/ exists v, In (OAnswer c v t) (told w)) /\
    within t (q_prev q) /\ nth k t 0 = nth k (q_prev q) 0.

(** If from [t0] on no record is made, then eventually all value timestamps are equal, and all have received
    every record; and if clients were honest, all have executed every record. *)
Definition converges (run : nat -> world) : Prop :=
  forall t0, (forall t r, t0 <= t -> somewhere (run t) r -> somewhere (run t0) r) ->
  exists t1, forall t i, t1 <= t -> i < nM ->
    (forall j, j < nM -> within (vts (core (at_ (run t) i))) (vts (core (at_ (run t) j)))) /\
    forall r, somewhere (run t) r -> has (run t) i r /\ (honest (run t) -> In r (history (run t) i)).

(** The last part excludes handlers that converge only because none of their runs is fair. *)
Definition claim : Prop := (forall w, possible w -> right w) /\ (forall run, goes_on run -> fair run ->
  converges run) /\ forall w, possible w -> exists run, run 0 = w /\ goes_on run /\ fair run.
End Claim.

(** The handlers that are proved, extracted and compared with the Rust code. *)
Global Instance protocol {Op Val : Type} {P : Params Op Val} : handlers := fun C m x => match x with
  | Update q => on_update C m q
  | Query c prev => on_query_message C m c prev
  | Gossip g => on_gossip C m g
  | Pull j t => on_pull C m j t
  | Timer j => on_gossip_timer C m j
  | Restart => start (on_start C (core m))
  end.
