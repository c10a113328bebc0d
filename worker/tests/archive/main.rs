//! Tests of archive storage in a local directory and on a real S3 server behind a fault-injecting
//! proxy.

mod backup_catalog;
mod object_storage;

use bytes::Bytes;
use common::spec::job::{Endpoint, SecretRef};
use connector_archive::StoreFolder;
use connector_base::shared::connection::secrets::Secrets;

// Some proxy faults are used only by the integration tests.

/// Opens the archive at a URL with explicit credentials, so that environment variables have no
/// effect.
fn open_archive(url: &str) -> StoreFolder {
    open_with_secret(url, "secret")
}

fn open_with_secret(url: &str, secret: &str) -> StoreFolder {
    let mut secrets = Secrets::default();
    secrets.insert("target", secret.into());
    let is_folder = url.starts_with("file:");
    let endpoint = Endpoint {
        url: url.replacen("s3://", "s3://sterna@", 1),
        password: (!is_folder).then(|| SecretRef::Session("target".to_owned())),
    };
    StoreFolder::open(&endpoint, &secrets).expect("a valid URL")
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
