(** An abstract model of consensus on ordered updates, in the style of Paxos: its rules as functions, and a transition
    system in which replicas follow them.

    An ordered update is a log record whose origin is the sequencer [SEQ], which is not a replica. Its number is its
    position in the total order. Such records are created only by consensus: a leader proposes records under a ballot,
    and a quorum accepts them. [ConsensusSafety] proves that all replicas execute the same ordered updates in the same
    order. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica.

(** A view has a round and a leader. A ballot is a view and the number of a proposal in it. *)
Definition view := (nat * nat)%type.
Definition ballot := (view * nat)%type.
Definition earlier (u v : view) : bool := (fst u <? fst v) || ((fst u =? fst v) && (snd u <? snd v)).
Definition same (u v : view) : bool := (fst u =? fst v) && (snd u =? snd v).
Definition lower (a b : ballot) : bool := earlier (fst a) (fst b) || (same (fst a) (fst b) && (snd a <? snd b)).
Definition equal (a b : ballot) : bool := same (fst a) (fst b) && (snd a =? snd b).

Section Consensus.
Context {Op Val : Type} {P : Params Op Val}.
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).

(** The entry of ordered updates in timestamps, and the replicas that vote. *)
Variable SEQ : nat.
Variable voters : list nat.

Definition proposal := (ballot * list urec)%type.
(** The last position of a proposal. *)
Definition final (l : list urec) : nat := fold_left (fun _ r => r_seq r) l 0.
(** The dependencies of its first record. The others depend on the same updates, and on the records before them. *)
Definition depends (l : list urec) : vec := match l with r :: _ => r_prev r | [] => [] end.
(** How many ordered updates a replica has in its log. *)
Definition held (s : rm) : nat := get (rts s) SEQ.

Inductive phase :=
| Follower
| Candidate (answers : list (nat * option proposal))                       (* the joined replicas, with their last votes *)
| Leader (count : nat) (open : option proposal) (accepted_by : list nat).  (* [open] is not chosen yet *)
(** The promises of a replica, which survive a crash, and its role in its view, which does not. *)
Record seat := mkseat { joined : view; accepted : option proposal; role : phase }.

Definition is_quorum (l : list nat) : bool :=
  length voters <? 2 * length (filter (fun k => existsb (Nat.eqb k) l) voters).

(** The accepted proposal with the highest ballot, and the replica that reported it. *)
Fixpoint newest (l : list (nat * option proposal)) : option (nat * proposal) := match l with
  | [] => None
  | (j, x) :: l => match x, newest l with
    | Some p, Some (k, q) => if lower (fst p) (fst q) then Some (k, q) else Some (j, p)
    | Some p, None => Some (j, p)
    | None, y => y
    end
  end.

(** A new leader must complete a proposal that its own log does not contain. *)
Definition unfinished (s : rm) (l : list (nat * option proposal)) : option (nat * list urec) := match newest l with
  | Some (j, (_, p)) => if held s <? final p then Some (j, p) else None
  | None => None
  end.

Definition may_accept (s : rm) (a : seat) (b : ballot) (p : list urec) : bool :=
  negb (earlier (fst b) (joined a)) && vleb nR (depends p) (rts s) &&
  match accepted a with Some (c, _) => lower c b | None => true end.

(** The next records, for requests with their decided operations. They depend on all updates that the leader has
    applied. *)
Fixpoint decided (t : vec) (n : nat) (l : list (@req Op)) : list urec := match l with
  | [] => []
  | q :: l => mkrec SEQ (vset nR t SEQ (S n)) (q_cid q) (q_ack q) (vset nR t SEQ n) (q_op q) :: decided t (S n) l
  end.

(** A chosen proposal enters the log, except for records that are there already. *)
Definition choose (s : rm) (l : list urec) : @change Op :=
  CLog (vset nR (rts s) SEQ (Nat.max (held s) (final l))) (filter (fun r => held s <? r_seq r) l).

(** ** The system *)
(** The replicas with their seats, and, for the statements, their histories and every record that was ever in a log.
    Consensus messages are kept, so they can arrive at any time, any number of times, or never. *)
Record state := mkstate {
  rms : nat -> rm;
  hist : nat -> list urec;
  made : list urec;
  seats : nat -> seat;
  answered : list (nat * view * option proposal);
  proposed : list proposal;
  voted : list (nat * ballot) }.
Definition initial : state := mkstate rm0 (fun _ => []) [] (fun _ => mkseat (0, 0) None Follower) [] [] [].

Definition at_i {A} (i : nat) (x : A) (f : nat -> A) : nat -> A := fun k => if k =? i then x else f k.

(** Replica [i] changes its log and applies all stable records. *)
Definition changes (s : state) (i : nat) (c : @change Op) (a : seat) (b : list ballot) : state :=
  let (m, ran) := commit (rms s i) c in
  mkstate (at_i i m (rms s)) (at_i i (hist s i ++ ran) (hist s)) (match c with CLog _ l => l ++ made s | _ => made s
    end)
    (at_i i a (seats s)) (answered s) (proposed s) (map (pair i) b ++ voted s).
