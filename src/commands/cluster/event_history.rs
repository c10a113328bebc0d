//! `sterna events`: prints the cluster's event history. The events of one partition show the steps
//! of its two-phase commit.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use proto::v1::EventsRequest;
use serde_json::Value;

use crate::cli::{EventsArgs, GlobalArgs, OutputFormat};
use crate::cluster_client::{ClusterClient, OperatorStub, rpc_failure};
use crate::output::error::Result;
use crate::output::{self, json_cell};
use crate::signals::Signals;

pub async fn run(
    args: EventsArgs,
    client: &ClusterClient,
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<u8> {
    tokio::select! {
        result = print_events(args, client, global) => result.map(|()| 0),
        stop = signals.wait_for_stop() => Ok(stop.exit_code()),
    }
}

async fn print_events(args: EventsArgs, client: &ClusterClient, global: &GlobalArgs) -> Result<()> {
    let mut request = EventsRequest {
        after: args.after,
        job: args.job.unwrap_or_default(),
        follow: args.follow,
    };
    loop {
        let end = print_stream(&mut request, args.audit, client, global).await;
        match end {
            Ok(()) if !args.follow => return Ok(()),
            Ok(()) => {}
            // All coordinators have the same events, so reconnect and continue after the last one
            // printed.
            Err(failure) if failure.code == Code::NoCoordinator && args.follow => {}
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

async fn print_stream(
    request: &mut EventsRequest,
    is_audit: bool,
    client: &ClusterClient,
    global: &GlobalArgs,
) -> Result<()> {
    let mut events = if is_audit {
        client
            .call_operator(async |mut stub: OperatorStub| {
                stub.list_audit_records(request.clone()).await
            })
            .await?
    } else {
        client.events(request.clone()).await?
    };
    loop {
        let message = events.message().await;
        let Some(reply) = message.map_err(|status| rpc_failure("events", &status))? else {
            return Ok(());
        };
        let event: Value = serde_json::from_slice(&reply.json).map_err(|error| {
            Failure::new(Code::Internal, format!("cannot decode an event: {error}"))
        })?;
        if let Some(seq) = event["seq"].as_u64() {
            request.after = request.after.max(seq);
        }
        match global.output {
            // Print one object per line, for tools such as jq.
            OutputFormat::Json => output::print_raw(&event.to_string())?,
            OutputFormat::Table => output::print_line(&format_event(&event))?,
        }
    }
}

/// Formats an event as one line: time, job, work unit, event name, and the remaining fields as
/// `key=value`.
fn format_event(event: &Value) -> String {
    let at = event["at_ms"].as_u64().or_else(|| event["at"].as_u64());
    let unit = ["partition", "task", "unit", "worker"];
    let unit = unit.iter().find(|key| !event[**key].is_null()).copied();
    let mut text = format!(
        "{}  {:<12} {:<6} {:<16}",
        output::format_timestamp(at.unwrap_or_default()),
        json_cell(event, "job"),
        unit.map_or("-".to_owned(), |key| format_field(event, key)),
        json_cell(event, "event"),
    );
    let known = [
        "seq",
        "at",
        "at_ms",
        "job",
        "job_id",
        "event",
        "api_version",
        "worker_name",
    ];
    let first = ["epoch", "by", "worker", "rows", "digest"];
    let rest = { event.as_object().into_iter().flatten() }.map(|(key, _)| key.as_str());
    let rest = rest.filter(|key| !first.contains(key) && !known.contains(key));
    for key in first.into_iter().chain(rest) {
        let value = &event[key];
        if unit != Some(key) && !value.is_null() {
            text.push_str(&format!(" {key}={}", format_field(event, key)));
        }
    }
    text.trim_end().to_owned()
}

/// Formats one field of an event. Numeric IDs get a prefix (`p`, `t` or `w`), and workers are shown
/// by name if it is known.
fn format_field(event: &Value, key: &str) -> String {
    let value = &event[key];
    let letter = match (key, value.is_number()) {
        ("worker", true) if event["worker_name"].is_string() => {
            return format_value(&event["worker_name"]);
        }
        ("partition", true) => "p",
        ("task", true) => "t",
        ("worker", true) => "w",
        _ => "",
    };
    format!("{letter}{}", format_value(value))
}

fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Object(failure) if failure.contains_key("what") => {
            format!(
                "[{}] {}",
                format_value(&failure["code"]),
                format_value(&failure["what"])
            )
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_formatted_as_one_line() {
        let event = serde_json::json!({
            "seq": 7, "at_ms": 1_000, "job": "shop", "event": "prepared",
            "partition": 3, "epoch": 2, "rows": 10, "digest": "10:ab", "worker": 1,
            "worker_name": "blue",
        });
        assert_eq!(
            format_event(&event),
            "1970-01-01T00:00:01.000Z  shop         p3     prepared         epoch=2 worker=blue \
             rows=10 digest=10:ab"
        );
    }
}
