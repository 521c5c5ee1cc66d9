(** Proves the safety part of [Claim] by combining two invariants: [ForcedInvariant] for the logs, and that of
    [ConsensusSafety] for consensus. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts Replies HandlerEffects Consensus Positions
  ConsensusSafety ForcedHandlers ConsensusRefinement Refusals Claim ForcedInvariant ForcedPreservation.

(** Unfolds a reaction to the handler of its input. *)
Ltac dispatch := unfold react, protocol in *; cbn [handle on_causal base] in *.

Section ForcedSafety.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Notation st := (@st Op Val).
Notation world := (@world Op Val).
Notation orderer := (@orderer Op Val).
Notation owork := (@owork Op Val).
Hypothesis place : SEQ < nR.

(** ** Replicas that take no part in consensus *)
Definition idle (m : orderer) : Prop := role (own m) = Follower /\ wanted m = [] /\ offered m = None.
Definition passive (m : orderer) : Prop := idle m /\ accepted (own m) = None.

Lemma idle_hears C m g : idle m -> react C m (Gossip g) = on_causal (fun m => on_gossip C m g) m.
Proof.
  destruct m as [m [v a r] l o]. intros (A & B & D). simpl in A, B, D. subst. dispatch.
  unfold hear_ordered, hear. rewrite Nat.eqb_refl. now destruct (_ || _).
Qed.

Lemma passive_reacts C m x : passive m -> updatable (me (core (causal m))) = false ->
  passive (next_state (react C m x)) /\ (x = ConsensusTimer -> react C m x = begin m).
Proof.
  intros [Id A] U. pose proof Id as (R & W & O).
  assert (T : react C m ConsensusTimer = begin m).
  { dispatch. unfold on_order_timer. simpl. now rewrite R, A, W. }
  split; [|now intros ->]. destruct x; rewrite ?T, ?idle_hears by assumption; try (now repeat split);
    clear T; dispatch.
  - destruct (is_forced (q_op q)); [|now repeat split]. cbn [handle]. unfold on_forced.
    change (rm_of (begin m)) with (core (causal m)). rewrite U. destruct (known _ _); now repeat split.
  - unfold on_consensus. change (rm_of (begin m)) with (core (causal m)). rewrite U. now repeat split.
Qed.

(** ** Consensus *)
(** Settings in which each replica gossips to all others, and a proposal has room for one update. *)
Definition full : settings := mksettings (mkcfg (seq 0 nM) 0 true false 1 1 0 [SEQ] None) 1.
Definition Voted (C : cfg) (w : world) : Consensus.state -> Prop :=
  ConsensusRefinement.Is SEQ (fun _ => C) (voters full) (mkcluster (node w) (history w) (consensus_messages w)).

Lemma same_voters C : proper C -> voters C = voters full.
Proof. intros H. unfold voters, is_absent. now rewrite H. Qed.
Lemma voted_with C D w z : proper C -> proper D -> Voted C w z -> Voted D w z.
Proof.
  intros HC HD [R A T]. constructor; auto. intros i x Hx. apply (said_same C); auto.
  now rewrite (same_voters C), (same_voters D).
Qed.
Lemma voted_inv w z : Voted full w z -> ConsensusSafety.Inv SEQ (voters full) z.
Proof. intros V. apply reachable_inv, V. exact place. Qed.

Definition elected z (r : urec) : Prop := r_org r = SEQ -> @elect Op Val (voters full) z r.

Lemma has_elected w z i r : Voted full w z -> has w i r -> elected z r.
Proof.
  intros V H O. pose proof (voted_inv w z V) as I. destruct (Is_at _ _ _ _ _ V i) as (A & B & _).
  apply (I_made _ _ _ I); [|now apply Nat.eqb_eq]. apply (R_made _ _ _ _ (I_sound _ _ _ I i)).
  now rewrite A, B.
Qed.

(** Each vote in [z] was for a proposal that satisfies [Q]. *)
Definition votes_for (z : @Consensus.state Op Val) (Q : list urec -> Prop) : Prop :=
  forall j b, In (j, b) (voted z) -> exists p, In (b, p) (proposed z) /\ Q p.

Lemma voted_after C w z i x : Voted full w z -> replica i -> proper C -> arrives w x ->
  (forall g r, x = Gossip g -> In r (g_log g) -> recorded w r) ->
  exists z', Voted full (after C w i x) z' /\ (forall r, elected z r -> elected z' r) /\
    forall Q, votes_for z Q -> (forall p, In (Accept p) (promises (react C (node w i) x)) -> Q (snd p)) ->
      votes_for z' Q.
Proof.
  intros V Hi HC Hx Hg. apply (voted_with full C) in V; [|easy|easy].
  assert (X : exists y, react C (node w i) x = handle SEQ decide (batch_max C) C (node w i) y /\
    ConsensusRefinement.arrives (mkcluster (node w) (history w) (consensus_messages w)) y).
  { eexists. split; [reflexivity|]. destruct x; simpl; auto; [now destruct (is_forced (q_op q))|].
    intros r Hr. destruct (Hg g r) as (k & _ & H); eauto. }
  destruct X as (y & E & Hy).
  destruct (is_after SEQ place decide _ _ (fun _ => same_voters C HC) (batch_max C) _ z i y V (proj2 Hi) Hy)
    as (z' & V' & Z).
  pose proof (Z_steps _ _ _ _ _ _ Z) as S. exists z'. splits.
  - apply (voted_with C); [easy|easy|]. unfold Voted, after. rewrite E. exact V'.
  - intros r El O. destruct (El O) as (b & p & Hp & Ch & Hr). exists b, p. rewrite <- (same_voters C HC) in *.
    splits; auto; [exact (steps_said _ _ _ _ i (Propose (b, p)) S Hp)|].
    exact (steps_said _ _ _ _ i (Chosen b) S Ch).
  - rewrite E. intros Q Old New j b [(p & Hp & X)%Old|(p & Hp & X%New)]%(Z_voted _ _ _ _ _ _ Z); eauto.
    exists p. split; auto. exact (steps_said _ _ _ _ i (Propose (b, p)) S Hp).
Qed.

(** ** The logs *)
Record Runs (s : st) (i : nat) (m : orderer) : Prop := {
  R_rm : rms s i = core (causal m);
  R_stable : LF (core (causal m));
  R_waiting : incl (waiting (causal m)) (queries s);
  R_patient : patient (causal m);
  R_votes : Votes s i (own m) (wanted m) (offered m);
  R_passive : nR <= i -> passive m }.

Record Is (w : world) (s : st) : Prop := {
  S_inv :> Inv s;
  S_runs : forall i, replica i -> Runs s i (node w i);
  S_hist : forall i, replica i -> hist s i = history w i;
  S_reqs : reqs s = issued w;
  S_queries : queries s = asked w;
  S_outputs : forall o, In o (outputs w) -> shown s o;
  S_votes : forall j x, In (j, x) (consensus_messages w) -> valid_note s x }.

Lemma votes_for_later z s s' : Inv s -> ext s s' -> votes_for z (valid s) -> votes_for z (valid s').
Proof. intros I E A j b (p & Hp & V)%A. eauto using valid_later. Qed.

Section Facts.
Variables (w : world) (s : st).
Hypothesis K : Is w s.

Lemma is_data i : replica i -> rms s i = data w i.
Proof. intros Hi. apply (S_runs w s K i Hi). Qed.
Lemma is_own i : replica i -> Own s i (data w i) (history w i).
Proof. intros Hi. rewrite <- is_data, <- (S_hist w s K) by assumption. now apply (I_own s K). Qed.
Lemma is_log i : replica i -> LI (acc s) i (data w i) (history w i).
Proof. intros Hi. now apply is_own. Qed.
Lemma has_iff i r : replica i -> has w i r <-> In r (acc s) /\ counts (rts (data w i)) r.
Proof. intros Hi. unfold has. rewrite <- in_app_iff. apply (L_corr _ _ _ _ (is_log i Hi)). Qed.
Lemma held_by_writable r : In r (acc s) -> exists j, writable j /\ has w j r.
Proof.
  intros Hr. destruct (G_holder s K r Hr) as (j & Wj & C & _). pose proof (writable_replica j Wj) as Hj.
  exists j. now rewrite has_iff, <- is_data.
Qed.
Lemma recorded_iff r : recorded w r <-> In r (acc s).
Proof.
  split; [intros (j & Hj & H); now apply has_iff in H|]. intros Hr.
  destruct (held_by_writable r Hr) as (j & Wj & H). exists j. auto using writable_replica.
Qed.
Lemma history_acc i r : replica i -> In r (history w i) -> In r (acc s).
Proof. intros Hi Hr. apply (has_iff i r Hi). now left. Qed.

Lemma arrived_shown g : arrives w (Gossip g) -> shown s (OGossip g).
Proof.
  intros (whole & Hw & Src & L & Co). apply (S_outputs w s K) in Hw as (A & B & D). simpl. rewrite Src.
  splits; auto; [eapply incl_tran; eauto|]. intros X. destruct (Co X) as (Y & -> & ->). auto.
Qed.

Lemma did_begin i New : replica i -> Did i New s (start (causal (node w i))) s.
Proof. intros Hi. destruct (S_runs w s K i Hi). apply did_start; auto. apply K. Qed.

(** The waiting queries that an input must keep or answer. *)
Definition pending (m : orderer) (x : @input Op) : mgr := match x with
  | Restart | Query _ _ => mkmgr (core (causal m)) [] [] 0
  | _ => causal m
  end.

Lemma reacts_ok i C x (New : urec -> Prop) : let m := node w i in replica i -> proper C -> arrives w x ->
  (forall r, In r (acc s) \/ r_org r = i \/ holds (base (react C m x)) r -> New r) ->
  (forall y r, New y -> New r -> r_org r = SEQ -> collide y r -> y = r) ->
  exists s', Ok i New s (pending m x) (react C m x) s'.
Proof.
  intros m Hi HC Hx N U. pose proof (did_begin i New Hi) as D0. pose proof (S_inv w s K) as I.
  destruct (S_runs w s K i Hi) as [_ _ _ Pa V Ro]. fold m in D0, Pa, V, Ro.
  assert (Old : forall r, In r (acc s) -> New r) by auto.
  assert (Causal : forall f m0, does i New s s (f (causal m)) -> patient (now (f (causal m))) ->
    answers m0 (f (causal m)) -> exists s', Ok i New s m0 (on_causal f m) s').
  { intros f m0 (s' & E & D) Pf A. exists s'. constructor; auto; [now apply (votes_later s)|easy..]. }
  assert (Kb : Ok i New s (causal m) (begin m) s) by (constructor; auto; [split; auto; now left|easy..]).
  assert (Gb : Good i New s (causal m) (begin m)) by (intros _; eauto).
  assert (Fin : forall r, holds (base (react C m x)) r -> New r) by auto.
  assert (Mine : forall r, r_org r = i -> New r) by auto. clear N.
  assert (Up : updatable (me (core (causal m))) = (i <? nR)).
  { now rewrite (did_me i New s Hi _ _ D0 : me (core (causal m)) = i). }
  destruct x as [q|c prev|g|j t|j y|j| |]; cbn [pending].
  - dispatch. simpl in Hx. rewrite <- (S_reqs w s K) in Hx.
    destruct (is_forced (q_op q)) eqn:Fq; cbn [handle] in *.
    + unfold on_forced in *. change (rm_of (begin m)) with (core (causal m)) in *. destruct (known _ _).
      { exists s. destruct (finished _ _); auto. destruct (timestamp_of _ _) eqn:T; auto.
        apply ok_emit; auto. apply (reply_shown s i); auto. now rewrite is_data. }
      rewrite Up in *. destruct (Nat.ltb_spec i nR); [|exists s; now apply ok_emit].
      destruct (plausible _ _); [apply good_request; auto; now split|].
      exists s. apply (ok_emit _ _ _ _ _ (with_base (report_loss _) (begin m))); [now apply ok_emit|easy].
    + apply Causal; auto using update_patient, update_answers. apply did_update; auto.
  - apply Causal; [|now apply query_patient|easy]. apply did_does, did_query; auto.
    now rewrite (S_queries w s K).
  - destruct (Causal (fun m => on_gossip C m g) (causal m)) as (s' & K');
      auto using gossip_patient, gossip_answers.
    { apply did_hear; auto using arrived_shown. }
    destruct (le_lt_dec nR i) as [Rd|Wi]; [rewrite idle_hears by (now apply Ro); eauto|].
    dispatch. unfold hear_ordered, hear in *. rewrite Nat.eqb_refl in *.
    destruct (_ || _); eauto. apply good_ordering; auto. intros _. eauto.
  - apply Causal; unfold on_pull; destruct (vleb _ _ _); auto using did_does, did_send; now left.
  - destruct (Nat.ltb_spec i nR); [apply good_consensus; auto; now apply (S_votes w s K j)|].
    dispatch. unfold on_consensus. change (rm_of (begin m)) with (core (causal m)).
    rewrite Up. eauto.
  - apply Causal; unfold on_gossip_timer; destruct (has_reason _ _ _); auto using did_does, did_gossip;
      now left.
  - destruct (Nat.ltb_spec i nR) as [|Rd]; [now apply good_timer|].
    rewrite (proj2 (passive_reacts C m ConsensusTimer (Ro Rd) Up)); eauto.
  - destruct (did_restart i New s Hi C _ D0) as (s' & E & D). exists s'.
    apply (votes_later s s' I E) in V as []. now constructor.
Qed.

Lemma is_after_reaction i C x New m0 s' : replica i -> Ok i New s m0 (react C (node w i) x) s' ->
  Is (after C w i x) s'.
Proof.
  intros Hi [[[I' E R H O [Rq Qs] _] Fx Sn W] [Pa _] V N]. pose proof (S_inv w s K) as I.
  constructor; cbn [after node history issued asked outputs consensus_messages]; auto.
  - intros j Hj. destruct (S_runs w s K j Hj) as [A B D G Vj Ro]. destruct (Nat.eqb_spec j i) as [->|Nj].
    + constructor; auto; [now rewrite Qs|]. intros Rd. apply passive_reacts; auto.
      fold (data w i). rewrite (L_me _ _ _ _ (is_log i Hi)). now apply Nat.ltb_ge.
    + constructor; auto; [now rewrite (proj1 (O j Nj))|now rewrite Qs|now apply (votes_later s)].
  - intros j Hj. destruct (Nat.eqb_spec j i) as [->|Nj]; [rewrite H|rewrite (proj2 (O j Nj))];
      now rewrite (S_hist w s K).
  - rewrite Rq. apply K.
  - rewrite Qs. apply K.
  - intros o Ho. apply in_app_or in Ho as [Ho|Ho]; auto. apply (shown_later s); auto. now apply K.
  - intros j y Hy. apply in_app_or in Hy as [Hy|Hy].
    + apply in_map_iff in Hy as ([k n] & [= _ <-] & Hn). eauto.
    + apply (note_later s); auto. now apply (S_votes w s K j).
Qed.

Lemma is_after_clients l qs : incl (issued w) l -> incl (asked w) qs ->
  (forall q q', In q l -> In q' l -> q_cid q = q_cid q' -> q = q') ->
  exists s', Is (mkworld (node w) (history w) l qs (outputs w) (consensus_messages w)) s' /\ ext s s'.
Proof.
  intros L Q N. rewrite <- (S_reqs w s K) in L. rewrite <- (S_queries w s K) in Q.
  set (s' := mkst (rms s) (hist s) (acc s) l qs). pose proof (S_inv w s K) as I.
  assert (E : ext s s') by (constructor; simpl; auto using incl_refl, vle_refl).
  pose proof (shared_later s s' I E eq_refl N) as G. exists s'. split; auto. constructor; auto; try apply K.
  - split; auto. intros i. now apply (own_stays s s').
  - intros i Hi. destruct (S_runs w s K i Hi). constructor; auto; [eapply incl_tran; eauto|].
    now apply (votes_later s).
  - intros o Ho. apply (shown_later s); auto. now apply K.
  - intros j x Hx. apply (note_later s); auto. now apply (S_votes w s K j).
Qed.

Lemma handled z i C x : Voted full w z -> replica i -> proper C -> arrives w x -> exists z' New s',
  Voted full (after C w i x) z' /\ Ok i New s (pending (node w i) x) (react C (node w i) x) s' /\
  (votes_for z (valid s') -> votes_for z' (valid s')).
Proof.
  intros V Hi HC Hx. destruct (voted_after C w z i x V Hi HC Hx) as (z' & V' & El & Vo).
  { intros g r -> Hr. apply recorded_iff. now apply (arrived_shown g Hx). }
  destruct (reacts_ok i C x (elected z') Hi HC Hx) as (s' & K').
  - intros r [Hr|[O|Hr]].
    + apply recorded_iff in Hr as (j & _ & Hr). now apply El, (has_elected w z j).
    + intros X. destruct Hi. congruence.
    + apply (has_elected _ z' i r V'). unfold has, data. cbn [after node history]. rewrite Nat.eqb_refl.
      destruct Hr; [left; apply in_or_app|]; auto.
  - intros y r Ey Er O [Oy Co].
    apply (elect_one SEQ (voters full) place z'); auto; [|apply Ey; congruence|tauto].
    now apply (voted_inv _ _ V').
  - exists z', (elected z'), s'. splits; auto. intros A. apply (Vo _ A), K'.
Qed.

Lemma is_next z w' : Voted full w z -> transition w w' -> exists z' s',
  Voted full w' z' /\ (Is w' s' /\ ext s s') /\ (votes_for z (valid s') -> votes_for z' (valid s')).
Proof.
  pose proof (G_names s K) as N. rewrite (S_reqs w s K) in N. intros V [q Hq|c prev|i C x Hi HC Hx].
  - destruct (is_after_clients (q :: issued w) (asked w)) as (s' & X); eauto 6 using incl_refl, incl_tl.
    intros a b [<-|Ha] [<-|Hb] E; auto; destruct Hq; [rewrite E|rewrite <- E]; now apply in_map.
  - destruct (is_after_clients (issued w) ((c, prev) :: asked w)) as (s' & X); eauto 6 using incl_refl, incl_tl.
  - destruct (handled z i C x V Hi HC Hx) as (z' & New & s' & V' & K' & Vo). exists z', s'.
    splits; [auto|eapply is_after_reaction; eauto|apply K'|auto].
Qed.
End Facts.

Lemma is_initial : Is empty (mkst rm0 (fun _ => []) [] [] []).
Proof.
  set (s := mkst _ _ _ _ _). assert (G : Shared s) by now constructor.
  constructor; auto; try easy. split; auto. intros i Hi. constructor; try easy.
  - constructor; simpl; try tauto; auto using NoDup_nil, Gen_nil, vle_refl, incl_refl; now intros [].
  - intros o n _. simpl. rewrite get_nil. lia.
  - intros [|k] _; now apply knows_nil.
Qed.

Lemma reachable_valid w : reachable w -> exists z s, Voted full w z /\ Is w s /\ votes_for z (valid s).
Proof.
  induction 1 as [|w w' _ (z & s & V & K & A) H].
  - eexists. eexists. splits; [apply is_empty|apply is_initial|easy].
  - destruct (is_next w s K z w' V H) as (z' & s' & V' & [K' E] & Vo).
    apply (votes_for_later z s s' K E) in A. eauto 6.
Qed.
Lemma reachable_is w : reachable w -> exists z s, Voted full w z /\ Is w s.
Proof. intros (z & s & V & K & _)%reachable_valid. eauto. Qed.

(** ** Safety *)
Lemma result_replay h : forall ex (v : Val), result ex v h = replay ex v h.
Proof.
  induction h as [|r h IH]; intros ex v; [reflexivity|]. cbn [result replay].
  change (existsb _ ex) with (memc (r_cid r) ex). now rewrite !IH.
Qed.

(** Two lists that are numbered alike, and agree on each number, agree before a common element. *)
Lemma same_before {A} (f : A -> nat) r b d a : forall c n k m,
  map f (a ++ r :: b) = seq n k -> map f (c ++ r :: d) = seq n m ->
  (forall x y, In x a -> In y c -> f x = f y -> x = y) -> a = c.
Proof.
  assert (Lt : forall a b n k, map f (a ++ r :: b) = seq (S n) k -> n < f r).
  { intros u v n k E. apply (in_seq k (S n)). rewrite <- E. apply in_map, in_elt. }
  induction a as [|x a IH]; intros [|y c] n [|k] [|m]; try easy; simpl; intros [= X Ea] [= Y Ec] U.
  - apply Lt in Ec. lia.
  - apply Lt in Ea. lia.
  - f_equal; [apply U; auto; congruence|apply (IH _ _ _ _ Ea Ec); auto].
Qed.

Section Safe.
Variables (w : world) (s : st).
Hypothesis K : Is w s.

Lemma explained h v t : v = replay [] v0 h -> NoDup h -> ordered (acc s) h ->
  (forall r, In r h <-> In r (acc s) /\ vle (r_ts r) t) -> explains w h v t.
Proof.
  intros V N O M. split; [now rewrite result_replay|]. split; [split; auto|].
  - intros l1 u l2 d E Hd. apply (O l1 u l2 E). now apply (recorded_iff w s K).
  - intros r. rewrite (recorded_iff w s K). apply M.
Qed.
Lemma snapshot_explained v t : snapshot s v t -> exists h, explains w h v t.
Proof. intros (_ & _ & h & V & N & O & _ & M). exists h. now apply explained. Qed.

Lemma value_explained i : replica i -> explains w (history w i) (val (data w i)) (vts (data w i)).
Proof.
  intros Hi. pose proof (is_log w s K i Hi) as L. apply explained; try apply L.
  - rewrite <- (S_hist w s K i Hi). apply history_once; auto. apply K.
  - apply (hist_is_downset _ _ (G_wf s K) _ _ L), (S_runs w s K i Hi).
Qed.

Lemma forced_elected z h r : Voted full w z -> incl h (acc s) -> In r (forced h) -> elect (voters full) z r.
Proof.
  intros V A [(j & _ & H)%A%(recorded_iff w s K) O%Nat.eqb_eq]%filter_In. now apply (has_elected w z j).
Qed.

(** A forced record is part of a chosen proposal, so the records before it there have their positions too. *)
Lemma record_requested z r : Voted full w z -> votes_for z (valid s) -> In r (acc s) ->
  exists q, In q (issued w) /\ q_cid q = r_cid r /\
  if is_forced (q_op q)
  then r_org r = SEQ /\ exists h v t earlier, explains w h v t /\
    r_op r = decide v (map r_op earlier) (q_op q) /\ within (q_prev q) t /\ within t (r_prev r) /\
    forall i l1 l2, replica i -> forced (history w i) = l1 ++ r :: l2 -> l1 = forced h ++ earlier
  else r_org r <> SEQ /\ q_prev q = r_prev r /\ q_op q = r_op r.
Proof.
  intros V Vo Hr. pose proof (voted_inv w z V) as I. rewrite <- (S_reqs w s K).
  destruct (G_requested s K r Hr) as (q0 & Hq0 & E0 & _ & X).
  destruct (is_forced (q_op q0)) eqn:F0; [|exists q0; now rewrite F0].
  assert (O : r_org r = SEQ) by now destruct X as (? & ? & ? & ? & _ & _ & _ & ->).
  apply (recorded_iff w s K) in Hr as (j & _ & Hr).
  destruct (has_elected w z j r V Hr O) as (b & p & Hp & Ch & (e & rest & E)%in_split).
  assert (Vp : valid s p).
  { destruct Ch as (l & M & A), (quorums_intersect SEQ _ place l l M M) as (k & (p' & Hp' & Vp)%A%Vo & _).
    now rewrite (I_one _ _ _ I b p p'). }
  destruct Vp as (v & t & l & limit & (_ & _ & h & Ev & N & Or & T & M) & Q & Ep & _).
  pose proof E as Er. rewrite Ep in Er. apply decided_after in Er as (q & [[Hq Fq] L]%Q & Er).
  exists q. rewrite Fq. splits; auto; [now rewrite Er|]. exists h, v, t, e.
  splits; [now apply explained|now rewrite Er|exact L| |].
  - rewrite Er. intros k Hk. change (get t k <= get (vset nR t SEQ (get t SEQ + length e)) k).
    rewrite get_vset by assumption. destruct (Nat.eqb_spec k SEQ) as [->|]; lia.
  - intros i l1 l2 Hi Eh. rewrite <- (S_hist w s K i Hi) in Eh. eapply (same_before r_seq r l2 rest).
    + rewrite <- Eh. exact (history_turns s i place K Hi).
    + rewrite <- app_assoc, <- E, map_app, Ep, decided_positions by assumption.
      change (map r_seq (forced h)) with (turns SEQ h). rewrite T. symmetry. apply seq_app.
    + intros x y Hx Hy Sq. apply (elect_one SEQ _ place z x y I); auto.
      * apply (forced_elected z _ x V (hist_acc s i K Hi)). rewrite Eh. auto using in_or_app.
      * apply in_app_or in Hy as [Hy|Hy]; [apply (forced_elected z h); auto; now intros u []%M|].
        exists b, p. splits; auto. rewrite E. auto using in_or_app.
Qed.

Lemma not_finished i c : replica i -> ~ acknowledged w c -> finished (data w i) c = false.
Proof.
  intros Hi N. apply not_true_is_false. intros X. apply Nat.ltb_lt in X. apply N.
  destruct (O_finished _ _ _ _ (is_own w s K i Hi) c X) as (r & Hr & A).
  destruct (G_requested s K r Hr) as (q & Hq & Ec & Ea & _). exists q. now rewrite Ec, Ea, <- (S_reqs w s K).
Qed.

Lemma may_record i prev : writable i -> within prev (vts (data w i)) ->
  updatable (me (data w i)) = true /\
    (get prev (me (data w i)) <=? get (rts (data w i)) (me (data w i))) = true.
Proof.
  intros Wi L. pose proof (is_log w s K i (writable_replica i Wi)) as Li. rewrite (L_me _ _ _ _ Li).
  split; [apply Nat.ltb_lt, Wi|]. apply Nat.leb_le, (vle_trans nR _ _ _ L (L_vr _ _ _ _ Li)), Wi.
Qed.

Lemma one_sequence z i j : Voted full w z -> exists l,
  forced (history w i) = forced (history w j) ++ l \/ forced (history w j) = forced (history w i) ++ l.
Proof.
  intros V. pose proof (same_sequence SEQ _ place z (Is_reach _ _ _ _ _ V) i j) as X.
  unfold Consensus.forced in X.
  destruct (Is_at _ _ _ _ _ V i) as (_ & Ei & _), (Is_at _ _ _ _ _ V j) as (_ & Ej & _).
  now rewrite Ei, Ej in X.
Qed.

Lemma same_forced (h1 h2 : list (@urec Op)) l : NoDup h1 -> incl h1 h2 -> forced h1 = forced h2 ++ l ->
  forced h1 = forced h2.
Proof.
  intros N S E. destruct l as [|r l]; [now rewrite app_nil_r in E|exfalso].
  assert (N1 : NoDup (forced h1)) by now apply NoDup_filter. rewrite E in N1. apply NoDup_remove_2 in N1.
  assert (Hr : In r (forced h1)) by (rewrite E; apply in_elt). apply filter_In in Hr as [Hr O].
  apply N1, in_or_app. left. apply filter_In. auto.
Qed.

(** A replica forgets an update only after each writable replica has a record that acknowledges it. *)
Lemma forgotten_is_finished i k r : replica i -> writable k -> In r (history w i) ->
  ~ In (r_cid r) (keys (data w i)) -> finished (data w k) (r_cid r) = true.
Proof.
  intros Hi Wk Hr Forgotten. pose proof (writable_replica k Wk) as Hk.
  destruct (O_forgot _ _ _ _ (is_own w s K i Hi) r Hr Forgotten) as [(a & Ha & [Client Later] & Everywhere) _].
  apply Nat.ltb_lt. rewrite <- Client. eapply Nat.lt_le_trans; [exact Later|].
  apply (L_fin _ _ _ _ (is_log w s K k Hk)), in_or_app, (has_iff w s K k a Hk).
  rewrite <- (is_data w s K k Hk). auto.
Qed.

Lemma had_is_known i r : writable i -> has w i r -> known (data w i) (r_cid r) = true.
Proof.
  intros Wi Hr. unfold known. rewrite !orb_true_iff. destruct Hr as [Applied|Blocked].
  - left. destruct (memc (r_cid r) (map fst (exec (data w i)))) eqn:InTable; [now right|left].
    apply (forgotten_is_finished i); auto using writable_replica. intros X%memc_spec. unfold keys in X. congruence.
  - right. apply existsb_exists. exists r. split; auto. now apply ceqb_spec.
Qed.

Lemma refusal_permitted i C x c why : replica i -> In (ORefuse c why) (output C w i x) -> may_refuse C w i x c why.
Proof.
  intros Hi. pose proof (L_me _ _ _ _ (is_log w s K i Hi)) as Me.
  assert (Unrecorded : i < nR -> known (data w i) c = false -> forall r, has w i r -> r_cid r <> c).
  { intros Lt Unknown r Hr <-. rewrite had_is_known in Unknown; auto; [easy|]. split; [exact Lt|apply Hi]. }
  unfold output, may_refuse, waits. unfold data in *. dispatch. destruct x as [q|d prev|g|j t|j y|j| |].
  - destruct (is_forced (q_op q)); cbn [handle on_causal base];
      [intros (E & Unknown & Reason)%forced_refuses|intros (E & Unknown & Reason)%update_refuses];
      rewrite Me in Reason; destruct why; intuition.
  - now intros (E & -> & Reason)%query_refuses.
  - now intros []%gossip_refuses_nothing.
  - now intros []%(proj1 (proj2 (others_refuse_nothing C _ c why))).
  - now intros []%consensus_refuses_nothing.
  - now intros []%(proj2 (proj2 (others_refuse_nothing C _ c why))).
  - now intros []%timer_refuses_nothing.
  - easy.
Qed.

(** Garbage collection of the executed operation table is safe: a forgotten update has no further record to apply here,
    and no replica records it again. *)
Lemma egc_safe i r : replica i -> In r (history w i) -> ~ In (r_cid r) (map fst (exec (data w i))) ->
  (forall r', recorded w r' -> r_cid r' = r_cid r -> In r' (history w i)) /\
  forall k C q, writable k -> q_cid q = r_cid r -> next_state (react C (node w k) (Update q)) = node w k.
Proof.
  intros Hi Hr N. pose proof (recorded_iff w s K) as Sw.
  split; [intros x Hx; now apply (O_forgot _ _ _ _ (is_own w s K i Hi) r Hr N), Sw|]. intros k C q Wk E.
  pose proof (forgotten_is_finished i k r Hi Wk Hr N) as Fi. rewrite <- E in Fi.
  dispatch. unfold data in Fi. destruct (is_forced (q_op q)); cbn [handle];
    unfold on_forced, on_causal, on_update, known, rm_of, core_of; cbn [begin base start now]; rewrite Fi;
    now destruct (node w k).
Qed.

Lemma is_safe z : Voted full w z -> votes_for z (valid s) -> safe w.
Proof.
  intros V Vo. pose proof (recorded_iff w s K) as Sw. pose proof (S_inv w s K) as I. constructor.
  - intros e e' r _ T L Hr Lr. pose proof (vle_trans nR _ _ _ Lr L) as X. destruct e' as [q|c t|c prev v t];
      simpl in *; auto.
    + intros i l1 u l2 Hi E Ec. destruct (value_explained i Hi) as (_ & [_ Ca] & _).
      apply (Ca l1 u l2 r E Hr).
      destruct (record_requested z u V Vo) as (p & Hp & Ep & Y);
        [apply (history_acc w s K i u Hi); rewrite E; apply in_elt|].
      rewrite (G_names s I p q) in Y by (rewrite ?(S_reqs w s K); congruence). apply (vle_trans nR _ _ _ X).
      destruct (is_forced (q_op q)); [|destruct Y as (_ & -> & _); apply vle_refl].
      destruct Y as (_ & h & v & t & l & _ & _ & A & B & _). exact (vle_trans nR _ _ _ A B).
    + destruct T as [Ho Hp]. destruct (S_outputs w s K _ Ho) as ((p & Q & Lp) & _).
      rewrite (S_queries w s K) in Q. rewrite (Hp p Q) in Lp. exact (vle_trans nR _ _ _ X Lp).
  - intros c v t Ho. destruct (S_outputs w s K _ Ho) as (Q & Sn). rewrite (S_queries w s K) in Q.
    split; [exact Q|now apply snapshot_explained].
  - intros c t Ho. destruct (S_outputs w s K _ Ho) as (_ & r & Hr & X). exists r. now rewrite Sw.
  - intros i C q Wi Fq N L. unfold output. dispatch. rewrite Fq. cbn [handle on_causal base].
    set (D := asking _ _ _). pose proof (writable_replica i Wi) as Hi.
    destruct (update_is_answered D _ q (not_finished i _ Hi N)) as [|(why & X)]; auto.
    apply update_refuses in X as (_ & _ & X). destruct (may_record i _ Wi L) as [A B]. apply Nat.ltb_lt in A.
    apply Nat.leb_le in B. unfold data in *. destruct why; [lia|lia|now destruct X as (_ & [] & _)].
  - intros i C q Hi Fq N. unfold output. dispatch. rewrite Fq. now apply update_is_answered, not_finished.
  - intros i C c prev _ L. unfold output. dispatch.
    unfold on_query_message, answer, on_query.
    rewrite (proj2 (vleb_spec _ _ _) L : vleb _ _ (vts (core_of (start _))) = _). simpl. eauto.
  - intros i C c prev _. unfold waits, output. cbn [after node]. rewrite Nat.eqb_refl. apply query_is_answered.
  - intros i c prev Hi W. split.
    + intros L. apply (R_patient _ _ _ (S_runs w s K i Hi)) in W. unfold on_query in W.
      apply (vleb_spec nR) in L. unfold data in L. now rewrite L in W.
    + intros C x HC Hx. destruct (handled w s K z i C x V Hi HC Hx) as (_ & New & s' & _ & [_ [_ A] _ _ _] & _).
      unfold waits, output. cbn [after node]. rewrite Nat.eqb_refl.
      destruct x as [|d p| | | | | |]; auto; try (right; right; exact (A c prev W)).
      destruct (ceqb d c) eqn:E; [apply ceqb_spec in E as ->; eauto|]. right; right; left.
      apply query_answers; auto. intros ->. now rewrite (proj2 (ceqb_spec d d)) in E.
  - exact refusal_permitted.
  - exact value_explained.
  - intros r Hr. now apply (record_requested z), Sw.
  - intros i j _ _. now apply (one_sequence z).
  - intros r r' Hr Hr' O E. symmetry. apply (one_record s); auto; try (now apply Sw). apply I.
  - intros Law i j Hi Hj A B. destruct (value_explained i Hi) as (-> & Ci & Mi).
    destruct (value_explained j Hj) as (-> & Cj & Mj).
    assert (M : forall r, In r (history w i) <-> In r (history w j)).
    { intros r. rewrite Mi, Mj. split; intros [X Y]; split; auto; eapply (vle_trans nR); eauto. }
    apply Law; auto; [intros r Hr; now apply Mi|].
    destruct (one_sequence z i j V) as (l & [E|E]); [|symmetry]; apply (same_forced _ _ l); auto;
      try apply Ci; try apply Cj; intros r; apply M.
  - intros i j r Hi Hj M Hr N. pose proof (history_acc w s K i r Hi Hr) as Ha. apply (has_iff w s K j r Hj).
    split; auto. destruct (L_log _ _ _ _ (is_log w s K i Hi) r Hr) as [|G]; [easy|]. revert G.
    apply counts_le; [now apply I|]. rewrite <- (is_data w s K j Hj).
    now apply (O_gone _ _ _ _ (is_own w s K i Hi)).
  - exact egc_safe.
Qed.
End Safe.

Theorem forced_safety w : reachable w -> safe w.
Proof. intros (z & s & V & K & Vo)%reachable_valid. exact (is_safe w s K z V Vo). Qed.

(** The records of a reachable world are well formed, and those of one update differ only in their origin and number.
    Proofs about particular services need both facts. *)
Theorem records_are_regular w : reachable w -> exists all, (forall r, In r all <-> recorded w r) /\
  (forall r, In r all -> WF r) /\
  forall r r', In r all -> In r' all -> r_cid r = r_cid r' -> r_op r = r_op r' /\ r_prev r = r_prev r'.
Proof.
  intros (_ & s & _ & K)%reachable_is. exists (acc s). splits; [intros r; symmetry; now apply recorded_iff|apply K|].
  intros r r' Hr Hr' E. destruct (G_requested s K r Hr) as (q & Hq & Eq & _ & A).
  destruct (G_requested s K r' Hr') as (q' & Hq' & Eq' & _ & B). rewrite (G_names s K q' q) in B by congruence.
  destruct (is_forced (q_op q)); [|intuition congruence].
  rewrite (one_record s r r' K); auto. now destruct B as (? & ? & ? & ? & _ & _ & _ & ->).
Qed.

(** The paper compares dependencies with the replica timestamp, and the textbook with the value timestamp. For causal
    updates of honest clients, both tests agree between the steps of a replica. *)
Theorem replica_test_is_value_test w i q : reachable w -> honest w ->
  (forall p, In p (issued w) -> is_forced (q_op p) = false) -> replica i -> In q (issued w) ->
  within (q_prev q) (rts (data w i)) -> within (q_prev q) (vts (data w i)).
Proof.
  intros (_ & s & _ & K)%reachable_is Honest Causal Hi.
  induction q as [q IH] using (induction_ltof1 _ (fun q : req => vsum nR (q_prev q))). intros Hq Received k Hk.
  (* An honest client has this entry from a record [d] that lies within its dependencies. *)
  destruct (Honest q k Hq Hk) as [->|(t & c & Sent & Merged & <-)]; [lia|].
  assert (G : Gen (acc s) t) by (destruct Sent as [X|(v & X)]; apply (S_outputs w s K _ X)).
  fold (get t k). destruct (G k Hk) as [->|(d & Hd & Within & <-)]; [lia|].
  pose proof (vle_trans _ _ _ _ Within Merged) as Before. pose proof (G_wf s K d Hd) as Wf.
  pose proof (vle_trans _ _ _ _ Before Received) as Counted. apply (L_hv _ _ _ _ (is_log w s K i Hi)); auto.
  destruct (proj2 (has_iff w s K i d Hi) (conj Hd (Counted _ (proj1 Wf)))) as [|Blocked]; auto.
  (* The replica has [d]. It cannot be blocked, because its smaller dependencies are applied by induction. *)
  destruct (R_stable _ _ _ (S_runs w s K i Hi) d Blocked). destruct (G_requested s K d Hd) as (p & Hp & _ & _ & Same).
  rewrite (S_reqs w s K) in Hp. rewrite (Causal p Hp) in Same. destruct Same as (_ & Prev & _).
  rewrite <- Prev. apply IH; auto; unfold ltof; rewrite Prev.
  - eapply Nat.lt_le_trans; [now apply WF_lt|now apply vsum_mono].
  - exact (vle_trans _ _ _ _ (WF_prev_ts d Wf) Counted).
Qed.
End ForcedSafety.
