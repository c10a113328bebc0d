//! Tests of archive storage in a local directory and on a real S3 server behind a fault-injecting
//! proxy.

mod bucket;
#[path = "../../../tests/harness/ports.rs"]
mod ports;
// Some proxy faults are used only by the integration tests.
#[allow(dead_code)]
#[path = "../../../tests/harness/proxy.rs"]
mod proxy;
#[path = "../../../tests/harness/s3.rs"]
mod s3;
mod shelf;
#[path = "../../../tests/harness/skip.rs"]
mod skip;

use bytes::Bytes;
use common::job::{Endpoint, SecretRef};
use worker::connector::archive::Bucket;
use worker::secret::Secrets;

/// Opens the archive at a URL with explicit credentials, so that environment variables have no
/// effect.
fn open(url: &str) -> Bucket {
    open_with(url, "secret")
}

fn open_with(url: &str, secret: &str) -> Bucket {
    let mut secrets = Secrets::default();
    secrets.insert("target", secret.into());
    let is_folder = url.starts_with("file:");
    let endpoint = Endpoint {
        url: url.replacen("s3://", "s3://sterna@", 1),
        password: (!is_folder).then(|| SecretRef::Session("target".to_owned())),
    };
    Bucket::open(&endpoint, &secrets).expect("a valid URL")
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
