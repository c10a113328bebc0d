//! Preflight checks of a SQLite source or target. Each check is a function that returns one
//! [`Check`]. The source is opened read-only. On the target, the write lock is acquired briefly and
//! released.

mod left;
pub mod rows;

use std::path::Path;

use common::change::FollowMode;
use common::check::{Check, End};
use common::code::{Code, ErrorClass};

use super::error::lacks_program;
use super::objects::refuse_others;
use super::session::{Access, Session, args, cell, quote};
use super::{Sqlite, file_bytes};
use crate::connector::answers::{in_the_way, unasked};
use crate::connector::{CheckRequest, Error, Result, Role};

/// Largest database on which the integrity and foreign key checks run.
const LOOKED_THROUGH_BYTES: u64 = 64 << 20;
/// Maximum number of findings that a check lists. The rest are only counted.
const NAMED_MAX: usize = 10;
/// Ratio of required disk space to data size, which allows for the journal and partly filled pages.
const SPACE_FACTOR: u64 = 2;

/// The `statfs` magic numbers of network file systems, on which SQLite's locking is unreliable.
const REMOTE: &[(u64, &str)] = &[
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x0102_1997, "9P"),
    (0x5346_414f, "AFS"),
    (0x00c3_6400, "Ceph"),
    (0x0bd0_0bd0, "Lustre"),
    (0x0116_1970, "GFS2"),
];

struct Asker<'a> {
    file: &'a Sqlite,
    request: &'a CheckRequest,
    end: End,
}

/// Runs all preflight checks for the role given in `request`.
pub async fn run(file: &Sqlite, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => End::Source,
        Role::Target => End::Target,
    };
    let ask = Asker { file, request, end };
    let mut checks = vec![ask.settled("file-system", ask.file_system())];
    let opened = ask.open().await;
    match (opened, request.role) {
        (Err(error), _) => checks.push(ask.settled("privileges", Err(error))),
        (Ok(mut session), Role::Source) => {
            checks.push(ask.passed("privileges", "the database file is readable"));
            checks.extend(ask.both(&mut session).await);
            checks.push(ask.settled("log", ask.log(&mut session).await));
            checks.push(ask.settled("integrity", ask.integrity(&mut session).await));
            let keys = ask.foreign_keys(&mut session).await;
            checks.push(ask.settled("foreign-keys", keys));
            let left = ask.left_behind(&mut session).await;
            checks.push(ask.settled("left-behind", left));
            session.close().await;
        }
        (Ok(mut session), Role::Target) => {
            checks.push(ask.settled("read-only", ask.read_only().await));
            checks.extend(ask.both(&mut session).await);
            let writers = ask.foreign_writers().await;
            checks.push(ask.settled("foreign-writers", writers));
            checks.push(ask.two_phase());
            checks.push(ask.settled("space", ask.space()));
            checks.push(ask.settled("objects", ask.objects(&mut session).await));
            session.close().await;
        }
    }
    checks
}

