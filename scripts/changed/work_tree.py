"""Asks Git for the files of the clone, and for those that have changed."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

BASES = ("@{upstream}", "origin/main", "main")
"""The branches to compare with by default. The first that exists is used."""


class GitError(Exception):
    """Git cannot tell what has changed."""


def merge_base(root: Path, since: str | None) -> tuple[str, str]:
    """Return the branch or commit to compare with, and the last commit that HEAD shares with it. Raises GitError."""
    try:
        branch = _default_base(root) if since is None else since
        return branch, _git(root, "merge-base", "--end-of-options", branch, "HEAD").strip()
    except GitError as error:
        if _git(root, "rev-parse", "--is-shallow-repository").strip() == "true":
            raise GitError(f"{error} (the clone is shallow; git fetch --unshallow gets its history)") from None
        raise


def changed_files(root: Path, commit: str) -> list[str]:
    """Return the paths that differ from a commit, with untracked ones. A renamed file counts under both names."""
    tracked = _paths(root, "diff", "-z", "--name-only", "--no-renames", commit, "--")
    untracked = _paths(root, "ls-files", "-z", "--others", "--exclude-standard")
    return sorted({*tracked, *untracked})


def all_files(root: Path) -> list[str]:
    """Return the paths of the existing files that Git does not ignore."""
    paths = _paths(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    return sorted({path for path in paths if (root / path).is_file()})


def _default_base(root: Path) -> str:
    for branch in BASES:
        try:
            _git(root, "rev-parse", "--verify", branch)
        except GitError:
            continue
        return branch
    raise GitError("this clone has neither an upstream branch nor a branch main")


def _paths(root: Path, *arguments: str) -> list[str]:
    return _git(root, *arguments).split("\0")[:-1]


def _git(root: Path, *arguments: str) -> str:
    try:
        done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=False)
    except OSError as error:
        raise GitError(f"cannot run git: {error}") from None
    if done.returncode:
        raise GitError(done.stderr.decode(errors="replace").strip().partition("\n")[0] or "there is no common commit")
    return os.fsdecode(done.stdout)
