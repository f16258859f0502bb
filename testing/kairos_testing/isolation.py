"""Environment variables that keep the agents of tests, benchmarks and demos from contacting other hosts.

By default an agent resolves the bootstrap hosts of the public BitTorrent DHT, joins it, and requests port mappings from
the router. A test must do none of that.
"""

ISOLATED = {"KAIROS_PUBLIC_DHT": "off", "KAIROS_PORTMAP": "off"}
"""Read by the discoveries `dht` and `portmap`; users may set them too. The lab, `conftest.py` and `./run` set them for
every process that they start."""
