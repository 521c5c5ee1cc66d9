//! Compares the CBOR that a type has read with the CBOR that it writes, and names a place that differs.
//!
//! The order of entries and elements does not count, because hash maps and hash sets have none. Both inputs
//! have passed the reader or the writer, so their nesting is limited.

use super::{DataError, cbor_reader::Token};
use minicbor::Decoder;
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

/// How many levels an error names at most. Each level costs a pass over its data.
const LEVELS_MAX: usize = 12;

pub(super) fn check(read: &[u8], written: &[u8]) -> Result<(), DataError> {
    if digest(&mut Decoder::new(read))? == digest(&mut Decoder::new(written))? {
        return Ok(());
    }
    Err(explain(read, written, LEVELS_MAX)?)
}

/// Checks that `extended` differs from `base` only by further fields.
pub(super) fn check_extension(base: &[u8], extended: &[u8]) -> Result<(), DataError> {
    let mut known = BTreeSet::new();
    let whole = digest_of_fields(&mut Decoder::new(base), 0, &mut |field| {
        known.insert(field);
        true
    })?;
    let part =
        digest_of_fields(&mut Decoder::new(extended), 0, &mut |field| known.contains(&field))?;
    if whole == part { Ok(()) } else { Err(explain(base, extended, LEVELS_MAX)?) }
}

/// Returns a digest of the fields for which `counts` holds. It gets the hash of the names that lead to each
/// field, which is `path` for the input itself.
fn digest_of_fields(
    input: &mut Decoder<'_>,
    path: u64,
    counts: &mut dyn FnMut(u64) -> bool,
) -> Result<u64, DataError> {
    let token = Token::read(input)?;
    let mut sum = if token == Token::Some { digest_of_fields(input, path, counts)? } else { 0 };
    if !matches!(token, Token::Array | Token::Map) {
        return Ok(hash((without_sign_of_zero(token), sum)));
    }
    loop {
        let next = Token::read(&mut input.clone())?;
        if next == Token::End {
            Token::read(input)?;
            return Ok(hash((token, sum)));
        }
        let key = if token == Token::Map { digest_of_fields(input, !path, counts)? } else { 0 };
        let is_field = token == Token::Map && matches!(next, Token::Text(_));
        let inner = if is_field { hash((path, key)) } else { path };
        let value = digest_of_fields(input, inner, counts)?;
        if !is_field || counts(inner) {
            sum = sum.wrapping_add(hash((key, value)));
        }
    }
}

/// An entry of a map, or an element of an array.
struct Child<'a> {
    /// Empty for an element.
    key: &'a [u8],
    /// The input from the value on.
    value: &'a [u8],
    digest: u64,
}

impl Child<'_> {
    fn name(&self) -> &str {
        Decoder::new(self.key).str().unwrap_or_default()
    }
}

fn digest(input: &mut Decoder<'_>) -> Result<u64, DataError> {
    let token = Token::read(input)?;
    let mut sum = if token == Token::Some { digest(input)? } else { 0 };
    while let Some(child) = next_child(token, input)? {
        sum = sum.wrapping_add(child.digest);
    }
    Ok(hash((without_sign_of_zero(token), sum)))
}

/// Decimal numbers are text. Their types write `-0.00`, but read it as the equal number `0.00`.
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

fn next_child<'a>(
    parent: Token<'_>,
    input: &mut Decoder<'a>,
) -> Result<Option<Child<'a>>, DataError> {
    let start = input.position();
    if !matches!(parent, Token::Array | Token::Map) || Token::read(input)? == Token::End {
        return Ok(None);
    }
    input.set_position(start);
    let of_key = if parent == Token::Map { digest(input)? } else { 0 };
    let (key, value) = input.input()[start..].split_at(input.position() - start);
    Ok(Some(Child { key, value, digest: hash((of_key, digest(input)?)) }))
}

fn children(bytes: &[u8]) -> Result<Vec<Child<'_>>, DataError> {
    let mut input = Decoder::new(bytes);
    let parent = Token::read(&mut input)?;
    std::iter::from_fn(|| next_child(parent, &mut input).transpose()).collect()
}

fn only_in<'a>(
    these: &'a [Child<'a>],
    others: &[Child<'_>],
) -> impl Iterator<Item = &'a Child<'a>> {
    let known: BTreeSet<_> = others.iter().map(|child| child.digest).collect();
    these.iter().filter(move |child| !known.contains(&child.digest))
}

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
