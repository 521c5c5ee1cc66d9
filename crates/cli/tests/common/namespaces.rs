//! Runs programs in namespaces of their own, in which they can have other mounts and networks.

use std::{
    io::{self, Write},
    path::Path,
    process::Command,
};

/// Returns the start of a command that runs `script` and then a program in separate namespaces. The
/// namespaces end with the program.
pub fn in_own_namespaces<'a>(which: &'a str, script: &'a str) -> [&'a str; 6] {
    ["unshare", which, "sh", "-c", script, "sh"]
}

/// Returns whether programs can be started with this command. If not, prints the name of the omitted test.
pub fn may(through: &[&str], what: &str) -> bool {
    let tried = Command::new(through[0]).args(&through[1..]).arg("true").output();
    let may = tried.is_ok_and(|tried| tried.status.success());
    if !may {
        // Does not use `eprintln`, because the test runner hides its output when a test succeeds.
        let said =
            writeln!(io::stderr(), "NOT TRIED: {what}; `{}` fails here", through[..2].join(" "));
        said.expect("standard error is open");
    }
    may
}

/// Returns the script for [`in_own_namespaces`] that puts a directory on a disk of this size, in MiB.
pub fn move_to_small_disk(directory: &Path, size: u32) -> String {
    // The working directory still refers to the original directory, which the mount hides.
    format!(
        "cd {directory:?} && mount -t tmpfs -o size={size}m tmpfs \"$PWD\" && cp -a . \"$PWD\" && exec \"$@\""
    )
}
