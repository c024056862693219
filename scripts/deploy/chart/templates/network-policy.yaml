{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tikv.serverSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The servers and the Jobs of this release.
    - from:
        - podSelector:
            matchLabels:
              {{- include "tikv.selector" . | nindent 14 }}

    {{- /* An empty list of sources would admit everybody. */}}
    {{- with $policy.clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: pd}, {port: store}, {port: api}]
    {{- end }}
    {{- with $policy.monitors }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: status}]
    {{- end }}
{{- end }}
