//! Creates, validates and drops a job's publication and logical replication slot on the source.
//! Both are named after the job. The publication is created first, because logical decoding looks
//! it up as of each change. A job that reads a DBA's publication has only a slot.

use std::collections::BTreeSet;
use std::time::Duration;

use common::base::error_code::Code;
use common::base::id::{JobUid, TableNo};
use common::base::limits;
use common::base::remedy::{Action, Remedy};
use common::cdc::{Position, StartPosition};
use common::plan::TablePlan;
use common::schema::{PartitionRole, TableSchema};
use connector_base::{CaptureSetupRequest, CdcResource, Error, LeaseCheck, Result, Role};
use tokio::time::{Instant, sleep, timeout};

use super::catalog_lookup::{self, StreamCatalog};
pub(crate) use super::position::slot_name;
use super::position::{self, HistoryMark, SlotIdentity, XidSnapshot};
use super::replica_identity::publishable_relations;
use super::schema_poll::{PolledPublication, SchemaPoller};
use super::{failover_slots, output_plugin, prerequisites, replica_identity, standby, timeline};
use crate::catalog::table_queries::partition_tree_sql;
use crate::connection::lock_holders;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;
use crate::error::PgError;

/// SQLSTATE for a replication slot that another session is using.
const SLOT_IN_USE: &str = "55006";
/// SQLSTATE for a replication slot that does not exist.
const SLOT_MISSING: &str = "42704";
/// Maximum number of transactions listed in an error message.
const LISTED_MAX: usize = 5;
/// Maximum number of tables published or unpublished in one transaction. Each takes up to two of
/// the server's lock slots, of which there are about 6,400 by default.
const TABLES_PER_TRANSACTION: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between liveness checks of the session that holds the job's advisory lock.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Creates the job's publication and replication slot, and returns the start position for CDC.
/// Removes both again on failure. Implements `CdcSource::establish_start_position`.
pub(crate) async fn set_up_replication(
    host: &PgEndpoint,
    mut work: CaptureSetupRequest,
) -> Result<StartPosition> {
    let mut session = host.open(Role::Source, PgPurpose::Ddl).await?;
    // The definitions are moved out and back, because a large job has no memory for another copy.
    let schemas: Vec<TableSchema> = captured(&mut work.tables, &work.skipped)
        .map(|plan| std::mem::take(&mut plan.source))
        .collect();
    let (name, current) = (slot_name(&work.job), &work.current);
    // Drop the leftovers of an earlier attempt, or what the job used before a resync.
    drop_slot_and_publication(&mut session, &name, current).await?;
    let options = prerequisites::CaptureOptions {
        sets_identity: work.sets_identity,
        publication: work.publication.as_deref(),
        suggests_publication: false,
        defers_tables: true,
    };
    if let Some(failure) =
        prerequisites::unmet_prerequisites(&mut session, host, &schemas, options).await?
    {
        return Err(Error {
            class: common::base::error_code::ErrorClass::Permanent,
            failure,
        });
    }
    for (plan, source) in captured(&mut work.tables, &work.skipped).zip(schemas) {
        plan.source = source;
    }
    let result = create_publication_and_slot(host, &mut session, &name, &work).await;
    match result {
        Ok(start) => Ok(start),
        Err(error) => {
            // An abandoned slot would retain WAL indefinitely.
            let mut other = host.open(Role::Source, PgPurpose::Ddl).await?;
            drop_slot_and_publication(&mut other, &name, current).await?;
            Err(error)
        }
    }
}

/// Returns the `tables` whose numbers are not `skipped`.
fn captured<T>(
    tables: impl IntoIterator<Item = T>,
    skipped: &BTreeSet<TableNo>,
) -> impl Iterator<Item = T> {
    let numbered = (0u32..).map(TableNo).zip(tables);
    numbered.filter_map(|(no, table)| (!skipped.contains(&no)).then_some(table))
}

