"""Images of real servers, shaped like the official ones on Docker Hub and built from the host's Debian packages.

Each function returns an archive in the `docker save` format, for `stackd image push --file`, `stackd image load` or
`docker load`. The images have what the official ones rely on: an entrypoint that prepares directories and drops privileges,
VOLUME, STOPSIGNAL, `*_FILE` variables, and log files that are links to the standard streams. `extra` layers go on top, for
example to make a second release of an image.

Tests that use them need `applications`; `postgres_image` needs `postgres` instead.
"""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePath
from typing import Any

from tests.support.images.archives import Entry, docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive, shared_libraries
from tests.support.needs import POSTGRES, POSTGRES_NEXT

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ENTRYPOINT = "/usr/local/bin/docker-entrypoint.sh"
USERS = {"root": 0, "www-data": 33, "nginx": 101, "rabbitmq": 996, "mysql": 997, "redis": 998, "postgres": 999, "nobody": 65534}

_BUILT_AT = 1_700_000_000
"""Modification time of the generated files. cron ignores a crontab whose time is 0."""

_GOSU = """#!/bin/sh
user=$1; shift
export HOME=/home/$user
exec /usr/bin/setpriv --reuid "$user" --regid "$user" --init-groups "$@"
"""

_POSTGRES_ENTRYPOINT = """#!/bin/bash
set -Eeo pipefail
if [ "$1" = postgres ]; then
  if [ -n "$POSTGRES_PASSWORD_FILE" ]; then
    export POSTGRES_PASSWORD="$(< "$POSTGRES_PASSWORD_FILE")"; unset POSTGRES_PASSWORD_FILE
  fi
  if [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA"; chmod 700 "$PGDATA"
    find "$PGDATA" /var/run/postgresql ! -user postgres -exec chown postgres {} +
    exec gosu postgres "$BASH_SOURCE" "$@"
  fi
  if [ ! -s "$PGDATA/PG_VERSION" ]; then
    [ -n "$POSTGRES_PASSWORD" ] || { echo "Error: Database is uninitialized and no password is specified." >&2; exit 1; }
    user=${POSTGRES_USER:-postgres}; database=${POSTGRES_DB:-$user}
    initdb --no-sync --username="$user" --pwfile=<(printf '%s\\n' "$POSTGRES_PASSWORD")
    echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
    printf "listen_addresses = '*'\\njit = off\\n" >> "$PGDATA/postgresql.conf"
    pg_ctl -o "-c listen_addresses=''" -w start
    [ "$database" = postgres ] || createdb -U "$user" "$database"
    pg_ctl -m fast -w stop
  fi
fi
exec "$@"
"""

_REFUSE_OLD_DATABASE = """#!/bin/sh
mkdir -p "$PGDATA"
if [ -e /var/lib/postgresql/PG_VERSION ] || [ -e /var/lib/postgresql/data/PG_VERSION ]; then
  echo "Error: found the data of an earlier version" >&2; exit 1
fi
exec "$@"
"""

_REDIS_ENTRYPOINT = """#!/bin/sh
set -e
case "$1" in -*) set -- redis-server "$@";; esac
if [ "$1" = redis-server ]; then
  if [ "$(id -u)" = 0 ]; then find . ! -user redis -exec chown redis {} +; exec gosu redis "$0" "$@"; fi
  set -- "$@" --protected-mode no
fi
exec "$@"
"""

_MARIADB_ENTRYPOINT = """#!/bin/sh
set -e
if [ "$1" = mariadbd ]; then
  if [ "$(id -u)" = 0 ]; then find /var/lib/mysql ! -user mysql -exec chown mysql {} +; exec gosu mysql "$0" "$@"; fi
  [ -d /var/lib/mysql/mysql ] || mariadb-install-db --rpm --auth-root-authentication-method=normal --skip-test-db
fi
exec "$@"
"""

_MARIADB_CONF = """[client-server]
socket = /run/mysqld/mysqld.sock
[mariadbd]
datadir = /var/lib/mysql
pid-file = /run/mysqld/mysqld.pid
skip-name-resolve
"""

