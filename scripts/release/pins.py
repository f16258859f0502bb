"""Prints the newest conda-forge packages of the archive's runtime, for scripts/renew-constraints.sh."""

from __future__ import annotations

import asyncio
from functools import partial

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.runtime import CONTENTS
from kairos_deploy.builder.wheels import GLIBC
from rattler import BuildString, GenericVirtualPackage, PackageName, Version, solve

PLATFORMS = {"amd64": "linux-64", "arm64": "linux-aarch64"}
SPECS = (f"python {PYTHON_VERSION}.*", "libstdcxx")

WITHOUT_ICU = ("icu <0",)
"""Some builds of SQLite need its 35 MB. The newest without it may be older than Python asks for, but has its ABI."""


async def main() -> None:
    print("# ARCHITECTURE SHA-256 FILE, for each package of the runtime. Written by scripts/renew-constraints.sh.")
    versions = {"__glibc": GLIBC, "__linux": "4.18", "__unix": "0"}
    host = [
        GenericVirtualPackage(PackageName(name), Version(each), BuildString("0")) for name, each in versions.items()
    ]
    for arch, platform in PLATFORMS.items():
        specs = [*SPECS, f"sysroot_{platform} {GLIBC}.*"]
        find = partial(solve, ["conda-forge"], platforms=[platform, "noarch"], virtual_packages=host)
        records = {each.name.normalized: each for each in await find(specs)}
        for each in await find(["libsqlite"], constraints=WITHOUT_ICU):
            if each.name.normalized == "libsqlite":
                records["libsqlite"] = each
        for record in sorted(records.values(), key=lambda each: each.file_name):
            if record.name.normalized.removesuffix(f"_{platform}") in CONTENTS:
                print(arch, record.sha256.hex(), f"{record.subdir}/{record.file_name}")


asyncio.run(main())
