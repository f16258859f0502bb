"""Debian's PostgreSQL and MariaDB as the external database of a cluster, each on a machine of a real lab."""

from __future__ import annotations

from kairos_testing.debian_packages import install_packages
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError, Machine
from kairos_testing.lab.sshd import add_user

PASSWORD = "Pw7of4theLab"

START_TIMEOUT = 300.0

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
