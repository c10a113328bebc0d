//! The `timeline` key of a backup's schema file: how its tables descend from those of the parent
//! backup, and their identities on the source.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::DdlLog;
use common::archive::{IN_PLACE_FORMAT, Manifest, excerpt};
use common::base::error_code::Code;
use common::schema::difference::ColumnOrigins;
use common::schema::history::TableHistory;
use common::schema::inventory::Item;
use common::schema::locale::DatabaseLocale;
use common::schema::{ObjectStage, TableSchema};
use common::stored;
use connector_base::{Error, Result};
use serde::{Deserialize, Serialize};

use super::object_operations::StoreFolder;
use super::schema_file::BackupSchema;

/// The reserved lane in which a CDC task commits the timeline of its backup.
pub(crate) const TIMELINE_LANE: u32 = 0xffef;

/// Tables are listed by their source names at the end of the backup. Created and altered tables have
/// the same names in the backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SchemaTimeline {
    /// The histories with which the next incremental backup reads the change log.
    pub histories: BTreeMap<String, TableHistory>,
    /// The new tables whose rows are all in this backup's change files.
    pub created: BTreeSet<String>,
    /// The altered tables whose earlier rows remain valid.
    pub altered: BTreeMap<String, EarlierDefinition>,
    /// The DDL since the parent backup.
    pub ddl: DdlLog,
}

/// The definition of a table at the start of the backup that altered it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierDefinition {
    pub table: TableSchema,
    /// The origins of the columns at the end of the backup.
    pub origins: ColumnOrigins,
    /// The number of leading change files that have the earlier layout; set when the backup completes.
    pub files: usize,
}

impl EarlierDefinition {
    pub fn new(table: TableSchema, origins: ColumnOrigins) -> Self {
        Self {
            table,
            origins,
            files: 0,
        }
    }
}

impl SchemaTimeline {
    /// Returns whether a restore needs the timeline to read the backup's rows.
    pub(crate) fn affects_rows(&self) -> bool {
        !self.created.is_empty() || !self.altered.is_empty()
    }

    /// Reads the schema file of a complete backup. Older Sterna versions wrote no timeline.
    pub(crate) async fn read(
        folder: &StoreFolder,
        manifest: &Manifest,
    ) -> Result<(BackupSchema, Option<Self>)> {
        let (schema, extension) = read_schema_file(folder, manifest).await?;
        Ok((schema, extension.timeline))
    }

    /// Reads the created and altered tables of a backup, if its format allows any.
    pub(crate) async fn read_lineage(folder: &StoreFolder, manifest: &Manifest) -> Result<Self> {
        if manifest.format < IN_PLACE_FORMAT {
            return Ok(Self::default());
        }
        let mut timeline = Self::read(folder, manifest).await?.1.unwrap_or_default();
        timeline.histories.clear();
        timeline.ddl = DdlLog::default();
        Ok(timeline)
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        stored::from_json(text).map_err(damaged)
    }

    /// Returns the lane and text to commit with a checkpoint.
    pub fn to_lane(&self) -> Result<(u32, String)> {
        Ok((TIMELINE_LANE, stored::to_json(self)))
    }

    /// Records which views, triggers and similar objects name a created or renamed table. The plan omits
    /// these dependencies, because it has only the parent's tables.
    pub(crate) fn add_dependencies(&self, schema: &mut BackupSchema) {
        for table in &schema.tables {
            let name = table.schema.full_name();
            let is_renamed = self
                .altered
                .get(&name)
                .is_some_and(|earlier| earlier.table.full_name() != name);
            if !is_renamed && !self.created.contains(&name) {
                continue;
            }
            for object in &mut schema.objects {
                let mut statements = object.statements.iter();
                if object.stage == ObjectStage::AfterData
                    && statements.any(|sql| mentions(sql, &table.schema.name))
                {
                    object.needs.push(name.clone());
                }
            }
        }
    }
}

/// The keys of a schema file besides those of [`BackupSchema`].
#[derive(Deserialize)]
pub(crate) struct SchemaExtension {
    pub timeline: Option<SchemaTimeline>,
    /// The items of the source that the backup lacks.
    #[serde(default)]
    pub omitted: Vec<Item>,
    pub locale: Option<DatabaseLocale>,
}

pub(crate) async fn read_schema_file(
    folder: &StoreFolder,
    manifest: &Manifest,
) -> Result<(BackupSchema, SchemaExtension)> {
    let text = folder.read(&manifest.schema).await?;
    let schema = BackupSchema::parse(&manifest.schema.path, &text)?;
    Ok((schema, stored::from_json(&text).map_err(damaged)?))
}

pub(crate) fn to_schema_file(
    schema: &BackupSchema,
    timeline: Option<&SchemaTimeline>,
    omitted: &[Item],
    locale: Option<DatabaseLocale>,
) -> Result<Vec<u8>> {
    #[derive(Serialize)]
    struct File<'a> {
        #[serde(flatten)]
        schema: &'a BackupSchema,
        #[serde(skip_serializing_if = "Option::is_none")]
        timeline: Option<&'a SchemaTimeline>,
        #[serde(skip_serializing_if = "<[Item]>::is_empty")]
        omitted: &'a [Item],
        #[serde(skip_serializing_if = "Option::is_none")]
        locale: Option<DatabaseLocale>,
    }
    serde_json::to_vec_pretty(&stored::versioned(&File {
        schema,
        timeline,
        omitted,
        locale,
    }))
    .map_err(damaged)
}

/// Returns whether `sql` contains `name` other than as a part of a longer name.
pub(crate) fn mentions(sql: &str, name: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    sql.match_indices(name).any(|(at, _)| {
        !sql[..at].ends_with(is_in_name) && !sql[at + name.len()..].starts_with(is_in_name)
    })
}

fn damaged(error: serde_json::Error) -> Error {
    let what = format!(
        "the schema timeline of a backup is invalid: {}",
        excerpt(&error.to_string())
    );
    Error::permanent(Code::ArchiveDamaged, what)
}
