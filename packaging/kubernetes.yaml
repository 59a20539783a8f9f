# Three quorate nodes that discover each other through their service's DNS names. First create a secret from a
# file with two lines, `cluster-secret ..` and `requirepass ..`:
#   kubectl create secret generic quorate --from-file=quorate.conf
#
# Prometheus scrapes /metrics on the port `http`, as a user with a password: see docs/operations.md.
#
# io_uring has to be allowed: by a seccomp profile of your own that allows io_uring_*, or by Unconfined as here.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels: {app: quorate}
spec:
  clusterIP: None
  # Discovery must work before the pods are ready.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: redis, port: 6379}
    - {name: peers, port: 16379}
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app: quorate}
spec:
  selector: {app: quorate}
  ports:
    - {name: redis, port: 6379}
    - {name: http, port: 8379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app: quorate}
spec:
  serviceName: quorate-nodes
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: Unconfined}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: quorate}
      containers:
        - name: quorate
          image: quorate
          args:
            - --dir
            - /var/lib/quorate
            - --bind
            - "*"
            - --port
            - "6379"
            - --announce-address
            - $(NAME).quorate-nodes:6379
            - --discover
            - dns:quorate-nodes
            - --expect
            - "3"
            - --http-port
            - "8379"
            - --http-bind
            - "*"
          env:
            - name: NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: peers, containerPort: 16379}
            - {name: http, containerPort: 8379}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: settings, mountPath: /etc/quorate, readOnly: true}
      volumes:
        - name: settings
          secret: {secretName: quorate}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
