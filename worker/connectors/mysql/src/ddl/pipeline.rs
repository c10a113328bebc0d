//! Creates many objects per round trip, for a cutover that must do so while writes are blocked.
//!
//! One multi-statement request cannot do that, because MySQL stores the separator as part of a
//! trigger's or routine's body. Each statement is therefore a request of its own, sent without
//! waiting for the previous response. The driver cannot pipeline, so this takes a second connection.
//!
//! No statement runs after a failed one, which keeps triggers in their firing order. The connection
//! holds the job's advisory lock, so that a later task or a rollback can terminate it.

use common::base::error_code::ErrorClass;
use common::base::id::JobUid;
use common::base::limits;
use common::cdc::FollowMode;
use connector_base::shared::recovery::table_creation_lock;
use connector_base::{DdlRequest, Result, Role};

use super::leased_session::MysqlDdlSession;
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::session::{Connect, MysqlHost, SessionUse};
use crate::load::prepared_transaction_recovery::job_lock_name;

/// Maximum number of objects per round trip. Their responses must fit into the socket buffers.
pub(super) const OBJECTS_MAX: usize = 128;
/// A single object does not repay the setup of a connection.
const OBJECTS_MIN: usize = 2;
/// How long a proxy that may not support pipelining has to answer.
const SETUP_DEADLINE_MS: u64 = 2_000;

/// Returns a statement that fails unless `condition` holds, because 2 is not a Boolean value.
fn assertion(condition: &str) -> String {
    format!("SET SESSION sql_notes = IF({condition}, 1, 2)")
}

/// Makes a statement depend on the success of the previous one. `ROW_COUNT()` is -1 after an error.
fn chained(sql: &str) -> String {
    format!("{}; {sql}", assertion("ROW_COUNT() >= 0"))
}

pub(super) struct DdlPipeline(TextProtocolClient);

impl DdlPipeline {
    /// Returns the task's job if it can be cut over, and so uses pipelines.
    pub(super) fn job_of(work: &DdlRequest) -> Option<&JobUid> {
        (work.spec.follow == FollowMode::Live).then_some(&work.job)
    }

    /// Terminates the job's earlier pipeline, and opens one for `count` objects. Returns `None` if they
    /// must be created one at a time.
    pub(super) async fn open(
        ddl: &mut MysqlDdlSession,
        job: &JobUid,
        count: usize,
    ) -> Result<Option<DdlPipeline>> {
        ddl.lease.still_ours().await?;
        table_creation_lock::kill_holder(&mut ddl.session, job).await?;
        if count < OBJECTS_MIN {
            return Ok(None);
        }
        let host = ddl.session.host().clone();
        let pipeline = DdlPipeline::connect(&host, job).await;
        if pipeline.is_none() {
            tracing::warn!(server = %host.name, count, "cannot open a pipelined connection; creating objects one at a time");
        }
        Ok(pipeline)
    }

    async fn connect(host: &MysqlHost, job: &JobUid) -> Option<DdlPipeline> {
        // Writes may be blocked, so do not wait for a free connection.
        let connecting = host.connect_once(&host.options, Role::Target);
        let mut client: TextProtocolClient = connecting.await.ok()?;
        client.set_up(host, SessionUse::Ddl).await.ok()?;
        let lock = assertion(&format!("GET_LOCK({}, 0)", job_lock_name(job)));
        // The last two requests prove that an error stops the chain.
        let requests = [lock, assertion("FALSE"), chained("DO 0")];
        let outcomes = client.run_pipelined(&requests, SETUP_DEADLINE_MS).await;
        let works = matches!(outcomes.as_deref(), Ok([None, Some(_), Some(_)]));
        works.then_some(DdlPipeline(client))
    }

    /// Runs the statements of each definition, up to the first one that the server rejects. Returns
    /// the number of complete definitions.
    pub(super) async fn run(
        &mut self,
        ddl: &mut MysqlDdlSession,
        definitions: &[Vec<String>],
    ) -> Result<usize> {
        if definitions.is_empty() {
            return Ok(0);
        }
        // The previous call may have ended with an error.
        let (mut requests, mut positions) = (vec!["DO 0".to_owned()], vec![0]);
        for (position, statements) in definitions.iter().enumerate() {
            requests.extend(statements.iter().map(|sql| chained(sql)));
            positions.resize(requests.len(), position);
        }
        ddl.lease.still_ours().await?;
        let errors = self
            .0
            .run_pipelined(&requests, limits::DDL_DEADLINE_MS)
            .await?;
        let mut errors = errors.into_iter().zip(positions);
        match errors.find_map(|(failed, position)| Some((failed?, position))) {
            None => Ok(definitions.len()),
            Some((failed, position)) if failed.error.class == ErrorClass::Permanent => Ok(position),
            Some((failed, _)) => Err(failed.into()),
        }
    }
}
