//! Turns replica ids into the member names that operators see.
//!
//! A replica id is an *entry* of the vector timestamps, and a new member can reuse the entry of a removed
//! one. A name therefore also includes the *generation*, which counts the earlier owners of the entry.

use chinwag_proto::{
    causal::ReplicaId,
    membership::{Configuration, MEMBERS_MAX, MemberName},
};
use std::fmt;

/// The name of the current or most recent owner of each entry. By default, all generations are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Names {
    generations: [u32; MEMBERS_MAX as usize],
}

impl Names {
    /// Returns the names in a configuration.
    pub fn from_configuration(configuration: &Configuration) -> Self {
        configuration
            .entries_by_id()
            .map(|(id, member)| MemberName { id, generation: member.generation })
            .collect()
    }

    /// Returns the name for an entry.
    pub fn get(&self, id: ReplicaId) -> MemberName {
        MemberName { id, generation: self.generations.get(id.index()).copied().unwrap_or(0) }
    }

    /// Returns a text such as `rm0, rm1.2`.
    pub fn list(&self, ids: &[ReplicaId]) -> String {
        ids.iter().map(|id| self.get(*id).to_string()).collect::<Vec<_>>().join(", ")
    }
}

impl FromIterator<MemberName> for Names {
    fn from_iter<I: IntoIterator<Item = MemberName>>(all: I) -> Self {
        let mut names = Self::default();
        for name in all.into_iter().filter(|name| name.id.0 < MEMBERS_MAX) {
            names.generations[name.id.index()] = name.generation;
        }
        names
    }
}

/// The name with which a replica begins its log lines: that of a member, or "read replica".
#[derive(Clone, Copy)]
pub struct LogName(pub MemberName);

impl fmt::Debug for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.id {
            ReplicaId::READ_REPLICA => f.write_str("read replica"),
            _ => write!(f, "{}", self.0),
        }
    }
}
