#![no_main]
chinwag_fuzz_targets::target!();
