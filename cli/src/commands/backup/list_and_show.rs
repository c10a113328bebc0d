//! `sterna backup list` and `sterna backup show`: print the backups in an archive and the contents
//! of one backup.

use common::base::failure_json::API_VERSION;
use connector_archive::backup::backup_catalog::{
    self, BackupState, BackupSummary, IncompleteBackup, ListedBackup,
};
use connector_base::Role;
use serde_json::{Value, json};

use super::{open_archive, select_backup};
use crate::cli::{ArchiveArgs, BackupShowArgs, GlobalArgs, OutputFormat};
use crate::output;
use crate::output::error::Result;

pub async fn list(args: ArchiveArgs, global: &GlobalArgs) -> Result<u8> {
    let archive = open_archive(&args.archive)?;
    let found = async {
        archive.reach(Role::Source).await?;
        backup_catalog::list_backups(&archive).await
    };
    let found = found.await.map_err(|error| error.failure)?;
    if global.output == OutputFormat::Json {
        let backups: Vec<Value> = found.iter().map(backup_to_json).collect();
        output::print_json(&json!({
            "api_version": API_VERSION, "archive": archive.url(), "backups": backups,
        }))?;
        return Ok(0);
    }
    if found.is_empty() {
        output::print_note(
            global.quiet,
            &format!("archive {} contains no backups", archive.url()),
        );
        return Ok(0);
    }
    let mut headers = vec![
        "BACKUP", "STATE", "SOURCE", "#TABLES", "#ROWS", "#SIZE", "POSITION",
    ];
    let mut rows: Vec<Vec<String>> = found.iter().map(table_row).collect();
    if found.iter().any(|found| parent_name(found).is_some()) {
        headers.push("PARENT");
        for (row, found) in rows.iter_mut().zip(&found) {
            row.push(parent_name(found).unwrap_or("-").to_owned());
        }
    }
    let is_partial = |found: &ListedBackup| matches!(&found.state, BackupState::Whole(one) if one.source.is_partial());
    if found.iter().any(is_partial) {
        headers.push("PARTIAL");
        for (row, found) in rows.iter_mut().zip(&found) {
            row.push(if is_partial(found) { "yes" } else { "-" }.to_owned());
        }
    }
    output::print_line(&output::render_table(&headers, rows))?;
    Ok(0)
}

fn parent_name(found: &ListedBackup) -> Option<&str> {
    match &found.state {
        BackupState::Whole(summary) => summary.parent.as_deref(),
        BackupState::Unfinished(rest) => rest.parent.as_deref(),
        _ => None,
    }
}

fn table_row(found: &ListedBackup) -> Vec<String> {
    let dash = || "-".to_owned();
    let remnant = |state: &str, remnant: &IncompleteBackup| {
        let size = output::format_bytes(remnant.bytes);
        vec![state.to_owned(), dash(), dash(), dash(), size, dash()]
    };
    let mut cells = match &found.state {
        BackupState::Whole(summary) => vec![
            state_name(&found.state).to_owned(),
            describe_source(summary),
            summary.tables.to_string(),
            output::format_count(summary.rows),
            output::format_bytes(summary.bytes),
            summary
                .to
                .as_ref()
                .map_or_else(dash, |to| to.shown().to_owned()),
        ],
        BackupState::Unfinished(rest) | BackupState::GivenUp(_, rest) => {
            remnant(state_name(&found.state), rest)
        }
        BackupState::Unreadable(_) => {
            remnant(state_name(&found.state), &IncompleteBackup::default())
        }
    };
    cells.insert(0, found.name.clone());
    cells
}

/// Returns the name of a backup's state, as used in table and JSON output.
fn state_name(state: &BackupState) -> &'static str {
    match state {
        BackupState::Whole(summary) if summary.parent.is_some() => "incremental",
        BackupState::Whole(_) => "full",
        BackupState::Unfinished(_) => "unfinished",
        BackupState::GivenUp(..) => "given-up",
        BackupState::Unreadable(_) => "unreadable",
    }
}

fn describe_source(summary: &BackupSummary) -> String {
    let source = &summary.source;
    let product = source.engine.dialect().flavour(&source.version);
    format!("{product} {}", source.version)
}

fn backup_to_json(found: &ListedBackup) -> Value {
    let mut line = match &found.state {
        BackupState::Whole(summary) => json!({
            "parent": summary.parent, "began": summary.began, "ended": summary.ended,
            "engine": summary.source.engine, "version": summary.source.version,
            "position": summary.to.as_ref().map(|to| to.shown()),
            "scope": summary.source.scope,
            "tables": summary.tables, "rows": summary.rows, "bytes": summary.bytes,
        }),
        BackupState::Unfinished(rest) | BackupState::GivenUp(_, rest) => json!({
            "parent": rest.parent, "objects": rest.objects, "bytes": rest.bytes,
            "written": rest.written.map(common::archive::ArchiveTimestamp),
        }),
        BackupState::Unreadable(failure) => json!({"error": failure}),
    };
    line["backup"] = json!(found.name);
    line["state"] = json!(state_name(&found.state));
    line
}

pub async fn show(args: BackupShowArgs, global: &GlobalArgs) -> Result<u8> {
    let archive = open_archive(&args.archive)?;
    let (_, name, manifest) = select_backup(&archive, args.backup.as_deref()).await?;
    if global.output == OutputFormat::Json {
        output::print_json(&json!({
            "api_version": API_VERSION, "backup": name, "manifest": manifest,
        }))?;
        return Ok(0);
    }
    let rows = manifest.tables.iter().map(|table| {
        let bytes = table.objects.iter().map(|object| object.stored.bytes).sum();
        vec![
            table.name.clone(),
            output::format_count(table.rows),
            table.objects.len().to_string(),
            output::format_bytes(bytes),
        ]
    });
    let (counted, unit) = match manifest.parent {
        Some(_) => ("#CHANGES", "change"),
        None => ("#ROWS", "row"),
    };
    let headers = ["TABLE", counted, "#OBJECTS", "#SIZE"];
    let mut lines = vec![
        output::render_table(&headers, rows.collect()),
        String::new(),
    ];
    let summary = BackupSummary::of(&manifest);
    lines.push(format!(
        "backup    {name}: {}, {}, {}",
        output::plural(summary.tables as u64, "table"),
        output::plural(summary.rows, unit),
        output::format_bytes(summary.bytes)
    ));
    lines.push(format!("source    {}", describe_source(&summary)));
    if let Some(to) = &manifest.to {
        lines.push(format!("position  the source as of {to}"));
    }
    lines.extend(crate::commands::incremental_backup::describe_table_changes(
        &manifest,
    ));
    if manifest.parent.is_some() {
        let chain = backup_catalog::load_chain(&archive, &name).await;
        lines.push(match &chain {
            Ok(chain) => {
                let names = chain.iter().rev().skip(1).map(|link| link.name.as_str());
                let names: Vec<&str> = names.collect();
                format!("based on  {}", names.join(", which is based on "))
            }
            Err(error) => format!("BROKEN    {}", error.failure.what),
        });
    }
    lines.push(format!(
        "taken     {} to {}",
        manifest.began, manifest.ended
    ));
    lines.push(format!(
        "written   by sterna {}, format {}",
        manifest.sterna, manifest.format
    ));
    lines.extend(
        manifest
            .notes
            .iter()
            .map(|note| format!("note      {note}")),
    );
    output::print_line(&lines.join("\n"))?;
    Ok(0)
}
