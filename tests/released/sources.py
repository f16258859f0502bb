"""Unpacks a release from this repository's history."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMITS = {
    "first": "abccd5d",
    "0.1.0": "a69363a0",
    "0.2.0": "d64500a3",
    "0.3.0": "672f4b32",
    "0.4.0": "52c48c7f",
    "0.5.0": "ec144f2b",
    "0.6.0": "747f0d93",
    "0.7.0": "0fc96afe",
    "0.8.0": "ed89893c",
    "0.9.0": "7e9b58bb",
}

LAST_RELEASE = "0.9.0"
"""The release that runs beside today's code. The earlier ones only write data, which today's code must open."""


def read_file(version, path):
    return subprocess.check_output(["git", "show", f"{COMMITS[version]}:{path}"], cwd=ROOT, text=True)


def unpack(version, directory):
    archive = subprocess.check_output(["git", "archive", COMMITS[version]], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory
