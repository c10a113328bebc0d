//! What would be in the way of stopping this database's writers, or of what comes after it.

use std::time::Duration;

use common::check::Check;
use common::code::Code;
use common::cutover::Stop;
use common::epoch::TxnId;
use tokio::time::sleep;

use super::super::check::objects::TRUST;
use super::super::check::triggers;
use super::super::error::{Failed, MAY_NOT_LOG};
use super::super::galera;
use super::super::grants::Grants;
use super::super::quote::{database_of, ident, text};
use super::super::replica::is_replica;
use super::super::session::{Host, Session};
use super::super::variables::{global, grantee};
use super::read_only;
use super::writing::writers;
use crate::connector::answers::{listed, unasked, with_fixes};
use crate::connector::{Error, GuardWork, Place, Probed, Result};

/// A transaction that has been open for longer would keep writers standing: nobody knows until when.
const LONG_SECONDS: u32 = 10;
/// An application that uses prepared transactions always has some, for a moment each.
const MOMENT: Duration = Duration::from_millis(300);

/// See [`crate::connector::Guardable::findings`].
pub async fn run(host: &Host, work: &GuardWork, place: Place) -> Vec<Check> {
    let session = match super::open(host, work).await {
        Ok(session) => session,
        Err(error) => return vec![unasked("write-stop", work.end, error)],
    };
    let mut ask = Ask {
        host,
        work,
        session,
    };
    let mut checks = Vec::new();
    let answer = match work.stop {
        Stop::Triggers => ask.rights().await,
        Stop::ReadOnly if place == Place::Old => {
            read_only::rights(&mut ask.session, host, work).await
        }
        // Others do it, or have done it when the authority went.
        _ => Ok(ask.passed(
            "write-stop-rights",
            "writers here are stopped without triggers",
        )),
    };
    checks.push(ask.settled("write-stop-rights", answer));
    let answer = ask.transactions().await;
    checks.push(ask.settled("write-stop-transactions", answer));
    let answer = ask.prepared().await;
    checks.push(ask.settled("write-stop-prepared", answer));
    let answer = ask.durability().await;
    checks.push(ask.settled("write-stop-durability", answer));
    match place {
        Place::Old => {
            if work.stop.is_triggers() {
                checks.push(ask.passed(
                    "write-stop-cost",
                    "until they are removed, guards make each changed row cost some 0.05 ms more",
                ));
            }
            let answer = ask.replication().await;
            checks.push(ask.settled("write-stop-gaps", answer));
            let answer = ask.triggers().await;
            checks.push(ask.settled("way-back-triggers", answer));
        }
        Place::New => {
            let answer = ask.others().await;
            checks.push(ask.settled("other-writers", answer));
        }
    }
    checks
}

/// What the questions are asked with.
struct Ask<'a> {
    host: &'a Host,
    work: &'a GuardWork,
    session: Session,
}

