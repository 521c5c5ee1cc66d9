(** An abstract model of the durable states of a cluster, whose steps are smaller than those of the handlers. It has no
    messages and no consensus: a replica may receive any record, and the steps [orders] and [chooses] have the result of
    consensus as their premises. [ModelHolds] proves that each of its states is [sound]. [Refinement] proves that the
    handlers take only these steps, with premises that follow from [Paxos]. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant.

Definition same_name (p q : name) : bool := (fst p =? fst q) && (snd p =? snd q).

Section Model.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).
Notation durable := (@durable Op Val).

Record model := mkmodel {
  now : name -> durable;
  all : list record;
  made : list (name * record);     (* the causal records, with the members that made them *)
  posts : list (name * durable);   (* the states in which members have sent gossip, snapshots or requests to leave *)
  latest : nat;                    (* the last epoch that consensus has chosen *)
  chosen : nat -> configuration;   (* the configuration of each epoch up to [latest] *)
  offers : list configuration }.   (* the proposed configurations *)

Definition is_installed (y : model) (g : configuration) : Prop := epoch g <= latest y /\ chosen y (epoch g) = g.
(** A member of the latest configuration that has started. *)
Definition current (y : model) (p : name) : Prop :=
  started (now y p) = true /\ is_listed (chosen y (latest y)) p = true.
(** The gaps of all closings, and the ones among them that a replica with the data [s] has passed. *)
Definition gaps_until (plan : nat -> configuration) (x : nat) : list gap :=
  flat_map (fun z => last_gaps (plan z)) (seq 0 (S x)).
Definition all_gaps (y : model) : list gap := gaps_until (chosen y) (latest y).
Definition has_passed (l : list gap) (s : replica) : Prop :=
  forall a, In a (gaps s) <-> In a l /\ gap_end a <= get (replica_ts s) (gap_origin a).
(** Replica [p] had the record [r] in epoch [e]. If [r] is lost, then that was before the closing, and [p] has not been
    a member since the epoch in which the closing was chosen. *)
Definition has_shown (y : model) (p : name) (e : nat) (r : record) : Prop :=
  started (now y p) = true /\ counts (replica_ts (now y p)) r /\ e <= latest y /\
  forall x, x <= latest y -> is_skipped (last_gaps (chosen y x)) r = true ->
    e < x /\ forall z, pred x <= z <= latest y -> is_listed (chosen y z) p = false.
(** Member [p] has sent its state [m], and a replica with the data [s] has all of its records. *)
Definition heard (y : model) (s : replica) (p : name) (m : durable) : Prop :=
  In (p, m) (posts y) /\ vle (replica_ts m) (replica_ts s).

Definition receive (s : replica) (r : record) : replica :=
  add_records s (vset width (replica_ts s) (r_origin r) (r_seq r)) [r].
Definition with_rows (d : durable) (rows : list vec) : durable := with_data d (with_table d rows).

(** ** The steps of replica [i] *)
Section Steps.
Variables (y : model) (i : name).
Let n := now y i.
Let g := config n.

Definition replace (d : durable) : name -> durable := fun p => if same_name p i then d else now y p.
Definition becomes (d : durable) : model :=
  mkmodel (replace d) (all y) (made y) (posts y) (latest y) (chosen y) (offers y).
Definition adds (r : record) (makers : list (name * record)) : model :=
  mkmodel (replace (with_data n (receive n r))) (r :: all y) makers (posts y) (latest y) (chosen y) (offers y).

(** A renewal moves only members that have confirmed the epoch, and a member leaves only with all of its records. *)
Definition may_offer (a : action) (moves : nat -> bool) : Prop :=
  match a with
  | Renew _ _ => forall p, is_listed g p = true -> moves (fst p) = true ->
      exists m, heard y n p m /\ epoch (config m) = epoch g
  | Configure | Join | RemoveLost _ => True
  | Close => forall p, is_listed g p = true -> exists m, heard y n p m /\ epoch (config m) = epoch g
  | Leave k _ => exists p m c, fst p = k /\ heard y n p m /\ leave_request m = Some c /\
      seen_changes c = changes g /\ changes (config m) = changes g
  end.

