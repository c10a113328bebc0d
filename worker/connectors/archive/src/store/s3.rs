//! Builds a client for S3 and S3-compatible servers. Credentials come from the URL, the
//! environment, a profile in `~/.aws` or the instance role, in that order.

use std::sync::Arc;

use common::base::error_code::Code;
use connector_base::{Error, Result};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum};
use object_store::{ObjectStore, StaticCredentialProvider};
use secrecy::ExposeSecret;

use super::aws_profile::{self, AwsProfile};
use super::client_config::{
    EnvVariables, StoreClientConfig, client_build_error, client_options, retry_config,
};

pub(crate) fn build_s3_store(
    config: &StoreClientConfig<'_>,
    variables: &EnvVariables,
) -> Result<Arc<dyn ObjectStore>> {
    let store = configure_builder(config, variables)?.build();
    Ok(Arc::new(
        store.map_err(|error| client_build_error(config, &error))?,
    ))
}

fn configure_builder(
    config: &StoreClientConfig<'_>,
    variables: &EnvVariables,
) -> Result<AmazonS3Builder> {
    let options = config.options;
    let profile_name = options.profile.as_deref();
    let profile = aws_profile::load_profile(profile_name, variables).map_err(access_denied)?;
    let from_profile = |key: &str| profile.get(key).cloned();
    let variable = |name: &str| variables.get(name).cloned();
    let endpoint = { options.endpoint.clone() }
        .or_else(|| variable("AWS_ENDPOINT_URL_S3"))
        .or_else(|| variable("AWS_ENDPOINT_URL"))
        .or_else(|| variable("AWS_ENDPOINT"))
        .or_else(|| from_profile("endpoint_url"));
    let region = { options.region.clone() }
        .or_else(|| variable("AWS_REGION"))
        .or_else(|| variable("AWS_DEFAULT_REGION"))
        .or_else(|| from_profile("region"));

    let ca_bundle = variable("AWS_CA_BUNDLE").or_else(|| from_profile("ca_bundle"));

    let mut builder = AmazonS3Builder::new()
        .with_client_options(client_options(endpoint.as_deref(), ca_bundle.as_deref())?)
        // A bucket with Object Lock rejects uploads without a checksum.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_retry(retry_config());
    for (name, value) in variables
        .iter()
        .filter(|(name, _)| name.starts_with("AWS_"))
    {
        if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            builder = builder.with_config(key, value);
        }
    }
    builder = builder.with_bucket_name(config.bucket);
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    // Default to path style for custom endpoints, which lack per-bucket host names, and for bucket
    // names with dots, which do not match the TLS certificate.
    let dotted = config.bucket.contains('.');
    let by_path = options.path_style.unwrap_or(endpoint.is_some() || dotted);
    builder = builder.with_virtual_hosted_style_request(!by_path);
    if let Some(endpoint) = endpoint {
        let endpoint = if by_path {
            endpoint
        } else {
            endpoint.replacen("://", &format!("://{}.", config.bucket), 1)
        };
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    Ok(match find_credentials(config, variables, &profile)? {
        Some(found) => builder.with_credentials(Arc::new(StaticCredentialProvider::new(found))),
        // `object_store` obtains role credentials itself.
        None => builder,
    })
}

/// Returns the static credentials with the highest precedence, or `None` to use role credentials.
fn find_credentials(
    config: &StoreClientConfig<'_>,
    variables: &EnvVariables,
    profile: &AwsProfile,
) -> Result<Option<AwsCredential>> {
    if let Some(user) = config.user {
        let missing = "the archive URL has an access key ID but no secret access key: supply the secret \
             as the password";
        let secret = config
            .secret
            .ok_or_else(|| access_denied(missing.to_owned()))?;
        return Ok(Some(AwsCredential {
            key_id: user.to_owned(),
            secret_key: secret.expose_secret().to_owned(),
            token: None,
        }));
    }
    let lookup = |key: &str, secret: &str, token: &str, all: &EnvVariables| {
        Some(AwsCredential {
            key_id: all.get(key)?.clone(),
            secret_key: all.get(secret)?.clone(),
            token: all.get(token).cloned(),
        })
    };
    let names = (
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
    );
    let in_environment = lookup(names.0, names.1, names.2, variables);
    let names = (
        "aws_access_key_id",
        "aws_secret_access_key",
        "aws_session_token",
    );
    let in_profile = lookup(names.0, names.1, names.2, profile);
    // A profile named in the URL overrides the environment.
    let found = match config.options.profile {
        Some(_) => in_profile,
        None => in_environment.or(in_profile),
    };
    if found.is_some() {
        return Ok(found);
    }
    require_role_lookup(config, variables, profile)?;
    Ok(None)
}

