//! The file in which commands and gateways remember the members, so that they still find the cluster when all
//! addresses in their config file have gone. It is only a hint, so every error is ignored.

use crate::disk::{create_private_directory, replace_file};
use chinwag_node::{
    config::{Config, address_problem},
    wire::{ClusterId, ENTRIES_MAX},
};
use chinwag_proto::membership::Configuration;
use serde::{Deserialize, Serialize};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Maximum number of remembered addresses. The other half of a client's list is left for the configured ones.
const REMEMBERED_MAX: usize = ENTRIES_MAX / 2;

/// The remembered members for one config file.
#[derive(Clone, Debug)]
pub struct MembersFile {
    /// The file beside the config file, and then a fallback in the user's cache, used if the first is
    /// read-only.
    paths: Vec<PathBuf>,
    content: Content,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Content {
    /// `cluster` and `replicas` are copied from the config file. If they no longer match it, the file is
    /// ignored, because the config file may now describe another cluster.
    cluster: String,
    replicas: Vec<String>,
    /// The addresses of the members that `replicas` lacks.
    members: Vec<String>,
}

impl MembersFile {
    /// Reads the file that `config` names, if any, and adds its members to `replicas`.
    pub fn open(config: &mut Config) -> Option<Self> {
        let beside = std::path::absolute(config.members_file.take()?).ok()?;
        let hash = ClusterId::new(&config.cluster, &beside.to_string_lossy());
        let cached = cache_directory().map(|cache| cache.join(format!("chinwag/{hash}.members")));
        let paths: Vec<_> = [beside].into_iter().chain(cached).collect();

        let mut stored = paths.iter().rev().filter_map(|path| read_content(path));
        let matching = stored
            .find(|found| found.cluster == config.cluster && found.replicas == config.replicas);
        let mut members = matching.map_or(Vec::new(), |matching| matching.members);
        members.retain(|address| address_problem(address).is_none());
        members.truncate(REMEMBERED_MAX);

        let content =
            Content { cluster: config.cluster.clone(), replicas: config.replicas.clone(), members };
        config.replicas.truncate(ENTRIES_MAX - content.members.len());
        config.replicas.extend_from_slice(&content.members);
        Some(Self { paths, content })
    }

    /// Stores the members of a cluster configuration, unless the file has them already.
    pub fn remember(&mut self, configuration: &Configuration) {
        let addresses = configuration.members().map(|(_, member)| member.address.clone());
        let unlisted = addresses.filter(|address| !self.content.replicas.contains(address));
        let members: Vec<_> = unlisted.take(REMEMBERED_MAX).collect();
        if members == self.content.members {
            return;
        }

        self.content.members = members;
        let text = toml::to_string(&self.content).expect("it has only text");
        let is_stored = replace_file(&self.paths[0], text.as_bytes()).is_ok();

        let Some(cached) = self.paths.get(1) else { return };
        if is_stored {
            // The cached file is read first, so an old one would hide the new members.
            let _ = fs::remove_file(cached);
        } else if cached.parent().is_some_and(|cache| create_private_directory(cache).is_ok()) {
            let _ = replace_file(cached, text.as_bytes());
        }
    }
}

fn cache_directory() -> Option<PathBuf> {
    match env::var_os("XDG_CACHE_HOME") {
        Some(cache) => Some(PathBuf::from(cache)),
        None => Some(PathBuf::from(env::var_os("HOME")?).join(".cache")),
    }
}

fn read_content(path: &Path) -> Option<Content> {
    toml::from_str(&fs::read_to_string(path).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_count_only_until_the_configuration_is_edited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("members");
        let config_with = |address: &str| {
            let text = format!("cluster = 'c'\nservice = 'kv'\nreplicas = ['{address}']");
            Config { members_file: Some(path.clone()), ..Config::parse(&path, &text).unwrap() }
        };
        let [mut first, mut same, mut edited] = ["a:1", "a:1", "c:1"].map(config_with);
        let configuration = Configuration::founding(first.membership(), &["b:1".into()]);

        MembersFile::open(&mut first).unwrap().remember(&configuration);
        MembersFile::open(&mut same);
        MembersFile::open(&mut edited);

        assert_eq!([same.replicas.join(" "), edited.replicas.join(" ")], ["a:1 b:1", "c:1"]);
    }
}
