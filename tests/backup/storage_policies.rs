//! Archives under the usual security policies: private files, and buckets that require checksums, deny
//! deletion or have a private certificate authority.

use std::process::{Command, Stdio};

use test_support::network::fault_proxy::{Proxy, ProxyFault};
use test_support::network::ports::free_port;
use test_support::oracle::assert_equal;
use test_support::processes::sterna_command::short_wait;
use test_support::servers::s3::S3;
use test_support::wait::until;

use super::BackupFixture;

const CERTIFICATES: &str = r#"
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "$@"; }
new -subj /CN=authority -keyout ca.key -out ca.crt
new -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
  -subj /CN=bucket -keyout server.key -out server.crt
"#;

#[tokio::test(flavor = "multi_thread")]
async fn archive_files_are_private_to_their_owner() {
    let fixture = BackupFixture::new().await;
    fixture.back_up().await;
    let open = Command::new("find")
        .args([&fixture.dir.file("archive"), "-perm", "/077"])
        .output();
    let open = open.expect("find runs");
    assert!(open.status.success() && open.stdout.is_empty(), "{open:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_sends_checksums_and_needs_no_permission_to_delete() {
    let mut fixture = BackupFixture::new().await;
    let Some(server) = S3::start(&fixture.dir.path().join("s3")) else {
        return;
    };
    let proxy = Proxy::to(server.port).await;
    fixture.archive = S3::url(proxy.port, "shop");
    // Object Lock requires this header.
    proxy.arm_fault(b"x-amz-checksum-sha256", ProxyFault::LoseRequest);
    // S3 denies either the whole request or each key.
    let denied = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    let denied_keys =
        b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n<DeleteResult><Error><Key>shop/x</Key>\
        <Code>AccessDenied</Code><Message>Access Denied</Message></Error></DeleteResult>";
    for answer in [&denied[..], &denied_keys[..]].repeat(20) {
        proxy.arm_fault(b"?delete", ProxyFault::Answer(answer));
    }
    let name = fixture.back_up().await;
    assert!(
        proxy.triggered() >= 3
            && server
                .bucket_dir()
                .join(format!("shop/{name}/job/open"))
                .exists()
    );
    let copy = format!("sqlite:{}", fixture.dir.file("copy.db"));
    fixture
        .sterna_json(&["restore", &fixture.archive, &copy])
        .ok()
        .await;
    assert_equal(&fixture.source, &copy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_with_a_private_ca_is_trusted_through_aws_ca_bundle() {
    if !test_support::skip::are_installed(&["socat"]) {
        return;
    }
    let mut fixture = BackupFixture::new().await;
    let Some(server) = S3::start(&fixture.dir.path().join("s3")) else {
        return;
    };
    let made = Command::new("sh")
        .args(["-ec", CERTIFICATES])
        .current_dir(fixture.dir.path())
        .output();
    assert!(made.expect("sh runs").status.success());
    let port = free_port();
    let listen = format!(
        "OPENSSL-LISTEN:{port},bind=127.0.0.1,fork,cert=server.crt,key=server.key,verify=0"
    );
    let mut socat = tokio::process::Command::new("socat");
    socat
        .args([listen, format!("TCP:127.0.0.1:{}", server.port)])
        .current_dir(fixture.dir.path());
    let _socat = socat
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("socat runs");
    until("the TLS port", short_wait(), || async {
        tokio::net::TcpStream::connect(("127.0.0.1", port))
            .await
            .ok()
    })
    .await;
    fixture.archive = S3::url(port, "shop").replace("http:", "https:");
    let create = fixture.sterna_json(&["backup", "create", &fixture.source, &fixture.archive]);
    create
        .env("AWS_CA_BUNDLE", &fixture.dir.file("ca.crt"))
        .ok()
        .await;
    let list = fixture.sterna(&["backup", "list", &fixture.archive]);
    let refused = list
        .env("AWS_CA_BUNDLE", &fixture.dir.file("ca.key"))
        .run()
        .await;
    assert_eq!(refused.code, 2, "{refused}");
}
