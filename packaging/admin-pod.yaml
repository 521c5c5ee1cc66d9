# A pod for the commands that need the operator's ring, as docs/operate/containers.md explains. Set `image` as in
# kubernetes.yaml. The pod keeps the ring only in memory, and for at most an hour.
apiVersion: v1
kind: Pod
metadata:
  name: chinwag-admin
  labels: { chinwag/client: "true" }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: admin
      image: chinwag:0.1.0
      command: [sh, -c, "sleep 3600; rm -f ring"]
      env:
        - { name: CHINWAG_KEYS, value: /var/lib/chinwag/ring }
        # A large export needs more room than the volume of the key ring has.
        - { name: TMPDIR, value: /tmp }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: ["ALL"] }
      volumeMounts:
        - { name: config, mountPath: /etc/chinwag, readOnly: true }
        - { name: home, mountPath: /var/lib/chinwag }
        - { name: tmp, mountPath: /tmp }
  volumes:
    - name: config
      configMap: { name: chinwag }
    - name: home
      emptyDir: { medium: Memory, sizeLimit: 16Mi }
    - name: tmp
      emptyDir: {}
