//! Swaps reloaded staging tables into the place of the live target tables, in one transaction.
//!
//! The old tables move to another schema. The new tables take over their privileges, views,
//! triggers, routines and referencing foreign keys. The old tables are dropped immediately, or
//! later by [`discard`].
//!
//! Foreign keys are added as NOT VALID and validated when the job ends: until the other tables
//! reach the position of the new copy, its rows may reference rows that have not been replicated
//! yet. A foreign key whose referenced table or key is still missing is created when the job ends.

use common::code::Code;
use common::fault::Fault;
use common::plan::TablePlan;
use common::remedy::Remedy;
use common::schema::{Member, TableSchema};

use crate::connector::postgres::beside::{BOUNDS, attachment, owned, parents};
use crate::connector::postgres::ddl;
use crate::connector::postgres::define::{Target, first_cells, outdated};
use crate::connector::postgres::error::NOTHING_TO_REFER_TO;
use crate::connector::postgres::quote::{ident, text};
use crate::connector::postgres::session::Session;
use crate::connector::{Error, Exchange, Result};
use crate::faults;

/// Name suffix of the schema that holds replaced tables until they are dropped.
const AWAY: &str = "_old";
/// Message prefix for errors that occur while dependent objects are transferred.
const HANGS: &str = "cannot transfer dependent objects to the reloaded table";

/// Statements to run after all tables have been moved, in field order.
#[derive(Default)]
struct Then {
    /// Statements that restore the privileges, views and triggers of the old tables.
    hung: Vec<String>,
    routines: Vec<String>,
    dropped: Vec<String>,
    /// Statements that attach table partitions and child tables, which requires the old tables to
    /// be gone.
    attached: Vec<String>,
    /// Foreign keys that reference the swapped tables. These follow the attachments, because a key
    /// depends on every partition of the referenced table.
    keys: Vec<String>,
    /// Referencing foreign keys of suspended tables, or of tables from another engine. Each is
    /// added only if possible; see [`add_if_it_can_be`].
    loose: Vec<String>,
    /// Foreign keys of the new tables, each added only if the referenced table and key exist.
    tried: Vec<String>,
}

/// Replaces target tables with their staging tables. `own` lists all tables of the job. Implements
/// `TargetApplier::exchange`.
pub async fn run(at: &mut Target, tables: &[Exchange], own: &[TablePlan]) -> Result<()> {
    let mut left = Vec::new();
    for exchange in tables {
        let beside = ddl::name(&exchange.beside.target, &at.schema);
        if relation(&mut at.session, &beside).await?.is_some() {
            left.push(exchange);
        }
    }
    faults::point(Fault::JoinMidway).await?;
    if left.is_empty() {
        return Ok(());
    }
    begin_without_vacuum(at, &left).await?;
    let mut then = Then::default();
    let copied: Vec<String> = { left.iter() }
        .map(|exchange| text(&exchange.table.target.name))
        .collect();
    let copied = copied.join(", ");
    // Other engines allow foreign key references that PostgreSQL rejects. Such keys are reported
    // when the job ends.
    let own = if at.same_engine { &[] } else { own };
    // Read the dependent objects before any table moves, so that definitions that span several
    // tables use the final names.
    for exchange in &left {
        make_room(at, exchange).await?;
        free(at, exchange, (&copied, own), &mut then).await?;
    }
    // Recreate routines unchanged, even if their bodies no longer match the tables.
    at.change("SET LOCAL check_function_bodies = off").await?;
    for exchange in &left {
        change_places(at, exchange, &mut then).await?;
        then.attached.extend(into_family(exchange, &at.schema));
        let is_root = exchange.table.target.member == Some(Member::Root);
        for (_, key) in ddl::foreign_keys(&exchange.table, at.same_engine, &at.schema) {
            then.tried.push(unchecked(&key, is_root));
        }
    }
    let Then {
        hung,
        routines,
        dropped,
        attached,
        keys,
        loose,
        tried,
    } = &then;
    for statement in [hung, routines, dropped, attached, keys]
        .into_iter()
        .flatten()
    {
        let changed = at.change(statement).await;
        changed.map_err(|failed| failed.about(HANGS))?;
    }
    for key in loose {
        if !add_if_it_can_be(at, key).await? {
            tracing::warn!(%key, "dropping a foreign key that is incompatible with the reloaded table");
        }
    }
    for key in tried {
        add_if_it_can_be(at, key).await?;
    }
    at.change("COMMIT").await?;
    Ok(())
}

