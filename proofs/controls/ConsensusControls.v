(** Negative controls for ordered updates. Each takes one rule of consensus away, and then two replicas execute
    different updates at the first position. With the rule, the same run keeps one order. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers ConsensusRefinement Consensus ForcedHandlers.

(** Three replicas. The fourth entry of timestamps counts the ordered updates. The value is the list of operations. *)
Definition op := nat.
Local Instance three : Params op (list op) := {
  nR := 4; nX := 0; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] }.
Definition as_asked (v : list op) (so_far : list op) (o : op) := o.
Definition config : cfg := mkcfg [] 0 false false 100 100 0 [3] None.
(** Each replica believes that it votes alone. *)
Definition alone (i : nat) : cfg :=
  mkcfg [] 0 false false 100 100 0 (filter (fun k => negb (k =? i)) [0; 1; 2; 3]) None.

Notation orderer := (@orderer op (list op)).
Notation note := (@note op).
Definition new (i : nat) : orderer := mkorderer (mkmgr (rm0 i) [] [] 0) (mkseat (0, 0) None Follower) [] None.

(** The replicas, and the consensus messages in flight: sender, receiver and content. *)
Record net := mknet { at_ : nat -> orderer; under_way : list (nat * nat * note) }.
Definition quiet : net := mknet new [].
Definition done_by (i : nat) (w : @owork op (list op)) (n : net) : net :=
  mknet (fun k => if k =? i then mkorderer (now (base w)) (seat_ w) (wanted_ w) (offered_ w) else at_ n k)
    (under_way n ++ map (fun x => (i, fst x, snd x)) (notes w)).

(** Client [c] sends an update to replica [i]. *)
Definition orders (C : cfg) (i c : nat) (o : op) (n : net) : net :=
  done_by i (on_forced 3 as_asked 10 C (at_ n i) (mkreq (c, 1) 0 [] o)) n.

