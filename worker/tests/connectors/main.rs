//! Tests of every connector against private database servers and files. The conformance suite tests
//! the behavior required by the connector traits. Each engine's module contains its specific tests
//! and its backend for that suite.

mod conformance;
mod cut;
mod harness;
mod mysql;
mod net;
mod page;
mod postgres;
mod schema;
mod sqlite;
mod writers;
