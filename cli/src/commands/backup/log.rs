//! `sterna backup log`: lists the source transactions and schema changes in an archive, to find the point
//! to restore to.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::{ArchiveTimestamp, SchemaChange, SchemaChangeEffect};
use common::base::failure_json::API_VERSION;
use common::base::id::Millis;
use common::cdc::LogOrder;
use common::spec::job::{Endpoint, JobSpec};
use connector_archive::StoreFolder;
use connector_archive::backup::backup_catalog::{self, ChainLink};
use connector_archive::restore::transaction_log::{self, TableEffect};
use connector_archive::store::schema_file::BackupSchema;
use connector_base::Role;
use serde::Serialize;

use super::open_archive;
use crate::cli::{BackupLogArgs, GlobalArgs, OutputFormat};
use crate::commands::backup_selection::parse_time_option;
use crate::output;
use crate::output::error::Result;

/// The period that is listed without `--from`.
const DEFAULT_PERIOD_MS: u64 = 86_400_000;

/// The effect of one transaction or schema change on one table.
#[derive(Serialize)]
struct LogEntry {
    time: ArchiveTimestamp,
    #[serde(skip)]
    order: LogOrder,
    position: String,
    table: String,
    #[serde(flatten)]
    change: Change,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Change {
    Rows(TableEffect),
    Schema {
        effect: SchemaChangeEffect,
        statement: String,
        is_time_exact: bool,
    },
}

struct LogFilter {
    from: ArchiveTimestamp,
    to: ArchiveTimestamp,
    /// A job that selects the tables to list.
    tables: JobSpec,
    rows_min: u64,
}

impl LogFilter {
    fn has_table(&self, name: &str) -> bool {
        !self.tables.select(&[name]).0.is_empty()
    }
}

pub async fn run(args: BackupLogArgs, global: &GlobalArgs) -> Result<u8> {
    let from = args
        .from
        .as_deref()
        .map(|text| parse_time_option("--from", text))
        .transpose()?;
    let to = args
        .to
        .as_deref()
        .map(|text| parse_time_option("--to", text))
        .transpose()?;
    let archive = open_archive(&args.archive)?;
    let entries = read_entries(&archive, &args, from, to)
        .await
        .map_err(|error| error.failure)?;
    if global.output == OutputFormat::Json {
        output::print_json(&serde_json::json!({
            "api_version": API_VERSION, "archive": archive.url(), "entries": entries,
        }))?;
    } else if entries.is_empty() {
        output::print_note(
            global.quiet,
            "no incremental backup has matching changes in this period",
        );
    } else {
        let row = |entry: LogEntry| {
            vec![
                entry.time.to_string(),
                entry.position,
                entry.table,
                describe(&entry.change),
            ]
        };
        let rows = entries.into_iter().map(row).collect();
        output::print_line(&output::render_table(
            &["TIME", "POSITION", "TABLE", "CHANGE"],
            rows,
        ))?;
    }
    Ok(0)
}

async fn read_entries(
    archive: &StoreFolder,
    args: &BackupLogArgs,
    from: Option<ArchiveTimestamp>,
    to: Option<ArchiveTimestamp>,
) -> connector_base::Result<Vec<LogEntry>> {
    archive.reach(Role::Source).await?;
    let found = backup_catalog::list_backups(archive).await?;
    let complete = backup_catalog::complete_backups(&found);
    let end = to
        .or(complete.values().map(|backup| backup.until).max())
        .unwrap_or_default();
    let mut filter = LogFilter {
        from: from.unwrap_or(ArchiveTimestamp(Millis(
            end.0.0.saturating_sub(DEFAULT_PERIOD_MS),
        ))),
        to: to.unwrap_or(ArchiveTimestamp(Millis(u64::MAX))),
        tables: JobSpec::new("", Endpoint::new(""), Endpoint::new("")),
        rows_min: args.min_rows,
    };
    filter.tables.include.clone_from(&args.tables);
    let (mut entries, mut listed) = (Vec::new(), BTreeSet::new());
    for (name, backup) in &complete {
        let Some(parent) = &backup.parent else {
            continue;
        };
        let starts_later = complete
            .get(parent.as_str())
            .is_some_and(|parent| parent.until > filter.to);
        if starts_later || backup.until.max(backup.ended) < filter.from {
            continue;
        }
        let link = ChainLink {
            folder: archive.within(name),
            name: (*name).to_owned(),
            manifest: backup_catalog::require_manifest(archive, name).await?,
        };
        let mut found = read_backup(&link, &filter).await?;
        // Consecutive chains overlap.
        let key = |entry: &LogEntry| (entry.time, entry.order, entry.table.clone());
        found.retain(|entry| {
            (filter.from..=filter.to).contains(&entry.time) && !listed.contains(&key(entry))
        });
        listed.extend(found.iter().map(key));
        entries.extend(found);
    }
    Ok(entries)
}

/// Returns the entries of one incremental backup, in log order.
async fn read_backup(
    link: &ChainLink,
    filter: &LogFilter,
) -> connector_base::Result<Vec<LogEntry>> {
    let schema = BackupSchema::read(&link.folder, &link.manifest).await?;
    let commits = transaction_log::read_transactions(link).await?;
    let mut entries = Vec::new();
    for table in &schema.tables {
        let name = table.schema.full_name();
        let effects = match filter.has_table(&name) {
            true => transaction_log::read_table_effects(link, &schema, table).await?,
            false => BTreeMap::new(),
        };
        for (no, effect) in effects {
            let is_large = effect.truncated || effect.written + effect.deleted >= filter.rows_min;
            entries.extend(commits.get(no).filter(|_| is_large).map(|commit| LogEntry {
                time: commit.committed_at,
                order: commit.order,
                position: commit.position.clone(),
                table: name.clone(),
                change: Change::Rows(effect),
            }));
        }
    }
    for change in &schema.changes {
        let tables = change.tables.iter().filter(|table| filter.has_table(table));
        entries.extend(tables.map(|table| schema_entry(change, table)));
    }
    entries.sort_by_key(|entry| entry.order);
    Ok(entries)
}

fn schema_entry(change: &SchemaChange, table: &str) -> LogEntry {
    LogEntry {
        time: change.at,
        order: change.position.order,
        position: change.position.shown().to_owned(),
        table: table.to_owned(),
        change: Change::Schema {
            effect: change.effect,
            statement: change.statement.clone(),
            is_time_exact: change.is_exact,
        },
    }
}

fn describe(change: &Change) -> String {
    match change {
        Change::Rows(effect) => {
            let counts = [
                (effect.deleted, "deleted"),
                (effect.written, "inserted or updated"),
            ];
            let counts = counts.into_iter().filter(|(rows, _)| *rows > 0);
            let counts =
                counts.map(|(rows, verb)| format!("{} {verb}", output::plural(rows, "row")));
            let truncated = effect.truncated.then(|| "TRUNCATE".to_owned());
            Vec::from_iter(truncated.into_iter().chain(counts)).join(", ")
        }
        Change::Schema {
            statement,
            is_time_exact,
            ..
        } => {
            let statement = Vec::from_iter(statement.split_whitespace()).join(" ");
            if *is_time_exact {
                statement
            } else {
                format!("before this time: {statement}")
            }
        }
    }
}
