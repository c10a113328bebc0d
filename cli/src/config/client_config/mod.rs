//! Fills in the connection settings that a URL omits, as `psql` and `mysql` do: from environment
//! variables, service files, option files and password files.
//!
//! URLs on the command line and in job files are resolved alike. Passwords are never added to URLs,
//! and cluster workers use the job file's password references.

mod file_parsers;
mod raw_url;
mod unsupported_security;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use common::engine::server_url::{SESSION_ATTRS_OPTION, split_hosts};
use connector_base::ClientCertificate;
use url::Url;

use self::file_parsers::{ClientOptions, OptionLine};
use self::raw_url::{DefaultParams, RawUrlParts};
use crate::output;

/// Environment variables that affect connection settings.
const VARIABLES: &[&str] = &[
    "HOME",
    "USER",
    "LOGNAME",
    "PGHOST",
    "PGHOSTADDR",
    "PGPORT",
    "PGUSER",
    "PGDATABASE",
    "PGPASSWORD",
    "PGPASSFILE",
    "PGSERVICE",
    "PGSERVICEFILE",
    "PGSYSCONFDIR",
    "PGTARGETSESSIONATTRS",
    "PGSSLMODE",
    "PGSSLROOTCERT",
    "PGSSLCERT",
    "PGSSLKEY",
    "PGCHANNELBINDING",
    "PGREQUIRESSL",
    "PGREQUIREAUTH",
    "PGGSSENCMODE",
    "PGSSLCRL",
    "PGSSLCRLDIR",
    "PGSSLMINPROTOCOLVERSION",
    "MYSQL_HOST",
    "MYSQL_TCP_PORT",
    "MYSQL_UNIX_PORT",
    "MYSQL_PWD",
];
/// Directories in which distribution packages install the system-wide `pg_service.conf`.
const PG_SERVICE_DIRS: [&str; 2] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql"];
/// System-wide option files that MySQL and MariaDB clients read before `~/.my.cnf`.
const MYSQL_FILES: &[&str] = &["/etc/my.cnf", "/etc/mysql/my.cnf"];
/// Maximum depth of `!include` directives, which stops include cycles.
const INCLUDE_DEPTH_MAX: u32 = 8;
/// Default Unix socket locations of packaged PostgreSQL and MySQL servers.
const POSTGRES_SOCKETS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
const MYSQL_SOCKETS: [&str; 3] = [
    "/run/mysqld/mysqld.sock",
    "/var/lib/mysql/mysql.sock",
    "/tmp/mysql.sock",
];

/// The environment variables and client files that supply default connection settings. Does not
/// implement `Debug`, because it holds passwords.
#[derive(Clone, Default)]
pub struct ClientDefaults {
    variables: BTreeMap<&'static str, String>,
    /// Paths of the system-wide MySQL option files.
    mysql_files: &'static [&'static str],
}

/// A URL with all defaults filled in, and the password from its PostgreSQL service, if any.
pub struct ResolvedUrl {
    pub url: String,
    pub password: Option<String>,
}

impl ClientDefaults {
    pub fn from_env() -> ClientDefaults {
        let read = |name: &&'static str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            Some((*name, value?))
        };
        ClientDefaults {
            variables: VARIABLES.iter().filter_map(read).collect(),
            mysql_files: MYSQL_FILES,
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn home_path(&self, file: &str) -> Option<PathBuf> {
        self.variable("HOME")
            .map(|home| Path::new(&home).join(file))
    }

    /// Fills in the parts that `url` omits. A URL that cannot be parsed reliably is returned
    /// unchanged.
    pub fn resolve_url(&self, url: &str) -> Result<ResolvedUrl, String> {
        let as_typed = || ResolvedUrl {
            url: url.to_owned(),
            password: None,
        };
        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(as_typed());
        };
        let mut typed = RawUrlParts::parse(rest);
        if typed.is_ambiguous() {
            return Ok(as_typed());
        }
        let mut known = match scheme {
            "postgres" | "postgresql" => self.postgres_defaults(&mut typed)?,
            "mysql" | "mariadb" => self.mysql_defaults(&typed)?,
            _ => return Ok(as_typed()),
        };
        let system = self.variable("USER").or_else(|| self.variable("LOGNAME"));
        known.user = known.user.or(system);
        let password = known.password.take();
        let url = format!("{scheme}://{}", typed.with_defaults(known)?);
        Ok(ResolvedUrl { url, password })
    }

