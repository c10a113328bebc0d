//! Direct gRPC queries to the admin API, for tests that poll. Starting a CLI process for each poll
//! would use as much CPU as the job under test. The responses equal the output of
//! `sterna … -o json`. Tests of CLI output must run the CLI instead.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::certificates::CERTIFICATE_HOST;

/// A coordinator serves only the gRPC clients that name its version.
pub const USER_AGENT: &str = concat!("sterna/", env!("CARGO_PKG_VERSION"));
/// The same timeouts that the CLI uses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(10_000);

#[derive(Clone, Copy, Debug)]
pub enum AdminQuery<'a> {
    /// `sterna status -j NAME`
    Job(&'a str),
    /// The options of a job, as the role `read` sees them.
    Spec(&'a str),
    /// `sterna node list`
    Workers,
    /// `sterna operator raft list-peers`
    Peers,
}

/// `GetJobRequest` in `admin.proto`. Without a job, it has the same encoding as `Empty`.
#[derive(prost::Message)]
struct JobRequest {
    #[prost(string, tag = "1")]
    job: String,
}

/// `JsonReply` in `admin.proto`. A `Page` has the same encoding.
#[derive(prost::Message)]
struct JsonReply {
    #[prost(bytes = "vec", tag = "1")]
    json: Vec<u8>,
}

/// Returns the response of the first coordinator that answers successfully.
pub async fn query_admin(
    addresses: &[&str],
    tls: Option<&Arc<ClientConfig>>,
    question: AdminQuery<'_>,
) -> Option<Value> {
    for address in addresses {
        let answer =
            tokio::time::timeout(RESPONSE_TIMEOUT, query_coordinator(address, tls, question)).await;
        if let Ok(Some(json)) = answer {
            return serde_json::from_slice(&json).ok();
        }
    }
    None
}

/// Queries one coordinator. Returns `None` if the connection or the call fails.
async fn query_coordinator(
    address: &str,
    tls: Option<&Arc<ClientConfig>>,
    question: AdminQuery<'_>,
) -> Option<Vec<u8>> {
    let (path, job) = match question {
        AdminQuery::Job(job) => ("/sterna.cluster.v1.Admin/GetJob", job),
        AdminQuery::Spec(job) => ("/sterna.cluster.v1.Admin/GetSpec", job),
        AdminQuery::Workers => ("/sterna.cluster.v1.Admin/ListWorkers", ""),
        AdminQuery::Peers => ("/sterna.cluster.v1.Admin/ListPeers", ""),
    };
    let channel = connect(address, tls).await?;
    let mut admin = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    admin.ready().await.ok()?;
    let request = Request::new(JobRequest {
        job: job.to_owned(),
    });
    // A single reply is a stream of one message.
    let reply = admin.server_streaming(
        request,
        path.parse().expect("a path"),
        ProstCodec::<JobRequest, JsonReply>::default(),
    );
    let (mut pages, mut json) = (reply.await.ok()?.into_inner(), Vec::new());
    while let Some(page) = pages.message().await.ok()? {
        json.extend(page.json);
    }
    Some(json)
}

async fn connect(address: &str, tls: Option<&Arc<ClientConfig>>) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let endpoint = endpoint.user_agent(USER_AGENT).expect("a header value");
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    let Some(tls) = tls else {
        return endpoint.connect().await.ok();
    };
    let (address, tls) = (address.to_owned(), TlsConnector::from(Arc::clone(tls)));
    let handshake = tower::service_fn(move |_| {
        let (address, tls) = (address.clone(), tls.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let host = CERTIFICATE_HOST.try_into().expect("an IP address");
            tls.connect(host, stream).await.map(TokioIo::new)
        }
    });
    endpoint.connect_with_connector(handshake).await.ok()
}
