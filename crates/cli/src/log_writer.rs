//! Writes the log on its own thread, so that a full disk, a closed terminal or a reader that hangs never
//! stops or delays the replica.

use std::{
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};
use tracing::warn;

/// Maximum number of queued lines. Further lines are dropped, and the log reports their number.
const LINES_MAX: usize = 1_024;

/// How many pauses the process waits for the last lines at its end.
const PAUSES_MAX: u32 = 200;
const PAUSE: Duration = Duration::from_millis(5);

/// Hands lines to the thread. Each call of `write` must bring complete lines.
#[derive(Clone)]
pub struct LogWriter {
    lines: SyncSender<Vec<u8>>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    waiting: AtomicU64,
    lost: AtomicU64,
}

impl LogWriter {
    /// Starts the thread that writes to this output.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let (lines, receiver) = sync_channel(LINES_MAX);
        let counts = Arc::<Counts>::default();
        let shared = Arc::clone(&counts);
        let write = move || write_lines(&receiver, output, &shared);
        thread::Builder::new().name("log".into()).spawn(write)?;
        Ok(Self { lines, counts })
    }

    /// Waits until all lines are written, but at most a second.
    pub fn finish(&self) {
        for _ in 0..PAUSES_MAX {
            if self.counts.waiting.load(Relaxed) == 0 {
                return;
            }
            thread::sleep(PAUSE);
        }
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.counts.waiting.fetch_add(1, Relaxed);
        if self.lines.try_send(line.to_vec()).is_err() {
            self.counts.waiting.fetch_sub(1, Relaxed);
            self.counts.lost.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines(lines: &Receiver<Vec<u8>>, mut output: impl Write, counts: &Counts) {
    for line in lines {
        if output.write_all(&line).is_err() {
            counts.lost.fetch_add(1, Relaxed);
        } else if let lost @ 1.. = counts.lost.swap(0, Relaxed) {
            warn!(lost, "{lost} lines of this log could not be written");
        }
        counts.waiting.fetch_sub(1, Relaxed);
    }
}
