//! A film rental fixture modeled on the Sakila sample database, with its own rows. Each engine's
//! schema uses different types for enums, sets, years and small unsigned integers, but the queries
//! give the same results on all engines.

use test_support::test_env::{Database, Kind};

use crate::apps::AppStep::{self, Yes};
use crate::apps::portable_sql;

const MYSQL: &[&str] = &[
    "CREATE TABLE language (language_id TINYINT UNSIGNED NOT NULL AUTO_INCREMENT, name CHAR(20) NOT NULL, last_update \
     TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, PRIMARY KEY (language_id))",
    "CREATE TABLE actor (actor_id SMALLINT UNSIGNED NOT NULL AUTO_INCREMENT, first_name VARCHAR(45) NOT NULL, last_name \
     VARCHAR(45) NOT NULL, PRIMARY KEY (actor_id), KEY idx_actor_last_name (last_name))",
    "CREATE TABLE film (film_id SMALLINT UNSIGNED NOT NULL AUTO_INCREMENT, title VARCHAR(128) NOT NULL, release_year YEAR \
     DEFAULT NULL, language_id TINYINT UNSIGNED NOT NULL, rental_duration TINYINT UNSIGNED NOT NULL DEFAULT 3, \
     rental_rate DECIMAL(4,2) NOT NULL DEFAULT 4.99, length SMALLINT UNSIGNED DEFAULT NULL, rating \
     ENUM('G','PG','PG-13','R','NC-17') DEFAULT 'G', special_features SET('Trailers','Commentaries','Deleted \
     Scenes','Behind the Scenes') DEFAULT NULL, PRIMARY KEY (film_id), KEY idx_title (title), CONSTRAINT \
     fk_film_language FOREIGN KEY (language_id) REFERENCES language (language_id) ON DELETE RESTRICT ON UPDATE CASCADE)",
    "CREATE TABLE film_actor (actor_id SMALLINT UNSIGNED NOT NULL, film_id SMALLINT UNSIGNED NOT NULL, PRIMARY KEY \
     (actor_id, film_id), KEY idx_fk_film_id (film_id), CONSTRAINT fk_film_actor_actor FOREIGN KEY (actor_id) REFERENCES \
     actor (actor_id) ON DELETE RESTRICT ON UPDATE CASCADE, CONSTRAINT fk_film_actor_film FOREIGN KEY (film_id) \
     REFERENCES film (film_id) ON DELETE RESTRICT ON UPDATE CASCADE)",
    "CREATE TABLE rental (rental_id INT NOT NULL AUTO_INCREMENT, rental_date DATETIME NOT NULL, film_id SMALLINT UNSIGNED \
     NOT NULL, customer_id SMALLINT UNSIGNED NOT NULL, return_date DATETIME DEFAULT NULL, PRIMARY KEY (rental_id), \
     UNIQUE KEY rental_date (rental_date, film_id, customer_id), CONSTRAINT fk_rental_film FOREIGN KEY (film_id) \
     REFERENCES film (film_id) ON DELETE RESTRICT ON UPDATE CASCADE)",
    "CREATE TABLE payment (payment_id SMALLINT UNSIGNED NOT NULL AUTO_INCREMENT, rental_id INT DEFAULT NULL, amount \
     DECIMAL(5,2) NOT NULL, PRIMARY KEY (payment_id), CONSTRAINT fk_payment_rental FOREIGN KEY (rental_id) REFERENCES \
     rental (rental_id) ON DELETE SET NULL ON UPDATE CASCADE)",
];

