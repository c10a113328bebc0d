//! Shows the tables that were created after the cutover of shards, which no member replicates.
//! `FollowProgress` is a released type, so its warning carries the names.

const PREFIX: &str = "new tables are not replicated: ";

/// The steps after which a switch accepts such tables.
pub const REMEDY: &str = "copy these tables to the inactive side with a separate merge or split, or exclude them (docs/guides/shards.md)";

pub fn format_notice(names: &str) -> String {
    format!("{PREFIX}{names}; a switch requires equal rows on both sides, so {REMEDY}")
}

/// Returns whether a CDC task's warning is this notice, which does not affect replication.
pub(crate) fn is_notice(warning: &str) -> bool {
    warning.starts_with(PREFIX)
}
