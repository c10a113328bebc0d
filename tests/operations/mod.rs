//! Tests of what operators run around a migration: the dashboard, alerts, deployment files and fault
//! drills.

mod alerts;
mod dashboard;
mod deployment;
mod drills;
