"""Finds the jobs whose lines of the status a laptop lacks, because its bridge does not run them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kairos_core.interfaces.job import Job
from kairos_core.registry.registry import PluginRegistry

_FOR_THE_STATUS = ("facts", "activities", "machine_details")
"""The methods of a job whose results no master passes on to a bridge."""


def jobs_hidden_from_laptops(jobs: Mapping[str, Job], plugins: PluginRegistry) -> Iterator[str]:
    """Yield a warning for each such job, unless its plugin has said that it needs root."""
    offers = plugins.offers("job")
    for name, job in jobs.items():
        own = [each for each in _FOR_THE_STATUS if getattr(type(job), each) is not getattr(Job, each)]
        if own and not offers[name].declares_root:
            yield (
                f"a laptop does not show the {' and '.join(own)} of the job {name!r}. Its plugin "
                f"{offers[name].distribution} should register it with needs_root=False, or else with needs_root=True"
            )
