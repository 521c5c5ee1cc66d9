(** What one step cannot take away: applied records, and a member's right to accept updates.

    A pass over the actions shows that a handler keeps all records and only appends to the history, unless it installs a
    snapshot, and asks to leave only if it is told to. The invariant adds the rest. A member's replica timestamp never
    falls, so a snapshot takes away only lost records. No configuration removes a member that has not asked to leave,
    except as lost. *)
From Coq Require Import List Arith Bool Lia Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  ConfigurationFacts Model Members Actions Responses Invariant Refinement.

Section Progress.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation durable := (@durable Op Val).
Notation work := (@work Op Val).
Notation world := (@world Op Val).

(** ** One handler *)
Section Handler.
Variables (C : settings) (x : @input Op Val) (first : durable).

(** The state [d] may follow [first] while a replica handles [x]. *)
Definition continues (d : durable) : Prop := own_name d = own_name first /\
  (leave_request first = None -> leave_request d = None \/ exists c, tells_to_leave x (me first) c) /\
  ((exists snapshot, x = Install snapshot) \/
    (exists l, history d = history first ++ l) /\ incl (history first ++ blocked first) (history d ++ blocked d)).

Lemma continues_stable d s : continues d -> history s = history d -> incl (blocked d) (blocked s) ->
  continues (with_data d (apply_stable s)).
Proof.
  intros (Name & Stays & History) Same More. split; [exact Name|split; [exact Stays|]].
  destruct History as [|((old & Old) & Keeps)]; [now left|right]. cbn [with_data data].
  destruct (stable_history s) as (new & -> & _ & Blocked & _). rewrite Same. split.
  - exists (old ++ new). now rewrite app_assoc, Old.
  - intros r Had%Keeps. rewrite <- app_assoc, <- Blocked. revert Had. apply incl_app_app; auto using incl_refl.
Qed.
Lemma continues_logged t l (k : work) : continues k -> continues (commit (Logged t l) k).
Proof. intros H. apply continues_stable; [exact H|reflexivity|apply incl_appl, incl_refl]. Qed.
Lemma continues_gap a (k : work) : continues k -> continues (pass_gap k a).
Proof.
  intros H. rewrite disk_pass_gap. destruct (_ =? _); [|exact H].
  apply continues_stable; [exact H|reflexivity|apply incl_refl].
Qed.
Lemma continues_merge l (k : work) : continues k -> continues (merge_log l k).
Proof. unfold merge_log. destruct (next_records _ _) as [t [|r new]]; auto using continues_logged. Qed.
Lemma continues_collect (k : work) : continues k -> continues (collect C k).
Proof. unfold collect. destruct (_ && _); auto. Qed.
Lemma continues_answers (k : work) : continues k -> continues (answer_waiting k).
Proof. unfold answer_waiting. cbn [set_waiting state disk]. now rewrite (proj1 (answers_spec _ _)). Qed.
Lemma continues_paxos to m : forall k : work, continues k -> continues (send_paxos to m k).
Proof. induction to as [|j to IH]; intros k H; [exact H|]. apply IH, H. Qed.
Lemma continues_configuration g d : continues d -> continues (with_configuration d g).
Proof.
  intros (Name & Stays & History). split; [exact Name|split; [|exact History]].
  cbn [with_configuration leave_request]. intros [->|]%Stays; auto.
Qed.
Lemma continues_switch g (k : work) : continues k -> continues (switch_epoch g k).
Proof. exact (continues_configuration g k). Qed.

Lemma continues_effect y (k : work) : continues k -> continues (take_effect C y k).
Proof.
  intros H. destruct y as [l|g]; cbn [take_effect].
  - destruct (snd _); [exact H|]. now apply continues_answers, continues_collect, continues_merge.
  - assert (continues (pass_gaps g k)) by (apply pass_gaps_ind; auto using continues_gap).
    destruct (may_enter _ _); auto using continues_switch.
Qed.

Lemma continues_proposal p (k : work) : continues k -> continues (on_proposal p k).
Proof.
  intros H. unfold on_proposal, pull_from. destruct (negb (may_accept _ _)).
  { destruct (has_accepted _ _); [|destruct (is_earlier _ _)]; auto using continues_paxos. }
  destruct (negb _); [destruct (_ =? _); exact H|]. apply continues_paxos. destruct (same_view _ _); [exact H|].
  rewrite <- (proj1 (follow_frame (snd (fst (fst p))) k)) in H. exact H.
Qed.

Lemma continues_snapshot snapshot (k : work) :
  x = Install snapshot -> continues k -> continues (on_snapshot snapshot k).
Proof.
  intros Input H. pose proof H as (Name & Stays & _). unfold on_snapshot, install_snapshot.
  destruct (negb _); [split; [exact Name|split; eauto]|]. destruct (may_install _ _); [|exact H].
  set (next := mkdurable _ _ _ _ _ _ _ _). assert (Next : continues next) by (split; [exact Name|split; eauto]).
  clearbody next. destruct (_ <? _); [exact (continues_configuration (config snapshot) next Next)|exact Next].
Qed.

