{{- $name := include "kontiki.name" . }}
{{- include "kontiki.validate" . }}
{{- with include "kontiki.memoryWarning" . }}
# {{ . }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kontiki.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-peers
  # No node becomes ready before all have started, so they cannot start one by one.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # With a partition, a pod that is deleted during a stuck rollout returns with the new template.
    rollingUpdate: {partition: 0}
  selector:
    matchLabels: {{- include "kontiki.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kontiki.labels" . | nindent 8 }}
        {{- with include "kontiki.podLabels" . }}{{ trim . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ if .Values.maintenance }}1{{ else }}{{ add .Values.safeToStopSeconds 30 }}{{ end }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if .Values.allowSharedHosts }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "kontiki.selector" . | nindent 20 }}
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kontiki.selector" . | nindent 18 }}
          {{- end }}
        {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "kontiki.selector" . | nindent 14 }}
      containers:
        - name: kontiki
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          args: [node]
          {{- end }}
          ports:
            {{- if .Values.tls.required }}
            - {name: console, containerPort: {{ include "kontiki.consolePort" . }}}
            {{- else }}
            - {name: redis, containerPort: {{ .Values.ports.redis }}}
            {{- end }}
            - {name: redis-cluster, containerPort: {{ .Values.ports.redisCluster }}}
            - {name: grpc, containerPort: {{ .Values.ports.grpc }}}
            - {name: http, containerPort: {{ .Values.ports.http }}}
            {{- if .Values.tls.existingSecret }}
            - {name: redis-tls, containerPort: {{ .Values.ports.redisTls }}}
            {{- if not .Values.tls.required }}
            - {name: tls-cluster, containerPort: {{ add .Values.ports.redisTls 160 }}}
            {{- end }}
            {{- end }}
            {{- if .Values.ports.sentinel }}
            - {name: sentinel, containerPort: {{ .Values.ports.sentinel }}}
            {{- end }}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          {{- if not .Values.maintenance }}
          # A node does not respond while it opens its log, so allow five minutes.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          {{- if and (ge (int .Values.nodes) 3) (ge (int .Values.replicas) 3) }}
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - | {{- .Files.Get "pre-stop.bash" | trim | nindent 20 }}
                  - pre-stop
                  - {{ int .Values.safeToStopSeconds | quote }}
          {{- end }}
          {{- end }}
          {{- include "kontiki.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/kontiki}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- include "kontiki.pod" . | nindent 6 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
