//! What each change means for a plan and for the rows that are read with it.

use super::{ChangeAction, TableChange};
use crate::schema::{CanonicalType, TableSchema};

impl TableChange {
    /// Returns the column whose name, values or permitted values the change concerns.
    pub fn column(&self) -> Option<&str> {
        match self {
            Self::AddColumn { name, .. }
            | Self::RenameColumn { to: name, .. }
            | Self::DropColumn(name)
            | Self::WidenType(name)
            | Self::ChangeType(name)
            | Self::SetNotNull(name)
            | Self::DropNotNull(name)
            | Self::Default(name)
            | Self::AutoIncrement(name)
            | Self::Generation(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the column that gets another type, character set or collation.
    pub fn retyped_column(&self) -> Option<&str> {
        match self {
            Self::WidenType(name) | Self::ChangeType(name) => Some(name),
            _ => None,
        }
    }

    pub fn adds_or_drops_column(&self) -> bool {
        matches!(self, Self::AddColumn { .. } | Self::DropColumn(_))
    }

    /// Returns whether later rows may not be readable with the older definition, or violate it.
    pub fn admits_other_rows(&self) -> bool {
        self.changes_layout() || matches!(self, Self::DropNotNull(_) | Self::DropCheck(_))
    }

    /// Returns whether CDC cannot pass the change with the older plan, under any definition policy.
    pub fn stops_replication(&self) -> bool {
        self.adds_or_drops_column()
            || *self == Self::ColumnOrder
            || self.action() == ChangeAction::Rebuild
    }

    /// Returns whether an enum type has gained values without any change to the table itself.
    pub fn only_extends_type(&self, before: &TableSchema, after: &TableSchema) -> bool {
        let Self::WidenType(name) = self else {
            return false;
        };
        let [old, new] =
            [before, after].map(|table| table.column(name).map(|column| &column.native_type));
        old == new
    }

    /// Returns whether a table needs a new plan before its rows are read. CDC finds the other changes
    /// in the catalog.
    pub fn outdates_plan(&self, before: &TableSchema, after: &TableSchema) -> bool {
        match self {
            Self::WidenType(_) => !self.only_extends_type(before, after),
            Self::DropForeignKey(key) => after
                .foreign_keys
                .iter()
                .all(|other| other.name != key.name),
            Self::AutoIncrement(_)
            | Self::DropIndex(_)
            | Self::RenameIndex { .. }
            | Self::Structure => true,
            _ => self.admits_other_rows() || self.may_reject_rows(),
        }
    }

    /// Returns the copied column that has wrong values if it is read as its older type. Another text
    /// length, or integer size in text format, is safe: the target rejects values that do not fit.
    pub fn misread_column(
        &self,
        before: &TableSchema,
        after: &TableSchema,
        is_binary: bool,
    ) -> Option<&str> {
        let name = self.retyped_column()?;
        let old = before.copied_columns().find(|column| column.name == name)?;
        let new = after.column(name)?;
        let is_readable = match (&old.canonical, &new.canonical) {
            (CanonicalType::Text { .. }, CanonicalType::Text { .. }) => true,
            (CanonicalType::Int { .. }, CanonicalType::Int { .. }) if !is_binary => true,
            _ => old.native_type == new.native_type,
        };
        (!is_readable || old.charset != new.charset).then_some(name)
    }
}
