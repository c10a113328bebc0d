//! Summarizes requests for the audit log. A summary is written before the request is validated, so it is truncated and
//! omits everything that could contain a secret.

use proto::v1;
use serde::Deserialize;

const TEXT_CHARS_MAX: usize = 256;

pub(crate) trait AuditedRequest {
    /// Returns the job that the request names, and its other arguments.
    fn summary(&self) -> (Option<String>, String);
}

/// Implements [`AuditedRequest`] with an expression for the job and one for the arguments.
macro_rules! summaries {
    ($( $request:ident($it:pat) => $job:expr, $arguments:expr; )*) => { $(
        impl AuditedRequest for v1::$request {
            fn summary(&self) -> (Option<String>, String) {
                let $it = self;
                let job: Option<&String> = $job;
                (job.map(|job| truncated(job)), truncated(&$arguments))
            }
        }
    )* };
}

summaries! {
    AmendJobRequest(it) => Some(&it.job), "";
    SetIntentRequest(it) => Some(&it.job), it.intent;
    ReloadTablesRequest(it) => Some(&it.job), it.tables.join(",");
    ResyncJobRequest(it) => Some(&it.job), "";
    JobRequest(it) => Some(&it.job), String::from_utf8_lossy(&it.options);
    CutOverRequest(it) => Some(&it.job), format!("{} {}", it.action, it.to).trim_end();
    DeleteJobRequest(it) => Some(&it.job), if it.force { "force" } else { "" };
    DrainWorkerRequest(it) => None, format!("{} drain={}", it.worker, it.drain);
    AddPeerRequest(it) => None, format!("{} {}", it.name, it.address);
    PeerRequest(it) => None, it.name;
    CreateTokenRequest(it) => None, format!("{} role={}", it.name, it.role);
    RevokeTokenRequest(it) => None, it.name;
    RevokeCertificateRequest(it) => None, it.serial;
    ClusterSnapshot(it) => None, format!("{} bytes", it.data.len());
    Empty(_) => None, "";
}

impl AuditedRequest for v1::SubmitJobRequest {
    fn summary(&self) -> (Option<String>, String) {
        #[derive(Deserialize)]
        struct Named {
            name: String,
        }
        let spec = serde_json::from_slice::<Named>(&self.spec).ok();
        (spec.map(|spec| truncated(&spec.name)), truncated(&self.uid))
    }
}

/// Also replaces control characters, with which a caller could forge a line of the printed log.
fn truncated(text: &str) -> String {
    let printable = |c: char| {
        if c.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            c
        }
    };
    text.chars().take(TEXT_CHARS_MAX).map(printable).collect()
}
