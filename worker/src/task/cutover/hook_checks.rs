//! Checks the hooks before the commit point, on the worker that will call them after it.
//!
//! Only a hook that has opted in receives the check call. Any other hook might take that call for
//! a request to switch traffic, so it is neither started nor sent a request.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use common::base::error_code::ErrorClass;
use common::base::id::JobUid;
use common::cutover::refusal::cutover_refusal;
use common::cutover::{CutoverTask, Hook, HookCall, HookKind, HookRun, Side};
use common::plan::preflight_result::{Check, CheckOutcome, CheckScope};
use connector_base::shared::preflight::check_result_builders::with_fixes;
use connector_base::{Error, Result};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use url::Url;

use super::endpoint::{group_kind, hook_call, runs_hooks};
use super::hooks::{self, CallMode};
use crate::policy::program_lookup::find_executable;
use crate::runtime::work_unit_context::TaskContext;

/// A script opts in with this text near its start, and a URL with this fragment.
const OPT_IN_MARKER: &str = "sterna-check";
const HEADER_BYTES: u64 = 4_096;
/// Programs that only start the script that their first operand names.
const LAUNCHERS: [&str; 3] = ["env", "sh", "bash"];
const PASSED_ATTEMPTS_MAX: usize = 256;

/// A job, the number of its attempt, and its hooks, which can change during the attempt.
type Attempt = (JobUid, u32, [Option<Hook>; 4]);

/// The latest attempts whose hooks have passed in this process.
static PASSED: Mutex<VecDeque<Attempt>> = Mutex::new(VecDeque::new());

fn attempt(ctx: &TaskContext, step: &CutoverTask) -> Attempt {
    let kinds = [
        HookKind::Hold,
        HookKind::Close,
        HookKind::Switch,
        HookKind::Release,
    ];
    let hooks = kinds.map(|kind| ctx.job.spec.cutover.hook(kind).cloned());
    (ctx.job.uid.clone(), step.round, hooks)
}

fn has_failed(checks: &[Check]) -> bool {
    checks
        .iter()
        .any(|check| check.grade == CheckOutcome::Failed)
}

/// Checks each configured hook. Returns nothing if there are no hooks.
pub(super) async fn run(ctx: &TaskContext, step: &CutoverTask) -> Vec<Check> {
    let mut checks = Vec::new();
    for (kind, authority) in [
        (HookKind::Hold, step.to.other()),
        (HookKind::Close, Side::Source),
        (HookKind::Open, Side::Source),
        (HookKind::Switch, step.to),
        (HookKind::Release, step.to),
    ] {
        let Some(hook) = ctx.job.spec.cutover.hook(kind).filter(|_| runs_hooks(ctx)) else {
            continue;
        };
        let name = format!("hook-{}", kind.name());
        let call = hook_call(ctx, step, kind, authority).await;
        checks.push(match check_hook(ctx, hook, &call).await {
            Ok(found) => Check::passed(&name, CheckScope::Both, found),
            Err(Error { failure, .. }) => {
                let found = format!("{} (on worker {})", failure.what, ctx.shared.name);
                let check = Check::failed(&name, CheckScope::Both, failure.code, found)
                    .means("the cutover would fail while clients cannot write");
                with_fixes(check, failure.fixes).fix(
                    "-- fix the hook on that worker; if only others can run it, drain that worker",
                )
            }
        });
    }
    if !step.dry_run && !checks.is_empty() && !has_failed(&checks) {
        let mut passed = PASSED.lock().unwrap_or_else(PoisonError::into_inner);
        passed.push_front(attempt(ctx, step));
        passed.truncate(PASSED_ATTEMPTS_MAX);
    }
    checks
}

/// Checks the hooks if this worker has taken over the attempt, or the hooks were changed during it.
pub(super) async fn ensure_checked(ctx: &TaskContext, step: &CutoverTask) -> Result<()> {
    let has_passed = || {
        let passed = PASSED.lock().unwrap_or_else(PoisonError::into_inner);
        passed.contains(&attempt(ctx, step))
    };
    if !step.needs_checked_hooks() || has_passed() {
        return Ok(());
    }
    let checks = run(ctx, step).await;
    if has_failed(&checks) {
        return Err(Error::refused(cutover_refusal(&checks)));
    }
    Ok(())
}

