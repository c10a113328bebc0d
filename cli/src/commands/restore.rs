//! `sterna restore`: runs a copy job whose source is a backup, optionally up to a point in time.

use common::base::error_code::{Code, Failure};
use common::engine::archive::RecoveryTarget;

use super::backup_selection::{
    backup_url, parse_time_option, require_archive_url, validate_backup_name,
};
use super::clone_and_follow;
use crate::cli::{GlobalArgs, RestoreArgs};
use crate::output::error::Result;
use crate::signals::Signals;

pub async fn run(mut args: RestoreArgs, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    require_archive_url(args.clone.job.source.as_deref())?;
    // As in restic, "latest" selects the newest backup.
    let requested = args.backup.as_deref().filter(|name| *name != "latest");
    let until = restore_point(&args)?;
    if requested.is_some() || until.is_some() {
        let Some(url) = &mut args.clone.job.source else {
            let what = "--backup, --to-time and --to-position require an archive URL and cannot be \
                 used with a job file";
            return Err(Failure::new(Code::Usage, what));
        };
        if let Some(name) = requested {
            validate_backup_name(name)?;
            *url = backup_url(url, name);
        }
        if let Some(until) = until {
            *url = until.add_to(url);
        }
    }
    Box::pin(clone_and_follow::run(args.clone, None, global, signals)).await
}

/// Returns the time or position to restore to, or `None` to restore the whole backup.
fn restore_point(args: &RestoreArgs) -> Result<Option<RecoveryTarget>> {
    match (&args.to_time, &args.to_position) {
        (Some(text), _) => Ok(Some(RecoveryTarget::Time(parse_time_option(
            "--to-time",
            text,
        )?))),
        (None, Some(position)) => Ok(Some(RecoveryTarget::Position(position.clone()))),
        (None, None) => Ok(None),
    }
}
