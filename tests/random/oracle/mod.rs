//! The four oracles that judge every story. They use SQL, the engines' dump tools and Sterna's
//! printed output, and none of Sterna's code.

pub mod application;
pub mod application_model;
pub mod behavior;
pub mod bystanders;
pub mod counters;
pub mod dumps;
pub mod masks;
pub mod optional_tables;
pub mod report_notes;
pub mod tenants;

use test_support::test_env::Database;
use test_support::workload::connection::DbSession;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Oracle {
    /// The engines' dumps agree in rows, definitions and privileges.
    Dumps,
    /// What is not Sterna's is unchanged.
    Bystanders,
    /// No acknowledged write is lost, and outside the write stop no write is blocked for long.
    Application,
    /// The job ends by itself, or after its printed remedies were followed. See `run::job`.
    Remedies,
    /// Both sides answer the same probes alike. It judges schemas instead of stories: see
    /// `crate::behavior`.
    Behavior,
}

/// The reason why an oracle rejects a run.
#[derive(Clone, Debug)]
pub struct Violation {
    pub oracle: Oracle,
    /// A short category, which is the same when a story fails in the same way again.
    pub symptom: String,
    pub details: String,
}

pub type Checked<T = ()> = Result<T, Violation>;

impl Oracle {
    pub fn reject<T>(self, symptom: impl Into<String>, details: impl Into<String>) -> Checked<T> {
        Err(Violation {
            oracle: self,
            symptom: symptom.into(),
            details: details.into(),
        })
    }
}

/// Runs SQL in a new session, and returns its rows of integers or the server's error.
pub async fn query(database: &Database, sql: &str) -> Result<Vec<Vec<i64>>, String> {
    let mut session = Box::pin(DbSession::open(database)).await?;
    let rows = session.query_ints(sql).await;
    session.close().await;
    rows
}
