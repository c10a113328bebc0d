//! The environment of a run: server settings, a standby as source, network latency, a backup chain. It is drawn from
//! a random sequence of its own, so that it does not affect the schema and the statements of a seed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use test_support::network::fault_proxy::Proxy;
use test_support::servers::postgres;
use test_support::test_env::{Database, Kind};
use test_support::wait::{secs, until};

use super::script::{RunMode, RunScript};
use super::server_pool::RunServer;
use crate::types::random_values::Random;

/// The server that a job reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceServerKind {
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
pub struct RunEnvironment {
    pub source: SourceServerKind,
    /// The target server has default settings.
    pub stock_target: bool,
    /// Added in each direction between Sterna and both servers.
    pub latency_ms: u64,
    /// A restore reads a full backup and incremental backups.
    pub chain: bool,
}

impl RunEnvironment {
    /// Draws only what Sterna supports for the script: CDC, for example, needs a configured primary.
    pub fn draw(script: &RunScript) -> RunEnvironment {
        let mut random = Random(script.seed.wrapping_mul(0xd6e8_feb8_6659_fd93));
        let [source, target, latency, chain] = [4, 5, 16, 3].map(|sides| random.below(sides));
        let has_server = script.from != Kind::Sqlite;
        // Unlogged changes reach neither a standby nor an incremental backup.
        let is_logged = !script.has_statement("not-logged")
            && !script
                .steps
                .iter()
                .any(|step| step.sql.contains("UNLOGGED"));
        let chain = script.mode == RunMode::Restore && has_server && is_logged && chain > 0;
        RunEnvironment {
            source: match source {
                _ if script.mode.uses_cdc() || chain || !has_server => SourceServerKind::Configured,
                0 => SourceServerKind::Stock,
                1 if script.from == Kind::Postgres && is_logged => SourceServerKind::Standby,
                _ => SourceServerKind::Configured,
            },
            stock_target: target == 0 && script.to != Kind::Sqlite,
            latency_ms: if latency <= 2 { latency } else { 0 },
            chain,
        }
    }

    /// Returns a label such as `+standby+latency`, which is empty for the default environment.
    pub fn label(self) -> String {
        let parts = [
            (self.source == SourceServerKind::Stock, "+stock-source"),
            (self.source == SourceServerKind::Standby, "+standby"),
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
    standby: Option<postgres::PgServer>,
    _proxy: Option<Proxy>,
}

impl Route {
    /// Opens a route to `database`, or to its copy on a new standby of `standby_of`.
    pub async fn open(
        database: &Database,
        standby_of: Option<&RunServer>,
        latency_ms: u64,
    ) -> Route {
        let standby = match standby_of {
            Some(RunServer::Postgres(primary)) => Some(primary.standby()),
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
        let (high, low) = super::run::log_position::current_position(primary)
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
fn default_seeds_cover_every_environment() {
    let script = |seed| super::generate::generate_script(seed, &[]);
    let restored = super::RESTORE_SEEDS.map(|seed| RunScript {
        mode: RunMode::Restore,
        ..script(seed)
    });
    let scripts = (0..super::DEFAULT_SEED_COUNT)
        .map(super::seed_at)
        .map(script)
        .chain(restored);
    let labels: String = scripts
        .map(|script| RunEnvironment::draw(&script).label())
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
