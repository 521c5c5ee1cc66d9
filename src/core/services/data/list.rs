//! Ordered lists, whose elements have places that do not change.

use super::{Map, Register};
use crate::{AppliedUpdate, Datum, RequestId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{borrow::Cow, fmt, str::FromStr};

/// An ordered list: a map from places to elements.
///
/// Remove an element with [`Map::remove`], and replace it with [`Map::entry`] and [`Register::set`].
pub type List<T> = Map<Place, Register<T>>;

impl<T: Datum> List<T> {
    /// Adds an element behind all elements that the client had seen.
    pub fn push<Op>(&mut self, update: AppliedUpdate<'_, Op>, element: T) {
        self.entry(update, Place::end(update)).set(update, element);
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
    steps: Vec<Branch>,
}

type Branch = (u32, RequestId);

impl Place {
    /// Returns the place behind all elements that the client of this update had seen.
    pub fn end<Op>(update: AppliedUpdate<'_, Op>) -> Self {
        Self { weight: update.prev.weight(), steps: steps_between(None, None, update.id) }
    }

    /// Returns the place between two neighbours for the element that the update `id` inserts. `None` is the
    /// beginning or the end of the list.
    ///
    /// Elements that clients insert at one place at the same time follow each other in an order that is the
    /// same at every replica.
    pub fn between(before: Option<&Self>, after: Option<&Self>, id: RequestId) -> Self {
        let weight = before.or(after).map_or(0, |place| place.weight);
        // A neighbour of another weight leaves all room on its side.
        let steps = |place: &Self| (place.weight == weight).then(|| place.steps.clone());
        let [before, after] = [before, after].map(|place| place.and_then(steps));
        Self { weight, steps: steps_between(before.as_deref(), after.as_deref(), id) }
    }
}

fn steps_between(
    before: Option<&[Branch]>,
    after: Option<&[Branch]>,
    id: RequestId,
) -> Vec<Branch> {
    // The last step of a place is never zero, so there is room before each.
    let (mut steps, mut after) = (Vec::new(), after);
    for depth in 0.. {
        let low = before.and_then(|steps| steps.get(depth)).copied();
        let high = after.and_then(|steps| steps.get(depth)).copied();
        let (first, last) = (low.map_or(0, |low| low.0), high.map_or(u32::MAX, |high| high.0));
        if last.saturating_sub(first) > 1 {
            // Most lists grow at one end, and need room there.
            let room = last - first - 1;
            let digit = match (before, after) {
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

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.weight)?;
        self.steps.iter().try_for_each(|(digit, id)| write!(f, "/{digit}.{id}"))
    }
}

/// A text is not a place in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoPlace;

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the place of an element looks like 7/4194304.7a59e1c4.0.3, as answers show it")
    }
}

impl std::error::Error for NoPlace {}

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
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => (self.weight, &self.steps).serialize(serializer),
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
    use crate::{FrontEndId, Serial, Timestamp};

    fn id(number: u64) -> RequestId {
        RequestId { front_end: FrontEndId(number % 7), serial: Serial { incarnation: 0, number } }
    }

    #[test]
    fn there_is_a_place_between_any_two() {
        let (mut places, mut random) = (Vec::<Place>::new(), 1_u64);
        for number in 0..3_000 {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            // At the beginning, at the end, at one place again and again, and anywhere.
            let at = match number / 750 {
                0 => 0,
                1 => places.len(),
                2 => 700,
                _ => (random >> 33) as usize % (places.len() + 1),
            };
            let before = at.checked_sub(1).and_then(|before| places.get(before));
            let new = Place::between(before, places.get(at), id(number));
            assert!(before.is_none_or(|before| *before < new), "{before:?} {new:?}");
            assert!(places.get(at).is_none_or(|after| new < *after), "{new:?} {:?}", places[at]);
            places.insert(at, new);
        }
        let steps: usize = places.iter().map(|place| place.steps.len()).sum();
        assert!(steps < 20 * places.len(), "{steps} steps");
    }

    #[test]
    fn appended_element_follows_all_that_its_client_had_seen() {
        let prev = |count| Timestamp::from_iter([count, 0]);
        let append = |number, prev: &Timestamp| {
            Place::end(AppliedUpdate { op: &(), id: id(number), prev, ts: prev })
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
