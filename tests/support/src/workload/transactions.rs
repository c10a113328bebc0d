//! Generates the workload's transactions from a seed. The same seed produces the same statements,
//! provided that the values read from the database are the same.

use super::connection::DbSession;
use super::{ACCOUNTS, UNIQUE_ROWS, WorkloadOptions};
use crate::test_env::Kind;

/// A seeded random number generator (SplitMix64).
pub struct WorkloadRng(u64);

impl WorkloadRng {
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)) % n
    }

    fn below_i64(&mut self, n: i64) -> i64 {
        let n = u64::try_from(n).expect("positive");
        i64::try_from(self.below(n)).expect("below n")
    }
}

/// The relative frequency of each operation.
const WEIGHTS: [(Op, u64); 9] = [
    (Op::Transfer, 6),
    (Op::Swap, 3),
    (Op::MoveKey, 4),
    (Op::Reinsert, 3),
    (Op::InsertDelete, 2),
    (Op::Savepoint, 2),
    (Op::Update, 8),
    (Op::Case, 2),
    (Op::Duplicate, 2),
];

#[derive(Clone, Copy)]
enum Op {
    Transfer,
    Swap,
    MoveKey,
    Reinsert,
    InsertDelete,
    Savepoint,
    Update,
    Case,
    Duplicate,
}

/// Returns the statement that starts a write transaction.
pub fn begin_statement(kind: Kind) -> &'static str {
    match kind {
        Kind::Sqlite => "BEGIN IMMEDIATE",
        _ => "BEGIN",
    }
}

/// The transaction generator of one session.
pub struct TransactionGenerator {
    pub session: u32,
    pub rng: WorkloadRng,
    bulk_rows: i64,
    last_id: i64,
}

impl TransactionGenerator {
    /// Creates the generator for a session. `max_id` is the highest key in `bulk`.
    pub fn new(session: u32, options: WorkloadOptions, max_id: i64) -> TransactionGenerator {
        TransactionGenerator {
            session,
            rng: WorkloadRng(options.seed * 1_000 + u64::from(session)),
            bulk_rows: i64::from(options.bulk_rows),
            last_id: max_id + 10_000_000 * (i64::from(session) + 1),
        }
    }

    fn new_id(&mut self) -> i64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the name and statements of the next transaction. Some operations first read current
    /// values.
    pub async fn next(
        &mut self,
        link: &mut DbSession,
    ) -> Result<(&'static str, Vec<String>), String> {
        let all = WEIGHTS.iter().map(|(_, weight)| weight).sum();
        let mut left = self.rng.below(all);
        let chosen = WEIGHTS.iter().find(|(_, weight)| {
            if left < *weight {
                true
            } else {
                left -= weight;
                false
            }
        });
        let (op, _) = chosen.expect("the random value is below the sum of the weights");
        Ok(match op {
            Op::Transfer => ("transfer", self.transfer()),
            Op::Swap => ("swap", self.swap(link).await?),
            Op::MoveKey => ("pkmove", self.move_key()),
            Op::Reinsert => ("reins", self.reinsert(link).await?),
            Op::InsertDelete => ("insdel", self.insert_delete()),
            Op::Savepoint => ("savep", self.savepoint()),
            Op::Update => ("upd", self.update()),
            Op::Case => ("casek", self.change_case()),
            Op::Duplicate => ("dup", self.duplicate()),
        })
    }

    fn transfer(&mut self) -> Vec<String> {
        let (i, j) = (self.rng.below_i64(ACCOUNTS), self.rng.below_i64(ACCOUNTS));
        let m = 1 + self.rng.below_i64(49);
        vec![
            format!("UPDATE acct SET bal=bal-{m} WHERE id={i}"),
            format!("UPDATE acct SET bal=bal+{m} WHERE id={j}"),
            format!("INSERT INTO ledger(src,dst,amt) VALUES ({i},{j},{m})"),
        ]
    }

