//! Between PostgreSQL databases, the serial and identity columns of a table with rules keep their
//! sequences.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Kind, TestEnv};

use crate::cutover::engine_pairs::DatabasePair;
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const ORDERS: [&str; 2] = [
    "CREATE TABLE orders (id serial PRIMARY KEY, note text, \
     ticket int GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME tickets START 5 INCREMENT 10))",
    "INSERT INTO orders (note) VALUES ('a'), ('b')",
];

const OWNED_SEQUENCES: &str = "SELECT concat_ws(' ', s.sequencename, s.data_type, s.max_value, \
    d.refobjid::regclass) FROM pg_sequences s LEFT JOIN pg_depend d ON d.objid = \
    to_regclass(s.sequencename::text) AND d.deptype IN ('a', 'i') WHERE schemaname = 'public' ORDER BY 1";

#[tokio::test(flavor = "multi_thread")]
async fn a_column_keeps_its_sequence_through_a_reload_and_a_cutover() {
    let dir = TestDir::new();
    let pair = DatabasePair::new([Engine::PostgresPrepared; 2], &dir)
        .await
        .expect("available");
    let (source, target) = (&pair.source, &pair.target);
    source.exec(&ORDERS).await;
    let rules = "[[table]]\nname = 'orders'\n[[table.column]]\nname = 'note'\nrename = 'remark'\n";
    let fixture = CutoverFixture::start(dir, &source.url, &target.url, rules, &[]).await;
    let expected = query_strings(source, OWNED_SEQUENCES).await;
    assert_eq!(query_strings(target, OWNED_SEQUENCES).await, expected);

    let reload = ["reload", "-t", "orders"];
    fixture.run(&reload).await.expect_ok();
    source.exec(&["INSERT INTO orders DEFAULT VALUES"]).await;
    fixture.until_ready("cutover").await;
    fixture.switch("cutover").await;
    assert_eq!(query_strings(target, OWNED_SEQUENCES).await, expected);
    for (values, row) in [
        ("(id) VALUES (nextval('orders_id_seq'))", "(4,,35)"),
        ("DEFAULT VALUES", "(5,,45)"),
    ] {
        let insert = format!("INSERT INTO orders {values} RETURNING orders::text");
        assert_eq!(query_strings(target, &insert).await, [row]);
    }
    let dir = fixture.complete().await;
    pair.tear_down().await;
    drop(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_are_renamed_apart_and_widened_get_one_sequence_per_column() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let target = lab.database(Kind::Postgres, "target").await;
    for name in ["east", "west"] {
        let source = lab.database(Kind::Postgres, name).await;
        source.exec(&ORDERS).await;
        let job = format!(
            "name = '{name}'\nsource.url = '{}'\ntarget.url = '{}'\n\
             casts = [{{ from = 'integer', to = 'bigint' }}]\ntable = [{{ name = 'orders', rename = '{name}' }}]",
            source.url, target.url
        );
        let (file, state) = (lab.dir.file("job.toml"), lab.dir.file(name));
        std::fs::write(&file, job).expect("written");
        let clone = ["clone", "-f", &file, "--state-dir", &state];
        Sterna::new(lab.dir.path(), &clone).ok().await;
    }
    let expected = [
        ("east_ticket_seq", "east"),
        ("orders_id_seq", "east"),
        ("west_id_seq", "west"),
        ("west_ticket_seq", "west"),
    ];
    let expected = expected.map(|(name, table)| format!("{name} bigint {} {table}", i64::MAX));
    assert_eq!(query_strings(&target, OWNED_SEQUENCES).await, expected);
    for table in ["east", "west"] {
        let insert = format!("INSERT INTO {table} DEFAULT VALUES RETURNING {table}::text");
        assert_eq!(query_strings(&target, &insert).await, ["(3,,25)"]);
    }
}