/// Begins the transaction and locks the old and new tables in a mode that cancels autovacuum
/// without blocking readers. A newly loaded table is probably being vacuumed, and autovacuum yields
/// only after `deadlock_timeout`. The timeout is lowered, because its default would stall
/// replication for one second per table.
async fn begin_without_vacuum(at: &mut Target, exchanges: &[&Exchange]) -> Result<()> {
    let tables = { exchanges.iter() }.flat_map(|one| [&one.table.target, &one.beside.target]);
    let sql = format!(
        "SELECT format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', oid::regclass) FROM pg_class WHERE \
         relkind = 'r' AND oid = ANY ({})",
        ddl::numbers(tables, &at.schema)
    );
    let locks = first_cells(&mut at.session, &sql).await?;
    // The user may lack the privilege to change this setting.
    let is_impatient = at.session.run("SET deadlock_timeout = 20").await.is_ok();
    at.change("BEGIN").await?;
    for lock in &locks {
        at.change(lock).await?;
    }
    if is_impatient {
        // If this session ran its deadlock check too early, a reader would detect the deadlock
        // instead and be aborted.
        at.change("RESET deadlock_timeout").await?;
    }
    Ok(())
}

/// Returns the statements that make a swapped-in table a table partition or child table, as it is
/// on the source.
fn into_family(exchange: &Exchange, home: &str) -> Vec<String> {
    let (table, stand_ins) = (&exchange.table.target, parents(&exchange.beside.target));
    let alter = |what: String| format!("ALTER TABLE {} {what}", ddl::name(table, home));
    if let Some(attach) = attachment(&exchange.table) {
        let unbound = alter(format!("DROP CONSTRAINT IF EXISTS {BOUNDS}"));
        return vec![attach.to_owned(), unbound];
    }
    // Add the real parents before removing the placeholders: a column left without a parent would
    // become local to the table.
    let joined = parents(table).into_iter().map(|of| format!("INHERIT {of}"));
    let left = stand_ins.into_iter().map(|of| format!("NO INHERIT {of}"));
    joined.chain(left).map(alter).collect()
}

/// Adds a foreign key inside a savepoint. Returns `false` if the referenced table, column or unique
/// key is missing or incompatible.
///
/// A reloaded table has the source's current foreign keys, which may reference objects created or
/// renamed after the initial copy. A suspended table has outdated keys, and will be dropped or
/// reloaded.
async fn add_if_it_can_be(at: &mut Target, key: &str) -> Result<bool> {
    let tried = format!("SAVEPOINT tried; {key}; RELEASE tried");
    let Err(failed) = at.change(&tried).await else {
        return Ok(true);
    };
    if !NOTHING_TO_REFER_TO.contains(&failed.sqlstate.as_str()) {
        return Err(failed
            .about("cannot add a foreign key after reloading a table")
            .into());
    }
    at.change("ROLLBACK TO tried; RELEASE tried").await?;
    Ok(false)
}

/// Appends NOT VALID to a foreign key statement, so that existing rows are not scanned. Partitioned
/// tables are exempt, because they do not support NOT VALID foreign keys before PostgreSQL 18.
fn unchecked(key: &str, is_root: bool) -> String {
    if is_root || key.ends_with("NOT VALID") || key.ends_with("NOT ENFORCED") {
        key.to_owned()
    } else {
        format!("{key} NOT VALID")
    }
}

async fn relation(session: &mut Session, name: &str) -> Result<Option<String>> {
    let sql = format!("SELECT to_regclass({})::oid::text", text(name));
    Ok(session.cell(&sql).await?)
}

