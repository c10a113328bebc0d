//! Makes the plan's tables at the target, and what they need.

use common::code::{Code, ErrorClass};
use common::task::{TaskKind, TaskResult};

use crate::connector::{Error, Result};
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext) -> Result<TaskResult> {
    let made = ctx.define(TaskKind::Create).await;
    made.map_err(|error| advised(ctx, error))
}

/// A job that is resumed has its plan: it makes the same of a table, whatever the source has by then.
fn advised(ctx: &TaskContext, mut error: Error) -> Error {
    let (spec, failure) = (&ctx.job.spec, &mut error.failure);
    let is_refused = error.class == ErrorClass::Permanent && failure.code == Code::TargetRejected;
    if is_refused && failure.fixes.is_empty() && spec.makes_tables() && spec.reload.is_none() {
        failure.fixes = vec![
            "mend the cause at the target and run the same command to resume".to_owned(),
            "or change the source, then run again with --target-mode recreate: begins anew, with a new plan"
                .to_owned(),
        ];
    }
    error
}
