//! Checks a source for CDC triggers and change tables installed by running or abandoned jobs.

use common::check::Check;
use common::code::Code;

use super::{Asker, listed};
use crate::connector::Result;
use crate::connector::sqlite::session::{Session, args, cell, literal, quote};

impl Asker<'_> {
    pub(super) async fn left_behind(&self, session: &mut Session) -> Result<Check> {
        let name = "left-behind";
        let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name IN \
                   ('sterna_changes', 'sterna_log')";
        let jobs = match session.number(sql, args([])).await? {
            Some(2) => session.rows("SELECT job FROM sterna_log", args([])).await?,
            _ => Vec::new(),
        };
        if jobs.is_empty() {
            return Ok(self.passed(name, "no CDC triggers from other jobs found"));
        }
        let only_one = jobs.len() == 1;
        let (mut found, mut fixes) = (Vec::new(), Vec::new());
        for row in &jobs {
            let job: String = cell(row, 0)?;
            found.push(format!("CDC triggers of job {job}"));
            let sql = "SELECT name FROM sqlite_master WHERE type = 'trigger' AND \
                       instr(name, 'sterna_' || ?) = 1";
            for trigger in session.rows(sql, args([&job])).await? {
                let trigger: String = cell(&trigger, 0)?;
                fixes.push(format!("DROP TRIGGER {}", quote(&trigger)));
            }
            if !only_one {
                let job = literal(&job);
                fixes.push(format!("DELETE FROM sterna_log WHERE job = {job}"));
            }
        }
        if only_one {
            fixes.push("DROP TABLE sterna_changes".to_owned());
            fixes.push("DROP TABLE sterna_log".to_owned());
        }
        let mut check = Check::warning(name, self.end, Code::CheckFound, listed(&found)).means(
            "keep these triggers if their job is running or will be resumed. If its state \
             directory was deleted, remove them manually, or the change table will grow \
             without limit",
        );
        check.fixes = fixes;
        Ok(check)
    }
}
