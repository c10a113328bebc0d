//! What the client of any store is made of: the options of a URL, deadlines, retries. Knows no store by name.

use std::collections::BTreeMap;
use std::time::Duration;

use common::code::Code;
use common::job::SecretRef;
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use secrecy::SecretString;
use url::Url;

use crate::connector::{Error, Result};

/// One request: the object of a partition over a slow line.
const REQUEST_DEADLINE: Duration = Duration::from_secs(300);

/// Then the unit's own retries go on, which give it to another worker too.
const RETRIES_MAX: usize = 8;

const RETRY_DEADLINE: Duration = Duration::from_secs(60);

/// Variables of the process.
pub type Variables = BTreeMap<String, String>;

/// What a URL says behind its `?`.
#[derive(Debug, Default)]
pub struct Options {
    /// Of a server that isn't the well-known one.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Of `~/.aws`.
    pub profile: Option<String>,
    /// The bucket stands in the path, not in the host's name.
    pub path_style: Option<bool>,
    /// Where the key is that encrypts.
    pub age: Option<SecretRef>,
}

impl Options {
    const NAMES: &str = "endpoint, region, profile, path-style, age";

    pub fn of(url: &Url) -> Result<Options> {
        let mut options = Options::default();
        for (name, value) in url.query_pairs() {
            let value = value.into_owned();
            match name.as_ref() {
                "endpoint" => options.endpoint = Some(value),
                "region" => options.region = Some(value),
                "profile" => options.profile = Some(value),
                "path-style" => {
                    let said = value
                        .parse()
                        .map_err(|_| usage("has an invalid path-style value: use true or false"));
                    options.path_style = Some(said?);
                }
                "age" => options.age = Some(reference(value)),
                other => {
                    let names = Options::NAMES;
                    return Err(usage(format!("has an unknown option {other}; valid options: {names}")));
                }
            }
        }
        Ok(options)
    }
}

/// `env:NAME`, or a file.
fn reference(text: String) -> SecretRef {
    match text.strip_prefix("env:") {
        Some(name) => SecretRef::Env(name.to_owned()),
        None => SecretRef::File(text),
    }
}

pub fn usage(what: impl Into<String>) -> Error {
    Error::permanent(Code::Usage, format!("the archive URL {}", what.into()))
}

/// What a store's client is made of.
pub struct Asked<'a> {
    pub bucket: &'a str,
    pub user: Option<&'a str>,
    pub secret: Option<&'a SecretString>,
    pub options: &'a Options,
}

/// The store's settings don't make a client.
pub fn unusable(asked: &Asked<'_>, error: &object_store::Error) -> Error {
    let mut what = format!("cannot create a client for bucket {}: {error}", asked.bucket);
    // The reason is the innermost one: a machine without certificates, for example.
    let mut inner = std::error::Error::source(error);
    while let Some(error) = inner {
        let why = error.to_string();
        if !what.contains(&why) {
            what = format!("{what}: {why}");
        }
        inner = error.source();
    }
    Error::permanent(Code::AccessDenied, what)
}

/// Plain HTTP only where the user has written it.
pub fn client(endpoint: Option<&str>) -> ClientOptions {
    let plain = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    ClientOptions::new()
        .with_allow_http(plain)
        .with_timeout(REQUEST_DEADLINE)
}

pub fn retries() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(10),
            ..BackoffConfig::default()
        },
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_DEADLINE,
    }
}
