"""The lifecycle test: a seeded operator uses real agents through the command line, while faults happen.

`sequence` chooses from the `steps` and `faults`. `runner` plays them in a `world`, and after each one compares an
`observation` with the `model`, by the `invariants`. An `adapter` holds all that depends on the engine, and
`conditions` change the world of a whole life.
"""

from kairos_testing.lifecycle.adapter import EngineAdapter, KubernetesProcess
from kairos_testing.lifecycle.runner import Result, play
from kairos_testing.lifecycle.sequence import Move, generate

__all__ = ["EngineAdapter", "KubernetesProcess", "Move", "Result", "generate", "play"]
