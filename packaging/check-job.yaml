# Checks and simulates on eight machines at once. Each pod takes one share, and the log of a failed pod shows
# the violation. Build the target `check` of the Dockerfile, push the image, and set `image` below.
# tools/README.md#large-checks has the commands that run the Job and print its verdict.
apiVersion: batch/v1
kind: Job
metadata:
  name: chinwag-check
spec:
  completionMode: Indexed
  completions: 8
  parallelism: 8
  backoffLimit: 0
  # An eviction is no violation, so that share starts again.
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{ type: DisruptionTarget, status: "True" }]
  # One day. The Job then fails, even if its pods could never start.
  activeDeadlineSeconds: 86400
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: check
          image: chinwag-check:0.1.0
          command: [sh, -ec]
          args:
            - |
              shard=$((JOB_COMPLETION_INDEX + 1))/8
              check-all --all --threads 4 --shard $shard
              simulate --seed 1 --seeds 100000 --threads 4 --shard $shard
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: ["ALL"] }
          resources:
            requests: { cpu: "4", memory: 16Gi }
