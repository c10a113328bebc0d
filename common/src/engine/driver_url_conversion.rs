//! Converts the connection URLs of other tools to Sterna's format. Handles driver suffixes
//! (`postgresql+psycopg2://`), JDBC URLs, and the options of drivers, frameworks and libpq. Unknown
//! options are left in place for the connector to reject. URLs may contain passwords and are never
//! echoed.

use super::server_url::{SESSION_ATTRS_OPTION, join_ports};
use super::url_encoding::{decode_component, encode_component};
use crate::schema::Engine;

/// Options of other programs that are irrelevant to Sterna, in lower case and without `-` and `_`.
const IGNORED_OPTIONS: &[&str] = &[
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
    "tcpkeepalive",
    "tcpusertimeout",
    "timeout",
    "writetimeout",
];

/// TLS modes from strictest to weakest. If several options translate to modes, the strictest wins.
const TLS_MODES: [&[&str]; 2] = [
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
const SECURITY_KEYWORDS: [&str; 8] = ["ssl", "tls", "cert", "trust", "auth", "krb", "gss", "role"];

/// Converts another tool's connection URL to Sterna's format.
pub fn normalize_url(text: &str) -> String {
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
            return format!("{own}:{}", sqlite_path(rest, jdbc, !driver.is_empty()));
        }
        Some(body) => body.to_owned(),
        // `jdbc:postgresql:DB` refers to a local server.
        None if jdbc && own == "postgresql" => format!("/{}", rest.trim_start_matches('/')),
        None => return text.to_owned(),
    };
    let (location, query) = body.split_once('?').unwrap_or((&body, ""));
    let query = if jdbc {
        engine.dialect().jdbc_query(own, query)
    } else {
        query.to_owned()
    };
    let (location, socket) = strip_go_network(location);
    let mut url = UrlParts::parse(&location);
    url.options.extend(socket);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (typed, value) = pair.split_once('=').unwrap_or((pair, ""));
        let option = RawUrlOption {
            typed,
            key: typed.to_ascii_lowercase().replace(['-', '_'], ""),
            value,
            jdbc,
        };
        match classify_option(engine, &option) {
            OptionTranslation::Ours | OptionTranslation::Unknown => {
                url.options.push(pair.to_owned())
            }
            OptionTranslation::As(option) => url.options.push(option),
            OptionTranslation::Part(part) => url.set_from_option(part, value, pair),
            OptionTranslation::Nothing => {}
        }
    }
    // A single host is used in any state. A missing host may still become a list.
    if !url.host.contains(',') && !url.host.is_empty() {
        url.options
            .retain(|option| !option.starts_with(SESSION_ATTRS_OPTION));
    }
    for modes in TLS_MODES {
        let is_set = |mode: &&str| url.options.iter().any(|option| option == *mode);
        if let Some(strictest) = modes.iter().position(is_set) {
            let laxer = &modes[strictest + 1..];
            url.options
                .retain(|option| !laxer.contains(&option.as_str()));
        }
    }
    url.to_url(own)
}

/// Removes the network syntax of Go's MySQL driver, as in `u:p@tcp(h:3306)/d` or
/// `u@unix(/run/s)/d`. Returns the plain location and any `socket` option.
fn strip_go_network(location: &str) -> (String, Option<String>) {
    let within = |network: &str| {
        let (info, rest) = location.rsplit_once(network)?;
        let (address, after) = rest.split_once(')')?;
        Some((info, address, after))
    };
    match (within("@tcp("), within("@unix(")) {
        (Some((info, address, after)), _) => (format!("{info}@{address}{after}"), None),
        (None, Some((info, path, after))) => {
            (format!("{info}@{after}"), Some(format!("socket={path}")))
        }
        (None, None) => (location.to_owned(), None),
    }
}

/// A URL option as the user wrote it.
pub struct RawUrlOption<'a> {
    pub typed: &'a str,
    /// The option name in lower case, without `-` and `_`.
    pub key: String,
    pub value: &'a str,
    pub jdbc: bool,
}

/// A URL component that other tools may pass as a query option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlComponent {
    User,
    Password,
    Host,
    Port,
    Database,
}

/// The translation of a URL option: keep it, replace it, move it to a URL component, drop it, or
/// treat it as unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OptionTranslation {
    Ours,
    As(String),
    Part(UrlComponent),
    Nothing,
    Unknown,
}

