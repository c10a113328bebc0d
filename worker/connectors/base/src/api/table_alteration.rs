//! A request to change target tables in place.

use common::base::error_code::Code;
use common::base::remedy::Remedy;
use common::plan::TablePlan;
use common::schema::difference::{Backfill, TableChange, TableDifference};
use common::schema::history::RenamedLabel;
use common::schema::{Column, ColumnDefault, SchemaObject};
use serde::{Deserialize, Serialize};

use super::error::{Error, Result};

/// The changes of one target table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableAlteration {
    pub before: TablePlan,
    /// The nullability and the CHECK constraints of its target override those in the native DDL.
    pub after: TablePlan,
    /// The changes to make, in the target's names. Backfills are cells as the applier receives them.
    pub difference: TableDifference,
    /// The table partitions to drop with their rows. The rows of all others must be kept.
    pub dropped_partitions: Vec<String>,
    /// The enum values to rename before any other change.
    #[serde(default)]
    pub renamed_labels: Vec<RenamedLabel>,
    /// Whether a table sync follows. Only then may a conversion change values, or a column with an
    /// unknown backfill stay empty. Otherwise such a column gets its default, which must be constant.
    pub is_synced: bool,
}

impl TableAlteration {
    pub fn new(before: TablePlan, after: TablePlan, difference: TableDifference) -> Self {
        Self {
            before,
            after,
            difference,
            dropped_partitions: Vec::new(),
            renamed_labels: Vec::new(),
            is_synced: false,
        }
    }

    pub fn has(&self, change: &TableChange) -> bool {
        self.difference.changes.contains(change)
    }

    /// Returns whether the column or index `name` has a change of this kind.
    pub fn changes(&self, kind: fn(String) -> TableChange, name: &str) -> bool {
        self.has(&kind(name.to_owned()))
    }

    pub fn is_retyped(&self, column: &str) -> bool {
        self.changes(TableChange::WidenType, column)
            || self.changes(TableChange::ChangeType, column)
    }

    /// Returns the backfill of a column, if it is added.
    pub fn backfill(&self, column: &str) -> Option<&Backfill> {
        self.difference
            .changes
            .iter()
            .find_map(|change| match change {
                TableChange::AddColumn { name, backfill } if name == column => Some(backfill),
                _ => None,
            })
    }

    fn renamed_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.difference
            .changes
            .iter()
            .filter_map(|change| match change {
                TableChange::RenameColumn { from, to } => Some((from.as_str(), to.as_str())),
                _ => None,
            })
    }

    /// Returns the old definition of the column with this new name, unless it is added.
    pub fn old_column(&self, name: &str) -> Option<&Column> {
        let renamed = self.renamed_columns().find(|(_, to)| *to == name);
        let column = self
            .before
            .target
            .column(renamed.map_or(name, |(from, _)| from));
        column.filter(|_| self.backfill(name).is_none())
    }

    pub fn new_column_name<'a>(&'a self, old_name: &'a str) -> &'a str {
        let renamed = self.renamed_columns().find(|(from, _)| *from == old_name);
        renamed.map_or(old_name, |(_, to)| to)
    }

    /// Returns whether the old foreign key at `position` must be dropped. The target names an unnamed
    /// key after its table and position, so such a key is created again if those change.
    pub fn drops_foreign_key(&self, position: usize) -> bool {
        let key = &self.before.target.foreign_keys[position];
        // A key that the source has only validated is validated in place.
        let validated = key
            .native
            .as_deref()
            .and_then(|sql| sql.strip_suffix(" NOT VALID"));
        let mut keys = self.after.target.foreign_keys.iter();
        if validated.is_some()
            && keys.any(|other| other.name == key.name && other.native.as_deref() == validated)
        {
            return false;
        }
        let is_dropped = |change: &TableChange| matches!(change, TableChange::DropForeignKey(other) if other.name == key.name && other.columns == key.columns);
        let keeps_name = self.before.target.name == self.after.target.name
            && self.after.target.foreign_keys.get(position) == Some(key);
        self.difference.changes.iter().any(is_dropped) || (key.name.is_empty() && !keeps_name)
    }

    /// Returns the error for a change that the target cannot make in place.
    pub fn unsupported(&self, reason: &str) -> Error {
        let table = self.before.target.full_name();
        Error::permanent(
            Code::NotBuilt,
            format!("cannot alter table {table} in place: {reason}"),
        )
    }

    /// Returns the error for a change that would destroy an object that only the target has.
    pub fn blocked(&self, reason: &str) -> Error {
        let what = format!(
            "cannot alter table {} on the target: {reason}",
            self.before.target.full_name()
        );
        let step = Remedy::on_target("drop, rename or change that object on the target");
        Error::refused(
            Error::permanent(Code::TargetDiffers, what)
                .failure
                .remedy(step),
        )
    }

    /// Fails if no statement can make the change. `has_partitions` is whether the engine has table
    /// partitions that are not tables.
    pub fn require_alterable(&self, has_partitions: bool) -> Result<()> {
        if self.has(&TableChange::Structure) {
            return Err(self.unsupported("its structure changed"));
        }
        if !(has_partitions || self.is_synced || self.dropped_partitions.is_empty()) {
            return Err(self.unsupported("the target lacks the dropped table partitions"));
        }
        Ok(())
    }

    /// Fails if an added column's default may give existing rows other values than on the source.
    pub fn require_constant_default(&self, column: &Column) -> Result<()> {
        let is_computed = matches!(
            column.default,
            Some(ColumnDefault::CurrentTimestamp { .. } | ColumnDefault::Expression(_))
        );
        if is_computed || column.auto_increment {
            return Err(self.unsupported(&format!(
                "only the source has the values of the new column {}",
                column.name
            )));
        }
        Ok(())
    }
}

/// Alterations that may depend on each other, such as those of a parent and its table partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaAlteration {
    pub tables: Vec<TableAlteration>,
    /// The planned objects for the target, among them the types, sequences and functions that the
    /// new definitions need.
    pub objects: Vec<SchemaObject>,
    /// `Some` if the caller recreates triggers, policies and the named views afterwards, so that
    /// those that do not fit the new definitions may be dropped.
    pub recreated: Option<Vec<String>>,
}

impl SchemaAlteration {
    /// Returns the new plan of a table, if the alteration covers it.
    pub fn new_plan(&self, plan: &TablePlan) -> Option<&TablePlan> {
        let is_same = |table: &&TableAlteration| {
            table.before.target.name == plan.target.name
                && table.before.target.schema == plan.target.schema
        };
        self.tables.iter().find(is_same).map(|table| &table.after)
    }
}
