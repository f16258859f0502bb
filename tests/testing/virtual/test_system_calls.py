"""Each check runs on the real system and on a simulated machine, so the two agree on what Kairos relies on."""

import asyncio
import datetime
import errno
import fcntl
import os
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from kairos_core.host import netlink
from kairos_sdk.host.linux import pidfd_open
from kairos_sdk.host.processes import child_process

CHECKS = {}
LOOPBACK = "127.0.0.1"
PIPE = subprocess.PIPE


def check(function):
    CHECKS[function.__name__] = function
    return function


def python(code):
    return sys.executable, "-S", "-c", code


def error_of(function, *arguments):
    with pytest.raises(OSError) as raised:
        function(*arguments)
    return errno.errorcode[raised.value.errno]


def connected_pair():
    with socket.create_server((LOOPBACK, 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        return client, listener.accept()[0]


@check
async def a_stream_keeps_its_order_and_ends_after_its_data(directory):
    client, server = connected_pair()
    with client, server:
        client.sendall(b"one")
        client.sendall(b"two")
        client.shutdown(socket.SHUT_WR)
        assert server.recv(2) == b"on"
        with server.makefile("rb") as file:
            assert file.read() == b"etwo"
        server.sendall(b"back")
        assert client.recv(10) == b"back"
        assert server.getpeername() == client.getsockname()


@check
async def a_closed_port_refuses_and_a_used_one_cannot_be_bound(directory):
    with socket.create_server((LOOPBACK, 0)) as listener, socket.socket() as second:
        address = listener.getsockname()
        assert error_of(second.bind, address) == "EADDRINUSE"
        assert error_of(second.bind, ("192.0.2.1", 0)) == "EADDRNOTAVAIL"
    assert error_of(socket.create_connection, address) == "ECONNREFUSED"


@check
async def a_read_without_data_blocks_or_times_out(directory):
    client, server = connected_pair()
    with client, server:
        client.setblocking(False)
        assert error_of(client.recv, 1) == "EAGAIN"
        client.settimeout(0.01)
        with pytest.raises(TimeoutError):
            client.recv(1)
    assert error_of(client.recv, 1) == "EBADF"


@check
async def writing_to_a_closed_peer_fails_the_second_time(directory):
    client, server = connected_pair()
    with client:
        server.close()
        assert client.recv(1) == b""
        client.send(b"lost")
        await asyncio.sleep(0.05)
        assert error_of(client.send, b"again") == "EPIPE"


@check
async def datagrams_keep_their_bounds_and_their_source(directory):
    with socket.socket(type=socket.SOCK_DGRAM) as sender, socket.socket(type=socket.SOCK_DGRAM) as receiver:
        receiver.bind((LOOPBACK, 0))
        sender.sendto(b"too long", receiver.getsockname())
        sender.sendto(b"next", receiver.getsockname())
        assert receiver.recvfrom(3) == (b"too", (LOOPBACK, sender.getsockname()[1]))
        assert receiver.recv(100) == b"next"


@check
async def a_unix_socket_leaves_a_file_that_refuses(directory):
    path = str(directory / "socket")
    with socket.socket(socket.AF_UNIX) as client:
        assert error_of(client.connect, path) == "ENOENT"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
    assert Path(path).is_socket()
    with socket.socket(socket.AF_UNIX) as other:
        assert error_of(other.bind, path) == "EADDRINUSE"
        assert error_of(other.connect, path) == "ECONNREFUSED"


@check
async def asyncio_streams_carry_a_megabyte(directory):
    async def echo(reader, writer):
        writer.write(await reader.read())
        writer.close()

    data = os.urandom(1 << 20)
    async with await asyncio.start_server(echo, LOOPBACK, 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(data)
        writer.write_eof()
        assert await reader.read() == data
        writer.close()
        await writer.wait_closed()


@check
async def netlink_lists_the_loopback_interface(directory):
    found = netlink.find_interface("lo")
    assert (found.index, found.mtu) == (1, 65536)
    assert "127.0.0.1/8" in [str(each.own) for each in found.addresses]


@check
async def a_child_gets_input_and_environment_and_returns_output_and_a_code(directory):
    code = "import os, sys; print(sys.stdin.read() + os.environ['WORD'], sys.argv[1]); sys.exit('failed')"
    options = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "env": {"WORD": "two"}}
    async with child_process(*python(code), "three", **options) as child:
        assert tuple(await child.communicate(b"one ")) == (b"one two three\n", b"failed\n")
        assert child.returncode == 1
    assert "WORD" not in os.environ
    done = subprocess.run(python("print(input())"), input="text", capture_output=True, text=True, check=True)
    assert done.stdout == "text\n"


@check
async def a_missing_program_and_a_timeout_raise(directory):
    assert error_of(subprocess.run, ["no-such-program"]) == "ENOENT"
    with pytest.raises(subprocess.TimeoutExpired):
        subprocess.run(python("import time; time.sleep(60)"), timeout=0.1, check=False)


@check
async def a_handler_runs_and_a_killed_process_cleans_nothing_up(directory):
    code = (
        "import signal, sys, time\n"
        "signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))\n"
        "try: print('ready'); sys.stdout.flush(); time.sleep(60)\n"
        "finally: print('cleaned')"
    )
    for number, expected in ((signal.SIGTERM, (7, b"cleaned\n")), (signal.SIGKILL, (-9, b""))):
        async with child_process(*python(code), stdout=PIPE) as child:
            await child.stdout.readline()
            os.kill(child.pid, number)
            assert (await child.wait(), await child.stdout.read()) == expected
        assert error_of(os.kill, child.pid, 0) == "ESRCH"


@check
async def a_pidfd_becomes_readable_at_the_exit(directory):
    async with child_process(*python("input()"), stdin=PIPE, stderr=subprocess.DEVNULL) as child:
        ended = asyncio.Event()
        descriptor = pidfd_open(child.pid)
        asyncio.get_running_loop().add_reader(descriptor, ended.set)
        await asyncio.sleep(0.05)
        assert not ended.is_set()
        assert "input()" in Path(f"/proc/{child.pid}/cmdline").read_text()
        child.stdin.close()
        await ended.wait()
        asyncio.get_running_loop().remove_reader(descriptor)
        os.close(descriptor)


@check
async def the_locks_of_a_killed_process_are_released(directory):
    code = (
        "import fcntl, sqlite3, sys, time\n"
        "file = open(sys.argv[1] + '/lock', 'w'); fcntl.flock(file, fcntl.LOCK_EX)\n"
        "database = sqlite3.connect(sys.argv[1] + '/db'); database.execute('CREATE TABLE numbers (n)')\n"
        "database.execute('INSERT INTO numbers VALUES (1)'); database.commit()\n"
        "database.execute('INSERT INTO numbers VALUES (2)')\n"
        "print(flush=True); time.sleep(60)"
    )
    with (directory / "lock").open("w") as file:
        async with child_process(*python(code), directory, stdout=PIPE) as child:
            await child.stdout.readline()
            assert error_of(fcntl.flock, file, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    with closing(sqlite3.connect(directory / "db")) as database:
        assert database.execute("SELECT n FROM numbers").fetchall() == [(1,)]


@check
async def errors_links_and_listings_name_the_paths_of_the_process(directory):
    with pytest.raises(FileNotFoundError) as raised:
        (directory / "missing").read_text()
    assert raised.value.filename == str(directory / "missing")
    assert error_of(os.stat, "") == "ENOENT"
    (directory / "file").write_text("text")
    (directory / "link").symlink_to(directory / "file")
    assert (directory / "link").readlink() == directory / "file"
    assert (directory / "link").read_text() == "text"
    assert sorted(directory.glob("**/*l*")) == [directory / "file", directory / "link"]
    with os.scandir(directory) as entries:
        assert {each.path: each.is_symlink() for each in entries} == {
            f"{directory}/file": False,
            f"{directory}/link": True,
        }


@check
async def files_and_directories_have_the_time_of_their_last_change(directory):
    file = directory / "file"
    for change in (file.touch, lambda: file.rename(directory / "other"), (directory / "other").unlink):
        os.utime(directory, (0, 0))
        assert directory.stat().st_mtime == 0
        change()
        assert directory.stat().st_mtime == pytest.approx(time.time(), abs=60)
    file.touch()
    os.utime(file, ns=(0, 5))
    assert file.stat().st_mtime_ns == 5
    file.write_text("new")
    assert file.stat().st_mtime == pytest.approx(datetime.datetime.now(datetime.UTC).timestamp(), abs=60)


@check
async def a_pipe_ends_with_its_writer_and_breaks_without_its_reader(directory):
    reading, writing = os.pipe()
    with ThreadPoolExecutor(1) as pool, open(reading, "rb") as reader:
        everything = pool.submit(reader.read)
        with open(writing, "wb") as writer:
            writer.write(b"text")
        assert everything.result() == b"text"
    reading, writing = os.pipe()
    os.close(reading)
    with pytest.raises(BrokenPipeError), open(writing, "wb") as writer:
        writer.write(b"text")


@check
async def threads_have_their_own_values_and_one_worker_keeps_the_order(directory):
    local = threading.local()
    local.name = "main"
    seen = []
    with ThreadPoolExecutor(1) as pool:
        pool.submit(time.sleep, 0.01)
        for number in range(20):
            pool.submit(seen.append, number)
        pool.submit(lambda: seen.append(hasattr(local, "name")))
    assert seen == [*range(20), False]
    event = threading.Event()
    assert not event.wait(0.01)
    threading.Timer(0.01, event.set).start()
    assert event.wait(60)


def certificate(key, issuer_key, days):
    """Return the certificate of an authority, or of a server at the loopback address that ends after `days`."""
    now = datetime.datetime.now(datetime.UTC)
    is_authority = key is issuer_key
    issuer, server = (x509.Name.from_rfc4514_string(name) for name in ("CN=authority", "CN=server"))
    dates = (now - datetime.timedelta(days=9), now + datetime.timedelta(days=days))
    builder = x509.CertificateBuilder(issuer, issuer if is_authority else server, key.public_key(), 1, *dates)
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(LOOPBACK))]), critical=False)
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def handshake(server_file, authority, host):
    """Return why a client rejects a server, or ""."""
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(server_file)
    trusting = ssl.create_default_context(cadata=authority.decode())
    trusting.verify_flags &= ~ssl.VERIFY_X509_STRICT
    client, server = connected_pair()
    accepted = serving.wrap_socket(server, server_side=True, do_handshake_on_connect=False)
    with client, accepted, ThreadPoolExecutor(1) as pool:
        answered = pool.submit(accepted.do_handshake)
        try:
            with trusting.wrap_socket(client, server_hostname=host):
                answered.result()
        except ssl.SSLCertVerificationError as error:
            return error.verify_message
    return ""


