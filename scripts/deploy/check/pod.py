"""The life of one pod on Podman, from its init containers to its deletion.

Unlike the kubelet, it restarts a server only if a scenario expects that. Otherwise one that exits
or fails its liveness probe fails the check.
"""

import subprocess
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

import volumes
from commands import POLL_SECONDS, require, run
from containers import Probe, run_arguments
from control_plane import NAMESPACE_PATH, ControlPlane, Object
from sandbox import IpFamily, Sandbox

# The kubelet's first delay before it restarts a container.
RESTART_DELAY_SECONDS = 10


class Pod:
    def __init__(self, control_plane: ControlPlane, manifest: Object, family: IpFamily) -> None:
        self._control_plane = control_plane
        self._manifest = manifest
        self._path = f"{NAMESPACE_PATH}/pods/{manifest['metadata']['name']}"

        self.name: str = manifest["metadata"]["name"]
        self.is_server: bool = manifest["spec"]["restartPolicy"] == "Always"
        self.deletion_requested = threading.Event()
        self.may_restart = False
        self.has_failed_to_initialize = False
        self.has_passed_startup_probe = False
        self.is_ready = False

        self.sandbox = Sandbox(family)
        self.log = Path("logs") / f"{self.name}.{self.sandbox.name}.log"
        self._volumes = volumes.prepare_all(control_plane, manifest, self.sandbox)

    @property
    def container_name(self) -> str:
        """The name in Podman of the container that runs now. A pod has one at a time."""
        return self.sandbox.name

    def exec_command(self, command: list[str]) -> list[str]:
        """Returns a command line that runs `command` in the pod's container."""
        return ["podman", "exec", self.container_name, *command]

    def run(self) -> None:
        """Returns when the pod has been deleted."""
        spec = self._manifest["spec"]
        [container] = spec["containers"]
        self._publish_status("Pending")

        if not all(self._run_to_end(step) for step in spec.get("initContainers", [])):
            self.has_failed_to_initialize = True
        elif self.is_server:
            self._run_server(container)
        else:
            self._publish_status("Succeeded" if self._run_to_end(container) else "Failed")

        self.deletion_requested.wait()
        self.sandbox.disconnect()
        self._control_plane.remove_pod(self.name)

    def _spawn(self, container: Object) -> subprocess.Popen[bytes]:
        """Returns a process that passes signals to the container, and has its exit code."""
        command = ["podman", "run", "--rm", "--pull=never", f"--name={self.container_name}"]
        command += self.sandbox.podman_flags()
        command += run_arguments(self._manifest, container, self._volumes)

        with self.log.open("ab") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _run_to_end(self, container: Object) -> bool:
        return self._spawn(container).wait() == 0

    def _run_server(self, container: Object) -> None:
        process = self._spawn(container)
        self._publish_status("Running")

        startup = Probe(container, "startupProbe", self.sandbox.address)
        liveness = Probe(container, "livenessProbe", self.sandbox.address)
        readiness = Probe(container, "readinessProbe", self.sandbox.address)

        while not self.deletion_requested.wait(POLL_SECONDS):
            if process.poll() is not None:
                require(self.may_restart, f"{self.name} exited with {process.returncode}")

                time.sleep(RESTART_DELAY_SECONDS)
                return self._run_server(container)

            if not startup.has_succeeded:
                startup.run_if_due()
                require(not startup.has_failed, f"{self.name} failed its startup probe")
                continue
            self.has_passed_startup_probe = True

            liveness.run_if_due()
            require(not liveness.has_failed, f"{self.name} failed its liveness probe")

            readiness.run_if_due()
            is_ready = readiness.has_succeeded and not readiness.has_failed
            if is_ready != self.is_ready:
                self.is_ready = is_ready
                self._publish_status("Running")

        self._stop(container, process)

    def _stop(self, container: Object, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + self._manifest["spec"]["terminationGracePeriodSeconds"]

        if hook := container.get("lifecycle", {}).get("preStop"):
            run(*self.exec_command(hook["exec"]["command"]))

        process.terminate()
        exit_code = process.wait(timeout=deadline - time.monotonic())
        require(exit_code == 0, f"{self.name} exited with {exit_code} after SIGTERM")

    def _publish_status(self, phase: str) -> None:
        ready = {
            "type": "Ready",
            "status": str(self.is_ready),
            "lastTransitionTime": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        }
        status = {
            "phase": phase,
            "conditions": [ready],
            "podIP": self.sandbox.address,
            "podIPs": [{"ip": self.sandbox.address}],
        }
        self._control_plane.send("PATCH", f"{self._path}/status", {"status": status})
