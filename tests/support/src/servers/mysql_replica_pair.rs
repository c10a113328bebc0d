//! A private MySQL or MariaDB primary with a GTID replica, whose roles a test can exchange.

use mysql_async::prelude::Queryable;

use super::mariadb::MariadbServer;
use super::mysql9::Mysql9;
use crate::test_env::{Database, Kind, connect_mysql, mysql_exec};

enum Process {
    Mariadb(MariadbServer),
    Mysql9(Mysql9),
}

/// One server of a [`ReplicaPair`].
pub struct PairedServer(Process);

pub struct ReplicaPair {
    pub primary: PairedServer,
    pub replica: PairedServer,
}

impl PairedServer {
    pub async fn start(kind: Kind, server_id: u32, options: &[&str]) -> Option<PairedServer> {
        let server_id = format!("--server-id={server_id}");
        let options = [&[&server_id, "--log-slave-updates"], options].concat();
        Some(PairedServer(match kind {
            Kind::Mariadb => Process::Mariadb(MariadbServer::start(&options).await),
            _ => Process::Mysql9(Mysql9::start_with(&options)?),
        }))
    }

    pub fn port(&self) -> u16 {
        match &self.0 {
            Process::Mariadb(server) => server.port,
            Process::Mysql9(server) => server.port,
        }
    }

    pub fn database(&self, name: &str) -> Database {
        Database {
            kind: self.either(Kind::Mariadb, Kind::Mysql9),
            url: format!("mysql://root@127.0.0.1:{}/{name}", self.port()),
            name: name.to_owned(),
        }
    }

    fn either<T>(&self, mariadb: T, mysql: T) -> T {
        match self.0 {
            Process::Mariadb(_) => mariadb,
            Process::Mysql9(_) => mysql,
        }
    }

    pub async fn exec(&self, statements: &[&str]) {
        mysql_exec(&self.database("").url, statements).await;
    }

    /// Returns the first column of a query's first row.
    async fn query(&self, sql: &str) -> String {
        let mut conn = connect_mysql(&self.database("").url).await;
        let row: Option<mysql_async::Row> = conn.query_first(sql).await.expect(sql);
        let _ = conn.disconnect().await;
        row.and_then(|row| row.get(0)).expect(sql)
    }

    /// Returns the GTIDs that the server has executed, as it prints them.
    pub async fn gtids(&self) -> String {
        let sql = self.either("SELECT @@gtid_binlog_pos", "SELECT @@GLOBAL.gtid_executed");
        self.query(sql).await
    }

    /// Removes all transactions from the binlog.
    pub async fn purge_binlog(&self) {
        self.exec(&["FLUSH LOCAL BINARY LOGS"]).await;
        let status = self.either("SHOW MASTER STATUS", "SHOW BINARY LOG STATUS");
        let current = self.query(status).await;
        // A file is kept while a replica reads it or crash recovery may need it.
        crate::wait::until("the binlog to be purged", crate::wait::secs(60), || async {
            let purge = format!("PURGE BINARY LOGS TO '{current}'");
            self.exec(&[&purge]).await;
            (self.query("SHOW BINARY LOGS").await == current).then_some(())
        })
        .await;
    }

    /// Waits until this replica has applied what `primary` has committed so far.
    async fn catch_up_with(&self, primary: &PairedServer) {
        let function = self.either("MASTER_GTID_WAIT", "WAIT_FOR_EXECUTED_GTID_SET");
        let wait = format!("SELECT {function}('{}', 120)", primary.gtids().await);
        assert_eq!(self.query(&wait).await, "0", "{wait}");
    }

    /// Catches up with `primary` and ends replication.
    pub async fn detach_from(&self, primary: &PairedServer) {
        self.catch_up_with(primary).await;
        self.exec(&["STOP REPLICA", "RESET REPLICA ALL"]).await;
    }

    pub async fn replicate_from(&self, primary: &PairedServer) {
        let port = primary.port();
        let mariadb = format!(
            "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; CHANGE MASTER TO master_host = \
             '127.0.0.1', master_port = {port}, master_user = 'root', master_use_gtid = slave_pos"
        );
        let mysql = format!(
            "CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = {port}, \
             source_user = 'root', source_auto_position = 1, get_source_public_key = 1"
        );
        self.exec(&[&self.either(mariadb, mysql), "START REPLICA"])
            .await;
    }
}

impl ReplicaPair {
    /// Starts both servers, the replica with additional options. Returns `None` if MySQL 9 is
    /// needed but disabled.
    pub async fn start(kind: Kind, replica_options: &[&str]) -> Option<ReplicaPair> {
        let primary = PairedServer::start(kind, 11, &[]).await?;
        let replica = PairedServer::start(kind, 12, replica_options).await?;
        // Coordinates on the replica must sort before those on the primary.
        primary.exec(&["FLUSH LOCAL BINARY LOGS"; 5]).await;
        replica.replicate_from(&primary).await;
        Some(ReplicaPair { primary, replica })
    }

    /// Waits until the replica has applied what the primary has committed so far.
    pub async fn until_replicated(&self) {
        self.replica.catch_up_with(&self.primary).await;
    }

    /// Lets the replica catch up and ends replication, so that both servers are independent.
    pub async fn detach_replica(&self) {
        self.replica.detach_from(&self.primary).await;
    }

    /// Exchanges the roles without losing a commit. Nothing may write to the primary meanwhile.
    pub async fn switch_over(&mut self) {
        self.detach_replica().await;
        std::mem::swap(&mut self.primary, &mut self.replica);
        self.replica.replicate_from(&self.primary).await;
    }
}
