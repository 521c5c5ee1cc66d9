(** Replicas agree on a value only if concurrent updates commute. This file states that law, derives equal values from
    it, even with dishonest clients or lost members, and proves it for the counter. [StoreClaim] has the store. *)
From Coq Require Import List Arith Lia Bool Permutation ZArith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node Claim ReplicaInvariant ReplicaFacts Execution Refinement
  Safety Convergence.

(** Each record of the history [h] comes after those of [all] that its dependencies cover. *)
Notation is_causal all h := (causally_ordered all [] h).

(** ** From commutativity to equal values *)
Section Laws.
Context {Op Val : Type} (P : Params Op Val).

(** Records that are well formed, and that agree on the operation and the dependencies of each update. *)
Definition regular (all : list (@record Op)) : Prop := (forall r, In r all -> well_formed r) /\
  forall r r', In r all -> In r' all -> r_id r = r_id r' -> r_op r = r_op r' /\ r_prev r = r_prev r'.

(** Every causal order of the same records gives the same value. *)
Definition law : Prop := forall all, regular all -> forall h1 h2, NoDup h1 -> NoDup h2 -> incl h1 all ->
  (forall r, In r h1 <-> In r h2) -> is_causal all h1 -> is_causal all h2 -> result h1 = result h2.

Context {F : Forcing Op Val}.

(** Replicas with equal value timestamps have equal values. This includes read replicas and former members. *)
Definition values_agree : Prop := forall (w : world) i j, reachable w ->
  within (value_ts (nodes w i)) (value_ts (nodes w j)) -> within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
  value (nodes w i) = value (nodes w j).

(** If gossip is fair and updates stop, the values of all members are eventually equal. *)
Definition values_converge : Prop := forall (run : nat -> world) t0, is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t i j, t1 <= t -> member (run t) i -> member (run t) j ->
    value (nodes (run t) i) = value (nodes (run t) j).

(** Each history of a reachable world meets the premises of [law], even if it has lost records. *)
Lemma history_is_regular (w : world) i : reachable w -> let h := history (nodes w i) in
  value (nodes w i) = result h /\ regular h /\ NoDup h /\ is_causal h h.
Proof.
  intros Hw h. destruct (records_are_regular w Hw) as (all & All & Wf & Once), (reachable_holds w Hw) as (G & H).
  pose proof (O_executes _ _ _ (holds_own G w i H)) as X.
  assert (Known : forall r, In r h -> In r all) by (intros r Hr; apply (All i); now left).
  splits; [apply X|split; auto|exact (history_once _ _ X)|]. intros l1 u l2 E d Hd _.
  destruct (proj1 (has_iff G w i d H) (or_introl Hd)) as (? & _ & ?). now apply (X_ordered _ _ X l1 u l2).
Qed.

Lemma law_agrees : law -> values_agree.
Proof.
  intros Law w i j Hw Below Above. destruct (reachable_holds w Hw) as (G & H).
  pose proof (same_history w G H i j Below Above) as Sub. pose proof (same_history w G H j i Above Below) as Sup.
  destruct (history_is_regular w i Hw) as (-> & Regular & ? & ?), (history_is_regular w j Hw) as (-> & _ & ? & Ordered).
  apply (Law _ Regular); auto using incl_refl; [split; auto|]. intros l1 u l2 E d Hd%Sub. now apply (Ordered l1 u l2).
Qed.

Lemma law_converges : law -> values_converge.
Proof.
  intros Law run t0 Run Fair Quiet. destruct (members_converge run t0 Run Fair Quiet) as [t1 Converged].
  exists t1. intros t i j Ht Hi Hj. apply (law_agrees Law);
    [now apply run_reachable|now apply (Converged t Ht)..].
Qed.
End Laws.

(** ** Services whose operations commute, like the counter (crates/service/src/demos/counter.rs) *)
Section Commuting.
Context {Op Val : Type} (f : Op -> Val -> Val) (first : Val) (M limit : nat).
Definition commuting : Params Op Val :=
  {| members_max := M; log_max := limit; apply := fun _ o _ _ v => f o v;
     merge_duplicate := fun _ _ _ _ v => v; initial_value := first |}.
Local Instance these : Params Op Val := commuting.
Hypothesis commute : forall o o' v, f o (f o' v) = f o' (f o v).

(** The records whose operations are applied: the first one of each update that is not in [seen]. *)
Fixpoint firsts (seen : list request_id) (h : list (@record Op)) : list (@record Op) :=
  match h with
  | [] => []
  | r :: t => if has_id (r_id r) seen then firsts seen t else r :: firsts (r_id r :: seen) t
  end.

