//! What the server itself says of being written to: equal marks mean that nobody sees other rows,
//! nor another catalogue, than before. Sequences are no part of it. Rows of a partitioned table may lie
//! in foreign ones, at servers that are not asked: then nothing is said.
//!
//! A snapshot names the transactions that are over; it moves with every one that wrote. After a
//! crash it may stand where it stood though changes were lost (`synchronous_commit = off`): the
//! start of the server, and of its counters, which a session's death resets too, tell that.
//! Transactions that were rolled back and those of other databases move it too, which only costs a
//! second reading. Those that this process made to put a message into the log changed no row: they
//! are taken out.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use common::schema::SourceMark;

use super::error::Failed;
use super::session::Session;

/// The run of a server, and a transaction of ours in it.
type Own = (String, u64);

static OWN: Mutex<BTreeSet<Own>> = Mutex::new(BTreeSet::new());

/// A server that was started again may give a transaction's number anew.
const RUN: &str = "extract(epoch FROM pg_catalog.pg_postmaster_start_time())::text || ' ' || \
                   coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
                   pg_catalog.pg_stat_bgwriter), '')";

/// NULL = no table has rows that lie elsewhere.
const ELSEWHERE: &str = "(SELECT c.relname::text FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class \
                         c ON c.oid = i.inhrelid WHERE c.relkind = 'f' LIMIT 1)";

/// A standby's snapshot lists no open transactions, so their commits show only in the replay position. NULL = unknown.
const REPLAYED: &str = "CASE WHEN pg_catalog.pg_is_in_recovery() THEN ' ' || \
                        pg_catalog.pg_last_wal_replay_lsn()::text ELSE '' END";

pub async fn mark(session: &mut Session) -> Result<Option<SourceMark>, Failed> {
    let asked =
        format!("SELECT pg_catalog.pg_current_snapshot()::text, {RUN}, {ELSEWHERE}, {REPLAYED}");
    let row = match session.row(&asked).await {
        Ok(row) => row.unwrap_or_default(),
        // A connection that broke is an error, a function that may not be called is not.
        Err(failed) if failed.is_fatal() => return Err(failed),
        Err(_) => return Ok(None),
    };
    let [Some(snapshot), Some(run), None, Some(replayed)] = row.as_slice() else {
        return Ok(None);
    };
    let own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
    let seen = without(snapshot, |number| own.contains(&(run.clone(), number)));
    Ok(Some(SourceMark(format!("{seen} {run}{replayed}"))))
}

/// Puts a message into the log, in a transaction of its own, and says where it is.
pub async fn message(session: &mut Session) -> Result<Option<String>, Failed> {
    let asked = format!(
        "SELECT pg_catalog.pg_logical_emit_message(true, 'sterna', 'end')::text, \
         pg_catalog.txid_current()::text, {RUN}"
    );
    let mut row = session.row(&asked).await?.unwrap_or_default().into_iter();
    let (place, number, run) = (row.next(), row.next(), row.next());
    let number = number.flatten().and_then(|number| number.parse().ok());
    if let (Some(number), Some(run)) = (number, run.flatten()) {
        let mut own = OWN.lock().unwrap_or_else(PoisonError::into_inner);
        own.insert((run, number));
    }
    Ok(place.flatten())
}

/// `xmin:xmax:open,…` without our own transactions at its end: what it sees of the others' is the
/// same.
fn without(snapshot: &str, is_own: impl Fn(u64) -> bool) -> String {
    let mut parts = snapshot.splitn(3, ':');
    let (_, end, open) = (parts.next(), parts.next(), parts.next().unwrap_or_default());
    let Some(mut end) = end.and_then(|end| end.parse::<u64>().ok()) else {
        return snapshot.to_owned();
    };
    let is_open = |number: u64| open.split(',').any(|open| open.parse() == Ok(number));
    while end > 0 && is_own(end - 1) && !is_open(end - 1) {
        end -= 1;
    }
    format!("{end}:{open}")
}

#[cfg(test)]
mod tests {
    use super::without;

    #[test]
    fn only_our_own_transactions_are_taken_out() {
        let own = |number: u64| [750, 751, 753].contains(&number);
        assert_eq!(without("750:750:", own), without("752:752:", own));
        assert_ne!(without("752:752:", own), without("753:753:", own));
        // Behind 752, which is somebody's, 753 changes nothing; 752 does.
        assert_eq!(without("753:753:", own), without("754:754:", own));
        // 749 was open then and is over now.
        assert_ne!(without("749:752:749", own), without("752:752:", own));
    }
}
