//! The job fixture of the simulation: one table with several partitions and one with a single
//! partition.

use common::base::id::{JobUid, PartitionNo};
use common::cdc::{CdcAvailability, FollowMode};
use common::schema::{
    CanonicalType, Catalog, Column, EndpointFacts, Engine, InspectedTable, KeyBound, KeySample,
    TableSchema, WriteCounters,
};
use common::spec::job::{Endpoint, JobSpec};

use crate::databases::source_change_log::CdcMode;
use crate::databases::target_dialects::TargetDialect;

/// Returns the number of batches in a partition.
pub fn batch_count(no: PartitionNo) -> u32 {
    1 + no.0 % 3
}

pub fn uid() -> JobUid {
    JobUid::parse("00000000000000000000000000000001").expect("32 hex digits")
}

pub fn spec(following: CdcMode) -> JobSpec {
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    let mut spec = JobSpec::new("sim", endpoint("sqlite:a"), endpoint("sqlite:b"));
    spec.partition_bytes = 32 << 20;
    spec.follow = match following {
        CdcMode::Off => FollowMode::Off,
        CdcMode::PointInTime => FollowMode::Auto,
        CdcMode::Live => FollowMode::Live,
    };
    spec
}

pub fn catalog(dialect: TargetDialect) -> Catalog {
    let facts = |durable_prepare, writers_max| EndpointFacts {
        archive: None,
        folds_names: false,
        engine: Engine::Sqlite,
        version: "3".to_owned(),
        durable_prepare,
        writers_max,
        schema: None,
    };
    let bounds = (1..12)
        .map(|bound: u32| KeyBound(vec![(bound * 10).to_string()]))
        .collect();
    let large = KeySample {
        columns: vec!["id".to_owned()],
        bounds,
    };
    Catalog {
        there: None,
        source: facts(false, 64),
        target: facts(dialect.is_durable(), dialect.writers_max()),
        tables: vec![
            InspectedTable {
                schema: schema("orders", 160 << 20),
                key: large,
            },
            InspectedTable {
                schema: schema("users", 1 << 10),
                key: KeySample::default(),
            },
        ],
        objects: Vec::new(),
        mark: Some(WriteCounters("1".to_owned())),
        log: Some(CdcAvailability::Usable),
        notes: Vec::new(),
        servers: None,
    }
}

fn schema(name: &str, bytes: u64) -> TableSchema {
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
        bytes_estimate: bytes,
    }
}
