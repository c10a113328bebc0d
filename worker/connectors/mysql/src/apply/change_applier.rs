//! Applies batches of net changes to a MySQL target. Rows are deleted by key lists and inserted
//! through the bulk load path. The shared `FencedApplier` orders the steps and maintains the fence
//! and checkpoints.
//!
//! `foreign_key_checks` is off, so tables can be changed in any order and nothing cascades.
//! `unique_checks` stays on.

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::base::limits;
use common::cdc::net_changes::{NetChanges, RowPatch};
use common::plan::TablePlan;
use common::row::batch::RowBatch;
use connector_base::api::foreign_key_row_search::RowSearch;
use connector_base::shared::recovery;
use connector_base::shared::recovery::fenced_applier::{ApplyBackend, FencedApplier, MissingKeys};
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::{ApplierRequest, Error, Result, TableSwap, TargetApplier};

pub use super::foreign_key_row_lookup::search_source;
pub use super::reload_table_swap::{drop_staging_databases, redirect_to_staging};
use super::row_conditions::RowMatcher;
use super::{alter_table, foreign_key_row_lookup, reload_table_swap};
use crate::connection::galera;
use crate::connection::quote::table_name;
use crate::connection::session::{MysqlHost, MysqlSession, StatementOutcome};
use crate::ddl::leased_session::MysqlDdlSession;
use crate::load::{MysqlTableLoader, partition_writer, set_non_strict};

/// Maximum number of keys per statement. With too many keys, the range optimizer falls back to a
/// full table scan.
const MAX_KEYS_PER_STATEMENT: usize = 1_000;
/// Approximate size limit of one request to the server, in bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum number of rows in a batch that is written with `INSERT` instead of `LOAD DATA`.
const SMALL_BATCH_ROWS: usize = 100;
const SMALL_BATCH_BYTES: usize = 64 << 10;
const SAVEPOINT: &str = "SAVEPOINT sterna_set; ";

pub fn open_applier(host: &MysqlHost, work: ApplierRequest) -> Result<Box<dyn TargetApplier>> {
    let sets = MysqlApplyEngine {
        host: host.clone(),
        work: work.clone(),
        tables: BTreeMap::new(),
    };
    Ok(Box::new(FencedApplier::new(sets, work)))
}

/// The state needed to apply deletes, inserts and updates to one target table.
struct MysqlTableApplier {
    name: String,
    /// The unquoted table name, for messages.
    display_name: String,
    loader: MysqlTableLoader,
    matcher: RowMatcher,
}

struct MysqlApplyEngine {
    host: MysqlHost,
    work: ApplierRequest,
    tables: BTreeMap<TableNo, MysqlTableApplier>,
}

/// Builds the error for a target row that is unexpectedly missing or already exists.
fn replay_mismatch(what: String) -> Error {
    Error::permanent(Code::ReplayMismatch, what)
}

/// Returns all cells of the batch in row-major order.
fn flatten_cells(batch: &RowBatch) -> Vec<Option<&[u8]>> {
    batch.cells().collect()
}

impl MysqlTableApplier {
    fn new(host: &MysqlHost, plan: &TablePlan) -> MysqlTableApplier {
        MysqlTableApplier {
            name: table_name(&host.database, &plan.target),
            display_name: plan.target.full_name(),
            loader: MysqlTableLoader::new(&host.database, &plan.target, plan.form),
            matcher: RowMatcher::from_plan(plan),
        }
    }

