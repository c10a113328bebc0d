//! Creates and drops translated views and `ON UPDATE` triggers. Each has a comment with the hash of
//! its statement, which shows that Sterna created it and nobody has edited it.

use async_trait::async_trait;
use common::base::limits;
use common::protocol::lease::WorkUnit;
use common::row::digest::RowHasher;
use common::schema::ported_object::TargetObject;
use common::schema::{Engine, TableSchema};
use common::sql::lexer::TokenKind;
use connector_base::api::object_editor::{ObjectEditor, Presence};
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::{DdlRequest, Result};

use super::foreign_key_removal::removal_statements;
use crate::connection::session::{SqliteSession, args, cell, quote};
use crate::load::metadata_tables::{self, run_leased};

pub(crate) struct SqliteObjectEditor {
    pub session: SqliteSession,
    pub work: DdlRequest,
}

/// Inserts the comment after the object's name, where SQLite preserves it.
fn with_marker(create: &str) -> String {
    let name = Engine::Sqlite
        .syntax()
        .tokens(create)
        .find(|token| token.is_quoted());
    let (head, tail) = create.split_at(name.map_or(0, |name| name.end()));
    let mut hasher = RowHasher::default();
    hasher.cell(1, create.as_bytes());
    format!(
        "{head}/* Translated by Sterna {:016x} */{tail}",
        hasher.finish() as u64
    )
}

fn has_valid_marker(stored: &str) -> bool {
    let comment = Engine::Sqlite
        .syntax()
        .tokens(stored)
        .find(|token| token.kind == TokenKind::Comment);
    comment.is_some_and(|comment| {
        with_marker(&[&stored[..comment.start], &stored[comment.end()..]].concat()) == stored
    })
}

impl SqliteObjectEditor {
    async fn run_in_transaction(&mut self, statements: &[String]) -> Result<()> {
        let SqliteObjectEditor { session, work } = self;
        session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
        let running = async {
            if !metadata_tables::has_job(session, &work.job).await? {
                return Err(metadata_missing_error());
            }
            let unit = WorkUnit::Task(work.task).to_string();
            metadata_tables::raise_fence(session, &work.job, &unit, work.epoch).await?;
            for statement in statements {
                run_leased(session, work, statement).await?;
            }
            Ok(())
        };
        match running.await {
            Ok(()) => session.commit().await,
            Err(error) => session.rollback().await.and(Err(error)),
        }
    }
}

#[async_trait]
impl ObjectEditor for SqliteObjectEditor {
    async fn presence(&mut self, object: &TargetObject) -> Result<Presence> {
        // Only triggers have a namespace of their own.
        let sql = "SELECT coalesce(sql, '') FROM sqlite_master WHERE name = ? COLLATE NOCASE AND \
                   (type = 'trigger') = (? = 'trigger')";
        let Some(row) = self
            .session
            .query_row(sql, args([&object.name.name, &object.kind]))
            .await?
        else {
            return Ok(Presence::Absent);
        };
        Ok(match cell::<String>(&row, 0)? {
            stored if stored == with_marker(&object.statements.concat()) => Presence::Current,
            stored if has_valid_marker(&stored) => Presence::Outdated,
            _ => Presence::Foreign,
        })
    }

    async fn create(&mut self, object: &TargetObject) -> Result<()> {
        let mut statements = vec![with_marker(&object.statements.concat())];
        if object.is_view() {
            // SQLite resolves the names in a view only when the view is used.
            statements.push(format!(
                "SELECT * FROM {} LIMIT 0",
                quote(&object.name.name)
            ));
        }
        self.run_in_transaction(&statements).await
    }

    async fn unlink_tables(
        &mut self,
        obsolete: &[TableSchema],
        current: &[TableSchema],
    ) -> Result<()> {
        let has = |tables: &[TableSchema], name: &str| {
            tables
                .iter()
                .any(|table| table.name.eq_ignore_ascii_case(name))
        };
        // A SQLite source keeps the keys that reference a dropped table.
        let keeps_dangling = self.work.spec.source.engine() == Some(Engine::Sqlite);
        let sql = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND rootpage > 0";
        for row in self.session.query(sql, args([])).await? {
            let (child, create): (String, String) = (cell(&row, 0)?, cell(&row, 1)?);
            let statements = removal_statements(&create, |parent| {
                if has(obsolete, parent) {
                    !keeps_dangling && has(current, &child)
                } else {
                    has(obsolete, &child)
                }
            });
            if !statements.is_empty() {
                self.run_in_transaction(&statements).await?;
            }
        }
        Ok(())
    }

    async fn remove(&mut self, object: &TargetObject) -> Result<()> {
        self.run_in_transaction(&object.undo).await
    }
}
