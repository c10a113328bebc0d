//! Moves the values that format 1 encoded in texts and unrelated fields into fields of their own.
//!
//! Every string here is part of that format, and must not be reworded.

use rmpv::Value;
use serde_json::json;

use super::document::{Document, Edit, from_json};

const STALE_CAUSES: [&str; 13] = [
    "requested",
    "mismatch",
    "missed_cascade",
    "changed_cascade",
    "untraced_cascade",
    "cascade_conflict",
    "unusable_event",
    "failed_reread",
    "unique_conflict",
    "unlogged",
    "lost_position",
    "schema_change",
    "unfit_value",
];
const ACCEPTANCE_CODES: [&str; 4] = [
    "omitted-rows",
    "omitted-protection",
    "generated-values",
    "reverse-rounding",
];
const SHARD_RULES: [&str; 3] = [
    "(all tables of a split)",
    "(all tables of a merge)",
    "(reference tables of a merge)",
];

/// Converts the suspensions, job options, rules, columns, schema differences and failures at any depth of `document`.
pub(super) fn migrate(document: &mut Document) {
    document.items().into_iter().for_each(migrate);
    // A side of a cast was wrapped in an object if it had a clause or named a class.
    for side in ["from", "to", "cast"] {
        if let Some(text) = document
            .field(side)
            .and_then(|field| field.take_field("extended"))
        {
            document.set_field(side, text);
        }
    }
    for suspension in document.list("aside") {
        add_suspension_kind(suspension);
    }
    if let Some(suspension) = document.field("stale") {
        add_suspension_kind(suspension);
    }
    if document["name"].is_str() && document["source"]["url"].is_str() {
        move_options_into_purpose(document);
        separate_sequence_ties(document);
        document
            .list("accept")
            .into_iter()
            .for_each(name_acceptance);
        document.list("rules").into_iter().for_each(parse_shard_map);
    }
    if document["table"].is_str() {
        type_derived_filter(document);
    }
    // Other engines spell the type in lower case, so this is never a user's comment.
    if document["comment"].as_str() == Some("the row's own number")
        && document["native_type"].as_str() == Some("INTEGER")
    {
        document.take_field("comment");
        document.set_field("is_implicit", true.into());
    }
    let kind = document["kind"].as_str().unwrap_or_default();
    if let Some(kind) = kind.strip_prefix("target_only_").map(str::to_owned) {
        document.set_field("kind", kind.into());
        document.set_field("is_target_only", true.into());
    }
    if document["what"].is_str() && document["fixes"].is_array() {
        add_remedies(document);
    }
}

fn add_suspension_kind(suspension: &mut Document) {
    let Some(why) = suspension["why"].as_str().map(str::to_owned) else {
        return;
    };
    let is_gone = suspension.take_field("gone") == Some(true.into());
    let cause = STALE_CAUSES
        .into_iter()
        .find(|cause| why.starts_with(&format!("stale ({cause}): ")));
    let kind = match (is_gone, cause) {
        (true, _) if why == "the table was excluded" => json!("excluded"),
        (true, _) if why.starts_with("traced drop: ") => json!("traced_drop"),
        (true, _) => json!("dropped"),
        (false, Some(cause)) => json!({"stale": cause}),
        (false, None) if why == "its new copy was being put in place" => json!("swapping"),
        (false, None) => json!("needs_reload"),
    };
    suspension.set_field("kind", from_json(&kind.to_string()));
}

/// Every job had the options of all kinds, and a reload or reverse replication was a migration.
fn move_options_into_purpose(spec: &mut Document) {
    for (kind, name) in [
        ("verify", "preview"),
        ("repair", "repairs_schema"),
        ("repair", "shared_tables"),
        ("repair", "knows_cdc_job"),
        ("repair", "streaming_job"),
    ] {
        if let Some(value) = spec.take_field(name)
            && let Some(options) = spec
                .field("purpose")
                .and_then(|purpose| purpose.field(kind))
        {
            options.set_field(name, value);
        }
    }
    for kind in ["reverse", "reload"] {
        if let Some(options) = spec.take_field(kind) {
            spec.set_field("purpose", Value::Map(vec![(kind.into(), options)]));
        }
    }
}

