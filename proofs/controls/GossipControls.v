(** Shows that the rules for ending gossip, for fragments and for read-only replicas are needed. Each negative control
    removes one rule from the handlers and computes a run of two replicas that goes wrong. *)
From Coq Require Import List Arith Lia Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Handlers Fragments.

Local Instance P2 : Params nat (list nat) :=
  {| nR := 2; nX := 0; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Notation mgr2 := (@mgr nat (list nat)).
Notation gsp2 := (@gsp nat).
Definition C2 (me : nat) : cfg := mkcfg [1 - me] 0 false false 9 9 0 [] None.

Definition first (i : nat) : mgr2 := on_start (C2 i) (rm0 i).
Definition gossips (l : list (@out nat (list nat))) : list gsp2 :=
  flat_map (fun o => match o with OGossip g => [g] | _ => [] end) l.
(** The timer of [i] fires, and the other replica [m] receives its message, modified by [change]. *)
Definition says (i : nat) (m : mgr2) : mgr2 * list gsp2 :=
  let w := on_gossip_timer (C2 i) m (1 - i) in (now w, gossips (sent w)).
Definition hears (change : gsp2 -> gsp2) (i : nat) (m : mgr2) (l : list gsp2) : mgr2 :=
  fold_left (fun m g => now (on_gossip (C2 i) m (change g))) l m.

(** Replica 0 accepts an update and gossips it, and replica 1 acknowledges it. Then gossip stops. *)
Definition took := now (on_update (C2 0) (first 0) (mkreq (0, 0) 0 [] 7)).
Definition exchange_with (change : gsp2 -> gsp2) : mgr2 * mgr2 :=
  let (a, l) := says 0 took in let (b, r) := says 1 (hears change 1 (first 1) l) in (hears change 0 a r, b).
Definition speaks (x : mgr2 * mgr2) : list nat := [length (snd (says 0 (fst x))); length (snd (says 1 (snd
  x)))].
Definition logs (x : mgr2 * mgr2) : list nat :=
  map (fun m => length (pend (core m) ++ done (core m))) [fst x; snd x].
Example falls_silent : speaks (exchange_with (fun g => g)) = [0; 0] /\ logs (exchange_with (fun g => g)) =
  [0; 0].
Proof. split; reflexivity. Qed.
(** In a round, replica 0 gossips to replica 1, and then replica 1 to replica 0. If a round changes nothing, all later
    rounds are the same. *)
Definition round (change : gsp2 -> gsp2) (x : mgr2 * mgr2) : mgr2 * mgr2 :=
  let (a, l) := says 0 (fst x) in
  let (b, r) := says 1 (hears change 1 (snd x) l) in (hears change 0 a r, b).
Lemma for_ever {A} (f : A -> A) x n : f x = x -> Nat.iter n f x = x.
Proof. intros E. induction n as [|n IH]; [reflexivity|]. simpl. now rewrite IH. Qed.
(** If acknowledgements requested acknowledgements, gossip would never stop. *)
Definition asking (g : gsp2) : gsp2 := mkgsp (g_src g) (g_dst g) (g_log g) (g_ts g) (g_comp g) true (g_tbl g).
Theorem echoes n : speaks (Nat.iter n (round asking) (exchange_with asking)) = [1; 0].
Proof. rewrite for_ever; vm_compute; reflexivity. Qed.
(** If gossip requested no acknowledgement, replica 0 would retransmit it forever and keep its log. *)
Definition not_asking (g : gsp2) : gsp2 := mkgsp (g_src g) (g_dst g) (g_log g) (g_ts g) (g_comp g) false
  (g_tbl g).
Theorem never_told n : let x := Nat.iter n (round not_asking) (exchange_with not_asking) in
  speaks x = [1; 0] /\ logs x = [1; 0].
Proof. cbv zeta. rewrite for_ever; [split|]; vm_compute; reflexivity. Qed.

(** After gossip, a replica must look for discardable records and for unblocked queries. Otherwise, the log stays and
    the query waits, however often the message arrives. *)
Definition hears_only (m : mgr2) (g : gsp2) : mgr2 :=
  let (v, l) := take (g_ts g) (rts (core m)) (g_log g) in
  mkmgr (learn (fst (commit (core m) (CLog v l))) g) (waiting m) (owed m) (unsent m).
Definition asked1 := now (on_query_message (C2 1) (first 1) (0, 1) [1]).
Example collected_answered : let m := hears (fun g => g) 1 asked1 (snd (says 0 took)) in
  waiting m = [] /\ length (done (core m)) = 0.
Proof. split; reflexivity. Qed.
Definition hears_it_only (m : mgr2) : mgr2 := fold_left hears_only (snd (says 0 took)) m.
Theorem kept_and_waiting n : let m := Nat.iter n hears_it_only (hears_it_only asked1) in
  length (waiting m) = 1 /\ length (done (core m)) = 1.
Proof. cbv zeta. rewrite for_ever; [split|]; vm_compute; reflexivity. Qed.

(** ** Fragments *)
Definition took2 := now (on_update (C2 0) took (mkreq (0, 1) 0 [] 8)).
Definition pieces : list gsp2 := fragments [1] (make_gossip (core took2) 1 [] true false).
Definition brought (l : list gsp2) : list nat * nat :=
  let m := hears (fun g => g) 1 (first 1) l in (val (core m), get (tget (core m) 0) 0).
Example all_pieces : map (fun g => length (g_log g)) pieces = [1; 1] /\ brought pieces = ([7; 8], 2).
Proof. split; reflexivity. Qed.
(** Reordered fragments deliver fewer records and do not update the table. Records beyond a fragment's timestamp are
    ignored. *)
Example out_of_order : brought (rev pieces) = ([7], 0).
Proof. reflexivity. Qed.
Definition claiming_nothing (g : gsp2) : gsp2 :=
  if g_comp g then g else mkgsp (g_src g) (g_dst g) (g_log g) [] (g_comp g) (g_asks g) (g_tbl g).
Example unclaimed : brought (map claiming_nothing pieces) = ([], 0).
Proof. reflexivity. Qed.

(** ** A read-only replica refuses updates: it has no entry to count them, so no peer would accept them. *)
Local Instance P21 : Params nat (list nat) :=
  {| nR := 2; nX := 1; apply := fun _ o _ _ v => v ++ [o]; also := fun _ _ _ _ v => v; v0 := [] |}.
Definition C21 : cfg := mkcfg [] 0 false false 9 9 0 [] None.
Definition q21 : @req nat := mkreq (0, 0) 0 [] 7.
Definition fresh (i : nat) : @mgr nat (list nat) := on_start C21 (rm0 i).
Example refused_by_read_replica : sent (on_update C21 (fresh 2) q21) = [ORefuse (0, 0) ReadOnly].
Proof. reflexivity. Qed.
(** The state of [i] if it does not refuse, and the state of replica 0 after gossip from [i]. *)
Definition taken_by (i : nat) : list nat * list nat :=
  let m := core (now (record C21 q21 (start (fresh i)))) in
  (val m, val (core (now (on_gossip C21 (fresh 0) (make_gossip m 0 [] true false))))).
Example taken_by_other : taken_by 1 = ([7], [7]).
Proof. reflexivity. Qed.
Example taken_by_read_replica : taken_by 2 = ([7], []).
Proof. reflexivity. Qed.
