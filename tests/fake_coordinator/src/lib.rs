//! A fake coordinator that sends the directives a test sets and records the reports it receives.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use common::base::id::{TableNo, WorkerId};
use common::plan::Plan;
use common::plan::pagination::{all_pages, table_pages};
use common::protocol::job_context::JobContext;
use common::protocol::lease::Lease;
use common::protocol::messages::{Ack, Directive, Directives, WorkUnitOutcome, WorkerReport};
use futures::{Stream, stream};
use proto::v1;
use proto::v1::worker_server::{Worker, WorkerServer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

// The session tests and the job lifecycle tests each use only part of this module.

const DIRECTIVE_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(120);

/// The behavior of the fake coordinator.
#[derive(Clone, Debug, PartialEq)]
pub enum FakeRole {
    Leads {
        term: u64,
    },
    /// Rejects sessions, optionally redirecting to the given leader address.
    Follows(Option<String>),
    /// Keeps streams open but sends nothing.
    Mute,
}

struct FakeCoordinatorState {
    role: FakeRole,
    wanted: Vec<Directive>,
    self_stop_ms: u64,
    keep_ms: u64,
    /// The sequence number of the latest acknowledged report.
    acked_seq: u64,
    /// If true, directives do not acknowledge new reports.
    ignores_reports: bool,
    context: Option<JobContext>,
    report: Option<WorkerReport>,
    sessions: u32,
}

/// A handle to the fake coordinator. Dropping it stops the server.
pub struct FakeCoordinator {
    inner: Arc<Mutex<FakeCoordinatorState>>,
    address: SocketAddr,
    _server: JoinSet<()>,
}

impl FakeCoordinator {
    pub async fn start(role: FakeRole) -> FakeCoordinator {
        let inner = Arc::new(Mutex::new(FakeCoordinatorState {
            role,
            wanted: Vec::new(),
            self_stop_ms: 60_000,
            keep_ms: 60_000,
            acked_seq: 0,
            ignores_reports: false,
            context: None,
            report: None,
            sessions: 0,
        }));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("the listener should be bound");
        let service = WorkerServer::new(FakeWorkerService(Arc::clone(&inner)));
        let mut server = JoinSet::new();
        server.spawn(async move {
            let incoming = TcpListenerStream::new(listener);
            let served = Server::builder()
                .add_service(service)
                .serve_with_incoming(incoming);
            served
                .await
                .expect("the fake coordinator should keep serving");
        });
        FakeCoordinator {
            inner,
            address,
            _server: server,
        }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    fn update(&self, change: impl FnOnce(&mut FakeCoordinatorState)) {
        change(&mut self.inner.lock().expect("the mutex should not be poisoned"));
    }

    pub fn set_role(&self, role: FakeRole) {
        self.update(|inner| inner.role = role);
    }

    pub fn set_directives(&self, directives: Vec<Directive>) {
        self.update(|inner| inner.wanted = directives);
    }

    pub fn set_self_stop_ms(&self, ms: u64) {
        self.update(|inner| inner.self_stop_ms = ms);
    }

    pub fn set_keep_ms(&self, ms: u64) {
        self.update(|inner| inner.keep_ms = ms);
    }

    pub fn ignore_reports(&self, deaf: bool) {
        self.update(|inner| inner.ignores_reports = deaf);
    }

    pub fn set_context(&self, context: JobContext) {
        self.update(|inner| inner.context = Some(context));
    }

    pub fn sessions(&self) -> u32 {
        self.inner.lock().expect("as above").sessions
    }

    /// Returns the latest report, unless it has been cleared.
    fn last_report(&self) -> Option<WorkerReport> {
        self.inner.lock().expect("as above").report.clone()
    }

    /// Clears the latest report, so that the next wait sees only a newer one.
    pub fn clear_report(&self) {
        self.update(|inner| inner.report = None);
    }

    /// Waits for a report that satisfies `fits`.
    pub async fn wait_for_report(
        &self,
        what: &str,
        fits: impl Fn(&WorkerReport) -> bool,
    ) -> WorkerReport {
        let found = until(what, || self.last_report().filter(|report| fits(report))).await;
        self.clear_report();
        found
    }

    /// Waits for an acknowledgment of `lease` and returns its outcome.
    pub async fn wait_for_ack(&self, lease: Lease) -> WorkUnitOutcome {
        let outcome = |report: &WorkerReport| -> Option<WorkUnitOutcome> {
            let ack: Option<&Ack> = report.acks.iter().find(|ack| ack.lease == lease);
            ack.map(|ack| ack.outcome.clone())
        };
        let what = format!("an ack of {lease}");
        let report = self
            .wait_for_report(&what, |report| outcome(report).is_some())
            .await;
        outcome(&report).expect("the report was selected for containing this acknowledgment")
    }
}

/// Polls until the closure returns a value. Panics on timeout.
pub async fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(answer) = poll() {
            return answer;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

struct FakeWorkerService(Arc<Mutex<FakeCoordinatorState>>);

type DirectiveStream = Pin<Box<dyn Stream<Item = Result<v1::Directives, Status>> + Send>>;

struct FakeSession {
    inner: Arc<Mutex<FakeCoordinatorState>>,
    reports: Streaming<v1::Report>,
    ended: bool,
}

#[tonic::async_trait]
impl Worker for FakeWorkerService {
    type ExchangeReportsStream = DirectiveStream;
    type FetchPlanStream = stream::Iter<std::vec::IntoIter<Result<v1::Page, Status>>>;

    async fn exchange_reports(
        &self,
        request: Request<Streaming<v1::Report>>,
    ) -> Result<Response<DirectiveStream>, Status> {
        let mut inner = self.0.lock().expect("the mutex should not be poisoned");
        if let FakeRole::Follows(leader) = &inner.role {
            return Err(not_leader(leader.as_deref()));
        }
        inner.sessions += 1;
        let session = FakeSession {
            inner: Arc::clone(&self.0),
            reports: request.into_inner(),
            ended: false,
        };
        Ok(Response::new(Box::pin(stream::unfold(
            session,
            next_directives,
        ))))
    }

    async fn fetch_job(
        &self,
        _: Request<v1::FetchJobRequest>,
    ) -> Result<Response<v1::FetchJobReply>, Status> {
        let mut context = self.context()?;
        context.plan = context.plan.as_ref().map(Plan::header);
        Ok(Response::new(v1::FetchJobReply {
            context: proto::to_json(&context),
        }))
    }

    async fn fetch_plan(
        &self,
        request: Request<v1::FetchPlanRequest>,
    ) -> Result<Response<Self::FetchPlanStream>, Status> {
        let plan = Arc::new(
            self.context()?
                .plan
                .ok_or_else(|| Status::aborted("no plan"))?,
        );
        let tables = Vec::from_iter(request.into_inner().tables.into_iter().map(TableNo));
        let pages = match tables.is_empty() {
            true => Vec::from_iter(all_pages(plan)),
            false => Vec::from_iter(table_pages(plan, tables)),
        };
        let pages = pages.iter().map(proto::to_json).chain([Vec::new()]);
        let pages = Vec::from_iter(pages.map(|data| Ok(v1::Page { data })));
        Ok(Response::new(stream::iter(pages)))
    }

    async fn upload_catalog_page(
        &self,
        _: Request<v1::UploadCatalogPageRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        Err(Status::out_of_range("the catalog must fit in one page"))
    }

    async fn report_checkpoint(
        &self,
        _: Request<v1::ReportCheckpointRequest>,
    ) -> Result<Response<v1::ReportCheckpointReply>, Status> {
        Err(Status::aborted("a CDC task must end to report its tables"))
    }
}

impl FakeWorkerService {
    fn context(&self) -> Result<JobContext, Status> {
        let inner = self.0.lock().expect("the mutex should not be poisoned");
        inner
            .context
            .clone()
            .ok_or_else(|| Status::not_found("no such job"))
    }
}

fn not_leader(leader: Option<&str>) -> Status {
    let mut status = Status::failed_precondition("this coordinator is not the leader");
    if let Some(leader) = leader {
        let leader = leader.parse().expect("addresses are ASCII");
        status.metadata_mut().insert(proto::LEADER_KEY, leader);
    }
    status
}

/// Records incoming reports until the next tick, then yields the current directives.
async fn next_directives(
    mut at: FakeSession,
) -> Option<(Result<v1::Directives, Status>, FakeSession)> {
    if at.ended {
        return None;
    }
    let tick = sleep(DIRECTIVE_INTERVAL);
    tokio::pin!(tick);
    loop {
        tokio::select! {
            heard = at.reports.message() => {
                let Ok(Some(report)) = heard else { return None };
                let report: WorkerReport = report.try_into().expect("the report should be valid");
                let mut inner = at.inner.lock().expect("as above");
                if !inner.ignores_reports {
                    inner.acked_seq = report.seq;
                }
                inner.report = Some(report);
            }
            () = &mut tick => {
                let said = current_directives(&at.inner.lock().expect("as above"));
                match said {
                    Some(Ok(directives)) => return Some((Ok(directives), at)),
                    Some(Err(status)) => {
                        at.ended = true;
                        return Some((Err(status), at));
                    }
                    None => tick.as_mut().reset(Instant::now() + DIRECTIVE_INTERVAL),
                }
            }
        }
    }
}

fn current_directives(inner: &FakeCoordinatorState) -> Option<Result<v1::Directives, Status>> {
    match &inner.role {
        FakeRole::Mute => None,
        FakeRole::Follows(leader) => Some(Err(not_leader(leader.as_deref()))),
        FakeRole::Leads { term } => {
            let directives = Directives {
                term: *term,
                worker: WorkerId(1),
                wanted: inner.wanted.clone(),
                self_stop_ms: inner.self_stop_ms,
                heard: inner.acked_seq,
                keep_ms: inner.keep_ms,
                ..Directives::default()
            };
            Some(Ok(v1::Directives::pack(directives, |_| {
                "sqlite:target".to_owned()
            })))
        }
    }
}
