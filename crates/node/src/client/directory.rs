//! Keeps track of which replica is behind each address that a session knows. `replicas.rs` measures the
//! replicas and selects among them.
//!
//! A session starts from the *seed* addresses in its config file, and assumes that they list the members in
//! the order of their ids. Each reply names its sender and the sender's *epoch*, which is the version of the
//! cluster configuration. The session fetches the configuration only if a reply contradicts its assumptions,
//! so a cluster that was never reconfigured costs no extra message.
//!
//! Epochs can be compared only within one *timeline*: each restore from a backup begins a new one.

use super::token_verifier::Issuer;
use crate::{
    transport::canonical,
    wire::{Description, LAGS_MAX},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{Configuration, MemberName, Membership},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tracing::debug;

/// The index of an address in a session's [`ReplicaDirectory`]. Unlike a [`ReplicaId`], it keeps referring to
/// the same address after a reconfiguration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Contact(pub u16);

/// A cluster configuration that a session has learnt, and can pass to other sessions in the same process.
#[derive(Clone, Debug)]
pub struct KnownConfiguration {
    /// The cluster and the timeline, within which epochs can be compared.
    issuer: Option<Issuer>,
    configuration: Arc<Configuration>,
}

/// A member or a configured read replica, as a session knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownReplica {
    /// The replica's name. Read replicas get the ids that follow those of the members.
    pub name: MemberName,
    /// The replica's `host:port`, from the config file or from the cluster configuration.
    pub address: String,
    /// Whether the replica is a read replica.
    pub is_read_replica: bool,
}

/// The information that a reply gives about its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct SenderInfo {
    /// The name of the sender. Every read replica has the id [`ReplicaId::READ_REPLICA`].
    pub name: MemberName,
    pub epoch: u64,
    pub issuer: Option<Issuer>,
    /// The number of slots for members in the sender's configuration, if the reply reveals it.
    pub entries: Option<usize>,
}

/// The addresses that a session knows, each with the role of the replica behind it.
pub(super) struct ReplicaDirectory {
    /// Indexed by [`Contact`]: first the seeds, then the addresses learnt from configurations. A learnt entry
    /// is reused after its member has left, so there are at most twice as many learnt entries as a cluster
    /// can have members.
    entries: Vec<Entry>,
    /// The membership that the session assumes until it learns a configuration.
    listed: Membership,
    /// The number of configured read replicas. Their contacts follow those of `listed`.
    read_replica_count: u16,
    /// The number of members that the config file lists.
    listed_members: u16,
    known: Option<KnownConfiguration>,
    pending_request: Option<ConfigurationRequest>,
    /// Whether the cluster has confirmed the replica ids that this session assumes.
    is_confirmed: bool,
    /// Increases when the configuration or a role changes, and when a new member's host name is first
    /// resolved.
    version: u64,
    /// Whether the roles have changed since [`ReplicaDirectory::take_host_names`].
    has_new_names: bool,
    /// The contacts that have got another member's address since [`ReplicaDirectory::take_reused`].
    reused: Vec<Contact>,
    /// The member that relays all messages, if the session has no connections of its own. The index of each
    /// contact then equals its replica id, and all contacts have the relay's address.
    relay: Option<Contact>,
}

/// One address, and what the session knows about the replica behind it.
struct Entry {
    /// The `host:port` from which `address` is resolved.
    name: Option<String>,
    address: Option<SocketAddr>,
    /// Whether the lookup of the name has failed, and no earlier one has succeeded.
    is_unresolved: bool,
    role: Role,
    /// The sender of the last reply from this address.
    last_sender: Option<MemberName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Member(MemberName),
    ReadReplica,
    /// An address without a current replica, which gets no requests. A spare seed is still useful for finding
    /// the cluster after all known members have left.
    Spare,
}

/// A request for the configuration that has no reply yet.
struct ConfigurationRequest {
    to: Contact,
    issuer: Option<Issuer>,
    retry_at: Duration,
}

