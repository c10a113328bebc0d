//! Classifies object store and file system errors and gives them actionable messages.

use common::base::error_code::Code;
use connector_base::Error;
use object_store::Error as Store;

/// The storage operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreOperation {
    Reading,
    Writing,
    Listing,
    Removing,
}

impl StoreOperation {
    fn as_str(self) -> &'static str {
        match self {
            StoreOperation::Reading => "reading",
            StoreOperation::Writing => "writing",
            StoreOperation::Listing => "listing",
            StoreOperation::Removing => "removing",
        }
    }

    /// Returns the error code for a failure that has no more specific classification.
    fn default_code(self) -> Code {
        match self {
            StoreOperation::Reading | StoreOperation::Listing => Code::SourceFailed,
            StoreOperation::Writing | StoreOperation::Removing => Code::TargetRejected,
        }
    }
}

/// Ignores a denied deletion of leftover files. Backups also work with credentials that cannot
/// delete, and `backup prune` removes the files with other credentials.
pub(crate) fn unless_denied(deleted: Result<(), Error>) -> Result<(), Error> {
    match deleted {
        Err(error) if error.failure.code == Code::Privileges => {
            tracing::debug!(%error, "leftover files stay in the archive");
            Ok(())
        }
        deleted => deleted,
    }
}

/// Returns whether the bucket itself is missing. Stores report this with the same status as a
/// missing object.
pub(crate) fn is_missing_bucket(error: &Store) -> bool {
    let text = error.to_string();
    text.contains("NoSuchBucket") || text.contains("ContainerNotFound")
}

/// Converts a store error to a connector error that gives the object, the operation and the store's
/// message.
pub(crate) fn classify(doing: StoreOperation, object: &str, error: &Store) -> Error {
    let response = error.to_string();
    let words = extract_message(&response);
    let what = format!("{object}: {words} (while {})", doing.as_str());
    if is_missing_bucket(error) {
        let what = format!("{object}: the bucket does not exist");
        return Error::permanent(Code::NoSuchDatabase, what);
    }
    match error {
        Store::Unauthenticated { .. } => Error::permanent(Code::AccessDenied, what),
        Store::PermissionDenied { .. } if is_invalid_credentials(&response) => {
            Error::permanent(Code::AccessDenied, what)
        }
        // Denied by a bucket policy or by directory permissions.
        Store::PermissionDenied { .. } => Error::permanent(Code::Privileges, what),
        // S3 answers a bulk deletion with status 200 and an error code for each key.
        _ if doing == StoreOperation::Removing && response.contains("AccessDenied") => {
            Error::permanent(Code::Privileges, what)
        }
        Store::NotFound { .. } => Error::permanent(Code::ArchiveDamaged, what),
        Store::InvalidPath { .. }
        | Store::NotSupported { .. }
        | Store::NotImplemented { .. }
        | Store::UnknownConfigurationKey { .. } => Error::permanent(doing.default_code(), what),
        error => match local_io_error_kind(error) {
            Some(std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded) => {
                Error::transient(Code::TargetFull, what)
            }
            Some(std::io::ErrorKind::ReadOnlyFilesystem) => {
                Error::permanent(Code::TargetReadOnly, what)
            }
            Some(std::io::ErrorKind::PermissionDenied) => Error::permanent(Code::Privileges, what),
            Some(_) => Error::transient(doing.default_code(), what),
            None if is_permanent(&response) && !lacks_credentials(&response) => {
                Error::permanent(doing.default_code(), what)
            }
            None => Error::transient(Code::Unreachable, what),
        },
    }
}

/// Returns whether the message indicates invalid credentials. S3 uses the same HTTP status for
/// these and for missing permissions.
fn is_invalid_credentials(what: &str) -> bool {
    let words = [
        "InvalidAccessKeyId",
        "SignatureDoesNotMatch",
        "ExpiredToken",
    ];
    words.iter().any(|word| what.contains(word))
}

