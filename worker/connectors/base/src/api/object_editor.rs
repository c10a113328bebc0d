//! The interface for creating and dropping the objects that are ported from another product, and
//! for dropping obsolete foreign keys; the request to refresh materialized views.

use async_trait::async_trait;
use common::base::error_code::ErrorClass;
use common::schema::ported_object::TargetObject;
use common::schema::{TableRef, TableSchema};

use super::endpoint_role_and_diagnostics::Role;
use super::error::Result;
use crate::shared::lease_validity::LeaseCheck;

/// What a target has under the name of a ported object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Absent,
    /// An object with the planned definition.
    Current,
    /// An unmodified object of an earlier job or attempt, which may have another definition.
    Outdated,
    /// Anything else. Sterna never changes or drops it.
    Foreign,
}

/// A fenced DDL session on the target. It remains usable after a permanent error.
#[async_trait]
pub trait ObjectEditor: Send {
    async fn presence(&mut self, object: &TargetObject) -> Result<Presence>;

    /// Creates an absent object atomically, in a way that [`Self::presence`] recognizes.
    async fn create(&mut self, object: &TargetObject) -> Result<()>;

    /// Creates any number of the first `objects` in few round trips, and returns that number. Stops
    /// before an object that exists or that the target rejects.
    async fn create_leading(&mut self, objects: &[&TargetObject]) -> Result<usize> {
        let _ = objects;
        Ok(0)
    }

    /// Drops an object without cascading.
    async fn remove(&mut self, object: &TargetObject) -> Result<()>;

    /// Drops the foreign keys that lead from the `obsolete` tables to any other table, and those that
    /// lead to them from the `current` tables. Idempotent.
    async fn unlink_tables(
        &mut self,
        obsolete: &[TableSchema],
        current: &[TableSchema],
    ) -> Result<()> {
        let _ = (obsolete, current);
        Ok(())
    }

    /// Drops those of `objects` that Sterna has created, in an order that the target accepts.
    /// Returns the positions of the objects that remain.
    async fn remove_own(&mut self, objects: &[&TargetObject]) -> Result<Vec<usize>> {
        let mut remaining = Vec::from_iter(0..objects.len());
        loop {
            let tried = std::mem::take(&mut remaining);
            for &position in &tried {
                let removed = match self.presence(objects[position]).await {
                    Ok(Presence::Current | Presence::Outdated) => {
                        self.remove(objects[position]).await.map(|()| true)
                    }
                    presence => presence.map(|presence| presence == Presence::Absent),
                };
                match removed {
                    Ok(true) => {}
                    Err(error) if error.class != ErrorClass::Permanent => return Err(error),
                    Ok(false) | Err(_) => remaining.push(position),
                }
            }
            if remaining.len() == tried.len() {
                return Ok(remaining);
            }
        }
    }
}

/// Why a target did not create an object in a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectObstacle {
    /// The account lacks a privilege, according to this message.
    Denied(String),
    Rejected(String),
    /// The target has another definition, which the job keeps.
    Exists,
    /// The object needs something that the trial did not create.
    Unknown,
}

/// A request to refresh the materialized views that read `tables`.
#[derive(Clone, Debug)]
pub struct ViewRefresh {
    pub role: Role,
    pub tables: Vec<TableRef>,
    /// The names of the views that the job migrates, which another task refreshes.
    pub migrated: Vec<String>,
    /// Whether applications may be reading the views, and must not be blocked.
    pub is_in_use: bool,
    /// Whether to fill the views that were created without rows.
    pub populates: bool,
    /// The time for all views together. Those that do not finish remain outdated.
    pub budget_ms: u64,
    pub lease: LeaseCheck,
}

impl ViewRefresh {
    pub fn new(role: Role, tables: Vec<TableRef>, lease: LeaseCheck) -> ViewRefresh {
        ViewRefresh {
            role,
            tables,
            migrated: Vec::new(),
            is_in_use: false,
            populates: false,
            budget_ms: common::base::limits::DDL_DEADLINE_MS,
            lease,
        }
    }
}
