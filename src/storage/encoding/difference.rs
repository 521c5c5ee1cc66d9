//! Detects data that decoding has silently changed. Serde ignores unknown fields and fills in missing ones,
//! so we encode a decoded value again, compare the two CBOR documents, and report a path at which they
//! differ.
//!
//! The order of entries and elements does not count, because hash maps and hash sets have none. Both inputs
//! have passed the reader or the writer, so their nesting is limited.

use crate::storage::encoding::{DataError, cbor_reader::Token};
use minicbor::Decoder;
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

/// Maximum depth of the path in an error message. Each level costs a pass over its data.
const LEVELS_MAX: usize = 12;

/// Checks that two documents are equal, apart from the order of entries and elements.
pub(super) fn check(read: &[u8], written: &[u8]) -> Result<(), DataError> {
    if digest(&mut Decoder::new(read))? == digest(&mut Decoder::new(written))? {
        return Ok(());
    }
    Err(explain(read, written, LEVELS_MAX)?)
}

/// Checks that `extended` differs from `base` only by further fields.
pub(super) fn check_extension(base: &[u8], extended: &[u8]) -> Result<(), DataError> {
    let mut known = BTreeSet::new();
    let base_digest = digest_of_fields(&mut Decoder::new(base), 0, &mut |field| {
        known.insert(field);
        true
    })?;

    let shared_digest =
        digest_of_fields(&mut Decoder::new(extended), 0, &mut |field| known.contains(&field))?;
    if base_digest == shared_digest { Ok(()) } else { Err(explain(base, extended, LEVELS_MAX)?) }
}

/// Returns a digest of the next value, with only the fields that `is_included` accepts. A field is identified
/// by a hash of the field names that lead to it, and `path` is that hash for the value itself.
fn digest_of_fields(
    input: &mut Decoder<'_>,
    path: u64,
    is_included: &mut dyn FnMut(u64) -> bool,
) -> Result<u64, DataError> {
    let token = Token::read(input)?;
    let mut sum =
        if token == Token::Some { digest_of_fields(input, path, is_included)? } else { 0 };
    if !matches!(token, Token::Array | Token::Map) {
        return Ok(hash((without_sign_of_zero(token), sum)));
    }

    loop {
        let next = Token::read(&mut input.clone())?;
        if next == Token::End {
            Token::read(input)?;
            return Ok(hash((token, sum)));
        }

        let key =
            if token == Token::Map { digest_of_fields(input, !path, is_included)? } else { 0 };
        let is_field = token == Token::Map && matches!(next, Token::Text(_));
        let child_path = if is_field { hash((path, key)) } else { path };
        let value = digest_of_fields(input, child_path, is_included)?;
        if !is_field || is_included(child_path) {
            sum = sum.wrapping_add(hash((key, value)));
        }
    }
}

/// An entry of a map, or an element of an array.
struct Child<'a> {
    /// The encoded key of a map entry. Empty for an array element.
    key: &'a [u8],
    /// The rest of the input, beginning at the encoded value.
    value: &'a [u8],
    digest: u64,
}

impl Child<'_> {
    fn name(&self) -> &str {
        Decoder::new(self.key).str().unwrap_or_default()
    }
}

/// Returns a digest of the next value. The digests of its children are added up, so their order is ignored.
fn digest(input: &mut Decoder<'_>) -> Result<u64, DataError> {
    let token = Token::read(input)?;
    let mut sum = if token == Token::Some { digest(input)? } else { 0 };
    while let Some(child) = next_child(token, input)? {
        sum = sum.wrapping_add(child.digest);
    }
    Ok(hash((without_sign_of_zero(token), sum)))
}

/// Normalizes a negative zero. Decimal types serialize as text, and can write `-0.00` but read it as `0.00`.
fn without_sign_of_zero(token: Token<'_>) -> Token<'_> {
    let Token::Text(text) = token else { return token };
    let is_zero =
        |digits: &&str| digits.starts_with('0') && digits.trim_matches(['0', '.']).is_empty();
    Token::Text(text.strip_prefix('-').filter(is_zero).unwrap_or(text))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Reads the next child of the container that began with `parent`. Returns `None` at its end, or if `parent`
/// is no array or map.
fn next_child<'a>(
    parent: Token<'_>,
    input: &mut Decoder<'a>,
) -> Result<Option<Child<'a>>, DataError> {
    let start = input.position();
    if !matches!(parent, Token::Array | Token::Map) || Token::read(input)? == Token::End {
        return Ok(None);
    }

    input.set_position(start);
    let key_digest = if parent == Token::Map { digest(input)? } else { 0 };
    let (key, value) = input.input()[start..].split_at(input.position() - start);
    Ok(Some(Child { key, value, digest: hash((key_digest, digest(input)?)) }))
}

fn children(bytes: &[u8]) -> Result<Vec<Child<'_>>, DataError> {
    let mut input = Decoder::new(bytes);
    let parent = Token::read(&mut input)?;
    std::iter::from_fn(|| next_child(parent, &mut input).transpose()).collect()
}

/// Returns the children in `these` that have no equal in `others`.
fn only_in<'a>(
    these: &'a [Child<'a>],
    others: &[Child<'_>],
) -> impl Iterator<Item = &'a Child<'a>> {
    let known: BTreeSet<_> = others.iter().map(|child| child.digest).collect();
    these.iter().filter(move |child| !known.contains(&child.digest))
}

/// Returns, in `Ok`, the error that describes where two documents differ. `Err` means malformed CBOR.
fn explain(read: &[u8], written: &[u8], levels: usize) -> Result<DataError, DataError> {
    let converted = DataError::new("the type would change this part of the data");
    if levels == 0 {
        return Ok(converted);
    }

    let read = children(read)?;
    let written = children(written)?;
    let old = only_in(&read, &written).next();
    let new = only_in(&written, &read).find(|new| old.is_none_or(|old| old.key == new.key));

    Ok(match (old, new) {
        (Some(old), Some(new)) => explain(old.value, new.value, levels - 1)?.inside(old.name()),
        (Some(old), None) => {
            DataError::new("the type would drop this part of the data").inside(old.name())
        }
        (None, Some(new)) => {
            DataError::new("the data lack this part of the type").inside(new.name())
        }
        (None, None) => converted,
    })
}