async fn create_publication_and_slot(
    host: &PgEndpoint,
    session: &mut PgSession,
    name: &str,
    work: &CaptureSetupRequest,
) -> Result<StartPosition> {
    let deadline = Instant::now() + Duration::from_millis(limits::OPEN_TRANSACTIONS_WAIT_MS);
    let external = work.publication.as_deref();
    let publication = if let Some(external) = external {
        PolledPublication::External(external.to_owned())
    } else {
        replica_identity::set_identity_lock(session, true).await?;
        let published = create_publication(host, session, name, work).await;
        // Release the lock even after a failure, because cleanup needs it.
        let unlocked = replica_identity::set_identity_lock(session, false).await;
        published.and(unlocked)?;
        PolledPublication::Own(name.to_owned())
    };
    // Poll the catalog before the start position, so that every later schema change is detected.
    let mut poller =
        SchemaPoller::new(host, publication, &Position::default()).skip(work.skipped.clone());
    let mut catalog = StreamCatalog::new(host, catalog_lookup::open_catalog_session(host).await?);
    poller.poll(&mut catalog, &work.tables).await?;
    drop(catalog);
    work.current.still_ours().await?;
    let is_failover = work.may_fail_over && failover_slots::supports_failover_slots(session);
    let lsn = create_slot(host, session, name, is_failover, deadline).await?;
    // A standby has replayed, and so made visible, every commit before the slot's position.
    if !session.server.in_recovery {
        wait_for_open_transactions(session, deadline, &[]).await?;
    }
    let server_run = timeline::server_run(session).await?;
    poller.mark = Some(HistoryMark::without_commit(server_run, lsn));
    Ok(StartPosition {
        position: poller.position(lsn),
        identity: read_identity(session, host, name, external).await?.encode(),
    })
}

async fn create_publication(
    host: &PgEndpoint,
    session: &mut PgSession,
    name: &str,
    work: &CaptureSetupRequest,
) -> Result<()> {
    let plans: Vec<&TablePlan> = captured(&work.tables, &work.skipped)
        .filter(|plan| prerequisites::is_logged(&plan.source))
        .collect();
    let known: BTreeSet<String> = plans.iter().map(|plan| source_name(host, plan)).collect();
    let mut statements = vec![create_publication_sql(session, name)];
    let no_tables = plans.is_empty().then_some(&plans[..]);
    for batch in plans.chunks(TABLES_PER_TRANSACTION).chain(no_tables) {
        let published = published_tables(host, session, batch, &known)
            .await?
            .join(", ");
        if !published.is_empty() {
            statements.push(format!(
                "ALTER PUBLICATION {} ADD TABLE {published}",
                ident(name)
            ));
        }
        let tables: Vec<TableSchema> = batch.iter().map(|plan| plan.source.clone()).collect();
        statements.extend(
            replica_identity::set_identity_statements(
                session,
                host,
                name,
                &tables,
                work.sets_identity,
            )
            .await?,
        );
        work.current.still_ours().await?;
        session
            .run(&std::mem::take(&mut statements).join("; "))
            .await?;
    }
    Ok(())
}

fn source_name(host: &PgEndpoint, plan: &TablePlan) -> String {
    qualified(
        host.schema_of(plan.source.schema.as_deref()),
        &plan.source.name,
    )
}

/// Returns the entries of `tables` in the publication. A partitioned table is listed only if all its
/// partitions are `known` to the job. Listing it also publishes future partitions, so that they are
/// reported as schema changes instead of being missed.
async fn published_tables(
    host: &PgEndpoint,
    session: &mut PgSession,
    tables: &[&TablePlan],
    known: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let mut published = Vec::with_capacity(tables.len());
    for plan in tables {
        let table = source_name(host, plan);
        if plan.source.member.is_some() && !session.server.has(Feature::PublishedPartitionedTables)
        {
            let members = publishable_relations(session, host, plan).await?;
            published.extend(members.iter().map(|table| format!("ONLY {table}")));
            continue;
        }
        let native = plan.form == common::schema::CellForm::Native;
        if plan.source.member == Some(PartitionRole::Root) && native {
            let leaves = format!(
                "SELECT n.nspname::text, c.relname::text FROM {} t JOIN pg_catalog.pg_class c ON c.oid \
                 = t.relid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE t.isleaf",
                partition_tree_sql(&format!("{}::regclass", quote_literal(&table)))
            );
            let leaves = session.rows(&leaves).await?;
            let all = leaves.into_iter().all(|row| {
                let mut cells = row.into_iter().flatten();
                let leaf = cells.next().zip(cells.next());
                leaf.is_some_and(|(schema, name)| known.contains(&qualified(&schema, &name)))
            });
            if !all {
                continue;
            }
        }
        published.push(format!("ONLY {table}"));
    }
    Ok(published)
}

fn create_publication_sql(session: &PgSession, name: &str) -> String {
    // Otherwise PostgreSQL 18 rejects updates to tables with stored generated columns and REPLICA
    // IDENTITY FULL.
    let generated = if session.server.has(Feature::PublishedGeneratedColumns) {
        " WITH (publish_generated_columns = stored)"
    } else {
        ""
    };
    // By default, every operation is published, under the name of the leaf partition.
    format!("CREATE PUBLICATION {}{generated}", ident(name))
}

