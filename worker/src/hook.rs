//! Runs cutover hooks, which pause, redirect and resume client traffic. A hook is a program or an
//! HTTP endpoint. Both receive the same job information, which contains no password.
//!
//! Exit status 0 or HTTP 2xx means success. Exit status 75, HTTP 429 and HTTP 502 to 504 request a
//! retry. Any other result, including termination by a signal, is a permanent failure. A program
//! that times out is killed together with its process group.

use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use common::code::{Code, ErrorClass};
use common::cutover::{Hook, HookCall, HookRun, Side};
use common::engine::url::decoded;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};
use url::Url;

use crate::connector::{Current, Error, Result};

/// The exit status by which a hook requests a retry (EX_TEMPFAIL in sysexits.h).
const NOT_NOW: i32 = 75;
/// Maximum length of the hook output included in an error message.
const SAID_BYTES: u64 = 600;
/// Delay before retrying a hook after a temporary failure.
const PAUSE: Duration = Duration::from_millis(250);

/// Calls a hook until it succeeds, fails permanently or times out, or until this worker loses its
/// lease.
pub async fn run(hook: &Hook, call: &HookCall, may_exec: bool, current: &Current) -> Result<()> {
    // A stale worker must not pause clients, because no later step would resume them.
    current.still_ours().await?;
    let deadline = Instant::now() + Duration::from_millis(hook.timeout_ms);
    loop {
        let attempt = async {
            match &hook.run {
                HookRun::Exec(words) if may_exec => exec(words, call).await,
                HookRun::Exec(words) => Err(not_here(words, call)),
                HookRun::Http(url) => post(url, call).await,
            }
        };
        let failed = match timeout_at(deadline, attempt).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => return Err(late(hook, call)),
        };
        if failed.class != ErrorClass::Transient || Instant::now() + PAUSE >= deadline {
            return Err(failed);
        }
        sleep(PAUSE).await;
        current.still_ours().await?;
        if Instant::now() >= deadline {
            return Err(failed);
        }
    }
}

/// Describes the hook for messages: its kind, its program or host, and its job.
fn title(run: &HookRun, call: &HookCall) -> String {
    let of = match run {
        HookRun::Exec(words) => {
            let program = words.first().map(Path::new);
            let name = program.and_then(Path::file_name);
            name.map_or_else(String::new, |name| name.to_string_lossy().into_owned())
        }
        HookRun::Http(url) => {
            let host = Url::parse(url).ok();
            host.and_then(|url| url.host_str().map(str::to_owned))
                .unwrap_or_default()
        }
    };
    format!("hook {} ({of}) of job {}", call.hook.name(), call.job)
}

fn failed(class: ErrorClass, what: String) -> Error {
    Error {
        class,
        ..Error::permanent(Code::HookFailed, what)
    }
}

fn late(hook: &Hook, call: &HookCall) -> Error {
    let (title, seconds) = (title(&hook.run, call), hook.timeout_ms as f64 / 1_000.0);
    let what = match hook.run {
        HookRun::Exec(_) => format!("{title} did not exit within {seconds} s and was killed"),
        HookRun::Http(_) => format!("{title} did not respond within {seconds} s"),
    };
    failed(ErrorClass::Transient, what)
}

fn not_here(words: &[String], call: &HookCall) -> Error {
    let title = title(&HookRun::Exec(words.to_vec()), call);
    let what = format!("{title} is a program, but this worker is not allowed to run programs");
    let mut error = failed(ErrorClass::Permanent, what);
    error.failure.fixes = vec![
        "use an HTTP hook in the job file: http = \"http://…\"".to_owned(),
        "or install the program on every worker and start the workers with --allow-commands".to_owned(),
    ];
    error
}

/// Returns the environment variables passed to a hook program.
fn variables(call: &HookCall) -> Vec<(&'static str, String)> {
    let url = match call.authority {
        Side::Source => &call.source_url,
        Side::Target => &call.target_url,
    };
    let mut variables = vec![
        ("STERNA_JOB", call.job.clone()),
        ("STERNA_HOOK", call.hook.name().to_owned()),
        ("STERNA_ROUND", call.round.to_string()),
        ("STERNA_AUTHORITY", call.authority.to_string()),
        ("STERNA_SOURCE_URL", call.source_url.clone()),
        ("STERNA_TARGET_URL", call.target_url.clone()),
        ("STERNA_URL", url.clone()),
    ];
    // Proxies need a host and a port, so provide them without making scripts parse the URL.
    if let Ok(url) = Url::parse(url) {
        let host = url.host_str().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        variables.push(("STERNA_HOST", host.to_owned()));
        let port = url.port().map_or_else(String::new, |port| port.to_string());
        variables.push(("STERNA_PORT", port));
        let database = decoded(url.path().trim_start_matches('/'));
        variables.push(("STERNA_DATABASE", database));
    }
    variables
}

