//! Records in the log file which format it may contain, so that an older release refuses the state
//! directory before it reads or changes anything.

use redb::{ReadableTable, TableDefinition, TableHandle, TypeName, WriteTransaction};

use super::log_store::{META, put_meta};
use super::redb_file::{DiskError, verify_checksum};
use crate::raft::types_and_encoding::{decode, encode};

const FORMAT_KEY: &str = "format";

/// The releases that wrote format 1 check no format number. They kept their metadata in this table, and
/// report its type if it is not the one that they expect.
const FORMAT1_META: TableDefinition<(), Refusal> = TableDefinition::new("meta");

/// Marks the file with this release's format. Fails if a newer release has marked it.
pub(super) fn claim(transaction: &WriteTransaction) -> Result<(), DiskError> {
    let tables = Vec::from_iter(transaction.list_tables()?);
    let exists = |name: &str| tables.iter().any(|table| table.name() == name);
    if !exists(META.name()) {
        if exists(FORMAT1_META.name()) {
            let old = TableDefinition::<&str, &[u8]>::new(FORMAT1_META.name());
            transaction.rename_table(old, META)?;
        }
        transaction.open_table(FORMAT1_META)?;
    }
    if let Some(record) = transaction.open_table(META)?.get(FORMAT_KEY)? {
        let format = decode(verify_checksum(FORMAT_KEY, record.value())?);
        store::check_format(format.map_err(DiskError::damaged)?)?;
    }
    put_meta(transaction, FORMAT_KEY, &encode(&store::FORMAT))
}

/// A value type whose name is the message that those releases print.
#[derive(Debug)]
struct Refusal;

impl redb::Value for Refusal {
    type SelfType<'a> = ();
    type AsBytes<'a> = [u8; 0];

    fn fixed_width() -> Option<usize> {
        Some(0)
    }

    fn from_bytes<'a>(_: &'a [u8])
    where
        Self: 'a,
    {
    }

    fn as_bytes<'a, 'b: 'a>((): &'a ()) -> [u8; 0] {
        []
    }

    fn type_name() -> TypeName {
        TypeName::new(
            "THE DIRECTORY IS INTACT, BUT A NEWER VERSION OF STERNA HAS UPGRADED IT. \
             Do not move or remove it; run Sterna 0.3 or newer",
        )
    }
}
