-- Laravel 8.83.26 on postgres, written by tests/apps/record.
-- schema
create table "lv_users" ("id" bigserial primary key not null, "name" varchar(255) not null, "email" varchar(255) not null, "email_verified_at" timestamp(0) without time zone null, "created_at" timestamp(0) without time zone null, "updated_at" timestamp(0) without time zone null);
alter table "lv_users" add constraint "lv_users_email_unique" unique ("email");
create table "lv_sessions" ("id" varchar(255) not null, "user_id" bigint null, "payload" text not null, "last_activity" integer not null);
alter table "lv_sessions" add primary key ("id");
create index "lv_sessions_last_activity_index" on "lv_sessions" ("last_activity");
create table "lv_articles" ("id" bigserial primary key not null, "user_id" bigint not null, "status" varchar(255) check ("status" in ('draft', 'published')) not null default 'draft', "featured" boolean not null default '0', "options" json null, "seen_at" timestamp(0) without time zone default CURRENT_TIMESTAMP not null, "created_at" timestamp(0) without time zone null, "updated_at" timestamp(0) without time zone null, "deleted_at" timestamp(0) without time zone null);
alter table "lv_articles" add constraint "lv_articles_user_id_foreign" foreign key ("user_id") references "lv_users" ("id") on delete cascade;
-- rows
insert into "lv_users" ("name", "email", "updated_at", "created_at") values ('Ann', 'ann@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
insert into "lv_users" ("name", "email", "email_verified_at", "updated_at", "created_at") values ('Bob', 'bob@example.org', '2024-02-29 00:00:00', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
insert into "lv_sessions" ("id", "user_id", "payload", "last_activity") values ('a1', '1', 'YTozOnt9', '1704164645');
insert into "lv_articles" ("status", "featured", "options", "user_id", "updated_at", "created_at") values ('published', '1', '{"lang":"de"}', '1', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
insert into "lv_articles" ("user_id", "updated_at", "created_at") values ('2', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
insert into "lv_articles" ("user_id", "updated_at", "created_at") values ('2', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
update "lv_articles" set "deleted_at" = '2024-01-02 03:04:05', "updated_at" = '2024-01-02 03:04:05' where "id" = '3';
-- a moment: answers 'Ann'
select "name" from "lv_users" where "email_verified_at" is null and "created_at" = '2024-01-02 03:04:05' limit 1;
-- a day: answers 'Bob'
select "name" from "lv_users" where "email_verified_at"::date = '2024-02-29' limit 1;
-- a session: answers 'YTozOnt9'
select "payload" from "lv_sessions" where "last_activity" > '1704164000' limit 1;
-- booleans: answers 1
select count(*) as aggregate from "lv_articles" where "featured" = '1' and "status" = 'published' and "lv_articles"."deleted_at" is null;
-- softly deleted: answers 1
select count(*) as aggregate from "lv_articles" where "lv_articles"."user_id" = '2' and "lv_articles"."user_id" is not null and "lv_articles"."deleted_at" is null;
-- a name without case: answers 1
select count(*) as aggregate from "lv_users" where "name"::text ilike 'ANN';
-- a key in JSON: answers 1
select count(*) as aggregate from "lv_articles" where "options"->>'lang' = 'de' and "lv_articles"."deleted_at" is null;
-- an article without id: done
insert into "lv_articles" ("user_id", "updated_at", "created_at") values ('1', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
-- defaults: answers 4
select "id" from "lv_articles" where "lv_articles"."user_id" = '1' and "lv_articles"."user_id" is not null and "status" = 'draft' and "featured" = '0' and "seen_at" > '2024-01-02 03:04:05' and "lv_articles"."deleted_at" is null limit 1;
-- a user, known or not: done
insert into "lv_users" ("created_at", "email", "name", "updated_at") values ('2024-01-02 03:04:05', 'ann@example.org', 'Anne', '2024-01-02 03:04:05') on conflict ("email") do update set "name" = "excluded"."name", "updated_at" = "excluded"."updated_at";
-- who was known: answers 'Anne'
select "name" from "lv_users" where "lv_users"."id" = '1' limit 1;
-- an address twice: refused
insert into "lv_users" ("name", "email", "updated_at", "created_at") values ('x', 'bob@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
-- an author goes: done
delete from "lv_users" where "id" = '2';
-- and his articles: answers 0
select count(*) as aggregate from "lv_articles" where "lv_articles"."user_id" = '2' and "lv_articles"."user_id" is not null;
-- a status that is none: refused
insert into "lv_articles" ("status", "user_id", "updated_at", "created_at") values ('lost', '1', '2024-01-02 03:04:05', '2024-01-02 03:04:05') returning "id";
