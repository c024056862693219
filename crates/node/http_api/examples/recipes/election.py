"""Waits to be elected, leads for a while, and resigns. Usage: election.py URL NAME SECONDS

The key `leader` has the leader's name, so anyone can read or watch it. A leader that is paused does
not know that it has been replaced. So it writes through `Lock.write`.
"""

import sys
import time

from lock import Lock
from store import Store

TTL_SECONDS = 3


def main(url: str, name: str, seconds: str) -> None:
    leadership = Lock(Store(url), "leader", TTL_SECONDS, owner=name)
    leadership.acquire()
    print("elected", leadership.token, flush=True)

    resign_at = time.monotonic() + float(seconds)
    while time.monotonic() < resign_at:
        # Two renewals may be late before the key expires.
        time.sleep(TTL_SECONDS / 3)

        if not leadership.try_to_hold():
            print("deposed")
            return
        print("renewed", leadership.token, flush=True)

    leadership.release()


if __name__ == "__main__":
    main(*sys.argv[1:])
