(** Each change of the data of a replica keeps its invariant [Own], and so do the new records of other replicas.

    The main difficulty is that a replica forgets identifiers. It would apply an update twice if another record of the
    update arrived afterwards. So each lemma that forgets identifiers has the premise that the replica has all their
    records, and [own_later] has the premise that nobody makes a further one. [ModelHolds] proves these premises.

    In the proofs, [G] stands for [Shared], [O] for [Own], and [X] for [Executes]. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration ReplicaInvariant ReplicaFacts Execution
  ConfigurationFacts.

Section Logs.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).

(** ** Consequences of the invariant *)

(** If a request of a live period is unknown to a replica, then none of its records acknowledges the request. *)
Lemma unknown_unacknowledged all g (s : replica) c : Own all g s -> is_known s c = false ->
  is_live g (period c) = true -> forall r, In r all -> counts (replica_ts s) r -> is_skipped (gaps s) r = false ->
  ~ acknowledges r c.
Proof.
  intros O [[N _]%orb_false_iff _]%orb_false_iff Live r H C Kept (Ec & Ep & Lt).
  destruct (O_marked _ _ _ O r) as (m & M & High%is_as_high_spec); [now apply O|congruence|].
  apply not_true_iff_false in N. apply N, is_finished_spec. exists m. simpl in High. split; [exact M|lia].
Qed.

(** Nor has it received a record of the request. *)
Lemma unknown_unreceived all g (s : replica) c : Own all g s -> is_known s c = false -> is_live g (period c) = true ->
  forall r, In r all -> counts (replica_ts s) r -> is_skipped (gaps s) r = false -> r_id r <> c.
Proof.
  intros O K Live r H C Kept <-. pose proof (unknown_unacknowledged _ _ _ _ O K Live) as Unacknowledged.
  apply orb_false_iff in K as [[_ K%has_id_false]%orb_false_iff B%has_id_false].
  destruct (in_app_or (history s) (blocked s) r) as [Hr|Hr]; [now apply O| |auto using in_map].
  destruct (O_forgot _ _ _ O r Hr K) as [[|(b & Hb & _ & A)] _]; [congruence|].
  apply (Unacknowledged b); auto; apply (X_received _ _ O), in_or_app; now left.
Qed.

Lemma finished_acknowledged all g (s : replica) c : Own all g s -> is_finished s c = true ->
  exists r, In r all /\ client (r_id r) = client c /\ serial c < r_ack r.
Proof. intros O (m & (r & H & ->)%(O_marks _ _ _ O) & E)%is_finished_spec. eauto. Qed.

Lemma in_sendable all g (s : replica) r : Own all g s -> In r (sendable s) <->
  In r all /\ counts (replica_ts s) r /\ is_skipped (gaps s) r = false /\ ~ counts (discarded s) r.
Proof.
  intros O. unfold sendable. pose proof (X_received _ _ O r). rewrite in_uncounted, !in_app_iff in *.
  pose proof (O_kept _ _ _ O r). pose proof (proj1 (O_applied _ _ _ O) r). tauto.
Qed.

(** Each number of entry [o] after the discarded records and the gaps has a record in the log. *)
Lemma log_bound all g (s : replica) o n : Shared all -> Own all g s -> o < width -> get (discarded s) o <= n ->
  get (ends (gaps s)) o <= n -> get (replica_ts s) o <= n + length (sendable s).
Proof.
  intros _ O W Discarded Ends. rewrite ends_le in Ends by exact W.
  assert (Log : incl (seq (S n) (get (replica_ts s) o - n)) (map r_seq (sendable s))).
  { intros m M%in_seq. destruct (X_counted _ _ O o m W) as [(r & H & <- & <-)|(a & H & E & N)]; [lia| |].
    - apply in_map, (in_sendable _ _ _ _ O). unfold counts. splits; [exact H|lia| |lia].
      apply not_true_is_false. intros (a & A & E & N)%is_skipped_spec. specialize (Ends a A E). lia.
    - specialize (Ends a H E). lia. }
  apply NoDup_incl_length in Log; [|apply seq_NoDup]. rewrite seq_length, map_length in Log. lia.
Qed.

(** ** New records *)

Lemma executes_later all more (s : replica) : Executes all s -> Shared more -> incl all more ->
  (forall r, In r more -> In r all \/ fresh all r) -> Executes more s.
