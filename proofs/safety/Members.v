(** The part of the invariant of [Model] that concerns configurations: who is a member, who has left, and which periods
    are live. Of each replica, it reads only the epoch, the replica timestamp and the request to leave.

    The invariant is [Membership]. Its main ideas are:
    - [Stopped]: a member leaves only after it has stopped recording, and the next cut counts all its records. So the
      next member with its entry can continue its numbers.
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

(** Configuration [h] may come after [g]. A name is never given out again, so a former member never returns. *)
Record Continues (g h : configuration) : Prop := {
  C_succeeds :> succeeds g h;
  C_named : is_named g -> is_named h;
  C_joined : forall p, has_joined_by g p -> has_joined_by h p;
  C_no_return : forall p, has_joined_by g p -> lists h p -> lists g p }.

Lemma continues_refl g : Continues g g.
Proof. constructor; auto. constructor; auto using vle_refl. Qed.
Lemma continues_trans g h h' : Continues g h -> Continues h h' -> Continues g h'.
Proof.
  intros [[? ? ? Same] ? ? ?] [[? ? ? Same'] ? ? ?]. constructor; auto.
  constructor; eauto using vle_trans, Nat.le_trans. intros C p. rewrite Same, Same' by lia. reflexivity.
Qed.
Lemma continues_next g a v moves : vle (cut g) v -> Continues g (next_configuration g a v moves).
Proof.
  intros V. constructor; [constructor|apply named_next|..]; [exact V|destruct a; cbn; lia|apply live_next|..].
  - destruct a; cbn [changes next_configuration]; try lia. intros _ p. apply eq_iff_eq_true. now rewrite listed_next.
  - intros p [L O]. split; auto. destruct (entry_changes g a v moves _ L); cbn [owners]; lia.
  - intros p [_ O]. rewrite listed_next. destruct a; intuition lia.
Qed.

(** ** The invariant *)

Variable plan : nat -> configuration.

Definition is_current (y : model) (p : name) : Prop := has_started y p /\ lists (plan (latest y)) p.

(** Member [p] will never record again, because its request to leave stays. [v] counts all its records. *)
Definition Stopped (y : model) (p : name) (v : vec) : Prop :=
  has_started y p /\ (forall r, In (p, r) (made y) -> counts v r) /\
  exists c, leave_request (now y p) = Some c /\
    forall x, x <= latest y -> lists (plan x) p -> changes (plan x) <= seen_changes c.

(** Configuration [h] may come after [g], and its cut has all records of the members that have left in between. *)
Definition Follows (y : model) (g h : configuration) : Prop :=
  Continues g h /\ forall p, lists g p -> ~ lists h p -> Stopped y p (cut h).

(** [g] remembers each window that a member uses or will use, and its cut has all records outside these windows. *)
Record Accounts (y : model) (g : configuration) : Prop := {
  A_windows : forall x p q, x <= latest y -> lists (plan x) p -> lists g p -> (has_started y p -> epoch_of y p <= x) ->
    is_in_window (plan x) (fst p) q = true -> may_have_recorded (entry_of g (fst p)) q = true;
  A_records : forall p r, In (p, r) (made y) ->
    counts (cut g) r \/ lists g p /\ may_have_recorded (entry_of g (fst p)) (period_of r) = true }.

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
  M_epoch : forall p, epoch_of y p <= latest y;
  M_started : forall p, has_started y p -> exists x, x <= epoch_of y p /\ lists (plan x) p;
  M_numbered : forall x, x <= latest y -> epoch (plan x) = x;
  M_chain : forall x z, x <= z <= latest y -> Follows y (plan x) (plan z);
  M_sealed : forall x r, x <= latest y -> In r (all y) ->
    is_live (plan x) (period_of r) = true \/ counts (cut (plan x)) r;
  M_latest : Accounts y (plan (latest y));
  M_offers : forall h, In h (offers y) ->
    epoch h <= S (latest y) /\ (epoch h = S (latest y) -> Accounts y h /\ Follows y (plan (latest y)) h);
  M_made : forall p r, In (p, r) (made y) ->
    In r (all y) /\ has_started y p /\ r_origin r = fst p /\ counts (held y p) r;
  M_maker : forall r, In r (all y) -> r_origin r <> sequencer -> exists p, In (p, r) (made y);
  M_holder : forall r, In r (all y) -> exists p, is_current y p /\ counts (held y p) r;
  M_posts : forall p m, In (p, m) (posts y) -> Posted y p m }.

(** ** The steps that change one replica *)

(** Member [p] may make the record [r] now. *)
Record MayRecord (y : model) (p : name) (r : record) : Prop := {
  R_started : has_started y p;
  R_listed : lists (plan (epoch_of y p)) p;
  R_stays : leave_request (now y p) = None;
  R_window : is_in_window (plan (epoch_of y p)) (fst p) (period_of r) = true;
  R_unacknowledged : forall b, In b (all y) -> counts (held y p) b -> ~ acknowledges b (r_id r) }.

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
  T_same : latest y' = latest y /\ offers y' = offers y;
  T_keeps : incl (all y) (all y') /\ incl (made y) (made y') /\ incl (posts y) (posts y');
  T_epoch : forall p, epoch_of y' p <= latest y;
  T_now : forall p, has_started y p -> Advances p (now y p) (now y' p);
  T_starts : forall p, has_started y' p -> has_started y p \/ MayStart y p (now y' p);
  T_posts : forall p m, In (p, m) (posts y') ->
    In (p, m) (posts y) \/ m = now y' p /\ has_started y p /\ lists (plan (epoch (config m))) p;
  T_made : forall p r, In (p, r) (made y') ->
    In (p, r) (made y) \/ MayRecord y p r /\ In r (all y') /\ r_origin r = fst p /\ counts (held y' p) r;
  T_all : forall r, In r (all y') -> In r (all y) \/
    fresh (all y) r /\ is_live (plan (latest y)) (period_of r) = true /\
    exists p, is_current y p /\ counts (held y' p) r /\
      (r_origin r <> sequencer -> MayRecord y p r /\ In (p, r) (made y')) }.

Lemma advances_refl p d : started d = true -> Advances p d d.
Proof. unfold Advances. auto 6 using vle_refl. Qed.

(** ** Consequences of the invariant *)

Section State.
Variable y : model.
Hypotheses (Mem : Membership y) (Wf : forall r, In r (all y) -> well_formed r).

Lemma made_wf p r : In (p, r) (made y) -> well_formed r.
Proof. intros M. now apply Wf, (M_made _ Mem p). Qed.
Lemma stopped_le p u v : vle u v -> Stopped y p u -> Stopped y p v.
Proof. intros L (A & B & C). unfold Stopped. splits; eauto using counts_le, made_wf. Qed.
Lemma plan_continues x z : x <= z <= latest y -> Continues (plan x) (plan z).
Proof. apply Mem. Qed.
Lemma plan_changes x z : x <= z <= latest y -> changes (plan x) <= changes (plan z).
Proof. intros L. apply N_changes, plan_continues, L. Qed.
Lemma has_left p x z : x <= z <= latest y -> lists (plan x) p -> ~ lists (plan z) p -> Stopped y p (cut (plan z)).
Proof. intros L. now apply Mem. Qed.
Lemma listed_between x1 x2 x3 p : x1 <= x2 <= x3 -> x3 <= latest y ->
  lists (plan x1) p -> lists (plan x3) p -> lists (plan x2) p.
Proof. intros L1 L3 J%listed_joined. apply (plan_continues x2 x3), (plan_continues x1 x2); auto; lia. Qed.
Lemma post_epoch p m : In (p, m) (posts y) -> epoch (config m) <= latest y.
Proof. intros L%(M_posts _ Mem)%P_epoch. pose proof (M_epoch _ Mem p). lia. Qed.

(** A member that records is still a member in the latest configuration, however long it has been away. *)
Lemma recorder_current p : has_started y p -> lists (plan (epoch_of y p)) p -> leave_request (now y p) = None ->
  is_current y p.
Proof.
  intros B L N. split; auto. destruct (lists_dec (plan (latest y)) p) as [|Left]; auto.
  destruct (has_left p _ _ (conj (M_epoch _ Mem p) (le_n _)) L Left) as (_ & _ & c & C & _). congruence.
Qed.
(** The window of such a member is live in every configuration. *)
Lemma window_live p x q : has_started y p -> lists (plan (epoch_of y p)) p -> leave_request (now y p) = None ->
  is_in_window (plan (epoch_of y p)) (fst p) q = true -> x <= latest y -> is_live (plan x) q = true.
Proof.
  intros B L N W X. destruct (recorder_current p B L N) as [_ Last].
  apply (N_live _ _ (plan_continues x _ (conj X (le_n _)))), is_live_spec. right. exists (fst p).
  split; [now apply listed_active|]. apply (A_windows _ _ (M_latest _ Mem) (epoch_of y p)); auto. apply Mem.
Qed.
(** A current member holds all records with its entry, because the earlier members with that entry have left before
    its own epoch. *)
Lemma entry_held p r : is_current y p -> vle (cut (plan (epoch_of y p))) (held y p) -> In r (all y) ->
  r_origin r = fst p -> counts (held y p) r.
Proof.
  intros [Bp Last] Cut Hr Origin. destruct (M_maker _ Mem r Hr) as (k & Made).
  { apply listed_lt in Last. unfold sequencer. lia. }
  destruct (M_made _ Mem _ _ Made) as (_ & Bk & Entry & Held), (name_dec k p) as [<-|Other]; auto.
  destruct (M_started _ Mem k Bk) as (xk & Xk & Lk), (M_started _ Mem p Bp) as (xp & Xp & Lp).
  pose proof (M_epoch _ Mem k). pose proof (M_epoch _ Mem p).
  assert (Gone : forall x, epoch_of y p <= x <= latest y -> ~ lists (plan x) k).
  { intros x X L. apply Other, (listed_unique (plan x)); [auto| |congruence].
    apply (listed_between xp x (latest y)); auto; lia. }
  destruct (le_lt_dec xk (epoch_of y p)); [|destruct (Gone xk); auto; lia].
  apply (counts_le _ _ _ (Wf r Hr) Cut), (has_left k xk (epoch_of y p)); auto.
Qed.

(** ** A step of one replica keeps the invariant *)

Section Acting.
Variable y' : model.
Hypothesis Act : Acts y y'.
Let Latest : latest y' = latest y := proj1 (T_same _ _ Act).

Lemma stopped_acts p v : Stopped y p v -> Stopped y' p v.
Proof.
  intros (B & Counts & c & C & Seen). destruct (T_now _ _ Act p B) as (B' & _ & _ & Request). split; auto. split.
  - intros r [|[N%R_stays _]]%(T_made _ _ Act); [auto|congruence].
  - exists c. rewrite Latest. split; auto. destruct (Request c C) as [|[L ?]]; auto.
    specialize (Seen _ (T_epoch _ _ Act p) L). lia.
Qed.
Lemma follows_acts g h : Follows y g h -> Follows y' g h.
Proof. intros []. split; auto using stopped_acts. Qed.
Lemma accounts_acts g : Accounts y g -> Follows y (plan (latest y)) g -> Accounts y' g.
Proof.
  intros [Windows Records] [_ Left]. split; [rewrite Latest|].
  - intros x p q X L Lg Before. apply Windows; auto.
    intros (B' & _ & ? & _)%(T_now _ _ Act). specialize (Before B'). lia.
  - intros p r [|[[B L N W _] _]]%(T_made _ _ Act); [auto|right].
    destruct (recorder_current p B L N) as [_ Last], (lists_dec g p) as [|Out].
    + split; auto. apply (Windows (epoch_of y p)); auto. apply Mem.
    + destruct (Left p Last Out) as (_ & _ & c & C & _). congruence.
Qed.
Lemma made_acts p r : In (p, r) (made y') ->
  In r (all y') /\ has_started y' p /\ r_origin r = fst p /\ counts (held y' p) r.
Proof.
  intros [(Hr & B & ? & ?)%(M_made _ Mem)|(B%R_started & ? & ? & ?)]%(T_made _ _ Act);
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
  constructor; rewrite ?Latest, ?(proj2 (T_same _ _ Act)).
  - apply Act.
  - intros p [B|[L _]]%(T_starts _ _ Act); [|eauto].
    destruct (M_started _ Mem p B) as (x & X & L), (T_now _ _ Act p B) as (_ & _ & ? & _). exists x. split; auto. lia.
  - apply Mem.
  - intros x z L. now apply follows_acts, Mem.
  - intros x r X [|(_ & Live & _)]%(T_all _ _ Act); [now apply Mem|left].
    now apply (N_live _ _ (plan_continues x _ (conj X (le_n _)))).
  - apply accounts_acts; apply Mem; auto.
  - intros h [X Next]%(M_offers _ Mem). split; auto. intros []%Next. auto using accounts_acts, follows_acts.
  - exact made_acts.
  - intros r [H|(_ & _ & p & _ & _ & M)]%(T_all _ _ Act) N; [|exists p; now apply M].
    destruct (M_maker _ Mem r H N) as (p & M). exists p. now apply Act.
  - intros r [H|(_ & _ & p & ? & ? & _)]%(T_all _ _ Act); [|eauto]. destruct (M_holder _ Mem r H) as (p & Cu & C).
    exists p. split; auto. apply (counts_le (held y p)); auto. apply Act, Cu.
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
Hypotheses (Config : config (now y i) = g) (Cut : vle (cut g) (held y i)) (May : may_offer y i a moves)
  (Configs : forall p m, In (p, m) (posts y) -> config m = plan (epoch (config m))).

(** The member that leaves has stopped, because no other command has ended its request. *)
Lemma leaver_stopped p : lists g p -> ~ lists h p -> Stopped y p (held y i).
Proof.
  intros L Out. unfold h in Out. rewrite listed_next in Out. unfold may_offer in May. rewrite Config in May.
  destruct a as [| | |j v]; try tauto. destruct May as (k & m & c & Entry & [Post Held] & C & Seen & Same).
  destruct (M_posts _ Mem _ _ Post) as [B Lk _ _ Request]. rewrite (Configs _ _ Post) in Same.
  rewrite (N_members _ _ (plan_continues _ _ (conj (post_epoch _ _ Post) (le_n _))) Same) in Lk.
  replace p with k by (apply (listed_unique g); auto; destruct (Nat.eq_dec (fst p) j); [congruence|tauto]).
  destruct (Request c C) as [Ended|[Asks Counts]].
  - pose proof (plan_changes _ _ (conj (M_epoch _ Mem k) (le_n _))). unfold g in Seen. lia.
  - apply (stopped_le _ _ _ Held). split; auto. split; auto. exists c. split; auto.
    intros x X _. rewrite Seen. now apply plan_changes.
Qed.

(** A member that stays keeps its windows. If a renewal moves it, then it has posted a state in the latest epoch, and
    its present window stays. *)
Lemma stayer_windows p : lists g p -> lists h p -> entry_of h (fst p) = entry_of g (fst p) \/
  (exists m, heard y (now y i) p m /\ epoch (config m) = latest y) /\
  forall q, is_in_window g (fst p) q = true -> may_have_recorded (entry_of h (fst p)) q = true.
Proof.
  intros L [[Lt Active]%is_active_spec _]%is_listed_spec. unfold h in *.
  destruct (entry_changes g a (held y i) moves _ Lt) as [|x b -> _ Moves|_ _ Free|]; [auto|right| |discriminate].
  - unfold may_offer in May. rewrite Config in May. rewrite <- (M_numbered _ Mem _ (le_n _)).
    split; [now apply May|]. intros q W. apply orb_true_iff. now right.
  - apply listed_active, is_active_spec in L as []. congruence.
Qed.

Lemma next_accounts : Accounts y h.
Proof.
  destruct (M_latest _ Mem) as [Windows Records]. split.
  - intros x p q X Lx Lh Before W. assert (L : lists g p).
    { apply (continues_next g a _ moves Cut); auto. apply (plan_continues x (latest y)), listed_joined; auto. }
    destruct (stayer_windows p L Lh) as [->|[(m & [[B _ ? _ _]%(M_posts _ Mem) _] & ?) Keeps]];
      [now apply (Windows x)|].
    specialize (Before B). replace x with (latest y) in W by lia. auto.
  - intros p r Made. pose proof (made_wf _ _ Made). change (cut h) with (held y i).
    destruct (Records p r Made) as [|[L W]]; [eauto using counts_le|].
    destruct (lists_dec h p) as [Lh|Out]; [|left; now apply (leaver_stopped p)].
    destruct (stayer_windows p L Lh) as [->|[(m & [Post%(M_posts _ Mem) Held] & ?) Keeps]]; auto.
    destruct (P_records _ _ _ Post r Made) as [|(x & ? & Wx)]; [eauto using counts_le|].
    replace x with (latest y) in Wx by lia. auto.
Qed.
Lemma next_follows : Follows y g h.
Proof. split; [now apply continues_next|exact leaver_stopped]. Qed.
End Offering.

Lemma membership_offer i a moves : config (now y i) = plan (epoch_of y i) -> vle (cut (config (now y i))) (held y i) ->
  may_offer y i a moves -> (forall p m, In (p, m) (posts y) -> config m = plan (epoch (config m))) ->
  Membership (mkmodel (now y) (all y) (made y) (posts y) (latest y) (chosen y)
    (next_configuration (config (now y i)) a (held y i) moves :: offers y)).
Proof.
  intros Config Cut May Configs. set (y' := mkmodel _ _ _ _ _ _ _).
  assert (Same : forall g, Accounts y g -> Accounts y' g) by (intros g []; now constructor).
  constructor; try apply Mem; [apply Same, Mem| |intros p m []%(M_posts _ Mem); now constructor].
  cbn [offers latest y']. intros h [<-|[X Next]%(M_offers _ Mem)].
  - split; [apply le_n_S, Mem|]. intros [= X]. rewrite X in Config. rewrite Config in *.
    split; [now apply Same, next_accounts|now apply next_follows].
  - split; auto. intros []%Next. auto.
Qed.

(** ** Choosing a configuration *)

Lemma membership_choose j new_chosen : let h := plan (S (latest y)) in In h (offers y) -> epoch h = S (latest y) ->
  (forall r, In r (all y) -> r_origin r = sequencer -> counts (cut h) r) ->
  has_started y j -> lists h j -> vle (cut h) (held y j) ->
  Membership (mkmodel (now y) (all y) (made y) (posts y) (S (latest y)) new_chosen (offers y)).
Proof.
  intros h Offered Next Forced Bj Lj Held. set (y' := mkmodel _ _ _ _ _ _ _).
  destruct (proj2 (M_offers _ Mem _ Offered) Next) as ([Windows Records] & Last & Left).
  assert (Stays : forall p v, Stopped y p v -> ~ lists h p -> Stopped y' p v).
  { intros p v (? & ? & c & ? & Seen) Out. split; auto. split; auto. exists c. split; auto.
    intros x [| ->]%Nat.le_succ_r; [auto|contradiction]. }
  assert (Rest : forall r, In r (all y) -> counts (cut h) r \/
    exists p, In (p, r) (made y) /\ lists h p /\ may_have_recorded (entry_of h (fst p)) (period_of r) = true).
  { intros r H. destruct (Nat.eq_dec (r_origin r) sequencer) as [|N]; auto.
    destruct (M_maker _ Mem r H N) as (p & M), (Records p r M); eauto. }
  constructor; try apply Mem; cbn [y' latest now all made offers posts].
  - intros p. apply le_S, Mem.
  - intros x [| ->]%Nat.le_succ_r; [now apply Mem|auto].
  - intros x z [X [Z| ->]%Nat.le_succ_r]; [|apply Nat.le_succ_r in X as [X| ->]].
    + (* A member that had left in an earlier epoch does not return in [h]. *)
      split; [now apply plan_continues|]. intros p L Out. apply Stays; [now apply (has_left p x)|]. intros Lh.
      apply Out, (continues_trans _ _ h (plan_continues z _ (conj Z (le_n _))) Last); auto.
      apply (plan_continues x z), listed_joined; auto.
    + split; [apply (continues_trans _ (plan (latest y))); auto using plan_continues|]. intros p L Out.
      apply Stays; auto. destruct (lists_dec (plan (latest y)) p); auto.
      apply (stopped_le _ _ _ (N_cut _ _ Last)), (has_left p x); auto.
    + split; [apply continues_refl|contradiction].
  - intros x r [| ->]%Nat.le_succ_r; [now apply Mem|]. intros [|(p & _ & ?%listed_active & ?)]%Rest; auto.
    left. apply is_live_spec. eauto.
  - split; auto. intros x p q [| ->]%Nat.le_succ_r; [now apply Windows|]. intros _ _ _ W. apply orb_true_iff. now left.
  - intros g [X _]%(M_offers _ Mem). split; lia.
  - intros r H. destruct (Rest r H) as [|(p & (_ & ? & _ & ?)%(M_made _ Mem) & ? & _)]; [exists j|exists p];
      repeat split; eauto using counts_le.
  - intros p m [? ? ? Later ?]%(M_posts _ Mem). constructor; auto. intros r [|(x & ? & ?)]%Later; auto.
    right. exists x. split; auto. cbn [y' latest]. lia.
Qed.
End State.
End Members.
