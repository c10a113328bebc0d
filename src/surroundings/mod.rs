//! Fills in the connection settings that a URL omits, as `psql` and `mysql` do: from environment
//! variables, service files, option files and password files.
//!
//! This applies only to commands that connect from this process; cluster workers use the job file's
//! password references. Passwords are never added to URLs.

mod files;
mod unsupported;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use common::engine::url::encoded;
use url::Url;
use worker::connector::ClientCertificate;

use self::files::Settings;
use crate::endpoint::decode;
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
const SERVICE_FOLDERS: [&str; 2] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql"];
/// System-wide option files that MySQL and MariaDB clients read before `~/.my.cnf`.
const MYSQL_FILES: &[&str] = &["/etc/my.cnf", "/etc/mysql/my.cnf"];
/// Maximum depth of `!include` directives, which stops include cycles.
const INCLUDES_MAX: u32 = 8;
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
pub struct Surroundings {
    variables: BTreeMap<&'static str, String>,
    /// Paths of the system-wide MySQL option files.
    mysql_files: &'static [&'static str],
}

/// A URL with all defaults filled in, and the password from its PostgreSQL service, if any.
pub struct Completed {
    pub url: String,
    pub password: Option<String>,
}

/// Connection parameters found in the environment and in client files.
#[derive(Default)]
struct Known {
    host: Option<String>,
    port: Option<String>,
    user: Option<String>,
    database: Option<String>,
    password: Option<String>,
    options: Vec<(&'static str, String)>,
}

impl Surroundings {
    pub fn of_process() -> Surroundings {
        let there = |name: &&'static str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            Some((*name, value?))
        };
        Surroundings {
            variables: VARIABLES.iter().filter_map(there).collect(),
            mysql_files: MYSQL_FILES,
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn home(&self, file: &str) -> Option<PathBuf> {
        self.variable("HOME")
            .map(|home| Path::new(&home).join(file))
    }

    /// Fills in the parts that `url` omits. A URL that cannot be parsed reliably is returned
    /// unchanged.
    pub fn complete(&self, url: &str) -> Result<Completed, String> {
        let as_typed = || Completed {
            url: url.to_owned(),
            password: None,
        };
        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(as_typed());
        };
        let mut typed = Typed::of(rest);
        if typed.is_doubtful() {
            return Ok(as_typed());
        }
        let mut known = match scheme {
            "postgres" | "postgresql" => self.postgres(&mut typed)?,
            "mysql" | "mariadb" => self.mysql(&typed)?,
            _ => return Ok(as_typed()),
        };
        let system = self.variable("USER").or_else(|| self.variable("LOGNAME"));
        known.user = known.user.or(system);
        let password = known.password.take();
        let url = format!("{scheme}://{}", typed.filled(known));
        Ok(Completed { url, password })
    }

