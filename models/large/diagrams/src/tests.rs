//! Tests the renderers against golden files, and with hostile or invalid input.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::{Change, FORMATS, Run, TextStyle, diff, file, sample, svg, text, width};

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("golden")
}

/// Compares `actual` with a golden file. With `UPDATE_EXPECT=1`, it overwrites the file first.
fn assert_golden(file: &str, actual: &str) {
    let path = golden_dir().join(file);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, actual).expect("the golden directory is part of the repository");
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    let path = path.display();
    assert!(expected == actual, "{path} differs: look, then UPDATE_EXPECT=1. Now it is:\n{actual}");
}

/// Runs of all shapes: any number of lanes, long, hostile, empty.
fn all_runs() -> Vec<Run> {
    let busy = (1..=7).flat_map(|lanes| (1..=20).map(move |seed| sample::busy(lanes, 30, seed)));
    let mut runs = vec![Run::default(), sample::stale_read(), sample::hostile()];
    runs.extend(busy);
    runs
}

#[test]
fn samples_match_the_golden_files() {
    for format in FORMATS {
        let content = file(&sample::stale_read(), format).expect("each format exists");
        assert_golden(&format!("stale-read.{format}"), &content);
    }

    let ascii = TextStyle { width: 80, colour: false, ascii: true };
    assert_golden("stale-read.ascii.txt", &text(&sample::stale_read(), &ascii));
    let colour = TextStyle { width: 100, colour: true, ascii: false };
    assert_golden("stale-read.colour.txt", &text(&sample::stale_read(), &colour));

    let liveness = sample::busy(5, 12, 9);
    assert_golden("busy.txt", &text(&liveness, &TextStyle::plain(80)));
    assert_golden("busy.svg", &svg(&liveness));
}

#[test]
fn an_empty_run_says_that_nothing_happened() {
    let run = Run::default();

    assert_eq!(text(&run, &TextStyle::plain(80)), "This run has no steps.\n\n");
    assert!(svg(&run).contains("This run has no steps."));
}

#[test]
fn invalid_indices_are_harmless() {
    for lanes in 0..3 {
        for seed in 0..20 {
            // Remove most of the six lanes, so that steps and messages refer to lanes that do not exist.
            let mut run = sample::busy(6, 30, seed);
            run.lanes.truncate(lanes);
            run.repeats_from = Some(99);
            for sent in run.steps.iter_mut().flat_map(|step| &mut step.sent) {
                sent.to = sent.to.filter(|to| *to != 1);
            }

            assert!(!text(&run, &TextStyle::plain(80)).is_empty());
            assert_eq!(well_formed(&svg(&run)), Ok(()));
        }
    }
}

#[test]
fn the_terminal_diagram_keeps_to_its_width() {
    for mut run in all_runs() {
        run.replay = String::new();
        for columns in [60, 80, 100, 140] {
            let text = text(&run, &TextStyle::plain(columns));
            let widest = text.lines().map(width::width).max().unwrap_or(0);
            // A sixth lane does not fit beside notes in 60 columns.
            assert!(widest <= columns || run.lanes.len() > 5, "{widest} columns:\n{text}");
            assert!(widest <= columns.max(74), "{widest} columns:\n{text}");
        }
    }
}

#[test]
fn plain_text_has_no_escapes_or_unwanted_unicode() {
    let hostile = text(&sample::hostile(), &TextStyle::plain(80));
    assert!(!hostile.contains(|c: char| (c.is_control() && c != '\n') || c == '\u{202e}'));

    let style = TextStyle { width: 80, colour: false, ascii: true };
    for seed in 0..20 {
        let text = text(&sample::busy(4, 30, seed), &style);
        assert!(text.is_ascii(), "{text}");
    }
}

#[test]
fn every_arrow_of_the_terminal_diagram_ends() {
    let diagram = text(&sample::stale_read(), &TextStyle::plain(100));
    let count = |symbols: &str| diagram.chars().filter(|c| symbols.contains(*c)).count();

    let legend = [1, 1, 1];
    assert_eq!(count("╮╭"), 5, "messages that arrive or are lost");
    assert_eq!(count("▶◀") - legend[0], 4, "arrivals");
    assert_eq!(count("×") - legend[1], 1, "losses");
    assert_eq!(count("▷◁") - legend[2], 1, "messages that do not arrive");
}

#[test]
fn svg_is_well_formed_with_any_labels() {
    for run in all_runs() {
        let svg = svg(&run);
        if let Err(problem) = well_formed(&svg) {
            panic!("{problem}:\n{svg}");
        }
        assert!(
            !svg.contains("<script") && !svg.contains("href"),
            "nothing is executed or fetched"
        );
    }
}

