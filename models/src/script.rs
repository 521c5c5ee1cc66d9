//! A tiny language for the requests of a client, such as `write:7@rm0 read@rm1`. The models use it, and
//! so do the commands `check --client` and `check spawn`.
//!
//! | Word | The client |
//! |---|---|
//! | `write:7` | appends 7 to the value |
//! | `independent:7` | appends 7, without waiting for the responses to its earlier requests |
//! | `read` | reads the value |
//! | `tell:1` | sends a message to the client fe1 |
//! | `listen` | waits for a message from another client |
//!
//! A suffix such as `@rm2` names the replica that the front end tries first.

use crate::{Transcript, history};
use chinwag_proto::{
    actor::Line,
    causal::{ClientId, ReplicaId, RequestId},
    service::Request,
};

/// Parses one word. Returns `None` if it is malformed, or names a replica that the cluster does not have.
pub fn parse(word: &str, replicas: u16) -> Option<Line<Transcript>> {
    let (action, to) = match word.split_once("@rm") {
        Some((action, replica)) => (action, Some(ReplicaId(replica.parse().ok()?))),
        None => (word, None),
    };
    if to.is_some_and(|replica| replica.0 >= replicas) {
        return None;
    }

    let request = match action.split_once(':') {
        Some(("write", number)) => Request::Update(number.parse().ok()?),
        Some(("independent", number)) => Request::Independent(number.parse().ok()?),
        Some(("tell", client)) => {
            Request::Tell { to: ClientId(client.parse().ok()?), body: Vec::new() }
        }
        None if action == "read" => Request::Query(()),
        None if action == "listen" => return Some(Line::Listen),
        _ => return None,
    };
    Some(Line::Send { request, to })
}

/// Returns whether a line is a `write` or a `read`.
pub fn is_write_or_read(line: &Line<Transcript>) -> bool {
    matches!(line, Line::Send { request: Request::Update(_) | Request::Query(()), .. })
}

/// Returns whether a line goes to a replica, unlike `tell` and `listen`.
pub fn is_request(line: &Line<Transcript>) -> bool {
    is_read(line) || written(line).is_some()
}

/// Returns whether a line is a `read`.
pub fn is_read(line: &Line<Transcript>) -> bool {
    matches!(line, Line::Send { request: Request::Query(()), .. })
}

/// Returns the number that a line appends, if it is a `write` or an `independent`.
pub fn written(line: &Line<Transcript>) -> Option<u8> {
    match line {
        Line::Send { request: Request::Update(op) | Request::Independent(op), .. } => Some(*op),
        Line::Send { .. } | Line::Listen => None,
    }
}

/// Returns the identifier of the request in the line with this index. `tell` and `listen` take none.
pub(crate) fn request_id(client: ClientId, script: &[Line<Transcript>], index: usize) -> RequestId {
    let earlier = script[..index].iter().filter(|line| is_request(line));
    history::request_id(client, earlier.count() as u64)
}
