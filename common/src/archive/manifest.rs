//! The backup manifest, which lists every object of a backup with its size and checksum. It is
//! written last; a backup without a manifest is incomplete.
//!
//! The last field is the SHA-256 of all preceding lines. Since the manifest holds the SHA-256 of
//! every object, that one checksum covers the whole backup. `head -n -2 manifest.json | sha256sum`
//! recomputes it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    ArchiveTimestamp, BackupScope, BackupSelection, FILE_BYTES_MAX, METADATA_BYTES_MAX,
    TableChanges, excerpt, is_backup_name, sha256,
};
use crate::base::error_code::{Code, Failure};
use crate::base::limits::MESSAGE_BYTES_MAX;
use crate::base::log_position::Position;
use crate::row::digest::Digest;
use crate::schema::Engine;

/// The newest manifest format that this version can read. The format written depends on
/// [`Manifest::required_format`].
pub const MANIFEST_FORMAT: u32 = 4;

/// The format of an incremental backup that continues a table across its creation or alteration, and
/// of a backup with large objects. Only the schema file shows whether a backup needs it.
pub const IN_PLACE_FORMAT: u32 = 4;

/// Start of the line that holds the manifest's own checksum.
const CHECKSUM_LINE_PREFIX: &str = "  \"sha256\": \"";

/// The longest job id, version, server identity or file path.
const FIELD_BYTES_MAX: usize = 4_096;

/// The metadata and object list of one complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The Sterna version that wrote the backup.
    pub sterna: String,
    pub kind: BackupKind,
    /// The backup that this incremental backup is based on; `None` for a full backup.
    #[serde(default)]
    pub parent: Option<String>,
    /// The `JobUid` of the job that created the backup.
    pub job: String,
    pub began: ArchiveTimestamp,
    pub ended: ArchiveTimestamp,
    pub source: BackupSource,
    /// The change log position after which the changes of an incremental backup begin.
    #[serde(default)]
    pub from: Option<Position>,
    /// The change log position at which the backup is consistent; `None` if it was taken without
    /// the change log.
    #[serde(default)]
    pub to: Option<Position>,
    /// The backup's recovery point (see [`Manifest::until`]); `None` if the change log was not
    /// read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<ArchiveTimestamp>,
    /// The backup's place in the order of its archive. It is about the time of the backup's data, but
    /// exceeds the rank of every backup known to have earlier data, whatever the clocks showed.
    /// Without it, [`Manifest::until`] gives the order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<ArchiveTimestamp>,
    pub schema: StoredObject,
    pub tables: Vec<ManifestTable>,
    /// For an incremental backup, the files that list the source transactions to which its changes
    /// belong. Any backup also lists its files of large objects here, with no rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transactions: Vec<DataObject>,
    #[serde(default, skip_serializing_if = "TableChanges::is_empty")]
    pub table_changes: TableChanges,
    /// For the last backup of a chain, the full backup that starts the next chain. Together they
    /// leave no gap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
    /// One line for each source object or property that the backup omits or may hold inconsistently.
    #[serde(default)]
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupKind {
    /// A backup of all rows.
    Full,
    /// A backup of the changes since the parent backup.
    Incremental,
}

impl BackupKind {
    /// Returns the manifest format to write. Incremental backups use format 2, because a format 1
    /// reader would mistake their changes for rows.
    pub fn format(self) -> u32 {
        match self {
            BackupKind::Full => 1,
            BackupKind::Incremental => 2,
        }
    }
}

/// The database that a backup was taken from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSource {
    pub engine: Engine,
    /// The version string reported by the server.
    pub version: String,
    /// The identity of the server whose change log the manifest's positions refer to.
    #[serde(default)]
    pub identity: Option<String>,
    /// The name of the database on the source server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The source location and table selection; `None` if written by a Sterna version that did not
    /// record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<BackupScope>,
}

impl BackupSource {
    /// Returns the backup's table selection, or `None` if it was not recorded.
    pub fn selection(&self) -> Option<&BackupSelection> {
        self.scope.as_ref().map(|scope| &scope.selection)
    }

    /// Whether the backup is known to have been made with table patterns or rules.
    pub fn is_partial(&self) -> bool {
        self.selection().is_some_and(BackupSelection::is_partial)
    }
}

/// The data files of one table: its rows in a full backup, or its changes in log order in an
/// incremental backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestTable {
    /// The table name, as returned by `TableSchema::full_name`.
    pub name: String,
    pub rows: u64,
    pub objects: Vec<DataObject>,
}

