CREATE TABLE customer (id serial PRIMARY KEY, name text);
CREATE TABLE orders (id serial PRIMARY KEY, customer int REFERENCES customer ON DELETE CASCADE);
CREATE TABLE audit (customer int);
ALTER TABLE audit REPLICA IDENTITY FULL;
CREATE VIEW names AS SELECT name FROM customer;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO audit VALUES (NEW.id); RETURN NEW; END';
CREATE TRIGGER audit AFTER INSERT ON customer FOR EACH ROW EXECUTE FUNCTION audit();
CREATE ROLE reporting;
GRANT SELECT ON names TO reporting;
