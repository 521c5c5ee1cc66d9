(** Small facts about the functions of [Replica], which hold in any state. [Execution] and [Logs] have those that need
    the invariant of a replica. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica ReplicaInvariant.

(** ** Lists and identifiers *)

Lemma nodup_app {A} (u v : list A) : NoDup (u ++ v) <-> NoDup u /\ NoDup v /\ forall x, In x u -> ~ In x v.
Proof.
  induction u as [|a u IH]; simpl; [intuition constructor|]. rewrite !NoDup_cons_iff, IH, in_app_iff.
  split; [intuition (subst; eauto)|intuition eauto].
Qed.

Lemma nth_map_seq {A} (f : nat -> A) n j d : j < n -> nth j (map f (seq 0 n)) d = f j.
Proof.
  intros H. rewrite nth_indep with (d' := f 0) by now rewrite map_length, seq_length. now rewrite map_nth, seq_nth.
Qed.

Lemma same_id_spec a b : same_id a b = true <-> a = b.
Proof.
  destruct a, b. unfold same_id. simpl. rewrite !andb_true_iff, !Nat.eqb_eq.
  split; [now intros [[-> ->] ->]|now intros [= -> -> ->]].
Qed.

Lemma same_id_refl c : same_id c c = true.
Proof. now apply same_id_spec. Qed.

Lemma has_id_spec c l : has_id c l = true <-> In c l.
Proof.
  unfold has_id. rewrite existsb_exists. split; [now intros (x & H & ->%same_id_spec)|eauto using same_id_refl].
Qed.

Lemma has_id_false c l : has_id c l = false <-> ~ In c l.
Proof. now rewrite <- has_id_spec, not_true_iff_false. Qed.

Lemma in_ids (c : request_id) l : In c l \/ ~ In c l.
Proof. rewrite <- has_id_spec. destruct (has_id c l); auto. Qed.

Lemma is_as_high_spec m n :
  is_as_high m n = true <-> client m = client n /\ period m = period n /\ serial n <= serial m.
Proof. unfold is_as_high. rewrite !andb_true_iff, !Nat.eqb_eq, Nat.leb_le. tauto. Qed.

Section ReplicaFacts.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** ** Timestamps *)

Lemma sequencer_lt : sequencer < width.
Proof. apply Nat.lt_succ_diag_r. Qed.

Lemma nth_tabulate {A} (f : nat -> A) j d : nth j (tabulate f) d = if j <? members_max then f j else d.
Proof.
  unfold tabulate. destruct (Nat.ltb_spec j members_max); [now apply nth_map_seq|].
  apply nth_overflow. now rewrite map_length, seq_length.
Qed.

(** The minimum of some rows is below each of them. *)
Lemma floor_le (rows : nat -> vec) l v : vle (fold_left (fun f k => vmin width f (rows k)) l v) v /\
  forall k, In k l -> vle (fold_left (fun f k => vmin width f (rows k)) l v) (rows k).
Proof.
  revert v. induction l as [|x l IH]; simpl; intros v; [split; [apply vle_refl|intros k []]|].
  destruct (IH (vmin width v (rows x))) as [A B]. split; [eauto using vle_trans, vle_vmin_l|].
  intros k [<-|Hk]; eauto using vle_trans, vle_vmin_r.
Qed.

Lemma is_counted_spec v (r : record) : is_counted v r = true <-> counts v r.
Proof. apply Nat.leb_le. Qed.

Lemma in_uncounted v l (r : record) : In r (uncounted v l) <-> In r l /\ ~ counts v r.
Proof. unfold uncounted. now rewrite filter_In, negb_true_iff, <- not_true_iff_false, is_counted_spec. Qed.

Lemma counts_dec v (r : record) : counts v r \/ ~ counts v r.
Proof. unfold counts. lia. Qed.

Lemma counts_le u v (r : record) : well_formed r -> vle u v -> counts u r -> counts v r.
Proof. intros [W _] H. specialize (H _ W). unfold counts. lia. Qed.

Lemma counts_max u v (r : record) : well_formed r -> counts (vmax width u v) r <-> counts u r \/ counts v r.
Proof. intros [W _]. unfold counts. rewrite get_vmax by assumption. lia. Qed.

Lemma counts_nil (r : record) : well_formed r -> ~ counts [] r.
Proof. intros (_ & _ & W). unfold counts. rewrite get_nil. lia. Qed.

Lemma covers_counts v (r : record) : well_formed r -> vle (r_ts r) v -> counts v r.
Proof. intros [W _] H. now apply H. Qed.

Lemma prev_awaited (r : record) : well_formed r -> vle (r_prev r) (awaited r).
Proof.
  intros (_ & W & _) k Hk. unfold awaited. rewrite get_vset by assumption.
  destruct (Nat.eqb_spec k (r_origin r)) as [->|]; auto.
Qed.

Lemma awaited_ts (r : record) : well_formed r -> vle (awaited r) (r_ts r).
Proof.
  intros (_ & W & _) k Hk. unfold awaited. rewrite get_vset by assumption.
  destruct (Nat.eqb_spec k (r_origin r)) as [->|]; auto.
Qed.

Lemma ts_covered v (r : record) : vle (awaited r) v -> counts v r -> vle (r_ts r) v.
Proof.
  intros A C k Hk. specialize (A k Hk). unfold awaited in A. rewrite get_vset in A by assumption.
  destruct (Nat.eqb_spec k (r_origin r)) as [E|]; [now rewrite E|exact A].
Qed.

(** ** Gaps, and the timestamps that pass them *)

Lemma is_skipped_spec l (r : record) :
  is_skipped l r = true <-> exists a, In a l /\ gap_origin a = r_origin r /\ gap_last a < r_seq r <= gap_end a.
Proof.
  unfold is_skipped. rewrite existsb_exists.
  split; intros (a & H); exists a; rewrite !andb_true_iff, Nat.eqb_eq, Nat.ltb_lt, Nat.leb_le in *; tauto.
Qed.

Lemma lies_in_spec l t : lies_in l t = true <-> exists a, In a l /\ gap_last a < get t (gap_origin a) < gap_end a.
Proof.
  unfold lies_in. rewrite existsb_exists. split; intros (a & H); exists a; now rewrite andb_true_iff, !Nat.ltb_lt in *.
Qed.

Lemma unskipped_incl l l' (r : record) : incl l l' -> is_skipped l' r = false -> is_skipped l r = false.
Proof. rewrite <- !not_true_iff_false, !is_skipped_spec. intros I N (a & H%I & E). eauto. Qed.

Lemma counted_incl (all more : list record) passed passed' v : incl all more -> incl passed passed' ->
  Counted all passed v -> Counted more passed' v.
Proof. intros I J C o n Ho Hn. destruct (C o n Ho Hn) as [(r & ? & ?)|(a & ? & ?)]; eauto. Qed.

Lemma fresh_skipped all passed v (r : record) : Counted all passed v -> fresh all r -> counts v r ->
  is_skipped passed r = true.
Proof.
  intros C [(W & _ & Pos) N] X. apply is_skipped_spec.
  destruct (C (r_origin r) (r_seq r) W) as [(x & Hx & O & E)|]; [unfold counts in X; lia|now destruct (N x)|assumption].
Qed.

Lemma generated_nil (l : list record) passed : generated l passed [].
Proof. intros k _. left. apply get_nil. Qed.

Lemma generated_incl (l l' : list record) passed passed' v : incl l l' -> incl passed passed' ->
  generated l passed v -> generated l' passed' v.
Proof. intros I J G k Hk. destruct (G k Hk) as [|[(r & ? & ?)|(a & ? & ?)]]; eauto 6. Qed.

Lemma generated_vmax (l : list record) passed u v : generated l passed u -> generated l passed v ->
  generated l passed (vmax width u v).
Proof.
  intros Gu Gv k Hk. rewrite get_vmax by assumption. destruct (Nat.max_dec (get u k) (get v k)) as [-> | ->].
  - destruct (Gu k Hk) as [|[(r & ? & ? & ?)|]]; auto. right. left. exists r. eauto using vle_trans, vle_vmax_l.
  - destruct (Gv k Hk) as [|[(r & ? & ? & ?)|]]; auto. right. left. exists r. eauto using vle_trans, vle_vmax_r.
Qed.

Lemma generated_bound (l : list record) passed v k n : k < width -> generated l passed v ->
  (forall r, In r l -> get (r_ts r) k <= n) -> (forall a, In a passed -> gap_origin a = k -> gap_end a <= n) ->
  get v k <= n.
Proof. intros Hk G B Ends. destruct (G k Hk) as [|[(r & H%B & _ & ?)|(a & H & E & <-)]]; auto; lia. Qed.

Lemma generated_ts l passed (r : record) : In r l -> generated l passed (r_ts r).
Proof. intros H k _. right. left. exists r. auto using vle_refl. Qed.

(** ** Sending and receiving records *)

Lemma receive_grows v (r : record) : r_seq r = S (get v (r_origin r)) -> vle v (vset width v (r_origin r) (r_seq r)).
Proof. intros E k Hk. rewrite get_vset by assumption. destruct (Nat.eqb_spec k (r_origin r)) as [->|]; lia. Qed.

Lemma next_records_cons v (r : record) l : next_records v (r :: l) =
  let rest := next_records (vset width v (r_origin r) (r_seq r)) l in
  if r_seq r =? S (get v (r_origin r)) then (fst rest, r :: snd rest) else next_records v l.
Proof. cbn [next_records]. now destruct (next_records (vset _ _ _ _) l). Qed.

Lemma next_records_grows (l : list record) v : vle v (fst (next_records v l)).
Proof.
  revert v. induction l as [|r l IH]; intros v; [apply vle_refl|]. rewrite next_records_cons.
  destruct (Nat.eqb_spec (r_seq r) (S (get v (r_origin r)))); cbn [fst]; eauto using vle_trans, receive_grows.
Qed.

(** The replica accepts the next record that it lacks, regardless of the rest of the message. *)
Lemma next_records_next (l : list record) r v : r_origin r < width -> In r l -> r_seq r <= S (get v (r_origin r)) ->
  counts (fst (next_records v l)) r.
Proof.
  intros W. revert v. induction l as [|a l IH]; intros v Hr Hv; [easy|]. rewrite next_records_cons.
  destruct (Nat.eqb_spec (r_seq a) (S (get v (r_origin a)))) as [E|E], Hr as [->|Hr]; cbn [fst]; auto.
  - eapply Nat.le_trans; [|now apply next_records_grows]. now rewrite get_vset_eq.
  - apply IH; auto. pose proof (receive_grows v a E _ W). lia.
  - eapply Nat.le_trans; [|now apply next_records_grows]. lia.
Qed.

Lemma add_records_nil (s : replica) : add_records s (replica_ts s) [] = s.
Proof. unfold add_records. rewrite app_nil_r. now destruct s. Qed.

Lemma add_records_cons (s : replica) v u r l : add_records s v (r :: l) = add_records (add_records s u [r]) v l.
Proof. unfold add_records. simpl. now rewrite <- app_assoc. Qed.

(** To add the result of [next_records] is to receive its records one by one. *)
Lemma next_records_ind (Q : replica -> Prop) l :
  (forall s r, Q s -> In r l -> r_seq r = S (get (replica_ts s) (r_origin r)) ->
    Q (add_records s (vset width (replica_ts s) (r_origin r) (r_seq r)) [r])) ->
  forall s, Q s -> Q (add_records s (fst (next_records (replica_ts s) l)) (snd (next_records (replica_ts s) l))).
Proof.
  induction l as [|r l IH]; intros Step s H; [simpl; now rewrite add_records_nil|]. rewrite next_records_cons.
  specialize (IH (fun s x H Hx => Step s x H (in_cons _ _ _ Hx))).
  destruct (Nat.eqb_spec (r_seq r) (S (get (replica_ts s) (r_origin r)))) as [E|]; [|auto].
  cbn [fst snd]. erewrite add_records_cons. exact (IH _ (Step s r H (in_eq _ _) E)).
Qed.

Lemma find_record_some o n l (r : record) : find_record o n l = Some r -> In r l /\ r_origin r = o /\ r_seq r = n.
Proof. intros H%find_some. now rewrite andb_true_iff, !Nat.eqb_eq in H. Qed.

Lemma in_sorted l (r : record) : In r (fold_right put_record [] l) -> In r l.
Proof.
  induction l as [|a l IH]; [easy|]. cbn [fold_right In]. enough (forall k, In r (put_record a k) -> a = r \/ In r k).
  { intros [|]%H; auto. }
  induction k as [|x k IHk]; cbn [put_record]; [|destruct (r_seq a <? r_seq x), (r_seq a =? r_seq x)]; simpl; tauto.
Qed.

Lemma sorted_numbers (l : list record) : incl (map r_seq l) (map r_seq (fold_right put_record [] l)).
Proof.
  intros n. induction l as [|a l IH]; [easy|]. cbn [fold_right map In].
  enough (forall k, r_seq a = n \/ In n (map r_seq k) -> In n (map r_seq (put_record a k))) by intuition.
  induction k as [|x k IHk]; cbn [put_record]; [|destruct (_ <? _), (Nat.eqb_spec (r_seq a) (r_seq x)) as [E|]];
    simpl; rewrite ?E; tauto.
Qed.

Lemma in_between known last l (r : record) : In r (between known last l) -> In r l /\ ~ counts known r /\ counts last r.
Proof.
  now intros (o & _ & [[[H K]%in_uncounted L%is_counted_spec]%filter_In _]%in_sorted%filter_In)%in_flat_map.
Qed.

Lemma between_has known last l (r : record) : In r l -> r_origin r < width -> ~ counts known r -> counts last r ->
  exists x, In x (between known last l) /\ r_origin x = r_origin r /\ r_seq x = r_seq r.
Proof.
  intros H W K L.
  set (same := filter (fun x => r_origin x =? r_origin r) (filter (is_counted last) (uncounted known l))).
  assert (Wanted : In r same) by (unfold same; now rewrite !filter_In, in_uncounted, is_counted_spec, Nat.eqb_eq).
  apply (in_map r_seq), sorted_numbers, in_map_iff in Wanted as (x & E & Hx). exists x. splits; [| |exact E].
  - apply in_flat_map. exists (r_origin r). split; [apply in_seq; lia|exact Hx].
  - now apply in_sorted, filter_In in Hx as [_ Hx%Nat.eqb_eq].
Qed.

(** ** Requests *)

(** The watermarks [marks] are at least as high as [n]. *)
Definition reaches (marks : list request_id) (n : request_id) : Prop := exists m, In m marks /\ is_as_high m n = true.

Lemma marks_reach (l : list record) n : forall marks, reaches marks n \/ In n (map watermark l) ->
  reaches (fold_left note_acknowledgement l marks) n.
Proof.
  induction l as [|r l IH]; intros marks H; [now destruct H|]. apply IH. unfold note_acknowledgement.
  destruct H as [(m & M & H)|[<-|H]]; [left|left|now right]; destruct (existsb _ marks) eqn:E.
  - now exists m.
  - destruct (is_as_high (watermark r) m) eqn:A.
    + exists (watermark r). split; [now left|]. rewrite is_as_high_spec in *. lia.
    + exists m. split; [right; apply filter_In; now rewrite A|exact H].
  - now apply existsb_exists in E.
  - exists (watermark r). split; [now left|now apply is_as_high_spec].
Qed.

Lemma marks_origin (l : list record) m : forall marks, In m (fold_left note_acknowledgement l marks) ->
  In m marks \/ In m (map watermark l).
Proof.
  induction l as [|r l IH]; intros marks; [now left|]. intros [H|H]%IH; [|now do 2 right].
  unfold note_acknowledgement in H. destruct (existsb _ marks); [now left|].
  destruct H as [H|[H _]%filter_In]; [now right; left|now left].
Qed.

Lemma is_finished_spec (s : replica) c :
  is_finished s c = true <-> exists m, In m (watermarks s) /\ client m = client c /\ serial c < serial m.
Proof.
  unfold is_finished. rewrite existsb_exists.
  split; intros (m & H); exists m; now rewrite andb_true_iff, Nat.eqb_eq, Nat.ltb_lt in *.
Qed.

(** The timestamps that [timestamp_of] merges. *)
Definition stamps (s : replica) (c : request_id) : list vec :=
  map r_ts (filter (fun r => same_id c (r_id r)) (blocked s))
  ++ map snd (filter (fun p => same_id c (fst p)) (executed s)).

Lemma in_stamps (s : replica) c t :
  In t (stamps s c) <-> (exists r, In r (blocked s) /\ r_id r = c /\ r_ts r = t) \/ In (c, t) (executed s).
Proof.
  unfold stamps. rewrite in_app_iff, !in_map_iff. split.
  - intros [(r & E & [H ->%same_id_spec]%filter_In)|([d u] & <- & [H ->%same_id_spec]%filter_In)]; eauto.
  - intros [(r & H & <- & E)|H]; [left; exists r|right; exists (c, t)]; rewrite filter_In; auto using same_id_refl.
Qed.

Lemma known_timestamp (s : replica) c : is_known s c = true -> is_finished s c = false ->
  exists t, timestamp_of s c = Some t.
Proof.
  unfold is_known, timestamp_of. fold (stamps s c). intros K E. rewrite E in K.
  assert (H : exists t, In t (stamps s c)).
  { apply orb_true_iff in K as [([d t] & <- & H)%has_id_spec%in_map_iff|(r & R & H)%has_id_spec%in_map_iff].
    - exists t. apply in_stamps. now right.
    - exists (r_ts r). apply in_stamps. eauto. }
  destruct (stamps s c); [now destruct H|eauto].
Qed.
End ReplicaFacts.
