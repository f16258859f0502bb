"""Requests a URL until it is killed, and prints the time of each success: prober.py URL [KUBECONFIG].

With a kubeconfig, the URL is a path on its API server.
"""

import base64
import ssl
import sys
import tempfile
import time
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

import yaml


def main(url: str, kubeconfig: str = "") -> None:
    context = None
    if kubeconfig:
        config = yaml.safe_load(Path(kubeconfig).read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        url = cluster["server"] + url
        context = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with tempfile.NamedTemporaryFile() as file:
            file.write(b"".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
            file.flush()
            context.load_cert_chain(file.name)
    while True:
        with suppress(OSError, HTTPException), urlopen(url, timeout=2 if context else 1, context=context) as response:
            response.read()
            print(time.monotonic(), flush=True)
        time.sleep(0.25)


if __name__ == "__main__":
    main(*sys.argv[1:])
