//! Cutover readiness checks: conditions that would prevent blocking writes to this database, or
//! replicating back into it afterwards.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::cutover::WriteBlockMethod;
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::preflight::check_result_builders::{
    check_not_run, format_name_list, with_fixes,
};
use connector_base::{CutoverRole, Error, Probed, Result, WriteBlockRequest};

use super::{BlockedTable, IS_WRITE_LOCK, read_only_mode, tables_to_block};
use crate::catalog::table_queries::is_chunk;
use crate::connection::lock_holders::{DESCRIBE_PREPARED, DESCRIBE_SESSION};
use crate::connection::pg_stat_visibility;
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;
use crate::load::metadata_tables;

/// Age after which an open transaction fails the check, because it could extend write downtime
/// indefinitely.
const LONG_TRANSACTION_SECONDS: u32 = 10;

/// Runs the cutover readiness checks for one side. Implements `WriteBlocker::run_prechecks`.
pub(crate) async fn run_cutover_checks(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    role: CutoverRole,
) -> Vec<Check> {
    let opened = async {
        let mut session = super::open_session(host, work).await?;
        let tables = tables_to_block(&mut session, host, work, scope).await?;
        Ok::<_, Error>((session, tables))
    };
    let (session, mut tables) = match opened.await {
        Ok(opened) => opened,
        Err(error) => return vec![check_not_run("write-stop", work.end, error)],
    };
    if session.server.in_recovery {
        return vec![standby_refusal(work)];
    }
    let mut checker = PgCutoverChecker {
        host,
        work,
        session,
        oids: oid_array_literal(&tables),
    };
    let mut checks = Vec::new();
    let result = match work.stop {
        WriteBlockMethod::Triggers => checker.check_privileges().await,
        WriteBlockMethod::ReadOnly if role == CutoverRole::Old => {
            read_only_mode::check_read_only_mode(&mut checker.session, host, work).await
        }
        // A hook or the operator blocks writes, or an earlier cutover already did.
        _ => Ok(checker.passed(
            "write-stop-rights",
            "writes to this database are blocked without triggers",
        )),
    };
    checks.push(checker.finish_check("write-stop-rights", result));
    let result = checker.check_transactions().await;
    checks.push(checker.finish_check("write-stop-transactions", result));
    let result = checker.check_prepared().await;
    checks.push(checker.finish_check("write-stop-prepared", result));
    match role {
        CutoverRole::Old => {
            if work.stop.is_triggers() {
                checks.push(checker.passed(
                    "write-stop-cost",
                    "while the write-blocking triggers are installed, each write statement \
                     calls one function; the overhead is negligible",
                ));
            }
            let result = checker.check_bypasses().await;
            checks.push(checker.finish_check("write-stop-gaps", result));
            let result = checker.check_reverse_triggers().await;
            checks.push(checker.finish_check("way-back-triggers", result));
            let result = checker.check_other_consumers().await;
            checks.push(checker.finish_check("other-consumers", result));
            checks.push(work.check_boundary_keys(checker.list_boundary_keys().await));
        }
        CutoverRole::New => {
            tables.retain(|table| table.is_whole);
            let result = checker.check_other_writers(&tables).await;
            checks.push(checker.finish_check("other-writers", result));
        }
    }
    checks
}

fn standby_refusal(work: &WriteBlockRequest) -> Check {
    let found = "the server is a standby";
    Check::failed("write-stop", work.end, Code::CheckFound, found)
        .means("a cutover must block writes on the primary and replicate back to it")
        .fix("-- stop writes on the primary, wait until the standby has replayed them, and run `sterna complete`")
}

/// Returns the tables' OIDs as an SQL array literal.
pub(super) fn oid_array_literal(tables: &[BlockedTable]) -> String {
    let oids: Vec<String> = tables.iter().map(|table| table.oid.to_string()).collect();
    format!("'{{{}}}'::oid[]", oids.join(","))
}

/// The session and context with which cutover checks run.
struct PgCutoverChecker<'a> {
    host: &'a PgEndpoint,
    work: &'a WriteBlockRequest,
    session: PgSession,
    /// SQL array of the OIDs of the tables to block.
    oids: String,
}

