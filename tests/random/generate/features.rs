//! The set-ups and events that a story can draw, how often, and what each requires.
//!
//! A requirement is a condition on the story's labels. It excludes only what is meaningless or what
//! the manual rules out. Combinations that should work but do not belong in `known_bugs`.

use crate::story::Deployment::{
    AddColumn, AddIndex, AddTable, DisableRowSecurity, DropColumn, DropSequence, DropTable,
    DropTrigger, ExchangeTables, RecreateTable, RenameTable, RewriteValues, WidenColumn,
};
use crate::story::{Event, Labels, Setup, Story, label, satisfies};

/// Each set-up, its chance in percent, and its requirement. They are drawn in this order.
#[rustfmt::skip]
pub const SETUPS: &[(Setup, u64, &str)] = &[
    (Setup::StockSource, 30, "copy|restore !from-sqlite"),
    (Setup::StandbySource, 30, "copy|restore from-postgres !stock-source"),
    (Setup::StockTarget, 12, "!to-sqlite"),
    (Setup::Latency, 8, "!from-sqlite|!to-sqlite"),
    (Setup::Superuser, 30, "!stock-source !standby-source"),
    (Setup::Grants, 70, "superuser same-engine !from-sqlite !restore"),
    (Setup::Append, 15, "!restore"),
    (Setup::Truncate, 20, "!restore !append"),
    (Setup::Recreate, 15, "!restore !append !truncate"),
    (Setup::AutoResync, 35, "follow|apply !append"),
    (Setup::LaggingReplica, 40, "follow|apply"),
    (Setup::DropDropped, 50, "apply !append"),
    (Setup::ScheduledBackup, 50, "!copy !from-sqlite !stock-source !standby-source"),
    (Setup::RowFilter, 20, "!restore"),
    (Setup::RenameRule, 12, "!restore"),
    (Setup::MaskRule, 8, "!restore"),
    (Setup::KeylessTable, 50, ""),
    (Setup::DeferredTable, 25, "follow|apply !from-sqlite !append !restore-point"),
    (Setup::SerialKey, 50, ""),
    (Setup::SmallPartitions, 35, ""),
    (Setup::Spool, 50, "follow|apply !to-sqlite"),
    (Setup::Cascade, 40, "!from-mariadb|!append"),
    (Setup::View, 40, ""),
    (Setup::RowSecurity, 35, "from-postgres same-engine !stock-source !standby-source"),
    (Setup::RandomTables, 45, "!append !truncate"),
    (Setup::RandomDdl, 50, "random-tables"),
    (Setup::TargetRows, 70, "append"),
    (Setup::TargetColumn, 40, "append|truncate"),
    (Setup::TargetIndex, 25, "follow|apply|append|truncate"),
    (Setup::TargetGrant, 25, "follow|apply|append|truncate !to-sqlite !grants"),
    (Setup::TargetChild, 20, "follow|apply"),
    (Setup::TargetPublication, 20, "follow|apply|append|truncate to-postgres"),
    (Setup::SourcePublication, 30, "from-postgres"),
    (Setup::DefaultPrivileges, 30, "to-postgres !append !truncate !restore"),
    (Setup::ExcludedParent, 15, "!from-sqlite !restore copy|!from-mariadb|!append"),
    (Setup::ExternalParent, 15, "from-mariadb|from-mysql9 !excluded-parent copy|!from-mariadb|!append"),
];

