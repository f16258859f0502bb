"""Builds the nodes' archive with Python alone, on any system. docs/reference/releases.md describes the result.

The builder runs no program of the target, and unpacks nothing: a tree is a dict from paths to contents.

archive.py   adds Kairos, from this installation, to the runtime
runtime.py   Python, the C library and the Python dependencies: the part that rarely changes
conda.py     downloads and reads the pinned packages of conda-forge
wheels.py    downloads and reads the wheels of the dependencies
bytecode.py  compiles modules
cache.py     the cache
files/       the list of pinned packages, and scripts that are copied into the archive
"""
