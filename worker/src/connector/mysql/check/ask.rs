//! The session and helper methods shared by all preflight checks.

use common::change::FollowMode;
use common::check::{Check, End, Grade};
use common::code::Code;
use common::job::Purpose;

use crate::connector::answers::unasked;
use crate::connector::mysql::binlog::log::Asked;
use crate::connector::mysql::error::Failed;
use crate::connector::mysql::grants::probed;
use crate::connector::mysql::session::{Duty, Host, Session};
use crate::connector::{CheckRequest, Probed, Result, Role};

/// The name of a nonexistent object, used to test privileges without side effects. A statement on
/// it fails with either a privilege error or another error, such as a missing table.
pub const PROBE: &str = "sterna_check_probe";

/// The server session and request against which preflight checks run.
pub struct Asker<'a> {
    pub host: &'a Host,
    pub request: &'a CheckRequest,
    pub end: End,
    pub session: Session,
}

pub async fn open(host: &Host, role: Role) -> Result<Session> {
    let purpose = match role {
        Role::Source => Duty::Read,
        Role::Target => Duty::Load,
    };
    Ok(host.open(role, purpose).await?)
}

impl Asker<'_> {
    /// Returns the result of a check, converting an error into a failed check. Reconnects if the
    /// session was lost.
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

    /// Returns whether the job uses CDC when the source supports it.
    pub fn follows(&self) -> bool {
        let migrates = matches!(self.request.spec.purpose, Purpose::Migrate);
        migrates && self.request.spec.follow != FollowMode::Off
    }

    /// Reports a condition that prevents CDC: a failure if the job requires CDC, or a warning if it
    /// can use a snapshot instead.
    pub fn unfollowable(&self, name: &str, found: impl Into<String>, why: &str) -> Check {
        let check = self.failed(name, Code::LogUnusable, found);
        match self.request.spec.follow {
            FollowMode::PointInTime | FollowMode::Live if self.follows() => {
                check.means(format!("{why}; this job requires CDC"))
            }
            _ => Check {
                grade: Grade::Warning,
                ..check.means(format!("{why}; a consistent snapshot is read instead"))
            },
        }
    }

    /// Runs a query and returns its rows as strings, with NULL as the empty string.
    pub async fn texts(&mut self, sql: &str) -> Asked<Vec<Vec<String>>> {
        let rows = self.session.rows(sql).await?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// Runs a query and returns its first row, or an empty vector if there is none.
    pub async fn line(&mut self, sql: &str) -> Asked<Vec<String>> {
        let rows = self.texts(sql).await?;
        Ok(rows.into_iter().next().unwrap_or_default())
    }

    /// Runs a query about `subject` like [`Asker::texts`]. If access is denied, returns an unknown
    /// result with the `GRANT` for `privilege`.
    pub async fn probe(
        &mut self,
        sql: &str,
        subject: &str,
        privilege: &str,
    ) -> Result<Probed<Vec<Vec<String>>>> {
        let result = self.texts(sql).await;
        probed(&mut self.session, result, subject, privilege).await
    }
}

pub fn cell(row: &[String], at: usize) -> &str {
    row.get(at).map_or("", String::as_str)
}

pub fn may_not(failed: &Failed) -> bool {
    failed.error.failure.code == Code::Privileges
}
