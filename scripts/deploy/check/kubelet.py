"""Stands in for the kubelets of all nodes: runs each pod that the scheduler has placed."""

import time

import volumes
from commands import POLL_SECONDS, start_thread
from control_plane import NAMESPACE_PATH, ControlPlane
from pod import Pod
from sandbox import IpFamily
from services import Services

ZONE_LABEL = "topology.kubernetes.io/zone"

# Zone a has most of the nodes, so that a scheduler that ignored zones would prefer it.
NODE_ZONES = ["a", "a", "a", "a", "a", "b", "b", "c", "c"]


class Kubelet:
    def __init__(self, control_plane: ControlPlane) -> None:
        self.control_plane = control_plane
        self.services = Services(control_plane)

        # The names of pods that must not start yet, as if their nodes still pulled the image.
        self.held: set[str] = set()

        # The names of pods whose servers are expected to exit.
        self.restartable: set[str] = set()

        # New pods get an address of this family only.
        self.ip_family = IpFamily.V4

        # The pods that have started and still exist, by name. Replaced as a whole at each change.
        self.pods: dict[str, Pod] = {}
        self._pods_by_uid: dict[str, Pod] = {}

    @staticmethod
    def start(control_plane: ControlPlane) -> Kubelet:
        for number, zone in enumerate(NODE_ZONES):
            name = f"node-{number}"
            labels = {"kubernetes.io/hostname": name, ZONE_LABEL: zone}
            node = {
                "metadata": {"name": name, "labels": labels},
                "status": {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}},
            }
            control_plane.send("POST", "/api/v1/nodes", node)

        kubelet = Kubelet(control_plane)
        start_thread(kubelet._run)
        return kubelet

    def _run(self) -> None:
        while True:
            volumes.provision(self.control_plane)
            self.services.refresh()
            self._sync_pods()

            names = self.services.pod_names()
            for pod in self.pods.values():
                pod.sandbox.set_names(names)

            time.sleep(POLL_SECONDS)

    def _sync_pods(self) -> None:
        pods = {}

        for manifest in self.control_plane.items(f"{NAMESPACE_PATH}/pods"):
            metadata = manifest["metadata"]
            pod = self._pods_by_uid.get(metadata["uid"])

            if pod is None:
                is_scheduled = "nodeName" in manifest["spec"]
                if not is_scheduled or metadata["name"] in self.held:
                    continue

                pod = Pod(self.control_plane, manifest, self.ip_family)
                pod.sandbox.set_names(self.services.pod_names())
                self._pods_by_uid[metadata["uid"]] = pod
                start_thread(pod.run)

            if "deletionTimestamp" in metadata:
                pod.deletion_requested.set()
            pod.may_restart = pod.name in self.restartable
            pods[pod.name] = pod

        self.pods = pods
