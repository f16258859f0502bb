"""A fake restic, for the commands that Kairos runs. It knows only regular files and directories."""

from __future__ import annotations

import http.client
import json
import os
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from kairos_testing.virtual.restic_format import Repository, WrongPassword, create

_WRONG_PASSWORD = 12  # restic's exit code
_DIRECTORY_MODE = 1 << 31 | 0o755  # as Go writes it


class _RestServer:
    """The repository that an agent serves on a Unix socket."""

    def __init__(self, path: str) -> None:
        self._connection = http.client.HTTPConnection("restic")
        self._connection.sock = socket.socket(socket.AF_UNIX)
        self._connection.sock.connect(path)

    def list(self, directory: str) -> list[str]:
        return [f"{directory}/{each['name']}" for each in json.loads(self.read(f"{directory}/"))]

    def read(self, path: str) -> bytes:
        return self._ask("GET", path)

    def write(self, path: str, content: bytes) -> None:
        self._ask("POST", path, content)

    def delete(self, path: str) -> None:
        self._ask("DELETE", path)

    def _ask(self, method: str, path: str, body: bytes | None = None) -> bytes:
        self._connection.request(method, f"/{path}", body)
        return self._connection.getresponse().read()


class Directory:
    """A repository in a directory."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def list(self, directory: str) -> list[str]:
        return [f"{directory}/{each.name}" for each in sorted((self._root / directory).glob("*"))]

    def read(self, path: str) -> bytes:
        return self._file(path).read_bytes()

    def write(self, path: str, content: bytes) -> None:
        self._file(path).parent.mkdir(parents=True, exist_ok=True)
        self._file(path).write_bytes(content)

    def delete(self, path: str) -> None:
        self._file(path).unlink()

    def _file(self, path: str) -> Path:
        directory, _, name = path.partition("/")
        return self._root / (f"data/{name[:2]}/{name}" if directory == "data" else path)


def in_sandbox() -> int:
    """Replace `python -I -S sandbox.py PROGRAM WORK VOLUME COMMAND ARGUMENT...` of the plugin `volumes`."""
    work, volume, command, *arguments = sys.argv[5:]
    server = _RestServer(f"{work}/socket")
    if command == "init":
        create(server, os.environ["RESTIC_PASSWORD"])
        return 0
    try:
        repository = Repository(server, os.environ["RESTIC_PASSWORD"])
    except WrongPassword:
        print("Fatal: wrong password or no key found")
        return _WRONG_PASSWORD
    summary: dict[str, int] = {}
    if command == "backup":
        excluded = [each.removeprefix("--exclude=/data/") for each in arguments if each.startswith("--exclude=")]
        times = [each.removeprefix("--time=") for each in arguments if each.startswith("--time=")]
        time = datetime.fromisoformat(f"{times[0]}Z") if times else None
        summary = back_up(repository, Path(volume), excluded, may_skip="--skip-if-unchanged" in arguments, time=time)
    elif command == "repair":
        repository.repair_index()
    elif command == "prune":
        repository.prune({chunk for _, node in _walk(repository, _top(repository)) for chunk in _chunks(node)})
    elif "--dry-run" in arguments:
        _compare(repository, Path(volume))
    else:
        _restore(repository, Path(volume, "data"))
    print(json.dumps({"message_type": "summary", **summary}))
    return 0


def on_export() -> None:
    """Replace `restic -r DIRECTORY --password-command=COMMAND restore latest:/data --target=DIRECTORY`."""
    options = dict(each.split("=", 1) for each in sys.argv if "=" in each)
    password = subprocess.run(shlex.split(options["--password-command"]), capture_output=True, text=True, check=True)
    backend = Directory(Path(sys.argv[sys.argv.index("-r") + 1]))
    _restore(Repository(backend, password.stdout.strip()), Path(options["--target"]))


def back_up(
    repository: Repository,
    volume: Path,
    excluded: Sequence[str] = (),
    *,
    may_skip: bool = False,
    time: datetime | None = None,
) -> dict[str, int]:
    """Take a snapshot in which the volume is /data, and return restic's summary. It `may_skip` an identical one."""
    before = _files(repository)
    paths = [each for each in sorted(volume.iterdir()) if not any(map(each.match, excluded))]
    root = _save_tree(repository, [_node(volume, "data", subtree=_save_directory(repository, paths))])
    taken = time or datetime.now(UTC)
    snapshot = {"time": taken.isoformat(), "tree": root, "paths": ["/data"], "hostname": "kairos"}
    if not (may_skip and repository.latest and repository.latest["tree"] == root):
        repository.add_snapshot(snapshot)
        repository.latest = snapshot
    after = _files(repository)
    changed = sum(before.get(name) != node for name, node in after.items())
    return {"files_changed": changed, "total_bytes_processed": sum(node["size"] for node in after.values())}


def _save_directory(repository: Repository, paths: Sequence[Path]) -> str:
    nodes = []
    for path in paths:
        if path.is_dir():
            nodes.append(_node(path, path.name, subtree=_save_directory(repository, sorted(path.iterdir()))))
        else:
            content = path.read_bytes()
            nodes.append(_node(path, path.name, size=len(content), content=[repository.add_chunk("data", content)]))
    return _save_tree(repository, nodes)


def _save_tree(repository: Repository, nodes: Sequence[dict[str, Any]]) -> str:
    return repository.add_chunk("tree", json.dumps({"nodes": nodes}).encode() + b"\n")


def _node(path: Path, name: str, **fields: Any) -> dict[str, Any]:
    kind, mode = ("dir", _DIRECTORY_MODE) if "subtree" in fields else ("file", 0o644)
    changed = datetime.fromtimestamp(path.stat().st_mtime, UTC).isoformat()
    return {"name": name, "type": kind, "mode": mode, "mtime": changed, **fields}


def _top(repository: Repository) -> dict[str, Any]:
    return {"subtree": repository.latest["tree"]} if repository.latest else {}


def _chunks(node: dict[str, Any]) -> list[str]:
    return [node["subtree"]] if "subtree" in node else node.get("content", [])


def _walk(repository: Repository, node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    yield path, node
    for child in json.loads(repository.read_chunk(node["subtree"]))["nodes"] if "subtree" in node else ():
        yield from _walk(repository, child, f"{path}/{child['name']}")


def _files(repository: Repository) -> dict[str, dict[str, Any]]:
    """Return the files of the latest snapshot, by their paths in the volume."""
    found = _walk(repository, _top(repository))
    return {path.removeprefix("/data/"): node for path, node in found if "content" in node}


def _content(repository: Repository, node: dict[str, Any]) -> bytes:
    return b"".join(map(repository.read_chunk, node["content"]))


def _restore(repository: Repository, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for name, node in _files(repository).items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (target / name).write_bytes(_content(repository, node))
        os.utime(target / name, (0, datetime.fromisoformat(node["mtime"]).timestamp()))


def _compare(repository: Repository, volume: Path) -> None:
    """Print what a restore would do to the files that the volume has."""
    saved = _files(repository)
    for path in filter(Path.is_file, volume.rglob("*")):
        name = str(path.relative_to(volume))
        if name not in saved:
            print(json.dumps({"message_type": "verbose_status", "action": "deleted", "item": f"/data/{name}"}))
        elif path.read_bytes() != _content(repository, saved[name]):
            print(json.dumps({"message_type": "verbose_status", "action": "updated", "item": f"/{name}"}))
