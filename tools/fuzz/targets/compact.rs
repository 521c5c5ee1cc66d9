#![no_main]
chinwag_fuzz::target!();
