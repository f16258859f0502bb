"""The S3 backend against a scripted server on loopback, for the faults and services that SeaweedFS cannot show."""

import base64
import hashlib
import io
import random
import socket
import ssl
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest

from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.offsite import s3, s3_client, s3_transport
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_urls import region_of, url_of
from kairos_sdk.offsite.worker import Worker
from kairos_sdk.transfers.retry import MAX_OUTAGE
from kairos_testing.k3s.authority import issue, new_authority

MIB = 1024 * 1024
CUT = (0, b"", {})
OK = (200, b"", {"ETag": '"1"'})
WHOLE = (200, bytes(s3.CHUNK) + b"x", {})
STARTED = (200, b"<Result><UploadId>7</UploadId></Result>", {})


def refusal(status, code, message="", more="", **headers):
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message>{more}</Error>".encode(), headers


def page(names, more=""):
    contents = "".join(f"<Contents><Key>{name}</Key><Size>1</Size></Contents>" for name in names)
    truncated = f"<IsTruncated>true</IsTruncated>{more}" if more else ""
    return 200, f"<ListBucketResult><Name>bucket</Name>{truncated}{contents}</ListBucketResult>".encode(), {}


@dataclass
class Request:
    method: str
    target: str
    headers: dict
    body: bytes


class Handler(BaseHTTPRequestHandler):
    """Gives the server's answers in order, and repeats the last one."""

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(Request(self.command, self.path, dict(self.headers), body))
        answers = self.server.answers
        status, content, headers = answers.pop(0) if answers[1:] else answers[0]
        if status:
            self.send_response_only(status)
            for name, value in {"Content-Length": len(content), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = do_CONNECT = answer


class Recorder(Pacer):
    """Records instead of sleeping."""

    def __init__(self):
        self.pauses = []
        self.slices = []

    def pause(self, seconds):
        self.pauses.append(seconds)

    def sent(self, size):
        self.slices.append(size)


class Content(io.BytesIO):
    @property
    def size(self):
        return len(self.getvalue())

    def digest(self):
        return hashlib.sha256(self.getvalue()).hexdigest()


class Service:
    def __init__(self, stack):
        self.stack = stack
        self.pacer = Recorder()
        self.server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        self.server.requests = self.requests = []
        self.address = f"127.0.0.1:{self.server.server_port}"
        thread = threading.Thread(target=self.server.serve_forever, args=(0.01,))
        thread.start()
        stack.callback(thread.join)
        stack.callback(self.server.shutdown)

    def bucket(self, *answers, **changes):
        self.server.answers = list(answers)
        destination = parse_destination("s3://bucket/home", endpoint=f"http://{self.address}")
        bucket = s3.Bucket(replace(destination.with_credentials("KEYID", "hidden"), **changes), self.pacer)
        self.stack.callback(bucket.client.close)
        return bucket


@pytest.fixture
def service(monkeypatch):
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    with ExitStack() as stack:
        yield Service(stack)


@pytest.fixture
def authority(service, tmp_path):
    """Make the service use TLS, and return its CA."""
    authority = new_authority("server")
    issue(authority, "s3", "home", ["127.0.0.1"]).save(tmp_path, "s3")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "s3.crt", tmp_path / "s3.key")
    accept = service.server.get_request

    def accept_tls():
        connection, address = accept()
        return context.wrap_socket(connection, server_side=True), address

    service.server.get_request = accept_tls
    return authority.certificate


