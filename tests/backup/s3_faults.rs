//! Backup to and restore from an S3 bucket through a proxy that drops, rejects and delays requests.

use std::time::Duration;

use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::oracle::assert_equal;
use test_support::servers::s3::S3;

use super::BackupFixture;

#[tokio::test(flavor = "multi_thread")]
async fn s3_backup_and_restore_survive_network_faults() {
    let mut fixture = BackupFixture::new().await;
    let Some(server) = S3::start(&fixture.dir.path().join("s3")) else {
        return;
    };
    let proxy = Proxy::to(server.port).await;
    fixture.archive = S3::url(proxy.port, "shop");
    let busy = b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    proxy.arm_fault(b".parquet", ProxyFault::LoseAnswer);
    proxy.arm_fault(b".parquet", ProxyFault::Answer(busy));
    // Matches the last bytes of a Parquet file.
    proxy.arm_fault(b"PAR1", ProxyFault::LoseRequest);
    // Matches the manifest.
    proxy.arm_fault(b"\"kind\": \"full\"", ProxyFault::LoseAnswer);
    proxy.delay(Duration::from_millis(5));
    fixture.back_up().await;
    assert_eq!(proxy.triggered(), 4);
    proxy.arm_fault(b".parquet", ProxyFault::LoseAnswer);
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .ok()
        .await;
    assert_eq!(proxy.triggered(), 5);
    assert_equal(&fixture.source, &copy).await;
    let check = ["backup", "check", &fixture.archive, "--read-data", "100%"];
    fixture.sterna(&check).ok().await;
}
