{{/* The name of the release's resources. It leaves room for the StatefulSet's revision label. */}}
{{- define "kontiki.name" -}}
{{- $name := ternary .Release.Name (printf "%s-kontiki" .Release.Name) (contains "kontiki" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "kontiki.selector" -}}
app.kubernetes.io/name: kontiki
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kontiki.labels" -}}
{{ include "kontiki.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "kontiki.authSecret" -}}
{{- .Values.auth.existingSecret | default (printf "%s-auth" (include "kontiki.name" .)) -}}
{{- end -}}

{{/* An upgrade from an older chart with --reuse-values has no default for this port. */}}
{{- define "kontiki.consolePort" -}}
{{- .Values.ports.consoleTls | default 7601 -}}
{{- end -}}

{{/* `podLabels`, with values as strings even if --set has read them as numbers or booleans. */}}
{{- define "kontiki.podLabels" -}}
{{- range $key, $value := .Values.podLabels }}
{{- if not (kindIs "invalid" $value) }}
{{ quote $key }}: {{ ternary (toJson $value) $value (kindIs "float64" $value) | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The node settings, as a YAML map from their names. The same for every pod. */}}
{{- define "kontiki.settings" -}}
{{- $name := include "kontiki.name" . -}}
{{- $ports := .Values.ports -}}
dir: /var/lib/kontiki/data
cluster-size: {{ .Values.nodes }}
peer-template: "{{ $name }}-{ordinal}.{{ $name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ $ports.grpc }}"
groups: {{ .Values.groups }}
replicas: {{ .Values.replicas }}
{{- with .Values.restoreFrom }}
restore-from: {{ . | quote }}
{{- end }}
{{- if .Values.tls.required }}
listen: "off"
tls-listen-cluster: 0.0.0.0:{{ $ports.redisCluster }}
tls-listen-console: 0.0.0.0:{{ include "kontiki.consolePort" . }}
console-hosts: {{ .Values.tls.serverName | default $name | quote }}
{{- else }}
listen: 0.0.0.0:{{ $ports.redis }}
listen-cluster: 0.0.0.0:{{ $ports.redisCluster }}
{{- end }}
listen-grpc: 0.0.0.0:{{ $ports.grpc }}
listen-http: 0.0.0.0:{{ $ports.http }}
requirepass-file: /etc/kontiki/auth/password
requirepass-old-file: /etc/kontiki/auth/password-old
cluster-secret-file: /etc/kontiki/auth/cluster-secret
cluster-secret-old-file: /etc/kontiki/auth/cluster-secret-old
{{- if $ports.sentinel }}
listen-sentinel: 0.0.0.0:{{ $ports.sentinel }}
{{- end }}
{{- if .Values.tls.existingSecret }}
tls-listen: 0.0.0.0:{{ $ports.redisTls }}
tls-certificate: /etc/kontiki/tls/tls.crt
tls-key: /etc/kontiki/tls/tls.key
tls-authority: /etc/kontiki/tls/ca.crt
tls-server-name: {{ .Values.tls.serverName | default $name | quote }}
tls-peer-certificates: true
{{- if ne (.Values.tls.mode | default "require") "require" }}
tls-mode: {{ .Values.tls.mode }}
{{- end }}
{{- end }}
{{- end -}}
