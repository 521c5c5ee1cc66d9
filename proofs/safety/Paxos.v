(** Consensus within one epoch, a variant of Multi-Paxos with one proposal in flight.

    The minutes [z] list all that the acceptors have said. [Valid] is the invariant of the minutes, and [Fits] ties the
    state of one acceptor to them. [chosen_is_kept] is the usual safety theorem, and follows from [Valid] alone. The
    file ends with one lemma for each rule of the protocol, which shows that the rule keeps both invariants.

    Throughout, [k] is the entry of an acceptor, [v] the view that it has joined, and [last] its last vote. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant.

Definition view_upto (u v : view) : Prop := fst u < fst v \/ fst u = fst v /\ snd u <= snd v.
Definition at_most (a b : ballot) : Prop :=
  fst (fst a) < fst (fst b) \/ fst (fst a) = fst (fst b) /\
  (snd (fst a) < snd (fst b) \/ snd (fst a) = snd (fst b) /\ snd a <= snd b).

(** ** Views, ballots and quorums *)

Lemma is_earlier_spec u v : is_earlier u v = true <-> fst u < fst v \/ fst u = fst v /\ snd u < snd v.
Proof. unfold is_earlier. now rewrite orb_true_iff, andb_true_iff, !Nat.ltb_lt, Nat.eqb_eq. Qed.

Lemma not_earlier u v : is_earlier u v = false <-> view_upto v u.
Proof. rewrite <- not_true_iff_false, is_earlier_spec. unfold view_upto. lia. Qed.

Lemma same_view_spec u v : same_view u v = true <-> u = v.
Proof. unfold same_view. rewrite andb_true_iff, !Nat.eqb_eq. destruct u, v. symmetry. apply pair_equal_spec. Qed.

Lemma same_ballot_spec a b : same_ballot a b = true <-> a = b.
Proof.
  unfold same_ballot. rewrite andb_true_iff, same_view_spec, Nat.eqb_eq. destruct a, b. symmetry. apply pair_equal_spec.
Qed.

Lemma is_lower_spec a b : is_lower a b = true <-> ~ at_most b a.
Proof.
  unfold is_lower, same_view, at_most, ballot, view in *.
  rewrite orb_true_iff, !andb_true_iff, is_earlier_spec, !Nat.eqb_eq, Nat.ltb_lt. lia.
Qed.

(** Decides a statement about the order of views and ballots. *)
Ltac compare_ballots :=
  rewrite ?is_earlier_spec in *; unfold at_most, view_upto, proposal, ballot, view in *; cbn [fst snd] in *; lia.

Lemma not_lower a b : is_lower a b = false <-> at_most b a.
Proof. rewrite <- not_true_iff_false, is_lower_spec. compare_ballots. Qed.

Lemma at_most_refl a : at_most a a.
Proof. compare_ballots. Qed.

Lemma at_most_trans a b c : at_most a b -> at_most b c -> at_most a c.
Proof. compare_ballots. Qed.

Lemma at_most_total a b : at_most a b \/ at_most b a.
Proof. compare_ballots. Qed.

Lemma view_upto_trans u v w : view_upto u v -> view_upto v w -> view_upto u w.
Proof. compare_ballots. Qed.

Lemma view_upto_cases u v : view_upto u v -> u = v \/ is_earlier u v = true.
Proof. destruct u, v. unfold view. rewrite pair_equal_spec. compare_ballots. Qed.

Lemma has_entry_spec k l : has_entry k l = true <-> In k l.
Proof.
  unfold has_entry. rewrite existsb_exists. split; [now intros (j & H & ->%Nat.eqb_eq)|].
  exists k. now rewrite Nat.eqb_refl.
Qed.

Lemma in_insert_sorted {A} f (x y : A) l : In y (insert_sorted f x l) <-> y = x \/ In y l.
Proof. induction l as [|a l IH]; cbn; [|destruct (f x a); cbn]; intuition auto. Qed.

Lemma in_put_entry {A} (key : A -> nat) x y l : In y (put_entry key x l) <-> y = x \/ In y l /\ key x <> key y.
Proof. unfold put_entry. now rewrite in_insert_sorted, filter_In, negb_true_iff, Nat.eqb_neq. Qed.

Lemma filters_meet {A} (f g : A -> bool) l : length l < length (filter f l) + length (filter g l) ->
  exists x, In x l /\ f x = true /\ g x = true.
Proof.
  induction l as [|a l IH]; cbn; [lia|].
  destruct (f a) eqn:Ef, (g a) eqn:Eg; cbn; intros H; eauto; destruct IH as (x & ? & ?); eauto; lia.
Qed.

Lemma quorums_intersect voters l m : is_quorum voters l = true -> is_quorum voters m = true ->
  exists k, In k voters /\ In k l /\ In k m.
Proof.
  intros Hl%Nat.ltb_lt Hm%Nat.ltb_lt.
  destruct (filters_meet (fun k => has_entry k l) (fun k => has_entry k m) voters) as (k & H); [lia|].
  exists k. now rewrite <- (has_entry_spec k l), <- (has_entry_spec k m).
Qed.

Lemma newest_in {A} (l : list (nat * option (ballot * A))) j p : newest l = Some (j, p) -> In (j, Some p) l.
Proof.
  induction l as [|[i [q|]] l IH]; cbn [newest In]; [easy| |auto].
  destruct (newest l) as [[k r]|]; [destruct (is_lower _ _); auto|]; intros [= -> ->]; auto.
Qed.

Lemma newest_highest {A} (l : list (nat * option (ballot * A))) j p : In (j, Some p) l ->
  exists k q, newest l = Some (k, q) /\ at_most (fst p) (fst q).
Proof.
  induction l as [|[i x] l IH]; cbn [newest In]; [easy|]. intros [[= -> ->]|H].
  - destruct (newest l) as [[k q]|]; [destruct (is_lower _ _) eqn:E|]; eauto using at_most_refl.
    apply is_lower_spec in E. destruct (at_most_total (fst p) (fst q)); [eauto|easy].
  - destruct (IH H) as (k & q & -> & U). destruct x as [r|]; [destruct (is_lower _ _) eqn:E|]; eauto.
    apply not_lower in E. eauto using at_most_trans.
Qed.

(** ** The invariants *)

Section Paxos.
Context {Op Val : Type} {P : Params Op Val}.
Notation content := (@content Op).
Notation proposal := (@proposal Op).

(** All that the acceptors of one epoch have ever said, each with its entry. *)
Inductive statement := Promised (v : view) (last : option proposal) | Proposed (p : proposal) | Voted (p : proposal).
Definition minutes := list (nat * statement).

Variable voters : list nat.

Definition was_proposed (z : minutes) (p : proposal) : Prop := In (snd (fst (fst p)), Proposed p) z.
Definition is_chosen (z : minutes) (p : proposal) : Prop :=
  was_proposed z p /\ exists l, is_quorum voters l = true /\ forall k, In k l -> In (k, Voted p) z.

(** The position after which a proposal begins. A configuration never ends, because nothing follows it in its epoch. *)
Definition begins (x : content) : nat := get (dependencies x) sequencer.
Definition ends_by (n : nat) (x : content) : Prop :=
  match x with Records l => last_position l <= n | NextConfiguration _ => False end.

(** A quorum has joined view [v], and the newest proposal that it had accepted satisfies [R]. *)
Definition elected (z : minutes) (v : view) (R : content -> Prop) : Prop :=
  exists l, is_quorum voters (map fst l) = true /\
    (forall j last, In (j, last) l -> In (j, Promised v last) z /\
      forall p, last = Some p -> is_earlier (fst (fst p)) v = true) /\
    forall j b x, newest l = Some (j, (b, x)) -> R x.

(** Why a proposal could be made: as the first one of its view, or after a chosen one. *)
Definition justified (z : minutes) (b : ballot) (x : content) : Prop :=
  match snd b with
  | 0 => False
  | 1 => elected z (fst b) (fun y => y = x \/ ends_by (begins x) y)
  | S n => exists y, is_chosen z ((fst b, n), y) /\ ends_by (begins x) y
  end.

Record Valid (z : minutes) : Prop := {
  V_proposed : forall k b x, In (k, Proposed (b, x)) z ->
    snd (fst b) = k /\ justified z b x /\ forall n, ends_by n x -> begins x <= n;
  V_one : forall b x y, was_proposed z (b, x) -> was_proposed z (b, y) -> x = y;
  V_voted : forall k p, In (k, Voted p) z -> was_proposed z p;
  V_reported : forall k v p, In (k, Promised v (Some p)) z -> was_proposed z p /\ view_upto (fst (fst p)) v;
  V_kept : forall k v last p, In (k, Promised v last) z -> In (k, Voted p) z -> is_earlier (fst (fst p)) v = true ->
    exists q, last = Some q /\ at_most (fst p) (fst q) }.

(** The acceptor with entry [k] has [held] forced updates, and a state that fits what it has said. *)
Record Fits (z : minutes) (k held : nat) (v : view) (last : option proposal) (r : @phase Op) : Prop := {
  F_accepted : forall p, last = Some p -> In (k, Voted p) z /\ view_upto (fst (fst p)) v;
  F_voted : forall p, In (k, Voted p) z -> exists q, last = Some q /\ at_most (fst p) (fst q);
  F_promised : forall u x, In (k, Promised u x) z -> view_upto u v;
  F_proposed : forall p, In (k, Proposed p) z -> view_upto (fst (fst p)) v;
  F_role : match r with
    | Follower => True
    | Candidate answers => snd v = k /\ (forall j x, In (j, x) answers -> In (j, Promised v x) z) /\
        forall p, In (k, Proposed p) z -> fst (fst p) <> v
    | Leader count open accepted_by => snd v = k /\
        (forall p, In (k, Proposed p) z -> fst (fst p) = v -> snd (fst p) <= count) /\
        match open with
        | Some p => fst p = (v, count) /\ was_proposed z p /\ forall j, In j accepted_by -> In (j, Voted p) z
        | None => count = 0 /\ elected z v (ends_by held) \/
            0 < count /\ exists x, is_chosen z ((v, count), x) /\ ends_by held x
        end
    end }.

Lemma valid_nil : Valid [].
Proof. split; cbn; tauto. Qed.

(** An acceptor that has said nothing. *)
Lemma fits_new z k held : (forall s, ~ In (k, s) z) -> Fits z k held (0, 0) None Follower.
Proof. intros H. split; try easy; intros; exfalso; eapply H; eauto. Qed.

Lemma fits_follower z k held v last r : Fits z k held v last r -> Fits z k held v last Follower.
Proof. now intros []. Qed.

(** ** The minutes grow *)

Lemma ends_later n m x : n <= m -> ends_by n x -> ends_by m x.
Proof. destruct x; cbn; lia. Qed.

Lemma chosen_later z z' p : incl z z' -> is_chosen z p -> is_chosen z' p.
Proof. intros I (H & l & Q & V). split; [now apply I|]. exists l. auto. Qed.

Lemma elected_later z z' v (R R' : content -> Prop) : incl z z' -> (forall x, R x -> R' x) ->
  elected z v R -> elected z' v R'.