Inductive model_step : model -> Prop :=
| records u : is_voter n = true -> leave_request n = None -> is_closed n = false ->
    length (sendable n) < log_max -> is_known n (u_id u) = false ->
    get (u_prev u) (fst i) <= get (replica_ts n) (fst i) -> is_in_window g (fst i) (period (u_id u)) = true ->
    (forall r, In r (all y) -> r_id r = u_id u -> r_origin r <> sequencer) ->
    let r := stamp n (fst i) (barrier n) u in model_step (adds r ((i, r) :: made y))
(* A causal record comes from a member, or from a stranger with a newer epoch. *)
| receives r : In r (all y) -> r_seq r = S (get (replica_ts n) (r_origin r)) ->
    r_origin r = sequencer \/ (exists p e, has_shown y p e r /\ (is_listed g p = true \/ epoch g < e)) ->
    model_step (becomes (with_data n (receive n r)))
| passes a : In a (all_gaps y) -> get (replica_ts n) (gap_origin a) = gap_last a ->
    model_step (becomes (with_data n (skip n a)))
| applies : model_step (becomes (with_data n (apply_stable n)))
| posts_state : is_voter n = true ->
    model_step (mkmodel (now y) (all y) (made y) ((i, n) :: posts y) (latest y) (chosen y) (offers y))
(* A relayed table counts only in its own epoch. The reply to a poll has [everywhere] in each row. *)
| learns p m rows : heard y n p m -> is_listed g p = true -> epoch (config m) <= epoch g ->
    rows = [] \/ epoch (config m) = epoch g /\ (rows = table m \/ rows = poll_table m) ->
    model_step (becomes (with_data n (merge_table n (fst p) (replica_ts m) rows)))
| resets_table rows : (forall k, vle (nth k rows []) (everywhere n)) -> model_step (becomes (with_rows n rows))
| discards upto : vle upto (replica_ts n) ->
    (forall p, is_listed g p = true -> p = i /\ started n = true \/ vle upto (row n (fst p))) ->
    (forall k, is_unclosed g k = true -> vle upto (row n k)) ->
    model_step (becomes (with_data n (discard n upto)))
| trims upto : vle upto (cut g) -> model_step (becomes (with_data n (remove_records n upto)))
| enters h rows : is_installed y h -> epoch g <= epoch h -> vle (full_cut h) (replica_ts n) ->
    (forall k, nth k rows [] = [] \/ is_unchanged g h k = true /\ nth k rows [] = row n k) ->
    model_step (becomes (with_rows (with_configuration n h) rows))
| installs p m : started n = true -> In (p, m) (posts y) -> may_install n m = true ->
    model_step (becomes
      (mkdurable i true (continue_as m n) (config m) (leave_request n) (joined n) (accepted n) (barrier n)))
| adopts p m : started n = false -> In (p, m) (posts y) -> model_step (becomes (with_rows (adopt_snapshot n m) []))
| starts p m : started n = false -> is_listed g i = true -> heard y n p m -> epoch (config m) = epoch g ->
    model_step (becomes (promote n))
| asks_to_leave c : is_voter n = true -> leave_request n = None ->
    model_step (becomes (apply_change n (LeaveRequested c)))
| votes v last : model_step (becomes (with_votes n v last))
| offers_change a moves : is_voter n = true -> may_offer a moves ->
    model_step (mkmodel (now y) (all y) (made y) (posts y) (latest y) (chosen y)
      (next_configuration g a (replica_ts n) moves :: offers y))
(* Consensus gives the next position to a new update, but only in the latest epoch. *)
| orders r : is_voter n = true -> epoch g = latest y -> r_origin r = sequencer -> fresh (all y) r ->
    r_seq r = S (ordered n) -> r_seq r = S (get (r_prev r) sequencer) -> is_live g (period (r_id r)) = true ->
    ~ In (r_id r) (map r_id (all y)) -> model_step (adds r (made y))
