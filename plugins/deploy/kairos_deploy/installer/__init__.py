"""The file of `kairos init --installer`: the shell script header.sh, followed by an uncompressed tar archive.

`writing` runs on the laptop. On a machine, the script verifies the file and unpacks Kairos, which runs `installing`.
"""
