//! Proves by GTID that a server continues the history that a job has read from another server.
//!
//! The server must have every transaction that may have reached the target, and its binlog must
//! have every transaction that the job still needs. MySQL's GTID sets show both. A MariaDB GTID
//! position names only the last transaction of each domain, so Sterna reads the binlog to find that
//! transaction and to check that no sequence number is missing or reused after it.

use std::collections::BTreeMap;

use common::base::error_code::{Code, ErrorClass};
use common::cdc::lineage::{Lineage, SourceOrigin};
use connector_base::{Error, Probed, Result, Role, SourceHistory};

use super::binlog::gtid_event::{is_gtid_event, parse_gtid_event};
use super::binlog::gtid_lookup::{self, generation, pass_transaction};
use super::binlog::gtid_set::{Gtid, GtidSet};
use super::binlog::position::BinlogPosition;
use super::binlog::position_validation;
use super::binlog::range_scan::BinlogRangeScan;
use super::binlog::server_status;
use super::decode::transaction_decoder::{self, RowEventKind};
use super::prerequisites;
use crate::connection::replica_status;
use crate::connection::server_variables::global_variable;
use crate::connection::session::database_selection::is_selected;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// The column `Replica_SQL_Running` of MySQL's `SHOW REPLICA STATUS`.
const APPLIER_RUNNING_COLUMN: usize = 11;

/// Implements `LogContinuity::continue_history`.
pub(crate) async fn continue_history(host: &MysqlHost, history: &SourceHistory) -> Result<String> {
    prove_history(host, history).await.map_err(|mut error| {
        if matches!(error.failure.code, Code::LogLost | Code::LogUnusable) {
            error.failure.code = Code::SourceOther;
        }
        error
    })
}

/// Implements `LogPositions::lineage`.
pub(crate) async fn lineage(host: &MysqlHost, origin: &SourceOrigin) -> Result<Lineage> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    if server_status::server_identity(&mut session).await? == origin.start.identity {
        let current = host.instance.as_ref().and_then(|pin| pin.instance());
        return Ok(match current.zip(origin.server.as_ref()) {
            // Unrelated servers with the same server ID assign the same GTIDs.
            Some((current, previous)) if !current.is_same_server(previous) => Lineage::Unknown,
            None if session.info.mariadb && origin.server.is_none() => Lineage::Unknown,
            _ => Lineage::Descendant,
        });
    }
    let start = BinlogPosition::parse(&origin.start.position.text)?;
    let needed = start
        .executed
        .or(start.committed)
        .unwrap_or_default()
        .latest();
    // MariaDB's binlog state has the last GTID of every server that has written in a domain.
    let sql = match session.info.mariadb {
        true => "SELECT CONCAT(@@gtid_binlog_state, ',', @@gtid_slave_pos)",
        false => "SELECT @@GLOBAL.gtid_executed",
    };
    let applied = session.query_value(sql).await?.unwrap_or_default();
    let applied = applied.split(',').filter_map(GtidSet::parse_printed);
    let applied: Vec<Gtid> = applied.flat_map(|set| set.latest()).collect();
    let reached = |gtid: &Gtid| {
        let of_same_server = applied
            .iter()
            .filter(|other| **other == gtid.clone().with_number(other.number()));
        of_same_server.map(Gtid::number).max()
    };
    Ok(if needed.is_empty() {
        Lineage::Unknown
    } else if needed
        .iter()
        .all(|gtid| reached(gtid) >= Some(gtid.number()))
    {
        Lineage::Descendant
    } else if needed.iter().any(|gtid| reached(gtid).is_some()) {
        Lineage::Outdated
    } else if session.info.galera {
        // Without wsrep_gtid_mode, each member numbers transactions itself.
        Lineage::Unknown
    } else {
        Lineage::Unrelated
    })
}

fn refusal(what: impl Into<String>) -> Error {
    Error::permanent(Code::SourceOther, what)
}

