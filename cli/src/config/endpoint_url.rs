//! Parses and normalizes the database and archive URLs that the user specifies: extracts passwords,
//! makes file paths absolute and unifies scheme aliases. Also redacts passwords from command lines
//! shown in messages.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Parser;
use common::archive::is_archive;
use common::base::error_code::{Code, Failure};
use common::engine::driver_url_conversion;
use common::engine::server_url::{ServerUrl, split_hosts};
pub use common::plan::naming::shell_word as quote;
use common::schema::Engine;
use common::spec::job::{Endpoint, SecretRef};
use common::spec::job_file::{has_password, has_secret_option};
use connector_base::shared::connection::secrets::Secrets;
use secrecy::SecretString;
use url::Url;

use super::client_config::{ClientDefaults, percent_decode};
use crate::cli::Cli;
use crate::output::error::Result;

/// An endpoint that is safe to store in the Raft log, and its password, which must never be stored
/// there.
pub struct ParsedEndpoint {
    pub endpoint: Endpoint,
    pub password: Option<SecretString>,
    /// The password was not given explicitly, so it may come from a file such as `.pgpass`.
    pub is_looked_up: bool,
}

/// Parses the URL of `role` ("source" or "target"). If the URL has no password, uses
/// `STERNA_<ROLE>_PASSWORD` or else the sources that `psql` or `mysql` would use.
pub fn parse_endpoint(role: &str, text: &str) -> Result<ParsedEndpoint> {
    let variable = std::env::var(password_variable(role)).ok();
    parse_endpoint_with(role, text, variable, &ClientDefaults::from_env())
}

/// Like [`parse_endpoint`], for a URL that need not name a database.
pub fn parse_server(role: &str, text: &str) -> Result<ParsedEndpoint> {
    let variable = std::env::var(password_variable(role)).ok();
    parse_any_url(role, text, variable, &ClientDefaults::from_env())
}

/// Returns a job file's URL with the settings that [`parse_server`] would add. Its other parts stay as written, so
/// that a job that inherits nothing keeps its URL.
pub fn with_client_defaults(role: &str, url: &str) -> Result<String> {
    let usage = |what: String| Failure::new(Code::Usage, format!("the {role} URL {what}"));
    if ServerUrl::parse(url).is_none() {
        return Ok(url.to_owned());
    }
    let resolved = ClientDefaults::from_env()
        .resolve_url(url)
        .map_err(usage)?
        .url;
    parse_server_url(&resolved).map_err(usage)?;
    // The resolver adds a slash to the URL of a whole server.
    let server = url.split('?').next().unwrap_or_default();
    Ok(match resolved.strip_prefix(&format!("{server}/")) {
        Some(options) if options.is_empty() || options.starts_with('?') => {
            format!("{server}{options}")
        }
        _ => resolved,
    })
}

/// Looks up the password of `role` in the environment and in client configuration files.
pub fn find_password(role: &str, url: &str) -> Option<SecretString> {
    let variable = std::env::var(password_variable(role)).ok();
    let found = variable.or_else(|| ClientDefaults::from_env().password(url));
    found.map(SecretString::from)
}

/// Makes each new connection repeat [`find_password`], which returned `initial`, so that the
/// password can be rotated. Each host of a list gets only its own password.
pub fn track_password(secrets: &mut Secrets, role: &str, url: &str, initial: SecretString) {
    let with_password = |url: String| Some((url.clone(), find_password(role, &url)?));
    let by_host = BTreeMap::from_iter(split_hosts(url).into_iter().filter_map(with_password));
    let name = role.to_owned();
    secrets.insert_by_host(role, move |url| {
        find_password(&name, url).or_else(|| by_host.get(url).cloned())
    });
    let (name, url) = (role.to_owned(), url.to_owned());
    secrets.insert_with(role, move || {
        find_password(&name, &url).unwrap_or_else(|| initial.clone())
    });
}

/// Returns the name of the environment variable that holds the password of `role`. A shard or
/// merged source, such as `target.s0`, uses the variable of its side.
pub fn password_variable(role: &str) -> String {
    let side = role.split('.').next().unwrap_or(role);
    format!("STERNA_{}_PASSWORD", side.to_uppercase())
}