/// Creates the replication slot and returns its LSN. The server waits for open and prepared
/// transactions even after the client disconnects, so on timeout the backend is terminated from a
/// second session.
async fn create_slot(
    host: &PgEndpoint,
    session: &mut PgSession,
    name: &str,
    is_failover: bool,
    deadline: Instant,
) -> Result<u64> {
    // Slot creation waits on transaction locks, which `lock_timeout` would interrupt.
    session.run("SET lock_timeout = 0").await?;
    let failover = if is_failover {
        ", failover => true"
    } else {
        ""
    };
    let sql = format!(
        "SELECT lsn::text FROM pg_catalog.pg_create_logical_replication_slot({}, 'pgoutput'{failover})",
        quote_literal(name)
    );
    let pid = session.server.pid;
    let longer_ms = limits::OPEN_TRANSACTIONS_WAIT_MS * 2;
    let created = timeout_at(deadline, session.rows_within(&sql, longer_ms)).await;
    match created {
        Some(rows) => {
            let cell = rows
                .map_err(output_plugin::add_remedy_if_denied)?
                .into_iter()
                .next()
                .and_then(|row| row.into_iter().next());
            position::require_lsn(cell.flatten())
        }
        None => {
            let mut other = host.open(Role::Source, PgPurpose::Ddl).await?;
            let error = if other.server.in_recovery {
                standby::slot_timeout_error()
            } else {
                open_transactions_error(&mut other, None).await?
            };
            let end = format!("SELECT pg_catalog.pg_terminate_backend({pid}::int4)::text");
            other.scalar(&end).await?;
            wait_for_backend_exit(&mut other, pid).await?;
            Err(error)
        }
    }
}

async fn timeout_at<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout_at(deadline, future).await.ok()
}

