//! `sterna cutover` and `sterna reverse`: switch applications to the other side of a CDC job.
//!
//! The cluster performs the steps. This module requests the cutover, polls its progress and prints
//! the result.

use std::time::Duration;

use common::check::{Check, Grade};
use common::code::{Code, Failure};
use common::cutover::Side;
use common::state::{Step, refusal};
use common::status::{CutoverStatus, JobStatus};
use tokio::time::sleep;

use crate::cli::{CutoverAction, CutoverArgs, Global, How, Output};
use crate::client::Client;
use crate::error::Result;
use crate::run::consent;
use crate::signals::Signals;
use crate::{following, output};

const POLL: Duration = Duration::from_millis(100);

pub async fn run(
    args: CutoverArgs,
    client: &Client,
    global: &Global,
    signals: Signals,
) -> Result<u8> {
    let job = &args.job.job;
    match args.action {
        None => lead(job, Side::Target, &args.how, client, global, signals).await,
        Some(CutoverAction::Status) => {
            let status = client.job(job).await.map_err(|error| unknown(job, error))?;
            show(&status, global)
        }
        Some(CutoverAction::Stopped) => {
            client.cut_over(job, "stopped", "").await?;
            let next = format!("next: sterna cutover status -j {job}");
            output::note(global.quiet, &next);
            Ok(0)
        }
        Some(CutoverAction::Abort) => {
            client.cut_over(job, "abort", "").await?;
            let mut told = global.quiet;
            let telling = |cutover: &CutoverStatus| {
                if let Some(failure) = &cutover.tried_again {
                    let line = format!(
                        "retrying: {failure}\nif that server is permanently lost, run the \
                         same command again after ten minutes to finish the abort without it"
                    );
                    output::note(told, &line);
                    told = true;
                }
            };
            let status = until_over(job, client, telling).await?;
            show(&status, global)
        }
    }
}

/// Starts a cutover, or its dry run, that makes `to` the active side. Waits for the result if
/// `--wait` is set.
pub async fn lead(
    job: &str,
    to: Side,
    how: &How,
    client: &Client,
    global: &Global,
    mut signals: Signals,
) -> Result<u8> {
    if how.dry_run {
        return look(job, to, client, global).await;
    }
    if !how.yes {
        let question = format!(
            "This blocks writes on the {} and switches applications to the {to}. Continue? \
             Type yes:",
            to.other()
        );
        consent::agreed(&question).await?;
    }
    if let Err(failure) = client.cut_over(job, "begin", &to.to_string()).await {
        return Err(with_the_rest(failure, job, to, client).await);
    }
    if !how.wait {
        let next = format!("next: sterna cutover status -j {job}");
        output::note(global.quiet, &next);
        return Ok(0);
    }
    let quiet = global.quiet || global.output == Output::Json;
    let status = tokio::select! {
        status = until_over(job, client, telling(quiet)) => status?,
        stop = signals.stop() => {
            output::note(global.quiet, &format!("the cutover continues in the background; see: sterna cutover status -j {job}"));
            return Ok(stop.exit());
        }
    };
    let failure = status
        .cutover
        .as_ref()
        .and_then(|cutover| cutover.failure.clone());
    if let Some(failure) = failure {
        return Err(with_the_rest(failure, job, to, client).await);
    }
    if status.authority.is_some_and(|side| side != to) {
        let what = format!("applications were switched back to the {} in the meantime", to.other());
        return Err(Failure::new(Code::CutoverAborted, what));
    }
    show(&status, global)
}

/// Extends a cutover refusal with all other blocking problems, which it finds with a dry run.
async fn with_the_rest(first: Failure, job: &str, to: Side, client: &Client) -> Failure {
    if first.code != Code::CutoverRefused {
        return first;
    }
    let status = looked(job, to, client).await.ok();
    match status.and_then(|status| status.cutover) {
        Some(cutover) if is_in_the_way(&cutover) => refusal(&cutover.checks),
        _ => first,
    }
}

async fn looked(job: &str, to: Side, client: &Client) -> Result<JobStatus> {
    client.cut_over(job, "look", &to.to_string()).await?;
    until_over(job, client, |_| {}).await
}

