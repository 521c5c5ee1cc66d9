//! Compares the config file of a replica with those of its earlier starts, to tell a change that the operator
//! wants from a line that is only out of date.
//!
//! A *shared setting* has one value for the whole cluster, which `chinwag set` changes. A config file can
//! therefore still show an old value.

use super::{ServerError, invalid};
use crate::{net::lookup, settings};
use chinwag_node::config::{Config, ReplicaConfig};
use chinwag_proto::membership::Settings;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, io};
use tracing::warn;

const FILE: &str = "starts.toml";

/// The parts of earlier config files that a data directory remembers.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct EarlierStarts {
    /// The address at which others have last reached this member, or the one that `chinwag init` has found.
    pub address: Option<String>,
    /// Whether `chinwag init` or `chinwag restore` has prepared the directory, and it has never served.
    #[serde(default)]
    pub is_new: bool,
    /// The addresses in `replicas` that this member has bound directly, which shows that no NAT was involved.
    direct_addresses: BTreeSet<String>,
    /// The values of shared settings in earlier config files.
    accepted: Settings,
}

impl EarlierStarts {
    pub fn read(replica: &ReplicaConfig) -> io::Result<Self> {
        Ok(settings::read_stored(&replica.data_dir.join(FILE))?.unwrap_or_default())
    }

    /// Records the member's address in a new data directory, so that `chinwag serve` needs no option for it.
    pub fn create(config: &Config, replica: &ReplicaConfig) -> io::Result<()> {
        let address = replica.address(config).map(String::from);
        let first = Self { address, is_new: true, ..Self::default() };
        settings::store(&replica.data_dir.join(FILE), &first)
    }

    /// Returns `listen` if the member has moved there from the address that `replicas` still has for it.
    pub fn new_address(&self, config: &Config, replica: &ReplicaConfig) -> Option<String> {
        let listed = config.replicas.get(usize::from(replica.id))?;
        let listen = replica.specific_listen()?;
        let has_moved = self.direct_addresses.contains(listed)
            && listen != listed
            && lookup(listen) != lookup(listed);
        has_moved.then(|| listen.into())
    }

    fn record_address(&mut self, config: &Config, replica: &ReplicaConfig) {
        self.direct_addresses.retain(|address| config.replicas.contains(address));
        self.direct_addresses
            .extend(replica.listen.clone().filter(|own| config.replicas.contains(own)));
    }

    /// Checks the config file against the cluster's shared settings, and records it for the next start.
    ///
    /// Fails if a newly edited value differs from the cluster's, because the edit would have no effect. An
    /// unchanged value that differs only causes a warning, because `chinwag set` must not prevent a later
    /// restart.
    pub fn accept(
        mut self,
        config: &Config,
        replica: &ReplicaConfig,
        cluster_settings: &Settings,
    ) -> Result<(), ServerError> {
        self.record_address(config, replica);
        self.address.clone_from(&replica.advertise);
        self.is_new = false;

        for (setting, value) in replica.shared_settings().values {
            let is_new = self.accepted.values.insert(setting, value) != Some(value);
            let current = cluster_settings.get(setting);
            if value.get() == current {
                continue;
            }

            let difference = format!(
                "{setting}: the config file has {value}, but the cluster has {current}. Remove the line"
            );
            if is_new {
                return Err(invalid(format!(
                    "{difference}. `chinwag set {setting} {value}` changes it for all members"
                )));
            }
            warn!("{difference}");
        }

        Ok(settings::store(&replica.data_dir.join(FILE), &self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_address_behind_a_nat_is_no_move() {
        let text = "cluster = 'c'\nservice = 'kv'\nreplicas = ['192.0.2.1:1']";
        let config = Config::parse("file".as_ref(), text).unwrap();
        let mut earlier = EarlierStarts::default();

        let has_moved = ["10.0.0.1:1", "192.0.2.1:1", "0.0.0.0:1", "10.0.0.1:1"].map(|listen| {
            let replica = ReplicaConfig {
                listen: Some(listen.into()),
                ..ReplicaConfig::new(0, "data".into())
            };
            earlier.record_address(&config, &replica);
            earlier.new_address(&config, &replica).is_some()
        });

        assert_eq!(has_moved, [false, false, false, true]);
    }
}
