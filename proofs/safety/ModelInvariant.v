(** The whole invariant of [Model], and the proof that each step keeps it.

    [Good] joins the invariants of [Members], [Gaps] and [Everywhere]. For a step that changes one replica, those files
    reduce the proof to three facts: the step has the effects in [Acts], new records have a [Source], and the replica's
    new state is [Valid]. This file shows them for each step.
    [i] is the replica that takes the step, [n] is its state, and [g] is its configuration. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant ReplicaFacts Execution Logs.
From Chinwag Require Import ConfigurationFacts Model Members Gaps Everywhere.

Lemma same_name_spec p q : same_name p q = true <-> p = q.
Proof. destruct p, q. unfold same_name. rewrite andb_true_iff, !Nat.eqb_eq. cbn [fst snd]. intuition congruence. Qed.

Section ModelInvariant.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).
Notation durable := (@durable Op Val).
Notation model := (@model Op Val).

Lemma replace_same (y : model) i d : replace y i d i = d.
Proof. unfold replace. now rewrite (proj2 (same_name_spec i i)). Qed.
Lemma replace_other (y : model) i d p : p <> i -> replace y i d p = now y p.
Proof. unfold replace. rewrite <- same_name_spec. now destruct (same_name p i). Qed.
(** Proves a fact about the new state of each replica from the facts about [i] and about the others. *)
Lemma replace_cases (y : model) i d (Q : name -> durable -> Prop) :
  Q i d -> (forall p, Q p (now y p)) -> forall p, Q p (replace y i d p).
Proof. intros Own Others p. destruct (name_dec p i) as [->|]; [rewrite replace_same|rewrite replace_other]; auto. Qed.

Lemma stamp_seq (s : replica) k b u : k < width -> r_seq (stamp s k b u) = S (get (replica_ts s) k).
Proof. apply get_vset_eq. Qed.
Lemma stamp_wf (s : replica) k b u : k < members_max -> get (u_prev u) k <= get (replica_ts s) k ->
  well_formed (stamp s k b u).
Proof.
  intros L Prev. assert (k < width) by (unfold width; lia). unfold well_formed. rewrite stamp_seq by assumption.
  cbn [stamp r_origin r_prev r_ts]. splits; [assumption| |lia]. intros j J. rewrite !get_vset by assumption.
  destruct (Nat.eqb_spec j k) as [->|]; [lia|]. destruct (Nat.eqb_spec j sequencer) as [->|]; lia.
Qed.

Lemma shared_cons (l : list record) r : Shared l -> fresh l r ->
  (r_origin r = sequencer -> r_seq r = S (get (r_prev r) sequencer)) ->
  (forall x, In x l -> r_id x = r_id r -> r_origin x <> sequencer /\ r_origin r <> sequencer) -> Shared (r :: l).
Proof.
  intros Sh [Wf Above] Next Causal. constructor.
  - intros x [<-|]; [exact Wf|now apply Sh].
  - intros x [<-|]; [exact Next|now apply Sh].
  - intros x z [<-|X] [<-|Z] O N;
      [reflexivity|specialize (Above z Z)|specialize (Above x X)|now apply (G_number l)]; lia.
  - intros x z [<-|X] [<-|Z] O N; [reflexivity|now destruct (Causal z)|now destruct (Causal x)|now apply (G_outcome l)].
Qed.

Variable plan : nat -> configuration.

Record Good (y : model) : Prop := {
  good_shared : Shared (all y);
  good_members : Membership plan y;
  good_inherited : Inherited plan y;
  good_fenced : Fenced plan y;
  good_survivors : Survivors plan y;
  good_numbers : forall p r, In (p, r) (made y) -> Numbered plan y p r;
  good_now : forall p, own_name (now y p) = p /\ Valid plan y (config (now y p)) (now y p);
  good_posts : forall p m, In (p, m) (posts y) -> own_name m = p /\ started m = true /\ Valid plan y (config m) m /\
    Knows y p (S (epoch (config m))) (replica_ts m) (replica_ts m) }.

Lemma valid_receive (y : model) g (s : replica) r : Membership plan y -> Shared (all y) -> Valid plan y g s ->
  In r (all y) -> r_seq r = S (get (replica_ts s) (r_origin r)) -> Valid plan y g (receive s r).