fn parse_endpoint_with(
    role: &str,
    text: &str,
    variable: Option<String>,
    defaults: &ClientDefaults,
) -> Result<ParsedEndpoint> {
    let parsed = parse_any_url(role, text, variable, defaults)?;
    if ServerUrl::parse(&parsed.endpoint.url).is_some_and(|url| url.database().is_empty()) {
        let what = format!("the {role} URL has no database name: add /DATABASE");
        return Err(Failure::new(Code::Usage, what));
    }
    Ok(parsed)
}

fn parse_any_url(
    role: &str,
    text: &str,
    variable: Option<String>,
    defaults: &ClientDefaults,
) -> Result<ParsedEndpoint> {
    let usage = |what: String| Failure::new(Code::Usage, format!("the {role} URL {what}"));
    if is_archive(text) {
        let (url, typed) = parse_archive_url(text).map_err(usage)?;
        let given = typed.or(variable).filter(|_| !url.starts_with("file:"));
        return Ok(endpoint_with_password(
            role,
            url,
            given.map(SecretString::from),
        ));
    }
    let text = driver_url_conversion::normalize_url(text);
    let Some((scheme, path)) = text.split_once(':') else {
        return Err(usage(format!("has no scheme: use {}", suggest_url(&text))));
    };
    let Some(engine) = Engine::of_url(&text) else {
        let what = format!("has an unknown scheme: use {}", url_forms());
        return Err(usage(what));
    };
    if engine.facts().is_file {
        let path = absolute_database_path(path, engine.facts().url_form).map_err(usage)?;
        let url = format!("{scheme}:{path}");
        let endpoint = Endpoint {
            url,
            password: None,
        };
        return Ok(ParsedEndpoint {
            endpoint,
            password: None,
            is_looked_up: false,
        });
    }
    let resolved = defaults.resolve_url(&text).map_err(usage)?;
    let (url, typed) = parse_server_url(&resolved.url).map_err(usage)?;
    let given = typed.or(variable).or(resolved.password);
    let is_looked_up = given.is_none();
    let password = given.or_else(|| defaults.password(&url));
    Ok(ParsedEndpoint {
        is_looked_up,
        ..endpoint_with_password(role, url, password.map(SecretString::from))
    })
}

/// Builds an endpoint that refers to its password by `role` instead of containing it.
fn endpoint_with_password(
    role: &str,
    url: String,
    password: Option<SecretString>,
) -> ParsedEndpoint {
    let reference = SecretRef::Session(role.to_owned());
    let endpoint = Endpoint {
        url,
        password: password.as_ref().map(|_| reference),
    };
    ParsedEndpoint {
        endpoint,
        password,
        is_looked_up: false,
    }
}

/// Suggests a URL for `text`, which has no scheme: a SQLite URL if it is an existing file,
/// otherwise the list of URL formats.
fn suggest_url(text: &str) -> String {
    let facts = Engine::ALL.map(|engine| engine.facts());
    let file = { facts.iter() }.find(|facts| facts.is_file && Path::new(text).is_file());
    let scheme = file.and_then(|facts| facts.schemes.first());
    scheme.map_or_else(url_forms, |scheme| format!("{scheme}:{text}"))
}

/// Lists the supported URL formats, for error messages.
fn url_forms() -> String {
    let databases = Engine::ALL.map(|engine| engine.facts().url_form);
    format!(
        "{}, file:///FOLDER or s3://BUCKET/FOLDER (also gs:// and az://)",
        databases.join(", ")
    )
}

