"""Environment variables that keep the agents of tests, benchmarks and demos from contacting other hosts.

By default an agent resolves the bootstrap hosts of the public BitTorrent DHT, joins it, and requests port mappings from
the router. A node without k3s downloads it, and one with volumes downloads restic. A test must do none of that.
"""

ISOLATED = {"KAIROS_PUBLIC_DHT": "off", "KAIROS_PORTMAP": "off", "KAIROS_PUBLIC_K3S": "off", "KAIROS_RESTIC_URL": "off"}
"""Read by the plugins `dht`, `portmap`, `k3s`, `volumes` and `deploy`; users may set them too. The lab, `conftest.py`
and `./run` set them for every process that they start. `./run kairos` and `./run deploy` do not: they are for users."""
