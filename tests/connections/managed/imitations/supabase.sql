-- The role "postgres" of a Supabase project. It may use the provider's schema, but does not own it.
CREATE ROLE supabase_admin SUPERUSER;
CREATE ROLE supabase_auth_admin NOINHERIT CREATEROLE;
CREATE ROLE anon NOINHERIT;
CREATE ROLE authenticated NOINHERIT;
CREATE ROLE administrator LOGIN CREATEDB CREATEROLE REPLICATION BYPASSRLS
  IN ROLE anon, authenticated, pg_monitor, pg_signal_backend, pg_read_all_data;
GRANT SET ON PARAMETER session_replication_role TO administrator;
ALTER DATABASE shop OWNER TO administrator;
ALTER DEFAULT PRIVILEGES FOR ROLE administrator, supabase_admin IN SCHEMA public
  GRANT ALL ON TABLES TO anon, authenticated;
CREATE SCHEMA extensions AUTHORIZATION administrator;
CREATE EXTENSION pgcrypto SCHEMA extensions;
CREATE PUBLICATION supabase_realtime;
ALTER PUBLICATION supabase_realtime OWNER TO administrator;

CREATE SCHEMA auth AUTHORIZATION supabase_admin;
GRANT ALL ON SCHEMA auth TO supabase_auth_admin;
GRANT USAGE ON SCHEMA auth TO administrator, anon, authenticated;
SET ROLE supabase_auth_admin;
ALTER DEFAULT PRIVILEGES IN SCHEMA auth GRANT ALL ON TABLES TO administrator;
CREATE TYPE auth.factor_type AS ENUM ('totp', 'phone');
CREATE TABLE auth.users (id int PRIMARY KEY, email text, factor auth.factor_type);
CREATE INDEX ON auth.users (email);
COMMENT ON TABLE auth.users IS 'Logins';
ALTER TABLE auth.users ENABLE ROW LEVEL SECURITY;
CREATE FUNCTION auth.uid() RETURNS int LANGUAGE sql STABLE
  AS $$SELECT current_setting('request.jwt.claim.sub', true)::int$$;
INSERT INTO auth.users VALUES (1, 'ada@example.com');