(** The first message between these replicas arrives. [seen] gives the receiver's view of it. *)
Section Talk.
Variable seen : note -> note.
Fixpoint talk (n : nat) (who : list nat) (w : net) : net := match n with
  | 0 => w
  | S n =>
      let among x := existsb (Nat.eqb (fst (fst x))) who && existsb (Nat.eqb (snd (fst x))) who in
      match filter among (under_way w) with
      | [] => w
      | (i, j, x) :: rest =>
          let w := mknet (at_ w) (rest ++ filter (fun x => negb (among x)) (under_way w)) in
          talk n who (done_by j (on_consensus 3 as_asked 10 config (at_ w j) i (seen x)) w)
      end
  end.
End Talk.
(** All messages in flight are lost. *)
Definition lost (n : net) : net := mknet (at_ n) [].
Definition values (n : net) : list (list op) := map (fun i => val (core (causal (at_ n i)))) [0; 1; 2].
Definition plain (x : note) : note := x.

(** ** A new leader completes the accepted proposal
    Replica 0 gives the first position to update 7, with the vote of replica 1. Then replicas 1 and 2 elect another leader. *)
Definition first : net := lost (talk plain 5 [0; 1] (orders config 0 7 7 quiet)).
Definition then_2_leads (seen : note -> note) : net := talk seen 30 [1; 2] (orders config 2 8 8 first).
Definition accepted_unseen (x : note) : note := match x with Joined v _ => Joined v None | _ => x end.
Example completes_the_accepted : values (then_2_leads plain) = [[7]; [7; 8]; [7; 8]].
Proof. reflexivity. Qed.
Example ignores_the_accepted : values (then_2_leads accepted_unseen) = [[7]; [7]; [8]].
Proof. reflexivity. Qed.

(** ** A leader that restarts gives up the lead
    Replica 1 accepts update 7, but nobody hears of it. Replica 0, the leader, restarts, and orders update 8 with replica 2. *)
Definition unheard : net := lost (talk plain 3 [0; 1] (orders config 0 7 7 quiet)).
Definition restarts (leads_on : bool) (n : net) : net :=
  let m := at_ n 0 in let again := on_order_start config (core (causal m)) (own m) in
  let leader := mkorderer (causal again) (mkseat (joined (own m)) (accepted (own m)) (Leader 0 None [])) [] None in
  done_by 0 (begin (if leads_on then leader else again)) n.
Definition after_restart (leads_on : bool) : net :=
  talk plain 30 [0; 1; 2] (talk plain 30 [0; 2] (orders config 0 8 8 (restarts leads_on unheard))).
Example gives_up_the_lead : values (after_restart false) = [[8]; [8]; [8]].
Proof. reflexivity. Qed.
Example leads_after_restart : values (after_restart true) = [[8]; [7]; [8]].
Proof. reflexivity. Qed.

(** ** A new leader takes the proposal with the highest ballot
    Again only replica 1 accepts update 7. Replicas 0 and 2 choose update 8. Then replica 1 leads. *)
Definition newer_chosen : net := lost (talk plain 30 [0; 2] (orders config 2 8 8 (restarts false unheard))).
Definition then_1_leads (seen : note -> note) : net :=
  let n := orders config 1 9 9 newer_chosen in
  talk seen 30 [0; 1] (done_by 1 (on_order_timer 3 as_asked 10 config (at_ n 1)) (lost n)).
Example takes_the_highest : values (then_1_leads plain) = [[8; 9]; [8; 9]; [8]].
Proof. reflexivity. Qed.
(** The leader misses the newer of the two proposals that the quorum has accepted. *)
Example takes_the_lowest : values (then_1_leads accepted_unseen) = [[8; 9]; [7; 9]; [8]].
Proof. reflexivity. Qed.

(** ** A quorum must accept *)
Example waits_for_a_quorum : values (orders config 1 8 8 (orders config 0 7 7 quiet)) = [[]; []; []].
Proof. reflexivity. Qed.
Example one_is_enough : values (orders (alone 1) 1 8 8 (orders (alone 0) 0 7 7 quiet)) = [[7]; [8]; []].
Proof. reflexivity. Qed.
(** ** Such runs exist *)
Notation cluster := (@ConsensusRefinement.cluster op (list op)).
(** Replica [i] receives an update of a client, or the [n]th most recent message. *)
Inductive event := Asked (i : nat) (o : op) | Heard (i n : nat).
Definition happen (G : cluster) (i : nat) x : cluster :=
  if i =? 3 then G else ConsensusRefinement.after 3 as_asked (fun _ => config) 10 G i x.
Definition play (G : cluster) (e : event) : cluster := match e with
  | Asked i o => happen G i (ConsensusRefinement.Orders (mkreq (o, 1) 0 [] o))
  | Heard i n => match nth_error (ConsensusRefinement.told G) n with
    Some (j, x) => happen G i (ConsensusRefinement.Says j x) | None => G end
  end.
Notation possible := (ConsensusRefinement.possible 3 as_asked (fun _ => config)).
Lemma play_possible l : forall G, possible G -> possible (fold_left play l G).
Proof.
  assert (K : forall G i x, possible G -> ConsensusRefinement.arrives G x -> possible (happen G i x)).
  { intros G i x H A. unfold happen. destruct (Nat.eqb_spec i 3); auto. now apply ConsensusRefinement.goes_on. }
  induction l as [|e l IH]; simpl; auto. intros G H. apply IH. destruct e as [i o|i n]; simpl; [now apply K|].
  destruct (nth_error (ConsensusRefinement.told G) n) as [[j x]|] eqn:E; auto. apply K; auto. simpl.
  now apply nth_error_In in E.
Qed.
Example ordered_run_exists : exists G, possible G /\ map r_op (ConsensusRefinement.ordered_at 3 G 0) = [7; 8] /\
  map r_op (ConsensusRefinement.ordered_at 3 G 1) = [7].
Proof.
  exists (fold_left play [Asked 0 7; Heard 1 0; Heard 0 0; Heard 1 0; Heard 0 0; Heard 1 0; Asked 0 8; Heard 1 0; Heard 0 0]
    ConsensusRefinement.empty).
  split; [apply play_possible; constructor|split; reflexivity].
Qed.
