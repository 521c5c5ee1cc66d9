(** Shows that [Claim] is not too weak: it implies that the lock of [Scripts] has at most one holder, and it is false
    for handlers with seeded bugs. The runs here have three founders and stay in epoch 0. [MembershipControls] has the
    bugs that need a reconfiguration. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ClaimHolds Scripts.

Example lock_claim : claim_of protocol.
Proof. apply claim_holds. Qed.

(** ** The claim is about runs in which something happens
    rm0 gives the lock to Ann. rm2 knows nothing of it, and starts a view for Bob, who is declined. Ann then sends a
    causal update that depends on her lock and acknowledges it. She reads at rm1, where her query waits for gossip. *)
Definition story : list step :=
  Sends rm0 ann :: vote rm0 rm1 ++ [Loses; Sends rm2 bob; Talk [rm1; rm2]] ++
  [Sends rm0 (mkupdate (mkid 1 0 2) 2 [0; 0; 0; 1] Count); Asks rm1 (mkid 1 0 3) [1; 0; 0; 1]] ++
  exchange [rm0; rm1; rm2] ++ exchange [rm0; rm1; rm2].

(** All replicas end with one value and an empty log, and have forgotten Ann's first request. *)
Example mixed_run_exists : exists w : world, reachable w /\
  map (fun i => let n := nodes w i in (value n, blocked n ++ applied n, has_id (u_id ann) (map fst (executed n))))
    [rm0; rm1; rm2] = repeat (mktally 3 [1], [], false) 3 /\
  filter (fun o => match o with Reply _ _ | Answer _ _ _ => true | _ => false end) (map snd (outputs w)) =
    [Answer (mkid 1 0 3) (mktally 3 [1]) [1; 0; 0; 2]; Reply (mkid 1 0 2) [1; 0; 0; 1]; Reply (u_id bob) [0; 0; 0; 2];
     Reply (u_id ann) [0; 0; 0; 1]].
Proof. exists (play protocol 3 story). split; [apply play_reachable|]. now vm_compute. Qed.

(** With the limit 0, the leader lets Bob's update wait. It proposes when it handles a duplicate with room. *)
Example lingering_leader_resumes :
  let leader := nodes (play protocol 3 (Sends rm0 ann :: vote rm0 rm1)) rm0 in
  let lingers := protocol (mksettings [] 0 true true 4 2 0 (fun _ wanted => wanted)) leader (Update bob) in
  sent lingers = [] /\ requests lingers = [(bob, true)] /\
  exists b r, role (protocol usual lingers (Update bob)) = Leader 2 (Some (b, Records [r])) [] /\ r_id r = u_id bob.
Proof. vm_compute. eauto 6. Qed.

(** ** Consequences of the claim for the lock *)

Definition grants (h : list record) : list nat := flat_map granted (map r_op h).
Lemma grants_app h k : grants (h ++ k) = grants h ++ grants k.
Proof. unfold grants. now rewrite map_app, flat_map_app. Qed.
Lemma has_id_in c l : has_id c l = true <-> In c l.
Proof.
  unfold has_id. rewrite existsb_exists.
  split; [now intros (d & ? & ->%same_id_eq)|exists c; now rewrite same_id_eq].
Qed.

Lemma identifiers_differ {H : handlers} (w : world) : reachable w -> forall u, In u (issued w) ->
  client (u_id u) <> leader_client /\ forall u', In u' (issued w) -> u_id u = u_id u' -> u = u'.
Proof.
  induction 1 as [|w ? _ IH [x New Client| |]]; [easy| |auto..]. rewrite in_map_iff in New.
  intros u [<-|Old]; (split; [try now apply IH|intros u' [<-|Old'] Same]); auto; try now apply IH.
  all: elim New; eauto.
Qed.

Section Lock.
Context {H : handlers} (w : world) (Reachable : reachable w) (Safe : safe w).

(** Only forced records grant the lock, and no other record has the identifier of one, not even a lost record. *)
Definition is_genuine (r : record) : Prop := recorded w r \/ is_causal_update w r.
Lemma counts_or_is_unique r : is_genuine r ->
  r_op r = Count \/ r_origin r = sequencer /\ forall x, is_genuine x -> r_id x = r_id r -> x = r.
Proof.
  intros [Recorded|(u & _ & Causal & _ & ->)]; [|left; now destruct (u_op u)]. pose proof Recorded as [[i Has] _].
  assert (r_op r = Count \/ r_origin r = sequencer /\
    forall u, In u (issued w) -> r_id r = u_id u -> is_forced (u_op u) = true) as [|[Origin Forced]]; auto.
  { destruct (safe_record w Safe i r Has) as [(u & Issued & -> & X)|(Leader & Origin & _)].
    - destruct (is_forced (u_op u)) eqn:Forced; [right|left; destruct X as (_ & _ & ->); now destruct (u_op u)].
      split; [apply X|]. intros u' Issued' Same. now rewrite <- (proj2 (identifiers_differ w Reachable u Issued) u').
    - right. split; auto. intros u [Client _]%(identifiers_differ w Reachable) Same. congruence. }
  right. split; auto. intros x [Other|(u & Issued & Causal & Id & _)] Same.
  - symmetry. now apply (safe_outcome w Safe).
  - rewrite Forced in Causal; congruence.
Qed.

Lemma holders_replay h : NoDup h -> (forall r, In r h -> is_genuine r) -> forall seen v,
  (forall r, In r h -> r_op r = Count \/ ~ In (r_id r) seen) ->
  holders (replay seen v h) = holders v ++ grants (forced h).
Proof.
  induction 1 as [|r h Once _ IH]; intros Genuine seen v Unseen; [apply app_nil_end|].
  cbn [replay forced filter]. fold (forced h).
  assert (Later : forall x, In x h -> r_op x = Count \/ ~ In (r_id x) (r_id r :: seen)).
  { intros x Hx. destruct (Unseen x (or_intror Hx)), (counts_or_is_unique x) as [|[_ Unique]]; auto using in_cons.
    right. intros [Same|]; auto. apply Once. rewrite (Unique r); auto using in_eq. }
  assert (Grant : grants (if r_origin r =? sequencer then r :: forced h else forced h) =
    granted (r_op r) ++ grants (forced h)).
  { destruct (Nat.eqb_spec (r_origin r) sequencer), (counts_or_is_unique r) as [E|[]]; auto using in_eq;
      now rewrite ?E. }
  rewrite Grant. destruct (has_id (r_id r) seen) eqn:Seen; rewrite IH; auto using in_cons.
  - apply has_id_in in Seen. now destruct (Unseen r (in_eq _ _)) as [->|].
  - symmetry. apply app_assoc.
Qed.

Lemma holders_explained h v t : explains w h v t -> holders v = grants (forced h).
Proof.
  intros (-> & [Once _] & _ & Only). apply (holders_replay h Once); [|auto].
  intros r [_ [|(_ & _ & ?)]]%Only; [now left|now right].
Qed.

(** A record grants the lock only if no earlier one has. *)
Lemma one_grant i h : forall rest, forced (history (nodes w i)) = h ++ rest -> length (grants h) <= 1.
Proof.
  induction h as [|r h IH] using rev_ind; [cbn; lia|]. intros rest E. rewrite <- app_assoc in E. specialize (IH _ E).
  assert (In r (forced (history (nodes w i)))) as [Hr Forced%Nat.eqb_eq]%filter_In by (rewrite E; apply in_elt).
  rewrite grants_app, app_length. change (grants [r]) with (granted (r_op r) ++ []).
  destruct (safe_record w Safe i r) as [(u & _ & _ & X)|(_ & _ & v & t & _ & [[= <-]|(n & [= <-])])];
    [now left| |cbn; lia..].
  destruct (is_forced (u_op u)); [|tauto].
  destruct X as (_ & v & t & earlier & (k & Value%holders_explained & _ & Before) & _ & ->). cbn [decide lock].
  fold (grants earlier). rewrite Value, <- grants_app, <- (Before i h rest E).
  destruct (grants h); [destruct (u_op u)|]; cbn in *; lia.
Qed.
End Lock.

(** With any handlers that satisfy the claim: if one replica shows a holder, no replica shows a second one. This
    includes lost members, and decisions on a value with an update that is lost later. *)
Theorem lock_has_one_holder (H : handlers) (w : world) i j who : claim_of H -> reachable w ->
  In who (holders (value (nodes w i))) -> holders (value (nodes w j)) = [] \/ holders (value (nodes w j)) = [who].
Proof.
  intros C Reachable. pose proof (safety C w Reachable) as Safe.
  rewrite !(holders_explained w Reachable Safe _ _ _ (safe_value w Safe _)).
  generalize (one_grant w Reachable Safe i _ _ (app_nil_end _)), (one_grant w Reachable Safe j _ _ (app_nil_end _)).
  destruct (safe_order w Safe i j) as (l & [->| ->]); rewrite grants_app;
    destruct (grants (forced _)) as [|a [|]], (grants l); cbn; intuition (subst; auto; lia).
Qed.

(** The counter grows by the number of new identifiers. *)
Lemma counter_replay h : forall seen v, NoDup seen -> exists l, NoDup l /\
  (forall c, In c l <-> In c seen \/ In c (map r_id h)) /\
  counter (replay seen v h) + length seen = counter v + length l.
Proof.
  induction h as [|r h IH]; intros seen v Once; [exists seen; cbn; intuition|]. cbn [replay map In].
  pose proof (has_id_in (r_id r) seen) as Seen. destruct (has_id (r_id r) seen).
  - destruct (IH seen v Once) as (l & ? & Exact & ?). exists l. repeat split; auto; rewrite Exact; intuition congruence.
  - edestruct (IH (r_id r :: seen)) as (l & ? & Exact & Sum); [constructor; intuition easy|]. exists l.
    split; [easy|]. split; [intros c; rewrite Exact; cbn; tauto|].
    apply eq_add_S. rewrite plus_n_Sm. etransitivity; [exact Sum|reflexivity].
Qed.

(** The service is lawful, although its forced updates do not commute. *)
Example lock_is_lawful (w : world) : reachable w -> lawful w.
Proof.
  intros Reachable h1 h2 Recorded Same [Once1 _] [Once2 _] Order. pose proof (safety lock_claim w Reachable) as Safe.
  assert (Holders : holders (result h1) = holders (result h2)).
  { unfold result. rewrite !(holders_replay w Reachable Safe), Order; auto; left; apply Recorded; auto.
    now apply Same. }
  destruct (counter_replay h1 [] initial_value (NoDup_nil _)) as (l1 & N1 & E1 & Count1).
  destruct (counter_replay h2 [] initial_value (NoDup_nil _)) as (l2 & N2 & E2 & Count2).
  assert (length l1 <= length l2 /\ length l2 <= length l1).
  { split; apply NoDup_incl_length; auto; intros c; rewrite E1, E2; intros [[]|(r & <- & Hr%Same)%in_map_iff];
      auto using in_map. }
  unfold result in *. destruct (replay _ _ h1), (replay _ _ h2). cbn in *. f_equal; [lia|easy].
Qed.

(** ** Broken handlers: availability *)

Notation safe_after script C := (play_safe _ 3 script C).
Lemma within_iff u v : within u v <-> covers v u = true.
Proof. symmetry. apply vleb_spec. Qed.

(** They do nothing. *)
Theorem inaction_refuted : ~ claim_of (fun _ n _ => begin n).
Proof.
  intros C. destruct (safe_query _ (safe_after [] C) usual rm0 (u_id one) [] (vle_nil _ _)) as (v & t & []).
  now apply sees_no_loss.
Qed.

(** The protocol, except that it handles the updates that satisfy [is_affected] with [f]. *)
Definition on_updates (is_affected : node -> update -> bool) (f : update -> work -> work) : handlers := fun C n x =>
  match x with Update u => if is_affected n u then f u (begin n) else protocol C n x | _ => protocol C n x end.
Definition ignore {A} (_ : A) (k : work) : work := k.
Definition overloaded (c : request_id) : work -> work := emit (Refusal c Overloaded).

(** Handlers are wrong if, after [one], they do not respond to a causal update [u] whose client still waits. *)
Lemma no_response (h : handlers) u : u_op u = Count -> client (u_id u) <> leader_client ->
  sent (h usual (nodes (play h 3 [Sends rm0 one]) rm0) (Update u)) = [] -> ~ claim_of h.
Proof.
  intros Causal Client Silent C. generalize (safe_update_response _ (safe_after [Sends rm0 one] C) usual rm0 u).
  unfold responds, react. rewrite Silent, Causal. intros [[t []]|[why []]]; [reflexivity|].
  split; [exact Client|]. intros old [<-|[]] _. apply Nat.le_0_l.
Qed.

(** They ignore each update that would have to wait, instead of recording or refusing it. *)
Theorem silence_refuted : ~ claim_of (on_updates (fun n u => negb (covers (value_ts n) (u_prev u))) ignore).
Proof. apply (no_response _ (mkupdate (u_id two) 0 [0; 1] Count)); now vm_compute. Qed.

(** They reply to an update only once, so a client whose reply was lost waits forever. *)
Theorem lost_reply_refuted : ~ claim_of (on_updates (fun n u => is_known n (u_id u)) ignore).
Proof. apply (no_response _ one); now vm_compute. Qed.

(** They record each update as if it acknowledged 1,000 later ones, which are then ignored. *)
Definition acknowledges_more : handlers := misreading (fun _ x =>
  match x with Update u => Update (mkupdate (u_id u) (u_ack u + 1000) (u_prev u) (u_op u)) | _ => x end).
Theorem acknowledgement_refuted : ~ claim_of acknowledges_more.
Proof. apply (no_response _ two); now vm_compute. Qed.

(** They drop all forced updates. *)
Theorem dropped_update_refuted : ~ claim_of (on_updates (fun _ u => is_forced (u_op u)) ignore).
Proof.
  intros C. destruct (safe_forced_response _ (safe_after [Sends rm0 ann] C) usual rm0 (Update ann) ann)
    as [[t []]|[[why []]|[(u & [] & _)|[[=]|[]]]]]; [now left| |now left|].
  - split; [discriminate|]. intros u [<-|[]] _. apply Nat.le_0_l.
  - apply (is_member_spec (on_updates (fun _ u => is_forced (u_op u)) ignore) 3 [Sends rm0 ann; Sends rm0 ann]).
    now vm_compute.
Qed.

(** They refuse each new causal update as if too many waited. *)
Definition refuses_causal : handlers :=
  on_updates (fun n u => negb (is_forced (u_op u) || is_known n (u_id u))) (fun u => overloaded (u_id u)).
Theorem refusal_refuted : ~ claim_of refuses_causal.
Proof.
  intros C. destruct (safe_refusal _ (safe_after [] C) usual rm0 (Update one) (u_id one) Overloaded)
    as [[=]|(_ & _ & [[[] _]|Full])]; [now left|apply vle_nil|inversion Full].
Qed.

(** They refuse each forced update as if too many waited for a position. *)
Theorem forced_refusal_refuted : ~ claim_of (on_updates (fun _ u => is_forced (u_op u)) (fun u => overloaded (u_id u))).
Proof.
  intros C. destruct (safe_refusal _ (safe_after [] C) usual rm0 (Update ann) (u_id ann) Overloaded)
    as [[=]|(_ & _ & _ & Full)]; [now left|inversion Full].
Qed.

(** The protocol, except that it handles each query that would have to wait with [f]. *)
Definition on_blocked_queries (f : request_id -> work -> work) : handlers := fun C n x =>
  match x with
  | Query c prev => if covers (value_ts n) prev then protocol C n x else f c (begin n)
  | _ => protocol C n x
  end.
Definition reading : request_id := mkid 4 0 1.

(** They refuse each query that would have to wait. *)
Theorem query_refusal_refuted : ~ claim_of (on_blocked_queries overloaded).
Proof.
  intros C. destruct (safe_refusal _ (safe_after [] C) usual rm1 (Query reading [1]) reading Overloaded)
    as [[=]|(_ & _ & _ & _ & Full)]; [now left|inversion Full].
Qed.

(** They drop each query that would have to wait. *)
Theorem dropped_query_refuted : ~ claim_of (on_blocked_queries ignore).
Proof.
  intros C. destruct (safe_query_response _ (safe_after [] C) usual rm1 reading [1]) as [(v & t & [])|[(why & [])|[]]].
Qed.

(** They forget the waiting queries when gossip arrives. *)
Definition forgets_queries : handlers :=
  followed_by (fun _ x k => match x with Gossip _ => set_waiting [] k | _ => k end).
Theorem forgetting_refuted : ~ claim_of forgets_queries.
Proof.
  intros C. generalize (fun Waits => proj2 (safe_waiting _ (safe_after [Asks rm1 reading [0; 0; 1]] C) rm1 reading
    [0; 0; 1] Waits) usual (Gossip (mkgossip rm0 0 None [] [] [] true false []))).
  clear. vm_compute. intros [[]|[[p [=]]|[[]|[(v & t & [])|[]]]]]. now left.
Qed.

(** A chosen update does not release the queries that wait for it. *)
Definition keeps_queries : handlers :=
  followed_by (fun n x k => match x with Consensus _ _ => set_waiting (waiting n) k | _ => k end).
Theorem blocked_query_refuted : ~ claim_of keeps_queries.
Proof.
  intros C. destruct (safe_waiting _ (safe_after (Asks rm0 reading [0; 0; 0; 1] :: Sends rm0 ann :: vote rm0 rm1) C) rm0
    reading [0; 0; 0; 1]) as [[] _]; [|apply <- within_iff]; clear; vm_compute; auto.
Qed.

(** They ask to leave after their first record, which would free them from all promises to accept updates. *)
Definition resigns : handlers := followed_by (fun _ _ k =>
  match history k with [] => k | _ => commit (LeaveRequested (mkcommand 0 (Leave (me k) (replica_ts k)))) k end).
Theorem resignation_refuted : ~ claim_of resigns.
Proof.
  intros C. assert (Reachable : reachable (H := resigns) (issue (new_cluster 3) one)).
  { apply (later _ _ (initially 3)). now apply (issues (new_cluster 3)). }
  destruct (safe_membership _ (safety C _ Reachable) usual rm0 rm0 (Update one))
    as [[_ Stays]|[[[] _]|(_ & c & held & _ & [[=]|[=]])]]; [now left|now repeat split| |].
  - revert Stays. clear. now vm_compute.
  - apply (is_member_spec resigns 3 [Sends rm0 one]). now vm_compute.
Qed.

(** ** Broken handlers: consistency *)

(** They forget their applied records at a restart. *)
Definition forgets_at_restart : handlers :=
  followed_by (fun _ x k => match x with Restart => set_disk (with_data k empty_replica) k | _ => k end).
Theorem amnesia_refuted : ~ claim_of forgets_at_restart.
Proof.
  intros C. generalize (proj1 (safe_progress _ (safe_after [Sends rm0 one] C) usual rm0 Restart I)).
  clear. vm_compute. intros [(snapshot & [=])|(l & [=])].
Qed.

(** Each replica takes its own vote for a quorum. *)
Theorem minority_refuted : ~ claim_of votes_alone.
Proof.
  intros C. generalize (safe_order _ (safe_after [Sends rm0 ann; Sends rm1 bob] C) rm0 rm1).
  clear. vm_compute. now intros (l & [|]).
Qed.

(** A new leader ignores the proposals that its acceptors have accepted. *)
Theorem lost_proposal_refuted : ~ claim_of ignores_accepted.
Proof.
  intros C.
  generalize (safe_order _ (safe_after (Sends rm0 ann :: vote rm0 rm1 ++ Sends rm2 bob :: vote rm2 rm1) C) rm0 rm2).
  clear. vm_compute. now intros (l & [|]).
Qed.

(** The leader uses [f] in place of [decide], and both Ann and Bob get the lock. *)
Definition decides_with (f : tally -> list operation -> operation -> operation) : handlers :=
  protocol (F := {| is_forced := is_forced; decide := f; tick := tick; fence := fence |}).
Lemma two_holders h script : holders (value (nodes (play h 3 script) rm0)) = [1; 2] -> ~ claim_of h.
Proof.
  intros E C. generalize (lock_has_one_holder h _ rm0 rm0 1 C (play_reachable h 3 script)). rewrite E.
  intros [|]; now try left.
Qed.

(** The leader ignores the earlier decisions of the same proposal. *)
Theorem ignored_decisions_refuted : ~ claim_of (decides_with (fun v _ => decide v [])).
Proof. apply (two_holders _ [Sends rm0 ann; Sends rm0 bob; Talk [rm0; rm1]]). now vm_compute. Qed.

(** The leader decides on a stale value, which lacks the earlier proposals. *)
Theorem stale_value_refuted : ~ claim_of (decides_with (fun _ => decide initial_value)).
Proof. apply (two_holders _ [Sends rm0 ann; Talk [rm0; rm1]; Sends rm0 bob; Talk [rm0; rm1]]). now vm_compute. Qed.

(** A forced update gets a position before its dependencies. Here, Carol's request for the lock overtakes her own
    causal update, which only rm2 has. *)
Definition ignores_dependencies : handlers := misreading (fun _ x =>
  match x with
  | Update u => if is_forced (u_op u) then Update (mkupdate (u_id u) (u_ack u) [] (u_op u)) else x
  | _ => x
  end).
Theorem overtaking_refuted : ~ claim_of ignores_dependencies.
Proof.
  intros C. set (t := [0; 0; 1; 0]). set (u := mkupdate (u_id two) 0 t (Acquire 3)).
  refine (safe_session _ (safe_after (Sends rm2 one :: Sends rm0 u :: vote rm0 rm1) C) (IsAcknowledged (u_id one) t)
    (Writes u) (mkrecord 2 t (u_id one) 0 [] Count) _ _ (vle_refl _ _) _ (vle_refl _ _)
    rm0 [] (mkrecord 3 [0; 0; 0; 1] (u_id u) 0 [0; 0; 0; 0] (Acquire 3)) [] _ eq_refl);
    [exists rm2| |apply recorded_at with (i := rm2)|]; clear; vm_compute; auto 20.
Qed.

(** A replica discards a forced record as soon as it is chosen. *)
Theorem early_discard_refuted : ~ claim_of (followed_by (fun _ _ k => commit (Discarded [0; 0; 0; ordered k]) k)).
Proof. refute 3 (Sends rm0 ann :: vote rm0 rm1) (DiscardedEarly rm0 rm2). Qed.

(** A replica forgets a forced update that the others would still order. *)
Definition forgets_requests : handlers :=
  followed_by (fun _ _ k => set_disk (with_data k (expire (fun _ => false) k)) k).
Theorem early_forgetting_refuted : ~ claim_of forgets_requests.
Proof.
  intros C. destruct (safe_table _ (safe_after (Sends rm0 ann :: vote rm0 rm1) C) rm0
    (mkrecord 3 [0; 0; 0; 1] (u_id ann) 0 [0; 0; 0; 0] (Acquire 1))) as [_ Ignored]; [clear; vm_compute; auto..|].
  generalize (fun M => f_equal requests (Ignored usual rm2 ann (proj1 (is_member_spec _ _ _ _) M) eq_refl)).
  clear. vm_compute. intros E. discriminate (E eq_refl).
Qed.

(** ** Broken handlers: liveness *)

Definition with_timer (f : nat -> work -> work) : handlers := fun C n x =>
  match x with GossipTimer j => f j (begin n) | _ => protocol C n x end.

(** The founders are still the members, and nobody has left epoch 0. *)
Definition is_as_founded (w : world) : Prop :=
  forall j, config (nodes w j) = founding 3 /\ started (nodes w j) = is_listed (founding 3) j.
Lemma founder_iff w i : is_as_founded w -> member w i <-> is_listed (founding 3) i = true.
Proof.
  intros Same. unfold member. rewrite (proj2 (Same i)). split; [tauto|]. split; auto. intros j _.
  now rewrite (proj1 (Same j)).
Qed.

(** The timer sends only a pull. Convergence holds, but only because no run is fair. These handlers also keep their
    members, because a cluster that has shrunk to one member needs no gossip. *)
Definition only_pulls : handlers := fun C n x =>
  let k := with_timer (fun j => emit (SendPull j [])) C n x in
  set_disk (mkdurable (own_name n) (started n) k (config n) None (joined k) (accepted k) (barrier k)) k.
Theorem unfairness_refuted : ~ claim_of only_pulls.
Proof.
  intros C. destruct (fair_runs C _ (initially 3)) as (run & _ & First & [_ Next] & Fair & _).
  { now intros k Open%(is_closing_spec only_pulls 3 []). }
  assert (Same : forall t, is_as_founded (run t)).
  { induction t as [|t IH]; [rewrite First; now split|]. destruct (Next t) as [[| |D i x _]| ->]; auto.
    intros j. cbn [after nodes]. destruct (_ && _) eqn:E; [|apply IH].
    apply andb_prop in E as [A%Nat.eqb_eq B%Nat.eqb_eq]. unfold is_listed. rewrite A, B. apply (IH i). }
  destruct (Fair rm0 rm1 0) as (t & D & _ & _ & _ & [[=]|(g & _ & _ & _ & [[=]|[]] & _)]); [discriminate|].
  intros t _. now rewrite !founder_iff, (proj1 (Same t rm0)).
Qed.

(** The timer sends nothing, so rm2 never hears of an update at rm0. *)
Definition mute : handlers := with_timer ignore.
Fixpoint only_timers (t : nat) : world :=
  match t with
  | 0 => play mute 3 [Sends rm0 one]
  | S t => after (H := mute) usual (only_timers t) (t mod 3, 0) (GossipTimer ((t / 3) mod 3))
  end.
Lemma timers_change_nothing t j : nodes (only_timers t) j = nodes (only_timers 0) j.
Proof.
  induction t as [|t IH]; [reflexivity|]. rewrite <- IH. cbn [only_timers after nodes]. destruct (_ && _) eqn:E; auto.
  destruct j. cbn [fst snd] in E. now apply andb_prop in E as [->%Nat.eqb_eq ->%Nat.eqb_eq].
Qed.
Theorem divergence_refuted : ~ claim_of mute.
Proof.
  assert (Members : forall t i, member (only_timers t) i <-> is_listed (founding 3) i = true).
  { intros t i. apply founder_iff. intros j. rewrite timers_change_nothing. destruct j as [[|] [|]]; now split. }
  assert (Founder : forall i, is_listed (founding 3) i = true -> fst i < 3 /\ snd i = 0).
  { intros [[|[|[|k]]] [|n]]; try discriminate; cbn; lia. }
  intros C. destruct (convergence C only_timers 0) as (t & Converged).
  - split; [apply play_reachable|]. intros t. left. now apply handles.
  - intros [i n] [j m] t _ Stay. destruct (Stay t (le_n t)) as ([Hi Zero]%Members%Founder & [Hj _]%Members%Founder & _).
    cbn [fst snd] in *. subst n. exists (i + (j + t * 3) * 3), usual.
    split; [lia|]. split; [cbn; lia|]. split; [|now left]. cbn [only_timers].
    now rewrite Nat.mod_add, Nat.div_add, (Nat.div_small i), Nat.add_0_l, Nat.mod_add, !Nat.mod_small by lia.
  - intros t _. split; [|split; [intros i; now rewrite !Members|]].
    + intros r [(i & Has) Kept]. split; [exists i; unfold has in *; now rewrite timers_change_nothing in Has|].
      intros (j & Gone). apply Kept. exists j. now rewrite timers_change_nothing.
    + intros k (j & Open & _). rewrite timers_change_nothing in Open.
      now destruct j as [[|] [|]], k as [|[|[|k]]].
  - destruct (Converged t (le_n t) rm0) as [Equal _]; [now apply Members|].
    generalize (Equal rm2 (proj2 (Members t rm2) eq_refl)). rewrite within_iff, !(timers_change_nothing t).
    clear. now vm_compute.
Qed.

(** They never reply to a forced update. *)
Definition never_replies : handlers := followed_by (fun _ x k =>
  let is_causal := match x with Update u => negb (is_forced (u_op u)) | _ => false end in
  mkwork k (filter (fun o => match o with Reply _ _ => is_causal | _ => true end) (sent k)) (journal k)).
Lemma stays_silent (w w' : world) c t : leads_to (H := never_replies) w w' -> issued w = [ann] ->
  was_sent w' (Reply c t) -> was_sent w (Reply c t).
Proof.
  induction 1 as [|w C i x w' Arrives _ IH]; auto. intros Issued Sent.
  destruct (IH Issued Sent) as (j & [(o & [= _ ->] & [_ Causal]%filter_In)%in_map_iff|Old]%in_app_iff); [|now exists j].
  destruct x; try discriminate Causal. cbn in Arrives. rewrite Issued in Arrives. now destruct Arrives as [<-|[]].
Qed.
Theorem dead_end_refuted : ~ claim_of never_replies.
Proof.
  intros C. destruct (no_dead_end C (issue (new_cluster 3) ann) rm0 ann) as (w & t & Leads & Sent); try reflexivity.
  - apply (later _ _ (initially 3)). now apply (issues (new_cluster 3)).
  - now split.
  - split; [reflexivity|]. intros [[|[|[|k]]] [|n]]; try discriminate; now repeat split.
  - now left.
  - split; [discriminate|]. intros u [<-|[]] _. apply Nat.le_0_l.
  - apply vle_nil.
  - now intros [j Seen].
  - now destruct (stays_silent _ _ _ _ Leads eq_refl Sent).
Qed.
