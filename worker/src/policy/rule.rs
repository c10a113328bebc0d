//! One line of a worker's policy file. The same type describes what a job needs, so a refusal can print the line to add.

use std::fmt;
use std::path::{Path, PathBuf};

use common::archive::is_archive;
use common::engine::server_url::{
    ABSENT_OPTION, MAINTENANCE_OPTION, SESSION_ATTRS_OPTION, is_host_list, split_hosts,
};
use common::schema::Engine;
use common::spec::group::database_schemas::DATABASES_OPTION;
use common::spec::job::{Endpoint, SecretRef};
use url::Url;

/// URL options that neither lead to another host nor weaken a connection. An archive's key is checked as a secret.
/// A maintenance database is checked when it is opened.
const IGNORED_OPTIONS: [&str; 5] = [
    "schema",
    "age",
    SESSION_ATTRS_OPTION,
    MAINTENANCE_OPTION,
    ABSENT_OPTION,
];
const WILDCARD: &str = "*";
const MASKS: &str = "masks";

/// A place to which a job sends requests or secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Database(Url),
    Directory(PathBuf),
    Bucket(Url),
    Http(Url),
    /// The hash masks of transformation rules.
    Masks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Access(Destination),
    /// A secret's kind and name or command line. The rule also allows access to the destination.
    Secret(Vec<String>, Destination),
    Program(Vec<String>),
}

fn parse_url(text: &str) -> Result<Url, String> {
    let mut url = Url::parse(text).map_err(|error| format!("invalid URL: {error}"))?;
    let _ = url.set_password(None);
    url.set_fragment(None);
    let is_kept =
        |option: &&str| !IGNORED_OPTIONS.contains(&option.split('=').next().unwrap_or_default());
    let query =
        Vec::from_iter(url.query().unwrap_or_default().split('&').filter(is_kept)).join("&");
    url.set_query(Some(query.as_str()).filter(|query| !query.is_empty()));
    Ok(url)
}

/// Resolves symbolic links and `..` in a path whose last components need not exist.
fn resolve_path(path: &Path) -> Result<PathBuf, String> {
    let unresolvable =
        |error: std::io::Error| format!("cannot resolve {}: {error}", path.display());
    let path = std::path::absolute(path).map_err(unresolvable)?;
    match (path.symlink_metadata(), path.parent(), path.file_name()) {
        (Err(_), Some(parent), Some(name)) => Ok(resolve_path(parent)?.join(name)),
        _ => path.canonicalize().map_err(unresolvable),
    }
}

fn database_file(url: &str) -> Option<&Path> {
    let (_, path) = url.split_once(':')?;
    (!is_archive(url) && Engine::of_url(url)?.facts().is_file)
        .then(|| Path::new(path.strip_prefix("//").unwrap_or(path)))
}

/// Returns the database file or archive directory that an endpoint names on this host.
pub(crate) fn local_path(url: &str) -> Option<PathBuf> {
    match database_file(url) {
        Some(file) => std::path::absolute(file).ok(),
        None => Url::parse(url)
            .ok()
            .filter(|url| url.scheme() == "file")?
            .to_file_path()
            .ok(),
    }
}

impl Destination {
    fn of_endpoint(text: &str) -> Result<Destination, String> {
        if let Some(path) = database_file(text) {
            let mut file = resolve_path(path)?;
            // The database's journal files are created beside it.
            file.pop();
            return Ok(Destination::Directory(file));
        }
        let url = parse_url(text)?;
        Ok(match url.scheme() {
            "file" => Destination::Directory(resolve_path(
                &url.to_file_path().map_err(|()| "invalid file URL")?,
            )?),
            _ if is_archive(text) => Destination::Bucket(url),
            _ => Destination::Database(url),
        })
    }

    fn parse(text: &str) -> Result<Destination, String> {
        match text {
            MASKS => Ok(Destination::Masks),
            _ if text.starts_with('/') => {
                Ok(Destination::Directory(resolve_path(Path::new(text))?))
            }
            _ if text.starts_with("http://") || text.starts_with("https://") => {
                Ok(Destination::Http(parse_url(text)?))
            }
            _ if is_host_list(text) => {
                Err("a rule names one host: write a line for each host of a list".to_owned())
            }
            _ if text.contains("://") && (is_archive(text) || Engine::of_url(text).is_some()) => {
                Destination::of_endpoint(text)
            }
            _ => Err(format!(
                "{text:?} is neither an absolute path nor a supported URL"
            )),
        }
    }

