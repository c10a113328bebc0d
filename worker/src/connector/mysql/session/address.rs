//! What an endpoint's URL says of a server.

use std::path::PathBuf;
use std::time::Duration;

use common::code::Code;
use common::job::Endpoint;
use mysql_async::OptsBuilder;
use secrecy::{ExposeSecret, SecretString};
use url::Url;

use super::Host;
use super::tls::Mode;
use crate::connector::Error;
use crate::connector::percent::decode;
use crate::connector::tls::ClientCertificate;

/// What holds for every connection.
fn ours() -> OptsBuilder {
    OptsBuilder::default()
        // The server's own socket path says nothing about this machine.
        .prefer_socket(false)
        // Affected rows = rows matched, so that an UPDATE that changes nothing counts.
        .client_found_rows(true)
        .tcp_keepalive(Some(Duration::from_secs(30)))
        .stmt_cache_size(0)
        .wait_timeout(Some(3_600))
        // A row may be as long as all its cells together.
        .max_allowed_packet(Some(1 << 30))
}

impl Host {
    /// Reads `mysql://user@host:port/database?ssl-mode=…&socket=…&local-infile=off`.
    pub fn new(endpoint: &Endpoint, password: Option<&SecretString>) -> Result<Host, Error> {
        let usage = |what: &str| {
            Error::permanent(
                Code::Usage,
                format!("the URL of the MySQL endpoint: {what}"),
            )
        };
        let url = Url::parse(&endpoint.url).map_err(|error| usage(&error.to_string()))?;
        let text = |part: &str| decode(part).ok_or_else(|| usage("a part of it is not UTF-8"));
        let user = match url.username() {
            "" => return Err(usage("the user is missing")),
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
            return Err(usage("the database is missing"));
        }
        let mut builder = ours()
            .ip_or_hostname(host.clone())
            .tcp_port(port)
            .user(Some(user.clone()))
            .db_name(Some(database.clone()))
            .pass(password.map(|password| password.expose_secret().to_owned()));
        let (mut no_infile, mut place) = (false, format!("{host}:{port}"));
        let mut by_socket = false;
        let (mut mode, mut roots) = (Mode::Unsaid, Vec::new());
        let (mut certificate, mut secret) = (None, None);
        for (key, value) in url.query_pairs() {
            match (key.as_ref(), value.as_ref()) {
                ("socket", path) => {
                    path.clone_into(&mut place);
                    by_socket = true;
                    builder = builder.socket(Some(path.to_owned()));
                }
                ("local-infile", "off") => no_infile = true,
                ("local-infile", "on") => {}
                ("ssl-mode", text) => mode = Mode::parse(text).map_err(usage)?,
                ("ssl-ca", path) => roots.push(PathBuf::from(path)),
                ("ssl-cert", path) => certificate = Some(PathBuf::from(path)),
                ("ssl-key", path) => secret = Some(PathBuf::from(path)),
                (other, _) => return Err(usage(&format!("{other:?} is no option of it"))),
            }
        }
        let name = format!("{user}@{place}/{database}");
        let own = ClientCertificate::of(certificate, secret).map_err(|why| usage(&why))?;
        let mode = mode.with(&roots, own.as_ref(), by_socket);
        let trusted = mode.trusted(roots, own);
        let (opts, otherwise) = mode.ways(builder, &trusted);
        Ok(Host {
            opts,
            otherwise,
            trusted,
            database,
            name,
            no_infile,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::tls::Trust;

    fn host(url: &str) -> Result<Host, Error> {
        let endpoint = Endpoint::new(url);
        Host::new(&endpoint, None)
    }

    #[test]
    fn urls_are_read_with_their_escapes() {
        let host = host("mysql://a%40b@[::1]/my%20db?ssl-mode=disabled").expect("valid");
        assert_eq!(
            (host.name.as_str(), host.database.as_str()),
            ("a@b@::1:3306/my db", "my db")
        );
        let by_socket = self::host("mysql://u@h/db?socket=/run/s.sock&ssl-ca=/ca.pem");
        let by_socket = by_socket.expect("valid");
        assert_eq!(by_socket.name, "u@/run/s.sock/db");
        assert!(by_socket.ways().0.ssl_opts().is_none());
    }

    #[test]
    fn who_names_whom_to_trust_speaks_to_nobody_else() {
        let host = host("mysql://u@h/db?ssl-ca=/ca.pem").expect("valid");
        assert_eq!(host.trusted.trust, Trust::Chain);
        let (opts, otherwise) = host.ways();
        assert!(opts.ssl_opts().is_some() && otherwise.is_none());
    }

    #[test]
    fn a_wrong_url_says_what_is_wrong() {
        for url in ["mysql://h/db", "mysql://u@h", "mysql://u@h/db?colour=red"] {
            let error = host(url).err().expect(url);
            assert_eq!(error.failure.code, Code::Usage, "{url}");
        }
    }
}
