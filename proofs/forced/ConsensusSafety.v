(** Proves that in every run of [Consensus], all replicas apply the same ordered updates in the same order. As in Paxos,
    any two quorums intersect, so later ballots preserve a chosen proposal. *)
From Coq Require Import List Arith Lia Bool Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution Consensus Positions.

(** ** The order of ballots *)
Definition view_upto (u v : view) : Prop := fst u < fst v \/ fst u = fst v /\ snd u <= snd v.
Definition at_most (a b : ballot) : Prop := fst (fst a) < fst (fst b) \/ fst (fst a) = fst (fst b) /\
  (snd (fst a) < snd (fst b) \/ snd (fst a) = snd (fst b) /\ snd a <= snd b).

Lemma earlier_spec u v : earlier u v = true <-> fst u < fst v \/ fst u = fst v /\ snd u < snd v.
Proof. unfold earlier. rewrite orb_true_iff, andb_true_iff, !Nat.ltb_lt, Nat.eqb_eq. tauto. Qed.
Lemma same_spec u v : same u v = true <-> u = v.
Proof.
  unfold same. rewrite andb_true_iff, !Nat.eqb_eq. destruct u, v. simpl.
    split; [intros [-> ->]; auto|intros E; injection E; auto].
Qed.
Lemma not_earlier u v : earlier u v = false <-> view_upto v u.
Proof.
  pose proof (earlier_spec u v) as E. unfold view_upto. destruct (earlier u v); split; intros H; try easy.
  - pose proof (proj1 E eq_refl). lia.
  - assert (~ (fst u < fst v \/ fst u = fst v /\ snd u < snd v)) by (intros X; apply E in X; easy). lia.
Qed.
Lemma lower_spec a b : lower a b = true <-> ~ at_most b a.
Proof.
  unfold lower. rewrite orb_true_iff, andb_true_iff, earlier_spec, same_spec, Nat.ltb_lt. unfold at_most.
  destruct a as [[ar al] ac], b as [[br bl] bc]. simpl. split.
  - intros [H|[E H]]; [lia|]. injection E as -> ->. lia.
  - intros H. destruct (Nat.eq_dec ar br) as [->|]; [|lia]. destruct (Nat.eq_dec al bl) as [->|]; [|lia]. right.
      split; auto. lia.
Qed.
Lemma lower_false a b : lower a b = false <-> at_most b a.
Proof.
  pose proof (lower_spec a b) as E. unfold at_most in *. destruct (lower a b); split; intros H; try easy.
  - pose proof (proj1 E eq_refl). lia.
  - assert (~ ~ at_most b a) by (intros X; apply E in X; easy). unfold at_most in *. lia.
Qed.
Lemma at_most_refl a : at_most a a.
Proof. unfold at_most. lia. Qed.
Lemma at_most_trans a b c : at_most a b -> at_most b c -> at_most a c.
Proof. unfold at_most. lia. Qed.
Lemma at_most_dec a b : at_most a b \/ at_most b a.
Proof. unfold at_most. lia. Qed.

(** Two quorums have a member in common. *)
Lemma filters_meet {A} (f g : A -> bool) l : length l < length (filter f l) + length (filter g l) ->
  exists x, In x l /\ f x = true /\ g x = true.
Proof.
  induction l as [|a l IH]; simpl; intros H; [lia|].
  destruct (f a) eqn:F, (g a) eqn:G; simpl in H; eauto;
    destruct IH as (x & Hx & ?); try lia; exists x; auto.
Qed.

Section ConsensusSafety.
Context {Op Val : Type} {P : Params Op Val}.
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation state := (@state Op Val).
Notation seat := (@seat Op).
Notation proposal := (@proposal Op).
Variable SEQ : nat.
Variable voters : list nat.
Hypothesis place : SEQ < nR.
Notation held := (held SEQ).
Notation step := (step SEQ voters).
Notation chosen := (chosen voters).
Notation is_quorum := (is_quorum voters).
Notation is_ordered := (is_ordered SEQ).
Notation turns := (turns SEQ).

Lemma quorums_intersect l m : is_quorum l = true -> is_quorum m = true -> exists k, In k l /\ In k m.
Proof.
  unfold Consensus.is_quorum. rewrite !Nat.ltb_lt. intros A B.
  destruct (filters_meet (fun k => existsb (Nat.eqb k) l) (fun k => existsb (Nat.eqb k) m) voters) as (k & _ & F & G);
    [lia|].
  apply existsb_exists in F as (x & Hx & Ex), G as (y & Hy & Ey). apply Nat.eqb_eq in Ex, Ey. subst. eauto.
Qed.