fn classify_option(engine: Engine, option: &RawUrlOption<'_>) -> OptionTranslation {
    let (key, value) = (option.key.as_str(), option.value);
    let directory = value.starts_with('/') || value.to_ascii_lowercase().starts_with("%2f");
    match key {
        "user" | "username" => return OptionTranslation::Part(UrlComponent::User),
        // Outside JDBC, a password option is rejected later with a hint about where to put it.
        "password" if option.jdbc => return OptionTranslation::Part(UrlComponent::Password),
        "host" if !directory => return OptionTranslation::Part(UrlComponent::Host),
        "port" => return OptionTranslation::Part(UrlComponent::Port),
        "dbname" | "database" => return OptionTranslation::Part(UrlComponent::Database),
        "targetsessionattrs" | "targetservertype" => {
            // The second name and these values are those of the PostgreSQL JDBC driver.
            let kind = match value {
                "master" | "preferPrimary" => "primary",
                "secondary" | "slave" => "standby",
                "preferSecondary" | "preferSlave" => "prefer-standby",
                kind => kind,
            };
            return OptionTranslation::As(format!("{SESSION_ATTRS_OPTION}={kind}"));
        }
        _ if IGNORED_OPTIONS.contains(&key) => return OptionTranslation::Nothing,
        _ => {}
    }
    let guards = SECURITY_KEYWORDS.iter().any(|word| key.contains(word));
    match engine.dialect().url_option(option) {
        // JDBC drivers have hundreds of options, so unknown ones are dropped.
        OptionTranslation::Unknown if option.jdbc && !guards => OptionTranslation::Nothing,
        found => found,
    }
}

/// Extracts the path from a SQLite URL. SQLAlchemy puts an extra slash before the path.
fn sqlite_path(rest: &str, jdbc: bool, driver: bool) -> &str {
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
struct UrlParts {
    /// The credentials, as `user[:password]`.
    user_info: String,
    /// The server addresses, as `host[:port],…`.
    host: String,
    path: Option<String>,
    options: Vec<String>,
}

impl UrlParts {
    fn parse(location: &str) -> UrlParts {
        let (authority, path) = match location.split_once('/') {
            Some((authority, path)) => (authority, Some(path.to_owned())),
            None => (location, None),
        };
        let (info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        UrlParts {
            user_info: info.to_owned(),
            host: host.to_owned(),
            path,
            options: Vec::new(),
        }
    }

    /// Moves an option into a URL component, unless the URL already has that component.
    fn set_from_option(&mut self, part: UrlComponent, value: &str, pair: &str) {
        let value = encode_component(&decode_component(value));
        let list = value.replace("%2C", ",");
        let with_ports = match part {
            UrlComponent::Host => self
                .host
                .strip_prefix(':')
                .and_then(|ports| join_ports(&list, ports)),
            UrlComponent::Port if self.host.is_empty() => Some(format!(":{list}")),
            UrlComponent::Port if !self.host.contains(':') => join_ports(&self.host, &list),
            _ => None,
        };
        if let Some(addresses) = with_ports {
            self.host = addresses;
            return;
        }
        match part {
            UrlComponent::User if self.user_info.is_empty() => self.user_info = value,
            UrlComponent::User if self.user_info.starts_with(':') => {
                self.user_info.insert_str(0, &value)
            }
            UrlComponent::Password if !self.user_info.contains(':') => {
                self.user_info.push_str(&format!(":{value}"))
            }
            UrlComponent::Host if self.host.is_empty() => self.host = list,
            UrlComponent::Database if self.path.as_deref().unwrap_or_default().is_empty() => {
                self.path = Some(value);
            }
            // The component is given twice. Keep the option, so that the connector rejects it.
            _ => self.options.push(pair.to_owned()),
        }
    }

    fn to_url(&self, scheme: &str) -> String {
        let mut url = format!("{scheme}://");
        if !self.user_info.is_empty() {
            url.push_str(&format!("{}@", self.user_info));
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
    fn urls_of_other_tools_are_normalized() {
        for (url, expected) in [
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
                "postgres://u@/d?port=1,2&host=a,b&target_session_attrs=any",
                "postgres://u@a:1,b:2/d?target_session_attrs=any",
            ),
            (
                "jdbc:postgresql://a:1,b:2/d?user=u&targetServerType=secondary",
                "postgresql://u@a:1,b:2/d?target_session_attrs=standby",
            ),
            (
                "postgres://u@h/d?target_session_attrs=any",
                "postgres://u@h/d",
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
            assert_eq!(normalize_url(url), expected, "{url}");
        }
    }

    #[test]
    fn tls_options_keep_their_meaning() {
        for (url, expected) in [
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
            assert_eq!(normalize_url(url), expected, "{url}");
        }
    }

    /// A URL that is already in Sterna's format must not change, because state directories and jobs
    /// are identified by it.
    #[test]
    fn native_urls_are_unchanged() {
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
            assert_eq!(normalize_url(text), text);
        }
    }

    #[test]
    fn tls_options_of_other_drivers_keep_their_strength() {
        for (scheme, options, mode) in [
            ("jdbc:mariadb", "useSsl=true", "VERIFY_IDENTITY"),
            (
                "jdbc:mariadb",
                "useSsl&trustServerCertificate=true",
                "REQUIRED",
            ),
            ("jdbc:mariadb", "sslMode=verify-ca&useSsl=true", "VERIFY_CA"),
            (
                "jdbc:mysql",
                "sslMode=verify-full&useSSL=true",
                "VERIFY_IDENTITY",
            ),
            ("mysql", "ssl=true", "REQUIRED"),
        ] {
            let url = normalize_url(&format!("{scheme}://u@h/d?{options}"));
            assert!(url.ends_with(&format!("/d?ssl-mode={mode}")), "{url}");
        }
    }
}
