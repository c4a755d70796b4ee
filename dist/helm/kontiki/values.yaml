image:
  # No image is published. Build one from the Dockerfile, and push it to your own registry.
  repository: kontiki
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Number of nodes. Before `helm upgrade` lowers it, a hook moves the replicas off the surplus pods.
nodes: 3
# Number of Raft groups in a new cluster, or `auto`, which follows `nodes` and replaces lost replicas.
groups: 3
# Replicas per group, at most one per node. Five survive two failures.
replicas: 3
# Take each node's zone from its pod's label `topology.kubernetes.io/zone`. Needs a cluster that
# copies this label from nodes to pods. Without the label, replicas are placed regardless of zones.
zoneFromPodLabel: false

# A backup that a new cluster restores before it serves: a file, a directory or an s3:// location.
# It has no effect on volumes that hold a store.
restoreFrom: ""
# Run the pods without their nodes, so that `kontiki recover-with-loss` can read the volumes.
maintenance: false

auth:
  # A Secret with the keys `password` and `cluster-secret`. If empty, a hook generates one, which
  # upgrades and rollbacks leave alone. Set it if you install with --no-hooks. Rendering the chart
  # without a cluster, as Argo CD does, requires it.
  # Changes load without a restart. A rotation adds the keys `password-old` and `cluster-secret-old`.
  existingSecret: ""

tls:
  # A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. Enables
  # mutual TLS between the nodes, and a TLS port for clients. Renewals load without a restart.
  existingSecret: ""
  # The name that nodes verify in each other's certificate. Default: the client service's name.
  serverName: ""
  # TLS on the gRPC port, given `existingSecret`. A running cluster takes one upgrade for each of
  # `allow` (accept both, dial plaintext), `prefer` (accept both, dial TLS) and `require`.
  mode: require
  # Close the plaintext Redis port, and serve the cluster port and the console only over TLS.
  # Needs `mode: require`.
  required: false

ports:
  redis: 6379
  redisTls: 6380
  # The port that the slot map advertises to Redis Cluster clients. Unless `tls.required` is set, TLS
  # clients are given `redisTls` + 160.
  redisCluster: 6381
  grpc: 7101
  http: 7201
  # The console, if `tls.required` is set. `http` then serves only probes and metrics.
  consoleTls: 7601
  # A dedicated Sentinel port, without a password. 0 disables it. The Redis ports answer SENTINEL too.
  sentinel: 0

# Any other node settings, by their names in docs/reference/settings.md.
settings:
  # Keep it at or below half of `resources.limits.memory`. A value above that limit is refused.
  memory: 512MiB
  # backup-to: s3://my-bucket/kontiki
  # backup-interval: 6h

# Further environment, such as the AWS_* variables for backups.
extraEnv: []
extraEnvFrom: []
# Further volumes, such as one that holds backups.
extraVolumes: []
extraVolumeMounts: []

persistence:
  # To change it later, see docs/operate/kubernetes.md#enlarging-volumes.
  size: 10Gi
  storageClass: ""

resources:
  requests:
    cpu: 500m
    memory: 640Mi
  limits:
    memory: 1Gi

# The time for which a terminating pod waits until the others can serve without it. A pod that
# reaches no quorum waits only 15 seconds.
safeToStopSeconds: 300

clusterDomain: cluster.local
serviceAccountName: ""
# The user and group of all pods, which own the volumes. With "", the platform assigns them.
runAsUser: 10001
# These two also apply to the pod of the resize Job.
priorityClassName: ""
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Let pods share a host, as in a test cluster. The loss of that host can then stop the store.
allowSharedHosts: false
# A `podAntiAffinity` here replaces the rule of one pod per host.
affinity: {}
