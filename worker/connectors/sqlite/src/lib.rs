//! The SQLite connector, for sources and targets.
//!
//! A database has a single writer, so partitions are written one at a time, each in a transaction
//! that stays open until the commit decision. Open transactions do not survive a process crash, so
//! recovery relies only on the ledger.

#![warn(unreachable_pub)]

mod apply;
mod catalog;
mod cdc;
mod change_log_api;
mod connection;
mod connector_api;
mod cutover;
mod ddl;
pub mod demo_database;
mod error;
mod load;
mod preflight;
mod read;
mod target_api;

use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use common::base::error_code::Code;
use common::cutover::block_scope::BlockScope;
use common::schema::inventory::Item;
use common::schema::{EndpointFacts, Engine};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::api::native_value_conversion::{ArchiveSupport, DynamicTyping};
use connector_base::{ConnectorDescriptor, Error, Inspection, Result, Role};

use self::apply::change_applier;
use self::catalog::{adapt_source_tables, inspection, schema_objects, value_format};
use self::connection::session::{OpenMode, SqliteSession, args, cell};
use self::read::{backup_row_conversion, key_sampling, source_write_detection};

/// The connector for one SQLite database file.
#[derive(Clone, Debug)]
pub struct SqliteConnector {
    path: PathBuf,
    block_scope: BlockScope,
}

impl SqliteConnector {
    /// Creates a connector for `sqlite:PATH` or `sqlite://PATH`. The path is used verbatim, without
    /// URL decoding.
    pub fn new(endpoint: &Endpoint) -> Result<SqliteConnector> {
        let rest = endpoint.url.strip_prefix("sqlite:").unwrap_or_default();
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path.contains(":memory:") || path.contains('\0') {
            let what = format!(
                "{}: a SQLite URL must specify a database file, for example sqlite:shop.db",
                endpoint.url
            );
            return Err(Error::permanent(Code::Usage, what));
        }
        // Use an absolute path so that SQLite never interprets it as a `file:` URI.
        match std::path::absolute(path) {
            Ok(path) => Ok(SqliteConnector {
                block_scope: BlockScope::default(),
                path,
            }),
            Err(error) => Err(Error::permanent(
                Code::Usage,
                format!("cannot resolve path {path}: {error}"),
            )),
        }
    }

