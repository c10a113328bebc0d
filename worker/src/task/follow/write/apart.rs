//! Tables that aren't followed, those that came, and new copies that take the place of old ones: all of
//! it stands in the mark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::change::{Apart, Aside, Joining, Mark};
use common::code::ErrorClass;
use common::detached;
use common::id::TableNo;
use common::plan::TablePlan;
use common::schema::TableSchema;

use super::{Set, session, unlogged};
use crate::connector::changes::{ALWAYS, Exchange};
use crate::connector::{Result, StreamRequest};
use crate::unit::TaskContext;

/// Why a table isn't followed that was until its new copy came.
const JOINS: &str = "its new copy was being put in place";

impl Set<'_> {
    /// Without those that the source has no more: what it has of their names came later.
    pub fn there(&self) -> Vec<TablePlan> {
        let aside = &self.next.apart.aside;
        let gone = |no: &TableNo| aside.get(no).is_some_and(|aside| aside.gone);
        let there = self.tables.iter().filter(|(no, _)| !gone(no));
        there.map(|(_, table)| table.plan.clone()).collect()
    }

    /// What the target has of tables that aren't followed.
    pub fn left(&self) -> Arc<[TableSchema]> {
        let aside = self.next.apart.aside.keys();
        let left = aside.filter_map(|no| self.plan(*no));
        left.map(|plan| plan.target.clone()).collect()
    }

    /// See [`common::detached`].
    pub async fn detach_gone(&mut self, ctx: &TaskContext) -> Result<()> {
        if self.mark.apart.aside.is_empty() {
            return Ok(());
        }
        let (plans, target) = (self.plans(), ctx.plan()?.target.engine);
        for no in detached::partitions(&ctx.job.spec, target, &plans, &self.mark.apart) {
            self.applier.detach(&plans[no.0 as usize]).await?;
        }
        Ok(())
    }

    /// Tables that the job should have and hasn't.
    pub async fn note_newcomers(&mut self, newcomers: BTreeSet<String>) -> Result<()> {
        self.next.apart.newcomers = newcomers;
        if self.next.apart == self.mark.apart {
            Ok(())
        } else {
            self.write_mark().await
        }
    }

    /// Tables whose rows are applied as before, though they are defined otherwise, and those that are left out for
    /// that. Whether there were any: what follows is applied by a new set.
    pub async fn note_definitions(
        &mut self,
        altered: BTreeMap<TableNo, TablePlan>,
        apart: &Apart,
    ) -> Result<bool> {
        if altered.is_empty() && apart.aside.is_empty() {
            return Ok(false);
        }
        self.next.altered.extend(altered);
        self.next.apart.merge(apart);
        self.write_mark().await?;
        Ok(true)
    }

    /// Gives the target's table what the source's has got. Nothing is gathered by now.
    pub async fn alter(&mut self, before: &TablePlan, table: &TablePlan) -> Result<()> {
        self.applier.alter(Some(before), table).await
    }

    /// The same; false if the target refuses it.
    pub async fn try_alter(
        &mut self,
        ctx: &TaskContext,
        before: &TablePlan,
        table: &TablePlan,
    ) -> Result<bool> {
        match self.alter(before, table).await {
            Err(error) if error.class == ErrorClass::Permanent => {
                tracing::info!(lease = %ctx.lease, %error, "a table isn't altered in place");
                // The session went with the error. Who has lost the fence gets no other.
                (self.applier, _) = session::begin(ctx, &self.plans()).await?;
                Ok(false)
            }
            altered => altered.map(|()| true),
        }
    }

    /// What the source is to deliver beyond the mark.
    pub fn request(&self, ctx: &TaskContext, identity: &str) -> StreamRequest {
        let mut since = self.mark.since.clone();
        since.extend(self.next.apart.aside.keys().map(|no| (*no, ALWAYS)));
        let spec = &ctx.job.spec;
        StreamRequest {
            job: ctx.job.keeper().clone(),
            tables: self.plans(),
            after: self.mark.position.clone(),
            identity: identity.to_owned(),
            since,
            choice: spec.reload.is_none().then(|| spec.clone()),
            strangers: self.next.apart.newcomers.clone(),
            // Whoever gives this backup up goes on from the same one again.
            kept_from: spec.since().map(|_| self.from),
        }
    }

    /// Writes down what new copies are about to be put in place.
    pub async fn begin_join(&mut self, joining: Joining) -> Result<()> {
        for no in joining.tables.keys() {
            // Whatever becomes of it, the old copy isn't followed any more.
            let aside = Aside {
                why: JOINS.to_owned(),
                gone: false,
            };
            self.next.apart.aside.entry(*no).or_insert(aside);
        }
        self.next.joining = Some(Box::new(joining));
        self.write_mark().await
    }

    /// Nothing was put in place: the old copies are followed as before.
    pub async fn give_up_join(&mut self) -> Result<()> {
        self.next.joining = None;
        self.next.apart.aside.retain(|_, aside| aside.why != JOINS);
        self.write_mark().await
    }

    pub async fn exchange(&mut self, tables: &[Exchange]) -> Result<()> {
        self.applier.exchange(tables).await
    }

    /// They are in place, and followed from here on.
    pub async fn end_join(
        &mut self,
        ctx: &TaskContext,
        dropped_foreign_keys: Vec<String>,
    ) -> Result<()> {
        let Some(mut joining) = self.next.joining.take() else {
            return Ok(());
        };
        let copied: Vec<TableNo> = joining.tables.keys().copied().collect();
        for (no, table) in std::mem::take(&mut joining.tables) {
            self.next.apart.aside.remove(&no);
            self.next.apart.newcomers.remove(&table.source.full_name());
            self.next.touched.insert(no);
            self.next.since.insert(no, joining.at);
            self.next.altered.insert(no, table);
        }
        let mut plans = self.plans();
        as_altered(&mut plans, &self.next);
        self.cascades = unlogged(ctx, &plans).await?;
        self.note_orphaned(&copied);
        joining.foreign_keys = dropped_foreign_keys;
        self.next.joining = Some(joining);
        self.write_mark().await
    }
}

/// The mark with what the state knows to be left out, and without tables that came and were excluded since.
pub fn known(ctx: &TaskContext, mark: &Mark, apart: &Apart) -> Mark {
    let mut mark = mark.clone();
    mark.apart.merge(apart);
    mark.apart
        .newcomers
        .retain(|name| !ctx.job.spec.excludes(name));
    mark
}

/// The tables as they are by now, and those that came.
pub fn as_altered(plans: &mut Vec<TablePlan>, mark: &Mark) {
    for (no, table) in &mark.altered {
        match plans.get_mut(no.0 as usize) {
            Some(plan) => plan.clone_from(table),
            None => plans.push(table.clone()),
        }
    }
}