impl Contact {
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl KnownConfiguration {
    /// Returns the cluster configuration.
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Returns whether this configuration follows `other` in the same cluster.
    fn is_after(&self, other: &Self) -> bool {
        !self.is_foreign_to(other) && self.configuration.is_after(&other.configuration)
    }

    /// Returns whether the two configurations are known to come from different clusters.
    fn is_foreign_to(&self, other: &Self) -> bool {
        self.issuer.zip(other.issuer).is_some_and(|(own, other)| own.secret != other.secret)
    }

    /// Stores this configuration in `shared`, unless `shared` is at least as recent and from the same
    /// cluster.
    pub fn share(&self, shared: &mut Option<Self>) {
        if shared.as_ref().is_none_or(|other| self.is_after(other) || self.is_foreign_to(other)) {
            *shared = Some(self.clone());
        }
    }
}

impl ReplicaDirectory {
    /// Creates a directory from the seed `addresses`: first those of the `listed` members, then those of read
    /// replicas.
    pub fn new(listed: Membership, listed_members: u16, addresses: &[Option<SocketAddr>]) -> Self {
        let count = u16::try_from(addresses.len()).unwrap_or(u16::MAX).max(listed.replicas);
        let entry = |id: ReplicaId| {
            let role = if listed.is_member(id) {
                Role::Member(MemberName { id, generation: 0 })
            } else if listed.has_entry(id) {
                Role::Spare
            } else {
                Role::ReadReplica
            };
            let address = addresses.get(id.index()).copied().flatten();
            Entry { name: None, address, is_unresolved: false, role, last_sender: None }
        };

        Self {
            entries: (0..count).map(ReplicaId).map(entry).collect(),
            listed,
            read_replica_count: count - listed.replicas,
            listed_members,
            known: None,
            pending_request: None,
            is_confirmed: false,
            version: 0,
            has_new_names: false,
            reused: Vec::new(),
            relay: None,
        }
    }

