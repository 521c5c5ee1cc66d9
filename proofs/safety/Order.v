(** From Paxos in each epoch to one total order of the forced updates, and one chain of configurations.

    The proposals that are chosen in one epoch are equal or follow each other, by [chosen_is_kept]. Its batches lie
    between its own cut and the next one. So no position gets two records ([one_record]). The first replica that puts a
    chosen proposal into effect takes the step [orders] or [chooses] of the model, and the others find the result there
    ([does_take_effect]). A configuration takes effect in two parts: the member passes its gaps, and then enters it. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  ConfigurationFacts Model ModelHolds Paxos Batches Actions Invariant Stability DataActions.

Section Order.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Notation Sim := (Sim updates queries).
Notation Midway := (@Midway Op Val P F updates queries).
Notation Does := (Does updates queries).
Notation Global := (Global updates).
Notation vle := (vle width).
Notation work := (@work Op Val).

(** ** Chosen proposals *)

Lemma proposed_content G x p : Global G -> was_proposed (said G x) p -> may_be_proposed updates G x (snd p).
Proof. now intros I (? & _ & _ & _ & _ & H)%(I_backed _ _ I). Qed.

Lemma chosen_may_be_proposed G x p : Global G -> chosen_in G x p -> may_be_proposed updates G x (snd p).
Proof. intros I (_ & H & _). now apply proposed_content. Qed.

Lemma chosen_follow G x p q : Global G -> chosen_in G x p -> chosen_in G x q ->
  snd p = snd q \/ ends_by (begins (snd q)) (snd p) \/ ends_by (begins (snd p)) (snd q).
Proof.
  intros I [V%(I_valid _ _ I) Hp] [_ Hq]. destruct (at_most_total (fst p) (fst q)) as [U|U].
  - destruct (chosen_is_kept _ _ p q V Hp (proj1 Hq) U); auto.
  - destruct (chosen_is_kept _ _ q p V Hq (proj1 Hp) U); auto.
Qed.

Lemma batch_span G x b l r : Global G -> chosen_in G x (b, Records l) -> In r l -> r_origin r = sequencer /\
  get (cut (chosen G x)) sequencer <= begins (Records l) < r_seq r /\ r_seq r <= last_position l /\ NoDup (map r_seq l).
Proof.
  intros I (s & us & (_ & _ & ? & ? & _) & ->)%chosen_may_be_proposed (m & u & ? & _ & ->)%in_sequence; auto.
  unfold begins. rewrite sequence_dependencies, sequence_last, get_position, placed_number, sequence_numbers by easy.
  splits; auto using seq_NoDup; lia.
Qed.

(** The cut of a chosen configuration counts all forced records of the earlier epochs. *)
Lemma below_next_cut G x x' b c l g r : Global G -> chosen_in G x (b, Records l) -> In r l -> x <= x' ->
  chosen_in G x' (c, NextConfiguration g) -> r_seq r <= get (cut g) sequencer.
Proof.
  intros I Hl Hr L Hg. destruct (batch_span _ _ _ _ _ I Hl Hr) as (_ & _ & Last & _).
  assert (Same : forall c g, chosen_in G x (c, NextConfiguration g) -> r_seq r <= get (cut g) sequencer).
  { intros d h Hh. destruct (chosen_follow _ _ _ _ I Hl Hh) as [[=]|[E|[]]]. exact (Nat.le_trans _ _ _ Last E). }
  destruct (Nat.eq_dec x x') as [<-|N]; [eauto|]. pose proof (proj1 Hg) as Latest.
  destruct (I_epochs _ _ I x) as (d & Next%Same); [lia|].
  destruct (chosen_may_be_proposed _ _ _ I Hg) as (_ & _ & Cut & _). specialize (Cut _ sequencer_lt).
  pose proof (N_cut _ _ (S_chain _ (global_sound I) (S x) x' ltac:(lia)) _ sequencer_lt). lia.
Qed.

Lemma below_later_cut G x x' b l r : Global G -> chosen_in G x (b, Records l) -> In r l -> x < x' <= latest G ->
  r_seq r <= get (cut (chosen G x')) sequencer.
Proof.
  intros I Hl Hr L. destruct x' as [|x']; [lia|]. destruct (I_epochs _ _ I x') as (c & Hg); [lia|].
  apply (below_next_cut _ _ _ _ _ _ _ _ I Hl Hr) in Hg; lia.
Qed.

(** No position gets two records, in one epoch or in two. *)
Theorem one_record G r r' : Global G -> is_forced_record G r -> is_forced_record G r' -> r_seq r = r_seq r' -> r = r'.
Proof.
  intros I (x & b & l & Hl & Hr) (x' & b' & l' & Hl' & Hr') E.
  destruct (batch_span _ _ _ _ _ I Hl Hr) as (_ & ? & ? & Once), (batch_span _ _ _ _ _ I Hl' Hr') as (_ & ? & ? & _).
  destruct (lt_eq_lt_dec x x') as [[L|<-]|L].
  - pose proof (below_later_cut _ _ _ _ _ _ I Hl Hr (conj L (proj1 Hl'))). lia.
  - destruct (chosen_follow _ _ _ _ I Hl Hl') as [[= <-]|D]; [|cbn [snd ends_by] in D; lia].
    now apply (nodup_map_same r_seq l).
  - pose proof (below_later_cut _ _ _ _ _ _ I Hl' Hr' (conj L (proj1 Hl))). lia.
Qed.

(** ** Identifiers *)

(** Only the entries of members have gaps. *)
Lemma forced_unskipped some (s : @replica Op Val) (r : @Replica.record Op) : Executes some s ->
  r_origin r = sequencer -> is_skipped (gaps s) r = false.
Proof.
  intros X O. apply not_true_is_false. intros (a & [Entry _]%(X_gaps _ _ X) & ? & _)%is_skipped_spec.
  unfold sequencer in O. lia.
Qed.

Lemma sequenced_is_forced G r : Global G -> In r (all G) -> r_origin r = sequencer -> is_forced_record G r.
Proof.
  intros I [(u & s & j & n & _ & _ & L & _ & ->)|]%(I_records _ _ I) E; auto. unfold sequencer in E. cbn in E. lia.
Qed.

Lemma counted_exists G p r : Global G -> is_forced_record G r -> 0 < r_seq r <= ordered (now G p) -> In r (all G).
Proof.
  intros I Hr L. destruct (X_counted _ _ (S_own _ (global_sound I) p) _ _ sequencer_lt L)
    as [(e & He & ? & ?)|(a & Ha & ? & _)].
  - rewrite <- (one_record G e r); auto using sequenced_is_forced.
  - apply (X_gaps _ _ (S_own _ (global_sound I) p)) in Ha. unfold sequencer in *. lia.
Qed.

(** A member has each forced record, and all positions before it. *)
Lemma earlier_exists G r e : Global G -> is_forced_record G r -> In e (all G) -> r_origin e = sequencer ->
  0 < r_seq r <= r_seq e -> In r (all G).
Proof.
  intros I Hr Held%(S_holder _ (global_sound I)) O L.
  destruct Held as [(p & _ & Held)|[[? _]%is_unclosed_spec|(a & Gap & ? & _)%is_skipped_spec]];
    [| |apply (S_gaps _ (global_sound I)) in Gap]; [|unfold sequencer in *; lia..].
  apply (counted_exists G p); auto. unfold counts in Held. rewrite O in Held. unfold ordered. lia.
Qed.

Lemma forced_id G r : Global G -> is_forced_record G r ->
  (exists u, is_forced_request updates u /\ u_id u = r_id r) \/
  client (r_id r) = leader_client /\ serial (r_id r) = r_seq r.
Proof.
  intros I (x & b & l & (s & us & (_ & _ & _ & _ & _ & _ & Made) & ->)%chosen_may_be_proposed & Hr); auto.
  destruct Made as [(asked & -> & Asked)|(q & op & -> & _)].
  - apply (in_map r_id) in Hr. rewrite sequence_ids, decide_all_ids in Hr.
    apply in_map_iff in Hr as (u & ? & [? _]%Asked). eauto.
  - destruct Hr as [<-|[]]. right. split; auto. symmetry. apply get_position.
Qed.

(** Only ticks and fences have the client [leader_client], and their serial number is their position. *)
Lemma leader_id G r : Global G -> In r (all G) -> client (r_id r) = leader_client ->
  r_origin r = sequencer /\ serial (r_id r) = r_seq r.
Proof.
  intros I [(u & s & j & n & Hu & _ & _ & _ & ->)|Forced]%(I_records _ _ I) E.
  - now apply (I_updates _ _ I) in Hu.
  - destruct (forced_id _ _ I Forced) as [(u & [Hu%(I_updates _ _ I) _] & ?)|[_ ?]]; [congruence|].
    destruct Forced as (x & b & l & Hl & Hr). split; auto. apply (batch_span _ _ _ _ _ I Hl Hr).
Qed.

(** The leader has checked the identifier against all earlier positions, and no causal update shares it. *)
Lemma new_id G r : Global G -> is_forced_record G r -> fresh (all G) r -> ~ In (r_id r) (map r_id (all G)).
Proof.
  intros I Forced [_ Fresh] (e & E & He)%in_map_iff. destruct (I_updates _ _ I) as [Distinct Clients].
  destruct (I_records _ _ I _ He) as [(u & s & j & n & Hu & Causal & _ & _ & ->)|Earlier].
  { cbn [stamp r_id] in E. destruct (forced_id _ _ I Forced) as [(w & [Hw ?] & ?)|[? _]].
    - rewrite (nodup_map_same u_id updates u w) in Causal; congruence.
    - apply (Clients u); congruence. }
  assert (Origin : r_origin e = sequencer) by (destruct Earlier as (? & ? & ? & ? & ?); eapply batch_span; eauto).
  pose proof Forced as (x & b & l & Hl & Hr). destruct (batch_span _ _ _ _ _ I Hl Hr) as (O & ? & Last & _).
  assert (Before : r_seq e < r_seq r).
  { apply Nat.nle_gt. intros L. apply (Fresh r); auto. apply (earlier_exists G r e); auto. lia. }
  destruct (chosen_may_be_proposed _ _ _ I Hl) as (s & us & ([X _] & _ & _ & ? & Once & New & _) & El).
  assert (Ids : map r_id l = map u_id us) by (rewrite El; apply sequence_ids).
  destruct (le_lt_dec (r_seq e) (ordered s)).
  - apply (in_map r_id) in Hr. rewrite Ids in Hr. apply in_map_iff in Hr as (u & Eu & [_ []]%New).
    rewrite Eu, <- E. apply in_map, (X_received _ _ X). unfold counts. rewrite Origin. eauto using forced_unskipped.
  - assert (In (r_seq e) (map r_seq l)) as (e' & ? & He')%in_map_iff.
    { rewrite El, sequence_last in Last by easy. rewrite El, sequence_numbers. apply in_seq. lia. }
    rewrite (one_record G e' e) in He'; auto; [|now exists x, b, l].
    rewrite (nodup_map_same r_id l e r) in Before; auto; [lia|now rewrite Ids].
Qed.

(** ** The steps of the model *)

Lemma extends_silently (G : ghost) i (y : @model Op Val) : grows i G y -> Extends i G (mkghost y (said G)).
Proof. intros H. split; auto using incl_refl. Qed.

(** A chosen record exists already, or it takes the next position in the latest epoch. *)
Lemma exists_or_fresh G x b l r : Global G -> chosen_in G x (b, Records l) -> In r l -> well_formed r ->
  In r (all G) \/ fresh (all G) r /\ x = latest G.
Proof.
  intros I Hl Hr W. pose proof (global_sound I) as S. destruct (batch_span _ _ _ _ _ I Hl Hr) as (O & ? & _).
  assert (Forced : is_forced_record G r) by now exists x, b, l.
  destruct (le_lt_eq_dec _ _ (proj1 Hl)) as [L|E].
  { left. destruct (I_entered _ _ I ltac:(lia)) as (p & _ & Ep). apply (counted_exists G p); auto.
    pose proof (below_later_cut _ _ _ _ _ _ I Hl Hr (conj L (le_n _))) as Cut.
    rewrite <- Ep, (proj2 (S_installed _ S p)) in Cut.
    pose proof (vle_trans _ _ _ _ (cut_full_cut _) (O_cut _ _ _ (S_own _ S p)) _ sequencer_lt). unfold ordered. lia. }
  destruct (find (fun e => (r_origin e =? sequencer) && (r_seq r <=? r_seq e)) (all G)) as [e|] eqn:Found.
  - left. apply find_some in Found as [He [Oe%Nat.eqb_eq ?%Nat.leb_le]%andb_prop].
    apply (earlier_exists G r e); auto. lia.
  - right. split; auto. split; auto. intros e He%(find_none _ _ Found) Oe.
    rewrite Oe, O, Nat.eqb_refl in He. apply Nat.leb_gt in He. lia.
Qed.

(** Replica [i] can take steps of the model that lead to the durable state [d], while all acceptors are silent.
    Unlike in [moves], the steps may make records. *)
Definition moves_to (G : ghost) (i : name) (d : @durable Op Val) : Prop :=
  exists G', Extends i G G' /\ Global G' /\ said G' = said G /\ now G' i = d.

Lemma moves_to_then G i d e : moves_to G i d ->
  (forall G', Extends i G G' -> Global G' -> now G' i = d -> moves_to G' i e) -> moves_to G i e.
Proof.
  intros (A & EA & IA & ? & NA) Next. destruct (Next A EA IA NA) as (B & ? & ? & ? & ?).
  exists B. splits; eauto using extends_trans; congruence.
Qed.

Lemma moves_by_step G i d : Global G -> model_step G i (becomes G i d) -> moves_to G i d.
Proof.
  intros I Step. destruct (global_step G i _ I Step eq_refl eq_refl). eexists. splits; eauto. apply replace_own.
Qed.

Lemma receives_chosen G i d b l r : Global G -> now G i = d -> is_voter d = true ->
  chosen_in G (epoch (config d)) (b, Records l) -> In r l -> r_seq r = S (get (replica_ts d) (r_origin r)) ->
  moves_to G i (with_data d (receive d r)).
Proof.
  intros I <- Voter Hl Hr Next. pose proof (I_runs _ _ I) as R.
  assert (Forced : is_forced_record G r) by now exists (epoch (config (now G i))), b, l.
  destruct (chosen_may_be_proposed _ _ _ I Hl) as (s & us & (_ & _ & _ & _ & _ & Live & _) & El).
  pose proof Hr as Placed. rewrite El in Placed. apply in_sequence in Placed as (m & u & _ & [Hu _]%Live & Er).
  rewrite (proj2 (S_installed _ (global_sound I) i)) in Hu.
  destruct (exists_or_fresh _ _ _ _ _ I Hl Hr) as [Old|[Fresh Latest]].
  { rewrite Er. apply placed_well_formed. }
  { apply moves_by_step, receives; auto. left. now rewrite Er. }
  assert (Step : model_step G i (adds G i r (made G))).
  { apply orders; auto using new_id; subst r; auto. rewrite placed_number. symmetry. f_equal. apply get_position. }
  pose proof (extends_silently _ _ _ (step_grows _ _ _ R Step)) as E. pose proof (at_next _ _ _ R Step) as R'.
  eexists. splits; [exact E| |easy|apply replace_own].
  apply (global_later i G (mkghost _ _) R R' E I); auto; [apply I| |cbn; lia]. intros e [<-|]; auto.
Qed.

Lemma receives_batch G i d b l : Global G -> now G i = d -> is_voter d = true ->
  chosen_in G (epoch (config d)) (b, Records l) -> let next := next_records (replica_ts d) l in
  moves_to G i (with_data d (apply_stable (add_records d (fst next) (snd next)))).
Proof.
  intros I N Voter Hl next. apply moves_to_then with (d := with_data d (add_records d (fst next) (snd next))).
  - apply (next_records_ind (fun s => moves_to G i (with_data d s))).
    + intros s r M Hr Next. apply (moves_to_then _ _ _ _ M). intros G' E I' N'.
      apply (receives_chosen G' i (with_data d s) b l); auto. apply (chosen_in_later i G); auto; [apply I|apply I'].
    + exists G. splits; auto using extends_refl. now destruct d.
  - intros G' _ I' N'. apply moves_by_step; auto. pose proof (applies G' i) as Step. now rewrite N' in Step.
Qed.

(** The first member that learns of a chosen configuration makes it the latest one. *)
Lemma chooses_configuration G i b g : Global G -> chosen_in G (latest G) (b, NextConfiguration g) ->
  model_step G i (mkmodel (now G) (all G) (made G) (posts G) (S (latest G))
    (fun x => if x =? S (latest G) then g else chosen G x) (offers G)).
Proof.
  intros I Hg. destruct (chosen_may_be_proposed _ _ _ I Hg) as (Offer & Epoch & _ & Stays).
  pose proof Hg as (_ & _ & l & (j & Hj & Keeps)%Stays & Votes).
  destruct (I_backed _ _ I _ _ _ (Votes _ Hj)) as (p & <- & Started & _ & Listed & Cut).
  apply chooses with (j := p); auto; [|now rewrite <- (keeps_member_listed _ _ _ Keeps)].
  intros r Hr O. destruct (sequenced_is_forced _ _ I Hr O) as (x & c & m & Hm & Hrm). unfold counts. rewrite O.
  exact (below_next_cut _ _ _ _ _ _ _ _ I Hm Hrm (proj1 Hm) Hg).
Qed.

(** A member that has the cut of the next configuration can pass its gaps, because it holds no lost record. *)
Lemma passes_gaps G i g (k : work) : Midway G i k -> is_installed G g -> started k = true ->
  is_listed (chosen G (pred (epoch g))) i = true -> vle (cut g) (replica_ts k) ->
  vle (full_cut g) (replica_ts (pass_gaps g k)) /\
  exists G', Extends i G G' /\ Midway G' i (pass_gaps g k) /\
    said G' = said G /\ all G' = all G /\ latest G' = latest G.
Proof.
  intros Z [Latest Config] Started Listed Cut.
  assert (Grows : forall G' (k' : work), Extends i G G' -> Midway G' i k' ->
    started k' = true /\ vle (cut g) (replica_ts k')).
  { intros G' k' E Z'. rewrite <- (L_disk _ _ _ _ _ Z) in *. rewrite <- (L_disk _ _ _ _ _ Z').
    destruct (W_started _ _ _ E i Started) as (? & ? & _). eauto using vle_trans. }
  enough (Passes : forall l, incl l (last_gaps g) -> let k' := fold_left pass_gap l k in
    (forall a, In a l -> gap_end a <= get (replica_ts k') (gap_origin a)) /\
    exists G', Extends i G G' /\ Midway G' i k' /\ said G' = said G /\ all G' = all G /\ latest G' = latest G).
  { destruct (Passes _ (incl_refl _)) as [Ends Later]. split; [|exact Later]. destruct Later as (G' & E & Z' & _).
    apply vmax_lub; [now apply (Grows G')|apply ends_covered; auto]. }
  induction l as [|a l IH] using rev_ind; [split; [easy|exists G; auto using extends_refl]|].
  intros [Before Gap%(fun H => H a (or_introl eq_refl))]%incl_app_inv. rewrite fold_left_app. cbn [fold_left].
  destruct (IH Before) as (Ends & A & E & ZA & Said & All & Same). clear IH. set (n := fold_left pass_gap l k) in *.
  destruct (Grows A n E ZA) as [Begun Held]. pose proof (M_runs _ _ _ ZA) as R. pose proof (model_sound _ R) as S.
  pose proof (L_disk _ _ _ _ _ ZA) as N. rewrite <- (W_chosen _ _ _ E) in Config, Listed by lia.
  assert (Known : forall b, In b (last_gaps g) -> In b (all_gaps A)).
  { intros b Hb. apply in_flat_map. exists (epoch g). rewrite in_seq, Config. split; [lia|exact Hb]. }
  assert (Entry : forall b, In b (last_gaps g) -> gap_origin b < width).
  { intros b [? _]%Known%(S_gaps _ S). unfold width. lia. }
  unfold pass_gap. destruct (Nat.eqb_spec (get (replica_ts n) (gap_origin a)) (gap_last a)) as [Next|Other].
  - pose proof (passes A i a (Known a Gap)) as Skip. rewrite N in Skip. specialize (Skip Next).
    pose proof (at_next _ _ _ R Skip) as R1. pose proof (applies (becomes A i (with_data n (skip n a))) i) as Apply.
    pose proof (grows_trans _ _ _ _ (step_grows _ _ _ R Skip) (step_grows _ _ _ R1 Apply)) as E'%extends_silently.
    pose proof (at_next _ _ _ R1 Apply) as R2. split.
    + destruct (S_gaps _ S a (Known a Gap)) as (_ & ? & _). unfold refuse_lost_queries. rewrite refusals_spec.
      cbn [set_waiting commit set_disk state disk apply_change with_data data]. rewrite stable_replica_ts.
      cbn [skip replica_ts]. intros b [Hb|[<-|[]]]%in_app_or; [|rewrite get_vset_eq; auto].
      rewrite get_vset by auto. apply Ends in Hb. destruct (Nat.eqb_spec (gap_origin b) (gap_origin a)) as [O|]; auto.
      rewrite O in Hb. lia.
    + eexists. splits; [exact (extends_trans _ _ _ _ E E')| |assumption..].
      apply (midway_pass_gap A); auto. cbn [abstract becomes now]. now rewrite !replace_own.
  - (* The member is past the last record before the gap, and not inside the gap. *)
    split; [|now exists A]. intros b [|[<-|[]]]%in_app_or; auto. apply Nat.nlt_ge. intros Inside.
    pose proof (S_gap_last _ S (epoch g) a) as Last.
    pose proof (S_survivor _ S (epoch g) (pred (epoch g)) i) as Outside.
    rewrite Config, ?N in *. specialize (Last ltac:(lia) Gap). specialize (Held _ (Entry a Gap)).
    rewrite <- not_true_iff_false, lies_in_spec in Outside. apply Outside; auto; try lia. exists a. split; [easy|lia].
Qed.

(** The steps in which the first member chooses a configuration, passes its gaps, and enters it. *)
Lemma enters_first G i b g (k : work) : Sim G i k -> started k = true -> is_listed (chosen G (latest G)) i = true ->
  epoch (config k) = latest G -> chosen_in G (latest G) (b, NextConfiguration g) -> vle (cut g) (replica_ts k) ->
  may_enter (pass_gaps g k) g = true /\ Does G i (switch_epoch g (pass_gaps g k)).
Proof.
  intros Z Started Listed Latest Hg Cut. pose proof Z as [I _ _].
  destruct (chosen_may_be_proposed _ _ _ I Hg) as (_ & Epoch & _).
  pose proof (I_runs _ _ I) as R. pose proof (chooses_configuration G i b g I Hg) as Step.
  set (y := mkmodel _ _ _ _ _ _ _) in Step. pose proof (extends_silently _ _ _ (step_grows _ _ _ R Step)) as E0.
  assert (New : is_installed y g) by (split; rewrite Epoch; cbn [y chosen]; now rewrite ?Nat.eqb_refl).
  destruct (passes_gaps (mkghost y (said G)) i g k) as (Full & A & E1 & ZA & Said & All & Last); auto.
  { apply (midway_later G); auto using sim_midway. exact (at_next _ _ _ R Step). }
  { now rewrite Epoch, (W_chosen _ _ _ E0). }
  apply (installed_later _ _ _ E1) in New. pose proof (pass_gaps_frame g k) as [Disk Config _ _ _].
  set (n := pass_gaps g k) in *. pose proof (L_disk _ _ _ _ _ ZA) as N. cbn [abstract said y latest all] in *.
  assert (May : may_enter n g = true).
  { apply andb_true_intro. split; [apply Nat.ltb_lt; rewrite Config; lia|now apply vleb_spec]. }
  set (rows := tabulate (fun j => if is_unchanged (config n) g j then nth j (table n) [] else [])).
  assert (Enter : model_step A i (becomes A i (with_rows (with_configuration n g) rows))).
  { rewrite <- N. apply (enters A i g rows); rewrite ?N; auto; [rewrite Config; lia|].
    intros j. unfold rows. rewrite nth_tabulate. destruct (j <? _), (is_unchanged _ _ _); auto. }
  pose proof (M_runs _ _ _ ZA) as RA. pose proof (at_next _ _ _ RA Enter) as R'.
  pose proof (extends_silently _ _ _ (step_grows _ _ _ RA Enter)) as E2. set (G' := mkghost _ (said A)) in E2.
  pose proof (extends_trans _ _ _ _ (extends_trans _ _ _ _ E0 E1) E2) as E. split; [exact May|]. exists G'.
  split; [exact E|]. apply (sim_switch_epoch A); auto; [|apply replace_own|].
  2:{ intros Member held. rewrite Said. apply (fits_silent G i g _ I); [lia|easy|right]. rewrite (sim_disk Z). lia. }
  apply (global_later i G G' R R' E I); cbn [G' abstract said becomes latest all]; rewrite ?Said, ?All, ?Last; auto.
  - intros x L. destruct (Nat.eq_dec x (S (latest G))) as [->|].
    2:{ rewrite (W_chosen _ _ _ E) by lia. apply I. lia. }
    (* Nobody has spoken in the new epoch, because nobody has entered it. *)
    destruct (said G (S (latest G))) as [|[j s] z] eqn:Spoken; [apply valid_nil|].
    destruct (I_backed _ _ I (S (latest G)) j s) as (p & _ & _ & ? & _); [rewrite Spoken; now left|].
    destruct (S_installed _ (global_sound I) p). lia.
  - intros x L. replace x with (latest G) by lia. exists b. apply (chosen_in_later i G G' R R' E).
    cbn [becomes chosen]. now rewrite <- Epoch, (proj2 New).
  - right. rewrite (W_chosen _ _ _ E) by apply le_n. cbn [becomes now]. rewrite replace_own, Disk. auto.
Qed.

(** ** The effect on a replica *)

Lemma emits {A} (f : @node Op Val -> A -> output) l : forall k : work,
  fold_left (fun (k : work) a => emit (f k a) k) l k = mkwork k (sent k ++ map (f k) l) (journal k).
Proof.
  induction l as [|a l IH]; intros k; cbn [fold_left map]; [rewrite app_nil_r; now destruct k|].
  rewrite IH. cbn [emit state sent journal]. now rewrite <- app_assoc.
Qed.

Lemma answer_waiting_eq (k : work) : let is_ready q := covers (value_ts k) (snd q) in
  answer_waiting k = set_waiting (filter (fun q => negb (is_ready q)) (waiting k))
    (mkwork k (sent k ++ map (fun q => Answer (fst q) (value k) (value_ts k)) (filter is_ready (waiting k)))
      (journal k)).
Proof. unfold answer_waiting. cbv zeta. f_equal. apply (emits (fun n q => Answer (fst q) (value n) (value_ts n))). Qed.

Lemma no_next_records (l : list (@record Op)) v : snd (next_records v l) = [] -> fst (next_records v l) = v.
Proof.
  induction l as [|r l IH]; cbn [next_records]; auto. destruct (_ =? _); auto.
  now destruct (next_records (vset _ _ _ _) l).
Qed.

Lemma batch_frame C l (k : work) : let k' := take_effect C (Records l) k in
  config k' = config k /\ role k' = role k /\ replica_ts k' = fst (next_records (replica_ts k) l).
Proof.
  cbn [take_effect]. unfold merge_log. pose proof (no_next_records l (replica_ts k)) as Nothing.
  destruct (next_records _ l) as [t [|r new]]; cbn [fst snd] in *; [now rewrite Nothing|].
  set (logged := commit _ k). assert (H : config logged = config k /\ role logged = role k /\ replica_ts logged = t).
  { splits; auto. apply stable_replica_ts. }
  clearbody logged. unfold discard_and_answer. rewrite answer_waiting_eq. unfold collect. now destruct (_ && _).
Qed.

Lemma receives_sequence t (l : list (@update Op)) : forall n v, n <= get v sequencer ->
  n + length l <= get (fst (next_records v (sequence t n l))) sequencer.
Proof.
  induction l as [|u l IH]; intros n v L; cbn [sequence next_records length fst]; [lia|].
  fold (placed t n u). rewrite placed_number, Nat.add_succ_r. cbn [placed r_origin].
  destruct (Nat.eqb_spec (S n) (S (get v sequencer))); [|apply (IH (S n)); lia].
  specialize (IH (S n) (vset width v sequencer (S n))). rewrite get_position in IH.
  destruct (next_records (vset _ _ _ _) _). now apply IH.
Qed.

Lemma does_batch C G i b l (k : work) : Sim G i k -> is_voter k = true ->
  chosen_in G (epoch (config k)) (b, Records l) -> Does G i (take_effect C (Records l) k).
Proof.
  intros Z Voter Hl. pose proof Z as [I L _]. cbn [take_effect]. unfold merge_log.
  destruct (receives_batch G i k b l I (L_disk _ _ _ _ _ L) Voter Hl) as (G' & E & I' & Said & N).
  destruct (next_records _ l) as [t [|r new]]; cbn [fst snd] in *; [now apply does_now|].
  eapply does_then; [|intros ? _; apply does_discard_and_answer]. exists G'. split; auto.
  apply (sim_data G G' i k); auto; [apply stable_settled|now rewrite stable_gaps].
Qed.

(** A member puts a proposal into effect that is chosen in its epoch, and whose dependencies it has. *)
Theorem does_take_effect C G i p (k : work) : Sim G i k -> is_voter k = true -> chosen_in G (epoch (config k)) p ->
  vle (dependencies (snd p)) (replica_ts k) ->
  Does G i (take_effect C (snd p) k) /\
  match snd p with
  | Records l => last_position l <= ordered (take_effect C (snd p) k)
  | NextConfiguration g => may_enter (pass_gaps g k) g = true
  end.
Proof.
  intros Z Voter Hp Held. pose proof Z as [I L _]. pose proof (chosen_may_be_proposed _ _ _ I Hp) as Content.
  destruct p as [b [l|g]]; cbn [snd] in *.
  - split; [eapply does_batch; eauto|]. unfold ordered. destruct (batch_frame C l k) as (_ & _ & ->).
    destruct Content as (s & us & (_ & _ & _ & ? & _) & ->). specialize (Held _ sequencer_lt).
    rewrite sequence_dependencies, get_position in Held by easy. rewrite sequence_last by easy.
    now apply receives_sequence.
  - destruct Content as (_ & Epoch & _). apply andb_prop in Voter as [Started Listed].
    rewrite (sim_name Z), <- (proj2 (sim_installed Z)) in Listed. cbn [take_effect].
    enough (may_enter (pass_gaps g k) g = true /\ Does G i (switch_epoch g (pass_gaps g k))) as [-> ?] by easy.
    destruct (le_lt_eq_dec _ _ (proj1 Hp)) as [Old|Latest].
    2:{ rewrite Latest in Hp, Listed. now apply (enters_first G i b). }
    assert (Installed : is_installed G g).
    { destruct (I_epochs _ _ I _ Old) as (c & Next).
      destruct (chosen_follow _ _ _ _ I Hp Next) as [[= Eg]|[[]|[]]]. split; rewrite Epoch; auto. }
    assert (May : may_enter (pass_gaps g k) g = true).
    { apply andb_true_intro. split; [apply Nat.ltb_lt; rewrite (D_config _ _ (pass_gaps_frame g k)); lia|].
      apply vleb_spec, (passes_gaps G i); auto using sim_midway. now rewrite Epoch. }
    split; [exact May|]. apply (does_then _ _ _ _ (does_pass_gaps G i g k Z Installed)). intros G' E Z'.
    apply does_switch_epoch; auto. now apply (installed_later i G).
Qed.
End Order.
