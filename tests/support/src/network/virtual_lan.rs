//! A virtual network for one-way network partition tests. Each coordinator runs in its own network
//! namespace, connected to the host by a bridge. One direction of a link is blocked by sending its
//! packets to a nonexistent MAC address, so they are dropped silently. Requires Linux and root;
//! otherwise the test is reported as skipped.
//!
//! A watchdog shell reads from a pipe held by this process. It removes the network when the value
//! is dropped or the test binary exits for any reason.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::skip::report_skip;

const UNUSED_MAC: &str = "02:00:00:00:00:99";

/// A node of the virtual network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LanNode {
    /// The coordinator at this index.
    Coordinator(usize),
    /// The host, which runs the workers, clients and databases.
    Machine,
}

/// A network bridge and its namespaces.
pub struct VirtualLan {
    /// Prefix of the interface and namespace names.
    tag: String,
    net: String,
    size: usize,
    blocked: Mutex<Vec<(LanNode, LanNode)>>,
    watchdog: Child,
}

impl VirtualLan {
    /// Creates a network for `size` coordinators. Returns `None` if that is not permitted.
    pub fn build(size: usize) -> Option<VirtualLan> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let tag = format!("s{}x{number}", pid % 1_000_000);
        let net = format!("10.{}.{}", 100 + pid % 100, number % 250);
        let watchdog = Command::new("sh")
            .args(["-c", CLEANUP_SCRIPT])
            .env("TAG", &tag)
            .env("SIZE", size.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a separate process group, so that the watchdog survives signals sent to the
            // test's group.
            .process_group(0)
            .spawn()
            .expect("sh runs");
        let lan = VirtualLan {
            tag,
            net,
            size,
            blocked: Mutex::new(Vec::new()),
            watchdog,
        };
        match lan.create_interfaces() {
            Ok(()) => Some(lan),
            Err(error) => {
                report_skip(&format!(
                    "one-way partition tests need network namespaces, but ip failed: {error}"
                ));
                None
            }
        }
    }

    fn create_interfaces(&self) -> Result<(), String> {
        let (tag, net) = (&self.tag, &self.net);
        ip(&format!("link add {tag}b type bridge"))?;
        ip(&format!("addr add {net}.1/24 dev {tag}b"))?;
        ip(&format!("link set {tag}b up"))?;
        for i in 0..self.size {
            let (name, address) = (self.netns(i), self.address(LanNode::Coordinator(i)));
            ip(&format!("netns add {name}"))?;
            ip(&format!(
                "link add {tag}v{i} type veth peer name e0 netns {name}"
            ))?;
            ip(&format!("link set {tag}v{i} master {tag}b up"))?;
            ip(&format!("-n {name} addr add {address}/24 dev e0"))?;
            ip(&format!("-n {name} link set e0 up"))?;
            ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(())
    }

    /// Returns the namespace of the coordinator at `index`.
    pub fn netns(&self, index: usize) -> String {
        format!("{}n{index}", self.tag)
    }

    pub fn address(&self, party: LanNode) -> String {
        match party {
            LanNode::Machine => format!("{}.1", self.net),
            LanNode::Coordinator(i) => format!("{}.{}", self.net, i + 2),
        }
    }

    /// Drops all packets from `from` to `to`. The opposite direction is unaffected.
    pub fn block(&self, from: LanNode, to: LanNode) {
        let lost = format!("lladdr {UNUSED_MAC} nud permanent");
        self.ip_neigh("replace", from, to, &lost);
        self.blocked
            .lock()
            .expect("the mutex is not poisoned")
            .push((from, to));
    }

    /// Unblocks all links.
    pub fn unblock_all(&self) {
        let cut = std::mem::take(&mut *self.blocked.lock().expect("the mutex is not poisoned"));
        for (from, to) in cut {
            self.ip_neigh("del", from, to, "");
        }
    }

    fn ip_neigh(&self, verb: &str, from: LanNode, to: LanNode, more: &str) {
        let (inside, device) = match from {
            LanNode::Machine => (String::new(), format!("{}b", self.tag)),
            LanNode::Coordinator(i) => (format!("-n {}", self.netns(i)), "e0".to_owned()),
        };
        let address = self.address(to);
        let done = ip(&format!(
            "{inside} neigh {verb} {address} {more} dev {device}"
        ));
        done.unwrap_or_else(|error| panic!("{error}"));
    }
}

const CLEANUP_SCRIPT: &str = r#"
read -r _
i=0
while [ "$i" -lt "$SIZE" ]; do ip netns del "${TAG}n$i"; i=$((i + 1)); done
ip link del "${TAG}b"
"#;

fn ip(args: &str) -> Result<(), String> {
    let output = Command::new("ip").args(args.split_whitespace()).output();
    let output = output.map_err(|error| format!("{error} (is iproute2 there?)"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "{}: ip {args}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

impl Drop for VirtualLan {
    fn drop(&mut self) {
        drop(self.watchdog.stdin.take());
        let _ = self.watchdog.wait();
    }
}
