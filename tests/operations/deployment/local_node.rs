//! Runs admitted pods as local processes, in place of a kubelet and the cluster's DNS server.
//!
//! A process gets its pod's arguments, environment, user, groups and volumes, and a read-only root.
//! One thing differs from the pod: a loopback address of its own replaces the wildcard address.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use serde_json::Value;
use test_support::processes::cluster::http_get;
use test_support::processes::sterna_command::{
    CommandOutput, Sterna, SternaProcess, TestDir, short_wait,
};
use test_support::skip::report_skip;
use test_support::wait::until;

use super::control_plane::{Namespace, elements, text};
use super::{program, project_file};

pub fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

struct RunningPod {
    pod: Value,
    ip: String,
    process: SternaProcess,
}

pub struct LocalNode<'a> {
    namespace: &'a Namespace<'a>,
    pods: BTreeMap<String, RunningPod>,
    starts: u8,
}

impl<'a> LocalNode<'a> {
    /// Reports a skip and returns `None` if this user may not mount file systems.
    pub async fn new(namespace: &'a Namespace<'a>) -> Option<LocalNode<'a>> {
        let dir = &namespace.tools.dir;
        let probe = program(dir, "unshare", &["--mount", "true"]).run().await;
        if probe.code != 0 {
            report_skip(&format!("pods need a mount namespace: {}", probe.stderr));
            return None;
        }
        write_file(&dir.path().join("hosts"), "", 0o644);
        Some(LocalNode {
            namespace,
            pods: BTreeMap::new(),
            starts: 0,
        })
    }

    fn dir(&self) -> &TestDir {
        &self.namespace.tools.dir
    }

    /// Starts a pod with a new IP address, which has no name until [`LocalNode::update_dns`].
    pub async fn start(&mut self, pod: &Value) {
        self.starts += 1;
        let ip = format!("127.0.1.{}", self.starts);
        let (security, container) = (&pod["spec"]["securityContext"], container(pod));
        let user = format!("{}:{}", security["runAsUser"], security["runAsGroup"]);
        assert_eq!(user, dockerfile_instruction("USER"));
        self.update_volumes(pod).await;
        let mut args = vec![
            project_file("tests/operations/deployment/run_container"),
            self.dir().file("image"),
            user,
            security["fsGroup"].to_string(),
            format!("{}:/etc/hosts:ro", self.dir().file("hosts")),
        ];
        args.extend(elements(&container["volumeMounts"]).iter().map(|mount| {
            let source = self.volume(pod, text(&mount["name"]));
            let mode = if mount["readOnly"] == true {
                "ro"
            } else {
                "rw"
            };
            format!("{}:{}:{mode}", source.display(), text(&mount["mountPath"]))
        }));
        args.push("--".to_owned());
        args.extend(command_line(pod, &ip));
        let process = Sterna::shell(self.dir().path(), r#"exec unshare --mount "$0" "$@""#)
            .args(&Vec::from_iter(args.iter().map(String::as_str)))
            .named(&format!("{}.{}", name_of(pod), self.starts))
            .spawn();
        let running = RunningPod {
            pod: pod.clone(),
            ip,
            process,
        };
        self.pods.insert(name_of(pod).to_owned(), running);
        self.process(pod)
            .wait_output("listening", short_wait())
            .await;
        assert_eq!(self.probe(pod, "startupProbe").await, Some(200));
    }

    /// Sends a signal to a pod's process and waits for it to exit.
    pub async fn stop(&mut self, pod: &Value, signal: &str) -> CommandOutput {
        self.process(pod).signal(signal);
        self.wait_for_exit(pod).await
    }

    pub async fn wait_for_exit(&mut self, pod: &Value) -> CommandOutput {
        let running = self.pods.remove(name_of(pod)).expect("the pod runs");
        running.process.finish(short_wait()).await
    }

    pub fn process(&mut self, pod: &Value) -> &mut SternaProcess {
        let running = self.pods.get_mut(name_of(pod));
        &mut running.expect("the pod runs").process
    }

    /// Returns `IP:PORT` for a named port of a running pod.
    pub fn address(&self, pod: &Value, port: &str) -> String {
        let mut ports = elements(&container(pod)["ports"]).iter();
        let port = ports.find(|declared| declared["name"] == port);
        let number = &port.expect("the port is declared")["containerPort"];
        format!("{}:{number}", self.pods[name_of(pod)].ip)
    }

    /// Runs one of a pod's probes and returns the HTTP status.
    pub async fn probe(&self, pod: &Value, probe: &str) -> Option<u16> {
        let request = &container(pod)[probe]["httpGet"];
        assert_eq!(request["scheme"], "HTTP");
        let address = self.address(pod, text(&request["port"]));
        Some(http_get(&address, text(&request["path"])).await?.0)
    }

    pub async fn wait_until_ready(&self, pods: &[Value]) {
        for pod in pods {
            let what = format!("{} to be ready", name_of(pod));
            until(&what, short_wait(), || async {
                (self.probe(pod, "readinessProbe").await == Some(200)).then_some(())
            })
            .await;
        }
    }

    /// Publishes the names that headless Services give to the running pods.
    pub async fn update_dns(&self) {
        let mut hosts = String::new();
        for service in self.namespace.list("services").await {
            let spec = &service["spec"];
            let selector = spec["selector"].as_object().expect("a selector");
            for RunningPod { pod, ip, .. } in self.pods.values() {
                let labels = &pod["metadata"]["labels"];
                let has_record = spec["clusterIP"] == "None"
                    && pod["spec"]["subdomain"] == name_of(&service)
                    && selector.iter().all(|(key, value)| labels[key] == *value)
                    && (spec["publishNotReadyAddresses"] == true
                        || self.probe(pod, "readinessProbe").await == Some(200));
                if has_record {
                    let (host, service) = (text(&pod["spec"]["hostname"]), name_of(&service));
                    let namespace = &self.namespace.name;
                    hosts += &format!("{ip} {host}.{service}.{namespace}.svc.cluster.local\n");
                }
            }
        }
        fs::write(self.dir().file("hosts"), hosts).expect("writable");
    }

    /// Returns the directory of a volume. It outlives the pod's process, like a claim.
    pub fn volume(&self, pod: &Value, volume: &str) -> PathBuf {
        self.dir().path().join(name_of(pod)).join(volume)
    }

    /// Creates a pod's volumes, and updates those that show a Secret or ConfigMap.
    pub async fn update_volumes(&self, pod: &Value) {
        let group = pod["spec"]["securityContext"]["fsGroup"].as_u64();
        let group = group.and_then(|group| u32::try_from(group).ok());
        for volume in elements(&pod["spec"]["volumes"]) {
            let dir = self.volume(pod, text(&volume["name"]));
            fs::create_dir_all(&dir).expect("writable");
            // With fsGroup, the volume belongs to root, and new files inherit the group.
            chown(&dir, None, group).expect("running as root");
            fs::set_permissions(&dir, Permissions::from_mode(0o2775)).expect("ours");
            if volume["persistentVolumeClaim"].is_object() {
                fs::create_dir_all(dir.join("lost+found")).expect("writable");
            }
            for (kind, name_field) in [("secret", "secretName"), ("configMap", "name")] {
                if let Some(name) = volume[kind][name_field].as_str() {
                    let mode = volume[kind]["defaultMode"].as_u64().expect("a default");
                    project(&dir, &self.namespace.files(kind, name).await, mode as u32);
                }
            }
        }
    }
}

