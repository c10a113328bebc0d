//! Command-line options of `sterna backup` and `sterna restore`.

use std::time::Duration;

use clap::{Args, Subcommand};
use common::archive::ABANDONED_TEXT;

use super::check_verify_repair_args::parse_percent;
use super::clone_follow_plan_args::CloneArgs;
use super::help_text::heading;
use super::parse_duration;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up a database to an archive
    Create(Box<BackupCreateArgs>),
    /// List the backups in an archive
    List(ArchiveArgs),
    /// Show a backup's tables and the source position at which it is consistent
    Show(BackupShowArgs),
    /// List the transactions and schema changes in incremental backups, by time and table
    Log(BackupLogArgs),
    /// Check backups for missing or corrupt files
    Check(BackupCheckArgs),
    /// Remove expired backups according to retention rules, and abandoned unfinished backups
    Prune(PruneArgs),
}

#[derive(Clone, Debug, Args)]
#[command(mut_args(hide_cdc_options))]
#[command(mut_arg("target", |arg| arg.value_name("ARCHIVE").help("URL of the archive")))]
#[command(
    after_help = "Equivalent to `sterna clone SOURCE ARCHIVE`, and accepts the same options.
Ctrl-C stops the backup cleanly; run the same command again to resume it.

Archive URLs:
  file:///PATH                                        local directory
  s3://BUCKET/FOLDER                                  Amazon S3; credentials come from the
                                                      environment, ~/.aws or the instance role
  s3://BUCKET/FOLDER?endpoint=https://HOST&region=R   S3-compatible storage
  gs://BUCKET/FOLDER, az://CONTAINER/FOLDER           Google Cloud Storage, Azure Blob Storage

Examples:
  sterna backup create mysql://me@db1/shop file:///backups/shop
  sterna backup create postgres://me@db1/shop s3://backups/shop -x '*_tmp'
  sterna backup create postgres://me@db1/shop s3://backups/shop --full-every 7d   # hourly"
)]
pub struct BackupCreateArgs {
    #[command(flatten)]
    pub clone: CloneArgs,
    /// Create an incremental backup of the changes since BACKUP, which is a name from
    /// `sterna backup list` or `latest`
    #[arg(long, value_name = "BACKUP")]
    pub since: Option<String>,
    /// Retain the source's change log after this backup, so that incremental backups (--since) can
    /// build on it
    #[arg(long, conflicts_with = "since")]
    pub keep_log: bool,
    /// Create an incremental backup, or a full backup with --keep-log if the last one is this old
    /// or cannot be continued
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with_all = ["since", "keep_log"])]
    pub full_every: Option<Duration>,
}

#[derive(Clone, Debug, Args)]
#[command(mut_args(hide_cdc_options))]
#[command(mut_arg("source", |arg| arg.value_name("ARCHIVE").help("URL of the archive, or of one backup in it")))]
// `mut_arg` moves an argument to the end, so move the target as well to keep it second.
#[command(mut_arg("target", |arg| arg))]
#[command(
    after_help = "Equivalent to `sterna clone ARCHIVE TARGET`, and accepts the same options.
The target can use a different engine than the backup's source. Without
--backup, restores the newest complete backup. An incremental backup is
restored together with the backups that it is based on.

Examples:
  sterna restore s3://backups/shop mysql://me@db2/shop
  sterna restore file:///backups/shop postgres://me@db2/shop -t orders
  sterna restore s3://backups/shop sqlite:shop.db --backup 2026-12-18T170000Z-7f3a9c01
  sterna restore s3://backups/shop mysql://me@db2/shop --to-time 2026-12-18T16:59:00Z"
)]
pub struct RestoreArgs {
    #[command(flatten)]
    pub clone: CloneArgs,
    /// Restore this backup, as named by `sterna backup list` [default: the newest complete backup]
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Restore to a point in time using incremental backups, such as 2026-12-18T17:00:00Z or
    /// '2026-12-18 18:00+01:00'; the offset is required
    #[arg(long, value_name = "TIME", conflicts_with = "to_position")]
    pub to_time: Option<String>,
    /// Restore up to a position in the source's change log, in the format that `sterna backup show`
    /// prints
    #[arg(long, value_name = "POSITION")]
    pub to_position: Option<String>,
}

/// Hides the CDC options from the help of backup commands, which reject them.
fn hide_cdc_options(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "follow" | "no_replay" | "drift" | "dropped" | "complete" | "reload" | "resync"
        | "auto_resync" | "dry_run" | "allow_mass_delete" | "no_save_rows" | "trust_source" => {
            arg.hide(true)
        }
        // An archive holds one database.
        "all_databases" | "databases" | "exclude_databases" => arg.hide(true),
        _ => arg,
    }
}

/// Arguments of a command that takes only an archive URL.
#[derive(Clone, Debug, Args)]
pub struct ArchiveArgs {
    /// URL of the archive
    pub archive: String,
}

