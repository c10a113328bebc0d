//! A local S3 server, managed by `tests/servers/s3`, that stores buckets as directories and objects
//! as files.
//!
//! The server stops when the test process exits for any reason. A test fails if the server cannot
//! be started. `STERNA_TEST_S3=off` reports such tests as skipped.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::network::ports::free_port;
use crate::skip::report_skip;

/// Environment variables with the credentials of the server's only user. They also disable
/// credential lookup through instance metadata.
pub const CREDENTIALS_ENV: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "sterna"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];

/// A running server with one bucket, `test`.
pub struct S3 {
    pub port: u16,
    root: PathBuf,
    server: Child,
}

impl S3 {
    /// Starts a server that stores its data in `root`. Returns `None` if S3 tests are disabled.
    pub fn start(root: &Path) -> Option<S3> {
        if std::env::var("STERNA_TEST_S3").as_deref() == Ok("off") {
            report_skip("STERNA_TEST_S3=off, nothing was tested on S3");
            return None;
        }
        std::fs::create_dir_all(root.join("test")).expect("the bucket directory can be created");
        let port = free_port();
        let mut server = Command::new("bash")
            .args([script_path(), "serve"])
            .arg(root)
            .arg(port.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("bash runs");
        let mut line = String::new();
        let stdout = server.stdout.take().expect("piped");
        let read = BufReader::new(stdout).read_line(&mut line);
        assert!(
            read.is_ok() && line.starts_with("ready"),
            "the S3 server is unavailable: run tests/servers/s3 install, or set \
             STERNA_TEST_S3=off to skip the tests that need it"
        );
        Some(S3 {
            port,
            root: root.to_owned(),
            server,
        })
    }

    /// Returns the directory that contains the bucket's objects.
    pub fn bucket_dir(&self) -> PathBuf {
        self.root.join("test")
    }

    /// Returns the URL of an archive in the bucket. `port` belongs to the server or to a proxy in
    /// front of it.
    pub fn url(port: u16, folder: &str) -> String {
        format!("s3://test/{folder}?endpoint=http://127.0.0.1:{port}&region=us-east-1")
    }
}

fn script_path() -> &'static str {
    concat!(env!("CARGO_MANIFEST_DIR"), "/../servers/s3")
}

impl Drop for S3 {
    fn drop(&mut self) {
        drop(self.server.stdin.take());
        let _ = self.server.wait();
    }
}
