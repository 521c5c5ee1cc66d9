(** Proves that members can safely trim their logs and catch up from snapshots ([TrimClaim]). Each member stays [sound]
    for all records that the cluster may still make, so the theorems about one step in [SnapshotHolds] apply to each
    step of a run. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Execution ReplicaFacts SnapshotClaim SnapshotHolds TrimClaim.

Section Holds.
Context {Op Val : Type} {P : Params Op Val}.
Notation vle := (vle nR).
Notation urec := (@urec Op).
Notation rm := (@rm Op Val).
Notation member := (@member Op Val).
Notation state := (@state Op Val).
Implicit Types (s : state) (a b : member) (l : list urec).

(** ** The records of each origin have the numbers from 1 to [top] *)
Definition top l (o : nat) : nat := length (filter (fun r => r_org r =? o) l).
Inductive numbered : list urec -> Prop :=
| no_records : numbered []
| one_more l r : numbered l -> WF r -> r_seq r = S (top l (r_org r)) -> numbered (l ++ [r]).

Lemma top_snoc l r o : top (l ++ [r]) o = if r_org r =? o then S (top l o) else top l o.
Proof. unfold top. rewrite filter_app, app_length. simpl. destruct (_ =? o); simpl; lia. Qed.

Lemma below_top l r : numbered l -> In r l -> WF r /\ r_seq r <= top l (r_org r).
Proof.
  induction 1 as [|l x N IH W E]; [easy|]. rewrite top_snoc, in_app_iff. intros [H|[<-|[]]].
  - apply IH in H as [H L]. split; auto. destruct (_ =? _); lia.
  - rewrite Nat.eqb_refl. split; auto. lia.
Qed.

Lemma numbered_is_well_made l : numbered l -> well_made l.
Proof.
  intros N. split; [intros r H; now apply (below_top l r N)|]. induction N as [|l x N IH W E]; [easy|].
  intros r r'. rewrite !in_app_iff. intros [H|[<-|[]]] [H'|[<-|[]]] O Q; auto.
  - apply (below_top _ _ N) in H as [_ H]. rewrite O in H. lia.
  - apply (below_top _ _ N) in H' as [_ H']. rewrite <- O in H'. lia.
Qed.

Lemma numbered_has l o n : numbered l -> 0 < n <= top l o -> exists r, In r l /\ r_org r = o /\ r_seq r = n.
Proof.
  induction 1 as [|l x N IH W E]; [cbv; lia|]. rewrite top_snoc. intros L. destruct (le_lt_dec n (top l o)).
  - destruct IH as (r & H & K); [lia|]. exists r. auto using in_or_app.
  - destruct (Nat.eqb_spec (r_org x) o) as [<-|]; [|lia]. exists x. splits; auto using in_elt. lia.
Qed.

Lemma take_all l claimed v o : numbered l -> o < nR ->
  get (fst (take claimed v l)) o = Nat.max (get v o) (Nat.min (get claimed o) (top l o)).
Proof.
  intros N. revert o. induction N as [|l x N IH W E]; intros o Ho; [change (top [] o) with 0; cbn [take fst]; lia|].
  rewrite take_two, top_snoc. cbn [take]. pose proof (IH _ (proj1 W)) as X. specialize (IH _ Ho).
  set (u := fst (take claimed v l)) in *.
  destruct (Nat.eqb_spec (r_seq x) (S (get u (r_org x)))), (Nat.leb_spec (r_seq x) (get claimed (r_org x)));
    cbn [andb fst]; rewrite ?get_vset, ?(Nat.eqb_sym o) by assumption;
    (destruct (Nat.eqb_spec (r_org x) o) as [<-|]; [lia|exact IH]).
Qed.

(** ** Single members *)
Lemma drain_keeps n : forall c : rm, rts (fst (drain n c)) = rts c /\ gone (fst (drain n c)) = gone c.
Proof.
  induction n as [|n IH]; intros c; simpl; auto. destruct (pick _ _ _) as [[r p]|]; auto.
  specialize (IH (exec1 c r p)). now destruct (drain n _).
Qed.

