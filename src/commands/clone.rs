//! `sterna clone` and `sterna follow`: run one migration on an embedded cluster in this process,
//! and print its report.

use common::archive::is_archive;
use common::change::FollowMode;
use common::code::{Code, Failure};
use common::job::{JobSpec, TargetMode, VerifyMode};
use common::remedy::RunMode;
use common::status::{JobStatus, TableStatus};
use worker::secret::Secrets;

use super::backup::made_by;
use super::backup::since::{self, Told};
use crate::cli::{CloneArgs, Global, Output};
use crate::error::Result;
use crate::run::{self, Ask, End};
use crate::signals::Signals;
use crate::{following, job, output, report};

pub async fn run(
    args: CloneArgs,
    from: Option<&str>,
    global: &Global,
    signals: Signals,
) -> Result<u8> {
    let asked = job::asked_from(&args.job, from)?;
    copy(args, asked, global, signals).await
}

/// Runs or cancels a job that was already built from the arguments, and prints the result.
pub async fn copy(
    args: CloneArgs,
    (spec, secrets): (JobSpec, Secrets),
    global: &Global,
    signals: Signals,
) -> Result<u8> {
    if args.complete && spec.follow != FollowMode::Live {
        let what = "--complete applies only to a CDC job: add --follow";
        return Err(Failure::new(Code::Usage, what));
    }
    let ask = Ask {
        spec: &spec,
        secrets: secrets.clone(),
        workers: args.job.workers,
        slots: args.job.slots,
        state_dir: args.state_dir.as_deref(),
        progress: args.progress,
        complete: args.complete,
        yes: args.yes,
        reload: &args.reload,
    };
    if args.cancel {
        let ended = run::give_up(ask, global, signals).await?;
        output::line(if ended {
            "cancelled: committed rows remain on the target, and the job's resources on the \
             source were released"
        } else {
            "there is no job to cancel for this source and target"
        })?;
        return Ok(0);
    }
    match run::run(ask, global, signals).await? {
        End::Stopped(stop, held) => {
            let kept = "committed rows are kept";
            Ok(run::stopped(stop, kept, held, global))
        }
        End::Done(ended) => {
            let made = if is_archive(&spec.target.url) {
                made_by(&spec.target, &secrets, &ended.status.uid).await
            } else {
                None
            };
            let since = match &made {
                Some(made) => since::told(&spec, &secrets, made).await,
                None => None,
            };
            let exit = finished(&ended.status, &spec, (made.as_deref(), since), global)?;
            ended.told();
            Ok(exit)
        }
    }
}

/// Prints the final report and returns the exit status. For a copy into an archive, the tuple holds
/// the backup's name and, if it is incremental, its summary.
fn finished(
    status: &JobStatus,
    spec: &JobSpec,
    (made, since): (Option<&str>, Option<Told>),
    global: &Global,
) -> Result<u8> {
    run::completed(status).map_err(|mut failure| {
        failure.set_remedies(failure.remedies(), RunMode::Embedded);
        if let Some(kept) = following::kept(status, spec) {
            if failure.fixes.is_empty() {
                failure.set_remedies(vec![failure.code.remedy()], RunMode::Embedded);
            }
            failure.fixes.push(kept);
        }
        failure
    })?;
    // Never exit with 0 if the requested verification is missing. The exception is a table that is
    // still being written to on the source, which the report mentions.
    let unproven = |table: &&TableStatus| !table.verified && !table.written_since && !table.gone;
    let tables = status.tables.iter().filter(unproven);
    if spec.verify == VerifyMode::Full && tables.clone().next().is_some() {
        let names: Vec<&str> = tables.map(|table| table.name.as_str()).collect();
        let names = names.join(", ");
        if spec.target_mode != TargetMode::Append {
            return Err(Failure::new(Code::NotVerified, names));
        }
        return Err(report::unverified_append(status));
    }
    match global.output {
        Output::Json => {
            let mut report = report::json(status, spec.verify);
            if let Some(backup) = made {
                report["report"]["backup"] = backup.into();
            }
            if let Some(since) = since {
                report["report"]["changes"] = since.json;
            }
            output::json(&report)?;
        }
        Output::Table => {
            let backup = made.map(|backup| format!("\nbackup    {backup}"));
            let report = match since {
                Some(since) => since.text,
                None => report::text(status, spec.verify),
            };
            output::line(&format!("{report}{}", backup.unwrap_or_default()))?;
        }
    }
    Ok(status.exit_code)
}
