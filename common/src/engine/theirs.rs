//! Converts the connection URLs of other tools to Sterna's format. Handles driver suffixes
//! (`postgresql+psycopg2://`), JDBC URLs, and the options of drivers, frameworks and libpq. Unknown
//! options are left in place for the connector to reject. URLs may contain passwords and are never
//! echoed.

use super::url::{decoded, encoded};
use crate::schema::Engine;

/// Options of other programs that are irrelevant to Sterna, in lower case and without `-` and `_`.
const OTHERS: &[&str] = &[
    "allowmultiqueries",
    "allowpublickeyretrieval",
    "applicationname",
    "autocommit",
    "autoreconnect",
    "characterencoding",
    "charset",
    "clientencoding",
    "collation",
    "connectioncollation",
    "connectionlimit",
    "connectiontimeout",
    "connectiontimezone",
    "connecttimeout",
    "encoding",
    "fallbackapplicationname",
    "keepalives",
    "keepalivescount",
    "keepalivesidle",
    "keepalivesinterval",
    "loadbalancehosts",
    "logintimeout",
    "maxoverflow",
    "multistatements",
    "parsetime",
    "pgbouncer",
    "pool",
    "poolrecycle",
    "poolsize",
    "pooltimeout",
    "preparedstatementcachesize",
    "preparedstatements",
    "preparethreshold",
    "readtimeout",
    "reconnect",
    "rewritebatchedinserts",
    "rewritebatchedstatements",
    "servertimezone",
    "serverversion",
    "sockettimeout",
    "sslcompression",
    "sslsni",
    "statementcachesize",
    "targetsessionattrs",
    "tcpkeepalive",
    "tcpusertimeout",
    "timeout",
    "writetimeout",
];

/// TLS modes from strictest to weakest. If several options translate to modes, the strictest wins.
const MODES: [&[&str]; 2] = [
    &[
        "ssl-mode=VERIFY_IDENTITY",
        "ssl-mode=VERIFY_CA",
        "ssl-mode=REQUIRED",
        "ssl-mode=PREFERRED",
    ],
    &[
        "sslmode=verify-full",
        "sslmode=verify-ca",
        "sslmode=require",
        "sslmode=prefer",
    ],
];

/// Substrings that mark an option as related to TLS or authentication. Such unknown options are
/// never dropped silently.
const GUARDS: [&str; 8] = ["ssl", "tls", "cert", "trust", "auth", "krb", "gss", "role"];

/// Converts another tool's connection URL to Sterna's format.
pub fn ours(text: &str) -> String {
    let head = text.get(..5).filter(|h| h.eq_ignore_ascii_case("jdbc:"));
    let jdbc = head.is_some();
    let inner = head.map_or(text, |head| &text[head.len()..]);
    let Some((scheme, rest)) = inner.split_once(':') else {
        return text.to_owned();
    };
    let (name, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    let aliased = |engine: &Engine| engine.facts().aliases.contains(&name);
    let aliased = Engine::ALL.into_iter().find(aliased);
    let own = aliased.map_or(name, |engine| engine.facts().schemes[0]);
    let Some(engine) = Engine::of_url(&format!("{own}:")) else {
        return text.to_owned();
    };
    let body = match rest.strip_prefix("//") {
        _ if engine.facts().is_file => {
            return format!("{own}:{}", path(rest, jdbc, !driver.is_empty()));
        }
        Some(body) => body.to_owned(),
        // `jdbc:postgresql:DB` refers to a local server.
        None if jdbc && own == "postgresql" => format!("/{}", rest.trim_start_matches('/')),
        None => return text.to_owned(),
    };
    let (place, query) = body.split_once('?').unwrap_or((&body, ""));
    let query = if jdbc {
        engine.dialect().jdbc_query(own, query)
    } else {
        query.to_owned()
    };
    let (place, socket) = without_network(place);
    let mut url = Parts::of(&place);
    url.options.extend(socket);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (typed, value) = pair.split_once('=').unwrap_or((pair, ""));
        let option = Theirs {
            typed,
            key: typed.to_ascii_lowercase().replace(['-', '_'], ""),
            value,
            jdbc,
        };
        match said(engine, &option) {
            Said::Ours | Said::Unknown => url.options.push(pair.to_owned()),
            Said::As(option) => url.options.push(option),
            Said::Part(part) => url.take(part, value, pair),
            Said::Nothing => {}
        }
    }
    for modes in MODES {
        let is_said = |mode: &&str| url.options.iter().any(|option| option == *mode);
        if let Some(strictest) = modes.iter().position(is_said) {
            let laxer = &modes[strictest + 1..];
            url.options
                .retain(|option| !laxer.contains(&option.as_str()));
        }
    }
    url.written(own)
}

