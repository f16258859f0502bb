"""Runs programs on the code of a release."""

import json
import os
import subprocess
import sys


def ask(source, *arguments):
    """Run Python with the packages of an unpacked release, and return the JSON that it prints."""
    path = os.pathsep.join(map(str, (source, source / "testing", *source.glob("plugins/*"))))
    environment = {**os.environ, "PYTHONPATH": path}
    return json.loads(subprocess.check_output([sys.executable, "-P", *arguments], env=environment))
