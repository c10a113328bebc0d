//! Inserts `-C ADDRESS` into the commands that hints and errors suggest, so that they can be run as
//! printed.
//!
//! The address is the one that the user passed with `-C`, or that of the coordinator embedded in a
//! running `sterna clone`.

use std::borrow::Cow;
use std::sync::{PoisonError, RwLock};

use crate::cli::{CLUSTER, Global};

/// Subcommands that connect to a cluster.
const ASKING: [&str; 17] = [
    "apply",
    "cancel",
    "complete",
    "cutover",
    "events",
    "jobs",
    "node",
    "operator",
    "pause",
    "reload",
    "resume",
    "reverse",
    "set",
    "status",
    "wait",
    "repair -j",
    "verify -j",
];
const PROGRAM: &str = "sterna ";

static REACHED: RwLock<Option<String>> = RwLock::new(None);

/// Sets the address to insert into suggested commands. `None` means that no `-C` option is needed.
pub fn reach(address: Option<String>) {
    *REACHED.write().unwrap_or_else(PoisonError::into_inner) = address;
}

/// Returns the cluster address if it differs from `STERNA_ADDR` or the default, so that later
/// commands need `-C`.
pub fn named(global: &Global) -> Option<String> {
    let usual = std::env::var("STERNA_ADDR").unwrap_or_else(|_| CLUSTER.to_owned());
    let named = global.cluster.join(",");
    (named != usual).then_some(named)
}

/// Returns `text` with `-C ADDRESS` added to each cluster command, if an address is set.
pub fn typed(text: &str) -> Cow<'_, str> {
    let reached = REACHED.read().unwrap_or_else(PoisonError::into_inner);
    match reached.as_deref() {
        Some(address) if text.contains(PROGRAM) => Cow::Owned(with(text, address)),
        _ => Cow::Borrowed(text),
    }
}

fn with(text: &str, address: &str) -> String {
    let mut parts = text.split(PROGRAM);
    let mut typed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        typed.push_str(PROGRAM);
        let asks = |verb: &&str| {
            let rest = part.strip_prefix(*verb);
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
        };
        if ASKING.iter().any(asks) {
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
    fn commands_for_a_cluster_name_it() {
        for (said, typed) in [
            (
                "next: sterna status -j a   or   sterna wait -j a",
                "next: sterna -C h:1 status -j a   or   sterna -C h:1 wait -j a",
            ),
            (
                "mend it, then `sterna resume`",
                "mend it, then `sterna -C h:1 resume`",
            ),
            ("sterna verify -j a", "sterna -C h:1 verify -j a"),
        ] {
            assert_eq!(with(said, "h:1"), typed);
        }
        for other in [
            "sterna verify a b",
            "sterna -C x status",
            "sterna setup",
            "sterna clone a b",
        ] {
            assert_eq!(with(other, "h:1"), other);
        }
    }
}