impl Ask<'_> {
    fn settled(&self, name: &str, answer: Result<Check>) -> Check {
        answer.unwrap_or_else(|error| unasked(name, self.work.end, error))
    }

    fn passed(&self, name: &str, found: impl Into<String>) -> Check {
        Check::passed(name, self.work.end, found)
    }

    fn failed(&self, name: &str, code: Code, found: impl Into<String>) -> Check {
        Check::failed(name, self.work.end, code, found)
    }

    async fn rights(&mut self) -> Result<Check> {
        let name = "write-stop-rights";
        let grants = Grants::current(&mut self.session).await?;
        let database = &self.host.database;
        let grantee = grantee(&mut self.session).await?;
        let mut lacking = Vec::new();
        let mut fixes = Vec::new();
        for right in ["CREATE", "DROP", "TRIGGER"] {
            // Of a role the making of the guards will tell.
            if !grants.might_allow(right, database) {
                lacking.push(right.to_owned());
                let database = ident(database);
                fixes.push(format!("GRANT {right} ON {database}.* TO {grantee}"));
            }
        }
        // With a binary log that asks for SUPER, also to remove them.
        let trusted = global(&mut self.session, "log_bin_trust_function_creators").await?;
        let logged = global(&mut self.session, "log_bin").await?;
        let is = |value: &Option<String>, wanted: &str| value.as_deref() == Some(wanted);
        let is_super = grants.might_allow_globally("SUPER");
        if is(&logged, "ON") && !is(&trusted, "ON") && !is_super {
            lacking.push("SUPER, which a server with a binary log asks for".to_owned());
            fixes.push(TRUST.to_owned());
        }
        if lacking.is_empty() {
            return Ok(self.passed(name, "the user may stop writers and let them go on"));
        }
        let found = format!("{grantee} lacks {}", listed(&lacking));
        let check = self.failed(name, Code::Privileges, found);
        let check = check.means("triggers stop the writers: the user must make and remove them");
        Ok(with_fixes(check, fixes))
    }

    async fn transactions(&mut self) -> Result<Check> {
        let name = "write-stop-transactions";
        let who = writers(&mut self.session, LONG_SECONDS).await?;
        if who.is_empty() {
            let found = format!("no transaction that has written is older than {LONG_SECONDS} s");
            return Ok(self.passed(name, found));
        }
        let sessions = who.iter().filter_map(|who| who.split(' ').nth(1));
        let fixes: Vec<String> = sessions.map(|id| format!("KILL {id}")).collect();
        let check = self
            .failed(name, Code::OpenTransaction, listed(&who))
            .means("writers would stand still until it ends: let it end, or end it, and ask again");
        Ok(with_fixes(check, fixes))
    }

    async fn prepared(&mut self) -> Result<Check> {
        let name = "write-stop-prepared";
        let mut left = prepared(&mut self.session).await?;
        if !left.is_empty() {
            sleep(MOMENT).await;
            let now = prepared(&mut self.session).await?;
            left.retain(|xid| now.contains(xid));
        }
        if left.is_empty() {
            return Ok(self.passed(name, "no transaction is left prepared"));
        }
        let means = if self.session.facts.mariadb {
            "it can be committed past everything that stops writers: its rows would be missing at \
                 the new side"
        } else {
            "it keeps its locks until somebody ends it: writers couldn't be stopped"
        };
        Ok(self
            .failed(name, Code::OpenTransaction, listed(&left))
            .means(means)
            .fix("XA RECOVER FORMAT='SQL', then XA COMMIT or XA ROLLBACK of it"))
    }

    async fn durability(&mut self) -> Result<Check> {
        let name = "write-stop-durability";
        let setting = "innodb_flush_log_at_trx_commit";
        let value = global(&mut self.session, setting).await?;
        let value = value.unwrap_or_default();
        let found = format!("{setting} is {value}");
        if value == "1" {
            return Ok(self.passed(name, found));
        }
        Ok(Check::warning(name, self.work.end, Code::CheckFound, found)
            .means("after a crash of the machine writers might not be stopped any more")
            .fix(format!("SET GLOBAL {setting} = 1")))
    }

    /// Rows that come from another server run no trigger.
    async fn replication(&mut self) -> Result<Check> {
        let name = "write-stop-gaps";
        let members = galera::members(&mut self.session).await?;
        if members > 1 {
            let found = format!("the server is one of {members} members of a Galera cluster");
            return Ok(self
                .failed(name, Code::CheckFound, found)
                .means(
                    "who writes at another member may still do so for a moment when this one's writers are \
                     stopped: such rows could be missing at the new side",
                )
                .fix("-- stop the other members until the cutover is done"));
        }
        let replicates = match is_replica(&mut self.session).await? {
            Probed::Known(replicates) => replicates,
            Probed::Unknown(unknown) => {
                let means =
                    "replicated changes bypass the write stop and would be missing at the new side";
                return Ok(unknown.failed(name, self.work.end, means));
            }
        };
        if !replicates {
            let found = self.work.gaps(
                "DDL and TRUNCATE",
                "who has the right SUPER or CONNECTION_ADMIN",
            );
            return Ok(self.passed(name, found));
        }
        let check = self.failed(name, Code::CheckFound, "the server is a replica");
        Ok(check
            .means(
                "what it applies can't be stopped by a trigger: rows could come after the last one that \
                 is carried over",
            )
            .fix(if self.session.facts.mariadb { "STOP SLAVE" } else { "STOP REPLICA" }))
    }

    /// No session can switch them off.
    async fn triggers(&mut self) -> Result<Check> {
        let name = "way-back-triggers";
        let tables = self.work.tables.iter();
        let names: Vec<(&str, &str)> = tables
            .map(|table| (database_of(&self.host.database, table), table.name.as_str()))
            .collect();
        let Some((acting, fixes)) = triggers::named(&mut self.session, &names).await? else {
            return Ok(self.passed(name, "no trigger acts on what the way back applies"));
        };
        let check = self.failed(name, Code::CheckFound, listed(&acting)).means(
            "they would act a second time on changes that the other side has made and that are applied \
             here: there is no way back with them",
        );
        Ok(with_fixes(check, fixes))
    }

    /// Who writes to a side that hasn't the authority. Sessions of our own user are taken for ours.
    async fn others(&mut self) -> Result<Check> {
        let name = "other-writers";
        let sql = format!(
            "SELECT CONCAT('session ', p.id, ' of ', p.user) FROM information_schema.innodb_trx t JOIN \
             information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE t.trx_rows_modified \
             > 0 AND p.db = {} AND p.user <> SUBSTRING_INDEX(USER(), '@', 1)",
            text(&self.host.database)
        );
        let rows = self.session.rows(&sql).await?;
        let who: Vec<String> = rows.into_iter().flatten().flatten().collect();
        if who.is_empty() {
            return Ok(self.passed(name, "nobody else writes to the database now"));
        }
        let check = self.failed(name, Code::CheckFound, listed(&who));
        Ok(check.means(
            "rows that others write here make the two sides differ: let only Sterna write until the \
             cutover is done",
        ))
    }
}

/// A refusal, with the statement that ends it.
pub fn with_right(failed: Failed) -> Error {
    let mut error = failed.error;
    if failed.number == MAY_NOT_LOG {
        error.failure.fixes.push(TRUST.to_owned());
    }
    error
}

/// Prepared XA transactions of others.
pub async fn prepared(session: &mut Session) -> Result<Vec<String>> {
    let rows = session.rows("XA RECOVER").await?;
    // Format, length of its first part, length of the second, both.
    let name = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let (length, data) = (cell(1).parse().unwrap_or(0), cell(3));
        let is_ours = data.get(..length).and_then(TxnId::parse).is_some();
        (!is_ours).then(|| format!("the prepared XA transaction {data} (format {})", cell(0)))
    };
    Ok(rows.into_iter().filter_map(name).collect())
}