    // ---- roles ----

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the members and the read replicas.
    pub fn in_use(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact))
    }

    pub fn members(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_member(*contact))
    }

    /// Returns the contacts to ask when looking for a newer configuration: those in use, and all seeds.
    pub fn discovery_contacts(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact) || self.is_seed(*contact))
    }

    pub fn is_in_use(&self, contact: Contact) -> bool {
        self.entry(contact).role != Role::Spare
    }

    pub fn is_member(&self, contact: Contact) -> bool {
        matches!(self.entry(contact).role, Role::Member(_))
    }

    pub fn is_read_replica(&self, contact: Contact) -> bool {
        self.entry(contact).role == Role::ReadReplica
    }

    /// Returns whether a contact is a member that has finished joining. A joining member still answers as a
    /// read replica.
    pub fn takes_updates(&self, contact: Contact) -> bool {
        let last_sender = self.entry(contact).last_sender;
        self.is_member(contact) && last_sender.is_none_or(|name| name.id != ReplicaId::READ_REPLICA)
    }

    pub fn is_seed(&self, contact: Contact) -> bool {
        contact.0 < self.listed.replicas + self.read_replica_count
    }

    /// Returns the contacts that come from the config file.
    pub fn seeds(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_seed(*contact))
    }

    pub fn has_answered(&self, contact: Contact) -> bool {
        self.entry(contact).last_sender.is_some()
    }

    pub fn id_of(&self, contact: Contact) -> Option<ReplicaId> {
        self.name_of(contact).map(|name| name.id)
    }

    pub fn contact_of(&self, id: ReplicaId) -> Option<Contact> {
        self.all().find(|contact| self.id_of(*contact) == Some(id))
    }

    /// Returns the members, as far as they are known.
    pub fn membership(&self) -> Membership {
        self.known.as_ref().map_or(self.listed, |known| known.configuration.membership())
    }

    /// Returns the number of replica ids: one for each slot for a member, followed by one for each read
    /// replica.
    pub fn replica_id_count(&self) -> u16 {
        self.membership().replicas + self.read_replica_count
    }

    /// Returns the members and the read replicas in the order of their ids.
    pub fn list(&self) -> Vec<KnownReplica> {
        let describe = |contact| {
            let Entry { name, address, .. } = self.entry(contact);
            let address = name.clone().or(address.map(|at| at.to_string())).unwrap_or_default();
            let is_read_replica = self.is_read_replica(contact);
            Some(KnownReplica { name: self.name_of(contact)?, address, is_read_replica })
        };

        let mut all: Vec<_> = self.all().filter_map(describe).collect();
        all.sort_by_key(|replica| replica.name);
        all
    }

    /// Returns a number that rises whenever requests may need other receivers.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn take_reused(&mut self) -> Vec<Contact> {
        std::mem::take(&mut self.reused)
    }

    // ---- addresses ----

    pub fn set_relay(&mut self, member: ReplicaId) {
        self.relay = Some(Contact(member.0));
    }

    pub fn relay(&self) -> Option<Contact> {
        self.relay
    }

    pub fn address(&self, contact: Contact) -> Option<SocketAddr> {
        self.entry(contact).address
    }

    /// Returns the contact at this address, preferring one that is in use. If the session has a relay,
    /// returns the relay for every address.
    pub fn contact_at(&self, address: SocketAddr) -> Option<Contact> {
        self.relay.or_else(|| self.all_at(address).max_by_key(|contact| self.is_in_use(*contact)))
    }

    /// Returns the contact that has sent a reply. The source address decides if we know it, and otherwise the
    /// sender's name does.
    pub fn sender(&self, name: MemberName, from: Option<SocketAddr>) -> Option<Contact> {
        let named = self.all().find(|contact| self.name_of(*contact) == Some(name));
        let Some(from) = from else { return named };
        let named_at_source =
            named.filter(|named| self.all_at(from).any(|contact| contact == *named));
        named_at_source.or_else(|| self.contact_at(from)).or(named)
    }

    /// Returns the host name of a contact whose lookup has failed.
    pub fn unresolved(&self, contact: Contact) -> Option<&String> {
        let entry = self.entry(contact);
        if entry.is_unresolved { entry.name.as_ref() } else { None }
    }

    /// Returns whether the first lookup of a host name from the configuration is in progress.
    pub fn awaits_address(&self, contact: Contact) -> bool {
        let entry = self.entry(contact);
        !self.is_seed(contact) && entry.address.is_none() && !entry.is_unresolved
    }

    /// Returns the host names from the configuration that need DNS lookups, if they have changed since the
    /// last call.
    pub fn take_host_names(&mut self) -> Option<Vec<(Contact, String)>> {
        if !std::mem::take(&mut self.has_new_names) {
            return None;
        }

        let learnt = self.members().filter(|contact| !self.is_seed(*contact));
        let names = learnt.filter_map(|contact| Some((contact, self.entry(contact).name.clone()?)));
        Some(names.filter(|(_, name)| parse_ip_address(name).is_none()).collect())
    }

    /// Records the result of a lookup. Returns whether the requests to this contact must be sent again. After
    /// a failure, an old address is kept, because it may still be right.
    pub fn on_lookup(&mut self, contact: Contact, name: String, found: Option<SocketAddr>) -> bool {
        let is_seed = self.is_seed(contact);
        let is_current = |entry: &&mut Entry| is_seed || entry.name.as_ref() == Some(&name);
        let Some(entry) = self.entries.get_mut(contact.index()).filter(is_current) else {
            return false;
        };

        let before = entry.address;
        entry.name = Some(name);
        entry.address = found.or(before);
        entry.is_unresolved = entry.address.is_none();
        if entry.address == before {
            return false;
        }

        debug!(host = ?entry.name, address = ?found, "resolved a new address for a replica");
        entry.last_sender = None;
        self.assign_roles();

        let is_new_member = !is_seed && before.is_none();
        self.version += u64::from(is_new_member);
        !is_new_member
    }

    // ---- the configuration ----

    pub fn known_configuration(&self) -> Option<&KnownConfiguration> {
        self.known.as_ref()
    }

    /// Returns whether a reply has contradicted this directory, and the requested configuration has not
    /// arrived yet.
    pub fn is_outdated(&self) -> bool {
        self.pending_request.is_some()
    }

    /// Returns whether the replica ids assumed from the seeds were contradicted before any reply confirmed
    /// them.
    pub fn is_misnumbered(&self) -> bool {
        self.is_outdated() && !self.is_confirmed
    }

    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Records the sender of a reply. Returns whether to ask it for the configuration. An unanswered request
    /// for the configuration is retried only after `timeout`.
    pub fn on_reply(
        &mut self,
        now: Duration,
        from: Contact,
        sender_info: SenderInfo,
        timeout: Duration,
    ) -> bool {
        let is_new = self.entries[from.index()].last_sender.replace(sender_info.name)
            != Some(sender_info.name);
        if !self.is_contradicted(from, sender_info) {
            self.is_confirmed |= !self.is_outdated();
            if is_new {
                self.assign_roles();
            }
            return false;
        }

        let must_ask = self.pending_request.as_ref().is_none_or(|open| open.retry_at <= now);
        if must_ask {
            let issuer = sender_info.issuer;
            self.pending_request =
                Some(ConfigurationRequest { to: from, issuer, retry_at: now + timeout });
        }
        must_ask
    }

    /// Handles the reply to our request for the configuration. Ignores unsolicited descriptions, because we
    /// cannot tell which cluster they come from.
    pub fn on_description(&mut self, from: Option<SocketAddr>, description: Description) {
        let Some(ConfigurationRequest { to, issuer, .. }) = self.pending_request else { return };
        let is_asked = from.is_none_or(|from| self.all_at(from).any(|contact| contact == to));
        if !is_asked
            || issuer.is_some_and(|issuer| issuer.timeline != description.configuration.timeline())
        {
            return;
        }

        self.pending_request = None;
        let new = KnownConfiguration { issuer, configuration: Arc::new(description.configuration) };
        if self.known.as_ref().is_some_and(|known| issuers_differ(known.issuer, issuer)) {
            // Each timeline assigns the members' names anew, so forget who has answered at the other
            // addresses.
            let sender = self.entry(to).last_sender;
            for entry in &mut self.entries {
                entry.last_sender = None;
            }
            self.entries[to.index()].last_sender = sender;
            self.known = None;
        }

        self.adopt(&new);
    }

    /// Adopts a configuration, unless this session knows a later one, or one of another cluster.
    pub fn adopt(&mut self, new: &KnownConfiguration) {
        if self.known.as_ref().is_none_or(|known| new.is_after(known)) {
            debug!(epoch = new.configuration.epoch, "the session adopted a configuration");
            self.forget_moved(&new.configuration);
            self.known = Some(new.clone());
            self.is_confirmed = true;
            self.version += 1;
            self.assign_roles();
        }
    }

    /// Forgets where a member has answered, if the new configuration gives it a different address. Without an
    /// earlier configuration, we compare with the seeds, provided that a reply has confirmed them.
    fn forget_moved(&mut self, configuration: &Configuration) {
        for (name, member) in configuration.members() {
            for entry in self.entries.iter_mut().filter(|entry| entry.last_sender == Some(name)) {
                let has_moved = match &self.known {
                    Some(last) => last
                        .configuration
                        .members()
                        .any(|(old, was)| old == name && was.address != member.address),
                    None => {
                        self.is_confirmed
                            && !member.address.is_empty()
                            && !entry.is_at(&member.address)
                    }
                };
                if has_moved {
                    entry.last_sender = None;
                }
            }
        }
    }

    /// Returns whether a reply shows that this directory is wrong or outdated.
    fn is_contradicted(&self, from: Contact, sender_info: SenderInfo) -> bool {
        let SenderInfo { name, epoch, issuer, entries } = sender_info;
        let is_read_replica = name.id == ReplicaId::READ_REPLICA;

        let Some(known) = &self.known else {
            let is_expected = if is_read_replica {
                self.is_read_replica(from)
            } else {
                self.name_of(from) == Some(name)
            };
            let listed = usize::from(self.listed_members.min(LAGS_MAX));
            return epoch > 0 || !is_expected || entries.is_some_and(|count| count != listed);
        };

        if !issuers_differ(known.issuer, issuer) {
            return epoch > known.configuration.epoch;
        }

        // A read replica can still have the data of a cluster that no longer exists.
        let timeline = |issuer: Option<Issuer>| issuer.map(|issuer| issuer.timeline);
        !is_read_replica || timeline(issuer) > timeline(known.issuer)
    }

    /// Assigns one contact to each member. We prefer an address at which the member has answered, because its
    /// advertised address can be unreachable from here, for example behind a NAT.
    fn assign_roles(&mut self) {
        let Some(KnownConfiguration { configuration, .. }) = self.known.clone() else { return };

        if let Some(relay) = self.relay {
            let address = self.address(relay);
            let new = || Entry {
                name: None,
                address,
                is_unresolved: false,
                role: Role::Spare,
                last_sender: None,
            };
            self.entries.resize_with(self.entries.len().max(configuration.entries.len()), new);
            for (id, entry) in (0..).map(ReplicaId).zip(&mut self.entries) {
                entry.role = configuration.name_of(id).map_or(Role::Spare, Role::Member);
            }
            return;
        }

        let before: Vec<_> = self.entries.iter().map(|entry| entry.role).collect();
        let read_replicas = self.listed.replicas..self.listed.replicas + self.read_replica_count;
        for (number, entry) in (0..).zip(&mut self.entries) {
            entry.role =
                if read_replicas.contains(&number) { Role::ReadReplica } else { Role::Spare };
        }

        let mut unheard = Vec::new();
        for (name, member) in configuration.members() {
            match self.entries.iter_mut().find(|entry| entry.last_sender == Some(name)) {
                Some(entry) => entry.role = Role::Member(name),
                None => unheard.push((name, &member.address)),
            }
        }

        // Match the members that have not answered by their advertised address, and add entries for the rest.
        unheard.retain(|(name, address)| {
            let mut free = self.entries.iter_mut().zip(&before);
            let found = free.find(|(entry, role)| {
                let is_kept = address.is_empty() && **role == Role::Member(*name);
                !matches!(entry.role, Role::Member(_)) && (is_kept || entry.is_at(address))
            });
            let Some((entry, _)) = found else { return true };
            entry.role = Role::Member(*name);
            false
        });
        for (name, address) in unheard {
            self.add(name, address, &before);
        }

        if !self.entries.iter().map(|entry| entry.role).eq(before) {
            self.version += 1;
            self.has_new_names = true;
        }
    }

    /// Adds an entry for a member, reusing a spare one if possible. An entry that was in use according to the
    /// roles in `before` is not reused yet, because requests in flight may refer to it.
    fn add(&mut self, name: MemberName, address: &str, before: &[Role]) {
        let entry = Entry {
            name: Some(address.into()),
            address: parse_ip_address(address),
            is_unresolved: false,
            role: Role::Member(name),
            last_sender: None,
        };

        let is_free = |contact: &Contact| {
            let was_spare = before.get(contact.index()) == Some(&Role::Spare);
            was_spare && !self.is_in_use(*contact) && !self.is_seed(*contact)
        };
        let free = self.all().find(is_free);
        match free {
            Some(contact) => self.entries[contact.index()] = entry,
            None => self.entries.push(entry),
        }
        self.reused.extend(free);
    }

    fn name_of(&self, contact: Contact) -> Option<MemberName> {
        match self.entry(contact).role {
            Role::Member(name) => Some(name),
            Role::ReadReplica => {
                let id = self.membership().replicas + contact.0 - self.listed.replicas;
                Some(MemberName { id: ReplicaId(id), generation: 0 })
            }
            Role::Spare => None,
        }
    }

    fn all(&self) -> impl Iterator<Item = Contact> + use<> {
        (0..).map(Contact).take(self.entries.len())
    }

    fn all_at(&self, address: SocketAddr) -> impl Iterator<Item = Contact> {
        let address = Some(canonical(address));
        self.all().filter(move |contact| self.address(*contact).map(canonical) == address)
    }

    fn entry(&self, contact: Contact) -> &Entry {
        &self.entries[contact.index()]
    }
}

impl Entry {
    fn is_at(&self, address: &str) -> bool {
        self.name.as_deref() == Some(address)
            || self.address.is_some() && self.address == parse_ip_address(address)
    }
}

/// Parses an IP address with a port. Returns `None` for a host name, which needs a lookup.
fn parse_ip_address(address: &str) -> Option<SocketAddr> {
    address.parse().ok()
}

/// Returns whether two replies are known to come from different clusters or timelines.
fn issuers_differ(a: Option<Issuer>, b: Option<Issuer>) -> bool {
    a.zip(b).is_some_and(|(a, b)| a != b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_configuration_never_replaces_a_later_one() {
        let mut directory = ReplicaDirectory::new(Membership::new(1), 1, &[]);
        let mut shared = None;

        for epoch in [1, 3, 2] {
            let configuration = Arc::new(Configuration {
                epoch,
                ..Configuration::founding(Membership::new(1), &[])
            });
            let known = KnownConfiguration { issuer: None, configuration };
            directory.adopt(&known);
            known.share(&mut shared);
        }

        assert_eq!(
            [directory.known, shared].map(|known| known.unwrap().configuration.epoch),
            [3, 3]
        );
    }
}
