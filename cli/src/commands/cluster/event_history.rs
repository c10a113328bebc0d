//! `sterna events`: prints the cluster's event history. The events of one partition show the steps
//! of its two-phase commit.

use std::time::Duration;

use common::base::error_code::{Code, Failure};
use control::status::{event_details, event_unit};
use proto::v1::EventsRequest;
use serde_json::Value;

use crate::cli::{EventsArgs, GlobalArgs, OutputFormat};
use crate::cluster_client::{AdminStub, ClusterClient, rpc_failure};
use crate::output::error::Result;
use crate::output::{self, json_cell};
use crate::signals::Signals;

/// Interval at which a followed stream is opened again. The client then learns the current
/// coordinators, and leaves one that has been removed.
const REOPEN_INTERVAL: Duration = Duration::from_secs(3);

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
            .call_raw(async |mut admin: AdminStub| admin.list_audit_records(request.clone()).await)
            .await?
    } else {
        client.events(request.clone()).await?
    };
    let reopen_at = tokio::time::Instant::now() + REOPEN_INTERVAL;
    loop {
        let message = tokio::select! {
            biased;
            message = events.message() => message,
            () = tokio::time::sleep_until(reopen_at), if request.follow => return Ok(()),
        };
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
    let text = format!(
        "{}  {:<12} {:<6} {:<16} {}",
        output::format_timestamp(at.unwrap_or_default()),
        json_cell(event, "job"),
        event_unit(event).unwrap_or("-".to_owned()),
        json_cell(event, "event"),
        event_details(event),
    );
    text.trim_end().to_owned()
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
