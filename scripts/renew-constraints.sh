#!/usr/bin/env bash
# Writes the newest versions that the ranges in all pyproject.toml allow into constraints.txt, for every Python from 3.15 on,
# and the newest packages of the archive's runtime into conda-packages.txt.
#
# Run the tests afterwards: the file lists the versions that they pass with.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
# uv resolves for all Python versions together, and adds markers where they need different ones.
python3 -m venv "$scratch"
"$scratch/bin/pip" install --quiet --disable-pip-version-check uv

{
    echo "# The versions that Kairos is tested with. Written by scripts/renew-constraints.sh."
    env -u UV_CONSTRAINT -u UV_OVERRIDE -u UV_EXCLUDE_NEWER -u UV_RESOLUTION \
        "$scratch/bin/uv" pip compile --quiet --universal --python-version 3.15 --no-header --no-annotate \
        --extra default --extra kubernetes --group dev --group browser --group docs pyproject.toml testing/pyproject.toml plugins/*/pyproject.toml | grep '=='
} >"$scratch/constraints.txt"
cp "$scratch/constraints.txt" constraints.txt
pins=plugins/deploy/kairos_deploy/builder/files/conda-packages.txt
./run python scripts/release/pins.py >"$scratch/pins"
cp "$scratch/pins" $pins
git --no-pager diff --unified=0 -- constraints.txt $pins
