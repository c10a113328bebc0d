//! `sterna backup list` and `sterna backup show`: print the backups in an archive and the contents
//! of one backup.

use common::status::API_VERSION;
use serde_json::{Value, json};
use worker::connector::Role;
use worker::connector::archive::shelf::{self, Remnant, Shelved, State, Summary};

use super::{choose, open};
use crate::cli::{ArchiveArgs, BackupArgs, Global, Output};
use crate::error::Result;
use crate::output;

pub async fn list(args: ArchiveArgs, global: &Global) -> Result<u8> {
    let archive = open(&args.archive)?;
    let found = async {
        archive.reach(Role::Source).await?;
        shelf::backups(&archive).await
    };
    let found = found.await.map_err(|error| error.failure)?;
    if global.output == Output::Json {
        let backups: Vec<Value> = found.iter().map(line).collect();
        output::json(&json!({
            "api_version": API_VERSION, "archive": archive.url(), "backups": backups,
        }))?;
        return Ok(0);
    }
    if found.is_empty() {
        output::note(global.quiet, &format!("archive {} contains no backups", archive.url()));
        return Ok(0);
    }
    let mut headers = vec![
        "BACKUP", "STATE", "SOURCE", "#TABLES", "#ROWS", "#SIZE", "POSITION",
    ];
    let mut rows: Vec<Vec<String>> = found.iter().map(row).collect();
    if found.iter().any(|found| parent(found).is_some()) {
        headers.push("GOES ON FROM");
        for (row, found) in rows.iter_mut().zip(&found) {
            row.push(parent(found).unwrap_or("-").to_owned());
        }
    }
    let is_partial =
        |found: &Shelved| matches!(&found.state, State::Whole(one) if one.source.is_partial());
    if found.iter().any(is_partial) {
        headers.push("PARTIAL");
        for (row, found) in rows.iter_mut().zip(&found) {
            row.push(if is_partial(found) { "yes" } else { "-" }.to_owned());
        }
    }
    output::line(&output::table(&headers, rows))?;
    Ok(0)
}

fn parent(found: &Shelved) -> Option<&str> {
    match &found.state {
        State::Whole(summary) => summary.parent.as_deref(),
        State::Unfinished(rest) => rest.parent.as_deref(),
        _ => None,
    }
}

fn row(found: &Shelved) -> Vec<String> {
    let dash = || "-".to_owned();
    let remnant = |state: &str, remnant: &Remnant| {
        let size = output::bytes(remnant.bytes);
        vec![state.to_owned(), dash(), dash(), dash(), size, dash()]
    };
    let mut cells = match &found.state {
        State::Whole(summary) => vec![
            state(&found.state).to_owned(),
            source(summary),
            summary.tables.to_string(),
            output::count(summary.rows),
            output::bytes(summary.bytes),
            summary
                .to
                .as_ref()
                .map_or_else(dash, |to| to.shown().to_owned()),
        ],
        State::Unfinished(rest) | State::GivenUp(_, rest) => remnant(state(&found.state), rest),
        State::Unreadable(_) => remnant(state(&found.state), &Remnant::default()),
    };
    cells.insert(0, found.name.clone());
    cells
}

/// Returns the name of a backup's state, as used in table and JSON output.
fn state(state: &State) -> &'static str {
    match state {
        State::Whole(summary) if summary.parent.is_some() => "incremental",
        State::Whole(_) => "full",
        State::Unfinished(_) => "unfinished",
        State::GivenUp(..) => "given-up",
        State::Unreadable(_) => "unreadable",
    }
}

fn source(summary: &Summary) -> String {
    let source = &summary.source;
    format!("{} {}", source.engine.title(), source.version)
}

fn line(found: &Shelved) -> Value {
    let mut line = match &found.state {
        State::Whole(summary) => json!({
            "parent": summary.parent, "began": summary.began, "ended": summary.ended,
            "engine": summary.source.engine, "version": summary.source.version,
            "position": summary.to.as_ref().map(|to| to.shown()),
            "scope": summary.source.scope,
            "tables": summary.tables, "rows": summary.rows, "bytes": summary.bytes,
        }),
        State::Unfinished(rest) | State::GivenUp(_, rest) => json!({
            "parent": rest.parent, "objects": rest.objects, "bytes": rest.bytes,
            "written": rest.written.map(common::archive::Moment),
        }),
        State::Unreadable(failure) => json!({"error": failure}),
    };
    line["backup"] = json!(found.name);
    line["state"] = json!(state(&found.state));
    line
}

pub async fn show(args: BackupArgs, global: &Global) -> Result<u8> {
    let archive = open(&args.archive)?;
    let (_, name, manifest) = choose(&archive, args.backup.as_deref()).await?;
    if global.output == Output::Json {
        output::json(&json!({
            "api_version": API_VERSION, "backup": name, "manifest": manifest,
        }))?;
        return Ok(0);
    }
    let rows = manifest.tables.iter().map(|table| {
        let bytes = table.objects.iter().map(|object| object.stored.bytes).sum();
        vec![
            table.name.clone(),
            output::count(table.rows),
            table.objects.len().to_string(),
            output::bytes(bytes),
        ]
    });
    let (counted, unit) = match manifest.parent {
        Some(_) => ("#CHANGES", "changes"),
        None => ("#ROWS", "rows"),
    };
    let headers = ["TABLE", counted, "#OBJECTS", "#SIZE"];
    let mut lines = vec![output::table(&headers, rows.collect()), String::new()];
    let summary = Summary::of(&manifest);
    lines.push(format!(
        "backup    {name}: {}, {} {unit}, {}",
        output::plural(summary.tables as u64, "table"),
        output::count(summary.rows),
        output::bytes(summary.bytes)
    ));
    lines.push(format!("source    {}", source(&summary)));
    if let Some(to) = &manifest.to {
        lines.push(format!("position  the source as of {to}"));
    }
    if manifest.parent.is_some() {
        let chain = shelf::chain(&archive, &name).await;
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
    output::line(&lines.join("\n"))?;
    Ok(0)
}
