"""A stand-in for a container: a network namespace and a root directory.

The root has the machine's /usr in place of an image, and only root may write to it. Each sandbox
has an address that no earlier one had, and resolves names only by its own /etc/hosts.
"""

import itertools
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from commands import require, run

# Relative to the work directory.
PROGRAMS_DIRECTORY = Path("programs")
ROOTS_DIRECTORY = Path("roots")

BRIDGE = "bridge0"
SUBNET_PREFIX = "10.244.0"
BRIDGE_ADDRESS = f"{SUBNET_PREFIX}.1"
HOST_NUMBERS = itertools.count(2)

# Directories of the machine, and links to them where /usr is merged.
SYSTEM_DIRECTORIES = ["/usr", "/bin", "/lib", "/lib64", "/dev", "/proc", "/sys"]
SEARCH_PATH = "/programs:/usr/bin:/bin"


@dataclass(frozen=True)
class User:
    uid: int
    gid: int


def create_bridge() -> None:
    """Creates the network that connects the check and all sandboxes."""
    run("ip", "link", "set", "dev", "lo", "up")
    run("ip", "link", "add", "name", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{BRIDGE_ADDRESS}/24", "dev", BRIDGE)
    run("ip", "link", "set", "dev", BRIDGE, "up")


class Sandbox:
    def __init__(self, name: str, user: User) -> None:
        require(user.uid != 0, f"{name} would run as root")
        host_number = next(HOST_NUMBERS)

        self.user = user
        self.address = f"{SUBNET_PREFIX}.{host_number}"
        self.namespace = f"sandbox{host_number}"
        self.root = (ROOTS_DIRECTORY / self.namespace).resolve()
        self.log = Path("logs") / f"{name}.{host_number}.log"

        self._create_network()
        self._create_root()

    def _create_network(self) -> None:
        # The outer end of the link has the name of the namespace.
        link = self.namespace
        inner_end = ["peer", "name", "eth0", "netns", self.namespace]
        run("ip", "netns", "add", self.namespace)
        run("ip", "link", "add", "name", link, "type", "veth", *inner_end)
        run("ip", "link", "set", "dev", link, "master", BRIDGE, "up")

        ip_inside = ["ip", "-netns", self.namespace]
        run(*ip_inside, "address", "add", f"{self.address}/24", "dev", "eth0")
        run(*ip_inside, "link", "set", "dev", "eth0", "up")
        run(*ip_inside, "link", "set", "dev", "lo", "up")

    def _create_root(self) -> None:
        (self.root / "etc").mkdir(parents=True)
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")
        self.set_names({})

        for directory in SYSTEM_DIRECTORIES:
            if Path(directory).exists():
                self.mount(Path(directory), directory)
        self.mount(PROGRAMS_DIRECTORY, "/programs")

    def path(self, inner_path: str) -> Path:
        """Returns where the check finds a path of the sandbox."""
        return self.root / inner_path.lstrip("/")

    def mount(self, directory: Path, inner_path: str) -> None:
        target = self.path(inner_path)
        target.mkdir(parents=True, exist_ok=True)
        run("mount", "--bind", directory, target)

    def set_names(self, addresses: dict[str, str]) -> None:
        """Replaces the host names that resolve, atomically."""
        lines = ["127.0.0.1 localhost\n"]
        lines += [f"{address} {name}\n" for name, address in addresses.items()]

        staged = self.root / "etc/hosts.new"
        staged.write_text("".join(lines))
        staged.replace(self.root / "etc/hosts")

    def wrap(self, command: list[str], environment: dict[str, str]) -> list[str]:
        """Returns a command line that runs `command` inside, under the same process id."""
        enter_network = ["nsenter", f"--net=/run/netns/{self.namespace}"]
        enter_root = [str(shutil.which("chroot")), str(self.root)]
        drop_privileges = [
            "/usr/bin/setpriv",
            f"--reuid={self.user.uid}",
            f"--regid={self.user.gid}",
            "--clear-groups",
            "--bounding-set=-all",
            "--no-new-privs",
        ]

        variables = [f"{name}={value}" for name, value in environment.items()]
        set_environment = ["/usr/bin/env", "-i", f"PATH={SEARCH_PATH}", *variables]
        return enter_network + enter_root + drop_privileges + set_environment + command

    def spawn(self, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return subprocess.Popen(
                self.wrap(command, environment), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def disconnect(self) -> None:
        """Removes the address, so that packets to it get no response."""
        run("ip", "link", "delete", "dev", self.namespace)
        run("ip", "netns", "delete", self.namespace)