#[derive(Clone, Debug, Args)]
pub struct BackupShowArgs {
    /// URL of the archive
    pub archive: String,
    /// Name of the backup, as shown by `sterna backup list` [default: the newest complete backup]
    pub backup: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Always checks the manifests and the sizes of all files, and reports what is
damaged and what can still be restored. Exits with status 0 if nothing is
damaged, 6 if the archive has no backup or none within --max-age, and 12 if a
backup is damaged.

Examples:
  sterna backup check s3://backups/shop --max-age 2h
  sterna backup check s3://backups/shop --read-data 10%   # a new sample in each run
  sterna backup check file:///backups/shop 2026-12-18T170000Z-7f3a9c01 --read-data 100%"
)]
pub struct BackupCheckArgs {
    /// URL of the archive
    pub archive: String,
    /// Check only this backup and those that it is based on [default: all backups]
    pub backup: Option<String>,
    /// Also read this percentage of the data and verify its checksums
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    pub read_data: Option<u32>,
    /// Fail if the latest point to which all tables can be restored is older than this
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub max_age: Option<Duration>,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Times are in UTC. To undo an entry, restore to an earlier time, or to the
position of the entry before it.

Examples:
  sterna backup log s3://backups/shop --min-rows 1000
  sterna backup log s3://backups/shop -t orders --from 2026-12-18T16:00:00Z"
)]
pub struct BackupLogArgs {
    /// URL of the archive
    pub archive: String,
    /// List only the tables that match PATTERN; can be repeated
    #[arg(short = 't', long = "table", value_name = "PATTERN")]
    pub tables: Vec<String>,
    /// Start of the period, in the format of `sterna restore --to-time` [default: 24 hours before
    /// its end]
    #[arg(long, value_name = "TIME")]
    pub from: Option<String>,
    /// End of the period [default: the end of the latest backup]
    #[arg(long, value_name = "TIME")]
    pub to: Option<String>,
    /// Omit changes of fewer rows, except TRUNCATE and schema changes
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub min_rows: u64,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each rule keeps the newest backup in each of the last N hours, days, weeks,
months or years that have a backup (in UTC). A backup is kept if any rule
keeps it or a kept backup is based on it. The backup with the latest changes
is always kept. Without a rule, only unfinished backups are removed.

Rules apply separately to each source and table selection, and damaged
backups do not count. Before removing a backup, the command checks the file
sizes of all backups, and the checksums of the next and the latest kept
backup.

An unfinished backup is kept while its job can resume: if the current user
started it, if it belongs to a job of the cluster given with -C, or if it
was written to within --unfinished-after.

Examples:
  sterna backup prune s3://backups/shop --dry-run --keep-daily 7 --keep-weekly 4
  sterna backup prune file:///backups/shop --keep-within 30d"
)]
pub struct PruneArgs {
    /// URL of the archive
    pub archive: String,
    /// Keep the newest N backups
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_last: u32,
    /// Keep one backup for each of the last N hours that have a backup
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_hourly: u32,
    /// Keep one backup for each of the last N days that have a backup
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_daily: u32,
    /// Keep one backup for each of the last N weeks that have a backup; weeks start on Monday
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_weekly: u32,
    /// Keep one backup for each of the last N months that have a backup
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_monthly: u32,
    /// Keep one backup for each of the last N years that have a backup
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_yearly: u32,
    /// Keep all backups taken within this time of the newest one, such as 90min, 30d or 6months
    #[arg(long, value_name = "DURATION", value_parser = parse_retention)]
    #[arg(help_heading = heading::RETENTION)]
    pub keep_within: Option<Duration>,
    /// Verify the checksums of every kept backup before removing any
    #[arg(long)]
    pub verify_all: bool,
    /// Show what would be removed without removing anything
    #[arg(short = 'n', long)]
    pub dry_run: bool,
    /// Remove an unfinished backup that has not been written to for this long
    #[arg(long, value_name = "DURATION", default_value = ABANDONED_TEXT, value_parser = parse_retention)]
    pub unfinished_after: Duration,
}

/// Parses a time after which backups are deleted. The unit `m` means minutes in other options, but
/// months in restic and borg.
fn parse_retention(text: &str) -> Result<Duration, String> {
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    if units.any(|unit| unit == "m") {
        return Err("the unit `m` is ambiguous: write `min` or `months`".to_owned());
    }
    parse_duration(text)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser;
    use common::archive::ABANDONED_MS;

    use crate::cli::{BackupCommand, Cli, Command};

    #[test]
    fn unfinished_after_defaults_to_the_abandoned_threshold() {
        let parsed = Cli::try_parse_from(["sterna", "backup", "prune", "file:a"]);
        match parsed.map(|cli| cli.command) {
            Ok(Command::Backup(BackupCommand::Prune(args))) => {
                assert_eq!(args.unfinished_after, Duration::from_millis(ABANDONED_MS));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn archive_is_the_source_of_restore_and_the_target_of_backup() {
        let parsed = |words: &str| Cli::try_parse_from(words.split(' ')).map(|cli| cli.command);
        let job = match parsed("sterna restore file:a sqlite:b --backup c") {
            Ok(Command::Restore(args)) => args.clone.job,
            other => panic!("{other:?}"),
        };
        let urls = |source: &Option<String>, target: &Option<String>| {
            (
                source.clone().unwrap_or_default(),
                target.clone().unwrap_or_default(),
            )
        };
        let both = ("file:a".to_owned(), "sqlite:b".to_owned());
        assert_eq!(urls(&job.source, &job.target), both);
        let job = match parsed("sterna backup create sqlite:b file:a") {
            Ok(Command::Backup(BackupCommand::Create(args))) => args.clone.job,
            other => panic!("{other:?}"),
        };
        assert_eq!(urls(&job.target, &job.source), both);
    }
}
