//! Writes one partition to the target in an XA transaction. The shared `Writer` orders the steps
//! and handles recovery. Galera has no XA, so there the transaction stays open until the commit
//! decision and is lost with its session.
//!
//! `LOAD DATA LOCAL` reports changed or skipped rows only as warnings, even in strict mode, and
//! MariaDB allows `XA PREPARE` after a failed statement. Row and warning counts are therefore
//! checked after every load, and any error makes the writer unusable.

use async_trait::async_trait;
use common::code::Code;
use common::epoch::TxnId;
use common::limits;
use common::plan::TablePlan;
use common::state::Decision;
use common::value::RowBatch;

use super::load::{Bulk, Load};
use super::session::{Duty, Host, Session};
use super::{fence, galera, xa};
use crate::connector::recovery::Server;
use crate::connector::recovery::books::Books;
use crate::connector::recovery::writer::{Loader, Writer};
use crate::connector::{Error, Result, Role};

/// The target server and table loader for one partition's transaction.
pub struct Branch {
    host: Host,
    load: Load,
    /// The bulk `INSERT` prepared on the load session, if supported.
    bulk: Option<Bulk>,
}

pub fn open(host: &Host, txn: TxnId, table: &TablePlan) -> Writer<Branch> {
    let branch = Branch {
        host: host.clone(),
        load: Load::new(&host.database, &table.target, table.form),
        bulk: None,
    };
    Writer::new(branch, txn)
}

/// Opens a load session on the target and locates the metadata tables, if they exist.
pub async fn connect(host: &Host) -> Result<(Session, Option<Books>)> {
    let mut session = host.open(Role::Target, Duty::Load).await?;
    let books = fence::find(&mut session, &host.database).await?;
    Ok((session, books))
}

#[async_trait]
impl Loader for Branch {
    type Session = Session;

    async fn connect(&mut self) -> Result<(Session, Option<Books>)> {
        connect(&self.host).await
    }

    async fn open(&mut self, session: &mut Session, txn: &TxnId) -> Result<()> {
        self.load.settle(session).await?;
        galera::settle(session).await?;
        if !self.host.no_infile {
            self.bulk = self.load.prepare(session).await?;
        }
        let begin = if session.facts.galera {
            "START TRANSACTION".to_owned()
        } else {
            format!("XA START {}", xa::xid(txn))
        };
        session.run(&begin).await?;
        Ok(())
    }

    async fn load(&mut self, session: &mut Session, batch: RowBatch) -> Result<()> {
        match &mut self.bulk {
            Some(bulk) => self.load.run_by(bulk, session, batch).await,
            None => self.load.run(session, batch).await,
        }
    }

    async fn check(&mut self, _session: &mut Session) -> Result<()> {
        Ok(())
    }

    async fn prepare(&mut self, session: &mut Session, txn: &TxnId) -> Result<()> {
        if session.facts.galera {
            return Ok(());
        }
        let xid = xa::xid(txn);
        session.run(&format!("XA END {xid}")).await?;
        let prepare = format!("XA PREPARE {xid}");
        session
            .run_within(&prepare, limits::BEGIN_DEADLINE_MS)
            .await?;
        Ok(())
    }

    async fn commit(&mut self, session: &mut Session, books: &Books, txn: &TxnId) -> bool {
        if !session.facts.galera {
            return matches!(session.end(txn, Decision::Commit).await, Ok(true));
        }
        let commit = session.run_within("COMMIT", limits::BEGIN_DEADLINE_MS);
        if commit.await.is_err() {
            return false;
        }
        matches!(books.committed(session, txn).await, Ok(Some(epoch)) if epoch == txn.epoch)
    }

    async fn rollback(&mut self, session: &mut Session, txn: &TxnId) -> bool {
        if session.facts.galera {
            let rollback = session.run_within("ROLLBACK", limits::BEGIN_DEADLINE_MS);
            return rollback.await.is_ok();
        }
        let xid = xa::xid(txn);
        // XA END fails if the transaction has already ended. Only the result of XA ROLLBACK
        // matters.
        let _ = session.run(&format!("XA END {xid}")).await;
        let rollback = format!("XA ROLLBACK {xid}");
        let ended = session.run_within(&rollback, limits::BEGIN_DEADLINE_MS);
        ended.await.is_ok()
    }

    fn lost(&self, session: &Session, txn: &TxnId) -> Error {
        if session.facts.galera {
            let what = format!(
                "transaction {txn} was rolled back because its session ended or it conflicted \
                 with another Galera node; the partition must be copied again"
            );
            return Error::transient(Code::TargetRejected, what);
        }
        let what = format!("transaction {txn} is neither committed nor prepared on the target");
        Error::transient(Code::InDoubt, what)
    }
}
