//! Reports schema drift to the CDC task: DDL, statement-based DML and table maps that disagree with
//! the plan.
//!
//! A standalone statement is reported with the position after it. Drift inside a transaction is
//! reported with the position before the transaction, and none of its changes are delivered. The
//! affected tables are synced, and the transaction is read again for the other tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::base::id::{Millis, TableNo};
use common::cdc::Position;
use common::schema::history::SchemaHistory;
use connector_base::Result;
use connector_base::api::change_stream_and_applier::{
    DdlEffect, DdlEvidence, SchemaChangeEvent, is_change_skipped,
};

use super::transaction_buffer::{DriftNotice, EventGroup};
use super::{BinlogChangeStream, estimate_commit_ms};
use crate::cdc::decode::layouts::{LayoutCursor, REASON_FAILOVER, is_lost_by_failover};
use crate::cdc::indirect_writes::StoredPrograms;
use crate::cdc::statement_classifier::{AffectedTables, DmlStatement};

impl BinlogChangeStream {
    /// Returns whether changes to `table` at the current position are skipped because a later
    /// reload already contains them.
    pub(super) fn is_skipped(&self, table: TableNo) -> bool {
        is_change_skipped(&self.since, table, self.order())
    }

    pub(super) fn skipped_tables(&self) -> BTreeSet<TableNo> {
        let tables = self.since.keys().copied();
        tables.filter(|table| self.is_skipped(*table)).collect()
    }

    /// Makes a new stream, which starts at `after`, project rows through `history`.
    pub(crate) async fn use_history(
        &mut self,
        history: &SchemaHistory,
        after: Position,
    ) -> Result<()> {
        self.decoder.layouts = LayoutCursor::new(history.clone(), Arc::clone(&self.names));
        let mut tables = Vec::from_iter(history.keys().copied());
        tables.retain(|no| {
            let since = self.since.get(no).copied().unwrap_or_default();
            is_lost_by_failover(
                &history[no],
                after.order.max(since),
                self.progress.generation,
            )
        });
        let touched = unlogged_rows(tables, REASON_FAILOVER);
        let notice = DriftNotice::new(touched, "DDL on the previous server", true);
        self.report_drift(notice, after, None).await.map(drop)
    }

    /// Reports a DDL statement for the tables whose plans do not include it.
    pub(super) async fn handle_ddl(
        &mut self,
        mut touched: AffectedTables,
        sql: &str,
        seconds: u32,
    ) -> Result<()> {
        // Invalidate the cache: a foreign key may have been added or a table renamed.
        self.programs = None;
        let position = self.order();
        if touched.is_traceable() {
            touched
                .tables
                .retain(|no| !self.decoder.layouts.is_traced(*no, position));
        }
        if self.group.as_ref().is_none_or(|group| !group.begun) {
            // A table that the history follows to its next name is not new.
            self.use_layouts_at(position);
            touched.new.retain(|name| !self.names.contains(name));
        }
        self.handle_notice(DriftNotice::new(touched, sql, true), seconds)
            .await
    }

    /// Handles a statement whose effect row events do not describe. Inside a transaction, the
    /// report is deferred until the transaction ends.
    async fn handle_notice(&mut self, notice: DriftNotice, seconds: u32) -> Result<()> {
        if let Some(group) = self.group.as_mut().filter(|group| group.begun) {
            group.notices.push(notice);
            return Ok(());
        }
        let at_ms = self.group.as_ref().and_then(|group| group.at_ms);
        let gtid = self.group.take().and_then(|group| group.gtid);
        self.record_transaction(gtid.as_ref(), seconds);
        if self.is_already_applied() {
            Ok(())
        } else {
            self.report_drift(notice, self.position(), at_ms)
                .await
                .map(drop)
        }
    }

