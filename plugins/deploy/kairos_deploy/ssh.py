"""Runs commands as root on another machine, through the user's own `ssh` and the machine's `sudo`.

Scripts, files and passwords travel on standard input, so no secret is ever an argument. Source: ssh_config(5), sudo(8).
"""

from __future__ import annotations

import asyncio
import re
import shlex
import socket
import sys
from asyncio.subprocess import Process
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from importlib.resources import files
from ipaddress import ip_address
from itertools import chain
from pathlib import Path

from kairos_app.install.machine_steps import MARK, Report, machine_functions, parse_report, script_for
from kairos_core.host.lan_addresses import routed_versions
from kairos_core.system import IS_WINDOWS
from kairos_deploy.processes import MAX_OUTPUT, ConnectionLostError, DeployError, Output, run, started
from kairos_deploy.remote_shell import LOST, SERVE, run_in_shell
from kairos_sdk.host.processes import read_output

LOGIN_TIMEOUT = 60.0
"""Seconds for a login without prompts, including jump hosts."""

STEP_TIMEOUT = 600.0
"""Seconds for one step of remote.sh. Unpacking Kairos onto a slow SD card takes a minute or two."""

_MAX_SOCKET_PATH = 86
"""Bytes. macOS allows 103, and ssh first binds a name that is 17 longer."""

# No part starts with a hyphen or has a shell's special characters: ssh puts both parts into a ProxyCommand.
_DESTINATION = re.compile(r"(ssh://)?(\w[\w.+@-]*@)?[\w:\[][\w.:%+\[\]-]*", re.ASCII)
_DROPPED_AT_ONCE = re.compile(r"Not allowed at this time|kex_exchange_identification|Connection (reset|closed) by ")
"""What ssh prints if the server drops it before the login. Source: sshd_config(5), PerSourcePenalties."""

_IPV6_URL = re.compile(r"ssh://(.*@)?\[(.+)\](?::(\d+))?")
_OPTIONS = ("ClearAllForwardings=yes", "RemoteCommand=none", "ConnectTimeout=15", "ServerAliveInterval=15")
_SHARED = ("BatchMode=yes", "ControlMaster=no")
_NO_PASSWORDS = ("PasswordAuthentication=no", "KbdInteractiveAuthentication=no")
# The session ends with our standard input, so the connection cannot outlive this process.
_HOLD = "exec cat >/dev/null"
_GREET = f"echo; echo {MARK}`id -u` $SSH_CONNECTION"
_TRY_SUDO = "sh -c 'echo; sudo -n true 2>&1'"


class PromptNeededError(DeployError):
    """The login might succeed if ssh could ask about a new host key, or for the passphrase of a key."""


class SudoPasswordError(DeployError):
    """sudo has refused, and a password, or another one, may help."""


def remote_functions() -> str:
    """Return the text of all steps: those that `kairos install` has too, and remote.sh."""
    return f"{machine_functions()}\n{files(__package__).joinpath('remote.sh').read_text('utf-8')}"


def checked_destination(text: str) -> str:
    """Return an SSH destination after checking that ssh cannot read it as an option or command. Raises ValueError."""
    if not _DESTINATION.fullmatch(text):
        raise ValueError(f"{text!a} is not a valid host. Write HOST, USER@HOST or ssh://USER@HOST:PORT.")
    if re.fullmatch(r"([^:/]+|[^/]*\]):\d+", text):
        raise ValueError(f"ssh accepts a port only in a URL. Write ssh://{text}.")
    _target_of(text)
    return text


def control_socket_in(directory: Path, name: str) -> Path | None:
    """Return a path for ssh's ControlMaster, or None if ssh cannot share a login there."""
    path = directory / name
    is_usable = len(bytes(path)) <= _MAX_SOCKET_PATH and not {"%", "$"} & set(str(path))  # ssh would expand them
    return path if is_usable and not IS_WINDOWS else None


