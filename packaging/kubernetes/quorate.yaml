# Three nodes; see docs/containers.md.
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
  # Time to catch up before a rolling update stops the next node.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
  template:
    metadata:
      labels: { app.kubernetes.io/name: quorate }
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
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
      containers:
        - name: quorate
          # Built from the Dockerfile; add your registry.
          image: quorate:0.3.0
          args: [serve, --listen, "0.0.0.0:6379", --http, "0.0.0.0:9121"]
          env:
            - name: QUORATE_MEMBERS
              value: quorate-0.quorate-nodes,quorate-1.quorate-nodes,quorate-2.quorate-nodes
            - name: QUORATE_CLUSTER_SECRET
              valueFrom: { secretKeyRef: { name: quorate, key: cluster-secret } }
            - name: QUORATE_REQUIREPASS
              valueFrom: { secretKeyRef: { name: quorate, key: password } }
            # For `kubectl exec`.
            - name: QUORATE_PASSWORD
              value: $(QUORATE_REQUIREPASS)
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: QUORATE_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Clients in other namespaces can resolve this too.
            - name: QUORATE_ADVERTISE
              value: $(QUORATE_NAME).quorate-nodes.$(NAMESPACE).svc
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: peers, containerPort: 7379 }
            - { name: http, containerPort: 9121 }
          # An empty node does not answer until it has joined.
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
