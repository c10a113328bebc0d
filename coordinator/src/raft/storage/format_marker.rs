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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::storage::log_store::LogStore;

    const OLD_META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

    #[test]
    fn the_log_keeps_its_metadata_and_refuses_other_releases() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log.redb");
        let open = || LogStore::open(&path, Default::default(), &Default::default());
        let log = open().expect("a new log");
        let as_format1 = log.disk().write(|transaction| {
            put_meta(transaction, "name", &encode(&"c1"))?;
            transaction.delete_table(FORMAT1_META)?;
            Ok(transaction.rename_table(META, OLD_META)?)
        });
        assert_eq!(as_format1, Ok(()));
        log.disk().close();

        let log = open().expect("an old log");
        assert_eq!(log.meta("name"), Ok(Some("c1".to_owned())));
        let newer = store::FORMAT + 1;
        let marked = log.disk().write(|transaction| {
            assert!(transaction.open_table(OLD_META).is_err());
            put_meta(transaction, FORMAT_KEY, &encode(&newer))
        });
        assert_eq!(marked, Ok(()));
        log.disk().close();

        let refusal = DiskError::NewerFormat(store::StoreError::NewerFormat(newer));
        assert_eq!(open().err(), Some(refusal));
    }
}
