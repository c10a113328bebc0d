//! Passes decoded row batches from blocking threads to the async reader.

use common::code::Code;
use common::value::RowBatch;

use crate::connector::spelling::Reshape;
use crate::connector::{Error, Result, ahead};

/// Runs `work` on a blocking thread and returns its result.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::transient(Code::Internal, format!("the task that decodes backup files failed: {error}")))?
}

/// The sending end for decoded batches. Sending blocks, so it must not be used on an async thread.
pub struct Sink {
    sender: ahead::Sender,
    reshape: Option<Reshape>,
    refused: Option<Error>,
    is_heard: bool,
}

impl Sink {
    /// Creates a sink that applies the given conversion, if any, to every batch.
    pub fn new(sender: ahead::Sender, reshape: Option<Reshape>) -> Sink {
        Sink {
            sender,
            reshape,
            refused: None,
            is_heard: true,
        }
    }

    /// Sends a batch. Returns `false` if the receiver has closed or a conversion failed.
    pub fn take(&mut self, batch: RowBatch) -> bool {
        if batch.is_empty() {
            return self.is_open();
        }
        let batch = match &mut self.reshape {
            Some(reshape) => reshape(batch),
            None => Ok(batch),
        };
        match batch {
            Ok(batch) => {
                self.is_heard = self.sender.blocking_send(batch) && self.sender.blocking_wait();
            }
            Err(error) => self.refused = Some(error),
        }
        self.is_open()
    }

    pub fn is_open(&self) -> bool {
        self.is_heard && self.refused.is_none()
    }

    /// Returns a pending conversion error, or else whether the receiver is still open.
    pub fn checked(&mut self) -> Result<bool> {
        match self.refused.take() {
            Some(error) => Err(error),
            None => Ok(self.is_heard),
        }
    }
}
