//! The dashboard's HTML. This module has the frames of the pages and their assets, which contain no
//! data; the submodules render the resources that the script loads into a frame.

pub(super) mod cluster;
pub(super) mod cutover;
pub(super) mod events;
pub(super) mod job;
pub(super) mod jobs;
pub(super) mod plan;
pub(super) mod tables;
mod widgets;

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use maud::{DOCTYPE, Markup, html};

pub(super) use self::widgets::Viewer;
use self::widgets::{job_path, path_segment};

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

macro_rules! assets {
    ($($file:literal: $kind:expr,)*) => {
        &[$(($file, $kind, include_str!(concat!("../assets/", $file)))),*]
    };
}

/// The path, media type and content of each asset. Assets are served by their file name.
const ASSETS: &[(&str, &str, &str)] = assets! {
    "dashboard.js": SCRIPT,
    "actions.js": SCRIPT,
    "charts.js": SCRIPT,
    "client.js": SCRIPT,
    "dom.js": SCRIPT,
    "dashboard.css": STYLE,
    "icon.svg": "image/svg+xml",
    "vendor/uplot.min.js": SCRIPT,
    "vendor/uplot.min.css": STYLE,
};

pub(super) fn router() -> Router {
    Router::new()
        .route("/", get(async |headers: HeaderMap| root(&headers)))
        .route(
            "/jobs/{job}",
            get(async |Path(job): Path<String>| job_page(&job)),
        )
        .route(
            "/jobs/{job}/cutover",
            get(async |Path(job): Path<String>| cutover_page(&job)),
        )
        .route(
            "/jobs/{job}/plan",
            get(async |Path(job): Path<String>| plan_page(&job)),
        )
        .route("/cluster", get(async || cluster_page()))
        .route("/events", get(async || events_page()))
        .route(
            "/assets/{file}",
            get(async |Path(file): Path<String>| asset(&file)),
        )
}

fn asset(file: &str) -> Response {
    let mut assets = ASSETS.iter();
    match assets.find(|(path, ..)| path.rsplit('/').next() == Some(file)) {
        Some((_, kind, content)) => ([(header::CONTENT_TYPE, *kind)], *content).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

fn root(headers: &HeaderMap) -> Response {
    if !prefers_html(headers) {
        let text = "sterna coordinator\n/metrics  /healthz  /readyz\n\
             commands: sterna jobs, sterna status -j NAME\n";
        return text.into_response();
    }
    let content = html! {
        .heading {
            h1 { "Jobs" }
            form #job-filter role="search" {
                label { "Search " input type="search" name="search" autocomplete="off"; }
                input type="hidden" name="sort" value="health";
                input type="hidden" name="reverse" value="false";
            }
        }
        .card data-source="/api/v1/jobs" data-filter="job-filter" {}
    };
    frame("Jobs", "/", content).into_response()
}

fn job_header(job: &str, current: &str) -> Markup {
    let path = job_path(job);
    let events = format!("/events?job={}", path_segment(job));
    let tabs = [
        ("Overview", path.clone()),
        ("Plan", format!("{path}/plan")),
        ("Cutover", format!("{path}/cutover")),
        ("Events", events),
    ];
    html! {
        .title {
            h1 { (job) }
            nav.tabs aria-label="Job" {
                @for (name, path) in tabs {
                    a.single[name == "Plan"] href=(path) aria-current=[(name == current).then_some("page")] { (name) }
                }
            }
        }
    }
}

fn job_page(job: &str) -> Html<String> {
    let api = format!("/api/v1{}", job_path(job));
    let content = html! {
        (job_header(job, "Overview"))
        div data-source=(api) {}
        section.card {
            .heading {
                h2 { "Throughput and lag" }
                form #chart-filter {
                    label { "Period "
                        select name="range" {
                            option value="15m" { "15 minutes" }
                            option value="24h" { "24 hours" }
                        }
                    }
                }
            }
            .charts data-source={ (api) "/history" } data-filter="chart-filter" data-charts {
                figure #throughput { figcaption { "Rows per second" } }
                figure #lag { figcaption { "Replication lag in seconds" } }
            }
        }
        (searchable_list("Tables", job, "tables"))
        section.card.single {
            h2 { "Partitions" }
            div data-source={ (api) "/partitions" } {}
        }
    };
    frame(job, "/", content)
}

