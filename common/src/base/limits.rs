//! Sterna's size limits, queue capacities and timeouts, each with its rationale.

use serde::{Deserialize, Serialize};

/// Size at which a row batch is full. A single row may be larger.
pub const BATCH_BYTES: usize = 1 << 20;
/// Number of row batches queued between the reader and writer of one worker slot. Memory for
/// ordinary rows is slots x (queue + one being filled + one being written) x 1 MiB.
pub const BATCH_QUEUE: usize = 2;
/// Maximum size of a value. It equals the upper limit of max_allowed_packet in MySQL and MariaDB.
pub const CELL_BYTES_MAX: usize = 1 << 30;

/// Default partition size. A partition is one target transaction, whose rollback takes about as
/// long as its load, so it is kept to a few seconds of work.
pub const PARTITION_BYTES: u64 = 64 << 20;
/// Maximum expected load time of a partition at the measured throughput. A larger partition is
/// split, at bucket boundaries, before it starts.
pub const LOAD_MS_MAX: u64 = 30_000;
/// Default bucket size. A bucket is read with one index range scan.
pub(crate) const BUCKET_BYTES: u64 = 16 << 20;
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
/// Maximum number of buckets per table. This limits the size of the plan in the Raft log, at about
/// 20 bytes per bound.
pub const BUCKETS_PER_TABLE_MAX: u32 = 1 << 20;
/// Maximum number of hash slices in which a table is compared. Each scans the whole table.
pub(crate) const COMPARISON_SLICES_MAX: u32 = 16;
/// Maximum number of tasks that verify one table.
pub const VERIFY_PARTS_MAX: u32 = 1_024;
/// Maximum total size of the key bounds sampled from the target to split the verification of one
/// table.
pub const VERIFY_BOUNDS_BYTES_MAX: usize = 128 << 10;
/// Maximum number of partitions in a job.
pub const PARTITIONS_MAX: u32 = 4 << 20;

/// Maximum total size of a job's key bounds, which must fit in one Raft log entry.
pub(crate) const BOUND_BYTES_MAX: usize = 24 << 20;

/// Capacity of the leader's report queue: four reports from each of 1,000 workers. A worker sends
/// one periodic report per `REPORT_INTERVAL_MS`.
pub const REPORT_INBOX_MAX: usize = 4_096;
/// Maximum number of commands in a Raft log entry: about 100 KiB, or 10 ms of work.
pub const COMMANDS_PER_ENTRY_MAX: usize = 1_000;
/// Number of events that a coordinator retains, at about 80 bytes each. The oldest are dropped
/// first.
pub const EVENTS_MAX: usize = 20_000;
/// Number of audit records that the state keeps.
pub const AUDIT_RECORDS_MAX: usize = 20_000;
/// Default time for which the output of a password command is reused. A token of Amazon RDS lasts three times as long.
pub(crate) const SECRET_TTL_MS: u64 = 300_000;
/// Number of finished jobs retained for `sterna jobs`.
pub const ENDED_JOBS_MAX: usize = 100;
/// Maximum number of tables in a job, including table partitions. Every coordinator holds the plan
/// in memory, at about 1 KiB per column.
pub const TABLES_MAX: usize = 100_000;
/// Number of tables above which a plan is too large to copy or rebuild within a leader tick.
pub const LARGE_PLAN_TABLES: usize = 1_000;
/// Size, as JSON, of the pages in which a catalog, a plan or a job's status is transferred. Encoding
/// one page takes a few milliseconds, which delays no heartbeat.
pub const PAGE_BYTES: usize = 1 << 20;
/// Maximum size of a gRPC message.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Size of the chunks in which a Raft snapshot is transferred.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Maximum number of key ranges that one statement counts to check that they cover a table. Beyond
/// this, adjacent ranges are merged.
pub const COVERAGE_RANGES_MAX: usize = 128;

