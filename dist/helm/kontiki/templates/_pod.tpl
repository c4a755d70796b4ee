{{/* The fields that the pods of the nodes and of the hook share. It ends with `volumes`, which a caller may extend. */}}
{{- define "kontiki.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- /* `--reuse-values` drops the default of a value that the installed chart lacks. */}}
  {{- with hasKey .Values "runAsUser" | ternary .Values.runAsUser 10001 }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
volumes:
  - name: tmp
    emptyDir: {}
  - name: auth
    secret:
      secretName: {{ include "kontiki.authSecret" . | quote }}
  {{- with .Values.tls.existingSecret }}
  - name: tls
    secret:
      secretName: {{ . | quote }}
  {{- end }}
{{- end -}}

{{/* The fields that their containers share, ending with `volumeMounts`. The CLI reads the node settings too. */}}
{{- define "kontiki.container" -}}
{{- $settings := mergeOverwrite (include "kontiki.settings" . | fromYaml) (.Values.settings | default dict) -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: KONTIKI_HOSTNAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  {{- if .Values.zoneFromPodLabel }}
  - name: KONTIKI_ZONE
    valueFrom:
      fieldRef:
        fieldPath: metadata.labels['topology.kubernetes.io/zone']
  {{- end }}
  {{- range $key, $value := $settings }}
  - name: KONTIKI_{{ $key | upper | replace "-" "_" }}
    {{- /* Helm reads numbers as floats, and would print a large one with an exponent. */}}
    value: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
  {{- end }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.extraEnvFrom }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  - {name: auth, mountPath: /etc/kontiki/auth, readOnly: true}
  {{- if .Values.tls.existingSecret }}
  - {name: tls, mountPath: /etc/kontiki/tls, readOnly: true}
  {{- end }}
{{- end -}}
