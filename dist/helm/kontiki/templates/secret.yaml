{{- /*
A hook creates the Secret if it is missing. Hook resources are not part of the release, so a
rollback cannot undo a rotation.

Older charts made the Secret part of the release. It stays there until `auth.existingSecret`
names it, because Helm 3 cannot roll back to a revision with a resource that has left the release
but still exists.
*/}}
{{- if not .Values.auth.existingSecret }}
{{- $name := include "kontiki.authSecret" . }}
{{- $live := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $isInRelease := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $live }}
{{- if or (not $live) $isInRelease }}
{{- /* A cluster answers with a list, even an empty one. Without a cluster, `lookup` returns nothing. */}}
{{- if not (or $live (lookup "v1" "Secret" .Release.Namespace "")) }}
{{- fail "without a cluster, as in `helm template` or Argo CD, every rendering would generate a new password: create a Secret with the keys password and cluster-secret, and set auth.existingSecret" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kontiki.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and so do the credentials that clients know.
    helm.sh/resource-policy: keep
    {{- if not $live }}
    helm.sh/hook: pre-install,pre-upgrade
    # The resize Job mounts the Secret.
    helm.sh/hook-weight: "-1"
    {{- end }}
type: Opaque
data:
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ dig "data" . "" $live | default (randAlphaNum 40 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- end }}