/// Makes a database file path absolute, so that it does not depend on a worker's working directory.
/// `form` is the URL format shown in errors.
fn absolute_database_path(path: &str, form: &str) -> std::result::Result<String, String> {
    let path = path.strip_prefix("//").unwrap_or(path);
    if path.is_empty() {
        return Err(format!("has no file path: use {form}"));
    }
    if path == ":memory:" {
        return Err(
            "refers to an in-memory database, which exists only within one connection: use a \
             file"
                .to_owned(),
        );
    }
    let absolute = std::path::absolute(path).map_err(|error| error.to_string())?;
    // Resolve symbolic links in the directory, so that the same file always maps to the same state
    // directory.
    let real = match (absolute.parent(), absolute.file_name()) {
        (Some(folder), Some(name)) => folder.canonicalize().map(|folder| folder.join(name)),
        _ => return Err("refers to a directory, not a file".to_owned()),
    };
    let path = real.unwrap_or(absolute);
    let path = path.to_str().ok_or("is not valid UTF-8")?;
    Ok(path.to_owned())
}

/// Normalizes an archive URL. Returns the URL without its secret access key, and that secret if
/// present.
fn parse_archive_url(text: &str) -> std::result::Result<(String, Option<String>), String> {
    if let Some(path) = text.strip_prefix("file:") {
        let (path, options) = path.split_at(path.find('?').unwrap_or(path.len()));
        let url = if path.starts_with("//") {
            Url::parse(&format!("file:{path}")).map_err(|error| format!("is invalid: {error}"))?
        } else {
            let path = std::path::absolute(path).map_err(|error| error.to_string())?;
            Url::from_file_path(path)
                .map_err(|()| "does not contain a valid directory path".to_owned())?
        };
        let folder = url.to_file_path();
        let folder =
            folder.map_err(|()| "does not refer to a local directory: use file:///PATH")?;
        let url = Url::from_file_path(folder)
            .map_err(|()| "does not contain a valid directory path".to_owned())?;
        let url = url.as_str().trim_end_matches('/');
        return Ok((format!("{url}{options}"), None));
    }
    let mut url = Url::parse(text).map_err(|error| format!("is invalid: {error}"))?;
    if url.host_str().is_none_or(str::is_empty) {
        return Err("has no bucket name: use s3://BUCKET/FOLDER".to_owned());
    }
    if url.fragment().is_some() || has_secret_option(text) {
        return Err(
            "contains a credential option or a # fragment, which is not allowed: pass \
             credentials in environment variables"
                .to_owned(),
        );
    }
    let secret = url.password().map(percent_decode).transpose()?;
    // A URL with a host, checked above, can have its password removed.
    let _ = url.set_password(None);
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(&path);
    Ok((url.to_string(), secret))
}

/// Splits a server URL into the URL without its password and the decoded password. Errors never
/// include the URL.
fn parse_server_url(text: &str) -> std::result::Result<(String, Option<String>), String> {
    let (mut hosts, mut last) = (Vec::new(), (String::new(), None));
    for url in split_hosts(text) {
        last = parse_single_host_url(&url)?;
        hosts.extend(ServerUrl::parse(&last.0).map(|parts| parts.hosts.to_owned()));
    }
    let (url, password) = last;
    let joined = ServerUrl::parse(&url).map(|parts| parts.with_hosts(&hosts.join(",")));
    Ok((joined.unwrap_or(url), password))
}

fn parse_single_host_url(text: &str) -> std::result::Result<(String, Option<String>), String> {
    let hint = "percent-encode special characters in the user name and password (%40 for @, %3A for \
         :, %2F for /), or pass the password in the environment";
    let mut url = Url::parse(text).map_err(|error| format!("is invalid: {error}; {hint}"))?;
    if url.host_str().is_none_or(str::is_empty) {
        return Err(format!("has no host; {hint}"));
    }
    if url.fragment().is_some() {
        return Err(format!("contains an unescaped # (write it as %23); {hint}"));
    }
    if has_secret_option(text) {
        let what = "has a password or password file among its query parameters";
        return Err(format!("{what}: use USER:PASSWORD@HOST instead; {hint}"));
    }
    let password = url.password().map(percent_decode).transpose()?;
    // A URL with a host, checked above, can have its password removed.
    let _ = url.set_password(None);
    let clean = normalize_scheme(url.as_str());
    if has_password(&clean) || url.path().contains('@') {
        return Err(format!(
            "is ambiguous about which part is the password; {hint}"
        ));
    }
    Ok((clean, password))
}

