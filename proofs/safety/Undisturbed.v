(** Without commands, a cluster keeps its founding configuration. Without [RemoveLost k], entry [k] loses nothing.

    Both theorems have one invariant. It says that only [allowed] commands exist, only [possible] configurations besides
    the first one, and only their gaps: in replicas, in proposals, and in messages. We call a state or a message plain
    if this is true of it. A leader then has no reason to propose another configuration, so each action keeps the work
    of a handler plain. The proof needs no other invariant. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim Execution ConfigurationFacts Paxos
  Actions.

Section Undisturbed.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation work := (@work Op Val).
Notation world := (@world Op Val).
Variable founders : nat.

Section Plain.
Variables (allowed : command -> Prop) (possible : configuration -> Prop).
Definition plain_configuration (g : configuration) : Prop := g = founding founders \/ possible g.
Definition plain_request (request : option command) : Prop := forall c, request = Some c -> allowed c.
Definition plain_gap (a : gap) : Prop := exists g, plain_configuration g /\ In a (last_gaps g).

Hypothesis may_leave : forall c seen j held, allowed c -> allowed (mkcommand seen (Leave j held)).
Hypothesis next_possible : forall (n : @node Op Val) a, plain_configuration (config n) ->
  plain_request (proposable_command n) -> next_action n = Some a ->
  possible (next_configuration (config n) a (replica_ts n) (has_confirmed n)).

Definition plain_vote (last : option (@proposal Op)) : Prop :=
  match last with Some (_, NextConfiguration g) => possible g | _ => True end.
Definition plain_role (r : @phase Op) : Prop :=
  match r with
  | Follower => True
  | Candidate answers => forall a, In a answers -> plain_vote (snd a)
  | Leader _ open _ => plain_vote open
  end.
Definition plain_message (m : @consensus_message Op) : Prop :=
  match m with
  | Command c => allowed c
  | Paxos _ (Joined _ last) => plain_vote last
  | Paxos _ (Propose p) => plain_vote (Some p)
  | _ => True
  end.
Definition plain_output (o : @output Op Val) : Prop :=
  match o with
  | SendGossip _ g | SendPollReply g => forall h, g_config g = Some h -> plain_configuration h
  | SendSnapshot snapshot => plain_configuration (config snapshot) /\ Forall plain_gap (gaps snapshot)
  | SendConsensus _ m => plain_message m
  | _ => True
  end.
Definition plain_input (x : @input Op Val) : Prop :=
  match x with
  | Gossip g => forall h, g_config g = Some h -> plain_configuration h
  | Install snapshot => plain_configuration (config snapshot) /\ Forall plain_gap (gaps snapshot)
  | Consensus _ m => plain_message m
  | Submit c => allowed c
  | _ => True
  end.

Record plain (i : name) (k : work) : Prop := {
  plain_started : is_listed (founding founders) i = true -> started k = true;
  plain_config : plain_configuration (config k);
  plain_gaps : Forall plain_gap (gaps k);
  plain_stays : plain_request (leave_request k);
  plain_command : plain_request (pending_command k);
  plain_accepted : plain_vote (accepted k);
  plain_deferred : plain_vote (deferred k);
  plain_phase : plain_role (role k);
  plain_sent : forall o, In o (sent k) -> plain_output o }.

(** ** One handler *)
Section Handler.
Variables (C : settings) (x : @input Op Val) (i : name).
Hypothesis Input : plain_input x.
Notation plain := (plain i).

(** Proves the parts of [plain] that are as in [H], or trivial. *)
Ltac as_in H := destruct H; constructor; try assumption; try exact I.

Lemma plain_emit o k : plain_output o -> plain k -> plain (emit o k).
Proof. intros Output H. as_in H. intros o' [|[<-|[]]]%in_app_or; auto. Qed.
Lemma plain_fold {A} (f : work -> A -> work) l : (forall k a, plain k -> plain (f k a)) ->
  forall k, plain k -> plain (fold_left f l k).
Proof. intros Step. induction l; cbn [fold_left]; auto. Qed.
Lemma plain_paxos to m k : plain_message (Paxos 0 m) -> plain k -> plain (send_paxos to m k).
Proof. intros Message. apply plain_fold. intros k' j. now apply plain_emit. Qed.
Lemma plain_pull j k : plain k -> plain (pull_from j k).
Proof. unfold pull_from. destruct (_ =? _); [auto|now apply plain_emit]. Qed.
Lemma plain_reply c k : plain k -> plain (reply_if_known c k).
Proof. unfold reply_if_known. destruct (timestamp_of _ _); [now apply plain_emit|auto]. Qed.
Lemma plain_log t l k : plain k -> plain (commit (Logged t l) k).
Proof. intros H. as_in H. cbn -[apply_stable]. now rewrite stable_gaps. Qed.
Lemma plain_merge l k : plain k -> plain (merge_log l k).
Proof. intros H. unfold merge_log. destruct (next_records _ _) as [t [|r new]]; auto using plain_log. Qed.
Lemma plain_collect k : plain k -> plain (collect C k).
Proof. intros H. unfold collect. destruct (_ && _); as_in H. Qed.
Lemma plain_answers k : plain k -> plain (answer_waiting k).
Proof.
  intros H. unfold answer_waiting. set (k' := fold_left _ _ k).
  assert (H' : plain k') by (apply plain_fold; auto; intros ? ?; now apply plain_emit). clearbody k'. as_in H'.
Qed.
Lemma plain_gossip k known log asks rows : plain k -> plain_input (Gossip (make_gossip k known log asks rows)).
Proof. intros H h. cbn [make_gossip g_config]. destruct (_ <? _); [intros [= <-]; apply H|easy]. Qed.

Lemma plain_pass g a k : plain_configuration g -> In a (last_gaps g) -> plain k -> plain (pass_gap k a).
Proof.
  intros Plain Gap H. unfold pass_gap, refuse_lost_queries. destruct (_ =? _); [|exact H]. set (k' := fold_left _ _ _).
  enough (H' : plain k') by (clearbody k'; as_in H'). apply plain_fold; [intros ? ?; now apply plain_emit|]. as_in H.
  cbn -[apply_stable]. rewrite stable_gaps. apply Forall_app. split; [assumption|]. repeat constructor. now exists g.
Qed.
Lemma plain_leave_request (d : @durable Op Val) g :
  plain_request (leave_request d) -> plain_request (leave_request (with_configuration d g)).
Proof.
  intros H c. cbn [with_configuration leave_request]. now destruct (leave_request d); [destruct (_ && _)|]; auto.
Qed.
Lemma plain_switch g k : plain_configuration g -> plain k -> plain (switch_epoch g k).
Proof.
  intros Plain H. pose proof (plain_command _ _ H) as Command. as_in H; [now apply plain_leave_request|].
  unfold switch_epoch. destruct (pending_command k); [destruct (is_valid _ _)|]; easy.
Qed.

Lemma plain_proposable k : plain k -> plain_request (proposable_command k).
Proof.
  intros H c [[Hc|Hc]%in_app_or _]%find_some; [apply (plain_stays _ _ H); destruct (leave_request k)|
    apply (plain_command _ _ H); destruct (pending_command k)]; try easy; now destruct Hc as [->|].
Qed.
Lemma plain_forward j k : plain k -> plain (forward_command j k).
Proof.
  intros H. unfold forward_command. destruct (proposable_command k) eqn:Command; [|exact H].
  apply plain_emit, H. now apply (plain_proposable k).
Qed.
Lemma hears_allowed c : is_command x c -> allowed c.
Proof. intros [E|(from & E)]; rewrite E in Input; exact Input. Qed.
Lemma hears_plain k from m : hears x k from m -> plain_message (Paxos 0 m).
Proof. intros [_ E]. rewrite E in Input. exact Input. Qed.

Lemma plain_follow j k : plain k -> plain (follow j k).
Proof.
  intros H. apply plain_fold; [intros ? ?; now apply plain_emit|]. apply (plain_forward j) in H. as_in H.
Qed.
Lemma plain_proposal p k : plain_vote (Some p) -> plain k -> plain (on_proposal p k).
Proof.
  intros Vote H. unfold on_proposal. destruct (negb (may_accept _ _)).
  { destruct (has_accepted _ _); [|destruct (is_earlier _ _)]; auto; now apply plain_paxos. }
  destruct (negb _); [apply (plain_pull (snd (fst (fst p)))) in H; as_in H|]. apply plain_paxos; [exact I|].
  destruct (same_view _ _); [|apply (plain_follow (snd (fst (fst p)))) in H]; as_in H.
Qed.
Lemma plain_send count y k : plain_vote (Some ((0, 0, 0), y)) -> plain k -> plain (send_proposal count y k).
Proof. intros Vote H. apply plain_paxos; [exact Vote|as_in H]. Qed.
Lemma plain_effect p k : plain_vote (Some p) -> plain k -> plain (take_effect C (snd p) k).
Proof.
  destruct p as [b [l|g]]; intros Vote H; cbn [snd take_effect].
  - destruct (snd _); [exact H|]. now apply plain_answers, plain_collect, plain_merge.
  - assert (Plain : plain_configuration g) by now right.
    assert (plain (pass_gaps g k)) by (apply pass_gaps_ind; eauto using plain_pass).
    destruct (may_enter _ _); auto using plain_switch.
Qed.
Lemma plain_start (d : @durable Op Val) : (is_listed (founding founders) i = true -> started d = true) ->
  plain_configuration (config d) -> Forall plain_gap (gaps d) -> plain_request (leave_request d) ->
  plain_vote (accepted d) -> plain (begin (start d)).
Proof. now constructor. Qed.

Lemma data_plain k k' : data_action C x k k' -> plain k -> plain k'.
Proof.
  intros Action H.
  destruct Action as [| | | | | | | | | | | | | | | | | | |g h E Carries|snapshot E| | |g h a E Carries Gap].
  - as_in H.
  - as_in H.
  - now apply plain_emit.
  - as_in H. intros o [Sent _]%filter_In. auto.
  - now apply plain_emit.
  - unfold send_gossip. destruct (started k); [|exact H]. apply plain_emit, H. now apply plain_gossip.
  - unfold on_poll. destruct (_ || _); [exact H|]. apply plain_emit, H. now apply plain_gossip.
  - apply plain_emit, H. split; apply H.
  - now apply plain_reply.
  - now apply plain_emit.
  - now apply plain_emit.
  - as_in H.
  - now apply plain_answers.
  - as_in H.
  - now apply plain_collect.
  - unfold on_trim. destruct (covers _ _); as_in H.
  - apply plain_emit; [exact I|]. unfold pull_missing.
    destruct (find _ _); [destruct (_ && is_active _ _)|]; auto using plain_pull, plain_log.
  - now apply plain_merge.
  - unfold update_timestamp_table. destruct (negb _); as_in H.
  - rewrite E in Input. apply plain_switch; auto.
  - rewrite E in Input. destruct Input as [Config Gaps]. unfold on_snapshot, install_snapshot.
    destruct (started k) eqn:Started; cbn [negb]; [|apply plain_start; try easy; intros Founder%H; congruence].
    destruct (may_install _ _); [|exact H].
    rewrite <- (stable_gaps (continue_as snapshot k) : _ = gaps snapshot) in Gaps.
    destruct (_ <? _); apply plain_start; try easy; try apply plain_leave_request; apply H.
  - apply plain_start; try reflexivity; apply H.
  - apply plain_start; apply H.
  - rewrite E in Input. apply (plain_pass h); auto.
Qed.

Lemma consensus_plain k k' : consensus_action C x k k' -> plain k -> plain k'.
Proof.
  intros Action H. pose proof (plain_phase _ _ H) as Phase.
  destruct Action as [| | |c Command|c (held & _ & Told)| | | | | | | |answers from last Role Hears|answers some Role
    | |answers j y Role _ Open|count voters a _ Next| |count p voters to Role|from p Hears|p Deferred
    |count p voters from Role|count p voters Role|p from Accepted]; try rewrite Role in Phase.
  - as_in H.
  - now apply plain_emit.
  - unfold answer_requests. set (k' := fold_left _ _ k).
    enough (H' : plain k') by (clearbody k'; as_in H'). apply plain_fold, H. intros n u. unfold answer_request.
    destruct (is_known _ _); [apply plain_reply|]. destruct (lies_in _ _); [now apply plain_emit|auto].
  - as_in H. intros ? [= <-]. now apply hears_allowed.
  - as_in H. intros ? [= <-]. apply (may_leave c), hears_allowed. destruct Told; [left|right]; eauto.
  - now apply plain_forward.
  - now apply plain_follow.
  - as_in H.
  - as_in H.
  - now apply plain_paxos.
  - apply plain_paxos; apply H.
  - apply plain_paxos; [exact I|]. as_in H. now intros a [<-|[]].
  - as_in H. intros a [->|[Old _]]%in_put_entry; [exact (hears_plain _ _ _ Hears)|now apply Phase].
  - as_in H. intros a Kept. apply Phase. auto.
  - as_in H.
  - apply plain_send, H. unfold unfinished in Open.
    destruct (newest answers) as [[j' [b [l|g]]]|] eqn:Newest; [| |discriminate].
    + destruct (_ <? _); [now injection Open as _ <-|discriminate].
    + injection Open as _ <-. exact (Phase _ (newest_in _ _ _ Newest)).
  - apply plain_send, H. apply next_possible; [apply H|now apply plain_proposable|exact Next].
  - now apply plain_send.
  - now apply plain_paxos.
  - apply plain_proposal, H. exact (hears_plain _ _ _ Hears).
  - apply plain_proposal; [rewrite <- Deferred; apply H|as_in H].
  - as_in H.
  - apply plain_effect, plain_paxos; [exact Phase|exact I|as_in H].
  - apply plain_effect, H. rewrite <- Accepted. apply H.
Qed.

Lemma handle_plain n : plain (begin n) -> plain (handle C n x).
Proof. intros H. induction (handle_acts C x n); eauto using data_plain, consensus_plain. Qed.
End Handler.

(** ** All runs *)

Lemma arrives_plain (w : world) i x : (forall j o, In (j, o) (outputs w) -> plain_output o) -> arrives w i x ->
  (forall c, x = Submit c -> allowed c) -> plain_input x.
Proof.
  intros Sent Arrives Asked. destruct x; try exact I; cbn [plain_input].
  - destruct Arrives as (whole & (_ & _ & -> & _) & [(to & j & Plain%Sent)|(j & Plain%Sent)]); exact Plain.
  - destruct Arrives as (j & to & _ & Plain%Sent). exact Plain.
  - now apply Asked.
  - destruct Arrives as (j & Plain%Sent). exact Plain.
Qed.

Lemma always_plain (w : world) : submits_only allowed founders w ->
  (forall i, plain i (begin (nodes w i))) /\ forall j o, In (j, o) (outputs w) -> plain_output o.
Proof.
  induction 1 as [| |w C i x _ [Nodes Sent] Arrives Asked]; [|assumption|].
  { split; [|intros j o []]. intros i. apply plain_start; try easy; now constructor. }
  pose proof (handle_plain C x i (arrives_plain w i x Sent Arrives Asked) _ (Nodes i)) as Next. split.
  - intros j. cbn [after nodes]. destruct (_ && _) eqn:Same; [|apply Nodes].
    apply andb_prop in Same as [A%Nat.eqb_eq B%Nat.eqb_eq]. rewrite (injective_projections j i A B).
    constructor; try apply Next. intros o [].
  - intros j o [(o' & [= _ ->] & New)%in_map_iff|Old]%in_app_or; [exact (plain_sent _ _ Next o New)|eauto].
Qed.
End Plain.

Lemma all_closed : unclosed (founding founders) = [].
Proof. apply incl_l_nil. intros k Lost%in_unclosed. now rewrite unclosed_founding in Lost. Qed.

(** No member can be in an old period, because the newest one is 0. So the leader has no reason for a renewal. *)
Lemma no_next_action (n : @node Op Val) : config n = founding founders -> proposable_command n = None ->
  next_action n = None.
Proof.
  intros Config Command. unfold next_action, may_close, has_returned_member.
  rewrite Command, Config, all_closed. cbn [length Nat.eqb negb andb].
  destruct (existsb _ _) eqn:Returned; auto. apply existsb_exists in Returned as (j & _ & [=]).
Qed.

Theorem stays_as_founded (w : world) : undisturbed founders w ->
  rests_in w (founding founders) /\ forall i, config (nodes w i) = founding founders.
Proof.
  intros [Nodes _]%(always_plain _ (fun _ => False)); try easy.
  2:{ intros n a [Config|[]] Command. rewrite no_next_action; [easy..|].
      destruct (proposable_command n) as [c|]; [now elim (Command c)|easy]. }
  assert (Config : forall i, config (nodes w i) = founding founders) by (intros i; now destruct (Nodes i) as [_ [|]]).
  split; [split|exact Config]; [exact all_closed|]. intros i Founder.
  destruct (Nodes i) as [Started _ _ Stays _ Vote _ _ _]. cbn [begin state] in *. repeat split; auto.
  - rewrite (entry_of_founding _ _ (listed_lt _ _ Founder)). now destruct (_ <? _).
  - destruct (leave_request _) as [c|]; [now elim (Stays c)|easy].
  - intros b h Voted. now rewrite Voted in Vote.
Qed.

(** Only [RemoveLost k] makes entry [k] unclosed, and only an unclosed entry gets a gap. *)
Theorem nothing_is_lost (w : world) k : submits_only (fun c => requested c <> RemoveLost k) founders w ->
  forall i, is_unclosed (config (nodes w i)) k = false /\ forall a, In a (gaps (nodes w i)) -> gap_origin a <> k.
Proof.
  set (possible g := is_unclosed g k = false /\ forall a, In a (last_gaps g) -> gap_origin a <> k).
  assert (Whole : forall g, plain_configuration possible g -> possible g).
  { intros g [->|]; auto. split; [apply unclosed_founding|easy]. }
  intros [Nodes _]%(always_plain _ possible); [|easy|].
  { intros i. destruct (Nodes i) as [_ [Closed _]%Whole Gaps]. split; [exact Closed|]. rewrite Forall_forall in Gaps.
    intros a (g & [_ Other]%Whole & Gap)%Gaps. auto. }
  intros n a [Closed Gaps]%Whole Command Next. split.
  2:{ destruct a; try exact Gaps. intros b (j & <- & Lost%in_unclosed)%in_map_iff. cbn [gap_after gap_origin].
      congruence. }
  rewrite <- not_true_iff_false, is_unclosed_spec in *. intros [Entry Lost]. revert Lost.
  destruct (entry_changes (config n) a (replica_ts n) (has_confirmed n) k Entry) as [| | | | -> _|]; try easy; [tauto|].
  revert Next. unfold next_action. destruct (may_close n); [easy|].
  destruct (proposable_command n) as [c|]; [intros [= []%(Command c eq_refl)]|now destruct (has_returned_member n)].
Qed.
End Undisturbed.
