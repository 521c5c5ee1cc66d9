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

/// The host name of a member, which the caller of a session must resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName {
    /// The number that the caller passes back to [`Session::handle_lookup`](super::Session::handle_lookup),
    /// together with the result.
    pub number: u16,
    /// The member's `host:port`, from the cluster configuration.
    pub name: String,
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
    /// The latest configuration that the session has learnt.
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

/// The kind of replica that the session expects at an address.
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
    /// The cluster and the timeline of the reply that has caused this request.
    issuer: Option<Issuer>,
    retry_at: Duration,
}

impl Contact {
    /// Returns the position of this contact in a list with one element for each contact.
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl KnownConfiguration {
    /// Returns the cluster configuration.
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Stores this configuration in `shared`, unless `shared` is at least as recent and from the same
    /// cluster.
    pub fn share(&self, shared: &mut Option<Self>) {
        let should_replace = match shared {
            Some(other) => self.is_after(other) || self.is_foreign_to(other),
            None => true,
        };
        if should_replace {
            *shared = Some(self.clone());
        }
    }

    /// Returns whether this configuration follows `other` in the same cluster.
    fn is_after(&self, other: &Self) -> bool {
        !self.is_foreign_to(other) && self.configuration.is_after(&other.configuration)
    }

    /// Returns whether the two configurations are known to come from different clusters.
    fn is_foreign_to(&self, other: &Self) -> bool {
        match (self.issuer, other.issuer) {
            (Some(own), Some(other)) => own.secret != other.secret,
            _ => false,
        }
    }
}

impl ReplicaDirectory {
    /// Creates a directory from the seed `addresses`: first those of the `listed` members, then those of read
    /// replicas.
    pub fn new(listed: Membership, listed_members: u16, addresses: &[Option<SocketAddr>]) -> Self {
        let count = u16::try_from(addresses.len()).unwrap_or(u16::MAX).max(listed.replicas);

        let mut entries = Vec::with_capacity(count.into());
        for id in (0..count).map(ReplicaId) {
            let role = if listed.is_member(id) {
                Role::Member(MemberName { id, generation: 0 })
            } else if listed.has_entry(id) {
                Role::Spare
            } else {
                Role::ReadReplica
            };
            let address = addresses.get(id.index()).copied().flatten();
            entries.push(Entry::new(role, address));
        }

        Self {
            entries,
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

    /// Returns the number of contacts, including the spare ones. It never decreases.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the members and the read replicas.
    pub fn in_use(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact))
    }

    /// Returns the members, including those that are still joining.
    pub fn members(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_member(*contact))
    }

