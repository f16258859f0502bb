"""Each annotation that turns something off accepts the same words."""

import pytest
from kairos_apps.ingresses import OPT_OUT, PROBE, leaves_secrets_to_kairos, read_probe, reason_for_no_https
from kairos_apps.probes import probe_of
from kairos_apps.report import Report, State
from kairos_apps.states import HostState

OFF = ("false", "False", "no", "NO", " off\n")


@pytest.mark.parametrize("value", [*OFF, "", "true", "/off"])
def test_the_usual_words_turn_off_probes_and_certificates(value):
    is_on = value not in OFF
    state = HostState(host="a.example", kind="Ingress", namespace="a", name="a", probe=read_probe({PROBE: value}))
    assert bool(probe_of(state, Report(host=state.host, state=State.READY), [])) == is_on
    assert (reason_for_no_https({OPT_OUT: value}) == "") == is_on
    assert leaves_secrets_to_kairos({OPT_OUT: value}) == is_on
