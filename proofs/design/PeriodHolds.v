(** Proves that no update takes effect twice when replicas forget the requests of old periods ([PeriodClaim]). A period
    that is not live never becomes live again, and each record outside the cut of a configuration has a period that is
    live in this configuration. So a dropped identifier is never needed. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import PeriodClaim.

Section Holds.
Variables (size : nat) (period_of : nat -> nat).
Notation is_live := (is_live protocol).
Notation step_of := (step_of protocol period_of).
Local Hint Unfold protocol : core.

(** Configuration [g] still has period [p], which a member had in epoch [e], or has freed the entry. *)
Definition accounts (g : configuration) (k e p : nat) : Prop :=
  match entry_of g k with
  | Member own o | Lost own o => own = p \/ e < epoch g /\ o = p
  | Free => True
  | Unused => False
  end.
(** Replica [k] has left epoch [e], and the cut of [g] has all records that it has made there. *)
Definition is_over (s : state) (g : configuration) (k e : nat) : Prop :=
  e < epoch (within (replicas s k)) /\ forall r, In r (made s) -> origin r = k -> made_in r = e -> In r (cut g).

Record configurations_ok (s : state) : Prop := {
  G_shrinks : forall h g q, In h (formed s) -> In g (formed s) -> epoch h <= epoch g -> is_live g q -> is_live h q;
  G_accounts : forall h g k p o, In h (formed s) -> In g (formed s) -> epoch h <= epoch g -> entry_of h k = Member p o ->
    accounts g k (epoch h) p \/ is_over s g k (epoch h);
  G_made : forall r, In r (made s) -> period r = period_of (update r) /\
    exists h p o, In h (formed s) /\ epoch h = made_in r /\ entry_of h (origin r) = Member p o /\ near p (period r) }.

Definition is_needed (a : replica) (r : record) : Prop :=
  is_live (within a) (period r) \/ exists b, is_blocked a b /\ period b = period r /\ update b = update r.

Record replica_ok (s : state) (a : replica) : Prop := {
  R_configuration : In (within a) (formed s);
  R_cut : incl (cut (within a)) (holds a);
  R_made : incl (holds a) (made s);
  R_applied : incl (applied a) (holds a);
  R_tables : forall r, In r (applied a) -> is_needed a r -> remembers a r;
  R_known : forall q u, In (q, u) (tables a) -> In u (effects a);
  R_once : NoDup (effects a);
  R_effects : forall u, In u (effects a) <-> In u (map update (applied a)) }.

Lemma own_is_live g k p o q : entry_of g k = Member p o -> near p q -> is_live g q.
Proof. intros E N. right. right. exists k. rewrite E. simpl. auto. Qed.

(** The heart of the argument: a record that a replica can still take has a live period. *)
Lemma taken_is_live s a r : configurations_ok s -> replica_ok s a -> takes s a r -> is_live (within a) (period r).
Proof.
  intros G A (M & New & F). destruct (G_made _ G r M) as (_ & h & p & o & H & E & Own & N).
  destruct (le_ge_dec (epoch h) (epoch (within a))) as [L|L].
  - destruct (G_accounts _ G _ _ _ _ _ H (R_configuration _ _ A) L Own) as [K|[_ K]]; [|elim New; apply A, K; auto].
    right. right. exists (origin r). unfold accounts in K.
    destruct (entry_of (within a) (origin r)); simpl; try easy; destruct K as [->|[_ ->]]; auto.
  - apply (G_shrinks _ G _ h); [apply A|auto..]. eapply own_is_live; eauto.
Qed.

Lemma adding_ok s a l : replica_ok s a -> (forall r, In r l -> In r (made s) /\ is_live (within a) (period r)) ->
  replica_ok s (adding a l).
Proof.
  intros A L. constructor; try apply A; simpl; try apply incl_appr, A.
  - apply incl_app; [intros r H; now apply L|apply A].
  - intros r H N. apply (R_tables _ _ A r H). destruct N as [N|(b & [B1 B2] & E & U)]; [now left|].
    apply in_app_or in B1 as [B1|B1]; [left; rewrite <- E; now apply L|right; now exists b].
Qed.

Lemma taking_ok s a l : configurations_ok s -> replica_ok s a -> Forall (takes s a) l -> replica_ok s (adding a l).
Proof.
  intros G A L. rewrite Forall_forall in L. apply adding_ok; auto. intros r H.
  split; [now apply L|eauto using taken_is_live].
Qed.

Lemma entering_ok s a g : configurations_ok s -> replica_ok s a -> In g (formed s) -> epoch (within a) <= epoch g ->
  incl (cut g) (holds a) -> replica_ok s (entering a g).
Proof.
  intros G A F L C. constructor; try apply A; simpl; auto. intros r H N. apply (R_tables _ _ A r H).
  destruct N as [N|N]; [left|now right]. apply (G_shrinks _ G _ g); auto. apply A.
Qed.

Lemma replica_ok_grows s s' a : incl (made s) (made s') -> incl (formed s) (formed s') -> replica_ok s a -> replica_ok s' a.
Proof. intros M F A. constructor; try apply A; [apply F, A|eapply incl_tran; [apply A|exact M]]. Qed.

Lemma still_needed a r t e x : is_needed (mkreplica (within a) (holds a) (r :: applied a) t e) x -> is_needed a x.
Proof. intros [N|(b & [B1 B2] & E)]; [now left|right]. exists b. simpl in *. unfold is_blocked. tauto. Qed.

(** A blocked record keeps its identifier, so the replica recognizes an update that has taken effect. *)
Lemma recognizes s a r : configurations_ok s -> replica_ok s a -> is_blocked a r -> In (update r) (effects a) ->
  remembers a r.
Proof.
  intros G A B H. apply A, in_map_iff in H as (x & U & X).
  assert (E : period x = period r).
  { rewrite (proj1 (G_made _ G x (R_made _ _ A _ (R_applied _ _ A _ X)))), U. symmetry. apply G, A, B. }
  unfold remembers. rewrite <- U, <- E. apply (R_tables _ _ A x X). right. now exists r.
Qed.

Lemma step_replicas s i s' : configurations_ok s -> (forall k, replica_ok s (replicas s k)) ->
  step_of s i (replicas s i) s' ->
  forall k, replica_ok s' (replicas s' k).
