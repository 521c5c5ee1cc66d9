# Three members and two read replicas. Build the Dockerfile, push the image, and set each `image` below.
# docs/operate/containers.md has the commands that create the secrets `chinwag-keys` and `chinwag-tokens`, and then
# the cluster. The operator's ring is in no secret.
apiVersion: v1
kind: ConfigMap
metadata:
  name: chinwag
data:
  cluster.toml: |
    cluster = "kubernetes"
    service = "kv"
    replicas = ["chinwag-0.chinwag:4001", "chinwag-1.chinwag:4001", "chinwag-2.chinwag:4001"]
    key_file = "/etc/chinwag-keys/keys.pem"

    [replica]
    listen = "[::]:4001"
    http_listen = "[::]:9464"
    api = "[::]:8080"
    api_tokens = "/etc/chinwag-tokens/tokens.toml"
---
apiVersion: v1
kind: Service
metadata:
  name: chinwag
  labels: { app: chinwag }
spec:
  clusterIP: None
  # A replica is not ready before it has heard from its peers, and they find it by this name. They must also reach a
  # slow member, which is not ready either.
  publishNotReadyAddresses: true
  selector: { app: chinwag }
  ports:
    - { name: gossip, port: 4001, protocol: UDP }
    - { name: api, port: 8080, protocol: TCP }
    - { name: metrics, port: 9464, protocol: TCP }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: chinwag
spec:
  serviceName: chinwag
  # Change the number here, because the next `kubectl apply` would undo a `kubectl scale`.
  replicas: 3
  # Start all pods at once, because one with an empty volume needs the others.
  podManagementPolicy: Parallel
  # Without the partition, a pod that you delete during a stuck update could return with the old template.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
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
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets the replica read its key, which root owns.
        fsGroup: 10001
        # Otherwise each start opens the private data directory to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # An evicted member waits for a free node, because nothing would move it away from a shared one later.
      topologySpreadConstraints:
        - maxSkew: 1
          # Also while a node is being replaced. Remove this line for a trial on a single node.
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app: chinwag }
      containers:
        - name: chinwag
          image: chinwag:0.1.0
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: CHINWAG_ADDRESS, value: "$(POD).chinwag:4001" }
          ports:
            - { name: gossip, containerPort: 4001, protocol: UDP }
            - { name: api, containerPort: 8080, protocol: TCP }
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
            # A new pod has a new address. DNS caches must forget the old one before the next member stops.
            initialDelaySeconds: 30
            periodSeconds: 2
            timeoutSeconds: 3
          resources:
            # docs/reference/limits.md#memory says how much to plan for.
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: config, mountPath: /etc/chinwag, readOnly: true }
            # The container sees only its own key.
            - { name: keys, mountPath: /etc/chinwag-keys/keys.pem, subPathExpr: $(POD), readOnly: true }
            - { name: tokens, mountPath: /etc/chinwag-tokens, readOnly: true }
            - { name: data, mountPath: /var/lib/chinwag }
      volumes:
        - name: config
          configMap: { name: chinwag }
        - name: keys
          secret: { secretName: chinwag-keys, defaultMode: 0440 }
        - name: tokens
          secret: { secretName: chinwag-tokens, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests: { storage: 10Gi }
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
# The key makes these pods read replicas. Each new pod fetches a snapshot.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chinwag-read
spec:
  replicas: 2
  selector:
    matchLabels: { app: chinwag-read }
  template:
    metadata:
      labels: { app: chinwag-read, chinwag/client: "true" }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      terminationGracePeriodSeconds: 10
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: chinwag-read }
      containers:
        - name: chinwag
          image: chinwag:0.1.0
          readinessProbe:
            httpGet: { path: /readyz, port: 9464 }
            periodSeconds: 2
            timeoutSeconds: 3
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: config, mountPath: /etc/chinwag, readOnly: true }
            - { name: keys, mountPath: /etc/chinwag-keys/keys.pem, subPath: read-replica, readOnly: true }
            - { name: tokens, mountPath: /etc/chinwag-tokens, readOnly: true }
            - { name: data, mountPath: /var/lib/chinwag }
      volumes:
        - name: config
          configMap: { name: chinwag }
        - name: keys
          secret: { secretName: chinwag-keys, defaultMode: 0440 }
        - name: tokens
          secret: { secretName: chinwag-tokens, defaultMode: 0440 }
        - name: data
          emptyDir: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: chinwag-read
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: chinwag-read }
---
apiVersion: v1
kind: Service
metadata:
  name: chinwag-read
spec:
  selector: { app: chinwag-read }
  # A pod that is cut off cannot serve a session that has read newer data at another one.
  sessionAffinity: ClientIP
  ports:
    - { name: api, port: 8080, protocol: TCP }
---
# Admits only the replicas themselves, and the pods of this namespace with the label chinwag/client.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: chinwag
spec:
  podSelector:
    matchExpressions: [{ key: app, operator: In, values: [chinwag, chinwag-read] }]
  policyTypes: ["Ingress"]
  ingress:
    - ports: [{ port: 4001, protocol: UDP }, { port: 8080, protocol: TCP }]
      from:
        - podSelector: { matchLabels: { app: chinwag } }
        - podSelector: { matchLabels: { chinwag/client: "true" } }
    - ports: [{ port: 9464, protocol: TCP }]
