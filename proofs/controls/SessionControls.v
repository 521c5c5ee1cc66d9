(** Shows that [SessionClaim] is not vacuous: two example runs, of which one loses a member, and five broken front
    ends for which it is false. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim ConfigurationFacts SessionHolds Scripts
  FrontEnd SessionClaim.

Notation system := (@system operation tally).
Notation client_input := (@client_input operation tally).
Notation client_event := (@client_event tally).
Definition client_handler := front_end -> @client_state operation -> client_input -> @reaction operation tally.

(** ** Scripts for three replicas and their clients, which all begin at rm0 *)

Definition plain (c : nat) : front_end := mkfront_end c 0 3 [0; 1; 2] (Some 0) 1 false 8.

Inductive move :=
| Calls (c : nat) (r : @request operation)
| TimesOut (c number : nat)
| Hears (c : nat)                   (* the newest reply or answer for [c] reaches it *)
| Opens (c : nat)                   (* so does the newest message of another client *)
| GetsUpdate (i : name)             (* the newest update reaches [i] *)
| GetsQuery (i : name)
| Meanwhile (l : list step).        (* the replicas run this script, without its requests *)
Definition spreads (i j : name) : move := Meanwhile [Gossips i j].

Definition response_for (c : nat) (o : name * output) : list client_input :=
  match snd o with
  | Reply id t => if client id =? c then [UpdateReply id t] else []
  | Answer id v t => if client id =? c then [QueryReply id v t] else []
  | _ => []
  end.

Section Perform.
Variable h : client_handler.

Definition at_client (y : system) c x heard : system := if c =? leader_client then y else after_client h y c x heard.
Definition at_replica (y : system) i x : system := with_cluster y (after usual (cluster y) i x).
Definition make_move (y : system) (m : move) : system :=
  match m with
  | Calls c r => at_client y c (Request r) []
  | TimesOut c number => at_client y c (RetryTimer number) []
  | Hears c => match flat_map (response_for c) (outputs (cluster y)) with x :: _ => at_client y c x [] | [] => y end
  | Opens c =>
      match find (fun l => addressee l =? c) (letters y) with
      | Some l => at_client y c (Tell (letter_ts l) (letter_body l)) (news l)
      | None => y
      end
  | GetsUpdate i => match issued (cluster y) with u :: _ => at_replica y i (Update u) | [] => y end
  | GetsQuery i => match asked (cluster y) with (c, prev) :: _ => at_replica y i (Query c prev) | [] => y end
  | Meanwhile l =>
      with_cluster y (fold_left (act protocol) (filter (fun a => negb (is_request a)) l) (mkstage (cluster y) [] []))
  end.
Definition perform (script : list move) : system := fold_left make_move script (new_system 3 plain).

Lemma move_possible y m : possible h y -> possible h (make_move y m).
Proof.
  intros Possible. assert (Client : forall c x heard, reaches y c x heard -> possible h (at_client y c x heard)).
  { intros c x heard Reaches. unfold at_client. destruct (Nat.eqb_spec c leader_client); auto.
    now apply (afterwards h y), client_handles. }
  assert (Replica : forall y i x, possible h y -> arrives (cluster y) i x -> possible h (at_replica y i x)).
  { intros z i x ? ?. now apply (afterwards h z), replica_handles. }
  destruct m as [c r|c n|c|c|i|i|l]; cbn [make_move]; try now apply Client.
  - destruct (flat_map _ _) as [|x l] eqn:E; auto. apply Client.
    pose proof (in_eq x l) as Sent. rewrite <- E in Sent. apply in_flat_map in Sent as ([i o] & Sent & Hx).
    destruct o; try easy; cbn in Hx; destruct (_ =? c); try easy; destruct Hx as [<-|[]]; split; auto; now exists i.
  - destruct (find _ _) as [[]|] eqn:E; auto. apply find_some in E as [Sent <-%Nat.eqb_eq]. now apply Client.
  - destruct (issued _) eqn:E; auto. apply Replica; auto. cbn. rewrite E. now left.
  - destruct (asked _) as [|[]] eqn:E; auto. apply Replica; auto. cbn. rewrite E. now left.
  - set (s := fold_left _ _ _). enough (satisfies (fun w => possible h (with_cluster y w)) s) as []; auto. subst s.
    induction l as [|a l IH] using rev_ind; [now split; [destruct y|]|]. rewrite filter_app, fold_left_app.
    cbn [filter]. destruct (is_request a) eqn:E; [exact IH|]. apply act_keeps; auto.
    intros w i x Before _. now apply (Replica (with_cluster y w)).
Qed.

Theorem perform_possible script : possible h (perform script).
Proof.
  induction script as [|m l IH] using rev_ind; [now constructor|].
  unfold perform. rewrite fold_left_app. now apply move_possible.
Qed.

(** ** The symptom: an answer counts no update, although the past of its query shows one *)

Definition shows_update (e : client_event) : bool :=
  match e with Acknowledged _ _ => true | Answered _ v _ => 0 <? counter v | Told _ => false end.
Definition is_stale (k : @call operation tally) (e : client_event) : bool :=
  match e with
  | Answered id v _ =>
      negb (is_tell (call_request k)) && (client id =? client_id (caller k)) &&
      (serial id =? serial_of (caller k) (call_number k)) && (counter v =? 0) && existsb shows_update (past k)
  | _ => false
  end.
Definition has_stale_answer (y : system) : bool := existsb (fun k => existsb (is_stale k) (results y)) (calls y).

Lemma nothing_counted (l : list record) : counter (result l) = 0 -> l = [].
Proof.
  assert (Grows : forall (l : list record) ids v, counter v <= counter (replay ids v l)).
  { induction l0 as [|r l0 IH]; intros ids v; cbn [replay]; auto.
    destruct (has_id _ _); (etransitivity; [|apply IH]); cbn; lia. }
  destruct l as [|r l]; auto. intros Zero. exfalso.
  specialize (Grows l [r_id r] (apply (r_id r) (r_op r) (r_prev r) (r_ts r) initial_value)).
  change (1 <= counter (result (r :: l))) in Grows. lia.
Qed.

Theorem stale_refutes script : (forall i, gaps (nodes (cluster (perform script)) i) = []) ->
  has_stale_answer (perform script) = true -> ~ session_claim h.
Proof.
  intros NoGap (k & Begun & (e & Result & Stale)%existsb_exists)%existsb_exists Claim.
  set (y := perform script) in *.
  pose proof (session_past h Claim y k (perform_possible script) Begun) as Genuine.
  destruct (session_consistency h Claim y (perform_possible script)) as [Explained _ Writes Reads _].
  pose proof (fun id t => session_survival h Claim y id t (perform_possible script)) as Survives.
  clearbody y. assert (Stands : forall t, stands y t) by (intros t [i Seen]; now rewrite NoGap in Seen).
  destruct e as [|id v t|]; try discriminate. cbn [is_stale] in Stale.
  rewrite !andb_true_iff, negb_true_iff, !Nat.eqb_eq, existsb_exists in Stale.
  destruct Stale as ((((? & ?) & ?) & Zero) & e & Past & Shown). assert (Id : identifies id k) by now split.
  destruct (Explained id v t Result (Stands _)) as (l & -> & _ & Exactly & _). apply nothing_counted in Zero as ->.
  destruct e as [id' t'|id' v' t'|]; [| |discriminate].
  - destruct (Writes k id _ t id' t' Begun Result Id Past) as (r & _ & []%Exactly). auto.
  - destruct (Explained id' v' t' (Genuine _ Past) (Stands _)) as ([|r l] & -> & _ & Exactly' & _); [discriminate|].
    apply (Exactly r), (Reads k id _ t _ r Begun Result Id Past), Exactly', in_eq.
Qed.
End Perform.

Ltac refute_session script :=
  apply (stale_refutes _ script); [intros [[|[|[|k]]] [|n]]|]; vm_compute; reflexivity.

(** ** Examples *)

(** Client 1 counts, and reads without waiting for the reply. It retries the update at rm1, so two replicas record it.
    It retries the query at rm2, which answers after gossip. Then it tells client 2, whose query must wait at rm0. *)
Definition day : list move :=
  [Calls 1 (RequestUpdate Count); Calls 1 RequestQuery; Calls 1 (RequestTell 2 7); GetsUpdate rm0;
   TimesOut 1 0; GetsUpdate rm1; Hears 1; TimesOut 1 1; GetsQuery rm2; spreads rm1 rm2; Hears 1;
   Opens 2; Calls 2 RequestQuery; GetsQuery rm0; spreads rm1 rm0; Hears 2].

(** Both read the count 1, although rm0 has two records. The last query has all earlier results in its past. *)
Example day_results : let y := perform handle_client day in
  let acknowledged := Acknowledged (mkid 1 0 0) [0; 1; 0; 0] in
  let answered := Answered (mkid 1 0 1) (mktally 1 []) [0; 1; 0; 0] in
  results y = [Answered (mkid 2 0 0) (mktally 1 []) [1; 1; 0; 0]; Told 7; answered; acknowledged] /\
  map past (calls y) = [[Told 7; answered; acknowledged]; [answered; acknowledged]; [acknowledged]; []] /\
  contact (variables (sessions y 1)) = 2.
Proof. vm_compute. auto. Qed.

Definition counts_at (c : nat) (i : name) : list move := [Calls c (RequestUpdate Count); GetsUpdate i; Hears c].
Definition reads (c : nat) (i : name) : list move := [Calls c RequestQuery; GetsQuery i; Hears c].

(** rm0 acknowledges an update of client 1 and passes it on, and then one of client 2, which it never passes on. Both
    clients time out and turn to rm1. Client 1 reads its update there. Client 2 sends one that waits for its first. *)
Definition before_loss : list move :=
  counts_at 1 rm0 ++ spreads rm0 rm1 :: counts_at 2 rm0 ++
  [Calls 1 RequestQuery; TimesOut 1 1; GetsQuery rm1; Hears 1;
   Calls 2 (RequestUpdate Count); TimesOut 2 1; GetsUpdate rm1; Hears 2].
(** The others remove rm0 as lost, confirm that epoch, and close its entry. Then rm0.1 joins with that entry. *)
Definition replacement : move := let survivors := [rm1; rm2] in
  Meanwhile (exchange survivors ++ [Submits rm1 (RemoveLost 0); Talk survivors] ++ exchange survivors ++
    [Talk survivors; Submits rm1 Join; Talk survivors; Copies rm0_1 rm1; Polls rm0_1 rm1]).
(** Client 3 counts at rm0.1. rm0 still runs, acknowledges an update of client 4, and gossips. Clients 1 and 2 read. *)
Definition after_loss : list move :=
  counts_at 3 rm0_1 ++ counts_at 4 rm0 ++ [spreads rm0 rm1; Meanwhile (exchange [rm0_1; rm1; rm2])] ++
  reads 1 rm1 ++ [Calls 2 RequestQuery; GetsQuery rm1].
Definition loss : system := perform handle_client (before_loss ++ replacement :: after_loss).

(** The record of request [n] of client [c], which the member with entry [k] has made. *)
Definition count_record (k c n : nat) (prev t : vec) : record := mkrecord k t (mkid c 0 n) n prev Count.
(** The records in each gossip message of [i], newest first. *)
Definition logs_sent (w : world) (i : name) : list (list record) :=
  flat_map (fun x => match snd x with SendGossip _ g => if is_among [i] (fst x) then [g_log g] else [] | _ => [] end)
    (outputs w).

Theorem a_member_is_replaced : let w := cluster loss in
  let spread := count_record 0 1 0 [] [1; 0; 0; 0] in
  let unspread := count_record 0 2 0 [] [2; 0; 0; 0] in
  let late := count_record 0 4 0 [] [3; 0; 0; 0] in
  let dependent := count_record 1 2 1 [2; 0; 0; 0] [2; 1; 0; 0] in
  let next := count_record 0 3 0 [] [22; 0; 0; 0] in
  possible handle_client loss /\
  (* The members skip the numbers 2 to 21 of entry 0. The update that depends on a lost one takes effect. *)
  filter (is_member w) names = [rm1; rm2; rm0_1] /\
  map (fun i => (gaps (nodes w i), history (nodes w i))) [rm1; rm2; rm0_1] =
    repeat ([mkgap 0 1 21], [spread; dependent; next]) 3 /\
  (* The members have ignored the gossip of rm0, which has its two lost records. *)
  history (nodes w rm0) = [spread; unspread; late] /\
  hd [] (logs_sent w rm0) = [spread; unspread; late] /\
  (* Client 1 has changed its replica, and reads its update there before and after the loss. Client 2 is refused. *)
  contact (variables (sessions loss 1)) = 1 /\
  rev (results loss) =
    [Acknowledged (r_id spread) (r_ts spread); Acknowledged (r_id unspread) (r_ts unspread);
     Answered (mkid 1 0 1) (mktally 1 []) [1; 0; 0; 0]; Acknowledged (r_id dependent) (r_ts dependent);
     Acknowledged (r_id next) (r_ts next); Acknowledged (r_id late) (r_ts late);
     Answered (mkid 1 0 2) (mktally 3 []) [22; 1; 0; 0]] /\
  hd_error (outputs w) = Some (rm1, Refusal (mkid 2 0 2) LostDependency) /\
  (* In the terms of the claims: *)
  is_lost w unspread /\ is_lost w late /\ ~ stands loss (r_ts unspread) /\
  stands loss (r_ts spread) /\ stands loss [22; 1; 0; 0] /\
  ~ stands loss (r_ts dependent) /\ survived loss (r_id dependent) (r_ts dependent).
Proof.
  cbv zeta. split; [apply perform_possible|]. do 7 (split; [now vm_compute|]).
  do 2 (split; [exists rm1; now vm_compute|]). split; [intros []; exists rm1; now vm_compute|].
  do 2 (split; [intros [[[|[|[|k]]] [|[|n]]] Seen]; revert Seen; now vm_compute|]).
  split; [intros []; exists rm1; now vm_compute|]. exists (count_record 1 2 1 [2; 0; 0; 0] [2; 1; 0; 0]).
  split; [split|now split]; [exists rm1; left; vm_compute; auto|].
  intros [[[|[|[|k]]] [|[|n]]] Seen]; revert Seen; now vm_compute.
Qed.

(** After this loss, a run of the system meets the assumptions of [session_convergence]. *)
Example fair_run_after_loss : exists run t0, run 0 = loss /\ is_system_run handle_client run /\ fair (clusters run) /\
  quiet (clusters run) t0 /\ forall i, member (cluster loss) i -> member (cluster (run t0)) i.
Proof.
  apply (session_fair_runs _ sessions_hold); [apply perform_possible|].
  assert (Closed : forall i, unclosed (config (nodes (cluster loss) i)) = []).
  { intros [[|[|[|k]]] [|[|n]]]; now vm_compute. }
  revert Closed. generalize (cluster loss). intros w Closed k (i & Open%in_unclosed & _). now rewrite Closed in Open.
Qed.

(** ** Broken front ends *)

(** The front end with a changed input. Each of the three drops one kind of timestamp. *)
Definition mishearing (change : client_input -> client_input) : client_handler :=
  fun f s x => handle_client f s (change x).

(** A client misses its own update. *)
Theorem replies_must_be_merged :
  ~ session_claim (mishearing (fun x => match x with UpdateReply c _ => UpdateReply c [] | _ => x end)).
Proof. refute_session (counts_at 1 rm0 ++ reads 1 rm1). Qed.

(** A client reads an update at rm0, and then misses it at rm1. *)
Theorem answers_must_be_merged :
  ~ session_claim (mishearing (fun x => match x with QueryReply c v _ => QueryReply c v [] | _ => x end)).
Proof. refute_session (counts_at 1 rm0 ++ reads 2 rm0 ++ reads 2 rm1). Qed.

(** A client misses an update that it was told about. *)
Theorem messages_must_be_merged :
  ~ session_claim (mishearing (fun x => match x with Tell _ body => Tell [] body | _ => x end)).
Proof. refute_session (counts_at 1 rm0 ++ [Calls 1 (RequestTell 2 7); Opens 2] ++ reads 2 rm1). Qed.

(** A front end that sends [Count], whichever operation the application asks for. *)
Definition miscounting : client_handler := fun f s x =>
  let change o := match o with
    | Send to (UpdateMessage u) => Send to (UpdateMessage (mkupdate (u_id u) (u_ack u) (u_prev u) Count))
    | _ => o
    end in
  let k := handle_client f s x in mkreaction (new_state k) (events k) (map change (effects k)).

Theorem operations_must_be_kept : ~ session_claim miscounting.
Proof.
  intros Claim. pose proof (perform_possible miscounting [Calls 1 (RequestUpdate (Acquire 1))]) as Possible.
  now destruct (session_updates _ Claim _ _ Possible (or_introl eq_refl)) as (k & [<-|[]] & _ & [|]).
Qed.

(** A front end that depends on an update of rm1, which rm1 may never make. Its own updates would then wait forever. *)
Definition inventing : client_handler := fun f s => handle_client f (merge_ts [0; 1; 0; 0] s).

Theorem dependencies_must_be_received : ~ session_claim inventing.
Proof.
  intros Claim. pose proof (perform_possible inventing [Calls 1 (RequestUpdate Count)]) as Possible.
  destruct (session_honest _ Claim _ Possible _ (or_introl eq_refl)) as [Merged _].
  destruct (Merged 1) as [Zero|(c & t & [(i & [])|(v & i & [])] & _)]; [vm_compute; lia|discriminate Zero].
Qed.
