//! Builds the statements that merge a temporary table `s` into a configuration table `t`.
//!
//! Only rows with one of the job's owner tags are updated or deleted. A statement runs only if it has
//! rows to change, so equal tables need no write privilege.

use connector_base::api::extension_data::{
    ALL_ROWS, Contents, MergeMode, OwnerTags, RowPage, TableMerge,
};

use super::{WITH_TRIGGERS, WITHOUT_TRIGGERS, schedulers};
use crate::catalog::extension_tables::ConfigTable;
use crate::connection::md5_hash::short_md5_hex;
use crate::connection::quote::{ident, quote_literal};

/// A table and its staged rows.
pub(super) struct StagedTable {
    pub config: ConfigTable,
    pub merge: TableMerge,
    /// The name of the temporary table.
    pub stage: String,
    /// The owner keys of the existing rows that have one of the job's tags.
    pub owned_keys: OwnerTags,
}

/// Returns the owner tag of a key that [`StagedTable::owner_keys_sql`] has selected.
pub(super) fn owner_tag(key: &str) -> String {
    short_md5_hex(&hex::decode(key).unwrap_or_default())
}

impl StagedTable {
    fn each_column(&self, value: impl Fn(&str) -> String) -> String {
        Vec::from_iter(
            self.merge
                .table
                .columns
                .iter()
                .map(|name| value(name.as_str())),
        )
        .join(", ")
    }

    /// An event trigger that logs DDL must not write to the inactive side.
    pub(super) fn create_sql(&self) -> String {
        let block = format!(
            "BEGIN {WITHOUT_TRIGGERS} CREATE TEMPORARY TABLE {} ON COMMIT DROP AS SELECT {} FROM {} WITH NO \
             DATA; {WITH_TRIGGERS} END",
            self.stage,
            self.each_column(ident),
            self.config.relation
        );
        format!("DO {}", quote_literal(&block))
    }

    pub(crate) fn insert_sql(&self, page: &RowPage) -> String {
        let rows = page.iter().map(|row| {
            let cells = row.iter().zip(&self.merge.table.columns);
            let values = cells.map(|(cell, column)| match cell {
                Some(text) => quote_literal(text),
                None => schedulers::null_value(&self.config, column).to_owned(),
            });
            format!("({})", Vec::from_iter(values).join(", "))
        });
        format!(
            "INSERT INTO {} VALUES {}",
            self.stage,
            Vec::from_iter(rows).join(", ")
        )
    }

    /// Returns the query for the owner keys of the rows of `relation`, in hexadecimal.
    pub(crate) fn owner_keys_sql(&self, relation: &str) -> String {
        format!("SELECT DISTINCT {} FROM {relation} t", self.owner_key())
    }

    /// Returns whether the merge depends on `owned_keys`.
    pub(super) fn needs_owned_keys(&self) -> bool {
        !self.config.is_sequence
            && self.merge.mode != MergeMode::InsertMissing
            && !self.merge.owned.is_empty()
            && !self.merge.owned.contains(ALL_ROWS)
    }

    fn owner_key(&self) -> String {
        let values = schedulers::owner_values(&self.config).unwrap_or_else(|| self.key("t"));
        format!("encode(convert_to(ROW({values})::text, getdatabaseencoding()), 'hex')")
    }

    /// The key of a table without a primary key is the whole row.
    fn key(&self, alias: &str) -> String {
        let column = |name: &str| format!("{alias}.{}", ident(name));
        if self.config.key.is_empty() {
            return format!("ROW({})::text", self.each_column(column));
        }
        Vec::from_iter(self.config.key.iter().map(|name| column(name.as_str()))).join(", ")
    }

    fn same_key(&self) -> String {
        format!("({}) = ({})", self.key("t"), self.key("s"))
    }

    /// Returns the rows `t` and `s` as text, because not every type has an equality operator.
    fn row_texts(&self) -> [String; 2] {
        [
            self.each_column(|name| schedulers::running_value(&self.config, name)),
            self.each_column(|name| format!("s.{}", ident(name))),
        ]
        .map(|values| format!("ROW({values})::text"))
    }

    fn is_owned(&self) -> String {
        if self.merge.owned.contains(ALL_ROWS) {
            return "true".to_owned();
        }
        let keys = Vec::from_iter(self.owned_keys.iter().map(String::as_str)).join(",");
        let mut keys = format!(
            "SELECT unnest(string_to_array({}, ','))",
            quote_literal(&keys)
        );
        if self.merge.overwrites {
            keys = format!("{keys} UNION {}", self.owner_keys_sql(&self.stage));
        }
        format!("{} IN ({keys})", self.owner_key())
    }

    /// PostGIS forbids updates of `topology.layer` with a trigger, which its own functions disable.
    /// pg_cron needs its trigger to notice a change.
    fn without_triggers(&self, statement: &str) -> String {
        if schedulers::contents(&self.config) == Contents::Settings {
            format!("{WITHOUT_TRIGGERS} {statement}; {WITH_TRIGGERS}")
        } else {
            format!("{statement};")
        }
    }

    fn fail_if(&self, rows: &str, problem: &str) -> String {
        let message = quote_literal(&format!("{} {problem}", self.config.relation));
        format!("IF EXISTS ({rows}) THEN RAISE EXCEPTION USING MESSAGE = {message}; END IF;")
    }

