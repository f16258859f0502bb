"""Adds this computer's third-party plugins to an archive of Kairos, whether it was built here or is a release.

plugins.py       chooses the plugins, and reports the result
requirements.py  follows a plugin's requirements
packages.py      finds the files of one distribution for an architecture
repacking.py     reads an archive, and writes it again with more files
"""
