//! How workers and clients learn the coordinators of their cluster.
//!
//! Every gRPC response names the cluster and its members. The configured addresses decide to which
//! cluster a process belongs. From then on, its requests name that cluster, and a coordinator of
//! another one refuses them. The members are also kept in a file, for a later process whose
//! configured addresses are gone.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use common::base::limits::COORDINATORS_KNOWN_MAX;
use common::protocol::messages::ClusterMembers;
use common::row::digest::RowHasher;
use tonic::metadata::MetadataMap;

use crate::tls::lock;
use crate::{from_json, to_json};

/// gRPC metadata key in which a request names the id of the only cluster that may serve it.
pub const CLUSTER_KEY: &str = "sterna-cluster";
/// gRPC metadata key in which a response holds [`ClusterMembers`] as JSON.
pub const MEMBERS_KEY: &str = "sterna-members-bin";

/// Returns the members that a response names.
pub fn members_in(metadata: &MetadataMap) -> Option<ClusterMembers> {
    from_json("members", &metadata.get_bin(MEMBERS_KEY)?.to_bytes().ok()?).ok()
}

/// The configured and the learned addresses of one cluster. Clones share their state.
#[derive(Clone, Debug)]
pub struct KnownCoordinators(Arc<Mutex<Addresses>>);

#[derive(Debug, Default)]
struct Addresses {
    configured: Vec<String>,
    members: ClusterMembers,
    /// Whether `members` comes from a coordinator, rather than from the file.
    is_confirmed: bool,
    file: Option<PathBuf>,
}

impl KnownCoordinators {
    pub fn new(configured: Vec<String>) -> KnownCoordinators {
        KnownCoordinators(Arc::new(Mutex::new(Addresses {
            configured,
            ..Addresses::default()
        })))
    }

    /// Shares the members, through a file in `dir`, with processes that have the same configured
    /// addresses. A file that cannot be read or written is ignored.
    pub fn remember_in(&self, dir: &Path) {
        let mut known = lock(&self.0);
        let mut hasher = RowHasher::default();
        hasher.cell(1, known.configured.join(",").as_bytes());
        let file = dir.join(format!("{:032x}.json", hasher.finish()));
        let stored = fs::read(&file).unwrap_or_default();
        known.file = Some(file);
        if known.is_confirmed {
            known.save();
        } else {
            known.members = from_json("members", &stored).unwrap_or_default();
        }
    }

    /// Returns whether this process has reached its cluster.
    pub fn is_confirmed(&self) -> bool {
        lock(&self.0).is_confirmed
    }

    pub fn configured(&self) -> Vec<String> {
        lock(&self.0).configured.clone()
    }

    /// Returns the members' addresses that are not configured.
    pub fn learned(&self) -> Vec<String> {
        lock(&self.0).learned()
    }

    /// Names the expected cluster, if any, in the metadata of a request to `address`.
    pub fn name_cluster(&self, address: &str, metadata: &mut MetadataMap) {
        let known = lock(&self.0);
        let is_configured = known.configured.iter().any(|other| other == address);
        if (known.is_confirmed || !is_configured)
            && !known.members.cluster.is_empty()
            && let Ok(cluster) = known.members.cluster.parse()
        {
            metadata.insert(CLUSTER_KEY, cluster);
        }
    }

    /// Records the members that a coordinator has named. Returns false if they belong to another
    /// cluster than this process.
    pub fn learn(&self, members: &ClusterMembers) -> bool {
        if members.cluster.is_empty() {
            return true;
        }
        let mut known = lock(&self.0);
        let is_other = members.cluster != known.members.cluster;
        if is_other && known.is_confirmed {
            return false;
        }
        let has_leader = !members.addresses.is_empty();
        known.is_confirmed |= has_leader;
        if is_other || (has_leader && members.revision > known.members.revision) {
            known.members = members.clone();
            known.save();
        }
        true
    }
}

impl Addresses {
    fn learned(&self) -> Vec<String> {
        let all = self.members.addresses.iter();
        let learned = all.filter(|address| !self.configured.contains(address));
        learned.take(COORDINATORS_KNOWN_MAX).cloned().collect()
    }

    fn save(&self) {
        let Some(file) = &self.file else { return };
        if self.learned().is_empty() {
            // Usually there is no file.
            let _ = fs::remove_file(file);
        } else if let Err(error) = replace_file(file, &to_json(&self.members)) {
            tracing::debug!(%error, file = %file.display(), "cannot store the coordinators");
        }
    }
}

fn replace_file(file: &Path, content: &[u8]) -> std::io::Result<()> {
    if let Some(dir) = file.parent() {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
    }
    let temporary = file.with_extension(std::process::id().to_string());
    fs::write(&temporary, content)?;
    fs::rename(temporary, file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_members_of_the_same_cluster_are_learned() {
        let known = KnownCoordinators::new(vec!["a:1".to_owned()]);
        for (cluster, revision, addresses, is_own, learned) in [
            ("", 0, "", true, ""),
            ("y", 0, "", true, ""),
            ("x", 5, "a:1 b:1", true, "b:1"),
            ("x", 4, "a:1", true, "b:1"),
            ("x", 0, "", true, "b:1"),
            ("y", 9, "d:1", false, "b:1"),
            ("x", 6, "c:1", true, "c:1"),
        ] {
            let members = ClusterMembers {
                cluster: cluster.to_owned(),
                revision,
                addresses: addresses.split_whitespace().map(str::to_owned).collect(),
            };
            assert_eq!(known.learn(&members), is_own, "{members:?}");
            assert_eq!(known.learned().join(" "), learned, "{members:?}");
        }
    }
}