    /// Returns the PL/pgSQL that deletes the job's rows which are not staged.
    pub(crate) fn delete_block(&self) -> String {
        if self.config.is_sequence || self.merge.mode != MergeMode::Mirror {
            return String::new();
        }
        let ConfigTable {
            relation,
            condition,
            ..
        } = &self.config;
        let (stage, [old, new]) = (&self.stage, self.row_texts());
        let is_gone = if self.config.key.is_empty() {
            // If the number of duplicates differs, all are deleted and then inserted again.
            format!(
                "{old} IN (SELECT line FROM (SELECT {old}, count(*) FROM ONLY {relation} t GROUP BY 1 EXCEPT \
                 SELECT {new}, count(*) FROM {stage} s GROUP BY 1) d(line))"
            )
        } else {
            format!(
                "NOT EXISTS (SELECT FROM {stage} s WHERE {})",
                self.same_key()
            )
        };
        let rows = format!(
            "FROM ONLY {relation} t WHERE t.ctid IN (SELECT ctid FROM ONLY {relation} {condition}\n) AND \
             {is_gone} AND {}",
            self.is_owned()
        );
        let delete = self.without_triggers(&format!("DELETE {rows}"));
        let verify = self.fail_if(&format!("SELECT {rows}"), "has kept rows that were deleted");
        change_if(&rows, &format!("{delete} {verify}"))
    }

    /// Returns the PL/pgSQL that writes the staged rows and compares the result with them.
    pub(super) fn write_block(&self, is_trial: bool) -> String {
        if self.config.is_sequence {
            return self.sequence_block(is_trial);
        }
        let (relation, stage, same_key) = (&self.config.relation, &self.stage, self.same_key());
        let paused = |name: &str| schedulers::paused_value(&self.config, name);
        let missing = format!(
            "FROM {stage} s WHERE NOT EXISTS (SELECT FROM ONLY {relation} t WHERE {same_key})"
        );
        let insert = format!(
            "INSERT INTO {relation} ({}) OVERRIDING SYSTEM VALUE SELECT {} {missing};",
            self.each_column(ident),
            self.each_column(paused)
        );
        let insert = change_if(
            &missing,
            &(insert + &schedulers::resume_trial(&self.config)),
        );
        if self.merge.mode == MergeMode::InsertMissing {
            return insert;
        }
        let [old, new] = self.row_texts();
        let differing = format!("{stage} s WHERE {same_key} AND {old} <> {new}");
        let mut block = self.fail_if(
            &format!(
                "SELECT FROM ONLY {relation} t, {differing} AND NOT {}",
                self.is_owned()
            ),
            "has other rows with the same keys, which this job did not write",
        );
        let others = self
            .merge
            .table
            .columns
            .iter()
            .filter(|name| !self.config.key.contains(name));
        let set = Vec::from_iter(
            others.map(|name| format!("{} = {}", ident(name), paused(name.as_str()))),
        );
        if !set.is_empty() {
            let update = format!(
                "UPDATE ONLY {relation} t SET {} FROM {differing}",
                set.join(", ")
            );
            let rows = format!("FROM ONLY {relation} t, {differing}");
            block.push_str(&change_if(&rows, &self.without_triggers(&update)));
        }
        let lost = format!(
            "SELECT {new} FROM {stage} s EXCEPT ALL SELECT {old} FROM ONLY {relation} t WHERE EXISTS \
             (SELECT FROM {stage} s WHERE {same_key})"
        );
        let verify = self.fail_if(&lost, "differs from the rows that were written");
        format!("{block} {insert} {verify}")
    }

    /// Returns the PL/pgSQL that advances the sequences of the table's columns past its rows. Some
    /// extensions, such as postgis_topology 3.3, register a table but not its sequence.
    pub(crate) fn owned_sequences_block(&self) -> String {
        let relation = quote_literal(&self.config.relation);
        format!(
            "DECLARE owned record; BEGIN FOR owned IN SELECT a.attname, q.seqrelid::regclass AS id FROM \
             pg_attribute a JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.refclassid = d.classid \
             AND d.refobjid = a.attrelid AND d.refobjsubid = a.attnum JOIN pg_sequence q ON q.seqrelid = \
             d.objid WHERE a.attrelid = {relation}::regclass AND a.atttypid = ANY ('{{int2,int4,int8}}'::regtype[]) \
             AND q.seqincrement > 0 AND NOT EXISTS (SELECT FROM pg_extension WHERE q.seqrelid = ANY (extconfig)) \
             AND has_table_privilege(q.seqrelid, 'SELECT') AND has_table_privilege(q.seqrelid, 'UPDATE') LOOP \
             EXECUTE format('SELECT setval($1, t.id) FROM (SELECT max(%I) AS id FROM %s) t, %s s WHERE \
             (t.id, true) > (s.last_value, s.is_called)', owned.attname, {relation}, owned.id) USING owned.id; \
             END LOOP; END;"
        )
    }

    /// A sequence only moves forward, because it also numbers the target's own rows.
    fn sequence_block(&self, is_trial: bool) -> String {
        let (relation, stage) = (&self.config.relation, &self.stage);
        let behind = format!(
            "FROM {stage} s, {relation} t, pg_sequence q WHERE q.seqrelid = {}::regclass AND \
             ((s.last_value::numeric - t.last_value) * q.seqincrement, s.is_called) > (0, t.is_called)",
            quote_literal(relation)
        );
        // A rollback does not undo `setval`, so a trial calls it only to get the privilege error.
        format!(
            "PERFORM setval(q.seqrelid, s.last_value, s.is_called) {behind} AND NOT ({is_trial} AND \
             has_sequence_privilege(q.seqrelid, 'UPDATE'));"
        )
    }
}

fn change_if(rows: &str, statements: &str) -> String {
    format!("IF EXISTS (SELECT {rows}) THEN {statements} SET LOCAL sterna.changed = 'on'; END IF;")
}
