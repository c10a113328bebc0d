//! Readiness checks before a cutover: conditions that would prevent blocking writes, let writes
//! bypass the block, or break reverse replication.

use std::time::Duration;

use common::base::error_code::Code;
use common::cutover::WriteBlockMethod;
use common::cutover::block_scope::BlockScope;
use common::plan::preflight_result::Check;
use common::protocol::lease::TxnId;
use connector_base::shared::preflight::check_result_builders::{
    check_not_run, format_name_list, with_fixes,
};
use connector_base::{CutoverRole, Error, Probed, Result, WriteBlockRequest};
use tokio::time::sleep;

use super::active_writers::list_transactions;
use super::blocked_tables::{BlockedTables, tables_to_block};
use super::{events, is_blocked, read_only_mode};
use crate::connection::amazon_rds::Hosting;
use crate::connection::galera;
use crate::connection::privileges::Grants;
use crate::connection::quote::{database_of, quote_ident};
use crate::connection::replica_status::is_replica;
use crate::connection::server_variables::{current_account, global_variable};
use crate::connection::session::{MysqlHost, MysqlSession};
use crate::error::{BINLOG_REQUIRES_SUPER, MysqlError};
use crate::preflight::object_privileges::{TRUST_FUNCTION_CREATORS, lacks_super_for_triggers};
use crate::preflight::{target_triggers, trigger_definer};

/// The age at which an open write transaction fails the check, because it could extend write
/// downtime indefinitely.
const LONG_SECONDS: u32 = 10;
/// The time that prepared transactions get to end before they are reported. Applications that use
/// XA always have some short-lived ones.
const PREPARED_GRACE_PERIOD: Duration = Duration::from_millis(300);

/// Runs the cutover readiness checks for the old or new side, without changing anything.
pub(crate) async fn run_cutover_checks(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    scope: &BlockScope,
    role: CutoverRole,
) -> Vec<Check> {
    let (mut checker, tables) = match MysqlCutoverChecker::open(host, work, scope).await {
        Ok(opened) => opened,
        Err(error) => return vec![check_not_run("write-stop", work.end, error)],
    };
    let mut checks = Vec::new();
    let answer = match work.stop {
        WriteBlockMethod::Triggers => checker.check_privileges(&tables).await,
        WriteBlockMethod::ReadOnly if role == CutoverRole::Old => {
            read_only_mode::check_read_only_method(&mut checker.session, host, work).await
        }
        // Writes are blocked externally, or were blocked when this side became inactive.
        _ => Ok(checker.passed(
            "write-stop-rights",
            "writes on this side are blocked without triggers",
        )),
    };
    checks.push(checker.finish_check("write-stop-rights", answer));
    let answer = checker.check_long_transactions().await;
    checks.push(checker.finish_check("write-stop-transactions", answer));
    let answer = checker.check_prepared().await;
    checks.push(checker.finish_check("write-stop-prepared", answer));
    let answer = checker.check_durability().await;
    checks.push(checker.finish_check("write-stop-durability", answer));
    let answer = events::check_replicated(&mut checker.session, host, work, scope).await;
    checks.push(checker.finish_check("replicated-events", answer));
    match role {
        CutoverRole::Old => {
            if work.stop.is_triggers() {
                checks.push(checker.passed(
                    "write-stop-cost",
                    "the write-blocking triggers add about 0.05 ms per changed row until they \
                     are removed",
                ));
                if scope.is_shared() || !tables.ancestors().is_empty() {
                    checks.push(trigger_definer::warning(work.end));
                }
            }
            let answer = checker.check_replicated_writes().await;
            checks.push(checker.finish_check("write-stop-gaps", answer));
            let answer = checker.check_reverse_triggers().await;
            checks.push(checker.finish_check("way-back-triggers", answer));
            let answer = checker.check_reverse_privileges().await;
            checks.push(checker.finish_check("way-back-privileges", answer));
            let answer = events::check(&mut checker.session, host, work, scope).await;
            checks.push(checker.finish_check("write-stop-events", answer));
            checks.push(work.check_boundary_keys(Ok(tables.boundary_keys())));
            let answer = checker.check_other_consumers().await;
            checks.push(checker.finish_check("other-consumers", answer));
        }
        // The server does not show to which tables an open transaction has written.
        CutoverRole::New if scope.is_shared() => {}
        CutoverRole::New => {
            let answer = checker.check_other_writers().await;
            checks.push(checker.finish_check("other-writers", answer));
        }
    }
    checks
}

