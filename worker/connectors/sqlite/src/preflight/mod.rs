//! Preflight checks of a SQLite source or target. Each check is a function that returns one
//! [`Check`]. The source is opened read-only. On the target, the write lock is acquired briefly and
//! released.

pub(crate) mod index_key_size;
pub(crate) mod row_evaluator;

use std::path::Path;

use common::base::error_code::{Code, ErrorClass};
use common::cdc::FollowMode;
use common::plan::preflight_result::{Check, CheckScope};
use connector_base::shared::preflight::check_result_builders::{
    check_not_run, object_conflict_check,
};
use connector_base::{CheckRequest, Error, Result, Role};

use crate::catalog::adapt_source_tables::describe_orphans;
use crate::catalog::rowid::rowid_name;
use crate::catalog::schema_objects::check_object_conflicts;
use crate::connection::session::{OpenMode, SqliteSession, args, cell, literal, quote};
use crate::error::{is_corruption, needs_app_extension};
use crate::{SqliteConnector, file_bytes};

/// Largest database on which the integrity and foreign key checks run.
const FULL_SCAN_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of findings that a check lists. The rest are only counted.
const LISTED_MAX: usize = 10;
/// Ratio of required disk space to data size, which allows for the journal and partly filled pages.
const SPACE_FACTOR: u64 = 2;

/// The `statfs` magic numbers of network file systems, on which SQLite's locking is unreliable.
const NETWORK_FILE_SYSTEMS: &[(u64, &str)] = &[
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

struct SqliteCheckContext<'a> {
    file: &'a SqliteConnector,
    request: &'a CheckRequest,
    end: CheckScope,
}

/// Runs all preflight checks for the role given in `request`.
pub(crate) async fn run_checks(file: &SqliteConnector, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => CheckScope::Source,
        Role::Target => CheckScope::Target,
    };
    let checker = SqliteCheckContext { file, request, end };
    let mut checks = vec![checker.or_failed("file-system", checker.check_file_system())];
    let opened = checker.open().await;
    match (opened, request.role) {
        (Err(error), _) => checks.push(checker.or_failed("privileges", Err(error))),
        (Ok(mut session), Role::Source) => {
            checks.push(checker.passed("privileges", "the database file is readable"));
            checks.extend(checker.common_checks(&mut session).await);
            checks.push(checker.or_failed("log", checker.check_wal_mode(&mut session).await));
            checks
                .push(checker.or_failed("integrity", checker.check_integrity(&mut session).await));
            let keys = checker.check_foreign_keys(&mut session).await;
            checks.push(checker.or_failed("foreign-keys", keys));
            let left = checker.check_leftovers(&mut session).await;
            checks.push(checker.or_failed("left-behind", left));
            session.close().await;
        }
        (Ok(mut session), Role::Target) => {
            checks.push(checker.or_failed("read-only", checker.check_writable().await));
            checks.extend(checker.common_checks(&mut session).await);
            let writers = checker.check_write_lock().await;
            checks.push(checker.or_failed("foreign-writers", writers));
            checks.push(checker.check_two_phase());
            checks.push(checker.or_failed("space", checker.check_disk_space()));
            checks.push(checker.or_failed("objects", checker.check_objects(&mut session).await));
            session.close().await;
        }
    }
    let spec = &request.spec;
    if request.role == Role::Target && spec.follow == FollowMode::Live && spec.cutover.reverse {
        checks.push(reverse_capture_notice(end));
    }
    checks
}

/// Reports that an active side has Sterna's triggers, because SQLite has no change log.
pub(crate) fn reverse_capture_notice(end: CheckScope) -> Check {
    let found = "while this side is active, triggers record every write in sterna_changes for \
         failback; `sterna complete` removes them, and a switch with --no-reverse creates none";
    Check::passed("way-back-capture", end, found)
}

