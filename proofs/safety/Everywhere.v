(** The part of the invariant of [Model] that makes garbage collection safe while the members change. A replica discards
    the records that the members of its own epoch hold, although that epoch may be long over. This is safe because each
    later member starts with all these records.

    - [Knows] says that one member holds a timestamp, and [Everywhere] that all present and future members do.
    - [Row] is the meaning of a row of the timestamp table, and [rows_everywhere] combines the rows of one epoch. It
      needs the invariant [Inherited] for the members that have joined since.
    - [Valid] collects these facts for one replica. The last section proves that steps of other replicas keep it.

    In this file, [v] is the timestamp that others hold, and [u] is the replica timestamp of the replica that knows
    this. The other short names are those of [Members]. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node ReplicaInvariant ReplicaFacts Execution Logs.
From Chinwag Require Import ConfigurationFacts Model Members Gaps.

Section Everywhere.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation replica := (@replica Op Val).
Notation model := (@model Op Val).
Variable plan : nat -> configuration.

(** Member [p] holds [v], and so do all its posts from epoch [x] on. If a surviving record in [v] acknowledges a
    request that [p] has recorded, then [u] counts that record. *)
Definition Knows (y : model) (p : name) (x : nat) (v u : vec) : Prop :=
  vle v (held y p) /\ (forall m, In (p, m) (posts y) -> x <= epoch (config m) -> vle v (replica_ts m)) /\
  forall b r, In b (all y) -> In (p, r) (made y) -> counts v b -> acknowledges b (r_id r) ->
    is_skipped (all_gaps y) b = false -> counts u r.
(** Replica [p] has not left before epoch [x]. *)
Definition stays (x : nat) (p : name) : Prop := forall z, z <= x -> lists (plan z) p -> lists (plan x) p.
(** All members of some epoch up to [x] hold [v], and so do all later members. [u] has the records of earlier ones.
    In that epoch, no entry waits to be closed. *)
Definition Everywhere (y : model) (x : nat) (v u : vec) : Prop :=
  exists z, z <= x /\ vle (full_cut (plan z)) u /\
    (unclosed (plan z) = [] /\ forall p, lists (plan z) p -> has_started y p) /\
    forall p, has_started y p -> stays z p -> Knows y p (S z) v u.
(** [v] may be the row of member [p] in a timestamp table of epoch [x]. After a restart, a row has all that is
    everywhere, even if its member has not started yet. *)
Definition Row (y : model) (p : name) (x : nat) (v u : vec) : Prop :=
  if started (now y p) then Knows y p (S x) v u else Everywhere y x v u.
(** If the members of epoch [x] have held [v] in all their posts of later epochs, then each member that has joined
    later has held [v] from its start. *)
Definition Inherited (y : model) : Prop := forall x v p,
  (forall k m, In (k, m) (posts y) -> lists (plan x) k -> x < epoch (config m) -> vle v (replica_ts m)) ->
  has_started y p -> (forall z, z <= x -> ~ lists (plan z) p) -> Knows y p 0 v [].

(** The invariant of a replica or a post with the configuration [g] and the data [s]. *)
Record Valid (y : model) (g : configuration) (s : replica) : Prop := {
  V_epoch : epoch g <= latest y;
  V_config : g = plan (epoch g);
  V_own : Own (all y) g s;
  V_everywhere : Everywhere y (epoch g) (everywhere s) (replica_ts s);
  V_gaps : incl (gaps s) (all_gaps y);
  V_vacant : forall k, is_active g k = false -> Everywhere y (epoch g) (row s k) (replica_ts s);
  V_rows : forall p, lists g p -> Row y p (epoch g) (row s (fst p)) (replica_ts s) }.

(** Member [p] has made [r] in some epoch [x]. Its number is after the cut, and at most one full log after the records
    that [p] could have discarded. *)
Definition Numbered (y : model) (p : name) (r : @record Op) : Prop := exists x v u,
  x <= latest y /\ lists (plan x) p /\ Everywhere y x v u /\
  get (full_cut (plan x)) (fst p) < r_seq r <= Nat.max (get v (fst p)) (get (full_cut (plan x)) (fst p)) + log_max.

Section State.
Variable y : model.
Hypotheses (Mem : Membership plan y) (Sh : Shared (all y)).
Let Wf := G_wf _ Sh.

(** ** Weakening and merging *)

Lemma listed_stays x z p : x <= z <= latest y -> lists (plan z) p -> stays x p.
Proof. intros X L x0 X0 L0. apply (listed_between plan y Mem x0 x z); auto; lia. Qed.
Lemma knows_le p x x' v v' u u' : Knows y p x v u -> x <= x' -> vle v' v -> vle u u' -> Knows y p x' v' u'.
Proof.
  intros (A & B & C) X V U. unfold Knows. splits; [eauto using vle_trans| |].
  - intros m M Z. apply (vle_trans _ _ _ _ V), B; auto. lia.
  - intros b r Hb M Cb Ack Kept. apply (counts_le u), (C b); eauto using counts_le, (made_wf plan y Mem Wf).
Qed.
Lemma knows_max p x v v' u : Knows y p x v u -> Knows y p x v' u -> Knows y p x (vmax width v v') u.
Proof.
  intros (A & B & C) (A' & B' & C'). unfold Knows. splits; auto using vmax_lub. intros b r Hb M [|]%counts_max; eauto.
Qed.
Lemma everywhere_le x x' v v' u u' : Everywhere y x v u -> x <= x' -> vle v' v -> vle u u' -> Everywhere y x' v' u'.
Proof. intros (z & Z & C & [] & K) X V U. exists z. splits; eauto using vle_trans, knows_le. lia. Qed.
Lemma everywhere_max x v v' u : x <= latest y -> Everywhere y x v u -> Everywhere y x v' u ->
  Everywhere y x (vmax width v v') u.
Proof.
  intros X (z & Z & C & [] & K) (z' & Z' & C' & [] & K').
  assert (Earlier : forall x1 x2 p, x1 <= x2 <= x -> stays x2 p -> stays x1 p).
  { intros x1 x2 p L St x0 X0 L0. apply (listed_between plan y Mem x0 x1 x2); auto; try lia. apply (St x0); auto. lia. }
  destruct (le_ge_dec z z'); [exists z'|exists z]; splits; auto; intros p Bp St; apply knows_max; auto.
  - apply (knows_le p (S z) _ v _ u); eauto using vle_refl. lia.
  - apply (knows_le p (S z') _ v' _ u); eauto using vle_refl. lia.
Qed.
Lemma row_le p x x' v v' u u' : Row y p x v u -> x <= x' -> vle v' v -> vle u u' -> Row y p x' v' u'.
Proof. unfold Row. destruct (started _); eauto using knows_le, everywhere_le, le_n_S. Qed.
Lemma row_max p x v v' u : x <= latest y -> Row y p x v u -> Row y p x v' u -> Row y p x (vmax width v v') u.
Proof. unfold Row. destruct (started _); auto using knows_max, everywhere_max. Qed.
Lemma everywhere_row p x v v' u : x <= latest y -> lists (plan x) p -> Everywhere y x v u -> vle v' v -> Row y p x v' u.
Proof.
  intros X L V Le. apply (row_le p x x v v' u u); auto using vle_refl.
  unfold Row. destruct (started _) eqn:B; auto. destruct V as (z & Z & _ & _ & K).
  eapply knows_le; [apply K; eauto using listed_stays|lia|apply vle_refl..].
Qed.
Lemma knows_self p : Knows y p (S (epoch_of y p)) (held y p) (held y p).
Proof.
  unfold Knows. splits; [apply vle_refl| |intros b r _ M _ _ _; now apply (M_made _ _ Mem p)].
  intros m ?%(M_posts _ _ Mem)%P_epoch. lia.
Qed.

(** ** The uses of [Everywhere] *)

Lemma everywhere_held x v u p : x <= latest y -> Everywhere y x v u -> is_current plan y p -> vle v (held y p).
Proof. intros X (z & Z & _ & _ & K) [B L]. apply K; auto. apply (listed_stays z (latest y)); auto. lia. Qed.
Lemma everywhere_posted x v u k m : Everywhere y x v u -> In (k, m) (posts y) -> x < epoch (config m) ->
  vle v (replica_ts m).
Proof.
  intros (z & Z & _ & _ & K) M X. destruct (M_posts _ _ Mem _ _ M) as [B L _ _ _].
  pose proof (post_epoch plan y Mem _ _ M). apply (K k); auto; [|lia].
  apply (listed_stays z (epoch (config m))); auto. lia.
Qed.
(** A record that is everywhere is not lost: the members have it when they confirm the closing. *)
Lemma everywhere_survives x v u (r : @record Op) : x <= latest y -> Everywhere y x v u -> counts v r ->
  (forall a, In a (all_gaps y) -> gap_origin a = r_origin r -> gap_last a < r_seq r <= gap_end a ->
    get u (gap_origin a) < gap_end a) -> is_skipped (all_gaps y) r = false.
Proof.
  intros X V Counts Unpassed. apply not_true_is_false. intros (a & A & Origin & Inside)%is_skipped_spec.
  specialize (Unpassed a A Origin Inside). destruct (has_closing plan y Mem a A) as (c & K).
  destruct (closing_bounds plan y Mem _ _ K) as (_ & Last & _ & _ & After), K as [_ Lost _ _ [[p L] Each]].
  pose proof (unclosed_lt _ _ Lost) as O.
  destruct (Each p L) as (m & Post & E & Held), V as (z & Z & Cut & Closed & Known).
  destruct (Nat.lt_trichotomy z c) as [|[->|]].
  - assert (V : vle v (replica_ts m)) by (apply (everywhere_posted z v u p); [now exists z|auto|lia]).
    specialize (V _ O). specialize (Held _ O). unfold counts in Counts. rewrite <- Origin in Counts. lia.
  - apply in_unclosed in Lost. now rewrite (proj1 Closed) in Lost.
  - specialize (After z). specialize (Cut _ O). lia.
Qed.
(** No further record of an acknowledged request is on its way, except lost ones. *)
Lemma everywhere_acknowledged x v u b r : x <= latest y -> Everywhere y x v u -> In b (all y) -> In r (all y) ->
  counts v b -> is_skipped (all_gaps y) b = false -> r_origin r <> sequencer -> acknowledges b (r_id r) -> counts u r.
Proof.
  intros X (z & Z & Cut & [Closed _] & K) Hb Hr V Kept Causal Ack. destruct (M_maker _ _ Mem r Hr Causal) as (p & Made).
  destruct (M_made _ _ Mem _ _ Made) as (_ & B & _), (M_started _ _ Mem p B) as (xp & Xp & L).
  pose proof (M_epoch _ _ Mem p).
  assert (Known : stays z p -> counts u r) by (intros St; now apply (proj2 (proj2 (K p B St)) b)).
  destruct (lists_dec (plan z) p); [now apply Known|].
  destruct (le_ge_dec xp z); [|apply Known, (listed_stays z xp); auto; lia].
  apply (counts_le _ _ _ (Wf r Hr) Cut), (has_left plan y Mem p xp z); auto; [lia|].
  intros [|Lost%in_unclosed]%owns_cases; [auto|now rewrite Closed in Lost].
Qed.

(** ** The numbers of a lost member stay inside its gap *)

Hypothesis Cuts : forall p m, In (p, m) (posts y) -> vle (full_cut (plan (epoch (config m)))) (replica_ts m).
Lemma numbered_bounded p r : Numbered y p r -> Bounded plan y p r.
Proof.
  intros (x & v & u & X & L & V & Number) m ([k Post] & Joined & Lost). pose proof (unclosed_lt _ _ Lost) as O.
  pose proof (post_epoch plan y Mem _ _ Post). destruct (le_lt_dec (epoch (config m)) x) as [|Later].
  { elim (unclosed_unlisted _ _ Lost). apply (plan_continues plan y Mem _ x); auto. }
  pose proof (everywhere_posted x v u k m V Post Later _ O). pose proof (Cuts k m Post _ O).
  assert (Cut : vle (full_cut (plan x)) (full_cut (plan (epoch (config m))))).
  { apply N_full_cut, (plan_continues plan y Mem). lia. }
  specialize (Cut _ O). lia.
Qed.
Hypothesis Numbers : forall p r, In (p, r) (made y) -> Numbered y p r.
Lemma end_unused a r : In a (all_gaps y) -> In r (all y) -> r_origin r = gap_origin a -> r_seq r <> gap_end a.
Proof.
  intros [c K]%(has_closing plan y Mem) Hr Origin.
  destruct (closing_bounds plan y Mem _ _ K) as (O & Last & End & _ & After), K as [C Lost _ _ [[k Lk] Each]].
  destruct (M_maker _ _ Mem r Hr) as (p & Made); [unfold sequencer; lia|].
  destruct (M_made _ _ Mem _ _ Made) as (_ & _ & Entry & _). rewrite <- Origin, Entry in *.
  destruct (Numbers p r Made) as (x & _ & _ & X & L & _ & Number & _), (le_lt_dec x c); [|specialize (After x); lia].
  destruct (Each k Lk) as (m & Post & E & Held). specialize (Held _ (unclosed_lt _ _ Lost)).
  enough (r_seq r <= get (replica_ts m) (fst p) + log_max) by lia. apply numbered_bounded; auto.
  unfold is_before_closing. rewrite E. splits; eauto. apply (plan_continues plan y Mem x c), listed_joined; auto. lia.
Qed.
(** So a timestamp gets beyond a gap only by passing it. *)
Lemma passed_exactly (s : replica) : Counted (all y) (gaps s) (replica_ts s) ->
  (forall a, In a (gaps s) -> In a (all_gaps y) /\ gap_end a <= get (replica_ts s) (gap_origin a)) ->
  has_passed (all_gaps y) s.
Proof.
  intros Counts Passed a. split; [apply Passed|]. intros [A Beyond].
  destruct (has_closing plan y Mem a A) as (c & (O & _ & End & _)%(closing_bounds plan y Mem)).
  destruct (Counts (gap_origin a) (gap_end a)) as [(r & R & ? & ?)|(b & B & Origin & ?)]; [unfold width; lia|lia| |].
  - now elim (end_unused a r).
  - destruct (gaps_apart plan y Mem a b A (proj1 (Passed b B)) Origin) as [<-|]; [exact B|lia].
Qed.
Lemma valid_passed g s : Valid y g s -> has_passed (all_gaps y) s.
Proof.
  intros [_ _ [X] _ Gaps _ _]. apply passed_exactly; [apply X|]. intros a A. split; auto.
  destruct (X_gaps _ _ X a A) as [O ->]. apply X. unfold width. lia.
Qed.
(** A replica that has a record has not passed its gap. *)
Lemma held_unpassed g s r a : Valid y g s -> In r (history s ++ blocked s) -> In a (all_gaps y) ->
  gap_origin a = r_origin r -> gap_last a < r_seq r <= gap_end a -> get (replica_ts s) (gap_origin a) < gap_end a.
Proof.
  intros V (_ & _ & Kept%not_true_iff_false)%(X_received _ _ (V_own _ _ _ V)) A Origin Inside. apply Nat.nle_gt.
  intros Beyond. apply Kept, is_skipped_spec. exists a. split; auto. now apply (valid_passed g s V).
Qed.
Lemma valid_survives g s v r : Valid y g s -> Everywhere y (epoch g) v (replica_ts s) -> In r (history s) ->
  counts v r -> is_skipped (all_gaps y) r = false.
Proof.
  intros V E R C. apply (everywhere_survives _ _ _ r (V_epoch _ _ _ V) E C). eauto using held_unpassed, in_or_app.
Qed.
Lemma valid_acknowledged g s v : Valid y g s -> Everywhere y (epoch g) v (replica_ts s) -> has_acknowledged (all y) s v.
Proof.
  intros V E b r B R C. apply (everywhere_acknowledged _ _ _ b r (V_epoch _ _ _ V) E); eauto using valid_survives.
  apply (history_all _ s); [apply V|auto].
Qed.

(** The records that all rows of one epoch count are everywhere. *)
Lemma rows_everywhere x v u : Inherited y -> x <= latest y -> vle (full_cut (plan x)) u ->
  (forall k, is_unclosed (plan x) k = true -> Everywhere y x v u) ->
  (forall p, lists (plan x) p -> Row y p x v u) -> Everywhere y x v u.
Proof.
  intros Inherits X Cut Lost Rows. unfold Row in Rows.
  destruct (unclosed (plan x)) as [|o] eqn:Closed; [|apply (Lost o), in_unclosed; rewrite Closed; apply in_eq].
  destruct (find (fun p => is_listed (plan x) p && negb (started (now y p)))
    (map (name_at (plan x)) (members (plan x)))) as [p|] eqn:Unstarted.
  { apply find_some in Unstarted as [_ [R%Rows B%negb_true_iff]%andb_true_iff]. now rewrite B in R. }
  assert (Started : forall p, lists (plan x) p -> has_started y p).
  { intros p L. apply find_none with (x := p) in Unstarted; [rewrite L in Unstarted; now apply negb_false_iff|].
    rewrite <- (listed_name_at _ _ L). now apply in_map, listed_member. }
  assert (K : forall p, lists (plan x) p -> Knows y p (S x) v u).
  { intros p L. specialize (Rows p L). now rewrite Started in Rows. }
  exists x. splits; auto. intros p B St. destruct (lists_dec (plan x) p); auto.
  apply (knows_le p 0 _ v _ []); auto using vle_refl, vle_nil, Nat.le_0_l.
  apply (Inherits x); eauto. intros k m M L Later. now apply (K k).
Qed.
End State.

(** ** A step of any replica keeps these facts *)

Section Acting.
Variables y y' : model.
Hypotheses (Mem : Membership plan y) (Sh : Shared (all y)).
Let Wf := G_wf _ Sh.
Hypotheses (Act : Acts plan y y') (Counts : forall p, Counted (all y) (all_gaps y) (held y p)).

Lemma knows_acts p x v u : has_started y p -> Knows y p x v u -> Knows y' p x v u.
Proof.
  intros B (V & Posts & Acks). destruct (T_now _ _ _ Act p B) as (_ & Grown & _).
  unfold Knows. splits; [eauto using vle_trans| |].
  - intros m [|[-> _]]%(T_posts _ _ _ Act); eauto using vle_trans.
  - rewrite (same_gaps _ _ _ Act). intros b r [Hb|[Fresh _]]%(T_all _ _ _ Act) M C Ack Kept.
    + apply (T_made _ _ _ Act) in M as [|[May _]]; [eauto|].
      destruct (R_unacknowledged _ _ _ _ May b); eauto using counts_le.
    + rewrite (fresh_skipped _ _ _ _ (Counts p) Fresh) in Kept; [discriminate|]. apply (counts_le v); auto. apply Fresh.
Qed.
Lemma knows_new p x v u : ~ has_started y p -> vle v (held y' p) -> Knows y' p x v u.
Proof.
  intros New V. unfold Knows. splits; auto.
  - intros m [B%(M_posts _ _ Mem)%P_started|(_ & B & _)]%(T_posts _ _ _ Act); contradiction.
  - intros b r _ [(_ & B & _)%(M_made _ _ Mem)|[B%R_started _]]%(T_made _ _ _ Act); contradiction.
Qed.
(** A replica that starts now, and has not left, was no member of the epoch of [Everywhere]. So it starts from a post of
    a later epoch, which has [v]. *)
Lemma everywhere_new p x z v u : ~ has_started y p -> has_started y' p -> Everywhere y x v u ->
  (forall k, lists (plan x) k -> has_started y k) -> stays x p -> Knows y' p z v u.
Proof.
  intros New [|(L & k & m & M & Same & H)]%(T_starts _ _ _ Act) V Started Stays; [contradiction|]. rewrite <- Same in L.
  apply knows_new; auto. apply (vle_trans _ _ (replica_ts m)), H. apply (everywhere_posted y Mem x v u k); auto.
  apply Nat.nle_gt. eauto.
Qed.
Lemma everywhere_acts x v u : Everywhere y x v u -> Everywhere y' x v u.
Proof.
  intros (z & Z & C & [Closed B] & K). exists z. splits; auto; [intros p L; now apply Act, B|]. intros p Bp St.
  destruct (bool_dec (started (now y p)) true); [auto using knows_acts|apply (everywhere_new p z); auto]. now exists z.
Qed.
Lemma row_acts p x v u : x <= latest y -> lists (plan x) p -> Row y p x v u -> Row y' p x v u.
Proof.
  unfold Row. intros X L. destruct (started (now y p)) eqn:B.
  - rewrite (proj1 (T_now _ _ _ Act p B)). now apply knows_acts.
  - destruct (started (now y' p)) eqn:B'; [|now apply everywhere_acts]. intros (z & Z & C & Started & K).
    apply (everywhere_new p z); [congruence|auto|now exists z|apply Started|now apply (listed_stays y Mem z x)].
Qed.
Lemma numbered_acts p r : Numbered y p r -> Numbered y' p r.
Proof.
  intros (x & v & u & X & L & V%everywhere_acts & N). exists x, v, u. now rewrite (proj1 (T_same _ _ _ Act)).
Qed.
Lemma inherited_acts : Inherited y -> Inherited y'.
Proof.
  intros Inherits x v p Posts' B' Late.
  assert (Posts : forall k m, In (k, m) (posts y) -> lists (plan x) k -> x < epoch (config m) -> vle v (replica_ts m)).
  { intros k m M. now apply Posts', Act. }
  destruct (bool_dec (started (now y p)) true) as [B|New]; [apply knows_acts, (Inherits x); auto|].
  (* [p] starts from a post of [k], which is a member of epoch [x] or has inherited [v] itself. *)
  apply knows_new; auto. destruct (T_starts _ _ _ Act p B') as [|(L & k & m & M & Same & V)]; [contradiction|].
  apply (vle_trans _ _ (replica_ts m)); auto.
  assert (X : x < epoch (config m)) by (apply Nat.nle_gt; rewrite Same; intros Z; now apply (Late _ Z)).
  destruct (lists_dec (plan x) k) as [|Out]; eauto. destruct (M_posts _ _ Mem _ _ M) as [Bk Lk _ _ _].
  pose proof (post_epoch plan y Mem _ _ M). apply (Inherits x v k Posts Bk); auto; [|lia].
  intros z Z Lz. apply Out, (listed_between plan y Mem z x (epoch (config m))); auto; lia.
Qed.
(** If a replica has released the identifier of a new causal record, then it has passed a gap with that record.
    Otherwise the record's period is live, and its maker holds all that is everywhere but no acknowledgement of it. *)
Lemma valid_acts g s : Shared (all y') -> (forall r, In r (history s) -> counts (everywhere s) r ->
  is_skipped (all_gaps y) r = false) -> Valid y g s -> Valid y' g s.
Proof.
  intros Sh' Survives Vs. pose proof (membership_acts plan y Mem Wf y' Act) as Mem'.
  pose proof Vs as [X Config O V Gaps Vacant Rows].
  pose proof (proj1 (T_same _ _ _ Act)) as Latest.
  constructor; rewrite ?Latest, ?(same_gaps _ _ _ Act); auto using everywhere_acts.
  2:{ intros p L. apply row_acts; auto. now rewrite <- Config. }
  apply (own_later _ _ _ _ O Sh'); [apply Act|]. intros r R.
  destruct (T_all _ _ _ Act r R) as [|[Fresh _]]; auto. right. split; auto. intros Causal [Ended|(b & B & Cb & Ack)].
  - destruct (M_sealed _ _ Mem' (epoch g) r) as [|Cut]; rewrite <- ?Config in *; [lia|auto|congruence|].
    apply (counts_le _ _ _ (proj1 Fresh) (O_cut _ _ _ O) Cut).
  - apply (everywhere_acknowledged y' Mem' Sh' (epoch g) (everywhere s) _ b); rewrite ?Latest, ?(same_gaps _ _ _ Act);
      auto using everywhere_acts. apply Act, (history_all _ _ _ O B).
Qed.
End Acting.

(** ** A new epoch keeps them too *)

Lemma everywhere_later (y y' : model) : now y' = now y -> all y' = all y -> made y' = made y -> posts y' = posts y ->
  incl (all_gaps y) (all_gaps y') ->
  (forall p x v u, Knows y p x v u -> Knows y' p x v u) /\ forall x v u, Everywhere y x v u -> Everywhere y' x v u.
Proof.
  intros Now All Made Posts Gaps. assert (Known : forall p x v u, Knows y p x v u -> Knows y' p x v u).
  { unfold Knows. rewrite Now, All, Made, Posts. intros p x v u (? & ? & Acks). splits; auto. intros b r ? ? ? ? Kept.
    apply (Acks b); auto. rewrite <- not_true_iff_false, is_skipped_spec in *. intros (a & ? & ?). eauto. }
  split; auto. unfold Everywhere. rewrite Now. intros x v u (z & ? & ? & ? & ?). exists z. auto 6.
Qed.
End Everywhere.
