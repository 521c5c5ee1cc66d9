(** The claim: clients get a consistent service from a cluster that runs for years, and its members converge.

    It holds for any founders, any number of clients and any deterministic service. Messages may be lost, duplicated and
    delayed without limit, and replicas may crash. Members join, leave and are lost, read replicas follow them, periods
    end, logs are trimmed, and snapshots are installed. It does not cover immediate updates or restores.

    Read this file to decide whether we have proved what you need. It describes the possible runs, then what holds in
    every state ([safe], which begins with the promises to clients), and then convergence. [claim], at its end, joins
    these parts, and [ClaimHolds.claim_holds] is the proof. [Guarantees] has a shorter statement that follows from it.

    You need not read the handlers, because the claim describes only their results. It takes its data types from
    [Replica], [Configuration] and [Node], and also a few short functions, such as [replay] and [is_live].

    Most terms are the textbook's. The others come from reconfiguration. Each member owns one entry of the timestamps,
    and one more entry, the sequencer, counts the forced updates. The members agree on each new configuration, which
    begins an epoch. Its cut is a timestamp that counts the records which precede it. Each request belongs to a period,
    and replicas forget the identifiers of a period when it has ended. When a member is removed as lost, the
    others close its entry: they skip a gap of numbers after the last record that one of them has. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers.

Section Claim.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation update := (@update Op).
Notation record := (@record Op).
Notation gossip := (@gossip Op).
Notation input := (@input Op Val).
Notation output := (@output Op Val).

(** ** Possible runs *)

(** The state of each replica, the updates and queries of all clients, and all outputs so far with their senders. *)
Record world := mkworld {
  nodes : name -> @node Op Val;
  issued : list update;
  asked : list (request_id * vec);
  outputs : list (name * output) }.
Definition was_sent (w : world) (o : output) : Prop := exists i, In (i, o) (outputs w).

(** A record is lost if its number is in a gap. A timestamp inside a gap has seen a lost record. A lost member may keep
    running, and make further records: they are lost too. Without a lost member, there are no gaps. *)
Definition is_lost (w : world) (r : record) : Prop := exists i, is_skipped (gaps (nodes w i)) r = true.
Definition has_seen_lost (w : world) (t : vec) : Prop := exists i, lies_in (gaps (nodes w i)) t = true.

(** A replica has a record if it has applied it, or keeps it blocked. A record exists if some replica has it, and it is
    not lost. So the promises below treat a lost update as one that does nothing. *)
Definition has (w : world) (i : name) (r : record) : Prop := In r (history (nodes w i)) \/ In r (blocked (nodes w i)).
Definition recorded (w : world) (r : record) : Prop := (exists i, has w i r) /\ ~ is_lost w r.

(** The reaction of a replica to an input. The claim is true for [protocol], the last definition of this file, and false
    for the broken handlers of the negative controls. *)
Class handlers := react : settings -> @node Op Val -> input -> @work Op Val.
Context {H : handlers}.
Definition responds (C : settings) (w : world) (i : name) (x : input) (o : output) : Prop :=
  In o (sent (react C (nodes w i) x)).

Definition after (C : settings) (w : world) (i : name) (x : input) : world :=
  let result := react C (nodes w i) x in
  mkworld (fun j => if (fst j =? fst i) && (snd j =? snd i) then state result else nodes w j)%bool (issued w) (asked w)
    (map (pair i) (sent result) ++ outputs w).

(** A fragment [g] has the header of the message [whole], and any of its records. If it is marked complete, it also has
    the timestamp and the timestamp table of that message. *)
Definition is_fragment (g whole : gossip) : Prop :=
  g_sender g = g_sender whole /\ g_epoch g = g_epoch whole /\ g_config g = g_config whole /\
  incl (g_log g) (g_log whole) /\
  (g_complete g = true -> g_complete whole = true /\ g_ts g = g_ts whole /\ g_table g = g_table whole).

(** A sent message can arrive at any replica, at any time, any number of times, or never. So can a snapshot. The other
    inputs, such as timers, crashes, trims and the commands of operators, can occur at any time and with any content. *)
Definition arrives (w : world) (i : name) (x : input) : Prop :=
  match x with
  | Update u => In u (issued w)
  | Query c prev => In (c, prev) (asked w)
  | Gossip g =>
      exists whole, is_fragment g whole /\
        ((exists to, was_sent w (SendGossip to whole)) \/ was_sent w (SendPollReply whole))
  | Consensus from m => exists j to, fst j = from /\ In (j, SendConsensus to m) (outputs w)
  | Poll _ _ recent => forall r, In r recent -> has w i r
  | Install snapshot => was_sent w (SendSnapshot snapshot)
  | Promote reply => was_sent w (SendPollReply reply)
  | GiveUp _ | Pull _ _ | Submit _ | GossipTimer _ | ConsensusTimer | Clock _ | Trim _ | TakeSnapshot | Restart => True
  end.

(** One step of a run. Clients may send any query, and updates with any dependencies and acknowledgements. We assume
    only that each update has a new identifier, which all its copies share, and that no client poses as the leader. *)
Inductive transition (w : world) : world -> Prop :=
| issues u : ~ In (u_id u) (map u_id (issued w)) -> client (u_id u) <> leader_client ->
    transition w (mkworld (nodes w) (u :: issued w) (asked w) (outputs w))
| asks c prev : transition w (mkworld (nodes w) (issued w) ((c, prev) :: asked w) (outputs w))
| handles C i x : arrives w i x -> transition w (after C w i x).

Definition new_cluster (founders : nat) : world := mkworld (new_node founders) [] [] [].
Inductive reachable : world -> Prop :=
| initially founders : reachable (new_cluster founders)
| later w w' : reachable w -> transition w w' -> reachable w'.

(** ** Safety *)

Definition within (u v : vec) : Prop := forall k, k < width -> get u k <= get v k.

(** A member has started, and no configuration has removed it since. The other replicas are read replicas and former
    members. A member accepts updates unless it has asked to leave. *)
Definition member (w : world) (i : name) : Prop := started (nodes w i) = true /\
  forall j, epoch (config (nodes w i)) <= epoch (config (nodes w j)) -> is_listed (config (nodes w j)) i = true.
Definition accepts_updates (w : world) (i : name) : Prop := member w i /\ leave_request (nodes w i) = None.
(** The newest configuration has removed the member with entry [k] as lost, and has not closed the entry yet. *)
Definition awaits_closing (w : world) (k : nat) : Prop := exists i, is_unclosed (config (nodes w i)) k = true /\
  forall j, epoch (config (nodes w j)) <= epoch (config (nodes w i)).
(** The step from [w] to [w'] removes [i] as lost, so its entry awaits its closing. Or the entry has a new gap already,
    because a sole remaining member can close it in the same step. *)
Definition is_removed_as_lost (w w' : world) (i : name) : Prop := ~ member w' i /\ (awaits_closing w' (fst i) \/
  exists j a, In a (gaps (nodes w' j)) /\ gap_origin a = fst i /\ forall p, ~ In a (gaps (nodes w p))).
(** Request [c] belongs to a period that member [i] accepts. In epoch 0, these are the periods 0 and 1. *)
Definition in_window (w : world) (i : name) (c : request_id) : Prop :=
  is_in_window (config (nodes w i)) (fst i) (period c) = true.
(** Replica [i] may have forgotten the period of request [c]. In epoch 0, no period has ended. *)
Definition has_expired (w : world) (i : name) (c : request_id) : Prop :=
  is_live (config (nodes w i)) (period c) = false.

(** The forced updates of a history. *)
Definition forced (h : list record) : list record := filter (fun r => r_origin r =? sequencer) h.

(** A history is in causal order if each record occurs once, after all records that its dependencies cover. *)
Definition in_causal_order (w : world) (h : list record) : Prop := NoDup h /\
  forall l1 r l2 d, h = l1 ++ r :: l2 -> recorded w d -> within (r_ts d) (r_prev r) -> In d l1.

(** The result of a history, in which each update is applied once, with the first of its records. *)
Definition result (h : list record) : Val := replay [] initial_value h.

(** Record [r] has the identifier and the operation of a causal update of a client. *)
Definition is_causal_update (w : world) (r : record) : Prop :=
  exists u, In u (issued w) /\ is_forced (u_op u) = false /\ r_id r = u_id u /\ r_op r = u_op u.

(** [h] has the records that [t] covers, in causal order, and [v] is its result. It has no others, except for lost
    causal updates if [t] has seen one. *)
Definition explains (w : world) (h : list record) (v : Val) (t : vec) : Prop :=
  v = result h /\ in_causal_order w h /\ (forall r, recorded w r -> within (r_ts r) t -> In r h) /\
  forall r, In r h -> within (r_ts r) t /\ (recorded w r \/ is_lost w r /\ has_seen_lost w t /\ is_causal_update w r).

(** A service is lawful if the same records give the same result in all causal orders that agree on the order of the
    forced updates. So forced updates need not commute with each other. *)
Definition lawful (w : world) : Prop := forall h1 h2, (forall r, In r h1 -> recorded w r) ->
  (forall r, In r h1 <-> In r h2) -> in_causal_order w h1 -> in_causal_order w h2 -> forced h1 = forced h2 ->
  result h1 = result h2.

(** An event at a client: it sends an update, receives a reply, or receives the answer to a query whose identifier no
    other query has. *)
Inductive event :=
| Writes (u : update)
| IsAcknowledged (c : request_id) (t : vec)
| Reads (c : request_id) (prev : vec) (v : Val) (t : vec).
Definition takes_place (w : world) (e : event) : Prop :=
  match e with
  | Writes u => In u (issued w)
  | IsAcknowledged c t => was_sent w (Reply c t)
  | Reads c prev v t => was_sent w (Answer c v t) /\ forall p, In (c, p) (asked w) -> p = prev
  end.
(** The timestamp that the client receives in an event, and the one that it sends. *)
Definition received_ts (e : event) : vec := match e with Writes _ => [] | IsAcknowledged _ t | Reads _ _ _ t => t end.
Definition sent_ts (e : event) : vec :=
  match e with Writes u => u_prev u | IsAcknowledged _ _ => [] | Reads _ prev _ _ => prev end.
(** An update reflects record [r] if no replica applies it before [r]. An answer reflects [r] if it includes it. *)
Definition reflects (w : world) (e : event) (r : record) : Prop :=
  match e with
  | Writes u => forall i l1 x l2, history (nodes w i) = l1 ++ x :: l2 -> r_id x = u_id u -> In r l1
  | IsAcknowledged _ _ => True
  | Reads _ _ _ t => within (r_ts r) t
  end.

(** The client of request [c] has not said that it no longer waits for the reply. *)
Definition is_outstanding (w : world) (c : request_id) : Prop := client c <> leader_client /\
  forall u, In u (issued w) -> client (u_id u) = client c -> u_ack u <= serial c.
Definition query_waits (w : world) (i : name) (c : request_id) (prev : vec) : Prop :=
  In (c, prev) (waiting (nodes w i)).
(** A forced update waits for its position, and replica [i] will then reply. *)
Definition update_waits (w : world) (i : name) (c : request_id) : Prop :=
  exists u, In (u, true) (requests (nodes w i)) /\ u_id u = c.
(** The inputs after which a waiting request may be gone, so that its client must retry. *)
Definition drops (x : input) (c : request_id) : Prop :=
  match x with Restart | Install _ | Promote _ => True | GiveUp d => d = c | _ => False end.

(** Request [c] depends on a lost update. *)
Definition depends_on_lost (w : world) (c : request_id) : Prop := exists prev, has_seen_lost w prev /\
  (In (c, prev) (asked w) \/ exists u, In u (issued w) /\ u_id u = c /\ u_prev u = prev).

(** The other reasons for which replica [i] may refuse request [c] in input [x]. A member never refuses an update that
    it has recorded, until its period has ended. It never refuses a causal request whose dependencies it has applied
    just because others wait. In Rust, [log_max] is 2^32 - 1. *)
Definition may_refuse (C : settings) (w : world) (i : name) (x : input) (c : request_id) (why : refusal) : Prop :=
  let n := nodes w i in
  match x with
  | Update u =>
      c = u_id u /\ (member w i -> has_expired w i c \/ forall r, has w i r -> r_id r <> c) /\
      match why with
      | ReadOnly => ~ accepts_updates w i
      (* The update depends on updates of this member that it never made. *)
      | MissingDependency => get (replica_ts n) (fst i) < get (u_prev u) (fst i)
      (* [safe_lost_refusal] says when this reason is permitted. *)
      | LostDependency => False
      | OutsideWindow _ => ~ in_window w i c
      | Overloaded =>
          if is_forced (u_op u)
          then ~ In c (map (fun x => u_id (fst x)) (requests n)) /\ updates_max C <= length (requests n)
          else ~ within (u_prev u) (value_ts n) /\ updates_max C <= length (blocked n) \/
            log_max <= length (sendable n)
      end
  | Query d prev =>
      c = d /\ why = Overloaded /\ ~ within prev (value_ts n) /\ (forall p, ~ query_waits w i c p) /\
      queries_max C <= length (waiting n)
  | _ => False
  end.

(** The leader has made the forced record [r] on the value [v]. The record depends on all updates in that value. The
    forced ones among them, followed by [earlier], are exactly those that any replica applies before the record. *)
Definition decided_on (w : world) (r : record) (v : Val) (t : vec) (earlier : list record) : Prop :=
  exists h, explains w h v t /\ within t (r_prev r) /\
    forall i l1 l2, forced (history (nodes w i)) = l1 ++ r :: l2 -> l1 = forced h ++ earlier.
(** Record [r] belongs to the update [u] of a client. A forced one was decided on a value with its dependencies. *)
Definition stems_from (w : world) (r : record) (u : update) : Prop := r_id r = u_id u /\
  if is_forced (u_op u)
  then r_origin r = sequencer /\ exists v t earlier,
    decided_on w r v t earlier /\ within (u_prev u) t /\ r_op r = decide v (map r_op earlier) (u_op u)
  else r_origin r <> sequencer /\ r_prev r = u_prev u /\ r_op r = u_op u.
(** The leader has made record [r] by itself: a tick, which ends timeouts of the service, or a fence, which does
    nothing. *)
Definition is_made_by_leader (w : world) (r : record) : Prop :=
  client (r_id r) = leader_client /\ r_origin r = sequencer /\
  exists v t, decided_on w r v t [] /\ (fence = Some (r_op r) \/ exists timeouts, tick v timeouts = Some (r_op r)).

Record safe (w : world) : Prop := {
  (** *** Promises to clients: consistency *)
  (** Read your writes, monotonic reads, monotonic writes, writes follow reads: if a request carries the timestamp of an
      earlier reply or answer, then it reflects all records under that timestamp. *)
  safe_session : forall e e' r, takes_place w e -> takes_place w e' -> within (received_ts e) (sent_ts e') ->
    recorded w r -> within (r_ts r) (received_ts e) -> reflects w e' r;
  (** An answer is the result of the records under its timestamp, which covers the query's dependencies. While the
      query's timestamp lies inside a gap, so does the answer's: only a replica that still has the lost updates answers.
      Once a client has merged a timestamp beyond the gap, its queries no longer show the loss. *)
  safe_answer : forall c v t, was_sent w (Answer c v t) ->
    (exists prev, In (c, prev) (asked w) /\ within prev t /\ (has_seen_lost w prev -> has_seen_lost w t)) /\
    exists h, explains w h v t;
  (** A reply means that the update is recorded, under a timestamp that the reply covers. Only the reply of a
      former member can be for a lost update. *)
  safe_reply : forall i c t, In (i, Reply c t) (outputs w) ->
    (exists r, recorded w r /\ r_id r = c /\ within (r_ts r) t) \/ has_seen_lost w t /\ ~ member w i;
  (** A member has each record, even if all read replicas and former members are switched off. Only for the records of
      a lost member is this open, until its entry is closed. *)
  safe_kept : forall r, recorded w r -> (exists i, member w i /\ has w i r) \/ awaits_closing w (r_origin r);
  (** A record that a member has is not lost. So a lost record never comes back, although a former member or a read
      replica may still have it. *)
  safe_lost : forall i, member w i ->
    (forall r, has w i r -> ~ is_lost w r) /\ ~ has_seen_lost w (value_ts (nodes w i));
  (** A replica that has passed a gap answers no query that depends on a lost update. *)
  safe_lost_query : forall C i c prev, lies_in (gaps (nodes w i)) prev = true ->
    sent (react C (nodes w i) (Query c prev)) = [Refusal c LostDependency] /\ ~ query_waits w i c prev;
  (** Nor does it accept such an update from a client. *)
  safe_lost_update : forall C i u, lies_in (gaps (nodes w i)) (u_prev u) = true ->
    state (react C (nodes w i) (Update u)) = nodes w i;

  (** *** Promises to clients: availability *)
  (** A causal update whose dependencies are applied gets its reply at once, whatever consensus does. *)
  safe_update : forall C i u, accepts_updates w i -> in_window w i (u_id u) -> is_forced (u_op u) = false ->
    is_outstanding w (u_id u) -> within (u_prev u) (value_ts (nodes w i)) -> ~ has_seen_lost w (u_prev u) ->
    length (sendable (nodes w i)) < log_max -> exists t, responds C w i (Update u) (Reply (u_id u) t);
  (** Each causal update, and each retry of it, gets a reply or a refusal. *)
  safe_update_response : forall C i u, is_forced (u_op u) = false -> is_outstanding w (u_id u) ->
    (exists t, responds C w i (Update u) (Reply (u_id u) t)) \/
      exists why, responds C w i (Update u) (Refusal (u_id u) why);
  (** A forced update is refused, or waits until it gets its reply. Apart from [drops], the wait ends earlier only if
      the period of the update ends, or the replica leaves. *)
  safe_forced_response : forall C i x u, arrives w i x -> is_outstanding w (u_id u) ->
    x = Update u \/ update_waits w i (u_id u) /\ ~ drops x (u_id u) ->
    let c := u_id u in let w' := after C w i x in
    (exists t, responds C w i x (Reply c t)) \/ (exists why, responds C w i x (Refusal c why)) \/ update_waits w' i c \/
    has_expired w' i c \/ ~ member w' i;
  (** A query whose dependencies are applied gets its answer at once, also at a read replica. *)
  safe_query : forall C i c prev, within prev (value_ts (nodes w i)) -> ~ has_seen_lost w prev ->
    exists v t, responds C w i (Query c prev) (Answer c v t);
  (** Each query is answered, is refused, or waits. *)
  safe_query_response : forall C i c prev, (exists v t, responds C w i (Query c prev) (Answer c v t)) \/
    (exists why, responds C w i (Query c prev) (Refusal c why)) \/ query_waits (after C w i (Query c prev)) i c prev;
  (** A query waits only until its dependencies are applied, and then it is answered. Apart from [drops], only a query
      with the same identifier ends the wait earlier. *)
  safe_waiting : forall i c prev, query_waits w i c prev -> ~ within prev (value_ts (nodes w i)) /\
    forall C x, drops x c \/ (exists p, x = Query c p) \/
      query_waits (after C w i x) i c prev \/ (exists v t, responds C w i x (Answer c v t)) \/
      responds C w i x (Refusal c LostDependency);
  (** Each refusal has a permitted reason. *)
  safe_refusal : forall C i x c why, responds C w i x (Refusal c why) ->
    why = LostDependency \/ may_refuse C w i x c why;
  (** A replica gives the reason [LostDependency] only to a request that depends on a lost update. *)
  safe_lost_refusal : forall c, was_sent w (Refusal c LostDependency) -> depends_on_lost w c;

  (** *** The values of replicas, including read replicas and former members *)
  (** Causal order: a value is the result of its history, with each update at most once, as if the replica had never
      forgotten anything. *)
  safe_value : forall i, explains w (history (nodes w i)) (value (nodes w i)) (value_ts (nodes w i));
  (** No step undoes an update, not even a crash. Only a snapshot replaces a history. It may take any records from a
      read replica, but it takes from a member only lost records. *)
  safe_progress : forall C i x, arrives w i x -> let w' := after C w i x in
    ((exists snapshot, x = Install snapshot) \/ exists l, history (nodes w' i) = history (nodes w i) ++ l) /\
    (started (nodes w i) = true -> started (nodes w' i) = true /\
      forall r, ~ is_lost w r ->
        (In r (history (nodes w i)) -> In r (history (nodes w' i))) /\ (has w i r -> has w' i r));
  (** Each record stems from a client, or is one that the service lets the leader make. *)
  safe_record : forall i r, has w i r -> (exists u, In u (issued w) /\ stems_from w r u) \/ is_made_by_leader w r;
  (** One order: for any two replicas, the forced updates that one has applied are a prefix of the other's. *)
  safe_order : forall i j, let of i := forced (history (nodes w i)) in exists l, of i = of j ++ l \/ of j = of i ++ l;
  (** One outcome: a forced update has only one record, in whichever epoch it is retried. *)
  safe_outcome : forall r r', recorded w r -> recorded w r' -> r_origin r = sequencer -> r_id r = r_id r' -> r = r';
  (** No number is used twice, even if a new member has the entry of a former or a lost one. *)
  safe_number : forall i j r r', has w i r -> has w j r' -> r_origin r = r_origin r' -> r_seq r = r_seq r' -> r = r';
  (** If the service is lawful, replicas with equal value timestamps have equal values. *)
  safe_agreement : lawful w -> forall i j, ~ has_seen_lost w (value_ts (nodes w i)) ->
    within (value_ts (nodes w i)) (value_ts (nodes w j)) -> within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
    value (nodes w i) = value (nodes w j);

  (** *** Configurations, logs and tables *)
  (** A member accepts updates until it gets a command to leave, or is removed as lost. *)
  safe_membership : forall C i j x, arrives w j x -> accepts_updates w i -> accepts_updates (after C w j x) i \/
    is_removed_as_lost w (after C w j x) i \/
    j = i /\ exists c held, requested c = Leave (fst i) held /\ (x = Submit c \/ x = Consensus (fst i) (Command c));
  (** Each epoch has one configuration. *)
  safe_configuration : forall i j, epoch (config (nodes w i)) = epoch (config (nodes w j)) ->
    config (nodes w i) = config (nodes w j);
  (** A record leaves a log only when all members have it, or by a trim within the cut. The cut of epoch 0 is empty. *)
  safe_log : forall i j r, member w j -> In r (history (nodes w i)) -> ~ In r (applied (nodes w i)) ->
    has w j r \/ r_seq r <= get (cut (config (nodes w i))) (r_origin r);
  (** A member that lacks a record of another member finds it in that member's log, or gets it with its snapshot. *)
  safe_catch_up : forall C i j r, member w i -> member w j -> has w j r -> ~ has w i r ->
    In r (sendable (nodes w j)) \/ has (after C w i (Install (nodes w j))) i r;
  (** If an update has left the executed operation table, then all its records are applied here, and no member records
      it or tries to order it again. *)
  safe_table : forall i r, In r (history (nodes w i)) -> ~ In (r_id r) (map fst (executed (nodes w i))) ->
    (forall r', recorded w r' -> r_id r' = r_id r -> In r' (history (nodes w i))) /\
    forall C j u, member w j -> u_id u = r_id r -> state (react C (nodes w j) (Update u)) = nodes w j }.

(** ** Convergence in infinite runs *)

Definition is_run (run : nat -> world) : Prop :=
  reachable (run 0) /\ forall t, transition (run t) (run (S t)) \/ run (S t) = run t.

(** The gossip [g] has the next record or gap of some origin, for a replica with the timestamp [held]. *)
Definition has_next (g : gossip) (held : vec) : Prop :=
  (exists r, In r (g_log g) /\ r_seq r <= get (g_ts g) (r_origin r) /\ r_seq r = S (get held (r_origin r))) \/
  exists h a, g_config g = Some h /\ In a (last_gaps h) /\ gap_last a = get held (gap_origin a).

(** Input [x] lets replica [j] profit from the gossip [whole]. It is the whole message, or a fragment with the next
    record or gap that [j] needs. If the sender has trimmed records that [j] lacks, it may be a snapshot that is not
    older than the message. *)
Definition delivers (w : world) (j : name) (whole : gossip) (x : input) : Prop :=
  let held := replica_ts (nodes w j) in
  match x with
  | Gossip g =>
      g = whole /\ within (g_trimmed whole) held \/
      is_fragment g whole /\ within (g_ts g) (g_ts whole) /\ has_next g held
  | Install snapshot => ~ within (g_trimmed whole) held /\ g_epoch whole <= epoch (config snapshot) /\ arrives w j x
  | _ => False
  end.

(** The gossip timer of each member fires infinitely often for each other member that it knows. Then the member sends
    nothing, or its message is delivered. Nothing is assumed about consensus. *)
Definition fair (run : nat -> world) : Prop := forall i j t, i <> j ->
  (forall t', t <= t' -> member (run t') i /\ member (run t') j /\ is_listed (config (nodes (run t') i)) j = true) ->
  exists t1 C, t <= t1 /\ In (fst j) (partners C) /\ run (S t1) = after C (run t1) i (GossipTimer (fst j)) /\
    let said := sent (react C (nodes (run t1) i) (GossipTimer (fst j))) in
    said = [] \/ exists whole t2 D x, In (SendGossip (fst j) whole) said /\ t1 < t2 /\ delivers (run t2) j whole x /\
      run (S t2) = after D (run t2) j x.

(** After time [t0], no record is created, no member starts or leaves, and the entries of lost members are closed.
    Renewals, trims and crashes may go on, and a lost member may do anything. *)
Definition quiet (run : nat -> world) (t0 : nat) : Prop := forall t, t0 <= t ->
  (forall r, recorded (run t) r -> recorded (run t0) r) /\ (forall i, member (run t) i <-> member (run t0) i) /\
  forall k, ~ awaits_closing (run t) k.

(** Clients are honest if they build their dependencies only by merging timestamps that replicas have sent, and never
    depend on a forced update that does not exist. In epoch 0, the first condition suffices. Later, a member that sees
    such a dependency may raise its barrier: it makes its next updates wait for that forced update too. Its replies
    would then make the dependency look honest. *)
Definition honest (w : world) : Prop := forall u, In u (issued w) ->
  (forall k, k < width -> get (u_prev u) k = 0 \/
    exists c t, (was_sent w (Reply c t) \/ exists v, was_sent w (Answer c v t)) /\
      within t (u_prev u) /\ get t k = get (u_prev u) k) /\
  ((forall i, epoch (config (nodes w i)) = 0) \/ exists i, get (u_prev u) sequencer <= ordered (nodes w i)).

(** All members have equal value timestamps. Each has all records, and has applied the forced ones. If clients were
    honest, it has also applied the causal ones. *)
Definition converged (w : world) : Prop := forall i, member w i ->
  (forall j, member w j -> within (value_ts (nodes w i)) (value_ts (nodes w j))) /\
  forall r, recorded w r -> has w i r /\ (r_origin r = sequencer \/ honest w -> In r (history (nodes w i))).

(** The replicas can get from one world to the other without any new request from a client. *)
Inductive leads_to (w : world) : world -> Prop :=
| stays : leads_to w w
| steps C i x w' : arrives w i x -> leads_to (after C w i x) w' -> leads_to w w'.

(** No reconfiguration is under way. All members of [g] have started and have entered it. They are in its newest period,
    and none has asked to leave or has voted for the next configuration. *)
Definition rests_in (w : world) (g : configuration) : Prop := unclosed g = [] /\ forall i, is_listed g i = true ->
  started (nodes w i) = true /\ config (nodes w i) = g /\ own_period (entry_of g (fst i)) = newest_period g /\
  leave_request (nodes w i) = None /\ forall b h, accepted (nodes w i) <> Some (b, NextConfiguration h).

(** The runs in which operators submit only [allowed] commands. *)
Inductive submits_only (allowed : command -> Prop) (founders : nat) : world -> Prop :=
| as_founded : submits_only allowed founders (new_cluster founders)
| with_requests w updates queries : submits_only allowed founders w ->
    submits_only allowed founders (mkworld (nodes w) updates queries (outputs w))
| with_input w C i x : submits_only allowed founders w -> arrives w i x -> (forall c, x = Submit c -> allowed c) ->
    submits_only allowed founders (after C w i x).
(** The runs in which nobody submits a command. *)
Definition undisturbed : nat -> world -> Prop := submits_only (fun _ => False).

(** ** The claim *)
Record claim : Prop := {
  safety : forall w, reachable w -> safe w;
  (** Without commands, a cluster stays in epoch 0. So no replica can free itself from its promises. *)
  stability : forall founders w, undisturbed founders w ->
    rests_in w (founding founders) /\ forall i, config (nodes w i) = founding founders;
  (** Only an operator's command [RemoveLost k] can lose a member with entry [k], or its records. Without it, this entry
      never awaits its closing and has no gap, so that none of the exceptions for lost members applies to it. *)
  no_loss : forall founders w k, submits_only (fun c => requested c <> RemoveLost k) founders w ->
    forall i, is_unclosed (config (nodes w i)) k = false /\ forall a, In a (gaps (nodes w i)) -> gap_origin a <> k;
  convergence : forall run t0, is_run run -> fair run -> quiet run t0 ->
    exists t1, forall t, t1 <= t -> converged (run t);
  (** Once all entries are closed, some run meets all assumptions of [convergence], and keeps all members. *)
  fair_runs : forall w, reachable w -> (forall k, ~ awaits_closing w k) ->
    exists run t0, run 0 = w /\ is_run run /\ fair run /\ quiet run t0 /\ forall i, member w i -> member (run t0) i;
  (** Between reconfigurations, consensus is never stuck: a forced update whose dependencies a member has applied can
      still get its reply. The steps that lead there choose their settings and may include restarts. A fair run need
      not take them. *)
  no_dead_end : forall w i u, reachable w -> member w i -> rests_in w (config (nodes w i)) -> In u (issued w) ->
    is_forced (u_op u) = true -> is_outstanding w (u_id u) -> period (u_id u) = newest_period (config (nodes w i)) ->
    within (u_prev u) (value_ts (nodes w i)) -> ~ has_seen_lost w (u_prev u) ->
    exists w' t, leads_to w w' /\ was_sent w' (Reply (u_id u) t) }.
End Claim.

(** The handlers that are proved, extracted and compared with the Rust code. *)
Global Instance protocol {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val} : @handlers Op Val := handle.