fn is_in_the_way(cutover: &CutoverStatus) -> bool {
    let mut checks = cutover.checks.iter();
    checks.any(|check| check.grade == Grade::Failed)
}

/// Returns a callback that prints each finished step, new warning, manual action and retry once.
fn telling(quiet: bool) -> impl FnMut(&CutoverStatus) {
    let (mut told, mut warned, mut again, mut by_hand) = (0, Vec::new(), None, None);
    move |cutover: &CutoverStatus| {
        if cutover.by_hand != by_hand {
            by_hand.clone_from(&cutover.by_hand);
            let line = { by_hand.iter() }.map(|what| format!("manual step {what}"));
            line.for_each(|line| output::note(quiet, &line));
        }
        let warnings = warnings(cutover);
        for line in warnings.iter().filter(|line| !warned.contains(*line)) {
            output::note(quiet, line);
        }
        warned = warnings;
        for step in cutover.took.iter().skip(told) {
            let line = format!("{:34} {}", step.step.title(), following::seconds(step.ms));
            output::note(quiet, &line);
        }
        told = cutover.took.len();
        if let Some(failure) = &cutover.tried_again {
            let kind = Some((cutover.step, failure.code, failure.fixes.len()));
            if again != kind {
                output::note(quiet, &tried_again(failure).join("\n"));
                again = kind;
            }
        }
    }
}

/// Formats the error and remedies of a step that is being retried.
fn tried_again(failure: &Failure) -> Vec<String> {
    let fixes = failure.fixes.iter().map(|fix| format!("            {fix}"));
    let why = format!("retrying    {failure}");
    [why].into_iter().chain(fixes).collect()
}

fn show(status: &JobStatus, global: &Global) -> Result<u8> {
    match global.output {
        Output::Json => output::json(status)?,
        Output::Table => output::line(&text(status))?,
    }
    Ok(0)
}

/// Formats the checks that produced a warning but do not block the cutover.
fn warnings(cutover: &CutoverStatus) -> Vec<String> {
    let checks = cutover.checks.iter();
    let warnings = checks.filter(|check| check.grade == Grade::Warning);
    let line = |check: &Check| format!("warning: {} {}: {}", check.name, check.found, check.means);
    warnings.map(line).collect()
}

/// Runs the cutover checks on both sides and prints the results. Returns exit status 13 if a check
/// blocks the cutover.
async fn look(job: &str, to: Side, client: &Client, global: &Global) -> Result<u8> {
    let status = looked(job, to, client).await?;
    let Some(cutover) = &status.cutover else {
        return Err(Failure::new(Code::Internal, "the cutover dry run returned no result"));
    };
    if let Some(failure) = &cutover.failure {
        return Err(failure.clone());
    }
    match global.output {
        Output::Json => output::json(&status)?,
        Output::Table => output::line(&findings(&status, cutover))?,
    }
    Ok(if is_in_the_way(cutover) {
        Code::CutoverRefused.exit()
    } else {
        0
    })
}

fn findings(status: &JobStatus, cutover: &CutoverStatus) -> String {
    let mut lines = Vec::new();
    for check in &cutover.checks {
        let word = match check.grade {
            Grade::Passed => " ok ",
            Grade::Warning => "WARN",
            Grade::Failed => "FAIL",
        };
        let means = match check.means.as_str() {
            "" => String::new(),
            means => format!(": {means}"),
        };
        let end = check.end.word();
        lines.push(format!(
            "{word}  {end:6}  {}  {}{means}",
            check.name, check.found
        ));
        lines.extend(
            check
                .fixes
                .iter()
                .map(|fix| format!("                {fix}")),
        );
    }
    lines.push(match cutover.estimated_stop_ms {
        Some(ms) => format!(
            "estimated write downtime: {}",
            following::seconds(ms)
        ),
        None => "cannot estimate the write downtime: replication is not running".to_owned(),
    });
    let command = match cutover.to {
        Side::Target => "cutover",
        Side::Source => "reverse",
    };
    lines.push(if is_in_the_way(cutover) {
        format!(
            "the {} remains the active side: fix the checks marked FAIL before switching",
            cutover.authority
        )
    } else {
        format!("next: sterna {command} -j {} --wait", status.job)
    });
    lines.join("\n")
}