Lemma newest_in (l : list (nat * option proposal)) j x : newest l = Some (j, x) -> In (j, Some x) l.
Proof.
  induction l as [|[k y] l IH]; simpl; intros H; [easy|]. destruct y as [p|]; auto.
  destruct (newest l) as [[k' q]|]; [|injection H as <- <-; auto].
  destruct (lower (fst p) (fst q)); injection H as <- <-; auto.
Qed.
Lemma newest_top (l : list (nat * option proposal)) j c p : In (j, Some (c, p)) l ->
  exists k b q, newest l = Some (k, (b, q)) /\ at_most c b.
Proof.
  induction l as [|[k x] l IH]; simpl; [easy|]. intros [E|H].
  - injection E as -> ->. destruct (newest l) as [[k' [d r]]|]; [|eauto 6 using at_most_refl]. simpl.
    destruct (lower c d) eqn:U; [|eauto 6 using at_most_refl]. exists k', d, r. split; auto. apply lower_spec in U.
    destruct (at_most_dec c d); easy.
  - destruct (IH H) as (k' & b & q & -> & U). destruct x as [[d r]|]; [|eauto]. simpl.
      destruct (lower d b) eqn:V; [eauto|].
    exists k, d, r. split; auto. apply lower_false in V. eapply at_most_trans; eauto.
Qed.

(** ** Proposals *)
Definition begins (l : list urec) : nat := get (depends l) SEQ.

Lemma decided_spec t l : forall n r, In r (decided SEQ t n l) -> is_ordered r = true /\ n < r_seq r <= n + length l /\
  shaped SEQ r /\ r_org r < nR /\ In (r_cid r) (map q_cid l).
Proof.
  induction l as [|q l IH]; simpl; intros n r H; [easy|]. destruct H as [<-|H].
  - unfold Positions.is_ordered, shaped, r_seq. simpl. unfold Positions.is_ordered. simpl.
      rewrite Nat.eqb_refl, !get_vset_eq by assumption.
    splits; auto; lia.
  - destruct (IH _ _ H) as (A & B & C & D & E). splits; auto; lia.
Qed.
Lemma decided_turns t l : forall n, turns (decided SEQ t n l) = seq (S n) (length l).
Proof.
  induction l as [|q l IH]; intros n; auto. simpl. rewrite <- IH. unfold Positions.turns, Positions.is_ordered. simpl.
  rewrite Nat.eqb_refl. simpl. f_equal. unfold r_seq. simpl. now apply get_vset_eq.
Qed.
Lemma decided_final t l : forall n, l <> [] -> final (decided SEQ t n l) = n + length l.
Proof.
  unfold final. generalize 0. induction l as [|q l IH]; intros z n H; [easy|]. simpl.
  assert (E : r_seq (mkrec SEQ (vset nR t SEQ (S n)) (q_cid q) (q_ack q) (vset nR t SEQ n) (q_op q)) = S n).
  { unfold r_seq. simpl. now apply get_vset_eq. }
  rewrite E. destruct l as [|q' l]; [simpl; lia|]. rewrite IH by easy. simpl. lia.
Qed.
Lemma decided_begins t l n : l <> [] -> begins (decided SEQ t n l) = n.
Proof. destruct l; [easy|]. intros _. unfold begins. simpl. now apply get_vset_eq. Qed.
Lemma decided_one t l r r' : NoDup (map q_cid l) -> forall n, In r (decided SEQ t n l) -> In r' (decided SEQ t n l) ->
  r_seq r = r_seq r' \/ r_cid r = r_cid r' -> r = r'.
Proof.
  induction l as [|q l IH]; simpl; intros N n H H' E; [easy|]. inversion N as [|? ? Nq Nl]. subst.
  assert (Z : forall x y, In x (decided SEQ t (S n) l) ->
    y = mkrec SEQ (vset nR t SEQ (S n)) (q_cid q) (q_ack q) (vset nR t SEQ n) (q_op q) ->
    ~ (r_seq x = r_seq y \/ r_cid x = r_cid y)).
  { intros x y Hx ->. destruct (decided_spec _ _ _ _ Hx) as (_ & B & _ & _ & C). unfold r_seq at 2. simpl.
    rewrite get_vset_eq by assumption. intros [X|X]; [lia|]. now rewrite X in C. }
  destruct H as [<-|H], H' as [<-|H']; eauto; exfalso; eapply Z; eauto. destruct E; auto.
Qed.

(** A record that may be in logs: one of a chosen proposal. *)
Definition elect (s : state) (r : urec) : Prop := exists b p, In (b, p) (proposed s) /\ chosen s b /\ In r p.
(** A proposal continues the chosen records, and contains none of their requests again. *)
Definition continues (s : state) (p : list urec) : Prop := exists t n l, p = decided SEQ t n l /\ l <> [] /\
  NoDup (map q_cid l) /\ forall m, 0 < m <= n -> exists r, elect s r /\ r_seq r = m /\ ~ In (r_cid r) (map q_cid l).

Lemma begins_final s p : continues s p -> begins p < final p.
Proof.
  intros (t & n & l & -> & N & _). rewrite decided_begins, decided_final by assumption. destruct l; [easy|]. simpl. lia.
Qed.

(** ** The invariant *)
(** A quorum joined the view, and the newest proposal that it had accepted is as [R] says. *)
Definition elected (s : state) (v : view) (R : list urec -> Prop) : Prop := exists l, is_quorum (map fst l) = true /\
  (forall j x, In (j, x) l -> In (j, v, x) (answered s) /\ forall b p, x = Some (b, p) -> earlier (fst b) v = true) /\
  forall j b p, newest l = Some (j, (b, p)) -> R p.
(** Why a proposal could be made: as the first one of its view, or after a chosen one. *)
Definition justified (s : state) (b : ballot) (p : list urec) : Prop := match snd b with
  | 0 => False
  | 1 => elected s (fst b) (fun q => q = p \/ final q <= begins p)
  | S k => exists q, In ((fst b, k), q) (proposed s) /\ chosen s (fst b, k) /\ final q <= begins p
  end.

Definition leads_well (s : state) (i : nat) (a : seat) : Prop := match role a with
  | Follower => True
  | Candidate l => snd (joined a) = i /\ (forall j x, In (j, x) l -> In (j, joined a, x) (answered s)) /\
      forall b p, In (b, p) (proposed s) -> fst b <> joined a
  | Leader n o m => snd (joined a) = i /\ (forall b p, In (b, p) (proposed s) -> fst b = joined a -> snd b <= n) /\
      match o with
      | None => n = 0 /\ elected s (joined a) (fun p => final p <= held (rms s i)) \/
          0 < n /\ exists p, In ((joined a, n), p) (proposed s) /\ chosen s (joined a, n) /\ final p <= held (rms s i)
      | Some (b, p) => b = (joined a, n) /\ In (b, p) (proposed s) /\ begins p <= held (rms s i) /\
          forall j, In j m -> In (j, b) (voted s)
      end
  end.
Record seated (s : state) (i : nat) (a : seat) : Prop := {
  S_accepted : forall b p, accepted a = Some (b, p) ->
    In (b, p) (proposed s) /\ view_upto (fst b) (joined a) /\ begins p <= held (rms s i);
  S_voted : forall b, In (i, b) (voted s) -> exists c p, accepted a = Some (c, p) /\ at_most b c;
  S_answered : forall v x, In (i, v, x) (answered s) -> view_upto v (joined a) /\
    forall b, In (i, b) (voted s) -> earlier (fst b) v = true -> exists c p, x = Some (c, p) /\ at_most b c;
  S_leads : leads_well s i a;
  S_own : forall b p, accepted a = Some (b, p) -> In (i, b) (voted s) }.

Record sound (s : state) (i : nat) : Prop := {
  R_fits : fits SEQ (rms s i) (hist s i);
  R_me : me (rms s i) = i;
  R_made : forall r, In r (hist s i) \/ In r (pend (rms s i)) -> In r (made s);
  R_known : forall m, 0 < m <= held (rms s i) ->
    exists r, elect s r /\ r_seq r = m /\ known (rms s i) (r_cid r) = true }.

Record Inv (s : state) : Prop := {
  I_seat : forall i, seated s i (seats s i);
  I_sound : forall i, sound s i;
  I_made : forall r, In r (made s) -> r_org r < nR /\ shaped SEQ r /\ (is_ordered r = true -> elect s r);
  I_answered : forall i v b p, In (i, v, Some (b, p)) (answered s) -> In (b, p) (proposed s) /\ view_upto (fst b) v;
  I_proposed : forall b p, In (b, p) (proposed s) -> justified s b p /\ continues s p /\
    view_upto (fst b) (joined (seats s (snd (fst b))));
  I_one : forall b p q, In (b, p) (proposed s) -> In (b, q) (proposed s) -> p = q }.

(** ** A chosen proposal is kept by all higher ballots *)
Lemma kept s : Inv s -> forall c p, In (c, p) (proposed s) -> chosen s c -> forall vr vl k q,
  In (((vr, vl), k), q) (proposed s) -> at_most c ((vr, vl), k) -> p = q \/ final p <= begins q.
Proof.
  intros I c p Hp Hc vr. induction vr as [vr IHr] using lt_wf_ind. intros vl. induction vl as [vl IHl] using lt_wf_ind.
  assert (IHv : forall e t, In (e, t) (proposed s) -> earlier (fst e) (vr,
    vl) = true -> at_most c e -> p = t \/ final p <= begins t).
  { intros [[er el] ek] t Ht E U. apply earlier_spec in E. simpl in E. destruct E as [E|[-> E]]; eauto. }
  intros k. induction k as [k IHk] using lt_wf_ind. intros q Hq U.
  destruct (I_proposed _ I _ _ Hq) as (J & Q & _). unfold justified in J. simpl in J.
  assert (D : c = ((vr, vl), k) \/ earlier (fst c) (vr, vl) = true \/ fst c = (vr, vl) /\ snd c < k).
  { destruct c as [[cr cl] ck]. rewrite earlier_spec. unfold at_most in U. simpl in *.
    destruct (Nat.eq_dec cr vr) as [->|]; [|lia]. destruct (Nat.eq_dec cl vl) as [->|]; [|lia].
    destruct (Nat.eq_dec ck k) as [->|]; auto. right; right. split; auto. lia. }
  destruct D as [->|D]; [left; now apply (I_one _ I ((vr, vl), k))|]. destruct k as [|[|k]]; [easy| |].
  - destruct D as [D|[_ D]]; cycle 1.
    { destruct (I_proposed _ I _ _ Hp) as (J' & _). unfold justified in J'. now replace (snd c) with 0 in J' by lia. }
    destruct J as (l & M & Hl & HR), Hc as (m & M' & Hm).
    destruct (quorums_intersect _ _ M M') as (j & Hjl & Hjm).
    apply in_map_iff in Hjl as ([j' x] & Ej & Hx). simpl in Ej. subst j'. destruct (Hl j x Hx) as [Hjx _].
    destruct (S_answered _ _ _ (I_seat _ I j) _ x Hjx) as [_ Hv].
    destruct (Hv c (Hm j Hjm) D) as (d & r & -> & Ud).
    destruct (newest_top l j d r Hx) as (j' & e & t & L & Ue). pose proof (newest_in l j' (e, t) L) as Hj'.
    destruct (Hl _ _ Hj') as [Hje Hlt]. specialize (Hlt _ _ eq_refl). destruct (I_answered _ I _ _ _ _ Hje) as [He _].
    destruct (IHv e t He Hlt) as [->|X]; [eapply at_most_trans; eauto|now apply (HR j' e)|].
    destruct (HR _ _ _ L) as [->|Y]; auto. destruct (I_proposed _ I _ _ He) as (_ & C & _).
      pose proof (begins_final _ _ C). right. lia.
  - destruct J as (r & Hr & _ & Hlt). destruct (I_proposed _ I _ _ Hr) as (_ & C & _). pose proof (begins_final _ _ C).
    right. destruct (IHk (S k)) with (q := r) as [->|]; auto; try lia.
    destruct D as [D|[D D']].
    + apply earlier_spec in D. unfold at_most. simpl in *. lia.
    + unfold at_most. rewrite D. simpl. lia.
Qed.

(** Chosen records with the same position, or with the same request, are equal. *)
Lemma elect_one s r r' : Inv s -> elect s r -> elect s r' -> r_seq r = r_seq r' \/ r_cid r = r_cid r' -> r = r'.
Proof.
  assert (Z : forall r r' b p c q, Inv s -> In (b, p) (proposed s) -> In (c,
    q) (proposed s) -> chosen s b -> chosen s c ->
    In r p -> In r' q -> at_most b c -> r_seq r = r_seq r' \/ r_cid r = r_cid r' ->
    r = r' \/ r_seq r <> r_seq r' /\ exists x, elect s x /\ r_seq x = r_seq r /\ r_cid x <> r_cid r').
  { intros x y b p c q I Hp Hq Cb Cc Hx Hy U E. destruct c as [[cr cl] ck].
    destruct (I_proposed _ I _ _ Hq) as (_ & (t & n & l & -> & N & D & F) & _).
    destruct (kept s I b p Hp Cb cr cl ck _ Hq U) as [->|K]; [left; now apply (decided_one t l x y D n)|]. right.
    rewrite decided_begins in K by assumption. destruct (I_proposed _ I _ _ Hp) as (_ & (t' & n' & l' & ->
      & N' & _) & _).
    rewrite decided_final in K by assumption. destruct (decided_spec _ _ _ _ Hx) as (_ & B & _).
    destruct (decided_spec _ _ _ _ Hy) as (_ & B' & _ & _ & C). split; [lia|].
    destruct (F (r_seq x)) as (z & Hz & Ez & Nz); [lia|]. exists z. splits; auto. congruence. }
  (* First by position, then by request. *)
  assert (Y : forall r r', Inv s -> elect s r -> elect s r' -> r_seq r = r_seq r' -> r = r').
  { intros x y I (b & p & Hp & Cb & Hx) (c & q & Hq & Cc & Hy) E. destruct (at_most_dec b c) as [U|U].
    - destruct (Z x y b p c q) as [|[N _]]; auto. easy.
    - destruct (Z y x c q b p) as [|[N _]]; auto. now symmetry in E. }
  intros I H H' [E|E]; auto. pose proof H as (b & p & Hp & Cb & Hx). pose proof H' as (c & q & Hq & Cc & Hy).
  destruct (at_most_dec b c) as [U|U].
  - destruct (Z r r' b p c q) as [|(_ & z & Hz & Ez & Nz)]; auto. apply Y in Ez; auto. now subst z.
  - destruct (Z r' r c q b p) as [|(_ & z & Hz & Ez & Nz)]; auto. apply Y in Ez; auto. subst z. now symmetry in E.
Qed.

(** ** Every step preserves the invariant *)
Record grows (s s' : state) (i : nat) : Prop := {
  G_answered : incl (answered s) (answered s');
  G_proposed : incl (proposed s) (proposed s');
  G_voted : incl (voted s) (voted s');
  G_made : incl (made s) (made s');
  G_others : forall j, j <> i -> rms s' j = rms s j /\ hist s' j = hist s j /\ seats s' j = seats s j;
  G_held : held (rms s i) <= held (rms s' i);
  G_view : view_upto (joined (seats s i)) (joined (seats s' i)) }.

Section Grows.
Variables (s s' : state) (i : nat).
Hypothesis G : grows s s' i.

Lemma held_grows j : held (rms s j) <= held (rms s' j).
Proof. destruct (Nat.eq_dec j i) as [->|N]; [apply G|]. destruct (G_others _ _ _ G j N) as (-> & _). auto. Qed.
Lemma chosen_grows b : chosen s b -> chosen s' b.
Proof. intros (l & M & H). exists l. split; auto. intros j Hj. now apply (G_voted _ _ _ G), H. Qed.
Lemma elect_grows r : elect s r -> elect s' r.
Proof. intros (b & p & Hb & C & Hr). exists b, p. splits; auto;
  [now apply (G_proposed _ _ _ G)|now apply chosen_grows]. Qed.
Lemma elected_grows v (R R' : list urec -> Prop) : (forall q, R q -> R' q) -> elected s v R -> elected s' v R'.
Proof.
  intros K (l & M & H & L). exists l. splits; auto; [|intros j b q E; now apply K, (L j b q)].
  intros j x Hx. destruct (H j x Hx) as [A B]. split; auto. now apply (G_answered _ _ _ G).
Qed.
Lemma justified_grows b p : justified s b p -> justified s' b p.
Proof.
  unfold justified. destruct (snd b) as [|[|k]]; auto; [now apply elected_grows|].
  intros (q & Hq & C & L). exists q. splits; auto; [now apply (G_proposed _ _ _ G)|now apply chosen_grows].
Qed.
Lemma continues_grows p : continues s p -> continues s' p.
Proof.
  intros (t & n & l & E & N & D & F). exists t, n, l. splits; auto. intros m Hm. destruct (F m Hm) as (r & Hr & X).
  exists r. split; auto. now apply elect_grows.
Qed.

Lemma leads_grows j a : (forall b p, In (b, p) (proposed s') -> In (b, p) (proposed s) \/ fst b <> joined a) ->
  leads_well s j a -> leads_well s' j a.
Proof.
  intros N L. pose proof (held_grows j) as Hh. unfold leads_well in *. destruct (role a) as [|l|n o m]; auto.
  - destruct L as (X & Y & Z). splits; auto; [intros k x H; now apply (G_answered _ _ _ G), Y|].
    intros b q Hb. destruct (N b q Hb); eauto.
  - destruct L as (X & Y & Z). splits; auto; [intros b q Hb E; destruct (N b q Hb); eauto; easy|].
      destruct o as [[b p]|].
    + destruct Z as (A & B & C & D). splits; auto; [now apply (G_proposed _ _ _ G)|lia|].
      intros k Hk. now apply (G_voted _ _ _ G), D.
    + destruct Z as [[-> Z]|(Z & p & Hp & C & F)]; [left; split; auto|right; split; auto].
      * revert Z. apply elected_grows. intros q. lia.
      * exists p. splits; [now apply (G_proposed _ _ _ G)|now apply chosen_grows|lia].
Qed.

(** A seat that did nothing. *)
Lemma seated_grows j a : (forall b, In (j, b) (voted s') -> In (j, b) (voted s)) ->
  (forall v x, In (j, v, x) (answered s') -> In (j, v, x) (answered s)) ->
  (forall b p, In (b, p) (proposed s') -> In (b, p) (proposed s) \/ snd (fst b) <> j) ->
  seated s j a -> seated s' j a.
Proof.
  intros NV NA NP [A V J L O]. constructor.
  - intros b p E. destruct (A b p E) as (X & Y & Z). pose proof (held_grows j).
      splits; auto; [now apply (G_proposed _ _ _ G)|lia].
  - intros b Hb. now apply V, NV.
  - intros v x Hx. destruct (J v x (NA _ _ Hx)) as [X Y]. split; [exact X|]. intros b Hb. now apply Y, NV.
  - unfold leads_well in L. destruct (role a) as [|l|n o m] eqn:R; [unfold leads_well; now rewrite R| |];
      (apply leads_grows; [|unfold leads_well; now rewrite R]); intros b p Hb; destruct (NP b p Hb); auto;
      right; intros E; destruct L as (L & _); congruence.
  - intros b p E. apply (G_voted _ _ _ G); eauto.
Qed.

Lemma sound_others j : j <> i -> sound s j -> sound s' j.
Proof.
  intros N [F M H K]. destruct (G_others _ _ _ G j N) as (E & E' & _). constructor; rewrite ?E, ?E'; auto.
  - intros r Hr. now apply (G_made _ _ _ G), H.
  - intros m Hm. destruct (K m Hm) as (r & Hr & X). exists r. split; auto. now apply elect_grows.
Qed.

(** Only the new parts of the state need a proof. *)
Lemma inv_grows : Inv s -> seated s' i (seats s' i) -> sound s' i ->
  (forall r, In r (made s') -> In r (made s) \/ r_org r < nR /\ shaped SEQ r /\ (is_ordered r = true -> elect s' r)) ->
  (forall j b, In (j, b) (voted s') -> In (j, b) (voted s) \/ j = i) ->
  (forall j v x, In (j, v, x) (answered s') -> In (j, v, x) (answered s) \/ j = i /\
    forall b p, x = Some (b, p) -> In (b, p) (proposed s) /\ view_upto (fst b) v) ->
  (forall b p, In (b, p) (proposed s') -> In (b, p) (proposed s) \/ justified s' b p /\ continues s' p /\
    fst b = joined (seats s' i) /\ snd (fst b) = i /\ forall q, In (b, q) (proposed s') -> q = p) ->
  Inv s'.
Proof.
  intros I Si So Hm Hv Ha Hp. constructor.
  - intros j. destruct (Nat.eq_dec j i) as [->|N]; auto. destruct (G_others _ _ _ G j N) as (_ & _ & E). rewrite E.
    apply seated_grows; [| | |apply I].
    + intros b Hb. now destruct (Hv j b Hb).
    + intros v x Hx. now destruct (Ha j v x Hx) as [|[]].
    + intros b p Hb. destruct (Hp b p Hb) as [|(_ & _ & _ & X & _)]; auto. right. congruence.
  - intros j. destruct (Nat.eq_dec j i) as [->|N]; auto. apply sound_others; auto. apply I.
  - intros r Hr. destruct (Hm r Hr) as [H|]; auto. destruct (I_made _ I r H) as (A & B & C). splits; auto.
    intros O. now apply elect_grows, C.
  - intros j v b p H. destruct (Ha _ _ _ H) as [H'|[_ H']].
    + destruct (I_answered _ I _ _ _ _ H'). split; auto. now apply (G_proposed _ _ _ G).
    + destruct (H' b p eq_refl). split; auto. now apply (G_proposed _ _ _ G).
  - intros b p H. destruct (Hp b p H) as [H'|(A & B & C & D & _)].
    + destruct (I_proposed _ I b p H') as (A & B & C). splits; [now apply justified_grows|now apply continues_grows|].
      destruct (Nat.eq_dec (snd (fst b)) i) as [E|N].
      * rewrite E in *. pose proof (G_view _ _ _ G). unfold view_upto in *. lia.
      * now destruct (G_others _ _ _ G _ N) as (_ & _ & ->).
    + splits; auto. rewrite D, C. unfold view_upto. lia.
  - intros b p q H1 H2. destruct (Hp b p H1) as [H1'|(_ & _ & _ & _ & U)]; [|symmetry; auto].
    destruct (Hp b q H2) as [H2'|(_ & _ & _ & _ & U)]; [now apply (I_one _ I b)|auto].
Qed.
End Grows.

Lemma at_eq {A} i (x : A) f : at_i i x f i = x.
Proof. unfold at_i. now rewrite Nat.eqb_refl. Qed.
Lemma at_neq {A} i (x : A) f j : j <> i -> at_i i x f j = f j.
Proof. unfold at_i. intros N. apply Nat.eqb_neq in N. now rewrite N. Qed.

(** Records enter a log. *)
Lemma log_inv s i v l a b : Inv s -> next SEQ (rms s i) v l -> view_upto (joined (seats s i)) (joined a) ->
  let s' := changes s i (CLog v l) a b in
  (forall r, In r l -> In r (made s) \/ r_org r < nR /\ shaped SEQ r /\ (is_ordered r = true -> elect s' r)) ->
  (held (rms s i) <= held (rms s' i) -> held (rms s' i) = get v SEQ -> seated s' i a) -> Inv s'.
Proof.
  intros I N V s' Hl Hs. subst s'. destruct (I_sound _ I i) as [F M H K]. unfold changes in *.
  destruct (commit (rms s i) (CLog v l)) as [m ran] eqn:E.
  destruct (log_fits SEQ place _ _ _ _ _ _ F N E) as (A & B & C & D & R & Kn & Kl).
  match goal with |- Inv ?x => set (s' := x) in * end.
  assert (Ei : rms s' i = m) by apply at_eq. assert (Eh : hist s' i = hist s i ++ ran) by apply at_eq.
  assert (Ea : seats s' i = a) by apply at_eq. destruct N as (T & L & _).
  assert (G : grows s s' i).
  { constructor; simpl; try apply incl_refl.
    - intros x Hx. apply in_or_app. auto.
    - intros x Hx. apply in_or_app. auto.
    - intros j N. now rewrite !at_neq.
    - rewrite at_eq. lia.
    - now rewrite at_eq. }
  assert (Hr : forall r, In r l -> is_ordered r = true -> elect s' r).
  { intros r Hr O. destruct (Hl r Hr) as [Hm|(_ & _ & X)]; auto. apply (elect_grows _ _ _ G). now apply (I_made _ I). }
  apply (inv_grows s s' i); auto.
  - rewrite Ea. apply Hs; rewrite Ei; auto. lia.
  - constructor; rewrite ?Ei, ?Eh; auto; [congruence| |].
    + intros r Hx. apply in_or_app. assert (X : In r (hist s i) \/ In r (pend (rms s i) ++ l)).
      { destruct Hx as [Hx|Hx]; [apply in_app_or in Hx as []|]; auto. }
      destruct X as [X|X]; auto. apply in_app_or in X as []; auto.
    + intros n Hn. destruct (Nat.le_gt_cases n (held (rms s i))) as [Le|Gt].
      * destruct (K n) as (r & Hx & Er & Kr); [lia|]. exists r. splits; auto. now apply (elect_grows _ _ _ G).
      * assert (X : In n (turns l)) by (rewrite T; apply in_seq; lia). apply turns_in in X as (r & Hx & O & Er).
        exists r. splits; auto.
  - intros r Hx. simpl in Hx. apply in_app_or in Hx as [Hx|Hx]; auto.
  - intros j c Hx. simpl in Hx. apply in_app_or in Hx as [Hx|Hx]; auto. apply in_map_iff in Hx as (d & X & _).
      injection X. auto.
Qed.

(** A variant of the previous lemma, without a vote. *)
Lemma plain_inv s i v l : Inv s -> next SEQ (rms s i) v l ->
  let s' := changes s i (CLog v l) (seats s i) [] in
  (forall r, In r l -> In r (made s) \/ r_org r < nR /\ shaped SEQ r /\ (is_ordered r = true -> elect s r)) -> Inv s'.
Proof.
  intros I N s' Hl. assert (G : held (rms s i) <= held (rms s' i) -> grows s s' i).
  { intros H. unfold s', changes in *. destruct (commit _ _) as [m ran]. constructor; simpl; try apply incl_refl; auto.
    - intros x Hx. apply in_or_app. auto.
    - intros j Hj. now rewrite !at_neq.
    - rewrite at_eq. unfold view_upto. lia. }
  assert (E : answered s' = answered s /\ proposed s' = proposed s /\ voted s' = voted s).
  { unfold s', changes. now destruct (commit _ _). }
  destruct E as (E1 & E2 & E3). apply log_inv; auto; [unfold view_upto; lia| |].
  - intros r Hr. destruct (Hl r Hr) as [|(A & B & C)]; auto. right. splits; auto. intros O.
      destruct (C O) as (b & p & X & (m & Y) & Z).
    exists b, p. fold s'. rewrite E2. splits; auto. exists m. now rewrite E3.
  - intros H _. apply (seated_grows s s' i (G H)); fold s'; rewrite ?E1, ?E2, ?E3; auto. apply I.
Qed.

Lemma choose_turns t l : forall n h, n <= h ->
  turns (filter (fun r => h <? r_seq r) (decided SEQ t n l)) = seq (S h) (Nat.max h (n + length l) - h).
Proof.
  induction l as [|q l IH]; intros n h H.
  - simpl. rewrite Nat.max_l by lia. now rewrite Nat.sub_diag.
  - destruct (Nat.eq_dec n h) as [->|N].
    + rewrite Nat.max_r, Nat.add_comm, Nat.add_sub by (simpl; lia). rewrite <- decided_turns with (t := t). f_equal.
      assert (X : forall r, In r (decided SEQ t h (q :: l)) -> (h <? r_seq r) = true).
      { intros r Hr. apply Nat.ltb_lt. now apply (decided_spec t (q :: l) h r) in Hr as (_ & [] & _). }
      revert X. generalize (decided SEQ t h (q :: l)). induction l0 as [|r l0 IH0]; simpl; intros X; auto.
      rewrite X by auto. f_equal. auto.
    + cbn [decided filter]. unfold r_seq at 1. cbn [r_ts r_org]. rewrite get_vset_eq by assumption.
      destruct (Nat.ltb_spec h (S n)); [lia|]. rewrite IH by lia. f_equal. simpl. lia.
Qed.

Lemma choose_next s p : forall m, continues s p -> begins p <= held m -> exists v l, choose SEQ m p = CLog v l /\
  next SEQ m v l /\ get v SEQ = Nat.max (held m) (final p) /\ incl l p.
Proof.
  intros m (t & n & l & -> & N & _) H. eexists. eexists. split; [reflexivity|].
  rewrite decided_begins in H by assumption. rewrite decided_final by assumption. splits; [|now apply get_vset_eq|].
  - unfold next. rewrite get_vset_eq by assumption. splits; [now apply choose_turns|lia|].
    intros r Hr. apply filter_In in Hr as [Hr _]. now apply decided_spec in Hr.
  - intros r Hr. now apply filter_In in Hr.
Qed.

Lemma sits_grows s i a x p b : view_upto (joined (seats s i)) (joined a) -> grows s (sits s i a x p b) i.
Proof.
  intros V. constructor; simpl; try apply incl_refl; auto.
  - intros y Hy. apply in_or_app. auto.
  - intros y Hy. apply in_or_app. auto.
  - intros y Hy. apply in_or_app. auto.
  - intros j N. now rewrite at_neq.
  - now rewrite at_eq.
Qed.

(** Replica [i] only votes, answers or proposes. *)
Lemma sits_inv s i a x p b : Inv s -> view_upto (joined (seats s i)) (joined a) -> let s' := sits s i a x p b in
  seated s' i a -> (forall v o, In (v, o) x -> o = accepted (seats s i) /\ view_upto (joined (seats s i)) v) ->
  (forall c q, In (c, q) p -> p = [(c, q)] /\ justified s c q /\ continues s q /\ fst c = joined a /\ snd (fst c) = i /\
    forall q', ~ In (c, q') (proposed s)) -> Inv s'.
Proof.
  intros I V s' S Hx Hp. pose proof (sits_grows s i a x p b V) as G. fold s' in G.
  apply (inv_grows s s' i); auto; simpl.
  - now rewrite at_eq.
  - destruct (I_sound _ I i) as [F M H K]. constructor; auto. intros m Hm. destruct (K m Hm) as (r & Hr & X).
    exists r. split; auto. now apply (elect_grows _ _ _ G).
  - intros j c Hc. apply in_app_or in Hc as [Hc|Hc]; auto. apply in_map_iff in Hc as (d & X & _). injection X. auto.
  - intros j v o Hc. apply in_app_or in Hc as [Hc|Hc]; auto. apply in_map_iff in Hc as ([w u] & X & Hc).
      injection X as <- <- <-.
    right. split; auto. destruct (Hx _ _ Hc) as [-> Hv]. intros c q Eq.
    destruct (S_accepted _ _ _ (I_seat _ I i) c q Eq) as (A & B & _). split; auto. simpl in Hv.
      unfold view_upto in *. lia.
  - intros c q Hc. apply in_app_or in Hc as [Hc|Hc]; auto. destruct (Hp c q Hc) as (Ep & J & C & F & Sn & N). right.
    rewrite at_eq. splits; auto; [now apply (justified_grows _ _ _ G)|now apply (continues_grows _ _ _ G)|].
    intros q' Hq'. apply in_app_or in Hq' as [Hq'|Hq']; [|now apply N in Hq']. rewrite Ep in Hq'.
      destruct Hq' as [X|[]].
    now injection X.
Qed.

Lemma newest_elected s i l (R : list urec -> Prop) : Inv s -> role (seats s i) = Candidate l ->
  is_quorum (map fst l) = true ->
  (forall j b q, newest l = Some (j, (b, q)) -> R q) -> elected s (joined (seats s i)) R.
Proof.
  intros I E M H. pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite E in L.
  destruct L as (_ & L & N). exists l. splits; auto. intros j x Hx. split; auto. intros b q ->.
  destruct (I_answered _ I j _ b q (L _ _ Hx)) as [Hb Hl]. specialize (N b q Hb). apply earlier_spec.
    unfold view_upto in Hl.
  destruct (fst b) as [br bl], (joined (seats s i)) as [jr jl]. simpl in *.
  destruct (Nat.eq_dec br jr) as [->|]; [|lia]. destruct (Nat.eq_dec bl jl) as [->|]; [easy|lia].
Qed.

(** A seat that changes only its role. *)
Lemma role_seated s i r : Inv s -> leads_well s i (mkseat (joined (seats s i)) (accepted (seats s i)) r) ->
  seated s i (mkseat (joined (seats s i)) (accepted (seats s i)) r).
Proof. intros I L. destruct (I_seat _ I i) as [A V J _ O]. constructor; auto. Qed.

Lemma role_inv s i r : Inv s -> leads_well s i (mkseat (joined (seats s i)) (accepted (seats s i)) r) ->
  Inv (sits s i (mkseat (joined (seats s i)) (accepted (seats s i)) r) [] [] []).
Proof.
  intros I L. apply sits_inv; auto; [unfold view_upto; simpl; lia| |easy|easy].
  destruct (role_seated s i r I L) as [A V J _ O]. constructor; auto.
Qed.

(** A leader makes a proposal, the next one of its view. *)
Lemma proposes_inv s i n p : Inv s -> snd (joined (seats s i)) = i ->
  (forall b q, In (b, q) (proposed s) -> fst b = joined (seats s i) -> snd b <= n) ->
  justified s (joined (seats s i), S n) p -> continues s p -> begins p <= held (rms s i) ->
  let x := ((joined (seats s i), S n), p) in
  Inv (sits s i (mkseat (joined (seats s i)) (accepted (seats s i)) (Leader (S n) (Some x) [])) [] [x] []).
Proof.
  intros I L N J C B x. apply sits_inv; auto; [unfold view_upto; simpl; lia| |easy|].
  - destruct (I_seat _ I i) as [SA SV SJ _ SO]. constructor; simpl; auto.
    + intros b q E. destruct (SA b q E) as (? & ? & ?). splits; auto.
    + unfold leads_well. simpl. splits; auto; [|easy]. intros b q [E|Hb] Eb; [injection E as <- <-; auto|].
      specialize (N b q Hb Eb). lia.
  - intros c q [E|[]]. injection E as <- <-. splits; auto. intros q' Hq. specialize (N _ _ Hq eq_refl). simpl in N. lia.
Qed.

(** Replica [i] changes nothing that the invariant mentions. *)
Lemma quiet_inv s i m h a : Inv s -> fits SEQ m h -> h = hist s i -> me m = i -> rts m = rts (rms s i) ->
  incl (pend m) (pend (rms s i)) -> (forall c, known (rms s i) c = true -> known m c = true) ->
  joined a = joined (seats s i) -> accepted a = accepted (seats s i) -> a = seats s i \/ role a = Follower ->
  Inv (mkstate (at_i i m (rms s)) (at_i i h (hist s)) (made s) (at_i i a (seats s)) (answered s) (proposed s) (voted
    s)).
Proof.
  intros I F Eh M T Ip K Ej Ea Er. match goal with |- Inv ?x => set (s' := x) end.
  assert (Eheld : held m = held (rms s i)) by (unfold Consensus.held; now rewrite T).
  assert (G : grows s s' i).
  { constructor; simpl; try apply incl_refl; rewrite ?at_eq, ?Ej, ?Eheld; auto; [|unfold view_upto; lia].
    intros j N. now rewrite !at_neq. }
  apply (inv_grows s s' i); auto; simpl; rewrite ?at_eq.
  - destruct Er as [->|Er]; [apply (seated_grows s s' i G); auto; apply I|]. destruct (I_seat _ I i) as [SA SV SJ _ SO].
    constructor; rewrite ?Ej, ?Ea; auto; [|unfold leads_well; now rewrite Er]. simpl. now rewrite at_eq, Eheld.
  - destruct (I_sound _ I i) as [_ _ H Kn]. constructor; simpl; rewrite ?at_eq; auto.
    + intros r [Hr|Hr]; apply H; [subst h; auto|auto].
    + rewrite Eheld. intros n Hn. destruct (Kn n Hn) as (r & A & B & C). exists r. splits; auto.
Qed.

(** A leader whose proposal has a quorum, with its own vote. *)
Lemma votes_all s i n b p m : Inv s -> role (seats s i) = Leader n (Some (b, p)) m ->
  forall k, In k (i :: m) -> In (k, b) ((i, b) :: voted s).
Proof.
  intros I H. pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite H in L.
  destruct L as (_ & _ & _ & _ & _ & V). intros k [<-|Hk]; [now left|right; auto].
Qed.

Lemma choosing_seated s s' i n b p m : Inv s -> role (seats s i) = Leader n (Some (b,
  p)) m -> is_quorum (i :: m) = true ->
  answered s' = answered s -> proposed s' = proposed s -> voted s' = (i, b) :: voted s ->
  held (rms s i) <= held (rms s' i) -> final p <= held (rms s' i) ->
  seated s' i (mkseat (joined (seats s i)) (Some (b, p)) (Leader n None m)).
Proof.
  intros I H M E1 E2 E3 Hh Hf. pose proof (votes_all s i n b p m I H) as Va.
  pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite H in L.
  destruct L as (A & B & Eb & Hp & D & _). destruct (I_proposed _ I _ _ Hp) as (J & _).
  assert (Pn : 0 < n) by (rewrite Eb in J; destruct n; [easy|lia]).
  assert (Ch : chosen s' b) by (exists (i :: m); rewrite E3; auto).
  destruct (I_seat _ I i) as [SA SV SJ _ SO]. constructor; simpl; rewrite ?E1, ?E2, ?E3.
  - intros c q X. injection X as <- <-. rewrite Eb at 2. splits; auto; [unfold view_upto; simpl; lia|lia].
  - intros c [X|Hc]; [injection X as <-; eauto using at_most_refl|]. exists b, p. split; auto.
    destruct (SV c Hc) as (d & q & X & U). destruct (SA d q X) as (Hd & W & _). unfold view_upto in W.
    eapply at_most_trans; [exact U|]. rewrite Eb. unfold at_most. simpl.
    destruct (Nat.eq_dec (fst (fst d)) (fst (joined (seats s i)))) as [F1|]; [|lia].
    destruct (Nat.eq_dec (snd (fst d)) (snd (joined (seats s i)))) as [F2|]; [|lia].
    assert (snd d <= n); [|lia]. apply (B d q Hd). destruct (fst d), (joined (seats s i)). simpl in *. congruence.
  - intros w o Ho. destruct (SJ w o Ho) as [F1 F2]. split; auto. intros c [X|Hc] W; auto. injection X as <-.
    rewrite Eb in W. apply earlier_spec in W. simpl in W. unfold view_upto in F1. lia.
  - unfold leads_well. simpl. rewrite E2. splits; auto. right. split; auto. exists p. rewrite <- Eb. splits; auto.
  - intros c q X. injection X as <- <-. now left.
Qed.

Lemma step_inv s s' : Inv s -> step s s' -> Inv s'.
Proof.
  intros I H. destruct H.
  - (* records *) pose proof (R_me _ _ (I_sound _ I i)) as M.
    assert (Hs : shaped SEQ (stamp (rms s i) q) /\ is_ordered (stamp (rms s i) q) = false).
    { unfold shaped, Positions.is_ordered, stamp. simpl. rewrite M. rewrite (proj2 (Nat.eqb_neq _ _) H). split; auto.
      rewrite get_vset by assumption. now destruct (Nat.eqb_spec SEQ i) as [X|]; [symmetry in X|]. }
    destruct Hs as [Sh O]. apply plain_inv; auto.
    + unfold next. unfold count. rewrite get_vset by assumption. rewrite M.
      destruct (Nat.eqb_spec SEQ i) as [X|_]; [now symmetry in X|].
        change (get (rts (rms s i)) SEQ) with (held (rms s i)).
      rewrite Nat.sub_diag. splits; auto; [unfold Positions.turns; simpl; now rewrite O|now intros r [<-|[]]].
    + intros r [<-|[]]. right. splits; auto; [simpl; congruence|congruence].
  - (* receives *) assert (W : forall r, In r l -> r_org r < nR) by (intros r Hr; now apply (I_made _ I), H).
    destruct (take_next SEQ place t l _ _ _ W H0) as (A & B & C). apply plain_inv; auto.
    unfold next. splits; auto. intros r Hr. now apply (I_made _ I), H, C.
  - (* discards *) destruct (I_sound _ I i) as [F M _ _]. unfold changes. simpl.
      destruct (discard_fits SEQ place _ _ upto F) as [A B].
    rewrite app_nil_r. apply quiet_inv; auto. apply incl_refl.
  - (* knows *) destruct (I_sound _ I i) as [F M _ _]. apply quiet_inv; auto; [|apply incl_refl]. destruct F.
      constructor; auto.
  - (* restarts *) subst a. apply role_inv; auto. easy.
  - (* starts_view *) subst x. apply earlier_spec in H0. apply sits_inv; auto; [unfold view_upto; simpl;
      lia| |intros w o [E|[]]|easy].
    + destruct (I_seat _ I i) as [SA SV SJ _ SO]. constructor; simpl; auto.
      * intros b p E. destruct (SA b p E) as (A & B & C). splits; auto. unfold view_upto in *. lia.
      * intros w o [E|Ho]; [injection E as <- <-; split; [unfold view_upto; lia|auto]|].
        destruct (SJ w o Ho). split; auto. unfold view_upto in *. lia.
      * unfold leads_well. simpl. splits; auto; [intros j o [E|[]]; injection E as <- <-; auto|].
        intros b p Hb E. destruct (I_proposed _ I b p Hb) as (_ & _ & V). rewrite E, H in V. unfold view_upto in V.
          lia.
    + injection E as <- <-. split; auto. unfold view_upto. lia.
  - (* joins_view *) subst x. apply earlier_spec in H. apply sits_inv; auto; [unfold view_upto; simpl;
      lia| |intros w o [E|[]]|easy].
    + destruct (I_seat _ I i) as [SA SV SJ _ SO]. constructor; simpl; auto; [| |easy].
      * intros b p E. destruct (SA b p E) as (A & B & C). splits; auto. unfold view_upto in *. lia.
      * intros w o [E|Ho]; [injection E as <- <-; split; [unfold view_upto; lia|auto]|].
        destruct (SJ w o Ho). split; auto. unfold view_upto in *. lia.
    + injection E as <- <-. split; auto. unfold view_upto. lia.
  - (* answers_again *) subst a. apply sits_inv; auto; [unfold view_upto; simpl; lia| |intros w o [E|[]]|easy].
    + destruct (I_seat _ I i) as [SA SV SJ L SO]. constructor; simpl; auto.
      * intros w o [E|Ho]; auto. injection E as <- <-. split; [unfold view_upto; lia|auto].
      * revert L. apply leads_grows with (i := i); auto. apply sits_grows. unfold view_upto. lia.
    + injection E as <- <-. split; auto. unfold view_upto. lia.
  - (* hears_answer *) subst a. apply role_inv; auto. pose proof (S_leads _ _ _ (I_seat _ I i)) as L.
      unfold leads_well in *.
    rewrite H in L. simpl. destruct L as (A & B & C). splits; auto. intros k y Hy.
    destruct (H1 _ Hy) as [E|Hy']; auto. now injection E as <- <-.
  - (* leads *) subst a. apply role_inv; auto. pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in *.
    rewrite H in L. simpl. destruct L as (A & B & C). splits; auto; [intros b p Hb E; now apply C in Hb|]. left.
      split; auto.
    apply newest_elected with (l := l); auto. intros j b q E. unfold unfinished in H1. rewrite E in H1.
    destruct (Nat.ltb_spec (held (rms s i)) (final q)); [easy|auto].
  - (* completes *) subst a. pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite H in L.
    destruct L as (A & B & C). unfold unfinished in H1. destruct (newest l) as [[k [b q]]|] eqn:E; [|easy].
    destruct (held (rms s i) <? final q); [|easy]. injection H1 as -> ->. pose proof (newest_in l _ _ E) as Hj.
    destruct (I_answered _ I j _ b p (B _ _ Hj)) as [Hb _]. apply vleb_spec in H2. apply proposes_inv; auto.
    + intros c q Hc Ec. now apply C in Hc.
    + unfold justified. simpl. apply newest_elected with (l := l); auto. intros k c q Ec. rewrite E in Ec.
        injection Ec as <- <- <-. auto.
    + now apply (I_proposed _ I b p).
    + now apply H2.
  - (* proposes *) subst a. pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite H in L.
    destruct L as (A & B & C). apply proposes_inv; auto.
    + unfold justified. simpl. destruct C as [[-> C]|(Hn & p & Hp & Ch & F)].
      * revert C. apply elected_grows with (i := i); [|intros q Hq; right; now rewrite decided_begins].
        constructor; try apply incl_refl; auto. unfold view_upto. lia.
      * destruct n as [|n]; [lia|]. exists p. splits; auto. now rewrite decided_begins.
    + exists (vts (rms s i)), (held (rms s i)), l. splits; auto. intros k Hk.
        destruct (R_known _ _ (I_sound _ I i) k Hk) as (r & Hr & Er & K).
      exists r. splits; auto. intros X. apply in_map_iff in X as (q & Eq & Hq). rewrite <- Eq, (H2 q Hq) in K. easy.
    + now rewrite decided_begins.
  - (* accepts *) subst a. unfold may_accept in H0. apply andb_true_iff in H0 as [H0 U].
      apply andb_true_iff in H0 as [V D].
    apply negb_true_iff, not_earlier in V. apply vleb_spec in D. destruct (I_seat _ I i) as [SA SV SJ L SO].
    assert (T : forall c, In (i, c) (voted s) -> at_most c b).
    { intros c Hc. destruct (SV c Hc) as (d & q & E & W). rewrite E in U. apply lower_spec in U.
      destruct (at_most_dec d b); [eapply at_most_trans; eauto|easy]. }
    apply sits_inv; auto; [|easy|easy]. constructor; simpl.
    + intros c q E. injection E as <- <-. splits; auto; [unfold view_upto; lia|now apply D].
    + intros c Hc. exists b, p. split; auto. destruct Hc as [E|Hc]; [injection E as <-; apply at_most_refl|auto].
    + intros w o Ho. destruct (SJ w o Ho) as [A B]. split; [unfold view_upto in *; lia|]. intros c [E|Hc] W; auto.
      injection E as <-. apply earlier_spec in W. unfold view_upto in *. lia.
    + destruct (same (fst b) (joined (seats s i))) eqn:E; [|easy]. apply same_spec in E. rewrite E.
      apply leads_grows with (s := s) (i := i); auto. apply sits_grows. unfold view_upto. simpl. lia.
    + intros c q E. injection E as <- <-. now left.
  - (* hears_vote *) subst a. apply role_inv; auto. pose proof (S_leads _ _ _ (I_seat _ I i)) as L.
      unfold leads_well in *.
    rewrite H in L. simpl. destruct L as (A & B & C & D & F & G). splits; auto. intros k Hk.
    destruct (H1 _ Hk) as [<-|Hk']; auto.
  - (* chooses *) pose proof (S_leads _ _ _ (I_seat _ I i)) as L. unfold leads_well in L. rewrite H in L.
    destruct L as (_ & _ & _ & Hp & D & _). destruct (I_proposed _ I _ _ Hp) as (_ & C & _).
    destruct (choose_next s p (rms s i) C D) as (v & l & E & N & Ev & Il). rewrite E.
    match goal with |- Inv ?x => set (s' := x) end.
    assert (E' : answered s' = answered s /\ proposed s' = proposed s /\ voted s' = (i, b) :: voted s).
    { unfold s', changes. now destruct (commit _ _). }
    destruct E' as (E1 & E2 & E3). apply log_inv; auto; fold s'; [unfold view_upto; simpl; lia| |].
    + intros r Hr. right. destruct C as (t & k & l' & -> & _).
      destruct (decided_spec _ _ _ _ (Il _ Hr)) as (? & ? & ? & ? & ?).
      splits; auto. intros _. exists b, (decided SEQ t k l'). rewrite E2. splits; auto. exists (i :: m). split; auto.
      rewrite E3. now apply (votes_all s i n b (decided SEQ t k l') m).
    + intros Hh Hv. apply choosing_seated; auto. lia.
  - (* confirms *) apply sits_inv; auto; [unfold view_upto; simpl; lia| |easy|easy]. now apply choosing_seated.
  - (* learns *) destruct (S_accepted _ _ _ (I_seat _ I i) b p H) as (Hp & _ & D).
      destruct (I_proposed _ I _ _ Hp) as (_ & C & _).
    destruct (choose_next s p (rms s i) C D) as (v & l & E & N & _ & Il). rewrite E. apply plain_inv; auto.
    intros r Hr. right. pose proof C as (t & k & l' & Ep & _). pose proof (Il _ Hr) as X. rewrite Ep in X.
    destruct (decided_spec _ _ _ _ X) as (? & ? & ? & ? & ?). splits; auto. intros _. exists b, p. auto.
Qed.

Lemma reachable_inv s : reachable SEQ voters s -> Inv s.
Proof.
  induction 1 as [|s s' _ IH H]; [|now apply step_inv with (s := s)]. constructor; simpl; try easy; intros i.
  constructor; simpl; auto; try tauto; [|unfold Consensus.held; simpl; rewrite get_nil; lia].
  constructor; simpl; unfold Consensus.held; simpl; rewrite ?get_nil; auto; try easy; [constructor|tauto].
Qed.

(** ** The theorems *)
Section Results.
Variable s : state.
Hypothesis R : reachable SEQ voters s.

Lemma forced_elect i r : In r (forced SEQ s i) -> elect s r.
Proof.
  intros Hr. pose proof (reachable_inv s R) as I. apply filter_In in Hr as [Hr O].
  apply (I_made _ I); auto. apply (I_sound _ I i). auto.
Qed.

(** An ordered update of a client has one position and one outcome, and is applied once. *)
Theorem one_outcome i j r r' : In r (forced SEQ s i) -> In r' (forced SEQ s j) -> r_cid r = r_cid r' -> r = r'.
Proof.
  intros H H' E. apply (elect_one s); auto; [now apply reachable_inv|now apply (forced_elect i)|now apply
    (forced_elect j)].
Qed.
Theorem runs_once i : NoDup (map r_cid (forced SEQ s i)).
Proof.
  pose proof (R_fits _ _ (I_sound _ (reachable_inv s R) i)) as F. apply F_turns in F. unfold Positions.turns in F.
  change (filter is_ordered (hist s i)) with (forced SEQ s i) in F.
  assert (N : NoDup (forced SEQ s i)) by (apply (NoDup_map_inv r_seq); rewrite F; apply seq_NoDup).
  assert (K : forall r r', In r (forced SEQ s i) -> In r' (forced SEQ s i) -> r_cid r = r_cid r' ->
    r = r') by (intros; now apply (one_outcome i i)).
  revert N K. clear F. induction (forced SEQ s i) as [|r l IH]; simpl; intros N K; constructor; inversion N; subst;
    auto.
  intros X. apply in_map_iff in X as (r' & E & H). assert (r = r') by (apply K; auto). now subst r'.
Qed.

Lemma prefixes {A} (f : A -> nat) : forall l m n, (forall x y, In x l -> In y m -> f x = f y -> x = y) ->
  map f l = seq n (length l) -> map f m = seq n (length m) -> exists k, l = m ++ k \/ m = l ++ k.
Proof.
  induction l as [|x l IH]; intros [|y m] n K El Em; simpl in *; eauto.
  injection El as Ex El. injection Em as Ey Em. assert (x = y) as -> by (apply K; auto; congruence).
  destruct (IH m (S n)) as (k & [->| ->]); auto; exists k; auto.
Qed.

(** Of the sequences of ordered updates that two replicas have applied, one is a prefix of the other. *)
Theorem same_sequence i j : exists l, forced SEQ s i = forced SEQ s j ++ l \/ forced SEQ s j = forced SEQ s i ++ l.
Proof.
  pose proof (reachable_inv s R) as I.
  assert (F : forall k, exists n, map r_seq (forced SEQ s k) = seq 1 n) by (intros k; eexists;
    apply (F_turns _ _ _ (R_fits _ _ (I_sound _ I k)))).
  assert (F' : forall k, map r_seq (forced SEQ s k) = seq 1 (length (forced SEQ s k))).
  { intros k. destruct (F k) as (n & E). rewrite E. f_equal. now rewrite <- (map_length r_seq), E, seq_length. }
  apply (prefixes r_seq) with (n := 1); auto. intros x y Hx Hy E.
  apply (elect_one s); auto; [now apply (forced_elect i)|now apply (forced_elect j)].
Qed.

Lemma cut_once {A} (u : A) : forall a b c d, NoDup (a ++ u :: b) -> a ++ u :: b = c ++ u :: d -> a = c.
Proof.
  assert (K : forall (a b : list A), In u (a ++ u :: b)) by (intros; apply in_or_app; right; now left).
  induction a as [|x a IH]; intros b [|z c] d N E; simpl in *; auto; injection E as -> E; inversion N as [|? ? Nu M];
    subst.
  - now destruct Nu.
  - now destruct Nu.
  - f_equal. eauto.
Qed.

(** If [f] ran before [g] on one replica, and [g] ran on another, then [f] ran before [g] there, too. *)
Definition ran_before (i : nat) (f g : cid) : Prop :=
  exists l1 r l2 u l3, forced SEQ s i = l1 ++ r :: l2 ++ u :: l3 /\ r_cid r = f /\ r_cid u = g.
Theorem one_order i j f g : ran_before i f g -> In g (map r_cid (forced SEQ s j)) -> ran_before j f g.
Proof.
  intros (l1 & r & l2 & u & l3 & E & Ef & Eg) H. destruct (same_sequence j i) as (l & [X|X]).
  - exists l1, r, l2, u, (l3 ++ l). rewrite X, E, <- app_assoc. simpl. now rewrite <- app_assoc.
  - apply in_map_iff in H as (v & Ev & Hv). apply in_split in Hv as (k1 & k2 & Ej).
    assert (K : v = u). { apply (one_outcome j i); [rewrite Ej|rewrite E|congruence]; apply in_or_app; right;
      [now left|].
      right. apply in_or_app. right. now left. }
    subst v. assert (Z : k1 = l1 ++ r :: l2).
    { rewrite Ej, <- app_assoc in X. apply (cut_once u _ (k2 ++ l) _ l3); simpl in X.
      - rewrite <- X. apply (NoDup_map_inv r_cid), runs_once.
      - now rewrite <- X, E, <- app_assoc. }
    exists l1, r, l2, u, k2. rewrite Ej, Z, <- app_assoc. auto.
Qed.
End Results.
End ConsensusSafety.
