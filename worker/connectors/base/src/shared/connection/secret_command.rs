//! Runs the commands that print short-lived passwords, and reuses their output until it expires.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, SystemTime};

use common::base::error_code::Code;
use rustix::process::{Pid, Signal, kill_process_group};
use secrecy::SecretString;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::{Error, Result};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum length of the command's error output in a message.
const MESSAGE_CHARS_MAX: usize = 300;

/// A command's last output, and the time at which it started. The lock is held while it runs, so that concurrent
/// connections share one run.
type CachedOutput = Arc<Mutex<Option<(SecretString, SystemTime)>>>;

static OUTPUTS: Mutex<BTreeMap<Vec<String>, CachedOutput>> = Mutex::new(BTreeMap::new());

/// Returns the output of `argv`, which runs unless its last output is younger than `ttl_ms`.
pub(super) fn output(argv: &[String], ttl_ms: u64) -> Result<SecretString> {
    let cached = Arc::clone(
        OUTPUTS
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(argv.to_vec())
            .or_default(),
    );
    let refresh = || {
        let mut cached = cached.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(_, since)| {
            !since
                .elapsed()
                .is_ok_and(|age| age < Duration::from_millis(ttl_ms))
        });
        if let Some((secret, _)) = &*cached {
            return Ok(secret.clone());
        }
        let started = SystemTime::now();
        let secret = run(argv).map_err(|why| {
            let program = argv.first().map_or("", String::as_str);
            Error::transient(
                Code::AccessDenied,
                format!("the password command {program} {why}"),
            )
        })?;
        *cached = Some((secret.clone(), started));
        Ok(secret)
    };
    // The runtime's other tasks, such as heartbeats, must keep running meanwhile.
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(refresh),
        _ => refresh(),
    }
}

/// Discards the output of `argv`, because a server has rejected it.
pub fn expire(argv: &[String]) {
    OUTPUTS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .remove(argv);
}

fn run(argv: &[String]) -> std::result::Result<SecretString, String> {
    let (program, arguments) = argv.split_first().ok_or("is empty")?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let child = command
        .spawn()
        .map_err(|error| format!("cannot start: {error}"))?;
    let (group, (sender, finished)) = (Pid::from_child(&child), mpsc::sync_channel(1));
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = finished.recv_timeout(TIMEOUT) else {
        let _ = kill_process_group(group, Signal::KILL);
        return Err(format!("did not exit within {} s", TIMEOUT.as_secs()));
    };
    let output = output.map_err(|error| format!("failed: {error}"))?;
    if !output.status.success() {
        let message: String = String::from_utf8_lossy(&output.stderr)
            .trim()
            .chars()
            .take(MESSAGE_CHARS_MAX)
            .collect();
        return Err(format!("failed ({}): {message}", output.status));
    }
    let text = String::from_utf8(output.stdout).map_err(|_| "printed invalid UTF-8")?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("printed nothing".to_owned()),
        secret => Ok(secret.into()),
    }
}