/// Timeout for a statement that should be fast, such as a fence, ledger or catalog access.
pub const STATEMENT_DEADLINE_MS: u64 = 30_000;
/// Timeout for a query of the source catalog, allowing for tens of thousands of tables on a busy
/// server.
pub const CATALOG_DEADLINE_MS: u64 = 180_000;
/// Lock timeout on the target while raising the fence. After it, the worker runs recovery and
/// retries.
pub const LOCK_WAIT_MS: u64 = 3_000;
/// Interval at which a worker looks for sessions that wait behind its locks.
pub const LOCK_POLL_MS: u64 = 250;
/// Time for which a blocking session may try to finish, counted from the last poll without a
/// conflict. One further poll and ending the session must fit into the rest of two seconds.
pub const LOCK_GRACE_MS: u64 = 1_000;
/// Size of the temporary file into which a work unit or a snapshot reads contended tables.
pub const READ_AHEAD_BYTES_MAX: u64 = 1 << 30;
/// Number of key ranges that a snapshot reads ahead, which the job's context must list.
pub const READ_AHEAD_RANGES_MAX: usize = 4_096;
/// Time that a writer spends resolving a partition's older transactions before it returns the work
/// unit.
pub const BEGIN_DEADLINE_MS: u64 = 60_000;
/// Timeout for a connection attempt.
pub const CONNECT_DEADLINE_MS: u64 = 10_000;
/// Timeout for reading or loading one batch, allowing for a 1 GiB row on a slow disk. A longer wait
/// means that the server hangs, as MariaDB does when its disk is full.
pub const TRANSFER_DEADLINE_MS: u64 = 180_000;
/// Timeout for one DDL statement, which may build all indexes of a table.
pub const DDL_DEADLINE_MS: u64 = 24 * 3_600_000;
/// Time without progress after which verification stops scanning the change log for recent changes.
pub const COMPARE_LOG_DEADLINE_MS: u64 = 60_000;
/// Maximum number of recently changed keys cached for verification tasks, at about 32 bytes each.
pub const COMPARE_KEYS_MAX: usize = 1 << 20;
/// Time that the write block waits for open write transactions. It is shorter than the default
/// write downtime limit.
pub const WRITE_BLOCK_WAIT_MS: u64 = 20_000;
/// Installing or removing write-blocking triggers fails if no table could be locked for this long.
pub const TRIGGER_LOCK_TIMEOUT_MS: u64 = 60_000;
/// Time that CDC setup waits for transactions that are open on the source.
pub const OPEN_TRANSACTIONS_WAIT_MS: u64 = 600_000;
/// Capacity of the event queue between the change log reader and the CDC task, which fills while
/// the target is written. A small transaction has about five events. The next constant limits the
/// queue in bytes.
pub const FOLLOW_EVENTS_QUEUE: usize = 16_384;
pub const FOLLOW_AHEAD_BYTES: usize = 32 << 20;
/// Time that a lagging CDC task waits for more changes before it commits.
pub const FOLLOW_LINGER_MS: u64 = 20;
/// Age above which a change indicates a backlog, so that it is batched with later changes instead
/// of committed alone.
pub const FOLLOW_BEHIND_MS: u64 = 300;
/// Maximum number of rows in the CDC apply buffer. The next constant limits it in bytes.
pub const APPLY_BUFFER_ROWS: u64 = 20_000;
pub const APPLY_BUFFER_BYTES: usize = 16 << 20;
/// Checkpoint interval while none of the job's tables change.
pub const IDLE_CHECKPOINT_MS: u64 = 10_000;
/// A CDC task that cannot commit for this long returns its lease.
pub const FOLLOW_STALL_MS: u64 = 60_000;
/// Interval at which a CDC task queries the end position and retention of the change log.
pub const FOLLOW_LOG_STATE_MS: u64 = 5_000;
/// Maximum replication lag at which the target is reported as in sync.
pub const FOLLOW_IN_SYNC_MS: u64 = 3_000;
/// Time after which change log data that is still unread counts as replication lag.
pub const FOLLOW_UNREAD_MS: u64 = 2_000;
/// Time without a successful query of the change log's state after which the lag is unknown.
pub const FOLLOW_LAG_UNKNOWN_MS: u64 = 3 * FOLLOW_LOG_STATE_MS;
/// Default number of consecutive failures of a work unit after which the job stops.
pub const ATTEMPTS_MAX: u16 = 8;
/// Lower bound of a job's snapshot session limit, which otherwise equals the target's writer limit.
pub const SNAPSHOT_SESSIONS_MIN: u32 = 16;
/// Keepalive interval of an idle snapshot session, which detects its loss and prevents idle
/// timeouts.
pub const SNAPSHOT_KEEPALIVE_MS: u64 = 5_000;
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
pub(crate) const MAX_OUTAGE_MS: u64 = 7_200_000;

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
/// Time for which the new side must have been caught up before writes are blocked.
pub const CUTOVER_STEADY_MS: u64 = 1_000;
/// A cutover is rejected if the lag exceeds `max_lag` by more than this. Otherwise it waits for
/// replication to catch up.
pub const CUTOVER_EXCESS_LAG_MS: u64 = 30_000;
/// Time that a cutover waits for the new side to catch up before it aborts.
pub const CUTOVER_CATCH_UP_MS: u64 = 600_000;
/// Time for which the check for late writes stays valid. It is repeated if the commit point is
/// delayed, for example by a leader change.
pub const LATE_WRITE_CHECK_VALID_MS: u64 = 1_000;
/// Number of a group's members that may work during its write stop, however few connections are free.
pub const SWITCHING_MEMBERS_MIN: usize = 2;
/// Timeout for each preparatory cutover step, allowing for triggers on ten thousand tables of a
/// busy server.
pub const CUTOVER_PREPARE_MS: u64 = 7_200_000;