/// Replaces `postgresql://` with `postgres://`, so that both forms share a state directory and a
/// target that equals the source is detected.
pub fn normalize_scheme(url: &str) -> String {
    match url.strip_prefix("postgresql://") {
        Some(rest) => format!("postgres://{rest}"),
        None => url.to_owned(),
    }
}

/// Returns `text` with the password removed from every URL in it.
pub fn redact(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("://") {
        let (before, after) = rest.split_at(at + 3);
        clean.push_str(before);
        let end = after.find([' ', '\'', '"', '\n']).unwrap_or(after.len());
        let (word, tail) = after.split_at(end);
        let word = match (has_secret_option(word), word.split_once('?')) {
            // Keep the user name, which the command needs. Any other parameter could be part of the
            // password.
            (true, Some((location, query))) => {
                match query.split('&').find(|pair| pair.starts_with("user=")) {
                    Some(user) => format!("{location}?{user}&…"),
                    None => format!("{location}?…"),
                }
            }
            _ => word.to_owned(),
        };
        match word.rsplit_once('@') {
            Some((info, host)) => {
                let user = info.split(':').next().unwrap_or_default();
                clean.push_str(user);
                clean.push('@');
                clean.push_str(host);
            }
            None => clean.push_str(&word),
        }
        rest = tail;
    }
    clean.push_str(rest);
    clean
}

/// Returns this process's command line, quoted for a shell and without passwords.
pub fn command_line() -> String {
    let words = std::env::args().map(|word| quote(&redact(&word)));
    words.collect::<Vec<_>>().join(" ")
}

