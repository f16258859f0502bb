"""Each configuration error is one sentence: file, line, path, value, expected value, and the closest valid key."""

from collections.abc import Callable

import pytest

from kairos_core.config import parse, parse_config
from kairos_core.errors import ConfigError


def error(*texts: str) -> str:
    with pytest.raises(ConfigError) as caught:
        parse_config([(f"{name}.yaml", text) for name, text in zip("abcdef", texts, strict=False)])
    return str(caught.value)


@pytest.mark.parametrize(
    ("before", "after", "sentence"),
    [
        ('enable: true\n   # HA', 'enable: "yes"\n   # HA',
         "p2p.auto.enable: 'yes' is text, expected true or false, without quotes."),
        ("disable_dht: true", "disable_dht: 1",
         "p2p.disable_dht: '1' is a number, expected true or false."),
        ("disable_dht", "disable_dth", "p2p.disable_dth is an unknown key; did you mean disable_dht?"),
        ("disable_dht", "disable-dht", "p2p.disable-dht is an unknown key; did you mean disable_dht?"),
        ("master_nodes: 2", 'master_nodes: "2"',
         "p2p.auto.ha.master_nodes: '2' is text, expected a whole number, without quotes."),
        ("master_nodes: 2", "master_nodes: -2",
         "p2p.auto.ha.master_nodes: '-2' is a number, expected 0 or more."),
        ("master_nodes: 2", "master_nodes: 2.5",
         "p2p.auto.ha.master_nodes: '2.5' is a number, expected a whole number."),
        ("master_nodes: 2", "master_nodes: 1:30",
         "p2p.auto.ha.master_nodes: '1:30' is text, expected a whole number."),
        ("master_nodes: 2", "master_nodes: [2]",
         "p2p.auto.ha.master_nodes: the value is a list, expected a whole number."),
        ('role: ""', "minimum_nodes: -1", "p2p.minimum_nodes: '-1' is a number, expected 0 or more."),
        ('role: ""', "minimum_nodes: 70000", "p2p.minimum_nodes: '70000' is a number, expected 1000 or less."),
        ('role: ""', "role: workr",
         "p2p.role: 'workr' is not a role, expected one of master, master/clusterinit, master/ha, "
         "worker, none; did you mean 'worker'?"),
        ('role: ""', "loglevel: dbug",
         "p2p.loglevel: 'dbug' is not a log level, expected debug, info, warning or error; "
         "did you mean 'debug'?"),
        ('role: ""', "peers: ['a:1', b]",
         "p2p.peers[1]: 'b' is not an address: write HOST:PORT, or [IPV6]:PORT."),
        ('role: ""', "peers: a:1",
         "p2p.peers: 'a:1' is text, expected a list: lines that start with -."),
        ('role: ""', "plugins: {engine: [k3s]}",
         "p2p.plugins.engine: the value is a list, expected text."),
        ("use: false", "subnet: 10.1.0.5/24",
         "p2p.vpn.subnet: '10.1.0.5/24' is not an IPv4 network, expected one such as 10.1.0.0/24; "
         "the network of this address is 10.1.0.0/24."),
        ("use: false", "subnet: 10.1.0.0/33",
         "p2p.vpn.subnet: '10.1.0.0/33' is not an IPv4 network, expected one such as 10.1.0.0/24."),
        ("use: false", "subnet: 10.1.0.5",
         "p2p.vpn.subnet: '10.1.0.5/32' is too small for two nodes, expected a network of /30 "
         "or larger."),
        ("use: false", "interface: a/b",
         "p2p.vpn.interface: 'a/b' is not the name of an interface, expected up to 15 characters such "
         "as 'eth0', without spaces, slashes and colons."),
        ("192.168.1.110", "192.168.1.1100",
         "kubevip.eip: '192.168.1.1100' is not an IP address, expected one such as 192.168.1.110."),
        ('"external-db-string"', "[a]", "p2p.auto.ha.external_db: the value is a list, expected text."),
        ("env:\n      DHCP: true\n      EDGEVPNMAXCONNS: 200", "env: x",
         "p2p.vpn.env: the value is text, expected keys and values below it."),
        ('hostname: "kubevip-{{ trunc 4 .MachineID }}"', "hostname: a_b",
         "hostname: the host name 'a_b' is not valid: 'a_b' must be 1 to 63 letters, digits and "
         "hyphens, and neither start nor end with a hyphen (RFC 1123). Change hostname."),
        ("install:", "k0s: {enabled: true}\ninstall:",
         "k0s.enabled is true, but no engine for k0s is installed. Use the k3s block, or run: "
         "kairos plugins install --official engine_k0s"),
        ("install:", "kairos: {rol: worker}\ninstall:",
         "kairos.rol is an unknown key; did you mean role?"),
    ],
)  # fmt: skip
def test_one_mistake_in_the_full_example_gives_one_error_line(
    full_example: str, before: str, after: str, sentence: str
) -> None:
    line = full_example[: full_example.index(before)].count("\n") + 1
    assert error(full_example.replace(before, after, 1)) == f"a.yaml, line {line}: {sentence}"


