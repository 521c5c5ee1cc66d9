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
From Chinwag Require Import ConfigurationFacts Model Members.

Section Everywhere.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation replica := (@replica Op Val).
Notation model := (@model Op Val).
Variable plan : nat -> configuration.

(** Member [p] holds [v], and so do all its posts from epoch [x] on. If [v] acknowledges a request that [p] has
    recorded, then [u] counts that record. *)
Definition Knows (y : model) (p : name) (x : nat) (v u : vec) : Prop :=
  vle v (held y p) /\ (forall m, In (p, m) (posts y) -> x <= epoch (config m) -> vle v (replica_ts m)) /\
  forall b r, In b (all y) -> In (p, r) (made y) -> counts v b -> acknowledges b (r_id r) -> counts u r.
(** Replica [p] has not left before epoch [x]. *)
Definition stays (x : nat) (p : name) : Prop := forall z, z <= x -> lists (plan z) p -> lists (plan x) p.
(** All members of some epoch up to [x] hold [v], and so do all later members. [u] has the records of earlier ones. *)
Definition Everywhere (y : model) (x : nat) (v u : vec) : Prop :=
  exists z, z <= x /\ vle (cut (plan z)) u /\ (forall p, lists (plan z) p -> has_started y p) /\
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
  V_rows : forall p, lists g p -> Row y p (epoch g) (row s (fst p)) (replica_ts s) }.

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
  - intros b r Hb M Cb Ack. apply (counts_le u), (C b); eauto using counts_le, (made_wf plan y Mem Wf).
