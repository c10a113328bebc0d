//! What a job stores on its target about schema changes, beside the checkpoint.
//!
//! Invariant: a table's history and its plan in the checkpoint are committed together.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use common::base::error_code::Code;
use common::base::id::TableNo;
use common::cdc::{LogOrder, TableSuspension};
use common::plan::TablePlan;
use common::schema::difference::TableChange;
use common::schema::history::{SchemaHistory, TableHistory};
use common::schema::{SchemaObject, TableSchema};
use common::stored;
use connector_base::api::change_stream_and_applier::SCHEMA_HISTORY_LANE;
use connector_base::api::table_alteration::TableAlteration;
use connector_base::{CdcSource, Error, Result, StreamRequest};
use serde::{Deserialize, Serialize};

use crate::runtime::work_unit_context::TaskContext;
use crate::task::cdc::apply::target_session::spool_session;

/// Number of tables from which only altered tables get a history. All histories share one row.
const IDENTIFIED_TABLES_MAX: usize = 5_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SchemaState {
    pub history: SchemaHistory,
    /// The tables whose plans are ahead of the checkpoint's position.
    pub ahead: BTreeMap<TableNo, Ahead>,
    /// The adoptions whose DDL may have run in part. They are finished before any row is applied.
    pub intent: BTreeMap<TableNo, Adoption>,
    /// The types, sequences and functions that the intent may need.
    pub objects: Vec<SchemaObject>,
}

/// The part of the change log in which a table's rows are older than its plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ahead {
    pub until: LogOrder,
    /// The table needs a sync if the log has any of its rows up to this position.
    pub no_rows_until: Option<LogOrder>,
    /// The constraints that the target and its plan lack, because older rows may violate them.
    pub held_back: Vec<TableChange>,
}

/// Everything that changes when a table takes a new definition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Adoption {
    pub plan: TablePlan,
    pub history: Option<TableHistory>,
    /// `None` if the target needs no statement.
    pub alteration: Option<TableAlteration>,
    pub stale: Option<TableSuspension>,
    /// Whether the table needs a sync that the job cannot do.
    #[serde(default)]
    pub is_unverified: bool,
    pub ahead: Option<Ahead>,
    /// Whether the table is reloaded if the target cannot alter it.
    pub may_rebuild: bool,
    /// The source's statements, for messages.
    pub statement: String,
}

impl Adoption {
    /// Records the table's new definition in `history`. `known` is its earlier plan.
    pub(crate) fn update_history(
        &self,
        no: TableNo,
        known: Option<&TablePlan>,
        history: &mut SchemaHistory,
    ) {
        let has_other_columns = known.is_some_and(|known| {
            let [old, new] = [known, &self.plan].map(|plan| {
                let columns = plan.source.columns.iter();
                columns.map(|column| (&column.name, &column.native_type))
            });
            old.ne(new)
        });
        if has_other_columns {
            history.remove(&no);
        }
        history.extend(self.history.clone().map(|table| (no, table)));
    }
}

impl SchemaState {
    pub(crate) fn parse(lanes: &BTreeMap<u32, String>) -> Result<Self> {
        let Some(text) = lanes.get(&SCHEMA_HISTORY_LANE) else {
            return Ok(Self::default());
        };
        let packed = BASE64_STANDARD.decode(text).map_err(invalid_state)?;
        let json = zstd::decode_all(packed.as_slice()).map_err(invalid_state)?;
        stored::from_json(&json).map_err(invalid_state)
    }

    /// Returns the row of the checkpoint table that stores the state. It is compressed, because an
    /// intent has three similar plans per table, and the row must fit into one packet.
    pub(crate) fn lane(&self) -> Result<(u32, String)> {
        let json = stored::to_json(self);
        let packed = zstd::encode_all(json.as_bytes(), 0).map_err(invalid_state)?;
        Ok((SCHEMA_HISTORY_LANE, BASE64_STANDARD.encode(packed)))
    }