/// Like [`SETUPS`], but drawn after the events from a separate sequence, so that a further row leaves
/// the rest of each story unchanged.
#[rustfmt::skip]
pub const LATE_SETUPS: &[(Setup, u64, &str)] = &[
    (Setup::DecimalCascade, 35, "follow|apply from-mariadb !to-sqlite !append !restore-point"),
    (Setup::CastRule, 30, "follow|apply same-engine !from-sqlite !append !truncate !random-tables"),
    (Setup::LostIndex, 50, "repair !append"),
    (Setup::MultiStepMigration, 60, "add-column apply|restore !from-sqlite !to-sqlite !truncate"),
    (Setup::KeepEngine, 40, "deferred-table from-mariadb to-mariadb !truncate"),
    (Setup::LargeObjects, 25, "from-postgres same-engine !stock-source !standby-source !row-filter !rename-rule !mask-rule"),
    (Setup::Conversions, 70, "from-mariadb to-postgres !restore !backup !random-tables"),
    (Setup::OwnObjects, 60, "to-postgres !same-engine truncate|append"),
    (Setup::OneSlot, 15, "follow|apply"),
    (Setup::CheckedHook, 40, "cutover"),
    (Setup::LargeTable, 50, "copy from-postgres same-engine !append !row-filter !rename-rule !mask-rule !small-partitions"),
    (Setup::ExtensionOperators, 35, "from-postgres same-engine !append !truncate !stock-source !standby-source"),
];

/// Like [`LATE_SETUPS`], but the seeds of the fixed samples do not draw them. Each has an example
/// in `main.rs` instead.
#[rustfmt::skip]
pub const EXTRA_SETUPS: &[(Setup, u64, &str)] = &[
    (Setup::Idle, 30, "follow|apply cutover|source-failover|target-failover|kill !lagging-replica !random-tables"),
    (Setup::SharedSequence, 35, "from-postgres|from-mariadb same-engine !append !truncate"),
    (Setup::JsonDocuments, 25, ""),
    (Setup::WriteAfterRestore, 60, "restore|backup !cutover"),
    (Setup::MaskedKey, 60, "mask-rule|restore !large-objects !backup|restore !from-sqlite|!to-sqlite !append !truncate !cutover !adopt"),
    (Setup::RestoreBeside, 50, "restore from-postgres same-engine !stock-source !standby-source"),
    (Setup::DefinerFunction, 50, "superuser from-postgres same-engine !cutover"),
    (Setup::ScheduledEvent, 50, "copy|restore superuser from-mariadb to-mariadb"),
    (Setup::ExistingRoles, 60, "restore same-engine !from-sqlite superuser|from-postgres superuser|!row-security"),
    (Setup::Counters, 40, "!append !one-database-group"),
];

const DROPS: &str = "apply|restore !append !truncate !adopt";

/// Each event, its chance in percent, and its requirement. They are drawn after [`EXTRA_SETUPS`],
/// and inserted anywhere among the other events.
#[rustfmt::skip]
pub const EXTRA_EVENTS: &[(Event, u64, &str)] = &[
    (Event::Deploy(DropTable), 30, DROPS),
    (Event::Deploy(RecreateTable), 40, DROPS),
    (Event::Deploy(RewriteValues), 30, "apply|restore !from-sqlite !append !truncate !adopt"),
    (Event::Deploy(DropSequence), 40, "shared-sequence apply|restore !adopt"),
    (Event::Deploy(DropTrigger), 60, "from-postgres same-engine apply cutover !append !truncate !adopt !restore-point"),
    (Event::Deploy(ExchangeTables), 40, "from-postgres same-engine apply|restore !append !truncate !adopt"),
    (Event::ReplaceKey, 60, "from-postgres restore backup !stock-source !standby-source"),
    (Event::Deploy(DisableRowSecurity), 50, "row-security apply cutover !default-privileges !append !truncate !adopt !restore-point"),
];

/// Like [`SETUPS`], but drawn first, and only by the group seeds.
#[rustfmt::skip]
pub const GROUP_SETUPS: &[(Setup, u64, &str)] = &[
    (Setup::Split, 40, "from-postgres|!serial-key to-postgres|!serial-key"),
    (Setup::Merge, 30, "follow !split !serial-key !add-column !add-table !reload !resync"),
    (Setup::WholeServer, 50, "!split !merge"),
    (Setup::OneDatabaseGroup, 100, "!split !merge !whole-server !adopt"),
    (Setup::ByHash, 30, "split|merge"),
    (Setup::ByRange, 35, "split|merge !by-hash"),
    (Setup::ByList, 50, "split|merge !by-hash !by-range"),
    (Setup::FourMembers, 30, "split|merge|whole-server"),
];

