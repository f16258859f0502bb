"""A coverage-guided fuzzer for input from non-members and malicious members. Run it by hand; `./run test` does not.

    pip install atheris
    python plugins/net_vpn/tests/fuzz/fuzz_tunnel.py plugins/net_vpn/tests/fuzz/corpus -max_total_time=600

The first byte of an input chooses the surface: a line of the control protocol, WireGuard's datagrams (both in
unauthenticated.py), or records (hostile.py). `-merge=1 NEW OLD` minimizes the corpus at equal coverage. To rerun a
failing input, pass its file. The unit tests run the whole corpus.
"""

from __future__ import annotations

import sys

import atheris

with atheris.instrument_imports(include=["kairos_net_vpn"]):
    from surfaces import play


if __name__ == "__main__":
    atheris.Setup(sys.argv, play)
    atheris.Fuzz()
