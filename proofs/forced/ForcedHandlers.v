(** The handlers that order forced updates by consensus, on top of the causal [Handlers]. Each mirrors the function of
    the same name in src/ordered/paxos/handlers.rs, and the tests run them beside the Rust code.

    [Claim] states what they guarantee, and [ConsensusRefinement] proves that each call is a sequence of steps of
    [Consensus]. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Consensus.

Section ForcedHandlers.
Context {Op Val : Type} {P : Params Op Val}.
Notation req := (@req Op).
Notation mgr := (@mgr Op Val).
Notation work := (@work Op Val).
Notation proposal := (@proposal Op).

(** The sequencer: the timestamp entry of ordered updates, which belongs to no replica. *)
Variable SEQ : nat.
(** The service decides an operation, given its value and the earlier operations of the same proposal. *)
Variable decide : Val -> list Op -> Op -> Op.
(** How many updates fit in a proposal. *)
Variable batch_max : nat.
Variable C : cfg.

(** The requests that wait for a position. Each has a flag that says whether this replica must reply to it. *)
Definition requests := list (cid * (req * bool)).
Record orderer := mkorderer { causal : mgr; own : @seat Op; wanted : requests; offered : option proposal }.

Inductive note :=
| Forward (q : req) | NewView (v : view) | Joined (v : view) (x : option proposal) | Propose (p : proposal)
| Accepted (b : ballot) | Chosen (b : ballot).
Inductive promise := Join (v : view) | Accept (p : proposal).

(** The intermediate or final result of a handler. [base] is the causal part, which includes gossip, pulls and all
    messages to clients. *)
Record owork := mkowork {
  base : work; seat_ : @seat Op; wanted_ : requests; offered_ : option proposal;
  notes : list (nat * note); promises : list promise }.
Definition begin (m : orderer) : owork := mkowork (start (causal m)) (own m) (wanted m) (offered m) [] [].

Definition with_base (f : work -> work) (w : owork) : owork :=
  mkowork (f (base w)) (seat_ w) (wanted_ w) (offered_ w) (notes w) (promises w).
Definition with_role (r : phase) (w : owork) : owork :=
  mkowork (base w) (mkseat (joined (seat_ w)) (accepted (seat_ w)) r) (wanted_ w) (offered_ w) (notes w) (promises w).
Definition with_wanted (l : requests) (w : owork) : owork :=
  mkowork (base w) (seat_ w) l (offered_ w) (notes w) (promises w).
Definition with_offered (o : option proposal) (w : owork) : owork :=
  mkowork (base w) (seat_ w) (wanted_ w) o (notes w) (promises w).
Definition say (to : list nat) (x : note) (w : owork) : owork :=
  mkowork (base w) (seat_ w) (wanted_ w) (offered_ w) (notes w ++ map (fun k => (k, x)) to) (promises w).
(** Makes a promise and writes it to the journal, so that it survives a crash. *)
Definition promise_to (x : promise) (w : owork) : owork :=
  let a := seat_ w in
  let a := match x with Join v => mkseat v (accepted a) (role a) | Accept p => mkseat (fst (fst p)) (Some p) (role a)
    end in
  mkowork (base w) a (wanted_ w) (offered_ w) (notes w) (promises w ++ [x]).
Definition rm_of (w : owork) : @rm Op Val := core_of (base w).

Definition voters : list nat := filter (fun k => updatable k && negb (is_absent C k)) (seq 0 nM).
(** A replica pulls missing ordered updates from the leader of its view. Before the first view, it has nobody to ask. *)
Definition asking (a : @seat Op) : cfg :=
  mkcfg (partners C) (batch C) (pulls C) (relays C) (pend_max C) (wait_max C) (epoch C) (absent C)
    (if fst (joined a) =? 0 then None else Some (SEQ, snd (joined a))).
Definition others (w : owork) : list nat := filter (fun k => negb (k =? me (rm_of w))) voters.

(** Inserts an entry into a map, which is a list sorted by key. *)
Fixpoint put {A} (k : nat) (x : A) (l : list (nat * A)) : list (nat * A) := match l with
  | [] => [(k, x)]
  | (j, y) :: t => if k =? j then (k, x) :: t else if k <? j then (k, x) :: l else (j, y) :: put k x t
  end.
Fixpoint want (c : cid) (x : req * bool) (l : requests) : requests := match l with
  | [] => [(c, x)]
  | (d, y) :: t =>
      if ceqb c d then (c, x) :: t
      else if (fst c <? fst d) || ((fst c =? fst d) && (snd c <? snd d)) then (c, x) :: l
      else (d, y) :: want c x t
  end.

(** The requests in the order in which a leader proposes them: it begins after the last update that was accepted here,
    so that every client has its turn. *)
Definition in_turn (a : option proposal) (l : requests) : requests :=
  match match a with Some (_, p) => fold_left (fun _ r => Some (r_cid r)) p None | None => None end with
  | Some c =>
      let later x := (fst c <? fst (fst x)) || ((fst c =? fst (fst x)) && (snd c <? snd (fst x))) in
      filter later l ++ filter (fun x => negb (later x)) l
  | None => l
  end.

Definition pull_from (k : nat) (w : owork) : owork :=
  if k =? me (rm_of w) then w else with_base (emit (OPull k (rts (rm_of w)))) w.

Definition follow (leader : nat) (w : owork) : owork :=
  let mine := filter (fun x => snd (snd x)) (wanted_ w) in
  fold_left (fun w x => say [leader] (Forward (fst (snd x))) w) mine
    (with_wanted mine (with_offered None (with_role Follower w))).

(** ** Follow-up steps: [next] runs after a proposal is chosen. *)
Section Next.
Variable next : owork -> owork.

Definition choose_if_accepted (w : owork) : owork := match role (seat_ w) with
  | Leader n (Some p) l =>
      if is_quorum voters (me (rm_of w) :: l) then
        next (say (others w) (Chosen (fst p)) (promise_to (Accept p) (with_role (Leader n None l) w)))
      else w
  | _ => w
  end.

Definition propose (n : nat) (p : proposal) (w : owork) : owork :=
  choose_if_accepted (say (others w) (Propose p) (with_role (Leader n (Some p) []) w)).

Fixpoint decide_all (v : Val) (so_far : list Op) (n : nat) (l : list req) : list req := match n, l with
  | S n, q :: l => let op := decide v so_far (q_op q) in
      mkreq (q_cid q) (q_ack q) (q_prev q) op :: decide_all v (so_far ++ [op]) n l
  | _, _ => []
  end.

Definition propose_next (w : owork) : owork := match role (seat_ w) with
  | Leader n None _ =>
      let s := rm_of w in
      if negb (get (vts s) SEQ =? held SEQ s) then w else
      let ready q := vleb nR (q_prev q) (vts s) && negb (known s (q_cid q)) in
      match decide_all (val s) [] batch_max (filter ready (map (fun x => fst (snd x)) (in_turn (accepted (seat_ w)) (wanted_ w)))) with
      | [] => w
      | l => propose (S n) ((joined (seat_ w), S n), decided SEQ (vts s) (held SEQ s) l) w
      end
  | _ => w
  end.

Definition lead_if_joined (w : owork) : owork := match role (seat_ w) with
  | Candidate l =>
      if negb (is_quorum voters (map fst l)) then w else
      match unfinished SEQ (rm_of w) l with
      | Some (j, p) =>
          if vleb nR (depends p) (rts (rm_of w)) then propose 1 ((joined (seat_ w), 1), p) w else pull_from j w
      | None => propose_next (with_role (Leader 0 None []) w)
      end
  | _ => w
  end.

Definition on_proposal (p : proposal) (w : owork) : owork :=
  let b := fst p in let leader := snd (fst b) in let a := seat_ w in
  let new := match accepted a with Some (c, _) => lower c b | None => true end in
  if earlier (fst b) (joined a) || negb new then
    if match accepted a with Some (c, _) => equal c b | None => false end then say [leader] (Accepted b) w
    else if earlier (fst b) (joined a) then say [leader] (NewView (joined a)) w
    else w
  else if negb match snd p with r :: _ => vleb nR (r_prev r) (rts (rm_of w)) | [] => false end then
    with_offered (Some p) (pull_from leader w)
  else
    let w := if same (fst b) (joined a) then w else follow leader w in
    say [leader] (Accepted b) (promise_to (Accept p) (with_offered None w)).

(** Replies to requests that have a position now, and forgets them. *)
Definition answer_wanted (w : owork) : owork :=
  let s := rm_of w in let placed x := known s (fst x) in
  let w' := fold_left (fun w x => with_base (reply (fst x) (timestamp_of s (fst x))) w)
    (filter (fun x => placed x && snd (snd x)) (wanted_ w)) w in
  with_wanted (filter (fun x => negb (placed x)) (wanted_ w)) w'.

Definition continue_with (w : owork) : owork :=
  let w := answer_wanted w in
  let w := match offered_ w with Some p => on_proposal p (with_offered None w) | None => w end in
  propose_next (lead_if_joined w).
End Next.

Definition record_with (next : owork -> owork) (w : owork) : owork :=
  next match accepted (seat_ w) with
  | Some (_, p) =>
      match choose SEQ (rm_of w) p with
      | CLog _ [] | CDiscard _ => w
      | c => with_base (fun b => drop_needless_receipts C (answer_waiting (do_collect C (do_commit c b)))) w
      end
  | None => w
  end.

(** A replica that votes alone chooses one proposal after another, until no request is left. *)
Fixpoint continue_times (n : nat) (w : owork) : owork := match n with
  | 0 => w
  | S n => continue_with (record_with (continue_times n)) w
  end.
Definition continue_ordering (w : owork) : owork := continue_times (2 + length (wanted_ w)) w.
Definition record_chosen : owork -> owork := record_with continue_ordering.

(** ** The handlers *)
Definition start_view (w : owork) : owork :=
  let v := (S (fst (joined (seat_ w))), me (rm_of w)) in
  let w := promise_to (Join v) w in
  let w := with_role (Candidate [(me (rm_of w), accepted (seat_ w))]) w in
  lead_if_joined record_chosen (say (others w) (NewView v) w).

Definition on_ordered_update (q : req) (replies : bool) (w : owork) : owork :=
  let c := q_cid q in let old := find (fun x => ceqb c (fst x)) (wanted_ w) in
  if (pend_max C <=? length (wanted_ w)) && match old with None => true | _ => false end then
    if replies then with_base (emit (ORefuse c Overloaded)) w else w
  else
    let replies := replies || match old with Some (_, (_, b)) => b | None => false end in
    let w := with_base (pull_for (asking (seat_ w)) (q_prev q)) (with_wanted (want c (q, replies) (wanted_ w)) w) in
    let v := joined (seat_ w) in
    match role (seat_ w) with
    | Leader _ _ _ => propose_next record_chosen w
    | Candidate _ => w
    | Follower =>
        if (fst v =? 0) || (snd v =? me (rm_of w)) then start_view w
        else if replies then say [snd v] (Forward q) w else w
    end.

(** Handles a forced update from a client. *)
Definition on_forced (m : orderer) (q : req) : owork :=
  let w := begin m in let s := rm_of w in let c := q_cid q in
  if known s c then with_base (reply c (if finished s c then None else timestamp_of s c)) w
  else if negb (updatable (me s)) then with_base (emit (ORefuse c ReadOnly)) w
  else if negb (plausible s q) then
    with_base (fun b => emit (ORefuse c UnknownPast) (report_loss (get (q_prev q) (me s)) b)) w
  else on_ordered_update q true w.

Definition on_new_view (from : nat) (v : view) (w : owork) : owork :=
  let mine := joined (seat_ w) in
  if earlier v mine then say [from] (NewView mine) w
  else if snd v =? me (rm_of w) then
    (* This replica has led the view itself, which is possible only if a power loss erased its promise. *)
    if earlier mine v then start_view (with_role Follower (promise_to (Join v) w)) else w
  else
    let w := if earlier mine v then follow (snd v) (promise_to (Join v) w) else w in
    say [snd v] (Joined v (accepted (seat_ w))) w.

Definition on_consensus (m : orderer) (from : nat) (x : note) : owork :=
  let w := begin m in let a := seat_ w in
  if negb (updatable (me (rm_of w))) then w else match x with
  | Forward q => if known (rm_of w) (q_cid q) then w else on_ordered_update q false w
  | NewView v => on_new_view from v w
  | Joined v y => match role a with
      | Candidate l => if same v (joined a) then lead_if_joined record_chosen (with_role (Candidate (put from y l)) w)
        else w
      | _ => w
      end
  | Propose p => on_proposal p w
  | Accepted b => match role a with
      | Leader n (Some p) l =>
          if equal (fst p) b then
            let l := map fst (put from tt (map (fun k => (k, tt)) l)) in
            choose_if_accepted record_chosen (with_role (Leader n (Some p) l) w)
          else w
      | _ => w
      end
  | Chosen b => match accepted a with Some (c, _) => if equal c b then record_chosen w else w | None => w end
  end.

(** A candidate with a quorum drops the answers whose dependencies it lacks, because their senders may have failed. *)
Definition usable (s : @rm Op Val) (l : list (nat * option proposal)) : list (nat * option proposal) :=
  let is_held x := match x with Some (_, p) => vleb nR (depends p) (rts s) | None => true end in
  filter (fun x => negb (is_quorum voters (map fst l)) || (fst x =? me s) || is_held (snd x)) l.

Definition on_order_timer (m : orderer) : owork :=
  let w := begin m in let a := seat_ w in
  match role a with
  | Follower =>
      let waits x := vleb nR (q_prev (fst (snd x))) (vts (rm_of w)) && negb (known (rm_of w) (fst x)) in
      let unrecorded := match accepted a with Some (_, p) => held SEQ (rm_of w) <? final p | None => false end in
      if unrecorded || existsb waits (wanted_ w) then start_view w else w
  | Candidate l =>
      let l := usable (rm_of w) l in
      let w := with_role (Candidate l) w in
      let silent := filter (fun k => negb (existsb (Nat.eqb k) (map fst l))) (others w) in
      lead_if_joined record_chosen (say silent (NewView (joined a)) w)
  | Leader _ (Some p) l => say (filter (fun k => negb (existsb (Nat.eqb k) l)) (others w)) (Propose p) w
  | Leader _ None _ => w
  end.

(** Runs a handler of the causal protocol on a replica that also takes part in consensus. *)
Definition on_causal (f : mgr -> work) (m : orderer) : owork :=
  mkowork (f (causal m)) (own m) (wanted m) (offered m) [] [].
(** Handles gossip. Unless the message is ignored, its records may allow a waiting consensus round to continue. *)
Definition hear_ordered (m : orderer) (said : nat) (g : @gsp Op) : owork :=
  let s := core (causal m) in
  let ignored := negb (said =? epoch C) || (updatable (me s) && (get (rts s) (me s) <? get (g_ts g) (me s))) in
  let w := on_causal (fun m => hear C m said g) m in
  if ignored then w else continue_ordering w.
(** After a crash, only the log and the promises are left. *)
Definition on_order_start (s : @rm Op Val) (a : @seat Op) : orderer :=
  mkorderer (on_start C s) (mkseat (joined a) (accepted a) Follower) [] None.
End ForcedHandlers.
