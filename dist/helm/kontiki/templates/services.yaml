{{- $name := include "kontiki.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "kontiki.labels" . | nindent 4 }}
spec:
  selector: {{- include "kontiki.selector" . | nindent 4 }}
  ports:
    {{- if not .Values.tls.required }}
    - {name: redis, port: {{ .Values.ports.redis }}, targetPort: redis}
    {{- end }}
    - {name: grpc, port: {{ .Values.ports.grpc }}, targetPort: grpc}
    {{- if .Values.tls.existingSecret }}
    - {name: redis-tls, port: {{ .Values.ports.redisTls }}, targetPort: redis-tls}
    {{- end }}
    {{- if .Values.ports.sentinel }}
    - {name: sentinel, port: {{ .Values.ports.sentinel }}, targetPort: sentinel}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "kontiki.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # The nodes must resolve each other's names in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "kontiki.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: {{ .Values.ports.grpc }}, targetPort: grpc}
    - {name: http, port: {{ .Values.ports.http }}, targetPort: http}
    {{- if .Values.tls.required }}
    - {name: console, port: {{ include "kontiki.consolePort" . }}, targetPort: console}
    {{- end }}
