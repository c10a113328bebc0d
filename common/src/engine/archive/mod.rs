//! Archives as job endpoints. An archive is not an engine: the planner treats it as the engine
//! whose tables it stores.
//!
//! The URL gives the archive's location. After planning, Sterna appends an internal `#` fragment
//! that identifies the backup and its engine.

mod recovery_target;

pub use self::recovery_target::{
    BackupPrefix, BackupRef, RecoveryTarget, describe_backup_ref, parse_recovery_time,
};
use super::url_encoding::{decode_component, encode_component};
use crate::archive::is_archive;
use crate::schema::{EndpointFacts, Engine};

/// Pseudo key column for reading an archived table by ranges of its data files, numbered from 0.
pub const OBJECT_INDEX_KEY: &str = "object of the archive";
/// Pseudo key column for reading an archived table by the partitions that a job wrote.
pub const PARTITION_INDEX_KEY: &str = "partition of the archive";

/// Returns the archive URL without the fragment added by planning.
pub fn archive_location(url: &str) -> &str {
    url.split_once('#').map_or(url, |(location, _)| location)
}

/// Returns the database name in a server URL. Returns `None` for files, archives and URLs without a
/// database.
pub fn url_database_name(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://").filter(|_| !is_archive(url))?;
    let (server, path) = rest.split(['?', '#']).next()?.split_once('/')?;
    let is_named = !server.is_empty() && !path.is_empty();
    is_named.then(|| decode_component(path))
}

/// The details that planning adds to an archive URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedArchive<'a> {
    /// The engine of the archived tables.
    pub engine: Engine,
    /// The version of the server that the tables came from.
    pub version: String,
    /// The default schema of the archived database; see [`EndpointFacts::schema`].
    pub schema: Option<String>,
    /// The backup, in the text form of [`BackupRef`]; empty until one is chosen.
    pub backup: &'a str,
}

/// Parses the fragment that planning added to an archive URL.
pub fn parse_planned_url(url: &str) -> Option<PlannedArchive<'_>> {
    let (_, added) = url.split_once('#').filter(|_| is_archive(url))?;
    let (server, backup) = added.split_once('/')?;
    let mut parts = server.split(':');
    let (scheme, version) = (parts.next()?, parts.next()?);
    let known = |engine: &Engine| engine.facts().schemes.contains(&scheme);
    Some(PlannedArchive {
        engine: Engine::ALL.into_iter().find(known)?,
        version: decode_component(version),
        schema: parts.next().map(decode_component),
        backup,
    })
}

/// Appends the engine, version, schema and backup in `facts` to an archive URL. Other URLs are
/// returned unchanged.
pub(crate) fn to_planned_url(url: &str, facts: &EndpointFacts) -> String {
    let Some(backup) = &facts.archive else {
        return url.to_owned();
    };
    let known = [&facts.version].into_iter().chain(&facts.schema);
    let known: Vec<String> = known.map(|text| encode_component(text)).collect();
    with_fragment(url, facts.engine, &known.join(":"), backup)
}

/// Returns the URL of an archive that will receive tables of `engine`.
pub(crate) fn url_for_engine(url: &str, engine: Engine) -> String {
    with_fragment(url, engine, "", "")
}

fn with_fragment(url: &str, engine: Engine, known: &str, backup: &str) -> String {
    let scheme = engine.facts().schemes[0];
    format!("{}#{scheme}:{known}/{backup}", archive_location(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_url_round_trips() {
        let url = "s3://b/shop?endpoint=http://h:1";
        for engine in Engine::ALL {
            let facts = EndpointFacts {
                engine,
                version: "15.20 (Debian 15.20-1/#)".to_owned(),
                durable_prepare: true,
                writers_max: 1,
                has_unknown_encoding: false,
                folds_names: false,
                archive: Some("2026-12-18T170000Z-7f3a9c01".to_owned()),
                schema: Some("My:/shop".to_owned()),
            };
            let planned_url = to_planned_url(url, &facts);
            let planned = parse_planned_url(&planned_url).expect("it is");
            assert_eq!((planned.engine, &planned.version), (engine, &facts.version));
            assert_eq!(Some(planned.backup), facts.archive.as_deref());
            assert_eq!(planned.schema, facts.schema);
            assert_eq!(archive_location(&planned_url), url);
            assert_eq!(Engine::of_url(&planned_url), Some(engine));
            assert_eq!(Engine::of_url(&url_for_engine(url, engine)), Some(engine));
        }
        assert!(is_archive(url) && !is_archive("mysql://h/d") && !is_archive("shop"));
        assert_eq!(parse_planned_url(url), None);
        assert_eq!(parse_planned_url("mysql://u@h/d#mysql:/x"), None);
    }

    #[test]
    fn database_name_is_taken_from_server_urls() {
        for (url, name) in [
            ("mysql://me@db1:3306/shop%201?tls=on", Some("shop 1")),
            ("postgres://me@db1/shop", Some("shop")),
            ("postgres://me@db1", None),
            ("sqlite:///srv/shop.db", None),
            ("sqlite:shop.db", None),
            ("s3://backups/shop", None),
        ] {
            assert_eq!(url_database_name(url).as_deref(), name, "{url}");
        }
    }
}
