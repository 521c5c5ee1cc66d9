(** Facts that the proofs of liveness share: what stays true from one world to a later one, what a replica has applied
    once it has all records, and the effects of a few handlers. Throughout, [G] is the ghost state of the world [w]. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  ConfigurationFacts Model ModelHolds Batches Actions Invariant Stability DataActions Order Refinement Progress.

Notation held w i := (replica_ts (nodes w i)).
Notation epoch_of w i := (epoch (config (nodes w i))).

Lemma name_cases (p q : name) : p = q \/ p <> q.
Proof. destruct p, q. repeat decide equality. Qed.

Lemma highest {A} (f : A -> nat) l : l = [] \/ exists x, In x l /\ forall y, In y l -> f y <= f x.
Proof.
  induction l as [|a l [->|(x & X & Top)]]; [now left|right..]; [exists a; split; [now left|now intros y [<-|[]]]|].
  destruct (le_lt_dec (f a) (f x)); [exists x|exists a]; (split; [auto using in_eq, in_cons|]); intros y [<-|Y]; auto.
  specialize (Top y Y). lia.
Qed.

Section Runs.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle width).
Notation record := (@record Op).
Notation replica := (@replica Op Val).
Notation work := (@work Op Val).
Notation world := (@world Op Val).
Notation ghost := (@ghost Op Val).

(** ** Later worlds *)
Inductive precedes (w : world) : world -> Prop :=
| same_world : precedes w w
| next_world w' w'' : precedes w w' -> transition w' w'' -> precedes w w''.

