//! Cuts segments of an index with point lookups, and estimates their rows with `EXPLAIN`, which
//! descends to both ends of a range. A round sends the lookups of all segments together, and then
//! the estimates.

use async_trait::async_trait;
use common::base::limits;
use common::schema::{Column, KeyBound};
use connector_base::Result;
use connector_base::shared::read::key_histogram::{CutRequest, ProbedIndex, Segment};

use super::probe_keys::{SampledKey, probes, thin_evenly};
use crate::connection::quote::quote_ident;
use crate::connection::session::{MysqlSession, SqlSession, TextRow};
use crate::read::reader::bound_condition;

/// Size of the statements of one round trip. It amounts to about two thousand index dives.
const REQUEST_BYTES: usize = 256 << 10;
/// Number of segments whose statements are held in memory at once.
const SEGMENTS_AT_ONCE: usize = 512;

/// The [`ProbedIndex`] of a MySQL table.
pub(super) struct IndexDives<'a> {
    session: &'a mut MysqlSession,
    /// The table and its index hint.
    from: String,
    /// The same for `EXPLAIN`.
    estimate_from: String,
    columns: &'a [Column],
    names: Vec<String>,
    /// The number of leading columns that the cuts so far depend on.
    pub columns_used: usize,
}

impl<'a> IndexDives<'a> {
    pub(super) fn new(
        session: &'a mut MysqlSession,
        table: &str,
        index: &str,
        columns: &'a [Column],
    ) -> Self {
        let names = columns.iter().map(|column| column.name.clone()).collect();
        // With FORCE INDEX, MySQL 8 and later skip the dives and estimate one row.
        let hint = if session.info.mariadb { "FORCE" } else { "USE" };
        let index = quote_ident(index);
        IndexDives {
            session,
            from: format!("{table} FORCE INDEX ({index})"),
            estimate_from: format!("{table} {hint} INDEX ({index})"),
            columns,
            names,
            columns_used: 1,
        }
    }

    /// Returns the whole index as one segment, or `None` if the table is empty.
    pub(super) async fn whole(&mut self) -> Result<Option<Segment<SampledKey>>> {
        let ends = ["", " DESC"].map(|direction| self.end_key_sql("TRUE", direction));
        let mut ends = self.query(&ends).await?;
        let (Some(first), Some(last)) = (self.parse_key(ends.next()), self.parse_key(ends.next()))
        else {
            return Ok(None);
        };
        let range = format!(
            "{} AND {}",
            self.at_least(&first.bound),
            self.at_most(&last.bound)
        );
        let estimate = [self.estimate_sql(&range)];
        let mut estimate = self.query(&estimate).await?;
        let rows = self.parse_estimate(estimate.next());
        Ok(Some(Segment { first, last, rows }))
    }

    /// Runs the statements in as few round trips as possible, and returns the rows of each.
    async fn query(
        &mut self,
        mut statements: &[String],
    ) -> Result<std::vec::IntoIter<Vec<TextRow>>> {
        let bytes_max = REQUEST_BYTES.min(self.session.info.max_allowed_packet / 2);
        let mut results = Vec::with_capacity(statements.len());
        while !statements.is_empty() {
            let mut bytes = 0;
            let overflow = statements.iter().position(|sql| {
                bytes += sql.len();
                bytes > bytes_max
            });
            let (sent, rest) = statements.split_at(overflow.unwrap_or(statements.len()).max(1));
            let outputs = self
                .session
                .run_statements(sent, limits::CATALOG_DEADLINE_MS)
                .await?;
            results.extend(outputs.into_iter().map(|output| output.rows));
            statements = rest;
        }
        Ok(results.into_iter())
    }

    fn at_least(&self, bound: &KeyBound) -> String {
        bound_condition(&self.names, bound, ">", ">=")
    }

    fn at_most(&self, bound: &KeyBound) -> String {
        bound_condition(&self.names, bound, "<", "<=")
    }

    fn column_list(&self, suffix: &str) -> String {
        let names = self.names.iter().map(|name| quote_ident(name) + suffix);
        names.collect::<Vec<_>>().join(", ")
    }

    fn end_key_sql(&self, range: &str, direction: &str) -> String {
        let (list, order) = (
            SampledKey::select_list(self.columns),
            self.column_list(direction),
        );
        format!(
            "SELECT {list} FROM {} WHERE {range} ORDER BY {order} LIMIT 1",
            self.from
        )
    }

    fn estimate_sql(&self, range: &str) -> String {
        format!(
            "EXPLAIN FORMAT=TRADITIONAL SELECT 1 FROM {} WHERE {range}",
            self.estimate_from
        )
    }

