//! The progress bar of the commands that read or write all data.

use chinwag_node::storage::Progress;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use std::{io::Read, sync::Arc};

/// A bar that counts bytes on standard error, if that is a terminal. It disappears when it is dropped.
pub struct Bar(ProgressBar);

impl Bar {
    pub fn new() -> Self {
        Self(ProgressBar::new(0).with_finish(ProgressFinish::AndClear))
    }

    /// Begins a pass over about this number of bytes.
    pub fn begin(&self, label: impl Into<String>, bytes: u64) {
        self.begin_with(
            "{msg} {wide_bar} {binary_bytes} of {binary_total_bytes}, {eta} left",
            label.into(),
            bytes,
        );
    }

    fn begin_with(&self, template: &str, label: String, bytes: u64) {
        // Hide the bar while it is set up, because each of these calls can redraw it.
        self.0.set_draw_target(ProgressDrawTarget::hidden());
        self.0
            .set_style(ProgressStyle::with_template(template).expect("the template is a constant"));
        self.0.reset();
        self.0.set_length(bytes);
        self.0.set_message(label);

        self.0.set_draw_target(ProgressDrawTarget::stderr());
        self.0.tick();
    }

    /// Begins a pass over an unknown number of bytes.
    pub fn begin_without_total(&self, label: &str) {
        self.begin_with("{msg} {spinner} {binary_bytes}, {binary_bytes_per_sec}", label.into(), 0);
    }

    /// Returns a reader that advances the bar.
    pub fn counting_reads<R: Read>(&self, reader: R) -> impl Read + use<R> {
        self.0.wrap_read(reader)
    }

    /// Shows that `done` bytes are processed, out of about `bytes`.
    pub fn set(&self, done: u64, bytes: u64) {
        self.0.set_length(bytes);
        self.0.set_position(done);
    }

    /// Returns a function that advances the bar.
    pub fn progress(&self) -> Progress {
        let bar = self.0.downgrade();
        Arc::new(move |bytes| {
            if let Some(bar) = bar.upgrade() {
                bar.inc(bytes);
            }
        })
    }

    /// Removes the bar until the next pass, so that the command can print.
    pub fn clear(&self) {
        self.0.finish_and_clear();
    }
}
