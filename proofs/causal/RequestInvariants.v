(** Proves two invariants that keep requests from being neglected in the runs of [Claim]. A replica treats a request as
    acknowledged only if its client has said so, and no query waits for updates that the replica has applied. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Quiescence Replies Claim.

Section Acks.
Context {Op Val : Type} {P : Params Op Val}.
Notation world := (@world Op Val).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).
Notation work := (@work Op Val).

Section Keeps.
Variable R : urec -> Prop.
Variable F : nat -> nat -> Prop.
Hypothesis said : forall r, R r -> F (fst (r_cid r)) (r_ack r).
Hypothesis nothing : forall f, F f 0.

Record Good (s : rm) : Prop := {
  G_log : forall r, In r (pend s) \/ In r (done s) -> R r;
  G_fin : forall f n, In (f, n) (fin s) -> F f n }.
Record Works (w : work) : Prop := {
  W_core : Good (core_of w);
  W_sent : forall g r, In (OGossip g) (sent w) -> In r (g_log g) -> R r }.

Lemma low_list (l : lows) f : (forall f n, In (f, n) l -> F f n) -> F f (lowof l f).
Proof.
  induction l as [|[g n] l IH]; simpl; intros H; [apply nothing|].
  assert (X : F f (lowof l f)) by (apply IH; intros; apply H; now right).
  destruct (Nat.eqb_spec g f) as [->|]; auto. destruct (Nat.max_spec n (lowof l f)) as [[_ ->]|[_ ->]]; auto.
Qed.

Lemma pick_in {A} (f : A -> bool) lt l : forall x l', pick f lt l = Some (x, l') -> In x l /\ incl l' l.
Proof.
  induction l as [|a l IH]; simpl; intros x l' H; [discriminate|]. destruct (pick f lt l) as [[y t]|].
  - destruct (IH y t eq_refl) as [A1 A2]. destruct (_ && _); inversion H; subst; split; auto using in_eq.
    + now apply incl_tl, incl_refl.
    + intros z [<-|Hz]; [now left|right; auto].
  - destruct (f a); inversion H; subst. split; [now left|now apply incl_tl, incl_refl].
Qed.

Lemma drain_good n : forall s : rm, Good s -> Good (fst (drain n s)).
Proof.
  induction n as [|n IH]; simpl; intros s H; auto. destruct (pick _ _ _) as [[r p]|] eqn:E; auto.
  apply pick_in in E as [Hr Hp]. specialize (IH (exec1 s r p)). destruct (drain n (exec1 s r p)). apply IH.
  destruct H as [A B]. split; [|exact B]. cbn. intros x [X|[<-|X]]; apply A; auto.
Qed.

Lemma add_good (s : rm) v l : Good s -> (forall r, In r l -> R r) -> Good (add_all s v l).
Proof.
  intros H Hl. split.
  - cbn. intros r [X|X]; [apply in_app_or in X as [X|X]; auto|]; apply H; auto.
  - cbn. assert (K : forall f n, In (f, n) (fin s) -> F f n) by apply H. clear H. revert K. generalize (fin s).
    induction l as [|r l IH]; simpl; intros low K; auto. apply IH; [intros; apply Hl; now right|].
    intros f n [X|X].
    + inversion X; subst. assert (Y : F (fst (r_cid r)) (lowof low (fst (r_cid r)))) by now apply low_list.
      destruct (Nat.max_spec (r_ack r) (lowof low (fst (r_cid r)))) as [[_ ->]|[_ ->]]; auto. apply said, Hl. now left.
    + apply filter_In in X as [X _]. auto.
Qed.

