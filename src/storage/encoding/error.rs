//! The error type for encoding and decoding. It includes the path to the offending field.

use std::fmt;

/// Maximum lengths of the path and of the description in an error, in bytes. Both are truncated, because they
/// can quote data of any size.
const PLACE_BYTES_MAX: usize = 100;
const PROBLEM_BYTES_MAX: usize = 300;

/// Why data of a service cannot be encoded or decoded, for example ``at `orders.state`: unknown variant``.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{}{}", path_prefix(&self.0.place), self.0.problem)]
pub struct DataError(Box<Details>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Details {
    place: String,
    problem: String,
}

impl DataError {
    /// Returns an error that describes a problem and has no path yet.
    #[doc(hidden)]
    pub fn new(problem: impl fmt::Display) -> Self {
        let problem = truncate(&problem.to_string(), PROBLEM_BYTES_MAX).into();
        Self(Box::new(Details { place: String::new(), problem }))
    }

    /// Returns the error for data that are nested deeper than `depth_max` levels.
    #[doc(hidden)]
    pub fn too_deep(depth_max: usize) -> Self {
        Self::new(format_args!("the data are nested deeper than {depth_max} levels"))
    }

    /// Prepends the enclosing field, key or variant to the error's path. An empty name adds nothing.
    #[doc(hidden)]
    pub fn inside(mut self, name: &str) -> Self {
        let dot = if self.0.place.is_empty() || name.is_empty() { "" } else { "." };
        let place =
            format!("{}{dot}{}", truncate(name, PLACE_BYTES_MAX).escape_debug(), self.0.place);
        self.0.place = truncate(&place, PLACE_BYTES_MAX).into();
        self
    }
}

fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

impl serde::ser::Error for DataError {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self::new(problem)
    }
}

impl serde::de::Error for DataError {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self::new(problem)
    }
}

#[doc(hidden)]
impl From<minicbor::decode::Error> for DataError {
    fn from(error: minicbor::decode::Error) -> Self {
        Self::new(error)
    }
}

fn path_prefix(place: &str) -> String {
    if place.is_empty() { String::new() } else { format!("at `{place}`: ") }
}
