-- Existing rows can only get the default of a new column.
--- both
CREATE TABLE item (id INTEGER PRIMARY KEY, a INT, gone INT);
CREATE INDEX item_gone ON item (gone);
INSERT INTO item VALUES (1, 2, 3);
--- plan
--- source
DROP INDEX item_gone;
ALTER TABLE item DROP gone;
ALTER TABLE item RENAME a TO b;
ALTER TABLE item ADD n INT NOT NULL DEFAULT 7;
ALTER TABLE item RENAME TO product;
--- alter ST9001
renamed product item
renamed product.b a
added product.n 8
--- alter
renamed product item
renamed product.b a
added product.n 7
--- assert
SELECT b = 2 AND n = 7 AND (SELECT count(*) FROM pragma_table_info('product')) = 3 FROM product
