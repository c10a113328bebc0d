//! Resolves an archive URL to a client for a local directory, S3, Google Cloud Storage or Azure,
//! without contacting the store.
//!
//! Credentials come from the provider's standard locations. Alternatively, the URL's user name
//! gives an access key ID or account, and the endpoint's password gives the secret.

use std::path::PathBuf;
use std::sync::Arc;

use common::base::error_code::Code;
use common::spec::job::Endpoint;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Error, Result};
use object_store::ObjectStore;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use secrecy::ExposeSecret;
use url::Url;

use super::client_config::{
    ArchiveUrlOptions, StoreClientConfig, client_build_error, client_options_from_env, invalid_url,
    retry_config,
};
use super::encryption::EncryptionKeys;
use super::s3;

/// The object store and path prefix of an archive.
pub(super) struct ArchiveLocation {
    pub store: Arc<dyn ObjectStore>,
    /// Path of the archive within the store.
    pub prefix: Path,
    /// The URL without credentials, for use in messages.
    pub display_url: String,
    /// The directory, if the archive is on the local file system.
    pub local_dir: Option<PathBuf>,
    /// Keys for the data and schema files, if the archive is encrypted.
    pub keys: Option<Arc<EncryptionKeys>>,
}

impl ArchiveLocation {
    /// Returns the location of the parent folder.
    pub(super) fn parent(&self) -> ArchiveLocation {
        let shown = self.display_url.trim_end_matches('/');
        ArchiveLocation {
            store: Arc::clone(&self.store),
            prefix: self.prefix.parent().unwrap_or_default(),
            display_url: shown
                .rsplit_once('/')
                .map_or(shown, |(parent, _)| parent)
                .to_owned(),
            local_dir: { self.local_dir.as_deref() }
                .and_then(std::path::Path::parent)
                .map(std::path::Path::to_owned),
            keys: self.keys.clone(),
        }
    }
}

/// Parses the URL of `endpoint` and creates the client for its store.
pub(crate) fn resolve_location(endpoint: &Endpoint, secrets: &Secrets) -> Result<ArchiveLocation> {
    let url = Url::parse(&endpoint.url)
        .map_err(|error| invalid_url(format!("cannot be parsed: {error}")))?;
    let options = ArchiveUrlOptions::from_url(&url)?;
    let keys = match &options.age {
        Some(reference) => {
            let keys = EncryptionKeys::parse(secrets.find(reference)?.expose_secret())?;
            Some(Arc::new(keys))
        }
        None => None,
    };
    if url.scheme() == "file" {
        return local_location(&url, keys);
    }
    let bucket = url.host_str().filter(|host| !host.is_empty());
    let bucket =
        bucket.ok_or_else(|| invalid_url("has no bucket name: use the form s3://BUCKET/FOLDER"))?;
    let secret = secrets.resolve(endpoint)?;
    // reqwest is built without a default crypto provider and panics if none is installed. An
    // already installed provider is fine.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let config = StoreClientConfig {
        bucket,
        user: Some(url.username()).filter(|user| !user.is_empty()),
        secret: secret.as_ref(),
        options: &options,
    };
    let store = match url.scheme() {
        "s3" => s3::build_s3_store(
            &config,
            &std::env::vars_os().filter_map(utf8_pair).collect(),
        ),
        "gs" => build_gcs_store(&config),
        "az" => build_azure_store(&config),
        other => return Err(invalid_url(format!("has an unknown scheme {other}"))),
    }?;
    let prefix = Path::from_url_path(url.path());
    let prefix = prefix.map_err(|error| invalid_url(format!("has an invalid path: {error}")))?;
    Ok(ArchiveLocation {
        store,
        prefix,
        display_url: format!("{}://{bucket}{}", url.scheme(), url.path()),
        local_dir: None,
        keys,
    })
}

fn utf8_pair(pair: (std::ffi::OsString, std::ffi::OsString)) -> Option<(String, String)> {
    Some((pair.0.into_string().ok()?, pair.1.into_string().ok()?))
}

fn local_location(url: &Url, keys: Option<Arc<EncryptionKeys>>) -> Result<ArchiveLocation> {
    let wrong = || invalid_url("is not a valid local path: use the form file:///PATH");
    if url
        .query_pairs()
        .any(|(name, _)| name != "age" && name != "definitions")
    {
        return Err(invalid_url(
            "of a local directory supports only the options ?age= and ?definitions=",
        ));
    }
    let folder = url.to_file_path().map_err(|()| wrong())?;
    let prefix = Path::from_absolute_path(&folder).map_err(|_| wrong())?;
    Ok(ArchiveLocation {
        // Use fsync so that acknowledged writes survive a machine crash.
        store: Arc::new(LocalFileSystem::new().with_fsync(true)),
        prefix,
        display_url: folder.display().to_string(),
        local_dir: Some(folder),
        keys,
    })
}

fn build_gcs_store(config: &StoreClientConfig<'_>) -> Result<Arc<dyn ObjectStore>> {
    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_bucket_name(config.bucket)
        .with_client_options(client_options_from_env(config, "GOOGLE_")?)
        .with_retry(retry_config());
    if let Some(endpoint) = &config.options.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    if let Some(key) = config.secret {
        builder = builder.with_service_account_key(key.expose_secret());
    }
    if !google_has_credentials(&builder) {
        require_metadata_enabled(config, "GOOGLE_APPLICATION_CREDENTIALS")?;
    }
    let store = builder
        .build()
        .map_err(|error| client_build_error(config, &error))?;
    Ok(Arc::new(store))
}

