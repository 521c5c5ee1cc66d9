//! Files of histories: all formats give the same verdict, and an invalid line is reported with its number.

use chinwag_history::{
    ConsistencyModel, HistoryError, Outcome, Recorder, Verdict, check,
    formats::{self, Format},
};
use proptest::prelude::*;
use serde_json::json;
use std::{fs, path::Path};

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/histories").join(name);
    fs::read_to_string(path).expect("the examples are there")
}

/// The violated pattern for each question, or `-` if it holds. The format is detected from the text.
fn verdicts(text: &str) -> Vec<String> {
    let format = Format::guess(text).expect("its format is plain");
    let history = formats::read(text, format, None).expect("it can be read");
    let told =
        check(&history, &ConsistencyModel::ALL).answers.into_iter().map(
            |(_, verdict)| match verdict {
                Verdict::Holds => "-".to_owned(),
                Verdict::Violated(violation) => format!("{:?}", violation.pattern),
                Verdict::Undecided(reason) => reason,
            },
        );
    told.collect()
}

/// Returns JSON lines for words such as `a:x=1` (session a writes 1 to x), `a:x?1` (it reads 1) and `a:x?`
/// (it reads the initial value).
fn json_lines(words: &str) -> String {
    let line = |word: &str| {
        let (session, access) = word.split_once(':').expect("the word names a session");
        let (key, value) = access.split_once(['=', '?']).expect("the word is a write or a read");
        let op = if access.contains('=') { "write" } else { "read" };
        let value = value.parse::<u8>().ok();
        format!("{}\n", json!({ "session": session, "op": op, "key": key, "value": value }))
    };
    words.split(' ').map(line).collect()
}

fn refused(text: &str, format: Format) -> (usize, String) {
    let HistoryError { line, what } =
        formats::read(text, format, None).expect_err("it cannot be read");
    (line, what)
}

#[test]
fn stale_initial_read_is_detected_in_every_format() {
    for (name, format) in [
        ("stale-initial.jsonl", Format::Lines),
        ("stale-initial.edn", Format::Elle),
        ("stale-initial.elle.jsonl", Format::Elle),
    ] {
        let text = file(name);
        assert_eq!(Format::guess(&text), Some(format), "{name}");
        let stale = "WriteCOInitRead";
        assert_eq!(verdicts(&text), [stale, stale, stale, "-", "-", "-", stale], "{name}");
    }
}

#[test]
fn example_files_have_their_documented_verdicts() {
    assert_eq!(verdicts(&file("fine.jsonl")), ["-"; 7]);
    assert_eq!(verdicts(&file("wavering.jsonl"))[..3], ["-", "CyclicHB", "CyclicCF"]);
    assert_eq!(verdicts(&file("diverged.jsonl"))[..3], ["-", "-", "CyclicCF"]);
    assert_eq!(verdicts(&file("fractured.jsonl"))[..3], ["FracturedRead"; 3]);
}

#[test]
fn session_guarantees_are_distinguished() {
    let guarantees = |words: &str| verdicts(&json_lines(words))[3..].join(" ");

    assert_eq!(guarantees("a:x=1 a:x?"), "WriteCOInitRead - - -");
    assert_eq!(guarantees("a:x=1 a:x=2 a:x?1"), "WriteCORead - - -");
    assert_eq!(guarantees("a:x=1 b:x?1 b:x?"), "- WriteCOInitRead - -");
    assert_eq!(guarantees("a:x=1 a:y=1 b:y?1 b:x?"), "- - WriteCOInitRead -");
    let reply = "a:x=1 b:x?1 b:y=1 c:y?1 c:x?";
    assert_eq!(guarantees(reply), "- - - WriteCOInitRead");
    // Over three sessions it is causality alone that is broken.
    let chain = "a:x=1 b:x?1 b:y=1 c:y?1 c:z=1 d:z?1 d:x?";
    assert_eq!(guarantees(chain), "- - - -");
    assert_eq!(verdicts(&json_lines(chain))[0], "WriteCOInitRead");
}

