-- Objects that belong to a whole database or need a superuser. The wrapper has no handler, so
-- nothing connects anywhere.
CREATE SCHEMA other;
SET allow_in_place_tablespaces = on;
CREATE TABLESPACE fast LOCATION '';
CREATE TABLE item (id int PRIMARY KEY USING INDEX TABLESPACE fast, body oid, note text)
    TABLESPACE fast;
CREATE TABLE reading (id int NOT NULL) PARTITION BY RANGE (id);
CREATE TABLE audit (id serial PRIMARY KEY, tag text);

CREATE FOREIGN DATA WRAPPER wrapper OPTIONS (debug 'true');
CREATE SERVER "Far" TYPE 'x' VERSION '1' FOREIGN DATA WRAPPER wrapper OPTIONS (api_key 's3cret');
COMMENT ON SERVER "Far" IS 'a server';
GRANT USAGE ON FOREIGN SERVER "Far" TO clerk;
CREATE USER MAPPING FOR PUBLIC SERVER "Far" OPTIONS ("user" 'u', password 'it''s s3cret');
CREATE FOREIGN TABLE other.remote (
    a int OPTIONS (column_name 'b') NOT NULL DEFAULT 1 CHECK (a > 0), t text COLLATE "C"
) SERVER "Far" OPTIONS (table_name 'r');
COMMENT ON COLUMN other.remote.a IS 'a column';
ALTER TABLE other.remote OWNER TO clerk;
CREATE FOREIGN TABLE old_reading PARTITION OF reading FOR VALUES FROM (0) TO (9) SERVER "Far";
CREATE VIEW near AS SELECT * FROM other.remote;

CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = 'insert');
CREATE PUBLICATION some_rows FOR TABLE item (id, note) WHERE (id > 1), audit;
CREATE PUBLICATION schemas FOR TABLES IN SCHEMA other, public WITH (publish = 'insert');

CREATE TRUSTED LANGUAGE own HANDLER plpgsql_call_handler VALIDATOR plpgsql_validator;
CREATE FUNCTION one() RETURNS int LANGUAGE own AS 'BEGIN RETURN 1; END';
CREATE ACCESS METHOD pile TYPE TABLE HANDLER heap_tableam_handler;
CREATE CONVERSION other.latin FOR 'UTF8' TO 'LATIN1' FROM utf8_to_iso8859_1;
CREATE TEXT SEARCH TEMPLATE plain (INIT = dsimple_init, LEXIZE = dsimple_lexize);
CREATE TEXT SEARCH PARSER words (
    START = prsd_start, GETTOKEN = prsd_nexttoken, END = prsd_end, LEXTYPES = prsd_lextype
);
CREATE TYPE tally;
CREATE FUNCTION tally_in(cstring) RETURNS tally LANGUAGE internal IMMUTABLE STRICT AS 'int4in';
CREATE FUNCTION tally_out(tally) RETURNS cstring LANGUAGE internal IMMUTABLE STRICT AS 'int4out';
CREATE TYPE tally (INPUT = tally_in, OUTPUT = tally_out, LIKE = int);
CREATE CAST (tally AS int) WITHOUT FUNCTION;
CREATE TYPE span;
CREATE FUNCTION span_canonical(span) RETURNS span LANGUAGE internal IMMUTABLE STRICT
    AS 'int4range_canonical';
CREATE TYPE span AS RANGE (SUBTYPE = int, CANONICAL = span_canonical);
CREATE TRANSFORM FOR int LANGUAGE own (TO SQL WITH FUNCTION int4recv(internal));
CREATE OPERATOR CLASS ascending FOR TYPE int USING btree AS
    OPERATOR 1 <, OPERATOR 3 =, FUNCTION 1 btint4cmp(int, int);
ALTER OPERATOR FAMILY ascending USING btree ADD OPERATOR 1 < (int, bigint);
CREATE AGGREGATE running(int) (
    SFUNC = int4pl, STYPE = int, MSFUNC = int4pl, MINVFUNC = int4mi, MSTYPE = int, SORTOP = <
);
CREATE AGGREGATE middle(float8 ORDER BY anyelement) (
    SFUNC = ordered_set_transition, STYPE = internal, FINALFUNC = percentile_disc_final,
    FINALFUNC_EXTRA
);

REVOKE EXECUTE ON FUNCTION pg_sleep(float8) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION pg_reload_conf() TO clerk;
GRANT SELECT (starelid) ON pg_statistic TO clerk;

INSERT INTO item VALUES (1, lo_from_bytea(9999, decode(repeat('00ff01', 800000), 'hex')));
SELECT lo_create(10000), lo_from_bytea(4000000000, 'last');
SELECT count(lo_from_bytea(n, int4send(n))) FROM generate_series(20001, 20600) n;
ALTER LARGE OBJECT 9999 OWNER TO clerk;
GRANT SELECT ON LARGE OBJECT 10000 TO clerk WITH GRANT OPTION;
COMMENT ON LARGE OBJECT 9999 IS 'a file';

CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
    AS 'BEGIN INSERT INTO public.audit (tag) VALUES (tg_tag); END';
CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl();
CREATE EVENT TRIGGER idle ON sql_drop WHEN TAG IN ('DROP TABLE') EXECUTE FUNCTION log_ddl();
ALTER EVENT TRIGGER idle DISABLE;
