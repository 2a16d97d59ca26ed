"""Tests the client against three `kv_server` processes. Run it with `.ci/python`."""

import contextlib
import json
import os
import select
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from client import Client, InDoubt
from connection import Connection, Error, Secret
from kv_client import Store

PROGRAMS = Path(os.environ["QUORATE_PROGRAMS"])
LOGS = Path(os.environ["QUORATE_LOGS"])
# Only a failing test waits this long.
TIMEOUT = 60


def quorate(*arguments, check=True):
    """Runs the `quorate` CLI and returns its stdout."""
    return subprocess.run([PROGRAMS / "quorate", *arguments], check=check, stdout=subprocess.PIPE).stdout


def create_secrets(directory):
    """Creates `cluster.secret` and `client.secret` for a new cluster, and returns the client secret."""
    directory.mkdir(exist_ok=True)
    quorate("secret", "new", directory / "cluster.secret")
    quorate("secret", "derive", directory / "client.secret", "--role", "client", "--from", directory / "cluster.secret")
    return Secret.from_file(directory / "client.secret")


def free_addresses(count):
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@contextlib.contextmanager
def lost_replies(reply, actions):
    """For each action, drops one response that contains `reply`, runs the action, and resets the connection."""
    request, pending = Connection.request, list(actions)

    def lossy_request(connection, *arguments):
        response = request(connection, *arguments)
        if pending and reply in response:
            with mock.patch.object(Connection, "request", request):
                pending.pop(0)()
            raise ConnectionResetError("response dropped by the test")
        return response

    with mock.patch.object(Connection, "request", lossy_request):
        yield
    assert not pending, f"the client got {reply} only {len(actions) - len(pending)} times"


class ClientTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.secret = create_secrets(cls.directory)
        cls.addresses = free_addresses(3)
        cls.servers = {}
        for address in cls.addresses:
            cls.start_server(address)

    @classmethod
    def start_server(cls, address):
        name = address.replace(":", "-")
        options = ["--listen", address, "--cluster", ",".join(cls.addresses)]
        options += ["--data", cls.directory / name, "--secret-file", cls.directory / "cluster.secret"]
        with open(LOGS / f"{name}.log", "a") as log:
            cls.servers[address] = subprocess.Popen([PROGRAMS / "examples/kv_server", *options], stderr=log)
        cls.addClassCleanup(cls.servers[address].wait)
        cls.addClassCleanup(cls.servers[address].kill)

    def setUp(self):
        self.store = self.connect(self.addresses)
        self.store.put("lock", "free")

    def connect(self, addresses, secret=None):
        client = Client(addresses, secret or self.secret, TIMEOUT)
        self.addCleanup(client.close)
        return Store(client)

    def leader(self):
        options = ["--server", ",".join(self.addresses), "--secret-file", self.directory / "cluster.secret"]
        for _ in range(10 * TIMEOUT):
            # Ignore the exit status, which is nonzero for any problem, such as a server that is still starting.
            status = json.loads(quorate("status", "--json", *options, check=False) or "{}")
            if leader := status.get("leader"):
                return status["addresses"][str(leader)]
            time.sleep(0.1)
        self.fail("the cluster has no leader")

    def test_wrong_secret_is_rejected(self):
        intruder = self.connect(self.addresses, create_secrets(self.directory / "other"))
        with self.assertRaisesRegex(Error, "different secret"):
            intruder.put("lock", "stolen")
        self.assertEqual(self.store.get("lock"), "free")

    def test_put_is_visible_on_every_server(self):
        # The long value needs several encrypted records in both directions.
        for value in ["", "grün", "long " * 40_000]:
            self.store.put("color", value)
            for address in self.addresses:
                self.assertEqual(self.connect([address]).get("color"), value)
        self.assertIsNone(self.store.get("missing"))
        self.assertFalse(self.store.swap("lock", "taken", old="broken"))
        with self.assertRaisesRegex(Error, "unknown command"):
            self.store.client.call({"Launch": {}})

    def test_command_line_puts_and_gets(self):
        program = [sys.executable, Path(__file__).with_name("kv_client.py")]
        program += ["--servers", ",".join(self.addresses), "--secret-file", self.directory / "client.secret"]
        self.assertEqual(subprocess.check_output([*program, "color", "red"]), b"done\n")
        self.assertEqual(subprocess.check_output([*program, "color"]), b"red\n")

    def test_exactly_once_with_lost_replies_and_leader_crash(self):
        leader = self.leader()
        # This client has to learn the addresses of the other servers.
        caller = self.connect([leader])
        seen = []

        # Release the lock after each attempt, so that a command applied twice would visibly reacquire it.
        def release():
            seen.append(self.store.get("lock"))
            self.store.put("lock", "free")

        def kill_leader_and_release():
            self.servers[leader].kill()
            self.servers[leader].wait()
            self.addCleanup(self.start_server, leader)
            release()

        with lost_replies(b"Done", [kill_leader_and_release, release, release]):
            self.assertTrue(caller.swap("lock", "taken", old="free"))
        self.assertEqual(seen + [caller.get("lock")], ["taken", "free", "free", "free"])

    def end_session(self, client):
        """Closes a client's session on the servers, as if it had expired."""
        other = self.connect(self.addresses).client
        other.session = client.session
        other.close()

    def test_address_without_a_port_is_rejected(self):
        with self.assertRaisesRegex(Error, "host:port"):
            Client(["localhost"], self.store.client.secret)

    def test_expired_session_is_replaced_unless_reply_was_lost(self):
        self.end_session(self.store.client)
        self.assertTrue(self.store.swap("lock", "taken", old="free"))
        with lost_replies(b"Done", [lambda: self.end_session(self.store.client)]), self.assertRaises(InDoubt):
            self.store.swap("lock", "free", old="taken")
        self.assertEqual(self.store.get("lock"), "free")

    def test_command_succeeds_after_disconnect_and_session_expiry(self):
        client = self.store.client
        self.end_session(client)
        # This makes the server close the connection, as it does after ten idle minutes or on restart.
        client.connection.socket.shutdown(socket.SHUT_WR)
        select.select([client.connection.socket], [], [], TIMEOUT)
        self.assertTrue(self.store.swap("lock", "taken", old="free"))

    def test_connection_and_session_are_renewed_after_eleven_idle_minutes(self):
        client = self.store.client
        connection, session = client.connection, client.session
        # A router drops idle connections silently, so the client must rely on elapsed time.
        with mock.patch("time.time", return_value=time.time() + 11 * 60):
            self.assertTrue(self.store.swap("lock", "taken", old="free"))
        self.assertIsNot(client.connection, connection)
        self.assertNotEqual(client.session, session)


if __name__ == "__main__":
    unittest.main()
