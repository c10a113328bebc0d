//! PostgreSQL's view names, and its trigger for `ON UPDATE CURRENT_TIMESTAMP`.

use crate::engine::identifiers::on_update_trigger_name;
use crate::engine::object_syntax::{ObjectSyntax, OnUpdateColumn, qualified_name};
use crate::schema::ported_object::TargetObject;
use crate::schema::{Engine, TableRef, TableSchema};
use crate::sql::lexer::Syntax;

pub(super) struct PostgresObjectSyntax;

impl ObjectSyntax for PostgresObjectSyntax {
    fn view_name(&self, display_name: &str) -> TableRef {
        let parts = Syntax::STANDARD.split(display_name, ".");
        let mut parts = parts
            .iter()
            .rev()
            .map(|part| Syntax::STANDARD.unquote(part));
        TableRef {
            name: parts.next().unwrap_or_default(),
            schema: parts.next(),
        }
    }

    fn on_update_trigger(
        &self,
        table: &TableSchema,
        columns: &[OnUpdateColumn<'_>],
    ) -> Option<TargetObject> {
        let name = on_update_trigger_name(Engine::Postgres, table);
        let (trigger, function) = (quoted(&name.name), qualified_name(Engine::Postgres, &name));
        let relation = qualified_name(Engine::Postgres, &table.place());
        let body = trigger_body(table, columns).replace('\'', "''");
        Some(TargetObject {
            kind: "trigger".to_owned(),
            name,
            statements: vec![
                format!(
                    "CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql AS '{body}'"
                ),
                // Every writing session of Sterna sets `sterna.pass`, which needs no privilege.
                format!(
                    "CREATE TRIGGER {trigger} BEFORE UPDATE ON {relation} FOR EACH ROW WHEN \
                     (current_setting('sterna.pass', true) IS DISTINCT FROM 'on') EXECUTE FUNCTION \
                     {function}()"
                ),
            ],
            undo: vec![
                format!("DROP TRIGGER IF EXISTS {trigger} ON {relation}"),
                format!("DROP FUNCTION IF EXISTS {function}()"),
            ],
        })
    }
}

fn quoted(name: &str) -> String {
    Engine::Postgres.facts().lexis.quoted(name)
}

fn trigger_body(table: &TableSchema, columns: &[OnUpdateColumn<'_>]) -> String {
    let mut lines = vec!["\nBEGIN".to_owned()];
    // Generated columns are computed after the trigger, and would otherwise count as changed.
    for column in table
        .columns
        .iter()
        .filter(|column| column.generated.is_some())
    {
        lines.push(format!("  NEW.{0} := OLD.{0};", quoted(&column.name)));
    }
    // `*<>` compares the stored bytes, so it also works for types without equality, such as json.
    lines.push("  IF NEW *<> OLD THEN".to_owned());
    for column in columns {
        lines.push(format!(
            "    IF NEW.{0} IS NOT DISTINCT FROM OLD.{0} THEN NEW.{0} := \
             statement_timestamp()::timestamptz({1}); END IF;",
            quoted(column.name),
            column.fraction
        ));
    }
    lines.push("  END IF;\n  RETURN NEW;\nEND".to_owned());
    lines.join("\n")
}
