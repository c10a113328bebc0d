//! The HTTP client of hooks and throttle checks.

use reqwest::Client;
use reqwest::redirect::Policy;

/// Returns a client for `url`. It follows no redirects, and needs CA certificates only for HTTPS.
pub(crate) fn build(url: &str) -> reqwest::Result<Client> {
    // Other code in this process may have installed the same provider already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let builder = || Client::builder().redirect(Policy::none());
    match builder().build() {
        Err(_) if url.starts_with("http:") => builder().tls_certs_only([]).build(),
        built => built,
    }
}
