//! Named checks of a server in either role, see [`crate::connector::Connector::check`]. Every check
//! is a function of its own that gives exactly one [`Check`]; what can't be asked is a failed check
//! of that name. Nothing stays: a right is tried in a transaction that is rolled back.
//!
//! | file | what |
//! |---|---|
//! | `ask` | what they ask with |
//! | `identity` | what the data is, by whatever name it is reached |
//! | `server` | both ends: version, encoding, sessions, prepared transactions |
//! | `source` | reading: rights, row security, indexes |
//! | `rows` | rows that break a constraint |
//! | `log` | following: WAL, slots, replica identity |
//! | `left` | slots and publications that nobody uses |
//! | `target` | writing: rights, two-phase commit, other writers, durability |
//! | `triggers` | what would act on what is written |
//! | `objects` | what extensions, collations and policies need; objects that are in the way |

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

/// See [`crate::connector::Connector::check`].
pub async fn run(host: &Host, request: &CheckRequest) -> Vec<Check> {
    let end = match request.role {
        Role::Source => End::Source,
        Role::Target => End::Target,
    };
    let session = match open(host, request.role).await {
        Ok(session) => session,
        // Whoever asked has found the same out under the name `reachable`.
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
