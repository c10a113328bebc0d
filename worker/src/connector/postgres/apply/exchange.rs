//! New copies in the place of tables, all in one transaction: the old ones move out of the way, the new
//! ones move in with what hangs on the old ones (rights, views, triggers, routines, foreign keys of others), the old
//! ones go, or wait for [`discard`]. Foreign keys are there at once and checked when the job ends, for until
//! the others are at the copy's position rows may refer to what comes with the next changes. A key of a copy whose
//! other end the target doesn't have yet is made when the job ends, too.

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

/// Where old tables go until they are dropped.
const AWAY: &str = "_old";
/// What an error is about.
const HANGS: &str = "cannot transfer dependent objects to the reloaded table";

/// What is to be done once all tables are moved, in this order.
#[derive(Default)]
struct Then {
    /// What hung on the old ones: rights, views, triggers.
    hung: Vec<String>,
    routines: Vec<String>,
    dropped: Vec<String>,
    /// A partition or an heir takes its place when the old one is gone.
    attached: Vec<String>,
    /// Foreign keys of others hold on to every partition of the table they refer to.
    keys: Vec<String>,
    /// Those of tables that aren't followed, and of another engine's: see [`add_if_it_can_be`].
    loose: Vec<String>,
    /// Those of the copies, likewise.
    tried: Vec<String>,
}

/// See [`crate::connector::TargetApplier::exchange`]; `own` are all tables of the job.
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
    // Another engine may let a key refer to what this one doesn't. The job's end names such a key.
    let own = if at.same_engine { &[] } else { own };
    // While all have their names: what hangs on several is read as it is to be made again.
    for exchange in &left {
        make_room(at, exchange).await?;
        free(at, exchange, (&copied, own), &mut then).await?;
    }
    // A routine is put back as it was, whatever it would find.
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

/// Begins the transaction with a lock on old and new tables that sends autovacuum away and lets readers be. A table
/// that was just loaded is likely being vacuumed, which gives way only to who has waited for `deadlock_timeout`: a
/// second for each, in which no change is applied.
async fn begin_without_vacuum(at: &mut Target, exchanges: &[&Exchange]) -> Result<()> {
    let tables = { exchanges.iter() }.flat_map(|one| [&one.table.target, &one.beside.target]);
    let sql = format!(
        "SELECT format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', oid::regclass) FROM pg_class WHERE \
         relkind = 'r' AND oid = ANY ({})",
        ddl::numbers(tables, &at.schema)
    );
    let locks = first_cells(&mut at.session, &sql).await?;
    // Not every user may.
    let is_impatient = at.session.run("SET deadlock_timeout = 20").await.is_ok();
    at.change("BEGIN").await?;
    for lock in &locks {
        at.change(lock).await?;
    }
    if is_impatient {
        // Who looks for a deadlock too early leaves it to a reader to find it, and to fail.
        at.change("RESET deadlock_timeout").await?;
    }
    Ok(())
}

/// What makes a copy in its place the partition or the heir that it is at the source.
fn into_family(exchange: &Exchange, home: &str) -> Vec<String> {
    let (table, stand_ins) = (&exchange.table.target, parents(&exchange.beside.target));
    let alter = |what: String| format!("ALTER TABLE {} {what}", ddl::name(table, home));
    if let Some(attach) = attachment(&exchange.table) {
        let unbound = alter(format!("DROP CONSTRAINT IF EXISTS {BOUNDS}"));
        return vec![attach.to_owned(), unbound];
    }
    // In this order no column is without a parent for a moment, which would make it the table's own.
    let joined = parents(table).into_iter().map(|of| format!("INHERIT {of}"));
    let left = stand_ins.into_iter().map(|of| format!("NO INHERIT {of}"));
    joined.chain(left).map(alter).collect()
}

/// A copy has the keys that the source has by now. What they refer to may have come to the source, or got its name
/// there, after it was copied. A table that isn't followed has those of its time, and is gone or comes anew.
/// False = there is nothing that it could refer to.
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

/// Rows that are there aren't looked at, but for a partitioned table's, which knows no such keys (before
/// PostgreSQL 18).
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

/// Names of indexes and sequences are their schema's: those of what the job has left behind there make room for
/// what the new table brings. So does a sequence that the old one leaves behind, see [`sequences`].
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
        // Of a stranger's the server says that the name is taken.
        renames.extend(is_own.then(|| rename.clone()));
    }
    for rename in renames {
        at.change(&rename).await?;
    }
    Ok(())
}

/// Takes off what hangs on the old table, if there is one. Keys of `own` tables come back only if they can.
async fn free(
    at: &mut Target,
    exchange: &Exchange,
    (copied, own): (&str, &[TablePlan]),
    then: &mut Then,
) -> Result<()> {
    let (new, table) = (&exchange.beside.target, &exchange.table.target);
    let (place, name) = (ddl::name(new, &at.schema), ddl::name(table, &at.schema));
    // Before the table gets its owner, and they with it.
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

/// Moves the old table out and the new one in.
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
        // With its root a partition is gone already.
        let old = format!("{away}.{}", ident(&table.name));
        let drop = format!("DROP TABLE IF EXISTS {old}");
        then.dropped.push(if lingers {
            // Only to learn that nothing else hangs on it: `discard` takes along whatever does.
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

/// Parts the old table from its parents, and from those of its heirs that are `left`, as all are that are exchanged.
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

/// Whether the old table may stay until the reload ends: a commit that removes its files takes seconds, for which no
/// change is applied. Not where its rows would still be seen in a table that it is a part of. Its foreign keys go now.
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

/// What would be lost, or would change who sees what, stops this by name.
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

/// Statements that take off what hangs on the old table, before it is moved; what puts it on the new one
/// comes `then`. `copied` are the names of all tables that are exchanged, `loose` is an array of those whose
/// keys are only tried.
async fn take_off(
    at: &mut Target,
    (old, name, new): (&str, &str, &str),
    (copied, loose): (&str, &str),
    then: &mut Then,
) -> Result<Vec<String>> {
    // So that every name is printed whole.
    at.change("SET LOCAL search_path = pg_catalog").await?;
    // Keys that refer to a partitioned table refer to each of its partitions.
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
        // A table that was copied too brings its own.
        let key = key.filter(|_| of != "own");
        let is_loose = cells.next().is_some_and(|said| said == "true");
        let keys = if is_loose {
            &mut then.loose
        } else {
            &mut then.keys
        };
        keys.extend(key.map(|key| unchecked(&key, of == "p")));
    }
    // Whoever has the table has its sequences.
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

/// Those that belong to its columns. They go to the new table's column that takes its values from them, whatever
/// it is called by now; if there is none, to nobody.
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

/// Those that take or give its rows, or whose body the server has parsed; with their owners, rights and comments.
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

/// Those that aren't copied again go over to the new table as they are.
fn partitions(old: &str, name: &str, copied: &str) -> String {
    format!(
        "SELECT format('ALTER TABLE ONLY %s DETACH PARTITION %s', i.inhparent::regclass, \
         h.oid::regclass), format('ALTER TABLE ONLY %s ATTACH PARTITION %s %s', {}, h.oid::regclass, \
         pg_get_expr(h.relpartbound, h.oid)) FROM pg_inherits i JOIN pg_class h ON h.oid = i.inhrelid \
         WHERE i.inhparent = {old} AND h.relispartition AND h.relname NOT IN ({copied})",
        text(name)
    )
}

/// Its owner, rights, views and triggers.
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

/// See [`crate::connector::Writable::discard`].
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
