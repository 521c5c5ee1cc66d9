(** A batch is the list of forced records in one proposal. This file describes the batches that a leader makes with
    [decide_all] and [sequence]. *)
From Coq Require Import List Arith Bool Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers ReplicaInvariant.

Section Batches.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation update := (@update Op).
Notation record := (@record Op).

Lemma get_position t n : get (vset width t sequencer n) sequencer = n.
Proof. apply get_vset_eq. unfold sequencer, width. lia. Qed.

(** The record of update [u] at the position after [n]. *)
Definition placed (t : vec) (n : nat) (u : update) : record :=
  mkrecord sequencer (vset width t sequencer (S n)) (u_id u) (u_ack u) (vset width t sequencer n) (u_op u).

Lemma placed_number t n u : r_seq (placed t n u) = S n.
Proof. apply get_position. Qed.

Lemma placed_well_formed t n u : well_formed (placed t n u).
Proof.
  unfold well_formed. rewrite placed_number. cbn [placed r_origin r_prev r_ts]. rewrite get_position. splits; auto.
  intros k Hk. rewrite !get_vset by assumption. destruct (k =? sequencer); lia.
Qed.

Lemma in_sequence t l r : forall n, In r (sequence t n l) ->
  exists m u, n <= m < n + length l /\ In u l /\ r = placed t m u.
Proof.
  induction l as [|u l IH]; intros n; cbn [sequence In length]; [tauto|]. intros [<-|H].
  - exists n, u. splits; auto; lia.
  - destruct (IH _ H) as (m & v & ? & ? & ?). exists m, v. splits; auto; lia.
Qed.

Lemma sequence_numbers t (l : list update) : forall n, map r_seq (sequence t n l) = seq (S n) (length l).
Proof. induction l as [|u l IH]; intros n; cbn [sequence map length seq]; f_equal; auto. apply get_position. Qed.

Lemma sequence_ids t (l : list update) : forall n, map r_id (sequence t n l) = map u_id l.
Proof. induction l as [|u l IH]; intros n; cbn [sequence map]; f_equal; auto. Qed.

Lemma sequence_last t (l : list update) n : l <> [] -> last_position (sequence t n l) = n + length l.
Proof.
  unfold last_position. generalize 0. revert n. induction l as [|u l IH]; intros n a H; [easy|].
  cbn [sequence fold_left length]. destruct l; [|rewrite IH by easy; lia].
  cbn [sequence fold_left length]. rewrite Nat.add_1_r. apply get_position.
Qed.

Lemma sequence_dependencies t (l : list update) n : l <> [] ->
  dependencies (Records (sequence t n l)) = vset width t sequencer n.
Proof. now destruct l. Qed.

Lemma decide_all_ids v (l : list update) : forall ops, map u_id (decide_all v ops l) = map u_id l.
Proof. induction l as [|u l IH]; intros ops; cbn [decide_all map]; f_equal; auto. Qed.

(** Each record of a batch is a decision that has seen the earlier ones. *)
Lemma batch_record t v r rest : forall earlier asked n ops,
  sequence t n (decide_all v ops asked) = earlier ++ r :: rest -> exists u, In u asked /\
    r = placed t (n + length earlier)
      (mkupdate (u_id u) (u_ack u) (u_prev u) (decide v (ops ++ map r_op earlier) (u_op u))).
Proof.
  induction earlier as [|e earlier IH]; intros [|u asked] n ops E; try discriminate; injection E as <- E.
  - exists u. split; [now left|]. cbn [length map]. now rewrite Nat.add_0_r, app_nil_r.
  - destruct (IH _ _ _ E) as (w & Hw & ->). exists w. split; [now right|].
    cbn [length map r_op]. now rewrite <- app_assoc, Nat.add_succ_r.
Qed.
End Batches.
