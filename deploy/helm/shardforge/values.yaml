# docs/guides/kubernetes.md explains these values.

# No image is published. Build one from deploy/Dockerfile, and push it to your registry.
image: shardforge:0.7.0
imagePullPolicy: ""
# Such as [{name: registry}].
imagePullSecrets: []

# Pods that are added join the cluster. Pods that are taken away hand their replicas over and leave it.
replicas: 3

# A Secret with the keys password and cluster-key. The default is the name of the release.
secret: ""

# A Secret of cert-manager for '*.RELEASE-nodes.NAMESPACE.svc', or one with the files of `shardforge cert node`.
# Empty: no TLS.
certsSecret: ""

storage:
  size: 20Gi
  className: ""

# The processes of each pod: a number, or auto for half of the cores that the pod may use, if each gets 512Mi of memory.
# They listen at consecutive ports from 5432 on. Empty: auto, but a release that is upgraded keeps what it has.
processes: ""

# A node divides its container's limit of memory. Without one, it would count on all memory of the machine.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# Further variables, such as SHARDFORGE_SQL_MAX_CONNECTIONS: 200.
env: {}

backup:
  # Such as s3://bucket/shop. Empty: no backups, unless ALTER SYSTEM sets a destination.
  destination: ""
  # Such as 10s and 7d. Empty: the node's defaults.
  every: ""
  keep: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # A Secret whose entry `key` is the file of `shardforge backup key`. Empty: backups are not encrypted.
  keySecret: ""

# A deleted pod serves on for at most so long, while another pod is down or while it hands its replicas over.
stopWaitSeconds: 86400
# Empty: stopWaitSeconds, the node's cluster.unready_sec and cluster.drain_sec, and a minute.
terminationGracePeriodSeconds: null

zones:
  # Whether pods are spread over zones: preferred, required or none.
  spread: preferred
  # Whether each node is told its zone, so that a shard's replicas lie in different zones.
  # Pods must have the label topology.kubernetes.io/zone, which Kubernetes gives them from 1.35 on.
  locality: false

# No two pods share a machine, unless this has a podAntiAffinity of its own.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Empty: what the restricted Pod Security Standard asks for. A value replaces the whole context.
podSecurityContext: {}
securityContext: {}

extraVolumes: []
extraVolumeMounts: []

serviceAccount:
  # An account that exists. Empty: the chart makes one. It is allowed to read the release's StatefulSet.
  name: ""
  # For the account that the chart makes, such as a role in the cloud that may write backups.
  annotations: {}

service:
  type: ClusterIP
  annotations: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: ""
  labels: {}
