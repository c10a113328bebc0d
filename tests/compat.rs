//! What a released version has stored goes on working.
//!
//! `compat/6b55739-cluster.tar.gz` is format version 1 as `6b55739` wrote it: the data directory `c1` of a single
//! coordinator, with a job `shop` that was paused while it followed; its two SQLite files, with fence, ledger,
//! position and change log; the job file. It is never made anew: a later release adds its own.
//!
//! A folder and an address are part of what was stored. So the cluster runs in namespaces of its own, in which the
//! test's directory is that folder and the port is free. Needs root and Linux; elsewhere it is skipped, aloud.

use crate::harness::process::{Dir, Sterna};
use crate::harness::skip::skipped;
use crate::harness::{dataset, leftovers, oracle};

const STORED: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/compat/6b55739-cluster.tar.gz"
);

/// The binary may lie below `/tmp` too: it is opened before that is covered, and bound by its descriptor.
const AS_IT_WAS: &str = r#"
exec 3<"$BINARY"
mount -t tmpfs sterna-test /tmp
mkdir /tmp/sterna-compat
mount --no-canonicalize --bind . /tmp/sterna-compat
touch /tmp/sterna
mount --no-canonicalize --bind /proc/self/fd/3 /tmp/sterna
ip link set lo up
export TMPDIR=/tmp STERNA_ADDR=127.0.0.1:47081
"#;

/// No command is given before the coordinator has answered: a read of the pipe waits for it to listen, and
/// `status` a while for it to lead. Whoever waits in vain is ended with the script, at its deadline.
const GO_ON: &str = r#"
mkfifo /tmp/listening
/tmp/sterna coordinator --name c1 --data-dir c1 --listen "$STERNA_ADDR" >/tmp/listening &
exec 4</tmp/listening
read -r _ <&4
coordinator=$!
until /tmp/sterna status -j shop; do kill -0 "$coordinator"; done
/tmp/sterna worker --name w1 --join "$STERNA_ADDR" &
/tmp/sterna resume -j shop
/tmp/sterna complete -j shop --yes
/tmp/sterna wait -j shop --for completed
"#;

/// The triggers of the old version note these.
const MEANWHILE: &str = "
    INSERT INTO customer VALUES (9001, 'Ada', 'ada@example.org');
    INSERT INTO orders VALUES (9001, 9001, 12.5, '2026-12-25');
    UPDATE customer SET name = 'renamed' WHERE id = 7;
    DELETE FROM orders WHERE id = 11";

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_6b55739_paused_is_resumed_and_completed() {
    let dir = Dir::new();
    let allowed = Sterna::unshared(dir.path(), AS_IT_WAS).run().await;
    if allowed.code != 0 {
        let said = allowed.stderr.trim();
        return skipped(&format!("no namespaces for stored state here: {said}"));
    }
    let mut tar = std::process::Command::new("tar");
    let unpacked = tar.args(["-xzf", STORED]).current_dir(dir.path()).status();
    assert!(unpacked.expect("tar runs").success());
    let (source, target) = (dir.file("src.db"), dir.file("dst.db"));
    dataset::sqlite_exec(&source, MEANWHILE).await;

    let script = format!("{AS_IT_WAS}{GO_ON}");
    let ran = Sterna::unshared(dir.path(), &script).ok().await;
    assert!(ran.stdout.contains("next: sterna resume"), "paused: {ran}");

    oracle::assert_equal(&format!("sqlite:{source}"), &format!("sqlite:{target}")).await;
    leftovers::none_named_in_sqlite(&source).await;
    leftovers::none_named_in_sqlite(&target).await;
}
