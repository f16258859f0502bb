"""Adds this computer's third-party plugins to an archive of Kairos, whether it was built here or is a release.

plugins.py       chooses the plugins, and reports the result
requirements.py  follows a plugin's requirements
packages.py      reads the files of a distribution on this computer
source_files.py  finds them where Python imports them, if nothing lists them
sources.py       gets the machines' wheel from the place that the installed files came from
repacking.py     reads an archive, and keeps its copies with more files
"""
