//! Table of faults that originate outside Sterna's processes, with their engines, phases and
//! fixture settings. An injection function returns once the job can continue unaided: if the fault
//! stops the job, the function waits for the expected error, fixes the cause and resumes the job.

use Engine::{Mariadb, Mysql9, PostgresHeld, PostgresPrepared, Sqlite};
use futures::future::BoxFuture;
use test_support::processes::fault_hold::FaultHold;

use super::{network, resources, rogue, servers, statements};
use crate::faults::fixture::environment::EnvironmentOptions;
use crate::faults::fixture::phase::Phase;
use crate::faults::fixture::server_pool::Engine;
use crate::faults::fixture::{FaultFixture, FaultFixtureBuilder, FaultReport};

type InjectFault = for<'a> fn(&'a mut FaultFixture) -> BoxFuture<'a, ()>;

/// A fault in the environment of Sterna's processes, such as a server, the network or a disk.
pub struct Outside {
    pub name: &'static str,
    pub engines: &'static [Engine],
    pub phases: &'static [Phase],
    /// Configures the fixture for this fault, apart from the phase.
    pub set: fn(FaultFixtureBuilder) -> FaultFixtureBuilder,
    pub strike: InjectFault,
}

impl Outside {
    /// Runs one cell. Returns `None`, after reporting a skip, if it cannot run on this machine.
    pub async fn run(&self, engine: Engine, phase: Phase) -> Option<FaultReport> {
        let held = FaultFixture::builder(engine)
            .coordinators(1)
            .hold(phase, HOLD_MS);
        let mut fixture = (self.set)(held).start().await?;
        fixture.until_paused().await;
        fixture.record_fault_time();
        (self.strike)(&mut fixture).await;
        Some(fixture.finish().await)
    }
}

/// Length of the pause at the fault point, during which the fault is injected.
const HOLD_MS: u64 = 700;

const EVERY: &[Engine] = &Engine::ALL;
const SERVED: &[Engine] = &[Mariadb, Mysql9, PostgresPrepared, PostgresHeld];
const PREPARING: &[Engine] = &[Mariadb, Mysql9, PostgresPrepared];
/// Engines that can run on a size-limited disk.
const ON_DISK: &[Engine] = &[Mariadb, PostgresPrepared, PostgresHeld, Sqlite];
const ONE: &[Engine] = &[Mariadb];

const ANY: &[Phase] = &Phase::ALL;
const LOAD: &[Phase] = &[Phase::Load];
const COPYING: &[Phase] = &[Phase::Load, Phase::Prepared, Phase::Acked, Phase::Commit];
const COMMITTED: &[Phase] = &[Phase::Commit];
const READING: &[Phase] = &[Phase::Inspect, Phase::Load];
/// Phases after copying and before verification.
const COPIED: &[Phase] = &[Phase::Index, Phase::ForeignKeys, Phase::Objects];

fn plain(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder
}

fn wired(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder.through_proxies(true)
}

/// Adds proxies and makes the workers also pause while reading a table.
fn mid_read(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    let stall = "worker-mid-read=stall:1500";
    wired(builder)
        .worker_fault("w1", stall)
        .worker_fault("w2", stall)
}

/// Pauses until released, so that loaded rows stay uncommitted for as long as the fault needs.
fn stands(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder.hold_until_released(FaultHold::at)
}

/// Adds proxies and pauses every partition, so that none is prepared before the proxy traps are
/// set.
fn trapped(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    wired(builder).hold_until_released(FaultHold::at_each)
}

fn on_lan(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder
        .coordinators(3)
        .with_environment(EnvironmentOptions {
            lan: true,
            ..EnvironmentOptions::default()
        })
}

fn target_disk(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder.with_environment(EnvironmentOptions {
        target_disk: true,
        ..EnvironmentOptions::default()
    })
}

fn state_disks(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    builder
        .coordinators(3)
        .with_environment(EnvironmentOptions {
            state_disks: true,
            ..EnvironmentOptions::default()
        })
}