Lemma data_continues (k k' : work) : data_action C x k k' -> continues k -> continues k'.
Proof.
  intros Action H. destruct Action.
  all: lazymatch goal with
    | |- context [answer_waiting] => now apply continues_answers
    | |- context [collect] => now apply continues_collect
    | |- context [merge_gossip] => now apply continues_merge
    | |- context [switch_epoch] => now apply continues_switch
    | |- context [pass_gap] => now apply continues_gap
    | |- context [on_snapshot] => now apply continues_snapshot
    | |- context [record_update] =>
        unfold record_update; cbn [emit state]; rewrite state_pull_missing; now apply continues_logged
    | _ => unfold send_gossip, on_poll, reply_if_known, on_trim, update_timestamp_table
    end.
  all: try match goal with |- continues (disk (state (match ?test with _ => _ end))) => destruct test end; exact H.
Qed.

Lemma consensus_continues (k k' : work) : consensus_action C x k k' -> continues k -> continues k'.
Proof.
  intros Action H. destruct Action.
  all: lazymatch goal with
    | |- context [answer_requests] =>
        unfold answer_requests; cbn [set_requests state disk]; rewrite (proj1 (replies_spec _ _))
    | |- context [forward_command] => unfold forward_command; destruct (proposable_command k)
    | |- context [follow] => rewrite (proj1 (follow_frame _ _))
    | |- context [on_proposal] => apply continues_proposal
    | |- context [announce] => apply continues_effect, continues_paxos
    | |- context [take_effect] => apply continues_effect
    | |- context [send_paxos] => apply continues_paxos
    | |- context [send_proposal] => apply continues_paxos
    | |- context [become_candidate] => apply continues_paxos
    | _ => idtac
    end; try exact H.
  (* Only the request to leave remains. *)
  destruct H as (Name & _ & History). split; [exact Name|split; [|exact History]].
  right. exists c. unfold me. now rewrite <- Name.
Qed.
End Handler.

Lemma handle_continues C (n : @node Op Val) x : continues x n (handle C n x).
Proof.
  induction (handle_acts C x n); eauto using data_continues, consensus_continues.
  split; [reflexivity|split; [now left|right]]. split; [exists []; apply app_nil_end|apply incl_refl].
Qed.

(** ** One step of a run *)

(** If a replica without stable records has received or skipped a history, then its value timestamp covers it, by
    induction on that history. *)
Lemma covers_history some all (s n : @replica Op Val) : Shared all -> Executes some s -> Executes all n ->
  is_settled n -> incl some all -> incl (gaps s) (gaps n) -> vle (replica_ts s) (replica_ts n) ->
  forall r, In r (history s) -> vle (r_ts r) (value_ts n).
Proof.
  intros G Old New Rests Known Passed More.
  enough (Prefix : forall l1 l2, history s = l1 ++ l2 -> forall r, In r l1 -> vle (r_ts r) (value_ts n)).
  { apply (Prefix _ []), app_nil_end. }
  induction l1 as [|r l1 IH] using rev_ind; intros l2 Split; [intros ? []|]. rewrite <- app_assoc in Split.
  intros y [|[<-|[]]]%in_app_or; [eauto|]. destruct (X_stable _ _ Old l1 r l2 Split) as (v & Generated & Awaited).
  assert (Stable : vle (awaited r) (value_ts n)).
  { apply (vle_trans _ _ _ _ Awaited). intros k Entry. apply (generated_bound _ _ _ _ _ Entry Generated).
    - intros d Earlier. now apply (IH _ Split d Earlier).
    - intros a Gap%Passed <-. now apply New. }
  destruct (is_skipped (gaps n) r) eqn:Skipped.
  { apply is_skipped_spec in Skipped as (a & [_ End]%(X_gaps _ _ New) & Origin & Number).
    apply (ts_covered _ _ Stable). unfold counts. rewrite <- Origin. lia. }
  destruct (proj1 (X_received _ _ Old r)) as (Exists%Known & Counted & _).
  { apply in_or_app. left. rewrite Split. apply in_elt. }
  destruct (in_app_or (history n) (blocked n) r) as [|Blocked]; [|now apply New|now elim (Rests r Blocked)].
  apply New. eauto using counts_le, G_wf.
Qed.

Lemma gaps_installed C (n : @node Op Val) snapshot :
  incl (gaps (handle C n (Install snapshot))) (gaps n ++ gaps snapshot).
Proof.
  cbn [handle]. unfold on_snapshot, install_snapshot. destruct (negb _); [apply incl_appr, incl_refl|].
  destruct (may_install _ _); [|apply incl_appl, incl_refl]. apply incl_appr.
  change (gaps snapshot) with (gaps (continue_as snapshot n)). rewrite <- (stable_gaps (continue_as snapshot n)).
  destruct (_ <? _); apply incl_refl.
Qed.

Context {updates : list (@update Op)} {queries : list (request_id * vec)}.

Theorem step_progresses C G (w : world) i x : Holds updates queries G w -> arrives w i x -> let w' := after C w i x in
  ((exists snapshot, x = Install snapshot) \/ exists l, history (nodes w' i) = history (nodes w i) ++ l) /\
  (started (nodes w i) = true -> started (nodes w' i) = true /\ forall r, ~ is_lost w r ->
    (In r (history (nodes w i)) -> In r (history (nodes w' i))) /\ (has w i r -> has w' i r)).
Proof.
  intros H Arrives w'. destruct (handle_continues C (nodes w i) x) as (_ & _ & Continues).
  rewrite <- nodes_after in Continues. fold w' in Continues. split; [tauto|].
  destruct (holds_after C G w i x H Arrives) as (G' & E & H'). fold w' in H'.
  pose proof (holds_sound G w H) as S. pose proof (holds_sound G' w' H') as S'.
  pose proof (holds_own G w i H) as O. pose proof (holds_own G' w' i H') as O'.
  pose proof (W_started _ _ _ E i) as Grows. pose proof (S_passed _ S i) as Passed. pose proof (S_passed _ S' i) as Now.
  rewrite (holds_disk G w i H), (holds_disk G' w' i H') in *.
  intros (Started & More & _)%Grows. split; [exact Started|]. intros r Kept.
  assert (Keeps : has w i r -> has w' i r).
  { destruct Continues as [(snapshot & ->)|[_ Keeps]]; [|intros Had; now apply in_app_or, Keeps, in_or_app].
    intros (Known & Counted & _)%(has_iff G w i r H). apply (has_iff G' w' i r H').
    splits; [now apply (W_all _ _ _ E)|exact (counts_le _ _ _ (G_wf _ (S_shared _ S) r Known) More Counted)|].
    rewrite (lost_iff G w r H), not_true_iff_false in Kept. revert Kept. apply unskipped_incl.
    destruct (holds_arrived G w i _ H Arrives) as [[p Posted] _]. unfold w'. rewrite nodes_after.
    intros a [Gap|Gap]%gaps_installed%in_app_or; [now apply Passed|now apply (S_posts_passed _ S _ _ Posted)]. }
  split; [|exact Keeps]. intros Applied. destruct (proj1 (has_iff G' w' i r H')) as (Known & _ & Unskipped).
  { apply Keeps. now left. }
  assert (Rests : is_settled (nodes w' i)) by apply (H_local _ _ _ _ H' i).
  apply (history_covered _ _ (S_shared _ S') O' Rests). splits; auto.
  apply (covers_history _ _ _ _ (S_shared _ S') O O' Rests (W_all _ _ _ E)); auto.
  intros a Gap. apply Now. destruct (X_gaps _ _ O a Gap) as [Origin _].
  apply (W_passed _ _ _ E _ (X_counted _ _ O) Passed) in Gap as [Gap End]. split; [exact Gap|].
  rewrite End. apply More. unfold width. lia.
Qed.

Theorem step_keeps_member C G (w : world) i j x : Holds updates queries G w -> arrives w j x -> accepts_updates w i ->
  accepts_updates (after C w j x) i \/ is_removed_as_lost w (after C w j x) i \/
  j = i /\ exists c, tells_to_leave x (fst i) c.
Proof.
  intros H Arrives [[Started Was]%(member_iff G w i H) Stays].
  destruct (holds_after C G w j x H Arrives) as (G' & E & H').
  assert (leave_request (nodes (after C w j x) i) = None \/ j = i /\ exists c, tells_to_leave x (fst i) c) as [Still|].
  { destruct (name_dec i j) as [<-|Other]; [rewrite nodes_after|rewrite other_nodes_after; auto].
    destruct (proj1 (proj2 (handle_continues C (nodes w i) x)) Stays) as [|Told]; [now left|right].
    unfold me in Told. rewrite <- (holds_disk G w i H), (S_name _ (holds_sound G w H)) in Told. auto. }
  2: now auto.
  destruct (W_started _ _ _ E i Started) as [Started' _].
  destruct (is_listed (chosen G' (latest G')) i) eqn:Listed; [left; split; [now apply (member_iff G' _ i H')|auto]|].
  right. left. split; [intros [_ ?]%(member_iff G' _ i H'); congruence|]. rewrite (awaits_iff G' _ _ H').
  destruct (S_recorder _ (holds_sound _ _ H') i Started') as [[_ ?]|[|(a & Gap & Origin & After)]].
  - now rewrite (holds_disk G' _ i H').
  - congruence.
  - now left.
  - destruct (proj2 (gap_iff G' _ a H') Gap) as [p Passed]. right. exists p, a. splits; auto. intros q Old.
    (* An old gap ends within the last cut of [G], but this one begins after it. *)
    specialize (After _ (W_latest _ _ _ E)). rewrite (W_chosen _ _ _ E), <- Origin in After by reflexivity.
    pose proof (holds_sound G w H) as S. pose proof (proj1 (gap_iff G w a H) (ex_intro _ q Old)) as Chosen.
    destruct (S_gaps _ S a Chosen) as (Entry%Nat.lt_lt_succ_r & Long & _).
    apply in_flat_map in Chosen as (z & [_ Early]%in_seq & End%end_full_cut); [|exact Entry].
    pose proof (N_full_cut _ _ (S_chain _ S z (latest G) ltac:(lia)) _ Entry). specialize (After Was). lia.
Qed.
End Progress.
