"""The requests, against servers on loopback."""

import asyncio
import json
import ssl
from base64 import b64encode
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.header import decode_header
from ipaddress import ip_address

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kairos_notify.decisions import Update
from kairos_notify.delivery import perform
from kairos_notify.destinations import Destination, Format
from kairos_notify.endpoint import Endpoint
from kairos_notify.messages import Origin, Request, message_of, request_for, scheduled_request
from kairos_notify.problems import read_problem
from kairos_notify.records import Told
from kairos_notify.samples import Sample

from kairos_testing.jobs import FakeJobHost

KEY = bytes(range(32))
ORIGIN = Origin(cluster="home", sender="node-1", time=0)


@pytest.fixture(autouse=True)
def without_proxy(monkeypatch):
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@asynccontextmanager
async def server(answer, context=None):
    """Give every request one answer. Provide the address, and the heads of the requests."""
    heads = []

    async def handle(reader, writer):
        with closing(writer):
            heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
            writer.write(answer.encode())
            await reader.read()

    async with await asyncio.start_server(handle, "127.0.0.1", 0, ssl=context) as listening:
        yield f"127.0.0.1:{listening.sockets[0].getsockname()[1]}", heads


def ok(body=""):
    return f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}"


async def test_a_request_goes_through_the_proxy_with_its_login_as_a_header(monkeypatch):
    async with server(ok()) as (proxy, heads):
        monkeypatch.setenv("http_proxy", f"http://{proxy}")
        answer = await perform(Request(url="http://me:a@b%23@ntfy.invalid/topic?x=1", body="text"))
    assert answer.reason == ""
    assert heads[0].startswith("POST http://ntfy.invalid/topic?x=1 ")
    assert f"Authorization: Basic {b64encode(b'me:a@b#').decode()}\r\n" in heads[0]


@pytest.mark.parametrize("password", ["a/b#c@ä", "a%2Fb%23c%40%C3%A4"])
async def test_the_password_of_a_proxy_may_have_any_character(monkeypatch, password):
    async with server(ok()) as (proxy, heads):
        monkeypatch.setenv("http_proxy", f"http://me:{password}@{proxy}")
        await perform(Request(url="http://ntfy.invalid/topic", body="text"))
    assert f"Proxy-Authorization: Basic {b64encode('me:a/b#c@ä'.encode()).decode()}\r\n" in heads[0]


async def test_a_server_at_a_private_address_is_reached_without_the_proxy(monkeypatch):
    async with server(ok()) as (address, heads):
        monkeypatch.setenv("http_proxy", f"http://{address}")
        await perform(Request(url=f"http://{address}/topic", body="text"))
    assert heads[0].startswith("POST /topic ")


async def test_an_answer_that_repeats_the_url_is_not_quoted():
    async with server("POST /s3cr3t is not known\r\n\r\n") as (address, _):
        answer = await perform(Request(url=f"http://{address}/s3cr3t"))
    assert answer.reason == "it did not answer with HTTP"


async def test_a_date_in_retry_after_is_read_by_the_clock_of_the_server():
    dates = "Date: Mon, 01 Jan 2001 10:00:00 GMT\r\nRetry-After: Mon, 01 Jan 2001 10:02:00 GMT"
    async with server(f"HTTP/1.1 429 /s3cr3t\r\n{dates}\r\nContent-Length: 0\r\n\r\n") as (address, _):
        answer = await perform(Request(url=f"http://{address}/s3cr3t"))
    assert (answer.retry_after, answer.reason) == (120, "it has received too many requests (HTTP 429)")


def self_signed(path):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test")])
    now = datetime.now(UTC)
    draft = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    draft = draft.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(draft.sign(key, hashes.SHA256()).public_bytes(pem) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    return context


async def test_a_private_certificate_is_refused_until_the_machine_trusts_it(tmp_path, monkeypatch):
    async with server(ok(), self_signed(tmp_path / "ca.pem")) as (address, heads):
        request = Request(url=f"https://{address}/topic")
        assert "a CA that the machine does not trust" in (await perform(request)).reason
        assert heads == []
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        assert (await perform(request)).reason == ""


@pytest.mark.parametrize(
    ("body", "reason"),
    [('{"id":"hwQ2YpKdmg","event":"message"}', ""), ("<h1>Please sign in</h1>", "it does not answer as ntfy does")],
)
async def test_nothing_is_scheduled_on_an_older_ntfy_or_another_server(tmp_path, body, reason):
    async with server(ok(body)) as (address, heads):
        destination = Destination.create("phone", Format.NTFY, f"http://{address}/topic", KEY)
        destination = replace(destination, silence=2400)
        answer, has_silence = await Endpoint(FakeJobHost(tmp_path), destination, KEY).test()
    assert (answer.reason.partition(".")[0], has_silence, len(heads)) == (reason, False, 1)


@pytest.mark.parametrize(
    "text", ["a\r\nX-Email: b\x1b[2J", "=?UTF-8?B?DQo=?=", "Größe 🙂" * 999], ids=lambda it: it[:1]
)
def test_the_text_of_a_worker_stays_text_and_fits_into_an_ntfy_message(text):
    update = Update(opened=tuple(Told(read_problem("a", str(each), text, f"{each}{text}")) for each in range(22)))
    message = message_of(update, Sample(), ORIGIN)
    destination = Destination.create("phone", Format.NTFY, "https://ntfy.invalid/topic", KEY)
    request = request_for(destination, "", message, ORIGIN)
    assert all(value.isascii() and value.isprintable() for value in request.headers.values())
    [(title, _)] = decode_header(request.headers["X-Title"])
    assert (title if isinstance(title, str) else title.decode()) == message.title
    assert message.title.endswith(" (and 21 more)")
    assert len(request.body.encode()) < 4096
    assert all(line.isprintable() for line in request.body.split("\n"))

    webhook = Destination.create("hook", Format.JSON, "https://hook.invalid", KEY)
    assert len(json.loads(request_for(webhook, "", message, ORIGIN).body)["problems"]) == 22


def test_the_parameters_of_a_message_do_not_hide_the_scheduled_one():
    assert scheduled_request("https://a.invalid/t?priority=5&auth=x").url == "https://a.invalid/t/json?auth=x"


@pytest.mark.parametrize(
    ("kind", "status", "body", "reason"),
    [
        ("heartbeat", 200, "OK (not found)", "knows no check"),
        ("heartbeat", 200, '{"ok":false,"msg":"s3cr3t"}', "has failed"),
        ("heartbeat", 200, "<!DOCTYPE html>", "a web page"),
        ("json", 200, "<!DOCTYPE html>", ""),
        ("ntfy", 400, "invalid_payload", "add --format json"),
        ("ntfy", 429, '{"code":42908,"http":429}', "daily quota"),
    ],
)
async def test_the_body_of_an_answer_counts(tmp_path, kind, status, body, reason):
    async with server(ok(body).replace("200", str(status), 1)) as (address, _):
        destination = Destination.create("phone", Format(kind), f"http://{address}/s3cr3t", KEY)
        answer, _ = await Endpoint(FakeJobHost(tmp_path), destination, KEY).test()
    assert (reason in answer.reason, bool(answer.reason)) == (True, bool(reason))
    assert "s3cr3t" not in answer.reason
