//! Job files of any content are read in linear time into a valid job or a list of problems.

#[path = "../../cli/src/config/toml_yaml_json_parsing.rs"]
mod syntax;

use std::path::Path;
use std::time::Instant;

use common::base::id::{JobUid, Millis};
use common::spec::job::JobSpec;
use common::spec::job_file::{self, FileProblem};
use control::state::{Command, Entry, State};
use control::status::{SpecStatus, jobs_status};
use test_support::data::fuzz::{for_each_seed, mutate};
use test_support::processes::sterna_command::{Sterna, TestDir};

const TOML: &str = r#"name = "shop"
accept = ["zero-date:orders.*"]
casts = [{ from = "tinyint(1)*", to = "boolean" }]
schema_map = { sales = "shop" }
source = { url = "mysql://me@db1/shop", password = { env = "A" } }
target = { url = "postgres://db2/shop", user = "me", mode = "recreate" }
tables.exclude = ["{a,b}*"]
chunk.partition_bytes = "64MiB"
follow.mode = "live"
cutover.max_write_stop = "20s"
throttle = { max_rate.rows = "1.5k/s", max_load.source.Threads_running = 50 }
windows = [{ days = "mon-fri", from = "08:00", to = "18:30", tz = "Europe/Berlin", pause = true }]
[[table]]
name = "users"
filter = "id > 5"
column = [{ name = "mail", mask = { redact = "x" } }]
"#;
const YAML: &str = "name: shop\nsource:\n  url: sqlite:/a.db\ntarget: { url: 'sqlite:/b.db' }\n\
                    tables:\n  include: &some\n    - a*\n  exclude: *some\n";
const JSON: &str =
    r#"{"name": "shop", "source": {"url": "sqlite:/a.db"}, "target": {"url": "file:///b"}}"#;
const SAMPLES: [(&str, &str); 3] = [("j.toml", TOML), ("j.yaml", YAML), ("j.json", JSON)];

fn read(name: &str, text: &str) -> Result<JobSpec, Vec<FileProblem>> {
    job_file::parse_job_file(&syntax::parse_tree(Path::new(name), text)?)
}

#[test]
fn mutated_job_files_give_a_valid_job_or_problems() {
    for (name, text) in SAMPLES {
        read(name, text).expect(name);
    }
    let tokens =
        "[ ] { } {a= \" ' , . a. = : \n - # &some *some ! % @ / ? 0 99999999999999999999 1e999 é";
    for_each_seed(|rng| {
        let (name, sample) = SAMPLES[rng.usize(..SAMPLES.len())];
        let spec = match read(name, &mutate(rng, sample, tokens)) {
            Ok(spec) => spec,
            Err(problems) => return assert!(!problems.is_empty()),
        };
        assert_eq!(spec.problems(), []);
        let decoded: SpecStatus = proto::from_json("spec", &proto::to_json(&spec)).expect("a job");
        assert_eq!(decoded.spec, spec);
        let mut state = State::default();
        let commands = vec![Command::SubmitJob {
            uid: JobUid("0".repeat(32)),
            spec: Box::new(spec),
        }];
        assert!(
            state.apply_entry(Entry {
                at: Millis(1),
                commands
            })[0]
                .is_ok()
        );
        assert_eq!(state.check(), []);
        assert_eq!(jobs_status(&state).jobs.len(), 1);
    });
}

#[test]
fn reading_takes_linear_time() {
    for (head, line) in [
        ("[schema_map]\n", "kN = 'v'\n"),
        ("[[table]]\n", "[[table.column]]\nname = 'cN'\nmask = {}\n"),
        ("", "kN =\n"),
    ] {
        let time = |lines: u32| {
            let body: String = (0..lines)
                .map(|no| line.replace('N', &no.to_string()))
                .collect();
            let started = Instant::now();
            assert!(read("j.toml", &format!("{head}{body}")).is_err());
            started.elapsed()
        };
        // Forty times the input takes 1,600 times as long if reading is quadratic. Retries absorb a busy machine.
        assert!((0..5).any(|_| time(12_000) < time(300) * 400), "{line}");
    }
}

/// The TOML parser bounds dotted keys and inline tables separately, so their depths multiply.
#[tokio::test]
async fn a_deeply_nested_file_is_refused() {
    let dir = TestDir::new();
    let level = format!("{{{}a=", "a.".repeat(78));
    let file = dir.file("deep.toml");
    std::fs::write(&file, format!("a={}1{}", level.repeat(78), "}".repeat(78))).expect("writable");
    let refused = Sterna::new(dir.path(), &["plan", "-f", &file]).run().await;
    assert_eq!(refused.code, 2, "{refused}");
}