Proof.
  intros G All S k. pose proof (All i) as A.
  assert (Local : forall a, replica_ok s a -> replica_ok (becomes s i a []) (replicas (becomes s i a []) k)).
  { intros a H. apply (replica_ok_grows s); try apply incl_refl. simpl. now destruct (k =? i). }
  destruct S as [u q p o E _ Old New r|r T|r B N|r B N|q u D B rest|n l Top N g C|g F E C|j l T _]; try apply Local.
  - assert (K : forall k, replica_ok (becomes s i (adding (replicas s i) [r]) [r]) (replicas s k)).
    { intros j. apply (replica_ok_grows s); simpl; auto using incl_refl, incl_tl. }
    cbn [becomes replicas]. destruct (k =? i); auto. apply adding_ok; auto. intros x [<-|[]].
    split; [now left|]. eapply own_is_live; [exact E|split; auto].
  - apply taking_ok; auto.
  - constructor; try apply A; simpl.
    + apply incl_cons; [apply B|apply A].
    + intros x [<-|H] K; [now left|right]. apply still_needed in K. now apply (R_tables _ _ A).
    + intros q u [[= _ <-]|H]; eauto using R_known.
    + constructor; [|apply A]. contradict N. eauto using recognizes.
    + intros u. now rewrite (R_effects _ _ A).
  - constructor; try apply A; simpl.
    + apply incl_cons; [apply B|apply A].
    + intros x [<-|H] K; [exact N|]. apply still_needed in K. now apply (R_tables _ _ A).
    + intros u. rewrite <- (R_effects _ _ A). split; auto. intros [<-|H]; auto. exact (R_known _ _ A _ _ N).
  - constructor; try apply A; simpl.
    + intros r H K. apply filter_In. split; [now apply (R_tables _ _ A)|]. simpl.
      destruct (Nat.eqb_spec (period r) q) as [<-|], (Nat.eqb_spec (update r) u) as [<-|]; auto.
      destruct K as [K|(b & K & E & U)]; [easy|]. elim (B I b K). congruence.
    + intros p w H. apply filter_In in H as [H _]. eauto using R_known.
  - apply (replica_ok_grows s); simpl; auto using incl_refl, incl_tl.
  - apply entering_ok; auto. lia.
  - now apply taking_ok.
Qed.

(** A step without a new configuration keeps [configurations_ok], if the replica does not return to an older epoch. *)
Lemma becomes_ok s i a l : configurations_ok s -> In (within (replicas s i)) (formed s) ->
  epoch (within (replicas s i)) <= epoch (within a) ->
  (forall r, In r l -> origin r = i /\ made_in r = epoch (within (replicas s i)) /\ period r = period_of (update r) /\
     exists p o, entry_of (within (replicas s i)) i = Member p o /\ near p (period r)) ->
  configurations_ok (becomes s i a l).
