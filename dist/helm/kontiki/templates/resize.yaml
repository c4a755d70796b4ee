{{- /*
Decommissions the surplus nodes before the StatefulSet deletes their pods, and readmits them before
it grows again. This needs a working cluster, so an upgrade that keeps the size runs no hook: it may
be the repair. A rollback reuses an old rendering, and cannot know whether it changes the size.
*/}}
{{- $name := include "kontiki.name" . }}
{{- $nodes := int .Values.nodes | toString }}
{{- $isResized := false }}
{{- /* A size of 0 only stops all pods. */}}
{{- if and .Release.IsUpgrade (ne $nodes "0") }}
{{- $isResized = true }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "template" "spec" "containers" list $live }}
{{- if has (dict "name" "KONTIKI_CLUSTER_SIZE" "value" $nodes) (.env | default list) }}
{{- $isResized = false }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-resize
  labels: {{- include "kontiki.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if $isResized }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The service may pick a node that is being removed. The command is idempotent.
  backoffLimit: 3
  template:
    metadata:
      # These must not match the selector of the services and the disruption budget.
      labels:
        app.kubernetes.io/name: kontiki-resize
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
        {{- with include "kontiki.podLabels" . }}{{ trim . | nindent 8 }}{{ end }}
    spec:
      restartPolicy: Never
      containers:
        - name: resize
          args: [cluster, resize, --nodes, {{ quote $nodes }}, --addr, "{{ $name }}:{{ .Values.ports.grpc }}"]
          {{- include "kontiki.container" . | nindent 10 }}
      {{- include "kontiki.pod" . | nindent 6 }}