    fn postgres(&self, typed: &mut Typed) -> Result<Known, String> {
        let is_placeless = typed.is_placeless();
        let named = typed.take("service");
        let service = named.or_else(|| self.variable("PGSERVICE").filter(|_| is_placeless));
        let settings = match &service {
            Some(name) => self.service(name)?,
            None => Settings::new(),
        };
        let find = |key: &str, variable: &str| {
            let said = settings.get(key).cloned();
            said.or_else(|| self.variable(variable))
        };
        let mut known = Known {
            user: find("user", "PGUSER"),
            password: settings
                .get("password")
                .filter(|password| is_intact(password, "pg_service.conf"))
                .cloned(),
            ..Known::default()
        };
        known.port = find("port", "PGPORT");
        // A host in the URL overrides the environment, which may describe the job's other database.
        if is_placeless || service.is_some() {
            known.database = find("dbname", "PGDATABASE");
        }
        if is_placeless {
            let (host, address) = match (settings.get("host"), settings.get("hostaddr")) {
                (None, None) => (self.variable("PGHOST"), self.variable("PGHOSTADDR")),
                (host, address) => (host.cloned(), address.cloned()),
            };
            let address = typed.take("hostaddr").or(address);
            let host = host.filter(|host| address.is_none() || !host.starts_with('/'));
            // With both, the address is used to connect and the name to verify the certificate.
            if let (Some(_), Some(address)) = (&host, &address) {
                known.options.push(("hostaddr", address.clone()));
            }
            known.host = host.or(address);
        } else if self.variable("PGHOSTADDR").is_some() {
            warn_once("PGHOSTADDR is ignored for a URL that names a host".to_owned());
        }
        if known.host.is_none() && is_placeless {
            let port = known.port.as_deref().unwrap_or("5432");
            let port = if typed.port.is_empty() {
                port
            } else {
                &typed.port
            };
            let listens =
                |folder: &&str| Path::new(folder).join(format!(".s.PGSQL.{port}")).exists();
            let mut folders = POSTGRES_SOCKETS.into_iter();
            known.host = folders.find(listens).map(str::to_owned);
        }
        // TLS settings apply to every server, except over a Unix socket.
        if !typed.has("host")
            && !known
                .host
                .as_ref()
                .is_some_and(|host| host.starts_with('/'))
        {
            known.options.extend(postgres_tls(typed, &find)?);
        }
        Ok(known)
    }