Lemma firsts_incl h : forall seen r, In r (firsts seen h) -> In r h.
Proof.
  induction h as [|a h IH]; simpl; intros seen r H; auto. destruct (has_id (r_id a) seen); [right; eauto|].
  destruct H; [now left|right; eauto].
Qed.

Lemma firsts_fresh h : forall seen r, In r (firsts seen h) -> ~ In (r_id r) seen.
Proof.
  induction h as [|a h IH]; simpl; intros seen r H; auto.
  destruct (has_id (r_id a) seen) eqn:Applied; [eauto|]. destruct H as [<-|H].
  - intros Hc. apply has_id_spec in Hc. congruence.
  - apply IH in H. intros Hc; apply H; now right.
Qed.

Lemma firsts_nodup h : forall seen, NoDup (map r_id (firsts seen h)).
Proof.
  induction h as [|a h IH]; simpl; intros seen; [constructor|].
  destruct (has_id (r_id a) seen) eqn:Applied; auto. simpl. constructor; auto.
  intros H. apply in_map_iff in H as [r [Er Hr]]. apply firsts_fresh in Hr. apply Hr; left; auto.
Qed.

Lemma firsts_complete h : forall seen r, In r h -> In (r_id r) seen \/ In (r_id r) (map r_id (firsts seen h)).
Proof.
  induction h as [|a h IH]; simpl; intros seen r H; [easy|]. destruct (has_id (r_id a) seen) eqn:Applied.
  - destruct H as [<-|H]; auto. left; now apply has_id_spec.
  - simpl. destruct H as [<-|H]; auto. destruct (IH (r_id a :: seen) r H) as [[?|?]|?]; auto.
Qed.

Lemma replay_fold h : forall seen v,
  replay seen v h = fold_left (fun v p => f (snd p) v) (map (fun r => (r_id r, r_op r)) (firsts seen h)) v.
Proof. induction h as [|r h IH]; intros seen v; cbn; auto. destruct (has_id (r_id r) seen); cbn; auto. Qed.

Lemma fold_permuted (l l' : list (request_id * Op)) : Permutation l l' -> forall v,
  fold_left (fun v p => f (snd p) v) l v = fold_left (fun v p => f (snd p) v) l' v.
Proof. induction 1; intros v; cbn; auto; [now rewrite commute|congruence]. Qed.

Theorem commuting_law : law commuting.
Proof.
  intros all [_ Once] h1 h2 N1 N2 I1 S O1 O2. unfold result. rewrite !replay_fold.
  apply fold_permuted, NoDup_Permutation.
  1, 2: apply (NoDup_map_inv fst); rewrite map_map; apply firsts_nodup.
  assert (K : forall h h', incl h all -> incl h' all -> (forall r, In r h -> In r h') -> forall p,
    In p (map (fun r => (r_id r, r_op r)) (firsts [] h)) -> In p (map (fun r => (r_id r, r_op r)) (firsts [] h'))).
  { intros h h' I I' S' p Hp. apply in_map_iff in Hp as (r & <- & Hr). apply firsts_incl in Hr.
    destruct (firsts_complete h' [] r (S' r Hr)) as [[]|Hc]. apply in_map_iff in Hc as (y & Ey & Hy).
    apply in_map_iff. exists y. split; auto. apply firsts_incl in Hy. rewrite Ey. f_equal. apply Once; auto. }
  assert (I2 : incl h2 all) by (intros r Hr; now apply I1, S).
  intros p. split; apply K; auto; intros r; apply S.
Qed.
End Commuting.

(** The counter wraps around like a 128-bit integer. *)
Definition wrap (n : Z) : Z := ((n + 2 ^ 127) mod 2 ^ 128 - 2 ^ 127)%Z.
Definition counter (M limit : nat) : Params Z Z := commuting (fun o v => wrap (v + o)) 0%Z M limit.
Theorem counter_law (M limit : nat) : law (counter M limit).
Proof.
  apply commuting_law. intros o o' v. unfold wrap. f_equal.
  replace ((v + o' + 2 ^ 127) mod 2 ^ 128 - 2 ^ 127 + o + 2 ^ 127)%Z with ((v + o' + 2 ^ 127) mod 2 ^ 128 + o)%Z
    by ring.
  replace ((v + o + 2 ^ 127) mod 2 ^ 128 - 2 ^ 127 + o' + 2 ^ 127)%Z with ((v + o + 2 ^ 127) mod 2 ^ 128 + o')%Z
    by ring.
  rewrite !Zplus_mod_idemp_l. f_equal. ring.
Qed.
Corollary counters_agree (M limit : nat) {F : Forcing Z Z} : values_agree (counter M limit).
Proof. apply law_agrees, counter_law. Qed.
Corollary counters_converge (M limit : nat) {F : Forcing Z Z} : values_converge (counter M limit).
Proof. apply law_converges, counter_law. Qed.
