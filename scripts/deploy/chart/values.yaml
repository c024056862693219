# docs/operate/kubernetes.md is the manual of this chart.

image:
  # Build the image from the Containerfile, and push it to a registry of your own.
  repository: tikv-server
  # Empty means the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with credentials for the registry.
  pullSecrets: []

# The number of servers, at least 3. Before you lower it, decommission the servers that it removes.
replicas: 3

# The volume of each server. Kubernetes rejects a change after the installation.
storage:
  size: 100Gi
  # Empty means the default StorageClass.
  className: ""

# A server sizes its caches and thread pools by its limits, or else by the whole node.
resources:
  requests:
    cpu: "1"
    memory: 4Gi
  limits:
    memory: 4Gi

# Keys of the server's configuration file, for example {log: {level: warn}}. The chart rejects the
# keys that it sets itself, and a pod does not start with a key that the server does not know.
config: {}

spread:
  # "required" leaves a pod pending rather than put it on a node that has a server.
  nodes: required
  # "required" leaves a pod pending rather than let the zones differ by more than one server. Every
  # node then needs the label topology.kubernetes.io/zone.
  zones: preferred
  # Tells PD the zone of each server, so that it spreads the replicas of each region too. Set it at
  # the installation. Kubernetes must copy the zone label to pods (PodTopologyLabelsAdmission).
  zoneLabels: false

api:
  # Further host names of the HTTP API, beside those of its Service. Only without TLS.
  allowedHosts: []
  # Without TLS, every program that reaches the Service can read and write all keys.
  serviceType: ClusterIP
  serviceAnnotations: {}

tls:
  # A Secret with ca.crt, tls.crt and tls.key. It turns on mutual TLS on every port. Set it at the
  # installation: servers with and without TLS cannot reach each other.
  secretName: ""

encryption:
  # A Secret with the master key. It turns on encryption at rest.
  secretName: ""
  # The entry of that Secret that holds the master key. Empty means master.key.
  masterKey: ""
  # The entry that holds the former master key, during a rotation.
  previousMasterKey: ""

backup:
  # A cron schedule, such as "0 3 * * *". It turns on full backups, to either url or claimName.
  schedule: ""
  # A URL with s3://, gcs:// or azure://. Each backup gets a prefix of its own below it.
  url: ""
  # A Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID. Only with url.
  credentialsSecretName: ""
  # An existing PersistentVolumeClaim. Each backup gets a directory of its own on it.
  claimName: ""
  # A Secret with backup.key, which encrypts the backups. The master key does not.
  keySecretName: ""
  # Further flags of `tikv-ctl backup`, such as --rate-limit=50MiB.
  extraArgs: []

# An existing ServiceAccount for the servers and the backups, for example with a cloud identity.
serviceAccountName: ""

# These apply to the pods of the servers.
podAnnotations: {}
nodeSelector: {}
tolerations: []

# Between the start of a pod's deletion and SIGKILL. It must cover a pause of 5 s and twice
# server.graceful-shutdown-timeout.
terminationGracePeriodSeconds: 60

# The DNS suffix of the Kubernetes cluster.
clusterDomain: cluster.local
