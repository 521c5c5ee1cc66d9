(** The exact meaning of concurrent writes to the key-value store. This file has only definitions, and
    [StoreHolds.store_holds] proves the claim at its end.

    Suppose that Ann and Bob each write a text to one key, and Carol deletes the key after she has seen only Ann's text.
    Then Bob's text stays, in whichever order the three updates arrive. All kinds of value follow this one rule: an
    update writes some items, and removes some of the items that it has seen. Only the folds of counters are special.

    If you use the store, read up to the end of "Queries". The rest describes how a replica computes this meaning. *)
From Coq Require Import List Arith Bool.
Import ListNotations.
From Chinwag Require Import Timestamp Replica Configuration Node Claim Services.

(** ** Items and operations *)

(** Keys, names and contents are strings of bytes, in the order of a dictionary. *)
Notation bytes := (list nat).
Fixpoint is_at_most (u v : bytes) : bool :=
  match u, v with
  | [], _ => true
  | _, [] => false
  | a :: u, b :: v => if a =? b then is_at_most u v else a <? b
  end.
Definition same_bytes (u v : bytes) : bool := is_at_most u v && is_at_most v u.

(** An item is a text, an addition to a counter, an element of a set, a field of a map, a place in a list, or a client
    in the queue of a lock. Texts have the empty name, and an addition is named by its time to live and its update. *)
Inductive kind := Text | Addition | Element | Field | Place | Queued.
Scheme Equality for kind.
Record address := mkaddress { key : bytes; kind_of : kind; name_of : bytes }.
Definition same_address (a b : address) : bool :=
  kind_beq (kind_of a) (kind_of b) && same_bytes (key a) (key b) && same_bytes (name_of a) (name_of b).

(** A lease is identified by the position of the forced update that has begun or renewed it. *)
Inductive lifetime := Forever | Until (deadline : nat) | Lease (position : nat).
Record item := mkitem { address_of :> address; content : bytes; time : nat; weight : nat; lasts : lifetime }.

(** [Write] stands for put, add, insert, set and push, and [Remove] for remove, unset and pull. *)
Inductive edit :=
| Write (a : address) (new : bytes) (ttl : option nat)
| Remove (a : address)
| Delete (k : bytes)
| DeletePrefix (p : bytes).

(** A fold replaces the additions in a range of names that [old] covers, and all earlier folds, by their [sum]. A few of
    them, the witnesses, stay and carry the sum. The leader computes it from the additions that it has. So if a
    concurrent deletion has seen some of them, but not all witnesses, then the deleted amounts come back. *)
Record fold := mkfold {
  folded_key : bytes; first_name : bytes; last_name : bytes; old : vec; witnesses : list request_id; sum : bytes }.

(** These are the operations after the leader's decisions. A single edit is a batch of one, and an update whose
    condition has failed is an empty batch. *)
Inductive op :=
| Batch (now : nat) (context : option vec) (edits : list edit)
| Expire (now : nat) (overdue : list address)
| Fold (f : fold)
| Lock (k holder : bytes) (token : option nat)
| Unlock (k holder : bytes)
| Evict (leases : list (bytes * nat)).
Definition is_fold (o : op) : bool := match o with Fold _ => true | _ => false end.

Section Store.
(** The cluster has at most [M] members, and [limit] is its [log_max]. Entry [M] of a timestamp is the sequencer. *)
Variables M limit : nat.
Notation record := (@record op).

(** ** The effect of one update, whose dependencies are [prev] *)

