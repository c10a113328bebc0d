//! The `schema.json` file of a backup: the source's tables and other schema objects, as planned for
//! a target of the same engine.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{Manifest, SchemaChange, excerpt, sha256};
use common::base::error_code::Code;
use common::base::limits::MESSAGE_BYTES_MAX;
use common::cdc::foreign_key_cascade::reached_from_outside;
use common::plan::capabilities::log_gap;
use common::plan::{TablePlan, naming};
use common::schema::access_control::AccessRule;
use common::schema::{
    CellForm, EndpointFacts, Engine, SchemaObject, TableSchema, object_dependencies,
};
use common::spec::job::JobSpec;
use common::stored;
use connector_base::{DdlRequest, Error, Result};
use serde::{Deserialize, Serialize};

use super::object_operations::StoreFolder;

/// Maximum number of characters of a table name used in its folder name. Leaves room for
/// three-character escapes.
const FOLDER_NAME_CHARS_MAX: usize = 40;
/// Caps the row and byte estimates of a table, so that the planner can add them without overflow.
const ESTIMATE_MAX: u64 = 1 << 45;

/// The contents of a backup's `schema.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupSchema {
    pub engine: Engine,
    /// Version string reported by the source server.
    pub version: String,
    /// The source's default schema, which applies to unqualified tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_schema: Option<String>,
    pub tables: Vec<ArchivedTable>,
    pub objects: Vec<SchemaObject>,
    /// Accounts, owners and privileges, without passwords; `None` if they were not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accounts: Option<Vec<AccessRule>>,
    /// The schema changes since the parent backup, in log order. The manifest would show their
    /// statements unencrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<SchemaChange>,
}

/// A table definition, with the location and cell form of its rows in the backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ArchivedTable {
    /// Name of the table's folder under `data/`.
    pub folder: String,
    /// Form of the stored cells. Canonical if a transformation rule changed the rows.
    pub form: CellForm,
    #[serde(flatten)]
    pub schema: TableSchema,
    /// The definition on the source, if rules or casts changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<TableSchema>>,
}

impl ArchivedTable {
    pub(crate) fn from_plan(table: &TablePlan) -> ArchivedTable {
        ArchivedTable {
            folder: table_folder_name(&table.target.full_name()),
            form: table.form,
            schema: table.target.clone(),
            source: (table.form != CellForm::Native
                || table.source.place() != table.target.place())
            .then(|| Box::new(source_definition(table))),
        }
    }

    /// Returns the table's definition on the source.
    pub fn source(&self) -> &TableSchema {
        self.source.as_deref().unwrap_or(&self.schema)
    }
}

impl BackupSchema {
    /// Returns the tables that the source's change log does not cover. Each backup copies them.
    pub fn deferred_tables(&self) -> impl Iterator<Item = &ArchivedTable> {
        let cascaded = self.cascaded_tables();
        self.tables.iter().filter(move |table| {
            log_gap(self.engine, table.source(), table.form).is_some()
                || cascaded.contains(&table.source().full_name())
        })
    }

    /// Returns the source names of the tables that unlogged cascades from outside the backup reach.
    pub fn cascaded_tables(&self) -> BTreeSet<String> {
        if !self.engine.dialect().omits_cascades(&self.version) {
            return BTreeSet::new();
        }
        reached_from_outside(&Vec::from_iter(
            self.tables.iter().map(ArchivedTable::source),
        ))
    }

    /// Reads the schema file of the complete backup in `folder`.
    pub async fn read(folder: &StoreFolder, manifest: &Manifest) -> Result<BackupSchema> {
        BackupSchema::parse(&manifest.schema.path, &folder.read(&manifest.schema).await?)
    }

    pub(crate) fn from_work(engine: Engine, version: String, work: &DdlRequest) -> BackupSchema {
        BackupSchema {
            engine,
            version,
            default_schema: naming::default_schema(&work.spec.source),
            tables: work.tables.iter().map(ArchivedTable::from_plan).collect(),
            objects: archived_objects(work),
            accounts: None,
            changes: Vec::new(),
        }
    }

    /// Returns the schema objects to restore with the tables that `spec` selects.
    pub(crate) fn objects_for(&self, spec: &JobSpec, notes: &mut Vec<String>) -> Vec<SchemaObject> {
        let chosen = spec.choose(self.engine, self.tables.iter().map(|table| &table.schema));
        let mut objects = object_dependencies::objects_for_tables(&self.objects, &chosen, notes);
        // A SQLite version pragma describes the whole database, so it is optional in a partial
        // restore.
        for object in objects.iter_mut().filter(|one| one.kind == "pragma") {
            object.optional |= spec.restores_some();
        }
        objects
    }

