# Three replicas. Build the Dockerfile, push the image, and set `image` below.
# Create a key ring, and store it as a secret. Its certificates never need a renewal:
#   chinwag keygen ring && kubectl create secret generic chinwag-ring --from-file=ring
# Apply this file, and then create the cluster, once:
#   kubectl exec chinwag-0 -- /usr/libexec/chinwag/start.sh init && kubectl delete pod chinwag-0
# The other pods join by themselves. All have the operator's ring. After the loss of a volume, see docs/lost.md.
# Before you scale down, let the last pod leave: chinwag remove chinwag-2.chinwag:4001
# The network policy admits only the replicas themselves, and pods of this namespace with
# the label chinwag/client.
apiVersion: v1
kind: ConfigMap
metadata:
  name: chinwag
data:
  cluster.toml: |
    cluster = "kubernetes"
    service = "kv"
    replicas = ["chinwag-0.chinwag:4001", "chinwag-1.chinwag:4001", "chinwag-2.chinwag:4001"]
---
apiVersion: v1
kind: Service
metadata:
  name: chinwag
  labels: { app: chinwag }
spec:
  clusterIP: None
  # A replica is not ready before it has heard from its peers, and they find it by this name.
  publishNotReadyAddresses: true
  selector: { app: chinwag }
  ports:
    - { name: gossip, port: 4001, protocol: UDP }
    - { name: metrics, port: 9464, protocol: TCP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chinwag
spec:
  serviceName: chinwag
  replicas: 3
  # Start all pods at once, because one with an empty volume needs the others.
  podManagementPolicy: Parallel
  # The directory of a replica that has left must not return with the next pod of its name.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Delete, whenDeleted: Retain }
  updateStrategy: { type: RollingUpdate }
  selector:
    matchLabels: { app: chinwag }
  template:
    metadata:
      labels: { app: chinwag }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the replica read its key ring, which root owns.
        fsGroup: 10001
        # Otherwise each start opens the private data directory to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: chinwag }
      containers:
        - name: chinwag
          image: chinwag
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: CHINWAG_ADDRESS, value: "$(POD).chinwag:4001" }
          ports:
            - { name: gossip, containerPort: 4001, protocol: UDP }
            - { name: metrics, containerPort: 9464, protocol: TCP }
          startupProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 1
            # One day. The port is closed during a migration or a restore, which a restart would interrupt.
            failureThreshold: 86400
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 3
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 3
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: config, mountPath: /etc/chinwag, readOnly: true }
            - { name: ring, mountPath: /etc/chinwag-ring, readOnly: true }
            - { name: data, mountPath: /var/lib/chinwag }
      volumes:
        - name: config
          configMap: { name: chinwag }
        - name: ring
          secret: { secretName: chinwag-ring, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests: { storage: 1Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chinwag
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: chinwag }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chinwag
spec:
  podSelector:
    matchLabels: { app: chinwag }
  policyTypes: ["Ingress"]
  ingress:
    - ports: [{ port: 4001, protocol: UDP }]
      from:
        - podSelector: { matchLabels: { app: chinwag } }
        - podSelector: { matchLabels: { chinwag/client: "true" } }
    - ports: [{ port: 9464, protocol: TCP }]