#[test]
fn reads_that_nothing_explains_are_named() {
    let lines = |text: &str| verdicts(&text.replace(" | ", "\n"))[0].clone();
    let write = r#"{"session":"a","op":"write","key":"x","value":1"#;
    let read = r#"{"session":"b","op":"read","key":"x","value":1}"#;

    assert_eq!(lines(read), "ThinAirRead");
    assert_eq!(lines(&format!("{write},\"outcome\":\"failed\"}} | {read}")), "AbortedRead");
    assert_eq!(lines(&format!("{write},\"outcome\":\"unknown\"}} | {read}")), "-");
    let both = |txn: &str| format!(r#"{{"session":"a","txn":[{txn}]}}"#);
    let one = r#"{"op":"write","key":"x","value":1}"#;
    let two = r#"{"op":"write","key":"x","value":2}"#;
    let own = r#"{"op":"read","key":"x","value":1}"#;
    assert_eq!(lines(&both(&format!("{own},{one}"))), "FutureRead");
    assert_eq!(lines(&both(&format!("{one},{own},{two}"))), "-");
    assert_eq!(lines(&both(&format!("{one},{two},{own}"))), "InternalRead");
    assert_eq!(lines(&format!("{} | {read}", both(&format!("{one},{two}")))), "IntermediateRead");
}

#[test]
fn retried_writes_and_written_zeros_are_valid() {
    let retried =
        "{:type :fail, :process 0, :value [[:w 0 1]]}\n{:type :ok, :process 1, :value [[:w 0 1]]}";
    assert_eq!(
        verdicts(&format!("{retried}\n{{:type :ok, :process 2, :value [[:r 0 1]]}}")),
        ["-"; 7]
    );

    assert_eq!(verdicts(&json_lines("a:x=0 a:x?0")), ["-"; 7]);
    assert_eq!(verdicts(&json_lines("a:x=1 a:x=0 b:x?1 b:x?0")), ["-"; 7]);
}

#[test]
fn an_invocation_without_completion_may_have_taken_place() {
    let invoked = "{:type :invoke, :process 0, :value [[:w :x 1] [:r :y nil]]}";
    let seen =
        "{:type :ok, :process 1, :value [[:r :x 1]]}\n{:type :ok, :process 1, :value [[:w :y 1]]}";
    assert_eq!(verdicts(&format!("{invoked}\n{seen}")), ["-"; 7]);
    assert_eq!(verdicts("{:type :ok, :process 1, :value [[:r :x 1]]}")[0], "ThinAirRead");
}

#[test]
fn invalid_input_is_rejected_with_its_line() {
    let good = "{\"session\":1,\"op\":\"write\",\"key\":\"x\",\"value\":1}\n\n";
    for (bad, reason) in [
        ("nonsense", "expected ident"),
        (r#"{"session":1,"op":"write","key":"x"}"#, "a write needs a `value`"),
        (r#"{"session":1,"op":"cas","key":"x","value":2}"#, "unknown variant `cas`"),
        (r#"{"session":1,"op":"read","kay":"x"}"#, "unknown field `kay`"),
        (r#"{"session":1,"op":"read"}"#, "either `op` and `key`, or `txn`"),
        (r#"{"session":1,"session":2,"op":"read","key":"x"}"#, "duplicate field `session`"),
        (
            r#"{"session":1,"op":"read","key":123456789012345678901234567890}"#,
            "a string or an integer",
        ),
        (r#"{"session":1,"op":"read","key":1.5}"#, "a string or an integer"),
        (r#"{"session":2,"op":"write","key":"x","value":1}"#, "x=1 is written twice"),
    ] {
        let (line, what) = refused(&format!("{good}{bad}"), Format::Lines);
        assert_eq!(line, 3, "{bad}: {what}");
        assert!(what.contains(reason), "{bad}: {what}");
    }
    let (line, what) = refused("{:type :ok, :process 0, :value [[:append 0 1]]}", Format::Elle);
    assert!(line == 1 && what.contains("an operation on a list: only registers"), "{what}");
    for (_, format) in Format::ALL {
        let (_, what) = refused("", format);
        assert!(!what.is_empty());
    }
}

/// Whether a history holds, in the order of the questions: `+`, `-`, or `?` if it is not decided.
fn signs(text: &str) -> String {
    let sign = |verdict: &String| match verdict.as_str() {
        "-" => '+',
        pattern if pattern.contains(' ') => '?',
        _ => '-',
    };
    verdicts(text).iter().map(sign).collect()
}

#[test]
fn every_container_of_a_tool_is_read() {
    let write = r#"{"type":"ok","process":0,"value":[["w","x",1]]}"#;
    let read = r#"{"type":"ok","process":"1","f":"txn","value":[["r","x",1]]}"#;
    let edn =
        "{:type :ok, :process 0, :value [[:w x 1]]}\n{:type :ok :process 1\n :value [[:r x 1]]}";
    for text in [
        format!("{write}\r\n{read}"),
        format!("[{write},\n{read}]\n"),
        format!("; a comment\n\n{edn}"),
        format!("[{edn}] ; done"),
        format!("({edn} #_{{:type :what}})"),
        format!("#jepsen.history.Op{edn}"),
        format!("[{}]", fine_lines().trim_end().replace('\n', ",")),
    ] {
        assert_eq!(signs(&text), "+++++++", "{text}");
    }
}

fn fine_lines() -> String {
    "{\"session\":1,\"op\":\"write\",\"key\":\"x\",\"value\":1}\n\
     {\"session\":2,\"op\":\"read\",\"key\":\"x\",\"value\":\"1\"}\n"
        .to_owned()
}

#[test]
fn incomplete_or_unsupported_histories_are_refused() {
    let event =
        |f: &str, value: &str| format!("{{:type :ok, :process 0, :f :{f}, :value {value}}}");
    for (text, format, reason) in [
        (format!("[{}", event("txn", "[[:w x 1]]")), Format::Elle, "the file ends before the `]`"),
        (format!("[{}] 1", event("txn", "[[:w x 1]]")), Format::Elle, "more text after the end"),
        (event("add", "1"), Format::Elle, "a set or a counter"),
        (event("acquire", "nil"), Format::Elle, "a lock"),
        (event("txn", "[[:r x #{1 2}]]"), Format::Elle, "only registers can be judged"),
        (event("write", "1") + &event("read", "[1 2]"), Format::Elle, "some operations name a key"),
        ("{:type :ok, :type :fail}".to_owned(), Format::Elle, "duplicate field `type`"),
        ("{:type :ok, :value [[:w x 1]]}".to_owned(), Format::Elle, "no `process`"),
    ] {
        let (_, what) = refused(&text, format);
        assert!(what.contains(reason), "{text}: {what}");
    }
}

#[test]
fn failed_writes_did_not_take_place() {
    let failed = |session: &str, value: u8| {
        let line = json!({
            "session": session, "op": "write", "key": "x", "value": value, "outcome": "failed",
        });
        format!("{line}\n")
    };
    let initial = json_lines("a:x?");

    assert_eq!(verdicts(&(failed("a", 7) + &json_lines("a:y=1 b:x?7")))[0], "AbortedRead");
    assert_eq!(signs(&(failed("a", 7) + &initial + &failed("a", 8) + &initial)), "+++++++");
    assert_eq!(signs(&(failed("b", 0) + &initial)), "+++++++");
}

#[test]
fn an_operation_without_an_answer_may_take_effect_late() {
    let event = |kind: &str, process: u8, value: &str| {
        format!("{{:type :{kind}, :process {process}, :f :txn, :value [{value}]}}\n")
    };
    let [second, newer, older] =
        [event("ok", 0, "[:w x 2]"), event("ok", 1, "[:r x 2]"), event("ok", 1, "[:r x 1]")];
    for first in [event("info", 0, "[:w x 1]"), event("invoke", 0, "[:w x 1]")] {
        let second = event("invoke", 0, "[:w x 2]") + &second;
        assert_eq!(signs(&[first, second, newer.clone(), older.clone()].concat()), "+++++++");
    }
    assert_eq!(signs(&[event("ok", 0, "[:w x 1]"), second, newer, older].concat())[..1], *"-");

    // The transaction still comes after the earlier operations of its session.
    let late = |read: &str| {
        let before = event("ok", 0, "[:w y 1]") + &event("info", 0, "[:w x 1]");
        before + &event("ok", 0, "[:w z 1]") + &event("ok", 1, "[:r x 1]") + &event("ok", 1, read)
    };
    assert_eq!(verdicts(&late("[:r y nil]"))[5], "WriteCOInitRead", "monotonic writes");
    assert_eq!(signs(&late("[:r y nil]")), "---++-+");
    assert_eq!(signs(&late("[:r z nil]")), "+++++++");
}

#[test]
fn guarantees_do_not_hold_by_leaving_out_impossible_reads() {
    let line =
        |session: &str, txn: &str| format!("{{\"session\":\"{session}\",\"txn\":[{txn}]}}\n");
    let op = |op: &str, value: &str| format!("{{\"op\":\"{op}\",\"key\":\"x\",\"value\":{value}}}");
    let [one, two] = [op("write", "1"), op("write", "2")];
    let read = |value: &str| op("read", value);

    let own = |value: &str| signs(&line("a", &format!("{one},{two},{}", read(value))));
    assert_eq!(own("null"), "---".to_owned() + "-+++");
    assert_eq!(&own("1")[3..4], "-");
    assert_eq!(&own("9")[3..], "????");
    let replaced = line("a", &one) + &line("a", &read("9"));
    assert_eq!(&signs(&replaced)[3..], "????");
    let swapped =
        line("a", &one) + &line("a", &two) + &line("b", &format!("{},{}", read("2"), read("1")));
    assert_eq!(&signs(&swapped)[4..5], "-", "monotonic reads in one transaction");
}

#[test]
fn a_value_can_stand_for_the_initial_one() {
    let set_up = &json_lines("s:x=0 s:y=0 a:x=1 a:x?0");
    let judged = |text: &str| {
        let history = formats::read(text, Format::Lines, Some("0"))?;
        Ok::<_, HistoryError>(check(&history, &ConsistencyModel::ALL).is_violated())
    };
    assert_eq!(verdicts(set_up)[3], "-", "the order of the two writes of x is unknown");
    assert_eq!(judged(set_up), Ok(true));
    let reason = judged(&json_lines("a:x=1 a:x=0")).expect_err("0 is written later").what;
    assert!(reason.contains("x=0 is written here"), "{reason}");
}

#[test]
fn deep_nesting_is_refused_without_stack_overflow() {
    let deep = "[".repeat(1_000_000);
    for (text, format) in [
        (format!("{{:value {deep}"), Format::Elle),
        (format!("{{\"txn\":{deep}"), Format::Lines),
        ("#_".repeat(1_000_000), Format::Elle),
        ("#a ".repeat(1_000_000), Format::Elle),
    ] {
        refused(&text, format);
    }
}

#[test]
#[should_panic(expected = "x=1 is written twice")]
fn recorder_does_not_guess_between_equal_values() {
    let mut recorder = Recorder::new();
    recorder.begin("a", Outcome::Committed, 0).write("x", "1");
    recorder.begin("b", Outcome::Committed, 0).write("x", "1");
    recorder.finish().unwrap_or_else(|mistake| panic!("{mistake}"));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_text_makes_a_reader_panic(text in "[\\[\\]{}()\"#:\\\\;,rw01x _\nékniltypeoksvauproc]{0,60}") {
        for (_, format) in Format::ALL {
            let _ = formats::read(&text, format, None); // Only a panic fails the test.
        }
    }
}
