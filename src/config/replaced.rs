//! Replaced replicas in a configuration, and the cluster before the replacement.

use crate::{config::Config, wire::Codec};

impl Config {
    /// An error in `replaced`: the key and the reason.
    pub(crate) fn replacement_problem(&self) -> Option<(String, String)> {
        let found = |problem: &str| Some(("replaced".to_string(), problem.to_string()));
        let count = self.replicas.len();
        let membership = self.membership();
        let first = count.saturating_sub(self.replaced.len());
        if self.replaced.is_empty() {
            return None;
        }
        if first == 0 {
            return found(
                "must be shorter than `replicas`; add each new replica to the end of `replicas`",
            );
        }
        if membership.writable != membership.replicas {
            return found("not in a cluster with read-only replicas");
        }
        for (i, old) in self.replaced.iter().enumerate() {
            if usize::from(*old) >= first + i {
                return found("names a replica that was not a member yet");
            }
            if self.replaced[..i].contains(old) {
                return found("names a replica twice");
            }
        }
        if membership.members().count() < 2 {
            return found("leaves no replica from which the new one could copy the data");
        }
        let own = self.replica.as_ref().map(|replica| replica.id)?;
        let i = self.replaced.iter().position(|old| *old == own)?;
        let why = format!("rm{own} was replaced by rm{}, and must not serve any more", first + i);
        Some(("replica.id".into(), why))
    }

    /// The configurations before each replacement, the oldest first.
    #[doc(hidden)]
    pub fn earlier(&self) -> Vec<Self> {
        let count = self.replaced.len();
        let before = |epoch: usize| {
            let since = count - epoch;
            let mut config = self.clone();
            config.replicas.truncate(self.replicas.len() - since);
            config.replaced.truncate(epoch);
            let since = u16::try_from(since).expect("replicas have numbers of 16 bits");
            config.writable_replicas = self.writable_replicas.map(|n| n - since);
            config
        };
        (0..count).map(before).collect()
    }

    /// Returns the encodings before each replacement, oldest first.
    #[doc(hidden)]
    pub fn earlier_codecs(&self) -> Vec<Codec> {
        self.earlier().iter().map(Self::codec).collect()
    }
}
