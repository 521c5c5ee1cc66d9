(** Proves that the handlers neglect no request: they answer queries as soon as they can, keep the requests that wait,
    and refuse only for a permitted reason. Without the clauses of [Claim] that follow from this, handlers that do
    nothing would satisfy it. The lemmas are about one call in any state, and need no invariant.

    Most actions are [calm]: no client can notice them. The others still satisfy [serves], which is transitive.
    Only [patient] can be false between two actions, so its proof follows the functions of [Handlers]. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant Execution ReplicaFacts
  Actions.

Lemma in_remove_id {A} (key : A -> request_id) c l x : In x (remove_id key c l) <-> In x l /\ c <> key x.
Proof. unfold remove_id. now rewrite filter_In, negb_true_iff, <- not_true_iff_false, same_id_spec. Qed.
Lemma in_put {A} (key : A -> request_id) x l y : In y (put_id key x l) <-> x = y \/ In y l /\ key x <> key y.
Proof.
  unfold put_id. rewrite <- in_remove_id. induction (remove_id _ _ l); simpl; [tauto|].
  destruct (id_before _ _); simpl; tauto.
Qed.
Lemma id_cases (c d : request_id) : c = d \/ c <> d.
Proof. rewrite <- same_id_spec. destruct (same_id c d); auto. Qed.

Section Responses.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation work := (@work Op Val).
Notation output := (@output Op Val).
Notation input := (@input Op Val).

Definition is_response (o : output) : bool :=
  match o with Reply _ _ | Answer _ _ _ | Refusal _ _ => true | _ => false end.
(** No query waits that can be answered. *)
Definition patient (n : @node Op Val) : Prop := forall q, In q (waiting n) -> covers (value_ts n) (snd q) = false.
Definition owes_reply (n : @node Op Val) (c : request_id) : Prop := exists u, In (u, true) (requests n) /\ u_id u = c.

(** ** Actions that no client notices *)
Record calm (k k' : work) : Prop := {
  C_value : value_ts k' = value_ts k;
  C_waiting : waiting k' = waiting k;
  C_sent : forall o, is_response o = true -> In o (sent k') <-> In o (sent k);
  C_requests : forall c, owes_reply k c -> owes_reply k' c }.

Lemma calm_refl k : calm k k.
Proof. now constructor. Qed.
Lemma calm_trans a b c : calm a b -> calm b c -> calm a c.
Proof. intros [? ? A ?] [? ? B ?]. constructor; auto; try congruence. intros o R. now rewrite B, A. Qed.
Lemma calm_same a k (k' : work) : value_ts k' = value_ts (k : work) -> waiting k' = waiting k -> sent k' = sent k ->
  requests k' = requests k -> calm a k -> calm a k'.
Proof. intros V W S R []. constructor; unfold owes_reply; now rewrite ?V, ?W, ?S, ?R. Qed.
Lemma calm_emit a o k : is_response o = false -> calm a k -> calm a (emit o k).
Proof.
  intros N [? ? S ?]. constructor; auto. intros p R. cbn [emit sent]. rewrite in_app_iff, (S p R). simpl.
  intuition congruence.
Qed.
Lemma calm_paxos a to m : forall k, calm a k -> calm a (send_paxos to m k).
Proof. induction to; intros k H; [exact H|]. now apply IHto, calm_emit. Qed.
Lemma calm_pull a j k : calm a k -> calm a (pull_from j k).
Proof. unfold pull_from. destruct (_ =? _); auto using calm_emit. Qed.
Lemma calm_pull_missing C a prev k : calm a k -> calm a (pull_missing C prev k).
Proof. unfold pull_missing. destruct (find _ _); auto. destruct (_ && is_active _ _); auto using calm_pull. Qed.
Lemma pull_refuses_nothing C prev (k : work) c why : sent k = [] -> ~ In (Refusal c why) (sent (pull_missing C prev k)).
Proof. intros Empty. now rewrite (C_sent _ _ (calm_pull_missing C k prev k (calm_refl k))), Empty. Qed.
Lemma calm_command a j k : calm a k -> calm a (forward_command j k).
Proof. unfold forward_command. destruct (proposable_command k); auto using calm_emit. Qed.
Lemma calm_collect C k : calm k (collect C k).
Proof. unfold collect. destruct (_ && _); now constructor. Qed.

Lemma calm_follow j k : calm k (follow j k).
Proof.
  unfold follow. rewrite <- fold_left_rev_right. induction (rev _); [|now apply calm_emit].
  destruct (calm_command k j k (calm_refl k)). constructor; auto. intros c (u & Waits & E). exists u. split; auto.
  now apply filter_In.
Qed.

Lemma calm_proposal p k : calm k (on_proposal p k).
Proof.
  unfold on_proposal. destruct (negb (may_accept _ _)).
  { destruct (has_accepted _ _); [|destruct (is_earlier _ _)]; auto using calm_paxos, calm_refl. }
  destruct (negb _); [apply (calm_same _ (pull_from (snd (fst (fst p))) k)); auto using calm_pull, calm_refl|].
  set (k' := if same_view _ _ then k else _). apply calm_paxos, (calm_same _ k'); auto.
  unfold k'. destruct (same_view _ _); auto using calm_refl, calm_follow.
Qed.

Lemma calm_announce count p voters k : calm k (announce count p voters k).
Proof. now apply calm_paxos. Qed.

(** ** All actions *)

(** Responses stay, and a query waits until it gets one. Only some inputs cause a refusal other than for a loss. *)
Record serves (may_refuse : Prop) (k k' : work) : Prop := {
  R_responses : forall o, is_response o = true -> In o (sent k) -> In o (sent k');
  R_queries : forall q, In q (waiting k) -> In q (waiting k') \/
    (exists v t, In (Answer (fst q) v t) (sent k')) \/ In (Refusal (fst q) LostDependency) (sent k');
  R_refusals : forall c why, why <> LostDependency -> In (Refusal c why) (sent k') ->
    In (Refusal c why) (sent k) \/ may_refuse }.

Section Serves.
Variable may_refuse : Prop.
Notation serves := (serves may_refuse).

Lemma calm_serves k k' : calm k k' -> serves k k'.
Proof. intros [_ W S _]. constructor; rewrite ?W; auto; [intros; now apply S|left; now apply S]. Qed.
Lemma serves_trans a b c : serves a b -> serves b c -> serves a c.
Proof.
  intros [S Q R] [S' Q' R']. constructor; auto; [|intros d why N [[|]%(R _ _ N)|]%(R' _ _ N); auto].
  intros q [|[(v & t & ?)|]]%Q; eauto 7.
Qed.
Lemma serves_emit o k : (forall c why, o = Refusal c why -> why <> LostDependency -> may_refuse) -> serves k (emit o k).
Proof.
  intros N. constructor; cbn [emit sent]; auto using in_or_app. intros c why Other [|[E|[]]]%in_app_or; eauto.
Qed.
Lemma serves_requests l k : serves k (set_requests l k).
Proof. constructor; auto. Qed.
Lemma serves_reply c k : serves k (reply_if_known c k).
Proof. unfold reply_if_known. destruct (timestamp_of _ _); [now apply serves_emit|apply calm_serves, calm_refl]. Qed.
Lemma serves_answer_request u k : serves k (answer_request u k).
Proof.
  unfold answer_request. destruct (is_known _ _); [apply serves_reply|].
  destruct (lies_in _ _); [apply serves_emit; congruence|apply calm_serves, calm_refl].
Qed.
Lemma serves_answer_requests k : serves k (answer_requests k).
Proof.
  eapply serves_trans; [|apply serves_requests]. rewrite <- fold_left_rev_right.
  induction (rev _); [apply calm_serves, calm_refl|]. eapply serves_trans; [eassumption|apply serves_answer_request].
Qed.
Lemma serves_switch g k : serves k (switch_epoch g k).
Proof. constructor; auto. Qed.

Lemma answered_patient k : patient (answer_waiting k).
Proof.
  intros q [_ Waits%negb_true_iff]%filter_In. unfold answer_waiting. cbn [set_waiting state disk].
  now rewrite (proj1 (answers_spec _ k)).
Qed.
Lemma serves_answer_waiting k : serves k (answer_waiting k).
Proof.
  constructor; unfold answer_waiting; cbn [set_waiting sent state waiting]; rewrite (proj2 (answers_spec _ k)).
  - auto using in_or_app.
  - intros q Waits. destruct (covers (value_ts k) (snd q)) eqn:Ready; [right|left; apply filter_In; now rewrite Ready].
    left. eexists _, _. apply in_or_app. right. apply in_map_iff. exists q. now rewrite filter_In.
  - intros c why _ [|(q & [=] & _)%in_map_iff]%in_app_or. auto.
Qed.

Lemma serves_merge l k : serves k (merge_log l k).
Proof. unfold merge_log. destruct (next_records _ _) as [t [|r new]]; constructor; auto. Qed.

Lemma serves_pass k a : serves k (pass_gap k a).
Proof.
  unfold pass_gap, refuse_lost_queries. destruct (_ =? _); [|apply calm_serves, calm_refl]. rewrite refusals_spec.
  set (l := gaps _). constructor; cbn [set_waiting commit set_disk sent state waiting]; auto using in_or_app.
  - intros q Waits. destruct (lies_in l (snd q)) eqn:Lost; [right; right|left; apply filter_In; now rewrite Lost].
    apply in_or_app. right. apply in_map_iff. exists q. now rewrite filter_In.
  - intros c why Other [|(q & ? & _)%in_map_iff]%in_app_or; [auto|congruence].
Qed.

Lemma serves_effect C y k : serves k (take_effect C y k).
Proof.
  destruct y as [l|g]; cbn [take_effect].
  - destruct (snd _); [apply calm_serves, calm_refl|]. apply (serves_trans _ _ _ (serves_merge l k)).
    eapply serves_trans; [apply calm_serves, calm_collect|apply serves_answer_waiting].
  - assert (serves k (pass_gaps g k)).
    { apply pass_gaps_ind; eauto using serves_trans, serves_pass, calm_serves, calm_refl. }
    destruct (may_enter _ g); eauto using serves_trans, serves_switch.
Qed.
End Serves.

Section Input.
Variables (C : settings) (x : input).
Definition is_plain : Prop := match x
  with Query _ _ | GiveUp _ | Install _ | Promote _ | Restart => False | _ => True end.
Definition is_update : Prop := exists u, x = Update u.
Hypothesis plain : is_plain.

(** The actions that are not calm. *)
Lemma data_cases k k' : data_action C x k k' -> calm k k' \/
  serves is_update k k' /\ requests k' = requests k \/ exists g, k' = switch_epoch g k.
Proof.
  unfold is_plain in plain. destruct 1; try (match goal with E : x = _ |- _ => rewrite E in plain; contradiction end);
    eauto; try (left; now constructor); try (left; now apply calm_emit, calm_refl).
  - left. constructor; auto. intros o R. cbn [drop_pulls sent]. rewrite filter_In. destruct o; intuition discriminate.
  - left. unfold send_gossip. destruct (started k); auto using calm_emit, calm_refl.
  - left. unfold on_poll. destruct (_ || _); auto using calm_emit, calm_refl.
  - right; left. split; [apply serves_reply|]. unfold reply_if_known. now destruct (timestamp_of _ _).
  - right; left. split; auto. apply serves_emit. intros _ _ _ _.
    destruct H as [E|(u & E & _)]; [now rewrite E in plain|now exists u].
  - right; left. split; [apply serves_answer_waiting|]. unfold answer_waiting. cbn [set_waiting state requests].
    now rewrite (proj1 (answers_spec _ k)).
  - left. apply calm_collect.
  - left. unfold on_trim. destruct (covers _ _); now constructor.
  - right; left. unfold record_update. set (logged := commit _ k).
    split; [|cbn [emit state]; now rewrite state_pull_missing].
    apply (serves_trans _ _ logged); [constructor; auto|].
    eapply serves_trans; [apply calm_serves, calm_pull_missing, calm_refl|now apply serves_emit].
  - right; left. split; [apply serves_merge|]. unfold merge_gossip, merge_log.
    now destruct (next_records _ _) as [t [|]].
  - left. unfold update_timestamp_table. destruct (negb _); now constructor.
  - right; left. split; [apply serves_pass|apply pass_gap_frame, same_but_data_refl].
Qed.

Lemma consensus_cases k k' : consensus_action C x k k' -> calm k k' \/ k' = answer_requests k \/
  exists y announced, calm k announced /\ k' = take_effect C y announced.
Proof.
  destruct 1; auto using calm_refl, calm_emit, calm_paxos, calm_command, calm_follow, calm_proposal;
    eauto 6 using calm_refl, calm_announce; left; try (now constructor); try (now apply calm_paxos).
  - constructor; try easy. intros c (v & Waits & <-). unfold owes_reply. cbn [set_requests state requests].
    destruct (id_cases (u_id u) (u_id v)) as [Same|]; [exists u|exists v]; rewrite in_put; auto. split; auto. left.
    f_equal.
    destruct H0 as [(_ & _ & ->)|[_ ->]]; auto. apply has_id_spec. rewrite Same.
    now apply (in_map request_key _ (v, true)), filter_In.
  - now apply (calm_trans _ (set_deferred None k)), calm_proposal.
Qed.

Theorem actions_serve k k' : actions C x k k' -> serves is_update k k'.
Proof.
  induction 1 as [|k1 k2 _ IH Step|k1 k2 _ IH Step]; [apply calm_serves, calm_refl|apply (serves_trans _ _ _ _ IH)..].
  - apply data_cases in Step as [|[[]|(g & ->)]]; auto using calm_serves, serves_switch.
  - apply consensus_cases in Step as [|[->|(y & announced & Calm & ->)]];
      auto using calm_serves, serves_answer_requests.
    eapply serves_trans; [apply calm_serves, Calm|apply serves_effect].
Qed.

(** ** Forced updates wait *)
Lemma switch_keeps g (k : work) c :
  owes_reply k c -> owes_reply (switch_epoch g k) c \/ is_voter (switch_epoch g k) = false.
Proof.
  unfold owes_reply. change (requests (switch_epoch g k)) with (if is_voter (switch_epoch g k) then requests k else []).
  destruct (is_voter _); auto.
Qed.

Lemma replies_spec (l : list (@update Op * bool)) (k : work) :
  let k' := fold_left (fun (k : work) r => answer_request (fst r) k) l k in
  state k' = k /\ forall r, In r l -> incl (sent (answer_request (fst r) (begin k))) (sent k').
Proof.
  induction l as [|last l [State Sent]] using rev_ind; [easy|]. rewrite fold_left_app. cbn [fold_left].
  set (k' := fold_left _ l k) in *.
  assert (state (answer_request (fst last) k') = k /\
    sent (answer_request (fst last) k') = sent k' ++ sent (answer_request (fst last) (begin k))) as [-> ->].
  { unfold answer_request, reply_if_known. cbn [begin state]. rewrite State.
    destruct (is_known _ _); [destruct (timestamp_of _ _)|destruct (lies_in _ _)];
      cbn [begin sent]; now rewrite ?app_nil_r. }
  split; auto. intros r [|[<-|[]]]%in_app_or; auto using incl_appl, incl_appr, incl_refl.
Qed.

Theorem action_keeps_request (k k' : work) c : data_action C x k k' \/ consensus_action C x k k' -> owes_reply k c ->
  is_finished k c = false -> is_live (config k) (period c) = true ->
  owes_reply k' c \/ (exists t, In (Reply c t) (sent k')) \/ In (Refusal c LostDependency) (sent k') \/
  is_voter k' = false.
Proof.
  intros [Step%data_cases|Step%consensus_cases] Owes Unfinished Live.
  - destruct Step as [Calm|[[_ Same]|(g & ->)]]; [left; now apply Calm|left; unfold owes_reply; now rewrite Same|].
    destruct (switch_keeps g k c Owes); auto.
  - destruct Step as [Calm|[->|(y & announced & Calm & ->)]]; [left; now apply Calm| |].
    + destruct Owes as (u & Waits & <-).
      pose proof (proj2 (replies_spec (filter snd (requests k)) k) (u, true)) as Sent. rewrite filter_In in Sent.
      specialize (Sent (conj Waits eq_refl)). unfold answer_request at 1, reply_if_known in Sent.
      cbn [fst begin state] in Sent.
      destruct (is_known k (u_id u)) eqn:Known; [|destruct (lies_in (gaps k) (u_prev u)) eqn:Lost].
      * right; left. destruct (known_timestamp k _ Known Unfinished) as (t & Found). exists t. rewrite Found in Sent.
        apply Sent. now left.
      * right; right; left. apply Sent. now left.
      * left. exists u. split; auto. apply filter_In. unfold request_key. cbn [fst]. now rewrite Known, Live, Lost.
    + apply Calm in Owes. destruct y as [l|g]; cbn [take_effect].
      * left. destruct (snd _); auto. unfold owes_reply, discard_and_answer, answer_waiting.
        cbn [set_waiting state requests].
        rewrite (proj1 (answers_spec _ _)). apply calm_collect. unfold merge_log.
        now destruct (next_records _ _) as [t [|]].
      * unfold owes_reply in Owes. rewrite <- (D_requests _ _ (pass_gaps_frame g announced)) in Owes.
        destruct (may_enter _ g); auto. destruct (switch_keeps g _ c Owes); auto.
Qed.
End Input.

(** ** Whole handlers *)

(** The later parts of a handler are sequences of actions even for a timer, which permits no exception. *)
Lemma rest_serves C k k' : actions C ConsensusTimer k k' -> serves False k k'.
Proof. intros [S Q R]%actions_serve; [|easy]. constructor; auto. intros c why N [|(u & [=])]%(R _ _ N). auto. Qed.
Lemma rest_refuses_nothing C k k' c why : actions C ConsensusTimer k k' -> why <> LostDependency ->
  In (Refusal c why) (sent k') -> In (Refusal c why) (sent k).
Proof. intros [_ _ R]%rest_serves N [|[]]%(R _ _ N). auto. Qed.

(** *** Each function that applies records or passes a gap is followed by [answer_waiting] *)
Lemma patient_calm (k k' : work) : calm k k' -> patient k -> patient k'.
Proof. intros [V W _ _]. unfold patient. now rewrite V, W. Qed.
Lemma patient_fold {A} (f : work -> A -> work) l : (forall (k : work) a, patient k -> patient (f k a)) ->
  forall k : work, patient k -> patient (fold_left f l k).
Proof. induction l; simpl; auto. Qed.

(** Follows a function from its last step to its first, and unfolds the steps for which [known] has no lemma. *)
Local Ltac backwards known := repeat (cbv beta zeta; lazymatch goal with |- patient (state ?k) =>
  lazymatch k with
  | match ?b with _ => _ end => destruct b
  | discard_and_answer _ _ => apply answered_patient
  | fold_left _ _ _ => apply patient_fold; [intros|]
  | begin (start _) => intros ? []
  | _ ?before => first
      [ known
      | assert_fails (is_var before); cut (patient before); [generalize before; intros ? ?|]
      | let body := eval red in k in
        lazymatch body with mkwork _ _ _ => change (patient before) | _ => change (patient body) end ]
  end end); try assumption.

Lemma patient_proposal p (k : work) : patient k -> patient (on_proposal p k).
Proof. apply patient_calm, calm_proposal. Qed.

Section Leader.
Variables (C : settings) (next : work -> work).
Hypothesis patient_next : forall k : work, patient k -> patient (next k).

Lemma patient_propose (k : work) : patient k -> patient (propose_next C next k).
Proof. intros H. backwards ltac:(simple apply patient_next). Qed.
Lemma patient_lead (k : work) : patient k -> patient (lead_if_joined C next k).
Proof. intros H. backwards ltac:(simple apply patient_next || simple apply patient_propose). Qed.
Lemma patient_continue (k : work) : patient k -> patient (continue_ordering C next k).
Proof.
  intros H. apply patient_propose, patient_lead. backwards ltac:(simple apply patient_proposal).
Qed.
End Leader.

Lemma patient_choose C (k : work) : patient k -> patient (choose_if_accepted C k).
Proof.
  unfold choose_if_accepted. generalize (8 + length (requests k)). intros n. revert k.
  induction n as [|n IH]; intros k H; [exact H|]. cbn [choose_times].
  backwards ltac:(simple apply (patient_continue C _ IH)).
Qed.

Theorem handle_patient C n x : patient n -> patient (handle C n x).
Proof.
  intros Patient. destruct x as [|c prev|c| | | | | | | | | | | | |]; cbn [handle].
  2: { unfold on_query. destruct (lies_in _ _); auto. destruct (covers _ prev) eqn:Covers; auto.
       destruct (_ && _); auto. intros q. cbn [set_waiting state waiting disk]. rewrite in_put, state_pull_missing.
       intros [<-|[]]; auto. }
  2: { intros q [Waits _]%in_remove_id. now apply Patient. }
  all: pose proof (patient_choose C) as Next; change (patient (begin n)) in Patient;
    backwards ltac:(simple apply Next || simple apply patient_proposal || simple apply (patient_propose C _ Next) ||
      simple apply (patient_lead C _ Next) || simple apply (patient_continue C _ Next)).
Qed.

Theorem handle_keeps_query C (n : @node Op Val) x c prev :
  In (c, prev) (waiting n) -> drops x c \/ (exists p, x = Query c p) \/
  In (c, prev) (waiting (handle C n x)) \/ (exists v t, In (Answer c v t) (sent (handle C n x))) \/
  In (Refusal c LostDependency) (sent (handle C n x)).
Proof.
  intros Waits.
  pose proof (fun plain => R_queries _ _ _ (actions_serve C x plain _ _ (handle_acts C x n)) _ Waits) as Plain.
  destruct x as [|d p|d| | | | | | | | | | | | |]; try (right; right; exact (Plain I)); cbn [drops handle]; auto;
    destruct (id_cases d c) as [->|]; eauto; right; right; left.
  - unfold on_query. destruct (lies_in _ _); auto. destruct (covers _ _); auto. destruct (_ && _); auto.
    apply in_put. auto.
  - now apply in_remove_id.
Qed.

Theorem query_response C (n : @node Op Val) c prev : let k := handle C n (Query c prev) in
  (exists v t, In (Answer c v t) (sent k)) \/ (exists why, In (Refusal c why) (sent k)) \/ In (c, prev) (waiting k).
Proof.
  cbn [handle]. unfold on_query. destruct (lies_in _ _); [right; left; eexists; now left|].
  destruct (covers _ _); [left; eexists _, _; now left|].
  destruct (_ && _); [right; left; eexists; now left|]. right; right. apply put_id_has.
Qed.

(** The outcomes of an update. *)
Inductive outcome (C : settings) (n : @node Op Val) (u : update) : work -> Prop :=
| is_duplicate : is_known n (u_id u) = true ->
    outcome C n u (if is_finished n (u_id u) then begin n else reply_if_known (u_id u) (begin n))
| is_refused why k : state k = n -> (forall c w, In (Refusal c w) (sent k) <-> c = u_id u /\ w = why) ->
    started n && is_known n (u_id u) = false ->
    match why with
    | ReadOnly => is_voter n = false \/ is_leaving n = true \/ is_closed n = true
    | MissingDependency => get (replica_ts n) (me n) < get (u_prev u) (me n)
    | LostDependency => lies_in (gaps n) (u_prev u) = true
    | OutsideWindow _ => is_in_window (config n) (me n) (period (u_id u)) = false
    | Overloaded =>
        if is_forced (u_op u) then ~ In (u_id u) (map request_key (requests n)) /\ updates_max C <= length (requests n)
        else covers (value_ts n) (u_prev u) = false /\ updates_max C <= length (blocked n) \/
          log_max <= length (sendable n)
    end -> outcome C n u k
| is_accepted first k : is_voter n = true -> is_leaving n = false -> is_known n (u_id u) = false ->
    is_in_window (config n) (me n) (period (u_id u)) = true ->
    actions C (Update u) (begin n) first -> (forall x, actions C x first k) ->
    (forall c why, ~ In (Refusal c why) (sent first)) ->
    (if is_forced (u_op u) then owes_reply first (u_id u) else exists t, In (Reply (u_id u) t) (sent first)) ->
    outcome C n u k.

Theorem update_outcome C n u : outcome C n u (handle C n (Update u)).
Proof.
  assert (Only : forall why (c : request_id) w, In (Refusal c w : output) [Refusal (u_id u) why] <-> c = u_id u /\ w =
    why).
  { intros why c w. simpl. intuition congruence. }
  cbn [handle]. unfold on_update. cbn [begin state].
  destruct (started n && is_known n (u_id u)) eqn:Known; [apply is_duplicate; now apply andb_true_iff in Known|].
  destruct (is_voter n) eqn:Voter; [|apply (is_refused C n u ReadOnly); auto; apply Only].
  destruct (is_leaving n) eqn:Leaving; [apply (is_refused C n u ReadOnly); auto; apply Only|].
  destruct (is_closed n) eqn:Closed; [apply (is_refused C n u ReadOnly); auto; apply Only|]. cbn [negb orb].
  destruct (Nat.ltb_spec (get (replica_ts n) (me n)) (get (u_prev u) (me n))) as [|Plausible].
  { apply (is_refused C n u MissingDependency); auto. intros c w. simpl. intuition congruence. }
  destruct (is_in_window _ _ _) eqn:Window; [|eapply (is_refused C n u (OutsideWindow _)); auto; apply Only].
  cbn [negb]. destruct (lies_in _ _) eqn:Lost; [apply (is_refused C n u LostDependency); auto; apply Only|].
  assert (Unknown : is_known n (u_id u) = false) by (apply andb_true_iff in Voter as [Started _]; now rewrite Started in
    Known).
  destruct (is_forced (u_op u)) eqn:Forced;
    [unfold on_ordered_update; cbn [begin state]; destruct (_ && negb _) eqn:Full|destruct (_ || _) eqn:Full].
  1, 3: apply (is_refused C n u Overloaded); auto; [apply Only|]; rewrite Forced, <- ?has_id_spec, ?not_true_iff_false;
    rewrite ?orb_true_iff, andb_true_iff, negb_true_iff, !Nat.leb_le in Full; tauto.
  - apply (is_accepted C n u (set_requests (put_id request_key (u, true) (requests n)) (begin n))); auto.
    + apply (then_consensus _ _ _ _ _ (no_action _ _ _)), (A_requests C (Update u) (begin n) u true); auto.
    + intros x. apply (ordered_update_acts C x _ u true); [exact Voter|apply put_id_has|constructor].
    + rewrite Forced. exists u. split; auto. apply put_id_has.
  - apply (is_accepted C n u (record_update C u (begin n))); auto.
    + apply orb_false_iff in Full as [_ Room%Nat.leb_gt]. now apply (then_data _ _ _ _ _ (no_action _ _ _)), A_records.
    + intros x. apply drop_acks_acts, count_for_batch_acts, discard_and_answer_acts, no_action.
    + intros c why [Pulled|[[=]|[]]]%in_app_or. revert Pulled. now apply pull_refuses_nothing.
    + rewrite Forced. eexists. apply in_elt.
Qed.

Theorem query_refuses C (n : @node Op Val) d prev c why : why <> LostDependency ->
  In (Refusal c why) (sent (handle C n (Query d prev))) ->
  c = d /\ why = Overloaded /\ covers (value_ts n) prev = false /\ ~ In c (map fst (waiting n)) /\
  queries_max C <= length (waiting n).
Proof.
  intros Other. cbn [handle]. unfold on_query. cbn [begin state]. destruct (lies_in _ _); [intros [|[]]; congruence|].
  destruct (covers _ _); [now intros [[=]|[]]|]. destruct (_ && _) eqn:Full.
  - intros [[= <- <-]|[]]. rewrite <- has_id_spec, not_true_iff_false.
    now apply andb_true_iff in Full as [?%Nat.leb_le ?%negb_true_iff].
  - now intros []%(pull_refuses_nothing C prev (begin n)).
Qed.

Theorem others_refuse_nothing C n x c why : why <> LostDependency -> In (Refusal c why) (sent (handle C n x)) ->
  (exists u, x = Update u) \/ exists d prev, x = Query d prev.
Proof.
  intros Other Refused.
  pose proof (fun plain => R_refusals _ _ _ (actions_serve C x plain _ _ (handle_acts C x n)) c _ Other Refused)
    as Plain.
  destruct x; eauto; try (now destruct (Plain I) as [[]|[? [=]]]); exfalso; revert Refused; cbn [handle]; auto.
  - unfold on_snapshot. destruct (negb _); [|destruct (may_install _ _)]; auto.
  - now destruct (has_joined _ _).
Qed.
End Responses.
