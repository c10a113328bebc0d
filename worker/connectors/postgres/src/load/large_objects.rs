//! Copies large objects: reads them in chunks and writes the chunks that differ on the target. OIDs
//! are preserved, because table columns reference them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::base::limits;
use connector_base::api::large_objects::{
    LargeObject, LargeObjectChunk, LargeObjectCursor, LargeObjectWriter,
};
use connector_base::shared::recovery::metadata_tables::metadata_missing_error;
use connector_base::{DdlRequest, Error, Result, Role};

use super::metadata_tables;
use crate::catalog::large_objects::{IS_READABLE, list_objects};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::ddl::{self, DdlSession};

/// A job records the digest of each object that it writes in the checkpoint table, at this lane
/// plus the OID.
const FIRST_LANE: u64 = 1 << 32;
/// Size of the first chunk of a large object. Most objects are small, so one query reads the first
/// chunks of many.
const FIRST_CHUNK_BYTES: usize = 64 << 10;
const OBJECTS_PER_QUERY: usize = 200;
/// Size of each later chunk, and the approximate limit for the combined first chunks of one query.
const CHUNK_BYTES: usize = 2 << 20;

/// Reads the next large object chunks after position `from`. Implements `LargeObjectSource::read_chunks`.
pub(crate) async fn read_chunks(
    session: &mut PgSession,
    from: LargeObjectCursor,
) -> Result<Vec<LargeObjectChunk>> {
    let LargeObjectCursor { number, bytes } = from;
    let (sql, requested) = match bytes {
        // Read the first chunks of as many objects as fit in one response, up to an incomplete one.
        0 => {
            let sql = format!(
                "WITH RECURSIVE r(id, data, total, n) AS (SELECT {number}::oid, ''::bytea, 0, 0 UNION ALL \
                 SELECT x.oid, lo_get(x.oid, 0, {FIRST_CHUNK_BYTES}), total + length(data), n + 1 FROM r, \
                 LATERAL (SELECT m.oid FROM pg_largeobject_metadata m WHERE m.oid > r.id AND {IS_READABLE} \
                 ORDER BY m.oid LIMIT 1) x WHERE length(data) < {FIRST_CHUNK_BYTES} AND total < \
                 {CHUNK_BYTES} AND n < {OBJECTS_PER_QUERY}) SELECT id::text, encode(data, 'hex') FROM r \
                 WHERE n > 0 ORDER BY n"
            );
            (sql, FIRST_CHUNK_BYTES)
        }
        read => {
            let sql = format!(
                "SELECT oid::text, encode(lo_get(oid, {read}, {CHUNK_BYTES}), 'hex') FROM \
                 pg_catalog.pg_largeobject_metadata WHERE oid = {number}::oid"
            );
            (sql, CHUNK_BYTES)
        }
    };
    let rows = session
        .rows_within(&sql, limits::TRANSFER_DEADLINE_MS)
        .await?;
    let mut chunks = Vec::with_capacity(rows.len());
    for row in rows {
        let mut cells = row.into_iter().map(Option::unwrap_or_default);
        let found = cells.next().and_then(|number| number.parse().ok());
        let bytes = cells.next().and_then(|digits| hex::decode(digits).ok());
        let Some((number, bytes)) = found.zip(bytes) else {
            let what = "cannot parse the OID or data of a large object returned by the source";
            return Err(Error::permanent(Code::Internal, what));
        };
        chunks.push(LargeObjectChunk {
            number,
            offset: from.bytes,
            last: bytes.len() < requested,
            bytes,
        });
    }
    if chunks.is_empty() && from.bytes > 0 {
        // The object was deleted while it was read.
        chunks.push(LargeObjectChunk {
            number,
            offset: from.bytes,
            bytes: Vec::new(),
            last: true,
        });
    }
    Ok(chunks)
}

/// Implements `LargeObjectSource::copied_large_objects`.
pub(crate) async fn copied_by(
    host: &PgEndpoint,
    job: &JobUid,
    numbers: &[u32],
) -> Result<BTreeMap<u32, String>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    let Some(metadata) = metadata_tables::find(&mut session, host).await? else {
        return Ok(BTreeMap::new());
    };
    let sql = format!(
        "SELECT n::text, mark FROM unnest(ARRAY{numbers:?}::int8[]) n JOIN {} ON job = '{job}' AND lane = \
         {FIRST_LANE} + n",
        metadata.checkpoints
    );
    let rows = session.rows(&sql).await?.into_iter();
    Ok(rows
        .filter_map(|row| {
            Some((
                row.first()?.as_ref()?.parse::<u32>().ok()?,
                row.get(1)?.clone()?,
            ))
        })
        .collect())
}

pub(crate) struct PgLargeObjectWriter {
    ddl: DdlSession,
    work: DdlRequest,
    checkpoints: String,
    /// The objects of the last list.
    listed: BTreeMap<u32, LargeObject>,
    /// Every grantee, and whether the account may make it an owner.
    roles: BTreeMap<String, bool>,
}

