"""Checks the chart and the Compose file, with the servers in containers of the image.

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
import podman
import scenarios
from commands import DEPLOY_DIRECTORY, CheckFailed, report, run, try_run
from control_plane import ControlPlane
from kubelet import Kubelet
from sandbox import create_bridge
from volumes import VOLUMES_DIRECTORY

SERVER_PROGRAMS = ["tikv-server", "tikv-ctl"]
OUTSIDE_PROGRAMS = [
    "catatonit",
    "curl",
    "docker-compose",
    "etcd",
    "helm",
    "ip",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubectl",
    "openssl",
    "podman",
    "runc",
    "setpriv",
    "unshare",
]

PARTS = ["manifests", "compose", *scenarios.BY_NAME]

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
    parser.add_argument(
        "--image", default=podman.IMAGE, help="the image in Podman to check; default: %(default)s"
    )
    parser.add_argument("--logs", type=Path, metavar="DIR", help="copy all logs to this directory")
    parser.add_argument("--isolated-in", type=Path, help=argparse.SUPPRESS)
    return parser.parse_args()


def missing_prerequisites(image: str) -> list[str]:
    programs = SERVER_PROGRAMS + OUTSIDE_PROGRAMS
    missing = [program for program in programs if shutil.which(program) is None]

    if os.geteuid() != 0:
        missing.append("root, to create namespaces")

    if not missing and try_run("podman", "image", "exists", image).returncode != 0:
        missing.append(f"the image {image}, which `cargo xtask image` builds")
    return missing


def run_isolated(image: str, kept_logs: Path | None) -> int:
    """Runs this program again in new namespaces, and returns its exit code."""
    # Unwinds like Ctrl-C, so that the work directory is removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with tempfile.TemporaryDirectory(prefix="tikv-deploy-") as work_directory:
        run("podman", "save", f"--output={work_directory / podman.IMAGE_ARCHIVE}", image)

        die_with_parent = ["setpriv", "--pdeathsig=KILL"]
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        # Podman's helpers are orphans, which the first process of the namespace must reap.
        init = ["catatonit", "--"]
        this_program = [sys.executable, *sys.argv, "--isolated-in", work_directory]
        child = subprocess.Popen(die_with_parent + unshare + init + this_program)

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

    # Nothing of the user's configuration applies: no cluster, plugin or proxy.
    search_path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=search_path, HOME=str(work_directory))
    os.umask(0o022)


def run_parts(parts: list[str]) -> None:
    # `ip netns` and Podman keep their state in /run.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    create_bridge()
    podman.set_up()

    # The servers keep their data in memory. On the machine's disk, `tikv-ctl status` would report a
    # problem whenever that is more than 80 % full.
    for directory in [podman.VOLUMES_DIRECTORY, VOLUMES_DIRECTORY]:
        directory.mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", "size=8g", "tmpfs", directory)

    if "compose" in parts:
        compose.check()
    if parts == ["compose"]:
        return

    control_plane = ControlPlane.start()
    if "manifests" in parts:
        manifests.check()
    if scenarios.BY_NAME.keys().isdisjoint(parts):
        return

    control_plane.start_controllers()
    kubelet = Kubelet.start(control_plane)
    for name, scenario in scenarios.BY_NAME.items():
        if name in parts:
            scenario(kubelet)


def main() -> int:
    flags = parse_flags()
    parts = flags.only or PARTS

    if flags.isolated_in is None:
        directories = [str(directory.resolve()) for directory in flags.path]
        os.environ["PATH"] = os.pathsep.join([*directories, os.environ["PATH"]])

        if missing := missing_prerequisites(flags.image):
            print(f"SKIPPED: the check needs {', '.join(missing)}")
            return SKIPPED
        return run_isolated(flags.image, flags.logs)

    # A shell that starts the check in the background has it ignore this signal.
    signal.signal(signal.SIGINT, signal.default_int_handler)

    prepare_work_directory(flags.isolated_in)
    try:
        run_parts(parts)
    except (CheckFailed, subprocess.TimeoutExpired) as failure:
        report(f"FAILED: {failure}")
        return 1
    except KeyboardInterrupt:
        return 1
    finally:
        # The thread of a pod would interrupt the removal when it sees its server exit.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        podman.remove_containers()

    report(f"passed: {', '.join(parts)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
