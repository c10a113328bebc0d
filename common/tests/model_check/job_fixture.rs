//! The job fixture of the model checker: tables of one partition each.

use common::base::error_code::{Code, Failure};
use common::base::id::{JobUid, PartitionNo};
use common::plan::LoadSummary;
use common::row::digest::Digest;
use common::schema::{
    CanonicalType, Catalog, Column, EndpointFacts, Engine, InspectedTable, KeySample, TableSchema,
    WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};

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
    let facts = |durable_prepare| EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Sqlite,
        version: "3".to_owned(),
        durable_prepare,
        writers_max: 64,
        schema: None,
    };
    let table = |no: u8| InspectedTable {
        schema: schema(&format!("t{no}")),
        key: KeySample::default(),
    };
    Catalog {
        source: facts(false),
        target: facts(durable_prepare),
        tables: (0..tables).map(table).collect(),
        objects: Vec::new(),
        mark: Some(WriteCounters("1".to_owned())),
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
    }
}

fn schema(name: &str) -> TableSchema {
    let id = Column {
        name: "id".to_owned(),
        native_type: "INTEGER".to_owned(),
        canonical: CanonicalType::Int {
            bits: 64,
            unsigned: false,
        },
        nullable: false,
        default: None,
        auto_increment: false,
        charset: None,
        collation: None,
        updates_itself: false,
        generated: None,
        comment: String::new(),
    };
    TableSchema {
        schema: None,
        member: None,
        name: name.to_owned(),
        columns: vec![id],
        primary_key: vec!["id".to_owned()],
        indexes: Vec::new(),
        foreign_keys: Vec::new(),
        auto_increment: None,
        native_options: String::new(),
        native_ddl: None,
        native_key: None,
        non_transactional: false,
        checks: Vec::new(),
        comment: String::new(),
        rows_estimate: 1,
        bytes_estimate: 1,
    }
}
