//! Determines the binlog retention period. Amazon RDS and Aurora purge binlog files according to a
//! service setting that server variables do not reflect. On Azure, zero means no retention.

use super::server_status::SqlResult;
use crate::connection::server_variables::global_variable;
use crate::connection::session::MysqlSession;

const SECONDS_PER_HOUR: u64 = 3_600;
const SECONDS_PER_DAY: f64 = 86_400.0;

/// The binlog retention policy of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BinlogRetention {
    /// The retention period, or `None` if binlog files are only purged manually.
    pub seconds: Option<u64>,
    /// The setting that controls the retention period.
    pub by: RetentionSetting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionSetting {
    /// The server variable `binlog_expire_logs_seconds`.
    Seconds,
    /// The server variable `expire_logs_days`.
    Days,
    /// The `binlog retention hours` setting of Amazon RDS and Aurora.
    Service,
}

impl BinlogRetention {
    /// Everywhere else, a server variable of zero means that nothing is purged.
    pub(crate) fn is_azure_default(&self) -> bool {
        self.by == RetentionSetting::Seconds && self.seconds == Some(0)
    }

    /// Returns the statement that sets binlog retention to at least `seconds`.
    pub fn set(&self, seconds: u64) -> String {
        match self.by {
            _ if self.is_azure_default() => format!(
                "-- set in the Azure server parameters: binlog_expire_logs_seconds = {seconds}"
            ),
            RetentionSetting::Seconds => {
                format!("SET GLOBAL binlog_expire_logs_seconds = {seconds}")
            }
            RetentionSetting::Days => format!(
                "SET GLOBAL expire_logs_days = {}",
                (seconds as f64 / SECONDS_PER_DAY).ceil()
            ),
            RetentionSetting::Service => format!(
                "CALL mysql.rds_set_configuration('binlog retention hours', {})",
                seconds.div_ceil(SECONDS_PER_HOUR)
            ),
        }
    }
}

pub(crate) async fn read_retention(session: &mut MysqlSession) -> SqlResult<BinlogRetention> {
    if let Some(hours) = rds_retention_hours(session).await? {
        let by = RetentionSetting::Service;
        let seconds = Some(hours * SECONDS_PER_HOUR);
        return Ok(BinlogRetention { seconds, by });
    }
    let number = |text: Option<String>| text.and_then(|text| text.parse::<f64>().ok());
    let purges = global_variable(session, "binlog_expire_logs_auto_purge").await?;
    let seconds = global_variable(session, "binlog_expire_logs_seconds").await?;
    if seconds.as_deref() == Some("0") && !session.info.mariadb && is_azure(session).await? {
        let (seconds, by) = (Some(0), RetentionSetting::Seconds);
        return Ok(BinlogRetention { seconds, by });
    }
    let days = number(global_variable(session, "expire_logs_days").await?).unwrap_or(0.0);
    let by = match seconds {
        Some(_) => RetentionSetting::Seconds,
        None => RetentionSetting::Days,
    };
    let seconds = number(seconds).filter(|seconds| *seconds > 0.0);
    let seconds = seconds.unwrap_or(days * SECONDS_PER_DAY) as u64;
    let seconds = (seconds > 0 && purges.as_deref() != Some("OFF")).then_some(seconds);
    Ok(BinlogRetention { seconds, by })
}

/// Recognizes Azure by a variable that only its servers have, or by the provider's own account.
async fn is_azure(session: &mut MysqlSession) -> SqlResult<bool> {
    if global_variable(session, "aad_auth_only").await?.is_some() {
        return Ok(true);
    }
    let sql = "SELECT 1 FROM information_schema.user_privileges WHERE grantee LIKE \
               '''azure_superuser''@%' LIMIT 1";
    Ok(session.query_row(sql).await?.is_some())
}

/// Returns the RDS binlog retention in hours, or `None` if the setting is unavailable. Zero means
/// that files are purged as soon as RDS has backed them up.
async fn rds_retention_hours(session: &mut MysqlSession) -> SqlResult<Option<u64>> {
    let sql = "SELECT value FROM mysql.rds_configuration WHERE name = 'binlog retention hours'";
    match session.query_row(sql).await {
        Ok(row) => Ok(row.map(|row| {
            let hours = row.into_iter().next().flatten();
            hours.and_then(|hours| hours.parse().ok()).unwrap_or(0)
        })),
        // The table does not exist or the user cannot read it.
        Err(failed) if failed.number != 0 => Ok(None),
        Err(failed) => Err(failed),
    }
}
