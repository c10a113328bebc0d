//! Schema and queries modeled on the repository and login tables of Gitea, a Git hosting service
//! written in Go. The definitions are shortened and imitate the DDL of xorm; they were not recorded
//! from either program. Booleans are integers in SQLite, and timestamps are seconds since the Unix
//! epoch.

use super::AppStep::{Done, Refused, Yes};
use super::{App, portable_sql};

pub const APP: App = App {
    schema: [
        &[
            r#"CREATE TABLE IF NOT EXISTS "repository" ("id" BIGSERIAL PRIMARY KEY  NOT NULL, "owner_id" BIGINT NULL,
            "lower_name" VARCHAR(255) NOT NULL, "name" VARCHAR(255) NOT NULL, "description" TEXT NULL, "num_stars"
            INTEGER NULL, "is_private" BOOL NULL, "size" BIGINT DEFAULT 0 NOT NULL, "topics" TEXT NULL,
            "created_unix" BIGINT NULL)"#,
            r#"CREATE UNIQUE INDEX "UQE_repository_s" ON "repository" ("owner_id","lower_name")"#,
            r#"CREATE INDEX "IDX_repository_created_unix" ON "repository" ("created_unix")"#,
            r#"CREATE TABLE IF NOT EXISTS "external_login_user" ("external_id" VARCHAR(255) NOT NULL, "user_id" BIGINT
            NOT NULL, "login_source_id" BIGINT NOT NULL, "email" VARCHAR(255) NULL, "expires_at" TIMESTAMP NULL,
            PRIMARY KEY ( "external_id","login_source_id" ))"#,
        ],
        &[
            "CREATE TABLE IF NOT EXISTS `repository` (`id` BIGINT(20) PRIMARY KEY AUTO_INCREMENT NOT NULL, `owner_id` \
             BIGINT(20) NULL, `lower_name` VARCHAR(255) NOT NULL, `name` VARCHAR(255) NOT NULL, `description` TEXT \
             NULL, `num_stars` INT NULL, `is_private` TINYINT(1) NULL, `size` BIGINT(20) DEFAULT 0 NOT NULL, `topics` \
             TEXT NULL, `created_unix` BIGINT(20) NULL) DEFAULT CHARSET utf8mb4 COLLATE utf8mb4_bin \
             ROW_FORMAT=DYNAMIC",
            "CREATE UNIQUE INDEX `UQE_repository_s` ON `repository` (`owner_id`,`lower_name`)",
            "CREATE INDEX `IDX_repository_created_unix` ON `repository` (`created_unix`)",
            "CREATE TABLE IF NOT EXISTS `external_login_user` (`external_id` VARCHAR(255) NOT NULL, `user_id` \
             BIGINT(20) NOT NULL, `login_source_id` BIGINT(20) NOT NULL, `email` VARCHAR(255) NULL, `expires_at` \
             DATETIME NULL, PRIMARY KEY ( `external_id`,`login_source_id` )) DEFAULT CHARSET utf8mb4 COLLATE \
             utf8mb4_bin ROW_FORMAT=DYNAMIC",
        ],
        &[
            "CREATE TABLE IF NOT EXISTS `repository` (`id` INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, `owner_id` \
             INTEGER NULL, `lower_name` TEXT NOT NULL, `name` TEXT NOT NULL, `description` TEXT NULL, `num_stars` \
             INTEGER NULL, `is_private` INTEGER NULL, `size` INTEGER DEFAULT 0 NOT NULL, `topics` TEXT NULL, \
             `created_unix` INTEGER NULL)",
            "CREATE UNIQUE INDEX `UQE_repository_s` ON `repository` (`owner_id`,`lower_name`)",
            "CREATE INDEX `IDX_repository_created_unix` ON `repository` (`created_unix`)",
            "CREATE TABLE IF NOT EXISTS `external_login_user` (`external_id` TEXT NOT NULL, `user_id` INTEGER NOT \
             NULL, `login_source_id` INTEGER NOT NULL, `email` TEXT NULL, `expires_at` DATETIME NULL, PRIMARY KEY ( \
             `external_id`,`login_source_id` ))",
        ],
    ],
    rows: &[
        "INSERT INTO repository (owner_id, lower_name, name, num_stars, is_private, size, topics, created_unix) VALUES \
         (1, 'tern', 'Tern', 12, false, 5000000000, '[\"birds\",\"sea\"]', 1704164645)",
        "INSERT INTO repository (owner_id, lower_name, name, is_private, topics, created_unix) VALUES (2, 'tern', \
         'tern', true, 'null', 1709164800)",
        "INSERT INTO external_login_user (external_id, user_id, login_source_id, email, expires_at) VALUES ('0001', 1, \
         3, 'ann@example.org', '2024-02-29 23:59:59')",
    ],
    steps: &[
        Yes([
            "SELECT count(*) = 1 FROM repository WHERE owner_id = 1 AND lower_name = 'tern' AND is_private = false",
            "SELECT count(*) = 1 FROM repository WHERE owner_id = 1 AND lower_name = 'tern' AND is_private = false",
            "SELECT count(*) = 1 FROM repository WHERE owner_id = 1 AND lower_name = 'tern' AND is_private = 0",
        ]),
        Yes(portable_sql(
            "SELECT name = 'Tern' AND size > 4294967296 FROM repository WHERE topics LIKE '%\"sea\"%'",
        )),
        Yes(portable_sql(
            "SELECT owner_id = 2 FROM repository ORDER BY created_unix DESC LIMIT 1",
        )),
        Yes(portable_sql(
            "SELECT count(*) = 1 FROM external_login_user WHERE external_id = '0001' AND login_source_id = 3 AND \
             expires_at < '2024-03-01 00:00:00'",
        )),
        Done(portable_sql(
            "INSERT INTO repository (owner_id, lower_name, name) VALUES (1, 'gull', 'Gull')",
        )),
        Yes(portable_sql(
            "SELECT id = 3 AND size = 0 FROM repository WHERE lower_name = 'gull'",
        )),
        Refused(portable_sql(
            "INSERT INTO repository (owner_id, lower_name, name) VALUES (1, 'gull', 'GULL')",
        )),
        Refused(portable_sql(
            "INSERT INTO external_login_user (external_id, user_id, login_source_id) VALUES ('0001', 2, 3)",
        )),
    ],
};