impl SqliteCheckContext<'_> {
    fn or_failed(&self, name: &str, answer: Result<Check>) -> Check {
        answer.unwrap_or_else(|error| check_not_run(name, self.end, error))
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

    fn uses_cdc(&self) -> bool {
        let follow = self.request.spec.follow;
        self.request.spec.moves_rows()
            && matches!(follow, FollowMode::PointInTime | FollowMode::Live)
    }

    /// Opens the database for reading. An empty in-memory database replaces a target that does not
    /// exist yet.
    async fn open(&self) -> Result<SqliteSession> {
        let role = self.request.role;
        match (role, self.file.exists().await?) {
            (Role::Source, _) => self.file.open_source().await,
            (Role::Target, true) => self.file.open(role, OpenMode::Read).await,
            (Role::Target, false) => {
                SqliteSession::open(Path::new(":memory:"), role, OpenMode::Create, 2).await
            }
        }
    }

    async fn common_checks(&self, session: &mut SqliteSession) -> Vec<Check> {
        vec![
            self.or_failed("version", self.check_version(session).await),
            self.or_failed("encoding", self.check_encoding(session).await),
            self.or_failed("storage", self.check_storage(session).await),
        ]
    }

    async fn check_objects(&self, session: &mut SqliteSession) -> Result<Check> {
        match check_object_conflicts(session, &self.request.spec, &self.request.objects).await {
            Ok(()) => Ok(self.passed(
                "objects",
                "no existing object conflicts with the views and triggers to be created",
            )),
            Err(error) => object_conflict_check(error),
        }
    }

    async fn check_version(&self, session: &mut SqliteSession) -> Result<Check> {
        let version = query_text(session, "SELECT sqlite_version()").await?;
        let found = format!("SQLite {version}, built into Sterna");
        Ok(self.passed("version", found))
    }

    async fn check_encoding(&self, session: &mut SqliteSession) -> Result<Check> {
        let wide = session.is_utf16().await?;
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

    async fn check_storage(&self, session: &mut SqliteSession) -> Result<Check> {
        let page = query_text(session, "SELECT page_size FROM pragma_page_size").await?;
        let mode = query_text(session, "PRAGMA journal_mode").await?;
        let mib = file_bytes(session).await?.div_ceil(1 << 20);
        let found = format!(
            "database size is {mib} MiB, page_size is {page} bytes, journal_mode is {mode}"
        );
        Ok(self.passed("storage", found))
    }

    fn check_file_system(&self) -> Result<Check> {
        let name = "file-system";
        let shown = self.directory().display();
        let found =
            rustix::fs::statfs(self.directory()).map_err(|error| self.directory_error(&error))?;
        // File system magic numbers have 32 bits, regardless of the field's width and signedness.
        let kind = found.f_type as u64 & 0xffff_ffff;
        Ok(match network_file_system(kind) {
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

    fn directory_error(&self, error: &dyn std::fmt::Display) -> Error {
        let shown = self.directory().display();
        Error::permanent(
            Code::NoSuchDatabase,
            format!("cannot access directory {shown}: {error}"),
        )
    }

    async fn check_wal_mode(&self, session: &mut SqliteSession) -> Result<Check> {
        let name = "log";
        let (has_log, shown) = (session.is_wal_mode().await?, self.path().display());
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
                .fix(format!("chmod u+w {}", shell_quote_path(self.directory()))));
        }
        if !self.uses_cdc() {
            let mode = if has_log {
                "in WAL mode, so the copy does not block writers"
            } else {
                "not in WAL mode, so writers need a busy timeout of two seconds"
            };
            return Ok(self.passed(name, format!("the database is {mode}")));
        }
        let failed = |found: String| Check::failed(name, self.end, Code::LogUnusable, found);
        if locked(self.path()) {
            return Ok(failed(format!("{shown} is read-only"))
                .means("CDC needs write access to create triggers in the source database")
                .fix(format!("chmod u+w {}", shell_quote_path(self.path()))));
        }
        Ok(if has_log {
            self.passed(
                name,
                "the database is in WAL mode, as CDC requires; CDC occasionally writes to it, so \
                 writers need a busy timeout and BEGIN IMMEDIATE",
            )
        } else {
            failed(format!("{shown} is not in WAL mode, which CDC requires"))
                .means("without WAL mode, a long-running copy would block application writes")
                .fix("PRAGMA journal_mode = WAL")
        })
    }

    /// Runs `PRAGMA quick_check`, because corruption can abort a job midway or hide rows.
    async fn check_integrity(&self, session: &mut SqliteSession) -> Result<Check> {
        let name = "integrity";
        let bytes = file_bytes(session).await?;
        if bytes > FULL_SCAN_BYTES_MAX {
            let found = format!(
                "skipped because the database is large ({} MiB); run `PRAGMA quick_check` to \
                 check it manually",
                bytes >> 20
            );
            return Ok(self.passed(name, found));
        }
        let (sql, mut skipped) = (format!("PRAGMA quick_check({LISTED_MAX})"), Vec::new());
        let rows = match session.query(&sql, args([])).await {
            Ok(rows) => rows,
            Err(error) if needs_app_extension(&error) => {
                let mut rows = Vec::new();
                for table in &self.request.tables {
                    let sql = format!("PRAGMA quick_check({})", quote(&table.name));
                    match session.query(&sql, args([])).await {
                        Err(error) if needs_app_extension(&error) => {
                            skipped.push(table.name.clone())
                        }
                        found => rows.extend(found?),
                    }
                }
                rows
            }
            Err(error) if is_corruption(&error) => {
                return Ok(self.corruption_failure(error.failure.what));
            }
            Err(error) => return Err(error),
        };
        let mut problems = Vec::new();
        for row in rows {
            let line: String = cell(&row, 0)?;
            problems.extend(line.lines().map(str::to_owned));
        }
        problems.retain(|line| line != "ok");
        if problems.is_empty() {
            let mut found = "PRAGMA quick_check found no errors".to_owned();
            if !skipped.is_empty() {
                found += &format!(
                    "; skipped tables that need application-defined functions or collations: {}",
                    join_truncated(&skipped)
                );
            }
            return Ok(self.passed(name, found));
        }
        let found = join_truncated(&problems);
        Ok(
            if problems.iter().all(|line| is_constraint_violation(line)) {
                Check::warning(name, self.end, Code::CheckFound, found)
                    .means(
                        "some values violate their column's type or constraints, and a target \
                     that enforces these will reject the rows",
                    )
                    .fix("fix these rows with UPDATE, or exclude the table with -x")
            } else {
                self.corruption_failure(found)
            },
        )
    }

    fn corruption_failure(&self, found: String) -> Check {
        let (old, new) = (self.path(), self.path().with_extension("recovered"));
        let recover = format!(
            "sqlite3 {} .recover | sqlite3 {}",
            shell_quote_path(old),
            shell_quote_path(&new)
        );
        Check::failed("integrity", self.end, Code::CheckFound, found)
            .means("the database is corrupt, so the copy may miss rows or fail midway")
            .fix(recover)
            .fix("-- then use the recovered file as the source")
    }

    /// Checks for foreign key violations. Unlike other engines, SQLite enforces foreign keys only
    /// if a connection enables them.
    async fn check_foreign_keys(&self, session: &mut SqliteSession) -> Result<Check> {
        let name = "foreign-keys";
        if file_bytes(session).await? > FULL_SCAN_BYTES_MAX {
            let found = "skipped because the database is large; run `PRAGMA foreign_key_check` to \
                 check it manually";
            return Ok(self.passed(name, found));
        }
        let sql = "SELECT \"table\", parent, count(*) FROM pragma_foreign_key_check GROUP BY 1, 2 \
                   ORDER BY 1, 2";
        let rows = match session.query(sql, args([])).await {
            Ok(rows) => rows,
            Err(error) if error.server_message().contains("foreign key mismatch") => {
                let what = error.failure.what;
                return Ok(Check::warning(name, self.end, Code::CheckFound, what)
                    .means(
                        "the foreign key references columns that are not a primary or unique \
                         key, which other engines reject",
                    )
                    .fix(
                        "create a unique index on the referenced columns, or exclude the \
                         table with -x",
                    ));
            }
            Err(error) if is_corruption(&error) => {
                return Ok(self.passed(name, "skipped because the database is corrupt"));
            }
            Err(error) => return Err(error),
        };
        let mut found = Vec::new();
        let mut fixes: Vec<String> = Vec::new();
        for row in &rows {
            let (table, parent): (String, String) = (cell(row, 0)?, cell(row, 1)?);
            let count: i64 = cell(row, 2)?;
            let mut selected = self.request.tables.iter();
            let Some(schema) = selected.find(|one| one.name.eq_ignore_ascii_case(&table)) else {
                continue;
            };
            found.push(describe_orphans(count, &table, &parent));
            let fix = orphan_remedy(&table, rowid_name(schema).as_deref());
            if !fixes.contains(&fix) {
                fixes.push(fix);
            }
        }
        if found.is_empty() {
            return Ok(self.passed(name, "no foreign key violations found"));
        }
        let mut check = Check::warning(name, self.end, Code::CheckFound, join_truncated(&found))
            .means(
                "these rows are copied, and on another engine the foreign key is enforced only \
             for new rows. To fix the violations, insert the missing parent rows or delete \
             the orphaned rows",
            );
        check.fixes = fixes;
        Ok(check)
    }

    async fn check_writable(&self) -> Result<Check> {
        let name = "read-only";
        if !self.request.writes() {
            return Ok(self.passed(name, "the job does not write to the target"));
        }
        let exists = self.file.exists().await?;
        let mut allowed = if exists {
            self.file.require_writable(self.path()).await
        } else {
            Ok(())
        };
        let mut which = self.path();
        if allowed.is_ok() {
            which = self.directory();
            allowed = self.file.check_directory().await;
        }
        let error = match allowed {
            Ok(()) => {
                return Ok(self.passed(name, "the database file and its directory are writable"));
            }
            Err(error) => error,
        };
        Ok(
            Check::failed(name, self.end, Code::TargetReadOnly, error.failure.what)
                .means(
                    "SQLite needs write permission on the database file, and on its directory \
                     to create the journal",
                )
                .fix(format!("chmod u+w {}", shell_quote_path(which))),
        )
    }

    async fn check_write_lock(&self) -> Result<Check> {
        let name = "foreign-writers";
        let exists = self.file.exists().await?;
        let skipped = if !self.request.writes() {
            Some("the job does not write to the target")
        } else if !exists {
            Some("the database file does not exist yet")
        } else if self.file.require_writable(self.path()).await.is_err() {
            Some("the database file is not writable")
        } else {
            None
        };
        if let Some(reason) = skipped {
            return Ok(self.passed(name, format!("write lock not tested: {reason}")));
        }
        let mut session = self.file.open(Role::Target, OpenMode::Write).await?;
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
                    .means(
                        "SQLite allows one writer at a time, so the job waits for the lock \
                         and fails if it is not released",
                    )
                    .fix(format!(
                        "find the process that holds the lock, and stop it or let it finish: \
                         fuser -v {}",
                        shell_quote_path(self.path())
                    )))
            }
            Err(error) => Err(error),
        }
    }

    fn check_two_phase(&self) -> Check {
        let found = "SQLite has no prepared transactions, so each transaction stays open until the \
             commit decision; partitions are written one at a time";
        self.passed("two-phase", found)
    }

    fn check_disk_space(&self) -> Result<Check> {
        let name = "space";
        let tables = self.request.tables.iter();
        let needed = tables.map(|table| table.bytes_estimate).sum::<u64>() * SPACE_FACTOR;
        let found =
            rustix::fs::statvfs(self.directory()).map_err(|error| self.directory_error(&error))?;
        let free = found.f_bavail.saturating_mul(found.f_frsize);
        let shown = self.directory().display();
        let (free_mib, needed_mib) = (free >> 20, needed.div_ceil(1 << 20));
        let found = format!("{free_mib} MiB is free in {shown}; about {needed_mib} MiB is needed");
        if free >= needed || !self.request.writes() {
            return Ok(self.passed(name, found));
        }
        Ok(Check::warning(name, self.end, Code::TargetFull, found)
            .means(
                "the rows, indexes and journal may not fit, and the job stops if the disk \
                 fills up",
            )
            .fix(format!(
                "make at least {needed_mib} MiB available in {shown}, or use another directory"
            )))
    }
}