fn container(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]
}

/// Returns the arguments of the last such instruction in the Dockerfile.
fn dockerfile_instruction(name: &str) -> String {
    let file = fs::read_to_string(project_file("deploy/Dockerfile")).expect("readable");
    let found = file.lines().rev().find_map(|line| line.strip_prefix(name));
    found.expect("the instruction exists").trim().to_owned()
}

/// Returns the environment as `NAME=VALUE`, the image's entry point, and the expanded arguments.
fn command_line(pod: &Value, ip: &str) -> Vec<String> {
    assert_eq!(pod["spec"]["enableServiceLinks"], false);
    let mut line = vec!["AWS_EC2_METADATA_DISABLED=true".to_owned()];
    let args = elements(&container(pod)["args"]).iter();
    let mut args = Vec::from_iter(args.map(|arg| text(arg).replace("0.0.0.0", ip)));
    for variable in elements(&container(pod)["env"]) {
        let name = text(&variable["name"]);
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some(path) => text(path.split('.').fold(pod, |value, field| &value[field])),
            None => text(&variable["value"]),
        };
        line.push(format!("{name}={value}"));
        for arg in &mut args {
            *arg = arg.replace(&format!("$({name})"), value);
        }
    }
    let entry_point = serde_json::from_str(&dockerfile_instruction("ENTRYPOINT"));
    line.extend::<Vec<String>>(entry_point.expect("an entry point without a shell"));
    line.extend(args);
    line
}

/// Writes files as a kubelet does: each is a link through `..data`, which is replaced atomically.
fn project(dir: &Path, files: &[(String, String)], mode: u32) {
    let version = format!("..{}", uuid::Uuid::now_v7());
    fs::create_dir(dir.join(&version)).expect("writable");
    fs::set_permissions(dir.join(&version), Permissions::from_mode(0o2755)).expect("ours");
    for (name, content) in files {
        write_file(&dir.join(&version).join(name), content, mode);
    }
    let previous = fs::read_link(dir.join("..data"));
    symlink(&version, dir.join("..data_tmp")).expect("writable");
    fs::rename(dir.join("..data_tmp"), dir.join("..data")).expect("writable");
    for (name, _) in files.iter().filter(|(name, _)| !dir.join(name).exists()) {
        symlink(format!("..data/{name}"), dir.join(name)).expect("writable");
    }
    if let Ok(previous) = previous {
        fs::remove_dir_all(dir.join(previous)).expect("writable");
    }
}

fn write_file(path: &Path, content: &str, mode: u32) {
    fs::write(path, content).expect("writable");
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("ours");
}

/// Returns the permission bits of a file, without the set-group-ID bit.
pub fn permissions(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").mode() & 0o777
}
