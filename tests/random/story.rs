//! A story: the set-up of a migration and everything that happens during it. Apart from timing, a
//! run depends only on its story.
//!
//! Every part of a story has a label, such as `from-postgres`, `row-filter` or `cutover`. Labels
//! select stories, describe known bugs and measure coverage.

use std::collections::BTreeSet;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use test_support::test_env::Kind;

/// The stage of the job during which a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    Before,
    /// The job waits at the story's fault point, in any phase before it is first in sync.
    Copying,
    Following,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// `clone`: a consistent copy as of one point in time.
    Copy,
    /// `clone --follow`, then `complete`.
    Follow,
    /// `clone --follow --drift apply`, then `complete`.
    Apply,
    /// Only backups and a restore.
    Restore,
}

impl Mode {
    pub fn uses_cdc(self) -> bool {
        matches!(self, Mode::Follow | Mode::Apply)
    }
}

/// A property of the servers, the job or the databases that holds for the whole story.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setup {
    // Servers and accounts.
    /// The source has default settings, and Sterna's account can only read.
    StockSource,
    /// Sterna reads a PostgreSQL hot standby, with an account that can only read.
    StandbySource,
    StockTarget,
    Latency,
    /// A failover promotes a replica that lacks the last commits.
    LaggingReplica,
    /// Without this, Sterna's accounts have the privileges that the manual lists.
    Superuser,

    // The application.
    /// From the first catch-up until the end, the application writes only in its deployments.
    Idle,
    /// The application continues on each restored database.
    WriteAfterRestore,
    /// The last backup is also restored into another schema of the source database.
    RestoreBeside,

    // Job options. With a target mode, the application's tables already exist on the target.
    SmallPartitions,
    /// Changes are spooled from the start, as during a long copy. The other tables bypass every
    /// alteration and sync, as if it were long.
    Spool,
    Grants,
    AutoResync,
    DropDropped,
    /// Backups use `--full-every` instead of `--keep-log` and `--since`.
    ScheduledBackup,
    Recreate,
    Truncate,
    Append,
    /// Another tenant's orders stay on the source, and that tenant keeps writing.
    RowFilter,
    RenameRule,
    MaskRule,
    /// A further mask must reach other tables along foreign keys and inheritance. In a story with only
    /// backups, the restores apply it.
    MaskedKey,
    /// A cast applies to one further table.
    CastRule,
    /// One further table needs a time zone, `citext` and the other conversions between engines.
    Conversions,
    /// The target has a tied sequence and a materialized view.
    OwnObjects,
    /// The stream, reloads, verification and reverse replication compete for one worker slot.
    OneSlot,
    /// A `switch` hook that accepts the check call.
    CheckedHook,

    // Job groups.
    /// The job is a server's group that selects only the application's database.
    OneDatabaseGroup,
    /// This and the next two have their own application: see `oracle::tenants`.
    WholeServer,
    Split,
    Merge,
    /// Without one of these methods, tenants are placed by modulo.
    ByHash,
    ByRange,
    ByList,
    /// Without this, a group has two databases or shards.
    FourMembers,

    // The source's schema.
    KeylessTable,
    /// A table that the change log does not cover, such as an unlogged or MyISAM table.
    DeferredTable,
    /// The table that the rules apply to has a generated key.
    SerialKey,
    Cascade,
    /// A cascade that the binlog omits and Sterna cannot reproduce.
    DecimalCascade,
    /// An index that each `Repair` drops on the inactive side and restores with `--schema`.
    LostIndex,
    /// `AddColumn` adds, fills, renames and constrains its column, with writes between the steps.
    MultiStepMigration,
    /// The target keeps the storage engine of the deferred table.
    KeepEngine,
    LargeObjects,
    /// `orders` is large enough for an early read-back and a comparison of only its changed rows.
    LargeTable,
    /// A constraint, an index and a view compare a `citext` column with its own operators.
    ExtensionOperators,
    /// A `SECURITY DEFINER` function belongs to an ordinary role, which the target has too.
    DefinerFunction,
    /// The source has an enabled event, which must not run in a copy.
    ScheduledEvent,
    /// A restore with `--grants` finds the source's roles on its server, with less access.
    ExistingRoles,
    /// Counters are ahead of their rows or behind them. A plain copy is followed by a repair.
    Counters,
    /// Two tables draw their keys from one sequence.
    SharedSequence,
    /// A table has JSON documents with decimal numbers. On SQLite, its column has the type `TEXT`.
    JsonDocuments,
    View,
    RowSecurity,
    /// Further tables with random keys, types, rows and transactions.
    RandomTables,
    RandomDdl,

    // Bystanders, which `oracle::bystanders` defines.
    TargetRows,
    TargetColumn,
    TargetIndex,
    TargetGrant,
    TargetChild,
    TargetPublication,
    SourcePublication,
    DefaultPrivileges,
    ExcludedParent,
    ExternalParent,
}

