//! Resolves an archive URL to a client for a local directory, S3, Google Cloud Storage or Azure,
//! without contacting the store.
//!
//! Credentials come from the provider's standard locations. Alternatively, the URL's user name
//! gives an access key ID or account, and the endpoint's password gives the secret.

use std::path::PathBuf;
use std::sync::Arc;

use common::code::Code;
use common::job::Endpoint;
use object_store::ObjectStore;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use secrecy::ExposeSecret;
use url::Url;

use super::client::{Asked, Options, client, retries, unusable, usage};
use super::s3;
use super::seal::Keys;
use crate::connector::{Error, Result};
use crate::secret::Secrets;

/// The object store and path prefix of an archive.
pub struct Place {
    pub store: Arc<dyn ObjectStore>,
    /// Path of the archive within the store.
    pub prefix: Path,
    /// The URL without credentials, for use in messages.
    pub shown: String,
    /// The directory, if the archive is on the local file system.
    pub folder: Option<PathBuf>,
    /// Keys for the data and schema files, if the archive is encrypted.
    pub keys: Option<Arc<Keys>>,
}

impl Place {
    /// Returns the location of the parent folder.
    pub fn around(&self) -> Place {
        let shown = self.shown.trim_end_matches('/');
        Place {
            store: Arc::clone(&self.store),
            prefix: self.prefix.parent().unwrap_or_default(),
            shown: shown
                .rsplit_once('/')
                .map_or(shown, |(around, _)| around)
                .to_owned(),
            folder: { self.folder.as_deref() }
                .and_then(std::path::Path::parent)
                .map(std::path::Path::to_owned),
            keys: self.keys.clone(),
        }
    }
}

/// Parses the URL of `endpoint` and creates the client for its store.
pub fn of(endpoint: &Endpoint, secrets: &Secrets) -> Result<Place> {
    let url =
        Url::parse(&endpoint.url).map_err(|error| usage(format!("cannot be parsed: {error}")))?;
    let options = Options::of(&url)?;
    let keys = match &options.age {
        Some(reference) => {
            let keys = Keys::parse(secrets.find(reference)?.expose_secret())?;
            Some(Arc::new(keys))
        }
        None => None,
    };
    if url.scheme() == "file" {
        return folder(&url, keys);
    }
    let bucket = url.host_str().filter(|host| !host.is_empty());
    let bucket = bucket.ok_or_else(|| usage("has no bucket name: use the form s3://BUCKET/FOLDER"))?;
    let secret = secrets.resolve(endpoint)?;
    // reqwest is built without a default crypto provider and panics if none is installed. An
    // already installed provider is fine.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let asked = Asked {
        bucket,
        user: Some(url.username()).filter(|user| !user.is_empty()),
        secret: secret.as_ref(),
        options: &options,
    };
    let store = match url.scheme() {
        "s3" => s3::store(&asked, &std::env::vars_os().filter_map(text).collect()),
        "gs" => google(&asked),
        "az" => azure(&asked),
        other => return Err(usage(format!("has an unknown scheme {other}"))),
    }?;
    let prefix = Path::from_url_path(url.path());
    let prefix = prefix.map_err(|error| usage(format!("has an invalid path: {error}")))?;
    Ok(Place {
        store,
        prefix,
        shown: format!("{}://{bucket}{}", url.scheme(), url.path()),
        folder: None,
        keys,
    })
}

fn text(pair: (std::ffi::OsString, std::ffi::OsString)) -> Option<(String, String)> {
    Some((pair.0.into_string().ok()?, pair.1.into_string().ok()?))
}

fn folder(url: &Url, keys: Option<Arc<Keys>>) -> Result<Place> {
    let wrong = || usage("is not a valid local path: use the form file:///PATH");
    if url.query_pairs().any(|(name, _)| name != "age") {
        return Err(usage("of a local directory supports only the option ?age="));
    }
    let folder = url.to_file_path().map_err(|()| wrong())?;
    let prefix = Path::from_absolute_path(&folder).map_err(|_| wrong())?;
    Ok(Place {
        // Use fsync so that acknowledged writes survive a machine crash.
        store: Arc::new(LocalFileSystem::new().with_fsync(true)),
        prefix,
        shown: folder.display().to_string(),
        folder: Some(folder),
        keys,
    })
}