/// Returns the I/O error kind of a local file system error, or `None` for a remote store.
fn local_io_error_kind(error: &Store) -> Option<std::io::ErrorKind> {
    if !matches!(error, Store::Generic { store, .. } if *store == "LocalFileSystem") {
        return None;
    }
    let mut at: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = at {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return Some(io.kind());
        }
        at = error.source();
    }
    None
}

/// Whether the client found no credentials and fell back to the instance metadata service.
fn lacks_credentials(response: &str) -> bool {
    response.contains("latest/api/token") || response.contains("latest/meta-data")
}

/// Whether a retry cannot succeed: HTTP 3xx, 4xx other than 408 and 429, and 501 (not implemented).
fn is_permanent(what: &str) -> bool {
    let status = what.split("status code: ").nth(1);
    let status = status.and_then(|rest| rest.get(..3)?.parse::<u16>().ok());
    let wrong_region = what.contains("redirect without LOCATION");
    wrong_region
        || matches!(status, Some(status @ (300..=499 | 501)) if status != 408 && status != 429)
}

/// Extracts the store's message, without the XML envelope and the retry details that `object_store`
/// adds.
fn extract_message(text: &str) -> String {
    let between = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        Some(rest.split('<').next().unwrap_or_default().trim())
    };
    if let (Some(code), message) = (between("Code"), between("Message")) {
        let status = text
            .split("status code: ")
            .nth(1)
            .and_then(|rest| rest.get(..3));
        let status = status.map(|status| format!("status code: {status} "));
        let message = message.filter(|message| !message.is_empty() && *message != code);
        let message = message.map(|message| format!(": {message}"));
        return format!(
            "{}{code}{}",
            status.unwrap_or_default(),
            message.unwrap_or_default()
        );
    }
    if lacks_credentials(text) {
        return "no credentials found in the URL, in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
             in ~/.aws, or from an instance role"
            .to_owned();
    }
    let line = text.lines().next().unwrap_or_default();
    if line.contains("redirect without LOCATION") {
        format!("{line}: set the bucket's region with AWS_REGION or the URL option ?region=")
    } else {
        line.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use common::base::error_code::ErrorClass;

    use super::*;

    fn classify_s3_message(text: &str) -> Error {
        let error = Store::Generic {
            store: "S3",
            source: text.to_owned().into(),
        };
        classify(StoreOperation::Writing, "s3://b/x", &error)
    }

    #[test]
    fn errors_include_the_store_message() {
        let text = "Error performing PUT http://h/b/x in 1ms - Server returned non-2xx status code: \
                    400 Bad Request: <?xml version=\"1.0\"?><Error><Code>EntityTooLarge</Code>\
                    <Message>Your proposed upload is too large</Message></Error>";
        let error = classify_s3_message(text);
        assert_eq!(
            error.failure.what,
            "s3://b/x: status code: 400 EntityTooLarge: Your proposed upload is too large \
             (while writing)"
        );
        assert_eq!(error.class, ErrorClass::Permanent);
        let busy = classify_s3_message(
            "after 8 retries - Server returned non-2xx status code: 503 Slow Down: ",
        );
        assert_eq!(
            (busy.class, busy.failure.code),
            (ErrorClass::Transient, Code::Unreachable)
        );
        let unsupported =
            classify_s3_message("Server returned non-2xx status code: 501 Not Implemented: ");
        assert_eq!(
            (unsupported.class, unsupported.failure.code),
            (ErrorClass::Permanent, Code::TargetRejected)
        );
        let missing = classify_s3_message(
            "Server returned non-2xx status code: 404: <Code>NoSuchBucket</Code>",
        );
        assert_eq!(missing.failure.code, Code::NoSuchDatabase);
    }

    #[test]
    fn full_disk_is_a_transient_error() {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        let error = Store::Generic {
            store: "LocalFileSystem",
            source: Box::new(full),
        };
        let error = classify(StoreOperation::Writing, "/srv/x", &error);
        assert_eq!(
            (error.class, error.failure.code),
            (ErrorClass::Transient, Code::TargetFull)
        );
    }
}
