//! Reads the parameters of a watch. `start.rs` interprets the cursor in `since`.

use crate::http::{
    problem::Problem,
    store::erase_store,
    versions::{self, ClientVersion},
};
use chinwag_node::protocol::{ErasedQuery, ErasedService};
use chinwag_proto::service::Service;
use chinwag_service::{dynamic::json, store::StoreQuery};

/// The parameters in their order. `strict.rs` has refused unknown ones, and duplicates of all but `key`.
pub type Parameters = Vec<(String, String)>;

/// Removes the parameter `since`, and returns its value.
pub fn take_since(parameters: &mut Parameters) -> Option<String> {
    let index = parameters.iter().position(|(name, _)| name == "since")?;
    let (_, text) = parameters.remove(index);
    Some(text)
}

/// Builds the watched query from the parameters. The caller has already removed `since`.
pub fn parse_query(
    version: &ClientVersion,
    mut parameters: Parameters,
) -> Result<ErasedQuery, Problem> {
    let service = version.table();
    parameters.retain(|(name, _)| name != versions::PARAMETER);
    let (names, mut values): (Vec<_>, Vec<_>) = parameters.into_iter().unzip();
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    let query = match names[..] {
        ["query"] => {
            let query =
                json::parse_data(service, values[0].as_bytes()).map_err(Problem::invalid)?;
            let query = version.query(query)?;
            (ErasedService::STORE_HOOKS.validate_subscription)(&query).map_err(Problem::invalid)?;
            return Ok(query);
        }
        ["key"] => StoreQuery::Lookup(values.remove(0)),
        ["key", ..] if names.iter().all(|name| *name == "key") => {
            StoreQuery::check_keys(&values).map_err(Problem::invalid)?;
            StoreQuery::Read(values)
        }
        ["prefix"] => StoreQuery::Changes(values.remove(0)),
        _ => return Err(Problem::invalid("name one of `query`, `key` and `prefix`")),
    };
    erase_store(service, query)
}
