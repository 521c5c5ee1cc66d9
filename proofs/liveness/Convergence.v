(** The members converge if gossip is fair and no more records are created.

    If member [i] lists member [j], then each round of gossip gives [j] another record, or shows that [j] has caught up
    with the records and the epoch of [i]. The records are finite, so [j] catches up. Of any two members, the one with
    the higher epoch lists the other, which lists it too once it has caught up. So each member gets all records, and
    [Runs] shows that it then applies them. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model Paxos Actions Invariant Stability DataActions Refinement Runs.

Lemma eventually_all {A} (Q : A -> nat -> Prop) l : (forall x, In x l -> exists t0, forall t, t0 <= t -> Q x t) ->
  exists t0, forall t, t0 <= t -> forall x, In x l -> Q x t.
Proof.
  induction l as [|x l IH]; intros Each; [now exists 0|]. destruct IH as [t1 Rest]; [auto using in_cons|].
  destruct (Each x (in_eq _ _)) as [t2 First]. exists (t1 + t2).
  intros t Late y [<-|Y]; [apply First|apply Rest]; auto; lia.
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
    + apply (positions_applied H (node_settled H i) Complete), (holds_own G w j H).
Qed.

(** An honest client depends only on records with smaller timestamps, which are applied by induction. *)
Lemma honest_applied i : has_all G (nodes w i) -> honest w -> forall r, In r (all G) -> In r (history (nodes w i)).
Proof.
  intros Complete Honest r. pose proof (node_settled H i) as Rests.
  induction r as [r IH] using (induction_ltof1 _ (fun r : record => vsum width (r_ts r))). unfold ltof in IH. intros R.
  destruct (I_records _ _ H r R) as [(u & s & j & n & Issued & _ & _ & Barrier & Stamp)|Forced].
  2:{ apply (forced_applied H Rests); auto. now apply (forced_source G r H). }
  assert (Dependencies : vle (u_prev u) (value_ts (nodes w i))).
  { intros k Entry. destruct (proj1 (Honest u Issued) k Entry) as [->|(c & t & Sent & Merged & <-)]; [lia|].
    assert (Generated : generated (all G) t).
    { destruct Sent as [(p & [? _]%(H_outputs _ _ _ _ H))|(v & p & (_ & a & [X _] & _ & <-)%(H_outputs _ _ _ _ H))];
        auto.
      apply (generated_incl (history a)); [intros d; now apply history_all|apply X]. }
    destruct (Generated k Entry) as [->|(d & D & Within & <-)]; [lia|]. apply (X_covered _ _ (proj1 Rests)); auto.
    apply IH; auto. destruct (G_wf _ (S_shared _ (holds_sound G w H)) r R) as (Origin & Below & Next).
    apply (Nat.le_lt_trans _ (vsum width (r_prev r))); [|now apply (vsum_lt _ _ _ (r_origin r))].
    rewrite Stamp. exact (vsum_mono _ _ _ (vle_trans _ _ _ _ Within Merged)). }
  apply (applied_if_stable Rests Complete r R). rewrite Stamp. intros k Entry. specialize (Dependencies k Entry).
  unfold awaited. cbn [stamp r_ts r_origin r_prev]. rewrite !get_vset by assumption.
  destruct (Nat.eqb_spec k j) as [->|]; auto. destruct (Nat.eqb_spec k sequencer) as [->|]; auto.
  apply Nat.max_lub; auto. now apply barrier_applied.
Qed.

Lemma complete_converged : (forall i, member w i -> has_all G (nodes w i)) -> converged w.
Proof.
  intros Complete i Member. split.
  - intros j Other. exact (applies_most (node_settled H j) (Complete j Other) _ _ (holds_own G w i H) (incl_refl _)).
  - intros r R%(recorded_iff G w r H). split; [apply (has_iff G w i r H); split; [|apply Complete]; auto|].
    intros [Forced|Honest]; [apply (forced_applied H (node_settled H i))|apply honest_applied]; auto.
Qed.
End Complete.

(** ** One round of gossip *)

(** Member [i] has just sent the gossip [g], which has all that [j] lacks, apart from trimmed records. *)
Record offers_all (w : world) (i j : name) (g : gossip) : Prop := {
  U_sent : was_sent w (SendGossip (fst j) g);
  U_sender : g_sender g = i;
  U_epoch : g_epoch g = epoch_of w i;
  U_ts : g_ts g = held w i;
  U_config : g_config g = Some (config (nodes w i)) \/ epoch_of w i <= epoch_of w j;
  U_trimmed : forall v, vle (held w j) v -> vle (cut (config (nodes w i))) v -> vle (g_trimmed g) v;
  U_log : forall o n, o < width -> get (held w j) o < n <= get (held w i) o -> get (g_trimmed g) o < n ->
    exists r, In r (g_log g) /\ r_origin r = o /\ r_seq r = n }.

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
  - intros o m Entry Missing Kept. destruct (X_counted _ _ Own o m Entry) as (r & R & <- & <-); [lia|].
    pose proof (row_is_held _ Entry). apply between_has; unfold counts; auto; [|lia|apply Missing].
    apply (in_sendable _ _ _ _ Own). unfold counts. splits; auto; [lia|]. fold n.
    destruct (covers _ _) eqn:Covers; [|lia]. apply vleb_spec in Covers.
    pose proof (vle_trans _ _ _ _ Covers Everywhere _ Entry). lia.
Qed.
End Sender.

(** The handler merges the records and enters the configuration first. Its later actions take nothing away. *)
Lemma gossip_brings C (w : world) j g : reachable w -> arrives w j (Gossip g) -> let n := nodes w j in
  started n = true -> accepts_gossip n g = true -> get (g_ts g) (me n) <= get (replica_ts n) (me n) ->
  let k := handle C n (Gossip g) in vle (replica_ts (merge_gossip g (begin n))) (replica_ts k) /\
  forall h, g_config g = Some h -> vle (cut h) (replica_ts n) -> epoch h <= epoch (config k).
Proof.
  intros (G & H)%reachable_holds Arrived%(holds_arrived G w j _ H) n Started Accepts Sane%Nat.ltb_ge k.
  set (merged := merge_gossip g (begin n)).
  set (entered :=
    match g_config g with Some h => if may_enter merged h then switch_epoch h merged else merged | None => merged end).
  assert (Merges : forall a b, actions C (Gossip g) a b -> actions C (Gossip g) a (merge_gossip g b))
    by (intros; eapply then_data; eauto using A_merges).
  assert (First : actions C (Gossip g) (begin n) entered).
  { unfold entered. pose proof (Merges _ _ (no_action _ _ (begin n))). destruct (g_config g) as [h|] eqn:Config; auto.
    destruct (may_enter merged h) eqn:May; eauto using then_data, A_enters. }
  assert (Rest : actions C (Gossip g) entered k).
  { unfold k. cbn [handle]. unfold on_gossip. cbn [begin state]. rewrite Accepts, Sane, andb_false_r. cbn [negb].
    set (next := continue_ordering _ _ _). enough (actions C (Gossip g) entered next)
      by (destruct (needs_snapshot _ _); eauto using then_data, A_drops_pulls).
    apply continue_acts, drop_acks_acts, discard_and_answer_acts; [apply choose_acts|].
    eapply then_data; [|now apply A_learns_table]. set (again := merge_gossip g _).
    enough (actions C (Gossip g) entered again)
      by (unfold note_question; destruct (_ && negb _); auto; eapply then_data; [eassumption|apply A_paces]).
    unfold again, entered. destruct (g_config g); [|apply no_action].
    apply Merges, enter_acts; [apply choose_acts|apply no_action]. }
  destruct (actions_do C _ G j _ _ (holds_begin G w j H) Arrived First) as (A & E & Z).
  apply (arrived_later j G A (I_runs _ _ H) (I_runs _ _ Z) E) in Arrived.
  destruct (actions_do C _ A j _ _ Z Arrived Rest) as (B & E' & Z').
  unfold n in Started. rewrite <- (holds_disk G w j H) in Started.
  apply (W_started _ _ _ E) in Started as [(_ & Records & Epoch)%(W_started _ _ _ E') _].
  rewrite (sim_disk Z), (sim_disk Z') in Records, Epoch. unfold entered in Records, Epoch. split.
  - destruct (g_config g) as [h|]; auto. now destruct (may_enter merged h).
  - intros h Config Cut. rewrite Config in Epoch. destruct (may_enter merged h) eqn:May; [exact Epoch|].
    apply andb_false_iff in May as [Old%Nat.ltb_ge|[]%vleb_false]; [lia|].
    unfold merged, merge_gossip. rewrite merged_ts. exact (vle_trans _ _ _ _ Cut (next_records_grows _ _)).
Qed.

Section Receiver.
Variables (w w' : world) (i j : name) (whole : gossip) (C : settings).
Hypotheses (Reachable : reachable w) (Later : precedes w w') (Offer : offers_all w i j whole).
Hypotheses (Sender : member w i /\ member w' i) (Receiver : member w j /\ member w' j).
Let Grown := member_grows w w' j Reachable Later (proj1 (proj1 Receiver)).
Let Reachable' := precedes_reachable w w' Later Reachable.
Let gains x := vsum width (held w' j) < vsum width (replica_ts (handle C (nodes w' j) x)).

(** A member hears each other member, because it lists that member or is in an earlier epoch. *)
Lemma fragment_brings g : is_fragment g whole -> vle (g_ts g) (g_ts whole) ->
  let k := handle C (nodes w' j) (Gossip g) in
  vle (fst (next_records (held w' j) (filter (is_counted (g_ts g)) (g_log g)))) (replica_ts k) /\
  forall h, g_config g = Some h -> vle (cut h) (held w' j) -> epoch h <= epoch (config k).
Proof.
  intros Fragment Older. destruct (two_ghosts w w' Reachable Later) as (G & G' & H & H' & D).
  rewrite <- (merged_ts _ (begin (nodes w' j))). pose proof (proj2 (proj2 Receiver) j (le_n _)) as Listed.
  apply gossip_brings; [exact Reachable'| |apply Receiver| |].
  - exists whole. split; auto. left. destruct (U_sent _ _ _ _ Offer) as (p & Sent). exists (fst j), p.
    now apply (precedes_keeps _ _ Later).
  - unfold accepts_gossip, is_removed. destruct Fragment as (-> & -> & _).
    rewrite (U_sender _ _ _ _ Offer), (U_epoch _ _ _ _ Offer), (node_name H'), Listed, andb_false_r, andb_true_r.
    destruct (Nat.ltb_spec (epoch_of w' j) (epoch_of w i)) as [|Entered]; [apply orb_true_r|]. rewrite orb_false_r.
    apply (stays_listed H' _ _ i (proj2 Sender) (D_installed _ _ D _ (node_installed H i)) (node_installed H' j)
      Entered).
    now apply (proj1 Sender).
  - unfold me. rewrite (node_name H'). assert (Entry : fst j < width) by (apply listed_lt in Listed; unfold width; lia).
    rewrite (Older _ Entry), (U_ts _ _ _ _ Offer).
    apply (counted_entry _ _ _ _ (X_counted _ _ (holds_own G w i H)) Entry).
    intros r R%(D_all _ _ D) Origin. rewrite <- Origin, <- (holds_disk G' w' j H').
    apply (S_entry _ (holds_sound G' w' H')); auto. exact (proj1 (member_iff G' w' j H') (proj2 Receiver)).
Qed.

Lemma takes_next g r : is_fragment g whole -> vle (g_ts g) (g_ts whole) -> In r (g_log g) -> counts (g_ts g) r ->
  r_seq r = S (get (held w' j) (r_origin r)) -> gains (Gossip g).
Proof.
  intros Fragment Older Part Counts Next. assert (Entry : r_origin r < width).
  { destruct (reachable_holds w Reachable) as (G & H), (U_sent _ _ _ _ Offer) as (p & [Known _]%(H_outputs _ _ _ _ H)).
    now apply (G_wf _ (S_shared _ (holds_sound G w H))), Known, Fragment. }
  eapply Nat.lt_le_trans; [|now apply vsum_mono, fragment_brings].
  apply (vsum_lt _ _ _ (r_origin r)); auto using next_records_grows. unfold lt. rewrite <- Next.
  apply next_records_next; auto; [|lia]. apply filter_In. now rewrite is_counted_spec.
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
    pose proof (vle_trans _ _ _ _ Entered (O_cut _ _ _ (holds_own G' w' j H')) o Entry). lia. }
  pose proof (Nat.lt_le_incl _ _ Earlier) as Upto. unfold gains.
  destruct (install_spec C (nodes w' j) m) as (_ & _ & _ & -> & _); [apply Receiver| |].
  - unfold may_install, covers. rewrite !andb_true_iff, Nat.leb_le, vleb_spec, (node_name H'). splits; auto.
    + apply (discarded_within H').
      * revert Earlier. rewrite <- (holds_disk G' w' j H'). now apply (S_later_post _ Sound j p).
      * exact (vle_trans _ _ _ _ (cut_grows H' _ _ (node_installed H' j) Installed Upto) (O_cut _ _ _ Own)).
    + apply (stays_listed H' _ _ j (proj2 Receiver) (node_installed H' j) Installed Upto). now apply (proj2 Receiver).
  - apply (vsum_lt _ _ _ o); auto using vle_vmax_r. rewrite get_vmax by assumption.
    pose proof (O_cut _ _ _ Own o Entry). lia.
Qed.

Lemma delivery_helps x : delivers w' j whole x -> has_caught_up w i (after C w' j x) j \/ gains x.
Proof.
  destruct x; try contradiction; [|right; now apply takes_snapshot].
  intros [[-> Kept]|(Fragment & Older & r & ? & ? & ?)]; [|right; now apply (takes_next g r)].
  assert (Fragment : is_fragment whole whole) by (unfold is_fragment; auto 7 using incl_refl).
  destruct (within_or_beyond (held w i) (held w' j)) as [Held|(o & Entry & Beyond)]; [left|right].
  - assert (Arrives : arrives w' j (Gossip whole)).
    { exists whole. split; auto. left. destruct (U_sent _ _ _ _ Offer) as (p & Sent). exists (fst j), p.
      now apply (precedes_keeps _ _ Later). }
    destruct (member_grows _ _ j Reachable' (precedes_after C _ _ _ Arrives)) as [More Epoch]; [apply Receiver|].
    split; [exact (vle_trans _ _ _ _ Held More)|].
    destruct (U_config _ _ _ _ Offer) as [Config|]; [|destruct Grown; lia].
    rewrite nodes_after. apply (fragment_brings whole Fragment (vle_refl _ _)); auto.
    destruct (reachable_holds w Reachable) as (G & H). exact (vle_trans _ _ _ _ (O_cut _ _ _ (holds_own G w i H)) Held).
  - pose proof (proj1 Grown o Entry). specialize (Kept o Entry).
    destruct (U_log _ _ _ _ Offer o (S (get (held w' j) o))) as (r & Part & <- & Next); auto; try lia.
    apply (takes_next whole r); auto using vle_refl. unfold counts. rewrite (U_ts _ _ _ _ Offer). lia.
Qed.
End Receiver.

(** ** Fair runs *)
Lemma run_precedes (run : nat -> world) t t' : is_run run -> t <= t' -> precedes (run t) (run t').
Proof.
  intros [_ Steps]. induction 1 as [|t' _ IH]; [constructor|]. destruct (Steps t') as [| ->]; eauto using next_world.
Qed.
Lemma run_reachable (run : nat -> world) : is_run run -> forall t, reachable (run t).
Proof. intros Run t. apply (precedes_reachable (run 0)); [apply run_precedes; auto; lia|apply Run]. Qed.

Section Run.
Variables (run : nat -> world) (t0 : nat).
Hypotheses (Run : is_run run) (Fair : fair run) (Quiet : quiet run t0).
Let Reachable := run_reachable run Run.
Notation size t j := (vsum width (held (run t) j)).

Lemma still_member i t : member (run t0) i -> t0 <= t -> member (run t) i.
Proof. intros Member Late. now apply (Quiet t Late). Qed.
Lemma run_grows i t t' : member (run t0) i -> t0 <= t <= t' -> has_caught_up (run t) i (run t') i.
Proof. intros Member [Late Later]. apply member_grows; auto using run_precedes. now apply still_member. Qed.

Lemma still_listed t t' a b j : member (run t0) j -> t0 <= t <= t' -> epoch_of (run t) a <= epoch_of (run t') b ->
  is_listed (config (nodes (run t) a)) j = true -> is_listed (config (nodes (run t') b)) j = true.
Proof.
  intros Member Times. destruct (two_ghosts (run t) (run t')) as (G & G' & H & H' & D); [auto|now apply run_precedes|].
  apply (stays_listed H'); [apply still_member; auto; lia|apply D, (node_installed H)|apply (node_installed H')].
Qed.

Lemma gets_on t i j : member (run t0) i -> member (run t0) j -> t0 <= t ->
  is_listed (config (nodes (run t) i)) j = true ->
  exists t', t <= t' /\ (has_caught_up (run t) i (run t') j \/ size t j < size t' j).
Proof.
  intros Sender Receiver Late Listed. destruct (name_cases i j) as [->|Other]; [exists t; auto using run_grows|].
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
  destruct (delivery_helps _ (run t2) i j whole D (Reachable _) (run_precedes _ _ _ Run Before) Offer) with (x := x);
    auto.
  - left. eauto using caught_up_trans.
  - right. rewrite nodes_after. eapply Nat.le_lt_trans; [|eassumption]. apply vsum_mono, run_grows; auto. lia.
Qed.

Lemma size_is_bounded : exists bound, forall t j, t0 <= t -> size t j <= bound.
Proof.
  destruct (reachable_holds _ (Reachable t0)) as (G0 & H0). set (most := list_max (map r_seq (all G0))).
  exists (vsum width (tab width (fun _ => most))). intros t j Late. apply vsum_mono. intros o Entry.
  rewrite get_tab by assumption. destruct (reachable_holds _ (Reachable t)) as (G & H).
  apply (counted_entry _ _ _ _ (X_counted _ _ (holds_own G _ j H)) Entry).
  intros r R%(recorded_iff G _ r H)%(Quiet t Late)%(recorded_iff G0 _ r H0)%(in_map r_seq) _. revert R.
  apply (proj1 (Forall_forall (fun n => n <= most) _)). now apply list_max_le.
Qed.

Lemma listed_catches_up i j : member (run t0) i -> member (run t0) j -> forall t, t0 <= t ->
  is_listed (config (nodes (run t) i)) j = true -> exists t', t <= t' /\ has_caught_up (run t) i (run t') j.
Proof.
  intros Sender Receiver. destruct size_is_bounded as (bound & Bounded).
  induction t as [t IH] using (induction_ltof1 _ (fun t => bound - size t j)). unfold ltof in IH. intros Late Listed.
  destruct (gets_on t i j) as (t1 & Later & [|More]); eauto. pose proof (run_grows i t t1 Sender ltac:(lia)) as Grown.
  destruct (IH t1) as (t2 & ? & ?);
    [specialize (Bounded t1 j); lia|lia|apply (still_listed t t1 i); auto; apply Grown|].
  exists t2. split; [lia|eauto using caught_up_trans].
Qed.

Lemma catches_up i j : member (run t0) i -> member (run t0) j ->
  exists t1, forall t, t1 <= t -> vle (held (run t0) i) (held (run t) j).
Proof.
  intros Sender Receiver.
  assert (exists t, t0 <= t /\ is_listed (config (nodes (run t) i)) j = true) as (t & Late & Listed).
  { destruct (le_ge_dec (epoch_of (run t0) j) (epoch_of (run t0) i)); [exists t0; split; auto; now apply Receiver|].
    destruct (listed_catches_up j i Receiver Sender t0) as (t & Late & _ & Entered); [auto|now apply Sender|].
    exists t. split; auto. apply (still_listed t0 t j); auto. now apply Receiver. }
  destruct (listed_catches_up i j Sender Receiver t Late Listed) as (t1 & Later & Caught). exists t1. intros t2 Last.
  apply (caught_up_trans _ _ _ _ _ _ (caught_up_trans _ _ _ _ _ _ (run_grows i t0 t Sender ltac:(lia)) Caught)).
  apply run_grows; auto. lia.
Qed.

Theorem members_converge : exists t1, forall t, t1 <= t -> converged (run t).
Proof.
  destruct (reachable_holds _ (Reachable t0)) as (G0 & H0). destruct (members_are_finite H0) as (l & Members).
  destruct (eventually_all (fun p t => vle (held (run t0) (fst p)) (held (run t) (snd p))) (list_prod l l))
    as (t1 & All).
  { intros [i j] [I%Members J%Members]%in_prod_iff. now apply catches_up. }
  exists (t0 + t1). intros t Late.
  destruct (reachable_holds _ (Reachable t)) as (G & H), (Quiet t) as [Old Same]; [lia|].
  apply (complete_converged _ G H). intros j J%Same%Members r R%(recorded_iff G _ r H)%Old%(recorded_iff G0 _ r H0).
  pose proof (holds_sound G0 _ H0) as Sound.
  destruct (S_holder _ Sound r R) as (i & I%(member_iff G0 _ i H0)%Members & Held).
  rewrite (holds_disk G0 _ i H0) in Held. revert Held. apply counts_le; [now apply (S_shared _ Sound)|].
  apply (All t) with (x := (i, j)); [lia|now apply in_prod].
Qed.
End Run.
End Convergence.
