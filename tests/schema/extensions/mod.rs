//! Databases with third-party PostgreSQL extensions, and scheduled jobs.

mod dumps;
mod new_settings;
mod scheduled_jobs;
mod schemas;

use serde_json::Value;
use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::TestDir;
use test_support::servers::postgres::PgServer;

/// The only database in which pg_cron can be created.
const DATABASE: &str = "postgres";

/// Starts a source with `schema`, and an empty target.
fn start_servers(schema: &str) -> Option<(PgServer, PgServer, TestDir)> {
    let source = PgServer::start_with_extensions(&[])?;
    source.sql(DATABASE, schema);
    let dir = TestDir::new();
    use_superuser(dir.path(), "the extensions are not trusted");
    Some((source, PgServer::start_with_extensions(&[])?, dir))
}

/// Returns the kinds and names of the items that a job has listed.
fn listed_items(status: &Value) -> Vec<String> {
    let items = status["inventory"]["items"]
        .as_array()
        .into_iter()
        .flatten();
    let title = |item: &Value| {
        ["kind", "name"]
            .map(|key| item[key].as_str().expect("text"))
            .join(" ")
    };
    items.map(title).collect()
}
