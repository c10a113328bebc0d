//! Determines the target schema and name of each table from the job's rename rules and schema map.
//! By default, the source's default schema maps to the target's. Names are validated separately,
//! during mapping.

pub use crate::base::shell_quoting::shell_word;
use crate::engine::archive;
use crate::spec::job::{Endpoint, JobSpec};

/// Suffixes of the shadow tables that online schema change tools create for a table `t`: `_t_gho`,
/// `_t_ghc` and `_t_del` (gh-ost, optionally with a timestamp), and `_t_new` and `_t_old`
/// (pt-online-schema-change, with more leading underscores on a collision).
const SHADOW_TABLE_SUFFIXES: [&str; 5] = ["_gho", "_ghc", "_del", "_new", "_old"];

/// Returns whether `name` looks like an online schema change tool's shadow table for a table that
/// `is_known`. Such tables are not copied.
pub fn is_shadow_table(name: &str, is_known: impl Fn(&str) -> bool) -> bool {
    let inner = name.strip_prefix('_').unwrap_or_default();
    let mut base = { SHADOW_TABLE_SUFFIXES.iter() }.filter_map(|ending| inner.strip_suffix(ending));
    base.any(|base| {
        let is_time = |time: &str| time.len() == 14 && time.bytes().all(|b| b.is_ascii_digit());
        let dated = base.rsplit_once('_').filter(|(_, time)| is_time(time));
        is_known(base)
            || is_known(base.trim_start_matches('_'))
            || dated.is_some_and(|(base, _)| is_known(base))
    })
}

/// Like [`is_shadow_table`] for full names, which have a database if databases are the job's schemas.
pub fn is_shadow_in_job(spec: &JobSpec, name: &str, is_known: impl Fn(&str) -> bool) -> bool {
    match name
        .rsplit_once('.')
        .filter(|_| spec.source.databases().is_some())
    {
        Some((database, name)) => {
            is_shadow_table(name, |base| is_known(&format!("{database}.{base}")))
        }
        None => is_shadow_table(name, is_known),
    }
}

/// Returns the default schemas of source and target if they differ within one engine.
pub fn default_schema_rename(spec: &JobSpec) -> Option<(String, String)> {
    let both = default_schema(&spec.source).zip(default_schema(&spec.target));
    let same = spec.source.engine() == spec.target.engine();
    both.filter(|(from, to)| same && from != to)
}

/// Returns an endpoint's default schema, if its URL determines it. For an archive, it is known only
/// after inspection.
pub fn default_schema(endpoint: &Endpoint) -> Option<String> {
    if endpoint.is_archive() {
        return archive::parse_planned_url(&endpoint.url)?.schema;
    }
    endpoint.engine()?.dialect().default_schema(&endpoint.url)
}
