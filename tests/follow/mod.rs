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
mod cascades;
mod command;
mod deployed;
mod drift;
mod early;
pub mod ends;
mod held;
mod ids;
mod itself;
mod keyless;
mod labels;
pub mod living;
mod meanwhile;
mod moment;
mod pairs;
mod redefined;
mod refused;
mod reload;
mod reload_handover;
mod rest;
mod row_matching;
mod seen;
mod unseen;
mod unsent;
mod ways;
