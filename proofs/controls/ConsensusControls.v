(** Negative controls for forced updates. Each takes one rule of consensus away, and then two replicas apply different
    updates at the first position. With the rule, the same run keeps one order. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Claim Scripts.

(** Client [c] sends a forced update to replica [i]. *)
Definition orders (i : name) (c : nat) : step := Sends i (mkupdate (mkid c 0 1) 0 [] (Acquire c)).
(** For each of three members, the clients of the updates that it has applied. *)
Definition clients (w : world) : list (list nat) :=
  map (fun i => map (fun r => client (r_id r)) (history (nodes w i))) [rm0; rm1; rm2].

(** ** A new leader completes the accepted proposal
    rm0 gives the first position to client 7, with the vote of rm1. Then rm1 and rm2 elect another leader. *)
Definition then_2_leads : list step := [orders rm0 7; Talk [rm0; rm1]; Loses; orders rm2 8; Talk [rm1; rm2]].
Example completes_the_accepted : clients (play protocol 3 then_2_leads) = [[7]; [7; 8]; [7; 8]].
Proof. now vm_compute. Qed.
Example ignores_the_accepted : clients (play ignores_accepted 3 then_2_leads) = [[7]; [7]; [8]].
Proof. now vm_compute. Qed.

(** ** A leader that restarts gives up the lead
    rm1 accepts the update of client 7, but nobody hears of it. The leader restarts, and serves client 8 with rm2. *)
Definition unheard : list step := [orders rm0 7; Says rm0 rm1; Says rm1 rm0; Says rm0 rm1; Loses; Does rm0 Restart].
Definition after_restart : list step := unheard ++ [orders rm0 8; Talk [rm0; rm2]; Talk [rm0; rm1; rm2]].
Definition leads_on : handlers := followed_by (fun n x k =>
  match x, role n with Restart, Leader _ _ _ => set_role (Leader 0 None []) k | _, _ => k end).
Example gives_up_the_lead : clients (play protocol 3 after_restart) = [[8]; [8]; [8]].
Proof. now vm_compute. Qed.
Example leads_after_restart : clients (play leads_on 3 after_restart) = [[8]; [7]; [8]].
Proof. now vm_compute. Qed.

(** ** A new leader takes the proposal with the highest ballot
    Again only rm1 accepts the update of client 7. rm0 and rm2 choose that of client 8. Then rm1 leads. *)
Definition then_1_leads : list step :=
  unheard ++ [orders rm2 8; Talk [rm0; rm2]; orders rm1 9; Loses; Does rm1 ConsensusTimer; Talk [rm0; rm1]].
Example takes_the_highest : clients (play protocol 3 then_1_leads) = [[8; 9]; [8; 9]; [8]].
Proof. now vm_compute. Qed.
(** The leader misses the newer of the two proposals that the quorum has accepted. *)
Example takes_the_lowest : clients (play ignores_accepted 3 then_1_leads) = [[8; 9]; [7; 9]; [8]].
Proof. now vm_compute. Qed.

(** ** A quorum must accept *)
Example waits_for_a_quorum : clients (play protocol 3 [orders rm0 7; orders rm1 8]) = [[]; []; []].
Proof. now vm_compute. Qed.
Example one_is_enough : clients (play votes_alone 3 [orders rm0 7; orders rm1 8]) = [[7]; [8]; []].
Proof. now vm_compute. Qed.

(** ** Such runs exist *)
Example ordered_run_exists : exists w : world, reachable w /\ clients w = [[7; 8]; [7]; []].
Proof.
  exists (play protocol 3 [orders rm0 7; Talk [rm0; rm1]; orders rm0 8; Says rm0 rm1; Says rm1 rm0]).
  split; [apply play_reachable|now vm_compute].
Qed.
