(** The invariant of the logs, and the changes of one replica that keep it. [ConsensusSafety] proves that consensus
    agrees on each position; here, that is a condition of [add_one].

    A state [st] has each replica's data [rms] and history [hist], and all records [acc] that any replica has accepted.
    The invariant [Inv] has two parts:
    - [Shared]: each record is well formed, stems from a request, is held by a writable replica, and has a unique
      number.
    - [Own], for each replica: its log and value fit its history ([Execution.LI]), its timestamp table claims only what
      the peers hold ([Knows]), and it has forgotten an update only if every writable replica has a record that
      acknowledges it ([closed]).

    Consensus can record a request after its client has acknowledged it. The executed operation table is safe
    nevertheless, because such a request has only one record. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution ReplicaFacts Positions Claim.

Section ForcedInvariant.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Notation req := (@req Op).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).

(** The replicas with their histories, all records, and the updates and queries of clients. *)
Record st := mkst {
  rms : nat -> rm; hist : nat -> list urec; acc : list urec; reqs : list req; queries : list (cid * vec) }.

Definition counts (v : vec) (r : urec) : Prop := r_seq r <= get v (r_org r).
Definition acks (a : urec) (c : cid) : Prop := fst (r_cid a) = fst c /\ snd c < r_ack a.

(** Some replica has had the value [v] with the timestamp [t]. *)
Definition snapshot (s : st) (v : Val) (t : vec) : Prop :=
  (exists j, replica j /\ vle t (vts (rms s j))) /\ Gen (acc s) t /\
  exists h, v = replay [] v0 h /\ NoDup h /\ ordered (acc s) h /\ turns SEQ h = seq 1 (get t SEQ) /\
    forall r, In r h <-> In r (acc s) /\ vle (r_ts r) t.

Definition decision (s : st) (q : req) (r : urec) : Prop := exists v t earlier n,
  snapshot s v t /\ vle (q_prev q) t /\ get t SEQ <= n /\
  r = mkrec SEQ (vset nR t SEQ (S n)) (q_cid q) (q_ack q) (vset nR t SEQ n) (decide v earlier (q_op q)).
Definition requested (s : st) (r : urec) : Prop := exists q,
  In q (reqs s) /\ q_cid q = r_cid r /\ q_ack q = r_ack r /\
  if is_forced (q_op q) then decision s q r else r_org r <> SEQ /\ q_prev q = r_prev r /\ q_op q = r_op r.

(** Two records of one origin that must be equal. *)
Definition collide (x r : urec) : Prop :=
  r_org x = r_org r /\ (r_seq x = r_seq r \/ r_org r = SEQ /\ r_cid x = r_cid r).

Record Shared (s : st) : Prop := {
  G_wf : forall r, In r (acc s) -> WF r;
  G_requested : forall r, In r (acc s) -> requested s r;
  G_holder : forall r, In r (acc s) ->
    exists j, writable j /\ counts (rts (rms s j)) r /\ (r_org r <> SEQ -> j = r_org r);
  G_unique : forall x r, In x (acc s) -> In r (acc s) -> collide x r -> x = r;
  G_names : forall q q', In q (reqs s) -> In q' (reqs s) -> q_cid q = q_cid q' -> q = q' }.

(** Replica [k] has the records under [v]. If they acknowledge a request that [k] has recorded, then [u]
    counts that record. *)
Definition Knows (s : st) (k : nat) (v u : vec) : Prop := vle v (rts (rms s k)) /\
  forall a r, In a (acc s) -> In r (acc s) -> counts v a -> r_org r = k -> acks a (r_cid r) -> counts u r.

(** Every writable replica has a record that acknowledges the request. *)
Definition closed (s : st) (c : cid) : Prop :=
  exists a, In a (acc s) /\ acks a c /\ forall k, writable k -> counts (rts (rms s k)) a.

Record Own (s : st) (i : nat) (a : rm) (h : list urec) : Prop := {
  O_log : LI (acc s) i a h;
  O_count : forall o n, o < nR -> 0 < n <= get (rts a) o ->
    exists r, In r (acc s) /\ r_org r = o /\ r_seq r = n;
  O_table : forall k, replica k -> Knows s k (tget a k) (rts a);
  O_gone : forall k, replica k -> i < nR \/ k < nR -> Knows s k (gone a) (rts a);
  O_forgot : forall r, In r h -> ~ In (r_cid r) (keys a) ->
    closed s (r_cid r) /\ forall x, In x (acc s) -> r_cid x = r_cid r -> In x h;
  O_finished : forall c, snd c < lowof (fin a) (fst c) -> exists r, In r (acc s) /\ acks r c }.

Record Inv (s : st) : Prop := {
  I_shared :> Shared s;
  I_own : forall i, replica i -> Own s i (rms s i) (hist s i) }.