/// Renames indexes and sequences whose names the new table needs; such names are unique per schema.
/// Only objects of the job's suspended tables, and sequences that the old table leaves behind (see
/// [`sequences`]), are renamed.
async fn make_room(at: &mut Target, exchange: &Exchange) -> Result<()> {
    let (new, table) = (&exchange.beside.target, &exchange.table.target);
    let (place, name) = (ddl::name(new, &at.schema), ddl::name(table, &at.schema));
    let home = table.schema.as_deref().unwrap_or(&at.schema);
    let sql = format!(
        "WITH part AS (SELECT indexrelid AS oid, indrelid AS holder, true AS goes FROM pg_index UNION ALL \
         SELECT s.seqrelid, d.refobjid, d.deptype = 'i' FROM pg_sequence s JOIN pg_depend d ON d.objid = \
         s.seqrelid AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass AND \
         d.refobjsubid > 0 AND d.deptype IN ('a', 'i')) SELECT n.nspname::text, t.relname::text, \
         format('ALTER %s %s RENAME TO %I', CASE c.relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'INDEX' END, \
         c.oid::regclass, format('old_%s_%s', c.oid, c.relname)) FROM part p JOIN pg_class c ON c.oid = \
         p.oid JOIN pg_class t ON t.oid = p.holder JOIN pg_namespace n ON n.oid = t.relnamespace WHERE \
         c.relnamespace = {}::regnamespace AND (NOT p.goes OR p.holder IS DISTINCT FROM to_regclass({})) \
         AND c.relname IN (SELECT m.relname FROM part q JOIN pg_class m ON m.oid = q.oid WHERE q.holder = \
         to_regclass({}))",
        text(&ident(home)),
        text(&name),
        text(&place)
    );
    let mut renames = Vec::new();
    for row in at.session.rows(&sql).await? {
        let cells: Vec<String> = row.into_iter().flatten().collect();
        let [schema, holder, rename] = cells.as_slice() else {
            continue;
        };
        let mut left = exchange.left.iter().chain([table]);
        let is_own = left.any(|old| {
            let home = old.schema.as_deref().unwrap_or(&at.schema);
            old.name == *holder && home == schema
        });
        // Objects outside the job are not renamed; the server reports the name conflict.
        renames.extend(is_own.then(|| rename.clone()));
    }
    for rename in renames {
        at.change(&rename).await?;
    }
    Ok(())
}

/// Detaches dependent objects from the old table, if that table exists. Foreign keys of the `own`
/// tables are restored only if they are still compatible.
async fn free(
    at: &mut Target,
    exchange: &Exchange,
    (copied, own): (&str, &[TablePlan]),
    then: &mut Then,
) -> Result<()> {
    let (new, table) = (&exchange.beside.target, &exchange.table.target);
    let (place, name) = (ddl::name(new, &at.schema), ddl::name(table, &at.schema));
    // Attach the sequences before the table's owner is restored, so that they change owner with the
    // table.
    if ddl::is_native(&exchange.table) {
        then.hung.extend(owned(&exchange.table));
    }
    let Some(old) = relation(&mut at.session, &name).await? else {
        return Ok(());
    };
    disinherit(at, &old, &exchange.left).await?;
    refuse_unknown(&mut at.session, &old, &name).await?;
    let loose = { exchange.left.iter() }.chain(own.iter().map(|plan| &plan.target));
    let loose = ddl::numbers(loose, &at.schema);
    for statement in take_off(at, (&old, &name, &place), (copied, &loose), then).await? {
        let changed = at.change(&statement).await;
        changed.map_err(|failed| failed.about(HANGS))?;
    }
    Ok(())
}

/// Moves the old table out of the target schema and the staging table into it.
async fn change_places(at: &mut Target, exchange: &Exchange, then: &mut Then) -> Result<()> {
    let (new, table) = (&exchange.beside.target, &exchange.table.target);
    let (place, name) = (ddl::name(new, &at.schema), ddl::name(table, &at.schema));
    let schema = table.schema.clone().unwrap_or_else(|| at.schema.clone());
    if let Some(old) = relation(&mut at.session, &name).await? {
        let lingers = table.member.is_none() && cut_loose(at, &old, &name).await?;
        let away = format!("{}{AWAY}", new.schema.as_deref().unwrap_or_default());
        let away = ident(&away);
        at.change(&format!("CREATE SCHEMA IF NOT EXISTS {away}"))
            .await?;
        at.change(&format!("ALTER TABLE {name} SET SCHEMA {away}"))
            .await?;
        // A table partition may already have been dropped with its partitioned table.
        let old = format!("{away}.{}", ident(&table.name));
        let drop = format!("DROP TABLE IF EXISTS {old}");
        then.dropped.push(if lingers {
            // The trial drop proves that no dependent object remains, because `discard` later drops
            // with CASCADE.
            format!("SAVEPOINT tried; {drop}; ROLLBACK TO tried")
        } else {
            drop
        });
    }
    at.change(&format!(
        "ALTER TABLE {place} SET SCHEMA {}",
        ident(&schema)
    ))
    .await?;
    Ok(())
}