    /// Starts the histories of the tables that have none. Returns whether there were any.
    pub(crate) async fn identify(
        &mut self,
        source: &dyn CdcSource,
        request: &StreamRequest,
    ) -> Result<bool> {
        let found = source
            .schema_tracing()
            .identify_tables(request, &self.history)
            .await?;
        Ok(self.record_unchanged(found))
    }

    /// Stores the histories of tables that have their planned definitions. Returns whether any is new.
    pub(crate) fn record_unchanged(&mut self, histories: SchemaHistory) -> bool {
        let mut is_new = false;
        for (no, history) in histories {
            let has_room = self.history.len() < IDENTIFIED_TABLES_MAX;
            if self
                .history
                .get(&no)
                .map_or(has_room, |known| *known != history)
            {
                self.history.insert(no, history);
                is_new = true;
            }
        }
        is_new
    }

    /// Removes everything about a table that has been replaced on the target.
    pub(crate) fn forget(&mut self, no: TableNo) {
        self.history.remove(&no);
        self.ahead.remove(&no);
        self.intent.remove(&no);
    }

    /// Stops waiting for positions of a log that the job has left.
    pub(crate) fn forget_positions(&mut self) {
        let intended = self.intent.values_mut().filter_map(|adoption| {
            adoption.history = None;
            adoption.ahead.as_mut()
        });
        for ahead in intended.chain(self.ahead.values_mut()) {
            (ahead.until, ahead.no_rows_until) = (LogOrder::default(), None);
        }
    }

    /// Removes what no reader needs from `position` on. Returns whether there was any.
    pub(crate) fn prune(&mut self, position: LogOrder) -> bool {
        let count = self.ahead.len();
        self.ahead.retain(|no, ahead| {
            let is_passed = ahead.until <= position && ahead.held_back.is_empty();
            if is_passed && let Some(history) = self.history.get_mut(no) {
                history.layouts.retain(|layout| layout.until >= position);
            }
            !is_passed
        });
        self.ahead.len() < count
    }

    /// Returns whether the table's rows just after `position` may be older than its plan.
    pub(crate) fn is_ahead(&self, no: TableNo, position: LogOrder) -> bool {
        self.ahead
            .get(&no)
            .is_some_and(|ahead| ahead.until > position)
    }

    /// See [`Ahead::no_rows_until`].
    pub(crate) fn expects_no_rows(&self, no: TableNo, transaction: LogOrder) -> bool {
        self.ahead
            .get(&no)
            .is_some_and(|ahead| ahead.no_rows_until >= Some(transaction))
    }

    pub(crate) fn held_back(&self, no: TableNo) -> &[TableChange] {
        self.ahead.get(&no).map_or(&[], |ahead| &ahead.held_back)
    }
}

/// Adds `constraints` to a definition, or removes them.
pub(crate) fn set_constraints(
    table: &mut TableSchema,
    constraints: &[TableChange],
    is_enforced: bool,
) {
    for constraint in constraints {
        match constraint {
            TableChange::SetNotNull(name) => {
                for column in table
                    .columns
                    .iter_mut()
                    .filter(|column| column.name == *name)
                {
                    column.nullable = !is_enforced;
                }
            }
            TableChange::AddCheck(check) => {
                table.checks.retain(|other| other != check);
                table.checks.extend(is_enforced.then(|| check.clone()));
            }
            _ => {}
        }
    }
}

/// Reads the job's schema history without taking the CDC fence.
pub(crate) async fn load_schema_history(ctx: &TaskContext) -> Result<SchemaHistory> {
    if ctx.job.spec.target.is_archive() {
        return Ok(SchemaHistory::new());
    }
    let mut session = spool_session(ctx).await?;
    let row = session.read_spool(SCHEMA_HISTORY_LANE).await?;
    Ok(SchemaState::parse(&BTreeMap::from_iter(row))?.history)
}

fn invalid_state(error: impl std::fmt::Display) -> Error {
    let what = format!("the schema history on the target is invalid: {error}");
    Error::permanent(Code::Internal, what)
}
