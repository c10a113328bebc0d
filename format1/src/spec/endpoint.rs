//! The source or target of a job, identified by its URL.

use serde::{Deserialize, Serialize};

use super::transform_rules::SecretRef;
use crate::archive::is_archive;
use crate::schema::Engine;

/// The source or target of a job. `url` never contains a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub url: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<SecretRef>,
}

impl Endpoint {
    /// Returns the engine that the URL scheme selects. An archive has the engine of its tables,
    /// which is known only after inspection.
    pub fn engine(&self) -> Option<Engine> {
        Engine::of_url(&self.url)
    }

    pub fn is_archive(&self) -> bool {
        is_archive(&self.url)
    }
}
