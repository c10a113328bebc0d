//! Tests of archive object storage: objects are created only once, requests survive network faults,
//! and corruption is reported.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use connector_archive::store::object_operations::{ObjectCreateOutcome, StoreFolder};
use connector_base::Role;
use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::servers::s3::S3;

use crate::{open_archive, open_with_secret, text};

/// Asserts the behavior that every object store must have.
async fn assert_store_contract(archive: &StoreFolder) {
    archive
        .reach(Role::Target)
        .await
        .expect("the store should be reachable");
    assert_eq!(archive.folders().await.expect("listed"), [""; 0]);
    assert_eq!(archive.get("a/x").await.expect("asked"), None);
    let first = archive.create("a/x", text("one")).await;
    assert_eq!(first.expect("created"), ObjectCreateOutcome::New);
    let again = archive.create("a/x", text("one")).await;
    assert_eq!(
        again.expect("creating identical content again should succeed"),
        ObjectCreateOutcome::New
    );
    let other = archive.create("a/x", text("two")).await;
    assert_eq!(
        other.expect("left alone"),
        ObjectCreateOutcome::There(text("one"))
    );
    archive
        .prove_create("probe")
        .await
        .expect("the store should support conditional creation");

    let within = archive.within("a");
    let stored = within.write("deep/y", text("rows")).await.expect("written");
    assert_eq!((stored.path.as_str(), stored.bytes), ("deep/y", 4));
    assert_eq!(within.read(&stored).await.expect("whole"), "rows");
    let mut longer = stored.clone();
    longer.bytes = 5;
    let mut changed = stored.clone();
    changed.sha256 = "0".repeat(64);
    let mut missing = stored.clone();
    missing.path = "deep/z".to_owned();
    for wrong in [longer, changed, missing] {
        let error = within.read(&wrong).await.expect_err("it differs");
        assert_eq!(error.failure.code, Code::ArchiveDamaged, "{error}");
        assert!(error.failure.what.contains("/a/deep/"), "{error}");
    }

    let listed = archive.list("").await.expect("listed");
    let paths: Vec<&str> = listed.iter().map(|entry| entry.path.as_str()).collect();
    assert_eq!(paths, ["a/deep/y", "a/x"]);
    assert_eq!(archive.folders().await.expect("listed"), ["a"]);
    let both = vec!["a/x".to_owned(), "a/never".to_owned()];
    archive.remove(both).await.expect("removed");
    within.clear().await.expect("cleared");
    assert!(archive.list("").await.expect("listed").is_empty());
    assert_eq!(archive.folders().await.expect("listed"), [""; 0]);
}

#[tokio::test]
async fn local_directory_stores_objects() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("my backüps %41");
    let url = url::Url::from_file_path(&path).expect("an absolute path");
    let archive = open_archive(url.as_str());
    let missing = archive
        .reach(Role::Source)
        .await
        .expect_err("it isn't there yet");
    assert_eq!(missing.failure.code, Code::NoSuchDatabase);
    assert_store_contract(&archive).await;
    let lost = open_archive(&format!("{url}/no/such"));
    let error = lost
        .reach(Role::Target)
        .await
        .expect_err("the parent directory does not exist");
    assert!(
        error
            .failure
            .what
            .contains("does not exist or is not accessible"),
        "{error}"
    );
}

#[tokio::test]
async fn s3_bucket_stores_objects() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(server) = S3::start(folder.path()) else {
        return;
    };
    assert_store_contract(&open_archive(&S3::url(server.port, "shop"))).await;
    let other = S3::url(server.port, "shop").replace("//test/", "//none/");
    let error = open_archive(&other)
        .folders()
        .await
        .expect_err("no such bucket");
    assert_eq!(error.failure.code, Code::NoSuchDatabase, "{error}");
    assert_eq!(error.class, ErrorClass::Permanent);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_requests_and_responses_are_retried() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(server) = S3::start(folder.path()) else {
        return;
    };
    let line = Proxy::to(server.port).await;
    let archive = open_archive(&S3::url(line.port, "shop"));
    // The request succeeds but its response is lost. The retry finds the object that the first
    // attempt created.
    line.arm_fault(b"PUT /test/shop/answer", ProxyFault::LoseAnswer);
    let created = archive.create("answer", text("one")).await;
    assert_eq!(created.expect("found again"), ObjectCreateOutcome::New);
    // The server receives only the beginning of the upload.
    let long = format!("{}the end, the end", "x".repeat(3 << 20));
    line.arm_fault(b"the end", ProxyFault::LoseRequest);
    let stored = archive.write("cut", text(&long)).await.expect("sent again");
    assert_eq!(archive.read(&stored).await.expect("whole"), long);
    let busy = b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    line.arm_fault(b"GET /test/shop/answer", ProxyFault::Answer(busy));
    let read = archive.get("answer").await.expect("asked again");
    assert_eq!(read, Some(text("one")));
    assert_eq!(line.triggered(), 3);
    line.delay(Duration::from_millis(40));
    let created = archive.create("answer", text("two")).await;
    assert_eq!(
        created.expect("latency should not cause an error"),
        ObjectCreateOutcome::There(text("one"))
    );
}

#[tokio::test]
async fn wrong_secret_key_reports_access_denied() {
    let folder = tempfile::tempdir().expect("a folder");
    let Some(server) = S3::start(folder.path()) else {
        return;
    };
    let archive = open_with_secret(&S3::url(server.port, "shop"), "guessed");
    let error = archive.get("x").await.expect_err("the secret key is wrong");
    assert_eq!(error.failure.code, Code::AccessDenied, "{error}");
    assert_eq!(error.class, ErrorClass::Permanent);
}
