(** Extracts the proved functions to JSON, so that the tests can run them beside the Rust code. check.sh compares the
    result with extracted/core.json. *)
From Chinwag Require Import Timestamp Replica Configuration Node Handlers Fragments FrontEnd Services.
Require Extraction.
Extraction Language JSON.
Extraction "core.json" handle fragments replay_journal handle_client resume put_or_delete stamp_again.