Proof.
  intros Mem Sh [X Config O V Gaps Vacant Rows] H Next. pose proof (receive_grows _ _ Next). constructor; auto.
  - now apply own_receive.
  - eapply everywhere_le; eauto using vle_refl.
  - intros k K%Vacant. eapply everywhere_le; eauto using vle_refl.
  - intros p L. eapply row_le; eauto using vle_refl.
Qed.

Section Step.
Variables (y : model) (i : name).
Hypothesis Inv : Good y.
Notation n := (now y i).
Notation g := (config (now y i)).
Let Mem := good_members _ Inv.
Let Sh := good_shared _ Inv.
Let Wf := G_wf _ Sh.
Let Name : own_name n = i := proj1 (good_now _ Inv i).
Let Val_n : Valid plan y g n := proj2 (good_now _ Inv i).
Let Config : g = plan (epoch g) := V_config _ _ _ _ Val_n.
Let Epoch : epoch g <= latest y := V_epoch _ _ _ _ Val_n.
Let Own_n : Own (all y) g n := V_own _ _ _ _ Val_n.
Let Every : Everywhere plan y (epoch g) (everywhere n) (replica_ts n) := V_everywhere _ _ _ _ Val_n.
Let Rows := V_rows _ _ _ _ Val_n.
Let Vacant := V_vacant _ _ _ _ Val_n.
Let Passed := V_gaps _ _ _ _ Val_n.

Lemma held_counted p : Counted (all y) (all_gaps y) (held y p).
Proof. destruct (good_now _ Inv p) as [_ [_ _ [X] _ Gaps]]. eapply counted_incl, X; auto using incl_refl. Qed.
Lemma post_valid p m : In (p, m) (posts y) -> Valid plan y (config m) m.
Proof. now intros M%(good_posts _ Inv). Qed.
Lemma voter_listed : is_voter n = true -> started n = true /\ lists (plan (epoch g)) i.
Proof. unfold is_voter. now rewrite andb_true_iff, Name, <- Config. Qed.
Lemma held_cut p : vle (full_cut (plan (epoch_of y p))) (held y p).
Proof. destruct (good_now _ Inv p) as [_ [_ <- O]]. apply O. Qed.
Lemma post_bounds p m : In (p, m) (posts y) ->
  vle (full_cut (plan (epoch (config m)))) (replica_ts m) /\ vle (replica_ts m) (held y p).
Proof. intros (_ & _ & [_ <- O] & K & _)%(good_posts _ Inv). split; [apply O|exact K]. Qed.
Let Cuts p m Post := proj1 (post_bounds p m Post).
Lemma good_passed h s : Valid plan y h s -> has_passed (all_gaps y) s.
Proof. apply valid_passed; auto. apply Inv. Qed.
Lemma good_survives h s r : Valid plan y h s -> In r (history s) -> counts (everywhere s) r ->
  is_skipped (all_gaps y) r = false.
Proof. intros V. apply (valid_survives plan y Mem Cuts (good_numbers _ Inv) h); auto. apply V. Qed.

(** ** Steps that leave the configurations alone *)

(** Each entry of [v] is at most that of the replica timestamp of [p], or has a source. *)
Definition Sourced (p : name) (v : vec) : Prop := forall o, o < width -> has_started y p ->
  get v o <= get (held y p) o \/ Source plan y p o (get v o).
Lemma sourced_same p : Sourced p (held y p).
Proof. now left. Qed.
Lemma sourced_entry o k : (started n = true -> Source plan y i o k) -> Sourced i (vset width (held y i) o k).
Proof. intros From j J B. rewrite get_vset by exact J. destruct (Nat.eqb_spec j o) as [->|]; auto. Qed.