/// The other features that a story with several databases can have.
const GROUP_FEATURES: &str = "follow apply small-partitions spool keyless-table serial-key cascade \
    add-column add-table pause kill verify reload resync cutover failback";

/// A plain copy of SQLite needs a source without writes, and `append` rules out reloads.
const DDL: &str = "!copy|!from-sqlite !append";
/// Only the final verification finds changes that bypass the binlog or WAL.
const CDC: &str = "follow|apply !sql-not-logged";
const RESYNC: &str = "follow|apply !append";

/// Each event, its relative frequency, and its requirement.
#[rustfmt::skip]
pub const EVENTS: &[(Event, u64, &str)] = &[
    (Event::Deploy(AddColumn), 3, DDL),
    (Event::Deploy(DropColumn), 1, DDL),
    (Event::Deploy(WidenColumn), 1, "!from-sqlite !append"),
    (Event::Deploy(AddIndex), 1, DDL),
    (Event::Deploy(AddTable), 2, "apply|restore !append"),
    (Event::Deploy(RenameTable), 2, "apply|restore !append"),
    (Event::Pause, 3, "follow|apply"),
    (Event::Kill, 3, "!restore"),
    (Event::Verify, 2, CDC),
    (Event::Repair, 2, CDC),
    (Event::Reload, 3, "follow|apply"),
    (Event::Resync, 2, RESYNC),
    (Event::Adopt, 2, "follow|apply !append !from-sqlite !random-ddl !add-table !rename-table"),
    (Event::SourceFailover, 3, "follow|apply !append !from-sqlite !sql-not-logged"),
    (Event::TargetFailover, 3, "follow|apply !append !to-sqlite !stock-target"),
    (Event::Cutover, 7, CDC),
    (Event::Failback, 12, "cutover !stock-target !mask-rule"),
    (Event::Backup, 3, "!copy !sql-not-logged"),
    (Event::RestorePoint, 8, "backup !from-sqlite !stock-source !standby-source"),
];

/// The events of the recovery seeds, which draw each equally often.
pub const RECOVERY_EVENTS: [Event; 9] = [
    Event::Repair,
    Event::Resync,
    Event::Reload,
    Event::SourceFailover,
    Event::TargetFailover,
    Event::Cutover,
    Event::Failback,
    Event::Pause,
    Event::Kill,
];

/// Returns whether every part of a story with these labels has what it requires.
pub fn are_supported(story: &Story, labels: &Labels) -> bool {
    let setups = SETUPS
        .iter()
        .chain(LATE_SETUPS)
        .chain(EXTRA_SETUPS)
        .chain(GROUP_SETUPS)
        .filter(|row| story.has(row.0));
    let events = EVENTS.iter().chain(EXTRA_EVENTS);
    let events = events.filter(|row| story.has_event(row.0));
    let mut requirements = setups.map(|row| row.2).chain(events.map(|row| row.2));
    requirements.all(|requirement| satisfies(labels, requirement))
        && !(has_unlogged_data(story) && satisfies(labels, NEEDS_LOGGED_DATA))
        && (!story.has_several_databases()
            || story
                .features(story.events())
                .iter()
                .all(|feature| is_group_feature(feature)))
}

fn is_group_feature(feature: &str) -> bool {
    feature.starts_with("from-")
        || feature.starts_with("to-")
        || GROUP_FEATURES
            .split_whitespace()
            .any(|other| other == feature)
        || GROUP_SETUPS.iter().any(|row| label(row.0) == feature)
}

/// Unlogged changes reach neither a replica nor an incremental backup.
const NEEDS_LOGGED_DATA: &str = "standby-source|backup|source-failover|target-failover";

fn has_unlogged_data(story: &Story) -> bool {
    let mut statements = story.statements();
    statements.any(|(_, sql)| sql.what == "not-logged" || sql.sql.contains("UNLOGGED"))
}
