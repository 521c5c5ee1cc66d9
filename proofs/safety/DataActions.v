(** Each data action keeps the [Invariant].

    An action that changes the durable state is a few steps of the [Model], which [moves] collects. Between these steps,
    only [Global] holds. Afterwards, [does_data] restores [Local] if only the data has changed, [sim_switch_epoch] if
    the epoch has, and [does_start] if the volatile state is new. The other actions only send messages, whose [Meaning]
    follows from the invariant, or change volatile state.

    Throughout, [Z] is the invariant [Sim] before the action, [I] is its part [Global], and [E] is a proof of
    [Extends]. *)
From Coq Require Import List Arith Bool Lia Permutation.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ReplicaInvariant ReplicaFacts Execution
  Logs ConfigurationFacts Model ModelHolds Paxos Batches Actions Invariant Stability.

(** Proves [Sim] after a change of volatile state, except for the clauses that the change affects. *)
Local Ltac unchanged Z := destruct Z as [? [] ?]; split; [|split|]; try assumption.

Section DataActions.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Context {updates : list (@update Op)} {queries : list (request_id * vec)}.
Notation Global := (Global updates).
Notation Sim := (Sim updates queries).
Notation Midway := (@Midway Op Val P F updates queries).
Notation Does := (Does updates queries).
Notation is_barrier := (is_barrier updates).
Notation ghost := (@ghost Op Val).
Notation durable := (@durable Op Val).
Notation work := (@work Op Val).
Notation vle := (vle width).

(** ** Consequences of the invariant *)

Lemma global_sound {G : ghost} : Global G -> sound G.
Proof. intros I. apply model_sound, I. Qed.
Lemma sim_disk {G i} {k : work} : Sim G i k -> now G i = k.
Proof. intros Z. apply Z. Qed.
Lemma sim_name {G i} {k : work} : Sim G i k -> own_name k = i.
Proof. intros Z. rewrite <- (sim_disk Z). apply (global_sound Z). Qed.
Lemma sim_own {G i} {k : work} : Sim G i k -> Own (all G) (config k) k.
Proof. intros Z. rewrite <- (sim_disk Z). apply (global_sound Z). Qed.
Lemma sim_installed {G i} {k : work} : Sim G i k -> is_installed G (config k).
Proof. intros Z. rewrite <- (sim_disk Z). apply (global_sound Z). Qed.

Lemma sim_gaps {G i} {k : work} : Sim G i k -> incl (gaps k) (all_gaps G).
Proof. intros Z a. rewrite <- (sim_disk Z). now intros H%(S_passed _ (global_sound Z)). Qed.
Lemma sim_settled {G i} {k : work} : Sim G i k -> Settled G k.
Proof.
  intros Z. split; [exact (sim_own Z)|]. split; [exact (L_settled _ _ _ _ _ Z)|]. rewrite <- (sim_disk Z).
  apply (global_sound Z).
Qed.
Lemma sim_shown {G i} {k : work} r : Sim G i k -> started k = true -> In r (history k ++ blocked k) ->
  has_shown G i 0 r.
Proof.
  intros Z. rewrite <- (sim_disk Z). intros St (_ & Counts & _ & Lost)%(S_shown _ (global_sound Z) i r St).
  split; [exact St|]. splits; [exact Counts|lia|]. intros x X []%(Lost x X). split; [lia|assumption].
Qed.
(** A member that holds a lost record has not reached the epoch in which the closing was chosen. *)
Lemma voter_shown {G i} {k : work} r : Sim G i k -> is_voter k = true -> has_shown G i 0 r ->
  has_shown G i (epoch (config k)) r.
Proof.
  intros Z [_ Listed]%andb_prop (St & Counts & _ & Lost). destruct (sim_installed Z) as [Last Cf].
  split; [exact St|]. splits; auto. intros x X [_ Out]%(Lost x X). split; [|exact Out]. apply Nat.nle_gt. intros Late.
  rewrite (sim_name Z), <- Cf, Out in Listed by lia. discriminate.
Qed.

(** A forced record belongs to a leader or to a forced update of a client. *)
Lemma forced_source (G : ghost) r : Global G -> is_forced_record G r -> r_origin r = sequencer /\
  (client (r_id r) = leader_client \/ exists u, is_forced_request updates u /\ r_id r = u_id u /\ r_ack r = u_ack u).
Proof.
  intros I (x & b & l & (_ & Proposed & _) & H).
  destruct (I_backed _ _ I _ _ _ Proposed) as (_ & _ & _ & _ & _ & s & decided & Batch & ->).
  destruct Batch as (_ & _ & _ & _ & _ & _ & [(asked & -> & Asked)|(q & op & -> & _)]).
  - apply in_split in H as (earlier & rest & (u & [U _]%Asked & ->)%batch_record). split; [reflexivity|].
    right. now exists u.
  - destruct H as [<-|[]]. split; [reflexivity|now left].
Qed.

(** A member has said nothing in an epoch before it has started and entered that epoch. *)
Lemma fits_silent (G : ghost) i g held : Global G -> (epoch g <= latest G -> chosen G (epoch g) = g) ->
  is_listed g i = true -> started (now G i) = false \/ epoch (config (now G i)) < epoch g ->
  Fits (members g) (said G (epoch g)) (fst i) held (0, 0) None Follower.
Proof.
  intros I Cf Listed Early. apply fits_new. intros s (p & K & St & Le & Li & _)%(I_backed _ _ I).
  destruct (S_installed _ (global_sound I) p) as [L _]. rewrite Cf in Li by lia.
  assert (p = i) as -> by eauto using listed_unique. destruct Early; [congruence|lia].
Qed.

(** An inherited barrier is at most the barrier or the dependency that a blocked record waits for. *)
Lemma barrier_entered (G : ghost) (d : durable) g : Global G -> 0 < latest G -> incl (blocked d) (all G) ->
  is_barrier G (barrier d) -> is_barrier G (barrier (with_configuration d g)).
