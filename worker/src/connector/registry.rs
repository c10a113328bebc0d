//! Selects the connector for an endpoint. This is the only module of the worker that lists the
//! database engines.

use common::code::Code;
use common::job::{Endpoint, Reload};
use common::plan::Plan;
use common::schema::Engine;

use super::{Connector, Error, Kind, Result, archive, mysql, postgres, sqlite};
use crate::secret::Secrets;

fn entry_points(engine: Engine) -> &'static Kind {
    match engine {
        Engine::Sqlite => &sqlite::KIND,
        Engine::Mysql => &mysql::KIND,
        Engine::Postgres => &postgres::KIND,
    }
}

/// Creates the connector for the database or archive that `endpoint` names.
pub fn open(endpoint: &Endpoint, secrets: &Secrets) -> Result<Box<dyn Connector>> {
    if endpoint.is_archive() {
        return Ok(Box::new(archive::Archive::new(endpoint, secrets)?));
    }
    let Some(engine) = endpoint.engine() else {
        let schemes = Engine::ALL.iter().flat_map(|engine| engine.facts().schemes);
        let schemes: Vec<String> = schemes.map(|scheme| format!("{scheme}:")).collect();
        let what = format!("the URL's scheme is not one of {}", schemes.join(", "));
        return Err(Error::permanent(Code::Usage, what));
    };
    (entry_points(engine).open)(endpoint, secrets)
}

/// Returns a copy of `plan` that loads staging tables, which later replace the reloaded tables in
/// a table swap.
pub fn beside(plan: &Plan, reload: &Reload) -> Plan {
    let mut plan = plan.clone();
    (entry_points(plan.target.engine).beside)(&mut plan.tables, reload);
    plan
}
