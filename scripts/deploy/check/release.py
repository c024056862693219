"""Installs the release `kv`, and observes its pods. Every scenario builds on these steps."""

import time

import manual
from commands import require, retry, run, wait_until
from kubelet import Kubelet
from load import SERVICE, Load
from pod import Pod
from services import DNS_DELAY_SECONDS

CTL = "/etc/tikv/ctl"

# Servers that are starved of CPU lose their leaders, whatever the chart does. The check reports
# these failures, and tolerates them.
FAILURES_OF_A_BUSY_MACHINE = {"status 503", "status 504", "TimeoutError"}


def install(
    kubelet: Kubelet, heading: str, start_order: list[str], further_flags: list[str]
) -> None:
    kubelet.held = set(start_order)

    for command in manual.commands_under(heading):
        if command[:2] == ["helm", "install"]:
            run(*command, *further_flags)
            start_in_order(kubelet, start_order)
        elif command[-2:] == [CTL, "init"]:
            found_cluster(kubelet)
        elif command[-2:] == [CTL, "status"]:
            # The pods of a new cluster may be ready before each region has all its replicas.
            wait_until_healthy(kubelet, servers=3)
            manual.execute(kubelet, command)
        else:
            manual.execute(kubelet, command)

    wait_until_healthy(kubelet, servers=3)


def found_cluster(kubelet: Kubelet) -> None:
    wait_until_started(kubelet, "kv-0")
    ctl(kubelet, "init")


def start_in_order(kubelet: Kubelet, pod_names: list[str]) -> None:
    """Starts each server after the one before it has passed its startup probe, even alone."""
    for name in pod_names:
        start_held_pod(kubelet, name)
        time.sleep(DNS_DELAY_SECONDS)

        if name == pod_names[0]:
            require(not kubelet.pods[name].is_ready, f"{name} is ready without a quorum")


def start_held_pod(kubelet: Kubelet, name: str) -> None:
    kubelet.held.remove(name)
    wait_until_started(kubelet, name)


def wait_until_started(kubelet: Kubelet, name: str) -> None:
    wait_until(f"{name} runs", lambda: name in kubelet.pods)
    wait_until(f"{name} has started", lambda: kubelet.pods[name].has_passed_startup_probe)


def uninstall(kubelet: Kubelet) -> None:
    manual.follow(kubelet, "Uninstalling")
    wait_until("the servers are gone", lambda: not server_pods(kubelet))


def server_pods(kubelet: Kubelet) -> dict[str, Pod]:
    return {name: pod for name, pod in kubelet.pods.items() if pod.is_server}


def ctl(kubelet: Kubelet, *arguments: str) -> str:
    return manual.execute(kubelet, ["kubectl", "exec", "kv-0", "--", CTL, *arguments])


def wait_until_healthy(kubelet: Kubelet, servers: int) -> None:
    """Waits for ready pods, and for `tikv-ctl status`, which would report a second cluster."""

    def all_serve() -> bool:
        pods = server_pods(kubelet).values()
        ready_pods = [pod for pod in pods if pod.is_ready and not pod.deletion_requested.is_set()]
        backends = kubelet.services.backends(SERVICE)
        return len(pods) == len(ready_pods) == len(backends) == servers

    wait_until(f"{servers} servers are ready", all_serve)
    retry(*kubelet.pods["kv-0"].exec_command([CTL, "status"]))


def end_orderly_phase(load: Load, phase: str) -> None:
    """Ends a phase in which the Service must never have led to a closed port."""
    failures = load.end_phase(phase)
    unexpected = set(failures) - FAILURES_OF_A_BUSY_MACHINE
    require(not unexpected, f"{phase}: writes failed with {unexpected}")


def require_same_pods(kubelet: Kubelet, earlier_pods: dict[str, Pod]) -> None:
    for name, pod in earlier_pods.items():
        is_same = kubelet.pods.get(name) is pod and not pod.deletion_requested.is_set()
        require(is_same, f"{name} was replaced")


def require_new_pods(kubelet: Kubelet, earlier_pods: dict[str, Pod]) -> None:
    for name, pod in earlier_pods.items():
        has_moved = kubelet.pods[name].sandbox.address != pod.sandbox.address
        require(has_moved, f"{name} was not replaced")