/// Removes the network syntax of Go's MySQL driver, as in `u:p@tcp(h:3306)/d` or
/// `u@unix(/run/s)/d`. Returns the plain location and any `socket` option.
fn without_network(place: &str) -> (String, Option<String>) {
    let within = |network: &str| {
        let (info, rest) = place.rsplit_once(network)?;
        let (address, after) = rest.split_once(')')?;
        Some((info, address, after))
    };
    match (within("@tcp("), within("@unix(")) {
        (Some((info, address, after)), _) => (format!("{info}@{address}{after}"), None),
        (None, Some((info, path, after))) => {
            (format!("{info}@{after}"), Some(format!("socket={path}")))
        }
        (None, None) => (place.to_owned(), None),
    }
}

/// A URL option as the user wrote it.
pub struct Theirs<'a> {
    pub typed: &'a str,
    /// The option name in lower case, without `-` and `_`.
    pub key: String,
    pub value: &'a str,
    pub jdbc: bool,
}

/// A URL component that other tools may pass as a query option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    User,
    Password,
    Host,
    Port,
    Database,
}

/// The translation of a URL option: keep it, replace it, move it to a URL component, drop it, or
/// treat it as unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    Ours,
    As(String),
    Part(Part),
    Nothing,
    Unknown,
}

fn said(engine: Engine, option: &Theirs<'_>) -> Said {
    let (key, value) = (option.key.as_str(), option.value);
    let directory = value.starts_with('/') || value.to_ascii_lowercase().starts_with("%2f");
    match key {
        "user" | "username" => return Said::Part(Part::User),
        // Outside JDBC, a password option is rejected later with a hint about where to put it.
        "password" if option.jdbc => return Said::Part(Part::Password),
        "host" if !directory => return Said::Part(Part::Host),
        "port" => return Said::Part(Part::Port),
        "dbname" | "database" => return Said::Part(Part::Database),
        _ if OTHERS.contains(&key) => return Said::Nothing,
        _ => {}
    }
    let guards = GUARDS.iter().any(|word| key.contains(word));
    match engine.dialect().url_option(option) {
        // JDBC drivers have hundreds of options, so unknown ones are dropped.
        Said::Unknown if option.jdbc && !guards => Said::Nothing,
        found => found,
    }
}

/// Extracts the path from a SQLite URL. SQLAlchemy puts an extra slash before the path.
fn path(rest: &str, jdbc: bool, driver: bool) -> &str {
    let bare = if jdbc || driver {
        rest.split('?').next().unwrap_or(rest)
    } else {
        rest
    };
    if driver {
        bare.strip_prefix("///").unwrap_or(bare)
    } else {
        bare
    }
}

/// The components of a URL, still percent-encoded.
#[derive(Debug, Default)]
struct Parts {
    /// The credentials, as `user[:password]`.
    info: String,
    /// The server address, as `host[:port]`.
    host: String,
    path: Option<String>,
    options: Vec<String>,
}

