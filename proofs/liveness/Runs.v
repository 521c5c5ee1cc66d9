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
Proof. split; [apply (holds_own G w i H)|apply (H_local _ _ _ _ H i)]. Qed.

Lemma cut_grows g h : is_installed G g -> is_installed G h -> epoch g <= epoch h -> vle (cut g) (cut h).
Proof. intros [_ Old] [Last New] Later. rewrite <- Old, <- New. now apply (S_chain _ Sound). Qed.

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

Lemma members_are_finite : exists l, forall i, In i l <-> member w i.
Proof.
  set (g := chosen G (latest G)).
  exists (filter (fun p => started (now G p) && is_listed g p) (map (name_at g) (members g))). intros i.
  rewrite (member_iff G w i H), filter_In, andb_true_iff. split; [now intros [_ ?]|]. intros [Started Listed].
  split; auto. rewrite <- (listed_name_at g i Listed). now apply in_map, listed_member.
Qed.
End Holds.

(** ** A replica that has all records *)
Definition has_all (G : ghost) (s : replica) : Prop := forall r, In r (all G) -> counts (replica_ts s) r.

Lemma counted_entry (all : list record) u o n : Counted all u -> o < width ->
  (forall r, In r all -> r_origin r = o -> r_seq r <= n) -> get u o <= n.
Proof.
  intros Exists Entry Bound. destruct (get u o) as [|m] eqn:Number; [lia|].
  destruct (Exists o (S m) Entry) as (r & R & Origin & <-); [lia|auto].
Qed.

Section Complete.
Context {updates : list (@update Op)} {G : ghost} {n : replica}.
Hypotheses (Consistent : Global updates G) (Rests : Settled G n) (Complete : has_all G n).

Lemma has_most v : Counted (all G) v -> vle v (replica_ts n).
Proof. intros Exists o Entry. apply (counted_entry _ _ _ _ Exists Entry). intros r R <-. now apply Complete. Qed.

Lemma applied_if_stable r : In r (all G) -> vle (awaited r) (value_ts n) -> In r (history n).
Proof.
  intros R Stable. destruct (in_app_or _ _ r (proj2 (X_received _ _ (proj1 Rests) r) (conj R (Complete r R)))); auto.
  now elim (proj2 Rests r).
Qed.

(** It has applied all that any other replica [s] has. *)
Lemma applies_most some s : Executes some s -> incl some (all G) -> vle (value_ts s) (value_ts n).
Proof.
  intros X Known k Entry. destruct (X_generated _ _ X k Entry) as [->|(r & Applied & _ & <-)]; [lia|].
  apply (X_covered _ _ (proj1 Rests)); auto. apply (applies_history _ _ _ _ X (proj1 Rests) (proj2 Rests)); auto.
  intros d D%(history_all _ _ _ X)%Known. apply (X_received _ _ (proj1 Rests)). auto.
Qed.

Lemma position_applied r : In r (history n) -> r_origin r = sequencer -> r_seq r <= get (value_ts n) sequencer.
Proof.
  intros Applied Origin. unfold r_seq. rewrite Origin. apply (X_covered _ _ (proj1 Rests) r Applied), sequencer_lt.
Qed.

(** A forced record waits only for the value of its leader, and for the position before it. *)
Lemma forced_applied r : In r (all G) -> r_origin r = sequencer -> In r (history n).
Proof.
  induction r as [r IH] using (induction_ltof1 _ (@r_seq Op)). unfold ltof in IH. intros R Origin.
  apply applied_if_stable; auto.
  destruct (I_records _ _ Consistent r R) as [(u & s & i & b & _ & _ & Entry & _ & ->)|(x & b & l & Chosen & Part)].
  { cbn [stamp r_origin] in Origin. unfold sequencer in Origin. lia. }
  destruct (chosen_may_be_proposed G x _ Consistent Chosen) as (s & decided & ([X _] & _) & ->).
  apply in_sequence in Part as (m & u & _ & _ & ->). pose proof (Complete _ R) as Received. unfold counts in Received.
  rewrite placed_number in IH, Received. intros k Entry. unfold awaited. cbn [placed r_origin r_ts r_prev] in *.
  rewrite get_position, !get_vset by assumption.
  destruct (Nat.eqb_spec k sequencer) as [->|]; [|now apply (applies_most _ s X (incl_refl _))]. destruct m; [lia|].
  destruct (X_counted _ _ (proj1 Rests) sequencer (S m) Entry) as (d & D & Forced & Number); [lia|].
  rewrite <- Number. apply position_applied; auto. apply IH; auto. lia.
Qed.

Lemma positions_applied v : Counted (all G) v -> get v sequencer <= get (value_ts n) sequencer.
Proof.
  intros Exists. apply (counted_entry _ _ _ _ Exists sequencer_lt). auto using position_applied, forced_applied.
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
