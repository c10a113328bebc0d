//! Finds and connects to the Raft leader: contacts the coordinators, follows their leader hints,
//! and backs off between rounds.
//!
//! All candidates of a round are contacted concurrently, so an unreachable coordinator causes no
//! delay if another one responds.

use std::time::Duration;

use common::base::limits;
use common::plan::partitioner::hash_bucket;
use common::protocol::messages::ClusterMembers;
use proto::discovery::{KnownCoordinators, members_in};
use proto::tls::ClusterTls;
use proto::v1::worker_client::WorkerClient;
use proto::{transport, v1};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::WatchStream;
use tonic::transport::{Channel, Endpoint};

const BACKOFF_FIRST_MS: u64 = 25;
/// Number of leader hints followed without backoff. The limit prevents a busy loop between two
/// coordinators that point to each other.
const IMMEDIATE_HINTS_MAX: u32 = 3;
/// Number of failed rounds, about three seconds, before a new worker tries remembered addresses. A
/// new cluster may still be starting at the configured ones.
const ROUNDS_BEFORE_REMEMBERED: u32 = 10;

/// An open gRPC stream to the leader.
pub(crate) struct LeaderConnection {
    pub address: String,
    pub channel: Channel,
    /// The latest report to send. It replaces any older report that is still unsent.
    pub reports: watch::Sender<v1::Report>,
    pub directives: tonic::Streaming<v1::Directives>,
}

/// Chooses the coordinators to contact next, and the backoff before doing so.
pub(crate) struct Dialer {
    known: KnownCoordinators,
    /// Leaders that were hinted at since the members were last learned.
    hinted: Vec<String>,
    current_hint: Option<String>,
    avoided: Option<String>,
    failures: u32,
    seed: u64,
}

/// One round of connection attempts: a delay, after which all `candidates` are contacted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DialRound {
    pub wait: Duration,
    pub candidates: Vec<String>,
}

impl Dialer {
    pub(crate) fn new(known: KnownCoordinators, seed: u64) -> Dialer {
        Dialer {
            known,
            hinted: Vec::new(),
            current_hint: None,
            avoided: None,
            failures: 0,
            seed,
        }
    }

    /// Returns the first round of connection attempts after startup or a lost session.
    pub(crate) fn first_round(&mut self) -> DialRound {
        self.current_hint = None;
        DialRound {
            wait: self.backoff(),
            candidates: self.all_candidates(),
        }
    }

    /// Resets the backoff after a message from the leader.
    pub(crate) fn reset_backoff(&mut self) {
        self.failures = 0;
        self.avoided = None;
    }

    /// Records the members that the leader's directives name.
    pub(crate) fn learn(&mut self, members: &ClusterMembers) {
        self.known.learn(members);
        self.hinted.clear();
    }

    /// Excludes `address`, a leader of an older term, from the next round.
    pub(crate) fn avoid(&mut self, address: &str) {
        self.failures += 1;
        self.avoided = Some(address.to_owned());
    }

    /// Returns the next round after no leader was found. `hint` is the leader's address according
    /// to a coordinator.
    pub(crate) fn next_round(&mut self, hint: Option<String>) -> DialRound {
        self.failures += 1;
        match hint {
            Some(leader) if self.current_hint.as_ref() != Some(&leader) => {
                self.add_coordinator(&leader);
                let wait = match self.failures {
                    ..=IMMEDIATE_HINTS_MAX => Duration::ZERO,
                    _ => self.backoff(),
                };
                self.current_hint = Some(leader.clone());
                DialRound {
                    wait,
                    candidates: vec![leader],
                }
            }
            _ => self.first_round(),
        }
    }

    fn add_coordinator(&mut self, address: &str) {
        self.hinted.retain(|hinted| hinted != address);
        self.hinted.insert(0, address.to_owned());
        self.hinted.truncate(limits::COORDINATORS_KNOWN_MAX);
    }

