(** Each action of consensus keeps the invariant. [consensus_action_does], at the end, goes through the actions.

    The file has four steps, from the easy actions to the hard ones.
    - An action that changes only volatile state, or sends a message that the minutes already justify, keeps the ghost
      state as it is.
    - An action that joins a view, promises or votes follows a rule of [Paxos]. [does_speak] adds its statement to the
      minutes of the epoch.
    - A new proposal must also satisfy [may_be_proposed]. Its records are a batch on the leader's value
      ([makes_batch]), or its configuration is one that the model may offer ([may_offer_next]).
    - A proposal with a quorum is chosen, and [Order] has its effect.

    Throughout, replica [i] has done the work [k], [G] is the ghost state, and [Z] proves the invariant [Sim G i k]. A
    lemma whose name begins with "sim" keeps [G]. One that begins with "does" may extend it. Where minutes occur, [x] is
    their epoch and [z] is their new content. [p] is a proposal, [b] its ballot, and [y] what it proposes. *)
From Coq Require Import List Arith Bool Lia Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model ModelHolds Paxos Batches Actions Invariant Stability DataActions Order.

(** ** Lists with distinct keys *)

Lemma distinct_put {A} (key : A -> request_id) x l : NoDup (map key l) -> NoDup (map key (put_id key x l)).
Proof.
  intros H. unfold put_id. apply Permutation_NoDup with (l := map key (x :: remove_id key (key x) l)).
  - apply Permutation_map. induction (remove_id _ _ l) as [|a m IH]; cbn; auto. destruct (id_before _ _); auto.
    rewrite perm_swap. auto.
  - constructor; [|now apply nodup_map_filter]. intros (y & E & [_ N]%filter_In)%in_map_iff.
    now rewrite E, same_id_refl in N.
Qed.

Lemma partition_permutes {A} (f : A -> bool) l : Permutation l (filter f l ++ filter (fun x => negb (f x)) l).
Proof. induction l as [|a l IH]; cbn; auto. destruct (f a); cbn; auto using Permutation_cons_app. Qed.

Section ConsensusActions.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Notation Sim := (Sim updates queries).
Notation Does := (Does updates queries).
Notation vle := (vle width).
Notation work := (@work Op Val).

(** ** The invariant of one replica *)

(** The parts of a state that a vote does not change. *)
Definition surroundings (n : @node Op Val) :=
  (own_name n, started n, config n, barrier n, waiting n, gaps n, confirmed n, pending_command n, requests n,
    deferred n).
Definition fits_in (G : @ghost Op Val) (i : name) (n : @node Op Val) (r : phase) : Prop :=
  Fits (members (config n)) (said G (epoch (config n))) (fst i) (ordered n) (joined n) (accepted n) r.
Definition holds_open (s : @replica Op Val) (r : @phase Op) : Prop :=
  forall count p voters, r = Leader count (Some p) voters -> vle (dependencies (snd p)) (replica_ts s).

