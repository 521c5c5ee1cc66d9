(** The part of the invariant of [Model] that concerns configurations: who is a member, who has left, and which periods
    are live. Of each replica, it reads only the epoch, the replica timestamp and the request to leave.

    The invariant is [Membership]. Its main ideas are:
    - [Stopped]: a member leaves only after it has stopped recording, and the next cut counts all its records. So the
      next member with its entry can continue its numbers. A lost member does not stop, but all its records, including
      future ones, have numbers below the end of its gap.
    - [Accounts]: each record is within the latest cut, or within a window that the latest configuration remembers for
      its maker. So no record of a period arrives after the period has ended.

    Most steps change one replica and leave the configurations alone. [Acts] describes them together, and
    [membership_acts] proves that they keep the invariant. The other two steps offer and choose a configuration.

    The invariant reads the configuration of each epoch from a parameter [plan] that agrees with [chosen] up to the
    latest epoch. Unlike [chosen], it stays the same in each step. In this file, [x] and [z] are epochs, [p] and [k] are
    names, [m] is a posted state, [g] and [h] are configurations, and [q] is a period. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node ReplicaInvariant ReplicaFacts ConfigurationFacts Model.

Notation has_started y p := (started (now y p) = true).
Notation held y p := (replica_ts (now y p)).
Notation epoch_of y p := (epoch (config (now y p))).
Notation lists g p := (is_listed g p = true).
Notation period_of r := (period (r_id r)).

Lemma name_dec (p k : name) : p = k \/ p <> k.
Proof. destruct p as [a b], k as [c d], (Nat.eq_dec a c), (Nat.eq_dec b d); subst; auto; right; congruence. Qed.

Section Members.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation durable := (@durable Op Val).
Notation model := (@model Op Val).

Lemma lists_dec g p : lists g p \/ ~ lists g p.
Proof. destruct (is_listed g p); auto. Qed.

(** ** The order of configurations *)

(** Replica [p] is a member of [g], or was one before. *)
Definition has_joined_by (g : configuration) (p : name) : Prop :=
  fst p < members_max /\ snd p < owners (entry_of g (fst p)).

Lemma listed_joined g p : lists g p -> has_joined_by g p.
Proof. intros [L%active_lt O]%is_listed_spec. split; lia. Qed.
Lemma owner_joined g p : owns g p -> has_joined_by g p.
Proof. intros [[L _]%is_taken_spec O]. split; lia. Qed.
Lemma unclosed_unlisted g p : is_unclosed g (fst p) = true -> ~ lists g p.
Proof. intros U%unclosed_inactive A%listed_active. congruence. Qed.

(** Configuration [h] may come after [g]. A name is never given out again, so a former member never returns. *)
Record Continues (g h : configuration) : Prop := {
  C_succeeds :> succeeds g h;
  C_named : is_named g -> is_named h;
  C_joined : forall p, has_joined_by g p -> has_joined_by h p;
  C_no_return : forall p, has_joined_by g p -> lists h p -> lists g p;
  C_no_owner : forall p, has_joined_by g p -> owns h p -> owns g p }.

Lemma continues_refl g : Continues g g.
Proof. constructor; auto. constructor; auto using vle_refl. Qed.
Lemma continues_trans g h h' : Continues g h -> Continues h h' -> Continues g h'.
Proof.
  intros [[? ? ? ? Same] ? ? ? ?] [[? ? ? ? Same'] ? ? ? ?]. constructor; auto.
  constructor; eauto using vle_trans, Nat.le_trans. intros C p. rewrite Same, Same' by lia. reflexivity.
Qed.
Lemma continues_next g a v moves : vle (full_cut g) v -> Continues g (next_configuration g a v moves).
Proof.
  intros V. constructor; [constructor|apply named_next|..].
  - exact (vle_trans _ _ _ _ (cut_full_cut g) V).
  - apply (vle_trans _ _ _ _ V), vle_vmax_l.
  - destruct a; cbn; lia.
  - apply live_next.
  - destruct a; cbn [changes next_configuration]; try lia; intros _ p; apply eq_iff_eq_true; now rewrite listed_next.
  - intros p [L O]. split; auto. destruct (entry_changes g a v moves _ L); cbn [owners]; lia.
  - intros p [_ O]. rewrite listed_next. destruct a; intuition lia.
  - intros p [_ O]. rewrite owns_next. destruct a; auto using listed_owns; intuition lia.
Qed.

(** ** The invariant *)

Variable plan : nat -> configuration.

Definition is_current (y : model) (p : name) : Prop := has_started y p /\ lists (plan (latest y)) p.

(** Member [p] will never record again, because its request to leave stays. *)
Definition HasAsked (y : model) (p : name) : Prop := has_started y p /\
  exists c, leave_request (now y p) = Some c /\
    forall x, x <= latest y -> lists (plan x) p -> changes (plan x) <= seen_changes c.
(** A member has posted the state [m] while the entry of the former member [p] was waiting to be closed. *)
Definition is_before_closing (y : model) (m : durable) (p : name) : Prop := (exists k, In (k, m) (posts y)) /\
  has_joined_by (plan (epoch (config m))) p /\ is_unclosed (plan (epoch (config m))) (fst p) = true.
(** Such a state lacks at most one full log of the records of [p]. *)
Definition Bounded (y : model) (p : name) (r : record) : Prop :=
  forall m, is_before_closing y m p -> r_seq r <= get (replica_ts m) (fst p) + log_max.
(** [v] counts all records that [p] has made or will make. *)
Definition Stopped (y : model) (p : name) (v : vec) : Prop := (forall r, In (p, r) (made y) -> counts v r) /\
  (HasAsked y p \/ exists m, is_before_closing y m p /\ get (replica_ts m) (fst p) + log_max <= get v (fst p)).

(** Configuration [h] may come after [g], and counts all records of the members that have gone in between. *)
Definition Follows (y : model) (g h : configuration) : Prop :=
  Continues g h /\ forall p, owns g p -> ~ owns h p -> Stopped y p (full_cut h).

(** Each member of epoch [x] has posted a state in that epoch, and [v] counts its records. *)
Definition Confirmed (y : model) (x : nat) (v : vec) : Prop := (exists p, lists (plan x) p) /\
  forall p, lists (plan x) p -> exists m, In (p, m) (posts y) /\ epoch (config m) = x /\ vle (replica_ts m) v.
(** Configuration [h] may end epoch [x]. It closes no entry, or all that wait for it. *)
Definition Ends (y : model) (x : nat) (h : configuration) : Prop := vle (full_cut (plan x)) (cut h) /\
  (exists a v moves, h = next_configuration (plan x) a v moves) /\
  (last_gaps h = last_gaps (plan x) /\ (forall k, is_unclosed (plan x) k = true -> is_unclosed h k = true) \/
   last_gaps h = map (gap_after (cut h)) (unclosed (plan x)) /\ Confirmed y x (cut h)).

(** [g] remembers each window that a member uses or will use, and counts all records outside these windows. *)
Record Accounts (y : model) (g : configuration) : Prop := {
  A_windows : forall x p q, x <= latest y -> lists (plan x) p -> owns g p -> (has_started y p -> epoch_of y p <= x) ->
    is_in_window (plan x) (fst p) q = true -> may_have_recorded (entry_of g (fst p)) q = true;
  A_records : forall p r, In (p, r) (made y) ->
    counts (full_cut g) r \/ owns g p /\ may_have_recorded (entry_of g (fst p)) (period_of r) = true }.

(** What member [p] has done since it was in the state [m]. *)
Record Posted (y : model) (p : name) (m : durable) : Prop := {
  P_started : has_started y p;
  P_listed : lists (plan (epoch (config m))) p;
  P_epoch : epoch (config m) <= epoch_of y p;
  P_records : forall r, In (p, r) (made y) -> counts (replica_ts m) r \/
    exists x, epoch (config m) <= x <= latest y /\ is_in_window (plan x) (fst p) (period_of r) = true;
  P_request : forall c, leave_request m = Some c -> seen_changes c < changes (plan (epoch_of y p)) \/
    leave_request (now y p) = Some c /\ forall r, In (p, r) (made y) -> counts (replica_ts m) r }.

Record Membership (y : model) : Prop := {
  M_plan : forall x, x <= latest y -> chosen y x = plan x;
  M_first : last_gaps (plan 0) = [];
  M_ends : forall x, x < latest y -> Ends y x (plan (S x));
  M_windows : forall x z p q, x <= z <= latest y -> lists (plan x) p -> owns (plan z) p ->
    (has_started y p -> epoch_of y p <= x) -> is_in_window (plan x) (fst p) q = true -> is_live (plan z) q = true;
  M_epoch : forall p, epoch_of y p <= latest y;
  M_started : forall p, has_started y p -> exists x, x <= epoch_of y p /\ lists (plan x) p;
  M_numbered : forall x, x <= latest y -> epoch (plan x) = x;
  M_chain : forall x z, x <= z <= latest y -> Follows y (plan x) (plan z);
  M_sealed : forall x r, x <= latest y -> In r (all y) ->
    is_live (plan x) (period_of r) = true \/ counts (full_cut (plan x)) r;
  M_latest : Accounts y (plan (latest y));
  M_offers : forall h, In h (offers y) -> epoch h <= S (latest y) /\
    (epoch h = S (latest y) -> Accounts y h /\ Follows y (plan (latest y)) h /\ Ends y (latest y) h);
  M_made : forall p r, In (p, r) (made y) ->
    In r (all y) /\ has_started y p /\ r_origin r = fst p /\ counts (held y p) r;
  M_maker : forall r, In r (all y) -> r_origin r <> sequencer -> exists p, In (p, r) (made y);
  M_holder : forall r, well_formed r -> In r (all y) /\ r_origin r = sequencer \/ counts (cut (plan (latest y))) r ->
    exists p, is_current y p /\ counts (held y p) r;
  M_posts : forall p m, In (p, m) (posts y) -> Posted y p m }.

(** ** The steps that change one replica *)

(** Member [p] may make the record [r] now. *)
Record MayRecord (y : model) (p : name) (r : record) : Prop := {
  R_started : has_started y p;
  R_listed : lists (plan (epoch_of y p)) p;
  R_stays : leave_request (now y p) = None;
  R_window : is_in_window (plan (epoch_of y p)) (fst p) (period_of r) = true;
  R_origin : r_origin r = fst p;
  R_bounded : Bounded y p r;
  R_unacknowledged : forall b, In b (all y) -> counts (held y p) b -> is_skipped (all_gaps y) b = false ->
    ~ acknowledges b (r_id r) }.

(** A started replica [p] goes from the state [d] to the state [d']. *)
Definition Advances (p : name) (d d' : durable) : Prop :=
  started d' = true /\ vle (replica_ts d) (replica_ts d') /\ epoch (config d) <= epoch (config d') /\
  forall c, leave_request d = Some c -> leave_request d' = Some c \/
    lists (plan (epoch (config d'))) p /\ seen_changes c < changes (plan (epoch (config d'))).
(** Replica [p] may start in the state [d], because it has all that some member had in the same epoch. *)
Definition MayStart (y : model) (p : name) (d : durable) : Prop :=
  lists (plan (epoch (config d))) p /\
  exists k m, In (k, m) (posts y) /\ epoch (config m) = epoch (config d) /\ vle (replica_ts m) (replica_ts d).

(** The effects of any step but [offers_change] and [chooses]. *)
Record Acts (y y' : model) : Prop := {
  T_same : latest y' = latest y /\ offers y' = offers y /\ chosen y' = chosen y;
  T_keeps : incl (all y) (all y') /\ incl (made y) (made y') /\ incl (posts y) (posts y');
  T_epoch : forall p, epoch_of y' p <= latest y;
  T_now : forall p, has_started y p -> Advances p (now y p) (now y' p);
  T_starts : forall p, has_started y' p -> has_started y p \/ MayStart y p (now y' p);
  T_posts : forall p m, In (p, m) (posts y') ->
    In (p, m) (posts y) \/ m = now y' p /\ has_started y p /\ lists (plan (epoch (config m))) p;
  T_made : forall p r, In (p, r) (made y') ->
    In (p, r) (made y) \/ MayRecord y p r /\ In r (all y') /\ counts (held y' p) r;
  T_all : forall r, In r (all y') -> In r (all y) \/ fresh (all y) r /\ exists p, counts (held y' p) r /\
    (MayRecord y p r /\ In (p, r) (made y') \/
     r_origin r = sequencer /\ is_current y p /\ is_live (plan (latest y)) (period_of r) = true) }.

Lemma advances_refl p d : started d = true -> Advances p d d.
Proof. unfold Advances. auto 6 using vle_refl. Qed.

(** ** Consequences of the invariant *)

Section State.
Variable y : model.
Hypotheses (Mem : Membership y) (Wf : forall r, In r (all y) -> well_formed r).

Lemma made_wf p r : In (p, r) (made y) -> well_formed r.
Proof. intros M. now apply Wf, (M_made _ Mem p). Qed.
Lemma stopped_le p u v : vle u v -> Stopped y p u -> Stopped y p v.
Proof.
  intros L (Counts & [|(m & M & Bound)]); split; eauto using counts_le, made_wf. right. exists m. split; auto.
  destruct M as (_ & [? _] & _). specialize (L (fst p)). unfold width in L. lia.
Qed.
Lemma plan_continues x z : x <= z <= latest y -> Continues (plan x) (plan z).
Proof. apply Mem. Qed.
Lemma plan_changes x z : x <= z <= latest y -> changes (plan x) <= changes (plan z).
Proof. intros L. apply N_changes, plan_continues, L. Qed.
Lemma has_left p x z : x <= z <= latest y -> lists (plan x) p -> ~ owns (plan z) p -> Stopped y p (full_cut (plan z)).
Proof. intros L O%listed_owns. now apply (M_chain _ Mem x z). Qed.
Lemma listed_between x1 x2 x3 p : x1 <= x2 <= x3 -> x3 <= latest y ->
  lists (plan x1) p -> lists (plan x3) p -> lists (plan x2) p.
Proof. intros L1 L3 J%listed_joined. apply (plan_continues x2 x3), (plan_continues x1 x2); auto; lia. Qed.
Lemma post_epoch p m : In (p, m) (posts y) -> epoch (config m) <= latest y.
Proof. intros L%(M_posts _ Mem)%P_epoch. pose proof (M_epoch _ Mem p). lia. Qed.
Lemma current_listed p x : is_current y p -> epoch_of y p <= x <= latest y -> lists (plan x) p.
Proof. intros [(z & Z & L)%(M_started _ Mem) Last] X. apply (listed_between z x (latest y)); auto. lia. Qed.

(** A member that still records after it has stopped is a lost one, and stays within its gap. *)
Lemma stopped_counts p v r : Stopped y p v -> MayRecord y p r -> counts v r.
Proof.
  intros [_ [(_ & c & C & _)|(m & M & Bound)]] May; [now rewrite (R_stays _ _ _ May) in C|].
  apply (R_bounded _ _ _ May) in M. unfold counts. rewrite (R_origin _ _ _ May). lia.
Qed.
(** The window of a member is live in every configuration, until its entry is closed. *)
Lemma window_live p z q : lists (plan (epoch_of y p)) p -> is_in_window (plan (epoch_of y p)) (fst p) q = true ->
  z <= latest y -> z <= epoch_of y p \/ owns (plan z) p -> is_live (plan z) q = true.
Proof.
  intros L W Z Owns. pose proof (M_epoch _ Mem p) as X. destruct (le_lt_dec z (epoch_of y p)) as [Before|].
  - apply (N_live _ _ (plan_continues z _ (conj Before X))), (M_windows _ Mem (epoch_of y p) _ p);
      auto using listed_owns.
  - apply (M_windows _ Mem (epoch_of y p) z p); auto; [lia|]. destruct Owns; [lia|auto].
Qed.
Lemma new_record_sealed p r z : MayRecord y p r -> z <= latest y ->
  is_live (plan z) (period_of r) = true \/ counts (full_cut (plan z)) r.
Proof.
  intros May Z. pose proof (R_listed _ _ _ May) as L. pose proof (window_live p z _ L (R_window _ _ _ May) Z).
  destruct (le_ge_dec z (epoch_of y p)), (owns_dec (plan z) p); auto.
  right. apply (stopped_counts p); auto. now apply (has_left p (epoch_of y p)).
Qed.

Lemma other_owner g p k : lists g p -> fst k = fst p -> k <> p -> ~ owns g k.
Proof. intros [_ L]%is_listed_spec Entry Other [_ O]. destruct k, p. cbn [fst snd] in *. congruence. Qed.
(** A member counts all records of the earlier members with its entry, because they have gone before its own epoch. *)
Lemma earlier_held p k r x : lists (plan (epoch_of y p)) p -> vle (full_cut (plan (epoch_of y p))) (held y p) ->
  In (k, r) (made y) -> r_origin r = fst p -> lists (plan x) k -> k = p \/ x <= epoch_of y p -> counts (held y p) r.
Proof.
  intros L Cut Made Origin Lk Before. destruct (M_made _ Mem _ _ Made) as (Hr & _ & Entry & Held).
  destruct (name_dec k p) as [<-|Other]; auto. destruct Before; [contradiction|].
  apply (counts_le _ _ _ (Wf r Hr) Cut), (has_left k x); auto; [split; auto; apply Mem|].
  apply (other_owner _ p); auto. congruence.
Qed.
Lemma entry_held p r : is_current y p -> vle (full_cut (plan (epoch_of y p))) (held y p) -> In r (all y) ->
  r_origin r = fst p -> counts (held y p) r.
Proof.
  intros Current Cut Hr Origin. destruct (M_maker _ Mem r Hr) as (k & Made).
  { destruct Current as [_ ?%listed_lt]. unfold sequencer. lia. }
  destruct (M_made _ Mem _ _ Made) as (_ & (x & X & Lk)%(M_started _ Mem) & Entry & _).
  pose proof (M_epoch _ Mem k). pose proof (M_epoch _ Mem p). apply (earlier_held p k r x); auto using current_listed.
  destruct (le_ge_dec x (epoch_of y p)); auto. left. apply (listed_unique (plan x)); [auto| |congruence].
  apply current_listed; auto. lia.
Qed.

Lemma ends_posts y' x h : incl (posts y) (posts y') -> Ends y x h -> Ends y' x h.
Proof.
  intros Posts (? & ? & [|(? & ? & Each)]); repeat split; auto. right. repeat split; auto.
  intros p (m & ? & ?)%Each. eauto.
Qed.

(** ** A step of one replica keeps the invariant *)

Section Acting.
Variable y' : model.
Hypothesis Act : Acts y y'.
Let Latest : latest y' = latest y := proj1 (T_same _ _ Act).

Lemma same_gaps : all_gaps y' = all_gaps y.
Proof. unfold all_gaps. now rewrite Latest, (proj2 (proj2 (T_same _ _ Act))). Qed.
Lemma stopped_acts p v : Stopped y p v -> Stopped y' p v.
Proof.
  intros Stop. split; [intros r [|[May _]]%(T_made _ _ Act); [now apply Stop|now apply (stopped_counts p)]|].
  destruct Stop as [_ [(B & c & C & Seen)|(m & [[k M%Act] ?] & ?)]];
    [left|right; exists m; unfold is_before_closing; eauto].
  destruct (T_now _ _ Act p B) as (B' & _ & _ & Request). split; auto.
  exists c. rewrite Latest. split; auto. destruct (Request c C) as [|[L ?]]; auto.
  specialize (Seen _ (T_epoch _ _ Act p) L). lia.
Qed.
Lemma follows_acts g h : Follows y g h -> Follows y' g h.
Proof. intros []. split; auto using stopped_acts. Qed.
Lemma epoch_acts p x : (has_started y' p -> epoch_of y' p <= x) -> has_started y p -> epoch_of y p <= x.
Proof. intros Before (B' & _ & ? & _)%(T_now _ _ Act). specialize (Before B'). lia. Qed.
Lemma accounts_acts g : Accounts y g -> Follows y (plan (latest y)) g -> Accounts y' g.
Proof.
  intros [Windows Records] [Later Left]. split; [rewrite Latest; eauto using epoch_acts|].
  intros p r [|[May _]]%(T_made _ _ Act); [auto|]. pose proof (M_epoch _ Mem p) as X. destruct (owns_dec g p).
  - right. split; auto. apply (Windows (epoch_of y p)); auto; apply May.
  - left. apply (stopped_counts p); auto. destruct (owns_dec (plan (latest y)) p); auto.
    apply (stopped_le _ _ _ (N_full_cut _ _ Later)), (has_left p (epoch_of y p)); auto. apply May.
Qed.
Lemma made_acts p r : In (p, r) (made y') ->
  In r (all y') /\ has_started y' p /\ r_origin r = fst p /\ counts (held y' p) r.
Proof.
  intros [(Hr & B & ? & ?)%(M_made _ Mem)|([B] & ? & ?)]%(T_made _ _ Act);
    destruct (T_now _ _ Act p B) as (? & ? & _); splits; eauto using counts_le. now apply Act.
Qed.
Lemma posted_acts p m : Posted y p m -> Posted y' p m.
Proof.
  intros [B L X Records Request]. destruct (T_now _ _ Act p B) as (B' & _ & X' & Request').
  constructor; rewrite ?Latest; auto; [lia| |].
  - intros r [|[W%R_window _]]%(T_made _ _ Act); [auto|right]. exists (epoch_of y p). splits; auto. apply Mem.
  - intros c [C|[C Counts]]%Request; [pose proof (plan_changes _ _ (conj X' (T_epoch _ _ Act p))); lia|].
    destruct (Request' c C) as [|[]]; auto. right. split; auto.
    intros r [|[N%R_stays _]]%(T_made _ _ Act); [auto|congruence].
Qed.

Lemma membership_acts : Membership y'.
Proof.
  assert (Current : forall p, is_current y p -> is_current y' p).
  { intros p [B L]. split; [now apply Act|now rewrite Latest]. }
  assert (Posts : incl (posts y) (posts y')) by apply Act.
  destruct (proj2 (T_same _ _ Act)) as [Offers Chosen]. constructor; rewrite ?Latest, ?Offers, ?Chosen; try apply Mem.
  - intros x X. now apply ends_posts, Mem.
  - intros x z p q X L O Before. apply Mem; auto. now apply epoch_acts.
  - apply Act.
  - intros p [B|[L _]]%(T_starts _ _ Act); [|eauto].
    destruct (M_started _ Mem p B) as (x & X & L), (T_now _ _ Act p B) as (_ & _ & ? & _). exists x. split; auto. lia.
  - intros x z L. now apply follows_acts, Mem.
  - intros x r X [|(_ & p & _ & [[May _]|(_ & _ & Live)])]%(T_all _ _ Act);
      [now apply Mem|now apply (new_record_sealed p)|left].
    now apply (N_live _ _ (plan_continues x _ (conj X (le_n _)))).
  - apply accounts_acts; apply Mem; auto.
  - intros h [X Next]%(M_offers _ Mem). split; auto. intros (? & ? & ?)%Next.
    auto using accounts_acts, follows_acts, ends_posts.
  - exact made_acts.
  - intros r [H|(_ & p & _ & [[]|[]])]%(T_all _ _ Act) N; [|eauto|contradiction].
    destruct (M_maker _ Mem r H N) as (p & M). exists p. now apply Act.
  - intros r W Kind.
    assert (Old : (exists p, is_current y p /\ counts (held y p) r) -> exists p, is_current y' p /\ counts (held y' p)
      r).
    { intros (p & Cu & C). exists p. split; auto. apply (counts_le (held y p)); auto. apply Act, Cu. }
    destruct Kind as [[[|(_ & p & ? & [[[_ L%listed_lt _ _ ?] _]|(_ & ? & _)])]%(T_all _ _ Act) Forced]|];
      eauto using (M_holder _ Mem). unfold sequencer in Forced. lia.
  - intros p m [M|(-> & B & L)]%(T_posts _ _ Act); [now apply posted_acts, Mem|].
    assert (forall r, In (p, r) (made y') -> counts (held y' p) r) by now intros r M%made_acts.
    constructor; auto. now apply Act.
Qed.
End Acting.

(** ** Offering a configuration *)

Section Offering.
Variables (i : name) (a : action) (moves : nat -> bool).
Let g := plan (latest y).
Let h := next_configuration g a (held y i) moves.
Hypotheses (Config : config (now y i) = g) (Voter : lists g i) (Cut : vle (full_cut g) (held y i))
  (May : may_offer y i a moves) (Configs : forall p m, In (p, m) (posts y) -> config m = plan (epoch (config m)))
  (Bounds : forall p r, In (p, r) (made y) -> Bounded y p r).

(** The member that leaves has stopped, because no other command has ended its request. *)
Lemma leaver_stopped p v : a = Leave (fst p) v -> lists g p -> Stopped y p (held y i).
Proof.
  intros Action L. unfold may_offer in May. rewrite Config, Action in May.
  destruct May as (k & m & c & Entry & [Post Held] & C & Seen & Same).
  destruct (M_posts _ Mem _ _ Post) as [B Lk _ _ Request]. rewrite (Configs _ _ Post) in Same.
  rewrite (N_members _ _ (plan_continues _ _ (conj (post_epoch _ _ Post) (le_n _))) Same) in Lk.
  rewrite <- (listed_unique g k p) by auto. destruct (Request c C) as [Ended|[Asks Counts]].
  - pose proof (plan_changes _ _ (conj (M_epoch _ Mem k) (le_n _))). unfold g in Seen. lia.
  - apply (stopped_le _ _ _ Held). split; auto. left. split; auto. exists c. split; auto.
    intros x X _. rewrite Seen. now apply plan_changes.
Qed.

Lemma closing_confirmed : a = Close -> Confirmed y (latest y) (held y i).
Proof.
  intros Action. unfold may_offer in May. rewrite Config, Action in May. split; [now exists i|].
  intros p (m & [] & X)%May. exists m. splits; auto. rewrite X. now apply Mem.
Qed.
(** The gap of a lost member is longer than a log, and begins after all that the leader has posted. *)
Lemma lost_stopped p : a = Close -> owns g p -> is_unclosed g (fst p) = true -> Stopped y p (full_cut h).
Proof.
  intros Action Joined%owner_joined Lost. destruct (proj2 (closing_confirmed Action) i Voter) as (m & Post & X & Held).
  assert (M : is_before_closing y m p) by (unfold is_before_closing; rewrite X; eauto).
  assert (O : fst p < width) by (destruct Joined; unfold width; lia).
  assert (End : get (held y i) (fst p) + S log_max <= get (full_cut h) (fst p)).
  { apply (end_full_cut h (gap_after (held y i) (fst p))); auto. unfold h. rewrite Action.
    now apply in_map, in_unclosed. }
  specialize (Held _ O). split; [|right; exists m; split; [auto|lia]].
  intros r Made. pose proof (Bounds p r Made m M). apply (M_made _ Mem) in Made as (_ & _ & Origin & _).
  unfold counts. rewrite Origin. lia.
Qed.
Lemma gone_stopped p : owns g p -> ~ owns h p -> Stopped y p (full_cut h).
Proof.
  intros O Out. pose proof (leaver_stopped p) as Leaves. pose proof (lost_stopped p) as Lost.
  unfold h in Out. rewrite owns_next in Out. destruct a as [| | |j v| |] in Out, Leaves, Lost; try tauto.
  - apply (stopped_le _ _ _ (cut_full_cut h)).
    destruct (Nat.eq_dec (fst p) j) as [<-|], (lists_dec g p); [now apply (Leaves v)|tauto..].
  - destruct (owns_cases g p O); [contradiction|auto].
Qed.

(** A member that stays keeps its windows. If a renewal moves it, then it has posted a state in the latest epoch, and
    its present window stays. *)
Lemma stayer_windows p : owns g p -> may_have_recorded (entry_of h (fst p)) = may_have_recorded (entry_of g (fst p)) \/
  (exists m, heard y (now y i) p m /\ epoch (config m) = latest y) /\
  forall q, is_in_window g (fst p) q = true -> may_have_recorded (entry_of h (fst p)) q = true.
Proof.
  intros [[Lt Taken]%is_taken_spec O]. unfold h in *.
  destruct (entry_changes g a (held y i) moves _ Lt) as [|x b -> Active Moves| | | |]; auto; [right|contradiction].
  unfold may_offer in May. rewrite Config in May. rewrite <- (M_numbered _ Mem _ (le_n _)).
  split; [|intros q W; apply orb_true_iff; now right].
  apply May; auto. rewrite is_listed_spec, is_active_spec. unfold active. now rewrite Active.
Qed.

Lemma next_accounts : Accounts y h.
Proof.
  destruct (M_latest _ Mem) as [Windows Records]. pose proof (continues_next g a _ moves Cut) as Later. split.
  - intros x p q X Lx Lh Before W. assert (L : owns g p).
    { apply Later; auto. apply (plan_continues x (latest y)), listed_joined; auto. }
    destruct (stayer_windows p L) as [->|[(m & [[B _ ? _ _]%(M_posts _ Mem) _] & ?) Keeps]]; [now apply (Windows x)|].
    specialize (Before B). replace x with (latest y) in W by lia. auto.
  - intros p r Made. pose proof (made_wf _ _ Made) as W.
    destruct (Records p r Made) as [|[L Window]]; [left; now apply (counts_le _ _ _ W (N_full_cut _ _ Later))|].
    destruct (owns_dec h p) as [Lh|Out]; [|left; now apply (gone_stopped p)].
    destruct (stayer_windows p L) as [->|[(m & [Post%(M_posts _ Mem) Held] & ?) Keeps]]; auto.
    destruct (P_records _ _ _ Post r Made) as [|(x & ? & Wx)]; [|replace x with (latest y) in Wx by lia; auto].
    left. now apply (counts_le _ _ _ W (cut_full_cut h)), (counts_le _ _ _ W Held).
Qed.
Lemma next_follows : Follows y g h.
Proof. split; [now apply continues_next|exact gone_stopped]. Qed.
Lemma next_ends : Ends y (latest y) h.
Proof.
  split; [exact Cut|]. split; [now exists a, (held y i), moves|].
  assert (Kind : a = Close \/ a <> Close) by (destruct a; auto; now right).
  destruct Kind as [Action|Other]; [right; split; [unfold h; now rewrite Action|now apply closing_confirmed]|left].
  split; [unfold h; now destruct a|]. intros k. fold g. rewrite !is_unclosed_spec. intros [L Lost]. split; auto.
  unfold h. destruct (entry_changes g a (held y i) moves _ L); congruence.
Qed.
End Offering.

Lemma membership_offer i a moves : config (now y i) = plan (epoch_of y i) -> lists (plan (epoch_of y i)) i ->
  vle (full_cut (config (now y i))) (held y i) -> may_offer y i a moves ->
  (forall p m, In (p, m) (posts y) -> config m = plan (epoch (config m))) ->
  (forall p r, In (p, r) (made y) -> Bounded y p r) ->
  Membership (mkmodel (now y) (all y) (made y) (posts y) (latest y) (chosen y)
    (next_configuration (config (now y i)) a (held y i) moves :: offers y)).
Proof.
  intros Config Voter Cut May Configs Bounds. set (y' := mkmodel _ _ _ _ _ _ _).
  assert (Same : forall g, Accounts y g -> Accounts y' g) by (intros g []; now constructor).
  constructor; try apply Mem; [apply Same, Mem| |intros p m []%(M_posts _ Mem); now constructor].
  cbn [offers latest y']. intros h [<-|[X Next]%(M_offers _ Mem)].
  - split; [apply le_n_S, Mem|]. intros [= X]. rewrite X in Config, Voter. rewrite Config in *.
    splits; [now apply Same, next_accounts|now apply next_follows|now apply next_ends].
  - split; auto. intros []%Next. auto.
Qed.

(** ** Choosing a configuration *)

Lemma membership_choose j new_chosen : let h := plan (S (latest y)) in In h (offers y) -> epoch h = S (latest y) ->
  (forall r, In r (all y) -> r_origin r = sequencer -> counts (cut h) r) ->
  has_started y j -> lists h j -> vle (cut h) (held y j) -> (forall x, x <= S (latest y) -> new_chosen x = plan x) ->
  Membership (mkmodel (now y) (all y) (made y) (posts y) (S (latest y)) new_chosen (offers y)).
Proof.
  intros h Offered Next Forced Bj Lj Held Plan. set (y' := mkmodel _ _ _ _ _ _ _).
  destruct (proj2 (M_offers _ Mem _ Offered) Next) as ([Windows Records] & (Last & Left) & End).
  assert (Stays : forall p v, Stopped y p v -> ~ owns h p -> Stopped y' p v).
  { intros p v (? & [(? & c & ? & Seen)|]) Out; split; auto. left. split; auto. exists c. split; auto.
    intros x [| ->]%Nat.le_succ_r; [auto|now intros L%listed_owns]. }
  assert (Remembers : forall x p q, x <= S (latest y) -> lists (plan x) p -> owns h p ->
    (has_started y p -> epoch_of y p <= x) -> is_in_window (plan x) (fst p) q = true ->
    may_have_recorded (entry_of h (fst p)) q = true).
  { intros x p q [| ->]%Nat.le_succ_r; [now apply Windows|]. intros _ _ _ W. apply orb_true_iff. now left. }
  constructor; try apply Mem; cbn [y' latest now all made offers posts chosen]; auto.
  - intros x [| [= ->]]%Nat.le_succ_r; [now apply Mem|auto].
  - intros x z p q [X [Z| ->]%Nat.le_succ_r]; [now apply Mem|]. intros L O Before W. apply is_live_spec.
    right. exists (fst p). split; [apply O|eauto].
  - intros p. apply le_S, Mem.
  - intros x [| ->]%Nat.le_succ_r; [now apply Mem|auto].
  - intros x z [X [Z| ->]%Nat.le_succ_r]; [|apply Nat.le_succ_r in X as [X| ->]].
    + (* A member that had gone in an earlier epoch does not return in [h]. *)
      split; [now apply plan_continues|]. intros p L Out. apply Stays; [now apply (M_chain _ Mem x z)|]. intros Lh.
      apply Out, (continues_trans _ _ h (plan_continues z _ (conj Z (le_n _))) Last); auto.
      apply (plan_continues x z), owner_joined; auto.
    + split; [apply (continues_trans _ (plan (latest y))); auto using plan_continues|]. intros p L Out.
      apply Stays; auto. destruct (owns_dec (plan (latest y)) p); auto.
      apply (stopped_le _ _ _ (N_full_cut _ _ Last)), (M_chain _ Mem x); auto.
    + split; [apply continues_refl|contradiction].
  - intros x r [| ->]%Nat.le_succ_r; [now apply Mem|]. intros H. destruct (Nat.eq_dec (r_origin r) sequencer) as [|N].
    + right. apply (counts_le (cut h)); auto using cut_full_cut.
    + destruct (M_maker _ Mem r H N) as (p & [|[[] ?]]%Records); auto. left. apply is_live_spec. eauto.
  - now split.
  - intros g [X _]%(M_offers _ Mem). split; lia.
  - intros r W Kind. exists j. split; [now split|]. apply (counts_le _ _ _ W Held). destruct Kind as [[]|]; auto.
  - intros p m [? ? ? Later ?]%(M_posts _ Mem). constructor; auto. intros r [|(x & ? & ?)]%Later; auto.
    right. exists x. split; auto. cbn [y' latest]. lia.
Qed.
End State.
End Members.
