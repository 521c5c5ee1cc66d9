(** Proves [SessionClaim] from [Claim], and from the lemmas behind its convergence.

    Each step of the front end has two phases. It first merges a timestamp and completes requests ([shrinks]), and then
    begins and transmits requests ([grows]). The [invariant] of the system says that the timestamp of a session covers
    the results that it has seen, and that all messages of a call cover its past. With it, each guarantee follows from
    one or two clauses of [safe].

    A second invariant, [all_honest], says that each timestamp outside the cluster is a merge of responses. A run of the
    system is a coarse run of its cluster, so the members converge, and apply the causal updates too.

    Below, [f] is a front end, [s] its state, [y] a system, and [k] a call. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node Claim Refinement Runs Convergence FairRuns Honesty ClaimHolds
  FrontEnd SessionClaim.

Section SessionHolds.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).
Notation record := (@record Op).
Notation flight := (@flight Op).
Notation client_state := (@client_state Op).
Notation client_message := (@client_message Op).
Notation effect := (@effect Op).
Notation client_input := (@client_input Op Val).
Notation client_event := (@client_event Val).
Notation system := (@system Op Val).
Notation call := (@call Op Val).

Lemma within_refl t : within t t.
Proof. exact (vle_refl width t). Qed.
Lemma within_trans a b c : within a b -> within b c -> within a c.
Proof. exact (vle_trans width a b c). Qed.
Lemma within_left a b : within a (vmax width a b).
Proof. exact (vle_vmax_l width a b). Qed.
Lemma within_right a b : within b (vmax width a b).
Proof. exact (vle_vmax_r width a b). Qed.
Local Hint Resolve within_refl within_left within_right : core.

(** ** One step of the front end *)

(** The fields of the open request [n] that never change. *)
Definition fixed (s : client_state) (n : nat) : option flight :=
  option_map (with_period 0) (find_flight n (open_requests s)).
Definition bounded (s : client_state) : Prop := forall n x, fixed s n = Some x -> n < next_number s.

Definition shrinks (s s' : client_state) : Prop := within (client_ts s) (client_ts s') /\
  next_number s' = next_number s /\ forall n x, fixed s' n = Some x -> fixed s n = Some x.

(** What is known of an effect of a step that ends in [s], and before which [next] was the next number. *)
Definition fits (f : front_end) (next : nat) (s : client_state) (o : effect) : Prop :=
  match o with
  | Send _ m => exists n x p, fixed s n = Some x /\ m = message_of f n (with_period p x)
  | SendTell _ t _ => t = client_ts s
  | Begins n r => next <= n <= next_number s /\ (is_tell r = false -> n < next_number s) /\
      (is_independent f r = false -> forall m x, fixed s m = Some x -> n <= m)
  | _ => True
  end.
