//! What a task reports besides its result.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::task::TaskResult;
use crate::base::id::TableNo;
use crate::plan::Plan;
use crate::row::digest::Digest;
use crate::schema::inventory::Item;
use crate::verify::RangeResult;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFindings {
    /// The omissions that the task has found. They replace those of its last run.
    pub omitted: Vec<Item>,
    /// Where the task has saved the rows that it replaced.
    pub saved_rows: Option<String>,
    /// The comparison of a part that needs no second pass; see `RewriteStage::Comparing`.
    pub compared: Option<RangeResult>,
    /// The digests of the NULL counts of source tables.
    pub source_nulls: BTreeMap<TableNo, Digest>,
    /// The digest of the NULL counts of the rows that were read back.
    pub target_nulls: Option<Digest>,
}

impl TaskResult {
    pub fn with_findings(self, add: impl FnOnce(&mut TaskFindings)) -> TaskResult {
        let (result, mut findings) = self.split_findings();
        add(&mut findings);
        if findings == TaskFindings::default() {
            return result;
        }
        TaskResult::WithFindings(Box::new((result, findings)))
    }

    pub fn split_findings(self) -> (TaskResult, TaskFindings) {
        match self {
            TaskResult::WithFindings(parts) => *parts,
            result => (result, TaskFindings::default()),
        }
    }
}

impl Plan {
    /// Adds the omissions that a task has found to its result.
    pub fn attach_items(&self, result: TaskResult, items: Vec<Item>) -> TaskResult {
        if !self.strategy.lists_omissions {
            return result;
        }
        result.with_findings(|findings| _ = findings.omitted.splice(..0, items))
    }
}
