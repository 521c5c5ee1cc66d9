(** Clients stay [honest] if they only merge the timestamps of responses. [SessionHolds] applies this to the front end.

    [is_honest_ts] says of one timestamp what [honest] says of all dependencies, in a form that stays true in later
    worlds and under merging. The main step is [response_honest]: if all updates so far have honest dependencies, then
    each response has an honest timestamp. It needs that premise because a reply repeats the dependencies of its update,
    and the barrier of its member, which any other update may have raised.

    Lost members need no exception, because a response stays sent, and a forced update is never lost. *)
From Coq Require Import List Arith Lia.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Claim ReplicaInvariant ReplicaFacts
  ConfigurationFacts Model Invariant DataActions Refinement Runs Convergence.

Section Honesty.
Context {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val}.
Notation world := (@world Op Val).

Definition is_response (w : world) (c : request_id) (t : vec) : Prop :=
  was_sent w (Reply c t) \/ exists v, was_sent w (Answer c v t).
(** The first [n] forced updates exist. The witness has started, because a snapshot can set a read replica back. *)
Definition are_ordered (w : world) (n : nat) : Prop :=
  n = 0 \/ exists i, started (nodes w i) = true /\ n <= ordered (nodes w i).
Definition is_honest_ts (w : world) (v : vec) : Prop := are_ordered w (get v sequencer) /\
  forall k, k < width -> get v k = 0 \/ exists c t, is_response w c t /\ within t v /\ get t k = get v k.

Lemma updates_honest (w : world) : (forall u, In u (issued w) -> is_honest_ts w (u_prev u)) -> honest w.
Proof.
  intros All u [Ordered Merged]%All. split; [exact Merged|right].
  destruct Ordered as [->|(i & _ & Counted)]; [exists (0, 0); lia|now exists i].
Qed.

Lemma empty_honest w : is_honest_ts w [].
Proof. split; left; apply get_nil. Qed.

Lemma merge_honest w a b : is_honest_ts w a -> is_honest_ts w b -> is_honest_ts w (vmax width a b).
Proof.
  intros [OrderedA MergedA] [OrderedB MergedB].
  split; [rewrite get_vmax by apply sequencer_lt; now apply Nat.max_case|].
  intros k Entry. rewrite get_vmax by exact Entry. apply Nat.max_case.
  - destruct (MergedA k Entry) as [|(c & t & Sent & Within & Same)]; [now left|right].
    exists c, t. splits; auto. exact (vle_trans _ _ _ _ Within (vle_vmax_l _ a b)).
  - destruct (MergedB k Entry) as [|(c & t & Sent & Within & Same)]; [now left|right].
    exists c, t. splits; auto. exact (vle_trans _ _ _ _ Within (vle_vmax_r _ a b)).
Qed.

Lemma stays_honest (w w' : world) v : reachable w -> precedes w w' -> is_honest_ts w v -> is_honest_ts w' v.
Proof.
  intros Reachable Later [Ordered Merged]. split.
  - destruct Ordered as [|(i & Started & Counted)]; [now left|right]. exists i.
    destruct (two_ghosts w w' Reachable Later) as (G & G' & H & H' & Advances).
    pose proof (D_started _ _ Advances i) as Grows. rewrite (holds_disk G w i H), (holds_disk G' w' i H') in Grows.
    destruct (Grows Started) as (Still & More & _). split; [exact Still|]. rewrite Counted. apply More, sequencer_lt.
  - intros k [|(c & t & Sent & Part)]%Merged; [now left|right]. exists c, t. split; [|exact Part].
    destruct (precedes_keeps _ _ Later) as [Kept _]. unfold is_response, was_sent.
    destruct Sent as [(i & ?%Kept)|(x & i & ?%Kept)]; eauto.
Qed.

Lemma fewer_ordered w m n : m <= n -> are_ordered w n -> are_ordered w m.
Proof. intros Fewer [|(i & Started & Counted)]; [left; lia|right]. exists i. split; [exact Started|lia]. Qed.

Section Responses.
Variables (w : world) (G : @ghost Op Val).
Hypotheses (H : Holds (issued w) (asked w) G w) (Updates : forall u, In u (issued w) -> is_honest_ts w (u_prev u)).
Let Sound := holds_sound G w H.

(** A member has each forced record, because the sequencer's entry is never lost. *)
Lemma forced_ordered r : In r (all G) -> r_origin r = sequencer -> are_ordered w (r_seq r).
Proof.
  intros Made Origin. destruct (S_holder _ Sound r Made) as [(i & [Started _] & Held)|[Unclosed|Lost]].
  - right. exists i. unfold counts in Held. rewrite (holds_disk G w i H) in Started, Held. now rewrite Origin in Held.
  - apply is_unclosed_spec in Unclosed as [Entry _]. unfold sequencer in Origin. lia.
  - apply is_skipped_spec in Lost as (a & [Entry _]%(S_gaps _ Sound) & Same & _). unfold sequencer in Origin. lia.
Qed.

(** A causal record counts the forced updates of its dependencies, or those of a barrier. *)
Lemma record_ordered r : In r (all G) -> are_ordered w (get (r_ts r) sequencer).
Proof.
  intros Made. destruct (I_records _ _ H r Made) as [(u & s & i & n & Issued & _ & Entry & Barrier & ->)|Forced].
  - cbn [stamp r_ts]. rewrite get_vset_neq, get_vset_eq by (unfold width, sequencer; lia).
    apply Nat.max_case; [|now apply Updates].
    destruct Barrier as [|(_ & [(d & Exists & Origin & Below)|(u' & Issued' & Below)])]; [now left|..];
      apply (fewer_ordered _ _ _ Below); [now apply forced_ordered|now apply Updates].
  - apply (forced_source G r H) in Forced as [Origin _]. rewrite <- Origin. now apply forced_ordered.
Qed.

Lemma response_honest c t : is_response w c t -> is_honest_ts w t.
Proof.
  intros Sent. split; [|right; exists c, t; splits; auto; exact (vle_refl width t)].
  destruct (response_generated w G H c t Sent _ sequencer_lt) as [|[(r & Made & _ & <-)|(a & Gap & Origin & _)]].
  - now left.
  - now apply record_ordered.
  - apply (S_gaps _ Sound) in Gap as [Entry _]. unfold sequencer in Origin. lia.
Qed.
End Responses.
End Honesty.
