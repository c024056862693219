"""What the containers of a pod share: a network namespace, and the names that resolve in it.

Each sandbox has an address that no earlier one had, and resolves names only by its own /etc/hosts.
"""

import itertools
from enum import Enum
from pathlib import Path

from commands import require, run

# Relative to the work directory.
SANDBOXES_DIRECTORY = Path("sandboxes")

BRIDGE = "bridge0"
BRIDGE_HOST_NUMBER = 1
HOST_NUMBERS = itertools.count(BRIDGE_HOST_NUMBER + 1)

HOSTS_FILE_BYTES = 4096


class IpFamily(Enum):
    V4 = "10.244.0."
    V6 = "fd00:244::"

    def address(self, host_number: int) -> str:
        return f"{self.value}{host_number}"

    def assignment(self, host_number: int) -> list[str]:
        """Returns the arguments of `ip address add`, for an address that is usable at once."""
        address = self.address(host_number)
        return [f"{address}/24"] if self is IpFamily.V4 else [f"{address}/64", "nodad"]


BRIDGE_ADDRESS = IpFamily.V4.address(BRIDGE_HOST_NUMBER)


def create_bridge() -> None:
    """Creates the network that connects the check and all sandboxes."""
    run("ip", "link", "set", "dev", "lo", "up")
    run("ip", "link", "add", "name", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")

    for family in IpFamily:
        run("ip", "address", "add", *family.assignment(BRIDGE_HOST_NUMBER), "dev", BRIDGE)
    run("ip", "link", "set", "dev", BRIDGE, "up")


class Sandbox:
    def __init__(self, family: IpFamily) -> None:
        host_number = next(HOST_NUMBERS)

        self.address = family.address(host_number)
        self.name = f"sandbox{host_number}"
        self.directory = (SANDBOXES_DIRECTORY / self.name).resolve()
        self._hosts_file = self.directory / "hosts"

        self.directory.mkdir(parents=True)
        self._hosts_file.touch()
        self.set_names({})
        self._create_network(family.assignment(host_number))

    def _create_network(self, assignment: list[str]) -> None:
        # The namespace and the outer end of the link both have the name of the sandbox.
        inner_end = ["peer", "name", "eth0", "netns", self.name]
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", "name", self.name, "type", "veth", *inner_end)
        run("ip", "link", "set", "dev", self.name, "master", BRIDGE, "up")

        ip_inside = ["ip", "-netns", self.name]
        run(*ip_inside, "address", "add", *assignment, "dev", "eth0")
        run(*ip_inside, "link", "set", "dev", "eth0", "up")
        run(*ip_inside, "link", "set", "dev", "lo", "up")

    def podman_flags(self) -> list[str]:
        """Returns the flags of `podman run` that put a container into this sandbox."""
        return [
            f"--network=ns:/run/netns/{self.name}",
            "--no-hosts",
            f"--volume={self._hosts_file}:/etc/hosts:ro",
            "--volume=/dev/null:/etc/resolv.conf:ro",
        ]

    def set_names(self, addresses: dict[str, str]) -> None:
        """Replaces the host names that resolve."""
        lines = ["127.0.0.1 localhost\n"]
        lines += [f"{address} {name}\n" for name, address in addresses.items()]

        # A container has mounted this very file, so it cannot be replaced. One write of a constant
        # length keeps a reader from finding it empty.
        text = "".join(lines).ljust(HOSTS_FILE_BYTES, "\n")
        require(len(text) == HOSTS_FILE_BYTES, "too many names for the hosts file")

        if self._hosts_file.read_text() != text:
            with self._hosts_file.open("r+") as file:
                file.write(text)

    def disconnect(self) -> None:
        """Removes the address, so that packets to it get no response."""
        run("ip", "link", "delete", "dev", self.name)
        run("ip", "netns", "delete", self.name)
