//! Counts this process's own activity on each server, in the unit that the server counts:
//! statements for MySQL and MariaDB, transactions for PostgreSQL.
//!
//! Automatic throttling subtracts these counts from the server's totals to estimate the activity of
//! other clients. The counts are approximate and affect only a job's speed.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::api::database_identity::random_lock_id;

static COUNTS: Mutex<ActivityCounts> = Mutex::new(ActivityCounts {
    sent: BTreeMap::new(),
    aliases: BTreeMap::new(),
});
/// Random id of this process. Operating system process ids are not unique across hosts.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(random_lock_id);

/// Idle time after which a server is omitted from reports.
const REPORT_WINDOW: Duration = Duration::from_secs(10);

struct ActivityCounts {
    /// Activity counts by server address (`host:port`).
    sent: BTreeMap<String, ServerActivity>,
    /// The aliases of each server, with each alias's counts at the time it was discovered. Only
    /// later activity is added, because a jump in the total would hide other clients' activity.
    aliases: BTreeMap<String, BTreeMap<String, ServerActivity>>,
}

#[derive(Clone, Copy)]
struct ServerActivity {
    count: u64,
    savepoints: u64,
    last_used: Instant,
}

impl ServerActivity {
    fn zero() -> ServerActivity {
        ServerActivity {
            count: 0,
            savepoints: 0,
            last_used: Instant::now(),
        }
    }
}

impl ActivityCounts {
    fn by_name(&self, name: &str) -> ServerActivity {
        self.sent
            .get(name)
            .copied()
            .unwrap_or_else(ServerActivity::zero)
    }

    /// Returns a server's counts, summed over all its aliases.
    fn sum(&self, name: &str) -> ServerActivity {
        let mut sum = self.by_name(name);
        for (other, before) in self.aliases.get(name).into_iter().flatten() {
            let sent = self.by_name(other);
            sum.count += sent.count - before.count;
            sum.savepoints += sent.savepoints - before.savepoints;
        }
        sum
    }
}

fn lock_counts() -> MutexGuard<'static, ActivityCounts> {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Extracts `host:port` from `user@host:port/database`. The host may be a socket path.
pub fn server_address(name: &str) -> &str {
    let server = name.rsplit_once('@').map_or(name, |(_, server)| server);
    let end = if server.starts_with('/') {
        server.rfind('/').filter(|end| *end > 0)
    } else {
        server.find('/')
    };
    &server[..end.unwrap_or(server.len())]
}

/// Records one statement or transaction sent to the named server.
pub fn record_statement(name: &str) {
    add(name, 1, 0);
}

/// Records a savepoint. PostgreSQL assigns a new transaction id to writes after a savepoint.
pub fn record_savepoint(name: &str) {
    add(name, 0, 1);
}

fn add(name: &str, count: u64, savepoints: u64) {
    let (mut counts, last) = (lock_counts(), Instant::now());
    match counts.sent.get_mut(server_address(name)) {
        Some(sent) => {
            sent.count += count;
            sent.savepoints += savepoints;
            sent.last_used = last;
        }
        None => {
            let sent = ServerActivity {
                count,
                savepoints,
                last_used: last,
            };
            counts.sent.insert(server_address(name).to_owned(), sent);
        }
    }
}

/// Registers `other` as an alias of server `one`, so that later activity on `other` also counts for
/// `one`.
pub fn register_alias(one: &str, other: &str) {
    let mut counts = lock_counts();
    let before = counts.by_name(other);
    let also = counts.aliases.entry(one.to_owned()).or_default();
    also.entry(other.to_owned()).or_insert(before);
}

pub fn statement_count(name: &str) -> u64 {
    lock_counts().sum(server_address(name)).count
}

pub fn savepoint_count(name: &str) -> u64 {
    lock_counts().sum(server_address(name)).savepoints
}

/// Returns the random id under which this process reports its counts.
pub fn process_id() -> u64 {
    *PROCESS_ID
}

/// Returns the number of statements sent to each recently used server.
pub fn counts_by_server() -> BTreeMap<String, u64> {
    let counts = lock_counts();
    let lately =
        { counts.sent.iter() }.filter(|(_, sent)| sent.last_used.elapsed() < REPORT_WINDOW);
    lately
        .map(|(name, sent)| (name.clone(), sent.count))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_of_one_server_count_together() {
        record_statement("me@db.test:1/a");
        record_statement("you@x@db.test:1/b");
        record_savepoint("me@db.test:1/a");
        assert_eq!(
            (
                statement_count("z@db.test:1/c"),
                statement_count("z@db.test:2/c")
            ),
            (2, 0)
        );
        assert_eq!(counts_by_server().get("db.test:1"), Some(&2));
        assert_eq!(savepoint_count("z@db.test:1/c"), 1);
        assert_eq!(server_address("u@/run/pg:5432/db"), "/run/pg:5432");
    }

    #[test]
    fn alias_counts_from_the_time_it_is_registered() {
        record_statement("me@one.test:1/a");
        record_statement("me@two.test:1/b");
        register_alias("one.test:1", "two.test:1");
        assert_eq!(statement_count("one.test:1"), 1);
        record_statement("me@two.test:1/b");
        // A later job registers the same alias again.
        register_alias("one.test:1", "two.test:1");
        record_savepoint("me@two.test:1/b");
        assert_eq!(
            (statement_count("one.test:1"), savepoint_count("one.test:1")),
            (2, 1)
        );
        assert_eq!(statement_count("two.test:1"), 2);
    }
}
