"""The checks of a configuration that `validate`, `install`, `deploy` and `apply` share.

They are the two steps with which the agent starts: it parses the files, and then creates its providers. So a new check
belongs into `parse_config`, a settings class or a provider's factory, and never into one command.
"""

from __future__ import annotations

from dataclasses import dataclass

from kairos_app.doctor.plugin_settings import Documents, PluginProblems, plugin_problems
from kairos_core.config import Config
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins

__all__ = ["CheckedConfig", "check_config"]


@dataclass(frozen=True, slots=True)
class CheckedConfig:
    """A parsed configuration, and the problems with the plugins that it chooses."""

    config: Config
    problems: PluginProblems

    @property
    def warnings(self) -> list[str]:
        """All warnings. The plugins that are `problems.missing` are not among them: another machine may have them."""
        return [*self.config.warnings, *self.problems.warnings]


def check_config(documents: Documents, *, allow_missing: bool = False) -> CheckedConfig:
    """Check cloud-config files, given as (name, text). Raises ConfigError if a setting is invalid or cannot work.

    With `allow_missing`, the settings of plugins that are not installed only cause a warning.
    """
    config = parse_with_plugins(documents, load_plugins(), allow_missing=allow_missing)
    config.refuse_mistakes()
    return check_plugins(documents, config)


def check_plugins(documents: Documents, config: Config) -> CheckedConfig:
    """Check the choice of plugins in a configuration that was parsed from `documents`."""
    return CheckedConfig(config, plugin_problems(documents, config, load_plugins()))
