# shellcheck shell=bash
# Sourced by scripts/test. Installs the servers and tools that are missing, as far as the user's
# privileges allow, and exports the variables by which the tests find or skip them.

say() { echo "scripts/test: $*" >&2; }

# Only root has the servers' directories in its path.
export PATH="$PATH:/usr/sbin:/usr/local/sbin"

have_mariadb() {
  { command -v mariadbd || command -v mysqld; } >/dev/null &&
    { command -v mariadb-install-db || command -v mysql_install_db; } >/dev/null &&
    command -v mariadb >/dev/null
}

have_postgres() {
  local bin
  for bin in /usr/lib/postgresql/*/bin ${PATH//:/ }; do
    [ -x "$bin/initdb" ] && [ -x "$bin/pg_dump" ] && [ -x "$bin/psql" ] && return
  done
  return 1
}

# Installs packages as root, without starting a server or creating a default cluster.
install_packages() {
  local as_root=() created_policy=
  if [ "$(id -u)" != 0 ]; then
    command -v sudo >/dev/null && sudo -n true 2>/dev/null && as_root=(sudo -n)
    [ ${#as_root[@]} -gt 0 ] || return 1
  fi
  command -v apt-get >/dev/null || return 1
  if [ ! -e /usr/sbin/policy-rc.d ]; then
    created_policy=yes
    printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee /usr/sbin/policy-rc.d >/dev/null
    "${as_root[@]}" chmod +x /usr/sbin/policy-rc.d
  fi
  if [ ! -e /etc/postgresql-common/createcluster.conf ]; then
    "${as_root[@]}" mkdir -p /etc/postgresql-common
    echo 'create_main_cluster = false' |
      "${as_root[@]}" tee /etc/postgresql-common/createcluster.conf >/dev/null
  fi
  local failed=
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get update -q &&
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
      apt-get install -y -q --no-install-recommends \
      -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@" || failed=yes
  [ -z "$created_policy" ] || "${as_root[@]}" rm -f /usr/sbin/policy-rc.d
  [ -z "$failed" ]
}

have_proxies() {
  command -v pgbouncer >/dev/null && command -v haproxy >/dev/null && command -v socat >/dev/null
}

have_galera() {
  ls /usr/lib*/galera*/libgalera_smm.so >/dev/null 2>&1
}

missing=()
have_mariadb || missing+=(mariadb-server mariadb-client)
have_postgres || missing+=(postgresql postgresql-client)
[ "${STERNA_TEST_MYSQL9:-}" = off ] || [ "$(id -u)" != 0 ] ||
  command -v debootstrap >/dev/null || missing+=(debootstrap)
have_proxies || missing+=(pgbouncer haproxy socat)
have_galera || missing+=(galera-4)
for program in sqlite3 curl openssl zstd chromium prometheus npm; do
  command -v "$program" >/dev/null || missing+=("$program")