@check
async def a_client_checks_the_issuer_the_dates_and_the_name(directory):
    ours, theirs, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (directory / "valid").write_bytes(certificate(key, ours, 1) + private)
    (directory / "expired").write_bytes(certificate(key, ours, -1) + private)
    authority = certificate(ours, ours, 9)
    assert handshake(directory / "valid", authority, LOOPBACK) == ""
    assert handshake(directory / "expired", authority, LOOPBACK) == "certificate has expired"
    assert handshake(directory / "valid", authority, "127.0.0.2").startswith("IP address mismatch")
    assert handshake(directory / "valid", certificate(theirs, theirs, 9), LOOPBACK)


@check
async def a_client_sees_when_the_certificate_of_its_server_expires(directory):
    ours = ec.generate_private_key(ec.SECP256R1())
    key = ec.generate_private_key(ec.SECP256R1())
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    served = certificate(key, ours, 1)
    (directory / "valid").write_bytes(served + private)
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(directory / "valid")
    trusting = ssl.create_default_context(cadata=certificate(ours, ours, 9).decode())
    trusting.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def accept(listener):
        accepted = serving.wrap_socket(listener.accept()[0], server_side=True, do_handshake_on_connect=False)
        accepted.do_handshake()
        return accepted

    with socket.create_server((LOOPBACK, 0)) as listener:
        connecting = asyncio.open_connection(*listener.getsockname(), ssl=trusting)
        accepted, (_, writer) = await asyncio.gather(asyncio.to_thread(accept, listener), connecting)
    with accepted:
        expiry = ssl.cert_time_to_seconds(writer.get_extra_info("peercert")["notAfter"])
        writer.transport.abort()
    assert expiry == x509.load_pem_x509_certificate(served).not_valid_after_utc.timestamp()


