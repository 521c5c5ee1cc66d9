//! The addresses that a session knows, and the replica behind each. `replicas.rs` measures and selects them.
//!
//! A session first assumes that its configuration lists the members in order. Each reply names its
//! sender and, after a change of the members, its epoch. Only if a reply contradicts the session, it asks the
//! sender for the group. So a cluster without changes costs no additional message.

use super::trust::Issuer;
use crate::{
    transport::canonical,
    wire::{Description, LAGS_MAX},
};
use chinwag_proto::{Group, MemberName, Membership, ReplicaId};
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// The number of an address in one session. Unlike the number of a replica, it stays when the group changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Contact(pub u16);

/// The members as a session has learnt them, for another session in the same process.
#[derive(Clone, Debug)]
pub struct KnownGroup {
    /// The cluster and the timeline, within which epochs can be compared.
    issuer: Option<Issuer>,
    group: Arc<Group>,
}

/// A member or a configured reader, as a session knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownReplica {
    /// The name. The numbers of readers follow those of the members.
    pub name: MemberName,
    /// The address in the configuration or in the group: `host:port`.
    pub address: String,
    /// Whether the replica is a reader.
    pub is_reader: bool,
}

/// The statements of a reply about its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct SenderInfo {
    /// The name of the sender. Every reader has the number [`ReplicaId::READER`].
    pub name: MemberName,
    pub epoch: u64,
    pub issuer: Option<Issuer>,
    /// The number of entries in the sender's group, as far as the reply shows it.
    pub entries: Option<usize>,
}

pub(super) struct ReplicaDirectory {
    /// The configured addresses in their order, and then those from groups. The latter are used again after
    /// their member has gone, so there are at most twice as many as a group can have members.
    entries: Vec<Entry>,
    /// The members according to the configuration.
    listed: Membership,
    /// The number of configured readers. Their contacts follow those of `listed`.
    readers: u16,
    listed_members: u16,
    known: Option<KnownGroup>,
    question: Option<Question>,
    /// Whether a reply has agreed with the numbers that this session gives to replicas.
    is_confirmed: bool,
    /// The number of changes of the roles, and of first addresses of new members.
    version: u64,
    has_new_names: bool,
    /// The contacts that have got another member's address since [`ReplicaDirectory::take_reused`].
    reused: Vec<Contact>,
    /// The member through which the session reaches all others, if it has no connections of its own. Each
    /// contact then has the number of its member, and the address of this one.
    relay: Option<Contact>,
}

struct Entry {
    name: Option<String>,
    address: Option<SocketAddr>,
    /// Whether the lookup of the name has failed, and no earlier one has succeeded.
    is_unresolved: bool,
    role: Role,
    /// The sender of the last reply from this address.
    heard: Option<MemberName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Member(MemberName),
    Reader,
    /// Gets no requests. A configured address can still lead to the group when all known members have gone.
    Spare,
}

/// A request for the group that has no reply yet.
struct Question {
    to: Contact,
    issuer: Option<Issuer>,
    repeat_at: Duration,
}

impl Contact {
    pub fn index(self) -> usize {
        self.0.into()
    }
}

impl KnownGroup {
    /// Returns the group record.
    pub fn record(&self) -> &Arc<Group> {
        &self.group
    }

    /// Returns whether this group follows `other` in the same cluster.
    fn is_after(&self, other: &Self) -> bool {
        !self.is_foreign_to(other) && self.group.is_after(&other.group)
    }

    fn is_foreign_to(&self, other: &Self) -> bool {
        self.issuer.zip(other.issuer).is_some_and(|(own, other)| own.secret != other.secret)
    }

    /// Stores this group in `shared`, unless that is a later one of the same cluster.
    pub fn share(&self, shared: &mut Option<Self>) {
        if shared.as_ref().is_none_or(|other| self.is_after(other) || self.is_foreign_to(other)) {
            *shared = Some(self.clone());
        }
    }
}

