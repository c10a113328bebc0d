//! What a task reports besides its result.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::id::TableNo;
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