Lemma stays_valid y' h s : Acts plan y y' -> Shared (all y') -> Valid plan y h s -> Valid plan y' h s.
Proof. intros Act Sh' V. apply (valid_acts plan y); eauto using held_counted, good_survives. Qed.
Lemma good_acts y' : Acts plan y y' -> Shared (all y') -> (forall p, Sourced p (held y' p)) ->
  (forall p r, In (p, r) (made y') -> Numbered plan y p r) ->
  (forall p, own_name (now y' p) = p /\ Valid plan y' (config (now y' p)) (now y' p)) -> Good y'.
Proof.
  intros Act Sh' Sources Numbers Now. pose proof (membership_acts plan y Mem Wf y' Act) as Mem'.
  unfold Sourced in Sources. pose proof held_counted. pose proof held_cut. pose proof post_bounds.
  constructor; auto.
  - apply (inherited_acts plan y); auto; apply Inv.
  - apply (fenced_acts plan y); auto. apply Inv.
  - apply (survivors_acts plan y); auto. apply Inv.
  - intros p r M. apply (numbered_acts plan y); auto.
  - intros p m [M|(-> & B & _)]%(T_posts _ _ _ Act).
    + destruct (good_posts _ Inv p m M) as (? & ? & ? & ?). splits; auto using stays_valid.
      apply (knows_acts plan y); auto. now apply (M_posts _ _ Mem p m).
    + splits; [apply Now|now apply Act|apply Now|now apply (knows_self plan)].
Qed.

(** Replica [i] changes its state to [d], and makes no record. *)
Lemma good_becomes d : own_name d = i -> Valid plan y (config d) d -> Sourced i (replica_ts d) ->
  (started n = true -> Advances plan i n d) -> (started d = true -> started n = true \/ MayStart plan y i d) ->
  Good (becomes y i d).
Proof.
  intros Named V Sources Old New. assert (Act : Acts plan y (becomes y i d)).
  { constructor; cbn [becomes now all made posts latest offers]; auto using incl_refl;
      intros p; pattern p, (replace y i d p); apply replace_cases; auto using advances_refl; [apply V|apply Mem]. }
  apply good_acts; auto; [|apply Inv|]; intros p; cbn [becomes now]; pattern p, (replace y i d p); apply replace_cases;
    auto using sourced_same; (split; [auto; apply Inv|apply stays_valid; auto; apply Inv]).
Qed.
Lemma good_data s : Valid plan y g s -> vle (replica_ts n) (replica_ts s) -> Sourced i (replica_ts s) ->
  Good (becomes y i (with_data n s)).
Proof. intros V Grown Sources. apply good_becomes; auto. unfold Advances. auto 6. Qed.

(** Replica [i] makes the record [r], which is forced or causal. *)
Lemma good_adds r makers : fresh (all y) r -> Shared (r :: all y) -> r_seq r = S (get (replica_ts n) (r_origin r)) ->
  r_origin r = sequencer /\ makers = made y /\ is_current plan y i /\ is_live (plan (latest y)) (period_of r) = true \/
    makers = (i, r) :: made y /\ MayRecord plan y i r /\ Numbered plan y i r ->
  Good (adds y i r makers).
Proof.
  intros Fresh Sh' Next Kind. set (y' := adds y i r makers). set (d := with_data n (receive n r)).
  assert (Held : counts (held y' i) r).
  { cbn [y' adds now]. rewrite replace_same. apply Nat.eq_le_incl, eq_sym, get_vset_eq, Fresh. }
  assert (Act : Acts plan y y').
  { constructor; auto; cbn [y' adds all made posts].
    - destruct Kind as [(_ & -> & _)|(-> & _)]; auto using incl_refl, incl_tl.
    - apply (replace_cases y i d (fun _ d => epoch (config d) <= latest y)); apply Mem.
    - apply (replace_cases y i d (fun p d => has_started y p -> Advances plan p (now y p) d)); auto using advances_refl.
      intros B. unfold Advances. splits; auto. now apply receive_grows.
    - apply (replace_cases y i d (fun p d => started d = true -> has_started y p \/ MayStart plan y p d)); auto.
    - intros p x. destruct Kind as [(_ & -> & _)|(-> & ? & _)]; auto. intros [[= <- <-]|]; auto 6 using in_eq.
    - intros x [<-|]; auto. right. split; auto. exists i. destruct Kind as [|(-> & ? & _)]; [tauto|auto using in_eq]. }
  assert (Old : forall p, Valid plan y' (config (now y p)) (now y p)) by (intros p; apply stays_valid; auto; apply Inv).
  apply good_acts; auto.
  - apply (replace_cases y i d (fun p d => Sourced p (replica_ts d))); [|apply sourced_same].
    apply sourced_entry. intros _. apply own_record, not_true_is_false.
    destruct Kind as [(-> & _)|(_ & [_ L _ _ ->] & _)].
    + intros [L _]%is_unclosed_spec. unfold sequencer in L. lia.
    + now intros Lost%unclosed_unlisted.
  - intros p x. cbn [y' adds made]. destruct Kind as [(_ & -> & _)|(-> & _ & ?)]; [|intros [[= <- <-]|]; auto];
      now apply Inv.
  - apply (replace_cases y i d (fun p d => own_name d = p /\ Valid plan y' (config d) d));
      [|split; [apply Inv|apply Old]].
    split; auto. apply valid_receive; [now apply (membership_acts plan y)|auto|apply Old|now left|auto].
Qed.

Section Recording.
Variable u : @update Op.
Hypotheses (Voter : is_voter n = true) (Stays : leave_request n = None) (Open : is_closed n = false)
  (Room : length (sendable n) < log_max) (Unknown : is_known n (u_id u) = false)
  (Prev : get (u_prev u) (fst i) <= get (replica_ts n) (fst i))
  (Window : is_in_window g (fst i) (period (u_id u)) = true).
Let r := stamp n (fst i) (barrier n) u.
Let Listed := proj2 (voter_listed Voter).
Let Entry : fst i < width := le_S _ _ (listed_lt _ _ Listed).
Let Number : r_seq r = S (get (replica_ts n) (fst i)) := stamp_seq _ _ _ _ Entry.

(** The log has each own record after the cut that is not everywhere, because the own entry has no later gap. *)
Lemma stamp_numbered : Numbered plan y i r.
Proof.
  exists (epoch g), (everywhere n), (replica_ts n). rewrite Number, <- Config. splits; auto.
  - now rewrite Config.
  - now apply le_n_S, Own_n.
  - apply Nat.ltb_ge in Open. unfold me in Open. rewrite Name in Open.
    pose proof (O_discarded _ _ _ Own_n _ Entry) as Discarded. rewrite get_vmax in Discarded by exact Entry.
    pose proof (cut_full_cut g _ Entry).
    pose proof (log_bound _ _ _ _ (Nat.max (get (everywhere n) (fst i)) (get (full_cut g) (fst i))) Sh Own_n Entry).
    lia.
Qed.
(** A replica that does not know an update has no acknowledgement of it, because its window is live in its own epoch. *)
Lemma stamp_allowed : MayRecord plan y i r.
Proof.
  constructor; auto; [now apply voter_listed|now rewrite <- Config|now apply numbered_bounded, stamp_numbered|].
  intros b B Counts Kept. apply (unknown_unacknowledged _ _ _ _ Own_n Unknown); eauto using unskipped_incl.
  rewrite Config in Window |- *. apply (window_live plan y Mem i); auto.
Qed.
(** The record has the next number of its entry. If [i] is lost, then the next member's numbers come after its gap. *)
Lemma stamp_fresh : fresh (all y) r.
Proof.
  split; [now apply stamp_wf; [apply (listed_lt _ _ Listed)|]|]. intros x X Origin.
  change (r_origin r) with (fst i) in Origin.
  destruct (M_maker _ _ Mem x X) as (k & Made); [apply listed_lt in Listed as L; unfold sequencer; lia|].
  destruct (M_made _ _ Mem _ _ Made) as (_ & _ & Same & _),
    (good_numbers _ Inv k x Made) as (z & _ & _ & Z & Lk & _ & Above & _).
  assert (Order : (k = i \/ z <= epoch g) \/ k <> i /\ epoch g <= z) by (destruct (name_dec k i), (le_ge_dec z (epoch
    g)); auto).
  destruct Order as [Before|[Other After]].
  - pose proof (earlier_held plan y Mem Wf i k x z Listed (held_cut i) Made Origin Lk Before) as Held.
    unfold counts in Held. rewrite Origin in Held. lia.
  - assert (Counts : counts (full_cut (plan z)) r).
    { apply (stopped_counts plan y i), stamp_allowed. apply (has_left plan y Mem i (epoch g)); auto.
      apply (other_owner _ k); congruence. }
    unfold counts in Counts. rewrite <- Same, Origin in Above. change (r_origin r) with (fst i) in Counts. lia.
Qed.

Lemma good_records : (forall x, In x (all y) -> r_id x = u_id u -> r_origin x <> sequencer) ->
  Good (adds y i r ((i, r) :: made y)).
Proof.
  intros Causal. assert (r_origin r <> sequencer) by (apply listed_lt in Listed as L; unfold sequencer; cbn [r stamp
    r_origin]; lia).
  apply good_adds; auto using stamp_fresh, stamp_allowed, stamp_numbered.
  apply shared_cons; auto using stamp_fresh. contradiction.
Qed.
End Recording.

Lemma good_posts_state : is_voter n = true ->
  Good (mkmodel (now y) (all y) (made y) ((i, n) :: posts y) (latest y) (chosen y) (offers y)).
Proof.
  intros [B L]%voter_listed. set (y' := mkmodel _ _ _ _ _ _ _). assert (Act : Acts plan y y').
  { constructor; cbn [y' now all made posts]; auto using incl_refl, incl_tl, advances_refl; [apply Mem|].
    intros p m [[= <- <-]|]; auto. }
  apply good_acts; auto; [exact sourced_same|apply Inv|]. intros p. split; [|apply stays_valid; auto]; apply Inv.
Qed.

(** ** The new state of a replica is valid *)

Lemma valid_table h (s : replica) rows : Valid plan y h s ->
  (forall p, lists h p -> Row plan y p (epoch h) (nth (fst p) rows []) (replica_ts s)) ->
  (forall k, is_active h k = false -> Everywhere plan y (epoch h) (nth k rows []) (replica_ts s)) ->
  Valid plan y h (with_table s rows).
Proof. intros [] New Others. constructor; auto. now apply own_table. Qed.
Lemma valid_below h (s : replica) v : Valid plan y h s -> vle v (everywhere s) ->
  Everywhere plan y (epoch h) v (replica_ts s).
Proof. intros [_ _ _ V] L. eapply everywhere_le; eauto using vle_refl. Qed.
Lemma valid_row h (s : replica) p v : Valid plan y h s -> lists h p -> vle v (everywhere s) ->
  Row plan y p (epoch h) v (replica_ts s).
Proof. intros [X C _ V] L. apply everywhere_row; auto. now rewrite <- C. Qed.

Lemma valid_reset h (s : replica) rows : Valid plan y h s -> (forall k, vle (nth k rows []) (everywhere s)) ->
  Valid plan y h (with_table s rows).
Proof. intros V Below. apply valid_table; auto using valid_row, valid_below. Qed.

Lemma skip_grows a : get (replica_ts n) (gap_origin a) = gap_last a -> In a (all_gaps y) ->
  vle (replica_ts n) (replica_ts (skip n a)).
Proof.
  intros Last (c & (_ & _ & End & _)%(closing_bounds plan y Mem))%(has_closing plan y Mem) o O.
  cbn [skip replica_ts]. rewrite get_vset by exact O. destruct (Nat.eqb_spec o (gap_origin a)) as [->|]; lia.
Qed.
Lemma valid_passes a : get (replica_ts n) (gap_origin a) = gap_last a -> In a (all_gaps y) -> Valid plan y g (skip n a).
Proof.
  intros Last A. pose proof (skip_grows a Last A).
  destruct (has_closing plan y Mem a A) as (c & (O & _ & End & _)%(closing_bounds plan y Mem)). constructor; auto.
  - apply own_skip; auto. lia.
  - eapply everywhere_le; eauto using vle_refl.
  - intros b [|[<-|[]]]%in_app_or; auto.
  - intros k K%Vacant. eapply everywhere_le; eauto using vle_refl.
  - intros p L. eapply row_le; eauto using vle_refl.
Qed.

Lemma valid_applies : Valid plan y g (apply_stable n).
Proof.
  constructor; unfold row; rewrite ?stable_everywhere, ?stable_replica_ts, ?stable_table, ?stable_gaps; auto.
  now apply own_stable.
Qed.

Lemma valid_learns p m rows : heard y n p m -> lists g p -> epoch (config m) <= epoch g ->
  rows = [] \/ epoch (config m) = epoch g /\ (rows = table m \/ rows = poll_table m) ->
  Valid plan y g (merge_table n (fst p) (replica_ts m) rows).
Proof.
  intros [Post Held] Lp Older Relayed. destruct (good_posts _ Inv p m Post) as (_ & _ & Vm & K).
  assert (Table : exists s, Valid plan y g (with_table s rows) /\ vle (replica_ts s) (replica_ts n)).
  { destruct Relayed as [->|[Same Relayed]];
      [exists n; split; [apply valid_reset; auto; intros []; apply vle_nil|apply vle_refl]|].
    rewrite (V_config _ _ _ _ Vm), Same, <- Config in Vm. exists m. split; auto.
    destruct Relayed as [-> | ->]; [apply valid_table; auto; apply Vm|]. apply valid_reset; auto. intros k.
    unfold poll_table. rewrite nth_tabulate. destruct (_ <? _); [destruct (_ =? 0)|]; auto using vle_refl, vle_nil. }
  destruct Table as (s & [_ _ _ _ _ Others Members] & Below).
  apply valid_table; auto; intros k Lk; rewrite nth_tabulate.
  - rewrite (proj2 (Nat.ltb_lt _ _) (listed_lt _ _ Lk)).
    apply row_max; auto; [|eapply row_le; [..|apply Members, Lk| | |]; auto using vle_refl].
    destruct (Nat.eqb_spec (fst k) (fst p)) as [->%(listed_unique g)|]; auto. apply row_max; auto.
    unfold Row. rewrite (P_started _ _ _ _ (M_posts _ _ Mem p m Post)). eapply knows_le; eauto using vle_refl. lia.
  - destruct (_ <? _); [|apply valid_below; auto using vle_nil].
    destruct (Nat.eqb_spec k (fst p)) as [->|]; [apply listed_active in Lp; congruence|].
    apply everywhere_max; auto. eapply everywhere_le; [..|apply Others, Lk| | |]; auto using vle_refl.
Qed.

Lemma valid_discards upto : vle upto (replica_ts n) ->
  (forall p, lists g p -> p = i /\ started n = true \/ vle upto (row n (fst p))) ->
  (forall k, is_unclosed g k = true -> vle upto (row n k)) -> Valid plan y g (discard n upto).
Proof.
  intros Held Known Lost. assert (V : Everywhere plan y (epoch g) (vmax width (everywhere n) upto) (replica_ts n)).
  { apply everywhere_max, rows_everywhere; auto; [apply Inv|apply held_cut|..]; rewrite <- Config.
    - intros k K. eapply everywhere_le; [..|apply Vacant, unclosed_inactive, K| | |]; auto using vle_refl.
    - intros p L. destruct (Known p L) as [[-> B]|]; [|eapply row_le; eauto using vle_refl].
      unfold Row. rewrite B. eapply knows_le; eauto using knows_self, vle_refl. }
  constructor; auto. apply own_discard; auto. now apply (valid_acknowledged plan y Mem Sh Cuts (good_numbers _ Inv) g).
Qed.

Lemma valid_trims upto : vle upto (cut g) -> Valid plan y g (remove_records n upto).
Proof.
  intros Cut. constructor; auto. apply own_trim; auto.
  now apply (valid_acknowledged plan y Mem Sh Cuts (good_numbers _ Inv) g).
Qed.

Lemma valid_enters h (rows : list vec) : h = plan (epoch h) -> epoch g <= epoch h <= latest y ->
  vle (full_cut h) (replica_ts n) ->
  (forall k, nth k rows [] = [] \/ is_unchanged g h k = true /\ nth k rows [] = row n k) ->
  Valid plan y h (with_table (expire (is_live h) n) rows).
Proof.
  intros Planned X Cut Kept. pose proof (plan_continues plan y Mem _ _ X) as Later.
  rewrite <- Planned, <- Config in Later. destruct X as [X Last].
  assert (V : Everywhere plan y (epoch h) (everywhere n) (replica_ts n)).
  { eapply everywhere_le; eauto using vle_refl. }
  constructor; auto.
  - apply own_table, (own_expire _ g); auto; try apply Later. intros r. rewrite Planned. now apply Mem.
  - intros k K. unfold row. cbn [table with_table]. destruct (Kept k) as [->|[Same ->]];
      [eapply everywhere_le; eauto using vle_refl, vle_nil|].
    eapply everywhere_le; [..|apply Vacant| | |]; auto using vle_refl.
    unfold is_unchanged, keeps_member in Same. rewrite K in Same. now destruct (is_active g k).
  - intros p L. unfold row. cbn [table with_table]. destruct (Kept (fst p)) as [->|[Same%unchanged_listed ->]].
    + apply (everywhere_row plan y Mem Sh p _ (everywhere n)); auto using vle_nil. now rewrite <- Planned.
    + rewrite <- Same in L. eapply row_le; eauto using vle_refl.
Qed.

Lemma valid_installs p m : In (p, m) (posts y) -> vle (discarded n) (replica_ts m) ->
  vle (ends (gaps n)) (replica_ts m) -> Valid plan y (config m) (continue_as m n).
Proof.
  intros Vm%post_valid Covers Ends. pose proof Vm as [X Planned O V Gaps _ _].
  assert (V' : Everywhere plan y (epoch (config m)) (everywhere m) (vmax width (replica_ts m) (replica_ts n))).
  { eapply everywhere_le; eauto using vle_refl, vle_vmax_l. }
  constructor; auto.
  - apply (own_install _ g); auto. intros a A. apply (good_passed _ _ Vm). split; auto.
    apply (proj1 (ends_covered _ _) Ends a A), le_S, (X_gaps _ _ Own_n a A).
  - intros k _. eapply everywhere_le; eauto using vle_refl. destruct k; apply vle_nil.
  - intros k L. rewrite Planned in L.
    apply (everywhere_row plan y Mem Sh k _ (everywhere m)); auto. destruct (fst k); apply vle_nil.
Qed.

(** ** All steps *)

(** The invariant reads the offers only in [Membership], and the latest epoch elsewhere only as a bound. *)
Lemma good_agrees x new_chosen new_offers : latest y <= x ->
  let y' := mkmodel (now y) (all y) (made y) (posts y) x new_chosen new_offers in
  Membership plan y' -> Fenced plan y' /\ Survivors plan y' -> Good y'.
Proof.
  intros X y' Mem' []. assert (Gaps : incl (all_gaps y) (all_gaps y')).
  { intros a (z & ? & ?)%(in_all_gaps plan y Mem). apply (in_all_gaps plan y' Mem'). exists z. cbn [y' latest].
    split; auto. lia. }
  destruct (everywhere_later plan y y') as [Known Later]; auto.
  assert (Same : forall h s, Valid plan y h s -> Valid plan y' h s).
  { intros h s [? ? ? ? ? ? Members]. constructor; eauto using incl_tran; [cbn [y' latest]; lia|].
    intros p Row%Members. revert Row. unfold Row. cbn [y' now]. destruct (started _); auto. }
  constructor; auto.
  - intros z v p ? ? ?. now apply Known, (good_inherited _ Inv z).
  - intros p r (z & v & u & ? & ? & ?%Later & ?)%(good_numbers _ Inv). exists z, v, u. cbn [y' latest].
    splits; auto; lia.
  - intros p. split; [|apply Same]; apply Inv.
  - intros p m (? & ? & ? & ?)%(good_posts _ Inv). auto.
Qed.

Lemma good_step y' : model_step y i y' -> (forall x, x <= latest y' -> plan x = chosen y' x) -> Good y'.
Proof.
  pose proof (sourced_same i) as Unchanged. pose proof (vle_refl width (replica_ts n)) as Equal.
  destruct 1 as [u|r H Next From|a A Last| |Voter|p m rows|rows Below|upto|upto|h rows [Last Installed] X Cut Kept
    |p m B Post May|p m B Post|p m B L [Post Held] Same|c Voter Stays|v last|a moves Voter May
    |r Voter Last Origin Fresh Next Prev Live New|h j Offered Next Forced]; intros Plan.
  - now apply good_records.
  - apply good_data; [now apply valid_receive|now apply receive_grows|]. apply sourced_entry. intros _.
    destruct From as [->|(p & e & Shown & From)]; [|rewrite Config in From at 1; now apply (by_gossip _ _ _ _ _ p e r)].
    apply own_record. unfold is_unclosed. now rewrite Nat.ltb_irrefl.
  - apply good_data; [now apply valid_passes|now apply skip_grows|]. apply sourced_entry. eauto using by_gap.
  - apply good_data; rewrite ?stable_replica_ts; auto using valid_applies.
  - now apply good_posts_state.
  - apply good_data; auto using valid_learns.
  - apply good_data; auto using valid_reset.
  - apply good_data; auto using valid_discards.
  - apply good_data; auto using valid_trims.
  - assert (Planned : plan (epoch h) = h) by now rewrite Plan.
    apply good_becomes; auto; [now apply valid_enters|]. intros B. unfold Advances. splits; auto.
    intros c C. cbn [with_rows with_data with_configuration leave_request config]. rewrite C, B, Name, Planned.
    destruct (_ && _) eqn:Ends; auto. apply andb_true_iff in Ends as [? ?%Nat.ltb_lt]. auto.
  - apply andb_prop in May as [[[X%Nat.leb_le Covers%vleb_spec]%andb_prop Ends%vleb_spec]%andb_prop _].
    apply good_becomes; auto; [now apply (valid_installs p m)| |];
      [|intros _; unfold Advances; splits; auto; apply vle_vmax_r].
    intros o O _. cbn [data continue_as add_records replica_ts]. rewrite get_vmax by exact O.
    apply Nat.max_case; eauto using by_snapshot.
  - apply post_valid in Post. apply good_becomes; [exact Name| |intros o _; congruence|congruence|discriminate].
    apply (valid_reset (config m) m); auto. intros []; apply vle_nil.
  - apply good_becomes; auto; [congruence|]. intros _. right. split; [now rewrite Config in L|]. now exists p, m.
  - apply good_becomes; auto. intros B. unfold Advances. splits; auto. congruence.
  - apply good_becomes; auto. apply (advances_refl plan i n).
  - apply good_agrees; auto; [|split; [apply Inv|intros c b p []; apply (good_survivors _ Inv c); now constructor]].
    apply membership_offer; auto; [now apply voter_listed|apply Own_n|now intros p m []%post_valid|].
    intros p r M. now apply numbered_bounded, Inv.
  - destruct (voter_listed Voter) as [B L]. rewrite Config, Last in Live. rewrite Last in L.
    apply good_adds; auto; [|now rewrite Origin|left; now repeat split].
    apply shared_cons; auto. intros x X Same. elim New. rewrite <- Same. now apply in_map.
  - pose proof (Plan _ (le_n _)) as Planned. cbn [latest chosen] in Planned. rewrite Nat.eqb_refl in Planned. subst h.
    apply good_agrees; [auto|apply (membership_choose plan y Mem Wf j); auto; intros; symmetry; now apply Plan|].
    apply gaps_choose; auto using post_bounds; apply Inv.
Qed.
End Step.

(** ** The first state *)

Lemma good_first founders : plan 0 = founding founders -> Good (first_model founders).
Proof.
  intros Plan. set (y := first_model founders).
  assert (Sh : Shared (all y)) by (constructor; contradiction).
  assert (Started : forall p, has_started y p <-> lists (plan 0) p) by now rewrite Plan.
  assert (Posts : forall p m, In (p, m) (posts y) -> m = now y p /\ has_started y p).
  { intros p m (k & [= <- <-] & A%in_members)%in_map_iff. split; auto. now apply listed_founding. }
  assert (K : forall p x u, Knows y p x [] u) by (unfold Knows; intros; splits; auto using vle_nil; contradiction).
  assert (Cut : vle (full_cut (plan 0)) []).
  { rewrite Plan. apply vmax_lub; [apply vle_nil|now apply ends_covered]. }
  assert (V : Everywhere plan y 0 [] []).
  { exists 0. splits; auto; [|apply Started]. destruct (unclosed _) as [|k] eqn:Lost; auto.
    pose proof (in_unclosed (plan 0) k) as E. rewrite Lost, Plan, unclosed_founding in E.
    now discriminate (proj1 E (in_eq _ _)). }
  assert (Rows : forall p k, row (now y p) k = []).
  { intros p k. unfold row. cbn [y first_model now new_node start disk with_data data table with_table].
    rewrite nth_tabulate. destruct (_ <? _); [now destruct (is_active _ _)|reflexivity]. }
  assert (Now : forall p, Valid plan y (config (now y p)) (now y p)).
  { intros p. constructor; auto; [now apply own_table, own_empty|intros a []|..]; intros k _; rewrite Rows; auto.
    unfold Row. destruct (started _); auto. }
  constructor; auto; try contradiction.
  - constructor; try contradiction; auto; change (latest y) with 0; try now rewrite Plan.
    + now intros x ->%Nat.le_0_r.
    + lia.
    + intros x z p q X L _ _ W. replace z with x by lia. apply is_live_spec. right. exists (fst p).
      split; [now apply listed_owns|]. apply orb_true_iff. now left.
    + intros p L%Started. eauto.
    + intros x ->%Nat.le_0_r. now rewrite Plan.
    + intros x z X. replace z with x by lia. split; [apply continues_refl|contradiction].
    + split; [|contradiction]. intros x p q ->%Nat.le_0_r _ _ _ W. apply orb_true_iff. now left.
    + intros r (_ & _ & ?) [[[] _]|C]. unfold counts in C. rewrite Plan, get_nil in C. lia.
    + intros p m [-> B]%Posts. constructor; auto; [now apply Started|contradiction|discriminate].
  - intros x v p _ L%Started Late. destruct (Late 0); auto using Nat.le_0_l.
  - intros o n Lost. change (latest y) with 0 in Lost. now rewrite Plan, unclosed_founding in Lost.
  - now intros c a p [X%Nat.nlt_0_r].
  - intros p m [-> B]%Posts. splits; auto.
Qed.
End ModelInvariant.