    fn postgres_defaults(&self, typed: &mut RawUrlParts) -> Result<DefaultParams, String> {
        let lacks_host = typed.lacks_host();
        let named = typed.take_option("service");
        let service = named.or_else(|| self.variable("PGSERVICE").filter(|_| lacks_host));
        let settings = match &service {
            Some(name) => self.find_service(name)?,
            None => ClientOptions::new(),
        };
        let find = |key: &str, variable: &str| {
            let value = settings.get(key).cloned();
            value.or_else(|| self.variable(variable))
        };
        let mut known = DefaultParams {
            user: find("user", "PGUSER"),
            password: settings
                .get("password")
                .filter(|password| is_intact(password, "pg_service.conf"))
                .cloned(),
            ..DefaultParams::default()
        };
        known.port = find("port", "PGPORT");
        // A host in the URL overrides the environment, which may describe the job's other database.
        if lacks_host || service.is_some() {
            known.database = find("dbname", "PGDATABASE");
        }
        if lacks_host {
            let (host, address) = match (settings.get("host"), settings.get("hostaddr")) {
                (None, None) => (self.variable("PGHOST"), self.variable("PGHOSTADDR")),
                (host, address) => (host.cloned(), address.cloned()),
            };
            let address = typed.take_option("hostaddr").or(address);
            let host = host.filter(|host| address.is_none() || !host.starts_with('/'));
            // With both, the address is used to connect and the name to verify the certificate.
            if let (Some(_), Some(address)) = (&host, &address) {
                known.options.push(("hostaddr", address.clone()));
            }
            known.host = host.or(address);
        } else if self.variable("PGHOSTADDR").is_some() {
            warn_once("PGHOSTADDR is ignored for a URL that names a host".to_owned());
        }
        if known.host.is_none() && lacks_host {
            known.host = find_postgres_socket(&typed.port, known.port.as_deref());
        }
        let hosts = known.host.as_ref().unwrap_or(&typed.host);
        if !hosts.contains(',') {
            typed.take_option(SESSION_ATTRS_OPTION);
        } else if lacks_host && !typed.has_option(SESSION_ATTRS_OPTION) {
            let kind = find(SESSION_ATTRS_OPTION, "PGTARGETSESSIONATTRS");
            known
                .options
                .extend(kind.map(|kind| (SESSION_ATTRS_OPTION, kind)));
        }
        // TLS settings apply to every server, except over a Unix socket.
        let is_socket = known.host.iter().any(|host| host.starts_with('/'));
        if !typed.has_option("host") && !is_socket {
            if !typed.has_option("sslmode") {
                unsupported_security::check_postgres(
                    &find,
                    self.home_path(".postgresql/root.crl"),
                )?;
            }
            known.options.extend(postgres_tls(typed, &find));
            known
                .options
                .extend(postgres_keepalive(typed, |key| settings.get(key).cloned()));
        }
        Ok(known)
    }