/// Interval at which jobs that apply schema changes poll the source for new and altered tables.
pub const SCHEMA_POLL_MS: u64 = 60_000;

/// Binlog heartbeat interval. It determines how soon the end of an idle binlog is detected, and so
/// adds to a cutover's write downtime.
pub const LOG_HEARTBEAT_MS: u64 = 100;
/// A change log stream is reopened if it delivers nothing, not even a heartbeat, for this long. A
/// server's fsync can take several seconds.
pub const LOG_SILENCE_MS: u64 = 20_000;
/// Memory for the row events of source transactions whose commit has not been read yet. The excess
/// is spilled to a file.
pub const SPOOL_MEMORY_BYTES: usize = 64 << 20;
/// Maximum size of one source transaction in the spill file.
pub const SPOOL_BYTES_MAX: u64 = 64 << 30;

/// Maximum interval between two reports of a worker.
pub const REPORT_INTERVAL_MS: u64 = 250;
/// Interval between leader ticks when the leader is idle.
pub const TICK_MS: u64 = 100;

/// Timeout for one attempt by a worker to open a session with a coordinator. It is short so that a
/// leader change delays a worker by less than a second.
pub const DIAL_DEADLINE_MS: u64 = 1_000;
/// Maximum delay between two rounds of connection attempts to all coordinators, before 25% jitter.
pub const DIAL_BACKOFF_CAP_MS: u64 = 500;
/// Maximum number of coordinator addresses that a worker keeps, whether configured or learned from
/// redirects.
pub const COORDINATORS_KNOWN_MAX: usize = 16;
/// A worker tries another coordinator if the leader's stream is silent for this long, which is
/// eight report intervals.
pub const LEADER_SILENCE_MS: u64 = 2_000;
/// Number of revoked leases that a worker remembers, so that delayed directives cannot restart
/// them. Each takes about 200 bytes.
pub const LEASES_REMEMBERED_MAX: usize = 16_384;
/// Time that a work unit waits for the leader to confirm its lease before it modifies the target.
/// It covers a leader change.
pub const LEASE_CONFIRM_WAIT_MS: u64 = 5_000;
/// Number of report send times that a worker remembers. At one report per 20 ms, this covers a 5 s
/// lease.
pub const REPORTS_REMEMBERED_MAX: usize = 256;
/// Time that a work unit waits for its job context before it fails with a transient error.
pub const CONTEXT_DEADLINE_MS: u64 = 30_000;
/// Capacity of the queue through which work units notify the runner of prepared transactions. The
/// runner always drains it.
pub const PREPARED_QUEUE: usize = 64;
/// Maximum number of row batches that a work unit holds: one being read, the queue, and one being
/// written. A batch of n MiB counts as n, and one at or above the limit is processed alone.
pub const BATCHES_IN_FLIGHT: usize = BATCH_QUEUE + 2;
/// Size above which a row must reserve memory from the worker's budget for long rows.
pub const LONG_ROW_BYTES: usize = BATCHES_IN_FLIGHT * BATCH_BYTES;
/// Memory budget for long rows, shared by all slots of a worker. Each row exists in three copies,
/// which makes 192 of the worker's 256 MiB.
pub const LONG_ROWS_BYTES: usize = 64 << 20;
/// Time that a long row waits for memory budget before it is read anyway. MySQL waits 600 s for
/// Sterna's reader.
pub const LONG_ROW_WAIT_MS: u64 = 120_000;
/// Time for which a worker retries a decided commit before it returns the work unit.
pub const COMMIT_DEADLINE_MS: u64 = 60_000;
/// Time that a stopped work unit has to roll back before its connections are closed.
pub const UNIT_STOP_MS: u64 = 10_000;
/// Time that a stopping worker waits for the commit decision on a prepared transaction, which
/// usually takes milliseconds.
pub const STOP_DECISION_MS: u64 = 1_000;
/// Time that an exiting worker waits for the leader to process its last acknowledgments, and again
/// for the leader to close the stream.
pub const SHUTDOWN_ACK_MS: u64 = 2_000;
/// Time that a draining worker lets its work units finish. A partition normally takes a few
/// seconds.
pub const DRAIN_MS: u64 = 60_000;
/// Number of tables whose keys are sampled concurrently during inspection.
pub const SAMPLES_AT_ONCE: usize = 4;

