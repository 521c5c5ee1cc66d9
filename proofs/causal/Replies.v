(** Proves that the causal handlers neglect no request: they reply to updates, answer queries as soon as they can, and
    refuse only for a permitted reason. These lemmas are about one call in any state.
    Without the clauses of [Claim] that
    follow from them, handlers that do nothing would satisfy the claim. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts.

Section Replies.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation mgr := (@mgr Op Val).
Notation work := (@work Op Val).
Variable C : cfg.

(** ** The last steps of a handler *)
(** No query waits that can be answered. *)
Definition patient (m : mgr) : Prop := forall c prev, In (c, prev) (waiting m) -> on_query (core m) prev = None.

(** All discardable records are discarded. *)
Definition thrifty (m : mgr) : Prop := collects (counted C (core m)) (core m) = None.

Definition rests (m : mgr) : Prop := patient m /\ thrifty m.

(** Every query that waited in [m] waits in [w] still, or is answered there. *)
Definition answers (m : mgr) (w : work) : Prop := forall c prev, In (c, prev) (waiting m) ->
  In (c, prev) (waiting (now w)) \/ exists v t, In (OAnswer c v t) (sent w).

Lemma answer_all l : forall (w : work) k, exists w', fold_left answer_one l (w, k) =
    (w', k ++ filter (fun x => match on_query (core_of w) (snd x) with None => true | _ => false end) l) /\
  core_of w' = core_of w /\ owed (now w') = owed (now w) /\ unsent (now w') = unsent (now w) /\
  incl (sent w) (sent w') /\
  forall c prev v t, In (c, prev) l -> on_query (core_of w) prev = Some (v, t) -> In (OAnswer c v t) (sent w').
Proof.
  induction l as [|[c prev] l IH]; simpl; intros w k.
  - exists w. rewrite app_nil_r. splits; auto using incl_refl. intros; easy.
  - unfold answer. destruct (on_query (core_of w) prev) as [[v t]|] eqn:E.
    + destruct (IH (emit (OAnswer c v t) w) k) as (w' & F & A & A1 & A2 & B & D).
      change (core_of (emit (OAnswer c v t) w)) with (core_of w) in *. exists w'. splits; auto.
      * intros x Hx. apply B. simpl. apply in_or_app. now left.
      * intros c' p' v' t' [H|H] Hq; [|eauto]. inversion H; subst. rewrite E in Hq. inversion Hq; subst.
        apply B. simpl. apply in_or_app. right. now left.
    + destruct (IH w (k ++ [(c, prev)])) as (w' & F & A & A1 & A2 & B & D). exists w'. splits; auto.
      * rewrite F, <- app_assoc. reflexivity.
      * intros c' p' v' t' [H|H] Hq; [|eauto]. inversion H; subst. congruence.
Qed.

Lemma answer_waiting_ok (w : work) : core_of (answer_waiting w) = core_of w /\
  owed (now (answer_waiting w)) = owed (now w) /\ incl (sent w) (sent (answer_waiting w)) /\
  patient (now (answer_waiting w)) /\
  (forall m, answers m w -> answers m (answer_waiting w)).
Proof.
  unfold answer_waiting. destruct (answer_all (waiting (now w)) w []) as (w' & F & A & A1 & A2 & B & D).
  rewrite F. simpl. splits; auto.
  - intros c prev H. apply filter_In in H as [_ H]. simpl in H. unfold core_of in A. simpl. rewrite A.
    unfold core_of in H. destruct (on_query (core (now w)) prev); [discriminate|auto].
  - intros m Hm c prev H. destruct (Hm c prev H) as [Hw|(v & t & Hs)]; [|right; exists v, t; auto].
    destruct (on_query (core_of w) prev) as [[v t]|] eqn:E; [right; exists v, t; eauto|left].
    apply filter_In. split; auto. simpl. now rewrite E.
Qed.

Lemma none_late (s : rm) upto : applied_late (discard s upto) = false.
Proof.
  apply not_true_is_false. intros H. apply existsb_exists in H as (r & Hr & H).
  cbn [discard done gone] in *. apply filter_In in Hr as [_ Hr]. now rewrite H in Hr.
Qed.

Lemma collect_ok (w : work) : thrifty (now (do_collect C w)) /\ waiting (now (do_collect C w)) = waiting (now w) /\
  owed (now (do_collect C w)) = owed (now w) /\ sent (do_collect C w) = sent w.
Proof.
  unfold thrifty, do_collect. destruct (collects (counted C (core_of w)) (core_of w)) as [u|] eqn:E; [|splits; auto].
  splits; auto. simpl. unfold collects in *.
  set (u' := discardable (counted C (core_of w)) (core_of w)) in *.
  destruct (vleb nR u' (gone (core_of w)) && _); [discriminate|]. inversion E; subst u.
  change (discardable (counted C (discard (core_of w) u')) (discard (core_of w) u')) with u'.
  rewrite none_late. cbn [gone discard]. replace (vleb nR u' (vmax nR (gone (core_of w)) u')) with true; auto.
  symmetry. apply vleb_spec, vle_vmax_r.
Qed.

Lemma gossip_same j (w : work) : core_of (gossip C j w) = core_of w /\ waiting (now (gossip C j w)) = waiting
  (now w) /\
  incl (sent w) (sent (gossip C j w)).
Proof. splits; auto. intros x Hx. simpl. apply in_or_app. now left. Qed.

Lemma batch_same (w : work) : core_of (send_full_batch C w) = core_of w /\
  waiting (now (send_full_batch C w)) = waiting (now w) /\ incl (sent w) (sent (send_full_batch C w)).
Proof.
  unfold send_full_batch. destruct (_ && _); [|splits; auto using incl_refl].
  assert (G : forall l w, core_of (fold_left (fun w j => gossip C j w) l w) = core_of w /\
     waiting (now (fold_left (fun w j => gossip C j w) l w)) = waiting (now w) /\
     incl (sent w) (sent (fold_left (fun w j => gossip C j w) l w))).
  { induction l as [|j l IH]; simpl; intros x; [splits; auto using incl_refl|].
    destruct (IH (gossip C j x)) as (A & B & D), (gossip_same j x) as (A' & B' & D'). rewrite A, B.
    splits; auto. eapply incl_tran; eauto. }
  apply (G (partners C) (with_ctl (waiting (now w)) (owed (now w)) 0 w)).
Qed.

(** The last part of the handlers for updates and gossip. *)
Lemma end_ok m (w w' : work) : answers m w -> core_of w' = core_of (answer_waiting (do_collect C w)) ->
  waiting (now w') = waiting (now (answer_waiting (do_collect C w))) ->
  incl (sent (answer_waiting (do_collect C w))) (sent w') -> rests (now w') /\ answers m w'.
Proof.
  intros Hm Ec Ew Hs. destruct (collect_ok w) as (T & W & _ & S).
  destruct (answer_waiting_ok (do_collect C w)) as (A & _ & B & Pt & D).
  assert (Hc : answers m (do_collect C w)) by (intros c prev H; rewrite W, S; now apply Hm).
  unfold core_of in *. unfold rests. splits.
  - intros c prev H. rewrite Ec. apply (Pt c). now rewrite <- Ew.
  - unfold thrifty. rewrite Ec, A. exact T.
  - intros c prev H. rewrite Ew. destruct (D m Hc c prev H) as [X|(v & t & X)]; auto. right. exists v, t. auto.
Qed.

Lemma in_wput c prev l x : In x (wput c prev l) -> x = (c, prev) \/ In x l.
Proof.
  induction l as [|[d p] l IH]; simpl; [intuition|]. destruct (ceqb c d); [|destruct (_ || _)]; simpl;
    intuition.
Qed.

Lemma has_timestamp (s : @rm Op Val) c : known s c = true -> finished s c = false ->
  exists t, timestamp_of s c = Some t.
Proof.
  unfold known, timestamp_of. intros K F. rewrite F in K. simpl in K. apply orb_true_iff in K as [K|K].
  - apply memc_spec, in_map_iff in K as ([d t] & E & H). simpl in E. subst d.
    assert (X : In t (map snd (filter (fun p => ceqb c (fst p)) (exec s)))).
    { apply in_map_iff. exists (c, t). split; auto. apply filter_In. split; auto. now apply ceqb_spec. }
    destruct (map r_ts _) as [|u l]; simpl; eauto. destruct (map snd _) as [|u l]; [easy|eauto].
  - apply existsb_exists in K as (r & H & E).
    assert (X : In (r_ts r) (map r_ts (filter (fun r => ceqb c (r_cid r)) (pend s)))).
    { apply in_map. apply filter_In. now split. }
    destruct (map r_ts _) as [|u l]; [easy|simpl; eauto].
Qed.

(** ** Each request gets a response *)
Theorem update_is_answered m q : finished (core m) (q_cid q) = false ->
  (exists t, In (OReply (q_cid q) t) (sent (on_update C m q))) \/
    exists why, In (ORefuse (q_cid q) why) (sent (on_update C m q)).
Proof.
  intros F. unfold on_update. rewrite F. destruct (known (core m) (q_cid q)) eqn:K.
  { left. destruct (has_timestamp _ _ K F) as (t & ->). exists t. now left. }
  destruct (negb (updatable _)); [right; eexists; now left|].
  destruct (negb (plausible _ _)); [right; eexists; right; now left|].
  destruct (_ && _); [right; eexists; now left|]. left. exists (r_ts (stamp (core m) q)).
  set (w := reply _ _ _).
  assert (H : In (OReply (q_cid q) (r_ts (stamp (core m) q))) (sent w)) by (apply in_or_app; right; now left).
  destruct (batch_same (answer_waiting (do_collect C w))) as (_ & _ & D).
  destruct (answer_waiting_ok (do_collect C w)) as (_ & _ & B & _ & _). destruct (collect_ok w) as (_ & _ & _ & S).
  apply D, B. now rewrite S.
Qed.

Lemma wput_in c prev l : In (c, prev) (wput c prev l).
Proof.
  induction l as [|[d p] l IH]; simpl; auto. destruct (ceqb c d); [now left|]. destruct (_ || _); now constructor.
Qed.
Lemma wput_keeps c prev l d p : In (d, p) l -> d <> c -> In (d, p) (wput c prev l).
Proof.
  induction l as [|[e u] l IH]; simpl; intros H N; [easy|]. destruct (ceqb c e) eqn:E.
  - apply ceqb_spec in E as ->. destruct H as [H|H]; [inversion H; now subst|now right].
  - destruct (_ || _); [now right|]. destruct H as [H|H]; [now left|right; auto].
Qed.

Theorem query_is_answered m c prev : let did := on_query_message C m c prev in
  (exists v t, In (OAnswer c v t) (sent did)) \/ (exists why, In (ORefuse c why) (sent did)) \/
    In (c, prev) (waiting (now did)).
Proof.
  unfold on_query_message, answer. destruct (on_query _ _) as [[v t]|]; [left; exists v, t; now left|].
  destruct (_ && _); [right; left; eexists; now left|]. right; right. apply wput_in.
Qed.

(** ** Queries wait until they are answered *)
Theorem update_answers m q : answers m (on_update C m q).
Proof.
  unfold on_update. destruct (known _ _); [destruct (if finished _ _ then _ else _); now left|].
  destruct (negb (updatable _)); [now left|]. destruct (negb (plausible _ _)); [now left|].
  destruct (_ && _); [now left|].
  set (w := reply _ _ _). destruct (batch_same (answer_waiting (do_collect C w))) as (A & B & D).
  apply (end_ok m w); auto. intros c p H. left. unfold w, record, pull_for.
  destruct (first_beyond _ _); [destruct (_ && _)|]; simpl; unfold do_commit; destruct (commit _ _); exact H.
Qed.
Theorem gossip_answers m g : answers m (on_gossip C m g).
Proof.
  unfold on_gossip. destruct (_ && _); [now left|]. destruct (take _ _ _) as [v l].
  set (w := match l with [] => _ | _ => _ end). apply (end_ok m (with_core (learn (core_of w) g) w));
    auto using incl_refl.
  intros c p H. left. simpl. unfold w. destruct l; [exact H|]. unfold do_commit. now destruct (commit _ _).
Qed.
Theorem query_answers m c prev d p : In (d, p) (waiting m) -> d <> c ->
  In (d, p) (waiting (now (on_query_message C m c prev))).
Proof.
  intros H N. unfold on_query_message, answer. destruct (on_query _ _) as [[v t]|]; [exact H|].
  destruct (_ && _); [exact H|]. apply wput_keeps; auto. unfold pull_for.
  destruct (first_beyond _ _); [destruct (_ && _)|]; exact H.
Qed.

(** ** No query waits for updates that the replica has applied *)
Lemma update_patient (m : mgr) q : patient m -> patient (now (on_update C m q)).
Proof.
  intros R. unfold on_update. destruct (known _ _); [destruct (if finished _ _ then _ else _); exact R|].
  destruct (negb (updatable _)); [exact R|]. destruct (negb (plausible _ _)); [exact R|].
  destruct (_ && _); [exact R|]. set (w := reply _ _ _).
  destruct (batch_same (answer_waiting (do_collect C w))) as (A & B & D).
  apply (end_ok (mkmgr (core m) [] [] 0) w); auto. intros c p [].
Qed.

Lemma gossip_patient (m : mgr) g : patient m -> patient (now (on_gossip C m g)).
Proof.
  intros R. unfold on_gossip. destruct (_ && _); [exact R|].
  set (w1 := with_ctl _ _ _ (start m)). destruct (take _ _ _) as [v l].
  set (w2 := match l with [] => w1 | _ => _ end).
  apply (end_ok (mkmgr (core m) [] [] 0) (with_core (learn (core_of w2) g) w2)); auto using incl_refl. intros c p [].
Qed.

Lemma query_patient (m : mgr) c prev : patient m -> patient (now (on_query_message C m c prev)).
Proof.
  intros Pm. unfold on_query_message, answer. destruct (on_query (core_of (start m)) prev) as [[v t]|] eqn:E;
    [exact Pm|].
  destruct (_ && _); [exact Pm|].
  assert (X : core_of (pull_for C prev (start m)) = core m /\ waiting (now (pull_for C prev (start m))) = waiting m).
  { unfold pull_for. destruct (first_beyond _ _); [destruct (_ && _)|]; now split. }
  destruct X as (X1 & X2). intros d p H. simpl in H. rewrite X2 in H. simpl. unfold core_of in X1. rewrite X1.
  apply in_wput in H as [H|H]; [inversion H; subst; exact E|now apply (Pm d)].
Qed.

(** ** Each refusal has a reason *)
Definition refuses_nothing (w : work) : Prop := forall c why, ~ In (ORefuse c why) (sent w).
Lemma emit_refuses_nothing o w : refuses_nothing w -> (forall c why, o <> ORefuse c why) -> refuses_nothing (emit o w).
Proof.
  intros K N c why H. unfold emit in H. simpl in H. apply in_app_or in H as [H|[H|[]]];
    [exact (K _ _ H)|exact (N _ _ H)].
Qed.
Lemma commit_refuses_nothing x w : refuses_nothing w -> refuses_nothing (do_commit x w).
Proof. intros K. unfold do_commit. now destruct (commit _ _). Qed.
Lemma pull_refuses_nothing prev w : refuses_nothing w -> refuses_nothing (pull_for C prev w).
Proof.
  intros K. unfold pull_for. destruct (first_beyond _ _); auto. destruct (_ && _); auto.
  apply emit_refuses_nothing; auto; discriminate.
Qed.
Lemma collect_refuses_nothing w : refuses_nothing w -> refuses_nothing (do_collect C w).
Proof. intros K. unfold do_collect. destruct (collects _ _); [now apply commit_refuses_nothing|exact K]. Qed.
Lemma waiting_refuses_nothing w : refuses_nothing w -> refuses_nothing (answer_waiting w).
Proof.
  intros K. unfold answer_waiting. enough (G : forall l k, refuses_nothing (fst (fold_left answer_one l (w, k)))).
  { specialize (G (waiting (now w)) []). now destruct (fold_left _ _ _). }
  intros l. revert w K. induction l as [|[c p] l IH]; simpl; intros w K k; auto. unfold answer.
  destruct (on_query _ _) as [[v t]|]; apply IH; auto. apply emit_refuses_nothing; auto; discriminate.
Qed.
Lemma send_refuses_nothing j v w : refuses_nothing w -> refuses_nothing (send_gossip C j v w).
Proof. intros K. apply emit_refuses_nothing; auto; discriminate. Qed.
Lemma batch_refuses_nothing w : refuses_nothing w -> refuses_nothing (send_full_batch C w).
Proof.
  intros K. unfold send_full_batch. destruct (_ && _); auto. set (u := with_ctl _ _ _ w).
  assert (K' : refuses_nothing u) by exact K.
  clearbody u. revert u K'. induction (partners C) as [|j l IH]; simpl; intros u K'; auto.
  now apply IH, send_refuses_nothing.
Qed.
Lemma start_refuses_nothing m : refuses_nothing (start m).
Proof. intros c why []. Qed.

Theorem update_refuses m q c why : In (ORefuse c why) (sent (on_update C m q)) -> c = q_cid q /\
  known (core m) c = false /\
  match why with
  | ReadOnly => nR <= me (core m)
  | UnknownPast => me (core m) < nR /\ get (rts (core m)) (me (core m)) < get (q_prev q) (me (core m))
  | Overloaded => me (core m) < nR /\ ~ vle (q_prev q) (vts (core m)) /\ pend_max C <= length (pend (core m))
  end.
Proof.
  unfold on_update. destruct (known (core m) (q_cid q)) eqn:K.
  { destruct (if finished _ _ then _ else _); simpl; intros H; [destruct H as [H|[]]; discriminate|easy]. }
  destruct (updatable (me (core m))) eqn:U; simpl negb; cbv iota.
  2:{ intros [H|[]]. inversion H; subst. splits; auto. now apply Nat.ltb_ge. }
  destruct (plausible (core m) q) eqn:L; simpl negb; cbv iota.
  all: apply Nat.ltb_lt in U.
  2:{ intros [H|[H|[]]]; inversion H; subst. splits; auto. now apply Nat.leb_gt. }
  destruct (negb (vleb nR (q_prev q) (vts (core m)))) eqn:V; [destruct (pend_max C <=? length (pend (core m))) eqn:W|];
    simpl andb; cbv iota.
  { intros [H|[]]. inversion H; subst. splits; auto; [|now apply Nat.leb_le]. intros X. apply vleb_spec in X.
    now rewrite X in V. }
  all: intros H; exfalso; revert H; apply batch_refuses_nothing, waiting_refuses_nothing, collect_refuses_nothing,
    emit_refuses_nothing; [|discriminate];
    apply pull_refuses_nothing; exact (commit_refuses_nothing _ _ (start_refuses_nothing m)).
Qed.
Theorem query_refuses m d prev c why : In (ORefuse c why) (sent (on_query_message C m d prev)) ->
  c = d /\ why = Overloaded /\ ~ vle prev (vts (core m)) /\ (forall p, ~ In (c, p) (waiting m)) /\
    wait_max C <= length (waiting m).
Proof.
  unfold on_query_message, answer, on_query, core_of. cbn [now start]. destruct (vleb nR prev (vts (core m))) eqn:V.
  { intros [H|[]]. discriminate. }
  destruct (_ && _) eqn:W.
  - apply andb_true_iff in W as [W N]. intros [H|[]]. inversion H; subst. splits; auto.
    + intros X. apply vleb_spec in X. congruence.
    + intros p X. apply negb_true_iff in N. assert (Y : existsb (fun p => ceqb c (fst p)) (waiting m) = true);
      [|congruence].
      apply existsb_exists. exists (c, p). split; auto. now apply ceqb_spec.
    + now apply Nat.leb_le.
  - intros H. exfalso. revert H. apply pull_refuses_nothing, start_refuses_nothing.
Qed.
Theorem others_refuse_nothing m c why : (forall g, ~ In (ORefuse c why) (sent (on_gossip C m g))) /\
  (forall j t, ~ In (ORefuse c why) (sent (on_pull C m j t))) /\
    forall j, ~ In (ORefuse c why) (sent (on_gossip_timer C m j)).
Proof.
  splits.
  - intros g. unfold on_gossip. destruct (_ && _); [apply emit_refuses_nothing;
    [apply start_refuses_nothing|discriminate]|].
    destruct (take _ _ _) as [v l]. set (w := with_ctl _ _ _ (start m)).
    assert (K : refuses_nothing w) by exact (start_refuses_nothing m).
    clearbody w. apply waiting_refuses_nothing, collect_refuses_nothing.
    destruct l; [exact K|exact (commit_refuses_nothing _ _ K)].
  - intros j t. unfold on_pull. destruct (vleb _ _ _); [apply start_refuses_nothing|apply send_refuses_nothing,
    start_refuses_nothing].
  - intros j. unfold on_gossip_timer. destruct (has_reason _ _ _);
    [apply send_refuses_nothing, start_refuses_nothing|apply start_refuses_nothing].
Qed.
End Replies.