    async fn delete(
        &self,
        session: &mut MysqlSession,
        begin: &mut String,
        changes: &NetChanges,
    ) -> Result<()> {
        let cells = flatten_cells(&changes.deletes);
        let width = self.matcher.column_count();
        if changes.deletes.columns() != width {
            let what = format!(
                "table {}: delete keys have {} values, expected {width}",
                self.display_name,
                changes.deletes.columns()
            );
            return Err(Error::permanent(Code::Internal, what));
        }
        if !self.matcher.has_key {
            return self
                .delete_keyless_rows(session, begin, changes, &cells)
                .await;
        }
        let keys: Vec<&[Option<&[u8]>]> = cells.chunks(width.max(1)).collect();
        let mariadb = session.info.mariadb;
        if changes.strict {
            begin.push_str(SAVEPOINT);
        }
        let mut at = 0;
        while at < keys.len() {
            let (mut chunk, mut bytes) = (0, 0);
            while at + chunk < keys.len()
                && chunk < MAX_KEYS_PER_STATEMENT
                && bytes < MESSAGE_BYTES / 4
            {
                let key = keys[at + chunk].iter();
                bytes += key
                    .map(|cell| cell.map_or(0, <[u8]>::len) + 16)
                    .sum::<usize>();
                chunk += 1;
            }
            let chunk = &keys[at..at + chunk];
            let sql = format!(
                "{begin}DELETE FROM {} WHERE {}",
                self.name,
                self.matcher.match_any_key(chunk, mariadb)
            );
            begin.clear();
            let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            let deleted = done.last().map_or(0, |done| done.affected);
            if changes.strict && deleted != chunk.len() as u64 {
                return Err(self.missing_key_error(session, &keys).await);
            }
            at += chunk.len();
        }
        Ok(())
    }

    /// Builds an error that names the first key that does not match exactly one row. Rolls back the
    /// deletes of this batch before searching.
    async fn missing_key_error(
        &self,
        session: &mut MysqlSession,
        keys: &[&[Option<&[u8]>]],
    ) -> Error {
        match self.describe_missing_key(session, keys).await {
            Ok(what) => replay_mismatch(what),
            Err(error) => error,
        }
    }

    async fn describe_missing_key(
        &self,
        session: &mut MysqlSession,
        keys: &[&[Option<&[u8]>]],
    ) -> Result<String> {
        session.run("ROLLBACK TO SAVEPOINT sterna_set").await?;
        let mariadb = session.info.mariadb;
        let mut rest = keys;
        while rest.len() > 1 {
            let (first, second) = rest.split_at((rest.len() / 2).min(MAX_KEYS_PER_STATEMENT));
            let hit = self
                .count_matching(session, &self.matcher.match_any_key(first, mariadb))
                .await?;
            rest = if hit == first.len() as u64 {
                second
            } else {
                first
            };
        }
        let Some(key) = rest.first() else {
            return Ok(format!(
                "table {}: a row that was changed on the source is missing on the target",
                self.display_name
            ));
        };
        let hit = self
            .count_matching(session, &self.matcher.match_key(key))
            .await?;
        Ok(format!(
            "table {}: cannot apply a change: {hit} target rows have the key {}, expected 1",
            self.display_name,
            self.matcher.describe_row(key)
        ))
    }

    async fn count_matching(&self, session: &mut MysqlSession, condition: &str) -> Result<u64> {
        let sql = format!("SELECT COUNT(*) FROM {} WHERE {condition}", self.name);
        let count = session.query_value(&sql).await?;
        Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
    }

    /// Deletes rows from a table without a key by matching all columns. Removes one duplicate for
    /// each occurrence of a row in `cells`.
    async fn delete_keyless_rows(
        &self,
        session: &mut MysqlSession,
        begin: &mut String,
        changes: &NetChanges,
        cells: &[Option<&[u8]>],
    ) -> Result<()> {
        let mut copies: BTreeMap<&[Option<&[u8]>], u64> = BTreeMap::new();
        for row in cells.chunks(self.matcher.column_count().max(1)) {
            *copies.entry(row).or_default() += 1;
        }
        if self.matcher.column_count() == 0 && changes.deletes.rows() > 0 {
            copies.insert(&[], changes.deletes.rows() as u64);
        }
        let all: Vec<(&[Option<&[u8]>], u64)> = copies.into_iter().collect();
        let mut at = 0;
        while at < all.len() {
            let mut sql = std::mem::take(begin);
            let (before, first) = (sql.matches("; ").count(), at);
            while at < all.len() && (at == first || sql.len() < MESSAGE_BYTES / 4) {
                let (row, n) = all[at];
                sql.push_str(if at > first { "; " } else { "" });
                let condition = self.matcher.match_whole_row(row, session.info.mariadb);
                sql.push_str(&format!(
                    "DELETE FROM {} WHERE {condition} LIMIT {n}",
                    self.name
                ));
                at += 1;
            }
            let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            let done = done.get(before..).unwrap_or(&[]);
            for ((row, n), done) in all[first..at].iter().zip(done) {
                if changes.strict && done.affected != *n {
                    let (title, deleted) = (&self.display_name, done.affected);
                    let row = self.matcher.describe_row(row);
                    return Err(replay_mismatch(format!(
                        "table {title}: cannot apply a change: {deleted} target rows match \
                         {row}, expected {n}"
                    )));
                }
            }
        }
        Ok(())
    }