    fn keyword(&self) -> &'static str {
        match self {
            Destination::Database(_) => "database",
            Destination::Directory(_) => "directory",
            Destination::Bucket(_) => "bucket",
            Destination::Http(_) => "http",
            Destination::Masks => MASKS,
        }
    }

    fn text(&self) -> String {
        match self {
            Destination::Database(url) | Destination::Bucket(url) => url.to_string(),
            Destination::Directory(path) => path.display().to_string(),
            // The path of a webhook can be a secret.
            Destination::Http(url) => url.origin().ascii_serialization(),
            Destination::Masks => MASKS.to_owned(),
        }
    }

    fn includes(&self, other: &Destination) -> bool {
        let is_same_account =
            |one: &Url, two: &Url| one.authority() == two.authority() && one.query() == two.query();
        let is_below = |one: &Url, two: &Url| {
            format!("{}/", two.path())
                .starts_with(&format!("{}/", one.path().trim_end_matches('/')))
        };
        match (self, other) {
            (Destination::Database(one), Destination::Database(two)) => {
                let is_server = one.path().strip_prefix('/') == Some(WILDCARD);
                // A selection reaches further databases, which only a rule for all of them covers.
                let others = two
                    .query_pairs()
                    .filter(|(name, _)| *name != DATABASES_OPTION);
                let covers_selection =
                    is_server && one.authority() == two.authority() && one.query_pairs().eq(others);
                Engine::of_url(one.as_str()) == Engine::of_url(two.as_str())
                    && (is_same_account(one, two) || covers_selection)
                    && (one.path() == two.path() || is_server)
            }
            (Destination::Directory(one), Destination::Directory(two)) => two.starts_with(one),
            (Destination::Bucket(one), Destination::Bucket(two)) => {
                one.scheme() == two.scheme() && is_same_account(one, two) && is_below(one, two)
            }
            (Destination::Http(one), Destination::Http(two)) => {
                one.origin() == two.origin() && is_below(one, two)
            }
            _ => self == other,
        }
    }
}

impl Rule {
    /// Returns the rules that opening `endpoint` needs, for every host that it lists.
    pub(crate) fn for_endpoint(endpoint: &Endpoint) -> Result<Vec<Rule>, String> {
        let secrets = crate::connector::secrets_of(endpoint);
        let mut rules = Vec::new();
        for url in split_hosts(&endpoint.url) {
            let destination = Destination::of_endpoint(&url)?;
            let to_host = |secret| Rule::for_secret(secret, destination.clone());
            let mut needed = Vec::from_iter(secrets.iter().filter_map(to_host));
            if needed.is_empty() {
                needed.push(Rule::Access(destination));
            }
            rules.extend(needed);
        }
        Ok(rules)
    }

    /// Returns `None` for a secret that only the process which started the job has.
    pub(crate) fn for_secret(secret: &SecretRef, destination: Destination) -> Option<Rule> {
        let (kind, words) = match secret {
            SecretRef::File(path) => ("file", std::slice::from_ref(path)),
            SecretRef::Env(name) => ("env", std::slice::from_ref(name)),
            SecretRef::Command { argv, .. } => ("command", argv.as_slice()),
            SecretRef::Session(_) => return None,
        };
        Some(Rule::Secret(
            [&[kind.to_owned()], words].concat(),
            destination,
        ))
    }

    pub(super) fn for_http(url: &str) -> Result<Rule, String> {
        Ok(Rule::Access(Destination::Http(parse_url(url)?)))
    }

