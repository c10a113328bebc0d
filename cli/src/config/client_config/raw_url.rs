//! Splits a server URL as the user wrote it, and adds default settings without changing its other parts.

use common::engine::server_url::join_ports;
use common::engine::url_encoding::{decode_component, encode_component};

/// Connection parameters found in the environment and in client files.
#[derive(Default)]
pub struct DefaultParams {
    pub host: Option<String>,
    pub port: Option<String>,
    pub user: Option<String>,
    pub database: Option<String>,
    pub password: Option<String>,
    pub options: Vec<(&'static str, String)>,
}

/// The components of a URL after `://`, exactly as the user wrote them.
pub struct RawUrlParts {
    userinfo: String,
    /// The host, including the port if one was given.
    pub host: String,
    /// The port, if the URL has a port but no host.
    pub port: String,
    database: String,
    options: Vec<String>,
}

impl RawUrlParts {
    pub fn parse(rest: &str) -> RawUrlParts {
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, database) = location.split_once('/').unwrap_or((location, ""));
        let (info, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = match host.strip_prefix(':') {
            Some(port) => ("", port),
            None => (host, ""),
        };
        let options = query.split('&').filter(|option| !option.is_empty());
        RawUrlParts {
            userinfo: info.to_owned(),
            host: host.to_owned(),
            port: port.to_owned(),
            database: database.to_owned(),
            options: options.map(str::to_owned).collect(),
        }
    }

    /// Returns true if the URL may contain an unescaped password, in which case its components are
    /// unreliable.
    pub fn is_ambiguous(&self) -> bool {
        let options = self.options.iter().any(|option| !option.contains('='));
        let lacks_host = self.userinfo.contains('@') && self.host.is_empty();
        self.database.contains('@') || lacks_host || options
    }

    pub fn has_option(&self, option: &str) -> bool {
        let is_it = |one: &String| one.split('=').next() == Some(option);
        self.options.iter().any(is_it)
    }

    pub fn take_option(&mut self, option: &str) -> Option<String> {
        let start = format!("{option}=");
        let at = { self.options.iter() }.position(|one| one.starts_with(&start))?;
        let value = self.options.remove(at);
        Some(decode_component(&value[start.len()..]))
    }

    /// Returns true if the URL specifies neither a host nor a socket.
    pub fn lacks_host(&self) -> bool {
        self.host.is_empty() && !self.has_option("host") && !self.has_option("socket")
    }

    pub fn with_defaults(mut self, known: DefaultParams) -> Result<String, String> {
        if self.userinfo.is_empty() {
            self.userinfo = known
                .user
                .as_deref()
                .map(encode_component)
                .unwrap_or_default();
        }
        let mut options = known.options;
        if self.host.is_empty() {
            let port = match self.port.as_str() {
                "" => known.port.unwrap_or_default(),
                typed => typed.to_owned(),
            };
            let bracketed = |host: &str| match host {
                address if address.contains(':') => format!("[{address}]"),
                name => name.to_owned(),
            };
            let hosts = match known.host {
                Some(folder) if folder.starts_with('/') => {
                    options.push(("host", folder));
                    "localhost".to_owned()
                }
                Some(hosts) => Vec::from_iter(hosts.split(',').map(bracketed)).join(","),
                None => "localhost".to_owned(),
            };
            self.host =
                join_ports(&hosts, &port).ok_or("has different numbers of hosts and ports")?;
        }
        if self.database.is_empty() {
            self.database = known
                .database
                .as_deref()
                .map(encode_component)
                .unwrap_or_default();
        }
        let more = options.into_iter().map(|(key, value)| {
            let value = encode_component(&value).replace("%2F", "/");
            format!("{key}={value}")
        });
        self.options.extend(more);
        let at = if self.userinfo.is_empty() { "" } else { "@" };
        let query = if self.options.is_empty() {
            String::new()
        } else {
            format!("?{}", self.options.join("&"))
        };
        Ok(format!(
            "{}{at}{}/{}{query}",
            self.userinfo, self.host, self.database
        ))
    }
}
