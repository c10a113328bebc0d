//! End-to-end tests of change data capture (CDC). The source receives writes during the copy and
//! afterwards, and the target must receive whole transactions exactly once. A workload writes to
//! the source, an auditor watches the target, and both databases are compared at the end.

/// Defines one test per engine pair. Each entry is `test_name: function, source_engine,
/// target_engine;`.
macro_rules! pairs {
    ($($name:ident: $what:ident, $from:ident, $to:ident;)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            Box::pin($what(Engine::$from, Engine::$to)).await;
        })*
    };
}

mod bench;
mod blocked_target;
mod bypass;
mod embedded_commands;
mod engine_pairs;
mod failover;
pub(crate) mod fixture;
mod generated_ids;
mod large_binlog_events;
mod log_retention;
mod outages;
mod point_in_time;
mod publications;
mod remedies;
mod resync;
mod row_changes;
mod schema_changes;
mod source_lifecycle;
mod sync_definitions;
mod synchronous_replication;
mod unsupported_sources;
