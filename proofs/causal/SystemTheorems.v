(** The main theorems about the transition system, collected for review. They say more than [Claim], for example that
    gossip eventually stops, but they need more definitions.

    To trust them, read this file, [System] (which defines runs), and these definitions with their own dependencies
    (check.sh verifies that none is missing): Timestamp [get] [vle] [veq]; Replica [Params] [nM] [urec] [r_seq] [rm0]
    [known] [replay]; Execution [ordered]; Safety [law]; Refinement [asked] [Sim]; Convergence [calm] [fair]
    [converged]; SystemQuiescence [told] [remember]; Quiescence [rests] [answers] [knows_all] [partners_kept];
    HandlerQuiescence [event] [undisturbed]; Handlers [cfg] [mgr] [start] [is_owed]. The proofs need no trust: Coq
    checks them. Nor do the functions that the claim is about (Handlers [on_update] [on_query_message] [on_gossip]
    [on_pull] [on_gossip_timer] [on_start]); but see the README for how they are tied to src.

    Vocabulary. [nR] replicas are writable, [nX] more are read-only, [nM] is their sum; all three are arbitrary, and
    count places, including unused ones. [vle nR u v] is [u <= v] in each of the [nR] entries, [veq] is equality in
    each. In a state [s] of the system:

    - [rms s i] is replica [i]: [rts] replica timestamp, [vts] value timestamp, [pend] and [done] the log (waiting,
      executed), [exec] executed operation table, [fin] watermarks, [gone] discarded, [val] value.
    - [acc s] are all records that were ever created.
    - [hist s i] are the records that [i] applied, in order. It is kept for the statement only; no function reads it.
    - [net s] is every message that was ever sent. Any of them may arrive at any time, again, or never.
    - [gdep s c] are the records of which the client knew when it submitted [c]: those of its own updates that were
      replied to, all that its answers reflected, and those that other clients told it of. This mentions no timestamp.
    - [lied s] says whether a client ever sent dependencies that it had not seen.
    - [member s i] says that place [i] belongs to a member of the cluster. The members never change. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution System Invariant Preservation Reachable Safety
  Fragments Convergence Refinement Quiescence SystemQuiescence HandlerEffects HandlerQuiescence.

Section SystemTheorems.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation veq := (veq nR).
Notation urec := (@urec Op).
Notation st := (@st Op Val).
Notation mgr := (@mgr Op Val).

(** The properties of replica [i] in every state, even with dishonest clients. *)
Record Correct (s : st) (i : nat) : Prop := {
  (** The value is the result of the history; of each update, [apply] ran once, on the first of its
      records that came, and [also] for each further one. ([replay] says just this.) *)
  value_is_history : val (rms s i) = replay [] v0 (hist s i);
  (** No record is applied twice, and only existing records are applied. *)
  history_is_real : NoDup (hist s i) /\ incl (hist s i) (acc s);
  (** Causal order by timestamps: a record is applied after its dependencies. *)
  causal : forall l1 u l2 d, hist s i = l1 ++ u :: l2 -> In d (acc s) -> vle (r_ts d) (r_prev u) -> In d l1;
  (** Causal order by the records that clients had seen. *)
  session : forall l1 u l2 d, hist s i = l1 ++ u :: l2 -> In d (gdep s (r_cid u)) -> In d l1;
  (** The value timestamp covers exactly the applied records, and the replica timestamp the received ones. *)
  value_ts_exact : forall r, In r (hist s i) <-> (In r (acc s) /\ vle (r_ts r) (vts (rms s i)));
  replica_ts_exact : forall r, received s i r <-> (In r (acc s) /\ r_seq r <= get (rts (rms s i)) (r_org r));
  value_within : vle (vts (rms s i)) (rts (rms s i));
  (** Garbage collection: a discarded record has reached all peers that may need it from this replica. *)
  log_safe : forall r j, received s i r -> ~ In r (pend (rms s i) ++ done (rms s i)) ->
    j < nM -> member s j -> minds i j -> received s j r;
  (** Garbage collection of the executed operation table: all records of a forgotten update are applied here, and every
      writable replica refuses the update. *)
  table_safe : forall c, In c (map r_cid (hist s i)) -> ~ In c (map fst (exec (rms s i))) ->
    (forall k, k < nR -> member s k -> known (rms s k) c = true) /\
    (forall r, In r (acc s) -> r_cid r = c -> In r (hist s i)) }.

(** The properties of replies to clients. *)
Record Answered (s : st) : Prop := {
  (** A reply to an update: it is recorded, and the timestamp covers it. *)
  reply_true : forall c t d, In (MRep c t d) (net s) ->
    exists r, In r (acc s) /\ r_cid r = c /\ vle (r_ts r) t;
  (** An answer is the value of a causally ordered history [h]. It contains all records that the client had seen when
      it asked ([d]), and exactly the records that the answer's timestamp covers. *)
  answer_true : forall c v t d h, In (MQrep c v t d h) (net s) ->
    incl d h /\ v = replay [] v0 h /\ NoDup h /\ ordered (acc s) h /\
    (forall r, In r h <-> In r (acc s) /\ vle (r_ts r) t) }.

(** Replicas with equal value timestamps have equal values, for every lawful service. *)
Definition Convergent (s : st) : Prop := forall i j, i < nM -> j < nM ->
  veq (vts (rms s i)) (vts (rms s j)) -> law s -> val (rms s i) = val (rms s j).

Theorem safety (s : st) : reach s -> (forall i, i < nM -> Correct s i) /\ Answered s /\ Convergent s.
Proof.
  intros R. split; [intros i Hi; pose proof (loc s R i Hi) as L|split].
  - constructor; [apply L|split; [eapply nodup_app_l; apply L|intros r Hr; now apply (hist_acc s R i)]|
      intros l1 u l2 d; exact (causal_order s R i l1 u l2 d Hi)|
      intros l1 u l2 d; exact (session_causal_order s R i l1 u l2 d Hi)|
      exact (fun r => value_is_downset s R i r Hi)|exact (fun r => replica_ts_correct s R i r Hi)|
      exact (value_le_replica s R i Hi)|exact (fun r j H H0 => gc_safe s R i r Hi H H0 j)|
      exact (fun c => egc_safe s R i c Hi)].
  - constructor; intros; [eapply replied_is_recorded|eapply query_consistency]; eauto.
  - intros i j Hi Hj. now apply convergence_by_law.
Qed.

(** Every handler call is a run of the system: its result satisfies [safety], and its messages are in [net]
    ([Sim]). *)
Theorem handlers (C : cfg) (s : st) (i : nat) (m : mgr) :
  (forall j, In j (partners C) -> j < nM) -> (forall j, In j (absent C) -> ~ member s j) ->
  reach s -> i < nM -> member s i -> rms s i = core m -> asked s m ->
  (forall q, In (MReq q) (net s) -> exists s', Sim steps i s (on_update C m q) s') /\
  (forall c prev d, In (MQry c prev d) (net s) -> exists s', Sim steps i s (on_query_message C m c prev) s') /\
  (forall g, In (MGsp g) (net s) -> g_dst g = i -> exists s', Sim steps i s (on_gossip C m g) s') /\
  (forall j t, j < nM -> exists s', Sim steps i s (on_pull C m j t) s') /\
  (forall j, j < nM -> exists s', Sim steps i s (on_gossip_timer C m j) s') /\
  exists s', Sim steps i s (start (on_start C (rms s i))) s'.
Proof.
  intros HC HA R Hi Hmi Hm Ha. repeat split; intros; [now apply update_is_steps|now apply query_is_steps with (d := d)|
    now apply gossip_is_steps|now apply pull_is_steps|now apply timer_is_steps|now apply start_is_steps].
Qed.

(** Liveness. Take an infinite run from a reachable state, without new records after [t0].
    Let gossip be [fair]: infinitely often, every writable member gets a message through to every other member, or has
    nothing to send. Then eventually every member has received every record, and all value timestamps are equal. If
    clients were always honest, every member has applied every record ([converged]). *)
Theorem liveness (run : nat -> st) (t0 : nat) :
  reach (run 0) -> (forall t, calm (run t) (run (S t))) -> fair run ->
  (forall t, t0 <= t -> acc (run t) = acc (run t0)) ->
  exists t1, forall t, t1 <= t -> converged (run t).
Proof. intros. now apply converges with (t0 := t0). Qed.

(** After every handler, no query waits that can be answered, and nothing stays in the log that may be discarded
    ([rests]); and every query that waited before waits still, or is answered. *)
Theorem handlers_rest (C : cfg) (m : mgr) : rests C m ->
  (forall q, rests C (now (on_update C m q)) /\ answers m (on_update C m q)) /\
  (forall g, rests C (now (on_gossip C m g)) /\ answers m (on_gossip C m g)) /\
  (forall c prev, rests C (now (on_query_message C m c prev))) /\
  (forall j t, rests C (now (on_pull C m j t))) /\
  (forall j, rests C (now (on_gossip_timer C m j))) /\
  rests C (on_start C (core m)) /\ forall i, rests C (on_start C (rm0 i)).
Proof.
  intros R. exact (conj (fun q => update_rests C m q R) (conj (fun g => gossip_rests C m g R)
    (conj (fun c prev => query_rests C m c prev R) (conj (fun j t => pull_rests C m j t R)
    (conj (fun j => timer_rests C m j R) (conj (start_rests C (core m) (proj2 R)) (first_rests C))))))).
Qed.

(** Termination. Assume also that all places are members, that crashes stop, and that each replica keeps reaching the
    peers that keep records for it until they know its timestamp ([told]; acknowledgements ensure this). Then
    eventually every replica knows that all have all records, so timers send only pending acknowledgements. If clients
    were always honest, every log is empty, and no query with honest dependencies is blocked. *)
Theorem in_the_end (run : nat -> st) (t0 : nat) :
  reach (run 0) -> (forall t, calm (run t) (run (S t))) -> fair run ->
  (forall t, t0 <= t -> acc (run t) = acc (run t0)) ->
  told run -> remember run t0 -> (forall k, k < nM -> member (run 0) k) ->
  (exists t1, forall t i C (m : mgr), t1 <= t -> i < nM -> rms (run t) i = core m -> rests C m ->
     knows_all m /\
     (lied (run t) = false -> pend (core m) ++ done (core m) = []) /\
     forall j, partners_kept C m -> j < nM -> j <> i -> is_owed m j = false -> on_gossip_timer C m j = start m) /\
  ((forall t, lied (run t) = false) -> exists t1, forall t i C (m : mgr), t1 <= t -> i < nM ->
     rms (run t) i = core m -> rests C m -> forall u f c, ~ In (c, fts (fes (run u) f)) (waiting m)).
Proof.
  intros R0 G Hf Hq Ht Hr Ha. split.
  - destruct (becomes_quiescent run R0 G t0 Hf Hq Ht Hr Ha) as [t1 H1]. exists t1. intros t i C m Hle Hi Em [_ Tm].
    destruct (H1 t i C m Hle Hi Em Tm) as [K L]. split; [exact K|split; [exact L|]]. intros j A Hj Hn Ho.
    apply silent_timer; auto. rewrite <- Em. now rewrite (me_i _ i (reach_inv _ (run_reach run R0 G t)) Hi).
  - intros L. destruct (queries_are_answered run R0 G t0 Hf Hq L) as [t1 H1]. exists t1.
    intros t i C m Hle Hi Em [Pm _] u f c. apply (H1 t i Hle Hi); auto. now apply run_member, Ha.
Qed.

(** Termination for runs of the handlers that satisfy [undisturbed]. Eventually, every replica has applied all records
    and knows that its peers have them, the logs are empty, timers send only pending acknowledgements, and no query
    with honest dependencies is blocked. *)
Theorem handlers_become_quiescent (C : nat -> cfg) (s : nat -> st) (m : nat -> nat -> mgr) (ev : nat -> event) t0 :
  undisturbed C s m ev t0 -> exists t1, forall t i, t1 <= t -> i < nM ->
    (forall r, In r (acc (s t)) -> In r (hist (s t) i)) /\ knows_all (m t i) /\
    pend (core (m t i)) ++ done (core (m t i)) = [] /\
    (forall j, j < nM -> j <> i -> is_owed (m t i) j = false ->
      on_gossip_timer (C i) (m t i) j = start (m t i)) /\
    (forall u f c, ~ In (c, fts (fes (s u) f)) (waiting (m t i))).
Proof. exact (all_become_quiescent C s m ev t0). Qed.
End SystemTheorems.