impl PgLargeObjectWriter {
    pub(crate) async fn open(host: &PgEndpoint, work: DdlRequest) -> Result<PgLargeObjectWriter> {
        let mut ddl = Box::pin(ddl::open_session(host, &work)).await?;
        // The job may create an event trigger while this session is open.
        ddl.session.try_replica_role().await?;
        let metadata = metadata_tables::find(&mut ddl.session, host).await?;
        let sql = "SELECT quote_ident(rolname), pg_has_role(oid, 'USAGE')::text FROM pg_roles";
        let mut roles = BTreeMap::from([("PUBLIC".to_owned(), false)]);
        for row in ddl.session.rows(sql).await? {
            if let [Some(role), Some(is_member)] = row.as_slice() {
                roles.insert(role.clone(), is_member == "true");
            }
        }
        let checkpoints = metadata.ok_or_else(metadata_missing_error)?.checkpoints;
        Ok(PgLargeObjectWriter {
            ddl,
            work,
            checkpoints,
            listed: BTreeMap::new(),
            roles,
        })
    }

    /// Returns the statements that set the owner and privileges. The `grants` check reports the roles
    /// that this skips.
    fn access_statements(&self, object: &LargeObject) -> Vec<String> {
        let name = format!("LARGE OBJECT {}", object.number);
        let former = self
            .listed
            .get(&object.number)
            .into_iter()
            .flat_map(|listed| &listed.privileges);
        let mut statements = Vec::from_iter(
            former.map(|(role, ..)| format!("REVOKE ALL ON {name} FROM {role} CASCADE")),
        );
        if self.roles.get(&object.owner) == Some(&true) {
            statements.push(format!("ALTER {name} OWNER TO {}", object.owner));
        }
        for (role, privilege, is_grantable) in &object.privileges {
            let option = if *is_grantable {
                " WITH GRANT OPTION"
            } else {
                ""
            };
            if self.roles.contains_key(role) {
                statements.push(format!("GRANT {privilege} ON {name} TO {role}{option}"));
            }
        }
        statements
    }

    async fn run(&mut self, statements: &[String]) -> Result<()> {
        if !statements.is_empty() {
            let result = self.ddl.execute(&statements.join("; ")).await;
            result.map_err(|failed| failed.context("large objects"))?;
        }
        Ok(())
    }
}

#[async_trait]
impl LargeObjectWriter for PgLargeObjectWriter {
    async fn list(&mut self, range: RangeInclusive<u32>) -> Result<Vec<LargeObject>> {
        let objects = list_objects(&mut self.ddl.session, range).await?;
        self.listed = objects
            .iter()
            .map(|object| (object.number, object.clone()))
            .collect();
        Ok(objects)
    }

    async fn write(
        &mut self,
        chunks: &[LargeObjectChunk],
        objects: &BTreeMap<u32, LargeObject>,
    ) -> Result<()> {
        let (mut statements, spec) = (Vec::new(), &self.work.spec);
        for chunk in chunks {
            let number = chunk.number;
            if let Some(object) = objects.get(&number).filter(|_| chunk.offset == 0) {
                statements.push(format!(
                    "INSERT INTO {} VALUES ('{}', {FIRST_LANE} + {number}, {}) ON CONFLICT (job, lane) DO \
                     UPDATE SET mark = excluded.mark",
                    self.checkpoints, self.work.job, quote_literal(object.digest.as_deref().unwrap_or_default())
                ));
                if !self.listed.contains_key(&number) {
                    // This fails if another session has taken the OID since it was listed.
                    statements.push(format!("SELECT pg_catalog.lo_create({number})"));
                    // After a failback, the application must be able to read what it has written.
                    if spec.grants || spec.is_reverse() {
                        statements.extend(self.access_statements(object));
                    }
                }
            }
            statements.extend(chunk_statements(chunk));
        }
        self.run(&statements).await
    }

    async fn update(&mut self, changed: &[LargeObject], deleted: &[u32]) -> Result<()> {
        let mut statements = Vec::from_iter(deleted.iter().map(|number| {
            format!(
                "SELECT pg_catalog.lo_unlink({number}); DELETE FROM {} WHERE job = '{}' AND lane = \
                 {FIRST_LANE} + {number}",
                self.checkpoints, self.work.job
            )
        }));
        for object in changed {
            let comment = quote_literal(object.comment.as_deref().unwrap_or_default());
            statements.push(format!(
                "COMMENT ON LARGE OBJECT {} IS {comment}",
                object.number
            ));
            if self.work.spec.grants {
                statements.extend(self.access_statements(object));
            }
        }
        self.run(&statements).await
    }
}

/// Returns the statements that store one chunk. Each statement returns a row only if it changed
/// something.
fn chunk_statements(chunk: &LargeObjectChunk) -> Vec<String> {
    let LargeObjectChunk {
        number,
        offset,
        bytes,
        ..
    } = chunk;
    let (length, end) = (bytes.len(), chunk.end());
    let mut statements = Vec::new();
    if *offset == 0 {
        statements.push(format!(
            "SELECT pg_catalog.lo_create({number}) WHERE NOT EXISTS (SELECT FROM \
             pg_catalog.pg_largeobject_metadata WHERE oid = {number})"
        ));
    }
    if length > 0 {
        statements.push(format!(
            "SELECT pg_catalog.lo_put({number}, {offset}, bytes) FROM (SELECT decode('{}', 'hex') AS bytes) \
             piece WHERE pg_catalog.lo_get({number}, {offset}, {length}) <> bytes",
            hex::encode(bytes)
        ));
    }
    if chunk.last {
        // 393216 is the open mode INV_READ | INV_WRITE (0x60000).
        statements.push(format!(
            "SELECT pg_catalog.lo_truncate64(pg_catalog.lo_open({number}, 393216), {end}) WHERE \
             octet_length(pg_catalog.lo_get({number}, {end}, 1)) > 0"
        ));
    }
    statements
}