Record grows (f : front_end) (s s' : client_state) (l : list effect) : Prop := {
  grows_ts : client_ts s' = client_ts s;
  grows_next : next_number s <= next_number s';
  grows_bounded : bounded s';
  grows_old : forall n x, fixed s n = Some x -> fixed s' n = Some x;
  grows_new : forall n x, fixed s' n = Some x -> fixed s n = Some x \/ next_number s <= n /\ f_prev x = client_ts s;
  grows_begun : forall n x, fixed s' n = Some x ->
    fixed s n = Some x \/ In (Begins n (f_request x)) l /\ is_tell (f_request x) = false;
  grows_effects : forall o, In o l -> fits f (next_number s) s' o }.

Lemma grows_trans f a b c l l' : grows f a b l -> grows f b c l' -> grows f a c (l ++ l').
Proof.
  intros [Ts Next _ Old New Begun Fits] [Ts' Next' Bounded Old' New' Begun' Fits'].
  split; auto; try (congruence || lia).
  - intros n x [[|]%New|[]]%New'; auto. right. split; [lia|congruence].
  - intros n x [[|[]]%Begun|[]]%Begun'; auto using in_or_app.
  - intros o [Ho%Fits|Ho%Fits']%in_app_or; destruct o; cbn [fits] in *; auto; try congruence.
    + destruct Ho as (n & x & p & ? & ?). eauto 6.
    + destruct Ho as (? & Used & Waited). split; [lia|]. split; [intros ?%Used; lia|].
      intros Dependent m x [|[]]%New'; [eauto|lia].
    + split; [lia|apply Ho].
Qed.

Lemma grows_same f s l : bounded s -> (forall o, In o l -> fits f (next_number s) s o) -> grows f s s l.
Proof. now split; auto. Qed.

Lemma transmit_fits f next s s' n x count o : fixed s' n = Some (with_period 0 x) ->
  In o (transmit f s n x count) -> fits f next s' o.
Proof.
  intros Open [(copy & <- & _)%in_map_iff|[<-|[]]]%in_app_or; [|exact I]. now exists n, (with_period 0 x), (f_period x).
Qed.

Lemma find_snoc n l m (x : flight) : find_flight n (l ++ [(m, x)]) =
  match find_flight n l with Some old => Some old | None => if m =? n then Some x else None end.
Proof. induction l as [|p l IH]; cbn; [|destruct (fst p =? n)]; auto. Qed.

Lemma waited f r s : must_wait f r s = false -> is_independent f r = false -> forall n, fixed s n = None.
Proof.
  unfold must_wait, fixed. intros [_ E]%orb_false_elim Dependent. rewrite Dependent in E.
  now destruct (open_requests s).
Qed.

Lemma send_first_grows f r s : is_tell r = false -> bounded s -> must_wait f r s = false ->
  grows f s (fst (send_first f r s)) (snd (send_first f r s)).
Proof.
  intros NoTell Bounded Ready. unfold send_first. set (x := mkflight _ _ _ _). cbn [fst snd].
  set (s' := mkclient_state _ _ _ _ _ _).
  assert (E : forall n, fixed s' n = if next_number s =? n then Some (with_period 0 x) else fixed s n).
  { intros n. specialize (Bounded n). unfold fixed in *. cbn [s' open_requests]. rewrite find_snoc.
    destruct (find_flight n _), (Nat.eqb_spec (next_number s) n); auto. specialize (Bounded _ eq_refl). lia. }
  split; auto; unfold bounded; cbn [s' next_number]; auto.
  1-4: intros n z; rewrite E; destruct (Nat.eqb_spec (next_number s) n); auto; try lia.
  - intros ?%Bounded. lia.
  - intros ?%Bounded. lia.
  - intros [= <-]. right. split; [lia|reflexivity].
  - intros [= <-]. subst n. cbn. auto.
  - intros o [<-|Ho]; [|eapply transmit_fits; [|exact Ho]; now rewrite E, Nat.eqb_refl].
    cbn [fits s' next_number]. repeat split; try lia. intros Dependent m z. rewrite E, (waited f r s) by auto.
    destruct (Nat.eqb_spec (next_number s) m); [lia|discriminate].
Qed.

Lemma send_queued_grows f queue : forall s, bounded s ->
  grows f s (fst (send_queued f queue s)) (snd (send_queued f queue s)).
Proof.
  induction queue as [|r rest IH]; intros s Bounded; cbn [send_queued]; [now split; auto|].
  destruct (must_wait f r s) eqn:Ready; [now split; auto|].
  assert (First : grows f s (fst (send_request f r s)) (snd (send_request f r s))).
  { destruct r; try now apply send_first_grows. apply grows_same; auto. intros o [<-|[<-|[]]]; [|reflexivity].
    cbn [fits send_request fst]. repeat split; try easy. intros Dependent m x. now rewrite (waited _ _ _ Ready). }
  eapply grows_trans; [exact First|apply IH, First].
Qed.

Definition ts_of (e : client_event) : vec := match e with Acknowledged _ t | Answered _ _ t => t | Told _ => [] end.

(** A result stems from the input [x], and belongs to a request that was open. *)
Definition is_due (f : front_end) (s : client_state) (x : client_input) (e : client_event) : Prop :=
  match e with
  | Acknowledged c t => x = UpdateReply c t /\ is_mine f c = true /\ is_open (number_of f c) s = true
  | Answered c v t => x = QueryReply c v t /\ is_mine f c = true /\ is_open (number_of f c) s = true
  | Told _ => True
  end.
Definition behaves (f : front_end) (s : client_state) (x : client_input) (k : reaction) : Prop := exists middle,
  shrinks s middle /\ grows f middle (new_state k) (effects k) /\
  (forall e, In e (events k) -> is_due f s x e /\ within (ts_of e) (client_ts middle)).

Lemma shrinks_bounded s s' : bounded s -> shrinks s s' -> bounded s'.
Proof. intros Bounded (_ & Next & Old) n x ?%Old%Bounded. lia. Qed.

Lemma complete_shrinks s s' n : shrinks s s' -> shrinks s (complete n s').
Proof.
  intros (Ts & Next & Old). repeat split; auto. intros m x Open. apply Old. revert Open. unfold fixed. cbn.
  enough (E : forall l : list (nat * flight),
    find_flight m (filter (fun p => negb (fst p =? n)) l) = if n =? m then None else find_flight m l).
  { rewrite E. now destruct (n =? m). }
  induction l as [|p l IH]; cbn; [now destruct (n =? m)|].
  destruct (Nat.eqb_spec (fst p) n) as [->|]; cbn; rewrite IH; [now destruct (n =? m)|].
  destruct (Nat.eqb_spec (fst p) m), (Nat.eqb_spec n m); congruence.
Qed.

Lemma handler_behaves f s x : bounded s -> behaves f s x (handle_client f s x).
Proof.
  intros Bounded.
  assert (Plain : forall s' told l, shrinks s s' -> (forall o, In o l -> fits f (next_number s') s' o) ->
    (forall e, In e told -> is_due f s x e /\ within (ts_of e) (client_ts s')) -> behaves f s x (mkreaction s' told l)).
  { intros s' told l Shrinks Fits Due. exists s'. eauto using grows_same, shrinks_bounded. }
  assert (Silent : forall s', shrinks s s' -> behaves f s x (silently s')) by now intros; apply Plain.
  assert (Next : forall s' told l, shrinks s s' ->
    (forall e, In e told -> is_due f s x e /\ within (ts_of e) (client_ts s')) ->
    behaves f s x (send_next f s' told l)).
  { intros s' told l Shrinks Due. pose proof (shrinks_bounded _ _ Bounded Shrinks). exists s'.
    split; [auto|split; [|auto]]. apply (grows_trans f s' s'); [|now apply send_queued_grows].
    apply grows_same; auto. now intros o (? & <- & _)%in_map_iff. }
  assert (Same : shrinks s s) by (repeat split; auto).
  assert (Merge : forall t, shrinks s (merge_ts t s)) by (repeat split; cbn; auto).
  assert (Retry : forall n count, behaves f s x (retry f n count s)).
  { intros n count. unfold retry. destruct (find_flight _ (open_requests s)) eqn:E; auto.
    apply Plain; [exact Same| |easy]. intros o. apply transmit_fits. unfold fixed. cbn. now rewrite E. }
  destruct x as [r|i|n|n|c t|c v t|c why|t body|p|n|]; cbn [handle_client]; auto.
  - now apply Next.
  - now apply Next.
  - apply Next; [now apply complete_shrinks|easy].
  - unfold on_update_reply. destruct (is_mine f c) eqn:Mine, (is_open _ s) eqn:Open; cbn [negb]; auto.
    apply Next; [now apply complete_shrinks|]. intros e [<-|[]]. cbn. auto.
  - unfold on_query_reply. destruct (is_mine f c) eqn:Mine, (is_open _ s) eqn:Open; cbn [andb]; auto.
    apply Next; [now apply complete_shrinks|]. intros e [<-|[]]. cbn. auto.
  - unfold on_refused. destruct (is_mine f c), why; cbn [negb]; auto.
  - apply Plain; [auto|easy|]. intros e [<-|[]]. split; [exact I|exact (vle_nil width _)].
  - unfold renew. destruct (find_flight _ (open_requests s)) as [x|] eqn:Open; auto. set (s' := set_open _ s).
    assert (E : forall m, fixed s' m = fixed s m).
    { intros m. unfold fixed. cbn. clear. induction (open_requests s) as [|p l IH]; cbn; auto.
      destruct (fst p =? n); cbn; now destruct (fst p =? m). }
    apply Plain; [repeat split; auto; intros m; now rewrite E| |easy].
    intros o [<-|[]]. exists n, (with_period 0 x), (label s). rewrite E. unfold fixed. now rewrite Open.
  - apply Silent. repeat split; auto. discriminate.
Qed.

Lemma send_queued_order f queue : forall s : client_state, let k := send_queued f queue s in
  queue = map call_request (calls_in (Val := Val) f [] (snd k)) ++ outbox (fst k).
Proof.
  induction queue as [|r rest IH]; intros s; cbn [send_queued]; auto. destruct (must_wait f r s); auto.
  cbn [fst snd]. unfold calls_in in *. rewrite flat_map_app, map_app, <- app_assoc, <- IH.
  destruct r; auto; cbn [send_request send_first snd flat_map]; unfold transmit; generalize 0 at 1;
    try reflexivity; intros start; cbn; revert start; induction (copies f); cbn; auto.
Qed.

Lemma calls_keep_order f s (x : client_input) : let k := handle_client f s x in
  queue_after x (outbox s) = map call_request (calls_in (Val := Val) f [] (effects k)) ++ outbox (new_state k).
Proof.
  assert (Next : forall (s : client_state) (told : list client_event) l, let k := send_next f s told l in
    outbox s = map call_request (calls_in (Val := Val) f [] (effects k)) ++ outbox (new_state k)).
  { intros s' told l. induction l; [apply send_queued_order|assumption]. }
  assert (Retry : forall n count, let k := retry (Val := Val) f n count s in
    outbox s = map call_request (calls_in (Val := Val) f [] (effects k)) ++ outbox (new_state k)).
  { intros n count. unfold retry, transmit. destruct (find_flight _ (open_requests s)); auto.
    cbn [effects]. now induction (seq _ _). }
  destruct x; cbn [handle_client queue_after]; unfold on_update_reply, on_query_reply, on_refused, renew;
    try apply Retry; try (now rewrite <- Next); auto.
  - destruct (negb _), (is_open (number_of f c) s); auto. now rewrite <- Next.
  - destruct (_ && _); auto. now rewrite <- Next.
  - destruct (negb _), why; auto.
  - now destruct (find_flight _ (open_requests s)).
Qed.

(** ** The invariant *)

Definition id_of (m : client_message) : request_id :=
  match m with UpdateMessage u => u_id u | QueryMessage c _ => c end.
Definition prev_of (m : client_message) : vec :=
  match m with UpdateMessage u => u_prev u | QueryMessage _ prev => prev end.
Definition is_posted (w : world) (m : client_message) : Prop :=
  match m with UpdateMessage u => In u (issued w) | QueryMessage c prev => In (c, prev) (asked w) end.
Definition is_genuine (w : world) (e : client_event) : Prop :=
  match e with
  | Acknowledged c t => was_sent w (Reply c t) | Answered c v t => was_sent w (Answer c v t) | Told _ => True
  end.
(** The events [l] are among the results [all], and [t] covers them. *)
Definition backs (all : list client_event) (t : vec) (l : list client_event) : Prop :=
  forall e, In e l -> In e all /\ within (ts_of e) t.

Lemma backs_more all all' t t' l : backs all t l -> incl all all' -> within t t' -> backs all' t' l.
Proof. intros Backs More Later e []%Backs. eauto using within_trans. Qed.

Lemma message_fields f n (x : flight) p : let m := message_of f n (with_period p x) in
  client (id_of m) = client_id f /\ serial (id_of m) = serial_of f n /\ prev_of m = f_prev x.
Proof. unfold message_of. cbn. now destruct (f_request x). Qed.

Lemma same_message f n (x : flight) p q : let m p := message_of f n (with_period p x) in
  id_of (m p) = id_of (m q) -> m p = m q.
Proof. unfold message_of. cbn. destruct (f_request x); cbn; congruence. Qed.

(** What holds of client [c] with the session [z], given the wire, the calls and the results of the system. *)
Record client_invariant (sent : list client_message) (begun : list call) (all : list client_event) (c : nat)
    (z : session) : Prop := {
  own_id : client_id (setup z) = c;
  own_bounded : bounded (variables z);
  own_seen : backs all (client_ts (variables z)) (seen z);
  own_open : forall n x, fixed (variables z) n = Some x ->
    is_tell (f_request x) = false /\ exists known, In (mkcall (setup z) n (f_request x) known) begun;
  own_messages : forall m, In m sent -> client (id_of m) = c -> serial (id_of m) < first_unused z /\
    forall n x, fixed (variables z) n = Some x -> serial (id_of m) = serial_of (setup z) n ->
      exists p, m = message_of (setup z) n (with_period p x);
  own_calls : forall k, In k begun -> client_id (caller k) = c -> let number := serial_of (caller k) (call_number k) in
    number <= first_unused z /\ (is_tell (call_request k) = false -> number < first_unused z) /\
    forall n x, fixed (variables z) n = Some x ->
      (is_tell (call_request k) = false -> number = serial_of (setup z) n -> backs all (f_prev x) (past k)) /\
      (is_independent (caller k) (call_request k) = false -> number <= serial_of (setup z) n);
  own_results : forall e id, In e all -> is_result_of id e -> client id = c ->
    serial id < first_unused z /\ (incarnation (setup z) <= serial id -> In e (seen z)) }.

Record invariant (y : system) : Prop := {
  cluster_reachable : reachable (cluster y);
  wire_posted : forall m, In m (wire y) <-> is_posted (cluster y) m;
  results_genuine : forall e, In e (results y) -> is_genuine (cluster y) e;
  letters_backed : forall l, In l (letters y) -> backs (results y) (letter_ts l) (news l);
  pasts_received : forall k, In k (calls y) -> incl (past k) (results y);
  no_leader : forall k, In k (calls y) -> client_id (caller k) <> leader_client;
  messages_backed : forall k m, In k (calls y) -> In m (wire y) -> identifies (id_of m) k ->
    backs (results y) (prev_of m) (past k);
  updates_called : forall u, In (UpdateMessage u) (wire y) -> exists k, In k (calls y) /\ identifies (u_id u) k /\
    (call_request k = RequestUpdate (u_op u) \/ call_request k = RequestIndependent (u_op u));
  results_called : forall e id, In e (results y) -> is_result_of id e -> exists k, In k (calls y) /\ identifies id k;
  calls_waited : forall k id e, In k (calls y) -> is_independent (caller k) (call_request k) = false ->
    In e (results y) -> is_result_of id e -> client id = client_id (caller k) ->
    incarnation (caller k) <= serial id < serial_of (caller k) (call_number k) -> In e (past k);
  clients_hold : forall c, client_invariant (wire y) (calls y) (results y) c (sessions y c) }.

Lemma has_id_in c l : has_id c l = true <-> In c l.
Proof.
  assert (Same : forall d, same_id c d = true <-> c = d).
  { destruct c, d. unfold same_id. cbn. rewrite !andb_true_iff, !Nat.eqb_eq. intuition congruence. }
  unfold has_id. rewrite existsb_exists. split; [now intros (d & ? & ->%Same)|exists c; now rewrite Same].
Qed.

(** Posting is a run of [Claim], if messages with equal identifiers are equal. *)
Lemma post_all (w : world) old l : reachable w -> (forall m, In m old <-> is_posted w m) ->
  (forall m, In m l -> client (id_of m) <> leader_client /\
    forall m', In m' (l ++ old) -> id_of m' = id_of m -> m' = m) ->
  let w' := fold_right post w l in
  reachable w' /\ outputs w' = outputs w /\ forall m, In m (l ++ old) <-> is_posted w' m.
Proof.
  intros Reached Old. induction l as [|m l IH]; intros Equal; [now split|]. cbn [fold_right app].
  destruct IH as (Reached' & Outputs & Posted).
  { intros a Ha. destruct (Equal a (or_intror Ha)) as [? Same]. split; auto. intros; apply Same; cbn; auto. }
  destruct (Equal m (or_introl eq_refl)) as [Client Same]. set (w' := fold_right post w l) in *. clearbody w'.
  destruct m as [u|c prev]; cbn [post]; [destruct (has_id _ _) eqn:E|]; (split; [|split; [exact Outputs|]]); auto.
  - apply has_id_in, in_map_iff in E as (u' & Id & Issued%(Posted (UpdateMessage u'))).
    rewrite (Same _ (or_intror Issued) Id) in Issued. intros m. rewrite <- Posted. split; [now intros [<-|]|now right].
  - apply (later w'), issues; auto. rewrite <- has_id_in. congruence.
  - intros m. cbn [In]. rewrite Posted. destruct m; cbn; intuition congruence.
  - now apply (later w'), asks.
  - intros m. cbn [In]. rewrite Posted. destruct m; cbn; intuition congruence.
Qed.

Section ClientStep.
Variables (y : system) (c : nat) (x : client_input) (heard : list client_event).
Hypotheses (Holds : invariant y) (Honest : c <> leader_client) (Reaches : reaches y c x heard).
Let f := setup (sessions y c).
Let s := variables (sessions y c).
Let reacts := handle_client f s x.
Let s' := new_state reacts.
Let known := events reacts ++ heard ++ seen (sessions y c).
Let all := events reacts ++ results y.
Let Own := clients_hold y Holds c.

Lemma step_facts : next_number s <= next_number s' /\ bounded s' /\ backs all (client_ts s') known /\
  (forall n z, fixed s' n = Some z -> fixed s n = Some z \/ next_number s <= n /\ f_prev z = client_ts s') /\
  (forall o, In o (effects reacts) -> fits f (next_number s) s' o) /\ forall e, In e (events reacts) -> is_due f s x e.
Proof.
  destruct (handler_behaves f s x (own_bounded _ _ _ _ _ Own)) as (middle & (Ts & Next & Old) & Grows & Due).
  fold reacts in Grows, Due. fold s' in Grows. destruct Grows as [Ts' Next' Bounded _ New _ Fits].
  rewrite Next, <- Ts' in *. do 2 (split; [assumption|]). split; [|split; [|split; [auto|apply Due]]].
  - intros e [New'|[Heard|Seen]%in_app_or]%in_app_or.
    + split; [apply in_or_app; auto|now apply Due].
    + destruct x; cbn in Reaches; try (now replace heard with (@nil client_event) in Heard by intuition).
      apply (backs_more _ _ _ _ _ (letters_backed y Holds _ Reaches)); auto; [apply incl_appr, incl_refl|].
      apply within_right.
    + apply (backs_more _ _ _ _ _ (own_seen _ _ _ _ _ Own)); auto. apply incl_appr, incl_refl.
  - intros n z [|]%New; auto.
Qed.

Lemma new_message m : In m (messages_in (effects reacts)) ->
  exists n z p, fixed s' n = Some z /\ m = message_of f n (with_period p z) /\
    client (id_of m) = c /\ serial (id_of m) = serial_of f n /\ prev_of m = f_prev z.
Proof.
  intros (o & Fits%step_facts & Hm)%in_flat_map. destruct o; try easy. destruct Hm as [<-|[]].
  destruct Fits as (n & z & p & Open & ->). exists n, z, p. rewrite <- (own_id _ _ _ _ _ Own).
  do 2 (split; auto). apply message_fields.
Qed.

Lemma new_call k : In k (calls_in f known (effects reacts)) ->
  exists n r, k = mkcall f n r known /\ fits f (next_number s) s' (Begins n r).
Proof. intros (o & Fits%step_facts & Hk)%in_flat_map. destruct o; try easy. destruct Hk as [<-|[]]. eauto. Qed.

Lemma new_result e id : In e (events reacts) -> is_result_of id e ->
  client id = c /\ exists n z, fixed s n = Some z /\ serial id = serial_of f n.
Proof.
  intros Due%step_facts Id. assert (is_mine f id = true /\ is_open (number_of f id) s = true) as [Mine Open].
  { destruct e; cbn in Id, Due; subst; tauto. }
  apply andb_prop in Mine as [Client%Nat.eqb_eq Serial%Nat.leb_le]. split; [now rewrite <- (own_id _ _ _ _ _ Own)|].
  exists (number_of f id). unfold is_open, fixed in *. destruct (find_flight _ (open_requests s)); [|easy].
  eexists. split; [reflexivity|unfold serial_of, number_of; lia].
Qed.

Lemma backs_still t l : backs (results y) t l -> backs all t l.
Proof. intros Backs. apply (backs_more _ _ _ _ _ Backs); auto. apply incl_appr, incl_refl. Qed.

Let y' := after_client handle_client y c x heard.
Local Hint Resolve backs_still : core.

Lemma own_step : client_invariant (wire y') (calls y') all c (mksession f s' known).
Proof.
  destruct step_facts as (Next & Bounded' & Known & Flights & _).
  pose proof Own as [Id Bounded _ Opened Messages Calls Results].
  unfold first_unused in *. fold f s in Id, Bounded, Messages, Calls, Results.
  split; auto; unfold first_unused; cbn [setup variables seen].
  - destruct (handler_behaves f s x Bounded) as (middle & (_ & _ & Old) & Grows & _).
    intros n z [(? & l & ?)%Old%Opened|[Begun ?]]%(grows_begun _ _ _ _ Grows); (split; [assumption|]).
    + exists l. apply in_or_app. auto.
    + exists known. apply in_or_app. left. apply in_flat_map. eexists. split; [exact Begun|now left].
  - intros m [(n & z & p & Open & E & _ & -> & _)%new_message|Old]%in_app_or Client.
    + pose proof (Bounded' _ _ Open). split; [unfold serial_of; lia|]. intros n' z' Open' Serial.
      replace n' with n in * by (unfold serial_of in *; lia). exists p. congruence.
    + destruct (Messages m Old Client) as [Used Same]. unfold serial_of in *. split; [lia|].
      intros n z [|[]]%Flights; [auto|lia].
  - intros k [(n & r & -> & Range & Used & Waited)%new_call|Old]%in_app_or Client.
    + cbn [caller call_number call_request past]. unfold serial_of. split; [lia|]. split; [intros ?%Used; lia|].
      intros m z Open. split; [|intros Dependent; specialize (Waited Dependent _ _ Open); lia].
      intros _ Serial. destruct (Flights _ _ Open) as [?%Bounded|[_ ->]]; [lia|exact Known].
    + destruct (Calls k Old Client) as (Range & Used & Open). unfold serial_of in *. split; [lia|].
      split; [intros ?%Used; lia|]. intros n z [[]%Open|[]]%Flights; [auto|]. split; [intros ?%Used|]; lia.
  - intros e id [New|Old]%in_app_or Result Client.
    + destruct (new_result e id New Result) as (_ & n & z & ?%Bounded & ->).
      split; [unfold serial_of; lia|]. intros _. apply in_or_app. auto.
    + destruct (Results e id Old Result Client). split; [unfold serial_of in *; lia|].
      unfold known. auto 8 using in_or_app.
Qed.

Lemma other_step d : d <> c -> client_invariant (wire y') (calls y') all d (sessions y d).
Proof.
  intros Other. destruct (clients_hold y Holds d) as [Id Bounded Seen Opened Messages Calls Results]. split; auto.
  - intros n z (? & l & ?)%Opened. split; [assumption|]. exists l. apply in_or_app. auto.
  - intros m [(n & z & p & _ & _ & ? & _)%new_message|Old]%in_app_or; [congruence|auto].
  - intros k [(n & r & -> & _)%new_call|Old]%in_app_or Client.
    + destruct Other. rewrite <- Client. apply Own.
    + destruct (Calls k Old Client) as (? & ? & Open). do 2 (split; auto). intros n z []%Open. auto.
  - intros e id [New|Old]%in_app_or Result; [|auto]. destruct (new_result e id New Result). congruence.
Qed.

Lemma client_step : invariant y'.
Proof.
  pose proof own_step as [Id _ Known Opened' Messages' Calls' Results']. cbn [setup variables seen] in *.
  pose proof Own as [_ _ _ Opened Messages Calls _]. unfold first_unused in Messages. fold f s in Messages, Calls.
  destruct (post_all (cluster y) (wire y) (messages_in (effects reacts))) as (Reached & Outputs & Posted);
    try apply Holds.
  { intros m (n & z & p & Open & E & Client & Serial & _)%new_message. split; [congruence|]. intros m' Sent Same.
    destruct (Messages' m' Sent) as [_ Form]; [congruence|]. destruct (Form n z Open) as [q ->]; [congruence|].
    subst m. now apply same_message. }
  split; auto.
  - intros e He. enough (is_genuine (cluster y) e).
    { destruct e; auto; cbn [is_genuine]; unfold was_sent; now rewrite (Outputs : outputs (cluster y') = _). }
    apply in_app_or in He as [Due%step_facts|Old]; [|now apply Holds].
    destruct e; [| |exact I]; destruct Due as [E _]; pose proof Reaches as Sent; rewrite E in Sent; apply Sent.
  - intros l [(o & Fits%step_facts & Hl)%in_flat_map|Old]%in_app_or; [|now apply backs_still, Holds].
    destruct o; try easy. destruct Hl as [<-|[]]. cbn [fits] in Fits. now rewrite Fits.
  - intros k [(n & r & -> & _)%new_call|Old]%in_app_or; [intros e; apply Known|now apply incl_appr, Holds].
  - intros k [(n & r & -> & _)%new_call|Old]%in_app_or; [cbn; congruence|now apply Holds].
  - intros k m Begun [(n & z & p & Open & _ & ? & ? & ->)%new_message|Sent]%in_app_or Identifies.
    + destruct Identifies as (? & ? & ?). apply (Calls' k Begun) with (n := n); auto; congruence.
    + apply in_app_or in Begun as [(n & r & -> & Range & _)%new_call|Old]; [|now apply backs_still, Holds].
      destruct Identifies as (_ & Client & Serial). cbn in Client, Serial.
      destruct (Messages m Sent); [congruence|unfold serial_of in *; lia].
  - intros u [(n & z & p & (? & l & Begun)%Opened' & E & _)%new_message|(k & ? & ?)%(updates_called y Holds)]%in_app_or.
    + eexists. split; [exact Begun|]. unfold message_of in E. cbn in E. unfold identifies.
      destruct (f_request z); inversion E; cbn; auto.
    + exists k. split; [apply in_or_app|]; auto.
  - intros e id He Result. enough (exists k, In k (calls y) /\ identifies id k) as (k & ? & ?).
    { exists k. split; [apply in_or_app|]; auto. }
    apply in_app_or in He as [New|Old]; [|now apply (results_called y Holds e)].
    destruct (new_result e id New Result) as (? & n & z & (? & l & Begun)%Opened & ?).
    eexists. split; [exact Begun|]. fold f. repeat split; cbn; congruence.
  - intros k id e [(n & r & -> & _)%new_call|Old]%in_app_or Dependent He Result Client Range.
    + cbn in Client, Range. apply (Results' e id); auto; [congruence|lia].
    + apply in_app_or in He as [New|He]; [|now apply (calls_waited y Holds k id)].
      destruct (new_result e id New Result) as (? & n & z & Open & ?).
      destruct (Calls k Old) as (_ & _ & Waited); [congruence|]. apply Waited in Open as [_ Later].
      specialize (Later Dependent). lia.
  - intros d. cbn [y' after_client sessions]. unfold replace.
    destruct (Nat.eqb_spec d c) as [->|]; [exact own_step|now apply other_step].
Qed.
End ClientStep.

Lemma invariant_holds y : possible handle_client y -> invariant y.
Proof.
  induction 1 as [founders setups Ids|y y' _ Holds [C i x Arrives|c x heard Honest Reaches|f source Later]].
  - split; try easy; [constructor|now intros []|]. intros c. split; try easy. apply Ids.
  - split; try apply Holds; [apply (later (cluster y)), handles; [apply Holds|auto]|].
    intros e Sent%Holds. destruct e; auto; destruct Sent as [j Sent]; exists j; apply in_or_app; auto.
  - now apply client_step.
  - split; try apply Holds. intros c. cbn [sessions wire calls results]. unfold replace.
    destruct (Nat.eqb_spec c (client_id f)) as [->|]; [|apply Holds].
    destruct (clients_hold y Holds (client_id f)) as [_ _ _ _ Messages Calls Results].
    assert (exists t l, new_session f (option_map (sessions y) source) = mksession f (resume f t 0) l /\
      backs (results y) t l) as (t & l & -> & Backs).
    { destruct source as [d|]; do 2 eexists; (split; [reflexivity|]); [apply (clients_hold y Holds d)|easy]. }
    assert (E : first_unused (Op := Op) (mksession f (resume f t 0) l) = incarnation f) by apply Nat.add_0_r.
    split; rewrite ?E; auto; [discriminate|discriminate|..].
    + intros m Sent [? _]%(Messages m Sent). split; [lia|discriminate].
    + intros k Begun (? & Used & _)%(Calls k Begun). split; [lia|]. split; [intros ?%Used; lia|discriminate].
    + intros e id He Result [? _]%(Results e id He Result). cbn [setup]. lia.
Qed.

(** ** The guarantees *)

Lemma guarantees_hold y : invariant y -> session_guarantees y.
Proof.
  intros Holds. pose proof (safety claim_holds _ (cluster_reachable y Holds)) as Safe. set (w := cluster y) in *.
  assert (Write : forall t l id t', backs (results y) t l -> In (Acknowledged id t') l -> survived y id t' ->
    exists r, r_id r = id /\ recorded w r /\ within (r_ts r) t).
  { intros t l id t' Backs [_ Covered]%Backs (r & ? & ? & ?). eauto using within_trans. }
  assert (Read : forall t l e r, backs (results y) t l -> In e l -> includes y e r ->
    recorded w r /\ within (r_ts r) t).
  { intros t l [] r Backs [_ Covered]%Backs []. eauto using within_trans. }
  assert (Query : forall k id v t, In k (calls y) -> In (Answered id v t) (results y) -> identifies id k ->
    backs (results y) t (past k)).
  { intros k id v t Begun Sent%(results_genuine y Holds) Id.
    destruct (safe_answer w Safe _ _ _ Sent) as ((prev & Asked%(wire_posted y Holds (QueryMessage id prev)) & ? & _) &
      _).
    apply (backs_more _ _ _ _ _ (messages_backed y Holds k _ Begun Asked Id)); auto using incl_refl. }
  assert (Update : forall k i r, In k (calls y) -> has w i r -> identifies (r_id r) k ->
    backs (results y) (r_prev r) (past k)).
  { intros k i r Begun Origin%(safe_record w Safe) Id.
    destruct Origin as [(u & Issued%(wire_posted y Holds (UpdateMessage u)) & Same & Stems)|[Leader _]];
      [rewrite Same in Id|destruct (no_leader y Holds k Begun), Id as (_ & ? & _); congruence].
    apply (backs_more _ _ _ _ _ (messages_backed y Holds k _ Begun Issued Id)); auto using incl_refl. cbn [prev_of].
    destruct (is_forced _); [|now destruct Stems as (_ & -> & _)].
    destruct Stems as (_ & v & t & earlier & (h & _ & ? & _) & ? & _). eauto using within_trans. }
  assert (Order : forall h, in_causal_order w h -> (forall r, In r h -> exists i, has w i r) ->
    monotonic_writes y h /\ writes_follow_reads y h).
  { intros h [_ Causal] Exists.
    assert (Backs : forall k l1 r l2, In k (calls y) -> h = l1 ++ r :: l2 -> identifies (r_id r) k ->
      backs (results y) (r_prev r) (past k)).
    { intros k l1 r l2 Begun ->. destruct (Exists r (in_elt _ _ _)). eauto. }
    split.
    - intros k l1 r l2 id t' Begun E Id Past Survived.
      destruct (Write (r_prev r) (past k) id t') as (d & <- & ? & ?); eauto using in_map.
    - intros k l1 r l2 e d Begun E Id Past Included. destruct (Read (r_prev r) (past k) e d); eauto. }
  split.
  - intros id v t Sent%(results_genuine y Holds) Stands.
    destruct (safe_answer w Safe _ _ _ Sent) as (_ & h & Value & Causal & Complete & Only). exists h.
    assert (Exactly : forall r, In r h <-> recorded w r /\ within (r_ts r) t).
    { split; [now intros [? [|(_ & []%Stands & _)]]%Only|intros []; auto]. }
    do 3 (split; [assumption || apply Causal|]). apply Order; auto. apply Exactly.
  - now intros id v t [_ Explained]%(results_genuine y Holds)%(safe_answer w Safe).
  - intros k id v t id' t' Begun Answer Id. apply Write. eauto.
  - intros k id v t e r Begun Answer Id. apply Read. eauto.
  - intros i. apply Order; [apply (safe_value w Safe i)|]. exists i. now left.
Qed.

(** ** Honesty *)

Definition input_ts (x : client_input) : vec :=
  match x with UpdateReply _ t | QueryReply _ _ t | Tell t _ => t | _ => [] end.

Lemma send_queued_ts f queue : forall s : client_state, client_ts (fst (send_queued f queue s)) = client_ts s.
Proof.
  induction queue as [|r rest IH]; intros s; cbn [send_queued]; auto. destruct (must_wait f r s); auto.
  cbn [fst]. rewrite IH. now destruct r.
Qed.

Lemma only_merges f s (x : client_input) : let t := client_ts (new_state (handle_client f s x)) in
  t = client_ts s \/ t = vmax width (client_ts s) (input_ts x).
Proof.
  destruct x; cbn [handle_client]; unfold on_update_reply, on_query_reply, on_refused, renew, retry;
    repeat match goal with |- context [match ?test with _ => _ end] => destruct test end;
    cbn [send_next new_state]; rewrite ?send_queued_ts; auto.
Qed.

Lemma post_precedes (w : world) l : (forall m, In m l -> client (id_of m) <> leader_client) ->
  precedes w (fold_right post w l) /\ nodes (fold_right post w l) = nodes w.
Proof.
  induction l as [|m l IH]; intros Clients; [split; constructor|]. destruct IH as [Later Same]; [auto using in_cons|].
  destruct m as [u|c prev]; cbn [fold_right post]; [destruct (has_id _ _) eqn:Known|]; split; auto;
    apply (next_world _ _ _ Later); [apply issues|apply asks].
  - rewrite <- has_id_in. congruence.
  - exact (Clients _ (in_eq _ _)).
Qed.

Lemma cluster_step y y' : invariant y -> system_step handle_client y y' -> coarse_step (cluster y) (cluster y').
Proof.
  intros Holds [C i x Arrives|c x heard Client Reaches|f source _]; [left; now apply handles|right|apply coarse_refl].
  apply post_precedes. now intros m (n & z & p & _ & _ & -> & _)%(new_message y c x heard).
Qed.

(** The timestamps that the front ends of [y] keep or have sent are honest in the world [w]. *)
Record all_honest (w : world) (y : system) : Prop := {
  sessions_honest : forall c, is_honest_ts w (client_ts (variables (sessions y c)));
  flights_honest : forall c n z, fixed (variables (sessions y c)) n = Some z -> is_honest_ts w (f_prev z);
  wire_honest : forall m, In m (wire y) -> is_honest_ts w (prev_of m);
  letters_honest : forall l, In l (letters y) -> is_honest_ts w (letter_ts l) }.

Lemma issued_honest y : invariant y -> all_honest (cluster y) y ->
  forall u, In u (issued (cluster y)) -> is_honest_ts (cluster y) (u_prev u).
Proof. intros Holds Honest u Issued. now apply (wire_honest _ _ Honest (UpdateMessage u)), (wire_posted y Holds). Qed.

Lemma input_honest y c x heard : invariant y -> all_honest (cluster y) y -> reaches y c x heard ->
  is_honest_ts (cluster y) (input_ts x).
Proof.
  intros Holds Honest Reaches. destruct (reachable_holds _ (cluster_reachable y Holds)) as (G & H).
  pose proof (response_honest _ G H (issued_honest y Holds Honest)) as Response.
  destruct x as [| | | |id t|id v t| |t body| | |]; try apply empty_honest.
  - apply (Response id). left. apply Reaches.
  - apply (Response id). right. exists v. apply Reaches.
  - exact (letters_honest _ _ Honest _ Reaches).
Qed.

(** The timestamps after a step were honest before it, so a new update cannot justify its own dependencies. *)
Lemma honest_step y y' : invariant y -> all_honest (cluster y) y -> system_step handle_client y y' ->
  all_honest (cluster y) y'.
Proof.
  intros Holds Honest Step. pose proof Honest as [Sessions Flights Wire Letters].
  destruct Step as [C i x _|c x heard Client Reaches|f source _]; [now split| |].
  - destruct (step_facts y c x heard) as (_ & _ & _ & Opened & Fits & _); auto.
    pose proof (only_merges (setup (sessions y c)) (variables (sessions y c)) x) as Merges.
    set (s' := new_state _) in *.
    assert (Session' : is_honest_ts (cluster y) (client_ts s')).
    { destruct Merges as [-> | ->]; eauto using merge_honest, input_honest. }
    assert (Flights' : forall n z, fixed s' n = Some z -> is_honest_ts (cluster y) (f_prev z)).
    { intros n z [|[_ ->]]%Opened; eauto. }
    split; cbn [after_client sessions wire letters]; unfold replace.
    + intros d. destruct (d =? c); auto.
    + intros d. destruct (d =? c); eauto.
    + intros m [(n & z & p & Open & _ & _ & _ & ->)%(new_message y c x heard)|Old]%in_app_or; eauto.
    + intros l [(o & Sent%Fits & Letter)%in_flat_map|Old]%in_app_or; auto.
      destruct o; try easy. destruct Letter as [<-|[]]. cbn [fits] in Sent. now rewrite Sent.
  - split; auto; intros c; cbn [sessions]; unfold replace; destruct (c =? client_id f); eauto.
    + destruct source; [apply Sessions|apply empty_honest].
    + destruct source; discriminate.
Qed.

Theorem front_ends_honest (y : system) : possible handle_client y -> honest (cluster y).
Proof.
  intros Possible. apply updates_honest, issued_honest; [now apply invariant_holds|].
  induction Possible as [founders setups _|y y' Holds%invariant_holds Honest Step].
  - split; try easy. intros c. apply empty_honest.
  - pose proof (step_precedes _ _ (cluster_step y y' Holds Step)) as Later.
    destruct (honest_step y y' Holds Honest Step).
    split; intros; apply (stays_honest _ _ _ (cluster_reachable y Holds) Later); eauto.
Qed.

(** ** Infinite runs *)

Lemma run_possible (run : nat -> system) : is_system_run handle_client run -> forall t, possible handle_client (run t).
Proof. intros [First Steps]. induction t as [|t IH]; auto. destruct (Steps t) as [| ->]; eauto using afterwards. Qed.

Lemma clusters_run (run : nat -> system) : is_system_run handle_client run -> is_coarse_run (clusters run).
Proof.
  intros Run. pose proof (fun t => invariant_holds _ (run_possible run Run t)) as Holds. split; [apply Holds|].
  intros t. unfold clusters. destruct (proj2 Run t) as [| ->]; auto using cluster_step, coarse_refl.
Qed.

Lemma clients_may_rest (y : system) run : possible handle_client y -> run 0 = cluster y -> is_replica_run run ->
  with_cluster y (run 0) = y /\ is_system_run handle_client (fun t => with_cluster y (run t)).
Proof.
  intros Possible First Steps. unfold is_system_run. rewrite First. do 2 (split; [now destruct y|]). intros t.
  destruct (Steps t) as [|C i x Arrives]; [now right|left]. now apply (replica_handles _ (with_cluster y (run t))).
Qed.

Theorem sessions_hold : session_claim (Op := Op) (Val := Val) handle_client.
Proof.
  split.
  - intros y Holds%invariant_holds. eauto using guarantees_hold.
  - intros y id t Holds%invariant_holds [i Sent]%(results_genuine y Holds) Stands.
    now destruct (safe_reply _ (safety claim_holds _ (cluster_reachable y Holds)) _ _ _ Sent) as [|[]].
  - intros y u Holds%invariant_holds Issued. now apply Holds, (wire_posted y Holds).
  - intros y e id Holds%invariant_holds. apply Holds.
  - intros y k Holds%invariant_holds. apply Holds.
  - exact calls_keep_order.
  - intros y k id e Holds%invariant_holds. apply Holds.
  - intros y Holds%invariant_holds. apply Holds.
  - intros y u Holds%invariant_holds. apply (wire_posted y Holds).
  - exact front_ends_honest.
  - intros run t0 Run Fair Quiet. destruct (coarse_converges _ t0 (clusters_run run Run) Fair Quiet) as (t1 & Ends).
    exists t1. intros t Converged%Ends. split; [exact Converged|]. intros i r Member Recorded.
    apply (Converged i Member); [exact Recorded|right]. now apply front_ends_honest, run_possible.
  - intros y Possible Closed. pose proof (cluster_reachable y (invariant_holds y Possible)) as Reachable.
    destruct (replica_run_exists _ Reachable Closed) as (run & t0 & First & Steps & Rest).
    destruct (clients_may_rest y run Possible First Steps). exists (fun t => with_cluster y (run t)), t0. auto.
Qed.
End SessionHolds.
