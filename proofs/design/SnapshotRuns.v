(** Proves that the replicas in every run of [Claim] meet the assumptions of [SnapshotClaim]. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution Claim ForcedInvariant ForcedSafety SnapshotClaim SnapshotHolds.

Section Runs.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation vle := (vle nR).
Hypothesis place : SEQ < nR.
Variable w : @Claim.world Op Val.
Hypothesis Hw : reachable w.
Variable all : list (@urec Op).
Hypothesis All : forall r, In r all <-> recorded w r.

(** The assumptions hold for any two replicas, with the records of the run. *)
Theorem reachable_is_sound : well_made all /\
  forall i, replica i -> sound all [] (data w i) (history w i) /\ forall u, no_gap all u (rts (data w i)).
Proof.
  destruct (reachable_is place w Hw) as (_ & s & _ & K).
  assert (Same : forall r, In r all <-> In r (acc s)) by (intros r; now rewrite All, (recorded_iff w s K)).
  assert (M : well_made all).
  { split; [intros r Hr%Same; now apply (G_wf s K)|]. intros r r' Hr%Same Hr'%Same Origin Number.
    apply (G_unique s K); auto. split; auto. }
  split; auto. intros i Hi. pose proof (is_own w s K i Hi) as Own. pose proof (O_log _ _ _ _ Own) as L. split.
  - apply amid_sound; [exact M| |apply (S_runs w s K i Hi)]. constructor; try apply L.
    + intros r. rewrite Same. apply L.
    + split; [apply vle_nil|apply L].
    + (* The value timestamp is least: by induction on the history, [v] covers each applied record. *)
      intros v _ C.
      assert (G : forall l u, (forall r, In r l -> vle (r_ts r) v) -> Gen l u -> vle u v).
      { intros l u H Gu c Hc. destruct (Gu c Hc) as [->|(r & Hr & _ & <-)]; [lia|now apply H]. }
      assert (Covered : forall l1 l2, history w i = l1 ++ l2 -> forall r, In r l1 -> vle (r_ts r) v).
      { induction l1 as [|x l1 IH] using rev_ind; intros l2 E r H; [easy|]. rewrite <- app_assoc in E.
        apply in_app_or in H as [H|[<-|[]]]; eauto. destruct (L_past _ _ _ _ L _ _ _ E) as (u & Gu & U).
        apply C; [rewrite E; apply in_elt|]. eapply vle_trans; [exact U|]. apply (G l1); eauto. }
      apply (G (history w i)); [|apply L]. apply (Covered _ []). now rewrite app_nil_r.
    + intros l1 r l2 E d Hd%Same. now apply (L_ord _ _ _ _ L l1 r l2).
    + (* An update leaves the executed operation table only after all its records are applied. *)
      intros r Hr%Same N. split; [apply (L_keys _ _ _ _ _ L)|]. intros (x & E & Hx)%in_map_iff. apply memc_spec.
      destruct (memc _ _) eqn:Q; auto. elim N. apply (O_forgot _ _ _ _ Own x Hx); [|auto..].
      rewrite E, <- memc_spec. now rewrite (Q : memc _ (keys _) = _).
    + split; apply L.
  - intros u o n Ho N. destruct (O_count _ _ _ _ Own o n Ho) as (r & Hr%Same & X); [lia|eauto].
Qed.

(** Let both replicas trim their logs, so that gossip can no longer bring all records. If [i] then installs a snapshot
    of [j], the result is like the result of gossip from [j] without trimming. *)
Theorem snapshot_equals_gossip i j u v s' ran : writable i -> replica j ->
  install (trim (data w i) u) (trim (data w j) v) = Some (s', ran) ->
  let gossiped := receive (data w i) (data w j) in
  alike all s' (history w j ++ ran) (fst gossiped) (history w i ++ snd gossiped).
Proof.
  intros Wi Hj E. pose proof (writable_replica i Wi) as Hi.
  destruct reachable_is_sound as [M Sound], (Sound i Hi) as [Si Ni], (Sound j Hj) as [Sj Nj].
  pose proof (snapshot_claim_holds _ M _ _ _ _ _ (trim_is_sound _ M _ _ _ u Si) (trim_is_sound _ M _ _ _ v Sj) (Ni _))
    as C.
  rewrite E in C. destruct C as (_ & T & _ & C). destruct (receive_sound _ M _ _ _ _ _ Si Sj) as [S V]. apply C; auto.
  intros o Ho. rewrite T, V, !get_vmax; auto; [apply Nat.max_comm|].
  destruct (reachable_is place w Hw) as (_ & s & _ & K). rewrite <- (is_data w s K i Hi).
  apply (O_gone _ _ _ _ (is_own w s K j Hj) i Hi). right. apply Wi.
Qed.
End Runs.
