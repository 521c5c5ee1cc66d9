# Checks and simulates on eight machines at once. Each pod takes one share. The status of the Job is the verdict,
# and the log of a failed pod shows the violation.
#
#   kubectl apply -f check-job.yaml && kubectl wait --for=condition=complete --timeout=2h job/chinwag-check
#
# Set `image` to one that has the programs `check-all` and `simulate`.
apiVersion: batch/v1
kind: Job
metadata:
  name: chinwag-check
spec:
  completionMode: Indexed
  completions: 8
  parallelism: 8
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: check
          image: chinwag-check:0.1.0
          command: [sh, -ec]
          args:
            - |
              shard=$((JOB_COMPLETION_INDEX + 1))/8
              check-all --all --shard $shard
              simulate --seed 1 --seeds 100000 --threads 4 --shard $shard
          resources:
            requests: { cpu: "4", memory: 16Gi }