Proof.
  intros G F L New. constructor; simpl; [apply G|..].
  - intros h g k p o H H' E Own. destruct (G_accounts _ G _ _ _ _ _ H H' E Own) as [K|[K1 K2]]; auto. right. split; simpl.
    + destruct (Nat.eqb_spec k i) as [->|]; lia.
    + intros r M O Q. apply in_app_or in M as [M|M]; auto. apply New in M as (<- & M & _). subst k. lia.
  - intros r M. apply in_app_or in M as [M|M]; [|now apply G]. apply New in M as (-> & M & Q & p & o & Own & N).
    split; auto. exists (within (replicas s i)), p, o. auto.
Qed.

Lemma step_configurations s i s' : configurations_ok s -> replica_ok s (replicas s i) ->
  step_of s i (replicas s i) s' -> configurations_ok s'.
Proof.
  intros G A S. pose proof (R_configuration _ _ A) as F.
  destruct S as [u q p o E Q Old New r|r T|r B N|r B N|q u D B rest|n l Top N g C|g _ E%Nat.lt_le_incl _|j l T E];
    try (apply becomes_ok; simpl; auto; try easy).
  { intros x [<-|[]]. simpl. repeat split; auto. exists p, o. repeat split; auto. }
  set (a := replicas s i) in *.
  assert (Shrinks : forall q, is_live g q -> is_live (within a) q).
  { assert (Ahead : forall q, n <= S q -> is_live (within a) q).
    { intros q H. destruct (le_lt_dec q (newest (within a))); [left; split; lia|right; auto]. }
    intros q [[H _]|[[_ H]|(k & H)]]; [now apply Ahead|apply Ahead; simpl in H; lia|].
    assert (K : n <= S q \/ needs protocol (entry_of (within a) k) q); [|destruct K; auto; right; eauto].
    destruct (C k); simpl in *; unfold near, protocol in *; tauto. }
  constructor; cbn [formed made].
  - intros h g' q [<-|H] [<-|H'] L; auto; [apply Top in H'; simpl in L; lia| |now apply G].
    intros K. apply (G_shrinks _ G _ (within a)); auto.
  - intros h g' k p o [<-|H] [<-|H'] L Own; [left; unfold accounts; rewrite Own; auto|apply Top in H'; simpl in L; lia| |].
    2: exact (G_accounts _ G _ _ _ _ _ H H' L Own).
    pose proof (Top h H) as Below. destruct (G_accounts _ G _ _ _ _ _ H F Below Own) as [K|[K1 K2]].
    2: { right. split; auto. intros r M O Q. apply A; auto. }
    unfold accounts in *. cbn [epoch g]. destruct (C k) as [x|p' o' Sure| |p' o'|x]; try easy; auto.
    + left. destruct x; auto; lia.
    + destruct K as [->|[K _]]; [left; lia|right]. destruct (Sure I) as [S1 S2]. split; simpl; [lia|].
      intros r M O Q. apply S2; auto. lia.
    + left. lia.
  - intros r M. destruct (G_made _ G r M) as (Q & h & p & o & H & K). split; auto. exists h, p, o. simpl. auto.
Qed.

Lemma reachable_ok s : reachable protocol size period_of s ->
  configurations_ok s /\ forall k, replica_ok s (replicas s k).
Proof.
  induction 1 as [|s i s' _ [G A] S]; [|split; eauto using step_configurations, step_replicas].
  split; [|intros k]; constructor; simpl; auto using NoDup_nil; try easy.
  - now intros h g q [<-|[]] [<-|[]].
  - intros h g k p o [<-|[]] [<-|[]] _ E. left. unfold accounts. rewrite E. auto.
Qed.

Theorem period_claim_holds : claim protocol size period_of.
Proof. intros s i H. apply reachable_ok in H as [_ A]. split; apply (A i). Qed.

(** A replica has the identifier of each applied update of a live period. This includes the window of each member. *)
Theorem live_is_remembered s i r : reachable protocol size period_of s -> let a := replicas s i in
  In r (applied a) -> is_live (within a) (period r) -> remembers a r.
Proof. intros [_ A]%reachable_ok a H L. apply (R_tables _ _ (A i) r H). now left. Qed.
End Holds.
