//! The progress bar of the commands that read or write all data.

use chinwag::storage::Progress;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use std::sync::Arc;

/// A bar that counts bytes on standard error, if that is a terminal. It disappears when it is dropped.
pub struct Bar(ProgressBar);

impl Bar {
    pub fn new() -> Self {
        let template = "{msg} {wide_bar} {binary_bytes} of {binary_total_bytes}, {eta} left";
        let style = ProgressStyle::with_template(template).expect("the template is a constant");
        Self(ProgressBar::new(0).with_style(style).with_finish(ProgressFinish::AndClear))
    }

    /// Begins a pass over about this number of bytes.
    pub fn begin(&self, doing: impl Into<String>, bytes: u64) {
        // Each call can draw the bar, and a hidden one is drawn nowhere.
        self.0.set_draw_target(ProgressDrawTarget::hidden());
        self.0.reset();
        self.0.set_length(bytes);
        self.0.set_message(doing.into());
        self.0.set_draw_target(ProgressDrawTarget::stderr());
        self.0.tick();
    }

    /// Shows that this many of about `bytes` are done.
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
