"""Builds the release files: `./run dist`. docs/reference/releases.md describes them.

debian.py    downloads Debian's packages with a private apt
runtime.py   Python, the C library and the Python dependencies: the part that rarely changes
archive.py   adds Kairos to the runtime, as the self-contained archive
manual.py    the man page and the shell completions
packages.py  the .deb and the .rpm
images.py    the container image and the Kairos bundle
tarball.py   reproducible tar files
cache.py     the cache, and running build tools
files/       scripts that are copied into the release
"""
