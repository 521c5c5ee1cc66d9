//! A list CRDT. An index would shift under concurrent insertions, so each element has a *place* instead: an
//! immutable sort key, chosen between the places of its neighbours, as in Logoot. The elements that one
//! update inserts in a row form a *run*.

use super::{Map, Register};
use chinwag_proto::{
    causal::RequestId,
    service::{AppliedUpdate, Datum},
    storage::Key,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{
    borrow::Cow,
    fmt::{self, NumBuffer, Write},
    str::FromStr,
};

/// An ordered list: a map from places to elements.
///
/// Remove an element with [`Map::remove`], and replace it with [`Map::entry`] and [`Register::set`].
pub type List<T> = Map<Place, Register<T>>;

impl<T: Datum> List<T> {
    /// Appends an element after all elements that the client had seen, including those that this update has
    /// already added.
    pub fn push<Op>(&mut self, update: AppliedUpdate<'_, Op>, element: T) {
        let place = self.free_place(Place::end(update), None, update.id);
        self.entry(update, place).set(update, element);
    }

    /// Adds an element between two neighbours, and returns its place. `None` is the beginning or the end of
    /// the list.
    ///
    /// Elements that one update inserts between the same neighbours follow each other in program order.
    pub fn insert<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        before: Option<&Place>,
        after: Option<&Place>,
        element: T,
    ) -> Place {
        let place = self.free_place(Place::between(before, after, update.id), after, update.id);
        self.entry(update, place.clone()).set(update, element);
        place
    }

    /// Returns `first`, unless the update `id` has already put elements between `first` and `after`. In that
    /// case, returns a place after the last of them.
    ///
    /// Elements of other updates are ignored, because they can differ between replicas.
    fn free_place(&self, first: Place, after: Option<&Place>, id: RequestId) -> Place {
        let mut run = self.0.range(&first..&first.search_end(after, id));
        match run.rfind(|(_, entry)| entry.used.has_change_of(id)) {
            Some((last, _)) => Place::between(Some(last), after, id),
            None => first,
        }
    }
}

/// The immutable sort key of an element in a [`List`].
///
/// Places are ordered, and there is always one between two others. As text, and so in JSON, a place is one
/// word, such as `7/4194304.7a59e1c4.0.3`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// For an appended element, the sum of the entries of its update's `prev`, which sorts it after all
    /// elements that its client had seen. An inserted element inherits the weight of its predecessor, or of
    /// its successor if it is the first.
    weight: u128,
    /// A path down a tree, which orders places of equal weight. The digit of the last step is never zero, so
    /// there is room before each place.
    ///
    /// Consecutive elements of one update share their path up to and including that update's first step. They
    /// form a *run*, which one range scan finds, and with which concurrent insertions cannot interleave.
    steps: Vec<Step>,
}

/// One step of a path: a digit, and the update that chose it as a tie-breaker.
type Step = (u32, RequestId);

/// An element at either end of a list uses up one in this many of the free digits.
const END_SHARE_DIVISOR: u32 = 1_024;

/// The length of most places as text, in bytes.
const TEXT_BYTES: usize = 128;

impl Place {
    /// A lower bound for range scans, which sorts before the place of every element.
    pub(crate) const LEAST: Self = Self { weight: 0, steps: Vec::new() };

    /// Returns the place after all elements that the client of this update had seen.
    ///
    /// Every call in one update returns the same place. [`List::push`] finds a new one each time.
    pub fn end<Op>(update: AppliedUpdate<'_, Op>) -> Self {
        Self { weight: update.prev.weight(), steps: steps_between(None, None, update.id) }
    }

