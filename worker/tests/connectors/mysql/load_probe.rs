//! Tests of the MySQL load probe: a lock wait does not count as load, and a server is recognized
//! under any host name.

use common::schema::TableRef;
use common::throttle::MetricValue;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, LoadProbe};
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;

use super::support::{connect, endpoint_at, run, shared_port};

async fn open_probe(host: &str) -> Box<dyn LoadProbe> {
    let mut endpoint = endpoint_at(shared_port(), "gauge");
    endpoint.url = endpoint.url.replace("127.0.0.1", host);
    let source = MysqlConnector::new(&endpoint, &Secrets::default()).expect("a valid URL");
    source.monitor().open_load_probe().await.expect("opened")
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_ignores_locks_and_recognizes_host_aliases() {
    let setup = [
        "CREATE DATABASE gauge",
        "CREATE TABLE gauge.t (id INT PRIMARY KEY)",
    ];
    run("", &setup).await;
    let table = TableRef {
        schema: None,
        name: "t".to_owned(),
    };
    let mut probe = open_probe("127.0.0.1").await;
    let mut other = connect("gauge").await;
    let lock = other.query_drop("LOCK TABLES t WRITE").await;
    lock.expect("locked");
    assert!(
        !probe
            .read(Some(&table))
            .await
            .expect("a locked table should not cause an error")
    );
    assert!(probe.read(None).await.expect("answered"));
    let unlock = other.query_drop("UNLOCK TABLES").await;
    unlock.expect("unlocked");
    assert!(probe.read(Some(&table)).await.expect("answered"));
    other.disconnect().await.expect("closed");

    // The probe's own session counts as running.
    let running = probe.level("Threads_running").await;
    assert!(running.expect("a status variable") >= MetricValue(1_000));

    let marker = probe.mark().await.expect("marked");
    let mut same = open_probe("localhost").await;
    assert_ne!(probe.server(), same.server());
    assert!(same.has(&marker).await.expect("answered"));
    assert!(!same.has("another").await.expect("answered"));
}
