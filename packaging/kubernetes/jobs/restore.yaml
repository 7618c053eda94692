# Restores the latest backup into the first pod's volume, before the set exists; see docs/containers.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-quorate-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 20Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quorate-restore
spec:
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: quorate
          image: quorate:0.4.0
          args: [restore, /backup, --data, /data]
          volumeMounts:
            - { name: backup, mountPath: /backup }
            - { name: data, mountPath: /data }
      volumes:
        - { name: backup, persistentVolumeClaim: { claimName: quorate-backup } }
        - { name: data, persistentVolumeClaim: { claimName: data-quorate-0 } }
