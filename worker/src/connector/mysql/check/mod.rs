//! Preflight checks of a MySQL or MariaDB source or target.
//!
//! Each check is a function that returns one named [`Check`]. A check that cannot run is reported
//! as failed. Checks leave nothing behind: privileges are tested with statements that always fail
//! for another reason.

mod ask;
pub mod identity;
mod log;
pub mod objects;
pub mod rows;
mod server;
mod source;
mod target;
pub mod triggers;

use common::check::{Check, End};

pub use self::ask::PROBE;
use self::ask::{Asker, open};
use super::service;
use super::session::Host;
use crate::connector::answers::unasked;
use crate::connector::{CheckRequest, Role};

/// Runs all preflight checks for the server's role as source or target.
pub async fn run(host: &Host, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => End::Source,
        Role::Target => End::Target,
    };
    let session = match open(host, request.role).await {
        Ok(session) => session,
        // The caller reports the same connection failure in the `reachable` check.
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
        }
        Role::Target => checks.extend(target::run(&mut ask).await),
    }
    if service::is_one(&mut ask.session).await {
        for check in &mut checks {
            service::reword(&mut check.fixes);
        }
    }
    checks
}