    fn mysql_defaults(&self, typed: &RawUrlParts) -> Result<DefaultParams, String> {
        let client = self.mysql_options()?;
        let find = |key: &str, variable: &str| {
            let configured = client.get(key).cloned();
            configured.or_else(|| self.variable(variable))
        };
        let mut known = DefaultParams {
            user: client.get("user").cloned(),
            ..DefaultParams::default()
        };
        if typed.lacks_host() {
            known.host = find("host", "MYSQL_HOST");
            known.port = find("port", "MYSQL_TCP_PORT");
        }
        if typed.lacks_host() && known.host.as_deref().is_none_or(|host| host == "localhost") {
            let mut usual = MYSQL_SOCKETS.into_iter();
            let usual = || {
                usual
                    .find(|path| Path::new(path).exists())
                    .map(str::to_owned)
            };
            let socket = find("socket", "MYSQL_UNIX_PORT").or_else(usual);
            known.options.extend(socket.map(|path| ("socket", path)));
        }
        // Like the password, the option file's TLS settings apply only to the host that the file
        // names, if it names one. All hosts of a list share their TLS settings.
        let is_named = |address: &str| {
            let name = address.rsplit_once(':').map_or(address, |(name, _)| name);
            name.is_empty() || client.get("host").is_none_or(|host| host == name)
        };
        if typed.host.split(',').any(is_named) {
            let is_socket = typed.has_option("socket") || !known.options.is_empty();
            if !is_socket && !typed.has_option("ssl-mode") && !file_parsers::is_tls_off(&client) {
                unsupported_security::check_mysql(&client)?;
            }
            let names_certificate = typed.has_option("ssl-ca") || typed.has_option("ssl-cert");
            let configured =
                file_parsers::mysql_tls_options(&client, names_certificate).into_iter();
            known
                .options
                .extend(configured.filter(|(option, _)| !typed.has_option(option)));
            let options = ["ssl-cert", "ssl-key"];
            let files = options.map(|key| {
                client
                    .get(key)
                    .cloned()
                    .filter(|_| !file_parsers::is_tls_off(&client))
            });
            known
                .options
                .extend(client_certificate_options(typed, options, files));
            if file_parsers::bool_option(&client, "compress") == Some(true)
                && !typed.has_option("compress")
            {
                known.options.push(("compress", "on".to_owned()));
            }
        }
        Ok(known)
    }

    /// Returns the settings of a PostgreSQL service, from the user's service file or else the
    /// system's.
    fn find_service(&self, name: &str) -> Result<ClientOptions, String> {
        let own = self.variable("PGSERVICEFILE").map(PathBuf::from);
        let own = own.or_else(|| self.home_path(".pg_service.conf"));
        let system = match self.variable("PGSYSCONFDIR") {
            Some(folder) => vec![folder],
            None => PG_SERVICE_DIRS.map(str::to_owned).to_vec(),
        };
        let system = system.iter().map(Path::new);
        let paths = own
            .into_iter()
            .chain(system.map(|folder| folder.join("pg_service.conf")));
        for path in paths {
            let text = read_text(&path).unwrap_or_default();
            let found = file_parsers::parse_pg_service(&text, name);
            if let Some(settings) = found.map_err(|line| line.describe(&path))? {
                return Ok(settings);
            }
        }
        Err(format!(
            "refers to service {name:?}, which is not defined in any pg_service.conf"
        ))
    }

    /// Reads the MySQL and MariaDB client options. `~/.my.cnf` overrides the system-wide files.
    fn mysql_options(&self) -> Result<ClientOptions, String> {
        let machine = self.mysql_files.iter().map(PathBuf::from);
        let mut settings = ClientOptions::new();
        for file in machine.chain(self.home_path(".my.cnf")) {
            read_option_file(&file, INCLUDE_DEPTH_MAX, &mut settings)?;
        }
        Ok(settings)
    }

    /// Returns the password that `psql` or `mysql` would use for a URL that has none. For a list of
    /// hosts, returns the first that is found.
    pub fn password(&self, url: &str) -> Option<String> {
        split_hosts(url)
            .iter()
            .find_map(|url| self.host_password(url))
    }

