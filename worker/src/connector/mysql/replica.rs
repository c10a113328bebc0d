//! Determines whether a server is a replica.

use super::error::SYNTAX_ERROR;
use super::grants::probed;
use super::quote::text;
use super::session::{Session, TextRow};
use crate::connector::{Probed, Result};

/// Returns one status row per replication channel, whether running or stopped.
pub async fn channels(session: &mut Session) -> Result<Probed<Vec<TextRow>>> {
    // MariaDB's plain SHOW SLAVE STATUS omits named connections.
    let (sql, privilege) = if session.facts.mariadb {
        ("SHOW ALL SLAVES STATUS", "SLAVE MONITOR ON *.*")
    } else {
        ("SHOW REPLICA STATUS", "REPLICATION CLIENT ON *.*")
    };
    let result = match session.rows(sql).await {
        // MySQL before 8.0.22.
        Err(failed) if failed.number == SYNTAX_ERROR => session.rows("SHOW SLAVE STATUS").await,
        result => result,
    };
    probed(
        session,
        result,
        "whether the server is a replica",
        privilege,
    )
    .await
}

/// Returns whether any replication channel is configured.
pub async fn is_replica(session: &mut Session) -> Result<Probed<bool>> {
    let unknown = match channels(session).await? {
        Probed::Known(channels) => return Ok(Probed::Known(!channels.is_empty())),
        Probed::Unknown(unknown) => unknown,
    };
    if !session.facts.mariadb {
        return Ok(Probed::Unknown(unknown));
    }
    // MariaDB shows every account whether replication runs, is configured on the default connection,
    // or ever applied a transaction. That cannot tell a stopped replica from a promoted one.
    if is_nonzero(session, "Slaves_running").await? {
        return Ok(Probed::Known(true));
    }
    let was_replica = is_nonzero(session, "Slave_heartbeat_period").await?
        || session.cell("SELECT @@gtid_slave_pos").await?.as_deref() != Some("");
    Ok(if was_replica {
        Probed::Unknown(unknown)
    } else {
        Probed::Known(false)
    })
}

/// Returns whether a global status variable is greater than zero.
pub async fn is_nonzero(session: &mut Session, variable: &str) -> Result<bool> {
    let sql = format!(
        "SHOW GLOBAL STATUS WHERE Variable_name = {}",
        text(variable)
    );
    let row = session.row(&sql).await?;
    let value = row.and_then(|row| row.into_iter().nth(1)??.parse::<f64>().ok());
    Ok(value.is_some_and(|value| value > 0.0))
}