(** The meaning of a message. *)
Definition shown (s : st) (o : @out Op Val) : Prop := match o with
  | OReply c t => Gen (acc s) t /\ exists r, In r (acc s) /\ r_cid r = c /\ vle (r_ts r) t
  | OAnswer c v t => (exists prev, In (c, prev) (queries s) /\ vle prev t) /\ snapshot s v t
  | OGossip g => replica (g_src g) /\ incl (g_log g) (acc s) /\ (g_comp g = true ->
      Knows s (g_src g) (g_ts g) (g_ts g) /\ forall k, replica k -> Knows s k (nth k (g_tbl g) []) (g_ts g))
  | ORefuse _ _ | OPull _ _ | OLost _ _ => True
  end.

(** ** Consequences *)
Lemma writable_replica k : writable k -> replica k.
Proof. unfold writable, replica, nM. lia. Qed.

Lemma counts_le u v r : WF r -> vle u v -> counts u r -> counts v r.
Proof. intros [W _] L C. specialize (L _ W). unfold counts in *. lia. Qed.

Lemma received_iff s i r : Inv s -> replica i ->
  In r (hist s i ++ pend (rms s i)) <-> In r (acc s) /\ counts (rts (rms s i)) r.
Proof. intros I Hi. apply (L_corr _ _ _ _ (O_log _ _ _ _ (I_own s I i Hi))). Qed.

Lemma hist_acc s i : Inv s -> replica i -> incl (hist s i) (acc s).
Proof. intros I Hi r Hr. apply (received_iff s i r I Hi), in_or_app. now left. Qed.
Lemma pend_acc s i : Inv s -> replica i -> incl (pend (rms s i)) (acc s).
Proof. intros I Hi r Hr. apply (received_iff s i r I Hi), in_or_app. now right. Qed.

Lemma own_records s r : Shared s -> In r (acc s) -> r_org r <> SEQ -> counts (rts (rms s (r_org r))) r.
Proof. intros G Hr N. destruct (G_holder s G r Hr) as (j & _ & C & E). now rewrite <- (E N). Qed.

Lemma one_record s x r : Shared s -> In x (acc s) -> In r (acc s) -> r_org r = SEQ -> r_cid x = r_cid r ->
  x = r.
Proof.
  intros G Hx Hr O E. apply (G_unique s G); auto. split; auto.
  destruct (G_requested s G x Hx) as (q & Hq & Eq & _ & A), (G_requested s G r Hr) as (p & Hp & Ep & _ & B).
  rewrite (G_names s G p q) in B by congruence. destruct (is_forced (q_op q)); [|tauto].
  destruct A as (v & t & l & n & _ & _ & _ & ->). now rewrite O.
Qed.

