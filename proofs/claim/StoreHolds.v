(** Proves [store_claim]. No record of a history has seen a later one ([last_unseen]). So a new record or timestamp
    changes nothing that earlier updates and tombstones have done. From this, two inductions show that the value is the
    [meaning] of the history, and that it is what [visible] shows. The order of a history affects only the order of its
    meaning, which [shown] sorts. Below, [h] is a history, [r] its last record, and [x] an item of the update [c]. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import FrontEnd SessionClaim SessionHolds.
From Chinwag Require Import Timestamp Replica Node Claim ClaimHolds ReplicaInvariant ReplicaFacts Execution Convergence
  Model ModelInvariant ModelHolds Batches Invariant Stability Order Refinement Safety Services StoreClaim.

Lemma existsb_same {A} (f g : A -> bool) l l' :
  (forall x, In x l <-> In x l') -> (forall x, In x l -> f x = g x) -> existsb f l = existsb g l'.
Proof.
  intros Same Equal. apply eq_true_iff_eq. rewrite !existsb_exists.
  split; intros (x & Hx & Holds); exists x; [rewrite <- Same, <- Equal|apply Same in Hx; rewrite Equal]; auto.
Qed.
Lemma flat_map_same {A B} (f g : A -> list B) l : (forall x, In x l -> f x = g x) -> flat_map f l = flat_map g l.
Proof. intros Equal. rewrite !flat_map_concat_map. f_equal. now apply map_ext_in. Qed.
Lemma flat_map_twice {A B C} (f : A -> list B) (g : B -> list C) l :
  flat_map g (flat_map f l) = flat_map (fun x => flat_map g (f x)) l.
Proof. induction l; cbn; auto. now rewrite flat_map_app, IHl. Qed.
Lemma map_as_flat {A B} (f : A -> B) l : map f l = flat_map (fun x => [f x]) l.
Proof. induction l; cbn; congruence. Qed.
Lemma filter_as_flat {A} (f : A -> bool) l : filter f l = flat_map (fun x => if f x then [x] else []) l.
Proof. induction l as [|a l IH]; cbn; auto. rewrite IH. now destruct (f a). Qed.

(** ** Sorting gives the same list for each order of the updates *)

Lemma at_most_flip u : forall v, u <> v -> is_at_most v u = negb (is_at_most u v).
Proof.
  induction u as [|a u IH]; intros [|b v] Differ; try easy. cbn [is_at_most]. rewrite (Nat.eqb_sym b a).
  destruct (Nat.eqb_spec a b); [apply IH; congruence|]. destruct (Nat.ltb_spec a b), (Nat.ltb_spec b a); auto; lia.
Qed.

Lemma at_most_trans u : forall v w, is_at_most u v = true -> is_at_most v w = true -> is_at_most u w = true.
Proof.
  induction u as [|a u IH]; intros [|b v] [|c w]; try easy. cbn [is_at_most].
  destruct (Nat.eqb_spec a b), (Nat.eqb_spec b c), (Nat.eqb_spec a c); rewrite ?Nat.ltb_lt; try lia. apply IH.
Qed.

Lemma inserts_commute f x y l : f x <> f y -> insert_by f x (insert_by f y l) = insert_by f y (insert_by f x l).
Proof.
  intros Flip%at_most_flip. induction l as [|z l IH]; cbn; [rewrite Flip; now destruct (is_at_most (f x) (f y))|].
  pose proof (at_most_trans (f x) (f y) (f z)) as Xyz. pose proof (at_most_trans (f y) (f x) (f z)) as Yxz.
  destruct (is_at_most (f x) (f z)) eqn:Xz, (is_at_most (f y) (f z)) eqn:Yz; cbn; rewrite ?Xz, ?Yz, ?Flip, ?IH;
    destruct (is_at_most (f x) (f y)); cbn in *; intuition congruence.
Qed.

Lemma blocks_commute f a b l : (forall x y, In x a -> In y b -> f x <> f y) ->
  fold_right (insert_by f) (fold_right (insert_by f) l b) a = fold_right (insert_by f) (fold_right (insert_by f) l a) b.
Proof.
  induction a as [|x a IH]; cbn; intros Differ; auto. rewrite IH by auto. clear IH.
  induction b as [|y b IH]; cbn in *; auto. rewrite inserts_commute, IH; auto.
Qed.

(** Entries of different updates differ in rank, and those of one update keep their order. *)
Lemma sort_permuted {A} (block : request_id * A -> list entry) l l' :
  (forall u e, In e (block u) -> author e = fst u) ->
  Permutation l l' -> NoDup (map fst l) -> sort_by rank (flat_map block l) = sort_by rank (flat_map block l').
Proof.
  intros Author. unfold sort_by. induction 1 as [|u l l' _ IH|u v l|l l' l'' First IH _ IH']; cbn [flat_map map]; auto.
  - intros [_ Distinct]%NoDup_cons_iff. now rewrite !fold_right_app, IH.
  - intros [Differ _]%NoDup_cons_iff. rewrite !fold_right_app. apply blocks_commute.
    intros x y Hx%Author Hy%Author [=]. apply Differ. left. destruct (author x), (author y). cbn in *. congruence.
  - intros Distinct. rewrite IH, IH'; auto. now rewrite <- First.
Qed.

Section StoreHolds.
Variables M limit : nat.
Local Instance its : Params op (list entry) := store M limit.
Notation record := (@record op).
Notation R := (S M).

(** The histories that the protocol produces. The last clause says that a fold has one record. *)
Record is_history (h : list record) : Prop := {
  H_regular : regular its h;
  H_distinct : NoDup h;
  H_causal : is_causal h h;
  H_folds : forall r r', In r h -> In r' h -> is_fold (r_op r) = true -> r_id r = r_id r' -> r = r' }.

Lemma history_before h r : is_history (h ++ [r]) -> is_history h.
Proof.
  intros [[Wf Once] Distinct%NoDup_remove_1 Causal Folds]. rewrite app_nil_r in Distinct.
  split; [split|..]; auto 6 using in_or_app.
  intros l1 x l2 -> d Hd. apply (Causal l1 x (l2 ++ [r])); [now rewrite <- app_assoc|auto using in_or_app].
Qed.

Lemma last_unseen h r u t : is_history (h ++ [r]) -> In u (h ++ [r]) -> vle R t (r_prev u) ->
  vleb R (r_ts r) t = false.
Proof.
  intros [[Wf _] Distinct%NoDup_remove_2 Causal _] Hu Below. apply vleb_false. intros Seen.
  pose proof (vle_trans _ _ _ _ Seen Below) as Before. apply in_app_or in Hu as [(l1 & l2 & ->)%in_split|[<-|[]]].
  - apply Distinct. rewrite app_nil_r. apply in_or_app. left.
    apply (Causal l1 u (l2 ++ [r])); auto using in_elt. now rewrite <- app_assoc.
  - destruct (Wf r (in_elt _ _ _)) as (Origin & _ & Later). specialize (Before _ Origin). unfold r_seq in Later. lia.
Qed.

(** ** An operation asks only about timestamps within its dependencies *)

Definition agree_within (prev : vec) (seen seen' : vec -> bool) : Prop := forall t, vle R t prev -> seen t = seen' t.

Lemma removes_within o prev seen seen' x : agree_within prev seen seen' ->
  removes M o prev seen x = removes M o prev seen' x.
Proof.
  intros Agree. destruct o as [? [t|]| | | | |]; cbn [removes narrowed];
    rewrite ?Agree; auto using vle_refl, vle_vmin_l.
Qed.

Lemma fate_within h h' seen seen' c x : (forall r, In r h <-> In r h') -> folds h = folds h' ->
  (forall u, In u h -> agree_within (r_prev u) seen seen') -> fate M h seen c x = fate M h' seen' c x.
Proof.
  intros Same Folds Agree. unfold fate. rewrite <- Folds.
  erewrite existsb_same; [|exact Same|intros u Hu; now apply removes_within, Agree]. destruct (existsb _ _); auto.
  assert (Within : incl (folds h) h) by apply incl_filter. clear Folds. generalize Plain.
  induction (folds h) as [|u l IH]; intros s; cbn; auto. apply incl_cons_inv in Within as [Hu Within].
  rewrite <- IH by assumption. f_equal. destruct (r_op u); cbn [refold]; rewrite ?(Agree u Hu); auto using vle_vmin_l.
Qed.

Lemma never_seen o prev x : removes M o prev (fun _ => false) x = false.
Proof. destruct o; cbn; auto using andb_false_r. Qed.

Lemma fate_unseen h c x : fate M h (fun _ => false) c x = Plain.
Proof.
  unfold fate. destruct (existsb _ _) eqn:E; [apply existsb_exists in E as (u & _ & E); now rewrite never_seen in E|].
  induction (folds h) as [|u l IH]; cbn; auto. replace (refold _ _ _ _ _ _ _) with Plain; auto.
  destruct (r_op u); cbn [refold]; auto. rewrite andb_false_r. now destruct (_ && _).
Qed.

Lemma refold_gone o prev seen c x : refold M o prev seen c x Gone = Gone.
Proof. destruct o; cbn [refold]; auto. now destruct (same_bytes _ _ && _). Qed.

Lemma stamps_snoc h (r : record) c :
  stamps_in (h ++ [r]) c = stamps_in h c ++ if same_id c (r_id r) then [r_ts r] else [].
Proof. unfold stamps_in. rewrite filter_app, map_app. cbn. now destruct (same_id _ _). Qed.

Lemma covered_snoc h r u l : is_history (h ++ [r]) -> In u (h ++ [r]) ->
  agree_within (r_prev u) (covered M (l ++ [r_ts r])) (covered M l).
Proof.
  intros History Hu t Below. unfold covered. rewrite existsb_app. cbn [existsb].
  rewrite (last_unseen h r u t) by assumption. apply orb_false_r.
Qed.

(** ** The value is the meaning of the history *)

Lemma fate_snoc h r c x : is_history (h ++ [r]) -> let seen := covered M (stamps_in h c) in
  fate M (h ++ [r]) (covered M (stamps_in (h ++ [r]) c)) c x =
  if removes M (r_op r) (r_prev r) seen x then Gone else refold M (r_op r) (r_prev r) seen c x (fate M h seen c x).
Proof.
  intros History seen. rewrite (fate_within _ (h ++ [r]) _ seen); try easy.
  - unfold fate, folds. rewrite existsb_app, filter_app, fold_left_app. cbn. rewrite orb_false_r.
    destruct (removes _ (r_op r) _ _ _); [now rewrite orb_true_r|]. rewrite orb_false_r.
    destruct (existsb _ _); [now rewrite refold_gone|].
    destruct (r_op r) eqn:E; cbn [is_fold fold_left]; now rewrite ?E.
  - intros u Hu. rewrite stamps_snoc. destruct (same_id _ _); [now apply (covered_snoc h)|now rewrite app_nil_r].
Qed.

Lemma firsts_snoc (h : list record) r : forall seen,
  firsts seen (h ++ [r]) = firsts seen h ++ if has_id (r_id r) (map r_id h ++ seen) then [] else [r].
Proof.
  induction h as [|a h IH]; intros seen; cbn [firsts app map]; [now destruct (has_id _ _)|].
  destruct (has_id (r_id a) seen) eqn:E; rewrite IH; [apply has_id_spec in E|cbn [app]; f_equal]; f_equal;
    match goal with |- (if ?a then _ else _) = (if ?b then _ else _) => replace a with b; auto end;
    apply eq_true_iff_eq; rewrite !has_id_spec; cbn; rewrite !in_app_iff; cbn; intuition congruence.
Qed.

Lemma items_known h c x : In (c, x) (items M h) -> has_id c (map r_id h) = true.
Proof.
  intros (u & (r & <- & Hr%firsts_incl)%in_map_iff & (y & [= <- _] & _)%in_map_iff)%in_flat_map.
  now apply has_id_spec, in_map.
Qed.

Theorem result_means h : is_history h -> result h = meaning M h.
Proof.
  induction h as [|r h IH] using rev_ind; intros History; [reflexivity|]. unfold result in *.
  rewrite replay_snoc, IH, app_nil_r by eauto using history_before. unfold meaning at 2, items, writes.
  rewrite firsts_snoc, app_nil_r. destruct (has_id (r_id r) (map r_id h)) eqn:Known;
    cbn [apply merge_duplicate its store].
  - (* A further record is no fold, and removes only what the first record of its update has removed. *)
    apply has_id_spec, in_map_iff in Known as (d & Id & Hd).
    pose proof History as [[_ Once] Distinct%NoDup_remove_2 _ Folds].
    destruct (Once d r) as [Op Prev]; auto using in_or_app, in_elt.
    assert (NoFold : is_fold (r_op r) = false).
    { apply not_true_is_false. intros IsFold. apply Distinct. rewrite (Folds r d); auto using in_or_app, in_elt. }
    unfold stamp_again, meaning. rewrite app_nil_r, map_as_flat, flat_map_twice.
    apply flat_map_same. intros [c x] _.
    rewrite fate_snoc, stamps_snoc by assumption. set (seen := covered M (stamps_in h c)).
    replace (if removes _ _ _ _ _ then _ else _) with (fate M h seen c x).
    + unfold stamped. destruct (fate _ _ _ _ _); cbn; destruct (same_id c (r_id r)); now rewrite ?app_nil_r.
    + destruct (removes _ _ _ _ _) eqn:Removes; [|now destruct (r_op r)]. unfold fate.
      rewrite (proj2 (existsb_exists _ _)); auto. exists d. now rewrite Op, Prev.
  - rewrite map_app, !flat_map_app. unfold apply_op, meaning. f_equal.
    + rewrite flat_map_twice. apply flat_map_same. intros [c x] Hc%items_known.
      rewrite fate_snoc, stamps_snoc by assumption. destruct (same_id c (r_id r)) eqn:E.
      { apply same_id_spec in E. congruence. }
      rewrite app_nil_r. unfold is_removed_by, refolded.
      destruct (fate M h _ c x); cbn -[removes refold]; rewrite ?app_nil_r, ?refold_gone;
        now destruct (removes _ _ _ _ _).
    + (* Nobody has seen the new items. *)
      cbn. rewrite app_nil_r, (map_as_flat (pair _)), flat_map_twice. unfold new_entries. rewrite map_as_flat.
      apply flat_map_same. intros x _. cbn [flat_map].
      assert (Stamps : stamps_in (h ++ [r]) (r_id r) = [] ++ [r_ts r]).
      { rewrite stamps_snoc, same_id_refl. f_equal. clear -Known. unfold has_id, stamps_in in *.
        induction h as [|a h IH]; cbn in *; auto. destruct (same_id _ _); [easy|auto]. }
      rewrite Stamps, (fate_within _ (h ++ [r]) _ (fun _ => false)), fate_unseen; try easy.
      intros u. now apply (covered_snoc h r u []).
Qed.

(** ** Tombstones hide what a removal would have freed *)

Lemma can_be_stored h : exists s, can_store M h s.
Proof.
  induction h as [|r h [s Stores]] using rev_ind; [eauto using at_first|].
  destruct (has_id (r_id r) (map r_id h)) eqn:Known; eauto using applies, merges.
Qed.

Lemma tombstones_known h s d : can_store M h s -> In d (tombstones s) -> exists u, In u h /\ snd d = r_prev u.
Proof.
  induction 1 as [|h s r _ IH|h s r _ IH| |h v l1 d' l2 _ IH]; cbn in *; try easy.
  - intros [<-|(u & ? & ?)%IH]; eauto 6 using in_elt, in_or_app.
  - intros (u & ? & ?)%IH. eauto using in_or_app.
  - intros Hd. apply IH. rewrite in_app_iff in *. cbn. tauto.
Qed.

Lemma hides_no_more h r l c x ts s s' : is_history (h ++ [r]) ->
  (forall d, In d l -> exists u, In u (h ++ [r]) /\ snd d = r_prev u) ->
  is_hidden M l (store_entry c x (ts ++ [r_ts r]) s) = is_hidden M l (store_entry c x ts s').
Proof.
  intros History Known. apply existsb_same; [easy|]. intros d (u & Hu & ->)%Known.
  now apply removes_within, (covered_snoc h).
Qed.

Theorem visible_is_result h s : can_store M h s -> is_history h -> visible M s = result h.
Proof.
  induction 1 as [|h s r Stores IH Known|h s r Stores IH Known|h l1 e l2 l _ IH Hidden|h v l1 d l2 _ IH Useless];
    intros History; [reflexivity|..].
  1, 2: unfold result in *; rewrite replay_snoc, app_nil_r, Known, <- IH by eauto using history_before;
    cbn [apply merge_duplicate its store]; unfold visible, apply_op, stamp_again; cbn [entries tombstones];
    assert (Old : forall d, In d (tombstones s) -> exists u, In u (h ++ [r]) /\ snd d = r_prev u)
      by (intros d (u & ? & ?)%(tombstones_known h s d Stores); eauto using in_or_app).
  - rewrite filter_app. f_equal.
    + rewrite !filter_as_flat, !flat_map_twice. apply flat_map_same. intros [c x ts st] _.
      unfold refolded, unless_gone, is_hidden, is_removed_by. cbn -[removes refold].
      destruct (existsb _ (tombstones s)) eqn:Hidden; cbn -[removes refold];
        destruct (refold _ _ _ _ _ _ _); cbn -[removes refold]; rewrite ?Hidden, ?orb_true_r; auto;
        now destruct (removes _ (r_op r) _ _ _).
    + unfold new_entries. induction (written M _ _) as [|x l IHl]; cbn [map filter]; auto. rewrite IHl.
      rewrite (hides_no_more h r _ _ x [] Plain Plain); [|assumption|intros d [<-|]; eauto using in_elt].
      destruct (is_hidden _ _ _) eqn:E; auto. apply existsb_exists in E as (d & _ & E).
      unfold is_removed_by in E. cbn in E. now rewrite never_seen in E.
  - rewrite !filter_as_flat, !map_as_flat, !flat_map_twice. apply flat_map_same. intros [c x ts st] _.
    unfold stamped. cbn [flat_map author item_of stamps status_of]. destruct (same_id c (r_id r)) eqn:E;
      rewrite ?(hides_no_more h r _ c x ts st st) by assumption; destruct (is_hidden _ _ _); cbn; now rewrite ?E.
  - rewrite <- IH by assumption. unfold visible. cbn -[is_hidden]. rewrite !filter_app. cbn [filter].
    now rewrite Hidden.
  - rewrite <- IH by assumption. apply filter_ext_in. intros e He. specialize (Useless e He).
    unfold is_hidden in *. cbn [tombstones] in *. rewrite !existsb_app in *. cbn [existsb] in *.
    destruct (is_removed_by M (fst d) (snd d) e); cbn [orb]; auto. now rewrite Useless, orb_true_r.
Qed.

(** ** The meaning does not depend on the order *)

Lemma updates_included (h h' : list record) : regular its h -> (forall r, In r h <-> In r h') ->
  incl (writes M h) (writes M h').
Proof.
  intros [_ Once] Same p (r & <- & Hr%firsts_incl)%in_map_iff.
  destruct (firsts_complete h' [] r (proj1 (Same r) Hr)) as [[]|(d & Id & Hd)%in_map_iff].
  apply in_map_iff. exists d. split; auto. apply firsts_incl, Same in Hd. destruct (Once d r); congruence.
Qed.

Theorem meanings_agree h h' : is_history h -> is_history h' -> (forall r, In r h <-> In r h') -> folds h = folds h' ->
  shown (meaning M h) = shown (meaning M h').
Proof.
  intros [Regular _ _ _] [Regular' _ _ _] Same Folds.
  assert (Distinct : forall l, NoDup (map fst (writes M l))).
  { intros l. unfold writes. rewrite map_map. apply firsts_nodup. }
  assert (Writes : Permutation (writes M h) (writes M h')).
  { apply NoDup_Permutation; eauto using NoDup_map_inv.
    split; apply updates_included; auto. intros r. now rewrite Same. }
  unfold shown, meaning, items. rewrite !map_as_flat, !flat_map_twice, (sort_permuted _ _ (writes M h')); auto.
  2:{ intros u e (p & (x & <- & _)%in_map_iff & He)%in_flat_map.
      destruct (fate _ _ _ _ _); cbn in He; intuition now subst. }
  f_equal. apply flat_map_same. intros u _. apply flat_map_same. intros [c x] _.
  rewrite (fate_within h h' _ (covered M (stamps_in h' c))); auto; [now destruct (fate _ _ _ _ _)|].
  intros _ _ t _. apply existsb_same; auto. intros s. unfold stamps_in. rewrite !in_map_iff.
  split; intros (d & ? & Hd); exists d; rewrite filter_In in *; now rewrite Same in *.
Qed.

(** ** From the claim of the protocol *)

Context {F : Forcing op (list entry)}.
Hypothesis folds_are_forced : forall f, is_forced (Fold f) = true.

Section World.
Variable w : @world op (list entry).
Hypothesis Reachable : reachable w.
Let Safe := safety claim_holds w Reachable.

Lemma fold_is_forced i r : In r (history (nodes w i)) -> is_fold (r_op r) = true -> r_origin r = sequencer.
Proof.
  intros Hr IsFold. destruct (safe_record w Safe i r (or_introl Hr)) as [(u & _ & _ & Stems)|(_ & ? & _)]; auto.
  destruct (is_forced (u_op u)) eqn:Forced; [easy|]. destruct Stems as (_ & _ & Op). rewrite <- Op in Forced.
  destruct (r_op r); try easy. now rewrite folds_are_forced in Forced.
Qed.

Lemma replica_history i : is_history (history (nodes w i)).
Proof.
  destruct (history_is_regular its w i Reachable) as (_ & ? & ? & ?), (reachable_holds w Reachable) as (G & Invariant).
  split; auto. intros r r' Hr Hr' IsFold.
  apply (G_outcome _ (S_shared _ (holds_sound G w Invariant))); eauto using fold_is_forced;
    apply (has_iff G w i _ Invariant); now left.
Qed.

Lemma replica_means i s : can_store M (history (nodes w i)) s ->
  visible M s = value (nodes w i) /\ visible M s = meaning M (history (nodes w i)).
Proof.
  pose proof (replica_history i) as History. intros ->%visible_is_result; auto.
  split; [symmetry; apply (safe_value w Safe)|now apply result_means].
Qed.

(** The earlier record [d] was in the leader's value when it proposed [r], or belongs to the same proposal. *)
Lemma forced_sees_earlier i d r : In d (forced (history (nodes w i))) -> In r (forced (history (nodes w i))) ->
  r_seq d < r_seq r -> within (r_ts d) (r_prev r).
Proof.
  destruct (reachable_holds w Reachable) as (G & Invariant). intros Hd Hr Earlier k Hk.
  pose proof (forced_was_chosen w G Invariant) as WasChosen. pose proof (node_settled w G Invariant i) as Here.
  destruct (WasChosen _ r Here Hr) as (x & b & l & Chosen & InBatch).
  destruct (chosen_may_be_proposed G x _ Invariant Chosen) as (s & decided & (Leader & Applied & _) & ->).
  apply in_sequence in InBatch as (m & u & Range & _ & ->). rewrite placed_number in Earlier.
  assert (Number : In (r_seq d) (map r_seq (forced (history s) ++ sequence (value_ts s) (ordered s) decided))).
  { apply (in_map r_seq) in Hd. rewrite (forced_numbers w G Invariant _ Here), in_seq in Hd.
    rewrite map_app, sequence_numbers, (forced_numbers w G Invariant s Leader), in_app_iff, !in_seq. lia. }
  apply in_map_iff in Number as (e & Same & He%in_app_or). assert (e = d) as ->.
  { apply (one_record G _ _ Invariant); eauto. destruct He; [eauto|]. eexists x, b, _. eauto. }
  cbn [placed r_prev]. rewrite get_vset by assumption.
  destruct He as [[Old _]%filter_In|(n & v & _ & _ & ->)%in_sequence].
  - pose proof (X_covered _ _ (proj1 Leader) d Old k Hk). destruct (Nat.eqb_spec k sequencer) as [->|]; lia.
  - rewrite placed_number in Earlier. cbn [placed r_ts]. rewrite get_vset by assumption. destruct (k =? sequencer); lia.
Qed.

Lemma folds_of_forced i : folds (history (nodes w i)) = folds (forced (history (nodes w i))).
Proof.
  unfold folds, forced. rewrite !filter_as_flat, flat_map_twice. apply flat_map_same. intros r Hr.
  destruct (Nat.eqb_spec (r_origin r) sequencer) as [|Causal]; cbn; destruct (is_fold _) eqn:IsFold; auto.
  elim Causal. now apply (fold_is_forced i).
Qed.

Lemma replicas_agree i j : within (value_ts (nodes w i)) (value_ts (nodes w j)) ->
  within (value_ts (nodes w j)) (value_ts (nodes w i)) -> look_alike M w i j.
Proof.
  intros Below Above s s' [_ ->]%replica_means [_ ->]%replica_means.
  destruct (reachable_holds w Reachable) as (G & Invariant).
  pose proof (same_history w G Invariant i j Below Above) as Sub.
  pose proof (same_history w G Invariant j i Above Below) as Sup.
  apply meanings_agree; auto using replica_history; [split; auto|].
  rewrite (folds_of_forced i), (folds_of_forced j). f_equal.
  assert (Length : length (forced (history (nodes w i))) = length (forced (history (nodes w j)))).
  { apply Permutation_length, NoDup_Permutation; try apply NoDup_filter, H_distinct, replica_history.
    intros r. unfold forced. rewrite !filter_In. intuition. }
  destruct (safe_order w Safe i j) as ([|r l] & [E|E]); rewrite E in *; rewrite ?app_nil_r; auto;
    rewrite app_length in Length; cbn in Length; lia.
Qed.

Lemma stamps_of_entry i e : In e (value (nodes w i)) -> stamps e = stamps_in (history (nodes w i)) (author e).
Proof.
  destruct (can_be_stored (history (nodes w i))) as (s & [<- ->]%replica_means).
  intros ([c x] & _ & He)%in_flat_map. destruct (fate _ _ _ _ _); cbn in He; intuition now subst.
Qed.

Lemma stamps_agree i j e e' : within (value_ts (nodes w i)) (value_ts (nodes w j)) ->
  within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
  In e (value (nodes w i)) -> In e' (value (nodes w j)) -> author e = author e' -> incl (stamps e) (stamps e').
Proof.
  intros Below Above ->%stamps_of_entry ->%stamps_of_entry ->. destruct (reachable_holds w Reachable) as (G & Invariant).
  apply incl_map. intros r [Hr Same]%filter_In. apply filter_In. split; auto. now apply (same_history w G Invariant i j).
Qed.
End World.

Theorem store_holds : store_claim M limit.
Proof.
  split; [exact can_be_stored|intros; now apply replica_means|
    intros w i; intros; now apply (forced_sees_earlier w) with i|intros; now apply replicas_agree|
    intros w i j; intros; now apply (stamps_agree w) with i j|].
  intros run t0 Run Fair Quiet. destruct (convergence claim_holds run t0 Run Fair Quiet) as (t1 & Converged).
  exists t1. intros t i j Late Mi Mj.
  apply replicas_agree; [now apply run_reachable|now apply (Converged t Late)..].
Qed.

(** If all clients use the proved front end, then the members not only agree, but have applied every update. *)
Corollary store_converges_with_front_ends (run : nat -> @system op (list entry)) t0 :
  is_system_run handle_client run -> fair (clusters run) -> quiet (clusters run) t0 ->
  exists t1, forall t i j, t1 <= t -> let w := clusters run t in member w i -> member w j ->
    look_alike M w i j /\ forall r, recorded w r -> In r (history (nodes w i)).
Proof.
  intros Run Fair Quiet. destruct (session_convergence _ sessions_hold run t0 Run Fair Quiet) as (t1 & Later).
  exists t1. intros t i j [Converged Applied]%Later w Mi Mj. split; [|intros r; now apply Applied].
  apply replicas_agree; [now apply (session_cluster _ sessions_hold), run_possible|now apply Converged..].
Qed.
End StoreHolds.
