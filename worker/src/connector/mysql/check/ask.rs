//! What the checks of a server ask with.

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

/// A name nobody has: statements about it fail, of missing rights or because it isn't there.
pub const PROBE: &str = "sterna_check_probe";

/// What a check asks with.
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
    /// What a check gave, or that it couldn't be made. Heals a session that broke meanwhile.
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

    /// Whether the job reads the source's log if it can.
    pub fn follows(&self) -> bool {
        let migrates = matches!(self.request.spec.purpose, Purpose::Migrate);
        migrates && self.request.spec.follow != FollowMode::Off
    }

    /// Something is in the way of following: as bad as the job's need for it.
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

    /// Rows of text, NULL as an empty one.
    pub async fn texts(&mut self, sql: &str) -> Asked<Vec<Vec<String>>> {
        let rows = self.session.rows(sql).await?;
        let texts = |row: Vec<Option<String>>| row.into_iter().map(Option::unwrap_or_default);
        Ok(rows.into_iter().map(|row| texts(row).collect()).collect())
    }

    /// The first row.
    pub async fn line(&mut self, sql: &str) -> Asked<Vec<String>> {
        let rows = self.texts(sql).await?;
        Ok(rows.into_iter().next().unwrap_or_default())
    }

    /// As [`Asker::texts`], for a query about `subject` that needs `privilege`.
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