/// A parser for the subset of XML that the renderer writes: elements nest, attributes are quoted and named
/// once, text has only the five entities.
fn well_formed(xml: &str) -> Result<(), String> {
    let mut open: Vec<&str> = Vec::new();
    let mut rest = xml;
    while let Some(start) = rest.find('<') {
        text_is_escaped(&rest[..start])?;
        let end = rest[start..].find('>').ok_or("a tag does not end")? + start;
        let tag = &rest[start + 1..end];
        rest = &rest[end + 1..];

        if let Some(name) = tag.strip_prefix('/') {
            let opened = open.pop();
            if opened != Some(name) {
                return Err(format!("</{name}> closes {opened:?}"));
            }
        } else {
            let (tag, empty) = tag.strip_suffix('/').map_or((tag, false), |tag| (tag, true));
            let (name, attributes) = tag.split_once(' ').unwrap_or((tag, ""));
            attributes_are_quoted(attributes)?;
            if !empty {
                open.push(name);
            }
        }
    }

    if open.is_empty() && rest.trim().is_empty() {
        Ok(())
    } else {
        Err(format!("left open: {open:?}"))
    }
}

fn attributes_are_quoted(mut rest: &str) -> Result<(), String> {
    let mut names = Vec::new();
    while !rest.trim().is_empty() {
        let (name, after) =
            rest.trim_start().split_once("=\"").ok_or(format!("no value: {rest}"))?;
        let (value, after) = after.split_once('"').ok_or(format!("no closing quote: {rest}"))?;
        text_is_escaped(value)?;
        if names.contains(&name)
            || name.contains(|c: char| !(c.is_alphabetic() || "-:0123456789".contains(c)))
        {
            return Err(format!("attribute {name}"));
        }
        names.push(name);
        rest = after;
    }
    Ok(())
}

fn text_is_escaped(text: &str) -> Result<(), String> {
    let entities = ["amp;", "lt;", "gt;", "quot;", "apos;"];
    let unescaped = |part: &str| !entities.iter().any(|entity| part.starts_with(entity));
    if text.split('&').skip(1).any(unescaped)
        || text.contains(|c: char| c.is_control() && c != '\n')
    {
        return Err(format!("unescaped: {text}"));
    }
    Ok(())
}

#[test]
fn words_are_measured_in_columns() {
    assert_eq!(width::width("日本"), 4);
    assert_eq!(width::shorten("日本語", 5), "日本…");
    assert_eq!(width::shorten("日本語", 4), "日…");
    assert_eq!(width::wrap("日本語 e\u{301}té", 6), ["日本語", "e\u{301}té"]);
    assert_eq!(width::wrap("a,bcdefgh", 4), ["a,bc", "defg", "h"]);
    assert_eq!(width::wrap_at_most("one two three four", 9, 1), ["one two…"]);
    assert_eq!(width::one_line("a\r\n\tb\u{1b}[0m\u{200b}"), "a b\u{fffd}[0m");

    let mut run = sample::stale_read();
    run.lanes[0].name = "日本".to_owned();
    run.steps[0].action = "日本語 ".repeat(30);
    let text = text(&run, &TextStyle::plain(80));
    assert!(text.lines().all(|line| width::width(line) <= 80), "{text}");
}

#[test]
fn diff_contains_only_changes() {
    let before = json!({
        "value_ts": [0, 0], "log": ["rm0:1 fe0#1", "rm1:1 fe1#1"], "table": [[0, 0], [1, 0]],
        "same": { "deep": [1] }, "waiting": null, "gone": 1, "executed": { "fe0#1": [1, 0] },
    });
    let after = json!({
        "value_ts": [1, 0], "log": ["rm1:1 fe1#1", "rm0:2 fe0#2"], "table": [[0, 0], [1, 1]],
        "same": { "deep": [1] }, "waiting": { "id": "fe0#3", "since": [1, 1] },
        "executed": { "fe0#1": [1, 0], "fe1#1": [1, 1] },
    });

    let changes = diff(&before, &after);

    let shown: Vec<String> = changes.iter().map(shown).collect();
    let expected = [
        "executed.fe1#1 + [1,1]",
        "log - rm0:1 fe0#1",
        "log + rm0:2 fe0#2",
        "table[1] [1,0] > [1,1]",
        "value_ts [0,0] > [1,0]",
        "waiting none > {id: fe0#3, since: [1,1]}",
        "gone - 1",
    ];
    assert_eq!(shown, expected);
    assert_eq!(diff(&after, &after), []);
}

fn shown(Change { path, before, after, .. }: &Change) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("{path} {before} > {after}"),
        (None, after) => format!("{path} + {}", after.as_deref().unwrap_or("?")),
        (Some(before), None) => format!("{path} - {before}"),
    }
}

#[test]
fn diff_lists_added_removed_and_moved_records() {
    let record = |id: &str| json!({ "id": id });
    let [a, b, c] = ["a", "b", "c"].map(record);
    let changes = |before: Value, after: Value| -> Vec<String> {
        diff(&before, &after).iter().map(shown).collect()
    };

    assert_eq!(changes(json!([a, b]), json!([a, b, c])), ["state + {id: c}"]);
    assert_eq!(
        changes(json!([a, b]), json!([c])),
        ["state - {id: a}", "state - {id: b}", "state + {id: c}"]
    );
    assert_eq!(changes(json!([a, a]), json!([a])), ["state - {id: a}"]);
    assert_eq!(changes(json!([a, b]), json!([a, c])), ["[1].id b > c"]);
    assert_eq!(changes(json!(["b", "a"]), json!(["a", "b"])), ["state [b, a] > [a, b]"]);
    assert_eq!(changes(json!("say \"hi\""), json!("")), ["state \"say \\\"hi\\\"\" > \"\""]);
}
