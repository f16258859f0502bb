import pytest
from kairos_discovery_dht.nat import AGREEING, VOTES, AddressReports, Nat

from kairos_core import Address

OLD, NEW = Address("203.0.113.5", 7373), Address("203.0.113.99", 7373)


def reported(*seen: Address) -> AddressReports:
    reports = AddressReports()
    for number, each in enumerate(seen):
        reports.note(f"198.51.{number}.1", each)
    return reports


@pytest.mark.parametrize(
    ("seen", "own", "verdict", "words"),
    [
        ([], (), "note", "no UDP replies from the Internet"),
        ([OLD], (), "ok", "too few DHT nodes replied"),
        ([OLD] * 3, {OLD.host}, "ok", "none; the external address"),
        ([OLD] * 3, (), "ok", "is 203.0.113.5:7373 for all destinations"),
        ([Address(OLD.host, port) for port in range(1, 9)], (), "note", "a different port for each destination"),
    ],
)
def test_doctor_describes_each_nat_type(seen, own, verdict, words):
    finding = reported(*seen).finding(own, 7373)
    assert (finding.check, finding.verdict) == ("NAT", verdict)
    assert words in finding.message
    assert finding.remedy or verdict == "ok"


def test_the_external_address_is_usable_if_all_reports_show_the_same_port():
    reports = reported(OLD, OLD, OLD)
    assert (reports.nat(()), reports.steady) == (Nat.SAME, OLD)
    assert reports.nat({OLD.host}) is Nat.NONE


def test_a_different_port_in_each_report_means_symmetric_nat():
    reports = reported(*(Address(OLD.host, port) for port in range(40000, 40012)))
    assert (reports.nat(()), reports.steady) == (Nat.SYMMETRIC, None)
    assert reports.address is not None
    assert reports.address.host == OLD.host


def test_one_report_reveals_the_external_address_but_not_the_nat_type():
    assert (reported(OLD).nat(()), reported(OLD).steady) == (Nat.UNKNOWN, OLD)
    assert (reported().nat(()), reported().steady) == (Nat.UNKNOWN, None)


def test_a_changed_external_address_is_detected_after_a_few_reports():
    reports = reported(*[OLD] * VOTES, *[NEW] * AGREEING)
    assert (reports.address, reports.steady) == (NEW, NEW)


def test_a_few_false_reports_do_not_change_the_external_address():
    reports = reported(*[OLD] * VOTES, *[NEW] * (AGREEING - 1))
    assert reports.steady == OLD


def test_mixed_ipv4_and_ipv6_reports_are_not_mistaken_for_symmetric_nat():
    six = Address("2001:db8::7", 7373)
    assert reported(OLD, six, OLD, six, OLD).nat(()) is Nat.SAME
