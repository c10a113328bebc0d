apiVersion: v2
name: sterna
description: Fault-tolerant live database migration for PostgreSQL, MySQL, MariaDB and SQLite
type: application
# Both versions equal the version in Cargo.toml.
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.27.0-0"
