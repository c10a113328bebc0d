//! The gRPC protocol between coordinators, workers and clients, and its authenticated transport.
//!
//! Message types are generated from `sterna/cluster/v1/*.proto` and converted to and from the
//! types of `common`. No other crate depends on prost.

#![warn(unreachable_pub)]

mod convert;
pub mod discovery;
pub mod tls;
pub mod transport;

pub use self::convert::{ConvertError, from_json, to_json};

/// Generated messages and services.
#[allow(missing_docs, clippy::all)]
pub mod v1 {
    tonic::include_proto!("sterna.cluster.v1");
}

/// The request path of every method in the service descriptors.
pub(crate) const METHOD_PATHS: &[&str] = include!(concat!(env!("OUT_DIR"), "/method_paths.rs"));

/// gRPC metadata key in which a follower returns the leader's address.
pub const LEADER_KEY: &str = "sterna-leader";
/// gRPC metadata key that holds a `Failure` as JSON.
pub(crate) const FAILURE_KEY: &str = "sterna-failure-bin";
/// gRPC metadata key that marks a request as already forwarded, so that it is not forwarded again.
pub const FORWARDED_KEY: &str = "sterna-forwarded";

/// Builds a gRPC status that carries `failure`. Clients extract it with [`failure_from_status`].
pub fn failure_to_status(
    code: tonic::Code,
    failure: &common::base::error_code::Failure,
) -> tonic::Status {
    let mut status = tonic::Status::new(code, failure.to_string());
    let value = tonic::metadata::MetadataValue::from_bytes(&to_json(failure));
    status.metadata_mut().insert_bin(FAILURE_KEY, value);
    status
}

/// Extracts the failure that a gRPC status carries, if any.
pub fn failure_from_status(status: &tonic::Status) -> Option<common::base::error_code::Failure> {
    let value = status.metadata().get_bin(FAILURE_KEY)?;
    from_json("failure", &value.to_bytes().ok()?).ok()
}

/// Reads the next page of a stream, or returns `None` after the last one. Fails if the stream was
/// cut short.
pub async fn next_page(
    pages: &mut tonic::Streaming<v1::Page>,
) -> Result<Option<Vec<u8>>, tonic::Status> {
    match pages.message().await? {
        Some(page) if !page.data.is_empty() => Ok(Some(page.data)),
        // Read the trailers too: a server closes a connection on which many streams are reset.
        Some(_) => pages.message().await.map(|_| None),
        None => Err(tonic::Status::unavailable(
            "the stream ended before its last page",
        )),
    }
}

/// Reads a stream to its end, and concatenates the pages.
pub async fn read_pages(mut pages: tonic::Streaming<v1::Page>) -> Result<Vec<u8>, tonic::Status> {
    let mut data = Vec::new();
    while let Some(page) = next_page(&mut pages).await? {
        data.extend(page);
    }
    Ok(data)
}
