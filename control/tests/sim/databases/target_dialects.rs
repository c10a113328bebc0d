//! Differences in transaction behavior between target engines, as measured on real servers.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetDialect {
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

impl TargetDialect {
    pub const ALL: [TargetDialect; 5] = [
        TargetDialect::Mariadb,
        TargetDialect::Mysql,
        TargetDialect::Postgres,
        TargetDialect::PostgresHeld,
        TargetDialect::Sqlite,
    ];

    /// Returns true if prepared transactions survive their session.
    pub fn is_durable(self) -> bool {
        !matches!(self, TargetDialect::PostgresHeld | TargetDialect::Sqlite)
    }

    /// Returns true if a rollback takes about as long as the load did.
    pub fn has_slow_rollback(self) -> bool {
        matches!(self, TargetDialect::Mariadb | TargetDialect::Mysql)
    }

    /// Returns true if a transaction can only be rolled back after a failed statement.
    pub fn aborts_on_error(self) -> bool {
        matches!(self, TargetDialect::Postgres | TargetDialect::PostgresHeld)
    }

    /// Returns true if the server can drop rows with only a warning.
    pub fn drops_rows_with_warning(self) -> bool {
        self.has_slow_rollback()
    }

    pub fn writers_max(self) -> u32 {
        match self {
            TargetDialect::Sqlite => 1,
            _ => 64,
        }
    }
}