Proof.
  intros X G I New.
  assert (Old : forall r, In r more -> counts (replica_ts s) r -> is_skipped (gaps s) r = false -> In r all).
  { intros r [|F]%New C; [auto|]. now rewrite (fresh_skipped _ _ _ _ (X_counted _ _ X) F C). }
  constructor; try apply X.
  - apply (counted_incl all _ (gaps s)); [exact I|apply incl_refl|apply X].
  - intros r. rewrite (X_received _ _ X). split; intros (? & ? & ?); auto.
  - intros l1 r l2 E d Hd Kept Le. apply (X_ordered _ _ X l1 r l2 E); auto. apply Old; auto.
    assert (Hr : In r (history s)) by (rewrite E; apply in_elt).
    destruct (G_wf _ G r (I _ (history_all _ _ _ X Hr))) as (_ & W & _). apply covers_counts; [now apply G|].
    apply (vle_trans _ _ _ _ Le), (vle_trans _ _ _ _ W), (vle_trans _ _ _ _ (X_covered _ _ X r Hr)), X.
Qed.

(** Others make records, but those of a causal update that this replica has released fall into its gaps. *)
Lemma own_later all more g (s : replica) : Own all g s -> Shared more -> incl all more ->
  (forall r, In r more -> In r all \/ fresh all r /\
    (r_origin r <> sequencer -> released g s (r_id r) -> counts (replica_ts s) r)) ->
  Own more g s.
Proof.
  intros O G I New. constructor; try apply O.
  - apply (executes_later all); auto; [apply O|]. intros r H%New. tauto.
  - intros r Hr K. destruct (O_forgot _ _ _ O r Hr K) as [Released B]. split; [exact Released|]. intros x Hx E Kept.
    destruct (Nat.eq_dec (r_origin x) sequencer) as [Q|Q].
    + rewrite (G_outcome _ G x r); auto. apply I, (history_all _ _ _ O Hr).
    + destruct (New x Hx) as [|[F N]]; [auto|]. rewrite E in N.
      now rewrite (fresh_skipped _ _ _ _ (X_counted _ _ O) F (N Q Released)) in Kept.
  - intros m (r & ? & ?)%(O_marks _ _ _ O). eauto.
Qed.

(** ** Receiving and applying records *)

Lemma own_empty (all : list record) g : Shared all -> cut g = [] -> last_gaps g = [] -> Own all g empty_replica.
Proof.
  intros G E NoGaps. constructor; rewrite ?E; simpl; auto using vle_nil, incl_refl, NoDup_nil; try contradiction.
  2:{ unfold full_cut. rewrite E, NoGaps. apply vmax_lub; [apply vle_nil|now apply ends_covered]. }
  constructor; simpl; auto using vle_nil, generated_nil, NoDup_nil; try contradiction; try now intros [] ? ?.
  - intros o n _. rewrite get_nil. lia.
  - intros r. split; [easy|]. intros (W%G & C & _). now apply (counts_nil r).
Qed.

Lemma own_table all g (s : replica) rows : Own all g s -> Own all g (with_table s rows).
Proof. intros O. constructor; try apply O. constructor; apply O. Qed.

(** A replica adds exactly the records that its new timestamp [v] counts and the old one did not. *)
Lemma own_add all g (s : replica) v l : Own all g s -> Counted all (gaps s) v -> vle (replica_ts s) v ->
  NoDup l -> (forall r, In r all -> counts (replica_ts s) r -> counts v r) ->
  (forall r, In r l <-> In r all /\ counts v r /\ ~ counts (replica_ts s) r) -> Own all g (add_records s v l).