    async fn insert(&self, session: &mut MysqlSession, changes: &mut NetChanges) -> Result<()> {
        let rows = std::mem::take(&mut changes.inserts);
        if rows.is_empty() {
            return Ok(());
        }
        let few = rows.rows() <= SMALL_BATCH_ROWS && rows.bytes() <= SMALL_BATCH_BYTES;
        let loaded = if few {
            self.loader.load_small_batch(session, rows).await
        } else {
            self.loader.load_batch(session, rows).await
        };
        loaded.map_err(|mut error| {
            // ER_DUP_ENTRY: a row with this key already exists.
            if changes.strict && crate::error::is_duplicate_key(&error) {
                let what = std::mem::take(&mut error.failure.what);
                error.failure = Failure::new(Code::ReplayMismatch, what);
            }
            error
        })
    }

    async fn apply_patches(
        &self,
        session: &mut MysqlSession,
        patches: &[RowPatch],
        strict: bool,
    ) -> Result<MissingKeys> {
        let mut missed = Vec::new();
        let mut at = 0;
        while at < patches.len() {
            let (mut sql, first) = (String::new(), at);
            let lax = self.count_invalid_enums(&patches[at]) > 0;
            while at < patches.len() && (at == first || sql.len() < MESSAGE_BYTES / 4) {
                let patch = &patches[at];
                if (self.count_invalid_enums(patch) > 0) != lax {
                    break;
                }
                let key: Vec<Option<&[u8]>> = patch.key.iter().map(|c| Some(&c[..])).collect();
                let mut sets = Vec::with_capacity(patch.cells.len());
                for (column, cell) in &patch.cells {
                    let set = self.loader.assignment(*column as usize, cell.as_deref())?;
                    sets.push(set);
                }
                sql.push_str(if at > first { "; " } else { "" });
                let condition = self.matcher.match_key(&key);
                if sets.is_empty() {
                    sql.push_str("DO 0")
                } else {
                    sql.push_str(&format!(
                        "UPDATE {} SET {} WHERE {condition}",
                        self.name,
                        sets.join(", ")
                    ))
                }
                at += 1;
            }
            if lax {
                set_non_strict(session, true).await?;
            }
            let done = session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            if lax {
                set_non_strict(session, false).await?;
            }
            for (patch, done) in patches[first..at].iter().zip(done) {
                self.check_patch(patch, done, strict, &mut missed)?;
            }
        }
        Ok(missed)
    }

    fn count_invalid_enums(&self, patch: &RowPatch) -> u64 {
        self.loader.invalid_enums_in_cells(&patch.cells)
    }

    fn check_patch(
        &self,
        patch: &RowPatch,
        done: StatementOutcome,
        strict: bool,
        missed: &mut MissingKeys,
    ) -> Result<()> {
        let key: Vec<Option<&[u8]>> = patch.key.iter().map(|c| Some(&c[..])).collect();
        let row = self.matcher.describe_row(&key);
        if u64::from(done.warnings) != self.count_invalid_enums(patch) {
            let what = format!(
                "table {}: server warnings indicate that the target changed a value while \
                 updating the row with {row}",
                self.display_name
            );
            return Err(Error::permanent(Code::ValueChanged, what));
        }
        match done.affected {
            _ if patch.cells.is_empty() => {}
            1 => {}
            hit if strict || hit > 1 => {
                let title = &self.display_name;
                let what = format!(
                    "table {title}: cannot apply an update: {hit} target rows have the key \
                     {row}, expected 1"
                );
                return Err(replay_mismatch(what));
            }
            _ => missed.push(patch.key.clone()),
        }
        Ok(())
    }
}

