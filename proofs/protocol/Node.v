(** The whole state of a replica, its messages, and the changes of its durable part, as in src/node/ and
    src/ordered/paxos/. [Handlers] has the functions that use them. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration.

(** The service says which operations are forced. [decide] turns such an operation into the one that all replicas
    apply, given a value and the earlier decisions of the same proposal. A leader makes two kinds of forced update by
    itself: a [tick] ends the timeouts that are due, which a number stands for, and a [fence] does nothing. *)
Class Forcing (Op Val : Type) := {
  is_forced : Op -> bool;
  decide : Val -> list Op -> Op -> Op;
  tick : Val -> nat -> option Op;
  fence : option Op }.
(** The client in the identifiers of ticks and fences. *)
Definition leader_client : nat := 0.

(** The settings of a replica. They may differ from one input to the next. *)
Record settings := mksettings {
  partners : list nat;                 (* the peers that get gossip unasked in epoch 0. Later, all of them do *)
  gossip_batch : nat;                  (* gossip is sent at once after this many updates, unless it is 0 *)
  pulls : bool;                        (* whether it asks for missing dependencies *)
  relays : bool;                       (* whether gossip carries the timestamp table *)
  updates_max : nat;                   (* how many causal updates may wait, and how many forced ones *)
  queries_max : nat;                   (* how many queries may wait *)
  proposal_max : nat;                  (* how many updates of clients fit into a new proposal *)
  discard_max : vec -> vec -> vec }.   (* how far one step discards, given the discarded and the wanted timestamp *)

(** A view is a round and the entry of its leader, and has no leader in round 0. A ballot is a view and the number of a
    proposal in it. Each epoch has its own views. *)
Definition view := (nat * nat)%type.
Definition ballot := (view * nat)%type.
Definition is_earlier (u v : view) : bool := (fst u <? fst v) || ((fst u =? fst v) && (snd u <? snd v)).
Definition same_view (u v : view) : bool := (fst u =? fst v) && (snd u =? snd v).
Definition is_lower (a b : ballot) : bool :=
  is_earlier (fst a) (fst b) || (same_view (fst a) (fst b) && (snd a <? snd b)).
Definition same_ballot (a b : ballot) : bool := same_view (fst a) (fst b) && (snd a =? snd b).

Definition has_entry (k : nat) (l : list nat) : bool := existsb (Nat.eqb k) l.
Definition is_quorum (voters l : list nat) : bool :=
  length voters <? 2 * length (filter (fun k => has_entry k l) voters).

(** Of the proposals that acceptors report, the one with the highest ballot, and its acceptor. *)
Fixpoint newest {A} (l : list (nat * option (ballot * A))) : option (nat * (ballot * A)) :=
  match l with
  | [] => None
  | (j, x) :: l =>
      match x, newest l with
      | Some p, Some (k, q) => if is_lower (fst p) (fst q) then Some (k, q) else Some (j, p)
      | Some p, None => Some (j, p)
      | None, y => y
      end
  end.

(** Rust calls [LostDependency] "Restored", because a restore can lose updates too. *)
Inductive refusal := ReadOnly | MissingDependency | LostDependency | OutsideWindow (own : nat) | Overloaded.

Section Node.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation update := (@update Op).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** ** Consensus *)

(** A leader proposes records for the next positions of the total order, or the configuration that ends the epoch. *)
Inductive content := Records (l : list record) | NextConfiguration (g : configuration).
Definition proposal := (ballot * content)%type.

Definition last_position (l : list record) : nat := fold_left (fun _ r => r_seq r) l 0.
(** The records that an acceptor must have. *)
Definition dependencies (x : content) : vec :=
  match x with Records (r :: _) => r_prev r | Records [] => [] | NextConfiguration g => cut g end.
(** The number of forced updates that a replica has received. *)
Definition ordered (s : replica) : nat := get (replica_ts s) sequencer.

Inductive phase :=
| Follower
| Candidate (answers : list (nat * option proposal))                       (* who has joined, with its last vote *)
| Leader (count : nat) (open : option proposal) (accepted_by : list nat).  (* [open] is not chosen yet *)

(** Paxos calls [NewView] prepare, and [Joined] promise. *)
Inductive paxos_message :=
| NewView (v : view) | Joined (v : view) (last : option proposal) | Propose (p : proposal) | Accepted (b : ballot)
| Chosen (b : ballot).
Inductive consensus_message :=
| Forward (u : update) | Command (c : command) | Paxos (in_epoch : nat) (m : paxos_message).

