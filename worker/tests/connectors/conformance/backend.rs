//! The interface that an engine implements to run the conformance suite: it provides empty
//! databases and lists leftover objects. Capabilities are not declared here; the connector reports
//! them in `EndpointFacts`.

use async_trait::async_trait;
use common::base::id::JobUid;
use common::spec::job::Endpoint;

/// An engine or server configuration on which the conformance suite runs.
#[async_trait]
pub trait TestBackend: Send + Sync {
    /// Creates an empty database for the caller's exclusive use. Returns `None`, after reporting
    /// the skip, if the server is unavailable.
    async fn empty_database(&self, name: &str) -> Option<ScratchDatabase>;

    /// Creates an empty database that can be a CDC source.
    async fn source(&self, name: &str) -> Option<ScratchDatabase> {
        self.empty_database(name).await
    }

    /// Lists the objects that a job has left in a database. The list must be empty after the job
    /// ends.
    async fn leftovers(&self, at: &ScratchDatabase, job: &JobUid) -> Vec<String>;

    /// Runs portable SQL statements as an application would. Required only for engines that support
    /// CDC or implement [`TestBackend::fence_table`].
    async fn run(&self, at: &ScratchDatabase, statements: &[&str]) {
        panic!("{} doesn't take {statements:?}", at.endpoint.url);
    }

    /// Returns the name of the fence table, if other sessions can modify it while a partition's
    /// transaction is open.
    fn fence_table(&self) -> Option<&'static str> {
        None
    }
}

/// A database used by a conformance test.
pub struct ScratchDatabase {
    pub endpoint: Endpoint,
    /// The temporary directory of a file-based database, which is deleted on drop.
    _folder: Option<tempfile::TempDir>,
}

impl ScratchDatabase {
    /// Refers to a database whose lifetime is managed elsewhere.
    pub fn from_url(url: String) -> ScratchDatabase {
        ScratchDatabase {
            endpoint: endpoint(url),
            _folder: None,
        }
    }

    pub fn sqlite_file(name: &str) -> ScratchDatabase {
        ScratchDatabase::on_disk("sqlite", &format!("{name}.db"))
    }

    /// Refers to an unused path with the given name in a new temporary directory.
    pub fn on_disk(scheme: &str, name: &str) -> ScratchDatabase {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join(name);
        ScratchDatabase {
            endpoint: endpoint(format!("{scheme}:{}", path.display())),
            _folder: Some(folder),
        }
    }
}

fn endpoint(url: String) -> Endpoint {
    let password = None;
    Endpoint { url, password }
}
