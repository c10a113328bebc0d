//! Who may use the dashboard: tokens, roles, other websites and other host names.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use test_support::processes::certificates::Role;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::short_wait;
use test_support::project_file;
use test_support::test_env::{Kind, TestEnv};

use super::{Http, create_token};

/// Returns every path of the API with the role that it requires.
fn api_paths() -> Vec<(String, Role)> {
    let table = project_file("common/src/access/permissions.rs");
    let table = std::fs::read_to_string(table).expect("readable");
    let paths = Vec::from_iter(table.lines().filter_map(|line| {
        let (route, role) = line.trim().strip_prefix("(\"/api/")?.split_once('"')?;
        let mut roles = Role::USERS.into_iter();
        let role = roles
            .find(|name| role.contains(&format!("Role::{name:?}")))
            .expect("a role");
        Some((format!("/api/{}", route.replace(['{', '}'], "")), role))
    }));
    assert!(paths.len() >= 10);
    paths
}

async fn status(http: &Http, path: &str) -> u16 {
    match path.ends_with("/actions") {
        true => http.post(path, json!({"action": "drain"})).await.0,
        false => http.send(path).await.0,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_the_api_needs_the_token_its_own_host_name_and_origin() {
    let mut cluster = Cluster::unstarted(1);
    cluster
        .coordinator_args
        .extend(["--http-host".to_owned(), "sterna.example".to_owned()]);
    cluster.start_coordinators().await;
    let owner = Http::as_owner(&cluster, 0).await;
    let anonymous = Http::new(owner.base.clone());
    let refused = [
        (anonymous.clone(), 401),
        (anonymous.token("sterna_wrong"), 401),
        (owner.header("Host: rebound.example"), 403),
        (owner.header("Host: 127.0.0.1.example"), 403),
        (owner.header("Origin: http://127.0.0.1:1"), 403),
        (owner.header("Origin: null"), 403),
        (owner.header("Sec-Fetch-Site: same-site"), 403),
    ];
    for (path, _) in api_paths() {
        for (http, expected) in &refused {
            assert_eq!(
                status(http, &path).await,
                *expected,
                "{path} {:?}",
                http.args
            );
        }
    }
    let origin = format!("Origin: {}", owner.base);
    for header in [
        "Host: localhost:1",
        "Host: [::1]",
        "Host: Sterna.example",
        &origin,
    ] {
        owner.header(header).get("/api/v1/jobs").await;
    }
    // An HTML form cannot send the content type of JSON.
    let form = owner.with(&["-d", r#"{"action": "drain"}"#]);
    assert_eq!(form.send("/api/v1/workers/w1/actions").await.0, 400);
    assert_eq!(anonymous.send("/metrics").await.0, 200);
    let page = anonymous.with(&["-i"]).html("/").await;
    assert!(page.contains("default-src 'self'") && page.contains("frame-ancestors 'none'"));
    assert!(!page.contains(&cluster.coordinators[0].address));

    let file = cluster.dir.path().join(&cluster.coordinators[0].name);
    let mode = file
        .join("dashboard-token")
        .metadata()
        .expect("a file")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    cluster.coordinators[0]
        .process
        .take()
        .expect("running")
        .kill()
        .await;
    cluster.start_coordinator(0);
    owner
        .until("/api/v1/jobs", "the same token to work", |body| {
            body["jobs"].is_array()
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_the_api_checks_roles_confirmations_and_the_origin() {
    let mut cluster = Cluster::unstarted_with_tls(1);
    cluster.start_coordinators().await;
    let pki = cluster.authority().dir.clone();
    let https = Http::new(format!("https://{}", cluster.coordinators[0].http));
    let https = https.with(&["--cacert", &format!("{pki}/ca.crt")]);
    let reader = https.token(&create_token(&cluster, "read").await);
    let admin = https.with(&[
        "--cert",
        &format!("{pki}/admin.crt"),
        "--key",
        &format!("{pki}/admin.key"),
    ]);
    for (path, role) in api_paths() {
        assert_eq!(status(&https, &path).await, 401, "{path}");
        assert_eq!(
            status(&reader, &path).await == 403,
            role == Role::Operate,
            "{path}"
        );
        assert_eq!(path.ends_with("/actions"), role == Role::Operate, "{path}");
        assert_ne!(status(&admin, &path).await, 403, "{path}");
        // A browser adds its client certificate to the requests of any website.
        let cross_site = admin.header("Sec-Fetch-Site: cross-site");
        assert_eq!(status(&cross_site, &path).await, 403, "{path}");
    }
    for action in ["cutover", "reverse"] {
        let send = async |body| admin.post("/api/v1/jobs/none/actions", body).await.0;
        assert_eq!(send(json!({"action": action})).await, 400);
        assert_eq!(send(json!({"action": action, "confirm": "yes"})).await, 404);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_prints_a_url_that_only_its_token_opens() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "source").await;
    source
        .script("pragma journal_mode = wal; create table item (id integer primary key);")
        .await;
    let target = lab.database(Kind::Sqlite, "target").await;
    let mut clone = lab.follow(&source, &target, &[]).spawn();
    clone.wait_output("in sync:", short_wait()).await;
    let stderr = clone.err();
    let url = stderr
        .lines()
        .find_map(|line| line.strip_prefix("dashboard: "));
    let (page, token) = url
        .and_then(|url| url.split_once("#token="))
        .expect("a URL");
    let (base, job) = page.split_once("/jobs/").expect("a job's page");
    assert!(base.starts_with("http://127.0.0.1:"));
    let (anonymous, path) = (Http::new(base.to_owned()), format!("/api/v1/jobs/{job}"));
    for path in [path.as_str(), "/metrics"] {
        assert_eq!(anonymous.send(path).await.0, 401);
        assert_eq!(anonymous.token(token).send(path).await.0, 200);
    }
    let job = anonymous.token(token).get(&path).await;
    assert_eq!(job["status"]["phase"], "Following");
}
