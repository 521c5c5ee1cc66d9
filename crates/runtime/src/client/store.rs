//! The methods for the queries of the store, in the async and the blocking client. Python and JavaScript have
//! methods of the same names.

use super::{Client, blocking};
use chinwag_node::client::ClientError;
use chinwag_service::store::{
    Direction, ElementPage, Elements, Item, Page, PagedQuery, PartPage, Parts, Store, StoreAnswer,
    StoreQuery, StoreValue,
};

/// Declares a method of both clients for each entry, which has the query, and the result for its answer.
macro_rules! queries {
    ($(
        $(#[$doc:meta])*
        $name:ident($($argument:ident: $type:ty),*) -> $output:ty { $query:expr, $answer:pat => $result:expr }
    )*) => {
        impl Client<Store> {$(
            $(#[$doc])*
            pub async fn $name(&self, $($argument: $type),*) -> Result<$output, ClientError> {
                let $answer = self.query($query).await? else {
                    unreachable!("a query has one kind of answer")
                };
                Ok($result)
            }
        )*}

        impl blocking::Client<Store> {$(
            $(#[$doc])*
            pub fn $name(&self, $($argument: $type),*) -> Result<$output, ClientError> {
                let $answer = self.query($query)? else {
                    unreachable!("a query has one kind of answer")
                };
                Ok($result)
            }
        )*}
    };
}

queries! {
    /// Returns the value of a key. See [`StoreQuery::Get`].
    get(key: &str) -> Option<StoreValue> {
        StoreQuery::Get(key.into()), StoreAnswer::Value(value) => value
    }
    /// Returns all concurrent values of a key. See [`StoreQuery::Lookup`].
    lookup(key: &str) -> Vec<StoreValue> {
        StoreQuery::Lookup(key.into()), StoreAnswer::Values(values) => values
    }
    /// Reads several keys atomically, with their versions. See [`StoreQuery::Read`].
    read(keys: Vec<String>) -> Vec<Item> {
        StoreQuery::Read(keys), StoreAnswer::Items(items) => items
    }
    /// Returns whether the set of a key has this element.
    contains(key: &str, element: &str) -> bool {
        StoreQuery::Element { key: key.into(), name: element.into() },
        StoreAnswer::Values(values) => find_kind(key, "set", values, only_element)?.is_some()
    }
    /// Returns one field of the map of a key.
    get_field(key: &str, field: &str) -> Option<String> {
        StoreQuery::Element { key: key.into(), name: field.into() },
        StoreAnswer::Values(values) => find_kind(key, "map", values, only_field)?
    }
    /// Returns the number of elements of the set, map or list of a key.
    length(key: &str) -> u64 {
        StoreQuery::Length(key.into()), StoreAnswer::Length(length) => length
    }
    /// Returns one page of the set, map or list of a key.
    elements(page: ElementPage, direction: Direction) -> Elements {
        PagedQuery::Elements(page).going(direction), StoreAnswer::Elements(elements) => elements
    }
    /// Returns one page of keys. Continue after the last one until a page is empty.
    keys(page: Page, direction: Direction) -> Vec<String> {
        PagedQuery::Keys(page).going(direction), StoreAnswer::Keys(keys) => keys
    }
    /// Returns one page of keys with their values. Continue after the last one until a page is empty.
    entries(page: Page, direction: Direction) -> Vec<(String, Vec<StoreValue>)> {
        PagedQuery::Entries(page).going(direction), StoreAnswer::Entries(entries) => entries
    }
    /// Returns one page of keys with their values and versions. Continue after the last one until a page is
    /// empty.
    scan(page: Page, direction: Direction) -> Vec<Item> {
        PagedQuery::Scan(page).going(direction), StoreAnswer::Items(items) => items
    }
    /// Returns one page of all data under a prefix, with their deadlines.
    parts(page: PartPage) -> Parts {
        StoreQuery::Parts(page), StoreAnswer::Parts(parts) => parts
    }
}

/// Returns what `select` finds in the answer to [`StoreQuery::Element`]. That query serves sets and maps, so
/// only the client can tell that it has met the other one.
fn find_kind(
    key: &str,
    wanted: &str,
    values: Vec<StoreValue>,
    select: fn(StoreValue) -> Option<String>,
) -> Result<Option<String>, ClientError> {
    if values.is_empty() {
        return Ok(None);
    }

    match values.into_iter().find_map(select) {
        Some(found) => Ok(Some(found)),
        None => Err(ClientError::Invalid(format!(
            "key {key:?} has another kind of value than a {wanted}. Read it with `get`"
        ))),
    }
}

fn only_element(value: StoreValue) -> Option<String> {
    let StoreValue::Set(elements) = value else { return None };
    elements.into_iter().next()
}

fn only_field(value: StoreValue) -> Option<String> {
    let StoreValue::Map(fields) = value else { return None };
    fields.into_values().next()
}
