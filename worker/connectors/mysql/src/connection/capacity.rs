//! Reads the connection limits of the server and the account, which needs no privilege.

use common::base::limits;
use connector_base::Result;
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::server_instance_pin::number_column;

use super::session::MysqlSession;

pub async fn spare_connections(session: &mut MysqlSession) -> Result<Option<i64>> {
    // The session's `max_user_connections` is the account's limit, or else the global one.
    let queries = [
        "SELECT @@GLOBAL.max_connections, @@SESSION.max_user_connections, SUBSTRING_INDEX(USER(), '@', 1)",
        "SHOW GLOBAL STATUS LIKE 'Threads_connected'",
    ];
    let outputs = session
        .run_statements(&queries.map(str::to_owned), limits::STATEMENT_DEADLINE_MS)
        .await?;
    let (settings, connected) = (outputs[0].rows.concat(), outputs[1].rows.concat());
    let cell = |row: &[Option<String>], at: usize| row.get(at).cloned().flatten();
    let mut limits = vec![vec![cell(&settings, 0), cell(&connected, 1)]];
    if number_column(&settings, 1) > 0 {
        let users = session.query_column("SHOW PROCESSLIST", &["User"]).await?;
        let own = users
            .iter()
            .filter(|user| Some(*user) == settings.get(2))
            .count();
        limits.push(vec![cell(&settings, 1), Some(own.to_string())]);
    }
    Ok(connection_limit::spare_connections(&limits))
}
