//! Reads the connection limits of the server and the account, which needs no privilege.

use common::base::limits;
use common::protocol::server_capacity::{LimitScope, ServerCapacity};
use connector_base::Result;
use connector_base::shared::connection::connection_limit;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};

use super::session::instance_identity::INSTANCE_QUERY;
use super::session::{MysqlSession, SqlSession};

pub(crate) async fn server_capacity(session: &mut MysqlSession) -> Result<ServerCapacity> {
    // The session's `max_user_connections` is the account's limit, or else the global one.
    let queries = [
        "SELECT @@GLOBAL.max_connections, @@SESSION.max_user_connections, SUBSTRING_INDEX(USER(), '@', 1)",
        "SHOW GLOBAL STATUS LIKE 'Threads_connected'",
        INSTANCE_QUERY,
    ];
    let outputs = session
        .run_statements(&queries.map(str::to_owned), limits::STATEMENT_DEADLINE_MS)
        .await?;
    let (settings, connected) = (outputs[0].rows.concat(), outputs[1].rows.concat());
    let spare = |column: usize, used: u64| {
        i64::from(connection_limit::usable_connections(number_column(
            &settings, column,
        ))) - used as i64
    };
    let mut capacity = ServerCapacity {
        server_id: Some(text_column(&outputs[2].rows.concat(), 0)),
        ..ServerCapacity::default()
    };
    if number_column(&settings, 0) > 0 {
        capacity
            .spare
            .push((LimitScope::Server, spare(0, number_column(&connected, 1))));
    }
    if number_column(&settings, 1) > 0 {
        let users = session.query_column("SHOW PROCESSLIST", &["User"]).await?;
        let own = users
            .iter()
            .filter(|user| Some(*user) == settings.get(2))
            .count();
        let account = LimitScope::Account(text_column(&settings, 2));
        capacity.spare.push((account, spare(1, own as u64)));
    }
    Ok(capacity)
}
