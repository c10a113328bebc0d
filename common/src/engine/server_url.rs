//! The parts of a database server's URL, which may list several hosts:
//! `postgres://user@a:5432,b:5432/shop`.
//!
//! A host list is not a valid URL. Code that needs a parsed URL calls [`split_hosts`] first, so the
//! worker policy and the connectors always agree on the hosts.

use super::url_encoding::{decode_component, equal_ignoring_tls};
use crate::archive::is_archive;
use crate::schema::Engine;

/// The URL option that selects among the hosts of a list.
pub const SESSION_ATTRS_OPTION: &str = "target_session_attrs";
/// The URL option that names the database through which a job creates this one.
pub const MAINTENANCE_OPTION: &str = "maintenance_db";
/// The URL option that makes an empty database stand in for one that has yet to be created.
pub const ABSENT_OPTION: &str = "assume_empty";
/// The URL options that replace the host.
const ADDRESS_OPTIONS: [&str; 3] = ["host", "hostaddr", "socket"];

/// A server URL, divided at its hosts. All parts are still percent-encoded.
#[derive(Clone, Copy, Debug)]
pub struct ServerUrl<'a> {
    engine: Engine,
    /// The scheme and the account: `postgres://user@`.
    before_hosts: &'a str,
    /// The comma-separated hosts, each with an optional port.
    pub hosts: &'a str,
    /// The database and the options: `/shop?sslmode=require`.
    after_hosts: &'a str,
}

