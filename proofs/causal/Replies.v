(** Proves that a handler replies to updates and answers queries, and refuses them only for a permitted reason. [Claim]
    needs these lemmas for [right_update] and [right_query]. Without those two clauses, handlers that do nothing would
    satisfy [Claim.claim]. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution System Invariant Preservation Reachable Safety
  Refinement Quiescence.

Section Replies.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation mgr := (@mgr Op Val).
Notation work := (@work Op Val).
Variable C : cfg.

Lemma has_timestamp (s : @rm Op Val) c : known s c = true -> finished s c = false -> exists t, timestamp_of s c = Some t.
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
  (exists t, In (OReply (q_cid q) t) (sent (on_update C m q))) \/ exists why, In (ORefuse (q_cid q) why) (sent (on_update C m q)).
Proof.
  intros F. unfold on_update. rewrite F. destruct (known (core m) (q_cid q)) eqn:K.
  { left. destruct (has_timestamp _ _ K F) as (t & ->). exists t. now left. }
  destruct (negb (updatable _)); [right; eexists; now left|].
  destruct (negb (plausible _ _)); [right; eexists; right; now left|].
  destruct (_ && _); [right; eexists; now left|]. left. exists (r_ts (stamp (core m) q)).
  set (w := reply _ _ _).
  assert (H : In (OReply (q_cid q) (r_ts (stamp (core m) q))) (sent w)) by (apply in_or_app; right; now left).
  destruct (batch_same C (answer_waiting (do_collect C w))) as (_ & _ & D).
  destruct (answer_waiting_ok (do_collect C w)) as (_ & _ & B & _ & _). destruct (collect_ok C w) as (_ & _ & _ & S).
  apply D, B. now rewrite S.
Qed.

Lemma wput_in c prev l : In (c, prev) (wput c prev l).
Proof. induction l as [|[d p] l IH]; simpl; auto. destruct (ceqb c d); [now left|]. destruct (_ || _); now constructor. Qed.
Lemma wput_keeps c prev l d p : In (d, p) l -> d <> c -> In (d, p) (wput c prev l).
Proof.
  induction l as [|[e u] l IH]; simpl; intros H N; [easy|]. destruct (ceqb c e) eqn:E.
  - apply ceqb_spec in E as ->. destruct H as [H|H]; [inversion H; now subst|now right].
  - destruct (_ || _); [now right|]. destruct H as [H|H]; [now left|right; auto].
Qed.

Theorem query_is_answered m c prev : let did := on_query_message C m c prev in
  (exists v t, In (OAnswer c v t) (sent did)) \/ (exists why, In (ORefuse c why) (sent did)) \/ In (c, prev) (waiting (now did)).
Proof.
  unfold on_query_message, answer. destruct (on_query _ _) as [[v t]|]; [left; exists v, t; now left|].
  destruct (_ && _); [right; left; eexists; now left|]. right; right. apply wput_in.
Qed.

(** ** Queries wait until they are answered *)
Theorem update_answers m q : answers m (on_update C m q).
Proof.
  unfold on_update. destruct (known _ _); [destruct (if finished _ _ then _ else _); now left|].
  destruct (negb (updatable _)); [now left|]. destruct (negb (plausible _ _)); [now left|]. destruct (_ && _); [now left|].
  set (w := reply _ _ _). destruct (batch_same C (answer_waiting (do_collect C w))) as (A & B & D).
  apply (end_ok C m w); auto. intros c p H. left. unfold w, record, pull_for.
  destruct (first_beyond _ _); [destruct (_ && _)|]; simpl; unfold do_commit; destruct (commit _ _); exact H.
Qed.
Theorem gossip_answers m g : answers m (on_gossip C m g).
Proof.
  unfold on_gossip. destruct (_ && _); [now left|]. destruct (take _ _ _) as [v l].
  set (w := match l with [] => _ | _ => _ end). apply (end_ok C m (with_core (learn (core_of w) g) w)); auto using incl_refl.
  intros c p H. left. simpl. unfold w. destruct l; [exact H|]. unfold do_commit. now destruct (commit _ _).
Qed.
Theorem query_answers m c prev d p : In (d, p) (waiting m) -> d <> c -> In (d, p) (waiting (now (on_query_message C m c prev))).
Proof.
  intros H N. unfold on_query_message, answer. destruct (on_query _ _) as [[v t]|]; [exact H|].
  destruct (_ && _); [exact H|]. apply wput_keeps; auto. unfold pull_for. destruct (first_beyond _ _); [destruct (_ && _)|]; exact H.
Qed.

(** ** Each refusal has a reason *)
Definition kind (w : work) : Prop := forall c why, ~ In (ORefuse c why) (sent w).
Lemma emit_kind o w : kind w -> (forall c why, o <> ORefuse c why) -> kind (emit o w).
Proof. intros K N c why H. unfold emit in H. simpl in H. apply in_app_or in H as [H|[H|[]]]; [exact (K _ _ H)|exact (N _ _ H)]. Qed.
Lemma commit_kind x w : kind w -> kind (do_commit x w).
Proof. intros K. unfold do_commit. now destruct (commit _ _). Qed.
Lemma pull_kind prev w : kind w -> kind (pull_for C prev w).
Proof. intros K. unfold pull_for. destruct (first_beyond _ _); auto. destruct (_ && _); auto. apply emit_kind; auto; discriminate. Qed.
Lemma collect_kind w : kind w -> kind (do_collect C w).
Proof. intros K. unfold do_collect. destruct (collects _ _); [now apply commit_kind|exact K]. Qed.
Lemma waiting_kind w : kind w -> kind (answer_waiting w).
Proof.
  intros K. unfold answer_waiting. enough (G : forall l k, kind (fst (fold_left answer_one l (w, k)))).
  { specialize (G (waiting (now w)) []). now destruct (fold_left _ _ _). }
  intros l. revert w K. induction l as [|[c p] l IH]; simpl; intros w K k; auto. unfold answer.
  destruct (on_query _ _) as [[v t]|]; apply IH; auto. apply emit_kind; auto; discriminate.
Qed.
Lemma send_kind j v w : kind w -> kind (send_gossip C j v w).
Proof. intros K. apply emit_kind; auto; discriminate. Qed.
Lemma batch_kind w : kind w -> kind (send_full_batch C w).
Proof.
  intros K. unfold send_full_batch. destruct (_ && _); auto. set (u := with_ctl _ _ _ w). assert (K' : kind u) by exact K.
  clearbody u. revert u K'. induction (partners C) as [|j l IH]; simpl; intros u K'; auto. now apply IH, send_kind.
Qed.
Lemma start_kind m : kind (start m).
Proof. intros c why []. Qed.

Theorem update_refuses m q c why : In (ORefuse c why) (sent (on_update C m q)) -> c = q_cid q /\ known (core m) c = false /\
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
  destruct (negb (vleb nR (q_prev q) (vts (core m)))) eqn:V; [destruct (pend_max C <=? length (pend (core m))) eqn:W|]; simpl andb; cbv iota.
  { intros [H|[]]. inversion H; subst. splits; auto; [|now apply Nat.leb_le]. intros X. apply vleb_spec in X. now rewrite X in V. }
  all: intros H; exfalso; revert H; apply batch_kind, waiting_kind, collect_kind, emit_kind; [|discriminate];
    apply pull_kind; exact (commit_kind _ _ (start_kind m)).
Qed.
Theorem query_refuses m d prev c why : In (ORefuse c why) (sent (on_query_message C m d prev)) ->
  c = d /\ why = Overloaded /\ ~ vle prev (vts (core m)) /\ (forall p, ~ In (c, p) (waiting m)) /\ wait_max C <= length (waiting m).
Proof.
  unfold on_query_message, answer, on_query, core_of. cbn [now start]. destruct (vleb nR prev (vts (core m))) eqn:V.
  { intros [H|[]]. discriminate. }
  destruct (_ && _) eqn:W.
  - apply andb_true_iff in W as [W N]. intros [H|[]]. inversion H; subst. splits; auto.
    + intros X. apply vleb_spec in X. congruence.
    + intros p X. apply negb_true_iff in N. assert (Y : existsb (fun p => ceqb c (fst p)) (waiting m) = true); [|congruence].
      apply existsb_exists. exists (c, p). split; auto. now apply ceqb_spec.
    + now apply Nat.leb_le.
  - intros H. exfalso. revert H. apply pull_kind, start_kind.
Qed.
Theorem others_refuse_nothing m c why : (forall g, ~ In (ORefuse c why) (sent (on_gossip C m g))) /\
  (forall j t, ~ In (ORefuse c why) (sent (on_pull C m j t))) /\ forall j, ~ In (ORefuse c why) (sent (on_gossip_timer C m j)).
Proof.
  splits.
  - intros g. unfold on_gossip. destruct (_ && _); [apply emit_kind; [apply start_kind|discriminate]|].
    destruct (take _ _ _) as [v l]. set (w := with_ctl _ _ _ (start m)). assert (K : kind w) by exact (start_kind m).
    clearbody w. apply waiting_kind, collect_kind. destruct l; [exact K|exact (commit_kind _ _ K)].
  - intros j t. unfold on_pull. destruct (vleb _ _ _); [apply start_kind|apply send_kind, start_kind].
  - intros j. unfold on_gossip_timer. destruct (has_reason _ _ _); [apply send_kind, start_kind|apply start_kind].
Qed.
End Replies.
