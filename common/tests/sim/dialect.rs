//! Differences in transaction behavior between target engines, as measured on real servers.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Releases shared locks at XA PREPARE, returns error 1397 to other sessions while the owner is
    /// connected, and continues a transaction after a failed statement.
    Mariadb,
    /// Keeps shared locks after XA PREPARE, lets any session end a prepared transaction, and
    /// continues a transaction after a failed statement.
    Mysql,
    /// A failed statement aborts the transaction, a prepared transaction belongs to no session, and
    /// rollback is instantaneous.
    Postgres,
    /// PostgreSQL without prepared transactions: the transaction stays open until the decision.
    PostgresHeld,
    /// The transaction stays open until the decision. There is one writer at a time and no KILL.
    Sqlite,
}

impl Dialect {
    pub const ALL: [Dialect; 5] = [
        Dialect::Mariadb,
        Dialect::Mysql,
        Dialect::Postgres,
        Dialect::PostgresHeld,
        Dialect::Sqlite,
    ];

    /// Returns true if prepared transactions survive their session.
    pub fn is_durable(self) -> bool {
        !matches!(self, Dialect::PostgresHeld | Dialect::Sqlite)
    }

    /// Returns true if a rollback takes about as long as the load did.
    pub fn undoes(self) -> bool {
        matches!(self, Dialect::Mariadb | Dialect::Mysql)
    }

    /// Returns true if a transaction can only be rolled back after a failed statement.
    pub fn fails_whole(self) -> bool {
        matches!(self, Dialect::Postgres | Dialect::PostgresHeld)
    }

    /// Returns true if the server can drop rows with only a warning.
    pub fn only_warns(self) -> bool {
        self.undoes()
    }

    pub fn writers_max(self) -> u32 {
        match self {
            Dialect::Sqlite => 1,
            _ => 64,
        }
    }
}
