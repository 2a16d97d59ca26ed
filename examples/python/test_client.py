"""Tests the client with three processes of `kv_server`. Run it with `.ci/python`."""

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
# Only a test that fails waits this long.
TIMEOUT = 60


def quorate(*arguments, check=True):
    """Runs the command `quorate`, and returns what it prints."""
    return subprocess.run([PROGRAMS / "quorate", *arguments], check=check, stdout=subprocess.PIPE).stdout


def create_secrets(folder):
    """Creates the files `cluster.secret` and `client.secret` of a new cluster, and returns the client's secret."""
    folder.mkdir(exist_ok=True)
    quorate("secret", "new", folder / "cluster.secret")
    quorate("secret", "derive", folder / "client.secret", "--role", "client", "--from", folder / "cluster.secret")
    return Secret.from_file(folder / "client.secret")


def free_addresses(count):
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@contextlib.contextmanager
def lost_replies(reply, actions):
    """For each action, breaks the connection in place of one response that contains `reply`, and runs the action."""
    request, pending = Connection.request, list(actions)

    def lossy_request(connection, *arguments):
        response = request(connection, *arguments)
        if pending and reply in response:
            with mock.patch.object(Connection, "request", request):
                pending.pop(0)()
            raise ConnectionResetError("the test has dropped the response")
        return response

    with mock.patch.object(Connection, "request", lossy_request):
        yield
    assert not pending, f"the client got {reply} only {len(actions) - len(pending)} times"


class ClientTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.secret = create_secrets(cls.folder)
        cls.addresses = free_addresses(3)
        cls.servers = {}
        for address in cls.addresses:
            cls.start_server(address)

    @classmethod
    def start_server(cls, address):
        name = address.replace(":", "-")
        options = ["--listen", address, "--cluster", ",".join(cls.addresses)]
        options += ["--data", cls.folder / name, "--secret-file", cls.folder / "cluster.secret"]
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
        options = ["--server", ",".join(self.addresses), "--secret-file", self.folder / "cluster.secret"]
        for _ in range(10 * TIMEOUT):
            # The command also exits with an error if it has found a problem, such as a server that is still starting.
            status = json.loads(quorate("status", "--json", *options, check=False) or "{}")
            if leader := status.get("leader"):
                return status["addresses"][str(leader)]
            time.sleep(0.1)
        self.fail("the cluster has no leader")

    def test_wrong_secret_is_rejected(self):
        stranger = self.connect(self.addresses, create_secrets(self.folder / "other"))
        with self.assertRaisesRegex(Error, "another secret"):
            stranger.put("lock", "stolen")
        self.assertEqual(self.store.get("lock"), "free")

    def test_every_server_reads_what_was_put(self):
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
        program += ["--servers", ",".join(self.addresses), "--secret-file", self.folder / "client.secret"]
        self.assertEqual(subprocess.check_output([*program, "color", "red"]), b"done\n")
        self.assertEqual(subprocess.check_output([*program, "color"]), b"red\n")

    def test_command_takes_effect_once_although_replies_are_lost_and_the_leader_is_killed(self):
        leader = self.leader()
        # This client has to learn the addresses of the other servers.
        caller = self.connect([leader])
        seen = []

        # The lock is released after each attempt, so a command that takes effect again would take it again.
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
        """Ends the session of a client on the servers, as its timeout would."""
        other = self.connect(self.addresses).client
        other.session = client.session
        other.close()

    def test_address_without_a_port_is_rejected(self):
        with self.assertRaisesRegex(Error, "host:port"):
            Client(["localhost"], self.store.client.secret)

    def test_ended_session_is_replaced_unless_a_reply_was_lost(self):
        self.end_session(self.store.client)
        self.assertTrue(self.store.swap("lock", "taken", old="free"))
        with lost_replies(b"Done", [lambda: self.end_session(self.store.client)]), self.assertRaises(InDoubt):
            self.store.swap("lock", "free", old="taken")
        self.assertEqual(self.store.get("lock"), "free")

    def test_command_is_not_in_doubt_if_the_connection_and_the_session_have_ended_before_it(self):
        client = self.store.client
        self.end_session(client)
        # The server closes its end when it notices this, as it does after ten idle minutes or in a restart.
        client.connection.socket.shutdown(socket.SHUT_WR)
        select.select([client.connection.socket], [], [], TIMEOUT)
        self.assertTrue(self.store.swap("lock", "taken", old="free"))

    def test_connection_and_session_are_renewed_after_eleven_idle_minutes(self):
        client = self.store.client
        connection, session = client.connection, client.session
        # A router that has forgotten the connection tells neither side, so only the time shows it.
        with mock.patch("time.time", return_value=time.time() + 11 * 60):
            self.assertTrue(self.store.swap("lock", "taken", old="free"))
        self.assertIsNot(client.connection, connection)
        self.assertNotEqual(client.session, session)


if __name__ == "__main__":
    unittest.main()