    /// Handles statement-based DML by reporting every job table that it may have changed, directly
    /// or through triggers, routines and cascades.
    pub(super) async fn handle_statement_dml(
        &mut self,
        written: &DmlStatement,
        sql: &str,
        seconds: u32,
    ) -> Result<()> {
        // DML outside a transaction comes from the server itself, which empties MEMORY tables after
        // a restart. It fires no triggers.
        let is_alone = self.group.as_ref().is_none_or(|group| !group.begun);
        let is_job_table =
            |(schema, name): &(String, String)| self.names.find(schema, name).is_some();
        if is_alone
            && written
                .to
                .as_ref()
                .is_some_and(|to| !to.iter().any(is_job_table))
        {
            self.skip_statement(seconds);
            return Ok(());
        }
        let mut tables = Vec::new();
        // An XA transaction prepared before the resume position may commit after it.
        if !self.is_already_applied() || !is_alone {
            if self.programs.is_none() {
                self.programs = Some(StoredPrograms::load(&self.host).await?);
            }
            if let Some(programs) = &self.programs {
                tables = programs.affected_tables(&self.names, written)?;
                tables.retain(|table| self.names.is_covered(*table));
            }
        }
        let why = "the binlog contains this statement instead of the changed rows; run SET \
                   GLOBAL binlog_format = 'ROW' and reconnect existing sessions";
        let touched = unlogged_rows(tables, why);
        self.handle_notice(DriftNotice::new(touched, sql, false), seconds)
            .await
    }

    /// Reports drift found in a transaction before any of its changes are delivered. Returns true
    /// if the transaction must be withheld.
    pub(super) async fn report_group_drift(
        &mut self,
        group: &mut EventGroup,
        before: Position,
        is_rollback: bool,
    ) -> Result<bool> {
        let misfits = std::mem::take(&mut group.misfits);
        for (table, what) in misfits.into_iter().filter(|_| !is_rollback) {
            let why = "the table had a different definition when these rows were logged";
            let touched = unlogged_rows(vec![table], why);
            let notice =
                DriftNotice::new(touched, &format!("according to the binlog, {what}"), false);
            if self
                .report_drift(notice, before.clone(), group.at_ms)
                .await?
            {
                return Ok(true);
            }
        }
        // Report new tables last, because they do not require reading the transaction again.
        group
            .notices
            .sort_by_key(|notice| notice.touched.tables.is_empty());
        for notice in std::mem::take(&mut group.notices) {
            let counts = notice.stays || !is_rollback;
            if !counts {
                continue;
            }
            let position = if notice.touched.tables.is_empty() {
                self.position()
            } else {
                before.clone()
            };
            if self.report_drift(notice, position, group.at_ms).await? {
                return Ok(self
                    .drift
                    .as_ref()
                    .is_some_and(|drift| !drift.tables.is_empty()));
            }
        }
        Ok(false)
    }

    /// Queues a drift event for the affected tables, except those reloaded after this position.
    /// Returns false if nothing remains to report.
    async fn report_drift(
        &mut self,
        notice: DriftNotice,
        position: Position,
        at_ms: Option<u64>,
    ) -> Result<bool> {
        let DriftNotice {
            mut touched,
            statement,
            ..
        } = notice;
        touched.tables.retain(|table| !self.is_skipped(*table));
        if touched.tables.is_empty() && touched.new.is_empty() {
            return Ok(false);
        }
        if touched.cascades
            && !touched.tables.is_empty()
            && !crate::cdc::logs_cascades(&self.host).await?
        {
            (touched.effect, touched.added) = (DdlEffect::Rows, None);
            touched.why =
                "a foreign key was added whose cascaded changes are not written to the binlog"
                    .to_owned();
        }
        let mut names: Vec<String> = touched
            .tables
            .iter()
            .map(|no| self.decoder.name(*no))
            .collect();
        names.extend(touched.new.iter().cloned());
        let seconds = u32::try_from(self.progress.at).unwrap_or(u32::MAX);
        let at = Millis(at_ms.unwrap_or_else(|| estimate_commit_ms(seconds)));
        self.drift = Some(SchemaChangeEvent {
            evidence: DdlEvidence::Statement {
                at,
                removes_tables: touched.removes_tables(),
            },
            position,
            tables: touched.tables,
            new: touched.new,
            effect: touched.effect,
            added: touched.added,
            name: names.join(", "),
            statement,
            why: touched.why,
        });
        Ok(true)
    }
}

fn unlogged_rows(tables: Vec<TableNo>, why: &str) -> AffectedTables {
    AffectedTables {
        tables,
        new: Vec::new(),
        effect: DdlEffect::Rows,
        added: None,
        why: why.to_owned(),
        cascades: false,
    }
}