Proof.
  intros I Later Blocked B. cbn [with_configuration barrier]. destruct (_ && _); [|exact B].
  unfold inherited_barrier. destruct fence; [|exact B]. destruct (existsb _ _) eqn:X; [|exact B].
  apply Nat.max_case; [exact B|]. apply existsb_exists in X as (r & H%Blocked & L%Nat.ltb_lt). right.
  split; [exact Later|].
  destruct (I_records _ _ I r H) as [(u & s & k & n & U & _ & K & N & ->)|[O _]%(forced_source _ _ I)].
  - cbn [stamp r_ts] in L. rewrite get_vset_neq, get_vset_eq in L by (unfold width, sequencer; lia).
    destruct (le_lt_dec n (ordered d)); [right; exists u; split; [exact U|lia]|].
    destruct N as [N|[_ [(x & X & O & N)|(v & V & N)]]]; [lia|left; exists x|right; exists v]; splits; auto; lia.
  - left. exists r. unfold r_seq. rewrite O. auto.
Qed.

Lemma request_entered (d : durable) g c : leave_request (with_configuration d g) = Some c -> leave_request d = Some c.
Proof. cbn [with_configuration leave_request]. destruct (leave_request d); [destruct (_ && _)|]; congruence. Qed.

(** ** Steps of the model *)

(** Replica [i] can reach the durable state [d] by steps that make no record. *)
Definition moves (G : ghost) (i : name) (d : durable) : Prop :=
  exists G', Extends i G G' /\ Global G' /\ said G' = said G /\ all G' = all G /\ now G' i = d.

Lemma moves_now (G : ghost) i d : Global G -> now G i = d -> moves G i d.
Proof. exists G. auto using extends_refl. Qed.

Lemma replace_own (y : @model Op Val) i d : replace y i d i = d.
Proof. unfold replace, same_name. now rewrite !Nat.eqb_refl. Qed.

Lemma moves_then G i d d' : moves G i d ->
  (forall G' : ghost, Extends i G G' -> now G' i = d -> model_step G' i (becomes G' i d')) -> moves G i d'.
