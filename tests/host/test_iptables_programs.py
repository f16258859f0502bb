"""The scripts that delete chains. tests/system/removal/test_iptables_chains.py runs them."""

from hypothesis import given
from hypothesis import strategies as st

from kairos_sdk.firewall.iptables_programs import deletion_scripts

_COMMENTS = st.lists(st.sampled_from(["-j", "KUBE-A", " ", '\\"', "'", "*", ":", "\\\\"])).map("".join)


@given(_COMMENTS)
def test_a_rule_is_deleted_for_its_target_and_never_for_a_target_in_its_comment(comment: str) -> None:
    rule = f'INPUT -m comment --comment "mine {comment}"'
    saved = f"*raw\nCOMMIT\n*filter\n:KUBE-A - [0:0]\n-A {rule} -j ACCEPT\n-A {rule} -j KUBE-A\nCOMMIT\n"
    script = f"*filter\n-D {rule} -j KUBE-A\n-F KUBE-A\n-X KUBE-A\nCOMMIT\n"
    assert list(deletion_scripts(saved, ("KUBE-",))) == [script]


def test_the_rule_with_which_kube_router_accepts_marked_packets_is_deleted() -> None:
    rule = 'INPUT -m comment --comment "KUBE-ROUTER rule to explicitly ACCEPT" -m mark --mark 0x20000/0x20000 -j ACCEPT'
    saved = f"*filter\n:INPUT ACCEPT [0:0]\n-A INPUT -p tcp -j ACCEPT\n-A {rule}\nCOMMIT\n"
    assert list(deletion_scripts(saved, ("KUBE-",))) == [f"*filter\n-D {rule}\nCOMMIT\n"]
