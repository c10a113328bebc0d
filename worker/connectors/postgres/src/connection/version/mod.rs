//! The differences between PostgreSQL versions. No other module compares version numbers.
//!
//! Code whose behavior depends on the version asks for a [`Feature`]. Catalog queries are written for
//! PostgreSQL 14, and sessions adapt them to older servers with the table in [`query_rewrite`].

pub(crate) mod float_text;
pub(crate) mod query_rewrite;

use common::base::error_code::{Code, Failure};
use common::spec::job::JobSpec;
use connector_base::Role;

/// A server's `server_version_num`, such as 150020 for 15.20.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerVersion(pub u32);

/// A capability that a server has from some major version on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Feature {
    /// Sterna reads the server.
    Source,
    /// Publications and `pgoutput`, which CDC and reverse replication need.
    Publications,

    /// Logical decoding delivers TRUNCATE.
    PublishedTruncate,
    /// A partitioned table can have row triggers, which its partitions inherit.
    PartitionedRowTriggers,
    /// The function `sha256`.
    Sha256,
    /// ANALYZE accepts several tables.
    AnalyzeList,
    /// Floating-point numbers are printed with the fewest digits that identify them.
    ShortestFloats,
    /// `pg_partition_tree`, which unlike its replacement ignores the snapshot.
    PartitionTree,
    /// A publication can list a partitioned table instead of its leaf partitions.
    PublishedPartitionedTables,
    /// Sterna creates and loads tables on the server.
    Target,
    /// A `ctid` range is read without scanning the whole table.
    TidRangeScans,
    /// `hash_record_extended`, for checksums on the server.
    RecordHashes,
    /// The `messages` option of `pgoutput`.
    PgoutputMessages,
    /// CREATE OR REPLACE TRIGGER.
    ReplaceTrigger,
    /// `md5` uses OpenSSL, and therefore fails in FIPS mode.
    OpensslMd5,
    /// `client_connection_check_interval`.
    ClientConnectionCheck,
    /// In every minor release, a replication connection accepts several statements at once.
    ReplicationScripts,
    /// GRANT SET ON PARAMETER.
    ParameterPrivileges,
    /// `pg_stat_force_next_flush`, which separates the row counts of transactions.
    StatisticsFlush,
    /// `pg_database.datcollversion`.
    DatabaseCollationVersion,
    /// Row filters, column lists and FOR TABLES IN SCHEMA.
    PublicationFilters,
    /// `pgoutput` omits transactions without published rows.
    PgoutputSkipsEmpty,
    /// Logical decoding during recovery.
    StandbyDecoding,
    /// The SET option of role memberships.
    MembershipOptions,
    /// Standbys synchronize replication slots.
    FailoverSlots,
    /// A table partition shares its parent's identity column.
    InheritedIdentity,
    /// `publish_generated_columns`.
    PublishedGeneratedColumns,
    /// NOT NULL is a constraint with a name.
    NamedNotNull,
}

impl Feature {
    fn first_version(self) -> u32 {
        match self {
            Self::Source => 90_600,
            Self::Publications => 100_000,
            Self::PublishedTruncate
            | Self::PartitionedRowTriggers
            | Self::AnalyzeList
            | Self::Sha256 => 110_000,
            Self::ShortestFloats | Self::PartitionTree => 120_000,
            Self::PublishedPartitionedTables => 130_000,
            Self::Target
            | Self::TidRangeScans
            | Self::RecordHashes
            | Self::PgoutputMessages
            | Self::ReplaceTrigger
            | Self::OpensslMd5
            | Self::ClientConnectionCheck => 140_000,
            Self::ReplicationScripts
            | Self::ParameterPrivileges
            | Self::StatisticsFlush
            | Self::DatabaseCollationVersion
            | Self::PgoutputSkipsEmpty
            | Self::PublicationFilters => 150_000,
            Self::StandbyDecoding | Self::MembershipOptions => 160_000,
            Self::FailoverSlots | Self::InheritedIdentity => 170_000,
            Self::PublishedGeneratedColumns | Self::NamedNotNull => 180_000,
        }
    }
}

impl ServerVersion {
    /// Reads the major version from a `server_version` such as `9.6.24` or `18beta1`.
    pub(crate) fn parse(text: &str) -> Option<ServerVersion> {
        let mut numbers = text
            .split(|c: char| !c.is_ascii_digit())
            .map(|number| number.parse::<u8>().ok().map(u32::from));
        let major = numbers.next()??;
        let minor = if major < 10 { numbers.next()?? } else { 0 };
        Some(ServerVersion(major * 10_000 + minor * 100))
    }

    pub(crate) fn has(self, feature: Feature) -> bool {
        self.0 >= feature.first_version()
    }

    /// Whether a standby's exported snapshots always list the transactions in progress. Earlier
    /// minor releases omit them all once one has more than 64 subtransactions.
    pub(crate) fn exports_standby_snapshots(self) -> bool {
        let first_minor = match self.0 / 10_000 {
            ..14 => return false,
            14 => 25,
            15 => 20,
            16 => 16,
            17 => 12,
            18 => 7,
            _ => 1,
        };
        self.0 % 10_000 >= first_minor
    }

    /// Fails if the server is too old for its `role` in the job. A former source also serves as the
    /// target of reverse replication and repairs.
    pub(crate) fn ensure_supported(self, role: Role, spec: &JobSpec) -> Result<(), Failure> {
        let is_copy = spec.is_users_copy();
        match role {
            Role::Source => self.require(Feature::Source, "as a source"),
            Role::Target if is_copy => self.require(Feature::Target, "as a target"),
            Role::Target => self.require(Feature::Publications, "as a target"),
        }
    }

    /// Fails unless the server has `feature`. `purpose` continues the phrase "is not supported".
    pub(crate) fn require(self, feature: Feature, purpose: &str) -> Result<(), Failure> {
        if self.has(feature) {
            return Ok(());
        }
        let (found, oldest) = (major_name(self.0), major_name(feature.first_version()));
        let what = format!(
            "PostgreSQL {found} is not supported {purpose}; version {oldest} or newer is required"
        );
        Err(Failure::new(Code::NotBuilt, what).fix(format!("use PostgreSQL {oldest} or newer")))
    }
}

fn major_name(version: u32) -> String {
    match version / 10_000 {
        major @ ..10 => format!("{major}.{}", version / 100 % 100),
        major => major.to_string(),
    }
}