async fn prove_history(host: &MysqlHost, history: &SourceHistory) -> Result<String> {
    let resume = BinlogPosition::parse(&history.resume.text)?;
    let seen = BinlogPosition::parse(&history.seen.text)?;
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let identity = server_status::server_identity(&mut session).await?;
    if identity == history.identity {
        let is_same_server = is_previous_server(host, history);
        if is_same_server == Some(false) {
            return Err(refusal(format!(
                "both servers are {identity}, so equal GTIDs may name different transactions"
            )));
        }
        // After a reset of its binlog, a server assigns the same GTIDs to other transactions.
        let is_local = |position: &&BinlogPosition| position.generation == generation(host);
        for position in [&resume, &seen].into_iter().filter(is_local) {
            position_validation::validate_position(&mut session, position, &identity).await?;
        }
        // The job keeps its generation, so the coordinates suffice.
        if is_same_server == Some(true) && is_local(&&resume) && resume.skip.is_empty() {
            return Ok(identity);
        }
    } else if session.info.mariadb {
        require_logged_gtids(&mut session).await?;
    }
    let read = read_gtids(&resume, &seen, &history.snapshots)?;
    if let Some(failure) = prerequisites::check_server(&mut session, host, &[]).await? {
        return Err(Error::refused(failure));
    }
    let missing = gtid_lookup::missing_gtids(&mut session, &read).await?;
    if !missing.is_empty() {
        let mut error = refusal(format!(
            "the server lacks transactions that the job has already read ({missing})"
        ));
        if may_catch_up(&mut session).await? {
            error.class = ErrorClass::Transient;
        }
        return Err(error);
    }
    let start = gtid_lookup::locate(host, &mut session, &resume).await?;
    check_binlog(host, session, start, &read).await?;
    Ok(identity)
}

/// Returns whether `host` leads to the server that the job followed last, if both are identified.
fn is_previous_server(host: &MysqlHost, history: &SourceHistory) -> Option<bool> {
    let current = host.instance.as_ref()?.instance()?;
    Some(current.is_same_server(history.server.as_ref()?))
}

/// Returns the transactions whose changes may have reached the target.
fn read_gtids(
    resume: &BinlogPosition,
    seen: &BinlogPosition,
    snapshots: &[String],
) -> Result<GtidSet> {
    let mut read = gtid_lookup::require_gtids(resume)?.clone();
    let mut add = |position: &BinlogPosition| {
        match position.executed.as_ref().or(position.committed.as_ref()) {
            Some(gtids) => read.extend(gtids),
            None if position.order() <= resume.order() => {}
            None => {
                return Err(refusal(format!(
                    "rows were read at binlog position {}, whose GTID set is unknown",
                    position.point
                )));
            }
        }
        Ok(())
    };
    add(seen)?;
    for snapshot in snapshots {
        add(&BinlogPosition::parse(snapshot)?)?;
    }
    Ok(read)
}

/// Fails unless a MariaDB server logs replicated transactions with their original GTIDs.
async fn require_logged_gtids(session: &mut MysqlSession) -> Result<()> {
    let galera = session.info.galera.then_some("wsrep_gtid_mode");
    for name in ["log_slave_updates"].into_iter().chain(galera) {
        if global_variable(session, name).await?.as_deref() != Some("ON") {
            return Err(refusal(format!(
                "{name} is OFF, so the binlog lacks the GTIDs of the previous server"
            )));
        }
    }
    Ok(())
}

/// Returns whether the server still applies transactions or has not been promoted yet.
async fn may_catch_up(session: &mut MysqlSession) -> Result<bool> {
    if global_variable(session, "read_only").await?.as_deref() != Some("OFF") {
        return Ok(true);
    }
    if session.info.mariadb {
        return replica_status::status_is_nonzero(session, "Slaves_running").await;
    }
    let Probed::Known(channels) = replica_status::replication_channels(session).await? else {
        return Ok(true);
    };
    let mut appliers = channels.iter();
    Ok(appliers.any(|row| row.get(APPLIER_RUNNING_COLUMN) == Some(&Some("Yes".to_owned()))))
}

