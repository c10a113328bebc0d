//! Authentication and authorization in a cluster with TLS. The client is curl wherever it can be, so that it shares no
//! code with the server.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::time::{Instant, SystemTime};

use serde_json::Value;
use test_support::processes::admin_client::USER_AGENT;
use test_support::processes::certificates::{Role, TestAuthority, tomorrow};
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::project_file;
use test_support::wait::{MIN_TIMEOUT, secs, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

const UNAUTHENTICATED: &str = "grpc-status: 16";
const PERMISSION_DENIED: &str = "grpc-status: 7";
const REVOCATION_DEADLINE: std::time::Duration = std::time::Duration::from_secs(10);
/// The limits on connections that have not authenticated.
const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 128;
const UNAUTHENTICATED_BYTES_MAX: usize = 64 << 10;
const UNAUTHENTICATED_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(5);

async fn start(coordinators: usize) -> Cluster {
    let mut cluster = Cluster::unstarted_with_tls(coordinators);
    cluster.start_coordinators().await;
    cluster
}

fn with_certificate(path: &str) -> Vec<String> {
    vec![
        format!("--cert"),
        format!("{path}.crt"),
        format!("--key"),
        format!("{path}.key"),
    ]
}

fn with_token(secret: &str) -> Vec<String> {
    vec!["-H".to_owned(), format!("Authorization: Bearer {secret}")]
}

async fn create_token(cluster: &Cluster, name: &str, role: Role, expires: &str) -> String {
    let created = cluster
        .json(&[
            "token",
            "create",
            name,
            "--role",
            role.name(),
            "--expires",
            expires,
        ])
        .await;
    created["token"].as_str().expect("a secret").to_owned()
}

/// Returns the response with its headers.
async fn curl(cluster: &Cluster, url: &str, credentials: &[String], more: &[&str]) -> String {
    curl_all(cluster, &[url.to_owned()], credentials, more)
        .await
        .remove(0)
}

/// Requests the URLs with one process, because starting curl costs far more than a request.
async fn curl_all(
    cluster: &Cluster,
    urls: &[String],
    credentials: &[String],
    more: &[&str],
) -> Vec<String> {
    let authority = format!("{}/ca.crt", cluster.authority().dir);
    let mut responses: Vec<Option<String>> = vec![None; urls.len()];
    let started = Instant::now();
    // If a refusal overtakes the request body, curl discards the response and reports an error.
    while responses.contains(&None) {
        let pending = Vec::from_iter((0..urls.len()).filter(|at| responses[*at].is_none()));
        let mut curl = Command::new("curl");
        curl.args([
            "-si",
            "--noproxy",
            "*",
            "--max-time",
            "120",
            "--cacert",
            &authority,
        ]);
        curl.args(["--write-out", "<exit>%{exitcode}</exit>"]);
        curl.args(credentials)
            .args(more)
            .args(pending.iter().map(|at| &urls[*at]));
        let output = curl.output().await.expect("curl runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(started.elapsed() < MIN_TIMEOUT, "{credentials:?}: {text}");
        for (at, transfer) in pending.into_iter().zip(text.split("</exit>")) {
            responses[at] = transfer.strip_suffix("<exit>0").map(str::to_owned);
        }
    }
    responses.into_iter().flatten().collect()
}

async fn http_status(cluster: &Cluster, path: &str, credentials: &[String]) -> String {
    let response = curl(
        cluster,
        &format!("https://{}{path}", cluster.coordinators[0].http),
        credentials,
        &[],
    )
    .await;
    response
        .split(' ')
        .nth(1)
        .expect("a status line")
        .to_owned()
}

/// Returns the path of every method in the protobuf files, in a fixed order.
fn method_paths() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for file in std::fs::read_dir(project_file("proto/sterna/cluster/v1")).expect("readable") {
        let text = std::fs::read_to_string(file.expect("an entry").path()).expect("readable");
        let mut service = "";
        for line in text.lines() {
            let mut words = line.trim_start().split([' ', '(']);
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => {
                    paths.extend([format!("/sterna.cluster.v1.{service}/{name}")])
                }
                _ => {}
            }
        }
    }
    assert!(paths.len() >= 20, "{paths:?}");
    paths
}