Lemma commit_good (w : work) c : Works w -> (forall v l, c = CLog v l -> forall r, In r l -> R r) -> Works (do_commit c w).
Proof.
  intros [A B] Hc. unfold do_commit. destruct (commit (core_of w) c) as [s l] eqn:E. split; [|exact B]. cbn.
  destruct c as [v k|u]; simpl in E.
  - replace s with (fst (settle (add_all (core_of w) v k))) by now rewrite E. apply drain_good, add_good; eauto.
  - inversion E; subst. destruct A as [A1 A2]. split; [|exact A2]. cbn. intros r [X|X]; apply A1; auto.
    apply filter_In in X as [X _]. auto.
Qed.

Lemma beyond_in (s : rm) v r : In r (beyond s v) -> In r (pend s) \/ In r (done s).
Proof.
  unfold beyond. intros H. apply in_flat_map in H as (o & _ & H). apply in_flat_map in H as (k & _ & H).
  destruct (find _ _) as [x|] eqn:E; [|easy]. destruct H as [<-|[]]. apply find_some in E as [E _].
  apply filter_In in E as [E _]. now apply in_app_or.
Qed.

Variable C : cfg.
Lemma send_good j v (w : work) : Works w -> Works (send_gossip C j v w).
Proof.
  intros [A B]. split; [exact A|]. cbn. intros g r H Hr. apply in_app_or in H as [H|[H|[]]]; [eauto|].
  inversion H; subst. cbn in Hr. apply A. now apply beyond_in in Hr.
