//! Named checks of a server in either role, see [`crate::connector::Connector::check`]. Every check
//! is a function of its own that gives exactly one [`Check`]; what can't be asked is a failed check
//! of that name. Nothing stays: a right is tried by a statement that fails of another cause.
//!
//! | file | what |
//! |---|---|
//! | `ask` | what they ask with |
//! | `identity` | what the data is, by whatever name it is reached |
//! | `server` | both ends: version, character set, sessions, prepared and long transactions |
//! | `source` | reading: rights, keys, storage engines |
//! | `rows` | rows that break a constraint |
//! | `log` | following: the binary log, its format, rights, what of the tables isn't in it |
//! | `target` | writing: rights, XA, LOAD DATA, other writers, durability |
//! | `triggers` | what would act on written rows |
//! | `objects` | views, triggers and routines that are to be made |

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
