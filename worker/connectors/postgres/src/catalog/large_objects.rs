//! Lists large objects with their owners, privileges, comments and digests.

use std::ops::RangeInclusive;

use common::base::error_code::Code;
use common::base::limits;
use common::schema::SchemaObject;
use common::schema::inventory::Notes;
use common::schema::restricted_objects::has_large_objects;
use common::spec::job::{FollowMode, JobSpec};
use connector_base::api::large_objects::{LISTED_MAX, LargeObject, unreadable_item};
use connector_base::{Error, Result};

use crate::connection::md5_hash::md5_hex;
use crate::connection::session::{PgSession, TextRow};
use crate::connection::version::Feature;

/// Condition on `pg_largeobject_metadata m`. `pg_read_all_data` does not cover large objects.
pub(crate) const IS_READABLE: &str = "(current_setting('is_superuser')::bool OR \
    current_setting('lo_compat_privileges')::bool OR EXISTS (SELECT FROM aclexplode(nullif(coalesce(\
    m.lomacl, acldefault('L', m.lomowner)), '{}')) a WHERE a.privilege_type = 'SELECT' AND CASE \
    a.grantee WHEN 0 THEN true ELSE pg_has_role(a.grantee, 'USAGE') END))";

/// The digest chains the hashes of blocks of this size. Backups store it, so it must not change.
const BLOCK_BYTES: usize = 1 << 20;

/// The SQLSTATE with which `md5` fails in FIPS mode.
const INTERNAL_ERROR: &str = "XX000";

/// Implements `LargeObjectSource::list_objects`.
pub(crate) async fn list_objects(
    session: &mut PgSession,
    range: RangeInclusive<u32>,
) -> Result<Vec<LargeObject>> {
    let digest = format!(
        "(WITH RECURSIVE b(n, size, hash) AS (SELECT 0::int8, {BLOCK_BYTES}, ''::text UNION ALL SELECT n + 1, \
         length(data), md5(hash || md5(data)) FROM b, LATERAL (SELECT lo_get(m.id, n * {BLOCK_BYTES}, \
         {BLOCK_BYTES}) OFFSET 0) block(data) WHERE size = {BLOCK_BYTES}) SELECT hash FROM b WHERE size < \
         {BLOCK_BYTES})"
    );
    let mut sql = list_query(&range, &digest);
    let has_savepoint = session.is_in_transaction() && session.server.has(Feature::OpensslMd5);
    if has_savepoint {
        sql = format!("SAVEPOINT sterna_md5; {sql}; RELEASE sterna_md5");
    }
    match session.rows_within(&sql, limits::DDL_DEADLINE_MS).await {
        Err(failed)
            if failed.sqlstate == INTERNAL_ERROR && session.server.has(Feature::OpensslMd5) => {}
        rows => return parse_objects(&rows?),
    }
    Box::pin(list_without_md5(session, range, has_savepoint)).await
}

/// Reads the objects and computes the same digests on the client.
async fn list_without_md5(
    session: &mut PgSession,
    range: RangeInclusive<u32>,
    has_savepoint: bool,
) -> Result<Vec<LargeObject>> {
    if has_savepoint {
        session
            .run("ROLLBACK TO sterna_md5; RELEASE sterna_md5")
            .await?;
    }
    let mut objects = parse_objects(&session.rows(&list_query(&range, "''")).await?)?;
    for object in &mut objects {
        let (number, mut offset) = (object.number, 0_u64);
        while let Some(digest) = &mut object.digest {
            // An object that was deleted meanwhile counts as empty, and differs in the next list.
            let sql = format!(
                "SELECT encode(lo_get(oid, {offset}, {BLOCK_BYTES}), 'hex') FROM pg_largeobject_metadata \
                 WHERE oid = {number}::oid"
            );
            let digits = session.scalar(&sql).await?.unwrap_or_default();
            let block = hex::decode(digits).unwrap_or_default();
            digest.push_str(&md5_hex(&block));
            *digest = md5_hex(digest.as_bytes());
            if block.len() < BLOCK_BYTES {
                break;
            }
            offset += BLOCK_BYTES as u64;
        }
    }
    Ok(objects)
}

/// `digest` is the expression for the digest of a readable object `m`.
fn list_query(range: &RangeInclusive<u32>, digest: &str) -> String {
    let (first, last) = (range.start(), range.end());
    format!(
        "SELECT json_build_object('number', m.id::int8, 'digest', CASE WHEN {IS_READABLE} THEN {digest} \
         END, 'owner', m.lomowner::regrole::text, 'privileges', (SELECT coalesce(json_agg(\
         json_build_array(role, name, is_grantable) ORDER BY role COLLATE \"C\", name), '[]') FROM (SELECT \
         CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, privilege_type, \
         bool_or(is_grantable) FROM aclexplode(nullif(m.lomacl, '{{}}')) WHERE grantee <> m.lomowner GROUP BY \
         1, 2) p(role, name, is_grantable)), 'comment', obj_description(m.id, 'pg_largeobject'))::text FROM \
         (SELECT oid AS id, lomowner, lomacl FROM pg_largeobject_metadata WHERE oid BETWEEN {first}::oid AND \
         {last}::oid ORDER BY oid LIMIT {LISTED_MAX}) m ORDER BY m.id"
    )
}

fn parse_objects(rows: &[TextRow]) -> Result<Vec<LargeObject>> {
    let objects = rows
        .iter()
        .flatten()
        .flatten()
        .map(|json| serde_json::from_str(json));
    objects.collect::<serde_json::Result<_>>().map_err(|error| {
        Error::permanent(
            Code::Internal,
            format!("cannot parse a list of large objects: {error}"),
        )
    })
}

/// Reports if the job cannot read all large objects, or reads them later than the rows.
pub(crate) async fn add_notes(
    session: &mut PgSession,
    spec: &JobSpec,
    objects: &[SchemaObject],
    notes: &mut Notes,
) -> Result<()> {
    if !has_large_objects(objects) || !spec.selects_large_objects() {
        return Ok(());
    }
    if matches!(spec.follow, FollowMode::PointInTime | FollowMode::Live) {
        let note = "the WAL stream omits large objects: they are copied as they are when the job ends or cuts over";
        notes.push(note.to_owned());
    }
    let sql = format!(
        "SELECT 1::text FROM (SELECT DISTINCT lomowner, lomacl FROM pg_largeobject_metadata OFFSET 0) m \
         WHERE NOT {IS_READABLE} LIMIT 1"
    );
    notes.list_all(session.scalar(&sql).await?.map(|_| unreadable_item()));
    Ok(())
}
