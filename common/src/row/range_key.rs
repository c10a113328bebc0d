//! What the bounds of a table's ranges refer to.

use serde::{Deserialize, Serialize};

/// The columns to which a table's ranges apply, and the meaning of the bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct RangeKey {
    pub columns: Vec<String>,
    pub kind: RangeKind,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RangeKind {
    /// The bounds are values of the columns.
    #[default]
    Values,
    /// The bounds are class numbers of the columns' `RowHash`, which has this many classes.
    HashClasses(u32),
    /// The bounds are row positions, which are valid only in the job's snapshot.
    SnapshotPages,
    /// The bounds are row positions, which are valid if the table still has this file after the read.
    FilePages(u32),
    /// The lower bound of each range is an SQL condition. Only reads have this kind; it is never stored.
    Conditions,
}

impl RangeKey {
    pub fn values(columns: Vec<String>) -> RangeKey {
        RangeKey {
            columns,
            kind: RangeKind::Values,
        }
    }
}

// Reports and repair plans show a key as a list of names, to which these markers add the kind.
const HASH_MARKER: &str = "\0hash mod ";
const SNAPSHOT_MARKER: &str = "sterna:snapshot";
const FILE_MARKER: &str = "sterna:file ";

impl From<RangeKey> for Vec<String> {
    fn from(RangeKey { mut columns, kind }: RangeKey) -> Vec<String> {
        match kind {
            RangeKind::Values | RangeKind::Conditions => {}
            RangeKind::HashClasses(classes) => columns.insert(0, format!("{HASH_MARKER}{classes}")),
            RangeKind::SnapshotPages => columns.push(SNAPSHOT_MARKER.to_owned()),
            RangeKind::FilePages(file) => columns.push(format!("{FILE_MARKER}{file}")),
        }
        columns
    }
}

impl From<Vec<String>> for RangeKey {
    fn from(mut columns: Vec<String>) -> RangeKey {
        let number = |name: &str, marker| name.strip_prefix(marker)?.parse().ok();
        let (at, kind) = match columns.as_slice() {
            [first, ..] if let Some(classes) = number(first, HASH_MARKER) => {
                (0, RangeKind::HashClasses(classes))
            }
            [first, last] if first == "ctid" && last == SNAPSHOT_MARKER => {
                (1, RangeKind::SnapshotPages)
            }
            [first, last]
                if first == "ctid"
                    && let Some(file) = number(last, FILE_MARKER) =>
            {
                (1, RangeKind::FilePages(file))
            }
            _ => return RangeKey::values(columns),
        };
        columns.remove(at);
        RangeKey { columns, kind }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_keep_their_kind() {
        for (json, kind, column) in [
            (r#"["id"]"#, RangeKind::Values, "id"),
            (
                r#"["\u0000hash mod 4","id"]"#,
                RangeKind::HashClasses(4),
                "id",
            ),
            (
                r#"["ctid","sterna:snapshot"]"#,
                RangeKind::SnapshotPages,
                "ctid",
            ),
            (
                r#"["ctid","sterna:file 7"]"#,
                RangeKind::FilePages(7),
                "ctid",
            ),
        ] {
            let key: RangeKey = serde_json::from_str(json).unwrap();
            assert_eq!((key.kind, key.columns.concat().as_str()), (kind, column));
            assert_eq!(serde_json::to_string(&key).unwrap(), json);
        }
    }
}
