//! Parses the client configuration files `.pgpass`, `pg_service.conf` and `my.cnf`, with the same
//! syntax and precedence as `psql` and `mysql`.
//!
//! A line that may hold a connection setting is either understood or rejected, because a skipped
//! line could be a TLS requirement. Errors never quote a line, which may hold a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub type ClientOptions = BTreeMap<String, String>;

/// A line of a service or option file that cannot be parsed.
#[derive(Debug, PartialEq)]
pub struct InvalidLine {
    /// Counted from 1.
    number: usize,
    expected: &'static str,
}

impl InvalidLine {
    /// Formats the error, to follow "the source URL" or "the target URL".
    pub fn describe(&self, file: &Path) -> String {
        let (file, InvalidLine { number, expected }) = (file.display(), self);
        format!(
            "inherits settings from {file}, whose line {number} is invalid: expected {expected}"
        )
    }
}

/// The connection parameters of libpq 18, which rejects any other key in a service.
const SERVICE_KEYS: &str = "application_name channel_binding client_encoding connect_timeout dbname \
    fallback_application_name gssdelegation gssencmode gsslib host hostaddr keepalives keepalives_count \
    keepalives_idle keepalives_interval krbsrvname load_balance_hosts max_protocol_version \
    min_protocol_version oauth_client_id oauth_client_secret oauth_issuer oauth_scope options passfile \
    password port replication require_auth requirepeer requiressl scram_client_key scram_server_key \
    ssl_max_protocol_version ssl_min_protocol_version sslcert sslcertmode sslcompression sslcrl sslcrldir \
    sslkey sslkeylogfile sslmode sslnegotiation sslpassword sslrootcert sslsni target_session_attrs \
    tcp_user_timeout user";

/// The options of the `mysql` and `mariadb` clients that start with `ssl`.
const MYSQL_SSL_KEYS: &str = "ssl ssl-ca ssl-capath ssl-cert ssl-cipher ssl-crl ssl-crlpath ssl-fips-mode ssl-fp \
    ssl-fplist ssl-key ssl-mode ssl-passphrase ssl-session-data ssl-session-data-continue-on-failed-reuse \
    ssl-verify-server-cert";

fn is_listed(key: &str, keys: &str) -> bool {
    keys.split(' ').any(|known| known == key)
}

/// Returns the password from the first `.pgpass` line that matches the host, port, database and
/// user in `fields`.
pub fn find_pgpass_password(text: &str, fields: [&str; 4]) -> Option<String> {
    let lines = text.lines().map(|line| line.trim_end_matches('\r'));
    let mut lines = lines.filter(|line| !line.starts_with('#'));
    let rest = lines.find_map(|line| {
        fields
            .iter()
            .try_fold(line, |rest, field| match_pgpass_field(rest, field))
    })?;
    let mut password = String::new();
    let mut characters = rest.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => break,
            '\\' => password.push(characters.next().unwrap_or('\\')),
            plain => password.push(plain),
        }
    }
    Some(password)
}

/// Returns the rest of a `.pgpass` line if its first field is `expected` or `*`.
fn match_pgpass_field<'a>(line: &'a str, expected: &str) -> Option<&'a str> {
    if let Some(rest) = line.strip_prefix("*:") {
        return Some(rest);
    }
    let mut expected = expected.chars().peekable();
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        if character == ':' && expected.peek().is_none() {
            return Some(&line[at + 1..]);
        }
        let character = match character {
            '\\' => characters.next()?.1,
            plain => plain,
        };
        if expected.next() != Some(character) {
            return None;
        }
    }
    None
}

/// Returns the settings of a service in `pg_service.conf`, or `None` if it is not defined. The
/// first value of a repeated key wins. As in libpq, only the lines of that service must be valid.
pub fn parse_pg_service(text: &str, name: &str) -> Result<Option<ClientOptions>, InvalidLine> {
    let mut found: Option<ClientOptions> = None;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(group) = line.strip_prefix('[') {
            if found.is_some() {
                break;
            }
            let is_it = group
                .strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(']'));
            found = is_it.then(ClientOptions::new);
        } else if let Some(settings) = &mut found {
            let setting = line.split_once('=');
            let (key, value) = setting
                .filter(|(key, _)| is_listed(key, SERVICE_KEYS))
                .ok_or(InvalidLine {
                    number,
                    expected: "KEY=VALUE with a libpq parameter, and no spaces around =",
                })?;
            settings
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    Ok(found)
}

