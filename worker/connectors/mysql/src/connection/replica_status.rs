//! Determines whether a server is a replica.

use connector_base::{Probed, Result};

use super::privileges::classify_probe;
use super::quote::text_literal;
use super::session::{SqlSession, TextRow};
use crate::error::SYNTAX_ERROR;

/// Returns one status row per replication channel, whether running or stopped.
pub(crate) async fn replication_channels(
    session: &mut dyn SqlSession,
) -> Result<Probed<Vec<TextRow>>> {
    // MariaDB's plain SHOW SLAVE STATUS omits named connections.
    let (sql, privilege) = if session.info().mariadb {
        ("SHOW ALL SLAVES STATUS", "SLAVE MONITOR ON *.*")
    } else {
        ("SHOW REPLICA STATUS", "REPLICATION CLIENT ON *.*")
    };
    let result = match session.query_rows(sql).await {
        // MySQL before 8.0.22.
        Err(failed) if failed.number == SYNTAX_ERROR => {
            session.query_rows("SHOW SLAVE STATUS").await
        }
        result => result,
    };
    classify_probe(
        session,
        result,
        "whether the server is a replica",
        privilege,
    )
    .await
}

/// Returns whether any replication channel is configured.
pub(crate) async fn is_replica(session: &mut dyn SqlSession) -> Result<Probed<bool>> {
    let unknown = match replication_channels(session).await? {
        Probed::Known(channels) => return Ok(Probed::Known(!channels.is_empty())),
        Probed::Unknown(unknown) => unknown,
    };
    if !session.info().mariadb {
        return Ok(Probed::Unknown(unknown));
    }
    // MariaDB shows every account whether replication runs, is configured on the default connection,
    // or ever applied a transaction. That cannot tell a stopped replica from a promoted one.
    if status_is_nonzero(session, "Slaves_running").await? {
        return Ok(Probed::Known(true));
    }
    let was_replica = status_is_nonzero(session, "Slave_heartbeat_period").await?
        || session
            .query_value("SELECT @@gtid_slave_pos")
            .await?
            .as_deref()
            != Some("");
    Ok(if was_replica {
        Probed::Unknown(unknown)
    } else {
        Probed::Known(false)
    })
}

/// Returns whether a global status variable is greater than zero.
pub(crate) async fn status_is_nonzero(
    session: &mut dyn SqlSession,
    variable: &str,
) -> Result<bool> {
    let sql = format!(
        "SHOW GLOBAL STATUS WHERE Variable_name = {}",
        text_literal(variable)
    );
    let row = session.query_row(&sql).await?;
    let value = row.and_then(|row| row.into_iter().nth(1)??.parse::<f64>().ok());
    Ok(value.is_some_and(|value| value > 0.0))
}