class Connection:
    """One SSH login, which all commands for a machine share.

    With a control socket, each command has its own `ssh` process. Without one, the commands take turns in one shell.
    """

    def __init__(self, destination: str, control_socket: Path | None) -> None:
        self.destination = checked_destination(destination)
        self.server_address = ""  # the address at which the machine received the login
        self._socket = control_socket
        self._stack = AsyncExitStack()
        self._sudo = ""
        self._password = b""
        self._uid = 0
        self._target = _target_of(destination)
        self._shell: Process | None = None
        self._turn = asyncio.Lock()

    def shell_command(self, command: str = "", *, as_root: bool = False) -> str:
        """Return a command line with which the user can run a shell command on the machine, or log in there."""
        if as_root and self._uid:  # sudo may ask for a password
            return shlex.join(["ssh", "-t", *self._target, "sudo", *command.split()])
        return shlex.join(["ssh", *self._target, *command.split()])

    async def open(self, *, may_prompt: bool = False) -> None:
        """Log in over SSH. If `may_prompt` is set, ssh may ask about a host key or passphrase. Raises DeployError."""
        sharing, session = ("ControlMaster=yes", _HOLD) if self._socket else ("ControlMaster=no", SERVE)
        options = (*(_NO_PASSWORDS if may_prompt else ("BatchMode=yes",)), sharing, "ControlPersist=no")
        ssh = self._ssh(options, f"sh -c '{_GREET}; {session}'")
        await self.close()
        master = await self._stack.enter_async_context(started(ssh, may_prompt=may_prompt))
        errors = asyncio.create_task(read_output(master.stderr, MAX_OUTPUT))
        self._stack.callback(errors.cancel)
        assert master.stdout is not None
        try:
            async with asyncio.timeout(None if may_prompt else LOGIN_TIMEOUT):
                async for line in master.stdout:
                    if line.startswith(MARK.encode()):
                        uid, *connection = line.decode(errors="replace").split()
                        self._uid = int(uid.removeprefix(MARK))
                        self._sudo = self._sudo or ("sudo -n " if self._uid else "")
                        self.server_address = "".join(connection[2:3])
                        if not self._socket:
                            errors.cancel()  # from now on, the error output belongs to the commands
                            await asyncio.wait({errors})
                            self._shell = master
                        return
                raise _login_error(shlex.join(self._target), Output(await master.wait(), "", await errors))
        except TimeoutError, ValueError:  # ValueError: an endless line, or no user id
            raise DeployError(
                f"the SSH login did not start a shell. Check that this works: {self.shell_command('id')}"
            ) from None

    async def close(self) -> None:
        self._shell = None
        await self._stack.aclose()
        if self._socket:  # a killed ssh leaves it behind, and the next login could not be shared
            self._socket.unlink(missing_ok=True)

    def copy_command(self, path: str, target: Path) -> str:
        """Return the shell command that copies a secret file from the machine, or "" if sudo would ask for a password.

        It does not overwrite a file.
        """
        if sys.platform == "win32" or self._password:
            return ""
        read = shlex.join(["ssh", *self._target, *(["sudo"] if self._uid else []), "cat", path])
        return f"(umask 077; set -C; mkdir -p {shlex.quote(str(target.parent))}; {read} >{shlex.quote(str(target))})"

    async def check_sudo(self, password: str | None = None) -> None:
        """Check that commands can run as root, and keep the password for them. Raises DeployError."""
        if password is not None:
            # With -k, sudo reads the password every time, so the command never receives it as input.
            self._password = f"{password}\n".encode()
            self._sudo = "sudo -S -k -p '' "
        output = await self._as_root("true", b"", LOGIN_TIMEOUT)
        if output.code == 0:
            return
        if output.code == 127:
            raise DeployError("sudo is not installed. Install it, or log in as root.")
        if password is not None:
            raise SudoPasswordError(f"sudo refused: {output.reason}")
        if await self._sudo_needs_terminal():
            fix = rf"echo Defaults:#{self._uid} \!requiretty | sudo tee /etc/sudoers.d/kairos"
            raise DeployError(
                "sudo works only on a terminal there (requiretty), and files cannot be copied through one. Log in as "
                f"root, or turn that off for this user: {shlex.join(['ssh', '-t', *self._target, fix])}"
            )
        raise SudoPasswordError(
            f"sudo needs a password ({output.reason}). Run this command on a terminal, allow this user to run sudo "
            "with NOPASSWD, or log in as root."
        )

    async def _sudo_needs_terminal(self) -> bool:
        """Return True if sudo answers differently on a terminal. Its words depend on its maker and the language."""
        answers = []
        for terminal in ("-T", "-tt"):
            output = await run(self._ssh(_SHARED, _TRY_SUDO, terminal), timeout=LOGIN_TIMEOUT)
            if output.code == LOST:  # the server gives no terminal
                return False
            answers.append((output.code, output.stdout.split()[-3:]))
        return answers[0] != answers[1]

    async def step(self, *call: str, timeout: float | None = STEP_TIMEOUT) -> Report:
        """Call a function of remote.sh as root. Raises DeployError."""
        output = await self._as_root("sh -s", script_for(remote_functions(), call), timeout)
        if output.code:
            raise DeployError(output.reason)
        return parse_report(output.stdout)

    async def upload(self, source: Path | bytes, target: str) -> None:
        """Write a file that only root can read. Raises DeployError."""
        command = shlex.join(["sh", "-c", f"umask 077 && cat >{shlex.quote(target)}"])
        output = await self._as_root(command, source, None)
        if output.code:
            raise DeployError(f"cannot write {target}: {output.reason}")

    async def dialed_address(self) -> str:
        """Return the IP address that ssh connects to, or "" if it uses a jump host or a proxy."""
        output = await run(["ssh", "-G", *self._target], timeout=LOGIN_TIMEOUT)
        settings = dict(line.partition(" ")[::2] for line in output.stdout.splitlines())
        if "hostname" in settings and not settings.keys() & {"proxyjump", "proxycommand"}:
            with suppress(OSError, UnicodeError):
                found = await asyncio.to_thread(socket.getaddrinfo, settings["hostname"], None)
                return str(found[0][4][0])
        return ""

    async def _as_root(self, command: str, source: Path | bytes, timeout: float | None) -> Output:
        size, chunks = _contents(source)
        command = f"{self._sudo}{command}"
        stdin = chain([self._password], chunks)
        if self._socket:
            output = await run(self._ssh(_SHARED, command), stdin, timeout)
        else:
            output = await self._in_shell(command, stdin, len(self._password) + size, timeout)
        if output.code == LOST:
            raise ConnectionLostError(
                f"the SSH connection was lost ({output.reason}). Run the command again to continue."
            )
        return output

    async def _in_shell(self, command: str, stdin: Iterable[bytes], size: int, timeout: float | None) -> Output:
        async with self._turn:
            if self._shell is None:
                await self.open()
            shell = self._shell
            self._shell = None  # after an unfinished command, the next one logs in again
            assert shell is not None
            try:
                output = await asyncio.wait_for(run_in_shell(shell, command, stdin, size), timeout)
            except TimeoutError:
                raise DeployError(f"ssh did not finish within {timeout:g} s") from None
            if output.code != LOST:
                self._shell = shell
            return output

    def _ssh(self, options: Iterable[str], command: str, terminal: str = "-T") -> list[str]:
        flags = (f"-o{option}" for option in (*options, *_OPTIONS))
        *port, host = self._target
        return ["ssh", terminal, "-x", "-S", str(self._socket or "none"), *flags, *port, "--", host, command]


