//! Parses a PostgreSQL endpoint URL and opens sessions to it, reusing pooled connections where
//! possible.

use std::time::Duration;

use common::code::Code;
use common::id::JobUid;
use common::job::Endpoint;
use common::limits;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use super::super::connect::{Connection, Link};
use super::super::error::{Failed, TOO_MANY_CONNECTIONS};
use super::super::quote::ident;
use super::super::tls::TlsOptions;
use super::resting::{self, Ticket};
use super::{Duty, Session, pooler};
use crate::connector::percent::decode;
use crate::connector::{Error, Role, own};
use crate::secret::Password;

const TRY_AGAIN: Duration = Duration::from_millis(50);

/// A PostgreSQL database and the settings for connecting to it. It does not implement `Debug`,
/// because it holds the password.
#[derive(Clone)]
pub struct Host {
    pub link: Link,
    pub database: String,
    /// The default schema: the URL's `?schema=` parameter, or `public`.
    pub schema: String,
    /// The endpoint as `user@host:port/database`, for messages.
    pub name: String,
    /// The connection pool key, a hash of the URL and password.
    pub whose: u128,
    /// The server instance that every connection must reach, or `None` outside a job.
    pub instance: Option<crate::connector::InstancePin>,
}

impl Host {
    /// Parses
    /// `postgres://user@host:port/database?schema=…&sslmode=…&sslrootcert=…&host=/socket/dir`.
    pub fn new(endpoint: &Endpoint, password: Password) -> Result<Host, Error> {
        let usage = |what: &str| {
            let what = format!("invalid PostgreSQL URL: {what}");
            Error::permanent(Code::Usage, what)
        };
        let url = Url::parse(&endpoint.url).map_err(|error| usage(&error.to_string()))?;
        let text = |part: &str| decode(part).ok_or_else(|| usage("a percent-encoded component is not valid UTF-8"));
        let user = match url.username() {
            "" => return Err(usage("the user name is missing (expected postgres://USER@HOST/DATABASE)")),
            user => text(user)?,
        };
        let mut host = match url.host() {
            None => "localhost".to_owned(),
            Some(url::Host::Ipv6(address)) => address.to_string(),
            Some(host) => text(&host.to_string())?,
        };
        let port = url.port().unwrap_or(5432);
        let database = text(url.path().trim_start_matches('/'))?;
        if database.is_empty() {
            return Err(usage("the database name is missing (expected postgres://USER@HOST/DATABASE)"));
        }
        let mut schema = "public".to_owned();
        let (mut tls, mut address) = (TlsOptions::default(), None);
        for (key, value) in url.query_pairs() {
            match (key.as_ref(), value.as_ref()) {
                ("schema", "") => return Err(usage("the schema parameter is empty")),
                ("schema", name) => schema = name.to_owned(),
                ("host", directory) if directory.starts_with('/') => host = directory.to_owned(),
                ("hostaddr", text) => {
                    address = Some(
                        text.parse()
                            .map_err(|_| usage("hostaddr is not an IP address"))?,
                    )
                }
                ("sslrootcert", path) => tls.root_certificate = Some(path.into()),
                ("sslcert", path) => tls.certificate = Some(path.into()),
                ("sslkey", path) => tls.key = Some(path.into()),
                ("sslmode", mode) => tls.mode = Some(mode.to_owned()),
                ("channel_binding", policy) => tls.channel_binding = Some(policy.to_owned()),
                (other, _) => return Err(usage(&format!("unsupported parameter {other:?}"))),
            }
        }
        let whose = resting::whose(endpoint, password.current()?.as_ref());
        let link = Link {
            host,
            address,
            port,
            user,
            database: database.clone(),
            password,
            tls: tls.resolve().map_err(|why| usage(&why))?,
            options: std::env::var("PGOPTIONS").unwrap_or_default(),
        };
        let name = format!("{}@{}:{port}/{database}", link.user, link.destination());
        Ok(Host {
            link,
            database,
            schema,
            name,
            whose,
            instance: None,
        })
    }

    /// Returns `schema`, or the endpoint's default schema for `None`.
    pub fn schema_of<'a>(&'a self, schema: Option<&'a str>) -> &'a str {
        schema.unwrap_or(&self.schema)
    }

    /// Opens a driver connection without applying any session settings.
    async fn connect(&self, role: Role) -> Result<Connection, Failed> {
        // The server counts session startup as a transaction.
        own::count(&self.name);
        let connected = Box::pin(self.link.connect_driver()).await;
        connected.map_err(|error| error.classify(&self.name, role))
    }

    /// Returns a session configured for `purpose`, from the pool or newly connected.
    pub async fn open(&self, role: Role, purpose: Duty) -> Result<Session, Failed> {
        match self.wake(role, purpose, None).await {
            Some(session) => Ok(session),
            None => self.begin(role, purpose, false).await,
        }
    }

    /// Returns a target session that will be recorded in the job's fence. Only the same job can
    /// reuse it, and only for the same purpose.
    pub async fn open_for(&self, job: &JobUid, purpose: Duty) -> Result<Session, Failed> {
        let job = (job.clone(), purpose);
        let mut session = match self.wake(Role::Target, purpose, Some(&job)).await {
            Some(session) => session,
            None => self.begin(Role::Target, purpose, false).await?,
        };
        if let Some(ticket) = &mut session.ticket {
            ticket.job = Some(job);
        }
        Ok(session)
    }

    async fn wake(
        &self,
        role: Role,
        purpose: Duty,
        job: Option<&(JobUid, Duty)>,
    ) -> Option<Session> {
        let (conn, ticket) = resting::SESSIONS.take(self.whose, job)?;
        let pinned = Session::pinned(self, conn, Some(ticket), role, purpose);
        let session = timeout(resting::ANSWER_WAIT, pinned).await;
        let session = session.ok().and_then(Result::ok);
        if session.is_none() {
            // If one pooled connection is dead, the others probably are too.
            resting::close(self.whose);
        }
        session
    }

    /// Closes the pooled connections and opens a new session, so that the current role and database
    /// settings apply.
    pub async fn open_new(&self, role: Role, purpose: Duty) -> Result<Session, Failed> {
        self.begin(role, purpose, resting::close(self.whose)).await
    }

    /// Connects and configures a session. `made_room` means that pooled connections were just
    /// closed; the server may still count them, so a connection limit error is retried briefly.
    async fn begin(
        &self,
        role: Role,
        purpose: Duty,
        mut made_room: bool,
    ) -> Result<Session, Failed> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let started = Instant::now();
        let mut conn = loop {
            let failed = match timeout(deadline, self.connect(role)).await {
                Err(_) => return Err(Failed::late(&self.name, "the connection attempt")),
                Ok(Err(failed)) => failed,
                Ok(Ok(conn)) => break conn,
            };
            made_room |= resting::close(self.whose);
            let is_full = failed.sqlstate == TOO_MANY_CONNECTIONS;
            if !(is_full && made_room && started.elapsed() < resting::ANSWER_WAIT) {
                let error = failed.error.or_make(role, &ident(&self.database));
                return Err(Failed { error, ..failed });
            }
            sleep(TRY_AGAIN).await;
        };
        pooler::check(&self.name, &mut conn, self.connect(role)).await?;
        let ticket = pooler::is_known(&self.name).then(|| Ticket::new(self.whose));
        Session::pinned(self, conn, ticket, role, purpose).await
    }
}

#[cfg(test)]
#[path = "host_tests.rs"]
mod tests;
