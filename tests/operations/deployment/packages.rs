//! The tarball and the Debian package of `scripts/dist`, installed into private directories.

use std::fs;
use std::path::Path;

use test_support::data::dataset::ids_sqlite;
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::skip::report_skip;

use super::local_node::permissions;
use super::{program, project_file};

const UNITS: [&str; 2] = ["sterna-coordinator.service", "sterna-worker@.service"];

#[tokio::test(flavor = "multi_thread")]
async fn both_packages_install_and_run() {
    let dir = TestDir::new();
    let probe = Sterna::shell(dir.path(), "command -v dpkg-shlibdeps");
    if probe.run().await.code != 0 {
        return report_skip("the packages are not tested: install dpkg-dev");
    }
    let dist = r#"STERNA_DIST_BINARY=$(command -v sterna) "$0" out
        cd out && sha256sum --check --strict SHA256SUMS"#;
    let built = Sterna::shell(dir.path(), dist)
        .args(&[&project_file("scripts/dist")])
        // Compressing a test build at the default levels takes minutes.
        .env("GZIP", "-1")
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .env("DPKG_DEB_COMPRESSOR_LEVEL", "0");
    let built = built.ok().await;
    let [tarball, deb, ..] = Vec::from_iter(built.stdout.lines())[..] else {
        panic!("{built}");
    };
    assert_eq!(built.stdout.matches(": OK").count(), 2, "{built}");

    fs::create_dir_all(dir.file("tar/usr/local")).expect("writable");
    let unpack = [
        "-xf",
        tarball,
        "-C",
        "tar/usr/local",
        "--strip-components=1",
    ];
    program(&dir, "tar", &unpack).ok().await;
    assert_installed(&dir, "tar", "/usr/local").await;

    let depends = ["--field", deb, "Depends"];
    let depends = program(&dir, "dpkg-deb", &depends).ok().await;
    assert!(depends.stdout.contains("libc6 (>= "), "{depends}");
    fs::create_dir_all(dir.file("deb/var/lib/dpkg")).expect("writable");
    dpkg(&dir, &["--install", deb]).await;
    assert_installed(&dir, "deb", "/usr").await;
    assert_upgrade_and_purge_keep_the_users_files(&dir, deb).await;
}

/// Runs dpkg on the directory `deb`, which holds no other package.
async fn dpkg(dir: &TestDir, args: &[&str]) {
    let root = format!("--root={}", dir.file("deb"));
    let log = format!("--log={}", dir.file("dpkg.log"));
    let force = "--force-depends,not-root,bad-path,script-chrootless";
    let command = program(dir, "dpkg", &[&root, &log, force]);
    command.args(args).ok().await;
}

/// Checks the files under `prefix` in the directory `root`, and copies a table with the program.
async fn assert_installed(dir: &TestDir, root: &str, prefix: &str) {
    let installed = |path: &str| dir.file(&format!("{root}{prefix}/{path}"));
    for (path, mode) in [
        ("lib/sterna/pgbouncer", 0o755),
        ("lib/sysusers.d/sterna.conf", 0o644),
        ("share/bash-completion/completions/sterna", 0o644),
        ("share/fish/vendor_completions.d/sterna.fish", 0o644),
        ("share/man/man1/sterna.1.gz", 0o644),
        ("share/man/man1/sterna-worker.1.gz", 0o644),
        ("share/doc/sterna/LICENSE", 0o644),
        ("share/doc/sterna/THIRD-PARTY-NOTICES", 0o644),
    ] {
        assert_eq!(permissions(Path::new(&installed(path))), mode, "{path}");
    }
    let read = |path: &str| fs::read_to_string(installed(path)).expect("readable");
    assert_notices(&read("share/doc/sterna/THIRD-PARTY-NOTICES"));
    for name in UNITS {
        let unit = read(&format!("lib/systemd/system/{name}"));
        let start = format!("\nExecStart={prefix}/bin/sterna ");
        assert!(unit.contains(&start), "{root}: {name}");
        let mut lines = unit.lines();
        let group = lines.find_map(|line| line.strip_prefix("SupplementaryGroups="));
        let group = format!("\ng {} ", group.expect("a group"));
        assert!(read("lib/sysusers.d/sterna.conf").contains(&group));
    }
    let source = ids_sqlite(&dir.file(&format!("{root}-source.db")), 100).await;
    let (target, state) = (format!("sqlite:{root}-target.db"), format!("{root}-state"));
    let clone = ["clone", &source, &target, "--state-dir", &state, "-o=json"];
    let copied = program(dir, &installed("bin/sterna"), &clone).ok().await;
    assert_eq!(copied.json()["report"]["rows"], 100, "{copied}");
}

/// Checks that the notices cover the code in the binary, and no test or build dependency.
fn assert_notices(notices: &str) {
    let is_listed = |name: &str| notices.contains(&format!("\n{name} "));
    // The crate `openraft` has no license file.
    for name in ["tokio", "ring", "openraft", "SQLite", "Zstandard", "uPlot"] {
        assert!(is_listed(name), "{name} is missing");
    }
    for name in ["criterion", "protox", "sterna-common"] {
        assert!(!is_listed(name), "{name} is listed");
    }
    // The texts of Parquet, SQLite, Zstandard and uPlot.
    for text in [
        "developed at\nThe Apache Software Foundation",
        "The author disclaims copyright",
        "For Zstandard software",
        "Leon Sorokin",
    ] {
        assert!(notices.contains(text), "{text} is missing");
    }
    // Many crates share this notice.
    assert_eq!(notices.matches("This project is dual-licensed").count(), 1);
}

async fn assert_upgrade_and_purge_keep_the_users_files(dir: &TestDir, deb: &str) {
    let root = dir.path().join("deb");
    assert!(!root.join("etc/systemd").exists(), "a service is enabled");
    let settings = root.join("etc/sterna/worker.env");
    assert_eq!(permissions(&settings), 0o600);
    fs::write(&settings, "STERNA_SLOTS=9\n").expect("writable");
    let kept = [
        "var/lib/private/sterna/raft.redb",
        "etc/sterna/worker-tls/worker.key",
    ];
    let enabled = "etc/systemd/system/multi-user.target.wants/sterna-worker@1.service";
    for path in kept.iter().chain([&enabled]).map(|path| root.join(path)) {
        fs::create_dir_all(path.parent().expect("a folder")).expect("writable");
        fs::write(path, "").expect("writable");
    }

    dpkg(dir, &["--install", deb]).await;
    let upgraded = fs::read_to_string(&settings).expect("readable");
    assert_eq!(upgraded, "STERNA_SLOTS=9\n");
    assert!(root.join(enabled).exists());

    dpkg(dir, &["--purge", "sterna"]).await;
    for path in [settings, root.join(enabled), root.join("usr")] {
        assert!(!path.exists(), "{}", path.display());
    }
    assert!(kept.iter().all(|path| root.join(path).exists()));
}
