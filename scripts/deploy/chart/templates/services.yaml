# Gives each server a stable name, for the other servers and for TiKV clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  clusterIP: None
  ipFamilies: [{{ .Values.ipFamily }}]
  # A server is not ready until it has reached a quorum of the others by their names.
  publishNotReadyAddresses: true
  selector:
    {{- include "tikv.serverSelector" . | nindent 4 }}
  ports:
    - {name: pd, port: 2379, targetPort: pd}
    - {name: pd-peer, port: 2380, targetPort: pd-peer}
    - {name: store, port: 20160, targetPort: store}
    - {name: status, port: 20180, targetPort: status}
---
# The HTTP API of the servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
  {{- with .Values.api.serviceAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.api.serviceType }}
  ipFamilies: [{{ .Values.ipFamily }}]
  selector:
    {{- include "tikv.serverSelector" . | nindent 4 }}
  ports:
    - {name: api, port: 20280, targetPort: api}
