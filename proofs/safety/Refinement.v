(** Each reachable world has a ghost state for which the [Invariant] holds, because a handler is a sequence of actions,
    each of which keeps it. The second half expresses the terms of [Claim] in that ghost state. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Logs
  ConfigurationFacts Model ModelHolds Paxos Actions Invariant Stability DataActions ConsensusActions.

Section Refinement.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).

Lemma nodes_after C (w : world) i x : nodes (after C w i x) i = handle C (nodes w i) x.
Proof. cbn [after nodes]. now rewrite !Nat.eqb_refl. Qed.

Lemma other_nodes_after C (w : world) i j x : j <> i -> nodes (after C w i x) j = nodes w j.
Proof.
  intros Other. cbn [after nodes]. destruct (_ && _) eqn:Same; [|reflexivity].
  apply andb_prop in Same as [A%Nat.eqb_eq B%Nat.eqb_eq]. now destruct Other; apply injective_projections.
Qed.

Section Fixed.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Notation Sim := (Sim updates queries).
Notation Holds := (Holds updates queries).

Theorem actions_do C x G i k k' : Sim G i k -> Arrived updates queries G i x -> actions C x k k' ->
  Does updates queries G i k'.
Proof.
  intros Z A Actions.
  assert (Stays : forall G' k, Extends i G G' -> Sim G' i k -> Arrived updates queries G' i x).
  { intros G' k1 E Z'. exact (arrived_later i G G' (I_runs _ _ Z) (I_runs _ _ Z') E x A). }
  induction Actions as [|k1 k2 _ IH Action|k1 k2 _ IH Action]; [now apply does_now|..]; apply (does_then _ _ _ _ IH).
  - eauto using data_action_does.
  - eauto using consensus_action_does.
Qed.

Lemma holds_begin G (w : world) i : Holds G w -> Sim G i (begin (nodes w i)).
Proof. intros H. split; [exact H|apply H|intros o []]. Qed.

Lemma holds_sound G (w : world) : Holds G w -> sound G.
Proof. intros H. exact (global_sound H). Qed.

Lemma holds_disk G (w : world) i : Holds G w -> now G i = nodes w i.
Proof. intros H. exact (sim_disk (holds_begin G w i H)). Qed.

Lemma holds_own G (w : world) i : Holds G w -> Own (all G) (config (nodes w i)) (nodes w i).
Proof. intros H. exact (sim_own (holds_begin G w i H)). Qed.

Lemma has_iff G (w : world) i r : Holds G w ->
  has w i r <-> In r (all G) /\ counts (replica_ts (nodes w i)) r /\ is_skipped (gaps (nodes w i)) r = false.
Proof. intros H. rewrite <- (X_received _ _ (holds_own G w i H)), in_app_iff. reflexivity. Qed.

(** A read replica serves no poll, so the records that come with one do not matter. *)
Definition effective (n : @node Op Val) (x : @input Op Val) : input :=
  match x with Poll t known recent => Poll t known (if started n then recent else []) | _ => x end.
Lemma effective_started (n : node) x : started n = true -> effective n x = x.
Proof. unfold effective. intros ->. now destruct x. Qed.
Lemma handle_effective C (n : node) x : handle C n (effective n x) = handle C n x.
Proof.
  destruct x; auto. cbn [effective handle]. unfold on_poll, is_voter. cbn [begin state]. now destruct (started n).
Qed.

Lemma holds_arrived G (w : world) i x : Holds G w -> arrives w i x ->
  Arrived updates queries G i (effective (nodes w i) x).
Proof.
  intros H. pose proof (H_outputs _ _ _ _ H) as Sent. destruct (H_clients _ _ _ _ H) as [Issued Asked].
  destruct x; cbn [arrives effective Arrived]; auto.
  - intros (whole & (Sender & Epoch & Config & Log & Last) & Source).
    assert (Whole : is_true_gossip G whole) by (destruct Source as [(to & j & M%Sent)|(j & M%Sent)]; [exact M|apply M]).
    destruct Whole as (Known & Installed & Posted). unfold is_true_gossip, is_posted, is_from_former.
    rewrite Sender, Epoch, Config. splits; [auto|exact Installed|].
    intros (Complete & -> & ->)%Last. exact (Posted Complete).
  - intros (j & to & <- & M%Sent). exact M.
  - destruct (started _) eqn:St; [|easy]. intros Has r R%Has%in_or_app.
    split; [now apply (holds_own G w i H) in R|exact (sim_shown r (holds_begin G w i H) St R)].
  - intros (j & [Post Settles]%Sent). eauto.
  - intros (j & M%Sent). apply M.
