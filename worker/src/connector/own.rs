//! Counts this process's own activity on each server, in the unit that the server counts:
//! statements for MySQL and MariaDB, transactions for PostgreSQL.
//!
//! Automatic throttling subtracts these counts from the server's totals to estimate the activity of
//! other clients. The counts are approximate and affect only a job's speed.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::identity::lock_name;

static COUNTS: Mutex<Counts> = Mutex::new(Counts {
    sent: BTreeMap::new(),
    also: BTreeMap::new(),
});
/// Random id of this process. Operating system process ids are not unique across hosts.
static PROCESS: LazyLock<u64> = LazyLock::new(lock_name);

/// Idle time after which a server is omitted from reports.
const LATELY: Duration = Duration::from_secs(10);

struct Counts {
    /// Activity counts by server address (`host:port`).
    sent: BTreeMap<String, Sent>,
    /// The aliases of each server, with each alias's counts at the time it was discovered. Only
    /// later activity is added, because a jump in the total would hide other clients' activity.
    also: BTreeMap<String, BTreeMap<String, Sent>>,
}

#[derive(Clone, Copy)]
struct Sent {
    count: u64,
    savepoints: u64,
    last: Instant,
}

impl Sent {
    fn none() -> Sent {
        Sent {
            count: 0,
            savepoints: 0,
            last: Instant::now(),
        }
    }
}

impl Counts {
    fn by_name(&self, name: &str) -> Sent {
        self.sent.get(name).copied().unwrap_or_else(Sent::none)
    }

    /// Returns a server's counts, summed over all its aliases.
    fn sum(&self, name: &str) -> Sent {
        let mut sum = self.by_name(name);
        for (other, before) in self.also.get(name).into_iter().flatten() {
            let sent = self.by_name(other);
            sum.count += sent.count - before.count;
            sum.savepoints += sent.savepoints - before.savepoints;
        }
        sum
    }
}

fn counts() -> MutexGuard<'static, Counts> {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Extracts `host:port` from `user@host:port/database`. The host may be a socket path.
pub fn server(name: &str) -> &str {
    let server = name.rsplit_once('@').map_or(name, |(_, server)| server);
    let end = if server.starts_with('/') {
        server.rfind('/').filter(|end| *end > 0)
    } else {
        server.find('/')
    };
    &server[..end.unwrap_or(server.len())]
}

/// Records one statement or transaction sent to the named server.
pub fn count(name: &str) {
    add(name, 1, 0);
}

/// Records a savepoint. PostgreSQL assigns a new transaction id to writes after a savepoint.
pub fn count_savepoint(name: &str) {
    add(name, 0, 1);
}

fn add(name: &str, count: u64, savepoints: u64) {
    let (mut counts, last) = (counts(), Instant::now());
    match counts.sent.get_mut(server(name)) {
        Some(sent) => {
            sent.count += count;
            sent.savepoints += savepoints;
            sent.last = last;
        }
        None => {
            let sent = Sent {
                count,
                savepoints,
                last,
            };
            counts.sent.insert(server(name).to_owned(), sent);
        }
    }
}

/// Registers `other` as an alias of server `one`, so that later activity on `other` also counts for
/// `one`.
pub fn is_also(one: &str, other: &str) {
    let mut counts = counts();
    let before = counts.by_name(other);
    let also = counts.also.entry(one.to_owned()).or_default();
    also.entry(other.to_owned()).or_insert(before);
}

pub fn sent(name: &str) -> u64 {
    counts().sum(server(name)).count
}

pub fn savepoints(name: &str) -> u64 {
    counts().sum(server(name)).savepoints
}

/// Returns the random id under which this process reports its counts.
pub fn process() -> u64 {
    *PROCESS
}

/// Returns the number of statements sent to each recently used server.
pub fn by_server() -> BTreeMap<String, u64> {
    let counts = counts();
    let lately = { counts.sent.iter() }.filter(|(_, sent)| sent.last.elapsed() < LATELY);
    lately
        .map(|(name, sent)| (name.clone(), sent.count))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_of_one_server_count_together() {
        count("me@db.test:1/a");
        count("you@x@db.test:1/b");
        count_savepoint("me@db.test:1/a");
        assert_eq!((sent("z@db.test:1/c"), sent("z@db.test:2/c")), (2, 0));
        assert_eq!(by_server().get("db.test:1"), Some(&2));
        assert_eq!(savepoints("z@db.test:1/c"), 1);
        assert_eq!(server("u@/run/pg:5432/db"), "/run/pg:5432");
    }

    #[test]
    fn a_server_with_two_names_is_one_from_when_that_is_known() {
        count("me@one.test:1/a");
        count("me@two.test:1/b");
        is_also("one.test:1", "two.test:1");
        assert_eq!(sent("one.test:1"), 1);
        count("me@two.test:1/b");
        // A later job registers the same alias again.
        is_also("one.test:1", "two.test:1");
        count_savepoint("me@two.test:1/b");
        assert_eq!((sent("one.test:1"), savepoints("one.test:1")), (2, 1));
        assert_eq!(sent("two.test:1"), 2);
    }
}
