"""The parts of `./run bench idle`.

commits   installs another commit of this repository
networks  starts the nodes, with or without Kubernetes
meter     measures one node
table     compares the results with their aims
"""
