(** Extracts the proved functions to JSON, so that the tests can run them beside the Rust code. check.sh compares the
    result with extracted/core.json. *)
From Chinwag Require Import Timestamp Replica Handlers Fragments Services ConsensusRefinement.
Require Extraction.
Extraction Language JSON.
Extraction "core.json" rm0 on_start on_update on_query_message hear on_pull on_gossip_timer
  fragments replay_journal put_or_delete stamp_again handle.