Proof.
  intros O C V N Old New. pose proof (O_executes _ _ _ O) as X.
  assert (Kept : forall r : record, ~ counts (replica_ts s) r -> is_skipped (gaps s) r = false).
  { intros r Uncounted. apply not_true_is_false. now intros ?%(skipped_counts _ _ _ X). }
  constructor; try apply O.
  - constructor; try apply X; cbn [add_records history blocked replica_ts value_ts gaps]; rewrite ?app_assoc.
    + exact C.
    + intros r. rewrite in_app_iff, (X_received _ _ X), New.
      specialize (Old r). specialize (Kept r). pose proof (counts_dec (replica_ts s) r). tauto.
    + apply nodup_app. splits; [apply X|exact N|]. now intros r (_ & H & _)%(X_received _ _ X) (_ & _ & [])%New.
    + eapply vle_trans; [apply X|exact V].
    + (* If the replica had forgotten the identifier, it would have all records of the update already. *)
      intros r [H|(H & _ & Uncounted)%New]%in_app_or E; [now apply X|]. apply in_map_iff in E as (x & E & Hx).
      destruct (in_ids (r_id r) (keys s)); [assumption|]. elim Uncounted.
      apply X, in_or_app. left. apply (O_forgot _ _ _ O x); auto. congruence.
  - cbn [add_records history blocked watermarks]. rewrite app_assoc. intros r [H|H]%in_app_or Live; apply marks_reach.
    + left. now apply (O_marked _ _ _ O).
    + right. now apply in_map.
  - intros m [H|(r & <- & [H _]%New)%in_map_iff]%marks_origin; [now apply O|eauto].
  - split; [apply O|]. eapply vle_trans; [apply O|exact V].
  - eapply vle_trans; [apply O|exact V].
Qed.

Lemma own_receive all g (s : replica) r : Shared all -> Own all g s -> In r all ->
  r_seq r = S (get (replica_ts s) (r_origin r)) ->
  Own all g (add_records s (vset width (replica_ts s) (r_origin r) (r_seq r)) [r]).
Proof.
  intros G O Hr E. pose proof (receive_grows _ _ E) as V. destruct (G_wf _ G r Hr) as [W _]. apply own_add; auto.
  - intros o n Ho. rewrite get_vset by assumption. intros Hn.
    destruct (Nat.eqb_spec o (r_origin r)) as [->|]; [|now apply O].
    destruct (Nat.eq_dec n (r_seq r)) as [->|]; [eauto|apply O; auto; lia].
  - repeat constructor. easy.
  - intros x H. apply counts_le; [now apply G|exact V].
  - intros x. unfold counts. split; [intros [<-|[]]; rewrite get_vset_eq by assumption; splits; auto; lia|].
    intros (H & C & N). left. rewrite get_vset in C by now apply G.
    destruct (Nat.eqb_spec (r_origin x) (r_origin r)) as [Q|]; [|easy]. rewrite Q in N. apply G; auto. lia.
Qed.

Lemma own_stable all g (s : replica) : Shared all -> Own all g s -> Own all g (apply_stable s).
Proof.
  intros G O. pose proof (executes_stable _ _ G O) as X. pose proof (history_once _ _ X) as Once.
  destruct (stable_history s) as (l & H & A & B & K). rewrite H in Once. apply nodup_app in Once as (_ & Once & Apart).
  constructor; unfold released;
    rewrite ?stable_replica_ts, ?stable_watermarks, ?stable_everywhere, ?stable_discarded, ?stable_gaps, ?H, ?A;
    try exact X; try apply O.
  - intros r Hr. rewrite K. intros N. apply in_app_or in Hr as [Hr|Hr]; [|destruct N; auto using in_map].
    destruct (O_forgot _ _ _ O r Hr) as [Released All]; [tauto|]. split; [|auto using in_or_app].
    destruct Released as [|(x & ? & ?)]; [now left|right; exists x; auto using in_or_app].
  - intros r. rewrite <- app_assoc, <- B. apply O.
  - destruct (O_applied _ _ _ O) as [I N]. split.
    + intros r [Hr%in_rev|Hr%I]%in_app_or; auto using in_or_app.
    + apply nodup_app. splits; auto using NoDup_rev. intros r Hr%in_rev Old%I. now apply (Apart r).
  - intros r. rewrite !in_app_iff, <- in_rev. pose proof (O_kept _ _ _ O r). tauto.
Qed.

(** A replica may pass a gap when it has exactly the records before it. *)
Lemma own_skip all g (s : replica) a : Shared all -> Own all g s -> gap_origin a < members_max ->
  get (replica_ts s) (gap_origin a) = gap_last a -> gap_last a <= gap_end a -> Own all g (skip s a).
