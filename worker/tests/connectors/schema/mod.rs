//! Tests of PostgreSQL catalog inspection and DDL generation. A schema that is inspected in one
//! database and created in another must produce the same `pg_dump` output.

mod dump;
mod modes;
mod rehearsal;
mod support;
mod torture;
mod zoo;
