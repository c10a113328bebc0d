//! Backup to and restore from an S3 bucket through a proxy that drops, rejects and delays requests.

use std::time::Duration;

use super::Scene;
use crate::harness::oracle::assert_equal;
use crate::harness::proxy::{Proxy, Trap};
use crate::harness::s3::S3;

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_goes_to_a_bucket_and_back_whatever_the_line_does() {
    let mut scene = Scene::new().await;
    let Some(server) = S3::start(&scene.dir.path().join("s3")) else {
        return;
    };
    let line = Proxy::to(server.port).await;
    scene.archive = S3::url(line.port, "shop");
    let busy = b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    line.trap(b".parquet", Trap::LoseAnswer);
    line.trap(b".parquet", Trap::Answer(busy));
    // Matches the last bytes of a Parquet file.
    line.trap(b"PAR1", Trap::LoseRequest);
    // Matches the manifest.
    line.trap(b"\"kind\": \"full\"", Trap::LoseAnswer);
    line.delay(Duration::from_millis(5));
    scene.back_up().await;
    assert_eq!(line.sprung(), 4);
    line.trap(b".parquet", Trap::LoseAnswer);
    let copy = format!("sqlite:{}", scene.dir.file("copy.db"));
    scene.copy(&["restore", &scene.archive, &copy]).ok().await;
    assert_eq!(line.sprung(), 5);
    assert_equal(&scene.source, &copy).await;
    let check = ["backup", "check", &scene.archive, "--read-data", "100%"];
    scene.sterna(&check).ok().await;
}
