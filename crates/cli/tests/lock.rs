//! Tests which processes `chinwag lock` waits for and stops. `store.rs` tests the lock itself.

use crate::common::processes::{Cluster, Process, program, text, wait_until};
use chinwag_service::store::Store;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    io::Write,
    process::{Command, Stdio},
};

/// The ways in which a script starts `sh child`, and then goes on.
const CHILDREN: [&str; 5] = [
    "sh child &",
    "(sh child &)",
    "nohup sh child &",
    // These two give the child a process group of its own. The second also makes it an orphan.
    "timeout 600 sh child &",
    "bash -c 'set -m; sh child &'",
];

/// Returns `lock` with these options, for a script in the cluster's directory. There, `$CHINWAG` is the
/// program, and the file `child` has this content.
fn lock(cluster: &Cluster, options: &[&str], script: &str, child: &str) -> Command {
    fs::write(cluster.file("child"), child).unwrap();

    let mut command = cluster.command(&["lock", "job"]);
    command.args(options).args(["--", "sh", "-c", script]);
    command.current_dir(cluster.directory.path()).env("CHINWAG", program());
    command
}

/// Starts a job with each kind of child, and waits until they all run. Returns `lock` and its guardian.
/// `prepare` runs first in each child, which then shares a lock on the file `alive` for as long as it lives.
fn start_children(cluster: &Cluster, options: &[&str], prepare: &str) -> (Process, Pid) {
    fs::write(cluster.file("started"), "").unwrap();
    let child =
        format!("{prepare}\nexec flock --shared alive sh -c 'echo >>started; exec sleep 600'");
    let wait = format!("until [ $(wc -l <started) = {} ]; do sleep 0.01; done", CHILDREN.len());
    let script = format!("{}\n{wait}; echo $PPID; exec sleep 600", CHILDREN.join("\n"));

    let (holder, guardian) = Process::spawn_json(&mut lock(cluster, options, &script, &child));
    (holder, pid(&guardian.to_string()))
}

fn has_children(cluster: &Cluster) -> bool {
    File::open(cluster.file("alive")).unwrap().try_lock().is_err()
}

fn pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

fn count(cluster: &Cluster) -> String {
    text(&cluster.call(&["query", "get", "count"]))
}

/// The child's update is guarded, so it takes effect only while the lock is held.
#[test]
fn lock_is_held_until_each_child_has_ended() {
    let cluster = Cluster::start::<Store>(1, 0);
    let child =
        "while kill -0 $SCRIPT 2>/dev/null; do sleep 0.01; done; $CHINWAG update add count 1";

    for (done, start) in (1..).zip(CHILDREN) {
        let script = format!("export SCRIPT=$$; {start}\nexit 9");
        let status = lock(&cluster, &[], &script, child).stdout(Stdio::null()).status().unwrap();

        assert_eq!((status.code(), count(&cluster)), (Some(9), done.to_string()), "{start}");
    }
}

/// Each process of the chain lives for a shorter time than a scan of `/proc` takes.
#[test]
fn lock_is_held_while_children_fork_and_exit() {
    let cluster = Cluster::start::<Store>(1, 0);
    let child =
        "hop() { if [ $1 = 0 ]; then $CHINWAG update add count 1; else hop $(($1 - 1)) & fi }
                 hop 300";

    let mut command = lock(&cluster, &[], "bash -c 'set -m; sh child &'", child);
    let status = command.stdout(Stdio::null()).status().unwrap();

    assert_eq!((status.code(), &*count(&cluster)), (Some(0), "1"));
}

/// The daemon never reaps its child, which therefore stays in the job's session as a zombie.
#[test]
fn daemon_neither_holds_the_lock_nor_is_stopped() {
    let cluster = Cluster::start::<Store>(1, 0);
    let child = "sleep 0.1 & exec setsid sleep 600";

    let (holder, daemon) =
        Process::spawn_json(&mut lock(&cluster, &[], "sh child & echo $!", child));
    let status = holder.wait();

    let state = fs::read_to_string(format!("/proc/{daemon}/stat")).unwrap();
    kill_process(pid(&daemon.to_string()), Signal::KILL).unwrap();
    assert!(status.success() && !state.contains(") Z "), "{status}: {state}");
}

#[test]
fn command_with_its_own_session_is_no_daemon() {
    let cluster = Cluster::start::<Store>(1, 0);
    let child = "(sleep 0.1; $CHINWAG update add count 1) &";

    let mut command = lock(&cluster, &[], "exec setsid sh child", child);
    let status = command.stdout(Stdio::null()).status().unwrap();

    assert_eq!((status.code(), &*count(&cluster)), (Some(0), "1"));
}

#[test]
fn signal_for_lock_reaches_each_child() {
    // If the tests run under `nohup`, `lock` would ignore SIGHUP too. It does not inherit a handler.
    signal_hook::flag::register(signal_hook::consts::SIGHUP, std::sync::Arc::default()).unwrap();
    let cluster = Cluster::start::<Store>(1, 0);
    let cases: [(_, &[&str]); 4] = [
        (Signal::TERM, &[]),
        (Signal::INT, &[]),
        (Signal::HUP, &[]),
        (Signal::TERM, &["--foreground"]),
    ];

    for (signal, options) in cases {
        let (holder, _) = start_children(&cluster, options, "");

        holder.signal(signal);

        let result = (holder.wait().code(), has_children(&cluster));
        assert_eq!(result, (Some(128 + 15), false), "{signal:?} {options:?}");
    }
}

