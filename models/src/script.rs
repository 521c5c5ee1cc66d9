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
//! | `restart` | waits for all responses, and goes on as a new process with the same timestamp |
//!
//! The first three words belong to [`Transcript`], and another service has [its own](Checked::request). A
//! suffix such as `@rm2` names the replica that the front end tries first.

use crate::{Checked, Transcript};
use chinwag_proto::{
    actor::Line,
    causal::{ClientId, ReplicaId, RequestId, Serial},
    service::{Request, Service},
};

/// Parses one word. Returns `None` if it is malformed, or names a replica that the cluster does not have.
pub fn parse<S: Checked>(word: &str, replicas: u16) -> Option<Line<S>> {
    let (action, to) = match word.rsplit_once("@rm") {
        Some((action, replica)) => (action, Some(ReplicaId(replica.parse().ok()?))),
        None => (word, None),
    };
    if to.is_some_and(|replica| replica.0 >= replicas) {
        return None;
    }

    let request = match action.split_once(':') {
        Some(("tell", client)) => {
            Request::Tell { to: ClientId(client.parse().ok()?), body: Vec::new() }
        }
        None if action == "listen" => return Some(Line::Listen),
        None if action == "restart" => return Some(Line::Restart),
        _ => S::request(action)?,
    };
    Some(Line::Send { request, to })
}

/// Returns whether a line goes to a replica, unlike `tell`, `listen` and `restart`.
pub fn is_request<S: Service>(line: &Line<S>) -> bool {
    is_read(line) || written(line).is_some()
}

/// Returns whether a line is a query.
pub fn is_read<S: Service>(line: &Line<S>) -> bool {
    matches!(line, Line::Send { request: Request::Query(_), .. })
}

/// Returns the operation of a line, if it is an update.
pub fn written<S: Service>(line: &Line<S>) -> Option<&S::Op> {
    match line {
        Line::Send { request: Request::Update(op) | Request::Independent(op), .. } => Some(op),
        Line::Send { .. } | Line::Listen | Line::Restart => None,
    }
}

/// Returns the client to which a line sends a message, if it is a `tell`.
pub fn told<S: Service>(line: &Line<S>) -> Option<ClientId> {
    match line {
        Line::Send { request: Request::Tell { to, .. }, .. } => Some(*to),
        Line::Send { .. } | Line::Listen | Line::Restart => None,
    }
}

/// Returns the identifier of the request in the line with this index. `first` is that of the script's first.
pub(crate) fn request_id(first: RequestId, script: &[Line<Transcript>], index: usize) -> RequestId {
    let mut serial = first.serial;
    for line in &script[..index] {
        if let Line::Restart = line {
            serial = Serial { incarnation: serial.incarnation + 1, number: 0 };
        } else if is_request(line) {
            serial.number += 1;
        }
    }
    RequestId { serial, ..first }
}

/// Returns the updates of a script that a later update of it acknowledges in every run. Each has its
/// identifier, and the index of that later line.
pub(crate) fn acknowledged(
    first: RequestId,
    script: &[Line<Transcript>],
) -> impl Iterator<Item = (RequestId, usize)> {
    let updates = (0..script.len()).filter(|&index| written(&script[index]).is_some());

    updates.clone().filter_map(move |earlier| {
        let id = request_id(first, script, earlier);

        // An independent update can leave while the earlier one is still open, unless a restart is between.
        let acknowledges = |&later: &usize| {
            matches!(script[later], Line::Send { request: Request::Update(_), .. })
                || script[earlier..later].iter().any(|line| matches!(line, Line::Restart))
        };
        let later = updates.clone().filter(|&later| later > earlier).find(acknowledges)?;
        Some((id, later))
    })
}