    fn host_password(&self, url: &str) -> Option<String> {
        let url = Url::parse(url).ok()?;
        let option = |name: &str| {
            let mut pairs = url.query_pairs();
            pairs.find_map(|(key, value)| (key == name).then(|| value.into_owned()))
        };
        let user = percent_decode(url.username()).ok()?;
        let host = percent_decode(url.host_str()?).ok()?;
        let host = host.trim_matches(['[', ']']);
        if ["mysql", "mariadb"].contains(&url.scheme()) {
            // Resolving the URL has reported an invalid file.
            let client = self.mysql_options().unwrap_or_default();
            // Use the option file's password only for the user and host that the file names.
            let is_match = |key: &str, actual: &str| {
                client
                    .get(key)
                    .is_none_or(|configured| configured == actual)
            };
            let own = client.get("password").cloned();
            let own = own.filter(|_| is_match("user", &user) && is_match("host", host));
            let own = own.filter(|password| is_intact(password, "my.cnf"));
            return own.or_else(|| self.variable("MYSQL_PWD"));
        }
        // Never send a PostgreSQL password to a server of another engine.
        if !["postgres", "postgresql"].contains(&url.scheme()) {
            return None;
        }
        if let Some(password) = self.variable("PGPASSWORD") {
            return Some(password);
        }
        let file = self.variable("PGPASSFILE").map(PathBuf::from);
        let file = file.or_else(|| self.home_path(".pgpass"))?;
        let text = read_if_secure(
            &file,
            0o077,
            "it has group or world access; run chmod 600 on it",
        )?;
        // In `.pgpass`, "localhost" matches a socket in a default directory. The directory can also
        // appear as the URL's host: `postgres://%2Fvar%2Frun%2Fpostgresql/d`.
        let address = option("host").unwrap_or_else(|| host.to_owned());
        let host = if POSTGRES_SOCKETS.contains(&address.as_str()) {
            "localhost"
        } else {
            address.as_str()
        };
        let port = url.port().unwrap_or(5432).to_string();
        let database = percent_decode(url.path().trim_start_matches('/')).ok()?;
        file_parsers::find_pgpass_password(&text, [host, &port, &database, &user])
            .filter(|password| is_intact(password, &file.to_string_lossy()))
    }
}

/// Reads a client file, unless it has any of the permission bits in `forbidden_mode`. Like the native
/// clients, skips such a file with a warning.
fn read_if_secure(path: &Path, forbidden_mode: u32, why: &str) -> Option<String> {
    let found = std::fs::metadata(path)
        .ok()
        .filter(std::fs::Metadata::is_file)?;
    if found.permissions().mode() & forbidden_mode != 0 {
        warn_once(format!("{} is not used: {why}", path.display()));
        return None;
    }
    read_text(path)
}