async fn wait_for_backend_exit(session: &mut PgSession, pid: u64) -> Result<()> {
    let exists_sql = format!("SELECT pid::text FROM pg_catalog.pg_stat_activity WHERE pid = {pid}");
    let exited = async {
        while session.scalar(&exists_sql).await?.is_some() {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<(), PgError>(())
    };
    match timeout(Duration::from_millis(limits::BEGIN_DEADLINE_MS), exited).await {
        Ok(exited) => Ok(exited?),
        Err(_) => {
            let what = format!("source session {pid} was terminated but has not exited");
            Err(Error::transient(Code::SourceFailed, what))
        }
    }
}

/// Waits until every commit that is in the WAL now is visible.
pub(crate) async fn wait_for_logged_commits(host: &PgEndpoint) -> Result<()> {
    let mut session = host.open(Role::Source, PgPurpose::Ddl).await?;
    if session.server.in_recovery {
        return Ok(());
    }
    // A snapshot lists only the open transactions that are older than a finished one.
    session
        .scalar("SELECT pg_catalog.txid_current()::text")
        .await?;
    let sql = "SELECT pg_catalog.string_agg(backend_xid::text, ',') FROM pg_catalog.pg_stat_activity \
               WHERE datname <> pg_catalog.current_database() OR state = 'idle in transaction'";
    let listed = session.scalar(sql).await?.unwrap_or_default();
    let unrelated: Vec<u32> = listed
        .split(',')
        .filter_map(|xid| xid.parse().ok())
        .collect();
    let deadline = Instant::now() + Duration::from_millis(limits::OPEN_TRANSACTIONS_WAIT_MS);
    wait_for_open_transactions(&mut session, deadline, &unrelated).await
}

/// Waits for the end of all transactions now in progress. One of them may have written its commit
/// record before the slot existed and still be invisible, so both the copy and CDC would miss it.
async fn wait_for_open_transactions(
    session: &mut PgSession,
    deadline: Instant,
    ignored: &[u32],
) -> Result<()> {
    let sql = "SELECT pg_catalog.pg_current_snapshot()::text";
    let open = |text: Option<String>| -> Result<Vec<u64>> {
        Ok(XidSnapshot::parse(&text.unwrap_or_default())?.in_progress)
    };
    let mut left = open(session.scalar(sql).await?)?;
    left.retain(|xid| !ignored.contains(&(*xid as u32)));
    while !left.is_empty() {
        if Instant::now() >= deadline {
            return Err(open_transactions_error(session, Some(&left)).await?);
        }
        sleep(POLL_INTERVAL).await;
        let now = open(session.scalar(sql).await?)?;
        left.retain(|xid| now.contains(xid));
    }
    Ok(())
}

/// Returns the timeout error that lists the open transactions, restricted to `xids` if given, with
/// statements that end them.
async fn open_transactions_error(session: &mut PgSession, xids: Option<&[u64]>) -> Result<Error> {
    let is_selected = |xid: &str| match xids {
        None => true,
        Some(xids) => xids.iter().any(|full| (*full as u32).to_string() == xid),
    };
    let mut named = Vec::new();
    let mut fixes = Vec::new();
    for open in lock_holders::open_transactions(session).await? {
        if is_selected(&open.xid) && named.len() < LISTED_MAX {
            named.push(format!("{}, transaction {}", open.description, open.xid));
            fixes.push(open.fix);
        }
    }
    let minutes = limits::OPEN_TRANSACTIONS_WAIT_MS / 60_000;
    let what = if named.is_empty() {
        format!(
            "cannot start CDC: an open transaction on the source did not end within {minutes} \
             minutes"
        )
    } else {
        format!(
            "cannot start CDC: open transactions on the source did not end within {minutes} \
             minutes: {}",
            named.join("; ")
        )
    };
    let mut error = Error::permanent(Code::OpenTransaction, what);
    error.failure.fixes = fixes;
    Ok(error)
}

/// Drops the job's replication slot and publication. Implements `CdcSource::release`.
pub(crate) async fn tear_down_replication(host: &PgEndpoint, job: &JobUid) -> Result<()> {
    let mut session = host.open(Role::Source, PgPurpose::Ddl).await?;
    let name = slot_name(job);
    let is_copy = format!(
        "SELECT 1::text FROM pg_catalog.pg_replication_slots s WHERE slot_name = {} AND {}",
        quote_literal(&name),
        failover_slots::IS_SYNCHRONIZED_COPY
    );
    if session.scalar(&is_copy).await?.is_some() {
        let what = format!(
            "{} is a standby with a copy of replication slot {name}, which can be dropped only on \
             the primary",
            host.name
        );
        return Err(Error::transient(Code::SourceFailed, what));
    }
    drop_slot_and_publication(&mut session, &name, &LeaseCheck::always()).await
}

/// Holds a shared advisory lock derived from the slot name, which shows that the job is running
/// even while the slot is inactive. Returns only on error. Implements `Publications::hold_liveness_lock`.
pub(crate) async fn hold_liveness_lock(host: &PgEndpoint, job: &JobUid) -> Result<()> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let lock = format!(
        "SELECT pg_catalog.pg_advisory_lock_shared(pg_catalog.hashtextextended({}, 0))",
        quote_literal(&slot_name(job))
    );
    session.run(&lock).await?;
    loop {
        sleep(PING_INTERVAL).await;
        session.run("SELECT 1").await?;
    }
}

/// Returns an SQL condition that holds if a running job has the advisory lock for the slot named by
/// the expression `slot`.
pub(crate) fn has_running_job_sql(slot: &str) -> String {
    format!(
        "EXISTS (SELECT FROM pg_catalog.pg_locks l WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND \
         (l.classid::int8 << 32) | l.objid::int8 = hashtextextended({slot}, 0))"
    )
}

/// Lists Sterna's replication slots and publications in this database, with the WAL that each
/// retains. Implements `Publications::list_slots`.
pub(crate) async fn list_slots(host: &PgEndpoint) -> Result<Vec<CdcResource>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let sql = format!(
        "SELECT name, (active OR {})::text, greatest(coalesce(pg_wal_lsn_diff({}, \
         restart_lsn), 0), 0)::int8::text FROM (SELECT coalesce(slot_name::text, pubname::text) AS \
         name, coalesce(active, false) AS active, restart_lsn FROM (SELECT * FROM \
         pg_catalog.pg_replication_slots WHERE database = current_database()) s FULL JOIN \
         pg_catalog.pg_publication ON pubname::text = slot_name::text) kept WHERE name ~ \
         '^sterna_[0-9a-f]{{32}}$' ORDER BY 1",
        has_running_job_sql("name"),
        standby::wal_lsn_sql("pg_current_wal_lsn")
    );
    let rows = session.rows(&sql).await?;
    let to_resource = |row: Vec<Option<String>>| {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let name = cells.next()?;
        Some(CdcResource {
            job: JobUid(name.strip_prefix("sterna_")?.to_owned()),
            in_use: cells.next()? == "true",
            bytes: cells.next()?.parse().unwrap_or(0),
            name,
        })
    };
    Ok(rows.into_iter().filter_map(to_resource).collect())
}