/// A card that shows one page of a job's `resource`.
fn searchable_list(title: &str, job: &str, resource: &str) -> Markup {
    let filter = format!("{resource}-filter");
    html! {
        section.card.single {
            .heading {
                h2 { (title) }
                form id=(filter) role="search" aria-label=(title) {
                    label { "Search " input type="search" name="search" autocomplete="off"; }
                    input type="hidden" name="offset" value="0";
                }
            }
            div data-source={ "/api/v1" (job_path(job)) "/" (resource) } data-filter=(filter) {}
        }
    }
}

fn plan_page(job: &str) -> Html<String> {
    let content = html! {
        (job_header(job, "Plan"))
        (searchable_list("Omissions", job, "inventory"))
        (searchable_list("Type mappings", job, "columns"))
    };
    frame(&format!("Plan of {job}"), "/", content)
}

fn cutover_page(job: &str) -> Html<String> {
    let content = html! {
        (job_header(job, "Cutover"))
        div data-source={ "/api/v1" (job_path(job)) "/cutover" } {}
    };
    frame(&format!("Cutover of {job}"), "/", content)
}

fn cluster_page() -> Html<String> {
    let content = html! {
        h1 { "Cluster" }
        div data-source="/api/v1/cluster" {}
    };
    frame("Cluster", "/cluster", content)
}

fn events_page() -> Html<String> {
    let content = html! {
        h1 { "Events" }
        section.card {
            form #event-filter .heading role="search" {
                label { "Job " input type="search" name="job" placeholder="all jobs"; }
                label {
                    input type="checkbox" name="all" value="true";
                    " Show routine steps too"
                }
                input type="hidden" name="before" value="0";
            }
            div data-source="/api/v1/events" data-filter="event-filter" {}
        }
    };
    frame("Events", "/events", content)
}

fn frame(title: &str, section: &str, content: Markup) -> Html<String> {
    let sections = [
        ("Jobs", "/"),
        ("Cluster", "/cluster"),
        ("Events", "/events"),
    ];
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Sterna" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/uplot.min.css";
                link rel="stylesheet" href="/assets/dashboard.css";
                script src="/assets/uplot.min.js" defer {}
                script src="/assets/dashboard.js" type="module" {}
            }
            body {
                header.top {
                    span.brand { img src="/assets/icon.svg" alt="" width="24" height="24"; span { "Sterna" } }
                    nav.tabs aria-label="Main" {
                        @for (name, path) in sections {
                            a href=(path) aria-current=[(path == section).then_some("true")] { (name) }
                        }
                    }
                    span #freshness { "Loading" }
                }
                main {
                    noscript { "The dashboard needs JavaScript. The same data is at /api/v1/jobs." }
                    p #problem role="alert" hidden {}
                    (login_form())
                    #content { (content) }
                    p #outcome role="status" {}
                }
                (action_dialog())
            }
        }
    };
    Html(page.into_string())
}

fn login_form() -> Markup {
    html! {
        form #login .card hidden {
            h1 { "Log in" }
            p {
                "With TLS, use a token from " code { "sterna token create" } ". Without TLS, use the "
                "file " code { "dashboard-token" } " in this coordinator's data directory, or the "
                "URL that " code { "sterna clone" } " printed."
            }
            label { "Token " input type="password" name="token" autocomplete="off" required; }
            button.primary { "Log in" }
        }
    }
}

fn action_dialog() -> Markup {
    html! {
        dialog #action aria-labelledby="action-title" {
            form {
                h2 #action-title {}
                p #action-effect .lines {}
                fieldset name="limits" {
                    label { "Rows per second " input name="rows" placeholder="such as 50k/s"; }
                    label { "Bytes per second " input name="bytes" placeholder="such as 200MB/s"; }
                }
                fieldset name="confirmation" {
                    label { "Type yes to continue " input name="confirm" autocomplete="off" required; }
                }
                p.muted { "Equivalent command" }
                code.command #action-command {}
                p #action-error role="alert" {}
                .buttons {
                    button type="button" name="close" { "Close" }
                    button.primary name="run" {}
                }
            }
        }
    }
}

pub(super) fn prefers_html(headers: &HeaderMap) -> bool {
    { headers.get(header::ACCEPT) }.is_some_and(|types| types.as_bytes().starts_with(b"text/html"))
}
