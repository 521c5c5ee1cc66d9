(** How a replica splits a long gossip message. The tests compare this function with the Rust code. [Claim] allows any
    fragments, and so needs no lemma about it. *)
From Coq Require Import List Arith.
Import ListNotations.
From Chinwag Require Import Timestamp Replica.

Section Fragments.
Context {Op Val : Type} {P : Params Op Val}.
Notation urec := (@urec Op).

(** The timestamp that a log reaches. *)
Definition reached (l : list urec) : vec :=
  tab nR (fun o => fold_right (fun r m => if r_org r =? o then Nat.max (r_seq r) m else m) 0 l).

(** Each fragment except the last claims only the records that it carries, and has no table. *)
Fixpoint fragments (sizes : list nat) (g : @gsp Op) : list (@gsp Op) :=
  match sizes with
  | [] => [g]
  | n :: t =>
      let now := firstn n (g_log g) in
      mkgsp (g_src g) (g_dst g) now (reached now) false (g_asks g) [] ::
      fragments t (mkgsp (g_src g) (g_dst g) (skipn n (g_log g)) (g_ts g) (g_comp g) (g_asks g) (g_tbl g))
  end.
End Fragments.
