//! Ordered lists, whose elements have places that do not change.

use super::{Map, Register};
use chinwag_proto::{AppliedUpdate, Datum, Key, RequestId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{borrow::Cow, fmt, str::FromStr};

/// An ordered list: a map from places to elements.
///
/// Remove an element with [`Map::remove`], and replace it with [`Map::entry`] and [`Register::set`].
pub type List<T> = Map<Place, Register<T>>;

impl<T: Datum> List<T> {
    /// Adds an element behind all elements that the client had seen, and behind those that this update has
    /// added among or after them.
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

    /// Returns `first`, or a place behind the elements that the update `id` has put there and before `after`.
    ///
    /// Only the elements of this update count, because all others differ between replicas.
    fn free_place(&self, first: Place, after: Option<&Place>, id: RequestId) -> Place {
        let mut run = self.0.range(&first..&first.search_end(after, id));
        match run.rfind(|(_, entry)| entry.used.has_change_of(id)) {
            Some((last, _)) => Place::between(Some(last), after, id),
            None => first,
        }
    }
}

/// A place in a [`List`].
///
/// Places are ordered, and there is always one between two others. As text, and so in JSON, a place is one
/// word, such as `7/4194304.7a59e1c4.0.3`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// The weight of the dependencies of the update that appended the element. An element between two others
    /// has that of the first one. So an appended element is behind all that its client had seen.
    weight: u128,
    /// Steps down a tree. The last one is never zero, so there is room before each place.
    ///
    /// An element that follows another one of the same update stays below the first step of this update. They
    /// form a *run*, which one search finds, and which concurrent updates do not split.
    steps: Vec<Branch>,
}

type Branch = (u32, RequestId);

impl Place {
    /// A bound for searches, which is before the place of every element.
    pub(crate) const LEAST: Self = Self { weight: 0, steps: Vec::new() };

    /// Returns the place behind all elements that the client of this update had seen.
    ///
    /// Every call in one update returns the same place. [`List::push`] finds a new one each time.
    pub fn end<Op>(update: AppliedUpdate<'_, Op>) -> Self {
        Self { weight: update.prev.weight(), steps: steps_between(None, None, update.id) }
    }

    /// Returns the place between two neighbours for the element that the update `id` inserts. `None` is the
    /// beginning or the end of the list.
    ///
    /// Elements that clients insert at one place at the same time follow each other in an order that is the
    /// same at every replica. Equal arguments give the same place, so prefer [`List::insert`].
    pub fn between(before: Option<&Self>, after: Option<&Self>, id: RequestId) -> Self {
        let weight = before.or(after).map_or(0, |place| place.weight);
        // A neighbour of another weight leaves all room on its side.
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
        17 + 37 * depth
    }

    /// Returns the end of the range, from this place on, in which the update `id` puts its elements before
    /// `after`.
    pub(crate) fn search_end(&self, after: Option<&Self>, id: RequestId) -> Self {
        let run_end = self.run_end(id);
        let end = after.filter(|after| self < *after).map_or(&run_end, |after| after.min(&run_end));
        // A client can make up neighbours that put this place behind the end.
        end.max(self).clone()
    }

    /// Returns a place directly behind the run of the update `id` to which this place belongs.
    fn run_end(&self, id: RequestId) -> Self {
        let shared = &self.steps[..run_depth(&self.steps, id)];
        Self { weight: self.weight, steps: [shared, &[(u32::MAX, id)]].concat() }
    }
}

/// Returns the number of steps that all places in a run of the update `id` share, or 0 outside of a run.
fn run_depth(steps: &[Branch], id: RequestId) -> usize {
    steps.iter().position(|step| step.1 == id).map_or(0, |index| index + 1)
}

fn steps_between(
    before: Option<&[Branch]>,
    after: Option<&[Branch]>,
    id: RequestId,
) -> Vec<Branch> {
    // The last step of a place is never zero, so there is room before each.
    let mut steps = Vec::new();
    let mut after = after;
    let shared = run_depth(before.unwrap_or_default(), id);
    for depth in 0.. {
        let low = before.and_then(|steps| steps.get(depth)).copied();
        let high = after.and_then(|steps| steps.get(depth)).copied();
        let first = low.map_or(0, |low| low.0);
        let last = high.map_or(u32::MAX, |high| high.0);
        if depth >= shared && last.saturating_sub(first) > 1 {
            // Most lists grow at one end, and need room there.
            let room = last - first - 1;
            let digit = match (before, after) {
                // A run can be long, so its places are dense.
                (_, None) if shared > 0 && low.is_some() => first + 1,
                (_, None) => first + 1 + (room >> 10),
                (None, _) => last - 1 - (room >> 10),
                _ => first + 1 + room / 2,
            };
            steps.push((digit.clamp(first + 1, last - 1), id));
            break;
        }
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
        write!(f, "{}", self.weight)?;
        self.steps.iter().try_for_each(|(digit, id)| write!(f, "/{digit}.{id}"))
    }
}

/// A text is not a place in a list.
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
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            (self.weight, &self.steps).serialize(serializer)
        }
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
    use chinwag_proto::{ClientId, Serial, Timestamp};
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
