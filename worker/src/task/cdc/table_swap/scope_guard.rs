//! Keeps a reload's swap from discarding rows that other writers added to a filtered table.

use std::collections::BTreeMap;

use async_trait::async_trait;
use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::plan::TablePlan;
use common::plan::scope::RowScope;
use common::protocol::task::TableSwapTask;
use connector_base::api::change_stream_and_applier::SwapGuard;
use connector_base::{Error, Result, TableSwap};
use tokio::sync::Mutex;

use crate::runtime::work_unit_context::TaskContext;
use crate::task::row_scope;

pub(super) struct ScopeGuard<'a> {
    ctx: &'a TaskContext,
    /// The live tables that the job does not own whole, by their full source name.
    tables: BTreeMap<String, LiveTable>,
    notes: Mutex<Vec<String>>,
}

struct LiveTable {
    plan: TablePlan,
    scope: RowScope,
    /// The table that receives the rows if it is too late to refuse the swap.
    copy_name: String,
}

impl<'a> ScopeGuard<'a> {
    pub(super) fn new(
        ctx: &'a TaskContext,
        task: &TableSwapTask,
        live: &[TablePlan],
        reloaded: &BTreeMap<TableNo, TablePlan>,
    ) -> Result<Self> {
        let mut tables = BTreeMap::new();
        for (no, table) in reloaded {
            let plan = live.get(no.0 as usize).unwrap_or(table);
            if (no.0 as usize) < live.len() && plan.is_exempt_from_mirroring(&ctx.job.spec) {
                let what = format!(
                    "table {} has a rule or a history, so it cannot be reloaded after a cutover",
                    plan.source.full_name()
                );
                let fix = "make the same change on the inactive side, and resync the job";
                return Err(Error::refused(
                    Failure::new(Code::WrongState, what).fix(fix),
                ));
            }
            let scope = row_scope::deletable_rows(ctx, plan)?;
            if !scope.is_all() {
                let guarded = LiveTable {
                    plan: plan.clone(),
                    scope,
                    copy_name: format!("replaced_{:.12}_{}", task.uid.0, no.0),
                };
                tables.insert(table.source.full_name(), guarded);
            }
        }
        Ok(Self {
            ctx,
            tables,
            notes: Mutex::default(),
        })
    }

    /// Refuses the swap before it blocks any writer, if other writers' rows exist already.
    pub(super) async fn check_unlocked(&self) -> Result<()> {
        for table in self.tables.values() {
            self.check(table).await?;
        }
        Ok(())
    }

    /// Returns a note for each replaced table whose rows were kept.
    pub(super) fn into_notes(self) -> Vec<String> {
        self.notes.into_inner()
    }

    async fn check(&self, table: &LiveTable) -> Result<()> {
        let target = self.ctx.target()?;
        if !row_scope::may_hold_foreign_rows(&*target, &table.plan, &table.scope).await? {
            return Ok(());
        }
        row_scope::ensure_testable(self.ctx, &table.plan, Code::TargetNotEmpty, "a reload")?;
        let what = format!(
            "table {} holds rows outside the job's scope, which a reload would delete",
            table.plan.target.full_name()
        );
        let fix = "make any schema change on the target too, and resync instead of reloading";
        Err(Error::refused(
            Failure::new(Code::TargetNotEmpty, what).fix(fix),
        ))
    }

    fn find(&self, swap: &TableSwap) -> Option<&LiveTable> {
        self.tables.get(&swap.table.source.full_name())
    }
}

#[async_trait]
impl SwapGuard for ScopeGuard<'_> {
    fn covers(&self, swap: &TableSwap) -> bool {
        self.find(swap).is_some()
    }

    async fn check_locked(&self, swap: &TableSwap) -> Result<()> {
        match self.find(swap) {
            Some(table) => self.check(table).await,
            None => Ok(()),
        }
    }

    async fn check_replaced(
        &self,
        swap: &TableSwap,
        schema: &str,
        name: &str,
    ) -> Result<Option<String>> {
        let Some(table) = self.find(swap) else {
            return Ok(None);
        };
        let (target, mut replaced) = (self.ctx.target()?, table.plan.clone());
        replaced.target.schema = Some(schema.to_owned());
        name.clone_into(&mut replaced.target.name);
        if !row_scope::may_hold_foreign_rows(&*target, &replaced, &table.scope).await? {
            return Ok(None);
        }
        let note = format!(
            "table {} received rows outside the job's scope just before a reload replaced it; \
             copy them back from table {}, and drop that table",
            table.plan.target.full_name(),
            table.copy_name
        );
        tracing::error!(lease = %self.ctx.lease, "{note}");
        self.notes.lock().await.push(note);
        Ok(Some(table.copy_name.clone()))
    }
}
