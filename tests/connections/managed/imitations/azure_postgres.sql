-- The administrator of Azure Database for PostgreSQL, after ALTER ROLE ... REPLICATION. As the
-- strictest case, it can neither set session_replication_role nor read the control file.
CREATE ROLE azuresu SUPERUSER;
CREATE ROLE azure_pg_admin IN ROLE pg_monitor, pg_signal_backend;
CREATE ROLE administrator LOGIN CREATEDB CREATEROLE REPLICATION IN ROLE azure_pg_admin;
ALTER DATABASE shop OWNER TO azure_pg_admin;
ALTER SCHEMA public OWNER TO azure_pg_admin;
REVOKE EXECUTE ON FUNCTION pg_control_system, pg_control_checkpoint FROM PUBLIC;
