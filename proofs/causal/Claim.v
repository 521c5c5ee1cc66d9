(** The main claim: with causal updates only, the replicas are safe in every order of events, and they converge. Read
    this file to decide whether we have proved what you need. [ClaimHolds.claim_holds] is the proof.

    You need not read the handlers ([on_update] and the others in Handlers.v), because the claim describes only their
    results. Apart from their names, it takes only the following data types from other files, and check.sh verifies
    this:
    - [Params] describes the cluster and the service, which are both arbitrary. There are [nM] replicas, and the first
      [nR] are writable. The service starts with the value [v0]. [apply] applies an update, given its identifier,
      operation, dependencies and timestamp. [also] is called instead for each further record of the same update.
    - [cid] identifies a request by its client and a serial number.
    - [vec] is a vector timestamp: a list of numbers, in which missing entries count as 0.
    - [req] is an update as its client sends it, with the identifier [q_cid], the dependencies [q_prev] and the
      operation [q_op]. The client has finished all its requests with a serial number below [q_ack].
    - [urec] is the log record of an update. It takes [r_cid], [r_prev] and [r_op] from the request, and adds the
      timestamp [r_ts].
    - [gsp] is a gossip message from [g_src] to [g_dst], with the records [g_log], the timestamp [g_ts] and the
      timestamp table [g_tbl]. [g_comp] is true for a whole message and for its last fragment.
    - [mgr] is the state of a replica: its [waiting] queries and its data [core]. The data includes the value [val], the
      value timestamp [vts], the blocked records [pend], the applied records [done] and the executed operation table
      [exec]. [rm0 i] is the initial data of replica [i].
    - [work] is the result of a handler: the next state [now], the messages [sent], and the applied records [ran] in
      their order. [start m] is the result of doing nothing.
    - [out] is a message. [OReply] is the reply to an update, [OAnswer] the answer to a query, [ORefuse] a refusal, and
      [OGossip] gossip. The claim says nothing about the other kinds.
    - [cfg] holds the settings of a replica: its gossip [partners], the [absent] indices that belong to no member, and
      how many records ([pend_max]) and queries ([wait_max]) may wait. *)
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
(** A world is a state of the whole cluster: the replicas, the records that each has applied (its history), and
    everything that was ever sent. *)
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
| Restart.    (* a start or a crash; only [core] survives, without its timestamp table *)

(** The reaction of a replica to an input. The claim takes it as a parameter: it is true for [protocol], the last
    definition of this file, and false for the broken handlers in ClaimControls.v. *)
Class handlers := handle : cfg -> mgr -> input -> work.
Context {H : handlers}.

(** A fragment [g] carries any records of the message [whole], in any order. If it is marked complete, it also carries
    the timestamp and the timestamp table of that message. *)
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

(** Each call of a handler may use different settings, as long as every replica is a member. *)
Definition proper (C : cfg) : Prop := (forall j, In j (partners C) -> j < nM) /\ absent C = [].

(** The world after replica [i] has handled the input [x] with the settings [C]. *)
Definition after (C : cfg) (w : world) (i : nat) (x : input) : world := let did := handle C (at_ w i) x in
  mkworld (fun k => if k =? i then now did else at_ w k)
    (fun k => if k =? i then history w i ++ ran did else history w k) (issued w) (asked w) (sent did ++ told w).

(** One step of a run. Clients may send any query, and updates with any dependencies and acknowledgements. We assume
    only that each client gives its updates ascending serial numbers. *)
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

(** A service is lawful if every causal order of the same records gives the same result. *)
Definition lawful (w : world) : Prop := forall h1 h2, NoDup h1 -> NoDup h2 ->
  (forall r, In r h1 -> somewhere w r) -> (forall r, In r h1 <-> In r h2) ->
  causal w h1 -> causal w h2 -> result [] v0 h1 = result [] v0 h2.

(** An event at a client: it sends an update, receives a reply, or receives the answer to a query whose identifier no
    other query has. [claims d d'] says that request [d] carries the timestamp from the earlier event [d'], which the
    client library ensures. *)
Inductive deed := Writes (q : req) | Hears (c : cid) (t : vec) | Reads (c : cid) (prev : vec) (v : Val) (t : vec).
Definition takes_place (w : world) (d : deed) : Prop := match d with
  | Writes q => In q (issued w)
  | Hears c t => In (OReply c t) (told w)
  | Reads c prev v t => In (OAnswer c v t) (told w) /\ forall p, In (c, p) (asked w) -> p = prev
  end.
