//! The admin requests for tokens, revocation, snapshots and the deletion of jobs.

use common::access::{Role, Token, canonical_serial, check_user_name};
use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use control::state::{Command, OperatorRequest, State};
use control::status;
use proto::v1;
use serde_json::json;
use tonic::{Code as Grpc, Request, Response, Status};

use super::{AdminService, Reply, json_reply};
use crate::api::leader_forwarding::caller_of;
use crate::api::request_validation::invalid_request;
use crate::dashboard::queries;
use crate::raft::snapshot_file;
use crate::shared_context::internal_error;

const COMMON_NAME_CHARS_MAX: usize = 64;
const TOKEN_HASH_DIGITS: usize = 64;

/// Refuses an anonymous caller, whose change would stay in effect once the cluster requires TLS.
pub(super) fn require_credentials<Q>(request: &Request<Q>) -> Result<(), Status> {
    let failure = Failure::new(
        Code::NotAuthenticated,
        "tokens and revocations can be changed only over TLS",
    );
    caller_of(request)
        .role
        .map(drop)
        .ok_or_else(|| proto::failure_to_status(Grpc::Unauthenticated, &failure))
}

/// Refuses a snapshot whose revocations would lock one of `names` out of the new cluster.
fn check_not_revoked(saved: &State, names: &[String]) -> Result<(), Failure> {
    let revoked = &saved.credentials().revoked_users;
    names
        .iter()
        .find(|name| revoked.contains(*name))
        .map_or(Ok(()), |name| {
            let what =
                format!("the snapshot revokes the name {name}, which you or a coordinator use");
            Err(Failure::new(Code::Usage, what)
                .fix("use a certificate and coordinator with another name"))
        })
}

pub(super) fn usage(what: impl Into<String>) -> Status {
    invalid_request(Code::Usage, what.into())
}

/// Request handlers that run on the leader.
impl AdminService {
    pub(super) async fn add_token(&self, request: v1::CreateTokenRequest) -> Reply {
        let v1::CreateTokenRequest {
            name,
            role,
            hash,
            lifetime_ms,
        } = request;
        let role = role.parse().ok().filter(|role| Role::USERS.contains(role));
        let role = role.ok_or_else(|| usage("a token's role must be read, operate or admin"))?;
        check_user_name(&name).map_err(usage)?;
        let is_hash = hash.len() == TOKEN_HASH_DIGITS
            && hash
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if !is_hash || lifetime_ms == 0 {
            return Err(usage(
                "a token needs a lifetime and the SHA-256 hash of its secret",
            ));
        }
        let token = Token {
            hash,
            role,
            expires_at: proto::tls::now().plus(lifetime_ms),
        };
        self.change_credentials(OperatorRequest::CreateToken { name, token })
            .await
    }

    pub(super) async fn remove_token(&self, request: v1::RevokeTokenRequest) -> Reply {
        self.change_credentials(OperatorRequest::RevokeToken { name: request.name })
            .await
    }

    pub(super) async fn add_revocation(&self, request: v1::RevokeCertificateRequest) -> Reply {
        let serial = canonical_serial(&request.serial)
            .ok_or_else(|| usage("the serial number must be hexadecimal"))?;
        let mut own = self.shared.tls.iter().flat_map(|tls| tls.certificates());
        if own.any(|(_, certificate)| certificate.serial == serial) {
            return Err(usage(
                "the leader itself uses this certificate or CA, so revoking it would stop the cluster; first replace its \
                 files, or transfer leadership",
            ));
        }
        self.change_credentials(OperatorRequest::RevokeCertificate { serial })
            .await
    }

    /// Returns the names of the Raft members and of this coordinator's certificates.
    async fn coordinator_names(&self) -> Vec<String> {
        let peers = Box::pin(self.shared.consensus.peers()).await;
        let own = self.shared.tls.iter().flat_map(|tls| tls.certificates());
        own.map(|(_, certificate)| certificate.name)
            .chain(peers.into_iter().map(|peer| peer.name))
            .collect()
    }

