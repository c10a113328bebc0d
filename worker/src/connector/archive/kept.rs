//! What a backup's `schema.json` holds: the source's tables and all else of its schema, as a plan for
//! another server of the kind has them.

use std::collections::BTreeMap;

use common::archive::{excerpt, sha256};
use common::code::Code;
use common::job::JobSpec;
use common::limits::MESSAGE_BYTES_MAX;
use common::naming;
use common::plan::TablePlan;
use common::schema::{CellForm, EndpointFacts, Engine, SchemaObject, TableSchema, needs};
use serde::{Deserialize, Serialize};

use crate::connector::{DefineWork, Error, Result};

/// Characters of a table's name in that of its folder: any may be followed by an escape of three.
const SHOWN_MAX: usize = 40;
/// Caps the row and byte estimates of a table, so that the planner can add them without overflow.
const ESTIMATE_MAX: u64 = 1 << 45;

/// See the module.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schema {
    pub engine: Engine,
    /// As the server said it.
    pub version: String,
    /// What the source called the schema of tables that name none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_schema: Option<String>,
    pub tables: Vec<Table>,
    pub objects: Vec<SchemaObject>,
}

/// A table, and how its rows are kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    /// Below `data/`.
    pub folder: String,
    /// Canonical where a rule has changed the rows.
    pub form: CellForm,
    #[serde(flatten)]
    pub schema: TableSchema,
}

impl Schema {
    pub fn of(engine: Engine, version: String, work: &DefineWork) -> Schema {
        let kept = |table: &TablePlan| Table {
            folder: folder(&table.target.full_name()),
            form: table.form,
            schema: table.target.clone(),
        };
        Schema {
            engine,
            version,
            default_schema: naming::default_schema(&work.spec.source),
            tables: work.tables.iter().map(kept).collect(),
            objects: objects_of(work),
        }
    }

    /// The objects that go with the tables which a job chooses.
    pub fn objects_for(&self, spec: &JobSpec, notes: &mut Vec<String>) -> Vec<SchemaObject> {
        let chosen = spec.choose(self.engine, self.tables.iter().map(|table| &table.schema));
        let mut objects = needs::of_chosen(&self.objects, &chosen, notes);
        // The version that an application has given its file is that of all its tables.
        for object in objects.iter_mut().filter(|one| one.kind == "pragma") {
            object.optional |= spec.restores_some();
        }
        objects
    }

    pub fn to_text(&self) -> Result<Vec<u8>> {
        serde_json::to_vec_pretty(self)
            .map_err(|error| Error::permanent(Code::Internal, error.to_string()))
    }

    pub fn parse(path: &str, text: &[u8]) -> Result<Schema> {
        let damaged = |why: &str| {
            let what = format!("cannot read schema file {path}: {}", excerpt(why));
            Error::permanent(Code::ArchiveDamaged, what)
        };
        let mut schema: Schema =
            serde_json::from_slice(text).map_err(|error| damaged(&error.to_string()))?;
        // The schema came from a plan, which fit into one message, and a restore sends it to the Raft log.
        if text.len() > MESSAGE_BYTES_MAX
            && serde_json::to_vec(&schema).is_ok_and(|compact| compact.len() > MESSAGE_BYTES_MAX)
        {
            return Err(damaged("the schema exceeds the maximum size of a job plan"));
        }
        for Table { schema, .. } in &mut schema.tables {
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
            writers_max: super::WRITERS_MAX,
            folds_names: false,
            archive: Some(backup.to_owned()),
            schema: self.default_schema.clone(),
        }
    }

    /// The table of that name.
    pub fn table(&self, wanted: &TableSchema) -> Result<&Table> {
        let same = |table: &&Table| {
            table.schema.name == wanted.name && table.schema.schema == wanted.schema
        };
        self.tables.iter().find(same).ok_or_else(|| {
            let what = format!("the backup has no table {}", wanted.full_name());
            Error::permanent(Code::ArchiveDamaged, what)
        })
    }
}

/// A job's objects, with the tables that they need called as the backup calls them.
pub fn objects_of(work: &DefineWork) -> Vec<SchemaObject> {
    let called = |table: &TablePlan| (table.source.full_name(), table.target.full_name());
    let called: BTreeMap<String, String> = work.tables.iter().map(called).collect();
    let mut objects = work.objects.clone();
    for name in objects.iter_mut().flat_map(|object| &mut object.needs) {
        *name = called.get(name).unwrap_or(name).clone();
    }
    objects
}

/// `orders-1f3a9c02`: people find it, and no two tables share one, whatever a file system thinks of case
/// and of other scripts.
pub fn folder(name: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    let shown = name
        .chars()
        .take(SHOWN_MAX)
        .map(|c| if plain(c) { c } else { '_' });
    let shown: String = shown.collect();
    format!("{shown}-{}", &sha256(name.as_bytes())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_are_names_that_every_store_takes() {
        assert!(folder("shop.orders").starts_with("shop.orders-"));
        let long = folder(&"ä/".repeat(100));
        assert!(
            long.len() == SHOWN_MAX + 9 && long.starts_with("____"),
            "{long}"
        );
        assert_ne!(folder("Orders"), folder("orders"));
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        // Serde cannot list these fields. Add a new field to the golden file too.
        let _ = |Table {
                     folder: _,
                     form: _,
                     schema: _,
                 }: Table| ();
        test_support::golden::GoldenFiles::default()
            .json::<Schema>("archive/schema")
            .verify();
    }
}