/// A guard that kills a hook's process group when dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            // The processes may have exited already.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

async fn exec(words: &[String], call: &HookCall) -> Result<()> {
    let title = title(&HookRun::Exec(words.to_vec()), call);
    let cannot = |error: std::io::Error| {
        let class = match error.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => ErrorClass::Permanent,
            _ => ErrorClass::Transient,
        };
        failed(class, format!("cannot start {title}: {error}"))
    };
    let (program, arguments) = words.split_first().ok_or_else(|| {
        let what = format!("{title} has an empty command");
        failed(ErrorClass::Permanent, what)
    })?;
    // Use a file instead of a pipe, which the program's background processes could keep open.
    let said = tempfile::tempfile().map_err(cannot)?;
    let mut child = Command::new(program)
        .args(arguments)
        .envs(variables(call))
        .stdin(Stdio::null())
        .stdout(said.try_clone().map_err(cannot)?)
        .stderr(said.try_clone().map_err(cannot)?)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(cannot)?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut group = Group(pid);
    let status = child.wait().await.map_err(cannot)?;
    if status.success() {
        group.0 = None;
        return Ok(());
    }
    let said = last_words(File::from_std(said)).await;
    Err(refused(&title, status, &said))
}

fn refused(title: &str, status: ExitStatus, said: &str) -> Error {
    let (class, how) = match (status.code(), status.signal()) {
        (Some(NOT_NOW), _) => (ErrorClass::Transient, "requested a retry (exit status 75)".to_owned()),
        (Some(code), _) => (ErrorClass::Permanent, format!("exited with status {code}")),
        (None, Some(signal)) => {
            let how = format!("was terminated by signal {signal}");
            (ErrorClass::Permanent, how)
        }
        (None, None) => (ErrorClass::Permanent, "terminated without an exit status".to_owned()),
    };
    let said = match said {
        "" => " and printed no output".to_owned(),
        said => format!(": {said}"),
    };
    failed(class, format!("{title} {how}{said}"))
}

/// Returns the end of the hook's output as a single line.
async fn last_words(mut file: File) -> String {
    let mut said = Vec::new();
    let read = async {
        let length = file.metadata().await?.len();
        let from = std::io::SeekFrom::Start(length.saturating_sub(SAID_BYTES));
        file.seek(from).await?;
        file.take(SAID_BYTES).read_to_end(&mut said).await
    };
    // A read error only makes the message less detailed.
    let _ = read.await;
    one_line(&String::from_utf8_lossy(&said))
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn post(url: &str, call: &HookCall) -> Result<()> {
    let title = title(&HookRun::Http(url.to_owned()), call);
    // Remove the URL from errors, because it may contain a secret.
    let told = |error: reqwest::Error| {
        let class = if error.is_builder() {
            ErrorClass::Permanent
        } else {
            ErrorClass::Transient
        };
        let error = error.without_url();
        let mut why = error.to_string();
        let mut inner = std::error::Error::source(&error);
        while let Some(error) = inner {
            why = format!("{why}: {error}");
            inner = std::error::Error::source(error);
        }
        failed(class, format!("the HTTP request to {title} failed: {why}"))
    };
    // Other code in this process may have installed the same provider already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let client = client.build().map_err(told)?;
    let body = serde_json::to_vec(call).map_err(|error| {
        let what = format!("{title}: {error}");
        Error::permanent(Code::Internal, what)
    })?;
    let request = client.post(url).header("content-type", "application/json");
    let answer = request.body(body).send().await.map_err(told)?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let class = match status.as_u16() {
        429 | 502..=504 => ErrorClass::Transient,
        _ => ErrorClass::Permanent,
    };
    let said = answer.text().await.unwrap_or_default();
    let said: String = one_line(&said).chars().take(SAID_BYTES as usize).collect();
    Err(failed(class, format!("{title} returned HTTP status {status}: {said}")))
}

#[cfg(test)]
mod tests;
