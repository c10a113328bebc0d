//! Sterna's size limits, queue capacities and timeouts, each with its rationale.

/// Default partition size. A partition is one target transaction, whose rollback takes about as
/// long as its load, so it is kept to a few seconds of work.
pub const PARTITION_BYTES: u64 = 64 << 20;
/// Default bucket size. A bucket is read with one index range scan.
pub const BUCKET_BYTES: u64 = 16 << 20;
/// Default table size below which a table is copied as one partition, because splitting would not
/// pay off.
pub const SPLIT_BYTES_MIN: u64 = 8 << 20;
/// Size below which a table's tasks are batched with those of other tables.
pub const SMALL_TABLE_BYTES: u64 = 4 << 20;
/// Number of small tables from which their tasks and DDL statements are batched.
pub const BATCH_TABLES_MIN: usize = 16;
/// Maximum number of tables in one batch. PostgreSQL's lock table has about 6,400 entries by
/// default, and a table needs several.
pub const BATCH_TABLES_MAX: usize = 64;
/// Maximum number of tasks that verify one table.
pub const VERIFY_PARTS_MAX: u32 = 1_024;

/// Number of events that a coordinator retains, at about 80 bytes each. The oldest are dropped
/// first.
pub const EVENTS_MAX: usize = 20_000;
/// Number of audit records that the state keeps.
pub const AUDIT_RECORDS_MAX: usize = 20_000;
/// Number of finished jobs retained for `sterna jobs`.
pub const ENDED_JOBS_MAX: usize = 100;

/// Default number of consecutive failures of a work unit after which the job stops.
pub const ATTEMPTS_MAX: u16 = 8;
/// Lower bound of a job's snapshot session limit, which otherwise equals the target's writer limit.
pub const SNAPSHOT_SESSIONS_MIN: u32 = 16;
/// A source counts as idle after a snapshot copy if nothing is committed for this fraction of the copy's duration,
/// within the bounds below: the longer the copy, the more a needless second pass costs.
pub const SNAPSHOT_WATCH_DIVISOR: u64 = 20;
pub const SNAPSHOT_WATCH_MS_MIN: u64 = 100;
pub const SNAPSHOT_WATCH_MS_MAX: u64 = 300_000;
/// Number of consecutive failures of a CDC task after which the job stops. At about ten seconds per
/// retry, this outlasts five minutes of server maintenance.
pub const FOLLOW_ATTEMPTS_MAX: u16 = 35;
/// Run time after which a CDC task's failure count is reset. It exceeds every single timeout (see
/// [`TRANSFER_DEADLINE_MS`]), so the task must have made progress.
pub const FOLLOW_STEADY_MS: u64 = 200_000;
/// Default time without progress after which a job is stalled. It exceeds a failover of the leader
/// or a worker, and is shorter than the retries after which CDC fails.
pub const STALL_AFTER_MS: u64 = 120_000;
/// Default time for which a job waits for an unreachable database.
pub const MAX_OUTAGE_MS: u64 = 7_200_000;

/// A reloaded table is swapped in once a catch-up pass takes at most this long, which is roughly
/// how long the other tables then pause. On a busier source, the swap happens after
/// `RELOAD_ROUNDS_MAX` passes.
pub const RELOAD_CAUGHT_UP_MS: u64 = 1_500;
pub const RELOAD_ROUNDS_MAX: usize = 8;
/// Maximum number of consecutive reloads that may fail because a table was altered again.
pub const RELOADS_IN_A_ROW_MAX: u32 = 5;
/// Number of times that the final verification may find new schema changes before the job stops
/// despite `--drift apply`.
pub const FINAL_SCHEMA_CHECKS_MAX: usize = 3;

/// Maximum amount of data verified while writes are blocked during a cutover: about one second of
/// work. The next constant limits the number of tables.
pub const CUTOVER_VERIFY_BYTES: u64 = 64 << 20;
pub const CUTOVER_VERIFY_TABLES: usize = 8;
/// Maximum time for comparing one translated view. Unlike a table, a view cannot be split, and its
/// cost is unknown: it may be a cross join that applications only query with a condition.
pub const SINGLE_VIEW_COMPARISON_MS: u64 = 300_000;
/// Maximum time for comparing all of a job's views.
pub const VIEW_COMPARISON_MS: u64 = 3 * SINGLE_VIEW_COMPARISON_MS;
/// The same during a cutover, which an operator waits for and which is not throttled.
pub const CUTOVER_VIEW_COMPARISON_MS: u64 = 60_000;
/// The same while writes are blocked: as long as the tables' verification, which runs beside it.
pub const BLOCKED_VIEW_COMPARISON_MS: u64 = 1_000;
/// Time for which the check for late writes stays valid. It is repeated if the commit point is
/// delayed, for example by a leader change.
pub const LATE_WRITE_CHECK_VALID_MS: u64 = 1_000;
/// Number of a group's members that may work during its write stop, however few connections are free.
pub(crate) const SWITCHING_MEMBERS_MIN: usize = 2;

pub const DIFFERENCES_PER_JOB: usize = 2_000;
/// A resync or repair needs permission to delete more than this many rows of a table, if they also
/// exceed the next constant's share of it. A lossy failover costs seconds of commits, whereas a wrong
/// source lacks most rows.
pub(crate) const DELETED_ROWS_MAX: u64 = 100;
pub(crate) const DELETED_PERCENT_MAX: u64 = 25;
/// A job of an older version reloads a larger table without a key instead of repairing it.
pub const STAGED_TABLE_BYTES_MAX: u64 = 4 << 30;