    /// Returns the place between two neighbours for the element that the update `id` inserts. `None` is the
    /// beginning or the end of the list.
    ///
    /// Concurrent insertions between the same neighbours get the same order at every replica. Equal arguments
    /// give the same place, so prefer [`List::insert`], which allows several insertions in one update.
    pub fn between(before: Option<&Self>, after: Option<&Self>, id: RequestId) -> Self {
        let weight = before.or(after).map_or(0, |place| place.weight);
        // A neighbour with a different weight is already ordered by that weight, and does not constrain the
        // path.
        let steps = |place: &Self| (place.weight == weight).then(|| place.steps.clone());
        let [before, after] = [before, after].map(|place| place.and_then(steps));
        Self { weight, steps: steps_between(before.as_deref(), after.as_deref(), id) }
    }

    /// Returns the number of steps. A place between two others has at most one more than the deeper one.
    pub(crate) fn depth(&self) -> usize {
        self.steps.len()
    }

    /// Returns the size of a place of this depth in the key of a table, in bytes.
    pub(crate) const fn key_bytes(depth: usize) -> usize {
        // The weight and the end marker take 17 bytes, and each step takes 37.
        17 + 37 * depth
    }

    /// Returns the exclusive end of the range that starts at this place and contains the elements which the
    /// update `id` has inserted before `after`.
    pub(crate) fn search_end(&self, after: Option<&Self>, id: RequestId) -> Self {
        let run_end = self.run_end(id);
        let end = after.filter(|after| self < *after).map_or(&run_end, |after| after.min(&run_end));
        // A client can send invented neighbours, for which the range would end before it starts.
        end.max(self).clone()
    }

    /// Returns a place directly after the run of the update `id` to which this place belongs.
    fn run_end(&self, id: RequestId) -> Self {
        let shared = &self.steps[..run_depth(&self.steps, id)];
        Self { weight: self.weight, steps: [shared, &[(u32::MAX, id)]].concat() }
    }
}

/// Returns the number of steps that all places in a run of the update `id` share, or 0 outside of a run.
fn run_depth(steps: &[Step], id: RequestId) -> usize {
    steps.iter().position(|step| step.1 == id).map_or(0, |index| index + 1)
}

/// Returns a path that sorts between two paths, where `None` means no bound. It descends until it finds a
/// level with a free digit between the bounds.
fn steps_between(before: Option<&[Step]>, after: Option<&[Step]>, id: RequestId) -> Vec<Step> {
    // The loop ends because the last digit of a place is never zero, which leaves room before it.
    let mut steps = Vec::new();
    let mut after = after;
    let shared = run_depth(before.unwrap_or_default(), id);

    for depth in 0.. {
        let low = before.and_then(|steps| steps.get(depth)).copied();
        let high = after.and_then(|steps| steps.get(depth)).copied();
        let first = low.map_or(0, |low| low.0);
        let last = high.map_or(u32::MAX, |high| high.0);

        if depth >= shared && last.saturating_sub(first) > 1 {
            // Most lists grow at one end, so an element there uses only a small share of the free digits.
            let room = last - first - 1;
            let digit = match (before, after) {
                // A run can be long, so its places are dense.
                (_, None) if shared > 0 && low.is_some() => first + 1,
                (_, None) => first + 1 + room / END_SHARE_DIVISOR,
                (None, _) => last - 1 - room / END_SHARE_DIVISOR,
                _ => first + 1 + room / 2,
            };
            steps.push((digit.clamp(first + 1, last - 1), id));
            break;
        }

        // This level has no room, so descend. Once the new path differs from `after`, it sorts before `after`
        // whatever follows.
        let step = match (low, high) {
            (Some(low), _) => low,
            (None, Some(high)) if high.0 == 0 => high,
            (None, _) => (0, id),
        };
        steps.push(step);
        if high != Some(step) {
            after = None;
        }
    }
    steps
}

impl Key for Place {
    fn encode(&self, out: &mut impl Extend<u8>) {
        self.weight.encode(out);
        self.steps.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { weight: Key::decode(bytes)?, steps: Key::decode(bytes)? })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.weight.format_into(&mut NumBuffer::new()))?;
        for (digit, id) in &self.steps {
            f.write_char('/')?;
            f.write_str(digit.format_into(&mut NumBuffer::new()))?;
            f.write_char('.')?;
            fmt::Display::fmt(id, f)?;
        }
        Ok(())
    }
}

