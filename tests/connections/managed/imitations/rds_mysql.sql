-- The master user of Amazon RDS for MySQL, which has all its privileges through a role.
CREATE ROLE rds_superuser_role;
GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, RELOAD, PROCESS, REFERENCES, INDEX, ALTER,
  SHOW DATABASES, CREATE TEMPORARY TABLES, LOCK TABLES, EXECUTE, REPLICATION SLAVE,
  REPLICATION CLIENT, CREATE VIEW, SHOW VIEW, CREATE ROUTINE, ALTER ROUTINE, CREATE USER, EVENT,
  TRIGGER, CREATE ROLE, DROP ROLE, ROLE_ADMIN, XA_RECOVER_ADMIN, SET_ANY_DEFINER
  ON *.* TO rds_superuser_role WITH GRANT OPTION;
CREATE USER administrator DEFAULT ROLE rds_superuser_role;
CREATE TABLE mysql.rds_configuration (name varchar(100) PRIMARY KEY, value varchar(100));
INSERT INTO mysql.rds_configuration VALUES ('binlog retention hours', NULL);
SET GLOBAL log_bin_trust_function_creators = 0;
