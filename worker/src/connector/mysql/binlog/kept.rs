//! For how long a server keeps its binary log. Hosted ones (Amazon's RDS and Aurora) remove its files by a rule
//! of their own, of which the server's settings know nothing.

use super::log::Asked;
use crate::connector::mysql::session::Session;
use crate::connector::mysql::variables::global;

const HOUR: u64 = 3_600;
const DAY: f64 = 86_400.0;

/// When files of the log are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// After so many seconds; None = when somebody does it.
    pub seconds: Option<u64>,
    /// What sets that.
    pub by: Rule,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// `binlog_expire_logs_seconds`
    Seconds,
    /// `expire_logs_days`
    Days,
    /// The service that runs the server.
    Service,
}

impl Kept {
    /// The statement that has it kept for `seconds`.
    pub fn set(&self, seconds: u64) -> String {
        match self.by {
            Rule::Seconds => format!("SET GLOBAL binlog_expire_logs_seconds = {seconds}"),
            Rule::Days => format!(
                "SET GLOBAL expire_logs_days = {}",
                (seconds as f64 / DAY).ceil()
            ),
            Rule::Service => format!(
                "CALL mysql.rds_set_configuration('binlog retention hours', {})",
                seconds.div_ceil(HOUR)
            ),
        }
    }
}

pub async fn kept(session: &mut Session) -> Asked<Kept> {
    if let Some(hours) = hours_of_service(session).await? {
        let by = Rule::Service;
        let seconds = Some(hours * HOUR);
        return Ok(Kept { seconds, by });
    }
    let number = |text: Option<String>| text.and_then(|text| text.parse::<f64>().ok());
    let purges = global(session, "binlog_expire_logs_auto_purge").await?;
    let seconds = global(session, "binlog_expire_logs_seconds").await?;
    let days = number(global(session, "expire_logs_days").await?).unwrap_or(0.0);
    let by = match seconds {
        Some(_) => Rule::Seconds,
        None => Rule::Days,
    };
    let seconds = number(seconds).filter(|seconds| *seconds > 0.0);
    let seconds = seconds.unwrap_or(days * DAY) as u64;
    let seconds = (seconds > 0 && purges.as_deref() != Some("OFF")).then_some(seconds);
    Ok(Kept { seconds, by })
}

/// None = no such service; 0 = files go as soon as the service has copied them.
async fn hours_of_service(session: &mut Session) -> Asked<Option<u64>> {
    let sql = "SELECT value FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";
    match session.row(sql).await {
        Ok(row) => Ok(row.map(|row| {
            let hours = row.into_iter().next().flatten();
            hours.and_then(|hours| hours.parse().ok()).unwrap_or(0)
        })),
        // There is no such table, or it isn't for us.
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed),
    }
}