(* Consensus ends the latest epoch after all of its forced updates. A member that stays has the cut. *)
| chooses h j : In h (offers y) -> epoch h = S (latest y) ->
    (forall r, In r (all y) -> r_origin r = sequencer -> counts (cut h) r) ->
    started (now y j) = true -> is_listed h j = true -> vle (cut h) (replica_ts (now y j)) ->
    model_step (mkmodel (now y) (all y) (made y) (posts y) (S (latest y))
      (fun x => if x =? S (latest y) then h else chosen y x) (offers y)).
End Steps.

(** The founders count as having posted their first states, because all know that the others are in epoch 0. *)
Definition first_model (founders : nat) : model :=
  let g := founding founders in
  mkmodel (fun p => new_node founders p) [] [] (map (fun k => ((k, 0), disk (new_node founders (k, 0)))) (members g)) 0
    (fun _ => g) [].

Inductive runs_to : model -> Prop :=
| at_first founders : runs_to (first_model founders)
| at_next y i y' : runs_to y -> model_step y i y' -> runs_to y'.

(** ** What holds in each state *)

(** Configuration [h] is [g] or a later one. *)
Record succeeds (g h : configuration) : Prop := {
  N_cut : vle (cut g) (cut h);
  N_full_cut : vle (full_cut g) (full_cut h);
  N_changes : changes g <= changes h;
  N_live : forall q, is_live h q = true -> is_live g q = true;
  N_members : changes g = changes h -> forall p, is_listed g p = is_listed h p }.

