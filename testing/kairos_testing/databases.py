"""Debian's PostgreSQL and MariaDB as the external database of a lab's cluster, and PostgreSQL as an image."""

from __future__ import annotations

from pathlib import Path

from kairos_testing.debian_packages import install_packages
from kairos_testing.kubernetes.images import busybox_files, image_archive, with_libraries
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab import LabError, Machine
from kairos_testing.lab.sshd import add_user

PASSWORD = "Pw7of4theLab"

START_TIMEOUT = 300.0

CRASHES = "/data/crashes"
"""The file in which the image of PostgreSQL adds a line at each start that follows no clean shutdown."""

_UID = 4343
_AS_USER = ("setpriv", f"--reuid={_UID}", f"--regid={_UID}", "--clear-groups", "sh", "-ec")

_POSTGRESQL = f"""
cd "$1"; PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
echo {PASSWORD} > password
initdb --no-sync --username=k3s --pwfile=password --auth=scram-sha-256 data
echo 'host all all all scram-sha-256' >> data/pg_hba.conf
exec postgres -D data -k "$1" -h '*' -c fsync=off -c dynamic_shared_memory_type=mmap
"""

_MARIADB = f"""
cd "$1"
set -- --no-defaults --datadir="$1/data" --tmpdir="$1" --innodb-use-native-aio=0
mariadb-install-db "$@" --skip-test-db --skip-name-resolve
echo "CREATE USER k3s IDENTIFIED BY '{PASSWORD}';" > users.sql
echo "GRANT ALL ON k3s.* TO k3s;" >> users.sql
exec mariadbd "$@" --init-file="$PWD/users.sql" --socket="$PWD/socket" --bind-address=0.0.0.0 --skip-name-resolve
"""

# A pod that is killed during initdb must not leave half a database.
_ENTRY_POINT = f"""
if [ ! -d /data/postgresql ]; then
    rm -rf /data/new
    initdb --no-sync --auth=trust /data/new
    echo 'host all all all trust' >> /data/new/pg_hba.conf
    touch {CRASHES}
    mv /data/new /data/postgresql
fi
if [ -e /data/postgresql/postmaster.pid ]; then date >> {CRASHES}; fi
exec postgres -D /data/postgresql -k '' -h '*'
"""


def postgresql_programs() -> Path:
    """Return the directory with the programs of the host's PostgreSQL. Raises LabError."""
    initdb = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if initdb is None:
        raise LabError("PostgreSQL is not installed. Install the package postgresql")
    return initdb.parent


def postgresql_image(name: str) -> bytes:
    """Return an archive with an image of the host's PostgreSQL. Blocks. Raises LabError.

    It runs as the user 999, keeps its data in /data, and needs no password.
    """
    home = postgresql_programs().parent
    files = busybox_files(fetch_busybox())
    for program in (home / "bin" / each for each in ("initdb", "pg_isready", "postgres", "psql")):
        files |= with_libraries(str(program), program) | {f"/bin/{program.name}": str(program)}
    for library in (home / "lib" / each for each in ("dict_snowball.so", "plpgsql.so")):  # initdb loads them
        files |= with_libraries(str(library), library)
    shared = Path("/usr/share/postgresql", home.name)
    files |= {str(each): each for each in shared.rglob("*") if each.is_file() and "man" not in each.parts}
    files["/usr/share/zoneinfo/UTC"] = Path("/usr/share/zoneinfo/UTC")
    files["/etc/passwd"] = b"postgres:x:999:999::/data:/bin/sh\n"
    return image_archive(files, {name: ("/bin/sh", "-ec", _ENTRY_POINT)})


async def start_postgresql(machine: Machine) -> str:
    """Start an empty server on a machine that stays on, and return its URL for `external_db`. Raises LabError."""
    await _start(machine, _POSTGRESQL, "/usr/lib/postgresql/*/bin/pg_isready --host=127.0.0.1")
    return f"postgres://k3s:{PASSWORD}@{machine.ipv4}:5432/k3s?sslmode=disable"


async def start_mariadb(machine: Machine) -> str:
    """Like `start_postgresql`. The server is unpacked on that machine only."""
    await install_packages(machine, "mariadb", ["mariadb-server"])
    await _start(machine, _MARIADB, f"mariadb --no-defaults --host=127.0.0.1 -uk3s -p{PASSWORD} -e 'SELECT 1'")
    return f"mysql://k3s:{PASSWORD}@tcp({machine.ipv4}:3306)/k3s"


async def _start(machine: Machine, script: str, probe: str) -> None:
    home = await add_user(machine, "database", _UID)
    process = await machine.start(*_AS_USER, script, "-", home, log="database")

    async def answers() -> None:
        if process.is_running:
            await machine.run("sh", "-c", probe)

    await eventually(answers, START_TIMEOUT)
    if not process.is_running:
        raise LabError(f"the database did not start:\n{process.last_lines()}")
