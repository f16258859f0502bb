import os

import pytest
from kairos_discovery_portmap.gateway import VARIABLE, is_allowed

from kairos_testing.isolation import ISOLATED


@pytest.mark.parametrize(
    ("value", "is_free"), [("", True), ("on", True), ("off", False), ("of", False), ("0", False), ("no", False)]
)
def test_port_mapping_is_enabled_only_if_its_environment_variable_is_on_or_empty(value, is_free):
    assert is_allowed({VARIABLE: value}) is is_free


def test_port_mapping_is_enabled_by_default():
    assert is_allowed({})


def test_port_mapping_is_disabled_in_the_test_environment():
    assert not is_allowed(ISOLATED)
    assert not is_allowed(os.environ)