#[async_trait]
impl ApplyBackend for MysqlApplyEngine {
    type Session = MysqlSession;

    const BEGIN: &'static str = "BEGIN";

    async fn connect(&self) -> Result<(MysqlSession, Option<MetadataTables>)> {
        partition_writer::connect_target(&self.host).await
    }

    async fn configure_session(&mut self, session: &mut MysqlSession) -> Result<()> {
        let settings: &[&str] = if session.info.mariadb {
            // Prevent the optimizer from converting a long IN list into a derived table.
            &[
                "SET SESSION in_predicate_conversion_threshold = 0",
                "SET SESSION optimizer_max_sel_arg_weight = 0",
            ]
        } else {
            &["SET SESSION range_optimizer_max_mem_size = 0"]
        };
        for setting in settings {
            // Older servers do not have these variables.
            let _ = session.run(setting).await;
        }
        galera::enable_streaming_replication(session).await?;
        for table in self.tables.values() {
            table.loader.configure_session(session).await?;
        }
        crate::preflight::target_triggers::reject_triggers(session, &self.host, &self.work.tables)
            .await
    }

    async fn apply(
        &mut self,
        session: &mut MysqlSession,
        begin: &str,
        mut changes: NetChanges,
    ) -> Result<MissingKeys> {
        let mut begin = begin.to_owned();
        let (host, no) = (&self.host, changes.table);
        if !self.tables.contains_key(&no) {
            let Some(plan) = self.work.tables.get(no.0 as usize) else {
                let what = format!("the plan has no table with number {}", no.0);
                return Err(Error::permanent(Code::Internal, what));
            };
            self.tables.insert(no, MysqlTableApplier::new(host, plan));
        }
        let table = &self.tables[&no];
        if changes.truncate {
            // TRUNCATE would cause an implicit commit.
            let sql = format!("{begin}DELETE FROM {}", table.name);
            session.run_all(&sql, limits::TRANSFER_DEADLINE_MS).await?;
            begin.clear();
        }
        if !changes.deletes.is_empty() {
            table.delete(session, &mut begin, &changes).await?;
        }
        if !begin.is_empty() {
            let begin = begin.trim_end_matches("; ");
            session.run(begin).await?;
        }
        table.insert(session, &mut changes).await?;
        table
            .apply_patches(session, &changes.patches, changes.strict)
            .await
    }

    async fn search(&self, session: &mut MysqlSession, search: &RowSearch) -> Result<RowBatch> {
        foreign_key_row_lookup::search_target(
            session,
            &self.host.database,
            &self.work.tables,
            search,
        )
        .await
    }

    async fn run_all(
        &self,
        session: &mut MysqlSession,
        sql: &str,
    ) -> std::result::Result<Vec<u64>, recovery::StatementError> {
        let done = session.run_all(sql, limits::BEGIN_DEADLINE_MS).await?;
        Ok(done.iter().map(|done| done.affected).collect())
    }

    async fn alter(
        &mut self,
        session: MysqlSession,
        before: Option<&TablePlan>,
        table: &TablePlan,
    ) -> Result<MysqlSession> {
        let mut ddl =
            MysqlDdlSession::from_load_session(session, self.work.current.clone()).await?;
        alter_table::alter_table(&mut ddl, &self.host.database, before, table).await?;
        let name = before.unwrap_or(table).target.full_name();
        let known = |plan: &TablePlan| plan.target.full_name() == name;
        match self.work.tables.iter().position(known) {
            Some(index) => self.work.tables[index] = table.clone(),
            None => self.work.tables.push(table.clone()),
        }
        self.tables.clear();
        Ok(ddl.session)
    }

    async fn swap_tables(
        &mut self,
        session: MysqlSession,
        tables: &[TableSwap],
    ) -> Result<MysqlSession> {
        let mut at = MysqlDdlSession::from_load_session(session, self.work.current.clone()).await?;
        reload_table_swap::swap_tables(&mut at, &self.host.database, tables, &self.work.tables)
            .await?;
        Ok(at.session)
    }
}
