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

use common::base::error_code::{Code, ErrorClass};
use common::cutover::{Hook, HookCall, HookRun, Side};
use common::engine::server_url::split_hosts;
use common::engine::url_encoding::decode_component;
use connector_base::shared::connection::host_list;
use connector_base::{Error, LeaseCheck, Result};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::time::{Instant, sleep, timeout_at};
use url::Url;

use crate::policy::WorkerPolicy;

/// The exit status by which a hook requests a retry (EX_TEMPFAIL in sysexits.h).
const EX_TEMPFAIL: i32 = 75;
/// Maximum length of the hook output included in an error message.
const OUTPUT_BYTES_MAX: u64 = 600;
/// Delay before retrying a hook after a temporary failure.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The value of `STERNA_HOOK` in a check call.
const CHECK_CALL: &str = "check";

/// Whether a hook must act, or only check that it could.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallMode {
    Act,
    Check,
}

/// Calls a hook until it succeeds, fails permanently or times out, or until this worker loses its
/// lease. `group` is the kind of the job's group.
pub(super) async fn invoke(
    hook: &Hook,
    (call, mode): (&HookCall, CallMode),
    group: Option<&str>,
    policy: &WorkerPolicy,
    current: &LeaseCheck,
) -> Result<()> {
    // A stale worker must not pause clients, because no later step would resume them.
    current.still_ours().await?;
    policy.check_action(&hook.run)?;
    let deadline = Instant::now() + Duration::from_millis(hook.timeout_ms);
    loop {
        let attempt = async {
            match &hook.run {
                HookRun::Exec(argv) if policy.may_run_programs() => {
                    exec(argv, call, mode, group, policy).await
                }
                HookRun::Exec(argv) => Err(commands_disabled_error(argv, call)),
                HookRun::Http(url) => post(url, call, mode, group).await,
            }
        };
        let failed = match timeout_at(deadline, attempt).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => return Err(timeout_error(hook, call)),
        };
        if failed.class != ErrorClass::Transient || Instant::now() + RETRY_DELAY >= deadline {
            return Err(failed);
        }
        sleep(RETRY_DELAY).await;
        current.still_ours().await?;
        if Instant::now() >= deadline {
            return Err(failed);
        }
    }
}

/// Describes the hook for messages: its kind, its program or host, and its job.
pub(super) fn describe_hook(run: &HookRun, call: &HookCall) -> String {
    let label = match run {
        HookRun::Exec(argv) => {
            let program = argv.first().map(Path::new);
            let name = program.and_then(Path::file_name);
            name.map_or_else(String::new, |name| name.to_string_lossy().into_owned())
        }
        HookRun::Http(url) => {
            let host = Url::parse(url).ok();
            host.and_then(|url| url.host_str().map(str::to_owned))
                .unwrap_or_default()
        }
    };
    format!("hook {} ({label}) of job {}", call.hook.name(), call.job)
}

pub(super) fn hook_error(class: ErrorClass, what: String) -> Error {
    Error {
        class,
        ..Error::permanent(Code::HookFailed, what)
    }
}

fn timeout_error(hook: &Hook, call: &HookCall) -> Error {
    let (title, seconds) = (
        describe_hook(&hook.run, call),
        hook.timeout_ms as f64 / 1_000.0,
    );
    let what = match hook.run {
        HookRun::Exec(_) => format!("{title} did not exit within {seconds} s and was killed"),
        HookRun::Http(_) => format!("{title} did not respond within {seconds} s"),
    };
    hook_error(ErrorClass::Transient, what)
}

pub(super) fn commands_disabled_error(argv: &[String], call: &HookCall) -> Error {
    let title = describe_hook(&HookRun::Exec(argv.to_vec()), call);
    let what = format!("{title} is a program, but this worker is not allowed to run programs");
    let mut error = hook_error(ErrorClass::Permanent, what);
    error.failure.fixes = vec![
        "use an HTTP hook in the job file: http = \"http://…\"".to_owned(),
        "or install the program on every worker and start the workers with --allow-commands"
            .to_owned(),
    ];
    error
}

