(** The four session guarantees (Terry et al., 1994), for the calls and results that applications see, and
    convergence without a premise about the timestamps of clients.

    Any number of front ends use a cluster that runs as [Claim] describes. Only they send updates and queries. Each
    request, response and message between clients can arrive at any time, any number of times, or never. Applications
    may call and cancel at any time, and front ends may restart. [SessionHolds.sessions_hold] is the proof.

    The guarantees say that each call reflects its [past]: the results that its application had received when the call
    left the outbox, and those that others had received before they sent it a message. An update without a result, for
    example a cancelled one, is in no past: it may take effect at any later time, or never.

    If a member is lost, the updates that it has not passed on are lost with it, even if it has acknowledged them. A
    call still reflects each update of its past that has [survived], even one that depends on a lost update. A result
    [stands] unless its timestamp lies in the gap of a lost member. Otherwise an acknowledged update may be lost, and an
    answer may show lost updates beside the surviving ones. Without a loss, every result stands. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node Claim FrontEnd.

Section SessionClaim.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).
Notation record := (@record Op).
Notation request := (@request Op).
Notation client_state := (@client_state Op).
Notation client_message := (@client_message Op).
Notation effect := (@effect Op).
Notation client_input := (@client_input Op Val).
Notation client_event := (@client_event Val).

(** The front end. The claim is true for [handle_client], and false for the broken ones of the negative controls. *)
Variable handler : front_end -> client_state -> client_input -> @reaction Op Val.

(** ** Possible runs *)

(** The fields [seen], [past] and [news] list results. They serve only to state the claim: no handler reads them. *)
Record session := mksession { setup : front_end; variables : client_state; seen : list client_event }.
(** A call that has left the outbox. A message to another client does not use up its number. *)
Record call := mkcall { caller : front_end; call_number : nat; call_request : request; past : list client_event }.
Record letter := mkletter { addressee : nat; letter_ts : vec; letter_body : nat; news : list client_event }.

(** The cluster, the session of each client, and everything that front ends have sent or returned so far. *)
Record system := mksystem {
  cluster : world;
  sessions : nat -> session;
  wire : list client_message;
  letters : list letter;
  calls : list call;
  results : list client_event }.

(** Hands a message to the network. It already has any copy of an update: see [session_copies]. *)
Definition post (m : client_message) (w : world) : world :=
  match m with
  | UpdateMessage u =>
      if has_id (u_id u) (map u_id (issued w)) then w else mkworld (nodes w) (u :: issued w) (asked w) (outputs w)
  | QueryMessage c prev => mkworld (nodes w) (issued w) ((c, prev) :: asked w) (outputs w)
  end.

(** Input [x] can reach client [c], and tells it of the results [heard] of other clients. *)
Definition reaches (y : system) (c : nat) (x : client_input) (heard : list client_event) : Prop :=
  match x with
  | UpdateReply id t => was_sent (cluster y) (Reply id t) /\ heard = []
  | QueryReply id v t => was_sent (cluster y) (Answer id v t) /\ heard = []
  | Tell t body => In (mkletter c t body heard) (letters y)
  | _ => heard = []  (* even a refusal that no replica has sent *)
  end.

Definition messages_in (l : list effect) : list client_message :=
  flat_map (fun o => match o with Send _ m => [m] | _ => [] end) l.
Definition letters_in (known : list client_event) (l : list effect) : list letter :=
  flat_map (fun o => match o with SendTell to t body => [mkletter to t body known] | _ => [] end) l.
Definition calls_in (f : front_end) (known : list client_event) (l : list effect) : list call :=
  flat_map (fun o => match o with Begins number r => [mkcall f number r known] | _ => [] end) l.
Definition replace (c : nat) (new : session) (y : system) : nat -> session :=
  fun d => if d =? c then new else sessions y d.

Definition after_client (y : system) (c : nat) (x : client_input) (heard : list client_event) : system :=
  let f := setup (sessions y c) in
  let k := handler f (variables (sessions y c)) x in
  let known := events k ++ heard ++ seen (sessions y c) in
  mksystem (fold_right post (cluster y) (messages_in (effects k))) (replace c (mksession f (new_state k) known) y)
    (messages_in (effects k) ++ wire y) (letters_in known (effects k) ++ letters y)
    (calls_in f known (effects k) ++ calls y) (events k ++ results y).
