//! Passes decoded row batches from blocking threads to the async reader.

use common::base::error_code::Code;
use common::row::batch::RowBatch;
use connector_base::api::native_value_conversion::BatchConverter;
use connector_base::shared::read::batch_channel;
use connector_base::{Error, Result};

/// Runs `work` on a blocking thread and returns its result.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| {
        Error::transient(
            Code::Internal,
            format!("the task that decodes backup files failed: {error}"),
        )
    })?
}

/// The sending end for decoded batches. Sending blocks, so it must not be used on an async thread.
pub(super) struct DecodedBatchSink {
    sender: batch_channel::BatchSender,
    convert: Option<BatchConverter>,
    error: Option<Error>,
    has_receiver: bool,
}

impl DecodedBatchSink {
    /// Creates a sink that applies the given conversion, if any, to every batch.
    pub(super) fn new(
        sender: batch_channel::BatchSender,
        reshape: Option<BatchConverter>,
    ) -> DecodedBatchSink {
        DecodedBatchSink {
            sender,
            convert: reshape,
            error: None,
            has_receiver: true,
        }
    }

    /// Sends a batch. Returns `false` if the receiver has closed or a conversion failed.
    pub(super) fn send(&mut self, batch: RowBatch) -> bool {
        if batch.is_empty() {
            return self.is_open();
        }
        let batch = match &mut self.convert {
            Some(reshape) => reshape(batch),
            None => Ok(batch),
        };
        match batch {
            Ok(batch) => {
                self.has_receiver = self.sender.blocking_send(batch) && self.sender.blocking_wait();
            }
            Err(error) => self.error = Some(error),
        }
        self.is_open()
    }

    pub(super) fn is_open(&self) -> bool {
        self.has_receiver && self.error.is_none()
    }

    /// Returns a pending conversion error, or else whether the receiver is still open.
    pub(crate) fn check_open(&mut self) -> Result<bool> {
        match self.error.take() {
            Some(error) => Err(error),
            None => Ok(self.has_receiver),
        }
    }
}