/// A data file of a backup, with its row count and digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataObject {
    #[serde(flatten)]
    pub stored: StoredObject,
    pub rows: u64,
    /// Digest of the rows, independent of the file's encoding. Verification compares it.
    pub digest: Digest,
    /// Number of values stored in the `_exact` column because their own Parquet column type cannot
    /// represent them.
    #[serde(default)]
    pub exact: u64,
}

/// The path, size and checksum of an archive object as stored, that is, after any encryption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredObject {
    /// Path relative to the backup's folder.
    pub path: String,
    pub bytes: u64,
    pub sha256: String,
}

impl StoredObject {
    /// Computes the manifest entry for an object at `path` that contains `data`.
    pub fn of(path: impl Into<String>, data: &[u8]) -> StoredObject {
        StoredObject {
            path: path.into(),
            bytes: data.len() as u64,
            sha256: sha256(data),
        }
    }
}

/// The marker that `prune` writes in place of the manifest of an abandoned backup. Only the first
/// writer can create that object, so a job cannot complete a backup that is being deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonedMarker {
    pub given_up: ArchiveTimestamp,
}

/// Parses `text` as the marker of an abandoned backup. Returns `None` for anything else, such as a
/// manifest.
pub fn parse_abandoned_marker(text: &[u8]) -> Option<AbandonedMarker> {
    serde_json::from_slice(text).ok()
}

/// The version fields of a manifest. They are parsed first, because a newer format may change all
/// other fields.
#[derive(Deserialize)]
struct ManifestHeader {
    format: u32,
    #[serde(default)]
    sterna: String,
}

impl Manifest {
    /// Returns the oldest format whose readers restore this backup correctly.
    pub fn required_format(&self) -> u32 {
        if self.format == IN_PLACE_FORMAT {
            IN_PLACE_FORMAT
        } else if self.table_changes.is_empty() {
            self.kind.format()
        } else {
            3
        }
    }

    /// Serializes the manifest as JSON, with its checksum as the last field.
    pub fn to_text(&self) -> String {
        // The manifest holds only strings and numbers, so serialization cannot fail.
        let text = serde_json::to_string_pretty(self).unwrap_or_default();
        let body = text.strip_suffix("\n}").unwrap_or(&text);
        let body = format!("{body},\n");
        let seal = sha256(body.as_bytes());
        format!("{body}{CHECKSUM_LINE_PREFIX}{seal}\"\n}}\n")
    }

    /// Parses the manifest of backup `name` and validates its format version, checksum and
    /// contents.
    pub fn parse(name: &str, text: &[u8]) -> Result<Manifest, Failure> {
        let damaged = |what: String| {
            let what = format!("the manifest of backup {name} {}", excerpt(&what));
            Failure::new(Code::ArchiveDamaged, what)
        };
        if text.len() as u64 > METADATA_BYTES_MAX {
            return Err(damaged(format!(
                "is larger than {METADATA_BYTES_MAX} bytes"
            )));
        }
        if let Some(marker) = parse_abandoned_marker(text) {
            let what = format!(
                "backup {name} was never completed and was marked as abandoned on {}",
                marker.given_up
            );
            return Err(Failure::new(Code::NoSuchBackup, what));
        }
        let head: ManifestHeader = serde_json::from_slice(text)
            .map_err(|error| damaged(format!("cannot be parsed: {error}")))?;
        if head.format > MANIFEST_FORMAT {
            let what = format!(
                "backup {name} has format {}, written by sterna {}; this version supports \
                 formats up to {MANIFEST_FORMAT}",
                head.format,
                excerpt(&head.sterna)
            );
            return Err(Failure::new(Code::ArchiveNewer, what));
        }
        let content = std::str::from_utf8(text).map_err(|error| damaged(error.to_string()))?;
        let parts = content
            .rfind(CHECKSUM_LINE_PREFIX)
            .map(|at| content.split_at(at));
        let Some((body, checksum)) = parts else {
            return Err(damaged("has no checksum".to_owned()));
        };
        let checksum = checksum[CHECKSUM_LINE_PREFIX.len()..].split('"').next();
        if checksum != Some(sha256(body.as_bytes()).as_str()) {
            return Err(damaged(
                "is corrupt or was modified: its checksum does not match".to_owned(),
            ));
        }
        let manifest: Manifest = serde_json::from_slice(text)
            .map_err(|error| damaged(format!("cannot be parsed: {error}")))?;
        manifest.validate().map_err(damaged)?;
        Ok(manifest)
    }