Proof.
  intros G O Origin Last End. pose proof (O_executes _ _ _ O) as X.
  assert (W : gap_origin a < width) by (unfold width; lia). pose proof (X_behind _ _ X) as Behind.
  assert (Raises : forall v, vle v (replica_ts s) -> vle v (vset width v (gap_origin a) (gap_end a))).
  { intros v V k Hk. specialize (V _ W). rewrite get_vset by exact Hk.
    destruct (Nat.eqb_spec k (gap_origin a)) as [->|]; lia. }
  pose proof (Raises _ (vle_refl _ _)) as Replica. pose proof (Raises _ Behind) as Value.
  assert (More : incl (gaps s) (gaps s ++ [a])) by apply incl_appl, incl_refl.
  assert (Old : forall l v, generated l (gaps s) v -> generated l (gaps s ++ [a]) v).
  { intros l v. apply generated_incl; [apply incl_refl|exact More]. }
  constructor; try apply O; [constructor; try apply X|..]; cbn [skip replica_ts value_ts history blocked gaps executed].
  - intros o n Ho. rewrite get_vset by exact Ho. intros Hn.
    destruct (le_lt_dec n (get (replica_ts s) o)).
    { apply (counted_incl all _ _ _ _ (incl_refl _) More (X_counted _ _ X)); lia. }
    right. exists a. split; [apply in_elt|]. destruct (Nat.eqb_spec o (gap_origin a)) as [->|]; lia.
  - intros b [[Ob Eb]%(X_gaps _ _ X)|[<-|[]]]%in_app_or; [|now rewrite get_vset_eq].
    split; [exact Ob|]. rewrite Eb. apply Value. unfold width. lia.
  - (* The new numbers are exactly those of the gap. *)
    intros r. rewrite (X_received _ _ X). unfold is_skipped, counts. rewrite existsb_app. cbn [existsb].
    rewrite !orb_false_iff, !andb_false_iff, Nat.eqb_neq, Nat.ltb_ge, Nat.leb_gt.
    split; intros (H & Number); (split; [exact H|]); rewrite get_vset in * by (now apply G);
      destruct (Nat.eqb_spec (r_origin r) (gap_origin a)) as [E|]; rewrite ?E in *; intuition lia.
  - intros k Hk. rewrite !get_vset by exact Hk. destruct (k =? _); auto.
  - intros r H. apply (vle_trans _ _ _ _ (X_covered _ _ X r H) Value).
  - intros k Hk. rewrite get_vset by exact Hk. destruct (Nat.eqb_spec k (gap_origin a)); [eauto 7 using in_elt|].
    destruct (Old _ _ (X_generated _ _ X) k Hk) as [|[(r & ? & ? & ?)|]]; eauto 7 using vle_trans.
  - intros l1 r l2 E d Hd Kept%(unskipped_incl _ _ _ More). now apply (X_ordered _ _ X l1 r l2).
  - intros l1 r l2 (v & ? & ?)%(X_stable _ _ X). eauto.
  - intros c t (? & ? & ? & ?)%(X_rows _ _ X). eauto 6 using vle_trans.
  - intros r H K. destruct (O_forgot _ _ _ O r H K). eauto using unskipped_incl.
  - split; [apply O|]. eapply vle_trans; [apply O|exact Replica].
  - eapply vle_trans; [apply O|exact Replica].
Qed.

(** ** Garbage collection *)

Lemma in_kept (keep : request_id -> bool) (rows : list (request_id * vec)) c :
  In c (map fst rows) /\ keep c = true -> In c (map fst (filter (fun p => keep (fst p)) rows)).
Proof. intros [(p & <- & H)%in_map_iff K]. now apply in_map, filter_In. Qed.

(** The replica has all records of the causal updates that are acknowledged up to [v]. *)
Definition has_acknowledged (all : list record) (s : replica) (v : vec) : Prop :=
  forall b x, In b (history s) -> In x all -> counts v b -> r_origin x <> sequencer -> acknowledges b (r_id x) ->
    counts (replica_ts s) x.