/// Returns the environment variables passed to a hook program.
fn hook_environment(call: &HookCall, mode: CallMode) -> Vec<(&'static str, String)> {
    let url = match call.authority {
        Side::Source => &call.source_url,
        Side::Target => &call.target_url,
    };
    let mut variables = vec![
        ("STERNA_JOB", call.job.clone()),
        ("STERNA_ROUND", call.round.to_string()),
        ("STERNA_AUTHORITY", call.authority.to_string()),
        ("STERNA_SOURCE_URL", call.source_url.clone()),
        ("STERNA_TARGET_URL", call.target_url.clone()),
        ("STERNA_URL", url.clone()),
    ];
    let name = call.hook.name().to_owned();
    variables.extend(match mode {
        CallMode::Act => vec![("STERNA_HOOK", name)],
        CallMode::Check => vec![
            ("STERNA_HOOK", CHECK_CALL.to_owned()),
            ("STERNA_CHECK", name),
        ],
    });
    // Proxies need a host and a port, so provide them without making scripts parse the URL.
    if let Some(Ok(url)) = host_list::chosen_url(url).map(|url| Url::parse(&url)) {
        let host = url.host_str().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        variables.push(("STERNA_HOST", host.to_owned()));
        let port = url.port().map_or_else(String::new, |port| port.to_string());
        variables.push(("STERNA_PORT", port));
    }
    for (name, url) in [
        ("STERNA_DATABASE", url),
        ("STERNA_SOURCE_DATABASE", &call.source_url),
    ] {
        let database = |url: Url| decode_component(url.path().trim_start_matches('/'));
        variables.extend(Url::parse(&split_hosts(url)[0]).map(|url| (name, database(url))));
    }
    variables
}

/// A guard that kills a hook's process group when dropped.
struct ProcessGroupGuard(Option<Pid>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            // The processes may have exited already.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

async fn exec(
    argv: &[String],
    call: &HookCall,
    mode: CallMode,
    group: Option<&str>,
    policy: &WorkerPolicy,
) -> Result<()> {
    let title = describe_hook(&HookRun::Exec(argv.to_vec()), call);
    let cannot = |error: std::io::Error| {
        let class = match error.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => ErrorClass::Permanent,
            _ => ErrorClass::Transient,
        };
        hook_error(class, format!("cannot start {title}: {error}"))
    };
    let (program, arguments) = argv.split_first().ok_or_else(|| {
        let what = format!("{title} has an empty command");
        hook_error(ErrorClass::Permanent, what)
    })?;
    // Use a file instead of a pipe, which the program's background processes could keep open.
    let output = tempfile::tempfile().map_err(cannot)?;
    let mut child = policy
        .command(program)
        .args(arguments)
        .envs(hook_environment(call, mode))
        .env("STERNA_GROUP", group.unwrap_or_default())
        .stdin(Stdio::null())
        .stdout(output.try_clone().map_err(cannot)?)
        .stderr(output.try_clone().map_err(cannot)?)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(cannot)?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut group = ProcessGroupGuard(pid);
    let status = child.wait().await.map_err(cannot)?;
    if status.success() {
        group.0 = None;
        return Ok(());
    }
    let output = read_output_tail(File::from_std(output)).await;
    Err(exit_error(&title, status, &output))
}

fn exit_error(title: &str, status: ExitStatus, output: &str) -> Error {
    let (class, outcome) = match (status.code(), status.signal()) {
        (Some(EX_TEMPFAIL), _) => (
            ErrorClass::Transient,
            "requested a retry (exit status 75)".to_owned(),
        ),
        (Some(code), _) => (ErrorClass::Permanent, format!("exited with status {code}")),
        (None, Some(signal)) => {
            let outcome = format!("was terminated by signal {signal}");
            (ErrorClass::Permanent, outcome)
        }
        (None, None) => (
            ErrorClass::Permanent,
            "terminated without an exit status".to_owned(),
        ),
    };
    let output = match output {
        "" => " and printed no output".to_owned(),
        output => format!(": {output}"),
    };
    hook_error(class, format!("{title} {outcome}{output}"))
}