/// Polls until the cutover attempt has finished or has been rolled back.
async fn until_over(
    job: &str,
    client: &Client,
    mut tell: impl FnMut(&CutoverStatus),
) -> Result<JobStatus> {
    loop {
        let status = client.job(job).await.map_err(|error| unknown(job, error))?;
        match &status.cutover {
            Some(cutover) => {
                tell(cutover);
                if cutover.step.is_over() {
                    return Ok(status);
                }
            }
            None => return Ok(status),
        }
        sleep(POLL).await;
    }
}

/// Converts an error about an unreachable or leaderless cluster into one stating that the active
/// side is unknown.
fn unknown(job: &str, failure: Failure) -> Failure {
    if !matches!(failure.code, Code::NoLeader | Code::NoCoordinator) {
        return failure;
    }
    let mut unknown = Failure::new(Code::AuthorityUnknown, failure.what);
    unknown
        .fixes
        .push(format!("sterna cutover status -j {job}"));
    unknown
}

/// Returns status lines for the active side, the latest cutover attempt and reverse replication.
pub fn lines(status: &JobStatus) -> Vec<String> {
    let (Some(authority), Some(cutover)) = (status.authority, &status.cutover) else {
        return Vec::new();
    };
    let mut lines = vec![format!("active side {authority}: applications write there")];
    // A finished dry run has already printed its results, so show the last real attempt.
    let cutover = match &cutover.last {
        Some(last) if cutover.step.is_over() => &**last,
        _ => cutover,
    };
    let step = match cutover.step {
        Step::Done if cutover.dry_run => "dry run, nothing was changed",
        step => step.title(),
    };
    let mut line = format!(
        "cutover     attempt {} to the {}: {step}",
        cutover.round, cutover.to
    );
    if let Some(ms) = cutover.stopped_ms {
        line.push_str(&format!(", write downtime {}", following::seconds(ms)));
    }
    lines.push(line);
    if let Some(what) = &cutover.by_hand {
        lines.push(format!("manual step {what}"));
    }
    if let Some(failure) = &cutover.tried_again {
        lines.extend(tried_again(failure));
    }
    if let Some(failure) = &cutover.failure {
        lines.push(format!("aborted     {failure}"));
    }
    match &cutover.reverse {
        Some(reverse) => match reverse.closed_since_ms {
            Some(since) => {
                let why =
                    { reverse.failure.as_ref() }.map_or(String::new(), |why| format!(": {why}"));
                let since = output::moment(since.0);
                lines.push(format!("failback    unavailable: reverse replication stopped at {since}{why}"));
            }
            None => {
                let lag = reverse.lag_ms.map_or("lag unknown".to_owned(), |ms| {
                    format!("lag {}", following::seconds(ms))
                });
                lines.push(format!(
                    "failback    available: replicating to the {}, {lag}",
                    reverse.feeds
                ));
            }
        },
        None if status.phase == common::state::Phase::CutOver => {
            let line = format!(
                "failback    unavailable: changes are not replicated to the {}",
                authority.other()
            );
            lines.push(line);
        }
        None => {}
    }
    lines
}

fn text(status: &JobStatus) -> String {
    let mut lines = lines(status);
    if lines.is_empty() {
        lines.push("active side source: no cutover has been requested".to_owned());
    }
    let job = &status.job;
    if status.phase == common::state::Phase::CutOver {
        let back = match status.authority {
            Some(Side::Target) => "reverse",
            _ => "cutover",
        };
        let way_back = { status.cutover.as_ref() }.and_then(|cutover| cutover.reverse.as_ref());
        let next = match way_back {
            Some(way) if way.closed_since_ms.is_none() => format!("sterna {back} -j {job}   or   "),
            Some(way) if way.failure.as_ref().is_some_and(Failure::names_a_value) => String::new(),
            Some(_) => format!("fix the error, then sterna resume -j {job}   or   "),
            None => String::new(),
        };
        lines.push(format!("next: {next}sterna complete -j {job}"));
    }
    lines.join("\n")
}