async fn query_text(session: &mut SqliteSession, sql: &str) -> Result<String> {
    let row = session.query_row(sql, args([])).await?;
    let Some(row) = row else {
        return Ok(String::new());
    };
    match cell::<String>(&row, 0) {
        Ok(text) => Ok(text),
        Err(_) => Ok(cell::<i64>(&row, 0)?.to_string()),
    }
}

/// Quotes a path as a single shell argument.
fn shell_quote_path(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "'\\''"))
}

/// Returns the remedy for rows without a parent. `foreign_key_check` identifies them only by rowid,
/// so a `DELETE` needs the name under which `table` exposes its rowid.
fn orphan_remedy(table: &str, rowid: Option<&str>) -> String {
    let (quoted, name) = (quote(table), literal(table));
    match rowid {
        Some(rowid) => format!(
            "DELETE FROM {quoted} WHERE {rowid} IN (SELECT rowid FROM \
             pragma_foreign_key_check({name}))"
        ),
        None => format!("-- find the orphaned rows of {quoted} with a LEFT JOIN to its parent"),
    }
}

fn network_file_system(kind: u64) -> Option<&'static str> {
    let found = NETWORK_FILE_SYSTEMS
        .iter()
        .find(|(number, _)| *number == kind);
    found.map(|(_, name)| *name)
}

