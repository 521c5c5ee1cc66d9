(** The members converge if gossip is fair and no more records are created.

    No further gap is chosen, and some member has entered the epoch of each. If such a member [i] lists member [j], then
    each round of gossip gives [j] another record or gap, or shows that [j] has caught up with the records and the epoch
    of [i]. The records are finite, so [j] catches up. Of any two members, the one with the higher epoch lists the
    other, which lists it too once it has caught up. So each member gets all records, and [Runs] shows that it then
    applies them. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model Paxos Actions Responses Invariant Stability DataActions Refinement Runs.

Lemma eventually_all {A} (Q : A -> nat -> Prop) l : (forall x, In x l -> exists t0, forall t, t0 <= t -> Q x t) ->
  exists t0, forall t, t0 <= t -> forall x, In x l -> Q x t.
Proof.
  induction l as [|x l IH]; intros Each; [now exists 0|]. destruct IH as [t1 Rest]; [auto using in_cons|].
  destruct (Each x (in_eq _ _)) as [t2 First]. exists (t1 + t2).
  intros t Late y [<-|Y]; [apply First|apply Rest]; auto; lia.
Qed.

Lemma quorum_of_one voters l a : NoDup voters -> is_quorum voters l = true ->
  (forall k, In k voters -> In k l -> k = a) -> voters = [a].
Proof.
  intros Once Quorum%Nat.ltb_lt Only. set (some := filter _ voters) in Quorum.
  assert (Few : incl some [a]) by (intros k [? ?%has_entry_spec]%filter_In; left; symmetry; auto).
  pose proof (NoDup_incl_length (NoDup_filter _ Once) Few : length some <= 1) as Short.
  destruct voters as [|k [|]]; cbn [length] in Quorum; [easy| |lia]. subst some. cbn [filter] in *.
  destruct (has_entry k l); [now destruct (Few k (in_eq _ _)) as [->|]|easy].
Qed.

Section Convergence.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation gossip := (@gossip Op).
Notation work := (@work Op Val).
Notation world := (@world Op Val).

Lemma within_or_beyond u v : vle u v \/ exists o, o < width /\ get v o < get u o.
Proof.
  destruct (find (fun o => get v o <? get u o) (seq 0 width)) as [o|] eqn:Found; [right|left].
  - apply find_some in Found as [[_ Entry]%in_seq Beyond%Nat.ltb_lt]. eauto.
  - intros o Entry. apply Nat.ltb_ge, (find_none _ _ Found), in_seq. lia.
Qed.

(** ** Members that have all records have converged *)
Section Complete.
Variables (w : world) (G : @ghost Op Val).
Hypothesis H : Holds (issued w) (asked w) G w.

Lemma barrier_applied i n : has_all G (nodes w i) -> honest w -> is_barrier (issued w) G n ->
  n <= get (value_ts (nodes w i)) sequencer.
Proof.
  intros Complete Honest [->|(Later & [(r & R & Origin & ->)|(u & Issued & ->)])]; [lia| |].
  - apply (position_applied (node_settled H i)); auto. now apply (forced_applied H (node_settled H i)).
  - destruct (proj2 (Honest u Issued)) as [Fixed|(j & ->)].
    + destruct (I_entered _ _ H Later) as (j & _ & Entered). rewrite (holds_disk G w j H), Fixed in Entered. lia.
    + apply (positions_applied H (node_settled H i) Complete), (node_settled H j).
Qed.

Lemma response_generated c t : was_sent w (Reply c t) \/ (exists v, was_sent w (Answer c v t)) ->
  generated (all G) (all_gaps G) t.
Proof.
  intros [(p & [? _]%(H_outputs _ _ _ _ H))|(v & p & (_ & a & _ & Source & _ & <-)%(H_outputs _ _ _ _ H))]; auto.
  apply (generated_incl (history a) _ (gaps a)); [intros d; apply history_all|apply settled_gaps|]; apply Source.
Qed.

(** An honest client depends only on records with smaller timestamps. By induction, the value timestamp covers these,
    even if they are lost. *)
Lemma honest_stable i : has_all G (nodes w i) -> honest w -> forall r, In r (all G) ->
  vle (awaited r) (value_ts (nodes w i)).
Proof.
  intros Complete Honest r. pose proof (node_settled H i) as Rests.
  induction r as [r IH] using (induction_ltof1 _ (fun r : record => vsum width (r_ts r))). unfold ltof in IH. intros R.
  destruct (I_records _ _ H r R) as [(u & s & j & n & Issued & _ & _ & Barrier & Stamp)|Forced].
  2:{ apply (vle_trans _ _ (r_ts r)); [now apply awaited_ts, (S_shared _ (holds_sound G w H))|].
      apply (X_covered _ _ (proj1 Rests)), (forced_applied H Rests); auto. now apply (forced_source G r H). }
  assert (Dependencies : vle (u_prev u) (value_ts (nodes w i))).
  { intros k Entry. destruct (proj1 (Honest u Issued) k Entry) as [->|(c & t & Sent & Merged & <-)]; [lia|].
    pose proof (response_generated c t Sent) as Generated.
    apply (covers_generated Rests Complete _ _ _ _ Generated (incl_refl _) Entry). intros d D Within.
    apply (covered_if_stable Rests Complete d D), IH; auto.
    destruct (G_wf _ (S_shared _ (holds_sound G w H)) r R) as (Origin & Below & Next).
    apply (Nat.le_lt_trans _ (vsum width (r_prev r))); [|now apply (vsum_lt _ _ _ (r_origin r))].
    rewrite Stamp. exact (vsum_mono _ _ _ (vle_trans _ _ _ _ Within Merged)). }
  rewrite Stamp. intros k Entry. specialize (Dependencies k Entry).
  unfold awaited. cbn [stamp r_ts r_origin r_prev]. rewrite !get_vset by assumption.
  destruct (Nat.eqb_spec k j) as [->|]; auto. destruct (Nat.eqb_spec k sequencer) as [->|]; auto.
  apply Nat.max_lub; auto. now apply barrier_applied.
Qed.

Lemma complete_applied i r : has_all G (nodes w i) -> recorded w r ->
  has w i r /\ (r_origin r = sequencer \/ honest w -> In r (history (nodes w i))).
Proof.
  intros Complete [R Kept]%(recorded_iff G w r H). pose proof (node_settled H i) as Rests.
  apply (unskipped_incl _ _ _ (settled_gaps _ _ Rests)) in Kept.
  split; [apply (has_iff G w i r H); splits; auto; now apply Complete|].
  intros [Forced|Honest]; [apply (forced_applied H Rests)|apply (applied_if_stable Rests)]; auto using honest_stable.
Qed.

Lemma complete_converged : (forall i, member w i -> has_all G (nodes w i)) -> converged w.
Proof.
  intros Complete i Member. split; [|auto using complete_applied].
  intros j Other. exact (applies_most (node_settled H j) (Complete j Other) _ (node_settled H i)).
Qed.
End Complete.

(** ** One round of gossip *)

(** The first part of [catch_up], which takes the records and passes the gaps. *)
Definition take_log (g : gossip) (k : work) : work :=
  match g_config g with Some h => merge_gossip g (pass_gaps h (merge_gossip g k)) | None => merge_gossip g k end.

Lemma merge_grows g (k : work) : vle (replica_ts k) (replica_ts (merge_gossip g k)).
Proof. unfold merge_gossip. rewrite merged_ts. apply next_records_grows. Qed.

Lemma take_log_acts C g (first k : work) : accepts_gossip k g = true -> actions C (Gossip g) first k ->
  actions C (Gossip g) first (take_log g k).
Proof.
  intros Accepts Before.
  assert (Merged : actions C (Gossip g) first (merge_gossip g k)) by eauto using then_data, A_merges.
  unfold take_log. destruct (g_config g) as [h|] eqn:Config; auto. eapply then_data; [|apply A_merges; auto].
  - apply pass_gaps_ind; eauto using then_data, A_passes.
  - rewrite (D_disk _ _ (pass_gaps_frame h _)). unfold merge_gossip, merge_log.
    now destruct (next_records _ _) as [t [|]].
Qed.

(** A replica passes each of the gaps that it has reached, and its timestamp never falls. *)
Lemma passes_grow l : (forall a, In a l -> gap_origin a < width /\ gap_last a < gap_end a) -> forall k : work,
  let v := replica_ts (fold_left pass_gap l k) in vle (replica_ts k) v /\
  forall a, In a l -> gap_last a <= get (replica_ts k) (gap_origin a) -> gap_last a < get v (gap_origin a).
Proof.
  induction l as [|b l IH]; intros Proper k; [split; [apply vle_refl|easy]|]. cbn [fold_left].
  destruct (IH (fun a A => Proper a (in_cons _ _ _ A)) (pass_gap k b)) as [Rest Passes].
  assert (vle (replica_ts k) (replica_ts (pass_gap k b)) /\
    get (replica_ts (pass_gap k b)) (gap_origin b) <> gap_last b) as [First Moved].
  { destruct (Proper b (in_eq _ _)). rewrite disk_pass_gap.
    destruct (Nat.eqb_spec (get (replica_ts k) (gap_origin b)) (gap_last b)); [|auto using vle_refl].
    cbn [apply_change with_data data]. rewrite stable_replica_ts. cbn [skip replica_ts].
    split; [intros o Entry|rewrite get_vset_eq; lia]. rewrite get_vset by exact Entry.
    destruct (Nat.eqb_spec o (gap_origin b)) as [->|]; lia. }
  split; [eauto using vle_trans|]. intros a A Reached. destruct (Proper a A) as [Entry _].
  specialize (First _ Entry). specialize (Rest _ Entry). destruct A as [<-|A]; [|apply Passes; auto]; lia.
Qed.

(** Gossip with the next record or gap raises the replica timestamp. *)
Lemma take_log_spec {updates queries} G (w : world) g (k : work) : Holds updates queries G w -> is_true_gossip G g ->
  let v := replica_ts (take_log g k) in
  vle (replica_ts k) v /\ (has_next g (replica_ts k) -> vsum width (replica_ts k) < vsum width v).
Proof.
  intros H (Known & Installed & _) v. pose proof (merge_grows g k) as First.
  assert (vle (replica_ts (merge_gossip g k)) v /\ forall h a, g_config g = Some h -> In a (last_gaps h) ->
    gap_last a = get (replica_ts k) (gap_origin a) -> gap_origin a < width /\ gap_last a < get v (gap_origin a))
    as [Rest Passes].
  { unfold v, take_log. destruct (g_config g) as [h|]; [|now split; [apply vle_refl|]].
    pose proof (fun a A => gap_is_proper H a (installed_gap h a (Installed h eq_refl) A)) as Proper.
    destruct (passes_grow _ Proper (merge_gossip g k)) as [Grows Passes].
    split; [exact (vle_trans _ _ _ _ Grows (merge_grows _ _))|]. intros ? a [= <-] A Next.
    destruct (Proper a A) as [Entry _]. split; auto. eapply Nat.lt_le_trans; [|now apply merge_grows].
    apply Passes; auto. rewrite Next. auto. }
  pose proof (vle_trans _ _ _ _ First Rest) as Grows. split; auto.
  intros [(r & Part & Counts & Next)|(h & a & Config & A & Next)].
  - assert (Entry : r_origin r < width) by now apply (S_shared _ (holds_sound G w H)), Known.
    apply (vsum_lt _ _ _ _ Grows Entry). unfold lt. rewrite <- Next, <- (Rest _ Entry). unfold merge_gossip.
    rewrite merged_ts. apply next_records_next; auto; [|lia]. apply filter_In. now rewrite is_counted_spec.
  - destruct (Passes h a Config A Next) as [Entry Passed]. apply (vsum_lt _ _ _ _ Grows Entry). lia.
Qed.

(** Member [i] has just sent the gossip [g], which has all that [j] lacks, apart from trimmed records. *)
Record offers_all (w : world) (i j : name) (g : gossip) : Prop := {
  U_sent : was_sent w (SendGossip (fst j) g);
  U_sender : g_sender g = i;
  U_epoch : g_epoch g = epoch_of w i;
  U_ts : g_ts g = held w i;
  U_config : g_config g = Some (config (nodes w i)) \/ epoch_of w i <= epoch_of w j;
  U_trimmed : forall v, vle (held w j) v -> vle (cut (config (nodes w i))) v -> vle (g_trimmed g) v;
  U_log : forall o n, o < width -> get (held w j) o < n <= get (held w i) o -> get (g_trimmed g) o < n ->
    (exists r, In r (g_log g) /\ r_origin r = o /\ r_seq r = n) \/
    exists a, In a (gaps (nodes w i)) /\ gap_origin a = o /\ gap_last a < n <= gap_end a }.

Section Sender.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Variables (G : @ghost Op Val) (w : world) (i j : name).
Hypotheses (H : Holds updates queries G w) (Sender : member w i) (Receiver : member w j).
Hypothesis Listed : is_listed (config (nodes w i)) j = true.
Let n := nodes w i.

Lemma row_is_held : vle (row n (fst j)) (held w j).
Proof.
  revert Listed. unfold n. rewrite <- !(holds_disk G w _ H). apply (holds_sound G w H). now apply (member_iff G w j H).
Qed.

Lemma confirmed_is_entered : epoch_of w i <= nth (fst j) (confirmed n) 0 -> epoch_of w i <= epoch_of w j.
Proof.
  destruct (L_confirmed _ _ _ _ _ (H_local _ _ _ _ H i) (member_votes G w i H Sender) j Listed)
    as [|(_ & m & [Post _] & <-)]; [unfold n; lia|]. intros _.
  rewrite <- (holds_disk G w j H). now apply (S_posts _ (holds_sound G w H)).
Qed.

Lemma silence_is_right C : i <> j -> In (fst j) (partners C) -> lacks_configuration C n (fst j) = false ->
  has_news C n (fst j) = false -> has_caught_up w i w j.
Proof.
  intros Other Partner. unfold lacks_configuration, has_news. replace (has_entry (fst j) (partners_of C n)) with true.
  - rewrite andb_true_r. intros Confirmed%Nat.ltb_ge [Row%vleb_spec _]%negb_false_iff%andb_true_iff.
    split; [exact (vle_trans _ _ _ _ Row row_is_held)|now apply confirmed_is_entered].
  - symmetry. apply has_entry_spec. unfold partners_of, peers, me, n. destruct (_ =? 0); auto.
    rewrite (proj1 Sender), (node_name H). apply filter_In. split; [now apply listed_member|].
    apply negb_true_iff, Nat.eqb_neq. contradict Other. apply (listed_unique (config n)); auto. now apply Sender.
Qed.

Lemma gossip_offers_all asks rows :
  let log := between (row n (fst j)) (replica_ts n) (sendable n) in
  let g := make_gossip n (nth (fst j) (confirmed n) 0) log asks rows in
  was_sent w (SendGossip (fst j) g) -> offers_all w i j g.
Proof.
  intros log g Sent. pose proof (holds_own G w i H) as Own. pose proof (everywhere_held H i j Receiver) as Everywhere.
  split; auto; cbn [g make_gossip g_sender g_config g_trimmed g_log].
  - apply (node_name H).
  - destruct (Nat.ltb_spec (nth (fst j) (confirmed n) 0) (epoch (config n))); auto using confirmed_is_entered.
  - intros v Held Cut. destruct (covers _ _); [apply vle_nil|]. apply (discarded_within H); eauto using vle_trans.
  - intros o m Entry Missing Kept. destruct (number_cases H i o m Entry) as [(r & R & <- & <- & ?)|]; [lia|left|auto].
    pose proof (row_is_held _ Entry). apply between_has; unfold counts; auto; [|lia|apply Missing].
    apply (in_sendable _ _ _ _ Own). unfold counts. splits; auto; [lia|]. fold n.
    destruct (covers _ _) eqn:Covers; [|lia]. apply vleb_spec in Covers.
    pose proof (vle_trans _ _ _ _ Covers Everywhere _ Entry). lia.
Qed.
End Sender.

(** The handler takes the log and enters the configuration first. Its later actions take nothing away. *)
Lemma gossip_brings C (w : world) j g : reachable w -> arrives w j (Gossip g) -> let n := nodes w j in
  started n = true -> accepts_gossip n g = true -> get (g_ts g) (me n) <= get (replica_ts n) (me n) ->
  let k := handle C n (Gossip g) in vle (replica_ts (take_log g (begin n))) (replica_ts k) /\
  forall h, g_config g = Some h -> vle (full_cut h) (replica_ts n) -> epoch h <= epoch (config k).
Proof.
  intros (G & H)%reachable_holds Arrived%(holds_arrived G w j _ H) n Started Accepts Sane%Nat.ltb_ge k.
  set (merged := take_log g (begin n)).
  set (entered :=
    match g_config g with Some h => if may_enter merged h then switch_epoch h merged else merged | None => merged end).
  assert (First : actions C (Gossip g) (begin n) entered).
  { assert (Merged : actions C (Gossip g) (begin n) merged) by now apply take_log_acts, no_action.
    unfold entered. destruct (g_config g) as [h|] eqn:Config; auto.
    destruct (may_enter merged h) eqn:May; eauto using then_data, A_enters. }
  assert (Rest : actions C (Gossip g) entered k).
  { unfold k. cbn [handle]. unfold on_gossip. cbn [begin state]. rewrite Accepts, Sane, andb_false_r. cbn [negb].
    set (next := continue_ordering _ _ _). enough (actions C (Gossip g) entered next)
      by (destruct (needs_snapshot _ _); eauto using then_data, A_drops_pulls).
    apply continue_acts, drop_acks_acts, discard_and_answer_acts; [apply choose_acts|].
    eapply then_data; [|now apply A_learns_table]. set (again := catch_up _ g _).
    enough (actions C (Gossip g) entered again)
      by (unfold note_question; destruct (_ && negb _); auto; eapply then_data; [eassumption|apply A_paces]).
    unfold again, entered, merged, take_log, catch_up. destruct (g_config g); [|apply no_action].
    apply enter_acts; [apply choose_acts|apply no_action]. }
  destruct (take_log_spec G w g (begin n) H Arrived) as [Grows _].
  destruct (actions_do C _ G j _ _ (holds_begin G w j H) Arrived First) as (A & E & Z).
  apply (arrived_later j G A (I_runs _ _ H) (I_runs _ _ Z) E) in Arrived.
  destruct (actions_do C _ A j _ _ Z Arrived Rest) as (B & E' & Z').
  unfold n in Started. rewrite <- (holds_disk G w j H) in Started.
  apply (W_started _ _ _ E) in Started as [(_ & Records & Epoch)%(W_started _ _ _ E') _].
  rewrite (sim_disk Z), (sim_disk Z') in Records, Epoch. unfold entered in Records, Epoch. split.
  - destruct (g_config g) as [h|]; auto. now destruct (may_enter merged h).
  - intros h Config Cut. rewrite Config in Epoch. destruct (may_enter merged h) eqn:May; [exact Epoch|].
    apply andb_false_iff in May as [Old%Nat.ltb_ge|[]%vleb_false]; [lia|exact (vle_trans _ _ _ _ Cut Grows)].
Qed.

(** Replica [i] has entered the epoch of each gap that any replica has passed. *)
Definition knows_gaps (w : world) (i : name) : Prop :=
  forall p a, In a (gaps (nodes w p)) -> is_before (config (nodes w i)) a.

Section Receiver.
Variables (w w' : world) (i j : name) (whole : gossip) (C : settings).
Hypotheses (Reachable : reachable w) (Later : precedes w w') (Offer : offers_all w i j whole).
Hypotheses (Sender : member w i /\ member w' i) (Receiver : member w j /\ member w' j) (Knows : knows_gaps w i).
Let Grown := member_grows w w' j Reachable Later (proj1 (proj1 Receiver)).
Let Reachable' := precedes_reachable w w' Later Reachable.
Let gains x := vsum width (held w' j) < vsum width (replica_ts (handle C (nodes w' j) x)).

Lemma fragment_arrives g : is_fragment g whole -> arrives w' j (Gossip g).
Proof.
  exists whole. split; auto. left. destruct (U_sent _ _ _ _ Offer) as (p & Sent). exists (fst j), p.
  now apply (precedes_keeps _ _ Later).
Qed.

(** A member hears each other member, because it lists that member or is in an earlier epoch. *)
Lemma fragment_brings g : is_fragment g whole -> vle (g_ts g) (g_ts whole) ->
  let k := handle C (nodes w' j) (Gossip g) in
  vle (replica_ts (take_log g (begin (nodes w' j)))) (replica_ts k) /\
  forall h, g_config g = Some h -> vle (full_cut h) (held w' j) -> epoch h <= epoch (config k).
Proof.
  intros Fragment Older. destruct (two_ghosts w w' Reachable Later) as (G & G' & H & H' & D).
  pose proof (proj2 (proj2 Receiver) j (le_n _)) as Listed.
  apply gossip_brings; [exact Reachable'|now apply fragment_arrives|apply Receiver| |].
  - unfold accepts_gossip, is_removed. destruct Fragment as (-> & -> & _).
    rewrite (U_sender _ _ _ _ Offer), (U_epoch _ _ _ _ Offer), (node_name H'), Listed, andb_false_r, andb_true_r.
    destruct (Nat.ltb_spec (epoch_of w' j) (epoch_of w i)) as [|Entered]; [apply orb_true_r|]. rewrite orb_false_r.
    apply (stays_listed H' _ _ i (proj2 Sender) (D_installed _ _ D _ (node_installed H i)) (node_installed H' j)
      Entered).
    now apply (proj1 Sender).
  - unfold me. rewrite (node_name H'). assert (Entry : fst j < width) by (apply listed_lt in Listed; unfold width; lia).
    rewrite (Older _ Entry), (U_ts _ _ _ _ Offer).
    apply (counted_entry _ _ _ _ _ (X_counted _ _ (holds_own G w i H)) Entry).
    + intros r R%(D_all _ _ D) Origin. rewrite <- Origin, <- (holds_disk G' w' j H').
      apply (S_entry _ (holds_sound G' w' H')); auto. exact (proj1 (member_iff G' w' j H') (proj2 Receiver)).
    + intros a A%(settled_gaps _ _ (node_settled H i))%(D_gaps _ _ D). exact (own_gap_passed H' j a (proj2 Receiver) A).
Qed.

Lemma takes_next g : is_fragment g whole -> vle (g_ts g) (g_ts whole) -> has_next g (held w' j) -> gains (Gossip g).
Proof.
  intros Fragment Older Next. destruct (reachable_holds w' Reachable') as (G & H).
  eapply Nat.lt_le_trans; [|now apply vsum_mono, fragment_brings].
  now apply (take_log_spec G w' g (begin _) H (holds_arrived G w' j _ H (fragment_arrives g Fragment))).
Qed.

(** If the receiver needs a gap next, then it is in an earlier epoch, so the message has the configuration. *)
Lemma whole_has_next o : o < width -> vle (g_trimmed whole) (held w' j) -> get (held w' j) o < get (held w i) o ->
  has_next whole (held w' j).
Proof.
  intros Entry Kept Beyond. pose proof (proj1 Grown o Entry). specialize (Kept o Entry).
  destruct (U_log _ _ _ _ Offer o (S (get (held w' j) o))) as [(r & Part & <- & Next)|(a & A & <- & Inside)]; try lia.
  { left. exists r. rewrite (U_ts _ _ _ _ Offer). splits; auto; lia. }
  right. exists (config (nodes w i)), a. destruct (two_ghosts w w' Reachable Later) as (G & G' & HG & H' & D).
  pose proof (D_gaps _ _ D a (settled_gaps _ _ (node_settled HG i) a A)) as Gap.
  pose proof (D_installed _ _ D _ (node_installed HG i)) as Installed.
  pose proof (outside_gaps H' j a (proj2 Receiver) Gap) as Outside.
  destruct (recent_gap H' j a (proj2 Receiver) Gap) as [?%(before_passed H')|[_ Lists]]; [lia|exact Gap|].
  destruct (le_lt_dec (epoch_of w i) (epoch_of w' j)) as [Entered|Earlier].
  - apply Knows, (before_later H' _ _ a Installed (node_installed H' j) Entered Gap), (before_passed H') in A; auto.
    lia.
  - destruct (U_config _ _ _ _ Offer), Grown; [splits; auto|]; lia.
Qed.

(** A member that lacks a trimmed record is in an earlier epoch than the snapshot, and so can install it. *)
Lemma takes_snapshot m : delivers w' j whole (Install m) -> gains (Install m).
Proof.
  intros (Lacks & Recent & p & Sent). destruct (two_ghosts w w' Reachable Later) as (G & G' & H & H' & D).
  apply (H_outputs _ _ _ _ H') in Sent as [Post _]. pose proof (holds_sound G' w' H') as Sound.
  destruct (S_posts _ Sound p m Post) as (_ & _ & Own & Installed & _). rewrite (U_epoch _ _ _ _ Offer) in Recent.
  pose proof (cut_grows H' _ _ (D_installed _ _ D _ (node_installed H i)) Installed Recent) as Cut.
  destruct (within_or_beyond (cut (config m)) (held w' j)) as [Held|(o & Entry & Beyond)].
  { elim Lacks. apply (U_trimmed _ _ _ _ Offer); [apply Grown|exact (vle_trans _ _ _ _ Cut Held)]. }
  assert (Earlier : epoch_of w' j < epoch (config m)).
  { apply Nat.nle_gt. intros Entered%(cut_grows H' _ _ Installed (node_installed H' j)).
    pose proof (vle_trans _ _ _ _ Entered (cut_held (holds_own G' w' j H')) o Entry). lia. }
  pose proof (Nat.lt_le_incl _ _ Earlier) as Upto. unfold gains.
  destruct (install_spec C (nodes w' j) m) as (_ & _ & _ & -> & _); [apply Receiver| |].
  - apply (can_install H'); auto; [apply Receiver| |].
    + revert Earlier. rewrite <- (holds_disk G' w' j H'). now apply (S_later_post _ Sound j p).
    + intros a Gap. destruct (recent_gap H' j a (proj2 Receiver) Gap) as [Before|[_ Lists]].
      * exact (before_later H' _ _ a (node_installed H' j) Installed Upto Gap Before).
      * apply end_full_cut, (gap_is_proper H'); auto.
  - apply (vsum_lt _ _ _ o); auto using vle_vmax_r. rewrite get_vmax by assumption.
    pose proof (cut_held Own o Entry). lia.
Qed.

Lemma delivery_helps x : delivers w' j whole x -> has_caught_up w i (after C w' j x) j \/ gains x.
Proof.
  destruct x; try contradiction; [|right; now apply takes_snapshot].
  intros [[-> Kept]|(Fragment & Older & Next)]; [|right; now apply takes_next].
  assert (Fragment : is_fragment whole whole) by (unfold is_fragment; auto 7 using incl_refl).
  destruct (within_or_beyond (held w i) (held w' j)) as [Held|(o & Entry & Beyond)]; [left|right].
  - pose proof (fragment_arrives whole Fragment) as Arrives.
    destruct (member_grows _ _ j Reachable' (precedes_after C _ _ _ Arrives)) as [More Epoch]; [apply Receiver|].
    split; [exact (vle_trans _ _ _ _ Held More)|].
    destruct (U_config _ _ _ _ Offer) as [Config|]; [|destruct Grown; lia].
    rewrite nodes_after. apply (fragment_brings whole Fragment (vle_refl _ _)); auto.
    destruct (reachable_holds w Reachable) as (G & H). exact (vle_trans _ _ _ _ (O_cut _ _ _ (holds_own G w i H)) Held).
  - apply takes_next, (whole_has_next o); auto using vle_refl.
Qed.
End Receiver.

(** ** A step that keeps the members, and neither begins nor ends with an entry to close, chooses no gap *)
Section Step.
Context {updates : list (@update Op)}.
Variables (i : name) (G G' : @ghost Op Val).
Hypotheses (Old : Global updates G) (New : Global updates G') (E : Extends i G G').
Hypothesis Members : forall p, current G p <-> current G' p.
Hypotheses (Closed : forall k, is_unclosed (chosen G (latest G)) k <> true)
  (Closed' : forall k, is_unclosed (chosen G' (latest G')) k <> true).

(** An epoch that begins and ends in this step has only the member [i]. *)
Lemma was_alone x : latest G < x < latest G' -> members (chosen G' x) = [fst i].
Proof.
  intros [Begins Ends]. destruct (I_epochs _ _ New x Ends) as (b & _ & _ & l & Quorum & Votes).
  apply (quorum_of_one _ l _ (members_nodup _) Quorum). intros k _ [Said|[]]%Votes%(E_speaker _ _ _ E); auto.
  destruct (I_backed _ _ Old _ _ _ Said) as (p & _ & _ & ? & _), (S_installed _ (global_sound Old) p). lia.
Qed.

(** So the epoch before had just [i] and the lost member, whose vote was needed. That one had started, and has gone. *)
Lemma stays_closed x k : latest G <= x <= latest G' -> is_unclosed (chosen G' x) k <> true.
Proof.
  pose proof (global_sound New) as Sound. intros [Begins Ends].
  induction Begins as [|x Begins IH]; [now rewrite (W_chosen _ _ _ E)|]. intros Lost.
  destruct (Nat.eq_dec (S x) (latest G')) as [Last|]; [rewrite Last in Lost; now apply (Closed' k)|].
  assert (Alone : forall j, is_active (chosen G' (S x)) j = true <-> fst i = j \/ False)
    by (intros j; now rewrite <- in_members, was_alone by lia).
  destruct (S_next _ Sound x Ends) as (a & v & moves & Next).
  assert (a = RemoveLost k /\ is_active (chosen G' x) k = true) as [-> Active].
  { specialize (IH ltac:(lia)). rewrite Next in Lost. rewrite is_unclosed_spec in Lost, IH.
    destruct Lost as [Entry Lost]. rewrite is_active_spec. unfold active.
    destruct (entry_changes (chosen G' x) a v moves k Entry) as [| | | |? Was|]; try discriminate;
      [tauto|now rewrite Was]. }
  apply unclosed_inactive, not_true_iff_false in Lost. apply Lost, Alone.
  destruct (I_epochs _ _ New x Ends) as (b & _ & _ & l & Quorum & Votes). apply in_members in Active.
  rewrite (quorum_of_one _ l (fst i) (members_nodup _) Quorum) in Active; [exact Active|].
  intros j Voter%in_members Vote%Votes. destruct (Nat.eq_dec j k) as [->|Other].
  2:{ destruct (proj1 (Alone j)) as [|[]]; auto. rewrite Next. now apply active_next. }
  destruct (I_backed _ _ New _ _ _ Vote) as (p & <- & Started & Entered & Listed & _).
  destruct (name_cases p i) as [->|Other]; auto. rewrite (W_others _ _ _ E p Other) in Started, Entered.
  destruct (S_installed _ (global_sound Old) p) as [? _]. elim Lost.
  apply listed_active, (S_once _ Sound x _ (latest G')); auto. apply Members. split; auto.
  rewrite <- (W_chosen _ _ _ E) by reflexivity. now replace (latest G) with x by lia.
Qed.

Lemma no_new_gap : incl (all_gaps G') (all_gaps G).
Proof.
  intros a (x & Last & Gap)%in_all_gaps. induction x as [x IH] using lt_wf_ind.
  destruct (le_lt_dec x (latest G)); [apply in_all_gaps; exists x; now rewrite <- (W_chosen _ _ _ E)|].
  destruct x as [|x]; [lia|]. destruct (next_gaps (global_sound New) x a Last Gap) as [|[[]%stays_closed _]]; [|lia].
  apply (IH x); auto; lia.
Qed.
End Step.

(** ** Fair runs *)
(** In one step of a coarse run, clients may send any number of requests, as a front end does with its outbox. *)
Definition coarse_step (w w' : world) : Prop := transition w w' \/ precedes w w' /\ nodes w' = nodes w.
Definition is_coarse_run (run : nat -> world) : Prop := reachable (run 0) /\ forall t, coarse_step (run t) (run (S t)).

Lemma coarse_refl w : coarse_step w w.
Proof. right. split; constructor. Qed.
Lemma step_precedes w w' : coarse_step w w' -> precedes w w'.
Proof. intros [|[]]; eauto using next_world, same_world. Qed.
Lemma coarse_precedes run t t' : is_coarse_run run -> t <= t' -> precedes (run t) (run t').
Proof. intros [_ Steps]. induction 1; eauto using same_world, precedes_trans, step_precedes. Qed.
Lemma coarse_reachable run : is_coarse_run run -> forall t, reachable (run t).
Proof. intros Run t. apply (precedes_reachable (run 0)); [apply coarse_precedes; auto; lia|apply Run]. Qed.

Lemma run_coarse {run : nat -> world} : is_run run -> is_coarse_run run.
Proof. intros [First Steps]. split; auto. intros t. destruct (Steps t) as [| ->]; [now left|apply coarse_refl]. Qed.
Lemma run_precedes (run : nat -> world) t t' : is_run run -> t <= t' -> precedes (run t) (run t').
Proof. intros Run. apply coarse_precedes, run_coarse, Run. Qed.
Lemma run_reachable (run : nat -> world) : is_run run -> forall t, reachable (run t).
Proof. intros Run. apply coarse_reachable, run_coarse, Run. Qed.

Section Run.
Variables (run : nat -> world) (t0 : nat).
Hypotheses (Run : is_coarse_run run) (Fair : fair run) (Quiet : quiet run t0).
Let Reachable := coarse_reachable run Run.
Notation size t j := (vsum width (held (run t) j)).

Lemma still_member i t : member (run t0) i -> t0 <= t -> member (run t) i.
Proof. intros Member Late. now apply (Quiet t Late). Qed.
Lemma run_grows i t t' : member (run t0) i -> t0 <= t <= t' -> has_caught_up (run t) i (run t') i.
Proof. intros Member [Late Later]. apply member_grows; auto using coarse_precedes. now apply still_member. Qed.

Lemma still_listed t t' a b j : member (run t0) j -> t0 <= t <= t' -> epoch_of (run t) a <= epoch_of (run t') b ->
  is_listed (config (nodes (run t) a)) j = true -> is_listed (config (nodes (run t') b)) j = true.
Proof.
  intros Member Times. destruct (two_ghosts (run t) (run t')) as (G & G' & H & H' & D);
    [auto|now apply coarse_precedes|].
  apply (stays_listed H'); [apply still_member; auto; lia|apply D, (node_installed H)|apply (node_installed H')].
Qed.

Lemma gaps_stay t p a : t0 <= t -> In a (gaps (nodes (run t) p)) -> exists q, In a (gaps (nodes (run t0) q)).
Proof.
  intros Late. revert p. induction Late as [|t Late IH]; intros p; [eauto|].
  destruct (Quiet t Late) as (_ & Members & Closed), (Quiet (S t)) as (_ & Members' & Closed'); [lia|].
  destruct (proj2 Run t) as [Step|[_ ->]]; [|apply IH].
  destruct Step as [| |C i x Arrives]; try apply IH. intros Passed.
  destruct (reachable_holds _ (Reachable t)) as (G & H), (holds_after C G _ i x H Arrives) as (G' & E & H').
  enough (exists q, In a (gaps (nodes (run t) q))) as (q & ?%IH) by assumption.
  apply (gap_iff G _ a H), (no_new_gap i G G' H H' E); [..|apply (gap_iff G' _ a H'); eauto].
  - intros q. now rewrite <- (member_iff G _ q H), <- (member_iff G' _ q H'), Members, Members'.
  - intros k. now rewrite <- (awaits_iff G _ k H).
  - intros k. now rewrite <- (awaits_iff G' _ k H').
Qed.

Lemma still_knows t t' i j : t0 <= t <= t' -> epoch_of (run t) i <= epoch_of (run t') j -> knows_gaps (run t) i ->
  knows_gaps (run t') j.
Proof.
  intros Times Later Knows p a (q & Old)%gaps_stay; [|lia].
  destruct (two_ghosts (run t0) (run t)) as (A & B & HA & HB & D0); [auto|now apply coarse_precedes|].
  apply (settled_gaps _ _ (node_settled HA q)), (D_gaps _ _ D0), (gap_iff B _ a HB) in Old as (q' & Old).
  destruct (two_ghosts (run t) (run t')) as (G & G' & H & H' & D); [auto|now apply coarse_precedes|].
  apply (before_later H' (config (nodes (run t) i))); eauto using node_installed, D_installed.
  now apply D, (settled_gaps _ _ (node_settled H q')).
Qed.

Lemma gets_on t i j : member (run t0) i -> member (run t0) j -> t0 <= t -> knows_gaps (run t) i ->
  is_listed (config (nodes (run t) i)) j = true ->
  exists t', t <= t' /\ (has_caught_up (run t) i (run t') j \/ size t j < size t' j).
Proof.
  intros Sender Receiver Late Knows Listed. destruct (name_cases i j) as [->|Other]; [exists t; auto using run_grows|].
  assert (Always : forall t', t <= t' ->
    member (run t') i /\ member (run t') j /\ is_listed (config (nodes (run t') i)) j = true).
  { intros t' Later. splits; [apply still_member; auto; lia..|]. apply (still_listed t t' i); auto.
    apply run_grows; auto. }
  destruct (Fair i j t Other Always) as (t1 & C & Later & Partner & Fires & Outcome). unfold react, protocol in Outcome.
  destruct (Always t1 Later) as ([Started _] & _ & Active%listed_active), (Always (S t1)) as (Mi & Mj & Lists); [lia|].
  destruct (reachable_holds _ (Reachable (S t1))) as (G & H).
  pose proof (run_grows i t (S t1) Sender ltac:(lia)) as Grown.
  pose proof (timer_spec C _ _ Started Active) as Timer. cbv zeta in Timer, Outcome.
  rewrite <- (nodes_after C (run t1) i), <- Fires in Timer.
  destruct Timer as [(_ & Config & News)|(asks & rows & Sent)].
  { exists (S t1). split; [lia|left]. apply (caught_up_trans _ _ _ _ _ _ Grown).
    now apply (silence_is_right G _ i j H Mi Mj Lists C). }
  destruct Outcome as [Silent|(whole & t2 & D & x & Part & Before & Delivers & Handles)]; [congruence|].
  assert (Offer : offers_all (run (S t1)) i j whole).
  { assert (Out : was_sent (run (S t1)) (SendGossip (fst j) whole))
      by (exists i; rewrite Fires; now apply in_or_app; left; apply in_map).
    rewrite Sent in Part. destruct Part as [[= <-]|[]]. now apply (gossip_offers_all G _ i j H). }
  exists (S t2). split; [lia|]. destruct (Always t2) as (Mi' & Mj' & _); [lia|]. rewrite Handles.
  destruct (delivery_helps _ (run t2) i j whole D (Reachable _) (coarse_precedes _ _ _ Run Before) Offer)
    with (x := x); auto.
  - apply (still_knows t _ i); [lia|apply Grown|exact Knows].
  - left. eauto using caught_up_trans.
  - right. rewrite nodes_after. eapply Nat.le_lt_trans; [|eassumption]. apply vsum_mono, run_grows; auto. lia.
Qed.

(** No replica ever exceeds a timestamp that counts all records and gaps of time [t0]. *)
Lemma stays_within v t j : t0 <= t -> (forall r, recorded (run t0) r -> counts v r) ->
  (forall p a, In a (gaps (nodes (run t0) p)) -> gap_end a <= get v (gap_origin a)) -> vle (held (run t) j) v.
Proof.
  intros Late Records Gaps o Entry. destruct (reachable_holds _ (Reachable t)) as (G & H).
  assert (Passed : forall a, In a (all_gaps G) -> gap_end a <= get v (gap_origin a)).
  { intros a (p & (q & A)%(gaps_stay t p a Late))%(gap_iff G _ a H). eauto. }
  apply (counted_entry _ _ _ _ _ (X_counted _ _ (holds_own G _ j H)) Entry).
  - intros r R <-. destruct (is_skipped (all_gaps G) r) eqn:Lost.
    + apply is_skipped_spec in Lost as (a & ?%Passed & <- & ?). lia.
    + now apply Records, (Quiet t Late), (recorded_iff G _ r H).
  - now intros a ?%(settled_gaps _ _ (node_settled H j))%Passed <-.
Qed.

Lemma size_is_bounded : exists bound, forall t j, t0 <= t -> size t j <= bound.
Proof.
  destruct (reachable_holds _ (Reachable t0)) as (G & H). set (l := map r_seq (all G) ++ map gap_end (all_gaps G)).
  assert (Most : forall n, In n l -> n <= list_max l) by now apply Forall_forall, list_max_le.
  exists (vsum width (tab width (fun _ => list_max l))). intros t j Late. apply vsum_mono, stays_within; auto.
  - intros r [R _]%(recorded_iff G _ r H). unfold counts. rewrite get_tab by now apply (S_shared _ (holds_sound G _ H)).
    apply Most, in_or_app. auto using in_map.
  - intros p a A%(settled_gaps _ _ (node_settled H p)). rewrite get_tab by now apply (gap_is_proper H).
    apply Most, in_or_app. auto using in_map.
Qed.

Lemma listed_catches_up i j : member (run t0) i -> member (run t0) j -> forall t, t0 <= t -> knows_gaps (run t) i ->
  is_listed (config (nodes (run t) i)) j = true -> exists t', t <= t' /\ has_caught_up (run t) i (run t') j.
Proof.
  intros Sender Receiver. destruct size_is_bounded as (bound & Bounded).
  induction t as [t IH] using (induction_ltof1 _ (fun t => bound - size t j)). unfold ltof in IH.
  intros Late Knows Listed.
  destruct (gets_on t i j) as (t1 & Later & [|More]); eauto. pose proof (run_grows i t t1 Sender ltac:(lia)) as Grown.
  destruct (IH t1) as (t2 & ? & ?);
    [specialize (Bounded t1 j); lia|lia|apply (still_knows t t1 i)|apply (still_listed t t1 i)|]; auto; try apply Grown.
  exists t2. split; [lia|eauto using caught_up_trans].
Qed.

(** Each member reaches the epoch that another one had, if that one knew the gaps. *)
Lemma reaches_epoch i j t : member (run t0) i -> member (run t0) j -> t0 <= t -> knows_gaps (run t) i ->
  exists t', t <= t' /\ epoch_of (run t) i <= epoch_of (run t') j.
Proof.
  intros Sender Receiver Late Knows. destruct (le_ge_dec (epoch_of (run t) i) (epoch_of (run t) j)); [eauto|].
  destruct (listed_catches_up i j Sender Receiver t) as (t' & ? & _ & ?); eauto. now apply (still_member j t).
Qed.

Lemma comes_to_know j : member (run t0) j -> exists t, t0 <= t /\ knows_gaps (run t) j.
Proof.
  intros Member. destruct (reachable_holds _ (Reachable t0)) as (G & H), (members_are_finite H) as (l & Members).
  destruct (highest (fun p => epoch_of (run t0) p) l) as [->|(i & I%Members & Top)]; [now apply Members in Member|].
  assert (Knows : knows_gaps (run t0) i).
  { intros p a A%(settled_gaps _ _ (node_settled H p)). apply (highest_has_gaps H); auto. now intros q ?%Members%Top. }
  destruct (reaches_epoch i j t0) as (t & ? & ?); eauto using still_knows.
Qed.

Lemma catches_up i j : member (run t0) i -> member (run t0) j ->
  exists t1, forall t, t1 <= t -> knows_gaps (run t) j /\ vle (held (run t0) i) (held (run t) j).
Proof.
  intros Sender Receiver. destruct (comes_to_know j Receiver) as (s & Begins & Knew).
  destruct (reaches_epoch j i s) as (t & Since & Entered); auto. assert (Late : t0 <= t) by lia.
  destruct (listed_catches_up i j Sender Receiver t Late) as (t1 & Later & Caught); [eauto using still_knows| |].
  { apply (still_listed s t j); auto. now apply (still_member j s). }
  exists t1. intros t2 Last. split; [apply (still_knows s t2 j); auto; [|apply run_grows; auto]; lia|].
  apply (caught_up_trans _ _ _ _ _ _ (caught_up_trans _ _ _ _ _ _ (run_grows i t0 t Sender ltac:(lia)) Caught)).
  apply run_grows; auto. lia.
Qed.

Lemma members_complete : exists t1, forall t, t1 <= t -> forall G j,
  Holds (issued (run t)) (asked (run t)) G (run t) -> member (run t) j -> has_all G (nodes (run t) j).
Proof.
  destruct (reachable_holds _ (Reachable t0)) as (G0 & H0), (members_are_finite H0) as (l & Members).
  destruct (eventually_all (fun p t => knows_gaps (run t) (snd p) /\ vle (held (run t0) (fst p)) (held (run t) (snd p)))
    (list_prod l l)) as (t1 & All).
  { intros [i j] [I%Members J%Members]%in_prod_iff. now apply catches_up. }
  exists (t0 + t1). intros t Late G j H. destruct (Quiet t) as (Old & Same & _); [lia|]. intros J%Same%Members.
  specialize (All t ltac:(lia)). apply (has_all_recorded G _ j H).
  - intros a Gap. apply (before_passed H); auto. apply (gap_iff G _ a H) in Gap as (p & A).
    exact (proj1 (All (j, j) (in_prod _ _ _ _ J J)) p a A).
  - intros r R%Old. destruct (has_holder G0 _ r H0) as (Wf & i & I%Members & Held); [now apply Quiet|exact R|].
    revert Held. apply (counts_le _ _ _ Wf), (All (i, j)). now apply in_prod.
Qed.

Theorem coarse_converges : exists t1, forall t, t1 <= t -> converged (run t).
Proof.
  destruct members_complete as (t1 & Complete). exists t1. intros t Late.
  destruct (reachable_holds _ (Reachable t)) as (G & H). apply (complete_converged _ G H). auto.
Qed.
End Run.

Theorem members_converge (run : nat -> world) t0 : is_run run -> fair run -> quiet run t0 ->
  exists t1, forall t, t1 <= t -> converged (run t).
Proof. intros Run. apply coarse_converges, run_coarse, Run. Qed.
End Convergence.