/// Returns a description of what was proven.
async fn check_hook(ctx: &TaskContext, hook: &Hook, call: &HookCall) -> Result<&'static str> {
    let policy = &ctx.shared.policy;
    policy.check_action(&hook.run)?;
    let accepts_check = match &hook.run {
        HookRun::Exec(argv) if !policy.may_run_programs() => {
            return Err(hooks::commands_disabled_error(argv, call));
        }
        HookRun::Exec(argv) => inspect_program(argv),
        HookRun::Http(url) => timeout(Duration::from_millis(hook.timeout_ms), inspect_url(url))
            .await
            .unwrap_or_else(|_| Err(io::Error::other("the connection timed out"))),
    };
    let accepts_check = accepts_check.map_err(|problem| {
        let title = hooks::describe_hook(&hook.run, call);
        hooks::hook_error(
            ErrorClass::Permanent,
            format!("cannot start {title}: {problem}"),
        )
    })?;
    if !accepts_check {
        return Ok("unchecked: the hook can be started, but has no check call");
    }
    hooks::invoke(
        hook,
        (call, CallMode::Check),
        group_kind(ctx),
        policy,
        &ctx.lease_check(),
    )
    .await?;
    Ok("the hook passed its check call")
}

/// Fails if the program cannot be started. Returns whether it accepts the check call.
fn inspect_program(argv: &[String]) -> io::Result<bool> {
    // The program's output goes to such a file.
    tempfile::tempfile()?;
    let program = argv.first().map_or("", String::as_str);
    let start = read_header(&find_executable(program)?);
    if !start.is_empty() && !start.starts_with("#!") && !start.contains('\0') {
        return Err(io::Error::other(format!(
            "{program} is a script without a #! line"
        )));
    }
    let header = read_header(&find_started_file(argv.iter().map(String::as_str))?);
    if let Some(line) = header
        .strip_prefix("#!")
        .and_then(|rest| rest.split('\n').next())
    {
        // Linux passes everything after the interpreter as one argument.
        let blank = [' ', '\t'];
        let words = line.trim_matches(blank).splitn(2, blank);
        find_started_file(words.map(str::trim_start))?;
    }
    Ok(header
        .lines()
        .any(|line| line.split_whitespace().eq(["#", OPT_IN_MARKER])))
}

/// Returns the program of a command line, or the file that it starts if it is a launcher.
fn find_started_file<'a>(mut words: impl Iterator<Item = &'a str>) -> io::Result<PathBuf> {
    let program = find_executable(words.next().unwrap_or_default())?;
    let is_launcher = LAUNCHERS.iter().any(|name| program.ends_with(name));
    // An option or another search path changes the meaning of the later words.
    let is_special = |word: &str| word.starts_with(['-', '+']) || word.starts_with("PATH=");
    let operand = words.find(|word| is_special(word) || !word.contains('='));
    match operand.filter(|word| is_launcher && !is_special(word)) {
        None => Ok(program),
        Some(script) if !program.ends_with("env") && Path::new(script).is_file() => {
            Ok(script.into())
        }
        Some(script) => find_executable(script),
    }
}

/// Returns the start of a file, or nothing if it is unreadable, which a compiled program may be.
fn read_header(path: &Path) -> String {
    let mut bytes = Vec::new();
    if path.is_file() {
        let _ = std::fs::File::open(path)
            .and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns whether the URL accepts the check call. If it does not, tests everything that precedes a
/// request, except a connection through a proxy.
async fn inspect_url(address: &str) -> io::Result<bool> {
    let url = Url::parse(address).map_err(io::Error::other)?;
    if url.fragment() == Some(OPT_IN_MARKER) {
        return Ok(true);
    }
    let (Some(host), Some(port), "http" | "https") =
        (url.host_str(), url.port_or_known_default(), url.scheme())
    else {
        return Err(io::Error::other(
            "the URL must begin with http:// or https://",
        ));
    };
    crate::http_client::build(address)
        .map_err(|error| io::Error::other(hooks::describe_http_error(error)))?;
    let proxies = [format!("{}_proxy", url.scheme()), "all_proxy".to_owned()];
    let is_set = |name: &str| std::env::var_os(name).is_some();
    if proxies
        .iter()
        .any(|name| is_set(name) || is_set(&name.to_uppercase()))
    {
        return Ok(false);
    }
    let host = host.trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, port)).await?;
    if url.scheme() == "https" {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let config = ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_that_opts_in_is_called() {
        let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/switch/pgbouncer");
        let inspect = |argv: &[&str]| {
            inspect_program(&Vec::from_iter(argv.iter().map(|arg| (*arg).to_owned()))).ok()
        };
        assert_eq!(inspect(&[shipped]), Some(true));
        assert_eq!(inspect(&["env", "A=b", shipped]), Some(true));
        assert_eq!(inspect(&["sh", "-c", shipped]), Some(false));
        assert_eq!(inspect(&["true", shipped]), Some(false));
        assert_eq!(inspect(&["/nonexistent"]), None);
        assert_eq!(inspect(&["sh", "/nonexistent"]), None);
    }
}
