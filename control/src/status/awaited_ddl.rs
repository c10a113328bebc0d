//! Finds the DDL that a job waits for in its status.

use super::JobStatus;
use common::cdc::awaited_ddl::PREFIX;

impl JobStatus {
    /// Returns what the job or its reverse replication waits for.
    pub(super) fn find_awaited_ddl(&self) -> Option<String> {
        let reverse = self.cutover.iter().filter_map(|it| it.reverse.as_ref());
        self.follow
            .iter()
            .filter_map(|it| it.warning.as_ref())
            .chain(reverse.flat_map(|it| &it.warnings))
            .find_map(|warning| warning.strip_prefix(PREFIX).map(str::to_owned))
    }
}
