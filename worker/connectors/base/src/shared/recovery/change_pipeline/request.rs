//! Sends statements in one round trip and checks their results.

use common::base::error_code::Code;
use common::base::limits;

use super::statement::{PipelineSession, Statement, TableWriter};
use crate::Error;
use crate::shared::recovery::{StatementError, StatementResult};

/// Runs `leading`, `statements` and `trailing` as one request. Returns the row counts of
/// `statements`, which are checked, followed by those of `trailing`.
pub(super) async fn send<W: TableWriter>(
    session: &mut W::Session,
    leading: &[String],
    statements: &[Statement<'_, W>],
    trailing: &[String],
) -> StatementResult<Vec<u64>> {
    let mut parts: Vec<&str> = leading.iter().map(String::as_str).collect();
    let mut positions = Vec::with_capacity(statements.len() + trailing.len());
    for statement in statements {
        positions.push(parts.len() + usize::from(statement.sql.before.is_some()));
        parts.extend(statement.sql.parts().map(String::as_str));
    }
    positions.extend(parts.len()..parts.len() + trailing.len());
    parts.extend(trailing.iter().map(String::as_str));
    let deadline_ms = if statements.is_empty() {
        limits::BEGIN_DEADLINE_MS
    } else if statements.iter().any(Statement::may_scan) {
        // Like an index build, a scan takes time in proportion to the size of its table.
        limits::DDL_DEADLINE_MS
    } else {
        limits::TRANSFER_DEADLINE_MS
    };
    let counts = session.run_request(&parts.join("; "), deadline_ms).await?;
    let unclassified = |error| StatementError { kind: None, error };
    if counts.len() != parts.len() {
        let (results, sent) = (counts.len(), parts.len());
        let what = format!("the target returned {results} results for {sent} statements");
        return Err(unclassified(Error::transient(Code::Internal, what)));
    }
    for (statement, at) in statements.iter().zip(&positions) {
        statement.check(counts[*at]).map_err(unclassified)?;
    }
    Ok(positions.iter().map(|at| counts[*at].rows).collect())
}