(** Replica [i] only votes, or proposes. *)
Definition sits (s : state) (i : nat) (a : seat) (x : list (view * option proposal)) (p : list proposal) (b : list
  ballot) :=
  mkstate (rms s) (hist s) (made s) (at_i i a (seats s))
    (map (fun x => (i, fst x, snd x)) x ++ answered s) (p ++ proposed s) (map (pair i) b ++ voted s).

Definition chosen (s : state) (b : ballot) : Prop :=
  exists l, is_quorum l = true /\ forall k, In k l -> In (k, b) (voted s).

Inductive step (s : state) : state -> Prop :=
(* The causal protocol, in any way: a replica records an update, receives any records, discards any, learns anything
   about others, or restarts. *)
| records i q : i <> SEQ -> i < nR ->
    step s (changes s i (CLog (count (rms s i) (stamp (rms s i) q)) [stamp (rms s i) q]) (seats s i) [])
| receives i t l v l' : incl l (made s) -> take t (rts (rms s i)) l = (v, l') ->
    step s (changes s i (CLog v l') (seats s i) [])
| discards i upto : step s (changes s i (CDiscard upto) (seats s i) [])
| knows i t : step s (mkstate (at_i i (with_tbl (rms s i) t) (rms s)) (at_i i (hist s i) (hist s)) (made s)
    (at_i i (seats s i) (seats s)) (answered s) (proposed s) (voted s))
| restarts i : let a := seats s i in step s (sits s i (mkseat (joined a) (accepted a) Follower) [] [] [])
(* Views. *)
| starts_view i v : snd v = i -> earlier (joined (seats s i)) v = true ->
    let x := accepted (seats s i) in step s (sits s i (mkseat v x (Candidate [(i, x)])) [(v, x)] [] [])
| joins_view i v : earlier (joined (seats s i)) v = true ->
    let x := accepted (seats s i) in step s (sits s i (mkseat v x Follower) [(v, x)] [] [])
| answers_again i : let a := seats s i in step s (sits s i a [(joined a, accepted a)] [] [])
| hears_answer i j x l l' : role (seats s i) = Candidate l -> In (j, joined (seats s i), x) (answered s) ->
    incl l' ((j, x) :: l) -> let a := seats s i in step s (sits s i (mkseat (joined a) (accepted a) (Candidate l')) []
      [] [])
| leads i l : role (seats s i) = Candidate l -> is_quorum (map fst l) = true -> unfinished (rms s i) l = None ->
    let a := seats s i in step s (sits s i (mkseat (joined a) (accepted a) (Leader 0 None [])) [] [] [])
| completes i l j p : role (seats s i) = Candidate l -> is_quorum (map fst l) = true ->
    unfinished (rms s i) l = Some (j, p) ->
    vleb nR (depends p) (rts (rms s i)) = true ->
    let a := seats s i in let x := ((joined a, 1), p) in
    step s (sits s i (mkseat (joined a) (accepted a) (Leader 1 (Some x) [])) [] [x] [])
(* Proposals. *)
| proposes i n m l : role (seats s i) = Leader n None m -> l <> [] -> NoDup (map q_cid l) ->
    (forall q, In q l -> known (rms s i) (q_cid q) = false) -> get (vts (rms s i)) SEQ = held (rms s i) ->
    let a := seats s i in let x := ((joined a, S n), decided (vts (rms s i)) (held (rms s i)) l) in
    step s (sits s i (mkseat (joined a) (accepted a) (Leader (S n) (Some x) [])) [] [x] [])
| accepts i b p : In (b, p) (proposed s) -> may_accept (rms s i) (seats s i) b p = true ->
    let a := seats s i in
    step s (sits s i (mkseat (fst b) (Some (b, p)) (if same (fst b) (joined a) then role a else Follower)) [] [] [b])
| hears_vote i j n b p m m' : role (seats s i) = Leader n (Some (b, p)) m -> In (j, b) (voted s) -> incl m' (j :: m) ->
    let a := seats s i in step s (sits s i (mkseat (joined a) (accepted a) (Leader n (Some (b, p)) m')) [] [] [])
(* The leader's own vote is the last one. Its log may have the records already. *)
| chooses i n b p m : role (seats s i) = Leader n (Some (b, p)) m -> is_quorum (i :: m) = true ->
    step s (changes s i (choose (rms s i) p) (mkseat (joined (seats s i)) (Some (b, p)) (Leader n None m)) [b])
| confirms i n b p m : role (seats s i) = Leader n (Some (b, p)) m -> is_quorum (i :: m) = true ->
  final p <= held (rms s i) ->
    step s (sits s i (mkseat (joined (seats s i)) (Some (b, p)) (Leader n None m)) [] [] [b])
| learns i b p : accepted (seats s i) = Some (b, p) -> chosen s b ->
    step s (changes s i (choose (rms s i) p) (seats s i) []).

Inductive reachable : state -> Prop :=
| at_first : reachable initial
| at_next s s' : reachable s -> step s s' -> reachable s'.

(** The ordered updates that a replica has executed, in order. *)
Definition forced (s : state) (i : nat) : list urec := filter (fun r => r_org r =? SEQ) (hist s i).
End Consensus.
