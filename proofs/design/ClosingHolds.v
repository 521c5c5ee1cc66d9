(** Proves that closing the timestamp entry of a lost member is safe ([ClosingClaim]): no member holds a record beyond
    the last number, and a replica may skip the gap after it.

    The first proof has one invariant for the time before the closing ([open]), and one for the time after it
    ([closed]). The second shows that a replica that raises its timestamps stays sound, except that some blocked records
    may now be stable ([unsettled]). Applying them makes it sound again. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica ReplicaInvariant ReplicaFacts Execution ClosingClaim.

Section Confirming.
Variables (members : nat -> list nat) (lost closing : nat).
Hypothesis for_good : removed_for_good members lost closing.
Notation is_member := (is_member members).
Notation step := (step protocol members lost closing).

(** Member [j] has confirmed with a count of at most [n], or could do so now. *)
Definition answers_within (s : state) (n j : nat) : Prop :=
  (is_member s j -> holds s j <= n) \/ exists c, In (j, closing, c) (gossip s) /\ c <= n.

(** Before the closing, a member gets a record only from a member that has it, or before it confirms. *)
Record open (s : state) : Prop := {
  O_epoch : forall k, epoch s k <= closing;
  O_gossip : forall j e c, In (j, e, c) (gossip s) -> In j (members closing) -> c <= holds s j;
  O_bound : forall n, (forall j, In j (members closing) -> answers_within s n j) ->
    forall k, In k (members closing) -> is_member s k -> holds s k <= n }.

Record closed (s : state) (n : nat) : Prop := {
  C_epoch : forall k, In k (members closing) -> closing <= epoch s k;
  C_gossip : forall j e c e', In (j, e, c) (gossip s) -> closing <= e' -> e <= e' -> In j (members e') -> c <= n;
  C_bound : forall k, closing <= epoch s k -> is_member s k -> holds s k <= n }.

Definition senders_ok (s : state) : Prop := forall j e c, In (j, e, c) (gossip s) -> e <= epoch s j /\ In j (members e).

Ltac at_replica k i := unfold ClosingClaim.is_member in *; cbn [holding epoch holds gossip] in *; unfold at_i in *;
  destruct (Nat.eqb_spec k i) as [?E|?N]; [try subst k|].

Lemma between k a b c : In k (members a) -> In k (members c) -> a <= b <= c -> In k (members b).
Proof. intros. now apply (proj2 for_good k a b c). Qed.

Lemma step_senders s s' : senders_ok s -> step s s' -> senders_ok s'.
Proof.
  intros K [|k n|k M|k j e n m|i l|k e L _]; auto; intros j e0 c H.
  - destruct H as [[= <- <- <-]|H]; [auto|now apply K in H].
  - apply K in H as [A B]. split; auto. at_replica j k; lia.
Qed.

Lemma sender_is_member s j e c : senders_ok s -> open s -> In (j, e, c) (gossip s) ->
  In j (members closing) -> is_member s j.
Proof. intros K O H M. apply K in H as [A B]. apply (between j e _ closing); auto using O_epoch. Qed.

(** A replica changes its count. If it has confirmed, it gets only records that another member has. *)
Lemma open_holding s k m : senders_ok s -> open s ->
  (In k (members closing) -> is_member s k -> holds s k <= m /\
     (epoch s k = closing -> exists j, In j (members closing) /\ is_member s j /\ m <= holds s j)) ->
  open (holding s k m).
Proof.
  intros K O G. constructor; [apply O|..].
  - intros j e c H M. pose proof (O_gossip _ O _ _ _ H M). pose proof (sender_is_member _ _ _ _ K O H M) as J.
    at_replica j k; auto. apply G in J; auto. lia.
  - intros n A. assert (B : forall j, In j (members closing) -> is_member s j -> holds s j <= n).
    { apply O. intros j M. destruct (A j M) as [H|H]; [left|now right]. intros J. specialize (H J).
      at_replica j k; auto. apply G in J; auto. lia. }
    intros j M J. destruct (A j M) as [H|(c & H & _)]; auto. apply K in H as [H _]. pose proof (O_epoch _ O j).
    at_replica j k; auto. destruct (proj2 (G M J)) as (i & Mi & Ji & L); [lia|]. specialize (B i Mi Ji). lia.
