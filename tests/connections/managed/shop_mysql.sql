CREATE TABLE customer (id int AUTO_INCREMENT PRIMARY KEY, name text);
CREATE TABLE orders (id int AUTO_INCREMENT PRIMARY KEY, customer int,
  FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE);
CREATE TABLE audit (customer int);
CREATE DEFINER = administrator VIEW names AS SELECT name FROM customer;
