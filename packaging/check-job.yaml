# Checks and simulates on eight machines at once. Each pod takes one share and writes a report to the volume.
#
#   kubectl apply -f check-job.yaml && kubectl wait --for=condition=complete --timeout=2h job/chinwag-check
#   check merge REPORTS/*.json        # one verdict; a missing report makes it incomplete
#
# Set `image` to one that has the programs `check` and `simulate`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: chinwag-reports
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 100Mi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: chinwag-check
spec:
  completionMode: Indexed
  completions: 8
  parallelism: 8
  backoffLimit: 8
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: check
          image: chinwag-check:0.1.0
          command: [sh, -c]
          args:
            - |
              shard=$((JOB_COMPLETION_INDEX + 1))/8
              check --all --quiet --shard $shard --json /reports/check-$JOB_COMPLETION_INDEX.json
              simulate --seed 1 --seeds 100000 --threads 4 --shard $shard \
                --json /reports/simulate-$JOB_COMPLETION_INDEX.json
          resources:
            requests: { cpu: "4", memory: 16Gi }
          volumeMounts:
            - { name: reports, mountPath: /reports }
      volumes:
        - name: reports
          persistentVolumeClaim: { claimName: chinwag-reports }
