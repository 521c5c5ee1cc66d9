(** Between reconfigurations, a forced update can always get its reply. We construct the steps that lead there.

    First, all members restart with the same configuration and with all records ([CatchUp.is_level]). The one with the
    highest round gets the update, and starts a view, which the others join. It may have to complete one earlier
    proposal, and then it proposes the update. Before each vote, the voter installs a snapshot of the leader, so that it
    has the dependencies of the proposal.

    These conditions hold along the way:
    - [Ready]: the update is all that the leader has to propose, and it depends on no lost update.
    - [Leads]: the invariant holds, and no replica has a record that the leader lacks.
    - [Calm]: the world is reachable, and the other members are willing: they have the leader's configuration, have
      joined no later view, and have voted for no new configuration.
    - [Standing] and [Proposing]: the leader collects promises, or votes for its open proposal. The flag [last] says
      that this proposal is the update's.

    The lemmas go backwards from the reply. A world [wins] if some steps lead from it to the reply, and the leader's
    work [k] [Wins] if each calm world does in which a handler has ended with [k]. [Chooses] says that the leader wins
    once its proposal has a quorum, and [Closes] that it wins once it makes a proposal. *)
From Coq Require Import List Arith Bool Lia Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model ModelHolds Paxos Batches Actions Responses Invariant Stability DataActions Refinement
  Runs CatchUp.

Lemma all_are_a_quorum voters l k : In k voters -> incl voters l -> is_quorum voters l = true.
Proof.
  intros Voter All. apply Nat.ltb_lt. replace (filter _ voters) with voters; [destruct voters; [easy|simpl; lia]|].
  clear Voter. induction voters as [|j js IH]; auto. apply incl_cons_inv in All as [First%has_entry_spec Rest].
  cbn [filter]. now rewrite First, <- IH.
Qed.

Section NoDeadEnd.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation proposal := (@proposal Op).
Notation node := (@node Op Val).
Notation work := (@work Op Val).
Notation world := (@world Op Val).
Notation rest := (actions simple ConsensusTimer).

Lemma paxos_sent to m : forall k : work, send_paxos to m k =
  mkwork k (sent k ++ map (fun j => SendConsensus j (Paxos (epoch (config k)) m)) to) (journal k).
Proof.
  induction to as [|j to IH]; intros k; [cbn; rewrite app_nil_r; now destruct k|].
  etransitivity; [apply IH|]. cbn [emit sent]. now rewrite <- app_assoc.
Qed.

Lemma choose_times_acts first n : forall k : work, rest first k -> rest first (choose_times simple n k).
Proof.
  induction n as [|n IH]; intros k Before; [exact Before|]. cbn [choose_times].
  destruct (role k) as [| |count [p|] voters] eqn:Role; auto. destruct (has_quorum k) eqn:Quorum; auto.
  apply (record_chosen_acts _ _ _ _ IH). eauto using then_consensus, A_chooses.
Qed.

(** The replica that has entered the latest epoch has passed each gap. *)
Lemma gap_is_passed {updates} (G : ghost) a : Global updates G -> In a (all_gaps G) ->
  exists p, gap_end a <= get (replica_ts (now G p)) (gap_origin a).
Proof.
  intros I Gap. pose proof (global_sound I) as Sound.
  assert (Entry : gap_origin a < width) by apply Nat.lt_lt_succ_r, (S_gaps _ Sound), Gap.
  assert (exists p, epoch (config (now G p)) = latest G) as [p Newest].
  { destruct (S_installed _ Sound (0, 0)), (Nat.eq_dec (latest G) 0); [exists (0, 0); lia|].
    destruct (I_entered _ _ I) as (p & _ & ?); [lia|eauto]. }
  exists p. apply in_all_gaps in Gap as (x & Last & Gap).
  rewrite (end_full_cut _ a Gap Entry), <- (O_cut _ _ _ (S_own _ Sound p) _ Entry), <- (proj2 (S_installed _ Sound p)).
  apply (S_chain _ Sound); auto. lia.
Qed.

(** The member [leader] of the configuration [g] gets the update [u], and starts the view [v]. *)
Section View.
Variables (updates : list (@update Op)) (g : configuration) (leader : name) (round : nat) (u : @update Op).
Let v : view := (S round, fst leader).
Let c := u_id u.
Hypotheses (Named : is_named g) (Listed : is_listed g leader = true) (Period : period c = newest_period g).
Hypothesis Closed : unclosed g = [].
Hypothesis Periods : forall p, is_listed g p = true -> own_period (entry_of g (fst p)) = newest_period g.
Hypothesis Outstanding : client c <> leader_client /\
  forall x, In x updates -> client (u_id x) = client c -> u_ack x <= serial c.

Let others := filter (fun j => negb (j =? fst leader)) (members g).

Lemma period_is_live : is_live g (period c) = true.
Proof. apply is_live_spec. left. lia. Qed.

(** ** The leader *)

(** The leader has nothing else to propose. *)
Record Ready (n : node) : Prop := {
  Y_config : config n = g;
  Y_name : own_name n = leader;
  Y_started : started n = true;
  Y_requests : requests n = [(u, true)];
  Y_deferred : deferred n = None;
  Y_command : pending_command n = None;
  Y_stays : leave_request n = None;
  Y_due : due n = None;
  Y_applied : vle (u_prev u) (value_ts n);
  Y_survives : lies_in (gaps n) (u_prev u) = false }.
Local Ltac still_ready R := destruct R; split; assumption.

Lemma ready_votes n : Ready n -> is_voter n = true.
Proof. intros R. unfold is_voter. now rewrite (Y_started _ R), (Y_config _ R), (Y_name _ R). Qed.
Lemma ready_me n : Ready n -> me n = fst leader.
Proof. intros R. unfold me. now rewrite (Y_name _ R). Qed.
Lemma ready_peers n : Ready n -> peers n = others.
Proof. intros R. unfold peers. now rewrite (Y_started _ R), (Y_config _ R), (ready_me _ R). Qed.
Lemma ready_orders n : Ready n -> is_known n c = false -> can_be_ordered n u = true.
Proof.
  intros R Unknown. unfold can_be_ordered, covers. fold c.
  now rewrite Unknown, (Y_config _ R), period_is_live, (Y_survives _ R), (proj2 (vleb_spec _ _ _) (Y_applied _ R)).
Qed.

