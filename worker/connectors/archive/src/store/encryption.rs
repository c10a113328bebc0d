//! Encrypts each data and schema file in the age format (age-encryption.org/v1).
//!
//! The archive URL refers to the key as `?age=env:NAME` or `?age=/run/secrets/backup.key`. The key
//! must hold identities as written by `age-keygen`. Public keys are insufficient, because a backup
//! job reads its own files to verify them and to merge changes.

use common::base::error_code::Code;
use connector_base::{Error, Result};

/// File name suffix of encrypted objects.
pub(crate) const ENCRYPTED_SUFFIX: &str = ".age";

/// The age identities that encrypt and decrypt an archive.
pub(super) struct EncryptionKeys(inner::Keys);

impl EncryptionKeys {
    /// Parses the contents of an age identity file.
    pub(super) fn parse(text: &str) -> Result<EncryptionKeys> {
        // Never include key material in the error.
        let refused = |why| {
            Error::permanent(
                Code::ArchiveKey,
                format!("the archive encryption key {why}"),
            )
        };
        let keys = inner::Keys::parse(text).map_err(refused);
        Ok(EncryptionKeys(keys?))
    }

    pub(crate) fn encrypt(&self, data: &[u8]) -> Result<Vec<u8>> {
        // Encryption fails, for example, if X25519 and post-quantum recipients are mixed.
        let failed = |why| {
            let what = format!("cannot encrypt with the archive encryption key: {why}");
            Error::permanent(Code::ArchiveKey, what)
        };
        self.0.seal(data).map_err(failed)
    }

    /// Decrypts `data`. `path` is used only in error messages.
    pub(crate) fn decrypt(&self, path: &str, data: &[u8]) -> Result<Vec<u8>> {
        let failed =
            |why| Error::permanent(Code::ArchiveKey, format!("cannot decrypt {path}: {why}"));
        self.0.open(data).map_err(failed)
    }
}

mod inner {
    use std::io::{Read, Write};

    use age::{Decryptor, Encryptor, Identity, IdentityFile, Recipient};

    pub(super) struct Keys {
        pub recipients: Vec<String>,
        identities: Vec<Box<dyn Identity + Send + Sync>>,
    }

    /// Parses an age recipient. Recipients are stored as text because parsed ones cannot be shared
    /// between threads. X25519 keys are deprecated as not quantum-resistant, but they are short and
    /// the most widely used.
    #[allow(deprecated)]
    fn recipient(line: &str) -> Option<Box<dyn Recipient + Send>> {
        if let Ok(classic) = line.parse::<age::x25519::Recipient>() {
            return Some(Box::new(classic));
        }
        let modern = line.parse::<age::pq::Recipient>().ok()?;
        Some(Box::new(modern))
    }

    impl Keys {
        pub(super) fn parse(text: &str) -> Result<Keys, String> {
            let lines = text.lines().map(str::trim);
            let lines: Vec<&str> = lines
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .collect();
            if !lines.is_empty() && lines.iter().all(|line| recipient(line).is_some()) {
                return Err(
                    "is a public key, but the private key is required because a backup job \
                     reads its own files"
                        .to_owned(),
                );
            }
            let no_key =
                |_| "is not a valid age identity; use a key file created by age-keygen".to_owned();
            let file = IdentityFile::from_buffer(text.as_bytes()).map_err(no_key)?;
            let mut recipients = Vec::new();
            file.write_recipients_file(&mut recipients)
                .map_err(|_| "is empty".to_owned())?;
            let recipients = String::from_utf8_lossy(&recipients);
            Ok(Keys {
                recipients: recipients.lines().map(str::to_owned).collect(),
                identities: file.into_identities().map_err(|error| error.to_string())?,
            })
        }

        pub(super) fn seal(&self, data: &[u8]) -> Result<Vec<u8>, String> {
            let recipients: Vec<_> = self
                .recipients
                .iter()
                .filter_map(|line| recipient(line))
                .collect();
            let all = recipients.iter().map(|one| one.as_ref() as &dyn Recipient);
            let encryptor = Encryptor::with_recipients(all).map_err(|error| error.to_string())?;
            let mut sealed = Vec::with_capacity(data.len() + data.len() / 1_024 + 4_096);
            let written = encryptor.wrap_output(&mut sealed).and_then(|mut writer| {
                writer.write_all(data)?;
                writer.finish().map(drop)
            });
            written.map(|()| sealed).map_err(|error| error.to_string())
        }