Qed.
Lemma knows_max p x v v' u : Knows y p x v u -> Knows y p x v' u -> Knows y p x (vmax width v v') u.
Proof.
  intros (A & B & C) (A' & B' & C'). unfold Knows. splits; auto using vmax_lub. intros b r Hb M [|]%counts_max; eauto.
Qed.
Lemma everywhere_le x x' v v' u u' : Everywhere y x v u -> x <= x' -> vle v' v -> vle u u' -> Everywhere y x' v' u'.
Proof. intros (z & Z & C & B & K) X V U. exists z. splits; eauto using vle_trans, knows_le. lia. Qed.
Lemma everywhere_max x v v' u : x <= latest y -> Everywhere y x v u -> Everywhere y x v' u ->
  Everywhere y x (vmax width v v') u.
Proof.
  intros X (z & Z & C & B & K) (z' & Z' & C' & B' & K').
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
  unfold Knows. splits; [apply vle_refl| |intros b r _ M _ _; now apply (M_made _ _ Mem p)].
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
(** A replica that has not started cannot have left. So a post that lists it comes from a later epoch, and has [v]. *)
Lemma everywhere_start x v u p k m : x <= latest y -> Everywhere y x v u -> ~ has_started y p -> In (k, m) (posts y) ->
  lists (plan (epoch (config m))) p -> vle v (replica_ts m).
Proof.
  intros X (z & Z & C & B & K) New M L. destruct (le_lt_dec (epoch (config m)) z).
  - elim New. apply (has_left plan y Mem p (epoch (config m)) z); auto. lia.
  - apply (everywhere_posted z v u k); auto. now exists z.
Qed.
(** No further record of an acknowledged request is on its way. *)
Lemma everywhere_acknowledged x v (s : replica) : x <= latest y -> Everywhere y x v (replica_ts s) ->
  has_acknowledged (all y) s v.
Proof.
  intros X (z & Z & Cut & _ & K) b r Hb Hr V Causal Ack. destruct (M_maker _ _ Mem r Hr Causal) as (p & Made).
  destruct (M_made _ _ Mem _ _ Made) as (_ & B & _), (M_started _ _ Mem p B) as (xp & Xp & L).
  pose proof (M_epoch _ _ Mem p).
  assert (Known : stays z p -> counts (replica_ts s) r) by (intros St; now apply (proj2 (proj2 (K p B St)) b)).
  destruct (lists_dec (plan z) p); [now apply Known|].
  destruct (le_ge_dec xp z); [|apply Known, (listed_stays z xp); auto; lia].
  apply (counts_le _ _ _ (Wf r Hr) Cut), (has_left plan y Mem p xp z); auto. lia.
Qed.

(** The records that all rows of one epoch count are everywhere. *)
Lemma rows_everywhere x v u : Inherited y -> x <= latest y -> vle (cut (plan x)) u ->
  (forall p, lists (plan x) p -> Row y p x v u) -> Everywhere y x v u.
Proof.
  intros Inherits X Cut Rows. unfold Row in Rows.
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

(** ** A step of any replica keeps these facts *)

Section Acting.
Variable y' : model.
Hypotheses (Act : Acts plan y y') (Counts : forall p, Counted (all y) (held y p)).

Lemma knows_acts p x v u : has_started y p -> Knows y p x v u -> Knows y' p x v u.
Proof.
  intros B (V & Posts & Acks). destruct (T_now _ _ _ Act p B) as (_ & Grown & _).
  unfold Knows. splits; [eauto using vle_trans| |].
  - intros m [|[-> _]]%(T_posts _ _ _ Act); eauto using vle_trans.
  - intros b r [Hb|[Fresh _]]%(T_all _ _ _ Act) M C Ack.
    + apply (T_made _ _ _ Act) in M as [|[May _]]; [eauto|].
      destruct (R_unacknowledged _ _ _ _ May b); eauto using counts_le.
    + destruct (fresh_uncounted _ _ _ (Counts p) Fresh). apply (counts_le v); auto. apply Fresh.
Qed.
Lemma knows_new p x v u : ~ has_started y p -> vle v (held y' p) -> Knows y' p x v u.
Proof.
  intros New V. unfold Knows. splits; auto.
  - intros m [B%(M_posts _ _ Mem)%P_started|(_ & B & _)]%(T_posts _ _ _ Act); contradiction.
  - intros b r _ [(_ & B & _)%(M_made _ _ Mem)|[B%R_started _]]%(T_made _ _ _ Act); contradiction.
Qed.
Lemma everywhere_new p x z v u : x <= latest y -> ~ has_started y p -> has_started y' p -> Everywhere y x v u ->
  Knows y' p z v u.
Proof.
  intros X New [|(L & k & m & M & Same & H)]%(T_starts _ _ _ Act) V; [contradiction|]. rewrite <- Same in L.
  apply knows_new; auto. apply (vle_trans _ _ (replica_ts m)); eauto using everywhere_start.
Qed.
Lemma everywhere_acts x v u : x <= latest y -> Everywhere y x v u -> Everywhere y' x v u.
Proof.
  intros X V. pose proof V as (z & Z & C & B & K). exists z. splits; auto; [intros p L; now apply Act, B|].
  intros p Bp St. destruct (bool_dec (started (now y p)) true); eauto using knows_acts, everywhere_new.
Qed.
Lemma row_acts p x v u : x <= latest y -> Row y p x v u -> Row y' p x v u.
Proof.
  unfold Row. intros X. destruct (started (now y p)) eqn:B.
  - rewrite (proj1 (T_now _ _ _ Act p B)). now apply knows_acts.
  - destruct (started (now y' p)) eqn:B'; [apply everywhere_new; auto; congruence|now apply everywhere_acts].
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
(** No replica has released the identifier of a new causal record: its period is live, and its maker holds all that is
    everywhere but no acknowledgement of it. *)
Lemma valid_acts g s : Shared (all y') -> Valid y g s -> Valid y' g s.
Proof.
  intros Sh' [X Config O V Rows]. constructor; auto using everywhere_acts, row_acts.
  { now rewrite (proj1 (T_same _ _ _ Act)). }
  apply (own_later _ _ _ _ O Sh'); [apply Act|].
  intros r [|(Fresh & Live & p & Current & _ & Causal)]%(T_all _ _ _ Act); auto. right. split; auto.
  intros [May _]%Causal [Ended|(b & Hb%(history_all _ _ _ O) & Cb & Ack)].
  - apply (N_live _ _ (plan_continues plan y Mem _ _ (conj X (le_n _)))) in Live. congruence.
  - apply (R_unacknowledged _ _ _ _ May b); eauto using counts_le, everywhere_held.
Qed.
End Acting.
End State.
End Everywhere.
