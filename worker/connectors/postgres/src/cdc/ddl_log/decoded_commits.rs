//! Bounds the times of schema changes on a server that does not send its WAL.
//!
//! The `xmin` of a catalog row dates its last write. A drop or an overwritten change belongs to one of the
//! *possible* transactions: all but those whose commit record is too short for cache invalidations.
//! `pgoutput` gives that length. From PostgreSQL 15 on it omits transactions without published rows, so
//! a temporary copy of the slot is also decoded with `test_decoding`. Neither reports subtransactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::archive::ddl_log::{DdlCommit, DdlSubject, DefinitionPart as Part};
use common::base::error_code::Code;
use common::base::id::Millis;
use common::cdc::StartPosition;
use common::schema::history::TableHistory;
use connector_base::{Error, Result};
use pgwire_replication::client::ReplicationEvent;
use serde::Deserialize;

use super::attribution::{self, OBJECT_KINDS};
use super::catalog_history::{CatalogHistory, RowHistory};
use super::catalog_rows::{CatalogRow, CurrentCatalog, RowRole};
use crate::catalog::table_queries::query_as;
use crate::cdc::catalog_lookup::open_catalog_session;
use crate::cdc::position::{SlotIdentity, format_lsn, lsn_position};
use crate::cdc::slot_receiver::{ReplicationStart, SlotReceiver};
use crate::cdc::unix_time;
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;
use crate::error::PgError;

/// Number of changes after which a decoding call returns. The server buffers the output of each call.
const CHANGES_PER_CALL: u32 = 200_000;
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A plain commit record has 46 bytes, to which DDL adds at least 20.
const PLAIN_COMMIT_BYTES_MAX: u64 = 64;
const PAGE_BYTES: u64 = 8192;
const PAGE_HEADER_BYTES: u64 = 24;
/// The number of transactions at which decoding is abandoned.
const TRANSACTIONS_MAX: usize = 20_000_000;

#[derive(Default)]
pub(super) struct DecodedCommits {
    /// Whether the catalog has deleted rows, which may have defined anything.
    pub may_have_drops: bool,
    start: u64,
    end: u64,
    /// The end LSNs of the transactions without DDL, in order.
    plain: Vec<u64>,
    /// The end LSN and the time of each other transaction.
    possible: BTreeMap<u64, Millis>,
    /// The end LSN of each requested transaction, once it is found.
    requested: BTreeMap<u32, Option<u64>>,
    truncating: BTreeSet<u32>,
    /// By table OID, the first and last transaction of each run of rows without a new Relation message.
    /// No DDL on the table lies between them.
    runs: BTreeMap<u32, Vec<(u64, u64)>>,
    /// The schemas and names of the tables with rows, whether published or not.
    written_tables: BTreeSet<(String, String)>,
}

#[derive(Deserialize)]
struct DecodedTransaction {
    xid: u32,
    lsn: u64,
    at: Option<Millis>,
    tables: Option<Vec<(String, String)>>,
}

/// Finds the possible transactions between `from` and `end`, and those that have `written` rows.
pub(super) async fn decode(
    host: &PgEndpoint,
    from: &StartPosition,
    end: u64,
    written: &[&CatalogRow],
) -> Result<DecodedCommits> {
    let identity = SlotIdentity::parse(&from.identity)?;
    let mut decoded = DecodedCommits {
        start: from.position.order.1,
        end,
        requested: written.iter().map(|row| (row.xid, None)).collect(),
        ..DecodedCommits::default()
    };
    let mut session = open_catalog_session(host).await?;
    Box::pin(decoded.read_slot(host, &mut session, &identity)).await?;
    let copied = decoded.read_copy(&mut session, &identity.slot).await;
    if session.server.version_num.has(Feature::PgoutputSkipsEmpty) {
        copied?;
    }
    Ok(decoded)
}

impl DecodedCommits {
    fn add(&mut self, xid: u32, lsn: u64, at: Millis) -> Result<()> {
        if self.plain.len() + self.possible.len() > TRANSACTIONS_MAX {
            return Err(Error::permanent(Code::Internal, "too many transactions"));
        }
        let requested = self
            .requested
            .get_mut(&xid)
            .map(|commit_lsn| commit_lsn.replace(lsn));
        if (self.start + 1..=self.end).contains(&lsn)
            && (requested.is_some() || self.plain.binary_search(&lsn).is_err())
        {
            self.possible.insert(lsn, at);
        }
        Ok(())
    }