(** The invariant holds, and no replica has a record that the leader lacks. *)
Definition Leads (k : work) : Prop :=
  exists queries G, Sim updates queries G leader k /\ forall p, vle (replica_ts (now G p)) (replica_ts k).

Lemma leads_after queries G x (k k' : work) : Sim updates queries G leader k -> started k = true ->
  (forall p, vle (replica_ts (now G p)) (replica_ts k)) -> Arrived updates queries G leader x ->
  actions simple x k k' -> Leads k'.
Proof.
  intros Z Started Most Arrived Actions.
  destruct (actions_do simple x G leader k k' Z Arrived Actions) as (G' & E & Z').
  exists queries, G'. split; auto. intros p. rewrite <- (sim_disk Z'). rewrite <- (sim_disk Z) in Started, Most.
  destruct (name_cases p leader) as [->|Other]; [apply vle_refl|]. rewrite (W_others _ _ _ E p Other).
  now apply (vle_trans _ _ _ _ (Most p)), (W_started _ _ _ E).
Qed.
Lemma leads_on (k k' : work) : Leads k -> Ready k -> rest k k' -> Leads k'.
Proof.
  intros (queries & G & Z & Most) R. exact (leads_after queries G ConsensusTimer k k' Z (Y_started _ R) Most I).
Qed.

Lemma leader_has_applied (k : work) : Leads k -> get (value_ts k) sequencer = ordered k.
Proof.
  intros (queries & G & Z & Most). pose proof (sim_own Z) as Own. pose proof (global_sound Z) as Sound.
  apply Nat.le_antisymm; [apply (X_behind _ _ Own), sequencer_lt|].
  apply (positions_applied Z (sim_settled Z)), (sim_settled Z).
  assert (Gaps : incl (all_gaps G) (gaps k)).
  { intros a Gap. apply (sim_settled Z). split; auto. destruct (gap_is_passed G a Z Gap) as (p & Passed).
    rewrite Passed. apply Most, Nat.lt_lt_succ_r, (S_gaps _ Sound), Gap. }
  split; auto. intros r R. destruct (is_skipped (gaps k) r) eqn:Lost; [exact (skipped_counts _ _ _ Own Lost)|].
  destruct (S_somewhere _ Sound r R (unskipped_incl _ _ _ Gaps Lost)) as (p & Held). revert Held.
  apply counts_le; auto. now apply Sound.
Qed.

(** ** The other members *)
Definition is_willing (n : node) : Prop := started n = true /\ config n = g /\ view_upto (joined n) v /\
  forall b h, accepted n <> Some (b, NextConfiguration h).

Record Calm (w : world) : Prop := {
  M_reachable : reachable w;
  M_issued : issued w = updates;
  M_most : forall p, vle (held w p) (held w leader);
  M_willing : forall p, is_listed g p = true -> p <> leader -> is_willing (nodes w p) }.

Definition has_told (w : world) (m : @paxos_message Op) : Prop :=
  forall j, In j others -> In (leader, SendConsensus j (Paxos (epoch g) m)) (outputs w).
(** The leader [n] could complete this reported proposal. *)
Definition is_usable (n : node) (last : option proposal) : Prop :=
  forall b y, last = Some (b, y) -> vle (dependencies y) (replica_ts n) /\ exists x, y = Records x.

Lemma still_told w w' m : leads_to w w' -> has_told w m -> has_told w' m.
Proof. intros Later%leads_precedes Told j J. now apply (precedes_keeps _ _ Later), Told. Qed.

Lemma other_member j : In j others -> exists p, fst p = j /\ is_listed g p = true /\ p <> leader /\ fst leader <> fst p.
Proof.
  intros [(p & <- & Lists)%in_members%Named Other%negb_true_iff%Nat.eqb_neq]%filter_In. exists p. splits; congruence.
Qed.

Lemma willing_votes w p : Calm w -> is_listed g p = true -> p <> leader ->
  is_voter (nodes w p) = true /\ me (nodes w p) = fst p.
Proof.
  intros M Lists Other. destruct (reachable_holds w (M_reachable _ M)) as (G & H).
  unfold is_voter, me. destruct (M_willing _ M p Lists Other) as (-> & -> & _). now rewrite (node_name H).
Qed.

Lemma stays_calm w w' p : Calm w -> p <> leader -> leads_to w w' -> (forall q, q <> p -> nodes w' q = nodes w q) ->
  is_willing (nodes w' p) -> vle (held w' p) (held w leader) -> Calm w'.
Proof.
  intros M Other Later Same Willing Held.
  split; [apply (leads_reachable _ _ Later), M|rewrite (leads_issued _ _ Later); apply M|..].
  - intros q. rewrite (Same leader) by auto. destruct (name_cases q p) as [->|]; auto. rewrite Same by auto. apply M.
  - intros q. destruct (name_cases q p) as [->|]; auto. rewrite Same by auto. apply M.
Qed.

Lemma accepted_is_usable w p : Calm w -> is_voter (nodes w p) = true ->
  (forall b h, accepted (nodes w p) <> Some (b, NextConfiguration h)) ->
  is_usable (nodes w leader) (accepted (nodes w p)).
Proof.
  intros M Voter Rests b y Last. split; [|destruct y as [x|h]; [eauto|now elim (Rests b h)]].
  destruct (reachable_holds w (M_reachable _ M)) as (G & H).
  destruct (F_accepted _ _ _ _ _ _ _ (L_fits _ _ _ _ _ (H_local _ _ _ _ H p) Voter) _ Last) as [Vote _].
  destruct (I_backed _ _ H _ _ _ Vote) as (q & _ & _ & _ & _ & Held). rewrite (holds_disk G w q H) in Held.
  exact (vle_trans _ _ _ _ Held (M_most _ M q)).
Qed.

(** The leader can hear the message [m] from entry [j], while its own state stays the same. *)
Definition can_hear (w : world) (j : nat) (m : @paxos_message Op) : Prop := exists w', leads_to w w' /\ Calm w' /\
  nodes w' leader = nodes w leader /\ arrives w' leader (Consensus j (Paxos (epoch g) m)).

Lemma peer_answers w p m answer : Calm w -> is_listed g p = true -> p <> leader -> In (fst p) others -> has_told w m ->
  let k := on_paxos simple (fst leader) m (begin (nodes w p)) in is_willing k -> replica_ts k = held w p ->
  In (SendConsensus (fst leader) (Paxos (epoch g) answer)) (sent k) -> can_hear w (fst p) answer.
Proof.
  intros M Lists Other Peer Told k Willing Held Sent.
  set (x := Consensus (Val := Val) (fst leader) (Paxos (epoch g) m)).
  assert (Handles : handle simple (nodes w p) x = k).
  { cbn [handle x]. unfold on_consensus. cbn [begin state]. destruct (willing_votes w p M Lists Other) as [-> _].
    destruct (M_willing _ M p Lists Other) as (_ & -> & _). now rewrite Nat.eqb_refl. }
  assert (Later : leads_to w (after simple w p x)) by (apply leads_once; exists leader, (fst p); auto).
  exists (after simple w p x). splits; [exact Later| |now apply other_nodes_after, not_eq_sym|].
  - apply (stays_calm w _ p); auto using other_nodes_after; rewrite nodes_after, Handles; auto. rewrite Held. apply M.
  - exists p, (fst leader). split; auto. apply sent_after. now rewrite Handles.
Qed.

Lemma peer_joins w j : Calm w -> In j others -> has_told w (NewView v) ->
  exists last, is_usable (nodes w leader) last /\ can_hear w j (Joined v last).
Proof.
  intros M Peer Told. destruct (other_member j Peer) as (p & <- & Lists & Other & Entry%Nat.eqb_neq).
  destruct (M_willing _ M p Lists Other)
    as (Started & Config & Joins & Rests), (willing_votes w p M Lists Other) as [Voter Me].
  exists (accepted (nodes w p)). split; [now apply accepted_is_usable|].
  assert (exists k : work, on_paxos simple (fst leader) (NewView v) (begin (nodes w p)) =
    send_paxos [fst leader] (Joined (joined k) (accepted k)) k /\
    disk k = with_votes (nodes w p) v (accepted (nodes w p)))
    as (k & Handles & Disk).
  { cbn [on_paxos]. unfold on_new_view. cbn [begin state snd v]. rewrite (proj2 (not_earlier _ _) Joins), Me, Entry.
    eexists. split; [reflexivity|]. destruct (is_earlier _ v) eqn:New.
    - cbn [commit set_disk state disk apply_change]. now rewrite (proj1 (follow_frame _ _)).
    - destruct (view_upto_cases _ _ Joins) as [<-|]; [|congruence]. cbn [begin state].
      now destruct (disk (nodes w p)). }
  apply (peer_answers w p (NewView v)); auto; rewrite Handles, paxos_sent; unfold is_willing; cbn [state sent map];
    rewrite Disk; cbn [with_votes started config joined accepted data]; auto.
  - splits; auto. compare_ballots.
  - rewrite Config. apply in_elt.
Qed.

Definition is_last (n : node) (x : list record) : Prop :=
  exists r, x = [r] /\ r_id r = c /\ r_seq r = S (get (replica_ts n) (r_origin r)).
Definition Proposing (last : bool) (count : nat) (x : list record) (voters : list nat) (n : node) : Prop :=
  Ready n /\ joined n = v /\ role n = Leader count (Some ((v, count), Records x)) voters /\
  (last = true -> is_last n x).

Lemma peer_catches_up w p : Calm w -> Ready (nodes w leader) -> is_listed g p = true -> p <> leader ->
  exists w', leads_to w w' /\ Calm w' /\ nodes w' leader = nodes w leader /\ vle (held w leader) (held w' p).
Proof.
  intros M R Lists Other. destruct (sends_snapshot w leader p (ready_votes _ R)) as (w' & Later & Installs & Same).
  destruct (M_willing _ M p Lists Other) as (Started & Config & Votes), (reachable_holds w (M_reachable _ M))
    as (G & H).
  destruct (install_spec simple (nodes w p) (nodes w leader) Started) as (_ & Started' & Config' & Held & Kept).
  { unfold may_install, covers. rewrite !andb_true_iff, Nat.leb_le, !vleb_spec, (node_name H), Config, (Y_config _ R).
    splits; auto; refine (vle_trans _ _ _ _ _ (M_most _ M p)); [apply (holds_own G w p H)|].
    apply ends_covered. now intros a []%(node_settled H p). }
  rewrite <- Installs, (Y_config _ R) in *. exists w'. splits; auto; [|rewrite Held; apply vle_vmax_l].
  apply (stays_calm w w' p); auto; [|rewrite Held; apply vmax_lub; apply M].
  unfold is_willing. destruct (Kept Config) as (-> & -> & _). auto.
Qed.

(** Only the leader proposes in its view, so no vote is newer than its open proposal. *)
Lemma votes_are_older w p last count x voters q : Calm w -> Proposing last count x voters (nodes w leader) ->
  is_listed g p = true -> p <> leader -> accepted (nodes w p) = Some q -> at_most (fst q) (v, count).
Proof.
  intros M (R & Joins & Role & _) Lists Other Last. destruct (reachable_holds w (M_reachable _ M)) as (G & H).
  pose proof (L_fits _ _ _ _ _ (H_local _ _ _ _ H p) (proj1 (willing_votes w p M Lists Other))) as Peer.
  pose proof (F_role _ _ _ _ _ _ _ (L_fits _ _ _ _ _ (H_local _ _ _ _ H leader) (ready_votes _ R))) as Own.
  destruct (M_willing _ M p Lists Other) as (_ & Config & Upto & _), (node_installed H p) as [Epoch%(I_valid _ _ H) _].
  rewrite Role, Joins, (Y_config _ R) in Own. rewrite Config in Peer, Epoch. destruct Own as (_ & Counted & _).
  destruct (F_accepted _ _ _ _ _ _ _ Peer q Last) as [Proposed%(V_voted _ _ Epoch) View].
  destruct (view_upto_cases _ _ (view_upto_trans _ _ _ View Upto)) as [Same|]; [|compare_ballots].
  unfold was_proposed in Proposed. rewrite Same in Proposed. specialize (Counted q Proposed Same).
  unfold at_most. rewrite Same. cbn [fst snd]. auto.
Qed.

Lemma peer_votes w j last count x voters : Calm w -> In j others -> Proposing last count x voters (nodes w leader) ->
  has_told w (Propose ((v, count), Records x)) -> can_hear w j (Accepted (v, count)).
Proof.
  intros M0 Peer Open Told. destruct (other_member j Peer) as (p & <- & Lists & Other & _).
  destruct (peer_catches_up w p M0 (proj1 Open) Lists Other) as (w1 & Later & M & Same & Held).
  enough (can_hear w1 (fst p) (Accepted (v, count))) as (w2 & ? & ? & ? & ?)
    by (exists w2; splits; eauto using leads_trans; congruence).
  rewrite <- Same in Open, Held. apply (still_told _ _ _ Later) in Told. set (b := (v, count)) in *.
  pose proof (fun q => votes_are_older w1 p last count x voters q M Open Lists Other) as Older.
  pose proof (M_willing _ M p Lists Other) as Willing. pose proof Willing as (Started & Config & Joins & _).
  assert (Covers : covers (held w1 p) (dependencies (Records x)) = true).
  { destruct (reachable_holds w1 (M_reachable _ M)) as (G & H), Open as (_ & _ & Role & _).
    apply vleb_spec. exact (vle_trans _ _ _ _ (L_open _ _ _ _ _ (H_local _ _ _ _ H leader) _ _ _ Role) Held). }
  assert (exists k : work, on_paxos simple (fst leader) (Propose (b, Records x)) (begin (nodes w1 p)) =
    send_paxos [fst leader] (Accepted b) k /\ is_willing k /\ replica_ts k = held w1 p) as (k & Handles & Still & Kept).
  { cbn [on_paxos]. unfold on_proposal. cbn [begin state fst snd]. rewrite Covers.
    destruct (may_accept _ b) eqn:May; cbn [negb].
    - eexists. split; [reflexivity|]. set (k := if same_view _ _ then _ else _).
      assert (Disk : disk k = nodes w1 p)
        by (unfold k; destruct (same_view _ _); [|rewrite (proj1 (follow_frame _ _))]; auto).
      unfold is_willing. cbn [commit set_disk set_deferred state disk apply_change]. rewrite Disk.
      cbn [with_votes started config joined accepted data b fst]. splits; auto; [compare_ballots|discriminate].
    - (* The member has voted for this proposal already, and repeats its answer. *)
      replace (has_accepted (nodes w1 p) b) with true; [now exists (begin (nodes w1 p))|].
      unfold may_accept in May. unfold has_accepted. cbn [b fst] in May. rewrite (proj2 (not_earlier _ _) Joins) in May.
      destruct (accepted (nodes w1 p)) as [[[[r e] n] y]|]; [|discriminate]. specialize (Older _ eq_refl).
      apply not_lower in May. symmetry. apply same_ballot_spec. unfold b, v in *. repeat f_equal; compare_ballots. }
  apply (peer_answers w1 p (Propose (b, Records x))); auto; rewrite Handles, paxos_sent; auto. cbn [sent map].
  destruct Still as (_ & -> & _). apply in_elt.
Qed.

(** ** From a proposal to the reply *)
Definition wins (w : world) : Prop := exists w' t, leads_to w w' /\ was_sent w' (Reply c t).
Definition Wins (k : work) : Prop :=
  forall w, Calm w -> nodes w leader = k -> (forall o, In o (sent k) -> In (leader, o) (outputs w)) -> wins w.

Lemma wins_earlier w w' : leads_to w w' -> wins w' -> wins w.
Proof. intros Later (w'' & t & ? & ?). exists w'', t. eauto using leads_trans. Qed.

Lemma leads_in w x k : Calm w -> started (nodes w leader) = true -> arrives w leader x ->
  actions simple x (begin (nodes w leader)) k -> Leads k.
Proof.
  intros M Started Arrives. destruct (reachable_holds w (M_reachable _ M)) as (G & H). rewrite (M_issued _ M) in H.
  apply (leads_after _ G x _ k (holds_begin G w leader H) Started).
  - intros p. rewrite (holds_disk G w p H). apply M.
  - rewrite <- (effective_started _ x Started). exact (holds_arrived G w leader x H Arrives).
Qed.

(** The leader handles an input. The rest of the proof may use what the leader has told the others before. *)
Lemma leader_handles w x : Calm w -> started (nodes w leader) = true -> arrives w leader x ->
  let k := handle simple (nodes w leader) x in
  (forall w', leads_to w w' -> Calm w' -> nodes w' leader = k ->
    (forall o, In o (sent k) -> In (leader, o) (outputs w')) -> wins w') -> wins w.
Proof.
  intros M Started Arrives k Continues. pose proof (leads_once w leader x Arrives) as Later.
  apply (wins_earlier _ _ Later), Continues; [exact Later| |apply nodes_after|intros o; apply sent_after].
  split; [apply (leads_reachable _ _ Later), M|apply M| |intros p ? ?; rewrite other_nodes_after; auto; now apply M].
  intros p. destruct (name_cases p leader) as [->|]; [apply vle_refl|]. rewrite other_nodes_after by assumption.
  apply (vle_trans _ _ _ _ (M_most _ M p)), member_grows; [apply M|now apply leads_precedes|exact Started].
Qed.

Lemma leader_hears (n : node) j m : Ready n ->
  handle simple n (Consensus j (Paxos (epoch g) m)) = on_paxos simple j m (begin n) /\
  hears (Consensus j (Paxos (epoch g) m)) (begin n) j m.
Proof.
  intros R. cbn [handle]. unfold on_consensus, hears. cbn [begin state].
  now rewrite (ready_votes _ R), (Y_config _ R), Nat.eqb_refl.
Qed.

Lemma others_suffice l : incl others l -> In (fst leader) l -> is_quorum (members g) l = true.
Proof.
  intros Others Own. apply (all_are_a_quorum _ _ _ (listed_member _ _ Listed)). intros j Member.
  destruct (Nat.eq_dec j (fst leader)) as [->|Other%Nat.eqb_neq]; auto. apply Others, filter_In. now rewrite Other.
Qed.

(** With a quorum, the leader wins if it may choose [fuel] proposals in one step. *)
Definition Chooses (last : bool) (fuel : nat) : Prop := forall count x voters (k : work),
  Leads k -> Proposing last count x voters k -> has_quorum k = true -> Wins (choose_times simple fuel k).

Lemma no_quorum fuel (k : work) : has_quorum k = false -> choose_times simple fuel k = k.
Proof. intros Quorum. destruct fuel; auto. cbn [choose_times]. rewrite Quorum. now destruct (role k) as [| |? []]. Qed.

Lemma collects_votes last count x : Chooses last 9 -> forall silent w voters, Calm w ->
  Proposing last count x voters (nodes w leader) -> has_quorum (nodes w leader) = false ->
  has_told w (Propose ((v, count), Records x)) -> incl silent others -> incl others (voters ++ silent) -> wins w.
Proof.
  intros Choice. induction silent as [|j silent IH]; intros w voters M Open Minority Told Silent All;
    pose proof Open as (R & Joins & Role & Last).
  { unfold has_quorum in Minority. rewrite app_nil_r in All.
    now rewrite Role, (Y_config _ R), (ready_me _ R), others_suffice in Minority by auto using in_eq, incl_tl. }
  apply incl_cons_inv in Silent as [Peer Silent].
  destruct (peer_votes w j _ _ _ _ M Peer Open Told) as (w1 & Later & M1 & Same & Arrives). rewrite <- Same in *.
  destruct (leader_hears _ j (Accepted (v, count)) R) as [Handles Hears].
  apply (wins_earlier _ _ Later), (leader_handles w1 _ M1 (Y_started _ R) Arrives). rewrite Handles.
  unfold on_paxos. cbn [begin state]. rewrite Role, (proj2 (same_ballot_spec _ _) eq_refl). set (k := set_role _ _).
  assert (Open' : Proposing last count x (put_entry (fun j => j) j voters) k) by (split; [still_ready R|auto]).
  unfold choose_if_accepted. rewrite (Y_requests _ (proj1 Open')). intros w2 Later2. destruct (has_quorum k) eqn:Quorum.
  - refine (Choice _ _ _ k _ Open' Quorum w2). apply (leads_in w1 _ k M1 (Y_started _ R) Arrives).
    eapply then_consensus; [apply no_action|now apply A_hears_vote].
  - rewrite no_quorum by exact Quorum. intros M2 State _. rewrite <- State in Open', Quorum.
    apply (IH w2 _ M2 Open' Quorum); eauto using still_told. intros i Other%All. rewrite in_app_iff, in_put_entry in *.
    destruct (Nat.eq_dec j i); simpl in Other; intuition.
Qed.

(** The leader wins if it sends a proposal and then calls [on_quorum]. *)
Definition Closes (last : bool) (on_quorum : work -> work) : Prop := forall count x (k : work),
  Leads (send_proposal count (Records x) k) -> Ready k -> joined k = v -> (last = true -> is_last k x) ->
  Wins (propose on_quorum count (Records x) k).

Lemma choosing_closes last fuel : Chooses last 9 -> Chooses last fuel -> Closes last (choose_times simple fuel).
Proof.
  intros Later Now count x k L R Joins Last. unfold propose. revert L. unfold send_proposal.
  rewrite paxos_sent, Joins, (ready_peers _ R). cbn [set_role state disk]. rewrite (Y_config _ R).
  set (k' := mkwork _ _ _). intros L. assert (Open : Proposing last count x [] k') by (split; [still_ready R|auto]).
  destruct (has_quorum k') eqn:Quorum; [eauto|]. rewrite no_quorum by exact Quorum. intros w M State Sent.
  rewrite <- State in Open, Quorum. apply (collects_votes last count x Later others w []); auto using incl_refl.
  intros j Peer. apply Sent, in_or_app. right. now apply in_map_iff; exists j.
Qed.

Lemma proposes_update on_quorum count voters (k : work) : Closes true on_quorum -> Leads k -> Ready k -> joined k = v ->
  role k = Leader count None voters -> is_known k c = false -> Wins (propose_next simple on_quorum k).
Proof.
  intros Closing L R Joins Role Unknown. pose proof (leader_has_applied k L) as Applied.
  assert (Idle : next_action k = None).
  { unfold next_action, may_close, proposable_command. rewrite (Y_stays _ R), (Y_command _ R).
    rewrite (Y_config _ R) at 1. rewrite Closed. cbn [app find length Nat.eqb negb andb].
    destruct (has_returned_member k) eqn:Returned; auto. apply existsb_exists in Returned as (j & Member & Behind).
    rewrite (Y_config _ R) in *. apply in_members, Named in Member as (p & <- & Lists).
    now rewrite (Periods p Lists), Nat.ltb_irrefl in Behind. }
  assert (Next : next_requests simple k = [u]).
  { unfold next_requests. rewrite (Y_requests _ R). cbn [map fst filter].
    destruct (match last_accepted_id k with Some _ => _ | None => _ end); cbn [negb app filter];
      now rewrite ready_orders. }
  unfold propose_next. rewrite Role, Idle, Applied, Nat.eqb_refl, (Y_due _ R). cbn [negb].
  replace (if _ && _ then None else None) with (@None (nat * nat)) by now destruct (_ && _).
  unfold propose_requests. rewrite Next. apply Closing; auto.
  - apply (leads_on k _ L R). eapply then_consensus; [apply no_action|].
    apply (A_proposes_updates _ _ k count voters); auto. left. now rewrite Next.
  - intros _. eexists. splits; [reflexivity..|]. apply get_position.
Qed.

(** The leader replies once it knows the update, and proposes it otherwise. *)
Lemma continues fuel count voters (k : work) : Leads k -> Ready k -> joined k = v ->
  role k = Leader count None voters ->
  (is_known k c = false -> Closes true (choose_times simple fuel)) ->
  Wins (continue_ordering simple (choose_times simple fuel) k).
Proof.
  intros L R Joins Role Closing.
  assert (L' : Leads (answer_requests k)) by eauto using leads_on, then_consensus, no_action, A_answers_requests.
  assert (Answered : answer_requests k = if is_known k c then set_requests [] (reply_if_known c k)
    else set_requests [(u, true)] k).
  { unfold answer_requests, answer_request. rewrite (Y_requests _ R), (Y_config _ R). cbn [filter fst snd fold_left].
    change (request_key (u, true)) with c. fold c. rewrite period_is_live, (Y_survives _ R).
    now destruct (is_known k c). }
  replace (continue_ordering _ _ k) with (propose_next simple (choose_times simple fuel) (answer_requests k)).
  2:{ unfold continue_ordering, lead_if_joined. rewrite Answered. unfold reply_if_known.
      destruct (is_known k c), (timestamp_of k c); cbn [set_requests emit state deferred]; rewrite (Y_deferred _ R);
        cbn [set_requests emit state role]; now rewrite Role. }
  revert L'. rewrite Answered. unfold reply_if_known. destruct (is_known k c) eqn:Known; intros L'.
  - destruct L as (queries & G & Z & _).
    destruct (known_timestamp k c Known (not_finished G leader k c Z (proj1 Outstanding) (proj2 Outstanding)))
      as (t & ->).
    intros w _ _ Sent. exists w, t. split; [constructor|]. exists leader. apply Sent.
    eapply (R_responses _ _ _ (rest_serves simple _ _ (propose_next_acts _ _ _ _ (choose_times_acts _ fuel) _
      (no_action _ _ _))));
      [reflexivity|apply in_elt].
  - apply (proposes_update _ count voters); auto; destruct R; now split.
Qed.

Lemma records_chosen fuel last : (last = false -> Closes true (choose_times simple fuel)) -> Chooses last (S fuel).
Proof.
  intros Closing count x voters k L (R & Joins & Role & Last) Quorum. cbn [choose_times]. rewrite Role, Quorum.
  pose proof (then_consensus _ _ _ _ _ (no_action simple ConsensusTimer k) (A_chooses _ _ k _ _ _ Role Quorum)) as Acts.
  revert Acts. unfold record_chosen, take_effect, announce. rewrite paxos_sent. cbn [snd]. set (a := mkwork _ _ _).
  assert (Ra : Ready a) by still_ready R. change (last = true -> is_last a x) in Last.
  unfold merge_log. destruct (next_records (replica_ts a) x) as [t new] eqn:Next. cbn [snd].
  assert (New : last = true -> exists r, new = [r] /\ r_id r = c).
  { intros (r & -> & Id & Number%Nat.eqb_eq)%Last. cbn [next_records] in Next. rewrite Number in Next.
    injection Next as _ <-. eauto. }
  destruct new as [|r0 more]; intros Acts.
  { apply (continues fuel count voters); eauto using leads_on. intros _. destruct last; auto.
    now destruct New as (? & ? & _). }
  apply drop_acks_acts, (leads_on k _ L R) in Acts. set (new := r0 :: more) in *. set (merged := commit _ a) in *.
  set (k' := drop_redundant_acks _ _) in *.
  set (parts := fun n : node => (config n, own_name n, started n, requests n, deferred n, pending_command n,
    leave_request n, due n, value_ts n, joined n, role n, gaps n, history n ++ blocked n)).
  assert (Same : parts k' = parts merged).
  { etransitivity; [exact (f_equal parts (proj1 (answers_spec _ _)))|]. unfold collect. now destruct (_ && _). }
  assert (Rm : Ready merged).
  { destruct Ra. split; try assumption.
    - eapply vle_trans; [eassumption|apply (stable_value_ts (add_records a t new))].
    - change (gaps merged) with (gaps (apply_stable (add_records a t new))). now rewrite stable_gaps. }
  assert (Logged : incl new (history merged ++ blocked merged)).
  { change (incl new (history (apply_stable (add_records a t new)) ++ blocked (apply_stable (add_records a t new)))).
    destruct (stable_history (add_records a t new)) as (l & -> & _ & Moved & _). intros r Part.
    rewrite <- app_assoc. apply in_or_app. right. apply (Permutation_in r Moved), in_or_app. now right. }
  assert (Leading : joined merged = v /\ role merged = Leader count None voters) by now split.
  clearbody k' merged. injection Same as ? ? ? ? ? ? ? ? Value ? ? ? Log. destruct Leading.
  assert (R' : Ready k') by (destruct Rm; split; rewrite ?Value; auto; congruence).
  apply (continues fuel count voters); try congruence; auto.
  (* The leader knows the update if it has just received its record. *)
  intros Unknown. destruct last; auto. destruct New as (r & Only & Id), Acts as (queries & G & Z & _); auto.
  rewrite <- Log, Only in Logged. destruct (proj1 (X_received _ _ (sim_own Z) r) (Logged r (in_eq _ _))) as (? & ? & ?).
  elim (unknown_unreceived _ _ _ c (sim_own Z) Unknown) with (r := r); auto. rewrite (Y_config _ R').
  apply period_is_live.
Qed.

Lemma update_closes fuel : Closes true (choose_times simple (S fuel)).
Proof. apply choosing_closes; now apply records_chosen. Qed.

Lemma proposal_closes last : Closes last (choose_if_accepted simple).
Proof.
  assert (Choice : Chooses last 9) by (apply records_chosen; intros _; apply update_closes).
  intros count x k L R Joins Last. pose proof (choosing_closes last 9 Choice Choice count x k L R Joins Last) as Done.
  unfold propose, choose_if_accepted in *. replace (requests _) with [(u, true)]; [exact Done|].
  unfold send_proposal. rewrite paxos_sent. symmetry. apply R.
Qed.

(** ** From the update to a proposal *)
Definition Standing (answers : list (nat * option proposal)) (n : node) : Prop :=
  Ready n /\ joined n = v /\ role n = Candidate answers /\ is_known n c = false /\ In (fst leader) (map fst answers) /\
  forall j last, In (j, last) answers -> is_usable n last.

Lemma candidate_leads answers (k : work) : Leads k -> Standing answers k -> has_quorum k = true ->
  Wins (lead_if_joined simple (choose_if_accepted simple) k).
Proof.
  intros L (R & Joins & Role & Unknown & _ & Usable) Quorum. unfold lead_if_joined. rewrite Role, Quorum. cbn [negb].
  destruct (unfinished k answers) as [[j y]|] eqn:Open.
  - assert (exists b, newest answers = Some (j, (b, y))) as (b & Reported%newest_in).
    { unfold unfinished in Open.
      destruct (newest answers) as [[i [b [l|h]]]|]; [destruct (_ <? _)|..]; inversion Open; eauto. }
    destruct (Usable _ _ Reported b y eq_refl) as (Covers%vleb_spec & x & ->). unfold covers. rewrite Covers.
    apply (proposal_closes false); auto; [|discriminate].
    eauto 6 using leads_on, then_consensus, no_action, A_completes.
  - apply (proposes_update _ 0 []); auto using proposal_closes; [|still_ready R].
    eauto 6 using leads_on, then_consensus, no_action, A_leads.
Qed.

Lemma candidate_waits on_quorum (k : work) : has_quorum k = false -> lead_if_joined simple on_quorum k = k.
Proof. intros Quorum. unfold lead_if_joined. rewrite Quorum. now destruct (role k). Qed.

Lemma collects_answers silent : forall w answers, Calm w -> Standing answers (nodes w leader) ->
  has_quorum (nodes w leader) = false -> has_told w (NewView v) -> incl silent others ->
  incl others (map fst answers ++ silent) -> wins w.
Proof.
  induction silent as [|j silent IH];
    intros w answers M (R & Joins & Role & Unknown & Own & Usable) Minority Told Silent All.
  { unfold has_quorum in Minority. rewrite app_nil_r in All.
    now rewrite Role, (Y_config _ R), others_suffice in Minority. }
  apply incl_cons_inv in Silent as [Peer Silent].
  destruct (peer_joins w j M Peer Told) as (last & New & w1 & Later & M1 & Same & Arrives). rewrite <- Same in *.
  destruct (leader_hears _ j (Joined v last) R) as [Handles Hears].
  apply (wins_earlier _ _ Later), (leader_handles w1 _ M1 (Y_started _ R) Arrives). rewrite Handles.
  unfold on_paxos. cbn [begin state]. rewrite Role, Joins, (proj2 (same_view_spec _ _) eq_refl).
  set (more := put_entry _ _ _). set (k := set_role _ _).
  assert (Keys : forall i, j = i \/ In i (map fst answers) -> In i (map fst more)).
  { intros i Old. destruct (Nat.eq_dec j i) as [<-|]; [apply (in_map fst more (j, last)), in_put_entry; auto|].
    destruct Old as [|(y & <- & ?)%in_map_iff]; [contradiction|]. apply in_map, in_put_entry. auto. }
  assert (Stands : Standing more k).
  { split; [still_ready R|splits; auto].
    intros i y [[= _ ->]|[Old _]]%in_put_entry; [exact New|exact (Usable i y Old)]. }
  intros w2 Later2. destruct (has_quorum k) eqn:Quorum.
  - refine (candidate_leads more k _ Stands Quorum w2). apply (leads_in w1 _ k M1 (Y_started _ R) Arrives).
    eapply then_consensus; [apply no_action|]. apply A_hears_promise; auto. cbn [begin state]. now rewrite Joins.
  - rewrite candidate_waits by exact Quorum. intros M2 State _. rewrite <- State in Stands, Quorum.
    apply (IH w2 _ M2 Stands Quorum); eauto using still_told. intros i Other%All. rewrite in_app_iff in *.
    destruct Other as [|[|]]; auto.
Qed.

Lemma view_wins (k : work) : Leads k -> Ready k -> fst (joined k) = round -> is_known k c = false ->
  is_usable k (accepted k) -> Wins (start_view simple (choose_if_accepted simple) k).
Proof.
  intros L R Round Unknown Usable. unfold start_view.
  assert (L' : Leads (become_candidate k)) by eauto 6 using leads_on, then_consensus, no_action, A_stands, ready_votes.
  revert L'. unfold become_candidate. rewrite paxos_sent, Round, (ready_me _ R), (ready_peers _ R). fold v.
  set (k' := mkwork _ _ _). intros L'. assert (Stands : Standing [(fst leader, accepted k)] k').
  { split; [still_ready R|splits; auto; [now left|]]. now intros j last [[= _ <-]|[]]. }
  destruct (has_quorum k') eqn:Quorum; [eauto using candidate_leads|]. rewrite candidate_waits by exact Quorum.
  intros w M State Sent. rewrite <- State in Stands, Quorum.
  apply (collects_answers others w _ M Stands Quorum); auto using incl_refl, incl_appr.
  intros j Peer. apply Sent, in_or_app. right. apply in_map_iff. exists j. now rewrite <- (Y_config _ R).
Qed.

(** A follower may first forward the update to an old leader. Then its timer starts the view. *)
Lemma update_wins w : let n := nodes w leader in Calm w -> In u updates -> is_forced (u_op u) = true -> rests_in w g ->
  has_restarted w leader -> fst (joined n) = round -> vle (u_prev u) (value_ts n) ->
  lies_in (gaps n) (u_prev u) = false -> is_closed n = false -> wins w.
Proof.
  intros n M Issued Forced [_ Rests] (d & Restarted) Round Applied Survives Runs. rewrite <- (M_issued _ M) in Issued.
  fold n in Restarted.
  destruct (Rests leader Listed) as (Started & Config & Own & Stays & Votes). fold n in Started, Config, Stays, Votes.
  destruct (reachable_holds w (M_reachable _ M)) as (G & H). rewrite (M_issued _ M) in H.
  apply (leader_handles w (Update u) M Started Issued). cbn [handle]. unfold on_update. cbn [begin state]. fold n c.
  rewrite Started. destruct (is_known n c) eqn:Known; cbn [andb].
  { pose proof (not_finished G _ _ c (holds_begin G w leader H) (proj1 Outstanding) (proj2 Outstanding)) as Open.
    unfold reply_if_known. cbn [begin state] in *. fold n in Open.
    destruct (known_timestamp n c Known Open) as (t & ->).
    rewrite Open. intros w' _ _ _ Sent. exists w', t. split; [constructor|]. exists leader. apply Sent. now left. }
  set (k := set_requests [(u, true)] (begin n)).
  assert (R : Ready k) by (split; auto; try apply (node_name H); unfold k; now rewrite Restarted).
  pose proof (ready_votes k R : is_voter n = true) as Voter.
  pose proof (accepted_is_usable w leader M Voter Votes) as Usable.
  assert (Empty : requests n = []) by now rewrite Restarted. assert (Role : role n = Follower) by now rewrite Restarted.
  unfold is_leaving, is_in_window. rewrite Voter, Stays, Runs, Survives, Forced, (ready_me k R : me n = _), Config.
  rewrite Own, Period, (proj2 (is_near_spec _ _)), (proj2 (Nat.ltb_ge _ _)); [cbn [negb orb]| |lia].
  2:{ apply (vle_trans _ _ _ _ Applied (X_behind _ _ (holds_own G w leader H))). apply listed_lt in Listed.
      unfold width. lia. }
  replace (on_ordered_update _ _ _ _) with
    (alert_leader simple (fun j (k : work) => emit (SendConsensus j (Forward u)) k) k).
  2:{ unfold on_ordered_update, pull_missing. cbn [begin state]. rewrite Empty. now destruct (find _ _). }
  unfold alert_leader. change (role k) with (role n). rewrite Role. intros w1 _. destruct (_ && _).
  - intros M1 State _. change (nodes w1 leader = k) in State.
    assert (Started1 : started (nodes w1 leader) = true) by now rewrite State.
    pose proof (leads_in w1 ConsensusTimer _ M1 Started1 I (no_action _ _ _)) as L.
    apply (leader_handles w1 ConsensusTimer M1 Started1 I). rewrite State in *. cbn [handle]. unfold on_order_timer.
    cbn [begin state]. change (role k) with (role n). rewrite (ready_votes k R), Role, (Y_requests _ R).
    cbn [negb map fst existsb]. rewrite (ready_orders k R Known), orb_true_r. intros w2 _. now apply view_wins.
  - apply view_wins; auto. apply (leads_in w (Update u) k M Started Issued). eapply then_consensus; [apply no_action|].
    pose proof (A_requests simple (Update u) (begin n) u true Voter) as Stores. cbn [begin state] in Stores.
    rewrite Empty in Stores. auto.
Qed.
End View.

(** ** A resting configuration is the latest *)

(** Otherwise a member has voted for the next configuration, and each of its later votes repeats that one. *)
Lemma resting_is_latest {updates queries} G (w : world) i : Holds updates queries G w -> let g := config (nodes w i) in
  rests_in w g -> latest G = epoch g.
Proof.
  intros H g [_ Rests]. destruct (node_installed H i) as [Last Installed]. fold g in Last, Installed.
  apply Nat.le_antisymm, Last. apply Nat.nlt_ge. intros (b & _ & Chosen)%(I_epochs _ _ H).
  pose proof (I_valid _ _ H _ Last) as Valid. pose proof Chosen as (_ & l & Quorum & Votes).
  destruct (quorums_intersect _ l l Quorum Quorum) as (k & _ & Vote%Votes & _).
  destruct (I_backed _ _ H _ _ _ Vote) as (p & <- & _ & _ & Listed & _). rewrite Installed in *.
  destruct (Rests p Listed) as (Started & Config & _ & _ & Never).
  pose proof (L_fits _ _ _ _ _ (H_local _ _ _ _ H p)) as Fits. unfold is_voter in Fits.
  rewrite Started, Config, (node_name H) in Fits. specialize (Fits Listed).
  destruct (F_voted _ _ _ _ _ _ _ Fits _ Vote) as ([b' y] & Accepted & Later).
  destruct (F_accepted _ _ _ _ _ _ _ Fits _ Accepted) as [Proposed%(V_voted _ _ Valid) _].
  destruct (chosen_is_kept _ _ _ _ Valid Chosen Proposed Later) as [Same|[]]. cbn [snd] in Same. subst y.
  exact (Never _ _ Accepted).
Qed.

Lemma resting_members (w : world) i : reachable w -> let g := config (nodes w i) in rests_in w g ->
  is_named g /\ (forall k, ~ awaits_closing w k) /\ forall p, member w p <-> is_listed g p = true.
Proof.
  intros (G & H)%reachable_holds g Rests. pose proof (proj2 (node_installed H i)) as Latest.
  rewrite <- (resting_is_latest G w i H Rests) in Latest. fold g in Latest. destruct Rests as [Closed Rests]. splits.
  - rewrite <- Latest. apply chosen_named; [apply H|lia].
  - intros k Open%(awaits_iff G w k H)%in_unclosed. now rewrite Latest, Closed in Open.
  - intros p. rewrite (member_iff G w p H). unfold current. rewrite Latest, (holds_disk G w p H).
    split; [now intros []|]. intros Listed. split; auto. now apply Rests.
Qed.

Theorem forced_reply_possible (w : world) i u : reachable w -> member w i -> rests_in w (config (nodes w i)) ->
  In u (issued w) -> is_forced (u_op u) = true -> is_outstanding w (u_id u) ->
  period (u_id u) = newest_period (config (nodes w i)) -> within (u_prev u) (value_ts (nodes w i)) ->
  ~ has_seen_lost w (u_prev u) -> exists w' t, leads_to w w' /\ was_sent w' (Reply (u_id u) t).
Proof.
  intros Reachable Member Rests Issued Forced Outstanding Period Applied Survives. set (g := config (nodes w i)) in *.
  destruct (resting_members w i Reachable Rests) as (Named & Closed & Members).
  destruct (can_level w Reachable Closed) as (w1 & K & Level).
  destruct (two_ghosts w w1 Reachable (leads_precedes _ _ K)) as (G & G1 & H & H1 & D).
  pose proof (resting_is_latest G w i H Rests) as Latest.
  apply (K_rests _ _ K) in Rests; [|apply Members]. apply (wins_earlier u _ _ K).
  destruct (members_are_finite H) as (l & Finite). apply Finite in Member.
  destruct (highest (fun p => fst (joined (nodes w1 p))) l) as [->|(leader & Leader%Finite & Top)]; [contradiction|].
  pose proof (proj2 (K_members _ _ K _) Leader) as Stays.
  pose proof (level_has_all G1 w1 leader H1 Level Stays) as Complete.
  apply Members in Leader. destruct (proj2 Rests leader Leader) as (_ & Config & _).
  apply (update_wins (issued w) g leader (fst (joined (nodes w1 leader)))); auto; try now apply Rests.
  - split; [exact (leads_reachable _ _ K Reachable)|exact (leads_issued _ _ K)| |].
    + intros p. apply (has_most (node_settled H1 leader) Complete), (node_settled H1).
    + intros p Listed _. destruct (proj2 Rests p Listed) as (? & ? & _ & _ & ?). apply Members, Finite, Top in Listed.
      unfold is_willing. splits; auto. left. cbn [fst]. lia.
  - now apply Level.
  - apply (vle_trans width _ _ _ Applied), (applies_most (node_settled H1 leader) Complete).
    apply D, (node_settled H).
  - (* The latest epoch is still the same, so there is no new gap. *)
    apply not_true_is_false. intros (a & [(x & Last & Gap)%in_all_gaps _]%(node_settled H1) & Inside)%lies_in_spec.
    rewrite (resting_is_latest G1 w1 leader H1), Config in Last by now rewrite Config.
    fold g in Latest. rewrite <- Latest in Last. pose proof (S_numbered _ (holds_sound G w H) x Last) as Epoch.
    destruct (D_installed _ _ D (chosen G x)) as [_ Same]; [split; now rewrite Epoch|]. rewrite Epoch in Same.
    apply Survives, (seen_lost_iff G w _ H), lies_in_spec. exists a. split; auto.
    apply in_all_gaps. rewrite Same in Gap. eauto.
  - rewrite <- (holds_disk G1 w1 leader H1). now apply (holds_sound G1 w1 H1), (member_iff G1 w1 leader H1).
Qed.
End NoDeadEnd.
