//! Tests of every connector against private database servers and files. The conformance suite tests
//! the behavior required by the connector traits. Each engine's module contains its specific tests
//! and its backend for that suite.

mod alter_tables;
mod conformance;
mod mysql;
mod postgres;
mod sql_translation;
mod sqlite;
mod support;
