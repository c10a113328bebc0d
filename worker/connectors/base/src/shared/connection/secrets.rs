//! Resolves references to secrets (in-process values, environment variables, files and commands)
//! into a type that cannot be printed.

use std::collections::BTreeMap;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use common::base::error_code::{Code, ErrorClass};
use common::spec::job::{Endpoint, SecretRef};
use secrecy::SecretString;

use super::secret_command;
use crate::{Error, Result};

type SecretLookup = Arc<dyn Fn() -> SecretString + Send + Sync + RefUnwindSafe>;
type HostLookup = Arc<dyn Fn(&str) -> Option<SecretString> + Send + Sync + RefUnwindSafe>;
type EndpointGuard = Arc<dyn Fn(&Endpoint) -> Result<()> + Send + Sync + RefUnwindSafe>;

/// Resolves secret references, and holds the passwords that `sterna clone` passes to its embedded
/// worker.
#[derive(Clone, Default)]
pub struct Secrets {
    session: BTreeMap<String, SecretLookup>,
    by_host: BTreeMap<String, HostLookup>,
    guard: Option<EndpointGuard>,
}

impl Secrets {
    /// Restricts the endpoints that may be opened with these secrets to those that `guard` accepts.
    pub fn with_guard(
        self,
        guard: impl Fn(&Endpoint) -> Result<()> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Secrets {
        Secrets {
            guard: Some(Arc::new(guard)),
            ..self
        }
    }

    /// Fails if `endpoint` must not be opened.
    pub fn admit(&self, endpoint: &Endpoint) -> Result<()> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard(endpoint))
    }

    /// Stores a password in this process under `name`, which is "source" or "target".
    pub fn insert(&mut self, name: &str, password: SecretString) {
        self.insert_with(name, move || password.clone());
    }

    /// Like [`Secrets::insert`], for a password that may change: `lookup` is called for each new connection.
    pub fn insert_with(
        &mut self,
        name: &str,
        lookup: impl Fn() -> SecretString + Send + Sync + RefUnwindSafe + 'static,
    ) {
        self.session.insert(name.to_owned(), Arc::new(lookup));
    }

    /// Gives each host of a list its own password under `name`. `lookup` receives a URL with a
    /// single host, and is called for each new connection.
    pub fn insert_by_host(
        &mut self,
        name: &str,
        lookup: impl Fn(&str) -> Option<SecretString> + Send + Sync + RefUnwindSafe + 'static,
    ) {
        self.by_host.insert(name.to_owned(), Arc::new(lookup));
    }

    /// Returns a handle that reads the endpoint's password on demand. Fails if the password cannot
    /// be read now.
    pub fn password(&self, endpoint: &Endpoint) -> Result<Password> {
        self.resolve(endpoint)?;
        Ok(Password {
            secrets: self.clone(),
            reference: endpoint.password.clone(),
            host_url: None,
        })
    }

    /// Returns the endpoint's password, or `None` if it has none.
    pub fn resolve(&self, endpoint: &Endpoint) -> Result<Option<SecretString>> {
        let password = endpoint.password.as_ref();
        password.map(|password| self.find(password)).transpose()
    }

    /// Returns the value of the referenced secret.
    pub fn find(&self, secret: &SecretRef) -> Result<SecretString> {
        let missing = |what: String| Error::permanent(Code::AccessDenied, what);
        match secret {
            SecretRef::Session(name) => match self.session.get(name) {
                Some(lookup) => Ok(lookup()),
                None => Err(missing(format!(
                    "the {name} password is known only to the process that started the job: \
                     run the same `sterna clone` command again"
                ))),
            },
            SecretRef::Env(name) => match std::env::var(name) {
                Ok(password) => Ok(password.into()),
                Err(_) => Err(missing(format!(
                    "environment variable {name} is not set on the worker"
                ))),
            },
            SecretRef::Command { argv, ttl_ms } => secret_command::output(argv, *ttl_ms),
            SecretRef::File(path) => match std::fs::read_to_string(path) {
                Ok(text) => Ok(text.trim_end_matches(['\r', '\n']).into()),
                Err(error) => Err(missing(format!(
                    "the worker cannot read the secret file {path}: {error}"
                ))),
            },
        }
    }
}

/// An endpoint's password. It is read again for each connection, so that a job survives its rotation.
#[derive(Clone, Default)]
pub struct Password {
    secrets: Secrets,
    reference: Option<SecretRef>,
    /// The URL of one host of a list.
    host_url: Option<String>,
}

impl Password {
    /// Returns the password for one host of a list, which `url` names.
    pub(crate) fn for_host(&self, url: &str) -> Password {
        Password {
            host_url: Some(url.to_owned()),
            ..self.clone()
        }
    }

    /// Returns the current password, or `None` if the endpoint has none. Errors are transient,
    /// because a file may be missing briefly while it is replaced.
    pub fn current(&self) -> Result<Option<SecretString>> {
        if let (Some(SecretRef::Session(name)), Some(url)) = (&self.reference, &self.host_url)
            && let Some(lookup) = self.secrets.by_host.get(name)
        {
            return Ok(lookup(url));
        }
        let value = self
            .reference
            .as_ref()
            .map(|reference| self.secrets.find(reference));
        value.transpose().map_err(|error| Error {
            class: ErrorClass::Transient,
            ..error
        })
    }
}
