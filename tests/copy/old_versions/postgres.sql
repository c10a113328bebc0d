-- Definitions and values that PostgreSQL 9.6 to 13 store or print differently from later versions.
CREATE TYPE reading AS (label text, dropped int, low real, history float8[], place point);
ALTER TYPE reading DROP ATTRIBUTE dropped;
CREATE TYPE span AS RANGE (subtype = float8);
CREATE DOMAIN reals AS real[];
CREATE COLLATION "By bytes" (locale = 'C');
CREATE SEQUENCE tickets START 7 INCREMENT 3 MAXVALUE 900000 CACHE 10 CYCLE;

CREATE TABLE measure (
  id serial PRIMARY KEY, single real, double float8, many reals, nested reading[], span span,
  label text COLLATE "By bytes", day date DEFAULT current_date
);
SELECT setseed(0.5);
INSERT INTO measure (single, double)
SELECT (random() - 0.5) * 10 ^ (n % 40 - 15), (random() - 0.5) * 10 ^ (n % 60 - 20)
FROM generate_series(1, 20000) n;
INSERT INTO measure (single, double)
SELECT 2::float8 ^ (n % 126), 2::float8 ^ n FROM generate_series(-1021, 1023) n;
INSERT INTO measure (single, double, many, nested, span) VALUES (
  1e6, 1e23, '[0:2]={0.1,NaN,-0}',
  ARRAY[(E'"0.100000001",\\\t', 0.1, '{{0.3},{1e15}}', '(0.1,0.7)')::reading], '(0.1,0.7]'
);

CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER stamped BEFORE UPDATE ON measure FOR EACH ROW EXECUTE PROCEDURE stamp();
CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int, initcond = '0');
CREATE VIEW totals AS SELECT total(id), extract(year FROM max(day)) AS year FROM measure;