done
command -v ss >/dev/null || missing+=(iproute2)
command -v dpkg-shlibdeps >/dev/null || missing+=(dpkg-dev)
compgen -G '/usr/lib*/*/libpam_wrapper.so' >/dev/null || missing+=(libpam-wrapper)
if [ ${#missing[@]} -gt 0 ]; then
  say "installing ${missing[*]}"
  install_packages "${missing[@]}" || true
fi
have_mariadb || {
  say "install MariaDB 10.6 or newer (Debian, Ubuntu: apt-get install mariadb-server;"
  say "  Fedora: dnf install mariadb-server; macOS: brew install mariadb) and run this again"
  exit 1
}
have_postgres || {
  say "install PostgreSQL 14 or newer (Debian, Ubuntu: apt-get install postgresql;"
  say "  Fedora: dnf install postgresql-server; macOS: brew install postgresql) and run this again"
  exit 1
}

# The tests use the newest of the distribution's PostgreSQL versions.
postgres_major=$(find /usr/lib/postgresql -name initdb 2>/dev/null | cut -d/ -f5 | sort -V | tail -n 1) || true
if [ -n "$postgres_major" ] && [ ! -e "/usr/share/postgresql/$postgres_major/extension/postgis.control" ]; then
  install_packages "postgresql-$postgres_major-postgis-3"{,-scripts} || say "PostGIS is NOT tested"
fi

# Debian stable has no MySQL package, so MySQL is installed in a chroot, which needs root.
without_mysql9() {
  say "MySQL 9 is NOT tested: $1"
  export STERNA_TEST_MYSQL9=off
}
if [ "${STERNA_TEST_MYSQL9:-}" = off ]; then
  without_mysql9 "STERNA_TEST_MYSQL9=off"
elif [ "$(id -u)" != 0 ]; then
  without_mysql9 "installing it with tests/servers/mysql needs root"
elif ! command -v debootstrap >/dev/null; then
  without_mysql9 "installing it needs debootstrap (Debian, Ubuntu): install it and run this again"
elif ! timeout 1200 bash tests/servers/mysql install; then
  without_mysql9 "'tests/servers/mysql install' failed, see above"
  [ -z "${STERNA_TEST_UPGRADE:-}" ] || exit 1
fi

if [ "${STERNA_TEST_MYSQL9:-}" = off ] || ! timeout 1200 bash tests/servers/extensions; then
  say "pg_cron, pg_partman, pgvector and TimescaleDB are NOT tested: they need the MySQL chroot"
fi

if [ "${STERNA_TEST_S3:-}" != off ] && ! timeout 1200 bash tests/servers/s3 install; then
  say "S3 is NOT tested: 'tests/servers/s3 install' failed, see above"
  export STERNA_TEST_S3=off
fi

timeout 600 bash tests/servers/kubernetes install || say "the Helm chart is NOT tested"

# The upgrade test needs a second PostgreSQL version, and is reported as skipped without it.
if [ -z "${STERNA_TEST_POSTGRES_18:-}" ] && command -v micromamba >/dev/null; then
  newer=${XDG_CACHE_HOME:-$HOME/.cache}/sterna/postgres-18
  # Under root the servers run as another user, who cannot read root's home directory.
  [ "$(id -u)" != 0 ] || newer=/opt/sterna-postgres-18
  if [ -x "$newer/bin/postgres" ] || timeout 300 micromamba create -qy -p "$newer" -c conda-forge postgresql=18; then
    export STERNA_TEST_POSTGRES_18=$newer/bin
  fi
fi

# Minor releases change catalogs and settings, and a machine's preinstalled servers would hide that.
upgrade_servers() {
  install_packages --only-upgrade mariadb-{server,client}{,-core} \
    ${postgres_major:+"postgresql-$postgres_major" "postgresql-client-$postgres_major"} ||
    { say "the servers could not be upgraded"; exit 1; }
  [ "${STERNA_TEST_MYSQL9:-}" = off ] || bash tests/servers/mysql upgrade
  # This also fails if the installation has failed, so that CI does not just skip the version.
  if [ -n "${newer:-}" ]; then
    timeout 300 micromamba update -qy -p "$newer" -c conda-forge postgresql=18
  fi
}

print_server_versions() {
  local bin=${STERNA_TEST_POSTGRES_BIN:-/usr/lib/postgresql/$postgres_major/bin}
  say "server: $(PATH=$bin:$PATH postgres --version)"
  [ -z "${STERNA_TEST_POSTGRES_18:-}" ] || say "server: $("$STERNA_TEST_POSTGRES_18/postgres" --version)"
  say "server: $("$(command -v mariadbd || command -v mysqld)" --version)"
  [ "${STERNA_TEST_MYSQL9:-}" = off ] || say "server: $(bash tests/servers/mysql version)"
}

install_old_servers() {
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/sterna
  [ "$(id -u)" != 0 ] || dir=/opt
  dir=${STERNA_TEST_OLD_SERVERS:-$dir}
  timeout 1800 bash tests/servers/old install "$dir" || say "some old server versions are NOT tested"
  export STERNA_TEST_OLD_SERVERS=$dir
}

install_applications() {
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/sterna/applications
  [ "$(id -u)" != 0 ] || dir=/opt/sterna-applications
  export STERNA_TEST_APPLICATIONS=${STERNA_TEST_APPLICATIONS:-$dir}
  # Without an instance, Redmine's package creates no database.
  if [ ! -d /usr/share/redmine ] &&
    debconf-set-selections <<<'redmine redmine/current-instances string '; then
    install_packages --no-remove redmine{,-mysql,-pgsql} dbconfig-no-thanks || true
  fi
  timeout 1800 bash tests/servers/applications "$STERNA_TEST_APPLICATIONS" ||
    say "real applications are NOT tested"
}