/// Detaches the old table from its inheritance parents, and from those child tables that are in
/// `left`, which includes all tables being swapped.
async fn disinherit(at: &mut Target, old: &str, left: &[TableSchema]) -> Result<()> {
    let sql = format!(
        "SELECT format('ALTER TABLE %s NO INHERIT %s', h.oid::regclass, i.inhparent::regclass) FROM pg_inherits i \
         JOIN pg_class h ON h.oid = i.inhrelid WHERE NOT h.relispartition AND (h.oid = {old} OR (i.inhparent = \
         {old} AND h.oid = ANY ({})))",
        ddl::numbers(left, &at.schema)
    );
    for statement in first_cells(&mut at.session, &sql).await? {
        at.change(&statement).await?;
    }
    Ok(())
}

/// Returns whether dropping the old table can wait until the reload ends, and if so drops its
/// foreign keys now. A commit that removes the table's files would stall replication for seconds.
/// The drop cannot wait in a table hierarchy, where the old rows would remain visible.
async fn cut_loose(at: &mut Target, old: &str, name: &str) -> Result<bool> {
    let parent =
        format!("SELECT 'yes' FROM pg_inherits WHERE {old} IN (inhrelid, inhparent) LIMIT 1");
    if at.session.cell(&parent).await?.is_some() {
        return Ok(false);
    }
    let keys = format!(
        "SELECT conname::text FROM pg_constraint WHERE conrelid = {old} AND contype = 'f' AND conparentid = 0"
    );
    for key in at
        .session
        .rows(&keys)
        .await?
        .into_iter()
        .flatten()
        .flatten()
    {
        at.change(&format!(
            "ALTER TABLE {name} DROP CONSTRAINT {}",
            ident(&key)
        ))
        .await?;
    }
    Ok(true)
}

/// Fails if the old table has a materialized view, policy or child table, because the swap would
/// lose that object or change row visibility.
async fn refuse_unknown(session: &mut Session, old: &str, name: &str) -> Result<()> {
    let sql = format!(
        "SELECT 'm', v.oid::regclass::text FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid \
         JOIN pg_class v ON v.oid = r.ev_class AND v.relkind = 'm' \
         WHERE d.classid = 'pg_rewrite'::regclass AND d.refobjid = {old} \
         UNION ALL SELECT 'p', polname::text FROM pg_policy WHERE polrelid = {old} \
         UNION ALL SELECT 'r', h.oid::regclass::text FROM pg_inherits JOIN pg_class h ON h.oid = inhrelid \
         WHERE inhparent = {old} AND NOT h.relispartition ORDER BY 1 LIMIT 1"
    );
    let row = session.row(&sql).await?;
    let Some([Some(kind), Some(dependent)]) = row.as_deref() else {
        return Ok(());
    };
    let (kind, step) = match kind.as_str() {
        "m" => (
            "materialized view",
            format!("drop the materialized view {dependent}"),
        ),
        "p" => ("policy", format!("drop the policy {dependent}")),
        _ => (
            "child table",
            format!("ALTER TABLE {dependent} NO INHERIT {name}"),
        ),
    };
    let what =
        format!("cannot replace {name} with its reloaded copy: {kind} {dependent} depends on it");
    let mut error = Error::permanent(Code::UnsupportedTable, what);
    let step = format!("{step} on the target, then reload the table again");
    error.failure = error.failure.remedy(Remedy::on_target(step));
    Err(error)
}

