-- Active Record 6.1.7.10 on mysql9, written by tests/apps/record.
-- schema
CREATE TABLE `schema_migrations` (`version` varchar(255) NOT NULL PRIMARY KEY);
CREATE TABLE `ar_internal_metadata` (`key` varchar(255) NOT NULL PRIMARY KEY, `value` varchar(255), `created_at` datetime(6) NOT NULL, `updated_at` datetime(6) NOT NULL);
CREATE TABLE `users` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `email` varchar(255) NOT NULL, `admin` tinyint(1) DEFAULT FALSE NOT NULL, `created_at` datetime(6) NOT NULL, `updated_at` datetime(6) NOT NULL, UNIQUE INDEX `index_users_on_email` (`email`));
CREATE TABLE `posts` (`id` bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, `user_id` bigint NOT NULL, `title` varchar(255), `body` text, `status` int DEFAULT 0 NOT NULL, `listed` tinyint(1) DEFAULT TRUE NOT NULL, `price` decimal(10,2), `photo` blob, `settings` json, INDEX `index_posts_on_user_id` (`user_id`), CONSTRAINT `fk_rails_5b5ddfd518` FOREIGN KEY (`user_id`) REFERENCES `users` (`id`) , CONSTRAINT price_not_negative CHECK (price >= 0));
INSERT INTO `schema_migrations` (`version`) VALUES ('20240102030405');
INSERT INTO `ar_internal_metadata` (`key`, `value`, `created_at`, `updated_at`) VALUES ('environment', 'default_env', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
-- rows
INSERT INTO `users` (`email`, `admin`, `created_at`, `updated_at`) VALUES ('ann@example.org', TRUE, '2024-01-02 03:04:05.678901', '2024-01-02 03:04:05');
INSERT INTO `users` (`email`, `created_at`, `updated_at`) VALUES ('bob@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
INSERT INTO `posts` (`user_id`, `title`, `body`, `price`, `photo`, `settings`) VALUES (1, 'First', 'it\'s \"here\"', 12.3, x'00ff27', '{\"tags\":[\"sea\"]}');
INSERT INTO `posts` (`user_id`, `status`, `listed`) VALUES (2, 1, FALSE);
INSERT INTO `posts` (`user_id`, `title`) VALUES (2, 'gone');
DELETE FROM `posts` WHERE `posts`.`id` = 3;
-- what is migrated: answers '20240102030405'
SELECT `schema_migrations`.`version` FROM `schema_migrations` LIMIT 1;
-- the environment: answers 'default_env'
SELECT `ar_internal_metadata`.`value` FROM `ar_internal_metadata` WHERE `ar_internal_metadata`.`key` = 'environment' LIMIT 1;
-- booleans: answers 'ann@example.org'
SELECT `users`.`email` FROM `users` WHERE `users`.`admin` = TRUE LIMIT 1;
-- microseconds: answers 1
SELECT COUNT(*) FROM `users` WHERE `users`.`created_at` = '2024-01-02 03:04:05.678901';
-- a whole second: answers 2
SELECT COUNT(*) FROM `users` WHERE `users`.`updated_at` = '2024-01-02 03:04:05';
-- a join: answers 'ann@example.org'
SELECT `users`.`email` FROM `users` INNER JOIN `posts` ON `posts`.`user_id` = `users`.`id` WHERE `posts`.`body` = 'it\'s \"here\"' AND `posts`.`price` = 12.3 LIMIT 1;
-- an enumeration: answers 1
SELECT COUNT(*) FROM `posts` WHERE `posts`.`status` = 1 AND `posts`.`title` IS NULL AND `posts`.`photo` IS NULL AND `posts`.`listed` = FALSE;
-- bytes: answers 'First'
SELECT `posts`.`title` FROM `posts` WHERE `posts`.`photo` = x'00ff27' LIMIT 1;
-- an address without case: answers 1
SELECT COUNT(*) FROM `users` WHERE `users`.`email` LIKE 'ANN@example.org';
-- a post without id: done
INSERT INTO `posts` (`user_id`, `title`) VALUES (1, 'next');
-- no id comes twice: answers 4
SELECT `posts`.`id` FROM `posts` WHERE `posts`.`title` = 'next' LIMIT 1;
-- defaults: answers 1
SELECT COUNT(*) FROM `posts` WHERE `posts`.`status` = 0 AND `posts`.`title` = 'next' AND `posts`.`listed` = TRUE;
-- a user, unless known: done
INSERT INTO `users` (`email`,`created_at`,`updated_at`) VALUES ('bob@example.org', '2024-01-02 03:04:05.678901', '2024-01-02 03:04:05.678901') ON DUPLICATE KEY UPDATE `email`=`email`;
-- who was known: answers 2
SELECT COUNT(*) FROM `users`;
-- an address twice: refused
INSERT INTO `users` (`email`, `created_at`, `updated_at`) VALUES ('ann@example.org', '2024-01-02 03:04:05', '2024-01-02 03:04:05');
-- an author goes: refused
DELETE FROM `users` WHERE `users`.`id` = 1;
-- a post of nobody: refused
INSERT INTO `posts` (`user_id`) VALUES (99);
-- less than nothing: refused
INSERT INTO `posts` (`user_id`, `price`) VALUES (1, -1.0);
