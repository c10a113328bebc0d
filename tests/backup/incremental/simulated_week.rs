//! Hourly backups of a database with random writes and DDL, with killed, extra and overlapping runs and
//! pruning. Restores to random moments must equal the engine's own dump taken at those moments.
//!
//! A restore to a moment between DDL and the next backup must be equal too, or be refused, or say that a
//! definition may differ.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::Kind;
use test_support::wait::pause;

use super::fixture::{ChainFixture, dump};

const HOURLY: &[&str] = &["--full-every", "7d"];
/// Hours after which a moment is restored, before pruning can remove its backups.
const RESTORE_DELAY: usize = 3;

/// A table with the columns `id` and `n`, and further integer columns.
struct Table {
    name: String,
    extra_columns: Vec<String>,
}

struct Moment {
    hour: usize,
    time: String,
    dump: Vec<String>,
    /// Whether DDL has run since the last backup.
    follows_ddl: bool,
}

struct Simulation {
    chain: ChainFixture,
    random: Rng,
    tables: Vec<Table>,
    names: u32,
    has_new_ddl: bool,
    moments: Vec<Moment>,
    /// The number of equal restores, and of those refused or qualified after DDL.
    outcomes: (usize, usize),
}

impl Simulation {
    fn new_name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }

    fn create_table(&mut self) -> String {
        let name = self.new_name("t");
        let key = if self.chain.source.kind == Kind::Postgres {
            "serial"
        } else {
            "int AUTO_INCREMENT"
        };
        let sql = format!("CREATE TABLE {name} (id {key} PRIMARY KEY, n int)");
        self.tables.push(Table {
            name,
            extra_columns: Vec::new(),
        });
        sql
    }

    async fn write(&mut self) {
        let mut statements = vec!["BEGIN".to_owned()];
        for _ in 0..self.random.usize(1..5) {
            let (table, n) = (
                &self.tables[self.random.usize(..self.tables.len())],
                self.random.u8(..),
            );
            let (name, column) = (
                &table.name,
                table.extra_columns.last().map_or("n", String::as_str),
            );
            statements.push(match self.random.u8(..40) {
                0 => format!("TRUNCATE {name}"),
                1..8 => format!("DELETE FROM {name} WHERE id % 5 = {}", n % 5),
                8..20 => format!("UPDATE {name} SET {column} = {n} WHERE id % 3 = {}", n % 3),
                _ => format!("INSERT INTO {name} (n) VALUES ({n}), (NULL), ({n})"),
            });
        }
        statements.push("COMMIT".to_owned());
        self.chain.source.exec(&statements).await;
    }

    async fn change_schema(&mut self) {
        let (at, new) = (self.random.usize(..self.tables.len()), self.new_name("x"));
        let name = self.tables[at].name.clone();
        let sql = match self.random.u8(..7) {
            0 if self.tables.len() > 2 => format!("DROP TABLE {}", self.tables.remove(at).name),
            0 | 1 => self.create_table(),
            2 => format!("CREATE INDEX {new} ON {name} (n)"),
            3 => {
                self.tables[at].name.clone_from(&new);
                format!("ALTER TABLE {name} RENAME TO {new}")
            }
            4 if self.chain.source.kind == Kind::Postgres => {
                format!("ALTER TABLE {name} ALTER n TYPE bigint USING n + 1")
            }
            4 => format!("ALTER TABLE {name} MODIFY n bigint"),
            5 if let Some(column) = self.tables[at].extra_columns.pop() => {
                format!("ALTER TABLE {name} DROP {column}")
            }
            _ => {
                self.tables[at].extra_columns.push(new.clone());
                format!("ALTER TABLE {name} ADD {new} int DEFAULT 7")
            }
        };
        println!("{sql}");
        self.chain.source.exec(&[sql]).await;
        self.has_new_ddl = true;
    }

    async fn record_moment(&mut self, hour: usize) {
        let (time, dump) = (self.chain.moment().await, dump(&self.chain.source));
        self.moments.push(Moment {
            hour,
            time,
            dump,
            follows_ddl: self.has_new_ddl,
        });
    }

    /// Runs the writes and DDL of one hour. Returns whether it has recorded the wanted moment, which must
    /// not follow DDL that is not backed up yet.
    async fn run_application(&mut self, hour: usize, wants_moment: bool) -> bool {
        println!("hour {hour}");
        self.write().await;
        let has_moment = wants_moment && !self.has_new_ddl;
        if has_moment {
            self.record_moment(hour).await;
        }
        if self.random.u8(..4) == 0 {
            self.change_schema().await;
            self.write().await;
            if self.random.u8(..4) == 0 {
                self.record_moment(hour).await;
            }
        }
        self.write().await;
        has_moment
    }

    /// Runs the backups of one hour. Returns false if the only run was killed.
    async fn back_up(&mut self, hour: usize) -> bool {
        let chain = &self.chain;
        let options = if hour % 24 == 11 {
            &["--keep-log"]
        } else {
            HOURLY
        };
        match self.random.u8(..20) {
            0..3 => {
                let mut process = chain.create(options).spawn();
                pause(Duration::from_millis(self.random.u64(..2_500))).await;
                if process.is_running() {
                    println!("killed");
                    process.kill().await;
                }
                return false;
            }
            3 => {
                let other = chain.create(HOURLY).spawn();
                chain.create(options).ok().await;
                other.finish(short_wait()).await.expect_ok();
            }
            4 => {
                chain.create(&[]).ok().await;
                chain.create(options).ok().await;
            }
            _ => drop(chain.create(options).ok().await),
        }
        true
    }

    async fn restore_moments(&mut self, before_hour: usize) {
        for moment in Vec::from_iter(
            self.moments
                .extract_if(.., |moment| moment.hour < before_hour),
        ) {
            let (restore, restored) = self.chain.restore(&["--to-time", &moment.time]).await;
            let found = dump(&restored);
            if restore.code == 0 && found == moment.dump {
                self.outcomes.0 += 1;
                // Generated keys must not collide with the restored rows.
                let tables = found
                    .iter()
                    .filter_map(|line| line.strip_prefix("CREATE TABLE ")?.split(' ').next());
                let inserts =
                    tables.map(|table| format!("INSERT INTO {table} (n) VALUES (1), (2), (3)"));
                restored.exec(&Vec::from_iter(inserts)).await;
                continue;
            }
            let is_reported = [
                "lacks the rows of",
                "lacks the definitions of",
                "may precede",
                "may be restored in the other",
            ]
            .iter()
            .any(|text| restore.to_string().contains(text));
            let differences = &BTreeSet::from_iter(&found) ^ &BTreeSet::from_iter(&moment.dump);
            assert!(
                moment.follows_ddl && is_reported,
                "hour {}, {}: {restore}\n{differences:#?}",
                moment.hour,
                moment.time
            );
            self.outcomes.1 += 1;
        }
    }
}