const POSTGRES: &[&str] = &[
    "CREATE TYPE mpaa_rating AS ENUM ('G', 'PG', 'PG-13', 'R', 'NC-17')",
    "CREATE DOMAIN year AS integer CONSTRAINT year_check CHECK (VALUE >= 1901 AND VALUE <= 2155)",
    "CREATE TABLE language (language_id SERIAL PRIMARY KEY, name character(20) NOT NULL, last_update timestamp without time \
     zone DEFAULT now() NOT NULL)",
    "CREATE TABLE actor (actor_id SERIAL PRIMARY KEY, first_name text NOT NULL, last_name text NOT NULL)",
    "CREATE INDEX idx_actor_last_name ON actor USING btree (last_name)",
    "CREATE TABLE film (film_id SERIAL PRIMARY KEY, title text NOT NULL, release_year year, language_id integer NOT NULL \
     REFERENCES language ON UPDATE CASCADE ON DELETE RESTRICT, rental_duration smallint DEFAULT 3 NOT NULL, rental_rate \
     numeric(4,2) DEFAULT 4.99 NOT NULL, length smallint, rating mpaa_rating DEFAULT 'G'::mpaa_rating, special_features \
     text[])",
    "CREATE INDEX idx_title ON film USING btree (title)",
    "CREATE TABLE film_actor (actor_id integer NOT NULL REFERENCES actor ON UPDATE CASCADE ON DELETE RESTRICT, film_id \
     integer NOT NULL REFERENCES film ON UPDATE CASCADE ON DELETE RESTRICT, PRIMARY KEY (actor_id, film_id))",
    "CREATE TABLE rental (rental_id SERIAL PRIMARY KEY, rental_date timestamp without time zone NOT NULL, film_id integer \
     NOT NULL REFERENCES film ON UPDATE CASCADE ON DELETE RESTRICT, customer_id integer NOT NULL, return_date timestamp \
     without time zone)",
    "CREATE UNIQUE INDEX idx_unq_rental ON rental USING btree (rental_date, film_id, customer_id)",
    "CREATE TABLE payment (payment_id SERIAL PRIMARY KEY, rental_id integer REFERENCES rental ON UPDATE CASCADE ON DELETE \
     SET NULL, amount numeric(5,2) NOT NULL)",
];

const SQLITE: &[&str] = &[
    "CREATE TABLE language (language_id SMALLINT NOT NULL, name CHAR(20) NOT NULL, last_update TIMESTAMP NOT NULL DEFAULT \
     CURRENT_TIMESTAMP, PRIMARY KEY (language_id))",
    "CREATE TABLE actor (actor_id INTEGER PRIMARY KEY AUTOINCREMENT, first_name VARCHAR(45) NOT NULL, last_name VARCHAR(45) \
     NOT NULL)",
    "CREATE INDEX idx_actor_last_name ON actor(last_name)",
    "CREATE TABLE film (film_id INTEGER PRIMARY KEY AUTOINCREMENT, title VARCHAR(255) NOT NULL, release_year VARCHAR(4) \
     DEFAULT NULL, language_id SMALLINT NOT NULL, rental_duration SMALLINT DEFAULT 3 NOT NULL, rental_rate DECIMAL(4,2) \
     DEFAULT 4.99 NOT NULL, length SMALLINT DEFAULT NULL, rating VARCHAR(10) DEFAULT 'G', special_features VARCHAR(100) \
     DEFAULT NULL, CONSTRAINT CHECK_special_rating CHECK (rating IN ('G','PG','PG-13','R','NC-17')), CONSTRAINT \
     fk_film_language FOREIGN KEY (language_id) REFERENCES language (language_id) ON DELETE RESTRICT ON UPDATE CASCADE)",
    "CREATE TABLE film_actor (actor_id INT NOT NULL, film_id INT NOT NULL, PRIMARY KEY (actor_id, film_id), CONSTRAINT \
     fk_film_actor_film FOREIGN KEY (film_id) REFERENCES film (film_id) ON DELETE RESTRICT ON UPDATE CASCADE)",
    "CREATE TABLE rental (rental_id INTEGER PRIMARY KEY AUTOINCREMENT, rental_date TIMESTAMP NOT NULL, film_id INT NOT \
     NULL, customer_id INT NOT NULL, return_date TIMESTAMP DEFAULT NULL)",
    "CREATE UNIQUE INDEX idx_rental_uq ON rental (rental_date, film_id, customer_id)",
    "CREATE TABLE payment (payment_id INTEGER PRIMARY KEY AUTOINCREMENT, rental_id INT DEFAULT NULL, amount DECIMAL(5,2) \
     NOT NULL, CONSTRAINT fk_payment_rental FOREIGN KEY (rental_id) REFERENCES rental (rental_id) ON DELETE SET NULL ON \
     UPDATE CASCADE)",
];

