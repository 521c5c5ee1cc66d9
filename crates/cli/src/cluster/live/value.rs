//! Describes the value of a replica in a few lines, for its card in the live view.
//!
//! This code runs in the replicas that `chinwag cluster --watch` starts. Other replicas show no values.

use crate::{
    client::syntax::render_json,
    services::{self, ErasedSyntax},
};
use chinwag_proto::service::Service;
use chinwag_service::{
    dynamic::erased::{ErasedQuery, ErasedService},
    store::{Page, Store, StoreQuery},
};
use std::{
    fmt::{self, Write},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

/// Maximum number of lines on a card.
const LINES_MAX: u32 = 10;

/// The size at which the text is truncated, in bytes.
const BYTES_MAX: usize = 600;

/// Returns the beginning of a value as `chinwag query` prints it. If the service has no query for its whole
/// value, returns the beginning of its `Debug` output.
pub fn describe(value: &ErasedService) -> String {
    let mut excerpt = Excerpt::default();
    // Neither a panic of the service nor a failed disk read may stop the replica.
    let written = catch_unwind(AssertUnwindSafe(|| write_value(&mut excerpt, value)));

    match written {
        Ok(Ok(())) => excerpt.text,
        _ if excerpt.is_full() => excerpt.text + "…",
        _ => "(cannot be read)".into(),
    }
}

fn write_value(excerpt: &mut Excerpt, value: &ErasedService) -> fmt::Result {
    let service = services::select(value.service().name()).map_err(|_| fmt::Error)?;
    match overview_query(service) {
        Some(query) => excerpt.write_str(&(service.render)(&value.answer(&query))),
        None => write!(excerpt, "{value:?}"),
    }
}

/// Returns the query for the first keys of the store, or the query `()` of a service that has no other.
fn overview_query(service: &ErasedSyntax) -> Option<ErasedQuery> {
    if service.table.is::<Store>() {
        // One more key than fits shows whether the list is truncated.
        let page = Page { limit: Some(LINES_MAX + 1), ..Page::default() };
        return Some(ErasedQuery::new::<Store>(StoreQuery::Entries(page)));
    }
    service.parse_query(&[]).ok().filter(|query| render_json(query) == "null")
}

/// A text that stops its writer at [`LINES_MAX`] or [`BYTES_MAX`].
#[derive(Default)]
struct Excerpt {
    text: String,
    complete_lines: u32,
}

impl Excerpt {
    fn is_full(&self) -> bool {
        self.complete_lines >= LINES_MAX || self.text.len() >= BYTES_MAX
    }
}

impl Write for Excerpt {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if self.is_full() {
                // Unwind, because after a mere error, `Debug` still reads all rows of a table from the disk.
                if cfg!(panic = "unwind") {
                    resume_unwind(Box::new(fmt::Error));
                }
                return Err(fmt::Error);
            }

            self.text.push(character);
            self.complete_lines += u32::from(character == '\n');
        }
        Ok(())
    }
}