impl PgCutoverChecker<'_> {
    fn finish_check(&self, name: &str, answer: Result<Check>) -> Check {
        answer.unwrap_or_else(|error| check_not_run(name, self.work.end, error))
    }

    fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.work.end, found)
    }

    fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.work.end, code, found)
    }

    async fn query_pairs(&mut self, sql: &str) -> Result<(Vec<String>, Vec<String>)> {
        let rows = self.session.rows(sql).await?;
        let pair = |row: Vec<Option<String>>| {
            let mut cells = row.into_iter().map(Option::unwrap_or_default);
            (
                cells.next().unwrap_or_default(),
                cells.next().unwrap_or_default(),
            )
        };
        Ok(rows.into_iter().map(pair).unzip())
    }

    /// Checks that the user can create a function and owns the tables, because only an owner can
    /// drop a trigger.
    async fn check_privileges(&mut self) -> Result<Check> {
        let name = "write-stop-rights";
        let user = ident(&self.host.options.user);
        let sql = format!(
            "SELECT c.oid::regclass::text, quote_ident(pg_get_userbyid(c.relowner)) \
             FROM pg_catalog.pg_class c WHERE c.oid = ANY ({}) AND NOT pg_has_role(c.relowner, 'USAGE') \
             ORDER BY 1",
            self.oids
        );
        let (tables, mut owners) = self.query_pairs(&sql).await?;
        owners.sort();
        owners.dedup();
        let remedy = |owner: &String| crate::error::ownership_remedy(owner, &user);
        let fixes: Vec<String> = owners.iter().map(remedy).collect();
        if !tables.is_empty() {
            let found = format!(
                "role {user} is not the owner of {}",
                format_name_list(&tables)
            );
            let check = self.failed(name, Code::Privileges, found).means(
                "table ownership is required to create and drop the write-blocking triggers",
            );
            return Ok(with_fixes(check, fixes));
        }
        let sql = format!(
            "SELECT (has_database_privilege(current_database(), 'CREATE') OR EXISTS (SELECT FROM \
             pg_catalog.pg_namespace n WHERE n.nspname IN ({}, {}) AND has_schema_privilege(n.oid, \
             'CREATE')))::text",
            quote_literal(metadata_tables::METADATA_SCHEMA),
            quote_literal(&self.host.schema)
        );
        if self.session.scalar(&sql).await?.as_deref() == Some("true") {
            return Ok(self.passed(
                name,
                "the user has the privileges to block and unblock writes",
            ));
        }
        let (database, schema) = (ident(&self.host.database), ident(&self.host.schema));
        let found =
            format!("role {user} lacks the privilege to create a function in schema {schema}");
        let check = self.failed(name, Code::Privileges, found);
        Ok(check
            .means("the write-blocking triggers need a trigger function")
            .fix(format!("GRANT CREATE ON DATABASE {database} TO {user}")))
    }

    /// Checks for long-running transactions that hold a write lock on the tables. Other
    /// transactions do not delay the cutover.
    async fn check_transactions(&mut self) -> Result<Check> {
        let name = "write-stop-transactions";
        let sql = format!(
            "SELECT {DESCRIBE_SESSION}, 'SELECT pg_terminate_backend(' || pid || ')' FROM \
             pg_catalog.pg_stat_activity WHERE application_name IS DISTINCT FROM 'sterna' AND xact_start \
             < clock_timestamp() - interval '{LONG_TRANSACTION_SECONDS} s' AND pid IN (SELECT l.pid FROM \
             pg_catalog.pg_locks l WHERE {IS_WRITE_LOCK} AND l.relation = ANY ({})) ORDER BY xact_start",
            self.oids
        );
        let (sessions, fixes) = self.query_pairs(&sql).await?;
        if sessions.is_empty() {
            let writing = format!(
                "application_name <> 'sterna' AND datname = current_database() AND pid IN (SELECT l.pid \
                 FROM pg_catalog.pg_locks l WHERE {IS_WRITE_LOCK} AND l.relation = ANY ({}))",
                self.oids
            );
            let subject = "the age of transactions that write to the tables";
            let ages = pg_stat_visibility::probe_session_visibility(
                &mut self.session,
                self.host,
                &writing,
                subject,
            );
            if let Probed::Unknown(unknown) = ages.await? {
                let impact = "a long-running transaction would keep writes blocked until the cutover \
                     times out and is rolled back";
                return Ok(unknown.warning(name, self.work.end, impact));
            }
            let found = format!(
                "no transaction that has written to the tables is older than {LONG_TRANSACTION_SECONDS} s"
            );
            return Ok(self.passed(name, found));
        }
        let check = self
            .failed(name, Code::OpenTransaction, format_name_list(&sessions))
            .means(
                "application writes would stay blocked until these transactions end; wait for \
                 them or terminate them, then retry the cutover",
            );
        Ok(with_fixes(check, fixes))
    }

    /// Checks for old prepared transactions, which hold their locks even across restarts.
    async fn check_prepared(&mut self) -> Result<Check> {
        let name = "write-stop-prepared";
        let sql = format!(
            "SELECT {DESCRIBE_PREPARED}, 'COMMIT PREPARED ' || quote_literal(gid) || '; -- or ROLLBACK PREPARED' \
             FROM pg_catalog.pg_prepared_xacts WHERE database = current_database() AND gid NOT LIKE \
             'sterna/%' AND prepared < clock_timestamp() - interval '{LONG_TRANSACTION_SECONDS} s' ORDER BY prepared"
        );
        let (prepared, fixes) = self.query_pairs(&sql).await?;
        if prepared.is_empty() {
            return Ok(self.passed(name, "no old prepared transactions are pending"));
        }
        let check = self
            .failed(name, Code::OpenTransaction, format_name_list(&prepared))
            .means(
                "a prepared transaction holds its locks until it is committed or rolled back, and \
             the cutover cannot finish blocking writes before then",
            );
        Ok(with_fixes(check, fixes))
    }

    /// Checks for writers that bypass the write-blocking triggers: logical replication
    /// subscriptions, and sessions that default to `session_replication_role = replica`.
    async fn check_bypasses(&mut self) -> Result<Check> {
        let name = "write-stop-gaps";
        let inherited = "SELECT CASE source WHEN 'database' THEN format('DATABASE %I', current_database()) \
                         WHEN 'global' THEN 'ROLE ALL' ELSE 'SYSTEM' END FROM pg_catalog.pg_settings WHERE \
                         name = 'session_replication_role' AND reset_val = 'replica' AND source NOT IN \
                         ('user', 'database user', 'client')";
        if self.work.stop.is_triggers()
            && let Some(level) = self.session.scalar(inherited).await?
        {
            let found = "session_replication_role is replica by default";
            return Ok(self.failed(name, Code::CheckFound, found)
                .means("write-blocking triggers do not fire in sessions with this setting")
                .fix(format!("ALTER {level} RESET session_replication_role; -- then reconnect the applications")));
        }
        let sql = "SELECT format('subscription %I', subname), format('ALTER SUBSCRIPTION %I DISABLE', \
                   subname) FROM pg_catalog.pg_subscription WHERE subenabled AND subdbid = (SELECT oid \
                   FROM pg_catalog.pg_database WHERE datname = current_database())";
        let (subscriptions, fixes) = self.query_pairs(sql).await?;
        if subscriptions.is_empty() {
            let found = self.work.gaps(
                "DDL, large object writes and sessions with session_replication_role = replica",
                "sessions that set default_transaction_read_only = off or use BEGIN READ WRITE",
            );
            return Ok(self.passed(name, found));
        }
        let check = self
            .failed(name, Code::CheckFound, format_name_list(&subscriptions))
            .means(
                "a subscription bypasses write-blocking triggers, so it could write rows after \
             the last change has been replicated",
            );
        Ok(with_fixes(check, fixes))
    }

    /// Checks for triggers and foreign keys that would fire on the changes applied by reverse
    /// replication.
    async fn check_reverse_triggers(&mut self) -> Result<Check> {
        let name = "way-back-triggers";
        let tried = self.session.run("SET session_replication_role = replica");
        let can_disable = match tried.await {
            Ok(_) => {
                self.session
                    .run("SET session_replication_role = origin")
                    .await?;
                true
            }
            Err(failed) if failed.error.failure.code == Code::Privileges => false,
            Err(failed) => return Err(failed.into()),
        };
        // ENABLE ALWAYS and ENABLE REPLICA triggers fire even under
        // `session_replication_role = replica`.
        let firing = if can_disable {
            "g.tgenabled IN ('A', 'R') AND NOT g.tgisinternal"
        } else {
            "g.tgenabled <> 'D' AND p.proname <> 'unique_key_recheck'"
        };
        let sql = format!(
            "SELECT format('%I of %s', g.tgname, g.tgrelid::regclass), CASE WHEN g.tgisinternal THEN '' \
             ELSE format('ALTER TABLE %s ENABLE TRIGGER %I', g.tgrelid::regclass, g.tgname) END FROM \
             pg_catalog.pg_trigger g JOIN pg_catalog.pg_proc p ON p.oid = g.tgfoid WHERE {firing} AND \
             g.tgname !~ '^({BLOCK_TRIGGER_PREFIX}|{ON_UPDATE_TRIGGER_PREFIX})' AND g.tgrelid = ANY ({}) ORDER BY 1",
            self.oids
        );
        let (triggers, mut fixes) = self.query_pairs(&sql).await?;
        if triggers.is_empty() {
            return Ok(self.passed(
                name,
                "no triggers fire on changes applied by reverse replication",
            ));
        }
        if !can_disable {
            let user = ident(&self.host.options.user);
            fixes = vec![if self.session.server.has(Feature::ParameterPrivileges) {
                format!("GRANT SET ON PARAMETER session_replication_role TO {user}")
            } else {
                format!("ALTER ROLE {user} SUPERUSER")
            }];
        }
        let check = self
            .failed(name, Code::CheckFound, format_name_list(&triggers))
            .means(
                "these triggers and foreign keys would fire a second time for changes that \
             reverse replication applies to this database",
            );
        Ok(with_fixes(check, fixes))
    }

    /// Describes the foreign keys between the job's tables and other tables.
    async fn list_boundary_keys(&mut self) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT format('%I (%s to %s)', conname, conrelid::regclass, confrelid::regclass) FROM \
             pg_catalog.pg_constraint WHERE contype = 'f' AND (conrelid = ANY ({0})) <> \
             (confrelid = ANY ({0})) AND NOT {1} AND NOT {2} ORDER BY 1",
            self.oids,
            is_chunk("conrelid"),
            is_chunk("confrelid")
        );
        Ok(self.query_pairs(&sql).await?.0)
    }

    /// Warns about the logical replication slots of other tools, which a cutover does not move.
    async fn check_other_consumers(&mut self) -> Result<Check> {
        let name = "other-consumers";
        let sql = "SELECT slot_name::text FROM pg_catalog.pg_replication_slots WHERE database = \
                   current_database() AND slot_name !~ '^sterna_' ORDER BY 1";
        let (slots, _) = self.query_pairs(sql).await?;
        if slots.is_empty() {
            return Ok(self.passed(
                name,
                "no other tool has a replication slot in this database",
            ));
        }
        let found = format!(
            "replication slots of other tools: {}",
            format_name_list(&slots)
        );
        Ok(Check::warning(name, self.work.end, Code::CheckFound, found)
            .means("these consumers stay on this side, and receive changes only while reverse replication runs"))
    }

    /// Checks for other sessions that are writing to the inactive side. Only sessions with a
    /// transaction ID count, because a statement that the write block is about to reject also holds
    /// the lock. `backend_type` may be hidden for sessions of other roles.
    async fn check_other_writers(&mut self, tables: &[BlockedTable]) -> Result<Check> {
        let name = "other-writers";
        let sql = format!(
            "SELECT {DESCRIBE_SESSION}, 'SELECT pg_terminate_backend(' || pid || ')' FROM \
             pg_catalog.pg_stat_activity WHERE application_name IS DISTINCT FROM 'sterna' AND \
             coalesce(backend_type = 'client backend', usesysid IS NOT NULL) AND \
             backend_xid IS NOT NULL AND pid IN (SELECT l.pid FROM \
             pg_catalog.pg_locks l WHERE {IS_WRITE_LOCK} AND l.relation = ANY ({})) ORDER BY xact_start",
            oid_array_literal(tables)
        );
        let (writers, fixes) = self.query_pairs(&sql).await?;
        if writers.is_empty() {
            return Ok(self.passed(
                name,
                "no other session is currently writing to unshared tables",
            ));
        }
        let check = self
            .failed(name, Code::CheckFound, format_name_list(&writers))
            .means(
                "writes by other sessions make source and target differ; only Sterna may write to \
             this database until the cutover completes",
            );
        Ok(with_fixes(check, fixes))
    }
}

/// Describes the sessions and prepared transactions that have the given virtual transaction IDs.
pub(crate) async fn describe_writers(
    session: &mut PgSession,
    writers: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let list: Vec<String> = writers.iter().map(|writer| quote_literal(writer)).collect();
    let list = list.join(", ");
    let sql = format!(
        "SELECT {DESCRIBE_SESSION} FROM pg_catalog.pg_stat_activity WHERE pid IN (SELECT pid FROM \
         pg_catalog.pg_locks WHERE virtualtransaction IN ({list})) UNION ALL SELECT {DESCRIBE_PREPARED} FROM \
         pg_catalog.pg_prepared_xacts WHERE '-1/' || transaction IN ({list})"
    );
    let rows = session.rows(&sql).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}