fn build_azure_store(config: &StoreClientConfig<'_>) -> Result<Arc<dyn ObjectStore>> {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(config.bucket)
        .with_client_options(client_options_from_env(config, "AZURE_")?)
        .with_retry(retry_config());
    if let Some(endpoint) = &config.options.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    if let Some(account) = config.user {
        builder = builder.with_account(account);
    }
    if let Some(key) = config.secret {
        builder = builder.with_access_key(key.expose_secret());
    }
    if !azure_has_credentials(&builder) {
        let names = "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY";
        require_metadata_enabled(config, names)?;
    }
    let store = builder
        .build()
        .map_err(|error| client_build_error(config, &error))?;
    Ok(Arc::new(store))
}

/// Fails if `AWS_EC2_METADATA_DISABLED` is true. Without explicit credentials, `object_store` would
/// query the instance metadata service.
fn require_metadata_enabled(config: &StoreClientConfig<'_>, names: &str) -> Result<()> {
    let disabled = std::env::var("AWS_EC2_METADATA_DISABLED");
    if !disabled.is_ok_and(|disabled| disabled.eq_ignore_ascii_case("true")) {
        return Ok(());
    }
    let what = format!(
        "no credentials for bucket {}: set {names} (instance role lookup is disabled by \
         AWS_EC2_METADATA_DISABLED)",
        config.bucket
    );
    Err(Error::permanent(Code::AccessDenied, what))
}

fn google_has_credentials(builder: &GoogleCloudStorageBuilder) -> bool {
    let given = [
        GoogleConfigKey::ServiceAccount,
        GoogleConfigKey::ServiceAccountKey,
        GoogleConfigKey::ApplicationCredentials,
        GoogleConfigKey::BearerToken,
    ];
    let unsigned = builder.get_config_value(&GoogleConfigKey::SkipSignature);
    let default_file = std::env::var_os("HOME").map(|home| {
        PathBuf::from(home).join(".config/gcloud/application_default_credentials.json")
    });
    let is_given = |key: &GoogleConfigKey| builder.get_config_value(key).is_some();
    given.iter().any(is_given)
        || unsigned.is_some_and(|value| value.eq_ignore_ascii_case("true"))
        || default_file.is_some_and(|file| file.exists())
}

/// Returns whether a complete set of Azure credentials is configured. `object_store` ignores
/// incomplete sets.
fn azure_has_credentials(builder: &MicrosoftAzureBuilder) -> bool {
    use AzureConfigKey as Key;
    let value = |key: &Key| builder.get_config_value(key);
    let is = |key: &Key| value(key).is_some_and(|text| text.eq_ignore_ascii_case("true"));
    if is(&Key::SkipSignature) || is(&Key::UseEmulator) || value(&Key::MsiEndpoint).is_some() {
        return true;
    }
    let given: [&[Key]; 6] = [
        &[Key::Token],
        &[Key::AccessKey],
        &[Key::SasKey],
        &[Key::ClientId, Key::AuthorityId, Key::ClientSecret],
        &[Key::ClientId, Key::AuthorityId, Key::FederatedTokenFile],
        &[
            Key::FabricTokenServiceUrl,
            Key::FabricWorkloadHost,
            Key::FabricSessionToken,
            Key::FabricClusterIdentifier,
        ],
    ];
    match value(&Key::CredentialType).as_deref() {
        None | Some("auto") => {
            let is_complete = |keys: &&[Key]| keys.iter().all(|key| value(key).is_some());
            is(&Key::UseAzureCli) || given.iter().any(is_complete)
        }
        Some(kind) => kind != "managed_identity",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_url(url: &str) -> Result<ArchiveLocation> {
        let endpoint = Endpoint::new(url);
        resolve_location(&endpoint, &Secrets::default())
    }

    #[test]
    fn incomplete_azure_credentials_are_ignored() {
        let none = MicrosoftAzureBuilder::new().with_account("a");
        assert!(!azure_has_credentials(&none));
        let half = none.clone().with_client_id("c");
        assert!(!azure_has_credentials(&half));
        let complete = none.with_access_key("k");
        assert!(azure_has_credentials(&complete));
        let role = complete.with_config(AzureConfigKey::CredentialType, "managed_identity");
        assert!(!azure_has_credentials(&role));
    }

    #[test]
    fn local_paths_are_percent_decoded() {
        let location = resolve_url("file:///srv/my%20back%C3%BCps/50%25").expect("a place");
        assert_eq!(location.display_url, "/srv/my backüps/50%");
        assert_eq!(location.prefix.as_ref(), "srv/my backüps/50%");
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for url in [
            "file://elsewhere/srv",
            "file:///srv?region=x",
            "s3:///shop",
            "s3://b/shop?colour=red",
            "s3://b/shop?path-style=maybe",
        ] {
            let error = resolve_url(url).err().expect(url);
            assert_eq!(error.failure.code, Code::Usage, "{url}");
        }
    }
}
