//! The chart's pods at work: forming a cluster, running a job, draining, and the procedures of
//! docs/operations/kubernetes.md.

use serde_json::{Value, json};
use test_support::network::ports::free_port;
use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, short_wait};
use test_support::servers::postgres::ACCOUNT_PASSWORD;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use super::control_plane::{ControlPlane, Namespace, elements};
use super::local_node::{LocalNode, name_of, permissions};
use super::program;

const PASSWORD_FILE: &str = "/etc/sterna/secrets/shop/password";

/// A release of the chart whose pods run on a local node.
struct Release<'a> {
    namespace: &'a Namespace<'a>,
    node: LocalNode<'a>,
    values_file: &'static str,
    /// Values that override the file.
    values: Value,
    coordinators: Vec<Value>,
}

impl<'a> Release<'a> {
    /// Installs the chart and its Secrets, but starts no pod. Returns `None` to skip the test.
    async fn install(
        namespace: &'a Namespace<'a>,
        values_file: &'static str,
        mut values: Value,
    ) -> Option<Release<'a>> {
        values["network"] = json!({ "grpcPort": free_port(), "httpPort": free_port() });
        let release = Release {
            namespace,
            node: LocalNode::new(namespace).await?,
            values_file,
            values,
            coordinators: Vec::new(),
        };
        let init = ["tls", "init", "--tls-dir", "pki"];
        Sterna::new(namespace.tools.dir.path(), &init).ok().await;
        // One Secret has the file names of `sterna tls init`, and the other those of cert-manager.
        let coordinator = "pki/ca.crt,pki/coordinator.crt,pki/coordinator.key";
        let worker = "pki/ca.crt,tls.crt=pki/worker.crt,tls.key=pki/worker.key";
        for (name, content) in [
            (
                "sterna-coordinator-tls",
                format!("--from-file={coordinator}"),
            ),
            ("sterna-worker-tls", format!("--from-file={worker}")),
            (
                "shop",
                format!("--from-literal=password={ACCOUNT_PASSWORD}"),
            ),
        ] {
            let create = ["create", "secret", "generic", name, &content];
            namespace.kubectl(&create).ok().await;
        }
        release.deploy().await;
        Some(release)
    }

    /// Returns what Helm prints.
    async fn deploy(&self) -> String {
        let file = self.namespace.tools.dir.file("values.json");
        std::fs::write(&file, self.values.to_string()).expect("writable");
        let deploy = self.namespace.deploy("sterna", self.values_file);
        deploy.args(&["-f", &file]).ok().await.stdout
    }

    async fn start_coordinators(&mut self, count: usize) {
        self.coordinators = self.namespace.pods("coordinator", count).await;
        for pod in &self.coordinators {
            self.node.start(pod).await;
        }
        self.node.update_dns().await;
        self.node.wait_until_ready(&self.coordinators).await;
    }

    /// Builds a client that reaches only the first coordinator, as with `kubectl port-forward`. It
    /// cannot store the pods' names, which resolve only inside the pods.
    fn sterna(&self, args: &[&str]) -> Sterna {
        let address = self.node.address(&self.coordinators[0], "grpc");
        let command = Sterna::new(self.namespace.tools.dir.path(), args);
        let command = command.env("XDG_STATE_HOME", "/dev/null");
        command.args(&["-C", &address, "--tls-dir", "pki", "-o", "json"])
    }

    /// Polls a client command until `condition` holds for its output.
    async fn wait_for(&self, what: &str, args: &[&str], condition: impl Fn(&Value) -> bool) {
        until(what, short_wait(), || async {
            let output = self.sterna(args).run().await;
            condition(&serde_json::from_str(&output.stdout).ok()?).then_some(())
        })
        .await;
    }

    async fn wait_for_voters(&self, count: usize) {
        let list = ["operator", "raft", "list-peers"];
        self.wait_for(&format!("{count} voters"), &list, |list| {
            let peers = elements(&list["peers"]);
            let is_healthy = |peer: &Value| {
                peer["voter"] == true && (peer["state"] == "leader" || peer["state"] == "follower")
            };
            peers.len() == count && peers.iter().all(is_healthy)
        })
        .await;
    }

    async fn add_peer(&self, pod: &Value) {
        let (name, namespace) = (name_of(pod), &self.namespace.name);
        let port = &self.values["network"]["grpcPort"];
        let address = format!("{name}.sterna-coordinator.{namespace}.svc.cluster.local:{port}");
        let add = ["operator", "raft", "add-peer", name, &address];
        self.sterna(&add).ok().await;
    }

    /// Raises the number of coordinators, and adds the new ones with the commands that Helm prints.
    async fn grow(&mut self, count: usize) {
        self.values["coordinator"] = json!({ "replicas": count });
        let notes = self.deploy().await;
        let mut pods = self.namespace.pods("coordinator", count).await;
        let added = pods.split_off(self.coordinators.len());
        for pod in &added {
            self.node.start(pod).await;
        }
        self.node.update_dns().await;
        for pod in &added {
            assert_eq!(self.node.probe(pod, "readinessProbe").await, Some(503));
        }
        for line in notes.lines().filter(|line| line.contains("add-peer")) {
            self.sterna(&Vec::from_iter(line.split_whitespace().skip(1)))
                .ok()
                .await;
        }
        self.node.wait_until_ready(&added).await;
        self.coordinators.extend(added);
        self.wait_for_voters(count).await;
    }

    /// Gives the first coordinator an empty volume and a new pod, and moves it to the end of the list.
    async fn replace_volume(&mut self) {
        let old = self.coordinators.remove(0);
        let name = name_of(&old);
        self.sterna(&["operator", "raft", "remove-peer", name])
            .ok()
            .await;
        self.node.stop(&old, "TERM").await;
        std::fs::remove_dir_all(self.node.volume(&old, "data")).expect("writable");
        self.namespace.kubectl(&["delete", "pod", name]).ok().await;
        let count = self.coordinators.len() + 1;
        let pods = self.namespace.pods("coordinator", count).await;
        let new = pods.into_iter().find(|pod| name_of(pod) == name);
        let new = new.expect("the StatefulSet creates the pod again");
        self.node.start(&new).await;
        self.node.update_dns().await;
        self.add_peer(&new).await;
        self.coordinators.push(new);
        self.node.wait_until_ready(&self.coordinators).await;
    }

    /// Scrapes all coordinators as the PodMonitor does, and returns every `sterna_workers_desired`.
    async fn workers_desired(&self, token: &str) -> Vec<f64> {
        let mut samples = Vec::new();
        for pod in &self.coordinators {
            let route = format!("::{}", self.node.address(pod, "http"));
            let curl = ["-fsS", "--noproxy", "*", "--cacert", "pki/ca.crt"];
            let scrape = program(&self.namespace.tools.dir, "curl", &curl)
                .args(&["--oauth2-bearer", token, "--connect-to", &route])
                .args(&["https://localhost/metrics"]);
            let metrics = scrape.ok().await.stdout;
            let lines = metrics.lines();
            let values = lines.filter_map(|line| line.strip_prefix("sterna_workers_desired{} "));
            samples.extend(values.map(|value| value.parse::<f64>().expect("a number")));
        }
        samples
    }

    /// Submits a job that the empty policy denies, and allows it without restarting `worker`.
    async fn submit_and_allow(
        &mut self,
        source: &Database,
        target: &Database,
        worker: &Value,
        options: &str,
    ) {
        let mut job = format!("version = 1\nname = 'shop'\n{options}\n");
        let mut policy = String::new();
        for (side, database) in [("source", source), ("target", target)] {
            let url = database
                .url
                .replace("//postgres@", &format!("//job_{side}@"));
            job += &format!("{side} = {{ url = '{url}', password.file = '{PASSWORD_FILE}' }}\n");
            policy += &format!("secret file {PASSWORD_FILE} to {url}\n");
        }
        std::fs::write(self.namespace.tools.dir.file("job.toml"), job).expect("writable");
        self.sterna(&["apply", "-f", "job.toml"]).ok().await;
        let is_denied = |status: &Value| status["failure"]["code"] == "ST8009";
        let status = ["status", "-j", "shop"];
        self.wait_for("a denial", &status, is_denied).await;
        self.values["worker"]["policy"] = policy.into();
        self.deploy().await;
        self.node.update_volumes(worker).await;
        self.sterna(&["resume", "-j", "shop"]).ok().await;
    }
}

