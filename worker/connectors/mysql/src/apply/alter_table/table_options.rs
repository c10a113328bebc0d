//! Generates the `ALTER TABLE` clauses for table options and table partitions.

use common::schema::difference::TableChange;
use common::schema::{Engine, TableSchema};
use connector_base::Result;
use connector_base::api::table_alteration::TableAlteration;

use crate::catalog::table_options::{partition_name, split_options, split_partitions};
use crate::connection::quote::{quote_idents, quote_string};

fn is_collation(option: &str) -> bool {
    option.starts_with("CHARSET=") || option.starts_with("COLLATE=")
}

/// Returns the options that state a table's default character set and collation.
pub(crate) fn default_collation(table: &TableSchema) -> Vec<&str> {
    split_options(table)
        .0
        .into_iter()
        .filter(|option| is_collation(option))
        .collect()
}

pub(crate) fn option_clauses(change: &TableAlteration) -> Result<Vec<String>> {
    let (before, after) = (&change.before.target, &change.after.target);
    let mut clauses = Vec::new();
    if change.has(&TableChange::Comment(None)) {
        clauses.push(format!("COMMENT={}", quote_string(&after.comment)));
    }
    if !change.has(&TableChange::Options) {
        return Ok(clauses);
    }
    let (old, new) = (split_options(before).0, split_options(after).0);
    if old == new {
        return Err(change.unsupported("a period or an unenforced constraint changed"));
    }
    if default_collation(before) != default_collation(after) {
        clauses.push(format!("DEFAULT {}", default_collation(after).join(" ")));
    }
    for &option in old
        .iter()
        .chain(&new)
        .filter(|option| !is_collation(option) && old.contains(option) != new.contains(option))
    {
        let Some((name, _)) = option.split_once('=') else {
            return Err(change.unsupported(&format!("its option {option} changed")));
        };
        if new.contains(&option) {
            clauses.push(option.to_owned());
        } else if !new
            .iter()
            .any(|other| other.starts_with(&format!("{name}=")))
        {
            let is_number = [
                "KEY_BLOCK_SIZE",
                "MIN_ROWS",
                "MAX_ROWS",
                "AVG_ROW_LENGTH",
                "CHECKSUM",
            ]
            .contains(&name);
            clauses.push(format!(
                "{name}={}",
                if is_number { "0" } else { "DEFAULT" }
            ));
        }
    }
    Ok(clauses)
}

/// Compares SQL apart from white space and the quoting of names, which differ between servers.
fn is_same(left: &str, right: &str) -> bool {
    let words = |sql: &str| {
        let tokens = Engine::Mysql
            .syntax()
            .tokens(sql)
            .filter(|token| !token.text.trim().is_empty());
        Vec::from_iter(tokens.map(|token| token.value()))
    };
    left == right || words(left) == words(right)
}

/// Returns the clauses that change a table's partitions, each for a statement of its own. Only the
/// dropped table partitions lose their rows.
pub(crate) fn partition_clauses(
    change: &TableAlteration,
    existing: &TableSchema,
) -> Result<Vec<String>> {
    let (method, mut current) = split_partitions(existing);
    let planned = split_partitions(&change.after.target).1;
    let former = split_partitions(&change.before.target).1;
    let equals = |list: &[&str]| {
        list.len() == current.len()
            && list
                .iter()
                .zip(&current)
                .all(|(left, right)| is_same(left, right))
    };
    let (is_former, is_planned) = (equals(&former), equals(&planned));
    let is_dropped = |item: &str| {
        change
            .dropped_partitions
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&partition_name(item)))
    };
    let mut clauses = Vec::new();
    // The rows of a range depend on its neighbors, so the whole list must be as planned.
    if is_former {
        let names = Vec::from_iter(
            current
                .extract_if(.., |item| is_dropped(item))
                .map(partition_name),
        );
        if !names.is_empty() {
            clauses.push(format!(
                "DROP PARTITION {}",
                quote_idents(names.iter().map(String::as_str))
            ));
        }
    }
    let is_known =
        former.iter().filter(|item| is_dropped(item)).count() == change.dropped_partitions.len();
    let is_removed =
        is_planned || (!current.is_empty() && !current.iter().any(|item| is_dropped(item)));
    if !(change.is_synced || change.dropped_partitions.is_empty() || (is_known && is_removed)) {
        return Err(change.unsupported("the target has other table partitions"));
    }
    if !clauses.is_empty() || change.has(&TableChange::Partitioning) {
        clauses.extend(repartition_clause(method, &current, &change.after.target));
    }
    Ok(clauses)
}

/// Returns the clause that turns the `current` table partitions into those of `after`, keeping all rows.
fn repartition_clause(method: &str, current: &[&str], after: &TableSchema) -> Option<String> {
    let (new_method, planned) = split_partitions(after);
    let kept = current
        .iter()
        .zip(&planned)
        .take_while(|(left, right)| is_same(left, right))
        .count();
    let (old, new) = (&current[kept..], &planned[kept..]);
    let (keeps_method, is_range) = (
        is_same(method, new_method),
        method.starts_with("PARTITION BY RANGE"),
    );
    if keeps_method && old.is_empty() {
        (!new.is_empty()).then(|| format!("ADD PARTITION ({})", new.join(", ")))
    } else if keeps_method && is_range && !new.is_empty() {
        // For a list, REORGANIZE would silently discard the rows that fit no new table partition.
        let pairs = old.iter().rev().zip(new.iter().rev());
        // The first equal definition has another lower bound.
        let tail = pairs
            .take_while(|(left, right)| is_same(left, right))
            .count()
            .saturating_sub(1);
        let names = Vec::from_iter(old[..old.len() - tail].iter().copied().map(partition_name));
        let names = quote_idents(names.iter().map(String::as_str));
        Some(format!(
            "REORGANIZE PARTITION {names} INTO ({})",
            new[..new.len() - tail].join(", ")
        ))
    } else if new_method.is_empty() {
        Some("REMOVE PARTITIONING".to_owned())
    } else {
        Some(split_options(after).1.to_owned())
    }
}
