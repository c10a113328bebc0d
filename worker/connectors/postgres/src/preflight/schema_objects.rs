//! Checks that the job's non-table objects can be created on the target: the required extensions,
//! locales, dictionary files and roles exist, and no conflicting object has the same name.

use common::base::error_code::Code;
use common::plan::naming::shell_word;
use common::plan::preflight_result::Check;
use common::schema::SchemaObject;
use common::spec::job;
use connector_base::shared::connection::server_instance_pin::text_column;
use connector_base::shared::preflight::check_result_builders::{
    format_name_list, object_conflict_check, with_fixes,
};
use connector_base::{Result, Role};

use super::check_context::{PostgresChecker, open_check_session};
use crate::catalog::roles_and_grants::EXTENSION_OBJECTS;
use crate::connection::quote::ident;
use crate::connection::session::PgEndpoint;
use crate::ddl::create_objects::{ExistingObjects, ensure_no_conflicts, object_key};
use crate::ddl::sql_builder;

/// Object kinds that depend on no table and can therefore be created as a test, in creation order.
const TESTABLE_KINDS: [&str; 5] = [
    "schema",
    "extension",
    "collation",
    "text search template",
    "text search dictionary",
];
/// SQLSTATEs that indicate that an object with the same name already exists.
const DUPLICATE_SQLSTATES: [&str; 2] = ["42710", "23505"];

pub(crate) async fn check_objects(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "objects";
    let request = checker.request;
    if request.objects.is_empty() || checker.session.server.in_recovery {
        return Ok(checker.passed(name, "the job creates no objects other than tables"));
    }
    let existing =
        match ensure_no_conflicts(&mut checker.session, &request.spec, &request.objects).await {
            Ok(existing) => existing,
            Err(error) => return object_conflict_check(error),
        };
    let refused = try_create_objects(checker, &existing).await?;
    let Some((_, code, _)) = refused.first() else {
        if let Some(warning) = check_extension_schemas(checker, &existing) {
            return Ok(warning);
        }
        return Ok(checker.passed(
            name,
            "the target has the prerequisites of the source's schema objects (tested and \
             rolled back)",
        ));
    };
    let found: Vec<String> = { refused.iter() }
        .map(|(object, _, why)| format!("{} {}: {why}", object.kind, object.name))
        .collect();
    let check = checker.failed(name, *code, format_name_list(&found));
    let check = check.means(
        "these objects cannot be created on the target, and migrated tables, views or \
         functions may depend on them",
    );
    Ok(with_fixes(
        check,
        refused
            .iter()
            .map(|(object, code, _)| remedy_for(object, *code, &checker.host.database)),
    ))
}

/// Warns about extensions that the target has in another schema than the plan's definitions expect.
fn check_extension_schemas(
    checker: &PostgresChecker<'_>,
    existing: &ExistingObjects,
) -> Option<Check> {
    let schema = |statements: &[String]| {
        let named = statements.first()?.split_once(" WITH SCHEMA ");
        named.map(|(_, schema)| schema.to_owned())
    };
    let (mut names, mut fixes) = (Vec::new(), Vec::new());
    for object in checker
        .request
        .objects
        .iter()
        .filter(|object| object.kind == "extension")
    {
        let planned = schema(&object.statements);
        if existing
            .get(&object_key(object))
            .is_some_and(|found| schema(found) != planned)
        {
            names.push(object.name.clone());
            fixes.push(format!(
                "ALTER EXTENSION {} SET SCHEMA {}; -- as the extension's owner",
                ident(&object.name),
                planned.unwrap_or_else(|| ident(&checker.host.schema))
            ));
        }
    }
    let found = format!(
        "extensions are in other schemas than on the source: {}",
        format_name_list(&names)
    );
    let check = checker.warning("objects", Code::CheckFound, found);
    let check = check.means("a table or view that uses their types or functions cannot be created");
    (!names.is_empty()).then(|| with_fixes(check, fixes))
}

