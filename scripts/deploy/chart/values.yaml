# docs/operate/kubernetes.md is the manual of this chart.

image:
  # Build the image with `cargo xtask image`, and push it to a registry of your own.
  repository: tikv-server
  # Empty means the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with credentials for the registry.
  pullSecrets: []

# The number of servers, at least 3. The chart refuses to remove one that is not decommissioned.
replicas: 3

# Runs the servers without TLS, so that every pod that reaches them can read and change all data.
# The chart needs either this or tls.secretName.
insecure: false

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

# IPv4 or IPv6: the addresses at which the servers listen, and that their names resolve to.
ipFamily: IPv4

api:
  # Further host names of the HTTP API, beside those of its Service. Only without TLS.
  allowedHosts: []
  # Without TLS, every program that reaches the Service can read and write all keys.
  serviceType: ClusterIP
  serviceAnnotations: {}

tls:
  # A Secret with ca.crt, tls.crt and tls.key. It turns on mutual TLS on every port, and roles. Set
  # it at the installation: servers with and without TLS cannot reach each other.
  secretName: ""

encryption:
  # A Secret with the master key. It turns on encryption at rest.
  secretName: ""
  # The entry of that Secret that holds the master key. Empty means master.key.
  masterKey: ""
  # The entry that holds the former master key, during a rotation.
  previousMasterKey: ""

# The places in object stores that the servers may use for backups, restores and logs, such as
# [s3://BUCKET/PREFIX], or [https://HOST/BUCKET/PREFIX] at another endpoint.
# Each url below needs one.
allowedStorage: []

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

# A log backup, for a restore to any point in time. A Job from the CronJob RELEASE-log starts it.
logBackup:
  # The name of its prefix below url, or of its directory on claimName. It turns this table on.
  name: ""
  # These are as for a backup. Every server mounts the claim, so it must be ReadWriteMany.
  url: ""
  credentialsSecretName: ""
  claimName: ""
  keySecretName: ""
  # How far back a restore can go, such as 7d. Empty keeps everything.
  retention: ""
  # Further flags of `tikv-ctl log start`. A running log keeps a --base-interval that is removed.
  extraArgs: []

# What a Job from the CronJob RELEASE-restore restores. Nothing runs until you create that Job.
restore:
  # A full backup and its incremental ones, or a log, by their names below url or on claimName.
  names: []
  # For a log: a time such as 2027-03-01T14:30:00Z, or latest.
  toTime: ""
  # These are as for a backup.
  url: ""
  credentialsSecretName: ""
  claimName: ""
  keySecretName: ""
  # Further flags of `tikv-ctl restore`, such as --overwrite.
  extraArgs: []

# These apply to all Jobs.
jobs:
  # A Job fails after this time, also if its pod is pending. Raise it for very large backups. The
  # guard of a scale-down has a short deadline of its own.
  deadlineSeconds: 82800
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  nodeSelector: {}
  tolerations: []

networkPolicy:
  # Admits only the pods of this release, and the sources below, to the servers.
  enabled: false
  # Sources for the HTTP API, PD and the stores, as in [{podSelector: {matchLabels: {app: shop}}}].
  clients: []
  # Sources for the status port, which has the metrics.
  monitors: []

podMonitor:
  # Has the Prometheus Operator scrape the servers.
  enabled: false
  interval: 10s
  # The labels by which your Prometheus selects its PodMonitors.
  labels: {}

updateStrategy:
  # OnDelete replaces a pod only when you delete it.
  type: RollingUpdate
  # A rolling update leaves the pods with a lower number as they are.
  partition: 0

user:
  # Leaves the ids of the user and the group to the cluster, as OpenShift requires. Otherwise they
  # are 10001.
  assignedByCluster: false

# Further labels of all objects and pods.
labels: {}

# An existing ServiceAccount for the servers and the Jobs, for example with a cloud identity.
serviceAccountName: ""
# An existing PriorityClass for the servers and the Jobs.
priorityClassName: ""

# These apply to the pods of the servers.
podAnnotations: {}
nodeSelector: {}
tolerations: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Between the start of a pod's deletion and SIGKILL. It must cover a pause of 5 s and twice
# server.graceful-shutdown-timeout.
terminationGracePeriodSeconds: 60

# The DNS suffix of the Kubernetes cluster.
clusterDomain: cluster.local