Proof.
  intros (G' & E & I & Said & All & Now) Step.
  destruct (global_step G' i _ I (Step G' E Now) eq_refl eq_refl) as [E' I'].
  eexists. splits; [exact (extends_trans _ _ _ _ E E')|exact I'|exact Said|exact All|apply replace_own].
Qed.

Lemma moves_once (G : ghost) i d : Global G -> model_step G i (becomes G i d) -> moves G i d.
Proof.
  intros I Step. destruct (global_step G i _ I Step eq_refl eq_refl) as [E I'].
  eexists. splits; [exact E|exact I'|reflexivity..|apply replace_own].
Qed.

Lemma moves_stable G i (d : durable) : moves G i d -> moves G i (with_data d (apply_stable d)).
Proof. intros M. apply (moves_then _ _ _ _ M). intros G' _ <-. apply applies. Qed.

Lemma moves_own G i (d : durable) : moves G i d -> Own (all G) (config d) d.
Proof. intros (G' & _ & I & _ & <- & <-). apply (global_sound I). Qed.

(** ** Changes of the data *)

Lemma sim_data G G' i (k : work) s log : Sim G i k -> Global G' -> Extends i G G' -> said G' = said G ->
  now G' i = with_data k s -> is_settled s -> gaps s = gaps k ->
  Sim G' i (mkwork (set_disk (with_data k s) k) (sent k) log).
Proof.
  intros [I L Sent] I' E Said Now S Gaps. pose proof (I_runs _ _ I) as R. pose proof (I_runs _ _ I') as R'.
  split; [exact I'| |].
  - apply (local_grows i G G' R R' E i k s L Now S); [rewrite Gaps; apply L|now rewrite Said].
  - intros o H. apply (meaning_later i G G' R R' E), Sent, H.
Qed.

Lemma does_data G i (k : work) s log : Sim G i k -> moves G i (with_data k s) -> is_settled s -> gaps s = gaps k ->
  Does G i (mkwork (set_disk (with_data k s) k) (sent k) log).
Proof. intros Z (G' & E & I & Said & _ & Now) S Gaps. exists G'. split; [exact E|now apply (sim_data G)]. Qed.

Lemma does_post G i (k : work) : Sim G i k -> is_voter k = true ->
  exists G', Extends i G G' /\ Sim G' i k /\ In (i, disk k) (posts G').
Proof.
  intros Z V. pose proof (sim_disk Z) as Disk. rewrite <- Disk in V.
  destruct (global_step G i _ Z (posts_state G i V) eq_refl eq_refl) as [E I].
  eexists. splits; [exact E| |left; now rewrite <- Disk].
  destruct k as [[[? ? s]] ? log]. apply (sim_data G _ i _ s log Z I E eq_refl Disk); [apply Z|reflexivity].
Qed.

(** A replica with the configuration [g] takes a causal record only from a member, or from a newer epoch. *)
Definition may_receive (G : ghost) (g : configuration) (r : record) : Prop := In r (all G) /\
  (r_origin r = sequencer \/ exists p e, has_shown G p e r /\ (is_listed g p = true \/ epoch g < e)).

Lemma does_merge_log G i l k : Sim G i k -> (forall r, In r l -> may_receive G (config k) r) ->
  Does G i (merge_log l k).
Proof.
  intros Z Known. pose proof (next_records_ind (fun s => moves G i (with_data k s)) l) as M. cbv beta in M.
  lapply M; [clear M; intros M; specialize (M k)|].
  - unfold merge_log. destruct (next_records _ l) as [t [|r new]]; [now apply does_now|].
    apply does_data; [exact Z| |apply stable_settled|now rewrite stable_gaps].
    apply (moves_stable G i (with_data k (add_records k t (r :: new)))), M.
    apply moves_now; [exact Z|]. rewrite (sim_disk Z). now destruct k as [[[]]].
  - intros s r Ms H Next. apply (moves_then _ _ _ _ Ms). intros G' E Now.
    pose proof (receives G' i r) as Step. cbv zeta in Step. rewrite Now in Step.
    destruct (Known r H) as [R Source]. apply Step; [now apply E|exact Next|].
    destruct Source as [|(p & e & Shown & Q)]; [auto|right]. exists p, e. split; [now apply (W_shown _ _ _ E)|exact Q].
Qed.

Lemma does_collect C G i k : Sim G i k -> Does G i (collect C k).
Proof.
  intros Z. unfold collect. cbv zeta. destruct (_ && _); [now apply does_now|].
  set (upto := paced C k _). apply does_data; [exact Z| |exact (L_settled _ _ _ _ _ Z)|reflexivity].
  apply moves_once; [exact Z|]. pose proof (discards G i upto) as Step. cbv zeta in Step. rewrite (sim_disk Z) in Step.
  destruct (floor_le (row k) (filter (fun j => negb (is_voter k && (j =? me k))) (taken (config k))) (replica_ts k))
    as [Own Rows].
  apply Step; [eapply vle_trans; [apply vle_vmin_l|exact Own]|intros p Listed|intros j Open].
  - destruct (is_voter k && (fst p =? me k)) eqn:Self.
    + left. apply andb_prop in Self as [[St V]%andb_prop K%Nat.eqb_eq]. rewrite <- (sim_name Z).
      eauto using listed_unique.
    + right. eapply vle_trans; [apply vle_vmin_l|]. apply Rows, filter_In. rewrite Self, in_taken.
      now apply listed_owns in Listed as [].
  - eapply vle_trans; [apply vle_vmin_l|]. apply Rows, filter_In. rewrite in_taken.
    unfold is_taken, is_voter, is_listed. fold (me k). rewrite Open, orb_true_r.
    destruct (Nat.eqb_spec j (me k)) as [<-|]; [|now rewrite andb_false_r].
    rewrite (unclosed_inactive _ _ Open). now destruct (started k).
Qed.

Lemma does_trim C G i wanted k : Sim G i k -> Does G i (on_trim C wanted k).
Proof.
  intros Z. unfold on_trim. cbv zeta. destruct (covers _ _); [now apply does_now|].
  apply does_data; [exact Z| |exact (L_settled _ _ _ _ _ Z)|reflexivity]. apply moves_once; [exact Z|].
  rewrite <- (sim_disk Z). apply trims. eapply vle_trans; apply vle_vmin_l.
Qed.

Lemma does_learn_table G i g k : Sim G i k -> is_true_gossip G g -> Does G i (update_timestamp_table g k).
Proof.
  intros Z (_ & _ & Source). unfold update_timestamp_table. cbv zeta.
  destruct (has_all_of k g) eqn:H; [|now apply does_now].
  apply andb_prop in H as [[[Listed Le%Nat.leb_le]%andb_prop Complete]%andb_prop Has%vleb_spec]. cbn [negb].
  destruct (Source Complete) as [(m & Post & Ep & Ts & Rows)|(x & L & Was & Left)].
  2: { destruct (sim_installed Z) as [Last Cf]. rewrite <- Cf in Listed.
       rewrite (S_once _ (global_sound Z) x _ (epoch (config k))) in Left; auto; [discriminate|lia]. }
  assert (Heard : heard G k (g_sender g) m) by (split; [exact Post|now rewrite Ts]).
  set (l := tabulate _). set (relayed := if _ =? _ then _ else _).
  apply (does_data G i (set_confirmed l k) (merge_table k (fst (g_sender g)) (g_ts g) relayed)).
  - pose proof (L_confirmed _ _ _ _ _ Z) as Confirmed. unchanged Z. intros V p Lp. specialize (Confirmed V p Lp).
    cbn [set_confirmed state confirmed disk] in *. unfold l. rewrite nth_tabulate.
    rewrite (proj2 (Nat.ltb_lt _ _) (listed_lt _ _ Lp)).
    destruct Confirmed as [Lt|[Eq Q]]; [|right; split; [destruct (fst p =? _); lia|exact Q]].
    destruct (Nat.eqb_spec (fst p) (fst (g_sender g))) as [K|_]; [|left; lia].
    destruct (Nat.eq_dec (g_epoch g) (epoch (config k))); [right|left; lia]. split; [lia|].
    rewrite (listed_unique _ _ _ Lp Listed K). exists m. split; [exact Heard|lia].
  - apply moves_once; [exact Z|]. pose proof (learns G i (g_sender g) m relayed) as Step. cbv zeta in Step.
    rewrite (sim_disk Z), Ts, Ep in Step. apply Step; auto. unfold relayed.
    destruct (Nat.eqb_spec (g_epoch g) (epoch (config k))); tauto.
  - exact (L_settled _ _ _ _ _ Z).
  - reflexivity.
Qed.

(** ** Messages *)

Lemma sim_emit G i o (k : work) : Sim G i k -> Meaning updates queries G i o -> Sim G i (emit o k).
Proof. intros [I L Sent] M. split; [exact I|exact L|]. intros x [H|[<-|[]]]%in_app_or; auto. Qed.

Lemma nodup_map_same {A B} (f : A -> B) l a b : NoDup (map f l) -> In a l -> In b l -> f a = f b -> a = b.
Proof.
  induction l as [|x l IH]; [intros _ []|]. intros [New N]%NoDup_cons_iff [->|Ha] [->|Hb] Q; auto; destruct New.
  - rewrite Q. now apply in_map.
  - rewrite <- Q. now apply in_map.
Qed.

(** All records of one update have the same dependencies, so none of them counts one of another origin. *)
Lemma copy_uncounted (G : ghost) r x : Global G -> In r (all G) -> In x (all G) -> r_id x = r_id r ->
  r_origin x = r_origin r \/ get (r_ts x) (r_origin r) < r_seq r.
Proof.
  intros I R X Id. pose proof (S_shared _ (global_sound I)) as Sh. destruct (G_wf _ Sh r R) as (Origin & _ & Prev).
  destruct (Nat.eq_dec (r_origin x) (r_origin r)) as [|Other]; [now left|right].
  destruct (I_records _ _ I x X) as [(u & s & j & n & U & _ & _ & _ & Is)|[O _]%(forced_source _ _ I)].
  2: now rewrite (G_outcome _ Sh x r) in Other.
  destruct (I_records _ _ I r R) as [(v & s' & j' & n' & V & _ & J & _ & ->)|[O _]%(forced_source _ _ I)].
  2: now rewrite (G_outcome _ Sh r x) in Other.
  subst x. rewrite (nodup_map_same u_id updates u v (proj1 (I_updates _ _ I)) U V Id).
  cbn [stamp r_ts r_origin r_prev] in *. rewrite !get_vset_neq by (unfold sequencer; lia). exact Prev.
Qed.

Lemma sim_reply G i c k : Sim G i k -> started k = true -> Sim G i (reply_if_known c k).
Proof.
  intros Z St. unfold reply_if_known. destruct (timestamp_of k c) as [t|] eqn:T; [|exact Z]. apply sim_emit; [exact Z|].
  pose proof (sim_own Z) as O. destruct (timestamp_of_spec _ _ _ _ O T) as (Gen & r & H & Id & Ts). split.
  { revert Gen. apply generated_incl; [intros x X; now apply (X_received _ _ O)|exact (sim_gaps Z)]. }
  exists r, k. splits; auto; [exact (sim_shown r Z St H)|exact (sim_settled Z)|].
  apply (X_received _ _ O) in H as (R & Counts & _). destruct (G_wf _ (S_shared _ (global_sound Z)) r R) as [Origin _].
  assert (Each : Forall (fun u => get u (r_origin r) <= get (replica_ts k) (r_origin r)) (stamps k c)).
  { apply Forall_forall. intros u [(x & X & <- & <-)|(_ & _ & Le & _)%(X_rows _ _ O)]%in_stamps.
    - destruct (proj1 (X_received _ _ O x)) as (All & Counted & _); [auto using in_or_app|]. unfold counts in Counts.
      destruct (copy_uncounted G r x Z R All) as [<-|]; auto. lia.
    - exact (vle_trans _ _ _ _ Le (X_behind _ _ O) _ Origin). }
  unfold timestamp_of in T. fold (stamps k c) in T. destruct Each as [|u l First Rest]; [easy|]. injection T as <-.
  clear Gen Ts. revert u First. induction Rest; intros u First; [exact First|]. apply IHRest. rewrite get_vmax; lia.
Qed.

Lemma sim_refuse G i x c why prev (k : work) : Sim G i k -> Arrived updates queries G i x -> is_request x c prev ->
  (why = LostDependency -> lies_in (gaps k) prev = true) -> Sim G i (emit (Refusal c why) k).
Proof.
  intros Z A Request Lost. apply sim_emit; [exact Z|]. destruct why; try exact I. exists prev. split.
  - destruct (proj1 (lies_in_spec _ _) (Lost eq_refl)) as (a & H%(sim_gaps Z) & Q). apply lies_in_spec. eauto.
  - destruct Request as [->|(u & -> & Q)]; eauto.
Qed.

Lemma sim_answer G i c prev (k : work) : Sim G i k -> In (c, prev) queries -> covers (value_ts k) prev = true ->
  lies_in (gaps k) prev = false -> Sim G i (answer c k).
Proof.
  intros Z Asked Ready%vleb_spec Kept. apply sim_emit; [exact Z|]. exists prev, k. pose proof (sim_settled Z). auto.
Qed.

Lemma sim_waiting G i l (k : work) : Sim G i k ->
  (forall q, In q l -> In q queries /\ lies_in (gaps k) (snd q) = false) -> Sim G i (set_waiting l k).
Proof. intros Z H. unchanged Z. Qed.

Lemma sim_answer_waiting G i (k : work) : Sim G i k -> Sim G i (answer_waiting k).
Proof.
  intros Z. pose proof (L_waiting _ _ _ _ _ Z) as Asked.
  apply sim_waiting; [|rewrite (proj1 (answers_spec _ k)); intros q [H _]%filter_In; auto]. set (l := filter _ _).
  assert (Ready : forall q, In q l ->
    In q queries /\ covers (value_ts k) (snd q) = true /\ lies_in (gaps k) (snd q) = false).
  { intros q [[]%Asked]%filter_In. auto. }
  clearbody l. clear Asked. revert k Z Ready. induction l as [|[c prev] l IH]; intros k Z Ready; [exact Z|].
  apply IH; [|intros q H; apply Ready; now right]. apply (sim_answer _ _ _ prev _ Z); apply (Ready (c, prev)); now left.
Qed.

Lemma does_discard_and_answer C G i k : Sim G i k -> Does G i (discard_and_answer C k).
Proof.
  intros Z. apply (does_then _ _ _ _ (does_collect C _ _ _ Z)). intros G' _ Z'. now apply does_now, sim_answer_waiting.
Qed.

Lemma sim_pull_missing C G i prev (k : work) : Sim G i k -> Sim G i (pull_missing C prev k).
Proof.
  intros Z. unfold pull_missing, pull_from. destruct (find _ _); [|exact Z]. cbv zeta.
  destruct (pulls C && _ && _); [|exact Z]. destruct (_ =? me k); [exact Z|now apply sim_emit].
Qed.

Lemma made_gossip_true G i (k : work) known t recent asks rows : Sim G i k -> started k = true ->
  (forall r, In r recent -> In r (all G) /\ has_shown G i (epoch (config k)) r) ->
  let g := make_gossip k known (between t (replica_ts k) (sendable k ++ recent)) asks rows in
  is_posted G g \/ is_from_former G g -> is_true_gossip G g.
Proof.
  intros Z St Recent g Source. split; [|split; [|auto]]; cbn [g make_gossip g_log g_config g_sender g_epoch].
  - rewrite (sim_name Z). intros r [[H%(in_sendable _ _ _ _ (sim_own Z))|H]%in_app_or _]%in_between; [|auto].
    split; [apply H|]. pose proof (S_shown _ (global_sound Z) i r) as Shown. rewrite (sim_disk Z) in Shown.
    now apply Shown, (X_received _ _ (sim_own Z)).
  - intros h. destruct (known <? _); [|discriminate]. intros [= <-]. exact (sim_installed Z).
Qed.

Lemma does_gossip C G i j known k : Sim G i k -> Does G i (send_gossip C j known k).
Proof.
  intros Z. unfold send_gossip. cbv zeta. destruct (started k) eqn:St; [|now apply does_now].
  rewrite <- (app_nil_r (sendable k)). destruct (is_voter k) eqn:V.
  - destruct (does_post _ _ _ Z V) as (G' & E & Z' & Post). exists G'. split; [exact E|]. apply sim_emit; [exact Z'|].
    apply (made_gossip_true _ _ _ _ _ _ _ _ Z' St); [easy|]. left. exists k. cbn [make_gossip g_sender g_table].
    rewrite (sim_name Z). destruct (relays C); auto 6.
  - apply does_now, sim_emit; [exact Z|]. apply (made_gossip_true _ _ _ _ _ _ _ _ Z St); [easy|]. right.
    pose proof (S_started _ (global_sound Z) i) as H. rewrite (sim_disk Z) in H. destruct (H St) as (x & L & Was).
    destruct (sim_installed Z) as [Last Cf]. unfold is_voter in V. rewrite St in V.
    exists x. cbn [make_gossip g_sender g_epoch]. rewrite Cf. rewrite (sim_name Z) in *. auto.
Qed.

Lemma does_poll G i t known recent k : Sim G i k -> (forall r, In r recent -> In r (all G) /\ has_shown G i 0 r) ->
  Does G i (on_poll t known recent k).
Proof.
  intros Z Recent. unfold on_poll. cbv zeta. destruct (_ || _) eqn:H; [now apply does_now|].
  destruct (is_voter k) eqn:V; [|discriminate]. destruct (does_post _ _ _ Z V) as (G' & E & Z' & Post).
  exists G'. split; [exact E|]. apply sim_emit; [exact Z'|]. set (g := make_gossip _ _ _ _ _).
  assert (Posted : is_posted G' g) by (exists k; cbn [g make_gossip g_sender g_table]; rewrite (sim_name Z); auto 6).
  split; [|exact Posted]. apply (made_gossip_true _ _ _ _ _ _ _ _ Z'); [now apply andb_prop in V| |now left].
  intros r [R Shown]%Recent. split; [now apply E|]. now apply (voter_shown r Z' V), (W_shown _ _ _ E).
Qed.

(** ** A new causal update *)

(** No forced record has the identifier of a causal update. *)
Lemma causal_identifier (G : ghost) u r : Global G -> In u updates -> is_forced (u_op u) = false -> In r (all G) ->
  r_id r = u_id u -> r_origin r <> sequencer.
Proof.
  intros I U Causal H Id. destruct (I_updates _ _ I) as [Distinct Clients].
  destruct (I_records _ _ I r H) as [(v & s & k & n & _ & _ & K & _ & ->)|Forced]; [cbn; unfold sequencer; lia|].
  destruct (forced_source _ _ I Forced) as [_ [Leader|(v & [V Fv] & Q & _)]]; [destruct (Clients u U); congruence|].
  rewrite (nodup_map_same u_id updates v u) in Fv; congruence.
Qed.

Lemma does_record C G i u (k : work) : Sim G i k -> In u updates -> is_forced (u_op u) = false -> is_voter k = true ->
  is_leaving k = false -> is_known k (u_id u) = false -> get (u_prev u) (me k) <= get (replica_ts k) (me k) ->
  is_in_window (config k) (me k) (period (u_id u)) = true -> is_closed k = false ->
  length (sendable k) < log_max -> Does G i (record_update C u k).
Proof.
  intros Z U Causal V Stays New Prev Window Open Room. unfold record_update. cbv zeta. set (r := stamp _ _ _ _).
  assert (Step : model_step G i (adds G i r ((i, r) :: made G))).
  { pose proof (records G i u) as Step. cbv zeta in Step. rewrite (sim_disk Z) in Step.
    replace (fst i) with (me k) in Step by (unfold me; now rewrite (sim_name Z)). apply Step; auto.
    - unfold is_leaving in Stays. now destruct (leave_request k).
    - intros x. now apply (causal_identifier G u x Z). }
  destruct (global_causal_step G i _ Z Step eq_refl) as [E1 I1].
  { intros x [<-|H]; [right|now left]. exists u, k, (me k), (barrier k). splits; auto; [|apply Z].
    apply andb_prop in V as [_ V]. exact (listed_lt _ _ V). }
  destruct (moves_stable _ i _ (moves_now _ i _ I1 (replace_own G i _))) as (G' & E2 & I & Said & All & Now).
  rewrite (sim_disk Z) in Now. pose proof (extends_trans _ _ _ _ E1 E2) as E. exists G'. split; [exact E|].
  assert (R : In r (all G')) by (rewrite All; now left). set (logged := commit _ k).
  assert (Z' : Sim G' i logged) by (apply (sim_data G); auto using stable_settled; now rewrite stable_gaps).
  apply sim_emit; [now apply sim_pull_missing|]. split; [now apply generated_ts|].
  assert (Has : In r (history logged ++ blocked logged)).
  { cbn [logged commit set_disk state disk apply_change with_data data]. set (s := add_records _ _ _).
    destruct (stable_history s) as (l & -> & _ & Same & _). rewrite <- app_assoc, <- Same, in_app_iff. right.
    apply in_elt. }
  exists r, logged. splits; auto using vle_refl; [|exact (sim_settled Z')|apply (X_received _ _ (sim_own Z')), Has].
  apply (sim_shown r Z'); [now apply andb_prop in V|exact Has].
Qed.

(** ** A new epoch *)

Lemma does_pass_gap G i h a k : Sim G i k -> is_installed G h -> In a (last_gaps h) -> Does G i (pass_gap k a).
Proof.
  intros Z [Last Cf] Gap. unfold pass_gap.
  destruct (Nat.eqb_spec (get (replica_ts k) (gap_origin a)) (gap_last a)) as [Ready|]; [|now apply does_now].
  destruct (moves_stable G i (with_data k (skip k a))) as (G' & E & I & Said & _ & Now).
  { apply (moves_once _ _ _ Z). rewrite <- (sim_disk Z) in *. apply passes; [|exact Ready]. apply in_all_gaps.
    exists (epoch h). now rewrite Cf. }
  destruct (midway_pass_gap G G' i a k (sim_midway _ _ _ Z) (I_runs _ _ I) E Said Now). now exists G'.
Qed.

Lemma does_pass_gaps G i h k : Sim G i k -> is_installed G h -> Does G i (pass_gaps h k).
Proof.
  intros Z Installed. apply pass_gaps_ind; [|now apply does_now]. intros k' a Gap D. apply (does_then _ _ _ _ D).
  intros G' E Z'. exact (does_pass_gap G' i h a k' Z' (installed_later _ _ _ E _ Installed) Gap).
Qed.

(** The model has entered the epoch already. The role and the votes before do not matter. *)
Lemma sim_switch_epoch G G' i g (k : work) : Midway G i k ->
  may_enter k g = true -> Global G' -> Extends i G G' -> said G' = said G -> now G' i = disk (switch_epoch g k) ->
  (is_listed g i = true -> forall held, Fits (members g) (said G (epoch g)) (fst i) held (0, 0) None Follower) ->
  Sim G' i (switch_epoch g k).
Proof.
  intros Z [Newer%Nat.ltb_lt _]%andb_prop I E Said Now Silent. pose proof (M_runs _ _ _ Z) as R.
  pose proof (I_runs _ _ I) as R'. pose proof (model_sound _ R) as S. pose proof (L_disk _ _ _ _ _ Z) as Disk.
  assert (own_name k = i /\ is_installed G (config k) /\ Own (all G) (config k) k) as (Name & Present & O).
  { rewrite <- Disk. splits; apply S. }
  assert (Installed : is_installed G' (config (now G' i))) by apply (global_sound I).
  rewrite Now in Installed. change (is_installed G' g) in Installed. destruct Installed as [Last Cf].
  set (votes := started k && is_listed g (own_name k)).
  assert (Requests : requests (switch_epoch g k) = if votes then requests k else []) by reflexivity.
  (* A member of the new epoch was one before, because nobody returns. *)
  assert (Voted : votes = true -> is_voter k = true).
  { intros [St Li]%andb_prop. unfold is_voter. rewrite St, Name in *.
    pose proof (S_started _ S i) as H. rewrite Disk in H. destruct (H St) as (x & L & Was).
    destruct Present as [Old <-]. rewrite <- (W_chosen _ _ _ E) in Was |- * by lia. rewrite <- Cf in Li.
    apply (S_once _ (global_sound I) x _ (epoch g)); auto. lia. }
  split; [exact I|split|intros o H; apply (meaning_later i G G' R R' E), Z, H]; try discriminate.
  - exact Now.
  - exact (L_settled _ _ _ _ _ Z).
  - exact (L_waiting _ _ _ _ _ Z).
  - apply (barrier_entered G' k g I); [lia| |apply (barrier_later i G G' R R' E), Z].
    intros r H. apply E. exact (blocked_all _ _ _ O H).
  - intros V%Voted p Listed. left.
    change (nth (fst p) (tabulate (fun j => if is_unchanged (config k) g j then nth j (confirmed k) 0 else 0)) 0 <
      epoch g).
    rewrite nth_tabulate. destruct (_ <? _); [|lia]. destruct (is_unchanged _ _ _) eqn:K; [|lia].
    destruct (L_confirmed _ _ _ _ _ Z V p) as [H|[H _]]; [now rewrite (unchanged_listed _ _ _ K)|lia..].
  - intros c H. apply (asked_later i G G' R R' E), (L_commands _ _ _ _ _ Z).
    destruct H as [H|H]; [left; exact (request_entered k g c H)|right].
    change (match pending_command k with Some c => if is_valid g c then Some c else None | None => None end = Some c)
      in H.
    destruct (pending_command k); [destruct (is_valid _ _)|]; congruence.
  - rewrite Requests. destruct votes; [apply Z|]. split; [constructor|intros x []].
  - intros V. change (votes = false) in V. rewrite Requests, V. splits; reflexivity.
  - intros [_ Li]%andb_prop. rewrite Said. apply Silent. rewrite <- Name. exact Li.
Qed.

Lemma does_switch_epoch G i g (k : work) : Sim G i k -> is_installed G g -> may_enter k g = true ->
  Does G i (switch_epoch g k).
Proof.
  intros Z Installed May. destruct (moves_once G i (switch_epoch g k) Z) as (G' & E & I & Said & _ & Now).
  2: { exists G'. split; [exact E|]. apply (sim_switch_epoch G); auto using sim_midway. intros Listed held.
       apply (fits_silent G i g _ Z); [intros _; apply Installed|exact Listed|right]. rewrite (sim_disk Z).
       now apply andb_prop in May as [?%Nat.ltb_lt _]. }
  apply andb_prop in May as [Newer%Nat.ltb_lt Cut%vleb_spec].
  pose proof (enters G i g (tabulate (fun j => if is_unchanged (config k) g j then row k j else []))) as Step.
  cbv zeta in Step. rewrite (sim_disk Z) in Step. apply Step; auto; [lia|].
  intros j. rewrite nth_tabulate. destruct (_ <? _), (is_unchanged _ _ _); auto.
Qed.

(** ** New volatile state *)

(** The durable state [d] fits the ghost state, so that a replica can start from it. *)
Record may_start (G : ghost) (i : name) (d : durable) : Prop := {
  T_settled : is_settled d;
  T_barrier : is_barrier G (barrier d);
  T_request : forall c, leave_request d = Some c -> was_asked G c;
  T_idle : is_voter d = false -> joined d = (0, 0) /\ accepted d = None;
  T_fits : is_voter d = true ->
    Fits (members (config d)) (said G (epoch (config d))) (fst i) (ordered d) (joined d) (accepted d) Follower }.

Lemma local_start (G : ghost) i d : Global G -> now G i = start d -> may_start G i d ->
  Local updates queries G i (start d).
Proof.
  intros I Now [Settles Barrier Request Idle Fit]. split; try assumption; try discriminate.
  - intros x [].
  - (* In epoch 0, all founders count as confirmed. *)
    intros _ p Listed. replace (nth _ _ 0) with 0 by now destruct (fst p).
    destruct (S_installed _ (global_sound I) i) as [_ Cf]. rewrite Now in Cf. rewrite <- Cf in Listed.
    destruct (epoch (config (start d))); [right|left; lia].
    destruct (S_founders _ (global_sound I) p Listed) as (m & Post & Ep & Ts). split; [reflexivity|].
    exists m. unfold heard. rewrite Ts. auto using vle_nil.
  - intros c [H|H]; [now apply Request|discriminate].
  - split; [constructor|intros x []].
  - intros V. destruct (Idle V). auto.
Qed.

Lemma does_start (G : ghost) i d : Global G -> moves G i d -> may_start G i d -> Does G i (begin (start d)).
Proof.
  intros I M [Settles Barrier Request Idle Fit].
  destruct (moves_then G i d (start d) M) as (G' & E & I' & Said & _ & Now).
  { intros G' _ <-. apply resets_table. intros j. rewrite nth_tabulate.
    destruct (j <? _); [destruct (is_active _ j)|]; auto using vle_refl, vle_nil. }
  pose proof (I_runs _ _ I) as R. pose proof (I_runs _ _ I') as R'.
  exists G'. split; [exact E|]. split; [exact I'| |intros o []]. apply local_start; auto. split; auto.
  - now apply (barrier_later i G).
  - intros c H. apply (asked_later i G); auto.
  - now rewrite Said.
Qed.

Lemma sim_may_start {G i} {k : work} : Sim G i k -> may_start G i k.
Proof.
  intros [_ [] _]. split; auto; [tauto|]. intros V. eapply fits_follower. auto.
Qed.

Lemma does_install G i p m (k : work) : Sim G i k -> In (p, m) (posts G) -> started k = true ->
  may_install k m = true ->
  Does G i (begin (start (install_snapshot k m))).
Proof.
  intros Z Post St May. destruct (sim_may_start Z) as [_ Barrier Request _ Fit].
  destruct (S_posts _ (global_sound Z) p m Post) as (_ & _ & _ & Installed & _). pose proof Installed as [Last Cf].
  unfold install_snapshot. set (next := mkdurable _ _ _ _ _ _ _ _).
  assert (M : moves G i next).
  { pose proof (installs G i p m) as Step. cbv zeta in Step. rewrite (sim_disk Z) in Step. unfold next.
    rewrite (sim_name Z).
    exact (moves_stable _ _ _ (moves_once _ _ _ Z (Step St Post May))). }
  apply andb_prop in May as [[[Le%Nat.leb_le _]%andb_prop _]%andb_prop Listed].
  pose proof (moves_own _ _ _ M) as O.
  destruct (Nat.ltb_spec (epoch (config k)) (epoch (config m))) as [Newer|Same].
  - apply (does_start G i (with_rows (with_configuration next (config m)) []) Z); [|split].
    + apply (moves_then _ _ _ _ M). intros G' E Now. rewrite <- Now. apply enters; rewrite ?Now.
      * exact (installed_later _ _ _ E _ Installed).
      * apply le_n.
      * exact (O_cut _ _ _ O).
      * intros []; now left.
    + exact (stable_settled (continue_as m k)).
    + apply (barrier_entered G next (config m) Z); [lia| |exact Barrier]. intros r. exact (blocked_all _ _ r O).
    + intros c H. exact (Request c (request_entered next (config m) c H)).
    + now split.
    + intros _. apply (fits_silent G i (config m) _ Z); [auto|now rewrite <- (sim_name Z)|]. right.
      now rewrite (sim_disk Z).
  - assert (Config : config m = config k) by (destruct (sim_installed Z) as [_ <-]; rewrite <- Cf; f_equal; lia).
    apply (does_start G i next Z M). split; [apply stable_settled|exact Barrier|exact Request| |].
    + intros V. change (is_listed (config m) (own_name k) = false) in V. congruence.
    + intros _. cbn [next config joined accepted]. rewrite Config in *.
      eapply fits_later; [apply incl_refl|auto| |apply Fit; unfold is_voter; now rewrite St].
      unfold ordered. cbn [next data]. rewrite stable_replica_ts. apply (vle_vmax_r width), sequencer_lt.
Qed.

Lemma does_snapshot G i p m (k : work) : Sim G i k -> In (p, m) (posts G) -> is_settled m -> Does G i (on_snapshot m k).
Proof.
  intros Z Post Settles. unfold on_snapshot. destruct (started k) eqn:St; cbn [negb].
  - destruct (may_install k m) eqn:May; [now apply (does_install G i p)|now apply does_now].
  - apply (does_start G i (with_rows (adopt_snapshot k m) []) Z).
    + apply moves_once; [exact Z|]. rewrite <- (sim_disk Z) in *. now apply (adopts G i p).
    + split; [exact Settles|now left|discriminate|now split|discriminate].
Qed.

Lemma does_promote G i reply (k : work) : Sim G i k -> is_posted G reply -> has_joined k reply = true ->
  Does G i (begin (start (promote k))).
Proof.
  intros Z (m & Post & Ep & Ts & _) H. destruct (sim_may_start Z) as [Settles _ Request Idle _].
  apply andb_prop in H as [[[[St%negb_true_iff Listed]%andb_prop Same%Nat.eqb_eq]%andb_prop _]%andb_prop Has%vleb_spec].
  rewrite (sim_name Z) in Listed. destruct (sim_installed Z) as [Last Cf]. pose proof (global_sound Z) as S.
  destruct Idle as [Joined Accepted]; [unfold is_voter; now rewrite St|].
  apply (does_start G i _ Z); [|split; auto].
  - apply moves_once; [exact Z|]. rewrite <- (sim_disk Z) in *.
    apply (starts G i (g_sender reply) m); auto; [|congruence]. split; [exact Post|now rewrite Ts].
  - cbn [promote barrier]. destruct (Nat.eq_dec (ordered k) 0) as [|Some]; [now left|right]. split.
    + (* The founders have started, so this is a later epoch. *)
      destruct (epoch (config k)); [|lia]. rewrite <- Cf in Listed.
      destruct (S_founders _ S i Listed) as (first & H & _).
      apply (S_posts _ S) in H as (_ & _ & _ & _ & H & _). rewrite (sim_disk Z) in H. congruence.
    + left. destruct (X_counted _ _ (sim_own Z) sequencer (ordered k) sequencer_lt)
        as [(r & H & O & N)|(a & H & O & _)].
      * unfold ordered in *. lia.
      * exists r. splits; auto. lia.
      * apply (X_gaps _ _ (sim_own Z)) in H. unfold sequencer in O. lia.
  - intros _. cbn [promote config joined accepted]. rewrite Joined, Accepted. apply (fits_silent G i _ _ Z); auto.
    left. now rewrite (sim_disk Z).
Qed.

(** ** All data actions *)

Lemma nodup_map_filter {A B} (f : A -> B) keep l : NoDup (map f l) -> NoDup (map f (filter keep l)).
Proof.
  induction l as [|x l IH]; [auto|]. intros [New N]%NoDup_cons_iff. cbn. destruct (keep x); [constructor|]; auto.
  contradict New. exact (incl_map f (incl_filter keep l) _ New).
Qed.

Lemma sim_give_up G i c (k : work) : Sim G i k -> Sim G i (on_give_up c k).
Proof.
  intros Z. pose proof (L_waiting _ _ _ _ _ Z) as Asked. destruct (L_requests _ _ _ _ _ Z) as [Once Forced].
  pose proof (L_idle _ _ _ _ _ Z) as Idle. unchanged Z.
  - intros q [Q _]%filter_In. auto.
  - split; [now apply nodup_map_filter|]. intros x [X _]%filter_In. auto.
  - intros V. destruct (Idle V) as (? & None & ?). cbn [on_give_up set_requests state requests]. rewrite None. auto.
Qed.

Theorem data_action_does C x G i k k' : Sim G i k -> Arrived updates queries G i x -> data_action C x k k' ->
  Does G i k'.
Proof.
  intros Z A Action. destruct Action; try subst x; cbn [Arrived] in A.
  - apply does_now. unchanged Z.
  - apply does_now. unchanged Z.
  - now apply does_now, sim_emit.
  - apply does_now. destruct Z as [I L Sent]. split; [exact I|exact L|]. intros o [H _]%filter_In. auto.
  - now apply does_now, sim_emit.
  - now apply does_gossip.
  - now apply does_poll.
  - destruct (does_post _ _ _ Z) as (G' & E & Z' & Post); [assumption|]. exists G'. split; [exact E|].
    apply sim_emit; [exact Z'|]. split; [exact Post|exact (L_settled _ _ _ _ _ Z)].
  - now apply does_now, sim_reply.
  - now apply does_now, (sim_refuse G i x c why prev).
  - now apply does_now, (sim_answer _ _ _ prev).
  - apply does_now, sim_waiting; [exact Z|]. intros q [->|[Q _]%filter_In]%in_insert_sorted; [now split|now apply Z].
  - now apply does_now, sim_answer_waiting.
  - now apply does_now, sim_give_up.
  - now apply does_collect.
  - now apply does_trim.
  - now apply does_record.
  - apply does_merge_log; [exact Z|]. intros r [[R Shown]%A _]%filter_In. split; [exact R|right].
    exists (g_sender g), (g_epoch g). now apply andb_prop in H0 as [[|?%Nat.ltb_lt]%orb_prop _]; auto.
  - now apply does_learn_table.
  - apply does_switch_epoch; auto. now apply A.
  - destruct A as [[p Post] Settles]. now apply (does_snapshot G i p).
  - now apply (does_promote G i reply).
  - exact (does_start G i k Z (moves_now G i k Z (sim_disk Z)) (sim_may_start Z)).
  - apply (does_pass_gap G i h); auto. now apply A.
Qed.
End DataActions.
