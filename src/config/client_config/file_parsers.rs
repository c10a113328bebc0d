//! Parses the client configuration files `.pgpass`, `pg_service.conf` and `my.cnf`, with the same
//! syntax and precedence as `psql` and `mysql`.

use std::collections::BTreeMap;

pub type ClientOptions = BTreeMap<String, String>;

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
/// first value of a repeated key wins.
pub fn parse_pg_service(text: &str, name: &str) -> Option<ClientOptions> {
    let mut found: Option<ClientOptions> = None;
    for line in text.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(group) = line.strip_prefix('[') {
            if found.is_some() {
                break;
            }
            let is_it = group.strip_prefix(name).is_some_and(|r| r.starts_with(']'));
            found = is_it.then(ClientOptions::new);
        } else if let (Some(settings), Some((key, value))) = (&mut found, line.split_once('=')) {
            settings
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    found
}

/// The option-file groups that the `mysql` and `mariadb` clients read.
const CLIENT_GROUPS: [&str; 5] = [
    "client",
    "client-server",
    "client-mariadb",
    "mysql",
    "mariadb-client",
];

/// Returns the client options in a MySQL or MariaDB option file. The last value of a repeated key
/// wins.
pub fn parse_my_cnf(text: &str) -> ClientOptions {
    let mut settings = ClientOptions::new();
    let mut in_client_group = false;
    for line in text.lines().map(str::trim) {
        if let Some(group) = line.strip_prefix('[') {
            let group = group.split(']').next().unwrap_or_default().trim();
            in_client_group = CLIENT_GROUPS.contains(&group.to_ascii_lowercase().as_str());
        } else if in_client_group && !line.is_empty() && !line.starts_with(['#', ';', '!']) {
            let line = strip_comment(line);
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            let key = key.trim().to_ascii_lowercase().replace('_', "-");
            let key = key.strip_prefix("loose-").unwrap_or(&key);
            let value = unquote_value(value.trim());
            let (key, value) = match key.split_once('-') {
                Some(("skip" | "disable", name)) if name.starts_with("ssl") => {
                    (name, (!is_true(&value)).to_string())
                }
                Some(("enable", name)) => (name, value),
                _ => (key, value),
            };
            settings.insert(key.to_owned(), value);
        }
    }
    settings
}

/// Returns the value of a Boolean option, or `None` if it is not set. An option without a value is
/// true.
pub fn bool_option(client: &ClientOptions, key: &str) -> Option<bool> {
    client.get(key).map(|value| is_true(value))
}

fn is_true(value: &str) -> bool {
    ["", "1", "on", "true"].contains(&value.to_ascii_lowercase().as_str())
}

/// Returns true if the option file disables TLS, which overrides its certificate options.
pub fn is_tls_off(client: &ClientOptions) -> bool {
    bool_option(client, "ssl") == Some(false)
}

/// Converts the TLS settings of an option file to URL options. Accepts both the MySQL and the
/// MariaDB option names.
pub fn mysql_tls_options(
    client: &ClientOptions,
    url_names_ca: bool,
) -> Vec<(&'static str, String)> {
    let is_off = is_tls_off(client);
    let verifies = bool_option(client, "ssl-verify-server-cert") == Some(true) && !is_off;
    let mode = client.get("ssl-mode").cloned();
    let mode = mode.or_else(|| verifies.then(|| "VERIFY_IDENTITY".to_owned()));
    let roots = client.get("ssl-ca").or_else(|| client.get("ssl-capath"));
    let roots = roots.filter(|path| !is_off && !path.is_empty()).cloned();
    let is_implied = ["ssl-cipher", "tls-version"]
        .iter()
        .any(|key| client.contains_key(*key));
    // With a CA and no mode, the connector verifies the chain, which PREFERRED would turn off.
    let prefers =
        bool_option(client, "ssl").unwrap_or(is_implied) && roots.is_none() && !url_names_ca;
    let mode = mode.or_else(|| prefers.then(|| "PREFERRED".to_owned()));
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
        let shop = parse_pg_service(text, "shop").expect("the service is defined");
        assert_eq!(shop.get("host").map(String::as_str), Some("db1"));
        assert_eq!(shop.len(), 2);
        assert_eq!(parse_pg_service(text, "sho"), None);
    }

    #[test]
    fn only_client_groups_are_read() {
        let text = "[mysqld]\nuser=mysql\n[client]\nuser = app # me\npassword=\"a#b\\\"c\"\n;x=1\n[mysqldump]\nuser=no";
        let client = parse_my_cnf(text);
        let lookup = |key: &str| client.get(key).map(String::as_str);
        assert_eq!(
            (lookup("user"), lookup("password")),
            (Some("app"), Some("a#b\"c"))
        );
        assert_eq!(client.len(), 2);
    }
}
