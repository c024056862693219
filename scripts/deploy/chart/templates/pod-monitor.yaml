{{- if .Values.podMonitor.enabled }}
{{- $monitor := .Values.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | fromYaml | merge (deepCopy $monitor.labels) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "tikv.serverSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: status
      interval: {{ $monitor.interval }}
      # The alert rules and the Grafana dashboard select these labels.
      relabelings:
        - {targetLabel: job, replacement: tikv}
        - {targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ .Release.Name }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with .Values.tls.secretName }}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
        # Prometheus connects to a pod's IP. The servers share a certificate that has this name.
        serverName: {{ $.Release.Name }}-0.{{ include "tikv.peerDomain" $ }}
      {{- end }}
{{- end }}
