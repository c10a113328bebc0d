//! Compares decoded binlog row images with the output of the table reader, byte for byte. Replaying
//! all changes on whole rows must produce exactly the rows that the reader returns.

mod data_types;
mod snapshot_position;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use common::base::id::TableNo;
use common::cdc::{ChangeBatch, ChangeOp};
use common::row::batch::RowBatch;
use common::schema::{CellForm, TableSchema};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CatalogReader, Role, RowSource};
use connector_mysql::MysqlConnector;
use connector_mysql::cdc::decode::rows_event::RowDecoder;
use futures::StreamExt;
use mysql_async::binlog::events::{EventData, TableMapEvent};
use mysql_async::prelude::Queryable;
use mysql_async::{BinlogStreamRequest, Conn};
use test_support::servers::mysql9::Mysql9;

use crate::mysql::load::edge_case_database;
use crate::mysql::support::{connect_at, endpoint_at, full_scan, identity_plan, shared_port, spec};

type Row = Vec<Option<Vec<u8>>>;
/// The number of occurrences of each row.
type RowCounts = BTreeMap<Row, i64>;

const FORMS: [CellForm; 2] = [CellForm::Native, CellForm::Canonical];

fn rows_of(batch: &RowBatch) -> Vec<Row> {
    let cells: Vec<Option<Vec<u8>>> = batch.cells().map(|cell| cell.map(<[u8]>::to_vec)).collect();
    let rows = cells.chunks(batch.columns().max(1));
    rows.map(<[Option<Vec<u8>>]>::to_vec).collect()
}

/// Returns the rows from the table reader, or its error message.
async fn read_rows(
    source: &MysqlConnector,
    table: &TableSchema,
    form: CellForm,
) -> Result<RowCounts, String> {
    let mut rows = RowCounts::new();
    let mut reader = source
        .read(full_scan(table, table, form))
        .await
        .expect("opened");
    while let Some(batch) = reader.next().await.map_err(|error| error.to_string())? {
        for row in rows_of(&batch) {
            *rows.entry(row).or_default() += 1;
        }
    }
    Ok(rows)
}

/// Returns the schema as read in `form`. For other engines, generated columns are read as ordinary
/// columns.
fn schema_for_format(table: &TableSchema, form: CellForm) -> TableSchema {
    let mut table = table.clone();
    if form == CellForm::Canonical {
        for column in &mut table.columns {
            column.generated = None;
        }
    }
    table
}

/// The result of replaying one table's changes in one value format.
struct ReplayedTable {
    decoder: RowDecoder,
    columns: usize,
    rows: RowCounts,
    error: Option<String>,
}

impl ReplayedTable {
    fn apply(&mut self, batch: &ChangeBatch) {
        let mut rows = rows_of(&batch.rows).into_iter();
        let mut add = |by: i64| {
            let row = rows.next().expect("a row for each image");
            let count = self.rows.entry(row.clone()).or_default();
            *count += by;
            if *count == 0 {
                self.rows.remove(&row);
            }
        };
        for op in &batch.ops {
            match op {
                ChangeOp::Insert => add(1),
                ChangeOp::Delete => add(-1),
                ChangeOp::Update => {
                    add(-1);
                    add(1);
                }
                ChangeOp::Truncate => panic!("a row event cannot be a TRUNCATE"),
            }
        }
    }
}
/// Creates an empty replay state for each table in both value formats.
fn empty_tables(tables: &[TableSchema], mariadb: bool) -> BTreeMap<String, [ReplayedTable; 2]> {
    let mut nets: BTreeMap<String, [ReplayedTable; 2]> = BTreeMap::new();
    for table in tables {
        let net = |form| {
            let mut plan = identity_plan(&schema_for_format(table, form));
            plan.form = form;
            let (decoder, error) = match RowDecoder::new(&plan, TableNo(0), mariadb) {
                Ok(decoder) => (decoder, None),
                Err(error) => {
                    plan.form = CellForm::Native;
                    let other = RowDecoder::new(&plan, TableNo(0), mariadb).expect("native");
                    (other, Some(error.to_string()))
                }
            };
            ReplayedTable {
                decoder,
                columns: plan.source.copied_columns().count(),
                rows: RowCounts::new(),
                error,
            }
        };
        nets.insert(table.name.clone(), FORMS.map(net));
    }
    nets
}

/// Replays the changes of `database` per table and value format, from a binlog position up to
/// `until` or the end of the binlog.
async fn replay_binlog(
    port: u16,
    database: &str,
    tables: &[TableSchema],
    from: &(Vec<u8>, u64),
    until: Option<(Vec<u8>, u64)>,
) -> BTreeMap<String, [ReplayedTable; 2]> {
    let until = match until {
        Some(until) => until,
        None => binlog_end(port).await,
    };
    let mut conn = connect_at(port, "").await;
    let mariadb = is_mariadb(&mut conn).await;
    let mut nets = empty_tables(tables, mariadb);
    if mariadb {
        conn.query_drop("SET @mariadb_slave_capability=4")
            .await
            .expect("set");
    }
    // The server disconnects an older reader that has the same server ID.
    static NEXT_SERVER_ID: AtomicU32 = AtomicU32::new(4_000_000_000);
    let request = BinlogStreamRequest::new(NEXT_SERVER_ID.fetch_add(1, Ordering::Relaxed))
        .with_filename(&from.0)
        .with_pos(from.1);
    let mut stream = conn.get_binlog_stream(request).await.expect("a stream");
    let mut maps: BTreeMap<u64, TableMapEvent<'static>> = BTreeMap::new();
    // Other tests on the shared server rotate its binlog.
    let mut file = from.0.clone();
    while let Some(event) = stream.next().await {
        let event = event.expect("an event");
        let offset = u64::from(event.header().log_pos());
        if file == until.0 && offset > until.1 {
            break;
        }
        let last = file == until.0 && offset == until.1;
        // Event types unknown to the library have no data.
        match event.read_data().expect("known") {
            // The artificial event at the start of a file has no offset.
            Some(EventData::RotateEvent(next)) if offset > 0 => file = next.name_raw().to_vec(),
            Some(EventData::TableMapEvent(map)) => {
                maps.insert(map.table_id(), map.into_owned());
            }
            Some(EventData::RowsEvent(rows)) => {
                let map = &maps[&rows.table_id()];
                let forms = if map.database_name() == database {
                    nets.get_mut(map.table_name().as_ref())
                } else {
                    None
                };
                let nets = forms.into_iter().flatten();
                for net in nets.filter(|net| net.error.is_none()) {
                    let mut batch = no_changes(net.columns);
                    match net.decoder.decode(map, &rows, &mut batch) {
                        Ok(()) => net.apply(&batch),
                        Err(error) => net.error = Some(error.to_string()),
                    }
                }
            }
            _ => {}
        }
        if last {
            break;
        }
    }
    stream.close().await.expect("closed");
    nets
}

