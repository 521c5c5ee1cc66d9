(** Completes the proof of [Claim] with its last part: from every reachable state, a forced update can still get
    its reply.

    We construct a run that leads there. The replicas restart and converge. Then the one with the highest round starts a
    view, and the others vote for its proposal. This fills a position, and is repeated until the update has one. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Replies Consensus ConsensusSafety ForcedHandlers
  ConsensusRefinement Claim ForcedInvariant ForcedPreservation ForcedSafety ForcedConvergence.

Section ClaimHolds.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation world := (@world Op Val).
Notation orderer := (@orderer Op Val).
Notation owork := (@owork Op Val).
Notation held := (held SEQ).
Notation is_quorum := (is_quorum (voters full)).
Notation record_chosen := (record_chosen SEQ decide (batch_max full) full).
Hypothesis place : SEQ < nR.

Lemma voter_iff k : In k (voters full) <-> writable k.
Proof.
  unfold voters, writable, updatable, is_absent, nM. rewrite filter_In, in_seq. simpl.
  rewrite orb_false_r, andb_true_iff, negb_true_iff, Nat.ltb_lt, Nat.eqb_neq. lia.
Qed.

Lemma all_are_a_quorum k l : writable k -> incl (voters full) l -> is_quorum l = true.
Proof.
  intros Wk H. apply voter_iff in Wk. apply Nat.ltb_lt. replace (filter _ (voters full)) with (voters full).
  - destruct (voters full); [easy|simpl; lia].
  - clear Wk. induction (voters full) as [|j js IH]; simpl; auto. apply incl_cons_inv in H as [Hj H].
    rewrite (proj2 (existsb_exists _ l)), <- IH; eauto using Nat.eqb_refl.
Qed.

Lemma put_keys {A} j (x : A) l k : In k (j :: map fst l) -> In k (map fst (ForcedHandlers.put j x l)).
Proof.
  induction l as [|[i y] l IH]; simpl; auto. destruct (Nat.eqb_spec j i) as [->|]; [|destruct (j <? i)];
    simpl in *; tauto.
Qed.

(** ** One view fills a position
    The leader has the data [a], and no voter has joined a view beyond [round]. *)
Section View.
Variables (leader round : nat) (a : @rm Op Val) (q : @req Op).
Hypothesis Wl : writable leader.
Hypothesis Me : me a = leader.
Hypothesis unknown : known a (q_cid q) = false.
Hypothesis applied : vleb nR (q_prev q) (vts a) = true.
Hypothesis caught_up : get (vts a) SEQ = held a.
Hypothesis received : vle (vts a) (rts a).
Let v : view := (S round, leader).
Let b : ballot := (v, 1).
Let peers := filter (fun k => negb (k =? leader)) (voters full).
Let request : @requests Op := [(q_cid q, (q, true))].

Lemma peer_iff k : In k peers <-> writable k /\ k <> leader.
Proof. unfold peers. now rewrite filter_In, voter_iff, negb_true_iff, Nat.eqb_neq. Qed.
Lemma peers_suffice l : incl (leader :: peers) l -> is_quorum l = true.
Proof.
  intros H. apply (all_are_a_quorum leader); auto. intros k Hk. apply H.
  destruct (Nat.eq_dec leader k); [now left|right]. apply peer_iff. split; auto. now apply voter_iff.
Qed.
Lemma said_to_peers x (u u' : owork) j :
  rm_of u = a -> In j peers -> In (j, x) (notes (say (others full u) x u')).
Proof.
  intros R Hj. apply in_or_app. right. unfold others. rewrite R, Me. now apply (in_map (fun k => (k, x))).
Qed.
Lemma leader_votes : updatable (me a) = true.
Proof. rewrite Me. apply Nat.ltb_lt, Wl. Qed.

Definition adds (p : list urec) : Prop := vle (depends p) (rts a) /\ held a < final p.
Definition reported (x : option (@proposal Op)) : Prop :=
  forall p, x = Some p -> vle (depends (snd p)) (rts a).

(** *** The leader *)
Definition proposing (m : orderer) (p : list urec) (l : list nat) : Prop :=
  core (causal m) = a /\ role (own m) = Leader 1 (Some (b, p)) l /\ is_quorum (leader :: l) = false.
Definition candidate (m : orderer) (l : list (nat * option proposal)) : Prop := core (causal m) = a /\
  joined (own m) = v /\ role (own m) = Candidate l /\ wanted m = request /\ forall j x, In (j, x) l ->
    reported x.
Definition has_proposed (u : owork) : Prop := held a < held (rm_of u) \/
  exists p, adds p /\ proposing (next_state u) p [] /\ forall j, In j peers ->
    In (j, Propose (b, p)) (notes u).

Lemma chooses u p l : rm_of u = a -> role (seat_ u) = Leader 1 (Some (b, p)) l -> adds p ->
  let u' := choose_if_accepted full record_chosen u in
  held a < held (rm_of u') \/ u' = u /\ is_quorum (leader :: l) = false.
Proof.
  intros R Ro [_ Lt]. unfold choose_if_accepted. rewrite Ro, R, Me. destruct (is_quorum _); auto. left.
  eapply Nat.lt_le_trans; [|exact (ordering_grows place full _ _ (vle_refl _ _) SEQ place)].
  cbn [say promise_to seat_ accepted]. set (u1 := say _ _ _). change (rm_of u1) with (rm_of u). rewrite R.
  unfold choose. destruct (filter _ p) eqn:E.
  - destruct p as [|r p _] using rev_ind; [easy|]. unfold final in Lt. rewrite fold_left_app in Lt.
    rewrite filter_app in E. apply Nat.ltb_lt in Lt. cbn [fold_left filter] in Lt, E. rewrite Lt in E.
    now apply app_eq_nil in E.
  - unfold rm_of. cbn [with_base base]. rewrite recorded_counts, get_vset_eq by assumption. lia.
Qed.

Lemma proposes u p : rm_of u = a -> adds p -> has_proposed (propose full record_chosen 1 (b, p) u).
Proof.
  intros R A. unfold propose. set (u1 := say _ _ _).
  destruct (chooses u1 p []) as [|[-> M]]; auto; [now left|].
  right. exists p. splits; [auto|now split|]. intros j. now apply said_to_peers.
Qed.

Lemma leads u l : candidate (next_state u) l ->
  let u' := lead_if_joined SEQ decide (batch_max full) full record_chosen u in
  has_proposed u' \/ u' = u /\ is_quorum (map fst l) = false.
Proof.
  intros (R & J & Ro & W & Rp). change (rm_of u = a) in R. simpl in J, Ro, W. unfold lead_if_joined.
  rewrite Ro, R, J. destruct (is_quorum _); auto. left. cbn [negb].
  destruct (unfinished _ _ _) as [[j p]|] eqn:U.
  - unfold unfinished in U. destruct (newest l) as [[k [c p']]|] eqn:N; [|easy].
    destruct (Nat.ltb_spec (held a) (final p')); [|easy]. injection U as _ ->.
    pose proof (Rp _ _ (newest_in _ _ _ N) _ eq_refl) as D. simpl in D. rewrite (proj2 (vleb_spec _ _ _) D).
    now apply proposes.
  - unfold propose_next. cbn [with_role seat_ role wanted_ joined accepted]. set (u1 := with_role _ u).
    change (rm_of u1) with (rm_of u). rewrite R, W, J, caught_up, Nat.eqb_refl.
    replace (in_turn _ request) with request.
    2:{ unfold in_turn. destruct (match accepted _ with Some _ => _ | None => _ end); auto. simpl.
        now destruct (_ || _). }
    cbn [negb request map filter fst snd]. rewrite applied, unknown.
    cbn [negb andb batch_max full decide_all].
    apply proposes; auto. split; [|rewrite decided_final by easy; simpl; lia].
    intros k Hk. simpl. rewrite get_vset by assumption. destruct (Nat.eqb_spec k SEQ) as [->|]; auto.
Qed.

(** *** The other acceptors *)
Definition willing (m : orderer) : Prop := let c := core (causal m) in
  updatable (me c) = true /\ leader <> me c /\ vle (rts a) (rts c) /\
  (fst (joined (own m)) <= round \/ joined (own m) = v) /\ reported (accepted (own m)) /\
  forall p, accepted (own m) = Some p -> fst (fst (fst p)) <= round.

Lemma view_is_new m : willing m -> earlier v (joined (own m)) = false.
Proof. intros (_ & _ & _ & [J| ->] & _); apply not_earlier; unfold view_upto; simpl; lia. Qed.

Lemma joins m : willing m -> let u := react full m (ConsensusMessage leader (NewView v)) in
  willing (next_state u) /\ In (leader, Joined v (accepted (own m))) (notes u).
Proof.
  intros Wm. pose proof (view_is_new m Wm) as V. destruct Wm as (U & N & L & J & Rp & A). dispatch.
  unfold on_consensus, on_new_view. change (rm_of (begin m)) with (core (causal m)). cbn [begin seat_].
  rewrite U, V. cbn [negb snd v]. rewrite (proj2 (Nat.eqb_neq _ _) N). destruct (earlier _ v).
  - destruct (follow_spec leader (promise_to (Join v) (begin m))) as (B & _ & S & _). unfold willing.
    cbn [next_state say base seat_ notes causal own]. rewrite B, S. simpl. splits; auto. apply in_elt.
  - split; [now splits|now left].
Qed.

Lemma accepts m p : willing m -> adds p ->
  In (leader, Accepted b) (notes (react full m (ConsensusMessage leader (Propose (b, p))))).
Proof.
  intros Wm [D Lt]. pose proof (view_is_new m Wm) as V. destruct Wm as (U & _ & L & _ & _ & A). dispatch.
  unfold on_consensus, on_proposal. change (rm_of (begin m)) with (core (causal m)).
  cbn [begin seat_ fst snd b].
  rewrite U, V. replace (match accepted (own m) with Some (c, _) => lower c b | None => true end) with true.
  2:{ destruct (accepted (own m)) as [[c p']|]; auto. specialize (A _ eq_refl). symmetry. apply lower_spec.
      unfold at_most. simpl in *. lia. }
  destruct p as [|r p]; [easy|]. rewrite (proj2 (vleb_spec _ (r_prev r) _) (vle_trans _ _ _ _ D L)).
  apply in_elt.
Qed.

(** *** All together *)
Definition wins (w : world) : Prop := exists w', leads_to w w' /\ held a < held (data w' leader).
Definition has_done (w : world) (u : owork) : Prop :=
  node w leader = next_state u /\ forall j x, In (j, x) (notes u) -> In (leader, x) (consensus_messages w).

Lemma wins_later w w' : leads_to w w' -> wins w' -> wins w.
Proof. intros L (u & L' & H). exists u. eauto using leads_trans. Qed.
Lemma wins_now w u : has_done w u -> held a < held (rm_of u) -> wins w.
Proof. intros [E _] H. exists w. split; [constructor|]. unfold data. now rewrite E. Qed.

Lemma leader_reacts w x : arrives w x -> exists w', leads_to w w' /\
  has_done w' (react full (node w leader) x) /\
  incl (consensus_messages w) (consensus_messages w') /\ forall k, In k peers -> node w' k = node w k.
Proof.
  intros Hx. exists (after full w leader x). splits.
  - apply leads_once; auto using writable_replica.
  - split; cbn [after node consensus_messages]; [now rewrite Nat.eqb_refl|]. intros j y Hy. apply in_or_app. left.
    now apply (in_map (fun n => (leader, snd n))) in Hy.
  - apply incl_appr, incl_refl.
  - intros k Hk. apply peer_iff in Hk as [_ N]. cbn [after node]. now rewrite (proj2 (Nat.eqb_neq _ _) N).
Qed.

(** Peer [j] gets the message [x], and the leader gets its answer [y]. *)
Lemma exchange w j x y : let u := react full (node w j) (ConsensusMessage leader x) in
  In j peers -> In (leader, x) (consensus_messages w) -> In (leader, y) (notes u) ->
  exists w', leads_to w w' /\ has_done w' (react full (node w leader) (ConsensusMessage j y)) /\
    incl (consensus_messages w) (consensus_messages w') /\
    forall k, In k peers -> node w' k = if k =? j then next_state u else node w k.
Proof.
  intros u Hj Hx Hy. apply peer_iff in Hj as [Wj N].
  destruct (leader_reacts (after full w j (ConsensusMessage leader x)) (ConsensusMessage j y)) as (w' & L & D & V & O).
  { apply in_or_app. left. now apply (in_map (fun n => (j, snd n))) in Hy. }
  cbn [after node] in D. rewrite (proj2 (Nat.eqb_neq leader j)) in D by auto. exists w'. splits; auto.
  - eapply leads_trans; [|exact L]. apply leads_once; auto using writable_replica.
  - intros n Hn. apply V, in_or_app. now right.
Qed.

Lemma collects_votes p js : adds p -> NoDup js -> forall w l, proposing (node w leader) p l ->
  incl peers (l ++ js) ->
  (forall j, In j js -> In j peers /\ willing (node w j) /\ In (leader, Propose (b, p)) (consensus_messages w)) ->
    wins w.
Proof.
  intros A. induction 1 as [|j js Nj _ IH]; intros w l (R & Ro & M) All H.
  { rewrite app_nil_r in All. rewrite peers_suffice in M; [easy|].
    apply incl_cons; auto using in_eq, incl_tl. }
  destruct (H j) as (Hj & Wj & Sent); [now left|].
  destruct (exchange w j _ _ Hj Sent (accepts _ p Wj A)) as (w' & L & D & V & O). apply (wins_later _ _ L).
  revert D. unfold react, protocol. cbn [handle]. unfold on_consensus.
  change (rm_of (begin (node w leader))) with (core (causal (node w leader))). cbn [begin seat_].
  rewrite R, leader_votes, Ro. cbn [negb fst]. rewrite (proj2 (equal_spec b b) eq_refl).
  set (l' := map fst _). set (u := with_role _ _).
  destruct (chooses u p l') as [X|[-> M']]; auto; intros D; [eapply wins_now; eauto|]. apply (IH w' l').
  - rewrite (proj1 D). now splits.
  - intros k Hk. apply All in Hk. rewrite in_app_iff in *.
    enough (In k (j :: l) -> In k l') by (simpl in *; tauto).
    intros X. apply put_keys. now rewrite map_map, map_id.
  - intros k Hk. destruct (H k) as (Pk & Wk & _); [now right|]. rewrite (O k Pk).
    destruct (Nat.eqb_spec k j) as [->|]; [easy|auto].
Qed.

Lemma proposal_wins w u : has_done w u -> has_proposed u -> (forall j, In j peers -> willing (node w j)) ->
  wins w.
Proof.
  intros D [H|(p & A & Pr & N)] Wi; [eapply wins_now; eauto|]. destruct D as [E V]. rewrite <- E in Pr.
  apply (collects_votes p peers A) with (l := []); eauto 6 using incl_refl.
  now apply NoDup_filter, NoDup_filter, seq_NoDup.
Qed.

Lemma collects_answers js : forall w l, candidate (node w leader) l -> is_quorum (map fst l) = false ->
  incl js peers -> incl (leader :: peers) (map fst l ++ js) ->
  (forall j, In j peers -> willing (node w j) /\ In (leader, NewView v) (consensus_messages w)) -> wins w.
Proof.
  induction js as [|j js IH]; intros w l (R & J & Ro & W & Rp) M Sub All H.
  { rewrite app_nil_r in All. now rewrite peers_suffice in M. }
  apply incl_cons_inv in Sub as [Hj Sub]. destruct (H j Hj) as [Wj Sent]. destruct (joins _ Wj) as [Wj' Hy].
  destruct (exchange w j _ _ Hj Sent Hy) as (w' & L & D & V & O). apply (wins_later _ _ L).
  assert (Wi : forall k, In k peers -> willing (node w' k)).
  { intros k Hk. rewrite (O k Hk). destruct (k =? j); auto. now apply H. }
  revert D. unfold react, protocol. cbn [handle]. unfold on_consensus.
  change (rm_of (begin (node w leader))) with (core (causal (node w leader))). cbn [begin seat_].
  rewrite R, leader_votes, Ro, J, (proj2 (same_spec v v) eq_refl). cbn [negb].
  set (l' := ForcedHandlers.put _ _ _). set (u := with_role _ _). assert (Ca : candidate (next_state u) l').
  { unfold candidate. splits; auto. intros k x Hx. apply put_in in Hx as [[= _ ->]|Hx]; [apply Wj|eauto]. }
  destruct (leads u l' Ca) as [X|[-> M']]; intros D; [eapply proposal_wins; eauto|].
  apply (IH w' l'); auto; [now rewrite (proj1 D)|]. intros k Hk. apply All in Hk. rewrite in_app_iff in *.
  pose proof (put_keys j (accepted (own (node w j))) l k). simpl in *. tauto.
Qed.

Lemma view_wins w u : has_done w (start_view SEQ decide (batch_max full) full u) -> rm_of u = a ->
  wanted_ u = request ->
  fst (joined (seat_ u)) = round -> reported (accepted (seat_ u)) ->
  (forall j, In j peers -> willing (node w j)) -> wins w.
Proof.
  intros D R W J Rp Wi. revert D. unfold start_view. change (rm_of (promise_to _ u)) with (rm_of u).
  rewrite R, Me, J. fold v. set (l := [(leader, _)]). set (u1 := say _ _ _).
  assert (Ca : candidate (next_state u1) l) by (unfold candidate; splits; auto; now intros j x [[= _ <-]|[]]).
  destruct (leads u1 l Ca) as [X|[-> M]]; intros D; [eapply proposal_wins; eauto|]. destruct D as [E V].
  apply (collects_answers peers w l); auto using incl_refl; [now rewrite E|]. intros j Hj. split; auto.
  now apply (V j), said_to_peers.
Qed.

Lemma request_wins w : let m := node w leader in In q (issued w) -> is_forced (q_op q) = true -> idle m ->
  core (causal m) = a -> fst (joined (own m)) = round -> reported (accepted (own m)) ->
  (forall j, In j peers -> willing (node w j)) -> wins w.
Proof.
  intros m Hq Fq (Ro & W & _) R J Rp Wi. destruct (leader_reacts w (Update q) Hq) as (w1 & L & D & _ & O).
  apply (wins_later _ _ L). assert (Wi1 : forall j, In j peers -> willing (node w1 j)).
  { intros j Hj. rewrite O; auto. }
  assert (Pl : plausible a q = true).
  { apply Nat.leb_le, (vle_trans nR _ (vts a)); [now apply vleb_spec|auto|rewrite Me; apply Wl]. }
  revert D. fold m. unfold react, protocol. rewrite Fq. cbn [handle]. unfold on_forced.
  change (rm_of (begin m)) with (core (causal m)). rewrite R, unknown, leader_votes, Pl.
  unfold on_ordered_update.
  cbn [negb begin wanted_]. rewrite W. cbn [pend_max cfg_of full length Nat.leb andb orb want].
  set (u := with_base _ _).
  assert (Ru : rm_of u = a) by (rewrite <- R; apply still_pull). change (seat_ u) with (own m). rewrite Ro.
  destruct (_ || _); intros D; [now apply (view_wins w1 u)|].
  destruct (leader_reacts w1 ConsensusTimer I) as (w2 & L2 & D2 & _ & O2). apply (wins_later _ _ L2). revert D2.
  rewrite (proj1 D). set (m1 := next_state _). unfold react, protocol. cbn [handle]. unfold on_order_timer.
  change (seat_ (begin m1)) with (own m). change (wanted_ (begin m1)) with request.
  change (rm_of (begin m1)) with (rm_of u). rewrite Ro, Ru. cbn [existsb request fst snd].
  rewrite applied, unknown, orb_true_r. intros D2. apply (view_wins w2 (begin m1)); auto.
  intros j Hj. rewrite O2; auto.
Qed.
End View.

(** ** A forced update can get its reply *)
Lemma highest (f : nat -> nat) l : l <> [] -> exists k, In k l /\ forall j, In j l -> f j <= f k.
Proof.
  induction l as [|i [|i' l] IH]; [easy| |]; intros _; [exists i; split; [now left|now intros j [<-|[]]]|].
  destruct IH as (k & Hk & H); [easy|]. destruct (le_lt_dec (f i) (f k)); [exists k|exists i];
    (split; [auto using in_eq, in_cons|]); intros j [<-|Hj]; auto. specialize (H j Hj). lia.
Qed.

Section Settled.
Variables (w : world) (s : @st Op Val).
Hypothesis K : Is w s.
Hypothesis Co : converged w.

Lemma counts_agree i j : replica i -> replica j -> vle (rts (data w i)) (rts (data w j)).
Proof.
  intros Hi Hj o Ho. destruct (get (rts (data w i)) o) as [|n] eqn:E; [lia|].
  destruct (O_count _ _ _ _ (is_own w s K i Hi) o (S n)) as (r & Hr & <- & <-); [auto|lia|].
  now apply (has_iff w s K j r Hj), (Co j Hj), (recorded_iff w s K).
Qed.

Lemma positions_applied i : replica i -> get (vts (data w i)) SEQ = held (data w i).
Proof.
  intros Hi. pose proof (is_log w s K i Hi) as L. apply Nat.le_antisymm; [now apply (L_vr _ _ _ _ L)|].
  unfold Consensus.held. destruct (get (rts (data w i)) SEQ) as [|n] eqn:E; [lia|].
  destruct (O_count _ _ _ _ (is_own w s K i Hi) SEQ (S n)) as (r & Hr & O & <-); [auto|lia|].
  unfold r_seq. rewrite O. apply (L_hv _ _ _ _ L); auto. apply (Co i Hi); auto.
  now apply (recorded_iff w s K).
Qed.

Lemma replies_or_records z i q : Voted full w z -> all_idle w -> writable i -> In q (issued w) ->
  is_forced (q_op q) = true -> ~ acknowledged w (q_cid q) -> within (q_prev q) (vts (data w i)) ->
  exists w', leads_to w w' /\ ((exists t, In (OReply (q_cid q) t) (outputs w')) \/
    exists k, replica k /\ held (data w k) < held (data w' k)).
Proof.
  intros V Id Wi Hq Fq N Le.
  destruct (highest (fun k => fst (joined (own (node w k)))) (voters full)) as (k & Wk & Top).
  { apply voter_iff in Wi. now destruct (voters full). }
  apply voter_iff in Wk. pose proof (writable_replica k Wk) as Hk. pose proof (is_log w s K k Hk) as L.
  destruct (known (data w k) (q_cid q)) eqn:Kn.
  { exists (after full w k (Update q)). split; [now apply leads_once|left].
    pose proof (not_finished w s K k _ Hk N) as Fi. destruct (has_timestamp _ _ Kn Fi) as (t & T). exists t.
    apply in_or_app. left. unfold react, protocol. rewrite Fq. cbn [handle]. unfold on_forced.
    change (rm_of (begin (node w k))) with (data w k). rewrite Kn, Fi, T. now left. }
  assert (Rp : forall j, replica j -> reported (data w k) (accepted (own (node w j)))).
  { intros j Hj p A. destruct (V_accepted _ _ _ _ _ (R_votes _ _ _ (S_runs w s K j Hj)) p A) as [_ D].
    rewrite (is_data w s K j Hj) in D. exact (vle_trans _ _ _ _ D (counts_agree j k Hj Hk)). }
  destruct (request_wins k (fst (joined (own (node w k)))) (data w k) q) with (w := w) as (w' & X & Y);
    auto using positions_applied; try apply L; [| |eauto 6].
  - apply vleb_spec, (vle_trans _ _ _ _ Le). now apply (Co i (writable_replica i Wi)).
  - intros j Hj. apply peer_iff in Hj as [Wj Nj]. pose proof (writable_replica j Wj) as Hj.
    specialize (Top j (proj2 (voter_iff j) Wj)). unfold willing. fold (data w j).
    rewrite (L_me _ _ _ _ (is_log w s K j Hj)). splits; auto using counts_agree; [apply Nat.ltb_lt, Wj|].
    intros [c p] A. destruct (Is_at _ _ _ _ _ V j) as (_ & _ & E & _).
    destruct (S_accepted _ _ _ _ _ (I_seat _ _ _ (voted_inv place w z V) j) c p) as (_ & U & _);
      [now rewrite E|].
    rewrite E in U. unfold view_upto in U. simpl in *. lia.
Qed.
End Settled.

Theorem forced_reply_possible (w : world) i q : reachable w -> writable i -> In q (issued w) ->
  is_forced (q_op q) = true -> ~ acknowledged w (q_cid q) -> within (q_prev q) (vts (data w i)) ->
  exists w' t, leads_to w w' /\ In (OReply (q_cid q) t) (outputs w').
Proof.
  intros Hw Wi Hq Fq. set (open := map q_cid (issued w)).
  assert (Open : forall p, In p (issued w) -> In (q_cid p) open \/ exists r, recorded w r /\
    r_cid r = q_cid p).
  { intros p Hp. left. now apply in_map. }
  clearbody open. revert w Hw Hq Open. induction open as [open IH] using (induction_ltof1 _ (@length cid)).
  intros w Hw Hq Open N Le. destruct (can_settle place w Hw) as (w1 & L1 & Id & Co).
  destruct (leads_reachable place w w1 L1 Hw) as (H1 & P1 & E1). pose proof (writable_replica i Wi) as Hi.
  destruct (reachable_is place w1 H1) as (z & s1 & V & K1). unfold acknowledged in N. rewrite <- E1 in *.
  apply (fun L => vle_trans nR _ _ _ L (P_vts _ _ P1 i Hi)) in Le.
  destruct (replies_or_records w1 s1 K1 Co z i q) as (w2 & L2 & [(t & T)|(k & Hk & More)]); auto.
  { exists w2, t. eauto using leads_trans. }
  destruct (leads_reachable place w1 w2 L2 H1) as (H2 & P2 & E2).
  destruct (reachable_is place w2 H2) as (_ & s2 & _ & K2).
  destruct (O_count _ _ _ _ (is_own w2 s2 K2 k Hk) SEQ (S (held (data w1 k)))) as (r & Hr & O & Sq);
    [auto|unfold Consensus.held in *; lia|].
  destruct (G_requested s2 K2 r Hr) as (p & Hp & Ec & _). rewrite (S_reqs w2 s2 K2), E2 in Hp.
  assert (dec : forall c d : cid, {c = d} + {c <> d}) by repeat decide equality.
  destruct (IH (remove dec (r_cid r) open)) with (w := w2) as (w3 & t & L3 & T); unfold acknowledged;
    rewrite ?E2; auto.
  - apply remove_length_lt. destruct (Open p Hp) as [|(x & Hx & Ex)]; [congruence|exfalso].
    apply P1 in Hx.
    rewrite (one_record s2 x r K2) in Hx; auto; [|now apply (recorded_iff w2 s2 K2), P2|congruence].
    apply (Co k Hk) in Hx as [Hx _]. apply (has_iff w1 s1 K1 k r Hk) in Hx as [_ C]. unfold counts in C.
    rewrite O, Sq in C. now apply Nat.nle_succ_diag_l in C.
  - intros p' Hp'.
    destruct (dec (q_cid p') (r_cid r)); [right; exists r; now rewrite (recorded_iff w2 s2 K2)|].
    destruct (Open p' Hp') as [|(x & Hx & Ex)]; [left; now apply in_in_remove|right].
    exists x. split; auto. now apply P2, P1.
  - exact (vle_trans nR _ _ _ Le (P_vts _ _ P2 i Hi)).
  - exists w3, t. eauto using leads_trans.
Qed.

Theorem claim_holds : @claim Op Val P F protocol.
Proof.
  split; [exact (forced_safety place)|exact (forced_convergence place)|exact (forced_fair_runs place)|].
  exact forced_reply_possible.
Qed.
End ClaimHolds.