/// Fails if a client without static credentials cannot fall back to a role or to unsigned requests.
fn require_role_lookup(
    config: &StoreClientConfig<'_>,
    variables: &EnvVariables,
    profile: &AwsProfile,
) -> Result<()> {
    let unsupported = [
        "role_arn",
        "sso_session",
        "sso_start_url",
        "credential_process",
    ];
    if let Some(key) = unsupported.iter().find(|key| profile.contains_key(**key)) {
        let what = format!(
            "the AWS profile obtains credentials through {key}, which is not supported; \
             export them to the environment: eval \"$(aws configure export-credentials \
             --format env)\""
        );
        return Err(access_denied(what));
    }
    let is = |name: &str| {
        let setting = variables.get(name);
        setting.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    if is("AWS_EC2_METADATA_DISABLED") && !is("AWS_SKIP_SIGNATURE") && !has_role_provider(variables)
    {
        let what = format!(
            "no credentials for bucket {}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
             or set AWS_PROFILE to a profile in ~/.aws that has them (instance role lookup is \
             disabled by AWS_EC2_METADATA_DISABLED)",
            config.bucket
        );
        return Err(access_denied(what));
    }
    Ok(())
}

/// Returns whether the environment fully configures web identity or container credentials.
/// `object_store` ignores an incomplete configuration and queries the instance metadata service.
fn has_role_provider(variables: &EnvVariables) -> bool {
    let providers: [&[&str]; 3] = [
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
        &[
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ],
    ];
    let is_complete = |names: &&[&str]| names.iter().all(|name| variables.contains_key(*name));
    providers.iter().any(is_complete)
}

fn access_denied(what: String) -> Error {
    Error::permanent(Code::AccessDenied, what)
}

#[cfg(test)]
mod tests {
    use secrecy::SecretString;

    use super::*;
    use crate::store::client_config::ArchiveUrlOptions;

    /// Builds a test environment in which instance metadata lookups are disabled.
    fn variables(more: &[(&str, &str)]) -> EnvVariables {
        let all = [("AWS_EC2_METADATA_DISABLED", "true")];
        let pairs = all.iter().chain(more);
        pairs
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    fn resolved_key_id(
        user: Option<&str>,
        profile: Option<&str>,
        env: &[(&str, &str)],
    ) -> Result<String> {
        let options = ArchiveUrlOptions {
            profile: profile.map(str::to_owned),
            ..ArchiveUrlOptions::default()
        };
        let secret = SecretString::from("s");
        let config = StoreClientConfig {
            bucket: "b",
            user,
            secret: user.map(|_| &secret),
            options: &options,
        };
        let variables = variables(env);
        let found = aws_profile::load_profile(profile, &variables).map_err(access_denied)?;
        let credential = find_credentials(&config, &variables, &found)?;
        Ok(credential.map_or_else(String::new, |credential| credential.key_id))
    }

    #[test]
    fn credentials_follow_precedence_order() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("credentials");
        let text = "[default]\naws_access_key_id = d\naws_secret_access_key=s\n\
                    [other]\naws_access_key_id=o\naws_secret_access_key=s\n[sso]\nsso_session = x\n";
        std::fs::write(&file, text).expect("the file is written");
        let file = file.to_str().expect("a plain path");
        let in_file = [
            ("AWS_SHARED_CREDENTIALS_FILE", file),
            ("AWS_CONFIG_FILE", "/none"),
        ];
        let both = [
            in_file[0],
            in_file[1],
            ("AWS_ACCESS_KEY_ID", "e"),
            ("AWS_SECRET_ACCESS_KEY", "s"),
        ];
        let key =
            |user, profile, env| resolved_key_id(user, profile, env).map_err(|e| e.failure.code);
        assert_eq!(key(Some("u"), Some("other"), &both), Ok("u".to_owned()));
        assert_eq!(key(None, Some("other"), &both), Ok("o".to_owned()));
        assert_eq!(key(None, None, &both), Ok("e".to_owned()));
        assert_eq!(key(None, None, &in_file), Ok("d".to_owned()));
        assert_eq!(key(None, Some("gone"), &both), Err(Code::AccessDenied));
        assert_eq!(key(None, Some("sso"), &both), Err(Code::AccessDenied));
        let nowhere = [("HOME", "/none")];
        assert_eq!(key(None, None, &nowhere), Err(Code::AccessDenied));
        let python = [nowhere[0], ("AWS_EC2_METADATA_DISABLED", "True")];
        assert_eq!(key(None, None, &python), Err(Code::AccessDenied));
        // An incomplete role configuration is rejected. A complete one is resolved on first use.
        let token = ("AWS_WEB_IDENTITY_TOKEN_FILE", "/none");
        let half = [nowhere[0], token];
        assert_eq!(key(None, None, &half), Err(Code::AccessDenied));
        let complete = [nowhere[0], token, ("AWS_ROLE_ARN", "r")];
        assert_eq!(key(None, None, &complete), Ok(String::new()));
    }
}
