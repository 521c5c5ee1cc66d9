(** A read replica that keeps polling converges with the members, in each run that is fair and quiet.

    The members converge first. From then on, each snapshot has all records, and each reply to a poll gives the read
    replica another record or gap, unless it has them all. Only an old snapshot could take a record away. A read replica
    that holds a lost record gets no reply, so it installs a snapshot. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model Actions Responses Invariant Refinement Runs Convergence CatchUp FairRuns.

Section ReadReplicas.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).

(** ** The assumption and the result of [read_replica_converges] *)
Section Statement.
Variables (run : nat -> world) (j : name).

(** The step at time [t] is that [j] handles the input [x]. *)
Definition receives_at (t : nat) (x : input) : Prop :=
  arrives (run t) j x /\ exists C, run (S t) = after C (run t) j x.

(** The snapshot is the state that a member has at time [t] or later. *)
Definition is_taken_since (t : nat) (snapshot : durable) : Prop :=
  exists t1 i, t <= t1 /\ member (run t1) i /\ snapshot = disk (nodes (run t1) i).

(** After time [t], [j] sends a poll with its timestamp and its epoch (at [t1]), a member replies (at [t2]), and [j]
    receives (at [t3]) the whole reply, or a fragment with the next record or gap that it needs. *)
Definition gets_reply_since (t : nat) : Prop := exists t1 t2 t3 C i recent reply g,
  let poll := Poll (replica_ts (nodes (run t1) j)) (epoch (config (nodes (run t1) j))) recent in
  t <= t1 <= t2 /\ t2 <= t3 /\ member (run t2) i /\ arrives (run t2) i poll /\
  responds C (run t2) i poll (SendPollReply reply) /\
  receives_at t3 (Gossip g) /\ (g = reply \/ delivers (run t3) j reply (Gossip g)).

(** From time [t0] on, [j] is a read replica that keeps in touch with the members. *)
Definition keeps_polling (t0 : nat) : Prop := forall t, t0 <= t ->
  started (nodes (run t) j) = false /\
  (* It gets another reply. If it is too far behind for one, or holds a lost record, it installs a new snapshot. *)
  (gets_reply_since t \/
    exists t1 snapshot, t <= t1 /\ receives_at t1 (Install snapshot) /\ is_taken_since t snapshot) /\
  (* From some time on, it installs no snapshot from before [t]. *)
  exists t1, forall t2, t1 <= t2 -> nodes (run (S t2)) j = nodes (run t2) j \/
    exists x, receives_at t2 x /\ forall snapshot, x = Install snapshot -> is_taken_since t snapshot.

(** Replica [j] has the value timestamp of the members. It has all records, and has applied the forced ones. If clients
    were honest, it has also applied the causal ones. *)
Definition agrees_with_members (w : world) : Prop :=
  (forall i, member w i ->
    within (value_ts (nodes w i)) (value_ts (nodes w j)) /\ within (value_ts (nodes w j)) (value_ts (nodes w i))) /\
  forall r, recorded w r -> has w j r /\ (r_origin r = sequencer \/ honest w -> In r (history (nodes w j))).
End Statement.

(** ** The handlers of a read replica *)
Notation vle := (vle width).
Notation work := (@work Op Val).

(** A read replica takes no part in consensus. *)
Definition is_reader (n : @node Op Val) : Prop := started n = false /\ role n = Follower /\ deferred n = None.

Lemma reader_merges g (k : work) : is_reader k -> is_reader (merge_gossip g k).
Proof. unfold merge_gossip, merge_log. now destruct (next_records _ _) as [? []]. Qed.

Lemma reader_passes h (k : work) : is_reader k -> is_reader (pass_gaps h k).
Proof. unfold is_reader. now destruct (pass_gaps_frame h k) as [-> _ -> _ ->]. Qed.

Lemma reader_catches_up C g (k : work) : is_reader k ->
  is_reader (catch_up C g k) /\ replica_ts (catch_up C g k) = replica_ts (take_log g k).
