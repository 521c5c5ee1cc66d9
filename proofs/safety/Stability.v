(** The parts of the [Invariant] stay true while the ghost state grows. So a proof about an action need only consider
    what the action changes: the other replicas and the messages in the network need no new argument.

    Throughout, [G] is a ghost state, and [G'] is a later one that replica [i] has brought about. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model ModelHolds Paxos Actions Invariant.

Section Stability.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Notation ghost := (@ghost Op Val).
Notation Global := (Global updates).
Notation Local := (Local updates queries).
Notation Sim := (Sim updates queries).
Notation Does := (Does updates queries).

Lemma extends_refl i (G : ghost) : Extends i G G.
Proof. split; auto using grows_refl, incl_refl. Qed.

Lemma extends_trans i (A B D : ghost) : Extends i A B -> Extends i B D -> Extends i A D.
Proof.
  intros [W1 I1 K1] [W2 I2 K2]. split; [eapply grows_trans; eauto | eauto using incl_tran |].
  intros x k s H. apply K2 in H as [H|H]; auto. apply K1 in H as [H|(-> & L & H)]; auto.
  right. rewrite (W_chosen _ _ _ W2) by exact L. pose proof (W_latest _ _ _ W2). splits; auto; lia.
Qed.

Lemma in_all_gaps (G : ghost) a : In a (all_gaps G) <-> exists x, x <= latest G /\ In a (last_gaps (chosen G x)).
Proof.
  unfold all_gaps, gaps_until. rewrite in_flat_map.
  split; intros (x & X & H); exists x; rewrite in_seq in *; split; auto; lia.
Qed.

Section Later.
Variables (i : name) (G G' : ghost).
Hypotheses (R : runs_to G) (R' : runs_to G') (E : Extends i G G').

Local Ltac unpack :=
  pose proof E as [[Wall Wfresh Wposts Woffers Wlatest Wchosen Wpassed Wshown Wothers Wstarted] Wsaid Wspeaker].

Lemma gaps_later : incl (all_gaps G) (all_gaps G').
Proof using E.
  unpack. intros a (x & L & H)%in_all_gaps. apply in_all_gaps. exists x. rewrite Wchosen by exact L.
  split; [lia|exact H].
Qed.

Lemma settled_later s : Settled G s -> Settled G' s.
Proof using R R' E.
  unpack. intros (X & S & Passed). split; [|split; [exact S|apply Wpassed; [apply X|exact Passed]]].
  eapply executes_later; eauto. apply S_shared, model_sound, R'.
Qed.

Lemma chosen_in_later x p : chosen_in G x p -> chosen_in G' x p.
Proof using R R' E.
  unpack. intros [L H]. split; [lia|]. rewrite Wchosen by exact L. eapply chosen_later; [apply Wsaid|exact H].
Qed.

Lemma installed_later g : is_installed G g -> is_installed G' g.
Proof using E. unpack. intros [L H]. split; [lia|]. now rewrite Wchosen. Qed.

Lemma backed_later x k s : is_backed updates G x k s -> is_backed updates G' x k s.
Proof using R R' E.
  unpack. intros (p & K & St & Le & Li & H). destruct (Wstarted p St) as (St' & Ts & Ep).
  destruct (S_installed _ (model_sound _ R) p) as [L _].
  assert (Same : chosen G' x = chosen G x) by (apply Wchosen; lia).
  exists p. rewrite Same. splits; auto; [lia|]. destruct s as [|[b [l|g]]|q]; cbn [snd may_be_proposed] in *; auto.
  - destruct H as (s & decided & [S B] & ->). exists s, decided. unfold is_batch. rewrite Same.
    auto using settled_later.
  - rewrite Same. destruct H. auto.
  - eapply vle_trans; eauto.
Qed.

Lemma barrier_later n : is_barrier updates G n -> is_barrier updates G' n.
Proof using R R' E. unpack. intros [H|[L [(r & I & H)|H]]]; [now left|right..]; (split; [lia|eauto]). Qed.

Lemma asked_later c : was_asked G c -> was_asked G' c.
Proof using R R' E. unpack. intros H k held Q. destruct (H k held Q) as (p & m & K & I & A). exists p, m. auto. Qed.

Lemma posted_later g : is_posted G g -> is_posted G' g.
Proof using E. unpack. intros (m & I & H). exists m. auto. Qed.

Lemma gossip_later g : is_true_gossip G g -> is_true_gossip G' g.
Proof using E.
  unpack. intros (I & Cf & H). split; [intros r []%I; auto|]. split; [auto using installed_later|].
  intros [Q|(x & L & Q)]%H; [left; now apply posted_later|right]. exists x. rewrite !Wchosen by lia.
  split; [lia|exact Q].
Qed.

Lemma message_later from m : is_true_message updates G from m -> is_true_message updates G' from m.
Proof using R R' E.
  unpack. destruct m as [u|c|x []]; cbn [is_true_message]; auto using asked_later; try apply Wsaid; intros [y H];
    exists y.
  - now apply Wsaid.
  - now apply chosen_in_later.
Qed.

Lemma meaning_later p o : Meaning updates queries G p o -> Meaning updates queries G' p o.
Proof using R R' E.
  unpack. destruct o; cbn [Meaning]; auto using gossip_later, message_later.
  - intros (H & r & s & Id & Ts & Shown & S & Has & Q). split; [eapply generated_incl; eauto using gaps_later|].
    exists r, s. splits; auto using settled_later. apply Wshown; [now apply S in Has|exact Shown].
  - intros (prev & s & H & S & Q). exists prev, s. auto using settled_later.
  - destruct why; auto. intros (prev & (a & H%gaps_later & Q)%lies_in_spec & Asked). exists prev.
    rewrite lies_in_spec. eauto.
  - intros []. auto using gossip_later, posted_later.
  - intros []. auto.
Qed.

Lemma arrived_later x : Arrived updates queries G i x -> Arrived updates queries G' i x.
Proof using R R' E.
  unpack. destruct x; cbn [Arrived]; auto using gossip_later, message_later, posted_later.
  - intros H r []%H. auto.
  - intros [[p H] S]. eauto.
Qed.

(** Replica [p] has the new data [s], and has said nothing new. *)
Lemma local_grows p n s : Local G p n -> now G' p = with_data n s -> is_settled s ->
  (forall q, In q (waiting n) -> lies_in (gaps s) (snd q) = false) ->
  (is_voter n = true -> forall x, In (fst p, x) (said G' (epoch (config n))) ->
    In (fst p, x) (said G (epoch (config n)))) ->
  Local G' p (set_disk (with_data n s) (begin n)).
Proof using R R' E.
  unpack. intros [Disk _ Waits Barrier Confirmed Commands Requests Idle Fit Open Deferred] Now Settles Unlost Silent.
  assert (Ts : is_voter n = true -> vle width (replica_ts n) (replica_ts s)).
  { intros [St _]%andb_prop. specialize (Wstarted p). rewrite Disk, Now in Wstarted. now apply Wstarted. }
  split; try assumption.
  - intros q H. split; [apply Waits, H|apply Unlost, H].
  - now apply barrier_later.
  - intros V q Q. destruct (Confirmed V q Q) as [H|(H & m & [I Le] & Ep)]; [now left|right].
    split; [exact H|]. exists m. split; [|exact Ep]. split; [auto|]. exact (vle_trans _ _ _ _ Le (Ts V)).
  - intros c H. apply asked_later, Commands, H.
  - intros V. eapply fits_later; [apply Wsaid|exact (Silent V)| |exact (Fit V)]. apply (Ts V), sequencer_lt.
  - intros count q voters H. change (role n = Leader count (Some q) voters) in H. destruct (is_voter n).
    + exact (vle_trans _ _ _ _ (Open _ _ _ H) (Ts eq_refl)).
    + destruct Idle; congruence.
  - intros q H. apply Wsaid, Deferred, H.
Qed.

Lemma local_later p n : p <> i -> Local G p n -> Local G' p n.
Proof using R R' E.
  unpack. intros Other L. pose proof (L_disk _ _ _ _ _ L) as Disk.
  replace n with (state (set_disk (with_data n n) (begin n))) by now destruct n as [[]].
  apply local_grows; [exact L|rewrite Wothers, Disk by exact Other; now destruct n as [[]]|apply L|apply L|].
  (* Only one member has the entry of [p] in its epoch. *)
  intros [_ V]%andb_prop s [H|(K & _ & H)]%Wspeaker; [exact H|]. destruct Other. pose proof (model_sound _ R) as S.
  destruct (installed_later _ (S_installed _ S p)) as [_ Cf]. rewrite <- Disk in *. rewrite Cf in H.
  rewrite (S_name _ S) in V.
  eapply listed_unique; eauto.
Qed.

(** Only the new parts of the ghost state need a proof. *)
Lemma global_later : Global G ->
  (forall x, x <= latest G' -> Valid (members (chosen G' x)) (said G' x)) ->
  (forall x k s, In (k, s) (said G' x) -> In (k, s) (said G x) \/ is_backed updates G' x k s) ->
  (forall r, In r (all G') -> In r (all G) \/ is_causal_record updates G' r \/ is_forced_record G' r) ->
  (forall x, latest G <= x < latest G' -> exists b, chosen_in G' x (b, NextConfiguration (chosen G' (S x)))) ->
  (latest G' = latest G \/ (started (now G' i) = true /\ is_listed (chosen G' (pred (latest G'))) i = true) /\
    epoch (config (now G' i)) = latest G') -> Global G'.
Proof using R R' E.
  unpack. intros [Distinct _ _ Backed Recs Epochs Entered] Valid' Backed' Recs' Epochs' Entered'. split; auto.
  - intros x k s [H|H]%Backed'; auto using backed_later.
  - intros r [[(u & s & k & n & H)|(x & b & l & H & I)]%Recs|H]%Recs'; [left|right|exact H].
    + exists u, s, k, n. destruct H as (? & ? & ? & ? & ?). auto 6 using barrier_later.
    + exists x, b, l. auto using chosen_in_later.
  - intros x L. destruct (le_lt_dec (latest G) x) as [Le|Lt]; [auto|]. destruct (Epochs x Lt) as [b H].
    exists b. rewrite Wchosen by exact Lt. now apply chosen_in_later.
  - intros L. destruct Entered' as [Same|H]; [|eauto]. destruct Entered as (p & [St Listed] & Ep); [lia|].
    destruct (Wstarted p St) as (St' & _ & Le), (S_installed _ (model_sound _ R') p). exists p.
    split; [now rewrite Same, Wchosen by lia|lia].
Qed.
End Later.

Lemma does_now G i k : Sim G i k -> Does G i k.
Proof. exists G. auto using extends_refl. Qed.

Lemma does_earlier G G' i k : Extends i G G' -> Does G' i k -> Does G i k.
Proof. intros E (G2 & E2 & Z). exists G2. eauto using extends_trans. Qed.

Lemma does_then G i k k' : Does G i k -> (forall G', Extends i G G' -> Sim G' i k -> Does G' i k') -> Does G i k'.
Proof. intros (G' & E & Z) H. eauto using does_earlier. Qed.

(** A step of the model that makes only causal records, and chooses no configuration. *)
Lemma global_causal_step (G : ghost) i y : Global G -> model_step G i y -> latest y = latest G ->
  (forall r, In r (all y) -> In r (all G) \/ is_causal_record updates G r) ->
  Extends i G (mkghost y (said G)) /\ Global (mkghost y (said G)).
Proof.
  intros I Step Same New. pose proof (I_runs _ _ I) as R. pose proof (step_grows _ _ _ R Step) as W.
  assert (R' : runs_to (mkghost y (said G))) by exact (at_next _ _ _ R Step).
  assert (E : Extends i G (mkghost y (said G))) by (split; auto using incl_refl).
  split; [exact E|]. apply (global_later i G _ R R' E I); cbn [abstract said]; auto.
  - intros x L. rewrite (W_chosen _ _ _ W) by lia. apply I. lia.
  - intros r [H|(u & s & k & n & ? & ? & ? & B & ?)]%New; auto. apply (barrier_later i G _ R R' E) in B.
    right. left. exists u, s, k, n. auto.
  - lia.
Qed.

(** A step of the model that neither makes a record nor chooses a configuration. *)
Lemma global_step (G : ghost) i y : Global G -> model_step G i y -> all y = all G -> latest y = latest G ->
  Extends i G (mkghost y (said G)) /\ Global (mkghost y (said G)).
Proof. intros I Step All Same. apply global_causal_step; auto. rewrite All. auto. Qed.

(** ** Gaps *)

(** The part of [Sim] that also holds while the first replica enters an epoch, when [I_entered] is false. *)
Record Midway (G : ghost) (i : name) (k : @work Op Val) : Prop := {
  M_runs : runs_to G;
  M_local :> Local G i k;
  M_sent : forall o, In o (sent k) -> Meaning updates queries G i o }.

Lemma sim_midway G i k : Sim G i k -> Midway G i k.
Proof. intros Z. split; apply Z. Qed.

Lemma midway_later (G G' : ghost) i (k : @work Op Val) : Midway G i k -> runs_to G' -> Extends i G G' ->
  said G' = said G -> now G' i = now G i -> Midway G' i k.
Proof.
  intros [R L Sent] R' E Said Now. split; [exact R'| |eauto using meaning_later]. rewrite (L_disk _ _ _ _ _ L) in Now.
  destruct k as [[[? ? s]]]. apply (local_grows i G G' R R' E i _ s L Now); [apply L..|now rewrite Said].
Qed.

Lemma midway_pass_gap (G G' : ghost) i a (k : @work Op Val) : Midway G i k -> runs_to G' -> Extends i G G' ->
  said G' = said G -> now G' i = apply_change k (GapPassed a) ->
  Midway G' i (refuse_lost_queries (commit (GapPassed a) k)).
Proof.
  intros [R L Sent] R' E Said Now. unfold refuse_lost_queries. rewrite refusals_spec. split; [exact R'|..].
  - set (rest := filter (fun q => negb _) _). assert (Fewer : Local G i (set_waiting rest k)).
    { destruct L. split; try assumption. intros q [? _]%filter_In. auto. }
    apply (local_grows i G G' R R' E i _ _ Fewer Now); [apply stable_settled| |now rewrite Said].
    now intros q [_ ?%negb_true_iff]%filter_In.
  - intros o [|([c prev] & <- & [Waits (b & Passed & Inside)%lies_in_spec]%filter_In)%in_map_iff]%in_app_or.
    { eauto using meaning_later. }
    exists prev. split; [|left; now apply L]. apply lies_in_spec. exists b. split; [|exact Inside].
    apply (S_passed _ (model_sound _ R') i). now rewrite Now.
Qed.
End Stability.
