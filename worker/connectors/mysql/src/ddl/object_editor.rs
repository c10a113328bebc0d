//! Creates and drops the views, triggers and routines that come from another engine or flavor.
//!
//! Views and triggers have no comment that could mark them, so an object counts as Sterna's only if
//! it has the planned definition.

use std::collections::BTreeSet;

use async_trait::async_trait;
use common::base::error_code::ErrorClass;
use common::base::id::JobUid;
use common::schema::ported_object::TargetObject;
use common::schema::{Engine, SchemaObject, TableSchema};
use connector_base::api::object_editor::{ObjectEditor, Presence};
use connector_base::{DdlRequest, Result};

use super::create_objects::{restore_session_settings, run_definition, run_pipelined};
use super::leased_session::MysqlDdlSession;
use super::pipeline::{DdlPipeline, OBJECTS_MAX};
use super::schema_tasks;
use crate::catalog::show_create_object::show_create;
use crate::connection::quote::{database_of, quote_ident, text_literal};
use crate::connection::session::{MysqlHost, SessionUse};
use crate::preflight::object_privileges::TRUST_FUNCTION_CREATORS;

/// The errors for a function or trigger that binary logging forbids the account to create.
const REFUSED_FOR_BINLOG: [u16; 2] = [1418, 1419];

pub(crate) struct MysqlObjectEditor {
    ddl: MysqlDdlSession,
    default_database: String,
    /// Whether definitions come from the other flavor, and so are relative to their own database.
    same_engine: bool,
    /// The name of the view that briefly shows how this server prints a planned definition.
    scratch_view: String,
    /// The job, until the editor has tried to open a pipeline for it.
    pipelined_job: Option<JobUid>,
    pipeline: Option<DdlPipeline>,
}

impl MysqlObjectEditor {
    pub(crate) async fn open(host: &MysqlHost, work: &DdlRequest) -> Result<MysqlObjectEditor> {
        let mut ddl = MysqlDdlSession {
            session: host.open_for_job(&work.job, SessionUse::Ddl).await?,
            lease: work.current.clone(),
            is_retry: false,
            definers: Default::default(),
        };
        schema_tasks::register_session(&mut ddl, host, work).await?;
        Ok(MysqlObjectEditor {
            ddl,
            default_database: host.database.clone(),
            same_engine: work.spec.source.engine() == Some(Engine::Mysql),
            scratch_view: format!("sterna_view_{}", work.job),
            pipelined_job: DdlPipeline::job_of(work).cloned(),
            pipeline: None,
        })
    }

    fn database(&self, object: &TargetObject) -> String {
        object
            .name
            .schema
            .as_ref()
            .unwrap_or(&self.default_database)
            .clone()
    }

    /// Returns the database to which the names in a definition are relative.
    fn current_database(&self, object: &TargetObject) -> String {
        if self.same_engine {
            self.database(object)
        } else {
            self.default_database.clone()
        }
    }

    async fn run(&mut self, object: &TargetObject, statements: &[String]) -> Result<()> {
        let database = self.current_database(object);
        self.ddl
            .session
            .run(&format!("USE {}", quote_ident(&database)))
            .await?;
        let result = run_definition(&mut self.ddl, &database, statements).await;
        restore_session_settings(&mut self.ddl.session).await?;
        result.map_err(|mut failed| {
            if REFUSED_FOR_BINLOG.contains(&failed.number) {
                failed
                    .error
                    .failure
                    .fixes
                    .push(TRUST_FUNCTION_CREATORS.to_owned());
            }
            failed.error
        })
    }

    async fn has_planned_query(&mut self, view: &TargetObject) -> Result<bool> {
        let Some((create, settings)) = view.statements.split_last() else {
            return Ok(false);
        };
        let database = self.database(view);
        let scratch = format!(
            "{}.{}",
            quote_ident(&database),
            quote_ident(&self.scratch_view)
        );
        let create = format!(
            "CREATE OR REPLACE SQL SECURITY INVOKER VIEW {scratch} {}",
            after_view_name(create)
        );
        self.run(view, &[settings, &[create]].concat()).await?;
        let mut queries = Vec::new();
        for name in [&view.name.name, &self.scratch_view] {
            let shown = show_create(&mut self.ddl.session, "VIEW", &database, name).await;
            queries.push(shown.map(|row| Some(after_view_name(row?.cell(1)?).to_owned())));
        }
        self.ddl.run_ddl(&format!("DROP VIEW {scratch}")).await?;
        let queries = queries.into_iter().collect::<Result<Vec<_>>>()?;
        Ok(queries[0] == queries[1])
    }
}

