"""The simulator: it runs networks of nodes with production code in virtual time. A random seed determines all faults.

Start reading at `world` (nodes, time and faults), `node` (one machine), `invariants` and `scenarios`.
`python -m kairos_testing.simulator --help` shows how to run the scenarios.
"""

from kairos_testing.simulator.invariants import Violation as Violation
from kairos_testing.simulator.invariants import unsettled as unsettled
from kairos_testing.simulator.network import Conditions as Conditions
from kairos_testing.simulator.node import SimulatedNode as SimulatedNode
from kairos_testing.simulator.world import World as World