@pytest.mark.parametrize("text", ["network_token = x", "network_token x", "network_token:x"])
def test_the_error_for_a_missing_colon_suggests_the_colon(text: str) -> None:
    assert error(f"p2p:\n  {text}\n") == (
        f"a.yaml, line 1: p2p: {text!r} is text, expected keys and values below it. Is a colon missing, or the space "
        "after it?"
    )


def test_the_error_for_a_missing_token_explains_how_to_generate_one() -> None:
    assert error("p2p: {role: worker}") == (
        "a.yaml, line 1: p2p.network_token is missing. Copy it from another machine. "
        "Only for a new network, run: kairos generate-token"
    )


@pytest.mark.parametrize(
    "damage", [lambda t: t[:-7], lambda t: "YOUR_TOKEN_GOES_HERE", lambda t: '""', lambda t: "AAAA"]
)
def test_the_error_for_an_invalid_token_names_the_setting_but_hides_the_value(
    token: str, damage: Callable[[str], str]
) -> None:
    broken = damage(token)
    message = error(f"p2p: {{network_token: {broken}}}")
    assert message.startswith("a.yaml, line 1: p2p.network_token: the network token ")
    assert broken not in message.replace('""', "")


def test_an_error_names_the_file_that_contains_the_mistake(token: str) -> None:
    assert error(f"p2p: {{network_token: {token}}}", "\np2p: {prot: 1}").startswith("b.yaml, line 2: p2p.prot ")


def test_up_to_five_configuration_errors_are_listed_in_file_order(token: str) -> None:
    lines = error("\n".join(["p2p:", f"  network_token: {token}", *(f"  x{n}: 1" for n in range(7))])).splitlines()
    assert [line.partition(" is")[0] for line in lines] == [
        *(f"a.yaml, line {n + 3}: p2p.x{n}" for n in range(5)),
        "and 2 more",
    ]


def test_conflicting_spellings_of_a_key_give_an_error_without_secret_values(token: str) -> None:
    message = error(f"p2p: {{network_token: {token}}}", f"kairos: {{network_token: {token[:-4]}AAAA}}")
    assert message == (
        "b.yaml, line 1: kairos.network_token contradicts p2p.network_token (a.yaml, line 1), which replaces it. "
        "Keep only p2p.network_token."
    )


def test_a_p2p_block_of_the_wrong_type_is_reported_despite_a_valid_kairos_block(token: str) -> None:
    expected = "a.yaml, line 1: p2p: the value is a list, expected keys and values below it."
    assert error("p2p: [a]", f"kairos: {{network_token: {token}}}") == expected