Definition with_cluster (y : system) (w : world) : system :=
  mksystem w (sessions y) (wire y) (letters y) (calls y) (results y).

(** A new incarnation has seen nothing, unless it gets the timestamp of a session, which may be its own old one. *)
Definition new_session (f : front_end) (source : option session) : session :=
  match source with
  | Some old => mksession f (resume f (client_ts (variables old)) 0) (seen old)
  | None => mksession f (resume f [] 0) []
  end.
Definition first_unused (s : session) : nat := serial_of (setup s) (next_number (variables s)).

(** We assume that clients have different identifiers, that none poses as the leader, and that each incarnation is
    later than the one before. A restart that keeps the whole state needs no step, because timers fire at any time. *)
Inductive system_step (y : system) : system -> Prop :=
| replica_handles C i x : arrives (cluster y) i x -> system_step y (with_cluster y (after C (cluster y) i x))
| client_handles c x heard : c <> leader_client -> reaches y c x heard -> system_step y (after_client y c x heard)
| client_restarts f source : first_unused (sessions y (client_id f)) <= incarnation f ->
    system_step y (mksystem (cluster y) (replace (client_id f) (new_session f (option_map (sessions y) source)) y)
      (wire y) (letters y) (calls y) (results y)).

Definition new_system (founders : nat) (setups : nat -> front_end) : system :=
  mksystem (new_cluster founders) (fun c => new_session (setups c) None) [] [] [] [].
Inductive possible : system -> Prop :=
| at_first founders setups : (forall c, client_id (setups c) = c) -> possible (new_system founders setups)
| afterwards y y' : possible y -> system_step y y' -> possible y'.

(** An infinite run, which may pause. In one step, a front end may send no request or several. *)
Definition is_system_run (run : nat -> system) : Prop :=
  possible (run 0) /\ forall t, system_step (run t) (run (S t)) \/ run (S t) = run t.
Definition clusters (run : nat -> system) (t : nat) : world := cluster (run t).

(** ** The guarantees *)

Definition is_tell (r : request) : bool := match r with RequestTell _ _ => true | _ => false end.
(** [id] identifies the update or query [k], in any period. An update that is relabelled has one identifier for each
    period, and can take effect once in each. All of them reflect its past, and a reply names one that took effect. *)
Definition identifies (id : request_id) (k : call) : Prop := is_tell (call_request k) = false /\
  client id = client_id (caller k) /\ serial id = serial_of (caller k) (call_number k).
Definition is_result_of (id : request_id) (e : client_event) : Prop :=
  match e with Acknowledged c _ | Answered c _ _ => c = id | Told _ => False end.

(** The timestamp [t] of a result lies in no gap, so it counts no lost update. *)
Definition stands (y : system) (t : vec) : Prop := ~ has_seen_lost (cluster y) t.
(** The update [id] has a record under [t] that is not lost. *)
Definition survived (y : system) (id : request_id) (t : vec) : Prop :=
  exists r, recorded (cluster y) r /\ r_id r = id /\ within (r_ts r) t.

Section Guarantees.
Variable y : system.

(** The answer [e] includes the record [r], which is not lost. [answers_explained] says what this means for its value. *)
Definition includes (e : client_event) (r : record) : Prop :=
  match e with Answered _ _ t => recorded (cluster y) r /\ within (r_ts r) t | _ => False end.

(** In the history [h], each update comes after the updates that were acknowledged in its past. *)
Definition monotonic_writes (h : list record) : Prop := forall k l1 r l2 id t, In k (calls y) -> h = l1 ++ r :: l2 ->
  identifies (r_id r) k -> In (Acknowledged id t) (past k) -> survived y id t -> In id (map r_id l1).
(** It also comes after all that the answers in its past include. *)
Definition writes_follow_reads (h : list record) : Prop := forall k l1 r l2 e d, In k (calls y) ->
  h = l1 ++ r :: l2 -> identifies (r_id r) k -> In e (past k) -> includes e d -> In d l1.

