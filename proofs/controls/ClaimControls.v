(** Shows that [Claim] is neither vacuous nor too weak. An example run meets its assumptions, the claim implies
    that a simple lock has at most one holder, and it is false for handlers with seeded bugs. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Consensus ForcedHandlers ConsensusRefinement
  Claim ForcedSafety ClaimHolds.

(** Three replicas, and a service with a maximum and a lock. An operation below 10 is causal, and raises the
    maximum. A higher one is forced, and asks for the lock. The decided operation 10 means "declined". *)
Definition value := (nat * list nat)%type.
Definition run_op (o : nat) (v : value) : value :=
  if 10 <=? o then (fst v, snd v ++ [o]) else (Nat.max o (fst v), snd v).
Local Instance three : Params nat value :=
  { nR := 4; nX := 0; apply := fun _ o _ _ => run_op o; also := fun _ o _ _ => run_op o; v0 := (0, []) }.
Local Instance lock : Forcing nat value := {
  SEQ := 3; is_forced := Nat.leb 10;
  decide := fun v earlier o => match snd v ++ earlier with [] => o | _ => 10 end }.

Notation world := (@world nat value).
Notation handlers := (@handlers nat value).
Notation request := (@req nat).
Definition claim_of (h : handlers) : Prop := @claim nat value three lock h.

Example lock_claim : claim_of protocol.
Proof. apply claim_holds; simpl; lia. Qed.

Lemma replica_iff i : replica i <-> i < 3.
Proof. unfold replica, nM. simpl. lia. Qed.
Lemma is_replica i : (i <? 3) = true -> replica i.
Proof. intros H. now apply replica_iff, Nat.ltb_lt. Qed.

Lemma within_iff u v : within u v <-> vleb 4 u v = true.
Proof. symmetry. apply (vleb_spec 4). Qed.

(** ** Scripts *)
(** [Says i j]: the last consensus message of [i] reaches [j]. [Gossips i j]: so does new gossip of [i]. *)
Inductive action :=
| Sends (i : nat) (q : request) | Asks (i : nat) (c : cid) (prev : vec) | TimesOut (i : nat)
| Says (i j : nat) | Gossips (i j : nat).

(** The settings of scripts let two requests wait, so that they can share a proposal. *)
Definition config : settings := mksettings (mkcfg (seq 0 nM) 0 true false 2 1 0 [SEQ] None) 2.

Section Scripts.
Variable h : handlers.
Definition give (w : world) (i : nat) (x : input) : world :=
  if i <? 3 then after (H := h) config w i x else w.
Definition issue (w : world) (q : request) : world :=
  mkworld (node w) (history w) (q :: issued w) (asked w) (outputs w) (consensus_messages w).
Definition act (w : world) (a : action) : world := match a with
  | Sends i q => if memc (q_cid q) (map q_cid (issued w)) then w else give (issue w q) i (Update q)
  | Asks i c prev =>
      give (mkworld (node w) (history w) (issued w) ((c, prev) :: asked w) (outputs w) (consensus_messages w))
        i (Query c prev)
  | TimesOut i => give w i ConsensusTimer
  | Says i j =>
      match find (fun x => fst x =? i) (consensus_messages w) with
      Some (k, x) => give w j (ConsensusMessage k x) | None => w end
  | Gossips i j =>
      let u := give w i (GossipTimer j) in
      match outputs u with OGossip g :: _ => give u j (Gossip g) | _ => u end
  end.
Definition play (l : list action) : world := fold_left act l empty.

Lemma give_reachable w i x : reachable (H := h) w -> arrives w x -> reachable (H := h) (give w i x).
Proof.
  intros Hw Hx. unfold give. destruct (i <? 3) eqn:E; auto. apply (later w); auto.
  now apply handles; [apply is_replica| |].
Qed.
Lemma play_reachable l : reachable (H := h) (play l).
Proof.
  unfold play. generalize (initially (H := h)). generalize (@empty nat value three).
  induction l as [|a l IH]; auto. intros w Hw. apply IH. destruct a as [i q|i c prev|i|i j|i j]; cbn [act].
  - destruct (memc _ _) eqn:M; auto. apply give_reachable; [|now left]. apply (later w), issues; auto.
    intros X. apply memc_spec in X. congruence.
  - apply give_reachable; [|now left]. now apply (later w), asks.
  - now apply give_reachable.
  - destruct (find _ _) as [[k x]|] eqn:E; auto. apply find_some in E as [E _]. now apply give_reachable.
  - pose proof (give_reachable w i (GossipTimer j) Hw I) as Hu.
    destruct (outputs _) as [|[| | |g| |] k] eqn:T; auto.
    apply give_reachable; auto. exists g. rewrite T. split; [now left|]. unfold part. auto using incl_refl.
Qed.
Lemma play_safe l : claim_of h -> safe (H := h) (play l).
Proof. intros C. apply C, play_reachable. Qed.
End Scripts.

(** Replica [i] starts a view, and fills a position with the vote of [j]. *)
Definition vote (i j : nat) : list action := [Says i j; Says j i; Says i j; Says j i].
Definition everyone_gossips : list action :=
  [Gossips 0 1; Gossips 0 2; Gossips 1 0; Gossips 1 2; Gossips 2 0; Gossips 2 1].
Definition ann : request := mkreq (1, 1) 0 [] 11.
Definition bob : request := mkreq (2, 1) 0 [] 12.

(** ** The claim is about runs in which something happens
    Replica 0 gives the lock to Ann. Replica 2 knows nothing of it, and starts a view for Bob, who is
    declined. Ann then sends a causal update that depends on her lock and acknowledges it. She reads at
    replica 1, where her query waits for gossip. *)
Definition story : list action :=
  Sends 0 ann :: vote 0 1 ++ Sends 2 bob :: vote 2 1 ++ [Gossips 2 1; TimesOut 2; Says 2 1; Says 1 2] ++
  [Sends 0 (mkreq (1, 2) 2 [0; 0; 0; 1] 7); Asks 1 (1, 3) [1; 0; 0; 1]] ++
  everyone_gossips ++ everyone_gossips ++ everyone_gossips.

(** All replicas end with one value and an empty log, and have forgotten Ann's first request. *)
Example mixed_run_exists : exists w : world, reachable w /\
  map (fun i => (val (data w i), pend (data w i) ++ done (data w i), memc (1, 1) (map fst (exec (data w i)))))
    [0; 1; 2] = repeat ((7, [11; 10]), [], false) 3 /\
  filter (fun o => match o with OReply _ _ | OAnswer _ _ _ => true | _ => false end) (outputs w) =
    [OAnswer (1, 3) (7, [11]) [1; 0; 0; 1]; OReply (1, 2) [1; 0; 0; 1]; OReply (2, 1) [0; 0; 0; 2];
     OReply (1, 1) [0; 0; 0; 1]].
Proof. exists (play protocol story). split; [apply play_reachable|]. vm_compute. auto. Qed.

(** With the limit 0, the leader lets Bob's update wait. It proposes when it handles a duplicate with room. *)
Example lingering_leader_resumes :
  let leads := issue (play protocol (Sends 0 ann :: vote 0 1 ++ [Says 0 1])) bob in
  let lingers := after (mksettings config 0) leads 0 (Update bob) in
  let resumes := fold_left (act protocol) [Says 0 1; Says 1 0] (after config lingers 0 (Update bob)) in
  consensus_messages lingers = consensus_messages leads /\ map fst (wanted (node lingers 0)) = [q_cid bob] /\
  map r_cid (history resumes 0) = [q_cid ann; q_cid bob].
Proof. vm_compute. auto. Qed.

(** ** Consequences of the claim for the lock *)
Definition causal_ops (h : list urec) : list nat := map r_op (filter (fun r => negb (r_org r =? 3)) h).
Lemma lock_result {H : handlers} (w : world) h : safe w -> (forall r, In r h -> recorded w r) -> forall ex v,
  result ex v h = (Nat.max (fst v) (list_max (causal_ops h)), snd v ++ map r_op (forced h)).
Proof.
  intros Safe. induction h as [|r h IH]; intros S ex [n l]; [simpl; now rewrite Nat.max_0_r, app_nil_r|].
  assert (E : (10 <=? r_op r) = (r_org r =? 3)).
  { destruct (safe_record w Safe r) as (q & _ & _ & X); [apply S; now left|].
    destruct (is_forced (q_op q)) eqn:Fq.
    2:{ destruct X as (N & _ & <-). now rewrite (proj2 (Nat.eqb_neq (r_org r) 3) N). }
    destruct X as (-> & _ & v & _ & e & _ & -> & _). cbn [decide lock]. now destruct (snd v ++ _). }
  cbn [result]. change (existsb _ ex) with (memc (r_cid r) ex). rewrite !IH by auto using in_cons.
  unfold causal_ops, forced. cbn [apply also three SEQ lock filter]. unfold run_op. rewrite E.
  destruct (memc (r_cid r) ex), (r_org r =? 3); simpl; rewrite <- ?app_assoc; f_equal; lia.
Qed.

(** The requests for the lock that were granted, according to the value of replica [i]. *)
Definition holders (w : world) (i : nat) : list nat := remove Nat.eq_dec 10 (snd (val (data w i))).

(** Only the first position can get the lock. *)
Lemma first_holds {H : handlers} (w : world) i : safe w -> replica i ->
  holders w i = remove Nat.eq_dec 10 (map r_op (firstn 1 (forced (history w i)))).
Proof.
  intros Safe Hi. assert (V : forall h v t, explains w h v t -> snd v = map r_op (forced h)).
  { intros h v t (-> & _ & M). rewrite (lock_result w); auto. now intros r []%M. }
  unfold holders. rewrite (V _ _ _ (safe_value w Safe i Hi)).
  destruct (forced (history w i)) as [|first l] eqn:E; auto. cbn [map firstn remove].
  destruct (remove _ _ (map r_op l)) as [|o k] eqn:R; auto.
  destruct (in_remove Nat.eq_dec (map r_op l) o 10) as [(r & <- & Hr)%in_map_iff []]; [rewrite R; now left|].
  assert (In r (forced (history w i))) as [Hh O%Nat.eqb_eq]%filter_In by (rewrite E; now right).
  destruct (safe_record w Safe r) as (q & _ & _ & X); [exists i; unfold has; auto|].
  destruct (is_forced (q_op q)); [|tauto]. destruct X as (_ & h & v & t & e & Ev%V & -> & _ & _ & Before).
  apply in_split in Hr as (l1 & l2 & ->). cbn [decide lock].
  now rewrite Ev, <- map_app, <- (Before i (first :: l1) l2 Hi E).
Qed.

(** With any handlers that satisfy the claim: if one replica shows a holder, no replica shows a second one. *)
Theorem lock_has_one_holder (H : handlers) (w : world) i j o : claim_of H -> reachable w ->
  replica i -> replica j -> In o (holders w i) -> holders w j = [] \/ holders w j = [o].
Proof.
  intros C Safe%(safety C) Hi Hj. rewrite !first_holds by assumption.
  destruct (safe_order w Safe i j Hi Hj) as (l & E).
  destruct (forced (history w i)) as [|a k], (forced (history w j)) as [|b m]; auto; [easy|].
  replace b with a by now destruct E as [[=]|[=]]. cbn [firstn map remove].
  destruct (Nat.eq_dec _ _); auto. intros [->|[]]. auto.
Qed.

(** The service is lawful, although its forced updates do not commute. *)
Example lock_is_lawful (w : world) : reachable w -> lawful w.
Proof.
  intros Hw h1 h2 Sw Same _ _ Fo. pose proof (fun h => lock_result w h (safety lock_claim w Hw)) as R.
  assert (M : forall a b, incl a b -> list_max (causal_ops a) <= list_max (causal_ops b)).
  { intros a b S. apply list_max_le, (incl_Forall (l1 := causal_ops b)); [|now apply list_max_le].
    apply incl_map. intros r. rewrite !filter_In. intros []. auto. }
  rewrite !R, Fo; [|intros r Hr; now apply Sw, Same|exact Sw]. do 2 f_equal.
  apply Nat.le_antisymm; apply M; intros r; apply Same.
Qed.

(** ** Broken handlers *)
(** The protocol, followed by a further change of the causal part. *)
Definition followed_by (f : work -> work) : handlers := fun C m x => with_base f (protocol C m x).

(** They do nothing. *)
Theorem inaction_refuted : ~ claim_of (fun _ m _ => begin m).
Proof.
  intros C.
  destruct (safe_query _ (play_safe _ [] C) 0 full (0, 0) []) as (v & t & []); [now apply is_replica|].
  exact (vle_nil 4 _).
Qed.

(** The protocol with another handler for causal updates, or for queries. *)
Definition with_update (f : cfg -> mgr -> request -> work) : handlers := fun C m x => match x with
  | Update q => if is_forced (q_op q) then protocol C m x else on_causal (fun m => f C m q) m
  | _ => protocol C m x
  end.
Definition with_query (f : cfg -> mgr -> cid -> vec -> work) : handlers := fun C m x => match x with
  | Query c prev => on_causal (fun m => f C m c prev) m
  | _ => protocol C m x
  end.
Definition raise : request := mkreq (1, 1) 0 [] 7.

(** Availability: they ignore each update that would have to wait, instead of recording or refusing it. *)
Definition ignores_blocked : handlers :=
  with_update (fun C m q => if vleb nR (q_prev q) (vts (core m)) then on_update C m q else start m).
Theorem silence_refuted : ~ claim_of ignores_blocked.
Proof.
  intros C. destruct (safe_update_response _ (play_safe _ [] C) 0 full (mkreq (1, 1) 0 [0; 1] 7)) as [[t []]|[why []]];
    [now apply is_replica|easy|now intros (q & [] & _)].
Qed.

(** Refusals: they refuse each new update as if too many waited. *)
Definition refuses_all : handlers := with_update (fun C m q =>
  if known (core m) (q_cid q) then on_update C m q else emit (ORefuse (q_cid q) Overloaded) (start m)).
Theorem refusal_refuted : ~ claim_of refuses_all.
Proof.
  intros C. destruct (safe_refusal _ (play_safe _ [] C) 0 full (Update raise) (1, 1) Overloaded) as (_ & _ & [] & _);
    [now apply is_replica|now left|exact (vle_nil 4 _)].
Qed.

(** Refusals: they refuse each forced update as if too many waited for a position. *)
Definition refuses_forced : handlers := fun C m x => match x with
  | Update q => if is_forced (q_op q) then with_base (emit (ORefuse (q_cid q) Overloaded)) (begin m) else protocol C m x
  | _ => protocol C m x
  end.
Theorem forced_refusal_refuted : ~ claim_of refuses_forced.
Proof.
  intros C. destruct (safe_refusal _ (play_safe _ [] C) 0 full (Update ann) (1, 1) Overloaded) as (_ & _ & _ & Full);
    [now apply is_replica|now left|inversion Full].
Qed.

(** Refusals: they refuse each query that would have to wait. *)
Definition never_waits : handlers := with_query (fun _ m c prev =>
  match answer c prev (start m) with Some w => w | None => emit (ORefuse c Overloaded) (start m) end).
Theorem query_refusal_refuted : ~ claim_of never_waits.
Proof.
  intros C. destruct (safe_refusal _ (play_safe _ [] C) 1 full (Query (1, 1) [1]) (1, 1) Overloaded)
    as (_ & _ & _ & Full); [now apply is_replica|now left|inversion Full].
Qed.

(** Availability: they drop each query that would have to wait. *)
Definition drops_queries : handlers :=
  with_query (fun _ m c prev => match answer c prev (start m) with Some w => w | None => start m end).
Theorem dropped_query_refuted : ~ claim_of drops_queries.
Proof.
  intros C. destruct (safe_query_response _ (play_safe _ [] C) 1 full (1, 1) [1]) as [(v & t & [])|[(why & [])|[]]].
  now apply is_replica.
Qed.

(** Handlers are wrong if, after [raise], they do not respond to an update [q] whose client still waits. *)
Lemma no_response h q : is_forced (q_op q) = false -> output (H := h) full (play h [Sends 0 raise]) 0 (Update q) = [] ->
  ~ claim_of h.
Proof.
  intros Causal Silent C. generalize (safe_update_response _ (play_safe h [Sends 0 raise] C) 0 full q).
  rewrite Silent. intros [[t []]|[why []]]; [now apply is_replica|exact Causal|].
  now intros (p & [<-|[]] & _ & Acknowledged).
Qed.

(** Availability: they reply to an update only once, so a client whose reply was lost waits forever. *)
Definition replies_once : handlers :=
  with_update (fun C m q => if known (core m) (q_cid q) then start m else on_update C m q).
Theorem lost_reply_refuted : ~ claim_of replies_once.
Proof. apply (no_response _ raise); now vm_compute. Qed.

(** Availability: they record each update as if it acknowledged 1,000 later ones, which are then ignored. *)
Definition acknowledges_more : handlers :=
  with_update (fun C m q => on_update C m (mkreq (q_cid q) (q_ack q + 1000) (q_prev q) (q_op q))).
Theorem acknowledgement_refuted : ~ claim_of acknowledges_more.
Proof. apply (no_response _ (mkreq (1, 2) 0 [] 8)); now vm_compute. Qed.

(** Queries: they forget the waiting queries when gossip arrives. *)
Definition forgets_queries : handlers := fun C m x => match x with
  | Gossip _ => with_base (fun b => with_ctl [] (owed (now b)) (unsent (now b)) b) (protocol C m x)
  | _ => protocol C m x
  end.
Theorem forgetting_refuted : ~ claim_of forgets_queries.
Proof.
  intros C. pose proof (play_safe forgets_queries [Asks 1 (2, 1) [0; 0; 1]; Sends 0 raise; Gossips 0 2] C) as Safe.
  generalize (fun Waits => proj2 (safe_waiting _ Safe 1 (2, 1) [0; 0; 1] (is_replica 1 eq_refl) Waits)
    full (Gossip (mkgsp 0 1 [] [] false false [])) eq_refl).
  clear. vm_compute. intros [[=]|[[p [=]]|[[]|(v & t & [])]]]; [now left|].
  eexists. split; [now left|]. now split; [|split].
Qed.

(** One order: each replica takes its own vote for a quorum. *)
Definition votes_alone : handlers := fun C m =>
  let others := remove Nat.eq_dec (me (core (causal m))) [0; 1; 2; 3] in
  protocol (mksettings (mkcfg [] 0 false false 1 1 0 others None) (batch_max C)) m.
Theorem minority_refuted : ~ claim_of votes_alone.
Proof.
  intros C. destruct (safe_order _ (play_safe _ [Sends 0 ann; Sends 1 bob] C) 0 1) as (l & E);
    try now apply is_replica.
  revert E. vm_compute. now intros [|].
Qed.

(** One order: a new leader ignores the proposals that its acceptors have accepted. *)
Definition ignores_accepted : handlers := fun C m x =>
  protocol C m match x with ConsensusMessage j (Joined v _) => ConsensusMessage j (Joined v None) | _ => x end.
Theorem lost_proposal_refuted : ~ claim_of ignores_accepted.
Proof.
  intros C. destruct (safe_order _ (play_safe _ (Sends 0 ann :: vote 0 1 ++ Sends 2 bob :: vote 2 1) C) 0 2)
    as (l & E); try now apply is_replica.
  revert E. vm_compute. now intros [|].
Qed.

(** Decisions: the leader uses [f] in place of [decide], and both Ann and Bob get the lock. *)
Definition decides_with (f : value -> list nat -> nat -> nat) : handlers :=
  protocol (F := {| SEQ := SEQ; is_forced := is_forced; decide := f |}).
Lemma two_holders h l : holders (play h l) 0 = [11; 12] -> ~ claim_of h.
Proof.
  intros E C. pose proof (is_replica 0 eq_refl) as R.
  generalize (lock_has_one_holder h _ 0 0 11 C (play_reachable h l) R R). rewrite E. intros [|]; now try left.
Qed.

(** The leader ignores the earlier decisions of the same proposal. *)
Theorem ignored_decisions_refuted : ~ claim_of (decides_with (fun v _ => decide v [])).
Proof. apply (two_holders _ (Sends 0 ann :: Sends 0 bob :: vote 0 1)). now vm_compute. Qed.

(** The leader decides on a stale value, which lacks the earlier proposals. *)
Theorem stale_value_refuted : ~ claim_of (decides_with (fun _ => decide v0)).
Proof.
  apply (two_holders _ (Sends 0 ann :: vote 0 1 ++ [Says 0 1; Sends 0 bob; Says 0 1; Says 1 0])).
  now vm_compute.
Qed.

(** Sessions: a forced update gets a position before its dependencies. Here, Ann's lock overtakes her own
    causal update, which only replica 2 has. *)
Definition ignores_dependencies : handlers := fun C m x => protocol C m match x with
  | Update q => if is_forced (q_op q) then Update (mkreq (q_cid q) (q_ack q) [] (q_op q)) else x
  | _ => x
  end.
Theorem overtaking_refuted : ~ claim_of ignores_dependencies.
Proof.
  intros C. set (q := mkreq (1, 2) 0 [0; 0; 1; 0] 11).
  refine (safe_session _ (play_safe _ (Sends 2 (mkreq (1, 1) 0 [] 7) :: Sends 0 q :: vote 0 1) C)
    (IsAcknowledged (1, 1) [0; 0; 1; 0]) (Writes q) (mkrec 2 [0; 0; 1; 0] (1, 1) 0 [] 7) _ _ (vle_refl _ _) _
    (vle_refl _ _) 0 [] (mkrec 3 [0; 0; 0; 1] (1, 2) 0 [0; 0; 0; 0] 11) [] (is_replica 0 eq_refl) _ eq_refl).
  3: exists 2; split; [now apply is_replica|].
  all: vm_compute; auto.
Qed.

(** Garbage collection: a replica discards a forced record as soon as it is chosen. *)
Definition first_record : urec := mkrec 3 [0; 0; 0; 1] (1, 1) 0 [0; 0; 0; 0] 11.
Definition discards_chosen : handlers :=
  followed_by (fun b => do_commit (CDiscard [0; 0; 0; held 3 (core_of b)]) b).
Theorem early_discard_refuted : ~ claim_of discards_chosen.
Proof.
  intros C. generalize (safe_log _ (play_safe _ (Sends 0 ann :: vote 0 1) C) 0 2 first_record
    (is_replica 0 eq_refl) (is_replica 2 eq_refl)).
  vm_compute. intros X. destruct X; auto.
Qed.

(** Garbage collection: a replica forgets a forced update that the others would still order. *)
Definition forgets_requests : handlers := followed_by (fun b => let a := core_of b in
  with_core (mkrm (me a) (rts a) (vts a) (pend a) (done a) [] (val a) (fin a) (gone a) (tbl a)) b).
Theorem early_forgetting_refuted : ~ claim_of forgets_requests.
Proof.
  intros C. destruct (safe_table _ (play_safe _ (Sends 0 ann :: vote 0 1) C) 0 first_record) as [_ X];
    [now apply is_replica|vm_compute; auto..|].
  generalize (f_equal (fun m => length (wanted m)) (X 2 full ann ltac:(split; simpl; lia) eq_refl)).
  now vm_compute.
Qed.

(** Queries: a chosen update does not release the queries that wait for it. *)
Definition keeps_queries : handlers := fun C m x => match x with
  | ConsensusMessage _ _ =>
      with_base (fun b => with_ctl (waiting (causal m)) (owed (now b)) (unsent (now b)) b) (protocol C m x)
  | _ => protocol C m x
  end.
Theorem blocked_query_refuted : ~ claim_of keeps_queries.
Proof.
  intros C. destruct (safe_waiting _ (play_safe _ (Asks 0 (2, 1) [0; 0; 0; 1] :: Sends 0 ann :: vote 0 1) C) 0
    (2, 1) [0; 0; 0; 1]) as [[] _]; [now apply is_replica|vm_compute; auto|].
  apply <- within_iff. now vm_compute.
Qed.

(** Fair runs: the timer sends only a pull. Convergence holds, but only because no run is fair. *)
Definition with_timer (f : nat -> work -> work) : handlers := fun C m x =>
  match x with GossipTimer j => with_base (f j) (begin m) | _ => protocol C m x end.
Theorem unfairness_refuted : ~ claim_of (with_timer (fun j => emit (OPull j []))).
Proof.
  intros C. destruct (fair_runs C empty initially) as (run & _ & _ & _ & Fair & _).
  destruct (Fair 0 1 0) as (t & D & _ & _ & _ & _ & [X|(g & _ & _ & _ & [X|[]] & _)]); try easy;
    split; unfold nM; simpl; lia.
Qed.

(** Convergence: the timer sends nothing, so replica 2 never hears of the lock. *)
Definition mute : handlers := with_timer (fun _ b => b).
Fixpoint only_timers (w : world) (t : nat) : world := match t with
  | 0 => w
  | S t => after (H := mute) full (only_timers w t) (t mod 3) (GossipTimer ((t / 3) mod 3))
  end.
Lemma timers_change_nothing w t i :
  data (only_timers w t) i = data w i /\ history (only_timers w t) i = history w i.
Proof.
  induction t as [|t [A B]]; auto. unfold data. cbn [only_timers after node history].
  destruct (Nat.eqb_spec i (t mod 3)) as [<-|]; auto. split; auto. rewrite <- B. apply app_nil_r.
Qed.
Theorem divergence_refuted : ~ claim_of mute.
Proof.
  intros C. destruct (convergence C (only_timers (play mute (Sends 0 ann :: vote 0 1))) 0) as (t & X).
  - split; [apply play_reachable|]. intros t. left. apply handles; try easy.
    now apply replica_iff, Nat.mod_upper_bound.
  - intros i j t [Wi Ni] Hj _. apply replica_iff in Hj. simpl in Wi, Ni. exists (i + (j + t * 3) * 3), full.
    splits; [lia|easy|apply in_seq; unfold nM; simpl; lia| |now left]. cbn [only_timers].
    now rewrite Nat.mod_add, Nat.div_add, (Nat.div_small i), Nat.add_0_l, Nat.mod_add, !Nat.mod_small by lia.
  - intros t r _ (i & Hi & H). exists i. split; auto. unfold has in *.
    now rewrite (proj1 (timers_change_nothing _ t i)), (proj2 (timers_change_nothing _ t i)) in H.
  - destruct (X t (le_n t) 0 (is_replica 0 eq_refl)) as [L _]. specialize (L 2 (is_replica 2 eq_refl)).
    rewrite !(fun w i => proj1 (timers_change_nothing w t i)) in L. apply -> within_iff in L. revert L.
    now vm_compute.
Qed.

(** Consensus: forced updates are dropped. Nothing wrong is ever applied, because nothing is. *)
Definition drops_forced : handlers := fun C m x =>
  match x with Update q => if is_forced (q_op q) then begin m else protocol C m x | _ => protocol C m x end.
Definition untouched (m : @orderer nat value) : Prop :=
  passive m /\ rts (core (causal m)) = [] /\ forall j, is_owed (causal m) j = false.
Lemma stays_silent (w w' : world) : leads_to (H := drops_forced) w w' -> issued w = [ann] -> asked w = [] ->
  outputs w = [] -> consensus_messages w = [] -> (forall i, untouched (node w i)) -> outputs w' = [].
Proof.
  induction 1 as [|w i C x w' _ _ Hx _ IH]; auto. intros Is As To Vo U.
  enough (X : let u := drops_forced C (node w i) x in sent (base u) = [] /\ notes u = [] /\
    untouched (next_state u)).
  { destruct X as (A & B & D).
    apply IH; auto; cbn [after outputs consensus_messages node]; unfold react; rewrite ?A, ?B; auto.
    intros k. now destruct (k =? i). }
  destruct (U i) as (((Ro & W & O) & A) & R & Ow). pose proof (U i) as Ui.
  assert (L : forall t, vleb nR (rts (core (causal (node w i)))) t = true) by (intros t; now rewrite R).
  destruct x; cbn [arrives] in Hx; rewrite ?Is, ?As, ?To, ?Vo in Hx; try easy; unfold drops_forced, protocol;
    cbn [handle].
  - now destruct Hx as [<-|[]].
  - now destruct Hx as (? & [] & _).
  - unfold on_causal, on_pull. now rewrite L.
  - unfold on_causal, on_gossip_timer, has_reason, own_reason. now rewrite Ow, L, andb_false_r.
  - unfold on_order_timer. cbn [begin seat_ wanted_]. now rewrite Ro, A, W.
  - repeat split; auto. now intros [|[|[|[|[|j]]]]].
Qed.
Theorem dead_end_refuted : ~ claim_of drops_forced.
Proof.
  intros C. destruct (no_dead_end C (issue empty ann) 0 ann) as (w & t & L & T); try easy.
  - apply (later empty); [constructor|now apply (issues empty)].
  - split; simpl; lia.
  - now left.
  - now intros (q & [<-|[]] & _ & X).
  - rewrite (stays_silent _ _ L) in T; auto. intros i. repeat split. now intros [].
Qed.