    fn all_candidates(&mut self) -> Vec<String> {
        let mut all = self.known.configured();
        let (learned, is_confirmed) = (self.known.learned(), self.known.is_confirmed());
        if !is_confirmed && self.failures == ROUNDS_BEFORE_REMEMBERED && !learned.is_empty() {
            tracing::warn!(
                ?learned,
                "the configured coordinators are unavailable; also trying \
                 those of the cluster that was last reached there"
            );
        }
        if is_confirmed || self.failures >= ROUNDS_BEFORE_REMEMBERED {
            all.extend(learned);
        }
        all.extend_from_slice(&self.hinted);
        all.sort_unstable();
        all.dedup();
        if let Some(avoided) = self.avoided.take()
            && all.len() > 1
        {
            all.retain(|address| *address != avoided);
        }
        all
    }

    /// Returns the delay before the next round: zero at first, then 25 ms doubling up to a cap,
    /// with 25% jitter.
    fn backoff(&self) -> Duration {
        let Some(doublings) = self.failures.checked_sub(1) else {
            return Duration::ZERO;
        };
        let base = (BACKOFF_FIRST_MS << doublings.min(16)).min(limits::DIAL_BACKOFF_CAP_MS);
        let spread = hash_bucket(self.seed, self.failures, 0) % (base / 2);
        Duration::from_millis(base - base / 4 + spread)
    }
}

/// The reasons why no coordinator accepted the worker's connection.
#[derive(Debug, Default)]
pub(crate) struct DialFailure {
    /// The leader's address according to a coordinator.
    pub leader: Option<String>,
    /// The address and error of each failed attempt.
    pub errors: Vec<String>,
}

/// Runs one round of connection attempts and returns the first connection that is accepted.
pub(crate) async fn dial(
    round: DialRound,
    report: v1::Report,
    tls: Option<ClusterTls>,
    known: KnownCoordinators,
) -> Result<LeaderConnection, DialFailure> {
    sleep(round.wait).await;
    let mut attempts = JoinSet::new();
    for address in &round.candidates {
        attempts.spawn(connect_to(
            address.clone(),
            report.clone(),
            tls.clone(),
            known.clone(),
        ));
    }
    let mut failure = DialFailure::default();
    while let Some(answer) = attempts.join_next().await {
        let Ok(answer) = answer else { continue };
        let found = match answer {
            Ok(link) => return Ok(*link),
            Err(found) => found,
        };
        let elsewhere = |leader: &String| !round.candidates.contains(leader);
        if found.leader.as_ref().is_some_and(elsewhere) {
            return Err(found);
        }
        failure.leader = failure.leader.or(found.leader);
        failure.errors.extend(found.errors);
    }
    failure.errors.sort_unstable();
    Err(failure)
}

async fn connect_to(
    address: String,
    report: v1::Report,
    tls: Option<ClusterTls>,
    known: KnownCoordinators,
) -> Result<Box<LeaderConnection>, DialFailure> {
    let deadline = Duration::from_millis(limits::DIAL_DEADLINE_MS);
    let missed = |leader: Option<String>, why: &str| DialFailure {
        leader,
        errors: vec![format!("{address}: {why}")],
    };
    let endpoint = endpoint(&address).map_err(|error| missed(None, &root_cause(&error)))?;
    let opening = async {
        let channel = transport::connect(&endpoint, tls.as_ref()).await;
        let channel = channel.map_err(|error| missed(None, &root_cause(&error)))?;
        let (reports, newest) = watch::channel(report);
        let mut request = tonic::Request::new(WatchStream::new(newest));
        known.name_cluster(&address, request.metadata_mut());
        let answer = client(channel.clone()).exchange_reports(request).await;
        let metadata = match &answer {
            Ok(response) => response.metadata(),
            Err(status) => status.metadata(),
        };
        if members_in(metadata).is_some_and(|members| !known.learn(&members)) {
            return Err(missed(None, "this coordinator belongs to another cluster"));
        }
        let refused = |status: tonic::Status| {
            transport::log_version_mismatch(&address, &status);
            let why = transport::version_mismatch(&status).map(|failure| failure.what);
            missed(
                leader_hint(&status),
                why.as_deref().unwrap_or(status.message()),
            )
        };
        let directives = answer.map_err(refused)?.into_inner();
        Ok::<_, DialFailure>((channel, reports, directives))
    };
    let Ok(opened) = timeout(deadline, opening).await else {
        return Err(missed(None, "the connection timed out"));
    };
    let (channel, reports, directives) = opened?;
    Ok(Box::new(LeaderConnection {
        address,
        channel,
        reports,
        directives,
    }))
}