_RABBITMQ_ENTRYPOINT = """#!/bin/sh
set -e
if [ "$(id -u)" = 0 ]; then
  find /var/lib/rabbitmq ! -user rabbitmq -exec chown rabbitmq {} +
  exec gosu rabbitmq env HOME=/var/lib/rabbitmq "$@"
fi
exec "$@"
"""

_NGINX_CONF = """{user}
worker_processes 1;
pid {run}/nginx.pid;
error_log /var/log/nginx/error.log notice;
events {{}}
http {{
  access_log /var/log/nginx/access.log;
  include /etc/nginx/conf.d/*.conf;
}}
"""

_WSGI_APPLICATION = '''"""Responds with $GREETING. /visits counts requests in the database that libpq's PG* variables name."""
import contextlib
import os

import psycopg2


def application(environ, start_response):
    body = os.environ.get("GREETING", "hello")
    if environ["PATH_INFO"] == "/visits":
        with contextlib.closing(psycopg2.connect("")) as database, database, database.cursor() as cursor:
            cursor.execute("create table if not exists visits (id serial); insert into visits default values returning id")
            body = str(cursor.fetchone()[0])
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [body.encode() + b"\\n"]
'''

_GUNICORN_ENTRYPOINT = """#!/bin/bash
set -e
if [ -n "$PGPASSWORD_FILE" ]; then export PGPASSWORD="$(< "$PGPASSWORD_FILE")"; fi
if [ "$(id -u)" = 0 ]; then exec gosu www-data "$@"; fi
exec "$@"
"""

_GITEA_ENTRYPOINT = """#!/bin/sh
set -e
cat > /data/app.ini <<END
[server]
HTTP_ADDR = ${HTTP_ADDR:-0.0.0.0}
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
SQLITE_TIMEOUT = 30000
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
END
chown www-data /data /data/app.ini
exec gosu www-data "$@"
"""

_RUNIT_INIT = """#!/bin/sh
[ $$ = 1 ] || { echo "init: fatal: can only run as pid 1" >&2; exit 100; }
exec runsvdir -P /etc/service
"""

_UNUSED_PYTHON = {"test", "tests", "idlelib", "tkinter", "ensurepip", "lib2to3", "pydoc_data", "unittest", "distutils"}


def postgres_image(name: str = "postgres:15", *extra: bytes) -> bytes:
    """Return PostgreSQL on port 5432. It reads POSTGRES_PASSWORD or POSTGRES_PASSWORD_FILE, POSTGRES_USER and POSTGRES_DB."""
    return _postgres_image(name, POSTGRES, (_postgres_layer(), *extra))


def postgres_next_image(name: str = "postgres:18", *extra: bytes) -> bytes:
    """Return PostgreSQL 18, with the variables and the data directory of `postgres_image`. It needs `postgres-next`."""
    return _postgres_image(name, POSTGRES_NEXT / "bin", (_postgres_next_layer(), *extra))


def postgres_next_official_image(name: str = "postgres:18") -> bytes:
    """Return PostgreSQL 18 with the official image's paths, which have changed in that version. It needs `postgres-next`."""
    check = "/usr/local/bin/refuse-old-database"
    return _image(
        name,
        (_postgres_next_layer(), _layer((), {check: _REFUSE_OLD_DATABASE})),
        Env=[f"PATH={PATH}:{POSTGRES_NEXT}/bin", "PGDATA=/var/lib/postgresql/18/docker"],
        Entrypoint=[check, ENTRYPOINT],
        Cmd=["postgres"],
        Volumes={"/var/lib/postgresql": {}},
        StopSignal="SIGINT",
        ExposedPorts={"5432/tcp": {}},
    )