Proof. intros I H (l & Q & A & N). exists l. splits; eauto. intros j last [? ?]%A. auto. Qed.

Lemma justified_later z z' b x : incl z z' -> justified z b x -> justified z' b x.
Proof.
  intros I. unfold justified. destruct (snd b) as [|[|n]]; [easy|now apply elected_later|].
  intros (y & ? & ?). eauto using chosen_later.
Qed.

(** An acceptor keeps its role as long as it stays in its view and proposes nothing. *)
Lemma keeps_role z z' k held held' v last last' r : incl z z' ->
  (forall p, In (k, Proposed p) z' -> In (k, Proposed p) z) -> held <= held' ->
  Fits z k held v last r -> Fits z' k held' v last' Follower -> Fits z' k held' v last' r.
Proof.
  intros I Old L [_ _ _ _ R] []. split; auto. destruct r as [|answers|count [p|] by_]; auto.
  - destruct R as (? & ? & ?). auto 6.
  - destruct R as (? & ? & ? & ? & ?). splits; auto. now apply I.
  - destruct R as (? & ? & [[? E]|(? & x & ? & ?)]); splits; auto; [left|right]; split; auto.
    + revert E. apply elected_later; eauto using ends_later.
    + eauto using chosen_later, ends_later.
Qed.

(** Other acceptors speak, and more records arrive. *)
Lemma fits_later z z' k held held' v last r : incl z z' -> (forall s, In (k, s) z' -> In (k, s) z) -> held <= held' ->
  Fits z k held v last r -> Fits z' k held' v last r.
