(** Negative controls for the replacement of a replica, which the program no longer has. They remain as long as the
    tests of the comparison name them. Each removes one rule and shows a run that fails. With the rule, the same run is
    correct. Replica 0 of three is lost, and replica 3 joins at an unused place. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Vec Core System.

Local Instance P4 : Params nat (list nat) :=
  {| nR := 4; nX := 0; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Notation rm4 := (@rm nat (list nat)).
Notation req4 := (@req nat).
Notation gsp4 := (@gsp nat).

(** ** The handlers, where [asks] are the peers that must have a record before it is discarded. *)
Definition request (s : rm4) (q : req4) : rm4 :=
  if known s (q_cid q) then s else let r := stamp s q in fst (settle (add_all s (count s r) [r])).
Definition tell (s : rm4) (j : nat) : gsp4 := make_gossip s j (tget s j) false false.
Definition merge (s : rm4) (g : gsp4) : rm4 :=
  let (v, l) := take (g_ts g) (rts s) (g_log g) in learn (fst (settle (add_all s v l))) g.
Definition collect (asks : list nat) (s : rm4) : rm4 :=
  discard s (fold_left (fun floor k => vmin 4 floor (tget s k)) asks (rts s)).
Definition hear (asks : list nat) (s : rm4) (g : gsp4) : rm4 := collect asks (merge s g).
(** A replica records the replacement and restarts. *)
Definition records (s : rm4) : rm4 := with_tbl s [[]; gone s; gone s; []].
(** Replica [i] starts with a copy of [x]. *)
Definition fresh_copy (i : nat) (x : rm4) : rm4 :=
  restart (mkrm i (rts x) (vts x) (pend x) (done x) (exec x) (val x) (fin x) (gone x) []).

(** ** Replicas 0 and 1 both record update 1, and replica 1 learns from record 2 that it is finished. Replica 2 sends
    its timestamp, and only then receives the record of replica 0. *)
Definition update1 : req4 := mkreq (0, 1) 0 [] 1.
Definition update2 : req4 := mkreq (0, 2) 2 [] 2.
Definition rm_0 := request (rm0 0) update1.
Definition rm_1 := request (request (rm0 1) update1) update2.
Definition rm_2 := merge (rm0 2) (tell rm_1 2).
Definition early : gsp4 := tell rm_2 1.
Definition rm_2' := merge rm_2 (tell rm_0 2).
(** All survivors have recorded the replacement. The new replica has its copy, and has told replica 1. *)
Definition stayed_1 := hear [2; 3] (records rm_1) (tell (fresh_copy 3 (records rm_1)) 1).
Definition late : gsp4 := tell (records rm_2') 1.

(** Gossip from before the replacement must not update the table. Otherwise, replica 1 forgets update 1, and applies
    it again when the record of replica 0 arrives. *)
Example late_teaches : let s := hear [2; 3] stayed_1 late in map fst (exec s) = [(0, 2)] /\ val s = [1; 2].
Proof. split; reflexivity. Qed.
Example early_teaches : val (hear [2; 3] (hear [2; 3] stayed_1 early) late) = [1; 2; 1].
Proof. reflexivity. Qed.

(** The same failure occurs if a replica records the replacement without a restart, because it keeps its table. *)
Definition kept_1 := hear [2; 3] (merge rm_1 early) (tell (fresh_copy 3 (merge rm_1 early)) 1).
Example table_kept : val (hear [2; 3] kept_1 late) = [1; 2; 1].
Proof. reflexivity. Qed.

(** Gossip from the lost replica is ignored. Otherwise, update 1 is applied again after the survivors forgot it. *)
Definition forgot_1 := hear [2; 3] stayed_1 (tell (records rm_2) 1).
Example lost_one_unheard : val forgot_1 = [1; 2].
Proof. reflexivity. Qed.
Example lost_one_heard : val (hear [2; 3] forgot_1 (tell rm_0 1)) = [1; 2; 1].
Proof. reflexivity. Qed.

(** ** Nothing is discarded that the new replica lacks. 2 has an update that 1 hears of later. *)
Definition update3 : req4 := mkreq (1, 0) 0 [] 3.
Definition more_2 := request rm_2 update3.
Definition newcomer := fresh_copy 3 (records rm_1).
(** Replica 1 receives the update and acknowledges it. *)
Definition back (one two : rm4) : rm4 := merge two (tell (merge one (tell two 1)) 2).
Definition to_newcomer (asks : list nat) (two : rm4) : list nat := val (merge newcomer (tell (collect asks
  two) 3)).
Example newcomer_asked : to_newcomer [1; 3] (back (records rm_1) (records more_2)) = [1; 2; 3].
Proof. reflexivity. Qed.
Example newcomer_not_asked : to_newcomer [1] (back (records rm_1) (records more_2)) = [1; 2].
Proof. reflexivity. Qed.

(** No replica assumes that the new replica holds a record before it has said so. *)
Definition believes (s : rm4) : rm4 := with_tbl s [[]; []; []; rts s].
Example newcomer_believed : to_newcomer [1; 3] (back (records rm_1) (believes (records more_2))) = [1; 2].
Proof. reflexivity. Qed.

(** The copy must come from a replica that has recorded the replacement. Any other replica still accepts and
    acknowledges records from peers that do not keep them for the new replica. *)
Definition says_0 := merge (rm0 0) (tell more_2 0).
Definition all_back := merge (back rm_1 more_2) (tell says_0 2).
Example copied_too_early : val (merge (fresh_copy 3 rm_1) (tell (records (collect [0; 1] all_back)) 3)) = [1;
  2].
Proof. reflexivity. Qed.
Example copied_in_time :
  val (merge (fresh_copy 3 (records (merge rm_1 (tell more_2 1)))) (tell (records (collect [0; 1] all_back)) 3))
    = [1; 2; 3].
Proof. reflexivity. Qed.

(** ** The new replica needs its own timestamp entry. Otherwise, its records are mistaken for those of the lost
    replica and dropped. *)
Example own_entry : val (merge (records rm_2') (tell (request newcomer update3) 2)) = [1; 2; 3].
Proof. reflexivity. Qed.
Example entry_reused : val (merge (records rm_2') (tell (request (fresh_copy 0 (records rm_1)) update3) 2)) =
  [1; 2].
Proof. reflexivity. Qed.

(** ** A copy must be ahead of its receiver. Otherwise, the receiver forgets a record and reuses its number. *)
Definition recorded_3 := request newcomer update3.
Example copied_when_behind :
  let again := request (fresh_copy 3 (records rm_1)) (mkreq (2, 0) 0 [] 4) in
  map (fun r => r_ts r) (firstn 1 (done recorded_3)) = map (fun r => r_ts r) (firstn 1 (done again)) /\
  vleb 4 (rts recorded_3) (rts (records rm_1)) = false.
Proof. vm_compute. split; reflexivity. Qed.

(** ** A cluster can begin with three members and an unused place. *)
Definition three : @st nat (list nat) := begin (fun k => if k =? 3 then 1 else k).
Theorem it_happens : reach three /\ ~ member three 3.
Proof. split; [|discriminate]. apply R_init. intros [|[|[|[|k]]]]; unfold nM; simpl; lia. Qed.
