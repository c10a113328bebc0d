//! Provider-independent settings of an object store client: URL options, timeouts and retries.

use std::collections::BTreeMap;
use std::time::Duration;

use common::base::error_code::Code;
use common::spec::job::SecretRef;
use connector_base::{Error, Result};
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};
use secrecy::SecretString;
use url::Url;

/// Timeout of one request, long enough to transfer a data file over a slow link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum retries of one request. After that the work unit is retried, possibly on another worker.
const RETRIES_MAX: usize = 8;

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Environment variables by name.
pub type EnvVariables = BTreeMap<String, String>;

/// The query parameters of an archive URL.
#[derive(Debug, Default)]
pub struct ArchiveUrlOptions {
    /// A custom endpoint URL that replaces the provider's default.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Name of a profile in `~/.aws`.
    pub profile: Option<String>,
    /// Whether to put the bucket name in the request path instead of the host name.
    pub path_style: Option<bool>,
    /// Reference to the age encryption key.
    pub age: Option<SecretRef>,
}

impl ArchiveUrlOptions {
    const NAMES: &str = "endpoint, region, profile, path-style, age, definitions=nearest";

    pub fn from_url(url: &Url) -> Result<ArchiveUrlOptions> {
        let mut options = ArchiveUrlOptions::default();
        for (name, value) in url.query_pairs() {
            let value = value.into_owned();
            match name.as_ref() {
                "endpoint" => options.endpoint = Some(value),
                "region" => options.region = Some(value),
                "profile" => options.profile = Some(value),
                "path-style" => {
                    let parsed = value.parse().map_err(|_| {
                        invalid_url(format!(
                            "has an invalid path-style value {value:?}: use true or false"
                        ))
                    });
                    options.path_style = Some(parsed?);
                }
                "age" => options.age = Some(parse_secret_ref(value)),
                // The connector reads this option, which does not concern the store.
                "definitions" if value == "nearest" => {}
                other => {
                    let names = ArchiveUrlOptions::NAMES;
                    return Err(invalid_url(format!(
                        "has an unknown option {other}; valid options: {names}"
                    )));
                }
            }
        }
        Ok(options)
    }
}

/// Returns the reference to the encryption key that an archive URL names.
pub fn encryption_key(url: &str) -> Option<SecretRef> {
    ArchiveUrlOptions::from_url(&Url::parse(url).ok()?)
        .ok()?
        .age
}

/// Parses `env:NAME` as an environment variable, and anything else as a file path.
fn parse_secret_ref(text: String) -> SecretRef {
    match text.strip_prefix("env:") {
        Some(name) => SecretRef::Env(name.to_owned()),
        None => SecretRef::File(text),
    }
}

pub(crate) fn invalid_url(what: impl Into<String>) -> Error {
    Error::permanent(Code::Usage, format!("the archive URL {}", what.into()))
}

/// The bucket, credentials and options from which an object store client is built.
pub struct StoreClientConfig<'a> {
    pub bucket: &'a str,
    pub user: Option<&'a str>,
    pub secret: Option<&'a SecretString>,
    pub options: &'a ArchiveUrlOptions,
}

/// Builds the error for an object store client that could not be created.
pub(crate) fn client_build_error(
    config: &StoreClientConfig<'_>,
    error: &object_store::Error,
) -> Error {
    let mut what = format!(
        "cannot create a client for bucket {}: {error}",
        config.bucket
    );
    // The innermost error holds the cause, such as missing CA certificates.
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

/// Returns the HTTP client options. Plain HTTP is allowed only if `endpoint` starts with `http://`.
/// The certificates in the file `ca_bundle` are trusted in addition to the system's.
pub(crate) fn client_options(
    endpoint: Option<&str>,
    ca_bundle: Option<&str>,
) -> Result<ClientOptions> {
    let plain = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    let options = ClientOptions::new()
        .with_allow_http(plain)
        .with_timeout(REQUEST_TIMEOUT);
    let Some(path) = ca_bundle else {
        return Ok(options);
    };
    let unusable = |why: String| {
        Error::permanent(
            Code::Usage,
            format!("cannot use the CA bundle {path}: {why}"),
        )
    };
    let pem = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
    let roots = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(error.to_string()))?;
    if roots.is_empty() {
        return Err(unusable("it contains no PEM certificate".to_owned()));
    }
    Ok(roots
        .into_iter()
        .fold(options, ClientOptions::with_root_certificate))
}

/// Returns the client options that the environment variables with this prefix set, such as
/// `AZURE_PROXY_URL`, on top of the defaults.
pub(crate) fn client_options_from_env(
    config: &StoreClientConfig<'_>,
    prefix: &str,
) -> Result<ClientOptions> {
    let mut options = client_options(config.options.endpoint.as_deref(), None)?;
    for (name, value) in std::env::vars_os() {
        let key = name
            .to_str()
            .and_then(|name| name.strip_prefix(prefix)?.to_ascii_lowercase().parse().ok());
        if let (Some(key), Some(value)) = (key, value.to_str()) {
            options = options.with_config(key, value);
        }
    }
    Ok(options)
}

pub(crate) fn retry_config() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(10),
            ..BackoffConfig::default()
        },
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIMEOUT,
    }
}
