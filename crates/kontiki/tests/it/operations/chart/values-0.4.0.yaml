image:
  repository: kontiki
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
nodes: 3
groups: 3
replicas: 3
zoneFromPodLabel: false
restoreFrom: ""
maintenance: false
auth:
  existingSecret: ""
tls:
  existingSecret: ""
  serverName: ""
  required: false
ports:
  redis: 6379
  redisTls: 6380
  redisCluster: 6381
  grpc: 7101
  http: 7201
  consoleTls: 7601
  sentinel: 0
settings:
  memory: 512MiB
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
persistence:
  size: 10Gi
  storageClass: ""
resources:
  requests:
    cpu: 500m
    memory: 640Mi
  limits:
    memory: 1Gi
safeToStopSeconds: 300
clusterDomain: cluster.local
serviceAccountName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
