//! Runs the program `check`.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

/// The path of the program `check`.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_check");

/// How long a test waits for an event before it fails.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// Runs `check` to completion, asserts its exit code, and returns its stdout followed by its stderr.
#[track_caller]
pub fn check(args: &[&str], exit_code: i32) -> String {
    run(Command::new(PROGRAM).args(args), exit_code)
}

/// Returns an example program. `cargo test` builds the examples in a directory beside `check`.
pub fn example(name: &str) -> Command {
    let path = Path::new(PROGRAM).with_file_name("examples").join(name);
    assert!(path.exists(), "{}: run `cargo build --examples`", path.display());
    Command::new(path)
}

/// Runs a command to completion, asserts its exit code, and returns its stdout followed by its stderr.
#[track_caller]
pub fn run(command: &mut Command, exit_code: i32) -> String {
    let output = command.output().unwrap();

    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{command:?}: {text}");
    text
}

/// A program in the background. Dropping this kills it.
pub struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    pub fn start(args: &[&str]) -> Self {
        Self::spawn(Command::new(PROGRAM).args(args))
    }

    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = child.stdout.take().unwrap();
        Self::watch(child, output)
    }

    /// Starts `check` with a terminal as its standard error, whose lines it watches.
    pub fn on_terminal(args: &[&str]) -> Self {
        // A new terminal echoes all that is written to it.
        let terminal = File::options().read(true).write(true).open("/dev/ptmx").unwrap();
        let mut command = Command::new(PROGRAM);
        command.env("TERM", "xterm");
        command.args(args).stdout(Stdio::null()).stderr(terminal.try_clone().unwrap());
        Self::watch(command.spawn().unwrap(), terminal)
    }

    /// Takes over a child whose lines arrive at `output`.
    pub fn watch(child: Child, output: impl Read + Send + 'static) -> Self {
        let output = BufReader::new(output);
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    /// Waits for the next line with this text.
    pub fn line_with(&self, text: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.lines.recv_timeout(deadline - Instant::now()) {
                Ok(line) if line.contains(text) => return line,
                Ok(_) => {}
                Err(error) => panic!("no line with {text:?}: {error}"),
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill(); // It may have ended by itself.
        let _ = self.child.wait();
    }
}
