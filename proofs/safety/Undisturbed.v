(** Without commands, a cluster keeps its founding configuration.

    The invariant says that no command and no other configuration exists anywhere: not in a replica, not in a proposal,
    and not in a message. We call a state or a message plain if this is true of it. A leader then has no reason to
    propose a configuration, so each action keeps the work of a handler plain. The proof needs no other invariant. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ConfigurationFacts Paxos Actions.

Section Undisturbed.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation work := (@work Op Val).
Notation world := (@world Op Val).
Variable founders : nat.

Definition plain_vote (last : option (@proposal Op)) : Prop :=
  match last with Some (_, NextConfiguration _) => False | _ => True end.
Definition plain_role (r : @phase Op) : Prop :=
  match r with
  | Follower => True
  | Candidate answers => forall a, In a answers -> plain_vote (snd a)
  | Leader _ open _ => plain_vote open
  end.
Definition plain_message (m : @consensus_message Op) : Prop :=
  match m with
  | Command _ => False
  | Paxos _ (Joined _ last) => plain_vote last
  | Paxos _ (Propose p) => plain_vote (Some p)
  | _ => True
  end.
Definition plain_output (o : @output Op Val) : Prop :=
  match o with
  | SendGossip _ g | SendPollReply g => g_config g = None
  | SendSnapshot snapshot => config snapshot = founding founders
  | SendConsensus _ m => plain_message m
  | _ => True
  end.
Definition plain_input (x : @input Op Val) : Prop :=
  match x with
  | Gossip g => g_config g = None
  | Install snapshot => config snapshot = founding founders
  | Consensus _ m => plain_message m
  | Submit _ => False
  | _ => True
  end.

Record plain (i : name) (k : work) : Prop := {
  plain_started : is_listed (founding founders) i = true -> started k = true;
  plain_config : config k = founding founders;
  plain_stays : leave_request k = None;
  plain_command : pending_command k = None;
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
Lemma plain_merge l k : plain k -> plain (merge_log l k).
Proof. intros H. unfold merge_log. destruct (next_records _ _) as [t [|r new]]; as_in H. Qed.
Lemma plain_collect k : plain k -> plain (collect C k).
Proof. intros H. unfold collect. destruct (_ && _); as_in H. Qed.
Lemma plain_answers k : plain k -> plain (answer_waiting k).
Proof.
  intros H. unfold answer_waiting. set (k' := fold_left _ _ k).
  assert (H' : plain k') by (apply plain_fold; auto; intros ? ?; now apply plain_emit). clearbody k'. as_in H'.
Qed.
Lemma plain_gossip k known log asks rows : plain k -> g_config (make_gossip k known log asks rows) = None.
Proof. intros H. cbn [make_gossip g_config]. now rewrite (plain_config _ _ H). Qed.

Lemma no_command k : plain k -> proposable_command k = None.
Proof. intros H. unfold proposable_command. now rewrite (plain_stays _ _ H), (plain_command _ _ H). Qed.
(** No member can be in an old period, because the newest one is 0. *)
Lemma no_next_action k : plain k -> next_action k = None.
Proof.
  intros H. unfold next_action, has_returned_member. rewrite (no_command k H), (plain_config _ _ H).
  destruct (existsb _ _) eqn:Returned; auto. apply existsb_exists in Returned as (j & _ & [=]).
Qed.
Lemma hears_no_command c : ~ is_command x c.
Proof. intros [E|(from & E)]; rewrite E in Input; exact Input. Qed.
Lemma hears_plain k from m : hears x k from m -> plain_message (Paxos 0 m).
Proof. intros [_ E]. rewrite E in Input. exact Input. Qed.

Lemma plain_follow j k : plain k -> plain (follow j k).
Proof.
  intros H. apply plain_fold; [intros ? ?; now apply plain_emit|]. unfold forward_command. rewrite (no_command k H).
  as_in H.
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
  destruct p as [b [l|g]]; [intros _ H|intros []]. cbn [snd take_effect]. destruct (snd _); [exact H|].
  now apply plain_answers, plain_collect, plain_merge.
Qed.
Lemma plain_start (d : @durable Op Val) : (is_listed (founding founders) i = true -> started d = true) ->
  config d = founding founders -> leave_request d = None -> plain_vote (accepted d) -> plain (begin (start d)).
Proof. constructor; try assumption; try exact I; [reflexivity|intros o []]. Qed.

Lemma data_plain k k' : data_action C x k k' -> plain k -> plain k'.
Proof.
  intros Action H.
  destruct Action as [| | | | | | | | | | | | | | | | | | |g h E Carries|snapshot E| |].
  - as_in H.
  - as_in H.
  - now apply plain_emit.
  - as_in H. intros o [Sent _]%filter_In. auto.
  - now apply plain_emit.
  - unfold send_gossip. destruct (started k); [|exact H]. apply plain_emit, H. now apply plain_gossip.
  - unfold on_poll. destruct (_ || _); [exact H|]. apply plain_emit, H. now apply plain_gossip.
  - apply plain_emit; apply H.
  - now apply plain_reply.
  - now apply plain_emit.
  - now apply plain_emit.
  - as_in H.
  - now apply plain_answers.
  - as_in H.
  - now apply plain_collect.
  - unfold on_trim. destruct (covers _ _); as_in H.
  - apply plain_emit; [exact I|]. set (logged := commit _ k). assert (Logged : plain logged) by as_in H.
    unfold pull_missing. destruct (find _ _); auto. destruct (_ && is_active _ _); auto using plain_pull.
  - now apply plain_merge.
  - unfold update_timestamp_table. destruct (negb _); as_in H.
  - rewrite E in Input. cbn [plain_input] in Input. congruence.
  - rewrite E in Input. cbn [plain_input] in Input. unfold on_snapshot, install_snapshot.
    rewrite Input, (plain_config _ _ H), Nat.ltb_irrefl. destruct (started k) eqn:Started; cbn [negb].
    + destruct (may_install _ _); [|exact H]. apply plain_start; try reflexivity; apply H.
    + apply plain_start; [|exact Input|reflexivity|exact I]. intros Founder%H. congruence.
  - apply plain_start; try reflexivity; apply H.
  - apply plain_start; apply H.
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
    assert (H' : plain k') by (apply plain_fold; auto using plain_reply). clearbody k'. as_in H'.
  - elim (hears_no_command c Command).
  - elim (hears_no_command c). destruct Told; [left|right]; eauto.
  - unfold forward_command. now rewrite (no_command k H).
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
    destruct (newest answers) as [[j' [b [l|g]]]|] eqn:Newest; [|elim (Phase _ (newest_in _ _ _ Newest))|discriminate].
    destruct (_ <? _); [now injection Open as _ <-|discriminate].
  - now rewrite (no_next_action k H) in Next.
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
  (forall c, x <> Submit c) -> plain_input x.
Proof.
  intros Sent Arrives Unasked. destruct x; try exact I; cbn [plain_input].
  - destruct Arrives as (whole & (_ & _ & -> & _) & [(to & j & Plain%Sent)|(j & Plain%Sent)]); exact Plain.
  - destruct Arrives as (j & to & _ & Plain%Sent). exact Plain.
  - now elim (Unasked c).
  - destruct Arrives as (j & Plain%Sent). exact Plain.
Qed.

Lemma undisturbed_plain (w : world) : undisturbed founders w ->
  (forall i, plain i (begin (nodes w i))) /\ forall j o, In (j, o) (outputs w) -> plain_output o.
Proof.
  induction 1 as [| |w C i x _ [Nodes Sent] Arrives Unasked]; [|assumption|].
  { split; [|intros j o []]. intros i. apply plain_start; auto. exact I. }
  pose proof (handle_plain C x i (arrives_plain w i x Sent Arrives Unasked) _ (Nodes i)) as Next. split.
  - intros j. cbn [after nodes]. destruct (_ && _) eqn:Same; [|apply Nodes].
    apply andb_prop in Same as [A%Nat.eqb_eq B%Nat.eqb_eq]. rewrite (injective_projections j i A B).
    constructor; try apply Next. intros o [].
  - intros j o [(o' & [= _ ->] & New)%in_map_iff|Old]%in_app_or; [exact (plain_sent _ _ Next o New)|eauto].
Qed.

Theorem stays_as_founded (w : world) : undisturbed founders w ->
  rests_in w (founding founders) /\ forall i, config (nodes w i) = founding founders.
Proof.
  intros [Nodes _]%undisturbed_plain. split; [|intros i; apply (Nodes i)]. intros i Founder.
  destruct (Nodes i) as [Started Config Stays _ Vote _ _ _]. cbn [begin state] in *. repeat split; auto.
  - rewrite (entry_of_founding _ _ (listed_lt _ _ Founder)). now destruct (_ <? _).
  - intros b h Voted. now rewrite Voted in Vote.
Qed.
End Undisturbed.
