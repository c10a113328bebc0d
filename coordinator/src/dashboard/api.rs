//! The HTTP API under `/api/v1`. A resource is JSON, or the HTML that the dashboard shows if the
//! client prefers that, so both always have the same data.

use std::sync::Arc;

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{FromRequestParts, Path, Query as UrlQuery, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use common::access::{Caller, Role};
use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use control::status::{PeersStatus, TransactionsStatus, WorkersStatus};
use maud::Markup;
use proto::v1;
use proto::v1::admin_server::Admin;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tonic::Status;

use super::actions::{JobAction, WorkerAction};
use super::assessment::Commands;
use super::history::Range;
use super::pages::{self, Viewer, prefers_html};
use super::paging::PageFilter;
use super::queries::{EventFilter, JobSummary, Query};
use super::resources::{ClusterResource, CutoverResource, JobFilter, JobResource, JobsResource};
use super::{Dashboard, decode, request_as};

type Shared = State<Arc<Dashboard>>;
type Parameters<T> = Result<UrlQuery<T>, QueryRejection>;
type Reply = Result<Response, ApiError>;

pub(super) fn router() -> Router<Arc<Dashboard>> {
    Router::new()
        .route("/api/v1/jobs", get(list_jobs))
        .route("/api/v1/jobs/{job}", get(show_job))
        .route("/api/v1/jobs/{job}/tables", get(list_tables))
        .route("/api/v1/jobs/{job}/columns", get(list_columns))
        .route("/api/v1/jobs/{job}/inventory", get(list_inventory))
        .route("/api/v1/jobs/{job}/partitions", get(show_partitions))
        .route("/api/v1/jobs/{job}/history", get(show_history))
        .route("/api/v1/jobs/{job}/cutover", get(show_cutover))
        .route("/api/v1/jobs/{job}/actions", post(change_job))
        .route("/api/v1/cluster", get(show_cluster))
        .route("/api/v1/workers/{worker}/actions", post(change_worker))
        .route("/api/v1/events", get(list_events))
}

/// An error in the JSON form of `-o json`.
pub(super) struct ApiError(pub Failure);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.0.code {
            Code::Usage | Code::JobFile => StatusCode::BAD_REQUEST,
            Code::NotAuthenticated => StatusCode::UNAUTHORIZED,
            Code::NotAuthorized => StatusCode::FORBIDDEN,
            Code::NoSuchJob => StatusCode::NOT_FOUND,
            Code::NoLeader | Code::StateDirFull => StatusCode::SERVICE_UNAVAILABLE,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };
        let body = common::base::failure_json::failure_to_json(&self.0, self.0.code.exit());
        (status, Json(body)).into_response()
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        // Without a failure, the leader was unreachable.
        let what = format!("the leader did not answer: {}", status.message());
        ApiError(proto::failure_from_status(&status).unwrap_or(Failure::new(Code::NoLeader, what)))
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> ApiError {
        ApiError(Failure::new(Code::Usage, rejection.body_text()))
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> ApiError {
        ApiError(Failure::new(Code::Usage, rejection.body_text()))
    }
}

/// The sender of a request, and the format that it prefers.
struct Client {
    caller: Caller,
    prefers_html: bool,
    address: String,
}

impl FromRequestParts<Arc<Dashboard>> for Client {
    type Rejection = StatusCode;

    async fn from_request_parts(
        parts: &mut Parts,
        dashboard: &Arc<Dashboard>,
    ) -> Result<Self, StatusCode> {
        let caller = parts.extensions.get().cloned();
        Ok(Client {
            caller: caller.ok_or(StatusCode::UNAUTHORIZED)?,
            prefers_html: prefers_html(&parts.headers),
            address: dashboard.address.clone(),
        })
    }
}

impl Client {
    fn reply<T: Serialize>(&self, resource: &T, render: fn(&T, Viewer) -> Markup) -> Reply {
        if !self.prefers_html {
            return Ok(json_reply(resource));
        }
        let viewer = Viewer {
            can_operate: { self.caller.role }.is_some_and(|role| role.includes(Role::Operate)),
            address: &self.address,
        };
        Ok(Html(render(resource, viewer).into_string()).into_response())
    }
}

fn json_reply(resource: &impl Serialize) -> Response {
    #[derive(Serialize)]
    struct Versioned<'a, T> {
        api_version: &'static str,
        #[serde(flatten)]
        resource: &'a T,
    }
    let api_version = API_VERSION;
    Json(Versioned {
        api_version,
        resource,
    })
    .into_response()
}

