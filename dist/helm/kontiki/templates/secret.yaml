{{- if not .Values.auth.existingSecret }}
{{- $name := include "kontiki.authSecret" . }}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kontiki.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and so do the credentials that clients know.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ get $existing . | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