async fn simulate(kind: Kind, hours: usize, restores: usize) {
    let seed = std::env::var("STERNA_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("to replay: STERNA_TEST_SEED={seed}");
    let mut week = Simulation {
        chain: ChainFixture::new(kind, &[]).await,
        random: Rng::with_seed(seed),
        tables: Vec::new(),
        names: 0,
        has_new_ddl: false,
        moments: Vec::new(),
        outcomes: (0, 0),
    };
    let tables = [(); 3].map(|()| week.create_table());
    week.chain.source.exec(&tables).await;
    week.chain.create(HOURLY).ok().await;
    let mut chosen = BTreeSet::new();
    while chosen.len() < restores {
        chosen.insert(week.random.usize(..hours));
    }
    let (mut due, mut pruned) = (0, 0);
    for hour in 0..hours {
        due += usize::from(chosen.contains(&hour));
        due -= usize::from(week.run_application(hour, due > 0).await);
        if week.back_up(hour).await {
            week.has_new_ddl = false;
            week.restore_moments(hour.saturating_sub(RESTORE_DELAY))
                .await;
            if hour % 6 == 5 {
                let backups = week
                    .chain
                    .list("prune", &["--keep-last", "16"], "backups")
                    .await;
                pruned += backups
                    .iter()
                    .filter(|backup| backup["removed"] == true)
                    .count();
            }
        }
    }
    for _ in 0..due {
        week.chain.create(HOURLY).ok().await;
        week.has_new_ddl = false;
        week.write().await;
        week.record_moment(hours).await;
    }
    week.chain.create(HOURLY).ok().await;
    week.restore_moments(usize::MAX).await;
    println!(
        "restores that were equal, and that were refused or qualified: {:?}",
        week.outcomes
    );
    assert!(week.outcomes.0 >= restores && pruned > 0, "{pruned} pruned");
    week.chain
        .list(
            "check",
            &["--read-data", "100%", "--max-age", "1h"],
            "backups",
        )
        .await;
    week.chain.assert_one_slot().await;
    week.chain.assert_continues().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_day() {
    Box::pin(simulate(Kind::Postgres, 30, 5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_day() {
    Box::pin(simulate(Kind::Mariadb, 30, 5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_week() {
    Box::pin(simulate(Kind::Postgres, 168, 20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_week() {
    Box::pin(simulate(Kind::Mariadb, 168, 20)).await;
}