async fn is_mariadb(conn: &mut Conn) -> bool {
    let version: Option<String> = conn.query_first("SELECT VERSION()").await.expect("asked");
    version.is_some_and(|version| version.contains("MariaDB"))
}

/// Returns the current binlog file and offset.
async fn binlog_end(port: u16) -> (Vec<u8>, u64) {
    let mut conn = connect_at(port, "").await;
    let sql = if is_mariadb(&mut conn).await {
        "SHOW MASTER STATUS"
    } else {
        "SHOW BINARY LOG STATUS"
    };
    let row: mysql_async::Row = conn.query_first(sql).await.expect("asked").expect("a log");
    (row.get(0).expect("a file"), row.get(1).expect("an offset"))
}

/// Returns the differences between the replayed binlog and the table reader for each table.
async fn diff_binlog_and_reader(port: u16, database: &str, from: &(Vec<u8>, u64)) -> Vec<String> {
    let source =
        MysqlConnector::new(&endpoint_at(port, database), &Secrets::default()).expect("valid");
    let inspection = source
        .inspect(Role::Source, &spec())
        .await
        .expect("inspected");
    let nets = replay_binlog(port, database, &inspection.tables, from, None).await;
    let mut differences = Vec::new();
    for table in &inspection.tables {
        for (form, net) in FORMS.into_iter().zip(&nets[&table.name]) {
            let read = read_rows(&source, &schema_for_format(table, form), form).await;
            let label = format!("{} {form:?}", table.name);
            match (read, &net.error) {
                (Ok(read), None) if read == net.rows => {}
                (Ok(read), None) => {
                    let only_in = |a: &RowCounts, b: &RowCounts| -> Vec<String> {
                        let rows = a.iter().filter(|(row, count)| b.get(*row) != Some(count));
                        rows.take(3)
                            .map(|(row, count)| format_row(row, *count))
                            .collect()
                    };
                    differences.push(format!(
                        "{label}: the reader returned {:?}, but the binlog has {:?}",
                        only_in(&read, &net.rows),
                        only_in(&net.rows, &read)
                    ));
                }
                // Both reject the same value.
                (Err(read_error), Some(other)) if read_error == *other => {}
                (read, error) => {
                    differences.push(format!("{label}: {:?} {error:?}", read.err()));
                }
            }
        }
    }
    differences
}

fn format_row(row: &Row, count: i64) -> String {
    let cell = |cell: &Option<Vec<u8>>| match cell {
        None => "NULL".to_owned(),
        Some(bytes) => bytes[..bytes.len().min(60)].escape_ascii().to_string(),
    };
    let cells: Vec<String> = row.iter().map(cell).collect();
    format!("{count} x ({})", cells.join(" | "))
}

async fn diff_edge_case_database(port: u16) -> Vec<String> {
    let mut is_as_loaded = edge_case_database::lock(port).await;
    *is_as_loaded = false;
    let from = binlog_end(port).await;
    edge_case_database::load(port);
    let mut found = diff_binlog_and_reader(port, "torture", &from).await;
    let mut conn = connect_at(port, "torture").await;
    conn.query_drop("SET foreign_key_checks=0, sql_mode=''")
        .await
        .expect("set");
    for table in [
        "t_int",
        "t_num",
        "t_time",
        "t_bin",
        "t_str",
        "t_enumset",
        "t_set64",
        "t_json",
        "t_geo",
        "t_cs",
        "gen_cols",
        "invis",
    ] {
        let sql = format!("UPDATE {table} SET id = id + 1000");
        conn.query_drop(&sql).await.expect("updated");
    }
    found.extend(diff_binlog_and_reader(port, "torture", &from).await);
    found
}

#[tokio::test]
async fn mariadb_row_images_match_the_reader() {
    assert_eq!(
        diff_edge_case_database(shared_port()).await,
        Vec::<String>::new()
    );
}

#[tokio::test]
async fn mysql9_row_images_match_the_reader() {
    let Some(server) = Mysql9::shared() else {
        return;
    };
    assert_eq!(
        diff_edge_case_database(server.port).await,
        Vec::<String>::new()
    );
}

fn no_changes(columns: usize) -> ChangeBatch {
    ChangeBatch {
        table: TableNo(0),
        ops: Vec::new(),
        rows: RowBatch::new(columns),
        old_is_key: false,
        unchanged: Vec::new(),
        unknown: Vec::new(),
        unchecked: false,
    }
}
