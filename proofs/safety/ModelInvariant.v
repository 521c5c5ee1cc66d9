(** The whole invariant of [Model], and the proof that each step keeps it.

    [Good] joins the invariants of [Members] and [Everywhere]. For a step that changes one replica, those files reduce
    the proof to two facts: the step has the effects in [Acts], and the replica's new state is [Valid]. This file shows
    them for each step. [i] is the replica that takes the step, [n] is its state, and [g] is its configuration. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant ReplicaFacts Execution Logs.
From Chinwag Require Import ConfigurationFacts Model Members Everywhere.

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
  good_now : forall p, own_name (now y p) = p /\ Valid plan y (config (now y p)) (now y p);
  good_posts : forall p m, In (p, m) (posts y) -> own_name m = p /\ started m = true /\ Valid plan y (config m) m /\
    Knows y p (S (epoch (config m))) (replica_ts m) (replica_ts m) }.

Lemma valid_receive (y : model) g (s : replica) r : Membership plan y -> Shared (all y) -> Valid plan y g s ->
  In r (all y) -> r_seq r = S (get (replica_ts s) (r_origin r)) -> Valid plan y g (receive s r).
Proof.
  intros Mem Sh [X Config O V Rows] H Next. pose proof (receive_grows _ _ Next). constructor; auto.
  - now apply own_receive.
  - eapply everywhere_le; eauto using vle_refl.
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

Lemma held_counted p : Counted (all y) (held y p).
Proof. apply (V_own _ _ _ _ (proj2 (good_now _ Inv p))). Qed.
Lemma post_valid p m : In (p, m) (posts y) -> Valid plan y (config m) m.
Proof. now intros M%(good_posts _ Inv). Qed.
Lemma voter_listed : is_voter n = true -> started n = true /\ lists (plan (epoch g)) i.
Proof. unfold is_voter. now rewrite andb_true_iff, Name, <- Config. Qed.

(** ** Steps that leave the configurations alone *)