Definition claims (d d' : deed) : Prop :=
  let t := match d' with Writes _ => [] | Hears _ t | Reads _ _ _ t => t end in
  match d with Writes q => within t (q_prev q) | Hears _ _ => False | Reads _ prev _ _ => within t prev end.
(** [shows] says that the client learns of record [r] in event [d]. [reflects] says that [d] takes [r] into account: an
    update is applied after [r] everywhere, and an answer includes [r]. *)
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
  (** The value is the result of applying each update at most once, in causal order. *)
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
  (** Sessions have the four guarantees: read your writes, monotonic reads, monotonic writes, and writes follow
      reads. *)
  right_session : forall d' d r, takes_place w d' -> takes_place w d -> claims d d' -> shows w d' r -> reflects w d r;
  (** Each update and each retry gets a reply or a refusal, unless the client has already acknowledged the reply. *)
  right_update : forall i C q, i < nM -> let did := handle C (at_ w i) (Update q) in
    (forall q', In q' (issued w) -> fst (q_cid q') = fst (q_cid q) -> q_ack q' <= snd (q_cid q)) ->
    (exists t, In (OReply (q_cid q) t) (sent did)) \/ exists why, In (ORefuse (q_cid q) why) (sent did);
  (** Each query is answered, refused, or waits. *)
  right_query : forall i C c prev, i < nM -> let did := handle C (at_ w i) (Query c prev) in
    (exists v t, In (OAnswer c v t) (sent did)) \/ (exists why, In (ORefuse c why) (sent did)) \/
    In (c, prev) (waiting (now did));
  (** A query waits only until its dependencies are applied, and then it is answered. Only a crash, or the same client's
      retried query, ends the wait earlier. *)
  right_waiting : forall i c prev, i < nM -> In (c, prev) (waiting (at_ w i)) ->
    ~ within prev (vts (core (at_ w i))) /\ forall C x, let did := handle C (at_ w i) x in
    x = Restart \/ (exists p, x = Query c p) \/ In (c, prev) (waiting (now did)) \/
    exists v t, In (OAnswer c v t) (sent did);
  (** Each refusal has one of the four permitted reasons. *)
  right_refusal : forall i C x c why, i < nM -> In (ORefuse c why) (sent (handle C (at_ w i) x)) ->
    may_refuse w i C x c why;
  (** If the service is lawful, replicas with equal value timestamps have equal values. *)
  right_values : lawful w -> forall i j, i < nM -> j < nM -> within (vts (core (at_ w i))) (vts (core (at_ w j))) ->
    within (vts (core (at_ w j))) (vts (core (at_ w i))) ->
    val (core (at_ w i)) = val (core (at_ w j));
  (** A writable replica discards a record only after all replicas have it, and a read-only replica only after all
      writable ones have it. *)
  right_log : forall i j r, i < nM -> j < nM -> i < nR \/ j < nR ->
    In r (history w i) -> ~ In r (done (core (at_ w i))) -> has w j r;
  (** If an update has left the executed operation table, all its records are applied here, and writable replicas ignore
      it. *)
  right_table : forall i r, i < nM -> In r (history w i) -> ~ In (r_cid r) (map fst (exec (core (at_ w i)))) ->
    (forall r', somewhere w r' -> r_cid r' = r_cid r -> In r' (history w i)) /\
    forall k C q, k < nR -> q_cid q = r_cid r -> now (handle C (at_ w k) (Update q)) = at_ w k }.

(** ** Convergence in infinite runs *)
Definition goes_on (run : nat -> world) : Prop :=
  possible (run 0) /\ forall t, happens (run t) (run (S t)) \/ run (S t) = run t.

(** Fragment [g] of the message [whole] contains the next record that replica [j] needs from some origin. The replica
    timestamp [rts] counts the records received from each origin. *)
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

(** Clients are honest if they build their dependencies only by merging timestamps that replicas have sent. *)
Definition honest (w : world) : Prop := forall q k, In q (issued w) -> k < nR -> nth k (q_prev q) 0 = 0 \/
  exists t c, (In (OReply c t) (told w) \/ exists v, In (OAnswer c v t) (told w)) /\
    within t (q_prev q) /\ nth k t 0 = nth k (q_prev q) 0.

(** If no record is created after time [t0], then eventually all replicas have every record and the same value
    timestamp. If the clients are honest, the replicas also apply every record. *)
Definition converges (run : nat -> world) : Prop :=
  forall t0, (forall t r, t0 <= t -> somewhere (run t) r -> somewhere (run t0) r) ->
  exists t1, forall t i, t1 <= t -> i < nM ->
    (forall j, j < nM -> within (vts (core (at_ (run t) i))) (vts (core (at_ (run t) j)))) /\
    forall r, somewhere (run t) r -> has (run t) i r /\ (honest (run t) -> In r (history (run t) i)).

(** The claim: every reachable world is safe, every fair run converges, and a fair run starts from every reachable
    world. The last part excludes handlers that converge only because none of their runs is fair. *)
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
