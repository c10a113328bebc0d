//! Records in the log file which format it may contain, so that an older release refuses the state
//! directory before it reads or changes anything.
//!
//! Only a coordinator that could read the state marks the file. Saving a snapshot or a failed start
//! leaves the directory to the older release.

use redb::{TableDefinition, TableHandle, TypeName, UntypedTableHandle};

use super::log_store::{LogStore, put_meta};
use super::redb_file::DiskError;
use crate::raft::types_and_encoding::encode;

const FORMAT_KEY: &str = "format";

type MetaTable = TableDefinition<'static, &'static str, &'static [u8]>;
const MARKED_META: MetaTable = TableDefinition::new("metadata");
const UNMARKED_META: MetaTable = TableDefinition::new("meta");
/// The releases that wrote format 1 check no format number, but report the type of their metadata table
/// if it is not the one that they expect.
const REFUSAL: TableDefinition<(), Refusal> = TableDefinition::new("meta");

/// Returns the metadata table of a log file that has these tables.
pub(super) fn meta_table(mut tables: impl Iterator<Item = UntypedTableHandle>) -> MetaTable {
    if tables.any(|table| table.name() == MARKED_META.name()) {
        MARKED_META
    } else {
        UNMARKED_META
    }
}

/// Returns the format with which the file is marked. Fails if a newer release has marked it.
pub(super) fn read_format(log: &LogStore) -> Result<Option<u32>, DiskError> {
    let format = log.meta(FORMAT_KEY)?;
    format.map(store::check_format).transpose()?;
    Ok(format)
}

/// Marks the file with this release's format. Blocks the thread.
pub(crate) fn mark(log: &LogStore) -> Result<(), DiskError> {
    let format = read_format(log)?;
    if format == Some(store::FORMAT) {
        return Ok(());
    }
    log.disk().write(|transaction| {
        if format.is_none() {
            transaction.rename_table(UNMARKED_META, MARKED_META)?;
            transaction.open_table(REFUSAL)?;
        }
        put_meta(transaction, FORMAT_KEY, &encode(&store::FORMAT))
    })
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

    fn opens_in_format1(log: &LogStore) -> bool {
        let opened = log
            .disk()
            .read(|transaction| Ok(transaction.open_table(UNMARKED_META).is_ok()));
        opened.expect("a readable file")
    }

    #[test]
    fn a_marked_log_keeps_its_metadata_and_refuses_other_releases() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log.redb");
        let open = || LogStore::open(&path, Default::default(), &Default::default());
        let log = open().expect("a new log");
        let put = |key, value: Vec<u8>| {
            log.disk()
                .write(|transaction| put_meta(transaction, key, &value))
        };
        assert_eq!(put("name", encode(&"c1")), Ok(()));
        assert!(opens_in_format1(&log));

        assert_eq!(mark(&log), Ok(()));
        assert!(!opens_in_format1(&log));
        assert_eq!(log.meta("name"), Ok(Some("c1".to_owned())));

        let newer = store::FORMAT + 1;
        assert_eq!(put(FORMAT_KEY, encode(&newer)), Ok(()));
        log.disk().close();
        let refusal = DiskError::NewerFormat(store::StoreError::NewerFormat(newer));
        assert_eq!(open().err(), Some(refusal));
    }
}
