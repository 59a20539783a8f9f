# Three quorate nodes that discover each other through their service's DNS names. First create a secret from a
# file with two lines, `cluster-secret ..` and `requirepass ..`:
#   kubectl create secret generic quorate --from-file=quorate.conf
#
# Prometheus scrapes /metrics through `quorate-nodes`, as a user with a password: see docs/operations.md.
# Before you apply this to a running cluster, see "Kubernetes" in docs/install.md.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels: {app: quorate}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  # Discovery and scraping must work while the pods are not ready.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: redis, port: 6379}
    - {name: peers, port: 16379}
    - {name: http, port: 8379}
---
# For most clients: the nodes that have a quorum.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app: quorate}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: quorate}
  ports:
    - {name: redis, port: 6379}
    - {name: http, port: 8379}
---
# For stale reads and eventual databases, which need no quorum: every node, ready or not.
apiVersion: v1
kind: Service
metadata:
  name: quorate-any
  labels: {app: quorate}
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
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
      # A terminating pod serves for up to handoff-timeout, at most 60 s, so it needs no preStop hook.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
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
            # IPv4, and IPv6 where the host has it.
            - --bind
            - "*"
            - "-::*"
            - --port
            - "6379"
            # Redirects and Sentinel replies name this. It resolves in every namespace, under any cluster domain.
            - --announce-address
            - $(NAME).quorate-nodes.$(NAMESPACE).svc:6379
            # A terminating pod sends its clients here. ioredis and node-redis keep the address, so all clients must be
            # able to reach it. The timeout leaves time for the pod to be removed from the Service.
            - --handoff-address
            - quorate.$(NAMESPACE).svc:6379
            - --handoff-timeout
            - "15"
            - --discover
            - dns:quorate-nodes
            - --expect
            - "3"
            - --http-port
            - "8379"
            - --http-bind
            - "*"
            - "-::*"
            # Of the memory limit below. The rest is for fragmentation, the page cache and scripts, whose default
            # memory limit is a quarter of it.
            - --maxmemory
            - 70%
          # The CPU limit sets the number of cores: with two CPUs there is one, beside the background threads.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}
          env:
            - name: NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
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
