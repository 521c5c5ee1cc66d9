//! The command-line syntax of the store, the ready-made key-value service. `client/call.rs` applies the
//! options, such as `--ttl`.

use super::{Syntax, parse_json, usage};
use chinwag_node::wire::MESSAGE_BYTES_MAX;
use chinwag_service::store::{
    Blob, Changes, Condition, Direction, ElementPage, Item, Page, PagedQuery, Part, PartPage,
    Store, StoreAnswer, StoreOp, StoreQuery, StoreValue, Version,
};
use clap::Args;
use std::{
    fs::File,
    io::Read,
    time::{Duration, UNIX_EPOCH},
};

impl Syntax for Store {
    const USAGE: &str = "\
update put KEY TEXT | put-file KEY FILE           a text, or the bytes of a file
update delete KEY | delete-prefix PREFIX | delete-all
update create KEY TEXT                            only if the key has no value
update replace KEY TEXT NEW                       only if it has this text
update add KEY NUMBER                             counters
update insert KEY ELEMENT | remove KEY ELEMENT    sets
update set KEY FIELD TEXT | unset KEY FIELD       maps
update push KEY TEXT | pull KEY PLACE             lists
update batch UPDATE [and UPDATE]...               atomically: all or nothing
query get KEY | element KEY NAME | length KEY
query lookup KEY                                  all concurrent values
query read KEY...                                 with versions
query changes [PREFIX]                            for `watch`: all keys, then the changed ones
query elements KEY                                --after CURSOR, --limit NUMBER, --backward
query keys|entries|scan [PREFIX]                  --after KEY, --limit NUMBER, --backward
query parts [PREFIX]                              with the times at which they expire
update JSON | query JSON";

    fn parse_update(words: &[&str]) -> Result<StoreOp, String> {
        let key = words.get(1).copied().unwrap_or_default().to_owned();
        let text = |text: &str| text.to_owned();

        Ok(match words {
            ["put", _, value] => StoreOp::Put { key, value: text(value) },
            ["put-file", _, path] => {
                StoreOp::Write { key, value: Blob::Bytes(read_file(path)?), ttl_ms: None }
            }
            ["delete", _] => StoreOp::Delete(key),
            ["delete-prefix", _] => StoreOp::DeletePrefix(key),
            ["delete-all" | "delete_all"] => StoreOp::DeleteAll,
            ["batch", rest @ ..] => parse_batch(rest)?,
            ["create", _, value] => {
                StoreOp::CompareAndSet { key, expected: None, value: Some(text(value)) }
            }
            ["replace", _, expected, value] => {
                let expected = Some(text(expected));
                let value = Some(text(value));
                StoreOp::CompareAndSet { key, expected, value }
            }
            ["add", _, amount] => match amount.parse() {
                Ok(amount) => StoreOp::Add { key, amount, ttl_ms: None },
                Err(_) => return Err(super::not_a_number(amount)),
            },
            ["insert", _, element] => StoreOp::Insert { key, element: text(element), ttl_ms: None },
            ["remove", _, element] => StoreOp::Remove { key, element: text(element) },
            ["set", _, field, value] => {
                StoreOp::SetField { key, field: text(field), value: text(value), ttl_ms: None }
            }
            ["unset", _, field] => StoreOp::DeleteField { key, field: text(field) },
            ["push", _, value] => StoreOp::Push { key, value: text(value), ttl_ms: None },
            ["pull", _, place] => match place.parse() {
                Ok(place) => StoreOp::Pull { key, place: Box::new(place) },
                Err(error) => return Err(format!("{place:?}: {error}")),
            },
            [json, ..] if json.starts_with('{') => return parse_json(words),
            _ => return Err(usage::<Self>()),
        })
    }

    fn parse_query(words: &[&str]) -> Result<StoreQuery, String> {
        let prefix = || words.get(1).copied().unwrap_or_default().to_owned();
        let page = || Page { prefix: prefix(), ..Page::default() };

        match words {
            ["get", key] => Ok(StoreQuery::Get(key.to_string())),
            ["lookup", key] => Ok(StoreQuery::Lookup(key.to_string())),
            ["read", keys @ ..] if !keys.is_empty() => {
                let keys: Vec<_> = keys.iter().map(|key| key.to_string()).collect();
                StoreQuery::check_keys(&keys).map(|()| StoreQuery::Read(keys))
            }
            ["changes"] | ["changes", _] => Ok(StoreQuery::Changes(prefix())),
            ["length", key] => Ok(StoreQuery::Length(key.to_string())),
            ["scan"] | ["scan", _] => Ok(StoreQuery::Scan(page())),
            ["parts"] | ["parts", _] => {
                Ok(StoreQuery::Parts(PartPage { prefix: prefix(), after: None }))
            }
            ["element", key, name] => {
                Ok(StoreQuery::Element { key: key.to_string(), name: name.to_string() })
            }
            ["elements", key] => Ok(StoreQuery::Elements(ElementPage {
                key: key.to_string(),
                after: None,
                limit: None,
            })),
            ["keys"] | ["keys", _] => Ok(StoreQuery::Keys(page())),
            ["entries"] | ["entries", _] => Ok(StoreQuery::Entries(page())),
            [json, ..] if json.starts_with('{') => parse_json(words),
            _ => Err(usage::<Self>()),
        }
    }

