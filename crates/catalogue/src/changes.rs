//! The changes of the group in a model, and the bounds of their search. `node/changes.rs` and
//! `node/absences.rs` carry them out.
//!
//! The numbers here are those of nodes: the founding members, a reader, and then the new replicas. The entry
//! of a new replica in timestamps depends on the run.

use std::fmt;

/// One change of the members, or a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupChange {
    /// The next new replica becomes a member.
    Join,
    /// This founding member leaves.
    Leave(u16),
    /// This founding member is removed as lost, although it runs until it hears of that.
    Expel(u16),
    /// This founding member stops forever at any moment, and is removed as lost.
    Lose(u16),
    /// The directory of this founding member is restored. The others run until they hear of that.
    Restore(u16),
    /// The members get a group record with a newer cut.
    Renew,
    /// The members get a group record that begins the next period.
    EndPeriod,
}

/// The request for a change. After the last fault, it is repeated until it is carried out.
///
/// A member submits its renewals one after the other, and repeats them only until it has any group record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The change.
    pub change: GroupChange,
    /// The member that gets the request before the faults end.
    pub at: u16,
    /// The number of other changes for which the request waits.
    pub after: u64,
}

/// The changes of a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The requests. Without any, the members never change.
    pub requests: &'static [ChangeRequest],
    /// The only senders and receivers of regular gossip and of replies to polls, until the faults end.
    pub early_gossip: Option<&'static [(u16, u16)]>,
    /// Whether the messages of the vote arrive at once. This keeps models with several changes small.
    pub prompt_votes: bool,
    /// Whether a removed replica can hear of its removal, and end, before the faults end.
    pub early_end: bool,
    /// The replicas that can trim their logs at any moment before the faults end.
    pub trims: &'static [u16],
    /// The members that can ask once for a copy that they do not need, each with a source.
    pub repairs: &'static [(u16, u16)],
}

impl GroupChange {
    /// Returns the request for this change at a member.
    pub const fn at(self, member: u16) -> ChangeRequest {
        ChangeRequest { change: self, at: member, after: 0 }
    }

    /// Returns the single member that the change removes.
    pub fn removed(self) -> Option<u16> {
        match self {
            Self::Join | Self::Restore(_) | Self::Renew | Self::EndPeriod => None,
            Self::Leave(member) | Self::Expel(member) | Self::Lose(member) => Some(member),
        }
    }

    /// Returns whether the change keeps the members.
    pub fn is_renewal(self) -> bool {
        matches!(self, Self::Renew | Self::EndPeriod)
    }
}

impl ChangeRequest {
    /// Lets the request wait for this number of other changes.
    pub const fn after(self, changes: u64) -> Self {
        Self { after: changes, ..self }
    }
}

impl Changes {
    /// The members never change.
    pub const NONE: Self = Self::of(&[]);

    /// Returns these changes without further bounds.
    pub const fn of(requests: &'static [ChangeRequest]) -> Self {
        Self {
            requests,
            early_gossip: None,
            prompt_votes: false,
            early_end: false,
            trims: &[],
            repairs: &[],
        }
    }

    /// Sets [`Changes::early_gossip`].
    pub const fn with_gossip(self, links: &'static [(u16, u16)]) -> Self {
        Self { early_gossip: Some(links), ..self }
    }

    /// Sets [`Changes::prompt_votes`].
    pub const fn with_prompt_votes(self) -> Self {
        Self { prompt_votes: true, ..self }
    }

    /// Sets [`Changes::early_end`].
    pub const fn with_early_end(self) -> Self {
        Self { early_end: true, ..self }
    }

    /// Sets [`Changes::trims`].
    pub const fn with_trims(self, replicas: &'static [u16]) -> Self {
        Self { trims: replicas, ..self }
    }

    /// Sets [`Changes::repairs`].
    pub const fn with_repairs(self, repairs: &'static [(u16, u16)]) -> Self {
        Self { repairs, ..self }
    }

    /// Returns these changes with further requests, whose memory is never freed.
    pub fn and(self, requests: &[ChangeRequest]) -> Self {
        Self { requests: [self.requests, requests].concat().leak(), ..self }
    }

    /// Returns whether a node can install a copy as a member.
    pub fn may_copy(&self, node: u16) -> bool {
        self.trims.iter().any(|trimmer| *trimmer != node)
            || self.repairs.iter().any(|(member, _)| *member == node)
    }

    /// Returns whether the cluster never gets a group record.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns whether one of the changes is this one.
    pub fn contains(&self, change: GroupChange) -> bool {
        self.requests.iter().any(|request| request.change == change)
    }

    /// Returns whether a founding member is removed as lost, although it runs.
    pub fn expels(&self, founder: u16) -> bool {
        self.requests.iter().any(|request| match request.change {
            GroupChange::Restore(keeper) => keeper != founder,
            change => change == GroupChange::Expel(founder),
        })
    }

    /// Returns the number of new replicas.
    pub fn joins(&self) -> u16 {
        self.requests.iter().map(|request| u16::from(request.change == GroupChange::Join)).sum()
    }

    /// Returns whether one node may send gossip to another one before the faults end.
    pub fn gossips_early(&self, from: u16, to: u16) -> bool {
        self.early_gossip.is_none_or(|links| links.contains(&(from, to)))
    }
}

/// `rm0 leaves, then a replica joins`.
impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, request) in self.requests.iter().enumerate() {
            if index > 0 {
                let follows =
                    request.change.is_renewal() && self.requests[index - 1].change.is_renewal();
                f.write_str(if request.after > 0 || follows { ", then " } else { " while " })?;
            }
            match request.change {
                GroupChange::Join => f.write_str("a replica joins")?,
                GroupChange::Leave(member) => write!(f, "rm{member} leaves")?,
                GroupChange::Expel(member) => write!(f, "rm{member} is removed although it runs")?,
                GroupChange::Lose(member) => write!(f, "rm{member} is lost and removed")?,
                GroupChange::Restore(keeper) => write!(f, "a restore keeps only rm{keeper}")?,
                GroupChange::Renew => f.write_str("the group is renewed")?,
                GroupChange::EndPeriod => f.write_str("a period ends")?,
            }
        }
        for replica in self.trims {
            write!(f, "; rm{replica} can trim")?;
        }
        for (member, source) in self.repairs {
            write!(f, "; rm{member} can take a copy of rm{source}")?;
        }
        if let Some(links) = self.early_gossip {
            let links: Vec<_> = links.iter().map(|(a, b)| format!("rm{a} to rm{b}")).collect();
            let links = if links.is_empty() { "none".to_owned() } else { links.join(", ") };
            write!(f, "; gossip before the last fault: {links}")?;
        }
        if self.prompt_votes {
            f.write_str("; messages of the vote arrive at once")?;
        }
        Ok(())
    }
}