/// Queries that must return true.
pub const QUERIES: &[AppStep] = &[
    Yes(portable_sql(
        "SELECT count(*) = 2 FROM film WHERE rating = 'PG-13' AND rental_rate < 4",
    )),
    Yes(portable_sql(
        "SELECT title = 'ACADEMY DINOSAUR' FROM film JOIN film_actor ON film_actor.film_id = film.film_id JOIN actor ON \
         actor.actor_id = film_actor.actor_id WHERE last_name = 'GUINESS' ORDER BY title LIMIT 1",
    )),
    Yes(portable_sql(
        "SELECT customer_id = 2 FROM payment JOIN rental ON rental.rental_id = payment.rental_id GROUP BY customer_id \
         ORDER BY sum(amount) DESC LIMIT 1",
    )),
    // Overdue rentals.
    Yes([
        "SELECT count(*) = 1 FROM rental JOIN film ON film.film_id = rental.film_id WHERE return_date IS NULL AND \
         rental_date + rental_duration * INTERVAL '1 day' < '2005-06-10'",
        "SELECT count(*) = 1 FROM rental JOIN film ON film.film_id = rental.film_id WHERE return_date IS NULL AND \
         rental_date + INTERVAL rental_duration DAY < '2005-06-10'",
        "SELECT count(*) = 1 FROM rental JOIN film ON film.film_id = rental.film_id WHERE return_date IS NULL AND \
         datetime(rental_date, rental_duration || ' days') < '2005-06-10'",
    ]),
    Yes(portable_sql(
        "SELECT count(*) = 2 FROM film WHERE length > 99 AND length < 120",
    )),
];

/// Creates and populates the fixture's tables.
pub async fn populate(database: &Database) {
    let (schema, features) = match database.kind {
        Kind::Mariadb | Kind::Mysql9 => (MYSQL, "'Trailers,Deleted Scenes'"),
        Kind::Postgres => (POSTGRES, r#"'{Trailers,"Deleted Scenes"}'"#),
        Kind::Sqlite => (SQLITE, "'Trailers,Deleted Scenes'"),
    };
    database.exec(schema).await;
    let films = format!(
        "INSERT INTO film (film_id, title, release_year, language_id, rental_duration, rental_rate, length, rating, \
         special_features) VALUES (1, 'ACADEMY DINOSAUR', 2006, 1, 6, 0.99, 86, 'PG-13', {features}), (2, 'ACE \
         GOLDFINGER', 1901, 1, 3, 4.99, 119, 'G', NULL), (3, 'ADAPTATION HOLES', NULL, 2, 7, 2.99, NULL, 'NC-17', \
         {features}), (4, 'AFFAIR PREJUDICE', 2155, 1, 5, 2.99, 100, 'PG-13', NULL)"
    );
    let rows = [
        "INSERT INTO language (language_id, name, last_update) VALUES (1, 'English', '2006-02-15 05:02:19'), (2, \
         'Español', '2006-02-15 05:02:19')",
        &films,
        "INSERT INTO actor (actor_id, first_name, last_name) VALUES (1, 'PENELOPE', 'GUINESS'), (200, 'THORA', 'TEMPLE')",
        "INSERT INTO film_actor (actor_id, film_id) VALUES (1, 4), (1, 1), (200, 2)",
        "INSERT INTO rental (rental_id, rental_date, film_id, customer_id, return_date) VALUES (1, '2005-05-24 22:53:30', \
         1, 1, '2005-05-26 22:04:30'), (2, '2005-05-31 23:59:59', 2, 2, NULL), (3, '2005-06-09 00:00:00', 4, 2, NULL)",
        "INSERT INTO payment (payment_id, rental_id, amount) VALUES (1, 1, 2.99), (2, 2, 4.99), (3, 3, 0.99), (4, NULL, \
         100.10)",
    ];
    database.exec(&rows).await;
}
