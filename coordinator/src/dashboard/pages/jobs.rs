//! The list of jobs.

use maud::{Markup, html};

use super::job::{bottleneck_tile, eta_tile, lag_tile, progress_tile, route};
use super::widgets::{Tone, Viewer, health_badge, job_path};
use crate::dashboard::resources::JobsResource;

pub fn render(list: &JobsResource, viewer: Viewer) -> Markup {
    html! {
        @for job in &list.jobs {
            @let (status, health) = (&job.summary.status, job.assessment.health);
            article class={ "card " (Tone::of_health(health).class()) } {
                .heading {
                    h2 { a href=(job_path(&status.job)) { (status.job) } " " (health_badge(health)) }
                    (route(status))
                }
                p { (job.assessment.summary) " " span.muted { "Phase: " (status.phase) } }
                dl.tiles.plain {
                    (progress_tile(job))
                    (eta_tile(job))
                    (bottleneck_tile(status))
                    (lag_tile(job))
                }
            }
        }
        @if list.jobs.is_empty() {
            .card {
                p { "This cluster has no jobs. To start one:" }
                code.command { "sterna -C " (viewer.address) " apply -f job.toml" }
            }
        }
    }
}
