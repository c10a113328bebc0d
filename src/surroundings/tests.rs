//! Tests of completing URLs from environment variables and client configuration files.

use super::*;

fn around(home: &Path, more: &[(&'static str, &str)]) -> Surroundings {
    let more = more
        .iter()
        .map(|(name, value)| (*name, (*value).to_owned()));
    let mut variables: BTreeMap<&'static str, String> = more.collect();
    variables.insert("HOME", home.display().to_string());
    variables.insert("PGSYSCONFDIR", home.display().to_string());
    Surroundings {
        variables,
        ..Surroundings::default()
    }
}

fn write(home: &Path, name: &str, text: &str, mode: u32) {
    let path = home.join(name);
    std::fs::write(&path, text).expect("writable");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("ours");
}

#[test]
fn a_service_says_what_the_url_does_not() {
    let home = tempfile::tempdir().expect("a folder");
    let said = "[shop]\nhost=db1\nport=5433\nuser=app\ndbname=d\npassword=p\nsslmode=require\n";
    write(home.path(), ".pg_service.conf", said, 0o644);
    let known = around(home.path(), &[("PGHOST", "other"), ("PGSERVICE", "shop")]);
    for (typed, whole) in [
        ("postgres://?service=shop", "app@db1:5433/d?sslmode=require"),
        ("postgres:///e", "app@db1:5433/e?sslmode=require"),
        (
            "postgres://me@db2:1/e?service=shop&sslmode=disable",
            "me@db2:1/e?sslmode=disable",
        ),
    ] {
        let found = known.complete(typed).expect(typed);
        assert_eq!(found.url, format!("postgres://{whole}"), "{typed}");
        assert_eq!(found.password.as_deref(), Some("p"), "{typed}");
    }
    assert!(known.complete("postgres://?service=none").is_err());
    let typed = known.complete("postgres://me@db2/e").expect("whole");
    assert_eq!(
        (typed.url.as_str(), typed.password),
        ("postgres://me@db2/e", None)
    );
}

#[test]
fn variables_say_where_and_who_unless_the_url_does() {
    let home = tempfile::tempdir().expect("a folder");
    let variables = [
        ("PGHOST", "/run/pg"),
        ("PGPORT", "1"),
        ("PGUSER", "u"),
        ("USER", "me"),
    ];
    let known = around(home.path(), &variables);
    for (typed, whole) in [
        ("postgres:///d", "postgres://u@localhost:1/d?host=/run/pg"),
        ("postgres://h/d", "postgres://u@h/d"),
        (
            "postgres://a@:5/d?host=/x",
            "postgres://a@localhost:5/d?host=/x",
        ),
        ("mysql://h/d", "mysql://me@h/d"),
        ("mysql://a@/d?socket=/s", "mysql://a@localhost/d?socket=/s"),
    ] {
        assert_eq!(known.complete(typed).expect(typed).url, whole);
    }
    let by_address = around(home.path(), &[("PGHOSTADDR", "10.0.0.5")]);
    let found = by_address.complete("postgres:///d").expect("whole");
    assert_eq!(found.url, "postgres://10.0.0.5/d");
}

#[test]
fn passwords_are_found_where_the_clients_look() {
    let home = tempfile::tempdir().expect("a folder");
    write(
        home.path(),
        ".pgpass",
        "h:5432:*:u:of h\nlocalhost:*:*:*:here\n",
        0o600,
    );
    let shared = "user = nobody\n[client]\nuser = other\nport = 3307\nssl-ca = /ca\n[mysqld]\n";
    let folder = home.path().join("conf.d");
    std::fs::create_dir(&folder).expect("ours");
    write(&folder, "shared.cnf", shared, 0o644);
    let client = format!(
        "[client]\n!includedir {}\nuser = app\npassword = p\nsocket = /s\n",
        folder.display()
    );
    write(home.path(), ".my.cnf", &client, 0o600);
    let known = around(home.path(), &[("MYSQL_PWD", "said")]);
    for (url, password) in [
        ("postgres://u@h/d", Some("of h")),
        ("postgres://u@h:5433/d", None),
        (
            "postgres://u@localhost/d?host=/var/run/postgresql",
            Some("here"),
        ),
        ("postgres://u@%2Fvar%2Frun%2Fpostgresql/d", Some("here")),
        ("mysql://app@h/d", Some("p")),
        ("mysql://other@h/d", Some("said")),
        ("mariadb://app@h/d", Some("p")),
        ("postgresql://u@h/d", Some("of h")),
        ("fourth://app@h/d", None),
    ] {
        assert_eq!(known.password(url).as_deref(), password, "{url}");
    }
    let whole = known.complete("mysql:///d").expect("whole");
    assert_eq!(
        whole.url,
        "mysql://app@localhost:3307/d?socket=/s&ssl-ca=/ca"
    );
    let said = around(home.path(), &[("PGPASSWORD", "said")]);
    assert_eq!(said.password("postgres://u@h/d").as_deref(), Some("said"));
    // Like psql, ignore a password file that other users can read.
    write(home.path(), ".pgpass", "*:*:*:*:p\n", 0o644);
    assert_eq!(known.password("postgres://u@h/d"), None);
}

#[test]
fn tls_that_is_demanded_is_demanded_of_every_server() {
    let home = tempfile::tempdir().expect("a folder");
    let known = around(home.path(), &[("PGSSLMODE", "require"), ("PGPORT", "5433")]);
    let whole = |typed: &str| known.complete(typed).expect(typed).url;
    for (typed, url) in [
        ("u@db/d", "u@db/d?sslmode=require"),
        ("u@db/d?sslmode=disable", "u@db/d?sslmode=disable"),
        ("u@/d?host=/run/pg", "u@localhost:5433/d?host=/run/pg"),
    ] {
        assert_eq!(
            whole(&format!("postgres://{typed}")),
            format!("postgres://{url}")
        );
    }
    let service = "[s]\nhost=db\nchannel_binding=require\n";
    write(home.path(), ".pg_service.conf", service, 0o644);
    assert!(whole("postgres://u@/d?service=s").ends_with("channel_binding=require"));
    for (file, options) in [
        ("ssl-mode=REQUIRED", "?ssl-mode=REQUIRED"),
        ("ssl\nssl-verify-server-cert", "?ssl-mode=VERIFY_IDENTITY"),
        ("host=db\nssl_ca=/ca.pem", "?ssl-ca=/ca.pem"),
        ("host=other\nssl-mode=REQUIRED", ""),
        ("skip-ssl\nssl-verify-server-cert", ""),
    ] {
        write(
            home.path(),
            ".my.cnf",
            &format!("[client]\n{file}\n"),
            0o600,
        );
        assert_eq!(
            whole("mysql://u@db:1/d"),
            format!("mysql://u@db:1/d{options}"),
            "{file}"
        );
    }
}
