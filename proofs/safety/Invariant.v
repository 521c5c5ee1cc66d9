(** The invariant of the whole system. It relates a world of [Claim] to a ghost state, which consists of a state of the
    abstract [Model], and of the [Paxos] minutes of each epoch.

    - [Global]: the ghost state is consistent. Each forced record and each configuration was chosen by Paxos.
    - [Local]: a replica has the durable state of the model, and volatile state that the ghost state justifies.
    - [Meaning]: what a message tells its receiver. It stays true forever, so the message can arrive at any time.
    - [Extends]: how the ghost state grows while one replica handles an input.

    [updates] and [queries] are those of all clients, including future ones. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant Model Paxos.

Section Invariant.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation update := (@update Op).
Notation record := (@record Op).
Notation gossip := (@gossip Op).
Notation replica := (@replica Op Val).
Variables (updates : list update) (queries : list (request_id * vec)).

Record ghost := mkghost { abstract :> @model Op Val; said : nat -> @minutes Op }.

Definition are_distinct : Prop :=
  NoDup (map u_id updates) /\ forall u, In u updates -> client (u_id u) <> leader_client.
Definition is_forced_request (u : update) : Prop := In u updates /\ is_forced (u_op u) = true.

(** Some replica could have the data [s] between its steps. *)
Definition Settled (G : ghost) (s : replica) : Prop := Executes (all G) s /\ is_settled s /\ has_passed (all_gaps G) s.
Definition chosen_in (G : ghost) (x : nat) (p : @proposal Op) : Prop :=
  x <= latest G /\ is_chosen (members (chosen G x)) (said G x) p.

(** A leader of epoch [x] with the data [s] has made the updates [l]: decisions on requests, or a tick or a fence. *)
Definition is_batch (G : ghost) (x : nat) (s : replica) (l : list update) : Prop :=
  Settled G s /\ get (value_ts s) sequencer = ordered s /\ get (cut (chosen G x)) sequencer <= ordered s /\
  l <> [] /\ NoDup (map u_id l) /\
  (forall u, In u l -> is_live (chosen G x) (period (u_id u)) = true /\ ~ In (u_id u) (map r_id (history s ++ blocked
    s))) /\
  ((exists asked, l = decide_all (value s) [] asked /\
      forall u, In u asked -> is_forced_request u /\ vle (u_prev u) (value_ts s)) \/
   exists q op, l = [mkupdate (mkid leader_client q (S (ordered s))) (S (ordered s)) [] op] /\
     (fence = Some op \/ exists timeouts, tick (value s) timeouts = Some op)).

Definition may_be_proposed (G : ghost) (x : nat) (y : @content Op) : Prop :=
  match y with
  | Records l => exists s decided, is_batch G x s decided /\ l = sequence (value_ts s) (ordered s) decided
  | NextConfiguration g => In g (offers G) /\ epoch g = S x /\ vle (cut (chosen G x)) (cut g) /\
      forall l, is_quorum (members (chosen G x)) l = true -> exists k, In k l /\ keeps_member (chosen G x) g k = true
  end.

(** A statement in the minutes of epoch [x] comes from the member that had entry [k] then. *)
Definition is_backed (G : ghost) (x k : nat) (s : @statement Op) : Prop :=
  exists p, fst p = k /\ started (now G p) = true /\ x <= epoch (config (now G p)) /\ is_listed (chosen G x) p = true /\
    match s with
    | Promised _ _ => True
    | Proposed q => may_be_proposed G x (snd q)
    | Voted q => vle (dependencies (snd q)) (replica_ts (now G p))
    end.

(** A barrier is raised only after epoch 0, to a position that exists or on which a client depends. *)
Definition is_barrier (G : ghost) (n : nat) : Prop := n = 0 \/ 0 < latest G /\
  ((exists r, In r (all G) /\ r_origin r = sequencer /\ n <= r_seq r) \/
   exists u, In u updates /\ n <= get (u_prev u) sequencer).

Definition is_causal_record (G : ghost) (r : record) : Prop := exists u s i n,
  In u updates /\ is_forced (u_op u) = false /\ i < members_max /\ is_barrier G n /\ r = stamp s i n u.
Definition is_forced_record (G : ghost) (r : record) : Prop := exists x b l, chosen_in G x (b, Records l) /\ In r l.

Record Global (G : ghost) : Prop := {
  I_updates : are_distinct;
  I_runs : runs_to G;
  I_valid : forall x, x <= latest G -> Valid (members (chosen G x)) (said G x);
  I_backed : forall x k s, In (k, s) (said G x) -> is_backed G x k s;
  I_records : forall r, In r (all G) -> is_causal_record G r \/ is_forced_record G r;
  I_epochs : forall x, x < latest G -> exists b, chosen_in G x (b, NextConfiguration (chosen G (S x)));
  I_entered : 0 < latest G -> exists p,
    (started (now G p) = true /\ is_listed (chosen G (pred (latest G))) p = true) /\
    epoch (config (now G p)) = latest G }.

(** If [c] is a request to leave, then that member has stored it, when it had the records that it reports. *)
Definition was_asked (G : ghost) (c : command) : Prop := forall k held, requested c = Leave k held ->
  exists p m, fst p = k /\ In (p, m) (posts G) /\ leave_request m = Some c /\ changes (config m) = seen_changes c /\
    replica_ts m = held.

Record Local (G : ghost) (i : name) (n : @node Op Val) : Prop := {
  L_disk : now G i = disk n;
  L_settled : is_settled n;
  L_waiting : forall q, In q (waiting n) -> In q queries /\ lies_in (gaps n) (snd q) = false;
  L_barrier : is_barrier G (barrier n);
  L_confirmed : is_voter n = true -> forall p, is_listed (config n) p = true ->
    nth (fst p) (confirmed n) 0 < epoch (config n) \/
    nth (fst p) (confirmed n) 0 = epoch (config n) /\ exists m, heard G n p m /\ epoch (config m) = epoch (config n);
  L_commands : forall c, leave_request n = Some c \/ pending_command n = Some c -> was_asked G c;
  L_requests : NoDup (map request_key (requests n)) /\ forall x, In x (requests n) -> is_forced_request (fst x);
  L_idle : is_voter n = false ->
    role n = Follower /\ requests n = [] /\ deferred n = None /\ joined n = (0, 0) /\ accepted n = None;
  L_fits : is_voter n = true ->
    Fits (members (config n)) (said G (epoch (config n))) (fst i) (ordered n) (joined n) (accepted n) (role n);
  L_open : forall count p voters, role n = Leader count (Some p) voters -> vle (dependencies (snd p)) (replica_ts n);
  L_deferred : forall p, deferred n = Some p -> was_proposed (said G (epoch (config n))) p }.

(** The sender of [g] was a member, and had its timestamp and its table. *)
Definition is_posted (G : ghost) (g : gossip) : Prop := exists m, In (g_sender g, m) (posts G) /\
  epoch (config m) = g_epoch g /\ replica_ts m = g_ts g /\
  (g_table g = [] \/ g_table g = table m \/ g_table g = poll_table m).
(** The sender of [g] had left. *)
Definition is_from_former (G : ghost) (g : gossip) : Prop := exists x, x <= g_epoch g <= latest G /\
  is_listed (chosen G x) (g_sender g) = true /\ is_listed (chosen G (g_epoch g)) (g_sender g) = false.
Definition is_true_gossip (G : ghost) (g : gossip) : Prop :=
  (forall r, In r (g_log g) -> In r (all G) /\ has_shown G (g_sender g) (g_epoch g) r) /\
  (forall h, g_config g = Some h -> is_installed G h) /\
  (g_complete g = true -> is_posted G g \/ is_from_former G g).

Definition is_true_message (G : ghost) (from : nat) (m : @consensus_message Op) : Prop :=
  match m with
  | Forward u => is_forced_request u
  | Command c => was_asked G c
  | Paxos x (NewView _) => True
  | Paxos x (Joined v last) => In (from, Promised v last) (said G x)
  | Paxos x (Propose p) => was_proposed (said G x) p
  | Paxos x (Accepted b) => exists y, In (from, Voted (b, y)) (said G x)
  | Paxos x (Chosen b) => exists y, chosen_in G x (b, y)
  end.

Definition Meaning (G : ghost) (i : name) (o : @output Op Val) : Prop :=
  match o with
  | Reply c t => generated (all G) (all_gaps G) t /\ exists r s, r_id r = c /\ vle (r_ts r) t /\ has_shown G i 0 r /\
      Settled G s /\ In r (history s ++ blocked s) /\ get t (r_origin r) <= get (replica_ts s) (r_origin r)
  | Answer c v t => exists prev s, (In (c, prev) queries /\ vle prev t /\ lies_in (gaps s) prev = false) /\
      Settled G s /\ value s = v /\ value_ts s = t
  | SendGossip _ g => is_true_gossip G g
  | SendPollReply g => is_true_gossip G g /\ is_posted G g
  | SendSnapshot snapshot => In (i, snapshot) (posts G) /\ is_settled snapshot
  | SendConsensus _ m => is_true_message G (fst i) m
  | Refusal c LostDependency => exists prev, lies_in (all_gaps G) prev = true /\
      (In (c, prev) queries \/ exists u, In u updates /\ u_id u = c /\ u_prev u = prev)
  | Refusal _ _ | SendPull _ _ | StateLost _ _ => True
  end.

(** What an input tells replica [i]. *)
Definition Arrived (G : ghost) (i : name) (x : @input Op Val) : Prop :=
  match x with
  | Update u => In u updates
  | Query c prev => In (c, prev) queries
  | Gossip g => is_true_gossip G g
  | Consensus from m => is_true_message G from m
  | Poll _ _ recent => forall r, In r recent -> In r (all G) /\ has_shown G i 0 r
  | Install snapshot => (exists p, In (p, snapshot) (posts G)) /\ is_settled snapshot
  | Promote reply => is_posted G reply
  | _ => True
  end.

(** Replica [i] speaks only with its own entry, and only in epochs whose member it is. *)
Record Extends (i : name) (G G' : ghost) : Prop := {
  E_grows :> grows i G G';
  E_said : forall x, incl (said G x) (said G' x);
  E_speaker : forall x k s, In (k, s) (said G' x) ->
    In (k, s) (said G x) \/ k = fst i /\ x <= latest G' /\ is_listed (chosen G' x) i = true }.

(** The invariant while replica [i] handles an input, and has done the work [k]. *)
Record Sim (G : ghost) (i : name) (k : @work Op Val) : Prop := {
  Z_global :> Global G;
  Z_local :> Local G i k;
  Z_sent : forall o, In o (sent k) -> Meaning G i o }.
(** The work [k] is possible after the ghost state [G]. *)
Definition Does (G : ghost) (i : name) (k : @work Op Val) : Prop := exists G', Extends i G G' /\ Sim G' i k.

Record Holds (G : ghost) (w : @world Op Val) : Prop := {
  H_global :> Global G;
  H_local : forall i, Local G i (nodes w i);
  H_outputs : forall i o, In (i, o) (outputs w) -> Meaning G i o;
  H_clients : incl (issued w) updates /\ incl (asked w) queries }.
End Invariant.
