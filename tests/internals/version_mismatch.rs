//! Processes of different versions refuse each other, and say so.

use common::base::error_code::Code;
use common::spec::job::{Endpoint as Database, JobSpec};
use proto::v1::SubmitJobRequest;
use proto::v1::admin_client::AdminClient;
use serde_json::json;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::sterna_command::{Sterna, short_wait};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;
use tonic::transport::{Endpoint, Server};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const UNNAMED_VERSION: &str = "0.2.0 or older";

fn assert_names_versions(message: &str, other: &str) {
    for expected in ["ST8012", VERSION, other] {
        assert!(message.contains(expected), "no {expected:?} in {message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_serves_no_other_version() {
    let mut cluster = Cluster::start(1, 0).await;
    let spec = JobSpec::new("shop", Database::new("sqlite:a"), Database::new("sqlite:b"));
    let request = SubmitJobRequest {
        spec: proto::to_json(&spec),
        uid: "1".repeat(32),
    };
    let longer = format!("{VERSION}.1");
    for version in [None, Some("99.0.0"), Some(longer.as_str())] {
        let url = format!("http://{}", cluster.addresses());
        let mut endpoint = Endpoint::from_shared(url).expect("an address");
        if let Some(version) = version {
            endpoint = endpoint
                .user_agent(format!("sterna/{version}"))
                .expect("ASCII");
        }
        let mut admin = AdminClient::new(endpoint.connect_lazy());
        let status = admin
            .submit_job(request.clone())
            .await
            .expect_err("refused");
        let failure = proto::transport::version_mismatch(&status).expect("a mismatch");
        assert_eq!(failure.code, Code::VersionMismatch);
        assert_names_versions(status.message(), version.unwrap_or(UNNAMED_VERSION));
    }
    assert_eq!(cluster.json(&["jobs"]).await["jobs"], json!([]));
    let coordinator = &mut cluster.coordinators[0];
    let probe = http_get(&coordinator.http, "/readyz").await;
    assert_eq!(probe.expect("a response").0, 200);
    let process = coordinator.process.as_mut().expect("it runs");
    process.wait_output("ST8012", short_wait()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_process_reports_a_coordinator_that_checks_no_version() {
    // Like a coordinator of 0.2.0, this server knows none of this version's services.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let old = listener.local_addr().expect("bound").to_string();
    let server = Server::builder().add_routes(Routes::default());
    let mut serving = JoinSet::new();
    serving.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));

    let cluster = Cluster::start(1, 0).await;
    let listed = cluster.sterna_at(&old, &["jobs"]).run().await;
    assert_eq!(listed.code, 8, "{listed}");
    assert_names_versions(&listed.stderr, UNNAMED_VERSION);
    let both = format!("{old},{}", cluster.addresses());
    cluster.sterna_at(&both, &["jobs"]).ok().await;

    let added = cluster
        .sterna(&["operator", "raft", "add-peer", "old", &old])
        .run()
        .await;
    assert_ne!(added.code, 0, "{added}");
    assert_names_versions(&added.stderr, UNNAMED_VERSION);

    let data = cluster.dir.file("joining");
    let coordinator = [
        "coordinator",
        "--name",
        "joining",
        "--data-dir",
        &data,
        "--bootstrap-expect",
        "0",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
    ];
    for role in [&["worker"][..], &coordinator] {
        let command = Sterna::new(cluster.dir.path(), role).args(&["--join", &old]);
        let mut process = command.spawn();
        process.wait_output("ST8012", short_wait()).await;
        assert_names_versions(&process.err(), UNNAMED_VERSION);
        assert!(process.is_running(), "{role:?} must keep retrying");
    }
}