Lemma hearing_keeps a claimed l : let a' := hearing a claimed l in held a' = fst (take claimed (held a) l) /\
  gone (core a') = gone (core a) /\ within a' = within a /\ everywhere a' = everywhere a.
Proof.
  unfold hearing. destruct (take _ _ _) as [v t]. unfold commit, settle. set (c := add_all _ _ _).
  pose proof (drain_keeps (length (pend c)) c) as K. destruct (drain _ c). now destruct K.
Qed.

Lemma install_keeps (own snapshot c : rm) ran : install own snapshot = Some (c, ran) -> gone c = gone snapshot.
Proof.
  unfold install, receive. destruct (vleb _ _ _); [|easy]. destruct (take _ _ _). intros [= E].
  change c with (fst (c, ran)). rewrite <- E. unfold settle. now rewrite (proj2 (drain_keeps _ _)).
Qed.

Lemma forget_is_sound all c h x : sound all [] c h -> (forall r, In r all -> r_cid r = x -> In r h) ->
  sound all [] (forget c x) h.
Proof.
  intros S All. constructor; try apply S. intros r H N. rewrite <- (remembers _ _ _ _ S r H N). simpl.
  rewrite !in_map_iff. split; intros (p & E & K); exists p; rewrite filter_In in *; [tauto|]. splits; auto.
  destruct (ceqb x (fst p)) eqn:Q; auto. apply ceqb_spec in Q. elim N. apply All; congruence.
Qed.

(** ** The invariant *)
Definition refuses s (r : urec) : Prop := acknowledges s (held (members s (r_org r))) (r_cid r).
(** [all] has the records of [s], and further ones that their origins would not refuse. *)
Definition possible s (all : list urec) : Prop :=
  well_made all /\ incl (made s) all /\ forall r, In r all -> In r (made s) \/ ~ refuses s r.

Record member_ok s a : Prop := {
  M_sound : forall all, possible s all -> sound all [] (core a) (applied a);
  M_top : forall o, o < nR -> get (held a) o <= top (made s) o;
  M_configuration : In (within a) (formed s);
  M_cut : vle (cut (within a)) (held a);
  M_gone : vle (gone (core a)) (vmax nR (cut (within a)) (everywhere a));
  M_everywhere : forall k, k < nR -> vle (everywhere a) (held (members s k));
  M_acknowledged : forall r, In r (made s) -> acknowledges s (everywhere a) (r_cid r) -> counts (held a) r }.

Definition report_ok s (k : nat) (t : vec) : Prop := k < nR /\ vle t (held (members s k)) /\
  forall r, In r (made s) -> r_org r = k -> acknowledges s t (r_cid r) -> counts t r.

Record Inv s : Prop := {
  I_made : numbered (made s);
  I_member : forall i, i < nR -> member_ok s (members s i);
  I_own : forall i, i < nR -> top (made s) i <= get (held (members s i)) i;
  I_cuts : forall g h, In g (formed s) -> In h (formed s) -> epoch g <= epoch h -> vle (cut g) (cut h);
  I_reports : forall k t, In (k, t) (reports s) -> report_ok s k t }.

Lemma counts_more l u v r : numbered l -> In r l -> vle u v -> counts u r -> counts v r.
Proof. intros N H L C. apply (below_top _ _ N) in H as [[H _] _]. specialize (L _ H). unfold counts in *. lia. Qed.

Lemma acknowledges_more s u v c : numbered (made s) -> vle u v -> acknowledges s u c -> acknowledges s v c.
Proof. intros N L (r & H & C & K). exists r. eauto using counts_more. Qed.

Lemma made_is_possible s : numbered (made s) -> possible s (made s).
Proof. intros N. split; auto using numbered_is_well_made, incl_refl. Qed.

Lemma has_no_gap s a all u : numbered (made s) -> member_ok s a -> possible s all -> no_gap all u (held a).
Proof.
  intros N A (_ & L & _) o n Ho K. pose proof (M_top _ _ A o Ho).
  destruct (numbered_has _ o n N) as (r & M & E); [lia|eauto].
Qed.

Lemma hearing_grows a claimed l all : numbered all -> incl l all -> vle (held a) (held (hearing a claimed l)).
Proof. intros N L. rewrite (proj1 (hearing_keeps _ _ _)). apply take_ge. intros r H. now apply (below_top all), L. Qed.

Lemma hearing_ok s a claimed l : numbered (made s) -> member_ok s a -> incl l (made s) -> member_ok s (hearing a claimed l).
Proof.
  intros N A L. pose proof (hearing_grows a claimed l _ N L) as G.
  destruct (hearing_keeps a claimed l) as (E1 & E2 & E3 & E4). constructor; rewrite ?E2, ?E3, ?E4; try apply A.
  - intros all All. pose proof All as (W & K & _).
    pose proof (gossip_is_sound all W _ _ _ claimed l (M_sound _ _ A _ All) (incl_tran L K)) as S.
    unfold hearing, held. destruct (take _ _ _). destruct (commit _ _). apply S.
  - rewrite E1. eapply take_below; [|apply A|apply surjective_pairing]. intros r H. now apply below_top, L.
  - eapply vle_trans; [apply A|exact G].
  - intros r H K. eapply counts_more; eauto. now apply A.
Qed.

Lemma installed s a b c ran all : numbered (made s) -> member_ok s a -> member_ok s b -> possible s all ->
  install (core a) (core b) = Some (c, ran) -> sound all [] c (applied b ++ ran) /\ is_union c a b.
Proof.
  intros N A B All E.
  pose proof (snapshot_claim_holds all (proj1 All) _ _ _ _ _ (M_sound _ _ A _ All) (M_sound _ _ B _ All)
    (has_no_gap _ _ _ _ N A All)) as K. rewrite E in K. split; apply K.
Qed.

Lemma union_covers c a b : is_union c a b -> vle (held a) (rts c) /\ vle (held b) (rts c).
Proof. intros U. split; intros o Ho; rewrite U, get_vmax by assumption; lia. Qed.

Lemma gone_within s a v : member_ok s a -> vle (cut (within a)) v -> vle (everywhere a) v -> vle (gone (core a)) v.
Proof. intros A C E. eapply vle_trans; [apply A|now apply vmax_lub]. Qed.

(** ** Each step keeps the invariant *)
Record grows s s' : Prop := {
  G_held : forall k, k < nR -> vle (held (members s k)) (held (members s' k));
  G_formed : incl (formed s) (formed s');
  G_made : made s' = made s \/
    exists r, made s' = made s ++ [r] /\ WF r /\ r_seq r = S (top (made s) (r_org r)) /\ ~ refuses s r }.

Section Growing.
Variables s s' : state.
Hypothesis I : Inv s.
Hypothesis G : grows s s'.

Lemma made_grows : numbered (made s') /\ incl (made s) (made s') /\ forall o, top (made s) o <= top (made s') o.
Proof.
  pose proof (I_made _ I). destruct (G_made _ _ G) as [->|(r & -> & W & E & _)]; [auto using incl_refl|].
  splits; auto using one_more, incl_appl, incl_refl. intros o. rewrite top_snoc. destruct (_ =? _); lia.
Qed.

Lemma old_or_new r : In r (made s') -> In r (made s) \/ r_org r < nR /\ top (made s) (r_org r) < r_seq r /\ ~ refuses s r.
Proof.
  destruct (G_made _ _ G) as [->|(x & -> & [W _] & E & F)]; auto. rewrite in_app_iff. intros [H|[<-|[]]]; auto.
  right. splits; auto. lia.
Qed.

(** If the origin of [r] has held an acknowledgement of its update before the step, then [r] is not new. *)
Lemma acknowledged_before v r : In r (made s') -> (r_org r < nR -> vle v (held (members s (r_org r)))) ->
  acknowledges s' v (r_cid r) -> In r (made s) /\ acknowledges s v (r_cid r).
Proof.
  intros H L (x & X & C & K). destruct (below_top _ _ (proj1 made_grows) H) as [[O _] _]. specialize (L O).
  assert (A : acknowledges s v (r_cid r)).
  { exists x. split; auto. apply old_or_new in X as [X|(X & T & _)]; auto.
    pose proof (M_top _ _ (I_member _ I _ O) _ X). specialize (L _ X). unfold counts in C. lia. }
  split; auto. apply old_or_new in H as [H|(_ & _ & F)]; auto. elim F. eapply acknowledges_more; eauto. apply I.
Qed.

Lemma member_ok_grows a : member_ok s a -> member_ok s' a.
Proof.
  intros A. destruct made_grows as (N & L & T). constructor; try apply A.
  - intros all (W & K & F). apply A. split; auto. split; [eapply incl_tran; eauto|]. intros r H.
    destruct (F r H) as [M|M]; [apply old_or_new in M; tauto|right]. contradict M. destruct M as (x & X & C & Q).
    exists x. splits; auto; try apply Q. eapply counts_more; eauto. now apply G, W.
  - intros o Ho. rewrite <- T. now apply A.
  - apply G, A.
  - intros k K. eapply vle_trans; [apply A, K|now apply G].
  - intros r H K. apply acknowledged_before in K as [K1 K2]; auto; now apply A.
Qed.

Lemma report_ok_grows k t : report_ok s k t -> report_ok s' k t.
Proof.
  intros (K & L & A). split; auto. split; [eapply vle_trans; [exact L|now apply G]|]. intros r H <- C.
  apply acknowledged_before in C as [C1 C2]; auto.
Qed.
End Growing.

Section Step.
Variables (s s' : state) (i : nat).
Hypothesis I : Inv s.
Hypothesis Hi : i < nR.
Hypothesis S : step_of protocol s i (members s i) s'.
Let N := I_made _ I.
Let A := I_member _ I i Hi.

Ltac cases := destruct S as [c ack prev op F Pl r|claimed l L| |v V|c K B|Top|g F E C|upto U|j c ran Hj b _ E].
Ltac at_member k := cbn [becomes members]; try (destruct (Nat.eqb_spec k i) as [->|]).

Lemma own_is_top : get (held (members s i)) i = top (made s) i.
Proof. apply Nat.le_antisymm; [now apply A|now apply I]. Qed.

Lemma new_record c ack prev (op : Op) : get prev i <= get (held (members s i)) i ->
  let r := mkrec i (vset nR prev i (Datatypes.S (get (held (members s i)) i))) c ack prev op in
  WF r /\ r_seq r = Datatypes.S (top (made s) i).
Proof.
  intros L. unfold WF, r_seq. cbn [r_org r_ts r_prev]. rewrite get_vset_eq, <- own_is_top by assumption.
  splits; auto using get_vset_neq. lia.
Qed.

Lemma step_grows : grows s s'.
Proof.
  cases; constructor; cbn [becomes made formed]; rewrite ?app_nil_r; auto using incl_refl, incl_tl;
    try (intros k Hk; at_member k; try apply vle_refl).
  - apply (hearing_grows _ _ _ (made s ++ [r])); [apply one_more; auto; now apply new_record|apply incl_appr, incl_refl].
  - right. exists r. splits; auto; now apply new_record.
  - eapply hearing_grows; eauto.
  - apply (union_covers c _ b), (installed s _ _ _ ran _ N A (I_member _ I j Hj) (made_is_possible _ N) E).
Qed.

Lemma step_member k : k < nR -> member_ok s' (members s' k).
Proof.
  intros Hk. pose proof (member_ok_grows _ _ I step_grows) as G. pose proof (proj1 (made_grows _ _ I step_grows)) as N'.
  cases; at_member k; try solve [now apply G, I]; [apply hearing_ok; auto; apply incl_appr, incl_refl|apply G..].
  - now apply hearing_ok.
  - constructor; try apply A; cbn [core within everywhere].
    + apply (gone_within s _ _ A); [apply vle_vmax_l|]. eapply vle_trans; [apply vle_vmax_l|apply vle_vmax_r].
    + intros k K. apply vmax_lub; [now apply A|]. destruct (V k K) as (t & T & L & _).
      eapply vle_trans; [exact L|now apply (I_reports _ I)].
    + intros r H (x & X & C & Q). unfold counts in C. rewrite get_vmax in C by now apply (below_top _ _ N).
      apply Nat.max_le in C as [C|C]; [apply A; auto; now exists x|].
      destruct (V (r_org r)) as (t & T & L & L'); [now apply (below_top _ _ N)|]. apply (counts_more _ t _ _ N H L').
      apply (I_reports _ I _ _ T); auto. apply (acknowledges_more _ v); auto. now exists x.
  - constructor; try apply A. intros all All. pose proof (M_sound _ _ A _ All) as So. apply forget_is_sound; auto.
    intros r H <-. destruct All as (W & _ & F). destruct (F r H) as [M|M].
    + assert (In r (applied (members s i) ++ pend (core (members s i)))) as [X|X]%in_app_or; auto.
      * apply So. split; auto. now apply (M_acknowledged _ _ A).
      * elim B. now apply in_map.
    + elim M. eapply acknowledges_more; [auto|apply A; now apply W|exact K].
  - constructor; try apply A; cbn [core within everywhere]; auto. apply (gone_within s _ _ A); [|apply vle_vmax_r].
    eapply vle_trans; [apply (I_cuts _ I _ g); [apply A|auto|lia]|apply vle_vmax_l].
  - constructor; try apply A; [intros all All; apply trim_is_sound; [apply All|now apply A]|].
    apply vmax_lub; [apply A|exact U].
  - pose proof (I_member _ I j Hj) as B. fold b in B.
    destruct (installed _ _ _ _ _ _ N A B (made_is_possible _ N) E) as [_ U]. destruct (union_covers _ _ _ U) as [_ Ub].
    constructor; try apply B; cbn [held core applied within everywhere].
    + intros all All. now apply (installed _ _ _ _ _ _ N A B).
    + intros o Ho. unfold held. cbn [core]. rewrite U, get_vmax by assumption. apply Nat.max_lub; [apply A|apply B]; auto.
    + eapply vle_trans; [apply B|exact Ub].
    + rewrite (install_keeps _ _ _ _ E). apply B.
    + intros r H K. apply (counts_more _ _ _ _ N H Ub). now apply B.
Qed.

Lemma step_own k : k < nR -> top (made s') k <= get (held (members s' k)) k.
Proof.
  intros Hk. pose proof (Nat.le_trans _ _ _ (I_own _ I k Hk) (G_held _ _ step_grows k Hk k Hk)) as G.
  cases; cbn [becomes made]; rewrite ?app_nil_r; auto. rewrite top_snoc. cbn [r r_org].
  destruct (Nat.eqb_spec i k) as [<-|]; auto. cbn [becomes members]. rewrite Nat.eqb_refl, (proj1 (hearing_keeps _ _ _)).
  destruct (new_record c ack prev op Pl) as [_ E]. fold r in E. cbn [take]. fold (r_seq r).
  change (r_org r) with i. rewrite E, own_is_top, Nat.eqb_refl, Nat.leb_refl. cbn [andb fst]. now rewrite get_vset_eq.
Qed.

Lemma inv_step : Inv s'.
Proof.
  constructor; [apply (made_grows _ _ I step_grows)|exact step_member|exact step_own|..].
  - cases; try apply I. intros g h [<-|H] [<-|H'] L; [apply vle_refl|apply Top in H'; simpl in L; lia| |now apply I].
    eapply vle_trans; [apply (I_cuts _ I g (within (members s i))); auto|]; apply A.
  - intros k t H. apply (report_ok_grows _ _ I step_grows). cases; try now apply I.
    destruct H as [[= <- <-]|H]; [|now apply I]. split; auto. split; [apply vle_refl|]. intros r H O _.
    unfold counts. rewrite O, own_is_top, <- O. now apply below_top.
Qed.
End Step.

Lemma reachable_inv s : reachable protocol s -> Inv s.
Proof.
  induction 1; [|eapply inv_step; eauto]. constructor; simpl; try easy; [constructor| |intros; cbn; lia|].
  - intros i _. constructor; simpl; auto using vle_nil; try easy; [|intros [|o] _; cbn; lia].
    intros all All. apply empty_is_sound, All.
  - intros g h [<-|[]] _ _. apply vle_nil.
Qed.

(** The member in the older epoch has discarded only records that the other one holds. *)
Lemma older_can_follow s i j : Inv s -> i < nR -> j < nR ->
  epoch (within (members s i)) <= epoch (within (members s j)) -> can_follow (members s i) (members s j).
Proof.
  intros I Hi Hj L. pose proof (I_member _ I i Hi) as A. pose proof (I_member _ I j Hj) as B.
  pose proof (made_is_possible _ (I_made _ I)) as All.
  assert (G : vle (gone (core (members s i))) (held (members s j))).
  { apply (gone_within s _ _ A); [|now apply A]. eapply vle_trans; [|apply B]. apply I; auto; apply A || apply B. }
  split; [unfold install; apply vleb_spec in G; unfold held in G; now rewrite G|]. split; [exact L|].
  apply (receive_sound _ (proj1 All) _ _ _ _ _ (M_sound _ _ B _ All) (M_sound _ _ A _ All)); auto.
  apply (has_no_gap s); auto. apply I.
Qed.

Theorem trim_claim_holds : @claim Op Val P protocol.
Proof.
  intros s I%reachable_inv. pose proof (I_made _ I) as N. pose proof (made_is_possible _ N) as All. constructor.
  - intros i Hi. now apply (I_member _ I).
  - apply I.
  - intros i s' k Hi S Hk. pose proof (step_grows _ _ _ I Hi S) as G. pose proof (inv_step _ _ _ I Hi S) as I'.
    split; [now apply G|]. pose proof (made_is_possible _ (I_made _ I')) as All'.
    eapply (holds_more _ (proj1 All')); [| |apply G, Hk]; apply (M_sound s'); auto; [|now apply I'].
    now apply (member_ok_grows _ _ I G), I.
  - intros i j c ran Hi Hj a b E told. pose proof (I_member _ I i Hi) as A. pose proof (I_member _ I j Hj) as B.
    destruct (installed _ _ _ _ _ _ N A B All E) as [S U]. split; auto.
    apply (sound_alike _ (proj1 All) [] _ _ _ _ S); [apply (hearing_ok s); auto using incl_refl|]. intros o Ho.
    fold (held told). unfold told. rewrite (proj1 (hearing_keeps _ _ _)), take_all, U, get_vmax by assumption.
    now rewrite Nat.min_l by now apply B.
  - intros i j Hi Hj.
    destruct (le_ge_dec (epoch (within (members s i))) (epoch (within (members s j)))); auto using older_can_follow.
Qed.
End Holds.