/// Returns whether the server rejects the definition if its object exists. A trigger keeps the text
/// with which it was created, which may include `OR REPLACE` or `IF NOT EXISTS`.
fn fails_if_present(object: &TargetObject) -> bool {
    const HEAD_TOKENS: usize = 12;
    object.statements.last().is_some_and(|create| {
        let mut head = Engine::Mysql.syntax().tokens(create).take(HEAD_TOKENS);
        !head.any(|token| token.is_keyword("REPLACE") || token.is_keyword("EXISTS"))
    })
}

/// Returns the column list and query of a CREATE VIEW statement.
fn after_view_name(create: &str) -> &str {
    let mut tokens = Engine::Mysql.syntax().tokens(create);
    let start = tokens.find(|token| token.is_keyword("AS") || token.is_symbol('('));
    &create[start.map_or(0, |token| token.start)..]
}

#[async_trait]
impl ObjectEditor for MysqlObjectEditor {
    async fn presence(&mut self, object: &TargetObject) -> Result<Presence> {
        let (catalog, body, condition) = match object.kind.as_str() {
            // Its statements also update an existing database.
            SchemaObject::DATABASE => return Ok(Presence::Absent),
            "view" => ("table", "''", String::new()),
            "trigger" => ("trigger", "action_statement", String::new()),
            kind => (
                "routine",
                "routine_definition",
                format!(" AND routine_type = {}", text_literal(&kind.to_uppercase())),
            ),
        };
        let sql = format!(
            "SELECT {body} FROM information_schema.{catalog}s WHERE {catalog}_schema = {} AND \
             {catalog}_name = {}{condition}",
            text_literal(&self.database(object)),
            text_literal(&object.name.name)
        );
        let Some(mut row) = self.ddl.session.query_row(&sql).await? else {
            return Ok(Presence::Absent);
        };
        let is_planned = if object.is_view() {
            match self.has_planned_query(object).await {
                Err(error) if error.class == ErrorClass::Permanent => false,
                compared => compared?,
            }
        } else {
            let body = row.pop().flatten().filter(|body| !body.is_empty());
            body.is_some_and(|body| object.statements.concat().ends_with(&body))
        };
        Ok(if is_planned {
            Presence::Current
        } else {
            Presence::Foreign
        })
    }

    async fn create(&mut self, object: &TargetObject) -> Result<()> {
        self.run(object, &object.statements).await
    }

    async fn create_leading(&mut self, objects: &[&TargetObject]) -> Result<usize> {
        let Some(first) = objects.first() else {
            return Ok(0);
        };
        if let Some(job) = self.pipelined_job.take() {
            self.pipeline = DdlPipeline::open(&mut self.ddl, &job, objects.len()).await?;
        }
        let database = self.current_database(first);
        let mut definitions = Vec::new();
        for object in objects.iter().take(OBJECTS_MAX) {
            if self.current_database(object) != database || !fails_if_present(object) {
                break;
            }
            definitions.push(object.statements.clone());
        }
        match &mut self.pipeline {
            Some(pipeline) => run_pipelined(&mut self.ddl, pipeline, &database, &definitions).await,
            None => Ok(0),
        }
    }

    async fn unlink_tables(
        &mut self,
        obsolete: &[TableSchema],
        current: &[TableSchema],
    ) -> Result<()> {
        let folds = self
            .ddl
            .session
            .query_value("SELECT @@lower_case_table_names")
            .await?;
        let stored = |name: &str| match folds.as_deref() {
            Some("0") => name.to_owned(),
            _ => name.to_lowercase(),
        };
        let [obsolete, current] = [obsolete, current].map(|tables| {
            BTreeSet::from_iter(tables.iter().map(|table| {
                (
                    stored(database_of(&self.default_database, table)),
                    stored(&table.name),
                )
            }))
        });
        let databases = BTreeSet::from_iter(obsolete.union(&current).map(|name| name.0.clone()));
        for database in databases {
            let sql = format!(
                "SELECT DISTINCT table_name, constraint_name, referenced_table_schema, referenced_table_name \
                 FROM information_schema.key_column_usage WHERE table_schema = {} AND \
                 referenced_table_name IS NOT NULL",
                text_literal(&database)
            );
            for row in self.ddl.session.query_rows(&sql).await? {
                let [Some(child), Some(key), Some(parent_database), Some(parent)] = row.as_slice()
                else {
                    continue;
                };
                let leads_to_obsolete =
                    obsolete.contains(&(stored(parent_database), stored(parent)));
                let children = if leads_to_obsolete {
                    &current
                } else {
                    &obsolete
                };
                if children.contains(&(database.clone(), stored(child))) {
                    let statement = format!(
                        "ALTER TABLE {}.{} DROP FOREIGN KEY {}",
                        quote_ident(&database),
                        quote_ident(child),
                        quote_ident(key)
                    );
                    self.ddl.run_ddl(&statement).await?;
                }
            }
        }
        Ok(())
    }

    async fn remove(&mut self, object: &TargetObject) -> Result<()> {
        self.run(object, &object.undo).await
    }
}
