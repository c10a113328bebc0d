//! Tests of the dashboard and its HTTP API.

mod api;
mod browser;
mod group;
mod live_job;
mod protection;

use serde_json::Value;
use test_support::processes::cluster::Cluster;
use test_support::processes::sterna_command::{read_lossy, short_wait};
use test_support::wait::until;
use tokio::process::Command;

/// A table name that would run a script if a page treated it as HTML.
const MARKUP_NAME: &str = "<img src=x onerror=alert(1)>&amp;'";

/// Calls one coordinator's HTTP port with curl.
#[derive(Clone)]
struct Http {
    base: String,
    args: Vec<String>,
}

impl Http {
    fn new(base: String) -> Http {
        Http {
            base,
            args: Vec::new(),
        }
    }

    /// Uses the token that a coordinator without TLS has stored.
    async fn as_owner(cluster: &Cluster, index: usize) -> Http {
        let coordinator = &cluster.coordinators[index];
        let file = cluster.dir.path().join(&coordinator.name);
        let token = until("the token file", short_wait(), || async {
            Some(read_lossy(&file.join("dashboard-token"))).filter(|token| !token.is_empty())
        });
        Http::new(format!("http://{}", coordinator.http)).token(token.await.trim())
    }

    fn with(&self, args: &[&str]) -> Http {
        let mut more = self.clone();
        more.args.extend(args.iter().map(|arg| (*arg).to_owned()));
        more
    }

    fn header(&self, line: &str) -> Http {
        self.with(&["-H", line])
    }

    fn token(&self, token: &str) -> Http {
        self.header(&format!("Authorization: Bearer {token}"))
    }

    async fn send(&self, path: &str) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-m", "120", "-w", "\n%{http_code}"]);
        let output = curl.args(&self.args).arg(format!("{}{path}", self.base));
        let output = output.output().await.expect("curl runs");
        let text = String::from_utf8_lossy(&output.stdout);
        let (body, status) = text.rsplit_once('\n').expect("a status");
        (status.parse().expect("a number"), body.to_owned())
    }

    async fn get(&self, path: &str) -> Value {
        let (status, body) = self.send(path).await;
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    async fn html(&self, path: &str) -> String {
        let (status, body) = self.header("Accept: text/html").send(path).await;
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        let (status, body) = self.with(&["--json", &body.to_string()]).send(path).await;
        (status, serde_json::from_str(&body).expect("JSON"))
    }

    async fn until(&self, path: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(what, short_wait(), || async {
            let (_, body) = self.send(path).await;
            serde_json::from_str(&body).ok().filter(&condition)
        })
        .await
    }
}

async fn create_token(cluster: &Cluster, role: &str) -> String {
    let created = cluster
        .json(&["token", "create", role, "--role", role])
        .await;
    created["token"].as_str().expect("a secret").to_owned()
}
