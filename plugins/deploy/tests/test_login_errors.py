"""The advice after a failed SSH login."""

import pytest
from kairos_deploy import ssh
from kairos_deploy.ssh import Output


@pytest.mark.parametrize(
    ("error", "may_be_penalty"),
    [
        ("kex_exchange_identification: read: Connection reset by peer\nConnection reset by 10.0.0.1 port 22", True),
        ("Connection closed by 10.0.0.1 port 22", True),
        ("ssh: connect to host 10.0.0.1 port 22: Connection refused", False),
        ("pi@10.0.0.1: Permission denied (publickey).", False),
    ],
)
def test_a_connection_that_is_dropped_at_once_may_be_the_penalty_for_failed_logins(error, may_be_penalty):
    said = ssh._login_error("pi@10.0.0.1", Output(255, "", f"{error}\n"))
    assert ("If logins have just failed, wait" in str(said)) == may_be_penalty