@check
async def a_directory_is_listed_by_its_descriptor(directory):
    (directory / "listed/inner").mkdir(parents=True)
    descriptor = os.open(directory / "listed", os.O_RDONLY | os.O_DIRECTORY | os.O_NOATIME)
    assert os.listdir(descriptor) == ["inner"]
    os.close(descriptor)


@check
async def a_task_that_blocks_does_not_disturb_the_tasks_of_another_loop(directory):
    async def block():
        task = asyncio.current_task()
        time.sleep(0.1)
        return asyncio.current_task() is task

    async with asyncio.timeout(5):
        results = await asyncio.gather(asyncio.to_thread(asyncio.run, block()), asyncio.sleep(0.05, "woken"))
    assert results == [True, "woken"]


async def on_a_machine(lab, name):
    machine = await lab.add("node-1")
    await machine.call(lambda: asyncio.run(CHECKS[name](Path("/root"))))


@pytest.mark.parametrize("name", CHECKS)
async def test_on_the_real_system(name, tmp_path_factory):
    await CHECKS[name](tmp_path_factory.mktemp("short"))  # the path of a socket has at most 107 bytes


@pytest.mark.simulation
@pytest.mark.parametrize("name", CHECKS)
def test_on_a_simulated_machine(runner, name):
    runner.run(on_a_machine, name)