    pub fn to_json(&self) -> Result<Vec<u8>> {
        serde_json::to_vec_pretty(&stored::versioned(self))
            .map_err(|error| Error::permanent(Code::Internal, error.to_string()))
    }

    pub fn parse(path: &str, text: &[u8]) -> Result<BackupSchema> {
        let damaged = |why: &str| {
            let what = format!("cannot read schema file {path}: {}", excerpt(why));
            Error::permanent(Code::ArchiveDamaged, what)
        };
        let mut schema: BackupSchema =
            stored::from_json(text).map_err(|error| damaged(&error.to_string()))?;
        // The schema came from a plan, which fit into one message, and a restore sends it to the Raft log.
        if text.len() > MESSAGE_BYTES_MAX
            && serde_json::to_vec(&schema).is_ok_and(|compact| compact.len() > MESSAGE_BYTES_MAX)
        {
            return Err(damaged(&format!(
                "its {} bytes exceed the job plan limit of {MESSAGE_BYTES_MAX} bytes",
                text.len()
            )));
        }
        for ArchivedTable { schema, .. } in &mut schema.tables {
            schema.rows_estimate = schema.rows_estimate.min(ESTIMATE_MAX);
            schema.bytes_estimate = schema.bytes_estimate.min(ESTIMATE_MAX);
        }
        Ok(schema)
    }

    pub fn facts(&self, backup: &str) -> EndpointFacts {
        EndpointFacts {
            engine: self.engine,
            version: self.version.clone(),
            durable_prepare: true,
            writers_max: crate::WRITERS_MAX,
            has_unknown_encoding: false,
            folds_names: false,
            archive: Some(backup.to_owned()),
            schema: self.default_schema.clone(),
        }
    }

    /// Returns the table with the same schema and name as `schema`, or an error if the backup lacks
    /// it.
    pub fn table(&self, schema: &TableSchema) -> Result<&ArchivedTable> {
        let same = |table: &&ArchivedTable| {
            table.schema.name == schema.name && table.schema.schema == schema.schema
        };
        self.tables.iter().find(same).ok_or_else(|| {
            let what = format!("the backup has no table {}", schema.full_name());
            Error::permanent(Code::ArchiveDamaged, what)
        })
    }
}

/// Returns the source's definition of a table in a backup's plan. The plan reads generated columns as
/// ordinary ones, and keeps their expressions only in the archived definition.
pub fn source_definition(table: &TablePlan) -> TableSchema {
    let mut source = table.source.clone();
    for column in &mut source.columns {
        column.generated = table
            .target
            .column(&column.name)
            .and_then(|archived| archived.generated.clone());
    }
    source
}

/// Returns the job's schema objects, with their table dependencies renamed to the names used in the
/// backup.
pub(crate) fn archived_objects(work: &DdlRequest) -> Vec<SchemaObject> {
    let called = |table: &TablePlan| (table.source.full_name(), table.target.full_name());
    let called: BTreeMap<String, String> = work.tables.iter().map(called).collect();
    let mut objects = work.objects.clone();
    for name in objects.iter_mut().flat_map(|object| &mut object.needs) {
        *name = called.get(name).unwrap_or(name).clone();
    }
    objects
}

/// Returns the folder name for a table, such as `orders-1f3a9c02`. The hash keeps names distinct
/// regardless of how a file system treats case and non-ASCII characters.
pub(crate) fn table_folder_name(name: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    let shown = name
        .chars()
        .take(FOLDER_NAME_CHARS_MAX)
        .map(|c| if plain(c) { c } else { '_' });
    let shown: String = shown.collect();
    format!("{shown}-{}", &sha256(name.as_bytes())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_names_are_portable_and_distinct() {
        assert!(table_folder_name("shop.orders").starts_with("shop.orders-"));
        let long = table_folder_name(&"ä/".repeat(100));
        assert!(
            long.len() == FOLDER_NAME_CHARS_MAX + 9 && long.starts_with("____"),
            "{long}"
        );
        assert_ne!(table_folder_name("Orders"), table_folder_name("orders"));
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        // Serde cannot list these fields. Add a new field to the golden file too.
        let _ = |ArchivedTable {
                     folder: _,
                     form: _,
                     schema: _,
                     source: _,
                 }: ArchivedTable| ();
        test_support::golden::GoldenFiles::default()
            .json::<BackupSchema>("archive/schema")
            .verify();
    }
}