/// Returns the statements that detach dependent objects before the old table moves, and adds the
/// statements that restore them to `then`. `copied` is an SQL list of the names of all swapped
/// tables. `loose` is an OID array of the tables whose foreign keys are restored only if possible.
async fn take_off(
    at: &mut Target,
    (old, name, new): (&str, &str, &str),
    (copied, loose): (&str, &str),
    then: &mut Then,
) -> Result<Vec<String>> {
    // Make the server print schema-qualified names.
    at.change("SET LOCAL search_path = pg_catalog").await?;
    // A foreign key that references a partitioned table also references each of its partitions.
    let keys = format!(
        "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', c.conrelid::regclass, c.conname), \
         format('ALTER TABLE %s ADD CONSTRAINT %I %s', c.conrelid::regclass, c.conname, \
         pg_get_constraintdef(c.oid)), CASE WHEN r.relname IN ({copied}) THEN 'own' ELSE r.relkind::text \
         END, (r.oid = ANY ({loose}))::text FROM pg_constraint c JOIN pg_class r ON r.oid = c.conrelid WHERE c.contype = 'f' AND \
         (c.confrelid = {old} OR c.confrelid IN (SELECT relid FROM pg_partition_ancestors({old}))) AND \
         c.conrelid <> {old} AND c.conparentid = 0"
    );
    let mut before = Vec::new();
    for row in at.session.rows(&keys).await? {
        let mut cells = row.into_iter().flatten();
        before.extend(cells.next());
        let (key, of) = (cells.next(), cells.next().unwrap_or_default());
        // A table that was also reloaded has its own foreign keys.
        let key = key.filter(|_| of != "own");
        let is_loose = cells.next().is_some_and(|said| said == "true");
        let keys = if is_loose {
            &mut then.loose
        } else {
            &mut then.keys
        };
        keys.extend(key.map(|key| unchecked(&key, of == "p")));
    }
    // Restore the owner first: a sequence must have the same owner as its table.
    for row in at.session.rows(&rest(old, name)).await? {
        then.hung.extend(row.into_iter().flatten());
    }
    for (sql, place) in [
        (sequences(old, name, new), &mut then.hung),
        (routines(old), &mut then.routines),
        (partitions(old, name, copied), &mut then.attached),
    ] {
        for row in at.session.rows(&sql).await? {
            let mut cells = row.into_iter().flatten();
            before.extend(cells.next());
            place.extend(cells.next());
        }
    }
    at.change(&format!(
        "SET LOCAL search_path = {}",
        ident(&at.schema.clone())
    ))
    .await?;
    Ok(before)
}

/// Returns the query that generates statements to transfer the sequences owned by the old table's
/// columns. Each sequence goes to the new column that uses it, even if renamed, or is left unowned
/// if there is no such column.
fn sequences(old: &str, name: &str, new: &str) -> String {
    format!(
        "SELECT format('ALTER SEQUENCE %s OWNED BY NONE', d.objid::regclass), (SELECT format('ALTER \
         SEQUENCE %s OWNED BY %s.%I', d.objid::regclass, {table}, n.attname) FROM pg_attribute n LEFT JOIN \
         pg_attrdef f ON f.adrelid = n.attrelid AND f.adnum = n.attnum LEFT JOIN pg_depend x ON x.classid \
         = 'pg_attrdef'::regclass AND x.objid = f.oid AND x.refobjid = d.objid WHERE n.attrelid = \
         to_regclass({new}) AND n.attnum > 0 AND (x.objid IS NOT NULL OR (n.attname = a.attname AND \
         n.attidentity = '')) ORDER BY x.objid IS NULL LIMIT 1) FROM pg_depend d JOIN pg_class s ON s.oid = \
         d.objid AND s.relkind = 'S' JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = \
         d.refobjsubid WHERE d.refobjid = {old} AND d.refclassid = 'pg_class'::regclass AND d.deptype = \
         'a'",
        table = text(name),
        new = text(new)
    )
}

