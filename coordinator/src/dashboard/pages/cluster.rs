//! The cluster page: Raft members, workers and in-doubt transactions.

use common::base::count_formatting::{format_bytes, format_count, format_seconds};
use control::status::{PeerListEntry, TransactionListEntry, WorkerStatus};
use maud::{Markup, html};

use super::widgets::{ActionButton, Tone, Viewer, badge, path_segment, table, time, word};
use crate::dashboard::actions::WorkerAction;
use crate::dashboard::queries::PolicyErrors;
use crate::dashboard::resources::ClusterResource;

pub(crate) fn render(cluster: &ClusterResource, viewer: Viewer) -> Markup {
    let workers = cluster.workers.as_deref();
    html! {
        @if workers.is_none() {
            p.card.bad {
                "No leader answers, so jobs cannot advance. This is one coordinator's own view."
            }
        }
        (policy_alerts(cluster.policy_errors.as_ref()))
        section.card {
            h2 { "Coordinators" }
            (coordinators(&cluster.peers))
        }
        section.card {
            h2 { "Workers" }
            @match workers {
                None => { p.muted { "Unknown without a leader." } }
                Some([]) => {
                    p { "The cluster has no worker. Events shows any that were lost. To start one:" }
                    code.command { "sterna worker --join " (viewer.address) }
                }
                Some(workers) => { (worker_table(workers, viewer)) }
            }
        }
        section.card {
            h2 { "In-doubt transactions" }
            @match cluster.transactions.as_deref() {
                None => { p.muted { "Unknown without a leader." } }
                Some([]) => { p.muted { "No transaction is prepared and unresolved." } }
                Some(transactions) => {
                    p.muted { "These are prepared on a target. The cluster resolves them by itself." }
                    (transaction_table(transactions, workers.unwrap_or_default()))
                }
            }
        }
    }
}

pub(crate) fn policy_alerts(errors: Option<&PolicyErrors>) -> Markup {
    html! {
        @for (worker, error) in errors.into_iter().flatten() {
            p.card.bad.lines { strong { "The worker " bdi { (worker) } " cannot load its policy: " } (error) }
        }
    }
}

fn coordinators(peers: &[PeerListEntry]) -> Markup {
    let headers = [
        "Name",
        "Raft role",
        "Address",
        "#Term",
        "#Applied",
        "#Last contact",
        "Version",
    ];
    let or_unknown = |value: Option<String>| value.unwrap_or_else(|| "unknown".to_owned());
    let rows = html! {
        @for peer in peers {
            @let tone = match peer.state.as_str() {
                "leader" | "follower" => Tone::Good,
                "unreachable" => Tone::Bad,
                _ => Tone::Busy,
            };
            tr {
                th.name scope="row" { bdi { (peer.name) } }
                td { (badge(tone, &peer.state)) }
                td { (peer.address) }
                td.number { (or_unknown((peer.term > 0).then(|| peer.term.to_string()))) }
                td.number { (or_unknown(peer.applied.map(format_count))) }
                td.number {
                    @if peer.state == "leader" { "–" }
                    @else { (or_unknown(peer.last_contact_ms.map(|ms| format_seconds(ms) + " ago"))) }
                }
                td { (or_unknown(Some(peer.version.clone()).filter(|version| !version.is_empty()))) }
            }
        }
    };
    table("Raft members", &headers, rows)
}

fn worker_table(workers: &[WorkerStatus], viewer: Viewer) -> Markup {
    let headers = [
        "Name",
        "Health",
        "#Busy slots",
        "#Memory",
        "Joined",
        "Version",
        "Action",
    ];
    let rows = html! {
        @for worker in workers {
            @let tone = match worker.health.as_str() {
                "live" => Tone::Good,
                "lost" => Tone::Bad,
                _ => Tone::Warn,
            };
            tr {
                th.name scope="row" { bdi { (worker.name) } }
                td {
                    (badge(tone, &worker.health))
                    @if worker.draining { " " (badge(Tone::Warn, "draining")) }
                }
                td.number { (worker.slots_busy) " of " (worker.slots) }
                td.number { (format_bytes(worker.memory_bytes)) }
                td { (time(worker.joined_at_ms)) }
                td { (worker.version) }
                td { (drain_button(worker, viewer).render(viewer)) }
            }
        }
    };
    table("Worker list", &headers, rows)
}

fn drain_button(worker: &WorkerStatus, viewer: Viewer) -> ActionButton {
    let name = &worker.name;
    let (action, effect) = match worker.draining {
        true => (WorkerAction::Undrain, "accepts new work again"),
        false => (WorkerAction::Drain, "accepts no new work"),
    };
    ActionButton {
        label: format!("{action:?}"),
        effect: format!("The worker {name} {effect}."),
        url: format!("/api/v1/workers/{}/actions", path_segment(name)),
        body: serde_json::json!({ "action": word(action) }).to_string(),
        command: action.command(viewer.address, name),
        is_primary: false,
    }
}

fn transaction_table(transactions: &[TransactionListEntry], workers: &[WorkerStatus]) -> Markup {
    let headers = ["Transaction", "Job", "State", "Worker", "#Rows"];
    let rows = html! {
        @for transaction in transactions {
            @let worker = workers.iter().find(|worker| Some(worker.id) == transaction.worker);
            tr {
                th scope="row" { code { (transaction.t) } }
                td { (transaction.job) }
                td { (badge(Tone::Busy, &transaction.state)) }
                td { (worker.map_or("none", |worker| worker.name.as_str())) }
                td.number { (format_count(transaction.rows)) }
            }
        }
    };
    table("Transaction list", &headers, rows)
}