    /// Creates the database file unless it exists. The file is as readable as a `source` that is a
    /// file too, and otherwise private. SQLite gives its journals the same mode.
    fn create_file(&self, source: &Endpoint) -> std::io::Result<()> {
        let source = SqliteConnector::new(source).ok();
        let file = std::fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.path)?;
        let Some(source) = source.and_then(|source| source.path.metadata().ok()) else {
            return Ok(());
        };
        // The permissions of the source's group say nothing about another group.
        if source.mode() & 0o004 != 0 || source.gid() == file.metadata()?.gid() {
            let mode = 0o600 | (source.mode() & 0o044);
            file.set_permissions(std::fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    fn path_error(&self, code: Code, why: &str) -> Error {
        Error::permanent(code, format!("{} {why}", self.path.display()))
    }

    /// Returns whether the database file exists. Fails if the path is a directory.
    async fn exists(&self) -> Result<bool> {
        match tokio::fs::metadata(&self.path).await {
            Ok(found) if found.is_dir() => {
                Err(self.path_error(Code::NoSuchDatabase, "is a directory, not a database file"))
            }
            Ok(_) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => {
                Err(self.path_error(Code::Unreachable, &format!("cannot be accessed: {error}")))
            }
        }
    }

    async fn open(&self, role: Role, access: OpenMode) -> Result<SqliteSession> {
        SqliteSession::open(&self.path, role, access, 64).await
    }

    /// Opens a session that reads the rows of one table.
    async fn open_reader(&self, role: Role) -> Result<SqliteSession> {
        if role == Role::Source && !self.exists().await? {
            return Err(self.path_error(Code::NoSuchDatabase, "does not exist"));
        }
        SqliteSession::open_pooled(&self.path, role, OpenMode::Read, 64).await
    }

    async fn open_source(&self) -> Result<SqliteSession> {
        if !self.exists().await? {
            return Err(self.path_error(Code::NoSuchDatabase, "does not exist"));
        }
        self.open(Role::Source, OpenMode::Read).await
    }

    async fn read_source(&self, spec: &JobSpec) -> Result<(Inspection, Vec<Item>)> {
        let mut session = self.open_source().await?;
        let marker = source_write_detection::change_marker(&self.path).await?;
        let facts = read_endpoint_facts(&mut session).await?;
        // A listed table may be dropped before it is sampled. Without a WAL, a snapshot would block writers.
        if session.is_wal_mode().await? {
            session.begin_snapshot().await?;
        }
        let mut tables = inspection::read_tables(&mut session).await?;
        let bytes = file_bytes(&mut session).await?;
        // Skip excluded tables, which may be unreadable because of an application-defined
        // collation.
        let chosen = spec.choose(facts.engine, &tables);
        for table in tables
            .iter_mut()
            .filter(|table| chosen.contains(&table.name))
        {
            let (rows, bytes) = key_sampling::estimate_size(&mut session, table, bytes).await?;
            table.rows_estimate = rows;
            table.bytes_estimate = bytes;
        }
        let mut notes = adapt_source_tables::adapt_tables(&mut session, &mut tables, spec).await?;
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        let (chosen, _) = spec.select(&names);
        let (objects, object_notes) = schema_objects::read_objects(&mut session, &chosen).await?;
        notes.extend(object_notes.texts);
        if session.is_utf16().await? {
            notes.push(
                "the source text encoding is UTF-16; a new target database uses UTF-8".to_owned(),
            );
        }
        session.close().await;
        let inspection = Inspection {
            facts,
            tables,
            mark: Some(marker),
            objects,
            notes,
        };
        Ok((inspection, object_notes.items))
    }

    async fn inspect_target(&self) -> Result<Inspection> {
        if !self.exists().await? {
            self.check_directory().await?;
            let mut session =
                SqliteSession::open(Path::new(":memory:"), Role::Target, OpenMode::Create, 2)
                    .await?;
            let facts = read_endpoint_facts(&mut session).await?;
            session.close().await;
            return Ok(Inspection {
                facts,
                tables: Vec::new(),
                mark: None,
                objects: Vec::new(),
                notes: Vec::new(),
            });
        }
        self.require_writable(&self.path).await?;
        let mut session = self.open(Role::Target, OpenMode::Write).await?;
        let facts = read_endpoint_facts(&mut session).await?;
        // Test write access by acquiring and releasing the write lock. A lock held by another
        // process is not an error.
        match session.begin_write(0).await {
            Ok(()) => session.rollback().await?,
            Err(error) if error.class == common::base::error_code::ErrorClass::Transient => {}
            Err(error) => return Err(error),
        }
        let tables = inspection::read_tables(&mut session).await?;
        session.close().await;
        Ok(Inspection {
            facts,
            tables,
            mark: None,
            objects: Vec::new(),
            notes: Vec::new(),
        })
    }

    /// Fails if `path` has no write permission. SQLite would silently open such a file read-only.
    /// The check also applies to root, to respect the owner's intent.
    async fn require_writable(&self, path: &Path) -> Result<()> {
        match tokio::fs::metadata(path).await {
            Ok(found) if found.permissions().readonly() => {
                let what = format!("{} is read-only", path.display());
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
            Ok(_) => Ok(()),
            Err(error) => {
                let what = format!("cannot access {}: {error}", path.display());
                Err(Error::permanent(Code::NoSuchDatabase, what))
            }
        }
    }

    /// Checks that files can be created in the database's directory.
    async fn check_directory(&self) -> Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        self.require_writable(directory).await?;
        let mut probe = self.path.clone().into_os_string();
        probe.push(".sterna-check");
        let created = tokio::fs::File::create_new(&probe).await;
        match created {
            Ok(_) => {
                // A failure only leaves an empty file with a recognizable name.
                let _ = tokio::fs::remove_file(&probe).await;
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => {
                let what = format!(
                    "cannot create a file in directory {}: {error}",
                    directory.display()
                );
                Err(Error::permanent(Code::TargetReadOnly, what))
            }
        }
    }
}

async fn read_endpoint_facts(session: &mut SqliteSession) -> Result<EndpointFacts> {
    let row = session
        .query_row("SELECT sqlite_version()", args([]))
        .await?;
    let version = row.map(|row| cell(&row, 0)).transpose()?;
    Ok(EndpointFacts {
        archive: None,
        folds_names: true,
        engine: Engine::Sqlite,
        version: version.unwrap_or_default(),
        durable_prepare: false,
        writers_max: 1,
        has_unknown_encoding: false,
        schema: None,
    })
}

async fn file_bytes(session: &mut SqliteSession) -> Result<u64> {
    let pages = session.query_i64("PRAGMA page_count", args([])).await?;
    let size = session.query_i64("PRAGMA page_size", args([])).await?;
    Ok(pages.unwrap_or(0).unsigned_abs() * size.unwrap_or(0).unsigned_abs())
}

pub const KIND: ConnectorDescriptor = ConnectorDescriptor {
    open: |endpoint, _| Ok(Box::new(SqliteConnector::new(endpoint)?)),
    to_staging: change_applier::use_staging_tables,
    archive_support: ArchiveSupport {
        value_format: value_format::column_value_format,
        dynamic_typing: Some(DynamicTyping {
            infer_types: backup_row_conversion::infer_backup_types,
            cell_decoder: read::row_decoder::cell_decoder,
            batch_converter: backup_row_conversion::canonical_converter,
        }),
        parse_position: cdc::parse_log_order,
        point_in_time_caveat: |_| None,
    },
};