def _postgres_image(name: str, programs: Path | None, layers: Iterable[bytes]) -> bytes:
    data = "/var/lib/postgresql/data"
    return _image(
        name,
        layers,
        Env=[f"PATH={PATH}:{programs}", f"PGDATA={data}"],
        Entrypoint=[ENTRYPOINT],
        Cmd=["postgres"],
        Volumes={data: {}},
        StopSignal="SIGINT",
        ExposedPorts={"5432/tcp": {}},
    )


def patroni_image(name: str = "patroni:1") -> bytes:
    """Return etcd, Patroni and PostgreSQL, as examples/stacks/patroni builds them. It needs `patroni` and `postgres`."""
    modules = "cdiff.py click dateutil dns etcd patroni* prettytable* psutil six.py urllib3 wcwidth yaml"
    trees = [tree for pattern in modules.split() for tree in Path("/usr/lib/python3/dist-packages").glob(pattern)]
    files = {*trees, *(file for tree in trees for file in tree.rglob("*")), *Path("/usr/bin").glob("patroni*")}
    files |= _programs("/usr/bin/etcd", "/usr/bin/etcdctl", *(file for file in files if file.suffix == ".so"))
    own = _layer(files, {}, {"/var/lib/postgresql": "postgres"})
    return _image(name, (_postgres_layer(), _gunicorn_layer(), own), Env=[f"PATH={PATH}:{POSTGRES}"])


def redis_image(name: str = "redis:7", *extra: bytes, has_volume: bool = True) -> bytes:
    """Return Redis on port 6379, with `redis-cli`. The official image has had no volume at /data since 8.6."""
    files = _layer(
        _programs("/usr/bin/redis-server", "/usr/bin/redis-cli"), {ENTRYPOINT: _REDIS_ENTRYPOINT}, {"/data": "redis"}
    )
    return _image(
        name,
        (files, *extra),
        Entrypoint=[ENTRYPOINT],
        Cmd=["redis-server"],
        WorkingDir="/data",
        Volumes={"/data": {}} if has_volume else {},
        ExposedPorts={"6379/tcp": {}},
    )


def mariadb_image(name: str = "mariadb:10.11") -> bytes:
    """Return MariaDB on port 3306, with its client and no password for root. It needs `stores`."""
    tools = ("mariadb", "my_print_defaults", "resolveip")
    files = _programs("/usr/sbin/mariadbd", *(f"/usr/bin/{tool}" for tool in tools))
    files |= {Path("/usr/bin/mariadb-install-db"), *Path("/usr/share/mysql").rglob("*")}
    texts = {ENTRYPOINT: _MARIADB_ENTRYPOINT, "/etc/mysql/my.cnf": _MARIADB_CONF}
    return _image(
        name,
        (_layer(files, texts, {"/var/lib/mysql": "mysql", "/run/mysqld": "mysql"}),),
        Entrypoint=[ENTRYPOINT],
        Cmd=["mariadbd"],
        Volumes={"/var/lib/mysql": {}},
        ExposedPorts={"3306/tcp": {}},
    )


def rabbitmq_image(name: str = "rabbitmq:3") -> bytes:
    """Return RabbitMQ on port 5672, with its HTTP API on 15672. It needs `stores`.

    It keeps its queues in a folder that is named after the host.
    """
    (release,) = Path("/usr/lib/rabbitmq/lib").iterdir()
    files = {file for tree in (Path("/usr/lib/erlang"), release) for file in tree.rglob("*")}
    files |= _programs(*(file for file in files if file.is_file() and file.read_bytes().startswith(b"\x7fELF")))
    texts = {
        ENTRYPOINT: _RABBITMQ_ENTRYPOINT,
        "/etc/rabbitmq/enabled_plugins": "[rabbitmq_management].\n",
        "/etc/rabbitmq/rabbitmq.conf": "loopback_users.guest = false\nlog.console = true\n",
    }
    return _image(
        name,
        (_layer(files, texts, {"/var/lib/rabbitmq": "rabbitmq", "/var/log/rabbitmq": "rabbitmq"}),),
        Env=[f"PATH={release}/sbin:/usr/lib/erlang/bin:{PATH}", "HOME=/var/lib/rabbitmq", "LANG=C.UTF-8"],
        Entrypoint=[ENTRYPOINT],
        Cmd=["rabbitmq-server"],
        Volumes={"/var/lib/rabbitmq": {}},
        ExposedPorts={"5672/tcp": {}, "15672/tcp": {}},
    )