/// Parses the command line. On an error or a help request, prints the message without passwords and
/// returns the exit status.
pub fn parse_args() -> std::result::Result<Cli, u8> {
    Cli::try_parse().map_err(|error| {
        let text = error.render().to_string();
        let clean = redact(&text);
        // Help text contains no user input and must go to stdout.
        let printed = if error.use_stderr() && clean != text {
            std::io::Write::write_all(&mut std::io::stderr(), clean.as_bytes())
        } else {
            error.print()
        };
        // If printing fails, the exit status still reports the result.
        let _ = printed;
        u8::try_from(error.exit_code()).unwrap_or(2)
    })
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret;

    use super::*;

    fn url_and_password(text: &str, variable: Option<&str>) -> (String, Option<String>) {
        let (variable, defaults) = (variable.map(str::to_owned), ClientDefaults::default());
        let taken = parse_endpoint_with("source", text, variable, &defaults).expect("valid");
        let password = taken.password.map(|p| p.expose_secret().to_owned());
        (taken.endpoint.url, password)
    }

    #[test]
    fn passwords_are_removed_from_urls() {
        let (url, password) =
            url_and_password("mysql://me:p%40ss%3A%25@db1:3307/shop", Some("other"));
        assert_eq!(url, "mysql://me@db1:3307/shop");
        assert_eq!(password.as_deref(), Some("p@ss:%"));
        let (url, password) = url_and_password("mariadb://me@db1/shop", Some("from-env"));
        assert_eq!(
            (url.as_str(), password.as_deref()),
            ("mariadb://me@db1/shop", Some("from-env"))
        );
        assert_eq!(url_and_password("mysql://me@h/d", None).1, None);
        let (url, password) = url_and_password("postgresql://me:a,b@h:1,[::1]/d", None);
        assert_eq!(url, "postgres://me@h:1,[::1]/d");
        assert_eq!(password.as_deref(), Some("a,b"));
        let (url, password) =
            url_and_password("postgresql://me:s%3Fc@db1:5433/shop?schema=Ü", None);
        assert_eq!(url, "postgres://me@db1:5433/shop?schema=%C3%9C");
        assert_eq!(password.as_deref(), Some("s?c"));
        let (url, password) =
            url_and_password("postgres://me@[::1]/shop?sslmode=require", Some("env"));
        assert_eq!(url, "postgres://me@[::1]/shop?sslmode=require");
        assert_eq!(password.as_deref(), Some("env"));
    }

    #[test]
    fn invalid_url_error_does_not_leak_the_password() {
        for text in [
            "mysql://u:hun#ter2@h/d",
            "mysql://u:hun/ter2@h/d",
            "mysql://u:hun@ter2@/d",
            "mysql://u:hunter2@h",
            "mysql://u:hun%ter2@h/d",
            "oracle://u:hunter2@h/d",
            "mysql://h/d?password=hunter2",
            "postgres://u@h/d?sslmode=require&password=hunter2",
            "postgresql://u@h/d?PASS%57ORD=hunter2",
            "postgres://u@h/d?passfile=/home/hunter2",
            "postgres://u:hun/ter2@h/d?schema=s",
            "postgres://u:hunter2@h",
            "postgres://u:hunter2@a,/d",
            "postgres://u:hunter2@a:1,b:x/d",
            "postgres://u:1,hun/ter2@h/d",
        ] {
            let defaults = ClientDefaults::default();
            let failure = parse_endpoint_with("source", text, None, &defaults);
            let failure = failure.err().expect(text);
            assert_eq!(failure.code, Code::Usage);
            assert!(!failure.to_string().contains("ter2"), "{failure}");
        }
    }

    #[test]
    fn url_must_identify_exactly_one_database() {
        let (url, _) = url_and_password("sqlite:copy.db", None);
        let cwd = std::env::current_dir().expect("the working directory is readable");
        let cwd = cwd.canonicalize().expect("the working directory exists");
        assert_eq!(url, format!("sqlite:{}/copy.db", cwd.display()));
        assert_eq!(
            url_and_password("sqlite:///tmp/x.db", None).0,
            "sqlite:/tmp/x.db"
        );
        let defaults = ClientDefaults::default();
        assert!(parse_endpoint_with("source", "sqlite:", None, &defaults).is_err());
        let bare = parse_endpoint_with("source", "Cargo.toml", None, &defaults).err();
        let message = bare
            .expect("a URL without a scheme is rejected")
            .to_string();
        assert!(message.contains("use sqlite:Cargo.toml"), "{message}");
    }

    #[test]
    fn archive_urls_are_normalized() {
        let cwd = std::env::current_dir().expect("the working directory is readable");
        assert_eq!(
            url_and_password("file:///srv/a%20b/", None).0,
            "file:///srv/a%20b"
        );
        assert_eq!(
            url_and_password("file:///srv/a/?age=/k", None).0,
            "file:///srv/a?age=/k"
        );
        let relative = url_and_password("file:backups", None).0;
        assert_eq!(relative, format!("file://{}/backups", cwd.display()));
        let (url, secret) =
            url_and_password("s3://KEY:se%2Fcret@bucket/shop/?region=eu-west-1", None);
        assert_eq!(url, "s3://KEY@bucket/shop?region=eu-west-1");
        assert_eq!(secret.as_deref(), Some("se/cret"));
        assert_eq!(
            url_and_password("s3://bucket", None),
            ("s3://bucket".to_owned(), None)
        );
        let defaults = ClientDefaults::default();
        for text in [
            "file://elsewhere/srv",
            "s3:///shop",
            "s3://b/a?secret=hunter2",
        ] {
            let failure = parse_endpoint_with("target", text, None, &defaults)
                .err()
                .expect(text);
            assert!(!failure.to_string().contains("hunter2"), "{failure}");
        }
    }

    #[test]
    fn the_command_to_resume_has_no_password() {
        assert_eq!(redact("mysql://me:a@b@h/d x"), "mysql://me@h/d x");
        assert_eq!(redact("mysql://u:p@a:1,b:2/d"), "mysql://u@a:1,b:2/d");
        assert_eq!(redact("sqlite:a"), "sqlite:a");
        assert_eq!(
            redact("jdbc:mysql://h/d?password=p&user=u"),
            "jdbc:mysql://h/d?user=u&…"
        );
        assert_eq!(
            redact("'postgres://u@h/d?schema=s' postgres://u:p@h/d?a=b&password=x"),
            "'postgres://u@h/d?schema=s' postgres://u@h/d?…"
        );
        assert_eq!(quote("it's"), r"'it'\''s'");
        assert_eq!(quote("-x"), "-x");
        assert_eq!(quote("*_tmp"), "'*_tmp'");
    }
}
