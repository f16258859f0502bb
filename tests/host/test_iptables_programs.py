"""The scripts that delete chains. tests/system/removal/test_iptables_chains.py runs them."""

from hypothesis import given
from hypothesis import strategies as st

from kairos_sdk.firewall.iptables_programs import deletion_scripts

_COMMENTS = st.lists(st.sampled_from(["-j", "KUBE-A", " ", '\\"', "'", "*", ":", "\\\\"])).map("".join)


@given(_COMMENTS)
def test_a_rule_is_deleted_for_its_target_and_never_for_its_comment(comment: str) -> None:
    rule = f'INPUT -m comment --comment "{comment}"'
    saved = f"*raw\nCOMMIT\n*filter\n:KUBE-A - [0:0]\n-A {rule} -j ACCEPT\n-A {rule} -j KUBE-A\nCOMMIT\n"
    script = f"*filter\n-D {rule} -j KUBE-A\n-F KUBE-A\n-X KUBE-A\nCOMMIT\n"
    assert list(deletion_scripts(saved, ("KUBE-",))) == [script]
