"""Which URLs of an external database get a warning, and that no part of a password is ever shown."""

import json
import re
from urllib.parse import quote

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from kairos_engine_k3s.log_patterns import JOURNAL

from kairos_core.config import parse_config
from kairos_core.config.database_url import passwords_in, problem_of
from kairos_core.host.redaction import redacted, with_parts
from kairos_sdk.service.nested_settings import shown_value

# The words and digits of these passwords occur in no message, so even a short piece of one can be found.
PIECE = re.compile(r"(?i)zq|77")
PASSWORDS = st.lists(st.sampled_from(["Zq", "77", "ZqZqZq77", *"#/?@%:&=()\"'\\ >ü", "pass="]), min_size=1).map("".join)


@pytest.mark.parametrize(
    "url",
    [
        "postgres://",
        "postgresql://k3s:a@b$c:d@db.example/k3s",
        "postgres://k3s:a%23b@[fd00::5]:5432/k3s?sslmode=verify-full&sslrootcert=/etc/ca.pem",
        "postgres://k3s:a@one:5432,two:5432/k3s?target_session_attrs=read-write",
        "postgres:///k3s?host=/run/postgresql&user=k3s@server&password=a@b",
        "mysql://",
        "mysql://k3s:a#b/c% d@tcp(db:3306)/k3s?tls=true&loc=Europe%2FBerlin",
        "mysql://root@unix(/run/mysqld/mysqld.sock)/",
        "https://10.0.0.5:2379,https://10.0.0.6:2379",
        "nats://token@one:4222?noEmbed",
    ],
)
def test_a_url_that_kine_accepts_has_no_problem(url):
    assert problem_of(url) == ""


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("host=db user=k3s password=a", "Begin it with"),
        ("mariadb://k3s:a@tcp(db)/k3s", "Begin it with"),
        ("jdbc:postgresql://db/k3s", "Begin it with"),
        ("postgres://k3s:a>b@db/k3s", "percent-encoded"),  # kine#411
        ("postgres://k3s:123/b@db/k3s", "percent-encoded"),  # Go takes k3s:123 for the address
        ("postgres://k3s:a@b#c@db/k3s", "percent-encoded"),
        ("postgres://k3s:a@db/k3s\n", "line break"),
        ("postgres://k3s:a@tcp(db:5432)/k3s", "invalid address"),
        ("postgres://k3s:a@db:99999/k3s", "invalid address"),
        ("postgres://k3s:a@db/k3s?sslmode=required", "unknown sslmode"),
        ("mysql://k3s:a@db:3306/k3s", "tcp(HOST:3306)"),
        ("mysql://k3s:a@tcp(db:3306)", "tcp(HOST:3306)"),
        ("mysql://k3s:a@tcp(db)/k3s?loc=Europe/Berlin", "%2F"),
        ("mysql://k3s:a@tcp(db)/k3s?tls=required", "unknown value for tls"),
    ],
)
def test_a_url_that_kine_rejects_is_explained(url, words):
    assert words in problem_of(url)


@seed(1)
@given(st.text(min_size=1))
def test_any_password_works_encoded_with_postgres_and_as_it_is_with_mysql(password):
    for url in (f"postgres://k3s:{quote(password, safe='')}@db/k3s", f"mysql://k3s:{password}@tcp(db)/k3s"):
        assert problem_of(url) == ""
        assert password in passwords_in(url)


@seed(1)
@given(PASSWORDS)
def test_a_postgres_password_with_a_delimiter_is_reported_unless_it_looks_like_an_option(password):
    if re.search(r"[#/? >\"\\ü]", password):
        assert problem_of(f"postgres://k3s:{password}@db/k3s")


def errors_about(scheme, password):
    """Return a URL, and the errors in which the drivers quote it, or the pieces into which they have cut it."""
    url = f"{scheme}://k3s:{password}@db:5432"
    if scheme == "mysql":
        return url, [f"default addr for network '{url.removeprefix('mysql://').rpartition('/')[0]}' unknown"]
    start, _, rest = re.sub("[#?]", "/", f"k3s:{password}").partition("/")
    return url, [
        f"parse {json.dumps(url.partition('#')[0])}: invalid port {json.dumps(start[3:])} after host",
        f"failed to connect to `user=root database={rest.lower()}`: lookup {start}: no such host",
        f"dial tcp: lookup {start}: no such host",
    ]


@seed(1)
@given(st.sampled_from(["postgres", "mysql"]), PASSWORDS)
def test_no_piece_of_a_password_reaches_the_status_the_log_or_the_definition(scheme, password):
    url, errors = errors_about(scheme, password)
    shown = [shown_value("datastore-endpoint", url), problem_of(url)]
    for error in errors if problem_of(url) else [f"cannot use {url}"]:
        line = f"level=fatal msg={json.dumps(error, ensure_ascii=False)}"
        shown += [JOURNAL.last_complaint(line, [url]).message, JOURNAL.blotted(line, [url])]
        shown.append(redacted(line, with_parts([url])))
    assert not PIECE.search(" ".join(shown))


def test_an_old_log_line_is_hidden_after_the_url_was_corrected():
    line = r'level=fatal msg="building kine: parse \"postgres://k3s:Zq\": invalid port \":Zq\" after host"'
    assert not PIECE.search(JOURNAL.blotted(line, ["postgres://k3s:other-password@db/k3s"]))


@pytest.mark.parametrize(
    "error",
    [
        "dial tcp 10.0.0.5:5432: connect: connection refused",
        "failed to connect to `user=k3s database=k3s`: wrong password",
    ],
)
def test_the_errors_about_a_valid_url_stay(error):
    assert JOURNAL.blotted(error, ["postgres://k3s:Zq%2377@10.0.0.5/k3s"]) == error


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("k3s: {args: ['--debug --datastore-endpoint postgres://k3s:Zq/77@db']}", "--datastore-endpoint in k3s.args"),
        ("k3s: {env: {K3S_DATASTORE_ENDPOINT: 'k3s:Zq@tcp(db)/k3s'}}", "k3s.env.K3S_DATASTORE_ENDPOINT"),
        ("k0s: {config: {spec: {storage: {kine: {dataSource: 'mysql://k0s:Zq@db/k0s'}}}}}", "kine.dataSource"),
    ],
)
def test_an_invalid_url_is_only_a_warning_in_every_spelling(text, name):
    [warning] = [each for each in parse_config([("kairos.yaml", text)], {}).warnings if name in each]
    assert not PIECE.search(warning)
