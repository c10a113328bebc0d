//! Tests of PostgreSQL catalog inspection and DDL generation. A schema that is inspected in one
//! database and created in another must produce the same `pg_dump` output.

mod dry_run;
mod edge_case_schema;
mod fixture;
mod object_kinds;
mod pg_dump;
mod target_modes;
