//! Routes requests to the leader, with at most one forwarding hop. Waits briefly for a leader,
//! because clients also send requests during elections.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use common::access::{AuditedCall, Caller};
use proto::FORWARDED_KEY;
use proto::transport::{self, CALLER_KEY};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code as Grpc, Request, Status};

use super::audited_requests::AuditedRequest;
use crate::raft::RaftRole;
use crate::shared_context::{CoordinatorContext, no_leader};

/// Maximum time that a request waits for a leader.
const LEADER_DEADLINE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for a forwarded request. It is longer than the proposal timeout.
const FORWARD_DEADLINE: Duration = Duration::from_secs(20);

/// Handles a request with the method `$here` if this coordinator is the leader, and otherwise forwards it to the same
/// RPC on the leader. With `audited`, the leader first records the call.
macro_rules! routed {
    ($self:ident, $request:ident, $here:ident, $method:ident) => {
        $self
            .router
            .dispatch(
                $request,
                |message| $self.$here(message),
                |channel, request| async move { leader_client(channel).$method(request).await },
            )
            .await
    };
    (audited $self:ident, $request:ident, $here:ident, $method:ident) => {
        $self
            .router
            .dispatch_audited(
                stringify!($method),
                $request,
                |message| $self.$here(message),
                |channel, request| async move { leader_client(channel).$method(request).await },
            )
            .await
    };
}
pub(super) use routed;

/// Forwards requests to the current leader over one cached connection.
#[derive(Clone)]
pub(crate) struct LeaderRouter {
    shared: CoordinatorContext,
    leader: Arc<Mutex<Option<(String, Channel)>>>,
}

impl LeaderRouter {
    pub(super) fn new(shared: CoordinatorContext) -> LeaderRouter {
        LeaderRouter {
            shared,
            leader: Arc::default(),
        }
    }

    /// Handles `request` with `local` if this coordinator is the leader, and otherwise forwards it
    /// with `forward`. Retries after a leader change, which is safe because all requests are
    /// idempotent.
    pub(crate) async fn dispatch<Q, A, Here, There>(
        &self,
        request: Request<Q>,
        local: impl Fn(Q) -> Here,
        forward: impl Fn(Channel, Request<Q>) -> There,
    ) -> Result<A, Status>
    where
        Q: Clone,
        Here: Future<Output = Result<A, Status>>,
        There: Future<Output = Result<A, Status>>,
    {
        let forwarded = request.metadata().contains_key(FORWARDED_KEY);
        let caller = caller_of(&request);
        let message = request.into_inner();
        let deadline = Instant::now() + LEADER_DEADLINE;
        loop {
            let role = self.shared.role();
            let answer = if role.leading {
                local(message.clone()).await
            } else if forwarded {
                return Err(no_leader("this coordinator is not the leader"));
            } else {
                match self.channel(&role) {
                    Ok(channel) => {
                        forward(channel, forwarded_request(message.clone(), &caller)).await
                    }
                    Err(status) => Err(status),
                }
            };
            match answer {
                Err(status) if is_leader_unavailable(&status) && Instant::now() < deadline => {}
                Err(status) if status.code() == Grpc::Unavailable => {
                    return Err(match proto::failure_from_status(&status) {
                        Some(_) => status,
                        None => no_leader(status.message()),
                    });
                }
                answer => return answer,
            }
            let mut changes = self.shared.consensus.role();
            let next_try = deadline.min(Instant::now() + RETRY_INTERVAL);
            tokio::select! {
                () = self.shared.stop.cancelled() => return Err(no_leader("this coordinator is shutting down")),
                _ = timeout_at(next_try, changes.changed()) => sleep(RETRY_INTERVAL / 10).await,
            }
        }
    }

    /// Like [`LeaderRouter::dispatch`], but the leader first records the call in the audit log.
    pub(crate) async fn dispatch_audited<Q, A, Here, There>(
        &self,
        method: &str,
        request: Request<Q>,
        local: impl Fn(Q) -> Here + Sync,
        forward: impl Fn(Channel, Request<Q>) -> There,
    ) -> Result<A, Status>
    where
        Q: AuditedRequest + Clone,
        Here: Future<Output = Result<A, Status>>,
        There: Future<Output = Result<A, Status>>,
    {
        let (job, arguments) = self
            .shared
            .consensus
            .with_state(|state| request.get_ref().summary(state));
        let call = AuditedCall {
            caller: caller_of(&request),
            method: method.to_owned(),
            job,
            arguments,
        };
        let (call, local) = (&call, &local);
        let audited = move |message| async move {
            self.shared.audit(call).await?;
            local(message).await
        };
        self.dispatch(request, audited, forward).await
    }

    /// Returns a channel to the leader that connects on first use.
    fn channel(&self, role: &RaftRole) -> Result<Channel, Status> {
        let Some(leader) = &role.leader else {
            return Err(no_leader("this coordinator does not know of a leader"));
        };
        let mut cached = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((address, channel)) = &*cached
            && *address == leader.address
        {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", leader.address))
            .map_err(|error| no_leader(&format!("{}: {error}", leader.address)))?
            .connect_timeout(Duration::from_secs(1))
            .timeout(FORWARD_DEADLINE);
        let channel = transport::connect_lazy(&endpoint, self.shared.tls.as_ref());
        *cached = Some((leader.address.clone(), channel.clone()));
        Ok(channel)
    }
}

/// Returns true if a request failed because no leader was available, rather than because it was
/// rejected.
fn is_leader_unavailable(status: &Status) -> bool {
    status.code() == Grpc::Unavailable
}

pub(crate) fn caller_of<Q>(request: &Request<Q>) -> Caller {
    request
        .extensions()
        .get()
        .cloned()
        .unwrap_or_else(|| Caller::anonymous(String::new()))
}

fn forwarded_request<Q>(message: Q, caller: &Caller) -> Request<Q> {
    let mut request = Request::new(message);
    request.metadata_mut().insert_bin(
        CALLER_KEY,
        MetadataValue::from_bytes(&proto::to_json(caller)),
    );
    let yes = MetadataValue::from_static("1");
    request.metadata_mut().insert(FORWARDED_KEY, yes);
    request
}
