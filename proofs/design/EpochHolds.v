(** Proves that ordered updates keep one order across reconfigurations ([EpochClaim]). Within an epoch the argument is
    that of Paxos, and the cuts separate the epochs. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Execution Consensus ConsensusSafety EpochClaim.

Lemma quorums_meet voters l m : is_quorum voters l = true -> is_quorum voters m = true -> exists k, In k l /\ In k m.
Proof.
  unfold is_quorum. rewrite !Nat.ltb_lt. intros A B.
  destruct (filters_meet (fun k => existsb (Nat.eqb k) l) (fun k => existsb (Nat.eqb k) m) voters) as (k & _ & F & G);
    [lia|].
  apply existsb_exists in F as (x & Hx & Ex), G as (y & Hy & Ey). apply Nat.eqb_eq in Ex, Ey. subst. eauto.
Qed.

Definition view_below (u v : view) : Prop := fst u < fst v \/ fst u = fst v /\ snd u < snd v.
Lemma ballots_compare (b c : ballot) : b = c \/ ~ at_most b c \/ ~ at_most c b.
Proof.
  destruct b as [[r l] n], c as [[r' l'] n']. unfold at_most. simpl.
  assert (H : r = r' /\ l = l' /\ n = n' \/ ~ (r = r' /\ l = l' /\ n = n')) by lia.
  destruct H as [(-> & -> & ->)|H]; [now left|right; lia].
Qed.
Lemma views_equal (u v : view) : fst u = fst v -> snd u = snd v -> u = v.
Proof. destruct u, v; simpl; congruence. Qed.
Ltac order := unfold view_below, at_most, view_upto in *; cbn [fst snd] in *; lia.

Section Holds.
Context {Update Details : Type}.
Variable founders : @configuration Details.
Hypothesis first_epoch : epoch founders = 0.
Hypothesis first_cut : cut founders = 0.
Notation state := (@state Update Details).
Notation replica := (@replica Update Details).
Notation proposal := (@proposal Update Details).
Notation configuration := (@configuration Details).
Notation step_of := (step_of protocol).
Implicit Types (s : state) (a : replica) (x y : proposal) (g : configuration).

(** If [x] is chosen, then [y] may have a higher ballot of the same epoch. *)
Definition precedes x y : Prop := x = y \/ exists p l, x = Updates p l /\ p + length l <= after y.

(** The replica has left view [v] of epoch [e], and votes in it no more. *)
Definition has_left a (e : nat) (v : view) : Prop :=
  e < epoch (within a) \/ e = epoch (within a) /\ view_below v (promised a).
Definition has_reached a (e : nat) (v : view) : Prop :=
  e < epoch (within a) \/ e = epoch (within a) /\ view_upto v (promised a).

Definition chosen s g (b : ballot) : Prop :=
  exists l, is_quorum (members g) l = true /\ forall k, In k l -> In (Voted k (epoch g) b) (sent s).
Definition choosable s g (b : ballot) : Prop := exists l, is_quorum (members g) l = true /\
  forall k, In k l -> In (Voted k (epoch g) b) (sent s) \/ ~ has_left (replicas s k) (epoch g) (fst b).

(** [last] respects each lower ballot than [b] that is chosen or can still be chosen. *)
Definition safe s g (b : ballot) (last : option proposal) : Prop :=
  (forall y, last = Some y -> cut g <= after y) /\
  forall c, ~ at_most b c -> choosable s g c ->
    exists x y, In (Proposed (epoch g) c x) (sent s) /\ last = Some y /\ precedes x y.

Definition reports (r : option (ballot * proposal)) (c : ballot) : Prop := exists b x, r = Some (b, x) /\ at_most c b.
Definition decides s (e : nat) x : Prop :=
  exists g b, In g (formed s) /\ epoch g = e /\ In (Proposed e b x) (sent s) /\ chosen s g b.

Definition replica_ok s (i : nat) a : Prop :=
  In (within a) (formed s) /\ cut (within a) <= length (log a) /\
  (forall n u, nth_error (log a) n = Some u -> exists e, In (e, S n, u) (ordered s)) /\
  (forall b x, vote a = Some (b, x) -> In (Proposed (epoch (within a)) b x) (sent s)) /\
  (acts a <> Follows -> snd (promised a) = i) /\
  (forall n last, acts a = Leads n last -> safe s (within a) (promised a, n) last).

Record Inv s : Prop := {
  I_replica : forall i, replica_ok s i (replicas s i);
  I_joined : forall k e v r, In (Joined k e v r) (sent s) -> has_reached (replicas s k) e v /\
    (forall b x, r = Some (b, x) -> In (Proposed e b x) (sent s)) /\
    (forall c, In (Voted k e c) (sent s) -> view_below (fst c) v -> reports r c);
  I_voted : forall k e c, In (Voted k e c) (sent s) ->
    e < epoch (within (replicas s k)) \/ e = epoch (within (replicas s k)) /\ reports (vote (replicas s k)) c;
  I_safe : forall e b x, In (Proposed e b x) (sent s) -> exists g, In g (formed s) /\ epoch g = e /\ safe s g b (Some x);
  I_used : forall e v n x, In (Proposed e (v, n) x) (sent s) -> let a := replicas s (snd v) in
    has_left a e v \/ e = epoch (within a) /\ v = promised a /\
      match acts a with Follows => True | Stands => False | Leads m _ => n < m end;
  I_once : forall e b x y, In (Proposed e b x) (sent s) -> In (Proposed e b y) (sent s) -> x = y;
  I_ordered : forall e n u, In (e, n, u) (ordered s) -> exists p l, decides s e (Updates p l) /\ In (e, n, u) (numbered e p l);
  I_formed : forall g, In g (formed s) ->
    g = founders \/ exists e, epoch g = S e /\ decides s e (Change (cut g) (members g) (details g)) }.

Lemma numbered_spec e (l : list Update) : forall p e' n u, In (e', n, u) (numbered e p l) ->
  p < n <= p + length l /\ nth_error l (n - S p) = Some u /\ e' = e.
