//! Keeps a watch from showing what its client may not read. `http/access.rs` defines the rights.

use crate::http::{
    access::{Rights, Tokens},
    sessions::Sessions,
};
use chinwag_node::{
    protocol::{ErasedQuery, ErasedService},
    wire::{Notification, SeenUpdate},
};
use chinwag_proto::service::Service;
use std::sync::Arc;

/// Returns the prefixes that the client must be allowed to read for as long as it watches this query.
pub fn prefixes_of(query: &ErasedQuery) -> Vec<String> {
    ErasedService::keys_of_query(query).iter().map(|keys| keys.prefix().into()).collect()
}

/// Removes the updates of keys that the client may not read. A service that does not implement
/// `Service::concerns` reports all updates that were applied together, even those of other keys.
pub fn filter_readable(
    api: &Sessions,
    rights: &Rights,
    notification: Arc<Notification>,
) -> Arc<Notification> {
    let Some(tokens) = api.credentials().tokens() else { return notification };
    if notification.updates.iter().all(|update| may_read(&tokens, rights, update)) {
        return notification;
    }

    // Other watches may share the notification, and have other rights.
    let mut copy = Notification::clone(&notification);
    copy.updates.retain(|update| may_read(&tokens, rights, update));
    Arc::new(copy)
}

fn may_read(tokens: &Tokens, rights: &Rights, update: &SeenUpdate) -> bool {
    let written = ErasedService::keys_of_update(&update.op);
    let tested = ErasedService::keys_of_condition(&update.op);
    let keys = [written, tested].concat();
    keys.iter().all(|keys| tokens.may_still_read(rights, keys.prefix()))
}