/// The option-file groups that the `mysql` and `mariadb` clients read.
const CLIENT_GROUPS: [&str; 5] = [
    "client",
    "client-server",
    "client-mariadb",
    "mysql",
    "mariadb-client",
];

/// A line of a MySQL or MariaDB option file that concerns clients.
#[derive(Debug, PartialEq)]
pub enum OptionLine {
    Setting(String, String),
    Include(PathBuf),
    IncludeDir(PathBuf),
}

/// Returns the client options and the include directives of an option file, in order.
pub fn parse_my_cnf(text: &str) -> Result<Vec<OptionLine>, InvalidLine> {
    let (mut parsed, mut group) = (Vec::new(), None);
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let invalid = |expected| InvalidLine { number, expected };
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if line.starts_with('!') {
            parsed.push(match line.split_once(char::is_whitespace) {
                Some(("!include", file)) => OptionLine::Include(file.trim().into()),
                Some(("!includedir", folder)) => OptionLine::IncludeDir(folder.trim().into()),
                _ => return Err(invalid("!include FILE or !includedir DIRECTORY")),
            });
        } else if let Some(header) = line.strip_prefix('[') {
            let header = header.split(['#', ';']).next().unwrap_or_default();
            let name = header
                .trim_end()
                .strip_suffix(']')
                .ok_or(invalid("[GROUP]"))?;
            group = Some(name.trim().to_ascii_lowercase());
        } else if CLIENT_GROUPS.contains(&group.as_deref().ok_or(invalid("[GROUP]"))?) {
            parsed.push(parse_client_option(line).map_err(invalid)?);
        }
    }
    Ok(parsed)
}

/// Parses a line of a client group. The error says what was expected.
fn parse_client_option(line: &str) -> Result<OptionLine, &'static str> {
    let line = strip_comment(line);
    let (key, value) = line.split_once('=').unwrap_or((line, ""));
    let typed = key.trim().to_ascii_lowercase().replace('_', "-");
    if typed.is_empty()
        || !typed
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        return Err("OPTION or OPTION=VALUE");
    }
    let key = typed.strip_prefix("loose-").unwrap_or(&typed);
    let (key, is_negated) = match key.split_once('-') {
        Some(("skip" | "disable", name)) if name.starts_with("ssl") => (name, true),
        Some(("enable", name)) => (name, false),
        _ => (key, false),
    };
    if key.starts_with("ssl") && !is_listed(key, MYSQL_SSL_KEYS) && !typed.starts_with("loose-") {
        return Err("the full name of a TLS option, such as ssl-mode");
    }
    let mut value = unquote_value(value.trim());
    if ["ssl", "ssl-verify-server-cert"].contains(&key) {
        let is_on = parse_bool(&value).ok_or("the value ON or OFF")?;
        value = (is_on != is_negated).to_string();
    }
    Ok(OptionLine::Setting(key.to_owned(), value))
}

/// Returns the value of a Boolean option, or `None` if it is not set. An option without a value is
/// true.
pub fn bool_option(client: &ClientOptions, key: &str) -> Option<bool> {
    parse_bool(client.get(key)?)
}

fn parse_bool(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "" | "1" | "on" | "true" => Some(true),
        "0" | "off" | "false" => Some(false),
        _ => None,
    }
}

/// Returns true if the option file disables TLS, which overrides its certificate options.
pub fn is_tls_off(client: &ClientOptions) -> bool {
    bool_option(client, "ssl") == Some(false)
}

/// Converts the TLS settings of an option file to URL options. Accepts both the MySQL and the
/// MariaDB option names. A certificate in the URL overrides `skip-ssl`.
pub fn mysql_tls_options(
    client: &ClientOptions,
    url_names_certificate: bool,
) -> Vec<(&'static str, String)> {
    let is_off = is_tls_off(client);
    let verifies = bool_option(client, "ssl-verify-server-cert") == Some(true) && !is_off;
    let mode = client.get("ssl-mode").cloned();
    let mode = mode.or_else(|| verifies.then(|| "VERIFY_IDENTITY".to_owned()));
    let roots = client.get("ssl-ca").or_else(|| client.get("ssl-capath"));
    let roots = roots.filter(|path| !is_off && !path.is_empty()).cloned();
    let mode = mode.or_else(|| (is_off && !url_names_certificate).then(|| "DISABLED".to_owned()));
    let options = [("ssl-mode", mode), ("ssl-ca", roots)].into_iter();
    options
        .filter_map(|(option, value)| Some((option, value?)))
        .collect()
}