/// The error for a string that cannot be parsed as a [`Place`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the place of an element looks like 7/4194304.7a59e1c4.0.3, as answers show it")]
pub struct NoPlace;

impl FromStr for Place {
    type Err = NoPlace;

    fn from_str(text: &str) -> Result<Self, NoPlace> {
        let (weight, steps) = text.split_once('/').ok_or(NoPlace)?;
        let step = |text: &str| {
            let (digit, id) = text.split_once('.')?;
            Some((digit.parse().ok()?, id.parse().ok()?))
        };

        let steps = steps.split('/').map(step).collect::<Option<_>>().ok_or(NoPlace)?;
        Ok(Self { weight: weight.parse().map_err(|_| NoPlace)?, steps })
    }
}

impl Serialize for Place {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return (self.weight, &self.steps).serialize(serializer);
        }

        // With `collect_str`, JSON would search each number and each separator for escapes by itself.
        let mut text = String::with_capacity(TEXT_BYTES);
        write!(text, "{self}").expect("a string takes any text");
        serializer.serialize_str(&text)
    }
}

impl<'de> Deserialize<'de> for Place {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = <Cow<'de, str>>::deserialize(deserializer)?;
            return text.parse().map_err(de::Error::custom);
        }

        let (weight, steps) = Deserialize::deserialize(deserializer)?;
        Ok(Self { weight, steps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::causal::{ClientId, Serial, Timestamp};
    use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

    fn id(number: u64) -> RequestId {
        RequestId { client: ClientId(number % 7), serial: Serial { incarnation: 0, number } }
    }

    #[test]
    fn there_is_a_place_between_any_two() {
        let mut places = Vec::<Place>::new();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);

        for number in 0..3_000 {
            // At the beginning, at the end, at one place again and again, and anywhere.
            let at = match number / 750 {
                0 => 0,
                1 => places.len(),
                2 => 700,
                _ => rng.random_range(0..=places.len()),
            };
            let before = at.checked_sub(1).and_then(|before| places.get(before));
            let new = Place::between(before, places.get(at), id(number));

            assert!(before.is_none_or(|before| *before < new), "{before:?} {new:?}");
            assert!(places.get(at).is_none_or(|after| new < *after), "{new:?} {:?}", places[at]);
            places.insert(at, new);
        }

        let keys = places.iter().map(|place| {
            let mut bytes = Vec::new();
            place.encode(&mut bytes);
            assert_eq!(bytes.len(), Place::key_bytes(place.depth()));
            assert_eq!(Place::decode(&mut bytes.as_slice()).as_ref(), Some(place));
            bytes
        });
        assert!(keys.is_sorted());

        let steps: usize = places.iter().map(|place| place.steps.len()).sum();
        assert!(steps < 20 * places.len(), "{steps} steps");
    }

    #[test]
    fn appended_element_follows_all_that_its_client_had_seen() {
        let prev = |count| Timestamp::from_iter([count, 0]);
        let append = |number, prev: &Timestamp| {
            Place::end(AppliedUpdate { op: &(), id: id(number), prev, ts: prev, time_ms: 0 })
        };

        let first = append(9, &prev(0));
        let second = Place::between(Some(&first), None, id(8));
        let third = append(7, &prev(2));
        let inserted = Place::between(Some(&second), Some(&third), id(6));
        let front = Place::between(None, Some(&first), id(5));

        let places = [front, first, second, inserted, third];
        assert!(places.is_sorted(), "{places:?}");
        for place in places {
            assert_eq!(place.to_string().parse(), Ok(place));
        }
        assert_eq!("7/x".parse::<Place>(), Err(NoPlace));
    }
}