Proof.
  intros I Old L H. apply (keeps_role z z' k held held' v last); auto. destruct H as [A ? ? ? _]. split; eauto.
  intros p [? ?]%A. auto.
Qed.

(** ** Safety *)

(** Each proposal with a higher ballot repeats a chosen one, or follows it. The proof is by induction on that ballot. *)
Theorem chosen_is_kept z p q : Valid z -> is_chosen z p -> was_proposed z q -> at_most (fst p) (fst q) ->
  snd p = snd q \/ ends_by (begins (snd q)) (snd p).
Proof.
  destruct p as [c x], q as [[[round leader] n] y]. cbn [fst snd]. intros V [Hx Votes]. revert leader n y.
  induction round as [round IHround] using lt_wf_ind. induction leader as [leader IHleader] using lt_wf_ind.
  assert (IHview : forall b y, is_earlier (fst b) (round, leader) = true -> was_proposed z (b, y) -> at_most c b ->
    x = y \/ ends_by (begins y) x).
  { intros [[r l] m] y [E|[E ?]]%is_earlier_spec; cbn in *; subst; eauto. }
  assert (Through : forall b w y, was_proposed z (b, w) -> x = w \/ ends_by (begins w) x -> ends_by (begins y) w ->
    ends_by (begins y) x).
  { intros b w y Hw [->|E] Ew; auto. revert E. apply ends_later. now apply (V_proposed _ V _ _ _ Hw). }
  induction n as [|n IH]; intros y Hy U; destruct (V_proposed _ V _ _ _ Hy) as (_ & J & _); [easy|].
  assert (D : c = (round, leader, S n) \/ at_most c (round, leader, n)).
  { destruct c as [[? ?] ?]. unfold ballot, view. rewrite !pair_equal_spec. clear - U. compare_ballots. }
  destruct D as [->|D]; [left; eapply V_one; eauto|]. destruct n as [|n].
  - (* The first proposal of a view. One acceptor has both voted for [x] and joined the view, so the newest reported
       proposal is at least as new as [x]. *)
    assert (Earlier : is_earlier (fst c) (round, leader) = true).
    { destruct (V_proposed _ V _ _ _ Hx) as (_ & Jx & _). destruct c as [? [|?]]; [easy|]. clear - D. compare_ballots. }
    destruct J as (l & Ql & Answers & Newest), Votes as (m & Qm & Votes).
    destruct (quorums_intersect _ _ _ Ql Qm) as (j & _ & ([j' last] & <- & Hj)%in_map_iff & Hm%Votes).
    destruct (V_kept _ V _ _ _ _ (proj1 (Answers _ _ Hj)) Hm Earlier) as (q & -> & Uq).
    destruct (newest_highest _ _ _ Hj) as (k & [b w] & N & Ub).
    destruct (Answers _ _ (newest_in _ _ _ N)) as [[Hw _]%(V_reported _ V) Before].
    pose proof (IHview b w (Before _ eq_refl) Hw (at_most_trans _ _ _ Uq Ub)).
    destruct (Newest _ _ _ N) as [->|?]; eauto.
  - destruct J as (w & [Hw _] & E). right. eauto.
Qed.

(** ** The rules *)

Ltac new_or_old H := destruct H as [H|H]; [inversion H; subst; clear H|].

(** Only the new statement needs a proof. *)
Lemma valid_cons z k s : Valid z ->
  match s with
  | Promised v last => (forall p, last = Some p -> was_proposed z p /\ view_upto (fst (fst p)) v) /\
      forall p, In (k, Voted p) z -> exists q, last = Some q /\ at_most (fst p) (fst q)
  | Proposed (b, x) => snd (fst b) = k /\ justified z b x /\ (forall n, ends_by n x -> begins x <= n) /\
      forall y, ~ was_proposed z (b, y)
  | Voted p => was_proposed z p /\ forall v last, In (k, Promised v last) z -> view_upto v (fst (fst p))
  end -> Valid ((k, s) :: z).
Proof.
  intros V N. pose proof (incl_tl (k, s) (incl_refl z)) as I. split.
  - intros j b x H. new_or_old H; [destruct N as (? & ? & ? & _)|destruct (V_proposed _ V _ _ _ H) as (? & ? & ?)];
      eauto using justified_later.
  - intros b x y [Hx|Hx] [Hy|Hy]; [congruence| | |eapply V_one; eauto].
    + injection Hx as _ ->. now apply N in Hy.
    + injection Hy as _ ->. now apply N in Hx.
  - intros j p H. right. new_or_old H; [apply N|eapply V_voted; eauto].
  - intros j v p H. enough (was_proposed z p /\ view_upto (fst (fst p)) v) as [] by (split; [now right|easy]).
    new_or_old H; [now apply N|eapply V_reported; eauto].
  - intros j v last p [Hv|Hv] [Hp|Hp] E; [congruence| | |eapply V_kept; eauto].
    + injection Hv as -> ->. now apply N.
    + injection Hp as -> ->. apply N, not_earlier in Hv. congruence.
Qed.

Section Rules.
Context {z : minutes} {k held : nat} {v : view} {last : option proposal}.
Notation fits := (Fits z k held v last).

Lemma join_rule r w : fits r -> view_upto v w -> Fits z k held w last Follower.
Proof.
  intros [A ? ? ? _] U. split; eauto using view_upto_trans. intros p [? ?]%A. eauto using view_upto_trans.
Qed.

Lemma promise_rule r : Valid z -> fits r ->
  let z' := (k, Promised v last) :: z in Valid z' /\ Fits z' k held v last r.
Proof.
  intros V H. pose proof H as [A B ? ? _]. split.
  - apply valid_cons; auto. split; auto. intros p [? ?]%A. eauto using V_voted.
  - apply (keeps_role z _ k held held v last); auto with datatypes; [now intros p [|]|]. split; auto.
    + intros p [? ?]%A. auto with datatypes.
    + intros p [|]; [easy|auto].
    + intros u x Hu. new_or_old Hu; [right|]; eauto.
    + intros p [|]; [easy|auto].
Qed.

Lemma answer_rule answers some : fits (Candidate answers) ->
  (forall j x, In (j, x) some -> In (j, x) answers \/ In (j, Promised v x) z) -> fits (Candidate some).
Proof. intros [? ? ? ? (? & ? & ?)] New. split; auto. splits; auto. intros j x [|]%New; auto. Qed.

(** A candidate has proposed nothing in its view, so all reported proposals are older. *)
Lemma candidate_elected answers (R : content -> Prop) : Valid z -> fits (Candidate answers) ->
  is_quorum voters (map fst answers) = true -> (forall j b x, newest answers = Some (j, (b, x)) -> R x) ->
  elected z v R.
Proof.
  intros V [_ _ _ _ (Own & Answers & Silent)] Q N. exists answers. splits; auto. intros j x H%Answers. split; auto.
  intros p ->. apply (V_reported _ V) in H as [H [E|]%view_upto_cases]; auto.
  destruct (Silent p); auto. unfold was_proposed in H. now rewrite <- Own, <- E.
Qed.

Lemma lead_rule answers : Valid z -> fits (Candidate answers) -> is_quorum voters (map fst answers) = true ->
  (forall j b x, newest answers = Some (j, (b, x)) -> ends_by held x) -> fits (Leader 0 None []).
Proof.
  intros V H Q N. pose proof (candidate_elected _ _ V H Q N). destruct H as [? ? ? ? (? & _ & Silent)].
  split; auto. splits; auto. now intros p ?%Silent.
Qed.

Lemma makes_proposal r count x : Valid z -> fits r -> snd v = k ->
  (forall p, In (k, Proposed p) z -> fst (fst p) = v -> snd (fst p) < count) ->
  justified z (v, count) x -> (forall n, ends_by n x -> begins x <= n) ->
  let p := ((v, count), x) in let z' := (k, Proposed p) :: z in
  Valid z' /\ Fits z' k held v last (Leader count (Some p) []).
Proof.
  intros V [A ? ? ? _] Own Below J B. split; [|split].
  - apply valid_cons; auto. splits; auto. unfold was_proposed. cbn [fst]. rewrite Own.
    intros y L%Below; auto. cbn in L. lia.
  - intros p [? ?]%A. auto with datatypes.
  - intros p [|]; [easy|auto].
  - intros u y [|]; [easy|eauto].
  - intros p [[= <-]|]; [now right|auto].
  - splits; auto; [|left; cbn; now rewrite Own|easy]. intros p [[= <-]|] E; auto using Nat.lt_le_incl.
Qed.

(** A new leader proposes the newest reported proposal again. *)
Lemma complete_rule answers j b x : Valid z -> fits (Candidate answers) -> is_quorum voters (map fst answers) = true ->
  newest answers = Some (j, (b, x)) -> let p := ((v, 1), x) in let z' := (k, Proposed p) :: z in
  was_proposed z (b, x) /\ Valid z' /\ Fits z' k held v last (Leader 1 (Some p) []).
Proof.
  intros V H Q N. destruct (F_role _ _ _ _ _ _ H) as (Own & Answers & Silent).
  destruct (V_reported _ V _ _ _ (Answers _ _ (newest_in _ _ _ N))) as [Hx _]. split; auto.
  eapply makes_proposal; eauto.
  - now intros p ?%Silent.
  - apply (candidate_elected answers); auto. left. congruence.
  - apply (V_proposed _ V _ _ _ Hx).
Qed.

(** A leader proposes something new, which begins where its own log ends. *)
Lemma propose_rule count accepted_by x : Valid z -> fits (Leader count None accepted_by) -> begins x = held ->
  (forall n, ends_by n x -> held <= n) -> let p := ((v, S count), x) in let z' := (k, Proposed p) :: z in
  Valid z' /\ Fits z' k held v last (Leader (S count) (Some p) []).
Proof.
  intros V H B E. destruct (F_role _ _ _ _ _ _ H) as (Own & Below & Last). eapply makes_proposal; eauto.
  - intros p ? ?. now apply Nat.lt_succ_r, Below.
  - unfold justified. cbn [fst snd]. rewrite B. destruct Last as [[-> El]|[? ?]]; [|now destruct count].
    revert El. apply elected_later; auto using incl_refl.
  - now rewrite B.
Qed.

(** An acceptor that votes in a later view must be a follower. *)
Lemma vote_rule r p : Valid z -> fits r -> was_proposed z p -> view_upto v (fst (fst p)) ->
  (forall q, last = Some q -> at_most (fst q) (fst p)) -> fst (fst p) = v \/ r = Follower ->
  let z' := (k, Voted p) :: z in Valid z' /\ Fits z' k held (fst (fst p)) (Some p) r.
Proof.
  intros V H Hp U Newer R z'. pose proof H as [_ B ? ? _]. split; [apply valid_cons; eauto using view_upto_trans|].
  assert (Fits z' k held (fst (fst p)) (Some p) Follower).
  { split; auto.
    - intros q [= <-]. split; [now left|now right].
    - intros q Hq. exists p. split; auto.
      destruct Hq as [[= <-]|(o & ? & ?)%B]; eauto using at_most_refl, at_most_trans.
    - intros u x [|]; [easy|eauto using view_upto_trans].
    - intros q [|]; [easy|eauto using view_upto_trans]. }
  destruct R as [E| ->]; auto. rewrite E in *.
  apply (keeps_role z _ k held held v last); unfold z'; auto with datatypes. now intros q [|].
Qed.

Lemma count_rule count p accepted_by j y : Valid z -> fits (Leader count (Some p) accepted_by) ->
  In (j, Voted (fst p, y)) z -> fits (Leader count (Some p) (put_entry (fun j => j) j accepted_by)).
Proof.
  intros V [? ? ? ? (? & ? & ? & Hp & ?)] Hj. split; auto. splits; auto. intros i [->|[? _]]%in_put_entry; auto.
  destruct p as [b x]. now rewrite (V_one _ V b x y Hp (V_voted _ V _ _ Hj)).
Qed.

(** The leader's own vote completes a quorum. It may propose again when it has the chosen records. *)
Lemma choose_rule count p accepted_by : Valid z -> fits (Leader count (Some p) accepted_by) ->
  is_quorum voters (k :: accepted_by) = true -> let z' := (k, Voted p) :: z in
  fst (fst p) = v /\ Valid z' /\ is_chosen z' p /\ Fits z' k held v (Some p) (Leader count (Some p) accepted_by).
Proof.
  intros V H Q z'. destruct (F_role _ _ _ _ _ _ H) as (Own & Below & Eb & Hp & Votes).
  assert (Ev : fst (fst p) = v) by now rewrite Eb.
  destruct (vote_rule _ p V H Hp) as [V' H']; auto.
  - rewrite Ev. now right.
  - intros q [Hq%(V_voted _ V) [E|E]%view_upto_cases]%(F_accepted _ _ _ _ _ _ H); rewrite Eb.
    + unfold was_proposed in Hq. rewrite E, Own in Hq. specialize (Below q Hq E). rewrite <- E. clear - Below.
      compare_ballots.
    + clear - E. compare_ballots.
  - rewrite Ev in H'. splits; auto. split; [now right|]. exists (k :: accepted_by). split; auto.
    intros j [<-|?]; [now left|right; auto].
Qed.

Lemma continue_rule count p accepted_by : Valid z -> fits (Leader count (Some p) accepted_by) -> is_chosen z p ->
  ends_by held (snd p) -> fits (Leader count None accepted_by).
Proof.
  destruct p as [b x]. intros V [? ? ? ? (? & ? & Eb & Hp & _)] Hc E. cbn in Eb. subst b. split; auto. splits; auto.
  right. split; eauto. destruct (V_proposed _ V _ _ _ Hp) as (_ & J & _). destruct count; [easy|lia].
Qed.
End Rules.

Lemma stand_rule z k held v last r : Valid z -> Fits z k held v last r ->
  let w := (S (fst v), k) in let z' := (k, Promised w last) :: z in
  Valid z' /\ Fits z' k held w last (Candidate [(k, last)]).
Proof.
  intros V H w. destruct (promise_rule Follower V (join_rule r w H ltac:(left; cbn; lia))) as [V' []].
  split; auto. split; auto. splits; auto.
  - intros j x [[= <- <-]|[]]. now left.
  - intros p [|U%(F_proposed _ _ _ _ _ _ H)] E; [easy|]. rewrite E in U. destruct U as [U|[U _]]; cbn in U; lia.
Qed.
End Paxos.