Record session_guarantees : Prop := {
  (** An answer is the result of the records that it includes, in an order that keeps both guarantees for writes. *)
  answers_explained : forall id v t, In (Answered id v t) (results y) -> stands y t -> exists h, v = result h /\
    NoDup h /\ (forall r, In r h <-> includes (Answered id v t) r) /\ monotonic_writes h /\ writes_follow_reads h;
  (** An answer that does not stand is the result of these records and of lost ones, in causal order. *)
  answers_with_losses : forall id v t, In (Answered id v t) (results y) -> exists h, explains (cluster y) h v t;
  (** An answer includes each update that was acknowledged in the past of its query. *)
  read_your_writes : forall k id v t id' t', In k (calls y) -> In (Answered id v t) (results y) -> identifies id k ->
    In (Acknowledged id' t') (past k) -> survived y id' t' -> exists r, r_id r = id' /\ includes (Answered id v t) r;
  (** It also includes all that the answers in that past include. *)
  monotonic_reads : forall k id v t e r, In k (calls y) -> In (Answered id v t) (results y) -> identifies id k ->
    In e (past k) -> includes e r -> includes (Answered id v t) r;
  (** Each replica applies updates in an order that keeps both guarantees for writes. *)
  ordered_writes : forall i, let h := history (nodes (cluster y) i) in monotonic_writes h /\ writes_follow_reads h }.
End Guarantees.

(** The outbox with the change that the application asks for in [x]. *)
Definition queue_after (x : client_input) (l : list request) : list request :=
  match x with Request r => l ++ [r] | CancelQueued index => without_index index l | Resume => [] | _ => l end.

Record session_claim : Prop := {
  session_consistency : forall y, possible y -> session_guarantees y;
  session_survival : forall y id t, possible y -> In (Acknowledged id t) (results y) -> stands y t -> survived y id t;
  (** Each update has the identifier and the operation of a call, and each result has the identifier of a call. *)
  session_updates : forall y u, possible y -> In u (issued (cluster y)) -> exists k, In k (calls y) /\
    identifies (u_id u) k /\ (call_request k = RequestUpdate (u_op u) \/ call_request k = RequestIndependent (u_op u));
  session_results : forall y e id, possible y -> In e (results y) -> is_result_of id e ->
    exists k, In k (calls y) /\ identifies id k;
  session_past : forall y k, possible y -> In k (calls y) -> incl (past k) (results y);
  (** Calls leave the outbox in the order in which the application has made them. *)
  session_queue : forall f s x, let k := handler f s x in
    queue_after x (outbox s) = map call_request (calls_in f [] (effects k)) ++ outbox (new_state k);
  (** An application need not wait for results. If an earlier request of the same incarnation ever gets a result, then
      this result is in the past of the call, unless the call is independent or the front end is shared. *)
  session_order : forall y k id e, possible y -> In k (calls y) -> is_independent (caller k) (call_request k) = false ->
    In e (results y) -> is_result_of id e -> client id = client_id (caller k) ->
    incarnation (caller k) <= serial id < serial_of (caller k) (call_number k) -> In e (past k);
  (** All that [Claim] promises holds for the cluster, because all copies and retries of an update are equal. *)
  session_cluster : forall y, possible y -> reachable (cluster y);
  session_copies : forall y u, possible y -> (In (UpdateMessage u) (wire y) <-> In u (issued (cluster y)));
  (** Front ends never make up a dependency, even if members are lost. *)
  session_honest : forall y, possible y -> honest (cluster y);
  (** So if gossip is fair and updates stop, each member applies every update that is recorded and not lost. *)
  session_convergence : forall run t0, is_system_run run -> fair (clusters run) -> quiet (clusters run) t0 ->
    exists t1, forall t, t1 <= t -> let w := cluster (run t) in
      converged w /\ forall i r, member w i -> recorded w r -> In r (history (nodes w i));
  (** Once the entries of lost members are closed, some run meets these assumptions, and keeps all members. *)
  session_fair_runs : forall y, possible y -> (forall k, ~ awaits_closing (cluster y) k) ->
    exists run t0, run 0 = y /\ is_system_run run /\ fair (clusters run) /\ quiet (clusters run) t0 /\
      forall i, member (cluster y) i -> member (cluster (run t0)) i }.
End SessionClaim.
