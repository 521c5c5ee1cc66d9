//! Tests the output and the files of `chinwag bench`. The measurements themselves are not checked, because
//! they depend on the machine.

use crate::common::processes::{Cluster, chinwag, text};
use chinwag_service::demos::Counter;
use serde_json::Value;
use std::process::Output;

fn bench(words: &[&str]) -> Output {
    chinwag().arg("bench").args(words).output().unwrap()
}

#[test]
fn each_case_appears_in_json_csv_and_plot() {
    let cluster = Cluster::start::<Counter>(1, 0);
    let config = cluster.path(0);
    let [csv, svg] = ["a.csv", "a.svg"].map(|name| cluster.file(name));
    let files = ["--csv", csv.to_str().unwrap(), "--svg", svg.to_str().unwrap()];
    let load = [
        "query",
        "--config",
        config.to_str().unwrap(),
        "--clients",
        "1,4",
        "--seconds",
        "1",
        "--json",
    ];

    let output = bench(&[load.as_slice(), &files].concat());

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rows: Vec<Value> = String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let clients: Vec<_> = rows.iter().map(|row| row["clients"].as_u64().unwrap()).collect();
    assert_eq!(clients, [1, 4]);
    for row in &rows {
        assert!(row["answered"].as_u64().unwrap() > 0, "{row}");
        assert!(row["p50_us"].as_u64() <= row["max_us"].as_u64(), "{row}");
    }
    let lines = std::fs::read_to_string(csv).unwrap();
    assert_eq!(lines.lines().count(), 3, "{lines}");
    let columns = |line: &str| line.split(',').count();
    assert!(lines.lines().all(|line| columns(line) == 12), "{lines}");
    let drawing = std::fs::read_to_string(svg).unwrap();
    assert!(drawing.starts_with("<svg"));
    assert!(drawing.matches("<circle").count() >= 6, "two cases, three percentiles");
}

#[test]
fn impossible_load_is_refused() {
    let cluster = Cluster::start::<Counter>(1, 0);
    let config = cluster.path(0);

    for (option, expected) in [
        ("--clients", "--clients: use 1 to 10000, not 0"),
        ("--seconds", "--seconds: use up to 3600, not 0"),
        ("--rate", "--rate: use up to 10000000, not 0"),
    ] {
        let output = bench(&["query", "--config", config.to_str().unwrap(), option, "0"]);

        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(expected), "{option}: {said}");
    }
}

#[test]
fn gossip_benchmark_prints_and_plots_each_case() {
    let directory = tempfile::tempdir().unwrap();
    let svg = directory.path().join("cost.svg");
    let files = ["--dir", directory.path().to_str().unwrap(), "--svg", svg.to_str().unwrap()];
    let cases = ["gossip", "--replicas", "2,3", "--batch", "4", "--updates", "100"];

    let output = bench(&[&cases[..], &files, &["--gossip-interval-ms", "5"]].concat());

    let table = text(&output);
    let rows = table.lines().skip(2).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = |row: Vec<&str>| {
        assert!(row[2].parse::<f64>().unwrap() > 2.0, "{table}");
        [row[0], row[1], row[3]].join(" ")
    };
    assert_eq!(rows.map(row).collect::<Vec<_>>(), ["2 4 2.25", "3 4 2.50"]);
    assert!(std::fs::read_to_string(svg).unwrap().contains("R = 3: measured"));
}
