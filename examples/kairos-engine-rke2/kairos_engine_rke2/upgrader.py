"""Upgrades RKE2 by replacing its program."""

from __future__ import annotations

import re
import shutil
from collections.abc import Sequence

from kairos_core import EngineError, ReleaseFile
from kairos_engine_rke2.paths import PROGRAM
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader
from kairos_sdk.service.supervisor import run_program


class Rke2Upgrader(BinaryUpgrader):
    """Names the files of a release. The base class installs them, and can go back."""

    engine = "rke2"
    url = "https://github.com/rancher/rke2/releases/download"
    programs = (PROGRAM,)
    first_build = "rke2r1"

    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        sums = f"{version}/sha256sum-{architecture}.txt"
        return [ReleaseFile(name=PROGRAM, path=f"{version}/rke2.linux-{architecture}", checksums=sums)]

    def find(self, name: str) -> str | None:
        return shutil.which(name)

    async def version_of(self, name: str, path: str) -> str:
        _, output = await run_program(path, "--version")
        version = re.search(r"\bv\d\S*", output)
        if version is None:
            raise EngineError(f"{path} --version prints no version. Install RKE2 again.")
        return version[0]
