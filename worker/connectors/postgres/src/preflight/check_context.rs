//! The context shared by all preflight checks of one server, with helpers to run queries and build
//! results.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::limits;
use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::schema::TableSchema;
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{CheckRequest, Result, Role};

use crate::cdc::prerequisites::{self, LeafRelation};
use crate::connection::managed_services::Hosting;
use crate::connection::quote::{qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession, TextRow};
use crate::error::is_unavailable;

pub(crate) const SETTINGS_QUERY: &str = "SELECT lower(name), reset_val FROM pg_catalog.pg_settings";

/// The session and request with which preflight checks run.
pub(crate) struct PostgresChecker<'a> {
    pub host: &'a PgEndpoint,
    pub request: &'a CheckRequest,
    pub end: CheckScope,
    pub session: PgSession,
    pub hosting: Hosting,
    /// The values for [`PostgresChecker::setting`], by lower-case name. Empty until first used.
    pub settings: BTreeMap<String, String>,
    /// The results of [`PostgresChecker::prefetch`] that no check has used yet, by query.
    pub prefetched: BTreeMap<String, Vec<TextRow>>,
    /// The result of [`PostgresChecker::leaf_relations`]. Empty until first used.
    pub relations: Vec<LeafRelation>,
}

/// The degree to which a job depends on CDC.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalRequirement {
    /// The job does not read the WAL.
    Unused,
    /// The job uses CDC if it is available.
    Optional,
    Required,
}

/// Opens a session for checks: read-only on a source, and writable on a target so that write
/// privileges can be tested.
pub(crate) async fn open_check_session(host: &PgEndpoint, role: Role) -> Result<PgSession> {
    let purpose = match role {
        Role::Source => PgPurpose::Read,
        Role::Target => PgPurpose::Ddl,
    };
    let mut session = host.open_new(role, purpose).await?;
    session.set_search_path(&[&host.schema]).await?;
    Ok(session)
}