(** ** The durable state *)

(** A replica is a read replica until it has [started] as a member. It has its future name from the beginning. *)
Record durable := mkdurable {
  own_name : name;
  started : bool;
  data :> replica;
  config : configuration;
  leave_request : option command;
  joined : view;
  accepted : option proposal;
  barrier : nat }.  (* new causal updates of this member run after the forced update at this position *)

Definition me (d : durable) : nat := fst (own_name d).
(** The replica is a member according to its own configuration, which may be out of date. *)
Definition is_voter (d : durable) : bool := started d && is_listed (config d) (own_name d).
Definition is_removed (d : durable) : bool := started d && negb (is_listed (config d) (own_name d)).
(** The replica has passed the gap that closes its own entry, although its configuration is too old to tell it so. *)
Definition is_closed (d : durable) : bool := get (full_cut (config d)) (me d) <? get (ends (gaps d)) (me d).
Definition is_leaving (d : durable) : bool := match leave_request d with Some _ => true | None => false end.

Definition with_data (d : durable) (s : replica) : durable :=
  mkdurable (own_name d) (started d) s (config d) (leave_request d) (joined d) (accepted d) (barrier d).
Definition with_votes (d : durable) (v : view) (last : option proposal) : durable :=
  mkdurable (own_name d) (started d) d (config d) (leave_request d) v last (barrier d).

(** The member whose barrier a record waits for may have left, so the others take the barrier over. *)
Definition inherited_barrier (d : durable) : nat :=
  match fence with
  | Some _ =>
      if existsb (fun r => ordered d <? get (r_ts r) sequencer) (blocked d) then Nat.max (barrier d) (S (ordered d))
      else barrier d
  | None => barrier d
  end.

(** Consensus starts afresh in a new epoch. A request to leave ends if another command was carried out instead. *)
Definition with_configuration (d : durable) (g : configuration) : durable :=
  let is_member := started d && is_listed g (own_name d) in
  let request := match leave_request d with
    | Some c => if is_member && (seen_changes c <? changes g) then None else Some c
    | None => None
    end in
  mkdurable (own_name d) (started d) (expire (is_live g) d) g request (0, 0) None
    (if is_member then inherited_barrier d else barrier d).

(** An entry of the journal. *)
Inductive change :=
| Logged (t : vec) (l : list record) | Discarded (upto : vec) | Trimmed (upto : vec)
| ViewJoined (v : view) | ProposalAccepted (p : proposal)
| GapPassed (a : gap) | EpochEntered (g : configuration) | LeaveRequested (c : command).

Definition apply_change (d : durable) (c : change) : durable :=
  match c with
  | Logged t l => with_data d (apply_stable (add_records d t l))
  | Discarded upto => with_data d (discard d upto)
  | Trimmed upto => with_data d (remove_records d upto)
  | ViewJoined v => with_votes d v (accepted d)
  | ProposalAccepted p => with_votes d (fst (fst p)) (Some p)
  | GapPassed a => with_data d (apply_stable (skip d a))
  | EpochEntered g => with_configuration d g
  | LeaveRequested c => mkdurable (own_name d) (started d) d (config d) (Some c) (joined d) (accepted d) (barrier d)
  end.

(** Recovers the durable state from a checkpoint and the journal after it. *)
Definition replay_journal (d : durable) (l : list change) : durable := fold_left apply_change l d.

(** ** Messages *)

