//! Preflight checks of the database hosts: the clock difference between source and target, and free
//! disk space on the target.

use std::time::{SystemTime, UNIX_EPOCH};

use common::base::error_code::Code;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::job::Endpoint;
use connector_base::shared::connection::host_list;
use connector_base::{Connector, HostInfo, Result};

/// Largest clock difference that causes no warning. Replication lag is reported in seconds and
/// depends on both clocks.
const CLOCK_SKEW_MAX_MS: i64 = 2_000;
/// Estimated disk space as a multiple of the table size, covering rows, indexes and the server's
/// transaction log.
const SPACE_FACTOR: u64 = 3;

/// Information about a database host, with its measured clock offset.
pub(super) struct HostMeasurement {
    machine: HostInfo,
    /// Offset of the server's clock from the local clock, measured at the midpoint of the query.
    /// Positive if the server is ahead.
    clock_offset_ms: i64,
}

pub(crate) async fn measure_host(connector: &dyn Connector) -> Result<HostMeasurement> {
    let before = now_us();
    let machine = connector.monitor().host_info().await?;
    let middle = before + (now_us() - before) / 2;
    let ahead_ms = machine
        .clock_us
        .map_or(0, |server_us| (server_us - middle) / 1_000);
    Ok(HostMeasurement {
        machine,
        clock_offset_ms: ahead_ms,
    })
}

/// Checks the difference between the clocks of source and target.
pub(crate) fn check_clock_skew(
    source: &Result<HostMeasurement>,
    target: &Result<HostMeasurement>,
) -> Check {
    const NAME: &str = "clock-difference";
    let skew_ms = match (source, target) {
        (Ok(a), Ok(b)) => (a.clock_offset_ms - b.clock_offset_ms).abs(),
        (Err(error), _) => return super::check_from_error(NAME, CheckScope::Source, error),
        (_, Err(error)) => return super::check_from_error(NAME, CheckScope::Target, error),
    };
    let seconds = skew_ms as f64 / 1_000.0;
    let found = format!("{seconds:.1} s");
    if skew_ms <= CLOCK_SKEW_MAX_MS {
        return Check::passed(NAME, CheckScope::Both, found);
    }
    Check::warning(NAME, CheckScope::Both, Code::CheckFound, found)
        .means(
            "reported lag and now() are off by this clock difference; copied rows are not \
             affected",
        )
        .fix("-- synchronize the clocks of both hosts with NTP: timedatectl set-ntp true")
}

fn now_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(0))
}

/// Checks that the target has enough free disk space for `tables`. Returns `None` for a target
/// without a server, whose connector runs its own check.
pub(crate) fn check_disk_space(
    target: &Result<HostMeasurement>,
    endpoint: &Endpoint,
    tables: &[TableSchema],
) -> Option<Check> {
    const NAME: &str = "space";
    let machine = match target {
        Ok(measured) => &measured.machine,
        Err(error) => return Some(super::check_from_error(NAME, CheckScope::Target, error)),
    };
    machine.clock_us?;
    let sizes = tables.iter().map(|table| table.bytes_estimate);
    let needed_mib = (sizes.sum::<u64>() * SPACE_FACTOR).div_ceil(1 << 20);
    let directory = machine.directory.as_deref();
    let directory = directory.filter(|_| is_local(endpoint));
    let stat = directory.and_then(|at| Some((rustix::fs::statvfs(at).ok()?, at)));
    let Some((stat, directory)) = stat else {
        let found = format!(
            "about {needed_mib} MiB of disk space is needed; free space on the target cannot \
             be measured from this host"
        );
        return Some(Check::passed(NAME, CheckScope::Target, found));
    };
    let free_mib = stat.f_bavail.saturating_mul(stat.f_frsize) >> 20;
    let found = format!("{free_mib} MiB is free in {directory}; about {needed_mib} MiB is needed");
    if free_mib >= needed_mib {
        return Some(Check::passed(NAME, CheckScope::Target, found));
    }
    let check = Check::warning(NAME, CheckScope::Target, Code::TargetFull, found);
    let impact =
        "rows, indexes and the transaction log may not fit; the job fails if the disk fills up";
    Some(check.means(impact).fix(format!(
        "-- provide at least {needed_mib} MiB of free space in {directory}"
    )))
}

/// Returns whether the endpoint's URL refers to the local host.
fn is_local(endpoint: &Endpoint) -> bool {
    let Some(url) = host_list::chosen_url(&endpoint.url) else {
        return false;
    };
    let url = url::Url::parse(&url).ok();
    let host = url.as_ref().and_then(|url| url.host_str());
    host.is_none_or(|host| ["localhost", "127.0.0.1", "[::1]"].contains(&host))
}
