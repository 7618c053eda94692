# Three nodes; see docs/containers.md.
#
#   port    for
#   6380    any library with one address, including StackExchange.Redis
#   26379   Sentinel clients, with the master name mymaster; this port needs no password
#   6381    Redis Cluster clients, including valkey-glide
#   6379    `quorate`, and most libraries in any of these modes
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
spec:
  clusterIP: None
  # Nodes must find each other before any is ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: redis, port: 6379 }
    - { name: standalone, port: 6380 }
    - { name: cluster, port: 6381 }
    - { name: sentinel, port: 26379 }
    - { name: peers, port: 7379 }
    - { name: http, port: 9121 }
---
# For applications: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: redis, port: 6379 }
    - { name: standalone, port: 6380 }
    - { name: cluster, port: 6381 }
    - { name: sentinel, port: 26379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-nodes
  replicas: 3
  # No node is ready until the others run.
  podManagementPolicy: Parallel
  # Time for clients to return before a rolling update stops the next node.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
  template:
    metadata:
      labels: { app.kubernetes.io/name: quorate }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9121" }
    spec:
      # These would define QUORATE_PORT and the like.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
      # Two pods on one host would be a majority that fails together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: quorate }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
      containers:
        - name: quorate
          # Built from the Dockerfile; add your registry.
          image: quorate:0.4.0
          # IPv4 and IPv6.
          args: [serve, --listen, "[::]:6379", --http, "[::]:9121"]
          env:
            - name: QUORATE_LISTEN_STANDALONE
              value: "6380"
            - name: QUORATE_LISTEN_CLUSTER
              value: "6381"
            - name: QUORATE_LISTEN_SENTINEL
              value: "26379"
            # Every pod: change this list together with `replicas`.
            - name: QUORATE_MEMBERS
              value: quorate-0.quorate-nodes,quorate-1.quorate-nodes,quorate-2.quorate-nodes
            - name: QUORATE_CLUSTER_SECRET
              valueFrom: { secretKeyRef: { name: quorate, key: cluster-secret } }
            - name: QUORATE_REQUIREPASS_FILE
              value: /etc/quorate/password
            # For `kubectl exec`.
            - name: QUORATE_PASSWORD
              valueFrom: { secretKeyRef: { name: quorate, key: password } }
            # The default would follow the host's cores.
            - name: QUORATE_WORKERS
              valueFrom: { resourceFieldRef: { resource: requests.cpu } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: QUORATE_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Clients in other namespaces can resolve this too.
            - name: QUORATE_ADVERTISE
              value: $(QUORATE_NAME).quorate-nodes.$(NAMESPACE).svc
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: standalone, containerPort: 6380 }
            - { name: cluster, containerPort: 6381 }
            - { name: sentinel, containerPort: 26379 }
            - { name: peers, containerPort: 7379 }
            - { name: http, containerPort: 9121 }
          # Keeps serving until the service has stopped sending new clients.
          lifecycle:
            preStop:
              exec: { command: [sleep, "5"] }
          # The first start after an upgrade reads all tables.
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          # Passes once this node votes, so that the disruption budget may let another stop.
          readinessProbe:
            httpGet: { path: /health/ready, port: http }
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: password, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - name: password
          secret:
            secretName: quorate
            items: [{ key: password, path: password }]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
