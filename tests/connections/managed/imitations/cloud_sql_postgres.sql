-- The default user of Cloud SQL for PostgreSQL, after ALTER ROLE ... REPLICATION.
CREATE ROLE cloudsqladmin SUPERUSER;
CREATE ROLE cloudsqlsuperuser CREATEDB CREATEROLE IN ROLE pg_monitor, pg_signal_backend;
GRANT SET ON PARAMETER session_replication_role TO cloudsqlsuperuser;
CREATE ROLE administrator LOGIN CREATEDB CREATEROLE REPLICATION IN ROLE cloudsqlsuperuser;
ALTER DATABASE shop OWNER TO cloudsqlsuperuser;
