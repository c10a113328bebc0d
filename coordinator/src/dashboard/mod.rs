//! The web dashboard and its JSON API.
//!
//! A page is a frame without data, whose script polls the resources of [`api`] as HTML. Every
//! coordinator serves it, and forwards queries and changes to the leader.

mod actions;
mod api;
mod assessment;
mod guard;
mod history;
mod pages;
mod paging;
mod partition_map;
mod plan;
pub(crate) mod queries;
mod resources;
mod table_list;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::middleware::{from_fn_with_state, map_response};
use common::access::{Caller, Role, hash_token};
use control::state::Phase;
use proto::v1;
use proto::v1::admin_server::Admin;
use serde::de::DeserializeOwned;
use tonic::{Request, Response, Status};

use self::assessment::{Commands, assess};
use self::guard::PlaintextAccess;
use self::history::{History, Point, Range, SAMPLE_INTERVAL};
use self::queries::{JobSummary, Query, Samples};
use self::resources::JobResource;
use crate::AccessConfig;
use crate::api::admin_service::AdminService;
use crate::api::job_lookup::jobs_named;
use crate::shared_context::{CoordinatorContext, no_such_job};

pub(crate) struct Dashboard {
    shared: CoordinatorContext,
    admin: AdminService,
    /// This coordinator's gRPC address, for the commands that the pages show.
    address: String,
    history: Mutex<History>,
    plaintext: Arc<PlaintextAccess>,
}

impl Dashboard {
    /// Starts sampling the leader. `addresses` are the advertised gRPC address and the HTTP address.
    pub(crate) fn start(
        shared: &CoordinatorContext,
        access: &AccessConfig,
        addresses: [&str; 2],
    ) -> Arc<Dashboard> {
        let own = addresses
            .iter()
            .filter_map(|address| address.rsplit_once(':'));
        let own = own.map(|(host, _)| host.to_owned());
        let dashboard = Arc::new(Dashboard {
            admin: AdminService::new(shared.clone()),
            address: addresses[0].to_owned(),
            history: Mutex::default(),
            plaintext: Arc::new(PlaintextAccess {
                token_hash: access.dashboard_token.as_deref().map(hash_token),
                hosts: own.chain(access.http_hosts.clone()).collect(),
            }),
            shared: shared.clone(),
        });
        let sampling = Arc::clone(&dashboard).sample_leader();
        let sampling = shared.stop.clone().run_until_cancelled_owned(sampling);
        shared.tasks.spawn(sampling);
        dashboard
    }

    /// Returns the pages and the API. The routes of `private` get the same protection as the API.
    pub(crate) fn router(self: Arc<Self>, private: Router) -> Router {
        let guard = from_fn_with_state(Arc::clone(&self.plaintext), guard::admit);
        let data = api::router().with_state(self).merge(private);
        let routes = data.route_layer(guard).merge(pages::router());
        routes.layer(map_response(guard::add_headers))
    }

    async fn sample_leader(self: Arc<Self>) {
        let caller = Caller {
            role: Some(Role::Read),
            ..Caller::anonymous(self.address.clone())
        };
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            match self.read::<Samples>(&caller, Query::Samples).await {
                Ok(samples) => self.history().record(&samples),
                Err(_) => self.history().record_gap(),
            }
        }
    }

    async fn read<T: DeserializeOwned>(&self, caller: &Caller, query: Query) -> Result<T, Status> {
        let json = proto::to_json(&query);
        let request = request_as(caller, v1::DashboardQuery { json });
        decode(self.admin.read_dashboard(request).await)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn history_points(&self, job: &str, range: Range) -> Result<Vec<Point>, Status> {
        let ids = self
            .shared
            .consensus
            .with_state(|state| match state.retired_job(job) {
                Some(retired) => vec![retired.id],
                None => jobs_named(state, job),
            });
        match ids[..] {
            [] => Err(no_such_job(job)),
            [id] => Ok(self.history().points(id, range)),
            _ => Ok(self.history().group_points(&ids, range)),
        }
    }

    fn job_resource(&self, mut summary: JobSummary) -> JobResource {
        let members = Vec::from_iter(
            std::mem::take(&mut summary.members)
                .into_iter()
                .map(|member| self.job_resource(member)),
        );
        let mut forecast = self.history().forecast(&summary);
        if !members.is_empty() {
            let rates = members
                .iter()
                .filter_map(|member| member.forecast.rows_per_second);
            forecast.rows_per_second = rates.reduce(|sum, rate| sum + rate);
            // The end is unknown while a member's copy has no estimate.
            let is_known = members.iter().all(|member| {
                member.forecast.eta_ms.is_some() || member.summary.status.phase > Phase::Copying
            });
            forecast.eta_ms = members
                .iter()
                .filter_map(|member| member.forecast.eta_ms)
                .max()
                .filter(|_| is_known);
        }
        let commands = Commands {
            address: &self.address,
            job: &summary.status.job,
        };
        JobResource {
            assessment: assess(&summary, forecast.eta_ms.is_some(), commands),
            forecast,
            summary,
            members,
        }
    }
}

/// Wraps a message for a gRPC service of this coordinator, which acts on behalf of `caller`.
fn request_as<Q>(caller: &Caller, message: Q) -> Request<Q> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller.clone());
    request
}

fn decode<T: DeserializeOwned>(
    reply: Result<Response<v1::JsonReply>, Status>,
) -> Result<T, Status> {
    Ok(proto::from_json("reply", &reply?.get_ref().json)?)
}
