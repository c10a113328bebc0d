//! Rows of an extension's table that change during CDC or after a backup.

use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::wait::until;

use super::{DATABASE, start_servers};
use crate::cutover::fixture::CutoverFixture;

#[tokio::test(flavor = "multi_thread")]
async fn cdc_fetches_the_reference_system_that_an_index_needs() {
    let schema = "CREATE EXTENSION postgis; CREATE TABLE site (id int PRIMARY KEY, place geometry);
        CREATE INDEX ON site USING gist (st_transform(place, 4326))";
    let Some((source, target, dir)) = start_servers(schema) else {
        return;
    };
    let fixture =
        CutoverFixture::start(dir, &source.url(DATABASE), &target.url(DATABASE), "", &[]).await;
    source.sql(
        DATABASE,
        "INSERT INTO spatial_ref_sys (srid, proj4text) VALUES (910001, '+proj=tmerc +ellps=GRS80');
        INSERT INTO site VALUES (1, 'SRID=910001;POINT(0 0)')",
    );
    until("the row to arrive", short_wait(), || async {
        (target.sql(DATABASE, "SELECT count(*) FROM site") == "1").then_some(())
    })
    .await;
    fixture.complete_with(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_names_the_tables_that_it_neither_blocks_nor_maps() {
    let schema =
        "CREATE EXTENSION pg_cron; CREATE SCHEMA shop; CREATE TABLE shop.cart (id int PRIMARY KEY)";
    let Some((source, target, dir)) = start_servers(schema) else {
        return;
    };
    let (from, to) = (source.url(DATABASE), target.url(DATABASE));
    let options = ["--map-schema", "shop=store"];
    let fixture = CutoverFixture::start_with(dir, (&from, &to), "", &[], &options).await;
    source.sql(
        DATABASE,
        "SELECT cron.schedule('0 0 1 1 *', 'VACUUM shop.cart')",
    );
    let checked = fixture
        .run(&["cutover", "--dry-run", "-o", "json"])
        .await
        .to_string();
    for expected in [
        "extension-writes",
        "schema names in extension data job of pg_cron",
    ] {
        assert!(checked.contains(expected), "{checked}");
    }
    fixture.complete_with(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_into_another_schema_keeps_newer_settings() {
    let Some(server) = PgServer::start_with_extensions(&[]) else {
        return;
    };
    let dir = TestDir::new();
    use_superuser(dir.path(), "the extensions are not trusted");
    server.sql(
        DATABASE,
        "CREATE EXTENSION pg_cron; CREATE TABLE cart (id int PRIMARY KEY);
        SELECT cron.schedule(name, '0 0 30 2 *', 'SELECT 1') FROM unnest('{tidy, gone}'::text[]) name",
    );
    let live = server.url(DATABASE);
    let archive = format!("file://{}", dir.file("archive"));
    let backup = ["backup", "create", &live, &archive];
    Sterna::new(dir.path(), &backup).ok().await;
    server.sql(
        DATABASE,
        "DELETE FROM cron.job WHERE jobname = 'gone'; CREATE SCHEMA old",
    );
    let old_schema = format!("{live}?schema=old");
    let restore = || {
        Sterna::new(dir.path(), &["restore", &archive, &old_schema])
            .args(&["--target-mode", "recreate"])
    };
    let refused = restore().run().await;
    assert!(
        refused.code != 0 && refused.stderr.contains("job of pg_cron"),
        "{refused}"
    );
    server.sql(DATABASE, "UPDATE cron.job SET command = 'SELECT 2'");
    let accept = ["--accept", "omitted-rows:job of pg_cron"];
    restore().args(&accept).ok().await;
    let commands = server.sql(DATABASE, "SELECT string_agg(command, ', ') FROM cron.job");
    assert_eq!(commands, "SELECT 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unregistered_sequence_advances_past_the_rows_of_its_table() {
    // PostGIS 3.3.2 registers the table, but not the sequence of its key.
    let schema = "CREATE EXTENSION postgis; CREATE EXTENSION postgis_topology;
        UPDATE pg_extension SET (extconfig, extcondition) = (SELECT array_agg(id), array_agg(filter)
          FROM unnest(extconfig, extcondition) k(id, filter)
          WHERE id <> 'topology.topology_id_seq'::regclass) WHERE extname = 'postgis_topology'";
    let Some((source, target, dir)) = start_servers(schema) else {
        return;
    };
    target.sql(DATABASE, schema);
    source.sql(DATABASE, "SELECT topology.createtopology('net', 4326)");
    let (from, to) = (source.url(DATABASE), target.url(DATABASE));
    Sterna::new(dir.path(), &["clone", &from, &to]).ok().await;
    let id = target.sql(DATABASE, "SELECT topology.createtopology('town', 4326)");
    assert_eq!(id, "2");
}
