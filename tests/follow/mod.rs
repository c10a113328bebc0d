//! The source keeps living: it is changed while it is copied and followed, and what arrives is
//! whole transactions, each exactly once. `workload` (harness) changes, its auditor watches the
//! target, the judge compares at the end.

/// A test for each pair of engines: `name: scene, from, to;`.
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