def sqlite_image(name: str = "sqlite:3", *extra: bytes) -> bytes:
    """Return the `sqlite3` shell, an empty /app/data, and a web server on port 8000. It needs `sqlite3`."""
    files = _layer(_programs("/usr/bin/sqlite3"), {"/app/main.py": "pass"}, {"/app/data": "root"})
    return _image(name, (files, *extra), Cmd=["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 8000 -h /app & wait"])


def nginx_image(name: str = "nginx:1", *extra: bytes, unprivileged: bool = False) -> bytes:
    """Return nginx, which serves /usr/share/nginx/html on port 80, or as user 101 on port 8080 if `unprivileged`."""
    port, owner = (8080, "nginx") if unprivileged else (80, "root")
    texts = {
        ENTRYPOINT: '#!/bin/sh\necho "$0: Configuration complete; ready for start up"\nexec "$@"\n',
        "/etc/nginx/nginx.conf": _NGINX_CONF.format(
            user="" if unprivileged else "user nginx;", run="/tmp" if unprivileged else "/var/run"
        ),
        "/etc/nginx/conf.d/default.conf": f"server {{ listen {port}; root /usr/share/nginx/html; }}\n",
        "/usr/share/nginx/html/index.html": "Welcome to nginx!\n",
    }
    links = {"/var/log/nginx/access.log": "/dev/stdout", "/var/log/nginx/error.log": "/dev/stderr"}
    return _image(
        name,
        (_layer(_programs("/usr/sbin/nginx"), texts, {"/var/lib/nginx": owner}, links), *extra),
        Entrypoint=[ENTRYPOINT],
        Cmd=["nginx", "-g", "daemon off;"],
        User="101" if unprivileged else "",
        StopSignal="SIGQUIT",
        ExposedPorts={f"{port}/tcp": {}},
    )


def gunicorn_image(name: str = "app:1", *extra: bytes) -> bytes:
    """Return gunicorn on port 8000, with `python3`, psycopg2 and the application /app/app.py. It reads PGPASSWORD_FILE."""
    return _image(
        name,
        (_gunicorn_layer(), *extra),
        Entrypoint=[ENTRYPOINT],
        Cmd=["gunicorn", "--bind", "0.0.0.0:8000", "--access-logfile", "-", "app"],
        WorkingDir="/app",
        ExposedPorts={"8000/tcp": {}},
    )


def documents_image(example: Path, name: str = "documents:1", *extra: bytes) -> bytes:
    """Return the application of examples/stacks/documents, with its requirements from PyPI."""
    return gunicorn_image(name, *_documents_layers(example), *extra)


def documents_base_image(example: Path) -> bytes:
    """Return the base of that application's Dockerfile. It has the requirements already, so its `pip` does nothing."""
    programs = _layer(_programs("/usr/bin/install"), {"/usr/local/bin/pip": "#!/bin/sh\n"})
    return _image("python:3.11-slim", (_gunicorn_layer(), *_documents_layers(example, with_code=False), programs))