/// Removes a trailing comment, which starts with `#` outside quotes.
fn strip_comment(line: &str) -> &str {
    let (mut quote, mut escaped) = (None, false);
    for (at, character) in line.char_indices() {
        match (quote, character) {
            (Some(open), _) if open == character && !escaped => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '#') => return &line[..at],
            _ => {}
        }
        escaped = quote.is_some() && character == '\\' && !escaped;
    }
    line
}

fn unquote_value(value: &str) -> String {
    let within = |quote: &char| value.strip_prefix(*quote)?.strip_suffix(*quote);
    let inner = ['"', '\''].iter().find_map(within);
    let mut plain = String::new();
    let mut characters = inner.unwrap_or(value).chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            plain.push(character);
            continue;
        }
        match characters.next() {
            Some('n') => plain.push('\n'),
            Some('t') => plain.push('\t'),
            Some('r') => plain.push('\r'),
            Some('b') => plain.push('\u{8}'),
            Some('s') => plain.push(' '),
            Some(known @ ('\\' | '"' | '\'')) => plain.push(known),
            Some(other) => plain.extend(['\\', other]),
            None => plain.push('\\'),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_pgpass_line_wins() {
        let text =
            "# h:5432:d:u:no\nh:5433:*:u:other port\nh:*:d:u:a\\:b\\\\c:rest\r\n*:*:*:*:last\n";
        let lookup = |host, user| find_pgpass_password(text, [host, "5432", "d", user]);
        assert_eq!(lookup("h", "u").as_deref(), Some("a:b\\c"));
        assert_eq!(lookup("h", "v").as_deref(), Some("last"));
        assert_eq!(
            find_pgpass_password("h:5432:d:u", ["h", "5432", "d", "u"]),
            None
        );
        let colons = "\\:\\:1:*:*:*:x";
        assert_eq!(
            find_pgpass_password(colons, ["::1", "1", "d", "u"]).as_deref(),
            Some("x")
        );
    }

    #[test]
    fn service_settings_come_from_its_section() {
        let text =
            "[shop2]\nhost=no\n[shop]\n# c\nhost=db1\nport=5433\nhost=db2\n\n[other]\nuser=u";
        let shop = parse_pg_service(text, "shop")
            .expect("valid")
            .expect("the service is defined");
        assert_eq!(shop.get("host").map(String::as_str), Some("db1"));
        assert_eq!(shop.len(), 2);
        assert_eq!(parse_pg_service(text, "sho"), Ok(None));
    }

    #[test]
    fn only_client_groups_are_read() {
        let text = "[mysqld]\nuser=mysql\n[client]\nuser = app # me\npassword=\"a#b\\\"c\"\n;x=1\n[mysqldump]\nuser=no";
        let expected = [("user", "app"), ("password", "a#b\"c")];
        let expected = expected.map(|(key, value)| OptionLine::Setting(key.into(), value.into()));
        assert_eq!(parse_my_cnf(text), Ok(expected.into()));
    }

    #[test]
    fn invalid_service_lines_are_rejected() {
        for line in [
            "sslmode = require",
            "sslmode require",
            "sslmod=require",
            "SSLMODE=require",
        ] {
            let text = format!("[shop]\n{line}\n[other]\nhost=db");
            let rejected = parse_pg_service(&text, "shop").map_err(|invalid| invalid.number);
            assert_eq!(rejected, Err(2), "{line}");
            assert!(parse_pg_service(&text, "other").is_ok(), "{line}");
        }
    }

    #[test]
    fn invalid_option_lines_are_rejected() {
        for (text, invalid_line) in [
            ("ssl-mode=REQUIRED", Some(1)),
            ("[client\nssl", Some(1)),
            ("[client] ssl", Some(1)),
            ("[client]\nssl-mode REQUIRED", Some(2)),
            ("[client]\nssl-mode: REQUIRED", Some(2)),
            ("[client]\nsslmode=REQUIRED", Some(2)),
            ("[client]\nssl-verify-server-cert=yes", Some(2)),
            ("!inclde /tls.cnf", Some(1)),
            ("[client] # all\nloose-ssl-new=1\nno_beep", None),
            ("[mysqld]\nnot for clients", None),
        ] {
            let number = parse_my_cnf(text).err().map(|invalid| invalid.number);
            assert_eq!(number, invalid_line, "{text}");
        }
    }
}
