(** The part of the invariant of [Model] that concerns lost records: no remaining member has one.

    Each gap comes from a closing, which is chosen in some epoch [c] after all members of [c] have confirmed it. From
    then on, a member takes records only from other members.
    - [Fenced]: so the members have no more records of a lost member than they had when they confirmed.
    - [Survivors]: after the closing, no timestamp of these members lies inside the gap. Later members start beyond it.

    [Source] lists the ways in which a member can get further records. The short names are those of [Members]; [a] and
    [b] are gaps, and [o] is an entry. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node ReplicaInvariant ReplicaFacts ConfigurationFacts Model.
From Chinwag Require Import Members.

Section Gaps.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation model := (@model Op Val).
Variable plan : nat -> configuration.

(** Gap [a] comes from the closing that has ended epoch [c]. *)
Record Closing (y : model) (c : nat) (a : gap) : Prop := {
  K_chosen : c < latest y;
  K_lost : is_unclosed (plan c) (gap_origin a) = true;
  K_gap : a = gap_after (cut (plan (S c))) (gap_origin a);
  K_listed : In a (last_gaps (plan (S c)));
  K_confirmed : Confirmed plan y c (cut (plan (S c))) }.
Definition is_outside (a : gap) (v : vec) : Prop :=
  get v (gap_origin a) <= gap_last a \/ gap_end a <= get v (gap_origin a).

(** Member [p] has at most [n] records of entry [o], or it had when it confirmed the latest epoch. *)
Definition was_below (y : model) (o n : nat) (p : name) : Prop := get (held y p) o <= n \/
  exists m, In (p, m) (posts y) /\ epoch (config m) = latest y /\ get (replica_ts m) o <= n.
Definition Fenced (y : model) : Prop := forall o n, is_unclosed (plan (latest y)) o = true ->
  (forall p, is_current plan y p -> was_below y o n p) -> forall p, is_current plan y p -> get (held y p) o <= n.
Definition Survivors (y : model) : Prop := forall c a p, Closing y c a -> lists (plan c) p ->
  is_outside a (held y p) /\ forall m, In (p, m) (posts y) -> is_outside a (replica_ts m).

(** Entry [o] of the timestamp of [p] may rise to [n]: by a record of its own or of another member, by a gap, or by a
    snapshot. *)
Inductive Source (y : model) (p : name) (o n : nat) : Prop :=
| own_record : is_unclosed (plan (epoch_of y p)) o = false -> Source y p o n
| by_gossip k e r : has_shown y k e r -> lists (plan (epoch_of y p)) k \/ epoch_of y p < e -> r_origin r = o ->
    r_seq r = n -> Source y p o n
| by_gap b : In b (all_gaps y) -> gap_origin b = o -> gap_end b = n -> Source y p o n
| by_snapshot k m : In (k, m) (posts y) -> epoch_of y p <= epoch (config m) -> get (replica_ts m) o = n ->
    Source y p o n.

Lemma unclosed_lt g o : is_unclosed g o = true -> o < width.
Proof. intros [L _]%is_unclosed_spec. unfold width. lia. Qed.

Section State.
Variable y : model.
Hypothesis Mem : Membership plan y.

(** ** Closings *)

Lemma in_all_gaps a : In a (all_gaps y) <-> exists x, x <= latest y /\ In a (last_gaps (plan x)).
Proof.
  unfold all_gaps, gaps_until. rewrite in_flat_map.
  split; intros (x & X & A); exists x; rewrite in_seq, (M_plan _ _ Mem) in * by (rewrite ?in_seq in X; lia);
    split; auto; lia.
Qed.
Lemma listed_closing a x : x <= latest y -> In a (last_gaps (plan x)) -> exists c, c < x /\ Closing y c a.
Proof.
  induction x as [|x IH]; intros X A; [now rewrite (M_first _ _ Mem) in A|].
  destruct (M_ends _ _ Mem x X) as (_ & _ & [[Same _]|[New Confirms]]).
  - rewrite Same in A. destruct IH as (c & ? & ?); [lia|auto|eauto].
  - exists x. split; auto. pose proof A as Listed. rewrite New in A.
    apply in_map_iff in A as (o & <- & Lost%in_unclosed).
    now constructor.
Qed.
Lemma has_closing a : In a (all_gaps y) -> exists c, Closing y c a.
Proof. intros (x & X & (c & _ & K)%(listed_closing a x X))%in_all_gaps. eauto. Qed.

(** A gap begins at or after the cut of each earlier epoch, and ends within the cut of each later one. *)
Lemma closing_bounds c a : Closing y c a -> let o := gap_origin a in
  o < members_max /\ gap_last a = get (cut (plan (S c))) o /\ gap_end a = gap_last a + S log_max /\
  (forall x, x <= c -> get (full_cut (plan x)) o <= gap_last a) /\
  forall x, c < x <= latest y -> gap_end a <= get (full_cut (plan x)) o.
Proof.
  intros [X Lost Gap Listed _] o. pose proof (unclosed_lt _ _ Lost) as O.
  assert (Last : gap_last a = get (cut (plan (S c))) o) by (now rewrite Gap at 1).
  splits; [now apply is_unclosed_spec in Lost|exact Last|now rewrite Gap|..]; intros x Z.
  - rewrite Last. apply (vle_trans width _ (full_cut (plan c))); [|now apply (M_ends _ _ Mem)|exact O].
    apply N_full_cut, (plan_continues _ _ Mem). lia.
  - apply (Nat.le_trans _ _ _ (end_full_cut _ _ Listed O)), (N_full_cut _ _ (plan_continues _ _ Mem _ _ Z)), O.
Qed.
Lemma last_within_cut x a : x <= latest y -> In a (last_gaps (plan x)) ->
  gap_last a <= get (cut (plan x)) (gap_origin a).
Proof.
  intros X (c & C & (O & -> & _)%closing_bounds)%(listed_closing a x X).
  apply (N_cut _ _ (plan_continues _ _ Mem _ _ (conj C X))), le_S, O.
Qed.
Lemma gaps_apart a b : In a (all_gaps y) -> In b (all_gaps y) -> gap_origin b = gap_origin a ->
  b = a \/ gap_end a <= gap_last b \/ gap_end b <= gap_last a.
Proof.
  intros [c Ka]%has_closing [d Kb]%has_closing Origin. pose proof (K_chosen _ _ _ Ka). pose proof (K_chosen _ _ _ Kb).
  destruct (closing_bounds _ _ Ka) as (_ & _ & _ & Before & After),
    (closing_bounds _ _ Kb) as (_ & _ & _ & Before' & After').
  rewrite Origin in *. destruct (Nat.lt_trichotomy c d) as [|[->|]].
  - specialize (After d). specialize (Before' d). lia.
  - left. now rewrite (K_gap _ _ _ Ka), (K_gap _ _ _ Kb), Origin.
  - specialize (After' c). specialize (Before c). lia.
Qed.
Lemma closing_entered c a p : Closing y c a -> lists (plan c) p -> has_started y p /\ c <= epoch_of y p.
Proof. intros [_ _ _ _ [_ Each]] (m & []%(M_posts _ _ Mem) & <- & _)%Each. auto. Qed.
(** A member of a later epoch was a member of epoch [c], or has started after it. *)
Lemma later_member c z p : c <= z <= latest y -> has_started y p -> lists (plan z) p ->
  lists (plan c) p \/ c < epoch_of y p.
Proof.
  intros Z (x & X & Lx)%(M_started _ _ Mem) Lz. destruct (le_lt_dec x c); [left|lia].
  apply (listed_between _ _ Mem x c z); auto; lia.
Qed.
Lemma unclosed_later o x z : x <= z -> z <= latest y -> is_unclosed (plan x) o = true ->
  is_unclosed (plan z) o = true \/
  exists a, In a (all_gaps y) /\ gap_origin a = o /\ get (full_cut (plan x)) o <= gap_last a.
Proof.
  induction 1 as [|z X IH]; intros Z Lost; auto. destruct IH as [Still|]; auto; [lia|].
  destruct (M_ends _ _ Mem z Z) as (Cut & _ & [[_ Stays]|[New _]]); auto. right.
  exists (gap_after (cut (plan (S z))) o). splits; auto.
  - apply in_all_gaps. exists (S z). rewrite New. split; auto. now apply in_map, in_unclosed.
  - apply (vle_trans width _ (full_cut (plan z))); eauto using unclosed_lt. apply N_full_cut, (plan_continues _ _ Mem).
    lia.
Qed.
(** The next closing needs the confirmation of member [p], so [p] finds the gap that it lacks in every later epoch. *)
Lemma gap_stays_listed c a p x : Closing y c a -> is_current plan y p -> epoch_of y p <= c -> c < x -> x <= latest y ->
  In a (last_gaps (plan x)).
Proof.
  intros K Current Before. induction 1 as [|x X IH]; intros Z; [apply K|].
  destruct (M_ends _ _ Mem x Z) as (_ & _ & [[-> _]|(_ & _ & Each)]); [apply IH; lia|].
  destruct (Each p) as (m & Post%(M_posts _ _ Mem)%P_epoch & ? & _); [apply (current_listed _ _ Mem); auto|]; lia.
Qed.

(** ** No remaining member has a lost record *)

Hypotheses (Cuts : forall p, vle (full_cut (plan (epoch_of y p))) (held y p))
  (Posts : forall p m, In (p, m) (posts y) ->
    vle (full_cut (plan (epoch (config m)))) (replica_ts m) /\ vle (replica_ts m) (held y p)).

Lemma has_passed_later c a p : Closing y c a -> c < epoch_of y p -> gap_end a <= get (held y p) (gap_origin a).
Proof.
  intros K X. destruct (closing_bounds _ _ K) as (_ & _ & _ & _ & After).
  rewrite (After (epoch_of y p)) by (split; [exact X|apply Mem]). apply Cuts, (unclosed_lt (plan c)), K.
Qed.
Lemma member_outside c a z p : Survivors y -> Closing y c a -> c <= z <= latest y -> has_started y p ->
  lists (plan z) p -> is_outside a (held y p).
Proof.
  intros Surv K Z B L. destruct (later_member c z p Z B L); [now apply (Surv c)|right; now apply (has_passed_later c)].
Qed.
(** If all members have confirmed the latest epoch, then none has more records of a lost member than the leader. *)
Lemma confirmed_below o v p : Fenced y -> is_unclosed (plan (latest y)) o = true -> Confirmed plan y (latest y) v ->
  lists (plan (latest y)) p -> get (held y p) o <= get v o.
Proof.
  intros Fence Lost [_ Each] L. apply Fence; auto.
  - intros k [_ (m & ? & ? & Held)%Each]. right. exists m. splits; auto. apply Held, (unclosed_lt _ _ Lost).
  - split; auto. destruct (Each p L) as (m & []%(M_posts _ _ Mem) & _). auto.
Qed.

Section Acting.
Variable y' : model.
Hypotheses (Act : Acts plan y y') (Sources : forall p o, o < width -> has_started y p ->
  get (held y' p) o <= get (held y p) o \/ Source y p o (get (held y' p) o)).
Let Latest : latest y' = latest y := proj1 (T_same _ _ _ Act).

Lemma fenced_acts : Fenced y -> Fenced y'.
Proof.
  intros Fence o n Lost Below p Current. unfold is_current, was_below in *. rewrite Latest in *.
  pose proof (unclosed_lt _ _ Lost) as O.
  assert (Old : forall k, is_current plan y k -> get (held y k) o <= n).
  { apply Fence; auto. intros k [B L]. destruct (T_now _ _ _ Act k B) as (B' & Grown & _). specialize (Grown o O).
    destruct (Below k (conj B' L)) as [|(m & [|[-> _]]%(T_posts _ _ _ Act) & ? & ?)];
      [left; lia|right; eauto|left; lia]. }
  destruct (Below p Current) as [|(m & [[B _ Entered _ _]%(M_posts _ _ Mem)|[-> _]]%(T_posts _ _ _ Act) & X & ?)]; auto.
  assert (Same : epoch_of y p = latest y) by (pose proof (M_epoch _ _ Mem p); lia).
  pose proof (Old p (conj B (proj2 Current))) as Before.
  destruct (Sources p o O B) as [|[|k e r (Bk & Held & ? & _) [L|] <- <-|b [c K]%has_closing <- <-|k s Post Later <-]];
    rewrite ?Same in *; try lia; [congruence| | |].
  - now rewrite <- (Old k).
  - rewrite <- Before. apply (has_passed_later c); auto. rewrite Same. apply K.
  - destruct (M_posts _ _ Mem k s Post) as [Bk L _ _ _]. pose proof (post_epoch _ _ Mem k s Post).
    replace (epoch (config s)) with (latest y) in L by lia. rewrite <- (Old k (conj Bk L)). now apply (Posts k s).
Qed.

Lemma outside_acts c a p : Survivors y -> Closing y c a -> lists (plan c) p -> is_outside a (held y' p).
Proof.
  intros Surv K L. destruct (closing_entered c a p K L) as [B Entered],
    (closing_bounds _ _ K) as (_ & _ & ? & _ & After).
  pose proof K as [X Lost _ Listed _]. pose proof (unclosed_lt _ _ Lost) as O.
  destruct (T_now _ _ _ Act p B) as (_ & Grown & _). specialize (Grown _ O). pose proof (has_passed_later c a p K).
  destruct (Surv c a p K L) as [Before _]. unfold is_outside in *.
  destruct (Nat.eq_dec (epoch_of y p) c) as [Same|]; [|lia].
  destruct (Sources p _ O B) as [|[|k e r (_ & _ & _ & Shown) From Origin <-|b Chosen Origin <-|k m Post Later <-]];
    rewrite ?Same in *; [lia|congruence| | |].
  - destruct (is_skipped (last_gaps (chosen y (S c))) r) eqn:Skipped.
    + destruct (Shown (S c) X Skipped) as [? Gone]. specialize (Gone c). rewrite (M_plan _ _ Mem) in Gone by lia.
      destruct From as [From|]; [rewrite Gone in From by (cbn; lia); discriminate|lia].
    + rewrite (M_plan _ _ Mem), <- not_true_iff_false, is_skipped_spec in Skipped by lia.
      destruct (le_lt_dec (r_seq r) (gap_last a)), (le_lt_dec (gap_end a) (r_seq r)); auto.
      elim Skipped. exists a. splits; auto; lia.
  - destruct (has_closing b Chosen) as (d & (_ & _ & ? & _)%closing_bounds).
    destruct (gaps_apart a b) as [->|]; auto; [apply in_all_gaps; eauto|lia].
  - destruct (Nat.eq_dec (epoch (config m)) c) as [E|]; [apply (Surv c a k); auto; rewrite <- E; now apply Mem|].
    right. pose proof (post_epoch _ _ Mem k m Post). rewrite (After (epoch (config m))) by lia. now apply (Posts k m).
Qed.
Lemma survivors_acts : Survivors y -> Survivors y'.
Proof.
  intros Surv c a p [X ? ? Listed _] L. rewrite Latest in X. assert (K : Closing y c a).
  { constructor; auto. destruct (M_ends _ _ Mem c X) as (Cut & _ & [[Same _]|[]]); auto. exfalso.
    rewrite Same in Listed. apply end_full_cut in Listed; [|now apply (unclosed_lt (plan c))].
    specialize (Cut (gap_origin a) (unclosed_lt _ _ K_lost0)). rewrite K_gap0 in Listed at 1. cbn in Listed. lia. }
  pose proof (outside_acts c a p Surv K L). split; auto. intros m [|[-> _]]%(T_posts _ _ _ Act); auto.
  now apply (Surv c a p).
Qed.
End Acting.

Lemma gaps_choose new_chosen : let y' :=
  mkmodel (now y) (all y) (made y) (posts y) (S (latest y)) new_chosen (offers y) in
  Fenced y -> Survivors y -> Fenced y' /\ Survivors y'.
Proof.
  intros y' Fence Surv. split.
  - intros o n _ Below p [|(m & Post%(post_epoch _ _ Mem) & X & _)]%Below; auto. cbn [y' latest] in X. lia.
  - intros c a p [[| [= ->]]%Nat.le_succ_r Lost Gap ? Confirms] L; [apply (Surv c); auto; now constructor|].
    pose proof (confirmed_below _ _ p Fence Lost Confirms L) as Below.
    replace (get (cut _) _) with (gap_last a) in Below by now rewrite Gap at 1.
    split; [now left|]. intros m [_ Held]%Posts. left. rewrite <- Below. apply Held, (unclosed_lt _ _ Lost).
Qed.
End State.
End Gaps.