def signed_at(request):
    return datetime.strptime(request.headers["x-amz-date"], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("answer", "message", "is_repeated"),
    [
        (refusal(403, "QuotaExceeded"), "the bucket is full", False),
        (refusal(507, "XMinioStorageFull"), "the bucket is full", False),
        (refusal(403, "AccessDenied", "Cannot upload files, storage cap exceeded."), "the bucket is full", False),
        (refusal(403, "AccessDenied", "No such key: KEYID hidden\x1b"), r"No such key: \*\*\* \*\*\*\?", False),
        (refusal(403, "AccessDenied", "Forbidden: Invalid signature"), "the secret .* is wrong", False),
        (refusal(403, "AccessDenied", "Forbidden: No such key: KEYID"), "does not know the access key", False),
        (refusal(403, "InvalidObjectState"), "in an archive tier", False),
        (refusal(403, "RequestTimeTooSkewed"), "the clocks .* differ", False),
        (refusal(400, "AuthorizationHeaderMalformed"), "in another region", False),
        (refusal(400, "Novel", "Why"), r"refuses the request \(Novel: Why\)", False),
        (refusal(503, "SlowDown"), "limits the rate of requests", True),
        (refusal(400, "RequestRateLimitExceeded"), "limits the rate of requests", True),
        (refusal(400, "InvalidRequest", "The request body was too small"), "the service has failed", True),
        (refusal(403, "AccessDenied", "download bandwidth or transaction (Class B) cap exceeded"), "usage cap", False),
        (refusal(403, "AccessDenied", "Unpaid"), r"denied \(AccessDenied: Unpaid\)\. Check", False),
        (refusal(403, "AccountProblem"), "has disabled the account", False),
        (refusal(500, "InternalError"), "check its log and its disk", True),
        ((429, b"", {}), "limits the rate of requests", True),
        ((413, b"<html>", {}), "reverse proxy", False),
        ((404, b"<html>", {}), "does not answer as an S3 service", False),
        ((302, b"", {"Location": "/login"}), "redirects", False),
        (CUT, "the connection to .* breaks", True),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_refused_upload_is_explained_and_repeated_only_if_that_may_help(service, answer, message, is_repeated):
    with pytest.raises(OperationError, match=f"cannot write to s3://bucket/home: .*{message}"):
        service.bucket(answer).put("a", Content(b"x"))
    assert len(service.requests) == 1 + is_repeated * len(s3_client.PAUSES)


def test_throttled_and_cut_uploads_are_sent_again_in_full_within_the_speed_limit(service):
    answers = (refusal(503, "SlowDown", **{"Retry-After": "7"}), (429, b"", {"Retry-After": "99999"}), CUT, OK)
    service.bucket(*answers).put("a", Content(bytes(MIB)))
    assert [len(each.body) for each in service.requests] == [MIB] * 4
    assert service.pacer.pauses == [7, s3_client.MAX_PAUSE, 2]
    assert sum(service.pacer.slices) == 4 * MIB


def test_signatures_use_the_networks_time_and_then_the_services(service):
    later = time.time() + 9 * 86400
    bucket = service.bucket(refusal(403, "RequestTimeTooSkewed", Date=formatdate(later, usegmt=True)), OK)
    bucket.client.clock_offset = -86400
    bucket.put("a", Content(b"x"))
    bucket.put("b", Content(b"x"))
    assert [round((signed_at(each) - later) / 86400) for each in service.requests] == [-10, 0, 0]


@pytest.mark.parametrize(
    "answer",
    [
        refusal(400, "AuthorizationHeaderMalformed", more="<Region>garage</Region>"),
        refusal(301, "PermanentRedirect", **{"x-amz-bucket-region": "garage"}),
    ],
    ids=["body", "header"],
)
def test_the_region_is_learned_without_the_right_to_ask_for_it(service, answer):
    service.bucket(answer, OK).put("a", Content(b"x"))
    assert [each.headers["Authorization"].split("/")[2] for each in service.requests] == ["us-east-1", "garage"]
    assert {each.target for each in service.requests} == {"/bucket/home/a"}


def test_an_upload_has_only_the_headers_that_every_service_accepts(service, authority, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "OTHER")
    monkeypatch.setenv("AWS_SESSION_TOKEN", "other")
    monkeypatch.setattr(s3, "PART", 5 * MIB)
    answers = (refusal(403, "AccessDenied"), STARTED, OK, OK, (200, b"<Result/>", {}), OK)
    bucket = service.bucket(*answers, endpoint=f"https://{service.address}", ca=authority)
    bucket.put("a", Content(bytes(5 * MIB + 1)))
    bucket.put("b", Content(b"x"))
    uploads = [each for each in service.requests if each.method == "PUT"]
    assert [len(each.body) for each in uploads] == [5 * MIB, 1, 1]
    for each in uploads:
        assert {name for name in map(str.lower, each.headers) if "amz" in name} == {
            "x-amz-date",
            "x-amz-content-sha256",
        }
        assert not {"Transfer-Encoding", "Content-Encoding"} & set(each.headers)
        assert "Credential=KEYID/" in each.headers["Authorization"]
        assert "accept-encoding" not in each.headers["Authorization"]
        assert base64.b64decode(each.headers["Content-MD5"]) == hashlib.md5(each.body).digest()


def test_an_error_with_the_status_200_fails_the_upload_and_is_not_hidden_by_a_refused_abort(service, monkeypatch):
    monkeypatch.setattr(s3, "PART", 5 * MIB)
    denied = refusal(403, "AccessDenied")
    with pytest.raises(OperationError, match="the bucket is full"):
        service.bucket(denied, STARTED, OK, OK, refusal(200, "QuotaExceeded"), denied).put("a", Content(bytes(6 * MIB)))
    assert service.requests[-1].method == "DELETE"


@pytest.mark.parametrize("size", [1, 10**9, 10**11, 10**12 + 1])
def test_a_file_has_at_most_a_thousand_parts(size):
    assert s3.part_size(size) * 1000 >= size


def test_a_cut_download_continues_and_is_never_taken_for_a_short_file(service):
    half = (200, bytes(s3.CHUNK), {"Content-Length": s3.CHUNK + 1})
    assert b"".join(service.bucket(half, (206, b"x", {})).get("a")) == bytes(s3.CHUNK) + b"x"
    assert service.requests[1].headers["Range"] == f"bytes={s3.CHUNK}-"
    assert service.pacer.pauses == [s3_client.PAUSES[0]], "a server that restarts needs a moment"
    with pytest.raises(OperationError, match="interrupted"):
        list(service.bucket(half).get("a"))


@pytest.mark.parametrize("tag", ["NextContinuationToken", "NextMarker"])
def test_a_listing_continues_after_an_empty_page_and_leaves_out_folders(service, tag):
    pages = (page(["home/a", "home/d/"], f"<{tag}>1</{tag}>"), page([], f"<{tag}>2</{tag}>"), page(["home/b"]))
    assert dict(service.bucket(*pages).files("")) == {"a": 1, "b": 1}
    assert parse_qs(urlsplit(service.requests[2].target).query)["continuation-token"] == ["2"]


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (page(["home/a"], " "), "repeats a page"),
        (page([], " "), "repeats a page"),
        ((200, b"<html><p>Sign in</html>", {}), "does not answer as an S3 service"),
        ((200, b"<html/>", {}), "does not answer as an S3 service"),
        ((200, b"<!DOCTYPE a [<!ENTITY b 'c'>]>" + page(["&b;"])[1], {}), "does not answer as an S3 service"),
        ((200, b"", {}), "does not answer as an S3 service"),
        ((200, b"<ListBucketResult>", {"Content-Length": 99}), "breaks"),
        (refusal(404, "NoSuchKey"), "NoSuchKey.*Remove the bucket's name from the endpoint"),
    ],
    ids=range(8),
)
def test_a_broken_listing_is_an_error_and_never_a_short_list(service, answer, message):
    with pytest.raises(OperationError, match=message):
        list(service.bucket(answer).files(""))