Qed.

Theorem holds_after C G (w : world) i x : Holds G w -> arrives w i x ->
  exists G', Extends i G G' /\ Holds G' (after C w i x).
Proof.
  intros H A.
  destruct (actions_do C _ G i _ _ (holds_begin G w i H) (holds_arrived G w i x H A) (handle_acts C _ _)) as
    (G' & E & Z). rewrite handle_effective in Z.
  pose proof (I_runs _ _ H) as R. pose proof (I_runs _ _ Z) as R'. exists G'. split; [exact E|]. split.
  - exact Z.
  - intros j. assert (j = i \/ j <> i) as [->|Other] by (destruct i, j; repeat decide equality).
    + rewrite nodes_after. exact Z.
    + rewrite other_nodes_after by exact Other. apply (local_later i G G' R R' E _ _ Other), H.
  - intros j o [(o' & [= <- ->] & M)%in_map_iff|M]%in_app_or; [exact (Z_sent _ _ _ _ _ Z o M)|].
    exact (meaning_later i G G' R R' E j o (H_outputs _ _ _ _ H j o M)).
  - exact (H_clients _ _ _ _ H).
Qed.

Lemma holds_initially founders : are_distinct updates ->
  Holds (mkghost (first_model founders) (fun _ => [])) (new_cluster founders).
Proof.
  intros Distinct. set (G := mkghost _ _).
  assert (I : Global updates G).
  { split; cbn [G abstract said first_model all latest]; auto using valid_nil, at_first; try contradiction; lia. }
  split; [exact I| |intros i o []|split; intros x []]. intros i. apply (local_start G i _ I); [reflexivity|].
  split; [intros r []|now left|discriminate|now split|]. intros _. apply fits_new. intros s [].
Qed.

(** ** The terms of the claim, in the ghost state *)

Lemma latest_entered G (w : world) : Holds G w -> exists j, config (nodes w j) = chosen G (latest G).
Proof.
  intros H. assert (exists j, epoch (config (now G j)) = latest G) as [j <-].
  { destruct (S_installed _ (holds_sound G w H) (0, 0)), (Nat.eq_dec (latest G) 0); [exists (0, 0); lia|].
    destruct (I_entered _ _ H) as (j & _ & Ep); [lia|eauto]. }
  exists j. rewrite <- (holds_disk G w j H). symmetry. apply (holds_sound G w H).
Qed.

(** The replica that has entered the latest epoch has passed all gaps. *)
Lemma gap_iff G (w : world) a : Holds G w -> (exists i, In a (gaps (nodes w i))) <-> In a (all_gaps G).
Proof.
  intros H. pose proof (holds_sound G w H) as S.
  split; [intros [i A]; rewrite <- (holds_disk G w i H) in A; now apply (S_passed _ S) in A|]. intros A.
  destruct (latest_entered G w H) as [j Cf]. exists j. pose proof (O_cut _ _ _ (holds_own G w j H)) as Cut.
  rewrite Cf in Cut. rewrite <- (holds_disk G w j H) in *. apply (S_passed _ S). split; [exact A|].
  assert (Origin : gap_origin a < width) by apply Nat.lt_lt_succ_r, (S_gaps _ S), A.
  apply in_all_gaps in A as (x & X & A). rewrite (end_full_cut _ a A Origin), <- (Cut _ Origin).
  apply (N_full_cut _ _ (S_chain _ S x _ (conj X (le_n _)))), Origin.
Qed.

Lemma some_gap_iff G (w : world) f : Holds G w ->
  (exists i, existsb f (gaps (nodes w i)) = true) <-> existsb f (all_gaps G) = true.
Proof.
  intros H. setoid_rewrite existsb_exists.
  split; [intros (i & a & A & Q); exists a; rewrite <- (gap_iff G w a H)|intros (a & [i A]%(gap_iff G w a H) & Q)];
    eauto.
Qed.
Lemma lost_iff G (w : world) r : Holds G w -> is_lost w r <-> is_skipped (all_gaps G) r = true.
Proof. apply some_gap_iff. Qed.
Lemma seen_lost_iff G (w : world) t : Holds G w -> has_seen_lost w t <-> lies_in (all_gaps G) t = true.
Proof. apply some_gap_iff. Qed.

Lemma awaits_iff G (w : world) k : Holds G w -> awaits_closing w k <-> is_unclosed (chosen G (latest G)) k = true.
Proof.
  intros H. destruct (latest_entered G w H) as [j Cf].
  pose proof (fun i => sim_installed (holds_begin G w i H)) as Installed.
  cbn [begin state] in Installed. pose proof (S_numbered _ (holds_sound G w H) _ (le_n _)) as Ep. split.
  - intros (i & Open & Newest). specialize (Newest j). rewrite Cf, Ep in Newest. destruct (Installed i) as [Last Same].
    now rewrite (Nat.le_antisymm _ _ Newest Last), Same.
  - intros Open. exists j. rewrite Cf, Ep. split; [exact Open|apply Installed].
Qed.

Lemma recorded_iff G (w : world) r : Holds G w -> recorded w r <-> In r (all G) /\ is_skipped (all_gaps G) r = false.
Proof.
  intros H. unfold recorded. rewrite (lost_iff G w r H), not_true_iff_false.
  split; [now intros [[i Has%(has_iff G w i r H)] Kept]|]. intros [R Kept]. split; [|exact Kept].
  destruct (S_somewhere _ (holds_sound G w H) r R Kept) as (p & Counts). rewrite (holds_disk G w p H) in Counts.
  exists p. apply (has_iff G); splits; auto. exact (unskipped_incl _ _ r (sim_gaps (holds_begin G w p H)) Kept).
Qed.

Lemma member_iff G (w : world) i : Holds G w -> member w i <-> current G i.
Proof.
  intros H. pose proof (holds_sound G w H) as S. unfold member, current. rewrite <- (holds_disk G w i H).
  destruct (S_installed _ S i) as [Last _]. split; intros [St Listed]; (split; [exact St|]).
  - destruct (latest_entered G w H) as [j Cf]. specialize (Listed j). rewrite Cf in Listed. apply Listed.
    now rewrite (S_numbered _ S).
  - intros j. rewrite <- (holds_disk G w j H). intros Le. destruct (S_installed _ S j) as [L <-].
    destruct (S_started _ S i St) as (x & X & Was). apply (S_once _ S x _ (latest G)); auto. lia.
Qed.

Lemma member_votes G (w : world) i : Holds G w -> member w i -> is_voter (nodes w i) = true.
Proof.
  intros H [St Listed]. unfold is_voter. pose proof (sim_name (holds_begin G w i H)) as Name. cbn [begin state] in Name.
  rewrite St, Name. now apply Listed.
Qed.

(** A request that its client has not acknowledged is not finished. *)
Lemma not_finished G i k c : Sim G i k -> client c <> leader_client ->
  (forall u, In u updates -> client (u_id u) = client c -> u_ack u <= serial c) -> is_finished k c = false.
Proof.
  intros Z Client Open. apply not_true_is_false.
  intros (r & R & Same & Acks)%(finished_acknowledged _ _ _ _ (sim_own Z)).
  destruct (I_records _ _ Z r R) as [(u & s & j & n & U & _ & _ & _ & ->)|Forced].
  - specialize (Open u U Same). cbn [stamp r_ack] in Acks. lia.
  - destruct (forced_source G r Z Forced) as [_ [Leader|(u & [U _] & Id & Ack)]]; [congruence|].
    rewrite Id in Same. specialize (Open u U Same). lia.
Qed.
End Fixed.

Lemma reachable_distinct (w : world) : reachable w -> are_distinct (issued w).
Proof.
  induction 1 as [|w w' _ [Once Clients] []]; try (split; assumption); split.
  - constructor.
  - intros u [].
  - now constructor.
  - intros v [<-|V]; auto.
Qed.

(** The induction fixes the requests of the clients in advance, so that the ghost state need not change with them. *)
Theorem reachable_holds (w : world) : reachable w -> exists G, Holds (issued w) (asked w) G w.
Proof.
  intros Reachable. generalize (reachable_distinct w Reachable) (incl_refl (issued w)) (incl_refl (asked w)).
  generalize (issued w) at 1 3 4, (asked w) at 2 3. intros updates queries Distinct.
  induction Reachable as [founders|w w' _ IH [u _ _|c prev|C i x A]]; intros Issued Asked.
  - eexists. now apply holds_initially.
  - destruct IH as [G []]; [now apply incl_cons_inv in Issued|exact Asked|]. exists G. split; auto.
  - destruct IH as [G []]; [exact Issued|now apply incl_cons_inv in Asked|]. exists G. split; auto.
  - destruct (IH Issued Asked) as [G H], (holds_after C G w i x H A) as (G' & _ & H'). eauto.
Qed.
End Refinement.