/// The command hangs up on `lock`, on the guardian and on itself. Its update then gives `lock` time to react.
#[test]
fn hangup_under_nohup_stops_nothing() {
    let cluster = Cluster::start::<Store>(1, 0);
    let job = "kill -HUP $LOCK $PPID $$; $CHINWAG update put count 1";

    let output = Command::new("sh")
        .args(["-c", "LOCK=$$ exec nohup $CHINWAG lock job -- sh -c \"$0\"", job])
        .env("CHINWAG", program())
        .env("CHINWAG_CONFIG", cluster.path(0))
        .output()
        .unwrap();

    assert_eq!((output.status.code(), &*count(&cluster)), (Some(0), "1"));
}

#[test]
fn signal_for_lock_ends_a_suspended_command() {
    let cluster = Cluster::start::<Store>(1, 0);
    let (holder, command) =
        Process::spawn_json(&mut lock(&cluster, &[], "echo $$; kill -STOP $$", ""));
    wait_until("the command is suspended", || {
        fs::read_to_string(format!("/proc/{command}/stat")).unwrap().contains(") T ")
    });

    let status = holder.terminate();

    assert_eq!(status.code(), Some(128 + 15));
}

#[test]
fn children_of_a_killed_holder_end_before_its_lease() {
    let cluster = Cluster::start::<Store>(1, 0);

    for options in [&["--ttl=4s"][..], &["--ttl=4s", "--foreground"]] {
        let (holder, _) = start_children(&cluster, options, "trap '' TERM");

        holder.signal(Signal::KILL);

        text(&lock(&cluster, &[], "flock --nonblock alive true", "").output().unwrap());
    }
}

#[test]
fn children_end_when_the_lease_is_lost() {
    let cluster = Cluster::start::<Store>(1, 0);
    let (holder, _) = start_children(&cluster, &["--ttl=4s"], "trap '' TERM");

    text(&cluster.call(&["update", "delete", "job"]));

    assert_eq!((holder.wait().code(), has_children(&cluster)), (Some(7), false));
}

#[test]
fn children_end_when_the_guardian_is_killed() {
    let cluster = Cluster::start::<Store>(1, 0);
    let (holder, guardian) = start_children(&cluster, &[], "trap '' TERM");

    kill_process(guardian, Signal::KILL).unwrap();

    assert_eq!((holder.wait().code(), has_children(&cluster)), (Some(7), false));
}

#[test]
fn killed_guardian_is_named_as_the_cause() {
    let cluster = Cluster::start::<Store>(1, 0);

    let output = lock(&cluster, &["--ttl=1h"], "kill -KILL $PPID", "").output().unwrap();

    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("lease-guardian was killed"), "{said}");
}

#[test]
fn command_with_its_own_session_ends_with_a_killed_guardian() {
    let cluster = Cluster::start::<Store>(1, 0);
    // The addition leaves the guardian time to report its command.
    let child = "$CHINWAG update add count 1 >/dev/null\n\
                 exec flock --shared alive sh -c \"echo $PPID; exec sleep 600\"";
    let (holder, guardian) =
        Process::spawn_json(&mut lock(&cluster, &[], "exec setsid sh child", child));

    kill_process(pid(&guardian.to_string()), Signal::KILL).unwrap();

    assert_eq!((holder.wait().code(), has_children(&cluster)), (Some(7), false));
}

/// `lock` inherits `cat` from the shell that it replaces. It stops the job, because that kills its guardian.
#[test]
fn earlier_child_of_lock_is_not_stopped() {
    let cluster = Cluster::start::<Store>(1, 0);
    let script = "cat <&0 & exec $CHINWAG lock job -- sh -c 'kill -KILL $PPID; exec sleep 600'";
    let (input, mut to_cat) = std::io::pipe().unwrap();
    let (from_cat, output) = std::io::pipe().unwrap();
    let holder = Process::spawn(
        Command::new("bash")
            .args(["-c", script])
            .env("CHINWAG", program())
            .env("CHINWAG_CONFIG", cluster.path(0))
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::null()),
    );

    let code = holder.wait().code();

    write!(to_cat, "alive").expect("`cat` still reads");
    drop(to_cat);
    assert_eq!((code, &*std::io::read_to_string(from_cat).unwrap()), (Some(7), "alive"));
}

/// `script` runs its command on a new terminal, and types its own input there.
#[test]
fn job_keeps_its_terminal() {
    let cluster = Cluster::start::<Store>(1, 0);
    let line = "$CHINWAG lock job -- sh -c 'echo asked >/dev/tty' && \
                $CHINWAG lock job --foreground -- sh -c 'read word </dev/tty; test $word = yes'";
    let (typed, mut keyboard) = std::io::pipe().unwrap();
    writeln!(keyboard, "yes").unwrap();

    let mut command = Command::new("script");
    command.args(["--quiet", "--return", "--command", line, "/dev/null"]);
    command
        .env("SHELL", "/bin/sh")
        .env("CHINWAG", program())
        .env("CHINWAG_CONFIG", cluster.path(0));
    let session = Process::spawn(command.stdin(typed).stdout(Stdio::null()));

    assert!(session.wait().success());
}
