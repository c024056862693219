{{- $host := printf "$(POD_NAME).%s" (include "tikv.peerDomain" .) }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secretName) }}
{{- $anyAddress := ternary "[::]" "0.0.0.0" (eq .Values.ipFamily "IPv6") }}
{{- $zonesRequired := eq .Values.spread.zones "required" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "tikv.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  # The first server is not ready until a second one runs. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  # Stops a rolling update at a server that fails soon after its start.
  minReadySeconds: 10
  updateStrategy:
    type: {{ .Values.updateStrategy.type }}
    {{- with .Values.updateStrategy.partition }}
    rollingUpdate:
      partition: {{ . }}
    {{- end }}
  selector:
    matchLabels:
      {{- include "tikv.serverSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tikv.labels" . | nindent 8 }}
        app.kubernetes.io/component: server
      annotations:
        {{- include "tikv.files" . | nindent 8 }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "tikv.podSettings" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}

      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread.nodes "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "tikv.serverSelector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tikv.serverSelector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $zonesRequired }}
          labelSelector:
            matchLabels:
              {{- include "tikv.serverSelector" . | nindent 14 }}

      initContainers:
        - name: check-config
          {{- include "tikv.containerSettings" . | nindent 10 }}
          command: [/etc/tikv/check-config]
          {{- include "tikv.serverInputs" . | nindent 10 }}

      containers:
        - name: server
          {{- include "tikv.containerSettings" . | nindent 10 }}
          command: [tikv-server]
          args:
            - --config=/etc/tikv/tikv.toml
            # The root of the volume belongs to root, and may have lost+found.
            - --data-dir=/var/lib/tikv/data
            - --initial-cluster={{ include "tikv.pdAddresses" . }}
            - --addr={{ $anyAddress }}:20160
            - --status-addr={{ $anyAddress }}:20180
            - --pd-addr={{ $anyAddress }}:2379
            - --pd-peer-addr={{ $anyAddress }}:2380
            - --api-addr={{ $anyAddress }}:20280
            - --advertise-addr={{ $host }}:20160
            - --advertise-status-addr={{ $host }}:20180
            - --advertise-pd-addr={{ $host }}:2379
            - --advertise-pd-peer-addr={{ $host }}:2380
            {{- if .Values.spread.zoneLabels }}
            - --labels=zone=$(ZONE)
            {{- end }}
          {{- include "tikv.serverInputs" . | nindent 10 }}
          ports:
            - {name: pd, containerPort: 2379}
            - {name: pd-peer, containerPort: 2380}
            - {name: store, containerPort: 20160}
            - {name: status, containerPort: 20180}
            - {name: api, containerPort: 20280}

          # Allows ten minutes for the recovery after a crash.
          startupProbe:
            httpGet: {path: /status, port: status, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # /status needs no quorum, so an outage of other servers does not restart this one.
          livenessProbe:
            httpGet: {path: /status, port: status, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 4
            failureThreshold: 6
          # /ready waits up to 3 s for PD and the other stores.
          readinessProbe:
            httpGet: {path: /ready, port: status, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 3

          lifecycle:
            # The HTTP API closes its port at SIGTERM, but the proxies of the Service learn of the
            # deletion only at about the same time, and still send new connections.
            preStop:
              exec:
                command: [sleep, "5"]

      volumes:
        # For profiles, and for the sorting of tikv-ctl's imports.
        - name: tmp
          emptyDir: {}
        - name: config
          downwardAPI:
            defaultMode: 0555
            items:
              {{- range list "tikv.toml" "ctl" "check-config" }}
              - path: {{ . }}
                fieldRef:
                  fieldPath: metadata.annotations['files/{{ . }}']
              {{- end }}
        {{- with .Values.tls.secretName }}
        {{- include "tikv.secretVolume" (dict "name" "tls" "secretName" .) | nindent 8 }}
        {{- end }}
        {{- with .Values.encryption.secretName }}
        {{- include "tikv.secretVolume" (dict "name" "keys" "secretName" .) | nindent 8 }}
        {{- end }}
        {{- with .Values.logBackup.claimName }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}

  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
