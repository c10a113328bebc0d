-- Columns, constraints and names, with a foreign key on a widened column.
--- both
CREATE TABLE item (id int AUTO_INCREMENT PRIMARY KEY, a int, b varchar(9) NOT NULL, gone int UNIQUE,
    code varchar(5) DEFAULT 'x', m enum('sad', 'ok'), price int, cents bigint, free int NOT NULL DEFAULT 1,
    KEY item_a (a), CONSTRAINT small CHECK (gone < 9)) CHARSET utf8mb4;
CREATE TABLE line (id int PRIMARY KEY, item int, doc longtext, n int CHECK (n >= 0), note varchar(9),
    FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE) CHARSET latin1;
INSERT INTO item VALUES (1, 2, 'b', 3, 'c', 'ok', 4, 400, 5);
INSERT INTO line VALUES (1, 1, '{"a": 1}', 0, 'n');
--- target
CREATE INDEX tuned ON item (code);
--- plan
--- source
ALTER TABLE line DROP FOREIGN KEY line_ibfk_1, RENAME INDEX item TO line_item;
ALTER TABLE item DROP CONSTRAINT small;
ALTER TABLE item RENAME COLUMN a TO b, RENAME COLUMN b TO a, DROP gone, DROP price, RENAME COLUMN cents TO price,
    MODIFY id bigint AUTO_INCREMENT, MODIFY code varchar(9) NOT NULL COMMENT 'NOT it''s', MODIFY free int FIRST,
    MODIFY m enum('sad', 'glad', 'ok'), RENAME INDEX item_a TO product_b, COMMENT 'items';
ALTER TABLE item ADD state varchar(9) NOT NULL DEFAULT 'it''s' AFTER id, ADD s set('a', 'b', 'c') DEFAULT 'a,c',
    ADD e enum('2', '1') DEFAULT '1', ADD flags bit(4) DEFAULT 5, ADD body text, ADD n int,
    ADD seen datetime NOT NULL DEFAULT '2020-01-02 03:04:05', ADD twice int AS (b * 2) STORED,
    ADD CONSTRAINT positive CHECK (b > 0);
UPDATE item SET body = 'it''s 😀';
ALTER TABLE item ALTER state DROP DEFAULT, ALTER n SET DEFAULT 7,
    MODIFY seen datetime NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP;
ALTER TABLE line CHANGE item product bigint, MODIFY doc json, ADD k int NOT NULL CHECK (k < 5), ROW_FORMAT = COMPACT;
ALTER TABLE line ADD FOREIGN KEY (product) REFERENCES item (id) ON DELETE CASCADE;
ALTER TABLE line CONVERT TO CHARACTER SET utf8mb4;
RENAME TABLE item TO product, line TO item;
--- alter
renamed product item
renamed item line
renamed product.a b
renamed product.b a
renamed product.price cents
renamed item.product item
added product.state it's
added product.s 5
added product.e 2
added product.flags 5
added product.body it's 😀
added product.n
added product.seen 2020-01-02 03:04:05
added item.k 0
synced item
--- target
DROP INDEX tuned ON product;
--- same

-- Objects that only the target has are never destroyed.
--- source
ALTER TABLE product DROP free;
RENAME TABLE product TO article;
--- target
CREATE TABLE article (x int);
--- alter ST3006
renamed article product
--- target
DROP TABLE article;
CREATE INDEX tuned ON product (code, free);
--- alter ST3006
renamed article product
--- target
DROP INDEX tuned ON product;
--- alter
renamed article product

-- Table partitions, a primary key, a column in a constraint, and the index of a foreign key.
--- both
CREATE TABLE event (id int PRIMARY KEY, a int NOT NULL, CONSTRAINT known CHECK (a > 0)) PARTITION BY RANGE (id)
    (PARTITION p1 VALUES LESS THAN (10), PARTITION p2 VALUES LESS THAN (20), PARTITION rest VALUES LESS THAN MAXVALUE);
CREATE TABLE region (id int PRIMARY KEY) PARTITION BY LIST (id) (PARTITION p1 VALUES IN (1, 2));
CREATE TABLE bucket (id int PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2;
INSERT INTO event VALUES (1, 1), (11, 1), (21, 1), (31, 1);
--- plan
--- source
ALTER TABLE event DROP PARTITION p1;
ALTER TABLE event REORGANIZE PARTITION rest INTO
    (PARTITION p3 VALUES LESS THAN (30), PARTITION rest VALUES LESS THAN MAXVALUE);
ALTER TABLE event DROP CONSTRAINT known, RENAME COLUMN a TO b;
ALTER TABLE event ADD CONSTRAINT known CHECK (b > 0), DROP PRIMARY KEY, ADD PRIMARY KEY (id, b);
ALTER TABLE region ADD PARTITION (PARTITION p2 VALUES IN (3));
ALTER TABLE bucket ADD PARTITION PARTITIONS 1;
ALTER TABLE item DROP INDEX line_item, ADD UNIQUE pair (product, n);
--- alter
dropped event p1
renamed event.b a
--- target
ALTER TABLE item ADD UNIQUE pair (product, n);
--- same