impl Parts {
    fn of(place: &str) -> Parts {
        let (authority, path) = match place.split_once('/') {
            Some((authority, path)) => (authority, Some(path.to_owned())),
            None => (place, None),
        };
        let (info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        Parts {
            info: info.to_owned(),
            host: host.to_owned(),
            path,
            options: Vec::new(),
        }
    }

    /// Moves an option into a URL component, unless the URL already has that component.
    fn take(&mut self, part: Part, value: &str, pair: &str) {
        let value = encoded(&decoded(value));
        match part {
            Part::User if self.info.is_empty() => self.info = value,
            Part::User if self.info.starts_with(':') => self.info.insert_str(0, &value),
            Part::Password if !self.info.contains(':') => self.info.push_str(&format!(":{value}")),
            Part::Host if self.host.is_empty() => self.host = value,
            Part::Host if self.host.starts_with(':') => self.host.insert_str(0, &value),
            Part::Port if !self.host.contains(':') => self.host.push_str(&format!(":{value}")),
            Part::Database if self.path.as_deref().unwrap_or_default().is_empty() => {
                self.path = Some(value);
            }
            // The component is given twice. Keep the option, so that the connector rejects it.
            _ => self.options.push(pair.to_owned()),
        }
    }

    fn written(&self, scheme: &str) -> String {
        let mut url = format!("{scheme}://");
        if !self.info.is_empty() {
            url.push_str(&format!("{}@", self.info));
        }
        url.push_str(&self.host);
        if let Some(path) = &self.path {
            url.push_str(&format!("/{path}"));
        }
        if !self.options.is_empty() {
            url.push_str(&format!("?{}", self.options.join("&")));
        }
        url
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_others_mean_the_same_here() {
        for (theirs, expected) in [
            (
                "postgresql+psycopg2://u:p%40s@h:5433/d?connect_timeout=5",
                "postgresql://u:p%40s@h:5433/d",
            ),
            ("mysql+pymysql://u:p@h/d?charset=utf8mb4", "mysql://u:p@h/d"),
            (
                "mysql2://u@h/d?pool=5&socket=%2Ftmp%2Fs",
                "mysql://u@h/d?socket=%2Ftmp%2Fs",
            ),
            (
                "mysql+mysqldb://u@/d?unix_socket=/tmp/s",
                "mysql://u@/d?socket=/tmp/s",
            ),
            (
                "postgis://u@h/d?sslmode=require",
                "postgres://u@h/d?sslmode=require",
            ),
            (
                "postgres://u@h/d?schema=a&connection_limit=1",
                "postgres://u@h/d?schema=a",
            ),
            (
                "postgres://u@h/d?options=-csearch_path%3Da,b",
                "postgres://u@h/d?schema=a",
            ),
            (
                "postgres://u@h/d?options=-crole%3Da",
                "postgres://u@h/d?options=-crole%3Da",
            ),
            (
                "postgresql:///d?host=/run&port=5433",
                "postgresql://:5433/d?host=/run",
            ),
            (
                "jdbc:postgresql://h/d?user=u&password=a@b&currentSchema=s&prepareThreshold=0",
                "postgresql://u:a%40b@h/d?schema=s",
            ),
            (
                "mysql://u:p@tcp(h:3307)/d?parseTime=true",
                "mysql://u:p@h:3307/d",
            ),
            ("mysql://u@unix(/run/s)/d", "mysql://u@/d?socket=/run/s"),
            ("jdbc:sqlite:a.db?cache=shared", "sqlite:a.db"),
            ("sqlite3:db/a.sqlite3", "sqlite:db/a.sqlite3"),
            ("sqlite+pysqlite:///a.db", "sqlite:a.db"),
            ("sqlite+pysqlite:////tmp/a.db", "sqlite:/tmp/a.db"),
        ] {
            assert_eq!(ours(theirs), expected, "{theirs}");
        }
    }

    #[test]
    fn whom_others_trust_is_trusted_here() {
        for (theirs, expected) in [
            (
                "jdbc:postgresql:d?user=u&ssl=true",
                "postgresql://u@/d?sslmode=verify-full",
            ),
            (
                "jdbc:mysql://h:3307/d?useSSL=true&requireSSL=true&useUnicode=true&user=u",
                "mysql://u@h:3307/d?ssl-mode=REQUIRED",
            ),
            (
                "jdbc:mariadb://h/d?user=u&sslMode=trust",
                "mariadb://u@h/d?ssl-mode=REQUIRED",
            ),
            (
                "jdbc:mysql://h/d?user=u&trustCertificateKeyStoreUrl=x",
                "mysql://u@h/d?trustCertificateKeyStoreUrl=x",
            ),
            (
                "jdbc:mysql://h/d?user=u&requireSSL=true&useSSL=true&verifyServerCertificate=false",
                "mysql://u@h/d?ssl-mode=REQUIRED",
            ),
            (
                "mysql://u:p@h/d?ssl={\"rejectUnauthorized\":true}",
                "mysql://u:p@h/d?ssl-mode=VERIFY_IDENTITY",
            ),
            (
                "postgresql://u@h/d?channel_binding=require&sslmode=require",
                "postgresql://u@h/d?channel_binding=require&sslmode=require",
            ),
            (
                "postgres://u@h/d?sslmode=no-verify&options=endpoint%3De-1",
                "postgres://u@h/d?sslmode=require",
            ),
        ] {
            assert_eq!(ours(theirs), expected, "{theirs}");
        }
    }

    /// A URL that is already in Sterna's format must not change, because state directories and jobs
    /// are identified by it.
    #[test]
    fn our_own_urls_stay_letter_by_letter() {
        for text in [
            "mysql://a%40b@[::1]:3307/my%20db?ssl-mode=disabled&local-infile=off",
            "mariadb://u:p@h/d?ssl-ca=/ca.pem&socket=/run/s",
            "postgres://u@h/d?sslmode=off&schema=sh%6Fp&host=/run",
            "postgresql://u@h",
            "sqlite:a?b.db",
            "sqlite:///tmp/x.db",
            "mysql://u:hun?ter2@h/d",
            "oracle://u@h/d",
            "jdbc:oracle:thin:@h",
            "nonsense",
            "mysql://",
        ] {
            assert_eq!(ours(text), text);
        }
    }
}
