(** Extracts the proved functions to JSON, so that the tests can run them beside the Rust code. check.sh compares the
    result with extracted/core.json. *)
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Fragments FrontEnd StoreClaim.
Require Extraction.
Extraction Language JSON.
Extraction "core.json" handle fragments replay_journal handle_client resume apply_op stamp_again shown lookup get_value.