(** A replica may drop rows of its executed operation table, except those of blocked records. *)
Lemma executes_forget all (s s' : replica) keep : Executes all s ->
  replica_ts s' = replica_ts s -> value_ts s' = value_ts s -> value s' = value s -> blocked s' = blocked s ->
  history s' = history s -> gaps s' = gaps s -> executed s' = filter (fun p => keep (fst p)) (executed s) ->
  (forall c, has_id c (map r_id (blocked s)) = true -> keep c = true) -> Executes all s'.
Proof.
  intros X E1 E2 E3 E4 E5 E6 E7 Keeps. constructor; unfold keys; rewrite ?E1, ?E2, ?E3, ?E4, ?E5, ?E6, ?E7; try apply X.
  - intros c t [H _]%filter_In. now apply X.
  - intros r H E. apply in_kept. split; [now apply X|now apply Keeps, has_id_spec, in_map].
Qed.

Lemma own_remove all g (s : replica) upto : Shared all -> Own all g s -> vle upto (replica_ts s) ->
  vle upto (vmax width (everywhere s) (cut g)) -> has_acknowledged all s (everywhere s) ->
  Own all g (remove_records s upto).
Proof.
  intros G O Received Allowed Has. unfold remove_records. set (last := vmax width (discarded s) upto).
  set (keep := fun c => negb (may_forget s (filter (fun r => is_counted last r && is_counted (everywhere s) r)
    (applied s)) c)).
  destruct (O_applied _ _ _ O) as [Applied Once]. constructor; try apply O.
  - apply (executes_forget all s _ keep); try reflexivity; [apply O|].
    intros c H. unfold keep, may_forget. now rewrite H, andb_false_r.
  - intros r Hr N. destruct (in_ids (r_id r) (keys s)) as [K|K]; [|now apply (O_forgot _ _ _ O)].
    destruct (keep (r_id r)) eqn:E; [destruct N; now apply (in_kept keep)|].
    apply negb_false_iff, andb_true_iff in E as [(b & [Hb%Applied C]%filter_In & A)%existsb_exists Unblocked].
    apply andb_true_iff in C as [_ C%is_counted_spec]. apply negb_true_iff, has_id_false in Unblocked.
    rewrite !andb_true_iff, !Nat.eqb_eq, Nat.ltb_lt, and_assoc in A. split; [right; now exists b|].
    intros x Hx E Kept. destruct (Nat.eq_dec (r_origin x) sequencer) as [Q|Q].
    { rewrite (G_outcome _ G x r); auto. apply (history_all _ _ _ O Hr). }
    rewrite <- E in A, Unblocked. destruct (in_app_or (history s) (blocked s) x); [|assumption|].
    + apply O. splits; auto. now apply (Has b).
    + destruct Unblocked. now apply in_map.
  - split; [intros r [H _]%in_uncounted; now apply Applied|now apply NoDup_filter].
  - intros r H. cbn [applied discarded]. rewrite in_uncounted. destruct (counts_dec last r) as [|N]; [now right|].
    destruct (O_kept _ _ _ O r H); [now left|]. right. apply counts_max; [apply G, (history_all _ _ _ O H)|now left].
  - split; [eapply vle_trans; [apply O|apply vle_vmax_l]|apply vmax_lub; [apply O|exact Received]].
  - apply vmax_lub; [apply O|exact Allowed].
Qed.

Lemma own_trim all g (s : replica) upto : Shared all -> Own all g s -> vle upto (cut g) ->
  has_acknowledged all s (everywhere s) -> Own all g (remove_records s upto).
Proof.
  intros G O U. apply own_remove; auto; apply (vle_trans _ _ _ _ U); [|apply vle_vmax_r].
  apply (vle_trans _ _ _ _ (cut_full_cut g)), O.
Qed.

Lemma own_discard all g (s : replica) upto : Shared all -> Own all g s -> vle upto (replica_ts s) ->
  has_acknowledged all s (vmax width (everywhere s) upto) -> Own all g (discard s upto).
Proof.
  intros G O U Has. apply own_remove; auto; [|eapply vle_trans; [apply vle_vmax_r|apply vle_vmax_l]].
  assert (Up : forall v r, In r (history s) -> counts v r -> counts (vmax width v upto) r).
  { intros v r H. apply counts_le; [apply G, (history_all _ _ _ O H)|apply vle_vmax_l]. }
  destruct (O_everywhere _ _ _ O) as [A B]. pose proof (O_discarded _ _ _ O) as C.
  constructor; try apply O; cbn [note_everywhere history applied everywhere discarded replica_ts].
  - constructor; apply O.
  - intros r H K. destruct (O_forgot _ _ _ O r H K) as [[|(b & ? & ? & ?)] ?]; (split; [|assumption]); [now left|].
    right. exists b. splits; auto. now apply Up.
  - intros r H. destruct (O_kept _ _ _ O r H); auto.
  - split; [|now apply vmax_lub]. intros k Hk. specialize (A k Hk). rewrite !get_vmax by assumption. lia.
  - intros k Hk. specialize (C k Hk). rewrite !get_vmax in * by assumption. lia.
Qed.

(** A replica may forget the periods that end with configuration [h], because its full cut counts all their records. *)
Lemma own_expire all g h (s : replica) : Shared all -> Own all g s ->
  (forall q, is_live h q = true -> is_live g q = true) -> vle (cut g) (cut h) -> vle (full_cut h) (replica_ts s) ->
  (forall r, In r all -> is_live h (period (r_id r)) = true \/ counts (full_cut h) r) ->
  Own all h (expire (is_live h) s).
Proof.
  intros G O Live Cut Received Ended. set (keep := fun c => is_live h (period c) || has_id c (map r_id (blocked s))).
  constructor; try apply O.
  - apply (executes_forget all s _ keep); try reflexivity; [apply O|]. intros c H. apply orb_true_iff. now right.
  - intros r H N. destruct (in_ids (r_id r) (keys s)) as [K|K].
    2:{ destruct (O_forgot _ _ _ O r H K) as [[D|] ?]; (split; [|assumption]); [left|now right].
        apply not_true_iff_false. intros L%Live. congruence. }
    destruct (keep (r_id r)) eqn:E; [destruct N; now apply (in_kept keep)|].
    apply orb_false_iff in E as [D Unblocked%has_id_false]. split; [now left|]. intros x Hx E Kept.
    destruct (Ended x Hx) as [|C]; [congruence|]. destruct (in_app_or (history s) (blocked s) x); [|assumption|].
    + apply O. eauto using counts_le, G_wf.
    + destruct Unblocked. rewrite <- E. now apply in_map.
  - intros r H L. destruct (O_marked _ _ _ O r H (Live _ L)) as (m & M & High). exists m. split; [|exact High].
    apply filter_In. now apply is_as_high_spec in High as (_ & -> & _).
  - intros m [H _]%filter_In. now apply O.
  - apply (vle_trans _ _ _ _ (O_discarded _ _ _ O)), vmax_lub; [apply vle_vmax_l|].
    apply (vle_trans _ _ _ _ Cut), vle_vmax_r.
  - exact Received.
Qed.

(** ** Snapshots *)

(** A replica may install a snapshot that has each record that has left its own log, and has passed its gaps. *)
Lemma own_install all g h (own snapshot : replica) : Shared all -> Own all g own -> Own all h snapshot ->
  vle (discarded own) (replica_ts snapshot) -> incl (gaps own) (gaps snapshot) -> Own all h (continue_as snapshot own).
Proof.
  intros G O Snapshot Covers Passed. destruct (O_applied _ _ _ O) as [Applied Once]. apply own_add.
  - now apply own_table.
  - intros o n Ho. rewrite get_vmax by assumption. intros [Z [N|N]%Nat.max_le]; [now apply Snapshot|].
    now apply (counted_incl _ _ _ _ _ (incl_refl _) Passed (X_counted _ _ O)).
  - apply vle_vmax_l.
  - pose proof (X_once _ _ O) as (_ & N & Apart)%nodup_app. apply NoDup_filter, nodup_app. auto.
  - intros r H C. apply counts_max; [now apply G|now left].
  - intros r. pose proof (in_sendable _ _ _ r O) as Log. unfold sendable in Log.
    cbn [with_table replica_ts]. rewrite in_uncounted, in_app_iff in *. split.
    + intros [H N]. destruct (proj1 (X_received _ _ O r)) as (R & C & _); [apply in_or_app; destruct H; auto|].
      rewrite counts_max by now apply G. tauto.
    + intros (H & C & N). apply counts_max in C; [|now apply G].
      pose proof (counts_le _ _ r (G_wf _ G r H) Covers).
      assert (is_skipped (gaps own) r = false); [|tauto].
      apply (unskipped_incl _ _ _ Passed), not_true_is_false. now intros ?%(skipped_counts _ _ _ Snapshot).
Qed.
End Logs.
