//! Parses and formats the XA transaction identifiers in binlog statements.

use std::fmt;

/// The identifier of an XA transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Xid {
    pub format: i64,
    pub gtrid: Vec<u8>,
    pub bqual: Vec<u8>,
}

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        write!(
            f,
            "'{}','{}',{}",
            words(&self.gtrid),
            words(&self.bqual),
            self.format
        )
    }
}

/// Parses the XID from a logged statement of the form `XA COMMIT X'…',X'…',1`.
pub(super) fn parse_xid(sql: &str) -> Option<Xid> {
    let mut parts = sql.split('\'');
    parts.next()?;
    let gtrid = hex::decode(parts.next()?).ok()?;
    parts.next()?;
    let bqual = hex::decode(parts.next()?).ok()?;
    let format = parts.next()?.trim_start_matches(',').trim();
    Some(Xid {
        format: format.split_whitespace().next()?.parse().ok()?,
        gtrid,
        bqual,
    })
}