Proof.
  induction l as [|w l IH]; simpl; intros p e' n u H; [easy|]. destruct H as [H|H].
  - injection H as <- <- <-. rewrite Nat.sub_diag. splits; auto; lia.
  - destruct (IH _ _ _ _ H) as (A & B & C). replace (n - S p) with (S (n - S (S p))) by lia. splits; auto; lia.
Qed.

Lemma highest_in (l : list (nat * option (ballot * proposal))) r : highest l = Some r -> exists k, In (k, Some r) l.
Proof.
  induction l as [|[k [y|]] l IH]; simpl; intros H; [easy| |destruct (IH H); eauto].
  destruct (highest l) as [z|]; [destruct (lower _ _)|]; injection H as <-; eauto. destruct IH; eauto.
Qed.
Lemma highest_top (l : list (nat * option (ballot * proposal))) k r c : In (k, r) l -> reports r c -> reports (highest l) c.
Proof.
  intros H (b & x & -> & U). induction l as [|[j y] l IH]; simpl; [easy|]. destruct H as [E|H].
  - injection E as -> ->. destruct (highest l) as [[d z]|]; [|now exists b, x]. simpl.
    destruct (lower b d) eqn:L; [|now exists b, x]. apply lower_spec in L. exists d, z. split; auto. order.
  - destruct (IH H) as (d & z & -> & V). destruct y as [[d' z']|]; [|now exists d, z]. simpl.
    destruct (lower d' d) eqn:L; [now exists d, z|]. apply lower_false in L. exists d', z'. split; auto. order.
Qed.

(** ** Consequences of the invariant *)
Section Consequences.
Variable s : state.
Hypothesis I : Inv s.

Definition has_one_configuration (e : nat) : Prop :=
  forall g g', In g (formed s) -> In g' (formed s) -> epoch g = e -> epoch g' = e -> g = g'.

Lemma decisions_agree e x y : has_one_configuration e -> decides s e x -> decides s e y -> precedes x y \/ precedes y x.
Proof.
  intros U (g & b & Hg & Eg & Hx & Cx) (g' & c & Hg' & Eg' & Hy & Cy). rewrite (U g' g) in Cy by assumption.
  assert (K : forall b c x y, In (Proposed e b x) (sent s) -> In (Proposed e c y) (sent s) -> chosen s g b ->
    ~ at_most c b -> precedes x y).
  { intros b0 c0 x0 y0 H0 H1 (l & M & V) L. destruct (I_safe _ I _ _ _ H1) as (g0 & F & E & _ & S).
    rewrite (U g0 g) in S by assumption. destruct (S b0 L) as (x1 & y1 & A & [= <-] & B); [exists l; auto|].
    rewrite Eg in A. now rewrite (I_once _ I _ _ _ _ H0 A). }
  destruct (ballots_compare b c) as [->|[L|L]]; eauto. left; left. eapply I_once; eauto.
Qed.

Lemma configurations_agree e : has_one_configuration e.
Proof.
  induction e as [|e IH]; intros g g' H H' E E';
    destruct (I_formed _ I g H) as [->|(d & D & X)], (I_formed _ I g' H') as [->|(d' & D' & X')]; try congruence.
  replace d with e in * by lia. replace d' with e in * by lia.
  destruct (decisions_agree _ _ _ IH X X') as [[Q|(p & l & Q & _)]|[Q|(p & l & Q & _)]]; try discriminate;
    destruct g, g'; simpl in *; congruence.
Qed.

Lemma safe_in g b x : In g (formed s) -> In (Proposed (epoch g) b x) (sent s) -> safe s g b (Some x).
Proof. intros F H. destruct (I_safe _ I _ _ _ H) as (g' & F' & E & S).
  now rewrite (configurations_agree (epoch g) g g'). Qed.

(** A decision lies after the cuts of its own epoch and of all earlier ones. *)
Lemma after_cut g : In g (formed s) -> forall e x, decides s e x -> epoch g <= e -> cut g <= after x.
Proof.
  intros F e. induction e as [e IH] using lt_wf_ind. intros x (g' & b & F' & <- & H & _) L.
  pose proof (proj1 (safe_in g' b x F' H) x eq_refl) as A.
  destruct (Nat.eq_dec (epoch g) (epoch g')) as [E|N]; [now rewrite (configurations_agree (epoch g') g g')|].
  destruct (I_formed _ I g' F') as [->|(d & D & X)]; [lia|]. apply IH in X; simpl in *; lia.
Qed.

(** Chosen updates lie before the cuts of all later epochs. *)
Lemma before_cut e p l : decides s e (Updates p l) -> forall g, In g (formed s) -> e < epoch g -> p + length l <= cut g.
Proof.
  intros X g. remember (epoch g) as n eqn:E. revert g E. induction n as [|n IH]; intros g E F L; [lia|].
  destruct (I_formed _ I g F) as [->|(d & D & Y)]; [lia|]. replace d with n in * by lia.
  destruct (Nat.eq_dec e n) as [->|N].
  - destruct (decisions_agree _ _ _ (configurations_agree n) X Y) as [[Q|(p' & l' & Q & B)]|[Q|(p' & l' & Q & _)]];
      try discriminate. now injection Q as <- <-.
  - pose proof Y as (g' & _ & F' & E' & _). apply (after_cut g' F') in Y; [|lia].
    specialize (IH g' (eq_sym E') F'). simpl in Y. lia.
Qed.

Lemma placed e p u g : In (e, p, u) (ordered s) -> In g (formed s) -> (e < epoch g <-> p <= cut g).
Proof.
  intros H F. destruct (I_ordered _ I _ _ _ H) as (q & l & X & N). apply numbered_spec in N as (N & _).
  pose proof (before_cut _ _ _ X g F). pose proof (after_cut g F _ _ X). simpl in *. lia.
Qed.

Lemma records_agree e e' p u u' : In (e, p, u) (ordered s) -> In (e', p, u') (ordered s) -> e = e' /\ u = u'.
Proof.
  intros H H'. destruct (I_ordered _ I _ _ _ H) as (q & l & X & N), (I_ordered _ I _ _ _ H') as (q' & l' & X' & N').
  assert (e = e') as <-.
  { destruct X as (g & _ & F & E & _), X' as (g' & _ & F' & E' & _).
    pose proof (placed _ _ _ g H F). pose proof (placed _ _ _ g' H F').
    pose proof (placed _ _ _ g H' F). pose proof (placed _ _ _ g' H' F'). lia. }
  split; auto. apply numbered_spec in N as (A & B & _), N' as (A' & B' & _).
  destruct (decisions_agree _ _ _ (configurations_agree e) X X') as [[Q|(p0 & l0 & Q & C)]|[Q|(p0 & l0 & Q & C)]];
    injection Q as <- <-; simpl in *; congruence || lia.
Qed.

Lemma inv_one_order : one_order s.
Proof.
  constructor; [exact records_agree|intros g g' F F' E; now apply (configurations_agree (epoch g'))|exact placed|].
  intros i j n u u' H H'. apply (I_replica _ I i) in H as (e & H). apply (I_replica _ I j) in H' as (e' & H').
  now apply (records_agree _ _ _ _ _ H H').
Qed.

(** The answers of a quorum reveal each lower ballot that can be chosen. *)
Lemma answers_are_safe g v l : In g (formed s) -> is_quorum (members g) (map fst l) = true ->
  Forall (fun r => In (Joined (fst r) (epoch g) v (snd r)) (sent s)) l -> safe s g (v, 0) (option_map snd (highest l)).
Proof.
  intros F M A. rewrite Forall_forall in A.
  assert (Q : forall b y, highest l = Some (b, y) -> In (Proposed (epoch g) b y) (sent s)).
  { intros b y H. apply highest_in in H as (k & H). apply A in H. now apply (I_joined _ I _ _ _ _ H). }
  split.
  - destruct (highest l) as [[b x]|]; [|easy]. apply (safe_in g b x); auto.
  - intros c L C. pose proof C as (m & M' & V). destruct (quorums_meet _ _ _ M M') as (k & K & K').
    apply in_map_iff in K as ([k' r] & <- & K). destruct (I_joined _ I _ _ _ _ (A _ K)) as (J & _ & T).
    destruct (V _ K') as [W|W]; [|elim W; unfold has_left, has_reached in *; order].
    destruct (highest_top l _ _ c K) as (b & y & E & U); [apply T; auto; order|]. rewrite E. apply Q in E.
    destruct (ballots_compare c b) as [->|[B|B]]; [exists y, y; unfold precedes; auto|easy|].
    now apply (safe_in g b y F E).
Qed.
End Consequences.

(** ** Each step keeps the invariant *)
Record grows s s' : Prop := {
  G_sent : incl (sent s) (sent s');
  G_ordered : incl (ordered s) (ordered s');
  G_formed : incl (formed s) (formed s');
  G_left : forall k e v, has_left (replicas s k) e v -> has_left (replicas s' k) e v;
  G_reached : forall k e v, has_reached (replicas s k) e v -> has_reached (replicas s' k) e v;
  G_voted : forall k e b, In (Voted k e b) (sent s') -> In (Voted k e b) (sent s) \/ ~ has_left (replicas s k) e (fst b) }.

Ltac at_replica k i := destruct (Nat.eqb_spec k i) as [?E|?N]; [try subst k|].
(** Splits a step into its cases, with the guards as propositions. *)
Ltac cases S :=
  destruct S as [|v' V| |l' A M J|x' n' last' A X|e' b' x' Hp E V W|b' l' [p' us|p' m' d'] Hp M J|e' u' Ho|g' F L C];
  try apply earlier_spec in V; try (apply not_earlier in V; specialize (E eq_refl); subst e');
  cbn [becomes takes_effect replicas sent ordered formed app drops_accepted protocol] in *.
(** Uses the hypothesis that a message is the new one or an old one. *)
Ltac new_or_old H := try (destruct H as [H|H]; [try discriminate H; inversion H; subst; clear H|]).

Lemma step_grows s i s' : step_of s i (replicas s i) s' -> grows s s'.
Proof.
  intros S. cases S; constructor; simpl; auto using incl_refl, incl_tl, incl_appr;
    try (intros k e v; at_replica k i; auto; unfold has_left, has_reached; simpl; order);
    intros k e b H; new_or_old H; auto. right. unfold has_left. order.
Qed.

Lemma safe_grows s s' g b last : grows s s' -> safe s g b last -> safe s' g b last.
Proof.
  intros G [A B]. split; auto. intros c L (l & M & V). destruct (B c L) as (x & y & H & Q).
  - exists l. split; auto. intros k K. destruct (V k K) as [W|W]; [now apply G|]. right. contradict W. now apply G.
  - exists x, y. split; auto. now apply G.
Qed.
Lemma decides_grows s s' e x : grows s s' -> decides s e x -> decides s' e x.
Proof.
  intros G (g & b & F & E & H & l & M & V). exists g, b. splits; auto; try now apply G.
  exists l. split; auto. intros k K. now apply G, V.
Qed.
Lemma replica_ok_grows s s' i a : grows s s' -> replica_ok s i a -> replica_ok s' i a.
Proof.
  intros G (A & B & C & D & E & F). unfold replica_ok. splits; auto.
  - now apply G.
  - intros n u H. destruct (C n u H) as (e & K). exists e. now apply G.
  - intros b x H. now apply G, D.
  - intros n last H. eapply safe_grows; eauto.
Qed.

Lemma proposal_is_safe s i a b last x : replica_ok s i a -> safe s (within a) b last ->
  last = Some x \/ finished protocol a last /\ after x = length (log a) -> safe s (within a) b (Some x).
Proof.
  intros (_ & K & _) S [<-|[F E]]; auto. split; [intros y [= <-]; lia|]. intros c L C.
  destruct (proj2 S c L C) as (z & y & H & -> & Q). exists z, x. splits; auto. right.
  destruct y as [p l|]; [|discriminate]. simpl in F.
  destruct Q as [->|(p' & l' & -> & Q)]; simpl in *; do 2 eexists; split; eauto; lia.
Qed.

Section Step.
Variables (s s' : state) (i : nat).
Hypothesis I : Inv s.
Hypothesis S : step_of s i (replicas s i) s'.

Lemma step_replica k : replica_ok s' k (replicas s' k).
Proof.
  pose proof (step_grows _ _ _ S) as G. pose proof (replica_ok_grows _ _ _ _ G (I_replica _ I k)) as K.
  cases S; auto; at_replica k i; auto; pose proof K as (K1 & K2 & K3 & K4 & K5 & K6); unfold replica_ok;
    cbn [acting within log promised vote acts]; splits; auto; try easy.
  - now destruct (Nat.eqb_spec (snd v') i).
  - now destruct (snd v' =? i).
  - intros _. apply K5. congruence.
  - intros n last [= <- <-]. apply (safe_grows _ _ _ _ _ G), answers_are_safe; auto.
  - intros _. apply K5. congruence.
  - intros n last [= <- <-]. destruct (proposal_is_safe _ _ _ _ _ _ K (K6 _ _ A) X) as [P Q]. split; auto.
    intros c B C. destruct (ballots_compare (promised (replicas s i), n') c) as [<-|[D|D]]; [|now apply Q|order].
    exists x', x'. unfold precedes. simpl. auto.
  - intros b x [= <- <-]. now right.
  - destruct (same _ _) eqn:Q; [|easy]. apply same_spec in Q. now rewrite Q.
  - intros n last H. replace (fst b', n) with (promised (replicas s i), n); [apply K6; now destruct (same _ _) in H|].
    destruct (same _ _) eqn:Q in H; [|easy]. apply same_spec in Q. now rewrite Q.
  - rewrite app_length. lia.
  - intros n u H. destruct (le_lt_dec (length (log (replicas s i))) n) as [B|B].
    + rewrite nth_error_app2 in H by assumption. destruct (n - _) as [|[|]] eqn:Q; try discriminate.
      injection H as <-. exists e'. now replace n with (length (log (replicas s i))) by lia.
    + rewrite nth_error_app1 in H; auto.
Qed.

Lemma step_joined k e v r : In (Joined k e v r) (sent s') -> has_reached (replicas s' k) e v /\
  (forall b x, r = Some (b, x) -> In (Proposed e b x) (sent s')) /\
  (forall c, In (Voted k e c) (sent s') -> view_below (fst c) v -> reports r c).
Proof.
  intros H. pose proof (step_grows _ _ _ S) as G.
  assert (K : has_reached (replicas s k) e v /\ (forall b x, r = Some (b, x) -> In (Proposed e b x) (sent s)) /\
    (forall c, In (Voted k e c) (sent s) -> view_below (fst c) v -> reports r c)).
  { clear G. cases S; new_or_old H; try now apply I. splits; [unfold has_reached; order|apply (I_replica _ I)|].
    intros c H _. destruct (I_voted _ I _ _ _ H) as [|[]]; [lia|auto]. }
  destruct K as (A & B & C). splits; [now apply G|intros; now apply G, B|]. intros c V L.
  destruct (G_voted _ _ G _ _ _ V) as [W|W]; auto. elim W. unfold has_left, has_reached in *. order.
Qed.

Lemma step_voted k e c : In (Voted k e c) (sent s') ->
  e < epoch (within (replicas s' k)) \/ e = epoch (within (replicas s' k)) /\ reports (vote (replicas s' k)) c.
Proof.
  intros H. cases S; new_or_old H; try apply (I_voted _ I) in H; auto; try (at_replica k i; auto); simpl.
  - rewrite Nat.eqb_refl. right. split; auto. exists c, x'. auto using at_most_refl.
  - destruct H as [H|(H & b & x & Q & U)]; auto. right. split; auto. rewrite Q in W. apply lower_false in W.
    exists b', x'. split; auto. order.
  - lia.
Qed.

Lemma step_safe e b x : In (Proposed e b x) (sent s') -> exists g, In g (formed s') /\ epoch g = e /\ safe s' g b (Some x).
Proof.
  intros H. pose proof (step_grows _ _ _ S) as G.
  assert (K : exists g, In g (formed s) /\ epoch g = e /\ safe s g b (Some x)).
  { clear G. pose proof (I_replica _ I i) as K. cases S; new_or_old H; try now apply I.
    exists (within (replicas s i)). splits; [apply K|auto|]. eapply proposal_is_safe; eauto. now apply K. }
  destruct K as (g & F & E & K). exists g. splits; [now apply G|auto|eapply safe_grows; eauto].
Qed.

Lemma leads_own_view n last : acts (replicas s i) = Leads n last -> snd (promised (replicas s i)) = i.
Proof. intros A. apply (I_replica _ I i). congruence. Qed.

Lemma step_used e v n x : In (Proposed e (v, n) x) (sent s') -> let a := replicas s' (snd v) in
  has_left a e v \/ e = epoch (within a) /\ v = promised a /\
    match acts a with Follows => True | Stands => False | Leads m _ => n < m end.
Proof.
  intros H. cbv zeta. pose proof (G_left _ _ (step_grows _ _ _ S) (snd v) e v) as G.
  cases S; new_or_old H;
    try (destruct (I_used _ I _ _ _ _ H) as [K|(K1 & K2 & K3)]; [left; exact (G K)|]; clear G; auto;
         at_replica (snd v) i; auto; match goal with Q : snd v = i |- _ => rewrite Q in * end); simpl; auto.
  - left. right. subst v. auto.
  - now rewrite A in K3.
  - rewrite (leads_own_view _ _ A), Nat.eqb_refl. simpl. auto.
  - rewrite A in K3. right. auto.
  - destruct (same _ _) eqn:Q; [apply same_spec in Q; rewrite Q; auto|]. left. right. split; auto. simpl.
    rewrite K2. assert (N : ~ (fst (fst b') = fst (promised (replicas s i)) /\ snd (fst b') = snd (promised (replicas s i)))).
    { intros [A B]. rewrite (proj2 (same_spec _ _) (views_equal _ _ A B)) in Q. discriminate. }
    order.
  - left. left. simpl. lia.
Qed.

Lemma step_once e b x y : In (Proposed e b x) (sent s') -> In (Proposed e b y) (sent s') -> x = y.
Proof.
  assert (K : forall n last z, acts (replicas s i) = Leads n last ->
    ~ In (Proposed (epoch (within (replicas s i))) (promised (replicas s i), n) z) (sent s)).
  { intros n last z A H. apply (I_used _ I) in H. cbv zeta in H. rewrite (leads_own_view _ _ A), A in H.
    unfold has_left in H. destruct H as [H|(_ & _ & H)]; order. }
  intros H H'. cases S; new_or_old H; new_or_old H'; auto; try (eapply I_once; eassumption); exfalso; eapply K; eauto.
Qed.

Lemma counted b l x : In (Proposed (epoch (within (replicas s i))) b x) (sent s) ->
  is_quorum (members (within (replicas s i))) l = true ->
  Forall (fun k => In (Voted k (epoch (within (replicas s i))) b) (sent s)) l -> decides s (epoch (within (replicas s i))) x.
Proof.
  intros H M V. rewrite Forall_forall in V. exists (within (replicas s i)), b. splits; auto; [apply (I_replica _ I)|].
  now exists l.
Qed.

Lemma inv_step : Inv s'.
Proof.
  pose proof (step_grows _ _ _ S) as G.
  constructor; [exact step_replica|exact step_joined|exact step_voted|exact step_safe|exact step_used|exact step_once|..].
  - intros e n u H. assert (K : exists p l, decides s e (Updates p l) /\ In (e, n, u) (numbered e p l)).
    { clear G. cases S; try now apply I. apply in_app_or in H as [H|H]; [|now apply I].
      destruct (numbered_spec _ _ _ _ _ _ H) as (_ & _ & ->). eauto using counted. }
    destruct K as (p & l & D & K). eauto using decides_grows.
  - intros g H.
    assert (K : g = founders \/ exists e, epoch g = Datatypes.S e /\ decides s e (Change (cut g) (members g) (details g))).
    { clear G. cases S; try now apply I. destruct H as [<-|H]; [|now apply I]. right. simpl. eauto using counted. }
    destruct K as [K|(e & E & D)]; eauto using decides_grows.
Qed.
End Step.

Lemma reachable_inv s : reachable protocol founders s -> Inv s.
Proof.
  induction 1; [|eapply inv_step; eauto]. constructor; simpl; try easy; [|intros g [<-|[]]; auto].
  intros i. unfold replica_ok. simpl. splits; auto; try easy; [lia|now intros [|n]].
Qed.
End Holds.

Theorem epoch_claim_holds (Update Details : Type) (founders : @configuration Details)
  : @claim Update Details protocol founders.
Proof. intros E C s R. eapply inv_one_order; eauto using reachable_inv. Qed.
