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

(** ** Periods *)

Lemma is_near_spec p q : is_near p q = true <-> p <= S q /\ q <= S p.
Proof. unfold is_near. now rewrite andb_true_iff, !Nat.leb_le. Qed.
Lemma is_live_spec g q : is_live g q = true <->
  newest_period g <= S q \/ exists k, is_active g k = true /\ may_have_recorded (entry_of g k) q = true.
Proof. unfold is_live. rewrite orb_true_iff, Nat.leb_le, existsb_exists. now setoid_rewrite in_members. Qed.

(** ** The first configuration *)

Lemma entry_of_tabulate x c v f q k : k < members_max -> entry_of (mkconfiguration x c v (tabulate f) q) k = f k.
Proof.
  intros L. unfold entry_of, tabulate. cbn [entries].
  rewrite nth_indep with (d' := f 0) by now rewrite map_length, seq_length. now rewrite map_nth, seq_nth.
Qed.
Lemma entry_of_founding n k : k < members_max ->
  entry_of (founding n) k = if k <? n then mkentry 1 true 0 0 else mkentry 0 false 0 0.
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

(** ** The next configuration *)

Lemma free_entry_spec g k : free_entry g = Some k -> k < members_max /\ is_active g k = false.
Proof. intros [L%in_seq H%negb_true_iff]%find_some. split; [lia|exact H]. Qed.

Section Next.
Variables (g : configuration) (a : action) (new_cut : vec) (moves : nat -> bool).
Let h := next_configuration g a new_cut moves.

Lemma entry_of_next k : k < members_max -> entry_of h k =
  let e := entry_of g k in
  match a with
  | Renew _ _ => if is_active g k && moves k then mkentry (owners e) true (newest_period h) (own_period e) else e
  | Configure => e
  | Join =>
      match free_entry g with
      | Some free => if k =? free then mkentry (S (owners e)) true (newest_period g) (newest_period g) else e
      | None => e
      end
  | Leave j _ => if k =? j then mkentry (owners e) false (own_period e) (previous_period e) else e
  end.
Proof. intros L. unfold h, next_configuration. rewrite entry_of_tabulate by exact L. now destruct a. Qed.

(** An action changes at most the entry that it moves, fills or frees. *)
Inductive entry_change (k : nat) (e : entry) : entry -> Prop :=
| entry_stays : (forall j v, a = Leave j v -> k <> j) -> (a = Join -> free_entry g <> Some k) ->
    (forall x b, a = Renew x b -> active e && moves k = false) -> entry_change k e e
| entry_moves x b : a = Renew x b -> active e = true -> moves k = true ->
    entry_change k e (mkentry (owners e) true (newest_period h) (own_period e))
| entry_filled : a = Join -> free_entry g = Some k -> active e = false ->
    entry_change k e (mkentry (S (owners e)) true (newest_period g) (newest_period g))
| entry_freed v : a = Leave k v -> entry_change k e (mkentry (owners e) false (own_period e) (previous_period e)).

Lemma entry_changes k : k < members_max -> entry_change k (entry_of g k) (entry_of h k).
Proof.
  intros L. assert (A : is_active g k = active (entry_of g k)) by (unfold is_active; now apply Nat.ltb_lt in L as ->).
  rewrite entry_of_next, A by exact L. cbv zeta. destruct a as [x b| | |j v] eqn:Q at 1.
  - destruct (_ && _) eqn:M; [apply andb_true_iff in M as []; now apply (entry_moves _ _ x b)|constructor; congruence].
  - constructor; congruence.
  - destruct (free_entry g) as [free|] eqn:Fr; [destruct (Nat.eqb_spec k free) as [<-|]|]; constructor; try congruence.
    rewrite <- A. now apply free_entry_spec.
  - destruct (Nat.eqb_spec k j) as [<-|]; [now apply (entry_freed _ _ v)|constructor; congruence].
Qed.

Lemma active_next k : is_active h k = true <->
  match a with
  | Join => is_active g k = true \/ free_entry g = Some k
  | Leave j _ => is_active g k = true /\ k <> j
  | _ => is_active g k = true
  end.
Proof.
  rewrite !is_active_spec. pose proof (free_entry_spec g k) as Free.
  destruct (lt_dec k members_max) as [L|]; [|destruct a; rewrite ?is_active_spec; tauto].
  destruct (entry_changes k L) as [Stays NotFree _|x b -> ?| -> ?|v ->]; cbn [active];
    [destruct a as [| | |j v]; [..|specialize (Stays j v)]|..]; rewrite ?is_active_spec; intuition congruence.
Qed.
Lemma listed_next p : is_listed h p = true <->
  match a with
  | Join => is_listed g p = true \/ free_entry g = Some (fst p) /\ owners (entry_of g (fst p)) = snd p
  | Leave j _ => is_listed g p = true /\ fst p <> j
  | _ => is_listed g p = true
  end.
Proof.
  rewrite is_listed_spec, is_active_spec. pose proof (free_entry_spec g (fst p)) as Free.
  destruct (lt_dec (fst p) members_max) as [L|]; [|destruct a; rewrite is_listed_spec, is_active_spec; tauto].
  destruct (entry_changes _ L) as [Stays NotFree _|x b -> ?| -> ?|v ->]; cbn [active owners];
    [destruct a as [| | |j v]; [..|specialize (Stays j v)]|..]; rewrite is_listed_spec, is_active_spec;
    intuition congruence.
Qed.
Lemma named_next : is_named g -> is_named h.
Proof.
  intros N k. rewrite active_next. setoid_rewrite listed_next. destruct a; auto.
  - intros [(p & ? & ?)%N|Fr]; [eauto|]. exists (k, owners (entry_of g k)). auto.
  - intros [(p & <- & ?)%N ?]. eauto.
Qed.

(** A period that has ended is never live again. *)
Lemma live_next q : is_live h q = true -> is_live g q = true.
Proof.
  assert (N : newest_period g <= newest_period h) by (unfold h; destruct a as [? []| | |]; cbn; lia).
  rewrite !is_live_spec. intros [|(k & [L A]%is_active_spec & M)]; [left; lia|].
  assert (Old : active (entry_of g k) = true -> is_active g k = true) by now rewrite is_active_spec.
  destruct (entry_changes k L); [eauto| | |discriminate];
    apply orb_true_iff in M; cbn [own_period previous_period] in M.
  - destruct M as [M%is_near_spec|M]; [left; lia|right]. exists k. unfold may_have_recorded. now rewrite M; auto.
  - rewrite is_near_spec in M. left. lia.
Qed.
End Next.
End ConfigurationFacts.