    /// Parses one line. Returns `None` for a blank line or a comment.
    pub(super) fn parse(line: &str) -> Result<Option<Rule>, String> {
        let words = split_words(line)?;
        let texts: Vec<&str> = words.iter().map(String::as_str).collect();
        Ok(Some(match texts[..] {
            [] => return Ok(None),
            ["program", _, ..] => Rule::Program(words[1..].to_vec()),
            ["secret", "file" | "env", _, "to", to] | ["secret", "command", _, .., "to", to] => {
                Rule::Secret(words[1..words.len() - 2].to_vec(), Destination::parse(to)?)
            }
            [
                keyword @ ("database" | "directory" | "bucket" | "http"),
                text,
            ] => match Destination::parse(text)? {
                destination if destination.keyword() == keyword => Rule::Access(destination),
                destination => {
                    return Err(format!(
                        "{text:?} needs the keyword `{}`",
                        destination.keyword()
                    ));
                }
            },
            _ => {
                return Err("expected `database URL`, `directory PATH`, `bucket URL`, `http URL`, `program WORDS` or \
                     `secret file|env|command WORDS to DESTINATION`"
                    .to_owned());
            }
        }))
    }

    pub(super) fn allows(&self, needed: &Rule) -> bool {
        match (self, needed) {
            (Rule::Access(allowed) | Rule::Secret(_, allowed), Rule::Access(needed)) => {
                allowed.includes(needed)
            }
            (Rule::Secret(secret, allowed), Rule::Secret(other, needed)) => {
                secret == other && allowed.includes(needed)
            }
            (Rule::Program(allowed), Rule::Program(argv)) => match allowed.split_last() {
                Some((last, start)) if last == WILDCARD && !start.is_empty() => {
                    argv.starts_with(start)
                }
                _ => allowed == argv,
            },
            _ => false,
        }
    }

    /// Returns the environment variable from which this rule reads a secret.
    pub(crate) fn secret_variable(&self) -> Option<&String> {
        match self {
            Rule::Secret(words, _) if words[0] == "env" => words.get(1),
            _ => None,
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined =
            |words: &[String]| Vec::from_iter(words.iter().map(|word| quote(word))).join(" ");
        match self {
            Rule::Access(destination) => write!(
                f,
                "{} {}",
                destination.keyword(),
                quote(&destination.text())
            ),
            Rule::Secret(secret, destination) => write!(
                f,
                "secret {} to {}",
                joined(secret),
                quote(&destination.text())
            ),
            Rule::Program(argv) => write!(f, "program {}", joined(argv)),
        }
    }
}

/// Splits a line at whitespace, up to a `#` that starts a word. A word that starts with `"` is a JSON string.
fn split_words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), line.trim_start());
    while !rest.is_empty() && !rest.starts_with('#') {
        let mut end = rest.find(char::is_whitespace).unwrap_or(rest.len());
        let mut word = rest[..end].to_owned();
        if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
            word = strings
                .next()
                .and_then(Result::ok)
                .ok_or("invalid quoted word")?;
            end = strings.byte_offset();
        }
        words.push(word);
        rest = rest[end..].trim_start();
    }
    Ok(words)
}

