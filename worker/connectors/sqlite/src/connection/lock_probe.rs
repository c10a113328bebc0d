//! Finds a writer that waits for Sterna's readers. Without a WAL, such a writer holds the PENDING
//! lock. A process that waits for the write lock only polls, and cannot be noticed.

use std::io;
use std::path::PathBuf;

use async_trait::async_trait;
use connector_base::Result;
use connector_base::shared::lock_yield::{ActiveSession, LockEndpoint, LockProbe};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::database_file;
use super::lock_holders::LOCK_PAGE_OFFSET;

const PENDING_BYTE: u64 = LOCK_PAGE_OFFSET;
const FIRST_SHARED_BYTE: u64 = LOCK_PAGE_OFFSET + 2;

#[derive(Clone)]
pub(super) struct SqliteLockProbe(pub PathBuf);

impl SqliteLockProbe {
    fn has_waiting_writer(&self) -> io::Result<bool> {
        let file = database_file::open(&self.0)?;
        let is_write_locked = |start| {
            let request = Flock {
                start,
                length: 1,
                ..Flock::from(FlockType::ReadLock)
            };
            fcntl_getlk(&*file, &request).map(|conflict| conflict.is_some())
        };
        Ok(is_write_locked(PENDING_BYTE)? && !is_write_locked(FIRST_SHARED_BYTE)?)
    }
}

#[async_trait]
impl LockEndpoint for SqliteLockProbe {
    fn key(&self) -> String {
        self.0.display().to_string()
    }

    fn is_full(&self) -> bool {
        false
    }

    async fn open_probe(&self) -> Result<Box<dyn LockProbe>> {
        Ok(Box::new(self.clone()))
    }
}

/// An owner that drops its session interrupts the statement, so nothing else must be ended.
#[async_trait]
impl LockProbe for SqliteLockProbe {
    async fn inspect(&mut self, sessions: &mut [ActiveSession]) -> Result<()> {
        // No writer can open a deleted file.
        let is_blocking = self.has_waiting_writer().unwrap_or(false);
        for session in sessions {
            session.status.is_blocking = is_blocking;
        }
        Ok(())
    }

    async fn cancel(&mut self, _: u64) -> Result<()> {
        Ok(())
    }

    async fn terminate(&mut self, _: u64) -> Result<()> {
        Ok(())
    }
}
