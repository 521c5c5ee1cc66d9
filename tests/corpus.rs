//! Decodes the corpus of the fuzzer. Each outcome has an input, and no input needs too much memory.

use chinwag::{Service, services::Store, wire::DecodeError};
use std::{collections::BTreeMap, fs, path::Path};

#[path = "common/mutate.rs"]
mod mutate;
use mutate::{Chance, codec, mutate as damage, seeds};

/// Bytes that reading a datagram may allocate at once for each of its own bytes. An empty string takes one
/// byte on the wire and 24 in memory, and a vector of them grows by doubling.
const ALLOCATED_PER_BYTE: u64 = 80;

/// Bytes that decoding may allocate in addition, for any datagram.
const ALLOCATED_ALWAYS: u64 = 256;

fn corpus() -> BTreeMap<String, Vec<u8>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus");
    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let read = |file: fs::DirEntry| {
        (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())
    };
    files.map(read).collect()
}

fn outcome<S: Service>(bytes: &[u8]) -> &'static str {
    codec().decode::<S>(bytes).map_or_else(DecodeError::reason, |_| "read")
}

/// The name of each file is the outcome of decoding it for one of the services.
#[test]
fn corpus_inputs_decode_as_recorded() {
    use chinwag::services::{BulletinBoard, Counter, OrSet};
    let corpus = corpus();
    assert!(corpus.len() >= 14, "{:?}", corpus.keys());
    for (name, bytes) in &corpus {
        let outcomes = [
            outcome::<Store>(bytes),
            outcome::<Counter>(bytes),
            outcome::<OrSet>(bytes),
            outcome::<BulletinBoard>(bytes),
        ];
        assert!(outcomes.contains(&name.replace('-', " ").as_str()), "{name}: {outcomes:?}");
    }
}

#[test]
fn reading_a_datagram_allocates_in_proportion_to_it() {
    let mut inputs: Vec<Vec<u8>> = corpus().into_values().collect();
    inputs.extend(seeds().into_iter().map(|(_, bytes)| bytes));
    inputs.push(many_strings());
    let mut chance = Chance(1);
    let kept = inputs.clone();
    for _ in 0..100_000 {
        let mut bytes = kept[chance.below(kept.len())].clone();
        damage(&mut bytes, &kept[chance.below(kept.len())], &mut chance);
        inputs.push(bytes);
    }
    let mut most = 0;
    for bytes in &inputs {
        let info = allocation_counter::measure(|| drop(codec().decode::<Store>(bytes)));
        let allowed = ALLOCATED_ALWAYS + ALLOCATED_PER_BYTE * bytes.len() as u64;
        assert!(
            info.bytes_max <= allowed,
            "{} for {} bytes: {bytes:02x?}",
            info.bytes_max,
            bytes.len()
        );
        most = most.max(info.bytes_max);
    }
    assert!(most > 10_000, "nothing was counted: {most}");
}

/// An answer of empty texts, which take many times as much in memory as on the wire.
fn many_strings() -> Vec<u8> {
    let (_, answer) = seeds().into_iter().find(|(name, _)| name == "answer").unwrap();
    let strings = [&answer[..answer.len() - 13], &[0xfa, 0x03], &[0; 1_012][..]].concat();
    assert_eq!(outcome::<Store>(&strings), "read", "{answer:02x?}");
    strings
}
