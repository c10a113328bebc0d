//! Chooses among the hosts of a URL such as `postgres://user@a:5432,b:5432/shop`.
//!
//! The choice is shared by the whole process. A connection that cannot examine the hosts, such as one
//! for PostgreSQL replication, follows it. A URL with a single host is never examined.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::limits;
use common::engine::server_url::{SESSION_ATTRS_OPTION, ServerUrl, split_hosts};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::connection_limit;
use super::secrets::Password;
use crate::api::error::{Error, Result};

const HOSTS_MAX: usize = 16;
/// Time after which the next host is tried while an earlier one has not responded.
const NEXT_HOST_DELAY: Duration = Duration::from_secs(3);
/// Time limit for connecting to one host and setting up the session.
const ATTEMPT_DEADLINE: Duration = Duration::from_millis(2 * limits::CONNECT_DEADLINE_MS);

/// The position of the chosen host, by URL.
fn choices() -> MutexGuard<'static, BTreeMap<String, usize>> {
    static CHOICES: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());
    CHOICES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns `url` with only the host to which this process connects, or `None` if no host of the list
/// has qualified yet.
pub fn chosen_url(url: &str) -> Option<String> {
    let urls = split_hosts(url);
    let at = match urls.len() {
        1 => 0,
        _ => *choices().get(url)?,
    };
    urls.into_iter().nth(at)
}

/// The state of a server that decides whether it qualifies.
#[derive(Clone, Copy, Debug)]
pub struct HostState {
    pub is_standby: bool,
    /// A write block of Sterna's own cutover does not count, because the job must still reach that
    /// server to read its last changes and to remove the block.
    pub is_read_only: bool,
}

/// The kind of server that a connection needs, as in libpq's `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostRequirement {
    Any,
    ReadWrite,
    ReadOnly,
    Primary,
    Standby,
}

impl HostRequirement {
    /// Returns the requirements that `text` stands for, in order of preference.
    fn parse(text: &str) -> Option<&'static [HostRequirement]> {
        Some(match text {
            "any" => &[HostRequirement::Any],
            "read-write" => &[HostRequirement::ReadWrite],
            "read-only" => &[HostRequirement::ReadOnly],
            "primary" => &[HostRequirement::Primary],
            "standby" => &[HostRequirement::Standby],
            "prefer-standby" => &[HostRequirement::Standby, HostRequirement::Any],
            _ => return None,
        })
    }

    /// Fails with the reason if the server `name` does not qualify.
    pub fn check(self, name: &str, state: HostState) -> Result<()> {
        let reason = match self {
            Self::Primary if state.is_standby => "is a standby",
            Self::ReadWrite if state.is_read_only => "is read-only",
            Self::ReadOnly if !state.is_read_only => "accepts writes",
            Self::Standby if !state.is_standby => "is not a standby",
            _ => return Ok(()),
        };
        let what = format!("{name}: the server {reason}");
        Err(Error::transient(Code::Unreachable, what))
    }
}

/// The connection settings of each host of a URL. Dereferences to those of the chosen host, or of
/// the first host while there is no choice.
#[derive(Clone)]
pub struct HostList<T> {
    url: Arc<str>,
    hosts: Arc<[T]>,
    requirements: &'static [HostRequirement],
}

impl<T> Deref for HostList<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.chosen().unwrap_or(&self.hosts[0])
    }
}

impl<T> HostList<T> {
    /// Calls `parse_host` with the single-host URL and the password of each host in `url`.
    pub fn parse(
        url: &str,
        password: &Password,
        mut parse_host: impl FnMut(&str, Password) -> Result<T>,
    ) -> Result<HostList<T>> {
        let mut requirements: &[HostRequirement] = &[];
        let hosts = match ServerUrl::parse(url).filter(|parts| parts.hosts.contains(',')) {
            None => vec![parse_host(url, password.clone())?],
            Some(parts) => {
                requirements = validate_list(&parts).map_err(|why| {
                    Error::permanent(Code::Usage, format!("invalid list of hosts: {why}"))
                })?;
                let parse = |url: &String| parse_host(url, password.for_host(url));
                split_hosts(url).iter().map(parse).collect::<Result<_>>()?
            }
        };
        Ok(HostList {
            url: url.into(),
            hosts: hosts.into(),
            requirements,
        })
    }

    /// Returns the hosts in the order of the URL. There is at least one.
    pub fn all(&self) -> &[T] {
        &self.hosts
    }

