"""Adds one to a counter, and prints the sum. Usage: counter.py URL KEY"""

import sys

from store import Store


def increment(store: Store, key: str) -> int:
    outcome = store.txn([{"add": {"key": key, "delta": 1}}])
    return int(outcome["results"][0]["value"])


if __name__ == "__main__":
    url, key = sys.argv[1:]
    print(increment(Store(url), key))
