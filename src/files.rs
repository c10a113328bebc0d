//! Reads a job file in TOML, YAML or JSON and reports its errors with line numbers. The `common`
//! crate interprets and validates the keys.

mod syntax;

use std::io::Read;
use std::path::Path;

use common::archive::is_archive;
use common::code::{Code, Failure};
use common::job::JobSpec;
use common::job_file::{self, FileProblem, Node};
use common::schema::Engine;

pub use self::syntax::from_toml;
use self::syntax::tree;
use crate::endpoint;
use crate::error::Result;

/// Maximum size of a job file. Job files have at most a few hundred keys, so a larger file is
/// probably the wrong file.
const BYTES_MAX: u64 = 1 << 20;
const PROBLEMS_SHOWN_MAX: usize = 100;

/// Reads and validates a job file. The error lists all problems in the file.
pub fn read_job(path: &Path) -> Result<JobSpec> {
    read_job_with(path, &[])
}

/// Reads and validates a job file, with the settings in `over` overriding those in the file.
pub fn read_job_with(path: &Path, over: &[Node]) -> Result<JobSpec> {
    let shown = path.display();
    let unread = |error| crate::error::io(Code::JobFile, &shown, &error);
    // A pipe or a device has no size to check beforehand.
    let (file, mut bytes) = (std::fs::File::open(path).map_err(unread)?, Vec::new());
    file.take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(unread)?;
    if bytes.len() as u64 > BYTES_MAX {
        let what = format!("{shown}: the job file is larger than 1 MiB");
        return Err(Failure::new(Code::JobFile, what));
    }
    let text = text_of(bytes).ok_or_else(|| {
        let what = format!("{shown}: the job file is neither UTF-8 nor UTF-16 text");
        Failure::new(Code::JobFile, what)
    })?;
    let spec = tree(path, &text).and_then(|mut root| {
        { over.iter().cloned() }.for_each(|over| job_file::merge(&mut root, over));
        job_file::read(&root)
    });
    let mut spec =
        spec.map_err(|problems| failure(path, &explain_unusual_spaces(problems, &text)))?;
    for (role, end) in [("source", &mut spec.source), ("target", &mut spec.target)] {
        let is_file = Engine::of_url(&end.url).is_some_and(|engine| engine.facts().is_file);
        if is_file || is_archive(&end.url) {
            end.url = endpoint::take(role, &end.url)?.endpoint.url;
        }
        end.url = endpoint::one_spelling(&end.url);
    }
    Ok(spec)
}

/// Decodes UTF-8 or UTF-16 text, with or without a byte order mark.
fn text_of(bytes: Vec<u8>) -> Option<String> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2);
        let is_whole = units.remainder().is_empty();
        let units: Vec<u16> = units.map(|pair| unit([pair[0], pair[1]])).collect();
        String::from_utf16(&units).ok().filter(|_| is_whole)
    };
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        // A job file starts with an ASCII character, so the position of the zero byte gives the
        // byte order.
        [first, 0, ..] if *first != 0 => wide(&bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => wide(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    }
}

/// Points out non-ASCII spaces, such as the no-break spaces in text copied from a web page, on
/// lines that have a problem. They look like ordinary spaces but do not separate tokens.
fn explain_unusual_spaces(mut problems: Vec<FileProblem>, text: &str) -> Vec<FileProblem> {
    let is_unusual = |c: &char| c.is_whitespace() && !c.is_ascii();
    let by_line: Vec<Option<char>> = text
        .lines()
        .map(|line| line.chars().find(is_unusual))
        .collect();
    for problem in &mut problems {
        if let Some(Some(space)) = by_line.get(problem.line.saturating_sub(1) as usize) {
            problem.message.push_str(&format!(" (this line contains the non-ASCII space U+{:04X}; replace it with an ordinary space)", u32::from(*space)));
        }
    }
    problems
}

fn failure(path: &Path, problems: &[FileProblem]) -> Failure {
    let line = |problem: &FileProblem| {
        let FileProblem {
            line,
            path: key,
            message,
        } = problem;
        let key = if key.is_empty() {
            ""
        } else {
            &format!("`{key}` ")
        };
        format!("{}:{line}: {key}{message}", path.display())
    };
    let mut lines: Vec<String> = problems.iter().take(PROBLEMS_SHOWN_MAX).map(line).collect();
    if problems.len() > PROBLEMS_SHOWN_MAX {
        lines.push(format!(
            "and {} more problems",
            problems.len() - PROBLEMS_SHOWN_MAX
        ));
    }
    Failure::new(Code::JobFile, lines.join("\n"))
}

#[cfg(test)]
mod tests;