impl Asker<'_> {
    fn settled(&self, name: &str, answer: Result<Check>) -> Check {
        answer.unwrap_or_else(|error| unasked(name, self.end, error))
    }

    fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.end, found)
    }

    fn path(&self) -> &Path {
        &self.file.path
    }

    /// Returns the database's directory, where SQLite creates its journal.
    fn directory(&self) -> &Path {
        self.path().parent().unwrap_or(Path::new("/"))
    }

    fn follows(&self) -> bool {
        let follow = self.request.spec.follow;
        self.request.spec.purpose.is_migration()
            && matches!(follow, FollowMode::PointInTime | FollowMode::Live)
    }

    /// Opens the database for reading. An empty in-memory database replaces a target that does not
    /// exist yet.
    async fn open(&self) -> Result<Session> {
        let role = self.request.role;
        match (role, self.file.exists().await?) {
            (Role::Source, _) => self.file.open_source().await,
            (Role::Target, true) => self.file.open(role, Access::Read).await,
            (Role::Target, false) => {
                Session::open(Path::new(":memory:"), role, Access::Create, 2).await
            }
        }
    }

    async fn both(&self, session: &mut Session) -> Vec<Check> {
        vec![
            self.settled("version", self.version(session).await),
            self.settled("encoding", self.encoding(session).await),
            self.settled("storage", self.storage(session).await),
        ]
    }

    async fn objects(&self, session: &mut Session) -> Result<Check> {
        match refuse_others(session, &self.request.spec, &self.request.objects).await {
            Ok(()) => Ok(self.passed("objects", "no existing object conflicts with the views and triggers to be created")),
            Err(error) => in_the_way(error),
        }
    }

    async fn version(&self, session: &mut Session) -> Result<Check> {
        let version = text(session, "SELECT sqlite_version()").await?;
        let found = format!("SQLite {version}, built into Sterna");
        Ok(self.passed("version", found))
    }

    async fn encoding(&self, session: &mut Session) -> Result<Check> {
        let wide = session.is_wide().await?;
        Ok(if wide {
            self.passed(
                "encoding",
                "the text encoding is UTF-16 and will be converted; a new target database \
                 uses UTF-8",
            )
        } else {
            self.passed("encoding", "the text encoding is UTF-8")
        })
    }

    async fn storage(&self, session: &mut Session) -> Result<Check> {
        let page = text(session, "SELECT page_size FROM pragma_page_size").await?;
        let mode = text(session, "PRAGMA journal_mode").await?;
        let mib = file_bytes(session).await?.div_ceil(1 << 20);
        let found = format!("database size is {mib} MiB, page_size is {page} bytes, journal_mode is {mode}");
        Ok(self.passed("storage", found))
    }

    fn file_system(&self) -> Result<Check> {
        let name = "file-system";
        let shown = self.directory().display();
        let found = rustix::fs::statfs(self.directory()).map_err(|error| self.unread(&error))?;
        // File system magic numbers have 32 bits, regardless of the field's width and signedness.
        let kind = found.f_type as u64 & 0xffff_ffff;
        Ok(match remote(kind) {
            None => self.passed(name, format!("{shown} is on a local file system")),
            Some(kind) => Check::warning(
                name,
                self.end,
                Code::CheckFound,
                format!("{shown} is on a network file system ({kind})"),
            )
            .means(
                "file locking is unreliable on network file systems, so concurrent writers \
                 can corrupt the database",
            )
            .fix("copy the database to a local disk and use that path"),
        })
    }

    fn unread(&self, error: &dyn std::fmt::Display) -> Error {
        let shown = self.directory().display();
        Error::permanent(Code::NoSuchDatabase, format!("cannot access directory {shown}: {error}"))
    }

    async fn log(&self, session: &mut Session) -> Result<Check> {
        let name = "log";
        let (has_log, shown) = (session.has_log().await?, self.path().display());
        let locked = |path: &Path| {
            let found = std::fs::metadata(path);
            found.is_ok_and(|found| found.permissions().readonly())
        };
        if has_log && locked(self.directory()) {
            let found = format!("{shown} is in WAL mode, but its directory is read-only");
            return Ok(Check::warning(name, self.end, Code::CheckFound, found)
                .means(
                    "reading a WAL database requires -wal and -shm files in its directory; if \
                     they cannot be created, only a user with write permission can read the \
                     data in the WAL",
                )
                .fix(format!("chmod u+w {}", shell(self.directory()))));
        }
        if !self.follows() {
            let mode = if has_log {
                "in WAL mode, so the copy does not block writers"
            } else {
                "not in WAL mode, so writers are blocked while a table is being read"
            };
            return Ok(self.passed(name, format!("the database is {mode}")));
        }
        let failed = |found: String| Check::failed(name, self.end, Code::LogUnusable, found);
        if locked(self.path()) {
            return Ok(failed(format!("{shown} is read-only"))
                .means("CDC needs write access to create triggers in the source database")
                .fix(format!("chmod u+w {}", shell(self.path()))));
        }
        Ok(if has_log {
            self.passed(name, "the database is in WAL mode, as CDC requires")
        } else {
            failed(format!("{shown} is not in WAL mode, which CDC requires"))
                .means("without WAL mode, a long-running copy would block application writes")
                .fix("PRAGMA journal_mode = WAL")
        })
    }

    /// Runs `PRAGMA quick_check`, because corruption can abort a job midway or hide rows.
    async fn integrity(&self, session: &mut Session) -> Result<Check> {
        let name = "integrity";
        let bytes = file_bytes(session).await?;
        if bytes > LOOKED_THROUGH_BYTES {
            let found = format!(
                "skipped because the database is large ({} MiB); run `PRAGMA quick_check` to \
                 check it manually",
                bytes >> 20
            );
            return Ok(self.passed(name, found));
        }
        let (sql, mut unseen) = (format!("PRAGMA quick_check({NAMED_MAX})"), Vec::new());
        let rows = match session.rows(&sql, args([])).await {
            Ok(rows) => rows,
            Err(error) if lacks_program(&error) => {
                let mut rows = Vec::new();
                for table in &self.request.tables {
                    let sql = format!("PRAGMA quick_check({})", quote(&table.name));
                    match session.rows(&sql, args([])).await {
                        Err(error) if lacks_program(&error) => unseen.push(table.name.clone()),
                        found => rows.extend(found?),
                    }
                }
                rows
            }
            Err(error) if is_damage(&error) => return Ok(self.damaged(error.failure.what)),
            Err(error) => return Err(error),
        };
        let mut said = Vec::new();
        for row in rows {
            let line: String = cell(&row, 0)?;
            said.extend(line.lines().map(str::to_owned));
        }
        said.retain(|line| line != "ok");
        if said.is_empty() {
            let mut found = "PRAGMA quick_check found no errors".to_owned();
            if !unseen.is_empty() {
                found += &format!("; skipped tables that need application-defined functions or collations: {}", listed(&unseen));
            }
            return Ok(self.passed(name, found));
        }
        let found = listed(&said);
        Ok(if said.iter().all(|line| is_about_values(line)) {
            Check::warning(name, self.end, Code::CheckFound, found)
                .means(
                    "some values violate their column's type or constraints, and a target \
                     that enforces these will reject the rows",
                )
                .fix("fix these rows with UPDATE, or exclude the table with -x")
        } else {
            self.damaged(found)
        })
    }

    fn damaged(&self, found: String) -> Check {
        let (old, new) = (self.path(), self.path().with_extension("recovered"));
        let recover = format!("sqlite3 {} .recover | sqlite3 {}", shell(old), shell(&new));
        Check::failed("integrity", self.end, Code::CheckFound, found)
            .means("the database is corrupt, so the copy may miss rows or fail midway")
            .fix(recover)
            .fix("-- then use the recovered file as the source")
    }

    /// Checks for foreign key violations. Unlike other engines, SQLite enforces foreign keys only
    /// if a connection enables them.
    async fn foreign_keys(&self, session: &mut Session) -> Result<Check> {
        let name = "foreign-keys";
        if file_bytes(session).await? > LOOKED_THROUGH_BYTES {
            let found = "skipped because the database is large; run `PRAGMA foreign_key_check` to \
                 check it manually";
            return Ok(self.passed(name, found));
        }
        let sql = "SELECT \"table\", parent, count(*) FROM pragma_foreign_key_check GROUP BY 1, 2 \
                   ORDER BY 1, 2";
        let rows = match session.rows(sql, args([])).await {
            Ok(rows) => rows,
            Err(error) if error.server_message().contains("foreign key mismatch") => {
                let what = error.failure.what;
                return Ok(Check::warning(name, self.end, Code::CheckFound, what)
                    .means("the foreign key references columns that are not a primary or unique \
                         key, which other engines reject")
                    .fix("create a unique index on the referenced columns, or exclude the \
                         table with -x"));
            }
            Err(error) if is_damage(&error) => {
                return Ok(self.passed(name, "skipped because the database is corrupt"));
            }
            Err(error) => return Err(error),
        };
        let mut found = Vec::new();
        let mut fixes: Vec<String> = Vec::new();
        for row in &rows {
            let (table, parent): (String, String) = (cell(row, 0)?, cell(row, 1)?);
            let count: i64 = cell(row, 2)?;
            let wanted = self.request.tables.iter();
            if !wanted
                .clone()
                .any(|one| one.name.eq_ignore_ascii_case(&table))
            {
                continue;
            }
            found.push(format!("{count} rows of {table} have no parent row in {parent}"));
            let literal = super::session::literal(&table);
            let fix = format!(
                "DELETE FROM {} WHERE rowid IN (SELECT rowid FROM pragma_foreign_key_check({literal}))",
                quote(&table)
            );
            if !fixes.contains(&fix) {
                fixes.push(fix);
            }
        }
        if found.is_empty() {
            return Ok(self.passed(name, "no foreign key violations found"));
        }
        let mut check = Check::warning(name, self.end, Code::CheckFound, listed(&found)).means(
            "these rows are copied, and on another engine the foreign key is enforced only \
             for new rows. To fix the violations, insert the missing parent rows or delete \
             the orphaned rows",
        );
        check.fixes = fixes;
        Ok(check)
    }

    async fn read_only(&self) -> Result<Check> {
        let name = "read-only";
        if !self.request.writes() {
            return Ok(self.passed(name, "the job does not write to the target"));
        }
        let there = self.file.exists().await?;
        let mut allowed = if there {
            self.file.check_permission(self.path()).await
        } else {
            Ok(())
        };
        let mut which = self.path();
        if allowed.is_ok() {
            which = self.directory();
            allowed = self.file.check_directory().await;
        }
        let error = match allowed {
            Ok(()) => return Ok(self.passed(name, "the database file and its directory are writable")),
            Err(error) => error,
        };
        Ok(
            Check::failed(name, self.end, Code::TargetReadOnly, error.failure.what)
                .means("SQLite needs write permission on the database file, and on its directory \
                     to create the journal")
                .fix(format!("chmod u+w {}", shell(which))),
        )
    }

    async fn foreign_writers(&self) -> Result<Check> {
        let name = "foreign-writers";
        let there = self.file.exists().await?;
        if !self.request.writes()
            || !there
            || self.file.check_permission(self.path()).await.is_err()
        {
            return Ok(self.passed(name, "write lock not tested: the job does not write, or the file is new or read-only"));
        }
        let mut session = self.file.open(Role::Target, Access::Write).await?;
        let taken = session.begin_write(0).await;
        if taken.is_ok() {
            session.rollback().await?;
        }
        session.close().await;
        match taken {
            Ok(()) => Ok(self.passed(name, "no other process holds the write lock")),
            Err(error) if error.class == ErrorClass::Transient => {
                let found = format!("another process holds a lock on {}", self.path().display());
                Ok(Check::warning(name, self.end, Code::CheckFound, found)
                    .means("SQLite allows one writer at a time, so the job waits for the lock \
                         and fails if it is not released")
                    .fix(format!("find the process that holds the lock, and stop it or let it finish: \
                         fuser -v {}", shell(self.path()))))
            }
            Err(error) => Err(error),
        }
    }

    fn two_phase(&self) -> Check {
        let found = "SQLite has no prepared transactions, so each transaction stays open until the \
             commit decision; partitions are written one at a time";
        self.passed("two-phase", found)
    }

    fn space(&self) -> Result<Check> {
        let name = "space";
        let tables = self.request.tables.iter();
        let wanted = tables.map(|table| table.bytes_estimate).sum::<u64>() * SPACE_FACTOR;
        let found = rustix::fs::statvfs(self.directory()).map_err(|error| self.unread(&error))?;
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        let shown = self.directory().display();
        let (free_mib, wanted_mib) = (free >> 20, wanted.div_ceil(1 << 20));
        let found = format!("{free_mib} MiB are free in {shown}; about {wanted_mib} MiB are needed");
        if free >= wanted || !self.request.writes() {
            return Ok(self.passed(name, found));
        }
        Ok(Check::warning(name, self.end, Code::TargetFull, found)
            .means("the rows, indexes and journal may not fit, and the job stops if the disk \
                 fills up")
            .fix(format!("make at least {wanted_mib} MiB available in {shown}, or use another directory")))
    }
}

