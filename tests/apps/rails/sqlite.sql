-- Active Record 6.1.7.10 on sqlite, written by tests/apps/record.
-- schema
CREATE TABLE "schema_migrations" ("version" varchar NOT NULL PRIMARY KEY);
CREATE TABLE "ar_internal_metadata" ("key" varchar NOT NULL PRIMARY KEY, "value" varchar, "created_at" datetime(6) NOT NULL, "updated_at" datetime(6) NOT NULL);
CREATE TABLE "users" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "email" varchar NOT NULL, "admin" boolean DEFAULT 0 NOT NULL, "created_at" datetime(6) NOT NULL, "updated_at" datetime(6) NOT NULL);
CREATE UNIQUE INDEX "index_users_on_email" ON "users" ("email");
CREATE TABLE "posts" ("id" integer PRIMARY KEY AUTOINCREMENT NOT NULL, "user_id" integer NOT NULL, "title" varchar, "body" text, "status" integer DEFAULT 0 NOT NULL, "listed" boolean DEFAULT 1 NOT NULL, "price" decimal(10,2), "photo" blob, "settings" json, CONSTRAINT "fk_rails_5b5ddfd518" FOREIGN KEY ("user_id") REFERENCES "users" ("id") , CONSTRAINT price_not_negative CHECK (price >= 0));
CREATE INDEX "index_posts_on_user_id" ON "posts" ("user_id");
INSERT INTO "schema_migrations" ("version") VALUES ('20240102030405');
INSERT INTO "ar_internal_metadata" ("key", "value", "created_at", "updated_at") VALUES ('environment', 'default_env', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
-- rows
INSERT INTO "users" ("email", "admin", "created_at", "updated_at") VALUES ('ann@example.org', 1, '2024-01-02 03:04:05.678901', '2024-01-02 03:04:05');
INSERT INTO "users" ("email", "created_at", "updated_at") VALUES ('bob@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
INSERT INTO "posts" ("user_id", "title", "body", "price", "photo", "settings") VALUES (1, 'First', 'it''s "here"', 12.3, x'00ff27', '{"tags":["sea"]}');
INSERT INTO "posts" ("user_id", "status", "listed") VALUES (2, 1, 0);
INSERT INTO "posts" ("user_id", "title") VALUES (2, 'gone');
DELETE FROM "posts" WHERE "posts"."id" = 3;
-- what is migrated: answers '20240102030405'
SELECT "schema_migrations"."version" FROM "schema_migrations" LIMIT 1;
-- the environment: answers 'default_env'
SELECT "ar_internal_metadata"."value" FROM "ar_internal_metadata" WHERE "ar_internal_metadata"."key" = 'environment' LIMIT 1;
-- booleans: answers 'ann@example.org'
SELECT "users"."email" FROM "users" WHERE "users"."admin" = 1 LIMIT 1;
-- microseconds: answers 1
SELECT COUNT(*) FROM "users" WHERE "users"."created_at" = '2024-01-02 03:04:05.678901';
-- a whole second: answers 2
SELECT COUNT(*) FROM "users" WHERE "users"."updated_at" = '2024-01-02 03:04:05';
-- a join: answers 'ann@example.org'
SELECT "users"."email" FROM "users" INNER JOIN "posts" ON "posts"."user_id" = "users"."id" WHERE "posts"."body" = 'it''s "here"' AND "posts"."price" = 12.3 LIMIT 1;
-- an enumeration: answers 1
SELECT COUNT(*) FROM "posts" WHERE "posts"."status" = 1 AND "posts"."title" IS NULL AND "posts"."photo" IS NULL AND "posts"."listed" = 0;
-- bytes: answers 'First'
SELECT "posts"."title" FROM "posts" WHERE "posts"."photo" = x'00ff27' LIMIT 1;
-- an address without case: answers 1
SELECT COUNT(*) FROM "users" WHERE "users"."email" LIKE 'ANN@example.org';
-- a post without id: done
INSERT INTO "posts" ("user_id", "title") VALUES (1, 'next');
-- no id comes twice: answers 4
SELECT "posts"."id" FROM "posts" WHERE "posts"."title" = 'next' LIMIT 1;
-- defaults: answers 1
SELECT COUNT(*) FROM "posts" WHERE "posts"."status" = 0 AND "posts"."title" = 'next' AND "posts"."listed" = 1;
-- a user, unless known: done
INSERT INTO "users" ("email","created_at","updated_at") VALUES ('bob@example.org', '2024-01-02 03:04:05.678901', '2024-01-02 03:04:05.678901') ON CONFLICT  DO NOTHING;
-- who was known: answers 2
SELECT COUNT(*) FROM "users";
-- an address twice: refused
INSERT INTO "users" ("email", "created_at", "updated_at") VALUES ('ann@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
-- an author goes: refused
DELETE FROM "users" WHERE "users"."id" = 1;
-- a post of nobody: refused
INSERT INTO "posts" ("user_id") VALUES (99);
-- less than nothing: refused
INSERT INTO "posts" ("user_id", "price") VALUES (1, -1.0);