/// Calls every gRPC method with an empty message.
async fn call_all(cluster: &Cluster, credentials: &[String]) -> Vec<String> {
    let message = cluster.dir.file("empty-message");
    std::fs::write(&message, [0; 5]).expect("writable");
    let grpc = [
        "--http2",
        "--user-agent",
        USER_AGENT,
        "-H",
        "content-type: application/grpc",
        "--data-binary",
        &format!("@{message}"),
    ];
    let url = |path| format!("https://{}{path}", cluster.coordinators[0].address);
    let urls = Vec::from_iter(method_paths().iter().map(url));
    curl_all(cluster, &urls, credentials, &grpc).await
}

async fn audit_log(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster
        .sterna(&["events", "--audit", "-o", "json"])
        .ok()
        .await;
    listed
        .stdout
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

/// The roles that may call a method, as docs/operations/security.md describes them, and whether the call is audited.
fn expected_access(path: &str) -> (&'static [Role], bool) {
    let (service, method) = path
        .trim_start_matches("/sterna.cluster.v1.")
        .split_once('/')
        .expect("a method path");
    let only_reads = ["Get", "List", "Events"]
        .iter()
        .any(|verb| method.starts_with(verb));
    let needs_admin = ["Token", "Revoke", "Audit", "Snapshot", "DeleteJob"]
        .iter()
        .any(|word| method.contains(word))
        || ["AddPeer", "RemovePeer", "TransferLeader"].contains(&method);
    match (service, method) {
        ("Raft", _) => (&[Role::Coordinator], false),
        ("Worker", _) | (_, "FetchCredentials") => (&[Role::Worker], false),
        (_, "ReadDashboard") => (&Role::USERS, false),
        (_, "GetOmissions") => (&[Role::Admin, Role::Operate], false),
        _ if needs_admin => (&[Role::Admin], !only_reads),
        _ if only_reads => (&Role::USERS, false),
        _ => (&[Role::Admin, Role::Operate], true),
    }
}

/// Returns curl's arguments for every kind of client, with the role that it has if its credentials are valid.
async fn all_clients(cluster: &Cluster) -> Vec<(Option<Role>, Vec<String>)> {
    let (authority, dir) = (cluster.authority(), &cluster.dir);
    let other = TestAuthority::create(dir.file("other"));
    let mut clients = vec![(None, Vec::new()), (None, with_token("sterna_unknown"))];
    for role in Role::ALL {
        let expired = authority.issue(role, &dir.file("expired"), SystemTime::now() - secs(60));
        let foreign = other.issue(role, &other.dir, tomorrow());
        let valid = authority.issue(role, &dir.file("valid"), tomorrow());
        clients.extend(
            [(None, expired), (None, foreign), (Some(role), valid)]
                .map(|(role, path)| (role, with_certificate(&path))),
        );
    }
    for role in Role::USERS {
        let token = create_token(cluster, role.name(), role, "1d").await;
        clients.push((Some(role), with_token(&token)));
    }
    clients
}

#[tokio::test(flavor = "multi_thread")]
async fn every_grpc_call_checks_the_role_and_every_change_is_audited() {
    let cluster = start(1).await;
    let clients = all_clients(&cluster).await;
    let mut expected_audit = BTreeSet::new();
    let before = audit_log(&cluster).await.len();
    for (role, credentials) in &clients {
        let responses = call_all(&cluster, credentials).await;
        for (path, response) in method_paths().iter().zip(responses) {
            let (allowed, is_audited) = expected_access(path);
            let refusal = [UNAUTHENTICATED, PERMISSION_DENIED]
                .into_iter()
                .find(|status| response.contains(status));
            let expected = role.map_or(Some(UNAUTHENTICATED), |role| {
                (!allowed.contains(&role)).then_some(PERMISSION_DENIED)
            });
            assert_eq!(refusal, expected, "{path} with {credentials:?}: {response}");
            if let (Some(role), None, true) = (role, refusal, is_audited) {
                let method = path.rsplit('/').next().expect("a method");
                expected_audit.insert((role.name().to_owned(), method.to_lowercase()));
            }
        }
    }
    let mut audited = BTreeSet::new();
    for record in &audit_log(&cluster).await[before..] {
        let text = |key: &str| record[key].as_str().expect(key).to_owned();
        assert!(text("from").starts_with("127.0.0.1:") && record["at_ms"].as_u64() > Some(0));
        audited.insert((text("user"), text("event").replace('_', "")));
    }
    assert_eq!(audited, expected_audit);
    let plain = Sterna::new(cluster.dir.path(), &["jobs", "-C", &cluster.addresses()])
        .run()
        .await;
    assert!(
        plain.code == 4 && plain.stderr.contains("requires TLS"),
        "{plain}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn http_reveals_data_only_to_users() {
    let cluster = start(1).await;
    for (role, credentials) in all_clients(&cluster).await {
        let guarded = match role {
            None => "401",
            Some(Role::Coordinator | Role::Worker) => "403",
            Some(_) => "200",
        };
        for (path, expected) in [
            ("/metrics", guarded),
            ("/api/v1/jobs", guarded),
            ("/api/v1/cluster", guarded),
            ("/", "200"),
            ("/healthz", "200"),
            ("/readyz", "200"),
            ("/unlisted", "404"),
        ] {
            let status = http_status(&cluster, path, &credentials).await;
            assert_eq!(status, expected, "{path} with {credentials:?}");
        }
    }
    for (path, expected) in [("/metrics", 401), ("/api/v1/jobs", 401), ("/healthz", 200)] {
        let plain = http_get(&cluster.coordinators[0].http, path).await;
        assert_eq!(plain.expect("a response").0, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_passes_the_caller_to_the_leader() {
    let cluster = start(3).await;
    let leader = cluster.leader().await;
    let follower = &cluster
        .coordinators
        .iter()
        .find(|coordinator| coordinator.name != leader)
        .expect("a follower")
        .address;
    let token = create_token(&cluster, "deploy", Role::Operate, "1d").await;
    let with_token = |args: &[&str]| {
        cluster
            .sterna_at(follower, args)
            .env("STERNA_TOKEN", &token)
            .run()
    };
    until("the follower to know the token", short_wait(), || async {
        (with_token(&["jobs"]).await.code == 0).then_some(())
    })
    .await;
    with_token(&["pause", "-j", "absent"]).await;
    let last = audit_log(&cluster).await.pop().expect("a record");
    assert_eq!(
        [&last["user"], &last["role"], &last["event"], &last["job"]],
        ["deploy", "operate", "set_intent", "absent"]
    );
    let denied = with_token(&["token", "list"]).await;
    assert!(
        denied.code == 4 && denied.stderr.contains("requires the role admin"),
        "{denied}"
    );

    for (path, content) in cluster
        .all_written_files()
        .into_iter()
        .filter(|(path, _)| !path.ends_with(".out"))
    {
        assert!(
            !String::from_utf8_lossy(&content).contains(&token),
            "{path} contains the token"
        );
    }
    let state = cluster.dir.path().join("c1");
    for path in std::fs::read_dir(&state)
        .expect("readable")
        .flatten()
        .map(|entry| entry.path())
        .chain([state])
    {
        assert_eq!(
            path.metadata().expect("metadata").permissions().mode() & 0o077,
            0,
            "{path:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_cannot_leave_a_directory_or_forge_an_audit_record() {
    let cluster = start(1).await;
    for name in ["../outside", "..", "two\nlines", &"x".repeat(65)] {
        for command in [
            &["tls", "issue", "read"][..],
            &["token", "create", "--role", "read"],
        ] {
            let refused = cluster.sterna(command).args(&[name]).run().await;
            assert!(
                refused.code == 2 && refused.stderr.contains("the name must have"),
                "{refused}"
            );
        }
    }
    let printed = cluster.sterna(&["events", "--audit"]).ok().await.stdout;
    assert_eq!(
        printed.lines().count(),
        audit_log(&cluster).await.len(),
        "{printed}"
    );
}

/// Returns once the server has closed the connection.
async fn until_closed(stream: &mut TcpStream) {
    let closed = tokio::time::timeout(secs(120), stream.read_to_end(&mut Vec::new()))
        .await
        .is_ok();
    assert!(closed, "the connection stays open");
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_connections_are_limited_in_time_number_and_bytes() {
    let cluster = start(1).await;
    for address in [
        &cluster.coordinators[0].address,
        &cluster.coordinators[0].http,
    ] {
        let connect = async || TcpStream::connect(address).await.expect("connected");
        // Without the limit on their number, the time limit would close the oldest connection too.
        until(
            "the oldest connection to be evicted",
            short_wait(),
            || async {
                let (started, mut streams) = (Instant::now(), Vec::new());
                for _ in 0..=UNAUTHENTICATED_CONNECTIONS_MAX {
                    streams.push(connect().await);
                }
                until_closed(&mut streams[0]).await;
                let is_evicted = started.elapsed() < UNAUTHENTICATED_TIME_MAX;
                cluster.sterna(&["jobs"]).ok().await;
                until_closed(streams.last_mut().expect("a connection")).await;
                is_evicted.then_some(())
            },
        )
        .await;
    }
    for (bytes, is_answered) in [
        (UNAUTHENTICATED_BYTES_MAX / 2, true),
        (UNAUTHENTICATED_BYTES_MAX, false),
    ] {
        let mut stream = TcpStream::connect(&cluster.coordinators[0].http)
            .await
            .expect("connected");
        let request = format!(
            "GET /healthz HTTP/1.1\r\nLong: {}\r\n\r\n",
            "x".repeat(bytes)
        );
        stream.write_all(request.as_bytes()).await.expect("sent");
        assert_eq!(stream.read_u8().await.is_ok(), is_answered, "{bytes} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_ends_open_streams() {
    let mut cluster = start(3).await;
    let (alice, worker) = (cluster.dir.file("alice"), cluster.dir.file("worker"));
    cluster.authority().issue(Role::Admin, &alice, tomorrow());
    cluster.authority().issue(Role::Worker, &worker, tomorrow());
    cluster.start_worker("w1", &[("STERNA_TLS_DIR", &worker)]);
    cluster.wait_workers(1).await;
    let token = create_token(&cluster, "robot", Role::Admin, "1d").await;
    for (variable, value, revoke) in [
        (
            "STERNA_TLS_DIR",
            &alice,
            ["tls", "revoke", "alice/admin.crt"],
        ),
        ("STERNA_TOKEN", &token, ["token", "revoke", "robot"]),
    ] {
        let mut stream = cluster
            .sterna(&["events", "--audit", "--follow"])
            .env(variable, value)
            .spawn();
        stream.wait_output("create_token", short_wait()).await;
        cluster.sterna(&revoke).ok().await;
        let revoked = Instant::now();
        let ended = stream.finish(short_wait()).await;
        assert!(
            revoked.elapsed() < REVOCATION_DEADLINE,
            "{:?}",
            revoked.elapsed()
        );
        assert!(
            ended.code == 4 && ended.stderr.contains("revoked"),
            "{ended}"
        );
    }
    cluster
        .sterna(&["tls", "revoke", "worker/worker.crt"])
        .ok()
        .await;
    cluster
        .worker("w1")
        .wait_output("revoked", short_wait())
        .await;
    // The worker rejoins with new files, without a restart.
    until("the worker to be lost", short_wait(), || async {
        (cluster.json(&["node", "list"]).await["workers"][0]["health"] != "live").then_some(())
    })
    .await;
    cluster.authority().issue(Role::Worker, &worker, tomorrow());
    cluster.wait_workers(1).await;

    let expiring = with_token(&create_token(&cluster, "brief", Role::Read, "1s").await);
    until("the token to expire", short_wait(), || async {
        (http_status(&cluster, "/metrics", &expiring).await == "401").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_user_rejects_the_token_and_every_certificate() {
    let cluster = start(1).await;
    // The test authority names a certificate after its role.
    let issue = |dir: &str| {
        with_certificate(
            &cluster
                .authority()
                .issue(Role::Read, &cluster.dir.file(dir), tomorrow()),
        )
    };
    let token = with_token(&create_token(&cluster, "read", Role::Read, "1d").await);
    let mut held = vec![issue("first"), issue("renewed"), token];
    for mistake in ["ada", "--user=admin", "--user=coordinator"] {
        let refused = cluster.sterna(&["tls", "revoke", mistake]).run().await;
        assert_eq!(refused.code, 2, "{refused}");
    }
    for credentials in &held {
        assert_eq!(http_status(&cluster, "/metrics", credentials).await, "200");
    }
    cluster
        .sterna(&["tls", "revoke", "--user", "read"])
        .ok()
        .await;
    held.push(issue("later"));
    for credentials in &held {
        assert_eq!(http_status(&cluster, "/metrics", credentials).await, "401");
    }
    assert_eq!(
        cluster.json(&["token", "list"]).await["revoked_users"][0],
        "read"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_record_of_set_has_its_settings_but_no_secret() {
    let cluster = start(1).await;
    let file = |name: &str| format!("sqlite:{}", cluster.dir.file(name));
    cluster
        .apply("shop", &file("a.db"), &file("b.db"), "")
        .await
        .expect_ok();
    let set = [
        "set",
        "-j",
        "shop",
        "throttle.min_speed=37%",
        "throttle.command=echo hunter2",
    ];
    cluster.sterna(&set).ok().await;
    let record = audit_log(&cluster).await.pop().expect("a record");
    assert_eq!(
        record["arguments"],
        "throttle.command, throttle.min_speed=37%"
    );
}

/// Imitates cert-manager: an intermediate CA, RSA keys and the file names of a Kubernetes secret.
const OWN_AUTHORITY: &str = r#"
    new() { openssl req -x509 -newkey rsa:2048 -nodes "$@" 2>/dev/null; }
    new -days 400 -subj /CN=root -keyout root.key -out root.crt
    new -days 400 -subj /CN=issuer -CA root.crt -CAkey root.key -keyout issuer.key -out issuer.crt
    for role in coordinator worker admin; do
      mkdir $role && cp root.crt $role/ca.crt
      new -days 300 -subj /CN=$role/OU=sterna-$role -CA issuer.crt -CAkey issuer.key \
        -addext basicConstraints=CA:FALSE -keyout $role/tls.key -out $role/tls.crt
      cat issuer.crt >>$role/tls.crt
    done"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_to_another_authority_without_a_restart() {
    let mut cluster = start(1).await;
    let (admin, url) = (
        with_certificate(&format!("{}/admin", cluster.authority().dir)),
        format!("https://{}/metrics", cluster.coordinators[0].http),
    );
    let expiry = |metrics: String| {
        let line = metrics.lines().find_map(|line| {
            line.strip_prefix("sterna_tls_expiry_timestamp_seconds{certificate=\"own\"} ")
        });
        SystemTime::UNIX_EPOCH
            + secs(line.expect("the metric").parse::<f64>().expect("a number") as u64)
    };
    let first = expiry(curl(&cluster, &url, &admin, &[]).await);
    assert!(first > SystemTime::now() && first <= tomorrow());

    Sterna::shell(cluster.dir.path(), OWN_AUTHORITY).ok().await;
    let replace = "cat root.crt >>tls/ca.crt; rm tls/coordinator.*; cp coordinator/tls.* tls";
    Sterna::shell(cluster.dir.path(), replace).ok().await;
    cluster.start_worker("w1", &[("STERNA_TLS_DIR", "worker")]);
    until("the worker to join", short_wait(), || async {
        let listed = cluster
            .sterna(&["node", "list"])
            .env("STERNA_TLS_DIR", "admin")
            .run()
            .await;
        listed.stdout.contains("w1").then_some(())
    })
    .await;
    assert!(expiry(curl(&cluster, &url, &admin, &["--insecure"]).await) > first + secs(86_400));
}
