//! The session and helper methods shared by all preflight checks.

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use common::schema::SchemaObject;
use connector_base::shared::preflight::check_result_builders::check_not_run;
use connector_base::{CheckRequest, Probed, Result, Role};

use crate::cdc::binlog::server_status::SqlResult;
use crate::connection::amazon_rds::Hosting;
use crate::connection::privileges::classify_probe;
use crate::connection::server_variables::{cache_global_variables, global_variable};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::error::MysqlError;

/// The name of a nonexistent object, used to test privileges without side effects. A statement on
/// it fails with either a privilege error or another error, such as a missing table.
pub(crate) const PROBE_NAME: &str = "sterna_check_probe";

/// The server session and request against which preflight checks run.
pub(crate) struct MysqlCheckContext<'a> {
    pub host: &'a MysqlHost,
    pub request: &'a CheckRequest,
    pub side: CheckScope,
    pub session: MysqlSession,
    pub hosting: Hosting,
}

pub(crate) async fn open_check_session(host: &MysqlHost, role: Role) -> Result<MysqlSession> {
    let purpose = match role {
        Role::Source => SessionUse::Read,
        Role::Target => SessionUse::Load,
    };
    let mut session = host.open_new(role, purpose).await?;
    cache_global_variables(&mut session).await?;
    Ok(session)
}

impl MysqlCheckContext<'_> {
    /// Returns the result of a check, converting an error into a failed check. Reconnects if the
    /// session was lost.
    pub(crate) async fn finish_check(&mut self, name: &str, answer: Result<Check>) -> Check {
        if !self.session.is_alive()
            && let Ok(session) = open_check_session(self.host, self.request.role).await
        {
            self.session = session;
        }
        match answer {
            Ok(check) => check,
            Err(error) => check_not_run(name, self.side, error),
        }
    }

    /// Returns the databases that the job writes to, which need not exist yet.
    pub(crate) fn target_databases(&self) -> Vec<String> {
        let defined = self
            .request
            .objects
            .iter()
            .filter(|object| object.kind == SchemaObject::DATABASE);
        let schemas = self
            .request
            .tables
            .iter()
            .filter_map(|table| table.schema.clone());
        let mut names = Vec::from_iter(defined.map(|object| object.name.clone()).chain(schemas));
        names.sort();
        names.dedup();
        if self.host.selection.is_none() || names.is_empty() {
            return vec![self.host.database.clone()];
        }
        names
    }

    pub(crate) fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.side, found)
    }

    pub(crate) fn warning(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::warning(name, self.side, code, found)
    }

    pub(crate) fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.side, code, found)
    }

    /// Returns whether the job uses CDC when the source supports it.
    pub(crate) fn wants_cdc(&self) -> bool {
        let migrates = self.request.spec.moves_rows();
        migrates && self.request.spec.follow != FollowMode::Off
    }

    /// Reports a condition that prevents CDC: a failure if the job requires CDC, or a warning if it
    /// can use a snapshot instead.
    pub(crate) fn cdc_unavailable(&self, name: &str, found: impl Into<String>, why: &str) -> Check {
        let check = self.failed(name, Code::LogUnusable, found);
        match self.request.spec.follow {
            FollowMode::PointInTime | FollowMode::Live if self.wants_cdc() => {
                check.means(format!("{why}; this job requires CDC"))
            }
            _ => Check {
                grade: CheckOutcome::Warning,
                ..check.means(format!("{why}; a consistent snapshot is read instead"))
            },
        }
    }

    /// Returns a global variable as `SHOW VARIABLES` displays it, or an empty string if it does not exist.
    pub(crate) async fn variable(&mut self, name: &str) -> SqlResult<String> {
        Ok(global_variable(&mut self.session, name)
            .await?
            .unwrap_or_default())
    }

    /// Runs a query and returns its rows as strings, with NULL as the empty string.
    pub(crate) async fn query_rows(&mut self, sql: &str) -> SqlResult<Vec<Vec<String>>> {
        let rows = self.session.query_rows(sql).await?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// Runs a query and returns its first row, or an empty vector if there is none.
    pub(crate) async fn query_row(&mut self, sql: &str) -> SqlResult<Vec<String>> {
        let rows = self.query_rows(sql).await?;
        Ok(rows.into_iter().next().unwrap_or_default())
    }

    /// Runs a query about `subject` like [`MysqlCheckContext::query_rows`]. If access is denied,
    /// returns an unknown result with the `GRANT` for `privilege`.
    pub(crate) async fn probe(
        &mut self,
        sql: &str,
        subject: &str,
        privilege: &str,
    ) -> Result<Probed<Vec<Vec<String>>>> {
        let result = self.query_rows(sql).await;
        classify_probe(&mut self.session, result, subject, privilege).await
    }
}

pub(crate) fn column_text(row: &[String], at: usize) -> &str {
    row.get(at).map_or("", String::as_str)
}

pub(crate) fn is_privilege_error(failed: &MysqlError) -> bool {
    failed.error.failure.code == Code::Privileges
}

/// Combines the results of one check for at least one database: the worst, with the remedies of its equals.
pub(crate) fn worst_check(mut checks: Vec<Check>) -> Check {
    checks.sort_by_key(|check| (check.grade != CheckOutcome::Failed, check.code.is_none()));
    let mut worst = checks.remove(0);
    checks.retain(|check| check.grade == worst.grade);
    for fix in checks.into_iter().flat_map(|check| check.fixes) {
        if !worst.fixes.contains(&fix) {
            worst.fixes.push(fix);
        }
    }
    worst
}