fn google(asked: &Asked<'_>) -> Result<Arc<dyn ObjectStore>> {
    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_bucket_name(asked.bucket)
        .with_client_options(client(asked.options.endpoint.as_deref()))
        .with_retry(retries());
    if let Some(endpoint) = &asked.options.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    if let Some(key) = asked.secret {
        builder = builder.with_service_account_key(key.expose_secret());
    }
    if !google_has_credentials(&builder) {
        may_ask_for_role(asked, "GOOGLE_APPLICATION_CREDENTIALS")?;
    }
    let store = builder.build().map_err(|error| unusable(asked, &error))?;
    Ok(Arc::new(store))
}

fn azure(asked: &Asked<'_>) -> Result<Arc<dyn ObjectStore>> {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(asked.bucket)
        .with_client_options(client(asked.options.endpoint.as_deref()))
        .with_retry(retries());
    if let Some(endpoint) = &asked.options.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    if let Some(account) = asked.user {
        builder = builder.with_account(account);
    }
    if let Some(key) = asked.secret {
        builder = builder.with_access_key(key.expose_secret());
    }
    if !azure_has_credentials(&builder) {
        let names = "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY";
        may_ask_for_role(asked, names)?;
    }
    let store = builder.build().map_err(|error| unusable(asked, &error))?;
    Ok(Arc::new(store))
}

/// Fails if `AWS_EC2_METADATA_DISABLED` is true. Without explicit credentials, `object_store` would
/// query the instance metadata service.
fn may_ask_for_role(asked: &Asked<'_>, names: &str) -> Result<()> {
    let said = std::env::var("AWS_EC2_METADATA_DISABLED");
    if !said.is_ok_and(|said| said.eq_ignore_ascii_case("true")) {
        return Ok(());
    }
    let what = format!(
        "no credentials for bucket {}: set {names} (instance role lookup is disabled by \
         AWS_EC2_METADATA_DISABLED)",
        asked.bucket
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
    let usual = std::env::var_os("HOME").map(|home| {
        PathBuf::from(home).join(".config/gcloud/application_default_credentials.json")
    });
    let is_given = |key: &GoogleConfigKey| builder.get_config_value(key).is_some();
    given.iter().any(is_given)
        || unsigned.is_some_and(|said| said.eq_ignore_ascii_case("true"))
        || usual.is_some_and(|file| file.exists())
}

/// Returns whether a complete set of Azure credentials is configured. `object_store` ignores
/// incomplete sets.
fn azure_has_credentials(builder: &MicrosoftAzureBuilder) -> bool {
    use AzureConfigKey as Key;
    let value = |key: &Key| builder.get_config_value(key);
    let is = |key: &Key| value(key).is_some_and(|said| said.eq_ignore_ascii_case("true"));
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
            let is_whole = |keys: &&[Key]| keys.iter().all(|key| value(key).is_some());
            is(&Key::UseAzureCli) || given.iter().any(is_whole)
        }
        Some(kind) => kind != "managed_identity",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(url: &str) -> Result<Place> {
        let endpoint = Endpoint::new(url);
        of(&endpoint, &Secrets::default())
    }

    #[test]
    fn half_of_azure_s_credentials_are_none() {
        let none = MicrosoftAzureBuilder::new().with_account("a");
        assert!(!azure_has_credentials(&none));
        let half = none.clone().with_client_id("c");
        assert!(!azure_has_credentials(&half));
        let whole = none.with_access_key("k");
        assert!(azure_has_credentials(&whole));
        let role = whole.with_config(AzureConfigKey::CredentialType, "managed_identity");
        assert!(!azure_has_credentials(&role));
    }

    #[test]
    fn a_folder_may_have_any_name() {
        let place = place("file:///srv/my%20back%C3%BCps/50%25").expect("a place");
        assert_eq!(place.shown, "/srv/my backüps/50%");
        assert_eq!(place.prefix.as_ref(), "srv/my backüps/50%");
    }

    #[test]
    fn what_a_url_can_t_say_is_refused() {
        for url in [
            "file://elsewhere/srv",
            "file:///srv?region=x",
            "s3:///shop",
            "s3://b/shop?colour=red",
            "s3://b/shop?path-style=maybe",
        ] {
            let error = place(url).err().expect(url);
            assert_eq!(error.failure.code, Code::Usage, "{url}");
        }
    }
}
