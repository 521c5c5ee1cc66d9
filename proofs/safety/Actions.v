(** Each handler is a sequence of actions, each of which has a guard. This file follows the control flow of [Handlers]
    once, so that all other proofs need only consider one action at a time.

    The guards are conditions on the state and on the input [x]. The functions of consensus are sequences of actions for
    every [x], so a proof may choose an input that enables few of them. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers.

Lemma same_view_eq u v : same_view u v = true -> u = v.
Proof. destruct u, v. intros [A%Nat.eqb_eq B%Nat.eqb_eq]%andb_true_iff. simpl in *. congruence. Qed.
Lemma same_ballot_eq a b : same_ballot a b = true -> a = b.
Proof. destruct a, b. intros [A%same_view_eq B%Nat.eqb_eq]%andb_true_iff. simpl in *. congruence. Qed.
Lemma put_id_has {A} (key : A -> request_id) x l : In x (put_id key x l).
Proof. unfold put_id. induction (remove_id _ _ l); simpl; auto. destruct (id_before _ _); simpl; auto. Qed.

Section Frames.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation work := (@work Op Val).

Lemma state_pull_missing C prev (k : work) : state (pull_missing C prev k) = k.
Proof.
  unfold pull_missing, pull_from. destruct (find _ _); auto. destruct (_ && is_active _ _); auto.
  now destruct (_ =? me k).
Qed.
Lemma follow_frame j (k : work) : disk (follow j k) = k /\ role (follow j k) = Follower.
Proof.
  unfold follow. rewrite <- fold_left_rev_right. induction (rev _); auto.
  unfold forward_command. now destruct (proposable_command k).
Qed.

(** The work [k'] has the same identity, configuration, role, waiting updates and deferred proposal as [k]. *)
Record same_but_data (k k' : work) : Prop := {
  D_disk : disk k' = with_data k k';
  D_config : config k' = config k;
  D_role : role k' = role k;
  D_requests : requests k' = requests k;
  D_deferred : deferred k' = deferred k }.
Lemma same_but_data_refl k : same_but_data k k.
Proof. constructor; auto. now destruct (disk k). Qed.

Lemma answers_spec l : forall k : work, let k' :=
  fold_left (fun (k : work) (q : request_id * vec) => answer (fst q) k) l k in
  state k' = k /\ sent k' = sent k ++ map (fun q => Answer (fst q) (value k) (value_ts k)) l.
Proof.
  induction l as [|q l IH]; intros k; [simpl; now rewrite app_nil_r|]. cbn [fold_left map].
  destruct (IH (answer (fst q) k)) as [-> ->]. split; auto. symmetry. apply (app_assoc _ [_]).
Qed.
Lemma refusals_spec l : forall k : work,
  let k' := fold_left (fun (k : work) (q : request_id * vec) => emit (Refusal (fst q) LostDependency) k) l k in
  k' = mkwork k (sent k ++ map (fun q => Refusal (fst q) LostDependency) l) (journal k).
Proof.
  induction l as [|q l IH]; intros k; cbn [fold_left map]; [rewrite app_nil_r; now destruct k|].
  rewrite IH. cbn [emit state sent journal]. now rewrite <- app_assoc.
Qed.
Lemma disk_pass_gap (k : work) a :
  disk (pass_gap k a) = if get (replica_ts k) (gap_origin a) =? gap_last a then apply_change k (GapPassed a) else k.
Proof. unfold pass_gap, refuse_lost_queries. destruct (_ =? _); auto. now rewrite refusals_spec. Qed.
Lemma pass_gap_frame first (k : work) a : same_but_data first k -> same_but_data first (pass_gap k a).
Proof.
  unfold pass_gap, refuse_lost_queries. destruct (_ =? _); auto. rewrite refusals_spec. intros [Disk].
  constructor; auto. cbn [set_waiting commit set_disk state disk apply_change]. now rewrite Disk.
Qed.
Lemma pass_gaps_ind (Q : work -> Prop) g k :
  (forall k a, In a (last_gaps g) -> Q k -> Q (pass_gap k a)) -> Q k -> Q (pass_gaps g k).
Proof. unfold pass_gaps. revert k. induction (last_gaps g); simpl; auto 6. Qed.
Lemma pass_gaps_frame g (k : work) : same_but_data k (pass_gaps g k).
Proof. apply pass_gaps_ind; auto using pass_gap_frame, same_but_data_refl. Qed.
End Frames.

Section Actions.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation update := (@update Op).
Notation work := (@work Op Val).
Variables (C : settings) (x : @input Op Val).

(** The input is this message of the present epoch. *)
Definition hears (k : work) (from : nat) (m : @paxos_message Op) : Prop :=
  is_voter k = true /\ x = Consensus from (Paxos (epoch (config k)) m).
Definition is_command (c : command) : Prop := x = Submit c \/ exists from, x = Consensus from (Command c).
(** The input is the command [c], which tells the member with entry [j] to leave. *)
Definition tells_to_leave (j : nat) (c : command) : Prop :=
  exists held, requested c = Leave j held /\ (x = Submit c \/ x = Consensus j (Command c)).

(** The input is the request [c], whose dependencies are [prev]. *)
Definition is_request (c : request_id) (prev : vec) : Prop :=
  x = Query c prev \/ exists u, x = Update u /\ u_id u = c /\ u_prev u = prev.

Definition may_propose (k : work) (l : list update) : Prop :=
  l <> [] /\ l = decide_all (value k) [] (next_requests C k) \/
  exists op, l = [own_update k op] /\ (fence = Some op \/ exists timeouts, tick (value k) timeouts = Some op).

(** The immediate effect of a chosen proposal. *)
Definition take_effect (y : @content Op) (k : work) : work :=
  match y with
  | Records l => match snd (next_records (replica_ts k) l) with [] => k | _ => discard_and_answer C (merge_log l k) end
  | NextConfiguration g => if may_enter (pass_gaps g k) g then switch_epoch g (pass_gaps g k) else pass_gaps g k
  end.

Inductive data_action (k : work) : work -> Prop :=
| A_paces acks count : data_action k (set_pacing acks count k)
| A_times d : data_action k (set_due d k)
| A_pulls j t : data_action k (emit (SendPull j t) k)
| A_drops_pulls j : data_action k (drop_pulls j k)
| A_reports_loss known : data_action k (report_loss known k)
| A_gossips j known : data_action k (send_gossip C j known k)
| A_serves_poll t known recent : x = Poll t known recent -> data_action k (on_poll t known recent k)
| A_serves_snapshot : is_voter k = true -> data_action k (emit (SendSnapshot k) k)
| A_replies c : started k = true -> data_action k (reply_if_known c k)
| A_refuses c why prev : is_request c prev -> (why = LostDependency -> lies_in (gaps k) prev = true) ->
    data_action k (emit (Refusal c why) k)
| A_answers c prev : x = Query c prev -> covers (value_ts k) prev = true -> lies_in (gaps k) prev = false ->
    data_action k (answer c k)
| A_waits c prev : x = Query c prev -> covers (value_ts k) prev = false -> lies_in (gaps k) prev = false ->
    data_action k (set_waiting (put_id fst (c, prev) (waiting k)) k)
| A_answers_waiting : data_action k (answer_waiting k)
| A_gives_up c : x = GiveUp c -> data_action k (on_give_up c k)
| A_collects : data_action k (collect C k)
| A_trims wanted : x = Trim wanted -> data_action k (on_trim C wanted k)
| A_records u : x = Update u -> is_forced (u_op u) = false -> is_voter k = true -> is_leaving k = false ->
    is_known k (u_id u) = false -> get (u_prev u) (me k) <= get (replica_ts k) (me k) ->
    is_in_window (config k) (me k) (period (u_id u)) = true -> is_closed k = false -> length (sendable k) < log_max ->
    data_action k (record_update C u k)
| A_merges g : x = Gossip g -> accepts_gossip k g = true -> data_action k (merge_gossip g k)
| A_learns_table g : x = Gossip g -> data_action k (update_timestamp_table g k)
| A_enters g h : x = Gossip g -> g_config g = Some h -> may_enter k h = true -> data_action k (switch_epoch h k)
| A_installs snapshot : x = Install snapshot -> data_action k (on_snapshot snapshot k)
| A_starts reply : x = Promote reply -> has_joined k reply = true -> data_action k (begin (start (promote k)))
| A_restarts : x = Restart -> data_action k (begin (start k))
| A_passes g h a : x = Gossip g -> g_config g = Some h -> In a (last_gaps h) -> data_action k (pass_gap k a).

Inductive consensus_action (k : work) : work -> Prop :=
(* Requests and commands. *)
| A_requests u replies : is_voter k = true ->
    x = Update u /\ is_forced (u_op u) = true /\ replies = true \/
    (exists from, x = Consensus from (Forward u)) /\
      replies = has_id (u_id u) (map request_key (filter snd (requests k))) ->
    consensus_action k (set_requests (put_id request_key (u, replies) (requests k)) k)
| A_forwards j u replies : In (u, replies) (requests k) -> consensus_action k (emit (SendConsensus j (Forward u)) k)
| A_answers_requests : consensus_action k (answer_requests k)
| A_stores_command c : is_command c -> (x = Submit c -> forall j held, requested c <> Leave j held) ->
    consensus_action k (set_command (Some c) k)
| A_asks_to_leave c : tells_to_leave (me k) c -> is_voter k = true -> is_leaving k = false ->
    consensus_action k (commit (LeaveRequested (mkcommand (changes (config k)) (Leave (me k) (replica_ts k)))) k)
| A_forwards_command j : consensus_action k (forward_command j k)
(* Views. *)
| A_follows j : consensus_action k (follow j k)
| A_steps_down : consensus_action k (set_role Follower k)
| A_joins v : is_voter k = true -> role k = Follower -> is_earlier (joined k) v = true ->
    consensus_action k (commit (ViewJoined v) k)
| A_tells_view to v : consensus_action k (send_paxos to (NewView v) k)
| A_promises to : is_voter k = true -> consensus_action k (send_paxos to (Joined (joined k) (accepted k)) k)
| A_stands : is_voter k = true -> consensus_action k (become_candidate k)
| A_hears_promise answers from last : role k = Candidate answers -> hears k from (Joined (joined k) last) ->
    consensus_action k (set_role (Candidate (put_entry fst (from, last) answers)) k)
| A_drops_answers answers some : role k = Candidate answers -> incl some answers ->
    consensus_action k (set_role (Candidate some) k)
| A_leads answers : role k = Candidate answers -> has_quorum k = true -> unfinished k answers = None ->
    consensus_action k (set_role (Leader 0 None []) k)
(* Proposals. *)
| A_completes answers j y : role k = Candidate answers -> has_quorum k = true -> unfinished k answers = Some (j, y) ->
    covers (replica_ts k) (dependencies y) = true -> consensus_action k (send_proposal 1 y k)
| A_proposes_configuration count voters a : role k = Leader count None voters -> next_action k = Some a ->
    consensus_action k
      (send_proposal (S count) (NextConfiguration (next_configuration (config k) a (replica_ts k) (has_confirmed k))) k)
| A_proposes_updates count voters l : role k = Leader count None voters -> get (value_ts k) sequencer = ordered k ->
    may_propose k l -> consensus_action k (send_proposal (S count) (Records (sequence (value_ts k) (ordered k) l)) k)
| A_repeats_proposal count p voters to : role k = Leader count (Some p) voters ->
    consensus_action k (send_paxos to (Propose p) k)
| A_votes from p : hears k from (Propose p) -> consensus_action k (on_proposal p k)
| A_votes_later p : deferred k = Some p -> consensus_action k (on_proposal p (set_deferred None k))
| A_hears_vote count p voters from : role k = Leader count (Some p) voters -> hears k from (Accepted (fst p)) ->
    consensus_action k (set_role (Leader count (Some p) (put_entry (fun j => j) from voters)) k)
| A_chooses count p voters : role k = Leader count (Some p) voters -> has_quorum k = true ->
    consensus_action k (take_effect (snd p) (announce count p voters k))
| A_learns p from : accepted k = Some p -> hears k from (Chosen (fst p)) -> consensus_action k (take_effect (snd p) k).

Inductive actions (k : work) : work -> Prop :=
| no_action : actions k k
| then_data k' k'' : actions k k' -> data_action k' k'' -> actions k k''
| then_consensus k' k'' : actions k k' -> consensus_action k' k'' -> actions k k''.

(** The lemmas below continue a sequence of actions from [first] by one function. *)
Section From.
Variable first : work.
Notation reached := (actions first).
Ltac data rule := eapply then_data; [|eapply rule; eauto]; auto.
Ltac consensus rule := eapply then_consensus; [|eapply rule; eauto]; auto.

(** ** The causal protocol *)
Lemma pull_from_acts j k : reached k -> reached (pull_from j k).
Proof. intros H. unfold pull_from. destruct (_ =? _); auto. data A_pulls. Qed.
Lemma pull_missing_acts prev k : reached k -> reached (pull_missing C prev k).
Proof.
  intros H. unfold pull_missing. destruct (find _ _); auto. destruct (_ && is_active _ _); auto using pull_from_acts.
Qed.
Lemma gossip_to_acts j k : reached k -> reached (gossip_to C j k).
Proof. intros H. data A_paces. data A_gossips. Qed.
Lemma drop_acks_acts k : reached k -> reached (drop_redundant_acks C k).
Proof. intros H. data A_paces. Qed.
Lemma discard_and_answer_acts k : reached k -> reached (discard_and_answer C k).
Proof. intros H. data A_answers_waiting. data A_collects. Qed.

Lemma count_for_batch_acts k : reached k -> reached (count_for_batch C k).
Proof.
  intros H. unfold count_for_batch. destruct (_ =? 0); auto. destruct (_ <? _); [data A_paces|].
  rewrite <- fold_left_rev_right. induction (rev _); [data A_paces|now apply gossip_to_acts].
Qed.

(** ** Consensus *)
Section Leader.
Variable on_quorum : work -> work.
Hypothesis on_quorum_acts : forall k, reached k -> reached (on_quorum k).

Lemma propose_requests_acts count voters (k : work) : role k = Leader count None voters ->
  get (value_ts k) sequencer = ordered k -> reached k -> reached (propose_requests C on_quorum (S count) k).
Proof.
  intros Role Applied H. unfold propose_requests. destruct (next_requests C k) as [|u l] eqn:Next.
  - destruct fence as [op|] eqn:Fence; auto. destruct (is_barrier_open k); auto.
    apply on_quorum_acts. consensus A_proposes_updates. right. eauto.
  - apply on_quorum_acts. consensus A_proposes_updates. left. now rewrite Next.
Qed.

Lemma propose_next_acts k : reached k -> reached (propose_next C on_quorum k).
Proof.
  intros H. unfold propose_next. destruct (role k) as [| |count [p|] voters] eqn:Role; auto.
  destruct (next_action k) as [a|] eqn:Action; [apply on_quorum_acts; consensus A_proposes_configuration|].
  destruct (Nat.eqb_spec (get (value_ts k) sequencer) (ordered k)) as [Applied|]; auto. cbn [negb].
  destruct (if _ && _ then None else due k) as [[position timeouts]|];
    [|now apply (propose_requests_acts count voters)].
  assert (Taken : reached (set_due None k)) by data A_times.
  destruct (tick _ _) as [op|] eqn:Tick; [|now apply (propose_requests_acts count voters)].
  apply on_quorum_acts. apply (then_consensus _ _ _ Taken), (A_proposes_updates (set_due None k) count voters); auto.
  right. eauto.
Qed.

Lemma lead_acts k : reached k -> reached (lead_if_joined C on_quorum k).
Proof.
  intros H. unfold lead_if_joined. destruct (role k) as [|answers|] eqn:Role; auto.
  destruct (has_quorum k) eqn:Quorum; auto. cbn [negb]. destruct (unfinished k answers) as [[j y]|] eqn:Open.
  - destruct (covers _ _) eqn:Held; [|now apply pull_from_acts]. apply on_quorum_acts. consensus A_completes.
  - apply propose_next_acts. consensus A_leads.
Qed.

Lemma view_acts (k : work) : is_voter k = true -> reached k -> reached (start_view C on_quorum k).
Proof. intros Voter H. apply lead_acts. consensus A_stands. Qed.

Lemma continue_acts k : reached k -> reached (continue_ordering C on_quorum k).
Proof.
  intros H. apply propose_next_acts, lead_acts.
  assert (Answered : reached (answer_requests k)) by consensus A_answers_requests.
  destruct (deferred (answer_requests k)) eqn:Deferred; auto. consensus A_votes_later.
Qed.

Lemma enter_acts g (k : work) : reached (if may_enter k g then switch_epoch g k else k) ->
  reached (enter_epoch C on_quorum g k).
Proof.
  unfold enter_epoch. destruct (may_enter k g); auto. intros H. cbn [negb].
  destruct (is_voter (switch_epoch g k)) eqn:Voter; auto. destruct (leads_first k g); auto. now apply view_acts.
Qed.

Lemma record_chosen_acts y k : reached (take_effect y k) -> reached (record_chosen C on_quorum y k).
Proof.
  intros H. apply continue_acts. destruct y as [l|g]; [|now apply discard_and_answer_acts, enter_acts].
  unfold take_effect in H. destruct (snd _); auto using drop_acks_acts.
Qed.
End Leader.

Lemma choose_acts k : reached k -> reached (choose_if_accepted C k).
Proof.
  unfold choose_if_accepted. generalize (8 + length (requests k)). intros n. revert k.
  induction n as [|n IH]; intros k H; [exact H|]. cbn [choose_times].
  destruct (role k) as [| |count [p|] voters] eqn:Role; auto. destruct (has_quorum k) eqn:Quorum; auto.
  apply (record_chosen_acts _ IH). consensus A_chooses.
Qed.

Lemma alert_acts forward (k : work) : is_voter k = true -> (forall j, reached (forward j k)) -> reached k ->
  reached (alert_leader C forward k).
Proof.
  intros Voter Forwards H. unfold alert_leader. destruct (role k); auto using propose_next_acts, choose_acts.
  destruct (_ && _); auto using view_acts, choose_acts.
Qed.

(** The rest of [on_ordered_update], after the request is stored. *)
Lemma ordered_update_acts u (replies : bool) (k : work) :
  is_voter k = true -> In (u, replies) (requests k) -> reached k ->
  reached (alert_leader C (fun leader (k : work) => if replies then emit (SendConsensus leader (Forward u)) k else k)
    (pull_missing C (u_prev u) k)).
Proof.
  intros Voter Stored H%(pull_missing_acts (u_prev u)). apply alert_acts; rewrite ?state_pull_missing; auto.
  intros j. destruct replies; auto. consensus A_forwards. rewrite state_pull_missing. eauto.
Qed.

Lemma command_acts from c (k : work) : x = Submit c /\ from = me k \/ x = Consensus from (Command c) -> reached k ->
  reached (on_command C from c k).
Proof.
  intros Input H. unfold on_command. destruct (is_voter k) eqn:Voter; auto. destruct (is_valid _ c) eqn:Valid; auto.
  cbn [andb negb]. assert (Command : is_command c) by (destruct Input as [[]|]; [left|right]; eauto).
  set (alert := alert_leader C _).
  assert (Alert : forall k' : work, is_voter k' = true -> reached k' -> reached (alert k')).
  { intros k' Voter' H'. apply alert_acts; auto. intros j. destruct (from =? me k'); auto.
    consensus A_forwards_command. }
  destruct (requested c) as [| | |j held| |] eqn:Action.
  1-3, 5-6: destruct (_ && _); auto; apply Alert; auto; consensus A_stores_command; now rewrite Action.
  destruct (Nat.eqb_spec j from) as [->|]; auto. cbn [negb]. destruct (Nat.eqb_spec from (me k)) as [->|Other].
  - destruct (is_leaving k) eqn:Leaving; apply Alert; auto. apply andb_true_iff in Valid as [->%Nat.eqb_eq _].
    apply (then_consensus _ _ _ H), (A_asks_to_leave k c); auto. exists held. tauto.
  - apply Alert; [destruct (covers _ _); auto; unfold pull_from; now destruct (from =? me k)|].
    consensus A_stores_command; [destruct (covers _ _); auto using pull_from_acts|].
    destruct Input as [[]| ->]; [contradiction|discriminate].
Qed.

Lemma new_view_acts from v (k : work) : is_voter k = true -> reached k -> reached (on_new_view C from v k).
Proof.
  intros Voter H. unfold on_new_view. destruct (is_earlier v _); [consensus A_tells_view|].
  destruct (follow_frame (snd v) k) as [Disk Role].
  destruct (snd v =? me k), (is_earlier (joined k) v) eqn:New; auto.
  - apply view_acts; auto using choose_acts. consensus A_joins. consensus A_steps_down.
  - consensus A_promises; [|now rewrite <- Disk in Voter]. consensus A_joins; rewrite ?Disk; auto. consensus A_follows.
  - consensus A_promises.
Qed.

Lemma paxos_acts from m k : hears k from m -> reached k -> reached (on_paxos C from m k).
Proof.
  intros Hears H. unfold on_paxos. destruct m as [v|v last|p|b|b].
  - apply new_view_acts; auto. apply Hears.
  - destruct (role k) eqn:Role; auto. destruct (same_view _ _) eqn:Same; auto. apply same_view_eq in Same as ->.
    apply lead_acts; auto using choose_acts. consensus A_hears_promise.
  - consensus A_votes.
  - destruct (role k) as [| |count [p|] voters] eqn:Role; auto. destruct (same_ballot _ _) eqn:Same; auto.
    apply same_ballot_eq in Same as <-. apply choose_acts. consensus A_hears_vote.
  - destruct (accepted k) as [[last y]|] eqn:Accepted; auto. destruct (same_ballot _ _) eqn:Same; auto.
    apply same_ballot_eq in Same as <-. apply record_chosen_acts; auto using choose_acts.
    now apply (then_consensus _ _ _ H), (A_learns k (last, y) from).
Qed.

Lemma consensus_acts from m k : x = Consensus from m -> reached k -> reached (on_consensus C from m k).
Proof.
  intros Input H. unfold on_consensus. destruct (is_voter k) eqn:Voter; auto. cbn [negb]. destruct m as [u|c|e m].
  - destruct (is_known _ _); auto. unfold on_ordered_update. destruct (_ && _); auto.
    apply ordered_update_acts; [exact Voter|apply put_id_has|]. consensus A_requests.
  - apply command_acts; auto.
  - destruct (Nat.eqb_spec e (epoch (config k))) as [->|]; auto. now apply paxos_acts.
Qed.

Lemma order_timer_acts k : reached k -> reached (on_order_timer C k).
Proof.
  intros H. unfold on_order_timer. destruct (is_voter k) eqn:Voter; auto. cbn [negb].
  destruct (role k) as [|answers|count [p|] voters] eqn:Role; auto.
  - destruct (_ || is_tick_due k); auto using view_acts, choose_acts.
  - apply lead_acts; auto using choose_acts. consensus A_tells_view. consensus A_drops_answers. apply incl_filter.
  - consensus A_repeats_proposal.
Qed.

(** ** Requests and gossip *)
Lemma update_acts u k : x = Update u -> reached k -> reached (on_update C u k).
Proof.
  intros Input H. unfold on_update. assert (Request : is_request (u_id u) (u_prev u)) by (right; eauto).
  assert (Refuses : forall why k, why <> LostDependency -> reached k -> reached (emit (Refusal (u_id u) why) k)).
  { intros why k' Other H'. data A_refuses. }
  destruct (started k && is_known k (u_id u)) eqn:Known.
  { apply andb_true_iff in Known as [Started _]. destruct (is_finished _ _); auto. data A_replies. }
  destruct (_ || is_closed k) eqn:Open; [now apply Refuses|].
  apply orb_false_iff in Open as [[Voter%negb_false_iff Leaving]%orb_false_iff Open].
  destruct (Nat.ltb_spec (get (replica_ts k) (me k)) (get (u_prev u) (me k))).
  { apply Refuses; [easy|data A_reports_loss]. }
  destruct (is_in_window _ _ _) eqn:Window; [|now apply Refuses]. cbn [negb].
  destruct (lies_in _ _) eqn:Lost; [data A_refuses|]. destruct (is_forced (u_op u)) eqn:Forced.
  - unfold on_ordered_update. destruct (_ && negb _); [now apply Refuses|].
    apply (ordered_update_acts u true); [exact Voter|apply put_id_has|]. consensus A_requests.
  - destruct (_ || _) eqn:Full; [now apply Refuses|]. apply orb_false_iff in Full as [_ Room%Nat.leb_gt].
    apply drop_acks_acts, count_for_batch_acts, discard_and_answer_acts.
    data A_records. apply andb_true_iff in Voter as [Started _]. now rewrite Started in Known.
Qed.

Lemma query_acts c prev k : x = Query c prev -> reached k -> reached (on_query C c prev k).
Proof.
  intros Input H. unfold on_query. assert (Request : is_request c prev) by now left.
  destruct (lies_in _ _) eqn:Lost; [data A_refuses|]. destruct (covers _ _) eqn:Covers; [data A_answers|].
  destruct (_ && _); [now data A_refuses|]. rewrite <- (state_pull_missing C prev k) in Lost, Covers |- *.
  data A_waits. now apply pull_missing_acts.
Qed.

Lemma catch_up_acts g (k : work) : x = Gossip g -> accepts_gossip k g = true -> reached k -> reached (catch_up C g k).
Proof.
  intros Input Accepts H. unfold catch_up. assert (Merged : reached (merge_gossip g k)) by data A_merges.
  destruct (g_config g) as [h|] eqn:Config; auto. apply enter_acts; auto using choose_acts.
  enough (reached (merge_gossip g (pass_gaps h (merge_gossip g k)))).
  { destruct (may_enter _ h) eqn:May; auto. data A_enters. }
  data A_merges; [apply pass_gaps_ind; auto; intros; data A_passes|]. rewrite (D_disk _ _ (pass_gaps_frame h _)).
  unfold merge_gossip, merge_log. now destruct (next_records _ _) as [t [|]].
Qed.

Lemma gossip_acts g k : x = Gossip g -> reached k -> reached (on_gossip C g k).
Proof.
  intros Input H. unfold on_gossip. destruct (accepts_gossip k g) eqn:Accepts; auto. cbn [negb].
  destruct (_ && _); [data A_reports_loss|]. apply (catch_up_acts g) in H; auto. set (next := continue_ordering _ _ _).
  enough (Next : reached next) by (destruct (needs_snapshot _ _); auto; data A_drops_pulls).
  apply continue_acts, drop_acks_acts, discard_and_answer_acts; auto using choose_acts. data A_learns_table.
  unfold note_question. destruct (_ && negb _); auto. data A_paces.
Qed.

Lemma handler_acts n input : x = input -> reached (begin n) -> reached (handle C n input).
Proof.
  intros Input H. destruct input; cbn [handle].
  - now apply update_acts.
  - now apply query_acts.
  - data A_gives_up.
  - now apply gossip_acts.
  - unfold on_pull. destruct (_ && _); auto. data A_gossips.
  - now apply consensus_acts.
  - apply command_acts; auto.
  - unfold on_gossip_timer. destruct (negb _); auto. destruct (_ || _); [apply gossip_to_acts|]; data A_collects.
  - now apply order_timer_acts.
  - unfold on_clock. destruct (is_tick_due _); [apply propose_next_acts; auto using choose_acts|]; data A_times.
  - data A_trims.
  - data A_serves_poll.
  - destruct (is_voter n) eqn:Voter; auto. now apply (then_data _ _ _ H), (A_serves_snapshot (begin n)).
  - data A_installs.
  - destruct (has_joined n reply) eqn:Joined; auto. now apply (then_data _ _ _ H), (A_starts (begin n) reply).
  - now apply (then_data _ _ _ H), (A_restarts (begin n)).
Qed.
End From.

Theorem handle_acts n : actions (begin n) (handle C n x).
Proof. now apply handler_acts, no_action. Qed.
End Actions.