/// Returns the end of the hook's output as a single line.
async fn read_output_tail(mut file: File) -> String {
    let mut output = Vec::new();
    let read = async {
        let length = file.metadata().await?.len();
        let from = std::io::SeekFrom::Start(length.saturating_sub(OUTPUT_BYTES_MAX));
        file.seek(from).await?;
        file.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await
    };
    // A read error only makes the message less detailed.
    let _ = read.await;
    one_line(&String::from_utf8_lossy(&output))
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the error with its causes, but without the URL, which may contain a secret.
pub(super) fn describe_http_error(error: reqwest::Error) -> String {
    let error = error.without_url();
    let first: &dyn std::error::Error = &error;
    let causes = std::iter::successors(Some(first), |cause| cause.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

fn request_body(
    call: &HookCall,
    mode: CallMode,
    group: Option<&str>,
) -> serde_json::Result<Vec<u8>> {
    if mode == CallMode::Act && group.is_none() {
        return serde_json::to_vec(call);
    }
    let mut body = serde_json::to_value(call)?;
    if let Some(group) = group {
        body["group"] = group.into();
    }
    if mode == CallMode::Check {
        body["hook"] = CHECK_CALL.into();
        body["check"] = call.hook.name().into();
    }
    serde_json::to_vec(&body)
}

async fn post(url: &str, call: &HookCall, mode: CallMode, group: Option<&str>) -> Result<()> {
    let title = describe_hook(&HookRun::Http(url.to_owned()), call);
    let to_error = |error: reqwest::Error| {
        let class = if error.is_builder() {
            ErrorClass::Permanent
        } else {
            ErrorClass::Transient
        };
        let why = describe_http_error(error);
        hook_error(class, format!("the HTTP request to {title} failed: {why}"))
    };
    let client = crate::http_client::build(url).map_err(to_error)?;
    let body = request_body(call, mode, group).map_err(|error| {
        let what = format!("{title}: {error}");
        Error::permanent(Code::Internal, what)
    })?;
    let request = client.post(url).header("content-type", "application/json");
    let response = request.body(body).send().await.map_err(to_error)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let class = match status.as_u16() {
        429 | 502..=504 => ErrorClass::Transient,
        _ => ErrorClass::Permanent,
    };
    let output = response.text().await.unwrap_or_default();
    let output: String = one_line(&output)
        .chars()
        .take(OUTPUT_BYTES_MAX as usize)
        .collect();
    Err(hook_error(
        class,
        format!("{title} returned HTTP status {status}: {output}"),
    ))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::path::Path;

    use common::cutover::HookKind;

    use super::*;

    async fn run(hook: &Hook, call: &HookCall, may_exec: bool, lease: &LeaseCheck) -> Result<()> {
        let policy = WorkerPolicy::new(None, may_exec);
        invoke(hook, (call, CallMode::Act), None, &policy, lease).await
    }

    fn call() -> HookCall {
        HookCall {
            job: "shop".to_owned(),
            hook: HookKind::Switch,
            round: 1,
            authority: Side::Target,
            source_url: "postgres://app@old/shop".to_owned(),
            target_url: "postgres://app@[::1]:5433/my%20shop".to_owned(),
        }
    }

    fn shell(script: &str, timeout_ms: u64) -> Hook {
        let argv = ["sh", "-c", script].map(str::to_owned).to_vec();
        Hook {
            run: HookRun::Exec(argv),
            timeout_ms,
        }
    }

    #[tokio::test]
    async fn shipped_scripts_refuse_to_switch_a_split() {
        let (policy, lease) = (WorkerPolicy::new(None, true), LeaseCheck::always());
        for name in ["pgbouncer", "haproxy"] {
            let script = format!(
                "PGBOUNCER=host=/nonexistent HAPROXY=/nonexistent '{}/../deploy/switch/{name}'",
                env!("CARGO_MANIFEST_DIR")
            );
            let (hook, call) = (shell(&script, 60_000), call());
            let checked = invoke(
                &hook,
                (&call, CallMode::Check),
                Some("split"),
                &policy,
                &lease,
            )
            .await;
            let what = checked.expect_err("refused").failure.what;
            assert!(what.contains("clients of a split"), "{what}");
        }
    }

    #[tokio::test]
    async fn program_receives_the_destination_and_its_output_is_reported() {
        let script = "echo $STERNA_HOOK to $STERNA_AUTHORITY, $STERNA_HOST $STERNA_PORT \
                  $STERNA_DATABASE >&2; exit 3";
        let lease_check = LeaseCheck::always();
        let error = run(&shell(script, 60_000), &call(), true, &lease_check).await;
        let error = error.expect_err("status 3");
        assert_eq!(error.class, ErrorClass::Permanent);
        assert_eq!(
            error.failure.what,
            "hook switch (sh) of job shop exited with status 3: switch to target, ::1 5433 my shop"
        );
        let refused = run(&shell("exit 0", 10_000), &call(), false, &lease_check).await;
        let refused = refused.expect_err("programs are not allowed").failure.what;
        assert!(
            refused.contains("is not allowed to run programs"),
            "{refused}"
        );
    }

    #[tokio::test]
    async fn exit_status_75_is_retried() {
        let folder = tempfile::tempdir().expect("a folder");
        let marker = folder.path().join("tried");
        let script = format!(
            "test -e {0} && exit 0; touch {0}; exit 75",
            marker.display()
        );
        let done = run(
            &shell(&script, 60_000),
            &call(),
            true,
            &LeaseCheck::always(),
        )
        .await;
        done.expect("the second attempt succeeds");
    }

    #[tokio::test]
    async fn hung_program_is_killed_with_its_children() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("pid");
        let script = format!("sleep 600 & echo $! > {}; wait", file.display());
        let error = run(&shell(&script, 5_000), &call(), true, &LeaseCheck::always()).await;
        let what = error.expect_err("it hangs").failure.what;
        assert!(
            what.ends_with("did not exit within 5 s and was killed"),
            "{what}"
        );
        let pid = std::fs::read_to_string(file).expect("it began");
        let cmdline = Path::new("/proc").join(pid.trim()).join("cmdline");
        // A killed process that has not been reaped yet has an empty command line.
        while std::fs::read(&cmdline).is_ok_and(|line| !line.is_empty()) {
            tokio::task::yield_now().await;
        }
    }

    /// Starts an HTTP server that sends one of `answers` per request. Returns its URL and a thread that
    /// yields the request bodies.
    fn server(answers: &'static [&'static str]) -> (String, std::thread::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!(
            "http://{}/hook?key=s3cret",
            listener.local_addr().expect("it")
        );
        let serve = move || {
            let mut bodies = Vec::new();
            for answer in answers {
                let (mut stream, _) = listener.accept().expect("a request");
                let mut reader = BufReader::new(stream.try_clone().expect("the same"));
                let mut length = 0;
                loop {
                    let mut line = String::new();
                    reader.read_line(&mut line).expect("a header");
                    let line = line.trim().to_ascii_lowercase();
                    if let Some(value) = line.strip_prefix("content-length:") {
                        length = value.trim().parse().expect("a number");
                    }
                    if line.is_empty() {
                        break;
                    }
                }
                let mut body = vec![0; length];
                reader.read_exact(&mut body).expect("the body");
                bodies.push(String::from_utf8(body).expect("JSON"));
                let answer = format!("HTTP/1.1 {answer}\r\nconnection: close\r\n\r\n");
                stream.write_all(answer.as_bytes()).expect("answered");
            }
            bodies
        };
        (url, std::thread::spawn(serve))
    }

    #[tokio::test]
    async fn http_hook_receives_the_call_and_is_retried_when_busy() {
        let (url, served) = server(&["503 Busy", "204 Done", "409 Conflict"]);
        let hook = Hook {
            run: HookRun::Http(url),
            timeout_ms: 30_000,
        };
        let lease_check = LeaseCheck::always();
        let done = run(&hook, &call(), false, &lease_check).await;
        done.expect("the second attempt succeeds");
        let error = run(&hook, &call(), false, &lease_check).await;
        let error = error.expect_err("refused");
        let what = error.failure.what;
        assert!(what.contains("409") && !what.contains("s3cret"), "{what}");
        let bodies = served.join().expect("it ends");
        let received: HookCall =
            serde_json::from_str(&bodies[0]).expect("the request body is a valid hook call");
        assert_eq!((received, bodies.len()), (call(), 3));
    }
}
