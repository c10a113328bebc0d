-- The administrator of Azure Database for MySQL, which cannot turn off generated primary keys for
-- its session.
CREATE USER azure_superuser@localhost ACCOUNT LOCK;
CREATE USER administrator;
GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER,
  SHOW DATABASES, CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE,
  REPLICATION CLIENT, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT,
  TRIGGER, CREATE ROLE, DROP ROLE, ROLE_ADMIN, XA_RECOVER_ADMIN
  ON *.* TO administrator WITH GRANT OPTION;
SET GLOBAL sql_generate_invisible_primary_key = 1, GLOBAL binlog_expire_logs_seconds = 0;
SET GLOBAL log_bin_trust_function_creators = 0;