/// Something that the application's team, an operator or the infrastructure does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// Waits until replication has caught up. Without it, consecutive events overlap.
    CatchUp,
    /// Pauses the job until an event needs it to catch up.
    Pause,
    Kill,
    /// Damages rows on the target and writes a repair plan with `verify`.
    Verify,
    /// Runs the plan of the last `Verify`, or of a new one.
    Repair,
    Reload,
    Resync,
    /// The state directory is lost, and a new job adopts the target.
    Adopt,
    SourceFailover,
    TargetFailover,
    Cutover,
    Failback,
    Backup,
    /// The moment to which the backups are restored at the end.
    RestorePoint,
    /// A unique key replaces the primary key of a table that the application updates. A backup follows.
    ReplaceKey,
    #[serde(untagged)]
    Deploy(Deployment),
}

/// A schema change of the application, on the active side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Deployment {
    AddColumn,
    DropColumn,
    WidenColumn,
    AddIndex,
    AddTable,
    RenameTable,
    DropTable,
    /// Creates the table of `DropTable` again. If it still exists, drops it first.
    RecreateTable,
    /// An `ALTER TABLE` replaces NULL values, and the change log has no rows for that.
    RewriteValues,
    /// Drops the shared sequence and its tables.
    DropSequence,
    /// Drops a trigger of the table that `RenameTable` renames.
    DropTrigger,
    /// Two tables with serial keys exchange their names.
    ExchangeTables,
    DisableRowSecurity,
}

