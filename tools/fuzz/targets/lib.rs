//! Connects libFuzzer to the checks of the decoders, which the ordinary tests also run.

use chinwag_fuzz::{TARGETS, Target};
use std::{fs, path::Path};

/// Defines a program that fuzzes the decoder with the same name.
#[macro_export]
macro_rules! target {
    () => {
        libfuzzer_sys::fuzz_target!(
            init: $crate::write_seeds(env!("CARGO_BIN_NAME")),
            |bytes: &[u8]| $crate::check(env!("CARGO_BIN_NAME"), bytes)
        );
    };
}

/// Adds the seeds of a decoder to the directory from which `cargo fuzz` starts.
pub fn write_seeds(name: &str) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    fs::create_dir_all(&corpus).expect("the package is writable");
    for (number, seed) in (find(name).seeds)().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).expect("the package is writable");
    }
}

/// Panics if the decoder is wrong for this input.
pub fn check(name: &str, bytes: &[u8]) {
    find(name).run(bytes);
}

fn find(name: &str) -> &'static Target {
    TARGETS.iter().find(|target| target.name == name).expect("each program has a check")
}
