//! One side of a migration: its database, the server that currently holds it, and the address by
//! which Sterna reaches it. The tests themselves always connect directly to the primary.

use std::path::Path;
use std::time::Duration;

use test_support::network::fault_proxy::Proxy;
use test_support::test_env::{Database, Kind};

use crate::server_pool::Server;
use crate::story::{Event, Setup, Story};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

impl Side {
    pub fn other(self) -> Side {
        match self {
            Side::Source => Side::Target,
            Side::Target => Side::Source,
        }
    }
}

pub struct Site {
    pub database: Database,
    /// The URL for Sterna, which stays the same in a failover.
    pub url: String,
    /// `None` for SQLite.
    primary: Option<Server>,
    /// The hot standby that Sterna reads instead of the primary.
    standby: Option<Server>,
    /// A replica that has stopped replicating, and takes over in the next failover.
    successor: Option<Server>,
    proxy: Option<Proxy>,
}

impl Site {
    /// Creates an empty database on a server of its own, or in `file` for SQLite.
    pub async fn open(story: &Story, side: Side, file: &Path) -> Site {
        let (kind, stock, failover) = match side {
            Side::Source => (story.from, Setup::StockSource, Event::SourceFailover),
            Side::Target => (story.to, Setup::StockTarget, Event::TargetFailover),
        };
        let name = file.display().to_string();
        let url = format!("sqlite:{name}");
        let mut site = Site {
            url: url.clone(),
            database: Database { kind, url, name },
            primary: None,
            standby: None,
            successor: None,
            proxy: None,
        };
        if kind == Kind::Sqlite {
            site.database.exec(&["PRAGMA journal_mode = WAL"]).await;
            return site;
        }
        let primary = site
            .primary
            .insert(Server::acquire(kind, story.has(stock)).await);
        site.database = primary.create_database("shop").await;
        let mut port = primary.port();
        if side == Side::Source && story.has(Setup::StandbySource) {
            port = site.standby.insert(primary.replica().await).port();
        }
        if story.has(Setup::Latency) || story.has_event(failover) {
            let proxy = site.proxy.insert(Proxy::to(port).await);
            proxy.delay(Duration::from_millis(story.has(Setup::Latency).into()));
            port = proxy.port;
        }
        let direct = format!(":{}/", primary.port());
        site.url = site.database.url.replace(&direct, &format!(":{port}/"));
        site
    }

    /// Waits until Sterna can read all that the primary has committed.
    pub async fn catch_up_standby(&self) {
        if let (Some(standby), Some(primary)) = (&self.standby, &self.primary) {
            standby.catch_up_with(primary).await;
        }
    }

    /// Makes the next failover return to the database's present state, unless an earlier one is set.
    pub async fn stop_replica(&mut self) {
        let (Some(primary), None) = (&self.primary, &self.successor) else {
            return;
        };
        let replica = primary.replica().await;
        replica.promote(primary).await;
        self.successor = Some(replica);
    }

    /// Undoes [`Site::stop_replica`].
    pub async fn discard_replica(&mut self) {
        if let Some(replica) = self.successor.take() {
            replica.release().await;
        }
    }

    /// Disconnects Sterna and replaces the primary. [`Site::reconnect`] ends the outage.
    pub async fn fail_over(&mut self) {
        self.proxy().take_down();
        self.stop_replica().await;
        let successor = self.successor.take().expect("only servers fail over");
        self.database = successor.database(&self.database.name);
        self.proxy().switch_to(successor.port());
        if let Some(failed) = self.primary.replace(successor) {
            failed.release().await;
        }
    }

    pub fn reconnect(&self) {
        self.proxy().refuse(0);
    }

    fn proxy(&self) -> &Proxy {
        self.proxy
            .as_ref()
            .expect("a side that fails over has a proxy")
    }

    pub async fn close(self) {
        drop((self.proxy, self.standby));
        for server in [self.successor, self.primary].into_iter().flatten() {
            server.release().await;
        }
    }
}