    fn mysql(&self, typed: &Typed) -> Result<Known, String> {
        let client = self.client();
        let find = |key: &str, variable: &str| {
            let said = client.get(key).cloned();
            said.or_else(|| self.variable(variable))
        };
        let mut known = Known {
            user: client.get("user").cloned(),
            ..Known::default()
        };
        if typed.is_placeless() {
            known.host = find("host", "MYSQL_HOST");
            known.port = find("port", "MYSQL_TCP_PORT");
        }
        if typed.is_placeless() && known.host.as_deref().is_none_or(|host| host == "localhost") {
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
        // names, if it names one.
        let named = typed
            .host
            .rsplit_once(':')
            .map_or(&*typed.host, |(name, _)| name);
        if named.is_empty() || client.get("host").is_none_or(|host| host == named) {
            let is_socket = typed.has("socket") || !known.options.is_empty();
            if !is_socket && !typed.has("ssl-mode") && !files::is_tls_off(&client) {
                unsupported::mysql(&client)?;
            }
            let said = files::tls(&client, typed.has("ssl-ca")).into_iter();
            known
                .options
                .extend(said.filter(|(option, _)| !typed.has(option)));
            let options = ["ssl-cert", "ssl-key"];
            let files = options.map(|key| {
                client
                    .get(key)
                    .cloned()
                    .filter(|_| !files::is_tls_off(&client))
            });
            known.options.extend(own_certificate(typed, options, files));
        }
        Ok(known)
    }

    /// Returns the settings of a PostgreSQL service, from the user's service file or else the
    /// system's.
    fn service(&self, name: &str) -> Result<Settings, String> {
        let own = self.variable("PGSERVICEFILE").map(PathBuf::from);
        let own = own.or_else(|| self.home(".pg_service.conf"));
        let system = match self.variable("PGSYSCONFDIR") {
            Some(folder) => vec![folder],
            None => SERVICE_FOLDERS.map(str::to_owned).to_vec(),
        };
        let system = system.iter().map(Path::new);
        let places = own
            .into_iter()
            .chain(system.map(|folder| folder.join("pg_service.conf")));
        let mut texts = places.filter_map(|place| read_text(&place));
        let found = texts.find_map(|text| files::service(&text, name));
        found.ok_or_else(|| format!("refers to service {name:?}, which is not defined in any pg_service.conf"))
    }

    /// Reads the MySQL and MariaDB client options. `~/.my.cnf` overrides the system-wide files.
    fn client(&self) -> Settings {
        let machine = self.mysql_files.iter().map(PathBuf::from);
        let all = machine.chain(self.home(".my.cnf"));
        let texts: Vec<String> = all.map(|file| with_included(&file, INCLUDES_MAX)).collect();
        files::client(&texts.concat())
    }

    /// Returns the password that `psql` or `mysql` would use for a URL that has none.
    pub fn password(&self, url: &str) -> Option<String> {
        let url = Url::parse(url).ok()?;
        let option = |name: &str| {
            let mut pairs = url.query_pairs();
            pairs.find_map(|(key, value)| (key == name).then(|| value.into_owned()))
        };
        let user = decode(url.username()).ok()?;
        let host = decode(url.host_str()?).ok()?;
        let host = host.trim_matches(['[', ']']);
        if ["mysql", "mariadb"].contains(&url.scheme()) {
            let client = self.client();
            // Use the option file's password only for the user and host that the file names.
            let is_of = |key: &str, said: &str| client.get(key).is_none_or(|of| of == said);
            let own = client.get("password").cloned();
            let own = own.filter(|_| is_of("user", &user) && is_of("host", host));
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
        let file = file.or_else(|| self.home(".pgpass"))?;
        let text = guarded(&file, 0o077, "it has group or world access; run chmod 600 on it")?;
        // In `.pgpass`, "localhost" matches a socket in a default directory. The directory can also
        // appear as the URL's host: `postgres://%2Fvar%2Frun%2Fpostgresql/d`.
        let place = option("host").unwrap_or_else(|| host.to_owned());
        let host = if POSTGRES_SOCKETS.contains(&place.as_str()) {
            "localhost"
        } else {
            place.as_str()
        };
        let port = url.port().unwrap_or(5432).to_string();
        let database = decode(url.path().trim_start_matches('/')).ok()?;
        files::password(&text, [host, &port, &database, &user])
            .filter(|password| is_intact(password, &file.to_string_lossy()))
    }
}

/// Reads a client file, unless it has any of the permission bits in `rights`. Like the native
/// clients, skips such a file with a warning.
fn guarded(path: &Path, rights: u32, why: &str) -> Option<String> {
    let found = std::fs::metadata(path)
        .ok()
        .filter(std::fs::Metadata::is_file)?;
    if found.permissions().mode() & rights != 0 {
        warn_once(format!("{} is not used: {why}", path.display()));
        return None;
    }
    read_text(path)
}

/// Reads a file, replacing invalid UTF-8. The native clients read bytes, so an invalid byte must
/// affect only the value that contains it.
fn read_text(path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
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
        output::note(false, &message);
    }
}

/// Returns the PostgreSQL TLS options that the URL lacks. `find` looks up a service key, then an
/// environment variable.
fn postgres_tls(
    typed: &Typed,
    find: &dyn Fn(&str, &str) -> Option<String>,
) -> Result<Vec<(&'static str, String)>, String> {
    if !typed.has("sslmode") {
        unsupported::postgres(find)?;
    }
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
    Ok(found
        .into_iter()
        .filter(|(option, _)| !typed.has(option))
        .filter_map(|(option, value)| Some((option, value?)))
        .chain(own_certificate(typed, ["sslcert", "sslkey"], files))
        .collect())
}

/// Reads a MySQL option file and expands its include directives. Like the native clients, skips
/// world-writable files.
fn with_included(file: &Path, depth: u32) -> String {
    let Some(text) = guarded(file, 0o002, "it is world-writable") else {
        return String::new();
    };
    // Each file starts outside any option group.
    let (mut whole, mut group) = ("[]\n".to_owned(), "[]");
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            group = line;
        }
        for file in included(line).into_iter().filter(|_| depth > 0) {
            whole.push_str(&with_included(&file, depth - 1));
            whole.push_str(&format!("{group}\n"));
        }
        whole.push_str(&format!("{line}\n"));
    }
    whole
}

/// Returns the files that an `!include` or `!includedir` line refers to.
fn included(line: &str) -> Vec<PathBuf> {
    if let Some(file) = line.strip_prefix("!include ") {
        return vec![PathBuf::from(file.trim())];
    }
    let Some(folder) = line.strip_prefix("!includedir ") else {
        return Vec::new();
    };
    let entries = std::fs::read_dir(folder.trim()).into_iter().flatten();
    let paths = entries.flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "cnf"))
        .collect();
    files.sort_unstable();
    files
}

