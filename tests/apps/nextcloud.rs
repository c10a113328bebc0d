//! Schema and queries modeled on the file, share and preference tables of Nextcloud, a file hosting
//! service written in PHP. The definitions are shortened and imitate the DDL of Doctrine; they were
//! not recorded from either program.

use super::AppStep::{Done, Refused, Yes};
use super::{App, portable_sql};

pub const APP: App = App {
    schema: [
        &[
            "CREATE TABLE oc_filecache (fileid BIGSERIAL NOT NULL, storage BIGINT DEFAULT 0 NOT NULL, path VARCHAR(4000) \
             DEFAULT NULL, path_hash VARCHAR(32) DEFAULT '' NOT NULL, parent BIGINT DEFAULT 0 NOT NULL, name \
             VARCHAR(250) DEFAULT NULL, size BIGINT DEFAULT 0 NOT NULL, mtime BIGINT DEFAULT 0 NOT NULL, permissions \
             INT DEFAULT 0, PRIMARY KEY(fileid))",
            "CREATE UNIQUE INDEX fs_storage_path_hash ON oc_filecache (storage, path_hash)",
            "CREATE INDEX fs_parent_name_hash ON oc_filecache (parent, name)",
            "CREATE TABLE oc_share (id BIGSERIAL NOT NULL, share_type SMALLINT DEFAULT 0 NOT NULL, uid_owner \
             VARCHAR(64) DEFAULT '' NOT NULL, expiration TIMESTAMP(0) WITHOUT TIME ZONE DEFAULT NULL, token \
             VARCHAR(32) DEFAULT NULL, PRIMARY KEY(id))",
            "CREATE INDEX token_index ON oc_share (token)",
            "CREATE TABLE oc_preferences (userid VARCHAR(64) DEFAULT '' NOT NULL, appid VARCHAR(32) DEFAULT '' NOT \
             NULL, configkey VARCHAR(64) DEFAULT '' NOT NULL, configvalue TEXT DEFAULT NULL, PRIMARY KEY(userid, \
             appid, configkey))",
        ],
        &[
            "CREATE TABLE oc_filecache (fileid BIGINT AUTO_INCREMENT NOT NULL, storage BIGINT DEFAULT 0 NOT NULL, path \
             VARCHAR(4000) DEFAULT NULL, path_hash VARCHAR(32) DEFAULT '' NOT NULL, parent BIGINT DEFAULT 0 NOT NULL, \
             name VARCHAR(250) DEFAULT NULL, size BIGINT DEFAULT 0 NOT NULL, mtime BIGINT DEFAULT 0 NOT NULL, \
             permissions INT DEFAULT 0, UNIQUE INDEX fs_storage_path_hash (storage, path_hash), INDEX \
             fs_storage_path_prefix (storage, path(64)), INDEX fs_parent_name_hash (parent, name), PRIMARY \
             KEY(fileid)) DEFAULT CHARACTER SET utf8mb4 COLLATE `utf8mb4_bin`",
            "CREATE TABLE oc_share (id BIGINT AUTO_INCREMENT NOT NULL, share_type SMALLINT DEFAULT 0 NOT NULL, \
             uid_owner VARCHAR(64) DEFAULT '' NOT NULL, expiration DATETIME DEFAULT NULL, token VARCHAR(32) DEFAULT \
             NULL, INDEX token_index (token), PRIMARY KEY(id)) DEFAULT CHARACTER SET utf8mb4 COLLATE `utf8mb4_bin`",
            "CREATE TABLE oc_preferences (userid VARCHAR(64) DEFAULT '' NOT NULL, appid VARCHAR(32) DEFAULT '' NOT \
             NULL, configkey VARCHAR(64) DEFAULT '' NOT NULL, configvalue LONGTEXT DEFAULT NULL, PRIMARY KEY(userid, \
             appid, configkey)) DEFAULT CHARACTER SET utf8mb4 COLLATE `utf8mb4_bin`",
        ],
        &[
            "CREATE TABLE oc_filecache (fileid INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, storage BIGINT DEFAULT 0 NOT \
             NULL, path VARCHAR(4000) DEFAULT NULL, path_hash VARCHAR(32) DEFAULT '' NOT NULL, parent BIGINT DEFAULT \
             0 NOT NULL, name VARCHAR(250) DEFAULT NULL, size BIGINT DEFAULT 0 NOT NULL, mtime BIGINT DEFAULT 0 NOT \
             NULL, permissions INTEGER DEFAULT 0)",
            "CREATE UNIQUE INDEX fs_storage_path_hash ON oc_filecache (storage, path_hash)",
            "CREATE INDEX fs_parent_name_hash ON oc_filecache (parent, name)",
            "CREATE TABLE oc_share (id INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, share_type SMALLINT DEFAULT 0 NOT \
             NULL, uid_owner VARCHAR(64) DEFAULT '' NOT NULL, expiration DATETIME DEFAULT NULL, token VARCHAR(32) \
             DEFAULT NULL)",
            "CREATE INDEX token_index ON oc_share (token)",
            "CREATE TABLE oc_preferences (userid VARCHAR(64) DEFAULT '' NOT NULL, appid VARCHAR(32) DEFAULT '' NOT \
             NULL, configkey VARCHAR(64) DEFAULT '' NOT NULL, configvalue CLOB DEFAULT NULL, PRIMARY KEY(userid, \
             appid, configkey))",
        ],
    ],
    rows: &[
        "INSERT INTO oc_filecache (storage, path, path_hash, parent, name, size, mtime, permissions) VALUES (1, '', \
         'd41d8cd98f00b204e9800998ecf8427e', -1, '', -1, 1704164645, 23), (1, 'files/Fotos/Möwe 🐦.jpg', 'a1', 1, \
         'Möwe 🐦.jpg', 9000000000, 1704164646, 27)",
        "INSERT INTO oc_share (share_type, uid_owner, expiration, token) VALUES (3, 'ann', '2024-02-29 00:00:00', \
         'xYz')",
        "INSERT INTO oc_preferences (userid, appid, configkey, configvalue) VALUES ('ann', 'core', 'lang', 'de'), \
         ('ann', 'core', 'timezone', NULL)",
    ],
    steps: &[
        Yes(portable_sql(
            "SELECT name = 'Möwe 🐦.jpg' AND size = 9000000000 FROM oc_filecache WHERE storage = 1 AND path_hash = 'a1'",
        )),
        Yes(portable_sql(
            "SELECT count(*) = 1 FROM oc_filecache WHERE parent = -1 AND path = '' AND size = -1",
        )),
        Yes(portable_sql(
            "SELECT count(*) = 1 FROM oc_share WHERE token = 'xYz' AND expiration > '2024-02-28 00:00:00'",
        )),
        // Share tokens are case-sensitive.
        Yes(portable_sql(
            "SELECT count(*) = 0 FROM oc_share WHERE token = 'xyz'",
        )),
        Yes(portable_sql(
            "SELECT count(*) = 1 FROM oc_preferences WHERE userid = 'ann' AND configvalue IS NULL",
        )),
        Done(portable_sql(
            "INSERT INTO oc_filecache (storage, path, path_hash) VALUES (1, 'files/new', 'b2')",
        )),
        Yes(portable_sql(
            "SELECT fileid = 3 AND size = 0 AND parent = 0 AND name IS NULL FROM oc_filecache WHERE path_hash = 'b2'",
        )),
        Refused(portable_sql(
            "INSERT INTO oc_filecache (storage, path, path_hash) VALUES (1, 'files/new', 'b2')",
        )),
        Refused(portable_sql(
            "INSERT INTO oc_preferences (userid, appid, configkey) VALUES ('ann', 'core', 'lang')",
        )),
    ],
};
