//! A connection to any engine that returns rows as text, without using Sterna's connectors.

use mysql_async::prelude::Queryable;
use sqlx::{AssertSqlSafe, Connection, Row};
use test_support::test_env::{Database, Kind, connect_mysql};

pub type Rows = Vec<Vec<Option<String>>>;

pub enum Session {
    Sqlite(sqlx::SqliteConnection),
    Mysql(mysql_async::Conn),
    Postgres(sqlx::PgConnection),
}

impl Session {
    pub async fn open(database: &Database) -> Session {
        match database.kind {
            Kind::Sqlite => Session::Sqlite(
                sqlx::SqliteConnection::connect(&database.url)
                    .await
                    .expect("the file exists"),
            ),
            Kind::Mariadb | Kind::Mysql9 => {
                let mut connection = connect_mysql(&database.url).await;
                connection
                    .query_drop("SET NAMES utf8mb4, sql_mode = DEFAULT")
                    .await
                    .expect("a valid setting");
                Session::Mysql(connection)
            }
            Kind::Postgres => Session::Postgres(database.pg().await),
        }
    }

    pub async fn query(&mut self, sql: &str) -> Result<Rows, String> {
        let raw = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        Ok(match self {
            Session::Sqlite(connection) => {
                let rows = raw
                    .fetch_all(connection)
                    .await
                    .map_err(|error| error.to_string())?;
                rows.iter()
                    .map(|row| (0..row.len()).map(|at| row.get_unchecked(at)).collect())
                    .collect()
            }
            Session::Postgres(connection) => {
                let rows = raw
                    .fetch_all(connection)
                    .await
                    .map_err(|error| error.to_string())?;
                rows.iter()
                    .map(|row| (0..row.len()).map(|at| row.get_unchecked(at)).collect())
                    .collect()
            }
            Session::Mysql(connection) => {
                let rows: Vec<mysql_async::Row> = connection
                    .query(sql)
                    .await
                    .map_err(|error| error.to_string())?;
                rows.iter()
                    .map(|row| (0..row.len()).map(|at| row.get(at).flatten()).collect())
                    .collect()
            }
        })
    }
}
