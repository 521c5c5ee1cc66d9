(** Proves that each call of a function of [ForcedHandlers] is a sequence of steps of the abstract model [Consensus]. So
    in every run of the handlers, all replicas apply the same ordered updates in the same order. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Consensus Positions ConsensusSafety ForcedHandlers.

Section ConsensusRefinement.
Context {Op Val : Type} {P : Params Op Val}.
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation work := (@work Op Val).
Notation state := (@state Op Val).
Notation owork := (@owork Op Val).
Notation orderer := (@orderer Op Val).
Variable SEQ : nat.
Hypothesis place : SEQ < nR.
Variable decide : Val -> list Op -> Op -> Op.
Variable batch_max : nat.
Variable C : cfg.
Notation voters := (voters C).
Notation step := (step SEQ voters).
Notation reachable := (reachable SEQ voters).
Notation chosen := (chosen voters).

Lemma equal_spec a b : equal a b = true <-> a = b.
Proof.
  unfold equal. rewrite andb_true_iff, same_spec, Nat.eqb_eq. destruct a, b. simpl. split; [intros [-> ->]; auto|].
  intros E. injection E. auto.
Qed.

(** ** The causal part *)
(** Work that changes neither the durable replica nor the history. *)
Definition still (w w' : work) : Prop := core_of w' = core_of w /\ ran w' = ran w.
Lemma still_refl w : still w w.
Proof. split; auto. Qed.
Lemma still_trans a b c : still a b -> still b c -> still a c.
Proof. intros [A B] [D E]. split; congruence. Qed.
Lemma still_fold {A} (f : work -> A -> work) l : (forall w x, still w (f w x)) -> forall w, still w (fold_left f l w).
Proof. intros H. induction l as [|x l IH]; simpl; intros w; [apply still_refl|].
  eapply still_trans; [apply H|apply IH]. Qed.
Lemma still_reply c t (w : work) : still w (reply c t w).
Proof. destruct t; split; auto. Qed.
Lemma still_pull D prev (w : work) : still w (pull_for D prev w).
Proof. unfold pull_for. destruct (first_beyond _ _); [destruct (_ && _)|]; split; auto. Qed.
Lemma still_batch D (w : work) : still w (send_full_batch D w).
Proof.
  unfold send_full_batch. destruct (_ && _); [|apply still_refl].
  eapply still_trans; [|apply still_fold; intros x j; split; reflexivity]. split; reflexivity.
Qed.
Lemma still_answer (w : work) : still w (answer_waiting w).
Proof.
  unfold answer_waiting. assert (G : forall l w k, still w (fst (fold_left answer_one l (w, k)))).
  { induction l as [|[c prev] l IH]; simpl; intros x k; [apply still_refl|]. unfold answer.
    destruct (on_query (core_of x) prev) as [[v t]|]; auto. eapply still_trans; [|apply IH]. split; reflexivity. }
  specialize (G (waiting (now w)) w []). destruct (fold_left _ _ _) as [w' k]. simpl in G. split; apply G.
Qed.

(** ** The messages sent in a state *)
Definition said (s : state) (i : nat) (x : @note Op) : Prop := match x with
  | Forward _ | NewView _ => True
  | Joined v y => In (i, v, y) (answered s)
  | Propose p => In p (proposed s)
  | Accepted b => In (i, b) (voted s)
  | Chosen b => chosen s b
  end.

Lemma step_more s s' : step s s' -> incl (answered s) (answered s') /\ incl (proposed s) (proposed s') /\
  incl (voted s) (voted s').
Proof.
  assert (A : forall i c a b, let s' := changes s i c a b in
    incl (answered s) (answered s') /\ incl (proposed s) (proposed s') /\ incl (voted s) (voted s')).
  { intros i c a b. unfold changes. destruct (commit _ _). simpl. splits; try apply incl_refl.
    now apply incl_appr, incl_refl. }
  assert (B : forall i a x p b, let s' := sits s i a x p b in
    incl (answered s) (answered s') /\ incl (proposed s) (proposed s') /\ incl (voted s) (voted s')).
  { intros. simpl. splits; now apply incl_appr, incl_refl. }
  intros []; auto; simpl; splits; apply incl_refl.
Qed.
Lemma said_more s s' i x : step s s' -> said s i x -> said s' i x.
Proof.
  intros H. destruct (step_more s s' H) as (A & B & D). destruct x; simpl; auto.
  intros (l & M & K). exists l. split; auto.
Qed.

Inductive steps : state -> state -> Prop :=
| no_step s : steps s s
| one_more s s' s'' : steps s s' -> step s' s'' -> steps s s''.
Lemma steps_reach s s' : steps s s' -> reachable s -> reachable s'.
Proof. intros H R. induction H as [|s s' s'' _ IH H]; auto. now apply at_next with (s := s'); auto. Qed.
Lemma steps_said s s' i x : steps s s' -> said s i x -> said s' i x.
Proof. induction 1 as [|s s' s'' _ IH H]; auto. intros X. eapply said_more; eauto. Qed.

(** The requests are in ascending order, so none is there twice. *)
Definition before (c d : cid) : Prop := fst c < fst d \/ fst c = fst d /\ snd c < snd d.
Fixpoint ascending (l : @requests Op) : Prop := match l with
  | [] => True
  | x :: t => fst x = q_cid (fst (snd x)) /\ (forall y, In y t -> before (fst x) (fst y)) /\ ascending t
  end.
Lemma ascending_filter f l : ascending l -> ascending (filter f l).
Proof.
  induction l as [|x l IH]; simpl; auto. intros (A & B & D). destruct (f x); auto. simpl. splits; auto.
  intros y Hy. apply filter_In in Hy as []. auto.
Qed.
Lemma want_in c (x : req * bool) l y : In y (want c x l) -> y = (c, x) \/ In y l.
Proof.
  induction l as [|[d z] l IH]; simpl; [intros [<-|[]]; auto|].
    destruct (ceqb c d); [|destruct (_ || _)]; simpl; intuition auto.
Qed.
Lemma want_ascending c (x : req * bool) l : c = q_cid (fst x) -> ascending l -> ascending (want c x l).
Proof.
  intros Ec. induction l as [|[d z] l IH]; simpl; [splits; auto; easy|]. intros (A & B & D).
  destruct (ceqb c d) eqn:E; [apply ceqb_spec in E; rewrite E in *; simpl; auto|].
  assert (N : c <> d) by (intros X; apply ceqb_spec in X; congruence).
  destruct (_ || _) eqn:L.
  - assert (K : before c d).
    { unfold before. apply orb_true_iff in L as [L|L]; [apply Nat.ltb_lt in L; auto|].
      apply andb_true_iff in L as [L1 L2]. apply Nat.eqb_eq in L1. apply Nat.ltb_lt in L2. auto. }
    simpl. splits; auto. intros y [<-|Hy]; auto. specialize (B y Hy). simpl in B. unfold before in *. lia.
  - simpl. splits; auto. intros y Hy. apply want_in in Hy as [->|Hy]; auto. simpl. unfold before.
    apply orb_false_iff in L as [L1 L2]. apply Nat.ltb_ge in L1. destruct c as [cf cs], d as [df ds]. simpl in *.
    destruct (Nat.eqb_spec cf df) as [->|]; [|lia]. simpl in L2. apply Nat.ltb_ge in L2.
    destruct (Nat.eq_dec cs ds) as [->|]; [easy|lia].
Qed.
Lemma ascending_once l : ascending l -> NoDup (map q_cid (map (fun x => fst (snd x)) l)).
Proof.
  induction l as [|x l IH]; simpl; [constructor|]. intros (A & B & D). constructor; auto. intros H.
  apply in_map_iff in H as (q & E & H). apply in_map_iff in H as (y & <- & Hy). specialize (B y Hy).
  assert (G : forall l, ascending l -> forall y, In y l -> fst y = q_cid (fst (snd y))).
  { clear. induction l as [|x l IH]; simpl; [easy|]. intros (A & _ & D) y [<-|Hy]; auto. }
  rewrite A, (G l D y Hy), E in B. unfold before in B. lia.
Qed.

(** The work [w] has promised to accept the proposal with ballot [b]. *)
Definition promised (s : state) (w : owork) (b : ballot) : Prop :=
  exists p, In (b, p) (proposed s) /\ In (Accept (b, p)) (promises w).
Local Hint Extern 1 (incl (promises _) _) => simpl; repeat apply incl_appl; apply incl_refl : core.

(** From [s0], the work [w] of replica [i] has led to [s]. *)
Record Sim (s0 : state) (i : nat) (w : owork) (s : state) : Prop := {
  Z_steps : steps s0 s;
  Z_rm : rms s i = rm_of w;
  Z_hist : hist s i = hist s0 i ++ ran (base w);
  Z_seat : seats s i = seat_ w;
  Z_others : forall j, j <> i -> rms s j = rms s0 j /\ hist s j = hist s0 j /\ seats s j = seats s0 j;
  Z_notes : forall k x, In (k, x) (notes w) -> said s i x;
  Z_offered : forall p, offered_ w = Some p -> In p (proposed s);
  Z_wanted : ascending (wanted_ w);
  Z_voted : forall j b, In (j, b) (voted s) -> In (j, b) (voted s0) \/ promised s w b }.

Section One.
Variables (s0 : state) (i : nat).
Hypothesis R0 : reachable s0.
Notation Sim := (Sim s0 i).
Notation does w := (exists s, Sim w s).

Lemma sim_inv w s : Sim w s -> Inv SEQ voters s.
Proof. intros Z. apply reachable_inv; auto. eapply steps_reach; [apply Z|exact R0]. Qed.
Lemma sim_me w s : Sim w s -> me (rm_of w) = i.
Proof. intros Z. rewrite <- (Z_rm _ _ _ _ Z). apply (I_sound _ _ _ (sim_inv w s Z) i). Qed.

Lemma sim_voted w w' s s' l : Sim w s -> incl (promises w) (promises w') -> Forall (promised s w') l ->
  incl (proposed s) (proposed s') -> voted s' = map (pair i) l ++ voted s ->
  forall j b, In (j, b) (voted s') -> In (j, b) (voted s0) \/ promised s' w' b.
Proof.
  intros Z Pr V Ip -> j b H. rewrite Forall_forall in V. unfold promised. apply in_app_or in H as [H|H].
  - apply in_map_iff in H as (c & [= _ ->] & H). destruct (V b H) as (p & A & B). eauto 6.
  - destruct (Z_voted _ _ _ _ Z j b H) as [|(p & A & B)]; eauto 6.
Qed.

(** The state and the relevant part of the work are unchanged. *)
Lemma sim_same w w' s : Sim w s -> still (base w) (base w') -> seat_ w' = seat_ w ->
  (forall k x, In (k, x) (notes w') -> In (k, x) (notes w) \/ said s i x) ->
  (forall p, offered_ w' = Some p -> offered_ w = Some p \/ In p (proposed s)) ->
  (ascending (wanted_ w) -> ascending (wanted_ w')) -> incl (promises w) (promises w') -> Sim w' s.
Proof.
  intros Z [A B] E N O W Pr. constructor; try apply Z; try (apply W, Z).
  - rewrite (Z_rm _ _ _ _ Z). symmetry. exact A.
  - rewrite B. apply Z.
  - rewrite E. apply Z.
  - intros k x H. destruct (N k x H); auto. eapply Z; eauto.
  - intros p H. destruct (O p H); auto. eapply Z; eauto.
  - apply (sim_voted w w' s s []); auto using incl_refl.
Qed.

(** A step of the seat only. *)
Lemma sim_sits w w' s a x p b : Sim w s -> step s (sits s i a x p b) -> still (base w) (base w') -> seat_ w' = a ->
  (forall k n, In (k, n) (notes w') -> In (k, n) (notes w) \/ said (sits s i a x p b) i n) ->
  (forall q, offered_ w' = Some q -> offered_ w = Some q) -> (ascending (wanted_ w) -> ascending (wanted_ w')) ->
  incl (promises w) (promises w') -> Forall (promised s w') b -> Sim w' (sits s i a x p b).
Proof.
  intros Z H [A B] E N O W Pr V. constructor; try (apply W, Z).
  - eapply one_more; [apply Z|exact H].
  - simpl. rewrite (Z_rm _ _ _ _ Z). symmetry. exact A.
  - simpl. rewrite B. apply Z.
  - simpl. rewrite at_eq. auto.
  - intros j Hj. simpl. rewrite at_neq by assumption. now apply Z.
  - intros k n Hn. destruct (N k n Hn) as [K|]; auto. eapply said_more; [exact H|]. eapply Z; eauto.
  - intros q Hq. simpl. apply in_or_app. right. eapply Z; eauto.
  - apply (sim_voted w w' s _ b); auto. apply (step_more _ _ H).
Qed.

(** A step that changes the log. *)
Lemma sim_changes w w' s c a b : Sim w s -> step s (changes s i c a b) -> still (do_commit c (base w)) (base w') ->
  seat_ w' = a -> (forall k n, In (k, n) (notes w') -> In (k, n) (notes w) \/ said (changes s i c a b) i n) ->
  (forall q, offered_ w' = Some q -> offered_ w = Some q) -> (ascending (wanted_ w) -> ascending (wanted_ w')) ->
  incl (promises w) (promises w') -> Forall (promised s w') b -> Sim w' (changes s i c a b).
Proof.
  intros Z H [A B] E N O W Pr V. pose proof (step_more _ _ H) as (_ & Ip & _).
  assert (X : rms (changes s i c a b) i = core_of (do_commit c (base w)) /\
    hist (changes s i c a b) i = hist s0 i ++ ran (do_commit c (base w)) /\ seats (changes s i c a b) i = a /\
    forall j, j <> i -> rms (changes s i c a b) j = rms s j /\ hist (changes s i c a b) j = hist s j /\
      seats (changes s i c a b) j = seats s j).
  { unfold changes, do_commit. rewrite (Z_rm _ _ _ _ Z). unfold rm_of. destruct (commit _ c) as [m l]. simpl.
    rewrite !at_eq, (Z_hist _ _ _ _ Z), app_assoc. splits; auto. intros j Hj. now rewrite !at_neq. }
  destruct X as (X1 & X2 & X3 & X4). constructor; try (apply W, Z).
  - eapply one_more; [apply Z|exact H].
  - rewrite X1. symmetry. exact A.
  - rewrite X2, B. reflexivity.
  - now rewrite X3.
  - intros j Hj. destruct (X4 j Hj) as (-> & -> & ->). now apply Z.
  - intros k n Hn. destruct (N k n Hn) as [K|]; auto. eapply said_more; [exact H|]. eapply Z; eauto.
  - intros q Hq. apply Ip. eapply Z; eauto.
  - apply (sim_voted w w' s _ b); auto. unfold changes. now destruct (commit _ _).
Qed.

Lemma sim_base f w s : Sim w s -> still (base w) (f (base w)) -> Sim (with_base f w) s.
Proof. intros Z H. apply (sim_same w); auto. Qed.

Lemma sim_say to x w s : Sim w s -> said s i x -> Sim (say to x w) s.
Proof.
  intros Z H. apply (sim_same w); auto; [apply still_refl|]. simpl. intros k y Hy.
    apply in_app_or in Hy as [Hy|Hy]; auto.
  apply in_map_iff in Hy as (j & E & _). injection E as <- <-. auto.
Qed.

Lemma sim_pull_from k w s : Sim w s -> Sim (pull_from k w) s.
Proof. intros Z. unfold pull_from. destruct (_ =? _); auto. apply sim_base; auto. split; auto. Qed.

Lemma sim_collect D w s : Sim w s -> does (with_base (do_collect D) w).
Proof.
  intros Z. unfold with_base, do_collect. destruct (collects _ _) as [upto|]; [|exists s; apply (sim_same w); auto;
    apply still_refl].
  exists (changes s i (CDiscard upto) (seats s i) []). apply (sim_changes w); auto.
  - apply discards.
  - apply still_refl.
  - symmetry. apply Z.
Qed.

(** After a change of the log. *)
Lemma sim_settled w s : Sim w s ->
  does (with_base (fun b => drop_needless_receipts C (answer_waiting (do_collect C b))) w).
Proof.
  intros Z. destruct (sim_collect C w s Z) as (s' & Z'). exists s'. apply (sim_same (with_base (do_collect C) w)); auto.
  simpl. eapply still_trans; [apply still_answer|]. split; auto.
Qed.

(** ** Consensus *)
Section Next.
Variable next : owork -> owork.
Hypothesis next_good : forall w s, Sim w s -> does (next w).
Notation record_next := (record_with SEQ C next).

Lemma record_good b p w s : Sim w s -> accepted (seat_ w) = Some (b, p) -> chosen s b -> does (record_next w).
Proof.
  intros Z A Ch. unfold record_with. rewrite A. destruct (choose SEQ (rm_of w) p) as [v [|r l]|u] eqn:E;
    try (apply (next_good _ s); exact Z).
  set (c := CLog v (r :: l)) in *.
  assert (H : step s (changes s i c (seats s i) [])).
  { rewrite <- E, <- (Z_rm _ _ _ _ Z). apply learns with (b := b); auto. now rewrite (Z_seat _ _ _ _ Z). }
  destruct (sim_settled (with_base (do_commit c) w) (changes s i c (seats s i) [])) as (s' & Z');
    [|apply (next_good _ s'); exact Z'].
  apply (sim_changes w); auto; [apply still_refl|]. symmetry. apply Z.
Qed.

Lemma choose_good w s : Sim w s -> does (choose_if_accepted C record_next w).
Proof.
  intros Z. unfold choose_if_accepted. destruct (role (seat_ w)) as [|l|n [[b p]|] m] eqn:R; eauto.
  destruct (is_quorum _ _) eqn:M; eauto. rewrite (sim_me w s Z) in M. pose proof (Z_seat _ _ _ _ Z) as Es.
    rewrite <- Es in R.
  pose proof (sim_inv w s Z) as I. pose proof (votes_all SEQ voters s i n b p m I R) as Va.
  set (a := mkseat (joined (seats s i)) (Some (b, p)) (Leader n None m)). cbn [fst].
  pose proof (S_leads _ _ _ _ _ (I_seat _ _ _ I i)) as L. unfold leads_well in L. rewrite R in L.
  destruct L as (_ & _ & Eb & Hp & D & _). assert (Ej : fst b = joined (seat_ w)) by now rewrite Eb, Es.
  set (w1 := say _ _ _). assert (E1 : seat_ w1 = a) by (unfold w1, a; simpl; now rewrite Ej, Es).
  assert (Pr : promised s w1 b) by (exists p; split; [exact Hp|apply in_elt]).
  assert (N1 : forall s', voted s' = (i, b) :: voted s -> forall k x, In (k, x) (notes w1) -> In (k,
    x) (notes w) \/ said s' i x).
  { intros s' E k x Hx. simpl in Hx. apply in_app_or in Hx as [Hx|Hx]; auto. apply in_map_iff in Hx as (j & X & _).
    injection X as <- <-. right. exists (i :: m). split; auto. rewrite E. exact Va. }
  unfold record_with. replace (accepted (seat_ w1)) with (Some (b, p)) by (now rewrite E1).
  change (rm_of w1) with (rm_of w). destruct (choose SEQ (rm_of w) p) as [v [|r l]|u] eqn:E; [| |discriminate].
  - apply (next_good w1 (sits s i a [] [] [b])). apply (sim_sits w); auto; [|apply still_refl].
    apply confirms; auto. destruct (I_proposed _ _ _ I _ _ Hp) as (_ & K & _).
    destruct (choose_next SEQ voters place s p (rms s i) K D) as (v' & l' & E' & (T & _) & Ev & _).
    rewrite (Z_rm _ _ _ _ Z) in E', Ev, T |- *. rewrite E in E'. injection E' as <- <-.
      apply (f_equal (@length nat)) in T.
    rewrite seq_length, Ev in T. simpl in T. lia.
  - set (c := CLog v (r :: l)) in *.
    destruct (sim_settled (with_base (do_commit c) w1) (changes s i c a [b])) as (s' & Z');
      [|apply (next_good _ s'); exact Z'].
    apply (sim_changes w); auto; [|apply still_refl|].
    + rewrite <- E, <- (Z_rm _ _ _ _ Z). now apply chooses.
    + apply N1. unfold changes. now destruct (commit _ _).
Qed.

Lemma propose_good n x w s : Sim w s ->
  (let a := mkseat (joined (seats s i)) (accepted (seats s i)) (Leader n (Some x) []) in step s (sits s i a [] [x]
    [])) ->
  does (propose C record_next n x w).
Proof.
  cbn zeta. set (a := mkseat _ _ _). intros Z H. apply (choose_good _ (sits s i a [] [x] [])).
  apply (sim_sits w); auto; [apply still_refl| |].
  - unfold a. simpl. now rewrite (Z_seat _ _ _ _ Z).
  - simpl. intros k y Hy. apply in_app_or in Hy as [Hy|Hy]; auto. apply in_map_iff in Hy as (j & E & _).
    injection E as <- <-. right. simpl. auto.
Qed.

Lemma decide_cids v l : forall so_far n, exists k, map q_cid (decide_all decide v so_far n l) = firstn k (map q_cid l)
  /\
  forall q, In q (decide_all decide v so_far n l) -> exists q', In q' l /\ q_cid q' = q_cid q.
Proof.
  induction l as [|q l IH]; intros so_far [|n]; simpl; try (exists 0; split; [reflexivity|easy]).
  destruct (IH (so_far ++ [decide v so_far (q_op q)]) n) as (k & E & H). exists (S k). simpl. split; [now rewrite E|].
  intros x [<-|Hx]; [exists q; auto|]. destruct (H x Hx) as (y & Hy & Ey). eauto.
Qed.

Lemma firstn_once {A} (l : list A) : NoDup l -> forall k, NoDup (firstn k l).
Proof.
  induction 1 as [|x l Hx _ IH]; intros [|k]; simpl; constructor; auto. intros H. apply Hx.
  rewrite <- (firstn_skipn k l). apply in_or_app. auto.
Qed.
Lemma filter_once {A B} (f : A -> bool) (g : A -> B) l : NoDup (map g l) -> NoDup (map g (filter f l)).
Proof.
  induction l as [|x l IH]; simpl; auto. intros N. inversion N; subst. destruct (f x); simpl; auto. constructor; auto.
  intros H. apply in_map_iff in H as (y & E & Hy). apply filter_In in Hy as [Hy _]. rewrite <- E in H1.
    now apply H1, in_map.
Qed.

Lemma split_once {A B} (f : A -> bool) (g : A -> B) l : NoDup (map g l) ->
  NoDup (map g (filter f l ++ filter (fun x => negb (f x)) l)).
Proof.
  induction l as [|x l IH]; simpl; auto. intros N. inversion N as [|? ? Hx Nl]; subst. specialize (IH Nl).
  assert (H : ~ In (g x) (map g (filter f l ++ filter (fun x => negb (f x)) l))).
  { intros H. apply Hx. apply in_map_iff in H as (y & <- & Hy). apply in_map. apply in_app_or in Hy as [Hy|Hy];
      apply filter_In in Hy; apply Hy. }
  destruct (f x); simpl; [now constructor|]. rewrite map_app in *. simpl. eapply NoDup_Add; [apply Add_app|auto].
Qed.
Lemma in_turn_once {B} a (g : cid * (req * bool) -> B) l : NoDup (map g l) -> NoDup (map g (in_turn a l)).
Proof. unfold in_turn. destruct (match a with Some _ => _ | None => _ end); auto. apply split_once. Qed.

Lemma propose_next_good w s : Sim w s -> does (propose_next SEQ decide batch_max C record_next w).
Proof.
  intros Z. unfold propose_next. destruct (role (seat_ w)) as [|l|n [p|] m] eqn:R; eauto.
  destruct (_ =? _) eqn:V; simpl; eauto. apply Nat.eqb_eq in V.
  set (ready := filter _ (map _ (in_turn _ (wanted_ w)))). destruct (decide_cids (val (rm_of w)) ready [] batch_max) as (k & E & H).
  revert E H. generalize (decide_all decide (val (rm_of w)) [] batch_max ready) as d. intros d E H.
  assert (K : d <> [] -> does (propose C record_next (S n)
    ((joined (seat_ w), S n), decided SEQ (vts (rm_of w)) (held SEQ (rm_of w)) d) w)); [|destruct d;
      [eauto|now apply K]].
  intros N.
  pose proof (Z_seat _ _ _ _ Z) as Es. apply (propose_good (S n) _ w s Z). cbn zeta. rewrite <- Es in R |- *.
  rewrite <- (Z_rm _ _ _ _ Z) in *. apply proposes with (m := m); auto.
  - rewrite E. apply firstn_once, filter_once. rewrite map_map. apply in_turn_once. rewrite <- map_map.
    apply ascending_once, Z.
  - intros q Hq. destruct (H q Hq) as (q' & Hq' & <-). apply filter_In in Hq' as [_ Hq'].
    apply andb_true_iff in Hq' as [_ K]. rewrite (Z_rm _ _ _ _ Z). now apply negb_true_iff in K.
Qed.

Lemma lead_good w s : Sim w s -> does (lead_if_joined SEQ decide batch_max C record_next w).
Proof.
  intros Z. unfold lead_if_joined. destruct (role (seat_ w)) as [|l|n o m] eqn:R; eauto.
  destruct (is_quorum _ _) eqn:M; simpl; eauto. pose proof (Z_seat _ _ _ _ Z) as Es. rewrite <- Es in R |- *.
  destruct (unfinished SEQ (rm_of w) l) as [[j p]|] eqn:U.
  - destruct (vleb _ _ _) eqn:D; [|eauto using sim_pull_from]. apply (propose_good 1 _ w s Z). cbn zeta.
    rewrite <- (Z_rm _ _ _ _ Z) in *. apply completes with (l := l) (j := j); auto.
  - apply (propose_next_good _ (sits s i (mkseat (joined (seats s i)) (accepted (seats s i)) (Leader 0 None [])) [] []
      [])).
    apply (sim_sits w); auto; [|apply still_refl|].
    + apply leads with (l := l); auto. now rewrite (Z_rm _ _ _ _ Z).
    + simpl. now rewrite Es.
Qed.
End Next.

(** Forwarding a request promises nothing. *)
Lemma follow_spec k (w : owork) : base (follow k w) = base w /\ offered_ (follow k w) = None /\
  seat_ (follow k w) = mkseat (joined (seat_ w)) (accepted (seat_ w)) Follower /\
  (ascending (wanted_ w) -> ascending (wanted_ (follow k w))) /\
  forall j x, In (j, x) (notes (follow k w)) -> In (j, x) (notes w) \/ exists q, x = Forward q.
Proof.
  unfold follow. set (mine := filter _ _). set (w1 := with_wanted _ _).
  assert (G : forall (l : list (cid * (req * bool))) (w : owork),
    let w' := fold_left (fun w x => say [k] (Forward (fst (snd x))) w) l w in
    base w' = base w /\ offered_ w' = offered_ w /\ seat_ w' = seat_ w /\ wanted_ w' = wanted_ w /\
    forall j x, In (j, x) (notes w') -> In (j, x) (notes w) \/ exists q, x = Forward q).
  { clear. induction l as [|y l IH]; simpl; intros w; [splits; auto|].
    destruct (IH (say [k] (Forward (fst (snd y))) w)) as (A & B & D & E & F). splits; auto. intros j x Hx.
    destruct (F j x Hx) as [H|]; auto. simpl in H. apply in_app_or in H as [H|[H|[]]]; auto. injection H as <- <-.
      eauto. }
  destruct (G mine w1) as (A & B & D & E & F). rewrite A, B, D, E. splits; auto. apply ascending_filter.
Qed.
Lemma follow_promises k (w : owork) : promises (follow k w) = promises w.
Proof. unfold follow. rewrite <- fold_left_rev_right. now induction (rev _). Qed.

Lemma on_proposal_good p w s : Sim w s -> In p (proposed s) -> does (on_proposal p w).
Proof.
  intros Z Hp. destruct p as [b p]. unfold on_proposal. cbn [fst snd]. pose proof (Z_seat _ _ _ _ Z) as Es.
  destruct (_ || _) eqn:O.
  - exists s. destruct (match accepted _ with Some _ => _ | None => false end) eqn:Q.
    2:{ destruct (earlier _ _); auto. now apply sim_say. }
    apply sim_say; auto. destruct (accepted (seat_ w)) as [[c q]|] eqn:A; [|easy].
    simpl. apply equal_spec in Q. subst c. rewrite <- Es in A.
      now apply (S_own _ _ _ _ _ (I_seat _ _ _ (sim_inv w s Z) i) b q).
  - apply orb_false_iff in O as [V N]. apply negb_false_iff in N.
    destruct (match p with [] => false | _ => _ end) eqn:D; simpl.
    2:{ exists s. apply (sim_same (pull_from (snd (fst b)) w)); auto; [now apply sim_pull_from|apply still_refl|].
        simpl. intros q Hq. injection Hq as <-. auto. }
    assert (K : step s (sits s i (mkseat (fst b) (Some (b, p))
      (if same (fst b) (joined (seats s i)) then role (seats s i) else Follower)) [] [] [b])).
    { apply accepts; auto. unfold may_accept. rewrite Es, (Z_rm _ _ _ _ Z), V, N. destruct p; [easy|]. simpl.
      now rewrite D. }
    set (w2 := if same (fst b) (joined (seat_ w)) then w else follow (snd (fst b)) w).
    assert (F : base w2 = base w /\ role (seat_ w2) = (if same (fst b) (joined (seats s i)) then role (seats s i) else
      Follower) /\
      (ascending (wanted_ w) -> ascending (wanted_ w2)) /\
      forall j x, In (j, x) (notes w2) -> In (j, x) (notes w) \/ exists q, x = Forward q).
    { unfold w2. rewrite Es. destruct (same (fst b) (joined (seat_ w))); [splits; auto|].
      destruct (follow_spec (snd (fst b)) w) as (F1 & _ & F3 & F4 & F5). rewrite F3. splits; auto. }
    destruct F as (F1 & F3 & F4 & F5). eexists. apply (sim_sits w _ s _ [] [] [b] Z K); simpl; auto;
      [|now rewrite F3| |easy| |].
    + rewrite F1. apply still_refl.
    + intros j x Hx. apply in_app_or in Hx as [Hx|[Hx|[]]]; [|injection Hx as <- <-; right; simpl; auto].
      destruct (F5 j x Hx) as [|(q & ->)]; simpl; auto.
    + apply incl_appl. unfold w2. destruct (same _ (joined (seat_ w))); now rewrite ?follow_promises.
    + repeat constructor. exists p. split; [exact Hp|apply in_elt].
Qed.

Lemma answer_wanted_good w s : Sim w s -> Sim (answer_wanted w) s.
Proof.
  intros Z. unfold answer_wanted.
  assert (G : forall (l : @requests Op) (v : owork),
    let v' := fold_left (fun v x => with_base (reply (fst x) (timestamp_of (rm_of w) (fst x))) v) l v in
    still (base v) (base v') /\ seat_ v' = seat_ v /\ notes v' = notes v /\ offered_ v' = offered_ v).
  { induction l as [|x l IH]; simpl; intros v; [splits; auto; apply still_refl|].
    destruct (IH (with_base (reply (fst x) (timestamp_of (rm_of w) (fst x))) v)) as (A & B & D & E).
    splits; auto. eapply still_trans; [|exact A]. apply still_reply. }
  destruct (G (filter (fun x => known (rm_of w) (fst x) && snd (snd x)) (wanted_ w)) w) as (A & B & D & E).
  apply (sim_same w); simpl; rewrite ?D, ?E; auto; [apply ascending_filter|].
  rewrite <- fold_left_rev_right. now induction (rev _).
Qed.

Lemma continue_good next w s : (forall w s, Sim w s -> does (next w)) -> Sim w s ->
  does (continue_with SEQ decide batch_max C (record_with SEQ C next) w).
Proof.
  intros N Z. unfold continue_with. apply answer_wanted_good in Z. set (w1 := answer_wanted w) in *.
  assert (X : does (match offered_ w1 with Some p => on_proposal p (with_offered None w1) | None => w1 end)).
  { destruct (offered_ w1) as [p|] eqn:O; [|eauto]. apply (on_proposal_good _ _ s); [|now apply (Z_offered _ _ _ _ Z)].
    apply (sim_same w1); auto; [apply still_refl|easy]. }
  destruct X as (s2 & Z2). destruct (lead_good next N _ _ Z2) as (s3 & Z3). now apply (propose_next_good next N _ s3).
Qed.

Lemma ordering_good w s : Sim w s -> does (continue_ordering SEQ decide batch_max C w).
Proof.
  unfold continue_ordering. generalize (2 + length (wanted_ w)) as n. intros n. revert w s.
  induction n as [|n IH]; simpl; intros w s Z; [eauto|]. now apply (continue_good _ w s).
Qed.

(** ** The handlers *)
Lemma start_view_good w s : Sim w s -> does (start_view SEQ decide batch_max C w).
Proof.
  intros Z. unfold start_view. set (v := (S (fst (joined (seat_ w))), me (rm_of w))).
    pose proof (Z_seat _ _ _ _ Z) as Es.
  set (x := accepted (seat_ w)). assert (H : step s (sits s i (mkseat v x (Candidate [(i, x)])) [(v, x)] [] [])).
  { unfold x. rewrite <- Es. apply starts_view; [apply (sim_me w s Z)|]. apply earlier_spec. rewrite Es. simpl. lia. }
  apply (lead_good _ ordering_good _ (sits s i (mkseat v x (Candidate [(i, x)])) [(v, x)] [] [])).
  apply (sim_sits w); auto; [apply still_refl| |].
  - simpl. fold x. change (rm_of (promise_to (Join v) w)) with (rm_of w). now rewrite (sim_me w s Z).
  - simpl. intros k y Hy. apply in_app_or in Hy as [Hy|Hy]; auto. apply in_map_iff in Hy as (j & E & _).
    injection E as <- <-. right. exact I.
Qed.

Lemma on_ordered_update_good q b w s : Sim w s -> does (on_ordered_update SEQ decide batch_max C q b w).
Proof.
  intros Z. unfold on_ordered_update. set (old := find _ _). destruct (_ && _).
  { destruct b; eauto. exists s. apply sim_base; auto. split; auto. }
  set (b' := b || _). clearbody b'. set (w1 := with_base _ (with_wanted _ w)).
  assert (Z1 : Sim w1 s) by (apply (sim_same w); auto; [apply still_pull|now apply want_ascending]).
  destruct (role _); eauto.
  - destruct (_ || _); [now apply (start_view_good _ s)|]. destruct b'; eauto. exists s. now apply sim_say.
  - now apply (propose_next_good _ ordering_good _ s).
Qed.

Lemma on_new_view_good from v w s : Sim w s -> does (on_new_view SEQ decide batch_max C from v w).
Proof.
  intros Z. unfold on_new_view. pose proof (Z_seat _ _ _ _ Z) as Es.
    destruct (earlier v _) eqn:E1; [exists s; now apply sim_say|].
  set (x := accepted (seat_ w)). destruct (_ =? _).
  { destruct (earlier _ v) eqn:E2; eauto. apply (start_view_good _ (sits s i (mkseat v x Follower) [(v, x)] [] [])).
    apply (sim_sits w); auto; [|apply still_refl]. unfold x. rewrite <- Es in *. now apply joins_view. }
  destruct (earlier (joined (seat_ w)) v) eqn:E2.
  - destruct (follow_spec (snd v) (promise_to (Join v) w)) as (F1 & F2 & F3 & F4 & F5). set (w2 := follow _ _) in *.
    exists (sits s i (mkseat v x Follower) [(v, x)] [] []). apply (sim_sits w); auto.
    + unfold x. rewrite <- Es in *. now apply joins_view.
    + simpl. rewrite F1. apply still_refl.
    + simpl. rewrite F3. simpl. fold x. intros j y Hy. apply in_app_or in Hy as [Hy|[Hy|[]]].
      * destruct (F5 j y Hy) as [K|(q & ->)]; simpl in *; auto.
      * injection Hy as <- <-. right. simpl. auto.
    + simpl. rewrite F2. easy.
    + unfold w2. cbn [say promises]. rewrite follow_promises. auto.
  - assert (v = joined (seats s i)) as ->.
    { rewrite Es. apply not_earlier in E1, E2. unfold view_upto in *. destruct v, (joined (seat_ w)). simpl in *.
      f_equal; lia. }
    exists (sits s i (seats s i) [(joined (seats s i), accepted (seats s i))] [] []).
    apply (sim_sits w); auto; [apply answers_again|apply still_refl|]. simpl. intros j y Hy.
    apply in_app_or in Hy as [Hy|[Hy|[]]]; auto. injection Hy as <- <-. right. simpl. rewrite Es. auto.
Qed.

Lemma put_in {A} k (x : A) l y : In y (put k x l) -> y = (k, x) \/ In y l.
Proof.
  induction l as [|[j z] l IH]; simpl; [intros [<-|[]]; auto|].
    destruct (k =? j); [|destruct (k <? j)]; simpl; intuition auto.
Qed.

Section Starts.
Variable m : orderer.
Hypothesis Z0 : Sim (begin m) s0.

Lemma on_forced_good q : does (on_forced SEQ decide batch_max C m q).
Proof.
  unfold on_forced. destruct (known _ _); [exists s0; apply sim_base; auto; apply still_reply|].
  destruct (negb (updatable _)); [exists s0; apply sim_base; auto; split; auto|].
  destruct (negb (plausible _ _)); [exists s0; apply sim_base; auto; split; auto|].
    now apply (on_ordered_update_good _ _ _ s0).
Qed.

Lemma on_consensus_good from x : said s0 from x -> does (on_consensus SEQ decide batch_max C m from x).
Proof.
  intros H. unfold on_consensus. destruct (negb _); eauto. pose proof (Z_seat _ _ _ _ Z0) as Es.
  destruct x as [q|v|v y|p|b|b]; simpl in H.
  - destruct (known _ _); eauto. now apply (on_ordered_update_good _ _ _ s0).
  - now apply (on_new_view_good _ _ _ s0).
  - rewrite <- Es. destruct (role (seats s0 i)) as [|l|] eqn:R; eauto. destruct (same _ _) eqn:E; eauto.
      apply same_spec in E.
    subst v. set (a := mkseat (joined (seats s0 i)) (accepted (seats s0 i)) (Candidate (put from y l))).
    apply (lead_good _ ordering_good _ (sits s0 i a [] [] [])). apply (sim_sits (begin m)); auto; [|apply still_refl|].
    + apply (hears_answer _ _ s0 i from y l (put from y l)); auto. intros z Hz.
        apply put_in in Hz as [->|]; simpl; auto.
    + unfold a. simpl. simpl in Es. now rewrite Es.
  - now apply (on_proposal_good _ _ s0).
  - rewrite <- Es. destruct (role (seats s0 i)) as [|l|n [[c p]|] l] eqn:R; eauto. destruct (equal _ _) eqn:E; eauto.
    apply equal_spec in E. simpl in E. subst c. set (l' := map fst _).
    set (a := mkseat (joined (seats s0 i)) (accepted (seats s0 i)) (Leader n (Some (b, p)) l')).
    apply (choose_good _ ordering_good _ (sits s0 i a [] [] [])).
      apply (sim_sits (begin m)); auto; [|apply still_refl|].
    + apply (hears_vote _ _ s0 i from n b p l l'); auto. intros k Hk. apply in_map_iff in Hk as ([k' u] & <- & Hk).
      apply put_in in Hk as [Hk|Hk]; [injection Hk as <- _; simpl; auto|]. apply in_map_iff in Hk as (j & E & Hj).
      injection E as <- _. simpl. auto.
    + unfold a. simpl. simpl in Es. now rewrite Es.
  - destruct (accepted (seat_ (begin m))) as [[c p]|] eqn:A; eauto. destruct (equal c b) eqn:E; eauto.
      apply equal_spec in E.
    subst c. now apply (record_good _ ordering_good b p _ s0).
Qed.

Lemma on_order_timer_good : does (on_order_timer SEQ decide batch_max C m).
Proof.
  unfold on_order_timer. destruct (role _) as [|l|n [p|] l] eqn:R; eauto.
  - destruct (orb _ (existsb _ _)); eauto. now apply (start_view_good _ s0).
  - pose proof (Z_seat _ _ _ _ Z0) as Es. set (l' := usable _ _ l).
    assert (Z : does (with_role (Candidate l') (begin m))).
    { assert (Hl : incl l' l) by apply incl_filter. clearbody l'. destruct l as [|[j x] l].
      - apply incl_l_nil in Hl as ->. exists s0. apply (sim_same (begin m)); auto; [apply still_refl|].
        simpl in *. rewrite <- R. now destruct (own m).
      - rewrite <- Es in R. pose proof (S_leads _ _ _ _ _ (I_seat _ _ _ (sim_inv _ _ Z0) i)) as L.
        unfold leads_well in L. rewrite R in L. destruct L as (_ & L & _).
        set (a := mkseat (joined (seats s0 i)) (accepted (seats s0 i)) (Candidate l')).
        exists (sits s0 i a [] [] []). apply (sim_sits (begin m)); auto; [|apply still_refl|].
        + apply (hears_answer _ _ s0 i j x ((j, x) :: l) l'); auto using incl_tl. apply L. now left.
        + unfold a. simpl. simpl in Es. now rewrite Es. }
    destruct Z as [s Z]. apply (lead_good _ ordering_good _ s). now apply sim_say.
  - exists s0. apply sim_say; auto. simpl. pose proof (S_leads _ _ _ _ _ (I_seat _ _ _ (sim_inv _ _ Z0) i)) as L.
    rewrite (Z_seat _ _ _ _ Z0) in L. unfold leads_well in L. rewrite R in L. destruct p.
      now destruct L as (_ & _ & _ & L & _).
Qed.

(** The causal handlers. *)
Lemma sim_knows t w s : Sim w s -> does (with_base (with_core (with_tbl (rm_of w) t)) w).
Proof.
  intros Z. eexists. constructor.
  - eapply one_more; [apply Z|apply (knows _ _ _ i t)].
  - simpl. rewrite at_eq, (Z_rm _ _ _ _ Z). reflexivity.
  - simpl. rewrite at_eq. apply Z.
  - simpl. rewrite at_eq. apply Z.
  - intros j Hj. simpl. rewrite !at_neq by assumption. now apply Z.
  - apply Z.
  - apply Z.
  - apply Z.
  - apply Z.
Qed.

Lemma on_update_good D q : i <> SEQ -> does (on_causal (fun m => on_update D m q) m).
Proof.
  intros Hi. assert (B : forall f : work -> work, (forall w, still w (f w)) -> does (with_base f (begin m))) by
    (intros f F; exists s0; now apply sim_base).
  change (on_causal (fun m => on_update D m q) m) with (with_base (fun _ => on_update D (causal m) q) (begin m)).
  unfold on_update. destruct (known _ _).
  { apply (B (fun w => reply _ _ w)). intros w. apply still_reply. }
  destruct (updatable (me (core (causal m)))) eqn:U; simpl negb; cbv iota; [|apply (B (fun w => emit _ w)); split;
    auto].
  destruct (negb (plausible _ _)); [apply (B (fun w => emit _ (report_loss _ w))); split; auto|].
  destruct (_ && _); [apply (B (fun w => emit _ w)); split; auto|].
  assert (M : me (core (causal m)) = i) by exact (sim_me _ _ Z0).
  unfold updatable in U. rewrite M in U. apply Nat.ltb_lt in U.
  set (c := CLog (count (core (causal m)) (stamp (core (causal m)) q)) [stamp (core (causal m)) q]).
  assert (Z1 : Sim (with_base (fun w => reply (q_cid q) (Some (r_ts (stamp (core (causal m)) q))) (record D q w))
    (begin m))
    (changes s0 i c (seats s0 i) [])).
  { apply (sim_changes (begin m)); auto.
    - unfold c. change (core (causal m)) with (rm_of (begin m)). rewrite <- (Z_rm _ _ _ _ Z0). now apply records.
    - apply (still_trans _ (record D q (start (causal m)))); [|split; reflexivity]. unfold record.
      eapply still_trans; [|apply (still_pull D)]. split; reflexivity.
    - symmetry. apply Z0. }
  destruct (sim_collect D _ _ Z1) as (s2 & Z2). exists s2. apply (sim_same _ _ _ Z2); auto. simpl.
  eapply still_trans; [apply still_answer|]. eapply still_trans; [apply (still_batch D)|]. split; auto.
Qed.

Lemma on_gossip_good g : (forall r, In r (g_log g) -> In r (made s0)) -> does (on_causal (fun m => on_gossip C m g) m).
Proof.
  intros H. change (on_causal (fun m => on_gossip C m g) m) with (with_base (fun _ => on_gossip C (causal m) g) (begin
    m)).
  unfold on_gossip. destruct (_ && _); [exists s0; apply (sim_same (begin m)); auto; split; auto|].
  set (w1 := with_ctl _ _ _ _). destruct (take _ _ _) as [v l] eqn:T.
  assert (Z1 : Sim (with_base (fun _ => w1) (begin m)) s0) by (apply (sim_same (begin m)); auto; split; auto).
  assert (X : does (with_base (fun _ => match l with [] => w1 | _ => do_commit (CLog v l) w1 end) (begin m))).
  { destruct l as [|r l]; [eauto|]. set (c := CLog v (r :: l)). exists (changes s0 i c (seats s0 i) []).
    apply (sim_changes (with_base (fun _ => w1) (begin m))); auto; [|apply still_refl|symmetry; apply Z0].
    apply receives with (t := g_ts g) (l := g_log g); auto. rewrite (Z_rm _ _ _ _ Z0). exact T. }
  destruct X as (s2 & Z2). set (w2 := match l with [] => w1 | _ => _ end) in *.
  destruct (sim_knows (tbl (learn (core_of w2) g)) _ _ Z2) as (s3 & Z3). apply (sim_settled _ _ Z3).
Qed.

Lemma still_good f : still (start (causal m)) (f (causal m)) -> does (on_causal f m).
Proof. intros H. exists s0. apply (sim_same (begin m)); auto. Qed.

Lemma hear_ordered_good n g : (forall r, In r (g_log g) -> In r (made s0)) ->
  does (hear_ordered SEQ decide batch_max C m n g).
Proof.
  intros H. unfold hear_ordered. assert (X : does (on_causal (fun m => hear C m n g) m)).
  { unfold hear. destruct (_ =? _); [now apply on_gossip_good|apply (still_good start), still_refl]. }
  destruct (_ || _); auto. destruct X as (s & Z). now apply (ordering_good _ s).
Qed.
End Starts.
End One.
End ConsensusRefinement.

(** ** Runs of the handlers *)
Section Runs.
Context {Op Val : Type} {P : Params Op Val}.
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation owork := (@owork Op Val).
Notation orderer := (@orderer Op Val).
Variable SEQ : nat.
Hypothesis place : SEQ < nR.
Variable decide : Val -> list Op -> Op -> Op.
(** The settings of each replica. All have the same acceptors. *)
Variable config : nat -> cfg.
Variable voters : list nat.
Hypothesis same_voters : forall i, ForcedHandlers.voters (config i) = voters.

(** The inputs of a replica. [Says] is a consensus message, [Orders] an ordered update of a client, and [Updates] a
    causal one. [Clock] is the consensus timer. *)
Inductive input :=
| Orders (q : req) | Says (from : nat) (x : @note Op) | Clock | Updates (q : req) | Queries (c : cid) (prev : vec)
| Hears (n : nat) (g : @gsp Op) | Pulls (from : nat) (t : vec) | Ticks (to : nat) | Restarts.

Definition handle (batch_max : nat) (C : cfg) (m : orderer) (x : input) : owork := match x with
  | Orders q => on_forced SEQ decide batch_max C m q
  | Says j x => on_consensus SEQ decide batch_max C m j x
  | Clock => on_order_timer SEQ decide batch_max C m
  | Updates q => on_causal (fun w => on_update (asking SEQ C (own m)) w q) m
  | Queries c prev => on_causal (fun w => on_query_message (asking SEQ C (own m)) w c prev) m
  | Hears n g => hear_ordered SEQ decide batch_max C m n g
  | Pulls j t => on_causal (fun m => on_pull C m j t) m
  | Ticks j => on_causal (fun m => on_gossip_timer C m j) m
  | Restarts => begin (on_order_start C (core (causal m)) (own m))
  end.

(** The replicas, their histories, and the consensus messages with their senders. *)
Record cluster := mkcluster { at_ : nat -> orderer; history : nat -> list urec; told : list (nat * @note Op) }.
Definition empty : cluster :=
  mkcluster (fun i => mkorderer (mkmgr (rm0 i) [] [] 0) (mkseat (0, 0) None Follower) [] None) (fun _ => []) [].

(** Messages arrive at any time, any number of times, or never. Gossip may bring any records that any replica ever had
    in its log, and may claim anything. Clients may send anything. *)
Definition arrives (G : cluster) (x : input) : Prop := match x with
  | Says j x => In (j, x) (told G)
  | Hears _ g => forall r, In r (g_log g) -> exists k, In r (history G k) \/ In r (pend (core (causal (at_ G k))))
  | _ => True
  end.
Definition after (batch_max : nat) (G : cluster) (i : nat) (x : input) : cluster :=
  let w := handle batch_max (config i) (at_ G i) x in
  mkcluster (fun k => if k =? i then mkorderer (now (base w)) (seat_ w) (wanted_ w) (offered_ w) else at_ G k)
    (fun k => if k =? i then history G i ++ ran (base w) else history G k)
    (map (fun n => (i, snd n)) (notes w) ++ told G).
(** Each call may have any limit for a proposal, including 0. *)
Inductive possible : cluster -> Prop :=
| begins_so : possible empty
| goes_on batch_max G i x : possible G -> i <> SEQ -> arrives G x -> possible (after batch_max G i x).

(** The ordered updates that a replica has executed, in order. *)
Definition ordered_at (G : cluster) (i : nat) : list urec := filter (fun r => r_org r =? SEQ) (history G i).

Record Is (G : cluster) (s : @state Op Val) : Prop := {
  Is_reach : reachable SEQ voters s;
  Is_at : forall i, rms s i = core (causal (at_ G i)) /\ hist s i = history G i /\ seats s i = own (at_ G i) /\
    (forall p, offered (at_ G i) = Some p -> In p (proposed s)) /\ ascending (wanted (at_ G i));
  Is_told : forall i x, In (i, x) (told G) -> said (config i) s i x }.

Lemma said_same C D (s : @state Op Val) i x : ForcedHandlers.voters C = ForcedHandlers.voters D -> said C s i x ->
  said D s i x.
Proof. intros E. destruct x; simpl; auto. now rewrite E. Qed.

Lemma handled batch_max C s0 i (m : orderer) x : ForcedHandlers.voters C = voters -> reachable SEQ voters s0 ->
  i <> SEQ ->
  Sim SEQ C s0 i (begin m) s0 -> (forall j n, x = Says j n -> said C s0 j n) ->
  (forall n g r, x = Hears n g -> In r (g_log g) -> In r (made s0)) ->
  exists s, Sim SEQ C s0 i (handle batch_max C m x) s.
Proof.
  intros E R Hi Z Hs Hg. rewrite <- E in R. destruct x; simpl.
  - now apply on_forced_good.
  - apply on_consensus_good; auto.
  - now apply on_order_timer_good.
  - now apply on_update_good.
  - apply (still_good SEQ C s0 i m Z (fun w => on_query_message (asking SEQ C (own m)) w c prev)).
    unfold on_query_message, answer.
    destruct (on_query _ _) as [[v t]|]; [split; reflexivity|]. destruct (_ && _); [split; reflexivity|].
    eapply still_trans; [apply still_pull|]. split; reflexivity.
  - apply hear_ordered_good; eauto.
  - apply (still_good SEQ C s0 i m Z (fun m => on_pull C m from t)). unfold on_pull.
      destruct (vleb _ _ _); split; reflexivity.
  - apply (still_good SEQ C s0 i m Z (fun m => on_gossip_timer C m to)). unfold on_gossip_timer.
    destruct (has_reason _ _ _); split; reflexivity.
  - destruct (sim_knows SEQ C s0 i (tbl (Handlers.begins C (core (causal m)))) _ _ Z) as (s1 & Z1).
    set (a := mkseat (joined (seats s1 i)) (accepted (seats s1 i)) Follower). exists (sits s1 i a [] [] []).
    apply (sim_sits SEQ C s0 i _ _ s1 a [] [] [] Z1); auto; try easy; [apply restarts|].
    unfold a. simpl. now rewrite (Z_seat _ _ _ _ _ _ Z1).
Qed.

Lemma is_empty : Is empty initial.
Proof. constructor; [constructor| |easy]. intros i. splits; simpl; auto; easy. Qed.

Lemma is_after batch_max G s i x : Is G s -> i <> SEQ -> arrives G x ->
  exists s', Is (after batch_max G i x) s' /\ Sim SEQ (config i) s i (handle batch_max (config i) (at_ G i) x) s'.
Proof.
  intros K Hi Ha. destruct (Is_at _ _ K i) as (A & B & D & E & F).
  assert (Z : Sim SEQ (config i) s i (begin (at_ G i)) s).
  { constructor; simpl; auto; try easy; [apply no_step|now rewrite app_nil_r]. }
  destruct (handled batch_max (config i) s i (at_ G i) x (same_voters i)) as (s' & Z'); auto.
  - apply K.
  - intros j n ->. apply (said_same (config j)); [now rewrite !same_voters|now apply (Is_told _ _ K)].
  - intros n g r -> Hr. destruct (Ha r Hr) as (k & Hk). destruct (Is_at _ _ K k) as (A' & B' & _).
    apply (R_made _ _ _ _ (I_sound _ _ _ (reachable_inv SEQ voters place s (Is_reach _ _ K)) k)).
    now rewrite A', B'.
  - exists s'. split; [|apply Z']. constructor.
    + rewrite <- (same_voters i). eapply steps_reach; [apply Z'|]. rewrite same_voters. apply K.
    + intros j. simpl. destruct (Nat.eqb_spec j i) as [->|N].
      * simpl. rewrite <- B. splits; apply Z'.
      * destruct (Z_others _ _ _ _ _ _ Z' j N) as (-> & -> & ->).
        destruct (Is_at _ _ K j) as (? & ? & ? & H & ?). splits; auto. intros p Hp. apply H in Hp.
        now apply (steps_said SEQ (config i) s s' i (Propose p) (Z_steps _ _ _ _ _ _ Z')).
    + simpl. intros j n Hn. apply in_app_or in Hn as [Hn|Hn].
      * apply in_map_iff in Hn as ([k n'] & X & Hn). injection X as <- <-. eapply Z'; eauto.
      * apply (said_same (config i)); [now rewrite !same_voters|]. eapply steps_said; [apply Z'|].
        apply (said_same (config j)); [now rewrite !same_voters|now apply K].
Qed.

Theorem is_run G : possible G -> exists s, Is G s.
Proof.
  induction 1 as [|batch_max G i x _ (s & K) Hi Ha]; [exists initial; exact is_empty|].
  destruct (is_after batch_max G s i x K Hi Ha) as (s' & K' & _). eauto.
Qed.

(** In every run of the handlers, of the sequences of ordered updates that two replicas have applied, one is a prefix
    of the other. *)
Theorem handlers_keep_order G i j : possible G ->
  exists l, ordered_at G i = ordered_at G j ++ l \/ ordered_at G j = ordered_at G i ++ l.
Proof.
  intros H. destruct (is_run G H) as (s & K). pose proof (same_sequence SEQ voters place s (Is_reach _ _ K) i j) as X.
  unfold forced in X. destruct (Is_at _ _ K i) as (_ & Ei & _), (Is_at _ _ K j) as (_ & Ej & _).
    now rewrite Ei, Ej in X.
Qed.
End Runs.
