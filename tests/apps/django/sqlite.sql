-- Django 5.2.20 on sqlite, written by tests/apps/record.
-- schema
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL, "name" varchar(255) NOT NULL, "applied" datetime NOT NULL);
CREATE TABLE "django_content_type" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(100) NOT NULL, "app_label" varchar(100) NOT NULL, "model" varchar(100) NOT NULL);
CREATE UNIQUE INDEX "django_content_type_app_label_model_76bd3d3b_uniq" ON "django_content_type" ("app_label", "model");
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('contenttypes', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__django_content_type" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app_label" varchar(100) NOT NULL, "model" varchar(100) NOT NULL, "name" varchar(100) NULL);
INSERT INTO "new__django_content_type" ("id", "app_label", "model", "name") SELECT "id", "app_label", "model", "name" FROM "django_content_type";
DROP TABLE "django_content_type";
ALTER TABLE "new__django_content_type" RENAME TO "django_content_type";
CREATE UNIQUE INDEX "django_content_type_app_label_model_76bd3d3b_uniq" ON "django_content_type" ("app_label", "model");
ALTER TABLE "django_content_type" DROP COLUMN "name";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('contenttypes', '0002_remove_content_type_name', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "auth_permission" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(50) NOT NULL, "content_type_id" integer NOT NULL REFERENCES "django_content_type" ("id") DEFERRABLE INITIALLY DEFERRED, "codename" varchar(100) NOT NULL);
CREATE TABLE "auth_group" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(80) NOT NULL UNIQUE);
CREATE TABLE "auth_group_permissions" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "group_id" integer NOT NULL REFERENCES "auth_group" ("id") DEFERRABLE INITIALLY DEFERRED, "permission_id" integer NOT NULL REFERENCES "auth_permission" ("id") DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE "auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NOT NULL, "is_superuser" bool NOT NULL, "username" varchar(30) NOT NULL UNIQUE, "first_name" varchar(30) NOT NULL, "last_name" varchar(30) NOT NULL, "email" varchar(75) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL);
CREATE TABLE "auth_user_groups" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED, "group_id" integer NOT NULL REFERENCES "auth_group" ("id") DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE "auth_user_user_permissions" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED, "permission_id" integer NOT NULL REFERENCES "auth_permission" ("id") DEFERRABLE INITIALLY DEFERRED);
CREATE UNIQUE INDEX "auth_permission_content_type_id_codename_01ab375a_uniq" ON "auth_permission" ("content_type_id", "codename");
CREATE INDEX "auth_permission_content_type_id_2f476e4b" ON "auth_permission" ("content_type_id");
CREATE UNIQUE INDEX "auth_group_permissions_group_id_permission_id_0cd325b0_uniq" ON "auth_group_permissions" ("group_id", "permission_id");
CREATE INDEX "auth_group_permissions_group_id_b120cbf9" ON "auth_group_permissions" ("group_id");
CREATE INDEX "auth_group_permissions_permission_id_84c5c92e" ON "auth_group_permissions" ("permission_id");
CREATE UNIQUE INDEX "auth_user_groups_user_id_group_id_94350c0c_uniq" ON "auth_user_groups" ("user_id", "group_id");
CREATE INDEX "auth_user_groups_user_id_6a12ed8b" ON "auth_user_groups" ("user_id");
CREATE INDEX "auth_user_groups_group_id_97559544" ON "auth_user_groups" ("group_id");
CREATE UNIQUE INDEX "auth_user_user_permissions_user_id_permission_id_14a6b632_uniq" ON "auth_user_user_permissions" ("user_id", "permission_id");
CREATE INDEX "auth_user_user_permissions_user_id_a95ead1b" ON "auth_user_user_permissions" ("user_id");
CREATE INDEX "auth_user_user_permissions_permission_id_1fbb5f2c" ON "auth_user_user_permissions" ("permission_id");
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_permission" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "content_type_id" integer NOT NULL REFERENCES "django_content_type" ("id") DEFERRABLE INITIALLY DEFERRED, "codename" varchar(100) NOT NULL, "name" varchar(255) NOT NULL);
INSERT INTO "new__auth_permission" ("id", "content_type_id", "codename", "name") SELECT "id", "content_type_id", "codename", "name" FROM "auth_permission";
DROP TABLE "auth_permission";
ALTER TABLE "new__auth_permission" RENAME TO "auth_permission";
CREATE UNIQUE INDEX "auth_permission_content_type_id_codename_01ab375a_uniq" ON "auth_permission" ("content_type_id", "codename");
CREATE INDEX "auth_permission_content_type_id_2f476e4b" ON "auth_permission" ("content_type_id");
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0002_alter_permission_name_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NOT NULL, "is_superuser" bool NOT NULL, "username" varchar(30) NOT NULL UNIQUE, "first_name" varchar(30) NOT NULL, "last_name" varchar(30) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "email" varchar(254) NOT NULL);
INSERT INTO "new__auth_user" ("id", "password", "last_login", "is_superuser", "username", "first_name", "last_name", "is_staff", "is_active", "date_joined", "email") SELECT "id", "password", "last_login", "is_superuser", "username", "first_name", "last_name", "is_staff", "is_active", "date_joined", "email" FROM "auth_user";
DROP TABLE "auth_user";
ALTER TABLE "new__auth_user" RENAME TO "auth_user";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0003_alter_user_email_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0004_alter_user_username_opts', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "is_superuser" bool NOT NULL, "username" varchar(30) NOT NULL UNIQUE, "first_name" varchar(30) NOT NULL, "last_name" varchar(30) NOT NULL, "email" varchar(254) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "last_login" datetime NULL);
INSERT INTO "new__auth_user" ("id", "password", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined", "last_login") SELECT "id", "password", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined", "last_login" FROM "auth_user";
DROP TABLE "auth_user";
ALTER TABLE "new__auth_user" RENAME TO "auth_user";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0005_alter_user_last_login_null', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0006_require_contenttypes_0002', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0007_alter_validators_add_error_messages', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NULL, "is_superuser" bool NOT NULL, "first_name" varchar(30) NOT NULL, "last_name" varchar(30) NOT NULL, "email" varchar(254) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "username" varchar(150) NOT NULL UNIQUE);
INSERT INTO "new__auth_user" ("id", "password", "last_login", "is_superuser", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined", "username") SELECT "id", "password", "last_login", "is_superuser", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined", "username" FROM "auth_user";
DROP TABLE "auth_user";
ALTER TABLE "new__auth_user" RENAME TO "auth_user";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0008_alter_user_username_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NULL, "is_superuser" bool NOT NULL, "username" varchar(150) NOT NULL UNIQUE, "first_name" varchar(30) NOT NULL, "email" varchar(254) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "last_name" varchar(150) NOT NULL);
INSERT INTO "new__auth_user" ("id", "password", "last_login", "is_superuser", "username", "first_name", "email", "is_staff", "is_active", "date_joined", "last_name") SELECT "id", "password", "last_login", "is_superuser", "username", "first_name", "email", "is_staff", "is_active", "date_joined", "last_name" FROM "auth_user";
DROP TABLE "auth_user";
ALTER TABLE "new__auth_user" RENAME TO "auth_user";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0009_alter_user_last_name_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_group" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "name" varchar(150) NOT NULL UNIQUE);
INSERT INTO "new__auth_group" ("id", "name") SELECT "id", "name" FROM "auth_group";
DROP TABLE "auth_group";
ALTER TABLE "new__auth_group" RENAME TO "auth_group";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0010_alter_group_name_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0011_update_proxy_permissions', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "new__auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "password" varchar(128) NOT NULL, "last_login" datetime NULL, "is_superuser" bool NOT NULL, "username" varchar(150) NOT NULL UNIQUE, "last_name" varchar(150) NOT NULL, "email" varchar(254) NOT NULL, "is_staff" bool NOT NULL, "is_active" bool NOT NULL, "date_joined" datetime NOT NULL, "first_name" varchar(150) NOT NULL);
INSERT INTO "new__auth_user" ("id", "password", "last_login", "is_superuser", "username", "last_name", "email", "is_staff", "is_active", "date_joined", "first_name") SELECT "id", "password", "last_login", "is_superuser", "username", "last_name", "email", "is_staff", "is_active", "date_joined", "first_name" FROM "auth_user";
DROP TABLE "auth_user";
ALTER TABLE "new__auth_user" RENAME TO "auth_user";
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('auth', '0012_alter_user_first_name_max_length', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
CREATE TABLE "django_session" ("session_key" varchar(40) NOT NULL PRIMARY KEY, "session_data" text NOT NULL, "expire_date" datetime NOT NULL);
CREATE INDEX "django_session_expire_date_a5c62663" ON "django_session" ("expire_date");
INSERT INTO "django_migrations" ("app", "name", "applied") VALUES ('sessions', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING "django_migrations"."id";
INSERT INTO "django_content_type" ("app_label", "model") VALUES ('contenttypes', 'contenttype') RETURNING "django_content_type"."id";
INSERT INTO "auth_permission" ("name", "content_type_id", "codename") VALUES ('Can add content type', 1, 'add_contenttype'), ('Can change content type', 1, 'change_contenttype'), ('Can delete content type', 1, 'delete_contenttype'), ('Can view content type', 1, 'view_contenttype') RETURNING "auth_permission"."id";
INSERT INTO "django_content_type" ("app_label", "model") VALUES ('auth', 'permission'), ('auth', 'group'), ('auth', 'user') RETURNING "django_content_type"."id";
INSERT INTO "auth_permission" ("name", "content_type_id", "codename") VALUES ('Can add permission', 2, 'add_permission'), ('Can change permission', 2, 'change_permission'), ('Can delete permission', 2, 'delete_permission'), ('Can view permission', 2, 'view_permission'), ('Can add group', 3, 'add_group'), ('Can change group', 3, 'change_group'), ('Can delete group', 3, 'delete_group'), ('Can view group', 3, 'view_group'), ('Can add user', 4, 'add_user'), ('Can change user', 4, 'change_user'), ('Can delete user', 4, 'delete_user'), ('Can view user', 4, 'view_user') RETURNING "auth_permission"."id";
INSERT INTO "django_content_type" ("app_label", "model") VALUES ('sessions', 'session') RETURNING "django_content_type"."id";
INSERT INTO "auth_permission" ("name", "content_type_id", "codename") VALUES ('Can add session', 5, 'add_session'), ('Can change session', 5, 'change_session'), ('Can delete session', 5, 'delete_session'), ('Can view session', 5, 'view_session') RETURNING "auth_permission"."id";
CREATE TABLE "shop_order" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED, "total" decimal NOT NULL, "placed" date NOT NULL, "pieces" integer unsigned DEFAULT 1 NOT NULL CHECK ("pieces" >= 0), "paid" bool DEFAULT 0 NOT NULL, "note" text NOT NULL, "ref" char(32) NULL UNIQUE, "extra" text NULL CHECK ((JSON_VALID("extra") OR "extra" IS NULL)));
CREATE INDEX "shop_order_user_id_00aba627" ON "shop_order" ("user_id");
-- rows
INSERT INTO "auth_user" ("password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined") VALUES ('pbkdf2$1', NULL, 1, 'Ann', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING "auth_user"."id";
INSERT INTO "auth_user" ("password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined") VALUES ('pbkdf2$2', '2024-01-02 03:04:05', 0, 'bob', '', '', '', 0, 0, '2024-01-02 03:04:05.123456') RETURNING "auth_user"."id";
INSERT INTO "auth_user" ("password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined") VALUES ('', NULL, 0, 'gone', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING "auth_user"."id";
DELETE FROM "auth_user_groups" WHERE "auth_user_groups"."user_id" IN (3);
DELETE FROM "auth_user_user_permissions" WHERE "auth_user_user_permissions"."user_id" IN (3);
DELETE FROM "auth_user" WHERE "auth_user"."id" IN (3);
INSERT INTO "auth_group" ("name") VALUES ('clerks') RETURNING "auth_group"."id";
INSERT OR IGNORE INTO "auth_group_permissions" ("group_id", "permission_id") VALUES (1, 16);
INSERT OR IGNORE INTO "auth_user_groups" ("user_id", "group_id") VALUES (2, 1);
INSERT INTO "django_session" ("session_key", "session_data", "expire_date") VALUES ('k1', 'e30:1rK', '2024-01-16 03:04:05.123456');
INSERT INTO "shop_order" ("user_id", "total", "placed", "pieces", "paid", "note", "ref", "extra") VALUES (1, '9.5', '2024-02-29', 2, 1, 'Größe 🙂', 'a0eebc999c0b4ef8bb6d6bb9bd380a11', '{"wrap": "red"}') RETURNING "shop_order"."id", "shop_order"."pieces", "shop_order"."paid";
INSERT INTO "shop_order" ("user_id", "total", "placed", "pieces", "paid", "note", "ref", "extra") VALUES (2, '100.25', '2023-12-31', 0, 0, '', NULL, NULL) RETURNING "shop_order"."id", "shop_order"."pieces", "shop_order"."paid";
-- booleans: answers 1
SELECT COUNT(*) AS "__count" FROM "auth_user" WHERE ("auth_user"."is_active" AND "auth_user"."is_superuser" AND "auth_user"."last_login" IS NULL);
-- a name without case: answers 1
SELECT COUNT(*) AS "__count" FROM "auth_user" WHERE "auth_user"."username" LIKE 'ANN' ESCAPE '\';
-- microseconds: answers 2
SELECT COUNT(*) AS "__count" FROM "auth_user" WHERE "auth_user"."date_joined" > '2024-01-02 03:04:05.123455';
-- the same moment: answers 2
SELECT COUNT(*) AS "__count" FROM "auth_user" WHERE "auth_user"."date_joined" = '2024-01-02 03:04:05.123456';
-- a whole second: answers 'bob'
SELECT "auth_user"."username" AS "username" FROM "auth_user" WHERE "auth_user"."last_login" = '2024-01-02 03:04:05' ORDER BY "auth_user"."id" ASC LIMIT 1;
-- a group's permission: answers 'view_user'
SELECT "auth_permission"."codename" AS "codename" FROM "auth_permission" INNER JOIN "auth_group_permissions" ON ("auth_permission"."id" = "auth_group_permissions"."permission_id") INNER JOIN "auth_group" ON ("auth_group_permissions"."group_id" = "auth_group"."id") INNER JOIN "auth_user_groups" ON ("auth_group"."id" = "auth_user_groups"."group_id") INNER JOIN "django_content_type" ON ("auth_permission"."content_type_id" = "django_content_type"."id") WHERE "auth_user_groups"."user_id" = 2 ORDER BY "django_content_type"."app_label" ASC, "django_content_type"."model" ASC, 1 ASC LIMIT 1;
-- a session: answers 'e30:1rK'
SELECT "django_session"."session_data" AS "session_data" FROM "django_session" WHERE ("django_session"."expire_date" > '2024-01-02 03:04:05.123456' AND "django_session"."session_key" = 'k1') ORDER BY "django_session"."session_key" ASC LIMIT 1;
-- decimals in order: answers 2
SELECT "shop_order"."user_id" AS "user_id" FROM "shop_order" ORDER BY "shop_order"."total" DESC LIMIT 1;
-- a year: answers 'Größe 🙂'
SELECT "shop_order"."note" AS "note" FROM "shop_order" WHERE "shop_order"."placed" BETWEEN '2024-01-01' AND '2024-12-31' ORDER BY "shop_order"."id" ASC LIMIT 1;
-- a UUID: answers 1
SELECT COUNT(*) AS "__count" FROM "shop_order" WHERE "shop_order"."ref" = 'a0eebc999c0b4ef8bb6d6bb9bd380a11';
-- a key in JSON: answers 1
SELECT COUNT(*) AS "__count" FROM "shop_order" WHERE (CASE WHEN JSON_TYPE("shop_order"."extra", '$."wrap"') IN ('false','null','true') THEN JSON_TYPE("shop_order"."extra", '$."wrap"') ELSE JSON_EXTRACT("shop_order"."extra", '$."wrap"') END) = JSON_EXTRACT('"red"', '$');
-- a user without id: done
INSERT INTO "auth_user" ("password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined") VALUES ('', NULL, 0, 'cy', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING "auth_user"."id";
-- no id comes twice: answers 4
SELECT "auth_user"."id" AS "id" FROM "auth_user" WHERE "auth_user"."username" = 'cy' ORDER BY "auth_user"."id" ASC LIMIT 1;
-- an order of defaults: done
INSERT INTO "shop_order" ("user_id", "total", "placed", "pieces", "paid", "note", "ref", "extra") VALUES (1, '1', '2024-02-29', 1, 0, '', NULL, NULL) RETURNING "shop_order"."id", "shop_order"."pieces", "shop_order"."paid";
-- defaults: answers 1
SELECT COUNT(*) AS "__count" FROM "shop_order" WHERE ("shop_order"."id" = 3 AND NOT "shop_order"."paid" AND "shop_order"."pieces" = 1);
-- a name twice: refused
INSERT INTO "auth_user" ("password", "last_login", "is_superuser", "username", "first_name", "last_name", "email", "is_staff", "is_active", "date_joined") VALUES ('', NULL, 0, 'cy', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING "auth_user"."id";
-- a member twice: refused
INSERT INTO "auth_user_groups" ("user_id", "group_id") VALUES (2, 1) RETURNING "auth_user_groups"."id";
-- an order of nobody: refused
INSERT INTO "shop_order" ("user_id", "total", "placed", "pieces", "paid", "note", "ref", "extra") VALUES (99, '1', '2024-02-29', 1, 0, '', NULL, NULL) RETURNING "shop_order"."id", "shop_order"."pieces", "shop_order"."paid";
-- less than nothing: refused
INSERT INTO "shop_order" ("user_id", "total", "placed", "pieces", "paid", "note", "ref", "extra") VALUES (1, '1', '2024-02-29', -1, 0, '', NULL, NULL) RETURNING "shop_order"."id", "shop_order"."pieces", "shop_order"."paid";