    fn next_page(query: &StoreQuery, answer: &StoreAnswer) -> Option<StoreQuery> {
        query.next_page(answer)
    }

    fn render(answer: &StoreAnswer) -> String {
        let lines: Vec<_> = match answer {
            StoreAnswer::Value(value) => value.iter().flat_map(lines).collect(),
            StoreAnswer::Values(values) => values.iter().flat_map(lines).collect(),
            StoreAnswer::Elements(page) if page.values.is_empty() => {
                vec![format!("(0 of {} elements)", page.total)]
            }
            StoreAnswer::Elements(page) => page.values.iter().flat_map(lines).collect(),
            StoreAnswer::Keys(keys) => keys.clone(),
            StoreAnswer::Length(length) => vec![length.to_string()],
            StoreAnswer::Parts(page) => page.parts.iter().map(part_line).collect(),
            StoreAnswer::Entries(entries) => {
                entries.iter().map(|(key, values)| format!("{key}: {}", one_line(values))).collect()
            }
            StoreAnswer::Items(items) => items.iter().map(item_line).collect(),
            StoreAnswer::Changes(Changes { cleared, absent, items }) => {
                let changed =
                    |item: &Item| format!("changed {}: {}", item.key, one_line(&item.values));
                let cleared = cleared.iter().map(|prefix| format!("cleared {prefix}"));
                let absent = absent.iter().map(|key| format!("absent {key}"));
                cleared.chain(absent).chain(items.iter().map(changed)).collect()
            }
        };
        lines.join("\n")
    }

    fn is_empty(answer: &StoreAnswer) -> bool {
        match answer {
            StoreAnswer::Value(value) => value.is_none(),
            StoreAnswer::Values(values) => values.is_empty(),
            StoreAnswer::Elements(page) => page.total == 0,
            StoreAnswer::Keys(keys) => keys.is_empty(),
            StoreAnswer::Length(_) => false,
            StoreAnswer::Parts(page) => page.parts.is_empty(),
            StoreAnswer::Entries(entries) => entries.is_empty(),
            StoreAnswer::Items(items) => items.is_empty(),
            StoreAnswer::Changes(changes) => *changes == Changes::default(),
        }
    }
}

/// The options that select one page of keys or elements.
#[derive(Args, Default)]
pub struct PageOptions {
    /// Query only keys that begin with this text.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Query only the keys after this one, usually the last key of the previous page. For `elements`, pass a
    /// cursor instead of a key.
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Query at most this number of keys or elements.
    #[arg(long, value_name = "NUMBER")]
    limit: Option<u32>,
    /// Query the keys or elements in descending order, from the end.
    #[arg(long)]
    backward: bool,
}

impl PageOptions {
    /// Returns the name of the first option that was given.
    pub fn first_given(&self) -> Option<&'static str> {
        let all = [
            ("--prefix", self.prefix.is_some()),
            ("--after", self.after.is_some()),
            ("--limit", self.limit.is_some()),
            ("--backward", self.backward),
        ];
        all.into_iter().find(|(_, is_given)| *is_given).map(|(name, _)| name)
    }
}

/// Narrows a query to a page. Fails if the query would ignore an option.
pub fn with_page(query: StoreQuery, options: &PageOptions) -> Result<StoreQuery, String> {
    let PageOptions { prefix, after, limit, backward } = options;
    let misplaced = || {
        "--after, --limit and --backward are for `keys`, `entries`, `scan` and `elements`. --prefix is for \
         the first three and `changes`, unless you name the prefix as a word".to_owned()
    };

    if let StoreQuery::Changes(own) = &query {
        let has_only_prefix = own.is_empty() && after.is_none() && limit.is_none() && !backward;
        let prefix = prefix.clone().filter(|_| has_only_prefix);
        return prefix.map(StoreQuery::Changes).ok_or_else(misplaced);
    }

    let (mut query, direction) = query.to_paged().ok_or_else(misplaced)?;
    match &mut query {
        PagedQuery::Keys(page) | PagedQuery::Entries(page) | PagedQuery::Scan(page)
            if prefix.is_none() || page.prefix.is_empty() =>
        {
            page.prefix += prefix.as_deref().unwrap_or_default();
            page.after = after.clone().or(page.after.take());
            page.limit = limit.or(page.limit);
        }
        PagedQuery::Elements(page) if prefix.is_none() => {
            if let Some(text) = after {
                page.after =
                    Some(text.parse().map_err(|error| format!("--after {text:?}: {error}"))?);
            }
            page.limit = limit.or(page.limit);
        }
        _ => return Err(misplaced()),
    }
    Ok(query.going(if *backward { Direction::Backward } else { direction }))
}

