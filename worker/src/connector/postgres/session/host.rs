//! Where a PostgreSQL database is, and how a session there is come by.

use std::time::Duration;

use common::code::Code;
use common::id::JobUid;
use common::job::Endpoint;
use common::limits;
use secrecy::{ExposeSecret, SecretString};
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use super::super::error::{Failed, TOO_MANY_CONNECTIONS, classify};
use super::super::quote::ident;
use super::super::tls::Tls;
use super::resting::{self, Ticket};
use super::{Duty, Session, pooler};
use crate::connector::percent::decode;
use crate::connector::tls::ClientCertificate;
use crate::connector::{Error, Role, own};

const TRY_AGAIN: Duration = Duration::from_millis(50);

/// Where to connect. Holds the password, so it has no Debug.
#[derive(Clone)]
pub struct Host {
    options: PgConnectOptions,
    pub link: Link,
    pub database: String,
    /// The default schema: `?schema=` of the URL, else `public`.
    pub schema: String,
    /// `user@host:port/database`, for messages.
    pub name: String,
    /// See [`resting::whose`].
    pub whose: u128,
}

/// What a connection by another driver needs. Holds the password, so it has no Debug.
#[derive(Clone)]
pub struct Link {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: SecretString,
    pub tls: Tls,
}

impl Host {
    /// Reads `postgres://user@host:port/database?schema=…&sslmode=…&sslrootcert=…&host=/socket/dir`.
    pub fn new(endpoint: &Endpoint, password: Option<&SecretString>) -> Result<Host, Error> {
        let usage = |what: &str| {
            let what = format!("the URL of the PostgreSQL endpoint: {what}");
            Error::permanent(Code::Usage, what)
        };
        let url = Url::parse(&endpoint.url).map_err(|error| usage(&error.to_string()))?;
        let text = |part: &str| decode(part).ok_or_else(|| usage("a part of it is not UTF-8"));
        let user = match url.username() {
            "" => return Err(usage("the user is missing")),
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
            return Err(usage("the database is missing"));
        }
        // The driver would fill what is left out from PGPASSWORD and the like: everything that
        // matters is said.
        let options = PgConnectOptions::new_without_pgpass()
            .port(port)
            .username(&user)
            .password(password.map_or("", |password| password.expose_secret()))
            .database(&database)
            .application_name("sterna")
            .statement_cache_capacity(0)
            // A pooler may know no setting at the start; they are made by statements.
            .extra_float_digits(None)
            .disable_statement_logging();
        let mut schema = "public".to_owned();
        let (mut tls, mut certificate, mut secret) = (Tls::default(), None, None);
        for (key, value) in url.query_pairs() {
            match (key.as_ref(), value.as_ref()) {
                ("schema", "") => return Err(usage("the schema is empty")),
                ("schema", name) => schema = name.to_owned(),
                ("host", directory) if directory.starts_with('/') => host = directory.to_owned(),
                ("sslrootcert", path) => tls.roots = Some(path.into()),
                ("sslcert", path) => certificate = Some(path.into()),
                ("sslkey", path) => secret = Some(path.into()),
                ("sslmode", mode) => tls.set(mode).map_err(usage)?,
                (other, _) => return Err(usage(&format!("{other:?} is no option of it"))),
            }
        }
        tls.own = ClientCertificate::of(certificate, secret).map_err(|why| usage(&why))?;
        let name = format!("{user}@{host}:{port}/{database}");
        Ok(Host {
            options: tls.applied(options.host(&host)),
            link: Link {
                host,
                port,
                user,
                password: password.cloned().unwrap_or_else(|| "".into()),
                tls,
            },
            database,
            schema,
            name,
            whose: resting::whose(endpoint, password),
        })
    }

    /// The schema a table is in; None = the default one.
    pub fn schema_of<'a>(&'a self, schema: Option<&'a str>) -> &'a str {
        schema.unwrap_or(&self.schema)
    }

    /// A session on which nothing was set.
    pub async fn connect(&self) -> sqlx::Result<PgConnection> {
        // The server begins each session with a transaction.
        own::count(&self.name);
        self.options.connect().await
    }

    /// A pinned session: one that [rests](resting), or a new one.
    pub async fn open(&self, role: Role, purpose: Duty) -> Result<Session, Failed> {
        match self.wake(role, purpose, None).await {
            Some(session) => Ok(session),
            None => self.begin(role, purpose, false).await,
        }
    }

    /// The same at a target, for work whose session the job's fence will name.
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
            // What has ended one has likely ended all.
            resting::close(self.whose);
        }
        session
    }

    /// A session that has what the role and the database are given as of now, with none resting beside it.
    pub async fn open_new(&self, role: Role, purpose: Duty) -> Result<Session, Failed> {
        self.begin(role, purpose, resting::close(self.whose)).await
    }

    /// Connects and pins the session. `made_room`: the server may still count some that were closed just now.
    async fn begin(
        &self,
        role: Role,
        purpose: Duty,
        mut made_room: bool,
    ) -> Result<Session, Failed> {
        let deadline = Duration::from_millis(limits::CONNECT_DEADLINE_MS);
        let started = Instant::now();
        let mut conn = loop {
            let failed = match timeout(deadline, self.connect()).await {
                Err(_) => return Err(Failed::late(&self.name, "the connection attempt")),
                Ok(Err(error)) => classify(&error, &self.name, role),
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
        pooler::check(&self.name, &mut conn, self.connect()).await?;
        let ticket = pooler::is_known(&self.name).then(|| Ticket::new(self.whose));
        Session::pinned(self, conn, ticket, role, purpose).await
    }
}

#[cfg(test)]
#[path = "host_tests.rs"]
mod tests;
