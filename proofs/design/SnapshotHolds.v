(** Proves that installing a snapshot has the same result as receiving gossip ([SnapshotClaim]).
    [SnapshotRuns] shows that the replicas of [Claim] meet the assumptions. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution ReplicaFacts SnapshotClaim.

Section Sound.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation veq := (veq nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).
Variable all : list urec.
Hypothesis made : well_made all.
Implicit Types (s : rm) (h : list urec).

Lemma made_wf r : In r all -> WF r.
Proof. apply made. Qed.

(** The part of [sound] that also holds while stable records wait. *)
Record amid (floor : vec) s h : Prop := {
  A_counts : forall r, In r (h ++ pend s) <-> In r all /\ r_seq r <= get (rts s) (r_org r);
  A_covers : forall r, In r h -> vle (r_ts r) (vts s);
  A_bounds : vle floor (vts s) /\ vle (vts s) (rts s);
  A_least : forall v, vle floor v -> (forall r, In r h -> vle (r_prev r) v -> vle (r_ts r) v) -> vle (vts s) v;
  A_once : NoDup (h ++ pend s);
  A_order : ordered all h;
  A_value : val s = replay [] v0 h;
  A_table : forall r, In r all -> ~ In r h -> (In (r_cid r) (keys s) <-> In (r_cid r) (map r_cid h));
  A_log : incl (done s) h /\ forall r, In r h -> In r (done s) \/ r_seq r <= get (gone s) (r_org r) }.

Lemma sound_amid floor s h : sound all floor s h -> amid floor s h.
Proof. intros S. constructor; try apply S. exact (in_causal_order _ _ _ _ S). Qed.

Lemma amid_sound floor s h : amid floor s h -> LF s -> sound all floor s h.
Proof.
  intros A F. constructor; try apply A; auto. intros r. split.
  - intros H. split; [apply (A_counts _ _ _ A), in_or_app; now left|now apply A].
  - intros [H V]. pose proof (made_wf r H) as W. assert (K : In r (h ++ pend s)).
    { apply A. split; auto. apply WF_seq_le; auto. eapply vle_trans; [exact V|apply A]. }
    apply in_app_or in K as [K|K]; auto. elim (F r K). eapply vle_trans; [now apply WF_prev_ts|exact V].
Qed.

Lemma amid_exec floor s h r p : amid floor s h -> Permutation (pend s) (r :: p) -> ready (vts s) (pend s) r ->
  amid floor (exec1 s r p) (h ++ [r]).
Proof.
  intros A Pm [St First]. destruct (A_bounds _ _ _ A) as [B1 B2].
  assert (Pm' : Permutation (h ++ pend s) ((h ++ [r]) ++ p)) by now rewrite Pm, <- app_assoc.
  assert (Hr : In r all /\ r_seq r <= get (rts s) (r_org r)).
  { apply (A_counts _ _ _ A), in_or_app. right. rewrite Pm. now left. }
  assert (New : ~ In r h).
  { pose proof (A_once _ _ _ A) as N. rewrite Pm in N. apply NoDup_remove_2 in N. contradict N. apply in_or_app; auto. }
  destruct Hr as [Hr Sq]. pose proof (made_wf r Hr) as W.
  constructor; cbn [exec1 pend rts vts val done gone].
  - intros x. rewrite <- Pm'. apply A.
  - intros x H. apply in_app_or in H as [H|[<-|[]]]; [|apply vle_vmax_r].
    eapply vle_trans; [now apply A|apply vle_vmax_l].
  - split; [eapply vle_trans; [exact B1|apply vle_vmax_l]|]. apply vmax_lub; auto. intros j Hj.
    destruct (Nat.eq_dec j (r_org r)) as [->|N]; [exact Sq|]. rewrite (proj1 (proj2 W)) by assumption.
    specialize (St j Hj). specialize (B2 j Hj). lia.
  - intros v F C. assert (V : vle (vts s) v) by (apply (A_least _ _ _ A); auto using in_or_app).
    apply vmax_lub; auto. apply C; [apply in_or_app; right; now left|eapply vle_trans; eauto].
  - rewrite <- Pm'. apply A.
  - apply ordered_snoc; [apply A|]. intros d Hd L. assert (K : In d (h ++ pend s)).
    { apply A. split; auto. apply WF_seq_le; [now apply made_wf|]. eauto using vle_trans. }
    apply in_app_or in K as [K|K]; auto. now elim (First d K).
  - rewrite replay_snoc, <- (A_value _ _ _ A), app_nil_r.
    fold (keys s). now rewrite (memc_ext _ _ _ (A_table _ _ _ A r Hr New)).
  - intros x Hx N. rewrite map_app, in_app_iff, <- (A_table _ _ _ A x Hx) by (contradict N; apply in_or_app; auto).
    unfold keys. simpl. rewrite keys_eput. destruct (memc _ _) eqn:M; simpl; [|tauto]. apply memc_spec in M.
    split; auto. now intros [H|[<-|[]]].
  - destruct (A_log _ _ _ A) as [L1 L2]. split; intros x; simpl; rewrite in_app_iff; simpl.
    + intros [H|H]; auto.
    + intros [H|[H|[]]]; auto. destruct (L2 x H); auto.
Qed.

Lemma settle_sound floor s h : amid floor s h ->
  sound all floor (fst (settle s)) (h ++ snd (settle s)) /\ rts (fst (settle s)) = rts s.
Proof.
  intros A. assert (S : settles s (snd (settle s)) (fst (settle s))).
  { apply settle_settles; [|apply surjective_pairing]. intros r H. apply made_wf, (A_counts _ _ _ A), in_or_app. auto. }
  revert h A. induction S as [s F|s r p l s' Pm Rd _ IH]; intros h A.
  - rewrite app_nil_r. auto using amid_sound.
  - change (r :: l) with ([r] ++ l). rewrite app_assoc. now apply IH, amid_exec.
Qed.

Lemma amid_next floor s h r : amid floor s h -> In r all -> r_seq r = S (get (rts s) (r_org r)) -> amid floor (recv1 s r) h.
Proof.
  intros A Hr Sq. pose proof (made_wf r Hr) as W. constructor; try apply A; cbn [recv1 add_all pend rts vts].
  - intros x. rewrite app_assoc, in_app_iff, (A_counts _ _ _ A). simpl. split.
    + intros [[H L]|[<-|[]]]; split; auto; [|rewrite get_vset_eq by apply W; lia].
      rewrite get_vset by now apply made_wf. destruct (Nat.eqb_spec (r_org x) (r_org r)) as [E|]; [rewrite E in L|]; lia.
    + intros [H L]. rewrite get_vset in L by now apply made_wf. destruct (Nat.eqb_spec (r_org x) (r_org r)) as [E|]; auto.
      destruct (Nat.eq_dec (r_seq x) (r_seq r)); [right; left; now apply made|left]. rewrite E. split; auto. lia.
  - split; [apply A|]. intros j Hj. pose proof (proj2 (A_bounds _ _ _ A) j Hj). rewrite get_vset by assumption.
    destruct (Nat.eqb_spec j (r_org r)) as [->|]; lia.
  - rewrite app_assoc, <- Permutation_cons_append. constructor; [|apply A]. rewrite (A_counts _ _ _ A). lia.
Qed.

Lemma amid_take floor claimed h l : forall s, amid floor s h -> incl l all ->
  amid floor (add_all s (fst (take claimed (rts s) l)) (snd (take claimed (rts s) l))) h.
Proof.
  induction l as [|r l IH]; simpl; intros s A L.
  - unfold add_all. simpl. rewrite app_nil_r. now destruct s.
  - apply incl_cons_inv in L as [Hr L]. destruct (_ && _) eqn:C; auto.
    apply andb_true_iff in C as [C _]. apply Nat.eqb_eq in C. specialize (IH _ (amid_next _ _ _ _ A Hr C) L).
    simpl in IH. destruct (take _ _ l). simpl. now rewrite add_all_cons.
Qed.

(** Gossip with any records keeps a replica sound, also after an installation or a closing. *)
Theorem gossip_is_sound floor s h claimed l : sound all floor s h -> incl l all ->
  let (v, taken) := take claimed (rts s) l in let (s', ran) := commit s (CLog v taken) in
  sound all floor s' (h ++ ran) /\ rts s' = v.
Proof.
  intros S L. pose proof (settle_sound _ _ _ (amid_take _ claimed _ _ _ (sound_amid _ _ _ S) L)) as K.
  destruct (take _ _ _). simpl in *. now destruct (settle _).
Qed.

Theorem trim_is_sound floor s h upto : sound all floor s h -> sound all floor (trim s upto) h.
Proof.
  intros S. constructor; try apply S. destruct (keeps_log _ _ _ _ S) as [A B]. simpl. split; intros r; rewrite filter_In.
  - intros [H _]. auto.
  - intros H. rewrite Nat.ltb_lt, get_vmax by now apply made_wf, (covers_applied _ _ _ _ S).
    destruct (B r H); [|lia]. destruct (le_lt_dec (r_seq r) (Nat.max (get (gone s) (r_org r)) (get upto (r_org r)))); auto.
Qed.

Lemma empty_is_sound i : sound all [] (rm0 i) [].
Proof.
  apply amid_sound; [|easy]. constructor; simpl; try easy; auto using vle_nil, NoDup_nil; [|now intros [|]].
  intros r. split; [easy|]. intros [H L]. apply made_wf in H as (_ & _ & H). rewrite get_nil in L. lia.
Qed.

(** ** The received records determine the applied ones *)
Lemma holds_more floor s h s' h' : sound all floor s h -> sound all floor s' h' -> vle (rts s) (rts s') ->
  vle (vts s) (vts s') /\ incl h h'.
Proof.
  intros S S' L. assert (V : vle (vts s) (vts s')).
  { apply (is_least _ _ _ _ S); [apply S'|]. intros r H R.
    destruct (proj1 (counts_received _ _ _ _ S r)) as [A B]; auto using in_or_app.
    assert (K : In r (h' ++ pend s')) by (apply S'; split; auto; specialize (L _ (proj1 (made_wf r A))); lia).
    apply in_app_or in K as [K|K]; [now apply (covers_applied _ _ _ _ S')|now elim (none_stable _ _ _ _ S' r K)]. }
  split; auto. intros r H. apply (covers_applied _ _ _ _ S) in H as [A B]. apply S'. eauto using vle_trans.
Qed.

(** Sound replicas with equal replica timestamps and the same closed entries are alike. *)
Theorem sound_alike floor s h s' h' : sound all floor s h -> sound all floor s' h' -> veq (rts s') (rts s) ->
  alike all s h s' h'.
Proof.
  intros S S' E. destruct (holds_more _ _ _ _ _ S' S (veq_vle _ _ _ E)) as [A B]. apply veq_sym in E.
  destruct (holds_more _ _ _ _ _ S S' (veq_vle _ _ _ E)) as [A' B'].
  assert (Q : forall r, In r h <-> In r h') by (split; auto). unfold alike. splits; auto.
  - intros j Hj. apply Nat.le_antisymm; auto.
  - intros C. rewrite (value_is_replay _ _ _ _ S), (value_is_replay _ _ _ _ S'). apply C; auto.
    + eapply nodup_app_l, S.
    + eapply nodup_app_l, S'.
    + intros r H. now apply (covers_applied _ _ _ _ S).
    + intros k [->| ->]; [apply S|apply S'].
Qed.

(** ** A log brings all records beyond the discarded ones *)
Lemma take_two c (l1 l2 : list urec) : forall v, fst (take c v (l1 ++ l2)) = fst (take c (fst (take c v l1)) l2).
Proof.
  induction l1 as [|r l1 IH]; simpl; intros v; auto. destruct (_ && _); auto.
  specialize (IH (vset nR v (r_org r) (r_seq r))). now destruct (take _ _ (l1 ++ l2)), (take _ _ l1).
Qed.

Lemma take_run c o (f : nat -> list urec) : o < nR -> forall n a v, a <= get v o ->
  (forall k, a < k <= a + n -> k <= get c o /\ exists r, f k = [r] /\ r_org r = o /\ r_seq r = k) ->
  a + n <= get (fst (take c v (flat_map f (seq (S a) n)))) o.
Proof.
  intros Ho. induction n as [|n IH]; intros a v L F; simpl; [lia|].
  destruct (F (S a)) as (C & r & -> & O & Sq); [lia|]. rewrite take_two, <- Nat.add_succ_comm.
  apply IH; [|intros k K; apply F; lia]. cbn [take]. rewrite O, Sq. apply Nat.leb_le in C. rewrite C.
  destruct (Nat.eqb_spec (S a) (S (get v o))); simpl; [rewrite get_vset_eq by assumption|]; lia.
Qed.

Lemma log_is_held floor s h r : sound all floor s h -> In r (pend s ++ done s) ->
  In r all /\ r_seq r <= get (rts s) (r_org r).
Proof.
  intros S H. apply (counts_received _ _ _ _ S), in_or_app. apply in_app_or in H as [H|H]; auto.
  left. now apply (keeps_log _ _ _ _ S).
Qed.

Lemma log_delivers floor s h v : sound all floor s h -> vle (gone s) v -> no_gap all v (rts s) ->
  veq (fst (take (rts s) v (beyond s v))) (vmax nR (rts s) v).
Proof.
  intros S G N o Ho.
  assert (Held : forall r, In r (beyond s v) -> In r all /\ r_seq r <= get (rts s) (r_org r))
    by eauto using log_is_held, in_beyond.
  assert (W : forall r, In r (beyond s v) -> WF r) by (intros r H; now apply made_wf, Held).
  apply Nat.le_antisymm.
  { eapply (take_below (get (vmax nR (rts s) v))); [| |apply surjective_pairing|exact Ho]; [|apply vle_vmax_r].
    intros r H. rewrite get_vmax by now apply W. apply Held in H. lia. }
  rewrite get_vmax by assumption. clear Held. revert W. unfold beyond.
  destruct (in_split o (seq 0 nR)) as (l1 & l2 & ->); [apply in_seq; lia|]. rewrite flat_map_app. cbn [flat_map]. intros W.
  rewrite !take_two. eapply Nat.le_trans; [|apply take_ge; auto 6 using in_or_app].
  eapply Nat.le_trans; [|apply take_run; [exact Ho|apply take_ge; auto using in_or_app|]]; [lia|].
  intros k K. split; [lia|]. destruct (find _ _) as [x|] eqn:F.
  - apply find_some in F as [_ F]. apply andb_true_iff in F as [F1 F2]. apply Nat.eqb_eq in F1, F2. eauto.
  - destruct (N o k Ho) as (r & Hr & <- & <-); [lia|]. specialize (G _ Ho).
    apply find_none with (x := r) in F; [now rewrite !Nat.eqb_refl in F|]. apply filter_In. rewrite Nat.ltb_lt.
    split; [|lia]. assert (H : In r (h ++ pend s)) by (apply S; split; auto; lia).
    apply in_or_app. apply in_app_or in H as [H|H]; auto. apply (keeps_log _ _ _ _ S) in H as [H|H]; auto. lia.
Qed.

Lemma receive_sound floor s h from k : sound all floor s h -> sound all floor from k ->
  sound all floor (fst (receive s from)) (h ++ snd (receive s from)) /\
  (vle (gone from) (rts s) -> no_gap all (rts s) (rts from) ->
   veq (rts (fst (receive s from))) (vmax nR (rts from) (rts s))).
Proof.
  intros S F. pose proof (log_delivers _ _ _ (rts s) F) as D.
  pose proof (gossip_is_sound _ _ _ (rts from) (beyond from (rts s)) S) as K. unfold receive.
  destruct (take _ _ _). destruct (commit _ _). destruct K as [K <-]; auto.
  intros x H. eapply log_is_held; eauto using in_beyond.
Qed.
End Sound.

Section Holds.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).

Theorem snapshot_claim_holds (all : list (@urec Op)) : claim_for all install.
Proof.
  intros M floor own h snapshot k O C N. unfold install. destruct (vleb _ _ _) eqn:G; [|now apply vleb_false].
  apply vleb_spec in G. assert (C' : sound all floor (as_own own snapshot) k) by (constructor; apply C).
  destruct (receive_sound all M _ _ _ _ _ C' O) as [S E]. specialize (E G N). destruct (receive _ _) as [s ran].
  simpl in *. splits; auto.
  - apply (holds_more all M _ _ _ _ _ O S). intros j Hj. rewrite E by assumption. now apply vle_vmax_l.
  - intros s' h'. now apply sound_alike.
Qed.
End Holds.
