"""A client for the `kv_server` example. `examples/README.md` shows how to run it."""

import argparse
import contextlib
import sys

from client import Client
from connection import Error, Secret


class Store:
    """Wraps the requests in `examples/kv_store.rs`. An enum variant is encoded as a map from its name to its fields."""

    def __init__(self, client):
        self.client = client

    def get(self, key):
        """Returns the value of a key, or `None`."""
        return self.client.query({"Get": {"key": key}})["Value"]

    def put(self, key, value):
        self.client.call({"Put": {"key": key, "value": value, "expires": None}})

    def swap(self, key, value, old):
        """Sets a key if its value is `old`, and returns whether the swap succeeded."""
        return self.client.call({"Swap": {"key": key, "value": value, "old": old}}) == "Done"


def main():
    parser = argparse.ArgumentParser(description="Shows the value of a key, or sets it.")
    parser.add_argument("--servers", required=True, metavar="HOST:PORT,...")
    parser.add_argument("--secret-file", required=True, help="file containing the client secret")
    parser.add_argument("key")
    parser.add_argument("value", nargs="?", help="the new value")
    arguments = parser.parse_args()
    client = Client(arguments.servers.split(","), Secret.from_file(arguments.secret_file))
    with contextlib.closing(client):
        if arguments.value is None:
            value = Store(client).get(arguments.key)
            print("(no such key)" if value is None else value)
        else:
            Store(client).put(arguments.key, arguments.value)
            print("done")


if __name__ == "__main__":
    try:
        main()
    except (Error, OSError) as error:
        sys.exit(f"error: {error}")
