//! The environment of a run: server settings, a standby as source, network latency, a backup chain. It is drawn from
//! a random sequence of its own, so that it does not affect the schema and the statements of a seed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::script::{Script, Way};
use super::servers::Server;
use crate::harness::lab::{Database, Kind};
use crate::harness::postgres;
use crate::harness::proxy::Proxy;
use crate::harness::wait::{secs, until};
use crate::random::Random;

/// The server that a job reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// A primary that is configured for CDC.
    #[default]
    Configured,
    /// A primary with default settings, read with a read-only account.
    Stock,
    /// A PostgreSQL hot standby, read with a read-only account.
    Standby,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Environment {
    pub source: Source,
    /// The target server has default settings.
    pub stock_target: bool,
    /// Added in each direction between Sterna and both servers.
    pub latency_ms: u64,
    /// A restore reads a full backup and incremental backups.
    pub chain: bool,
}

impl Environment {
    /// Draws only what Sterna supports for the script: CDC, for example, needs a configured primary.
    pub fn draw(script: &Script) -> Environment {
        let mut random = Random(script.seed.wrapping_mul(0xd6e8_feb8_6659_fd93));
        let [source, target, latency, chain] = [4, 5, 16, 3].map(|sides| random.below(sides));
        let has_server = script.from != Kind::Sqlite;
        // Unlogged changes reach neither a standby nor an incremental backup.
        let is_logged = !script.has("not-logged")
            && !script
                .steps
                .iter()
                .any(|step| step.sql.contains("UNLOGGED"));
        let chain = script.way == Way::Restore && has_server && is_logged && chain > 0;
        Environment {
            source: match source {
                _ if script.way.follows() || chain || !has_server => Source::Configured,
                0 => Source::Stock,
                1 if script.from == Kind::Postgres && is_logged => Source::Standby,
                _ => Source::Configured,
            },
            stock_target: target == 0 && script.to != Kind::Sqlite,
            latency_ms: if latency <= 2 { latency } else { 0 },
            chain,
        }
    }

    /// Returns a label such as `+standby+latency`, which is empty for the default environment.
    pub fn label(self) -> String {
        let parts = [
            (self.source == Source::Stock, "+stock-source"),
            (self.source == Source::Standby, "+standby"),
            (self.stock_target, "+stock-target"),
            (self.latency_ms > 0, "+latency"),
            (self.chain, "+chain"),
        ];
        parts
            .into_iter()
            .filter_map(|(is_set, name)| is_set.then_some(name))
            .collect()
    }
}

/// The network route from Sterna to a database. The test itself always connects directly to the
/// primary.
pub struct Route {
    pub url: String,
    standby: Option<postgres::Server>,
    _proxy: Option<Proxy>,
}

impl Route {
    /// Opens a route to `database`, or to its copy on a new standby of `standby_of`.
    pub async fn open(database: &Database, standby_of: Option<&Server>, latency_ms: u64) -> Route {
        let standby = match standby_of {
            Some(Server::Postgres(primary)) => Some(primary.standby()),
            _ => None,
        };
        let (mut url, mut proxy) = (database.url.clone(), None);
        if let Ok(primary) = database.port().parse::<u16>() {
            let mut port = standby.as_ref().map_or(primary, |standby| standby.port);
            if latency_ms > 0 {
                let proxy = proxy.insert(Proxy::to(port).await);
                proxy.delay(Duration::from_millis(latency_ms));
                port = proxy.port;
            }
            url = url.replace(&format!(":{primary}/"), &format!(":{port}/"));
        }
        Route {
            url,
            standby,
            _proxy: proxy,
        }
    }

    /// Waits until the standby, if there is one, has replayed all that `primary` has committed.
    pub async fn catch_up(&self, primary: &Database) {
        let Some(standby) = &self.standby else { return };
        let (high, low) = super::place::end(primary)
            .await
            .expect("the primary has a WAL position");
        let query = format!("SELECT pg_last_wal_replay_lsn() >= '{high:X}/{low:X}'");
        until("the standby to catch up", secs(60), || async {
            (standby.sql("postgres", &query) == "t").then_some(())
        })
        .await;
    }
}

#[test]
fn the_usual_seeds_cover_every_environment() {
    let script = |seed| super::generate::script(seed, &[]);
    let restored = super::RESTORED.map(|seed| Script {
        way: Way::Restore,
        ..script(seed)
    });
    let scripts = (0..super::USUAL)
        .map(super::spread)
        .map(script)
        .chain(restored);
    let labels: String = scripts
        .map(|script| Environment::draw(&script).label())
        .collect();
    for label in [
        "stock-source",
        "standby",
        "stock-target",
        "latency",
        "chain",
    ] {
        assert!(labels.contains(label), "no run with {label}");
    }
}