Record sound (y : model) : Prop := {
  S_shared : Shared (all y);
  S_name : forall p, own_name (now y p) = p;
  S_own : forall p, Own (all y) (config (now y p)) (now y p);
  S_installed : forall p, is_installed y (config (now y p));
  S_numbered : forall x, x <= latest y -> epoch (chosen y x) = x;
  S_chain : forall x x', x <= x' <= latest y -> succeeds (chosen y x) (chosen y x');
  S_next : forall x, x < latest y -> exists a v moves, chosen y (S x) = next_configuration (chosen y x) a v moves;
  (** A member that has left never returns. *)
  S_once : forall x1 x2 x3 p, x1 <= x2 <= x3 -> x3 <= latest y ->
    is_listed (chosen y x1) p = true -> is_listed (chosen y x3) p = true -> is_listed (chosen y x2) p = true;
  S_started : forall p, started (now y p) = true ->
    exists x, x <= epoch (config (now y p)) /\ is_listed (chosen y x) p = true;
  S_holder : forall r, In r (all y) -> (exists p, current y p /\ counts (replica_ts (now y p)) r) \/
    is_unclosed (chosen y (latest y)) (r_origin r) = true \/ is_skipped (all_gaps y) r = true;
  S_somewhere : forall r, In r (all y) -> is_skipped (all_gaps y) r = false ->
    exists p, counts (replica_ts (now y p)) r;
  S_entry : forall p r, current y p -> In r (all y) -> r_origin r = fst p -> counts (replica_ts (now y p)) r;
  S_passed : forall p, has_passed (all_gaps y) (now y p);
  S_posts_passed : forall p m, In (p, m) (posts y) -> has_passed (all_gaps y) m;
  (** No record has the last number of a gap, and two gaps of one entry do not overlap. *)
  S_gaps : forall a, In a (all_gaps y) -> gap_origin a < members_max /\ gap_last a < gap_end a /\
    (forall r, In r (all y) -> r_origin r = gap_origin a -> r_seq r <> gap_end a) /\
    forall b, In b (all_gaps y) -> gap_origin b = gap_origin a ->
      b = a \/ gap_end a <= gap_last b \/ gap_end b <= gap_last a;
  S_gap_last : forall x a, x <= latest y -> In a (last_gaps (chosen y x)) ->
    gap_last a <= get (cut (chosen y x)) (gap_origin a);
  (** No member of the epoch in which a closing is chosen, or of a later one, holds a lost record. *)
  S_survivor : forall x z p, pred x <= z -> x <= latest y -> z <= latest y -> started (now y p) = true ->
    is_listed (chosen y z) p = true -> lies_in (last_gaps (chosen y x)) (replica_ts (now y p)) = false;
  (** A member has entered the epoch of each gap, or the epoch before it. Then there has been no later closing. *)
  S_recent : forall p a, current y p -> In a (all_gaps y) -> let e := epoch (config (now y p)) in
    gap_end a <= get (full_cut (chosen y e)) (gap_origin a) \/
    e < latest y /\ forall x, e < x <= latest y -> In a (last_gaps (chosen y x));
  (** The entry of a member gets no gap. *)
  S_open : forall p, current y p -> is_closed (now y p) = false;
  S_shown : forall p r, started (now y p) = true -> In r (history (now y p) ++ blocked (now y p)) ->
    has_shown y p (epoch (config (now y p))) r;
  (** A record that all members are known to have is never lost. *)
  S_discarded : forall p r, In r (history (now y p)) -> counts (everywhere (now y p)) r ->
    is_skipped (all_gaps y) r = false;
  S_everywhere : forall i p, current y p -> vle (everywhere (now y i)) (replica_ts (now y p));
  S_row : forall i p, current y p -> is_listed (config (now y i)) p = true ->
    vle (row (now y i) (fst p)) (replica_ts (now y p));
  (** A member that accepts updates is still a member, however long it has been away, unless it was removed as lost. *)
  S_recorder : forall p, started (now y p) = true -> leave_request (now y p) = None -> current y p \/
    is_unclosed (chosen y (latest y)) (fst p) = true \/ exists a, In a (all_gaps y) /\ gap_origin a = fst p /\
      forall x, x <= latest y -> is_listed (chosen y x) p = true -> get (full_cut (chosen y x)) (fst p) <= gap_last a;
  S_window : forall p, current y p ->
    forall q x, is_in_window (config (now y p)) (fst p) q = true -> x <= latest y -> is_live (chosen y x) q = true;
  S_posts : forall p m, In (p, m) (posts y) ->
    own_name m = p /\ is_voter m = true /\ Own (all y) (config m) m /\ is_installed y (config m) /\
    started (now y p) = true /\ epoch (config m) <= epoch (config (now y p)) /\
    vle (replica_ts m) (replica_ts (now y p));
  (** A snapshot of a later epoch has all that a replica has found to be everywhere, however old the snapshot is. *)
  S_later_post : forall i p m, In (p, m) (posts y) -> epoch (config (now y i)) < epoch (config m) ->
    vle (everywhere (now y i)) (replica_ts m);
  S_founders : forall p, is_listed (chosen y 0) p = true ->
    exists m, In (p, m) (posts y) /\ epoch (config m) = 0 /\ replica_ts m = [] }.

(** The effect of any number of steps of replica [i]. *)
Record grows (i : name) (y y' : model) : Prop := {
  W_all : incl (all y) (all y');
  W_fresh : forall r, In r (all y') -> In r (all y) \/ fresh (all y) r;
  W_posts : incl (posts y) (posts y');
  W_offers : incl (offers y) (offers y');
  W_latest : latest y <= latest y';
  W_chosen : forall x, x <= latest y -> chosen y' x = chosen y x;
  W_passed : forall s, Counted (all y) (gaps s) (replica_ts s) -> has_passed (all_gaps y) s ->
    has_passed (all_gaps y') s;
  W_shown : forall p e r, In r (all y) -> has_shown y p e r -> has_shown y' p e r;
  W_others : forall p, p <> i -> now y' p = now y p;
  W_started : forall p, started (now y p) = true -> started (now y' p) = true /\
    vle (replica_ts (now y p)) (replica_ts (now y' p)) /\ epoch (config (now y p)) <= epoch (config (now y' p)) }.
End Model.
