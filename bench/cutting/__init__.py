"""The parts of `./run bench power_cuts`.

cluster   starts three machines with an application, and moves its pods
clients   requests the application from two laptops
gaps      computes the gaps in these requests
kernel    turns the closing of connections off
phone     reads the messages from ntfy
"""
