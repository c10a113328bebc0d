//! Tests of hooks with real programs and a real HTTP server.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;

use common::cutover::HookKind;

use super::*;

fn call() -> HookCall {
    HookCall {
        job: "shop".to_owned(),
        hook: HookKind::Switch,
        round: 1,
        authority: Side::Target,
        source_url: "postgres://app@old/shop".to_owned(),
        target_url: "postgres://app@[::1]:5433/my%20shop".to_owned(),
    }
}

fn shell(script: &str, timeout_ms: u64) -> Hook {
    let words = ["sh", "-c", script].map(str::to_owned).to_vec();
    Hook {
        run: HookRun::Exec(words),
        timeout_ms,
    }
}

#[tokio::test]
async fn a_program_is_told_where_clients_go_and_its_last_words_are_kept() {
    let script = "echo $STERNA_HOOK to $STERNA_AUTHORITY, $STERNA_HOST $STERNA_PORT \
                  $STERNA_DATABASE >&2; exit 3";
    let ours = Current::always();
    let error = run(&shell(script, 60_000), &call(), true, &ours).await;
    let error = error.expect_err("status 3");
    assert_eq!(error.class, ErrorClass::Permanent);
    assert_eq!(
        error.failure.what,
        "hook switch (sh) of job shop exited with status 3: switch to target, ::1 5433 my shop"
    );
    let refused = run(&shell("exit 0", 10_000), &call(), false, &ours).await;
    let refused = refused.expect_err("programs are not allowed").failure.what;
    assert!(refused.contains("is not allowed to run programs"), "{refused}");
}

#[tokio::test]
async fn a_program_that_asks_for_it_is_tried_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let mark = folder.path().join("tried");
    let script = format!("test -e {0} && exit 0; touch {0}; exit 75", mark.display());
    let done = run(&shell(&script, 60_000), &call(), true, &Current::always()).await;
    done.expect("the second attempt succeeds");
}

#[tokio::test]
async fn one_that_hangs_is_named_and_ended_with_all_that_it_started() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("pid");
    let script = format!("sleep 600 & echo $! > {}; wait", file.display());
    let error = run(&shell(&script, 5_000), &call(), true, &Current::always()).await;
    let what = error.expect_err("it hangs").failure.what;
    assert!(
        what.ends_with("did not exit within 5 s and was killed"),
        "{what}"
    );
    let pid = std::fs::read_to_string(file).expect("it began");
    let there = Path::new("/proc").join(pid.trim()).join("cmdline");
    // A killed process that has not been reaped yet has an empty command line.
    while std::fs::read(&there).is_ok_and(|line| !line.is_empty()) {
        tokio::task::yield_now().await;
    }
}

/// Starts an HTTP server that sends one of `answers` per request. Returns its URL and a thread that
/// yields the request bodies.
fn server(answers: &'static [&'static str]) -> (String, std::thread::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!(
        "http://{}/hook?key=s3cret",
        listener.local_addr().expect("it")
    );
    let serve = move || {
        let mut bodies = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().expect("a request");
            let mut reader = BufReader::new(stream.try_clone().expect("the same"));
            let mut length = 0;
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).expect("a header");
                let line = line.trim().to_ascii_lowercase();
                if let Some(value) = line.strip_prefix("content-length:") {
                    length = value.trim().parse().expect("a number");
                }
                if line.is_empty() {
                    break;
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).expect("the body");
            bodies.push(String::from_utf8(body).expect("JSON"));
            let answer = format!("HTTP/1.1 {answer}\r\nconnection: close\r\n\r\n");
            stream.write_all(answer.as_bytes()).expect("answered");
        }
        bodies
    };
    (url, std::thread::spawn(serve))
}

#[tokio::test]
async fn a_server_is_told_the_same_and_asked_again_when_it_is_busy() {
    let (url, served) = server(&["503 Busy", "204 Done", "409 Conflict"]);
    let hook = Hook {
        run: HookRun::Http(url),
        timeout_ms: 30_000,
    };
    let ours = Current::always();
    let done = run(&hook, &call(), false, &ours).await;
    done.expect("the second attempt succeeds");
    let error = run(&hook, &call(), false, &ours).await;
    let error = error.expect_err("refused");
    let what = error.failure.what;
    assert!(what.contains("409") && !what.contains("s3cret"), "{what}");
    let bodies = served.join().expect("it ends");
    let told: HookCall = serde_json::from_str(&bodies[0]).expect("the request body is a valid hook call");
    assert_eq!((told, bodies.len()), (call(), 3));
}
