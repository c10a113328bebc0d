//! Imports the items that released versions exported, by their released paths. Removing or moving
//! an item without a re-export in the crate's `compat.rs` fails the build of the tests.

#![allow(deprecated, unused_imports)]

use common::archive::retain::{Candidate as _, Keep as _, hold as _, kept as _};
use common::archive::{
    ABANDONED as _, ABANDONED_MS as _, DataObject as _, FORMAT as _, GivenUp as _, Kind as _,
    MANIFEST as _, Manifest as _, Moment as _, SCHEMA as _, SCHEMES as _, Source as _, Stored as _,
    Table as _, backup_name as _, given_up as _, is_archive as _, is_backup_name as _,
    is_of_job as _, sha256 as _, taken_at as _,
};
use common::bounds::{Bounds as _, KeyBound as _, KeyRange as _, KeySample as _};
use common::canonical::{
    canonical_decimal as _, canonical_inet as _, date_parts as _, digits as _, expanded as _,
    int_range as _, is_date as _, is_zero_date as _, parts as _, strip_fraction as _, uuid as _,
};
use common::cell::Words as _;
use common::change::cascade::{
    Cascade as _, Cascades as _, Due as _, Fate as _, Missed as _, acts as _, cells as _,
    differ as _, obstacle as _,
};
use common::change::net::{
    Contradiction as _, Net as _, NetChanges as _, Patch as _, Row as _, each as _,
};
use common::change::{
    Apart as _, Aside as _, ChangeBatch as _, ChangeCounts as _, DriftMode as _, FollowMode as _,
    FollowProgress as _, Joining as _, LogFacts as _, LogOrder as _, LogState as _, Mark as _,
    Op as _, Position as _, Secured as _,
};
use common::check::Verdict as _;
use common::check::{Check as _, End as _, Grade as _};
use common::code::{Code as _, ErrorClass as _, Failure as _};
use common::condition::{
    Between as _, checks as _, deferred as _, generated as _, index_on as _, is_of_check as _,
    reads as _, translate as _, where_clause as _,
};
use common::cut::{AcceptedLoss as _, Cut as _, accepted as _};
use common::cutover::back::{
    check as _, closed as _, comparing as _, foreseen as _, is_mapped as _, only_where_asked as _,
    stream as _,
};
use common::cutover::definitions::{
    acting as _, beside_dropped as _, foreseen as _, is_made as _, left as _, makes_keys as _,
    unknown as _,
};
use common::cutover::numbers::carried as _;
use common::cutover::{
    Act as _, CutoverOptions as _, Hook as _, HookCall as _, HookKind as _, HookRun as _,
    Move as _, Number as _, Proven as _, Reverse as _, Side as _, Stop as _, decide as _,
    estimated_stop_ms as _, is_near as _, lag as _,
};
use common::detached::partitions as _;
use common::detect::{FailureDetector as _, Health as _};
use common::digest::{Digest as _, RowHasher as _};
use common::directive::{
    Ack as _, Busy as _, Directive as _, Directives as _, JobContext as _, Order as _,
    Outcome as _, Progress as _, Reconciliation as _, Report as _, directives as _, outline as _,
    reconcile as _,
};
use common::endpoint::Endpoint as _;
use common::engine::archive::{
    Named as _, OBJECTS as _, PARTITIONS as _, Part as _, Planned as _, Until as _,
    as_planned as _, database as _, place as _, planned as _, shown as _, taking as _, time as _,
};
use common::engine::catalogue::{
    BYTES as _, Entries as _, Entry as _, TEXT as _, binary as _, chars as _, decimal as _,
    int as _, of as _, unsigned as _, values as _,
};
use common::engine::keys::{
    Referring as _, called as _, drop_prefixes as _, drop_special_indexes as _, is_unique as _,
    map_foreign_keys as _, not_made as _, not_null_keys as _, note_collations as _, obstacle as _,
    place_of as _, type_name as _,
};
use common::engine::names::shorten as _;
use common::engine::spelling::{Spelled as _, canonical as _, is_texty as _, mentions as _};
use common::engine::theirs::{Part as _, Said as _, Theirs as _, ours as _};
use common::engine::url::{decoded as _, encoded as _, is_same_place as _};
use common::engine::{
    Comments as _, Dialect as _, Ends as _, Facts as _, Flavour as _, Fold as _, HIDDEN_ROWID as _,
    Keys as _, Kin as _, Lexis as _, Longest as _, Mapping as _, Names as _, Objects as _,
    Renamed as _, other_flavour as _,
};
use common::epoch::{Epoch as _, Lease as _, TxnId as _, Unit as _};
use common::expression::computed::write as _;
use common::expression::{Expression as _, bind as _, no_column as _};
use common::family::{Family as _, above as _, wholes as _};
use common::fault::{Action as _, Armed as _, Armory as _, Fault as _, parse as _};
use common::fidelity::{
    Acceptance as _, ColumnVerdict as _, Loss as _, PossibleLoss as _, Verdict as _,
};
use common::id::{
    JobId as _, JobUid as _, Millis as _, PartitionNo as _, TableNo as _, TaskNo as _,
    WorkerId as _,
};
use common::job::archive::{Chain as _, Since as _, problems as _};
use common::job::{
    Chain as _, Change as _, DriftMode as _, Dropped as _, Endpoint as _, FollowMode as _,
    JobSpec as _, Parallel as _, Problem as _, Purpose as _, Reload as _, SecretRef as _,
    Since as _, THROTTLE as _, TargetMode as _, VerifyMode as _, changes as _,
    is_one_migration as _, only as _,
};
use common::job_file::{
    Entry as _, FileProblem as _, Node as _, VERSION as _, Value as _, differences as _, flat as _,
    has_password as _, has_secret_option as _, merge as _, read as _, read_throttle as _,
    remove as _, tree as _, unknown_keys as _,
};
use common::job_file::{nearest as _, parse_bytes as _};
use common::json::{canonical as _, is_document as _};
use common::limits::{
    ATTEMPTS_MAX as _, ATTEND_BACKOFF_CAP_MS as _, ATTEND_DEADLINE_MS as _, BATCH_BYTES as _,
    BATCH_QUEUE as _, BATCHES_IN_FLIGHT as _, BEGIN_DEADLINE_MS as _, BOUND_BYTES_MAX as _,
    BUCKET_BYTES as _, BUCKETS_PER_TABLE_MAX as _, CATALOG_DEADLINE_MS as _, CELL_BYTES_MAX as _,
    COMMANDS_PER_ENTRY_MAX as _, COMMIT_DEADLINE_MS as _, COMPARE_KEYS_MAX as _,
    COMPARE_LOG_DEADLINE_MS as _, CONNECT_DEADLINE_MS as _, CONTEXT_DEADLINE_MS as _,
    COORDINATORS_KNOWN_MAX as _, CUTOVER_BEHIND_MS as _, CUTOVER_LOOKED_MS as _,
    CUTOVER_NEAR_MS as _, CUTOVER_PREPARE_MS as _, CUTOVER_PROVE_BYTES as _,
    CUTOVER_PROVE_TABLES as _, CUTOVER_STEADY_MS as _, DEFINE_DEADLINE_MS as _,
    DIFFERENCES_PER_JOB as _, DIFFERENCES_PER_RANGE as _, DRAIN_MS as _, ENDED_JOBS_MAX as _,
    EVENTS_MAX as _, FOLLOW_AHEAD_BYTES as _, FOLLOW_ATTEMPTS_MAX as _, FOLLOW_BEHIND_MS as _,
    FOLLOW_EVENTS_QUEUE as _, FOLLOW_IDLE_MARK_MS as _, FOLLOW_IN_SYNC_MS as _,
    FOLLOW_LINGER_MS as _, FOLLOW_LOG_STATE_MS as _, FOLLOW_PATIENCE_MS as _,
    FOLLOW_SET_BYTES as _, FOLLOW_SET_ROWS as _, FOLLOW_STEADY_MS as _, FOLLOW_UNHEARD_MS as _,
    FOLLOW_UNREAD_MS as _, FRESH_WAIT_MS as _, GATE_WAIT_MS as _, GOODBYE_MS as _,
    GROUP_BYTES as _, GUARDS_PATIENCE_MS as _, LAST_LOOKS_MAX as _, LEADER_SILENCE_MS as _,
    LEASES_REMEMBERED_MAX as _, LOAD_MS_MAX as _, LOCK_WAIT_MS as _, LOG_HEARTBEAT_MS as _,
    LOG_SILENCE_MS as _, LONG_ROW_BYTES as _, LONG_ROW_WAIT_MS as _, LONG_ROWS_BYTES as _,
    LOOK_AGAIN_MS as _, LOOK_AGAIN_ROUNDS as _, LOOK_FOR_TABLES_MS as _, Limits as _,
    MESSAGE_BYTES_MAX as _, OPEN_TRANSACTIONS_WAIT_MS as _, PAIRED_ROWS_MAX as _,
    PARTITION_BYTES as _, PARTITIONS_MAX as _, POSITION_WAIT_MS as _, PREPARED_QUEUE as _,
    RELOAD_NEAR_MS as _, RELOAD_ROUNDS_MAX as _, RELOADS_IN_A_ROW_MAX as _, REPAIR_BYTES as _,
    REPAIR_ROWS as _, REPORT_INBOX_MAX as _, REPORT_INTERVAL_MS as _, REPORTS_REMEMBERED_MAX as _,
    SAMPLES_AT_ONCE as _, SNAPSHOT_CHUNK_BYTES as _, SPLIT_BYTES_MIN as _, SPOOL_BYTES_MAX as _,
    STATEMENT_DEADLINE_MS as _, STOP_DECISION_MS as _, TICK_MS as _, TRANSFER_DEADLINE_MS as _,
    UNIT_STOP_MS as _, VALUE_SHOWN_BYTES as _, VERIFY_BOUNDS_BYTES_MAX as _, VERIFY_PARTS_MAX as _,
};
use common::mapping::canonical_of as _;
use common::mapping::catalogue::{Entry as _, of as _};
use common::mapping::page::types as _;
use common::mapping::{
    Mapped as _, Origin as _, accept_anew as _, as_read as _, cast_of as _, map_onto as _,
    map_tables as _, origin as _, other_flavour as _,
};
use common::naming::{
    Parents as _, Unmapped as _, as_typed as _, candidates as _, default_move as _,
    default_schema as _, is_helper as _, missed as _, moves as _, onto as _, refuse_moves as _,
    schema_in_target as _, target as _,
};
use common::nearest::nearest as _;
use common::partition::{
    Split as _, buckets_of as _, class_of as _, hash_bucket as _, partitions_of as _,
};
use common::plan::{
    Loaded as _, PartitionSpec as _, Plan as _, TablePlan as _, as_planned as _,
    buckets_wanted as _, not_carried as _, plan as _, plan_among as _, thin as _,
    with_own_rules as _,
};
use common::retry::wait_ms as _;
use common::revision::{earlier as _, is_asked as _, makes as _, of as _, revise as _};
use common::rules::{
    ColumnRule as _, ComputedColumn as _, HASH_CHARS as _, Mask as _, SecretRef as _,
    TableRule as _, Trim as _, TypeCast as _,
};
use common::schedule::schedule as _;
use common::schema::needs::{of_chosen as _, settle as _};
use common::schema::{
    CanonicalType as _, Catalog as _, CellForm as _, CheckConstraint as _, Column as _,
    ColumnDefault as _, EndpointFacts as _, Engine as _, ForeignKey as _, Generated as _,
    Index as _, IndexColumn as _, InspectedTable as _, KeyBound as _, KeyRange as _,
    KeySample as _, LogFacts as _, Member as _, ObjectStage as _, Partial as _, SchemaObject as _,
    SourceMark as _, TableRef as _, TableSchema as _, There as _,
};
use common::shape::{
    Shaped as _, Shaping as _, objects as _, refuse_unmasked as _, renamed as _, shape as _,
    shape_among as _,
};
use common::size::parse_bytes as _;
use common::state::{
    Applied as _, Command as _, Cutover as _, Decided as _, Decision as _, Ending as _, Entry as _,
    Event as _, EventKind as _, Intent as _, Job as _, Partition as _, Phase as _, Rejected as _,
    SourceProof as _, Stage as _, State as _, Step as _, TableTotals as _, Task as _,
    TaskStage as _, Violation as _, Worker as _, WorkerHello as _, refusal as _, too_long as _,
};
use common::status::{
    API_VERSION as _, CutoverStatus as _, DifferingStatus as _, FollowStage as _,
    FollowStatus as _, JobLine as _, JobStatus as _, JobsStatus as _, NO_WORKER as _,
    PartitionCounts as _, PeerLine as _, PeersStatus as _, ReverseStatus as _, StepTook as _,
    TableProof as _, TableStatus as _, TaskCounts as _, ThrottleStatus as _, TransactionLine as _,
    TransactionsStatus as _, VerifyStatus as _, WorkerStatus as _, WorkersStatus as _,
    cutover_status as _, event_line as _, exit_code as _, follow_status as _, job_status as _,
    jobs_status as _, transactions_status as _, workers_status as _,
};
use common::task::{
    Compared as _, Drain as _, FollowTo as _, Join as _, Part as _, ResolveUnit as _, Settled as _,
    Survey as _, TargetCut as _, TaskKind as _, TaskResult as _,
};
use common::throttle::{
    Ahead as _, Answer as _, Clock as _, Days as _, End as _, Gate as _, Held as _, KEEP_MS as _,
    Kind as _, Level as _, Loads as _, Obeyed as _, Obeys as _, Orders as _, Pace as _, Place as _,
    Probe as _, Rate as _, Reason as _, Replica as _, Seen as _, Shares as _, Subject as _,
    Throttle as _, Throttled as _, Throttles as _, WHOLE as _, Watch as _, Window as _, ahead as _,
    bytes_rate as _, is_zone as _, obeys as _, parse_bytes_rate as _, parse_rows_rate as _,
    parse_time as _, rows_rate as _, time as _, time_left as _,
};
use common::transform::computed::{int_range as _, write as _};
use common::transform::uuid::Spelling as _;
use common::transform::{Expression as _, HASH_CHARS as _, no_column as _};
use common::transform::{Freed as _, Transform as _};
use common::turn::{due as _, turn as _};
use common::two_phase::{decide as _, intake as _};
use common::value::{CellCursor as _, Cells as _, DigestColumn as _, Held as _, RowBatch as _};
use common::verify::fold::{
    BUCKETS_MAX as _, Bucket as _, Buckets as _, Folder as _, Hashes as _, Words as _,
    buckets_for as _, words_of as _,
};
use common::verify::keys::{are_due as _, failure as _, missing as _};
use common::verify::pair::{
    Rows as _, Shown as _, Suspect as _, classes as _, counts as _, difference as _, pair as _,
    state as _,
};
use common::verify::plan::plan as _;
use common::verify::schema::differences as _;
use common::verify::since::{
    AS_IT_IS as _, again as _, changed as _, differences as _, failure as _, gone as _,
    lacking as _, left as _, listed as _, lost as _, note as _, replan as _,
};
use common::verify::{
    Class as _, ColumnDifference as _, Counts as _, Difference as _, DifferingRange as _,
    Examined as _, RepairOptions as _, Repaired as _, SchemaDifference as _, TableRange as _,
    TableVerdict as _, VerifyOptions as _,
};
use common::view::{ChangeRates as _, ClusterView as _, FollowSeen as _, WorkerView as _};
use coordinator::metrics::Metric as _;
use coordinator::raft::{
    Connect as _, Consensus as _, Ground as _, OpenFile as _, Peer as _, PeerStatus as _,
    ProposeError as _, RaftConfig as _, RaftFigures as _, RaftService as _, Role as _,
    StartError as _, Strike as _,
};
use coordinator::{Coordinator as _, CoordinatorConfig as _, StartError as _, start as _};
use proto::{
    ConvertError as _, FAILURE_KEY as _, FORWARDED_KEY as _, LEADER_KEY as _, failure_of as _,
    from_json as _, status_of as _, to_json as _,
};
use worker::bench::infile::{FORMAT as _, stream as _};
use worker::bench::{Encoder as _, Field as _, Shape as _, decode_row as _};
use worker::checks::kin::{are_closed_together as _, check as _, refuse as _};
use worker::checks::rehearsal::{check as _, is_due as _};
use worker::checks::{
    Doomed as _, before_job as _, doomed as _, in_the_way as _, notes as _, run as _, worst as _,
};
use worker::connector::archive::bucket::{Bucket as _, Created as _, Entry as _};
use worker::connector::archive::check::{Checked as _, Damage as _, Depth as _, check as _};
use worker::connector::archive::keepers::Keepers as _;
use worker::connector::archive::parent::{
    check_database as _, check_tables as _, end_of as _, fitted as _, secured as _,
};
use worker::connector::archive::shelf::{
    Link as _, Remnant as _, Shelved as _, State as _, Summary as _, backups as _, chain as _,
    choose as _, database as _, delete as _, finished as _, folder_of as _, give_up as _,
    latest as _, manifest as _, now as _, publish as _, strays as _, strays_of as _, sweep as _,
};
use worker::connector::archive::{Archive as _, Bucket as _, name_for as _};
use worker::connector::changes::{
    ALWAYS as _, Added as _, ApplyWork as _, ChangeStream as _, Drift as _, Effect as _,
    Event as _, Exchange as _, FetchRequest as _, Marks as _, Origin as _, SecureWork as _,
    StreamRequest as _, TargetApplier as _, WATCHED as _, lost_indexes as _, mark_of as _,
    other_defaults as _, passes as _,
};
use worker::connector::demo::{TableProof as _, create as _, proof as _};
use worker::connector::guard::{
    GUARDS as _, GuardWork as _, Guardable as _, Place as _, WatchWork as _,
};
use worker::connector::identity::{Sign as _, Signs as _, lock_name as _};
use worker::connector::mysql::Mysql as _;
use worker::connector::mysql::binlog::compress::{uncompress as _, uncompress_value as _};
use worker::connector::mysql::binlog::ddl::{
    Meaning as _, Names as _, Touched as _, Written as _, Xid as _, meaning as _,
};
use worker::connector::mysql::binlog::facts::{
    altered as _, is_replica as _, log_facts as _, logs_cascades as _, of_tables as _, rights as _,
    unusable as _,
};
use worker::connector::mysql::binlog::group::{Frames as _, Group as _, Gtid as _, Notice as _};
use worker::connector::mysql::binlog::gtid::Executed as _;
use worker::connector::mysql::binlog::kept::{Kept as _, Rule as _, kept as _};
use worker::connector::mysql::binlog::log::{
    Asked as _, LogFile as _, Status as _, bare as _, check as _, either as _, end as _,
    executed_at as _, files as _, given as _, identity as _, off as _, reaches as _, refused as _,
    replica_id as _, replica_uuid as _, status as _,
};
use worker::connector::mysql::binlog::position::{
    Place as _, Point as _, file_number as _, order_of as _,
};
use worker::connector::mysql::binlog::row::RowDecoder as _;
use worker::connector::mysql::binlog::rows::{
    Kind as _, Known as _, Rows as _, TRUNCATE as _, kind as _, names_of as _, table_id as _,
};
use worker::connector::mysql::binlog::secure::{
    log_state as _, release as _, secure as _, try_stream as _,
};
use worker::connector::mysql::binlog::source::Source as _;
use worker::connector::mysql::binlog::statement::Statement as _;
use worker::connector::mysql::binlog::stream::Stream as _;
use worker::connector::mysql::binlog::value::charset::{Charset as _, Wide as _};
use worker::connector::mysql::binlog::value::{
    Cell as _, LONGLONG as _, TIMESTAMP2 as _, Wire as _,
};
use worker::connector::mysql::binlog::witness::{Heard as _, Tables as _, hear as _};
use worker::connector::mysql::infile::{FORMAT as _, stream as _};
use worker::connector::others::{Others as _, ago as _, judged as _};
use worker::connector::own::{
    by_server as _, count as _, count_savepoint as _, is_also as _, process as _, savepoints as _,
    sent as _, server as _,
};
use worker::connector::pieces::{Piece as _, Read as _};
use worker::connector::postgres::Postgres as _;
use worker::connector::postgres::copytext::{
    Encoder as _, Field as _, adopt_row as _, decode_cell as _, decode_row as _, escape as _,
    is_escaped as _, unescape as _,
};
use worker::connector::postgres::types::{
    Kind as _, Shape as _, VALUES_PINNED as _, bit_width as _, kind as _, select as _, shape as _,
};
use worker::connector::search::{
    Among as _, Search as _, columns_at as _, columns_named as _, orphans as _, planned as _,
};
use worker::connector::sqlite::Sqlite as _;
use worker::connector::sqlite::demo::{TableProof as _, create as _, proof as _};
use worker::connector::{
    ApplyWork as _, ChangeStream as _, CheckRequest as _, ClientCertificate as _, Connector as _,
    Current as _, DefineWork as _, Error as _, Exchange as _, FetchRequest as _, Followable as _,
    Gauge as _, GuardWork as _, Guardable as _, Held as _, Inspection as _, Kept as _,
    LOCK_WAIT as _, Machine as _, Occupied as _, Origin as _, Others as _, Past as _, Place as _,
    Portion as _, ReadRequest as _, Recovered as _, Refused as _, Rehearsed as _, ResolveWork as _,
    Result as _, Role as _, Room as _, SecureWork as _, Sign as _, Signs as _, SourceReader as _,
    StreamRequest as _, TargetApplier as _, TargetWriter as _, Waiting as _, WatchWork as _,
    Writable as _, beside as _, open as _,
};
use worker::hook::run as _;
use worker::preview::{Preview as _, ddl as _, preview as _};
use worker::secret::Secrets as _;
use worker::slots::{drop as _, list as _};
use worker::{
    Asks as _, Figures as _, StartError as _, WorkerConfig as _, WorkerHandle as _, start as _,
};
