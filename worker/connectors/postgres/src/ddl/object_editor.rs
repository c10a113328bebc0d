//! Creates and drops translated views and `ON UPDATE` triggers.
//!
//! A translated view has a comment with two hashes: of its stored query, which shows that nobody
//! has replaced it, and of the statement that created it. A trigger is recognized by its name.

use async_trait::async_trait;
use common::schema::TableSchema;
use common::schema::ported_object::TargetObject;
use connector_base::Result;
use connector_base::api::object_editor::{ObjectEditor, Presence};

use super::initial_privileges::Created;
use super::sql_builder::oid_array;
use super::{DdlSession, query_first_column};
use crate::connection::quote::{qualified, quote_literal};

/// Returns an expression for the start of the comment of the translated view with this OID.
fn marker_sql(oid: &str) -> String {
    format!(
        "(SELECT 'Translated by Sterna ' || {} FROM pg_catalog.pg_rewrite marked WHERE \
         marked.ev_class = {oid} AND marked.rulename = '_RETURN')",
        hash_sql("marked.ev_action::text")
    )
}

fn hash_sql(text: &str) -> String {
    format!("left(encode(sha256(convert_to({text}, 'UTF8')), 'hex'), 12)")
}

/// Returns the condition that the relation with this OID is an unmodified translated view.
pub(super) fn is_translated_view_sql(oid: &str) -> String {
    format!(
        "(starts_with(obj_description({oid}, 'pg_class'), {}) IS TRUE)",
        marker_sql(oid)
    )
}

impl DdlSession {
    fn object_name(&self, object: &TargetObject) -> String {
        qualified(
            object.name.schema.as_deref().unwrap_or(&self.schema),
            &object.name.name,
        )
    }

    /// Returns expressions for the OID of a view and for its complete comment.
    fn oid_and_comment_sql(&self, view: &TargetObject) -> (String, String) {
        let oid = format!("to_regclass({})", quote_literal(&self.object_name(view)));
        let definition = hash_sql(&quote_literal(&view.statements.concat()));
        let comment = format!("{} || {definition}", marker_sql(&oid));
        (oid, comment)
    }
}

#[async_trait]
impl ObjectEditor for DdlSession {
    async fn presence(&mut self, object: &TargetObject) -> Result<Presence> {
        let sql = if object.is_view() {
            let (oid, comment) = self.oid_and_comment_sql(object);
            format!(
                "SELECT CASE WHEN obj_description({oid}, 'pg_class') = {comment} THEN 'current' WHEN {} \
                 THEN 'outdated' ELSE 'foreign' END WHERE {oid} IS NOT NULL",
                is_translated_view_sql(&oid)
            )
        } else {
            let function = quote_literal(&format!("{}()", self.object_name(object)));
            format!(
                "SELECT 'outdated' FROM pg_catalog.pg_depend WHERE refclassid = 'pg_proc'::regclass AND \
                 refobjid = to_regprocedure({function}) LIMIT 1"
            )
        };
        Ok(match self.session.scalar(&sql).await?.as_deref() {
            None => Presence::Absent,
            Some("current") => Presence::Current,
            Some("outdated") => Presence::Outdated,
            Some(_) => Presence::Foreign,
        })
    }

    async fn create(&mut self, object: &TargetObject) -> Result<()> {
        let mut statements = object.statements.clone();
        if object.is_view() {
            let (oid, comment) = self.oid_and_comment_sql(object);
            let block =
                format!("BEGIN EXECUTE format('COMMENT ON VIEW %s IS %L', {oid}, {comment}); END");
            statements.push(format!("DO {}", quote_literal(&block)));
        }
        let name = self.object_name(object);
        let view = object.is_view().then_some(Created::View(&name));
        Ok(self
            .create_restricted(statements.join(";\n"), view.as_slice())
            .await?)
    }

    async fn unlink_tables(
        &mut self,
        obsolete: &[TableSchema],
        current: &[TableSchema],
    ) -> Result<()> {
        let [obsolete, current] = [obsolete, current].map(|tables| oid_array(tables, &self.schema));
        let sql = format!(
            "WITH obsolete AS (SELECT oid FROM pg_catalog.pg_class WHERE oid = ANY ({obsolete})) SELECT \
             format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM \
             pg_catalog.pg_constraint WHERE contype = 'f' AND conparentid = 0 AND CASE WHEN confrelid IN \
             (TABLE obsolete) THEN conrelid = ANY ({current}) ELSE conrelid IN (TABLE obsolete) END"
        );
        for statement in query_first_column(&mut self.session, &sql).await? {
            self.execute(&statement).await?;
        }
        Ok(())
    }

    async fn remove(&mut self, object: &TargetObject) -> Result<()> {
        Ok(self.execute(&object.undo.join(";\n")).await?)
    }
}