/// Returns whether a line of `PRAGMA quick_check` output reports a constraint violation rather than
/// corruption.
fn is_constraint_violation(line: &str) -> bool {
    line.starts_with("NULL value in ")
        || line.starts_with("CHECK constraint failed in ")
        || line.starts_with("non-")
        || line.starts_with("TEXT value in ")
        || line.starts_with("NUMERIC value in ")
}

fn join_truncated(lines: &[String]) -> String {
    let shown = lines.len().min(LISTED_MAX);
    let mut text = lines[..shown].join("; ");
    if lines.len() > shown {
        text.push_str(&format!("; and {} more", lines.len() - shown));
    }
    text
}

impl SqliteCheckContext<'_> {
    async fn check_leftovers(&self, session: &mut SqliteSession) -> Result<Check> {
        let name = "left-behind";
        let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name IN \
                   ('sterna_changes', 'sterna_log')";
        let jobs = match session.query_i64(sql, args([])).await? {
            Some(2) => {
                session
                    .query("SELECT job FROM sterna_log", args([]))
                    .await?
            }
            _ => Vec::new(),
        };
        if jobs.is_empty() {
            return Ok(self.passed(name, "no CDC triggers from other jobs found"));
        }
        let only_one = jobs.len() == 1;
        let (mut found, mut fixes) = (Vec::new(), Vec::new());
        for row in &jobs {
            let job: String = cell(row, 0)?;
            found.push(format!("CDC triggers of job {job}"));
            let sql = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND \
                       instr(name, 'sterna_' || ?) = 1";
            for trigger in session.query(sql, args([&job])).await? {
                let trigger: String = cell(&trigger, 0)?;
                fixes.push(format!("DROP TRIGGER {}", quote(&trigger)));
            }
            if !only_one {
                let job = literal(&job);
                fixes.push(format!("DELETE FROM sterna_log WHERE job = {job}"));
            }
        }
        if only_one {
            fixes.push("DROP TABLE sterna_changes".to_owned());
            fixes.push("DROP TABLE sterna_log".to_owned());
        }
        let mut check = Check::warning(name, self.end, Code::CheckFound, join_truncated(&found))
            .means(
                "keep these triggers if their job is running or will be resumed. If its state \
             directory was deleted, remove them manually, or the change table will grow \
             without limit",
            );
        check.fixes = fixes;
        Ok(check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_file_systems_are_recognized() {
        assert_eq!(network_file_system(0x6969), Some("NFS"));
        assert_eq!(network_file_system(0xef53), None, "ext4");
        assert_eq!(network_file_system(0x0102_1994), None, "tmpfs");
    }

    #[test]
    fn constraint_violations_are_not_corruption() {
        assert!(is_constraint_violation("NULL value in t.a"));
        assert!(!is_constraint_violation("row 1 missing from index i"));
        assert!(!is_constraint_violation("*** in database main ***"));
    }

    #[test]
    fn path_is_quoted_as_one_shell_argument() {
        assert_eq!(shell_quote_path(Path::new("/a b/it's")), "'/a b/it'\\''s'");
    }

    #[test]
    fn orphan_remedy_uses_only_an_accessible_rowid() {
        let db = rusqlite::Connection::open_in_memory().expect("the database opens");
        let setup = "PRAGMA foreign_keys = OFF; CREATE TABLE p (id INTEGER PRIMARY KEY); \
             CREATE TABLE c (rowid INT, p INT REFERENCES p); \
             INSERT INTO c VALUES (2, 7), (1, NULL)";
        db.execute_batch(setup).expect("the tables are created");
        db.execute_batch(&orphan_remedy("c", Some("_rowid_")))
            .expect("the remedy runs");
        let remaining = db.query_row("SELECT sum(rowid) FROM c", [], |row| row.get::<_, i64>(0));
        assert_eq!(remaining.expect("a row remains"), 1);
        assert!(orphan_remedy("c", None).starts_with("--"));
    }
}
