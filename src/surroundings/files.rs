//! The files of the databases' own clients, as texts: PostgreSQL's passwords and services, MySQL's options.
//! What counts in them, and in which order, is what these clients go by.

use std::collections::BTreeMap;

pub type Settings = BTreeMap<String, String>;

/// `~/.pgpass`: the password in the first line whose host, port, database and user fit.
pub fn password(text: &str, wanted: [&str; 4]) -> Option<String> {
    let lines = text.lines().map(|line| line.trim_end_matches('\r'));
    let mut lines = lines.filter(|line| !line.starts_with('#'));
    let rest = lines.find_map(|line| wanted.iter().try_fold(line, |rest, one| after(rest, one)))?;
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

/// What follows the first field, if it is the wanted one.
fn after<'a>(line: &'a str, wanted: &str) -> Option<&'a str> {
    if let Some(rest) = line.strip_prefix("*:") {
        return Some(rest);
    }
    let mut wanted = wanted.chars().peekable();
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        if character == ':' && wanted.peek().is_none() {
            return Some(&line[at + 1..]);
        }
        let character = match character {
            '\\' => characters.next()?.1,
            plain => plain,
        };
        if wanted.next() != Some(character) {
            return None;
        }
    }
    None
}

/// `pg_service.conf`: what is said of a service; None = it isn't there. The first word counts.
pub fn service(text: &str, name: &str) -> Option<Settings> {
    let mut found: Option<Settings> = None;
    for line in text.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(group) = line.strip_prefix('[') {
            if found.is_some() {
                break;
            }
            let is_it = group.strip_prefix(name).is_some_and(|r| r.starts_with(']'));
            found = is_it.then(Settings::new);
        } else if let (Some(settings), Some((key, value))) = (&mut found, line.split_once('=')) {
            settings
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    found
}

/// The groups that the `mysql` and `mariadb` clients read.
const CLIENT_GROUPS: [&str; 5] = [
    "client",
    "client-server",
    "client-mariadb",
    "mysql",
    "mariadb-client",
];

/// `~/.my.cnf`: what all clients of MySQL and MariaDB go by. The last word counts.
pub fn client(text: &str) -> Settings {
    let mut settings = Settings::new();
    let mut is_ours = false;
    for line in text.lines().map(str::trim) {
        if let Some(group) = line.strip_prefix('[') {
            let group = group.split(']').next().unwrap_or_default().trim();
            is_ours = CLIENT_GROUPS.contains(&group.to_ascii_lowercase().as_str());
        } else if is_ours && !line.is_empty() && !line.starts_with(['#', ';', '!']) {
            let line = without_comment(line);
            let (key, value) = line.split_once('=').unwrap_or((line, ""));
            let key = key.trim().to_ascii_lowercase().replace('_', "-");
            let key = key.strip_prefix("loose-").unwrap_or(&key);
            let value = unquoted(value.trim());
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

/// Of a setting that needs no value; None = nothing is said.
fn is_on(client: &Settings, key: &str) -> Option<bool> {
    client.get(key).map(|value| is_true(value))
}

fn is_true(value: &str) -> bool {
    ["", "1", "on", "true"].contains(&value.to_ascii_lowercase().as_str())
}

/// Whether [`client`] takes back what it says of certificates.
pub fn is_tls_off(client: &Settings) -> bool {
    is_on(client, "ssl") == Some(false)
}

/// What [`client`] says of TLS, as options of a URL. MariaDB's client has other words for it than MySQL's.
pub fn tls(client: &Settings, url_names_ca: bool) -> Vec<(&'static str, String)> {
    let is_off = is_tls_off(client);
    let verifies = is_on(client, "ssl-verify-server-cert") == Some(true) && !is_off;
    let mode = client.get("ssl-mode").cloned();
    let mode = mode.or_else(|| verifies.then(|| "VERIFY_IDENTITY".to_owned()));
    let roots = client.get("ssl-ca").or_else(|| client.get("ssl-capath"));
    let roots = roots.filter(|path| !is_off && !path.is_empty()).cloned();
    let is_implied = ["ssl-cipher", "tls-version"]
        .iter()
        .any(|key| client.contains_key(*key));
    // With a CA and no mode, the connector verifies the chain, which PREFERRED would turn off.
    let prefers = is_on(client, "ssl").unwrap_or(is_implied) && roots.is_none() && !url_names_ca;
    let mode = mode.or_else(|| prefers.then(|| "PREFERRED".to_owned()));
    let said = [("ssl-mode", mode), ("ssl-ca", roots)].into_iter();
    said.filter_map(|(option, value)| Some((option, value?)))
        .collect()
}

/// A `#` outside of quotes begins a comment.
fn without_comment(line: &str) -> &str {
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

fn unquoted(value: &str) -> String {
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
    fn the_first_line_that_fits_has_the_password() {
        let text =
            "# h:5432:d:u:no\nh:5433:*:u:other port\nh:*:d:u:a\\:b\\\\c:rest\r\n*:*:*:*:last\n";
        let of = |host, user| password(text, [host, "5432", "d", user]);
        assert_eq!(of("h", "u").as_deref(), Some("a:b\\c"));
        assert_eq!(of("h", "v").as_deref(), Some("last"));
        assert_eq!(password("h:5432:d:u", ["h", "5432", "d", "u"]), None);
        let colons = "\\:\\:1:*:*:*:x";
        assert_eq!(
            password(colons, ["::1", "1", "d", "u"]).as_deref(),
            Some("x")
        );
    }

    #[test]
    fn a_service_is_what_its_group_says() {
        let text =
            "[shop2]\nhost=no\n[shop]\n# c\nhost=db1\nport=5433\nhost=db2\n\n[other]\nuser=u";
        let shop = service(text, "shop").expect("the service is defined");
        assert_eq!(shop.get("host").map(String::as_str), Some("db1"));
        assert_eq!(shop.len(), 2);
        assert_eq!(service(text, "sho"), None);
    }

    #[test]
    fn options_of_all_clients_count() {
        let text = "[mysqld]\nuser=mysql\n[client]\nuser = app # me\npassword=\"a#b\\\"c\"\n;x=1\n[mysqldump]\nuser=no";
        let client = client(text);
        let of = |key: &str| client.get(key).map(String::as_str);
        assert_eq!((of("user"), of("password")), (Some("app"), Some("a#b\"c")));
        assert_eq!(client.len(), 2);
    }
}
