//! The parts of a database server's URL, which may list several hosts:
//! `postgres://user@a:5432,b:5432/shop`.
//!
//! A host list is not a valid URL. Code that needs a parsed URL calls [`split_hosts`] first, so the
//! worker policy and the connectors always agree on the hosts.

use super::url_encoding::{decode_component, equal_ignoring_tls};
use crate::archive::is_archive;
use crate::schema::Engine;

/// The URL option that names the database through which a job creates this one.
pub const MAINTENANCE_OPTION: &str = "maintenance_db";
/// The URL options that replace the host.
const ADDRESS_OPTIONS: [&str; 3] = ["host", "hostaddr", "socket"];

/// A server URL, divided at its hosts. All parts are still percent-encoded.
#[derive(Clone, Copy)]
pub struct ServerUrl<'a> {
    engine: Engine,
    /// The comma-separated hosts, each with an optional port.
    pub hosts: &'a str,
    /// The database and the options: `/shop?sslmode=require`.
    after_hosts: &'a str,
}

impl<'a> ServerUrl<'a> {
    /// Returns `None` unless `url` has the scheme of a database server.
    pub fn parse(url: &'a str) -> Option<ServerUrl<'a>> {
        let engine = Engine::of_url(url).filter(|it| !it.facts().is_file && !is_archive(url))?;
        let (_, rest) = url.split_once("://")?;
        let (authority, after_hosts) =
            rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let hosts = authority.rsplit('@').next()?;
        Some(ServerUrl {
            engine,
            hosts,
            after_hosts,
        })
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

/// Returns whether every host of `two` is also a host of `one`.
pub fn includes_hosts(one: &str, two: &str) -> bool {
    let known = addresses(one);
    addresses(two).iter().all(|address| known.contains(address))
}

fn addresses(url: &str) -> Vec<(&str, [Option<String>; 3])> {
    let Some(parts) = ServerUrl::parse(url) else {
        return vec![Default::default()];
    };
    let hosts = parts.hosts.split(',');
    hosts.map(|host| (host, parts.address_options())).collect()
}