def _target_of(destination: str) -> list[str]:
    """Return the arguments that name a destination to ssh, which accepts no IPv6 address in a URL."""
    if url := _IPV6_URL.fullmatch(destination):
        return [*(["-p", url[3]] if url[3] else []), checked_destination(f"{url[1] or ''}{url[2]}")]
    return [destination]


def _contents(source: Path | bytes) -> tuple[int, Iterable[bytes]]:
    return (len(source), [source]) if isinstance(source, bytes) else (source.stat().st_size, _chunks(source))


def _chunks(file: Path) -> Iterator[bytes]:
    try:
        with file.open("rb") as stream:
            yield from iter(partial(stream.read, 1 << 18), b"")
    except OSError as error:
        raise DeployError(f"cannot read {file}: {error.strerror}") from None


def _login_error(destination: str, output: Output) -> DeployError:
    text = output.stderr
    if "IDENTIFICATION HAS CHANGED" in text:
        return DeployError(f"the machine's SSH host key has changed. {_changed_key_advice(destination, text)}")
    if "Host key verification failed" in text:
        return PromptNeededError(f"the machine's SSH host key is unknown. Check and accept it once: ssh {destination}")
    if re.search(r"Permission denied \(.*(password|keyboard-interactive)", text):
        return PromptNeededError(
            f"the machine asks for a password. Install your SSH key on it: ssh-copy-id {destination}"
        )
    if "Permission denied (" in text:
        return PromptNeededError(
            "the machine accepts none of your SSH keys. Check the user name, and load the key: ssh-add"
        )
    advice = _missing_version_advice(text) or f"Check that this works: ssh {destination} id"
    if _DROPPED_AT_ONCE.search(text):
        penalty = "If logins have just failed, wait: OpenSSH 9.8 and later block their source for up to 10 minutes."
        advice = f"{penalty} {advice}"
    return DeployError(f"cannot log in: {output.reason.rstrip('.')}. {advice}")


def _missing_version_advice(errors: str) -> str:
    """Return advice if ssh has no route to a host because this computer lacks its IP version, and otherwise ""."""
    failed = re.search(r"connect to host (\S+) port \d+: (Network is unreachable|No route|Address family)", errors)
    own = routed_versions() if failed else frozenset()
    if not failed or len(own) != 1:
        return ""
    ours, missing = (4, 6) if 4 in own else (6, 4)
    try:
        needs_it = ip_address(failed[1]).version == missing
    except ValueError:  # a name; a default route rules this error out for the version that this computer has
        needs_it = failed[2] != "No route"
    if not needs_it:
        return ""
    return f"This computer has no IPv{missing}. Use a network that has it, or an IPv{ours} address of the machine."


def _changed_key_advice(destination: str, errors: str) -> str:
    """Take the name and the file from ssh's message: an alias, a port or a jump host changes them."""
    name = re.search(r"Host key for ([\w\[][\w.:%\[\]-]*) has changed", errors, re.ASCII)
    file = re.search(r"^Offending \S+ key in (.+):\d+\s*$", errors, re.MULTILINE)
    if not (name and file):
        return f"If you have reinstalled it, use `ssh-keygen -R HOST`. For the details, run: ssh {destination}"
    command = shlex.join(["ssh-keygen", "-R", name[1], "-f", file[1]])
    return f"If you have reinstalled it, forget the old key: {command}"
