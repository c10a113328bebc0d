//! A real Kubernetes API server with the controllers that create pods, managed by
//! `tests/servers/kubernetes`. It has no nodes, so its pods stay pending.
//!
//! The servers stop when the test process exits for any reason.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use test_support::network::ports::free_port;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::skip::report_skip;
use test_support::wait::until;

use super::{program, project_file};

const SCRIPT: &str = "tests/servers/kubernetes";

pub fn chart() -> String {
    project_file("deploy/helm/sterna")
}

/// Returns the path of a values file in `values/`.
pub fn values_file(name: &str) -> String {
    project_file(&format!("tests/operations/deployment/values/{name}.yaml"))
}

/// Returns the elements of a JSON array, or none if the value is absent.
pub fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(value: &Value) -> &str {
    let text = value.as_str();
    text.unwrap_or_else(|| panic!("{value} is not a string"))
}

/// `helm` and `kubectl`, with a directory that holds all their configuration.
pub struct Tools {
    pub dir: TestDir,
    bin: String,
}

impl Tools {
    /// Reports a skip and returns `None` if the tools are not installed.
    pub fn find() -> Option<Tools> {
        let found = Command::new(project_file(SCRIPT)).arg("bin").output();
        let found = found.expect("the script runs");
        if !found.status.success() {
            report_skip("the Helm chart is not tested: run tests/servers/kubernetes install");
            return None;
        }
        Some(Tools {
            dir: TestDir::new(),
            bin: String::from_utf8_lossy(&found.stdout).trim().to_owned(),
        })
    }

    /// Builds a command that cannot reach the developer's own Kubernetes cluster.
    pub fn command(&self, tool: &str, args: &[&str]) -> Sterna {
        let home = format!("HOME={}", self.dir.path().display());
        let config = format!("KUBECONFIG={}", self.dir.file("kubeconfig"));
        let tool = format!("{}/{tool}", self.bin);
        program(&self.dir, "env", &["-i", &home, &config, &tool]).args(args)
    }
}

pub struct ControlPlane {
    pub tools: Tools,
    servers: Child,
}

impl ControlPlane {
    /// Reports a skip and returns `None` if the tools are not installed.
    pub fn start() -> Option<ControlPlane> {
        let tools = Tools::find()?;
        let mut servers = Command::new(project_file(SCRIPT))
            .arg("serve")
            .arg(tools.dir.path())
            .args([free_port(), free_port(), free_port()].map(|port| port.to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the script runs");
        let stdout = servers.stdout.take().expect("piped");
        let control_plane = ControlPlane { tools, servers };
        let mut line = String::new();
        let read = BufReader::new(stdout).read_line(&mut line);
        assert!(read.is_ok() && line == "ready\n", "no API server");
        Some(control_plane)
    }

    /// Creates a namespace that enforces the `restricted` Pod Security level.
    pub async fn namespace(&self, name: &str) -> Namespace<'_> {
        let namespace = Namespace::existing(&self.tools, name);
        let level = "pod-security.kubernetes.io/enforce=restricted";
        namespace.kubectl(&["create", "ns", name]).ok().await;
        namespace.kubectl(&["label", "ns", name, level]).ok().await;
        namespace
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        drop(self.servers.stdin.take());
        let _ = self.servers.wait();
    }
}

pub struct Namespace<'a> {
    pub tools: &'a Tools,
    pub name: String,
}

impl<'a> Namespace<'a> {
    pub fn existing(tools: &'a Tools, name: &str) -> Namespace<'a> {
        let name = name.to_owned();
        Namespace { tools, name }
    }

    pub fn kubectl(&self, args: &[&str]) -> Sterna {
        self.tools
            .command("kubectl", &["-n", &self.name])
            .args(args)
    }

    /// Builds the command that installs or upgrades a release with a file from `values/`.
    pub fn deploy(&self, release: &str, values: &str) -> Sterna {
        let upgrade = ["upgrade", "--install", release, &chart()];
        let command = self.tools.command("helm", &upgrade);
        command.args(&["-n", &self.name, "-f", &values_file(values)])
    }

    pub async fn get(&self, kind: &str, name: &str) -> Value {
        let get = self.kubectl(&["get", kind, name, "-o", "json"]);
        get.ok().await.json()
    }

    pub async fn list(&self, kind: &str) -> Vec<Value> {
        let list = self.kubectl(&["get", kind, "-o", "json"]).ok().await;
        elements(&list.json()["items"]).to_vec()
    }

    /// Waits until `role` has `count` admitted pods, and returns them sorted by name.
    pub async fn pods(&self, role: &str, count: usize) -> Vec<Value> {
        let what = format!("{count} {role} pods in {}", self.name);
        until(&what, short_wait(), || async {
            let mut pods = self.list("pods").await;
            pods.retain(|pod| pod["metadata"]["labels"]["app.kubernetes.io/component"] == role);
            (pods.len() == count).then_some(pods)
        })
        .await
    }

    /// Returns the decoded keys and values of a Secret or ConfigMap.
    pub async fn files(&self, kind: &str, name: &str) -> Vec<(String, String)> {
        let decode = if kind == "secret" { "base64decode" } else { "" };
        let template = format!(
            r#"-o=go-template={{{{range $key, $value := .data}}}}{{{{$key}}}}={{{{{decode} $value}}}}{{{{"\x00"}}}}{{{{end}}}}"#
        );
        let printed = self.kubectl(&["get", kind, name, &template]).ok().await;
        let entries = printed.stdout.split('\0');
        entries
            .filter_map(|entry| entry.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }
}