/// Runs the job as a dedicated user and pauses every partition, so that much work remains when that
/// user loses access.
fn as_user(builder: FaultFixtureBuilder) -> FaultFixtureBuilder {
    let builder = builder.hold_until_released(FaultHold::at_each);
    builder.with_environment(EnvironmentOptions {
        user: true,
        ..EnvironmentOptions::default()
    })
}

macro_rules! outside {
    ($( $module:ident::$name:ident: $engines:ident, $phases:ident, $set:ident; )*) => {
        pub const ALL: &[Outside] = &[$( Outside {
            name: concat!(stringify!($module), "::", stringify!($name)),
            engines: $engines,
            phases: $phases,
            set: $set,
            strike: |scene| Box::pin($module::$name(scene)),
        } ),*];
    };
}

outside! {
    servers::target_killed: SERVED, ANY, plain;
    servers::target_restarted: SERVED, ANY, plain;
    servers::source_killed: SERVED, READING, mid_read;
    servers::source_restarted: SERVED, READING, mid_read;
    servers::both_killed: SERVED, LOAD, plain;
    network::target_cut: SERVED, ANY, wired;
    network::source_cut: SERVED, READING, mid_read;
    network::target_unreachable: SERVED, COPYING, wired;
    network::source_unreachable: SERVED, READING, mid_read;
    network::target_cut_twice: SERVED, ANY, wired;
    network::target_requests_delayed: SERVED, ANY, wired;
    network::target_responses_delayed: SERVED, ANY, wired;
    network::source_responses_delayed: SERVED, READING, mid_read;
    network::target_held_then_cut: SERVED, COPYING, wired;
    network::target_slow: SERVED, COPYING, wired;
    network::source_slow: SERVED, READING, mid_read;
    network::prepare_unanswered: PREPARING, LOAD, trapped;
    network::prepare_request_lost: PREPARING, LOAD, trapped;
    network::commit_unanswered: SERVED, LOAD, trapped;
    network::commit_request_lost: SERVED, LOAD, trapped;
    network::commit_silent: SERVED, LOAD, trapped;
    network::leader_outbound_dropped: ONE, COPYING, on_lan;
    network::leader_inbound_dropped: ONE, COPYING, on_lan;
    network::leader_isolated: ONE, COPYING, on_lan;
    network::workers_inbound_dropped: ONE, COPYING, on_lan;
    network::workers_outbound_dropped: ONE, COPYING, on_lan;
    network::workers_isolated: ONE, COPYING, on_lan;
    resources::target_full: ON_DISK, LOAD, target_disk;
    resources::leader_full: ONE, COPYING, state_disks;
    resources::all_coordinators_full: ONE, COPYING, state_disks;
    resources::no_connections_left: SERVED, COPYING, plain;
    resources::password_changed: SERVED, LOAD, as_user;
    resources::privilege_revoked: SERVED, LOAD, as_user;
    statements::table_locked: EVERY, LOAD, plain;
    statements::metadata_locked: SERVED, COPYING, plain;
    statements::deadlock_victim: SERVED, LOAD, stands;
    statements::queries_killed: SERVED, ANY, plain;
    statements::sessions_killed: SERVED, ANY, plain;
    statements::source_sessions_killed: SERVED, READING, mid_read;
    rogue::row_inserted: EVERY, COPIED, plain;
    rogue::row_changed: EVERY, COPIED, plain;
    rogue::row_deleted: EVERY, COPIED, plain;
    rogue::row_before_its_table: EVERY, LOAD, plain;
    rogue::conflicting_row_inserted: EVERY, LOAD, plain;
    rogue::table_dropped: EVERY, LOAD, plain;
    rogue::table_emptied: EVERY, COPIED, plain;
    rogue::metadata_dropped: EVERY, LOAD, plain;
    // SQLite has a single writer, so the metadata of a started partition cannot be forged.
    rogue::fence_raised: SERVED, LOAD, plain;
    rogue::ledger_forged: SERVED, LOAD, plain;
    rogue::column_added_at_the_source: EVERY, LOAD, plain;
    rogue::column_dropped_at_the_source: EVERY, LOAD, plain;
    rogue::rows_written_at_the_source: EVERY, COMMITTED, plain;
}