@functools.cache
def _documents_layers(example: Path, *, with_code: bool = True) -> tuple[bytes, bytes]:
    with tempfile.TemporaryDirectory() as folder:
        packages = Path(folder, "usr/local/lib", Path("/usr/bin/python3").resolve().name, "dist-packages")
        pip = [sys.executable, "-m", "pip", "--python", "/usr/bin/python3", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", "--target", packages, "-r", example / "requirements.txt"], check=True)
        if with_code:
            shutil.copytree(example / "documents", Path(folder, "app/documents"))
        files = [file for file in sorted(Path(folder).rglob("*")) if file.is_file() and file.suffix != ".po"]
        code = layer(
            *(
                entry(str(file.relative_to(folder)), file.read_bytes(), mode=0o644, mtime=int(file.stat().st_mtime))
                for file in files
            )
        )
    libraries = [file for stem in ("pthread", "dl", "resolv") for file in Path("/lib").glob(f"*/lib{stem}.so.*")]  # for wheels
    return code, _layer([*libraries, Path("/usr/share/zoneinfo/UTC")], {}, {"/app/media": "www-data"})


def gitea_image(name: str = "gitea:1", *extra: bytes) -> bytes:
    """Return Gitea on port 3000 of HTTP_ADDR, with its SQLite database in /data. It needs `gitea` and `git`."""
    program = Path(shutil.which("gitea") or "gitea")
    files = _layer(
        {*_programs("/usr/bin/git"), *shared_libraries([program])}, {ENTRYPOINT: _GITEA_ENTRYPOINT}, {"/data": "root"}
    )
    return _image(
        name,
        (files, layer(entry("usr/local/bin/gitea", program.read_bytes(), mode=0o755)), *extra),
        Env=[f"PATH={PATH}", "USER=www-data", "GITEA_WORK_DIR=/data"],
        Entrypoint=[ENTRYPOINT],
        Cmd=["gitea", "--config", "/data/app.ini", "web"],
        ExposedPorts={"3000/tcp": {}},
    )


def cron_image(name: str = "cron:3", *extra: bytes) -> bytes:
    """Return cron with one job, which runs when cron starts and writes `job ran` to the output of process 1."""
    texts = {
        "/etc/crontab": "@reboot root echo job ran > /proc/1/fd/1 2> /proc/1/fd/2\n",
        "/etc/pam.d/cron": "".join(f"{kind} required pam_permit.so\n" for kind in ("auth", "account", "session")),
    }
    files = _programs("/usr/sbin/cron", *Path("/lib").glob("*/security/pam_permit.so"))
    directories = {"/etc/cron.d": "root", "/var/spool/cron/crontabs": "root"}
    return _image(name, (_layer(files, texts, directories), *extra), Cmd=["cron", "-f"])


def runit_image(name: str = "runit:2", *extra: bytes) -> bytes:
    """Return runit, which supervises the service `web` on port 8000. Like s6-overlay, its init runs only as process 1."""
    texts = {
        "/init": _RUNIT_INIT,
        "/etc/service/web/run": "#!/bin/sh\necho web started\nexec chpst -u www-data httpd -f -p 8000 -h /srv\n",
        "/srv/index.html": "supervised\n",
    }
    files = _programs(*(f"/usr/bin/{program}" for program in ("runsvdir", "runsv", "sv", "chpst")))
    return _image(name, (_layer(files, texts), *extra), Entrypoint=["/init"], StopSignal="SIGHUP")


def _image(name: str, layers: Iterable[bytes], **settings: Any) -> bytes:
    return docker_archive(busybox_archive(), _base_layer(), *layers, name=name, **{"Env": [f"PATH={PATH}"], **settings})


@functools.cache
def _base_layer() -> bytes:
    """Return what all images share on top of busybox: Debian's shells, `gosu`, the users and the usual directories."""
    homes = {user: "/root" if user == "root" else f"/home/{user}" for user in USERS}
    texts = {
        "/etc/passwd": "".join(f"{user}:x:{uid}:{uid}::{homes[user]}:/bin/sh\n" for user, uid in USERS.items()),
        "/etc/group": "".join(f"{user}:x:{uid}:\n" for user, uid in USERS.items()),
        "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
        "/usr/local/bin/gosu": _GOSU,
    }
    files = _programs("/bin/bash", "/bin/dash", "/usr/bin/setpriv")
    return _layer(files, texts, {home: user for user, home in homes.items()}, {"/bin/sh": "dash", "/var/run": "/run"})


@functools.cache
def _postgres_layer() -> bytes:
    assert POSTGRES is not None
    release = POSTGRES.parent
    modules = [file for file in (release / "lib").glob("*.so") if "llvm" not in file.name]
    shared = [file for file in Path("/usr/share/postgresql", release.name).rglob("*") if "man" not in file.parts]
    files = {*_programs(*POSTGRES.iterdir()), *modules, *shared, Path("/usr/share/zoneinfo/UTC")}
    return _postgres_server_layer(files)


@functools.cache
def _postgres_next_layer() -> bytes:
    """Return conda-forge's build at its path on the host, which is compiled into it."""

    def find(*patterns: str) -> list[Path]:
        return [file for pattern in patterns for file in POSTGRES_NEXT.glob(pattern)]

    programs = find("bin/postgres", "bin/psql", "bin/pg_*", "bin/*db", "lib/plpgsql.so", "lib/dict_snowball.so")
    shared = find("share/*.*", "share/extension/plpgsql*", "share/timezonesets/*", "share/tsearch_data/*", "share/zoneinfo/UTC")
    return _postgres_server_layer({Path(os.path.normpath(file)) for file in (*_programs(*programs), *shared)})


def _postgres_server_layer(files: Iterable[Path]) -> bytes:
    directories = {"/var/lib/postgresql/data": "postgres", "/run/postgresql": "postgres"}
    return _layer(files, {ENTRYPOINT: _POSTGRES_ENTRYPOINT}, directories)


@functools.cache
def _gunicorn_layer() -> bytes:
    interpreter, packages = Path("/usr/bin/python3").resolve(), Path("/usr/lib/python3/dist-packages")
    trees = [Path("/usr/lib", interpreter.name), *(packages / name for name in ("gunicorn", "psycopg2", "pkg_resources"))]
    files = [file for tree in trees for file in tree.rglob("*") if not _UNUSED_PYTHON & {*file.parts} and file.suffix != ".a"]
    texts = {
        ENTRYPOINT: _GUNICORN_ENTRYPOINT,
        "/app/app.py": _WSGI_APPLICATION,
        "/usr/local/bin/gunicorn": "#!/usr/bin/python3\nfrom gunicorn.app.wsgiapp import run\nrun()\n",
    }
    binaries = _programs(interpreter, *(file for file in files if file.suffix == ".so" and file.is_file()))
    return _layer({*files, *binaries}, texts, links={"/usr/bin/python3": interpreter.name})


def _programs(*paths: str | Path) -> set[Path]:
    """Return the given programs of the host together with the shared libraries that they load."""
    programs = [Path(path) for path in paths]
    return {*programs, *shared_libraries(programs)}


def _layer(
    host_files: Iterable[Path],
    texts: Mapping[str, str],
    directories: Mapping[str, str] | None = None,
    links: Mapping[str, str] | None = None,
) -> bytes:
    """Return a layer with copies of host files, new files (executable if they start with `#!`), directories by owner, and
    symbolic links.
    """
    entries: dict[str, Entry] = {}
    for file in filter(Path.is_file, host_files):
        status = file.stat()  # Python compares the modification time of a module with that of its cached bytecode
        entries[str(file)] = entry(str(file)[1:], file.read_bytes(), mode=status.st_mode & 0o755, mtime=int(status.st_mtime))
    for path, text in texts.items():
        entries[path] = entry(path[1:], text.encode(), mode=0o755 if text.startswith("#!") else 0o644, mtime=_BUILT_AT)
    for path, owner in (directories or {}).items():
        entries[path] = entry(path[1:], kind=tarfile.DIRTYPE, uid=USERS[owner], gid=USERS[owner])
    for path, target in (links or {}).items():
        entries[path] = entry(path[1:], kind=tarfile.SYMTYPE, link=target)
    for parent in {str(parent) for path in entries for parent in PurePath(path).parents} - {"/", *entries}:
        mode = 0o1777 if parent == "/tmp" else 0o755  # the checkout may be there, and PostgreSQL 18 is copied from it
        entries[parent] = entry(parent[1:], kind=tarfile.DIRTYPE, mode=mode)
    return layer(*(entries[path] for path in sorted(entries)))
