"""Prints the newest conda-forge packages of the archive's runtime, for scripts/renew-constraints.sh."""

from __future__ import annotations

import asyncio

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.runtime import CONTENTS
from kairos_deploy.builder.wheels import GLIBC
from rattler import BuildString, GenericVirtualPackage, PackageName, Version, solve

PLATFORMS = {"amd64": "linux-64", "arm64": "linux-aarch64"}
SPECS = (f"python {PYTHON_VERSION}.*", "libstdcxx")
EXCLUDED = ("icu <0",)  # some builds of SQLite need its 35 MB


async def main() -> None:
    print("# ARCHITECTURE SHA-256 FILE, for each package of the runtime. Written by scripts/renew-constraints.sh.")
    versions = {"__glibc": GLIBC, "__linux": "4.18", "__unix": "0"}
    host = [
        GenericVirtualPackage(PackageName(name), Version(each), BuildString("0")) for name, each in versions.items()
    ]
    for arch, platform in PLATFORMS.items():
        specs = [*SPECS, f"sysroot_{platform} {GLIBC}.*"]
        platforms = [platform, "noarch"]
        records = await solve(["conda-forge"], specs, platforms=platforms, virtual_packages=host, constraints=EXCLUDED)
        for record in sorted(records, key=lambda each: each.file_name):
            if record.name.normalized.partition("_")[0] in CONTENTS:
                print(arch, record.sha256.hex(), f"{record.subdir}/{record.file_name}")


asyncio.run(main())
