//! Reads the user's rows of configuration tables through a cursor, all from one snapshot.

use async_trait::async_trait;
use common::base::error_code::Code;
use connector_base::api::extension_data::{ExtensionReader, ExtensionTable, RowPage};
use connector_base::{Error, Result, Role};

use super::schedulers;
use crate::catalog::extension_tables::{self, ConfigTable};
use crate::connection::quote::ident;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

const PAGE_ROWS: u32 = 2_000;

pub(super) struct Reader {
    session: PgSession,
    found: Vec<ConfigTable>,
    tables: Vec<ExtensionTable>,
}

impl Reader {
    pub(super) async fn begin(host: &PgEndpoint, role: Role) -> Result<Reader> {
        let mut session = host.open(role, PgPurpose::Read).await?;
        if !extension_tables::may_exist(&mut session).await? {
            return Ok(Reader {
                session,
                found: Vec::new(),
                tables: Vec::new(),
            });
        }
        drop(session);
        let mut session = host.open_new(role, PgPurpose::Read).await?;
        session.run("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        let found = extension_tables::read(&mut session).await?;
        let mut tables = Vec::new();
        for config in &found {
            let mut table = ExtensionTable::default();
            table.name.clone_from(&config.name);
            table.extension.clone_from(&config.extension);
            table.columns.clone_from(&config.columns);
            table.contents = schedulers::contents(config);
            table.is_database_wide = config.extension == schedulers::CRON;
            if config.is_readable {
                let any = format!("SELECT 1::text FROM {} LIMIT 1", user_rows(config));
                table.has_rows = Some(session.scalar(&any).await?.is_some());
                table.has_foreign_jobs = schedulers::has_foreign_jobs(&mut session, config).await?;
            }
            tables.push(table);
        }
        Ok(Reader {
            session,
            found,
            tables,
        })
    }
}

/// Returns the FROM item `t` with the user's rows. An unused sequence has none.
fn user_rows(table: &ConfigTable) -> String {
    let condition = if table.is_sequence {
        "WHERE is_called OR last_value <> 1"
    } else {
        table.condition.as_str()
    };
    format!("(SELECT * FROM ONLY {} {condition}\n) t", table.relation)
}

/// Returns this database's counterpart of `table`, which must have all of its columns.
pub(super) fn counterpart<'a>(
    found: &'a [ConfigTable],
    table: &ExtensionTable,
) -> Result<&'a ConfigTable> {
    let fits = |other: &&ConfigTable| {
        other.name == table.name
            && table
                .columns
                .iter()
                .all(|name| other.columns.contains(name))
    };
    found.iter().find(fits).ok_or_else(|| {
        let what = format!(
            "table {} or one of its columns is missing: install the same version of the extension on both sides",
            table.name
        );
        Error::permanent(Code::TargetDiffers, what)
    })
}

#[async_trait]
impl ExtensionReader for Reader {
    fn tables(&self) -> Vec<ExtensionTable> {
        self.tables.clone()
    }

    async fn open(&mut self, table: &ExtensionTable, newest: Option<u32>) -> Result<()> {
        let config = counterpart(&self.found, table)?;
        let text =
            |column: &String| format!("({})::text", schedulers::portable_value(config, column));
        let limit = newest
            .zip(config.key.first())
            .map(|(rows, key)| format!("ORDER BY t.{} DESC LIMIT {rows}", ident(key)));
        let sql = format!(
            "CLOSE ALL; DECLARE extension_rows NO SCROLL CURSOR FOR SELECT {} FROM {} {}",
            Vec::from_iter(table.columns.iter().map(text)).join(", "),
            user_rows(config),
            limit.unwrap_or_default()
        );
        self.session.run(&sql).await?;
        Ok(())
    }

    async fn next_page(&mut self) -> Result<RowPage> {
        let sql = format!("FETCH {PAGE_ROWS} FROM extension_rows");
        Ok(self.session.rows(&sql).await?)
    }
}
