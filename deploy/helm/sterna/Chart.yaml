apiVersion: v2
name: sterna
description: Fault-tolerant live database migration for PostgreSQL, MySQL, MariaDB and SQLite
type: application
# Both versions equal the version in Cargo.toml.
version: 0.3.0-dev
appVersion: "0.3.0-dev"
kubeVersion: ">=1.27.0-0"
