(** Proves two parts of [Claim]: the replicas converge if gossip is fair and no more records are created, and such
    a run starts from every reachable state. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts Replies HandlerEffects Consensus
  ForcedHandlers ConsensusRefinement Claim ForcedInvariant ForcedPreservation ForcedSafety.

Lemma eventually_all (Q : nat -> nat -> Prop) n :
  (forall k, k < n -> exists t0, forall t, t0 <= t -> Q k t) ->
  exists t0, forall t, t0 <= t -> forall k, k < n -> Q k t.
Proof.
  induction n as [|n IH]; intros H; [exists 0; intros; lia|].
  destruct IH as [t1 H1]; [intros; apply H; lia|]. destruct (H n) as [t2 H2]; [lia|].
  exists (Nat.max t1 t2). intros t Ht k Hk. destruct (Nat.eq_dec k n) as [->|]; [apply H2|apply H1]; lia.
Qed.

Section ForcedConvergence.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation st := (@st Op Val).
Notation world := (@world Op Val).
Notation owork := (@owork Op Val).
Hypothesis place : SEQ < nR.

(** ** Consensus takes no record away *)
Definition grows (f : owork -> owork) : Prop :=
  forall v w, vle v (rts (rm_of w)) -> vle v (rts (rm_of (f w))).

Lemma recorded_counts C v l (b : @work Op Val) :
  rts (core_of (drop_needless_receipts C (answer_waiting (do_collect C (do_commit (CLog v l) b))))) = v.
Proof.
  change (rts (core_of (answer_waiting (do_collect C (do_commit (CLog v l) b)))) = v).
  rewrite (proj1 (still_answer _)), (proj1 (collect_keeps _ _)), (proj1 (commit_keeps _ _)). apply commit_log.
Qed.

Lemma record_grows C next : grows next -> grows (record_with SEQ C next).
Proof.
  intros G v w L. apply G. destruct (accepted _) as [[b p]|]; auto. unfold choose.
  destruct (filter _ p); auto. unfold rm_of at 1. cbn [with_base base]. rewrite recorded_counts.
  intros k Hk. specialize (L k Hk). rewrite get_vset by assumption. unfold held.
  destruct (Nat.eqb_spec k SEQ) as [->|]; lia.
Qed.

Lemma continue_grows C next : grows next -> grows (continue_with SEQ decide (batch_max C) C next).
Proof.
  intros G. assert (Pr : forall n p, grows (propose C next n p)).
  { intros n p v w L. unfold propose, choose_if_accepted. simpl. destruct (is_quorum _ _); auto. }
  assert (Nx : grows (propose_next SEQ decide (batch_max C) C next)).
  { intros v w L. unfold propose_next. destruct (role _) as [| |n [p|] l]; auto. destruct (negb _); auto.
    destruct (decide_all _ _ _ _ _); auto. now apply Pr. }
  assert (Ld : grows (lead_if_joined SEQ decide (batch_max C) C next)).
  { intros v w L. unfold lead_if_joined. destruct (role _); auto. destruct (negb _); auto.
    destruct (unfinished _ _ _) as [[j p]|]; [|now apply Nx]. destruct (vleb _ _ _); [now apply Pr|].
    unfold pull_from. now destruct (_ =? _). }
  intros v w L. apply Nx, Ld. assert (A : rm_of (answer_wanted w) = rm_of w).
  { unfold answer_wanted, rm_of at 1. cbn [with_wanted base]. generalize (timestamp_of (rm_of w)). intros ts.
    generalize (filter (fun x => known (rm_of w) (fst x) && snd (snd x)) (wanted_ w)). clear. intros l.
    revert w. induction l as [|x l IH]; simpl; intros w; auto. rewrite IH. apply still_reply. }
  rewrite <- A in L. destruct (offered_ _); auto. unfold rm_of. now rewrite (proj1 (still_proposal _ _)).
Qed.

Lemma ordering_grows C : grows (continue_ordering SEQ decide (batch_max C) C).
Proof.
  intros v w. unfold continue_ordering. generalize (2 + length (wanted_ w)). intros n. revert v w.
  induction n as [|n IH]; [auto|]. now apply continue_grows, record_grows.
Qed.

Lemma gossip_brings C m g : lost (causal m) g = false ->
  vle (fst (take (g_ts g) (rts (core (causal m))) (g_log g))) (rts (rm_of (react C m (Gossip g)))).
Proof.
  intros L. dispatch. unfold hear_ordered, hear. rewrite Nat.eqb_refl.
  rewrite <- (proj1 (gossip_does C _ g L)). destruct (_ || _); [|apply ordering_grows]; apply vle_refl.
Qed.

(** ** Later worlds *)
Record precedes (w w' : world) : Prop := {
  P_told : incl (outputs w) (outputs w');
  P_rts : forall i, replica i -> vle (rts (data w i)) (rts (data w' i));
  P_vts : forall i, replica i -> vle (vts (data w i)) (vts (data w' i));
  P_records : forall r, recorded w r -> recorded w' r }.

Lemma precedes_refl w : precedes w w.
Proof. constructor; auto using incl_refl, vle_refl. Qed.
Lemma precedes_trans a b c : precedes a b -> precedes b c -> precedes a c.
Proof. intros [] []. constructor; eauto using incl_tran, vle_trans. Qed.
Lemma transition_precedes w w' : reachable w -> transition w w' -> precedes w w'.
Proof.
  intros Hw H. destruct (reachable_is place w Hw) as (z & s & V & K).
  destruct (is_next place w s K z w' V H) as (_ & s' & _ & [K' E] & _). constructor.
  - destruct H; simpl; auto using incl_refl, incl_appr.
  - intros i Hi. rewrite <- (is_data w s K), <- (is_data w' s' K') by assumption. apply E.
  - intros i Hi. rewrite <- (is_data w s K), <- (is_data w' s' K') by assumption. apply E.
  - intros r. rewrite (recorded_iff w s K), (recorded_iff w' s' K'). apply E.
Qed.

(** ** One world *)
Section World.
Variables (w : world) (s : st).
Hypothesis K : Is w s.

Lemma origin_has_most i j : replica i -> writable j -> get (rts (data w i)) j <= get (rts (data w j)) j.
Proof.
  intros Hi Wj. destruct (get (rts (data w i)) j) as [|n] eqn:E; [lia|].
  destruct (O_count _ _ _ _ (is_own w s K i Hi) j (S n)) as (r & Hr & <- & <-); [apply Wj|lia|].
  rewrite <- (is_data w s K) by now apply writable_replica. apply own_records; auto; [apply K|apply Wj].
Qed.

Lemma peer_has_known i j : replica i -> replica j -> vle (tget (data w i) j) (rts (data w j)).
Proof. intros Hi Hj. rewrite <- (is_data w s K j Hj). now apply (O_table _ _ _ _ (is_own w s K i Hi)). Qed.

(** Gossip has each record that its receiver lacks. *)
Lemma gossip_has i j o n : writable i -> replica j -> o < nR ->
  get (rts (data w j)) o < n <= get (rts (data w i)) o ->
  exists r, In r (beyond (data w i) (tget (data w i) j)) /\ r_org r = o /\ r_seq r = n.
Proof.
  intros Wi Hj Ho Hn. pose proof (writable_replica i Wi) as Hi. pose proof (is_own w s K i Hi) as O.
  destruct (O_count _ _ _ _ O o n Ho) as (r & Hr & Eo & En); [lia|].
  pose proof (proj1 (O_gone _ _ _ _ O j Hj (or_introl (proj1 Wi))) o Ho) as G.
  rewrite (is_data w s K j Hj) in G.
  pose proof (peer_has_known i j Hi Hj o Ho) as T. assert (U : In r (unconfirmed (data w i))).
  { apply filter_In. rewrite Nat.ltb_lt, in_app_iff, Eo, En. split; [|lia].
    destruct (proj2 (has_iff w s K i r Hi)) as [H|H]; auto; [split; auto; unfold counts; rewrite Eo; lia|].
    destruct (L_log _ _ _ _ (O_log _ _ _ _ O) r H) as [|X]; auto. rewrite Eo in X. lia. }
  destruct (find (fun r => (r_org r =? o) && (r_seq r =? n)) (unconfirmed (data w i))) as [x|] eqn:X.
  2:{ apply (find_none _ _ X) in U. now rewrite Eo, En, !Nat.eqb_refl in U. }
  exists x. split; [|apply find_some in X as [_ X]; now rewrite andb_true_iff, !Nat.eqb_eq in X].
  apply in_flat_map. exists o. split; [apply in_seq; lia|]. apply in_flat_map. exists n.
  split; [apply in_seq; lia|]. rewrite X. now left.
Qed.

Hypothesis complete : forall i r, replica i -> In r (acc s) -> has w i r.

Lemma applied_if_stable i r :
  replica i -> In r (acc s) -> vle (r_prev r) (vts (data w i)) -> In r (history w i).
Proof.
  intros Hi Hr L. destruct (complete i r Hi Hr) as [|H]; auto.
  now destruct (R_stable _ _ _ (S_runs w s K i Hi) r H).
Qed.

Lemma equal_timestamps i j : replica i -> replica j -> vle (vts (data w i)) (vts (data w j)).
Proof.
  intros Hi Hj. pose proof (is_log w s K i Hi) as L.
  assert (G : forall l v, incl l (history w j) -> Gen l v -> vle v (vts (data w j))).
  { intros l v Hl Gv k Hk. destruct (Gv k Hk) as [->|(r & Hr & _ & <-)]; [lia|].
    now apply (L_hv _ _ _ _ (is_log w s K j Hj) r (Hl r Hr)). }
  enough (X : forall l1 l2, history w i = l1 ++ l2 -> incl l1 (history w j)).
  { apply (G (history w i)); [apply (X _ []); now rewrite app_nil_r|apply L]. }
  induction l1 as [|r l1 IH] using rev_ind; intros l2 E; [easy|]. rewrite <- app_assoc in E.
  apply incl_app; [eauto|]. intros x [<-|[]]. destruct (L_past _ _ _ _ L l1 r l2 E) as (v & Gv & Lv).
  apply applied_if_stable; eauto using vle_trans. apply (history_acc w s K i r Hi). rewrite E. apply in_elt.
Qed.

Lemma forced_applied i : replica i -> forall r, In r (acc s) -> r_org r = SEQ -> In r (history w i).
Proof.
  intros Hi r. induction r as [r IH] using (induction_ltof1 _ (@r_seq Op)). unfold ltof in IH. intros Hr O.
  apply applied_if_stable; auto. destruct (G_requested s K r Hr) as (q & _ & _ & _ & X).
  destruct (is_forced (q_op q)); [|tauto]. destruct X as (v & t & l & n & ((j & Hj & L) & _) & _ & _ & E).
  assert (Sq : r_seq r = S n) by (rewrite E; now apply get_vset_eq).
  rewrite E. intros k Hk. simpl. rewrite get_vset by assumption. destruct (Nat.eqb_spec k SEQ) as [->|].
  2:{ rewrite (is_data w s K j Hj) in L. now apply (vle_trans _ _ _ _ L (equal_timestamps j i Hj Hi)). }
  destruct n as [|n]; [lia|]. destruct (proj1 (has_iff w s K i r Hi) (complete i r Hi Hr)) as [_ C].
  unfold counts in C. rewrite O in C.
  destruct (O_count _ _ _ _ (is_own w s K i Hi) SEQ (S n)) as (x & Hx & Ox & Sx); [auto|lia|].
  rewrite <- Sx. unfold r_seq. rewrite Ox. apply (L_hv _ _ _ _ (is_log w s K i Hi)); auto. apply IH; auto.
  lia.
Qed.

Lemma honest_applied i : replica i -> honest w -> forall r, In r (acc s) -> In r (history w i).
Proof.
  intros Hi Ho r. induction r as [r IH] using (induction_ltof1 _ (fun r : urec => vsum nR (r_prev r))).
  unfold ltof in IH. intros Hr. destruct (G_requested s K r Hr) as (q & Hq & _ & _ & X).
  rewrite (S_reqs w s K) in Hq. destruct (is_forced (q_op q)).
  { apply forced_applied; auto. now destruct X as (? & ? & ? & ? & _ & _ & _ & ->). }
  destruct X as (_ & Ep & _).
  apply applied_if_stable; auto. intros k Hk. unfold get at 1. rewrite <- Ep.
  destruct (Ho q k Hq Hk) as [->|(t & c & T & L & <-)]; [lia|]. rewrite Ep in L.
  assert (G : Gen (acc s) t) by (destruct T as [T|(v & T)]; apply (S_outputs w s K _ T)).
  fold (get t k). destruct (G k Hk) as [->|(d & Hd & Ld & <-)]; [lia|].
  apply (L_hv _ _ _ _ (is_log w s K i Hi)); auto. apply IH; auto.
  eapply Nat.lt_le_trans; [now apply WF_lt, (G_wf s K)|]. exact (vsum_mono _ _ _ (vle_trans _ _ _ _ Ld L)).
Qed.

Lemma complete_converged : converged w.
Proof.
  intros i Hi. split; [intros j Hj; now apply equal_timestamps|]. intros r Hr.
  apply (recorded_iff w s K) in Hr. split; auto. intros [O|H]; auto using forced_applied, honest_applied.
Qed.
End World.

(** ** Fair runs converge *)
Section Run.
Variables (run : nat -> world) (t0 : nat).
Hypothesis Hg : is_run run.
Hypothesis Hf : fair run.
Hypothesis Hq : quiet run t0.
Notation counted t i := (rts (data (run t) i)).

Lemma run_reachable t : reachable (run t).
Proof. destruct Hg as [A B]. induction t as [|t IH]; auto. destruct (B t) as [H| ->]; eauto using later. Qed.
Lemma run_is t : exists s, Is (run t) s.
Proof. destruct (reachable_is place _ (run_reachable t)) as (_ & s & _ & K). eauto. Qed.
Lemma run_precedes t t' : t <= t' -> precedes (run t) (run t').
Proof.
  induction 1 as [|t' _ IH]; [apply precedes_refl|]. destruct (proj2 Hg t') as [H| ->]; auto.
  eauto using precedes_trans, transition_precedes, run_reachable.
Qed.
Lemma run_counts t t' i : t <= t' -> replica i -> vle (counted t i) (counted t' i).
Proof. intros H. now apply run_precedes. Qed.

(** A replica accepts the next record that it lacks. *)
Lemma takes_next t i j D g r : replica i -> replica j -> run (S t) = after D (run t) j (Gossip g) ->
  vle (g_ts g) (counted t i) -> (forall x, In x (g_log g) -> recorded (run t) x) -> In r (g_log g) ->
  r_seq r <= get (g_ts g) (r_org r) -> r_seq r = S (get (counted t j) (r_org r)) ->
  vsum nR (counted t j) < vsum nR (counted (S t) j).
Proof.
  intros Hi Hj E L Sw Hr Cl Sq. destruct (run_is t) as (s & K).
  assert (W : forall x, In x (g_log g) -> WF x)
    by (intros x Hx; apply (G_wf s K), (recorded_iff _ s K); auto).
  apply (vsum_lt nR _ _ (r_org r)); [apply run_counts; auto|now apply W|].
  rewrite E. unfold data at 2. cbn [after node]. rewrite Nat.eqb_refl.
  eapply Nat.lt_le_trans; [|apply (gossip_brings D (node (run t) j) g); [|now apply W]].
  - fold (data (run t) j). pose proof (take_next (g_ts g) (g_log g) r (counted t j) W Hr). lia.
  - unfold lost, updatable. fold (data (run t) j). rewrite (L_me _ _ _ _ (is_log _ s K j Hj)).
    destruct (Nat.ltb_spec j nR) as [Wj|]; auto. apply Nat.ltb_ge. rewrite (L j Wj).
    apply (origin_has_most _ s K); auto. split; [auto|apply Hj].
Qed.

(** Infinitely often, replica [j] has all that [i] had, or receives a further record. *)
Lemma gets_on t i j : writable i -> replica j -> exists t1, t <= t1 /\
  (vle (counted t i) (counted t1 j) \/ vsum nR (counted t j) < vsum nR (counted t1 j)).
Proof.
  intros Wi Hj. pose proof (writable_replica i Wi) as Hi.
  destruct (Nat.eq_dec i j) as [->|N]; [exists t; auto using vle_refl|].
  destruct (Hf i j t Wi Hj N) as (t1 & C & Ht & _ & Hp & E & Sent). destruct (run_is t1) as (s & K).
  pose proof (run_counts t t1 i Ht Hi) as Li. cbn zeta in Sent.
  assert (Out : output C (run t1) i (GossipTimer j) = sent (on_gossip_timer C (causal (node (run t1) i)) j))
    by easy.
  unfold on_gossip_timer in Out. destruct (has_reason _ _ _) eqn:R.
  2:{ exists t1. split; auto. left. apply orb_false_iff in R as [_ R]. unfold own_reason in R.
      rewrite (proj2 (existsb_exists _ (partners C))), orb_true_r in R by eauto using Nat.eqb_refl.
      apply negb_false_iff, vleb_spec in R. apply (vle_trans _ _ _ _ Li), (vle_trans _ _ _ _ R).
      eapply vle_trans; [|exact (peer_has_known _ s K i j Hi Hj)]. unfold known_through.
      destruct (relays C); [exact (proj1 (floor_le (tget _) _ _))|apply vle_refl]. }
  destruct Sent as [X|(whole & g & t2 & D & Hw & Ht2 & _ & E2 & Hg2)]; [now rewrite Out in X|].
  assert (Sw : forall x, In x (g_log whole) -> recorded (run t2) x).
  { destruct (run_is t2) as (s2 & K2). intros x Hx. apply (recorded_iff _ s2 K2). revert x Hx.
    apply (S_outputs _ s2 K2 (OGossip whole)), (run_precedes (S t1) t2 Ht2). rewrite E. apply in_or_app.
    now left. }
  rewrite Out in Hw. destruct Hw as [[= Ew]|[]]. assert (Ts : g_ts whole = counted t1 i) by now rewrite <- Ew.
  assert (Lw : vle (g_ts whole) (counted t2 i)) by (rewrite Ts; apply run_counts; auto; lia).
  assert (On : vsum nR (counted t2 j) < vsum nR (counted (S t2) j) -> exists t3, t <= t3 /\
    (vle (counted t i) (counted t3 j) \/ vsum nR (counted t j) < vsum nR (counted t3 j))).
  { exists (S t2). pose proof (vsum_mono _ _ _ (run_counts t t2 j ltac:(lia) Hj)). lia. }
  destruct Hg2 as [->|((_ & Sub & _) & Lg & r & Hr & Cl & Sq)].
  2:{ apply On, (takes_next t2 i j D g r); auto. exact (vle_trans _ _ _ _ Lg Lw). }
  destruct (first_beyond (counted t1 i) (counted t2 j)) as [o|] eqn:B.
  - apply find_some in B as [Ho B]. apply in_seq in Ho as [_ Ho]. apply Nat.ltb_lt in B.
    pose proof (run_counts t1 t2 j ltac:(lia) Hj o Ho).
    destruct (gossip_has _ s K i j o (S (get (counted t2 j) o))) as (r & Hr & <- & Sq); auto; [lia|].
    apply On, (takes_next t2 i j D whole r); auto; [now rewrite <- Ew|rewrite Ts; lia].
  - exists t2. split; [lia|left]. apply (vle_trans _ _ _ _ Li). intros o Ho.
    apply Nat.ltb_ge, (find_none _ _ B), in_seq. lia.
Qed.

Lemma bounded : exists n, forall t j, t0 <= t -> replica j -> vsum nR (counted t j) <= n.
Proof.
  destruct (run_is t0) as (s0 & K0). set (most := list_max (map r_seq (acc s0))).
  exists (vsum nR (tab nR (fun _ => most))). intros t j Ht Hj. apply vsum_mono. intros k Hk.
  rewrite get_tab by assumption. destruct (run_is t) as (s & K).
  destruct (get (counted t j) k) as [|n] eqn:E; [lia|].
  destruct (O_count _ _ _ _ (is_own _ s K j Hj) k (S n) Hk) as (r & Hr & _ & <-); [lia|].
  apply (recorded_iff _ s K), (Hq t r Ht), (recorded_iff _ s0 K0), (in_map r_seq) in Hr. revert Hr.
  apply (proj1 (Forall_forall (fun n => n <= most) _)). now apply list_max_le.
Qed.

Lemma reaches i j : writable i -> replica j -> exists t1, forall t, t1 <= t ->
  vle (counted t0 i) (counted t j).
Proof.
  intros Wi Hj. destruct bounded as [n B].
  enough (G : forall m t, t0 <= t -> n < m + vsum nR (counted t j) ->
    exists t1, vle (counted t0 i) (counted t1 j)).
  { destruct (G (S n) t0) as (t1 & H); [auto|lia|]. exists t1. eauto using vle_trans, run_counts. }
  induction m as [|m IH]; intros t Ht Hm; [specialize (B t j Ht Hj); lia|].
  destruct (gets_on t i j Wi Hj) as (t1 & Ht1 & [H|H]); [|apply (IH t1); lia].
  exists t1. eapply vle_trans; [|exact H]. now apply run_counts, writable_replica.
Qed.

Theorem forced_convergence : exists t1, forall t, t1 <= t -> converged (run t).
Proof.
  destruct (eventually_all (fun j t => j <> SEQ -> forall i, i < nR -> i <> SEQ ->
    vle (counted t0 i) (counted t j)) nM) as [t1 H].
  { intros j Hj. destruct (Nat.eq_dec j SEQ) as [|Nj]; [now exists 0|].
    destruct (eventually_all (fun i t => i <> SEQ -> vle (counted t0 i) (counted t j)) nR) as [t1 H];
      [|eauto].
    intros i Hi. destruct (Nat.eq_dec i SEQ) as [|Ni]; [now exists 0|].
    destruct (reaches i j) as [t1 H]; [easy|easy|eauto]. }
  exists (t0 + t1). intros t Ht. destruct (run_is t) as (s & K), (run_is t0) as (s0 & K0).
  apply (complete_converged _ s K). intros j r Hj Hr. apply (has_iff _ s K j r Hj). split; auto.
  apply (recorded_iff _ s K), Hq, (recorded_iff _ s0 K0) in Hr; [|lia].
  destruct (G_holder s0 K0 r Hr) as (i & Wi & C & _).
  rewrite (is_data _ s0 K0) in C by now apply writable_replica.
  revert C. apply counts_le; [now apply (G_wf s0 K0)|]. apply H; try apply Hj; try apply Wi. lia.
Qed.
End Run.

(** ** Fair runs exist
    All replicas restart, so that no consensus round is open. Then they gossip in turn. *)
Lemma leads_trans (a b c : world) : leads_to a b -> leads_to b c -> leads_to a c.
Proof. induction 1; eauto using Claim.steps. Qed.
Lemma leads_once (w : world) i x : replica i -> arrives w x -> leads_to w (after full w i x).
Proof. intros Hi Hx. apply (Claim.steps w i full x); auto; [easy|constructor]. Qed.
Lemma leads_reachable (w w' : world) : leads_to w w' -> reachable w ->
  reachable w' /\ precedes w w' /\ issued w' = issued w.
Proof.
  induction 1 as [w|w i C x w' Hi HC Hx _ IH]; intros Hw; [auto using precedes_refl|].
  pose proof (handles w i C x Hi HC Hx) as H. destruct IH as (A & B & D); [eauto using later|].
  eauto 6 using precedes_trans, transition_precedes.
Qed.

Definition all_idle (w : world) : Prop := forall i, replica i -> idle (node w i).
Definition tell (w : world) (i : nat) (x : @input Op) : world :=
  if (i <? nM) && negb (i =? SEQ) then after full w i x else w.
Lemma tell_cases w i x : replica i /\ tell w i x = after full w i x \/ ~ replica i /\ tell w i x = w.
Proof.
  unfold tell, replica.
  destruct (Nat.ltb_spec i nM), (Nat.eqb_spec i SEQ); simpl; auto; right; split; auto; lia.
Qed.

Lemma restart_all (w : world) : exists w', leads_to w w' /\ all_idle w'.
Proof.
  enough (X : forall n, exists w', leads_to w w' /\ forall i, i < n -> replica i -> idle (node w' i)).
  { destruct (X nM) as (w' & L & H). exists w'. split; auto. intros i Hi. apply H; auto. apply Hi. }
  induction n as [|n (u & L & H)]; [exists w; split; [constructor|easy]|]. exists (tell u n Restart).
  destruct (tell_cases u n Restart) as [[Hn ->]|[Hn ->]].
  - split; [now apply (leads_trans _ _ _ L), leads_once|]. intros i Lt Hi. cbn [after node].
    destruct (Nat.eqb_spec i n); [easy|apply H; auto; lia].
  - split; auto. intros i Lt Hi. apply H; auto. destruct (Nat.eq_dec i n) as [->|]; [easy|lia].
Qed.

Lemma idle_gossips (w : world) i x : reachable w -> all_idle w -> replica i -> arrives w x ->
  (exists g, x = Gossip g) \/ (exists j, x = GossipTimer j) ->
  all_idle (after full w i x) /\ forall r, recorded (after full w i x) r -> recorded w r.
Proof.
  intros Hw Id Hi Hx Kind. destruct (reachable_is place w Hw) as (_ & s & _ & K).
  pose proof (did_begin w s K i (fun _ => False) Hi) as D0.
  assert (X : exists f, react full (node w i) x = on_causal f (node w i) /\
    does i (fun _ => False) s s (f (causal (node w i)))).
  { destruct Kind as [(g & ->)|(j & ->)].
    - exists (fun m => on_gossip full m g). split; [now apply idle_hears, Id|].
      apply did_hear; auto. now apply (arrived_shown w).
    - exists (fun m => on_gossip_timer full m j). split; auto. unfold on_gossip_timer.
      destruct (has_reason _ _ _); auto using did_does, did_gossip. }
  destruct X as (f & E & s' & _ & [[I' _ R H _ _ N] _ _ _]). split.
  - intros j Hj. cbn [after node]. destruct (j =? i); auto. rewrite E. exact (Id i Hi).
  - intros r (j & Hj & Hr). unfold has, data in Hr. cbn [after node history] in Hr.
    destruct (j =? i); [|now exists j]. apply (recorded_iff w s K). destruct (N r) as [|[]]; auto.
    apply (received_iff s' i r I' Hi), in_or_app. rewrite E in Hr. now rewrite R, H, (S_hist w s K i Hi).
Qed.

Section From.
Variable w : world.
Hypothesis Hw : reachable w.
Hypothesis Id : all_idle w.

(** In round [n], the timer of replica [who n] for peer [whom n] fires, and then the last gossip arrives. *)
Definition who (n : nat) : nat := n mod nM.
Definition whom (n : nat) : nat := (n / nM) mod nM.
Fixpoint rounds (t : nat) : world := match t with
  | 0 => w
  | S t => let u := rounds t in let n := Nat.div2 t in
      if Nat.even t then tell u (who n) (GossipTimer (whom n))
      else match outputs u with OGossip g :: _ => tell u (whom n) (Gossip g) | _ => u end
  end.

Lemma rounds_next t : rounds (S t) = rounds t \/ exists i x, rounds (S t) = after full (rounds t) i x /\
  replica i /\ arrives (rounds t) x /\ ((exists g, x = Gossip g) \/ exists j, x = GossipTimer j).
Proof.
  cbn [rounds]. set (u := rounds t). set (n := Nat.div2 t). destruct (Nat.even t).
  - destruct (tell_cases u (who n) (GossipTimer (whom n))) as [[Hi ->]|[_ ->]]; auto. right.
    eexists _, _. splits; eauto. exact I.
  - destruct (outputs u) as [|[| | |g| |] l] eqn:T; auto.
    destruct (tell_cases u (whom n) (Gossip g)) as [[Hi ->]|[_ ->]]; auto. right. eexists _, _. splits; eauto.
    exists g. rewrite T. split; [now left|]. unfold part. auto using incl_refl.
Qed.

Lemma rounds_calm t : leads_to w (rounds t) /\ all_idle (rounds t) /\
  forall r, recorded (rounds t) r -> recorded w r.
Proof.
  induction t as [|t (L & A & Q)]; [splits; auto; constructor|].
  destruct (rounds_next t) as [->|(i & x & -> & Hi & Hx & Kind)]; auto.
  destruct (idle_gossips (rounds t) i x) as [A' Q']; auto; [now apply (leads_reachable w)|].
  splits; auto. now apply (leads_trans _ _ _ L), leads_once.
Qed.

Lemma rounds_go_on : is_run rounds.
Proof.
  split; auto. intros t. destruct (rounds_next t) as [|(i & x & -> & Hi & Hx & _)]; auto. left.
  now apply handles.
Qed.
Lemma rounds_quiet : quiet rounds 0.
Proof. intros t r _. apply rounds_calm. Qed.

Lemma rounds_fair : fair rounds.
Proof.
  intros i j t Wi Hj _. pose proof (writable_replica i Wi) as Hi. pose proof (proj1 Hi) as Li.
  pose proof (proj1 Hj) as Lj. set (n := i + (j + t * nM) * nM).
  assert (Ei : who n = i) by (unfold who, n; rewrite Nat.mod_add by lia; now apply Nat.mod_small).
  assert (Ej : whom n = j).
  { unfold whom, n. rewrite Nat.div_add, (Nat.div_small i), Nat.add_0_l, Nat.mod_add by lia.
    now apply Nat.mod_small. }
  assert (A : t * 1 <= t * nM) by (apply Nat.mul_le_mono_l; lia).
  assert (B : (j + t * nM) * 1 <= (j + t * nM) * nM) by (apply Nat.mul_le_mono_l; lia).
  assert (T : forall u k x, replica k -> tell u k x = after full u k x).
  { intros u k x Hk. now destruct (tell_cases u k x) as [[_ X]|[X _]]. }
  assert (E : rounds (S (2 * n)) = after full (rounds (2 * n)) i (GossipTimer j)).
  { cbn [rounds]. rewrite Nat.div2_double, Nat.even_mul, Ei, Ej. now apply T. }
  exists (2 * n), full. splits; [unfold n; lia|easy|apply in_seq; lia|exact E|]. cbn zeta.
  set (said := output _ _ _ _). assert (X : said = [] \/ exists g, said = [OGossip g]).
  { unfold said, output. dispatch. unfold on_gossip_timer.
    destruct (has_reason _ _ _); [right; now eexists|now left]. }
  destruct X as [|(g & X)]; auto. right. exists g, g, (S (2 * n)), full. rewrite X.
  splits; auto; [now left|easy|]. remember (S (2 * n)) as u eqn:U. cbn [rounds].
  replace (outputs (rounds u)) with (said ++ outputs (rounds (2 * n))) by now rewrite E.
  rewrite X, U, Nat.div2_succ_double, Nat.even_succ, <- Nat.negb_even, Nat.even_mul, Ej. now apply T.
Qed.
End From.

Theorem forced_fair_runs (w : world) : reachable w ->
  exists run t0, run 0 = w /\ is_run run /\ fair run /\ quiet run t0.
Proof.
  destruct (restart_all w) as (w' & L & Id). induction L as [w|w i C x w' Hi HC Hx _ IH]; intros Hw.
  { exists (rounds w), 0. auto 6 using rounds_go_on, rounds_fair, rounds_quiet. }
  pose proof (handles w i C x Hi HC Hx) as H.
  destruct (IH Id (later _ _ Hw H)) as (run & t0 & E & [_ G] & Fa & Q).
  exists (fun t => match t with 0 => w | S t => run t end), (S t0). splits; auto.
  - split; auto. intros [|t]; auto. rewrite E. auto.
  - intros a b t Wa Hb N. destruct (Fa a b t Wa Hb N) as (t1 & D & Ht & HD & Hp & E1 & X). exists (S t1), D.
    splits; auto. destruct X as [|(whole & g & t2 & D' & A & B & X)]; [now left|right].
    exists whole, g, (S t2), D'. split; auto. split; [lia|exact X].
  - intros [|t] r Ht; [easy|]. apply Q. lia.
Qed.

(** So each world leads to one in which all replicas have converged and no consensus round is open. *)
Lemma can_settle (w : world) : reachable w -> exists w', leads_to w w' /\ all_idle w' /\ converged w'.
Proof.
  intros Hw. destruct (restart_all w) as (u & L & Id). destruct (leads_reachable w u L Hw) as [Hu _].
  destruct (forced_convergence (rounds u) 0) as (t & H); auto using rounds_go_on, rounds_fair, rounds_quiet.
  destruct (rounds_calm u Hu Id t) as (L' & Id' & _). exists (rounds u t). eauto using leads_trans.
Qed.
End ForcedConvergence.
