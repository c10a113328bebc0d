//! Versions the documents that Sterna stores outside the Raft log: checkpoints, spools, the schema
//! files of backups, repair plans and `clone.json`.
//!
//! A document of an older format is migrated as an untyped [`Document`], and only the result is decoded,
//! so the live types that it embeds change freely. The replicated state takes the same steps.

pub mod document;
mod format1_values;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Serialize};

use self::document::Document;

/// The format that this release writes, here and in the Raft log.
pub const FORMAT: u32 = 2;

/// The step at position n converts the values in a document of format n + 1 to the next format.
pub const STEPS: [fn(&mut Document); FORMAT as usize - 1] = [format1_values::migrate];

/// Serializes as the fields of a struct, preceded by the format.
#[derive(Serialize)]
pub struct Versioned<'a, T> {
    stored_format: u32,
    #[serde(flatten)]
    fields: &'a T,
}

pub fn versioned<T: Serialize>(fields: &T) -> Versioned<'_, T> {
    Versioned {
        stored_format: FORMAT,
        fields,
    }
}

pub fn to_json<T: Serialize>(fields: &T) -> String {
    serde_json::to_string(&versioned(fields)).expect("stored types are serializable")
}

/// Reads a document of this or any earlier format.
pub fn from_json<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    match migrate(json)? {
        Some(migrated) => serde_json::from_slice(&migrated),
        None => serde_json::from_slice(json),
    }
}