Proof.
  intros Reader. unfold catch_up, take_log. destruct (g_config g) as [h|]; auto using reader_merges.
  apply (reader_merges g), (reader_passes h), (reader_merges g) in Reader. revert Reader.
  generalize (merge_gossip g (pass_gaps h (merge_gossip g k))). intros k' Reader. unfold enter_epoch, is_voter.
  destruct (negb _); auto. destruct Reader as [Reads _].
  change (started (switch_epoch h k')) with (started k'). rewrite Reads. now repeat split.
Qed.

Lemma reader_hears C n g : is_reader n -> accepts_gossip n g = true ->
  replica_ts (handle C n (Gossip g)) = replica_ts (take_log g (begin n)).
Proof.
  intros Reader Accepts. cbn [handle]. unfold on_gossip. cbn [begin state]. rewrite Accepts, (proj1 Reader).
  cbn [negb andb]. destruct (reader_catches_up C g (begin n) Reader) as [(_ & Role & Deferred) <-].
  set (merged := catch_up C g _) in *.
  clearbody merged. pose proof (core_table g merged) as Same. rewrite <- (core_collect C), <- core_answers in Same.
  unfold discard_and_answer. set (k := answer_waiting _) in *. clearbody k.
  pose proof Same as [= _ _ _ _ _ Role' Deferred' _].
  rewrite <- (core_ordering C (choose_if_accepted C) k) in Same by congruence. revert Same.
  generalize (continue_ordering C (choose_if_accepted C) (drop_redundant_acks C k)). intros next [= _ _ <- _ _ _ _ _].
  now destruct (needs_snapshot k g).
Qed.

Lemma reader_grows C (w : world) j x : reachable w -> arrives w j x -> let n := nodes w j in
  is_reader n -> (forall snapshot, x <> Install snapshot) ->
  vle (replica_ts n) (replica_ts (handle C n x)).
Proof.
  intros (G & H)%reachable_holds Arrived%(holds_arrived G w j _ H) n Reader Other. clearbody n.
  pose proof (proj1 Reader) as Reads.
  assert (Idle : is_voter n = false) by (unfold is_voter; now rewrite Reads).
  destruct x as [| | |g| | | |to| | | | | |snapshot| |]; try now elim (Other snapshot).
  4:{ destruct (accepts_gossip n g) eqn:Accepts.
      - rewrite reader_hears by assumption. apply (take_log_spec G w g (begin n) H Arrived).
      - cbn [handle]. unfold on_gossip. cbn [begin state]. rewrite Accepts. apply vle_refl. }
  7:{ pose proof (f_equal (fun c => snd (fst (fst (fst (fst (fst c)))))) (core_timer C n to)) as Same.
      cbn [core fst snd] in Same. rewrite Same. apply vle_refl. }
  all: cbn [handle]; unfold on_update, on_query, on_pull, send_gossip, on_consensus, on_command, on_order_timer,
    on_clock, on_trim, on_poll; cbn [begin state]; rewrite ?Reads, ?Idle;
    cbn [andb orb negb is_tick_due set_due state due];
    repeat match goal with |- context [if ?b then _ else _] => destruct b end;
    cbn [set_waiting state disk]; rewrite ?state_pull_missing; apply vle_refl.
Qed.

Lemma after_no_gap l o n : (forall a, In a l -> gap_origin a = o -> ~ gap_last a <= n < gap_end a) ->
  after_gaps l o n = n.
Proof.
  induction l as [|a l IH]; auto. intros Outside. cbn [after_gaps fold_left].
  destruct (_ && _) eqn:Inside; auto using in_cons.
  rewrite !andb_true_iff, Nat.eqb_eq, Nat.leb_le, Nat.ltb_lt in Inside. now elim (Outside a (in_eq _ _)).
Qed.

(** The reply to a poll has the next record of each origin, or the configuration lists the next gap. *)
Lemma poll_spec C (w : world) i t e recent reply : reachable w ->
  responds C w i (Poll t e recent) (SendPollReply reply) -> let h := config (nodes w i) in
  g_sender reply = i /\ g_epoch reply = epoch h /\ g_ts reply = held w i /\ (e < epoch h -> g_config reply = Some h) /\
  forall o, o < width -> get t o < get (held w i) o ->
    (exists r, In r (g_log reply) /\ r_origin r = o /\ r_seq r = S (get t o)) \/
    exists a, In a (last_gaps h) /\ gap_origin a = o /\ gap_last a = get t o.
Proof.
  intros (G & H)%reachable_holds. unfold responds, react, protocol. cbn [handle]. unfold on_poll.
  destruct (_ || _) eqn:Old; [intros []|]. intros [[= <-]|[]].
  rewrite !orb_false_iff, <- !not_true_iff_false in Old. destruct Old as [[[_ Outside] Listed] Old].
  cbn [make_gossip g_sender g_epoch g_config g_ts g_log begin state] in *.
  splits; auto; [apply (node_name H)|now intros ->%Nat.ltb_lt|].
  intros o Entry Missing. pose proof (holds_own G w i H) as Own.
  destruct (number_cases H i o (S (get t o)) Entry) as [(r & R & <- & Next & Kept)|(a & A & <- & Inside)];
    [lia|left|right].
  - assert (exists x, In x (sendable (nodes w i) ++ recent) /\ r_origin x = r_origin r /\ r_seq x = r_seq r)
      as (x & X & Origin & Number).
    2:{ rewrite <- Next, <- Origin, <- Number. apply between_has; unfold counts; rewrite ?Origin; auto; lia. }
    destruct (find_record (r_origin r) (r_seq r) recent) as [x|] eqn:Found.
    { apply find_record_some in Found as (? & ? & ?). exists x. auto using in_or_app. }
    exists r. split; auto. apply in_or_app. left. apply (in_sendable _ _ _ _ Own). unfold counts.
    splits; auto; [lia|]. intros Discarded. apply Old, existsb_exists. exists (r_origin r).
    rewrite after_no_gap, <- Next, Found, in_seq, andb_true_r, Nat.ltb_lt; [lia|]. intros a A Origin Inside.
    rewrite (proj2 (is_skipped_spec _ r)) in Kept; [discriminate|]. exists a. splits; auto; lia.
  - destruct (existsb (same_gap a) (last_gaps (config (nodes w i)))) eqn:Found.
    + apply existsb_exists in Found as (b & B & Same). unfold same_gap in Same.
      rewrite !andb_true_iff, !Nat.eqb_eq in Same.
      exists b. splits; [easy..|]. apply Nat.le_antisymm; [lia|]. apply Nat.nlt_ge. intros Beyond.
      apply Outside, lies_in_spec. exists a. split; [exact A|lia].
    + elim Listed. apply existsb_exists. exists a. rewrite Found, andb_true_r, Nat.ltb_lt. split; [exact A|lia].
Qed.

(** ** Fair runs. The members have all records at time [T], and no older snapshot reaches [j] after [T']. *)
Section Run.
Variables (run : nat -> world) (j : name) (t0 T T' : nat).
Hypotheses (Run : is_run run) (Quiet : quiet run t0) (Polls : keeps_polling run j T) (Times : t0 <= T <= T').
Hypothesis Converged : forall t, T <= t -> forall G i,
  Holds (issued (run t)) (asked (run t)) G (run t) -> member (run t) i -> has_all G (nodes (run t) i).
Hypothesis Recent : forall t, T' <= t -> nodes (run (S t)) j = nodes (run t) j \/
  exists x, receives_at run j t x /\ forall snapshot, x = Install snapshot -> is_taken_since run T snapshot.
Let Reachable := run_reachable run Run.
Notation size t := (vsum width (held (run t) j)).

(** [v] counts all records and gaps that any replica has after [t0]. *)
Definition is_full (v : vec) : Prop := forall t i, t0 <= t -> vle (held (run t) i) v.

Lemma member_is_full t m : T <= t -> member (run t) m -> is_full (held (run t) m).
Proof.
  intros Late Member t' i Late'. destruct (reachable_holds _ (Reachable t)) as (A & HA).
  destruct (Converged t Late A m HA Member) as [Records Gaps].
  destruct (two_ghosts (run t0) (run t)) as (G & G' & H & H' & D); [auto|apply run_precedes; auto; lia|].
  assert (Passed : forall a, In a (all_gaps G') -> gap_end a <= get (held (run t) m) (gap_origin a)).
  { now intros a Gap%(gap_iff G' _ a H')%(gap_iff A _ a HA)%Gaps%(gap_passed _ _ _ (holds_own A _ m HA)). }
  apply (stays_within run t0 (run_coarse Run) Quiet _ _ _ Late').
  - intros r [R%(D_all _ _ D) _]%(recorded_iff G _ r H). destruct (is_skipped (all_gaps G') r) eqn:Lost.
    + apply is_skipped_spec in Lost as (a & ?%Passed & Origin & ?). unfold counts. rewrite <- Origin. lia.
    + now apply Records, (recorded_iff A _ r HA), (recorded_iff G' _ r H').
  - now intros p a ?%(settled_gaps _ _ (node_settled H p))%(D_gaps _ _ D)%Passed.
Qed.

Lemma stays_reader t : T <= t -> is_reader (nodes (run t) j).
Proof.
  intros [Reads _]%Polls. destruct (reachable_holds _ (Reachable t)) as (G & H).
  destruct (L_idle _ _ _ _ _ (H_local _ _ _ _ H j)) as (? & _ & ? & _); [unfold is_voter; now rewrite Reads|easy].
Qed.

Lemma snapshot_fills t t1 snapshot : T <= t <= t1 -> receives_at run j t1 (Install snapshot) ->
  is_taken_since run t snapshot -> is_full (held (run (S t1)) j).
Proof.
  intros Late (_ & C & ->) (t2 & i & Later & Member & ->). rewrite nodes_after. cbn [handle]. unfold on_snapshot.
  cbn [begin state]. rewrite (proj1 (Polls t1 ltac:(lia))). apply (member_is_full t2 i); [lia|exact Member].
Qed.

Lemma keeps_records t t' : T' <= t -> t <= t' -> vle (held (run t) j) (held (run t') j).
Proof.
  intros Late. induction 1 as [|t' Later IH]; [apply vle_refl|]. apply (vle_trans _ _ _ _ IH).
  destruct (Recent t') as [->|(x & Step & New)]; [lia|apply vle_refl|].
  assert ((exists s, x = Install s) \/ forall s, x <> Install s) as [(s & ->)|Other]
    by (destruct x; eauto; right; discriminate).
  - apply (snapshot_fills T t' s); auto; lia.
  - destruct Step as (Arrives & C & ->). rewrite nodes_after. apply reader_grows; auto. apply stays_reader. lia.
Qed.

Lemma reply_helps t : T' <= t -> gets_reply_since run j t ->
  exists t', t <= t' /\ (is_full (held (run t') j) \/ size t < size t').
Proof.
  intros Late (t1 & t2 & t3 & C & i & recent & reply & g & Sent & Before & Member & _ & Reply & Step & Part).
  destruct Step as (Arrives & D & Step), (poll_spec _ _ _ _ _ _ _ (Reachable t2) Reply)
    as (Sender & Epoch & Ts & Config & Log).
  pose proof (keeps_records t t1 Late ltac:(lia)) as Early.
  pose proof (keeps_records t1 t3 ltac:(lia) ltac:(lia)) as Kept.
  destruct (within_or_beyond (held (run t2) i) (held (run t3) j)) as [Held|(o & Entry & Beyond)].
  { exists t3. split; [lia|left]. intros a b A. eapply vle_trans; [|exact Held]. apply member_is_full; auto. lia. }
  destruct (le_lt_dec (get (held (run t3) j) o) (get (held (run t1) j) o)) as [Same|More].
  2:{ exists t3. split; [lia|right]. apply (Nat.le_lt_trans _ _ _ (vsum_mono _ _ _ Early)).
      now apply (vsum_lt _ _ _ o). }
  assert (Whole : has_next reply (held (run t3) j)).
  { specialize (Kept o Entry). destruct (Log o Entry) as [(r & R & <- & Next)|(a & A & <- & Next)]; [lia|left|right].
    { exists r. rewrite Ts. splits; auto; lia. }
    exists (config (nodes (run t2) i)), a. splits; auto; [apply Config, Nat.nle_gt|lia]. intros Entered.
    destruct (two_ghosts (run t1) (run t2)) as (G & G' & H & H' & Advances); [auto|now apply run_precedes|].
    pose proof (installed_gap _ a (node_installed H' i) A) as Gap. destruct (gap_is_proper H' a Gap) as [_ Proper].
    pose proof (before_later H' _ _ a (node_installed H' i) (D_installed _ _ Advances _ (node_installed H j))
      Entered Gap (end_full_cut _ a A Entry)) as Passed.
    pose proof (O_cut _ _ _ (holds_own G _ j H) _ Entry). unfold is_before in Passed. lia. }
  assert (g_sender g = i /\ g_epoch g = epoch_of (run t2) i /\ has_next g (held (run t3) j)) as (From & Since & Next)
    by (destruct Part as [->|[[-> _]|((-> & -> & _) & _ & Useful)]]; auto).
  destruct (two_ghosts (run t2) (run t3)) as (G & G' & H & H' & Advances); [auto|now apply run_precedes|].
  pose proof (stays_reader t3 ltac:(lia)) as Reader. exists (S t3). split; [lia|right]. rewrite Step, nodes_after.
  apply (Nat.le_lt_trans _ _ _ (vsum_mono _ _ _ (vle_trans _ _ _ _ Early Kept))).
  rewrite reader_hears; [|exact Reader|].
  - now apply (take_log_spec G' _ g (begin _) H' (holds_arrived G' _ j _ H' Arrives)).
  - (* The read replica lists the member, or is in an earlier epoch. *)
    unfold accepts_gossip, is_removed. rewrite From, Since, (proj1 Reader). cbn [andb negb]. rewrite andb_true_r.
    destruct (Nat.ltb_spec (epoch_of (run t3) j) (epoch_of (run t2) i)) as [|Entered]; [apply orb_true_r|].
    rewrite orb_false_r. apply (stays_listed H' (config (nodes (run t2) i))); auto.
    + apply (Quiet t3), (Quiet t2), Member; lia.
    + apply Advances, (node_installed H).
    + apply (node_installed H').
    + now apply Member.
Qed.

Lemma becomes_full t : T' <= t -> exists t', t <= t' /\ is_full (held (run t') j).
Proof.
  destruct (size_is_bounded run t0 (run_coarse Run) Quiet) as (bound & Bounded).
  induction t as [t IH] using (induction_ltof1 _ (fun t => bound - size t)). unfold ltof in IH. intros Late.
  destruct (Polls t) as (_ & [Reply|(t1 & snapshot & Later & Step & New)] & _); [lia| |].
  - destruct (reply_helps t Late Reply) as (t1 & Later & [Full|More]); [eauto|].
    destruct (IH t1) as (t2 & ? & ?); [specialize (Bounded t1 j); lia|lia|]. exists t2. split; [lia|assumption].
  - exists (S t1). split; [lia|]. apply (snapshot_fills t t1 snapshot); auto. lia.
Qed.

Lemma comes_to_agree : exists t1, forall t, t1 <= t -> agrees_with_members j (run t).
Proof.
  destruct (becomes_full T' (le_n _)) as (t1 & Late & Full). exists t1. intros t Later.
  destruct (reachable_holds _ (Reachable t)) as (G & H). assert (Complete : has_all G (nodes (run t) j)).
  { pose proof (fun i => vle_trans _ _ _ _ (Full t i ltac:(lia)) (keeps_records t1 t Late Later)) as Most.
    apply (has_all_recorded G _ j H).
    - intros a Gap. destruct (gap_is_proper H a Gap) as [Entry _]. apply (gap_iff G _ a H) in Gap as (p & A).
      rewrite <- (Most p _ Entry). now apply (gap_passed _ _ _ (holds_own G _ p H)).
    - intros r [(p & (R & Held & _)%(has_iff G _ p r H)) _]. revert Held.
      apply counts_le, Most. now apply (S_shared _ (holds_sound G _ H)). }
  split; [|intros r; now apply (complete_applied _ G H)]. intros i Member%(Converged t ltac:(lia) G i H).
  split; [apply (applies_most (node_settled H j) Complete)|apply (applies_most (node_settled H i) Member)];
    apply (node_settled H).
Qed.
End Run.

Theorem read_replica_converges (run : nat -> world) t0 j t1 : is_run run -> fair run -> quiet run t0 ->
  keeps_polling run j t1 -> exists t2, forall t, t2 <= t -> agrees_with_members j (run t).
Proof.
  intros Run Fair Quiet Polls. destruct (members_complete run t0 (run_coarse Run) Fair Quiet) as (t2 & Converged).
  destruct (Polls (t0 + t1 + t2)) as (_ & _ & t3 & Recent); [lia|].
  apply (comes_to_agree run j t0 (t0 + t1 + t2) (t0 + t1 + t2 + t3)); auto; [|lia| |]; intros t Late;
    [apply Polls|apply Converged|apply Recent]; lia.
Qed.

(** ** The assumptions can be met: a read replica polls the only member of a new cluster forever. *)
Section Example.
Variable j : name.
Hypotheses (Other : j <> (0, 0)) (Room : 0 < members_max).
Notation founder := (0, 0).
Notation unchanged := (is_unchanged (new_cluster 1)).

Definition reply_in (w : world) : gossip := let n := nodes w founder in
  make_gossip n 0 (between [] (replica_ts n) (sendable n ++ [])) false (poll_table n).
Fixpoint polling (t : nat) : world :=
  match t with
  | 0 => new_cluster 1
  | S t => if Nat.even t then after simple (polling t) founder (Poll [] 0 [])
           else after simple (polling t) j (Gossip (reply_in (polling t)))
  end.

Lemma only_founder p : is_listed (founding 1) p = true <-> p = founder.
Proof.
  rewrite listed_founding, active_founding. destruct p. cbn [fst snd]. split; [intros; f_equal|intros [= -> ->]]; lia.
Qed.

Lemma founder_replies w : unchanged w ->
  handle simple (nodes w founder) (Poll [] 0 []) = emit (SendPollReply (reply_in w)) (begin (nodes w founder)).
Proof.
  intros Same. destruct (reachable_holds w (proj1 Same)) as (G & H). cbn [handle]. unfold on_poll, is_voter.
  cbn [begin state]. pose proof (f_equal (fun c => fst (fst (fst (fst (fst c))))) (proj2 Same founder)) as Core.
  injection Core as Started Config Ts. pose proof (f_equal snd (proj2 Same founder) : gaps _ = []) as Gaps.
  rewrite Gaps. cbn [lies_in existsb after_gaps fold_left]. rewrite Started, Config at 1.
  rewrite (node_name H), (proj2 (only_founder _) eq_refl).
  destruct (existsb _ _) eqn:Old; [|reflexivity].
  apply existsb_exists in Old as (o & [_ Entry]%in_seq & [Old%Nat.ltb_lt _]%andb_true_iff).
  pose proof (proj2 (O_everywhere _ _ _ (holds_own G w founder H)) o Entry) as Kept. rewrite Ts in Kept. lia.
Qed.

Lemma polling_spec t : unchanged (polling t) /\
  (Nat.even t = false -> arrives (polling t) j (Gossip (reply_in (polling t)))).
Proof.
  induction t as [|t [Same Sent]]; [repeat split; [constructor|discriminate]|].
  rewrite Nat.even_succ, <- Nat.negb_even. cbn [polling]. destruct (Nat.even t); (split; [|try discriminate]).
  - apply stays_unchanged; [exact Same|intros r []|now rewrite founder_replies].
  - intros _. exists (reply_in (polling t)). split.
    + unfold reply_in at 1. rewrite nodes_after, founder_replies by assumption. repeat split. apply incl_refl.
    + right. exists founder. apply sent_after. rewrite founder_replies by assumption. now left.
  - pose proof (proj2 Same j) as [= _ Own _ _ _ Role Deferred _].
    pose proof (proj2 Same founder) as [= _ Config Ts _ _ _ _ _].
    apply stays_unchanged, core_gossip; auto; unfold reply_in; cbn [make_gossip g_log g_config].
    + rewrite Ts. now intros r (_ & ? & ?)%in_between.
    + now rewrite Config.
    + now rewrite Own.
Qed.

Theorem polling_is_possible : is_run polling /\ fair polling /\ quiet polling 0 /\ keeps_polling polling j 0.
Proof.
  pose proof (fun t => proj1 (polling_spec t)) as Same.
  assert (Members : forall t p, member (polling t) p <-> p = founder).
  { intros t p. rewrite (same_members _ _ _ (Same t)), <- only_founder. split; [now intros []|now split]. }
  assert (Receives : forall t, Nat.even t = false -> receives_at polling j t (Gossip (reply_in (polling t)))).
  { intros t Odd. split; [now apply polling_spec|]. exists simple. cbn [polling]. now rewrite Odd. }
  splits.
  - split; [constructor|]. intros t. left. cbn [polling].
    destruct (Nat.even t) eqn:Even; apply handles; [intros r []|now apply Receives].
  - intros a b t Different Always. now destruct (Always t (le_n _)) as (->%Members & ->%Members & _).
  - intros t _. splits; [intros r; apply same_records, Same|intros p; now rewrite !Members|].
    intros k (p & Lost & _)%(same_closings _ _ _ (Same t)).
    now rewrite (unclosed_founding 1 k : is_unclosed (config (nodes (new_cluster 1) p)) k = _) in Lost.
  - intros t _. splits.
    + pose proof (proj2 (Same t) j) as [= -> _ _ _ _ _ _ _]. apply not_true_is_false. now intros ?%only_founder.
    + left. assert (Even : Nat.even (2 * t) = true) by apply Nat.even_mul.
      exists (2 * t), (2 * t), (S (2 * t)), simple, founder, [], (reply_in (polling (2 * t))).
      exists (reply_in (polling (S (2 * t)))). pose proof (proj2 (Same (2 * t)) j) as [= _ Config Ts _ _ _ _ _].
      cbn [Nat.mul] in *. rewrite Ts, Config. cbn [founding epoch]. cbv zeta.
      splits; try lia; [now apply Members|intros r []| | |left].
      * unfold responds, react, protocol. rewrite founder_replies by apply Same. now left.
      * apply Receives. now rewrite Nat.even_succ, <- Nat.negb_even, Even.
      * cbn [polling]. rewrite Even. unfold reply_in at 1. now rewrite nodes_after, founder_replies.
    + exists 0. intros t2 _. destruct (Nat.even t2) eqn:Even; [left|right].
      * cbn [polling]. rewrite Even. now apply other_nodes_after.
      * eexists. split; [now apply Receives|discriminate].
Qed.
End Example.
End ReadReplicas.