/// Reads a file, replacing invalid UTF-8. The native clients read bytes, so an invalid byte must
/// affect only the value that contains it. A byte order mark would hide the first line.
fn read_text(path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    Some(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns true if a password from `file` was valid UTF-8. Prints a warning otherwise.
fn is_intact(password: &str, file: &str) -> bool {
    let is_damaged = password.contains(char::REPLACEMENT_CHARACTER);
    if is_damaged {
        warn_once(format!(
            "the password in {file} is not used: it is not valid UTF-8"
        ));
    }
    !is_damaged
}

/// Prints a warning unless it was already printed. Password files are read again for each
/// connection.
fn warn_once(message: String) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    if printed.insert(message.clone()) {
        output::print_note(false, &message);
    }
}

/// Returns the default socket directory in which a server listens on the URL's port, or else on the
/// configured one.
fn find_postgres_socket(typed_port: &str, configured_port: Option<&str>) -> Option<String> {
    let port = match typed_port {
        "" => configured_port.unwrap_or("5432"),
        port => port,
    };
    let listens = |folder: &&str| Path::new(folder).join(format!(".s.PGSQL.{port}")).exists();
    POSTGRES_SOCKETS
        .into_iter()
        .find(listens)
        .map(str::to_owned)
}

/// Returns the keepalive options of a connection service that the URL lacks.
fn postgres_keepalive(
    typed: &RawUrlParts,
    find: impl Fn(&str) -> Option<String>,
) -> Vec<(&'static str, String)> {
    [
        "keepalives",
        "keepalives_idle",
        "keepalives_interval",
        "keepalives_count",
    ]
    .into_iter()
    .filter(|option| !typed.has_option(option))
    .filter_map(|option| Some((option, find(option)?)))
    .collect()
}

/// Returns the PostgreSQL TLS options that the URL lacks. `find` looks up a service key, then an
/// environment variable.
fn postgres_tls(
    typed: &RawUrlParts,
    find: &dyn Fn(&str, &str) -> Option<String>,
) -> Vec<(&'static str, String)> {
    let legacy = find("requiressl", "PGREQUIRESSL").filter(|value| value == "1");
    let mode = find("sslmode", "PGSSLMODE").or(legacy.map(|_| "require".to_owned()));
    let found = [
        ("sslmode", mode),
        ("sslrootcert", find("sslrootcert", "PGSSLROOTCERT")),
        (
            "channel_binding",
            find("channel_binding", "PGCHANNELBINDING"),
        ),
    ];
    let files = [find("sslcert", "PGSSLCERT"), find("sslkey", "PGSSLKEY")];
    found
        .into_iter()
        .filter(|(option, _)| !typed.has_option(option))
        .filter_map(|(option, value)| Some((option, value?)))
        .chain(client_certificate_options(
            typed,
            ["sslcert", "sslkey"],
            files,
        ))
        .collect()
}

/// Adds the client options of a MySQL option file and its included files to `settings`. The last
/// value of a repeated key wins. Like the native clients, skips world-writable files.
fn read_option_file(file: &Path, depth: u32, settings: &mut ClientOptions) -> Result<(), String> {
    let text = read_if_secure(file, 0o002, "it is world-writable").unwrap_or_default();
    for line in file_parsers::parse_my_cnf(&text).map_err(|line| line.describe(file))? {
        let included = match line {
            OptionLine::Setting(key, value) => {
                settings.insert(key, value);
                continue;
            }
            OptionLine::Include(file) => vec![file],
            OptionLine::IncludeDir(folder) => option_files_in(&folder),
        };
        for file in included.iter().filter(|_| depth > 0) {
            read_option_file(file, depth - 1, settings)?;
        }
    }
    Ok(())
}

/// Returns the files that `!includedir` reads from `folder`.
fn option_files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten();
    let paths = entries.flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "cnf"))
        .collect();
    files.sort_unstable();
    files
}