/// Returns the message of the innermost error, because the outer errors carry no detail.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    let silence = Duration::from_millis(limits::LEADER_SILENCE_MS);
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(Duration::from_millis(limits::DIAL_DEADLINE_MS))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(silence / 2)
        .keep_alive_timeout(silence)
        .keep_alive_while_idle(true))
}

/// Returns whether `address` is a valid `host:port`.
pub(crate) fn is_address(address: &str) -> bool {
    let port = address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    matches!(port, Some(Ok(_))) && endpoint(address).is_ok()
}

/// Creates a gRPC client with Sterna's message size limits.
pub(crate) fn client(channel: Channel) -> WorkerClient<Channel> {
    WorkerClient::new(channel)
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
}

/// Extracts the leader's address from the error status of a coordinator that is not the leader.
pub(crate) fn leader_hint(status: &tonic::Status) -> Option<String> {
    let leader = status.metadata().get(proto::LEADER_KEY)?.to_str().ok()?;
    is_address(leader).then(|| leader.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(list: &[&str]) -> KnownCoordinators {
        KnownCoordinators::new(list.iter().map(|address| (*address).to_owned()).collect())
    }

    #[test]
    fn leader_hints_are_followed_immediately_and_remembered() {
        let mut dialer = Dialer::new(addresses(&["a:1"]), 7);
        assert_eq!(dialer.first_round().wait, Duration::ZERO);
        let round = dialer.next_round(Some("b:2".to_owned()));
        assert_eq!(round.wait, Duration::ZERO);
        assert_eq!(round.candidates, ["b:2"]);
        let round = dialer.next_round(None);
        assert_eq!(
            round.candidates,
            ["a:1", "b:2"],
            "after an unreachable hint, all coordinators must be tried"
        );
        assert!(round.wait > Duration::ZERO);
    }

    #[test]
    fn backoff_is_bounded_with_circular_hints() {
        let mut dialer = Dialer::new(addresses(&["a:1", "b:1"]), 7);
        let cap = Duration::from_millis(limits::DIAL_BACKOFF_CAP_MS * 5 / 4);
        for attempt in 0..100 {
            let hint = ["a:1", "b:1"][attempt % 2].to_owned();
            let round = dialer.next_round(Some(hint));
            assert!(round.wait <= cap, "{round:?}");
            assert!(
                attempt < 3 || round.wait > Duration::ZERO,
                "a busy loop: {round:?}"
            );
        }
        dialer.reset_backoff();
        assert_eq!(dialer.first_round().wait, Duration::ZERO);
    }

    #[test]
    fn stale_leader_is_skipped_for_one_round() {
        let mut dialer = Dialer::new(addresses(&["a:1", "b:1"]), 7);
        dialer.avoid("a:1");
        assert_eq!(dialer.first_round().candidates, ["b:1"]);
        assert_eq!(dialer.first_round().candidates, ["a:1", "b:1"]);
        let mut alone = Dialer::new(addresses(&["a:1"]), 7);
        alone.avoid("a:1");
        assert_eq!(
            alone.first_round().candidates,
            ["a:1"],
            "the only coordinator must not be skipped"
        );
    }

    #[test]
    fn addresses_need_a_port() {
        for (address, good) in [("127.0.0.1:7000", true), ("host:1", true), ("host", false)] {
            assert_eq!(is_address(address), good, "{address}");
        }
    }
}
