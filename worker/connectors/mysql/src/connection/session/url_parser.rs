//! Parses a MySQL endpoint URL into connection settings.

use std::path::PathBuf;

use common::base::error_code::Code;
use common::engine::server_url::{MAINTENANCE_OPTION, SESSION_ATTRS_OPTION};
use common::spec::group::database_schemas::DATABASES_OPTION;
use common::spec::job::Endpoint;
use connector_base::Error;
use connector_base::shared::connection::host_list::HostList;
use connector_base::shared::connection::percent_decoding::decode;
use connector_base::shared::connection::pool::ConnectionPool;
use connector_base::shared::connection::secrets::Password;
use connector_base::shared::tls::ClientCertificate;
use url::Url;

use super::MysqlHost;
use crate::connection::handshake::MysqlConnectOptions;
use crate::connection::tls_options::MysqlSslMode;

impl MysqlHost {
    /// Parses a URL of the form
    /// `mysql://user@host:port,…/database?ssl-mode=…&socket=…&local-infile=off`.
    pub fn new(endpoint: &Endpoint, password: Password) -> Result<MysqlHost, Error> {
        let mut no_infile = false;
        let options = HostList::parse(&endpoint.url, &password, |url, password| {
            let options;
            (options, no_infile) = parse_single_host(url, password)?;
            Ok(options)
        })?;
        let addresses = Vec::from_iter(options.all().iter().map(MysqlConnectOptions::address));
        Ok(MysqlHost {
            pool: ConnectionPool::new(endpoint, password.current()?.as_ref()),
            name: format!(
                "{}@{}/{}",
                options.user,
                addresses.join(","),
                options.database
            ),
            database: options.database.clone(),
            options,
            no_infile,
            selection: endpoint.databases(),
            instance: None,
        })
    }
}

/// Returns the connection settings of a URL with one host, and whether it has `local-infile=off`.
fn parse_single_host(url: &str, password: Password) -> Result<(MysqlConnectOptions, bool), Error> {
    let usage = |what: &str| Error::permanent(Code::Usage, format!("invalid MySQL URL: {what}"));
    let url = Url::parse(url).map_err(|error| usage(&error.to_string()))?;
    let text = |part: &str| {
        decode(part).ok_or_else(|| usage("a percent-encoded component is not valid UTF-8"))
    };
    let user = match url.username() {
        "" => return Err(usage("the user name is missing")),
        user => text(user)?,
    };
    let host = match url.host() {
        None => "localhost".to_owned(),
        Some(url::Host::Ipv6(address)) => address.to_string(),
        Some(host) => text(&host.to_string())?,
    };
    let port = url.port().unwrap_or(3306);
    let database = text(url.path().trim_start_matches('/'))?;
    if database.is_empty() {
        return Err(usage("the database name is missing"));
    }
    let (mut no_infile, mut compress, mut socket) = (false, false, None);
    let (mut mode, mut roots) = (None, Vec::new());
    let (mut certificate, mut secret) = (None, None);
    for (key, value) in url.query_pairs() {
        match (key.as_ref(), value.as_ref()) {
            ("socket", path) => socket = Some(path.to_owned()),
            ("local-infile", "off") => no_infile = true,
            ("local-infile", "on") | ("storage-engine", "keep" | "innodb") => {}
            ("compress", "on" | "off") => compress = value == "on",
            ("ssl-mode", text) => mode = Some(MysqlSslMode::parse(text).map_err(usage)?),
            ("ssl-ca", path) => roots.push(PathBuf::from(path)),
            ("ssl-cert", path) => certificate = Some(PathBuf::from(path)),
            ("ssl-key", path) => secret = Some(PathBuf::from(path)),
            (DATABASES_OPTION | MAINTENANCE_OPTION | SESSION_ATTRS_OPTION, _) => {}
            (other, _) => {
                return Err(usage(&format!(
                    "option {other:?} is unknown or has an invalid value; supported options \
                     are socket, local-infile and compress (on or off), ssl-mode, ssl-ca, \
                     ssl-cert, ssl-key and storage-engine (keep or innodb)"
                )));
            }
        }
    }
    let own = ClientCertificate::of(certificate, secret).map_err(|why| usage(&why))?;
    let (mode, tls) = MysqlSslMode::resolve(mode, roots, own, socket.is_some());
    let options = MysqlConnectOptions {
        host,
        port,
        socket,
        user,
        database,
        password,
        mode,
        tls,
        compress,
    };
    Ok((options, no_infile))
}

#[cfg(test)]
mod tests {
    use connector_base::shared::tls::TlsVerification;

    use super::*;

    fn parse_host(url: &str) -> Result<MysqlHost, Error> {
        let endpoint = Endpoint::new(url);
        MysqlHost::new(&endpoint, Password::default())
    }

    #[test]
    fn parses_percent_encoded_and_socket_urls() {
        let host = parse_host("mysql://a%40b@[::1]/my%20db?ssl-mode=disabled").expect("valid");
        assert_eq!(
            (host.name.as_str(), host.database.as_str()),
            ("a@b@::1:3306/my db", "my db")
        );
        let by_socket = parse_host("mysql://u@h/db?socket=/run/s.sock&ssl-ca=/ca.pem");
        let by_socket = by_socket.expect("valid");
        assert_eq!(by_socket.name, "u@/run/s.sock/db");
        assert_eq!(by_socket.options.mode, MysqlSslMode::Disabled);
    }

    #[test]
    fn tls_is_preferred_and_ssl_ca_implies_verification() {
        let plain = parse_host("mysql://u@h/db").expect("valid");
        assert_eq!(plain.options.mode, MysqlSslMode::Preferred);
        let host = parse_host("mysql://u@h/db?ssl-ca=/ca.pem").expect("valid");
        assert_eq!(host.options.tls.verify, TlsVerification::Chain);
        assert_eq!(host.options.mode, MysqlSslMode::VerifyCa);
    }

    #[test]
    fn invalid_url_is_a_usage_error() {
        for url in ["mysql://h/db", "mysql://u@h", "mysql://u@h/db?colour=red"] {
            let error = parse_host(url).err().expect(url);
            assert_eq!(error.failure.code, Code::Usage, "{url}");
        }
    }
}