Qed.
Lemma gossip_good j (w : work) : Works w -> Works (gossip C j w).
Proof. intros H. destruct (send_good j (tget (core_of w) j) w H) as [A B]. split; [exact A|exact B]. Qed.
Lemma batch_good (w : work) : Works w -> Works (send_full_batch C w).
Proof.
  intros H. unfold send_full_batch. destruct (_ && _); auto. generalize (partners C).
  assert (H' : Works (with_ctl (waiting (now w)) (owed (now w)) 0 w)) by (destruct H as [A B]; split; [exact A|exact B]).
  revert H'. generalize (with_ctl (waiting (now w)) (owed (now w)) 0 w). clear H w.
  intros w H l. revert w H. induction l as [|j l IH]; simpl; intros w H; auto. now apply IH, gossip_good.
Qed.
Lemma collect_good (w : work) : Works w -> Works (do_collect C w).
Proof. intros H. unfold do_collect. destruct (collects _ _); auto. apply commit_good; auto. discriminate. Qed.
Lemma emit_good o (w : work) : Works w -> (forall g, o <> OGossip g) -> Works (emit o w).
Proof.
  intros [A B] N. split; [exact A|]. cbn. intros g r H. apply in_app_or in H as [H|[H|[]]]; [eauto|]. now apply N in H.
Qed.
Lemma answer_good (w : work) : Works w -> Works (answer_waiting w).
Proof.
  intros H. unfold answer_waiting.
  assert (G : forall l w k, Works w -> Works (fst (fold_left answer_one l (w, k)))).
  { clear. induction l as [|[c p] l IH]; simpl; intros w k H; auto. unfold answer.
    destruct (on_query (core_of w) p) as [[v t]|]; apply IH; auto. apply emit_good; [exact H|discriminate]. }
  specialize (G (waiting (now w)) w [] H). destruct (fold_left _ _ _) as [w' k]. destruct G as [A B]. now split.
Qed.
Lemma pull_good prev (w : work) : Works w -> Works (pull_for C prev w).
Proof. intros H. unfold pull_for. destruct (first_beyond _ _); auto. destruct (_ && _); auto. apply emit_good; [exact H|discriminate]. Qed.
Lemma ctl_good a b c (w : work) : Works w -> Works (with_ctl a b c w).
Proof. intros [A B]. now split. Qed.
Lemma start_good (m : @mgr Op Val) : Good (core m) -> Works (start m).
Proof. intros H. split; [exact H|intros g r []]. Qed.
Lemma take_in claimed (l : list urec) : forall v v' l', take claimed v l = (v', l') -> incl l' l.
Proof.
  induction l as [|r l IH]; simpl; intros v v' l' H; [inversion H; apply incl_refl|]. destruct (_ && _).
  - destruct (take claimed _ l) as [v1 l1] eqn:E. inversion H; subst. apply IH in E. intros x [<-|X]; [now left|right; auto].
  - apply IH in H. now apply incl_tl.
Qed.

Lemma update_good m q : Good (core m) -> R (stamp (core m) q) -> Works (on_update C m q).
Proof.
  intros H Hq. pose proof (start_good m H) as S. unfold on_update.
  destruct (known _ _). { destruct (if finished _ _ then _ else _); [apply emit_good; [exact S|discriminate]|exact S]. }
  destruct (negb (updatable _)); [apply emit_good; [exact S|discriminate]|].
  destruct (negb (plausible _ _)). { apply emit_good; [apply emit_good; [exact S|discriminate]|discriminate]. }
  destruct (_ && _); [apply emit_good; [exact S|discriminate]|].
  apply ctl_good, batch_good, answer_good, collect_good, emit_good; [|discriminate].
  apply pull_good, ctl_good, commit_good; [exact S|]. intros v l E r X. inversion E; subst. destruct X as [<-|[]]. exact Hq.
Qed.
Lemma query_good m c prev : Good (core m) -> Works (on_query_message C m c prev).
Proof.
  intros H. pose proof (start_good m H) as S. unfold on_query_message, answer.
  destruct (on_query _ _) as [[v t]|]; [apply emit_good; [exact S|discriminate]|].
  destruct (_ && _); [apply emit_good; [exact S|discriminate]|]. now apply ctl_good, pull_good.
Qed.
Lemma heard_good m g : Good (core m) -> (forall r, In r (g_log g) -> R r) -> Works (on_gossip C m g).
Proof.
  intros H Hg. pose proof (start_good m H) as S. unfold on_gossip.
  destruct (_ && _); [apply emit_good; [exact S|discriminate]|].
  set (w1 := with_ctl _ _ _ _). assert (W1 : Works w1) by now apply ctl_good.
  destruct (take _ _ _) as [v l] eqn:E. apply take_in in E. set (w2 := match l with [] => w1 | _ => _ end).
  assert (W2 : Works w2).
  { unfold w2. destruct l; auto. apply commit_good; auto. intros v' l' X. inversion X; subst. auto. }
  apply ctl_good, answer_good, collect_good. destruct W2 as [[A B] D]. split; [split; [exact A|exact B]|exact D].
Qed.
End Keeps.

Definition from_request (w : world) (r : urec) : Prop :=
  exists q, In q (issued w) /\ q_cid q = r_cid r /\ q_ack q = r_ack r.
(** Client [f] has acknowledged all its requests below [n]. *)
Definition over (w : world) (f n : nat) : Prop := n = 0 \/ exists q, In q (issued w) /\ fst (q_cid q) = f /\ q_ack q = n.

Lemma kept (w : world) : possible w -> (forall i, Good (from_request w) (over w) (core (at_ w i))) /\
  forall g r, In (OGossip g) (told w) -> In r (g_log g) -> from_request w r.
Proof.
  assert (S : forall w r, from_request w r -> over w (fst (r_cid r)) (r_ack r)).
  { intros v r (q & A & B & D). right. exists q. rewrite B. auto. }
  assert (Z : forall v f, over v f 0) by now left.
  induction 1 as [|w w' _ [A B] H].
  - split; [|intros g r []]. intros i. split; cbn; [intros r [[]|[]]|intros f n []].
  - destruct H as [w q Hq|w c prev|w i C x Hi HC Hx].
    + assert (X : forall r, from_request w r -> from_request (mkworld (at_ w) (history w) (q :: issued w) (asked w) (told w)) r).
      { intros r (q' & Q). exists q'. split; [right|]; apply Q. }
      split; [|intros g r H Hr; apply X; eauto]. intros i. destruct (A i) as [A1 A2]. split; [intros r H; apply X; auto|].
      intros f n H. destruct (A2 f n H) as [E|(q' & Q)]; [now left|right]. exists q'. split; [right|]; apply Q.
    + split; [exact A|exact B].
    + assert (W : Works (from_request w) (over w) (handle C (at_ w i) x)).
      { destruct x as [q|c p|g|j t|j|]; cbn [handle protocol arrives] in *.
        - apply update_good; auto. exists q. auto.
        - now apply query_good.
        - apply heard_good; auto. intros r Hr. destruct Hx as (_ & g0 & Hg & _ & _ & Hi' & _). eapply B; eauto.
        - pose proof (start_good _ _ _ (A i)) as S'. unfold on_pull. destruct (vleb _ _ _); auto. now apply send_good.
        - pose proof (start_good _ _ _ (A i)) as S'. unfold on_gossip_timer. destruct (has_reason _ _ _); auto. now apply gossip_good.
        - apply start_good. destruct (A i) as [A1 A2]. split; [exact A1|exact A2]. }
      destruct W as [W1 W2]. split.
      * intros k. cbn. destruct (k =? i); [exact W1|apply A].
      * cbn. intros g r H. apply in_app_or in H as [H|H]; [exact (W2 g r H)|exact (B g r H)].
Qed.

(** ** No query waits for updates that the replica has applied *)
Lemma update_patient C (m : mgr) q : patient m -> patient (now (on_update C m q)).
Proof.
  intros R. unfold on_update. destruct (known _ _); [destruct (if finished _ _ then _ else _); exact R|].
  destruct (negb (updatable _)); [exact R|]. destruct (negb (plausible _ _)); [exact R|].
  destruct (_ && _); [exact R|]. set (w := reply _ _ _).
  destruct (batch_same C (answer_waiting (do_collect C w))) as (A & B & D).
  apply (end_ok C (mkmgr (core m) [] [] 0) w); auto. intros c p [].
Qed.
Lemma gossip_patient C (m : mgr) g : patient m -> patient (now (on_gossip C m g)).
Proof.
  intros R. unfold on_gossip. destruct (_ && _); [exact R|].
  set (w1 := with_ctl _ _ _ (start m)). destruct (take _ _ _) as [v l].
  set (w2 := match l with [] => w1 | _ => _ end).
  apply (end_ok C (mkmgr (core m) [] [] 0) (with_core (learn (core_of w2) g) w2)); auto using incl_refl. intros c p [].
Qed.
Lemma query_patient C (m : mgr) c prev : patient m -> patient (now (on_query_message C m c prev)).
Proof.
  intros Pm. unfold on_query_message, answer. destruct (on_query (core_of (start m)) prev) as [[v t]|] eqn:E; [exact Pm|].
  destruct (_ && _); [exact Pm|].
  assert (X : core_of (pull_for C prev (start m)) = core m /\ waiting (now (pull_for C prev (start m))) = waiting m).
  { unfold pull_for. destruct (first_beyond _ _); [destruct (_ && _)|]; now split. }
  destruct X as (X1 & X2). intros d p H. simpl in H. rewrite X2 in H. simpl. unfold core_of in X1. rewrite X1.
  apply in_wput in H as [H|H]; [inversion H; subst; exact E|now apply (Pm d)].
Qed.

Theorem nobody_waits_for_what_is_there (w : world) : possible w -> forall i, patient (at_ w i).
Proof.
  induction 1 as [|w w' _ IH H]; [intros i c p []|]. destruct H as [w q|w c p|w i C x Hi HC Hx]; auto.
  intros k. cbn. destruct (k =? i); auto. destruct x as [q|c p|g|j t|j|]; cbn [handle protocol].
  - now apply update_patient.
  - now apply query_patient.
  - now apply gossip_patient.
  - unfold on_pull. destruct (vleb _ _ _); apply IH.
  - unfold on_gossip_timer. destruct (has_reason _ _ _); apply IH.
  - intros c p [].
Qed.

End Acks.
