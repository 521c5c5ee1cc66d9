(** Each world whose entries are closed leads to a level one, in which the members have just restarted with the same
    configuration and with all records. [FairRuns] and [NoDeadEnd] begin there.

    The members get there by snapshots alone, because a snapshot starts no view and so creates nothing new. First, each
    member installs a snapshot of one with the highest epoch. Then each installs a snapshot of each. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Model
  Invariant Refinement Runs.

Section CatchUp.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation world := (@world Op Val).

(** The settings of all steps that we choose: gossip with all peers, no pulls, and one forced update at a time. *)
Definition simple : settings := mksettings (seq 0 members_max) 0 false false 1 0 1 (fun _ wanted => wanted).

Lemma leads_trans (a b c : world) : leads_to a b -> leads_to b c -> leads_to a c.
Proof. induction 1; eauto using steps. Qed.
Lemma leads_once (w : world) i x : arrives w i x -> leads_to w (after simple w i x).
Proof. intros Arrives. exact (steps w simple i x _ Arrives (stays _)). Qed.
Lemma leads_precedes (w w' : world) : leads_to w w' -> precedes w w'.
Proof. induction 1; eauto using same_world, precedes_trans, precedes_after. Qed.
Lemma leads_reachable (w w' : world) : leads_to w w' -> reachable w -> reachable w'.
Proof. intros Leads. now apply precedes_reachable, leads_precedes. Qed.
Lemma leads_issued (w w' : world) : leads_to w w' -> issued w' = issued w.
Proof. now induction 1. Qed.
Lemma sent_after C (w : world) i x o : In o (sent (handle C (nodes w i) x)) -> In (i, o) (outputs (after C w i x)).
Proof. intros Sent. apply in_or_app. left. now apply in_map. Qed.

Lemma sends_snapshot (w : world) a b : is_voter (nodes w a) = true -> exists w', leads_to w w' /\
  nodes w' b = handle simple (nodes w b) (Install (nodes w a)) /\ forall p, p <> b -> nodes w' p = nodes w p.
Proof.
  intros Voter. set (taken := after simple w a TakeSnapshot). assert (Same : forall p, nodes taken p = nodes w p).
  { intros p. unfold taken. destruct (name_cases p a) as [->|]; [|now apply other_nodes_after].
    rewrite nodes_after. cbn [handle]. now rewrite Voter. }
  exists (after simple taken b (Install (nodes w a))). splits.
  - apply (leads_trans _ taken); apply leads_once; [exact I|]. exists a. apply sent_after. cbn [handle]. rewrite Voter.
    now left.
  - now rewrite nodes_after, Same.
  - intros p Other. now rewrite other_nodes_after.
Qed.

Definition has_restarted (w : world) (i : name) : Prop := exists d, nodes w i = start d.

(** What stays true while members install the snapshots of members. *)
Record copies (w w' : world) : Prop := {
  K_leads :> leads_to w w';
  K_members : forall p, member w' p <-> member w p;
  K_records : forall r, recorded w' r -> recorded w r;
  K_closed : forall k, awaits_closing w' k -> awaits_closing w k;
  K_restarted : forall p, has_restarted w p -> has_restarted w' p;
  K_epochs : forall top, (forall p, member w p -> epoch_of w p <= top) -> forall p, member w p -> epoch_of w' p <= top;
  K_rests : forall g, (forall p, member w p -> is_listed g p = true) -> rests_in w g -> rests_in w' g }.

Lemma copies_refl w : copies w w.
Proof. split; auto using stays. reflexivity. Qed.
Lemma copies_trans a b c : copies a b -> copies b c -> copies a c.
Proof.
  intros [? Members ? ? ? Epochs Rests] [? Members' ? ? ? Epochs' Rests']. split; eauto using leads_trans.
  - intros p. now rewrite Members'.
  - intros top Top p Member%Members. apply Epochs'; auto. intros q ?%Members. auto.
  - intros g Listed ?. apply Rests'; auto. intros q ?%Members. auto.
Qed.

Lemma copies_one (w : world) a b : reachable w -> member w a -> member w b ->
  (forall p, member w p -> epoch_of w p <= epoch_of w a) ->
  exists w', copies w w' /\ has_restarted w' b /\ has_caught_up w a w' b.
Proof.
  intros Reachable Ma Mb Highest. pose proof (Highest b Mb) as Earlier.
  destruct (reachable_holds w Reachable) as (G0 & H0).
  destruct (sends_snapshot w a b (member_votes G0 w a H0 Ma)) as (w' & Leads & Installs & Others). clear G0 H0.
  destruct (two_ghosts w w' Reachable (leads_precedes _ _ Leads)) as (G & G' & H & H' & D).
  destruct (install_spec simple (nodes w b) (nodes w a) (proj1 Mb)) as (Restarted & Started & Config & Held & Votes).
  { apply (can_install H); [exact Mb|apply (holds_own G w a H)|apply (node_installed H)|exact Earlier| |].
    - now apply (everywhere_held H).
    - intros c Gap. now apply (highest_has_gaps H). }
  rewrite <- Installs in *. exists w'. unfold has_caught_up. rewrite Config, Held. splits; auto using vle_vmax_l.
  assert (Source : forall j, exists i, config (nodes w' j) = config (nodes w i))
    by (intros j; destruct (name_cases j b) as [->|]; [|rewrite Others]; eauto).
  split; auto.
  - intros p. destruct (name_cases p b) as [->|Other]; split; auto.
    + intros _. split; auto. intros j. destruct (Source j) as (i & ->). rewrite Config. intros ?. apply Mb. lia.
    + intros Member. pose proof Member as [? Listed]. specialize (Listed p (le_n _)).
      rewrite Others in * by exact Other.
      split; auto. intros j Later. revert Listed. apply (stays_listed H'); auto; apply D, (node_installed H).
    + unfold member. rewrite (Others p Other). intros [? Listed]. split; auto. intros j.
      destruct (Source j) as (i & ->). auto.
  - intros r Recorded. pose proof Recorded as [R Kept]%(recorded_iff G' w' r H'). destruct Recorded as [(p & Has) _].
    apply (recorded_iff G w r H). split; [|exact (unskipped_incl _ _ _ (D_gaps _ _ D) Kept)].
    apply (has_iff G' w' p r H') in Has as (_ & Counts & _). pose proof (S_shared _ (holds_sound G' w' H')) as Shared.
    pose proof (G_wf _ Shared r R) as Wf. assert (exists i, counts (held w i) r) as (i & Old).
    { destruct (name_cases p b) as [->|]; [rewrite Held, counts_max in Counts|rewrite Others in Counts];
        intuition eauto. }
    destruct Wf as (Origin & _ & Positive).
    destruct (X_counted _ _ (holds_own G w i H) _ (r_seq r) Origin) as [(x & X & ? & ?)|(c & Gap & Inside)].
    + unfold counts in Old. lia.
    + rewrite <- (G_number _ Shared x r); auto. now apply D.
    + apply (node_settled H i) in Gap as [Gap%(D_gaps _ _ D) _].
      rewrite (proj2 (is_skipped_spec _ r)) in Kept; [easy|eauto].
  - intros k (p & Lost & Newest). destruct (Source p) as (i & Same). rewrite Same in *. exists i. split; auto. intros j.
    rewrite <- (Newest j). destruct (name_cases j b) as [->|]; [rewrite Config|rewrite Others]; auto.
  - intros p. destruct (name_cases p b) as [->|]; auto. unfold has_restarted. now rewrite Others.
  - intros top Top p Member. destruct (name_cases p b) as [->|]; [rewrite Config|rewrite Others]; auto.
  - intros g Listed [Closed Rests]. split; [exact Closed|]. intros p Lists.
    destruct (name_cases p b) as [->|]; [|rewrite Others; auto].
    destruct (Rests a (Listed a Ma)) as (_ & Same & _), (Rests b Lists) as (_ & ? & ?).
    destruct Votes as (_ & -> & ->); [congruence|]. rewrite Config. auto.
Qed.

(** Each member [b] installs a snapshot of member [a], for all pairs [(a, b)] in a list. *)
Lemma copies_all (w : world) top l : reachable w -> (forall p, member w p -> epoch_of w p <= top) ->
  (forall a b, In (a, b) l -> member w a /\ member w b /\ top <= epoch_of w a) ->
  exists w', copies w w' /\ forall a b, In (a, b) l -> has_restarted w' b /\ has_caught_up w a w' b.
Proof.
  intros Reachable Top. induction l as [|[a b] l IH]; intros Pairs; [exists w; now split; [apply copies_refl|]|].
  destruct IH as (w1 & K1 & Done); [auto using in_cons|]. destruct (Pairs a b (in_eq _ _)) as (Ma & Mb & Highest).
  pose proof (member_grows w w1 a Reachable (leads_precedes _ _ K1) (proj1 Ma)) as Grown.
  pose proof (leads_reachable _ _ K1 Reachable) as Reachable1.
  destruct (copies_one w1 a b) as (w2 & K2 & Restarted & Caught); [auto|now apply K1..| |].
  { intros p Member%K1. pose proof (K_epochs _ _ K1 top Top p Member). destruct Grown. lia. }
  exists w2. split; [eauto using copies_trans|]. intros p q [[= <- <-]|Pair]; [eauto using caught_up_trans|].
  destruct (Done p q Pair) as [?%K2 Before]. split; auto. apply (caught_up_trans _ _ _ _ _ _ Before).
  apply member_grows; [auto|apply leads_precedes, K2|]. apply (K_members _ _ K1), (Pairs p q). now right.
Qed.

Definition is_level (w : world) : Prop := forall i, member w i -> has_restarted w i /\
  (forall j, member w j -> config (nodes w j) = config (nodes w i)) /\ forall r, recorded w r -> has w i r.

Lemma level_has_all {updates queries} G (w : world) i : Holds updates queries G w -> is_level w -> member w i ->
  has_all G (nodes w i).
Proof.
  intros H Level (_ & Same & Records)%Level. apply (has_all_recorded G w i H).
  - intros a Gap. apply (before_passed H), (highest_has_gaps H); auto. now intros p ->%Same.
  - intros r Has%Records. now apply (has_iff G w i r H).
Qed.

Theorem can_level (w : world) : reachable w -> (forall k, ~ awaits_closing w k) ->
  exists w', copies w w' /\ is_level w'.
Proof.
  intros Reachable Closed. destruct (reachable_holds w Reachable) as (G & H), (members_are_finite H) as (l & Members).
  destruct (highest (fun p => epoch_of w p) l) as [->|(first & First & Top)].
  { exists w. split; [apply copies_refl|]. intros i []%Members. }
  set (top := epoch_of w first).
  assert (Top0 : forall p, member w p -> epoch_of w p <= top) by (intros p ?%Members; auto).
  destruct (copies_all w top (list_prod [first] l)) as (w1 & K1 & Entered); auto.
  { intros a b [[<-|[]] ?]%in_prod_iff. now rewrite <- !Members. }
  pose proof (leads_reachable _ _ K1 Reachable) as Reachable1.
  assert (Members1 : forall p, In p l <-> member w1 p) by (intros p; now rewrite (K_members _ _ K1)).
  destruct (copies_all w1 top (list_prod l l)) as (w2 & K2 & Done); auto.
  { intros p ?%K1. now apply K1. }
  { intros a b [? ?]%in_prod_iff. rewrite <- !Members1. splits; auto.
    apply (Entered first a), in_prod; auto using in_eq. }
  exists w2. split; [eauto using copies_trans|]. intros i I%K2%Members1.
  destruct (reachable_holds w1 Reachable1) as (G1 & H1), (reachable_holds w2 (leads_reachable _ _ K2 Reachable1))
    as (G2 & H2).
  assert (Epoch : forall p, In p l -> epoch_of w2 p = top).
  { intros p Part. apply Nat.le_antisymm; [apply (copies_trans _ _ _ K1 K2); auto; now apply Members|].
    destruct (Entered first p) as (_ & _ & ?), (Done p p) as (_ & _ & ?); auto using in_prod, in_eq. unfold top. lia. }
  splits; [now apply (Done i), in_prod| |].
  - intros j J%K2%Members1. now rewrite <- (proj2 (node_installed H2 i)), <- (proj2 (node_installed H2 j)), !Epoch.
  - intros r R. pose proof R as [Known Kept]%(recorded_iff G2 w2 r H2). apply (has_iff G2 w2 i r H2).
    splits; [exact Known| |exact (unskipped_incl _ _ _ (settled_gaps _ _ (node_settled H2 i)) Kept)].
    destruct (has_holder G1 w1 r H1) as (Wf & p & Holder%Members1 & Held); [now intros k ?%K1%Closed|now apply K2|].
    revert Held. apply (counts_le _ _ _ Wf). now apply (Done p i), in_prod.
Qed.
End CatchUp.
