//! Describes the reconfigurations that happen in a model, and the bounds that keep their search small.
//! `node/reconfiguration.rs` and `node/absences.rs` carry them out.
//!
//! A run has two phases. First the search injects faults and tries every order of events. Once *the faults
//! end*, all messages arrive and all timers fire, and the cluster must converge.
//!
//! Replicas are identified here by their node numbers: first the founding members, then the read replica,
//! then the replicas that join. A joining replica's entry in the timestamps depends on the run.

use std::fmt;

/// One reconfiguration: a change of the members, or a *renewal*, which keeps them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigurationChange {
    /// The next new replica becomes a member.
    Join,
    /// This founding member leaves.
    Leave(u16),
    /// This founding member is removed as lost, but keeps running until it learns of its removal.
    RemoveRunning(u16),
    /// This founding member stops forever at any moment, and is removed as lost.
    Lose(u16),
    /// The cluster is restored from this founding member alone. The others keep running until they learn of
    /// the restore.
    Restore(u16),
    /// A renewal that advances the cut, which is the timestamp up to which replicas may trim their logs.
    Renew,
    /// A renewal that begins the next period, so that replicas can forget the identifiers of older updates.
    EndPeriod,
}

/// A request for a reconfiguration. After the last fault, it is retried until it is carried out.
///
/// Renewals are an exception: a member submits them one after the other, and stops retrying as soon as it has
/// entered any configuration after the founding one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The requested reconfiguration.
    pub change: ConfigurationChange,
    /// The member that gets the request before the faults end.
    pub at: u16,
    /// The number of other reconfigurations that must be complete before this one is requested.
    pub after: u64,
}

/// The reconfigurations of a model, and the bounds on their search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The requests. Without any, the members never change.
    pub requests: &'static [ChangeRequest],
    /// The links, as sender and receiver, that carry periodic gossip and replies to polls before the faults
    /// end. `None` allows all links.
    pub early_gossip: Option<&'static [(u16, u16)]>,
    /// Whether consensus messages arrive without delay. This keeps models with several reconfigurations
    /// small.
    pub instant_consensus: bool,
    /// Whether a removed replica can learn of its removal and shut down before the faults end.
    pub early_end: bool,
    /// The replicas that can trim their logs at any moment before the faults end.
    pub trims: &'static [u16],
    /// Pairs of a member and a source. The member may once request a snapshot from the source, even if it is
    /// not behind.
    pub repairs: &'static [(u16, u16)],
}

impl ConfigurationChange {
    /// Returns the request for this change at a member.
    pub const fn at(self, member: u16) -> ChangeRequest {
        ChangeRequest { change: self, at: member, after: 0 }
    }

    /// Returns the single member that the change removes.
    pub fn removed(self) -> Option<u16> {
        match self {
            Self::Join | Self::Restore(_) | Self::Renew | Self::EndPeriod => None,
            Self::Leave(member) | Self::RemoveRunning(member) | Self::Lose(member) => Some(member),
        }
    }

    /// Returns whether the change keeps the members.
    pub fn is_renewal(self) -> bool {
        matches!(self, Self::Renew | Self::EndPeriod)
    }
}

impl ChangeRequest {
    /// Lets the request wait for this number of other reconfigurations.
    pub const fn after(self, changes: u64) -> Self {
        Self { after: changes, ..self }
    }
}

impl Changes {
    /// The members never change.
    pub const NONE: Self = Self::new(&[]);

    /// Returns these changes without further bounds.
    pub const fn new(requests: &'static [ChangeRequest]) -> Self {
        Self {
            requests,
            early_gossip: None,
            instant_consensus: false,
            early_end: false,
            trims: &[],
            repairs: &[],
        }
    }

    /// Sets [`Changes::early_gossip`].
    pub const fn with_gossip(self, links: &'static [(u16, u16)]) -> Self {
        Self { early_gossip: Some(links), ..self }
    }

    /// Sets [`Changes::instant_consensus`].
    pub const fn with_instant_consensus(self) -> Self {
        Self { instant_consensus: true, ..self }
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

    /// Appends requests. The combined list is leaked, because a model holds only static data.
    pub fn and(self, requests: &[ChangeRequest]) -> Self {
        Self { requests: [self.requests, requests].concat().leak(), ..self }
    }

    /// Returns whether this node can install a snapshot while it is a member.
    pub fn may_install_snapshot(&self, node: u16) -> bool {
        self.trims.iter().any(|trimmer| *trimmer != node)
            || self.repairs.iter().any(|(member, _)| *member == node)
    }

    /// Returns whether the model has no reconfiguration at all.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns whether `change` is among the requests.
    pub fn contains(&self, change: ConfigurationChange) -> bool {
        self.requests.iter().any(|request| request.change == change)
    }

    /// Returns whether a founding member is removed as lost, although it runs.
    pub fn removes_running(&self, founder: u16) -> bool {
        self.requests.iter().any(|request| match request.change {
            ConfigurationChange::Restore(survivor) => survivor != founder,
            change => change == ConfigurationChange::RemoveRunning(founder),
        })
    }

    /// Returns the number of new replicas.
    pub fn joins(&self) -> u16 {
        self.requests
            .iter()
            .map(|request| u16::from(request.change == ConfigurationChange::Join))
            .sum()
    }

    /// Returns whether one node may send gossip to another one before the faults end.
    pub fn gossips_early(&self, from: u16, to: u16) -> bool {
        self.early_gossip.is_none_or(|links| links.contains(&(from, to)))
    }
}

/// Describes the changes in words, such as `rm0 leaves, then a replica joins`.
impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, request) in self.requests.iter().enumerate() {
            if index > 0 {
                let follows =
                    request.change.is_renewal() && self.requests[index - 1].change.is_renewal();
                f.write_str(if request.after > 0 || follows { ", then " } else { " while " })?;
            }
            match request.change {
                ConfigurationChange::Join => f.write_str("a replica joins")?,
                ConfigurationChange::Leave(member) => write!(f, "rm{member} leaves")?,
                ConfigurationChange::RemoveRunning(member) => {
                    write!(f, "rm{member} is removed although it runs")?
                }
                ConfigurationChange::Lose(member) => write!(f, "rm{member} is lost and removed")?,
                ConfigurationChange::Restore(survivor) => {
                    write!(f, "a restore keeps only rm{survivor}")?
                }
                ConfigurationChange::Renew => f.write_str("the configuration is renewed")?,
                ConfigurationChange::EndPeriod => f.write_str("a period ends")?,
            }
        }

        for replica in self.trims {
            write!(f, "; rm{replica} can trim")?;
        }
        for (member, source) in self.repairs {
            write!(f, "; rm{member} can take a snapshot of rm{source}")?;
        }

        if let Some(links) = self.early_gossip {
            let links: Vec<_> = links.iter().map(|(a, b)| format!("rm{a} to rm{b}")).collect();
            let links = if links.is_empty() { "none".to_owned() } else { links.join(", ") };
            write!(f, "; gossip before the last fault: {links}")?;
        }
        if self.instant_consensus {
            f.write_str("; consensus messages arrive at once")?;
        }
        Ok(())
    }
}
