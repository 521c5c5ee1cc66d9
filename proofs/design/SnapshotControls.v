(** Shows that [SnapshotClaim] is neither vacuous nor too weak. One example installs a snapshot correctly, and each
    negative control removes a rule and shows what goes wrong. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution SnapshotClaim SnapshotHolds.

(** Three replicas. The value is the list of the applied operations. *)
Local Instance lists : Params nat (list nat) :=
  {| nR := 3; nX := 0; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Notation rm := (@rm nat (list nat)).
Notation urec := (@urec nat).

(** Replicas 0 and 1 have both recorded update 7. Replica 0 has also recorded 8, and replica 1 has recorded 9. *)
Definition seven_at_0 : urec := mkrec 0 [1; 0; 0] (0, 0) 0 [] 7.
Definition eight : urec := mkrec 0 [2; 0; 0] (1, 0) 0 [] 8.
Definition seven_at_1 : urec := mkrec 1 [0; 1; 0] (0, 0) 0 [] 7.
Definition nine : urec := mkrec 1 [0; 2; 0] (2, 0) 0 [] 9.
Definition four : list urec := [seven_at_0; eight; seven_at_1; nine].

Ltac each_record H := simpl in H; repeat (destruct H as [<-|H]); try easy.
Ltac check_records := split;
  [intros r H; each_record H; (split; [cbv; lia|split; [intros [|[|[|j]]]; cbv; lia|cbv; lia]])
  |intros r r' H H'; each_record H; each_record H'].
Lemma four_are_well_made : well_made four.
Proof. check_records. Qed.

(** Replica [i] after it has received the records [l], and the records that it has applied. *)
Definition having (i : nat) (l : list urec) : rm * list urec :=
  let (v, taken) := take [2; 2; 2] [] l in commit (rm0 i) (CLog v taken).
Lemma having_is_sound all i l : well_made all -> incl l all -> sound all [] (fst (having i l)) (snd (having i l)).
Proof.
  intros M L. pose proof (gossip_is_sound all M _ _ _ [2; 2; 2] l (empty_is_sound all M i) L) as K. unfold having.
  cbn [rts rm0] in K. destruct (take _ _ _). destruct (commit _ _). apply K.
Qed.

(** Replica 1 was absent. Replica 0 has discarded its records meanwhile. *)
Definition absent : rm := fst (having 1 [seven_at_1; nine]).
Definition source : rm := trim (fst (having 0 [seven_at_0; eight])) [2; 0; 0].

Lemma assumptions_hold : sound four [] absent [seven_at_1; nine] /\ sound four [] source [seven_at_0; eight] /\
  no_gap four (rts source) (rts absent).
Proof.
  pose proof four_are_well_made as M. splits.
  - apply (having_is_sound four 1 [seven_at_1; nine] M). intros r H. each_record H; simpl; auto.
  - apply (trim_is_sound four M), (having_is_sound four 0 [seven_at_0; eight] M). intros r H. each_record H; simpl; auto.
  - intros [|[|[|o]]] n Ho N; cbv in Ho, N; try lia. assert (E : n = 1 \/ n = 2) by lia.
    destruct E as [->| ->]; [exists seven_at_1|exists nine]; simpl; auto 6.
Qed.

Definition value_of (x : option (rm * list urec)) : option (list nat) := option_map (fun x => val (fst x)) x.

(** Gossip no longer brings update 8, but the snapshot does. Update 9 survives, and update 7 takes effect once. *)
Example installation_exists : well_made four /\
  (sound four [] absent [seven_at_1; nine] /\ sound four [] source [seven_at_0; eight] /\
   no_gap four (rts source) (rts absent)) /\
  val (fst (receive absent source)) = [7; 9] /\ value_of (install absent source) = Some [7; 8; 9].
Proof. split; [exact four_are_well_made|]. split; [exact assumptions_hold|]. now split. Qed.

(** Without the replay, replica 1 loses its own records. *)
Example no_replay_refuted :
  ~ claim_for four (fun own snapshot =>
    if vleb 3 (gone own) (rts snapshot) then Some (as_own own snapshot, []) else None).
Proof.
  destruct assumptions_hold as (A & B & N). intros C. destruct (C four_are_well_made _ _ _ _ _ A B N) as (_ & E & _).
  now specialize (E 1 (le_S _ _ (le_n 2))).
Qed.

(** If replica 1 has discarded a record that the snapshot lacks, it loses this record and all later ones. *)
Example any_snapshot_refuted : ~ claim_for four (fun own snapshot => Some (receive (as_own own snapshot) own)).
Proof.
  destruct assumptions_hold as (A & B & N). apply (trim_is_sound _ four_are_well_made _ _ _ [0; 1; 0]) in A.
  intros C. destruct (C four_are_well_made _ _ _ _ _ A B N) as (_ & E & _). now specialize (E 1 (le_S _ _ (le_n 2))).
Qed.

(** The claim is false for a replica that never installs a snapshot. *)
Example no_snapshot_refuted : ~ claim_for four (fun _ _ => None).
Proof.
  destruct assumptions_hold as (A & B & N). intros C. apply (C four_are_well_made _ _ _ _ _ A B N), vle_nil.
Qed.

(** If the source forgets identifiers when it trims, it is not sound, and update 7 takes effect twice. *)
Definition forgetful (s : rm) : rm := mkrm (me s) (rts s) (vts s) (pend s) (done s) [] (val s) (fin s) (gone s) (tbl s).
Example forgetful_trim_applies_twice : value_of (install absent (forgetful source)) = Some [7; 8; 7; 9].
Proof. reflexivity. Qed.