async fn list_jobs(
    State(dashboard): Shared,
    client: Client,
    filter: Parameters<JobFilter>,
) -> Reply {
    let jobs: Vec<JobSummary> = dashboard.read(&client.caller, Query::Jobs).await?;
    let policy_errors = dashboard.read(&client.caller, Query::PolicyErrors).await;
    let jobs = jobs.into_iter().map(|job| dashboard.job_resource(job));
    let jobs = JobsResource::new(jobs.collect(), filter?.0, policy_errors.ok());
    client.reply(&jobs, pages::jobs::render)
}

async fn read_job(
    dashboard: &Dashboard,
    client: &Client,
    job: String,
) -> Result<JobResource, Status> {
    let summary = dashboard.read(&client.caller, Query::Job(job)).await?;
    Ok(dashboard.job_resource(summary))
}

async fn show_job(State(dashboard): Shared, client: Client, Path(job): Path<String>) -> Reply {
    let job = read_job(&dashboard, &client, job).await?;
    client.reply(&job, pages::job::render)
}

async fn show_cutover(State(dashboard): Shared, client: Client, Path(job): Path<String>) -> Reply {
    let cutover = CutoverResource::new(read_job(&dashboard, &client, job).await?);
    client.reply(&cutover, pages::cutover::render)
}

async fn list_tables(
    State(dashboard): Shared,
    client: Client,
    Path(job): Path<String>,
    filter: Parameters<PageFilter>,
) -> Reply {
    let query = Query::Tables(job, filter?.0);
    let page = dashboard.read(&client.caller, query).await?;
    client.reply(&page, pages::tables::render_tables)
}

async fn list_columns(
    State(dashboard): Shared,
    client: Client,
    Path(job): Path<String>,
    filter: Parameters<PageFilter>,
) -> Reply {
    let query = Query::Columns(job, filter?.0);
    let page = dashboard.read(&client.caller, query).await?;
    client.reply(&page, pages::plan::render_columns)
}

async fn list_inventory(
    State(dashboard): Shared,
    client: Client,
    Path(job): Path<String>,
    filter: Parameters<PageFilter>,
) -> Reply {
    let query = Query::Inventory(job, filter?.0);
    let page = dashboard.read(&client.caller, query).await?;
    client.reply(&page, pages::plan::render_inventory)
}

async fn show_partitions(
    State(dashboard): Shared,
    client: Client,
    Path(job): Path<String>,
) -> Reply {
    let query = Query::Partitions(job);
    let map = dashboard.read(&client.caller, query).await?;
    client.reply(&map, pages::tables::render_partitions)
}

#[derive(Deserialize)]
struct HistoryFilter {
    #[serde(default)]
    range: Range,
}

async fn show_history(
    State(dashboard): Shared,
    Path(job): Path<String>,
    filter: Parameters<HistoryFilter>,
) -> Reply {
    let points = dashboard.history_points(&job, filter?.range)?;
    Ok(json_reply(&json!({ "points": points })))
}

async fn list_events(
    State(dashboard): Shared,
    client: Client,
    filter: Parameters<EventFilter>,
) -> Reply {
    let query = Query::Events(filter?.0);
    let page = dashboard.read(&client.caller, query).await?;
    client.reply(&page, pages::events::render)
}

/// Without a leader, shows this coordinator's own view of the members and nothing else.
async fn show_cluster(State(dashboard): Shared, client: Client) -> Reply {
    let (admin, request) = (&dashboard.admin, || {
        request_as(&client.caller, v1::Empty {})
    });
    let (peers, workers, transactions, policy_errors) = tokio::join!(
        admin.list_peers(request()),
        admin.list_workers(request()),
        admin.list_transactions(request()),
        dashboard.read(&client.caller, Query::PolicyErrors),
    );
    let workers = decode::<WorkersStatus>(workers).ok();
    let transactions = decode::<TransactionsStatus>(transactions).ok();
    let cluster = ClusterResource {
        peers: decode::<PeersStatus>(peers)?.peers,
        workers: workers.map(|status| status.workers),
        policy_errors: policy_errors.ok(),
        transactions: transactions.map(|status| status.transactions),
    };
    client.reply(&cluster, pages::cluster::render)
}

async fn change_job(
    State(dashboard): Shared,
    client: Client,
    Path(job): Path<String>,
    action: Result<Json<JobAction>, JsonRejection>,
) -> Reply {
    let (Json(action), address) = (action?, client.address.as_str());
    Box::pin(dashboard.change_job(&client.caller, &job, &action)).await?;
    let command = action.command(Commands { address, job: &job });
    Ok(json_reply(&json!({ "command": command })))
}

async fn change_worker(
    State(dashboard): Shared,
    client: Client,
    Path(worker): Path<String>,
    action: Result<Json<WorkerAction>, JsonRejection>,
) -> Reply {
    let Json(action) = action?;
    { dashboard.change_worker(&client.caller, &worker, action) }.await?;
    let command = action.command(&client.address, &worker);
    Ok(json_reply(&json!({ "command": command })))
}