/// Sets the time to live of all values that an operation writes. The error is a message for the user.
pub fn with_ttl(op: &StoreOp, ttl: Duration) -> Result<StoreOp, String> {
    let (conditions, mut changes) = op.clone().into_parts();
    let ms = Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));

    let mut writes = 0;
    for change in &mut changes {
        match change {
            StoreOp::Put { key, value } => {
                *change = StoreOp::Write {
                    key: key.clone(),
                    value: Blob::Text(value.clone()),
                    ttl_ms: ms,
                };
            }
            StoreOp::WithContext { .. } | StoreOp::Lock { .. } => {
                return Err("--ttl: give this update `ttl_ms` in its JSON".into());
            }
            other => match other.ttl_ms_mut() {
                Some(ttl_ms) => *ttl_ms = ms,
                None => continue,
            },
        }
        writes += 1;
    }

    match changes.as_slice() {
        _ if writes == 0 => Err("--ttl: the update writes no value".into()),
        [only] if conditions.is_empty() => Ok(only.clone()),
        _ => Ok(StoreOp::Batch { conditions, changes }),
    }
}

/// Makes an operation conditional on the version of its key. Fails unless it changes a single key.
pub fn if_version(op: &StoreOp, version: Version) -> Result<StoreOp, String> {
    if op.changes() != std::slice::from_ref(op) || op.deleted_prefix().is_some() {
        return Err("--if-version is for one key. Write a batch with conditions as JSON".into());
    }
    Ok(op.clone().only_if(Condition::Version { key: op.key().into(), any_of: vec![version] }))
}

/// Parses updates that are separated by the word `and`. A key or a text can be `and` too, because each
/// update has a fixed number of words.
fn parse_batch(mut words: &[&str]) -> Result<StoreOp, String> {
    let mut conditions = Vec::new();
    let mut changes = Vec::new();
    loop {
        let word_count = match words.first().copied() {
            Some("delete" | "delete-prefix") => 2,
            Some("delete-all" | "delete_all") => 1,
            Some("replace" | "set") => 4,
            Some(json) if json.starts_with('{') => 1,
            Some("batch") | None => return Err(usage::<Store>()),
            Some(_) => 3,
        };
        let (first, rest) = words.split_at_checked(word_count).ok_or_else(usage::<Store>)?;

        let (own_conditions, own_changes) = Store::parse_update(first)?.into_parts();
        conditions.extend(own_conditions);
        changes.extend(own_changes);

        words = match rest {
            [] => return Ok(StoreOp::Batch { conditions, changes }),
            ["and", rest @ ..] => rest,
            _ => return Err(usage::<Store>()),
        };
    }
}

/// Reads a file up to the size limit of a message. A larger file is never stored truncated, because the
/// client rejects an update of that size.
fn read_file(path: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = File::open(path).map(|file| file.take(MESSAGE_BYTES_MAX as u64));
    file.and_then(|mut file| file.read_to_end(&mut bytes))
        .map_err(|error| format!("{path}: {error}"))?;
    Ok(bytes)
}

/// Formats the concurrent values of a key, separated by `|`.
fn one_line(values: &[StoreValue]) -> String {
    values.iter().map(|value| lines(value).join(", ")).collect::<Vec<_>>().join(" | ")
}

fn item_line(Item { key, version, values, ttl_ms, .. }: &Item) -> String {
    let ttl =
        ttl_ms.map(|ms| format!(", ttl {}", humantime::format_duration(Duration::from_millis(ms))));
    format!("{key}: {}  (version {version}{})", one_line(values), ttl.unwrap_or_default())
}

fn part_line(Part { key, value, expires_ms, .. }: &Part) -> String {
    let time = |ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
    // Only a wrong clock gives a time after the year 9999, which has no such form.
    let expiry = expires_ms.map(|ms| format!("  (until {})", time(ms.min(253_402_300_799_999))));
    format!("{key}: {}{}", lines(value).join(", "), expiry.unwrap_or_default())
}

fn lines(value: &StoreValue) -> Vec<String> {
    match value {
        StoreValue::Text(text) => vec![text.clone()],
        StoreValue::Bytes(bytes) => vec![format!("({} bytes; --raw prints them)", bytes.len())],
        StoreValue::Counter(sum) => vec![sum.to_string()],
        StoreValue::TooLarge(bytes) => vec![format!(
            "(too large to show: about {bytes} bytes; `query elements KEY` reads a collection in pages)"
        )],
        StoreValue::Set(elements) => elements.clone(),
        StoreValue::Map(fields) => {
            fields.iter().map(|(field, text)| format!("{field}={text}")).collect()
        }
        StoreValue::List(items) => {
            items.iter().map(|(place, text)| format!("{text}  ({place})")).collect()
        }
    }
}