    /// Swaps the unique values of two rows through a temporary value that is specific to the
    /// session.
    async fn swap(&mut self, link: &mut DbSession) -> Result<Vec<String>, String> {
        let i = self.rng.below_i64(UNIQUE_ROWS);
        let j = (i + 1 + self.rng.below_i64(UNIQUE_ROWS - 1)) % UNIQUE_ROWS;
        let meanwhile = -(i64::from(self.session) + 1);
        let of_i = first_row(link, &format!("SELECT u FROM wl_uniq WHERE id={i}")).await?;
        let of_j = first_row(link, &format!("SELECT u FROM wl_uniq WHERE id={j}")).await?;
        let (Some(of_i), Some(of_j)) = (of_i, of_j) else {
            return Ok(Vec::new());
        };
        let (ui, uj) = (of_i[0], of_j[0]);
        Ok(vec![
            format!("UPDATE wl_uniq SET u={meanwhile} WHERE id={i} AND u={ui}"),
            format!("UPDATE wl_uniq SET u={ui},v=v+1 WHERE id={j} AND u={uj}"),
            format!("UPDATE wl_uniq SET u={uj},v=v+1 WHERE id={i} AND u={meanwhile}"),
        ])
    }

    fn move_key(&mut self) -> Vec<String> {
        let (i, s) = (self.new_id(), self.session);
        let other = self.new_id();
        vec![
            format!("INSERT INTO bulk(id,k,u,amt) VALUES ({i},{s},'w-{i}',1.5)"),
            format!("UPDATE bulk SET id={other} WHERE id={i}"),
            format!("UPDATE wl_counter SET n=n+1 WHERE s={s}"),
        ]
    }

    async fn reinsert(&mut self, link: &mut DbSession) -> Result<Vec<String>, String> {
        let i = self.rng.below_i64(UNIQUE_ROWS);
        let row = first_row(link, &format!("SELECT u,v FROM wl_uniq WHERE id={i}")).await?;
        let Some(row) = row else {
            return Ok(Vec::new());
        };
        Ok(vec![
            format!("DELETE FROM wl_uniq WHERE id={i}"),
            format!("INSERT INTO wl_uniq VALUES ({i},{},{})", row[0], row[1] + 1),
        ])
    }

    fn insert_delete(&mut self) -> Vec<String> {
        let i = self.new_id();
        vec![
            format!("INSERT INTO bulk(id,k,u) VALUES ({i},1,'tmp-{i}')"),
            format!("DELETE FROM bulk WHERE id={i}"),
        ]
    }

    fn savepoint(&mut self) -> Vec<String> {
        let mut statements = self.transfer();
        let undone = [
            "SAVEPOINT a",
            "UPDATE acct SET bal=bal-12345 WHERE id=7",
            "ROLLBACK TO SAVEPOINT a",
        ];
        statements.splice(1..1, undone.map(str::to_owned));
        statements
    }

    fn random_bulk_id(&mut self) -> i64 {
        self.rng.below_i64(self.bulk_rows) * 3 + 1
    }

    fn update(&mut self) -> Vec<String> {
        let (k, part) = (self.rng.below_i64(1_000), self.rng.below_i64(10_000));
        let id = self.random_bulk_id();
        let set = format!("k={k}, amt=amt+0.{part:04}");
        vec![format!("UPDATE bulk SET {set} WHERE id={id}")]
    }

    /// Changes only the letter case of a unique value.
    fn change_case(&mut self) -> Vec<String> {
        let id = self.random_bulk_id();
        let function = ["upper", "lower"][usize::from(self.rng.below(2) == 1)];
        let row = format!("id={id} AND u NOT LIKE 'w-%'");
        vec![format!("UPDATE bulk SET u={function}(u) WHERE {row}")]
    }

    /// Inserts identical rows into the table without a key.
    fn duplicate(&mut self) -> Vec<String> {
        let (a, b, c) = (
            self.rng.below_i64(3),
            self.rng.below_i64(3),
            self.rng.below_i64(3),
        );
        let copy = format!("SELECT a,b FROM wl_dup WHERE a={c} LIMIT 1");
        vec![
            format!("INSERT INTO wl_dup(a,b) VALUES ({a},{b})"),
            format!("INSERT INTO wl_dup(a,b) {copy}"),
        ]
    }
}

async fn first_row(link: &mut DbSession, sql: &str) -> Result<Option<Vec<i64>>, String> {
    Ok(link.query_ints(sql).await?.into_iter().next())
}
