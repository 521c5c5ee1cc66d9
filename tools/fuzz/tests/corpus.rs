//! Runs each fuzz target on its seed inputs and on randomly corrupted copies of them, so
//! that an ordinary test run exercises the targets without a fuzzer.

use chinwag_fuzz::TARGETS;
use chinwag_harness::messages::{codec, seeds};
use chinwag_proto::storage::encoding::take_from_bytes;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus, seq::IndexedRandom};
use std::{fs, panic::catch_unwind, path::Path};

#[test]
fn each_decoder_accepts_a_seed_and_withstands_damage() {
    run_targets(20);
}

#[test]
#[ignore = "slow"]
fn each_decoder_withstands_more_damage() {
    run_targets(100);
}

fn run_targets(damages: usize) {
    for target in TARGETS {
        let check = |bytes: &Vec<u8>| {
            catch_unwind(|| target.run(bytes))
                .unwrap_or_else(|_| panic!("{} fails for {}", target.name, bytes.escape_ascii()))
        };

        let seeds = (target.seeds)();
        assert!(
            seeds.iter().filter(|seed| check(seed)).count() > 0,
            "{} accepts no seed",
            target.name
        );

        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        for _ in 0..if target.name == "message" { 200 * damages } else { damages } {
            check(&damaged(&seeds, &mut rng));
        }
    }
}

#[test]
fn each_decoder_has_a_fuzz_target() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).join("targets");
    let manifest: toml::Table =
        fs::read_to_string(package.join("Cargo.toml")).unwrap().parse().unwrap();
    let programs = manifest["bin"].as_array().unwrap();

    let names: Vec<_> = programs.iter().map(|program| program["name"].as_str().unwrap()).collect();

    assert_eq!(names, TARGETS.iter().map(|target| target.name).collect::<Vec<_>>());
    for program in programs {
        assert!(package.join(program["path"].as_str().unwrap()).exists(), "{program}");
    }
}

#[test]
fn reading_a_message_allocates_in_proportion_to_it() {
    let bytes = many_strings();

    let allocated = allocation_counter::measure(|| drop(codec().decode(&bytes))).bytes_max;

    assert!(allocated > 10_000, "nothing was counted: {allocated}");
    let message = TARGETS.iter().find(|target| target.name == "message").unwrap();
    assert!((message.check)(&bytes));
}

#[test]
fn false_length_of_a_list_reserves_no_memory() {
    let mut bytes = [0xff; 101];
    bytes[0] = 100;

    let decode = || assert!(take_from_bytes::<Vec<String>>(&bytes).is_err());

    assert_eq!(allocation_counter::measure(decode).bytes_max, 0);
}

/// Returns one of the seeds with damage in one to four places.
fn damaged(seeds: &[Vec<u8>], rng: &mut impl RngExt) -> Vec<u8> {
    let mut bytes = seeds.choose(rng).unwrap().clone();
    for _ in 0..rng.random_range(1..=4) {
        let at = rng.random_range(0..=bytes.len());
        let end = bytes.len().min(at + rng.random_range(0..2));
        let new = match rng.random_range(0..6) {
            0 => Vec::new(),
            1 | 2 => vec![rng.random()],
            3 => vec![*[0, 1, 0x7f, 0x80, 0xff].choose(rng).unwrap()],
            // Long numbers, including one that is longer than any valid one.
            4 => vec![0xff; rng.random_range(1..=11)],
            _ => {
                let other = seeds.choose(rng).unwrap();
                bytes.truncate(end);
                other[rng.random_range(0..=other.len())..].to_vec()
            }
        };

        bytes.splice(at..end, new);
    }
    bytes
}

/// Returns an encoded answer full of empty strings, which need far more space in memory than on the wire.
fn many_strings() -> Vec<u8> {
    let (_, answer) = seeds().into_iter().find(|(name, _)| name == "answer").unwrap();
    let strings = [&answer[..answer.len() - 13], &[0xfa, 0x03], &[0; 1_012][..]].concat();
    assert!(codec().decode(&strings).is_ok(), "{answer:02x?}");
    strings
}
