//! The coordinator's side of [`proto::discovery`]: names the cluster's members in each response to a
//! worker or client, and refuses requests that are meant for another cluster.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use common::base::error_code::{Code, Failure};
use proto::discovery::{CLUSTER_KEY, MEMBERS_KEY};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::raft::Consensus;

pub(crate) async fn announce_members(
    State(consensus): State<Consensus>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path().starts_with("/sterna.cluster.v1.Raft/") {
        return next.run(request).await;
    }
    let before = consensus.members();
    let expected = request.headers().get(CLUSTER_KEY);
    if expected.is_some_and(|cluster| cluster.as_bytes() != before.cluster.as_bytes()) {
        let failure = Failure::new(
            Code::NoCoordinator,
            "this coordinator does not belong to the cluster that the process has used so far; \
             restart the process to use another cluster",
        );
        return proto::failure_to_status(tonic::Code::Unavailable, &failure).into_http();
    }
    let mut response = next.run(request).await;
    // A forwarded response already has the leader's list.
    if !response.headers().contains_key(MEMBERS_KEY) {
        let after = consensus.members();
        let members = if after.addresses.is_empty() {
            before
        } else {
            after
        };
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(
            MEMBERS_KEY,
            MetadataValue::from_bytes(&proto::to_json(&members)),
        );
        response.headers_mut().extend(metadata.into_headers());
    }
    response
}
