import pytest

from kairos_sdk.engine.start_progress import start_step


@pytest.mark.parametrize(
    ("message", "step"),
    [
        ("the API server is unreachable ([Errno 104] Connection reset by peer)", "the API server is starting"),
        ("the API server is not ready: status 503", "the API server is starting"),
        ("the node pi is not Ready in Kubernetes: PLEG is not healthy", "waiting until the node pi is Ready"),
        ("k3s is joining the cluster; k3s says: context canceled", "k3s is joining the cluster"),
        ("downloading k3s: 40 %", "downloading k3s: 40 %"),
    ],
)
def test_the_steps_of_a_normal_start_name_no_error(message, step):
    assert start_step(message) == step