/// Returns URL options for the client certificate and key in `files`, unless the URL sets its own.
/// Unusable files cause only a warning, because the server may not require a certificate.
fn client_certificate_options(
    typed: &RawUrlParts,
    options: [&'static str; 2],
    files: [Option<String>; 2],
) -> Vec<(&'static str, String)> {
    if options.iter().any(|option| typed.has_option(option)) {
        return Vec::new();
    }
    let [certificate, key] = files.clone().map(|file| file.map(PathBuf::from));
    if let Err(why) = ClientCertificate::of(certificate, key) {
        warn_once(format!("connecting without a client certificate: {why}"));
        return Vec::new();
    }
    let named = options.into_iter().zip(files);
    named
        .filter_map(|(option, file)| Some((option, file?)))
        .collect()
}

/// Decodes percent-encoded text, for example `%40` to `@`.
pub fn percent_decode(text: &str) -> std::result::Result<String, String> {
    let wrong =
        "has a password with a % that is not followed by two hexadecimal digits: write % as %25";
    let bytes: Vec<u8> = percent_encoding::percent_decode_str(text).collect();
    // The decoder passes invalid escapes through. Each valid one shortens the text by two bytes.
    if bytes.len() + 2 * text.matches('%').count() != text.len() {
        return Err(wrong.to_owned());
    }
    String::from_utf8(bytes).map_err(|_| "has a password that is not valid UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults_for(home: &Path, more: &[(&'static str, &str)]) -> ClientDefaults {
        let more = more
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()));
        let mut variables: BTreeMap<&'static str, String> = more.collect();
        variables.insert("HOME", home.display().to_string());
        variables.insert("PGSYSCONFDIR", home.display().to_string());
        ClientDefaults {
            variables,
            ..ClientDefaults::default()
        }
    }

    fn write(home: &Path, name: &str, text: &str, mode: u32) {
        let path = home.join(name);
        std::fs::write(&path, text).expect("writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("ours");
    }

    #[test]
    fn service_supplies_missing_url_parts() {
        let home = tempfile::tempdir().expect("a folder");
        let service =
            "[shop]\nhost=db1\nport=5433\nuser=app\ndbname=d\npassword=p\nsslmode=require\n";
        write(home.path(), ".pg_service.conf", service, 0o644);
        let known = defaults_for(home.path(), &[("PGHOST", "other"), ("PGSERVICE", "shop")]);
        for (typed, expected) in [
            ("postgres://?service=shop", "app@db1:5433/d?sslmode=require"),
            ("postgres:///e", "app@db1:5433/e?sslmode=require"),
            (
                "postgres://me@db2:1/e?service=shop&sslmode=disable",
                "me@db2:1/e?sslmode=disable",
            ),
        ] {
            let found = known.resolve_url(typed).expect(typed);
            assert_eq!(found.url, format!("postgres://{expected}"), "{typed}");
            assert_eq!(found.password.as_deref(), Some("p"), "{typed}");
        }
        assert!(known.resolve_url("postgres://?service=none").is_err());
        let typed = known.resolve_url("postgres://me@db2/e").expect("whole");
        assert_eq!(
            (typed.url.as_str(), typed.password),
            ("postgres://me@db2/e", None)
        );
    }

    #[test]
    fn environment_supplies_missing_host_port_and_user() {
        let home = tempfile::tempdir().expect("a folder");
        let variables = [
            ("PGHOST", "/run/pg"),
            ("PGPORT", "1"),
            ("PGUSER", "u"),
            ("USER", "me"),
        ];
        let known = defaults_for(home.path(), &variables);
        for (typed, expected) in [
            ("postgres:///d", "postgres://u@localhost:1/d?host=/run/pg"),
            ("postgres://h/d", "postgres://u@h/d"),
            (
                "postgres://a@:5/d?host=/x",
                "postgres://a@localhost:5/d?host=/x",
            ),
            ("mysql://h/d", "mysql://me@h/d"),
            ("mysql://a@/d?socket=/s", "mysql://a@localhost/d?socket=/s"),
        ] {
            assert_eq!(known.resolve_url(typed).expect(typed).url, expected);
        }
        let by_address = defaults_for(home.path(), &[("PGHOSTADDR", "10.0.0.5")]);
        let found = by_address.resolve_url("postgres:///d").expect("whole");
        assert_eq!(found.url, "postgres://10.0.0.5/d");
    }

    #[test]
    fn passwords_are_found_as_by_native_clients() {
        let home = tempfile::tempdir().expect("a folder");
        write(
            home.path(),
            ".pgpass",
            "h:5432:*:u:of h\nlocalhost:*:*:*:here\n",
            0o600,
        );
        let shared = "[client]\nuser = other\nport = 3307\nssl-ca = /ca\n[mysqld]\n";
        let folder = home.path().join("conf.d");
        std::fs::create_dir(&folder).expect("ours");
        write(&folder, "shared.cnf", shared, 0o644);
        let client = format!(
            "[client]\n!includedir {}\nuser = app\npassword = p\nsocket = /s\n",
            folder.display()
        );
        write(home.path(), ".my.cnf", &client, 0o600);
        let known = defaults_for(home.path(), &[("MYSQL_PWD", "said")]);
        for (url, password) in [
            ("postgres://u@h/d", Some("of h")),
            ("postgres://u@h:5433/d", None),
            (
                "postgres://u@localhost/d?host=/var/run/postgresql",
                Some("here"),
            ),
            ("postgres://u@%2Fvar%2Frun%2Fpostgresql/d", Some("here")),
            ("mysql://app@h/d", Some("p")),
            ("mysql://other@h/d", Some("said")),
            ("mariadb://app@h/d", Some("p")),
            ("postgresql://u@h/d", Some("of h")),
            ("fourth://app@h/d", None),
        ] {
            assert_eq!(known.password(url).as_deref(), password, "{url}");
        }
        let resolved = known.resolve_url("mysql:///d").expect("whole");
        assert_eq!(
            resolved.url,
            "mysql://app@localhost:3307/d?socket=/s&ssl-ca=/ca"
        );
        let from_env = defaults_for(home.path(), &[("PGPASSWORD", "said")]);
        assert_eq!(
            from_env.password("postgres://u@h/d").as_deref(),
            Some("said")
        );
        // Like psql, ignore a password file that other users can read.
        write(home.path(), ".pgpass", "*:*:*:*:p\n", 0o644);
        assert_eq!(known.password("postgres://u@h/d"), None);
    }

    #[test]
    fn byte_order_mark_and_crlf_do_not_hide_settings() {
        let home = tempfile::tempdir().expect("a folder");
        for (name, text) in [
            (".pg_service.conf", "[s]\r\nsslmode=require\r\n"),
            (".my.cnf", "[client]\r\nssl-mode=REQUIRED\r\n"),
            (".pgpass", "db:*:*:*:p\r\n"),
        ] {
            write(home.path(), name, &format!("\u{feff}{text}"), 0o600);
        }
        let known = defaults_for(home.path(), &[]);
        for (typed, url) in [
            (
                "postgres://u@db/d?service=s",
                "postgres://u@db/d?sslmode=require",
            ),
            ("mysql://u@db/d", "mysql://u@db/d?ssl-mode=REQUIRED"),
        ] {
            assert_eq!(known.resolve_url(typed).expect(typed).url, url);
        }
        assert_eq!(known.password("postgres://u@db/d").as_deref(), Some("p"));
    }

    #[test]
    fn tls_requirements_apply_to_explicit_hosts() {
        let home = tempfile::tempdir().expect("a folder");
        let known = defaults_for(home.path(), &[("PGSSLMODE", "require"), ("PGPORT", "5433")]);
        let resolve = |typed: &str| known.resolve_url(typed).expect(typed).url;
        for (typed, url) in [
            ("u@db/d", "u@db/d?sslmode=require"),
            ("u@srv@db/d", "u@srv@db/d?sslmode=require"),
            ("u@db/d?sslmode=disable", "u@db/d?sslmode=disable"),
            ("u@/d?host=/run/pg", "u@localhost:5433/d?host=/run/pg"),
        ] {
            assert_eq!(
                resolve(&format!("postgres://{typed}")),
                format!("postgres://{url}")
            );
        }
        let service = "[s]\nhost=db\nchannel_binding=require\n";
        write(home.path(), ".pg_service.conf", service, 0o644);
        assert!(resolve("postgres://u@/d?service=s").ends_with("channel_binding=require"));
        for (file, options) in [
            ("ssl-mode=REQUIRED", "?ssl-mode=REQUIRED"),
            ("ssl\nssl-verify-server-cert", "?ssl-mode=VERIFY_IDENTITY"),
            ("host=db\nssl_ca=/ca.pem", "?ssl-ca=/ca.pem"),
            ("host=other\nssl-mode=REQUIRED", ""),
            ("skip-ssl\nssl-verify-server-cert", "?ssl-mode=DISABLED"),
            ("ssl", ""),
        ] {
            write(
                home.path(),
                ".my.cnf",
                &format!("[client]\n{file}\n"),
                0o600,
            );
            assert_eq!(
                resolve("mysql://u@db:1/d"),
                format!("mysql://u@db:1/d{options}"),
                "{file}"
            );
        }
    }
}
