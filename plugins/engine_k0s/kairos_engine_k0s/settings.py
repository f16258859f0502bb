"""The configuration sections `k0s` and `k0s-worker`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, ClassVar

from kairos_core import AddressRange, Role, ServiceSettings, Settings, setting
from kairos_sdk.service.nested_settings import dotted_keys, value_at

_RANGES = (("pods", "podCIDR", "10.244.0.0/16"), ("services", "serviceCIDR", "10.96.0.0/12"))
"""Purpose, key in `spec.network`, and default. Source: docs.k0sproject.io, configuration."""


class Install(Settings):
    """Where to get k0s if it is not installed."""

    source: Path | None = setting(default=None, description="a k0s binary on this machine, or a directory with one")


class ControllerSettings(ServiceSettings):
    """The section `k0s`, for masters. Its `install` settings also apply to workers."""

    ROLE: ClassVar[Role | None] = Role.MASTER

    config: Mapping[str, Any] = setting(
        default_factory=dict,
        repr=False,
        description="parts of k0s.yaml (a ClusterConfig), merged into ours key by key; the same on all masters",
    )
    install: Install = setting(default_factory=Install)

    def find_mistakes(self) -> Iterator[tuple[tuple[str, ...], str]]:
        for key, mistake in dotted_keys(self.config):
            yield ("config", key), mistake
        if value_at(self.config, "spec", "network", "dualStack", "enabled") and self._lacks_second_address():
            yield (
                ("config", "spec", "network", "dualStack"),
                "needs two addresses of each node, and Kairos gives k0s only one. On each machine, add "
                "--kubelet-extra-args=--node-ip=IPV4,IPV6 to k0s.args and k0s-worker.args",
            )

    def _lacks_second_address(self) -> bool:
        from kairos_engine_k0s.configuration import spec_of  # noqa: PLC0415 - most nodes run k3s

        is_given = self.replace_args or any("--node-ip" in each for each in self.args)
        return not is_given and spec_of(self.config, self.args).needs_both_families

    @property
    def address_ranges(self) -> tuple[AddressRange, ...]:
        """The pod and Service CIDRs, which Kairos checks for overlaps with other networks."""
        network = value_at(self.config, "spec", "network")
        given = network if isinstance(network, Mapping) else {}
        return tuple(
            AddressRange(
                purpose=purpose_name, networks=str(given.get(key, usual)), setting=f"spec.network.{key} in k0s.config"
            )
            for purpose_name, key, usual in _RANGES
        )


class WorkerSettings(ServiceSettings):
    """The section `k0s-worker`, for workers."""

    ROLE: ClassVar[Role | None] = Role.WORKER
