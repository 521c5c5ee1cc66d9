(** The front end, through which a client makes its requests. It mirrors src/causal/front_end.rs and label.rs.

    Rust orders the requests of a client by pairs of an incarnation and a number. Here an incarnation is represented by
    its first serial number, so the pair becomes a sum. Rust's identifiers have no period: the front end ignores the
    period in a response, and gives each query the period 0. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node.

(** The constants of a front end. *)
Record front_end := mkfront_end {
  client_id : nat;
  incarnation : nat;          (* the serial number of its request 0 *)
  replica_count : nat;        (* the number of entries in its membership *)
  known_members : list nat;   (* the entries that have a member *)
  home : option nat;          (* the first replica that it uses, or [None] if it leaves the choice to the runtime *)
  copies : nat;               (* how many replicas get each update at once *)
  is_shared : bool;           (* whether several threads share it, so that no request waits for another *)
  in_flight_max : nat }.

Inductive destination := ToReplica (entry : nat) | AnyMember | AnyReplica.

Section FrontEnd.
Context {Op Val : Type} {P : Params Op Val}.

(** An independent update does not wait for the results of earlier requests. A query reads the whole value. *)
Inductive request :=
| RequestUpdate (o : Op) | RequestIndependent (o : Op) | RequestQuery | RequestTell (to body : nat).

(** A request that is sent and not yet answered. *)
Record flight := mkflight { f_request : request; f_prev : vec; f_acknowledged : nat; f_period : nat }.

Record client_state := mkclient_state {
  client_ts : vec;                      (* everything that the client has seen *)
  next_number : nat;
  outbox : list request;                (* the requests that wait, oldest first *)
  open_requests : list (nat * flight);  (* Rust's [in_flight], by ascending number *)
  contact : nat;                        (* the replica for the next request *)
  label : nat }.                        (* the period of the next update *)

Inductive client_input :=
| Request (r : request)
| CancelQueued (index : nat)
| CancelInFlight (number : nat)
| RetryTimer (number : nat)
| UpdateReply (c : request_id) (t : vec)
| QueryReply (c : request_id) (v : Val) (t : vec)
| Refused (c : request_id) (why : refusal)
| Tell (t : vec) (body : nat)
| LearnPeriod (p : nat)          (* Rust's [on_period] *)
| Relabel (number : nat)         (* Rust's [renew], after which the runtime sends the message *)
| Resume.                        (* a restart that keeps only the timestamp and the next number *)

(** What the application receives. *)
Inductive client_event :=
| Acknowledged (c : request_id) (t : vec) | Answered (c : request_id) (v : Val) (t : vec) | Told (body : nat).

Inductive client_message := UpdateMessage (u : @update Op) | QueryMessage (c : request_id) (prev : vec).
Inductive effect :=
| Send (to : destination) (m : client_message)
| SendTell (to : nat) (t : vec) (body : nat)
| StartTimer (number : nat)
| CancelTimer (number : nat)
| Begins (number : nat) (r : request).  (* [r] leaves the outbox. Only the theorems read this *)

Record reaction := mkreaction { new_state : client_state; events : list client_event; effects : list effect }.

Definition set_outbox (l : list request) (s : client_state) : client_state :=
  mkclient_state (client_ts s) (next_number s) l (open_requests s) (contact s) (label s).
Definition set_open (l : list (nat * flight)) (s : client_state) : client_state :=
  mkclient_state (client_ts s) (next_number s) (outbox s) l (contact s) (label s).
Definition set_contact (i : nat) (s : client_state) : client_state :=
  mkclient_state (client_ts s) (next_number s) (outbox s) (open_requests s) i (label s).
Definition set_label (p : nat) (s : client_state) : client_state :=
  mkclient_state (client_ts s) (next_number s) (outbox s) (open_requests s) (contact s) p.
Definition merge_ts (t : vec) (s : client_state) : client_state :=
  mkclient_state (vmax width (client_ts s) t) (next_number s) (outbox s) (open_requests s) (contact s) (label s).
Definition with_period (p : nat) (x : flight) : flight := mkflight (f_request x) (f_prev x) (f_acknowledged x) p.

Fixpoint find_flight (number : nat) (l : list (nat * flight)) : option flight :=
  match l with [] => None | p :: l => if fst p =? number then Some (snd p) else find_flight number l end.
Definition without_index (index : nat) (l : list request) : list request := firstn index l ++ skipn (S index) l.

Variable f : front_end.

Definition serial_of (number : nat) : nat := incarnation f + number.
Definition number_of (c : request_id) : nat := serial c - incarnation f.
Definition is_mine (c : request_id) : bool := (client c =? client_id f) && (incarnation f <=? serial c).
Definition is_independent (r : request) : bool :=
  is_shared f || match r with RequestIndependent _ => true | _ => false end.

Definition resume (t : vec) (next : nat) : client_state :=
  mkclient_state t next [] [] (match home f with Some i => i | None => 0 end) 0.

(** ** Sending *)

Fixpoint member_after (i steps : nat) : nat :=
  match steps with
  | 0 => i
  | S steps =>
      let following := map (fun n => (i + n) mod replica_count f) (seq 1 (replica_count f)) in
      member_after (match find (fun j => has_entry j (known_members f)) following with Some j => j | None => i end)
        steps
  end.

Definition message_of (number : nat) (x : flight) : client_message :=
  match f_request x with
  | RequestUpdate o | RequestIndependent o =>
      UpdateMessage (mkupdate (mkid (client_id f) (f_period x) (serial_of number)) (f_acknowledged x) (f_prev x) o)
  | _ => QueryMessage (mkid (client_id f) 0 (serial_of number)) (f_prev x)
  end.

Definition destination_of (m : client_message) (first copy : nat) : destination :=
  match home f, m with
  | Some _, _ => ToReplica (member_after first copy)
  | None, UpdateMessage _ => AnyMember
  | None, QueryMessage _ _ => AnyReplica
  end.

Definition transmit (s : client_state) (number : nat) (x : flight) (count : nat) : list effect :=
  let m := message_of number x in
  let count := match m with UpdateMessage _ => count | QueryMessage _ _ => 1 end in
  map (fun copy => Send (destination_of m (contact s) copy) m) (seq 0 count) ++ [StartTimer number].

(** Numbers a request, fixes its dependencies, and sends it for the first time. *)
Definition send_first (r : request) (s : client_state) : client_state * list effect :=
  let number := next_number s in
  let oldest := match open_requests s with p :: _ => fst p | [] => number end in
  let x := mkflight r (client_ts s) (serial_of oldest) (label s) in
  (mkclient_state (client_ts s) (S number) (outbox s) (open_requests s ++ [(number, x)]) (contact s) (label s),
   Begins number r :: transmit s number x (copies f)).

Definition send_request (r : request) (s : client_state) : client_state * list effect :=
  match r with
  | RequestTell to body => (s, [Begins (next_number s) r; SendTell to (client_ts s) body])
  | _ => send_first r s
  end.

Definition must_wait (r : request) (s : client_state) : bool :=
  let count := length (open_requests s) in (in_flight_max f <=? count) || ((0 <? count) && negb (is_independent r)).

(** Sends the requests of [queue] up to the first that must wait. The rest becomes the outbox. *)
Fixpoint send_queued (queue : list request) (s : client_state) : client_state * list effect :=
  match queue with
  | [] => (set_outbox [] s, [])
  | r :: rest =>
      if must_wait r s then (set_outbox queue s, []) else
      let first := send_request r s in
      let others := send_queued rest (fst first) in (fst others, snd first ++ snd others)
  end.

(** Ends a step that has produced the events [told], and has stopped the timers of the requests [finished]. *)
Definition send_next (s : client_state) (told : list client_event) (finished : list nat) : reaction :=
  let k := send_queued (outbox s) s in mkreaction (fst k) told (map CancelTimer finished ++ snd k).
Definition silently (s : client_state) : reaction := mkreaction s [] [].

Definition retry (number count : nat) (s : client_state) : reaction :=
  match find_flight number (open_requests s) with
  | Some x => let s := set_contact (member_after (contact s) 1) s in mkreaction s [] (transmit s number x count)
  | None => silently s
  end.

(** Moves an open request to the current period, and sends it again. *)
Definition renew (number : nat) (s : client_state) : reaction :=
  match find_flight number (open_requests s) with
  | Some x =>
      let m := message_of number (with_period (label s) x) in
      let relabel p := if fst p =? number then (fst p, with_period (label s) (snd p)) else p in
      mkreaction (set_open (map relabel (open_requests s)) s) [] [Send (destination_of m (contact s) 0) m]
  | None => silently s
  end.

(** ** Receiving *)

Definition is_open (number : nat) (s : client_state) : bool :=
  match find_flight number (open_requests s) with Some _ => true | None => false end.
Definition complete (number : nat) (s : client_state) : client_state :=
  set_open (filter (fun p => negb (fst p =? number)) (open_requests s)) s.

(** The timestamp of a late reply is merged too, because a second replica may have recorded the update. *)
Definition on_update_reply (c : request_id) (t : vec) (s : client_state) : reaction :=
  if negb (is_mine c) then silently s
  else if is_open (number_of c) s
  then send_next (complete (number_of c) (merge_ts t s)) [Acknowledged c t] [number_of c]
  else silently (merge_ts t s).

Definition on_query_reply (c : request_id) (v : Val) (t : vec) (s : client_state) : reaction :=
  if is_mine c && is_open (number_of c) s
  then send_next (complete (number_of c) (merge_ts t s)) [Answered c v t] [number_of c] else silently s.

Definition on_refused (c : request_id) (why : refusal) (s : client_state) : reaction :=
  if negb (is_mine c) then silently s else
  match why with
  | ReadOnly => retry (number_of c) 1 s
  | OutsideWindow p => silently (set_label p s)
  | MissingDependency | LostDependency | Overloaded => silently s
  end.

Definition handle_client (s : client_state) (x : client_input) : reaction :=
  match x with
  | Request r => send_next (set_outbox (outbox s ++ [r]) s) [] []
  | CancelQueued index => send_next (set_outbox (without_index index (outbox s)) s) [] []
  | CancelInFlight number => send_next (complete number s) [] (if is_open number s then [number] else [])
  | RetryTimer number => retry number (copies f) s
  | UpdateReply c t => on_update_reply c t s
  | QueryReply c v t => on_query_reply c v t s
  | Refused c why => on_refused c why s
  | Tell t body => mkreaction (merge_ts t s) [Told body] []
  | LearnPeriod p => silently (set_label (Nat.max (label s) p) s)
  | Relabel number => renew number s
  | Resume => silently (resume (client_ts s) (next_number s))
  end.
End FrontEnd.