    pub(super) async fn remove_user(&self, request: v1::UserRequest) -> Reply {
        let name = request.name;
        // Another CA may issue names that `check_user_name` rejects.
        if !(1..=COMMON_NAME_CHARS_MAX).contains(&name.chars().count())
            || name.contains(char::is_control)
        {
            return Err(usage("the name must be that of a certificate or token"));
        }
        if self.coordinator_names().await.contains(&name) {
            return Err(usage(
                "a coordinator or the leader's certificate has this name, so revoking it could stop the cluster; \
                 first remove that coordinator, or replace its certificate",
            ));
        }
        let is_known = self.shared.consensus.with_state(|state| {
            state.credentials().tokens.contains_key(&name)
                || state
                    .audit_records_after(0)
                    .any(|record| record.call.caller.name == name)
        });
        let reply = json!({ "api_version": API_VERSION, "user": name, "known": is_known });
        self.shared
            .propose(Command::Operator(OperatorRequest::RevokeUser { name }))
            .await?;
        self.shared.publish_credentials();
        Ok(json_reply(&reply))
    }

    async fn change_credentials(&self, request: OperatorRequest) -> Reply {
        self.shared.propose(Command::Operator(request)).await?;
        self.shared.publish_credentials();
        self.show_tokens(v1::Empty {}).await
    }

    pub(super) async fn show_tokens(&self, _: v1::Empty) -> Reply {
        self.shared.confirm_leadership().await?;
        let credentials = self
            .shared
            .consensus
            .with_state(|state| state.credentials().clone());
        let tokens = credentials.tokens.iter();
        let tokens = tokens.map(|(name, token)| json!({ "name": name, "role": token.role, "expires_at_ms": token.expires_at }));
        Ok(json_reply(&json!({
            "api_version": API_VERSION, "tokens": Vec::from_iter(tokens), "revoked_serials": credentials.revoked_serials,
            "revoked_users": credentials.revoked_users,
        })))
    }

    pub(super) async fn export_state(
        &self,
        _: v1::Empty,
    ) -> Result<Response<v1::ClusterSnapshot>, Status> {
        self.shared.confirm_leadership().await?;
        let state = self.shared.consensus.with_state(State::clone);
        let data = tokio::task::spawn_blocking(move || snapshot_file::encode(&state)).await;
        let data = data.map_err(|error| internal_error(&error.to_string()))?;
        Ok(Response::new(v1::ClusterSnapshot { data }))
    }

    pub(super) async fn import_state(&self, request: v1::ClusterSnapshot, caller: String) -> Reply {
        let mut in_use = self.coordinator_names().await;
        in_use.push(caller);
        in_use.retain(|_| self.shared.tls.is_some());
        let decoding = tokio::task::spawn_blocking(move || {
            let saved = snapshot_file::decode(&request.data)?;
            check_not_revoked(&saved, &in_use).map(|()| saved)
        });
        let saved = decoding
            .await
            .map_err(|_| usage("the snapshot contains an inconsistent state"))?
            .map_err(|failure| proto::failure_to_status(Grpc::InvalidArgument, &failure))?;
        self.shared.restore(saved).await?;
        Ok(self.jobs_reply())
    }

    pub(super) async fn forget_job(&self, request: v1::DeleteJobRequest) -> Reply {
        let delete = OperatorRequest::DeleteJob {
            name: request.job,
            force: request.force,
        };
        self.shared.propose(Command::Operator(delete)).await?;
        Ok(self.jobs_reply())
    }

    pub(super) async fn answer_query(&self, request: v1::DashboardQuery) -> Reply {
        let query = proto::from_json("query", &request.json)?;
        self.shared.confirm_leadership().await?;
        let json = queries::answer(&self.shared, &query)?;
        Ok(Response::new(v1::JsonReply { json }))
    }

    fn jobs_reply(&self) -> Response<v1::JsonReply> {
        json_reply(&self.shared.consensus.with_state(status::jobs_status))
    }
}