    /// Returns a query for the distinct keys that follow the probes within the segment, in order.
    fn lookup_sql(&mut self, request: &CutRequest<SampledKey>) -> String {
        let probes = probes(self.columns, request);
        let lengths = probes.iter().map(|probe| probe.0.len());
        self.columns_used = lengths.fold(self.columns_used, usize::max);
        let (key, from) = (self.column_list(""), &self.from);
        let lookup = |probe: &KeyBound| {
            let range = self.at_least(probe);
            format!("(SELECT {key} FROM {from} WHERE {range} ORDER BY {key} LIMIT 1)")
        };
        let mut lookups: Vec<String> = probes.iter().map(lookup).collect();
        // Older servers reject a derived table that is a single parenthesized query.
        if lookups.len() < 2 {
            lookups.push(format!("(SELECT {key} FROM {from} LIMIT 0)"));
        }
        format!(
            "SELECT {} FROM ({}) AS probed WHERE {} AND {} ORDER BY {key}",
            SampledKey::select_list(self.columns),
            lookups.join(" UNION "),
            bound_condition(&self.names, &request.segment.first.bound, ">", ">"),
            self.at_most(&request.segment.last.bound)
        )
    }

    /// Appends two statements for each part: one for its last key and one for its row estimate.
    fn push_measurements(
        &self,
        starts: &[SampledKey],
        last: &SampledKey,
        statements: &mut Vec<String>,
    ) {
        for (at, start) in starts.iter().enumerate() {
            let end = match starts.get(at + 1) {
                Some(next) => bound_condition(&self.names, &next.bound, "<", "<"),
                None => self.at_most(&last.bound),
            };
            let range = format!("{} AND {end}", self.at_least(&start.bound));
            statements.extend([self.end_key_sql(&range, " DESC"), self.estimate_sql(&range)]);
        }
    }

    /// Builds the parts that begin at `starts` from their measurements.
    ///
    /// A key between two starts proves that they ascend under the comparison that readers use,
    /// whereas `ORDER BY` compares only a prefix of long values. Without that proof the attempt
    /// fails. The lookup has proved it for the first part, which deletes may have emptied.
    fn parse_parts(
        &self,
        starts: Vec<SampledKey>,
        results: &mut impl Iterator<Item = Vec<TextRow>>,
    ) -> Vec<Segment<SampledKey>> {
        let (mut parts, mut is_ascending) = (Vec::new(), true);
        for first in starts {
            let last = self.parse_key(results.next());
            let rows = self.parse_estimate(results.next());
            is_ascending &= last.is_some() || parts.is_empty();
            let last = last.unwrap_or_else(|| first.clone());
            parts.push(Segment { first, last, rows });
        }
        if is_ascending { parts } else { Vec::new() }
    }

    fn parse_key(&self, rows: Option<Vec<TextRow>>) -> Option<SampledKey> {
        SampledKey::parse(self.columns, rows?.first()?)
    }

    fn parse_estimate(&self, rows: Option<Vec<TextRow>>) -> u64 {
        // MySQL's EXPLAIN has an extra `partitions` column before `rows`.
        let at = if self.session.info.mariadb { 8 } else { 9 };
        let estimate = rows.and_then(|rows| rows.first()?.get(at)?.as_ref()?.parse::<u64>().ok());
        estimate.unwrap_or(1).max(1)
    }
}

#[async_trait]
impl ProbedIndex for IndexDives<'_> {
    type Key = SampledKey;

    async fn cut(
        &mut self,
        requests: &[CutRequest<SampledKey>],
    ) -> Result<Vec<Vec<Segment<SampledKey>>>> {
        let mut parts = Vec::with_capacity(requests.len());
        for requests in requests.chunks(SEGMENTS_AT_ONCE) {
            let lookups: Vec<String> = requests
                .iter()
                .map(|request| self.lookup_sql(request))
                .collect();
            let found = self.query(&lookups).await?;
            let (mut all_starts, mut measurements) = (Vec::new(), Vec::new());
            for (request, rows) in requests.iter().zip(found) {
                let keys = rows
                    .iter()
                    .filter_map(|row| SampledKey::parse(self.columns, row));
                let mut starts = thin_evenly(keys.collect(), request.parts - 1);
                if !starts.is_empty() {
                    starts.insert(0, request.segment.first.clone());
                }
                self.push_measurements(&starts, &request.segment.last, &mut measurements);
                all_starts.push(starts);
            }
            let mut results = self.query(&measurements).await?;
            for starts in all_starts {
                parts.push(self.parse_parts(starts, &mut results));
            }
        }
        Ok(parts)
    }
}