/// Reads the binlog from `start`, as far as necessary to check it with [`HistoryCheck`].
async fn check_binlog(
    host: &MysqlHost,
    mut session: MysqlSession,
    start: BinlogPosition,
    read: &GtidSet,
) -> Result<()> {
    let mariadb = session.info.mariadb;
    let before = gtid_lookup::gtids_before_file(&mut session, &start.point.file).await?;
    let mut check = HistoryCheck::new(before.unwrap_or_default(), start.skip, read);
    let replicated = if mariadb {
        gtid_lookup::gtid_variable(&mut session, "gtid_slave_pos").await?
    } else {
        GtidSet::default()
    };
    let end = server_status::require_binlog_status(&mut session)
        .await?
        .end;
    let mut events = BinlogRangeScan::open(host, session, &start.point, &end).await?;
    while (mariadb || !check.skip.is_empty())
        && let Some(event) = events.next().await?
    {
        let event_type = event.header().event_type_raw();
        if is_gtid_event(event_type) {
            check.begin_transaction(parse_gtid_event(&event)?.gtid)?;
        } else if matches!(
            transaction_decoder::row_event_kind(event_type),
            RowEventKind::Map
        ) && transaction_decoder::table_map_names(event.data()).is_some_and(
            |(database, _)| match &host.selection {
                Some(selection) => is_selected(selection, database, true),
                None => database.eq_ignore_ascii_case(&host.database),
            },
        ) {
            check.record_write();
        }
    }
    if mariadb {
        check.finish(&replicated)?;
    }
    Ok(())
}

/// Checks the order of the GTIDs in a binlog against the transactions that a job has read.
struct HistoryCheck {
    /// The transactions up to the current one.
    logged: GtidSet,
    /// The transactions before the job's position that are still to come.
    skip: GtidSet,
    /// The transactions that the job has read and that are still to come.
    unconfirmed: GtidSet,
    current: Option<Gtid>,
    /// The last transaction of each MariaDB domain that wrote to the job's database.
    last_writes: BTreeMap<u32, Gtid>,
}

impl HistoryCheck {
    fn new(logged: GtidSet, skip: GtidSet, read: &GtidSet) -> HistoryCheck {
        HistoryCheck {
            unconfirmed: read.without(&logged),
            logged,
            skip,
            current: None,
            last_writes: BTreeMap::new(),
        }
    }

    fn begin_transaction(&mut self, gtid: Option<Gtid>) -> Result<()> {
        let is_skipped = pass_transaction(&mut self.skip, gtid.as_ref())?;
        let Some(gtid) = gtid else { return Ok(()) };
        pass_transaction(&mut self.unconfirmed, Some(&gtid))?;
        let previous = self.logged.latest_number(&gtid);
        match &gtid {
            Gtid::Mariadb(domain, _, number) => {
                // Without gtid_strict_mode, a replica numbers local writes like replicated ones.
                let write = self.last_writes.get(domain);
                if let Some(local) = write.filter(|write| write.number() >= *number) {
                    return Err(refusal(format!(
                        "the server has a different history: it logged {gtid} after {local}"
                    )));
                }
                if !is_skipped && previous.checked_add(1) != Some(*number) {
                    return Err(refusal(format!(
                        "the server's binlog is not continuous: {gtid} follows sequence number \
                         {previous}"
                    )));
                }
            }
            // Earlier versions left transactions that were being committed out of a start position.
            Gtid::Mysql(_, number) if !is_skipped && self.skip.latest_number(&gtid) > *number => {
                return Err(refusal(format!(
                    "the job's position does not show whether {gtid} has been applied"
                )));
            }
            Gtid::Mysql(..) => {}
        }
        self.logged.add(&gtid);
        self.current = Some(gtid);
        Ok(())
    }

    /// Records that the current transaction changes rows in the job's database.
    fn record_write(&mut self) {
        if let Some(gtid @ Gtid::Mariadb(domain, ..)) = &self.current {
            self.last_writes.insert(*domain, gtid.clone());
        }
    }

    /// Fails if the binlog has ended before a transaction that the job has read or that the server
    /// has `replicated`.
    fn finish(mut self, replicated: &GtidSet) -> Result<()> {
        for gtid in replicated.latest() {
            if (1..gtid.number()).contains(&self.logged.latest_number(&gtid)) {
                self.unconfirmed.add(&gtid);
            }
        }
        self.unconfirmed.extend(&self.skip);
        if self.unconfirmed.is_empty() {
            return Ok(());
        }
        let missing = self.unconfirmed;
        Err(refusal(format!("the server's binlog lacks {missing}")))
    }
}

