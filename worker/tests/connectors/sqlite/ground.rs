//! The SQLite backend of the conformance suite. Each database is a new temporary file.

use async_trait::async_trait;
use common::id::JobUid;

use crate::conformance::ground::{Ground, Place};
use crate::sqlite::support::{script, texts};

pub struct OnFiles;

fn path(at: &Place) -> &std::path::Path {
    at.endpoint.url.trim_start_matches("sqlite:").as_ref()
}

#[async_trait]
impl Ground for OnFiles {
    async fn place(&self, name: &str) -> Option<Place> {
        Some(Place::in_file(name))
    }

    async fn source(&self, name: &str) -> Option<Place> {
        let place = Place::in_file(name);
        script(path(&place), "PRAGMA journal_mode = WAL").await;
        Some(place)
    }

    async fn left(&self, at: &Place, _: &JobUid) -> Vec<String> {
        let ours = "SELECT name FROM sqlite_master WHERE name LIKE 'sterna%'";
        texts(path(at), ours).await
    }

    async fn run(&self, at: &Place, statements: &[&str]) {
        script(path(at), &statements.join("; ")).await;
    }
}
