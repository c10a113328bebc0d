//! PostgreSQL's catalogue and definitions: what is inspected at one database and defined at another
//! is, as `pg_dump` sees it, the same.

mod dump;
mod modes;
mod rehearsal;
mod support;
mod torture;
mod zoo;
