//! Preflight checks of a PostgreSQL source or target.
//!
//! Each check is a function that returns one named [`Check`]. If its query fails, that check is
//! reported as failed. Checks leave nothing behind: privileges are tested in transactions that are
//! rolled back.

mod ask;
pub mod identity;
mod left;
mod log;
mod objects;
pub mod rows;
mod schemas;
mod server;
mod source;
mod target;
mod triggers;

use common::check::{Check, End};

use self::ask::{Asker, open};
use super::service;
use super::session::Host;
use crate::connector::answers::unasked;
use crate::connector::{CheckRequest, Role};

/// Runs all preflight checks for the server's role in the job. Implements `Connector::check`.
pub async fn run(host: &Host, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => End::Source,
        Role::Target => End::Target,
    };
    let session = match open(host, request.role).await {
        Ok(session) => session,
        // The caller has already reported the connection failure in the `reachable` check.
        Err(error) => return vec![unasked("version", end, error)],
    };
    let mut ask = Asker {
        host,
        request,
        end,
        session,
    };
    let mut checks = server::run(&mut ask).await;
    match request.role {
        Role::Source => {
            checks.extend(source::run(&mut ask).await);
            checks.extend(log::run(&mut ask).await);
            let answer = left::run(&mut ask).await;
            checks.push(ask.settled("left-behind", answer).await);
        }
        Role::Target => checks.extend(target::run(&mut ask).await),
    }
    if let Some(role) = service::role(&mut ask.session).await {
        for check in &mut checks {
            service::reword(&mut check.fixes, &role);
        }
    }
    checks
}