/// Terminates the session that uses the slot, drops the slot and publication, and restores changed
/// replica identities. Succeeds if neither exists.
async fn drop_slot_and_publication(
    session: &mut PgSession,
    name: &str,
    current: &LeaseCheck,
) -> Result<()> {
    let exists_sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
        quote_literal(name)
    );
    let drop = format!(
        "SELECT pg_catalog.pg_drop_replication_slot({})",
        quote_literal(name)
    );
    let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
    while session.scalar(&exists_sql).await?.is_some() {
        current.still_ours().await?;
        terminate_slot_user(session, name).await?;
        match session.run(&drop).await {
            Ok(_) => break,
            Err(failed) if failed.sqlstate == SLOT_MISSING => break,
            Err(failed) if failed.sqlstate == SLOT_IN_USE && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            Err(failed) => {
                return Err(failed
                    .context(&format!("cannot drop replication slot {name}"))
                    .into());
            }
        }
    }
    let exists_sql = format!(
        "SELECT 1::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        quote_literal(name)
    );
    if session.scalar(&exists_sql).await?.is_some() {
        replica_identity::set_identity_lock(session, true).await?;
        for transaction in drop_publication_transactions(session, name).await? {
            current.still_ours().await?;
            session.run(&transaction).await?;
        }
        replica_identity::set_identity_lock(session, false).await?;
    }
    Ok(())
}

/// Returns the transactions that drop a publication and restore the replica identities.
///
/// A large publication needs several. Its tables are removed first, because a published table
/// without a replica identity rejects updates. The publication is dropped last, because its comment
/// records the identities that remain to be restored.
async fn drop_publication_transactions(session: &mut PgSession, name: &str) -> Result<Vec<String>> {
    let sql = format!(
        "SELECT 'ONLY ' || r.prrelid::regclass::text FROM pg_catalog.pg_publication_rel r JOIN \
         pg_catalog.pg_publication p ON p.oid = r.prpubid WHERE p.pubname = {}",
        quote_literal(name)
    );
    let tables: Vec<String> = session
        .rows(&sql)
        .await?
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    let mut statements = replica_identity::restore_identity_statements(session, name).await?;
    statements.push(format!("DROP PUBLICATION IF EXISTS {}", ident(name)));
    let mut transactions = Vec::new();
    if tables.len().max(statements.len()) > TABLES_PER_TRANSACTION {
        for batch in tables.chunks(TABLES_PER_TRANSACTION) {
            transactions.push(format!(
                "ALTER PUBLICATION {} DROP TABLE {}",
                ident(name),
                batch.join(", ")
            ));
        }
    }
    transactions.extend(
        statements
            .chunks(TABLES_PER_TRANSACTION)
            .map(|batch| batch.join("; ")),
    );
    Ok(transactions)
}

/// Returns whether a session is using the replication slot.
pub(crate) async fn is_slot_active(session: &mut PgSession, name: &str) -> Result<bool> {
    let sql = format!(
        "SELECT active::text FROM pg_catalog.pg_replication_slots WHERE slot_name = {}",
        quote_literal(name)
    );
    Ok(session.scalar(&sql).await?.as_deref() == Some("true"))
}

/// Terminates the session that is using the replication slot, if any.
pub(crate) async fn terminate_slot_user(session: &mut PgSession, name: &str) -> Result<()> {
    let sql = format!(
        "SELECT pg_catalog.pg_terminate_backend(active_pid)::text FROM \
         pg_catalog.pg_replication_slots WHERE slot_name = {} AND active_pid IS NOT NULL",
        quote_literal(name)
    );
    session.scalar(&sql).await?;
    Ok(())
}

/// Reads the server's system identifier and timeline, and combines them with the database, the slot
/// and the `external` publication, without which a standby is refused.
pub(crate) async fn read_identity(
    session: &mut PgSession,
    host: &PgEndpoint,
    slot: &str,
    external: Option<&str>,
) -> Result<SlotIdentity> {
    if session.server.in_recovery && (external.is_none() || !standby::can_decode(session)) {
        return Err(failover_slots::demoted_error(host));
    }
    Ok(SlotIdentity {
        system: timeline::system_identifier(session, host).await?,
        timeline: timeline::current_timeline(session, host).await?,
        timeline_start: None,
        slot: slot.to_owned(),
        publication: external.map(str::to_owned),
        database: host.database.clone(),
    })
}

