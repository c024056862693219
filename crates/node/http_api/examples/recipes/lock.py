"""Updates a key under a lock with a fencing token. Usage: lock.py URL KEY WORK_SECONDS

If the work takes longer than the lock's TTL, the update is refused.
"""

import sys
import time
from dataclasses import dataclass

from store import PAUSE_SECONDS, Json, Store

# The version of an absent key.
UNLOCKED = "0"


@dataclass
class Lock:
    store: Store
    key: str
    ttl_seconds: int
    owner: str = ""
    # The version of the key. Each holder and each renewal has a higher one.
    token: str = UNLOCKED

    def write(self, operations: list[Json]) -> str | None:
        """Commits the operations and returns their timestamp, unless the token is outdated."""
        return None if self.token == UNLOCKED else self._write_at_token(operations)

    def _write_at_token(self, operations: list[Json]) -> str | None:
        outcome = self.store.txn(operations, [{"key": self.key, "version": self.token}])
        return str(outcome["timestamp"]) if outcome["succeeded"] else None

    def try_to_hold(self) -> bool:
        """Acquires the lock if it is free, or renews it for its holder."""
        put = {"put": {"key": self.key, "value": self.owner, "ttl": self.ttl_seconds}}

        self.token = self._write_at_token([put]) or UNLOCKED
        return self.token != UNLOCKED

    def acquire(self) -> None:
        while not self.try_to_hold():
            time.sleep(PAUSE_SECONDS)

    def release(self, operations: list[Json] | None = None) -> str | None:
        """Like `write`, and frees the lock in the same transaction."""
        timestamp = self.write([*(operations or []), {"delete": {"key": self.key}}])

        self.token = UNLOCKED
        return timestamp


def main(url: str, key: str, work_seconds: str) -> None:
    store = Store(url)
    lock = Lock(store, f"locks/{key}", ttl_seconds=2)
    lock.acquire()

    count = int(store.get(key) or 0)
    time.sleep(float(work_seconds))

    timestamp = lock.write([{"put": {"key": key, "value": str(count + 1)}}])
    if timestamp is None:
        print("refused", lock.token)
    else:
        print("wrote", lock.token, timestamp)
    lock.release()


if __name__ == "__main__":
    main(*sys.argv[1:])