/// Creates a source whose table needs several partitions, and an empty target.
async fn source_and_target() -> (Database, Database) {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "shop").await;
    let table = "CREATE TABLE item (id int PRIMARY KEY, name text); \
        INSERT INTO item SELECT n, md5(n::text) FROM generate_series(1, 30000) n; ANALYZE";
    source.script(table).await;
    (source, lab.database(Kind::Postgres, "copy").await)
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_run_a_job_over_tls_and_drain_on_sigterm() {
    let Some(kubernetes) = ControlPlane::start() else {
        return;
    };
    let namespace = kubernetes.namespace("migrations").await;
    let fault = json!({ "name": "STERNA_FAULT", "value": "worker-before-prepare=hold:/tmp/hold" });
    let values = json!({
        "coordinator": { "allowWebhooks": ["https://hooks.example.com/"] },
        "worker": {
            "slots": 1, "drainTimeoutSeconds": 600, "secrets": ["shop"],
            "env": [fault, { "name": "STERNA_NO_GOVERNOR", "value": "true" }],
        },
    });
    let Some(mut release) = Release::install(&namespace, "defaults", values).await else {
        return;
    };
    let (source, target) = source_and_target().await;
    let workers = namespace.pods("worker", 2).await;
    let (first, second) = (&workers[0], &workers[1]);
    release.node.start(first).await;
    let hold = release.node.volume(first, "tmp").join("hold");
    std::fs::write(&hold, "").expect("writable");
    release.start_coordinators(3).await;
    release.node.wait_until_ready(&workers[..1]).await;
    let create = ["token", "create", "prometheus", "--role", "read"];
    let token = release.sterna(&create).ok().await.json();
    let token = token["token"].as_str().expect("a token");
    assert_eq!(release.workers_desired(token).await, [0.0]);

    let options = "chunk.partition_bytes = '256KiB'";
    release
        .submit_and_allow(&source, &target, first, options)
        .await;
    let process = release.node.process(first);
    process.wait_output("fault point", short_wait()).await;
    until("a demand for more workers", short_wait(), || async {
        matches!(release.workers_desired(token).await[..], [count] if count > 1.0).then_some(())
    })
    .await;

    let args = elements(&first["spec"]["containers"][0]["args"]);
    assert!(args.contains(&json!("--drain-timeout=600s")), "{args:?}");
    assert_eq!(first["spec"]["terminationGracePeriodSeconds"], 630);
    release.node.process(first).signal("TERM");
    let is_draining = |list: &Value| list["workers"][0]["draining"] == true;
    let list = ["node", "list"];
    release.wait_for("the drain", &list, is_draining).await;
    assert_eq!(release.node.probe(first, "livenessProbe").await, Some(200));
    std::fs::remove_file(hold).expect("writable");
    assert_eq!(release.node.wait_for_exit(first).await.code, 143);
    let status = release.sterna(&["status", "-j", "shop"]).ok().await.json();
    assert_eq!(status["partitions"]["committed"], 1, "{status:#}");

    release.node.start(second).await;
    let wait = ["wait", "-j", "shop", "--for=completed", "--timeout=240s"];
    release.sterna(&wait).ok().await;
    let status = release.sterna(&["status", "-j", "shop"]).ok().await.json();
    assert_eq!(status["partitions"]["redone"], 0, "{status:#}");
    row_diff::assert_same(&source, &target, &[]).await;
    assert_eq!(release.workers_desired(token).await, [0.0]);

    // A kubelet restarts a crashed container under the same name.
    release.node.stop(second, "KILL").await;
    release.node.start(second).await;
    release.node.wait_until_ready(&workers[1..]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinators_survive_new_addresses_a_lost_volume_and_scaling() {
    let Some(kubernetes) = ControlPlane::start() else {
        return;
    };
    let namespace = kubernetes.namespace("migrations").await;
    let Some(mut release) = Release::install(&namespace, "defaults", json!({})).await else {
        return;
    };
    release.start_coordinators(3).await;
    let pods = release.coordinators.clone();
    let volume = release.node.volume(&pods[2], "data");
    assert_eq!(permissions(&volume.join("data")), 0o700);
    let create = ["token", "create", "kept", "--role", "read"];
    release.sterna(&create).ok().await;

    // After a restart of all pods, the names still lead to the old addresses.
    for pod in &pods {
        assert_eq!(release.node.stop(pod, "TERM").await.code, 143);
    }
    for pod in &pods {
        release.node.start(pod).await;
    }
    let node = &release.node;
    for pod in &pods {
        until("the pod not to be ready", short_wait(), || async {
            (node.probe(pod, "readinessProbe").await == Some(503)).then_some(())
        })
        .await;
        assert_eq!(node.probe(pod, "livenessProbe").await, Some(200));
    }
    node.update_dns().await;
    node.wait_until_ready(&pods).await;
    release.wait_for_voters(3).await;

    release.node.stop(&pods[2], "KILL").await;
    let remove = ["operator", "raft", "remove-peer", name_of(&pods[2])];
    release.sterna(&remove).ok().await;
    std::fs::remove_dir_all(volume).expect("writable");
    release.node.start(&pods[2]).await;
    release.node.update_dns().await;
    release.add_peer(&pods[2]).await;
    release.wait_for_voters(3).await;

    release.grow(5).await;
    let tokens = release.sterna(&["token", "list"]).ok().await;
    assert_eq!(tokens.json()["tokens"][0]["name"], "kept", "{tokens}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_replicates_while_one_coordinator_grows_to_three_and_all_are_replaced() {
    let Some(kubernetes) = ControlPlane::start() else {
        return;
    };
    let namespace = kubernetes.namespace("migrations").await;
    let env = json!([{ "name": "STERNA_NO_GOVERNOR", "value": "true" }]);
    let values = json!({
        "coordinator": { "replicas": 1 },
        "worker": { "replicas": 1, "secrets": ["shop"], "env": env },
    });
    let Some(mut release) = Release::install(&namespace, "defaults", values).await else {
        return;
    };
    let (source, target) = source_and_target().await;
    release.start_coordinators(1).await;
    let worker = &namespace.pods("worker", 1).await[0];
    release.node.start(worker).await;
    release
        .submit_and_allow(&source, &target, worker, "follow.mode = 'live'")
        .await;
    let status = ["status", "-j", "shop"];
    let is_in_sync = |status: &Value| status["follow"]["in_sync"] == true;
    release.wait_for("CDC", &status, is_in_sync).await;

    release.grow(3).await;
    let deployment = namespace.get("deployment", "sterna-worker").await;
    assert_eq!(deployment["metadata"]["generation"], 1, "no rollout");
    for id in 1..=3 {
        release.replace_volume().await;
        source
            .script(&format!("DELETE FROM item WHERE id = {id}"))
            .await;
        let is_applied = |status: &Value| status["follow"]["applied"]["deletes"] == id;
        release.wait_for("the change", &status, is_applied).await;
    }
    release.wait_for_voters(3).await;
    release
        .sterna(&["complete", "-j", "shop", "--yes"])
        .ok()
        .await;
    let wait = ["wait", "-j", "shop", "--for=completed", "--timeout=240s"];
    release.sterna(&wait).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_tls_the_dashboard_answers_under_the_service_name() {
    let Some(kubernetes) = ControlPlane::start() else {
        return;
    };
    let namespace = kubernetes.namespace("trial").await;
    let values = json!({ "podMonitor": { "enabled": false } });
    let Some(mut release) = Release::install(&namespace, "single-node", values).await else {
        return;
    };
    release.start_coordinators(1).await;
    let workers = namespace.pods("worker", 1).await;
    release.node.start(&workers[0]).await;
    release.node.wait_until_ready(&workers).await;

    let pod = &release.coordinators[0];
    let token_file = release
        .node
        .volume(pod, "data")
        .join("data/dashboard-token");
    let token = std::fs::read_to_string(token_file).expect("readable");
    let url = format!("http://{}/api/v1/jobs", release.node.address(pod, "http"));
    for (host, is_served) in [
        ("sterna.trial.svc", true),
        ("sterna.example.com", true),
        ("other.example.com", false),
    ] {
        let curl = ["-fsS", "--noproxy", "*", "--oauth2-bearer", token.trim()];
        let request = program(&namespace.tools.dir, "curl", &curl).args(&[
            "-H",
            &format!("Host: {host}"),
            &url,
        ]);
        let response = request.run().await;
        assert_eq!(response.code == 0, is_served, "{host}: {response}");
    }
}
