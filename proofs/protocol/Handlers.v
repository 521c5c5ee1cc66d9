(** The handlers of a replica, as pure functions from a state and an input to the next state, the messages and the
    journal entries. Each mirrors the function of the same name in src/, and the tests run them beside the Rust code.
    [Claim] states what they guarantee.

    The file goes from the helpers to the handlers: gossip, causal requests, consensus, reconfiguration and snapshots.
    [handle], at its end, passes each input to its handler. Throughout, [k] is the work done so far. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node.

(** ** Lists that stand for maps *)

Definition id_before (a b : request_id) : bool :=
  (client a <? client b) || ((client a =? client b) && (serial a <? serial b)).
Definition remove_id {A} (key : A -> request_id) (c : request_id) (l : list A) : list A :=
  filter (fun x => negb (same_id c (key x))) l.
Fixpoint insert_sorted {A} (is_before : A -> A -> bool) (x : A) (l : list A) : list A :=
  match l with
  | [] => [x]
  | y :: t => if is_before x y then x :: l else y :: insert_sorted is_before x t
  end.
Definition put_id {A} (key : A -> request_id) (x : A) (l : list A) : list A :=
  insert_sorted (fun a b => id_before (key a) (key b)) x (remove_id key (key x) l).
Definition put_entry {A} (key : A -> nat) (x : A) (l : list A) : list A :=
  insert_sorted (fun a b => key a <? key b) x (filter (fun y => negb (key x =? key y)) l).

Section Handlers.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation update := (@update Op).
Notation record := (@record Op).
Notation gossip := (@gossip Op).
Notation content := (@content Op).
Notation proposal := (@proposal Op).
Notation durable := (@durable Op Val).
Notation node := (@node Op Val).
Notation work := (@work Op Val).
Variable C : settings.

Definition covers (v u : vec) : bool := vleb width u v.
Definition peers (d : durable) : list nat := filter (fun j => negb (started d && (j =? me d))) (members (config d)).

(** ** Sending gossip *)

Definition partners_of (d : durable) : list nat :=
  if epoch (config d) =? 0 then partners C else if started d then peers d else [].
Definition is_confirmed (d : durable) (j : nat) : bool :=
  let has_all j := covers (row d j) (replica_ts d) in has_all j && (negb (relays C) || forallb has_all (peers d)).
Definition has_news (d : durable) (j : nat) : bool := has_entry j (partners_of d) && negb (is_confirmed d j).
Definition lacks_configuration (n : node) (j : nat) : bool :=
  (nth j (confirmed n) 0 <? epoch (config n)) && has_entry j (partners_of n).

(** Gossip with the records [log], for a receiver that is known to have the epoch [known]. *)
Definition make_gossip (d : durable) (known : nat) (log : list record) (asks : bool) (rows : list vec) : gossip :=
  mkgossip (own_name d) (epoch (config d)) (if known <? epoch (config d) then Some (config d) else None)
    (if covers (everywhere d) (discarded d) then [] else discarded d) log (replica_ts d) true asks rows.

(** Sends peer [j] the records that [known] does not count. *)
Definition send_gossip (j : nat) (known : vec) (k : work) : work :=
  let known_epoch := nth j (confirmed k) 0 in
  let asks := negb (is_confirmed k j) || (known_epoch <? epoch (config k)) in
  let log := between known (replica_ts k) (sendable k) in
  if started k then emit (SendGossip j (make_gossip k known_epoch log asks (if relays C then table k else []))) k
  else k.

Definition set_ack (j : nat) (is_pending : bool) (k : work) : work :=
  set_pacing (tabulate (fun i => if i =? j then is_pending else nth i (pending_acks k) false)) (unsent k) k.
Definition gossip_to (j : nat) (k : work) : work := set_ack j false (send_gossip j (row k j) k).

Definition count_for_batch (k : work) : work :=
  if gossip_batch C =? 0 then k
  else if S (unsent k) <? gossip_batch C then set_pacing (pending_acks k) (S (unsent k)) k
  else fold_left (fun (k : work) j => gossip_to j k) (partners_of k) (set_pacing (pending_acks k) 0 k).

(** A peer that gets gossip anyway needs no separate acknowledgement. *)
Definition drop_redundant_acks (k : work) : work :=
  let is_redundant j := has_entry j (peers k) && (has_news k j || lacks_configuration k j) in
  set_pacing (tabulate (fun j => nth j (pending_acks k) false && negb (is_redundant j))) (unsent k) k.

Definition pull_from (j : nat) (k : work) : work := if j =? me k then k else emit (SendPull j (replica_ts k)) k.
Definition has_leader (v : view) : bool := negb (fst v =? 0).

(** Asks for the first missing dependency: its origin, or the leader if it is a forced update. *)
Definition pull_missing (prev : vec) (k : work) : work :=
  match find (fun o => get (replica_ts k) o <? get prev o) (seq 0 width) with
  | Some o =>
      let source := if (o =? sequencer) && has_leader (joined k) then snd (joined k) else o in
      if pulls C && started k && is_active (config k) source then pull_from source k else k
  | None => k
  end.

(** ** The log *)

(** Adds the records that continue the log, and applies all that become stable. *)
Definition merge_log (l : list record) (k : work) : work :=
  match next_records (replica_ts k) l with (_, []) => k | (t, new) => commit (Logged t new) k end.

Definition paced (d : durable) (upto : vec) : vec := vmin width upto (discard_max C (discarded d) upto).
(** Counts the records that this replica and all members are known to have. Nothing is known about a lost member, so
    garbage collection waits until its entry is closed. *)
Definition known_everywhere (d : durable) : vec :=
  fold_left (fun v j => vmin width v (row d j))
    (filter (fun j => negb (is_voter d && (j =? me d))) (taken (config d))) (replica_ts d).

(** There is garbage if more records are everywhere, or if one that was blocked until now is applied. *)
Definition collect (k : work) : work :=
  let upto := paced k (known_everywhere k) in
  if covers (everywhere k) upto && negb (existsb (is_counted (discarded k)) (applied k)) then k
  else commit (Discarded upto) k.

Definition on_trim (wanted : vec) (k : work) : work :=
  let upto := paced k (vmin width (cut (config k)) wanted) in
  if covers (discarded k) upto then k else commit (Trimmed upto) k.

(** ** Causal updates and queries *)

Definition answer (c : request_id) (k : work) : work := emit (Answer c (value k) (value_ts k)) k.
Definition answer_waiting (k : work) : work :=
  let is_ready q := covers (value_ts k) (snd q) in
  set_waiting (filter (fun q => negb (is_ready q)) (waiting k))
    (fold_left (fun (k : work) q => answer (fst q) k) (filter is_ready (waiting k)) k).
Definition discard_and_answer (k : work) : work := answer_waiting (collect k).

Definition on_query (c : request_id) (prev : vec) (k : work) : work :=
  if lies_in (gaps k) prev then emit (Refusal c LostDependency) k
  else if covers (value_ts k) prev then answer c k
  else if (queries_max C <=? length (waiting k)) && negb (has_id c (map fst (waiting k))) then
    emit (Refusal c Overloaded) k
  else set_waiting (put_id fst (c, prev) (waiting k)) (pull_missing prev k).

(** Passes a gap if all records before it have arrived. The queries that wait for a lost update get a refusal, because
    their answers would lack it. *)
Definition refuse_lost_queries (k : work) : work :=
  let is_lost q := lies_in (gaps k) (snd q) in
  set_waiting (filter (fun q => negb (is_lost q)) (waiting k))
    (fold_left (fun (k : work) q => emit (Refusal (fst q) LostDependency) k) (filter is_lost (waiting k)) k).
Definition pass_gap (k : work) (a : gap) : work :=
  if get (replica_ts k) (gap_origin a) =? gap_last a then refuse_lost_queries (commit (GapPassed a) k) else k.
Definition pass_gaps (g : configuration) (k : work) : work := fold_left pass_gap (last_gaps g) k.

Definition reply_if_known (c : request_id) (k : work) : work :=
  match timestamp_of k c with Some t => emit (Reply c t) k | None => k end.

(** Gives a new causal update its timestamp, stores it in the log, and replies. *)
Definition record_update (u : update) (k : work) : work :=
  let r := stamp k (me k) (barrier k) u in
  emit (Reply (u_id u) (r_ts r))
    (pull_missing (u_prev u) (commit (Logged (vset width (replica_ts k) (me k) (r_seq r)) [r]) k)).
Definition accept (u : update) (k : work) : work :=
  drop_redundant_acks (count_for_batch (discard_and_answer (record_update u k))).

(** ** Consensus: the acceptor *)

Definition request_key (x : update * bool) : request_id := u_id (fst x).
Definition send_paxos (to : list nat) (m : @paxos_message Op) (k : work) : work :=
  fold_left (fun (k : work) j => emit (SendConsensus j (Paxos (epoch (config k)) m)) k) to k.

(** The command that this replica could propose: its own request to leave, or the last one that it has received. *)
Definition proposable_command (n : node) : option command :=
  let is_ready c :=
    is_valid (config n) c && match requested c with Leave _ held => covers (replica_ts n) held | _ => true end in
  let to_list (c : option command) := match c with Some c => [c] | None => [] end in
  find is_ready (to_list (leave_request n) ++ to_list (pending_command n)).
Definition forward_command (leader : nat) (k : work) : work :=
  match proposable_command k with Some c => emit (SendConsensus leader (Command c)) k | None => k end.

(** Becomes a follower, and forwards the requests of its own clients. *)
Definition follow (leader : nat) (k : work) : work :=
  let own := filter snd (requests k) in
  fold_left (fun (k : work) x => emit (SendConsensus leader (Forward (fst x))) k) own
    (set_requests own (set_deferred None (set_role Follower (forward_command leader k)))).

Definition may_accept (d : durable) (b : ballot) : bool :=
  negb (is_earlier (fst b) (joined d)) && match accepted d with Some (last, _) => is_lower last b | None => true end.
Definition has_accepted (d : durable) (b : ballot) : bool :=
  match accepted d with Some (last, _) => same_ballot last b | None => false end.

Definition on_proposal (p : proposal) (k : work) : work :=
  let b := fst p in
  let leader := snd (fst b) in
  if negb (may_accept k b) then
    if has_accepted k b then send_paxos [leader] (Accepted b) k
    else if is_earlier (fst b) (joined k) then send_paxos [leader] (NewView (joined k)) k
    else k
  else if negb (covers (replica_ts k) (dependencies (snd p))) then set_deferred (Some p) (pull_from leader k)
  else
    let k := if same_view (fst b) (joined k) then k else follow leader k in
    send_paxos [leader] (Accepted b) (commit (ProposalAccepted p) (set_deferred None k)).

(** ** Consensus: what to propose *)

Definition has_confirmed (n : node) (j : nat) : bool := (j =? me n) || (epoch (config n) <=? nth j (confirmed n) 0).
(** A member is back from an absence, but still in an old period. *)
Definition has_returned_member (n : node) : bool :=
  existsb (fun j => (own_period (entry_of (config n) j) <? newest_period (config n)) && has_confirmed n j)
    (members (config n)).
(** Any member may have further records of a lost one. After it has confirmed the epoch, it takes no more of them. *)
Definition may_close (n : node) : bool :=
  negb (length (unclosed (config n)) =? 0) && forallb (has_confirmed n) (members (config n)).
Definition next_action (n : node) : option action :=
  if may_close n then Some Close else
  match proposable_command n with
  | Some c => Some (requested c)
  | None => if has_returned_member n then Some (Renew (epoch (config n)) false) else None
  end.

Definition can_be_ordered (d : durable) (u : update) : bool :=
  covers (value_ts d) (u_prev u) && is_live (config d) (period (u_id u)) && negb (is_known d (u_id u))
  && negb (lies_in (gaps d) (u_prev u)).
Definition last_accepted_id (d : durable) : option request_id :=
  match accepted d with Some (_, Records l) => fold_left (fun _ r => Some (r_id r)) l None | _ => None end.
Definition follows_own_update (d : durable) : bool :=
  match last_accepted_id d with Some c => client c =? leader_client | None => false end.

(** The updates for the next proposal. The search begins after the last proposed one, so that no client starves. *)
Definition next_requests (n : node) : list update :=
  let all := map fst (requests n) in
  let is_later u := match last_accepted_id n with Some c => id_before c (u_id u) | None => true end in
  firstn (proposal_max C) (filter (can_be_ordered n) (filter is_later all ++ filter (fun u => negb (is_later u)) all)).

Fixpoint decide_all (v : Val) (earlier : list Op) (l : list update) : list update :=
  match l with
  | [] => []
  | u :: l =>
      let op := decide v earlier (u_op u) in
      mkupdate (u_id u) (u_ack u) (u_prev u) op :: decide_all v (earlier ++ [op]) l
  end.
(** A tick or a fence, which is valid only for the next position. *)
Definition own_update (d : durable) (op : Op) : update :=
  mkupdate (mkid leader_client (newest_period (config d)) (S (ordered d))) (S (ordered d)) [] op.

Definition is_tick_due (n : node) : bool :=
  match due n with Some (position, _) => position =? ordered n | None => false end.
Definition is_barrier_open (d : durable) : bool := ordered d <? barrier d.

(** ** Consensus: the leader *)

Definition has_quorum (n : node) : bool :=
  match role n with
  | Follower => false
  | Candidate answers => is_quorum (members (config n)) (map fst answers)
  | Leader _ _ accepted_by => is_quorum (members (config n)) (me n :: accepted_by)
  end.

(** A new leader must complete the newest reported proposal, unless its own log contains it. *)
Definition unfinished (d : durable) (answers : list (nat * option proposal)) : option (nat * content) :=
  match newest answers with
  | Some (j, (_, Records l)) => if ordered d <? last_position l then Some (j, Records l) else None
  | Some (j, (_, x)) => Some (j, x)
  | None => None
  end.

Definition send_proposal (count : nat) (x : content) (k : work) : work :=
  let p := ((joined k, count), x) in send_paxos (peers k) (Propose p) (set_role (Leader count (Some p) []) k).

Definition become_candidate (k : work) : work :=
  let v := (S (fst (joined k)), me k) in
  send_paxos (peers k) (NewView v) (set_role (Candidate [(me k, accepted k)]) (commit (ViewJoined v) k)).

(** Replies to the requests that have a position now, and refuses those that depend on a lost update. Drops them, and
    those whose period has ended. *)
Definition answer_request (u : update) (k : work) : work :=
  if is_known k (u_id u) then reply_if_known (u_id u) k
  else if lies_in (gaps k) (u_prev u) then emit (Refusal (u_id u) LostDependency) k else k.
Definition answer_requests (k : work) : work :=
  let still_waits x := negb (is_known k (request_key x)) && is_live (config k) (period (request_key x))
    && negb (lies_in (gaps k) (u_prev (fst x))) in
  set_requests (filter still_waits (requests k))
    (fold_left (fun (k : work) x => answer_request (fst x) k) (filter snd (requests k)) k).

Definition may_enter (d : durable) (g : configuration) : bool :=
  (epoch (config d) <? epoch g) && covers (replica_ts d) (full_cut g).

(** Enters a configuration. What is known about an entry is dropped if its member changes. *)
Definition switch_epoch (g : configuration) (k : work) : work :=
  let kept {A} (default : A) (l : list A) :=
    tabulate (fun j => if is_unchanged (config k) g j then nth j l default else default) in
  let command := match pending_command k with Some c => if is_valid g c then Some c else None | None => None end in
  let next := set_table (kept [] (table k)) (commit (EpochEntered g) k) in
  set_requests (if is_voter next then requests k else []) (set_role Follower (set_deferred None (set_command command
    (set_confirmed (kept 0 (confirmed k)) (set_pacing (kept false (pending_acks k)) (unsent k) next))))).

(** The old leader starts the first view of a new epoch, or the first member does if that leader has left. *)
Definition leads_first (n : node) (g : configuration) : bool :=
  match role n with Leader _ _ _ => true | _ => false end
  || (negb (is_active g (snd (joined n))) && (hd members_max (members g) =? me n)).

(** A cluster of one member chooses each proposal at once, so the functions below call each other. [on_quorum] stands
    for [choose_if_accepted], which closes the circle. *)
Section Leader.
Variable on_quorum : work -> work.

Definition propose (count : nat) (x : content) (k : work) : work := on_quorum (send_proposal count x k).
Definition propose_updates (count : nat) (l : list update) (k : work) : work :=
  propose count (Records (sequence (value_ts k) (ordered k) l)) k.

Definition propose_requests (count : nat) (k : work) : work :=
  match next_requests k, fence with
  | [], Some op => if is_barrier_open k then propose_updates count [own_update k op] k else k
  | [], None => k
  | l, _ => propose_updates count (decide_all (value k) [] l) k
  end.

(** Proposes a configuration, a tick or updates, if the last proposal is chosen. Ticks and clients take turns. *)
Definition propose_next (k : work) : work :=
  match role k, next_action k with
  | Leader count None _, Some a =>
      propose (S count) (NextConfiguration (next_configuration (config k) a (replica_ts k) (has_confirmed k))) k
  | Leader count None _, None =>
      if negb (get (value_ts k) sequencer =? ordered k) then k else
      let must_yield := follows_own_update k && negb (length (next_requests k) =? 0) in
      match (if must_yield then None else due k) with
      | Some (_, timeouts) =>
          let k := set_due None k in
          match tick (value k) timeouts with
          | Some op => propose_updates (S count) [own_update k op] k
          | None => propose_requests (S count) k
          end
      | None => propose_requests (S count) k
      end
  | _, _ => k
  end.

Definition lead_if_joined (k : work) : work :=
  match role k with
  | Candidate answers =>
      if negb (has_quorum k) then k else
      match unfinished k answers with
      | Some (j, x) => if covers (replica_ts k) (dependencies x) then propose 1 x k else pull_from j k
      | None => propose_next (set_role (Leader 0 None []) k)
      end
  | _ => k
  end.

Definition start_view (k : work) : work := lead_if_joined (become_candidate k).

(** Takes the steps that new records permit: replies, a vote, and a proposal. *)
Definition continue_ordering (k : work) : work :=
  let k := answer_requests k in
  let k := match deferred k with Some p => on_proposal p (set_deferred None k) | None => k end in
  propose_next (lead_if_joined k).

Definition enter_epoch (g : configuration) (k : work) : work :=
  if negb (may_enter k g) then k else
  let next := switch_epoch g k in if is_voter next && leads_first k g then start_view next else next.

(** Puts a chosen proposal into effect. *)
Definition record_chosen (x : content) (k : work) : work :=
  continue_ordering match x with
  | Records l =>
      match snd (next_records (replica_ts k) l) with
      | [] => k
      | _ => drop_redundant_acks (discard_and_answer (merge_log l k))
      end
  | NextConfiguration g => discard_and_answer (enter_epoch g (pass_gaps g k))
  end.
End Leader.

(** The leader's own vote is the last one. *)
Definition announce (count : nat) (p : proposal) (accepted_by : list nat) (k : work) : work :=
  send_paxos (peers k) (Chosen (fst p)) (commit (ProposalAccepted p) (set_role (Leader count None accepted_by) k)).

Fixpoint choose_times (n : nat) (k : work) : work :=
  match n, role k with
  | S n, Leader count (Some p) accepted_by =>
      if has_quorum k then record_chosen (choose_times n) (snd p) (announce count p accepted_by k) else k
  | _, _ => k
  end.
(** One step chooses at most one proposal for each request, and a few that no client has asked for. *)
Definition choose_if_accepted (k : work) : work := choose_times (8 + length (requests k)) k.

(** ** Consensus: the handlers *)

(** Lets the leader propose. A follower starts a view if it knows of no other leader, and otherwise calls [forward]. *)
Definition alert_leader (forward : nat -> work -> work) (k : work) : work :=
  match role k with
  | Leader _ _ _ => propose_next choose_if_accepted k
  | Candidate _ => k
  | Follower =>
      if has_leader (joined k) && negb (snd (joined k) =? me k) then forward (snd (joined k)) k
      else start_view choose_if_accepted k
  end.

(** Handles a new forced update. [replies] is true if it comes from its client, and false if a peer forwards it. *)
Definition on_ordered_update (u : update) (replies : bool) (k : work) : work :=
  let c := u_id u in
  if (updates_max C <=? length (requests k)) && negb (has_id c (map request_key (requests k))) then
    if replies then emit (Refusal c Overloaded) k else k
  else
    let replies := replies || has_id c (map request_key (filter snd (requests k))) in
    alert_leader (fun leader (k : work) => if replies then emit (SendConsensus leader (Forward u)) k else k)
      (pull_missing (u_prev u) (set_requests (put_id request_key (u, replies) (requests k)) k)).

Definition on_command (from : nat) (c : command) (k : work) : work :=
  let alert := alert_leader (fun leader (k : work) => if from =? me k then forward_command leader k else k) in
  if negb (is_voter k && is_valid (config k) c) then k else
  match requested c with
  | Leave j held =>
      if negb (j =? from) then k
      else if from =? me k then
        alert (if is_leaving k then k
               else commit (LeaveRequested (mkcommand (seen_changes c) (Leave j (replica_ts k)))) k)
      else alert (set_command (Some c) (if covers (replica_ts k) held then k else pull_from from k))
  | _ =>
      (* A renewal must not displace another command, which advances the cut anyway. *)
      let is_displacing := match pending_command k with Some old => negb (is_renewal old) | None => false end in
      if is_renewal c && is_displacing then k else alert (set_command (Some c) k)
  end.

Definition on_new_view (from : nat) (v : view) (k : work) : work :=
  let is_new := is_earlier (joined k) v in
  if is_earlier v (joined k) then send_paxos [from] (NewView (joined k)) k
  else if snd v =? me k then
    (* This replica has led the view itself, which is possible only after a start from an old copy of its data. *)
    if is_new then start_view choose_if_accepted (commit (ViewJoined v) (set_role Follower k)) else k
  else
    let k := if is_new then commit (ViewJoined v) (follow (snd v) k) else k in
    send_paxos [snd v] (Joined (joined k) (accepted k)) k.

Definition on_paxos (from : nat) (m : @paxos_message Op) (k : work) : work :=
  match m, role k with
  | NewView v, _ => on_new_view from v k
  | Joined v last, Candidate answers =>
      if same_view v (joined k)
      then lead_if_joined choose_if_accepted (set_role (Candidate (put_entry fst (from, last) answers)) k) else k
  | Propose p, _ => on_proposal p k
  | Accepted b, Leader count (Some p) accepted_by =>
      if same_ballot (fst p) b
      then choose_if_accepted (set_role (Leader count (Some p) (put_entry (fun j => j) from accepted_by)) k) else k
  | Chosen b, _ =>
      match accepted k with
      | Some (last, x) => if same_ballot last b then record_chosen choose_if_accepted x k else k
      | None => k
      end
  | _, _ => k
  end.

Definition on_consensus (from : nat) (m : @consensus_message Op) (k : work) : work :=
  if negb (is_voter k) then k else
  match m with
  | Forward u => if is_known k (u_id u) then k else on_ordered_update u false k
  | Command c => on_command from c k
  | Paxos e m => if e =? epoch (config k) then on_paxos from m k else k
  end.

Definition has_unfinished_round (d : durable) : bool :=
  is_barrier_open d ||
  match accepted d with
  | Some (_, Records l) => ordered d <? last_position l
  | Some (_, NextConfiguration g) => ordered d <=? get (cut g) sequencer
  | None => false
  end.

(** A candidate with a quorum drops the answers whose dependencies it lacks, because their senders may have failed. *)
Definition usable_answers (n : node) (answers : list (nat * option proposal)) : list (nat * option proposal) :=
  let is_held last := match last with Some (_, x) => covers (replica_ts n) (dependencies x) | None => true end in
  filter (fun a => negb (has_quorum n) || (fst a =? me n) || is_held (snd a)) answers.

Definition on_order_timer (k : work) : work :=
  let silent answered := filter (fun j => negb (has_entry j answered)) (peers k) in
  if negb (is_voter k) then k else
  match role k with
  | Follower =>
      let wants_configuration := match next_action k with Some _ => true | None => false end in
      if has_unfinished_round k || existsb (can_be_ordered k) (map fst (requests k)) || wants_configuration
         || is_tick_due k
      then start_view choose_if_accepted k else k
  | Candidate answers =>
      let answers := usable_answers k answers in
      lead_if_joined choose_if_accepted
        (send_paxos (silent (map fst answers)) (NewView (joined k)) (set_role (Candidate answers) k))
  | Leader _ (Some p) accepted_by => send_paxos (silent accepted_by) (Propose p) k
  | Leader _ None _ => k
  end.

Definition on_clock (timeouts : option nat) (k : work) : work :=
  let now_due := match timeouts with Some n => Some (get (value_ts k) sequencer, n) | None => None end in
  let k := set_due (if is_voter k then now_due else None) k in
  if is_tick_due k then propose_next choose_if_accepted k else k.

(** ** An update arrives *)

Definition report_loss (known : nat) (k : work) : work := emit (StateLost known (get (replica_ts k) (me k))) k.

Definition on_update (u : update) (k : work) : work :=
  let c := u_id u in
  if started k && is_known k c then (if is_finished k c then k else reply_if_known c k)
  else if negb (is_voter k) || is_leaving k || is_closed k then emit (Refusal c ReadOnly) k
  else if get (replica_ts k) (me k) <? get (u_prev u) (me k) then
    emit (Refusal c MissingDependency) (report_loss (get (u_prev u) (me k)) k)
  else if negb (is_in_window (config k) (me k) (period c)) then
    emit (Refusal c (OutsideWindow (own_period (entry_of (config k) (me k))))) k
  else if lies_in (gaps k) (u_prev u) then emit (Refusal c LostDependency) k
  else if is_forced (u_op u) then on_ordered_update u true k
  else if (updates_max C <=? length (blocked k)) && negb (covers (value_ts k) (u_prev u))
          || (log_max <=? length (sendable k)) then
    emit (Refusal c Overloaded) k
  else accept u k.

Definition on_give_up (c : request_id) (k : work) : work :=
  set_requests (remove_id request_key c (requests k)) (set_waiting (remove_id fst c (waiting k)) k).

(** ** Gossip arrives *)

Definition merge_gossip (g : gossip) (k : work) : work := merge_log (filter (is_counted (g_ts g)) (g_log g)) k.

(** The sender is a member, and this replica has its epoch and all of its records. *)
Definition has_all_of (d : durable) (g : gossip) : bool :=
  is_listed (config d) (g_sender g) && (g_epoch g <=? epoch (config d)) && g_complete g
  && covers (replica_ts d) (g_ts g).

(** An old message needs no acknowledgement, because a newer one of its sender has arrived. *)
Definition note_question (g : gossip) (k : work) : work :=
  let j := fst (g_sender g) in
  let is_stale := covers (row k j) (g_ts g) && negb (covers (g_ts g) (row k j)) in
  if g_asks g && is_listed (config k) (g_sender g) && negb is_stale then set_ack j true k else k.

(** A relayed table counts only in its own epoch, because an entry can have another member in the next one. *)
Definition update_timestamp_table (g : gossip) (k : work) : work :=
  let j := fst (g_sender g) in
  if negb (has_all_of k g) then k else
  let relayed := if g_epoch g =? epoch (config k) then g_table g else [] in
  set_confirmed (tabulate (fun i => Nat.max (nth i (confirmed k) 0) (if i =? j then g_epoch g else 0)))
    (set_table (table (merge_table k j (g_ts g) relayed)) k).

Definition needs_snapshot (d : durable) (g : gossip) : bool := negb (covers (replica_ts d) (g_trimmed g)).
Definition drop_pulls (j : nat) (k : work) : work :=
  mkwork k (filter (fun o => match o with SendPull to _ => negb (to =? j) | _ => true end) (sent k)) (journal k).

(** A replica ignores former members. It hears a stranger with a newer epoch, who may have joined meanwhile. *)
Definition accepts_gossip (d : durable) (g : gossip) : bool :=
  (is_listed (config d) (g_sender g) || (epoch (config d) <? g_epoch g)) && negb (is_removed d).

(** Merges the records, also those after a gap, and then enters the sender's configuration. *)
Definition catch_up (g : gossip) (k : work) : work :=
  match g_config g with
  | Some h => enter_epoch choose_if_accepted h (merge_gossip g (pass_gaps h (merge_gossip g k)))
  | None => merge_gossip g k
  end.

Definition on_gossip (g : gossip) (k : work) : work :=
  if negb (accepts_gossip k g) then k
  else if started k && (get (replica_ts k) (me k) <? get (g_ts g) (me k)) then report_loss (get (g_ts g) (me k)) k
  else
    let k := discard_and_answer (update_timestamp_table g (note_question g (catch_up g k))) in
    let next := continue_ordering choose_if_accepted (drop_redundant_acks k) in
    if needs_snapshot k g then drop_pulls (fst (g_sender g)) next else next.

Definition on_pull (from : nat) (t : vec) (k : work) : work :=
  if is_active (config k) from && negb (covers t (replica_ts k)) then send_gossip from t k else k.

Definition on_gossip_timer (j : nat) (k : work) : work :=
  if negb (is_active (config k) j) then k else
  let k := collect k in
  if nth j (pending_acks k) false || lacks_configuration k j || has_news k j then gossip_to j k else k.

(** ** Read replicas and snapshots *)

(** Replies to the poll of a read replica that has the records [t], unless it is so far behind that it needs a
    snapshot. So does one that holds a lost record, or that has missed a gap which the configuration no longer lists.
    The table tells it which records are everywhere. *)
Definition on_poll (t : vec) (known_epoch : nat) (recent : list record) (k : work) : work :=
  let is_too_old o :=
    let known := after_gaps (gaps k) o (get t o) in
    (known <? get (discarded k) o) && match find_record o (S known) recent with Some _ => false | None => true end in
  let is_missed a := (get t (gap_origin a) <? gap_end a) && negb (existsb (same_gap a) (last_gaps (config k))) in
  if negb (is_voter k) || lies_in (gaps k) t || existsb is_missed (gaps k) || existsb is_too_old (seq 0 width)
  then k else
  let log := between t (replica_ts k) (sendable k ++ recent) in
  emit (SendPollReply (make_gossip k known_epoch log false (poll_table k))) k.

Definition may_install (d snapshot : durable) : bool :=
  (epoch (config d) <=? epoch (config snapshot)) && covers (replica_ts snapshot) (discarded d)
  && covers (replica_ts snapshot) (ends (gaps d)) && is_listed (config snapshot) (own_name d).

(** A member continues with the data of a snapshot and its own log. It keeps its identity and its promises. *)
Definition install_snapshot (d snapshot : durable) : durable :=
  let next := mkdurable (own_name d) true (apply_stable (continue_as snapshot d)) (config snapshot) (leave_request d)
    (joined d) (accepted d) (barrier d) in
  if epoch (config d) <? epoch (config snapshot) then with_configuration next (config snapshot) else next.

(** A read replica replaces its state by any snapshot, even an older one. *)
Definition adopt_snapshot (d snapshot : durable) : durable :=
  mkdurable (own_name d) false snapshot (config snapshot) None (0, 0) None 0.

Definition on_snapshot (snapshot : durable) (k : work) : work :=
  if negb (started k) then begin (start (adopt_snapshot k snapshot))
  else if may_install k snapshot then begin (start (install_snapshot k snapshot))
  else k.

(** A joining read replica becomes a member once it has all that a member had in its epoch. The cut is not enough,
    because the members may have discarded later records before they entered that epoch. *)
Definition has_joined (d : durable) (reply : gossip) : bool :=
  negb (started d) && is_listed (config d) (own_name d) && (g_epoch reply =? epoch (config d)) && g_complete reply
  && covers (replica_ts d) (g_ts reply).
Definition promote (d : durable) : durable :=
  mkdurable (own_name d) true d (config d) (leave_request d) (joined d) (accepted d) (ordered d).

(** ** All inputs *)

Definition handle (n : node) (x : input) : work :=
  let k := begin n in
  match x with
  | Update u => on_update u k
  | Query c prev => on_query c prev k
  | GiveUp c => on_give_up c k
  | Gossip g => on_gossip g k
  | Pull from t => on_pull from t k
  | Consensus from m => on_consensus from m k
  | Submit c => on_command (me n) c k
  | GossipTimer j => on_gossip_timer j k
  | ConsensusTimer => on_order_timer k
  | Clock timeouts => on_clock timeouts k
  | Trim wanted => on_trim wanted k
  | Poll t known_epoch recent => on_poll t known_epoch recent k
  | TakeSnapshot => if is_voter n then emit (SendSnapshot n) k else k
  | Install snapshot => on_snapshot snapshot k
  | Promote reply => if has_joined n reply then begin (start (promote n)) else k
  | Restart => begin (start n)
  end.
End Handlers.
