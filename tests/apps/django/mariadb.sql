-- Django 5.2.20 on mariadb, written by tests/apps/record.
-- schema
CREATE TABLE `django_migrations` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `app` varchar(255) NOT NULL, `name` varchar(255) NOT NULL, `applied` datetime(6) NOT NULL);
CREATE TABLE `django_content_type` (`id` integer AUTO_INCREMENT NOT NULL PRIMARY KEY, `name` varchar(100) NOT NULL, `app_label` varchar(100) NOT NULL, `model` varchar(100) NOT NULL);
ALTER TABLE `django_content_type` ADD CONSTRAINT `django_content_type_app_label_model_76bd3d3b_uniq` UNIQUE (`app_label`, `model`);
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('contenttypes', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `django_content_type` MODIFY `name` varchar(100) NULL;
ALTER TABLE `django_content_type` DROP COLUMN `name`;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('contenttypes', '0002_remove_content_type_name', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
CREATE TABLE `auth_permission` (`id` integer AUTO_INCREMENT NOT NULL PRIMARY KEY, `name` varchar(50) NOT NULL, `content_type_id` integer NOT NULL, `codename` varchar(100) NOT NULL);
CREATE TABLE `auth_group` (`id` integer AUTO_INCREMENT NOT NULL PRIMARY KEY, `name` varchar(80) NOT NULL UNIQUE);
CREATE TABLE `auth_group_permissions` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `group_id` integer NOT NULL, `permission_id` integer NOT NULL);
CREATE TABLE `auth_user` (`id` integer AUTO_INCREMENT NOT NULL PRIMARY KEY, `password` varchar(128) NOT NULL, `last_login` datetime(6) NOT NULL, `is_superuser` bool NOT NULL, `username` varchar(30) NOT NULL UNIQUE, `first_name` varchar(30) NOT NULL, `last_name` varchar(30) NOT NULL, `email` varchar(75) NOT NULL, `is_staff` bool NOT NULL, `is_active` bool NOT NULL, `date_joined` datetime(6) NOT NULL);
CREATE TABLE `auth_user_groups` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `user_id` integer NOT NULL, `group_id` integer NOT NULL);
CREATE TABLE `auth_user_user_permissions` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `user_id` integer NOT NULL, `permission_id` integer NOT NULL);
ALTER TABLE `auth_permission` ADD CONSTRAINT `auth_permission_content_type_id_codename_01ab375a_uniq` UNIQUE (`content_type_id`, `codename`);
ALTER TABLE `auth_permission` ADD CONSTRAINT `auth_permission_content_type_id_2f476e4b_fk_django_co` FOREIGN KEY (`content_type_id`) REFERENCES `django_content_type` (`id`);
ALTER TABLE `auth_group_permissions` ADD CONSTRAINT `auth_group_permissions_group_id_permission_id_0cd325b0_uniq` UNIQUE (`group_id`, `permission_id`);
ALTER TABLE `auth_group_permissions` ADD CONSTRAINT `auth_group_permissions_group_id_b120cbf9_fk_auth_group_id` FOREIGN KEY (`group_id`) REFERENCES `auth_group` (`id`);
ALTER TABLE `auth_group_permissions` ADD CONSTRAINT `auth_group_permissio_permission_id_84c5c92e_fk_auth_perm` FOREIGN KEY (`permission_id`) REFERENCES `auth_permission` (`id`);
ALTER TABLE `auth_user_groups` ADD CONSTRAINT `auth_user_groups_user_id_group_id_94350c0c_uniq` UNIQUE (`user_id`, `group_id`);
ALTER TABLE `auth_user_groups` ADD CONSTRAINT `auth_user_groups_user_id_6a12ed8b_fk_auth_user_id` FOREIGN KEY (`user_id`) REFERENCES `auth_user` (`id`);
ALTER TABLE `auth_user_groups` ADD CONSTRAINT `auth_user_groups_group_id_97559544_fk_auth_group_id` FOREIGN KEY (`group_id`) REFERENCES `auth_group` (`id`);
ALTER TABLE `auth_user_user_permissions` ADD CONSTRAINT `auth_user_user_permissions_user_id_permission_id_14a6b632_uniq` UNIQUE (`user_id`, `permission_id`);
ALTER TABLE `auth_user_user_permissions` ADD CONSTRAINT `auth_user_user_permissions_user_id_a95ead1b_fk_auth_user_id` FOREIGN KEY (`user_id`) REFERENCES `auth_user` (`id`);
ALTER TABLE `auth_user_user_permissions` ADD CONSTRAINT `auth_user_user_permi_permission_id_1fbb5f2c_fk_auth_perm` FOREIGN KEY (`permission_id`) REFERENCES `auth_permission` (`id`);
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_permission` MODIFY `name` varchar(255) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0002_alter_permission_name_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_user` MODIFY `email` varchar(254) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0003_alter_user_email_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0004_alter_user_username_opts', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_user` MODIFY `last_login` datetime(6) NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0005_alter_user_last_login_null', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0006_require_contenttypes_0002', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0007_alter_validators_add_error_messages', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_user` MODIFY `username` varchar(150) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0008_alter_user_username_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_user` MODIFY `last_name` varchar(150) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0009_alter_user_last_name_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_group` MODIFY `name` varchar(150) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0010_alter_group_name_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0011_update_proxy_permissions', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
ALTER TABLE `auth_user` MODIFY `first_name` varchar(150) NOT NULL;
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('auth', '0012_alter_user_first_name_max_length', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
CREATE TABLE `django_session` (`session_key` varchar(40) NOT NULL PRIMARY KEY, `session_data` longtext NOT NULL, `expire_date` datetime(6) NOT NULL);
CREATE INDEX `django_session_expire_date_a5c62663` ON `django_session` (`expire_date`);
INSERT INTO `django_migrations` (`app`, `name`, `applied`) VALUES ('sessions', '0001_initial', '2024-01-02 03:04:05.123456') RETURNING `django_migrations`.`id`;
INSERT INTO `django_content_type` (`app_label`, `model`) VALUES ('contenttypes', 'contenttype') RETURNING `django_content_type`.`id`;
INSERT INTO `auth_permission` (`name`, `content_type_id`, `codename`) VALUES ('Can add content type', 1, 'add_contenttype'), ('Can change content type', 1, 'change_contenttype'), ('Can delete content type', 1, 'delete_contenttype'), ('Can view content type', 1, 'view_contenttype') RETURNING `auth_permission`.`id`;
INSERT INTO `django_content_type` (`app_label`, `model`) VALUES ('auth', 'permission'), ('auth', 'group'), ('auth', 'user') RETURNING `django_content_type`.`id`;
INSERT INTO `auth_permission` (`name`, `content_type_id`, `codename`) VALUES ('Can add permission', 2, 'add_permission'), ('Can change permission', 2, 'change_permission'), ('Can delete permission', 2, 'delete_permission'), ('Can view permission', 2, 'view_permission'), ('Can add group', 3, 'add_group'), ('Can change group', 3, 'change_group'), ('Can delete group', 3, 'delete_group'), ('Can view group', 3, 'view_group'), ('Can add user', 4, 'add_user'), ('Can change user', 4, 'change_user'), ('Can delete user', 4, 'delete_user'), ('Can view user', 4, 'view_user') RETURNING `auth_permission`.`id`;
INSERT INTO `django_content_type` (`app_label`, `model`) VALUES ('sessions', 'session') RETURNING `django_content_type`.`id`;
INSERT INTO `auth_permission` (`name`, `content_type_id`, `codename`) VALUES ('Can add session', 5, 'add_session'), ('Can change session', 5, 'change_session'), ('Can delete session', 5, 'delete_session'), ('Can view session', 5, 'view_session') RETURNING `auth_permission`.`id`;
CREATE TABLE `shop_order` (`id` bigint AUTO_INCREMENT NOT NULL PRIMARY KEY, `user_id` integer NOT NULL, `total` numeric(8, 2) NOT NULL, `placed` date NOT NULL, `pieces` integer UNSIGNED DEFAULT 1 NOT NULL CHECK (`pieces` >= 0), `paid` bool DEFAULT 0 NOT NULL, `note` longtext NOT NULL, `ref` uuid NULL UNIQUE, `extra` json NULL);
ALTER TABLE `shop_order` ADD CONSTRAINT `shop_order_user_id_00aba627_fk_auth_user_id` FOREIGN KEY (`user_id`) REFERENCES `auth_user` (`id`);
-- rows
INSERT INTO `auth_user` (`password`, `last_login`, `is_superuser`, `username`, `first_name`, `last_name`, `email`, `is_staff`, `is_active`, `date_joined`) VALUES ('pbkdf2$1', NULL, 1, 'Ann', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING `auth_user`.`id`;
INSERT INTO `auth_user` (`password`, `last_login`, `is_superuser`, `username`, `first_name`, `last_name`, `email`, `is_staff`, `is_active`, `date_joined`) VALUES ('pbkdf2$2', '2024-01-02 03:04:05', 0, 'bob', '', '', '', 0, 0, '2024-01-02 03:04:05.123456') RETURNING `auth_user`.`id`;
INSERT INTO `auth_user` (`password`, `last_login`, `is_superuser`, `username`, `first_name`, `last_name`, `email`, `is_staff`, `is_active`, `date_joined`) VALUES ('', NULL, 0, 'gone', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING `auth_user`.`id`;
DELETE FROM `auth_user_groups` WHERE `auth_user_groups`.`user_id` IN (3);
DELETE FROM `auth_user_user_permissions` WHERE `auth_user_user_permissions`.`user_id` IN (3);
DELETE FROM `auth_user` WHERE `auth_user`.`id` IN (3);
INSERT INTO `auth_group` (`name`) VALUES ('clerks') RETURNING `auth_group`.`id`;
INSERT IGNORE INTO `auth_group_permissions` (`group_id`, `permission_id`) VALUES (1, 16);
INSERT IGNORE INTO `auth_user_groups` (`user_id`, `group_id`) VALUES (2, 1);
INSERT INTO `django_session` (`session_key`, `session_data`, `expire_date`) VALUES ('k1', 'e30:1rK', '2024-01-16 03:04:05.123456');
INSERT INTO `shop_order` (`user_id`, `total`, `placed`, `pieces`, `paid`, `note`, `ref`, `extra`) VALUES (1, 9.5, '2024-02-29', 2, 1, 'Größe 🙂', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{\"wrap\": \"red\"}') RETURNING `shop_order`.`id`, `shop_order`.`pieces`, `shop_order`.`paid`;
INSERT INTO `shop_order` (`user_id`, `total`, `placed`, `pieces`, `paid`, `note`, `ref`, `extra`) VALUES (2, 100.25, '2023-12-31', 0, DEFAULT, '', NULL, NULL) RETURNING `shop_order`.`id`, `shop_order`.`pieces`, `shop_order`.`paid`;
-- booleans: answers 1
SELECT COUNT(*) AS `__count` FROM `auth_user` WHERE (`auth_user`.`is_active` = 1 AND `auth_user`.`is_superuser` = 1 AND `auth_user`.`last_login` IS NULL);
-- a name without case: answers 1
SELECT COUNT(*) AS `__count` FROM `auth_user` WHERE `auth_user`.`username` LIKE 'ANN';
-- microseconds: answers 2
SELECT COUNT(*) AS `__count` FROM `auth_user` WHERE `auth_user`.`date_joined` > '2024-01-02 03:04:05.123455';
-- the same moment: answers 2
SELECT COUNT(*) AS `__count` FROM `auth_user` WHERE `auth_user`.`date_joined` = '2024-01-02 03:04:05.123456';
-- a whole second: answers 'bob'
SELECT `auth_user`.`username` AS `username` FROM `auth_user` WHERE `auth_user`.`last_login` = '2024-01-02 03:04:05' ORDER BY `auth_user`.`id` ASC LIMIT 1;
-- a group's permission: answers 'view_user'
SELECT `auth_permission`.`codename` AS `codename` FROM `auth_permission` INNER JOIN `auth_group_permissions` ON (`auth_permission`.`id` = `auth_group_permissions`.`permission_id`) INNER JOIN `auth_group` ON (`auth_group_permissions`.`group_id` = `auth_group`.`id`) INNER JOIN `auth_user_groups` ON (`auth_group`.`id` = `auth_user_groups`.`group_id`) INNER JOIN `django_content_type` ON (`auth_permission`.`content_type_id` = `django_content_type`.`id`) WHERE `auth_user_groups`.`user_id` = 2 ORDER BY `django_content_type`.`app_label` ASC, `django_content_type`.`model` ASC, 1 ASC LIMIT 1;
-- a session: answers 'e30:1rK'
SELECT `django_session`.`session_data` AS `session_data` FROM `django_session` WHERE (`django_session`.`expire_date` > '2024-01-02 03:04:05.123456' AND `django_session`.`session_key` = 'k1') ORDER BY `django_session`.`session_key` ASC LIMIT 1;
-- decimals in order: answers 2
SELECT `shop_order`.`user_id` AS `user_id` FROM `shop_order` ORDER BY `shop_order`.`total` DESC LIMIT 1;
-- a year: answers 'Größe 🙂'
SELECT `shop_order`.`note` AS `note` FROM `shop_order` WHERE `shop_order`.`placed` BETWEEN '2024-01-01' AND '2024-12-31' ORDER BY `shop_order`.`id` ASC LIMIT 1;
-- a UUID: answers 1
SELECT COUNT(*) AS `__count` FROM `shop_order` WHERE `shop_order`.`ref` = 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11';
-- a key in JSON: answers 1
SELECT COUNT(*) AS `__count` FROM `shop_order` WHERE JSON_UNQUOTE(JSON_EXTRACT(`shop_order`.`extra`, '$.\"wrap\"')) = JSON_EXTRACT('\"red\"', '$');
-- a user without id: done
INSERT INTO `auth_user` (`password`, `last_login`, `is_superuser`, `username`, `first_name`, `last_name`, `email`, `is_staff`, `is_active`, `date_joined`) VALUES ('', NULL, 0, 'cy', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING `auth_user`.`id`;
-- no id comes twice: answers 4
SELECT `auth_user`.`id` AS `id` FROM `auth_user` WHERE `auth_user`.`username` = 'cy' ORDER BY `auth_user`.`id` ASC LIMIT 1;
-- an order of defaults: done
INSERT INTO `shop_order` (`user_id`, `total`, `placed`, `pieces`, `paid`, `note`, `ref`, `extra`) VALUES (1, 1, '2024-02-29', DEFAULT, DEFAULT, '', NULL, NULL) RETURNING `shop_order`.`id`, `shop_order`.`pieces`, `shop_order`.`paid`;
-- defaults: answers 1
SELECT COUNT(*) AS `__count` FROM `shop_order` WHERE (`shop_order`.`id` = 3 AND `shop_order`.`paid` = 0 AND `shop_order`.`pieces` = 1);
-- a name twice: refused
INSERT INTO `auth_user` (`password`, `last_login`, `is_superuser`, `username`, `first_name`, `last_name`, `email`, `is_staff`, `is_active`, `date_joined`) VALUES ('', NULL, 0, 'cy', '', '', '', 0, 1, '2024-01-02 03:04:05.123456') RETURNING `auth_user`.`id`;
-- a member twice: refused
INSERT INTO `auth_user_groups` (`user_id`, `group_id`) VALUES (2, 1) RETURNING `auth_user_groups`.`id`;
-- an order of nobody: refused
INSERT INTO `shop_order` (`user_id`, `total`, `placed`, `pieces`, `paid`, `note`, `ref`, `extra`) VALUES (99, 1, '2024-02-29', DEFAULT, DEFAULT, '', NULL, NULL) RETURNING `shop_order`.`id`, `shop_order`.`pieces`, `shop_order`.`paid`;
-- less than nothing: refused
INSERT INTO `shop_order` (`user_id`, `total`, `placed`, `pieces`, `paid`, `note`, `ref`, `extra`) VALUES (1, 1, '2024-02-29', -1, DEFAULT, '', NULL, NULL) RETURNING `shop_order`.`id`, `shop_order`.`pieces`, `shop_order`.`paid`;