    /// Returns each host but the chosen one, as a list of its own.
    pub fn others(&self) -> Vec<HostList<T>>
    where
        T: Clone,
    {
        let chosen = choices().get(&*self.url).copied();
        let hosts = self.hosts.iter().enumerate();
        let others = hosts.filter(|(at, _)| Some(*at) != chosen);
        Vec::from_iter(others.map(|(_, host)| HostList {
            url: Arc::clone(&self.url),
            hosts: Arc::from(vec![host.clone()]),
            requirements: &[],
        }))
    }

    /// Returns the requirement that a server must keep meeting, or `None` for a single host.
    pub fn requirement(&self) -> Option<HostRequirement> {
        self.requirements.last().copied()
    }

    /// Returns the only host, or the one that was chosen last.
    pub fn chosen(&self) -> Option<&T> {
        match &*self.hosts {
            [only] => Some(only),
            hosts => hosts.get(*choices().get(&*self.url)?),
        }
    }

    /// Returns the session of the first host for which `open` succeeds, starting with the chosen
    /// one. `open` must check the requirement and then the instance pin, so that the pinned server
    /// is preferred to other servers that qualify.
    pub async fn choose<'a, S, F>(&'a self, open: impl Fn(&'a T, HostRequirement) -> F) -> Result<S>
    where
        F: Future<Output = Result<S>>,
    {
        let first = choices().get(&*self.url).copied().unwrap_or(0);
        let mut errors = BTreeMap::new();
        for &requirement in self.requirements {
            let others = (0..self.hosts.len()).filter(|at| *at != first);
            let mut untried = std::iter::once(first).chain(others);
            let mut attempts = FuturesUnordered::new();
            loop {
                if let Some(at) = untried.next() {
                    let attempt = Box::pin(open(&self.hosts[at], requirement));
                    attempts.push(async move { (at, timeout(ATTEMPT_DEADLINE, attempt).await) });
                }
                match timeout(NEXT_HOST_DELAY, attempts.next()).await {
                    Ok(Some((at, Ok(Ok(session))))) => {
                        choices().insert(self.url.to_string(), at);
                        return Ok(session);
                    }
                    Ok(Some((at, failed))) => {
                        let error = failed.ok().and_then(Result::err);
                        errors.insert(at, error.unwrap_or_else(|| self.timeout_error(at)));
                    }
                    Ok(None) => break,
                    Err(_) => {}
                }
            }
        }
        Err(combine_errors(&self.url, errors.into_values().collect()))
    }

    fn timeout_error(&self, at: usize) -> Error {
        let host = ServerUrl::parse(&self.url).and_then(|parts| parts.hosts.split(',').nth(at));
        let what = format!("{}: timed out setting up a session", host.unwrap_or(""));
        Error::transient(Code::Unreachable, what)
    }
}

fn validate_list(url: &ServerUrl<'_>) -> std::result::Result<&'static [HostRequirement], String> {
    let lacks_name = |host: &str| host.is_empty() || host.starts_with(':');
    if url.hosts.split(',').any(lacks_name) || url.hosts.split(',').count() > HOSTS_MAX {
        return Err(format!(
            "it must have at most {HOSTS_MAX} entries, each with a host name"
        ));
    }
    if url.address_options().iter().any(Option::is_some) {
        return Err("it cannot be combined with the host, hostaddr or socket option".to_owned());
    }
    let text = url.option(SESSION_ATTRS_OPTION);
    HostRequirement::parse(text.as_deref().unwrap_or("read-write")).ok_or(format!(
        "{SESSION_ATTRS_OPTION} must be read-write, primary, read-only, standby, prefer-standby or any"
    ))
}

/// Returns the error for a list in which no host could be used. `errors` has one entry per host.
fn combine_errors(url: &str, mut errors: Vec<Error>) -> Error {
    // A failover and a connection limit have their own handling, which needs the original error.
    let is_decisive = |error: &Error| {
        matches!(error.failure.code, Code::SourceOther | Code::TargetOther)
            || connection_limit::is_refusal(url, &error.failure)
    };
    if let Some(at) = errors.iter().position(is_decisive) {
        return errors.swap_remove(at);
    }
    let reasons = Vec::from_iter(errors.iter().map(|error| error.failure.what.as_str()));
    let what = format!(
        "none of the listed hosts can be used: {}",
        reasons.join("; ")
    );
    // Waiting does not help if every host rejects the password or the certificate.
    if errors
        .iter()
        .all(|error| error.class == ErrorClass::Permanent)
    {
        let mut error = errors.swap_remove(0);
        error.failure.what = what;
        return error;
    }
    let mut error = Error::transient(Code::Unreachable, what);
    error.failure.fixes.push(format!(
        "unless a switchover is in progress, correct the list, or set {SESSION_ATTRS_OPTION} in the \
         URL to accept another kind of server"
    ));
    error
}
