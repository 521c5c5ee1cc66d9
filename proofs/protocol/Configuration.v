(** Configurations, and the commands that change them, as in src/membership/configuration.rs.

    The members choose each configuration by consensus. It begins a new epoch, which a replica enters only when it has
    all records that the configuration's cut counts. Each member owns one entry of the timestamps, and the next member
    can reuse the entry of one that has left. The entry of a lost member must first be closed: it gets a gap after the
    last record that another member has. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica.

(** The name of a member: its entry, and the number of earlier members with that entry. rm1.2 is [(1, 2)]. *)
Definition name := (nat * nat)%type.

Inductive entry_state := Active | Lost | Free.
Record entry := mkentry {
  owners : nat;             (* how many members have had this entry *)
  standing : entry_state;   (* whether the last of them is a member, is lost, or is gone *)
  own_period : nat;         (* it accepts updates of this period and of the two neighbouring ones *)
  previous_period : nat }.  (* it uses this period until it learns of the last renewal that has moved it *)

Record configuration := mkconfiguration {
  epoch : nat;
  changes : nat;            (* the number of commands so far, without renewals *)
  cut : vec;
  entries : list entry;
  newest_period : nat;
  last_gaps : list gap }.   (* the gaps of the last closing *)

(** A renewal keeps the members, advances the cut, and may end a period. [Configure] stands for the commands that change
    only settings, addresses or keys. A member that leaves reports its replica timestamp. No command may ask for
    [Close]: a leader closes the entries of lost members by itself. *)
Inductive action :=
| Renew (seen_epoch : nat) (ends_period : bool) | Configure | Join | Leave (k : nat) (held : vec)
| RemoveLost (k : nat) | Close.
(** A command has no effect if another one was carried out after its sender saw [seen_changes]. *)
Record command := mkcommand { seen_changes : nat; requested : action }.

Section Configuration.
Context {Op Val : Type} {P : Params Op Val}.

Definition entry_of (g : configuration) (k : nat) : entry := nth k (entries g) (mkentry 0 Free 0 0).
Definition active (e : entry) : bool := match standing e with Active => true | _ => false end.
Definition is_active (g : configuration) (k : nat) : bool := (k <? members_max) && active (entry_of g k).
(** The member with entry [k] was removed as lost, and the entry is not closed yet. *)
Definition is_unclosed (g : configuration) (k : nat) : bool :=
  (k <? members_max) && match standing (entry_of g k) with Lost => true | _ => false end.
Definition unclosed (g : configuration) : list nat := filter (is_unclosed g) (seq 0 members_max).
(** New records with entry [k] can still arrive. *)
Definition is_taken (g : configuration) (k : nat) : bool := is_active g k || is_unclosed g k.
Definition taken (g : configuration) : list nat := filter (is_taken g) (seq 0 members_max).
(** A replica enters the epoch of [g] only if its replica timestamp covers the cut, and has passed the gaps. *)
Definition full_cut (g : configuration) : vec := vmax width (cut g) (ends (last_gaps g)).
(** The entries that have members. *)
Definition members (g : configuration) : list nat := filter (is_active g) (seq 0 members_max).
Definition is_listed (g : configuration) (p : name) : bool :=
  is_active g (fst p) && (owners (entry_of g (fst p)) =? S (snd p)).
(** Entry [k] has the same member in both configurations. *)
Definition keeps_member (g h : configuration) (k : nat) : bool :=
  is_active g k && is_active h k && (owners (entry_of g k) =? owners (entry_of h k)).
(** Entry [k] has the same member in both configurations, or none in either. *)
Definition is_unchanged (g h : configuration) (k : nat) : bool :=
  keeps_member g h k || negb (is_active g k || is_active h k).

(** The configuration of epoch 0, whose members have the first [founders] entries. *)
Definition founding (founders : nat) : configuration :=
  mkconfiguration 0 0 [] (tabulate (fun k => if k <? founders then mkentry 1 Active 0 0 else mkentry 0 Free 0 0)) 0 [].

(** ** Periods *)

Definition is_near (p q : nat) : bool := (p <=? S q) && (q <=? S p).
(** The member with entry [k] accepts updates of period [q]. *)
Definition is_in_window (g : configuration) (k q : nat) : bool := is_near (own_period (entry_of g k)) q.
Definition may_have_recorded (e : entry) (q : nat) : bool := is_near (own_period e) q || is_near (previous_period e) q.
(** A period is live as long as new records of it can arrive. Afterwards, replicas forget its identifiers. *)
Definition is_live (g : configuration) (q : nat) : bool :=
  (newest_period g <=? S q) || existsb (fun k => may_have_recorded (entry_of g k) q) (taken g).

(** ** Commands *)

Definition free_entry (g : configuration) : option nat := find (fun k => negb (is_taken g k)) (seq 0 members_max).
Definition is_renewal (c : command) : bool := match requested c with Renew _ _ => true | _ => false end.

Definition is_valid (g : configuration) (c : command) : bool :=
  (seen_changes c =? changes g) &&
  match requested c with
  | Renew seen _ => seen =? epoch g
  | Configure => true
  | Join => match free_entry g with Some _ => true | None => false end
  | Leave k _ | RemoveLost k => is_active g k && (1 <? length (members g))
  | Close => false
  end.

(** A gap has more numbers than a log has records. *)
Definition gap_after (v : vec) (k : nat) : gap := mkgap k (get v k) (get v k + S log_max).

(** The configuration after a valid action. A renewal moves only the members that have confirmed the present epoch,
    because only then does the new cut have all their records of earlier periods. *)
Definition next_configuration (g : configuration) (a : action) (new_cut : vec) (has_confirmed : nat -> bool) :=
  let newest := match a with Renew _ true => S (newest_period g) | _ => newest_period g end in
  let next_entry k :=
    let e := entry_of g k in
    let becomes s := mkentry (owners e) s (own_period e) (previous_period e) in
    match a with
    | Renew _ _ => if is_active g k && has_confirmed k then mkentry (owners e) Active newest (own_period e) else e
    | Configure => e
    | Join =>
        match free_entry g with
        | Some free => if k =? free then mkentry (S (owners e)) Active newest newest else e
        | None => e
        end
    | Leave j _ => if (k =? j) && is_active g k then becomes Free else e
    | RemoveLost j => if (k =? j) && is_active g k then becomes Lost else e
    | Close => if is_unclosed g k then becomes Free else e
    end in
  mkconfiguration (S (epoch g)) (match a with Renew _ _ | Close => changes g | _ => S (changes g) end) new_cut
    (tabulate next_entry) newest (match a with Close => map (gap_after new_cut) (unclosed g) | _ => last_gaps g end).
End Configuration.