impl<'a> ServerUrl<'a> {
    /// Returns `None` unless `url` has the scheme of a database server.
    pub fn parse(url: &'a str) -> Option<ServerUrl<'a>> {
        let engine =
            Engine::of_url(url).filter(|engine| !engine.facts().is_file && !is_archive(url))?;
        let (_, rest) = url.split_once("://")?;
        let (authority, after_hosts) =
            rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let hosts = authority.rsplit('@').next()?;
        Some(ServerUrl {
            engine,
            before_hosts: &url[..url.len() - after_hosts.len() - hosts.len()],
            hosts,
            after_hosts,
        })
    }

    /// Returns the URL with `hosts` in place of its own.
    pub fn with_hosts(&self, hosts: &str) -> String {
        format!("{}{hosts}{}", self.before_hosts, self.after_hosts)
    }

    /// Returns the URL with the percent-encoded `database` in place of its own.
    pub fn with_database(&self, database: &str) -> String {
        let options = self.after_hosts.trim_start_matches(|c: char| c != '?');
        format!("{}{}/{database}{options}", self.before_hosts, self.hosts)
    }

    /// Returns the decoded value of the last option called `name`.
    pub fn option(&self, name: &str) -> Option<String> {
        let (_, query) = self.after_hosts.split_once('?')?;
        let mut options = query.rsplit('&').filter_map(|pair| pair.split_once('='));
        let (_, value) = options.find(|(key, _)| decode_component(key) == name)?;
        Some(decode_component(value))
    }

    /// Returns the values of the options that replace the host.
    pub fn address_options(&self) -> [Option<String>; 3] {
        ADDRESS_OPTIONS.map(|name| self.option(name))
    }

    /// Returns the decoded database name.
    pub fn database(&self) -> String {
        let path = self.after_hosts.split('?').next().unwrap_or_default();
        decode_component(path.trim_start_matches('/'))
    }
}

/// Returns one URL for each listed host, in order. Any other URL is returned unchanged.
pub fn split_hosts(url: &str) -> Vec<String> {
    match ServerUrl::parse(url) {
        Some(parts) => Vec::from_iter(parts.hosts.split(',').map(|host| parts.with_hosts(host))),
        None => vec![url.to_owned()],
    }
}

/// Returns whether `url` lists several hosts.
pub fn is_host_list(url: &str) -> bool {
    ServerUrl::parse(url).is_some_and(|parts| parts.hosts.contains(','))
}

/// Combines libpq's separate lists of hosts and ports. A single port applies to every host.
/// Returns `None` if the numbers do not match.
pub fn join_ports(hosts: &str, ports: &str) -> Option<String> {
    let ports: Vec<&str> = ports.split(',').collect();
    let hosts: Vec<&str> = hosts.split(',').collect();
    let pairs = hosts.iter().zip(ports.iter().cycle());
    let addresses = pairs.map(|(host, port)| match *port {
        "" => (*host).to_owned(),
        port => format!("{host}:{port}"),
    });
    [1, hosts.len()]
        .contains(&ports.len())
        .then(|| Vec::from_iter(addresses).join(","))
}

/// Returns whether two URLs have the same engine, database name and default schema, whatever their
/// hosts, accounts and connection options. Files and archives must have the same location.
pub fn names_same_database(one: &str, two: &str) -> bool {
    let identity = |url: &str| {
        let parts = ServerUrl::parse(url)?;
        let schema = parts.engine.dialect().default_schema(url);
        Some((parts.engine, parts.database(), schema))
    };
    match (identity(one), identity(two)) {
        (Some(one), Some(two)) => one == two,
        _ => equal_ignoring_tls(one, two),
    }
}

/// Returns a text that is equal for the URLs of one database at one address, whatever their accounts
/// and connection options.
pub(crate) fn database_location(url: &str) -> String {
    match ServerUrl::parse(url) {
        Some(parts) => serde_json::json!((addresses(url), parts.database())).to_string(),
        None => url.split_once('?').map_or(url, |(path, _)| path).to_owned(),
    }
}

/// Returns whether every host of `two` is also a host of `one`.
pub fn includes_hosts(one: &str, two: &str) -> bool {
    let known = addresses(one);
    addresses(two).iter().all(|address| known.contains(address))
}

/// Returns whether two URLs have a host in common. Files and archives count as one host.
pub fn shares_host(one: &str, two: &str) -> bool {
    let known = addresses(one);
    addresses(two).iter().any(|address| known.contains(address))
}

fn addresses(url: &str) -> Vec<(&str, [Option<String>; 3])> {
    let Some(parts) = ServerUrl::parse(url) else {
        return vec![Default::default()];
    };
    let hosts = parts.hosts.split(',');
    hosts.map(|host| (host, parts.address_options())).collect()
}

/// Returns the parts of a URL that select the server: all but the account and the database.
pub fn server_address(url: &str) -> String {
    let (base, options) = url.split_once('?').unwrap_or((url, ""));
    let (scheme, rest) = base.split_once("://").unwrap_or(("", base));
    let authority = rest.split_once('/').map_or(rest, |(first, _)| first);
    let hosts = authority
        .rsplit_once('@')
        .map_or(authority, |(_, hosts)| hosts);
    format!("{scheme}://{hosts}?{options}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_a_server_url_are_split() {
        assert_eq!(
            split_hosts("postgres://u:a,b@h:1,[::1]/d,e?schema=f,g"),
            [
                "postgres://u:a,b@h:1/d,e?schema=f,g",
                "postgres://u:a,b@[::1]/d,e?schema=f,g"
            ]
        );
        for url in ["mysql://u@h/d", "sqlite://a,b/c", "s3://a,b/c", "a,b"] {
            assert_eq!(split_hosts(url), [url]);
        }
    }

    #[test]
    fn ports_are_paired_as_in_libpq() {
        assert_eq!(join_ports("a,b", "1").as_deref(), Some("a:1,b:1"));
        assert_eq!(join_ports("a,b", ",2").as_deref(), Some("a,b:2"));
        assert_eq!(join_ports("a,b", "1,2,3"), None);
    }

    #[test]
    fn a_database_is_independent_of_its_address_and_account() {
        for (other, is_same, is_known_host) in [
            ("postgresql://v@a:1/d?schema=public", true, true),
            ("postgres://u@b:2,c:3/d?sslmode=require", true, false),
            ("postgres://u@a:1/d?hostaddr=127.0.0.2", true, false),
            ("postgres://u@a:1/d?schema=s", false, true),
            ("postgres://u@a:1/e", false, true),
            ("mysql://u@a:1/d", false, true),
        ] {
            let url = "postgres://u@a:1,b:2/d";
            assert_eq!(names_same_database(url, other), is_same, "{other}");
            assert_eq!(includes_hosts(url, other), is_known_host, "{other}");
        }
        assert!(!names_same_database("sqlite:/a/d", "sqlite:/b/d"));
    }
}
