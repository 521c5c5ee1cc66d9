//! Merges two sorted sequences of rows, of which the newer one replaces rows of the older one.

use std::cmp::Ordering;

/// The rows of two sequences in ascending order. If both sequences have a key, only the newer row is
/// returned.
pub struct Merge<N: Iterator, O: Iterator> {
    newer: PeekableEnds<N>,
    older: PeekableEnds<O>,
}

/// An iterator whose first and last items can be inspected.
struct PeekableEnds<I: Iterator> {
    first: Option<I::Item>,
    middle: I,
    last: Option<I::Item>,
}

impl<N: Iterator, O: Iterator> Merge<N, O> {
    /// Merges two layers. A row of `newer` hides the row of `older` that has the same key.
    pub fn new(newer: N, older: O) -> Self {
        Self {
            newer: PeekableEnds { first: None, middle: newer, last: None },
            older: PeekableEnds { first: None, middle: older, last: None },
        }
    }
}

impl<K: Ord, V, N, O> Iterator for Merge<N, O>
where
    N: Iterator<Item = (K, V)>,
    O: Iterator<Item = (K, V)>,
{
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        take(self.newer.first(), self.older.first(), Ordering::Less)
    }
}

impl<K: Ord, V, N, O> DoubleEndedIterator for Merge<N, O>
where
    N: DoubleEndedIterator<Item = (K, V)>,
    O: DoubleEndedIterator<Item = (K, V)>,
{
    fn next_back(&mut self) -> Option<(K, V)> {
        take(self.newer.last(), self.older.last(), Ordering::Greater)
    }
}

/// Takes the row that comes next. `sooner` is `Less` when iterating forwards, and `Greater` backwards. If the
/// keys are equal, it drops the older row and returns the newer one.
fn take<K: Ord, V>(
    newer: &mut Option<(K, V)>,
    older: &mut Option<(K, V)>,
    sooner: Ordering,
) -> Option<(K, V)> {
    let (Some(new), Some(old)) = (&*newer, &*older) else {
        return newer.take().or_else(|| older.take());
    };
    match old.0.cmp(&new.0) {
        Ordering::Equal => older.take().and(newer.take()),
        order if order == sooner => older.take(),
        _ => newer.take(),
    }
}

impl<I: Iterator> PeekableEnds<I> {
    fn first(&mut self) -> &mut Option<I::Item> {
        if self.first.is_none() {
            self.first = self.middle.next().or_else(|| self.last.take());
        }
        &mut self.first
    }
}

impl<I: DoubleEndedIterator> PeekableEnds<I> {
    fn last(&mut self) -> &mut Option<I::Item> {
        if self.last.is_none() {
            self.last = self.middle.next_back().or_else(|| self.first.take());
        }
        &mut self.last
    }
}