/// Returns `None` if the document has the current format.
fn migrate(json: &[u8]) -> serde_json::Result<Option<Vec<u8>>> {
    #[derive(Deserialize)]
    struct Header {
        stored_format: Option<u32>,
    }

    let header: Header = serde_json::from_slice(json)?;
    match header.stored_format.unwrap_or(1) {
        FORMAT => Ok(None),
        format @ 1..FORMAT => {
            let mut document: Document = serde_json::from_slice(json)?;
            for step in &STEPS[format as usize - 1..] {
                step(&mut document);
            }
            serde_json::to_vec(&document).map(Some)
        }
        format => Err(Error::custom(format!(
            "another version of Sterna stored it in format {format}; this version reads formats 1 to {FORMAT}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::id::JobId;
    use crate::cdc::{Checkpoint, StaleCause, SuspensionKind};
    use crate::schema::{CanonicalType, Column};
    use crate::spec::group::shards;
    use crate::spec::job::JobSpec;
    use crate::spec::transform_rules::{DerivedFilter, TableRule};
    use crate::verify::{RewritePreview, SchemaDifference};

    fn read<T: DeserializeOwned>(old: &serde_json::Value) -> T {
        from_json(old.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn the_kinds_of_old_suspensions_come_from_their_reasons() {
        let mut old = json!(Checkpoint::default());
        old["apart"] = json!({"aside": {
            "0": {"why": "stale (missed_cascade): a parent was deleted"},
            "1": {"why": "stale (mismatch): x", "gone": true},
            "2": {"why": "stale (a column's name): x"},
            "3": {"why": "the table was excluded", "gone": true},
            "4": {"why": "traced drop: DROP TABLE t", "gone": true},
            "5": {"why": "its new copy was being put in place"},
        }});
        let checkpoint: Checkpoint = read(&old);
        assert_eq!(
            Vec::from_iter(checkpoint.apart.aside.values().map(|table| table.kind)),
            [
                SuspensionKind::Stale(StaleCause::MissedCascade),
                SuspensionKind::Dropped,
                SuspensionKind::NeedsReload,
                SuspensionKind::Excluded,
                SuspensionKind::TracedDrop,
                SuspensionKind::Swapping,
            ]
        );
        let written = to_json(&checkpoint);
        assert_eq!(
            from_json::<Checkpoint>(written.as_bytes()).unwrap(),
            checkpoint
        );
    }

    #[test]
    fn old_options_get_typed_fields() {
        let member = json!({"name": "all", "index": 0, "members": ["a"], "kind": {"merge": {}}});
        let spec: JobSpec = read(&json!({
            "name": "shop", "source": {"url": "sqlite:a"}, "target": {"url": "sqlite:b"},
            "accept": [
                {"loss": "row-identity", "column": "omitted-rows:history"},
                {"loss": "row-identity", "column": "t.id"},
            ],
            "casts": [
                {"from": "(sequence)", "to": r#"["ids","-t.id"]"#},
                {"from": {"extended": "case-insensitive"}, "to": "citext"},
            ],
            "rules": [{"table": "(reference tables of a merge)", "filter": member.to_string()}],
        }));
        assert_eq!(
            Vec::from_iter(spec.accept.iter().map(ToString::to_string)),
            ["omitted-rows:history", "row-identity:t.id"]
        );
        assert!(spec.accept[0].is_omission());
        assert_eq!(
            json!(spec.sequences),
            json!([{"sequence": "ids", "column": "t.id", "is_negated": true}])
        );
        assert_eq!(spec.casts.len(), 1);
        assert_eq!(spec.case_insensitive_type(), Some("citext"));
        let mut new = spec.clone();
        shards::configure_member(&mut new, &serde_json::from_value(member).unwrap()).unwrap();
        assert!(spec.is_merged_without_shards());
        assert_eq!(spec.rules, new.rules);
    }

    #[test]
    fn the_options_of_one_kind_move_into_the_purpose() {
        let spec = |mut fields: serde_json::Value| -> JobSpec {
            fields["name"] = json!("shop");
            (fields["source"], fields["target"]) = (json!({"url": "a"}), json!({"url": "b"}));
            read(&fields)
        };
        let reload = spec(json!({"reload": {"of": 1, "uid": "u", "place": "p"}, "reverse": null}));
        assert_eq!(reload.reloaded_job(), Some(JobId(1)));
        let reverse = spec(json!({"reverse": {"of": 2, "round": 1, "feeds": "source"}}));
        assert_eq!(reverse.reversed_job(), Some(JobId(2)));
        let dry_run = spec(json!({"purpose": {"verify": {}}, "preview": "adoption"}));
        assert_eq!(dry_run.preview(), Some(&RewritePreview::Adoption));
        let repair = spec(json!({
            "purpose": {"repair": {"dry_run": false, "ranges": []}}, "repairs_schema": true,
            "shared_tables": ["t"], "knows_cdc_job": true, "streaming_job": "u",
        }));
        assert_eq!(
            json!(repair.repair()),
            json!({
                "dry_run": false, "only": [], "ranges": [], "repairs_schema": true,
                "shared_tables": ["t"], "knows_cdc_job": true, "streaming_job": "u",
            })
        );
    }

    #[test]
    fn old_markers_in_filters_and_differences_become_fields() {
        for (old, filter, derived) in [
            ("id < 5 // shard key", "id < 5", Some(DerivedFilter::Shard)),
            (
                "false // reference table",
                "false",
                Some(DerivedFilter::ReferenceTable),
            ),
            ("id < 5 // mine", "id < 5 // mine", None),
        ] {
            let rule: TableRule = read(&json!({"table": "t", "filter": old}));
            assert_eq!(
                (rule.filter.as_deref(), rule.derived_filter),
                (Some(filter), derived)
            );
        }
        let difference: SchemaDifference =
            read(&json!({"object": "t", "kind": "target_only_index", "name": "i", "found": "(a)"}));
        assert_eq!(
            (difference.kind.as_str(), difference.is_target_only),
            ("index", true)
        );
    }

    #[test]
    fn only_the_comment_of_a_rowid_becomes_a_flag() {
        for (native_type, is_implicit) in [("INTEGER", true), ("integer", false)] {
            let mut old = json!(Column::new("rowid", native_type, CanonicalType::Any));
            old["comment"] = json!("the row's own number");
            let column: Column = read(&old);
            assert_eq!(column.is_implicit, is_implicit);
            assert_eq!(column.comment.is_empty(), is_implicit);
        }
    }

    #[test]
    fn a_newer_format_is_refused() {
        let mut newer = json!(Checkpoint::default());
        newer["stored_format"] = json!(FORMAT + 1);
        let error = from_json::<Checkpoint>(newer.to_string().as_bytes()).unwrap_err();
        assert!(error.to_string().contains("format 3"), "{error}");
    }
}