(** A write replaces the items at its address, except that additions add up, and its key's items of all other kinds. *)
Definition replaces (e : edit) (x : address) : bool :=
  match e with
  | Write a _ _ =>
      if kind_beq (kind_of a) (kind_of x) then same_address a x && negb (kind_beq (kind_of a) Addition)
      else same_bytes (key a) (key x)
  | Remove a => same_address a x
  | Delete k => same_bytes k (key x)
  | DeletePrefix p => same_bytes p (firstn (length p) (key x))
  end.

(** A context can only reduce what an update has seen. *)
Definition narrowed (prev : vec) (context : option vec) : vec :=
  match context with Some t => vmin (S M) prev t | None => prev end.

(** The weight of a new item counts the updates that its writer has seen. For a text, it ignores the context. *)
Definition new_items (now : nat) (prev : vec) (context : option vec) (e : edit) : list item :=
  match e with
  | Write a new ttl =>
      let past := if kind_beq (kind_of a) Text then prev else narrowed prev context in
      [mkitem a new now (vsum (S M) past) match ttl with Some d => Until (now + d) | None => Forever end]
  | _ => []
  end.

(** A batch writes the items that none of its later edits replaces. The time of a client in a queue is its fencing
    token: the position at which it joined. *)
Definition written (o : op) (prev : vec) : list item :=
  match o with
  | Batch now context edits =>
      let perform own e := filter (fun x : item => negb (replaces e x)) own ++ new_items now prev context e in
      fold_left perform edits []
  | Lock k holder token =>
      let position := S (get prev M) in
      let joined := match token with Some n => n | None => position end in
      [mkitem (mkaddress k Queued holder) holder joined (vsum (S M) prev) (Lease position)]
  | _ => []
  end.

(** An item has one timestamp for each record of its update. It counts as seen by [t] if [t] covers one of them. *)
Definition covered (stamps : list vec) (t : vec) : bool := existsb (fun s => vleb (S M) s t) stamps.

(** Whether an update removes the item [x]. [seen] is [covered] for the timestamps of that item. *)
Definition removes (o : op) (prev : vec) (seen : vec -> bool) (x : item) : bool :=
  match o with
  | Batch _ context edits => existsb (fun e => replaces e x) edits && seen (narrowed prev context)
  | Expire now overdue =>
      match lasts x with Until t => (t <=? now) && existsb (same_address x) overdue | _ => false end && seen prev
  | Fold _ => false
  | Lock k holder _ | Unlock k holder => same_address (mkaddress k Queued holder) x && seen prev
  | Evict leases =>
      match lasts x with Lease n => existsb (fun '(k, m) => same_bytes k (key x) && (m =? n)) leases | _ => false end
      && seen prev
  end.

Inductive status := Plain | Witness (total : bytes) | Gone.
(** The status of the item [x] of the update [c] after the operation [o]. Only a fold changes it. *)
Definition refold (o : op) (prev : vec) (seen : vec -> bool) (c : request_id) (x : item) (s : status) : status :=
  match o with
  | Fold f =>
      let taken := if has_id c (witnesses f) then Witness (sum f) else Gone in
      let is_in_range := is_at_most (first_name f) (name_of x) && is_at_most (name_of x) (last_name f) in
      if same_bytes (folded_key f) (key x) && kind_beq (kind_of x) Addition then
        match s with
        | Plain => if is_in_range && seen (vmin (S M) prev (old f)) then taken else Plain
        | Witness _ => taken
        | Gone => Gone
        end
      else s
  | _ => s
  end.

(** ** The meaning of a history *)

(** An entry is an item with the identifier and the timestamps of the update that has written it. *)
Record entry := store_entry { author : request_id; item_of :> item; stamps : list vec; status_of : status }.
Definition unless_gone (e : entry) : list entry := match status_of e with Gone => [] | _ => [e] end.

Definition stamps_in (h : list record) (c : request_id) : list vec := map r_ts (filter (fun d => same_id c (r_id d)) h).
Definition folds (h : list record) : list record := filter (fun u => is_fold (r_op u)) h.

(** The items of all updates. [firsts] takes one record of each update, so that a retry writes nothing new. *)
Definition writes (h : list record) : list (request_id * list item) :=
  map (fun r => (r_id r, written (r_op r) (r_prev r))) (firsts [] h).
Definition items (h : list record) : list (request_id * item) :=
  flat_map (fun u => map (pair (fst u)) (snd u)) (writes h).

(** An item is gone if any update removes it. Otherwise the folds decide, in their order. *)
Definition fate (h : list record) (seen : vec -> bool) (c : request_id) (x : item) : status :=
  if existsb (fun u => removes (r_op u) (r_prev u) seen x) h then Gone
  else fold_left (fun s u => refold (r_op u) (r_prev u) seen c x s) (folds h) Plain.
Definition meaning (h : list record) : list entry :=
  flat_map (fun '(c, x) => unless_gone (store_entry c x (stamps_in h c) (fate h (covered (stamps_in h c)) c x)))
    (items h).

(** ** Queries *)

(** A stable sort: entries with the same [f] keep their order. *)
Fixpoint insert_by (f : entry -> list nat) (x : entry) (l : list entry) : list entry :=
  match l with
  | [] => [x]
  | y :: rest => if is_at_most (f x) (f y) then x :: l else y :: insert_by f x rest
  end.
Definition sort_by (f : entry -> list nat) (l : list entry) : list entry := fold_right (insert_by f) [] l.

(** A replica shows its items without their timestamps, and with the latest one last. All queries read this list. *)
Definition rank (e : entry) : list nat := [time e; weight e; client (author e); serial (author e); period (author e)].
Definition shown (v : list entry) : list entry :=
  sort_by rank (map (fun e => store_entry (author e) e [] (status_of e)) v).

Inductive store_value :=
  Single (text : bytes) | SumOf (l : list bytes) | Collection (k : kind) (l : list (bytes * bytes)).
Definition of_kind (k : kind) (l : list entry) : list entry := filter (fun e : entry => kind_beq k (kind_of e)) l.
Definition of_key (k : bytes) (l : list entry) : list entry := filter (fun e : entry => same_bytes k (key e)) l.

(** A counter is the sum of its plain additions, and of the folded sum if a witness is left. *)
Definition amounts (l : list entry) : list bytes :=
  flat_map (fun e => match status_of e with Plain => [content e] | _ => [] end) l ++
  firstn 1 (flat_map (fun e => match status_of e with Witness total => [total] | _ => [] end) l).
(** A set, map or list shows the latest content of each name. *)
Fixpoint winners (l : list entry) : list (bytes * bytes) :=
  match l with
  | [] => []
  | e :: rest =>
      if existsb (fun d : entry => same_address e d) rest then winners rest else (name_of e, content e) :: winners rest
  end.
Definition values_of (l : list entry) (k : kind) : list store_value :=
  let own := of_kind k l in
  if length own =? 0 then [] else
  match k with
  | Text | Queued => map (fun e : entry => Single (content e)) own
  | Addition => [SumOf (amounts own)]
  | Element | Field | Place => [Collection k (winners (sort_by (fun e => name_of e) own))]
  end.

(** The query "lookup" returns all values of a key. The query "get" prefers the latest text, then the lock's holder. *)
Definition lookup (k : bytes) (l : list entry) : list store_value :=
  flat_map (values_of (of_key k l)) [Addition; Element; Field; Place; Text; Queued].
Definition get_value (k : bytes) (l : list entry) : option store_value :=
  let values := values_of (of_key k l) in
  hd_error (rev (values Text) ++ flat_map values [Queued; Place; Field; Element; Addition]).

(** ** The service, which applies one record at a time *)

Definition is_removed_by (o : op) (prev : vec) (e : entry) : bool := removes o prev (covered (stamps e)) e.
Definition refolded (o : op) (prev : vec) (e : entry) : list entry :=
  unless_gone (store_entry (author e) e (stamps e) (refold o prev (covered (stamps e)) (author e) e (status_of e))).
Definition new_entries (c : request_id) (o : op) (prev t : vec) : list entry :=
  map (fun x => store_entry c x [t] Plain) (written o prev).

Definition apply_op (c : request_id) (o : op) (prev t : vec) (v : list entry) : list entry :=
  flat_map (fun e => if is_removed_by o prev e then [] else refolded o prev e) v ++ new_entries c o prev t.
Definition stamped (c : request_id) (t : vec) (e : entry) : entry :=
  if same_id (author e) c then store_entry (author e) e (stamps e ++ [t]) (status_of e) else e.
Definition stamp_again (c : request_id) (t : vec) (v : list entry) : list entry := map (stamped c t) v.

Definition store : Params op (list entry) :=
  {| members_max := M; log_max := limit; apply := apply_op; merge_duplicate := fun c _ _ => stamp_again c;
     initial_value := [] |}.
Local Existing Instance store.

(** ** Tombstones
    On disk, a removal may leave its entries in place, and hide them with a tombstone. Each replica frees them at any
    time, in any portions. A removal that frees its entries at once is a special case. *)

Record stored := mkstored { entries : list entry; tombstones : list (op * vec) }.
Definition is_hidden (l : list (op * vec)) (e : entry) : bool := existsb (fun d => is_removed_by (fst d) (snd d) e) l.
Definition visible (s : stored) : list entry := filter (fun e => negb (is_hidden (tombstones s) e)) (entries s).

(** A replica that has applied the records [h] can have this on its disk. *)
Inductive can_store : list record -> stored -> Prop :=
| at_first : can_store [] (mkstored [] [])
| applies h s r : can_store h s -> has_id (r_id r) (map r_id h) = false ->
    can_store (h ++ [r]) (mkstored (flat_map (refolded (r_op r) (r_prev r)) (entries s) ++
      new_entries (r_id r) (r_op r) (r_prev r) (r_ts r)) ((r_op r, r_prev r) :: tombstones s))
| merges h s r : can_store h s -> has_id (r_id r) (map r_id h) = true ->
    can_store (h ++ [r]) (mkstored (stamp_again (r_id r) (r_ts r) (entries s)) (tombstones s))
| frees h l1 e l2 l : can_store h (mkstored (l1 ++ e :: l2) l) -> is_hidden l e = true ->
    can_store h (mkstored (l1 ++ l2) l)
| drops_tombstone h v l1 d l2 : can_store h (mkstored v (l1 ++ d :: l2)) ->
    (forall e, In e v -> is_hidden [d] e = true -> is_hidden (l1 ++ l2) e = true) ->
    can_store h (mkstored v (l1 ++ l2)).

(** ** The claim *)

(** Two replicas show the same items in the same order, however far each has collected its garbage. *)
Definition look_alike (w : @world op (list entry)) (i j : name) : Prop := forall s s',
  can_store (history (nodes w i)) s -> can_store (history (nodes w j)) s' -> shown (visible s) = shown (visible s').

(** The only premise of the theorem is that folds are forced updates. The leader may decide conditions, grant locks and
    choose folds in any way, and clients need not be honest. *)
Record store_claim {F : Forcing op (list entry)} : Prop := {
  (** Each history can be stored, so the other clauses apply to every replica. *)
  store_exists : forall h, exists s, can_store h s;
  (** A replica shows exactly what its history means. Tombstones and garbage collection change nothing visible. *)
  store_means : forall (w : world) i s, reachable w -> can_store (history (nodes w i)) s ->
    visible s = value (nodes w i) /\ visible s = meaning (history (nodes w i));
  (** A forced update has seen all earlier ones. Rust forces all updates of locks, so between them, [seen prev] in
      [removes] always holds. *)
  store_sees_forced : forall (w : world) i d r, reachable w -> let h := forced (history (nodes w i)) in
    In d h -> In r h -> r_seq d < r_seq r -> within (r_ts d) (r_prev r);
  (** Replicas with equal timestamps agree. This includes read replicas and former members. *)
  store_agrees : forall (w : world) i j, reachable w ->
    within (value_ts (nodes w i)) (value_ts (nodes w j)) -> within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
    look_alike w i j;
  (** Their items also have the same timestamps, so a later update treats them alike. *)
  store_stamps : forall (w : world) i j e e', reachable w ->
    within (value_ts (nodes w i)) (value_ts (nodes w j)) -> within (value_ts (nodes w j)) (value_ts (nodes w i)) ->
    In e (value (nodes w i)) -> In e' (value (nodes w j)) -> author e = author e' -> incl (stamps e) (stamps e');
  (** If gossip is fair and updates stop, then eventually all members agree. *)
  store_converges : forall (run : nat -> world) t0, is_run run -> fair run -> quiet run t0 ->
    exists t1, forall t i j, t1 <= t -> member (run t) i -> member (run t) j -> look_alike (run t) i j }.
End Store.