impl ReplicaDirectory {
    /// `addresses` has those of the `listed` members, and then those of the readers.
    pub fn new(listed: Membership, listed_members: u16, addresses: &[Option<SocketAddr>]) -> Self {
        let count = u16::try_from(addresses.len()).unwrap_or(u16::MAX).max(listed.replicas);
        let entry = |id: ReplicaId| {
            let role = if listed.is_member(id) {
                Role::Member(MemberName { id, generation: 0 })
            } else if listed.has_entry(id) {
                Role::Spare
            } else {
                Role::Reader
            };
            let address = addresses.get(id.index()).copied().flatten();
            Entry { name: None, address, is_unresolved: false, role, heard: None }
        };
        Self {
            entries: (0..count).map(ReplicaId).map(entry).collect(),
            listed,
            readers: count - listed.replicas,
            listed_members,
            known: None,
            question: None,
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

    /// Returns the members and the readers.
    pub fn in_use(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact))
    }

    pub fn members(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_member(*contact))
    }

    /// Returns the contacts that can lead to the group: those in use, and those of the configuration.
    pub fn leads(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_in_use(*contact) || self.is_configured(*contact))
    }

    pub fn is_in_use(&self, contact: Contact) -> bool {
        self.entry(contact).role != Role::Spare
    }

    pub fn is_member(&self, contact: Contact) -> bool {
        matches!(self.entry(contact).role, Role::Member(_))
    }

    pub fn is_reader(&self, contact: Contact) -> bool {
        self.entry(contact).role == Role::Reader
    }

    /// Returns whether a contact is a member, unless it has last answered as a reader because it still joins.
    pub fn takes_updates(&self, contact: Contact) -> bool {
        let heard = self.entry(contact).heard;
        self.is_member(contact) && heard.is_none_or(|name| name.id != ReplicaId::READER)
    }

    pub fn is_configured(&self, contact: Contact) -> bool {
        contact.0 < self.listed.replicas + self.readers
    }

    /// Returns the members and the readers of the configuration.
    pub fn configured(&self) -> impl Iterator<Item = Contact> {
        self.all().filter(|contact| self.is_configured(*contact))
    }

    pub fn is_heard(&self, contact: Contact) -> bool {
        self.entry(contact).heard.is_some()
    }

    pub fn id_of(&self, contact: Contact) -> Option<ReplicaId> {
        self.name_of(contact).map(|name| name.id)
    }

    pub fn contact_of(&self, id: ReplicaId) -> Option<Contact> {
        self.all().find(|contact| self.id_of(*contact) == Some(id))
    }

    /// Returns the members, as far as they are known.
    pub fn membership(&self) -> Membership {
        self.known.as_ref().map_or(self.listed, |known| known.group.membership())
    }

    /// Returns how many numbers the replicas use: the entries of members, and after them the readers.
    pub fn number_count(&self) -> u16 {
        self.membership().replicas + self.readers
    }

    /// Returns the members and the readers in the order of their numbers.
    pub fn list(&self) -> Vec<KnownReplica> {
        let describe = |contact| {
            let Entry { name, address, .. } = self.entry(contact);
            let address = name.clone().or(address.map(|at| at.to_string())).unwrap_or_default();
            let is_reader = self.is_reader(contact);
            Some(KnownReplica { name: self.name_of(contact)?, address, is_reader })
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

    pub fn contact_at(&self, address: SocketAddr) -> Option<Contact> {
        self.relay.or_else(|| self.all_at(address).max_by_key(|contact| self.is_in_use(*contact)))
    }

    /// Returns the contact from which a reply has come. Without a known address, the name of a member
    /// decides.
    pub fn sender(&self, name: MemberName, from: Option<SocketAddr>) -> Option<Contact> {
        let named = self.all().find(|contact| self.name_of(*contact) == Some(name));
        let Some(from) = from else { return named };
        let there = named.filter(|named| self.all_at(from).any(|contact| contact == *named));
        there.or_else(|| self.contact_at(from)).or(named)
    }

    /// Returns the name of a contact whose lookup has failed.
    pub fn unresolved(&self, contact: Contact) -> Option<&String> {
        let entry = self.entry(contact);
        if entry.is_unresolved { entry.name.as_ref() } else { None }
    }

    /// Returns whether the first lookup of a name from the group is in progress.
    pub fn awaits_address(&self, contact: Contact) -> bool {
        let entry = self.entry(contact);
        !self.is_configured(contact) && entry.address.is_none() && !entry.is_unresolved
    }

    /// Returns the names from the group that need lookups, if they have changed since the last call.
    pub fn take_names(&mut self) -> Option<Vec<(Contact, String)>> {
        let name = |contact| Some((contact, self.entry(contact).name.clone()?));
        let names = self.has_new_names.then(|| {
            let learnt = self.members().filter(|contact| !self.is_configured(*contact));
            learnt.filter_map(name).filter(|(_, name)| literal(name).is_none()).collect()
        });
        self.has_new_names = false;
        names
    }

    /// Records the result of a lookup. Returns whether the requests to this contact must be sent again. After
    /// a failure, an old address is kept, because it may still be right.
    pub fn on_lookup(&mut self, contact: Contact, name: String, found: Option<SocketAddr>) -> bool {
        let is_configured = self.is_configured(contact);
        let is_current = |entry: &&mut Entry| is_configured || entry.name.as_ref() == Some(&name);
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
        entry.heard = None;
        self.assign_roles();
        let is_new_member = !is_configured && before.is_none();
        self.version += u64::from(is_new_member);
        !is_new_member
    }

    // ---- the group ----

    pub fn known_group(&self) -> Option<&KnownGroup> {
        self.known.as_ref()
    }

    /// Returns whether a reply has shown that the members are others than this session thinks.
    pub fn is_outdated(&self) -> bool {
        self.question.is_some()
    }

    /// Returns whether the numbers that this session gives to replicas were never those of the cluster.
    pub fn is_misnumbered(&self) -> bool {
        self.is_outdated() && !self.is_confirmed
    }

    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Handles a reply. Returns whether to ask its sender for the group. No reply does so again for
    /// `patience`.
    pub fn on_reply(
        &mut self,
        now: Duration,
        from: Contact,
        sighting: SenderInfo,
        patience: Duration,
    ) -> bool {
        let is_new = self.entries[from.index()].heard.replace(sighting.name) != Some(sighting.name);
        if !self.is_contradicted(from, sighting) {
            self.is_confirmed |= !self.is_outdated();
            if is_new {
                self.assign_roles();
            }
            return false;
        }
        let must_ask = self.question.as_ref().is_none_or(|open| open.repeat_at <= now);
        if must_ask {
            let issuer = sighting.issuer;
            self.question = Some(Question { to: from, issuer, repeat_at: now + patience });
        }
        must_ask
    }

    /// Handles the reply to a request for the group. Others are ignored, because they name no cluster.
    pub fn on_description(&mut self, from: Option<SocketAddr>, description: Description) {
        let Some(Question { to, issuer, .. }) = self.question else { return };
        let is_asked = from.is_none_or(|from| self.all_at(from).any(|contact| contact == to));
        if !is_asked || issuer.is_some_and(|issuer| issuer.timeline != description.group.timeline())
        {
            return;
        }
        self.question = None;
        let new = KnownGroup { issuer, group: Arc::new(description.group) };
        if self.known.as_ref().is_some_and(|known| differ(known.issuer, issuer)) {
            // The names begin again in each timeline.
            let sender = self.entry(to).heard;
            for entry in &mut self.entries {
                entry.heard = None;
            }
            self.entries[to.index()].heard = sender;
            self.known = None;
        }
        self.adopt(&new);
    }

    /// Takes over a group, unless this session knows a later one, or one of another cluster.
    pub fn adopt(&mut self, new: &KnownGroup) {
        if self.known.as_ref().is_none_or(|known| new.is_after(known)) {
            self.forget_moved(&new.group);
            self.known = Some(new.clone());
            self.is_confirmed = true;
            self.version += 1;
            self.assign_roles();
        }
    }

    /// Forgets where a member has answered if it has another address in this group than it had before. The
    /// addresses of the configuration count once a reply has agreed with them.
    fn forget_moved(&mut self, group: &Group) {
        for (name, member) in group.members() {
            for entry in self.entries.iter_mut().filter(|entry| entry.heard == Some(name)) {
                let has_moved = match &self.known {
                    Some(last) => last
                        .group
                        .members()
                        .any(|(old, was)| old == name && was.address != member.address),
                    None => {
                        self.is_confirmed
                            && !member.address.is_empty()
                            && !entry.is_at(&member.address)
                    }
                };
                if has_moved {
                    entry.heard = None;
                }
            }
        }
    }

    fn is_contradicted(&self, from: Contact, sighting: SenderInfo) -> bool {
        let SenderInfo { name, epoch, issuer, entries } = sighting;
        let is_reader = name.id == ReplicaId::READER;
        let Some(known) = &self.known else {
            let is_expected =
                if is_reader { self.is_reader(from) } else { self.name_of(from) == Some(name) };
            let listed = usize::from(self.listed_members.min(LAGS_MAX));
            return epoch > 0 || !is_expected || entries.is_some_and(|count| count != listed);
        };
        if !differ(known.issuer, issuer) {
            return epoch > known.group.epoch;
        }
        // A reader can still have the data of a cluster that no longer exists.
        let timeline = |issuer: Option<Issuer>| issuer.map(|issuer| issuer.timeline);
        !is_reader || timeline(issuer) > timeline(known.issuer)
    }

    /// Gives each member one contact. An address at which the member has answered comes first, because the
    /// address in the group can be unreachable from here, for example behind a NAT.
    fn assign_roles(&mut self) {
        let Some(KnownGroup { group, .. }) = self.known.clone() else { return };
        if let Some(relay) = self.relay {
            let address = self.address(relay);
            let new = || Entry {
                name: None,
                address,
                is_unresolved: false,
                role: Role::Spare,
                heard: None,
            };
            self.entries.resize_with(self.entries.len().max(group.entries.len()), new);
            for (id, entry) in (0..).map(ReplicaId).zip(&mut self.entries) {
                entry.role = group.name_of(id).map_or(Role::Spare, Role::Member);
            }
            return;
        }

        let before: Vec<_> = self.entries.iter().map(|entry| entry.role).collect();
        for (number, entry) in (0..).zip(&mut self.entries) {
            let is_reader =
                (self.listed.replicas..self.listed.replicas + self.readers).contains(&number);
            entry.role = if is_reader { Role::Reader } else { Role::Spare };
        }
        let mut unheard = Vec::new();
        for (name, member) in group.members() {
            match self.entries.iter_mut().find(|entry| entry.heard == Some(name)) {
                Some(entry) => entry.role = Role::Member(name),
                None => unheard.push((name, &member.address)),
            }
        }
        unheard.retain(|(name, address)| {
            let mut free = self.entries.iter_mut().zip(&before);
            let found = free.find(|(entry, role)| {
                let is_kept = address.is_empty() && **role == Role::Member(*name);
                !matches!(entry.role, Role::Member(_)) && (is_kept || entry.is_at(address))
            });
            found.map(|(entry, _)| entry.role = Role::Member(*name)).is_none()
        });
        for (name, address) in unheard {
            self.add(name, address, &before);
        }
        if !self.entries.iter().map(|entry| entry.role).eq(before) {
            self.version += 1;
            self.has_new_names = true;
        }
    }

    /// Adds the address of a member. A contact that was in use `before` is kept, because requests refer to
    /// it.
    fn add(&mut self, name: MemberName, address: &str, before: &[Role]) {
        let entry = Entry {
            name: Some(address.into()),
            address: literal(address),
            is_unresolved: false,
            role: Role::Member(name),
            heard: None,
        };
        let is_free = |contact: &Contact| {
            let was_spare = before.get(contact.index()) == Some(&Role::Spare);
            was_spare && !self.is_in_use(*contact) && !self.is_configured(*contact)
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
            Role::Reader => {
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
            || self.address.is_some() && self.address == literal(address)
    }
}

fn literal(address: &str) -> Option<SocketAddr> {
    address.parse().ok()
}

/// Returns whether two replies are known to come from different clusters or timelines.
fn differ(a: Option<Issuer>, b: Option<Issuer>) -> bool {
    a.zip(b).is_some_and(|(a, b)| a != b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_group_never_replaces_a_later_one() {
        let mut directory = ReplicaDirectory::new(Membership::of(1), 1, &[]);
        let mut shared = None;

        for epoch in [1, 3, 2] {
            let group = Arc::new(Group { epoch, ..Group::founding(Membership::of(1), &[]) });
            let known = KnownGroup { issuer: None, group };
            directory.adopt(&known);
            known.share(&mut shared);
        }

        assert_eq!([directory.known, shared].map(|known| known.unwrap().group.epoch), [3, 3]);
    }
}