/// Maximum number of differing rows reported in detail per key range; the next constant applies per
/// job. All differences are counted.
pub const DIFFERENCES_PER_RANGE: usize = 200;
pub const DIFFERENCES_PER_JOB: usize = 2_000;
/// Maximum number of row hashes that a comparison sorts in memory, at 48 bytes each.
pub const PAIRED_ROWS_MAX: u64 = 128 << 10;
/// Maximum size of the rows that a repair buffers. The next constant limits the rows per
/// transaction.
pub const REPAIR_BYTES: usize = 32 << 20;
pub const REPAIR_ROWS: u64 = 500_000;
/// A resync or repair needs permission to delete more than this many rows of a table, if they also
/// exceed the next constant's share of it. A lossy failover costs seconds of commits, whereas a wrong
/// source lacks most rows.
pub(crate) const DELETED_ROWS_MAX: u64 = 100;
pub(crate) const DELETED_PERCENT_MAX: u64 = 25;
/// Number of times that differing rows are rechecked before they are reported as still changing.
/// The next constant is the delay between rechecks.
pub const RECHECK_ROUNDS: u32 = 8;
pub const RECHECK_DELAY_MS: u64 = 250;
/// Time that a recheck waits for replication to reach the end of the source's change log.
pub const POSITION_WAIT_MS: u64 = 60_000;
/// Length at which the values of a differing row are truncated for display.
pub(crate) const VALUE_SHOWN_BYTES: usize = 200;

/// The limits that an operator or a test can configure. All others are constants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// A worker that has not reported for this long loses its leases.
    pub lease_ms: u64,
    /// Time that a disconnected worker has to reconnect before it loses its leases.
    pub reconnect_ms: u64,
    /// Maximum number of concurrent partitions per job, in addition to the limits set by worker
    /// slots and the target.
    pub partitions_in_flight_max: u32,
    /// Number of consecutive failures of a work unit after which the job stops.
    pub attempts_max: u16,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            lease_ms: 5_000,
            reconnect_ms: 2_000,
            partitions_in_flight_max: 4_096,
            attempts_max: ATTEMPTS_MAX,
        }
    }
}

impl Limits {
    /// Returns the time without a leader after which a worker stops its work. It exceeds a failover
    /// plus a lease, so a leader change wastes no copied rows. Safety depends only on the fence.
    pub fn self_stop_ms(&self) -> u64 {
        self.lease_ms * 3
    }

    /// Returns the minimum time for which a worker keeps its leases after sending a report that the
    /// leader processed: the shorter of the lease and reconnect timeouts. A new leader waits a full
    /// lease period.
    pub fn keep_ms(&self) -> u64 {
        self.lease_ms.min(self.reconnect_ms)
    }
}
