(** Reconfiguration changes the replicas that take part in consensus. This file claims that ordered updates still have
    one order. It is about an abstract model, not about the handlers. [EpochHolds] has the proof, and [EpochControls] an
    example and the negative controls.

    Each epoch has a configuration, whose members run their own instance of consensus. They choose ordered updates, and
    finally the configuration of the next epoch. The members of two epochs need not overlap. The model leaves out all
    rules that the order does not need: any replica may lead or vote, and an acceptor need not hold any record. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Consensus.

(** The rules that the controls remove one by one. The protocol has all of them. *)
Record rules := mkrules {
  ends_at_configuration : bool;          (* a leader proposes nothing else after a configuration that may be chosen *)
  ignores_other_epochs : bool;   (* a replica votes only on proposals of its own epoch *)
  enters_with_cut : bool;        (* a replica enters a configuration only if it holds the cut *)
  drops_accepted : bool }.       (* a replica that enters a configuration drops its accepted proposal *)
Definition protocol : rules := mkrules true true true true.

Section Epochs.
(** The record of an ordered update, and the fields of a configuration that consensus does not read. *)
Context {Update Details : Type}.

(** A configuration takes effect after position [cut] of the order. *)
Record configuration := mkconfiguration { epoch : nat; cut : nat; members : list nat; details : Details }.

(** A proposal has updates for the positions after [p], or the next configuration, which follows position [p]. *)
Inductive proposal :=
| Updates (p : nat) (l : list Update)
| Change (p : nat) (next_members : list nat) (d : Details).
Definition after (x : proposal) : nat := match x with Updates p _ | Change p _ _ => p end.

(** A leader counts its proposals. [last] is its previous one, or at first the newest one that an acceptor reported. *)
Inductive role := Follows | Stands | Leads (count : nat) (last : option proposal).

(** [log] has the ordered updates from position 1 on, including discarded ones. A crash loses only [acts]. *)
Record replica := mkreplica {
  within : configuration; log : list Update; promised : view; vote : option (ballot * proposal); acts : role }.

(** Each message names its epoch. Messages are kept, so they can arrive at any time, repeatedly, or never. *)
Inductive message :=
| Joined (voter e : nat) (v : view) (x : option (ballot * proposal))
| Proposed (e : nat) (b : ballot) (x : proposal)
| Voted (voter e : nat) (b : ballot).

(** [ordered] has the epoch, position and record of each chosen update, and [formed] each chosen configuration. Gossip
    can bring them to any replica. *)
Record state := mkstate {
  replicas : nat -> replica; sent : list message; ordered : list (nat * nat * Update); formed : list configuration }.

Variable R : rules.
Variable founders : configuration.

Definition initial : state := mkstate (fun _ => mkreplica founders [] (0, 0) None Follows) [] [] [founders].

(** The state after replica [i] has changed to [a] and sent the messages [l]. *)
Definition becomes (s : state) (i : nat) (a : replica) (l : list message) : state :=
  mkstate (fun k => if k =? i then a else replicas s k) (l ++ sent s) (ordered s) (formed s).
Definition acting (a : replica) (r : role) : replica := mkreplica (within a) (log a) (promised a) (vote a) r.

Fixpoint numbered (e p : nat) (l : list Update) : list (nat * nat * Update) :=
  match l with [] => [] | u :: l => (e, S p, u) :: numbered e (S p) l end.
(** Proposal [x] is chosen in epoch [e]. *)
Definition takes_effect (s : state) (e : nat) (x : proposal) : state :=
  match x with
  | Updates p l => mkstate (replicas s) (sent s) (numbered e p l ++ ordered s) (formed s)
  | Change p m d => mkstate (replicas s) (sent s) (ordered s) (mkconfiguration (S e) p m d :: formed s)
  end.

(** The reported vote with the highest ballot. *)
Fixpoint highest (l : list (nat * option (ballot * proposal))) : option (ballot * proposal) :=
  match l with
  | [] => None
  | (_, None) :: l => highest l
  | (_, Some x) :: l => match highest l with Some y => if lower (fst x) (fst y) then Some y else Some x | None => Some x end
  end.

(** A leader may make a new proposal if its log reaches the end of the last one. A configuration is never finished. *)
Definition finished (a : replica) (last : option proposal) : Prop :=
  match last with
  | None => True
  | Some (Updates p l) => p + length l <= length (log a)
  | Some (Change _ _ _) => ends_at_configuration R = false
  end.

(** The steps of replica [i], whose state is [a]. A view is a round and its leader. *)
Inductive step_of (s : state) (i : nat) (a : replica) : state -> Prop :=
| restarts : step_of s i a (becomes s i (acting a Follows) [])
| joins v : earlier (promised a) v = true ->
    step_of s i a (becomes s i (mkreplica (within a) (log a) v (vote a) (if snd v =? i then Stands else Follows)) [])
| answers : step_of s i a (becomes s i a [Joined i (epoch (within a)) (promised a) (vote a)])
| wins l : acts a = Stands -> is_quorum (members (within a)) (map fst l) = true ->
    Forall (fun x => In (Joined (fst x) (epoch (within a)) (promised a) (snd x)) (sent s)) l ->
    step_of s i a (becomes s i (acting a (Leads 0 (option_map snd (highest l)))) [])
| proposes x n last : acts a = Leads n last -> last = Some x \/ finished a last /\ after x = length (log a) ->
    step_of s i a (becomes s i (acting a (Leads (S n) (Some x))) [Proposed (epoch (within a)) (promised a, n) x])
| votes e b x : In (Proposed e b x) (sent s) -> (ignores_other_epochs R = true -> e = epoch (within a)) ->
    earlier (fst b) (promised a) = false -> match vote a with Some (c, _) => lower b c = false | None => True end ->
    step_of s i a (becomes s i
      (mkreplica (within a) (log a) (fst b) (Some (b, x)) (if same (fst b) (promised a) then acts a else Follows))
      [Voted i e b])
| counts b l x : In (Proposed (epoch (within a)) b x) (sent s) -> is_quorum (members (within a)) l = true ->
    Forall (fun k => In (Voted k (epoch (within a)) b) (sent s)) l ->
    step_of s i a (takes_effect s (epoch (within a)) x)
(* A replica may receive updates of later epochs before their configuration, and may skip epochs. *)
| receives e u : In (e, S (length (log a)), u) (ordered s) ->
    step_of s i a (becomes s i (mkreplica (within a) (log a ++ [u]) (promised a) (vote a) (acts a)) [])
| enters g : In g (formed s) -> epoch (within a) < epoch g -> (enters_with_cut R = true -> cut g <= length (log a)) ->
    step_of s i a (becomes s i (mkreplica g (log a) (0, 0) (if drops_accepted R then None else vote a) Follows) []).

Inductive reachable : state -> Prop :=
| at_first : reachable initial
| at_next s i s' : reachable s -> step_of s i (replicas s i) s' -> reachable s'.

Record one_order (s : state) : Prop := {
  (** No position gets two records, in one epoch or in two. *)
  one_record : forall e e' p u u', In (e, p, u) (ordered s) -> In (e', p, u') (ordered s) -> e = e' /\ u = u';
  (** No epoch gets two configurations. *)
  one_configuration : forall g g', In g (formed s) -> In g' (formed s) -> epoch g = epoch g' -> g = g';
  (** The updates before a configuration's cut are exactly those of the earlier epochs. *)
  in_its_epoch : forall e p u g, In (e, p, u) (ordered s) -> In g (formed s) -> (e < epoch g <-> p <= cut g);
  (** The logs of two replicas agree at each position that both have. *)
  logs_agree : forall i j n u u',
    nth_error (log (replicas s i)) n = Some u -> nth_error (log (replicas s j)) n = Some u' -> u = u' }.

(** The founding configuration has any members, and precedes all updates. *)
Definition claim : Prop := epoch founders = 0 -> cut founders = 0 -> forall s, reachable s -> one_order s.
End Epochs.