    /// Checks the sizes, paths and row counts that readers rely on. The checksum detects only
    /// accidental damage, not a crafted manifest.
    fn validate(&self) -> Result<(), String> {
        match (self.kind, self.parent.as_deref()) {
            (BackupKind::Full, None) => {}
            (BackupKind::Incremental, Some(parent)) if is_backup_name(parent) => {}
            (BackupKind::Incremental, None) => {
                return Err("is incremental but names no parent".to_owned());
            }
            (_, Some(parent)) => return Err(format!("has an invalid parent: {parent:.64}")),
        }
        let copy = self.table_changes.copy.as_ref().map(|copy| &copy.backup);
        if let Some(name) = copy.filter(|name| self.parent.is_none() || !is_backup_name(name)) {
            return Err(format!("has an invalid table copy: {name:.64}"));
        }
        let fields = [&self.sterna, &self.job, &self.source.version].into_iter();
        let mut fields = fields
            .chain(&self.source.identity)
            .chain(&self.source.database);
        // A position can list a GTID set, or a digest for each table.
        let mut positions = self.from.iter().chain(&self.to);
        if fields.any(|field| field.len() > FIELD_BYTES_MAX)
            || positions.any(|at| at.text.len() > MESSAGE_BYTES_MAX / 8)
        {
            return Err(format!(
                "has an oversized field: the limit is {FIELD_BYTES_MAX} bytes for names and \
                 versions, and {} bytes for positions",
                MESSAGE_BYTES_MAX / 8
            ));
        }
        if self.schema.bytes > METADATA_BYTES_MAX {
            return Err(format!(
                "lists a schema file of {} bytes, but the limit is {METADATA_BYTES_MAX}",
                self.schema.bytes
            ));
        }
        let mut paths = BTreeSet::new();
        for StoredObject { path, bytes, .. } in self.objects() {
            let escapes = path.split('/').any(|part| matches!(part, "" | "." | ".."));
            if escapes || path.len() > FIELD_BYTES_MAX || !paths.insert(path) {
                return Err(format!("has an invalid or repeated path: {path:?}"));
            }
            if *bytes > FILE_BYTES_MAX {
                return Err(format!(
                    "lists the file {path:?} with {bytes} bytes, but the limit is \
                     {FILE_BYTES_MAX}"
                ));
            }
        }
        let rows =
            |files: &[DataObject]| files.iter().map(|file| u128::from(file.rows)).sum::<u128>();
        let mut total = rows(&self.transactions);
        for table in &self.tables {
            total += u128::from(table.rows);
            if rows(&table.objects) != u128::from(table.rows) {
                return Err(format!(
                    "has inconsistent row counts for table {:?}",
                    table.name
                ));
            }
        }
        if i64::try_from(total).is_err() {
            return Err(format!(
                "lists {total} rows, which exceeds the supported maximum"
            ));
        }
        Ok(())
    }

    /// Returns every object of the backup except the manifest.
    pub fn objects(&self) -> impl Iterator<Item = &StoredObject> {
        let data = self.tables.iter().flat_map(|table| &table.objects);
        let data = data.chain(&self.transactions);
        std::iter::once(&self.schema).chain(data.map(|object| &object.stored))
    }

    /// Returns the backup's recovery point, according to the commit times in the source's change
    /// log. The backup contains every transaction committed by then; a full backup contains no
    /// later one.
    pub fn until(&self) -> ArchiveTimestamp {
        self.until.unwrap_or(match self.kind {
            BackupKind::Full => self.ended,
            // The end position of the change log was queried after the backup began.
            BackupKind::Incremental => self.began,
        })
    }