Record gossip := mkgossip {
  g_sender : name;
  g_epoch : nat;
  g_config : option configuration;  (* the sender's, unless the receiver is known to have it *)
  g_trimmed : vec;                  (* the records that have left the sender's log, if a member may lack some *)
  g_log : list record;
  g_ts : vec;
  g_complete : bool;                (* a whole message, or its last fragment *)
  g_asks : bool;                    (* the sender wants gossip in return *)
  g_table : list vec }.

Inductive output :=
| Reply (c : request_id) (t : vec)
| Answer (c : request_id) (v : Val) (t : vec)  (* the client gets the result of its query on [v] *)
| Refusal (c : request_id) (why : refusal)
| SendGossip (to : nat) (g : gossip)
| SendPull (to : nat) (t : vec)
| SendConsensus (to : nat) (m : consensus_message)
| SendPollReply (g : gossip)
| SendSnapshot (snapshot : durable)
| StateLost (known remembered : nat).          (* an event for the operator *)

Inductive input :=
| Update (u : update)
| Query (c : request_id) (prev : vec)
| GiveUp (c : request_id)                      (* the runtime drops a request that has waited too long *)
| Gossip (g : gossip)
| Pull (from : nat) (t : vec)
| Consensus (from : nat) (m : consensus_message)
| Submit (c : command)                         (* an operator or the runtime asks for a reconfiguration *)
| GossipTimer (to : nat)
| ConsensusTimer
| Clock (timeouts : option nat)                (* the timeouts of the service that are due, if any *)
| Trim (wanted : vec)
| Poll (t : vec) (known_epoch : nat) (recent : list record)  (* from a read replica, with the member's recent records *)
| TakeSnapshot
| Install (snapshot : durable)
| Promote (reply : gossip)                     (* a read replica checks whether its join is complete *)
| Restart.                                     (* a crash, which only the durable state survives *)

(** The table in the reply to a poll. It has a row for each entry that has ever had a member. *)
Definition poll_table (d : durable) : list vec :=
  tabulate (fun j => if owners (entry_of (config d) j) =? 0 then [] else everywhere d).

(** ** The whole state *)

Record node := mknode {
  disk :> durable;
  waiting : list (request_id * vec);  (* the queries that wait, with their dependencies *)
  pending_acks : list bool;           (* for each entry, whether its member has asked for gossip *)
  unsent : nat;                       (* the updates since the last full batch *)
  confirmed : list nat;               (* for each entry, the epoch that its member has confirmed *)
  role : phase;
  requests : list (update * bool);    (* the forced updates that wait, and whether this replica must reply *)
  deferred : option proposal;         (* a proposal whose dependencies are missing *)
  pending_command : option command;
  due : option (nat * nat) }.         (* the number of applied forced updates when timeouts were due, and these *)

(** The intermediate or final result of a handler: the state, and the effects so far. *)
Record work := mkwork { state :> node; sent : list output; journal : list change }.

Definition begin (n : node) : work := mkwork n [] [].
Definition emit (o : output) (k : work) : work := mkwork k (sent k ++ [o]) (journal k).
Definition set_disk (d : durable) (k : work) : work :=
  mkwork (mknode d (waiting k) (pending_acks k) (unsent k) (confirmed k) (role k) (requests k) (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_waiting (l : list (request_id * vec)) (k : work) : work :=
  mkwork (mknode k l (pending_acks k) (unsent k) (confirmed k) (role k) (requests k) (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_pacing (acks : list bool) (count : nat) (k : work) : work :=
  mkwork (mknode k (waiting k) acks count (confirmed k) (role k) (requests k) (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_confirmed (l : list nat) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) l (role k) (requests k) (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_role (r : phase) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) (confirmed k) r (requests k) (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_requests (l : list (update * bool)) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) (confirmed k) (role k) l (deferred k)
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_deferred (p : option proposal) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) (confirmed k) (role k) (requests k) p
    (pending_command k) (due k)) (sent k) (journal k).
Definition set_command (c : option command) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) (confirmed k) (role k) (requests k) (deferred k)
    c (due k)) (sent k) (journal k).
Definition set_due (d : option (nat * nat)) (k : work) : work :=
  mkwork (mknode k (waiting k) (pending_acks k) (unsent k) (confirmed k) (role k) (requests k) (deferred k)
    (pending_command k) d) (sent k) (journal k).
Definition set_table (rows : list vec) (k : work) : work := set_disk (with_data k (with_table k rows)) k.

(** Changes the durable state and the journal together. *)
Definition commit (c : change) (k : work) : work :=
  mkwork (set_disk (apply_change k c) k) (sent k) (journal k ++ [c]).

(** Starts a replica from its durable state. Each member is known to have the records that were everywhere. *)
Definition start (d : durable) : node :=
  let rows := tabulate (fun j => if is_active (config d) j then everywhere d else []) in
  mknode (with_data d (with_table d rows)) [] [] 0 [] Follower [] None None None.

(** A replica before its first input. Each name that is not a founder's belongs to an empty read replica. *)
Definition new_node (founders : nat) (p : name) : node :=
  start (mkdurable p (is_listed (founding founders) p) empty_replica (founding founders) None (0, 0) None 0).
End Node.
