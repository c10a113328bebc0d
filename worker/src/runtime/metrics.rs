//! The worker's Prometheus metrics, exposed as OpenMetrics text. Labels never contain row values,
//! passwords or addresses.

use std::sync::atomic::AtomicU64;

use common::protocol::messages::WorkUnitOutcome;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::tls::ClusterTls;

type Labels = Vec<(&'static str, &'static str)>;

/// The stage at which rows are counted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RowStage {
    Read,
    Written,
    /// Rows that were read but excluded by the job's filter.
    Filtered,
}

/// All metrics of one worker.
pub struct WorkerMetrics {
    registry: Registry,
    rows: Family<Labels, Counter>,
    bytes: Family<Labels, Counter>,
    units: Family<Labels, Counter>,
    running: Gauge,
    sessions: Counter,
    stale: Counter,
    self_stops: Counter,
    memory: Gauge<u64, AtomicU64>,
    tls_expiry: Family<Labels, Gauge<u64, AtomicU64>>,
}

impl WorkerMetrics {
    pub fn new() -> WorkerMetrics {
        let mut registry = Registry::with_prefix("sterna_worker");
        let (rows, bytes, units) = (Family::default(), Family::default(), Family::default());
        let (running, memory) = (Gauge::default(), Gauge::default());
        let (sessions, stale) = (Counter::default(), Counter::default());
        let self_stops = Counter::default();
        registry.register(
            "rows",
            "Rows read, written, or excluded by a filter",
            Family::clone(&rows),
        );
        registry.register(
            "cell_bytes",
            "Bytes of column values read or written",
            Family::clone(&bytes),
        );
        let help = "Finished work units, by kind and outcome";
        registry.register("units", help, Family::clone(&units));
        registry.register(
            "units_running",
            "Work units currently running",
            Gauge::clone(&running),
        );
        let help = "Connections that this worker established to a leader";
        registry.register("sessions", help, Counter::clone(&sessions));
        let help = "Directives ignored because they came from a leader of an older Raft term";
        registry.register("stale_directives", help, Counter::clone(&stale));
        let help = "Times this worker stopped all work units after losing contact with the leader";
        registry.register("self_stops", help, Counter::clone(&self_stops));
        let help = "Resident memory of the process in bytes";
        registry.register("resident_memory_bytes", help, memory.clone());
        let tls_expiry = Family::default();
        let help = "Unix time at which this process's certificate or the CA's expires";
        registry.register(
            "tls_expiry_timestamp_seconds",
            help,
            Family::clone(&tls_expiry),
        );
        WorkerMetrics {
            tls_expiry,
            registry,
            rows,
            bytes,
            units,
            running,
            sessions,
            stale,
            self_stops,
            memory,
        }
    }

    pub(crate) fn add_rows(&self, side: RowStage, rows: u64, bytes: u64) {
        let side = match side {
            RowStage::Read => "read",
            RowStage::Written => "written",
            RowStage::Filtered => "left_out",
        };
        let labels = vec![("side", side)];
        self.rows.get_or_create(&labels).inc_by(rows);
        self.bytes.get_or_create(&labels).inc_by(bytes);
    }

    pub(crate) fn unit_started(&self) {
        self.running.inc();
    }

    /// Records a finished work unit. `outcome` is `None` if the unit left a prepared transaction on
    /// the target to be resolved later.
    pub(crate) fn unit_ended(&self, kind: &'static str, outcome: Option<&WorkUnitOutcome>) {
        self.running.dec();
        let outcome = match outcome {
            None => "left",
            Some(
                WorkUnitOutcome::Prepared(_)
                | WorkUnitOutcome::PreparedGroup(_)
                | WorkUnitOutcome::PreparedAt(..),
            ) => "prepared",
            Some(WorkUnitOutcome::Committed(_)) => "committed",
            Some(WorkUnitOutcome::Task(_)) => "done",
            Some(WorkUnitOutcome::Failed { .. }) => "failed",
            Some(WorkUnitOutcome::Released) => "released",
        };
        let labels = vec![("kind", kind), ("outcome", outcome)];
        self.units.get_or_create(&labels).inc();
    }

    pub(crate) fn session_opened(&self) {
        self.sessions.inc();
    }

    pub(crate) fn stale_directives(&self) {
        self.stale.inc();
    }

    pub(crate) fn self_stopped(&self) {
        self.self_stops.inc();
    }

    pub(crate) fn rows_written(&self) -> u64 {
        let labels = vec![("side", "written")];
        self.rows.get_or_create(&labels).get()
    }

    /// Returns all metrics in OpenMetrics text format.
    pub fn text(&self, tls: Option<&ClusterTls>) -> String {
        for (kind, certificate) in tls.iter().flat_map(|tls| tls.certificates()) {
            self.tls_expiry
                .get_or_create(&vec![("certificate", kind)])
                .set(certificate.not_after.0 / 1_000);
        }
        self.memory.set(resident_bytes());
        let mut text = String::new();
        match encode(&mut text, &self.registry) {
            Ok(()) => text,
            Err(_) => String::new(),
        }
    }
}

/// Returns the resident memory of this process in bytes, or 0 if the operating system does not
/// report it.
pub(crate) fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    parse_resident_bytes(&status).unwrap_or(0)
}

/// Parses `VmRSS`, which is in KiB whatever the page size.
fn parse_resident_bytes(status: &str) -> Option<u64> {
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = value.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_text_contains_recorded_counts() {
        let metrics = WorkerMetrics::new();
        metrics.add_rows(RowStage::Written, 3, 30);
        metrics.unit_started();
        metrics.unit_ended("partition", Some(&WorkUnitOutcome::Released));
        let text = metrics.text(None);
        assert!(
            text.contains(r#"sterna_worker_rows_total{side="written"} 3"#),
            "{text}"
        );
        let units = r#"sterna_worker_units_total{kind="partition",outcome="released"} 1"#;
        assert!(text.contains(units), "{text}");
        assert_eq!(metrics.rows_written(), 3);
        assert!(resident_bytes() > 0);
    }

    #[test]
    fn resident_memory_is_parsed_from_kib() {
        let status = "VmHWM:\t    4096 kB\nVmRSS:\t    2048 kB\n";
        assert_eq!(parse_resident_bytes(status), Some(2 << 20));
        assert_eq!(parse_resident_bytes(""), None);
    }

    #[test]
    fn every_metric_is_documented_with_its_type() {
        let page = include_str!("../../../docs/reference/metrics.md");
        let metrics = WorkerMetrics::new();
        metrics.add_rows(RowStage::Read, 1, 1);
        metrics.unit_ended("partition", None);
        let text = metrics.text(None);
        for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let (name, kind) = line.split_once(' ').expect("a type follows the name");
            let suffix = if kind == "counter" { "_total" } else { "" };
            let row = format!("| `{name}{suffix}` | {kind} |");
            assert!(page.contains(&row), "docs/reference/metrics.md lacks {row}");
        }
    }
}
