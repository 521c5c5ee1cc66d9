(** How a replica splits a long gossip message. The tests compare this function with the Rust code. [Claim] allows any
    fragments, and so needs no lemma about it. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Node.

Section Fragments.
Context {Op Val : Type} {P : Params Op Val}.

(** The timestamp that a log reaches. *)
Definition reached (l : list (@record Op)) : vec :=
  tab width (fun o => fold_right (fun r m => if r_origin r =? o then Nat.max (r_seq r) m else m) 0 l).

(** Each fragment except the last claims only the records that it carries, and has no table. *)
Fixpoint fragments (sizes : list nat) (g : @gossip Op) : list (@gossip Op) :=
  let piece log ts complete rows :=
    mkgossip (g_sender g) (g_epoch g) (g_config g) (g_trimmed g) log ts complete (g_asks g) rows in
  match sizes with
  | [] => [g]
  | n :: sizes =>
      let first := firstn n (g_log g) in
      piece first (reached first) false []
        :: fragments sizes (piece (skipn n (g_log g)) (g_ts g) (g_complete g) (g_table g))
  end.
End Fragments.
