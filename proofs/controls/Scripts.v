(** An example service, and a language of scripts for the example run and the negative controls.

    [play] runs a script with any handlers, and its result is always a possible world ([play_reachable]). The last
    section has symptoms: tests on that world which Coq can compute, and which refute the claim for these handlers. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim.

(** ** The service

    A lock without release, and a counter of all applied updates, which shows if one is applied twice. [Count] is the
    only causal operation. The leader turns [Acquire] into [Declined] if the lock is taken. *)
Inductive operation := Count | Acquire (who : nat) | Declined | Tick | Fence.
Record tally := mktally { counter : nat; holders : list nat }.
Definition granted (o : operation) : list nat := match o with Acquire who => [who] | _ => [] end.

Definition sized (entries records : nat) : Params operation tally := {|
  members_max := entries;
  log_max := records;
  apply := fun _ o _ _ v => mktally (S (counter v)) (holders v ++ granted o);
  merge_duplicate := fun _ _ _ _ v => v;
  initial_value := mktally 0 [] |}.
Global Instance service : Params operation tally := sized 3 19.
Global Instance lock : Forcing operation tally := {
  is_forced := fun o => match o with Count => false | _ => true end;
  decide := fun v earlier o => match holders v ++ flat_map granted earlier with [] => o | _ => Declined end;
  tick := fun _ _ => Some Tick;
  fence := Some Fence }.

Notation world := (@world operation tally).
Notation handlers := (@handlers operation tally).
Notation node := (@node operation tally).
Notation work := (@work operation tally).
Notation input := (@input operation tally).
Notation output := (@output operation tally).
Notation update := (@update operation).
Notation record := (@record operation).
Definition claim_of {P : Params operation tally} (h : handlers) : Prop := claim (H := h).

(** Ann and Bob ask for the lock. Carol counts twice, and her second update acknowledges the first. *)
Definition ann : update := mkupdate (mkid 1 0 1) 0 [] (Acquire 1).
Definition bob : update := mkupdate (mkid 2 0 1) 0 [] (Acquire 2).
Definition one : update := mkupdate (mkid 3 0 1) 0 [] Count.
Definition two : update := mkupdate (mkid 3 0 2) 2 [] Count.

(** Scripts can use the first two owners of three entries, and the first owner of a fourth one. *)
Definition rm0 : name := (0, 0).
Definition rm1 : name := (1, 0).
Definition rm2 : name := (2, 0).
Definition rm3 : name := (3, 0).
Definition rm0_1 : name := (0, 1).
Definition rm2_1 : name := (2, 1).
Definition names : list name := [rm0; rm1; rm2; rm3; rm0_1; (1, 1); rm2_1].
Definition is_among (l : list name) (i : name) : bool := existsb (fun j => (fst i =? fst j) && (snd i =? snd j)) l.

(** The settings let two forced updates share a proposal. *)
Definition usual : settings := mksettings [0; 1; 2] 0 true true 4 2 2 (fun _ wanted => wanted).

(** ** Scripts *)

(** The messages that a script can deliver again. A poll reply is first gossip, and then a reason for a promotion.
    A header is a fragment of gossip without records. *)
Inductive message := ItsGossip | ItsHeader | ItsPollReply | ItsPromotion | ItsSnapshot | ItsForward.

Inductive step :=
| Sends (i : name) (u : update)                  (* a client sends an update to [i], or retries it *)
| Asks (i : name) (c : request_id) (prev : vec)
| Does (i : name) (x : input)                    (* an input that can occur at any time *)
| Submits (i : name) (a : action)
| Renews (i : name)                              (* [i] asks for a renewal that ends the period *)
| Says (i j : name)                              (* the oldest consensus message in flight from [i] reaches [j] *)
| Talk (l : list name)                           (* these replicas exchange consensus messages until none is left *)
| Loses                                          (* all consensus messages in flight are lost *)
| Receives (j i : name) (m : message)            (* the last such message of [i] reaches [j] *)
| Gossips (i j : name)
| Polls (j i : name)                             (* [j] polls [i], and starts as a member if it may *)
| Copies (j i : name).                           (* [j] installs a new snapshot of [i] *)

(** A world, the outputs in flight, and each input so far with the state that it met. *)
Record stage := mkstage { now :> world; in_flight : list (name * output); trace : list (node * input) }.

Definition is_request (a : step) : bool := match a with Sends _ _ | Asks _ _ _ => true | _ => false end.
Definition is_free (x : input) : bool :=
  match x with
  | Update _ | Query _ _ | Gossip _ | Consensus _ _ | Poll _ _ (_ :: _) | Install _ | Promote _ => false
  | _ => true
  end.
Definition as_input (j : name) (m : message) (x : name * output) : option input :=
  match m, snd x with
  | ItsGossip, SendGossip to g => if to =? fst j then Some (Gossip g) else None
  | ItsHeader, SendGossip _ g => Some (Gossip (mkgossip (g_sender g) (g_epoch g) (g_config g) [] [] [] false false []))
  | ItsPollReply, SendPollReply g => Some (Gossip g)
  | ItsPromotion, SendPollReply g => Some (Promote g)
  | ItsSnapshot, SendSnapshot d => Some (Install d)
  | ItsForward, SendConsensus _ (Forward u) => Some (Consensus (fst (fst x)) (Forward u))
  | _, _ => None
  end.
Definition route (receivers : list name) (x : name * output) : option (name * input) :=
  match snd x with
  | SendConsensus to m => option_map (fun j => (j, Consensus (fst (fst x)) m)) (find (fun j => fst j =? to) receivers)
  | _ => None
  end.

(** Takes the first output of one of the [senders] for which [f] has a result. Returns that, and the other outputs. *)
Fixpoint take_first {A} (senders : list name) (f : name * output -> option A) (l : list (name * output)) :=
  match l with
  | [] => None
  | x :: l =>
      match (if is_among senders (fst x) then f x else None) with
      | Some y => Some (y, l)
      | None => option_map (fun p => (fst p, x :: snd p)) (take_first senders f l)
      end
  end.

Lemma take_first_spec {A} senders f l : forall (y : A) rest, take_first senders f l = Some (y, rest) ->
  incl rest l /\ exists x, In x l /\ f x = Some y.
Proof.
  induction l as [|x l IH]; cbn [take_first]; [easy|]. intros y rest.
  destruct (if is_among senders (fst x) then f x else None) eqn:E.
  - intros [= -> ->]. split; [apply incl_tl, incl_refl|]. exists x. split; [now left|now destruct (is_among _ _)].
  - destruct (take_first senders f l) as [[z k]|]; [|easy]. intros [= <- <-].
    destruct (IH _ _ eq_refl) as (Rest & x' & ? & ?). split; [|exists x'; cbn; auto].
    intros a [->|Ha]; cbn; auto.
Qed.

Lemma same_id_eq a b : same_id a b = true <-> a = b.
Proof.
  destruct a, b. unfold same_id. cbn. rewrite !andb_true_iff, !Nat.eqb_eq.
  split; [intros [[]]; congruence|now intros [=]].
Qed.

Lemma is_among_in l i : is_among l i = true -> In i l.
Proof.
  intros (j & Hj & [A%Nat.eqb_eq B%Nat.eqb_eq]%andb_prop)%existsb_exists. destruct i, j. cbn in *. now subst.
Qed.

Definition issue (w : world) (u : update) : world := mkworld (nodes w) (u :: issued w) (asked w) (outputs w).

Section Play.
Context {P : Params operation tally} (h : handlers) (founders : nat).

Definition give (i : name) (x : input) (s : stage) : stage :=
  if negb (is_among names i) then s else
  mkstage (after (H := h) usual s i x) (in_flight s ++ map (pair i) (sent (h usual (nodes s i) x)))
    ((nodes s i, x) :: trace s).
Definition pass (senders receivers : list name) (s : stage) : stage :=
  match take_first senders (route receivers) (in_flight s) with
  | Some (j, x, rest) => give j x (mkstage s rest (trace s))
  | None => s
  end.
Definition receive (j i : name) (m : message) (s : stage) : stage :=
  match take_first [i] (as_input j m) (outputs s) with Some (x, _) => give j x s | None => s end.

Definition act (s : stage) (a : step) : stage :=
  let submit i a := give i (Submit (mkcommand (changes (config (nodes s i))) a)) s in
  match a with
  | Sends i u =>
      match find (fun old => same_id (u_id old) (u_id u)) (issued s) with
      | Some old => give i (Update old) s
      | None =>
          if client (u_id u) =? leader_client then s
          else give i (Update u) (mkstage (issue s u) (in_flight s) (trace s))
      end
  | Asks i c prev =>
      let w := mkworld (nodes s) (issued s) ((c, prev) :: asked s) (outputs s) in
      give i (Query c prev) (mkstage w (in_flight s) (trace s))
  | Does i x => if is_free x then give i x s else s
  | Submits i a => submit i a
  | Renews i => submit i (Renew (epoch (config (nodes s i))) true)
  | Says i j => pass [i] [j] s
  | Talk l => Nat.iter 50 (pass l l) s
  | Loses => mkstage s [] (trace s)
  | Receives j i m => receive j i m s
  | Gossips i j => receive j i ItsGossip (give i (GossipTimer (fst j)) s)
  | Polls j i =>
      let poll := Poll (replica_ts (nodes s j)) (epoch (config (nodes s j))) [] in
      receive j i ItsPromotion (receive j i ItsPollReply (give i poll s))
  | Copies j i => receive j i ItsSnapshot (give i TakeSnapshot s)
  end.
Definition play (script : list step) : stage := fold_left act script (mkstage (new_cluster founders) [] []).

(** ** Each script yields a possible world *)

(** Apart from the requests of clients, a script only gives replicas inputs that can arrive. So it keeps each property
    [Q] that such inputs keep. *)
Section Keeps.
Variable Q : world -> Prop.
Hypothesis Kept : forall w i x, Q w -> is_among names i = true -> arrives w i x -> Q (after (H := h) usual w i x).
Definition satisfies (s : stage) : Prop := Q s /\ incl (in_flight s) (outputs s).

Lemma give_keeps i x (s : stage) : satisfies s -> arrives s i x -> satisfies (give i x s).
Proof using Kept.
  intros [Holds Sent] Arrives. unfold give. destruct (is_among names i) eqn:Named; [|now split].
  split; [now apply Kept|]. apply incl_app; [now apply incl_appr|apply incl_appl, incl_refl].
Qed.

Lemma pass_keeps senders receivers s : satisfies s -> satisfies (pass senders receivers s).
Proof using Kept.
  intros Hs. unfold pass. destruct (take_first _ _ _) as [[[j x] rest]|] eqn:E; auto.
  destruct Hs as [Holds Sent]. apply take_first_spec in E as (Rest & [i o] & Ho & E).
  apply give_keeps; [split; eauto using incl_tran|].
  destruct o; try discriminate. cbn in E. destruct (find _ _); [|easy]. injection E as _ <-. cbn. eauto.
Qed.

Lemma receive_keeps j i m s : satisfies s -> satisfies (receive j i m s).
Proof using Kept.
  intros Hs. unfold receive. destruct (take_first _ _ _) as [[x rest]|] eqn:E; auto.
  apply take_first_spec in E as (_ & [k o] & Ho & E). apply give_keeps; auto.
  assert (Whole : forall g : @gossip operation, is_fragment g g) by (unfold is_fragment; auto 8 using incl_refl).
  destruct m, o as [| | |to g| |to []| | |]; try discriminate; cbn in E; try destruct (to =? fst j); try discriminate;
    injection E as <-; cbn; unfold was_sent; eauto 6.
  all: exists g; split; [now repeat split|eauto].
Qed.

Lemma act_keeps s a : is_request a = false -> satisfies s -> satisfies (act s a).
Proof using Kept.
  intros Internal Hs.
  destruct a; try discriminate; cbn [act]; repeat apply receive_keeps; try (now apply give_keeps);
    auto using pass_keeps.
  - destruct (is_free x) eqn:E; auto. apply give_keeps; auto. now destruct x as [| | | | | | | | | | |? ? []| | | |].
  - generalize 50. intros n. induction n; [exact Hs|now apply pass_keeps].
  - now split; [apply Hs|].
Qed.
End Keeps.

Definition is_possible (w : world) : Prop :=
  reachable (H := h) w /\ forall j, is_among names j = false -> nodes w j = new_node founders j.

Lemma after_possible w i x : is_possible w -> is_among names i = true -> arrives w i x ->
  is_possible (after (H := h) usual w i x).
Proof.
  intros [Reached Idle] Named Arrives. split; [now apply (later w), handles|].
  intros j Hj. cbn [after nodes]. destruct (_ && _) eqn:E; auto.
  apply andb_prop in E as [A%Nat.eqb_eq B%Nat.eqb_eq]. unfold is_among in *. rewrite A, B in Hj. congruence.
Qed.

Lemma act_possible s a : satisfies is_possible s -> satisfies is_possible (act s a).
Proof.
  intros Hs. pose proof Hs as [[Reached Idle] Sent]. pose proof (give_keeps _ after_possible) as Give.
  destruct a; try (now apply (act_keeps _ after_possible)); cbn [act].
  - destruct (find _ _) eqn:E; [apply find_some in E; now apply Give|].
    destruct (Nat.eqb_spec (client (u_id u)) leader_client); auto. apply Give; [|now left].
    repeat split; auto. apply (later s), issues; auto.
    intros (old & Same%same_id_eq & Old%(find_none _ _ E))%in_map_iff. congruence.
  - apply Give; [|now left]. repeat split; auto. now apply (later s), asks.
Qed.

Lemma play_possible script : satisfies is_possible (play script).
Proof.
  induction script as [|a l IH] using rev_ind; [now repeat split; [constructor|]|].
  unfold play. rewrite fold_left_app. now apply act_possible.
Qed.
Theorem play_reachable script : reachable (H := h) (play script).
Proof. apply play_possible. Qed.
Lemma play_safe script : claim_of h -> safe (H := h) (play script).
Proof. intros C. apply C, play_reachable. Qed.

(** ** Symptoms *)

(** The configurations of all replicas. rm4 stands for those that scripts cannot use. *)
Definition configurations (w : world) : list configuration := map (fun j => config (nodes w j)) ((4, 0) :: names).
Definition is_member (w : world) (i : name) : bool := started (nodes w i) &&
  forallb (fun g => implb (epoch (config (nodes w i)) <=? epoch g) (is_listed g i)) (configurations w).
Definition is_closing (w : world) : bool :=
  existsb (fun g => (0 <? length (unclosed g)) && forallb (fun g' => epoch g' <=? epoch g) (configurations w))
    (configurations w).
Definition gaps_of (w : world) : list gap := flat_map (fun j => gaps (nodes w j)) names.
Definition records_at (w : world) (i : name) : list record := history (nodes w i) ++ blocked (nodes w i).
Definition same_number (r r' : record) : bool := (r_origin r =? r_origin r') && (r_seq r =? r_seq r').
Definition lacks (l : list record) (r : record) : bool := negb (existsb (same_number r) l).

Lemma configurations_complete script j : In (config (nodes (play script) j)) (configurations (play script)).
Proof.
  destruct (play_possible script) as [[_ Idle] _]. destruct (is_among names j) eqn:E.
  - right. now apply (in_map (fun j => config (nodes _ j))), is_among_in.
  - left. now rewrite !Idle.
Qed.

Lemma is_member_spec script i : is_member (play script) i = true <-> member (play script) i.
Proof.
  unfold is_member, member. rewrite andb_true_iff, forallb_forall. apply and_iff_compat_l. split.
  - intros All j Later%Nat.leb_le. specialize (All _ (configurations_complete script j)). now rewrite Later in All.
  - intros All g (j & <- & _)%in_map_iff. destruct (_ <=? _) eqn:E; auto. now apply All, Nat.leb_le.
Qed.

Lemma is_closing_spec script k : awaits_closing (play script) k -> is_closing (play script) = true.
Proof.
  intros (i & Open & Newest). apply existsb_exists. eexists. split; [apply (configurations_complete script i)|].
  apply andb_true_intro. split; [|apply forallb_forall; intros g (j & <- & _)%in_map_iff; apply Nat.leb_le, Newest].
  assert (Listed : In k (unclosed (config (nodes (play script) i)))).
  { apply filter_In. split; auto. apply andb_prop in Open as [?%Nat.ltb_lt _]. apply in_seq. lia. }
  now destruct (unclosed _).
Qed.

(** With a suitable [f], the left side is [is_lost] or [has_seen_lost]. *)
Lemma gaps_of_spec script f :
  (exists i, existsb f (gaps (nodes (play script) i)) = true) <-> existsb f (gaps_of (play script)) = true.
Proof.
  destruct (play_possible script) as [[_ Idle] _]. unfold gaps_of. split.
  - intros (i & (a & Ha & Fa)%existsb_exists). destruct (is_among names i) eqn:E; [|now rewrite Idle in Ha].
    apply existsb_exists. exists a. rewrite in_flat_map. eauto using is_among_in.
  - intros (a & (i & _ & Ha)%in_flat_map & Fa)%existsb_exists. exists i. apply existsb_exists. eauto.
Qed.

Lemma sees_no_loss script t : lies_in (gaps_of (play script)) t = false -> ~ has_seen_lost (play script) t.
Proof. intros Clean Seen%gaps_of_spec. unfold lies_in in Clean. congruence. Qed.

Lemma recorded_at script i r : In r (records_at (play script) i) -> is_skipped (gaps_of (play script)) r = false ->
  recorded (play script) r.
Proof.
  intros Has%in_app_iff Kept. split; [now exists i|]. intros Gone%gaps_of_spec. unfold is_skipped in Kept. congruence.
Qed.

Lemma lacks_spec l r : lacks l r = true -> ~ In r l.
Proof.
  intros E%negb_true_iff Hr. rewrite (proj2 (existsb_exists _ _)) in E; [easy|].
  exists r. unfold same_number. now rewrite !Nat.eqb_refl.
Qed.

Inductive symptom :=
| AppliedTwice (i : name)
| NumberReused (i j : name)       (* they have different updates with the same origin and number *)
| TwoConfigurations (i j : name)  (* they are in the same epoch, but after different commands *)
| Dropped (i : name)              (* no member has one of its records, although there is no gap *)
| Revived (i : name)              (* it is a member, and has a lost record *)
| Overlooked (i j : name)         (* the value timestamp of [i] covers a record of [j] that [i] has not applied *)
| DiscardedEarly (i j : name)     (* [i] has discarded a record outside its cut, which the member [j] lacks *)
| LeftBehind (i j : name).        (* neither the log nor the snapshot of member [j] gives member [i] all its records *)

Definition shows (w : world) (x : symptom) : bool :=
  match x with
  | AppliedTwice i => counter (result (history (nodes w i))) <? counter (value (nodes w i))
  | NumberReused i j =>
      existsb (fun r => existsb (fun r' => same_number r r' && negb (same_id (r_id r) (r_id r'))) (records_at w j))
        (records_at w i)
  | TwoConfigurations i j =>
      let g := config (nodes w i) in let g' := config (nodes w j) in
      (epoch g =? epoch g') && negb (changes g =? changes g')
  | Dropped i =>
      negb (is_closing w) && (length (gaps_of w) =? 0) &&
      existsb (fun r => forallb (fun j => implb (is_member w j) (lacks (records_at w j) r)) names) (records_at w i)
  | Revived i => is_member w i && existsb (is_skipped (gaps_of w)) (records_at w i)
  | Overlooked i j =>
      let n := nodes w i in
      negb (lies_in (gaps_of w) (value_ts n)) &&
      existsb (fun r => negb (is_skipped (gaps_of w) r) && covers (value_ts n) (r_ts r) && lacks (history n) r)
        (records_at w j)
  | DiscardedEarly i j =>
      let n := nodes w i in
      is_member w j &&
      existsb (fun r => lacks (applied n) r && lacks (records_at w j) r && negb (is_counted (cut (config n)) r))
        (history n)
  | LeftBehind i j =>
      let next := after (H := h) usual w i (Install (nodes w j)) in
      is_member w i && is_member w j &&
      existsb (fun r => lacks (records_at w i) r && lacks (sendable (nodes w j)) r && lacks (records_at next i) r)
        (records_at w j)
  end.

(** Each symptom contradicts one clause of [safe]. *)
Theorem refuted_by script x : shows (play script) x = true -> ~ claim_of h.
Proof.
  intros Shown Safe%(play_safe script). pose proof (is_member_spec script) as Member.
  pose proof (is_closing_spec script) as Closing. pose proof (sees_no_loss script) as NoLoss.
  assert (Gone : forall r, is_lost (play script) r <-> is_skipped (gaps_of (play script)) r = true)
    by (intros; apply gaps_of_spec).
  destruct (play_possible script) as [[_ Idle] _]. set (w := now (play script)) in *. clearbody w.
  assert (Has : forall w i r, In r (records_at w i) <-> has w i r) by (intros; apply in_app_iff).
  destruct x as [i|i j|i j|i|i|i j|i j|i j]; cbn [shows] in Shown.
  - destruct (safe_value w Safe i) as [E _]. now rewrite E, Nat.ltb_irrefl in Shown.
  - apply existsb_exists in Shown as (r & Hr%Has & (r' & Hr'%Has & [Same Differ]%andb_prop)%existsb_exists).
    apply andb_prop in Same as [Origin%Nat.eqb_eq Number%Nat.eqb_eq].
    rewrite (safe_number w Safe i j r r'), (proj2 (same_id_eq _ _) eq_refl) in Differ; easy.
  - apply andb_prop in Shown as [E%Nat.eqb_eq%(safe_configuration w Safe) Differ].
    now rewrite E, Nat.eqb_refl in Differ.
  - apply andb_prop in Shown as [[Closed NoGap%Nat.eqb_eq]%andb_prop (r & Hr%Has & All)%existsb_exists].
    rewrite forallb_forall in All. apply length_zero_iff_nil in NoGap.
    destruct (safe_kept w Safe r) as [(j & Mj%Member & Hj)|Open%Closing]; [| |now rewrite Open in Closed].
    { split; [now exists i|now rewrite Gone, NoGap]. }
    destruct (is_among names j) eqn:E.
    + apply is_among_in, All in E. rewrite Mj in E. now apply lacks_spec in E; rewrite Has in E.
    + unfold has in Hj. rewrite (Idle j E) in Hj. now destruct Hj.
  - apply andb_prop in Shown as [Mi%Member (r & Hr%Has & Skipped%Gone)%existsb_exists].
    now apply (proj1 (safe_lost w Safe i Mi) r).
  - apply andb_prop in Shown as [Clean%negb_true_iff%NoLoss (r & Hr%Has & Shown)%existsb_exists].
    apply andb_prop in Shown as [[Kept Covered]%andb_prop Lacks].
    destruct (safe_value w Safe i) as (_ & _ & Complete & _).
    apply (lacks_spec _ _ Lacks), Complete; [split; [now exists j|]|now apply vleb_spec].
    intros E%Gone. now rewrite E in Kept.
  - apply andb_prop in Shown as [Mj%Member (r & Hr & [[Left Lacks]%andb_prop Outside]%andb_prop)%existsb_exists].
    destruct (safe_log w Safe i j r Mj Hr (lacks_spec _ _ Left)) as [Hj%Has|Inside%Nat.leb_le].
    + exact (lacks_spec _ _ Lacks Hj).
    + unfold is_counted in Outside. now rewrite Inside in Outside.
  - apply andb_prop in Shown as [[Mi%Member Mj%Member]%andb_prop (r & Hr%Has & Shown)%existsb_exists].
    apply andb_prop in Shown as [[Lacks%lacks_spec Unsent%lacks_spec]%andb_prop Still%lacks_spec].
    rewrite Has in Lacks, Still. now destruct (safe_catch_up w Safe usual i j r Mi Mj Hr Lacks).
Qed.
End Play.

(** Refutes the claim by a script for this number of founders. *)
Ltac refute founders script symptom := apply (refuted_by _ founders script symptom); vm_compute; reflexivity.

(** ** Parts of scripts and of broken handlers *)

(** A candidate [i] wins the vote of [j], and gets its first proposal chosen. [j] does not learn that it is. *)
Definition vote (i j : name) : list step := [Says i j; Says j i; Says i j; Says j i].
Definition exchange (l : list name) : list step :=
  flat_map (fun i => map (Gossips i) (filter (fun j => negb (is_among [i] j)) l)) l.
(** The members [l] confirm their epoch, and then end a period at the request of [i]. *)
Definition renewals (n : nat) (i : name) (l : list name) : list step :=
  concat (repeat (exchange l ++ [Renews i; Talk l]) n).

Section Broken.
Context {P : Params operation tally}.
(** The protocol with a changed input, or followed by a change [f], which also sees the old state and the input. *)
Definition misreading (f : node -> input -> input) : handlers := fun C n x => protocol C n (f n x).
Definition followed_by (f : node -> input -> work -> work) : handlers := fun C n x => f n x (protocol C n x).
End Broken.
Definition set_config (g : configuration) (k : work) : work :=
  set_disk (mkdurable (own_name k) (started k) k g (leave_request k) (joined k) (accepted k) (barrier k)) k.

(** A replica takes its own vote for a quorum, because it believes that the other entries have no members. *)
Definition votes_alone : handlers := fun C n x =>
  let g := config n in
  let own := tabulate (fun j => if j =? me n then entry_of g j else mkentry 0 Free 0 0) in
  let alone := mkconfiguration (epoch g) (changes g) (cut g) own (newest_period g) (last_gaps g) in
  set_config g (protocol C (set_config alone (begin n)) x).
(** A new leader ignores the proposals that its acceptors have accepted. *)
Definition ignores_accepted : handlers := misreading (fun _ x =>
  match x with Consensus j (Paxos e (Joined v _)) => Consensus j (Paxos e (Joined v None)) | _ => x end).
