(** Joins the six parts of the proof of [Claim]. *)
From Chinwag Require Import Replica Node Claim Safety Undisturbed Convergence FairRuns NoDeadEnd.

Theorem claim_holds {Op Val : Type} {P : Params Op Val} {F : Forcing Op Val} : @claim Op Val P F protocol.
Proof.
  constructor.
  - exact all_safe.
  - exact stays_as_founded.
  - exact nothing_is_lost.
  - exact members_converge.
  - exact fair_run_exists.
  - exact forced_reply_possible.
Qed.
