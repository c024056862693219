apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  # However many servers there are, any two may hold a quorum of some region.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tikv.serverSelector" . | nindent 6 }}
