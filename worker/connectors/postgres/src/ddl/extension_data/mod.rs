//! Reads and merges the rows of extension configuration tables, and pauses the jobs among them.

mod merge_sql;
mod reader;
pub(crate) mod schedulers;
mod writer;

use async_trait::async_trait;
use common::schema::SchemaObject;
use connector_base::api::extension_data::{ExtensionData, ExtensionReader, ExtensionWriter};
use connector_base::{Result, Role};

use crate::connection::session::{PgEndpoint, PgPurpose};

/// PL/pgSQL that disables triggers if the account may. The next constant enables them.
const WITHOUT_TRIGGERS: &str = "BEGIN SET LOCAL session_replication_role = replica; EXCEPTION WHEN \
    insufficient_privilege THEN NULL; END;";
const WITH_TRIGGERS: &str = "BEGIN SET LOCAL session_replication_role = origin; EXCEPTION WHEN \
    insufficient_privilege THEN NULL; END;";

#[async_trait]
impl ExtensionData for PgEndpoint {
    async fn reader(&self, role: Role) -> Result<Box<dyn ExtensionReader>> {
        Ok(Box::new(Box::pin(reader::Reader::begin(self, role)).await?))
    }

    async fn writer(&self, trial: Option<&[SchemaObject]>) -> Result<Box<dyn ExtensionWriter>> {
        Ok(Box::new(
            Box::pin(writer::Writer::begin(self, trial)).await?,
        ))
    }

    async fn pause_jobs(&self, tables: &[String], is_trial: bool) -> Result<()> {
        let mut session = self.open_new(Role::Source, PgPurpose::Ddl).await?;
        session.run("BEGIN").await?;
        schedulers::pause(&mut session, tables).await?;
        session
            .run(if is_trial { "ROLLBACK" } else { "COMMIT" })
            .await?;
        Ok(())
    }
}