Lemma sim_member_later G G' i (k k' : work) : Sim G i k -> is_voter k = true -> Global updates G' -> Extends i G G' ->
  now G' i = disk k' -> surroundings k' = surroundings k -> sent k' = sent k -> is_settled k' ->
  vle (replica_ts k) (replica_ts k') ->
  (forall c, leave_request k' = Some c -> leave_request k = Some c \/ was_asked G' c) ->
  fits_in G' i k' (role k') -> holds_open k' (role k') -> Sim G' i k'.
Proof.
  intros [I L Sent] Voter I' E N [= Name Started Config Barrier Waiting Gaps Confirmed Command Requests Deferred]
    Same Settled More Leave Fit Open.
  pose proof (I_runs _ _ I) as R. pose proof (I_runs _ _ I') as R'.
  assert (Voter' : is_voter k' = true) by (unfold is_voter; now rewrite Name, Started, Config).
  split; auto; [|rewrite Same; intros o Ho; apply (meaning_later i G); auto].
  split; auto; rewrite ?Config, ?Barrier, ?Waiting, ?Gaps, ?Confirmed, ?Command, ?Requests, ?Deferred.
  - apply L.
  - apply (barrier_later i G); auto. apply L.
  - intros _ p [|(? & m & [] & ?)]%(L_confirmed _ _ _ _ _ L Voter); auto. right. split; auto. exists m.
    split; auto. split; [now apply (W_posts _ _ _ E)|eauto using vle_trans].
  - intros c [[|]%Leave|]; auto; apply (asked_later i G); auto; apply L; auto.
  - apply L.
  - congruence.
  - intros p Hp. now apply (E_said _ _ _ E), L.
Qed.

Section Facts.
Context {G : @ghost Op Val} {i : name} {k : work} (Z : Sim G i k).

Lemma own_state : own_name k = i /\ is_installed G (config k) /\ Own (all G) (config k) k.
Proof. rewrite <- (L_disk _ _ _ _ _ Z). splits; apply (global_sound Z). Qed.

Lemma own_entry : me k = fst i.
Proof. unfold me. f_equal. apply own_state. Qed.

Lemma own_minutes : Valid (members (config k)) (said G (epoch (config k))).
Proof. destruct own_state as (_ & [L E] & _). rewrite <- E at 1. now apply (I_valid _ _ Z). Qed.

Lemma own_listing : is_voter k = true -> started k = true /\ is_listed (config k) i = true.
Proof. rewrite <- (proj1 own_state). apply andb_prop. Qed.

Lemma in_role r : role k = r -> r <> Follower -> is_voter k = true /\ fits_in G i k r.
Proof.
  intros <- N. destruct (is_voter k) eqn:Voter; [|now apply (L_idle _ _ _ _ _ Z) in Voter].
  split; auto. now apply (L_fits _ _ _ _ _ Z).
Qed.

Lemma ready_command c : proposable_command k = Some c -> was_asked G c /\ is_valid (config k) c = true /\
  forall j held, requested c = Leave j held -> vle held (replica_ts k).
Proof.
  intros [Hc [? Ready]%andb_prop]%find_some. splits; auto.
  - apply (L_commands _ _ _ _ _ Z).
    apply in_app_or in Hc as [Hc|Hc]; [destruct (leave_request k)|destruct (pending_command k)];
      try easy; destruct Hc as [->|[]]; auto.
  - intros j held E. rewrite E in Ready. now apply vleb_spec.
Qed.
End Facts.

(** ** Messages and volatile state *)

Lemma sim_emit_all G i (k : work) l : Sim G i k -> (forall o, In o l -> Meaning updates queries G i o) ->
  Sim G i (mkwork k (sent k ++ l) (journal k)).
Proof. intros [] ?. split; auto. intros o [|]%in_app_or; auto. Qed.

Lemma send_paxos_eq to m (k : work) :
  send_paxos to m k = mkwork k (sent k ++ map (fun j => SendConsensus j (Paxos (epoch (config k)) m)) to) (journal k).
Proof. apply (emits (fun n j => SendConsensus j (Paxos (epoch (config n)) m))). Qed.

Lemma sim_paxos G i to m (k : work) : Sim G i k -> is_true_message updates G (fst i) (Paxos (epoch (config k)) m) ->
  Sim G i (send_paxos to m k).
Proof. intros Z ?. rewrite send_paxos_eq. apply sim_emit_all; auto. now intros o (j & <- & _)%in_map_iff. Qed.

(** Leaves the parts of [Local] that a change of the volatile state affects. *)
Ltac changed_parts := intros [? [] ?]; split; [assumption|split; try assumption|assumption].

Lemma sim_role G i r (k : work) : is_voter k = true -> fits_in G i k r -> holds_open k r -> Sim G i k ->
  Sim G i (set_role r k).
Proof. intros Voter ? ?. changed_parts; auto. intros N. change (is_voter k = false) in N. congruence. Qed.

Lemma sim_follower G i (k : work) : Sim G i k -> Sim G i (set_role Follower k).
Proof.
  changed_parts; [|intros; eapply fits_follower; eauto|easy].
  intros (_ & ?)%L_idle. now split.
Qed.

Lemma sim_deferred G i p (k : work) :
  (forall q, p = Some q -> is_voter k = true /\ was_proposed (said G (epoch (config k))) q) -> Sim G i k ->
  Sim G i (set_deferred p k).
Proof.
  intros Hp. changed_parts; [|now intros q []%Hp]. intros N. change (is_voter k = false) in N.
  destruct p as [q|]; [destruct (Hp q eq_refl); congruence|]. now destruct (L_idle N) as (? & ? & _ & ?).
Qed.

Lemma sim_fewer_requests G i f (k : work) : Sim G i k -> Sim G i (set_requests (filter f (requests k)) k).
Proof.
  changed_parts.
  - destruct L_requests as [? Forced]. split; [now apply nodup_map_filter|]. intros u [? _]%filter_In. auto.
  - intros (? & E & ?)%L_idle. cbn [set_requests state requests]. now rewrite E.
Qed.

Lemma sim_request G i u replies (k : work) : is_voter k = true -> is_forced_request updates u -> Sim G i k ->
  Sim G i (set_requests (put_id request_key (u, replies) (requests k)) k).
Proof.
  intros Voter Hu. changed_parts; [|intros N; change (is_voter k = false) in N; congruence].
  destruct L_requests as [? Forced]. split; [now apply distinct_put|].
  intros w [->|[? _]%filter_In]%in_insert_sorted; auto.
Qed.

Lemma sim_command G i c (k : work) : was_asked G c -> Sim G i k -> Sim G i (set_command (Some c) k).
Proof. intros Hc. changed_parts. intros d [|[= <-]]; auto. Qed.

Lemma sim_answer_requests G i (k : work) : Sim G i k -> Sim G i (answer_requests k).
Proof.
  intros Z. unfold answer_requests. set (replied := fold_left _ _ k).
  assert (Sim G i replied /\ state replied = k) as [? E]; [|rewrite <- (f_equal requests E)].
  2: now apply sim_fewer_requests.
  unfold replied. generalize (incl_filter snd (requests k)). induction (filter _ _) as [|x l IH] using rev_ind; auto.
  intros [[Z' E]%IH Waits%(fun H => H x (or_introl eq_refl))]%incl_app_inv. rewrite fold_left_app. cbn [fold_left].
  clear IH replied. set (k' := fold_left _ l k) in *. rewrite <- E in *. unfold answer_request. destruct (is_known _ _).
  - split; [|unfold reply_if_known; now destruct (timestamp_of _ _)]. apply sim_reply; auto.
    destruct (is_voter k') eqn:Voter; [now apply (own_listing Z')|].
    destruct (L_idle _ _ _ _ _ Z' Voter) as (_ & Empty & _). now rewrite Empty in Waits.
  - destruct (lies_in _ _) eqn:Lost; auto. split; auto. apply sim_emit; auto. exists (u_prev (fst x)).
    split; [|right; exists (fst x); split; auto; now apply (L_requests _ _ _ _ _ Z')].
    apply lies_in_spec in Lost as (a & Passed & ?). apply lies_in_spec. exists a. split; auto.
    rewrite <- (sim_disk Z') in Passed. now apply (S_passed _ (global_sound Z')) in Passed.
Qed.

Lemma sim_forward_command G i j (k : work) : Sim G i k -> Sim G i (forward_command j k).
Proof.
  intros Z. unfold forward_command. destruct (proposable_command k) as [c|] eqn:E; auto.
  apply sim_emit; auto. apply (ready_command Z c E).
Qed.

Lemma sim_follow G i j (k : work) : Sim G i k ->
  Sim G i (follow j k) /\ disk (follow j k) = k /\ role (follow j k) = Follower.
Proof.
  intros Z. unfold follow. rewrite (emits (fun _ u => SendConsensus j (Forward (fst u)))).
  pose proof (sim_forward_command G i j k Z) as Z'.
  assert (E : state (forward_command j k) = k) by (unfold forward_command; now destruct (proposable_command k)).
  rewrite <- E. generalize dependent (forward_command j k). intros k' Z' _. splits; auto. apply sim_emit_all.
  - apply (sim_fewer_requests G i snd (set_deferred None (set_role Follower k'))), sim_deferred, sim_follower; easy.
  - intros o (u & <- & [? _]%filter_In)%in_map_iff. now apply (L_requests _ _ _ _ _ Z').
Qed.

(** The member posts the state with its request, which gives the request its meaning. *)
Lemma does_ask_to_leave G i (k : work) : Sim G i k -> is_voter k = true -> is_leaving k = false ->
  Does G i (commit (LeaveRequested (mkcommand (changes (config k)) (Leave (me k) (replica_ts k)))) k).
Proof.
  intros Z Voter Stays. pose proof Z as [I L _]. set (c := mkcommand _ _). set (d := apply_change k (LeaveRequested c)).
  destruct (moves_by_step G i d I) as (G1 & E1 & I1 & Said & N).
  { unfold d. rewrite <- (L_disk _ _ _ _ _ L). apply asks_to_leave; rewrite (L_disk _ _ _ _ _ L); auto.
    unfold is_leaving in Stays. now destruct (leave_request k). }
  destruct (global_step G1 i _ I1 (posts_state G1 i ltac:(now rewrite N)) eq_refl eq_refl) as [E2 I2].
  pose proof (extends_trans _ _ _ _ E1 E2) as E. eexists. split; [exact E|].
  apply (sim_member_later G _ i k _ Z Voter I2 E); try reflexivity; [exact N|apply L|apply vle_refl| | |].
  - intros ? [= <-]. right. intros j held [= <- <-]. exists i, d. rewrite (own_entry Z). splits; auto.
    left. now rewrite N.
  - unfold fits_in. cbn [said]. rewrite Said. exact (L_fits _ _ _ _ _ L Voter).
  - exact (L_open _ _ _ _ _ L).
Qed.

(** ** Statements of an acceptor *)

Definition may_say (G : @ghost Op Val) (k : work) (s : @statement Op) : Prop :=
  match s with
  | Promised _ _ => True
  | Proposed q => may_be_proposed updates G (epoch (config k)) (snd q)
  | Voted q => vle (dependencies (snd q)) (replica_ts k)
  end.

(** A member changes its votes and its role, and adds the statements [new] to the minutes of its epoch. *)
Lemma does_speak new G i (k k' : work) : Sim G i k -> is_voter k = true ->
  let x := epoch (config k) in let z := map (pair (fst i)) new ++ said G x in
  Valid (members (config k)) z /\ Fits (members (config k)) z (fst i) (ordered k) (joined k') (accepted k') (role k') ->
  disk k' = with_votes k (joined k') (accepted k') -> (surroundings k', sent k') = (surroundings k, sent k) ->
  Forall (may_say G k) new -> holds_open k (role k') -> exists G', Extends i G G' /\ Sim G' i k' /\ said G' x = z.
Proof.
  intros Z Voter x z [V Fit] Disk [Same Sent]%pair_equal_spec May Open. pose proof Z as [I L _].
  destruct (own_state Z) as (_ & [Latest Config] & _), (own_listing Z Voter) as [Started Listed].
  fold x in Latest, Config. rewrite <- Config in Listed, V. pose proof (L_disk _ _ _ _ _ L) as N.
  set (G' := mkghost (becomes G i k') (fun e => if e =? x then z else said G e)).
  assert (Said : said G' x = z) by (cbn [G' said]; now rewrite Nat.eqb_refl).
  assert (Step : model_step G i G') by (cbn [G' abstract]; rewrite Disk, <- N; apply votes).
  pose proof (I_runs _ _ I) as R. pose proof (at_next _ _ _ R Step) as R'.
  assert (New : forall e j s, In (j, s) (said G' e) -> In (j, s) (said G e) \/ e = x /\ j = fst i /\ In s new).
  { intros e j s. cbn [G' said]. destruct (Nat.eqb_spec e x) as [->|]; auto.
    intros [(? & [= <- ->] & ?)%in_map_iff|]%in_app_or; auto. }
  assert (E : Extends i G G').
  { split; [now apply step_grows| |intros e j s [|(-> & -> & _)]%New; auto].
    intros e. cbn [G' said]. destruct (Nat.eqb_spec e x) as [->|]; [apply incl_appr|]; apply incl_refl. }
  assert (I' : Global updates G').
  { apply (global_later i G G' R R' E I); auto; [| |cbn; lia].
    - intros e Le. cbn [G' said]. destruct (Nat.eqb_spec e x) as [->|]; [exact V|now apply I].
    - intros e j s [|(-> & -> & Hs)]%New; auto. right. apply (backed_later i G); auto. exists i. rewrite N.
      splits; auto. exact (proj1 (Forall_forall _ _) May _ Hs). }
  exists G'. splits; auto. apply (sim_member_later G G' i k k' Z Voter I' E); auto; unfold fits_in;
    [apply replace_own|..].
  - rewrite Disk. apply L.
  - rewrite Disk. apply vle_refl.
  - rewrite Disk. auto.
  - rewrite <- Said in Fit. now rewrite Disk.
  - now rewrite Disk.
Qed.

Lemma same_votes (d : @durable Op Val) : d = with_votes d (joined d) (accepted d).
Proof. now destruct d. Qed.

(** A member makes one statement, and then sends a message that this statement justifies. *)
Lemma does_tell s G i to m (k k' : work) : Sim G i k -> is_voter k = true ->
  let x := epoch (config k) in let z := (fst i, s) :: said G x in
  Valid (members (config k)) z /\ Fits (members (config k)) z (fst i) (ordered k) (joined k') (accepted k') (role k') ->
  disk k' = with_votes k (joined k') (accepted k') -> (surroundings k', sent k') = (surroundings k, sent k) ->
  may_say G k s -> holds_open k (role k') ->
  (forall G', In (fst i, s) (said G' x) -> is_true_message updates G' (fst i) (Paxos x m)) ->
  Does G i (send_paxos to m k').
Proof.
  intros Z Voter x z Rule Disk Same May Open True.
  destruct (does_speak [s] G i k k' Z Voter Rule Disk Same) as (G' & E & Z' & Said); auto.
  exists G'. split; auto. apply sim_paxos; auto. rewrite Disk. apply True. unfold x. rewrite Said. now left.
Qed.

Lemma does_vote G i p (k : work) : Sim G i k -> is_voter k = true -> was_proposed (said G (epoch (config k))) p ->
  Does G i (on_proposal p k).
Proof.
  intros Z Voter Hp. unfold on_proposal. destruct (may_accept k (fst p)) eqn:May; cbn [negb]; cycle 1.
  { apply does_now. destruct (has_accepted k (fst p)) eqn:Has; [|destruct (is_earlier _ _); auto; now apply sim_paxos].
    apply sim_paxos; auto. unfold has_accepted in Has. destruct (accepted k) as [[b y]|] eqn:Last; [|easy].
    apply same_ballot_spec in Has as <-. exists y. now apply (F_accepted _ _ _ _ _ _ _ (L_fits _ _ _ _ _ Z Voter)). }
  destruct (covers _ _) eqn:Held; cbn [negb]; cycle 1.
  { apply does_now. unfold pull_from.
    destruct (_ =? _); (apply sim_deferred; [now intros ? [= <-]|]); auto. now apply sim_emit. }
  set (k' := if same_view _ _ then k else _).
  assert (Sim G i k' /\ disk k' = k /\ (fst (fst p) = joined k \/ role k' = Follower)) as (Z' & Disk & Role).
  { unfold k'. destruct (same_view _ _) eqn:Same; [apply same_view_spec in Same; auto|].
    destruct (sim_follow G i (snd (fst (fst p))) k Z) as (? & ? & ?). auto. }
  clearbody k'. rewrite <- Disk in *. apply andb_prop in May as [View%negb_true_iff%not_earlier Newer].
  apply (does_tell (Voted p) G i _ _ (set_deferred None k')); try reflexivity; auto.
  - now apply sim_deferred.
  - apply (vote_rule _ _ p (own_minutes Z') (L_fits _ _ _ _ _ Z' Voter)); auto. intros [b y] Last.
    rewrite Last in Newer. apply is_lower_spec in Newer. now destruct (at_most_total b (fst p)).
  - now apply vleb_spec.
  - exact (L_open _ _ _ _ _ Z').
  - intros G' ?. exists (snd p). now destruct p.
Qed.

(** ** Proposals *)

Lemma does_send_proposal G i count y (k : work) : Sim G i k -> is_voter k = true ->
  let p := ((joined k, count), y) in let z := (fst i, Proposed p) :: said G (epoch (config k)) in
  Valid (members (config k)) z /\
    Fits (members (config k)) z (fst i) (ordered k) (joined k) (accepted k) (Leader count (Some p) []) ->
  may_be_proposed updates G (epoch (config k)) y -> vle (dependencies y) (replica_ts k) ->
  Does G i (send_proposal count y k).
Proof.
  intros Z Voter p z Rule May Held. apply (does_tell (Proposed p) G i _ _ k); auto.
  - apply same_votes.
  - now intros ? ? ? [= _ <- _].
  - intros G' H. destruct (F_role _ _ _ _ _ _ _ (proj2 Rule)) as [Own _]. now rewrite <- Own in H.
Qed.

Lemma next_requests_spec C (k : work) : NoDup (map request_key (requests k)) ->
  NoDup (map u_id (next_requests C k)) /\
  forall u, In u (next_requests C k) -> In u (map fst (requests k)) /\ can_be_ordered k u = true.
Proof.
  intros Once. unfold next_requests.
  set (is_later := fun u : update => match last_accepted_id k with Some _ => _ | _ => _ end).
  pose proof (partition_permutes is_later (map fst (requests k))) as Turned. set (l := filter (can_be_ordered k) _).
  assert (Distinct : NoDup (map u_id l)).
  { apply nodup_map_filter, (Permutation_NoDup (Permutation_map u_id Turned)). now rewrite map_map. }
  rewrite <- (firstn_skipn (proposal_max C) l), map_app in Distinct. split; [now apply nodup_app in Distinct|].
  intros u Hu.
  assert (In u l) as [? ?]%filter_In by (rewrite <- (firstn_skipn (proposal_max C) l); auto with datatypes).
  split; auto. now apply (Permutation_in _ (Permutation_sym Turned)).
Qed.

Lemma makes_batch C G i l (k : work) : Sim G i k -> get (value_ts k) sequencer = ordered k -> may_propose C k l ->
  is_batch updates G (epoch (config k)) k l.
Proof.
  intros Z Applied May. destruct (own_state Z) as (_ & [_ Config] & O). unfold is_batch. rewrite Config.
  split; [split; [apply O|split; [apply Z|rewrite <- (sim_disk Z); apply (global_sound Z)]]|]. split; auto.
  split; [apply (vle_trans _ _ _ _ (cut_full_cut _) (O_cut _ _ _ O)), sequencer_lt|].
  destruct May as [[Some El]|(op & -> & Made)].
  - destruct (L_requests _ _ _ _ _ Z) as [[Once Asked]%(next_requests_spec C) Forced].
    assert (Ids : map u_id l = map u_id (next_requests C k)) by (rewrite El; apply decide_all_ids).
    rewrite Ids. splits; auto.
    + intros u Hu%(in_map u_id). rewrite Ids in Hu.
      apply in_map_iff in Hu as (w & <- & [_ [Orderable _]%andb_prop]%Asked).
      apply andb_prop in Orderable as [[_ Live]%andb_prop Unknown%negb_true_iff]. split; auto.
      intros (r & E & (Hr & Held & Kept)%(X_received _ _ O))%in_map_iff.
      exact (unknown_unreceived _ _ _ _ O Unknown Live r Hr Held Kept E).
    + left. exists (next_requests C k). split; auto.
      intros u [(w & <- & ?)%in_map_iff [[[?%vleb_spec _]%andb_prop _]%andb_prop _]%andb_prop]%Asked. auto.
  - splits; [easy|repeat constructor; easy| |right; now exists (newest_period (config k)), op].
    intros u [<-|[]]. split; [apply is_live_spec; left; cbn; lia|].
    intros (r & E & (Hr & Held & _)%(X_received _ _ O))%in_map_iff.
    destruct (leader_id G r Z Hr) as [Origin Serial]; [now rewrite E|].
    unfold counts in Held. rewrite <- Serial, Origin, E in Held. exact (Nat.nle_succ_diag_l _ Held).
Qed.

Lemma does_propose_updates C G i count voters l (k : work) : Sim G i k -> role k = Leader count None voters ->
  get (value_ts k) sequencer = ordered k -> may_propose C k l ->
  Does G i (send_proposal (S count) (Records (sequence (value_ts k) (ordered k) l)) k).
Proof.
  intros Z Role Applied Batch%(makes_batch C G i l k Z Applied). destruct (in_role Z _ Role) as [Voter Fit]; [easy|].
  pose proof Batch as ([X _] & _ & _ & Some & _). apply does_send_proposal; auto.
  - apply (propose_rule _ _ _ _ (own_minutes Z) Fit); unfold begins, ends_by.
    + now rewrite sequence_dependencies, get_position.
    + rewrite sequence_last by easy. lia.
  - now exists k, l.
  - rewrite sequence_dependencies by easy. intros j Hj. rewrite get_vset by easy.
    destruct (Nat.eqb_spec j sequencer) as [->|]; [apply le_n|now apply (X_behind _ _ X)].
Qed.

(** The entry whose member an action removes. *)
Definition removed (a : action) : option nat := match a with Leave j _ | RemoveLost j => Some j | _ => None end.

(** A quorum has a member that stays, because the last member cannot be removed and a quorum of several has two. *)
Lemma quorum_stays g a t moves l : (removed a <> None -> 1 < length (members g)) ->
  is_quorum (members g) l = true -> exists j, In j l /\ keeps_member g (next_configuration g a t moves) j = true.
Proof.
  intros Several Q%Nat.ltb_lt. set (present := filter _ (members g)) in Q.
  assert (exists j, In j present /\ removed a <> Some j) as (j & [Active%in_members Hj]%filter_In & Stays).
  { assert (Once : NoDup present) by apply NoDup_filter, members_nodup.
    destruct present as [|j rest]; [cbn in Q; lia|].
    destruct (removed a) as [leaver|]; [|exists j; split; [now left|easy]].
    destruct (Nat.eq_dec j leaver) as [<-|]; [|exists j; split; [now left|congruence]].
    specialize (Several ltac:(easy)). destruct rest as [|j' rest]; [cbn in Q; lia|].
    exists j'. split; [right; now left|]. intros [= <-]. apply NoDup_cons_iff in Once as [[] _]. now left. }
  exists j. split; [now apply has_entry_spec|]. apply keeps_member_spec. splits; auto.
  - apply active_next. destruct a; auto; split; auto; now intros <-.
  - apply is_active_spec in Active as [Entry Active]. unfold active in Active.
    destruct (entry_changes g a t moves j Entry) as [| |_ _ Free| | |]; auto. now rewrite Free in Active.
Qed.

Lemma next_action_cases (k : work) a : next_action k = Some a -> a = Close /\ may_close k = true \/
  (exists c, proposable_command k = Some c /\ requested c = a) \/ a = Renew (epoch (config k)) false.
Proof.
  unfold next_action. destruct (may_close k); [intros [= <-]; auto|].
  destruct (proposable_command k); [|destruct (has_returned_member k)]; intros [= <-]; eauto.
Qed.

Lemma may_offer_next G i a (k : work) : Sim G i k -> is_voter k = true -> In (i, disk k) (posts G) ->
  next_action k = Some a -> may_offer G i a (has_confirmed k).
Proof.
  intros Z Voter Posted Next%next_action_cases. unfold may_offer. rewrite (L_disk _ _ _ _ _ Z).
  assert (Heard : forall p, is_listed (config k) p = true -> has_confirmed k (fst p) = true ->
    exists m, heard G k p m /\ epoch (config m) = epoch (config k)).
  { intros p Listed [Me%Nat.eqb_eq|Confirmed%Nat.leb_le]%orb_prop.
    - rewrite (own_entry Z) in Me. rewrite (listed_unique _ p i Listed (proj2 (own_listing Z Voter)) Me).
      exists k. repeat split; auto using vle_refl.
    - destruct (L_confirmed _ _ _ _ _ Z Voter p Listed) as [|[_ ?]]; [lia|easy]. }
  destruct Next as [[-> [_ All]%andb_prop]|[(c & (Asked & Valid & Held)%(ready_command Z) & E)| ->]]; [| |exact Heard].
  - intros p Listed. apply (Heard p Listed). now apply (proj1 (forallb_forall _ _) All), listed_member.
  - apply andb_prop in Valid as [Seen%Nat.eqb_eq Valid]. rewrite E in Valid. destruct a; try easy.
    destruct (Asked _ _ E) as (p & m & ? & ? & ? & ? & <-). exists p, m, c. repeat split; eauto; congruence.
Qed.

Lemma does_propose_configuration G i count voters a (k : work) : Sim G i k -> role k = Leader count None voters ->
  next_action k = Some a -> let g := next_configuration (config k) a (replica_ts k) (has_confirmed k) in
  Does G i (send_proposal (S count) (NextConfiguration g) k).
Proof.
  intros Z0 Role Next g. destruct (in_role Z0 _ Role) as [Voter _]; [easy|].
  destruct (does_post G i k Z0 Voter) as (G1 & E1 & Z1 & Posted). pose proof (L_disk _ _ _ _ _ Z1) as N.
  pose proof (offers_change G1 i a _ ltac:(now rewrite N) (may_offer_next _ _ _ _ Z1 Voter Posted Next)) as Step.
  destruct (global_step G1 i _ Z1 Step eq_refl eq_refl) as [E2 I2]. set (G2 := mkghost _ _) in E2, I2.
  assert (Z : Sim G2 i k).
  { apply (sim_member_later G1 G2 i k k Z1 Voter I2 E2); auto using vle_refl;
      [apply Z1|exact (L_fits _ _ _ _ _ Z1 Voter)|exact (L_open _ _ _ _ _ Z1)]. }
  enough (Does G2 i (send_proposal (S count) (NextConfiguration g) k)) as (G3 & ? & ?).
  { exists G3. eauto using extends_trans. }
  destruct (in_role Z _ Role) as [_ Fit]; [easy|]. destruct (own_state Z) as (_ & [_ Config] & O).
  apply does_send_proposal; auto; [now apply (propose_rule _ _ _ _ (own_minutes Z) Fit)| |apply vle_refl].
  unfold may_be_proposed. rewrite Config. splits; auto; [left; now rewrite N| |].
  { exact (vle_trans _ _ _ _ (cut_full_cut _) (O_cut _ _ _ O)). }
  intros l. apply quorum_stays.
  apply next_action_cases in Next as [[-> _]|[(c & (_ & [_ Valid]%andb_prop & _)%(ready_command Z) & <-)| ->]];
    try easy.
  destruct (requested c); try easy; now apply andb_prop in Valid as [_ ?%Nat.ltb_lt].
Qed.

(** ** Chosen proposals *)

Lemma batch_ignores_role C l r (k : work) :
  take_effect C (Records l) (set_role r k) = set_role r (take_effect C (Records l) k).
Proof.
  assert (Collect : forall k : work, collect C (set_role r k) = set_role r (collect C k)).
  { intros k'. unfold collect. change (disk (set_role r k')) with (disk k'). now destruct (_ && _). }
  assert (Merge : merge_log l (set_role r k) = set_role r (merge_log l k)).
  { unfold merge_log. change (disk (set_role r k)) with (disk k). now destruct (next_records _ l) as [t [|]]. }
  cbn [take_effect]. change (disk (set_role r k)) with (disk k). destruct (snd _); auto.
  unfold discard_and_answer. rewrite Merge, Collect. generalize (collect C (merge_log l k)). intros k'.
  now rewrite !answer_waiting_eq.
Qed.

Lemma switch_ignores_role g r (k : work) : switch_epoch g (set_role r k) = switch_epoch g k.
Proof.
  now lazy [switch_epoch set_requests set_role set_deferred set_command set_confirmed set_pacing set_table set_disk
    commit state sent journal disk waiting pending_acks unsent confirmed role requests deferred pending_command due].
Qed.

Lemma gaps_ignore_role g r (k : work) : pass_gaps g (set_role r k) = set_role r (pass_gaps g k).
Proof.
  unfold pass_gaps. revert k. induction (last_gaps g) as [|a l IH]; intros k; auto. cbn [fold_left]. rewrite <- IH.
  f_equal. unfold pass_gap, refuse_lost_queries. change (disk (set_role r k)) with (disk k). destruct (_ =? _); auto.
  now rewrite !refusals_spec.
Qed.

(** A leader without an open proposal must have the chosen records. So the proof closes the proposal only after its
    effect, which does not depend on the role. *)
Lemma does_choose C G i count p voters (k : work) : Sim G i k -> role k = Leader count (Some p) voters ->
  has_quorum k = true -> Does G i (take_effect C (snd p) (announce count p voters k)).
Proof.
  intros Z Role Q. destruct (in_role Z _ Role) as [Voter Fit]; [easy|].
  pose proof (L_open _ _ _ _ _ Z _ _ _ Role) as Held. unfold has_quorum in Q. rewrite Role, (own_entry Z) in Q.
  destruct (choose_rule _ _ _ _ (own_minutes Z) Fit Q) as (View & V & Chosen & Fit').
  rewrite <- View, <- Role in Fit'. set (voted := commit (ProposalAccepted p) k).
  destruct (does_speak [Voted p] G i k voted Z Voter (conj V Fit') eq_refl eq_refl) as (G1 & E1 & Z1 & Said);
    [now repeat constructor|exact (L_open _ _ _ _ _ Z)|].
  assert (Hp : chosen_in G1 (epoch (config k)) p).
  { destruct (own_state Z1) as (_ & [? Config] & _). split; auto. change (config voted) with (config k) in Config.
    now rewrite Config, Said. }
  set (told := send_paxos (peers k) (Node.Chosen (fst p)) voted).
  assert (Z2 : Sim G1 i told) by (apply sim_paxos; auto; exists (snd p); now destruct p).
  assert (Same : disk told = voted /\ role told = role k) by (unfold told; now rewrite send_paxos_eq).
  replace (announce count p voters k) with (set_role (Leader count None voters) told)
    by (unfold announce, told; now rewrite !send_paxos_eq).
  clearbody told. destruct Same as [Disk Role'].
  destruct (does_take_effect C G1 i p told Z2) as [(G2 & E2 & Z3) Ends]; try now rewrite Disk.
  exists G2. split; [eauto using extends_trans|]. destruct (snd p) as [l|g] eqn:Content.
  - rewrite batch_ignores_role. destruct (batch_frame C l told) as (Config & Role'' & _).
    destruct (in_role Z3 (Leader count (Some p) voters)) as [Voter' Fit'']; [congruence|easy|].
    apply sim_role; auto; [|easy]. apply (continue_rule _ _ _ _ (own_minutes Z3) Fit''); [|now rewrite Content].
    rewrite Config, Disk. apply (chosen_later _ _ _ _ (E_said _ _ _ E2 _)).
    change (config voted) with (config k). now rewrite Said.
  - cbn [take_effect] in *. rewrite gaps_ignore_role. set (passed := pass_gaps g told) in *.
    change (disk (set_role _ passed)) with (disk passed). rewrite Ends in *.
    now rewrite switch_ignores_role.
Qed.

(** An acceptor has the dependencies of its last vote, and a ballot has only one proposal. *)
Lemma does_learn C G i b x y (k : work) : Sim G i k -> is_voter k = true -> accepted k = Some (b, x) ->
  chosen_in G (epoch (config k)) (b, y) -> Does G i (take_effect C x k).
Proof.
  intros Z Voter Last Hy. destruct (F_accepted _ _ _ _ _ _ _ (L_fits _ _ _ _ _ Z Voter) _ Last) as [Vote _].
  pose proof (own_minutes Z) as V. rewrite <- (V_one _ _ V b x y (V_voted _ _ V _ _ Vote)) in Hy by apply Hy.
  apply (does_take_effect C G i (b, x)); auto. destruct (I_backed _ _ Z _ _ _ Vote) as (p & E & _ & _ & Listed & Held).
  destruct (own_state Z) as (_ & [_ Config] & _). rewrite Config in Listed.
  now rewrite (listed_unique _ p i Listed (proj2 (own_listing Z Voter)) E), (L_disk _ _ _ _ _ Z) in Held.
Qed.

(** ** All actions *)

Lemma unfinished_spec (k : work) answers :
  match unfinished k answers with
  | Some (j, y) => exists b, newest answers = Some (j, (b, y))
  | None => forall j b y, newest answers = Some (j, (b, y)) -> ends_by (ordered k) y
  end.
Proof.
  unfold unfinished. destruct (newest _) as [[j [b [l|g]]]|]; [|eauto|easy].
  destruct (Nat.ltb_spec (ordered k) (last_position l)); [eauto|]. now intros ? ? ? [= _ _ <-].
Qed.

Theorem consensus_action_does C x G i k k' : Sim G i k -> Arrived updates queries G i x ->
  consensus_action C x k k' -> Does G i k'.
Proof.
  intros Z Input Action. pose proof (own_minutes Z) as V. pose proof (L_fits _ _ _ _ _ Z) as Fits.
  destruct Action as [u replies Voter Source|j u replies Hu| |c Source Local|c _ Voter Stays|j|j| |v Voter Role Later
    |to v|to Voter|Voter|answers from last Role [Voter ->]|answers some Role Some|answers Role Q Unfinished
    |answers j y Role Q Unfinished Held|count voters a Role Next|count voters l Role Applied May|count p voters to Role
    |from p [Voter ->]|p Deferred|count p voters from Role [Voter ->]|count p voters Role Q|[b y] from Last [Voter ->]].
  - apply does_now, sim_request; auto. now destruct Source as [(-> & ? & _)|[[from ->] _]].
  - apply does_now, sim_emit; auto. exact (proj2 (L_requests _ _ _ _ _ Z) _ Hu).
  - now apply does_now, sim_answer_requests.
  - apply does_now, sim_command; auto. destruct Source as [E|[from ->]]; auto. now intros j held ?%(Local E).
  - now apply does_ask_to_leave.
  - now apply does_now, sim_forward_command.
  - now apply does_now, sim_follow.
  - now apply does_now, sim_follower.
  - destruct (does_speak [] G i k (commit (ViewJoined v) k) Z Voter) as (G' & ? & ? & _); auto;
      [|exact (L_open _ _ _ _ _ Z)|now exists G'].
    split; auto. change (role _) with (role k). rewrite Role. apply (join_rule _ _ v (Fits Voter)).
    apply is_earlier_spec in Later. unfold view_upto. lia.
  - now apply does_now, sim_paxos.
  - apply (does_tell (Promised (joined k) (accepted k)) G i _ _ k); auto using same_votes;
      [apply promise_rule; auto|easy|exact (L_open _ _ _ _ _ Z)].
  - unfold become_candidate. rewrite (own_entry Z).
    apply (does_tell (Promised (S (fst (joined k)), fst i) (accepted k)) G i _ _ k); try easy.
    exact (stand_rule _ _ _ _ _ _ _ V (Fits Voter)).
  - destruct (in_role Z _ Role) as [_ Fit]; [easy|]. apply does_now, sim_role; try easy.
    apply (answer_rule _ _ _ Fit). intros j y [[= -> ->]|[? _]]%in_put_entry; auto.
  - destruct (in_role Z _ Role) as [Voter Fit]; [easy|]. apply does_now, sim_role; try easy.
    apply (answer_rule _ _ _ Fit). auto.
  - destruct (in_role Z _ Role) as [Voter Fit]; [easy|]. unfold has_quorum in Q. rewrite Role in Q.
    pose proof (unfinished_spec k answers) as Newest. rewrite Unfinished in Newest.
    apply does_now, sim_role; try easy. exact (lead_rule _ _ V Fit Q Newest).
  - destruct (in_role Z _ Role) as [Voter Fit]; [easy|]. unfold has_quorum in Q. rewrite Role in Q.
    pose proof (unfinished_spec k answers) as Newest. rewrite Unfinished in Newest. destruct Newest as [b Newest].
    destruct (complete_rule _ _ _ _ _ V Fit Q Newest) as [Old%(proposed_content G _ _ Z) Rule].
    apply does_send_proposal; auto. now apply vleb_spec.
  - now apply (does_propose_configuration G i count voters).
  - now apply (does_propose_updates C G i count voters).
  - destruct (in_role Z _ Role) as [_ [_ _ _ _ (_ & _ & _ & Hp & _)]]; [easy|]. now apply does_now, sim_paxos.
  - now apply does_vote.
  - apply does_vote; [now apply sim_deferred| |exact (L_deferred _ _ _ _ _ Z _ Deferred)].
    apply not_false_is_true. intros (_ & _ & ? & _)%(L_idle _ _ _ _ _ Z). congruence.
  - destruct (in_role Z _ Role) as [_ Fit]; [easy|]. destruct Input as [y Vote]. apply does_now, sim_role; auto.
    + exact (count_rule _ _ _ _ _ _ V Fit Vote).
    + intros ? ? ? [= _ <- _]. exact (L_open _ _ _ _ _ Z _ _ _ Role).
  - now apply does_choose.
  - destruct Input as [w Chosen]. now apply (does_learn C G i b y w).
Qed.
End ConsensusActions.