def test_a_certificate_is_trusted_only_with_its_ca(service, authority):
    endpoint = f"https://{service.address}"
    for ca in ("", new_authority("other").certificate):
        with pytest.raises(OperationError, match=r"is not trusted: .* private CA"):
            service.bucket(OK, endpoint=endpoint, ca=ca).delete("a")
    with pytest.raises(OperationError, match="private CA is damaged"):
        service.bucket(OK, endpoint=endpoint, ca=authority[:99])
    assert not service.requests


def test_a_closed_port_and_a_silent_server_are_told_apart(service, monkeypatch):
    monkeypatch.setattr(s3_transport, "TIMEOUT", 0.05)
    with socket.socket() as own:
        own.bind(("127.0.0.1", 0))
        bucket = service.bucket(endpoint=f"http://127.0.0.1:{own.getsockname()[1]}")
        with pytest.raises(OperationError, match="cannot be reached"):
            bucket.delete("a")
        own.listen(16)
        with pytest.raises(OperationError, match="breaks"):
            bucket.delete("a")


def test_a_proxy_gets_its_login_and_is_bypassed_for_a_private_address(service, monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, f"http://me:p%40ss@{service.address}")
    service.bucket(OK, endpoint="http://s3.invalid").delete("a")
    with pytest.raises(OperationError, match="the proxy does not connect") as error:
        service.bucket((407, b"", {}), endpoint="https://s3.invalid").delete("a")
    assert "me:p" not in str(error.value)
    service.bucket(OK).delete("a")
    proxied, tunnel, direct = service.requests
    assert proxied.target == "http://s3.invalid/bucket/home/a"
    assert tunnel.method == "CONNECT"
    for each in (proxied, tunnel):
        assert base64.b64decode(each.headers["Proxy-Authorization"].split()[1]) == b"me:p@ss"
    assert direct.target == "/bucket/home/a"


