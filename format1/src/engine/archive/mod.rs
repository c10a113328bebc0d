//! Archives as job endpoints. An archive is not an engine: the planner treats it as the engine
//! whose tables it stores.
//!
//! The URL gives the archive's location. After planning, Sterna appends an internal `#` fragment
//! that identifies the backup and its engine.

mod recovery_target;

pub use self::recovery_target::RecoveryTarget;
use super::url_encoding::decode_component;
use crate::archive::is_archive;
use crate::schema::Engine;

/// Returns the archive URL without the fragment added by planning.
pub fn archive_location(url: &str) -> &str {
    url.split_once('#').map_or(url, |(location, _)| location)
}

/// The details that planning adds to an archive URL.
#[derive(Clone, PartialEq, Eq)]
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