fn separate_sequence_ties(spec: &mut Document) {
    let casts = spec.extract("casts", |cast| cast["from"].as_str() == Some("(sequence)"));
    let ties = casts.iter().map(|cast| {
        let pair = from_json(cast["to"].as_str().unwrap_or_default());
        let column = pair[1].as_str().unwrap_or_default();
        let tie = json!({
            "sequence": pair[0],
            "column": column.strip_prefix('-').unwrap_or(column),
            "is_negated": column.starts_with('-'),
        });
        from_json(&tie.to_string())
    });
    spec.set_field("sequences", Value::Array(ties.collect()));
}

fn name_acceptance(acceptance: &mut Document) {
    let text = acceptance["column"].as_str().unwrap_or_default().to_owned();
    if let Some((code, pattern)) = text.split_once(':')
        && ACCEPTANCE_CODES.contains(&code)
        && acceptance["loss"].as_str() == Some("row-identity")
    {
        acceptance.set_field("loss", code.into());
        acceptance.set_field("column", pattern.into());
    }
}

fn parse_shard_map(rule: &mut Document) {
    if SHARD_RULES.contains(&rule["table"].as_str().unwrap_or_default())
        && let Some(member) = rule.take_field("filter")
    {
        rule.set_field("table", "".into());
        rule.set_field("shards", from_json(member.as_str().unwrap_or_default()));
    }
}

fn type_derived_filter(rule: &mut Document) {
    let text = rule["filter"].as_str().unwrap_or_default().to_owned();
    let (filter, kind) = match text.strip_suffix(" // shard key") {
        Some(filter) => (filter, "shard"),
        None if text == "false // reference table" => ("false", "reference_table"),
        None => return,
    };
    rule.set_field("filter", filter.into());
    rule.set_field("derived_filter", kind.into());
}

/// Classifies the fixes that were stored only as text.
fn add_remedies(failure: &mut Document) {
    let mut remedies = failure.extract("remedies", |_| true);
    for fix in failure.list("fixes") {
        if remedies.iter().all(|known| known["fix"] != *fix) {
            let entry = json!({"fix": fix, "remedy": remedy(fix.as_str().unwrap_or_default())});
            remedies.push(from_json(&entry.to_string()));
        }
    }
    failure.set_field("remedies", Value::Array(remedies));
}

fn remedy(fix: &str) -> serde_json::Value {
    let reload = fix.strip_prefix("sterna reload -j ");
    if let Some((job, tables)) = reload.and_then(|rest| rest.split_once(" -t ")) {
        // A quoted name may contain the separator, so the effect stays attached to the tables.
        return json!({"action": {"reload": {"job": job, "tables": tables}}});
    }
    if fix.starts_with("or --drift apply ") {
        let effect = "handles this and later schema changes automatically";
        return json!({"action": "apply_drift", "effect": effect});
    }
    let kind = if fix.contains("--target-mode recreate") {
        "recreate_tables"
    } else if fix.contains("at the target") || fix.contains("sterna repair") {
        "change_target"
    } else if fix.contains("or -x ") || fix.contains(": -x ") {
        "exclude_table"
    } else {
        "general"
    };
    match split_at_resume(fix) {
        Some((step, effect)) => {
            json!({"kind": kind, "step": step, "action": "resume", "effect": effect})
        }
        None => json!({"kind": kind, "step": fix}),
    }
}

/// Returns the step before, and the effect after, the instruction to resume.
fn split_at_resume(fix: &str) -> Option<(&str, &str)> {
    let phrases = [
        "then resume the job",
        "and resume the job",
        "then `sterna resume`",
    ];
    let (step, rest) = phrases.iter().find_map(|phrase| fix.split_once(phrase))?;
    let effect = if rest.is_empty() {
        rest
    } else {
        rest.strip_prefix(": ")?
    };
    Some((step.trim_end_matches([',', ';', ' ']), effect))
}
