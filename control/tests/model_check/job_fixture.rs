//! The job fixture of the model checker: tables of one partition each.

use common::base::error_code::{Code, Failure};
use common::base::id::{JobUid, PartitionNo};
use common::plan::LoadSummary;
use common::row::digest::Digest;
use common::schema::{Catalog, InspectedTable, KeySample};
use common::spec::job::{Endpoint, JobSpec};

use crate::fixtures::{self, endpoint_facts, table_schema};

pub fn uid() -> JobUid {
    JobUid::parse("00000000000000000000000000000001").expect("32 hex digits")
}

pub fn spec() -> JobSpec {
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    JobSpec::new("explored", endpoint("sqlite:a"), endpoint("sqlite:b"))
}

/// Returns the load result of a partition. Every epoch loads the same rows.
pub fn load_result(no: PartitionNo) -> LoadSummary {
    let rows = u64::from(no.0) + 1;
    LoadSummary {
        bytes: rows,
        digest: Digest { rows, sum: 1 },
    }
}

pub fn failure() -> Failure {
    Failure::new(Code::Internal, "a fault of the exploration")
}

pub fn catalog(tables: u8, durable_prepare: bool) -> Catalog {
    let table = |no: u8| InspectedTable {
        schema: table_schema(&format!("t{no}"), 1, 1),
        key: KeySample::default(),
    };
    fixtures::catalog(
        endpoint_facts(false, 64),
        endpoint_facts(durable_prepare, 64),
        (0..tables).map(table).collect(),
    )
}