async fn text(session: &mut Session, sql: &str) -> Result<String> {
    let row = session.row(sql, args([])).await?;
    let Some(row) = row else {
        return Ok(String::new());
    };
    match cell::<String>(&row, 0) {
        Ok(text) => Ok(text),
        Err(_) => Ok(cell::<i64>(&row, 0)?.to_string()),
    }
}

/// Quotes a path as a single shell argument.
fn shell(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "'\\''"))
}

fn remote(kind: u64) -> Option<&'static str> {
    let found = REMOTE.iter().find(|(number, _)| *number == kind);
    found.map(|(_, name)| *name)
}

/// Returns whether SQLite reported a corrupt database.
fn is_damage(error: &Error) -> bool {
    error.server_message().contains("malformed")
}

/// Returns whether a line of `PRAGMA quick_check` output reports a constraint violation rather than
/// corruption.
fn is_about_values(line: &str) -> bool {
    line.starts_with("NULL value in ")
        || line.starts_with("CHECK constraint failed in ")
        || line.starts_with("non-")
        || line.starts_with("TEXT value in ")
        || line.starts_with("NUMERIC value in ")
}

fn listed(lines: &[String]) -> String {
    let shown = lines.len().min(NAMED_MAX);
    let mut text = lines[..shown].join("; ");
    if lines.len() > shown {
        text.push_str(&format!("; and {} more", lines.len() - shown));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_of_other_machines_are_known() {
        assert_eq!(remote(0x6969), Some("NFS"));
        assert_eq!(remote(0xef53), None, "ext4");
        assert_eq!(remote(0x0102_1994), None, "tmpfs");
    }

    #[test]
    fn broken_promises_of_columns_are_no_damage() {
        assert!(is_about_values("NULL value in t.a"));
        assert!(!is_about_values("row 1 missing from index i"));
        assert!(!is_about_values("*** in database main ***"));
    }

    #[test]
    fn a_path_is_one_word() {
        assert_eq!(shell(Path::new("/a b/it's")), "'/a b/it'\\''s'");
    }
}