Lemma good_acts y' : Acts plan y y' -> Shared (all y') ->
  (forall p, own_name (now y' p) = p /\ Valid plan y' (config (now y' p)) (now y' p)) -> Good y'.
Proof.
  intros Act Sh' Now. pose proof (membership_acts plan y Mem Wf y' Act) as Mem'. pose proof held_counted.
  constructor; auto; [apply (inherited_acts plan y); auto; apply Inv|].
  intros p m [M|(-> & B & _)]%(T_posts _ _ _ Act).
  - destruct (good_posts _ Inv p m M) as (? & ? & ? & ?). splits; auto; [now apply (valid_acts plan y)|].
    apply (knows_acts plan y); auto. now apply (M_posts _ _ Mem p m).
  - splits; [apply Now|now apply Act|apply Now|now apply (knows_self plan)].
Qed.

(** Replica [i] changes its state to [d], and makes no record. *)
Lemma good_becomes d : own_name d = i -> Valid plan y (config d) d -> (started n = true -> Advances plan i n d) ->
  (started d = true -> started n = true \/ MayStart plan y i d) -> Good (becomes y i d).
Proof.
  intros Named V Old New. assert (Act : Acts plan y (becomes y i d)).
  { constructor; cbn [becomes now all made posts latest offers]; auto using incl_refl;
      intros p; pattern p, (replace y i d p); apply replace_cases; auto using advances_refl; [apply V|apply Mem]. }
  apply good_acts; auto. intros p. cbn [becomes now]. pattern p, (replace y i d p).
  apply replace_cases; (split; [auto; apply Inv|apply (valid_acts plan y); auto using held_counted; apply Inv]).
Qed.
Lemma good_data s : Valid plan y g s -> vle (replica_ts n) (replica_ts s) -> Good (becomes y i (with_data n s)).
Proof. intros V Grown. apply good_becomes; auto. unfold Advances. auto 6. Qed.

(** Replica [i] makes the record [r], which is forced or causal. *)
Lemma good_adds r makers : is_current plan y i -> fresh (all y) r -> Shared (r :: all y) ->
  r_seq r = S (get (replica_ts n) (r_origin r)) -> is_live (plan (latest y)) (period_of r) = true ->
  r_origin r = sequencer /\ makers = made y \/
    r_origin r = fst i /\ makers = (i, r) :: made y /\ MayRecord plan y i r ->
  Good (adds y i r makers).
Proof.
  intros Current Fresh Sh' Next Live Kind. set (y' := adds y i r makers). set (d := with_data n (receive n r)).
  assert (Held : counts (held y' i) r).
  { cbn [y' adds now]. rewrite replace_same. apply Nat.eq_le_incl, eq_sym, get_vset_eq, Fresh. }
  assert (Act : Acts plan y y').
  { constructor; auto; cbn [y' adds all made posts].
    - destruct Kind as [[_ ->]|(_ & -> & _)]; auto using incl_refl, incl_tl.
    - apply (replace_cases y i d (fun _ d => epoch (config d) <= latest y)); apply Mem.
    - apply (replace_cases y i d (fun p d => has_started y p -> Advances plan p (now y p) d)); auto using advances_refl.
      intros B. unfold Advances. splits; auto. now apply receive_grows.
    - apply (replace_cases y i d (fun p d => started d = true -> has_started y p \/ MayStart plan y p d)); auto.
    - intros p x. destruct Kind as [[_ ->]|(? & -> & ?)]; auto. intros [[= <- <-]|]; auto 6 using in_eq.
    - intros x [<-|]; auto. right. splits; auto. exists i. splits; auto.
      destruct Kind as [[]|(_ & -> & ?)]; [contradiction|auto using in_eq]. }
  assert (Old : forall p, Valid plan y' (config (now y p)) (now y p)).
  { intros p. apply (valid_acts plan y); auto using held_counted. apply Inv. }
  apply good_acts; auto. apply (replace_cases y i d (fun p d => own_name d = p /\ Valid plan y' (config d) d)).
  - split; auto. apply valid_receive; [now apply (membership_acts plan y)|auto|apply Old|now left|auto].
  - split; [apply Inv|apply Old].
Qed.

(** The record of a new causal update has the next number of its entry, even if earlier members had that entry. *)
Lemma stamp_fresh u : is_voter n = true -> leave_request n = None ->
  get (u_prev u) (fst i) <= get (replica_ts n) (fst i) -> fresh (all y) (stamp n (fst i) (barrier n) u).
Proof.
  intros [B L]%voter_listed Stays Prev. pose proof (listed_lt _ _ L). split; [now apply stamp_wf|].
  intros x X Origin. cbn [stamp r_origin] in Origin. rewrite stamp_seq, <- Origin by (unfold width; lia).
  apply le_n_S, (entry_held plan y Mem Wf i); auto using recorder_current. rewrite <- Config. apply Own_n.
Qed.

Lemma good_records u : is_voter n = true -> leave_request n = None -> is_known n (u_id u) = false ->
  get (u_prev u) (fst i) <= get (replica_ts n) (fst i) -> is_in_window g (fst i) (period (u_id u)) = true ->
  (forall r, In r (all y) -> r_id r = u_id u -> r_origin r <> sequencer) ->
  let r := stamp n (fst i) (barrier n) u in Good (adds y i r ((i, r) :: made y)).
Proof.
  intros Voter Stays Unknown Prev Window Causal r. pose proof (stamp_fresh u Voter Stays Prev) as Fresh.
  destruct (voter_listed Voter) as [B L]. rewrite Config in Window.
  assert (r_origin r <> sequencer) by (apply listed_lt in L; unfold sequencer; cbn [r stamp r_origin]; lia).
  pose proof (fun x => window_live plan y Mem i x _ B L Stays Window) as Live.
  apply good_adds; auto using recorder_current.
  - apply shared_cons; auto. contradiction.
  - apply stamp_seq, Fresh.
  - right. splits; auto. constructor; auto. apply (unknown_unacknowledged _ _ _ _ Own_n Unknown).
    rewrite Config. auto.
Qed.

Lemma good_posts_state : is_voter n = true ->
  Good (mkmodel (now y) (all y) (made y) ((i, n) :: posts y) (latest y) (chosen y) (offers y)).
Proof.
  intros [B L]%voter_listed. set (y' := mkmodel _ _ _ _ _ _ _). assert (Act : Acts plan y y').
  { constructor; cbn [y' now all made posts]; auto using incl_refl, incl_tl, advances_refl; [apply Mem|].
    intros p m [[= <- <-]|]; auto. }
  apply good_acts; auto. intros p. split; [apply Inv|]. apply (valid_acts plan y); auto using held_counted. apply Inv.
Qed.

(** ** The new state of a replica is valid *)

Lemma valid_table h (s : replica) rows : Valid plan y h s ->
  (forall p, lists h p -> Row plan y p (epoch h) (nth (fst p) rows []) (replica_ts s)) ->
  Valid plan y h (with_table s rows).
Proof. intros [] New. constructor; auto. now apply own_table. Qed.
Lemma valid_row h (s : replica) p v : Valid plan y h s -> lists h p -> vle v (everywhere s) ->
  Row plan y p (epoch h) v (replica_ts s).
Proof. intros [X C _ V _] L. apply everywhere_row; auto. now rewrite <- C. Qed.

Lemma valid_applies : Valid plan y g (apply_stable n).
Proof.
  constructor; unfold row; rewrite ?stable_everywhere, ?stable_replica_ts, ?stable_table; auto. now apply own_stable.
Qed.

Lemma valid_learns p m rows : heard y n p m -> lists g p -> epoch (config m) <= epoch g ->
  rows = [] \/ epoch (config m) = epoch g /\ (rows = table m \/ rows = poll_table m) ->
  Valid plan y g (merge_table n (fst p) (replica_ts m) rows).
Proof.
  intros [Post Held] Lp Older Relayed. destruct (good_posts _ Inv p m Post) as (_ & _ & Vm & K).
  apply valid_table; auto. intros k Lk. rewrite nth_tabulate, (proj2 (Nat.ltb_lt _ _) (listed_lt _ _ Lk)).
  apply row_max; auto.
  - destruct (Nat.eqb_spec (fst k) (fst p)) as [->%(listed_unique g)|]; auto. apply row_max; auto.
    unfold Row. rewrite (P_started _ _ _ _ (M_posts _ _ Mem p m Post)). eapply knows_le; eauto using vle_refl. lia.
  - destruct Relayed as [->|[Same Relayed]]; [destruct (fst k); apply valid_row; auto using vle_nil|].
    rewrite (V_config _ _ _ _ Vm), Same, <- Config in Vm.
    apply (row_le plan y Mem Sh k (epoch g) _ (nth (fst k) rows []) _ (replica_ts m)); auto using vle_refl.
    destruct Relayed as [-> | ->]; [now apply Vm|]. apply valid_row; auto.
    unfold poll_table. rewrite nth_tabulate. destruct (_ <? _); [destruct (_ =? 0)|]; auto using vle_refl, vle_nil.
Qed.

Lemma valid_discards upto : vle upto (replica_ts n) ->
  (forall p, lists g p -> p = i /\ started n = true \/ vle upto (row n (fst p))) -> Valid plan y g (discard n upto).
Proof.
  intros Held Known. assert (V : Everywhere plan y (epoch g) (vmax width (everywhere n) upto) (replica_ts n)).
  { apply everywhere_max, rows_everywhere; auto; [apply Inv|rewrite <- Config; apply Own_n|].
    rewrite <- Config. intros p L. destruct (Known p L) as [[-> B]|].
    - unfold Row. rewrite B. eapply knows_le; eauto using knows_self, vle_refl.
    - eapply row_le; eauto using vle_refl. }
  constructor; auto. apply own_discard; auto. now apply (everywhere_acknowledged plan y Mem Sh (epoch g)).
Qed.

Lemma valid_trims upto : vle upto (cut g) -> Valid plan y g (remove_records n upto).
Proof.
  intros Cut. constructor; auto. apply own_trim; auto. now apply (everywhere_acknowledged plan y Mem Sh (epoch g)).
Qed.

Lemma valid_enters h (rows : list vec) : h = plan (epoch h) -> epoch g <= epoch h <= latest y ->
  vle (cut h) (replica_ts n) ->
  (forall k, nth k rows [] = [] \/ is_unchanged g h k = true /\ nth k rows [] = row n k) ->
  Valid plan y h (with_table (expire (is_live h) n) rows).
Proof.
  intros Planned X Cut Kept. pose proof (plan_continues plan y Mem _ _ X) as Later.
  rewrite <- Planned, <- Config in Later. destruct X as [X Last].
  assert (V : Everywhere plan y (epoch h) (everywhere n) (replica_ts n)).
  { eapply everywhere_le; eauto using vle_refl. }
  constructor; auto.
  - apply own_table, (own_expire _ g); auto; try apply Later. intros r. rewrite Planned. now apply Mem.
  - intros p L. unfold row. cbn [table with_table]. destruct (Kept (fst p)) as [->|[Same%unchanged_listed ->]].
    + apply (everywhere_row plan y Mem Sh p _ (everywhere n)); auto using vle_nil. now rewrite <- Planned.
    + rewrite <- Same in L. eapply row_le; eauto using vle_refl.
Qed.

Lemma valid_installs p m : In (p, m) (posts y) -> vle (discarded n) (replica_ts m) ->
  Valid plan y (config m) (continue_as m n).
Proof.
  intros [X Planned O V _]%post_valid Covers.
  assert (V' : Everywhere plan y (epoch (config m)) (everywhere m) (vmax width (replica_ts m) (replica_ts n))).
  { eapply everywhere_le; eauto using vle_refl, vle_vmax_l. }
  constructor; auto; [now apply (own_install _ g)|]. intros k L. rewrite Planned in L.
  apply (everywhere_row plan y Mem Sh k _ (everywhere m)); auto. destruct (fst k); apply vle_nil.
Qed.

(** ** All steps *)

(** The invariant reads the offers only in [Membership], and the latest epoch elsewhere only as a bound. *)
Lemma good_agrees x new_chosen new_offers : latest y <= x ->
  let y' := mkmodel (now y) (all y) (made y) (posts y) x new_chosen new_offers in Membership plan y' -> Good y'.
Proof.
  intros X y' Mem'. assert (Same : forall h s, Valid plan y h s -> Valid plan y' h s).
  { intros h s []. constructor; auto. cbn [y' latest]. lia. }
  constructor; auto; [apply Inv| |].
  - intros p. split; [|apply Same]; apply Inv.
  - intros p m (? & ? & ? & ?)%(good_posts _ Inv). auto.
Qed.

Lemma good_step y' : model_step y i y' -> (forall x, x <= latest y' -> plan x = chosen y' x) -> Good y'.
Proof.
  destruct 1 as [u|r H Next| |Voter|p m rows|rows Below|upto|upto|h rows [Last Installed] X Cut Kept|p m B Post May
    |p m B Post|p m B L [Post Held] Same|c Voter Stays|v last|a moves Voter May
    |r Voter Last Origin Fresh Next Prev Live New|h j Offered Next Forced]; intros Plan.
  - now apply good_records.
  - apply good_data; [now apply valid_receive|now apply receive_grows].
  - apply good_data; [apply valid_applies|rewrite stable_replica_ts; apply vle_refl].
  - now apply good_posts_state.
  - apply good_data; [now apply valid_learns|apply vle_refl].
  - apply good_data; [apply valid_table; auto using valid_row|apply vle_refl].
  - apply good_data; [now apply valid_discards|apply vle_refl].
  - apply good_data; [now apply valid_trims|apply vle_refl].
  - assert (Planned : plan (epoch h) = h) by now rewrite Plan.
    apply good_becomes; auto; [now apply valid_enters|]. intros B. unfold Advances. splits; auto; [apply vle_refl|].
    intros c C. cbn [with_rows with_data with_configuration leave_request config]. rewrite C, B, Name, Planned.
    destruct (_ && _) eqn:Ends; auto. apply andb_true_iff in Ends as [? ?%Nat.ltb_lt]. auto.
  - apply andb_true_iff in May as [[X%Nat.leb_le Covers%vleb_spec]%andb_true_iff _].
    apply good_becomes; auto; [now apply (valid_installs p m)|]. intros _.
    unfold Advances. splits; auto. apply vle_vmax_r.
  - apply post_valid in Post. apply good_becomes; [exact Name| |congruence|discriminate].
    apply valid_table; auto. intros k L. destruct (fst k); apply (valid_row (config m) m); auto using vle_nil.
  - apply good_becomes; auto; [congruence|]. intros _. right. split; [now rewrite Config in L|]. now exists p, m.
  - apply good_becomes; auto. intros B. unfold Advances. splits; auto; [apply vle_refl|congruence].
  - apply good_becomes; auto. apply (advances_refl plan i n).
  - apply good_agrees, membership_offer; auto; [apply Own_n|]. now intros p m []%post_valid.
  - destruct (voter_listed Voter) as [B L]. rewrite Config, Last in Live. rewrite Last in L.
    apply good_adds; auto; [now split| |now rewrite Origin].
    apply shared_cons; auto. intros x X Same. elim New. rewrite <- Same. now apply in_map.
  - specialize (Plan _ (le_n _)). cbn [latest chosen] in Plan. rewrite Nat.eqb_refl in Plan. subst h.
    apply good_agrees, (membership_choose plan y Mem Wf j); auto.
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
  assert (V : Everywhere plan y 0 [] []).
  { exists 0. splits; auto; [rewrite Plan; apply vle_nil|apply Started]. }
  assert (Now : forall p, Valid plan y (config (now y p)) (now y p)).
  { intros p. constructor; auto; [now apply own_table, own_empty|]. intros k _.
    replace (row (now y p) (fst k)) with (@nil nat); [unfold Row; destruct (started _); auto|].
    unfold row. cbn [y first_model now new_node start disk with_data data table with_table].
    rewrite nth_tabulate. destruct (_ <? _); [now destruct (is_active _ _)|reflexivity]. }
  constructor; auto.
  - constructor; try contradiction; auto; change (latest y) with 0.
    + intros p L%Started. eauto.
    + intros x ->%Nat.le_0_r. now rewrite Plan.
    + intros x z X. replace z with x by lia. split; [apply continues_refl|contradiction].
    + split; [|contradiction]. intros x p q ->%Nat.le_0_r _ _ _ W. apply orb_true_iff. now left.
    + intros p m [-> B]%Posts. constructor; auto; [now apply Started|contradiction|discriminate].
  - intros x v p _ L%Started Late. destruct (Late 0); auto using Nat.le_0_l.
  - intros p m [-> B]%Posts. splits; auto.
Qed.
End ModelInvariant.
