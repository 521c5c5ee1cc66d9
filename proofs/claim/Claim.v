(** The claim: in every run with causal and forced updates, clients get a consistent service, and the replicas agree on
    one order of the forced updates, and converge. It covers neither immediate updates nor reconfiguration.

    Read this file to decide whether we have proved what you need. It describes the possible runs, then what holds in
    every state ([safe], which begins with the promises to clients), and then convergence. [claim], at its end, joins
    these parts, and [ClaimHolds.claim_holds] is the proof.

    You need not read the handlers, because the claim describes only their results. Apart from their names, it takes
    only the following data types from other files, and check.sh verifies this:
    - [Params] describes the cluster and the service. There are [nM] replica indices, and the first [nR] are writable.
      The service starts with the value [v0]. [apply] applies an update, and [also] is called instead for each further
      record of the same update.
    - [cid] identifies a request by its client and a serial number.
    - [vec] is a vector timestamp, with one entry for each writable index. Missing entries count as 0.
    - [req] is an update as its client sends it, with the identifier [q_cid], the dependencies [q_prev] and the
      operation [q_op]. The client has finished all its requests with a serial number below [q_ack].
    - [urec] is the log record of an update, with [r_cid], [r_prev], [r_op], the origin [r_org] and the timestamp
      [r_ts].
    - [gsp] is a gossip message from [g_src], with the records [g_log], the timestamp [g_ts] and the timestamp table
      [g_tbl]. [g_comp] is true for a whole message and for its last fragment.
    - [note] is a consensus message.
    - [orderer] is the state of a replica, with its waiting queries [waiting (causal m)], the forced updates that wait
      for a position [wanted m], and its data [core (causal m)]. The data includes the value [val], the value timestamp
      [vts], the replica timestamp [rts], the blocked records [pend], the applied records [done] and the executed
      operation table [exec].
    - [owork] is the result of a handler: the next state, the consensus messages [notes], the other messages [sent (base
      _)], and the applied records [ran (base _)]. [OReply] is the reply to an update, [OAnswer] the answer to a query,
      [ORefuse] a refusal, and [OGossip] gossip.
    - [cfg] holds the settings of a replica: its gossip [partners], the [absent] indices that belong to no member, and
      how many updates ([pend_max]) and queries ([wait_max]) may wait. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Consensus ForcedHandlers ConsensusRefinement.

(** [SEQ] is the sequencer: the timestamp entry of forced updates, which belongs to no replica. The service says which
    operations are forced. [decide] turns such an operation into the one that all replicas apply, given a value and the
    earlier decisions of the same proposal. *)
Class Forcing (Op Val : Type) := {
  SEQ : nat;
  is_forced : Op -> bool;
  decide : Val -> list Op -> Op -> Op }.

(** The settings of one call of a handler. A new proposal has at most [batch_max] updates. With 0, a leader
    makes no new proposal, but still completes one of an earlier view. *)
Record settings := mksettings { cfg_of :> cfg; batch_max : nat }.

Section Claim.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation gsp := (@gsp Op).
Notation orderer := (@orderer Op Val).
Notation owork := (@owork Op Val).

(** ** Possible runs *)
Definition replica (i : nat) : Prop := i < nM /\ i <> SEQ.
Definition writable (i : nat) : Prop := i < nR /\ i <> SEQ.

(** The replicas, the records that each has applied, and everything that was ever sent. *)
Record world := mkworld {
  node : nat -> orderer;
  history : nat -> list urec;
  issued : list req;
  asked : list (cid * vec);
  outputs : list (@out Op Val);
  consensus_messages : list (nat * @note Op) }.
Definition data (w : world) (i : nat) := core (causal (node w i)).

Definition empty : world :=
  let new i := mkorderer (mkmgr (rm0 i) [] [] 0) (mkseat (0, 0) None Follower) [] None in
  mkworld new (fun _ => []) [] [] [] [].

(** The inputs of a replica. [Restart] is a crash, after which the replica has only its data and its acceptor state. *)
Inductive input :=
| Update (q : req) | Query (c : cid) (prev : vec) | Gossip (g : gsp) | Pull (from : nat) (t : vec)
| ConsensusMessage (from : nat) (x : @note Op) | GossipTimer (to : nat) | ConsensusTimer | Restart.

(** The reaction of a replica to an input. The claim is true for [protocol], the last definition of this file,
    and false for the broken handlers in ClaimControls.v. *)
Class handlers := react : settings -> orderer -> input -> owork.
Context {H : handlers}.
Definition next_state (did : owork) := mkorderer (now (base did)) (seat_ did) (wanted_ did) (offered_ did).
Definition output (C : settings) (w : world) (i : nat) (x : input) := sent (base (react C (node w i) x)).

(** A fragment [g] carries any records of the message [whole]. If it is marked complete, it also carries the timestamp
    and the timestamp table of that message. *)
Definition part (whole g : gsp) : Prop := g_src g = g_src whole /\ incl (g_log g) (g_log whole) /\
  (g_comp g = true -> g_comp whole = true /\ g_ts g = g_ts whole /\ g_tbl g = g_tbl whole).

(** A sent message can arrive at any replica, at any time, any number of times, or never. Timers fire, and
    replicas crash, at any time. *)
Definition arrives (w : world) (x : input) : Prop := match x with
  | Update q => In q (issued w)
  | Query c prev => In (c, prev) (asked w)
  | Gossip g => exists whole, In (OGossip whole) (outputs w) /\ part whole g
  | ConsensusMessage j x => In (j, x) (consensus_messages w)
  | Pull _ _ | GossipTimer _ | ConsensusTimer | Restart => True
  end.

(** Each call may have any settings in which all replicas are members, so [batch_max] may vary freely. *)
Definition proper (C : settings) : Prop := absent C = [SEQ].

Definition after (C : settings) (w : world) (i : nat) (x : input) : world := let did := react C (node w i) x in
  mkworld (fun k => if k =? i then next_state did else node w k)
    (fun k => if k =? i then history w i ++ ran (base did) else history w k) (issued w) (asked w)
    (sent (base did) ++ outputs w) (map (fun n => (i, snd n)) (notes did) ++ consensus_messages w).

(** One step of a run. Clients may send any query, and updates with any dependencies and acknowledgements. We assume
    only that each update has a new identifier. *)
Inductive transition (w : world) : world -> Prop :=
| issues q : ~ In (q_cid q) (map q_cid (issued w)) ->
    transition w (mkworld (node w) (history w) (q :: issued w) (asked w) (outputs w) (consensus_messages w))
| asks c prev :
  transition w (mkworld (node w) (history w) (issued w) ((c, prev) :: asked w) (outputs w) (consensus_messages w))
| handles i C x : replica i -> proper C -> arrives w x -> transition w (after C w i x).

Inductive reachable : world -> Prop :=
| initially : reachable empty
| later w w' : reachable w -> transition w w' -> reachable w'.

(** ** Safety *)
Definition within (u v : vec) : Prop := forall k, k < nR -> nth k u 0 <= nth k v 0.

(** A replica has a record if it is applied or blocked there. A record exists if some replica has it. *)
Definition has (w : world) (i : nat) (r : urec) : Prop := In r (history w i) \/ In r (pend (data w i)).
Definition recorded (w : world) (r : urec) : Prop := exists i, replica i /\ has w i r.

(** The forced updates of a history. *)
Definition forced (h : list urec) : list urec := filter (fun r => r_org r =? SEQ) h.

(** A history is in causal order if each record occurs once, after all records that its dependencies cover. *)
Definition in_causal_order (w : world) (h : list urec) : Prop := NoDup h /\
  forall l1 u l2 d, h = l1 ++ u :: l2 -> recorded w d -> within (r_ts d) (r_prev u) -> In d l1.

(** The result of a history: each update is applied once, with the first of its records. *)
Fixpoint result (applied : list cid) (v : Val) (h : list urec) : Val := match h with
  | [] => v
  | r :: t =>
      if existsb (fun c => (fst (r_cid r) =? fst c) && (snd (r_cid r) =? snd c))%bool applied
      then result applied (also (r_cid r) (r_op r) (r_prev r) (r_ts r) v) t
      else result (r_cid r :: applied) (apply (r_cid r) (r_op r) (r_prev r) (r_ts r) v) t
  end.

(** [h] has exactly the records that [t] covers, in causal order, and [v] is its result. *)
Definition explains (w : world) (h : list urec) (v : Val) (t : vec) : Prop :=
  v = result [] v0 h /\ in_causal_order w h /\ forall r, In r h <-> recorded w r /\ within (r_ts r) t.

(** A service is lawful if the same records give the same result in all causal orders that agree on the order of the
    forced updates. So forced updates need not commute with each other. *)
Definition lawful (w : world) : Prop := forall h1 h2, (forall r, In r h1 -> recorded w r) ->
  (forall r, In r h1 <-> In r h2) -> in_causal_order w h1 -> in_causal_order w h2 -> forced h1 = forced h2 ->
  result [] v0 h1 = result [] v0 h2.

(** An event at a client: it sends an update, receives a reply, or receives the answer to a query whose identifier no
    other query has. *)
Inductive event :=
| Writes (q : req) | IsAcknowledged (c : cid) (t : vec) | Reads (c : cid) (prev : vec) (v : Val) (t : vec).
Definition takes_place (w : world) (e : event) : Prop := match e with
  | Writes q => In q (issued w)
  | IsAcknowledged c t => In (OReply c t) (outputs w)
  | Reads c prev v t => In (OAnswer c v t) (outputs w) /\ forall p, In (c, p) (asked w) -> p = prev
  end.
(** The timestamp that the client receives in an event, and the one that it sends. *)
Definition received_ts (e : event) : vec :=
  match e with Writes _ => [] | IsAcknowledged _ t | Reads _ _ _ t => t end.
Definition sent_ts (e : event) : vec :=
  match e with Writes q => q_prev q | IsAcknowledged _ _ => [] | Reads _ prev _ _ => prev end.
(** An update reflects record [r] if no replica applies it before [r]. An answer reflects [r] if it includes it. *)
Definition reflects (w : world) (e : event) (r : urec) : Prop := match e with
  | Writes q => forall i l1 u l2, replica i -> history w i = l1 ++ u :: l2 -> r_cid u = q_cid q -> In r l1
  | IsAcknowledged _ _ => True
  | Reads _ _ _ t => within (r_ts r) t
  end.

Definition waits (w : world) (i : nat) (c : cid) (prev : vec) := In (c, prev) (waiting (causal (node w i))).
(** The client of request [c] has said that it no longer waits for the reply. *)
Definition acknowledged (w : world) (c : cid) : Prop :=
  exists q, In q (issued w) /\ fst (q_cid q) = fst c /\ snd c < q_ack q.

(** The only reasons for which replica [i] may refuse request [c] in input [x]. An update that it has recorded is never
    refused, and neither is a causal request whose dependencies it has applied, however many others wait. *)
Definition may_refuse (C : settings) (w : world) (i : nat) (x : input) (c : cid) (why : refusal) : Prop :=
  let unrecorded := forall r, has w i r -> r_cid r <> c in
  match x, why with
  | Update q, ReadOnly => c = q_cid q /\ nR <= i
  (* The update depends on updates of this replica that it never made. *)
  | Update q, UnknownPast => c = q_cid q /\ unrecorded /\ nth i (rts (data w i)) 0 < nth i (q_prev q) 0
  (* The request would have to wait, and too many of its kind wait already. *)
  | Update q, Overloaded => c = q_cid q /\ unrecorded /\
      if is_forced (q_op q)
      then ~ In c (map fst (wanted (node w i))) /\ pend_max C <= length (wanted (node w i))
      else ~ within (q_prev q) (vts (data w i)) /\ pend_max C <= length (pend (data w i))
  | Query d prev, Overloaded => c = d /\ ~ within prev (vts (data w i)) /\ (forall p, ~ waits w i c p) /\
      wait_max C <= length (waiting (causal (node w i)))
  | _, _ => False
  end.

Record safe (w : world) : Prop := {
  (** *** Promises to clients: consistency *)
  (** Read your writes, monotonic reads, monotonic writes, writes follow reads: if a request carries the
      timestamp of an earlier reply or answer, then it reflects all records under that timestamp. *)
  safe_session : forall e e' r, takes_place w e -> takes_place w e' -> within (received_ts e) (sent_ts e') ->
    recorded w r -> within (r_ts r) (received_ts e) -> reflects w e' r;
  (** An answer is the result of the records under its timestamp, which covers the query's dependencies. *)
  safe_answer : forall c v t, In (OAnswer c v t) (outputs w) ->
    (exists prev, In (c, prev) (asked w) /\ within prev t) /\ exists h, explains w h v t;
  (** A reply means that the update is recorded, under a timestamp that the reply covers. *)
  safe_reply : forall c t, In (OReply c t) (outputs w) ->
    exists r, recorded w r /\ r_cid r = c /\ within (r_ts r) t;

  (** *** Promises to clients: availability *)
  (** A causal update whose dependencies are applied gets its reply at once, whatever consensus does. *)
  safe_update : forall i C q, writable i -> is_forced (q_op q) = false -> ~ acknowledged w (q_cid q) ->
    within (q_prev q) (vts (data w i)) -> exists t, In (OReply (q_cid q) t) (output C w i (Update q));
  (** Each causal update, and each retry of it, gets a reply or a refusal, unless its client no longer waits. *)
  safe_update_response : forall i C q, replica i -> is_forced (q_op q) = false -> ~ acknowledged w (q_cid q) ->
    (exists t, In (OReply (q_cid q) t) (output C w i (Update q))) \/
    exists why, In (ORefuse (q_cid q) why) (output C w i (Update q));
  (** A query whose dependencies are applied gets its answer at once. *)
  safe_query : forall i C c prev, replica i -> within prev (vts (data w i)) ->
    exists v t, In (OAnswer c v t) (output C w i (Query c prev));
  (** Each query is answered, is refused, or waits. *)
  safe_query_response : forall i C c prev, replica i ->
    (exists v t, In (OAnswer c v t) (output C w i (Query c prev))) \/
    (exists why, In (ORefuse c why) (output C w i (Query c prev))) \/ waits (after C w i (Query c prev)) i c prev;
  (** A query waits only until its dependencies are applied, and then it is answered. Only a crash, or a
      query with the same name, ends the wait earlier. *)
  safe_waiting : forall i c prev, replica i -> waits w i c prev -> ~ within prev (vts (data w i)) /\
    forall C x, proper C -> arrives w x -> x = Restart \/ (exists p, x = Query c p) \/
      waits (after C w i x) i c prev \/ exists v t, In (OAnswer c v t) (output C w i x);
  (** Each refusal has a permitted reason. *)
  safe_refusal : forall i C x c why, replica i -> In (ORefuse c why) (output C w i x) -> may_refuse C w i x c why;

  (** *** The values of replicas *)
  (** Causal order: the value of a replica is the result of its history, with each update at most once. *)
  safe_value : forall i, replica i -> explains w (history w i) (val (data w i)) (vts (data w i));
  (** Each record belongs to an update of a client. A forced one was decided on a value that includes the
      dependencies of the client, and the record depends on all updates in that value. The forced updates in
      the value, followed by [earlier], are exactly those that any replica applies before the record. *)
  safe_record : forall r, recorded w r -> exists q, In q (issued w) /\ q_cid q = r_cid r /\
    if is_forced (q_op q)
    then r_org r = SEQ /\ exists h v t earlier, explains w h v t /\
      r_op r = decide v (map r_op earlier) (q_op q) /\ within (q_prev q) t /\ within t (r_prev r) /\
      forall i l1 l2, replica i -> forced (history w i) = l1 ++ r :: l2 -> l1 = forced h ++ earlier
    else r_org r <> SEQ /\ q_prev q = r_prev r /\ q_op q = r_op r;
  (** One order: for any two replicas, the forced updates that one has applied are a prefix of the other's. *)
  safe_order : forall i j, replica i -> replica j -> exists l,
    forced (history w i) = forced (history w j) ++ l \/ forced (history w j) = forced (history w i) ++ l;
  (** One outcome: a forced update has only one record. *)
  safe_outcome : forall r r', recorded w r -> recorded w r' -> r_org r = SEQ -> r_cid r = r_cid r' ->
    r = r';
  (** If the service is lawful, replicas with equal value timestamps have equal values. *)
  safe_agreement : lawful w -> forall i j, replica i -> replica j ->
    within (vts (data w i)) (vts (data w j)) -> within (vts (data w j)) (vts (data w i)) ->
    val (data w i) = val (data w j);

  (** *** Garbage collection *)
  (** A writable replica discards a record only after all replicas have it, and a read-only replica only after all
      writable ones have it. *)
  safe_log : forall i j r, replica i -> replica j -> i < nR \/ j < nR ->
    In r (history w i) -> ~ In r (done (data w i)) -> has w j r;
  (** If an update has left the executed operation table, then all its records are applied here, and writable replicas
      ignore it. *)
  safe_table : forall i r, replica i -> In r (history w i) -> ~ In (r_cid r) (map fst (exec (data w i))) ->
    (forall r', recorded w r' -> r_cid r' = r_cid r -> In r' (history w i)) /\
    forall k C q, writable k -> q_cid q = r_cid r -> next_state (react C (node w k) (Update q)) = node w k }.

(** ** Convergence in infinite runs *)
Definition is_run (run : nat -> world) : Prop :=
  reachable (run 0) /\ forall t, transition (run t) (run (S t)) \/ run (S t) = run t.

(** Fragment [g] of the message [whole] contains the next record that replica [j] needs from some origin. *)
Definition brings_next (w : world) (j : nat) (g whole : gsp) : Prop :=
  part whole g /\ within (g_ts g) (g_ts whole) /\ exists r, In r (g_log g) /\
    nth (r_org r) (r_ts r) 0 <= nth (r_org r) (g_ts g) 0 /\
    nth (r_org r) (r_ts r) 0 = S (nth (r_org r) (rts (data w j)) 0).

(** The gossip timer of each writable replica fires infinitely often for each peer. Then the replica sends nothing, or
    its message arrives: whole, or as such a fragment. Nothing is assumed about consensus. *)
Definition fair (run : nat -> world) : Prop := forall i j t, writable i -> replica j -> i <> j -> exists t1 C,
  t <= t1 /\ proper C /\ In j (partners C) /\ run (S t1) = after C (run t1) i (GossipTimer j) /\
  let said := output C (run t1) i (GossipTimer j) in
  said = [] \/ exists whole g t2 D, In (OGossip whole) said /\ t1 < t2 /\ proper D /\
    run (S t2) = after D (run t2) j (Gossip g) /\ (g = whole \/ brings_next (run t2) j g whole).

(** A run is quiet if no record is created after time [t0]. *)
Definition quiet (run : nat -> world) (t0 : nat) : Prop :=
  forall t r, t0 <= t -> recorded (run t) r -> recorded (run t0) r.

(** Clients are honest if they build their dependencies only by merging timestamps that replicas have sent. *)
Definition honest (w : world) : Prop := forall q k, In q (issued w) -> k < nR -> nth k (q_prev q) 0 = 0 \/
  exists t c, (In (OReply c t) (outputs w) \/ exists v, In (OAnswer c v t) (outputs w)) /\
    within t (q_prev q) /\ nth k t 0 = nth k (q_prev q) 0.

(** All value timestamps are equal. Each replica has all records, and has applied the forced ones. If clients
    were honest, it has also applied the causal ones. *)
Definition converged (w : world) : Prop := forall i, replica i ->
  (forall j, replica j -> within (vts (data w i)) (vts (data w j))) /\
  forall r, recorded w r -> has w i r /\ (r_org r = SEQ \/ honest w -> In r (history w i)).

(** The replicas can get from one world to the other without any new request from a client. *)
Inductive leads_to (w : world) : world -> Prop :=
| stays : leads_to w w
| steps i C x w' : replica i -> proper C -> arrives w x -> leads_to (after C w i x) w' -> leads_to w w'.

(** ** The claim *)
Record claim : Prop := {
  safety : forall w, reachable w -> safe w;
  convergence : forall run t0, is_run run -> fair run -> quiet run t0 ->
    exists t1, forall t, t1 <= t -> converged (run t);
  (** From every possible world, some run meets all assumptions of [convergence]. *)
  fair_runs : forall w, reachable w -> exists run t0, run 0 = w /\ is_run run /\ fair run /\ quiet run t0;
  (** Consensus is never stuck: a forced update whose dependencies a writable replica has applied can still get its
      reply. The steps that lead there choose their settings and may include restarts. A fair run need not take them. *)
  no_dead_end : forall w i q, reachable w -> writable i -> In q (issued w) -> is_forced (q_op q) = true ->
    ~ acknowledged w (q_cid q) -> within (q_prev q) (vts (data w i)) ->
    exists w' t, leads_to w w' /\ In (OReply (q_cid q) t) (outputs w') }.
End Claim.

(** The handlers that are proved, extracted and compared with the Rust code: [ConsensusRefinement.handle]. *)
Global Instance protocol {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val} : @handlers Op Val :=
  fun C m x => handle SEQ decide (batch_max C) C m match x with
    | Update q => if is_forced (q_op q) then Orders q else Updates q
    | Query c prev => Queries c prev | Gossip g => Hears (epoch C) g | Pull j t => Pulls j t
    | ConsensusMessage j x => Says j x | GossipTimer j => Ticks j | ConsensusTimer => Clock | Restart => Restarts
    end.
