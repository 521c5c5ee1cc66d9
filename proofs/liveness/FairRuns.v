(** A fair and quiet run starts from each reachable world whose entries are closed, so the assumptions of convergence
    can be met.

    First, all members restart with the same configuration and with all records ([CatchUp.is_level]). Then the pairs of
    members take turns forever. In a turn, the timer of one member fires, and the other one gets its message.

    This gossip has no new record, gap or configuration, and finds no leader. So it does not change the [core] of a
    replica: whether it has started, its configuration, its records and its role in consensus. The members and the
    records therefore stay the same, which makes the run quiet. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Logs
  ConfigurationFacts Model Actions Responses Invariant Refinement Runs CatchUp.

Section FairRuns.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation node := (@node Op Val).
Notation work := (@work Op Val).
Notation world := (@world Op Val).

(** ** Gossip without news *)
Definition core (n : node) := (started n, config n, replica_ts n, history n, blocked n, role n, deferred n, gaps n).

Lemma core_collect C (k : work) : core (collect C k) = core k.
Proof. unfold collect. now destruct (_ && _). Qed.

Lemma core_answers (k : work) : core (answer_waiting k) = core k.
Proof. exact (f_equal core (proj1 (answers_spec _ k))). Qed.

Lemma core_timer C (n : node) j : core (handle C n (GossipTimer j)) = core n.
Proof.
  cbn [handle]. unfold on_gossip_timer, gossip_to, send_gossip. destruct (negb (is_active _ _)); auto.
  destruct (_ || has_news _ _ _); [destruct (started _)|]; apply (core_collect C (begin n)).
Qed.

Lemma core_table g (k : work) : core (update_timestamp_table g (note_question g k)) = core k.
Proof. unfold update_timestamp_table, note_question. now destruct (negb (has_all_of _ _)), (_ && negb _). Qed.

Lemma core_ordering C on_quorum (k : work) : role k = Follower -> deferred k = None ->
  core (continue_ordering C on_quorum (drop_redundant_acks C k)) = core k.
Proof.
  intros Role Deferred. unfold continue_ordering.
  assert (Same : core (answer_requests (drop_redundant_acks C k)) = core k)
    by exact (f_equal core (proj1 (replies_spec _ (drop_redundant_acks C k)))).
  revert Same. generalize (answer_requests (drop_redundant_acks C k)). intros k' Same.
  pose proof Same as [= _ _ _ _ _ Role' -> _]. rewrite Role in Role'. unfold lead_if_joined, propose_next.
  now rewrite Deferred, Role', Role'.
Qed.

Lemma merges_nothing g (k : work) : (forall r, In r (g_log g) -> counts (replica_ts k) r) -> merge_gossip g k = k.
Proof.
  unfold merge_gossip, merge_log, counts. induction (g_log g) as [|r l IH]; auto. intros Old. cbn [filter].
  destruct (is_counted _ r); auto using in_cons. cbn [next_records]. pose proof (Old r (in_eq _ _)).
  destruct (Nat.eqb_spec (r_seq r) (S (get (replica_ts k) (r_origin r)))); [lia|auto using in_cons].
Qed.

Lemma core_gossip C (n : node) g : role n = Follower -> deferred n = None ->
  (forall r, In r (g_log g) -> counts (replica_ts n) r) -> (forall h, g_config g = Some h -> h = config n) ->
  (forall a, In a (last_gaps (config n)) -> gap_last a < get (replica_ts n) (gap_origin a)) ->
  core (handle C n (Gossip g)) = core n.
Proof.
  intros Role Deferred Merge%(merges_nothing g (begin n)) Config Passed. cbn [handle]. unfold on_gossip.
  destruct (negb _); auto. destruct (_ && _); auto.
  replace (catch_up C g (begin n)) with (begin n).
  2:{ unfold catch_up. rewrite Merge. destruct (g_config g) as [h|]; auto. rewrite (Config h eq_refl).
      replace (pass_gaps _ _) with (begin n).
      - rewrite Merge. unfold enter_epoch, may_enter. cbn [begin state]. now rewrite Nat.ltb_irrefl.
      - apply pass_gaps_ind; auto. intros k a Beyond%Passed <-. unfold pass_gap. cbn [begin state].
        now rewrite (proj2 (Nat.eqb_neq _ _)) by lia. }
  pose proof (core_table g (begin n)) as Same. rewrite <- (core_collect C), <- core_answers in Same.
  unfold discard_and_answer. set (k := answer_waiting _) in *. clearbody k.
  pose proof Same as [= _ _ _ _ _ Role' Deferred' _].
  rewrite <- (core_ordering C (choose_if_accepted C) k) in Same by congruence. revert Same.
  generalize (continue_ordering C (choose_if_accepted C) (drop_redundant_acks C k)). now destruct (needs_snapshot k g).
Qed.

(** ** The rounds of gossip *)

(** A step in which no client takes part. A run of such steps is possible with any front ends. *)
Inductive replica_step (w : world) : world -> Prop :=
| idles : replica_step w w
| reacts C i x : arrives w i x -> replica_step w (after C w i x).
Definition is_replica_run (run : nat -> world) : Prop := forall t, replica_step (run t) (run (S t)).

Section Rounds.
Variables (first : world) (l : list name).
Hypotheses (Reachable : reachable first) (Level : is_level first) (Members : forall i, In i l <-> member first i).

Definition is_unchanged (w : world) : Prop := reachable w /\ forall p, core (nodes w p) = core (nodes first p).

Lemma same_members w i : is_unchanged w -> member w i <-> member first i.
Proof.
  intros [_ Same].
  assert (Config : forall p, config (nodes w p) = config (nodes first p)) by (intros p; now injection (Same p)).
  unfold member. pose proof (Same i) as [= -> -> _ _ _ _ _ _]. split; intros [? Listed]; split; auto; intros j;
    specialize (Listed j); now rewrite Config in *.
Qed.
Lemma same_records w r : is_unchanged w -> recorded w r -> recorded first r.
Proof.
  intros [_ Same] [(p & Has) Kept]. split; [exists p; unfold has; now pose proof (Same p) as [= _ _ _ <- <- _ _ _]|].
  intros (q & Lost). apply Kept. exists q. now pose proof (Same q) as [= _ _ _ _ _ _ _ ->].
Qed.
Lemma same_closings w k : is_unchanged w -> awaits_closing w k -> awaits_closing first k.
Proof.
  intros [_ Same] (p & Lost & Newest). exists p. pose proof (Same p) as [= _ <- _ _ _ _ _ _]. split; auto.
  intros q. now pose proof (Same q) as [= _ <- _ _ _ _ _ _].
Qed.

Lemma stays_unchanged w i x : is_unchanged w -> arrives w i x ->
  core (handle simple (nodes w i) x) = core (nodes w i) ->
  is_unchanged (after simple w i x).
Proof.
  intros [Possible Same] Arrives Core. split; [eauto using later, handles|]. intros p.
  destruct (name_cases p i) as [->|]; [now rewrite nodes_after, Core|now rewrite other_nodes_after].
Qed.

(** In the turn of the pair [(i, j)], the timer of [i] for [j] fires, and then [j] gets the message. *)
Definition fires (w : world) (p : name * name) : world := after simple w (fst p) (GossipTimer (fst (snd p))).
Definition gossips (w : world) (p : name * name) : world :=
  match sent (handle simple (nodes w (fst p)) (GossipTimer (fst (snd p)))) with
  | SendGossip _ g :: _ => after simple (fires w p) (snd p) (Gossip g)
  | _ => fires w p
  end.

Lemma fires_unchanged w p : is_unchanged w -> is_unchanged (fires w p).
Proof. intros Same. apply stays_unchanged; [exact Same|exact I|apply core_timer]. Qed.

Lemma turn_spec w i j : is_unchanged w -> member first i -> member first j ->
  let said := sent (handle simple (nodes w i) (GossipTimer (fst j))) in let w' := fires w (i, j) in
  said = [] \/ exists g, said = [SendGossip (fst j) g] /\ arrives w' j (Gossip g) /\ delivers w' j g (Gossip g) /\
    is_unchanged (after simple w' j (Gossip g)).
Proof.
  intros Same Mi Mj said w'. pose proof (fires_unchanged w (i, j) Same) as Same'. fold w' in Same'.
  destruct (Level j Mj) as ((d & Restarted) & Config & Complete). specialize (Config i Mi).
  destruct (timer_spec simple (nodes w i) (fst j)) as [[Silent _]|(asks & rows & Sent)]; [| |now left|right].
  { now apply (same_members w i Same). }
  { pose proof (proj2 Same i) as [= _ -> _ _ _ _ _ _]. rewrite Config. now apply listed_active, Mj. }
  fold said in Sent. rewrite <- (nodes_after simple w i) in Sent. change (after _ _ _ _) with w' in Sent.
  set (g := make_gossip _ _ _ _ _) in Sent. exists g.
  assert (Out : In (i, SendGossip (fst j) g) (outputs w'))
    by (apply sent_after; cbn [fst snd]; fold said; rewrite Sent; now left).
  assert (Arrives : arrives w' j (Gossip g)).
  { exists g. split; [unfold is_fragment; auto 7 using incl_refl|left; now exists (fst j), i]. }
  clearbody w'. destruct (reachable_holds w' (proj1 Same')) as (G & H).
  pose proof (proj2 Same' i) as [= _ Ci _ _ _ _ _ _].
  pose proof (proj2 Same' j) as [= _ Cj _ History Blocked Role Deferred _]. splits; auto.
  - left. split; auto. cbn [g make_gossip g_trimmed]. destruct (covers _ _); [apply (vle_nil width)|].
    apply (discarded_within H); [now apply (everywhere_held H), same_members|].
    rewrite Ci, Config, <- Cj. apply (cut_held (holds_own G w' j H)).
  - apply stays_unchanged, core_gossip; auto; [now rewrite Role, Restarted|now rewrite Deferred, Restarted|..].
    + intros r (R & _)%in_between. apply (has_iff G w' j r H). unfold has. rewrite History, Blocked.
      apply Complete, (same_records w' r Same'), (member_records H i); [now apply same_members|].
      apply (has_iff G w' i r H). apply (in_sendable _ _ _ _ (holds_own G w' i H)) in R. tauto.
    + cbn [g make_gossip g_config]. destruct (_ <? _); congruence.
    + apply (last_gaps_passed H).
Qed.

Let pairs := list_prod l l.
Definition turn (n : nat) : option (name * name) := nth_error pairs (n mod length pairs).
Fixpoint before_turn (n : nat) : world :=
  match n with
  | 0 => first
  | S n => match turn n with Some p => gossips (before_turn n) p | None => before_turn n end
  end.
Definition within_turn (n : nat) : world :=
  match turn n with Some p => fires (before_turn n) p | None => before_turn n end.
Definition rounds (t : nat) : world := if Nat.even t then before_turn (Nat.div2 t) else within_turn (Nat.div2 t).

Lemma rounds_at n : rounds (2 * n) = before_turn n /\ rounds (S (2 * n)) = within_turn n /\
  rounds (S (S (2 * n))) = before_turn (S n).
Proof.
  replace (S (S (2 * n))) with (2 * S n) by lia. unfold rounds.
  now rewrite !Nat.div2_double, Nat.div2_succ_double, Nat.even_succ, <- Nat.negb_even, !Nat.even_mul.
Qed.
Lemma halves t : exists n, t = 2 * n \/ t = S (2 * n).
Proof. destruct (Nat.Even_or_Odd t) as [[n ?]|[n ?]]; exists n; lia. Qed.

Lemma turn_ends n : is_unchanged (before_turn n) -> is_unchanged (before_turn (S n)) /\
  replica_step (within_turn n) (before_turn (S n)).
Proof.
  intros Same. unfold within_turn. cbn [before_turn]. destruct (turn n) as [[i j]|] eqn:Turn; auto using idles.
  apply nth_error_In, in_prod_iff in Turn as [Mi%Members Mj%Members]. unfold gossips. cbn [fst snd].
  destruct (turn_spec _ i j Same Mi Mj) as [->|(g & -> & ? & _ & ?)]; auto using fires_unchanged, idles, reacts.
Qed.
Lemma turns_unchanged n : is_unchanged (before_turn n).
Proof. induction n; [now split|now apply turn_ends]. Qed.
Lemma rounds_unchanged t : is_unchanged (rounds t).
Proof.
  destruct (halves t) as (n & [-> | ->]), (rounds_at n) as (Before & Within & _); rewrite ?Before, ?Within;
    unfold within_turn; destruct (turn n); auto using fires_unchanged, turns_unchanged.
Qed.

Lemma rounds_run : is_replica_run rounds.
Proof.
  intros t. destruct (halves t) as (n & [-> | ->]), (rounds_at n) as (Before & -> & After).
  - rewrite Before. unfold within_turn. destruct (turn n); now constructor.
  - rewrite After. apply turn_ends, turns_unchanged.
Qed.

Lemma rounds_quiet : (forall k, ~ awaits_closing first k) -> quiet rounds 0.
Proof.
  intros Closed t _. pose proof (rounds_unchanged t) as Same.
  splits; [intros r; now apply same_records|intros i; now apply same_members|now intros k ?%same_closings%Closed].
Qed.

Lemma rounds_fair : fair rounds.
Proof.
  intros i j t _ Always. destruct (Always t (le_n _)) as (Mi & Mj & Listed%listed_lt).
  apply (same_members _ _ (rounds_unchanged t)) in Mi, Mj.
  assert (exists n, t <= n /\ turn n = Some (i, j)) as (n & Late & Turn).
  { destruct (In_nth_error pairs (i, j)) as (m & Pair); [now apply in_prod; apply Members|].
    assert (m < length pairs) by (apply nth_error_Some; congruence). exists (m + t * length pairs). split; [nia|].
    unfold turn. now rewrite Nat.mod_add, Nat.mod_small by lia. }
  destruct (rounds_at n) as (Before & Within & After). unfold within_turn in Within. cbn [before_turn] in After.
  rewrite Turn in Within, After. exists (2 * n), simple. rewrite Before. splits; [lia|apply in_seq; lia|exact Within|].
  unfold react, protocol. unfold gossips in After. cbn [fst snd] in After.
  destruct (turn_spec _ i j (turns_unchanged n) Mi Mj) as [|(g & Sent & _ & Delivers & _)]; [now left|right].
  exists g, (S (2 * n)), simple, (Gossip g). rewrite Sent in *. rewrite Within. auto using in_eq.
Qed.
End Rounds.

(** Finitely many steps before a run change neither its fairness nor its end. *)
Lemma fair_run_after (w w' : world) : reachable w -> leads_to w w' -> is_level w' ->
  (forall k, ~ awaits_closing w' k) ->
  exists run t0, run 0 = w /\ is_replica_run run /\ fair run /\ quiet run t0 /\ run t0 = w'.
Proof.
  intros Reachable Leads Level Closed. induction Leads as [w|w C i x w' Arrives _ IH].
  { destruct (reachable_holds w Reachable) as (G & H). destruct (members_are_finite H) as (l & Members).
    exists (rounds w l), 0. splits; auto using rounds_run, rounds_fair, rounds_quiet. }
  pose proof (handles w C i x Arrives) as Step.
  destruct (IH (later _ _ Reachable Step) Level Closed) as (run & t0 & Begins & Steps & Fair & Quiet & Ends).
  exists (fun t => match t with 0 => w | S t => run t end), (S t0). splits; auto.
  - intros [|t]; [rewrite Begins; now constructor|apply Steps].
  - intros a b t Other Always. destruct (Fair a b t Other) as (t1 & D & Late & Partner & Fires & Outcome).
    { intros t' Later. apply (Always (S t')). lia. }
    exists (S t1), D. splits; auto. destruct Outcome as [|(whole & t2 & D' & y & ? & ? & ?)]; [now left|right].
    exists whole, (S t2), D', y. split; auto. split; [lia|assumption].
  - intros [|t] Late; [lia|]. apply Quiet. lia.
Qed.

Lemma replica_run_exists (w : world) : reachable w -> (forall k, ~ awaits_closing w k) -> exists run t0,
  run 0 = w /\ is_replica_run run /\ fair run /\ quiet run t0 /\ forall i, member w i -> member (run t0) i.
Proof.
  intros Reachable Closed. destruct (can_level w Reachable Closed) as (w' & Copies & Level).
  destruct (fair_run_after w w' Reachable Copies Level) as (run & t0 & ? & ? & ? & ? & <-);
    [now intros k ?%Copies%Closed|].
  exists run, t0. splits; auto. intros i. apply (K_members _ _ Copies).
Qed.

Theorem fair_run_exists (w : world) : reachable w -> (forall k, ~ awaits_closing w k) ->
  exists run t0, run 0 = w /\ is_run run /\ fair run /\ quiet run t0 /\ forall i, member w i -> member (run t0) i.
Proof.
  intros Reachable Closed. destruct (replica_run_exists w Reachable Closed) as (run & t0 & <- & Steps & Rest).
  exists run, t0. do 2 (split; auto). split; [exact Reachable|]. intros t. destruct (Steps t); auto using handles.
Qed.
End FairRuns.
