(** Proves that each function of [ForcedHandlers] preserves the invariant of the logs ([ForcedInvariant]).
    [ConsensusRefinement] does the corresponding work for consensus. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts Replies Consensus Positions
  ConsensusSafety ForcedHandlers ConsensusRefinement Claim ForcedInvariant.

Section ForcedPreservation.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation st := (@st Op Val).
Notation work := (@work Op Val).
Notation owork := (@owork Op Val).
Hypothesis place : SEQ < nR.

(** ** Proposals *)
Definition forced_request (s : st) (q : req) : Prop := In q (reqs s) /\ is_forced (q_op q) = true.
(** A proposal was decided on one value, and begins after the last position in that value. *)
Definition valid (s : st) (p : list urec) : Prop := exists v t l limit, snapshot s v t /\
  (forall q, In q l -> forced_request s q /\ vle (q_prev q) t) /\
  p = decided SEQ t (get t SEQ) (decide_all decide v [] limit l) /\ p <> [].
(** A replica accepts or proposes only records whose dependencies it has. *)
Definition backed (s : st) (i : nat) (p : list urec) : Prop := valid s p /\ vle (depends p) (rts (rms s i)).

Definition valid_note (s : st) (x : @note Op) : Prop := match x with
  | Forward q => forced_request s q
  | Joined _ y => forall p, y = Some p -> valid s (snd p)
  | Propose p => valid s (snd p)
  | NewView _ | Accepted _ | Chosen _ => True
  end.
Definition valid_role (s : st) (i : nat) (r : @phase Op) : Prop := match r with
  | Follower => True
  | Candidate l => forall j p, In (j, Some p) l -> valid s (snd p)
  | Leader _ o _ => forall p, o = Some p -> backed s i (snd p)
  end.
Record Votes (s : st) (i : nat) (a : @seat Op) (l : @requests Op) (o : option (@proposal Op)) : Prop := {
  V_accepted : forall p, accepted a = Some p -> backed s i (snd p);
  V_role : valid_role s i (role a);
  V_wanted : forall x, In x l -> forced_request s (fst (snd x));
  V_offered : forall p, o = Some p -> valid s (snd p) }.

Section Later.
Variables s s' : st.
Hypothesis I : Inv s.
Hypothesis E : ext s s'.
Lemma request_later q : forced_request s q -> forced_request s' q.
Proof. intros [A B]. split; auto. now apply E. Qed.
Lemma valid_later p : valid s p -> valid s' p.
Proof.
  intros (v & t & l & limit & Sn & Q & X). exists v, t, l, limit. split; [now apply (snapshot_later s)|].
  split; auto. intros q [A B]%Q. auto using request_later.
Qed.
Lemma backed_later i p : backed s i p -> backed s' i p.
Proof. intros [A B]. split; [now apply valid_later|eapply vle_trans; [exact B|apply E]]. Qed.
Lemma note_later x : valid_note s x -> valid_note s' x.
Proof. destruct x; simpl; auto using valid_later, request_later. Qed.
Lemma votes_later i a l o : Votes s i a l o -> Votes s' i a l o.
Proof.
  intros [A B D G]. constructor; auto using valid_later, backed_later, request_later.
  destruct (role a); simpl in *; eauto using valid_later, backed_later.
Qed.
End Later.

Lemma decided_wf t l : forall n (r : urec), In r (decided SEQ t n l) -> WF r /\ r_org r = SEQ.
Proof.
  induction l as [|q l IH]; intros n r; [easy|]. intros [<-|H]; [|eauto]. unfold WF, r_seq. simpl.
  rewrite !get_vset_eq by assumption. splits; auto. intros j Hj N. now rewrite !get_vset_neq.
Qed.

Lemma decided_positions t (l : list req) : forall n, map r_seq (decided SEQ t n l) = seq (S n) (length l).
Proof. induction l as [|q l IH]; intros n; simpl; f_equal; auto. now apply get_vset_eq. Qed.

Lemma decided_after v t r rest e : forall l ops k n,
  decided SEQ t n (decide_all decide v ops k l) = e ++ r :: rest -> exists q, In q l /\
  r = mkrec SEQ (vset nR t SEQ (S (n + length e))) (q_cid q) (q_ack q) (vset nR t SEQ (n + length e))
    (decide v (ops ++ map r_op e) (q_op q)).
Proof.
  induction e as [|x e IH]; intros [|q l] ops [|k] n; try easy; simpl; intros [= <- E].
  - exists q. rewrite Nat.add_0_r, app_nil_r. auto.
  - apply IH in E as (q' & Hq & ->). exists q'. rewrite <- app_assoc, Nat.add_succ_r. auto.
Qed.

Lemma valid_requested s p r : valid s p -> In r p -> requested s r.
Proof.
  intros (v & t & l & limit & Sn & Q & -> & _) (e & rest & E)%in_split.
  apply decided_after in E as (q & [[A B] D]%Q & ->). exists q. rewrite B. splits; auto.
  exists v, t, (map r_op e), (get t SEQ + length e). auto using Nat.le_add_r.
Qed.

Lemma vset_twice v k a b : vset nR (vset nR v k a) k b = vset nR v k b.
Proof.
  apply map_ext_in. intros j Hj. apply in_seq in Hj. destruct (Nat.eqb_spec j k); auto.
  apply get_vset_neq; auto. lia.
Qed.

Lemma drain_loses_nothing n : forall (a : @rm Op Val) r, In r (pend a) ->
  In r (snd (drain n a)) \/ In r (pend (fst (drain n a))).
Proof.
  induction n as [|n IH]; simpl; intros a r Hr; auto. destruct (pick _ _ _) as [[x p]|] eqn:K; auto.
  apply pick_parts in K as [K _]. apply (Permutation.Permutation_in _ K) in Hr.
  specialize (IH (exec1 a x p) r). destruct (drain n (exec1 a x p)). simpl in *. tauto.
Qed.

Lemma in_turn_in a (l : @requests Op) x : In x (in_turn a l) -> In x l.
Proof.
  unfold in_turn. destruct (match a with Some _ => _ | None => _ end); auto. intros H.
  apply in_app_or in H as [H|H]; now apply filter_In in H.
Qed.

(** ** The causal part of a handler *)
Section One.
Variables (i : nat) (New : urec -> Prop) (s0 : st).
Hypothesis Hi : replica i.
Notation Moved := (Moved i New).

(** From [s0], the work [b] of replica [i] has led to [s]. *)
Record Did (b : work) (s : st) : Prop := {
  D_moved : Moved s0 (core_of b) (hist s0 i ++ ran b) s;
  D_stable : LF (core_of b);
  D_sent : forall o, In o (sent b) -> shown s o;
  D_waiting : incl (waiting (now b)) (queries s0) }.
Definition does (s : st) (b : work) : Prop := exists s', ext s s' /\ Did b s'.

Lemma did_inv b s : Did b s -> Inv s.
Proof. intros D. apply D. Qed.
Lemma did_rm b s : Did b s -> rms s i = core_of b.
Proof. intros D. apply D. Qed.
Lemma did_me b s : Did b s -> me (core_of b) = i.
Proof. intros D. rewrite <- (did_rm b s D). apply (I_own s (did_inv b s D) i Hi). Qed.
Lemma did_does b s : Did b s -> does s b.
Proof. exists s. auto using ext_refl. Qed.
Lemma does_then s b b' : does s b -> (forall s', Did b s' -> does s' b') -> does s b'.
Proof. intros (s1 & E & D) H. destruct (H s1 D) as (s2 & E' & D'). exists s2. eauto using ext_trans. Qed.

Lemma did_start m : Inv s0 -> rms s0 i = core m -> LF (core m) -> incl (waiting m) (queries s0) ->
  Did (start m) s0.
Proof.
  intros I R Fx W. constructor; auto; [|easy]. unfold core_of. simpl. rewrite app_nil_r, <- R.
  now apply moved_refl.
Qed.

Lemma did_emit o b s : Did b s -> shown s o -> Did (emit o b) s.
Proof.
  intros [M Fx S W] H. constructor; auto. simpl. intros x Hx. apply in_app_or in Hx as [Hx|[<-|[]]]; auto.
Qed.
Lemma did_control l ow un b s : Did b s -> incl l (queries s0) -> Did (with_ctl l ow un b) s.
Proof. intros [M Fx S W] H. now constructor. Qed.
Lemma did_receipts ow un b s : Did b s -> Did (with_ctl (waiting (now b)) ow un b) s.
Proof. intros D. apply did_control, D. exact D. Qed.

Lemma did_move b b' s l : Did b s -> (exists s', Moved s (core_of b') (hist s i ++ l) s') ->
  LF (core_of b') ->
  ran b' = ran b ++ l -> sent b' = sent b -> waiting (now b') = waiting (now b) -> does s b'.
Proof.
  intros [M _ S W] (s' & M') Fx R Es Ew. exists s'. split; [apply M'|]. constructor; rewrite ?Es, ?Ew; auto.
  - rewrite R, app_assoc, <- (M_hist _ _ _ _ _ _ M). eapply moved_trans; eauto.
  - intros o Ho. apply (shown_later s); [apply M|apply M'|auto].
Qed.

Lemma did_log v l b s : Did b s -> (exists s', Moved s (add_all (rms s i) v l) (hist s i) s') ->
  does s (do_commit (CLog v l) b).
Proof.
  intros D (s1 & M). rewrite (did_rm b s D) in M. unfold do_commit, commit.
  destruct (settle _) as [a k] eqn:S. rewrite <- (M_rm _ _ _ _ _ _ M) in S.
  destruct (apply_stable i New Hi s1 a k (M_inv _ _ _ _ _ _ M) S) as (Fx & s2 & M2).
  rewrite (M_hist _ _ _ _ _ _ M) in M2. apply (did_move b _ s k); auto. exists s2. eapply moved_trans; eauto.
Qed.

Lemma did_table t b s : Did b s -> (forall k, replica k -> Knows s k (nth k t []) (rts (core_of b))) ->
  does s (with_core (with_tbl (core_of b) t) b).
Proof.
  intros D K. apply (did_move b _ s []); rewrite ?app_nil_r; auto; [|exact (D_stable b s D)].
  rewrite <- (did_rm b s D) in *. apply set_table; auto. apply D.
Qed.

Lemma did_reply c b s : Did b s -> Did (reply c (timestamp_of (rms s i) c) b) s.
Proof.
  intros D. destruct (timestamp_of _ _) as [t|] eqn:T; auto. apply did_emit; auto.
  apply (reply_shown s i); auto. apply D.
Qed.

Lemma did_answer c prev b b' s :
  Did b s -> In (c, prev) (queries s0) -> answer c prev b = Some b' -> Did b' s.
Proof.
  intros D Q. unfold answer, on_query. destruct (vleb _ _ _) eqn:L; [|easy]. intros [= <-].
  apply did_emit; auto. apply vleb_spec in L. split.
  - exists prev. now rewrite (proj2 (M_clients _ _ _ _ _ _ (D_moved b s D))).
  - pose proof (D_stable b s D) as Fx. rewrite <- (did_rm b s D) in *. apply snapshot_now; auto. apply D.
Qed.

Lemma did_answer_waiting b s : Did b s -> Did (answer_waiting b) s.
Proof.
  intros D. unfold answer_waiting.
  assert (G : forall l b k, Did b s -> incl l (queries s0) -> incl k (queries s0) ->
    let x := fold_left answer_one l (b, k) in Did (fst x) s /\ incl (snd x) (queries s0)).
  { induction l as [|[c prev] l IH]; simpl; intros x k Dx L K; auto. apply incl_cons_inv in L as [Q L].
    destruct (answer c prev x) eqn:A; apply IH; eauto using did_answer.
    apply incl_app; auto. now intros y [<-|[]]. }
  destruct (G (waiting (now b)) b [] D (D_waiting b s D) (incl_nil_l _)) as [A B].
  destruct (fold_left _ _ _). now apply did_control.
Qed.

Section Configured.
Variable C : cfg.
Hypothesis HC : absent C = [SEQ].

Lemma did_pull prev b s : Did b s -> Did (pull_for C prev b) s.
Proof.
  intros D. unfold pull_for. destruct (first_beyond _ _); auto. destruct (_ && _); auto. now apply did_emit.
Qed.
Lemma did_send j v b s : Did b s -> Did (send_gossip C j v b) s.
Proof. intros D. apply did_emit; auto. rewrite <- (did_rm b s D). apply gossip_shown; auto. apply D. Qed.
Lemma did_gossip j b s : Did b s -> Did (gossip C j b) s.
Proof. intros D. now apply did_receipts, did_send. Qed.
Lemma did_batch b s : Did b s -> Did (send_full_batch C b) s.
Proof.
  intros D. unfold send_full_batch. destruct (_ && _); auto. apply (did_receipts (owed (now b)) 0) in D.
  revert D. generalize (with_ctl (waiting (now b)) (owed (now b)) 0 b).
  induction (partners C) as [|j l IH]; simpl; auto using did_gossip.
Qed.

Lemma did_collect b s : Did b s -> does s (do_collect C b).
Proof.
  intros D. unfold do_collect, collects. destruct (_ && _); [now apply did_does|].
  apply (did_move b _ s []); auto; [|exact (D_stable b s D)]. rewrite app_nil_r.
  destruct (floor_le (tget (core_of b)) (counted C (core_of b)) (rts (core_of b))) as [A B].
  pose proof (discard_records i New Hi s (discardable (counted C (core_of b)) (core_of b))) as X.
  rewrite (did_rm b s D) in X. apply X; [apply D|exact A|]. intros k [Hk Ns] Ni M. apply B.
  unfold counted, needed, peers, keeps, updatable, is_absent. rewrite HC, (did_me b s D), !filter_In, in_seq.
  simpl. apply Nat.eqb_neq in Ns, Ni. rewrite Ns, Ni, orb_true_iff, !Nat.ltb_lt. splits; auto. lia.
Qed.

Lemma did_finish b s : Did b s -> does s (drop_needless_receipts C (answer_waiting (do_collect C b))).
Proof.
  intros D. apply (does_then _ _ _ (did_collect b s D)). intros s' D'.
  now apply did_does, did_receipts, did_answer_waiting.
Qed.

Variable m : @mgr Op Val.
Hypothesis D0 : Did (start m) s0.
Let R0 : rms s0 i = core m := did_rm _ _ D0.

Lemma did_retry c : Did (reply c (if finished (core m) c then None else timestamp_of (core m) c)
  (start m)) s0.
Proof. destruct (finished _ _); auto. rewrite <- R0. now apply did_reply. Qed.

Lemma did_update q : In q (reqs s0) -> is_forced (q_op q) = false -> (forall r, r_org r = i -> New r) ->
  does s0 (on_update C m q).
Proof.
  intros Hq Fq N. unfold on_update. destruct (known _ _) eqn:K; [apply did_does, did_retry|].
  destruct (updatable _) eqn:U; [|now apply did_does, did_emit].
  destruct (plausible _ _) eqn:Pl; [|now apply did_does, did_emit; [apply did_emit|]].
  cbn [negb]. destruct (_ && _); [now apply did_does, did_emit|].
  pose proof (did_inv _ _ D0) as I. pose proof (did_me _ _ D0 : me (core m) = i) as Me.
  apply Nat.ltb_lt in U. apply Nat.leb_le in Pl. rewrite Me in U, Pl. set (r := stamp (core m) q).
  assert (O : r_org r = i) by exact Me. pose proof (proj2 Hi) as Ns.
  assert (Sq : r_seq r = S (get (rts (core m)) i))
    by (unfold r_seq; simpl; rewrite Me; now apply get_vset_eq).
  assert (W : WF r).
  { unfold WF. rewrite Sq, O. splits; simpl; [auto| |lia]. intros j Hj Nj. rewrite Me.
    now apply get_vset_neq. }
  destruct (add_one i New Hi s0 r) as (s1 & M); rewrite ?R0, ?O; auto.
  - exists q. rewrite Fq, O. splits; auto.
  - intros x Hx [Ox [Sx|[X _]]]; [|congruence]. pose proof (own_records s0 x I Hx) as X. unfold counts in X.
    rewrite Ox, O, R0 in X. specialize (X Ns). lia.
  - right. splits; auto. split; auto. unfold known in K. simpl. now destruct (finished _ _).
  - destruct (did_log (count (core m) r) [r] _ _ D0) as (s2 & E & D); [exists s1; now rewrite R0 in *|].
    apply (does_then _ (reply (q_cid q) (Some (r_ts r)) (record C q (start m)))).
    + exists s2. split; auto. apply did_emit; [now apply did_pull, did_receipts|].
      assert (Hr : In r (acc s2)).
      { apply (received_iff s2 i r (did_inv _ _ D) Hi).
        rewrite (did_rm _ _ D), (M_hist _ _ _ _ _ _ (D_moved _ _ D)), !in_app_iff. unfold do_commit, commit.
        set (a := add_all _ _ _). pose proof (drain_loses_nothing (length (pend a)) a r) as X.
        fold (settle a) in X. destruct (settle a). destruct X; auto. apply in_elt. }
      split; [now apply Gen_ts|]. exists r. auto using vle_refl.
    + intros s3 D3. apply (does_then _ _ _ (did_collect _ _ D3)). intros s4 D4.
      now apply did_does, did_receipts, did_batch, did_answer_waiting.
Qed.

Lemma did_query c prev : In (c, prev) (queries s0) -> Did (on_query_message C m c prev) s0.
Proof.
  intros Q. unfold on_query_message. destruct (answer _ _ _) eqn:A; [eauto using did_answer|].
  destruct (_ && _); [now apply did_emit|]. pose proof (did_pull prev _ _ D0) as D. apply did_control; auto.
  intros x Hx. apply in_wput in Hx as [->|Hx]; auto. now apply (D_waiting _ _ D).
Qed.

Lemma did_hear g : shown s0 (OGossip g) -> does s0 (on_gossip C m g).
Proof.
  intros Hg. unfold on_gossip. destruct (_ && _); [now apply did_does, did_emit|].
  set (b1 := with_ctl _ _ _ _). assert (D1 : Did b1 s0) by exact (did_receipts _ _ _ _ D0).
  destruct (take _ _ _) as [v l] eqn:T. set (b2 := match l with [] => b1 | _ => _ end).
  apply (does_then _ b2).
  { unfold b2. destruct l; [now apply did_does|]. apply did_log; auto. rewrite <- R0 in T.
    apply (add_received i New Hi (g_ts g) (g_log g)); auto; [apply D0|apply Hg]. }
  intros s D. apply (does_then _ (with_core (learn (core_of b2) g) b2)); [|intros s'; apply did_finish].
  apply did_table; auto. intros k Hk. rewrite nth_map_seq by apply Hk. pose proof (did_inv _ _ D) as I.
  pose proof (O_table _ _ _ _ (I_own s I i Hi) k Hk) as Old. rewrite (did_rm _ _ D) in Old.
  destruct (g_comp g && _) eqn:L; auto. apply andb_true_iff in L as [Co L]. apply vleb_spec in L.
  apply (shown_later s0 s) in Hg as (_ & _ & Hg); [|apply D0|apply D]. destruct (Hg Co) as [A B].
  pose proof (I_shared s I) as G. apply knows_max; [auto| |eauto using knows_le, vle_refl].
  destruct (Nat.eqb_spec k (g_src g)) as [->|]; auto. apply knows_max; eauto using knows_le, vle_refl.
Qed.

Lemma did_restart : does s0 (start (on_start C (core m))).
Proof.
  destruct (did_table (tbl (Handlers.begins C (core m))) _ _ D0) as (s & E & [M Fx S _]).
  - intros k Hk. pose proof (did_inv _ _ D0) as I. cbn [Handlers.begins tbl with_tbl].
    rewrite nth_map_seq, restart_row by apply Hk. destruct (is_absent _ _); [apply knows_nil, I|].
    destruct (keeps _ _) eqn:K; [|apply knows_nil, I]. unfold keeps, updatable in K.
    rewrite (did_me _ _ D0 : me (core m) = i), orb_true_iff, !Nat.ltb_lt in K. unfold core_of. simpl.
    rewrite <- R0. now apply (I_own s0 I i Hi).
  - exists s. split; auto. now constructor.
Qed.
End Configured.

(** ** Consensus
    The records that a handler adds to the log are still there at its end. So it is enough to know that the
    forced records agree in the end, and [ConsensusSafety] has proved that. *)
Section ConsensusMessage.
Variables (C : settings) (m0 : @mgr Op Val).
Hypothesis HC : proper C.
Hypothesis Wi : i < nR.
Hypothesis old_records : forall r, In r (acc s0) -> New r.
Hypothesis agreement : forall x r, New x -> New r -> r_org r = SEQ -> collide x r -> x = r.

Record Ok (w : owork) (s : st) : Prop := {
  K_did : Did (base w) s;
  K_queries : patient (now (base w)) /\ answers m0 (base w);
  K_votes : Votes s i (seat_ w) (wanted_ w) (offered_ w);
  K_notes : forall k x, In (k, x) (notes w) -> valid_note s x;
  K_promises : forall p, In (Accept p) (promises w) -> valid s (snd p) }.

Definition holds (b : work) (r : urec) : Prop := In r (ran b) \/ In r (pend (core_of b)).
Definition Good (w : owork) : Prop := (forall r, holds (base w) r -> New r) -> exists s, Ok w s.

Lemma good_step w w' : Good w -> still (base w) (base w') -> (forall s, Ok w s -> Ok w' s) -> Good w'.
Proof.
  intros G [A B] H N. unfold holds in N. rewrite A, B in N. destruct (G N) as (s & K). eauto.
Qed.

Lemma ok_emit o w s : Ok w s -> shown s o -> Ok (with_base (emit o) w) s.
Proof.
  intros [D [Pa A] V N] H. constructor; auto; [now apply did_emit|]. split; auto. intros c prev Hc.
  destruct (A c prev Hc) as [|(v & t & X)]; auto. right. exists v, t. apply in_or_app. auto.
Qed.
Lemma ok_say to x w s : Ok w s -> valid_note s x -> Ok (say to x w) s.
Proof.
  intros [D Q V N] H. constructor; auto. simpl. intros k y Hy. apply in_app_or in Hy as [Hy|Hy]; eauto.
  now apply in_map_iff in Hy as (j & [= _ <-] & _).
Qed.
Lemma ok_role r w s : Ok w s -> valid_role s i r -> Ok (with_role r w) s.
Proof. intros [D Q [] N] H. now do 2 (constructor; auto). Qed.
Lemma ok_join v w s : Ok w s -> Ok (promise_to (Join v) w) s.
Proof. intros [D Q [] N]. constructor; auto; [now constructor|]. intros p [|[[=]|[]]]%in_app_or. auto. Qed.
Lemma ok_accept p w s : Ok w s -> backed s i (snd p) -> Ok (promise_to (Accept p) w) s.
Proof.
  intros [D Q [] N] H. constructor; auto; [constructor; auto; now intros q [= <-]|].
  intros q [|[[= <-]|[]]]%in_app_or; [auto|apply H].
Qed.
Lemma ok_wanted l w s : Ok w s -> (forall x, In x l -> In x (wanted_ w) \/ forced_request s (fst (snd x))) ->
  Ok (with_wanted l w) s.
Proof. intros [D Q [] N] H. do 2 (constructor; auto). intros x Hx. destruct (H x Hx); auto. Qed.
Lemma ok_offered o w s : Ok w s -> (forall p, o = Some p -> valid s (snd p)) -> Ok (with_offered o w) s.
Proof. intros [D Q [] N] H. now do 2 (constructor; auto). Qed.
Lemma ok_pull_from k w s : Ok w s -> Ok (pull_from k w) s.
Proof. intros K. unfold pull_from. destruct (_ =? _); auto. now apply ok_emit. Qed.
Lemma still_pull_from k (w : owork) : still (base w) (base (pull_from k w)).
Proof. unfold pull_from. now destruct (_ =? _). Qed.
Lemma ok_same w s : Ok w s -> Ok (with_base (fun b => b) w) s.
Proof. now intros []. Qed.

Lemma ok_follow k w s : Ok w s -> Ok (follow k w) s.
Proof.
  intros K. unfold follow. set (mine := filter _ _). assert (L : incl mine (wanted_ w)) by apply incl_filter.
  assert (K1 : Ok (with_wanted mine (with_offered None (with_role Follower w))) s).
  { apply ok_wanted; auto. apply ok_offered; [now apply ok_role|easy]. }
  revert K1. generalize (with_wanted mine (with_offered None (with_role Follower w))). clearbody mine.
  induction mine as [|x l IH]; simpl; intros u Ku; auto. apply incl_cons_inv in L as [Hx L].
  apply IH, ok_say; auto. now apply (V_wanted _ _ _ _ _ (K_votes w s K)).
Qed.

Lemma ok_proposal p w s : Ok w s -> valid s (snd p) -> Ok (on_proposal p w) s.
Proof.
  intros K V. unfold on_proposal. destruct (_ || _).
  { destruct (match accepted _ with Some _ => _ | None => _ end); [|destruct (earlier _ _)]; auto;
      now apply ok_say. }
  destruct (match snd p with [] => _ | _ => _ end) eqn:L; cbn [negb].
  - apply ok_say; [|exact I]. apply ok_accept.
    + apply ok_offered; [|easy]. destruct (same _ _); auto using ok_follow.
    + split; auto. rewrite (did_rm _ _ (K_did w s K)). destruct (snd p); [easy|now apply vleb_spec].
  - apply ok_offered; [now apply ok_pull_from|now intros q [= <-]].
Qed.
Lemma still_proposal p (w : owork) : still (base w) (base (on_proposal p w)).
Proof.
  unfold on_proposal. destruct (_ || _).
  { now destruct (match accepted _ with Some _ => _ | None => _ end); [|destruct (earlier _ _)]. }
  destruct (negb _); [apply still_pull_from|]. simpl. destruct (same _ _); [easy|].
  now rewrite (proj1 (follow_spec _ w)).
Qed.

Lemma good_replies w : Good w -> Good (answer_wanted w).
Proof.
  intros G. unfold answer_wanted.
  generalize (filter (fun x => known (rm_of w) (fst x) && snd (snd x)) (wanted_ w)).
  intros l. set (f := fun (u : owork) (x : cid * (req * bool)) => with_base _ u).
  assert (X : forall u, rm_of u = rm_of w -> let u' := fold_left f l u in
    still (base u) (base u') /\ wanted_ u' = wanted_ u /\ forall s, Ok u s -> Ok u' s).
  { induction l as [|x l IH]; simpl; intros u R; [easy|].
    assert (S : still (base u) (base (f u x))) by apply still_reply.
    destruct (IH (f u x)) as (A & B & D); [rewrite <- R; apply S|]. splits; eauto using still_trans.
    intros s K. apply D. unfold f. destruct (timestamp_of _ _) eqn:T; [|now apply ok_same].
    apply ok_emit; auto. apply (reply_shown s i); [apply K|auto|]. rewrite <- R in T.
    now rewrite (did_rm _ _ (K_did u s K)). }
  destruct (X w eq_refl) as (A & B & D). apply (good_step w); auto. intros s K. apply ok_wanted; auto.
  rewrite B. intros x Hx. apply filter_In in Hx as []. auto.
Qed.

(** Chosen records enter the log, one position after the other. *)
Lemma add_chosen l : forall s, Inv s -> l <> [] -> map r_seq l = seq (S (held SEQ (rms s i))) (length l) ->
  (forall r, In r (acc s) -> New r) ->
    (forall r, In r l -> WF r /\ r_org r = SEQ /\ requested s r /\ New r) ->
  let v := vset nR (rts (rms s i)) SEQ (held SEQ (rms s i) + length l) in
  exists s', Moved s (add_all (rms s i) v l) (hist s i) s'.
Proof.
  induction l as [|r l IH]; [easy|]. intros s I _ [= Sq Sl] N H v.
  destruct (H r) as (W & O & Rq & Nr); [now left|].
  destruct (add_one i New Hi s r) as (s' & M); rewrite ?O; auto; [right; now splits|].
  assert (Hd : held SEQ (recv1 (rms s i) r) = S (held SEQ (rms s i))).
  { unfold held at 1. simpl. now rewrite O, get_vset_eq. }
  destruct l as [|x l].
  - exists s'. unfold v, recv1 in *. simpl. now rewrite Nat.add_1_r, <- Sq, <- O.
  - destruct (IH s') as (s2 & M2); rewrite ?(M_rm _ _ _ _ _ _ M), ?Hd; try easy; [apply M| | |].
    + intros y Hy. destruct (M_new _ _ _ _ _ _ M y Hy); auto.
    + intros y Hy. destruct (H y) as (A & B & D & G); [now right|]. splits; auto.
      apply (requested_later s); auto. apply M.
    + exists s2. rewrite (M_rm _ _ _ _ _ _ M), (M_hist _ _ _ _ _ _ M), Hd in M2.
      cbn [recv1 add_all rts] in M2.
      rewrite O, vset_twice, Nat.add_succ_comm in M2. rewrite add_all_cons. eapply moved_trans; eauto.
Qed.

Lemma did_choose p b s : Did b s -> backed s i p -> let l :=
  filter (fun r => held SEQ (core_of b) <? r_seq r) p in
  l <> [] -> (forall r, In r l -> New r) -> does s (do_commit (choose SEQ (core_of b) p) b).
Proof.
  intros D [V L] l Nl N. pose proof (fun r => valid_requested s p r V) as Rq.
  destruct V as (v & t & ready & limit & _ & _ & Ep & Np). set (n := get t SEQ) in Ep.
  set (qs := decide_all _ _ _ _ _) in Ep. assert (Ne : qs <> []) by (intros E; now rewrite E in Ep).
  apply did_log; auto. fold l. specialize (L SEQ place).
  fold (begins SEQ p) in L. rewrite Ep, decided_begins, (did_rm b s D) in L by assumption.
  assert (W : forall r, In r l -> In r p /\ WF r /\ r_org r = SEQ).
  { intros r Hr. apply filter_In in Hr as [Hr _]. split; auto. rewrite Ep in Hr. now apply decided_wf in Hr. }
  pose proof (choose_turns SEQ place t qs n _ L) as T. rewrite <- Ep in T. fold (held SEQ (core_of b)) in T.
  fold l in T. replace (turns SEQ l) with (map r_seq l) in T.
  2:{ unfold turns. f_equal. clear -W. induction l as [|r l IH]; simpl; auto. unfold is_ordered at 1.
      destruct (W r) as (_ & _ & ->); [now left|]. rewrite Nat.eqb_refl. f_equal. apply IH.
      auto using in_cons. }
  pose proof (f_equal (@length nat) T) as Len. rewrite map_length, seq_length in Len. rewrite <- Len in T.
  replace (Nat.max _ (final p)) with (held SEQ (core_of b) + length l)
    by (rewrite Ep, decided_final by assumption; lia).
  clearbody l. rewrite <- (did_rm b s D) in *. apply add_chosen; auto; [apply D| |].
  - intros r Hr. destruct (M_new _ _ _ _ _ _ (D_moved b s D) r Hr); auto.
  - intros r Hr. destruct (W r Hr) as (A & B & O). auto.
Qed.

Lemma holds_finish v l b r : holds b r \/ In r l ->
  holds (drop_needless_receipts C (answer_waiting (do_collect C (do_commit (CLog v l) b)))) r.
Proof.
  intros H. set (b1 := do_commit _ b). assert (H1 : holds b1 r).
  { unfold holds, b1, do_commit, commit. set (a := add_all _ _ _).
    pose proof (drain_loses_nothing (length (pend a)) a r) as X. fold (settle a) in X. destruct (settle a).
    simpl in *. unfold holds in H. rewrite in_app_iff in *. tauto. }
  change (holds (answer_waiting (do_collect C b1)) r). unfold holds.
  destruct (still_answer (do_collect C b1)) as [-> ->]. unfold do_collect. destruct (collects _ _); auto.
  simpl. now rewrite app_nil_r.
Qed.

Section Next.
Variable next : owork -> owork.
Hypothesis next_good : forall w, Good w -> Good (next w).
Notation record_next := (record_with SEQ C next).

Lemma good_record w : Good w -> Good (record_next w).
Proof.
  intros G. apply next_good. destruct (accepted (seat_ w)) as [[c p]|] eqn:A; auto.
  destruct (choose SEQ (rm_of w) p) as [v [|r l]|] eqn:Ch; auto. intros N.
  destruct G as (s & [D [_ An] V Nt]); [intros x Hx; apply N, holds_finish; auto|].
  set (b1 := do_commit (CLog v (r :: l)) (base w)). assert (X : does s b1).
  { unfold b1. rewrite <- Ch. injection Ch as _ Ch. unfold rm_of in Ch.
    apply did_choose; rewrite ?Ch; try easy; [exact (V_accepted _ _ _ _ _ V _ A)|].
    intros x Hx. apply N, holds_finish. auto. }
  destruct (does_then _ _ _ X (did_finish C HC b1)) as (s' & E' & D'). exists s'.
  pose proof (did_inv _ _ D) as I. constructor; auto.
  - destruct (end_ok C m0 b1 (drop_needless_receipts C (answer_waiting (do_collect C b1)))) as [[Pa _] An'];
      auto using incl_refl.
    unfold b1, do_commit. now destruct (commit _ _).
  - now apply (votes_later s).
  - intros k x Hx. apply (note_later s); eauto.
  - intros x Hx. apply (valid_later s); auto.
Qed.

Lemma good_choose w : Good w -> Good (choose_if_accepted C record_next w).
Proof.
  intros G. unfold choose_if_accepted. destruct (role _) as [| |n [p|] l] eqn:R; auto.
  destruct (is_quorum _ _); auto. apply good_record, (good_step w); [auto|easy|]. intros s K.
  pose proof (V_role _ _ _ _ _ (K_votes w s K)) as V. rewrite R in V. apply ok_say; [|exact I].
  apply ok_accept; auto. now apply ok_role.
Qed.

Lemma good_propose n p w : Good w -> (forall s, Ok w s -> backed s i (snd p)) ->
  Good (propose C record_next n p w).
Proof.
  intros G B. apply good_choose, (good_step w); [auto|easy|]. intros s K. apply ok_say; [|now apply B].
  apply ok_role; auto. intros q [= <-]. auto.
Qed.

Lemma good_propose_next w : Good w -> Good (propose_next SEQ decide (batch_max C) C record_next w).
Proof.
  intros G. unfold propose_next. destruct (role _) as [| |n [p|] l]; auto.
  destruct (Nat.eqb_spec (get (vts (rm_of w)) SEQ) (held SEQ (rm_of w))) as [V|]; auto. cbn [negb].
  destruct (decide_all _ _ _ _ _) as [|q qs] eqn:Dq; auto. apply good_propose; auto. intros s K. cbn [snd].
  pose proof (K_did w s K) as D. pose proof (did_inv _ _ D) as I. pose proof (D_stable _ _ D) as Fx.
  unfold rm_of in *. rewrite <- (did_rm _ _ D) in *. split.
  - eexists (val (rms s i)), (vts (rms s i)), _, (batch_max C).
    splits; [now apply snapshot_now| |now rewrite V, <- Dq|easy]. intros x Hx.
    apply filter_In in Hx as [Hx L]. apply andb_true_iff in L as [L _]. split; [|now apply vleb_spec].
    apply in_map_iff in Hx as (y & <- & Hy).
    now apply (V_wanted _ _ _ _ _ (K_votes w s K)), in_turn_in with (1 := Hy).
  - intros k Hk. simpl. rewrite get_vset by assumption. destruct (Nat.eqb_spec k SEQ) as [->|]; auto.
    now apply (L_vr _ _ _ _ (O_log _ _ _ _ (I_own s I i Hi))).
Qed.

Lemma good_lead w : Good w -> Good (lead_if_joined SEQ decide (batch_max C) C record_next w).
Proof.
  intros G. unfold lead_if_joined. destruct (role _) as [|l|] eqn:R; auto. destruct (negb _); auto.
  destruct (unfinished _ _ _) as [[j p]|] eqn:U; [destruct (vleb _ _ _) eqn:L|].
  - apply good_propose; auto. intros s K. split; [|rewrite (did_rm _ _ (K_did w s K)); now apply vleb_spec].
    pose proof (V_role _ _ _ _ _ (K_votes w s K)) as V. rewrite R in V. unfold unfinished in U.
    destruct (newest l) as [[k [b q]]|] eqn:N; [|easy]. destruct (_ <? _); [|easy]. injection U as _ <-.
    exact (V _ _ (newest_in _ _ _ N)).
  - apply (good_step w); auto using still_pull_from, ok_pull_from.
  - apply good_propose_next, (good_step w); [auto|easy|]. intros s K. now apply ok_role.
Qed.

Lemma good_continue w : Good w -> Good (continue_with SEQ decide (batch_max C) C record_next w).
Proof.
  intros G. apply good_replies in G. apply good_propose_next, good_lead.
  destruct (offered_ (answer_wanted w)) as [p|] eqn:O; auto.
  apply (good_step _ _ G (still_proposal p (with_offered None (answer_wanted w)))). intros s K.
  apply ok_proposal; [now apply ok_offered|]. now apply (V_offered _ _ _ _ _ (K_votes _ s K)).
Qed.
End Next.

Lemma good_ordering w : Good w -> Good (continue_ordering SEQ decide (batch_max C) C w).
Proof.
  unfold continue_ordering. generalize (2 + length (wanted_ w)) as n. intros n. revert w.
  induction n as [|n IH]; simpl; auto. now apply good_continue.
Qed.

Lemma good_start_view w : Good w -> Good (start_view SEQ decide (batch_max C) C w).
Proof.
  intros G. apply (good_lead _ good_ordering), (good_step w); [auto|easy|]. intros s K.
  apply ok_say; [|exact I]. apply ok_role; [now apply ok_join|]. intros j p [[= _ A]|[]].
  now apply (V_accepted _ _ _ _ _ (K_votes w s K)).
Qed.

(** The input of the handler is valid in [s0]. *)
Hypothesis I0 : Inv s0.
Lemma ok_ext w s : Ok w s -> ext s0 s.
Proof. intros K. apply K. Qed.

Lemma good_request q b w : Good w -> forced_request s0 q ->
  Good (on_ordered_update SEQ decide (batch_max C) C q b w).
Proof.
  intros G Hq. unfold on_ordered_update. destruct (_ && _).
  { destruct b; auto. apply (good_step w); [auto|easy|]. intros s K. now apply ok_emit. }
  generalize (b || match find (fun x => ceqb (q_cid q) (fst x)) (wanted_ w) with
    Some (_, (_, b)) => b | None => false end). intros replies. set (w1 := with_base _ _).
  assert (G1 : Good w1).
  { apply (good_step w); [auto|apply still_pull|]. intros s K. pose proof (ok_ext _ _ K) as E.
    assert (K1 : Ok (with_wanted (want (q_cid q) (q, replies) (wanted_ w)) w) s).
    { apply ok_wanted; auto. intros x Hx. apply want_in in Hx as [->|]; eauto using request_later. }
    unfold w1, with_base, pull_for. destruct (first_beyond _ _); [destruct (_ && _)|]; try exact K1.
    now apply (ok_emit _ _ _ K1). }
  destruct (role _); auto; [|now apply (good_propose_next _ good_ordering)].
  destruct (_ || _); [now apply good_start_view|]. destruct replies; auto.
  apply (good_step w1); [auto|easy|]. intros s K. pose proof (ok_ext _ _ K) as E. apply ok_say; auto.
  now apply (request_later s0).
Qed.

Lemma good_new_view from v w : Good w -> Good (on_new_view SEQ decide (batch_max C) C from v w).
Proof.
  intros G. unfold on_new_view. destruct (earlier v _).
  { apply (good_step w); [auto|easy|]. intros s K. now apply ok_say. }
  assert (J : forall u s, Ok u s -> Ok (say [snd v] (Joined v (accepted (seat_ u))) u) s).
  { intros u s K. apply ok_say; auto. intros p A. now apply (V_accepted _ _ _ _ _ (K_votes u s K)). }
  destruct (_ =? _), (earlier _ v); auto.
  - apply good_start_view, (good_step w); [auto|easy|]. intros s K. apply ok_role; [now apply ok_join|easy].
  - apply (good_step w); auto using ok_follow, ok_join. simpl. now rewrite (proj1 (follow_spec _ _)).
  - now apply (good_step w); auto.
Qed.

Variable m : @orderer Op Val.
Hypothesis G0 : Good (begin m).

Lemma good_consensus from x : valid_note s0 x -> Good (on_consensus SEQ decide (batch_max C) C m from x).
Proof.
  intros V. unfold on_consensus. destruct (negb _); auto. destruct x as [q|v|v y|p|b|b].
  - destruct (known _ _); auto. now apply good_request.
  - now apply good_new_view.
  - destruct (role _) as [|l|] eqn:R; auto. destruct (same _ _); auto.
    apply (good_lead _ good_ordering), (good_step (begin m)); [auto|easy|]. intros s K.
    pose proof (ok_ext _ _ K) as E. apply ok_role; auto.
    pose proof (V_role _ _ _ _ _ (K_votes _ s K)) as L. rewrite R in L. intros j p Hp.
    apply put_in in Hp as [[= _ Hp]|Hp]; [apply (valid_later s0)|]; eauto.
  - apply (good_step (begin m)); [auto|apply still_proposal|]. intros s K. pose proof (ok_ext _ _ K) as E.
    apply ok_proposal; auto. now apply (valid_later s0).
  - destruct (role _) as [| |n [p|] l] eqn:R; auto. destruct (equal _ _); auto.
    apply (good_choose _ good_ordering), (good_step (begin m)); [auto|easy|]. intros s K. apply ok_role; auto.
    pose proof (V_role _ _ _ _ _ (K_votes _ s K)) as L. now rewrite R in L.
  - destruct (accepted _) as [[c p]|]; auto. destruct (equal _ _); auto.
    now apply (good_record _ good_ordering).
Qed.

Lemma good_timer : Good (on_order_timer SEQ decide (batch_max C) C m).
Proof.
  unfold on_order_timer. destruct (role _) as [|l|n [p|] l] eqn:R; auto.
  - destruct (orb _ (existsb _ _)); auto. now apply good_start_view.
  - apply (good_lead _ good_ordering), (good_step (begin m)); [auto|easy|]. intros s K.
    pose proof (V_role _ _ _ _ _ (K_votes _ s K)) as L. rewrite R in L. apply ok_say; [|exact I].
    apply ok_role; auto. intros j p Hp. apply filter_In in Hp as [Hp _]. eauto.
  - apply (good_step (begin m)); [auto|easy|]. intros s K. apply ok_say; auto.
    pose proof (V_role _ _ _ _ _ (K_votes _ s K)) as L. rewrite R in L. now apply L.
Qed.
End ConsensusMessage.
End One.
End ForcedPreservation.
