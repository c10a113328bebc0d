//! `sterna restore`: runs a copy job whose source is a backup, optionally up to a point in time.

use common::code::{Code, Failure};
use common::engine::archive::{self, Until};

use super::backup::{checked_archive, checked_name};
use crate::cli::{Global, RestoreArgs};
use crate::commands::clone;
use crate::error::Result;
use crate::signals::Signals;

pub async fn run(mut args: RestoreArgs, global: &Global, signals: Signals) -> Result<u8> {
    checked_archive(args.clone.job.source.as_deref())?;
    // As in restic, "latest" selects the newest backup.
    let asked = args.backup.as_deref().filter(|name| *name != "latest");
    let until = until(&args)?;
    if asked.is_some() || until.is_some() {
        let Some(url) = &mut args.clone.job.source else {
            let what = "--backup, --to-time and --to-position require an archive URL and cannot be \
                 used with a job file";
            return Err(Failure::new(Code::Usage, what));
        };
        if let Some(name) = asked {
            checked_name(name)?;
            *url = of_backup(url, name);
        }
        if let Some(until) = until {
            *url = until.add_to(url);
        }
    }
    Box::pin(clone::run(args.clone, None, global, signals)).await
}

/// Returns the time or position to restore to, or `None` to restore the whole backup.
fn until(args: &RestoreArgs) -> Result<Option<Until>> {
    match (&args.to_time, &args.to_position) {
        (Some(text), _) => {
            let time = archive::time(text, &zone());
            let time =
                time.map_err(|why| Failure::new(Code::Usage, format!("--to-time: {why}")))?;
            Ok(Some(Until::Time(time)))
        }
        (None, Some(position)) => Ok(Some(Until::Position(position.clone()))),
        (None, None) => Ok(None),
    }
}

/// Returns the name of the local time zone, or an empty string if it cannot be determined.
fn zone() -> String {
    if let Ok(zone) = std::env::var("TZ") {
        let zone = zone.trim_start_matches(':');
        return if zone.is_empty() { "UTC" } else { zone }.to_owned();
    }
    match std::fs::canonicalize("/etc/localtime") {
        Ok(rules) => {
            let rules = rules.display().to_string();
            let zone = rules.split_once("/zoneinfo/").map(|(_, zone)| zone);
            zone.unwrap_or_default().to_owned()
        }
        Err(_) => "UTC".to_owned(),
    }
}

/// Returns the URL of the backup `name` within the archive at `url`.
fn of_backup(url: &str, name: &str) -> String {
    let (place, options) = url.split_at(url.find('?').unwrap_or(url.len()));
    format!("{}/{name}{options}", place.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_a_folder_of_its_archive() {
        assert_eq!(of_backup("file:///srv/a/", "x"), "file:///srv/a/x");
        assert_eq!(of_backup("s3://b/a?region=r", "x"), "s3://b/a/x?region=r");
    }
}
