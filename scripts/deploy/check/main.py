"""Checks the chart and the Compose file without a container engine.

docs/internals/outside-programs.md says what the check covers. This file finds the programs, and
then runs itself again in new network, mount and PID namespaces. So no server can be reached from
outside, and the kernel removes every process, link and mount when that second process ends, in any
way.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import compose
import manifests
import scenarios
from commands import DEPLOY_DIRECTORY, CheckFailed, report, run
from control_plane import ControlPlane
from kubelet import Kubelet
from sandbox import PROGRAMS_DIRECTORY, ROOTS_DIRECTORY, create_bridge
from volumes import VOLUMES_DIRECTORY

SERVER_PROGRAMS = ["tikv-server", "tikv-ctl"]
OUTSIDE_PROGRAMS = [
    "chroot",
    "curl",
    "docker-compose",
    "etcd",
    "helm",
    "ip",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
    "nsenter",
    "openssl",
    "setpriv",
    "unshare",
]

PARTS = ["manifests", "compose", "plain", "secure"]

# The exit code by which Automake and Meson recognize a skipped test.
SKIPPED = 77


def parse_flags() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Checks the chart and the Compose file.")
    parser.add_argument(
        "--path",
        action="append",
        default=[],
        type=Path,
        metavar="DIR",
        help="look for programs in this directory before PATH; may be repeated",
    )
    parser.add_argument(
        "--only", action="append", choices=PARTS, help="run this part only; may be repeated"
    )
    parser.add_argument("--logs", type=Path, metavar="DIR", help="copy all logs to this directory")
    parser.add_argument("--isolated-in", type=Path, help=argparse.SUPPRESS)
    return parser.parse_args()


def missing_prerequisites() -> list[str]:
    programs = SERVER_PROGRAMS + OUTSIDE_PROGRAMS
    missing = [program for program in programs if shutil.which(program) is None]

    if os.geteuid() != 0:
        missing.append("root, to create namespaces")
    return missing


def run_isolated(kept_logs: Path | None) -> int:
    """Runs this program again in new namespaces, and returns its exit code."""
    # Unwinds like Ctrl-C, so that the work directory is removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with tempfile.TemporaryDirectory(prefix="tikv-deploy-") as work_directory:
        die_with_parent = ["setpriv", "--pdeathsig=KILL"]
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        this_program = [sys.executable, *sys.argv, "--isolated-in", work_directory]
        child = subprocess.Popen(die_with_parent + unshare + this_program)

        try:
            return child.wait()
        finally:
            child.kill()
            child.wait()

            logs = Path(work_directory) / "logs"
            if kept_logs and logs.exists():
                shutil.copytree(logs, kept_logs, dirs_exist_ok=True)


def prepare_work_directory(work_directory: Path) -> None:
    """Changes into the directory, where the manual's commands run as they would in a clone."""
    os.chdir(work_directory)
    Path("logs").mkdir()
    Path("scripts").symlink_to(DEPLOY_DIRECTORY.parent)

    # Copies, because the user of the pods may have no access to a build directory.
    PROGRAMS_DIRECTORY.mkdir()
    for program in SERVER_PROGRAMS:
        shutil.copy(str(shutil.which(program)), PROGRAMS_DIRECTORY)

    # Nothing of the user's configuration applies: no cluster, plugin or proxy.
    search_path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=search_path, HOME=str(work_directory))
    os.umask(0o022)


def run_parts(parts: list[str]) -> None:
    # `ip netns` keeps its files in /run.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    create_bridge()

    # The servers keep their data in memory. On the machine's disk, `tikv-ctl status` would report a
    # problem whenever that is more than 80 % full.
    for directory in [ROOTS_DIRECTORY, VOLUMES_DIRECTORY]:
        directory.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=8g", "tmpfs", directory)

    if "compose" in parts:
        compose.check()
    if parts == ["compose"]:
        return

    control_plane = ControlPlane.start()
    if "manifests" in parts:
        manifests.check()
    if "plain" not in parts and "secure" not in parts:
        return

    control_plane.start_controllers()
    kubelet = Kubelet.start(control_plane)
    if "plain" in parts:
        scenarios.check_plain(kubelet)
    if "secure" in parts:
        scenarios.check_secure(kubelet)


def main() -> int:
    flags = parse_flags()
    parts = flags.only or PARTS

    if flags.isolated_in is None:
        directories = [str(directory.resolve()) for directory in flags.path]
        os.environ["PATH"] = os.pathsep.join([*directories, os.environ["PATH"]])

        if missing := missing_prerequisites():
            print(f"SKIPPED: the check needs {', '.join(missing)}")
            return SKIPPED
        return run_isolated(flags.logs)

    prepare_work_directory(flags.isolated_in)
    try:
        run_parts(parts)
    except (CheckFailed, subprocess.TimeoutExpired) as failure:
        report(f"FAILED: {failure}")
        return 1

    report(f"passed: {', '.join(parts)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
