(** Small facts about the functions of [Configuration]. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration.

Section ConfigurationFacts.
Context {Op Val : Type} {P : Params Op Val}.

(** ** Members and their names *)

Lemma is_active_spec g k : is_active g k = true <-> k < members_max /\ active (entry_of g k) = true.
Proof. unfold is_active. now rewrite andb_true_iff, Nat.ltb_lt. Qed.
Lemma active_lt g k : is_active g k = true -> k < members_max.
Proof. now intros [H _]%is_active_spec. Qed.
Lemma in_members g k : In k (members g) <-> is_active g k = true.
Proof.
  unfold members. rewrite filter_In, in_seq. split; [tauto|]. intros H. apply active_lt in H as L. intuition lia.
Qed.
Lemma members_nodup g : NoDup (members g).
Proof. apply NoDup_filter, seq_NoDup. Qed.

Lemma is_listed_spec g p :
  is_listed g p = true <-> is_active g (fst p) = true /\ owners (entry_of g (fst p)) = S (snd p).
Proof. unfold is_listed. now rewrite andb_true_iff, Nat.eqb_eq. Qed.
Lemma listed_active g p : is_listed g p = true -> is_active g (fst p) = true.
Proof. now intros [H _]%is_listed_spec. Qed.
Lemma listed_lt g p : is_listed g p = true -> fst p < members_max.
Proof. now intros H%listed_active%active_lt. Qed.
Lemma listed_member g p : is_listed g p = true -> In (fst p) (members g).
Proof. now intros H%listed_active%in_members. Qed.

(** The name of the last member that has had entry [k]. *)
Definition name_at (g : configuration) (k : nat) : name := (k, pred (owners (entry_of g k))).
Lemma listed_name_at g p : is_listed g p = true -> name_at g (fst p) = p.
Proof. intros [_ H]%is_listed_spec. unfold name_at. rewrite H. now destruct p. Qed.
Lemma listed_unique g p q : is_listed g p = true -> is_listed g q = true -> fst p = fst q -> p = q.
Proof. intros Hp%listed_name_at Hq%listed_name_at E. congruence. Qed.

(** Each active entry has a member with a name. This holds in all configurations that can arise. *)
Definition is_named (g : configuration) : Prop :=
  forall k, is_active g k = true -> exists p, fst p = k /\ is_listed g p = true.

Lemma keeps_member_spec g h k : keeps_member g h k = true <->
  is_active g k = true /\ is_active h k = true /\ owners (entry_of g k) = owners (entry_of h k).
Proof. unfold keeps_member. rewrite !andb_true_iff, Nat.eqb_eq. tauto. Qed.
Lemma keeps_member_listed g h p : keeps_member g h (fst p) = true -> is_listed g p = is_listed h p.
Proof. intros (A & B & C)%keeps_member_spec. unfold is_listed. now rewrite A, B, C. Qed.
Lemma unchanged_listed g h p : is_unchanged g h (fst p) = true -> is_listed g p = is_listed h p.
Proof.
  intros [Kept|[A B]%negb_true_iff%orb_false_elim]%orb_prop; [now apply keeps_member_listed|].
  unfold is_listed. now rewrite A, B.
Qed.

(** ** Lost members and gaps *)

Lemma is_unclosed_spec g k : is_unclosed g k = true <-> k < members_max /\ standing (entry_of g k) = Lost.
Proof. unfold is_unclosed. rewrite andb_true_iff, Nat.ltb_lt. destruct (standing _); intuition discriminate. Qed.
Lemma is_taken_spec g k : is_taken g k = true <-> k < members_max /\ standing (entry_of g k) <> Free.
Proof.
  unfold is_taken. rewrite orb_true_iff, is_active_spec, is_unclosed_spec. unfold active.
  destruct (standing _); intuition discriminate.
Qed.
Lemma active_taken g k : is_active g k = true -> is_taken g k = true.
Proof. unfold is_taken. now intros ->. Qed.
Lemma unclosed_inactive g k : is_unclosed g k = true -> is_active g k = false.
Proof. intros [_ E]%is_unclosed_spec. unfold is_active, active. rewrite E. apply andb_false_r. Qed.
Lemma in_unclosed g k : In k (unclosed g) <-> is_unclosed g k = true.
Proof. unfold unclosed. rewrite filter_In, in_seq, is_unclosed_spec. intuition lia. Qed.
Lemma in_taken g k : In k (taken g) <-> is_taken g k = true.
Proof. unfold taken. rewrite filter_In, in_seq, is_taken_spec. intuition lia. Qed.

(** Replica [p] is a member of [g], or a lost one whose entry is not closed. *)
Definition owns (g : configuration) (p : name) : Prop :=
  is_taken g (fst p) = true /\ owners (entry_of g (fst p)) = S (snd p).
Lemma listed_owns g p : is_listed g p = true -> owns g p.
Proof. intros [A%active_taken O]%is_listed_spec. now split. Qed.
Lemma owns_cases g p : owns g p -> is_listed g p = true \/ is_unclosed g (fst p) = true.
Proof. rewrite is_listed_spec. intros [[|]%orb_prop O]; auto. Qed.
Lemma owns_dec g p : owns g p \/ ~ owns g p.
Proof. unfold owns. destruct (is_taken _ _), (Nat.eq_dec (owners (entry_of g (fst p))) (S (snd p))); intuition. Qed.

Lemma ends_le l o n : o < width -> get (ends l) o <= n <-> forall a, In a l -> gap_origin a = o -> gap_end a <= n.
Proof.
  intros O. unfold ends. rewrite get_tab by exact O. induction l as [|a l IH]; cbn [fold_right]; [now split; [|lia]|].
  destruct (Nat.eqb_spec (gap_origin a) o); rewrite ?Nat.max_lub_iff, IH; cbn [In]; intuition (subst; auto; easy).
Qed.
Lemma ends_covered l v : vle width (ends l) v <->
  forall a, In a l -> gap_origin a < width -> gap_end a <= get v (gap_origin a).
Proof.
  split; [intros V a A O; now apply (ends_le l _ _ O); [apply V|..]|].
  intros Each o O. apply ends_le; auto. intros a A <-. auto.
Qed.
Lemma cut_full_cut g : vle width (cut g) (full_cut g).
Proof. apply vle_vmax_l. Qed.
Lemma end_full_cut g a : In a (last_gaps g) -> gap_origin a < width -> gap_end a <= get (full_cut g) (gap_origin a).
Proof. apply ends_covered, vle_vmax_r. Qed.

(** ** Periods *)

Lemma is_near_spec p q : is_near p q = true <-> p <= S q /\ q <= S p.
Proof. unfold is_near. now rewrite andb_true_iff, !Nat.leb_le. Qed.
Lemma is_live_spec g q : is_live g q = true <->
  newest_period g <= S q \/ exists k, is_taken g k = true /\ may_have_recorded (entry_of g k) q = true.
Proof. unfold is_live. rewrite orb_true_iff, Nat.leb_le, existsb_exists. now setoid_rewrite in_taken. Qed.

(** ** The first configuration *)

Lemma entry_of_tabulate x c v f q l k : k < members_max -> entry_of (mkconfiguration x c v (tabulate f) q l) k = f k.
Proof.
  intros L. unfold entry_of, tabulate. cbn [entries].
  rewrite nth_indep with (d' := f 0) by now rewrite map_length, seq_length. now rewrite map_nth, seq_nth.
Qed.
Lemma entry_of_founding n k : k < members_max ->
  entry_of (founding n) k = if k <? n then mkentry 1 Active 0 0 else mkentry 0 Free 0 0.
Proof. intros L. unfold founding. now rewrite entry_of_tabulate. Qed.
Lemma active_founding n k : is_active (founding n) k = true <-> k < members_max /\ k < n.
Proof.
  rewrite is_active_spec. split; intros [L H]; rewrite entry_of_founding in * by exact L;
    destruct (Nat.ltb_spec k n); auto; (discriminate || lia).
Qed.
Lemma listed_founding n p : is_listed (founding n) p = true <-> is_active (founding n) (fst p) = true /\ snd p = 0.
Proof.
  rewrite is_listed_spec. split; intros [A H]; split; auto; apply active_founding in A as [L N%Nat.ltb_lt];
    rewrite entry_of_founding, N in * by exact L; cbn [owners] in *; congruence.
Qed.
Lemma named_founding n : is_named (founding n).
Proof. intros k A. exists (k, 0). now rewrite listed_founding. Qed.

Lemma unclosed_founding n k : is_unclosed (founding n) k = false.
Proof.
  apply not_true_is_false. intros [L E]%is_unclosed_spec. rewrite entry_of_founding in E by exact L.
  now destruct (_ <? _).
Qed.

(** ** The next configuration *)

Lemma free_entry_spec g k : free_entry g = Some k -> k < members_max /\ standing (entry_of g k) = Free.
Proof.
  intros [L%in_seq H%negb_true_iff%not_true_iff_false]%find_some. rewrite is_taken_spec in H. split; [lia|].
  destruct (standing _); auto; now elim H.
Qed.

Section Next.
Variables (g : configuration) (a : action) (new_cut : vec) (moves : nat -> bool).
Let h := next_configuration g a new_cut moves.

(** An action changes at most the entry that it moves, fills or frees, and those that it closes. *)
Inductive entry_change (k : nat) (e : entry) : entry -> Prop :=
| entry_stays :
    match a with
    | Renew _ _ => active e && moves k = false
    | Configure => True
    | Join => free_entry g <> Some k
    | Leave j _ | RemoveLost j => k = j -> standing e <> Active
    | Close => standing e <> Lost
    end -> entry_change k e e
| entry_moves x b : a = Renew x b -> standing e = Active -> moves k = true ->
    entry_change k e (mkentry (owners e) Active (newest_period h) (own_period e))
| entry_filled : a = Join -> free_entry g = Some k -> standing e = Free ->
    entry_change k e (mkentry (S (owners e)) Active (newest_period g) (newest_period g))
| entry_freed v : a = Leave k v -> standing e = Active ->
    entry_change k e (mkentry (owners e) Free (own_period e) (previous_period e))
| entry_lost : a = RemoveLost k -> standing e = Active ->
    entry_change k e (mkentry (owners e) Lost (own_period e) (previous_period e))
| entry_closed : a = Close -> standing e = Lost ->
    entry_change k e (mkentry (owners e) Free (own_period e) (previous_period e)).

Lemma entry_changes k : k < members_max -> entry_change k (entry_of g k) (entry_of h k).
Proof.
  intros L. unfold h at 1, next_configuration. rewrite entry_of_tabulate by exact L.
  unfold is_active, is_unclosed. rewrite (proj2 (Nat.ltb_lt _ _) L). cbn [andb].
  pose proof (entry_stays k (entry_of g k)) as Stays. pose proof (entry_moves k (entry_of g k)) as Moves.
  pose proof (entry_filled k (entry_of g k)) as Fills. pose proof (entry_freed k (entry_of g k)).
  pose proof (entry_lost k (entry_of g k)). pose proof (entry_closed k (entry_of g k)).
  pose proof (free_entry_spec g k) as Free. revert dependent Moves. unfold h at 1. unfold active in *.
  generalize dependent (entry_change k (entry_of g k)). destruct a as [x b| | |j v|j|]; intros; auto.
  - destruct (standing _), (moves k); auto. now apply (Moves x b).
  - destruct (free_entry g) as [free|]; [destruct (Nat.eqb_spec k free) as [<-|]|]; try (apply Stays; congruence).
    apply Fills; auto. now apply Free.
  - destruct (Nat.eqb_spec k j) as [<-|], (standing _); cbn [andb]; eauto; now apply Stays.
  - destruct (Nat.eqb_spec k j) as [<-|], (standing _); cbn [andb]; eauto; now apply Stays.
  - destruct (standing _); auto; now apply Stays.
Qed.

(** Decides a statement about entry [k] in both configurations, by the cases of [entry_change]. *)
Ltac by_entry k :=
  pose proof (free_entry_spec g k); pose proof (entry_changes k) as Change; unfold owns;
  destruct a as [| | |j v|j|] eqn:Action in |- *; rewrite ?is_listed_spec, ?is_active_spec, ?is_taken_spec;
  (destruct (lt_dec k members_max) as [L|]; [unfold active|tauto]);
  destruct (Change L) as [Stays| | | | |]; try congruence; try rewrite Action in Stays; cbn [standing owners];
  try assert (k = j) by congruence; clear Change; destruct (standing (entry_of g k)); intuition congruence.

Lemma active_next k : is_active h k = true <->
  match a with
  | Join => is_active g k = true \/ free_entry g = Some k
  | Leave j _ | RemoveLost j => is_active g k = true /\ k <> j
  | _ => is_active g k = true
  end.
Proof. by_entry k. Qed.
Lemma listed_next p : is_listed h p = true <->
  match a with
  | Join => is_listed g p = true \/ free_entry g = Some (fst p) /\ owners (entry_of g (fst p)) = snd p
  | Leave j _ | RemoveLost j => is_listed g p = true /\ fst p <> j
  | _ => is_listed g p = true
  end.
Proof. by_entry (fst p). Qed.
Lemma owns_next p : owns h p <->
  match a with
  | Join => owns g p \/ free_entry g = Some (fst p) /\ owners (entry_of g (fst p)) = snd p
  | Leave j _ => owns g p /\ (fst p = j -> ~ is_listed g p = true)
  | Close => is_listed g p = true
  | _ => owns g p
  end.
Proof. by_entry (fst p). Qed.
Lemma named_next : is_named g -> is_named h.
Proof.
  intros N k. rewrite active_next. setoid_rewrite listed_next. destruct a; auto.
  1: intros [(p & ? & ?)%N|Fr]; [eauto|]; exists (k, owners (entry_of g k)); auto.
  all: intros [(p & <- & ?)%N ?]; eauto.
Qed.

(** A period that has ended is never live again. *)
Lemma live_next q : is_live h q = true -> is_live g q = true.
Proof.
  assert (N : newest_period g <= newest_period h) by (unfold h; destruct a as [? []| | | | |]; cbn; lia).
  rewrite !is_live_spec. intros [|(k & [L A]%is_taken_spec & M)]; [left; lia|].
  assert (Old : standing (entry_of g k) <> Free -> is_taken g k = true) by now rewrite is_taken_spec.
  destruct (entry_changes k L); [eauto| | |easy|right; exists k; split; [apply Old; congruence|exact M]|easy];
    apply orb_true_iff in M; cbn [own_period previous_period] in M.
  - destruct M as [M%is_near_spec|M]; [left; lia|right]. exists k. unfold may_have_recorded. rewrite M.
    split; [apply Old; congruence|reflexivity].
  - rewrite is_near_spec in M. left. lia.
Qed.
End Next.
End ConfigurationFacts.
