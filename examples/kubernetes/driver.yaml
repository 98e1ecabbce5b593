# The pod template of Spark's driver. Executors receive the credentials from the driver.
apiVersion: v1
kind: Pod
spec:
  serviceAccountName: spark
  securityContext:
    runAsNonRoot: true
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: driver
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: ratchet
          mountPath: /run/secrets/ratchet
          readOnly: true
  volumes:
    - name: ratchet
      secret:
        secretName: ratchet