Lemma precedes_trans a b c : precedes a b -> precedes b c -> precedes a c.
Proof. induction 2; eauto using next_world. Qed.
Lemma precedes_after C (w : world) i x : arrives w i x -> precedes w (after C w i x).
Proof. intros Arrives. exact (next_world _ _ _ (same_world w) (handles w C i x Arrives)). Qed.
Lemma precedes_reachable w w' : precedes w w' -> reachable w -> reachable w'.
Proof. induction 1; eauto using later. Qed.
Lemma precedes_keeps w w' : precedes w w' ->
  incl (outputs w) (outputs w') /\ incl (issued w) (issued w') /\ incl (asked w) (asked w').
Proof.
  induction 1 as [|w' w'' _ (A & B & D) []]; cbn [after outputs issued asked]; auto using incl_refl, incl_tl, incl_appr.
Qed.

(** The effect of any steps of any replicas on the ghost state. *)
Record advances (G G' : ghost) : Prop := {
  D_all : incl (all G) (all G');
  D_installed : forall g, is_installed G g -> is_installed G' g;
  D_gaps : incl (all_gaps G) (all_gaps G');
  D_settled : forall s, Settled G s -> Settled G' s;
  D_started : forall p, started (now G p) = true -> started (now G' p) = true /\
    vle (replica_ts (now G p)) (replica_ts (now G' p)) /\ epoch (config (now G p)) <= epoch (config (now G' p)) }.

Lemma holds_later updates queries G w w' : precedes w w' -> Holds updates queries G w -> incl (issued w') updates ->
  incl (asked w') queries -> exists G', Holds updates queries G' w' /\ advances G G'.
Proof.
  intros Later H. induction Later as [|w' w'' _ IH [u _ _|c prev|C i x Arrives]]; intros Issued Asked.
  - exists G. split; [|split]; auto using incl_refl, vle_refl.
  - destruct IH as (G' & [] & D); [now apply incl_cons_inv in Issued|exact Asked|]. exists G'. split; [split|]; auto.
  - destruct IH as (G' & [] & D); [exact Issued|now apply incl_cons_inv in Asked|]. exists G'. split; [split|]; auto.
  - destruct (IH Issued Asked) as (A & HA & D), (holds_after C A w' i x HA Arrives) as (B & E & HB).
    exists B. split; [exact HB|split].
    + exact (incl_tran (D_all _ _ D) (W_all _ _ _ E)).
    + intros g [Last Same]%(D_installed _ _ D).
      split; [now rewrite <- (W_latest _ _ _ E)|now rewrite (W_chosen _ _ _ E)].
    + exact (incl_tran (D_gaps _ _ D) (gaps_later i A B E)).
    + intros s Rests%(D_settled _ _ D). exact (settled_later i A B (I_runs _ _ HA) (I_runs _ _ HB) E s Rests).
    + intros p ((? & ? & ?)%(W_started _ _ _ E) & ? & ?)%(D_started _ _ D). eauto using vle_trans, Nat.le_trans.
Qed.

Lemma two_ghosts w w' : reachable w -> precedes w w' -> exists G G',
  Holds (issued w') (asked w') G w /\ Holds (issued w') (asked w') G' w' /\ advances G G'.
Proof.
  intros Reachable Later. pose proof (reachable_distinct w' (precedes_reachable _ _ Later Reachable)) as Distinct.
  assert (exists founders, precedes (new_cluster founders) w) as (founders & First).
  { clear Later. induction Reachable as [n|? ? _ [n ?]]; exists n; eauto using same_world, next_world. }
  destruct (precedes_keeps _ _ Later) as (_ & Issued & Asked).
  destruct (holds_later _ _ _ _ _ First (holds_initially founders Distinct) Issued Asked) as (G & H & _).
  destruct (holds_later _ _ _ _ _ Later H (incl_refl _) (incl_refl _)) as (G' & ?). eauto.
Qed.

(** Replica [j] in the later world [w'] has the records and the epoch that [i] had in [w]. *)
Definition has_caught_up (w : world) (i : name) (w' : world) (j : name) : Prop :=
  vle (held w i) (held w' j) /\ epoch_of w i <= epoch_of w' j.
Lemma caught_up_trans a i b j c k : has_caught_up a i b j -> has_caught_up b j c k -> has_caught_up a i c k.
Proof. intros [] []. split; eauto using vle_trans, Nat.le_trans. Qed.

Lemma member_grows w w' i : reachable w -> precedes w w' -> started (nodes w i) = true ->
  has_caught_up w i w' i.
Proof.
  intros Reachable Later. destruct (two_ghosts w w' Reachable Later) as (G & G' & H & H' & D).
  unfold has_caught_up. rewrite <- (holds_disk G w i H), <- (holds_disk G' w' i H'). apply D.
Qed.

(** A new gap comes from a closing, which keeps all members. *)
Lemma next_gaps {G : ghost} (Sound : sound G) x a : let g := chosen G x in let h := chosen G (S x) in
  x < latest G -> In a (last_gaps h) -> In a (last_gaps g) \/
  is_unclosed g (gap_origin a) = true /\ forall p, is_listed g p = true -> is_listed h p = true.
Proof.
  cbv zeta. intros (c & v & moves & ->)%(S_next _ Sound). destruct c; auto.
  intros (k & <- & Lost%in_unclosed)%in_map_iff. right. split; auto. intros p. apply (listed_next _ Close).
Qed.

Lemma cut_held {all g} {s : replica} : Own all g s -> vle (cut g) (replica_ts s).
Proof. intros Data. exact (vle_trans _ _ _ _ (cut_full_cut g) (O_cut _ _ _ Data)). Qed.

(** ** One world *)
Section Holds.
Context {updates : list (@update Op)} {queries : list (request_id * vec)} {G : ghost} {w : world}.
Hypothesis H : Holds updates queries G w.
Let Sound := holds_sound G w H.

Lemma node_name i : own_name (nodes w i) = i.
Proof. exact (sim_name (holds_begin G w i H)). Qed.
Lemma node_installed i : is_installed G (config (nodes w i)).
Proof. exact (sim_installed (holds_begin G w i H)). Qed.
Lemma node_settled i : Settled G (nodes w i).
Proof. exact (sim_settled (holds_begin G w i H)). Qed.

Lemma installed_succeeds g h : is_installed G g -> is_installed G h -> epoch g <= epoch h -> succeeds g h.
Proof. intros [_ Old] [Last New] Later. rewrite <- Old, <- New. now apply (S_chain _ Sound). Qed.
Lemma cut_grows g h : is_installed G g -> is_installed G h -> epoch g <= epoch h -> vle (cut g) (cut h).
Proof. intros. now apply installed_succeeds. Qed.

(** A member is listed in all configurations since its join. *)
Lemma stays_listed g h i : member w i -> is_installed G g -> is_installed G h -> epoch g <= epoch h ->
  is_listed g i = true -> is_listed h i = true.
Proof.
  intros [_ Listed]%(member_iff G w i H) [_ Old] [Last New] Later Was. rewrite <- New. rewrite <- Old in Was.
  now apply (S_once _ Sound (epoch g) _ (latest G)).
Qed.

(** A replica discards only records that all members have, or that are within its cut. *)
Lemma everywhere_held i j : member w j -> vle (everywhere (nodes w i)) (held w j).
Proof. intros Member%(member_iff G w j H). rewrite <- !(holds_disk G w _ H). now apply Sound. Qed.
Lemma discarded_within i v : vle (everywhere (nodes w i)) v -> vle (cut (config (nodes w i))) v ->
  vle (discarded (nodes w i)) v.
Proof. intros Everywhere Cut. now apply (vle_trans _ _ _ _ (O_discarded _ _ _ (holds_own G w i H))), vmax_lub. Qed.

(** A gap was chosen before the epoch of [g] began, or with it. *)
Definition is_before (g : configuration) (a : gap) : Prop := gap_end a <= get (full_cut g) (gap_origin a).

Lemma gap_is_proper a : In a (all_gaps G) -> gap_origin a < width /\ gap_last a < gap_end a.
Proof. intros (? & ? & _)%(S_gaps _ Sound). unfold width. lia. Qed.
Lemma installed_gap g a : is_installed G g -> In a (last_gaps g) -> In a (all_gaps G).
Proof. intros [Last <-] Gap. apply in_all_gaps. eauto. Qed.
Lemma before_later g h a : is_installed G g -> is_installed G h -> epoch g <= epoch h -> In a (all_gaps G) ->
  is_before g a -> is_before h a.
Proof.
  intros Old New Later [Entry _]%gap_is_proper Before. unfold is_before. rewrite Before. now apply installed_succeeds.
Qed.
Lemma before_passed i a : In a (all_gaps G) -> is_before (config (nodes w i)) a ->
  gap_end a <= get (held w i) (gap_origin a).
Proof. intros [Entry _]%gap_is_proper ->. now apply (holds_own G w i H). Qed.

Lemma last_gaps_passed i a : In a (last_gaps (config (nodes w i))) -> gap_last a < get (held w i) (gap_origin a).
Proof.
  intros Part. pose proof (installed_gap _ a (node_installed i) Part) as Gap.
  destruct (gap_is_proper a Gap) as [Entry ?]. pose proof (before_passed i a Gap (end_full_cut _ a Part Entry)). lia.
Qed.

(** A member never holds a lost record. *)
Lemma outside_gaps j a : member w j -> In a (all_gaps G) -> ~ gap_last a < get (held w j) (gap_origin a) < gap_end a.
Proof.
  intros [Started Listed]%(member_iff G w j H) (x & Last & Gap)%in_all_gaps Inside.
  apply (eq_true_false_abs (lies_in (last_gaps (chosen G x)) (held w j))); [apply lies_in_spec; eauto|].
  rewrite <- (holds_disk G w j H). apply (S_survivor _ Sound x (latest G)); auto. lia.
Qed.

Lemma member_records j r : member w j -> has w j r -> recorded w r.
Proof.
  intros Member (R & Counts & Kept)%(has_iff G w j r H). apply (recorded_iff G w r H). split; auto.
  apply not_true_is_false. intros (a & Gap & Origin & Inside)%is_skipped_spec. apply not_true_iff_false in Kept.
  apply Kept, is_skipped_spec. exists a. split; auto. apply node_settled. split; auto.
  pose proof (outside_gaps j a Member Gap). unfold counts in Counts. rewrite Origin in *. lia.
Qed.

(** Each configuration after that of a member lists the gaps that this member may not have passed. *)
Lemma recent_gap j a : member w j -> In a (all_gaps G) -> is_before (config (nodes w j)) a \/
  epoch_of w j < latest G /\ forall h, is_installed G h -> epoch_of w j < epoch h -> In a (last_gaps h).
Proof.
  intros Member%(member_iff G w j H) Gap. pose proof (S_recent _ Sound j a Member Gap) as Recent. cbv zeta in Recent.
  rewrite (holds_disk G w j H), (proj2 (node_installed j)) in Recent. destruct Recent as [|[? Lists]]; [now left|right].
  split; auto. intros h [Last Same] Later. rewrite <- Same. auto.
Qed.

(** The gaps in the entry of a member are those of its predecessors. *)
Lemma own_gap_passed j a : member w j -> In a (all_gaps G) -> gap_origin a = fst j ->
  gap_end a <= get (held w j) (fst j).
Proof.
  intros Member Gap Origin. rewrite <- Origin. apply before_passed; auto.
  destruct (recent_gap j a Member Gap) as [|[Later Lists]]; auto. pose proof (S_numbered _ Sound _ Later) as Epoch.
  destruct (next_gaps Sound _ a Later) as [Old|[Lost%unclosed_inactive _]];
    [apply Lists; [split|]; rewrite Epoch; auto|..]; rewrite (proj2 (node_installed j)) in *;
    [apply end_full_cut, gap_is_proper; auto|].
  rewrite Origin, listed_active in Lost; [discriminate|now apply Member].
Qed.

(** A member of the highest epoch has entered that of each gap. If the latest epoch began with a closing, then its
    leader has entered it. Otherwise, a member that stays has voted for it in the epoch before. *)
Lemma highest_has_gaps i a : (forall p, member w p -> epoch_of w p <= epoch_of w i) -> In a (all_gaps G) ->
  is_before (config (nodes w i)) a.
Proof.
  intros Top Gap. pose proof Gap as (x & Last & Lists)%in_all_gaps.
  assert (Enough : forall z, In a (last_gaps (chosen G z)) -> z <= epoch_of w i -> is_before (config (nodes w i)) a).
  { intros z Part Entered. destruct (node_installed i) as [? Same]. unfold is_before. rewrite <- Same.
    pose proof (proj1 (gap_is_proper a Gap)) as Entry. rewrite (end_full_cut _ a Part Entry).
    now apply (S_chain _ Sound). }
  assert (Bound : forall p, current G p -> epoch (config (now G p)) <= epoch_of w i).
  { intros p Member%(member_iff G w p H). rewrite (holds_disk G w p H). auto. }
  destruct (latest G) as [|z] eqn:Latest; [apply (Enough x); auto; lia|].
  unfold current in Bound. rewrite Latest in Bound.
  assert (Voted : z <= epoch_of w i).
  { destruct (I_epochs _ _ H z) as (b & Chosen); [lia|]. pose proof Chosen as (_ & _ & l & Quorum & Votes).
    destruct (chosen_may_be_proposed G z _ H Chosen) as (_ & _ & _ & Stays), (Stays l Quorum) as (k & K%Votes & Keeps).
    destruct (I_backed _ _ H _ _ _ K) as (p & <- & Started & Entered & Listed & _).
    apply (Nat.le_trans _ _ _ Entered), Bound. now rewrite <- (keeps_member_listed _ _ p Keeps). }
  destruct (Nat.eq_dec x (S z)) as [->|]; [|apply (Enough x); auto; lia].
  destruct (next_gaps Sound z a) as [Old|[_ Stays]]; [lia|exact Lists|now apply (Enough z)|].
  destruct (I_entered _ _ H) as (p & [Started Listed] & Entered); [lia|]. rewrite Latest in *.
  apply (Enough _ Lists). rewrite <- Entered. auto.
Qed.

(** A member can install a snapshot that is not earlier, and that has all that the member may have forgotten. *)
Lemma can_install j (m : durable) : member w j -> Own (all G) (config m) m -> is_installed G (config m) ->
  epoch_of w j <= epoch (config m) -> vle (everywhere (nodes w j)) (replica_ts m) ->
  (forall a, In a (all_gaps G) -> is_before (config m) a) -> may_install (nodes w j) m = true.
Proof.
  intros Member Data Installed Later Everywhere Gaps. pose proof (O_cut _ _ _ Data) as Cut.
  unfold may_install, covers. rewrite !andb_true_iff, Nat.leb_le, !vleb_spec, node_name. splits; auto.
  - apply discarded_within; eauto using vle_trans, cut_grows, node_installed, cut_full_cut.
  - apply ends_covered. intros a [Before%Gaps _]%(node_settled j) Entry. now rewrite <- (Cut _ Entry).
  - apply (stays_listed _ _ j Member (node_installed j) Installed Later). now apply Member.
Qed.

(** Each number that a replica counts is that of a record which it has, or is in a gap which it has passed. *)
Lemma number_cases i o n : o < width -> 0 < n <= get (held w i) o ->
  (exists r, In r (all G) /\ r_origin r = o /\ r_seq r = n /\ is_skipped (gaps (nodes w i)) r = false) \/
  exists a, In a (gaps (nodes w i)) /\ gap_origin a = o /\ gap_last a < n <= gap_end a.
Proof.
  intros Entry Number. destruct (X_counted _ _ (holds_own G w i H) o n Entry Number) as [(r & R & <- & <-)|]; auto.
  destruct (is_skipped (gaps (nodes w i)) r) eqn:Lost; [right; now apply is_skipped_spec|eauto 6].
Qed.

Lemma members_are_finite : exists l, forall i, In i l <-> member w i.
Proof.
  set (g := chosen G (latest G)).
  exists (filter (fun p => started (now G p) && is_listed g p) (map (name_at g) (members g))). intros i.
  rewrite (member_iff G w i H), filter_In, andb_true_iff. split; [now intros [_ ?]|]. intros [Started Listed].
  split; auto. rewrite <- (listed_name_at g i Listed). now apply in_map, listed_member.
Qed.
End Holds.

(** ** A replica that has passed all gaps, and counts all records *)
Definition has_all (G : ghost) (s : replica) : Prop :=
  (forall r, In r (all G) -> counts (replica_ts s) r) /\ incl (all_gaps G) (gaps s).

Lemma counted_entry (all : list record) passed u o n : Counted all passed u -> o < width ->
  (forall r, In r all -> r_origin r = o -> r_seq r <= n) ->
  (forall a, In a passed -> gap_origin a = o -> gap_end a <= n) -> get u o <= n.
Proof.
  intros Exists Entry Records Gaps. destruct (get u o) as [|m] eqn:Number; [lia|].
  destruct (Exists o (S m) Entry) as [(r & R & Origin & <-)|(a & A & Origin & _ & ->)]; [lia|auto..].
Qed.

Lemma settled_gaps (G : ghost) s : Settled G s -> incl (gaps s) (all_gaps G).
Proof. intros (_ & _ & Passed) a. apply Passed. Qed.

(** It suffices to pass the gaps, and to count the records that are not lost. *)
Lemma has_all_recorded {updates queries} G (w : world) i : Holds updates queries G w ->
  (forall a, In a (all_gaps G) -> gap_end a <= get (held w i) (gap_origin a)) ->
  (forall r, recorded w r -> counts (held w i) r) -> has_all G (nodes w i).
Proof.
  intros H Beyond Records. destruct (node_settled H i) as (X & _ & Passed).
  assert (Gaps : incl (all_gaps G) (gaps (nodes w i))) by (intros a A; apply Passed; auto).
  split; auto. intros r R. destruct (is_skipped (gaps (nodes w i)) r) eqn:Lost; [now apply (skipped_counts _ _ _ X)|].
  apply Records, (recorded_iff G w r H). eauto using unskipped_incl.
Qed.

(** Once all entries are closed, a member has each record. *)
Lemma has_holder {updates queries} G (w : world) r : Holds updates queries G w -> (forall k, ~ awaits_closing w k) ->
  recorded w r -> well_formed r /\ exists p, member w p /\ counts (held w p) r.
Proof.
  intros H Closed [R Kept]%(recorded_iff G w r H). pose proof (holds_sound G w H) as Sound.
  split; [now apply (S_shared _ Sound)|].
  destruct (S_holder _ Sound r R) as [(p & Member%(member_iff G w p H) & Held)|[[]%(awaits_iff G w _ H)%Closed|]];
    [rewrite (holds_disk G w p H) in Held; eauto|congruence].
Qed.

Section Complete.
Context {updates : list (@update Op)} {G : ghost} {n : replica}.
Hypotheses (Consistent : Global updates G) (Rests : Settled G n) (Complete : has_all G n).
Let X := proj1 Rests.

Lemma has_most s : Settled G s -> vle (replica_ts s) (replica_ts n).
Proof using Rests Complete.
  intros Other o Entry. apply (counted_entry _ _ _ _ _ (X_counted _ _ (proj1 Other)) Entry).
  - intros r R <-. now apply Complete.
  - intros a A%(settled_gaps G s Other)%Complete <-. now apply (gap_passed _ _ _ X).
Qed.

Lemma applied_if_stable r : In r (all G) -> is_skipped (gaps n) r = false -> vle (awaited r) (value_ts n) ->
  In r (history n).
Proof using Rests Complete.
  intros R Kept Stable. destruct (in_app_or (history n) (blocked n) r); [|assumption|now elim (proj1 (proj2 Rests) r)].
  apply (X_received _ _ X). splits; auto. now apply Complete.
Qed.

(** A lost record is not applied, but the value timestamp has passed its gap. *)
Lemma covered_if_stable r : In r (all G) -> vle (awaited r) (value_ts n) -> vle (r_ts r) (value_ts n).
Proof using Rests Complete.
  intros R Stable. destruct (is_skipped (gaps n) r) eqn:Lost; [|now apply (X_covered _ _ X), applied_if_stable].
  apply is_skipped_spec in Lost as (a & [_ Passed]%(X_gaps _ _ X) & Origin & Inside).
  apply ts_covered; auto. unfold counts. rewrite <- Origin. lia.
Qed.

Lemma covers_generated l passed v k : generated l passed v -> incl passed (all_gaps G) -> k < width ->
  (forall r, In r l -> vle (r_ts r) v -> vle (r_ts r) (value_ts n)) -> get v k <= get (value_ts n) k.
Proof using Rests Complete.
  intros Generated Known Entry Covered.
  destruct (Generated k Entry) as [->|[(r & R & Within & <-)|(a & A%Known%Complete & <- & <-)]];
    [lia|now apply Covered|now apply (X_gaps _ _ X)].
Qed.

(** Its value timestamp covers that of any other replica [s], by induction on the history of [s]. *)
Lemma applies_most s : Settled G s -> vle (value_ts s) (value_ts n).
Proof using Rests Complete.
  intros Other. pose proof (settled_gaps G s Other) as Known. destruct Other as [Old _].
  assert (Prefix : forall l1 l2, history s = l1 ++ l2 -> forall r, In r l1 -> vle (r_ts r) (value_ts n)).
  { induction l1 as [|r l1 IH] using rev_ind; intros l2 Split; [intros ? []|]. rewrite <- app_assoc in Split.
    intros d [|[<-|[]]]%in_app_or; [eauto|]. destruct (X_stable _ _ Old l1 r l2 Split) as (v & Generated & Stable).
    apply covered_if_stable; [apply (history_all _ _ _ Old); rewrite Split; apply in_elt|].
    apply (vle_trans _ _ _ _ Stable). intros k Entry. apply (covers_generated _ _ _ _ Generated); eauto. }
  intros k Entry. apply (covers_generated _ _ _ _ (X_generated _ _ Old)); eauto using app_nil_end.
Qed.

Lemma no_forced_gap a : In a (gaps n) -> gap_origin a <> sequencer.
Proof using Rests. intros [Entry _]%(X_gaps _ _ X). unfold sequencer. lia. Qed.

Lemma position_applied r : In r (history n) -> r_origin r = sequencer -> r_seq r <= get (value_ts n) sequencer.
Proof.
  intros Applied Origin. unfold r_seq. rewrite Origin. apply (X_covered _ _ (proj1 Rests) r Applied), sequencer_lt.
Qed.

(** A forced record waits only for the value of its leader, and for the position before it. *)
Lemma forced_applied r : In r (all G) -> r_origin r = sequencer -> In r (history n).
Proof.
  induction r as [r IH] using (induction_ltof1 _ (@r_seq Op)). unfold ltof in IH. intros R Origin.
  apply applied_if_stable; auto.
  { now apply (forced_unskipped _ _ _ X). }
  destruct (I_records _ _ Consistent r R) as [(u & s & i & b & _ & _ & Entry & _ & ->)|(x & b & l & Chosen & Part)].
  { cbn [stamp r_origin] in Origin. unfold sequencer in Origin. lia. }
  destruct (chosen_may_be_proposed G x _ Consistent Chosen) as (s & decided & (Source & _) & ->).
  apply in_sequence in Part as (m & u & _ & _ & ->).
  pose proof (proj1 Complete _ R) as Received. unfold counts in Received.
  rewrite placed_number in IH, Received. intros k Entry. unfold awaited. cbn [placed r_origin r_ts r_prev] in *.
  rewrite get_position, !get_vset by assumption.
  destruct (Nat.eqb_spec k sequencer) as [->|]; [|now apply (applies_most s)]. destruct m; [lia|].
  destruct (X_counted _ _ X sequencer (S m) Entry) as [(d & D & Forced & Number)|(a & A%no_forced_gap & ? & _)];
    [lia| |easy].
  rewrite <- Number. apply position_applied; auto. apply IH; auto. lia.
Qed.

Lemma positions_applied s : Settled G s -> ordered s <= get (value_ts n) sequencer.
Proof using Consistent Rests Complete.
  intros Other. apply (counted_entry _ _ _ _ _ (X_counted _ _ (proj1 Other)) sequencer_lt).
  - auto using position_applied, forced_applied.
  - now intros a A%(settled_gaps G s Other)%Complete%no_forced_gap.
Qed.
End Complete.

(** ** Handlers *)
Lemma merged_ts l (k : work) : replica_ts (merge_log l k) = fst (next_records (replica_ts k) l).
Proof.
  unfold merge_log. destruct (next_records _ l) as [t [|r new]] eqn:Next; [|apply stable_replica_ts].
  induction l as [|r l IH]; cbn [next_records] in Next; [now injection Next|].
  destruct (_ =? _); auto. now destruct (next_records (vset _ _ _ _) l).
Qed.

(** The snapshot of an epoch that is not earlier adds its records and its configuration. *)
Lemma install_spec C (n : @node Op Val) snapshot : started n = true -> may_install n snapshot = true ->
  let k := handle C n (Install snapshot) in
  (exists d, state k = start d) /\ started k = true /\ config k = config snapshot /\
  replica_ts k = vmax width (replica_ts snapshot) (replica_ts n) /\
  (config n = config snapshot -> joined k = joined n /\ accepted k = accepted n /\ leave_request k = leave_request n).
Proof.
  intros Started May. cbn [handle]. unfold on_snapshot. cbn [begin state]. rewrite Started, May. cbn [negb].
  split; [now eexists|]. unfold install_snapshot.
  destruct (Nat.ltb_spec (epoch (config n)) (epoch (config snapshot))) as [Later|];
    splits; try reflexivity; try apply (stable_replica_ts (continue_as snapshot n)); auto.
  intros Same. rewrite Same in Later. lia.
Qed.

(** The gossip timer sends all that the peer may lack, unless the peer is known to have it. *)
Lemma timer_spec C (n : @node Op Val) j : started n = true -> is_active (config n) j = true ->
  let k := handle C n (GossipTimer j) in
  sent k = [] /\ lacks_configuration C k j = false /\ has_news C k j = false \/ exists asks rows, sent k =
    [SendGossip j (make_gossip k (nth j (confirmed k) 0) (between (row k j) (replica_ts k) (sendable k)) asks rows)].
Proof.
  intros Started Active. cbn [handle]. unfold on_gossip_timer. cbn [begin state]. rewrite Active. cbn [negb].
  assert (sent (collect C (begin n)) = [] /\ started (collect C (begin n)) = true) as [Silent Still]
    by (unfold collect; now destruct (_ && _)).
  destruct (_ || _) eqn:Reason; [right|left; now apply orb_false_iff in Reason as [[_ ?]%orb_false_iff ?]].
  unfold gossip_to, send_gossip. rewrite Still. cbn [set_ack set_pacing emit sent]. rewrite Silent. now eexists _, _.
Qed.
End Runs.