/// Returns the query that generates statements to drop and recreate the routines that depend on the
/// old table through its row type or a parsed body. Owners, privileges and comments are preserved.
fn routines(old: &str) -> String {
    format!(
        "SELECT format('DROP ROUTINE %s', p.oid::regprocedure), concat_ws('; ', pg_get_functiondef(p.oid), CASE \
         WHEN p.proacl IS NOT NULL THEN format('REVOKE ALL ON ROUTINE %s FROM PUBLIC', p.oid::regprocedure) END, \
         (SELECT string_agg(format('GRANT EXECUTE ON ROUTINE %s TO %s%s', p.oid::regprocedure, CASE a.grantee WHEN \
         0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END, CASE WHEN a.is_grantable THEN ' WITH GRANT OPTION' END), \
         '; ') FROM aclexplode(p.proacl) a WHERE a.grantee <> p.proowner), format('COMMENT ON ROUTINE %s IS %L', \
         p.oid::regprocedure, obj_description(p.oid, 'pg_proc')), format('ALTER ROUTINE %s OWNER TO %s', \
         p.oid::regprocedure, p.proowner::regrole)) FROM pg_proc p WHERE p.prokind IN ('f', 'p') AND p.oid IN \
         (SELECT d.objid FROM pg_depend d, pg_type y WHERE d.classid = 'pg_proc'::regclass AND y.typrelid = {old} \
         AND (d.refclassid, d.refobjid) IN (('pg_class'::regclass, y.typrelid), ('pg_type'::regclass, y.oid), \
         ('pg_type'::regclass, y.typarray))) ORDER BY p.oid"
    )
}

/// Returns the query that generates statements to move the table partitions that were not reloaded
/// from the old table to the new one.
fn partitions(old: &str, name: &str, copied: &str) -> String {
    format!(
        "SELECT format('ALTER TABLE ONLY %s DETACH PARTITION %s', i.inhparent::regclass, \
         h.oid::regclass), format('ALTER TABLE ONLY %s ATTACH PARTITION %s %s', {}, h.oid::regclass, \
         pg_get_expr(h.relpartbound, h.oid)) FROM pg_inherits i JOIN pg_class h ON h.oid = i.inhrelid \
         WHERE i.inhparent = {old} AND h.relispartition AND h.relname NOT IN ({copied})",
        text(name)
    )
}

/// Returns the query that generates statements to restore the old table's owner, privileges, views
/// and triggers on the new table.
fn rest(old: &str, name: &str) -> String {
    format!(
        "SELECT format('ALTER TABLE %s OWNER TO %I', {table}, pg_get_userbyid(relowner)) FROM pg_class \
         WHERE oid = {old} AND pg_get_userbyid(relowner) <> current_user UNION ALL SELECT format('GRANT \
         %s ON %s TO %s%s', a.privilege_type, {table}, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE \
         quote_ident(pg_get_userbyid(a.grantee)) END, CASE WHEN a.is_grantable THEN ' WITH GRANT OPTION' \
         ELSE '' END) FROM pg_class c CROSS JOIN LATERAL aclexplode(c.relacl) a WHERE c.oid = {old} AND \
         a.grantee <> c.relowner UNION ALL SELECT format('CREATE OR REPLACE VIEW %s%s AS %s', \
         v.oid::regclass, ' WITH (' || array_to_string(v.reloptions, ', ') || ')', \
         rtrim(pg_get_viewdef(v.oid), ';')) FROM pg_class v WHERE v.relkind = 'v' AND v.oid IN (SELECT \
         r.ev_class FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid WHERE d.classid = \
         'pg_rewrite'::regclass AND d.refobjid = {old}) UNION ALL SELECT pg_get_triggerdef(oid) FROM \
         pg_trigger WHERE tgrelid = {old} AND NOT tgisinternal AND tgparentid = 0",
        table = text(name)
    )
}

/// Drops the staging schemas whose names start with `place`, and outdated types that are no longer
/// used. Implements `Writable::discard`.
pub async fn discard(session: &mut Session, place: &str) -> Result<()> {
    let sql = format!(
        "SELECT nspname::text FROM pg_catalog.pg_namespace WHERE starts_with(nspname::text, {})",
        text(place)
    );
    for row in session.rows(&sql).await? {
        for name in row.into_iter().flatten() {
            let drop = format!("DROP SCHEMA IF EXISTS {} CASCADE", ident(&name));
            session
                .run_within(&drop, common::limits::DEFINE_DEADLINE_MS)
                .await?;
        }
    }
    outdated::drop_types(session).await
}
