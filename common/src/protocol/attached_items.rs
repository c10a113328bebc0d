//! Attaches the omissions that a task has found to its result.

use super::task::TaskResult;
use crate::plan::Plan;
use crate::schema::inventory::Item;
use crate::schema::ported_object::{ObjectStatus, PortState};

/// Items travel as the detail of a status of this kind.
const STATUS_KIND: &str = "inventory";

impl Plan {
    /// Adds the omissions that a schema check or a `Create`, `Objects` or `ForeignKeys` task has
    /// found to its result. They replace those of the task's last run.
    pub fn attach_items(&self, result: TaskResult, mut items: Vec<Item>) -> TaskResult {
        if items.is_empty() || !self.strategy.lists_omissions {
            return result;
        }
        let (result, attached) = detach_items(result);
        items.extend(attached);
        let status = ObjectStatus {
            kind: STATUS_KIND.to_owned(),
            name: String::new(),
            state: PortState::Omitted,
            detail: serde_json::to_string(&items).expect("items are serializable"),
        };
        TaskResult::Batch(vec![TaskResult::Ported(vec![status]), result])
    }
}

/// Reverses [`Plan::attach_items`].
pub fn detach_items(mut result: TaskResult) -> (TaskResult, Vec<Item>) {
    if let TaskResult::Batch(parts) = &mut result
        && let [TaskResult::Ported(statuses), _] = parts.as_slice()
        && let [status] = statuses.as_slice()
        && status.kind == STATUS_KIND
        && let Ok(items) = serde_json::from_str::<Vec<Item>>(&status.detail)
    {
        return (parts.remove(1), items);
    }
    (result, Vec::new())
}
