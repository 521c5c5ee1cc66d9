//! The keys of a table, and their encoding on disk.

use crate::causal::{ClientId, RecordKey, ReplicaId, RequestId, Serial};
use std::ops::Bound;

/// Maximum size of the encoded key of a [`Table`](crate::storage::Table), in bytes. A string takes its length
/// plus one byte, and an integer takes its size. A `Vec` adds one byte for each element, and one as a
/// terminator.
pub const KEY_BYTES_MAX: usize = 60_000;

/// A type that can be the key of a [`Table`](crate::storage::Table): a text, an integer, an
/// identifier, an array of bytes, or a tuple or `Vec` of these.
///
/// For a type of your own, encode the fields in the order in which `Ord` compares them:
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// # }
/// use chinwag::Key;
///
/// #[derive(PartialEq, Eq, PartialOrd, Ord)]
/// struct Seat {
///     row: u16,
///     name: String,
/// }
///
/// impl Key for Seat {
///     fn encode(&self, out: &mut impl Extend<u8>) {
///         self.row.encode(out);
///         self.name.encode(out);
///     }
///
///     fn decode(bytes: &mut &[u8]) -> Option<Self> {
///         Some(Self { row: Key::decode(bytes)?, name: Key::decode(bytes)? })
///     }
/// }
/// ```
pub trait Key: Ord {
    /// Appends the encoded key. The encoding must preserve order, so that the bytes compare as the keys do.
    /// It must also be prefix-free: no encoded key may be the beginning of another.
    fn encode(&self, out: &mut impl Extend<u8>);

    /// Removes one key from the beginning of `bytes`. Returns `None` if the bytes are not a valid key.
    fn decode(bytes: &mut &[u8]) -> Option<Self>
    where
        Self: Sized;
}

/// A tuple of keys, whose first part selects the rows of
/// [`Table::with_prefix`](crate::storage::Table::with_prefix).
pub trait TupleKey: Key + Sized {
    /// The type of the first part.
    type First;

    /// Returns the first part.
    fn first(&self) -> &Self::First;
}

/// Returns a range that has all keys with this first part. It can also have a few greater ones.
pub(super) fn prefix_range<K: Key>(first: &(impl Key + ?Sized)) -> (Bound<K>, Bound<K>) {
    let start = least_with_prefix(first);
    let mut bytes = Vec::new();
    first.encode(&mut bytes);

    // The range ends at the next greater prefix that decodes. Increment the last byte, or else an earlier
    // one.
    while let Some(last) = bytes.pop() {
        let next =
            last.checked_add(1).and_then(|next| least_after(&[&bytes[..], &[next]].concat()));
        if let Some(end) = next {
            return (Bound::Included(start), Bound::Excluded(end));
        }
    }
    (Bound::Included(start), Bound::Unbounded)
}

/// Returns the least key with this first part.
pub(super) fn least_with_prefix<K: Key>(first: &(impl Key + ?Sized)) -> K {
    let mut bytes = Vec::new();
    first.encode(&mut bytes);
    least_after(&bytes).expect("`with_prefix` needs a `Key::decode` that accepts zeros")
}

/// Keys compare as their bytes do, so the least key that begins with these bytes continues with zeros.
fn least_after<K: Key>(bytes: &[u8]) -> Option<K> {
    const ZEROS: [u8; 1_024] = [0; _];
    K::decode(&mut &[bytes, &ZEROS].concat()[..])
}

/// Returns the size of an encoded key, in bytes.
pub(super) fn size(key: &(impl Key + ?Sized)) -> usize {
    struct Count(usize);
    impl Extend<u8> for Count {
        fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
            self.0 += bytes.into_iter().count();
        }
    }

    let mut count = Count(0);
    key.encode(&mut count);
    count.0
}

/// Each byte is raised by one, so that zero can terminate the string. UTF-8 never has the byte 255.
impl Key for str {
    fn encode(&self, out: &mut impl Extend<u8>) {
        out.extend(self.bytes().map(|byte| byte.wrapping_add(1)));
        out.extend([0]);
    }
}