Lemma knows_le s k v u v' u' : Shared s -> vle v' v -> vle u u' -> Knows s k v u -> Knows s k v' u'.
Proof.
  intros G Lv Lu [A B]. split; [eapply vle_trans; eauto|]. intros a r Ha Hr C O K.
  apply (counts_le u); [now apply G|auto|]. apply (B a r); auto. apply (counts_le v'); auto. now apply G.
Qed.
Lemma knows_nil s k u : Shared s -> Knows s k [] u.
Proof.
  intros G. split; [apply vle_nil|]. intros a r Ha _ C. destruct (G_wf s G a Ha) as (_ & _ & W).
  unfold counts in C. rewrite get_nil in C. lia.
Qed.
Lemma knows_max s k v v' u : Shared s -> Knows s k v u -> Knows s k v' u -> Knows s k (vmax nR v v') u.
Proof.
  intros G [A B] [A' B']. split; [now apply vmax_lub|]. intros a r Ha Hr C. unfold counts in C.
  rewrite get_vmax in C by apply (G_wf s G a Ha). apply Nat.max_le in C as [C|C]; eauto.
Qed.
Lemma knows_self s k : Shared s -> replica k -> Knows s k (rts (rms s k)) (rts (rms s k)).
Proof. intros G [_ N]. split; [apply vle_refl|]. intros a r _ Hr _ <- _. now apply own_records. Qed.

Lemma history_once s i : Inv s -> replica i -> NoDup (hist s i).
Proof.
  intros I Hi. pose proof (L_nd _ _ _ _ (O_log _ _ _ _ (I_own s I i Hi))) as N.
  induction (pend (rms s i)) as [|r l IH]; [now rewrite app_nil_r in N|now apply NoDup_remove_1, IH in N].
Qed.

Lemma gen_bound (h : list urec) v k n : k < nR -> Forall (fun r => get (r_ts r) k <= n) h -> Gen h v ->
  get v k <= n.
Proof. rewrite Forall_forall. intros Hk B G. destruct (G k Hk) as [|(r & Hr%B & X)]; lia. Qed.

(** A history has the forced updates by position, without a gap. *)
Lemma history_turns s i : SEQ < nR -> Inv s -> replica i ->
  turns SEQ (hist s i) = seq 1 (get (vts (rms s i)) SEQ).
Proof.
  intros place I Hi. pose proof (O_log _ _ _ _ (I_own s I i Hi)) as L.
  assert (X : forall h l, hist s i = h ++ l ->
    exists n, turns SEQ h = seq 1 n /\ Forall (fun r => get (r_ts r) SEQ <= n) h).
  { induction h as [|r h IH] using rev_ind; intros l E; [now exists 0|]. rewrite <- app_assoc in E.
    destruct (IH _ E) as (n & T & B), (L_past _ _ _ _ L h r l E) as (v & G & Le).
    apply (gen_bound _ _ _ _ place B) in G. specialize (Le SEQ place).
    pose proof (hist_acc s i I Hi) as A. pose proof (history_once s i I Hi) as N. rewrite E in A, N.
    assert (Hr : In r (acc s)) by apply A, in_elt. rewrite turns_app, T. unfold turns, is_ordered. cbn [filter].
    destruct (G_wf s I r Hr) as (_ & W & Pos), (Nat.eqb_spec (r_org r) SEQ) as [O|O].
    2:{ exists n. rewrite app_nil_r, Forall_app. repeat constructor; auto. rewrite W; auto. lia. }
    assert (Free : ~ In (r_seq r) (turns SEQ h)).
    { rewrite turns_in. intros (x & Hx & Ox%Nat.eqb_eq & Sx). apply (NoDup_remove_2 _ _ _ N).
      rewrite <- (G_unique s I x r); auto using in_or_app. split; [congruence|auto]. }
    assert (Sq : r_seq r = S n).
    { destruct (G_requested s I r Hr) as (q & _ & _ & _ & D). destruct (is_forced _); [|tauto].
      destruct D as (u & t & e & k & _ & _ & _ & ->). revert Free Le. rewrite T, in_seq. unfold r_seq. simpl.
      rewrite !get_vset_eq by assumption. lia. }
    exists (S n). rewrite seq_S, Forall_app. cbn [map]. rewrite Sq. splits; auto.
    - revert B. apply Forall_impl. auto.
    - constructor; auto. now rewrite <- Sq, <- O. }
  destruct (X _ [] (app_nil_end _)) as (n & T & B). rewrite T. f_equal.
  apply Nat.le_antisymm; [|apply (gen_bound _ _ _ _ place B), L]. destruct n as [|n]; [lia|].
  assert (H : In (S n) (turns SEQ (hist s i))) by (rewrite T, in_seq; lia).
  apply turns_in in H as (r & Hr & O%Nat.eqb_eq & <-). unfold r_seq. rewrite O. now apply (L_hv _ _ _ _ L).
Qed.

Lemma snapshot_now s i : SEQ < nR -> Inv s -> replica i -> LF (rms s i) ->
  snapshot s (val (rms s i)) (vts (rms s i)).
Proof.
  intros place I Hi Fx. pose proof (O_log _ _ _ _ (I_own s I i Hi)) as L. split; [eauto using vle_refl|split].
  - apply (Gen_incl (hist s i)); [now apply hist_acc|apply L].
  - exists (hist s i). splits; [apply L|now apply history_once|apply L|now apply history_turns|].
    exact (hist_is_downset _ _ (G_wf s I) _ _ L Fx).
Qed.

Lemma reply_shown s i c t : Inv s -> replica i -> timestamp_of (rms s i) c = Some t -> shown s (OReply c t).
Proof.
  intros I Hi T. pose proof (O_log _ _ _ _ (I_own s I i Hi)) as L. unfold timestamp_of in T.
  set (all := _ ++ _) in T. assert (A : forall u, In u all -> shown s (OReply c u)).
  { intros u Hu. apply in_app_or in Hu as [Hu|Hu]; apply in_map_iff in Hu as (x & <- & Hx);
      apply filter_In in Hx as [Hx E]; apply ceqb_spec in E.
    - apply (pend_acc s i I Hi) in Hx. split; [now apply Gen_ts|eauto using vle_refl].
    - destruct x as [d u]. simpl in E. subst d. destruct (L_exec _ _ _ _ L _ _ Hx) as (K & B & _ & G).
      apply in_map_iff in K as (r & E & Hr). pose proof (hist_acc s i I Hi) as Hh.
      split; [now apply (Gen_incl (hist s i))|exists r; auto]. }
  destruct all as [|u l]; [easy|]. injection T as <-.
  apply (fold_vmax_closed (fun u => shown s (OReply c u))); auto.
  intros x y (Gx & r & Hr & E & Le) [Gy _]. split; [now apply Gen_vmax|]. exists r. splits; auto.
  eapply vle_trans; [exact Le|apply vle_vmax_l].
Qed.

Lemma gossip_shown s i j v asks relays : Inv s -> replica i ->
  shown s (OGossip (make_gossip (rms s i) j v asks relays)).
Proof.
  intros I Hi. pose proof (I_own s I i Hi) as O. simpl. rewrite (L_me _ _ _ _ (O_log _ _ _ _ O)).
  splits; auto.
  - intros r Hr. apply in_beyond, in_app_or in Hr as [Hr|Hr]; [now apply (pend_acc s i)|].
    apply (hist_acc s i); auto. now apply (L_done _ _ _ _ (O_log _ _ _ _ O)).
  - intros _. split; [apply knows_self; auto; apply I|]. intros k Hk. destruct relays.
    + rewrite nth_map_seq by apply Hk. now apply O.
    + destruct k; apply knows_nil, I.
Qed.

(** ** Later states *)
(** No replica has counted a new record, and its origin has no acknowledgement of a new causal one. *)
Definition fresh (s : st) (r : urec) : Prop := WF r /\
  (forall j, replica j -> ~ counts (rts (rms s j)) r) /\
  (r_org r <> SEQ -> forall a, In a (acc s) -> WF a -> counts (rts (rms s (r_org r))) a ->
    ~ acks a (r_cid r)).

Record ext (s s' : st) : Prop := {
  E_acc : incl (acc s) (acc s');
  E_new : forall r, In r (acc s') -> In r (acc s) \/ fresh s r;
  E_rts : forall j, vle (rts (rms s j)) (rts (rms s' j));
  E_vts : forall j, vle (vts (rms s j)) (vts (rms s' j));
  E_reqs : incl (reqs s) (reqs s');
  E_queries : incl (queries s) (queries s') }.

Lemma ext_refl s : ext s s.
Proof. constructor; auto using incl_refl, vle_refl. Qed.
Lemma ext_trans s1 s2 s3 : ext s1 s2 -> ext s2 s3 -> ext s1 s3.
Proof.
  intros A B. constructor; try (eapply incl_tran; [apply A|apply B]);
    try (intros j; eapply vle_trans; [apply A|apply B]).
  intros r Hr. destruct (E_new _ _ B r Hr) as [H|(W & N & K)]; [now apply A|]. right. split; auto. split.
  - intros j Hj C. apply (N j Hj). revert C. apply counts_le; auto. apply A.
  - intros O a Ha Wa C. apply K; auto; [now apply A|]. revert C. apply counts_le; auto. apply A.
Qed.

Section Later.
Variables s s' : st.
Hypothesis I : Inv s.
Hypothesis E : ext s s'.

Lemma counted_old j v r : replica j -> vle v (rts (rms s j)) -> In r (acc s') -> counts v r -> In r (acc s).
Proof.
  intros Hj L Hr C. destruct (E_new _ _ E r Hr) as [|(W & N & _)]; auto. destruct (N j Hj).
  now apply (counts_le v).
Qed.
Lemma covered_old j v r : replica j -> vle v (vts (rms s j)) -> In r (acc s') -> vle (r_ts r) v ->
  In r (acc s).
Proof.
  intros Hj L Hr C. apply (counted_old j v); auto.
  - eapply vle_trans; [exact L|apply (I_own s I j Hj)].
  - apply WF_seq_le; auto. destruct (E_new _ _ E r Hr) as [H|H]; [now apply I|apply H].
Qed.
Lemma ordered_later j h : replica j -> (forall r, In r h -> In r (acc s) /\ vle (r_ts r) (vts (rms s j))) ->
  ordered (acc s) h -> ordered (acc s') h.
Proof.
  intros Hj B O l1 r l2 Eq x Hx L. apply (O l1 r l2 Eq); auto. apply (covered_old j (r_prev r)); auto.
  destruct (B r) as [Hr Lr]; [rewrite Eq; apply in_elt|]. eapply vle_trans; [|exact Lr].
  now apply WF_prev_ts, I.
Qed.

Lemma snapshot_later v t : snapshot s v t -> snapshot s' v t.
Proof.
  intros ((j & Hj & L) & G & h & V & N & O & T & M). split; [|split].
  - exists j. split; auto. eapply vle_trans; [exact L|apply E].
  - eapply Gen_incl; [apply E|exact G].
  - exists h. splits; auto.
    + apply (ordered_later j); auto. intros r Hr. apply M in Hr as []. eauto using vle_trans.
    + intros r. rewrite M. split; intros [A B]; split; auto; [now apply E|now apply (covered_old j t)].
Qed.

Lemma requested_later r : requested s r -> requested s' r.
Proof.
  intros (q & Hq & A & B & D). exists q. splits; auto; [now apply E|]. destruct (is_forced (q_op q)); auto.
  destruct D as (v & t & l & n & S & D). exists v, t, l, n. auto using snapshot_later.
Qed.

Lemma knows_later k v u : replica k -> Knows s k v u -> Knows s' k v u.
Proof.
  intros Hk [A B]. split; [eapply vle_trans; [exact A|apply E]|]. intros a r Ha Hr C O K.
  apply (counted_old k v) in Ha; auto. destruct (E_new _ _ E r Hr) as [H|(_ & _ & N)]; [eauto|].
  rewrite O in N. pose proof (G_wf s I a Ha) as W. destruct (N (proj2 Hk) a); eauto using counts_le.
Qed.

Lemma shown_later o : shown s o -> shown s' o.
Proof.
  destruct o as [c t|c v t| |g| |]; simpl; auto.
  - intros (G & r & Hr & X). split; [eapply Gen_incl; [apply E|exact G]|]. exists r. split; auto. now apply E.
  - intros ((p & Hp & L) & S). split; [|now apply snapshot_later]. exists p. split; auto. now apply E.
  - intros (A & B & D). splits; auto; [eapply incl_tran; [exact B|apply E]|]. intros X.
    destruct (D X). auto using knows_later.
Qed.

Lemma own_later i a h : Shared s' -> replica i -> rts a = rts (rms s i) -> vle (vts a) (rts a) ->
  Own s i a h -> Own s' i a h.
Proof.
  intros G Hi R V O. pose proof (O_log _ _ _ _ O) as L.
  assert (Old : forall r, In r (acc s') -> counts (rts a) r -> In r (acc s)).
  { intros r. apply (counted_old i); auto. rewrite R. apply vle_refl. }
  assert (Hh : incl h (acc s)) by (intros r Hr; apply (L_corr _ _ _ _ L), in_or_app; now left).
  constructor.
  - constructor; try apply L.
    + intros r. rewrite (L_corr _ _ _ _ L r). split; intros [A B]; split; auto. now apply E.
    + intros l1 r l2 Eq x Hx Le. apply (L_ord _ _ _ _ L l1 r l2 Eq); auto. apply Old; auto.
      assert (Hr : In r h) by (rewrite Eq; apply in_elt). apply WF_seq_le; [now apply G|].
      eapply vle_trans; [exact Le|]. eapply vle_trans; [apply WF_prev_ts, I; auto|].
      eapply vle_trans; [now apply (L_hv _ _ _ _ L)|exact V].
  - intros o n Ho Hn. destruct (O_count _ _ _ _ O o n Ho Hn) as (r & Hr & X). exists r. split; auto.
    now apply E.
  - intros k Hk. now apply knows_later, O.
  - intros k Hk M. now apply knows_later, O.
  - intros r Hr N. destruct (O_forgot _ _ _ _ O r Hr N) as [(b & Hb & K & All) B].
    pose proof (G_wf s I b Hb) as W. split.
    + exists b. splits; auto; [now apply E|]. intros k Hk. eapply counts_le; [exact W|apply E|auto].
    + intros x Hx Ec. destruct (Nat.eq_dec (r_org x) SEQ) as [Ox|Ox].
      * rewrite <- (one_record s' r x); auto. now apply E, Hh.
      * destruct (E_new _ _ E x Hx) as [H|([Wx _] & _ & Nx)]; auto. rewrite Ec in Nx.
        destruct (Nx Ox b); auto. now apply All.
  - intros c Hc. destruct (O_finished _ _ _ _ O c Hc) as (r & Hr & K). exists r. split; auto. now apply E.
Qed.

Lemma own_stays i : Shared s' -> replica i -> Own s' i (rms s i) (hist s i).
Proof. intros G Hi. apply own_later; auto; apply (I_own s I i Hi). Qed.

Lemma holder_later r : In r (acc s) ->
  exists j, writable j /\ counts (rts (rms s' j)) r /\ (r_org r <> SEQ -> j = r_org r).
Proof.
  intros Hr. destruct (G_holder s I r Hr) as (j & Hj & C & O). exists j. splits; auto. revert C.
  apply counts_le; [now apply I|apply E].
Qed.

Lemma shared_later : acc s' = acc s ->
  (forall q q', In q (reqs s') -> In q' (reqs s') -> q_cid q = q_cid q' -> q = q') -> Shared s'.
Proof.
  intros A N. constructor; rewrite ?A; auto using holder_later; try apply I.
  intros r Hr. now apply requested_later, I.
Qed.
End Later.

(** ** Changes of one replica *)
Section Changes.
Variables (i : nat) (New : urec -> Prop).
Hypothesis Hi : replica i.

(** Replica [i] has become [a] with the history [h], and the records that it has made satisfy [New]. *)
Record Moved (s : st) (a : rm) (h : list urec) (s' : st) : Prop := {
  M_inv : Inv s';
  M_ext : ext s s';
  M_rm : rms s' i = a;
  M_hist : hist s' i = h;
  M_others : forall j, j <> i -> rms s' j = rms s j /\ hist s' j = hist s j;
  M_clients : reqs s' = reqs s /\ queries s' = queries s;
  M_new : forall r, In r (acc s') -> In r (acc s) \/ New r }.

Lemma moved_refl s : Inv s -> Moved s (rms s i) (hist s i) s.
Proof. intros I. constructor; auto using ext_refl. Qed.
Lemma moved_trans s a h s1 a' h' s2 : Moved s a h s1 -> Moved s1 a' h' s2 -> Moved s a' h' s2.
Proof.
  intros [_ E _ _ O [R Q] N] [I' E' A' H' O' [R' Q'] N']. constructor; auto.
  - eapply ext_trans; eauto.
  - intros j Hj. destruct (O j Hj), (O' j Hj). split; congruence.
  - split; congruence.
  - intros r Hr. destruct (N' r Hr); auto.
Qed.

Definition put (s : st) (a : rm) (h all : list urec) : st :=
  mkst (fun j => if j =? i then a else rms s j) (fun j => if j =? i then h else hist s j) all
    (reqs s) (queries s).

Lemma put_ext s a h l : vle (rts (rms s i)) (rts a) -> vle (vts (rms s i)) (vts a) ->
  (forall r, In r l -> In r (acc s) \/ fresh s r) -> ext s (put s a h (l ++ acc s)).
Proof.
  intros R V N. constructor; simpl; auto using incl_refl, incl_appr.
  - intros r Hr. apply in_app_or in Hr as []; auto.
  - intros j. destruct (Nat.eqb_spec j i) as [->|]; auto using vle_refl.
  - intros j. destruct (Nat.eqb_spec j i) as [->|]; auto using vle_refl.
Qed.

Lemma put_moved s a h all : let s' := put s a h all in Inv s -> ext s s' -> Shared s' -> Own s' i a h ->
  (forall r, In r all -> In r (acc s) \/ New r) -> Moved s a h s'.
Proof.
  intros s' I E G O N. constructor; simpl; rewrite ?Nat.eqb_refl; auto.
  - split; auto. intros j Hj. simpl. destruct (Nat.eqb_spec j i) as [->|]; auto. now apply own_stays.
  - intros j Hj. now rewrite (proj2 (Nat.eqb_neq j i) Hj).
Qed.

(** A change that receives no record. *)
Lemma own_change s a h : Inv s -> Own s i a h -> rts a = rts (rms s i) -> vle (vts (rms s i)) (vts a) ->
  exists s', Moved s a h s'.
Proof.
  intros I O R V. assert (E : ext s (put s a h (acc s))).
  { apply (put_ext s a h []); auto; [rewrite R; apply vle_refl|easy]. }
  pose proof (shared_later _ _ I E eq_refl (G_names s I)) as G. eexists. apply put_moved; eauto.
  apply (own_later s); auto. apply O.
Qed.

Lemma set_table s t : Inv s -> (forall k, replica k -> Knows s k (nth k t []) (rts (rms s i))) ->
  exists s', Moved s (with_tbl (rms s i) t) (hist s i) s'.
Proof.
  intros I K. destruct (I_own s I i Hi). apply own_change; auto; [|apply vle_refl].
  constructor; auto. now apply LI_tbl.
Qed.

Lemma apply_stable s a l : Inv s -> settle (rms s i) = (a, l) -> LF a /\
  exists s', Moved s a (hist s i ++ l) s'.
Proof.
  intros I S. apply settle_settles in S; [|intros r Hr; now apply I, (pend_acc s i)].
  destruct (I_own s I i Hi) as [L Cn T Go Fo Fi].
  destruct (settles_LI _ _ (G_wf s I) _ _ _ S _ L) as (L' & Fx & R & Tb & Fn & Gn & V & K & K').
  split; auto. apply own_change; auto. constructor; unfold tget; rewrite ?R, ?Tb, ?Fn, ?Gn; auto.
  intros r Hr N. apply in_app_or in Hr as [Hr|Hr]; [|now apply K' in Hr]. destruct (Fo r Hr) as [A B]; auto.
  split; auto. intros x Hx Ec. apply in_or_app. auto.
Qed.

Lemma discard_records s upto : let a := rms s i in Inv s -> vle upto (rts a) ->
  (forall k, replica k -> k <> i -> i < nR \/ k < nR -> vle upto (tget a k)) ->
  exists s', Moved s (discard a upto) (hist s i) s'.
Proof.
  intros a I U K. destruct (I_own s I i Hi) as [L Cn T Go Fo Fi]. fold a in L, Cn, T, Go, Fo, Fi.
  pose proof (hist_acc s i I Hi) as Hh. pose proof (I_shared s I) as G. set (u := vmax nR (gone a) upto).
  assert (Ku : forall k, replica k -> i < nR \/ k < nR -> Knows s k u (rts a)).
  { intros k Hk M. apply knows_max; auto. destruct (Nat.eq_dec k i) as [->|N].
    - apply (knows_le s i (rts a) (rts a)); auto using vle_refl. now apply knows_self.
    - apply (knows_le s k (tget a k) (rts a)); auto using vle_refl. }
  assert (Stays : forall c, In c (keys a) -> In c (keys (discard a upto)) \/
    (exists b, In b (done a) /\ counts u b /\ acks b c) /\ forall x, In x (pend a) -> r_cid x <> c).
  { intros c Hc. apply in_map_iff in Hc as (p & <- & Hp).
    destruct (forgotten a (filter (fun r => r_seq r <=? get u (r_org r)) (done a)) (fst p)) eqn:X.
    - right. apply andb_true_iff in X as [X Y]. apply existsb_exists in X as (b & Hb & X). split.
      + apply filter_In in Hb as [Hb C]. apply andb_true_iff in X as [X1 X2]. exists b.
        apply Nat.leb_le in C. apply Nat.eqb_eq in X1. apply Nat.ltb_lt in X2. now unfold acks.
      + intros x Hx Ec. apply negb_true_iff, not_true_iff_false in Y. apply Y, existsb_exists. exists x.
        split; auto. now apply ceqb_spec.
    - left. apply in_map, filter_In. fold u. now rewrite X. }
  apply own_change; auto; [|apply vle_refl]. constructor; auto.
  - constructor; try apply L; cbn [discard exec pend done gone rts vts]; fold u.
    + intros c t Hc. apply filter_In in Hc as [Hc _]. now apply (L_exec _ _ _ _ L).
    + intros r Hr Hc. destruct (Stays _ (L_exec2 _ _ _ _ L r Hr Hc)) as [|[_ N]]; auto. now destruct (N r).
    + intros r Hr. apply filter_In in Hr as [Hr _]. now apply (L_done _ _ _ _ L).
    + apply NoDup_filter, L.
    + intros r Hr. destruct (L_log _ _ _ _ L r Hr) as [D|D].
      * destruct (r_seq r <=? get u (r_org r)) eqn:X; [right; now apply Nat.leb_le|left].
        apply filter_In. now rewrite X.
      * right. apply (counts_le (gone a)); [now apply G, Hh|apply vle_vmax_l|exact D].
    + apply vmax_lub; [apply L|exact U].
  - intros r Hr N. destruct (memc (r_cid r) (keys a)) eqn:M.
    2:{ apply Fo; auto. intros X. apply memc_spec in X. congruence. }
    apply memc_spec in M. destruct (Stays _ M) as [|[(b & Hb & C & A) Np]]; [easy|].
    apply (L_done _ _ _ _ L), Hh in Hb. split.
    + exists b. splits; auto. intros k Hk. apply (counts_le u); [now apply G| |exact C].
      apply Ku; [now apply writable_replica|right; apply Hk].
    + intros x Hx Ec. destruct (Nat.eq_dec (r_org x) SEQ) as [O|O]; [rewrite <- (one_record s r x); auto|].
      assert (W : writable (r_org x)) by (split; [apply (G_wf s G x Hx)|exact O]).
      destruct (Ku _ (writable_replica _ W) (or_intror (proj1 W))) as [_ B]. rewrite <- Ec in A.
      destruct (in_app_or (hist s i) (pend a) x) as [|X]; [apply received_iff; eauto|auto|now apply Np in X].
Qed.

(** The next record of an origin enters the log: an existing one, or a new one at a writable replica. *)
Lemma add_one s r : let a := rms s i in Inv s -> r_seq r = S (get (rts a) (r_org r)) -> WF r ->
  requested s r -> (forall x, In x (acc s) -> collide x r -> x = r) ->
  In r (acc s) \/ New r /\ i < nR /\ (r_org r <> SEQ -> r_org r = i /\ finished a (r_cid r) = false) ->
  exists s', Moved s (recv1 a r) (hist s i) s'.
Proof.
  intros a I Sq W Rq U K. set (s' := put s (recv1 a r) (hist s i) ([r] ++ acc s)).
  assert (R : vle (rts a) (rts (recv1 a r))).
  { intros o Ho. simpl. rewrite get_vset by assumption. destruct (Nat.eqb_spec o (r_org r)) as [->|]; lia. }
  assert (E : ext s s').
  { apply put_ext; auto; [apply vle_refl|]. intros x [<-|[]]. destruct K as [|(_ & _ & K)]; auto.
    destruct (find (fun x => (r_org x =? r_org r) && (r_seq x =? r_seq r)) (acc s)) as [x|] eqn:X.
    { apply find_some in X as [Hx X]. apply andb_true_iff in X as [X Y]. apply Nat.eqb_eq in X, Y.
      left. rewrite <- (U x Hx); [auto|split; auto]. }
    right. split; auto. split.
    - intros j Hj C. destruct (O_count _ _ _ _ (I_own s I j Hj) (r_org r) (r_seq r)) as (x & Hx & Eo & Es);
        [apply W|unfold counts in C; lia|].
      apply (find_none _ _ X) in Hx. now rewrite Eo, Es, !Nat.eqb_refl in Hx.
    - intros O b Hb _ C [A B]. destruct (K O) as [Eo Fi]. rewrite Eo in C. apply Nat.ltb_ge in Fi.
      pose proof (L_fin _ _ _ _ (O_log _ _ _ _ (I_own s I i Hi)) b) as L.
      rewrite received_iff, A in L by auto. specialize (L (conj Hb C)). unfold a in Fi. lia. }
  assert (G : Shared s').
  { constructor; [| | | |apply I].
    - intros x [<-|Hx]; auto. now apply I.
    - intros x Hx. apply (requested_later s); auto. destruct Hx as [<-|Hx]; auto. now apply I.
    - intros x [<-|Hx]; [|now apply (holder_later s)].
      destruct K as [|(_ & Wi & K)]; [now apply (holder_later s)|]. exists i. splits.
      + split; [exact Wi|apply Hi].
      + unfold counts. simpl. rewrite Nat.eqb_refl. simpl. now rewrite get_vset_eq by apply W.
      + intros O. symmetry. now apply K.
    - intros x y [<-|Hx] [<-|Hy] C; auto; [|now apply (G_unique s I)]. symmetry. apply U; auto.
      destruct C as [O [C|[C D]]]; split; auto. right. split; congruence. }
  exists s'. apply put_moved; auto; [|intros x [<-|Hx]; tauto]. fold s'.
  destruct (own_stays s s' I E i G Hi) as [L Cn T Go Fo Fi]. fold a in L, Cn, T, Go, Fo, Fi.
  assert (Hr : In r (acc s')) by now left. constructor; auto.
  - apply recv1_LI; auto; [apply G|intros x y Hx Hy A B; apply (G_unique s' G); auto; split; auto|].
    intros Hc. apply in_map_iff in Hc as (x & Ec & Hx).
    destruct (memc (r_cid r) (keys a)) eqn:M; [now apply memc_spec|]. destruct (Fo x Hx) as [_ B].
    { rewrite Ec. intros X. apply memc_spec in X. congruence. }
    destruct (proj1 (L_corr _ _ _ _ L r)); [apply in_or_app; auto|lia].
  - intros o n Ho. cbn [recv1 add_all rts]. rewrite get_vset by assumption. intros Hn.
    destruct (Nat.eqb_spec o (r_org r)) as [->|]; auto.
    destruct (Nat.eq_dec n (r_seq r)) as [->|]; [eauto|apply Cn; auto; lia].
  - intros k Hk. eapply knows_le; [exact G|apply vle_refl|exact R|now apply T].
  - intros k Hk M. eapply knows_le; [exact G|apply vle_refl|exact R|now apply Go].
  - intros c. cbn [recv1 add_all fin fold_left]. rewrite lowof_addlow.
    destruct (Nat.eqb_spec (fst c) (fst (r_cid r))) as [Ef|]; auto. rewrite <- Ef. intros Hc.
    apply Nat.max_lt_iff in Hc as [Hc|Hc]; auto. exists r. now unfold acks.
Qed.

Lemma add_nothing (a : rm) : add_all a (rts a) [] = a.
Proof. unfold add_all. simpl. rewrite app_nil_r. now destruct a. Qed.

Lemma add_received claimed l : forall s v l', Inv s -> incl l (acc s) ->
  take claimed (rts (rms s i)) l = (v, l') -> exists s', Moved s (add_all (rms s i) v l') (hist s i) s'.
Proof.
  induction l as [|r l IH]; simpl; intros s v l' I A T.
  { injection T as <- <-. rewrite add_nothing. eauto using moved_refl. }
  apply incl_cons_inv in A as [Hr A]. destruct (_ && _) eqn:C; [|eauto].
  apply andb_true_iff in C as [C _]. apply Nat.eqb_eq in C. destruct (take _ _ l) as [v1 l1] eqn:T1.
  injection T as <- <-. destruct (add_one s r) as (s1 & M); auto; try (now apply I).
  { intros x Hx. now apply (G_unique s I). }
  destruct (IH s1 v1 l1) as (s2 & M2);
    [apply M|eapply incl_tran; [exact A|apply M]|now rewrite (M_rm _ _ _ _ M)|].
  exists s2. rewrite add_all_cons. rewrite (M_rm _ _ _ _ M), (M_hist _ _ _ _ M) in M2.
  eapply moved_trans; eauto.
Qed.
End Changes.
End ForcedInvariant.
