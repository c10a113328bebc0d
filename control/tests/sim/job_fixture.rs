//! The job fixture of the simulation: one table with several partitions and one with a single
//! partition.

use common::base::id::{JobUid, PartitionNo};
use common::cdc::{CdcAvailability, FollowMode};
use common::schema::server_identity::JobServers;
use common::schema::{
    Catalog, Engine, Index, IndexColumn, InspectedTable, KeyBound, KeySample, TableSchema,
};
use common::spec::job::{Endpoint, JobSpec};

use crate::databases::source_change_log::{CdcMode, SourceLog};
use crate::databases::target_dialects::TargetDialect;
use crate::fixtures::{self, endpoint_facts, table_schema};

/// Returns the number of batches in a partition.
pub fn batch_count(no: PartitionNo) -> u32 {
    1 + no.0 % 3
}

pub fn uid() -> JobUid {
    JobUid::parse("00000000000000000000000000000001").expect("32 hex digits")
}

pub fn spec(following: CdcMode, auto_resync: bool) -> JobSpec {
    let endpoint = |url: &str| Endpoint {
        url: url.to_owned(),
        password: None,
    };
    let mut spec = JobSpec::new("sim", endpoint("sqlite:a"), endpoint("sqlite:b"));
    spec.partition_bytes = 32 << 20;
    spec.auto_resync = auto_resync;
    spec.follow = match following {
        CdcMode::Off => FollowMode::Off,
        CdcMode::PointInTime => FollowMode::Auto,
        CdcMode::Live => FollowMode::Live,
    };
    spec
}

pub fn catalog(dialect: TargetDialect, log: &SourceLog) -> Catalog {
    let bounds = (1..12)
        .map(|bound: u32| KeyBound(vec![(bound * 10).to_string()]))
        .collect();
    let large = KeySample::new(vec!["id".to_owned()], bounds);
    let mut tables = vec![
        InspectedTable {
            schema: indexed(table_schema("orders", 1, 160 << 20)),
            key: large,
        },
        InspectedTable {
            schema: table_schema("users", 1, 1 << 10),
            key: KeySample::default(),
        },
    ];
    if log.has_incidents {
        tables[0].schema.indexes[0].unique = true;
        tables[1].schema.primary_key.clear();
    }
    let target = endpoint_facts(dialect.is_durable(), dialect.writers_max());
    let mut catalog = Catalog {
        log: Some(CdcAvailability::Usable),
        ..fixtures::catalog(endpoint_facts(false, 64), target, tables)
    };
    // A database file has no failover.
    if log.has_incidents {
        (catalog.source.engine, catalog.target.engine) = (Engine::Mysql, Engine::Mysql);
        catalog.servers = Some(JobServers {
            source: Some(log.servers.instance()),
            target: None,
        });
    }
    catalog
}

/// Adds an index, which is built while other tables are being copied.
fn indexed(mut table: TableSchema) -> TableSchema {
    let column = IndexColumn {
        name: "id".to_owned(),
        prefix: None,
        descending: true,
    };
    table.indexes.push(Index {
        name: "newest_first".to_owned(),
        unique: false,
        columns: vec![column],
        native: None,
        partial: None,
    });
    table
}