/// The components of a URL after `://`, exactly as the user wrote them.
struct Typed {
    info: String,
    /// The host, including the port if one was given.
    host: String,
    /// The port, if the URL has a port but no host.
    port: String,
    database: String,
    options: Vec<String>,
}

impl Typed {
    fn of(rest: &str) -> Typed {
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, database) = place.split_once('/').unwrap_or((place, ""));
        let (info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = match host.strip_prefix(':') {
            Some(port) => ("", port),
            None => (host, ""),
        };
        let options = query.split('&').filter(|option| !option.is_empty());
        Typed {
            info: info.to_owned(),
            host: host.to_owned(),
            port: port.to_owned(),
            database: database.to_owned(),
            options: options.map(str::to_owned).collect(),
        }
    }

    /// Returns true if the URL may contain an unescaped password, in which case its components are
    /// unreliable.
    fn is_doubtful(&self) -> bool {
        let parts = [&self.info, &self.database];
        let options = self.options.iter().any(|option| !option.contains('='));
        parts.iter().any(|part| part.contains('@')) || options
    }

    fn has(&self, option: &str) -> bool {
        let is_it = |one: &String| one.split('=').next() == Some(option);
        self.options.iter().any(is_it)
    }

    fn take(&mut self, option: &str) -> Option<String> {
        let start = format!("{option}=");
        let at = { self.options.iter() }.position(|one| one.starts_with(&start))?;
        let value = self.options.remove(at);
        decode(&value[start.len()..]).ok()
    }

    /// Returns true if the URL specifies neither a host nor a socket.
    fn is_placeless(&self) -> bool {
        self.host.is_empty() && !self.has("host") && !self.has("socket")
    }

    fn filled(mut self, known: Known) -> String {
        if self.info.is_empty() {
            self.info = known.user.as_deref().map(encoded).unwrap_or_default();
        }
        let mut options = known.options;
        if self.host.is_empty() {
            let port = match self.port.as_str() {
                "" => known.port.unwrap_or_default(),
                typed => typed.to_owned(),
            };
            self.host = match known.host {
                Some(folder) if folder.starts_with('/') => {
                    options.push(("host", folder));
                    "localhost".to_owned()
                }
                Some(address) if address.contains(':') => format!("[{address}]"),
                Some(name) => name,
                None => "localhost".to_owned(),
            };
            if !port.is_empty() {
                self.host.push_str(&format!(":{port}"));
            }
        }
        if self.database.is_empty() {
            self.database = known.database.as_deref().map(encoded).unwrap_or_default();
        }
        let more = options.into_iter().map(|(key, value)| {
            let value = encoded(&value).replace("%2F", "/");
            format!("{key}={value}")
        });
        self.options.extend(more);
        let at = if self.info.is_empty() { "" } else { "@" };
        let query = if self.options.is_empty() {
            String::new()
        } else {
            format!("?{}", self.options.join("&"))
        };
        format!("{}{at}{}/{}{query}", self.info, self.host, self.database)
    }
}

/// Returns URL options for the client certificate and key in `files`, unless the URL sets its own.
/// Unusable files cause only a warning, because the server may not require a certificate.
fn own_certificate(
    typed: &Typed,
    options: [&'static str; 2],
    files: [Option<String>; 2],
) -> Vec<(&'static str, String)> {
    if options.iter().any(|option| typed.has(option)) {
        return Vec::new();
    }
    let [certificate, key] = files.clone().map(|file| file.map(PathBuf::from));
    if let Err(why) = ClientCertificate::of(certificate, key) {
        output::note(
            false,
            &format!("connecting without a client certificate: {why}"),
        );
        return Vec::new();
    }
    let named = options.into_iter().zip(files);
    named
        .filter_map(|(option, file)| Some((option, file?)))
        .collect()
}

#[cfg(test)]
mod tests;