/// Creates the missing objects in a transaction that is rolled back. Returns the objects that the
/// server rejected, with error code and message.
async fn try_create_objects<'a>(
    checker: &mut PostgresChecker<'a>,
    existing: &ExistingObjects,
) -> Result<Vec<(&'a SchemaObject, Code, String)>> {
    let objects = checker.request.objects.iter();
    let objects: Vec<&SchemaObject> = objects
        .filter(|planned| {
            TESTABLE_KINDS.contains(&planned.kind.as_str())
                && !existing.contains_key(&object_key(planned))
        })
        .collect();
    let mut refused = Vec::new();
    if objects.iter().all(|object| object.kind == "schema") {
        return Ok(refused);
    }
    let schema = format!(
        "CREATE SCHEMA IF NOT EXISTS {}",
        ident(&checker.host.schema)
    );
    checker.session.run("BEGIN READ WRITE").await?;
    let statements = objects
        .into_iter()
        .map(|object| (Some(object), sql_builder::object_script(object)));
    for (object, sql) in [(None, schema)].into_iter().chain(statements) {
        let Err(failed) = checker
            .session
            .run(&format!("SAVEPOINT tried; {sql}"))
            .await
        else {
            continue;
        };
        if !checker.session.is_alive() {
            return Err(failed.into());
        }
        checker.session.run("ROLLBACK TO tried").await?;
        // A separate check reports missing schema privileges, and restricted objects are omitted.
        let object = object.filter(|object| object.kind != "schema" && !object.is_restricted());
        if let Some(object) =
            object.filter(|_| !DUPLICATE_SQLSTATES.contains(&failed.sqlstate.as_str()))
        {
            let failure = failed.error.failure;
            let code = match failure.code {
                Code::Privileges => Code::Privileges,
                _ => Code::CheckFound,
            };
            refused.push((object, code, failure.what));
        }
    }
    checker.session.run("ROLLBACK").await?;
    Ok(refused)
}

/// Implements `Privileges::irrevocable_privileges`. The bootstrap superuser owns the objects of a
/// trusted extension that another role creates.
pub(crate) async fn irrevocable_privileges(
    host: &PgEndpoint,
    objects: &[SchemaObject],
) -> Result<Vec<(String, String)>> {
    let mut session = open_check_session(host, Role::Target).await?;
    let mut scripts = vec![format!(
        "CREATE SCHEMA IF NOT EXISTS {}",
        ident(&host.schema)
    )];
    for object in objects {
        if ["schema", "extension"].contains(&object.kind.as_str()) {
            scripts.push(sql_builder::object_script(object));
        }
    }
    session.run("BEGIN READ WRITE").await?;
    for sql in scripts {
        // The `objects` check reports what cannot be created.
        if session
            .run(&format!("SAVEPOINT tried; {sql}"))
            .await
            .is_err()
        {
            session.run("ROLLBACK TO tried").await?;
        }
    }
    let sql = format!(
        "SELECT o.name, p.privilege_type FROM ({EXTENSION_OBJECTS}) o(name, owner, acl, acl_type), \
         aclexplode(nullif(coalesce(o.acl, acldefault(o.acl_type::\"char\", o.owner)), '{{}}')) p \
         WHERE p.grantee = 0 AND NOT pg_has_role(o.owner, 'USAGE') ORDER BY 1, 2"
    );
    let rows = session.rows(&sql).await?;
    session.run("ROLLBACK").await?;
    Ok(rows
        .iter()
        .map(|row| (text_column(row, 0), text_column(row, 1)))
        .collect())
}

fn remedy_for(object: &SchemaObject, code: Code, database: &str) -> String {
    let create = object.statements.first().map_or("", String::as_str);
    match (code, object.kind.as_str()) {
        (Code::Privileges, _) => format!("{create}; -- run as a superuser in database {database}"),
        (_, "extension") => format!(
            "-- install extension {} on the target host, or exclude it with -x {}",
            object.name,
            shell_word(&job::exact_pattern(&object.title()))
        ),
        (_, "collation") => {
            format!(
                "-- install the locale on the target host so that this statement succeeds: \
                 {create}"
            )
        }
        _ => format!(
            "-- install the dictionary files on the target host so that this statement \
             succeeds: {create}"
        ),
    }
}