fn quote(word: &str) -> String {
    if word.is_empty()
        || word.starts_with(['#', '"'])
        || word.contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return serde_json::Value::from(word).to_string();
    }
    word.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(line: &str) -> Rule {
        Rule::parse(line).expect(line).expect("a rule")
    }

    fn allows(line: &str, url: &str, password: Option<&str>) -> bool {
        let endpoint = Endpoint {
            url: url.to_owned(),
            password: password.map(|path| SecretRef::File(path.to_owned())),
        };
        Rule::for_endpoint(&endpoint)
            .is_ok_and(|needed| needed.iter().all(|needed| rule(line).allows(needed)))
    }

    #[test]
    fn a_selection_of_databases_needs_a_rule_for_all() {
        let url = "mysql://app@db:3306/shop?databases=%2A&maintenance_db=sys";
        for (rule, expected) in [("*", true), ("shop", false), ("*?ssl-mode=required", false)] {
            let line = format!("secret file /run/pw to mysql://app@db:3306/{rule}");
            assert_eq!(allows(&line, url, None), expected, "{rule}");
        }
    }

    #[test]
    fn a_secret_reaches_only_its_own_endpoint() {
        let line = "secret file /run/pw to postgres://app@db:5432/*?sslmode=verify-full # the shop";
        for (url, password, expected) in [
            (
                "postgresql://app@db:5432/shop?schema=s&sslmode=verify-full",
                Some("/run/pw"),
                true,
            ),
            (
                "postgres://app@db:5432/shop?sslmode=verify-full",
                None,
                true,
            ),
            (
                "postgres://app@db:5432/shop?sslmode=verify-full",
                Some("/etc/shadow"),
                false,
            ),
            ("postgres://app@db:5432/shop", Some("/run/pw"), false),
            (
                "postgres://app@db:5432,db:5433/shop?sslmode=verify-full",
                Some("/run/pw"),
                false,
            ),
            (
                "postgres://app@db:5433,db:5432/shop?sslmode=verify-full",
                None,
                false,
            ),
            (
                "postgres://app@db:5432/shop?sslmode=verify-full&sslmode=disable",
                Some("/run/pw"),
                false,
            ),
            (
                "postgres://app@db:5432/shop?sslmode=verify-full&hostaddr=192.0.2.1",
                Some("/run/pw"),
                false,
            ),
            (
                "postgres://app@db:5433/shop?sslmode=verify-full",
                Some("/run/pw"),
                false,
            ),
            (
                "postgres://other@db:5432/shop?sslmode=verify-full",
                Some("/run/pw"),
                false,
            ),
            (
                "mysql://app@db:5432/shop?sslmode=verify-full",
                Some("/run/pw"),
                false,
            ),
        ] {
            assert_eq!(allows(line, url, password), expected, "{url} {password:?}");
        }
    }

    #[test]
    fn a_bucket_rule_covers_one_prefix_of_one_store() {
        for (url, expected) in [
            ("s3://backups/shop/daily#postgres:16/name", true),
            ("s3://backups/shop", true),
            ("s3://backups/shop2", false),
            ("s3://backups/shop/../other", false),
            ("s3://backups/shop?endpoint=http://192.0.2.1", false),
            ("s3://backups/shop?age=/etc/shadow", false),
            ("s3://backups/shop?%61ge=/etc/shadow", false),
            ("gs://backups/shop", false),
        ] {
            assert_eq!(
                allows("bucket s3://backups/shop/", url, None),
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn paths_cannot_leave_a_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let allowed = root.path().join("allowed");
        std::fs::create_dir(&allowed).expect("writable");
        std::os::unix::fs::symlink(root.path(), allowed.join("up")).expect("writable");
        std::os::unix::fs::symlink(root.path().join("absent.db"), allowed.join("dangling.db"))
            .expect("writable");
        let (line, dir) = (
            format!("directory {}", allowed.display()),
            allowed.display(),
        );
        for (url, expected) in [
            (format!("sqlite:{dir}/new.db"), true),
            (format!("file://{dir}/new/archive"), true),
            (format!("sqlite:{dir}2/new.db"), false),
            (format!("sqlite:{dir}/../new.db"), false),
            (format!("sqlite:{dir}/absent/../../new.db"), false),
            (format!("sqlite://{dir}/up/new.db"), false),
            (format!("sqlite:{dir}/dangling.db"), false),
            (format!("file://{dir}/..%2Fother"), false),
        ] {
            assert_eq!(allows(&line, &url, None), expected, "{url}");
        }
    }

    #[test]
    fn a_printed_rule_allows_what_it_describes() {
        let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
        let program = Rule::Program(words(&[
            "sh",
            "-c",
            "test -e \"a b\"\ndirectory /",
            "",
            "#",
        ]));
        let command = SecretRef::Command {
            argv: words(&["vault", "to", "x y"]),
            ttl_ms: 1,
        };
        let secret = Rule::for_secret(&command, Destination::Masks).expect("a rule");
        for needed in [
            program,
            secret,
            Rule::for_http("https://hooks.test/path?key=1").expect("a URL"),
        ] {
            assert!(rule(&needed.to_string()).allows(&needed), "{needed}");
        }
        assert!(rule("program /bin/hook *").allows(&Rule::Program(words(&["/bin/hook", "pause"]))));
        assert!(!rule("program /bin/hook").allows(&Rule::Program(words(&["/bin/hook", "pause"]))));
        assert!(
            !rule("http https://hooks.test/a")
                .allows(&Rule::for_http("https://hooks.test/ab").expect("a URL"))
        );
    }
}
