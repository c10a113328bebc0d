//! Backup to and restore from an S3 bucket through a proxy that drops, rejects and delays requests.

use std::time::Duration;

use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::oracle::assert_equal;
use test_support::servers::s3::S3;

use super::BackupFixture;

#[tokio::test(flavor = "multi_thread")]
async fn s3_backup_and_restore_survive_network_faults() {
    let mut scene = BackupFixture::new().await;
    let Some(server) = S3::start(&scene.dir.path().join("s3")) else {
        return;
    };
    let line = Proxy::to(server.port).await;
    scene.archive = S3::url(line.port, "shop");
    let busy = b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    line.arm_fault(b".parquet", ProxyFault::LoseAnswer);
    line.arm_fault(b".parquet", ProxyFault::Answer(busy));
    // Matches the last bytes of a Parquet file.
    line.arm_fault(b"PAR1", ProxyFault::LoseRequest);
    // Matches the manifest.
    line.arm_fault(b"\"kind\": \"full\"", ProxyFault::LoseAnswer);
    line.delay(Duration::from_millis(5));
    scene.back_up().await;
    assert_eq!(line.triggered(), 4);
    line.arm_fault(b".parquet", ProxyFault::LoseAnswer);
    let copy = format!("sqlite:{}", scene.dir.file("copy.db"));
    scene
        .sterna_json(&["restore", &scene.archive, &copy])
        .ok()
        .await;
    assert_eq!(line.triggered(), 5);
    assert_equal(&scene.source, &copy).await;
    let check = ["backup", "check", &scene.archive, "--read-data", "100%"];
    scene.sterna(&check).ok().await;
}
