//! The databases of an endpoint: the one in its URL, or those that the option `databases` selects.
//!
//! With a selection, every table has its database as its schema, and every object has it in its name.
//! The statements of an object remain relative to its database.

use std::collections::BTreeSet;

use common::schema::{SchemaObject, TableRef, TableSchema};
use common::spec::group::DatabaseSelection;
use common::spec::job::JobSpec;
use connector_base::shared::connection::query_batch::QueryBatch;

use super::{MysqlHost, MysqlSession, TextRow};
use crate::connection::quote::{quote_ident, text_literal};
use crate::error::MysqlError;

/// ER_BAD_DB_ERROR.
pub(crate) const UNKNOWN_DATABASE: u16 = 1049;
/// ER_DBACCESS_DENIED_ERROR.
pub(crate) const DATABASE_DENIED: u16 = 1044;

const SYSTEM_DATABASES: [&str; 8] = [
    "information_schema",
    "lost+found",
    "mysql",
    "mysql_innodb_cluster_metadata",
    "ndbinfo",
    "performance_schema",
    "sterna",
    "sys",
];

/// Returns whether a database belongs to the server or to Sterna, or is merely a directory.
pub(crate) fn is_internal(name: &str) -> bool {
    let job = name
        .strip_prefix("sterna_")
        .and_then(|rest| rest.split('_').next());
    let is_staging =
        job.is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()));
    is_staging || SYSTEM_DATABASES.contains(&name) || name.starts_with("#mysql50#")
}

/// Returns whether `selection` covers a database, as a statement may spell it.
pub(crate) fn is_selected(selection: &DatabaseSelection, name: &str, ignores_case: bool) -> bool {
    !is_internal(name)
        && (selection.selects(name) || (ignores_case && selection.selects(&name.to_lowercase())))
}

impl MysqlHost {
    /// Returns the URL's database and, with a selection, those of `tables`.
    pub(crate) fn databases_of<'a>(&'a self, tables: &'a [TableSchema]) -> BTreeSet<&'a str> {
        let schemas = tables
            .iter()
            .filter_map(|table| table.schema.as_deref())
            .filter(|_| self.selection.is_some());
        schemas.chain([self.database.as_str()]).collect()
    }

    /// Returns [`MysqlHost::databases_of`] as the list of an `IN` condition.
    pub(crate) fn database_literals(&self, tables: &[TableSchema]) -> String {
        Vec::from_iter(self.databases_of(tables).into_iter().map(text_literal)).join(", ")
    }

    /// Returns the name that a job has for a table in one of the endpoint's databases.
    pub(crate) fn table_ref(&self, database: &str, table: &str) -> TableRef {
        TableRef {
            schema: self.selection.is_some().then(|| database.to_owned()),
            name: table.to_owned(),
        }
    }

    /// Like [`MysqlHost::table_ref`] for another object.
    pub(crate) fn object_name(&self, database: &str, name: &str) -> String {
        match self.selection {
            Some(_) => SchemaObject::name_in(database, name),
            None => name.to_owned(),
        }
    }

    /// Returns the database of an object, which is `default` unless its name has one, and its bare name.
    pub(crate) fn locate<'a>(&self, default: &str, kind: &str, name: &'a str) -> (String, &'a str) {
        match SchemaObject::split_name(kind, name) {
            (Some(database), name) if self.selection.is_some() => (database, name),
            _ => (default.to_owned(), name),
        }
    }
}

impl MysqlSession {
    /// Lists the server's visible databases, except the internal ones.
    pub(crate) async fn all_databases(&mut self) -> Result<Vec<String>, MysqlError> {
        let rows = self
            .query_rows("SELECT schema_name FROM information_schema.schemata")
            .await?;
        let mut names = Vec::from_iter(rows.into_iter().flatten().flatten());
        names.retain(|name| !is_internal(name));
        names.sort();
        Ok(names)
    }

    /// Lists the endpoint's databases. Only a selection needs a query.
    pub(crate) async fn databases(&mut self) -> Result<Vec<String>, MysqlError> {
        let Some(selection) = self.host().selection.clone() else {
            return Ok(vec![self.host().database.clone()]);
        };
        let mut names = self.all_databases().await?;
        names.retain(|name| selection.selects(name));
        Ok(names)
    }

    /// Like [`MysqlSession::databases`], without those that the job excludes.
    pub(crate) async fn job_databases(
        &mut self,
        spec: &JobSpec,
    ) -> Result<Vec<String>, MysqlError> {
        let mut names = self.databases().await?;
        if self.host().selection.is_some() {
            names.retain(|name| !spec.excludes_database(name));
        }
        Ok(names)
    }

    /// Runs the query for each of the endpoint's databases, which `query` receives as a literal, and
    /// returns every row with its database. With several in one condition, the server would scan all.
    pub(crate) async fn query_databases(
        &mut self,
        query: &(dyn Fn(&str) -> String + Sync),
    ) -> Result<Vec<(String, TextRow)>, MysqlError> {
        let (databases, mut rows) = (self.databases().await?, Vec::new());
        let mut batch = QueryBatch::new(databases.iter().map(|name| query(&text_literal(name))));
        for database in databases {
            for row in batch.next_rows(self).await? {
                rows.push((database.clone(), row));
            }
        }
        Ok(rows)
    }

    /// Like [`MysqlSession::query_databases`], for rows that start with the name of a table.
    pub(crate) async fn query_tables(
        &mut self,
        query: &(dyn Fn(&str) -> String + Sync),
    ) -> Result<Vec<(TableRef, TextRow)>, MysqlError> {
        let rows = self.query_databases(query).await?;
        Ok(Vec::from_iter(rows.into_iter().map(|(database, row)| {
            (
                self.host()
                    .table_ref(&database, row[0].as_deref().unwrap_or_default()),
                row,
            )
        })))
    }

    pub(crate) async fn use_database(&mut self, name: &str) -> Result<(), MysqlError> {
        self.run(&format!("USE {}", quote_ident(name)))
            .await
            .map(drop)
    }
}