@pytest.mark.parametrize(
    ("endpoint", "region", "address"),
    [
        ("s3.eu-west-1.amazonaws.com", "eu-west-1", "bucket.s3.eu-west-1.amazonaws.com/a"),
        ("bucket.s3.eu-west-1.amazonaws.com", "eu-west-1", "bucket.s3.eu-west-1.amazonaws.com/a"),
        ("s3-eu-west-1.amazonaws.com:443", "eu-west-1", "bucket.s3.eu-west-1.amazonaws.com/a"),
        ("s3.dualstack.cn-north-1.amazonaws.com.cn", "cn-north-1", "bucket.s3.dualstack.cn-north-1.amazonaws.com.cn/a"),
        ("s3-accelerate.amazonaws.com", "us-east-1", "bucket.s3-accelerate.amazonaws.com/a"),
        ("oss-cn-shenzhen.aliyuncs.com", "us-east-1", "bucket.oss-cn-shenzhen.aliyuncs.com/a"),
        ("s3.us-west-001.example.com", "us-west-001", "s3.us-west-001.example.com/bucket/a"),
        ("s3.my-home.example", "us-east-1", "s3.my-home.example/bucket/a"),
    ],
)
def test_the_endpoints_name_decides_the_region_and_the_buckets_place(endpoint, region, address):
    """This only builds URLs, and sends nothing."""
    destination = parse_destination("s3://bucket", endpoint=endpoint).with_credentials("KEYID", "hidden")
    url = url_of(destination, "a", {})
    assert (region_of(destination), url.netloc + url.path) == (region, address)


def test_on_aws_the_region_chooses_the_host_and_a_name_with_a_dot_stays_in_the_path():
    destination = parse_destination("s3://my.bucket", endpoint="s3.amazonaws.com", region="eu-west-1")
    assert url_of(destination, "", {}).geturl() == "https://s3.eu-west-1.amazonaws.com/my.bucket"


def test_a_download_outlasts_an_outage_and_many_breaks_while_it_advances(service, monkeypatch):
    cut = (206, bytes(s3.CHUNK), {"Content-Length": s3.CHUNK + 1})
    download = service.bucket(*[cut] * 8, (206, b"x", {})).get("a")
    first = next(download)
    failures = [ConnectionRefusedError(), socket.gaierror()]
    resolve = socket.getaddrinfo

    def fail_at_first(*arguments):
        if failures:
            raise failures.pop()
        return resolve(*arguments)

    monkeypatch.setattr(socket, "getaddrinfo", fail_at_first)
    assert first + b"".join(download) == bytes(8 * s3.CHUNK) + b"x"
    assert not failures


def test_a_deletion_tells_whether_the_bucket_keeps_versions(service):
    bucket = service.bucket((204, b"", {"x-amz-delete-marker": "true"}), (204, b"", {}))
    assert [bucket.delete("a"), bucket.delete("a")] == [True, False]


def test_a_bucket_with_object_lock_gets_its_checksum_without_tls_too(service):
    answer = refusal(400, "InvalidRequest", "Content-MD5 HTTP header is required for Put Object requests")
    service.bucket(answer, OK).put("a", Content(b"x"))
    assert ["Content-MD5" in each.headers for each in service.requests] == [False, True]


