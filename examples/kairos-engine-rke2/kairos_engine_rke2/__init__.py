"""The Kairos engine `rke2`. It is an example, and has never run the real RKE2."""

from kairos_core import Engine, Register, hookimpl
from kairos_engine_rke2.engine import Rke2Engine
from kairos_engine_rke2.launch import AgentSettings, ServerSettings
from kairos_engine_rke2.paths import SERVICE


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine `rke2`."""
    register("rke2", Rke2Engine, settings={"rke2": ServerSettings, "rke2-agent": AgentSettings}, services=[SERVICE])
