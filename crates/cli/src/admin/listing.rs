//! Compares the addresses in a config file with the replicas that the cluster really has.
//!
//! The members know nothing of a machine that has never joined, so only the file shows that it is missing.

use crate::{admin::environment::AdminEnvironment, output::rename_program};
use chinwag_node::{admin::ClusterView, config::Config, transport::canonical};
use chinwag_proto::{causal::ReplicaId, membership::MemberName};
use chinwag_runtime::net::lookup_all;
use std::{collections::BTreeSet, time::Duration};

/// Returns each address in `replicas` that belongs to no member, with the likely reason and its remedy.
pub fn non_members(config: &Config, view: &ClusterView) -> Vec<(String, String)> {
    let explain = |address: &String| {
        let reason = if let Some(obstacle) = view.obstacle_at(address) {
            &obstacle.to_string()
        } else if view
            .answer_at(address)
            .is_some_and(|answer| answer.replica == ReplicaId::READ_REPLICA)
        {
            "it is a read replica, or is still joining. In the first case, move it to `read_replicas`. In \
             the second, its log shows what it is waiting for"
        } else {
            "it has never joined, has moved, or was removed. If it should be a member, check that `chinwag \
             serve` runs there, read its log, and let UDP pass in both directions. Otherwise delete it from \
             `replicas`"
        };
        (address.clone(), format!("is listed in `replicas`, but is not a member: {reason}"))
    };

    config
        .replicas
        .iter()
        .filter(|address| member_at(view, address).is_none())
        .map(explain)
        .collect()
}

/// Prints the [`non_members`] for a command that lists only the members, which it has found at `addresses`.
pub fn warn_of_non_members(config: &Config, addresses: &[&str], wait: Duration) {
    if config.replicas.iter().all(|listed| addresses.contains(&listed.as_str())) {
        return;
    }

    let mut env = AdminEnvironment::for_listing(config.clone(), wait);
    let Ok(view) = ClusterView::fetch_from_all(&mut env) else { return };
    for (address, problem) in non_members(config, &view) {
        eprintln!("{address} {}", rename_program(&problem));
    }
}

/// Returns a note for each replica that the file omits or lists twice. These are not problems, because a
/// client needs the address of only one member.
pub fn notes(config: &Config, view: &ClusterView) -> Vec<(String, String)> {
    let listed: Vec<_> =
        config.replicas.iter().filter_map(|address| member_at(view, address)).collect();
    let mut notes = Vec::new();
    for name in view.members() {
        let note = match listed.iter().filter(|other| **other == name).count() {
            0 => format!(
                "is a member, but is not listed in `replicas`. Add {}, so that new clients find it while \
                 the others are down",
                view.address_of(name)
            ),
            1 => continue,
            count => format!("{count} addresses in `replicas` lead to this one member"),
        };
        notes.push((name.to_string(), note));
    }

    // A new member still counts as a read replica for a while, because it was one while it joined.
    let mut known = config.addresses();
    known.extend(view.configuration.entries.iter().map(|member| member.address.clone()));
    let read_replicas: BTreeSet<_> =
        view.member_answers().flat_map(|answer| &answer.read_replicas).collect();
    for address in read_replicas.into_iter().map(ToString::to_string) {
        if !known.iter().any(|other| is_same_socket(other, &address)) {
            let note =
                "is a read replica, and was not checked, because `read_replicas` does not list it";
            notes.push((address, note.into()));
        }
    }
    notes
}

/// Returns the member behind an address, which the cluster may know under another name.
fn member_at(view: &ClusterView, address: &str) -> Option<MemberName> {
    let answering =
        view.answer_at(address).and_then(|answer| answer.configuration.name_of(answer.replica));
    let has_address = |name: &MemberName| is_same_socket(view.address_of(*name), address);
    let members = view.members();

    answering
        .filter(|name| members.contains(name))
        .or_else(|| view.configuration.find(address))
        .or_else(|| members.into_iter().find(has_address))
}

fn is_same_socket(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| lookup_all(name, /* is_ipv6 */ true));
    one.iter().any(|a| other.iter().any(|b| canonical(*a) == canonical(*b)))
}
