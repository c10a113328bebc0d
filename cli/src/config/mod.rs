//! Turns user input into job options: URLs, job files, `--set` overrides, repair plans and database
//! client configuration.

mod client_config;
pub(crate) mod cluster_security;
pub(crate) mod endpoint_url;
pub(crate) mod job_builder;
pub(crate) mod job_export;
pub(crate) mod job_file_reader;
pub(crate) mod job_group;
pub(crate) mod overrides;
pub(crate) mod repair_plan_file;
mod toml_yaml_json_parsing;