impl PostgresChecker<'_> {
    /// Returns a check's result, converting an error into a failed check. Reconnects if the check
    /// left the session broken.
    pub(crate) async fn finish_check(&mut self, name: &str, answer: Result<Check>) -> Check {
        self.reconnect_if_broken().await;
        match answer {
            Ok(check) => check,
            Err(error) => check_not_run(name, self.end, error),
        }
    }

    /// Like [`PostgresChecker::finish_check`], for a check that only gives advice. It becomes a
    /// warning if the server does not offer a function or view that it reads.
    pub(crate) async fn finish_advisory_check(
        &mut self,
        name: &str,
        answer: Result<Check>,
    ) -> Check {
        let answer = match answer {
            Err(error) if is_unavailable(&error) => Ok(self
                .warning(name, Code::NotVisible, error.failure.what)
                .means("this check could not be run; the job does not depend on it")),
            answer => answer,
        };
        self.finish_check(name, answer).await
    }

    async fn reconnect_if_broken(&mut self) {
        if !self.session.is_alive()
            && let Ok(session) = open_check_session(self.host, self.request.role).await
        {
            self.session = session;
        }
    }

    pub(crate) fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.end, found)
    }

    pub(crate) fn warning(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::warning(name, self.end, code, found)
    }

    pub(crate) fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.end, code, found)
    }

    pub(crate) fn wal_requirement(&self) -> WalRequirement {
        match self.request.spec.follow {
            _ if !self.request.spec.moves_rows() => WalRequirement::Unused,
            FollowMode::Off => WalRequirement::Unused,
            FollowMode::Auto => WalRequirement::Optional,
            FollowMode::PointInTime | FollowMode::Live => WalRequirement::Required,
        }
    }

    /// Reports a problem that prevents CDC: as a failure if the job requires CDC, and as a warning
    /// otherwise.
    pub(crate) fn cdc_unavailable(&self, name: &str, found: impl Into<String>, why: &str) -> Check {
        let check = self.failed(name, Code::LogUnusable, found);
        match self.wal_requirement() {
            WalRequirement::Required => check.means(format!("{why}; this job requires CDC")),
            WalRequirement::Optional | WalRequirement::Unused => Check {
                grade: CheckOutcome::Warning,
                ..check.means(format!(
                    "{why}; the job will copy a consistent snapshot instead of using CDC"
                ))
            },
        }
    }

    /// Returns the quoted, schema-qualified name of `table`.
    pub(crate) fn qualified_name(&self, table: &TableSchema) -> String {
        qualified(self.host.schema_of(table.schema.as_deref()), &table.name)
    }

    /// Returns the job's table names as an SQL `text[]` expression, or `None` if the job has no
    /// tables.
    pub(crate) fn table_names_array(&self) -> Option<String> {
        let tables = self.request.tables.iter();
        let list: Vec<String> = tables
            .map(|table| quote_literal(&self.qualified_name(table)))
            .collect();
        (!list.is_empty()).then(|| format!("ARRAY[{}]::text[]", list.join(", ")))
    }

    /// Returns the ordinary tables and leaf partitions that store the rows that the job must
    /// replicate.
    pub(crate) async fn leaf_relations(&mut self) -> Result<Vec<LeafRelation>> {
        if self.relations.is_empty() {
            let (host, tables) = (self.host, &self.request.tables);
            self.relations = match self.request.spec.may_defer_tables() {
                true => prerequisites::leaf_relations(&mut self.session, host, tables).await?,
                false => prerequisites::all_leaf_relations(&mut self.session, host, tables).await?,
            };
        }
        Ok(self.relations.clone())
    }

    /// Runs the read-only queries of the following checks in one round trip. If any query fails, no
    /// result is kept, so that each check runs its own query and reports its own error.
    pub(crate) async fn prefetch(&mut self, queries: &[&str]) {
        let queries: Vec<String> = queries.iter().copied().map(str::to_owned).collect();
        let outputs = self
            .session
            .run_statements(&queries, limits::STATEMENT_DEADLINE_MS)
            .await;
        for (query, output) in queries.into_iter().zip(outputs.unwrap_or_default()) {
            self.prefetched.insert(query, output.rows);
        }
        self.reconnect_if_broken().await;
    }

    /// Runs a query and returns its rows as text, with NULL as an empty string.
    pub(crate) async fn query_rows(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        let rows = match self.prefetched.remove(sql) {
            Some(rows) => rows,
            None => self.session.rows(sql).await?,
        };
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// Runs a query and returns its first row, or an empty row if there is none.
    pub(crate) async fn query_row(&mut self, sql: &str) -> Result<CheckRow> {
        Ok(CheckRow(
            self.query_rows(sql)
                .await?
                .into_iter()
                .next()
                .unwrap_or_default(),
        ))
    }

    /// Returns the `reset_val` of a server setting, which ignores SET commands in this session.
    pub(crate) async fn setting(&mut self, name: &str) -> Result<String> {
        if self.settings.is_empty() {
            let rows = self
                .query_rows(SETTINGS_QUERY)
                .await?
                .into_iter()
                .map(CheckRow);
            self.settings = rows
                .map(|row| (row.text(0).to_owned(), row.text(1).to_owned()))
                .collect();
        }
        let value = self.settings.get(&name.to_ascii_lowercase());
        Ok(value.cloned().unwrap_or_default())
    }
}

/// A result row of text values, accessed by column position.
pub(crate) struct CheckRow(Vec<String>);

impl CheckRow {
    pub(crate) fn text(&self, at: usize) -> &str {
        self.0.get(at).map_or("", String::as_str)
    }

    pub(crate) fn is_true(&self, at: usize) -> bool {
        self.text(at) == "true"
    }

    pub(crate) fn number(&self, at: usize) -> i64 {
        self.text(at).parse().unwrap_or(0)
    }
}
