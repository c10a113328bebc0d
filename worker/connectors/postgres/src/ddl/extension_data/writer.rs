//! Stages rows in temporary tables and merges them into configuration tables, in one transaction.

use async_trait::async_trait;
use common::base::limits::DDL_DEADLINE_MS;
use common::schema::SchemaObject;
use connector_base::api::extension_data::{
    ExtensionReader, ExtensionWriter, OwnerTags, TableMerge,
};
use connector_base::{Result, Role};

use super::merge_sql::{StagedTable, owner_tag};
use super::reader::counterpart;
use crate::catalog::extension_tables::{self, ConfigTable};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::ddl::create_objects::is_missing_dependency;
use crate::ddl::sql_builder::object_script;

/// The timeout releases the row locks of a worker that hangs.
const BEGIN: &str = "BEGIN; SET LOCAL idle_in_transaction_session_timeout = '2min'; SET LOCAL \
    client_min_messages = error; SET LOCAL sterna.changed = 'off'; SAVEPOINT merged";
const KEEP: &str = "RELEASE merged; SAVEPOINT merged";

pub(super) struct Writer {
    session: PgSession,
    found: Vec<ConfigTable>,
    staged: Vec<StagedTable>,
    stages: u32,
    is_trial: bool,
}

impl Writer {
    pub(super) async fn begin(host: &PgEndpoint, trial: Option<&[SchemaObject]>) -> Result<Writer> {
        let mut session = host.open_new(Role::Target, PgPurpose::Load).await?;
        session.run(BEGIN).await?;
        if let Some(objects) = trial {
            let mut scripts = vec![format!(
                "CREATE SCHEMA IF NOT EXISTS {}",
                ident(&host.schema)
            )];
            scripts.extend(extension_scripts(objects));
            for sql in scripts {
                // The `objects` check reports what cannot be created.
                if session.run(&format!("{sql}; {KEEP}")).await.is_err() {
                    session.run("ROLLBACK TO merged").await?;
                }
            }
        }
        Ok(Writer {
            found: extension_tables::read(&mut session).await?,
            session,
            staged: Vec::new(),
            stages: 0,
            is_trial: trial.is_some(),
        })
    }

    /// Returns the values that `sql` selects. An error undoes everything since the last merge. A trial
    /// gets `None` if a row names a table or function, which the job has yet to create.
    async fn run(&mut self, sql: &str) -> Result<Option<OwnerTags>> {
        let failed = match self.session.rows_within(sql, DDL_DEADLINE_MS).await {
            Ok(rows) => return Ok(Some(rows.into_iter().flatten().flatten().collect())),
            Err(failed) => failed,
        };
        self.staged.clear();
        // This fails only if the connection is lost, which the first error reports.
        let _ = self.session.run("ROLLBACK TO merged").await;
        if self.is_trial && is_missing_dependency(&failed.sqlstate) {
            return Ok(None);
        }
        Err(failed.into())
    }
}

/// Returns the scripts that create the extensions among `objects`, and their schemas.
fn extension_scripts(objects: &[SchemaObject]) -> Vec<String> {
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object.kind == kind);
    let extensions = Vec::from_iter(of_kind("extension").map(object_script));
    let schemas =
        of_kind("schema").filter(|schema| extensions.iter().any(|sql| sql.contains(&schema.name)));
    let mut scripts = Vec::from_iter(schemas.map(object_script));
    scripts.extend(extensions);
    scripts
}

#[async_trait]
impl ExtensionWriter for Writer {
    async fn stage(
        &mut self,
        merge: &TableMerge,
        reader: &mut dyn ExtensionReader,
    ) -> Result<OwnerTags> {
        self.stages += 1;
        let mut table = StagedTable {
            config: counterpart(&self.found, &merge.table)?.clone(),
            merge: merge.clone(),
            stage: format!("pg_temp.sterna_stage_{}", self.stages),
            owned_keys: OwnerTags::new(),
        };
        if table.needs_owned_keys() {
            let sql = table.owner_keys_sql(&table.config.relation);
            let Some(mut keys) = self.run(&sql).await? else {
                return Ok(OwnerTags::new());
            };
            keys.retain(|key| merge.owned.contains(&owner_tag(key)));
            table.owned_keys = keys;
        }
        let mut sql = table.create_sql();
        while self.run(&sql).await?.is_some() {
            let page = reader.next_page().await?;
            if page.is_empty() {
                let stage = &table.stage;
                let sql = format!("ANALYZE {stage}; {}", table.owner_keys_sql(stage));
                self.staged.push(table);
                let keys = self.run(&sql).await?.unwrap_or_default();
                return Ok(keys.iter().map(|key| owner_tag(key)).collect());
            }
            sql = table.insert_sql(&page);
        }
        Ok(OwnerTags::new())
    }

    async fn merge(&mut self) -> Result<bool> {
        let staged = std::mem::take(&mut self.staged);
        let mut blocks = Vec::from_iter(staged.iter().rev().map(StagedTable::delete_block));
        blocks.extend(staged.iter().map(|table| table.write_block(self.is_trial)));
        // A rollback does not undo `setval`.
        if !self.is_trial {
            blocks.extend(staged.iter().map(StagedTable::owned_sequences_block));
        }
        let sql = format!(
            "SET CONSTRAINTS ALL DEFERRED; DO {}; SET CONSTRAINTS ALL IMMEDIATE; {KEEP}; SHOW sterna.changed",
            quote_literal(&format!("BEGIN {} END", blocks.join("\n")))
        );
        Ok(self
            .run(&sql)
            .await?
            .is_some_and(|setting| setting.contains("on")))
    }

    async fn commit(&mut self) -> Result<()> {
        self.session.run("COMMIT").await?;
        Ok(())
    }
}
