from kairos_discovery_dht.rate_limit import WINDOW, DatagramLimiter

from kairos_core import Address


def test_datagrams_are_rate_limited_per_host_and_in_total():
    limiter = DatagramLimiter(2, 3)

    def allowed(host, now):
        return sum(limiter.spend(Address(host, port), now) for port in range(1, 9))

    assert [allowed(f"203.0.113.{n}", 0.0) for n in (1, 2, 3)] == [2, 1, 0]
    assert allowed("203.0.113.1", WINDOW - 0.1) == 0
    assert allowed("203.0.113.1", WINDOW) == 2