    /// Returns the reason why this backup is not the direct successor of `parent`, or `None` if it
    /// is.
    pub fn misfit(&self, parent: &Manifest) -> Option<&'static str> {
        let names = |manifest: &Manifest| -> BTreeSet<String> {
            manifest
                .tables
                .iter()
                .map(|table| table.name.clone())
                .collect()
        };
        let has_same_tables = self.table_changes.copy.is_none()
            && parent.table_changes.is_empty()
            && self.format < IN_PLACE_FORMAT;
        let wrong = [
            (
                self.kind == BackupKind::Full,
                "is not an incremental backup",
            ),
            (
                self.source.identity != parent.source.identity,
                "was taken from the change log of a different server",
            ),
            (
                self.from.is_none() || self.from != parent.to,
                "does not start at the change log position where its parent backup ends",
            ),
            (
                has_same_tables && names(self) != names(parent),
                "contains different tables than its parent backup",
            ),
        ];
        wrong.into_iter().find(|(is, _)| *is).map(|(_, why)| why)
    }

    /// Returns the total stored size of the backup's objects.
    pub fn bytes(&self) -> u64 {
        self.objects().map(|object| object.bytes).sum()
    }

    pub fn rows(&self) -> u64 {
        self.tables.iter().map(|table| table.rows).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::LogOrder;

    fn manifest() -> Manifest {
        let object = DataObject {
            stored: StoredObject::of("data/0000-orders/00000-e1.parquet", b"PAR1"),
            rows: 2,
            digest: Digest { rows: 2, sum: 7 },
            exact: 0,
        };
        Manifest {
            superseded_by: None,
            table_changes: Default::default(),
            format: BackupKind::Full.format(),
            sterna: "0.1.0".to_owned(),
            kind: BackupKind::Full,
            parent: None,
            job: "7f3a9c01aaaaaaaaaaaaaaaaaaaaaaaa".to_owned(),
            began: ArchiveTimestamp::default(),
            ended: ArchiveTimestamp::default(),
            source: BackupSource {
                engine: Engine::Mysql,
                version: "10.11.19-MariaDB".to_owned(),
                identity: None,
                database: None,
                scope: None,
            },
            from: None,
            to: Some(Position {
                order: LogOrder(3, 4_711),
                text: "bin.000003:4711".to_owned(),
            }),
            until: None,
            rank: None,
            schema: StoredObject::of("schema.json", b"{}"),
            tables: vec![ManifestTable {
                name: "orders \"a\"\nb".to_owned(),
                rows: 2,
                objects: vec![object],
            }],
            transactions: Vec::new(),
            notes: Vec::new(),
        }
    }

    #[test]
    fn manifest_round_trips() {
        let (manifest, text) = (manifest(), manifest().to_text());
        assert_eq!(Manifest::parse("b", text.as_bytes()), Ok(manifest.clone()));
        assert_eq!(manifest.rows(), 2);
        assert_eq!(manifest.bytes(), 6);
        // The manual check described in docs/reference/archive-format.md.
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        let (head, last) = lines.split_at(lines.len() - 2);
        assert!(last[0].contains(&sha256(head.concat().as_bytes())));
    }

    #[test]
    fn any_manifest_corruption_is_detected() {
        let text = manifest().to_text().into_bytes();
        for at in 0..text.len() - 2 {
            let mut flipped = text.clone();
            flipped[at] ^= 1;
            assert_ne!(Manifest::parse("b", &flipped), Ok(manifest()), "byte {at}");
            assert!(Manifest::parse("b", &text[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn newer_format_is_reported_regardless_of_other_fields() {
        let text = br#"{"format": 9, "sterna": "3.1.0", "tables": 7}"#;
        let failure = Manifest::parse("b", text).expect_err("the format is newer");
        assert_eq!(failure.code, Code::ArchiveNewer);
        assert!(failure.what.contains("3.1.0"), "{failure}");
    }

    #[test]
    fn incremental_backup_uses_a_format_that_older_versions_reject() {
        let full = manifest();
        let text = full.to_text();
        assert!(text.contains("\"format\": 1") && !text.contains("transactions"));
        let mut next = full.clone();
        next.kind = BackupKind::Incremental;
        next.format = next.kind.format();
        next.parent = Some("2026-12-18T170000Z-7f3a9c01".to_owned());
        next.transactions.clone_from(&next.tables[0].objects);
        next.transactions[0].stored.path = "changes/transactions/1.parquet".to_owned();
        // Versions that support only format 1 reject any higher format.
        assert!(next.format > full.format);
        assert_eq!(
            Manifest::parse("b", next.to_text().as_bytes()),
            Ok(next.clone())
        );
        assert_eq!(next.objects().count(), 3);
        assert!(next.misfit(&full).is_some_and(|why| why.contains("log")));
        next.from.clone_from(&full.to);
        assert_eq!(next.misfit(&full), None);
        next.tables.clear();
        assert_eq!(
            next.misfit(&full),
            Some("contains different tables than its parent backup")
        );
        assert!(full.misfit(&full).is_some());
    }

    #[test]
    fn abandoned_backup_has_no_manifest() {
        let note = AbandonedMarker {
            given_up: ArchiveTimestamp::default(),
        };
        let text = serde_json::to_vec(&note).expect("the marker serializes");
        assert_eq!(parse_abandoned_marker(&text), Some(note));
        let failure = Manifest::parse("b", &text).expect_err("the marker is not a manifest");
        assert_eq!(failure.code, Code::NoSuchBackup);
        assert_eq!(
            parse_abandoned_marker(manifest().to_text().as_bytes()),
            None
        );
    }
}
