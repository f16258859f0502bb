"""Support code for the VPN benchmarks: two machines, the link between them, and the VPNs that run over it.

testbed.py    the machines and their link, with offloads and loss
tunnel.py     the interface of all VPNs; the bare link and Kairos
wireguard.py  nebula.py   the other VPNs
trials.py     the tests                           iperf.py      parsers for iperf3 and ping
mixture.py    the load of mixed small flows       figures.py    medians, ratios, targets, tables
pulse.py      the soak test's load                endurance.py  the soak test's limits
siege.py      two agents under a flood            spoof.py      the flood's sender
program.py    signal and error handling
"""
