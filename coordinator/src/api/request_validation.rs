//! Validates and bounds client requests before they reach the Raft log.
//!
//! Every coordinator keeps the replicated state in memory, so an unbounded request would burden the
//! whole cluster for as long as its job exists.

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::spec::job::JobSpec;
use common::transform::expression;
use tonic::{Code as Grpc, Status};

/// Maximum size of a job as JSON. It is several times the JSON size of the largest allowed job
/// file.
const SPEC_BYTES_MAX: usize = 8 << 20;
/// Maximum JSON size of a repair job, which also lists key ranges. An amendment holds two jobs and
/// must fit in one message.
pub(super) const REPAIR_SPEC_BYTES_MAX: usize = 30 << 20;
/// Maximum length of a coordinator's name or address.
pub(crate) const PEER_TEXT_BYTES_MAX: usize = 512;
/// Maximum length of an error message. Errors are sent in HTTP/2 headers, and clients drop a
/// response with more than 16 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 1_500;

/// Decodes the job in the request field `field` without validating its options.
pub(crate) fn decode_spec(field: &'static str, json: &[u8]) -> Result<Box<JobSpec>, Status> {
    check_size(json.len(), REPAIR_SPEC_BYTES_MAX)?;
    let spec: Box<JobSpec> = proto::from_json(field, json)
        .map_err(|error| invalid_request(Code::JobFile, error.to_string()))?;
    if spec.repair().is_none() {
        check_size(json.len(), SPEC_BYTES_MAX)?;
    }
    Ok(spec)
}

/// Decodes and validates a job that is submitted or amended.
pub(crate) fn admit_spec(json: &[u8]) -> Result<Box<JobSpec>, Status> {
    let spec = decode_spec("spec", json)?;
    let problems = spec.problems();
    if !problems.is_empty() {
        let lines = problems
            .iter()
            .map(|problem| format!("{}: {}", problem.path, problem.message));
        return Err(invalid_request(
            Code::JobFile,
            lines.collect::<Vec<_>>().join("; "),
        ));
    }
    for rule in &spec.rules {
        let computed = rule.computed.iter().map(|column| &column.expression);
        for text in rule.filter.iter().chain(computed) {
            expression::check_bounds(text).map_err(|what| {
                invalid_request(
                    Code::RuleInvalid,
                    format!("{}: an expression {what}", rule.table),
                )
            })?;
        }
    }
    Ok(spec)
}

/// Validates the inputs of a submitted job's run.
fn admit_inputs(spec: &JobSpec) -> Result<(), Status> {
    // Workers use the uid in SQL statements.
    let mut uids = spec.opposite_job.iter().chain(spec.streaming_job());
    let what = if uids.any(|uid| JobUid::parse(&uid.0).is_none()) {
        "a job uid must consist of 32 hexadecimal digits"
    } else if spec
        .group
        .iter()
        .any(|group| group.index >= group.members.len())
    {
        "the job's group has no member at its index"
    } else {
        return Ok(());
    };
    Err(invalid_request(Code::Usage, what.to_owned()))
}

/// Validates what only a submission can set. A new migration has had no source failover, whereas a
/// verification or repair inherits the count from the job whose positions it reads.
pub(crate) fn admit_submission(spec: &JobSpec) -> Result<(), Status> {
    admit_inputs(spec)?;
    if spec.source_failovers == 0 || !spec.moves_rows() {
        return Ok(());
    }
    let what = "source_failovers: is set by the coordinator and cannot be submitted";
    Err(invalid_request(Code::JobFile, what.to_owned()))
}

/// Validates the patterns of a reload of the job `spec`.
pub(crate) fn admit_reload(spec: JobSpec, tables: &[String]) -> Result<(), Status> {
    if tables.is_empty() {
        return Err(invalid_request(
            Code::Usage,
            "specify at least one table to reload".to_owned(),
        ));
    }
    check_size(
        tables.iter().map(|table| table.len() + 1).sum(),
        SPEC_BYTES_MAX,
    )?;
    let reload = JobSpec {
        include: tables.to_vec(),
        ..spec
    };
    match reload
        .problems()
        .into_iter()
        .find(|problem| problem.path == "tables.include")
    {
        Some(problem) => Err(invalid_request(Code::Usage, problem.message)),
        None => Ok(()),
    }
}

pub(super) fn check_size(bytes: usize, bytes_max: usize) -> Result<(), Status> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let what = format!(
        "the request is larger than {} MiB; divide the tables among several jobs",
        bytes_max >> 20
    );
    Err(invalid_request(Code::JobFile, what))
}

/// Returns the gRPC error for an invalid request, truncating a long message.
pub(crate) fn invalid_request(code: Code, mut what: String) -> Status {
    if what.len() > MESSAGE_BYTES_MAX {
        what.truncate(what.floor_char_boundary(MESSAGE_BYTES_MAX));
        what.push('…');
    }
    proto::failure_to_status(Grpc::InvalidArgument, &Failure::new(code, what))
}

#[cfg(test)]
mod tests {
    use common::spec::job::Endpoint;

    use super::*;

    #[test]
    fn only_a_derived_job_may_state_source_failovers() {
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        assert!(admit_submission(&spec).is_ok());
        spec.source_failovers = 1;
        assert!(admit_submission(&spec).is_err());
        spec.purpose = common::spec::job::JobPurpose::Verify(Default::default());
        assert!(admit_submission(&spec).is_ok());
    }
}
