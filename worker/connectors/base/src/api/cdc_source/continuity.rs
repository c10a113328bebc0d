//! The [`LogContinuity`] part of [`CdcSource`](super::CdcSource).

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cdc::StartPosition;

use super::SourceHistory;
use crate::api::error::{Error, Result};
use crate::api::unsupported::Unsupported;

/// Proves that the log of a server continues what a job has read. A file cannot fail over.
#[async_trait]
pub trait LogContinuity: Send + Sync {
    /// Fails if the source is another server, or no longer has its change log from `start` on.
    async fn check_retained(&self, start: &StartPosition) -> Result<()>;

    /// Fails with `SourceOther` if another host of the URL was promoted to replace this server.
    async fn ensure_not_superseded(&self) -> Result<()>;

    /// Returns the time since the server could last have lost commits beyond a job's position
    /// unnoticed, or `None` if no such moment is known.
    async fn continuous_for_ms(&self) -> Result<Option<u64>>;

    /// Proves that this server continues `history`, which the job read from another server or
    /// timeline, and returns the server's [`StartPosition::identity`]. With that identity, a stream
    /// can start from `history.resume` or any later position of the job.
    ///
    /// The error is transient if the server may still receive what it lacks, and otherwise
    /// permanent with the code `SourceOther`.
    async fn continue_history(&self, job: &JobUid, history: &SourceHistory) -> Result<String>;
}

#[async_trait]
impl LogContinuity for Unsupported {
    async fn check_retained(&self, _: &StartPosition) -> Result<()> {
        Ok(())
    }

    async fn ensure_not_superseded(&self) -> Result<()> {
        Ok(())
    }

    async fn continuous_for_ms(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    async fn continue_history(&self, _: &JobUid, _: &SourceHistory) -> Result<String> {
        Err(Error::permanent(
            Code::SourceOther,
            "the source was replaced, and its change log cannot be continued",
        ))
    }
}