def test_keys_are_decoded_only_if_the_service_has_encoded_them_and_tokens_never(service):
    more = "<EncodingType>url</EncodingType><NextContinuationToken>a+%2B/=</NextContinuationToken>"
    bucket = service.bucket(page(["home/a+b%2B"], more), page(["home/c+%20"]))
    assert list(dict(bucket.files(""))) == ["a b+", "c+%20"]
    assert parse_qs(urlsplit(service.requests[1].target).query)["continuation-token"] == ["a+%2B/="]


def test_a_garbled_listing_gives_a_result_or_an_explained_error(service):
    draw = random.Random(1)
    for _ in range(100):
        content = bytearray(b'<?xml version="1.0" encoding="UTF-8"?>' + page(["home/a", "home/b"])[1])
        content[draw.randrange(len(content))] = draw.choice(b"x9<>&/\0\xff")
        with suppress(OperationError):
            assert len(list(service.bucket((200, content, {})).files(""))) <= 2


def test_a_key_that_may_not_list_parts_uploads_an_interrupted_file_from_its_start(service, monkeypatch):
    monkeypatch.setattr(s3, "PART", MIB)
    upload = b"<Bucket>bucket</Bucket><Upload><Key>home/a</Key><UploadId>7</UploadId></Upload>"
    interrupted = (200, b"<ListMultipartUploadsResult>%b</ListMultipartUploadsResult>" % upload, {})
    bucket = service.bucket(interrupted, refusal(403, "AccessDenied"), OK, STARTED, OK, OK, page([]))
    bucket.put("a", Content(bytes(2 * MIB)))
    assert [each.method for each in service.requests] == ["GET", "GET", "DELETE", "POST", "PUT", "PUT", "POST"]


@pytest.mark.parametrize("outage", [600, 2 * MAX_OUTAGE])
def test_a_large_upload_waits_for_the_connection_and_keeps_its_parts(service, monkeypatch, outage):
    resolve = socket.getaddrinfo

    def fail_after_the_first_part(*arguments):
        if len(service.requests) == 3 and time.monotonic() < outage:
            raise socket.gaierror
        return resolve(*arguments)

    monkeypatch.setattr(s3, "PART", MIB)
    monkeypatch.setattr(time, "monotonic", lambda: sum(service.pacer.pauses))
    monkeypatch.setattr(socket, "getaddrinfo", fail_after_the_first_part)
    bucket = service.bucket(page([]), STARTED, OK, OK, page([]))
    if outage < MAX_OUTAGE:
        bucket.put("a", Content(bytes(2 * MIB)))
        assert [each.method for each in service.requests] == ["GET", "POST", "PUT", "PUT", "POST"]
    else:
        with pytest.raises(OutageError, match="cannot be reached any more"):
            bucket.put("a", Content(bytes(2 * MIB)))
        assert time.monotonic() < MAX_OUTAGE + 11


@pytest.mark.parametrize(
    "answers",
    [[(206, b"x", {})], [(206, b"?", {}), WHOLE], [WHOLE, WHOLE]],
    ids=["continued", "wrong bytes", "no ranges"],
)
def test_the_next_download_continues_an_interrupted_one_or_else_starts_again(service, tmp_path, answers):
    destination = service.bucket((200, bytes(s3.CHUNK), {"Content-Length": s3.CHUNK + 1}), CUT)._destination
    service.pacer.advanced = lambda size: None
    worker = Worker(destination, service.pacer)
    service.stack.callback(worker._open_bucket().client.close)
    request = {"action": "get", "name": "a", "path": tmp_path / "a", "clock_offset": 0}
    request |= {"size": s3.CHUNK + 1, "sha256": Content(WHOLE[1]).digest()}
    with pytest.raises(OutageError):
        worker.answer(request, b"")
    service.requests.clear()
    service.server.answers = list(answers)
    worker.answer(request, b"")
    assert service.requests[0].headers["Range"] == f"bytes={s3.CHUNK}-"
    assert len(service.requests) == len(answers)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [WHOLE[1]]
