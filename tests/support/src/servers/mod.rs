//! Private database, PgBouncer and S3 servers for tests.

pub mod data_dir_template;
pub mod mariadb;
pub mod mysql9;
pub mod mysql_replica_pair;
pub mod old_version;
pub mod pgbouncer;
pub mod postgres;
pub mod s3;
