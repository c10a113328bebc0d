//! The context shared by all preflight checks of one server, with helpers to run queries and build
//! results.

use common::change::FollowMode;
use common::check::{Check, End, Grade};
use common::code::Code;
use common::job::Purpose;
use common::schema::TableSchema;

use crate::connector::answers::unasked;
use crate::connector::postgres::quote::{qualified, text};
use crate::connector::postgres::session::{Duty, Host, Session};
use crate::connector::{CheckRequest, Result, Role};

/// The session and request with which preflight checks run.
pub struct Asker<'a> {
    pub host: &'a Host,
    pub request: &'a CheckRequest,
    pub end: End,
    pub session: Session,
}

/// The degree to which a job depends on CDC.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The job does not read the WAL.
    Nothing,
    /// The job uses CDC if it is available.
    Wanted,
    Must,
}

/// Opens a session for checks: read-only on a source, and writable on a target so that write
/// privileges can be tested.
pub async fn open(host: &Host, role: Role) -> Result<Session> {
    let purpose = match role {
        Role::Source => Duty::Read,
        Role::Target => Duty::Define,
    };
    let mut session = host.open_new(role, purpose).await?;
    session.search_path(&[&host.schema]).await?;
    Ok(session)
}

impl Asker<'_> {
    /// Returns a check's result, converting an error into a failed check. Reconnects if the check
    /// left the session broken.
    pub async fn settled(&mut self, name: &str, answer: Result<Check>) -> Check {
        if !self.session.is_alive()
            && let Ok(session) = open(self.host, self.request.role).await
        {
            self.session = session;
        }
        match answer {
            Ok(check) => check,
            Err(error) => unasked(name, self.end, error),
        }
    }

    pub fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.end, found)
    }

    pub fn warning(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::warning(name, self.end, code, found)
    }

    pub fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.end, code, found)
    }

    pub fn need(&self) -> Need {
        match (&self.request.spec.purpose, self.request.spec.follow) {
            (Purpose::Verify(_) | Purpose::Repair(_), _) | (_, FollowMode::Off) => Need::Nothing,
            (_, FollowMode::Auto) => Need::Wanted,
            (_, FollowMode::PointInTime | FollowMode::Live) => Need::Must,
        }
    }

    /// Reports a problem that prevents CDC: as a failure if the job requires CDC, and as a warning
    /// otherwise.
    pub fn unfollowable(&self, name: &str, found: impl Into<String>, why: &str) -> Check {
        let check = self.failed(name, Code::LogUnusable, found);
        match self.need() {
            Need::Must => check.means(format!("{why}; this job requires CDC")),
            Need::Wanted | Need::Nothing => Check {
                grade: Grade::Warning,
                ..check.means(format!("{why}; the job will copy a consistent snapshot instead of using CDC"))
            },
        }
    }

    /// Returns the quoted, schema-qualified name of `table`.
    pub fn sql_of(&self, table: &TableSchema) -> String {
        qualified(self.host.schema_of(table.schema.as_deref()), &table.name)
    }

    /// Returns the job's table names as an SQL `text[]` expression, or `None` if the job has no
    /// tables.
    pub fn names(&self) -> Option<String> {
        let tables = self.request.tables.iter();
        let list: Vec<String> = tables.map(|table| text(&self.sql_of(table))).collect();
        (!list.is_empty()).then(|| format!("ARRAY[{}]::text[]", list.join(", ")))
    }

    /// Runs a query and returns its rows as text, with NULL as an empty string.
    pub async fn texts(&mut self, sql: &str) -> Result<Vec<Vec<String>>> {
        let rows = self.session.rows(sql).await?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// Runs a query and returns its first row, or an empty row if there is none.
    pub async fn line(&mut self, sql: &str) -> Result<Line> {
        Ok(Line(
            self.texts(sql)
                .await?
                .into_iter()
                .next()
                .unwrap_or_default(),
        ))
    }

    /// Returns the `reset_val` of a server setting, which ignores SET commands in this session.
    pub async fn setting(&mut self, name: &str) -> Result<String> {
        let sql = format!(
            "SELECT coalesce(reset_val, '') FROM pg_catalog.pg_settings WHERE name = {}",
            text(name)
        );
        Ok(self.session.cell(&sql).await?.unwrap_or_default())
    }
}

/// A result row of text values, accessed by column position.
pub struct Line(Vec<String>);

impl Line {
    pub fn text(&self, at: usize) -> &str {
        self.0.get(at).map_or("", String::as_str)
    }

    pub fn is(&self, at: usize) -> bool {
        self.text(at) == "true"
    }

    pub fn number(&self, at: usize) -> i64 {
        self.text(at).parse().unwrap_or(0)
    }
}