Qed.

Lemma step_open s s' : senders_ok s -> open s -> last s = None -> step s s' ->
  match last s' with None => open s' | Some n => closed s' n end.
Proof.
  intros K O N [|k n M|k M|k j e n m H L J|i l _ Mi Ei F A|k e L G]; cbn [holding last]; rewrite ?N.
  - apply open_holding; auto. intros M. now elim (proj1 for_good closing).
  - now apply open_holding.
  - constructor; [apply O|..]; simpl.
    + intros j e c [[= <- <- <-]|H]; [auto|now apply (O_gossip _ O j e)].
    + intros n A. apply O. intros j Mj. destruct (A j Mj) as [H|(c & [[= <- _ <-]|H] & L)]; [now left..|right; eauto].
  - apply open_holding; auto. intros _ _. split; [lia|]. intros E. specialize (J eq_refl).
    pose proof (K _ _ _ H) as [B _]. pose proof (O_epoch _ O j). rewrite Nat.max_r, E in J by lia.
    exists j. splits; eauto using sender_is_member. pose proof (O_gossip _ O _ _ _ H J). lia.
  - assert (C : forall j, In j (members closing) -> exists c, In (j, closing, c) (gossip s) /\ c <= holds s i).
    { intros j M. rewrite Forall_forall in F. destruct (F j (A j M)) as (e & c & H & E & L). rewrite E in H; eauto. }
    pose proof (O_bound _ O (holds s i) (fun j M => or_intror (C j M))) as B. constructor; simpl.
    + intros k M. destruct (C k M) as (c & H & _). now apply K in H.
    + intros j e c e' H L1 L2 M. destruct (K _ _ _ H) as [X Y]. pose proof (O_epoch _ O j).
      assert (Mj : In j (members closing)) by (apply (between j e _ e'); auto; lia).
      eapply Nat.le_trans; [eapply O_gossip|apply B]; eauto using sender_is_member.
    + intros k L M. apply B; auto. pose proof (O_epoch _ O k). now replace closing with (epoch s k) by lia.
  - assert (E : e <= closing) by (destruct (le_lt_dec e closing) as [|X]; [|destruct (G X) as (n & Y & _)]; congruence).
    constructor; [intros j; at_replica j k; auto using O_epoch|apply O|]. intros n A j M J.
    destruct (A j M) as [H|(c & H & _)]; auto. apply (O_bound _ O); eauto using sender_is_member.
    intros i Mi. destruct (A i Mi) as [X|X]; [left|now right]. intros Ji. apply X. at_replica i k; auto.
    apply (between k (epoch s k) _ closing); auto; lia.
Qed.

Lemma member_has_entered s n k e : closed s n -> closing <= e -> In k (members e) -> is_member s k ->
  closing <= epoch s k.
Proof.
  intros C L M J. destruct (le_lt_dec closing (epoch s k)); auto.
  apply (C_epoch _ _ C), (between k (epoch s k) _ e); auto. lia.
Qed.

Lemma step_closed s s' n : closed s n -> last s = Some n -> step s s' -> last s' = Some n /\ closed s' n.
Proof.
  intros C N [|k m M|k M|k j e c m H L J|i l X|k e L G]; try congruence; (split; [exact N|]); constructor; try apply C.
  - intros k L M. at_replica k lost; [now elim (proj1 for_good _ L)|now apply C].
  - intros j L J. at_replica j k; [easy|now apply C].
  - intros j e c e' [[= <- <- <-]|H] L1 L2 J; [|eapply C_gossip; eauto]. apply C; eauto using member_has_entered.
  - intros i E M. at_replica i k; [|now apply C]. pose proof (C_gossip _ _ C _ _ _ (Nat.max e (epoch s k)) H) as B.
    enough (c <= n) by lia. apply B; auto; lia.
  - intros j M. apply (C_epoch _ _ C) in M. at_replica j k; lia.
  - intros j E M. at_replica j k; [|now apply C]. destruct (in_dec Nat.eq_dec k (members (epoch s k))) as [J|J].
    + apply C; eauto using member_has_entered.
    + destruct G as (m & X & Y); [|replace n with m by congruence; auto].
      destruct (Nat.eq_dec e closing) as [->|]; [apply (C_epoch _ _ C) in M|]; lia.
Qed.

Lemma reachable_inv s : reachable protocol members lost closing s ->
  senders_ok s /\ match last s with None => open s | Some n => closed s n end.
Proof.
  induction 1 as [|s s' _ [K I] S]; [split; [easy|constructor; simpl; intros; easy || lia]|].
  split; [eauto using step_senders|]. destruct (last s) as [n|] eqn:E; [|now apply (step_open s)].
  now destruct (step_closed _ _ _ I E S) as [-> C].
Qed.
End Confirming.

Theorem last_claim_holds members lost closing : last_claim protocol members lost closing.
Proof.
  intros G s n R E k e L M J. destruct (reachable_inv _ _ _ G s R) as [_ C]. rewrite E in C.
  apply C; eauto using member_has_entered.
Qed.

Section Raising.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** The part of [sound] that also holds while stable records wait. *)
Record unsettled (all : list record) (floor : vec) (s : replica) : Prop := {
  U_counts : forall r, In r (history s ++ blocked s) <-> In r all /\ counts (replica_ts s) r;
  U_covers : forall r, In r (history s) -> vle (r_ts r) (value_ts s);
  U_bounds : vle floor (value_ts s) /\ vle (value_ts s) (replica_ts s);
  U_least : forall v, vle floor v -> (forall r, In r (history s) -> vle (awaited r) v -> vle (r_ts r) v) ->
    vle (value_ts s) v;
  U_once : NoDup (history s ++ blocked s);
  U_order : causally_ordered all (history s);
  U_value : value s = replay [] initial_value (history s);
  U_table : forall r, In r all -> ~ In r (history s) -> (In (r_id r) (keys s) <-> In (r_id r) (map r_id (history s)));
  U_log : incl (applied s) (history s) /\ forall r, In r (history s) -> In r (applied s) \/ counts (discarded s) r }.

Lemma covered_received all floor s r : well_made all -> unsettled all floor s -> In r all ->
  vle (r_ts r) (value_ts s) -> In r (history s) \/ In r (blocked s).
Proof.
  intros M U H V. apply in_app_or, U. split; [exact H|]. apply covers_counts; [now apply M|].
  apply (vle_trans _ _ _ _ V), U.
Qed.

Lemma unsettled_next all floor s r rest : well_made all -> unsettled all floor s -> is_next s r rest ->
  unsettled all floor (execute s r rest).
Proof.
  intros M U Next. pose proof Next as (Pm & Stable & _). destruct (U_bounds _ _ _ U) as [Floor Behind].
  assert (Same : Permutation (history s ++ blocked s) ((history s ++ [r]) ++ rest)) by now rewrite Pm, <- app_assoc.
  destruct (proj1 (U_counts _ _ _ U r)) as [Hr Counted]; [rewrite Pm; apply in_elt|].
  assert (New : ~ In r (history s)).
  { pose proof (U_once _ _ _ U) as N. rewrite Pm in N. apply NoDup_remove_2 in N. auto using in_or_app. }
  constructor; cbn [execute history blocked replica_ts value_ts value applied discarded].
  - intros x. rewrite <- Same. apply U.
  - intros x [H|[<-|[]]]%in_app_or; [|apply vle_vmax_r]. apply (vle_trans _ _ _ _ (U_covers _ _ _ U x H)), vle_vmax_l.
  - split; [apply (vle_trans _ _ _ _ Floor), vle_vmax_l|]. apply vmax_lub; [exact Behind|].
    apply ts_covered; [exact (vle_trans _ _ _ _ Stable Behind)|exact Counted].
  - intros v F C. assert (V : vle (value_ts s) v) by (apply (U_least _ _ _ U); auto using in_or_app).
    apply vmax_lub; [exact V|]. apply C; [apply in_elt|exact (vle_trans _ _ _ _ Stable V)].
  - rewrite <- Same. apply U.
  - intros l1 x l2 [[<- <-]|[l E]]%snoc_split; [|exact (U_order _ _ _ U _ _ _ E)]. intros d Hd Before.
    destruct (next_is_first s r rest d) as [V Unblocked]; auto using (proj1 M).
    now destruct (covered_received _ _ _ _ M U Hd V).
  - rewrite replay_snoc, <- (U_value _ _ _ U), app_nil_r. fold (keys s).
    now rewrite (has_id_ext _ _ _ (U_table _ _ _ U r Hr New)).
  - intros x Hx N. rewrite keys_execute, map_app, in_app_iff, (U_table _ _ _ U x Hx) by auto using in_or_app.
    simpl. tauto.
  - destruct (U_log _ _ _ U) as [A B]. split; intros x; rewrite in_app_iff; simpl; [specialize (A x)|specialize (B x)];
      tauto.
Qed.

Lemma stable_is_sound all floor s : well_made all -> unsettled all floor s -> sound all floor (apply_stable s).
Proof.
  intros M U. apply (stable_ind (unsettled all floor)) in U; [|intros; now apply unsettled_next].
  constructor; try apply U; [|apply stable_settled]. intros r. split.
  - intros H. split; [apply (U_counts _ _ _ U), in_or_app; now left|now apply U].
  - intros [H V]. destruct (covered_received _ _ _ _ M U H V) as [|B]; [assumption|].
    destruct (stable_settled s r B). apply (vle_trans _ _ _ _ (awaited_ts r (proj1 M r H)) V).
Qed.

(** A replica stays sound if records that it does not hold are lost. *)
Theorem loss_is_sound (all : list record) (survives : record -> bool) floor (s : replica) :
  well_made all -> sound all floor s -> (forall r, In r (history s ++ blocked s) -> survives r = true) ->
  well_made (filter survives all) /\ sound (filter survives all) floor s.
Proof.
  intros M S K. assert (F : forall r, In r (filter survives all) -> In r all) by apply incl_filter.
  split; [split; intros; apply M; auto|]. constructor; try apply S.
  - intros r. rewrite filter_In. pose proof (counts_received _ _ _ S r). specialize (K r). tauto.
  - intros r. rewrite filter_In. pose proof (covers_applied _ _ _ S r). specialize (K r).
    rewrite in_app_iff in K. tauto.
  - intros l1 r l2 E d H. eapply (in_causal_order _ _ _ S); eauto.
  - intros r H. apply S; auto.
Qed.

Theorem gap_claim_holds : gap_claim (@close Op Val P).
Proof.
  intros all floor s o n top M S Ho L Gap. unfold close.
  destruct (Nat.eqb_spec (get (replica_ts s) o) n) as [E|N]; [|exists floor, []; now rewrite app_nil_r].
  destruct (in_bounds _ _ _ S) as [B1 B2]. pose proof (B1 o Ho). pose proof (B2 o Ho).
  assert (Up : forall v, get v o <= top -> vle v (vset width v o top)).
  { intros v V j Hj. rewrite get_vset by assumption. destruct (Nat.eqb_spec j o) as [->|]; lia. }
  assert (Both : forall u v, vle u v -> vle (vset width u o top) (vset width v o top)).
  { intros u v V j Hj. rewrite !get_vset by assumption. destruct (j =? o); auto. }
  assert (U : unsettled all (vset width floor o top) (raised s o top)).
  { constructor; try exact (in_causal_order _ _ _ S); try apply S; cbn [raised replica_ts value_ts blocked history].
    - intros r. rewrite (counts_received _ _ _ S). unfold counts.
      split; intros [Hr Q]; split; auto; specialize (Gap r Hr); rewrite get_vset in * by (now apply M);
        destruct (Nat.eqb_spec (r_origin r) o) as [X|]; auto; rewrite X in *; lia.
    - intros r [_ V]%(covers_applied _ _ _ S). apply (vle_trans _ _ _ _ V), Up. lia.
    - auto.
    - intros v F C j Hj. pose proof (F j Hj) as Q. rewrite get_vset in * by assumption. destruct (j =? o); auto.
      apply (is_least _ _ _ S); auto. eapply vle_trans; [apply Up; lia|exact F]. }
  apply (stable_is_sound _ _ _ M) in U. destruct (stable_history (raised s o top)) as (ran & History & _).
  exists (vset width floor o top), ran. destruct (in_bounds _ _ _ U) as [X Y]. rewrite stable_replica_ts in *.
  splits; auto. intros _. splits; auto. specialize (X o Ho). specialize (Y o Ho). cbn [raised replica_ts] in Y.
  rewrite get_vset_eq in X, Y by assumption. lia.
Qed.
End Raising.