/// The session and parameters for the cutover readiness checks.
struct MysqlCutoverChecker<'a> {
    host: &'a MysqlHost,
    work: &'a WriteBlockRequest,
    session: MysqlSession,
}

impl<'a> MysqlCutoverChecker<'a> {
    async fn open(
        host: &'a MysqlHost,
        work: &'a WriteBlockRequest,
        scope: &BlockScope,
    ) -> Result<(MysqlCutoverChecker<'a>, BlockedTables)> {
        let mut session = super::open_session(host, work).await?;
        let tables = tables_to_block(&mut session, host, work, scope).await?;
        Ok((
            MysqlCutoverChecker {
                host,
                work,
                session,
            },
            tables,
        ))
    }

    fn finish_check(&self, name: &str, answer: Result<Check>) -> Check {
        answer.unwrap_or_else(|error| check_not_run(name, self.work.end, error))
    }

    fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.work.end, found)
    }

    fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.work.end, code, found)
    }

    async fn check_privileges(&mut self, tables: &BlockedTables) -> Result<Check> {
        let name = "write-stop-rights";
        let grants = Grants::current(&mut self.session).await?;
        let database = &self.host.database;
        let grantee = current_account(&mut self.session).await?;
        let mut lacking = Vec::new();
        let mut fixes = Vec::new();
        for privilege in ["CREATE", "DROP", "TRIGGER"] {
            if !grants.might_allow(privilege, database) {
                lacking.push(privilege.to_owned());
                let database = quote_ident(database);
                fixes.push(format!("GRANT {privilege} ON {database}.* TO {grantee}"));
            }
        }
        for other in self.host.databases_of(&self.work.tables) {
            if other != database && !grants.might_allow("TRIGGER", other) {
                lacking.push(format!("TRIGGER on {other}"));
                fixes.push(format!(
                    "GRANT TRIGGER ON {}.* TO {grantee}",
                    quote_ident(other)
                ));
            }
        }
        for (database, table) in tables.ancestors() {
            let is_held = |privilege: &&str| grants.on_table(privilege, database, table);
            if !["SELECT", "TRIGGER"].iter().all(is_held) {
                let table = format!("{}.{}", quote_ident(database), quote_ident(table));
                lacking.push(format!("SELECT and TRIGGER on the parent table {table}"));
                fixes.push(format!("GRANT SELECT, TRIGGER ON {table} TO {grantee}"));
            }
        }
        // With binary logging, creating and dropping triggers requires SUPER.
        let trusted = global_variable(&mut self.session, "log_bin_trust_function_creators").await?;
        let logged = global_variable(&mut self.session, "log_bin").await?;
        let is = |value: &Option<String>, expected: &str| value.as_deref() == Some(expected);
        if is(&logged, "ON")
            && !is(&trusted, "ON")
            && lacks_super_for_triggers(&mut self.session, database).await?
        {
            lacking.push("SUPER (not needed with log_bin_trust_function_creators = 1)".to_owned());
            let hosting = Hosting::detect(&mut self.session).await;
            fixes.push(hosting.set_global("log_bin_trust_function_creators", 1));
        }
        if lacking.is_empty() {
            return Ok(self.passed(
                name,
                "the user has the privileges to block and unblock writes",
            ));
        }
        let found = format!("{grantee} lacks {}", format_name_list(&lacking));
        let check = self.failed(name, Code::Privileges, found);
        let check = check.means(
            "the cutover blocks writes with triggers, which the user must be able to create \
             and drop",
        );
        Ok(with_fixes(check, fixes))
    }

    async fn check_long_transactions(&mut self) -> Result<Check> {
        let name = "write-stop-transactions";
        let mut condition = "t.trx_rows_modified > 0".to_owned();
        if self.work.stop.is_triggers()
            && !is_blocked(&mut self.session, self.host, self.work).await?
        {
            // A reader, such as a dump, holds the metadata locks that creating the triggers needs.
            condition = format!(
                "({condition} OR p.db IN ({}))",
                self.host.database_literals(&self.work.tables)
            );
        }
        let writers = list_transactions(&mut self.session, &condition, LONG_SECONDS).await?;
        if writers.is_empty() {
            let found =
                format!("no blocking transaction has been open for more than {LONG_SECONDS} s");
            return Ok(self.passed(name, found));
        }
        let hosting = Hosting::detect(&mut self.session).await;
        let (fixes, sessions): (Vec<String>, Vec<String>) = writers
            .into_iter()
            .map(|writer| (hosting.kill(&writer.session_id), writer.description))
            .unzip();
        let check = self
            .failed(name, Code::OpenTransaction, format_name_list(&sessions))
            .means(
                "the cutover cannot block writes until these transactions end; wait for them or kill \
                 them, then retry the cutover",
            );
        Ok(with_fixes(check, fixes))
    }

    async fn check_prepared(&mut self) -> Result<Check> {
        let name = "write-stop-prepared";
        let mut left = list_external_prepared(&mut self.session).await?;
        if !left.is_empty() {
            sleep(PREPARED_GRACE_PERIOD).await;
            let now = list_external_prepared(&mut self.session).await?;
            left.retain(|xid| now.contains(xid));
        }
        if left.is_empty() {
            return Ok(self.passed(name, "there are no unresolved prepared transactions"));
        }
        let impact = if self.session.info.mariadb {
            "a prepared transaction can commit despite the write block, and its changes would \
             be missing on the new side"
        } else {
            "a prepared transaction holds its locks until it is resolved, which prevents \
             activating the write block"
        };
        Ok(self
            .failed(name, Code::OpenTransaction, format_name_list(&left))
            .means(impact)
            .fix(
                "find the transaction with XA RECOVER, then end it with XA COMMIT or XA \
                 ROLLBACK as its application requires",
            ))
    }

    async fn check_durability(&mut self) -> Result<Check> {
        let name = "write-stop-durability";
        let setting = "innodb_flush_log_at_trx_commit";
        let value = global_variable(&mut self.session, setting).await?;
        let value = value.unwrap_or_default();
        let found = format!("{setting} is {value}");
        if value == "1" {
            return Ok(self.passed(name, found));
        }
        let hosting = Hosting::detect(&mut self.session).await;
        Ok(Check::warning(name, self.work.end, Code::CheckFound, found)
            .means("a host crash could undo the write block and allow writes again")
            .fix(hosting.set_global(setting, 1)))
    }

    /// Fails if the server receives changes through replication or Galera, because those changes
    /// fire no triggers.
    async fn check_replicated_writes(&mut self) -> Result<Check> {
        let name = "write-stop-gaps";
        let members = galera::cluster_size(&mut self.session).await?;
        if members > 1 {
            let found = format!("the server is one of {members} members of a Galera cluster");
            return Ok(self
                .failed(name, Code::CheckFound, found)
                .means(
                    "other nodes can still accept writes briefly after this node blocks them, \
                     and those changes could be missing on the new side",
                )
                .fix("-- stop the other cluster nodes until the cutover is complete"));
        }
        let replicates = match is_replica(&mut self.session).await? {
            Probed::Known(replicates) => replicates,
            Probed::Unknown(unknown) => {
                let impact = "replicated changes bypass the write block and would be missing on the \
                     new side";
                return Ok(unknown.failed(name, self.work.end, impact));
            }
        };
        if !replicates {
            let found = self.work.gaps(
                "DDL and TRUNCATE",
                "accounts with SUPER or CONNECTION_ADMIN",
            );
            return Ok(self.passed(name, found));
        }
        let check = self.failed(name, Code::CheckFound, "the server is a replica");
        Ok(check
            .means(
                "triggers cannot block replicated changes, so changes could arrive after the \
                 cutover and be missing on the new side",
            )
            .fix(if self.session.info.mariadb {
                "STOP SLAVE -- only if no more changes are needed from the primary"
            } else {
                "STOP REPLICA -- only if no more changes are needed from the primary"
            }))
    }

    /// Fails if triggers would fire on changes applied by reverse replication. MySQL cannot disable
    /// triggers for a session.
    async fn check_reverse_triggers(&mut self) -> Result<Check> {
        let name = "way-back-triggers";
        let tables = self.work.tables.iter();
        let names: Vec<(&str, &str)> = tables
            .map(|table| (database_of(&self.host.database, table), table.name.as_str()))
            .collect();
        let Some((acting, fixes)) =
            target_triggers::describe_triggers(&mut self.session, &names, self.work.end).await?
        else {
            return Ok(self.passed(
                name,
                "no trigger fires on changes applied by reverse replication",
            ));
        };
        let check = self
            .failed(name, Code::CheckFound, format_name_list(&acting))
            .means(
                "these triggers would repeat effects that the replicated changes already include, \
             so reverse replication is not possible while they exist",
            );
        Ok(with_fixes(check, fixes))
    }

    /// Fails if the user could not apply the changes of reverse replication.
    async fn check_reverse_privileges(&mut self) -> Result<Check> {
        let name = "way-back-privileges";
        let grants = Grants::current(&mut self.session).await?;
        let mut databases = self.host.databases_of(&self.work.tables);
        let mut lacking = vec!["INSERT", "UPDATE", "DELETE", "CREATE"];
        lacking.retain(|privilege| {
            databases
                .iter()
                .any(|database| !grants.might_allow(privilege, database))
        });
        databases.retain(|database| {
            lacking
                .iter()
                .any(|privilege| !grants.might_allow(privilege, database))
        });
        if lacking.is_empty() {
            return Ok(self.passed(name, "the user can apply replicated changes"));
        }
        let (grantee, lacking) = (
            current_account(&mut self.session).await?,
            lacking.join(", "),
        );
        let check = self
            .failed(name, Code::Privileges, format!("{grantee} lacks {lacking}"))
            .means("reverse replication could not write to this database");
        let grant = |database: &str| {
            format!(
                "GRANT {lacking} ON {}.* TO {grantee}",
                quote_ident(database)
            )
        };
        Ok(with_fixes(check, databases.into_iter().map(grant)))
    }

    /// Warns about replicas and other tools that read the binlog, which a cutover does not move.
    async fn check_other_consumers(&mut self) -> Result<Check> {
        let name = "other-consumers";
        let sql = "SELECT CONCAT(user, '@', host) FROM information_schema.processlist WHERE command LIKE \
                   'Binlog Dump%' AND user <> SUBSTRING_INDEX(USER(), '@', 1)";
        let rows = self.session.query_rows(sql).await?;
        let readers: Vec<String> = rows.into_iter().flatten().flatten().collect();
        if readers.is_empty() {
            return Ok(self.passed(name, "no other user reads the binlog"));
        }
        let found = format!(
            "other readers of the binlog: {}",
            format_name_list(&readers)
        );
        Ok(Check::warning(name, self.work.end, Code::CheckFound, found)
            .means("these consumers stay on this side, and receive changes only while reverse replication runs"))
    }

    /// Fails if other users have uncommitted writes on the inactive side. Sessions of Sterna's user
    /// are assumed to belong to Sterna.
    async fn check_other_writers(&mut self) -> Result<Check> {
        let name = "other-writers";
        let sql = format!(
            "SELECT CONCAT('session ', p.id, ' of ', p.user) FROM information_schema.innodb_trx t JOIN \
             information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE t.trx_rows_modified \
             > 0 AND p.db IN ({}) AND p.user <> SUBSTRING_INDEX(USER(), '@', 1)",
            self.host.database_literals(&self.work.tables)
        );
        let rows = self.session.query_rows(&sql).await?;
        let writers: Vec<String> = rows.into_iter().flatten().flatten().collect();
        if writers.is_empty() {
            return Ok(self.passed(name, "no other user is currently writing to the database"));
        }
        let check = self.failed(name, Code::CheckFound, format_name_list(&writers));
        Ok(check.means(
            "writes by other sessions make the source and target differ; allow only Sterna to \
             write to this side until the cutover is complete",
        ))
    }
}

/// Converts a trigger DDL error, adding the `log_bin_trust_function_creators` remedy if it applies.
pub(crate) fn with_trust_remedy(failed: MysqlError) -> Error {
    let mut error = failed.error;
    if failed.number == BINLOG_REQUIRES_SUPER {
        error.failure.fixes.push(TRUST_FUNCTION_CREATORS.to_owned());
    }
    error
}

/// Describes the prepared XA transactions that do not belong to Sterna.
pub(crate) async fn list_external_prepared(session: &mut MysqlSession) -> Result<Vec<String>> {
    let rows = session.query_rows("XA RECOVER").await?;
    // Columns: formatID, gtrid_length, bqual_length, data.
    let name = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let (length, data) = (cell(1).parse().unwrap_or(0), cell(3));
        let is_sterna = data.get(..length).and_then(TxnId::parse).is_some();
        (!is_sterna).then(|| format!("the prepared XA transaction {data} (format {})", cell(0)))
    };
    Ok(rows.into_iter().filter_map(name).collect())
}