/// A statement on the random tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The number of the session that runs the statement. Sessions stay open until the next event.
    pub session: u8,
    /// The kind of statement, such as `truncate` or `unique-exchanged`.
    pub what: String,
    pub sql: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Step {
    Event(Event),
    Sql(Statement),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Story {
    /// Also determines the application's transactions and the choice among remedies.
    pub seed: u64,
    pub from: Kind,
    pub to: Kind,
    pub mode: Mode,
    pub fault_point: String,
    pub setup: BTreeSet<Setup>,
    pub steps: Vec<(Stage, Step)>,
}

pub type Labels = BTreeSet<String>;

pub fn label(part: impl Serialize) -> String {
    let name = serde_json::to_value(part).expect("plain data");
    name.as_str().expect("a unit variant").to_owned()
}

fn parse_label<T: DeserializeOwned>(word: &str) -> Option<T> {
    serde_json::from_value(word.into()).ok()
}

/// Returns whether `labels` satisfy every word of `condition`. A word is a label, `!label`, or
/// alternatives such as `reload|add-column`.
pub fn satisfies(labels: &Labels, condition: &str) -> bool {
    let holds = |word: &str| match word.strip_prefix('!') {
        Some(absent) => !labels.contains(absent),
        None => labels.contains(word),
    };
    let mut words = condition.split_whitespace();
    words.all(|word| word.split('|').any(holds))
}

impl Story {
    pub fn has(&self, setup: Setup) -> bool {
        self.setup.contains(&setup)
    }

    pub fn has_any(&self, setups: &[Setup]) -> bool {
        setups.iter().any(|setup| self.has(*setup))
    }

    pub fn has_rules(&self) -> bool {
        self.has_any(&[Setup::RowFilter, Setup::RenameRule, Setup::MaskRule])
    }

    pub fn has_several_databases(&self) -> bool {
        self.has_any(&[Setup::WholeServer, Setup::Split, Setup::Merge])
    }

    /// Returns what precedes the job's table names. Between MySQL servers, a group names the database.
    pub fn table_prefix(&self) -> &'static str {
        match self.has(Setup::OneDatabaseGroup) && self.from.is_mysql() && self.to.is_mysql() {
            true => "shop.",
            false => "",
        }
    }

    pub fn keeps_target_tables(&self) -> bool {
        self.has_any(&[Setup::Append, Setup::Truncate])
    }

    /// Returns whether Sterna can read a binlog or WAL of the source.
    pub fn has_log(&self) -> bool {
        self.from != Kind::Sqlite && !self.has_any(&[Setup::StockSource, Setup::StandbySource])
    }

    pub fn events(&self) -> impl Iterator<Item = Event> {
        self.steps.iter().filter_map(|(_, step)| match step {
            Step::Event(event) => Some(*event),
            Step::Sql(_) => None,
        })
    }

    pub fn has_event(&self, event: Event) -> bool {
        self.events().any(|other| other == event)
    }

    pub fn statements(&self) -> impl Iterator<Item = (Stage, &Statement)> {
        self.steps.iter().filter_map(|(stage, step)| match step {
            Step::Sql(statement) => Some((*stage, statement)),
            Step::Event(_) => None,
        })
    }

    pub fn has_statement(&self, what: &str) -> bool {
        self.statements().any(|(_, sql)| sql.what == what)
    }

    /// Returns the labels of the engines, the mode, the set-up and the given events.
    pub fn features(&self, events: impl Iterator<Item = Event>) -> Labels {
        let (from, to) = (label(self.from), label(self.to));
        let mut all = Labels::from([format!("from-{from}"), format!("to-{to}"), label(self.mode)]);
        all.extend(self.setup.iter().map(label));
        all.extend(events.filter(|event| *event != Event::CatchUp).map(label));
        all
    }

    /// Returns the features, and labels that only conditions use: `same-engine`, `rules`,
    /// `alter-table` for a deployment that changes a table, and `sql-KIND` for each statement.
    pub fn labels(&self) -> Labels {
        let mut all = self.features(self.events());
        let alters =
            "add-column|drop-column|widen-column|rename-table|rewrite-values|exchange-tables";
        let alters = satisfies(&all, alters);
        all.extend(alters.then(|| "alter-table".to_owned()));
        all.extend((self.from == self.to).then(|| "same-engine".to_owned()));
        all.extend(self.has_rules().then(|| "rules".to_owned()));
        all.extend(
            self.statements()
                .map(|(_, sql)| format!("sql-{}", sql.what)),
        );
        all
    }

    /// Describes the story, without its statements, in the form that [`Story::from_outline`] reads.
    pub fn outline(&self) -> String {
        let mut words = vec![label(self.from), label(self.to), label(self.mode)];
        words.extend(self.setup.iter().map(label));
        words.push(format!("@{}", self.fault_point));
        for (stage, step) in &self.steps {
            match (stage, step) {
                (Stage::Copying, Step::Event(event)) => {
                    words.push(format!("copying:{}", label(event)));
                }
                (_, Step::Event(event)) => words.push(label(event)),
                (_, Step::Sql(_)) => {}
            }
        }
        words.join(" ")
    }

    /// Parses an outline such as `mariadb postgres apply truncate copying:kill reload cutover`.
    pub fn from_outline(outline: &str) -> Story {
        fn parse<T: DeserializeOwned>(word: Option<&str>) -> T {
            let word = word.unwrap_or_default();
            parse_label(word).unwrap_or_else(|| panic!("unexpected {word:?} in a story's outline"))
        }
        let mut words = outline.split_whitespace();
        let mut story = Story {
            seed: 0,
            from: parse(words.next()),
            to: parse(words.next()),
            mode: parse(words.next()),
            fault_point: "worker-after-commit".to_owned(),
            setup: BTreeSet::new(),
            steps: Vec::new(),
        };
        for word in words {
            if let Some(point) = word.strip_prefix('@') {
                story.fault_point = point.to_owned();
            } else if let Some(setup) = parse_label(word) {
                story.setup.insert(setup);
            } else {
                let (stage, event) = word.split_once(':').unwrap_or(("following", word));
                story.steps.push((parse(Some(stage)), parse(Some(event))));
            }
        }
        story
    }

    pub fn write(&self, path: &Path) {
        let text = serde_json::to_string_pretty(self).expect("plain data");
        std::fs::write(path, text).expect("writable");
    }

    pub fn read(path: &Path) -> Story {
        let read = std::fs::read(path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        read.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }
}

#[test]
fn saved_stories_and_outlines_replay_the_same_story() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for seed in (0..30).chain(200..230) {
        let mut story = crate::generate::story(seed, &[]);
        story.write(file.path());
        assert_eq!(Story::read(file.path()), story);
        story.seed = 0;
        story.steps.retain(|step| matches!(step.1, Step::Event(_)));
        assert_eq!(Story::from_outline(&story.outline()), story);
    }
}
