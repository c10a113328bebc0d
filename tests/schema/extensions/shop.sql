-- Typical use of PostGIS, pgvector, pg_partman, pg_cron, postgres_fdw and TimescaleDB.
CREATE EXTENSION postgis;
CREATE EXTENSION postgis_topology;
INSERT INTO spatial_ref_sys
  VALUES (910001, E'site ''a'' \\ "é"\n$$', 1, NULL, '+proj=tmerc +lat_0=48 +lon_0=11 +ellps=GRS80 +units=m');
CREATE TABLE road (id int PRIMARY KEY, start geometry(point, 910001),
  world geometry GENERATED ALWAYS AS (st_transform(start, 4326)) STORED);
CREATE INDEX road_map ON road USING gist (st_transform(start, 3857));
SELECT topology.createtopology('net', 4326);
SELECT topology.addtopogeometrycolumn('net', 'public', 'road', 'course', 'LINE');
INSERT INTO road (id, start, course) VALUES (1, 'SRID=910001;POINT(0 0)',
  topology.totopogeom('SRID=4326;LINESTRING(0 0,1 1)'::geometry, 'net', 1));

CREATE EXTENSION vector;
CREATE TABLE document (id serial PRIMARY KEY, dense vector(3), half halfvec(2), sparse sparsevec(5));
INSERT INTO document (dense, half, sparse)
  SELECT ARRAY[g, 0.1, 1e-7], '[1.5,2]', '{1:1,3:2}/5' FROM generate_series(1, 20) g;
CREATE INDEX ON document USING hnsw (dense vector_cosine_ops) WITH (m = 8);
CREATE INDEX ON document USING ivfflat (half halfvec_l2_ops) WITH (lists = 2);

CREATE SCHEMA partman;
CREATE EXTENSION pg_partman SCHEMA partman;
CREATE TABLE visit (id bigint PRIMARY KEY, page text) PARTITION BY RANGE (id);
SELECT partman.create_parent('public.visit', 'id', '100', p_premake := 1);
INSERT INTO visit SELECT g, 'page' FROM generate_series(1, 150) g;

CREATE EXTENSION pg_cron;
SELECT cron.schedule('maintain', '0 0 30 2 *', 'CALL partman.run_maintenance_proc()');
SELECT cron.alter_job(cron.schedule('0 0 30 2 *', 'DELETE FROM visit'), active := false);
INSERT INTO cron.job_run_details (jobid, username, command, status, start_time)
  SELECT 1, 'postgres', 'CALL', 'succeeded', now() FROM generate_series(1, 3);

CREATE EXTENSION postgres_fdw;
CREATE SERVER warehouse FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '/nonexistent', dbname 'stock');
CREATE USER MAPPING FOR postgres SERVER warehouse OPTIONS (user 'reader');
CREATE FOREIGN TABLE stock (id int OPTIONS (column_name 'no') NOT NULL, amount numeric) SERVER warehouse;
CREATE VIEW sold_out AS SELECT id FROM stock WHERE amount = 0;

CREATE EXTENSION timescaledb;
CREATE TABLE reading (at timestamptz PRIMARY KEY, value int);
SELECT create_hypertable('reading', 'at');
INSERT INTO reading SELECT '2026-01-01'::timestamptz + g * interval '1 hour', g FROM generate_series(1, 500) g;

-- A table of the user in a schema that an extension creates.
CREATE TABLE cron.note (jobid bigint PRIMARY KEY, body text);
INSERT INTO cron.note VALUES (1, 'creates the partitions');
