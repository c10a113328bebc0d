-- A changed column keeps the attributes that only the target has.
--- source
CREATE TABLE item (id int PRIMARY KEY, code varchar(5), parent int REFERENCES item);
--- target
CREATE TABLE item (id int PRIMARY KEY, code varchar(5) COMMENT 'own' CHECK (code <> ''), parent int,
    CONSTRAINT item_parent_fkey FOREIGN KEY (parent) REFERENCES item (id)) CHARSET utf8mb4;
INSERT INTO item VALUES (1, 'c', 1);
--- plan
--- source
ALTER TABLE item DROP parent, ALTER code TYPE varchar(9), ADD active boolean NOT NULL DEFAULT false,
    ADD note text, ADD doc jsonb;
ALTER TABLE item RENAME code TO label;
--- alter
renamed item.label code
added item.active 1
added item.note café
added item.doc {"a": 1}
--- target
INSERT INTO item (id, label) VALUES (2, '123456789');
--- assert
SELECT GROUP_CONCAT(CONCAT_WS(' ', active, note, doc) ORDER BY id) = '1 café {"a": 1},0' FROM item
SELECT COUNT(*) = 1 FROM information_schema.columns WHERE table_schema = DATABASE() AND column_comment = 'own'
SELECT COUNT(*) = 1 FROM information_schema.check_constraints WHERE constraint_schema = DATABASE() AND check_clause LIKE '%label%'