    /// `lsn` is the start of the transaction's commit record.
    fn add_message(&mut self, (xid, lsn): (u32, u64), message: &[u8]) {
        let Some(&[kind, ref oid @ ..]) = message.first_chunk::<5>() else {
            return;
        };
        let oid = u32::from_be_bytes(*oid);
        match kind {
            b'T' => self.truncating.extend([xid]),
            b'R' => self.runs.entry(oid).or_default().push((lsn, lsn)),
            b'I' | b'U' | b'D' => {
                if let Some(run) = self.runs.get_mut(&oid).and_then(|runs| runs.last_mut()) {
                    run.1 = lsn;
                }
            }
            _ => {}
        }
    }

    /// Returns the first transaction that may have altered the table.
    fn first_possible(&self, oid: u32) -> Option<u64> {
        let runs = self.runs.get(&oid).map(Vec::as_slice).unwrap_or_default();
        self.possible
            .keys()
            .copied()
            .find(|lsn| !runs.iter().any(|run| run.0 < *lsn && *lsn <= run.1))
    }

    /// Reads the job's own slot, without advancing it.
    async fn read_slot(
        &mut self,
        host: &PgEndpoint,
        session: &mut PgSession,
        identity: &SlotIdentity,
    ) -> Result<()> {
        let start = ReplicationStart {
            host,
            identity,
            publication: identity.publication_name(),
            from: self.start,
            retain_from: Some(self.start),
        };
        let mut receiver = SlotReceiver::open(start, session).await?;
        let (mut open, mut reached) = (None::<(u32, u64)>, self.start);
        while reached < self.end {
            match receiver.next(SILENCE_MAX).await? {
                Some(ReplicationEvent::Begin { xid, final_lsn, .. }) => {
                    open = Some((xid, final_lsn.as_u64()))
                }
                Some(ReplicationEvent::XLogData { data, .. }) => {
                    self.add_message(open.unwrap_or_default(), &data)
                }
                Some(ReplicationEvent::Commit {
                    lsn,
                    end_lsn,
                    commit_time_micros,
                    ..
                }) => {
                    reached = end_lsn.as_u64();
                    let headers = (reached - 1) / PAGE_BYTES - lsn.as_u64() / PAGE_BYTES;
                    if reached
                        <= lsn.as_u64() + headers * PAGE_HEADER_BYTES + PLAIN_COMMIT_BYTES_MAX
                    {
                        self.plain.push(reached);
                    }
                    self.add(
                        open.take().unwrap_or_default().0,
                        reached,
                        unix_time(commit_time_micros),
                    )?;
                }
                Some(ReplicationEvent::KeepAlive { wal_end, .. }) if open.is_none() => {
                    reached = wal_end.as_u64()
                }
                Some(_) => {}
                None => return Err(PgError::timed_out(&host.name, "logical decoding").error),
            }
        }
        Ok(())
    }

    /// Reads a temporary copy of `slot`, which the server drops after an error or with the session. No
    /// row leaves the server.
    async fn read_copy(&mut self, session: &mut PgSession, slot: &str) -> Result<()> {
        let copy = format!("'ddl_times_sterna_{}'", session.server.pid);
        let create = format!(
            "SELECT pg_copy_logical_replication_slot({}, {copy}, true, 'test_decoding')::text",
            quote_literal(slot)
        );
        session.scalar(&create).await?;
        let sql = format!(
            "SELECT xid::text::int8, max(lsn - '0/0') AS lsn, floor(1000 * extract(epoch FROM max(CASE \
             WHEN data LIKE 'COMMIT %' THEN rtrim(split_part(data, '(at ', 2), ')') \
             END)::timestamptz))::int8 AS at, json_agg(DISTINCT parse_ident(substr(data, 7, 300), \
             false)) FILTER (WHERE data LIKE 'table %') AS tables FROM \
             pg_logical_slot_get_changes({copy}, '{}', {CHANGES_PER_CALL}, 'include-timestamp', 'on') \
             GROUP BY 1 ORDER BY 2",
            format_lsn(self.end)
        );
        loop {
            let rows: Vec<DecodedTransaction> = query_as(session, &sql).await?;
            if rows.is_empty() {
                break;
            }
            for row in rows {
                if let Some(at) = row.at {
                    self.add(row.xid, row.lsn, at)?;
                }
                if row.lsn > self.start {
                    self.written_tables.extend(row.tables.unwrap_or_default());
                }
            }
        }
        session
            .scalar(&format!("SELECT pg_drop_replication_slot({copy})::text"))
            .await?;
        Ok(())
    }