impl Key for String {
    fn encode(&self, out: &mut impl Extend<u8>) {
        self.as_str().encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let length = bytes.iter().position(|byte| *byte == 0)?;
        let text = &bytes.split_off(..=length)?[..length];
        Self::from_utf8(text.iter().map(|byte| byte.wrapping_sub(1)).collect()).ok()
    }
}

impl<T: Key> Key for [T] {
    fn encode(&self, out: &mut impl Extend<u8>) {
        for element in self {
            true.encode(out);
            element.encode(out);
        }
        false.encode(out);
    }
}

impl<T: Key> Key for Vec<T> {
    fn encode(&self, out: &mut impl Extend<u8>) {
        self.as_slice().encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut elements = Self::new();
        while bool::decode(bytes)? {
            elements.push(T::decode(bytes)?);
        }
        Some(elements)
    }
}

impl<const N: usize> Key for [u8; N] {
    fn encode(&self, out: &mut impl Extend<u8>) {
        out.extend(*self);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        bytes.split_off(..N)?.try_into().ok()
    }
}

impl Key for bool {
    fn encode(&self, out: &mut impl Extend<u8>) {
        out.extend([u8::from(*self)]);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::try_from(u8::decode(bytes)?).ok()
    }
}

/// The sign bit is flipped, so that negative numbers come first.
macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Key for $type {
            fn encode(&self, out: &mut impl Extend<u8>) {
                out.extend((self ^ Self::MIN).to_be_bytes());
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(Key::decode(bytes)?) ^ Self::MIN)
            }
        }
    )*};
}
integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

macro_rules! tuples {
    ($(($($index:tt $type:ident),*))*) => {$(
        impl<$($type: Key),*> Key for ($($type,)*) {
            fn encode(&self, out: &mut impl Extend<u8>) {
                $(self.$index.encode(out);)*
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($type::decode(bytes)?,)*))
            }
        }

        impl<$($type: Key),*> TupleKey for ($($type,)*) {
            type First = A;

            fn first(&self) -> &A {
                &self.0
            }
        }
    )*};
}
tuples!((0 A, 1 B) (0 A, 1 B, 2 C) (0 A, 1 B, 2 C, 3 D));

macro_rules! structs {
    ($($type:ty { $($field:tt),* })*) => {$(
        impl Key for $type {
            fn encode(&self, out: &mut impl Extend<u8>) {
                $({ self.$field }.encode(out);)*
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Key::decode(bytes)?),* })
            }
        }
    )*};
}
structs! {
    ClientId { 0 }
    ReplicaId { 0 }
    Serial { incarnation, number }
    RequestId { client, serial }
    RecordKey { origin, seq }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::ops::RangeBounds;

    type Sample = (String, i16, Vec<u8>, bool);

    fn sample() -> impl Strategy<Value = Sample> {
        let bytes = proptest::collection::vec(prop_oneof![0..2u8, Just(255)], 0..3);
        ("[\0a\u{10ffff}]{0,2}", prop_oneof![-1..2i16, any::<i16>()], bytes, any::<bool>())
    }

    proptest! {
        #[test]
        fn bytes_compare_as_their_keys(one in sample(), other in sample()) {
            let [bytes, other_bytes] = [&one, &other].map(|key| {
                let mut bytes = Vec::new();
                key.encode(&mut bytes);
                bytes
            });

            assert_eq!(bytes.cmp(&other_bytes), one.cmp(&other));
            assert_eq!(size(&one), bytes.len());
            assert_eq!(Sample::decode(&mut bytes.as_slice()), Some(one));
        }

        #[test]
        fn range_of_a_prefix_has_exactly_its_keys(first in sample(), other in sample(), rest in sample()) {
            let range = prefix_range::<(Sample, Sample)>(&first);

            assert!(range.contains(&(first.clone(), rest.clone())));
            assert_eq!(range.contains(&(other.clone(), rest)), other == first);
        }
    }
}
