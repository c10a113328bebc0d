//! The database accounts that Sterna uses in end-to-end tests.
//!
//! Tests prepare and inspect their databases as `root` or `postgres`, and pass the same URLs to
//! Sterna. Before a command starts, the harness replaces that superuser, in the arguments and in
//! the job file, by a password account with the privileges listed in docs/setup/ and
//! docs/guides/cutover-failback.md. A URL is left unchanged if it names another user, contains a
//! password, or points neither to a server of the harness nor to a `Proxy` in front of one.
//!
//! A test that needs more privileges calls [`use_superuser`] or `Sterna::superuser` with its
//! reason. `STERNA_TEST_ACCOUNTS=superuser` does so for all tests, to find out whether privileges
//! cause a failure.

pub mod mysql;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use crate::network::ports;
use crate::servers::postgres::ACCOUNT_PASSWORD;

/// The environment variable from which a cluster's job file reads its password. It is set for every
/// process.
pub const PASSWORD_VARIABLE: &str = "TEST_DATABASE_PASSWORD";

/// Profiles chosen by tests, by working directory.
static PROFILES: Mutex<BTreeMap<PathBuf, Profile>> = Mutex::new(BTreeMap::new());

/// The set of database accounts that a command uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The default: a source account that can read the binlog or WAL, and a target account.
    Migration,
    /// A source account that can only read tables and definitions, and a target account.
    ReadOnlySource,
    /// The cutover account on both sides. The default for a job file with a `[cutover]` section.
    Cutover,
    /// The superuser of the URL, for the stated reason.
    Superuser(&'static str),
}

/// A test account. PostgreSQL accounts are created with the server, and MySQL accounts on first
/// use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    Reader,
    Source,
    Target,
    Cutover,
}

impl Account {
    pub fn name(self) -> &'static str {
        match self {
            Account::Reader => "job_reader",
            Account::Source => "job_source",
            Account::Target => "job_target",
            Account::Cutover => "job_cutover",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

impl Side {
    fn password_variable(self) -> &'static str {
        match self {
            Side::Source => "STERNA_SOURCE_PASSWORD",
            Side::Target => "STERNA_TARGET_PASSWORD",
        }
    }

    fn account(self, profile: Profile) -> Option<Account> {
        match (profile, self) {
            (Profile::Superuser(_), _) => None,
            (Profile::Cutover, _) => Some(Account::Cutover),
            (_, Side::Target) => Some(Account::Target),
            (Profile::Migration, Side::Source) => Some(Account::Source),
            (Profile::ReadOnlySource, Side::Source) => Some(Account::Reader),
        }
    }
}

/// Sets the profile of all later commands that run in `dir`.
pub fn use_profile(dir: &Path, profile: Profile) {
    let mut profiles = PROFILES.lock().expect("the mutex is not poisoned");
    profiles.insert(dir.to_owned(), profile);
}

/// Lets all later commands that run in `dir` connect as the superuser.
pub fn use_superuser(dir: &Path, reason: &'static str) {
    use_profile(dir, Profile::Superuser(reason));
}

/// Replaces the superuser in a command. Returns the environment variables that hold the passwords.
pub fn substitute(
    dir: &Path,
    args: &mut [String],
    chosen: Option<Profile>,
) -> Vec<(&'static str, &'static str)> {
    let chosen = match std::env::var("STERNA_TEST_ACCOUNTS").as_deref() {
        Ok("superuser") => Some(Profile::Superuser("STERNA_TEST_ACCOUNTS")),
        _ => chosen.or(PROFILES
            .lock()
            .expect("the mutex is not poisoned")
            .get(dir)
            .copied()),
    };
    let mut sides = Vec::new();
    let urls = args.iter_mut().filter(|arg| {
        arg.contains("://") || arg.starts_with("sqlite:") || arg.starts_with("file:")
    });
    for (url, side) in urls.zip([Side::Source, Side::Target]) {
        if let Some(replaced) = with_account(url, side, chosen.unwrap_or(Profile::Migration)) {
            *url = replaced;
            sides.push(side);
        }
    }
    let has = |word: &str| args.iter().any(|arg| arg == word);
    for pair in args.windows(2) {
        let path = dir.join(&pair[1]);
        match pair[0].as_str() {
            "-f" | "--file" => {
                let is_for_cluster = has("apply") && !has("--drift");
                sides.extend(substitute_in_job_file(&path, chosen, is_for_cluster));
            }
            // The URLs are in the repair plan, which needs a password only for the sides on which
            // `verify` used one.
            "--plan" if has("repair") => sides.extend([Side::Source, Side::Target]),
            _ => {}
        }
    }
    let variables = sides
        .into_iter()
        .map(Side::password_variable)
        .chain([PASSWORD_VARIABLE]);
    variables.map(|name| (name, ACCOUNT_PASSWORD)).collect()
}

/// Rewrites the `url` lines of `[source]` and `[target]` in place. Returns the sides that use an account.
fn substitute_in_job_file(path: &Path, chosen: Option<Profile>, is_for_cluster: bool) -> Vec<Side> {
    let is_ordinary = path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.len() < 1 << 20);
    let Some(Ok(text)) = is_ordinary.then(|| std::fs::read_to_string(path)) else {
        return Vec::new();
    };
    let default = if text.contains("[cutover") {
        Profile::Cutover
    } else {
        Profile::Migration
    };
    let (mut rewritten, mut sides, mut section) = (String::new(), Vec::new(), None);
    for line in text.lines() {
        match line.trim() {
            "[source]" => section = Some(Side::Source),
            "[target]" => section = Some(Side::Target),
            other if other.starts_with('[') => section = None,
            _ => {}
        }
        let mut output = line.to_owned();
        if let Some(side) = section
            && line.starts_with("url")
            && let Some(url) = line.split(['"', '\'']).nth(1)
            && let Some(replaced) = with_account(url, side, chosen.unwrap_or(default))
        {
            output = line.replacen(url, &replaced, 1);
            if is_for_cluster && replaced != url {
                output += &format!("\npassword = {{ env = \"{PASSWORD_VARIABLE}\" }}");
            }
            sides.push(side);
        }
        rewritten += &(output + "\n");
    }
    if !sides.is_empty() && rewritten != text {
        std::fs::write(path, rewritten).expect("writable");
    }
    sides
}

/// Returns the URL with the account for `side`, or `None` if the URL must stay unchanged.
fn with_account(text: &str, side: Side, profile: Profile) -> Option<String> {
    let account = side.account(profile)?;
    let url = url::Url::parse(text).ok()?;
    let (user, name) = (url.username(), account.name());
    if !["root", "postgres", name].contains(&user) || url.password().is_some() {
        return None;
    }
    let port = ports::database_server(url.port()?)?;
    if !url.scheme().starts_with("postgres") {
        let path = url.path().trim_start_matches('/');
        let decoded = url::form_urlencoded::parse(path.as_bytes()).next();
        mysql::provision(port, &decoded?.0, account);
    }
    println!("test accounts: Sterna connects to {text} as {name} (see use_superuser)");
    Some(text.replacen(&format!("//{user}@"), &format!("//{name}@"), 1))
}
