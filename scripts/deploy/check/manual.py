"""Runs the commands of docs/operate/kubernetes.md, so that the check tests what the manual says."""

import re
import shlex

from commands import DEPLOY_DIRECTORY, require, run
from kubelet import Kubelet

MANUAL = DEPLOY_DIRECTORY.parent.parent / "docs/operate/kubernetes.md"
SHELL_BLOCK = re.compile(r"```sh\n(.*?)```", re.DOTALL)


def commands_under(heading: str) -> list[list[str]]:
    """Returns the words of each command in a section. The commands use no shell features."""
    _, _, rest = MANUAL.read_text().partition(f"\n## {heading}\n")
    section, _, _ = rest.partition("\n## ")

    script = "".join(SHELL_BLOCK.findall(section)).replace("\\\n", "")
    commands = [shlex.split(line) for line in script.splitlines() if line]

    require(commands, f"the manual has no commands under the heading {heading}")
    return commands


def execute(kubelet: Kubelet, command: list[str]) -> str:
    match command:
        case ["kubectl", "exec", pod_name, "--", *inner_command]:
            # The API server would forward this to a kubelet.
            return run(*kubelet.pods[pod_name].exec_command(inner_command))
        case _:
            return run(*command)


def follow(kubelet: Kubelet, heading: str) -> None:
    for command in commands_under(heading):
        execute(kubelet, command)