/// Fails unless the publication still publishes all operations for all `tables`. Changes made while
/// a table is unpublished would be lost silently.
pub(crate) async fn check_publication(
    session: &mut PgSession,
    name: &str,
    tables: &[String],
) -> Result<()> {
    let lost = |why: String| {
        let what = format!("publication {name} {why}, so source changes may have been missed");
        Err(Error::permanent(Code::LogLost, what))
    };
    let sql = format!(
        "SELECT (pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot)::text, \
         puballtables::text FROM pg_catalog.pg_publication WHERE pubname = {}",
        quote_literal(name)
    );
    let Some(row) = session.row(&sql).await? else {
        return lost("no longer exists".to_owned());
    };
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    if cell(0) != "true" {
        return lost(
            "does not publish all operations or has publish_via_partition_root enabled".to_owned(),
        );
    }
    if cell(1) == "true" || tables.is_empty() {
        return Ok(());
    }
    let list: Vec<String> = tables.iter().map(|table| quote_literal(table)).collect();
    // The function expands a partitioned table to its partitions, so only those are checked.
    let sql = format!(
        "WITH v AS MATERIALIZED (SELECT name, to_regclass(name)::oid AS oid FROM \
         unnest(ARRAY[{}]::text[]) name) SELECT v.name FROM v JOIN (SELECT oid FROM v EXCEPT SELECT \
         relid FROM pg_catalog.pg_get_publication_tables({})) missing USING (oid) JOIN \
         pg_catalog.pg_class c ON c.oid = v.oid WHERE c.relkind = 'r' ORDER BY 1 LIMIT 500",
        list.join(", "),
        quote_literal(name)
    );
    let missing = session.rows(&sql).await?;
    let missing: Vec<String> = missing.into_iter().flatten().flatten().collect();
    if !missing.is_empty() {
        return lost(format!("no longer includes {}", missing.join(", ")));
    }
    Ok(())
}

/// Fails with [`Code::LogLost`] unless the replication slot is valid and can still deliver all
/// changes from the given LSN.
pub(crate) async fn check_slot(session: &mut PgSession, slot: &str, from: u64) -> Result<()> {
    let lost = |problem: &str, step: &str| {
        let mut error =
            Error::permanent(Code::LogLost, format!("replication slot {slot} {problem}"));
        error.failure = error
            .failure
            .remedy(Remedy::step(step).then(Action::Resync));
        error
    };
    let check_source = "check whether the source failed over or another tool dropped the slot";
    let retain_wal = "increase max_slot_wal_keep_size on the source";
    // Columns that exist only in newer server versions are read through JSON.
    let sql = format!(
        "SELECT slot_type, plugin::text, database::text, coalesce(wal_status, 'lost'), \
         confirmed_flush_lsn::text, coalesce(row_to_json(s) ->> 'conflicting', 'false'), \
         row_to_json(s) ->> 'invalidation_reason', current_database()::text FROM \
         pg_catalog.pg_replication_slots s WHERE slot_name = {}",
        quote_literal(slot)
    );
    let Some(row) = session.row(&sql).await? else {
        return Err(lost("no longer exists", check_source));
    };
    let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    if cell(0) != "logical" || cell(1) != "pgoutput" || cell(2) != cell(7) {
        let problem = format!(
            "was replaced by a {} slot with plugin {} in database {}",
            cell(0),
            cell(1),
            cell(2)
        );
        return Err(lost(&problem, check_source));
    }
    let reason = cell(6);
    if !reason.is_empty() {
        let step = match reason.as_str() {
            "idle_timeout" => "increase idle_replication_slot_timeout on the source",
            "rows_removed" => "set hot_standby_feedback and primary_slot_name on the standby",
            "wal_level_insufficient" => "set wal_level = logical on the primary",
            _ => retain_wal,
        };
        return Err(lost(&format!("was invalidated: {reason}"), step));
    }
    if cell(3) == "lost" || cell(5) == "true" {
        return Err(lost(
            "was invalidated: the server removed required WAL",
            retain_wal,
        ));
    }
    match position::parse_lsn(&cell(4)) {
        Some(confirmed) if confirmed <= from => Ok(()),
        _ => {
            let problem = format!(
                "was moved to {}, past the target's checkpoint {}",
                cell(4),
                position::format_lsn(from)
            );
            let step = "check whether the target lost commits in a failover or restore, or another \
                        client advanced the slot";
            Err(lost(&problem, step))
        }
    }
}