    /// Returns the last write of each row. A relation with a write of unknown time is omitted.
    fn last_writes(&self, written: &[&CatalogRow]) -> CatalogHistory {
        let mut history = CatalogHistory::default();
        let date = |row: &CatalogRow| self.requested[&row.xid].filter(|lsn| *lsn <= self.end);
        let undated = written.iter().filter(|row| date(row).is_none());
        let undated = BTreeSet::from_iter(undated.map(|row| row.relation));
        for row in written
            .iter()
            .filter(|row| !undated.contains(&row.relation))
        {
            if let Some((&lsn, &at)) = date(row).and_then(|lsn| self.possible.get_key_value(&lsn)) {
                let commit = history.commits.entry(lsn).or_default();
                (commit.at, commit.drops_files) = (at, self.truncating.contains(&row.xid));
                commit.catalogs.insert(row.catalog);
                let row_history = RowHistory {
                    commits: vec![lsn],
                    is_new: row.role == RowRole::Creation,
                    relation: None,
                };
                history.current.insert(row.version(), row_history);
            }
        }
        history
    }

    /// Any possible transaction may have changed an object that has `commits`, or dropped another.
    fn object_marks(&self, commits: &[DdlCommit], first: u64, last: u64) -> Vec<DdlCommit> {
        let changed = commits
            .iter()
            .filter(|commit| matches!(commit.subject, DdlSubject::Object(_)));
        let mut marks =
            Vec::from_iter(changed.map(|commit| (first, commit.subject.clone(), Part::Other)));
        if self.may_have_drops || self.requested.values().any(Option::is_none) {
            let subject = DdlSubject::Kind("table, key or other object".to_owned());
            marks.extend([first, last].map(|lsn| (lsn, subject.clone(), Part::Overwritten(0))));
        }
        for kind in OBJECT_KINDS
            .iter()
            .filter(|_| self.may_have_drops)
            .flat_map(|listing| listing.1)
        {
            marks.extend(
                [first, last].map(|lsn| (lsn, DdlSubject::Kind((*kind).to_owned()), Part::Dropped)),
            );
        }
        Vec::from_iter(
            marks
                .into_iter()
                .map(|mark| self.mark(mark.0, mark.1, mark.2)),
        )
    }

    fn mark(&self, lsn: u64, subject: DdlSubject, part: Part) -> DdlCommit {
        DdlCommit::new(lsn_position(lsn), self.possible[&lsn], subject, [part])
    }

    /// Returns the dated commits, and marks the periods in which a table may have another definition.
    pub(crate) fn attribute(
        &self,
        catalog: &CurrentCatalog,
        written: &[&CatalogRow],
        tables: &BTreeMap<String, TableHistory>,
        default_schema: &str,
    ) -> Vec<DdlCommit> {
        let writes = self.last_writes(written);
        let mut commits = attribution::attribute(catalog, &writes, tables, self.end);
        let mut possible = self.possible.keys().copied();
        let Some(first) = possible.next() else {
            return commits;
        };
        let last = possible.next_back().unwrap_or(first);
        let (mut marks, period) = (Vec::<(u64, String, Part)>::new(), Part::Overwritten(0));
        let definite = commits.iter().filter(|commit| {
            !writes.commits[&commit.position.order.1].drops_files
                || commit.parts.iter().any(|part| *part != Part::Incidental)
        });
        let last_changes = BTreeMap::from_iter(
            definite.map(|commit| (commit.subject.name().to_owned(), commit.position.order.1)),
        );
        for (name, history) in tables {
            let Some(oid) = history.table_id.map(|id| id as u32) else {
                continue;
            };
            let current = catalog.tables.get(&oid);
            let Some(earliest) = self.first_possible(oid) else {
                continue;
            };
            let end = match (last_changes.get(current.unwrap_or(name)), current) {
                (Some(lsn), _) => (*lsn, current.unwrap_or(name).clone(), period.clone()),
                (None, None) => (last, name.clone(), Part::Dropped),
                (None, Some(_)) => continue,
            };
            marks.extend([(earliest.min(end.0), name.clone(), period.clone()), end]);
        }
        let mut vanished = BTreeSet::from_iter(self.written_tables.iter().map(|(schema, name)| {
            let prefix = (schema != default_schema).then(|| format!("{schema}."));
            prefix.unwrap_or_default() + name.as_str()
        }));
        for name in catalog.all_names.values().chain(tables.keys()) {
            vanished.remove(name);
        }
        for name in vanished {
            marks.extend([
                (first, name.clone(), Part::Created),
                (last, name, Part::Dropped),
            ]);
        }
        let marks = marks
            .into_iter()
            .map(|(lsn, name, part)| self.mark(lsn, DdlSubject::Table(name), part));
        let objects = self.object_marks(&commits, first, last);
        commits = marks.chain(objects).chain(commits).collect();
        commits.sort_by_key(|commit| commit.position.order);
        commits
    }
}