def test_a_long_value_is_truncated_in_errors_in_case_it_is_a_misplaced_token(token: str) -> None:
    for key in ("network_id", "role", "loglevel", "peers", "vpn"):
        assert token[:60] not in error(f"p2p: {{{key}: {token}}}")
    for text in (
        token,
        f"p2p: {token}",
        f"hostname: {token}",
        f"kubevip: {{eip: {token}}}",
        f"p2p: {{{token}: 1}}",
    ):
        assert token[:90] not in error(text)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("- a", "a.yaml, line 1: the file holds a list, expected a cloud-config"),
        ("a", "a.yaml, line 1: the file holds a single value, expected a cloud-config"),
        ("a: [1\nb: 2", "a.yaml, line 2, column 2: this is not YAML: while parsing a flow sequence, "),
        ("a: b: c", "a.yaml, line 1, column 5: this is not YAML: mapping values are not allowed"),
        ("a: 1\n---\nb: 2", "a.yaml, line 2: a second YAML document starts here"),
        ("p2p:\n  a: 1\n  b: 2\n  a: 3", "a.yaml, line 4: the key a is written twice, first on line 2."),
        ("users: {a: 1, a: 2}", "a.yaml, line 1: the key a is written twice, first on line 1."),
        ("a: true\na: 1", "a.yaml, line 2: the key a is written twice, first on line 1. The values differ"),
        ("a: 1.1\na: 1.10", "a.yaml, line 2: the key a is written twice, first on line 1."),
        ("a: x\na:", "a.yaml, line 2: the key a is written twice, first on line 1."),
        ("a: [x, y]\na: [y, x]", "a.yaml, line 2: the key a is written twice, first on line 1."),
        ("a:\n  b: 1\na:\n  b: 1\n  c: 2", "a.yaml, line 3: the key a is written twice, first on line 1."),
        ("a:\n  <<: {b: 1}\n  <<: {b: 2}", "a.yaml, line 3: the key << is written twice, first on line 2."),
        ("a: *b", "a.yaml, line 1: an alias (*name) is used before or inside its anchor"),
        ("a: &a [*a]", "a.yaml, line 1: an alias (*name) is used before or inside its anchor"),
        ("[1]: 2", "a.yaml, line 1: a list or a mapping is used as a key"),
        ("a: {<<: 1}", "a.yaml, line 1: the merge key << requires a mapping"),
        ("a\0b", "a.yaml: the file is not text"),
        ("\ud800", "a.yaml: the file is not text"),
        ("a: " + "[" * 40, "a.yaml, line 1: the file is nested deeper than 32 levels."),
        ("[" * 500_000, "a.yaml, line 1: the file is nested deeper than 32 levels."),
        ("- 1\n" * 110_000, "a.yaml, line 100000: the file has more than 100000 values"),
        ("x" * 1_100_000, "a.yaml: the file has 1100000 characters, more than 1048576."),
    ],
)  # fmt: skip
def test_an_invalid_file_gives_an_error_with_position_and_cause(text: str, sentence: str) -> None:
    assert error(text).startswith(sentence)


def test_exponential_yaml_alias_expansion_is_rejected() -> None:
    laughs = ["a0: &a0 [ha, ha]"] + [f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]" for n in range(1, 40)]
    assert "more than 100000 values" in error("\n".join(laughs))
    for repeated in ("x" * 100_000, f"[{{? {'x' * 100_000} : 1}}]"):
        assert "the aliases repeat more than" in error(f"a: &a {repeated}\nb: [{'*a, ' * 100}]")
    deep = ["a0: &a0 [ha]"] + [f"a{n}: &a{n} [*a{n - 1}]" for n in range(1, 40)]
    assert "nested deeper than 32 levels" in error("\n".join(deep))
    merged = ["a0: &a0 {k0: 1}"] + [f"a{n}: &a{n} {{<<: *a{n - 1}, k{n}: 1}}" for n in range(1, 2000)]
    assert "more than 100000 values" in error("\n".join(merged))


def test_syntax_errors_of_several_files_are_reported_together() -> None:
    assert [line[:6] for line in error("a: [", "b: ]").splitlines()] == ["a.yaml", "b.yaml"]


def test_only_the_first_of_many_unknown_keys_cost_a_suggestion(monkeypatch):
    described = []
    describe = parse._describe_unknown
    monkeypatch.setattr(parse, "_describe_unknown", lambda *each: described.append(each) or describe(*each))
    lines = error("p2p:\n  network_tokn: x\n" + "".join(f"  key{n}: 1\n" for n in range(1000))).splitlines()
    assert any("did you mean network_token?" in each for each in lines)
    assert lines[-1] == "and 997 more"
    assert len(described) == parse.MAX_DESCRIBED
