//! Determines the binlog retention period. Amazon RDS and Aurora purge binlog files according to a
//! service setting that server variables do not reflect.

use super::log::Asked;
use crate::connector::mysql::session::Session;
use crate::connector::mysql::variables::global;

const HOUR: u64 = 3_600;
const DAY: f64 = 86_400.0;

/// The binlog retention policy of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The retention period, or `None` if binlog files are only purged manually.
    pub seconds: Option<u64>,
    /// The setting that controls the retention period.
    pub by: Rule,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The server variable `binlog_expire_logs_seconds`.
    Seconds,
    /// The server variable `expire_logs_days`.
    Days,
    /// The `binlog retention hours` setting of Amazon RDS and Aurora.
    Service,
}

impl Kept {
    /// Returns the statement that sets binlog retention to at least `seconds`.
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

/// Returns the RDS binlog retention in hours, or `None` if the setting is unavailable. Zero means
/// that files are purged as soon as RDS has backed them up.
async fn hours_of_service(session: &mut Session) -> Asked<Option<u64>> {
    let sql = "SELECT value FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";
    match session.row(sql).await {
        Ok(row) => Ok(row.map(|row| {
            let hours = row.into_iter().next().flatten();
            hours.and_then(|hours| hours.parse().ok()).unwrap_or(0)
        })),
        // The table does not exist or the user cannot read it.
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed),
    }
}
