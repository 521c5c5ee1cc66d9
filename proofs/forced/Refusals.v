(** Proves that the handlers of [ForcedHandlers] refuse a request only for a permitted reason. Consensus itself refuses
    nothing, so the first section follows all of its functions to show that they add no refusal. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Execution Replies Consensus ForcedHandlers.

Section Refusals.
Context {Op Val : Type} {P : Params Op Val}.
Notation owork := (@owork Op Val).
Variables (SEQ : nat) (decide : Val -> list Op -> Op -> Op) (batch_max : nat) (C : cfg).

(** ** Consensus refuses nothing *)
Definition no_refusal (w : owork) : Prop := refuses_nothing (base w).
Definition adds_none (f : owork -> owork) : Prop := forall w, no_refusal w -> no_refusal (f w).

Lemma has_refusal w c why : In (ORefuse c why) (sent (base w)) -> ~ no_refusal w.
Proof. intros H N. exact (N c why H). Qed.

Lemma fold_adds_none {A} (f : owork -> A -> owork) l : (forall x, adds_none (fun w => f w x)) ->
  adds_none (fold_left f l).
Proof. intros F. induction l as [|x l IH]; intros w N; [exact N|]. now apply IH, F. Qed.

Lemma pull_adds_none k : adds_none (pull_from k).
Proof. intros w N. unfold pull_from. destruct (_ =? _); [exact N|]. now apply emit_refuses_nothing. Qed.

Lemma follow_adds_none leader : adds_none (follow leader).
Proof. intros w N. apply fold_adds_none; [now intros x u|exact N]. Qed.

Lemma proposal_adds_none p : adds_none (on_proposal p).
Proof.
  intros w N. unfold on_proposal. destruct (_ || _).
  { destruct (match accepted _ with Some _ => _ | None => false end); [exact N|]. now destruct (earlier _ _). }
  destruct (negb _); [exact (pull_adds_none _ w N)|].
  destruct (same _ _); [exact N|exact (follow_adds_none _ w N)].
Qed.

Lemma answer_adds_none : adds_none answer_wanted.
Proof.
  intros w N. apply fold_adds_none; [|exact N]. intros x u Nu.
  destruct (timestamp_of _ _); [now apply emit_refuses_nothing|exact Nu].
Qed.

Section Next.
Variable next : owork -> owork.
Hypothesis next_adds_none : adds_none next.

Lemma choose_adds_none : adds_none (choose_if_accepted C next).
Proof.
  intros w N. unfold choose_if_accepted. destruct (role _) as [| |n [p|] l]; auto. destruct (is_quorum _ _); auto.
Qed.

Lemma propose_next_adds_none : adds_none (propose_next SEQ decide batch_max C next).
Proof.
  intros w N. unfold propose_next. destruct (role _) as [| |n [p|] l]; auto. destruct (negb _); auto.
  destruct (decide_all _ _ _ _ _); auto. now apply choose_adds_none.
Qed.

Lemma lead_adds_none : adds_none (lead_if_joined SEQ decide batch_max C next).
Proof.
  intros w N. unfold lead_if_joined. destruct (role _); auto. destruct (negb _); auto.
  destruct (unfinished _ _ _) as [[j p]|]; [|now apply propose_next_adds_none].
  destruct (vleb _ _ _); [now apply choose_adds_none|now apply pull_adds_none].
Qed.

Lemma continue_adds_none : adds_none (continue_with SEQ decide batch_max C next).
Proof.
  intros w N%answer_adds_none. apply propose_next_adds_none, lead_adds_none.
  destruct (offered_ _); [now apply proposal_adds_none|exact N].
Qed.

Lemma record_adds_none : adds_none (record_with SEQ C next).
Proof.
  intros w N. apply next_adds_none. destruct (accepted _) as [[b p]|]; auto.
  destruct (choose _ _ _) as [v [|r l]|]; auto.
  exact (waiting_refuses_nothing _ (collect_refuses_nothing C _ (commit_refuses_nothing _ _ N))).
Qed.
End Next.

Lemma ordering_adds_none : adds_none (continue_ordering SEQ decide batch_max C).
Proof.
  intros w. unfold continue_ordering. generalize (2 + length (wanted_ w)). intros n. revert w.
  induction n as [|n IH]; [easy|]. now apply continue_adds_none, record_adds_none.
Qed.

Lemma chosen_adds_none : adds_none (record_chosen SEQ decide batch_max C).
Proof. apply record_adds_none, ordering_adds_none. Qed.

Lemma view_adds_none : adds_none (start_view SEQ decide batch_max C).
Proof. intros w N. now apply (lead_adds_none _ chosen_adds_none). Qed.

(** ** The handlers *)
(** A request for a position is refused only if a client has sent it, and too many others wait. *)
Lemma ordered_refuses q replies m c why :
  In (ORefuse c why) (sent (base (on_ordered_update SEQ decide batch_max C q replies (begin m)))) ->
  replies = true /\ c = q_cid q /\ why = Overloaded /\ pend_max C <= length (wanted m) /\ ~ In c (map fst (wanted m)).
Proof.
  unfold on_ordered_update. destruct (_ && _) eqn:Full.
  - destruct replies; [|easy]. intros [[= <- <-]|[]]. apply andb_true_iff in Full as [Long%Nat.leb_le New].
    splits; auto. intros (x & E & Hx)%in_map_iff. destruct (find _ _) eqn:Absent; [easy|].
    apply (find_none _ _ Absent) in Hx. now rewrite (proj2 (ceqb_spec _ _) (eq_sym E)) in Hx.
  - set (w := with_base _ _). assert (N : no_refusal w) by apply pull_refuses_nothing, start_refuses_nothing.
    intros []%has_refusal. destruct (role _); [|exact N|now apply (propose_next_adds_none _ chosen_adds_none)].
    destruct ((_ =? 0) || _); [now apply view_adds_none|]. now destruct (replies || _).
Qed.

Theorem forced_refuses m q c why : In (ORefuse c why) (sent (base (on_forced SEQ decide batch_max C m q))) ->
  let s := core (causal m) in c = q_cid q /\ known s c = false /\ match why with
  | ReadOnly => nR <= me s
  | UnknownPast => me s < nR /\ get (rts s) (me s) < get (q_prev q) (me s)
  | Overloaded => me s < nR /\ pend_max C <= length (wanted m) /\ ~ In c (map fst (wanted m))
  end.
Proof.
  unfold on_forced. change (rm_of (begin m)) with (core (causal m)). destruct (known _ (q_cid q)) eqn:Known.
  { destruct (if finished _ _ then _ else _); [now intros [|]|easy]. }
  unfold updatable, plausible. destruct (Nat.ltb_spec (me (core (causal m))) nR); [|now intros [[= <- <-]|[]]].
  destruct (Nat.leb_spec (get (q_prev q) (me (core (causal m)))) (get (rts (core (causal m))) (me (core (causal m))))).
  - now intros (_ & -> & -> & ?)%ordered_refuses.
  - now intros [|[[= <- <-]|[]]].
Qed.

Theorem consensus_refuses_nothing m from x : no_refusal (on_consensus SEQ decide batch_max C m from x).
Proof.
  assert (N : no_refusal (begin m)) by apply start_refuses_nothing.
  unfold on_consensus. destruct (negb _); auto. destruct x as [q|v|v y|p|b|b].
  - destruct (known _ _); auto. now intros c why [? _]%ordered_refuses.
  - unfold on_new_view. destruct (earlier v _); auto.
    destruct (_ =? _), (earlier _ v); auto; [now apply view_adds_none|now apply follow_adds_none].
  - destruct (role _); auto. destruct (same _ _); auto. now apply (lead_adds_none _ chosen_adds_none).
  - now apply proposal_adds_none.
  - destruct (role _) as [| |n [p|] l]; auto. destruct (equal _ _); auto.
    now apply (choose_adds_none _ chosen_adds_none).
  - destruct (accepted _) as [[c p]|]; auto. destruct (equal _ _); auto. now apply chosen_adds_none.
Qed.

Theorem timer_refuses_nothing m : no_refusal (on_order_timer SEQ decide batch_max C m).
Proof.
  assert (N : no_refusal (begin m)) by apply start_refuses_nothing.
  unfold on_order_timer. destruct (role _) as [| |n [p|] l]; auto.
  - destruct (_ || _); auto. now apply view_adds_none.
  - now apply (lead_adds_none _ chosen_adds_none).
Qed.

Theorem gossip_refuses_nothing m epoch g : no_refusal (hear_ordered SEQ decide batch_max C m epoch g).
Proof.
  assert (N : no_refusal (on_causal (fun m => hear C m epoch g) m)).
  { intros c why. unfold hear. destruct (_ =? _); [apply others_refuse_nothing|easy]. }
  unfold hear_ordered. destruct (_ || _); [exact N|now apply ordering_adds_none].
Qed.
End Refusals.
