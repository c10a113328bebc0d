//! Inserts `-C ADDRESS` into the commands that hints and errors suggest, so that they can be run as
//! printed.
//!
//! The address is the one that the user passed with `-C`, or that of the coordinator embedded in a
//! running `sterna clone`.

use std::borrow::Cow;
use std::sync::{PoisonError, RwLock};

use crate::cli::{DEFAULT_CLUSTER, GlobalArgs};

/// Subcommands that connect to a cluster.
const CLUSTER_COMMANDS: [&str; 20] = [
    "apply",
    "cancel",
    "complete",
    "cutover",
    "delete",
    "events",
    "jobs",
    "node",
    "operator",
    "pause",
    "reload",
    "resume",
    "resync",
    "reverse",
    "set",
    "status",
    "token",
    "wait",
    "repair -j",
    "verify -j",
];
const PROGRAM: &str = "sterna ";

static CLUSTER_ADDRESS: RwLock<Option<String>> = RwLock::new(None);

/// Sets the address to insert into suggested commands. `None` means that no `-C` option is needed.
pub fn set_cluster_address(address: Option<String>) {
    *CLUSTER_ADDRESS
        .write()
        .unwrap_or_else(PoisonError::into_inner) = address;
}

/// Returns the cluster address if it differs from `STERNA_ADDR` or the default, so that later
/// commands need `-C`.
pub fn explicit_cluster_address(global: &GlobalArgs) -> Option<String> {
    let usual = std::env::var("STERNA_ADDR").unwrap_or_else(|_| DEFAULT_CLUSTER.to_owned());
    let named = global.cluster().join(",");
    (named != usual).then_some(named)
}

/// Returns `text` with `-C ADDRESS` added to each cluster command, if an address is set.
pub fn add_cluster_option(text: &str) -> Cow<'_, str> {
    let reached = CLUSTER_ADDRESS
        .read()
        .unwrap_or_else(PoisonError::into_inner);
    match reached.as_deref() {
        Some(address) if text.contains(PROGRAM) => Cow::Owned(insert_address(text, address)),
        _ => Cow::Borrowed(text),
    }
}

fn insert_address(text: &str, address: &str) -> String {
    let mut parts = text.split(PROGRAM);
    let mut typed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        typed.push_str(PROGRAM);
        let is_match = |verb: &&str| {
            let rest = part.strip_prefix(*verb);
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
        };
        if CLUSTER_COMMANDS.iter().any(is_match) {
            typed.push_str(&format!("-C {address} "));
        }
        typed.push_str(part);
    }
    typed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_added_only_to_cluster_commands() {
        for (text, expected) in [
            (
                "next: sterna status -j a   or   sterna wait -j a",
                "next: sterna -C h:1 status -j a   or   sterna -C h:1 wait -j a",
            ),
            (
                "fix it, then `sterna resume`",
                "fix it, then `sterna -C h:1 resume`",
            ),
            ("sterna verify -j a", "sterna -C h:1 verify -j a"),
        ] {
            assert_eq!(insert_address(text, "h:1"), expected);
        }
        for other in [
            "sterna verify a b",
            "sterna -C x status",
            "sterna setup",
            "sterna clone a b",
        ] {
            assert_eq!(insert_address(other, "h:1"), other);
        }
    }
}