    /// Returns the contacts to ask when looking for a newer configuration: those in use, and all seeds.
    pub fn discovery_contacts(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact) || self.is_seed(*contact))
    }

    /// Returns whether a contact is a current member or a read replica.
    pub fn is_in_use(&self, contact: Contact) -> bool {
        self.entry(contact).role != Role::Spare
    }

    /// Returns whether a contact is a current member, even one that is still joining.
    pub fn is_member(&self, contact: Contact) -> bool {
        matches!(self.entry(contact).role, Role::Member(_))
    }

    /// Returns whether a contact is one of the read replicas in the config file.
    pub fn is_read_replica(&self, contact: Contact) -> bool {
        self.entry(contact).role == Role::ReadReplica
    }

    /// Returns whether a contact is a member that has finished joining. A joining member still answers as a
    /// read replica.
    pub fn takes_updates(&self, contact: Contact) -> bool {
        let last_sender = self.entry(contact).last_sender;
        let is_joining = last_sender.is_some_and(|name| name.id == ReplicaId::READ_REPLICA);
        self.is_member(contact) && !is_joining
    }

    /// Returns whether a contact comes from the config file.
    pub fn is_seed(&self, contact: Contact) -> bool {
        contact.0 < self.listed.replicas + self.read_replica_count
    }

    /// Returns the contacts that come from the config file.
    pub fn seeds(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_seed(*contact))
    }

    /// Returns whether a reply has shown who is behind the present address of a contact.
    pub fn has_answered(&self, contact: Contact) -> bool {
        self.entry(contact).last_sender.is_some()
    }

    /// Returns the id of the replica behind a contact, or `None` for a spare one.
    pub fn id_of(&self, contact: Contact) -> Option<ReplicaId> {
        self.name_of(contact).map(|name| name.id)
    }

    /// Returns the contact of the replica with this id, if the session knows such a replica.
    pub fn contact_of(&self, id: ReplicaId) -> Option<Contact> {
        self.all().find(|contact| self.id_of(*contact) == Some(id))
    }

    /// Returns the members, as far as they are known.
    pub fn membership(&self) -> Membership {
        match &self.known {
            Some(known) => known.configuration.membership(),
            None => self.listed,
        }
    }

    /// Returns the number of replica ids: one for each slot for a member, followed by one for each read
    /// replica.
    pub fn replica_id_count(&self) -> u16 {
        self.membership().replicas + self.read_replica_count
    }

    /// Returns the members and the read replicas in the order of their ids.
    pub fn list(&self) -> Vec<KnownReplica> {
        let mut replicas = Vec::new();
        for contact in self.all() {
            let Some(name) = self.name_of(contact) else { continue };

            let entry = self.entry(contact);
            let address = match (&entry.name, entry.address) {
                (Some(host_name), _) => host_name.clone(),
                (None, Some(address)) => address.to_string(),
                (None, None) => String::new(),
            };
            let is_read_replica = self.is_read_replica(contact);
            replicas.push(KnownReplica { name, address, is_read_replica });
        }

        replicas.sort_by_key(|replica| replica.name);
        replicas
    }

    /// Returns a number that rises whenever requests may need other receivers.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the contacts that were given to another member since the last call. Their measurements no
    /// longer apply.
    pub fn take_reused(&mut self) -> Vec<Contact> {
        std::mem::take(&mut self.reused)
    }

    // ---- addresses ----

    /// Makes this member the relay for all messages of the session.
    pub fn set_relay(&mut self, member: ReplicaId) {
        self.relay = Some(Contact(member.0));
    }

    /// Returns the member that relays all messages, if the session is bound to one.
    pub fn relay(&self) -> Option<Contact> {
        self.relay
    }

    /// Returns the address of a contact, or `None` while its host name is not resolved.
    pub fn address(&self, contact: Contact) -> Option<SocketAddr> {
        self.entry(contact).address
    }

    /// Returns the contact at this address, preferring one that is in use. If the session has a relay,
    /// returns the relay for every address.
    pub fn contact_at(&self, address: SocketAddr) -> Option<Contact> {
        if let Some(relay) = self.relay {
            return Some(relay);
        }

        self.all()
            .filter(|contact| self.has_address(*contact, address))
            .max_by_key(|contact| self.is_in_use(*contact))
    }

    /// Returns the contact that has sent a reply. The source address decides if we know it, and otherwise the
    /// sender's name does.
    pub fn sender(&self, name: MemberName, from: Option<SocketAddr>) -> Option<Contact> {
        let named = self.all().find(|contact| self.name_of(*contact) == Some(name));
        let Some(from) = from else { return named };

        // Several contacts can have the same address, and only the name tells them apart.
        if named.is_some_and(|named| self.has_address(named, from)) {
            return named;
        }

        self.contact_at(from).or(named)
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
    pub fn take_host_names(&mut self) -> Option<Vec<HostName>> {
        if !std::mem::take(&mut self.has_new_names) {
            return None;
        }

        let mut names = Vec::new();
        for contact in self.members() {
            // The caller knows the names of the seeds from the config file.
            if self.is_seed(contact) {
                continue;
            }
            if let Some(name) = &self.entry(contact).name
                && parse_ip_address(name).is_none()
            {
                names.push(HostName { number: contact.0, name: name.clone() });
            }
        }
        Some(names)
    }

    /// Records the result of a lookup. Returns whether the requests to this contact must be sent again. After
    /// a failure, an old address is kept, because it may still be right.
    pub fn on_lookup(&mut self, contact: Contact, name: String, found: Option<SocketAddr>) -> bool {
        let is_seed = self.is_seed(contact);
        let Some(entry) = self.entries.get_mut(contact.index()) else { return false };

        // A learnt entry can have been reused for another member while the lookup was running.
        if !is_seed && entry.name.as_ref() != Some(&name) {
            return false;
        }

        let before = entry.address;
        entry.name = Some(name);
        entry.address = found.or(before);
        entry.is_unresolved = entry.address.is_none();
        if entry.address == before {
            return false;
        }

        debug!(host = ?entry.name, address = ?found, "resolved a new address for a replica");
        // Another replica may be behind the new address.
        entry.last_sender = None;
        self.assign_roles();

        // A new member can be asked only now. This counts as a change of the members, so that an open
        // catch-up gives it time to answer.
        let is_new_member = !is_seed && before.is_none();
        if is_new_member {
            self.version += 1;
            return false;
        }

        true
    }

    // ---- the configuration ----

    /// Returns the latest configuration that the session has learnt, or `None` while it relies on the seeds.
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

    /// Returns whether a reply or a configuration has confirmed the replica ids that the session assumes.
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
        let entry = &mut self.entries[from.index()];
        let has_new_sender = entry.last_sender != Some(sender_info.name);
        entry.last_sender = Some(sender_info.name);

        if !self.is_contradicted(from, sender_info) {
            // One matching reply confirms nothing while another one has contradicted us.
            if !self.is_outdated() {
                self.is_confirmed = true;
            }
            // A member is best reached where it has answered, so its role may move to this contact.
            if has_new_sender {
                self.assign_roles();
            }
            return false;
        }

        if self.pending_request.as_ref().is_some_and(|request| now < request.retry_at) {
            return false;
        }

        self.pending_request = Some(ConfigurationRequest {
            to: from,
            issuer: sender_info.issuer,
            retry_at: now + timeout,
        });
        true
    }

    /// Handles the reply to our request for the configuration. Ignores unsolicited descriptions, because we
    /// cannot tell which cluster they come from.
    pub fn on_description(&mut self, from: Option<SocketAddr>, description: Description) {
        let Some(ConfigurationRequest { to, issuer, .. }) = self.pending_request else { return };
        if from.is_some_and(|from| !self.has_address(to, from)) {
            return;
        }

        // We store the configuration with the issuer of the reply that made us ask, so both must belong to
        // the same timeline.
        let configuration = description.configuration;
        if issuer.is_some_and(|issuer| issuer.timeline != configuration.timeline()) {
            return;
        }

        self.pending_request = None;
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

        self.adopt(&KnownConfiguration { issuer, configuration: Arc::new(configuration) });
    }

    /// Adopts a configuration if this session knows none yet, or an earlier one of the same cluster.
    pub fn adopt(&mut self, new: &KnownConfiguration) {
        if self.known.as_ref().is_some_and(|known| !new.is_after(known)) {
            return;
        }

        debug!(epoch = new.configuration.epoch, "the session adopted a configuration");
        self.forget_moved(&new.configuration);
        self.known = Some(new.clone());
        self.is_confirmed = true;
        self.version += 1;
        self.assign_roles();
    }

    /// Forgets where a member has answered, if the new configuration gives it a different address. Without an
    /// earlier configuration, we compare with the seeds, provided that a reply has confirmed them.
    fn forget_moved(&mut self, configuration: &Configuration) {
        for (name, member) in configuration.members() {
            for entry in &mut self.entries {
                if entry.last_sender != Some(name) {
                    continue;
                }

                let has_moved = match &self.known {
                    Some(known) => {
                        let mut before = known.configuration.members();
                        before.any(|(old_name, old)| {
                            old_name == name && old.address != member.address
                        })
                    }
                    None => {
                        let can_compare = self.is_confirmed && !member.address.is_empty();
                        can_compare && !entry.is_at(&member.address)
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
        let Some(known) = &self.known else { return self.contradicts_seeds(from, sender_info) };

        match (known.issuer, sender_info.issuer) {
            // Epochs cannot be compared across clusters or timelines.
            (Some(own), Some(other)) if own != other => {
                // A read replica can still have the data of a cluster that no longer exists, so it counts
                // only if its timeline is later than ours.
                let is_read_replica = sender_info.name.id == ReplicaId::READ_REPLICA;
                !is_read_replica || other.timeline > own.timeline
            }
            _ => sender_info.epoch > known.configuration.epoch,
        }
    }

    /// Returns whether a reply shows that the seeds are not the current members in the order of their ids.
    fn contradicts_seeds(&self, from: Contact, sender_info: SenderInfo) -> bool {
        let SenderInfo { name, epoch, entries, .. } = sender_info;

        let was_reconfigured = epoch > 0;
        let is_expected_sender = if name.id == ReplicaId::READ_REPLICA {
            self.is_read_replica(from)
        } else {
            self.name_of(from) == Some(name)
        };

        // A status reveals at most `LAGS_MAX` slots, even in a larger cluster.
        let expected_count = usize::from(self.listed_members.min(LAGS_MAX));
        let has_other_size = entries.is_some_and(|count| count != expected_count);

        was_reconfigured || !is_expected_sender || has_other_size
    }

    /// Assigns one contact to each member. We prefer an address at which the member has answered, because its
    /// advertised address can be unreachable from here, for example behind a NAT.
    fn assign_roles(&mut self) {
        let Some(KnownConfiguration { configuration, .. }) = self.known.clone() else { return };

        if let Some(relay) = self.relay {
            self.assign_relayed_roles(relay, &configuration);
            return;
        }

        let before: Vec<_> = self.entries.iter().map(|entry| entry.role).collect();
        let read_replicas = self.listed.replicas..self.listed.replicas + self.read_replica_count;
        for (number, entry) in (0..).zip(&mut self.entries) {
            entry.role =
                if read_replicas.contains(&number) { Role::ReadReplica } else { Role::Spare };
        }

        // Each of the following steps handles all members before the next one begins, so that no member takes
        // an entry to which another one has a better claim.
        let mut unheard = Vec::new();
        for (name, member) in configuration.members() {
            match self.entries.iter_mut().find(|entry| entry.last_sender == Some(name)) {
                Some(entry) => entry.role = Role::Member(name),
                None => unheard.push((name, &member.address)),
            }
        }

        let mut without_entry = Vec::new();
        for (name, address) in unheard {
            match self.find_advertised(name, address, &before) {
                Some(contact) => self.entries[contact.index()].role = Role::Member(name),
                None => without_entry.push((name, address)),
            }
        }

        for (name, address) in without_entry {
            self.add(name, address, &before);
        }
        debug_assert_eq!(
            self.members().count(),
            configuration.members().count(),
            "each member has exactly one contact"
        );

        let have_roles_changed = !self.entries.iter().map(|entry| entry.role).eq(before);
        if have_roles_changed {
            self.version += 1;
            self.has_new_names = true;
        }
    }

    /// Assigns the roles in a session with a relay, where the index of each contact is its replica id.
    fn assign_relayed_roles(&mut self, relay: Contact, configuration: &Configuration) {
        let address = self.address(relay);
        while self.entries.len() < configuration.entries.len() {
            self.entries.push(Entry::new(Role::Spare, address));
        }

        for (id, entry) in (0..).map(ReplicaId).zip(&mut self.entries) {
            entry.role = match configuration.name_of(id) {
                Some(name) => Role::Member(name),
                None => Role::Spare,
            };
        }
    }

    /// Returns a contact at a member's advertised address that no other member has taken. A member that
    /// advertises no address keeps the contact that it had according to the roles in `before`.
    fn find_advertised(&self, name: MemberName, address: &str, before: &[Role]) -> Option<Contact> {
        assert_eq!(
            before.len(),
            self.entries.len(),
            "entries are added only after all were matched"
        );

        for contact in self.all() {
            if self.is_member(contact) {
                continue;
            }

            let is_kept = address.is_empty() && before[contact.index()] == Role::Member(name);
            if is_kept || self.entry(contact).is_at(address) {
                return Some(contact);
            }
        }
        None
    }

    /// Adds an entry for a member, reusing a spare one if possible. An entry that was in use according to the
    /// roles in `before` is not reused yet, because requests in flight may refer to it.
    fn add(&mut self, name: MemberName, address: &str, before: &[Role]) {
        let entry = Entry {
            name: Some(address.into()),
            ..Entry::new(Role::Member(name), parse_ip_address(address))
        };

        for contact in self.all() {
            let was_spare = before.get(contact.index()) == Some(&Role::Spare);
            if was_spare && !self.is_in_use(contact) && !self.is_seed(contact) {
                self.entries[contact.index()] = entry;
                self.reused.push(contact);
                return;
            }
        }
        self.entries.push(entry);
    }

    /// Returns the name of the replica behind a contact, or `None` for a spare one.
    fn name_of(&self, contact: Contact) -> Option<MemberName> {
        match self.entry(contact).role {
            Role::Member(name) => Some(name),
            Role::ReadReplica => {
                // The ids of read replicas follow those of the members, in the order of the config file.
                let id = self.membership().replicas + contact.0 - self.listed.replicas;
                Some(MemberName { id: ReplicaId(id), generation: 0 })
            }
            Role::Spare => None,
        }
    }

    fn all(&self) -> impl Iterator<Item = Contact> + use<> {
        (0..).map(Contact).take(self.entries.len())
    }

    /// Returns whether a contact has this address, in either its IPv4 or its IPv6 form.
    fn has_address(&self, contact: Contact, address: SocketAddr) -> bool {
        self.address(contact).map(canonical) == Some(canonical(address))
    }

    fn entry(&self, contact: Contact) -> &Entry {
        &self.entries[contact.index()]
    }
}

impl Entry {
    fn new(role: Role, address: Option<SocketAddr>) -> Self {
        Self { name: None, address, is_unresolved: false, role, last_sender: None }
    }

    /// Returns whether an advertised `host:port` is the host name or the IP address of this entry.
    fn is_at(&self, advertised: &str) -> bool {
        if self.name.as_deref() == Some(advertised) {
            return true;
        }
        self.address.is_some() && self.address == parse_ip_address(advertised)
    }
}

/// Parses an IP address with a port. Returns `None` for a host name, which needs a lookup.
fn parse_ip_address(address: &str) -> Option<SocketAddr> {
    address.parse().ok()
}

/// Returns whether two replies are known to come from different clusters or timelines.
fn issuers_differ(a: Option<Issuer>, b: Option<Issuer>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => a != b,
        _ => false,
    }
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