/// Returns the position after the transactions in `gtids`, the value of `--from`.
pub(crate) async fn resolve_user_gtids(host: &MysqlHost, gtids: GtidSet) -> Result<BinlogPosition> {
    let text = gtids.to_string();
    find_gtids(host, gtids).await.map_err(|mut error| {
        if error.failure.code == Code::SourceOther {
            error.failure.code = Code::Usage;
        }
        error.failure.what = format!("--from {text}: {}", error.failure.what);
        error
    })
}

async fn find_gtids(host: &MysqlHost, gtids: GtidSet) -> Result<BinlogPosition> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let position = BinlogPosition {
        executed: Some(gtids),
        given: true,
        ..BinlogPosition::default()
    };
    let position = gtid_lookup::locate(host, &mut session, &position).await?;
    if !session.info.mariadb {
        return Ok(position);
    }
    // Only the binlog shows whether a sequence number belongs to the given server ID.
    let end = server_status::require_binlog_status(&mut session).await?;
    let mut events = BinlogRangeScan::open(host, session, &position.point, &end.end).await?;
    let mut expected = position.skip.clone();
    while !expected.is_empty() {
        let Some(event) = events.next().await? else {
            return Err(refusal(format!("the server's binlog lacks {expected}")));
        };
        if is_gtid_event(event.header().event_type_raw()) {
            pass_transaction(&mut expected, parse_gtid_event(&event)?.gtid.as_ref())?;
        }
    }
    Ok(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    /// Checks a whole binlog, in which `!` marks a write to the job's database.
    fn accepts(resume: &str, read: &str, binlog: &str, replicated: &str) -> bool {
        let set = |text: &str| GtidSet::parse(&text.replace('U', UUID)).expect("valid");
        let mut check = HistoryCheck::new(GtidSet::default(), set(resume), &set(read));
        for entry in binlog.split(' ') {
            let gtid = set(entry.trim_end_matches('!')).latest().pop();
            if check.begin_transaction(gtid).is_err() {
                return false;
            }
            if entry.ends_with('!') {
                check.record_write();
            }
        }
        check.finish(&set(replicated)).is_ok()
    }

    #[test]
    fn a_mariadb_binlog_must_be_one_unbroken_history() {
        for (binlog, replicated, is_accepted) in [
            ("0-1-1! 0-1-2! 0-1-3! 0-2-4!", "0-1-3", true),
            ("0-1-1! 1-2-1! 0-1-2! 0-1-3!", "0-1-3,7-1-9", true),
            ("0-2-1 0-1-1! 0-1-2! 0-1-3!", "0-1-3", true),
            ("0-2-1! 0-1-1! 0-1-2! 0-1-3!", "0-1-3", false),
            ("0-1-1! 0-1-2! 0-2-3! 0-2-4!", "0-1-2", false),
            ("0-1-1! 0-2-2! 0-2-3!", "0-1-1", false),
            ("0-1-1! 0-1-2!", "0-1-2", false),
            ("0-1-1! 0-1-2! 0-1-3! 0-2-6!", "0-1-5", false),
            ("0-1-1! 0-1-2! 0-1-3!", "0-1-5", false),
        ] {
            let found = accepts("0-1-2", "0-1-3", binlog, replicated);
            assert_eq!(found, is_accepted, "{binlog}");
        }
    }

    #[test]
    fn a_mysql_position_may_be_reordered_but_not_incomplete() {
        assert!(accepts("U:1-2", "U:1-3", "U:1 U:3 U:2", ""));
        assert!(!accepts("U:1:3", "U:1-3", "U:1 U:2 U:3", ""));
    }

    #[test]
    fn rows_read_without_gtids_prevent_a_failover_until_the_job_has_passed_them() {
        let resume = BinlogPosition::parse("bin.000002:500 gtid 0-1-5").expect("valid");
        let read = |snapshot: &str| read_gtids(&resume, &resume, &[snapshot.to_owned()]).ok();
        assert_eq!(read("bin.000002:500"), GtidSet::parse("0-1-5"));
        assert_eq!(read("bin.000002:600 gtid 0-1-6"), GtidSet::parse("0-1-6"));
        assert_eq!(read("bin.000002:600"), None);
    }
}
