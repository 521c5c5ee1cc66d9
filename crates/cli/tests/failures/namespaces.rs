//! Tests partitions between replicas in separate network namespaces, which `namespaces.sh` sets up.

use crate::common::{namespaces::may, processes::program};
use std::{collections::BTreeSet, fs, path::Path, process::Command};

/// The kernel causes the partitions: an unplugged cable, an interface that is down, a prohibited route in one
/// direction, and a slow line. The system then rejects some datagrams. The replicas count these errors, and
/// no update is lost (fault 14).
#[test]
fn replicas_partitioned_by_the_kernel_serve_and_converge() {
    let through = ["unshare", "--kill-child", "-rnmpf"];
    let with_tools = [&through[..], &["sh", "-c", "ip -V && tc -V"]].concat();
    if !may(&with_tools, "network namespaces with `ip` and `tc`") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/failures/namespaces.sh");
    let mut command = Command::new(through[0]);
    command.args(&through[1..]).arg("bash").arg(script).arg(program());
    let output = command.arg(directory.path()).output().unwrap();
    let said = text(&output.stdout);
    let reason = text(&output.stderr);
    assert!(output.status.success(), "{said}{reason}");

    let (acknowledged, answer) = said.split_once("all: ").unwrap();
    let of = |words: &str| words.split_whitespace().map(String::from).collect::<BTreeSet<_>>();
    assert_eq!(of(answer), of(acknowledged));
    assert_eq!(of(answer).len(), 19);
    let log = fs::read_to_string(directory.path().join("rm0.log")).unwrap();
    assert!(log.contains("cannot send to"), "{log}");
    assert!(log.contains("stopped, with"), "{log}");
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
