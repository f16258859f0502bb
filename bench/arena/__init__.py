"""Support code for the gossip benchmarks.

namespace.py  a network namespace with loss and byte counters   meters.py   CPU time and memory of a process
agents.py     the interface of both kinds of agents             ours.py, serf.py  the two kinds
trials.py     one round: join, updates, idle, kill              figures.py  medians, ratios, tables
usage.py      CPU time and memory of a group of processes
"""
