(** What one step cannot take away: applied records, and a member's right to accept updates.

    A pass over the actions shows that a handler only appends to the history, unless it installs a snapshot, and asks to
    leave only if it is told to. The invariant adds the rest. A member's replica timestamp never falls, so it keeps its
    records, and no configuration removes a member that has not asked to leave. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant Execution Model Members
  ModelInvariant ModelHolds Actions Responses Invariant Refinement.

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
  ((exists snapshot, x = Install snapshot) \/ exists l, history d = history first ++ l).

Lemma continues_logged t l (k : work) : continues k -> continues (commit (Logged t l) k).
Proof.
  intros (Name & Stays & History). split; [exact Name|split; [exact Stays|]].
  destruct History as [|(old & Old)]; [now left|right].
  destruct (stable_history (add_records k t l)) as (new & New & _).
  exists (old ++ new). rewrite app_assoc, <- Old. exact New.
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
  intros H. destruct y as [l|g]; cbn [take_effect]; [destruct (snd _)|destruct (may_enter _ _)]; try exact H.
  - now apply continues_answers, continues_collect, continues_merge.
  - now apply continues_switch.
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
  split; [reflexivity|split; [now left|right; exists []; apply app_nil_end]].
Qed.

(** ** One step of a run *)

(** A replica without stable records has applied a history if it has received it, by induction on that history. *)
Lemma applies_history some all (s n : @replica Op Val) : Executes some s -> Executes all n -> is_settled n ->
  incl (history s) (history n ++ blocked n) -> incl (history s) (history n).
Proof.
  intros Old New Rests Received. enough (Prefix : forall l1 l2, history s = l1 ++ l2 -> incl l1 (history n)).
  { apply (Prefix _ []), app_nil_end. }
  induction l1 as [|r l1 IH] using rev_ind; intros l2 Split; [intros ? []|]. rewrite <- app_assoc in Split.
  apply incl_app; [eauto|]. intros y [<-|[]]. destruct (X_stable _ _ Old l1 r l2 Split) as (v & Generated & Stable).
  destruct (in_app_or (history n) (blocked n) r) as [|Blocked]; [apply Received; rewrite Split; apply in_elt|auto|].
  elim (Rests r Blocked). apply (vle_trans _ _ _ _ Stable). intros k Entry.
  destruct (Generated k Entry) as [->|(d & Earlier & _ & <-)]; [lia|].
  now apply (X_covered _ _ New d (IH _ Split d Earlier)).
Qed.

(** A replica that has started is a member until it asks to leave, even if it has just entered a configuration. *)
Lemma stays_current (y : @model Op Val) p : runs_to y -> started (now y p) = true -> leave_request (now y p) = None ->
  current y p.
Proof.
  intros Run Started Stays. split; [exact Started|]. apply not_false_is_true. intros Left.
  destruct (S_started _ (model_sound y Run) p Started) as (x & Before & Listed).
  destruct (S_installed _ (model_sound y Run) p) as [Last _].
  destruct (has_left _ y (good_members _ _ (good_always y Run)) p x (latest y)) as (_ & _ & c & Asked & _);
    [lia|exact Listed|congruence..].
Qed.

Context {updates : list (@update Op)} {queries : list (request_id * vec)}.

Theorem step_progresses C G (w : world) i x : Holds updates queries G w -> arrives w i x -> let w' := after C w i x in
  ((exists snapshot, x = Install snapshot) \/ exists l, history (nodes w' i) = history (nodes w i) ++ l) /\
  (started (nodes w i) = true -> started (nodes w' i) = true /\
    incl (history (nodes w i)) (history (nodes w' i)) /\ forall r, has w i r -> has w' i r).
Proof.
  intros H Arrives w'. split; [unfold w'; rewrite nodes_after; apply handle_continues|].
  destruct (holds_after C G w i x H Arrives) as (G' & E & H'). fold w' in H'. clearbody w'.
  pose proof (W_started _ _ _ E i) as Grows. rewrite (holds_disk G w i H), (holds_disk G' w' i H') in Grows.
  intros (Started & More & _)%Grows. assert (Keeps : forall r, has w i r -> has w' i r).
  { intros r [Known Counted]%(has_iff G w i r H). apply (has_iff G' w' i r H'). split; [now apply (W_all _ _ _ E)|].
    apply (Nat.le_trans _ _ _ Counted), More, (G_wf _ (S_shared _ (holds_sound G w H)) r Known). }
  splits; auto. apply (applies_history _ _ _ _ (holds_own G w i H) (holds_own G' w' i H')).
  - apply (H_local _ _ _ _ H' i).
  - intros r Applied. apply in_or_app, Keeps. now left.
Qed.

Theorem step_keeps_member C G (w : world) i j x : Holds updates queries G w -> arrives w j x -> accepts_updates w i ->
  accepts_updates (after C w j x) i \/ j = i /\ exists c, tells_to_leave x (fst i) c.
Proof.
  intros H Arrives [[Started _] Stays]. destruct (holds_after C G w j x H Arrives) as (G' & E & H').
  assert (leave_request (nodes (after C w j x) i) = None \/ j = i /\ exists c, tells_to_leave x (fst i) c) as [Still|].
  { destruct (name_dec i j) as [<-|Other]; [rewrite nodes_after|rewrite other_nodes_after; auto].
    destruct (proj1 (proj2 (handle_continues C (nodes w i) x)) Stays) as [|Told]; [now left|right].
    unfold me in Told. rewrite <- (holds_disk G w i H), (S_name _ (holds_sound G w H)) in Told. auto. }
  2: now right.
  left. split; [|exact Still]. apply (member_iff G' _ i H'), (stays_current _ _ (I_runs _ _ H')).
  - apply (W_started _ _ _ E). now rewrite (holds_disk G w i H).
  - now rewrite (holds_disk G' _ i H').
Qed.
End Progress.
