-- The master user of Amazon RDS for PostgreSQL. The REPLICATION attribute stands for the role
-- rds_replication, which only Amazon's server honors.
CREATE ROLE rdsadmin SUPERUSER;
CREATE ROLE rds_replication;
CREATE ROLE rds_superuser IN ROLE pg_monitor, pg_signal_backend, rds_replication;
GRANT SET ON PARAMETER session_replication_role TO rds_superuser;
CREATE ROLE administrator LOGIN CREATEDB CREATEROLE REPLICATION IN ROLE rds_superuser;
ALTER DATABASE shop OWNER TO administrator;
CREATE DATABASE rdsadmin OWNER rdsadmin;
REVOKE ALL ON DATABASE rdsadmin FROM PUBLIC;
