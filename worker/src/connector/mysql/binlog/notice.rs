//! What the log says of tables beyond changes of their rows, on its way to whoever follows.
//!
//! A statement that stands alone is told with the place beyond it. What is told of within a transaction
//! is told before it, and nothing of the transaction is delivered: the tables are copied again, and the
//! transaction is read once more for the others.

use std::collections::BTreeSet;

use common::change::Position;
use common::code::{Code, ErrorClass};
use common::id::TableNo;

use super::ddl::{Touched, Written};
use super::facts;
use super::group::{Group, Notice};
use super::reach::Programs;
use super::stream::Stream;
use crate::connector::changes::{Drift, Effect, passes};
use crate::connector::{Error, Result};

impl Stream {
    /// What ends here is none of ours for this table: a newer copy holds it.
    pub(super) fn is_passed(&self, table: TableNo) -> bool {
        passes(&self.since, table, self.here.order())
    }

    pub(super) fn passed(&self) -> BTreeSet<TableNo> {
        let tables = self.since.keys().copied();
        tables.filter(|table| self.is_passed(*table)).collect()
    }

    /// Takes a statement that may have changed more than the log says.
    pub(super) async fn notice(&mut self, notice: Notice, seconds: u32) -> Result<()> {
        if let Some(group) = self.group.as_mut().filter(|group| group.begun) {
            group.notices.push(notice);
            return Ok(());
        }
        let gtid = self.group.take().and_then(|group| group.gtid);
        self.count(gtid.as_ref(), seconds);
        if self.is_old() {
            Ok(())
        } else {
            self.tell(notice, self.place.position()).await.map(drop)
        }
    }

    /// Takes a statement that stands in place of the rows it changed: what of ours it may have
    /// written to, itself or by what runs with it.
    pub(super) async fn written(
        &mut self,
        written: &Written,
        sql: &str,
        seconds: u32,
    ) -> Result<()> {
        // What stands alone is the server's own: after a restart it empties tables that were in memory.
        // Nothing runs with that.
        let is_alone = self.group.as_ref().is_none_or(|group| !group.begun);
        let is_ours = |(schema, name): &(String, String)| self.names.find(schema, name).is_some();
        if is_alone
            && written
                .to
                .as_ref()
                .is_some_and(|to| !to.iter().any(is_ours))
        {
            self.pass(seconds);
            return Ok(());
        }
        let mut tables = Vec::new();
        // An XA transaction that was prepared before the position may be committed beyond it.
        if !self.is_old() || !is_alone {
            if self.programs.is_none() {
                self.programs = Some(Programs::of(&self.host).await?);
            }
            if let Some(programs) = &self.programs {
                tables = programs.reached(&self.names, written)?;
            }
        }
        let touched = Touched {
            tables,
            new: Vec::new(),
            effect: Effect::Rows,
            added: None,
            why: "the binlog contains this statement instead of the changed rows; run SET \
                 GLOBAL binlog_format = 'ROW' and reconnect existing sessions"
                .to_owned(),
            cascades: false,
        };
        self.notice(Notice::new(touched, sql, false), seconds).await
    }

    /// What must be told of a transaction before anything of it is delivered; true = it was.
    pub(super) async fn tell_before(
        &mut self,
        group: &mut Group,
        before: Position,
        is_rollback: bool,
    ) -> Result<bool> {
        let misfits = std::mem::take(&mut group.misfits);
        for (table, what) in misfits.into_iter().filter(|_| !is_rollback) {
            let touched = Touched {
                tables: vec![table],
                new: Vec::new(),
                effect: Effect::Rows,
                added: None,
                why: "the table had a different definition when these rows were logged".to_owned(),
                cascades: false,
            };
            let notice = Notice::new(touched, &format!("according to the binlog, {what}"), false);
            if self.tell(notice, before.clone()).await? {
                return Ok(true);
            }
        }
        // Tables that came are told last: they are no reason to read the transaction again.
        group
            .notices
            .sort_by_key(|notice| notice.touched.tables.is_empty());
        for notice in std::mem::take(&mut group.notices) {
            let counts = notice.stays || !is_rollback;
            if !counts {
                continue;
            }
            let position = if notice.touched.tables.is_empty() {
                self.place.position()
            } else {
                before.clone()
            };
            if self.tell(notice, position).await? {
                return Ok(self
                    .drift
                    .as_ref()
                    .is_some_and(|drift| !drift.tables.is_empty()));
            }
        }
        Ok(false)
    }

    /// Names the tables, unless their copies are newer; false = there is nothing to tell.
    async fn tell(&mut self, notice: Notice, position: Position) -> Result<bool> {
        let Notice {
            mut touched,
            statement,
            ..
        } = notice;
        touched.tables.retain(|table| !self.is_passed(*table));
        if touched.tables.is_empty() && touched.new.is_empty() {
            return Ok(false);
        }
        if touched.cascades || touched.effect == Effect::Rows {
            self.look_after(&mut touched).await?;
        }
        let mut names: Vec<String> = touched
            .tables
            .iter()
            .map(|no| self.rows.name(*no))
            .collect();
        names.extend(touched.new.iter().cloned());
        self.drift = Some(Drift {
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

    /// Whether the tables can still be followed, as they are now.
    async fn look_after(&mut self, touched: &mut Touched) -> Result<()> {
        if touched.tables.is_empty() {
            return Ok(());
        }
        let tables: Vec<_> = touched
            .tables
            .iter()
            .map(|no| self.rows.source(*no))
            .collect();
        let (found, logs_cascades) = facts::altered(&self.host, &tables).await?;
        if let Some(mut failure) = found {
            debug_assert_eq!(failure.code, Code::LogUnusable);
            failure.what = format!("{} (since binlog position {})", failure.what, self.here);
            let class = ErrorClass::Permanent;
            return Err(Error { class, failure });
        }
        if touched.cascades && !logs_cascades {
            (touched.effect, touched.added) = (Effect::Rows, None);
            touched.why =
                "a foreign key was added whose cascaded changes are not written to the binlog".to_owned();
        }
        Ok(())
    }
}