        pub(super) fn open(&self, data: &[u8]) -> Result<Vec<u8>, String> {
            let decryptor = Decryptor::new_buffered(data).map_err(|error| error.to_string())?;
            let all = self
                .identities
                .iter()
                .map(|one| one.as_ref() as &dyn Identity);
            let mut reader = decryptor.decrypt(all).map_err(|error| error.to_string())?;
            let mut opened = Vec::with_capacity(data.len());
            reader
                .read_to_end(&mut opened)
                .map_err(|error| error.to_string())?;
            Ok(opened)
        }
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;
    use bytes::Bytes;
    use common::spec::job::Endpoint;
    use connector_base::shared::connection::secrets::Secrets;

    use super::*;
    use crate::store::object_operations::StoreFolder;

    #[test]
    fn encryption_round_trips_and_detects_tampering() {
        let identity = age::pq::Identity::generate().to_string();
        let file = format!("# created: today\n{}\n", identity.expose_secret());
        let keys = EncryptionKeys::parse(&file).expect("an identity");
        let sealed = keys.encrypt(b"rows").expect("encrypted");
        assert!(sealed.starts_with(b"age-encryption.org/v1"));
        assert_eq!(keys.decrypt("x", &sealed).expect("decrypted"), b"rows");
        let public = EncryptionKeys::parse(&keys.0.recipients.join("\n")).err();
        assert!(
            public
                .expect("a public key is rejected")
                .to_string()
                .contains("a public key")
        );
        for at in [0, sealed.len() - 1] {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert!(
                keys.decrypt("x", &damaged).is_err() && keys.decrypt("x", &sealed[..at]).is_err()
            );
        }
    }

    /// Generates an X25519 identity, the default of `age-keygen`.
    #[allow(deprecated)]
    fn classic() -> age::x25519::Identity {
        age::x25519::Identity::generate()
    }

    #[test]
    fn mixed_key_types_are_rejected() {
        let (classic, modern) = (
            classic().to_string(),
            age::pq::Identity::generate().to_string(),
        );
        let both = format!("{}\n{}\n", classic.expose_secret(), modern.expose_secret());
        let sealed = EncryptionKeys::parse(&both).and_then(|keys| keys.encrypt(b"rows"));
        let refused = sealed.expect_err("the key types cannot be mixed");
        assert_eq!(refused.failure.code, Code::ArchiveKey);
    }

    #[tokio::test]
    async fn encrypted_archive_requires_the_matching_key() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("backup.key");
        let archive = |key: &str| {
            std::fs::write(&file, key).expect("written");
            let endpoint = Endpoint {
                url: format!(
                    "file://{}/shop?age={}",
                    dir.path().display(),
                    file.display()
                ),
                password: None,
            };
            StoreFolder::open(&endpoint, &Secrets::default()).expect("a folder")
        };
        let key = classic().to_string();
        let keyed = archive(key.expose_secret());
        let rows = keyed.write("data/0.parquet", Bytes::from_static(b"rows of the shop"));
        let stored = rows.await.expect("written");
        let raw = keyed
            .get(&stored.path)
            .await
            .expect("read")
            .expect("the file exists");
        assert!(
            stored.path.ends_with(ENCRYPTED_SUFFIX) && raw.starts_with(b"age-encryption.org/v1")
        );
        assert_eq!(keyed.read(&stored).await.expect("read"), "rows of the shop");
        let other = archive(classic().to_string().expose_secret());
        let none = StoreFolder::in_folder(&dir.path().join("shop"));
        for archive in [other, none] {
            let refused = archive
                .read(&stored)
                .await
                .expect_err("the file is encrypted");
            assert_eq!(refused.failure.code, Code::ArchiveKey);
        }
    }

    #[test]
    fn invalid_key_is_rejected_without_being_echoed() {
        for text in ["", "hunter2", "age1hunter2"] {
            let error = EncryptionKeys::parse(text)
                .err()
                .expect("the key is invalid");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
